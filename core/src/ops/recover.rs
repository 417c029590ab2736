//! `cluster recover`: diagnoses all members, carries out the plan, and repeats both until nothing is left to do. A
//! start can show that a disk is outdated, and only a running member can be compared with a cluster that was compacted
//! since.

mod arguments;
mod backups;
mod certificates;
mod disk_writes;
pub(crate) mod interrupted;
mod known_history;
mod later_writes;
mod new_cluster;
mod newer_copies;
mod peer_links;
mod report;
mod request;
mod restart_loops;
mod root_password;
mod round;

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::concurrent::join_all;
use etcdsh_change::engine::lock::find_host_holder;
use etcdsh_change::plan::root_password::find_reset_capability;
use etcdsh_change::recovery::planner::KnownState;
use etcdsh_change::{ChangeArgs, ChangeOptions, ChangeReport};
use etcdsh_host::{MemberDriver, StartObstacle};
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::serving_pods::open_unless_serving;
use etcdsh_observe::state::cluster_choice::JoiningMember;
use etcdsh_observe::state::gather::EvidenceDepth;
use itertools::Itertools;

pub use self::arguments::check_source_usable;
use super::prelude::*;

args! {
    pub struct Args() {
        /// Member whose data are kept if members contradict each other. Data that contradict them are archived.
        source: Option<String>,
        /// Members whose hosts are gone for good. They are left out of the cluster, and must never start on their old
        /// data.
        lost: Vec<String>,
        /// Hosts of the profile that are no members, and should join. Their old data are archived.
        rejoin: Vec<String>,
        /// Backup location, snapshot, data directory or archive to restore if it has more than any disk; by default
        /// `backups` of the profile.
        backup: Option<PathBuf>,
        /// Path of the etcd binary on the host with the best copy, if a rebuild cannot find it.
        etcd: Option<String>,
        /// Rebuild the cluster to give root the password of this login, if the old one is lost. A script also needs
        /// the capability auth.
        reset_root_password: bool,
    }
}

pub(crate) struct ClusterRecover;

impl Operation for ClusterRecover {
    const SPEC: OperationSpec = OperationSpec {
        name: "cluster recover",
        summary: "Diagnose a broken cluster, and repair it.",
        details: "The command compares the disks of all members, and chooses the least destructive repair. It starts \
                  members with intact data, and replaces those whose data are missing, outdated, corrupt or different. \
                  If too few voters have usable data, it rebuilds the cluster from the best copy, with new IDs and a \
                  raised revision. It restores a backup only if the backup has more writes than any disk. Old data are \
                  archived, never deleted. It also completes an interrupted replacement whose old member is already \
                  removed.\n\n\
                  If writes would be lost, or a backup has writes that the members lack, the recovery is refused, and \
                  the refusal shows the command for each choice. If a member's problem is the network, its \
                  certificates, its settings or a full disk, the member is left alone, and the result names the \
                  repair.\n\n\
                  The command needs `hosts` in the profile. Without `hosts`, the dry run prints the steps to take on \
                  each host. After an interruption, run the command again or use `change resume`.",
        search: &[
            "repair",
            "heal",
            "fix",
            "broken",
            "disaster",
            "force-new-cluster",
            "corrupt",
            "rebuild",
            "quorum",
            "majority",
            "lost",
            "gone",
            "nodes",
            "writes",
            "split",
            "brain",
            "down",
            "outage",
            "died",
            "dead",
            "root",
            "password",
            "forgot",
        ],
        reads_backup: true,
        runs_after_expiry: true,
        examples: &[
            example!("Show the state of each member and the plan", dry_run = true),
            example!("Recover the cluster"),
            example!("Recover without two members whose hosts are gone", lost = &["infra2", "infra3"]),
            example!("Take back two hosts whose members were removed", rejoin = &["infra2", "infra3"]),
            example!("Keep the data of one member if members contradict each other", source = "infra1"),
        ],
        ..destroys(Capability::Restore)
    };
    type Args = ChangeArgs<Args>;
    type Report = ChangeReport;

    fn find_extra_capability(_dirs: &CallerDirs, args: &Record) -> Option<Capability> {
        find_reset_capability(args)
    }

