//! Finds the operation that someone means who types a name that does not exist.

use std::collections::BTreeSet;

use super::blocking::{OperationCall, OperationRunner};
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::report::OperationOutput;
use etcdsh_base::value::{Record, Value};
use etcdsh_client::profile::Profile;
use etcdsh_observe::call::data_source::DataSource;
use std::cmp::Reverse;

use etcdsh_base::error::find_similar_name;
use etcdsh_observe::call::spec::{Capability, OperationEffect, OperationSpec};

use super::topics::is_in_catalogue;
use crate::catalogue::{CATALOGUE, find_entry};

/// Whole names that users type, and the operation to suggest, if the rules below would give a wrong one or none.
const OTHER_NAMES: &[(&str, Option<&str>)] = &[
    ("backup restore", Some("restore cluster")),
    ("backup status", Some("backup list")),
    ("check", None),
    ("check perf", Some("disk test")),
    ("compaction", Some("compact")),
    ("defragment", Some("defrag")),
    ("del", Some("delete")),
    ("export", Some("keys")),
    ("leader", Some("status")),
    ("prune", Some("backup run")),
    ("reboot", Some("rolling-restart")),
    ("recover", Some("cluster recover")),
    ("repair", Some("cluster recover")),
    ("restart", Some("rolling-restart")),
    ("restore", Some("restore cluster")),
    ("restore backup", Some("restore cluster")),
    ("role grant permission", Some("role grant")),
    ("role revoke permission", Some("role revoke")),
    ("sandbox join", Some("member start")),
    ("sandbox kill", Some("sandbox break")),
    ("sandbox pause", Some("sandbox break")),
    ("sandbox wipe", Some("sandbox break")),
    ("user grant role", Some("user grant")),
    ("user revoke role", Some("user revoke")),
    ("version", None),
];

/// Words that users type, and the words that a name may have in their place, the likeliest first.
const SYNONYMS: &[(&[&str], &[&str])] = &[
    (&["create", "new", "take", "save"], &["add", "run", "save", "grant", "init", "start"]),
    (&["remove", "delete", "del", "rm", "drop"], &["remove", "delete"]),
    (&["ls", "get", "show", "info"], &["list", "status"]),
    (&["check", "verify", "validate"], &["verify"]),
    (&["repair", "fix", "recovery"], &["recover"]),
    (&["clear"], &["disarm"]),
    (&["rotate"], &["renew"]),
    (&["transfer"], &["move"]),
    (&["passwd"], &["password"]),
    (&["node"], &["member"]),
    (&["certificate"], &["cert"]),
    (&["config"], &["setting"]),
    (&["backup"], &["snapshot"]),
    (&["snapshot"], &["backup"]),
];

/// Without their group, these may just as well refer to keys.
const KEY_VERBS: [&str; 6] = ["add", "remove", "set", "unset", "update", "list"];

/// Suggests an operation for an unknown name, such as `endpoint status` or `member lst`. All words must fit the
/// operation: a wrong suggestion is worse than none.
pub fn suggest_operation(words: &str) -> Option<&'static OperationSpec> {
    let words: Vec<&str> = words.split([' ', '_', '-']).collect();
    let spaced = words.join(" ");
    if let Some((_, name)) = OTHER_NAMES.iter().find(|(known, _)| *known == spaced) {
        return find_spec((*name)?);
    }

    let by_rule = match words.as_slice() {
        [word] => find_list(word).or_else(|| find_without_group(word)),
        [first, second] => find_reworded(first, second).or_else(|| find_with_needless_group(first, second)),
        _ => None,
    };
    find_spec(&spaced).or(by_rule).or_else(|| find_by_words(&words)).or_else(|| find_misspelled(&spaced))
}

/// Lists the operations on real clusters whose name ends with a word, as that of `member add` does with `add`.
pub fn list_by_last_word(word: &str) -> Vec<&'static OperationSpec> {
    let specs = CATALOGUE.iter().map(|entry| &entry.spec).filter(|spec| spec.capability != Capability::Sandbox);
    specs.filter(|spec| spec.name.split_once(' ').is_some_and(|(_, last)| last == word)).collect()
}

/// Finds the operation that has these two words in either order, or their synonyms, as in `list members`.
pub(super) fn find_reworded(first: &str, second: &str) -> Option<&'static OperationSpec> {
    for first_form in list_forms(first) {
        for second_form in list_forms(second) {
            let as_typed = find_spec(&format!("{first_form} {second_form}"));
            if let Some(spec) = as_typed.or_else(|| find_spec(&format!("{second_form} {first_form}"))) {
                return Some(spec);
            }
        }
    }
    None
}

