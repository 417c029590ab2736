//! The codes for backups and the change log.

use super::declare_codes;

declare_codes! {
    "Backups and the change log";

    BACKUP_CHANGED = "backup_changed" {
        meaning: "A file of a backup is missing, was replaced, or does not match its recorded SHA-256.",
        remedy: "Find it with `backup list --check`, and put the original back. Check what else changes the location, \
            such as a lifecycle rule.",
    }
    BACKUP_COPY_MISSING = "backup_copy_missing" {
        meaning: "The second backup location is not up to date.",
        remedy: "Run `backup copy`, and check the log of `backup run`.",
    }
    BACKUP_CORRUPT = "backup_corrupt" {
        meaning: "Some backups in the location cannot be restored.",
        remedy: "List them with `backup list --check`. Replace their files from a copy, or remove them with `backup \
            delete`.",
    }
    BACKUP_FOLDER_MISSING = "backup_folder_missing" {
        meaning: "The backup location cannot be read.",
        remedy: "Check that it is mounted or reachable, and readable, or correct `backups` in the profile.",
    }
    BACKUP_IN_PROGRESS = "backup_in_progress" {
        meaning: "Another process is writing backups of this cluster to the location.",
        remedy: "Wait for the other `backup run`. Run one `backup follow` on each host, and do not copy to a location \
            that it writes.",
    }
    BACKUP_LACKS_REVISIONS = "backup_lacks_revisions" {
        meaning: "A backup lacks revisions that were not compacted, so the member that sent it may have lost writes.",
        remedy: "Keep all backups, and compare the members with `hash`. If they differ, save a backup from another \
            member, and run `cluster recover`.",
    }
    BACKUP_NEEDED = "backup_needed" {
        meaning: "The backup to delete is the newest valid one of its cluster, or a change log depends on it.",
        remedy: "Check with `doctor` that no data were lost, and save a newer one with `backup run`. Keep a base \
            snapshot until it leaves the recovery window.",
    }
    BACKUP_OLD = "backup_old" {
        meaning: "The location has no recent valid backup of this cluster.",
        remedy: "Run `backup run`, and schedule it to run regularly.",
    }
    BACKUP_UNENCRYPTED = "backup_unencrypted" {
        meaning: "The profile has `encrypt_to`, but the location has unencrypted backups.",
        remedy: "Save backups with this profile, and remove the unencrypted ones that you no longer need with `backup \
            delete`.",
    }
    BACKUP_UNSOUND = "backup_unsound" {
        meaning: "The new snapshot is corrupt, so no older valid backup was deleted.",
        remedy: "Save a backup from another member with `--member`, and run `cluster recover --dry-run`.",
    }
    CHAIN_BROKEN = "chain_broken" {
        meaning: "A base snapshot, a manifest entry or another file of the change log is corrupt or unreadable.",
        remedy: "Put the original file back, or choose a time before that file or after the next base snapshot.",
    }
    CHAIN_CHANGED = "chain_changed" {
        meaning: "A segment of the change log was merged or deleted while it was read.",
        remedy: "Run the command again.",
    }
    CHANGES_GAP = "changes_gap" {
        meaning: "The change log has a gap, so some points in time cannot be restored.",
        remedy: "Look for the cause in the log of `backup follow`. The stored events can still be restored with \
            `--revision`.",
    }
    CHANGES_UNSENT = "changes_unsent" {
        meaning: "The last events were not sent to the backup location, and are kept on this host.",
        remedy: "Run `backup follow` on this host again; it sends them even if the cluster is down.",
    }
    ENCRYPTION_DAMAGED = "encryption_damaged" {
        meaning: "The encrypted file was modified or truncated, so it cannot be decrypted.",
        remedy: "Use another backup, or another copy of this one.",
    }
    ENCRYPTION_REQUIRED = "encryption_required" {
        meaning: "A snapshot would not be encrypted, although the profile, the file's name or the newest backups in \
            the location call for that.",
        remedy: "Pass the public key with `--encrypt-to`, and end the name of a single file in .age. To store \
            unencrypted data on purpose, pass `--allow-plaintext`.",
    }
    FOLLOWER_STOPPED = "follower_stopped" {
        meaning: "The continuous backup has stopped, or does not keep up with the cluster.",
        remedy: "Start `backup follow`, or check its log if it is running.",
    }
    HISTORY_AMBIGUOUS = "history_ambiguous" {
        meaning: "The location has backups of several histories, and nothing shows which one is meant.",
        remedy: "Pass one of the choices that the message lists in place of the location; `backup list` shows the \
            histories.",
    }
    IDENTITY_INVALID = "identity_invalid" {
        meaning: "The identity file cannot be read, or has no supported private key.",
        remedy: "Pass a file from age-keygen; SSH keys, plugins and passphrases are not supported.",
    }
    IDENTITY_MISSING = "identity_missing" {
        meaning: "The file is encrypted, but no private key was given.",
        remedy: "Pass the key file with `--identity`, or set ETCDSH_IDENTITY to its path.",
    }
    IDENTITY_WRONG = "identity_wrong" {
        meaning: "None of the given private keys can decrypt the file, or its header is corrupt.",
        remedy: "Pass the private key of one of the file's recipients with `--identity`.",
    }
    LAST_BACKUP_FAILED = "last_backup_failed" {
        meaning: "The last backup, or its copy to the second location, has failed.",
        remedy: "Run `backup run` to see the cause.",
    }
    MEMBER_UNFIT = "member_unfit" {
        meaning: "The member that should send the snapshot does not respond.",
        remedy: "Omit `--member` to have one chosen, or check the members with `health`.",
    }
    NO_BACKUP = "no_backup" {
        meaning: "The location does not have the requested backup, or has no valid one.",
        remedy: "Pass the location that `backup run` writes to; `backup list` shows its backups.",
    }
    NO_MEMORY_FOLDER = "no_memory_folder" {
        meaning: "No in-memory file system is available for the decrypted copies of an encrypted backup.",
        remedy: "Mount a tmpfs at /dev/shm, or set XDG_RUNTIME_DIR to a directory on a tmpfs.",
    }
    NOT_RESTORABLE = "not_restorable" {
        meaning: "The backups in the location do not cover the requested time or revision.",
        remedy: "Choose a state that `backup list` shows. Only `backup follow` records every point in time, from its \
            first base snapshot on.",
    }
    SEGMENT_DAMAGED = "segment_damaged" {
        meaning: "A segment of the change log is corrupt or truncated.",
        remedy: "Use another copy of the segment, or choose a point in time before its first event.",
    }
    SEGMENT_MISSING = "segment_missing" {
        meaning: "The change log lacks revisions on the way to the requested state.",
        remedy: "Put the missing segment back from a copy, or choose a state before the gap or after the next base \
            snapshot.",
    }
    SNAPSHOT_CORRUPT = "snapshot_corrupt" {
        meaning: "The snapshot that the member has sent has no checksum or a wrong one, so it was not saved.",
        remedy: "Use another member with `--member`, and check the disk of this one.",
    }
    SNAPSHOT_CUT = "snapshot_cut" {
        meaning: "The transfer of the snapshot ended early, so it was not saved.",
        remedy: "Try again. If it fails again, use another member with `--member`.",
    }
    SNAPSHOT_STALLED = "snapshot_stalled" {
        meaning: "The member has stopped sending the snapshot, so it was not saved.",
        remedy: "Use another member with `--member`, or give `snapshot save` a longer `--idle`.",
    }
    SNAPSHOT_UNSOUND = "snapshot_unsound" {
        meaning: "A snapshot, or the database of a member, is corrupt.",
        remedy: "For a snapshot, see `snapshot verify`, and use another backup. For a member, run `cluster recover \
            --dry-run`.",
    }
    WRITER_REPLACED = "writer_replaced" {
        meaning: "Another `backup follow` has taken over the change log.",
        remedy: "Check that the other process is meant to run; only one writes, and the others wait as standbys.",
    }
}
