//! The rows for panics without a known message. The first of these packages in the stack says which part has failed.

use super::exits::DATA;
use super::{LogSignature, matches_any};

const BUG: LogSignature = LogSignature {
    remedy: "keep its files, and try the newest patch release; if it panics again, `member replace` gives it new data",
    ..DATA
};

pub(super) static PANICS: &[LogSignature] = &[
    LogSignature {
        patterns: &["go.etcd.io/bbolt", "coreos/bbolt", "boltdb/bolt"],
        cause: "it panics in its database library, usually because the database is corrupt",
        ..DATA
    },
    LogSignature {
        patterns: &["etcd…/wal.", "etcd…/snap."],
        cause: "it panics while it reads or writes its WAL or a Raft snapshot, which may be corrupt",
        ..DATA
    },
    LogSignature {
        patterns: &["etcd…/raft.", "etcd…/raft/", "etcd…/membership."],
        cause: "it panics in Raft, usually because its log or its member list does not fit the cluster",
        ..DATA
    },
    LogSignature {
        patterns: &["etcd…/mvcc.", "etcd…/backend.", "etcd…/lease.", "etcd…/auth."],
        cause: "it panics in its store of keys, leases and users, because of its data or a bug",
        ..BUG
    },
    LogSignature {
        patterns: &["etcd…/v3rpc.", "etcd…/rafthttp.", "google.golang.org/grpc"],
        cause: "it panics while it handles a request, which is a bug of its release",
        remedy: "upgrade to the newest patch release, and find the client whose request came last",
        ..BUG
    },
];

/// Finds the row for the innermost known function in some lines of a stack trace.
pub(crate) fn find_panic_package(trace: &str) -> Option<&'static LogSignature> {
    trace.split_whitespace().find_map(|function| PANICS.iter().find(|row| matches_any(function, row.patterns)))
}
