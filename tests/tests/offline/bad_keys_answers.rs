//! `keys` with servers that send invalid answers or close the connection, in pages and as a stream.

use etcdsh_tests::TestCaller;
use etcdsh_tests::fake_etcd::wire::{KeyValueMessage, RangeMessage, RangeStreamMessage};
use etcdsh_tests::fake_etcd::{AnswerStep, FakeEtcd, send_step};
use prost::Message;
use serde_json::json;

use etcdsh_tests::failures::{CaseTable, expect_error, test_profile};
use etcdsh_tests::fake_etcd::server_url;

/// Returns a page of keys, or a part of a stream.
fn key_page(server: &FakeEtcd, keys: &[&str], more: bool) -> RangeMessage {
    let key = |key: &&str| KeyValueMessage { key: (*key).into(), mod_revision: 3, ..Default::default() };
    RangeMessage { header: Some(server.correct_header()), kvs: keys.iter().map(key).collect(), more, count: 3 }
}

/// Returns a part of a stream that is not its last.
fn stream_part(keys: &[&str]) -> RangeMessage {
    RangeMessage { header: None, count: 0, ..key_page(&FakeEtcd::new(), keys, false) }
}

fn send_stream_part(range: RangeMessage) -> AnswerStep {
    send_step(&RangeStreamMessage { range: Some(range) })
}

