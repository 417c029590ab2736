//! The half-done work of open runs. A journal says what a run has begun, and only the cluster says whether that still
//! matters.

pub mod later_writes;

use std::path::Path;

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::screen::join_with_and;
use etcdsh_base::units::escape_word;
use etcdsh_host::MemberDriver;
use etcdsh_observe::call::context::{CallContext, ResumeState};
use etcdsh_observe::local_history::runs::{OpenRun, RunRecord, list_open_runs};
use etcdsh_observe::state::cluster_choice::JoiningMember;
use etcdsh_observe::view::{ClusterView, MemberView};
use serde::Deserialize;

use crate::actions::restart_hook::HOOK_PARAMS;
use crate::actions::{AwaitHealthy, ChangeAction, MemberSelector, PromoteMember, RemoveMember};
use crate::plan::resume::list_begun;
use crate::report::SAME_CLOSURE;

/// An open run whose work the cluster shows.
#[derive(Debug, Clone)]
pub struct UnfinishedChange {
    pub run: RunRecord,
    /// The members that it has left in between, by their names.
    pub members: Vec<(String, HalfDoneState)>,
    /// Those of them that take the place of a member which is already removed.
    pub replacements: Vec<JoiningMember>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HalfDoneState {
    Stopped,
    NotAdded,
    NotStarted,
    NotPromoted,
    NotRemoved,
    NotRetired,
    NotInProfile,
}

/// Lists the unfinished changes that this user has made to a cluster, newest first. A recording has none.
pub fn read_unfinished(ctx: &CallContext<'_>, view: &ClusterView) -> Vec<UnfinishedChange> {
    let Some(cluster) = &ctx.cluster else { return Vec::new() };

    let hosts = MemberDriver::list_in_profile(cluster.profile(), ctx.caller_dirs()).unwrap_or_default();
    let hosts: Vec<_> = hosts.iter().map(MemberDriver::member_name).collect();
    list_unfinished(ctx.caller_dirs(), view, &hosts)
}

/// Like [`read_unfinished`], for a state directory and the names of a profile's hosts.
pub fn list_unfinished(dirs: &CallerDirs, view: &ClusterView, hosts: &[&str]) -> Vec<UnfinishedChange> {
    let state = &dirs.state;
    let may_be_shown = |run: &RunRecord| RunProgress::load(state, run).find_in(view, hosts, &[]).is_some();
    let find_shown = |OpenRun { run, later }: &OpenRun| RunProgress::load(state, run).find_in(view, hosts, later);
    list_open_runs(dirs, view.cluster_id, &may_be_shown).iter().filter_map(find_shown).collect()
}

impl UnfinishedChange {
    pub fn describe(&self) -> String {
        format!("{} is unfinished: {}", self.run.operation, describe_members(&self.members).join("; "))
    }

    /// Returns true if a host is in the profile only because the run has not retired it.
    pub fn has_unretired_host(&self) -> bool {
        self.members.iter().any(|(_, state)| *state == HalfDoneState::NotRetired)
    }

    /// Says how to finish the run, and how to give it up.
    pub fn suggest_ending(&self, view: &ClusterView) -> String {
        let abandon = format!("`change abandon {}`", self.run.id);
        let finish = self.suggest_finishing(view);
        if self.run.builds_cluster() && !self.is_next_step(view) {
            format!("the old cluster serves again; to keep it, run {abandon} and `cluster recover`, or else {finish}")
        } else if !self.run.is_restore() {
            format!("{finish}, or close it with {abandon}")
        } else if self.run.cluster_id == view.cluster_id {
            finish
        } else {
            format!("{finish}; to keep the old data instead, run `cluster recover` and {abandon}")
        }
    }

