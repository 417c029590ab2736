//! `snapshot save` with servers that send invalid snapshots. It fails with the right code within the timeout, and
//! leaves no file.

use etcdsh_tests::TestCaller;
use etcdsh_tests::fake_etcd::wire::SnapshotMessage;
use etcdsh_tests::fake_etcd::{AnswerStep, FakeEtcd, send_step, snapshot_messages};
use h2::Reason;
use serde_json::json;

use etcdsh_tests::failures::{CaseTable, choose_profile, expect_snapshot_error, test_profile};
use etcdsh_tests::fake_etcd::server_url;

/// Changes a valid snapshot, and returns the steps that send it.
fn changed_snapshot(change: impl FnOnce(&mut Vec<SnapshotMessage>)) -> Vec<AnswerStep> {
    let mut pieces = snapshot_messages();
    change(&mut pieces);
    pieces.iter().map(send_step).collect()
}

/// Sends the first two pieces of a valid snapshot, and then runs another step.
fn two_pieces_and(step: AnswerStep) -> Vec<AnswerStep> {
    let mut steps: Vec<AnswerStep> = snapshot_messages().iter().take(2).map(send_step).collect();
    steps.push(step);
    steps
}

#[test]
fn a_valid_snapshot_is_saved() {
    let server = FakeEtcd::new();
    let caller = TestCaller::new();
    let path = caller.home().join("backup.db");
    let saved =
        caller.call(&test_profile(&caller, &server_url(&server), &[]), "snapshot save", json!({"path": path.to_str()}));
    assert_eq!(saved.unwrap()["size"], 4096 + 32);
    assert_eq!(std::fs::metadata(path).unwrap().len(), 4096 + 32);
}

#[test]
fn invalid_snapshots_are_rejected_and_leave_no_file() {
    let caller = TestCaller::new();
    let odd = |blob: Vec<u8>| {
        let sha = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &blob).as_ref().to_vec();
        let piece = |blob| send_step(&SnapshotMessage { blob, remaining: 0, ..Default::default() });
        vec![piece(blob), piece(sha)]
    };
    let empty = SnapshotMessage { remaining: 5, ..Default::default() };
    let cases = [
        ("a piece is missing", changed_snapshot(|pieces| drop(pieces.remove(1))), " 1024"),
        ("two pieces are swapped", changed_snapshot(|pieces| pieces.swap(1, 2)), " 1024"),
        ("a piece is longer than announced", changed_snapshot(|pieces| pieces[1].blob.push(0)), " 1025"),
        ("the remaining size grows", changed_snapshot(|pieces| pieces[1].remaining = 1 << 20), "1048576"),
        (
            "the remaining size is negative",
            changed_snapshot(|pieces| pieces[1].remaining = (-7_i64).cast_unsigned()),
            "-7",
        ),
        ("it is larger than the free space", changed_snapshot(|pieces| pieces[0].remaining = 1 << 50), "backup.db"),
        ("a bit is flipped in the data", changed_snapshot(|pieces| pieces[2].blob[100] ^= 4), "SHA-256"),
        ("a bit is flipped in the SHA-256", changed_snapshot(|pieces| pieces[4].blob[0] ^= 4), "SHA-256"),
        ("the SHA-256 is too short", changed_snapshot(|pieces| pieces[4].blob.truncate(31)), "31 bytes"),
        ("the SHA-256 is missing", changed_snapshot(|pieces| drop(pieces.pop())), "SHA-256"),
        ("it continues after the SHA-256", changed_snapshot(|pieces| pieces.push(pieces[4].clone())), "SHA-256"),
        ("it is not a database", odd(vec![1; 100]), "132 bytes"),
        ("it is empty", vec![], ""),
        ("it ends early", two_pieces_and(AnswerStep::Hold(met_condition())), " 2048"),
        (
            "endless empty pieces",
            vec![AnswerStep::Forever(match send_step(&empty) {
                AnswerStep::Send(message) => message,
                other => panic!("{other:?}"),
            })],
            "5 bytes",
        ),
        (
            "the server fails",
            two_pieces_and(AnswerStep::Fail(2, "read /var/lib/etcd/member/snap/db: input/output error".into())),
            "read /var/lib/etcd/member/snap/db: input/output error",
        ),
        (
            "the stream is reset",
            two_pieces_and(AnswerStep::Reset(Reason::INTERNAL_ERROR)),
            "unexpected internal error encountered",
        ),
        ("the stream stalls", two_pieces_and(AnswerStep::Silence), " 2048"),
        ("it never begins", vec![AnswerStep::Silence], "Snapshot"),
        ("the connection is closed", vec![AnswerStep::GoAway(Reason::ENHANCE_YOUR_CALM)], ""),
    ];
    let mut table = CaseTable::default();
    for (case, steps, data) in cases {
        let server = FakeEtcd::new();
        let hangs = matches!(steps.last(), Some(AnswerStep::Silence));
        server.set_answer("Snapshot", steps);
        let profile = choose_profile(&caller, &server_url(&server), hangs);
        table.add_error(case, &expect_snapshot_error(&caller, &profile), data);
        assert!(server.call_count("Snapshot") > 0, "{case}: no Snapshot call");
    }
    insta::assert_snapshot!(table, @"
    a piece is missing: protocol, sent maybe
    two pieces are swapped: protocol, sent maybe, like a piece is missing
    a piece is longer than announced: protocol, sent maybe, like a piece is missing
    the remaining size grows: protocol, sent maybe, like a piece is missing
    the remaining size is negative: protocol, sent maybe
    it is larger than the free space: disk_full, argument path
    a bit is flipped in the data: snapshot_corrupt
    a bit is flipped in the SHA-256: snapshot_corrupt, like a bit is flipped in the data
    the SHA-256 is too short: protocol, sent maybe
    the SHA-256 is missing: protocol, sent maybe
    it continues after the SHA-256: protocol, sent maybe
    it is not a database: snapshot_corrupt
    it is empty: protocol, sent maybe
    it ends early: protocol, sent maybe
    endless empty pieces: protocol
    the server fails: server, sent answered
    the stream is reset: connection_lost, sent maybe
    the stream stalls: snapshot_stalled, sent maybe
    it never begins: timeout, sent maybe
    the connection is closed: connection_lost, sent maybe, like the stream is reset
    ");
}

/// Returns a condition that is met already.
fn met_condition() -> std::sync::Arc<tokio::sync::Notify> {
    let ready = std::sync::Arc::new(tokio::sync::Notify::new());
    ready.notify_one();
    ready
}
