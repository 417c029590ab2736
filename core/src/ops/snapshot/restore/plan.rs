//! `snapshot restore plan`: restores a whole cluster from one snapshot.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Instant;

use super::bump::RevisionBump;
use super::error::RestoreRefusal;
use super::host_checks::{add_member_names, list_replaced_members};
use super::hosts::{self, HostRestoreOptions, RestoreTarget};
use super::newer_data::SnapshotBasis;
use super::report::{self, RestoreState, build_member_row};
use super::staging::RestoreSource;
use super::token::TokenInputs;
use super::{find_url_in_use, generate_token, lineage, old_cluster, parse_initial_cluster, topology};
use crate::event::OperationEvent;
use crate::format::check::{FileCheckReport, check_file};
use crate::host::MemberDriver;
use crate::id::{ClusterId, MemberId, Revision};
use crate::offline;
use crate::ops::prelude::*;
use crate::ops::snapshot::drill::{ClusterCheck, check_wait};
use crate::restore::{self, KeptAlarms, NewCluster, RestoreSpec};
use crate::units::ElapsedTime;
use crate::value::{Value, to_value};
use crate::version::VersionSpec;

choice! {
    /// Checks of `snapshot restore plan` that the user can override.
    pub enum RestoreOverride {
        /// A peer URL is in use.
        MemberAnswers = "member_answers",
        /// The cluster to replace still serves clients.
        ClusterServes = "cluster_serves",
        /// The hosts have data of another cluster than the snapshot.
        OtherCluster = "other_cluster",
        /// Members that do not respond have newer data on disk than the snapshot.
        NewerData = "newer_data",
    }
}

args! {
    /// Parameters of `snapshot restore plan`.
    pub struct Args(
        /// The snapshot. The database of a stopped member works too, with `--skip-hash-check`.
        file: PathBuf,
    ) {
        /// Name and peer URL of every member, as NAME=URL; the members in the snapshot by default.
        initial_cluster: Vec<String>,
        /// Use the members of the running cluster instead of those in the snapshot.
        live: bool,
        /// Cluster token; random by default. To resume a restore, pass the token it printed. On the members' machines, another value becomes the
        /// prefix of a random token.
        initial_cluster_token: Option<String>,
        /// Raise the revision by this number; the recommended number by default, 0 to keep the revision.
        bump_revision: Option<i64>,
        /// The etcd version that will use the data, such as 3.6; the snapshot's version by default.
        target_version: Option<VersionSpec>,
        /// Defragment the databases while copying them, which takes longer.
        rewrite: bool,
        /// Remove all alarms.
        scrub_alarms: bool,
        /// Disable authentication, for a cluster whose root password is lost. Users and roles stay.
        scrub_auth: bool,
        /// Accept a file with a missing or wrong SHA-256, and check its pages instead.
        skip_hash_check: bool,
        /// Timeout of each step on a member's machine, and until all members serve.
        wait: ElapsedTime = "2min",
        /// Checks to override: member_answers, cluster_serves, other_cluster, newer_data.
        allow: Vec<RestoreOverride>,
        /// Run all checks, but change nothing.
        dry_run: bool,
        // These two stay last: `restore cluster` has all others.
        /// Create the data dirs in this folder, each as NAME.etcd. It must be empty or not exist.
        data_dirs: Option<PathBuf>,
        /// Restore on the members' machines, with the host drivers in the profile: stop all members, rename the old data dirs, install the
        /// new ones, start all members, and compare them.
        hosts: bool,
    }
}

