//! Installs nu, which runs the plugin in tests and after the tour.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use crate::cache::{self, LockedCache};
use crate::cpu::CpuNames;
use crate::error::{Error, Result};
use crate::process;
use crate::settings::TaskSettings;
use crate::setup::{debian, format_elapsed, print_progress};
use crate::version::ProgramVersion;

/// The tested releases, each with its source.
const TESTED: &str = include_str!("../../../nu-plugin/nushell-versions.txt");

/// The newest tested release, on which all tests run.
pub(crate) const VERSION: ProgramVersion = ProgramVersion::new(0, 118, 0);

/// Returns the path of the installed nu.
pub(crate) fn program_path(settings: &TaskSettings) -> PathBuf {
    cache::nu_dir(&settings.cache, VERSION).join("nu")
}

/// Installs the tested releases. Those that have to be built are installed only for the full test.
pub(super) fn install_all(settings: &TaskSettings, cache: &LockedCache, is_full: bool) -> Result<()> {
    for (version, source) in list_tested() {
        if source == "npm" || is_full {
            install_release(settings, cache, version)?;
        }
    }
    Ok(())
}

fn list_tested() -> impl Iterator<Item = (&'static str, &'static str)> {
    TESTED.lines().filter_map(|line| line.split_once(' '))
}

/// Returns the path of a tested release. The newest may come from `PATH`.
pub(super) fn install_release(settings: &TaskSettings, cache: &LockedCache, release: &str) -> Result<PathBuf> {
    let unknown = || Error::usage_error(&format!("nu {release} is not in nu-plugin/nushell-versions.txt"));
    let (_, source) = list_tested().find(|(tested, _)| *tested == release).ok_or_else(unknown)?;
    let version = ProgramVersion::find_in(release).ok_or_else(unknown)?;
    let destination = cache::nu_dir(&cache.root, version).join("nu");

    if version == VERSION
        && let Some(program) = find_installed(settings)
    {
        cache.link_entry(&program, &destination)?;
    } else if source == "npm" {
        install_version(cache, version, |stage| install_from_npm(settings, (version, &[]), stage))?;
    } else {
        install_version(cache, version, |stage| build_from_source(settings, version, stage))?;
    }
    Ok(destination)
}

/// Returns a nu that needs no build: from `PATH`, from the cache, or from npm.
pub(crate) fn install_quickly(settings: &TaskSettings, cache: &LockedCache) -> Result<PathBuf> {
    let is_usable = |program: &PathBuf| process::read_version(program).is_ok_and(is_in_tested_range);
    if let Some(program) = settings.find_on_path("nu").filter(is_usable) {
        return Ok(program);
    }
    let impatient = ["--fetch-retries=0", "--fetch-timeout=30000"];
    install_version(cache, VERSION, |stage| install_from_npm(settings, (VERSION, &impatient), stage))?;
    Ok(program_path(settings))
}

fn is_in_tested_range(version: ProgramVersion) -> bool {
    let tested = || TESTED.lines().filter_map(ProgramVersion::find_in);
    tested().any(|older| older <= version) && tested().any(|newer| newer >= ProgramVersion { patch: 0, ..version })
}

/// Returns whether the cache has the releases for which [`install_all`] needs npm.
pub(super) fn has_other_releases(settings: &TaskSettings) -> bool {
    let mut releases = TESTED.lines().filter(|line| line.ends_with("npm")).filter_map(ProgramVersion::find_in);
    releases.all(|version| version == VERSION || cache::nu_dir(&settings.cache, version).join("nu").is_file())
}

/// Puts a release into the cache, unless it is there. `make` returns the directory with the program.
fn install_version(
    cache: &LockedCache,
    version: ProgramVersion,
    make: impl Fn(&Path) -> Result<PathBuf>,
) -> Result<()> {
    let destination = cache::nu_dir(&cache.root, version);
    if cache::has_own_files(&destination, &["nu"]) {
        return Ok(());
    }
    let started = Instant::now();
    let made = make(&cache.create_staging_dir(&format!("nu-{version}"))?)?;
    let found = process::read_version(&made.join("nu"))?;
    if found != version {
        return Err(Error::new(format!("expected nu {version}, but got {found}")));
    }
    cache.publish_entry(&made, &destination)?;
    print_progress("nu", &format!("{version} installed in {}", format_elapsed(started)));
    Ok(())
}

/// Finds nu on `PATH`, if it has the right minor version.
fn find_installed(settings: &TaskSettings) -> Option<PathBuf> {
    let program = settings.find_on_path("nu")?;
    let version = process::read_version(&program).ok()?;
    (version.has_same_minor(VERSION) && !is_wrapper_script(&program)).then_some(program)
}

