//! The sandbox clusters of `bench` and `package --test`. They have their own state directory, so that the user's
//! sandboxes stay as they are.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cache;
use crate::error::{Error, Result};
use crate::process;
use crate::program_runner::ProgramRunner;
use crate::settings::TaskSettings;
use crate::version::ProgramVersion;

const NAME: &str = "bench";

/// A sandbox cluster that runs until it is dropped.
#[derive(Debug)]
pub(crate) struct TaskCluster<'a> {
    runner: &'a ProgramRunner,
    etcdctl: PathBuf,
    directory: PathBuf,
    pub(crate) urls: Vec<String>,
}

impl<'a> TaskCluster<'a> {
    /// Starts a cluster. Stops the cluster of an interrupted run first.
    pub(crate) fn start(
        settings: &TaskSettings,
        runner: &'a ProgramRunner,
        state: &Path,
        version: ProgramVersion,
        members: usize,
    ) -> Result<Self> {
        stop_cluster(runner)?;
        let mut cluster = Self {
            runner,
            etcdctl: cache::etcd_dir(&settings.cache, version).join("etcdctl"),
            directory: state.join("etcdsh/sandbox").join(NAME),
            urls: Vec::new(),
        };
        let options = format!("#{{name: {NAME:?}, members: {members}, etcd: \"{version}\"}}");
        let script = format!("etcd.sandbox_start({options}).map(|member| member.client_url)");
        let urls = process::read_output(&mut runner.etcdsh_command(["eval", "--output", "jsonl", &script]))?;
        cluster.urls = urls.lines().map(|url| url.trim_matches('"').to_owned()).collect();
        Ok(cluster)
    }

    /// Returns a CLI command of `etcdsh`, with one JSON line per row.
    pub(crate) fn cli_command(&self, words: &[&str]) -> Command {
        self.runner.etcdsh_command(["--profile", NAME].iter().chain(words).chain(&["--output", "jsonl"]))
    }

    /// Returns the command for nu with the plugin.
    pub(crate) fn nu_command(&self, commands: &str) -> Command {
        let mut nu = self.runner.nu_command(["--no-std-lib", "-c", commands]);
        nu.env("ETCDSH_PROFILE", NAME);
        nu
    }

    /// Returns the command for etcdctl of the same version.
    pub(crate) fn etcdctl_command(&self, args: &[&str]) -> Command {
        let mut etcdctl = self.runner.program_command(&self.etcdctl);
        etcdctl
            // A million keys take longer than the default of five seconds, and `get` ignores the environment variable.
            .arg("--command-timeout=10m")
            .args(args)
            .env("ETCDCTL_ENDPOINTS", self.urls.join(","))
            .envs(self.list_tls_files());
        etcdctl
    }

    /// Returns the files that a client needs, each with its variable.
    pub(crate) fn list_tls_files(&self) -> [(&'static str, PathBuf); 3] {
        [("ETCDCTL_CACERT", "ca/ca.crt"), ("ETCDCTL_CERT", "certs/client.crt"), ("ETCDCTL_KEY", "certs/client.key")]
            .map(|(variable, file)| (variable, self.directory.join(file)))
    }

    pub(crate) fn write_keys(&self, loader: &Path, keys: usize, size: usize, is_binary: bool) -> Result<()> {
        let url = self.urls.first().ok_or_else(|| Error::new("the cluster has no member"))?;
        let mut load = Command::new(loader);
        load.args(["-endpoint", url, "-keys", &keys.to_string(), "-size", &size.to_string()])
            .arg("-cacert")
            .arg(self.directory.join("ca/ca.crt"))
            .arg("-cert")
            .arg(self.directory.join("certs/client.crt"))
            .arg("-key")
            .arg(self.directory.join("certs/client.key"))
            .args(is_binary.then_some("-binary"));
        process::run(&mut load)
    }
}

impl Drop for TaskCluster<'_> {
    fn drop(&mut self) {
        if let Err(error) = stop_cluster(self.runner) {
            eprintln!("warning: cannot stop the cluster, so its members may still run: {error}");
        }
    }
}

fn stop_cluster(runner: &ProgramRunner) -> Result<()> {
    let script = format!("etcd.sandbox_stop(#{{name: {NAME:?}}})");
    process::read_output(&mut runner.etcdsh_command(["eval", &script])).map(drop)
}

/// Builds the tool that writes the keys, from the Go module of etcd 3.6.
pub(crate) fn build_key_writer(settings: &TaskSettings, home: &Path) -> Result<PathBuf> {
    let go = settings
        .find_on_path("go")
        .ok_or_else(|| Error::new("Go is not on PATH; it is needed to build the tool that writes keys"))?;
    fs::create_dir_all(home).map_err(Error::io_error("create", home))?;
    let loader = home.join("load");
    let mut build = Command::new(go);
    build
        .args(["build", "-trimpath", "-o"])
        .arg(&loader)
        .arg("./load")
        .current_dir(settings.root.join("xtask/etcd/3.6"))
        .env("CGO_ENABLED", "0")
        .env("GOWORK", "off");
    process::run(&mut build)?;
    Ok(loader)
}
