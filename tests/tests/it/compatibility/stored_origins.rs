//! `tests/stored/407ca734/` has what 0.6.0 wrote for a sandbox of three members with etcd 3.6 and TLS: the state
//! directory, a backup, and the recording of an outage. The state directory also knows two single members with one
//! cluster ID, which were proven to differ.

use etcdsh_core::backup::metadata::BackupMetadata;
use etcdsh_core::caller_dirs::CallerDirs;
use etcdsh_core::change::ChangeAction;
use etcdsh_core::observe::local_history::origins::TwinOrigins;
use etcdsh_core::observe::local_history::runs::{list_runs, list_runs_without_twins};
use etcdsh_core::observe::replay::Recording;
use etcdsh_core::observe::revision_samples::find_last_sample;
use etcdsh_core::profile::StoredSelection;
use etcdsh_tests::{
    MemberConfig, RestoredCluster, TestCaller, TestCluster, TestHome, find_etcd, get_column, without_tls,
};
use serde_json::{Value as Json, json};

use super::stored_files::{check_fields_kept, copy_dir, find_stored};
use super::stored_runs::{install_journal, pair_ids};

pub(super) const RELEASE: &str = "407ca734";
const CLUSTER: &str = "e9f8141cad972af3";
const ORIGIN: &str = "5bc6eb9b9d845729";
/// The IDs of the cluster and of its members.
const IDS: [&str; 4] = [CLUSTER, "4be8305e842e0840", "6f21a449b02cb4ea", "a38f77554d62f76c"];
const ADDRESSES: &str = r#"["127.0.0.1:15116","127.0.0.1:15141","127.0.0.1:15158"]"#;

const TWIN_CLUSTER: &str = "44f12db4a1c4dbd2";
/// The origins of the ports 15301 and 15302.
const TWINS: [&str; 2] = ["04ce22689c8e8dfa", "56218e0f14a5b590"];

/// Gives the journal of a run on the stored sandbox the IDs and addresses of this cluster.
pub(super) fn install_run(cluster: &TestCluster, run: &str, mut replacements: Vec<(&str, String)>) {
    replacements.extend(pair_ids(cluster, &IDS));
    replacements.push((ADDRESSES, json!(StoredSelection::new(&cluster.profile()).addresses).to_string()));
    install_journal(cluster, RELEASE, run, &replacements);
}

fn returning_user() -> TestCaller {
    let user = TestCaller::new();
    copy_dir(&find_stored(RELEASE, "state"), &user.dirs.state);
    user
}

fn select_origin(user: &TestCaller, origin: &str) -> CallerDirs {
    CallerDirs { origin: Some(origin.to_owned()), ..user.dirs.clone() }
}

fn read_json(name: &str) -> Json {
    serde_json::from_slice(&std::fs::read(find_stored(RELEASE, name)).unwrap()).unwrap()
}

#[test]
fn journals_of_407ca734_are_read_whole() {
    let user = returning_user();
    let mut runs = list_runs(&user.dirs.state);
    runs.retain(|run| run.cluster_id.to_string() == CLUSTER);

    let mut states: Vec<_> = runs.iter().map(|run| (run.operation.as_str(), run.state.is_resumable())).collect();
    states.sort_unstable();
    let expected = [
        ("cert issue", false),
        ("cert issue", true),
        ("member put-file", false),
        ("member put-file", true),
        ("put", false),
        ("put", false),
        ("setting set", false),
        ("setting set", true),
    ];
    assert_eq!(states, expected);

    for run in &runs {
        let selection = run.selection.as_ref().unwrap();
        assert_eq!(selection.profile_name().unwrap(), "sandbox");
        assert_eq!(selection.origin(), ORIGIN);

        for stored in &run.planned {
            let action: ChangeAction = serde_json::from_value(stored.clone()).unwrap();
            check_fields_kept(stored, &serde_json::to_value(action).unwrap());
        }
    }
}

#[test]
fn twins_of_407ca734_keep_their_own_runs_and_samples() {
    let user = returning_user();
    let twin_id = TWIN_CLUSTER.parse().unwrap();
    let count_runs =
        |dirs: &CallerDirs| list_runs_without_twins(dirs).iter().filter(|run| run.cluster_id == twin_id).count();
    let [first, second] = TWINS.map(|origin| select_origin(&user, origin));

    assert_eq!([count_runs(&first), count_runs(&second)], [2, 1]);
    assert!(find_last_sample(&first, twin_id).unwrap().0 < find_last_sample(&second, twin_id).unwrap().0);
    assert_eq!(find_last_sample(&select_origin(&user, ORIGIN), CLUSTER.parse().unwrap()).unwrap().1.0, 5);
}

