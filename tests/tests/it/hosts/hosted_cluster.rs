//! A cluster whose members are systemd units, static pods or started by a script, on this host or on one machine each,
//! and its profile. The data and certificates come from a sandbox.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use etcdsh_core::error::Result;
use etcdsh_core::profile::Profile;
use etcdsh_core::sandbox::{MemberRow, SandboxOptions};
use etcdsh_tests::{TestCluster, VersionSetup, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value as Json, json};

use super::commands::write_member_script;
use super::kubelet::{KubeletLoop, etcd_manifest, show_kubelet};
use super::systemd_unit::{write_programs, write_unit};

/// The host driver of the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HostKind {
    /// systemd units on this host.
    Unit,
    /// Static pods on this host.
    Pod,
    /// systemd units, each on a machine with ssh.
    RemoteUnit,
    /// Static pods, each on a machine with ssh.
    RemotePod,
    /// The script of the manual, on this host.
    Script,
    /// The same, each on a machine with ssh.
    RemoteScript,
}

/// Each etcd version of a test gets one of these kinds.
const KINDS: [HostKind; 4] = [HostKind::Unit, HostKind::Pod, HostKind::RemoteUnit, HostKind::RemotePod];

impl HostKind {
    /// Checks whether the members are systemd units.
    pub(crate) fn is_unit(self) -> bool {
        matches!(self, HostKind::Unit | HostKind::RemoteUnit)
    }

    pub(crate) fn is_remote(self) -> bool {
        matches!(self, HostKind::RemoteUnit | HostKind::RemotePod | HostKind::RemoteScript)
    }

    fn is_script(self) -> bool {
        matches!(self, HostKind::Script | HostKind::RemoteScript)
    }
}

/// The files and the peer URL of one member.
struct HostedMember {
    /// The directory with the files of its unit or script, or its manifest.
    unit_or_manifest: PathBuf,
    /// The directory that simulates its machine.
    machine: PathBuf,
    data_dir: PathBuf,
    /// The WAL directory, if it is not in the data directory.
    wal_dir: Option<PathBuf>,
    peer_url: String,
    /// The command line of its etcd.
    words: Vec<String>,
}

/// A cluster with host drivers other than the sandbox.
pub(crate) struct HostedCluster {
    dirs: BTreeMap<String, HostedMember>,
    pub(crate) kind: HostKind,
    nodes: Vec<KubeletLoop>,
    pub(crate) cluster: TestCluster,
}

impl HostedCluster {
    /// Starts a cluster for one version of a test. `shift` selects another host kind for the same version.
    pub(crate) fn start_for_version(setup: &VersionSetup, shift: usize) -> Self {
        HostedCluster::start_for_version_with_wal(setup, shift, false)
    }

    /// The same with a separate WAL directory for each member, if `apart` is set.
    pub(crate) fn start_for_version_with_wal(setup: &VersionSetup, shift: usize, apart: bool) -> Self {
        HostedCluster::start_with_wal(
            setup.version,
            setup.options.clone(),
            KINDS[(setup.index + shift) % KINDS.len()],
            apart,
        )
    }

    /// Starts three members, and names them in the profile `prod`.
    pub(crate) fn start(version: &str, options: SandboxOptions, kind: HostKind) -> Self {
        HostedCluster::start_with_wal(version, options, kind, false)
    }

