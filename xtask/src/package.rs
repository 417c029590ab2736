//! `cargo xtask package`: both binaries from one build, as an archive, a .deb, an .rpm, a wheel and an image.

mod contents;
mod files;
mod formats;
mod image;
mod links;
mod lintian;
mod notices;
mod programs;
mod trial;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use crate::cache::remove_if_exists;
use crate::error::{Error, Result};
use crate::process;
use crate::settings::TaskSettings;
use crate::setup::packagers::{self, PackagingTools};
use crate::setup::{format_elapsed, print_progress};
use crate::version::ProgramVersion;
use crate::workspace::{self, BuiltPrograms};
use files::PackedFile;
use formats::PackageFormat;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const CHECKSUMS: &str = "SHA256SUMS";

/// The time of all files outside a git checkout: 1980, the first year of a zip file.
const FALLBACK_TIME: u64 = 315_532_800;

/// The names of a CPU architecture.
#[derive(Debug, Clone, Copy)]
struct CpuNames {
    /// For Rust, rpm and pip.
    linux: &'static str,
    /// For dpkg and images.
    debian: &'static str,
    /// The path at which programs expect glibc's loader.
    loader: &'static str,
}

const CPUS: [CpuNames; 2] = [
    CpuNames { linux: "x86_64", debian: "amd64", loader: "lib64/ld-linux-x86-64.so.2" },
    CpuNames { linux: "aarch64", debian: "arm64", loader: "lib/ld-linux-aarch64.so.1" },
];

/// The inputs of all packages.
#[derive(Debug)]
struct PackageJob<'a> {
    settings: &'a TaskSettings,
    tools: PackagingTools,
    cpu: CpuNames,
    /// The oldest glibc with which the binaries start.
    glibc: ProgramVersion,
    files: Vec<PackedFile>,
    /// The time of every file, so that the same input gives the same bytes.
    time: u64,
    /// Use fast compression and no license notices, for packages that are only checked.
    is_quick: bool,
    output: PathBuf,
    scratch: PathBuf,
}

/// Builds the binaries, packs them, and checks the packages.
pub(crate) fn run(settings: &TaskSettings, options: &[&str]) -> Result<()> {
    let mut is_test = false;
    let mut is_quick = false;
    let mut directory = None;
    let mut options = options.iter();
    while let Some(option) = options.next() {
        match *option {
            "--test" => is_test = true,
            "--quick" => is_quick = true,
            "--programs" => {
                directory = Some(options.next().ok_or_else(|| Error::usage_error("--programs requires a directory"))?)
            }
            _ => return Err(Error::usage_error(&format!("unknown option `{option}`; see `cargo xtask help`"))),
        }
    }
    // Check all prerequisites before the long build.
    let cpu = find_cpu()?;
    let tools = packagers::prepare(settings)?;
    let test_systems = if is_test { Some((trial::prepare(settings)?, lintian::prepare(settings)?)) } else { None };
    let programs = match directory {
        Some(directory) => BuiltPrograms::find_in(Path::new(directory))?,
        None => programs::build_portable(settings, cpu)?,
    };
    let job = make_packages(settings, tools, &programs, is_quick, workspace::find_target_dir()?.join("package"))?;
    if let Some((old_system, lintian_system)) = test_systems {
        lintian::check_deb(&job, &lintian_system)?;
        trial::try_packages(&job, programs, &old_system)?;
    }
    remove_if_exists(&job.scratch)?;
    print_progress("package", &format!("done: {}", job.output.display()));
    Ok(())
}

/// Packs the binaries that the tests built, checks the contents of the packages, and deletes them.
pub(crate) fn check_with_debug_programs(settings: &TaskSettings) -> Result<()> {
    let target = workspace::find_target_dir()?;
    let programs = BuiltPrograms::find_in(&target.join("debug"))?;
    let job = make_packages(settings, packagers::prepare(settings)?, &programs, true, target.join("package-check"))?;
    remove_if_exists(&job.output)
}

