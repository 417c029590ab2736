//! Restored data directories, compared with those of etcdutl and started with every version of etcd.

use std::path::Path;
use std::process::Command;

use etcdsh_core::format::bolt::BoltFile;
use etcdsh_core::format::check::check_file;
use etcdsh_core::format::hashkv::compute_hashkv;
use etcdsh_core::format::wal;
use etcdsh_core::restore::{RestoreSpec, RestoredMember, restore_data_dir};
use etcdsh_core::version::Version;
use etcdsh_tests::{
    EtcdPrograms, MemberConfig, RestoredCluster, TestCluster, find_etcd, find_program, run_command,
    single_member_restore,
};
use rstest::rstest;
use serde_json::Value as Json;

use crate::files::formats::{etcdutl_status, start_with_revisions};
use crate::files::offline::save_snapshot;

/// The revision bump of these tests.
const BUMP: u64 = 1000;
const WAL: &str = "0000000000000000-0000000000000000.wal";

/// Returns the spec with these members. The first one is restored.
fn with_members(spec: RestoreSpec, members: &[(&str, &str)]) -> RestoreSpec {
    let pair = |(name, url): &(&str, &str)| ((*name).to_owned(), (*url).to_owned());
    let name = members[0].0.to_owned();
    let own = members.iter().filter(|(member, _)| *member == name).map(|(_, url)| (*url).to_owned()).collect();
    RestoreSpec { name, initial_cluster: members.iter().map(pair).collect(), initial_advertise_peer_urls: own, ..spec }
}

fn restore_from_file(source: &Path, spec: &RestoreSpec) -> RestoredMember {
    restore_data_dir(&BoltFile::open(source).unwrap(), spec).unwrap()
}

/// Restores with etcdutl.
fn restore_with_etcdutl(tools: &EtcdPrograms, source: &Path, spec: &RestoreSpec) {
    let list = |(name, url): &(String, String)| format!("{name}={url}");
    let cluster: Vec<_> = spec.initial_cluster.iter().map(list).collect();
    let mut command = Command::new(tools.program("etcdutl"));
    command.args(["snapshot", "restore", "--name", &spec.name, "--initial-cluster", &cluster.join(",")]);
    command.args(["--initial-cluster-token", &spec.initial_cluster_token, "--initial-advertise-peer-urls"]);
    command.arg(spec.initial_advertise_peer_urls.join(",")).arg("--data-dir").arg(&spec.data_dir).arg(source);
    if let Some(bump) = spec.bump_revision {
        command.args(["--bump-revision", &bump.to_string(), "--mark-compacted"]);
    }
    if spec.skip_hash_check {
        command.arg("--skip-hash-check");
    }
    run_command(&mut command, "").unwrap();
}

/// Restores one snapshot with both tools, and compares the data directories.
fn check_same_data_dirs(cluster: &TestCluster, tools: &EtcdPrograms, source: &Path, wanted: &[(&str, RestoreSpec)]) {
    let version = tools.version.as_str();
    let hash = |file: &Path| etcdutl_status(cluster, file).unwrap()["hash"].clone();
    for (what, spec) in wanted {
        let theirs = RestoreSpec { data_dir: spec.data_dir.with_extension("theirs"), ..spec.clone() };
        restore_with_etcdutl(tools, source, &theirs);
        let ours = restore_from_file(source, spec);
        assert_eq!(hash(&ours.db), hash(&theirs.data_dir.join("member/snap/db")), "{version}, {what}");
        let same = |file: &str| {
            let read = |spec: &RestoreSpec| std::fs::read(spec.data_dir.join("member").join(file)).unwrap();
            read(spec) == read(&theirs)
        };
        let snap = format!("snap/0000000000000001-{:016x}.snap", ours.members.len());
        // Since 3.6 the order of members in the v2 store is random, and since 3.7 zero numbers are omitted.
        if version.starts_with("3.5") || version.starts_with("3.6") {
            assert!(same(&format!("wal/{WAL}")), "{version}, {what}: the WAL differs");
        }
        if version.starts_with("3.5") {
            assert!(same(&snap), "{version}, {what}: the .snap file differs");
        }
    }
}

