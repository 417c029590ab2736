//! Checks that a restarted member rejects no client that the cluster had before. No file shows which scheme and which
//! certificate a client uses, so this is observed in the member's log.

use std::collections::BTreeSet;
use std::net::IpAddr;

use async_trait::async_trait;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_base::id::MemberId;
use etcdsh_base::units::{UtcTimestamp, escape_word, quote_argument};
use etcdsh_host::tls_files::{HostTlsFile, TlsRole};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::diagnosis::facts::{ClusterFacts, MemberFacts};
use etcdsh_observe::local_history::runs::list_maintenance_runs;
use etcdsh_observe::view::MemberView;
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::actions::change_settings::ValueChange;
use crate::actions::restart_hook::RestartHook;
use crate::actions::{Action, ActionTraits, ChangeAction};
use crate::engine::{RunningStep, StepEffect};
use crate::plan::hosts::require_driver;
use crate::unfinished::parse_actions;
use crate::{ChangePlan, PlanStep};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckClients {
    pub id: MemberId,
    pub name: String,
    /// The addresses that were connected to any member before the first restart.
    pub addresses: BTreeSet<IpAddr>,
    /// The time of the last line that the member's log had then.
    pub since: UtcTimestamp,
    /// The runs that have written the CA files which the restarts load.
    pub writes: Vec<String>,
}

#[async_trait(?Send)]
impl Action for CheckClients {
    fn traits(&self) -> ActionTraits {
        ActionTraits::READ
    }

