//! Checks of the hosts before a restore changes anything there.

use std::time::Duration;

use futures_util::future::join_all;

use super::error::RestoreRefusal;
use super::hosts::{RestoreTarget, run_in_parallel};
use super::plan::{Args, list_members};
use super::topology::fill_in_names;
use crate::change::ClusterView;
use crate::change::view::{quorum_of, same_urls};
use crate::context::CallContext;
use crate::error::{Error, ErrorInfo, Result, SendState};
use crate::host::{DataOwner, HostView, HostWork, MemberDriver};
use crate::id::{ClusterId, MemberId};
use crate::member::Member;
use crate::ops::snapshot::drill;
use crate::units::escape_word;
use crate::wait::sleep;

/// The time for which a process must run. Processes in a restart loop do not serve.
const STABLE_PERIOD: Duration = Duration::from_secs(3);

/// Returns the members of the snapshot with their names. etcd before 3.5.20 does not save the names of added members, so missing names come
/// from the running cluster, or from the hosts by the member IDs in their data.
pub(super) async fn add_member_names(
    ctx: &CallContext<'_>,
    args: &Args,
    old: Option<&ClusterView>,
    known: &[Member],
) -> Result<Vec<Member>> {
    if known.iter().all(|member| !member.name.is_empty()) {
        return Ok(known.to_vec());
    }
    if let Some(old) = old {
        return Ok(fill_in_names(known, &list_members(old)));
    }
    let hosts = if args.hosts {
        MemberDriver::list_in_profile(ctx.require_cluster()?.profile(), ctx.caller_dirs())?
    } else {
        Vec::new()
    };
    let member = async |host: &MemberDriver| {
        let id = match host.inspect_member(ctx).await {
            Ok(HostView { data: DataOwner::Member { member, .. }, .. }) => member,
            _ => MemberId(0),
        };
        let (name, peer_urls) = (host.member_name().to_owned(), host.peer_urls().unwrap_or_default());
        Member { id, name, peer_urls, client_urls: Vec::new(), is_learner: false }
    };
    Ok(fill_in_names(known, &join_all(hosts.iter().map(member)).await))
}

/// Returns the members of the cluster to replace. If none responds, these are the members in the snapshot, unless the new cluster shares no
/// peer URL with them: then it is a copy, and replaces none.
pub(super) fn list_replaced_members(
    old: Option<&ClusterView>,
    snapshot: &[Member],
    targets: &[RestoreTarget],
) -> Vec<Member> {
    let shares = |member: &Member| {
        targets.iter().flat_map(|target| &target.peer_urls).any(|url| member.peer_urls.iter().any(|known| known == url))
    };
    match old {
        Some(view) => list_members(view),
        None if snapshot.iter().any(shares) => snapshot.to_vec(),
        None => Vec::new(),
    }
}

/// Reads the state of all hosts, and checks that each belongs to its member.
pub(super) async fn inspect_hosts(
    ctx: &CallContext<'_>,
    targets: &[RestoreTarget],
    known: &[Member],
) -> Result<Vec<HostView>> {
    for (at, target) in targets.iter().enumerate() {
        let (host, member) = (target.require_host()?, || target.spec.name.clone());
        if let Some(known) = host.peer_urls().filter(|urls| !same_urls(urls, &target.peer_urls)) {
            let new_urls = target.peer_urls.join(", ");
            return Err(
                RestoreRefusal::PeerUrlsDiffer { member: member(), new_urls, host_urls: known.join(", ") }.into()
            );
        }
        let site = |host: &MemberDriver| (host.machine_name(), host.data_dir());
        let is_same = |other: &&RestoreTarget| other.host.as_ref().map(site) == Some(site(host));
        if let Some(other) = targets.iter().take(at).find(is_same) {
            let (place, data_dir) = site(host);
            return Err(HostMismatch::SharedDataDir {
                member: member(),
                other: other.spec.name.clone(),
                data_dir,
                place,
            }
            .into());
        }
    }
    let known = known.iter().map(|member| (member.id, &*member.name));
    let known: Vec<_> = known.chain(targets.iter().map(|target| (target.member, &*target.spec.name))).collect();
    run_in_parallel(targets.iter(), async |target| {
        let host = target.require_host()?;
        let view = host.inspect_member(ctx).await.map_err(|error| match error.code() {
            "host_unreachable" => {
                error.with_help("if that machine is permanently lost, list the other members with `--initial-cluster`")
            }
            _ => error,
        })?;
        let process_name = host.configured_name(ctx).await?;
        check_host_identity(&target.spec.name, &view.data, process_name.as_deref(), &known)?;
        Ok(view)
    })
    .await
}