#[rstest]
fn data_dirs_match_those_of_etcdutl(#[values("3.4", "3.5", "3.6", "3.7")] version: &str) {
    let (cluster, _) = start_with_revisions(version);
    let source = save_snapshot(&cluster, "source.db");
    cluster.kill(&["infra1"]);
    let stopped = cluster.member("infra1").data_dir().join("member/snap/db");
    let tools = if version == "3.4" { find_etcd("3.5") } else { cluster.tools.clone() };
    let home = cluster.home().join("made");
    let spec = |name: &str| single_member_restore(&home.join(name), None);
    let three = [("m2", "http://b:2380"), ("m1", "http://a:2380"), ("m2", "https://b:2381"), ("m3", "unix://c:23")];
    let one = [("a<b>&c", "http://localhost:2380")];
    let wanted = [
        ("one member", with_members(spec("one"), &[("default", "http://localhost:2380")])),
        ("a name that JSON escapes, rewritten", RestoreSpec { rewrite: true, ..with_members(spec("name"), &one) }),
        (
            "two members",
            RestoreSpec { initial_cluster_token: "t".to_owned(), ..with_members(spec("two"), &three[..2]) },
        ),
        ("three members", with_members(spec("three"), &three)),
        ("a bump", RestoreSpec { bump_revision: Some(BUMP), mark_compacted: true, ..with_members(spec("bump"), &one) }),
        (
            "a bump, rewritten",
            RestoreSpec {
                bump_revision: Some(BUMP),
                mark_compacted: true,
                rewrite: true,
                ..with_members(spec("anew"), &three)
            },
        ),
    ];
    check_same_data_dirs(&cluster, &tools, &source, &wanted);
    let skipping = RestoreSpec { skip_hash_check: true, ..with_members(spec("stopped"), &three) };
    let wanted = [
        ("a member's own database", skipping.clone()),
        ("rewritten", RestoreSpec { rewrite: true, data_dir: home.join("again"), ..skipping }),
    ];
    check_same_data_dirs(&cluster, &tools, &stopped, &wanted);
}

/// Options of a restore, and the etcd version that starts with the result.
struct RestoreCase {
    target: &'static str,
    members: usize,
    rewrite: bool,
    bump: bool,
    made_for: Option<Version>,
}

/// Restores a data directory for each member.
fn restore_members(source: &Path, configs: &[MemberConfig], case: &RestoreCase) -> Vec<RestoredMember> {
    let list: Vec<(&str, &str)> =
        configs.iter().map(|config| (config.name.as_str(), config.peer_url.as_str())).collect();
    let of = |own: usize| {
        let mut list = list.clone();
        list.rotate_left(own);
        let config = &configs[own];
        let spec = RestoreSpec {
            bump_revision: case.bump.then_some(BUMP),
            mark_compacted: case.bump,
            target_version: case.made_for,
            rewrite: case.rewrite,
            ..with_members(single_member_restore(&config.data_dir, config.wal_dir.as_deref()), &list)
        };
        restore_from_file(source, &spec)
    };
    (0..configs.len()).map(of).collect()
}

/// Starts etcd with restored data directories, and checks the data, a write and a restart.
fn check_etcd_starts(home: &Path, source: &Path, revision: i64, case: &RestoreCase) {
    let tools = find_etcd(case.target);
    let what = format!("{}, {} members, rewrite {}, bump {}", case.target, case.members, case.rewrite, case.bump);
    let directory = home.join(&what);
    std::fs::create_dir_all(&directory).unwrap();
    let configs = MemberConfig::for_members(case.members, &directory, case.members > 1 && case.bump);
    let restored = restore_members(source, &configs, case);
    let now = restored[0].revision;
    assert_eq!((restored[0].revision_before, now), (revision, if case.bump { revision + 1000 } else { revision }));
    let ours = compute_hashkv(&BoltFile::open(&restored[0].db).unwrap(), None, None).unwrap();

    let cluster = RestoredCluster::start(&configs, &tools);
    let printed = cluster.run_etcdctl(&["endpoint", "hashkv", "-w", "json"]).unwrap();
    let hashes: Vec<Json> = serde_json::from_str(&printed).unwrap();
    let hashes: Vec<_> = hashes.iter().map(|row| row["HashKV"]["hash"].clone()).collect();
    assert_eq!(hashes, vec![Json::from(ours.hash); case.members], "{what}");
    let etcdctl = |cluster: &RestoredCluster, args: &[&str]| {
        cluster.run_etcdctl_on_first(args).unwrap_or_else(|error| panic!("{what}: {error}"))
    };
    assert_eq!(etcdctl(&cluster, &["member", "list"]).lines().count(), case.members);
    assert_eq!(etcdctl(&cluster, &["get", "k/019", "--print-value-only"]), "value 2\n");
    assert_eq!(etcdctl(&cluster, &["user", "list"]), "bob\n");
    assert!(etcdctl(&cluster, &["lease", "list"]).starts_with("found 1 leases"));
    let old = cluster.run_etcdctl_on_first(&["get", "k/019", "--rev", &(revision - 1).to_string()]);
    assert_eq!(old.is_err_and(|error| error.contains("has been compacted")), case.bump, "{what}");
    etcdctl(&cluster, &["put", "after", "the restore"]);

    let cluster = cluster.restart();
    let printed = etcdctl(&cluster, &["get", "after", "-w", "json"]);
    let kv = serde_json::from_str::<Json>(&printed).unwrap()["kvs"][0]["mod_revision"].clone();
    assert_eq!(kv, Json::from(now + 1), "{what}");
    let again = directory.join("again.db");
    etcdctl(&cluster, &["snapshot", "save", &again.display().to_string()]);
    let checked = check_file(&BoltFile::open(&again).unwrap()).unwrap();
    assert!(checked.findings.is_empty(), "{what}: {:?}", checked.findings);
    assert_eq!(
        (checked.span.newest_revision(), checked.records.users.len(), checked.records.leases),
        (now + 1, 1, 1),
        "{what}"
    );
    assert_eq!(checked.records.members.len(), case.members, "{what}");
}