    /// The same with a separate WAL directory for each member below one directory, if `apart` is set.
    pub(crate) fn start_with_wal(version: &str, options: SandboxOptions, kind: HostKind, apart: bool) -> Self {
        let cluster = TestCluster::start(version, options);
        let rows = cluster.sandbox.member_rows().unwrap();
        let found = rows.iter().map(|row| (row.name.clone(), HostedMember::from_sandbox(&cluster, row, kind)));
        let mut dirs: BTreeMap<_, _> = found.collect();
        cluster.kill(&rows.iter().map(|row| row.name.as_str()).collect::<Vec<_>>());
        write_programs(&cluster.bin());
        if matches!(kind, HostKind::Pod) {
            show_kubelet(&cluster.bin());
        }
        if apart {
            dirs.iter_mut().for_each(|(name, place)| place.move_wal(&cluster.home().join("wals").join(name)));
        }
        let mut nodes = Vec::new();
        for (name, place) in &mut dirs {
            write_programs(&place.machine);
            if kind.is_unit() {
                write_member_unit(place, name);
            } else if kind.is_script() {
                let odd = place.data_dir.with_file_name(format!("{name} $(false) *ü"));
                std::fs::rename(std::mem::replace(&mut place.data_dir, odd), &place.data_dir).unwrap();
                write_member_script(&place.unit_or_manifest, name, &place.words, &place.data_dir);
            } else {
                nodes.extend(start_node(place));
                std::fs::write(removed_manifest(&place.unit_or_manifest), etcd_manifest(&place.words)).unwrap();
            }
        }
        let fleet = HostedCluster { dirs, kind, nodes, cluster };
        fleet.write_profile(|name| fleet.host_settings(name));
        fleet.member_names().for_each(|name| fleet.start_by_hand(name));
        fleet.wait_until_healthy();
        fleet
    }

    /// Prepares a machine for another member. Its unit or manifest has the flags of the first member of the new
    /// cluster.
    pub(crate) fn add_spare_machine(&mut self, name: &str) {
        let client_url = self.cluster.find_free_peer_url();
        let peer_url = self.cluster.find_free_peer_url();
        let data_dir = self.cluster.home().join(format!("{name}.data"));
        let words = self.dirs["infra1"].words.iter().map(|word| {
            let (flag, value) = word.split_once('=').unwrap_or((word, ""));
            let value = match flag {
                "--name" => name,
                "--data-dir" => data_dir.to_str().unwrap(),
                "--listen-client-urls" | "--advertise-client-urls" => &client_url,
                "--listen-peer-urls" | "--initial-advertise-peer-urls" => &peer_url,
                _ if value.is_empty() => return word.clone(),
                _ => value,
            };
            format!("{flag}={value}")
        });
        let words = words.collect();
        let (machine, run_by) = machine_paths(&self.cluster, name, self.kind);
        let place = HostedMember { unit_or_manifest: run_by, machine, data_dir, wal_dir: None, peer_url, words };
        write_programs(&place.machine);
        if self.kind.is_unit() {
            write_member_unit(&place, name);
        } else {
            self.nodes.extend(start_node(&place));
            let parked = place.machine.join("etcdsh-parked");
            std::fs::create_dir_all(&parked).unwrap();
            std::fs::write(parked.join(place.unit_or_manifest.file_name().unwrap()), etcd_manifest(&place.words))
                .unwrap();
        }
        self.dirs.insert(name.to_owned(), place);
        self.write_profile(|name| self.host_settings(name));
    }

    /// Returns the names of the first members and of the spare ones.
    pub(crate) fn member_names(&self) -> impl Iterator<Item = &str> {
        self.dirs.keys().map(String::as_str)
    }

    /// Returns the profile's settings for the host of a member.
    pub(crate) fn host_settings(&self, name: &str) -> String {
        let place = &self.dirs[name];
        let data_dir = place.data_dir.display();
        let run_by = place.unit_or_manifest.display();
        let mut entry = format!("data_dir = \"{data_dir}\"\n");
        if self.kind.is_unit() {
            let unit = std::fs::read_to_string(place.unit_or_manifest.join("name")).unwrap();
            entry += &format!("unit = \"{unit}\"\ndrop_in_dir = \"{run_by}/drop_ins\"\n");
        } else if self.kind.is_script() {
            entry += &["start", "stop", "state"]
                .map(|task| format!("{task} = \"'{run_by}/etcd-member' {task} {{name}}\"\n"))
                .concat();
            entry += &format!("log = \"{}\"\n", self.log_file(name).display());
        } else {
            entry +=
                &format!("manifest = \"{run_by}\"\nfile_check = \"1s\"\nlog = \"{}\"\n", self.log_file(name).display());
        }
        if let Some(wal_dir) = &place.wal_dir {
            entry += &format!("wal_dir = \"{}\"\n", wal_dir.display());
        }
        if self.kind.is_remote() {
            entry += &format!("host = \"root@{name}.test\"\n");
        }
        entry
    }

