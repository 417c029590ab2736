//! The sandbox clusters of `bench` and `package --test`. They have their own state directory, so that the user's
//! sandboxes stay as they are.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use crate::error::Result;
use crate::process;
use crate::program_runner::ProgramRunner;

/// The name of the sandbox and of its profile.
pub(crate) const NAME: &str = "bench";
/// The name of a second sandbox, which runs beside the first one.
pub(crate) const SECOND_NAME: &str = "bench-second";

/// A sandbox cluster that runs until it is dropped.
#[derive(Debug)]
pub(crate) struct TaskCluster<'a> {
    runner: &'a ProgramRunner,
    pub(crate) name: &'static str,
    directory: PathBuf,
    pub(crate) urls: Vec<String>,
}

impl<'a> TaskCluster<'a> {
    /// Starts a cluster. Stops the cluster of an interrupted run first.
    pub(crate) fn start(
        runner: &'a ProgramRunner,
        state: &Path,
        name: &'static str,
        version: impl Display,
        members: usize,
    ) -> Result<Self> {
        stop_cluster(runner, name)?;
        let mut cluster = Self { runner, name, directory: state.join("etcdsh/sandbox").join(name), urls: Vec::new() };
        let options = format!("#{{name: {name:?}, members: {members}, etcd: \"{version}\"}}");
        let script = format!("etcd.sandbox_start({options}).map(|member| member.client_url)");
        let urls = process::read_output(&mut runner.etcdsh_command(["eval", "--output", "jsonl", &script]))?;
        cluster.urls = urls.lines().map(|url| url.trim_matches('"').to_owned()).collect();
        Ok(cluster)
    }

    /// Returns the files that a client needs, each with its variable.
    pub(crate) fn list_tls_files(&self) -> [(&'static str, PathBuf); 3] {
        [("ETCDCTL_CACERT", "ca/ca.crt"), ("ETCDCTL_CERT", "certs/client.crt"), ("ETCDCTL_KEY", "certs/client.key")]
            .map(|(variable, file)| (variable, self.directory.join(file)))
    }
}

impl Drop for TaskCluster<'_> {
    fn drop(&mut self) {
        if let Err(error) = stop_cluster(self.runner, self.name) {
            eprintln!("warning: cannot stop the cluster, so its members may still run: {error}");
        }
    }
}

pub(crate) fn stop_cluster(runner: &ProgramRunner, name: &str) -> Result<()> {
    let script = format!("etcd.sandbox_stop(#{{name: {name:?}}})");
    process::read_output(&mut runner.etcdsh_command(["eval", &script])).map(drop)
}