record! {
    /// A member of the new cluster, and how to restore it.
    pub struct PlannedMember {
        /// Its name.
        name: String,
        /// The outcome: made, restored, or already if an earlier run restored it; null for a plan.
        outcome: Option<String>,
        /// The host driver that stops and starts it; null if the profile has none.
        host: Option<String>,
        /// Its data dir: the one created, or the one that the command creates.
        data_dir: String,
        /// The new path of its old data dir.
        data_dir_aside: Option<String>,
        /// The command that restores this member alone: etcdutl 3.5.10 or later, or etcdsh for options that etcdutl lacks.
        command: String,
        /// Its peer URLs.
        #[role(Detail)]
        peer_urls: Vec<String>,
        /// Its ID, in hex.
        #[role(Detail)]
        member_id: MemberId,
        /// Environment variables for etcd. etcd ignores them if it has data already.
        #[role(Detail)]
        start: Value,
    }
}

record! {
    /// The plan or the result of a cluster restore.
    pub struct RestorePlan {
        /// True if the restore was carried out; false for a plan.
        executed: bool,
        /// True if no check failed; null without checks.
        #[role(Verdict)]
        ok: Option<bool>,
        /// The snapshot.
        path: String,
        /// The new cluster's ID, in hex.
        cluster_id: ClusterId,
        /// The cluster token.
        token: String,
        /// The revision of the snapshot.
        snapshot_revision: Revision,
        /// The revision after the restore.
        revision: Revision,
        /// The number by which the revision is raised. Older revisions are then marked as compacted.
        bump_revision: i64,
        /// The recommended number.
        #[role(Detail)]
        recommended_bump: i64,
        /// The reason for that number.
        #[serde(serialize_with = "crate::value::serialize_message")]
        reason: String,
        /// The members.
        members: Vec<PlannedMember>,
        /// Checks of the restored cluster.
        checks: Vec<ClusterCheck>,
        /// Recommendations.
        #[serde(serialize_with = "crate::value::serialize_message")]
        advice: Vec<String>,
        /// The duration.
        took: ElapsedTime,
    }
}

pub struct SnapshotRestorePlan;

impl Operation for SnapshotRestorePlan {
    const CARD: OperationCard = OperationCard {
        name: "snapshot restore plan",
        summary: "Restore a whole cluster from a snapshot.",
        details: "Without `--data-dirs` and `--hosts` nothing is changed: the result lists the members, and the command to run on each \
                  machine. The snapshot is checked like in `snapshot verify`, and must not be damaged. The revision is raised above all \
                  revisions that clients may have seen, and older ones are marked as compacted, so that Kubernetes and other watchers \
                  resync. With `--hosts`, members are stopped only after all data dirs are created on this machine. A cluster that still \
                  serves clients, or newer data of members that do not respond, are replaced only if you allow it. Old data dirs are \
                  renamed, never deleted. To resume an interrupted restore, run it again with its token: members that are already \
                  restored keep their data.",
        search: &["etcdutl", "recover", "disaster", "quorum loss", "backup", "cluster"],
        target: OperationTarget::ClusterIf(&["live", "hosts"]),
        examples: &[
            example!("Show how to restore the cluster of a snapshot", file = "backup.db"),
            example!(
                "Create the data dirs of three new members",
                file = "backup.db",
                initial_cluster =
                    &["infra1=https://10.0.0.1:2380", "infra2=https://10.0.0.2:2380", "infra3=https://10.0.0.3:2380",],
                data_dirs = "restored"
            ),
            example!(
                "Restore a cluster that has lost its quorum, on all its machines",
                file = "backup.db",
                hosts = true
            ),
        ],
        ..changes(Capability::Restore)
    };
    type Args = Args;
    type Report = RestorePlan;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<RestorePlan> {
        let refusal = match Box::pin(Self::restore(ctx, args.clone())).await {
            Err(error) if args.dry_run && is_refusal(&error) => error,
            done => return done,
        };
        let plan = Box::pin(Self::restore(ctx, Args { hosts: false, data_dirs: None, ..args })).await;
        // The advice is for a restore by hand.
        let plan =
            plan.ok().and_then(|plan| to_value(&RestorePlan { ok: Some(false), advice: Vec::new(), ..plan }).ok());
        Err(refusal.with_refused_plan(plan))
    }
}

