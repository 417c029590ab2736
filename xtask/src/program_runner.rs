//! Runs the built binaries, etcdsh and the nu plugin, without the user's own cluster settings. Otherwise, a tour could
//! break a member of a real cluster whose endpoints are exported.

use std::env;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Error, Result};
use crate::settings::TaskSettings;
use crate::setup;
use crate::workspace::BuiltPrograms;

/// The built binaries, and the environment to run them in.
#[derive(Debug)]
pub(crate) struct ProgramRunner {
    nu: PathBuf,
    programs: BuiltPrograms,
    set: Vec<(OsString, OsString)>,
    removed: Vec<OsString>,
}

impl ProgramRunner {
    /// Creates a runner. Configuration, nu plugins and nu history are in `home`, not in the user's directories.
    pub(crate) fn new(settings: &TaskSettings, programs: BuiltPrograms, home: &Path) -> Result<Self> {
        let join =
            |directories: Vec<PathBuf>| env::join_paths(directories).map_err(|error| Error::new(error.to_string()));
        let path = std::iter::once(programs.directory.clone()).chain(settings.path.iter().cloned());
        let set: [(&str, OsString); 5] = [
            ("PATH", join(path.collect())?),
            ("ETCDSH_CACHE", settings.cache.clone().into()),
            ("ETCDSH_ETCD_DIR", join(settings.etcd_dirs.clone())?),
            ("XDG_CONFIG_HOME", home.join("config").into()),
            ("XDG_DATA_HOME", home.join("data").into()),
        ];
        Ok(Self {
            nu: setup::nu::program_path(settings),
            programs,
            set: set.map(|(name, value)| (name.into(), value)).into(),
            removed: settings.cluster_variables.clone(),
        })
    }

    /// Sets an environment variable for all programs.
    pub(crate) fn set_env(&mut self, name: &str, value: impl Into<OsString>) {
        self.set.push((name.into(), value.into()));
    }

    /// Returns the command for any program in this environment.
    pub(crate) fn program_command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        for name in &self.removed {
            command.env_remove(name);
        }
        command.envs(self.set.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Returns the command for nu with the plugin.
    pub(crate) fn nu_command(&self, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Command {
        self.other_nu_command(&self.nu, args)
    }

    /// Like [`Self::nu_command`], for a nu that need not be in the cache.
    pub(crate) fn other_nu_command(&self, nu: &Path, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Command {
        self.load_plugin(nu, &self.programs.plugin, args)
    }

    /// Like [`Self::nu_command`], with another plugin.
    pub(crate) fn other_plugin_command(
        &self,
        plugin: &Path,
        args: impl IntoIterator<Item = impl AsRef<OsStr>>,
    ) -> Command {
        self.load_plugin(&self.nu, plugin, args)
    }

    fn load_plugin(&self, nu: &Path, plugin: &Path, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Command {
        let mut command = self.program_command(nu);
        let plugins = format!("[{plugin:?}]");
        command.args(["--no-config-file", "--plugins", &plugins]).args(args);
        command
    }

    pub(crate) fn etcdsh_command(&self, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Command {
        let mut command = self.program_command(&self.programs.etcdsh);
        command.args(args);
        command
    }
}
