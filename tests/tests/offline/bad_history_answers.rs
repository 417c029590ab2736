//! `history` with servers that send invalid answers, close the watch, or compact during the read.

use etcdsh_tests::TestCaller;
use etcdsh_tests::fake_etcd::wire::{EventMessage, HeaderMessage, KeyValueMessage, RangeMessage, WatchMessage};
use etcdsh_tests::fake_etcd::{AnswerStep, FakeEtcd, send_step};
use serde_json::{Value as Json, json};

use etcdsh_tests::failures::{CaseTable, choose_profile, expect_error, test_profile};
use etcdsh_tests::fake_etcd::server_url;

fn key_value(key: &str, revision: i64) -> KeyValueMessage {
    let value = format!("at {revision}").into_bytes();
    KeyValueMessage { key: key.into(), value, create_revision: 2, mod_revision: revision, version: 1, lease: 0 }
}

/// Returns the answer to a read: the key `a` with this `mod_revision`, or no key if it is 0. The store is at
/// revision 7.
fn range_answer(revision: i64) -> Vec<AnswerStep> {
    let kvs = (revision > 0).then(|| key_value("a", revision)).into_iter().collect();
    vec![send_step(&RangeMessage { header: Some(FakeEtcd::new().correct_header()), kvs, more: false, count: 1 })]
}

fn watch_created() -> AnswerStep {
    send_step(&WatchMessage { created: true, ..watch_response(&[]) })
}

/// Returns watch events. A negative revision stands for a deletion.
fn watch_response(changes: &[(&str, i64)]) -> WatchMessage {
    let event = |(key, revision): &(&str, i64)| EventMessage {
        kind: i32::from(*revision < 0),
        pair: Some(key_value(key, revision.abs())),
    };
    WatchMessage {
        header: Some(FakeEtcd::new().correct_header()),
        events: changes.iter().map(event).collect(),
        ..Default::default()
    }
}

fn watch_events(changes: &[(&str, i64)]) -> AnswerStep {
    send_step(&watch_response(changes))
}

fn watch_compacted(revision: i64) -> AnswerStep {
    send_step(&WatchMessage { canceled: true, compact_revision: revision, ..watch_response(&[]) })
}

/// Starts a server that answers these reads and watches of the key `a`. An additional first read checks that the server
/// is healthy.
fn history_server(reads: &[i64], watches: Vec<Vec<AnswerStep>>) -> FakeEtcd {
    let server = FakeEtcd::new();
    server.set_answers("Range", [&[0], reads].concat().into_iter().map(range_answer));
    server.set_answers("Watch", watches);
    server
}

