//! Write calls of the etcd client, and the answers of every server version.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_core::error::Result;
use etcdsh_core::id::Revision;
use etcdsh_core::rpc::{AlarmKind, Node};
use etcdsh_tests::{TestCluster, add_flags, shared_runner, without_tls};
use rstest::rstest;

/// Runs calls on the connection to the first member.
fn call_first_member<T>(cluster: &TestCluster, work: impl AsyncFnOnce(&Node) -> Result<T>) -> Result<T> {
    let connections = shared_runner().get_or_connect(cluster.profile())?;
    shared_runner().block_on(async {
        let node: Arc<Node> = connections.node(&connections.seed_endpoints()[0])?;
        work(&node).await
    })
}

fn make_deadline() -> Instant {
    Instant::now() + Duration::from_secs(20)
}

#[rstest]
fn compact_and_defragment_free_space(#[values("3.4", "3.5", "3.6", "3.7")] version: &str) {
    let cluster = TestCluster::start(version, without_tls(1));
    assert_eq!(
        call_first_member(&cluster, async |node| node.compacted_revision(b"a", make_deadline()).await).unwrap(),
        None
    );
    for number in 0..5 {
        cluster.run_etcdctl(&["put", "a", &number.to_string()]);
    }
    let compact = |revision| {
        call_first_member(&cluster, async |node| {
            node.cluster_writer().compact_store(Revision(revision), true, make_deadline()).await
        })
    };
    compact(4).unwrap();
    assert_eq!(
        call_first_member(&cluster, async |node| node.compacted_revision(b"a", make_deadline()).await).unwrap(),
        Some(Revision(4))
    );
    assert_eq!(compact(4).unwrap_err().code(), "compacted");
    assert_eq!(compact(999).unwrap_err().code(), "future_revision");
    let size = |cluster: &TestCluster| cluster.observe().unwrap().members[0].known_status().unwrap().db_size;
    let big = "x".repeat(1 << 20);
    for _ in 0..4 {
        cluster.run_etcdctl_with_input(&["put", "big"], &big).unwrap();
    }
    let newest = cluster.observe().unwrap().newest_revision().unwrap();
    compact(newest.0).unwrap();
    let before = size(&cluster);
    call_first_member(&cluster, async |node| node.cluster_writer().defragment_member(make_deadline()).await).unwrap();
    assert!(before > size(&cluster) + (2 << 20), "{before} bytes before, {} after", size(&cluster));
}

#[rstest]
fn probe_write_detects_a_nospace_alarm(#[values("3.4", "3.5", "3.6", "3.7")] version: &str) {
    let cluster = TestCluster::start(version, add_flags(without_tls(1), &["--quota-backend-bytes=16777216"]));
    let probe =
        || call_first_member(&cluster, async |node| node.cluster_writer().probe_write("probe", make_deadline()).await);
    let first = probe().unwrap();
    assert_eq!((probe().unwrap(), cluster.run_etcdctl(&["get", "probe"]).as_str()), (Revision(first.0 + 2), ""));
    cluster.run_etcdctl(&["put", "probe", "mine"]);
    probe().unwrap();
    assert_eq!(cluster.run_etcdctl(&["get", "probe"]), "probe\nmine\n");

    let big = "x".repeat(1 << 20);
    while cluster.run_etcdctl_with_input(&["put", "big"], &big).is_ok() {}
    assert_eq!(probe().unwrap_err().code(), "nospace");
    let view = cluster.observe().unwrap();
    let id = view.members[0].member.id;
    let newest = view.newest_revision().unwrap();
    assert!(view.has_alarm(id, AlarmKind::NoSpace));
    let recovered = call_first_member(&cluster, async |node| {
        let writer = node.cluster_writer();
        writer.compact_store(newest, true, make_deadline()).await?;
        writer.defragment_member(make_deadline()).await?;
        // Disarming an alarm that is not raised succeeds, and keeps other alarms.
        writer.disarm_alarm(id, AlarmKind::Corrupt, make_deadline()).await
    });
    recovered.unwrap();
    assert!(cluster.observe().unwrap().has_alarm(id, AlarmKind::NoSpace));
    assert_eq!(probe().unwrap_err().code(), "nospace");
    call_first_member(&cluster, async |node| {
        node.cluster_writer().disarm_alarm(id, AlarmKind::NoSpace, make_deadline()).await
    })
    .unwrap();
    assert!(cluster.observe().unwrap().alarms.is_empty());
    probe().unwrap();
}

/// Checks the answers to this sequence: validate, cancel, enable, enable, validate, cancel, cancel. A server of 3.5
/// executes a call, and returns a timeout after seven seconds all the same.
#[rstest]
#[case("3.4", "3.3.0", ["unsupported"; 7])]
#[case("3.5", "3.4.0", ["ok", "no_downgrade", "timeout", "downgrade_in_progress", "downgrade_in_progress", "timeout", "no_downgrade"])]
#[case("3.6", "3.5.0", ["ok", "ok", "ok", "downgrade_in_progress", "downgrade_in_progress", "ok", "ok"])]
#[case("3.7", "3.6.0", ["ok", "ok", "ok", "downgrade_in_progress", "downgrade_in_progress", "ok", "ok"])]
fn downgrade_calls_return_known_codes(#[case] version: &str, #[case] older: &str, #[case] expected: [&str; 7]) {
    let cluster = TestCluster::start(version, without_tls(1));
    cluster.wait_for_storage_version();
    let code_of = |answer: Result<()>| answer.map_or_else(|error| error.code(), |()| "ok");
    let validate = |to: &str| {
        code_of(call_first_member(&cluster, async |node| node.validate_downgrade(to, make_deadline()).await.map(drop)))
    };
    let cancel = || {
        code_of(call_first_member(&cluster, async |node| node.cluster_writer().cancel_downgrade(make_deadline()).await))
    };
    let enable = || {
        code_of(call_first_member(&cluster, async |node| {
            node.cluster_writer().enable_downgrade(older, make_deadline()).await
        }))
    };
    let first = validate(older);
    let idle = cancel();
    let enabled = enable();
    let again = enable();
    assert_eq!([first, idle, enabled, again, validate(older), cancel(), cancel()], expected);
    if version != "3.4" {
        assert_eq!((validate("3.1.0"), validate("oldest")), ("bad_downgrade_target", "bad_downgrade_target"));
    }
}
