use etcdsh_base::codes::ErrorCode;
use itertools::Itertools;

use super::*;

#[test]
fn every_pattern_finds_its_own_row() {
    for row in list_signatures() {
        assert!(!row.cause.is_empty() && !row.remedy.is_empty() && ErrorCode::find(row.code).is_some(), "{row:?}");

        let context = row.context.first().unwrap_or(&"");
        for (patterns, is_exit) in [(row.patterns, false), (row.exit_patterns, true)] {
            for pattern in patterns.iter().filter(|pattern| !is_exit || !pattern.contains("conflicting")) {
                let found = find_signature(&format!("{context} {}", pattern.replace('…', "x")), is_exit);
                assert_eq!(found.map(|found| found.cause), Some(row.cause), "{pattern}");
            }
        }
    }
}

/// A plan may discard a member's data for these, so each further one needs a proof on real etcd.
#[test]
fn only_these_patterns_blame_the_data_in_a_plan() {
    let blaming = list_signatures().filter(|row| row.exit_cause.is_some_and(ExitCause::is_in_data));
    let expected = [
        "is out of range [lastIndex(",
        "failed to find database snapshot file",
        "failed to recover v3 backend from snapshot",
        "wal: file not found",
        "failed to update; member unknown",
        "found data inconsistency with peers",
        "open database…invalid database",
        "panic: …page",
        "panic: …Page",
        "wal…crc mismatch",
        "wal: max entry size limit exceeded",
        "failed to read WAL",
        "read wal error",
    ];
    assert_eq!(blaming.flat_map(|row| row.exit_patterns).copied().collect_vec(), expected);

    let explained = "failed to open database: checksum error";
    assert_eq!(find_signature(explained, true).unwrap().kind, SignatureKind::LostData);
    assert_eq!(match_exit_cause(explained), None);
}

#[test]
fn common_words_count_only_in_an_exit() {
    for message in ["failed to apply request: auth: permission denied", "tls: anything", "that is not supported"] {
        assert_eq!(find_signature(message, false), None, "{message}");
        assert!(find_signature(message, true).is_some(), "{message}");
    }
}