/// Builds the binaries that the packages contain.
pub(crate) fn build_programs(settings: &TaskSettings) -> Result<BuiltPrograms> {
    programs::build_portable(settings, find_cpu()?)
}

fn make_packages<'a>(
    settings: &'a TaskSettings,
    tools: PackagingTools,
    programs: &BuiltPrograms,
    is_quick: bool,
    output: PathBuf,
) -> Result<PackageJob<'a>> {
    let glibc = programs::read_needed_glibc(programs)?;
    let scratch = output.join("tmp");
    remove_if_exists(&output)?;
    let generated = scratch.join("generated");
    if !is_quick {
        notices::write_notices(settings, &generated)?;
    }
    let files = files::collect_files(&settings.root, programs, &generated, is_quick)?;
    let time = read_commit_time(settings);
    let job = PackageJob { settings, tools, cpu: find_cpu()?, glibc, files, time, is_quick, output, scratch };
    contents::check_list(&job)?;
    for format in PackageFormat::ALL {
        let started = Instant::now();
        format.write_package(&job)?;
        contents::check_package(&job, format)?;
        let name = format.name_file(&job);
        let size = read_size(&job.locate_package(format))?.div_ceil(1_000_000);
        print_progress(format.word(), &format!("{name}: {size} MB, built and checked in {}", format_elapsed(started)));
    }
    let names = PackageFormat::ALL.map(|format| format.name_file(&job));
    let sums = process::read_output(Command::new("sha256sum").args(names).current_dir(&job.output))?;
    write_file(&job.output.join(CHECKSUMS), sums)?;
    Ok(job)
}

impl PackageJob<'_> {
    fn locate_package(&self, format: PackageFormat) -> PathBuf {
        self.output.join(format.name_file(self))
    }

    /// Returns an empty directory for intermediate files.
    fn create_scratch_dir(&self, name: &str) -> Result<PathBuf> {
        let directory = self.scratch.join(name);
        remove_if_exists(&directory)?;
        create_dir(&directory)?;
        Ok(directory)
    }

    /// Reads a file of `packaging/`, and fills in its `@NAMES@`.
    fn fill_template(&self, name: &str) -> Result<String> {
        Ok(read_text(&self.settings.root.join("packaging").join(name))?
            .replace("@VERSION@", VERSION)
            .replace("@GLIBC@", &format!("{}.{}", self.glibc.major, self.glibc.minor))
            .replace("@DEBIAN_CPU@", self.cpu.debian))
    }
}

fn find_cpu() -> Result<CpuNames> {
    let own = std::env::consts::ARCH;
    let missing = || Error::new(format!("there are no packages for {own}; use `cargo xtask install`"));
    CPUS.into_iter().find(|cpu| cpu.linux == own).ok_or_else(missing)
}

fn read_commit_time(settings: &TaskSettings) -> u64 {
    let log = process::read_output(Command::new("git").args(["log", "-1", "--format=%ct"]).current_dir(&settings.root));
    log.ok().and_then(|time| time.trim().parse().ok()).unwrap_or(FALLBACK_TIME)
}

fn create_dir(directory: &Path) -> Result<()> {
    fs::create_dir_all(directory).map_err(Error::io_error("create", directory))
}

/// Writes a file, and creates its parent directories.
fn write_file(path: &Path, content: impl AsRef<[u8]>) -> Result<()> {
    path.parent().map_or(Ok(()), create_dir)?;
    fs::write(path, content).map_err(Error::io_error("write", path))
}

/// Copies a file, and creates its parent directories.
fn copy_file(source: &Path, path: &Path) -> Result<()> {
    path.parent().map_or(Ok(()), create_dir)?;
    fs::copy(source, path).map(drop).map_err(Error::io_error("copy", source))
}

fn read_text(path: &Path) -> Result<String> {
    fs::read_to_string(path).map_err(Error::io_error("read", path))
}

fn read_size(path: &Path) -> Result<u64> {
    path.metadata().map(|file| file.len()).map_err(Error::io_error("read", path))
}
