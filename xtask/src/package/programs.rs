//! The binaries of the packages. Zig, as C compiler and linker, builds them against an old glibc and for either CPU.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use super::files::set_mode;
use super::write_file;
use crate::cpu::CpuNames;
use crate::error::{Error, Result};
use crate::process;
use crate::settings::TaskSettings;
use crate::setup::packagers::{self, PackagingTools};
use crate::setup::print_progress;
use crate::version::ProgramVersion;
use crate::workspace::{self, BuiltPrograms, PROGRAM_ARGS};

/// The glibc of RHEL 7, and the oldest that Rust supports.
pub(super) const OLDEST_GLIBC: ProgramVersion = ProgramVersion::new(2, 17, 0);

/// Builds both binaries for release, and checks that they start with [`OLDEST_GLIBC`].
pub(super) fn build_portable(settings: &TaskSettings, cpu: CpuNames, more_args: &[&str]) -> Result<BuiltPrograms> {
    let (builder, zig) = packagers::install_zig(settings)?;
    let target = cpu.rust_target();
    install_standard_library(settings, &target)?;

    let glibc = format!("{}.{}", OLDEST_GLIBC.major, OLDEST_GLIBC.minor);
    print_progress("build", &format!("building both binaries for {} and glibc {glibc}", cpu.debian));
    let mut build = Command::new(builder);
    build
        .args(["zigbuild", "--target", &format!("{target}.{glibc}"), "--profile", "release"])
        .args(PROGRAM_ARGS)
        .args(more_args)
        .current_dir(&settings.root)
        .env("CARGO_ZIGBUILD_ZIG_PATH", zig)
        // Otherwise a Zig that the user installed for Python would be taken first.
        .env("CARGO_ZIGBUILD_PYTHON_PATH", "false");
    process::run(&mut build)?;

    let programs = BuiltPrograms::find_in(&workspace::find_target_dir()?.join(target).join("release"))?;
    let needed = read_needed_glibc(&programs)?;
    if needed > OLDEST_GLIBC {
        return Err(Error::new(format!("the binaries were built for glibc {glibc}, but need {needed}")));
    }
    Ok(programs)
}

fn install_standard_library(settings: &TaskSettings, target: &str) -> Result<()> {
    let mut rustc = Command::new("rustc");
    rustc.args(["--print=target-libdir", "--target", target]).current_dir(&settings.root);
    if Path::new(process::read_output(&mut rustc)?.trim()).exists() {
        return Ok(());
    }

    process::run(Command::new("rustup").args(["target", "add", target]).current_dir(&settings.root))
        .map_err(|error| Error::new(format!("cannot install Rust's standard library for {target}: {error}")))
}

/// Checks that the binaries are for the CPU that the packages will name.
pub(super) fn check_cpu(programs: &BuiltPrograms, cpu: CpuNames) -> Result<()> {
    const MACHINE_OFFSET: u64 = 18;

    for program in [&programs.etcdsh, &programs.plugin] {
        let file = fs::File::open(program).map_err(Error::io_error("open", program))?;
        let mut machine = [0; 2];
        file.read_exact_at(&mut machine, MACHINE_OFFSET).map_err(Error::io_error("read", program))?;

        if u16::from_le_bytes(machine) != cpu.elf_machine {
            let program = program.display();
            return Err(Error::new(format!("{program} is not for {}; name its CPU with `--target`", cpu.debian)));
        }
    }
    Ok(())
}

/// Returns programs that start on this host. For another CPU, they are scripts in `directory` that call QEMU, so that
/// the kernel needs no handler for foreign binaries.
pub(super) fn make_runnable(
    tools: &PackagingTools,
    programs: BuiltPrograms,
    directory: &Path,
) -> Result<BuiltPrograms> {
    let Some(emulator) = &tools.emulator else { return Ok(programs) };
    let libraries = tools.locate_libraries();
    let loader = libraries.join(tools.cpu.loader_name());
    let start = format!("{} {} --library-path {}", quote(emulator), quote(&loader), quote(&libraries));

    for program in [&programs.etcdsh, &programs.plugin] {
        let script = directory.join(program.file_name().unwrap_or_default());
        write_file(&script, format!("#!/bin/sh\nexec {start} {} \"$@\"\n", quote(program)))?;
        set_mode(&script, 0o755)?;
    }
    BuiltPrograms::find_in(directory)
}

fn quote(path: &Path) -> String {
    format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"))
}

/// Returns the newest version of glibc that a symbol of the binaries needs, and at least [`OLDEST_GLIBC`].
pub(super) fn read_needed_glibc(programs: &BuiltPrograms) -> Result<ProgramVersion> {
    let mut headers = Command::new("objdump");
    Ok(find_newest_glibc(&process::read_output(headers.arg("-p").args([&programs.etcdsh, &programs.plugin]))?))
}

fn find_newest_glibc(headers: &str) -> ProgramVersion {
    let versions = headers.split_whitespace().filter_map(|word| word.strip_prefix("GLIBC_")?.parse().ok());
    versions.fold(OLDEST_GLIBC, Ord::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn binaries_for_another_cpu_are_refused() {
        let own = std::env::current_exe().unwrap();
        let programs = BuiltPrograms { directory: "/".into(), etcdsh: own.clone(), plugin: own };
        for name in ["amd64", "arm64"] {
            let cpu = CpuNames::parse(name).unwrap();
            assert_eq!(check_cpu(&programs, cpu).is_ok(), cpu.is_native(), "{name}");
        }
    }

    #[test]
    fn newest_glibc_is_found_by_number() {
        let headers = "required from libc.so.6:\n 0x09691a75 0x00 03 GLIBC_2.2.5\n 0x0d696919 0x00 04 GLIBC_2.9\n";
        assert_eq!(find_newest_glibc(headers), OLDEST_GLIBC);
        let newer = format!("0x069691b5 0x00 02 GLIBC_2.35\n0x0b792650 0x00 05 GCC_4.2.0\n{headers}");
        assert_eq!(find_newest_glibc(&newer), ProgramVersion::new(2, 35, 0));
    }
}