/// Returns true if a check has objected, and false if it could not be made.
fn is_refusal(error: &crate::Error) -> bool {
    RestoreOverride::ALL.iter().any(|check| check.word() == error.code())
        || matches!(error.code(), "no_host" | "cluster_has_run" | "disk_full" | "file_exists")
}

impl SnapshotRestorePlan {
    async fn restore(ctx: &CallContext<'_>, args: Args) -> Result<RestorePlan> {
        let start = Instant::now();
        check_arguments(&args)?;
        let given_bump = super::parse_bump(args.bump_revision)?;
        let named_members = parse_initial_cluster(&args.initial_cluster)?;
        let (old, unknown_state) = old_cluster::observe_old_cluster(ctx, &args).await?;
        let checked = check_snapshot(ctx, &args).await?;
        offline::warn_of_unapplied(ctx, &args.file).await;
        let database = offline::find_database(&args.file)?;
        let (snapshot, mut bump) = lineage::recommend_for_snapshot(ctx, &args, &checked, old.as_ref())?;
        let sha256 = checked.figures.as_ref().map_or("", |figures| &figures.sha256);
        let (by, token) = choose_bump_and_token(&args, given_bump, &mut bump, sha256);
        let initial_cluster = match &old {
            _ if !named_members.is_empty() => named_members,
            Some(old) if args.live => topology::list_voter_urls(&list_members(old), "the cluster")?,
            _ => {
                let members = add_member_names(ctx, &args, old.as_ref(), &checked.records.members).await?;
                topology::list_voter_urls(&members, "the snapshot")?
            }
        };
        let specs = build_specs(ctx, &args, &initial_cluster, &token, by)?;
        let (cluster_id, mut targets) = build_targets(ctx, specs, old.as_ref())?;
        if let Some(old) = old.as_ref().filter(|old| args.hosts && old.cluster_id != cluster_id) {
            old_cluster::check_replaceable(old, &args)?;
            if args.initial_cluster.is_empty() {
                old_cluster::check_peer_urls_unchanged(old, &targets)?;
            }
        }
        if args.data_dirs.is_some() && !args.allow.contains(&RestoreOverride::MemberAnswers) {
            check_peer_urls_free(&targets).await?;
        }
        let revision = Revision(if by > 0 { restore::raise_revision(snapshot.0, by)? } else { snapshot.0 });
        let size = checked.figures.as_ref().map_or(0, |figures| figures.size);
        let origins = lineage::list_origin_names(&args.file, sha256);
        let record_restore = |found: &[ClusterId]| {
            let replaced = old.iter().map(|view| view.cluster_id).chain(found.iter().copied());
            lineage::record_restore(
                ctx,
                origins.iter().cloned().chain(replaced.map(|id| id.to_string())),
                cluster_id,
                revision,
            )
        };
        let (source, mut checks) = (RestoreSource { file: &args.file, sha256 }, Vec::new());
        if let Some(folder) = &args.data_dirs {
            hosts::create_data_dirs(ctx, source, &mut targets, folder, size, args.dry_run).await?;
            if let Some(Err(error)) = (!args.dry_run).then(|| record_restore(&[])) {
                ctx.send_event(&lineage::warn_not_recorded(&error));
            }
        } else if args.hosts {
            old_cluster::check_login(ctx, &checked.records)?;
            check_wait(args.wait)?;
            let answers_allowed = args.allow.contains(&RestoreOverride::MemberAnswers);
            if !answers_allowed {
                old_cluster::check_old_members_stopped(
                    &list_replaced_members(old.as_ref(), &checked.records.members, &targets),
                    &targets,
                )
                .await?;
            }
            if let Some(newer) =
                old.as_ref().filter(|_| !args.dry_run).and_then(|old| report::describe_newer_data(&checked, old))
            {
                ctx.send_event(&OperationEvent::Warning { message: newer });
            }
            let unknown_state = unknown_state.filter(|_| !args.allow.contains(&RestoreOverride::ClusterServes));
            let target = args.target_version.map(|target| target.cluster_version().to_string());
            let data = target.as_deref().unwrap_or_else(|| checked.records.applied.detect_storage_version());
            let (patience, dry_run) = (args.wait.to_duration(), args.dry_run);
            let basis = SnapshotBasis::new(&args, &token, snapshot, &checked.records.members, &origins);
            let is_related = lineage::is_related(ctx, &args, origins.clone(), &checked.records.members);
            let options = HostRestoreOptions {
                patience,
                answers_allowed,
                unknown_state,
                old: old.as_ref(),
                snapshot: &checked.records.members,
                data,
                size,
                dry_run,
                check_replaceable: &|view| old_cluster::check_replaceable(view, &args),
                is_related: &is_related,
                basis: &basis,
                record_restore: &record_restore,
            };
            checks = hosts::restore_on_hosts(ctx, source, &mut targets, revision, options).await?;
        }
        let state =
            RestoreState { by, bump: &bump, old: old.as_ref(), checks: &checks, scrub_alarms: args.scrub_alarms };
        let mut advice = report::list_advice(&checked, &targets, &state);
        advice.extend(report::recommend_same_token(&args, &token));
        advice.extend(ctx.cluster.as_ref().and_then(|old| report::recommend_cluster_id(old.profile(), cluster_id)));
        Ok(RestorePlan {
            executed: (args.hosts || args.data_dirs.is_some()) && !args.dry_run,
            ok: (!checks.is_empty()).then(|| checks.iter().all(|check| check.ok != Some(false))),
            path: args.file.to_string_lossy().into_owned(),
            cluster_id,
            token,
            snapshot_revision: snapshot,
            revision,
            bump_revision: i64::try_from(by).unwrap_or(i64::MAX),
            recommended_bump: i64::try_from(bump.by).unwrap_or(i64::MAX),
            advice,
            reason: bump.reason,
            members: targets.into_iter().map(|target| build_member_row(target, &database, &checked.span)).collect(),
            checks,
            took: start.elapsed().into(),
        })
    }
}