/// Checks that a host belongs to its member. The name of its process decides if it is a member's name, otherwise the data do.
fn check_host_identity(
    name: &str,
    data: &DataOwner,
    called: Option<&str>,
    known: &[(MemberId, &str)],
) -> Result<(), HostMismatch> {
    let member = || name.to_owned();
    if let Some(called) = called.filter(|called| known.iter().any(|(_, known)| known == called)) {
        return if called == name {
            Ok(())
        } else {
            Err(HostMismatch::OtherProcess { member: member(), called: called.to_owned() })
        };
    }
    let DataOwner::Member { member: owner, .. } = data else { return Ok(()) };
    let names = || known.iter().filter(|(id, name)| id == owner && !name.is_empty()).map(|(_, name)| *name);
    match names().next() {
        Some(owner) if names().all(|known| known != name) => {
            Err(HostMismatch::OtherData { member: member(), owner: owner.to_owned() })
        }
        _ => Ok(()),
    }
}

/// Checks that too few old members run for a quorum. The old cluster did not respond, but could serve clients that reach it.
pub(super) async fn check_no_quorum_running(
    ctx: &CallContext<'_>,
    targets: &[RestoreTarget],
    fresh: &[bool],
    old: Option<&ClusterView>,
    snapshot: &[Member],
    source: Error,
) -> Result<()> {
    let hosts = MemberDriver::list_in_profile(ctx.require_cluster()?.profile(), ctx.caller_dirs())?;
    let read_process_ids = async || {
        run_in_parallel(hosts.iter(), async |host| {
            let target = targets.iter().zip(fresh).find(|(target, _)| target.spec.name == host.member_name());
            match target {
                // This member is already restored.
                Some((_, false)) => Ok(None),
                Some((_, true)) => host.process_id(ctx).await,
                // This member is not restored, perhaps because its machine is lost.
                None => Ok(host.process_id(ctx).await.unwrap_or_default()),
            }
        })
        .await
    };
    let before = read_process_ids().await?;
    ctx.run_cancellable(async {
        sleep(STABLE_PERIOD).await;
        Ok(())
    })
    .await?;
    let after = read_process_ids().await?;
    let running = before.iter().zip(&after).filter(|(before, after)| before.is_some() && before == after).count();
    let members = count_old_voters(old, snapshot, hosts.len());
    if running >= quorum_of(members) {
        Err(RestoreRefusal::ClusterMayServe { running, members, source }.into())
    } else {
        Ok(())
    }
}

/// Returns the number of voters of the old cluster. If none responds, it is estimated from the snapshot, and limited to the number of
/// hosts: members may have been removed since, and etcd 3.4 keeps members from before a restore.
fn count_old_voters(old: Option<&ClusterView>, snapshot: &[Member], hosts: usize) -> usize {
    match (old, snapshot.iter().filter(|member| !member.is_learner).count()) {
        (Some(old), _) => old.voters().count(),
        (None, 0) => hosts,
        (None, voters) => voters.min(hosts),
    }
}

/// Returns the IDs of all clusters with data on the hosts. Clusters that are down are known only from there.
pub(super) fn list_clusters_on_disk(views: &[HostView]) -> Vec<ClusterId> {
    let cluster = |view: &HostView| match view.data {
        DataOwner::Member { cluster, .. } => Some(cluster),
        DataOwner::None | DataOwner::Unknown(_) => None,
    };
    views.iter().filter_map(cluster).collect()
}

/// Checks that the data to replace come from the snapshot's cluster, as far as the member IDs show.
pub(super) fn check_same_cluster(
    views: &[HostView],
    fresh: &[bool],
    is_related: &dyn Fn(MemberId, ClusterId) -> bool,
) -> Result<(), RestoreRefusal> {
    let replaced = views.iter().zip(fresh).filter(|(_, fresh)| **fresh).filter_map(|(view, _)| match view.data {
        DataOwner::Member { member, cluster } => Some((member, cluster)),
        DataOwner::None | DataOwner::Unknown(_) => None,
    });
    let (related, unrelated): (Vec<_>, Vec<_>) = replaced.partition(|(member, cluster)| is_related(*member, *cluster));
    match unrelated.first() {
        Some((_, cluster_id)) if related.is_empty() => Err(RestoreRefusal::OtherCluster { cluster_id: *cluster_id }),
        _ => Ok(()),
    }
}

