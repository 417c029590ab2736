//! A cluster with a backup, later writes, and a fault on each member.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use etcdsh_core::error::Error;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::load::{SentPut, SteadyClient};
use etcdsh_tests::{MemberSupervisor, TestCluster, run_command, shared_runner, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value as Json, json};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Nothing,
    Killed,
    Restarted,
    Frozen,
    Wiped,
    Stale,
    CorruptDatabase,
    CorruptWal,
    ChangedValue,
    OwnCluster,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MemberFault {
    pub(super) kind: Fault,
    /// True if the member is started on its bad data. A cluster of its own gets a key then. In a live cluster, the
    /// supervisor starts the member in any case, and this decides only about such keys.
    pub(super) is_started: bool,
}

impl From<Fault> for MemberFault {
    fn from(kind: Fault) -> Self {
        MemberFault { kind, is_started: false }
    }
}

/// The cluster before its faults.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ClusterSetup {
    /// The position of the leader.
    pub(super) leader: usize,
    /// True if it was restored before. Its WALs do not have all of its data then.
    pub(super) is_restored: bool,
    /// True if it has grown from one member as with kubeadm, a supervisor restarts what exits, and a client keeps
    /// writing.
    pub(super) is_live: bool,
}

/// The value that a fault changes.
pub(super) const VALUE: &str = "TRUE-VALUE-OF-THE-KEY";
/// The keys from before the backup, from before the outdated copies, and from after them. The kill follows the last
/// one.
const KEYS: [&str; 6] = ["/key/backup", "/key/early", "/key/late1", "/key/late2", "/key/late3", "/key/last"];
const RESTORED_KEY: &str = "/key/restored";

pub(super) struct BrokenCluster {
    _supervisor: Option<MemberSupervisor>,
    pub(super) client: SteadyClient,
    pub(super) cluster: TestCluster,
    pub(super) backups: PathBuf,
    /// The keys that a disk with a valid WAL has.
    held: Vec<&'static str>,
    /// The client's keys from before the faults that no such disk has.
    destroyed: Vec<String>,
    /// False if no valid database has the true value.
    has_true_value: bool,
    faults: Vec<MemberFault>,
}

/// What the operator keeps by following a refusal.
#[derive(Debug)]
pub(super) struct ChosenData {
    pairs: BTreeMap<String, String>,
    /// The client URL of the source, unless that is the backup.
    url: Option<String>,
    /// The number of puts that the client had sent before the choice.
    earlier_puts: usize,
}

pub(super) fn name_member(at: usize) -> String {
    format!("infra{}", at + 1)
}

pub(super) fn find_bytes(file: &Path, text: &str) -> Vec<usize> {
    let mut bytes = Vec::new();
    // The rest of a WAL file is preallocated.
    let _ = std::fs::File::open(file)
        .map(|file| std::io::Read::read_to_end(&mut std::io::Read::take(file, 1 << 20), &mut bytes));
    memchr::memmem::find_iter(&bytes, text).collect()
}

/// Waits until the databases of these members have a text. etcd commits its writes in batches, after it has
/// acknowledged them.
pub(super) fn wait_until_stored(cluster: &TestCluster, names: &[impl AsRef<str>], text: &str) {
    let names: Vec<&str> = names.iter().map(AsRef::as_ref).collect();
    wait_until("every database has the text", || {
        let lacking =
            names.iter().find(|name| find_bytes(&cluster.member(name).data_dir().join(DATABASE), text).is_empty());
        lacking.map_or(Ok(()), |name| Err(name.to_string()))
    });
    // A commit ends with its meta page. Hashing waits for that. A follower may not know etcdctl's new token yet.
    let profile = cluster.profile_of_members(&names);
    wait_until("every member has committed", || {
        run_command(cluster.etcdctl_for_profile(&profile).args(["endpoint", "hashkv"]), "")
    });
}

pub(super) fn overwrite(file: &Path, at: usize, bytes: &[u8]) {
    std::fs::File::options().write(true).open(file).unwrap().write_all_at(bytes, at as u64).unwrap();
}

fn copy_dir(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    run_command(Command::new("cp").args(["-a", "--sparse=always"]).args([from, to]), "").unwrap();
}

pub(super) const WAL: &str = "member/wal/0000000000000000-0000000000000000.wal";
pub(super) const DATABASE: &str = "member/snap/db";

impl BrokenCluster {
    /// Starts a cluster, makes the member at `leader` its leader, and injects the faults.
    pub(super) fn start(version: &str, leader: usize, faults: &[MemberFault]) -> Self {
        Self::start_with(version, SandboxOptions::default(), leader, faults)
    }

    pub(super) fn start_with(version: &str, options: SandboxOptions, leader: usize, faults: &[MemberFault]) -> Self {
        let cluster = TestCluster::start(version, SandboxOptions { members: faults.len(), ..options });
        Self::inject_faults(cluster, ClusterSetup { leader, ..ClusterSetup::default() }, faults)
    }