    /// Returns the same with the member's peer URLs.
    pub(crate) fn host_settings_with_peer_urls(&self, name: &str) -> String {
        format!("{}peer_urls = [\"{}\"]\n", self.host_settings(name), self.peer_url(name))
    }

    /// Starts members without TLS, whose settings can be edited.
    pub(crate) fn start_with_env_files(version: &str, members: usize) -> Self {
        let fleet = HostedCluster::start(version, etcdsh_tests::without_tls(members), HostKind::RemoteScript);
        fleet.write_profile(|name| {
            let env_file = fleet.script(name).with_file_name(format!("{name}.env"));
            format!("{}env_file = {env_file:?}\n", fleet.host_settings_with_peer_urls(name))
        });
        fleet
    }

    /// Writes the profile `prod` with these host settings.
    pub(crate) fn write_profile(&self, entry: impl Fn(&str) -> String) {
        let profile = self.cluster.profile();
        let endpoints: Vec<String> = profile.endpoints.iter().map(ToString::to_string).collect();
        let mut text = format!("[profiles.prod]\nendpoints = {endpoints:?}\n");
        let files = [("cacert", &profile.tls.cacert), ("cert", &profile.tls.cert), ("key", &profile.tls.key)];
        for (name, file) in files.iter().filter_map(|(name, file)| Some((name, file.as_ref()?))) {
            text += &format!("{name} = {file:?}\n");
        }
        if let Some(user) = &profile.user {
            text += &format!("user = {:?}\npassword = {:?}\n", user.name, user.password.expose_secret());
        }
        let driver = match self.kind {
            HostKind::Unit | HostKind::RemoteUnit => "systemd",
            HostKind::Pod | HostKind::RemotePod => "static_pod",
            HostKind::Script | HostKind::RemoteScript => "command",
        };
        text += &format!("[profiles.prod.hosts]\ndriver = \"{driver}\"\n");
        for name in self.member_names() {
            text += &format!("[profiles.prod.hosts.members.{name}]\n{}", entry(name));
        }
        self.cluster.write_config(&text);
    }

    /// Returns the settings of `--profile prod`.
    pub(crate) fn profile(&self) -> Profile {
        self.cluster.caller.profile(&[("profile", "prod")]).unwrap_or_else(|error| panic!("{error:?}"))
    }

    /// Runs an operation through core.
    pub(crate) fn call(&self, name: &str, args: Json) -> Result<Json> {
        self.cluster.call_with_profile(&self.profile(), name, args)
    }

    /// Runs a pipeline in Nushell, and returns its result.
    pub(crate) fn run_nu(&self, pipeline: &str) -> Json {
        self.cluster.run_nu(&format!("{pipeline} | to json --raw")).parse_json()
    }

    /// Evaluates a Rhai expression, and returns its result.
    pub(crate) fn run_rhai(&self, expression: &str) -> Json {
        let mut command = self.cluster.etcdsh_command();
        etcdsh_tests::ProgramOutput::run(command.args(["eval", "--profile", "prod", "-o", "json", expression]))
            .parse_json()
    }

    /// Waits until all three members are healthy, or the only one.
    pub(crate) fn wait_until_healthy(&self) {
        let count = if self.dirs.len() == 1 { 1 } else { 3 };
        wait_until("all members are healthy", || self.cluster.check_all_healthy(&self.profile(), count));
    }

    /// Returns the member IDs by name. An unstarted member has an empty name.
    pub(crate) fn member_ids(&self) -> BTreeMap<String, String> {
        // Right after a change of the leader the list may fail.
        let list = || self.call("member list", json!({})).map_err(|error| format!("{error:?}"));
        let members = wait_until("the members are listed", list);
        let text = |row: &Json, name: &str| row[name].as_str().unwrap_or_default().to_owned();
        members.as_array().unwrap().iter().map(|row| (text(row, "name"), text(row, "member_id"))).collect()
    }

    /// Returns the IDs of the running processes.
    pub(crate) fn process_ids(&self) -> BTreeMap<String, i32> {
        self.member_names().filter_map(|name| Some((name.to_owned(), self.process_id(name)?))).collect()
    }