fn find_spec(name: &str) -> Option<&'static OperationSpec> {
    find_entry(name).map(|entry| &entry.spec)
}

/// Lists a word, its singular and its synonyms.
fn list_forms(word: &str) -> Vec<&str> {
    let singular = word.strip_suffix('s').unwrap_or(word);

    let mut forms = vec![word, singular];
    for (typed, ours) in SYNONYMS {
        if typed.contains(&word) || typed.contains(&singular) {
            forms.extend(*ours);
        }
    }
    forms
}

/// Takes the plural of a group, such as `members`, for its list.
fn find_list(word: &str) -> Option<&'static OperationSpec> {
    find_reworded(word.strip_suffix('s')?, "list")
}

/// Finds the only operation that a subcommand such as `stop` can belong to.
fn find_without_group(word: &str) -> Option<&'static OperationSpec> {
    match list_by_last_word(word).as_slice() {
        [only] if !KEY_VERBS.contains(&word) && !is_in_catalogue(word) => Some(only),
        _ => None,
    }
}

/// Finds a check or a maintenance task that needs no group, as in `cluster health`.
fn find_with_needless_group(group: &str, name: &str) -> Option<&'static OperationSpec> {
    if !["cluster", "member", "endpoint"].contains(&group) {
        return None;
    }

    find_spec(name).filter(|spec| matches!(spec.capability, Capability::Read | Capability::Maintain))
}

/// Finds the one operation that best matches all of the words by its name and search words.
fn find_by_words(words: &[&str]) -> Option<&'static OperationSpec> {
    let ranked = || CATALOGUE.iter().filter_map(|entry| Some((rank_by_words(&entry.spec, words)?, &entry.spec)));
    let (best, spec) = ranked().max_by_key(|(rank, _)| *rank)?;
    let is_alone = ranked().filter(|(rank, _)| *rank == best).count() == 1;

    // One word is not enough to suggest a change: `update` and `delete` may refer to keys, not to members.
    let is_clear = words.len() > 1 || spec.effect == OperationEffect::Reads;
    if is_alone && is_clear { Some(spec) } else { None }
}

/// How well an operation fits some words. The fields are compared in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct MatchRank {
    is_for_real_clusters: bool,
    words_in_name: usize,
    name_length: Reverse<usize>,
}

/// Ranks an operation, if all words fit it.
fn rank_by_words(spec: &OperationSpec, words: &[&str]) -> Option<MatchRank> {
    let name_words: Vec<&str> = spec.name.split([' ', '-']).collect();
    if !words.iter().all(|word| name_words.contains(word) || spec.search.contains(word)) {
        return None;
    }

    Some(MatchRank {
        is_for_real_clusters: spec.capability != Capability::Sandbox,
        words_in_name: words.iter().filter(|word| name_words.contains(word)).count(),
        name_length: Reverse(name_words.len()),
    })
}

/// Finds the operation whose name is almost the same.
fn find_misspelled(words: &str) -> Option<&'static OperationSpec> {
    let names: Vec<String> = CATALOGUE.iter().map(|entry| entry.spec.name.replace('-', " ")).collect();
    let near = find_similar_name(words, &names.iter().map(String::as_str).collect::<Vec<_>>())?;
    let spec = CATALOGUE.iter().map(|entry| &entry.spec).find(|spec| spec.name.replace('-', " ") == near)?;

    // The beginning of a name is not a misspelling of the whole name.
    let is_misspelled = near.len().abs_diff(words.len()) < 3;
    if is_misspelled || spec.effect == OperationEffect::Reads { Some(spec) } else { None }
}

/// Runs an operation for completion, and returns the names in its rows.
pub fn list_names(
    runner: &OperationRunner,
    operation: &str,
    profile: Profile,
    dirs: &CallerDirs,
) -> Option<Vec<String>> {
    let call = OperationCall::new(crate::catalogue::find_entry(operation)?, Record::new(), dirs);
    let output = runner.run_call(OperationCall { source: Some(DataSource::Cluster(profile)), ..call });
    let Ok(OperationOutput::Value(Value::List(rows))) = output else { return None };

    let names: BTreeSet<_> = rows.iter().filter_map(|row| find_row_name(row.as_record()?)).collect();
    Some(names.into_iter().map(str::to_owned).collect())
}

