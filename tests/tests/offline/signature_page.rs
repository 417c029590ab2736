//! Generates `docs/reference/start-failures.md` from the table of log signatures.

use etcdsh_core::host::logs::signatures::{LogSignature, list_signatures};
use etcdsh_core::observe::diagnosis::FindingCode;
use etcdsh_tests::pages::compare_page;

const HEAD: &str = "\
# Why a member cannot start

`etcdsh health` and `etcdsh doctor` recognise these messages in a member's log, and [`etcdsh doctor --log FILE`](doctor.md#saved-logs) in a
saved one. `…` stands for any text. Of any other error, they quote the message.

Remove the cause, and then [run `etcdsh cluster recover`](../getting-started/troubleshooting.md#a-member-cannot-start). Each run tries the
start once more, unless the disk is still full. If a quorum serves without the member, `health` and `cluster recover` also print
`member replace NAME`, which helps if the cause is in the member's files. **Never delete WAL files.**
";

fn format_row(row: &LogSignature) -> String {
    let only_at_exit = row.exit_patterns.iter().filter(|pattern| !row.patterns.contains(pattern));
    let patterns: Vec<_> = row.patterns.iter().chain(only_at_exit).map(|text| format!("`{}`", text.trim())).collect();
    format!("| {} | {} | {} |\n", patterns.join(", "), row.cause, row.remedy)
}

#[test]
fn signature_page_is_current() {
    let mut page = HEAD.to_owned();
    for (title, ends_process) in [("etcd ends", true), ("etcd runs, but does not work well", false)] {
        page += &format!("\n## {title}\n\n| in the log | cause | remedy |\n| --- | --- | --- |\n");
        page.extend(list_signatures().filter(|row| row.ends_process == ends_process).map(format_row));
    }
    compare_page("docs/reference/start-failures.md", &page);
}

#[test]
fn every_signature_has_the_code_of_a_finding() {
    for row in list_signatures() {
        assert!(FindingCode::list_all().any(|code| code.word() == row.code), "{row:?}");
    }
}
