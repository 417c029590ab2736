//! The commands by task and by topic. The help of every front end begins with this table.

use itertools::Itertools;

use crate::catalogue::CATALOGUE;

/// A command or a group of commands, and a description that fits beside it in 80 columns.
pub type TopicLine = (&'static str, &'static str);

/// What most operators come for. Where two commands do one job, this names the one to prefer.
pub const COMMON_TASKS: &[TopicLine] = &[
    ("health", "Is the cluster healthy? If not, what do I run?"),
    ("doctor", "Find current and upcoming problems, with remedies"),
    ("cluster recover", "Repair a failed member or a lost quorum"),
    ("space recover", "Repair a full database (NOSPACE)"),
    ("backup run", "Save a verified backup"),
    ("restore cluster", "Restore a whole cluster from a backup"),
    ("ls", "Browse the keys"),
    ("top", "Find out why the cluster is slow"),
    ("rolling-restart", "Restart the members without downtime"),
    ("profile init", "Find a cluster, and save how to connect to it"),
    ("sandbox start", "Try all this on a local test cluster"),
];

pub struct Topic {
    pub title: &'static str,
    pub lines: &'static [TopicLine],
}

/// All commands, including those that only the program `etcdsh` has.
pub const TOPICS: &[Topic] = &[
    Topic {
        title: "Check",
        lines: &[
            ("health", "Check whether each member serves requests"),
            ("doctor", "Diagnose current and upcoming problems, with remedies"),
            ("top", "Show why the cluster is slow, and who causes its load"),
            ("can", "Check whether a member can be restarted or removed safely"),
            ("report", "Write an HTML report about the cluster"),
            ("status", "Show the version, database size and raft state of members"),
            ("quorum", "Show whether there is a quorum, and the failure tolerance"),
            ("alarm", "List and disarm alarms"),
            ("hash", "Compare the data of the members"),
            ("metrics", "Read the Prometheus metrics of the members"),
            ("disk", "Test whether a disk is fast enough for etcd"),
            ("wal", "Inspect the write-ahead log of a member"),
        ],
    },
    Topic {
        title: "Repair",
        lines: &[
            ("cluster recover", "Repair failed members or a lost quorum"),
            ("space recover", "Recover from an exceeded space quota (NOSPACE)"),
            ("restore cluster", "Restore a whole cluster from a backup"),
            ("undelete", "Restore deleted keys from the history or a backup"),
            ("data-dir repair", "Repair the damaged files of a stopped member"),
            ("kube export", "Bring back a deleted Kubernetes namespace"),
            ("kube repair", "Restore or delete a corrupt Kubernetes object"),
        ],
    },
    Topic {
        title: "Backups",
        lines: &[
            ("backup", "Save, list and copy backups; point-in-time recovery"),
            ("snapshot", "Save, verify, compare and test single snapshot files"),
        ],
    },
    Topic {
        title: "Maintenance",
        lines: &[
            ("member", "List, add, remove, replace, stop and start members"),
            ("rolling-restart", "Restart the members one at a time"),
            ("leader", "Transfer leadership to another member"),
            ("setting", "Compare and change the settings of etcd"),
            ("cert", "List, renew and issue certificates"),
            ("maintain", "Run or schedule backups, checks and defragmentation"),
            ("compact", "Discard old revisions of keys"),
            ("defrag", "Release the unused space of the members' databases"),
            ("cluster upgrade-check", "Check whether etcd can be upgraded"),
            ("downgrade", "Validate, enable, monitor and cancel a downgrade"),
            ("change", "List, show, resume and undo changes; hold their lock"),
        ],
    },
    Topic {
        title: "Keys",
        lines: &[
            ("ls", "List one level of keys, with counts"),
            ("get", "Read one key"),
            ("keys", "List keys and their values"),
            ("usage", "Show which key prefixes use the most space"),
            ("history", "List earlier versions and deletions of keys"),
            ("watch", "Stream events of keys as they happen"),
            ("kube", "Read and repair Kubernetes objects without an API server"),
            ("put", "Write a key"),
            ("edit", "Change a value in an editor, or with a JSON merge patch"),
            ("delete", "Delete keys"),
            ("txn", "Compare, write and delete keys in one transaction"),
            ("import", "Write many keys, from the rows of `keys`"),
            ("lease", "List, grant, renew and revoke leases"),
            ("lock", "Run a command while holding a lock"),
        ],
    },
    Topic {
        title: "Access",
        lines: &[
            ("auth", "Show, enable and disable authentication"),
            ("user", "Manage users, their passwords and their roles"),
            ("role", "Manage roles and their permissions"),
        ],
    },
    Topic {
        title: "Scripts",
        lines: &[
            ("run", "Run a Rhai script"),
            ("eval", "Evaluate a Rhai expression and print its value"),
            ("check", "Find mistakes in Rhai scripts without running them"),
            ("test", "Run the tests of Rhai scripts"),
            ("record", "Save the state of a cluster for tests and --replay"),
            ("docs", "Print the reference of Rhai functions, or an error code"),
        ],
    },
    Topic {
        title: "Setup",
        lines: &[
            ("profile", "Create, list, select and show connection profiles"),
            ("sandbox", "Start, break and stop local test clusters"),
            ("help", "Search the commands, the error codes and the manual"),
            ("options", "Describe the shared options and the exit codes"),
            ("completion", "Print the completion script for bash, zsh, fish or nushell"),
            ("man", "Write the manual pages into a directory"),
        ],
    },
];

