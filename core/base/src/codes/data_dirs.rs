//! The codes for WALs and data directories.

use super::declare_codes;

declare_codes! {
    "WALs and data directories";

    DATABASE_BEHIND = "database_behind" {
        meaning: "The database is older than the member's Raft snapshot, so etcd cannot start.",
        remedy: "Run `member replace` if other members have a quorum, and otherwise `data-dir repair`.",
    }
    LOG_AHEAD = "log_ahead" {
        meaning: "The WAL has write requests that the database lacks, and a restore from the database alone would lose \
            them.",
        remedy: "Write a snapshot that has them with `data-dir repair`. Never start this member beside members that \
            have lost their data.",
    }
    LOG_BEHIND = "log_behind" {
        meaning: "The WAL is older than the database, for example because only one of them was restored.",
        remedy: "Run `member replace` if other members have a quorum, and otherwise `data-dir repair`.",
    }
    LOG_DAMAGED = "log_damaged" {
        meaning: "A record in the WAL is corrupt.",
        remedy: "Run `member replace` if other members have a quorum, and otherwise `data-dir repair`.",
    }
    LOG_FOREIGN = "log_foreign" {
        meaning: "The WAL and the database belong to different clusters.",
        remedy: "Use the whole data directory of a restore, and not only its database, or run `member replace`.",
    }
    LOG_INCOMPLETE = "log_incomplete" {
        meaning: "The WAL lacks files or entries that etcd needs to start.",
        remedy: "Run `member replace` if other members have a quorum, and otherwise `data-dir repair`.",
    }
    LOG_MISSING = "log_missing" {
        meaning: "The data directory has no WAL, so the member cannot start, and its database may lack the latest \
            writes.",
        remedy: "If the WAL is elsewhere, pass `--wal-dir`. If it is lost, run `cluster recover --dry-run`.",
    }
    LOG_OF_ANOTHER_MEMBER = "log_of_another_member" {
        meaning: "A WAL file belongs to a different member than the files before it.",
        remedy: "Give each member its own WAL directory, and run `cluster recover --dry-run`.",
    }
    LOG_TORN = "log_torn" {
        meaning: "The WAL ends inside a record, because the member stopped while writing it or the file was \
            truncated.",
        remedy: "After a crash, etcd repairs this at its next start. A truncated file may lack acknowledged writes, so \
            run `cluster recover --dry-run` first.",
    }
    MEMBERS_DIFFER = "members_differ" {
        meaning: "The database and the Raft configuration list different members, so an upgrade to 3.6 could bring \
            back removed ones.",
        remedy: "Replace this member with `member replace` before an upgrade, or restore from a snapshot.",
    }
    NO_LOG = "no_log" {
        meaning: "The directory contains no WAL files.",
        remedy: "Pass the data directory of a member, or its WAL directory.",
    }
    OLD_STORE_DAMAGED = "old_store_damaged" {
        meaning: "The v2 store in a .snap file cannot be decoded.",
        remedy: "Run `member replace` if other members have a quorum, and otherwise `data-dir repair`.",
    }
    OLD_STORE_USED = "old_store_used" {
        meaning: "The v2 store or the WAL has keys or users of the v2 API, with which etcd 3.6 does not start.",
        remedy: "Remove the v2 data before an upgrade, or restore from a snapshot, which contains none.",
    }
    SNAP_DAMAGED = "snap_damaged" {
        meaning: "A .snap file is empty or corrupt, or does not match its name.",
        remedy: "Run `member replace` if other members have a quorum, and otherwise `data-dir repair`.",
    }
}