    pub fn suggest_finishing(&self, view: &ClusterView) -> String {
        let has_hook = HOOK_PARAMS.iter().any(|name| self.run.resume_args.contains_key(*name));
        let closure = if self.run.by_closure || has_hook { SAME_CLOSURE } else { "" };
        let resume = format!("`change resume {}`{closure}", self.run.id);

        if self.is_next_step(view) || self.run.builds_cluster() {
            format!("finish the change with {resume}")
        } else if self.replacements.is_empty() {
            format!("once the other members serve, finish the change with {resume}")
        } else {
            "finish the change with `cluster recover`".to_owned()
        }
    }

    /// Returns true unless another fault has to be repaired first.
    pub fn is_next_step(&self, view: &ClusterView) -> bool {
        // Replacing a cluster that serves again is a decision, and not the repair of a member.
        if self.run.builds_cluster() {
            return !view.accepts_writes() || !self.run.list_replaced().contains(&view.cluster_id);
        }

        let is_own = |voter: &MemberView| self.members.iter().any(|(name, _)| *name == voter.member.name);
        !view.voters().any(|voter| is_down(view, voter) && !is_own(voter))
    }
}

/// Returns a clause for each state.
pub fn describe_members(members: &[(String, HalfDoneState)]) -> Vec<String> {
    let describe = |group: &[(String, HalfDoneState)]| {
        let names: Vec<_> = group.iter().map(|(name, _)| escape_word(name)).collect();
        let verb = if names.len() == 1 { "was" } else { "were" };
        let state = match group.first()?.1 {
            HalfDoneState::Stopped => "stopped, but not started again",
            HalfDoneState::NotAdded => "not added after the removal of the old member",
            HalfDoneState::NotStarted => "added, but not started",
            HalfDoneState::NotPromoted => "added as a learner, but not promoted",
            HalfDoneState::NotRemoved => "replaced, but not removed",
            HalfDoneState::NotRetired => "removed, but its host was not retired",
            HalfDoneState::NotInProfile => "added, but not written to the profile",
        };
        Some(format!("{} {verb} {state}", join_with_and(&names)))
    };
    members.chunk_by(|one, next| one.1 == next.1).filter_map(describe).collect()
}

/// Lists the members that a plan lets join.
pub fn list_joining(planned: &[ChangeAction]) -> Vec<JoiningMember> {
    let mut joining = Vec::new();
    for action in planned {
        if let ChangeAction::AwaitHealthy(AwaitHealthy { who }) = action
            && let MemberSelector::At { name, peer_urls } = who
        {
            let is_voter = planned.contains(&PromoteMember { who: who.clone() }.into());
            joining.push(JoiningMember { name: name.clone(), peer_urls: peer_urls.clone(), is_voter });
        }
    }
    joining
}

/// Parses the actions of a journal, except those of other versions.
pub fn parse_actions(steps: &[serde_json::Value]) -> Vec<ChangeAction> {
    steps.iter().filter_map(|step| ChangeAction::deserialize(step).ok()).collect()
}

fn is_down(view: &ClusterView, member: &MemberView) -> bool {
    !member.is_serving() && !view.is_not_reached(member) && view.rejection().is_none()
}

/// The plan of a run, and how far it has come together with the runs that it resumed.
pub struct RunProgress<'r> {
    run: &'r RunRecord,
    planned: Vec<ChangeAction>,
    /// The actions that were begun, oldest first, each with whether it is done.
    begun: Vec<(ChangeAction, bool)>,
}

impl<'r> RunProgress<'r> {
    pub fn load(state: &Path, run: &'r RunRecord) -> Self {
        // A step that its checks have refused has done nothing.
        let mut acted = run.clone();
        acted.steps.retain(|step| step.has_intent || step.outcome.as_deref() != Some("failed"));

        let resumed = ResumeState::load(state, &acted);
        let mut begun: Vec<_> =
            list_begun(&resumed).map(|(action, ended)| (action, matches!(ended, Some("done" | "already")))).collect();
        begun.reverse();
        RunProgress { run, planned: parse_actions(&run.planned), begun }
    }