/// Only the stored origin leads to the second member.
#[test]
fn origin_of_407ca734_is_compared_with_a_new_one() {
    let user = TestCaller::new();
    let start = |member: &MemberConfig| RestoredCluster::start(std::slice::from_ref(member), &find_etcd("3.6"));
    let members = MemberConfig::for_members(2, user.home(), false);
    drop(start(&members[0]));
    copy_dir(&members[0].data_dir, &members[1].data_dir);
    let running = [start(&members[0]), start(&members[1])];
    running[1].run_etcdctl(&["put", "/only-here", "1"]).unwrap();

    let profiles = [0, 1].map(|at| user.profile(&[("endpoints", &members[at].client_url)]).unwrap());
    let [own, other] = profiles.each_ref().map(|profile| StoredSelection::new(profile).origin());
    let status: Json = running[0].run_etcdctl(&["endpoint", "status", "-w", "json"]).unwrap().parse().unwrap();
    let id = format!("{:x}", status[0]["Status"]["header"]["cluster_id"].as_u64().unwrap());

    let stored = read_json(&format!("state/origins/{}.json", TWINS[1])).to_string();
    let address = members[1].client_url.trim_start_matches("http://");
    let text = stored.replace(TWIN_CLUSTER, &id).replace("127.0.0.1:15302", address);
    user.test_home().write_file(&format!("state/etcdsh/origins/{other}.json"), &text);

    user.call(&profiles[0], "put", json!({ "key": "/key", "value": "1" })).unwrap();
    assert!(TwinOrigins::read(&user.dirs.state).differ(Some(&own), Some(&other)));
}

/// The stored files get the ID of a new cluster. Their lines keep their origin, which is not known to be a twin.
#[test]
fn samples_of_407ca734_are_continued() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let id = cluster.observe().unwrap().cluster_id;
    for kind in ["txt", "usage.jsonl", "visits.jsonl"] {
        let stored = std::fs::read_to_string(find_stored(RELEASE, &format!("state/beacons/{CLUSTER}.{kind}"))).unwrap();
        // A sample must be in the past.
        let text = stored.replace("2027-01-10", "2021-01-10").replace(":1799", ":1609");
        cluster.write_file(&format!("state/etcdsh/beacons/{id}.{kind}"), &text);
    }
    for number in 0..5 {
        cluster.run_etcdctl(&["put", "/app/a", &number.to_string()]);
    }

    // The stored keys below /app/ took 34 bytes.
    let usage = &cluster.call("usage", json!({})).unwrap()[0];
    assert_eq!(usage["growth"], usage["size"].as_i64().unwrap() - 34, "{usage}");

    cluster.call("record", json!({ "path": "recording.json" })).unwrap();
    let recording = std::fs::read_to_string(cluster.home().join("recording.json")).unwrap();
    assert!(recording.contains("2021-01-10T03:33:54"), "the sample of `doctor` is missing");
}

#[test]
fn confirmed_backup_of_407ca734_is_read_whole() {
    let stored = read_json(&format!("backups/{CLUSTER}-20270110T033350Z.json"));
    let metadata: BackupMetadata = serde_json::from_value(stored.clone()).unwrap();
    check_fields_kept(&stored, &serde_json::to_value(metadata).unwrap());

    let home = TestHome::new();
    copy_dir(&find_stored(RELEASE, "backups"), &home.path().join("backups"));
    home.run_etcdsh("backup copy backups copy -o json").parse_json();

    let rows = home.run_etcdsh("backup list copy --check -o json").parse_json();
    assert_eq!(get_column(&rows, "verdict"), ["sound"], "{rows}");
    assert_eq!(get_column(&rows, "confirmed"), [true], "{rows}");
    assert_eq!(get_column(&home.run_etcdsh("keys --db copy -o json").parse_json(), "key"), ["/app/a", "/saved"]);
}

/// infra2 has a corrupt WAL, and infra3 was killed.
#[test]
fn outage_of_407ca734_is_replayed_with_its_advice() {
    let stored = read_json("outage.json");
    let file = find_stored(RELEASE, "outage.json");
    check_fields_kept(&stored, &serde_json::to_value(Recording::read(&file).unwrap()).unwrap());

    let home = TestHome::new();
    std::fs::copy(file, home.path().join("outage.json")).unwrap();
    let rows = home.run_etcdsh("health --replay outage.json --fail-on never -o json").parse_json();
    assert_eq!(get_column(&rows, "state"), ["waiting", "corrupt_wal", "stopped"], "{rows}");

    let diagnosis = &stored["facts"]["view"]["diagnosis"];
    let shows = |shown: &Json, remedy: &Json| {
        shown.as_str().unwrap().replace("`etcdsh ", "`").contains(remedy.as_str().unwrap())
    };
    assert!(shows(&rows[0]["next"], &diagnosis["remedy"]), "{rows}");
    for member in [1, 2] {
        assert!(shows(&rows[member]["error"], &diagnosis["members"][member]["remedy"]), "{rows}");
    }
}
