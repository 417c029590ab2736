//! Help offers only the overrides that have an effect.

use rstest::rstest;

use super::parity::read_printed_text;

#[rstest]
#[case("put", "kubernetes_key", "quorum_at_risk")]
#[case("defrag", "known_corruption", "learner_lagging")]
#[case("no_copy", "--backup", "--allow")]
#[case("quorum_at_risk", "Avoid the override", "--allow")]
#[case("writes_missing", "--allow writes_missing", "leader move")]
#[case("file_exists", "Choose another path", "Override")]
fn docs_offer_only_what_applies(#[case] topic: &str, #[case] shown: &str, #[case] hidden: &str) {
    let page = read_printed_text(&["docs", topic]);
    // The search results below a code name sections of the manual.
    let page = page.split("\nManual:\n").next().unwrap();
    assert!(page.contains(shown) && !page.contains(hidden), "{page}");
}
