//! The codes for keys, leases and Kubernetes objects.

use super::Override::Offered;
use super::declare_codes;

declare_codes! {
    "Keys, leases and Kubernetes objects";

    AGE_UNKNOWN = "age_unknown" {
        meaning: "This host has no record of the revision that the cluster had that long ago.",
        remedy: "Pass `--keep` or `--revision` instead of an age.",
    }
    COMPACTED = "compacted" {
        meaning: "A revision that the command needs has been compacted.",
        remedy: "Use a newer revision, or read the old one from a backup with `--db`. After a watch, read the current \
            keys, and start a new one.",
    }
    EDITOR_FAILED = "editor_failed" {
        meaning: "The editor could not be opened, has failed, or has left an empty text.",
        remedy: "Set VISUAL or EDITOR, or pass `--merge`. To write an empty value, use `put`.",
    }
    FUTURE_REVISION = "future_revision" {
        meaning: "The requested revision is newer than the newest one of the cluster or the file.",
        remedy: "Use an older revision, or omit it; `quorum` and `snapshot status` show the newest.",
    }
    INVALID_ROW = "invalid_row" {
        meaning: "Nothing was imported, because a row is incomplete or repeated, lacks the prefix, or has a lease.",
        remedy: "Correct or remove the row that the message names. To import leased keys as permanent ones, pass \
            `--without-lease`.",
    }
    KEY_NOT_FOUND = "key_not_found" {
        meaning: "The key does not exist.",
        remedy: "Check its name with `keys`, or create it with `put`.",
    }
    KEYS_CHANGED = "keys_changed" {
        meaning: "Another client has changed a key since it was read, so the write was not applied.",
        remedy: "See what changed with `history`, and run the command again if you still want the write.",
    }
    KUBERNETES_KEY = "kubernetes_key" {
        meaning: "The command would write or delete keys of Kubernetes without its API server.",
        remedy: "Use kubectl, or select keys that do not belong to Kubernetes. The message says whether these keys \
            permit an override.",
        allow: Offered(&[&["put", "edit", "delete", "undelete", "import", "change undo", "txn"]]),
    }
    LEASE_IN_USE = "lease_in_use" {
        meaning: "A running change or a Kubernetes API server needs the lease.",
        remedy: "Wait for the change, which `change list` shows, or delete the objects with kubectl.",
        allow: Offered(&[&["lease revoke"]]),
    }
    LEASE_NOT_FOUND = "lease_not_found" {
        meaning: "The lease does not exist, and may have expired.",
        remedy: "Check its ID with `lease list`. To restore a key whose lease has ended, pass `--without-lease`.",
    }
    LOCK_LOST = "lock_lost" {
        meaning: "The key of the lock was deleted, or its lease could not be renewed, so the work under the lock was \
            stopped.",
        remedy: "Check what that work has left incomplete, and check the quorum with `health`, before you repeat it.",
    }
    NO_KUBERNETES = "no_kubernetes" {
        meaning: "No Kubernetes objects were found.",
        remedy: "Pass the API server's --etcd-prefix as `--prefix`, or choose another cluster with `--profile`.",
    }
    NOT_EDITABLE = "not_editable" {
        meaning: "The value is not text, or is not the JSON object that `--merge` needs.",
        remedy: "Replace the whole value with `put`.",
    }
    NOTHING_DELETED = "nothing_deleted" {
        meaning: "The remaining history contains no deletion of these keys.",
        remedy: "Check the name with `history`. If the deletion was compacted, pass a backup to `undelete` with \
            `--snapshot`.",
    }
    OBJECT_ENCRYPTED = "object_encrypted" {
        meaning: "The Kubernetes object is encrypted, so only an API server can read it.",
        remedy: "Read it with kubectl; `kube list` shows its kind, namespace and name.",
    }
    OBJECT_READABLE = "object_readable" {
        meaning: "The Kubernetes object is not corrupt, so there is nothing to repair.",
        remedy: "Change or delete it with kubectl. If the API server cannot read it, its log shows why.",
    }
    OBJECT_UNREADABLE = "object_unreadable" {
        meaning: "The value is not a Kubernetes object, or cannot be decoded.",
        remedy: "Check it with kubectl. If the API server cannot read it either, `kube repair` restores an older \
            version or deletes the key.",
    }
    OBJECT_UNSUPPORTED = "object_unsupported" {
        meaning: "The Kubernetes object is stored as CBOR, which etcdsh cannot decode.",
        remedy: "Read it with kubectl; `kube list` shows its kind, namespace and name.",
    }
    TIME_UNKNOWN = "time_unknown" {
        meaning: "This host has no record of the revision that the cluster had at that time.",
        remedy: "Pass a revision; the message or `history` lists those of the keys. `backup follow` records the time \
            of every revision.",
    }
    UNEXPECTED_COUNT = "unexpected_count" {
        meaning: "The number of keys or backups to delete needs a confirmation, or differs from the expected one.",
        remedy: "Check the selection with `--dry-run`, and pass its number as `--expect`.",
        allow: Offered(&[&["delete", "import", "txn"]]),
    }
}