/// Operations that operators look for in a group that does not have them.
const RELATED_OPERATIONS: &[(&str, &[&str])] = &[
    ("backup", &["restore cluster", "snapshot verify", "snapshot drill"]),
    ("snapshot", &["backup run", "restore cluster"]),
    ("cluster", &["health", "restore cluster"]),
    ("member", &["cluster recover", "rolling-restart"]),
    ("restore", &["undelete", "snapshot restore"]),
    ("space", &["usage", "defrag", "compact"]),
];

pub fn list_topic_lines() -> impl Iterator<Item = &'static TopicLine> {
    TOPICS.iter().flat_map(|topic| topic.lines)
}

/// Describes a first word, such as `member`. A group without a line of its own has those of its commands.
pub fn describe_first_word(word: &str) -> String {
    if let Some((_, about)) = list_topic_lines().find(|(name, _)| *name == word) {
        return (*about).to_owned();
    }

    let commands = list_topic_lines().filter(|(name, _)| name.split(' ').next() == Some(word));
    commands.map(|(_, about)| about).join(". ")
}

pub fn list_related_operations(group: &str) -> &'static [&'static str] {
    RELATED_OPERATIONS.iter().find(|(name, _)| *name == group).map_or(&[], |(_, related)| related)
}

/// Returns true for an operation or a group of operations, which every front end has.
pub fn is_in_catalogue(name: &str) -> bool {
    let mut rests = CATALOGUE.iter().filter_map(|entry| entry.spec.name.strip_prefix(name));
    rests.any(|rest| rest.is_empty() || rest.starts_with(' '))
}

/// Formats lines in two columns. `write_name` adds the front end's prefix or colour.
pub fn format_topic_lines(lines: &[TopicLine], write_name: impl Fn(&str) -> String) -> String {
    const NAME_WIDTH: usize = 16;

    let format_line = |(name, about): &TopicLine| {
        let gap = " ".repeat(NAME_WIDTH.saturating_sub(name.len()));
        format!("  {}{gap}  {about}", write_name(name))
    };
    lines.iter().map(format_line).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::find_entry;

    #[test]
    fn each_operation_is_under_a_topic() {
        for entry in CATALOGUE {
            let words = format!("{} ", entry.spec.name);
            assert!(list_topic_lines().any(|(name, _)| words.starts_with(&format!("{name} "))), "{words}");
        }
    }

    #[test]
    fn tasks_and_related_names_are_operations() {
        for (name, _) in COMMON_TASKS {
            assert!(find_entry(name).is_some(), "{name}");
        }

        for (group, related) in RELATED_OPERATIONS {
            assert!(is_in_catalogue(group), "{group}");
            assert_eq!(related.iter().find(|name| find_entry(name).is_none()), None);
        }
    }
}
