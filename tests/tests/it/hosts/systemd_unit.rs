//! A unit that runs a real etcd, and stand-ins for the programs of systemd, which a test machine may lack.

use std::path::{Path, PathBuf};

use etcdsh_core::caller_dirs::CallerDirs;
use etcdsh_core::profile::Profile;
use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::{LONG_TIMEOUT, TestCluster, is_timed_test};

use super::BlockingHost;

/// The stand-ins. Their state is in the same directory.
const SYSTEMCTL: &str = include_str!("../../../standins/systemctl");
const JOURNALCTL: &str = include_str!("../../../standins/journalctl");
/// The stand-in for ssh. The programs of the other machine are in the same directory.
const SSH: &str = include_str!("../../../standins/ssh");
/// The `ConnectTimeout` of ssh for a profile without a timeout.
const DEFAULT_SSH_SECONDS: u64 = 10;

/// A machine with one unit.
pub(crate) struct SystemdUnit<'c> {
    cluster: &'c TestCluster,
    endpoint: String,
    home: PathBuf,
    /// The directories of the user, with the stand-ins.
    pub(crate) dirs: CallerDirs,
    /// The peer URL of its member.
    pub(crate) peer_url: String,
}

impl<'c> SystemdUnit<'c> {
    /// Creates a unit with the usual flags for URLs and data directory, and these.
    pub(crate) fn new(cluster: &'c TestCluster, flags: &[&str]) -> Self {
        let home = cluster.home().join("machine");
        write_programs(&home);
        let peer_url = cluster.find_free_peer_url();
        let flags: Vec<String> = flags.iter().map(|flag| flag.replace("$HOME", &home.to_string_lossy())).collect();
        let command = format!("{} {}", etcd_command(cluster, &home, &peer_url).join(" "), flags.join(" "));
        write_unit(&home.join("unit"), "etcd.service", &command, "ETCD_INITIAL_CLUSTER_STATE=new\nETCD_NAME=etcd\n");
        let mut dirs = cluster.dirs.clone();
        dirs.programs.insert(0, home.clone());
        let endpoint = cluster.profile().endpoints[0].to_string();
        SystemdUnit { cluster, endpoint, home, dirs, peer_url }
    }

    /// Returns the directory that simulates the machine.
    pub(crate) fn machine_dir(&self) -> &Path {
        &self.home
    }

    /// Returns a profile with this unit, and more settings for its member.
    pub(crate) fn write_profile(&self, more: &str) -> Profile {
        let home = self.home.display();
        let text = format!(
            "[profiles.prod]\nendpoints = [\"{}\"]\n\
             [profiles.prod.hosts]\ndriver = \"systemd\"\nunit = \"etcd\"\ndata_dir = \"{home}/data\"\n\
             drop_in_dir = \"{home}/unit/drop_ins\"\n[profiles.prod.hosts.members.infra4]\n{more}\n",
            self.endpoint
        );
        self.cluster.write_config(&text);
        self.cluster.caller.profile(&[("profile", "prod")]).unwrap_or_else(|error| panic!("{error:?}"))
    }

    /// Returns the driver of its member, with more settings in the profile.
    pub(crate) fn blocking_host(&self, more: &str) -> BlockingHost {
        BlockingHost::new(&self.write_profile(more), &self.dirs, "infra4").unwrap()
    }

    /// Replaces a file of the unit.
    pub(crate) fn write_file(&self, name: &str, text: &str) {
        std::fs::write(self.home.join("unit").join(name), text).unwrap();
    }

    /// Returns a file of the unit.
    pub(crate) fn read_file(&self, name: &str) -> String {
        std::fs::read_to_string(self.home.join("unit").join(name)).unwrap()
    }

    /// Returns the number of systemctl calls with a verb.
    pub(crate) fn count_calls(&self, verb: &str) -> usize {
        self.read_file("calls").lines().filter(|call| *call == verb).count()
    }
}

impl Drop for SystemdUnit<'_> {
    fn drop(&mut self) {
        // The process would end with the test binary otherwise.
        let _ = self.blocking_host("").stop();
    }
}

/// Writes the stand-ins for systemd and ssh.
pub(crate) fn write_programs(machine: &Path) {
    std::fs::create_dir_all(machine).unwrap();
    // The stand-in lets the real ssh check its options.
    etcdsh_tests::find_tool("ssh");
    let timeout = if is_timed_test() { DEFAULT_SSH_SECONDS } else { LONG_TIMEOUT.as_secs() };
    let ssh = SSH.replace("@TIMEOUT@", &timeout.to_string());

    for (name, text) in [("systemctl", SYSTEMCTL), ("journalctl", JOURNALCTL), ("ssh", &ssh)] {
        write_program(&machine.join(name), text);
    }
}

/// Writes a unit that has never run. The variables are in the environment file of a package. A start configuration
/// overrides them.
pub(crate) fn write_unit(directory: &Path, name: &str, command: &str, variables: &str) {
    std::fs::create_dir_all(directory.join("drop_ins")).unwrap();
    let own = directory.join("etcd.default");
    std::fs::write(&own, variables).unwrap();
    let files = format!("{}\n", own.display());
    for (file, text) in [("name", name), ("command", command), ("invocation", "0"), ("environment_files", &files)] {
        std::fs::write(directory.join(file), text).unwrap();
    }
    for file in ["environment", "loaded", "calls"] {
        std::fs::write(directory.join(file), "").unwrap();
    }
}

/// Returns a command line of etcd with URLs and data directory only.
pub(crate) fn etcd_command(cluster: &TestCluster, home: &Path, peer_url: &str) -> Vec<String> {
    let client_url = cluster.find_free_peer_url();
    let mut words = vec![
        cluster.tools.program("etcd").to_string_lossy().into_owned(),
        format!("--data-dir={}/data", home.display()),
        format!("--listen-peer-urls={peer_url}"),
        format!("--listen-client-urls={client_url}"),
        format!("--advertise-client-urls={client_url}"),
    ];
    if cluster.tools.version.starts_with("3.4") {
        words.push("--logger=zap".to_owned());
    }
    words
}
