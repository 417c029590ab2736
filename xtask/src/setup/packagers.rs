//! Installs the tools that make and read packages. They are unpacked into the cache, so root is not needed.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::{debian, pip, print_progress};
use crate::cache::LockedCache;
use crate::cpu::CpuNames;
use crate::error::{Error, Result};
use crate::process;
use crate::settings::TaskSettings;

/// Programs that the host must have, and their Debian packages.
const PROGRAMS: [(&str, &str); 3] = [("objdump", "binutils"), ("strip", "binutils"), ("python3", "python3-pip")];

/// The packages from which the image takes its libraries and CA certificates.
const IMAGE_BASE: [&str; 3] = ["libc6", "libgcc-s1", "ca-certificates"];

const WHEEL: (&str, &str) = ("wheel", "0.48.0");
const ZIG: (&str, &str) = ("ziglang", "0.17.1");
const ZIGBUILD: (&str, &str) = ("cargo-zigbuild", "0.25.1");

/// The installed tools for the packages of one CPU.
#[derive(Debug)]
pub(crate) struct PackagingTools {
    pub(crate) cpu: CpuNames,
    /// A statically linked qemu-user, unless the CPU is this host's.
    pub(crate) emulator: Option<PathBuf>,
    /// The unpacked rpm and umoci, with the libraries that the host lacks.
    debian: PathBuf,
    image_base: PathBuf,
    wheel: PathBuf,
}

impl PackagingTools {
    /// Returns the command for a program of rpm.
    pub(crate) fn rpm_command(&self, name: &str) -> Command {
        let mut command = self.debian_command(name);
        for (variable, path) in [("RPM_CONFIGDIR", "usr/lib/rpm"), ("MAGIC", "usr/lib/file/magic.mgc")] {
            if self.debian.join(path).exists() {
                command.env(variable, self.debian.join(path));
            }
        }
        command
    }

    pub(crate) fn umoci_command(&self) -> Command {
        self.debian_command("umoci")
    }

    pub(crate) fn wheel_command(&self) -> Command {
        let mut python = Command::new("python3");
        python.args(["-m", "wheel"]).env("PYTHONPATH", &self.wheel);
        python
    }

    pub(crate) fn locate_image_base(&self) -> &Path {
        &self.image_base
    }

    /// Returns the directory with glibc for the CPU of the packages.
    pub(crate) fn locate_libraries(&self) -> PathBuf {
        let directory = self.image_base.join(self.cpu.library_dir());
        // Newer systems have their libraries below `usr`.
        if directory.exists() { directory } else { self.image_base.join("usr").join(self.cpu.library_dir()) }
    }

    /// Returns the command for a program that is built for the CPU of the packages, and needs no libraries.
    pub(crate) fn target_command(&self, program: &Path) -> Command {
        let Some(emulator) = &self.emulator else { return Command::new(program) };
        let mut command = Command::new(emulator);
        command.arg(program);
        command
    }

    /// A program that was not unpacked is installed on the host.
    fn debian_command(&self, name: &str) -> Command {
        let unpacked = self.debian.join("usr/bin").join(name);
        let mut command = if unpacked.exists() { Command::new(unpacked) } else { Command::new(name) };
        command.env("LD_LIBRARY_PATH", self.debian.join(format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH)));
        command
    }
}

/// Installs the tools, or fails with what the host lacks.
pub(crate) fn prepare(settings: &TaskSettings, cpu: CpuNames) -> Result<PackagingTools> {
    install(settings, &LockedCache::open(&settings.cache)?, cpu)
}

/// Installs cargo-zigbuild and Zig, and returns the paths of these programs.
pub(crate) fn install_zig(settings: &TaskSettings) -> Result<(PathBuf, PathBuf)> {
    let cache = LockedCache::open(&settings.cache)?;
    let builder = install_from_pip(&cache, ZIGBUILD)?.join("bin/cargo-zigbuild");
    Ok((builder, install_from_pip(&cache, ZIG)?.join("ziglang/zig")))
}

pub(super) fn install(settings: &TaskSettings, cache: &LockedCache, cpu: CpuNames) -> Result<PackagingTools> {
    if let Some(reason) = find_missing_prerequisite(settings) {
        return Err(Error::unavailable(reason));
    }

    let debian = cache.root.join("packagers");
    if !debian.exists() {
        print_progress("packages", "unpacking rpm and umoci from Debian packages");
        let stage = cache.create_staging_dir("packagers")?;
        cache.publish_entry(&debian::unpack_missing(settings, &["rpm", "umoci"], &stage)?, &debian)?;
    }

    let image_base = cache.root.join(format!("image-base-{}", cpu.debian));
    if !image_base.exists() {
        let stage = cache.create_staging_dir("image-base")?;
        cache.publish_entry(&debian::unpack_for_cpu(settings, cpu, &IMAGE_BASE, &stage)?, &image_base)?;
    }

    let emulator = if cpu.is_native() { None } else { Some(install_emulator(settings, cache, cpu)?) };
    Ok(PackagingTools { cpu, emulator, debian, image_base, wheel: install_from_pip(cache, WHEEL)? })
}

fn install_emulator(settings: &TaskSettings, cache: &LockedCache, cpu: CpuNames) -> Result<PathBuf> {
    let name = format!("qemu-{}-static", cpu.linux);
    let destination = cache.root.join("tools").join(&name);
    if destination.exists() {
        return Ok(destination);
    }

    // After Debian 12, the first package has only links into the second.
    print_progress("packages", "extracting QEMU from its Debian package");
    let packages = ["qemu-user-static", "qemu-user"].map(str::to_owned);
    let program =
        debian::unpack_packages(settings, &packages, &cache.create_staging_dir("qemu")?)?.join("usr/bin").join(name);
    cache.publish_entry(&program.canonicalize().map_err(Error::io_error("find", &program))?, &destination)?;
    Ok(destination)
}

fn install_from_pip(cache: &LockedCache, (name, version): (&str, &str)) -> Result<PathBuf> {
    let args = ["--no-deps", "--only-binary=:all:", "--no-compile", &format!("{name}=={version}")];
    pip::install_entry(cache, &format!("python/{name}-{version}"), &args)
}

fn find_missing_prerequisite(settings: &TaskSettings) -> Option<String> {
    if ["apt-get", "dpkg-deb"].iter().any(|name| settings.find_on_path(name).is_none()) {
        return Some(
            "building packages requires Debian or Ubuntu (a container works); on this host, use `cargo xtask install`"
                .to_owned(),
        );
    }
    let has_no_pip = || process::read_output(Command::new("python3").args(["-c", "import pip"])).is_err();
    let missing = PROGRAMS.into_iter().find(|(name, _)| settings.find_on_path(name).is_none());
    let (name, package) = missing.or_else(|| has_no_pip().then_some(("pip", "python3-pip")))?;
    Some(format!("building packages requires {name}; install it with `sudo apt install {package}`"))
}
