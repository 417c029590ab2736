//! A cluster of real etcd for one test, and its use through core, both front ends and etcdctl.

use std::io::{Seek, Write};
use std::ops::Deref;
use std::process::Command;
use std::sync::OnceLock;

use etcdsh_core::caller_dirs::CallerDirs;
use etcdsh_core::endpoint::Endpoint;
use etcdsh_core::error::Result;
use etcdsh_core::frontend::blocking::OperationRunner;
use etcdsh_core::observe::view::MemberView;
use etcdsh_core::observe::{ClusterView, ObserveDepth, observe_cluster};
use etcdsh_core::profile::Profile;
use etcdsh_core::sandbox::{MemberHandle, MemberRow, Sandbox, SandboxGuard, SandboxOptions};
use etcdsh_core::value::{Record, Value};
use serde_json::json;

use crate::caller::TestCaller;
use crate::home::TestHome;
use crate::ports::{TEST_PORTS, find_free_port};
use crate::programs::{EtcdPrograms, etcdctl_command, find_etcd, list_go_variables};
use crate::tables::get_row;
use crate::timing::{LONG_TIMEOUT, is_timed_test, list_election_flags};
use crate::wait::wait_until;

/// A running cluster with separate directories, so that tests do not affect each other. It is stopped on drop.
pub struct TestCluster {
    pub sandbox: SandboxGuard,
    /// The directories of its user.
    pub dirs: CallerDirs,
    /// The programs of its etcd version.
    pub tools: EtcdPrograms,
    /// Its user.
    pub caller: TestCaller,
}

/// Returns the options for this number of members with TLS.
pub fn with_tls(members: usize) -> SandboxOptions {
    SandboxOptions { members, ..SandboxOptions::default() }
}

pub fn without_tls(members: usize) -> SandboxOptions {
    SandboxOptions { tls: false, ..with_tls(members) }
}

/// Adds flags of etcd to the options.
pub fn add_flags(mut options: SandboxOptions, flags: &[&str]) -> SandboxOptions {
    options.flags.extend(flags.iter().map(ToString::to_string));
    options
}

impl TestCluster {
    /// Starts a cluster of a minor version.
    pub fn start(minor: &str, options: SandboxOptions) -> Self {
        let tools = find_etcd(minor);
        let caller = TestCaller::new();
        let dirs = caller.dirs.clone();
        let options = complete_options(&tools, options);
        let started = shared_runner().block_on(Sandbox::start(&dirs, "sandbox", options));
        let sandbox = started.unwrap_or_else(|error| panic!("the sandbox did not start: {error:?}")).into_guard();
        TestCluster { sandbox, dirs, tools, caller }
    }

    /// Runs the words of a line on a host that has the cluster's etcd, with the result in JSON.
    pub fn run_beside_etcd(&self, line: &str) -> crate::ProgramOutput {
        let mut etcdsh = self.etcdsh_command();
        etcdsh.env("ETCDSH_ETCD_DIR", &self.tools.directory);
        crate::ProgramOutput::run(etcdsh.args(line.split_whitespace()).args(["-o", "json"]))
    }

    /// Starts one member and adds the others one at a time, as kubeadm does. Each keeps the `--initial-cluster` of its
    /// first start, so without its data the first one bootstraps a cluster with the original ID.
    pub fn grow(minor: &str, options: SandboxOptions) -> Self {
        let SandboxOptions { members, wait, .. } = options;
        let flags = [list_election_flags(members), options.flags].concat();
        let cluster = Self::start(minor, SandboxOptions { members: 1, flags, ..options });
        let first = cluster.profile();
        let change_members = |args: &[&str]| {
            wait_until("etcd accepts the change", || {
                run_command(cluster.etcdctl_for_profile(&first).arg("member").args(args), "")
            })
        };
        let mut initial_cluster = vec![format!("infra1={}", cluster.member("infra1").peer_url())];
        for number in 2..=members {
            let name = format!("infra{number}");
            let url = cluster.find_free_peer_url();
            let added = change_members(&["add", &name, "--learner", "--peer-urls", &url]);
            initial_cluster.push(format!("{name}={url}"));
            let joined = shared_runner().block_on(cluster.sandbox.join_member(&name, &initial_cluster.join(","), wait));
            joined.unwrap_or_else(|error| panic!("{name} did not join: {error:?}"));
            change_members(&["promote", added.split_whitespace().nth(1).expect("a member ID")]);
            cluster.wait_until_serving(&[&name]);
        }
        cluster
    }

