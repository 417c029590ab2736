//! Records as etcd writes them, and corrupt ones.

use super::*;
use crate::format::mvcc::KEY_BUCKET;
use crate::id::{LeaseId, MemberId};

type RecordRow = (&'static str, &'static [u8], &'static [u8]);

const ROWS: [RecordRow; 17] = [
    ("meta", b"consistent_index", b"\0\0\0\0\0\0\x01\x02"),
    ("meta", b"term", b"\0\0\0\0\0\0\0\x03"),
    ("meta", b"confState", br#"{"voters":[14819969595620948624],"auto_leave":false}"#),
    ("meta", b"finishedCompactRev", b"\0\0\0\0\0\0\0\x07_\0\0\0\0\0\0\0\0"),
    ("meta", b"scheduledCompactRev", b"\0\0\0\0\0\0\0\x09_\0\0\0\0\0\0\0\0"),
    ("meta", b"storageVersion", b"3.6.0"),
    ("meta", b"of a later etcd", b"?"),
    ("cluster", b"clusterVersion", b"3.6.0"),
    ("cluster", b"downgrade", br#"{"target-version":"3.5.0","enabled":true}"#),
    (
        "members",
        b"cdab1bd3e1137a90",
        br#"{"id":14819969595620948624,"peerURLs":["http://a:2380"],"name":"s1","clientURLs":["http://a:2379"]}"#,
    ),
    ("members", b"2", br#"{"id":2,"peerURLs":["http://b:2380"],"isLearner":true}"#),
    ("members_removed", b"abc", b"removed"),
    ("alarm", b"\x08\x02\x10\x01", b""),
    ("auth", b"authEnabled", b"\x01"),
    ("auth", b"authRevision", b"\0\0\0\0\0\0\0\x05"),
    ("authUsers", b"root", b"\x0a\x04root\x12\x03$2a\x1a\x04root\x1a\x03ops\x22\x00"),
    ("authRoles", b"ops", b"\x0a\x03ops\x12\x08\x08\x02\x12\x01a\x1a\x01b\x12\x03\x12\x01k"),
];

#[test]
#[expect(clippy::too_many_lines, reason = "a table of cases and their results")]
fn records_are_read() {
    let mut records = ClusterRecords::default();
    for (bucket, key, value) in ROWS {
        records.add_row(bucket.as_bytes(), key, value).unwrap_or_else(|cause| panic!("{bucket}: {cause:?}"));
    }
    insta::assert_debug_snapshot!(records, @r#"
    ClusterRecords {
        applied: AppliedState {
            consistent_index: Some(
                258,
            ),
            term: Some(
                3,
            ),
            conf_state: Some(
                ConfState {
                    voters: [
                        cdab1bd3e1137a90,
                    ],
                    learners: [],
                    voters_outgoing: [],
                    learners_next: [],
                    auto_leave: false,
                },
            ),
            scheduled_compact: Some(
                9,
            ),
            finished_compact: Some(
                7,
            ),
            storage_version: Some(
                "3.6.0",
            ),
        },
        cluster_version: Some(
            "3.6.0",
        ),
        downgrade: Some(
            DowngradeInfo {
                target_version: "3.5.0",
                enabled: true,
            },
        ),
        members: [
            Member {
                id: cdab1bd3e1137a90,
                name: "s1",
                peer_urls: [
                    "http://a:2380",
                ],
                client_urls: [
                    "http://a:2379",
                ],
                is_learner: false,
            },
            Member {
                id: 2,
                name: "",
                peer_urls: [
                    "http://b:2380",
                ],
                client_urls: [],
                is_learner: true,
            },
        ],
        promoted: [],
        removed: [
            abc,
        ],
        alarms: [
            Alarm {
                member_id: 2,
                kind: NoSpace,
            },
        ],
        auth_enabled: Some(
            true,
        ),
        auth_revision: Some(
            5,
        ),
        users: [
            UserRecord {
                name: "root",
                has_password: true,
                roles: [
                    "root",
                    "ops",
                ],
                no_password: false,
            },
        ],
        roles: [
            RoleRecord {
                name: "ops",
                permissions: [
                    PermissionRecord {
                        access: ReadWrite,
                        key: [
                            97,
                        ],
                        range_end: [
                            98,
                        ],
                    },
                    PermissionRecord {
                        access: Read,
                        key: [
                            107,
                        ],
                        range_end: [],
                    },
                ],
            },
        ],
        leases: 0,
        record_bytes: 867,
    }
    "#);
}

#[test]
fn storage_version_is_derived_from_the_records() {
    let by = |term, version: Option<&str>| {
        let storage_version = version.map(str::to_owned);
        AppliedState { term, storage_version, ..AppliedState::default() }.detect_storage_version().to_owned()
    };
    assert_eq!([by(None, None), by(Some(2), None), by(Some(2), Some("3.7.0"))], ["3.4", "3.5", "3.7.0"]);
}

#[test]
fn lease_is_parsed_and_belongs_to_its_row() {
    let lease = LeaseRecord { id: LeaseId(0x1234), ttl: 60, remaining: 0 };
    assert_eq!(LeaseRecord::parse(b"\0\0\0\0\0\0\x12\x34", b"\x08\xb4\x24\x10\x3c").unwrap(), lease);
    assert!(LeaseRecord::parse(b"\0\0\0\0\0\0\x12\x35", b"\x08\xb4\x24\x10\x3c").is_err());
    // An ID above 2^63 is a negative number in the message.
    let high = b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\x10\x3c";
    assert_eq!(LeaseRecord::parse(&[0xff; 8], high).unwrap().id, LeaseId(u64::MAX));
}

#[test]
fn corrupt_records_are_refused() {
    use RecordError::{Json, Length, MemberKey, Message, Mismatch, Revision, Text, Unknown};
    type IsExpected = fn(&RecordError) -> bool;
    let corrupt: [(RecordRow, IsExpected); 14] = [
        (("meta", b"consistent_index", b"\0\0\0\0"), |cause| matches!(cause, Length { length: 4, expected: 8, .. })),
        (("meta", b"confState", b"{"), |cause| matches!(cause, Json { .. })),
        (("meta", b"finishedCompactRev", b"\0\0\0\0\0\0\0\x07_\0\0\0\0\0\0\0\0t"), |cause| {
            matches!(cause, Revision { .. })
        }),
        (("meta", b"storageVersion", b"\xff"), |cause| matches!(cause, Text { .. })),
        (("members", b"xyz", b"{}"), |cause| matches!(cause, MemberKey(key) if key == "xyz")),
        (
            ("members", b"3", br#"{"id":2,"peerURLs":[]}"#),
            |cause| matches!(cause, Mismatch { key, found } if key == "3" && found == "2"),
        ),
        (("members", b"2", br#"{"id":"2"}"#), |cause| matches!(cause, Json { .. })),
        (("members_removed", b"", b"removed"), |cause| matches!(cause, MemberKey(key) if key.is_empty())),
        (("alarm", b"\x08", b""), |cause| matches!(cause, Message { .. })),
        (("alarm", b"\x08\x01\x10\x09", b""), |cause| matches!(cause, Unknown { found: 9, .. })),
        (("auth", b"authEnabled", b"\x02"), |cause| matches!(cause, Unknown { found: 2, .. })),
        (("authUsers", b"root", b"\x0a\x04toor"), |cause| matches!(cause, Mismatch { found, .. } if found == "toor")),
        (("authRoles", b"ops", b"\x0a\x03ops\x12\x02\x08\x07"), |cause| matches!(cause, Unknown { found: 7, .. })),
        (("lease", b"\0\0", b""), |cause| matches!(cause, Length { length: 2, expected: 8, .. })),
    ];
    for ((bucket, key, value), is_expected) in corrupt {
        let cause = ClusterRecords::default().add_row(bucket.as_bytes(), key, value).unwrap_err();
        assert!(is_expected(&cause), "{bucket}: {cause:?}");
    }
}

#[test]
fn records_have_a_size_limit() {
    let mut records = ClusterRecords::default();
    let name = vec![b'u'; 1 << 20];
    let accepted = (0..20).take_while(|_| records.add_row(b"other", &name, b"").is_ok()).count();
    assert_eq!((accepted, KEY_BUCKET, MemberId(1).to_string()), (16, &b"key"[..], "1".to_owned()));
}

#[test]
fn lists_count_with_their_memory() {
    let repeat_item = |head: &[u8], item: &[u8], tail: &[u8]| [head, &item.repeat(1 << 20), tail].concat();
    let rows = [
        (b"authUsers".as_slice(), repeat_item(b"\x0a\x01r", b"\x1a\x00", b"")),
        (b"authRoles", repeat_item(b"\x0a\x01r", b"\x12\x00", b"")),
        (b"members", repeat_item(br#"{"id":2,"peerURLs":["#, br#""","#, br#"""]}"#)),
        (b"meta", repeat_item(br#"{"voters":["#, b"1,", b"1]}")),
    ];
    for (bucket, value) in rows {
        let key = if bucket == b"meta" { &b"confState"[..] } else { b"r" };
        let refused = ClusterRecords::default().add_row(bucket, key, &value).unwrap_err();
        assert!(matches!(refused, RecordError::TooMany(_)), "{refused}");
    }
}

// The bucket `members`. The key is the member ID in hex. The value is JSON:
//
// `{"id":14819969595620948624,"peerURLs":["http://…"],"isLearner":true,"name":"s1","clientURLs":["http://…"]}`
//
// `isLearner`, `name` and `clientURLs` are omitted if they are empty. The ID is a plain 64-bit number.

#[test]
fn member_json_equals_that_of_etcd() {
    let urls = |urls: &[&str]| urls.iter().map(|url| (*url).to_owned()).collect::<Vec<_>>();
    let bare = Member {
        id: MemberId(14_819_969_595_620_948_624),
        name: String::new(),
        peer_urls: urls(&["http://a:1", "http://b:2"]),
        client_urls: Vec::new(),
        is_learner: false,
    };
    let full = Member { name: "a<b".to_owned(), client_urls: urls(&["http://c:3"]), is_learner: true, ..bare.clone() };
    insta::assert_snapshot!([encode_member(&bare), encode_member(&full)].join("\n"), @r#"
    {"id":14819969595620948624,"peerURLs":["http://a:1","http://b:2"]}
    {"id":14819969595620948624,"peerURLs":["http://a:1","http://b:2"],"isLearner":true,"name":"a\u003cb","clientURLs":["http://c:3"]}
    "#);
    assert_eq!([&bare, &full].map(|member| decode_member(encode_member(member).as_bytes()).unwrap()), [bare, full]);
}
