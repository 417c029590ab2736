//! `cargo xtask package`: both binaries from one build, as an archive, a .deb, an .rpm, a wheel and an image.

mod contents;
mod files;
mod formats;
mod image;
mod links;
mod lintian;
mod notices;
mod programs;
mod restore_trial;
mod trial;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use crate::cache::remove_if_exists;
use crate::cpu::CpuNames;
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

/// The inputs of all packages.
#[derive(Debug)]
struct PackageJob<'a> {
    settings: &'a TaskSettings,
    tools: PackagingTools,
    cpu: CpuNames,
    /// The oldest glibc with which the binaries start.
    glibc: ProgramVersion,
    files: Vec<PackedFile>,
    /// The packed binaries, in a form that starts on this host.
    runnable: BuiltPrograms,
    /// The time of every file, so that the same input gives the same bytes.
    time: u64,
    /// Use fast compression and no license notices, for packages that are only checked.
    is_quick: bool,
    output: PathBuf,
    scratch: PathBuf,
}

struct PackageOptions<'a> {
    cpu: CpuNames,
    is_test: bool,
    is_quick: bool,
    /// The directory with binaries that are already built.
    programs: Option<&'a Path>,
}

impl<'a> PackageOptions<'a> {
    fn parse(words: &[&'a str]) -> Result<Self> {
        let mut options = Self { cpu: CpuNames::of_host()?, is_test: false, is_quick: false, programs: None };

        let mut words = words.iter().copied();
        while let Some(word) = words.next() {
            let mut take_value = || words.next().ok_or_else(|| Error::usage_error(&format!("{word} requires a value")));
            match word {
                "--target" => options.cpu = CpuNames::parse(take_value()?)?,
                "--test" => options.is_test = true,
                "--quick" => options.is_quick = true,
                "--programs" => options.programs = Some(Path::new(take_value()?)),
                _ => return Err(Error::usage_error(&format!("unknown option `{word}`; see `cargo xtask help`"))),
            }
        }
        Ok(options)
    }
}

/// Builds the binaries, packs them, and checks the packages.
pub(crate) fn run(settings: &TaskSettings, words: &[&str]) -> Result<()> {
    let PackageOptions { cpu, is_test, is_quick, programs } = PackageOptions::parse(words)?;

    // Check all prerequisites before the long build.
    let tools = packagers::prepare(settings, cpu)?;
    let test_systems = if is_test { Some((trial::prepare(settings, cpu)?, lintian::prepare(settings)?)) } else { None };

    let programs = match programs {
        Some(directory) => BuiltPrograms::find_in(directory)?,
        None => programs::build_portable(settings, cpu, &[])?,
    };
    let output = if cpu.is_native() { "package".to_owned() } else { format!("package-{}", cpu.debian) };
    let job = make_packages(settings, tools, &programs, is_quick, workspace::find_target_dir()?.join(output))?;

    if let Some((old_system, lintian_system)) = test_systems {
        lintian::check_deb(&job, &lintian_system)?;
        trial::try_packages(&job, old_system.as_deref())?;
    }
    remove_if_exists(&job.scratch)?;
    print_progress("package", &format!("done: {}", job.output.display()));
    Ok(())
}

/// Packs the binaries that the tests built, checks the contents of the packages, and deletes them.
pub(crate) fn check_programs_of(settings: &TaskSettings, profile: &str) -> Result<()> {
    let target = workspace::find_target_dir()?;
    let programs = BuiltPrograms::find_in(&target.join(profile))?;
    let tools = packagers::prepare(settings, CpuNames::of_host()?)?;
    let job = make_packages(settings, tools, &programs, true, target.join("package-check"))?;
    remove_if_exists(&job.output)
}

/// Builds the binaries that the packages contain, and another one of the workspace in the same way.
pub(crate) fn build_programs(settings: &TaskSettings, other: &str) -> Result<BuiltPrograms> {
    programs::build_portable(settings, CpuNames::of_host()?, &["--bin", other])
}

fn make_packages<'a>(
    settings: &'a TaskSettings,
    tools: PackagingTools,
    programs: &BuiltPrograms,
    is_quick: bool,
    output: PathBuf,
) -> Result<PackageJob<'a>> {
    let cpu = tools.cpu;
    programs::check_cpu(programs, cpu)?;
    let glibc = programs::read_needed_glibc(programs)?;

    remove_if_exists(&output)?;
    let scratch = output.join("tmp");
    let generated = scratch.join("generated");
    if !is_quick {
        notices::write_notices(settings, cpu, &generated)?;
    }

    // The host's strip knows only its own CPU.
    let packed = files::copy_programs(programs, &generated, is_quick && cpu.is_native())?;
    let runnable = programs::make_runnable(&tools, packed, &scratch.join("emulated"))?;
    let files = files::collect_files(&settings.root, &runnable, &generated)?;

    let time = read_commit_time(settings);
    let job = PackageJob { settings, tools, cpu, glibc, files, runnable, time, is_quick, output, scratch };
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