    fn target_member(&self) -> Option<MemberId> {
        Some(self.id)
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let host = require_driver(step.ctx, &self.name)?;
        let rejected = host.list_rejected_clients(step.ctx, self.since).await?;

        let addresses = rejected.intersection(&self.addresses).join(", ");
        if addresses.is_empty() {
            return Ok(StepEffect::with_detail("its log shows no rejected client"));
        }
        Err(ClientRejected { member: self.name.clone(), addresses, writes: self.writes.clone() }.into())
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("since its restart, {member} rejects the TLS handshakes of {addresses}, which was connected before")]
#[info(code = "client_rejected", member)]
#[help(self.suggest_return())]
pub struct ClientRejected {
    pub member: String,
    addresses: String,
    writes: Vec<String>,
}

impl ClientRejected {
    fn suggest_return(&self) -> String {
        let advice = "give that client the https endpoints and a certificate from a trusted CA; to go on without it, \
                      pass `--allow client_rejected`";
        if self.writes.is_empty() {
            return advice.to_owned();
        }

        let undos = self.writes.iter().map(|run| format!("`change undo {run}`")).join(", ");
        format!("to let it in again, run {undos} and `member restart {}`. Then {advice}", quote_argument(&self.member))
    }
}

/// Adds the check after each restart that removes a plain listener or a trusted CA. An undo is not checked, because it
/// is the way back.
pub(crate) async fn add_client_checks(ctx: &CallContext<'_>, facts: &ClusterFacts, plan: &mut ChangePlan) {
    let may_reject = |(member, known): &(&MemberView, &MemberFacts)| {
        let mut restarts = plan.actions().filter(|action| action.as_restart().is_some_and(|it| it.id == known.id));
        member.is_serving() && restarts.any(|action| may_reject_clients(member, known, action))
    };
    let members = facts.each_member().filter(may_reject).map(|(member, _)| &member.member).collect_vec();
    if members.is_empty() || plan.operation == "change undo" || ctx.replay().is_some() {
        return;
    }

    let addresses = list_addresses(ctx, facts).await;
    let writes = list_ca_writes(ctx, facts);
    let times = join_all(members.iter().map(|member| read_log_time(ctx, &member.name))).await;
    for (member, time) in members.into_iter().zip(times) {
        let Some(since) = time.filter(|_| !addresses.is_empty()) else {
            let name = escape_word(&member.name);
            ctx.warn(format!(
                "the log or the connections of {name} cannot be read, so a rejected client is not noticed"
            ));
            continue;
        };

        let is_part_of_restart = |step: &PlanStep| match &step.action {
            ChangeAction::Hook(RestartHook::RunAfter(restart)) => restart.id == member.id,
            action => action.as_restart().is_some_and(|restart| restart.id == member.id),
        };
        let at = plan.steps.iter().rposition(is_part_of_restart).map_or(0, |last| last + 1);
        let name = member.name.clone();
        let check = CheckClients { id: member.id, name, addresses: addresses.clone(), since, writes: writes.clone() };
        let reason = "the restart may remove a plain listener or a trusted CA".to_owned();
        plan.steps.insert(at, PlanStep { action: check.into(), reason });
    }
}

fn may_reject_clients(member: &MemberView, known: &MemberFacts, restart: &ChangeAction) -> bool {
    let edits = if let ChangeAction::Settings(step) = restart { &step.edit().values[..] } else { &[] };
    if edits.iter().any(narrows_access) || find_unloaded_ca(known).is_some() {
        return true;
    }

    // The files may have been edited by other means.
    let parse = |urls: &[String]| Endpoint::parse_list(urls, false).unwrap_or_default();
    let listeners = known.tls_files().map(|tls| parse(&tls.client_listeners)).unwrap_or_default();
    parse(&member.member.client_urls).iter().filter(|url| !url.uses_tls()).any(|plain| {
        let mut at_port = listeners.iter().filter(|listener| listener.port() == plain.port()).peekable();
        at_port.peek().is_some() && at_port.all(Endpoint::uses_tls)
    })
}

fn narrows_access(ValueChange { name, old, new }: &ValueChange) -> bool {
    let (Some(old), Some(new)) = (old, new) else { return false };
    match name.as_str() {
        "trusted-ca-file" => old != new,
        "listen-client-urls" | "listen-client-http-urls" => {
            new.contains("https:")
                && old.split(',').any(|url| url.starts_with("http:") && !new.split(',').contains(&url))
        }
        _ => false,
    }
}

fn find_unloaded_ca(known: &MemberFacts) -> Option<&HostTlsFile> {
    known.tls_files()?.find(TlsRole::ClientCa).filter(|file| file.is_not_loaded)
}

/// A client moves to another member when its own one restarts, so those of all members count.
async fn list_addresses(ctx: &CallContext<'_>, facts: &ClusterFacts) -> BTreeSet<IpAddr> {
    let reads =
        facts.view.members.iter().filter(|listed| listed.is_serving()).map(async |MemberView { member, .. }| {
            require_driver(ctx, &member.name).ok()?.list_client_addresses(ctx, &member.client_urls).await.ok()
        });
    join_all(reads).await.into_iter().flatten().flatten().collect()
}

async fn read_log_time(ctx: &CallContext<'_>, member: &str) -> Option<UtcTimestamp> {
    let log = require_driver(ctx, member).ok()?.read_log_end(ctx, 20).await.ok()?;
    Some(log.parse_lines().last()?.time.unwrap_or(UtcTimestamp(0)))
}

/// Finds the last run that has written each CA file that is not loaded yet.
fn list_ca_writes(ctx: &CallContext<'_>, facts: &ClusterFacts) -> Vec<String> {
    let mut runs = list_maintenance_runs(ctx.caller_dirs());
    runs.retain(|run| run.cluster_id == facts.view.cluster_id && run.operation == "member put-file");

    let find_run = |(member, known): (&MemberView, &MemberFacts)| {
        let path = &find_unloaded_ca(known)?.path;
        let writes_file = |action: &ChangeAction| {
            let ChangeAction::PutFiles(step) = action else { return false };
            step.member.as_ref() == Some(&member.member.name) && step.files.iter().any(|file| file.path == *path)
        };
        Some(runs.iter().find(|run| parse_actions(&run.planned).iter().any(writes_file))?.id.clone())
    };
    facts.each_member().filter_map(find_run).collect()
}

#[cfg(test)]
mod tests {
    use etcdsh_observe::view::ClusterView;
    use rstest::rstest;

    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for CheckClients {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            let addresses = BTreeSet::from([IpAddr::from([10, 0, 0, 7])]);
            vec![CheckClients {
                id: MemberId(1),
                name: "infra1".into(),
                addresses,
                since: UtcTimestamp(0),
                writes: Vec::new(),
            }]
        }
    }

    #[rstest]
    #[case::closed("listen-client-urls", "http://a:1,https://a:1", "https://a:1", true)]
    #[case::only_local("listen-client-urls", "http://a:1,https://a:1", "http://localhost:1,https://a:1", true)]
    #[case::opened("listen-client-urls", "http://a:1", "http://a:1,https://a:1", false)]
    #[case::no_tls("listen-client-urls", "http://a:1", "http://a:2", false)]
    #[case::other_ca("trusted-ca-file", "/a", "/b", true)]
    #[case::peers("peer-trusted-ca-file", "/a", "/b", false)]
    fn only_some_edits_can_lock_clients_out(
        #[case] name: &str,
        #[case] old: &str,
        #[case] new: &str,
        #[case] can: bool,
    ) {
        assert_eq!(
            narrows_access(&ValueChange { name: name.into(), old: Some(old.into()), new: Some(new.into()) }),
            can
        );
    }
}
