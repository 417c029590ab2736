//! Adds a member to the member list.

use async_trait::async_trait;
use etcdsh_base::codes;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::id::MemberId;
use etcdsh_base::member::{Member, find_local_only};
use etcdsh_base::units::escape_word;
use etcdsh_base::value::Value;
use etcdsh_base::version::Version;
use etcdsh_host::JoinMethod;
use etcdsh_observe::hosts::find_driver;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::view::{ClusterView, MemberView, quorum_of};
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::actions::start_member::build_start_config;
use crate::actions::{Action, ActionTraits, ServerRejection, check_proposal, has_started, is_connected, predict_after};
use crate::engine::{Executor, RunningStep, StepEffect};
use crate::plan::guard::check_no_version_change;
use crate::report::ChangeReport;

/// The first versions in which a member can be added while another one is down, if a quorum of the new size is
/// connected. Before, every voter must be connected (etcd pull requests 21667 and 21669).
const ADD_NEEDS_ONLY_A_QUORUM: &[Version] = &[Version::new(3, 5, 30), Version::new(3, 6, 11)];
/// The number of learners that a server accepts by default; see `--max-learners`.
pub(crate) const MAX_LEARNERS: usize = 1;
/// The first version with `--max-learners`.
const HAS_MAX_LEARNERS: Version = Version::new(3, 6, 0);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddMember {
    pub name: String,
    pub peer_urls: Vec<String>,
    pub learner: bool,
}

#[async_trait(?Send)]
impl Action for AddMember {
    fn traits(&self) -> ActionTraits {
        let remedy = "repair or remove any voter that is down; then add the member as a learner, start it, and promote it when it has caught up";
        // etcd derives a new member's ID from its peer URLs and the current second. So a member that is added, removed
        // and added again within one second gets the removed ID, which is rejected.
        let temporary_codes = &[codes::MEMBER_NOT_FOUND];
        ActionTraits { quorum_risk: ("adding a voter", Some(remedy)), temporary_codes, ..ActionTraits::MEMBERSHIP }
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        escape_word(&self.name)
    }

    fn find_done_reason(&self, view: &ClusterView) -> Option<String> {
        let member = &view.find_unstarted(&self.peer_urls, self.learner)?.member;
        let kind = if member.is_learner { "learner" } else { "voter" };
        Some(format!("{kind} {} was already added with these peer URLs, but has not started", member.id))
    }

    fn predict(&self, view: &mut ClusterView) {
        // No real ID is so small; the server assigns one. A plan may add several members.
        let id = (0..).map(MemberId).find(|id| view.get(*id).is_none()).unwrap_or(MemberId(0));
        view.members.push(self.build_member(id));
    }

    fn simulate(&self, view: &mut ClusterView) {
        let is_free = |id: &MemberId| view.get(*id).is_none() && view.alarms.iter().all(|alarm| alarm.member_id != *id);
        let id = (0x20..).map(MemberId).find(is_free).unwrap_or(MemberId(0));
        view.members.push(self.build_member(id));
    }

    fn find_added_member(&self, view: &ClusterView) -> Option<MemberId> {
        view.find_unstarted(&self.peer_urls, self.learner).map(|listed| listed.member.id)
    }

    fn affects_members(&self, _view: &ClusterView) -> bool {
        !self.learner
    }

    fn refuse(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        check_no_version_change(view, refusals);
        check_local_urls(view, &predict_after(view, &self.clone().into()), None, refusals);
        check_peer_urls_free(view.members.iter(), &self.peer_urls, refusals);
        check_name_free(view, &self.name, refusals);
        check_peer_url_scheme(view.members.iter(), &self.peer_urls, refusals);
    }

    fn refuse_when_done(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        // The member has no name before its first start, so the given name is checked.
        check_name_free(view, &self.name, refusals);
        // Without a quorum no URL can be corrected, and starting the member may restore the quorum.
        if view.has_quorum() {
            check_local_urls(view, view, None, refusals);
        }
    }

