//! The cluster to replace: its state, and the checks before it is replaced.

use std::sync::Arc;

use super::error::RestoreRefusal;
use super::find_url_in_use;
use super::hosts::RestoreTarget;
use super::plan::{Args, RestoreOverride};
use crate::change::view::{MemberView, same_urls};
use crate::change::{ClusterView, ObserveDepth, observe_cluster};
use crate::context::CallContext;
use crate::error::{CallInterrupted, Error, Result};
use crate::format::schema::ClusterRecords;
use crate::member::Member;
use crate::profile::Profile;
use crate::rpc::Cluster;

/// Returns the state of the cluster to replace, for `--live` and `--hosts`. It is none if no member responds. The error is set if too few
/// members respond to know that the cluster does not serve.
pub(super) async fn observe_old_cluster(
    ctx: &CallContext<'_>,
    args: &Args,
) -> Result<(Option<ClusterView>, Option<Error>)> {
    if !args.live && !args.hosts {
        return Ok((None, None));
    }
    let mut cluster = Arc::clone(ctx.require_cluster()?);
    // A cached auth token of a previous cluster would delay the members' answers.
    cluster.drop_token();
    if args.hosts && args.initial_cluster_token.is_some() {
        cluster = connect_any_cluster(ctx)?;
    }
    let observed = ctx.run_cancellable(observe_cluster(&cluster, ObserveDepth::Reads)).await;
    match observed {
        Ok(view) => {
            // With a token, this may be the new cluster of an interrupted restore.
            if args.hosts && args.initial_cluster_token.is_none() {
                check_replaceable(&view, args)?;
            }
            let reason = find_silent_quorum(&view);
            Ok((Some(view), reason))
        }
        Err(error) if args.live || error.code() == CallInterrupted::CODE => Err(error),
        Err(error) => Ok((None, Some(error))),
    }
}

/// Connects without checking the cluster id: the profile may have the old cluster's ID.
pub(super) fn connect_any_cluster(ctx: &CallContext<'_>) -> Result<Arc<Cluster>> {
    let profile = ctx.require_cluster()?.profile().clone();
    let cluster = Cluster::new(Profile { cluster_id: None, ..profile })?;
    cluster.remember_in(&ctx.caller_dirs().state);
    Ok(Arc::new(cluster))
}

/// Checks that the cluster has lost its quorum, or that the user allows to replace it. One voter that serves a linearizable read proves a
/// quorum, even if the other members cannot be reached from here.
pub(super) fn check_replaceable(old: &ClusterView, args: &Args) -> Result<(), RestoreRefusal> {
    if old.healthy_voters() > 0 && !args.allow.contains(&RestoreOverride::ClusterServes) {
        return Err(RestoreRefusal::ClusterServes { cluster_id: old.cluster_id });
    }
    Ok(())
}

/// Checks that members with the same name have the same peer URLs as in the snapshot. Otherwise the other members would use outdated URLs.
pub(super) fn check_peer_urls_unchanged(old: &ClusterView, targets: &[RestoreTarget]) -> Result<(), RestoreRefusal> {
    for target in targets {
        let known = old.members.iter().map(|member| &member.member).find(|member| member.name == target.spec.name);
        if let Some(known) = known.filter(|known| !same_urls(&known.peer_urls, &target.peer_urls)) {
            let (member, snapshot_urls) = (known.name.clone(), target.peer_urls.join(", "));
            return Err(RestoreRefusal::PeerUrlsChanged {
                member,
                snapshot_urls,
                current_urls: known.peer_urls.join(", "),
            });
        }
    }
    Ok(())
}

/// Returns an error if the voters with unknown state could be a quorum, so that the cluster may still serve other clients.
fn find_silent_quorum(old: &ClusterView) -> Option<Error> {
    // etcd 3.4 returns its status without authentication, but not reads.
    let is_known =
        |m: &&MemberView| m.known_status().is_some() && m.first_failure().is_none_or(|f| f.code != "unauthenticated");
    let mut silent = old.voters().filter(|m| m.member.has_started() && !is_known(m));
    let first = silent.next()?.first_failure()?.clone();
    (silent.count() + 1 >= old.quorum_size()).then(|| first.into())
}

/// Returns the etcd version of a member that responded.
pub(super) fn find_etcd_version(old: &ClusterView, name: &str) -> Option<String> {
    let member = old.members.iter().find(|member| member.member.name == name)?;
    Some(member.known_status()?.version.clone())
}

/// Checks that the configured user can log in to the restored cluster and compare its members. Authentication is enabled there if it was
/// in the snapshot.
pub(super) fn check_login(ctx: &CallContext<'_>, records: &ClusterRecords) -> Result<()> {
    let profile = ctx.require_cluster()?.profile();
    let is_root = |name: &str| {
        let user = records.users.iter().find(|user| user.name == name);
        user.is_some_and(|user| user.roles.iter().any(|role| role == "root"))
    };
    match &profile.user {
        _ if records.auth_enabled != Some(true) => Ok(()),
        Some(user) if !is_root(&user.name) => Err(RestoreRefusal::NotRoot { user: user.name.clone() }.into()),
        None if profile.tls.cert.is_none() && profile.token.is_none() => Err(RestoreRefusal::NoUser.into()),
        _ => Ok(()),
    }
}

/// Checks that no old member still runs that is not part of the new cluster.
pub(super) async fn check_old_members_stopped(old: &[Member], targets: &[RestoreTarget]) -> Result<()> {
    let ours: Vec<&String> = targets.iter().flat_map(|target| &target.peer_urls).collect();
    let urls = old.iter().flat_map(|member| &member.peer_urls).filter(|url| !ours.contains(url));
    match find_url_in_use(urls.cloned()).await {
        Some(url) => Err(RestoreRefusal::OldMemberRuns { url }.into()),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::exhaustive::TestMemberState::{self, Cut, Down, Unstarted};
    use crate::change::exhaustive::{build_member, build_view};
    use crate::change::view::MemberFailure;

    fn view(states: [TestMemberState; 3]) -> ClusterView {
        let members = (1..).zip(states).map(|(id, state)| build_member(id, state, false, None, 0)).collect();
        ClusterView { confirmed: false, ..build_view(members) }
    }

    #[test]
    fn silent_quorum_may_still_serve() {
        let states = [[Cut, Down, Down], [Cut, Cut, Down], [Cut, Cut, Cut], [Cut, Unstarted, Down]];
        assert_eq!(states.map(|states| find_silent_quorum(&view(states)).is_some()), [true, false, false, false]);
        // A refused login says nothing about the quorum.
        let mut refused_view = view([Cut, Cut, Cut]);
        for member in &mut refused_view.members {
            let refused = Some(Err(MemberFailure::without_request("unauthenticated", "user name is empty")));
            (member.serializable, member.linearizable) = (refused.clone(), refused);
        }
        assert_eq!(find_silent_quorum(&refused_view).map(|error| error.code()), Some("unauthenticated"));
    }
}
