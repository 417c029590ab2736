//! The state in which a failed run leaves the members that it has taken down. An error begins with it.

use std::collections::BTreeSet;

use etcdsh_base::error::Error;
use etcdsh_base::screen::join_with_and;
use etcdsh_base::units::{escape_word, quote_argument};
use etcdsh_observe::view::{ClusterView, MemberVerdict};
use itertools::Itertools;

/// The members that a run has taken down, and that do not serve.
pub struct LeftStopped {
    pub message: String,
    pub remedy: Option<String>,
}

impl LeftStopped {
    /// Looks for them among these names. There is no view if the cluster has not responded.
    pub fn find(names: &BTreeSet<String>, view: Option<&ClusterView>) -> Option<Self> {
        let mut states = Vec::new();
        let mut stopped = Vec::new();

        for name in names {
            let label = escape_word(name);
            let Some(view) = view else {
                states.push(format!("{label} may be left stopped"));
                continue;
            };

            let Some(member) = view.members.iter().find(|listed| listed.member.name == *name) else { continue };
            if view.assess_member(member) == MemberVerdict::Down {
                states.push(format!("{label} is left stopped"));
                stopped.push(name);
            } else if !member.is_serving() {
                states.push(format!("{label} is not serving"));
            }
        }

        if states.is_empty() {
            return None;
        }
        let mut left = LeftStopped { message: join_with_and(&states), remedy: None };
        if !stopped.is_empty() {
            left.remedy = Some(stopped.into_iter().map(|name| suggest_start(name)).join("; "));
        }
        Some(left)
    }

    /// Describes a member whose host has confirmed the stop.
    pub(crate) fn for_member(name: &str) -> Self {
        LeftStopped { message: format!("{} is left stopped", escape_word(name)), remedy: Some(suggest_start(name)) }
    }

    pub fn add_to(self, mut error: Error) -> Error {
        if let Some(remedy) = &self.remedy {
            error = error.with_help(remedy);
        }
        error.with_situation(Some(self.message))
    }
}

pub(super) fn suggest_start(name: &str) -> String {
    format!("`member start {}` starts it as it is", quote_argument(name))
}

#[cfg(test)]
mod tests {
    use etcdsh_base::id::MemberId;
    use etcdsh_observe::fixtures::{build_view, build_voters};

    use super::*;

    #[test]
    fn only_members_that_the_run_took_down_are_named() {
        let view = build_view(build_voters(5)).predict_without(MemberId(2)).predict_without(MemberId(3));
        let describe = |name: &str, view| Some(LeftStopped::find(&BTreeSet::from([name.to_owned()]), view)?.message);

        assert_eq!(describe("infra1", Some(&view)), None);
        assert_eq!(describe("removed", Some(&view)), None);
        assert_eq!(describe("infra2", Some(&view)).unwrap(), "infra2 is left stopped");
        assert_eq!(describe("infra2", None).unwrap(), "infra2 may be left stopped");
    }
}
