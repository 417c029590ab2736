//! Builds the binaries against an old glibc, with Zig as C compiler and linker.

use std::process::Command;

use super::CpuNames;
use crate::error::{Error, Result};
use crate::process;
use crate::settings::TaskSettings;
use crate::setup::{packagers, print_progress};
use crate::version::ProgramVersion;
use crate::workspace::{self, BuiltPrograms, PROGRAM_ARGS};

/// The glibc of RHEL 7, and the oldest that Rust supports.
pub(super) const OLDEST_GLIBC: ProgramVersion = ProgramVersion::new(2, 17, 0);

/// Builds both binaries for release, and checks that they start with [`OLDEST_GLIBC`].
pub(super) fn build_portable(settings: &TaskSettings, cpu: CpuNames) -> Result<BuiltPrograms> {
    let (builder, zig) = packagers::install_zig(settings)?;
    let target = format!("{}-unknown-linux-gnu", cpu.linux);
    let glibc = format!("{}.{}", OLDEST_GLIBC.major, OLDEST_GLIBC.minor);
    print_progress("build", &format!("building both binaries for glibc {glibc}"));
    let mut build = Command::new(builder);
    build
        .args(["zigbuild", "--target", &format!("{target}.{glibc}"), "--profile", "release"])
        .args(PROGRAM_ARGS)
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
    fn newest_glibc_is_found_by_number() {
        let headers = "required from libc.so.6:\n 0x09691a75 0x00 03 GLIBC_2.2.5\n 0x0d696919 0x00 04 GLIBC_2.9\n";
        assert_eq!(find_newest_glibc(headers), OLDEST_GLIBC);
        let newer = format!("0x069691b5 0x00 02 GLIBC_2.35\n0x0b792650 0x00 05 GCC_4.2.0\n{headers}");
        assert_eq!(find_newest_glibc(&newer), ProgramVersion::new(2, 35, 0));
    }
}