#[test]
fn invalid_pages_of_keys_end_the_read() {
    let caller = TestCaller::new();
    let server = FakeEtcd::new();
    let key = |key: &str| KeyValueMessage { key: key.into(), mod_revision: 3, ..Default::default() };
    let page = |keys: &[&str]| RangeMessage {
        header: Some(server.correct_header()),
        kvs: keys.iter().map(|name| key(name)).collect(),
        more: true,
        count: 9,
    };
    let cases = [
        ("no header", RangeMessage { header: None, ..page(&["a"]) }, "header"),
        ("no keys, but more to come", page(&[]), ""),
        ("the same keys again", page(&["a", "b"]), ""),
        ("keys out of order", page(&["b", "a"]), ""),
        ("a negative count", RangeMessage { count: -1, ..page(&["a"]) }, "-1"),
    ];
    let mut table = CaseTable::default();
    for (case, page, data) in cases {
        server.set_answer("Range", [send_step(&page)]);
        // The check that a member is healthy is a read too.
        let profile = test_profile(&caller, &server_url(&server), &[]);
        table.add_error(case, &expect_error(&caller, &profile, "keys", json!({})), data);
    }
    insta::assert_snapshot!(table, @"
    no header: protocol, sent maybe
    no keys, but more to come: protocol, sent maybe
    the same keys again: protocol, sent maybe
    keys out of order: protocol, sent maybe, like the same keys again
    a negative count: protocol, sent maybe
    ");
}

/// A large page is decoded in parts of half a MiB. A part may end between any two fields.
#[test]
fn large_pages_are_decoded_wherever_a_part_ends() {
    let caller = TestCaller::new();
    for keys_end in (512 << 10) - 4..=512 << 10 {
        let server = FakeEtcd::new();
        let page = |size: usize| {
            let mut page = RangeMessage { count: 0, ..key_page(&server, &["a"], false) };
            page.kvs[0].value = vec![b'x'; size];
            page
        };
        let keys = page(2 * keys_end - page(keys_end).encoded_len());
        assert_eq!(keys.encoded_len(), keys_end);
        let first = RangeMessage { more: true, count: 2, ..keys };
        let pages = [key_page(&server, &[], false), first, key_page(&server, &["b"], false)];
        server.set_answers("Range", pages.map(|page| vec![send_step(&page)]));
        let keys = caller.call(&test_profile(&caller, &server_url(&server), &[]), "keys", json!({})).unwrap();
        assert_eq!(keys.as_array().unwrap().len(), 2, "{keys_end}");
    }
}

#[test]
fn a_broken_page_continues_after_its_last_key() {
    let caller = TestCaller::new();
    let page = |server: &FakeEtcd, keys: &[&str], more| {
        let key = |key: &&str| KeyValueMessage { key: (*key).into(), mod_revision: 3, ..Default::default() };
        let kvs = keys.iter().map(key).collect();
        send_step(&RangeMessage { header: Some(server.correct_header()), kvs, more, count: 3 })
    };
    // A check that the member is healthy precedes each read, and is a read too.
    for (limit, expected, asked) in [(None, &["a", "b", "c"][..], 4), (Some(2), &["a", "b"], 3)] {
        let server = FakeEtcd::new();
        let proof = || vec![page(&server, &[], false)];
        let broken = vec![page(&server, &["a", "b"], true), AnswerStep::Fail(14, "transport is closing".into())];
        server.set_answers("Range", [proof(), broken, proof(), vec![page(&server, &["c"], false)]]);
        let keys =
            caller.call(&test_profile(&caller, &server_url(&server), &[]), "keys", json!({"limit": limit})).unwrap();
        let keys: Vec<_> = keys.as_array().unwrap().iter().map(|row| row["key"].as_str().unwrap()).collect();
        assert_eq!((keys.as_slice(), server.call_count("Range")), (expected, asked), "limit {limit:?}");
    }
}

#[test]
fn a_page_that_breaks_twice_ends_the_read() {
    let server = FakeEtcd::new();
    let caller = TestCaller::new();
    let key = KeyValueMessage { key: "a".into(), mod_revision: 3, ..Default::default() };
    let page = |kvs| send_step(&RangeMessage { header: Some(server.correct_header()), kvs, more: true, count: 3 });
    let broken = |kvs| vec![page(kvs), AnswerStep::Fail(14, "transport is closing".into())];
    let proof = || vec![page(vec![])];
    server.set_answers("Range", [proof(), broken(vec![key]), proof(), broken(vec![])]);
    let error = expect_error(&caller, &test_profile(&caller, &server_url(&server), &[]), "keys", json!({}));
    assert_eq!(error.code(), "server", "{error:?}");
    assert_eq!(server.call_count("Range"), 4);
}

#[test]
fn a_broken_stream_continues_after_its_last_key() {
    let caller = TestCaller::new();
    for (limit, expected, streams) in [(None, &["a", "b", "c", "d"][..], 2), (Some(3), &["a", "b", "c"], 1)] {
        let server = FakeEtcd::new();
        let proof = || vec![send_step(&key_page(&server, &[], false))];
        // The first page sets the revision of the stream.
        server.set_answers("Range", [proof(), vec![send_step(&key_page(&server, &["a"], true))], proof()]);
        let broken = vec![
            send_stream_part(stream_part(&["b"])),
            send_stream_part(stream_part(&["c"])),
            AnswerStep::Fail(14, "transport is closing".into()),
        ];
        server.set_answers("RangeStream", [broken, vec![send_stream_part(key_page(&server, &["d"], false))]]);
        let keys =
            caller.call(&test_profile(&caller, &server_url(&server), &[]), "keys", json!({"limit": limit})).unwrap();
        let keys: Vec<_> = keys.as_array().unwrap().iter().map(|row| row["key"].as_str().unwrap()).collect();
        assert_eq!((keys.as_slice(), server.call_count("RangeStream")), (expected, streams), "limit {limit:?}");
        assert_eq!(server.call_count("Range"), 3, "limit {limit:?}");
    }
}

#[test]
fn invalid_streams_of_keys_end_the_read() {
    let caller = TestCaller::new();
    let server = FakeEtcd::new();
    let mut table = CaseTable::default();
    for (case, parts, data) in [
        ("no answer", vec![], ""),
        ("an empty message", vec![send_step(&RangeStreamMessage { range: None })], ""),
        ("no last part", vec![send_stream_part(stream_part(&["b"]))], ""),
        ("keys from before", vec![send_stream_part(key_page(&server, &["a"], false))], ""),
        (
            "keys out of order",
            vec![send_stream_part(stream_part(&["c", "b"])), send_stream_part(key_page(&server, &[], false))],
            "",
        ),
        (
            "the same keys again",
            vec![send_stream_part(stream_part(&["b"])), send_stream_part(key_page(&server, &["b"], false))],
            "",
        ),
        ("another message", vec![send_step(&key_page(&server, &["b"], false))], "failed to decode Protobuf message"),
    ] {
        server.set_answers(
            "Range",
            [vec![send_step(&key_page(&server, &[], false))], vec![send_step(&key_page(&server, &["a"], true))]],
        );
        server.set_answer("RangeStream", parts);
        let profile = test_profile(&caller, &server_url(&server), &[]);
        table.add_error(case, &expect_error(&caller, &profile, "keys", json!({})), data);
    }
    insta::assert_snapshot!(table, @"
    no answer: protocol, sent maybe
    an empty message: protocol, sent maybe, like no answer
    no last part: protocol, sent maybe, like no answer
    keys from before: protocol, sent maybe
    keys out of order: protocol, sent maybe, like keys from before
    the same keys again: protocol, sent maybe, like keys from before
    another message: protocol, sent maybe
    ");
}