    /// Returns the profile `sandbox`.
    pub fn profile(&self) -> Profile {
        self.caller.profile(&[("profile", "sandbox")]).expect("the sandbox's profile")
    }

    /// Runs an operation through core, and returns its result as JSON. A stream is read to its end.
    ///
    /// # Errors
    /// The operation failed.
    pub fn call(&self, name: &str, args: serde_json::Value) -> Result<serde_json::Value> {
        self.call_with_profile(&self.profile(), name, args)
    }

    /// Like [`call`](Self::call), with another profile.
    ///
    /// # Errors
    /// The operation failed.
    pub fn call_with_profile(
        &self,
        profile: &Profile,
        name: &str,
        args: serde_json::Value,
    ) -> Result<serde_json::Value> {
        self.caller.call(profile, name, args)
    }

    /// Runs an operation, and returns its result as a value of core, which keeps the order of columns, and bytes.
    ///
    /// # Errors
    /// The operation failed.
    pub fn call_for_value(&self, profile: &Profile, name: &str, args: Record) -> Result<Value> {
        self.caller.call_for_value(profile, name, args)
    }

    /// Returns the profile with only these members as endpoints, in this order.
    pub fn profile_of_members(&self, members: &[&str]) -> Profile {
        let url = |name: &&str| Endpoint::parse(self.member(name).client_url(), false).expect("a URL");
        Profile { endpoints: members.iter().map(url).collect(), ..self.profile() }
    }

    /// Returns a member of the sandbox.
    pub fn member(&self, name: &str) -> MemberHandle {
        self.sandbox.member(name).unwrap_or_else(|error| panic!("{error:?}"))
    }

    /// Kills members with SIGKILL.
    pub fn kill(&self, members: &[&str]) {
        for name in members {
            shared_runner().block_on(self.member(name).kill()).unwrap_or_else(|error| panic!("{error:?}"));
        }
    }

    /// Archives the data of a member that is down.
    pub fn wipe(&self, name: &str) {
        shared_runner().block_on(self.member(name).archive_data()).unwrap_or_else(|error| panic!("{error:?}"));
    }

    /// Starts an added member with the value of `ETCD_INITIAL_CLUSTER`, and returns its row once it is healthy.
    pub fn join(&self, name: &str, initial_cluster: &serde_json::Value) -> serde_json::Value {
        let initial_cluster = initial_cluster.as_str().expect("the initial cluster is a string");
        let join = self.sandbox.join_member(name, initial_cluster, SandboxOptions::default().wait);
        let row = shared_runner().block_on(join).unwrap_or_else(|error| panic!("{error:?}"));
        serde_json::to_value(row).expect("a row is JSON")
    }

    /// Kills a member, and waits until all others serve. If it was the leader, they report it as such for an election
    /// timeout, and are then degraded until they have elected another one.
    pub fn kill_and_wait_for_others(&self, name: &str) {
        self.kill(&[name]);

        let members = self.sandbox.members().unwrap_or_else(|error| panic!("{error:?}"));
        let others: Vec<_> = members.iter().map(MemberHandle::name).filter(|other| *other != name).collect();
        self.wait_until_serving(&others);
    }

