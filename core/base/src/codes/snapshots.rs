//! The codes for snapshots and database files.

use super::declare_codes;

declare_codes! {
    "Snapshots and database files";

    AHEAD = "ahead" {
        meaning: "The file has later writes than the file or the cluster that it was compared with.",
        remedy: "Keep this file, and find out why the other side lacks those writes before you rely on it.",
    }
    APPLIED_INDEX_MISSING = "applied_index_missing" {
        meaning: "The database does not record which Raft entry it has applied.",
        remedy: "Restore the file with `snapshot restore`, which writes a new applied index.",
    }
    ARCHIVE = "archive" {
        meaning: "The file is an archive that cannot be read as exactly one etcd database.",
        remedy: "Unpack the archive, and pass the snapshot in it.",
    }
    ARCHIVE_DAMAGED = "archive_damaged" {
        meaning: "The archive cannot be unpacked.",
        remedy: "Use another backup, or unpack it with gzip, zstd or unzip to see details.",
    }
    BEHIND = "behind" {
        meaning: "The file has the same history as the other side, but lacks its later writes.",
        remedy: "This is normal for a backup. Before a restore, see with `snapshot diff` what would be lost.",
    }
    BIG_ENDIAN = "big_endian" {
        meaning: "The file was written on a big-endian host.",
        remedy: "Check and restore it with etcdutl on a big-endian host.",
    }
    BUCKET_MISSING = "bucket_missing" {
        meaning: "The database lacks some of etcd's buckets.",
        remedy: "Nothing needs to be done: etcd creates them when it starts.",
    }
    COMPACTION_UNFINISHED = "compaction_unfinished" {
        meaning: "A compaction was in progress when the file was written.",
        remedy: "Nothing needs to be done: etcd resumes it when it starts.",
    }
    DOWNGRADE_UNDER_WAY = "downgrade_under_way" {
        meaning: "A downgrade was in progress when the file was written, and a restored cluster continues it.",
        remedy: "To stop it, run `downgrade cancel` after the restore.",
    }
    FOREIGN_DATA = "foreign_data" {
        meaning: "The database has buckets or keys that etcd does not create.",
        remedy: "Find out which program has changed the file, and use another backup if it was not etcd.",
    }
    FREELIST_DAMAGED = "freelist_damaged" {
        meaning: "The database's list of free pages is corrupt, but its data are intact.",
        remedy: "Restore the file, or defragment the member; both discard that list.",
    }
    KEY_ORDER = "key_order" {
        meaning: "Keys in the pages of the database are out of order.",
        remedy: "Use another backup. To read the intact keys of this file, run `keys` with `--db` and \
            `--skip-hash-check`.",
    }
    KEYS_MISSING = "keys_missing" {
        meaning: "The file lacks keys, as an incomplete copy of a live database does.",
        remedy: "Use another backup, and create backups with `snapshot save` instead of copying files.",
    }
    LEASE_MISSING = "lease_missing" {
        meaning: "Some keys have a lease that does not exist, so they would never expire.",
        remedy: "List them with `keys` and `--db`, and delete the outdated ones after a restore.",
    }
    LENGTH_ODD = "length_odd" {
        meaning: "The size of the file shows that it was truncated or extended.",
        remedy: "Use another backup. To read the intact keys of this file, run `keys` with `--db` and \
            `--skip-hash-check`.",
    }
    MEMBER_REMOVED = "member_removed" {
        meaning: "The database lists a member both as current and as removed.",
        remedy: "Do not start a member with these data. `snapshot restore` is not affected, because it creates new \
            members.",
    }
    MEMBERS_MISSING = "members_missing" {
        meaning: "The database lists no members.",
        remedy: "Nothing needs to be done: `snapshot restore` always creates new members.",
    }
    META_DAMAGED = "meta_damaged" {
        meaning: "One of the two meta pages is invalid, so the file is read with the other one, and may lack its last \
            transaction.",
        remedy: "Prefer another backup. For a data directory, `data-dir repair` also applies the writes in the WAL.",
    }
    NEWEST_CHANGE_COMPACTED = "newest_change_compacted" {
        meaning: "The compacted revision is newer than the newest stored one, which is normal if the last writes were \
            deletions.",
        remedy: "Nothing needs to be done: `snapshot restore` bumps the revision from the compacted one.",
    }
    NO_DATABASE = "no_database" {
        meaning: "The directory contains no etcd database.",
        remedy: "Pass a snapshot, or a data directory with member/snap/db. If a member has lost that file, run \
            `cluster recover --dry-run`.",
    }
    NOT_A_DATABASE = "not_a_database" {
        meaning: "The file is not an etcd database, or both of its meta pages are corrupt.",
        remedy: "Pass a file from `snapshot save`, or the data directory of a stopped member.",
    }
    NOT_COMPARABLE = "not_comparable" {
        meaning: "The two sides cannot be compared, because their common revision is compacted or the cluster gave no \
            hash.",
        remedy: "Use a newer snapshot, and check the members with `health`.",
    }
    NOT_COMPARED = "not_compared" {
        meaning: "The file was not compared with the other side, because it is corrupt.",
        remedy: "See the other findings, and use another backup.",
    }
    OTHER_HISTORY = "other_history" {
        meaning: "The file has other data than the other side at the same revision.",
        remedy: "Do not restore it over that cluster; `snapshot diff` shows the differences.",
    }
    PAGE_DAMAGED = "page_damaged" {
        meaning: "A page of the database is corrupt.",
        remedy: "Use another backup. To read the intact keys of this file, run `keys` with `--db` and \
            `--skip-hash-check`.",
    }
    PROMOTION_MISSING = "promotion_missing" {
        meaning: "Some voters are stored as learners, because of a bug in etcd 3.5 before 3.5.20.",
        remedy: "Upgrade all members to the newest 3.5 release before you upgrade to 3.6. `snapshot restore` is not \
            affected.",
    }
    PROTOBUF_DAMAGED = "protobuf_damaged" {
        meaning: "A protobuf message in the file cannot be decoded.",
        remedy: "Use another backup; `snapshot verify` shows where this file is corrupt.",
    }
    RECORD_DAMAGED = "record_damaged" {
        meaning: "A record about members, users, roles, leases or other metadata is corrupt.",
        remedy: "Use another backup. To read the intact keys of this file, run `keys` with `--db` and \
            `--skip-hash-check`.",
    }
    REVISIONS_MISSING = "revisions_missing" {
        meaning: "Revisions that were not compacted are missing, so the member has lost writes or the copy is \
            incomplete.",
        remedy: "Compare the members with `hash`, and use a snapshot that `snapshot save` has taken from another \
            member.",
    }
    ROLE_MISSING = "role_missing" {
        meaning: "A user in the file has roles that do not exist.",
        remedy: "After a restore, grant existing roles with `user grant`.",
    }
    ROW_DAMAGED = "row_damaged" {
        meaning: "A stored revision of a key is corrupt.",
        remedy: "Use another backup. To read the intact keys of this file, run `keys` with `--db` and \
            `--skip-hash-check`.",
    }
    SAME_HISTORY = "same_history" {
        meaning: "Both sides have the same data at the same newest revision.",
        remedy: "Nothing needs to be done: the file is up to date.",
    }
    SHA256_APART = "sha256_apart" {
        meaning: "The checksum of the snapshot does not begin where its data end.",
        remedy: "Use another backup. To read the intact keys of this file, run `keys` with `--db` and \
            `--skip-hash-check`.",
    }
    SHA256_MISMATCH = "sha256_mismatch" {
        meaning: "The data of the snapshot do not match its checksum, so it is corrupt or was modified.",
        remedy: "Use another backup. To read the intact keys of this file, run `keys` with `--db` and \
            `--skip-hash-check`.",
    }
    SHA256_MISSING = "sha256_missing" {
        meaning: "The file has no checksum at its end, as is normal for a member's database and copies of it.",
        remedy: "Create backups with `snapshot save`, which includes a checksum. To restore this file, pass \
            `--skip-hash-check`.",
    }
    STORE_MISSING = "store_missing" {
        meaning: "The database lacks the bucket in which etcd stores its keys.",
        remedy: "Use another file; this one is not an etcd database.",
    }
    TRUNCATED = "truncated" {
        meaning: "The file is shorter than its pages require.",
        remedy: "Copy it again from its source, or use another backup.",
    }
    VERSION_UNKNOWN = "version_unknown" {
        meaning: "The data are from a newer etcd than this etcdsh supports.",
        remedy: "Upgrade etcdsh, because this version may miss problems.",
    }
}
