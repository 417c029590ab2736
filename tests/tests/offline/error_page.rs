//! Generates `docs/reference/errors.md` from the declarations of the codes.

use etcdsh_core::codes::SUBJECTS;
use etcdsh_tests::pages::compare_page;

const HEAD: &str = "\
# Errors

Each code has its own anchor, such as [`errors.md#no_quorum`](#no_quorum), and `etcdsh docs no_quorum` prints its entry. Nushell shows a
code as `etcd::no_quorum`, Rhai has it in `error.code`, and findings have it in the column `code`. The help of an error is more specific
than this page, so follow it first.

`etcdsh` [exits](commands.md#exit-codes) with 1 after an error, with 2 if an argument is invalid, and with 130 after Ctrl-C. A refusal can
be [overridden](../guides/changes.md#refusals-and---allow) only where its entry says so. For the messages of etcd itself, see
[Troubleshooting](../getting-started/troubleshooting.md).
";

#[test]
fn errors_page_is_current() {
    let mut page = HEAD.to_owned();
    for subject in SUBJECTS {
        page += &format!("\n## {}\n", subject.title);
        for code in subject.codes {
            page += &format!("\n### `{}`\n\n{}\n", code.word, code.explanation());
        }
    }
    compare_page("docs/reference/errors.md", &page);
}
