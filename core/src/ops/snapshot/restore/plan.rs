//! `snapshot restore plan` and `restore cluster`: the restore of a whole cluster from one snapshot, its members, and its report.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Instant;

use super::checks::{self, RestoreRefusal, SnapshotBasis, add_member_names, list_replaced_members};
use super::hosts::{self, HostRestoreOptions, RestoreSource, RestoreTarget};
use super::revision::{self, RevisionBump, TokenInputs};
use super::{find_url_in_use, generate_token, list_recommendations, parse_initial_cluster};
use crate::args::{self, Param};
use crate::change::ClusterView;
use crate::change::view::{MemberView, same_urls};
use crate::error::{ErrorInfo, Result};
use crate::event::OperationEvent;
use crate::format::archive::ArchiveKind;
use crate::format::check::{FileCheckReport, check_file};
use crate::format::mvcc::StoreRevisionRange;
use crate::host::MemberDriver;
use crate::id::{ClusterId, MemberId, Revision};
use crate::member::{Member, StartConfiguration, find_local_only};
use crate::offline;
use crate::ops::prelude::*;
use crate::ops::snapshot::drill::{ClusterCheck, check_wait};
use crate::profile::Profile;
use crate::restore::{self, KeptAlarms, NewCluster, RestoreSpec};
use crate::rpc::AlarmKind;
use crate::units::{ElapsedTime, escape_word, quote_argument};
use crate::value::{Record, Value, to_value};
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
        let (old, unknown_state) = checks::observe_old_cluster(ctx, &args).await?;
        let checked = check_snapshot(ctx, &args).await?;
        offline::warn_of_unapplied(ctx, &args.file).await;
        let database = offline::find_database(&args.file)?;
        let (snapshot, mut bump) = revision::recommend_for_snapshot(ctx, &args, &checked, old.as_ref())?;
        let sha256 = checked.figures.as_ref().map_or("", |figures| &figures.sha256);
        let (by, token) = choose_bump_and_token(&args, given_bump, &mut bump, sha256);
        let initial_cluster = match &old {
            _ if !named_members.is_empty() => named_members,
            Some(old) if args.live => list_voter_urls(&list_members(old), "the cluster")?,
            _ => {
                let members = add_member_names(ctx, &args, old.as_ref(), &checked.records.members).await?;
                list_voter_urls(&members, "the snapshot")?
            }
        };
        let specs = build_specs(ctx, &args, &initial_cluster, &token, by)?;
        let (cluster_id, mut targets) = build_targets(ctx, specs, old.as_ref())?;
        if let Some(old) = old.as_ref().filter(|old| args.hosts && old.cluster_id != cluster_id) {
            checks::check_replaceable(old, &args)?;
            if args.initial_cluster.is_empty() {
                checks::check_peer_urls_unchanged(old, &targets)?;
            }
        }
        if args.data_dirs.is_some() && !args.allow.contains(&RestoreOverride::MemberAnswers) {
            check_peer_urls_free(&targets).await?;
        }
        let revision = Revision(if by > 0 { restore::raise_revision(snapshot.0, by)? } else { snapshot.0 });
        let size = checked.figures.as_ref().map_or(0, |figures| figures.size);
        let origins = revision::list_origin_names(&args.file, sha256);
        let record_restore = |found: &[ClusterId]| {
            let replaced = old.iter().map(|view| view.cluster_id).chain(found.iter().copied());
            revision::record_restore(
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
                ctx.send_event(&revision::warn_not_recorded(&error));
            }
        } else if args.hosts {
            checks::check_login(ctx, &checked.records)?;
            check_wait(args.wait)?;
            let answers_allowed = args.allow.contains(&RestoreOverride::MemberAnswers);
            if !answers_allowed {
                checks::check_old_members_stopped(
                    &list_replaced_members(old.as_ref(), &checked.records.members, &targets),
                    &targets,
                )
                .await?;
            }
            if let Some(newer) =
                old.as_ref().filter(|_| !args.dry_run).and_then(|old| describe_newer_data(&checked, old))
            {
                ctx.send_event(&OperationEvent::Warning { message: newer });
            }
            let unknown_state = unknown_state.filter(|_| !args.allow.contains(&RestoreOverride::ClusterServes));
            let target = args.target_version.map(|target| target.cluster_version().to_string());
            let data = target.as_deref().unwrap_or_else(|| checked.records.applied.detect_storage_version());
            let (patience, dry_run) = (args.wait.to_duration(), args.dry_run);
            let basis = SnapshotBasis::new(&args, &token, snapshot, &checked.records.members, &origins);
            let is_related = revision::is_related(ctx, &args, origins.clone(), &checked.records.members);
            let options = HostRestoreOptions {
                patience,
                answers_allowed,
                unknown_state,
                old: old.as_ref(),
                snapshot: &checked.records.members,
                data,
                size,
                dry_run,
                check_replaceable: &|view| checks::check_replaceable(view, &args),
                is_related: &is_related,
                basis: &basis,
                record_restore: &record_restore,
            };
            checks = hosts::restore_on_hosts(ctx, source, &mut targets, revision, options).await?;
        }
        let state =
            RestoreState { by, bump: &bump, old: old.as_ref(), checks: &checks, scrub_alarms: args.scrub_alarms };
        let mut advice = list_advice(&checked, &targets, &state);
        advice.extend(recommend_same_token(&args, &token));
        advice.extend(ctx.cluster.as_ref().and_then(|old| recommend_cluster_id(old.profile(), cluster_id)));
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
        let etcd = old.and_then(|view| checks::find_etcd_version(view, &spec.name));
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

