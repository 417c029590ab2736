//! The variables of a scope.

use itertools::Itertools;
use rhai::{Dynamic, Scope};

/// Lists the variables that no later definition hides, newest first, each with whether it is a constant.
pub(crate) fn list_visible_variables<'s>(scope: &'s Scope<'_>) -> impl Iterator<Item = (&'s str, bool, &'s Dynamic)> {
    scope.iter_raw().collect_vec().into_iter().rev().unique_by(|(name, ..)| *name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_definition_hides_the_earlier_ones() {
        let mut scope = Scope::new();
        scope.push("a", 1_i64).push("b", 2_i64).push("a", 3_i64);

        let visible = list_visible_variables(&scope).map(|(name, _, value)| format!("{name}={value}")).join(" ");
        assert_eq!(visible, "a=3 b=2");
    }
}
