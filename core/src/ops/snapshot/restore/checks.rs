//! What is checked before a restore replaces a cluster: its state, its hosts, and the data on them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::find_url_in_use;
use super::hosts::{RestoreTarget, run_in_parallel};
use super::plan::{Args, RestoreOverride, fill_in_names, list_members};
use crate::change::view::{MemberView, quorum_of, same_urls};
use crate::change::{ClusterView, ObserveDepth, observe_cluster, revision_samples};
use crate::context::CallContext;
use crate::error::{CallInterrupted, Error, ErrorInfo, Result, SendState};
use crate::event::OperationEvent;
use crate::format::schema::ClusterRecords;
use crate::host::{DataOwner, HostProcessState, HostView, HostWork, MemberDriver};
use crate::id::{ClusterId, MemberId, Revision};
use crate::member::Member;
use crate::ops::snapshot::drill;
use crate::profile::Profile;
use crate::rpc::Cluster;
use crate::units::{escape_word, quote_argument};
use crate::version::Version;
use crate::wait::sleep;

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

/// The snapshot that members' data is compared with.
pub(super) struct SnapshotBasis {
    /// The revision of the snapshot.
    pub(super) revision: Revision,
    /// The members of the snapshot.
    pub(super) members: Vec<MemberId>,
    /// The names under which the snapshot's origin is recorded.
    pub(super) origins: Vec<String>,
    /// The number of voters.
    pub(super) voters: usize,
    /// Allows to replace newer data.
    pub(super) is_allowed: bool,
}

impl SnapshotBasis {
    /// A resumed restore was allowed to replace newer data when it began.
    pub(super) fn new(args: &Args, token: &str, revision: Revision, members: &[Member], origins: &[String]) -> Self {
        let is_resumed = args.initial_cluster_token.as_deref() == Some(token);
        let is_allowed =
            args.allow.iter().any(|doubt| matches!(doubt, RestoreOverride::NewerData | RestoreOverride::ClusterServes));
        let voters = members.iter().filter(|member| !member.is_learner).count();
        let members = members.iter().map(|member| member.id).collect();
        SnapshotBasis { revision, members, voters, origins: origins.to_vec(), is_allowed: is_allowed || is_resumed }
    }

    /// Returns the revision above which a member's data is newer; none if its revisions are not comparable. For a cluster that was
    /// restored on this machine, that is its first revision.
    fn revision_for(&self, ctx: &CallContext<'_>, member: MemberId, cluster: ClusterId) -> Option<Revision> {
        let is_own = self.members.contains(&member) || self.origins.contains(&cluster.to_string());
        let restored = || revision_samples::find_first_revision(ctx.caller_dirs(), self.origins.clone(), cluster);
        if is_own { Some(self.revision) } else { restored() }
    }
}

/// Data on a member's disk.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DiskData {
    revision: Revision,
    /// The number of writes that only the WAL has.
    pending: usize,
    member: String,
    /// The revision above which data of this cluster are newer.
    limit: Revision,
    is_stopped: bool,
}

/// Checks that no member that does not respond has newer data on disk than the snapshot. `fresh` marks the members that get new data.
///
/// Newer data on a running member are accepted if too few members have usable data for a quorum: that cluster cannot recover.
///
/// # Errors
/// A member has newer data, and the user does not allow to replace them.
pub(super) async fn check_newer_data(
    ctx: &CallContext<'_>,
    targets: &[RestoreTarget],
    fresh: &[bool],
    old: Option<&ClusterView>,
    basis: &SnapshotBasis,
) -> Result<()> {
    let answers = |name: &str| {
        let member = old.and_then(|old| old.members.iter().find(|member| member.member.name == name));
        member.is_some_and(|member| member.known_status().is_some())
    };
    let keeps = |name: &str| targets.iter().zip(fresh).any(|(target, fresh)| target.spec.name == name && !fresh);
    let (mut usable, mut newer) = (0, Vec::new());
    for host in MemberDriver::list_in_profile(ctx.require_cluster()?.profile(), ctx.caller_dirs())? {
        let name = host.member_name().to_owned();
        if answers(&name) || keeps(&name) {
            usable += usize::from(answers(&name));
            continue;
        }
        match read_disk_data(ctx, &host, basis).await {
            Ok(found) => {
                usable += usize::from(found.is_some());
                newer.extend(found.filter(|data| data.revision > data.limit || data.pending > 0));
            }
            Err(error) => {
                let message =
                    format!("cannot compare the data of {name} with the snapshot: {}", error.to_single_line());
                ctx.send_event(&OperationEvent::Warning { message });
            }
        }
    }
    let may_come_back = newer.iter().any(|data| data.is_stopped) || usable >= quorum_of(basis.voters);
    let Some(DiskData { revision, pending, member, limit, .. }) = newer.into_iter().max() else { return Ok(()) };
    let refusal = RestoreRefusal::NewerData { member, revision, pending, snapshot: limit };
    if may_come_back && !basis.is_allowed {
        return Err(refusal.into());
    }
    ctx.send_event(&OperationEvent::Warning { message: refusal.to_string() });
    Ok(())
}