/// Reads and checks the snapshot.
async fn check_snapshot(ctx: &CallContext<'_>, args: &Args) -> Result<FileCheckReport> {
    let (skip, scrub_auth) = (args.skip_hash_check, args.scrub_auth);
    offline::create_from_file(ctx, "file", &args.file, move |image| {
        restore::check_has_hash(image, skip)?;
        let mut checked = check_file(image)?;
        checked.records.auth_enabled.take_if(|_| scrub_auth);
        Ok(checked)
    })
    .await
}

/// Checks that the arguments do not contradict each other.
fn check_arguments(args: &Args) -> Result<(), BadArgument> {
    if args.hosts && args.data_dirs.is_some() {
        let help = "use one of them: with `--hosts`, the data dirs are created in a temporary folder";
        return Err(BadArgument::invalid("data_dirs", "cannot be combined with `--hosts`", help));
    }
    if args.live && !args.initial_cluster.is_empty() {
        let help = "use one of them: both define the members";
        return Err(BadArgument::invalid("initial_cluster", "cannot be combined with `--live`", help));
    }
    Ok(())
}

/// Returns the revision bump and the token. A resumed restore on hosts takes its bump from the token.
fn choose_bump_and_token(args: &Args, given: Option<u64>, bump: &mut RevisionBump, sha256: &str) -> (u64, String) {
    let target_version = args.target_version.map(VersionSpec::cluster_version);
    let content = TokenInputs { sha256, target_version, scrub_alarms: args.scrub_alarms, scrub_auth: args.scrub_auth };
    let token = args.initial_cluster_token.as_ref();
    if let Some(resumed) = token.filter(|_| args.hosts)
        && let Some(by) = content.find_bump(resumed, given)
    {
        // Revisions seen since then may be those of the restored cluster itself.
        *bump = RevisionBump { by, reason: "the interrupted restore used this number".to_owned(), ahead: 0 };
        return (by, resumed.clone());
    }
    let by = given.unwrap_or(bump.by);
    let generate = || content.generate_token(token.map_or("etcdsh", String::as_str), by);
    // An empty token is kept, and refused later: it is often an unset variable.
    let is_generated = args.hosts && token.is_none_or(|token| !token.is_empty());
    (by, if is_generated { generate() } else { token.cloned().unwrap_or_else(generate_token) })
}