#[test]
fn invalid_watch_answers_end_the_read() {
    let caller = TestCaller::new();
    let mut table = CaseTable::default();
    let refused = |reason: &str| {
        let cancel_reason = reason.to_owned();
        send_step(&WatchMessage { created: true, canceled: true, cancel_reason, ..watch_response(&[]) })
    };
    let no_key = WatchMessage { events: vec![EventMessage { kind: 0, pair: None }], ..watch_response(&[]) };
    let odd =
        WatchMessage { events: vec![EventMessage { kind: 7, pair: Some(key_value("a", 3)) }], ..watch_response(&[]) };
    for (case, reads, steps, data) in [
        ("no answer", &[6][..], vec![], ""),
        ("an early end", &[6], vec![watch_created(), watch_events(&[("a", 3)])], ""),
        (
            "no header",
            &[6],
            vec![watch_created(), send_step(&WatchMessage { header: None, ..watch_response(&[("a", 6)]) })],
            "header",
        ),
        ("events out of order", &[6], vec![watch_created(), watch_events(&[("a", 4), ("a", 3)])], ""),
        ("an event without a key", &[6], vec![watch_created(), send_step(&no_key)], ""),
        ("an event of an unknown type", &[6], vec![watch_created(), send_step(&odd)], ""),
        ("a negative compact revision", &[6], vec![watch_created(), watch_compacted(-3)], "-3"),
        (
            "a refused watch",
            &[6],
            vec![refused("rpc error: code = PermissionDenied desc = etcdserver: permission denied")],
            "etcdserver: permission denied",
        ),
        (
            "an unknown cancel reason",
            &[6],
            vec![
                watch_created(),
                send_step(&WatchMessage {
                    canceled: true,
                    cancel_reason: "no \u{1b}[2J".into(),
                    ..watch_response(&[])
                }),
            ],
            "no \\u{1b}[2J",
        ),
        ("a missing event", &[6], vec![watch_created(), watch_events(&[("a", 3), ("a", 8)])], "revision 6"),
        ("silence", &[6], vec![watch_created(), AnswerStep::Silence], ""),
        ("silence after a deletion", &[0, 0], vec![watch_created(), AnswerStep::Silence], ""),
        (
            "an error",
            &[6],
            vec![watch_created(), AnswerStep::Fail(14, "etcdserver: no leader".into())],
            "etcdserver: no leader",
        ),
        (
            "a compaction during the read",
            &[6],
            vec![watch_created(), watch_events(&[("a", 3)]), watch_compacted(5)],
            "",
        ),
        ("a compaction beyond the read", &[6], vec![watch_created(), watch_compacted(9)], ""),
    ] {
        let hangs = matches!(steps.last(), Some(AnswerStep::Silence));
        let server = history_server(reads, vec![steps]);
        let profile = choose_profile(&caller, &server_url(&server), hangs);
        let error = expect_error(&caller, &profile, "history", json!({ "key": "a" }));
        table.add_error(case, &error, data);
    }
    let twice = history_server(
        &[6, 3],
        vec![vec![watch_created(), watch_compacted(4)], vec![watch_created(), watch_compacted(5)]],
    );
    let profile = test_profile(&caller, &server_url(&twice), &[]);
    table.add_error("two compactions", &expect_error(&caller, &profile, "history", json!({ "key": "a" })), "");
    insta::assert_snapshot!(table, @"
    no answer: protocol, sent maybe
    an early end: protocol, sent maybe
    no header: protocol, sent maybe
    events out of order: protocol, sent maybe
    an event without a key: protocol, sent maybe
    an event of an unknown type: protocol, sent maybe, like an event without a key
    a negative compact revision: protocol, sent maybe
    a refused watch: permission_denied, sent answered
    an unknown cancel reason: server, sent answered
    a missing event: protocol, sent maybe
    silence: timeout, sent maybe
    silence after a deletion: timeout, sent maybe, like silence
    an error: no_leader, sent maybe
    a compaction during the read: compacted
    a compaction beyond the read: compacted, like a compaction during the read
    two compactions: compacted, like a compaction during the read
    ");
}

#[test]
fn a_history_ends_with_the_revision_of_the_read() {
    let caller = TestCaller::new();
    let reached = || send_step(&WatchMessage { watch_id: -1, ..watch_response(&[]) });
    let early = send_step(&WatchMessage {
        header: Some(HeaderMessage { revision: 6, ..FakeEtcd::new().correct_header() }),
        ..watch_response(&[])
    });
    let part = |changes: &[(&str, i64)]| send_step(&WatchMessage { fragment: true, ..watch_response(changes) });
    let unresponsive = |steps: Vec<AnswerStep>| [vec![watch_created()], steps, vec![AnswerStep::Silence]].concat();
    for (reads, watches, expected) in [
        // The key exists, so its last change is known.
        (
            &[6][..],
            vec![unresponsive(vec![watch_events(&[("a", 2), ("a", -4)]), watch_events(&[("a", 6), ("a", 9)])])],
            json!([2, -4, 6]),
        ),
        // The key is deleted. A later event or a progress notification ends the read.
        (
            &[0],
            vec![unresponsive(vec![watch_events(&[("a", 2), ("a", -4)]), early.clone(), reached()])],
            json!([2, -4]),
        ),
        (
            &[0],
            vec![unresponsive(vec![watch_events(&[("a", 2)]), watch_events(&[("a", -4), ("a", 9)])])],
            json!([2, -4]),
        ),
        // The events of a revision may come in fragments.
        (
            &[6],
            vec![unresponsive(vec![part(&[("a", 2)]), part(&[("a", 3)]), watch_events(&[("a", 6)])])],
            json!([2, 3, 6]),
        ),
        // A compaction keeps the version at its revision.
        (
            &[6, 3],
            vec![unresponsive(vec![watch_compacted(4)]), unresponsive(vec![watch_events(&[("a", 6)])])],
            json!([3, 6]),
        ),
        (
            &[6, 4],
            vec![unresponsive(vec![watch_compacted(4)]), unresponsive(vec![watch_events(&[("a", 4), ("a", 6)])])],
            json!([4, 6]),
        ),
        (&[3, 3], vec![unresponsive(vec![watch_compacted(4)])], json!([3])),
        (
            &[0, 3],
            vec![unresponsive(vec![watch_compacted(4)]), unresponsive(vec![watch_events(&[("a", -5)]), reached()])],
            json!([3, -5]),
        ),
        (&[0, 0], vec![unresponsive(vec![watch_compacted(4)]), unresponsive(vec![reached()])], json!([])),
    ] {
        let server = history_server(reads, watches.clone());
        let rows =
            caller.call(&test_profile(&caller, &server_url(&server), &[]), "history", json!({ "key": "a" })).unwrap();
        assert_eq!(signed_revisions(&rows), expected, "{reads:?} {watches:?}");
    }
}

#[test]
fn a_broken_watch_continues_after_its_last_event() {
    let caller = TestCaller::new();
    let broken = |steps: Vec<AnswerStep>| {
        [vec![watch_created()], steps, vec![AnswerStep::Fail(14, "transport is closing".into())]].concat()
    };
    let part = send_step(&WatchMessage { fragment: true, ..watch_response(&[("a", 4)]) });
    for (first, second, expected) in [
        (watch_events(&[("a", 2), ("a", 4)]), watch_events(&[("a", 6)]), json!([2, 4, 6])),
        (part, watch_events(&[("a", 4), ("a", 6)]), json!([4, 6])),
    ] {
        // Each member is checked with a read first.
        let server =
            history_server(&[6, 0], vec![broken(vec![first]), vec![watch_created(), second, AnswerStep::Silence]]);
        let rows =
            caller.call(&test_profile(&caller, &server_url(&server), &[]), "history", json!({ "key": "a" })).unwrap();
        assert_eq!((signed_revisions(&rows), server.call_count("Watch")), (expected, 2));
    }
    let server = history_server(&[6, 0], vec![broken(vec![watch_events(&[("a", 2)])]), broken(vec![])]);
    let profile = test_profile(&caller, &server_url(&server), &[]);
    let error = expect_error(&caller, &profile, "history", json!({ "key": "a" }));
    assert_eq!(error.code(), "server", "{error:?}");
    assert_eq!(server.call_count("Watch"), 2);
}

/// Servers before 3.4.25 and 3.5.8 send progress notifications too early, so the events of all keys are read instead.
#[test]
fn progress_notifications_of_old_servers_are_ignored() {
    let caller = TestCaller::new();
    for (version, is_believed) in [("3.4.24", false), ("3.4.25", true), ("3.5.7", false), ("3.5.8", true)] {
        let reached = send_step(&WatchMessage { watch_id: -1, ..watch_response(&[]) });
        let changes = [watch_events(&[("a", 2), ("b", 3)]), watch_events(&[("a", -5), ("b", 7)])];
        let server = history_server(
            &[0],
            vec![[vec![watch_created(), reached], changes.to_vec(), vec![AnswerStep::Silence]].concat()],
        );
        server.set_answer(
            "Status",
            [send_step(&etcdsh_tests::fake_etcd::wire::StatusMessage {
                version: version.to_owned(),
                ..server.correct_status()
            })],
        );
        let rows =
            caller.call(&test_profile(&caller, &server_url(&server), &[]), "history", json!({ "key": "a" })).unwrap();
        assert_eq!(signed_revisions(&rows), if is_believed { json!([]) } else { json!([2, -5]) }, "{version}");
    }
}

/// Returns the revisions of a history, those of deletions as negative numbers.
fn signed_revisions(rows: &Json) -> Json {
    let signed = |row: &Json| row["revision"].as_i64().unwrap() * if row["change"] == "put" { 1 } else { -1 };
    rows.as_array().unwrap().iter().map(signed).collect()
}