    /// Like [`start`](Self::start), for a cluster that was restored before.
    pub(super) fn start_restored(version: &str, leader: usize, faults: &[MemberFault]) -> Self {
        Self::start_as(version, ClusterSetup { leader, is_restored: true, is_live: false }, faults)
    }

    pub(super) fn start_as(version: &str, setup: ClusterSetup, faults: &[MemberFault]) -> Self {
        // Members that reject each other reconnect ten times per second, which is expensive with TLS.
        let options = SandboxOptions { members: faults.len(), tls: !setup.is_live, ..SandboxOptions::default() };
        let cluster =
            if setup.is_live { TestCluster::grow(version, options) } else { TestCluster::start(version, options) };
        if setup.is_restored {
            let file = cluster.home().join("first.db");
            cluster.wait_for_storage_version();
            cluster.run_etcdctl(&["put", RESTORED_KEY, "v"]);
            cluster.call("snapshot save", json!({ "path": file })).unwrap();
            cluster.call("restore cluster", json!({ "file": file, "allow": ["cluster_serves"] })).unwrap();
        }
        let mut faults = faults.to_vec();
        if setup.is_live && faults[0].kind == Fault::OwnCluster {
            // Its usual flags make it bootstrap one.
            faults[0].kind = Fault::Wiped;
        }
        Self::inject_faults(cluster, setup, &faults)
    }