/// Reads a member's data from its disk; none without data, or if they are not comparable. The WAL is read only if it makes a difference.
async fn read_disk_data(ctx: &CallContext<'_>, host: &MemberDriver, basis: &SnapshotBasis) -> Result<Option<DiskData>> {
    let host_view = host.inspect_member(ctx).await?;
    let DataOwner::Member { member, cluster } = host_view.data else { return Ok(None) };
    let Some(limit) = basis.revision_for(ctx, member, cluster) else { return Ok(None) };
    let stored = host.read_stored_state(ctx).await?;
    let pending =
        if stored.revision == limit { host.count_pending_writes(ctx, stored.applied_index).await? } else { 0 };
    let (member, is_stopped) = (host.member_name().to_owned(), host_view.process == HostProcessState::Stopped);
    Ok(Some(DiskData { revision: stored.revision, pending, member, limit, is_stopped }))
}

/// A restore that is refused before anything changes.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(sent = SendState::Never)]
pub(super) enum RestoreRefusal {
    #[error("cluster {cluster_id} still serves clients; a restore would replace it with older data")]
    #[info(code = "cluster_serves")]
    #[help(
        "all writes since the snapshot would be lost. To recover a single member, run `member replace`. To roll the cluster \
         back anyway, add `--allow cluster_serves`"
    )]
    ClusterServes { cluster_id: ClusterId },
    #[error(
        "the cluster may still serve clients: too few members respond, but {running} of {members} etcd processes are running"
    )]
    #[info(code = "cluster_serves")]
    #[help(
        "run `health` from a machine that reaches all members. If the cluster does not serve, add `--allow cluster_serves`"
    )]
    ClusterMayServe { running: usize, members: usize, source: Error },
    #[error("peer URL {url} is already in use")]
    #[info(code = "member_answers")]
    #[help(
        "stop the old members first: they would connect to the new ones, and clients would reach both clusters. If the URL \
         belongs to a member that is already restored, or not to etcd, add `--allow member_answers`"
    )]
    PeerUrlInUse { url: String },
    #[error("peer URL {url} is still in use by a member that is not part of the new cluster")]
    #[info(code = "member_answers")]
    #[help(
        "stop that member, or include it with `--initial-cluster`. To continue while it runs, add `--allow member_answers`"
    )]
    OldMemberRuns { url: String },
    #[error("the members have data of cluster {cluster_id}, and none of them is in the snapshot")]
    #[info(code = "other_cluster", argument = "file")]
    #[help(
        "check the snapshot and the profile. If this cluster was restored from the snapshot's cluster, or should be replaced by \
         it, add `--allow other_cluster`, and set `--bump-revision` above the revisions that its clients have seen"
    )]
    OtherCluster { cluster_id: ClusterId },
    /// Starting the members would recover more than the snapshot has.
    #[error("{}", describe_newer_data(member, *revision, *pending, *snapshot))]
    #[info(code = "newer_data", argument = "file", member)]
    #[help(
        "start the members with `rolling-restart`: they keep their data, and nothing is lost. To replace the newer data anyway, \
         add `--allow newer_data`"
    )]
    NewerData { member: String, revision: Revision, pending: usize, snapshot: Revision },
    #[error("restored cluster {cluster_id} has already run, and these members lack its data: {lost}")]
    #[info(code = "cluster_has_run")]
    #[help(
        "if these members were restored again, they could outvote the others, and newer writes would be lost. Replace them one \
         at a time with `member replace`; add `--allow data_in_use` where old data exist. If the quorum is permanently lost, \
         restore all members: run the restore without `--initial-cluster-token`"
    )]
    RestoredClusterHasRun { cluster_id: ClusterId, lost: String },
    #[error("snapshot {} is damaged", path.display())]
    #[info(code = "snapshot_unsound", argument = "file")]
    #[help("run `snapshot verify` for details, and use another backup. If there is none, add `--skip-hash-check`")]
    SnapshotDamaged { path: PathBuf },
    #[error("{member} runs etcd {etcd}, which does not start with data of etcd {data}")]
    #[info(code = "invalid_argument", argument = "target_version", member)]
    #[help("add `--target-version {}.{}`, or upgrade the members first", target.major, target.minor)]
    DataTooNew { member: String, etcd: String, data: String, target: Version },
    #[error("the restored cluster will require authentication, and no user is configured to check its health")]
    #[info(code = "unauthenticated")]
    #[help("set the user root in the profile, or pass `--user`. Use the password from the time of the snapshot")]
    NoUser,
    #[error("user {user} does not have the role root in the snapshot, which is needed to compare the restored members")]
    #[info(code = "permission_denied")]
    #[help("set the user root in the profile, or pass `--user`. Use the password from the time of the snapshot")]
    NotRoot { user: String },
    #[error("no host driver is configured for {member}")]
    #[info(code = "no_host", member)]
    #[help(
        "add it to the profile under `hosts`. The `hosts` of a default profile apply to its own endpoints only, so select the \
         profile by name. Or leave the member out with `--initial-cluster`, or create the data dirs with `--data-dirs` and copy \
         them yourself"
    )]
    NoHostDriver { member: String },
    #[error("{member} would get the peer URLs {new_urls}, but its host starts it with {host_urls}")]
    #[info(code = "invalid_argument", argument = "initial_cluster", member)]
    #[help("pass the URLs that the members are started with")]
    PeerUrlsDiffer { member: String, new_urls: String, host_urls: String },
    #[error("{member} has the peer URLs {snapshot_urls} in the snapshot, but {current_urls} in the current cluster")]
    #[info(code = "invalid_argument", argument = "initial_cluster", member)]
    #[help("add `--live` to use the current members, or list them with `--initial-cluster`")]
    PeerUrlsChanged { member: String, snapshot_urls: String, current_urls: String },
    #[error("{} already exists and is not an empty folder", path.display())]
    #[info(code = "file_exists", argument = "data_dirs")]
    #[help("choose a folder that is empty or does not exist")]
    FolderNotEmpty { path: PathBuf },
    #[error("another restore is running on this machine")]
    #[info(code = "restore_in_progress")]
    #[help("wait until it has finished")]
    RestoreInProgress,
}