/// Returns what a row suggests for completion.
pub fn find_row_name(row: &Record) -> Option<&str> {
    row.get("name").or_else(|| Some(row.iter().next()?.1))?.as_text().filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    /// Commands of etcdctl and etcdutl 3.7 that have another name here or do not exist.
    #[rstest]
    #[case("check datascale", None)]
    #[case("check perf", Some("disk test"))]
    #[case("compaction", Some("compact"))]
    #[case("completion", None)]
    #[case("del", Some("delete"))]
    #[case("elect", None)]
    #[case("endpoint hashkv", Some("hash"))]
    #[case("endpoint health", Some("health"))]
    #[case("endpoint status", Some("status"))]
    #[case("hashkv", Some("hash"))]
    #[case("help", None)]
    #[case("lease keep-alive", Some("lease renew"))]
    #[case("lease timetolive", Some("lease list"))]
    #[case("migrate", None)]
    #[case("move-leader", Some("leader move"))]
    #[case("options", None)]
    #[case("role get", Some("role list"))]
    #[case("role grant-permission", Some("role grant"))]
    #[case("role revoke-permission", Some("role revoke"))]
    #[case("user get", Some("user list"))]
    #[case("user grant-role", Some("user grant"))]
    #[case("user passwd", Some("user password"))]
    #[case("user revoke-role", Some("user revoke"))]
    #[case("version", None)]
    fn etcdctl_commands_suggest_their_operation(#[case] words: &str, #[case] expected: Option<&str>) {
        // A command that exists needs no suggestion: delete its case.
        assert!(find_entry(words).is_none(), "{words} exists");
        for typed in [words.to_owned(), words.replace([' ', '-'], "_")] {
            assert_eq!(suggest_operation(&typed).map(|spec| spec.name), expected, "{typed}");
        }
    }

    #[rstest]
    #[case("defragment", Some("defrag"))]
    #[case("add", None)]
    #[case("check", None)]
    #[case("cluster", None)]
    #[case("drop", None)]
    #[case("hash_kv", Some("hash"))]
    #[case("helth", Some("health"))]
    #[case("kill", None)]
    #[case("leader", Some("status"))]
    #[case("member delete", Some("member remove"))]
    #[case("member ls", Some("member list"))]
    #[case("member removee", Some("member remove"))]
    #[case("member rm", Some("member remove"))]
    #[case("member_lst", Some("member list"))]
    #[case("membr_add", Some("member add"))]
    #[case("prune", Some("backup run"))]
    #[case("recover", Some("cluster recover"))]
    #[case("remove", None)]
    #[case("restart", Some("rolling-restart"))]
    #[case("restore", Some("restore cluster"))]
    #[case("rolling_restat", Some("rolling-restart"))]
    #[case("sandbox join", Some("member start"))]
    #[case("sandbox_kill", Some("sandbox break"))]
    #[case("sandbox remove", Some("sandbox stop"))]
    #[case("set", None)]
    #[case("snapshot svae", Some("snapshot save"))]
    #[case("stauts", Some("status"))]
    #[case("unset", None)]
    #[case("update", None)]
    #[case("wipe", None)]
    fn similar_words_suggest_an_operation(#[case] words: &str, #[case] expected: Option<&str>) {
        assert_eq!(suggest_operation(words).map(|spec| spec.name), expected);
    }

    #[rstest]
    #[case::plural("members", "member list")]
    #[case::plural("certificates", "cert list")]
    #[case::swapped("list members", "member list")]
    #[case::swapped("recover cluster", "cluster recover")]
    #[case::swapped("cluster restore", "restore cluster")]
    #[case::synonym("backup create", "backup run")]
    #[case::synonym("backup verify", "snapshot verify")]
    #[case::synonym("snapshot list", "backup list")]
    #[case::synonym("user create", "user add")]
    #[case::both("remove node", "member remove")]
    #[case::both("rotate certs", "cert renew")]
    #[case::no_group("stop", "member stop")]
    #[case::no_group("undo", "change undo")]
    #[case::no_group("logs", "member logs")]
    #[case::needless_group("cluster health", "health")]
    #[case::needless_group("member status", "status")]
    #[case::needless_group("cluster defrag", "defrag")]
    fn rules_find_the_operation(#[case] words: &str, #[case] expected: &str) {
        assert_eq!(suggest_operation(words).map(|spec| spec.name), Some(expected));
    }

    #[test]
    fn other_names_and_synonyms_lead_to_existing_words() {
        for name in OTHER_NAMES.iter().filter_map(|(_, name)| *name) {
            assert!(find_entry(name).is_some(), "{name}");
        }

        for word in SYNONYMS.iter().flat_map(|(_, ours)| *ours) {
            assert!(CATALOGUE.iter().any(|entry| entry.spec.name.split(' ').any(|part| part == *word)), "{word}");
        }
    }
}
