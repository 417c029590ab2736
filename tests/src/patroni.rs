//! Real Patroni and PostgreSQL, which elect their primary through a test cluster.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use rustix::process::{Pid, Signal, geteuid, kill_process};
use serde_json::json;

use crate::programs::find_tool;
use crate::skip::require_success;
use crate::{TestCluster, find_free_port, run_command, wait_until};

pub const LEADER_KEY: &str = "/service/demo/leader";
/// PostgreSQL refuses to run as root. Under another ID in a user namespace, it can still read root's cache.
const AS_OTHER_USER: &str = "unshare --map-user=1 --map-group=1";

/// One node. It is stopped on drop, and its log is shown if the test fails.
pub struct PatroniNode<'c> {
    pub name: &'static str,
    cluster: &'c TestCluster,
    programs: PathBuf,
    port: u16,
    daemon: Option<Child>,
}

impl<'c> PatroniNode<'c> {
    /// Starts a node for a cluster without TLS, and waits until it serves.
    pub fn start(cluster: &'c TestCluster, name: &'static str) -> Self {
        let programs = find_tool("patroni");
        if geteuid().is_root() {
            require_success(&format!("{AS_OTHER_USER} true"));
        }
        let mut node = PatroniNode { name, cluster, programs, port: find_free_port(), daemon: None };
        node.write_config();
        node.start_daemon();
        wait_until("PostgreSQL serves", || node.query("select 1"));
        node
    }

    fn locate(&self, end: &str) -> PathBuf {
        self.cluster.home().join(self.name).with_extension(end)
    }

    fn write_config(&self) {
        let address = |port: u16| format!("127.0.0.1:{port}");
        let hosts: Vec<_> = self.cluster.profile().endpoints.iter().map(|it| address(it.port())).collect();
        let api = address(find_free_port());
        let config = json!({
            "scope": "demo",
            "name": self.name,
            "watchdog": { "mode": "off" },
            "restapi": { "listen": api, "connect_address": api },
            "etcd3": { "hosts": hosts },
            "bootstrap": {
                "dcs": { "ttl": 30, "loop_wait": 2, "retry_timeout": 14, "postgresql": { "use_pg_rewind": true } },
                "initdb": ["data-checksums", "no-sync"],
            },
            "postgresql": {
                "listen": address(self.port),
                "connect_address": address(self.port),
                "data_dir": self.locate("data"),
                "pgpass": self.locate("pass"),
                "basebackup": { "checkpoint": "fast" },
                "authentication": { "superuser": { "username": "postgres" }, "replication": { "username": "replicator" } },
                "parameters": { "unix_socket_directories": "", "shared_buffers": "16MB", "fsync": "off", "jit": "off" },
            },
        });
        std::fs::write(self.locate("yml"), config.to_string()).expect("a file");
    }

    fn command(&self, line: &str) -> Command {
        let roots = [&self.programs, Path::new("/")].map(|root| root.join("usr/lib/postgresql"));
        let versions = roots.iter().flat_map(std::fs::read_dir).flatten().flatten();
        let with_server = versions.filter(|it| it.path().join("bin/postgres").exists());
        let version = with_server.map(|it| it.file_name()).max().expect("PostgreSQL");
        let [cached, installed] = roots.map(|root| root.join(&version).join("bin"));
        let path = std::env::var("PATH").unwrap_or_default();
        let mut command = self.cluster.command("env".into());
        // Variables such as PGHOSTADDR would select another server.
        command.env_clear().env("HOME", self.cluster.home());
        command.env("PATH", format!("{}:{}:{path}", cached.display(), installed.display()));
        command.env("LD_LIBRARY_PATH", self.programs.join(format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH)));
        command.env("PYTHONPATH", self.programs.join("python"));
        command.args(AS_OTHER_USER.split(' ').filter(|_| geteuid().is_root())).args(line.split(' '));
        command
    }

    pub fn start_daemon(&mut self) {
        let open = || File::options().create(true).append(true).open(self.locate("log")).expect("a log");
        let mut command = self.command("python3 -m patroni");
        self.daemon = Some(command.arg(self.locate("yml")).stdout(open()).stderr(open()).spawn().expect("python3"));
    }

    /// Stops Patroni as its service does. If it is paused, PostgreSQL keeps running.
    pub fn stop_daemon(&mut self) {
        let daemon = self.daemon.as_mut().expect("Patroni runs");
        kill_process(Pid::from_child(daemon), Signal::TERM).expect("a signal");
        wait_until("Patroni ends", || daemon.try_wait().expect("a child").ok_or_else(String::new));
    }

    /// Runs a line of words that begins with `patronictl`. It must succeed.
    pub fn run_patronictl(&self, line: &str) {
        let mut command = self.command("python3");
        command.arg(self.programs.join("python/bin/patronictl")).arg("-c").arg(self.locate("yml"));
        run_command(command.args(line.split(' ').skip(1)), "").unwrap_or_else(|error| panic!("{line}: {error}"));
    }

    /// Runs a statement, and returns its rows as lines.
    ///
    /// # Errors
    /// It failed. The error is the output of psql.
    pub fn query(&self, sql: &str) -> Result<String, String> {
        let mut psql = self.command(&format!("psql -XAtq -h 127.0.0.1 -p {} -U postgres -c", self.port));
        run_command(psql.arg(sql), "").map(|rows| rows.trim().to_owned())
    }
}

impl Drop for PatroniNode<'_> {
    fn drop(&mut self) {
        if let Some(daemon) = &mut self.daemon {
            let _ = daemon.kill().and_then(|()| daemon.wait());
        }
        let _ = self.command("pg_ctl stop -m immediate -D").arg(self.locate("data")).output();
        #[expect(clippy::print_stderr, reason = "the log explains a failure")]
        if std::thread::panicking() {
            eprintln!("log of {}:\n{}", self.name, std::fs::read_to_string(self.locate("log")).unwrap_or_default());
        }
    }
}