/// Returns whether this is a wrapper script, as npm and version managers install. A wrapper does not pass on the
/// signals that tests send to nu.
fn is_wrapper_script(program: &Path) -> bool {
    let mut start = [0; 2];
    let read = fs::File::open(program).and_then(|mut file| file.read_exact(&mut start));
    read.is_err() || &start == b"#!"
}

/// Installs nu from npm. The package `nushell` depends on one package per platform, which has only the program.
fn install_from_npm(
    settings: &TaskSettings,
    (version, options): (ProgramVersion, &[&str]),
    stage: &Path,
) -> Result<PathBuf> {
    print_progress("nu", &format!("downloading {version} from npm, about 25 MB"));
    let Some(npm) = settings.find_on_path("npm") else { return download_with_apt(settings, version, stage) };

    process::run(
        Command::new(npm)
            .args(["install", "--prefix"])
            .arg(stage)
            .args([
                "--no-save",
                "--no-audit",
                "--no-fund",
                "--no-update-notifier",
                "--ignore-scripts",
                "--loglevel=error",
            ])
            .args(options)
            .arg(format!("nushell@{version}"))
            .stdout(Stdio::null()),
    )?;
    let packages = stage.join("node_modules/@nushell");
    fs::read_dir(&packages)
        .map_err(Error::io_error("read", &packages))?
        .filter_map(|entry| Some(entry.ok()?.path()))
        .find(|package| package.join("bin/nu").is_file())
        .map(|package| move_to_own_dir(&package.join("bin/nu"), stage))
        .unwrap_or_else(|| Err(Error::unavailable("npm has no nu for this platform")))
}

/// Downloads the package of this platform without npm, whose Node.js runs only if root has installed it.
fn download_with_apt(settings: &TaskSettings, version: ProgramVersion, stage: &Path) -> Result<PathBuf> {
    const APT_HELPER: &str = "/usr/lib/apt/apt-helper";
    const NPM_DEFAULTS: &str = "usr/share/nodejs/npm/node_modules/npm-registry-fetch/lib/default-opts.js";

    if !Path::new(APT_HELPER).exists() {
        return Err(Error::unavailable(format!("Nushell {version} is installed with npm, which is not on PATH")));
    }

    // Debian's package of npm says where the registry is.
    let defaults = debian::unpack_packages(settings, &["npm".to_owned()], stage)?.join(NPM_DEFAULTS);
    let defaults = fs::read_to_string(defaults).unwrap_or_default();
    let registry = defaults.lines().find_map(|line| line.trim().strip_prefix("registry: '")?.strip_suffix("',"));
    let registry = registry.ok_or_else(|| Error::unavailable("Nushell is installed with npm; install that"))?;

    let platform = format!("linux-{}", CpuNames::of_host()?.npm);
    let url = format!("{registry}@nushell/{platform}/-/{platform}-{version}.tgz");
    let archive = stage.join("nu.tgz");
    process::read_output(Command::new(APT_HELPER).args(["download-file", &url]).arg(&archive))?;

    process::run(Command::new("tar").arg("-xzf").arg(&archive).arg("-C").arg(stage).arg("package/bin/nu"))?;
    Ok(stage.join("package/bin"))
}

/// Moves a program into its own directory.
fn move_to_own_dir(program: &Path, stage: &Path) -> Result<PathBuf> {
    let directory = stage.join("alone");
    fs::create_dir(&directory).map_err(Error::io_error("create", &directory))?;
    fs::rename(program, directory.join("nu")).map_err(Error::io_error("move", program))?;
    Ok(directory)
}

fn build_from_source(settings: &TaskSettings, version: ProgramVersion, stage: &Path) -> Result<PathBuf> {
    print_progress("nu", &format!("building {version} with cargo, which takes 10 to 30 minutes"));
    let mut install = Command::new(&settings.cargo);
    install
        .args(["install", "nu", "--locked", "--version"])
        .arg(version.to_string())
        // Without optimization and most features, the build is much shorter.
        .args(["--debug", "--no-default-features", "--features", "plugin", "--ignore-rust-version"])
        .env("CARGO_PROFILE_DEV_DEBUG", "0")
        .arg("--root")
        .arg(stage)
        // In the shared target directory, the build would leave gigabytes that nothing else uses.
        .env("CARGO_TARGET_DIR", stage.join("target"));
    process::run(&mut install)?;
    Ok(stage.join("bin"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nu_of_the_host_is_used_between_the_oldest_and_the_newest_tested_release() {
        for (version, is_used) in [("0.100.0", false), ("0.101.0", true), ("0.111.0", true), ("9.0.0", false)] {
            assert_eq!(is_in_tested_range(version.parse().unwrap()), is_used, "{version}");
        }
    }
}
