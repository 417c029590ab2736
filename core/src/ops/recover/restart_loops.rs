//! Restart loops in a recovery. A member that serves between two restarts is not recovered.

use std::collections::BTreeMap;

use etcdsh_base::concurrent::join_all;
use etcdsh_base::id::MemberId;
use etcdsh_host::SupervisorReport;
use etcdsh_observe::diagnosis::facts::supervisors::read_supervisor;
use etcdsh_observe::state::states::{ClusterDiagnosis, DiagnosedMember};

use crate::ops::prelude::*;

/// The loops that the rounds have seen. A start can set back the count of a supervisor, but it removes no cause.
#[derive(Default)]
pub(super) struct RestartLoops(BTreeMap<MemberId, SupervisorReport>);

impl RestartLoops {
    pub(super) fn remember(&mut self, diagnosis: &ClusterDiagnosis<'_>) {
        for member in &diagnosis.members {
            let report = &member.details.supervisor;

            // The diagnosis itself checks whether a known cause remains.
            if let Some(view) = &member.view
                && member.state.can_start()
                && report.loops_after_serving()
                && report.failure().is_some()
            {
                self.0.insert(view.member.id, report.clone());
            }
        }
    }

    /// Describes the loops of the members that serve. The states of the others have theirs.
    pub(super) async fn list_problems(&self, ctx: &CallContext<'_>, diagnosis: &ClusterDiagnosis<'_>) -> Vec<String> {
        let serving = diagnosis.members.iter().filter(|member| member.state.is_serving());
        let problems = serving.map(|member| self.describe_member(ctx, &diagnosis.evidence.view, member));
        join_all(problems).await.into_iter().flatten().collect()
    }

    async fn describe_member(
        &self,
        ctx: &CallContext<'_>,
        cluster: &ClusterView,
        member: &DiagnosedMember<'_>,
    ) -> Option<String> {
        let view = member.view.as_ref()?;
        let current = read_supervisor(ctx, cluster, view).await?;
        if let Err(why) = &current {
            ctx.warn(format!("{} was not checked for a restart loop: {why}", view.member.display_name()));
        }

        let current = current.ok().filter(SupervisorReport::loops_after_serving);
        let report = current.as_ref().or(self.0.get(&view.member.id))?;

        Some(format!(
            "{} serves for now, but {}. Unless you have just removed the cause, {}",
            view.member.display_name(),
            report.describe_loop()?,
            report.suggest_for_loop()
        ))
    }
}