    fn check_accepted(&self, view: &ClusterView) -> Result<(), ServerRejection> {
        let voters = view.voters().count();
        let needed = quorum_of(voters + 1);
        // A cluster of one can always grow, since there is no other voter.
        if !self.learner && voters > 1 && view.voters().filter(has_started).count() < needed {
            return Err(ServerRejection::NotEnoughStarted);
        }

        let connected = view.voters().filter(is_connected).count();
        let by_quorum = view.oldest_version().is_none_or(|version| version.has_backport(ADD_NEEDS_ONLY_A_QUORUM));
        let enough = if by_quorum { voters == 1 || connected >= needed } else { connected == voters };
        if !enough {
            return Err(ServerRejection::UnhealthyCluster);
        }

        if self.learner && view.learners().count() >= MAX_LEARNERS {
            return Err(ServerRejection::TooManyLearners);
        }
        check_urls_free(view.members.iter(), &self.peer_urls)?;
        check_proposal(view)
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let added =
            step.send(async |writer, deadline| writer.add_member(&self.peer_urls, self.learner, deadline).await);
        let (member, _) = added.await.map_err(|source| match source.code() {
            codes::TOO_MANY_LEARNERS => TooManyLearners { source, remedy: suggest_fewer_learners(step.view) }.into(),
            _ => source,
        })?;

        step.added.set(Some(member.id));
        Ok(StepEffect::default())
    }

    async fn confirm(&self, step: &RunningStep<'_>) -> Result<String> {
        step.just_added.set(step.added.get());
        step.wait_until_shown(|view| step.added.get().is_some_and(|id| view.get(id).is_some())).await
    }

    fn finish(&self, run: &Executor<'_>, after: &ClusterView, report: &mut ChangeReport) {
        let start = run.added.get().and_then(|id| build_start_config(&self.name, id, after));
        report.start = start.map(|start| Value::Record(start.to_record()));

        let is_started = run.plan().has_step(|traits| traits.starts_process);
        report.shows_start_settings = report.ok && report.start.is_some() && !is_started;
    }

    fn describe_result(&self, run: &Executor<'_>, report: &ChangeReport) -> Option<String> {
        let settings = report.start.as_ref()?.as_record()?;
        if !report.shows_start_settings {
            return None;
        }

        let format_line =
            |(name, value): (&str, &Value)| Some(format!("{name}={}", shell_words::quote(value.as_text()?)));
        let lines = settings.iter().filter_map(format_line).join("\n");
        let mut text = format!("Start the new member with these settings:\n{lines}");

        let name = etcdsh_base::units::quote_argument(&self.name);
        if let Ok(Some(_)) = find_driver(run.ctx, &self.name) {
            text.push_str(&format!("\nOr run `member start {name}`, which uses its host in the profile."));
        }

        // An earlier call may have added it as a voter.
        let is_listed_as_learner =
            run.added.get().and_then(|id| Some(run.last_view.borrow().get(id)?.member.is_learner));
        if is_listed_as_learner.unwrap_or(self.learner) {
            text.push_str(&format!(
                "\nThe member joins as a learner, which does not vote. Once it runs, run `member promote {name}`."
            ));
        }

        if let Ok(Some(host)) = find_driver(run.ctx, &self.name)
            && host.join_method() == JoinMethod::Wal
            && let Some(id) = run.added.get()
        {
            text.push_str(&format!(
                "\nTo let it join as a voter without changing its settings, run `member replace {id} --name {name} --allow not_a_voter`."
            ));
        }
        Some(text)
    }
}

impl AddMember {
    /// Returns the start settings that the member would get, from the cluster that is predicted after the change.
    pub(crate) fn predict_start(&self, after: &ClusterView) -> Option<Value> {
        let added = after.members.iter().rfind(|listed| listed.member.peer_urls == self.peer_urls)?;
        Some(Value::Record(build_start_config(&self.name, added.member.id, after)?.to_record()))
    }

    fn build_member(&self, id: MemberId) -> MemberView {
        let peer_urls = self.peer_urls.clone();
        let is_learner = self.learner;
        MemberView::unasked(Member { id, name: String::new(), peer_urls, client_urls: Vec::new(), is_learner })
    }
}

fn check_name_free(view: &ClusterView, name: &str, refusals: &mut Vec<StepRefusal>) {
    if let Some(twin) = view.members.iter().find(|listed| !name.is_empty() && listed.member.name == name) {
        let message = format!("the name {name:?} is already used by {}", view.member_label(twin.member.id));
        refusals.push(refusal(RefusalCode::NameInUse, message, "choose another name, or remove the old member first"));
    }
}

pub(super) fn check_peer_urls_free<'a>(
    others: impl Iterator<Item = &'a MemberView>,
    urls: &[String],
    refusals: &mut Vec<StepRefusal>,
) {
    for other in others {
        for url in other.member.peer_urls.iter().filter(|url| urls.contains(url)) {
            let message = format!("peer URL {url} is already used by {}", other.member.display_name());
            let remedy = format!("use another URL, or remove {} first", other.member.display_name());
            refusals.push(refusal(RefusalCode::PeerUrlInUse, message, remedy));
        }
    }
}

