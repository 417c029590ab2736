//! Detection of `--dry-run` in any spelling. A user who writes it wants no change, so it is never read as another argument.

use super::{BadArgument, Param};
use crate::value::{Record, Value};

/// Name of the dry-run parameter, which every change has.
pub const DRY_RUN: &str = "dry_run";

/// Returns true if a word is `--dry-run` in any spelling: `--dry_run`, `-dryrun`, or with the long dash that a text processor
/// puts in place of two hyphens.
pub fn is_dry_run_flag(word: &str) -> bool {
    let is_dash = |c: char| matches!(c, '-' | '\u{2010}'..='\u{2015}' | '\u{2212}');
    let name = word.split('=').next().unwrap_or_default();
    let letters = name.chars().filter(|c| !is_dash(*c) && *c != '_').flat_map(char::to_lowercase);
    name.starts_with(is_dash) && letters.eq("dryrun".chars())
}

/// Refuses `--dry-run` as the value of another option: in `--token --dry-run`, the value of the token is missing.
pub(super) fn check_dry_run_not_value(params: &[&[Param]], given: &Record) -> Result<(), BadArgument> {
    let mut all = params.iter().flat_map(|group| group.iter());
    if !all.clone().any(|param| param.name == DRY_RUN) {
        return Ok(());
    }
    let asks = |value: &Value| value.as_text().is_some_and(is_dry_run_flag);
    let is_swallowed = |param: &&Param| match given.get(param.name).filter(|_| !param.positional) {
        Some(Value::List(items)) => items.iter().any(asks),
        value => value.is_some_and(asks),
    };
    match all.find(is_swallowed) {
        Some(param) => {
            let help = "give the option a value, or leave it out";
            Err(BadArgument::invalid(param.name, "has `--dry-run` as its value", help))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use rstest::rstest;

    #[rstest]
    #[case("--dry-run", true)]
    #[case("--dry_run=true", true)]
    #[case("--DryRun", true)]
    #[case("-dry-run", true)]
    #[case("\u{2014}dry-run", true)]
    #[case("\u{2013}\u{2013}dry\u{2013}run", true)]
    #[case("dry-run", false)]
    #[case("--dry", false)]
    #[case("-n", false)]
    #[case("--dry-run-all", false)]
    fn dry_run_is_recognised(#[case] word: &str, #[case] expected: bool) {
        assert_eq!(is_dry_run_flag(word), expected);
    }
}