    /// Lists what the run has left if nothing has happened since, and if its last step has taken effect.
    pub fn list_left(&self) -> Vec<(String, HalfDoneState)> {
        let mut left = Vec::new();
        for new in self.list_pending() {
            let state = if self.has_begun(|action| action.starts_member(&new.name)) {
                HalfDoneState::NotPromoted
            } else if self.may_have_added(&new) {
                HalfDoneState::NotStarted
            } else if self.has_begun(is_removal) {
                HalfDoneState::NotAdded
            } else {
                continue;
            };
            left.push((new.name, state));
        }

        for name in self.list_stopped() {
            if left.iter().all(|(known, _)| known != name) {
                left.push((name.to_owned(), HalfDoneState::Stopped));
            }
        }
        left
    }

    /// Finds what the cluster and the profile show of the run.
    fn find_in(&self, view: &ClusterView, hosts: &[&str], later: &[RunRecord]) -> Option<UnfinishedChange> {
        let mut joins = self.find_joins(view);
        if later.iter().any(|later| self.was_gap_closed_before(later)) {
            joins.retain(|(_, state)| *state != HalfDoneState::NotAdded);
        }
        let mut members: Vec<_> = joins.iter().map(|(new, state)| (new.name.clone(), *state)).collect();

        let done = later.iter().flat_map(|later| &later.steps).filter(|step| step.outcome.as_deref() == Some("done"));
        let done: Vec<_> = done.filter_map(|step| ChangeAction::deserialize(&step.action).ok()).collect();
        let mut stopped = self.list_stopped();
        stopped.retain(|name| !done.iter().any(|action| action.starts_member(name)));
        let has_successor = list_joining(&self.planned).iter().any(|new| {
            let listed = view.find_by_peer_urls(&new.peer_urls);
            listed.is_some_and(|listed| !listed.member.is_learner && !self.removes(listed))
        });
        for voter in view.voters() {
            let name = &voter.member.name;
            // A member that has joined since is not the one that was stopped.
            let is_same = self.run.builds_cluster() || self.run.members.contains(&voter.member.id);
            if is_same && is_down(view, voter) && stopped.contains(&name.as_str()) {
                members.push((name.clone(), HalfDoneState::Stopped));
            } else if has_successor && self.removes(voter) && view.voters().count().is_multiple_of(2) {
                members.push((name.clone(), HalfDoneState::NotRemoved));
            }
        }
        if members.is_empty() {
            members.push(self.find_outdated_host(view, hosts)?);
        }

        let has_free_place = match self.run.operation.as_str() {
            "member replace" => !view.voters().any(|voter| self.removes(voter)),
            operation => operation == "cluster recover",
        };
        let replacements = if has_free_place { joins.into_iter().map(|(new, _)| new).collect() } else { Vec::new() };
        Some(UnfinishedChange { run: self.run.clone(), members, replacements })
    }

    /// Finds a host on which the profile and the member list disagree, because the run has not come to its last step.
    fn find_outdated_host(&self, view: &ClusterView, hosts: &[&str]) -> Option<(String, HalfDoneState)> {
        let Some(ChangeAction::UpdateProfile(update)) = self.planned.last() else { return None };
        if hosts.is_empty() || self.begun.is_empty() {
            return None;
        }

        let is_listed = |name: &str| view.members.iter().any(|listed| listed.member.name == name);
        if let Some(retired) = &update.retired
            && hosts.contains(&retired.name.as_str())
            && !is_listed(&retired.name)
        {
            return Some((retired.name.clone(), HalfDoneState::NotRetired));
        }

        let joined = update.joined.as_deref()?;
        if is_listed(joined) && !hosts.contains(&joined) {
            return Some((joined.to_owned(), HalfDoneState::NotInProfile));
        }
        None
    }