#[rstest]
#[ignore = "slow"]
fn every_version_starts_with_restored_data(#[values("3.4", "3.5", "3.6", "3.7")] version: &'static str) {
    let (cluster, revision) = start_with_revisions(version);
    cluster.wait_for_storage_version();
    let source = save_snapshot(&cluster, "source.db");
    cluster.kill(&["infra1"]);
    let case = |target, members, rewrite, bump, made_for| RestoreCase { target, members, rewrite, bump, made_for };
    let minor = |minor| Some(Version::new(3, minor, 0));
    // Each version reads its own data and those of the previous version. An older one needs `target_version`.
    let others = match version {
        "3.4" => vec![case("3.5", 1, true, true, None)],
        "3.5" => vec![case("3.6", 1, false, false, None)],
        "3.6" => vec![case("3.7", 1, true, true, None)],
        _ => vec![case("3.6", 3, false, true, minor(6)), case("3.5", 1, true, false, minor(5))],
    };
    let own = [case(version, 3, false, true, None), case(version, 1, true, false, None)];
    for case in own.iter().chain(&others) {
        check_etcd_starts(cluster.home(), &source, revision, case);
    }
}

/// The system calls at which a restore is killed: those that create, sync, rename or remove files.
const KILL_POINTS: &str = "mkdir,fstatfs,ftruncate,copy_file_range,write,fsync,fdatasync,renameat2,unlinkat,rmdir";

#[cfg(target_os = "linux")]
#[test]
fn killed_restore_does_not_block_the_next_one() {
    let (cluster, revision) = start_with_revisions("3.6");
    let source = save_snapshot(&cluster, "source.db");
    cluster.kill(&["infra1"]);
    let mut kills = 0;
    let mut names = 0;
    for call in KILL_POINTS.split(',') {
        for at in 1.. {
            let home = cluster.home().join(format!("{call}{at}"));
            let data = home.join("data");
            let wal = home.join("wal");
            std::fs::create_dir(&home).unwrap();
            let mut command = Command::new(etcdsh_tests::find_strace());
            command.args(["-f", "-qq", "-o", "/dev/null", "-e", &format!("trace={call}"), "-e"]);
            command.arg(format!("inject={call}:signal=KILL:when={at}"));
            command.arg(find_program("restore_once")).args([&source, &data, &wal]);
            let ended = run_command(&mut command, "");
            let is_whole = data.join("member").exists();
            assert!(ended.is_err() || is_whole);
            if !is_whole {
                names += u32::from(wal.exists());
                restore_from_file(&source, &single_member_restore(&data, Some(&wal)));
                assert_eq!(std::fs::read_dir(&home).unwrap().count(), 2, "{call} {at}");
                assert_eq!(std::fs::read_dir(&data).unwrap().count(), 1, "{call} {at}");
            }
            let checked = check_file(&BoltFile::open(&data.join("member/snap/db")).unwrap()).unwrap();
            assert!(
                checked.is_valid() && checked.span.newest_revision() == revision,
                "{call} {at}: {:?}",
                checked.findings
            );
            assert!(wal::summarize_wal(&wal).unwrap().read_error.is_none());
            std::fs::remove_dir_all(&home).unwrap();
            if ended.is_ok() {
                break;
            }
            kills += 1;
        }
    }
    // Between the two renames the WAL directory exists, and the data directory does not.
    assert!(kills >= 30 && names > 1, "{kills} kills, {names} between the renames");
}