    /// Takes the long timeout out of the profile, for a test in which calls have to time out.
    pub fn use_default_timeouts(&self) {
        shared_runner().block_on(self.sandbox.set_timeout(None)).unwrap_or_else(|error| panic!("{error:?}"));
    }

    /// Puts the long timeout back into the profile.
    pub fn use_long_timeout(&self) {
        let update = self.sandbox.set_timeout(Some(LONG_TIMEOUT));
        shared_runner().block_on(update).unwrap_or_else(|error| panic!("{error:?}"));
    }

    /// Suspends a member's process. Each call then waits for it, so the profile gets the default timeouts.
    pub fn pause(&self, name: &str) {
        self.use_default_timeouts();
        shared_runner().block_on(self.member(name).pause()).unwrap_or_else(|error| panic!("{error:?}"));
    }

    /// Resumes a suspended member.
    pub fn resume(&self, name: &str) {
        shared_runner().block_on(self.member(name).resume()).unwrap_or_else(|error| panic!("{error:?}"));
    }

    /// Observes the cluster as operations do.
    ///
    /// # Errors
    /// No endpoint answered.
    pub fn observe(&self) -> Result<ClusterView> {
        self.observe_with_profile(&self.profile())
    }

    /// Like [`observe`](Self::observe), with another profile.
    ///
    /// # Errors
    /// No endpoint answered.
    pub fn observe_with_profile(&self, profile: &Profile) -> Result<ClusterView> {
        let cluster = shared_runner().get_or_connect(profile.clone())?;
        shared_runner().block_on(observe_cluster(&cluster, ObserveDepth::Reads))
    }

    /// Waits until all members have the storage version of their etcd. They serve for some seconds before that. From
    /// 3.6 on they report the storage version, and snapshots contain it.
    pub fn wait_for_storage_version(&self) {
        self.wait_for_storage_version_of(self.tools.minor());
    }

    /// Like [`wait_for_storage_version`](Self::wait_for_storage_version), after an upgrade or downgrade to a minor
    /// version.
    pub fn wait_for_storage_version_of(&self, minor: &str) {
        let expected = (!matches!(minor, "3.4" | "3.5")).then(|| format!("{minor}.0"));
        wait_until("all members have the storage version", || {
            let view = self.observe().map_err(|error| format!("{error:?}"))?;
            let version = |m: &MemberView| m.known_status().map(|status| status.storage_version.clone());
            let versions: Vec<_> = view.members.iter().map(version).collect();
            let is_set = versions.iter().all(|version| version.as_ref() == Some(&expected));
            if is_set { Ok(()) } else { Err(format!("{versions:?}")) }
        });
    }

    /// Waits for a leader, and returns its name.
    pub fn wait_for_leader(&self) -> String {
        wait_until("there is a leader", || {
            let view = self.observe().map_err(|error| format!("{error:?}"))?;
            view.leader().map(|leader| leader.member.name.clone()).ok_or_else(|| "no leader".to_owned())
        })
    }

    /// Waits until the cluster has this many voters and no learner, and all are healthy.
    pub fn wait_until_healthy(&self, voters: usize) {
        wait_until("the cluster is healthy", || self.check_all_healthy(&self.profile(), voters));
    }

    /// The check of [`wait_until_healthy`](Self::wait_until_healthy), for a wait with another profile or timeout.
    ///
    /// # Errors
    /// `quorum` failed, or has another result.
    pub fn check_all_healthy(&self, profile: &Profile, voters: usize) -> Result<(), String> {
        let quorum = self.call_with_profile(profile, "quorum", json!({})).map_err(|error| format!("{error:?}"))?;
        let is_healthy = quorum["verdict"] == "healthy" && quorum["voters"] == voters && quorum["learners"] == 0;
        if is_healthy { Ok(()) } else { Err(quorum.to_string()) }
    }