    /// Returns true if a later run has found all members in place, so that a gap of today has another cause.
    fn was_gap_closed_before(&self, later: &RunRecord) -> bool {
        // The operator may have removed the new member in order to add it again.
        if parse_actions(&later.planned).iter().any(is_removal) {
            return false;
        }

        let kept = later.members.iter().filter(|id| !self.planned.contains(&RemoveMember { id: **id }.into()));
        kept.count() >= self.count_intended()
    }

    fn count_intended(&self) -> usize {
        let removals = self.planned.iter().filter(|action| is_removal(action)).count();
        let additions = self.planned.iter().filter(|action| matches!(action, ChangeAction::AddMember(_))).count();
        (self.run.members.len() + additions).saturating_sub(removals)
    }

    /// Finds the new members that have not reached their place in the member list.
    fn find_joins(&self, view: &ClusterView) -> Vec<(JoiningMember, HalfDoneState)> {
        let mut joins = Vec::new();
        for new in self.list_pending() {
            let state = match view.find_by_peer_urls(&new.peer_urls).map(|listed| &listed.member) {
                None if self.has_left_gap(view) => HalfDoneState::NotAdded,
                Some(_) if !self.may_have_added(&new) && !self.has_begun(is_removal) => continue,
                Some(listed) if !listed.has_started() => HalfDoneState::NotStarted,
                Some(listed) if listed.is_learner && new.is_voter => HalfDoneState::NotPromoted,
                _ => continue,
            };
            joins.push((new, state));
        }
        joins
    }

    /// Returns true if the cluster lacks members because of the run. It does not if others have taken their places, or
    /// if it was made smaller still.
    fn has_left_gap(&self, view: &ClusterView) -> bool {
        let removals = self.planned.iter().filter(|action| is_removal(action)).count();
        // A command that is run again finds the old member removed.
        let is_repeated =
            removals == 0 && self.run.operation != "member add" && view.voters().count().is_multiple_of(2);
        if !self.has_begun(is_removal) && !is_repeated {
            return false;
        }

        let intended = self.count_intended();
        let kept = view.members.iter().filter(|listed| !self.removes(listed)).count();
        kept < intended && intended <= kept + self.list_pending().len()
    }

    /// Lists the members that the run lets join, unless it is done with them.
    fn list_pending(&self) -> Vec<JoiningMember> {
        let mut joining = list_joining(&self.planned);
        joining.retain(|new| {
            let who = MemberSelector::At { name: new.name.clone(), peer_urls: new.peer_urls.clone() };
            let promotion = ChangeAction::from(PromoteMember { who });
            let is_last = |action: &ChangeAction| {
                if new.is_voter { *action == promotion } else { action.starts_member(&new.name) }
            };
            !self.begun.iter().any(|(action, is_done)| *is_done && is_last(action))
        });
        joining
    }

    /// Lists the members that the run has stopped on its way, and not started again.
    fn list_stopped(&self) -> Vec<&str> {
        let mut stopped: Vec<&str> = Vec::new();
        if self.run.operation == "member stop" {
            return stopped;
        }

        for (action, is_done) in &self.begun {
            stopped.extend(action.stopped_members());
            if *is_done {
                stopped.retain(|name| !action.starts_member(name));
            }
        }
        stopped
    }

    fn may_have_added(&self, new: &JoiningMember) -> bool {
        let adds = |action: &ChangeAction| matches!(action, ChangeAction::AddMember(add) if add.name == new.name);
        self.has_begun(adds) || !self.planned.iter().any(adds)
    }

    fn removes(&self, listed: &MemberView) -> bool {
        self.planned.contains(&RemoveMember { id: listed.member.id }.into())
    }

    fn has_begun(&self, is_wanted: impl Fn(&ChangeAction) -> bool) -> bool {
        self.begun.iter().any(|(action, _)| is_wanted(action))
    }
}

fn is_removal(action: &ChangeAction) -> bool {
    matches!(action, ChangeAction::RemoveMember(_))
}