    pub(crate) fn process_id(&self, name: &str) -> Option<i32> {
        let place = &self.dirs[name];
        let has_dir = self.kind.is_unit() || self.kind.is_script();
        let file = if has_dir { place.unit_or_manifest.join("pid") } else { self.kubelet_file(name, "pid") };
        let pid: i32 = std::fs::read_to_string(file).ok()?.trim().parse().ok()?;
        // An ended process has no arguments, and its ID may belong to another process.
        let (file, setting) =
            if self.kind.is_script() { ("environ", "ETCD_DATA_DIR") } else { ("cmdline", "--data-dir") };
        let words = std::fs::read_to_string(format!("/proc/{pid}/{file}")).ok()?;
        words.split('\0').any(|word| word == format!("{setting}={}", place.data_dir.display())).then_some(pid)
    }

    /// Returns the path of the script that starts a member.
    pub(crate) fn script(&self, name: &str) -> PathBuf {
        self.dirs[name].unit_or_manifest.join("etcd-member")
    }

    /// Returns the directory that simulates a member's machine.
    pub(crate) fn machine_dir(&self, name: &str) -> &Path {
        &self.dirs[name].machine
    }

    pub(crate) fn data_dir(&self, name: &str) -> &Path {
        &self.dirs[name].data_dir
    }

    pub(crate) fn peer_url(&self, name: &str) -> &str {
        &self.dirs[name].peer_url
    }

    /// Returns the file that the kubelet writes for a manifest.
    fn kubelet_file(&self, name: &str, extension: &str) -> PathBuf {
        let place = &self.dirs[name];
        place.machine.join(place.unit_or_manifest.file_name().unwrap()).with_extension(extension)
    }

    /// Returns the file with the log of a member's last process.
    pub(crate) fn log_file(&self, name: &str) -> PathBuf {
        if self.kind.is_script() {
            return self.script(name).with_file_name("etcd.log");
        }
        if !self.kind.is_unit() {
            return self.kubelet_file(name, "log");
        }
        let run_by = &self.dirs[name].unit_or_manifest;
        let number = std::fs::read_to_string(run_by.join("invocation")).unwrap();
        run_by.join(format!("log.{}", number.trim()))
    }

    /// Starts the process of a member without etcdsh.
    pub(crate) fn start_by_hand(&self, name: &str) {
        let place = &self.dirs[name];
        if self.kind.is_unit() {
            self.run_systemctl(name, "start");
        } else if self.kind.is_script() {
            self.run_script(name, "start");
        } else {
            std::fs::rename(removed_manifest(&place.unit_or_manifest), &place.unit_or_manifest).unwrap();
        }
    }

    /// Stops the process of a member without etcdsh, and waits for its end.
    pub(crate) fn stop_by_hand(&self, name: &str) {
        let place = &self.dirs[name];
        if self.kind.is_unit() {
            self.run_systemctl(name, "stop");
        } else if self.kind.is_script() {
            self.run_script(name, "stop");
        } else {
            std::fs::rename(&place.unit_or_manifest, removed_manifest(&place.unit_or_manifest)).unwrap();
        }
        wait_until("it has ended", || self.process_id(name).map_or(Ok(()), |pid| Err(pid.to_string())));
    }

    fn run_script(&self, name: &str, task: &str) {
        let done = Command::new(self.script(name)).args([task, name]).stderr(Stdio::null()).status().unwrap();
        assert!(done.success(), "{task} {name}: {done}");
    }

    fn run_systemctl(&self, name: &str, verb: &str) {
        let place = &self.dirs[name];
        let unit = std::fs::read_to_string(place.unit_or_manifest.join("name")).unwrap();
        let done = Command::new(place.machine.join("systemctl")).args([verb, "--", &unit]).status().unwrap();
        assert!(done.success(), "{verb} {unit}: {done}");
    }

    /// Kills the process of a member, and waits for its end.
    pub(crate) fn kill(&self, name: &str) {
        let pid = self.process_id(name).unwrap();
        kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
        wait_until("it has ended", || {
            if self.process_id(name) == Some(pid) { Err(pid) } else { Ok(()) }.map_err(|p| p.to_string())
        });
    }
}

