//! The CPU architectures that have packages.

use crate::error::{Error, Result};

/// The names of a CPU architecture.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CpuNames {
    /// For Rust, rpm, pip and QEMU.
    pub(crate) linux: &'static str,
    /// For dpkg and images.
    pub(crate) debian: &'static str,
    pub(crate) npm: &'static str,
    /// The path at which programs expect glibc's loader.
    pub(crate) loader: &'static str,
    /// `e_machine` in the header of a program.
    pub(crate) elf_machine: u16,
}

const CPUS: [CpuNames; 2] = [
    CpuNames { linux: "x86_64", debian: "amd64", npm: "x64", loader: "lib64/ld-linux-x86-64.so.2", elf_machine: 62 },
    CpuNames { linux: "aarch64", debian: "arm64", npm: "arm64", loader: "lib/ld-linux-aarch64.so.1", elf_machine: 183 },
];

impl CpuNames {
    pub(crate) fn of_host() -> Result<Self> {
        let own = std::env::consts::ARCH;
        Self::parse(own)
            .map_err(|_| Error::unavailable(format!("there are no packages for {own}; use `cargo xtask install`")))
    }

    /// Accepts the name of Debian, that of Linux, and Rust's target.
    pub(crate) fn parse(name: &str) -> Result<Self> {
        for cpu in CPUS {
            if [cpu.debian, cpu.linux, &cpu.rust_target()].contains(&name) {
                return Ok(cpu);
            }
        }
        Err(Error::usage_error(&format!("there are no packages for {name:?}; `--target` takes amd64 or arm64")))
    }

    pub(crate) fn is_native(self) -> bool {
        self.linux == std::env::consts::ARCH
    }

    pub(crate) fn rust_target(self) -> String {
        format!("{}-unknown-linux-gnu", self.linux)
    }

    pub(crate) fn library_dir(self) -> String {
        format!("lib/{}-linux-gnu", self.linux)
    }

    pub(crate) fn loader_name(self) -> &'static str {
        self.loader.rsplit('/').next().unwrap_or(self.loader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_usual_name_selects_the_cpu() {
        for name in ["arm64", "aarch64", "aarch64-unknown-linux-gnu"] {
            assert_eq!(CpuNames::parse(name).unwrap().debian, "arm64");
        }
        for name in ["", "arm", "aarch64-unknown-linux-musl", "aarch64-apple-darwin"] {
            assert!(CpuNames::parse(name).is_err(), "{name}");
        }
    }
}