fn describe_newer_data(member: &str, revision: Revision, pending: usize, snapshot: Revision) -> String {
    let pending = if pending > 0 { format!(" and {pending} later writes in its WAL") } else { String::new() };
    format!("{member} has revision {revision}{pending} on disk, newer than revision {snapshot} of the snapshot")
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the restore did not finish")]
#[info(code = source.code(), member = source.member(), outcome = self.describe_outcome())]
#[help(self.suggest_same_restore())]
pub(super) struct RestoreIncomplete {
    pub(super) token: String,
    /// Paths of the old data that were renamed.
    pub(super) renamed_data: Vec<String>,
    pub(super) source: Error,
}

impl RestoreIncomplete {
    fn suggest_same_restore(&self) -> Option<String> {
        let go_on = format!(
            "run the same restore again with `--initial-cluster-token {}` to resume it",
            quote_argument(&self.token)
        );
        Some(self.source.help().map_or_else(|| go_on.clone(), |help| format!("{help}. Then {go_on}")))
    }

    fn describe_outcome(&self) -> Option<String> {
        let renamed_data = match &*self.renamed_data {
            [] => "in a renamed folder beside it".to_owned(),
            renamed_data => format!("in {}", renamed_data.join(", ")),
        };
        Some(format!(
            "members may be stopped and without data. Do not start them yourself: a member without data could start an empty cluster. No \
             data is lost: the old data is in their original place, or {renamed_data}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::exhaustive::TestMemberState::{self, Cut, Down, Unstarted};
    use crate::change::exhaustive::{build_member, build_view};
    use crate::change::view::MemberFailure;
    use crate::host::HostError;
    use crate::tests::summarize_errors;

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

    #[test]
    fn incomplete_restore_names_the_renamed_data() {
        let renamed_data = vec!["/data/member.aside-1".to_owned(), "/b/member.aside-2".to_owned()];
        let source = || CallInterrupted.into();
        let outcomes = [Vec::new(), renamed_data].map(|renamed_data| {
            RestoreIncomplete { token: String::new(), renamed_data, source: source() }.outcome_text()
        });
        let names_data = |outcome: &String| outcome.contains("/data/member.aside-1, /b/member.aside-2");
        assert_eq!(outcomes.map(|outcome| names_data(&outcome.unwrap())), [false, true]);
    }

    #[test]
    fn refused_and_incomplete_restores_name_their_remedy() {
        let incomplete = |source: Error| -> Error {
            RestoreIncomplete { token: "again".to_owned(), renamed_data: Vec::new(), source }.into()
        };
        let (member, cluster_id) = (|| "infra1".to_owned(), ClusterId(0xc1));
        let (url, other) = (|| "http://10.0.0.1:2380".to_owned(), || "http://10.0.0.2:2380".to_owned());
        let (nine, seven) = (Revision(9), Revision(7));
        let refusals = [
            RestoreRefusal::PeerUrlInUse { url: url() },
            RestoreRefusal::OldMemberRuns { url: url() },
            RestoreRefusal::OtherCluster { cluster_id },
            RestoreRefusal::NewerData { member: member(), revision: nine, pending: 0, snapshot: seven },
            RestoreRefusal::NewerData { member: member(), revision: seven, pending: 2, snapshot: seven },
            RestoreRefusal::RestoredClusterHasRun { cluster_id, lost: "infra1, infra2".to_owned() },
            RestoreRefusal::ClusterServes { cluster_id },
            RestoreRefusal::ClusterMayServe { running: 2, members: 3, source: CallInterrupted.into() },
            RestoreRefusal::SnapshotDamaged { path: "/b.db".into() },
            RestoreRefusal::DataTooNew {
                member: member(),
                etcd: "3.6.16".to_owned(),
                data: "3.7.0".to_owned(),
                target: Version::new(3, 6, 0),
            },
            RestoreRefusal::FolderNotEmpty { path: "/made".into() },
            RestoreRefusal::PeerUrlsDiffer { member: member(), new_urls: url(), host_urls: other() },
            RestoreRefusal::PeerUrlsChanged { member: member(), snapshot_urls: url(), current_urls: other() },
            RestoreRefusal::NoUser,
            RestoreRefusal::NotRoot { user: "user1".to_owned() },
            RestoreRefusal::RestoreInProgress,
        ];
        let mut errors: Vec<Error> = refusals.map(Error::from).into();
        errors.push(HostError::TargetExists { path: "/data/member".to_owned(), place: "root@a".to_owned() }.into());
        errors.push(incomplete(RestoreRefusal::NoHostDriver { member: member() }.into()));
        errors.push(incomplete(CallInterrupted.into()));
        insta::assert_snapshot!(summarize_errors(errors), @"
        member_answers: http://10.0.0.1:2380
          help: `--allow member_answers`
        member_answers: http://10.0.0.1:2380
          help: `--allow member_answers` `--initial-cluster`
        other_cluster (file): c1
          help: `--allow other_cluster` `--bump-revision`
        newer_data (file): 7 9 infra1
          help: `--allow newer_data` `rolling-restart`
        newer_data (file): 2 7 infra1
          help: `--allow newer_data` `rolling-restart`
        cluster_has_run: c1 infra1 infra2
          help: `--allow data_in_use` `--initial-cluster-token` `member replace`
        cluster_serves: c1
          help: `--allow cluster_serves` `member replace`
        cluster_serves: 2 3
          because:
          help: `--allow cluster_serves` `health`
        snapshot_unsound (file): /b.db
          help: `--skip-hash-check` `snapshot verify`
        invalid_argument (target_version): 3.6.16 3.7.0 infra1
          help: `--target-version 3.6`
        file_exists (data_dirs): /made
          help:
        invalid_argument (initial_cluster): http://10.0.0.1:2380 http://10.0.0.2:2380 infra1
          help:
        invalid_argument (initial_cluster): http://10.0.0.1:2380 http://10.0.0.2:2380 infra1
          help: `--initial-cluster` `--live`
        unauthenticated:
          help: `--user`
        permission_denied: user1
          help: `--user`
        restore_in_progress:
          help:
        host_data_dir: /data/member
          help:
        no_host:
          because: infra1
          help: `--data-dirs` `--initial-cluster-token again` `--initial-cluster` `hosts`
        interrupted:
          because:
          help: `--initial-cluster-token again`
        ");
    }
}