/// Checks that a host can take the data, and that its etcd version can read them.
pub(super) async fn check_host_can_restore(
    ctx: &CallContext<'_>,
    target: &RestoreTarget,
    data: &str,
    size: u64,
) -> Result<()> {
    let host = target.require_host()?;
    host.check_unit_loaded(ctx).await?;
    host.check_profile_dirs(ctx).await?;
    host.check_can_receive_data(ctx, size).await?;
    host.rehearse_work(ctx, HostWork::Restore).await?;
    let Some(etcd) = host.etcd_version(ctx).await?.or_else(|| target.etcd.clone()) else { return Ok(()) };
    match drill::find_target_version(&etcd, data) {
        Some(version) => {
            let (member, etcd, data) = (target.spec.name.clone(), escape_word(&etcd), escape_word(data));
            Err(RestoreRefusal::DataTooNew { member, etcd, data, target: version }.into())
        }
        None => Ok(()),
    }
}

/// A host in the profile that does not belong to its member.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "data_in_use", member, sent = SendState::Never)]
enum HostMismatch {
    #[error("{member} and {other} have the same data dir, {data_dir} on {place}")]
    #[help("correct `hosts` in the profile: each member needs its own data dir")]
    SharedDataDir { member: String, other: String, data_dir: String, place: String },
    #[error("the etcd process on the host of {member} has the name {called}")]
    #[help(
        "check the host and folders of each member in the profile. If they are right, and this machine should become {member}, \
         change the name of its etcd process first"
    )]
    OtherProcess { member: String, called: String },
    #[error("the data on the host of {member} belong to {owner}")]
    #[help(
        "check the host and folders of each member in the profile. If they are right, and this machine should become {member}, \
         change the name of its etcd process first"
    )]
    OtherData { member: String, owner: String },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_belongs_to_member_by_process_name_or_data() {
        let known =
            [(MemberId(1), "a"), (MemberId(2), "b"), (MemberId(3), ""), (MemberId(4), "old"), (MemberId(4), "a")];
        let of = |id| DataOwner::Member { member: MemberId(id), cluster: ClusterId(0xc) };
        let is_own = |data: &DataOwner, called| check_host_identity("a", data, called, &known);
        // Data of former members may be replaced, and unknown process names are ignored.
        for (data, called) in [
            (of(2), Some("a")),
            (of(1), None),
            (of(3), None),
            (of(4), None),
            (of(9), None),
            (of(1), Some("default")),
            (DataOwner::None, None),
            (DataOwner::Unknown(String::new()), Some("default")),
        ] {
            assert!(is_own(&data, called).is_ok(), "{data:?} {called:?}");
        }
        let shared = || {
            let (member, other) = ("a".to_owned(), "b".to_owned());
            HostMismatch::SharedDataDir { member, other, data_dir: "/data".to_owned(), place: "root@a".to_owned() }
        };
        let wrong =
            [is_own(&of(1), Some("b")), is_own(&DataOwner::None, Some("b")), is_own(&of(2), None), Err(shared())];
        let wrong = wrong.map(Result::unwrap_err);
        let is_expected = matches!(
            &wrong,
            [
                HostMismatch::OtherProcess { called: first, .. },
                HostMismatch::OtherProcess { called: second, .. },
                HostMismatch::OtherData { owner, .. },
                HostMismatch::SharedDataDir { .. },
            ] if [first, second, owner].iter().all(|other| *other == "b")
        );
        assert!(is_expected, "{wrong:?}");
        for error in wrong {
            assert_eq!((error.code(), error.member().as_deref()), ("data_in_use", Some("a")));
            assert!(error.help().is_some(), "{error}");
        }
    }

    #[test]
    fn old_voters_come_from_the_snapshot_limited_by_hosts() {
        let member = |id, is_learner| Member {
            id: MemberId(id),
            name: String::new(),
            peer_urls: Vec::new(),
            client_urls: Vec::new(),
            is_learner,
        };
        let three = [member(1, false), member(2, false), member(3, false), member(4, true)];
        let gone = |snapshot: &[Member], hosts| count_old_voters(None, snapshot, hosts);
        assert_eq!([gone(&three, 1), gone(&three, 3), gone(&three, 5), gone(&[], 2)], [1, 3, 3, 2]);
    }
}