/// Checks that all peer URLs use the same scheme. Members with TLS cannot reach members without it, so the new member
/// would never start.
pub(super) fn check_peer_url_scheme<'a>(
    others: impl Iterator<Item = &'a MemberView>,
    urls: &[String],
    refusals: &mut Vec<StepRefusal>,
) {
    let find_scheme = |url: &String| url.split_once("://").map(|(scheme, _)| scheme.to_owned());
    let mut used: Vec<_> = others.flat_map(|other| other.member.peer_urls.iter().filter_map(find_scheme)).collect();
    used.sort();
    used.dedup();
    let [only] = used.as_slice() else { return };

    if let Some(url) = urls.iter().find(|url| find_scheme(url).as_ref() != Some(only)) {
        let message = format!("all other peer URLs use {only}, but {url} does not");
        refusals.push(refusal(
            RefusalCode::PeerSchemeDiffers,
            message,
            format!(
                "use an {only} URL; to change the scheme of all members, see 'From http to https' in docs/guides/https.md"
            ),
        ));
    }
}

/// Checks that members on different hosts can reach each other in the `next` cluster. A new member gets every peer URL
/// in the list, so existing wrong URLs count too, unless one member is `changed`: members change their addresses one at
/// a time.
pub(super) fn check_local_urls(
    view: &ClusterView,
    next: &ClusterView,
    changed: Option<MemberId>,
    refusals: &mut Vec<StepRefusal>,
) {
    let Some(local) = find_local_only(next.members.iter().map(|listed| &listed.member)) else { return };
    if changed.is_some_and(|changed| changed != local.id) {
        return;
    }

    let urls = local.peer_urls.join(", ");
    if changed.is_none()
        && let Some(existing) = view.get(local.id)
    {
        let label = existing.member.display_name();
        let message = format!("{label} has the peer URL {urls}, which members on other hosts cannot reach");
        let remedy = format!(
            "make {label} listen at its host's address, and run `member update {} --peer-urls URL`; \
             docs/guides/members.md has the steps",
            existing.member.command_name()
        );
        refusals.push(refusal(RefusalCode::PeerUrlLocal, message, remedy));
    } else {
        let message =
            format!("{urls} is reachable only from the member's own host, but other members run on other hosts");
        let remedy = "pass `--peer-urls` that the other members can reach";
        refusals.push(refusal(RefusalCode::PeerUrlLocal, message, remedy));
    }
}

pub(super) fn check_urls_free<'a>(
    mut others: impl Iterator<Item = &'a MemberView>,
    urls: &[String],
) -> Result<(), ServerRejection> {
    if others.any(|other| other.member.peer_urls.iter().any(|url| urls.contains(url))) {
        Err(ServerRejection::PeerUrlsExist)
    } else {
        Ok(())
    }
}

/// Returns whether a rejection depends on a setting that servers do not report. Then only a request shows the real
/// response.
pub(crate) fn depends_on_settings(answer: ServerRejection, view: &ClusterView) -> bool {
    answer == ServerRejection::TooManyLearners
        && view.oldest_version().is_some_and(|version| version >= HAS_MAX_LEARNERS)
}

/// Suggests how to make room for another learner.
pub(crate) fn suggest_fewer_learners(view: &ClusterView) -> String {
    let learner = view.learners().min_by_key(|learner| learner.is_serving());
    let name = learner.map_or_else(|| "MEMBER".to_owned(), |listed| listed.member.command_name());
    if learner.is_some_and(MemberView::is_serving) {
        format!("promote the existing learner with `member promote {name}`, or remove it with `member remove {name}`")
    } else if learner.is_some_and(|learner| !learner.member.has_started()) {
        format!(
            "add one member at a time: first start and promote the learner {name}; if it was added by mistake, run \
             `member remove {name}`"
        )
    } else {
        format!("remove the unhealthy learner with `member remove {name}`")
    }
}

/// The server accepts no more learners. Only the server knows its limit, so this error follows the request. It has the
/// code of a refusal before the request.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the cluster already has the maximum number of learners")]
#[info(code = RefusalCode::ServerWouldRefuse.word(), endpoint = source.endpoint(), sent = source.send_state())]
#[help("{remedy}")]
struct TooManyLearners {
    pub(crate) remedy: String,
    pub(crate) source: Error,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::{ActionSamples, VoterEffect};

    impl ActionSamples for AddMember {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            let peer_urls = || vec!["http://10.0.0.77:2380".to_owned()];
            [true, false].map(|learner| AddMember { name: "new".to_owned(), peer_urls: peer_urls(), learner }).to_vec()
        }

        fn voter_effect(&self, _voters: usize) -> VoterEffect {
            if self.learner { VoterEffect::None } else { VoterEffect::AddsUnstarted }
        }
    }
}