    async fn run(ctx: &CallContext<'_>, ChangeArgs { args, given, options }: Self::Args) -> Result<ChangeReport> {
        if ctx.replay().is_some() {
            return Err(etcdsh_observe::call::context::NotRecorded(
                "a recording does not contain the members' disks".to_owned(),
            )
            .into());
        }
        if let Err(error) = ctx.require_cluster()?.check_not_expired() {
            return Err(certificates::explain_handshake(ctx, error).await);
        }
        etcdsh_host::statefulset::check_has_replicas(ctx.require_cluster()?.profile())?;

        // A diagnosis would take the members that another change has stopped for a fault.
        if let Some(holder) = Box::pin(find_host_holder(ctx, None)).await {
            if options.dry_run {
                holder.warn_once(ctx, "");
            } else if !options.allow.contains(&RefusalCode::ChangeUnderWay) {
                return Err(holder.refuse(Self::SPEC.name));
            }
        }

        check_some_recoverable(ctx, &args.lost).await.map_err(Error::mark_not_sent)?;

        // No comparison follows a dry run, and a source is chosen because the members differ.
        let compares_first = options.dry_run || args.source.is_some();
        let mut run = RecoveryRun {
            args,
            given,
            options,
            start: Instant::now(),
            done: None,
            has_begun_rebuild: false,
            has_dropped_plan: false,
            has_looked_again: false,
            built: None,
            advice: Vec::new(),
            plans: Vec::new(),
            joining: Vec::new(),
            missing: Vec::new(),
            obstacles: Vec::new(),
            loops: restart_loops::RestartLoops::default(),
            depth: if compares_first { EvidenceDepth::Full } else { EvidenceDepth::BeforeStart },
        };
        loop {
            match Box::pin(run.run_round(ctx)).await {
                Ok(Some(report)) => return Ok(report),
                Ok(None) => {}
                Err(error) => {
                    // Another run would not know what the earlier rounds have done.
                    for line in run.advice.drain(..) {
                        ctx.warn(line);
                    }
                    return Err(error);
                }
            }
        }
    }

    fn build_screen(report: &ChangeReport, _cluster: &str) -> Option<ResultScreen> {
        Some(report.build_screen())
    }
}

struct RecoveryRun {
    args: Args,
    given: Record,
    options: ChangeOptions,
    start: Instant,
    /// The steps of the rounds so far.
    done: Option<ChangeReport>,
    /// True if one of them has set out to build a new cluster.
    has_begun_rebuild: bool,
    /// The cluster that one of them has built.
    built: Option<ClusterId>,
    /// What the operator has to know about those rounds.
    advice: Vec<String>,
    /// The steps that each round has planned, and its error.
    plans: Vec<(Vec<String>, Option<Error>)>,
    /// Those that the last diagnosis has had to match with their hosts.
    joining: Vec<JoiningMember>,
    /// What the cluster has lacked in the last round. The writes of a repair can hide that from the next one.
    missing: Vec<KnownState>,
    /// What has kept a plan from starting a member, by its name. The next one goes on without it.
    obstacles: Vec<(String, StartObstacle)>,
    /// True if the first plan was outdated before it ran.
    has_dropped_plan: bool,
    /// True if it has waited for a member that ran without serving.
    has_looked_again: bool,
    loops: restart_loops::RestartLoops,
    /// How much the next round reads.
    depth: EvidenceDepth,
}

/// Fails only if no member that needs a repair could get one. A plan checks each host that it changes.
async fn check_some_recoverable(ctx: &CallContext<'_>, lost: &[String]) -> Result<()> {
    let mut hosts = MemberDriver::list_in_profile(ctx.require_cluster()?.profile(), ctx.caller_dirs())?;
    hosts.retain(|host| lost.iter().all(|lost| lost != host.member_name()));

    let check = async |host: &MemberDriver| {
        open_unless_serving(ctx, host).await;
        host.check_recoverable(ctx).await
    };
    let results = join_all(hosts.iter().map(check)).await;
    if results.iter().all(Result::is_ok) {
        return Ok(());
    }

    let serving = Box::pin(list_serving_containers(ctx)).await;
    let others = hosts.iter().zip(results).filter(|(host, _)| serving.iter().all(|name| name != host.member_name()));
    let (fit, errors): (Vec<()>, Vec<Error>) = others.map(|(_, result)| result).partition_result();

    // The pods of a StatefulSet have their obstacles in common.
    let is_shared = ctx.require_settings()?.statefulset().is_some();
    errors.into_iter().next().filter(|_| fit.is_empty() || is_shared).map_or(Ok(()), Err)
}

/// Lists the members in containers that serve in a quorum.
async fn list_serving_containers(ctx: &CallContext<'_>) -> Vec<String> {
    let containers = ctx.require_settings().map(etcdsh_host::platform::list_member_containers).unwrap_or_default();
    if containers.is_empty() {
        return Vec::new();
    }

    let Ok(cluster) = ctx.require_cluster() else { return Vec::new() };
    let observed = ctx.run_cancellable(observe_cluster(cluster, ObserveDepth::Reads)).await;
    let view = observed.ok().filter(ClusterView::has_quorum);
    let serving = view.iter().flat_map(|view| &view.members).filter(|member| member.is_serving());
    serving.map(|member| member.member.name.clone()).filter(|name| containers.contains_key(name)).collect()
}
