//! Builds the workspace with the cargo that runs this task.

use std::path::PathBuf;
use std::process::Command;

use crate::error::{Error, Result};
use crate::process;
use crate::settings::TaskSettings;

/// The cargo profile of a build.
#[derive(Debug, Clone, Copy)]
pub(crate) enum BuildProfile {
    /// Compiles fast.
    Debug,
    /// Runs fast.
    Release,
}

/// The built programs of the workspace.
#[derive(Debug)]
pub(crate) struct BuiltPrograms {
    pub(crate) folder: PathBuf,
    /// The Rhai shell.
    pub(crate) etcdsh: PathBuf,
    /// The Nushell plugin.
    pub(crate) plugin: PathBuf,
}

/// Returns a cargo command that finds the tools that `cargo xtask setup` installed.
pub(crate) fn cargo_command(settings: &TaskSettings, args: &[&str]) -> Command {
    let mut cargo = Command::new(&settings.cargo);
    cargo.args(args).current_dir(&settings.root).env("ETCDSH_CACHE", &settings.cache);
    cargo
}

/// Builds the programs, and shows cargo's progress.
pub(crate) fn build_programs(settings: &TaskSettings, build: BuildProfile) -> Result<BuiltPrograms> {
    let (profile, name) = match build {
        BuildProfile::Debug => ("dev", "debug"),
        BuildProfile::Release => ("release", "release"),
    };
    // `--workspace`, because a build of single packages would build dependencies again with other features. Only these programs,
    // because each test program takes minutes to build with all optimizations.
    let programs = ["--bin", "etcdsh", "--bin", "nu_plugin_etcd"];
    process::run(cargo_command(settings, &["build", "--workspace", "--locked", "--profile", profile]).args(programs))?;
    let own = std::env::current_exe()
        .map_err(|error| Error::new(format!("cannot find the path of this program: {error}")))?;
    // Cargo built this program too, so both profiles have their folders in the same target folder.
    let target = own.ancestors().nth(2).ok_or_else(|| Error::new("this program is not in a target folder"))?;
    let folder = target.join(name);
    let found = |name| {
        let program = folder.join(name);
        let missing = || Error::new(format!("the build did not create {}", program.display()));
        if program.is_file() { Ok(program) } else { Err(missing()) }
    };
    Ok(BuiltPrograms { etcdsh: found("etcdsh")?, plugin: found("nu_plugin_etcd")?, folder })
}