    /// Waits until one member is healthy, whatever the state of the others.
    pub fn wait_until_member_is_healthy(&self, name: &str) {
        wait_until(&format!("{name} is healthy"), || {
            let health = self.call("health", json!({})).map_err(|error| format!("{error:?}"))?;
            if get_row(&health, name)["verdict"] == "healthy" { Ok(()) } else { Err(health.to_string()) }
        });
    }

    /// Waits until etcdctl gets a linearizable read from each of these members.
    pub fn wait_until_serving(&self, members: &[&str]) {
        for name in members {
            let mut etcdctl = self.etcdctl_for_profile(&self.profile_of_members(&[name]));
            etcdctl.args(["get", "/"]);
            wait_until(&format!("{name} serves"), || run_command(&mut etcdctl, ""));
        }
    }

    /// Waits until a member has noticed that it has no quorum.
    pub fn wait_for_lost_leader(&self, name: &str) {
        let mut etcdctl = self.etcdctl_for_profile(&self.profile_of_members(&[name]));
        etcdctl.args(["endpoint", "status", "--write-out=fields"]);
        wait_until(&format!("{name} has no leader"), || {
            let status = run_command(&mut etcdctl, "")?;
            if status.contains("\"Leader\" : 0\n") { Ok(()) } else { Err(status) }
        });
    }

    /// Waits until a member that was started listens for its peers.
    pub fn wait_for_peer_port(&self, name: &str) {
        let peer = Endpoint::parse(self.member(name).peer_url(), false).expect("a URL");
        wait_until(&format!("{name} listens"), || {
            std::net::TcpStream::connect((peer.host(), peer.port())).map_err(|error| error.to_string())
        });
    }

    /// Waits for a leader, and returns the names of the other members.
    pub fn list_followers(&self) -> Vec<String> {
        let leader = self.wait_for_leader();
        let names = self.sandbox.members().unwrap_or_else(|error| panic!("{error:?}"));
        names.iter().map(|member| member.name().to_owned()).filter(|name| *name != leader).collect()
    }

    /// Returns the home of the cluster's user.
    pub fn home(&self) -> &std::path::Path {
        self.caller.home()
    }

    /// Returns a peer URL with a free port, for a new member.
    pub fn find_free_peer_url(&self) -> String {
        let scheme = if self.profile().tls.is_set() { "https" } else { "http" };
        format!("{scheme}://127.0.0.1:{}", find_free_port())
    }

    /// Runs etcdctl of the same version, and returns its output.
    pub fn run_etcdctl(&self, args: &[&str]) -> String {
        self.run_etcdctl_for_profile(&self.profile(), args)
    }

    /// Like [`run_etcdctl`](Self::run_etcdctl), with one member as the only endpoint.
    pub fn run_etcdctl_on(&self, member: &str, args: &[&str]) -> String {
        self.run_etcdctl_for_profile(&self.profile_of_members(&[member]), args)
    }

    fn run_etcdctl_for_profile(&self, profile: &Profile, args: &[&str]) -> String {
        let mut etcdctl = self.etcdctl_for_profile(profile);
        etcdctl.args(args);
        // A member drops a put that it has forwarded to a leader which has just died.
        let is_dropped =
            |error: &String| args.first() == Some(&"put") && error.contains("etcdserver: request timed out");
        run_command(&mut etcdctl, "")
            .or_else(|error| if is_dropped(&error) { run_command(&mut etcdctl, "") } else { Err(error) })
            .unwrap_or_else(|error| panic!("etcdctl {args:?}: {error}"))
    }

    /// Runs etcdctl with this text on its standard input.
    ///
    /// # Errors
    /// It failed. The error is its standard error.
    pub fn run_etcdctl_with_input(&self, args: &[&str], input: &str) -> Result<String, String> {
        run_command(self.etcdctl_for_profile(&self.profile()).args(args), input)
    }

