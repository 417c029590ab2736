//! Installs subcommands of cargo: from `PATH`, from conda-forge, or else from their sources.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::print_progress;
use crate::cache::LockedCache;
use crate::error::{Error, Result};
use crate::process;
use crate::settings::TaskSettings;
use crate::version::ProgramVersion;

#[derive(Debug, Clone, Copy)]
pub(crate) struct CargoTool {
    name: &'static str,
    /// The format of its settings changes between minor versions.
    version: ProgramVersion,
    /// For `cargo install`.
    build_args: &'static [&'static str],
}

pub(crate) const CARGO_DENY: CargoTool =
    CargoTool { name: "cargo-deny", version: ProgramVersion::new(0, 19, 0), build_args: &[] };
pub(crate) const CARGO_ABOUT: CargoTool = CargoTool {
    name: "cargo-about",
    version: ProgramVersion::new(0, 9, 3),
    // Unoptimized, the comparison of license texts takes many minutes.
    build_args: &[
        "--features=cli",
        "--config=profile.dev.package.spdx.opt-level=3",
        "--config=profile.dev.package.regex-automata.opt-level=2",
    ],
};

impl CargoTool {
    /// Returns the path of the program, and installs it if it is missing.
    pub(crate) fn install(self, settings: &TaskSettings, cache: &LockedCache) -> Result<PathBuf> {
        let CargoTool { name, version, .. } = self;
        let cached = cache.root.join(name).join(version.to_string()).join(name);
        let is_usable =
            |program: &PathBuf| process::read_version(program).is_ok_and(|found| found.has_same_minor(version));
        if let Some(program) = [cached.clone()].into_iter().chain(settings.find_on_path(name)).find(is_usable) {
            return Ok(program);
        }
        if let Err(reason) = self.download_from_conda_forge(settings, cache, &cached) {
            print_progress(name, &format!("building {version} with cargo, which takes several minutes ({reason})"));
            self.build_from_source(settings, cache, &cached)
                .map_err(|error| Error::new(format!("cannot install {name} {version}: {error}; or put it on PATH")))?;
        }
        Ok(cached)
    }

    fn download_from_conda_forge(self, settings: &TaskSettings, cache: &LockedCache, destination: &Path) -> Result<()> {
        let CargoTool { name, version, .. } = self;
        let micromamba = settings.find_on_path("micromamba").ok_or_else(|| Error::new("micromamba is not on PATH"))?;
        print_progress(name, &format!("downloading {version} from conda-forge"));
        let prefix = cache.create_staging_dir(name)?.join("environment");
        let mut create = Command::new(micromamba);
        create.args([
            "create",
            "--yes",
            "--always-copy",
            "--override-channels",
            "--channel",
            "conda-forge",
            "--prefix",
        ]);
        process::read_output(create.arg(&prefix).arg(format!("{name}=={version}")))?;
        cache.publish_entry(&prefix.join("bin").join(name), destination)?;
        // The binary must start without the libraries of its environment.
        process::read_version(destination).map(drop)
    }

    /// Builds without optimizations, which would take longer than they save.
    fn build_from_source(self, settings: &TaskSettings, cache: &LockedCache, destination: &Path) -> Result<()> {
        let CargoTool { name, version, build_args } = self;
        let stage = cache.create_staging_dir(name)?;
        let mut install = Command::new(&settings.cargo);
        install.args(["install", name, "--locked", "--debug", "--version", &version.to_string()]);
        install.args(build_args).arg("--root").arg(&stage);
        process::run(install.env("CARGO_PROFILE_DEV_DEBUG", "0").env("CARGO_TARGET_DIR", stage.join("target")))?;
        cache.publish_entry(&stage.join("bin").join(name), destination)
    }
}
