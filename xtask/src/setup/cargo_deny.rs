//! Installs cargo-deny: from `PATH`, from conda-forge, or else from its sources.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::print_progress;
use crate::cache::LockedCache;
use crate::error::{Error, Result};
use crate::process;
use crate::settings::TaskSettings;
use crate::version::ProgramVersion;

const NAME: &str = "cargo-deny";
/// The format of `deny.toml` changes between minor versions.
const VERSION: ProgramVersion = ProgramVersion::new(0, 19, 0);

/// Returns the path of cargo-deny, and installs it if it is missing.
pub(crate) fn install(settings: &TaskSettings, cache: &LockedCache) -> Result<PathBuf> {
    let cached = cache.root.join(NAME).join(VERSION.to_string()).join(NAME);
    let is_usable = |program: &PathBuf| process::read_version(program).is_ok_and(|found| found.has_same_minor(VERSION));
    if let Some(program) = [cached.clone()].into_iter().chain(settings.find_on_path(NAME)).find(is_usable) {
        return Ok(program);
    }
    if let Err(reason) = download_from_conda_forge(settings, cache, &cached) {
        print_progress(NAME, &format!("building {VERSION} with cargo, which takes several minutes ({reason})"));
        build_from_source(settings, cache, &cached)
            .map_err(|error| Error::new(format!("cannot install {NAME} {VERSION}: {error}; or put it on PATH")))?;
    }
    Ok(cached)
}

fn download_from_conda_forge(settings: &TaskSettings, cache: &LockedCache, destination: &Path) -> Result<()> {
    let micromamba = settings.find_on_path("micromamba").ok_or_else(|| Error::new("micromamba is not on PATH"))?;
    print_progress(NAME, &format!("downloading {VERSION} from conda-forge"));
    let prefix = cache.create_staging_dir(NAME)?.join("environment");
    let mut create = Command::new(micromamba);
    create.args(["create", "--yes", "--always-copy", "--override-channels", "--channel", "conda-forge", "--prefix"]);
    process::read_output(create.arg(&prefix).arg(format!("{NAME}=={VERSION}")))?;
    cache.publish_entry(&prefix.join("bin").join(NAME), destination)?;
    // The binary must start without the libraries of its environment.
    process::read_version(destination).map(drop)
}

/// Builds without optimizations, which would take longer than they save.
fn build_from_source(settings: &TaskSettings, cache: &LockedCache, destination: &Path) -> Result<()> {
    let stage = cache.create_staging_dir(NAME)?;
    let mut install = Command::new(&settings.cargo);
    install.args(["install", NAME, "--locked", "--debug", "--version", &VERSION.to_string(), "--root"]).arg(&stage);
    process::run(install.env("CARGO_PROFILE_DEV_DEBUG", "0").env("CARGO_TARGET_DIR", stage.join("target")))?;
    cache.publish_entry(&stage.join("bin").join(NAME), destination)
}
