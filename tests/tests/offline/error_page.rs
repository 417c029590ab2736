//! `docs/reference/errors.md`: every code with its messages, its remedies, and whether `--allow` overrides it. The texts come from the sources.

mod scan;
mod tokens;

use std::collections::BTreeSet;

use etcdsh_core::args::Kind;
use etcdsh_core::catalogue::CATALOGUE;

use self::scan::CodeScan;
use self::tokens::is_code;
use etcdsh_tests::pages::{compare_page, read_page, read_product_sources};

const HEAD: &str = "\
# Errors

Each code has its own anchor, such as [`errors.md#no_quorum`](#no_quorum). Nushell shows a code as `etcd::CODE`, Rhai has it in
`error.code`, and findings have it in the column `code`. Words in capitals and `…` stand for names and numbers.

`etcdsh` [exits](commands.md#exit-codes) with 1 after an error, with 2 if an argument is invalid, and with 130 after Ctrl-C. Some
refusals can be [overridden](../guides/changes.md#refusals-and---allow). For the messages of etcd itself, see
[Troubleshooting](../getting-started/troubleshooting.md).
";

/// Words in `tests/surface/` that are not codes: steps, variables of rules, types, fields and the attributes of styles.
const OTHER_WORDS: &str = "add_member answered await_healthy cancel_downgrade check_object check_space compact compare_hashes datetime db_free \
    db_in_use db_quota db_size defragment detail disarm_alarm enable_downgrade entry etcd is_leader is_learner lag maybe member_id \
    move_leader name never outcome profile promote_member prove_write quota_usage raft_applied_index raft_index raft_term record \
    remove_member restart_member role save_snapshot set_data_aside start_member stop_member storage_version table time \
    update_peer_urls version add_role add_user checksum delete_keys delete_role delete_user disable_auth enable_auth \
    grant_permission grant_user_role hard_state metadata nothing put_key restore_keys revoke_lease revoke_permission \
    revoke_user_role set_user_password snapshot text user bold dim italic on plain reverse underline check_unused choose_source \
    fence_members start_with_data check_certificates compare_members copy_data_dirs create_data_dirs edit_keys from \
    grant_lease install_data_dirs read_disks recover_space reload_ca renew_lease replace_certificate start_members \
    stop_members write_join_wal";

/// Messages of a code that have the same remedies.
struct PageRow {
    code: String,
    messages: Vec<String>,
    remedies: Vec<String>,
}

fn add_row(rows: &mut Vec<PageRow>, code: &str, messages: &[String], remedies: &[String]) {
    let remedies = without_duplicates(remedies);
    match rows.iter_mut().find(|row| row.code == code && row.remedies == remedies) {
        Some(row) => row.messages = without_duplicates(row.messages.iter().chain(messages)),
        None => rows.push(PageRow { code: code.to_owned(), messages: without_duplicates(messages), remedies }),
    }
}

fn without_duplicates<'t>(texts: impl IntoIterator<Item = &'t String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    texts.into_iter().filter(|text| seen.insert(*text)).cloned().collect()
}

/// Returns the rows of the page, sorted by code.
fn list_rows(scan: &CodeScan) -> Vec<PageRow> {
    let mut rows = Vec::new();
    for problem in scan.problems.iter().filter(|problem| !problem.messages.is_empty() || !problem.remedies.is_empty()) {
        for code in &problem.codes {
            let unnamed = vec!["any other message of the server".to_owned()];
            let described = scan.descriptions.get(code).unwrap_or(&unnamed);
            let messages = if problem.messages.is_empty() { described } else { &problem.messages };
            add_row(&mut rows, code, messages, &problem.remedies);
        }
    }
    rows.sort_by(|a, b| a.code.cmp(&b.code));
    rows
}

/// Returns the codes that a parameter `allow` takes.
fn list_overridable() -> BTreeSet<&'static str> {
    let params = CATALOGUE.iter().flat_map(|entry| entry.all_params()).filter(|param| param.name == "allow");
    let words =
        params.filter_map(|param| if let Kind::List(Kind::Choice(words)) = param.kind { Some(*words) } else { None });
    words.flatten().copied().collect()
}

#[test]
fn errors_page_is_current() {
    let rows = list_rows(&CodeScan::of_files(&read_product_sources()));
    let overridable = list_overridable();
    let mut page = HEAD.to_owned();
    for section in rows.chunk_by(|a, b| a.code == b.code) {
        let code = &section[0].code;
        page += &format!("\n## `{code}`\n\n");
        if overridable.contains(code.as_str()) && !code.starts_with("host_") {
            page += &format!("Override: `--allow {code}`\n\n");
        }
        page += "| message | what to do |\n| --- | --- |\n";
        for PageRow { messages, remedies, .. } in section {
            let [messages, remedies] = [messages, remedies].map(|texts| texts.join("<br>").replace('|', "\\|"));
            page += &format!("| {messages} | {remedies} |\n");
        }
    }
    compare_page("docs/reference/errors.md", &page);
    let mut released = overridable.iter().map(|code| (*code).to_owned()).collect::<BTreeSet<_>>();
    for line in read_page("tests/surface/names.txt").lines() {
        let (_release, item) = line.split_once(' ').unwrap();
        let Some(word) = item.strip_prefix("word ") else { continue };
        if is_code(word) && !OTHER_WORDS.split(' ').any(|other| other == word) {
            released.insert(word.to_owned());
        }
    }
    released.retain(|code| !rows.iter().any(|row| row.code == *code));
    assert_eq!(released, BTreeSet::new(), "these codes have no row");
}
