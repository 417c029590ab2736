//! Restarts members that cannot be asked about their health, because the CA that they have loaded has expired. They may
//! still serve on open connections, so they restart together only if the cluster is shown to be down.

use std::time::Duration;

use async_trait::async_trait;
use etcdsh_base::codes;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::error::Result;
use etcdsh_base::id::MemberId;
use etcdsh_base::severity::Severity;
use etcdsh_base::wait::sleep_cancellable;
use etcdsh_client::rpc::Cluster;
use etcdsh_host::HostProcessState;
use etcdsh_host::tls_files::{TlsFiles, TlsRole};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::diagnosis::FindingCode;
use etcdsh_observe::diagnosis::checks::check_tls;
use etcdsh_observe::diagnosis::facts::{ClusterFacts, PeerPort, client_port, parse_peer_urls, probe_peer_url};
use etcdsh_observe::refusal::{RefusalCode, StepRefusal};
use etcdsh_observe::view::{ClusterView, MemberView};
use serde::{Deserialize, Serialize};

use crate::PlanStep;
use crate::actions::certificates::{allow_time_to_serve, wait_until_serving};
use crate::actions::start_without_quorum::StartWithoutQuorum;
use crate::actions::{Action, ActionTraits, ChangeAction, RestartMember, StartMember};
use crate::engine::{RunningStep, StepEffect};
use crate::gate::wait::StartWait;
use crate::plan::hosts::{check_data_present, check_host_identity};

/// The time after which members without a leader are not just electing one.
const ELECTION_TIME: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReloadCa {
    pub id: MemberId,
    pub name: String,
    pub together: bool,
    /// True if enough members have a valid CA after this step, so that the member has to serve.
    pub completes_quorum: bool,
}

#[async_trait(?Send)]
impl Action for ReloadCa {
    fn traits(&self) -> ActionTraits {
        ActionTraits {
            runs_together: self.together,
            stops_process: true,
            starts_process: true,
            needs_log_entries: self.completes_quorum,
            ..ActionTraits::ON_HOSTS
        }
    }

    fn target_member(&self) -> Option<MemberId> {
        Some(self.id)
    }

    fn host_name(&self) -> Option<&str> {
        Some(&self.name)
    }

    async fn check_host(&self, ctx: &CallContext<'_>, view: &ClusterView, allow: &[RefusalCode]) -> Result<()> {
        RestartMember::new(self.id, &self.name).check_host(ctx, view, allow).await
    }

    fn refuse(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        check_host_identity(view, self.id, &self.name, refusals);
        check_data_present(view, view.get(self.id), &self.name, refusals);

        if let Some(member) = view.get(self.id)
            && view.process_state(&self.name) == Some(HostProcessState::Stopped)
        {
            let start = StartMember { name: self.name.clone(), peer_urls: member.member.peer_urls.clone() };
            StartWithoutQuorum::StartMember(start).refuse(view, refusals);
        }
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        step.open_gate(&self.name)?.restart(None).await?;

        if self.completes_quorum {
            wait_until_serving(step, &[self.id], StartWait::new([&*self.name], step.copy_timeout())).await?;
        } else {
            // If the others accept it after all, the quorum is never lost.
            allow_time_to_serve(step, &[self.id]).await?;
        }
        Ok(StepEffect::default())
    }
}

/// What is known about the members while a CA may have expired.
#[derive(Debug, Default)]
pub struct CaOutage {
    /// The members that are shown to serve no client.
    idle: Vec<MemberId>,
    /// The members that accept no new connection until they restart.
    locked: Vec<MemberId>,
    /// True if they still accept other members, because only the CA for clients is affected.
    has_peer_links: bool,
}

impl CaOutage {
    /// Asks the members' ports. The facts have the files as they are now.
    pub async fn examine(ctx: &CallContext<'_>, facts: &ClusterFacts) -> Result<Self> {
        let cluster = ctx.require_cluster()?;
        let view = &facts.view;
        if !view.has_quorum() && view.statuses().next().is_some() {
            sleep_cancellable(ctx, ELECTION_TIME).await?;
        }

        let findings = check_tls(facts);
        let is_client_rejected = findings
            .iter()
            .any(|finding| finding.code == FindingCode::CERT_REJECTED && finding.severity == Severity::Error);
        let is_client_valid =
            facts.own_certificates.first().is_some_and(|own| own.is_valid_at(facts.now)) && !is_client_rejected;

        let stored = ctx.resume_state().into_iter().flat_map(|state| &state.planned);
        let planned: Vec<_> = stored.filter_map(|action| ChangeAction::deserialize(action).ok()).collect();

        let idle = join_all(view.members.iter().map(|member| is_idle(cluster, view, member))).await;

        let mut peer_cas = facts.members.iter().filter_map(|known| known.tls_files()?.find(TlsRole::PeerCa));
        let has_peer_links =
            peer_cas.all(|file| !file.is_not_loaded && file.certificates.iter().all(|ca| ca.is_valid_at(facts.now)));

        let mut outage = CaOutage { has_peer_links, ..CaOutage::default() };
        for ((member, known), is_idle) in facts.each_member().zip(idle) {
            let id = member.member.id;
            if is_idle {
                outage.idle.push(id);
            }

            let has_expired_file = findings
                .iter()
                .any(|finding| finding.code == FindingCode::AUTHORITY_EXPIRING && finding.member_id == Some(id));
            let was_locked =
                planned.iter().any(|action| matches!(action, ChangeAction::ReloadCa(step) if step.id == id));
            let rejects = is_client_valid && member.has_failed_with(&[codes::TLS_CLIENT_CERTIFICATE_REJECTED]);
            let has_old_ca = known.tls_files().is_some_and(TlsFiles::has_unloaded_ca);
            let is_still_locked = was_locked && !member.is_serving();
            let is_locked_out = rejects || is_still_locked;
            let needs_new_ca = has_old_ca && is_locked_out;
            if has_expired_file || needs_new_ca {
                outage.locked.push(id);
            }
        }
        Ok(outage)
    }