pub(super) fn list_members(view: &ClusterView) -> Vec<crate::member::Member> {
    view.members.iter().map(|member| member.member.clone()).collect()
}

/// Builds the restore specification of each member.
fn build_specs(
    ctx: &CallContext<'_>,
    args: &Args,
    initial: &[(String, String)],
    token: &str,
    bump: u64,
) -> Result<Vec<RestoreSpec>> {
    let mut names: Vec<&String> = Vec::new();
    for (name, _) in initial {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    let folder = args.data_dirs.clone().unwrap_or_else(|| ctx.caller_dirs().cwd.clone());
    let spec = |name: &String| {
        let own = initial.iter().filter(|(owner, _)| owner == name);
        let spec = RestoreSpec {
            name: name.clone(),
            initial_cluster: initial.to_vec(),
            initial_cluster_token: token.to_owned(),
            initial_advertise_peer_urls: own.map(|(_, url)| url.clone()).collect(),
            data_dir: folder.join(format!("{name}.etcd")),
            wal_dir: None,
            bump_revision: Some(bump).filter(|bump| *bump > 0),
            mark_compacted: bump > 0,
            // The data format depends on the minor version only.
            target_version: args.target_version.map(VersionSpec::cluster_version),
            rewrite: args.rewrite,
            kept_alarms: if args.scrub_alarms { KeptAlarms::None } else { KeptAlarms::All },
            without_auth: args.scrub_auth,
            skip_hash_check: args.skip_hash_check,
        };
        if name.contains('/') || Path::new(name).components().count() != 1 {
            let help = "choose another name with `--initial-cluster`";
            return Err(BadArgument::invalid(
                "initial_cluster",
                format!("has the name {name:?}, which is not a valid folder name"),
                help,
            )
            .into());
        }
        Ok(spec)
    };
    names.into_iter().map(spec).collect()
}

fn build_targets(
    ctx: &CallContext<'_>,
    specs: Vec<RestoreSpec>,
    old: Option<&ClusterView>,
) -> Result<(ClusterId, Vec<RestoreTarget>)> {
    let profile = ctx.cluster.as_ref().map(|cluster| cluster.profile().clone());
    let mut id = ClusterId(0);
    let build_target = |spec: RestoreSpec| {
        let NewCluster { id: cluster, local, members } = restore::plan_cluster(&spec)?;
        id = cluster;
        let own = members.into_iter().find(|member| member.id == local);
        let peer_urls = own.map(|member| member.peer_urls).unwrap_or_default();
        let host = profile
            .as_ref()
            .map(|profile| MemberDriver::find_in_profile(profile, ctx.caller_dirs(), &spec.name))
            .transpose()?
            .flatten();
        let etcd = old.and_then(|view| old_cluster::find_etcd_version(view, &spec.name));
        Ok(RestoreTarget {
            member: local,
            cluster,
            peer_urls,
            host,
            spec,
            etcd,
            outcome: None,
            renamed_data: OnceLock::new(),
        })
    };
    let targets = specs.into_iter().map(build_target).collect::<Result<Vec<_>>>()?;
    Ok((id, targets))
}

/// Checks that no peer URL of the new members is in use.
pub(super) async fn check_peer_urls_free(targets: &[RestoreTarget]) -> Result<()> {
    match find_url_in_use(targets.iter().flat_map(|target| target.peer_urls.clone())).await {
        Some(url) => Err(RestoreRefusal::PeerUrlInUse { url }.into()),
        None => Ok(()),
    }
}
