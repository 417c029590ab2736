//! A cluster with a backup, later writes, and a fault on each member.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use etcdsh_core::error::Error;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{TestCluster, run_command, wait_until};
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
    /// True if the member is started on its bad data. A cluster of its own gets a key then.
    pub(super) is_started: bool,
}

impl From<Fault> for MemberFault {
    fn from(kind: Fault) -> Self {
        MemberFault { kind, is_started: false }
    }
}

/// The value that a fault changes.
pub(super) const VALUE: &str = "TRUE-VALUE-OF-THE-KEY";
/// The keys from before the backup, from before the outdated copies, and from after them. The kill follows the last one.
const KEYS: [&str; 6] = ["/key/backup", "/key/early", "/key/late1", "/key/late2", "/key/late3", "/key/last"];
const RESTORED_KEY: &str = "/key/restored";

pub(super) struct BrokenCluster {
    pub(super) cluster: TestCluster,
    pub(super) backups: PathBuf,
    /// The keys that a disk with a valid WAL has.
    held: Vec<&'static str>,
    /// False if no valid database has the true value.
    has_true_value: bool,
    size: usize,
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

/// Waits until the databases of these members have a text. etcd commits its writes in batches, after it has acknowledged them.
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
    pub(super) fn start(version: &str, leader: usize, faults: &[MemberFault]) -> Option<Self> {
        Self::start_with(version, SandboxOptions::default(), leader, faults)
    }

    pub(super) fn start_with(
        version: &str,
        options: SandboxOptions,
        leader: usize,
        faults: &[MemberFault],
    ) -> Option<Self> {
        let cluster = TestCluster::start(version, SandboxOptions { members: faults.len(), ..options })?;
        Some(Self::inject_faults(cluster, leader, faults))
    }

    /// Like [`start`](Self::start), for a cluster that was restored before. Its WALs do not have all of its data.
    pub(super) fn start_restored(version: &str, leader: usize, faults: &[MemberFault]) -> Option<Self> {
        let cluster =
            TestCluster::start(version, SandboxOptions { members: faults.len(), ..SandboxOptions::default() })?;
        let file = cluster.home().join("first.db");
        cluster.wait_for_storage_version();
        cluster.run_etcdctl(&["put", RESTORED_KEY, "v"]);
        cluster.call("snapshot save", json!({ "path": file })).unwrap();
        cluster.call("restore cluster", json!({ "file": file, "allow": ["cluster_serves"] })).unwrap();
        let mut broken = Self::inject_faults(cluster, leader, faults);
        broken.held.push(RESTORED_KEY);
        Some(broken)
    }

    fn inject_faults(cluster: TestCluster, leader: usize, faults: &[MemberFault]) -> Self {
        cluster.wait_for_storage_version();
        cluster.call("leader move", json!({ "member": name_member(leader) })).unwrap();
        let (backups, members) =
            (cluster.home().join("backups"), || faults.iter().enumerate().map(|(at, it)| (name_member(at), *it)));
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
        KEYS[2..].iter().for_each(|key| put(key));
        for (name, fault) in members().filter(|(_, fault)| fault.kind != Fault::Nothing) {
            signal(&name, if fault.kind == Fault::Frozen { Signal::STOP } else { Signal::KILL });
        }
        members().enumerate().for_each(|(at, (name, fault))| damage_disk(&cluster, (at, &name), fault.kind));
        let has_log = |fault: MemberFault| {
            !matches!(fault.kind, Fault::Wiped | Fault::CorruptWal | Fault::CorruptDatabase | Fault::OwnCluster)
        };
        let has_key = |key: &&str| {
            members().any(|(name, fault)| {
                has_log(fault) && !find_bytes(&cluster.member(&name).data_dir().join(WAL), key).is_empty()
            })
        };
        let held = KEYS.into_iter().filter(|key| *key == KEYS[0] || has_key(key)).collect();
        members().for_each(|(name, fault)| start_broken(&cluster, &name, fault));
        let has_true_value = faults.iter().all(|it| it.kind != Fault::ChangedValue)
            || faults.iter().any(|it| has_log(*it) && it.kind != Fault::ChangedValue || it.kind == Fault::CorruptWal);
        BrokenCluster { cluster, backups, held, has_true_value, size: faults.len() }
    }

    pub(super) fn recover(&self, mut args: Json) -> Result<Json, Error> {
        args["backup"] = json!(self.backups);
        self.cluster.call("cluster recover", args)
    }

    /// Runs the first command that a refusal names.
    pub(super) fn follow_refusal(&self, refusal: &Error) -> Result<Json, Error> {
        let help = refusal.help().unwrap();
        let command =
            help.split('`').find_map(|part| part.strip_prefix("cluster recover ")).unwrap_or_else(|| panic!("{help}"));
        let mut args = json!({});
        for option in command.split_whitespace().collect::<Vec<_>>().chunks(2) {
            let (name, value) = (option[0].trim_start_matches('-'), option[1]);
            args[name] = if matches!(name, "lost" | "allow") {
                json!(value.split(',').collect::<Vec<_>>())
            } else {
                json!(value)
            };
        }
        self.recover(args)
    }

    /// Checks with etcdctl that all members are healthy voters of one cluster with the same keys, and returns those.
    pub(super) fn read_healthy_keys(&self) -> BTreeMap<String, String> {
        let list: Json = serde_json::from_str(&self.cluster.run_etcdctl(&["member", "list", "-w", "json"])).unwrap();
        let members = list["members"].as_array().unwrap();
        assert!(members.len() == self.size && members.iter().all(|it| it["isLearner"] != true), "{list}");
        self.cluster.run_etcdctl(&["put", "/written", "after"]);
        let read = |at: usize| {
            let text = self.cluster.run_etcdctl_on(&name_member(at), &["get", "--prefix", "/"]);
            let lines: Vec<_> = text.lines().collect();
            lines.chunks(2).map(|pair| (pair[0].to_owned(), pair[1].to_owned())).collect::<BTreeMap<_, _>>()
        };
        let keys = read(0);
        assert!(keys.contains_key("/written") && (1..self.size).all(|at| read(at) == keys), "{keys:?}");
        keys
    }

    /// Checks that the cluster is healthy, and has every write that a valid disk had.
    pub(super) fn check_recovered(&self) {
        let keys = self.read_healthy_keys();
        assert!(self.held.iter().all(|key| keys.contains_key(*key)), "{:?} are not all in {keys:?}", self.held);
        assert!(keys[KEYS[0]] == VALUE || !self.has_true_value, "{keys:?}");
    }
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
            let changed = [b'0' + u8::try_from(at).unwrap()];
            find_bytes(&data.join(DATABASE), VALUE)
                .into_iter()
                .for_each(|at| overwrite(&data.join(DATABASE), at, &changed));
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
