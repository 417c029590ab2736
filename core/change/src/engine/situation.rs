//! Lets the error of a run begin with the members that the run has left down.

use std::collections::BTreeSet;

use etcdsh_base::concurrent::join_all;
use etcdsh_base::error::Error;
use etcdsh_base::screen::join_with_and;
use etcdsh_base::units::escape_word;
use etcdsh_client::profile::DefaultLimit;
use etcdsh_host::HostProcessState;
use etcdsh_observe::view::ClusterView;

use super::left_stopped::{LeftStopped, suggest_start};
use super::{Executor, describe_health};
use crate::plan::hosts::require_driver;

/// The time limit for a host to tell the state of its member, which an operator may wait for after Ctrl-C.
const HOST_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(3);

impl Executor<'_> {
    /// `stops` has the members that closures have stopped. There is no view if the cluster has not responded.
    pub(super) async fn add_situation(
        &self,
        error: Error,
        mut stops: BTreeSet<String>,
        after: Option<&ClusterView>,
    ) -> Error {
        let in_work = self.member_in_work.take();
        if error.has_situation() {
            return error;
        }

        match in_work {
            Some(member) => {
                if after.is_none() {
                    // The earlier members were back before this one's turn.
                    stops.clear();
                }
                stops.insert(member);
            }
            None if self.closures.has_closure() && !stops.is_empty() => {}
            None => return self.add_stopped_members(error).await,
        }

        if let Some(mut left) = LeftStopped::find(&stops, after) {
            // A closure replaces the driver that the remedy needs.
            if self.closures.has_closure() {
                left.remedy = None;
            }
            return left.add_to(error);
        }

        // Without a stopped member, what a closure has thrown stays as it is.
        if error.has_native() {
            return error;
        }
        error.with_situation(after.map(|view| format!("the cluster is left with {}", describe_health(view))))
    }

    /// Asks the hosts, because no member may respond, and a removed one is in no view.
    async fn add_stopped_members(&self, error: Error) -> Error {
        let stops = self.gate.list_stops();
        let states = join_all(stops.keys().map(|name| self.read_process_state(name))).await;

        let mut stopped = Vec::new();
        let mut uncertain = Vec::new();
        for ((name, is_confirmed), state) in stops.iter().zip(states) {
            match state {
                HostProcessState::Stopped => stopped.push(name.as_str()),
                // It has been started again. Without the confirmation, it may still be shutting down.
                HostProcessState::Running if *is_confirmed => {}
                HostProcessState::Running | HostProcessState::Unknown => uncertain.push(name.as_str()),
            }
        }

        let Some(message) = describe_stopped(&stopped, &uncertain) else {
            let note = "no data were replaced, and the members that were running have been started again";
            let has_restarted = self.gate.has_turned_back() && !stops.is_empty();
            return error.with_situation(has_restarted.then(|| note.to_owned()));
        };
        LeftStopped { message, remedy: self.suggest_starting(&[stopped, uncertain].concat()) }.add_to(error)
    }

    async fn read_process_state(&self, name: &str) -> HostProcessState {
        let ctx = &self.ctx.without_cancellation();
        let Ok(host) = require_driver(ctx, name) else { return HostProcessState::Unknown };

        let asked = tokio::time::timeout(ctx.limits().at_least(HOST_TIMEOUT), host.process_state(ctx)).await;
        asked.ok().and_then(Result::ok).unwrap_or(HostProcessState::Unknown)
    }

    /// Returns none if the members need the rest of the run, whose error says how to resume it.
    fn suggest_starting(&self, names: &[&str]) -> Option<String> {
        if self.has_begun_replacement.get() && !self.gate.has_turned_back() {
            return None;
        }

        match (self.restore, names) {
            // These members could not form a quorum, or the recovery would not have stopped them.
            (Some(restore), _) if restore.is_of_recovery() && !restore.is_reset() => None,
            (Some(restore), _) if restore.is_reset() => Some(
                "`cluster recover` starts the members with their old data, which reject the new password".to_owned(),
            ),
            (Some(_), _) => Some("`cluster recover` starts the members with their old data".to_owned()),
            (None, [name]) => Some(suggest_start(name)),
            (None, _) => None,
        }
    }
}

fn describe_stopped(stopped: &[&str], uncertain: &[&str]) -> Option<String> {
    let verb = if stopped.len() == 1 { "is" } else { "are" };
    let describe = |names: &[&str], verb: &str| {
        let labels: Vec<_> = names.iter().map(|name| escape_word(name)).collect();
        (!names.is_empty()).then(|| format!("{} {verb} left stopped", join_with_and(&labels)))
    };

    let clauses: Vec<_> = [describe(stopped, verb), describe(uncertain, "may be")].into_iter().flatten().collect();
    if clauses.is_empty() { None } else { Some(clauses.join(", and ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uncertain_stops_are_not_called_stopped() {
        assert_eq!(describe_stopped(&[], &[]), None);
        assert_eq!(describe_stopped(&["a", "b"], &[]).unwrap(), "a and b are left stopped");
        assert_eq!(describe_stopped(&["a"], &["b"]).unwrap(), "a is left stopped, and b may be left stopped");
    }
}
