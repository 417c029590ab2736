//! The codes for changes and their safety checks.

use super::Override::{Discouraged, Offered};
use super::commands::{
    CHANGES, DEFRAGMENTATIONS, DOWNTIME, MEMBERSHIP, REMOVALS, REPLACEMENTS, RESTARTS, RESTORES, STARTS,
};
use super::declare_codes;

declare_codes! {
    "Changes and their safety checks";

    ALREADY_RESUMED = "already_resumed" {
        meaning: "A later run has already resumed this one.",
        remedy: "Look at the later run with `change show`, and resume that one if it is unfinished.",
    }
    CHANGE_UNDER_WAY = "change_under_way" {
        meaning: "Another change holds the lock, in the cluster or on the hosts of its members.",
        remedy: "Wait until it has finished; `change list` shows it on the host where it is running.",
        allow: Offered(&[DOWNTIME, MEMBERSHIP, RESTORES, STARTS, &["member archive", "member stop"]]),
    }
    CORRUPT_ALARM = "corrupt_alarm" {
        meaning: "A CORRUPT alarm shows that members have different data, so the change could rely on a wrong copy.",
        remedy: "Run `cluster recover`, which finds the member that differs from the majority; the alarm may name \
            another one.",
        allow: Offered(&[REMOVALS, DOWNTIME, &["member stop"]]),
    }
    JOURNAL_FAILED = "journal_failed" {
        meaning: "The journal, which every change requires, cannot be written.",
        remedy: "Free space in the state directory, or set XDG_STATE_HOME to a writable directory.",
    }
    KNOWN_CORRUPTION = "known_corruption" {
        meaning: "A bug in this etcd version can corrupt data during the defragmentation.",
        remedy: "Upgrade to the release that the message names. If the member is catching up, wait for that.",
        allow: Offered(&[DEFRAGMENTATIONS]),
    }
    MEMBER_NOT_REACHED = "member_not_reached" {
        meaning: "The cluster has a quorum, but this host cannot reach the members that the change has to check.",
        remedy: "Pass a URL for each member with `--endpoints`, or run the command on a host that can reach their \
            client URLs.",
        allow: Discouraged(&[MEMBERSHIP, DOWNTIME, &["leader move", "downgrade enable", "member stop", "member archive"]]),
    }
    MISSING_ARGUMENT = "missing_argument" {
        meaning: "The run was started with a closure or a hook, which the journal cannot store.",
        remedy: "Pass the same closure or hook to `change resume`.",
    }
    NO_QUORUM = "no_quorum" {
        meaning: "Too few voters are healthy, or reachable from this host, to confirm a quorum.",
        remedy: "Check the endpoints with `health`. If members are down, `cluster recover --dry-run` shows the way \
            back.",
        allow: Offered(&[CHANGES]),
    }
    NO_SNAPSHOT = "no_snapshot" {
        meaning: "The snapshot that protects the data before the change could not be saved.",
        remedy: "Correct the cause in the message, such as a full disk, and run the command again.",
        allow: Offered(&[REPLACEMENTS, &["put", "delete", "import", "kube repair", "space recover", "txn"]]),
    }
    NOT_CONFIRMED = "not_confirmed" {
        meaning: "A destructive change on a profile with confirm = true, or an edit that breaks JSON, was not \
            confirmed.",
        remedy: "Answer the question as it says, or check the plan with `--dry-run` and pass `--yes`.",
    }
    NOT_RESTARTED = "not_restarted" {
        meaning: "The restart command has finished, but the member does not appear to have restarted.",
        remedy: "Check that the closure, or `hosts` in the profile, acts on the right member. A delayed restart needs \
            a longer `--wait`.",
        allow: Offered(&[RESTARTS]),
    }
    NOT_RESUMABLE = "not_resumable" {
        meaning: "The write cannot be resumed, because the journal does not store values.",
        remedy: "Check with `history` whether it was applied. If not, run the original command again.",
    }
    NOT_SERVING = "not_serving" {
        meaning: "The member cannot be defragmented, because it is not serving requests or cannot be reached.",
        remedy: "Make it healthy first, or pass its URL with `--endpoints`; `health` shows the cause.",
        allow: Offered(&[DEFRAGMENTATIONS]),
    }
    NOT_STARTED = "not_started" {
        meaning: "The closure has finished, but the member is not serving requests.",
        remedy: "See the member's log. If an old process or data directory is in the way, stop it or move it aside, \
            and run `change resume`.",
    }
    NOTHING_TO_UNDO = "nothing_to_undo" {
        meaning: "The run has no write that can be undone, or the old certificate is gone.",
        remedy: "See its steps with `change show`. To restore deleted keys, use `undelete`.",
    }
    OTHERS_LAGGING = "others_lagging" {
        meaning: "A member would be taken down while another one has not caught up.",
        remedy: "Wait until the other member has caught up; `status` shows its lag.",
        allow: Discouraged(&[DOWNTIME]),
    }
    OTHERS_UNHEALTHY = "others_unhealthy" {
        meaning: "A member would be taken down, or a downgrade would begin, while another member is unhealthy.",
        remedy: "Make the other members healthy first; `cluster recover --dry-run` shows how.",
        allow: Discouraged(&[DOWNTIME, &["downgrade enable"]]),
    }
    OUTCOME_UNKNOWN = "outcome_unknown" {
        meaning: "The response to a request or to a program on a host was lost, so it may or may not take effect.",
        remedy: "Check its effect, for example with `history`, `status` or `member list`, before you run the command \
            again.",
    }
    PARTLY_DONE = "partly_done" {
        meaning: "The change has finished, but has left out some keys or files. The exit code is 3.",
        remedy: "The message says what was left out, and why. What the change has written stays.",
    }
    QUORUM_AT_RISK = "quorum_at_risk" {
        meaning: "The step would leave fewer healthy voters than a quorum requires.",
        remedy: "Make the other voters healthy first, or add voters. Only a cluster of one or two members has to \
            accept an outage for a restart.",
        allow: Discouraged(&[MEMBERSHIP, DOWNTIME, &["member stop"]]),
    }
    REFUSED = "refused" {
        meaning: "The change was refused without a more specific code.",
        remedy: "Run the command with `--dry-run` to see its plan and its refusals.",
    }
    RUN_AMBIGUOUS = "run_ambiguous" {
        meaning: "The IDs of several runs match.",
        remedy: "Pass more of the ID that `change list` shows.",
    }
    RUN_FOREIGN = "run_foreign" {
        meaning: "The run used an operation that this version of etcdsh does not have.",
        remedy: "Resume it with the version that started it, or check the cluster with `health` and `member list`.",
    }
    RUN_NOT_FOUND = "run_not_found" {
        meaning: "No run on this host has this ID.",
        remedy: "Look it up with `change list`, on the host and as the user that started the change.",
    }
    RUN_OVER = "run_over" {
        meaning: "The run has nothing left to resume: it has finished, or was abandoned, undone or superseded.",
        remedy: "See its steps with `change show`. If the problem remains, run the original command again.",
    }
    RUN_RUNNING = "run_running" {
        meaning: "The run is still in progress, so it cannot be resumed, undone or abandoned.",
        remedy: "Wait for it; `change show` shows its steps.",
    }
    RUN_UNREADABLE = "run_unreadable" {
        meaning: "The first line of the run's journal is corrupt.",
        remedy: "Run the original command again. It skips what the cluster shows to be done, and repeats other steps, \
            such as restarts.",
    }
    SERVER_WOULD_REFUSE = "server_would_refuse" {
        meaning: "The rules of etcd itself would reject the request.",
        remedy: "Correct the cause that the message names. An override only sends the request, and etcd still applies \
            its rules.",
        allow: Offered(&[CHANGES]),
    }
    SPACE_NOT_FREE = "space_not_free" {
        meaning: "A database is too close to its quota to disarm the alarm, or its free space is unknown.",
        remedy: "Run `space recover`. If that frees too little, delete keys (`usage` shows the largest), or raise \
            the quota, as with `setting set quota-backend-bytes=8GiB`.",
        allow: Offered(&[&["alarm disarm", "space recover", "cluster recover"]]),
    }
    STALE_PLAN = "stale_plan" {
        meaning: "The members, their disks or the quorum have changed since the plan was made.",
        remedy: "Run the command again, so that it plans for the current state.",
        allow: Offered(&[MEMBERSHIP, DOWNTIME, STARTS, RESTORES, &["member stop", "member archive"]]),
    }
}