    fn inject_faults(cluster: TestCluster, setup: ClusterSetup, faults: &[MemberFault]) -> Self {
        let ClusterSetup { leader, is_restored, is_live } = setup;
        cluster.wait_for_storage_version();
        cluster.call("leader move", json!({ "member": name_member(leader) })).unwrap();
        let backups = cluster.home().join("backups");
        let members = || faults.iter().enumerate().map(|(at, it)| (name_member(at), *it));
        let put = |key: &str| {
            drop(cluster.run_etcdctl_on(&name_member(leader), &["put", key, if key == KEYS[0] { VALUE } else { "v" }]))
        };
        let names: Vec<String> = (0..faults.len()).map(name_member).collect();
        let rows = cluster.sandbox.member_rows().unwrap();
        let signal = |name: &str, signal| {
            let pid = rows.iter().find(|row| row.name == name).unwrap().pid.unwrap();
            kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), signal).unwrap();
        };
        put(KEYS[0]);
        wait_until_stored(&cluster, &names, KEYS[0]);
        cluster.call("backup run", json!({ "folder": backups })).unwrap();
        put(KEYS[1]);
        wait_until_stored(&cluster, &names, KEYS[1]);
        for (name, _) in members().filter(|(_, fault)| fault.kind == Fault::Stale) {
            copy_dir(&cluster.member(&name).data_dir(), &cluster.home().join(&name));
        }
        let client = if is_live { start_client(&cluster, faults) } else { SteadyClient::default() };
        KEYS[2..].iter().for_each(|key| put(key));
        for (name, fault) in members().filter(|(_, fault)| fault.kind != Fault::Nothing) {
            signal(&name, if fault.kind == Fault::Frozen { Signal::STOP } else { Signal::KILL });
        }
        members().enumerate().for_each(|(at, (name, fault))| damage_disk(&cluster, (at, &name), fault.kind));
        if faults.iter().any(|fault| fault.kind == Fault::Frozen) {
            cluster.use_default_timeouts();
        }
        let has_log = |fault: MemberFault| {
            !matches!(fault.kind, Fault::Wiped | Fault::CorruptWal | Fault::CorruptDatabase | Fault::OwnCluster)
        };
        let has_key = |key: &str| {
            members().any(|(name, fault)| {
                has_log(fault) && !find_bytes(&cluster.member(&name).data_dir().join(WAL), key).is_empty()
            })
        };
        let mut held: Vec<_> = KEYS.into_iter().filter(|key| *key == KEYS[0] || has_key(key)).collect();
        held.extend(is_restored.then_some(RESTORED_KEY));
        let destroyed = client.list_puts().into_iter().map(|put| put.key).filter(|key| !has_key(key)).collect();
        for (name, fault) in members() {
            if !is_live || fault.kind == Fault::OwnCluster {
                start_broken(&cluster, &name, fault);
            } else if fault.kind == Fault::Killed {
                // Like a unit that is not enabled, after a reboot. Otherwise this fault would be the same as
                // `Restarted`.
                shared_runner().block_on(cluster.member(&name).stop()).unwrap();
            }
        }
        let supervisor = is_live.then(|| MemberSupervisor::start(&cluster));
        client.wait_for_each_endpoint();
        let has_true_value = faults.iter().all(|it| it.kind != Fault::ChangedValue)
            || faults.iter().any(|it| has_log(*it) && it.kind != Fault::ChangedValue || it.kind == Fault::CorruptWal);
        let faults = faults.to_vec();
        BrokenCluster { _supervisor: supervisor, client, cluster, backups, held, destroyed, has_true_value, faults }
    }

    pub(super) fn recover(&self, mut args: Json) -> Result<Json, Error> {
        args["backup"] = json!(self.backups);
        self.cluster.call("cluster recover", args)
    }

    /// Runs the first command that a refusal names.
    pub(super) fn follow_refusal(&self, refusal: &Error) -> Result<Json, Error> {
        self.recover(parse_first_command(refusal))
    }

    /// Reads what the first command of a refusal has to keep, from the bytes in the files of its source.
    pub(super) fn read_chosen_data(&self, refusal: &Error) -> ChosenData {
        let puts = self.client.list_puts();
        // The first choice keeps the old data, which begins with that of the backup.
        let mut pairs = BTreeMap::from([(KEYS[0].to_owned(), VALUE.to_owned())]);
        if self.held.contains(&RESTORED_KEY) {
            pairs.insert(RESTORED_KEY.to_owned(), "v".to_owned());
        }
        let args = parse_first_command(refusal);
        let Some(at) = (0..self.faults.len()).find(|at| args["source"] == name_member(*at)) else {
            return ChosenData { pairs, url: None, earlier_puts: puts.len() };
        };
        let source = self.cluster.member(&name_member(at));
        let has_text = |file: &str, text: &str| !find_bytes(&source.data_dir().join(file), text).is_empty();
        let has_valid_wal = self.faults[at].kind != Fault::CorruptWal;
        let acknowledged = puts.iter().filter(|put| put.acknowledged_by.is_some()).map(|put| put.key.as_str());
        for key in KEYS[1..].iter().copied().chain(acknowledged) {
            // A later key in a database may belong to a transaction that the kill has interrupted.
            if (has_valid_wal && has_text(WAL, key)) || (key == KEYS[1] && has_text(DATABASE, key)) {
                pairs.insert(key.to_owned(), "v".to_owned());
            }
        }
        // An empty member may have received the changed value of another one.
        for changed in (0..self.faults.len()).map(change_value).filter(|value| has_text(DATABASE, value)) {
            pairs.insert(KEYS[0].to_owned(), changed);
        }
        ChosenData { pairs, url: Some(source.client_url().to_owned()), earlier_puts: puts.len() }
    }

    /// Checks that the cluster is healthy, and has the chosen data and what the source or a present member has
    /// acknowledged since.
    pub(super) fn check_chosen(&self, chosen: &ChosenData) {
        let keys = self.read_healthy_keys();
        let lost: Vec<_> = chosen.pairs.iter().filter(|(key, value)| keys.get(*key) != Some(value)).collect();
        assert!(lost.is_empty(), "the chosen {lost:?} are not in {keys:?}");
        let members = self.list_members();
        let mut puts = self.client.list_puts().split_off(chosen.earlier_puts);
        puts.retain(|put| {
            chosen.url.as_ref() == Some(&put.url) || members.iter().any(|it| it["ID"].as_u64() == put.acknowledged_by)
        });
        check_acknowledged(puts, &keys);
    }

    fn list_members(&self) -> Vec<Json> {
        let list: Json = serde_json::from_str(&self.cluster.run_etcdctl(&["member", "list", "-w", "json"])).unwrap();
        list["members"].as_array().unwrap().clone()
    }

    /// Checks with etcdctl that all members are healthy voters of one cluster with the same keys, and returns those.
    pub(super) fn read_healthy_keys(&self) -> BTreeMap<String, String> {
        let members = self.list_members();
        assert!(members.len() == self.faults.len() && members.iter().all(|it| it["isLearner"] != true), "{members:?}");
        self.cluster.run_etcdctl(&["put", "/written", "after"]);
        let read = |at: usize| {
            let text = self.cluster.run_etcdctl_on(&name_member(at), &["get", "--prefix", "/"]);
            let lines: Vec<_> = text.lines().collect();
            lines.chunks(2).map(|pair| (pair[0].to_owned(), pair[1].to_owned())).collect::<BTreeMap<_, _>>()
        };
        let keys = read(0);
        assert!(keys.contains_key("/written") && (1..members.len()).all(|at| read(at) == keys), "{keys:?}");
        keys
    }

    /// Checks that the cluster is healthy, and has every write that a valid disk had or that was acknowledged since.
    pub(super) fn check_recovered(&self) {
        let keys = self.read_healthy_keys();
        assert!(self.held.iter().all(|key| keys.contains_key(*key)), "{:?} are not all in {keys:?}", self.held);
        assert!(keys[KEYS[0]] == VALUE || !self.has_true_value, "{keys:?}");
        let mut puts = self.client.list_puts();
        puts.retain(|put| !self.destroyed.contains(&put.key));
        if let Some(id) = self.find_overwritten_member() {
            puts.retain(|put| put.acknowledged_by != Some(id));
        }
        check_acknowledged(puts, &keys);
    }

    /// Returns the present ID of a wiped first member, if the others have had a quorum without any repair. Their leader
    /// can replace what it has accepted alone by a Raft snapshot. The member then keeps its ID, unlike one whose data a
    /// recovery has discarded.
    fn find_overwritten_member(&self) -> Option<u64> {
        let running = [Fault::Nothing, Fault::Restarted, Fault::Stale, Fault::ChangedValue, Fault::Wiped];
        let others = self.faults[1..].iter().filter(|it| running.contains(&it.kind)).count();
        if self.faults[0].kind != Fault::Wiped || others <= self.faults.len() / 2 {
            return None;
        }
        self.list_members().iter().find(|it| it["name"] == name_member(0))?["ID"].as_u64()
    }
}

