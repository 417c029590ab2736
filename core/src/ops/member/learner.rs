//! The learner that `member promote` waits for. etcd knows its name only after its first start.

use etcdsh_base::codes;
use etcdsh_base::wait::{WaitStatus, poll_until};
use etcdsh_change::plan::member_hosts::name_unstarted;

use crate::ops::prelude::*;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("no member is named {wanted:?}, but the learner {id} has not started, and so has no name yet")]
#[info(code = "member_not_found", argument = "member")]
#[help("start it with an empty data directory: an etcd that has run before ignores the settings to join")]
struct LearnerHasNoName {
    wanted: String,
    id: MemberId,
}

/// Returns the ID of the unstarted learner that is going to have this name, or else the same selection.
pub(super) async fn resolve_learner(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    wanted: &MemberRef,
) -> Result<MemberRef> {
    let is_name = wanted.0.parse::<MemberId>().is_err() && !wanted.0.contains("://");
    if !is_name || !view.select_member(wanted).is_err_and(|error| error.code() == codes::MEMBER_NOT_FOUND) {
        return Ok(wanted.clone());
    }

    let mut nameless = None;
    for learner in view.learners().filter(|learner| !learner.member.has_started()) {
        match name_unstarted(ctx, view, &learner.member).await? {
            Some(name) if name == wanted.0 => return Ok(MemberRef(learner.member.id.to_string())),
            Some(_) => {}
            None => nameless = Some(learner.member.id),
        }
    }

    match nameless {
        Some(id) => Err(LearnerHasNoName { wanted: wanted.0.clone(), id }.into()),
        None => Ok(wanted.clone()),
    }
}

/// Waits until the learner serves. Whatever else is wrong, or remains so, the plan reports.
pub(super) async fn wait_for_learner(ctx: &CallContext<'_>, wanted: &MemberRef, limit: Duration) -> Result<()> {
    let check = async || {
        let view = observe_members(ctx, ObserveDepth::Reads).await?;
        let is_starting = match resolve_learner(ctx, &view, wanted).await {
            Ok(member) => {
                view.select_member(&member).is_ok_and(|listed| listed.member.is_learner && !listed.is_serving())
            }
            Err(error) => error.code() == codes::MEMBER_NOT_FOUND,
        };

        if is_starting && view.accepts_writes() {
            return Ok(WaitStatus::NotYet(format!("{} does not serve yet", escape_word(&wanted.0))));
        }
        Ok(WaitStatus::Ready(()))
    };

    match poll_until(ctx, "the learner has started", limit, check).await {
        Err(error) if error.code() == codes::WAIT_TIMEOUT => Ok(()),
        waited => waited,
    }
}
