//! The member and the host on which `member stop`, `start`, `restart` and `archive` act.

use etcdsh_base::codes;
use etcdsh_change::actions::MoveLeader;
use etcdsh_change::plan::hosts::NoHostDriver;
use etcdsh_change::plan::member_hosts::observe_host_of;
use etcdsh_change::{HostRequirements, PlanStep};
use etcdsh_host::{DataOwner, MemberDriver};
use etcdsh_observe::hosts::find_driver;
use etcdsh_observe::view::HostObservation;

use crate::ops::prelude::*;

args! {
    pub struct MemberStepArgs(
        /// Member name, ID in hex, or URL.
        member: MemberRef,
    ) {}
}

impl MemberStepArgs {
    pub(super) fn host_requirements(&self) -> HostRequirements {
        HostRequirements { extra_members: vec![self.member.0.clone()], ..HostRequirements::default() }
    }

    /// Observes the member's host, whose name selects the member from now on. Returns its driver, unless the host is
    /// only recorded, or the profile lacks it.
    pub(super) async fn observe_host(
        &mut self,
        ctx: &CallContext<'_>,
        view: &mut ClusterView,
    ) -> Result<Option<MemberDriver>> {
        let name = observe_host_of(ctx, view, &self.member).await?;
        self.member = MemberRef(name.clone());
        if ctx.replay().is_some() || view.hosting.find_host(&name).is_none() {
            return Ok(None);
        }
        let Some(driver) = find_driver(ctx, &name)? else { return Ok(None) };

        // An observation keeps only the text of an error, without its code and its remedy.
        if !view.hosting.knows_process(&name) {
            let inspected = driver.inspect_member(ctx).await?;
            if let Some(host) = view.hosts_mut().find(|host| host.name == name) {
                *host = inspected;
            }
        }
        Ok(Some(driver))
    }
}

pub(super) struct StepTarget<'v> {
    pub(super) name: String,
    /// None if the member was removed.
    pub(super) listed: Option<&'v MemberView>,
    /// None in the dry run of a profile without hosts.
    pub(super) host: Option<&'v HostObservation>,
}

impl<'v> StepTarget<'v> {
    pub(super) fn select(view: &'v ClusterView, args: &MemberStepArgs) -> Result<Self> {
        let selected = match view.select_member(&args.member) {
            Err(error) if error.code() == codes::MEMBER_NOT_FOUND => None,
            selected => Some(selected?),
        };
        let name = selected.map_or(&args.member.0, |listed| &listed.member.name).clone();
        if !view.hosting.can_control(&name) {
            return Err(NoHostDriver { member: escape_word(&name) }.into());
        }

        let host = view.hosting.find_host(&name);
        let listed = selected.or_else(|| view.find_unstarted(host?.peer_urls.as_ref()?, true));
        Ok(StepTarget { name, listed, host })
    }

    /// Returns the ID in the data directory.
    pub(super) fn data_owner(&self) -> Option<MemberId> {
        match self.host?.view.data {
            DataOwner::Member { member, .. } => Some(member),
            DataOwner::None | DataOwner::Unknown(_) => None,
        }
    }

    pub(super) fn is_responding(&self) -> bool {
        self.listed.is_some_and(|listed| listed.known_status().is_some())
    }

    /// Returns a plan without steps. A resumed run gets the ID of a started member, because another one may get the
    /// name.
    pub(super) fn begin_plan(&self, operation: &'static str, view: &ClusterView) -> ChangePlan {
        let member = match self.listed {
            Some(listed) if listed.member.has_started() => listed.member.id.to_string(),
            _ => self.name.clone(),
        };
        ChangePlan::new(operation, view).with_resume_argument("member", member)
    }

    /// Plans the transfer of leadership, if the member has it.
    pub(super) fn plan_transfer(&self, view: &ClusterView) -> Option<PlanStep> {
        let id = self.listed?.member.id;
        if view.leader()?.member.id != id {
            return None;
        }

        let action = MoveLeader { to: view.choose_transferee()?.member.id, from: Some(id) }.into();
        Some(PlanStep { action, reason: "a transfer before the leader stops avoids an election".to_owned() })
    }
}