    /// Plans the restarts of those among these members that cannot have the checks of an ordinary one.
    pub fn plan_restarts(&self, view: &ClusterView, members: &[MemberId]) -> Vec<PlanStep> {
        let may_serve = view.voters().filter(|voter| !self.idle.contains(&voter.member.id)).count();
        let together = !view.accepts_writes() && may_serve < view.quorum_size();
        if !together && self.locked.is_empty() {
            return Vec::new();
        }

        let mut left: Vec<_> = members.iter().filter_map(|id| view.get(*id)).map(|member| &member.member).collect();
        left.retain(|member| together || self.locked.contains(&member.id) || self.idle.contains(&member.id));
        left.sort_by_key(|member| (!self.idle.contains(&member.id), member.is_learner));

        let mut steps = Vec::new();
        for (at, member) in left.iter().enumerate() {
            let restarted_count = if together { left.len() } else { at + 1 };
            let is_ready = |voter: &&MemberView| {
                let is_restarted = left.iter().take(restarted_count).any(|other| other.id == voter.member.id);
                is_restarted || self.can_vote_without_restart(view, voter)
            };
            let completes_quorum = view.voters().filter(is_ready).count() >= view.quorum_size();

            let reason = if together {
                "the cluster is down, so its members restart together"
            } else {
                "open connections may still work, so the members restart in turn; writes may pause until a quorum has the new CA"
            };
            let action = ReloadCa { id: member.id, name: member.name.clone(), together, completes_quorum }.into();
            steps.push(PlanStep { action, reason: reason.to_owned() });
        }
        steps
    }

    fn can_vote_without_restart(&self, view: &ClusterView, voter: &MemberView) -> bool {
        let runs = view.process_state(&voter.member.name) == Some(HostProcessState::Running);
        let accepts_peers = self.has_peer_links || !self.locked.contains(&voter.member.id);
        runs && accepts_peers
    }
}

async fn is_idle(cluster: &Cluster, view: &ClusterView, member: &MemberView) -> bool {
    if member.is_serving() {
        return false;
    }
    if view.process_state(&member.member.name) == Some(HostProcessState::Stopped) {
        return true;
    }

    let Some(client) = client_port(cluster, member).or_else(|| member.endpoint.clone()) else { return false };
    if let Some(first) = member.known_status() {
        let ask_again = async { cluster.node(&client)?.member_status(cluster.call_deadline()).await };
        return first.leader.is_none() && ask_again.await.is_ok_and(|status| status.leader.is_none());
    }

    // Until a member has had a quorum, only its peer port completes a handshake.
    let Some(peer) = parse_peer_urls(member, &member.member.peer_urls).pop() else { return false };
    cluster.read_certificates(&client).await.is_err_and(|error| error.code() == codes::HANDSHAKE_TIMEOUT)
        && matches!(probe_peer_url(cluster, &peer, false).await, PeerPort::Tls(_) | PeerPort::Plain)
}

#[cfg(test)]
mod tests {
    use etcdsh_observe::fixtures::{TestMemberState, build_member, build_view};
    use rstest::rstest;

    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for ReloadCa {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![ReloadCa { id: MemberId(1), name: "infra1".to_owned(), together: false, completes_quorum: true }]
        }
    }

    /// `&` marks restarts that run together, and `!` a member that has to serve afterwards.
    #[rstest]
    #[case::only_unreachable(&[], &[], "")]
    #[case::one_stopped(&[3], &[], "")]
    #[case::may_serve(&[], &[1, 2, 3], "1 2! 3!")]
    #[case::idle_member_comes_first(&[3], &[1, 2, 3], "3 1! 2!")]
    #[case::down(&[2, 3], &[1, 2, 3], "2&! 3&! 1&!")]
    fn members_restart_together_only_if_the_cluster_is_down(
        #[case] idle: &[u64],
        #[case] locked: &[u64],
        #[case] expected: &str,
    ) {
        let view = build_view((1..=3).map(|id| build_member(id, TestMemberState::Down, false, None, 0)).collect());
        let to_ids = |ids: &[u64]| ids.iter().copied().map(MemberId).collect::<Vec<_>>();
        let steps = CaOutage { idle: to_ids(idle), locked: to_ids(locked), has_peer_links: false }
            .plan_restarts(&view, &to_ids(&[1, 2, 3]));
        let describe = |step: &PlanStep| {
            let ChangeAction::ReloadCa(it) = &step.action else { unreachable!() };
            format!("{}{}{}", it.id.0, "&".repeat(it.together.into()), "!".repeat(it.completes_quorum.into()))
        };
        assert_eq!(steps.iter().map(describe).collect::<Vec<_>>().join(" "), expected);
    }
}