fn check_acknowledged(mut puts: Vec<SentPut>, keys: &BTreeMap<String, String>) {
    puts.retain(|put| put.acknowledged_by.is_some() && !keys.contains_key(&put.key));
    assert!(puts.is_empty(), "acknowledged writes were lost: {puts:?}");
}

/// Returns the arguments of the first command that a refusal names.
pub(super) fn parse_first_command(refusal: &Error) -> Json {
    parse_command_in(&refusal.help().unwrap())
}

/// Returns the arguments of the first `cluster recover` with options in a text.
pub(super) fn parse_command_in(help: &str) -> Json {
    let command =
        help.split('`').find_map(|part| part.strip_prefix("cluster recover ")).unwrap_or_else(|| panic!("{help}"));
    let mut args = json!({});
    for option in command.split_whitespace().collect::<Vec<_>>().chunks(2) {
        let name = option[0].trim_start_matches('-');
        let value = option[1];
        args[name] = if matches!(name, "lost" | "rejoin" | "allow") {
            json!(value.split(',').collect::<Vec<_>>())
        } else {
            json!(value)
        };
    }
    args
}

/// Starts a client of all members, except those whose own cluster is to stay empty.
fn start_client(cluster: &TestCluster, faults: &[MemberFault]) -> SteadyClient {
    let mut names = Vec::new();
    for (at, fault) in faults.iter().enumerate() {
        let bootstraps = fault.kind == Fault::OwnCluster || (at == 0 && fault.kind == Fault::Wiped);
        if fault.is_started || !bootstraps {
            names.push(name_member(at));
        }
    }
    let client =
        SteadyClient::start(&cluster.profile_of_members(&names.iter().map(String::as_str).collect::<Vec<_>>()));
    client.wait_for_each_endpoint();
    client
}

/// Returns what a fault makes of the value on the member at a position.
fn change_value(at: usize) -> String {
    VALUE.replacen('T', &at.to_string(), 1)
}

pub(super) fn damage_disk(cluster: &TestCluster, (at, name): (usize, &str), fault: Fault) {
    let data = cluster.member(name).data_dir();
    if !matches!(fault, Fault::Nothing | Fault::Frozen) {
        cluster.kill(&[name]);
    }
    match fault {
        Fault::Wiped => std::fs::remove_dir_all(data.join("member")).unwrap(),
        Fault::Stale => copy_dir(&cluster.home().join(name), &data),
        Fault::CorruptDatabase => overwrite(&data.join(DATABASE), 0, &[0xa5; 16 << 10]),
        Fault::CorruptWal => overwrite(&data.join(WAL), find_bytes(&data.join(WAL), VALUE)[0], b"x"),
        Fault::ChangedValue => {
            let changed = change_value(at);
            find_bytes(&data.join(DATABASE), VALUE)
                .into_iter()
                .for_each(|at| overwrite(&data.join(DATABASE), at, changed.as_bytes()));
        }
        Fault::Nothing | Fault::Killed | Fault::Restarted | Fault::Frozen | Fault::OwnCluster => {}
    }
}

fn start_broken(cluster: &TestCluster, name: &str, fault: MemberFault) {
    let break_member = |how: &str| cluster.call("sandbox break", json!({ "member": name, "how": how }));
    match fault.kind {
        Fault::OwnCluster => {
            break_member("own-cluster").unwrap();
            if fault.is_started {
                cluster.run_etcdctl_on(name, &["put", "/own", name]);
            }
        }
        Fault::Nothing | Fault::Killed | Fault::Frozen => {}
        Fault::Restarted => drop(break_member("restarted").unwrap()),
        // It may exit at once.
        _ if fault.is_started => drop(break_member("restarted")),
        _ => {}
    }
}