impl Drop for HostedCluster {
    fn drop(&mut self) {
        for pid in self.process_ids().into_values().filter(|_| self.nodes.is_empty()).filter_map(Pid::from_raw) {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

impl HostedMember {
    /// Reads the flags and directories of a running sandbox member.
    fn from_sandbox(cluster: &TestCluster, row: &MemberRow, kind: HostKind) -> Self {
        let command_line = std::fs::read_to_string(format!("/proc/{}/cmdline", row.pid.unwrap())).unwrap();
        let words = command_line.split_terminator('\0').map(str::to_owned).collect();
        let (machine, run_by) = machine_paths(cluster, &row.name, kind);
        let data_dir = row.data_dir.clone();
        let peer_url = row.peer_url.clone();
        HostedMember { unit_or_manifest: run_by, machine, data_dir, wal_dir: None, peer_url, words }
    }

    /// Moves the WAL of a member that is stopped.
    fn move_wal(&mut self, to: &Path) {
        std::fs::create_dir_all(to.parent().unwrap()).unwrap();
        std::fs::rename(self.data_dir.join("member/wal"), to).unwrap();
        self.words.push(format!("--wal-dir={}", to.display()));
        self.wal_dir = Some(to.to_owned());
    }
}

/// Returns the directory that simulates a member's machine, and the directory of its unit or its manifest.
fn machine_paths(cluster: &TestCluster, name: &str, kind: HostKind) -> (PathBuf, PathBuf) {
    let bin = cluster.bin();
    let machine = bin.join("machines").join(format!("{name}.test"));
    match kind {
        HostKind::Unit => (bin.clone(), bin.join("units").join(format!("{name}.service"))),
        HostKind::RemoteUnit => (machine.clone(), machine.join("unit")),
        HostKind::Pod => (bin.join("node"), bin.join("node/manifests").join(format!("{name}.yaml"))),
        HostKind::RemotePod => (machine.clone(), machine.join("manifests/etcd.yaml")),
        HostKind::Script => (bin.clone(), bin.join(format!("script of {name}"))),
        HostKind::RemoteScript => (machine.clone(), machine.join("script")),
    }
}

/// Writes the unit of a member. The flags that a start configuration replaces are variables, with the values of the new
/// cluster.
fn write_member_unit(place: &HostedMember, member: &str) {
    let variable = |word: &String| {
        let (flag, value) = word.strip_prefix("--")?.split_once('=')?;
        // Many units have the URLs on the command line.
        let stays = ["initial-cluster-token", "initial-advertise-peer-urls"].contains(&flag);
        let variable = flag == "name" || (flag.starts_with("initial-") && !stays);
        variable.then(|| format!("ETCD_{}=\"{value}\"\n", flag.to_uppercase().replace('-', "_")))
    };
    let command = place.words.iter().filter(|word| variable(word).is_none()).map(String::as_str);
    let variables: String = place.words.iter().filter_map(variable).collect();
    let one_of_many = place.unit_or_manifest.parent().is_some_and(|directory| directory.ends_with("units"));
    let name = if one_of_many { format!("{member}.service") } else { "etcd.service".to_owned() };
    write_unit(&place.unit_or_manifest, &name, &command.collect::<Vec<_>>().join(" "), &variables);
    // The invocations of a machine's units differ.
    let number: String = member.chars().filter(char::is_ascii_digit).collect();
    std::fs::write(place.unit_or_manifest.join("invocation"), number + "000").unwrap();
}

/// Starts a kubelet for the manifest of a member, unless its directory has one.
fn start_node(place: &HostedMember) -> Option<KubeletLoop> {
    let directory = place.unit_or_manifest.parent().unwrap();
    (!directory.exists()).then(|| {
        std::fs::create_dir_all(directory).unwrap();
        show_kubelet(&place.machine);
        KubeletLoop::start(&place.machine)
    })
}

/// Returns the path for a manifest that was removed by hand.
fn removed_manifest(manifest: &Path) -> PathBuf {
    let directory = manifest.parent().and_then(Path::parent).unwrap();
    directory.join(manifest.file_name().unwrap()).with_extension("by-hand")
}