    /// Removes a member. A server refuses that for some seconds after its start, and the removed one may exit before it
    /// responds.
    pub fn remove_with_etcdctl(&self, id: &str) {
        let mut is_repeated = false;
        crate::wait_until("the member is removed", || {
            match self.run_etcdctl_with_input(&["member", "remove", id], "") {
                Err(error) if std::mem::replace(&mut is_repeated, true) && error.contains("member not found") => Ok(()),
                removed => removed.map(drop),
            }
        });
    }

    /// Puts a key, and waits until each member has it. After a plain put, only a quorum is known to have it.
    pub fn put_on_all_members(&self, key: &str, value: &str) {
        self.run_etcdctl(&["put", key, value]);

        let members = self.sandbox.members().unwrap_or_else(|error| panic!("{error:?}"));
        self.wait_until_serving(&members.iter().map(|member| member.name()).collect::<Vec<_>>());
    }

    /// Puts a hundred keys in one transaction.
    pub fn put_hundred(&self, value: &str) {
        let puts: String = (0..100).map(|number| format!("put hundred/{number} {value}\n")).collect();
        self.run_etcdctl_with_input(&["txn"], &format!("\n{puts}\n\n"))
            .unwrap_or_else(|error| panic!("etcdctl txn: {error}"));
    }

    /// Returns an etcdctl command with the connection settings of a profile.
    pub fn etcdctl_for_profile(&self, profile: &Profile) -> Command {
        let mut command = etcdctl_command(&self.tools);
        let endpoints: Vec<String> = profile.endpoints.iter().map(ToString::to_string).collect();
        command.arg("--endpoints").arg(endpoints.join(","));
        for (flag, file) in
            [("--cacert", &profile.tls.cacert), ("--cert", &profile.tls.cert), ("--key", &profile.tls.key)]
        {
            if let Some(file) = file {
                command.arg(flag).arg(file);
            }
        }
        if let Some(user) = &profile.user {
            command.arg("--user").arg(format!("{}:{}", user.name, user.password.expose_secret()));
        }
        command
    }
}

/// Adds what every sandbox of a test has. The test's own flags come last, and so take precedence.
pub fn complete_options(tools: &EtcdPrograms, options: SandboxOptions) -> SandboxOptions {
    SandboxOptions {
        etcd: Some(tools.program("etcd").to_string_lossy().into_owned()),
        detached: false,
        environment: list_go_variables(),
        flags: [list_election_flags(options.members), options.flags].concat(),
        timeout: if is_timed_test() { None } else { Some(LONG_TIMEOUT) },
        ports: &TEST_PORTS,
        ..options
    }
}

/// Runs a program with this text on its standard input, and returns its output.
///
/// # Errors
/// It failed. The error is its standard error.
pub fn run_command(command: &mut Command, input: &str) -> Result<String, String> {
    let mut input_file = tempfile::tempfile().expect("a temporary file");
    input_file.write_all(input.as_bytes()).and_then(|()| input_file.rewind()).expect("a temporary file is written");
    let output = command.stdin(input_file).output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// A failed test shows how members have ended, because their logs are deleted with the home.
impl Drop for TestCluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }

        let rows = self.sandbox.member_rows().unwrap_or_default();
        for MemberRow { name, state, exit_code, last_log, .. } in rows.iter().filter(|row| row.pid.is_none()) {
            eprintln!("{name}: {state:?}, exit code {exit_code:?}: {}", last_log.as_deref().unwrap_or_default());
        }
    }
}

impl Deref for TestCluster {
    type Target = TestHome;

    fn deref(&self) -> &TestHome {
        self.caller.test_home()
    }
}

/// Returns the operation runner of this process. All tests share it, like all calls of a plugin.
pub fn shared_runner() -> &'static OperationRunner {
    static RUNNER: OnceLock<OperationRunner> = OnceLock::new();
    RUNNER.get_or_init(|| OperationRunner::new().expect("threads"))
}

/// Converts a value of core to JSON.
pub fn value_to_json(value: &Value) -> serde_json::Value {
    serde_json::to_value(value).expect("a value is JSON")
}