/// Adds missing names to the members of a snapshot. Members are matched by ID or peer URLs.
pub(super) fn fill_in_names(members: &[Member], others: &[Member]) -> Vec<Member> {
    let is_same = |one: &Member, other: &Member| {
        one.id == other.id || (!one.peer_urls.is_empty() && same_urls(&one.peer_urls, &other.peer_urls))
    };
    let add_name = |member: &Member| match others.iter().find(|other| is_same(member, other)) {
        Some(other) if member.name.is_empty() => Member { name: other.name.clone(), ..member.clone() },
        _ => member.clone(),
    };
    members.iter().map(add_name).collect()
}

/// Returns name and peer URL of each voter. Learners are left out: as voters they would raise the quorum, and they may not run.
///
/// # Errors
/// A member has no name, a duplicate name, or no peer URL.
pub(super) fn list_voter_urls(members: &[Member], source_name: &'static str) -> Result<Vec<(String, String)>> {
    let voters = || members.iter().filter(|member| !member.is_learner);
    if voters().next().is_none() {
        return Err(UnusableMembers { source_name, reason: "it has no voters".to_owned() }.into());
    }
    // etcd 3.5.0 to 3.5.19 does not save changed peer URLs, such as those of a member that started with etcd's defaults.
    if let Some(local) = find_local_only(voters()) {
        let reason = format!(
            "{} has the peer URL {}, which other members cannot reach",
            local.display_name(),
            local.peer_urls.join(", ")
        );
        return Err(UnusableMembers { source_name, reason }.into());
    }
    let mut pairs: Vec<(String, String)> = Vec::new();
    for member in voters() {
        let unusable = |reason: String| Err(UnusableMembers { source_name, reason }.into());
        if member.name.is_empty() {
            let urls = member.peer_urls.join(", ");
            return unusable(format!(
                "{} ({urls}) has no name: it has never started, or etcd before 3.5.20 did not save its name",
                member.id
            ));
        }
        if pairs.iter().any(|(name, _)| *name == member.name) {
            return unusable(format!(
                "two members have the name {:?}: etcd 3.4 keeps members from before a restore",
                member.name
            ));
        }
        if member.peer_urls.is_empty() {
            return unusable(format!("{} has no peer URL", member.display_name()));
        }
        pairs.extend(member.peer_urls.iter().map(|url| (member.name.clone(), url.clone())));
    }
    pairs.sort();
    Ok(pairs)
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot use the members of {source_name} for the new cluster: {reason}")]
#[info(code = "invalid_argument", argument = "initial_cluster")]
#[help("list the members with `--initial-cluster`, each as NAME=URL, such as infra1=https://10.0.0.1:2380")]
struct UnusableMembers {
    source_name: &'static str,
    reason: String,
}

/// The parameters of `snapshot restore plan` without its last two, which choose what it does.
pub struct ClusterArgs(Args);

impl args::Args for ClusterArgs {
    const PARAMS: &'static [Param] = Args::PARAMS.split_at(Args::PARAMS.len() - 2).0;

    fn read(mut record: Record) -> Result<Self, BadArgument> {
        record.insert("data_dirs", Value::Null);
        record.insert("hosts", true);
        Args::read(record).map(ClusterArgs)
    }

    fn fits(name: &str, value: Value) -> Result<(), BadArgument> {
        Args::fits(name, value)
    }
}

pub struct RestoreCluster;

impl Operation for RestoreCluster {
    const CARD: OperationCard = OperationCard {
        name: "restore cluster",
        summary: "Stop all members, and replace their data with a snapshot.",
        details: "It needs `hosts` in the profile. Members are stopped only after the new data is on all machines. A cluster that still \
                  serves clients is replaced only if you allow it. Old data dirs are renamed, never deleted. The revision is raised, so \
                  that watchers resync. To resume an interrupted restore, run it again with its token. \
                  `snapshot restore plan FILE --hosts` does the same.",
        search: &["disaster", "quorum loss"],
        target: OperationTarget::Cluster,
        examples: &[
            example!("Run all checks, and show the plan", file = "backup.db", dry_run = true),
            example!("Restore a cluster that has lost its quorum", file = "backup.db"),
        ],
        ..SnapshotRestorePlan::CARD
    };
    type Args = ClusterArgs;
    type Report = RestorePlan;

    async fn run(ctx: &CallContext<'_>, ClusterArgs(args): ClusterArgs) -> Result<RestorePlan> {
        SnapshotRestorePlan::run(ctx, args).await
    }
}

/// Builds the row of a member, with the command that restores it from a database with these revisions.
pub(super) fn build_member_row(target: RestoreTarget, database: &Path, span: &StoreRevisionRange) -> PlannedMember {
    let start = build_start_config(&target);
    let data_dir = target.final_data_dir();
    let wal_dir = target.host.as_ref().and_then(MemberDriver::wal_dir).map(Into::into);
    let spec = RestoreSpec { data_dir: data_dir.clone().into(), wal_dir, ..target.spec.clone() };
    PlannedMember {
        command: build_command(&spec, database, span.last.is_some_and(|last| last.main == span.newest_revision())),
        name: target.spec.name,
        member_id: target.member,
        peer_urls: target.peer_urls,
        host: target.host.map(|host| host.describe_driver()),
        data_dir,
        start,
        outcome: target.outcome.map(str::to_owned),
        data_dir_aside: target.renamed_data.into_inner(),
    }
}

fn build_start_config(target: &RestoreTarget) -> Value {
    let entries = target.spec.initial_cluster.iter().map(|(name, url)| format!("{name}={url}"));
    let initial_cluster = entries.collect::<Vec<_>>().join(",");
    let start =
        StartConfiguration { name: target.spec.name.clone(), initial_cluster, peer_urls: target.peer_urls.clone() };
    let mut record: Record = start.to_record();
    record.insert("ETCD_INITIAL_CLUSTER_TOKEN", Value::Text(target.spec.initial_cluster_token.clone()));
    Value::Record(record)
}

/// Returns the command that creates the same data dir. It uses etcdutl unless that lacks an option, or would compute a lower revision:
/// etcdutl counts from the newest row, which may be compacted.
fn build_command(spec: &RestoreSpec, file: &Path, has_newest: bool) -> String {
    let list: Vec<_> = spec.initial_cluster.iter().map(|(name, url)| format!("{name}={url}")).collect();
    let is_plain = ArchiveKind::detect_format(file).is_none() && !file.ends_with(crate::file::INPUT_COPY);
    let file = file.to_string_lossy().into_owned();
    let mut flags = vec![
        ("name", spec.name.clone()),
        ("initial-cluster", list.join(",")),
        ("initial-cluster-token", spec.initial_cluster_token.clone()),
        ("initial-advertise-peer-urls", spec.initial_advertise_peer_urls.join(",")),
        ("data-dir", spec.data_dir.to_string_lossy().into_owned()),
    ];
    flags.extend(spec.wal_dir.as_ref().map(|wal_dir| ("wal-dir", wal_dir.to_string_lossy().into_owned())));
    let mut switches = Vec::new();
    if let Some(bump) = spec.bump_revision {
        flags.push(("bump-revision", bump.to_string()));
        switches.push("mark-compacted");
    }
    if spec.skip_hash_check {
        switches.push("skip-hash-check");
    }
    let own = [
        ("rewrite", spec.rewrite),
        ("scrub-alarms", spec.kept_alarms == KeptAlarms::None),
        ("scrub-auth", spec.without_auth),
    ];
    switches.extend(own.iter().filter(|(_, on)| *on).map(|(switch, _)| *switch));
    if let Some(version) = &spec.target_version {
        flags.push(("target-version", format!("{}.{}", version.major, version.minor)));
    }
    let is_common = spec.target_version.is_none() && own.iter().all(|(_, on)| !on);
    let program =
        if is_plain && is_common && (has_newest || spec.bump_revision.is_none()) { "etcdutl" } else { "etcdsh" };
    let words = flags.into_iter().flat_map(|(flag, value)| [format!("--{flag}"), value]);
    let words = words.chain(switches.iter().map(|switch| format!("--{switch}")));
    let words = [program, "snapshot", "restore"].map(str::to_owned).into_iter().chain([file]).chain(words);
    words.map(|word| quote_for_shell(&word)).collect::<Vec<_>>().join(" ")
}

/// Quotes a word for a shell.
fn quote_for_shell(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./:,=@%+".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

/// The state of a restore that recommendations depend on.
#[derive(Clone, Copy)]
pub(super) struct RestoreState<'m> {
    pub(super) by: u64,
    pub(super) bump: &'m RevisionBump,
    pub(super) old: Option<&'m ClusterView>,
    pub(super) checks: &'m [ClusterCheck],
    pub(super) scrub_alarms: bool,
}

/// Returns the member of the snapshot's cluster with the newest revision, if that is newer than the snapshot. Revisions of a restored
/// cluster are raised, and cannot be compared with the snapshot's.
fn find_newer_member(checked: &FileCheckReport, old: &ClusterView) -> Option<(Revision, String)> {
    let own = |member: &&MemberView| checked.records.members.iter().any(|own| own.id == member.member.id);
    let known = old.members.iter().filter(own);
    let known = known.filter_map(|member| Some((member.known_status()?.revision, member.member.display_name())));
    known.filter(|(revision, _)| revision.0 > checked.span.newest_revision()).max()
}

/// Returns a warning if a running member has newer data than the snapshot.
pub(super) fn describe_newer_data(checked: &FileCheckReport, old: &ClusterView) -> Option<String> {
    find_newer_member(checked, old).map(|(revision, member)| {
        format!("{member} has revision {revision}, which is newer than the snapshot: restoring from its data would lose less")
    })
}

/// Recommends to take all commands from one plan: the next plan has another random token.
pub(super) fn recommend_same_token(args: &Args, token: &str) -> Option<String> {
    let is_plan = !args.hosts && args.data_dirs.is_none() && args.initial_cluster_token.is_none();
    is_plan.then(|| {
        format!(
            "run the commands of one plan on all members: each plan has its own token. To show this plan again, add \
             `--initial-cluster-token {}`",
            quote_argument(token)
        )
    })
}

/// Recommends to update the cluster ID in the profile.
pub(super) fn recommend_cluster_id(profile: &Profile, new: ClusterId) -> Option<String> {
    let old = profile.cluster_id.filter(|old| *old != new)?;
    Some(format!("change `cluster_id` in the profile from {old} to {new}: otherwise the new cluster is refused"))
}

/// Returns the recommendations that apply to a restored cluster.
pub(super) fn list_advice(
    checked: &FileCheckReport,
    targets: &[RestoreTarget],
    state: &RestoreState<'_>,
) -> Vec<String> {
    let RestoreState { by, bump, old, checks, scrub_alarms } = state;
    let alarms = if *scrub_alarms { 0 } else { checked.records.alarms.len() };
    let was_full = checked.records.alarms.iter().any(|alarm| alarm.kind == AlarmKind::NoSpace);
    let mut advice = list_recommendations(Some(*by).filter(|by| *by > 0), alarms, was_full, None);
    if *by > 0 && *by <= bump.ahead {
        advice.push(format!(
            "`--bump-revision {by}` is too low: the old cluster was {} revisions ahead, and its clients may mistake old values for new \
             ones",
            bump.ahead
        ));
    }
    if let Some((revision, member)) = old.and_then(|old| find_newer_member(checked, old)) {
        let target = targets.iter().find(|target| target.spec.name == member);
        let (instruction, more) =
            match target.and_then(|target| Some((target.renamed_data.get()?, target.host.as_ref()?.machine_name()))) {
                None => ("Stop it, and pass its data dir".to_owned(), ""),
                Some((renamed, place)) => {
                    // The WAL has the cluster ID. A separate WAL is listed after the data.
                    let (data, more) = renamed
                        .split_once(" and ")
                        .map_or((&**renamed, ""), |(data, _)| (data, " and `--allow other_cluster`"));
                    (format!("They are in {data} on {place}: pass that folder"), more)
                }
            };
        advice.push(format!(
            "{member} had revision {revision}, which is newer than the snapshot: restoring from its data loses less. {instruction} \
             in place of the snapshot, with `--skip-hash-check` and `--allow cluster_serves`{more}"
        ));
    }
    let is_left = |name: &&String| !name.is_empty() && targets.iter().all(|target| target.spec.name != **name);
    let left: Vec<_> = checked.records.members.iter().map(|member| &member.name).filter(is_left).collect();
    if !left.is_empty() {
        let left = left.iter().map(|name| escape_word(name)).collect::<Vec<_>>().join(", ");
        advice.push(format!(
            "former members are not part of the new cluster: {left}. Make sure that they never start again with their old data"
        ));
    }
    let own = |target: &RestoreTarget| checked.records.members.iter().any(|member| member.name == target.spec.name);
    if checked.records.applied.detect_storage_version() == "3.4" && targets.len() > 1 && targets.iter().all(own) {
        advice.push(
            "etcd 3.4 keeps members from before a restore in its snapshots: check that all of these are current members, or list the \
             members with `--initial-cluster`"
                .to_owned(),
        );
    }
    if checked.records.auth_enabled == Some(true) {
        advice.push(
            "restart clients that have logged in: the new cluster does not answer auth tokens of the old one until it has had as many \
             changes"
                .to_owned(),
        );
    }
    if checks.iter().any(|check| check.ok.is_none()) {
        advice.push("some members could not be compared yet: run `hash` after the next write".to_owned());
    }
    advice
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{extract_data, summarize_errors};
    use crate::version::Version;

    fn member(id: u64, name: &str, urls: &[&str]) -> Member {
        let peer_urls = urls.iter().map(|url| (*url).to_owned()).collect();
        Member { id: MemberId(id), name: name.to_owned(), peer_urls, client_urls: Vec::new(), is_learner: false }
    }

    #[test]
    fn initial_cluster_is_built_from_known_voters() {
        let (a, b) = (member(1, "a", &["http://a:1"]), member(2, "b", &["http://b:1", "http://b:2"]));
        let learner = Member { is_learner: true, ..member(3, "", &["http://c:1"]) };
        let pairs = list_voter_urls(&[a.clone(), b, learner], "the snapshot").unwrap();
        let pairs: Vec<_> = pairs.iter().map(|(name, url)| format!("{name}={url}")).collect();
        assert_eq!(pairs, ["a=http://a:1", "b=http://b:1", "b=http://b:2"]);
        // Names that etcd before 3.5.20 did not save come from elsewhere.
        let others = [member(1, "other", &[]), member(2, "b", &[]), member(9, "c", &["http://c:1"])];
        let names =
            fill_in_names(&[a.clone(), member(2, "", &["http://b:1"]), member(3, "", &["http://c:1"])], &others);
        assert_eq!(names, [a.clone(), member(2, "b", &["http://b:1"]), member(3, "c", &["http://c:1"])]);
        let errors = [
            list_voter_urls(&[], "the snapshot"),
            list_voter_urls(&[a.clone(), member(2, "", &["http://b:1"])], "the cluster"),
            list_voter_urls(&[a.clone(), member(2, "a", &["http://b:1"])], "the cluster"),
            list_voter_urls(&[a.clone(), member(2, "infra2", &[])], "the cluster"),
            list_voter_urls(&[a, member(2, "b", &["http://localhost:2380"])], "the snapshot"),
        ];
        insta::assert_snapshot!(summarize_errors(errors.map(Result::unwrap_err)), @r#"
        invalid_argument (initial_cluster):
          help: `--initial-cluster` infra1=https://10.0.0.1:2380
        invalid_argument (initial_cluster): 2 3.5.20 http://b:1
          help: `--initial-cluster` infra1=https://10.0.0.1:2380
        invalid_argument (initial_cluster): "a" 3.4
          help: `--initial-cluster` infra1=https://10.0.0.1:2380
        invalid_argument (initial_cluster): infra2
          help: `--initial-cluster` infra1=https://10.0.0.1:2380
        invalid_argument (initial_cluster): http://localhost:2380
          help: `--initial-cluster` infra1=https://10.0.0.1:2380
        "#);
    }

    #[test]
    fn words_are_quoted_for_a_shell() {
        let words = ["", "infra1=https://10.0.0.1:2380,b=c", "/a b/it's", "$HOME"].map(quote_for_shell);
        assert_eq!(words, ["''", "infra1=https://10.0.0.1:2380,b=c", r"'/a b/it'\''s'", "'$HOME'"]);
    }

    #[test]
    fn command_uses_etcdsh_for_options_that_etcdutl_lacks() {
        let spec = RestoreSpec {
            name: "a b".to_owned(),
            initial_cluster: vec![
                ("a b".to_owned(), "http://a:1".to_owned()),
                ("c".to_owned(), "http://c:1".to_owned()),
            ],
            initial_cluster_token: "it's".to_owned(),
            initial_advertise_peer_urls: vec!["http://a:1".to_owned()],
            data_dir: "/data".into(),
            wal_dir: None,
            bump_revision: Some(7),
            mark_compacted: true,
            target_version: None,
            rewrite: false,
            kept_alarms: KeptAlarms::All,
            without_auth: false,
            skip_hash_check: true,
        };
        let shown = |spec: &RestoreSpec| build_command(spec, Path::new("/b.db"), spec.wal_dir.is_none());
        let specs = [
            spec.clone(),
            RestoreSpec { wal_dir: Some("/wal".into()), ..spec.clone() },
            RestoreSpec { target_version: Some(Version::new(3, 6, 0)), ..spec.clone() },
            RestoreSpec {
                rewrite: true,
                kept_alarms: KeptAlarms::None,
                bump_revision: None,
                skip_hash_check: false,
                ..spec
            },
        ];
        insta::assert_snapshot!(specs.map(|spec| shown(&spec)).join("\n"), @r#"
        etcdutl snapshot restore /b.db --name 'a b' --initial-cluster 'a b=http://a:1,c=http://c:1' --initial-cluster-token 'it'\''s' --initial-advertise-peer-urls http://a:1 --data-dir /data --bump-revision 7 --mark-compacted --skip-hash-check
        etcdsh snapshot restore /b.db --name 'a b' --initial-cluster 'a b=http://a:1,c=http://c:1' --initial-cluster-token 'it'\''s' --initial-advertise-peer-urls http://a:1 --data-dir /data --wal-dir /wal --bump-revision 7 --mark-compacted --skip-hash-check
        etcdsh snapshot restore /b.db --name 'a b' --initial-cluster 'a b=http://a:1,c=http://c:1' --initial-cluster-token 'it'\''s' --initial-advertise-peer-urls http://a:1 --data-dir /data --bump-revision 7 --target-version 3.6 --mark-compacted --skip-hash-check
        etcdsh snapshot restore /b.db --name 'a b' --initial-cluster 'a b=http://a:1,c=http://c:1' --initial-cluster-token 'it'\''s' --initial-advertise-peer-urls http://a:1 --data-dir /data --rewrite --scrub-alarms
        "#);
    }

    #[test]
    fn recommendations_name_possible_losses() {
        let checked = |auth, members: &[&str]| {
            let mut checked = FileCheckReport::default();
            checked.records.auth_enabled = auth;
            checked.records.members = members.iter().map(|name| member(1, name, &[])).collect();
            checked
        };
        let bump = RevisionBump { by: 9, reason: String::new(), ahead: 5 };
        let state = RestoreState { by: 9, bump: &bump, old: None, checks: &[], scrub_alarms: false };
        assert_eq!(list_advice(&checked(None, &[]), &[], &state), [""; 0]);
        let open = [ClusterCheck { check: String::new(), ok: None, expected: String::new(), found: String::new() }];
        let advice = [
            list_advice(&checked(None, &[]), &[], &RestoreState { checks: &open, ..state }),
            list_advice(&checked(None, &[]), &[], &RestoreState { by: 5, ..state }),
            list_advice(&checked(None, &["infra3", ""]), &[], &state),
            list_advice(&checked(Some(true), &[]), &[], &state),
        ];
        assert_eq!(advice.each_ref().map(Vec::len), [1; 4]);
        let data = advice.map(|advice| extract_data(&advice[0]));
        assert_eq!(data, ["`hash`", "5 `--bump-revision 5`", "infra3", ""]);
    }
}
