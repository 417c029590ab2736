//! `snapshot restore plan` and `restore cluster`: the parts of a cluster restore that need no access to the hosts.

use std::cell::OnceCell;

use etcdsh_backup::hints::{describe_later_deltas, find_backup, read_stored_members, warn_of_losses};
use etcdsh_base::args::{self, Args as _, Param};
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::codes;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::file::{FileWriteError, LOST_AND_FOUND, StagingDir, sync_dir};
use etcdsh_base::member::find_local_only;
use etcdsh_base::value::to_value;
use etcdsh_change::ChangeReport;
use etcdsh_change::actions::restore_cluster::{
    ClusterCheck, ClusterRestore, RestoreMember, RestoreProgress, check_urls_free,
};
use etcdsh_change::plan::root_password::{RESET_ROOT_PASSWORD, find_reset_capability, hash_root_password};
use etcdsh_host::{DataOwner, HostView, MemberDriver};
use etcdsh_observe::hosts::find_driver;
use etcdsh_observe::view::same_urls;
use etcdsh_storage::format::check::FileCheckReport;
use etcdsh_storage::restore::{self, KeptAlarms, RestoreSpec, check_free_space};

use super::hosts::{RestoreRefusal, list_hosts, observe_old_cluster};
use super::kubernetes::KubernetesReview;
use super::leases::{LeaseReview, LeasedPrefix};
use super::moving::explain_move;
use super::replaced::ReplacedCluster;
use super::revision::{RevisionBump, TokenInputs, list_origin_names, recommend_for_snapshot, warn_not_recorded};
use super::screen::{RestoreMode, show_restore};
use super::source::{OpenedSource, open_source};
use super::voters::VoterSearch;
use super::{generate_token, parse_bump, parse_initial_cluster};
use crate::ops::prelude::*;

/// The base name of the staging directory inside an existing directory.
const STAGING_NAME: &str = "members";

etcdsh_base::code_subset! {
    /// Checks of a restore of all members that the user can override.
    pub enum RestoreRefusalCode {
        MemberAnswers = MEMBER_ANSWERS,
        ClusterServes = CLUSTER_SERVES,
        OtherCluster = OTHER_CLUSTER,
        NewerData = NEWER_DATA,
        WritesMissing = WRITES_MISSING,
        LeaderDiffers = LEADER_DIFFERS,
        ClaimsRemain = CLAIMS_REMAIN,
        SelinuxRelabel = SELINUX_RELABEL,
        RuntimeUntested = RUNTIME_UNTESTED,
        PlatformUntested = PLATFORM_UNTESTED,
        ChangeUnderWay = CHANGE_UNDER_WAY,
        StalePlan = STALE_PLAN,
        DiskNotMounted = DISK_NOT_MOUNTED,
        SettingInvalid = SETTING_INVALID,
        CertInvalid = CERT_INVALID,
        PeerCertExpired = PEER_CERT_EXPIRED,
    }
}

args! {
    /// Parameters of a restore of all members.
    pub struct Args(
        /// The snapshot, a backup location, or an archive on a member's host. The data directory of a stopped member
        /// works too, with `--skip-hash-check`. The WAL of an archive or a data directory is applied.
        file: PathBuf,
    ) {
        /// In a backup location, use only the backups of the cluster with this ID.
        cluster: Option<String>,
        /// In a backup location, use the last valid snapshot if a newer one is corrupt, or if there was no change log
        /// at the time of `--at`.
        fall_back: bool,
        /// Name and peer URL of every member, as NAME=URL. By default the voters in the snapshot, or on hosts today's
        /// voters if members have joined or moved since.
        initial_cluster: Vec<String>,
        /// Use the members of the running cluster instead of those in the snapshot.
        live: bool,
        /// Cluster token; random by default. To resume a restore, pass the token that it printed. When restoring on the
        /// members' hosts, any other value is used as the prefix of a random token.
        initial_cluster_token: Option<String>,
        /// Raise the revision by this number, or pass 0 to keep it. Defaults to the recommended bump.
        bump_revision: Option<i64>,
        /// The etcd version that will use the data, such as 3.6; the snapshot's version by default.
        target_version: Option<VersionSpec>,
        /// Defragment the databases while copying them, which takes longer.
        rewrite: bool,
        /// Remove all alarms.
        scrub_alarms: bool,
        /// Disable authentication. Users and roles are kept.
        scrub_auth: bool,
        /// Give root the password of this login, if the one in the snapshot is lost. A script also needs the capability
        /// auth.
        reset_root_password: bool,
        /// Accept a file with a missing or wrong SHA-256, and check its pages instead.
        skip_hash_check: bool,
        /// Timeout for each step on a member's host, and for all members to become healthy.
        wait: ElapsedTime = "2min",
        /// Checks to override: member_answers, cluster_serves, other_cluster, newer_data, writes_missing,
        /// leader_differs, claims_remain, selinux_relabel, runtime_untested, platform_untested, disk_not_mounted,
        /// setting_invalid, cert_invalid, peer_cert_expired, change_under_way, stale_plan.
        allow: Vec<RestoreRefusalCode>,
        /// Run all checks, but change nothing.
        dry_run: bool,
        /// Do not ask, although the profile has confirm = true.
        yes: bool,
        // These two stay last; see `RestoreArgs`.
        /// Create the data directories in this directory, each as NAME.etcd. It must be empty or not exist.
        data_dirs: Option<PathBuf>,
        /// Set for `restore cluster`.
        hosts: bool,
    }
}

record! {
    /// A member of the new cluster, and how to restore it.
    pub struct PlannedMember {
        /// The member's name.
        name: String,
        /// The outcome: made, restored, or already if an earlier run restored it; null for a plan.
        outcome: Option<String>,
        /// The host driver that stops and starts the member; null if the profile has none.
        host: Option<String>,
        /// The data directory that was created, or that the command will create.
        data_dir: String,
        /// The path to which the old data directory was archived.
        data_dir_aside: Option<String>,
        /// The command that restores this member alone: etcdutl 3.5.10 or later, or etcdsh for options that etcdutl
        /// lacks.
        command: String,
        /// With `--data-dirs`, the command that starts etcd on the new data directory. It has no TLS options.
        start_command: Option<String>,
        /// The member's peer URLs.
        #[role(Detail)]
        peer_urls: Vec<String>,
        /// The member's ID, in hex.
        #[role(Detail)]
        member_id: MemberId,
        /// Environment variables for etcd. etcd ignores them if its data directory is already initialized.
        #[role(Detail)]
        start: Value,
    }
}

record! {
    /// The plan or the result of a cluster restore.
    pub struct RestorePlan {
        /// True if the restore was carried out; false for a plan.
        executed: bool,
        /// True if no check failed, or if a dry run would proceed; null without checks.
        #[role(Verdict)]
        ok: Option<bool>,
        /// The snapshot.
        path: String,
        /// For a point-in-time recovery, the recovery target in UTC and in local time.
        moment: Option<String>,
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
        /// The recommended revision bump.
        #[role(Detail)]
        recommended_bump: i64,
        /// The reason for the recommended revision bump.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        reason: String,
        /// The members.
        members: Vec<PlannedMember>,
        /// The leased keys, such as locks and leader keys, that the restore brings back or changes, by prefix.
        leased_keys: Vec<LeasedPrefix>,
        /// Checks of the restored cluster.
        checks: Vec<ClusterCheck>,
        /// Recommendations.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        advice: Vec<String>,
        /// The duration.
        took: ElapsedTime,
        /// Summary of the result.
        #[role(Detail)]
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        summary: String,
        /// True if data directories were created or replaced; false for a plan or a dry run.
        #[role(Detail)]
        changed: bool,
        /// True if this is a dry run that has found something to change.
        #[role(Detail)]
        would_change: bool,
    }
}

pub(crate) struct SnapshotRestorePlan;

impl Operation for SnapshotRestorePlan {
    const SPEC: OperationSpec = OperationSpec {
        name: "snapshot restore plan",
        summary: "Show the steps to restore a cluster by hand.",
        details: "If the profile has `hosts`, prefer `restore cluster`, which carries out these steps.\n\n\
                  No member is stopped or changed: the result lists the members and the command to run on each host. \
                  `--data-dirs` creates the data directories locally.\n\n\
                  The snapshot is checked as in `snapshot verify`, and must not be corrupt. The revision is raised \
                  above all revisions that clients may have seen, and older revisions are marked as compacted, so that \
                  Kubernetes and other watchers resync.",
        search: &["etcdutl", "backup", "cluster", "manual"],
        target: OperationTarget::ClusterIf(&["live", RESET_ROOT_PASSWORD]),
        read_at: &["file"],
        reads_backup: true,
        examples: &[
            example!("Show how to restore the cluster of a snapshot", file = "backup.db"),
            example!(
                "Plan a point-in-time recovery to 14:05 UTC from a continuous backup",
                file = "/backup/etcd",
                at = "14:05"
            ),
            example!(
                "Create the data directories of three new members",
                file = "backup.db",
                initial_cluster =
                    &["infra1=https://10.0.0.1:2380", "infra2=https://10.0.0.2:2380", "infra3=https://10.0.0.3:2380",],
                data_dirs = "restored"
            ),
        ],
        value_names: &[("data_dirs", "DIR"), ("cluster", "ID")],
        ..changes(Capability::Restore)
    };
    type Args = RestoreArgs<false>;
    type Report = RestorePlan;

    fn find_extra_capability(_dirs: &CallerDirs, args: &Record) -> Option<Capability> {
        find_reset_capability(args)
    }

    async fn run(ctx: &CallContext<'_>, RestoreArgs(args): Self::Args) -> Result<RestorePlan> {
        run_restore(ctx, args).await
    }
}

/// The parameters of one of the two commands. Users cannot set `hosts`, and a restore on the hosts has no `data_dirs`.
pub struct RestoreArgs<const ON_HOSTS: bool>(Args);

impl Args {
    /// Lists the switches that are on, for a command that repeats the restore.
    pub(super) fn list_switches(&self) -> impl Iterator<Item = String> {
        let switches = [
            ("--rewrite", self.rewrite),
            ("--scrub-alarms", self.scrub_alarms),
            ("--scrub-auth", self.scrub_auth),
            ("--reset-root-password", self.reset_root_password),
            ("--skip-hash-check", self.skip_hash_check),
            ("--dry-run", self.dry_run),
        ];
        switches.into_iter().filter(|(_, is_on)| *is_on).map(|(name, _)| name.to_owned())
    }
}

impl<const ON_HOSTS: bool> args::Args for RestoreArgs<ON_HOSTS> {
    const PARAMS: &'static [Param] = Args::PARAMS.split_at(Args::PARAMS.len() - if ON_HOSTS { 2 } else { 1 }).0;

    fn read(mut record: Record) -> Result<Self, BadArgument> {
        if ON_HOSTS {
            record.insert("data_dirs", Value::Null);
        }
        record.insert("hosts", ON_HOSTS);
        Args::read(record).map(RestoreArgs)
    }

    fn fits(name: &str, value: Value) -> Result<(), BadArgument> {
        Args::fits(name, value)
    }
}

pub(crate) struct RestoreCluster;

impl Operation for RestoreCluster {
    const SPEC: OperationSpec = OperationSpec {
        name: "restore cluster",
        summary: "Restore all members from a backup, replacing their data.",
        details: "The command stops all members, and replaces their data with a snapshot, or with a point in time from \
                  a continuous backup. It needs `hosts` in the profile; without `hosts`, `snapshot restore plan` shows \
                  the steps to take by hand.\n\n\
                  Members are stopped only after the new data has been copied to all hosts. Old data directories are \
                  renamed, never deleted. The revision is raised so that watchers resync. If the cluster still serves \
                  clients, or Patroni's leader key could go back to a former leader, the restore requires \
                  `--allow`. To move \
                  to another cluster, see docs/guides/moving.md.\n\n\
                  To resume an interrupted restore, run it again with its token, or use `change resume`.",
        search: &["disaster", "snapshot", "rollback", "pitr", "point", "time", "yesterday", "migrate", "move"],
        target: OperationTarget::Cluster,
        reads_backup: true,
        input: Some(PipedInput::Backup),
        examples: &[
            example!("Run all checks, and show the plan", file = "backup.db", dry_run = true),
            example!("Restore a cluster that has lost quorum", file = "backup.db"),
        ],
        value_names: &[("cluster", "ID")],
        // Runbooks pass all their options on, and must work during an outage.
        omitted_by_null: etcdsh_base::args::ALL_OPTIONS,
        ..SnapshotRestorePlan::SPEC
    };
    type Args = RestoreArgs<true>;
    type Report = RestorePlan;

    fn find_extra_capability(_dirs: &CallerDirs, args: &Record) -> Option<Capability> {
        find_reset_capability(args)
    }

    async fn run(ctx: &CallContext<'_>, RestoreArgs(args): Self::Args) -> Result<RestorePlan> {
        run_restore(ctx, args).await
    }
}

/// A restore of a whole cluster, after all checks that need no host.
pub(super) struct PlannedRestore {
    pub(super) args: Args,
    pub(super) checked: FileCheckReport,
    /// The index of the last entry, if the source is a member's database to which its WAL was applied.
    pub(super) wal_end: Option<u64>,
    /// The cluster that responds. It may already be the new one.
    pub(super) old: Option<ClusterView>,
    /// The reason why the old cluster's state is unknown, if it might still serve clients.
    pub(super) unreachable_error: Option<Error>,
    pub(super) recommended: RevisionBump,
    /// What the restore leaves out, unless that was sent as warnings.
    pub(super) losses: Vec<String>,
    pub(super) leased_keys: Vec<LeasedPrefix>,
    pub(super) has_kubernetes: bool,
    /// The number by which the revision is raised.
    pub(super) bump: u64,
    pub(super) new: ClusterRestore,
}

/// Runs a restore. A refused dry run has the plan in its error.
async fn run_restore(ctx: &CallContext<'_>, args: Args) -> Result<RestorePlan> {
    // The plan of a refused dry run is made without the hosts, which know the current keys.
    let compared_keys = OnceCell::new();
    let refusal = match Box::pin(attempt_restore(ctx, args.clone(), &[], &compared_keys)).await {
        Err(error) => Box::pin(explain_move(ctx, &args, error)).await,
        outcome => return outcome,
    };
    if !args.dry_run || !is_refusal(&refusal) {
        return Err(refusal);
    }

    warn_of_losses(ctx, &args.file).await;
    let waived = [RestoreRefusalCode::WritesMissing, RestoreRefusalCode::LeaderDiffers];
    let without_hosts = Args { hosts: false, data_dirs: None, ..args };
    let live = Args { live: true, ..without_hosts.clone() };
    let Ok(plan) = Box::pin(attempt_restore(ctx, without_hosts, &waived, &compared_keys)).await else {
        return Err(refusal.with_refused_plan(None));
    };

    // The plan's advice is for a manual restore, and does not know the cluster.
    let old = observe_old_cluster(ctx, &live).await.ok().and_then(|(old, _)| old);
    let kubernetes = Box::pin(KubernetesReview::read(ctx, &live.file, &ReplacedCluster::new(old.as_ref(), &[]))).await;
    let refused = RestorePlan { ok: Some(false), advice: Vec::from_iter(kubernetes.loss), ..plan };
    let shown = show_restore(ctx, refused, RestoreMode::Refused);
    Err(refusal.with_refused_plan(to_value(&shown).ok()))
}

/// Plans a restore, and carries it out. If its leased keys cause a refusal, `compared_keys` keeps them for the next
/// attempt. The `waived` checks are skipped, but the plan's commands do not override them.
async fn attempt_restore(
    ctx: &CallContext<'_>,
    args: Args,
    waived: &[RestoreRefusalCode],
    compared_keys: &OnceCell<Vec<LeasedPrefix>>,
) -> Result<RestorePlan> {
    let start = Instant::now();
    let given = args.allow.clone();
    let mut planned = PlannedRestore::new(ctx, Args { allow: [&given, waived].concat(), ..args }).await?;
    if planned.is_executed() {
        for loss in planned.losses.drain(..) {
            ctx.warn(loss);
        }
    }

    let outcome = planned.carry_out(ctx).await;
    if outcome.as_ref().is_err_and(|error| error.code() == RestoreRefusalCode::LeaderDiffers.word()) {
        compared_keys.get_or_init(|| planned.leased_keys.clone());
    }
    outcome?;

    planned.args.allow = given;
    if let Some(keys) = compared_keys.get() {
        planned.leased_keys.clone_from(keys);
    }
    let mode = match planned.own_procedure() {
        Some(product) => RestoreMode::ByPlatform(product),
        None => RestoreMode::of(&planned.args),
    };
    Ok(show_restore(ctx, planned.into_report(ctx, start).await?, mode))
}

/// Resumes a restore for `change resume`, which has the report of a change. Its summary ends with the failed checks and
/// the advice.
pub(crate) async fn resume_restore(ctx: &CallContext<'_>, mut given: Record) -> Result<ChangeReport> {
    if let Some(Value::List(mut codes)) = given.remove("allow") {
        codes.retain(|code| RestoreRefusalCode::ALL.iter().any(|check| code.as_text() == Some(check.word())));
        given.insert("allow", Value::List(codes));
    }
    given.insert("hosts", true);
    let args = Args::read(args::complete_args(&[Args::PARAMS], given, &|path| ctx.caller_dirs().absolute_path(path))?)?;

    let mut planned = PlannedRestore::new(ctx, args).await?;
    let report = planned.restore_on_hosts(ctx).await?.with_summary(&ctx.name_source());
    let result = planned.into_report(ctx, Instant::now()).await?;

    let failed = result.checks.iter().filter_map(ClusterCheck::describe_failure);
    let lines: Vec<String> = [report.summary.clone()].into_iter().chain(failed).chain(result.advice).collect();
    Ok(ChangeReport { ok: report.ok && result.ok != Some(false), summary: lines.join("\n"), ..report })
}

/// Returns true if a check failed, and false if it could not be run.
fn is_refusal(error: &Error) -> bool {
    RestoreRefusalCode::ALL.iter().any(|check| check.word() == error.code())
        || matches!(error.code(), codes::NO_HOST | codes::CLUSTER_HAS_RUN | codes::DISK_FULL | codes::FILE_EXISTS)
}

impl PlannedRestore {
    pub(super) async fn new(ctx: &CallContext<'_>, mut args: Args) -> Result<Self> {
        check_arguments(&args)?;
        let given_bump = parse_bump(args.bump_revision)?;
        let named_members = parse_initial_cluster(&args.initial_cluster)?;
        let (old, unreachable_error) = observe_old_cluster(ctx, &args).await?;

        let OpenedSource { mut checked, database, content_id, wal_end } = Box::pin(open_source(ctx, &mut args)).await?;
        let backup = find_backup(ctx, &args.file).await;
        if backup.is_some()
            && let Some(listed) = read_stored_members(ctx, &args.file).await
        {
            checked.records.members = correct_members(&checked.records.members, listed);
        }

        let sha256 = checked.stats.sha256.clone();
        // Clients have seen the newest revision even if its row is already compacted.
        let snapshot_revision = checked.span.newest_revision();
        let mut losses: Vec<_> = backup.iter().flat_map(|backup| backup.losses.clone()).collect();
        losses.extend(describe_later_deltas(ctx, &args.file).await);
        let origins = list_origin_names(&database, backup.as_ref(), &sha256);
        let mut recommended = recommend_for_snapshot(ctx, backup, Revision(snapshot_revision), &origins, old.as_ref());
        let (bump, token) = choose_bump_and_token(&args, given_bump, &mut recommended, &content_id);

        let initial_cluster = if !named_members.is_empty() {
            named_members
        } else if args.live
            && let Some(old) = &old
        {
            list_voter_urls(&list_members(old), "the cluster")?
        } else {
            let search = VoterSearch { ctx, args: &args, old: old.as_ref(), snapshot: &checked, origins: &origins };
            let (voters, remark) = Box::pin(search.choose_voters()).await?;
            losses.extend(remark);
            voters
        };
        let (cluster_id, members) = build_members(ctx, &args, &initial_cluster, &token, bump)?;

        let revision = if bump > 0 { restore::raise_revision(snapshot_revision, bump)? } else { snapshot_revision };
        let new = ClusterRestore {
            file: args.file.clone(),
            sha256: Some(sha256),
            token,
            cluster_id,
            revision: Revision(revision).into(),
            members,
            origins,
            replaces: old.iter().map(|view| view.cluster_id).collect(),
            progress: RestoreProgress::default(),
        };

        Ok(PlannedRestore {
            args,
            wal_end,
            checked,
            old,
            unreachable_error,
            recommended,
            losses,
            leased_keys: Vec::new(),
            has_kubernetes: false,
            bump,
            new,
        })
    }

    async fn carry_out(&mut self, ctx: &CallContext<'_>) -> Result<()> {
        if self.args.hosts {
            return self.restore_on_hosts(ctx).await.map(drop);
        }

        self.compare_with_current(ctx, &[]).await?;
        match &self.args.data_dirs {
            Some(directory) => self.create_in_dir(ctx, directory).await,
            None => Ok(()),
        }
    }

    /// Warns before a restore, or adds advice to a plan.
    pub(super) fn note_loss(&mut self, ctx: &CallContext<'_>, loss: String) {
        if self.is_executed() { ctx.warn(loss) } else { self.losses.push(loss) }
    }

    /// Finds the leased keys and the claims that come back, and refuses to make a former leader of Patroni the primary.
    pub(super) async fn compare_with_current(&mut self, ctx: &CallContext<'_>, hosts: &[MemberDriver]) -> Result<()> {
        // Once a member has the restored data, its disk is the newest, and says nothing about the old cluster.
        let has_begun = self.new.members.iter().any(|member| member.is_restored);
        let replaced =
            if has_begun { ReplacedCluster::default() } else { ReplacedCluster::new(self.old.as_ref(), hosts) };
        let review = LeaseReview::read(ctx, &self.args.file, &replaced).await?;
        let kubernetes = Box::pin(KubernetesReview::read(ctx, &self.args.file, &replaced)).await;
        ctx.check_cancelled()?;
        drop(replaced);

        self.has_kubernetes = kubernetes.has_objects;
        if let Some(loss) = kubernetes.loss {
            self.note_loss(ctx, loss);
        }

        // The first run has passed this check, and the members must not stay half restored.
        let warning = review.check_leaders(has_begun || self.allows(RestoreRefusalCode::LeaderDiffers));
        self.leased_keys = review.prefixes;
        if let Some(warning) = warning? {
            self.note_loss(ctx, warning);
        }
        Ok(())
    }

    pub(super) fn allows(&self, check: RestoreRefusalCode) -> bool {
        self.args.allow.contains(&check)
    }

    /// Returns the size of the database in bytes.
    pub(super) fn size(&self) -> u64 {
        self.checked.stats.size
    }

    /// Creates the data directories of all members in a staging directory, which is renamed when all of them are
    /// complete.
    async fn create_in_dir(&self, ctx: &CallContext<'_>, directory: &Path) -> Result<()> {
        if !self.allows(RestoreRefusalCode::MemberAnswers) {
            check_urls_free(ctx, self.new.peer_urls()).await?;
        }

        // An existing directory is not replaced: it may be a mount point or a link.
        let exists = directory.symlink_metadata().is_ok();
        let target_dir = if exists { directory.join(STAGING_NAME) } else { directory.to_owned() };
        let not_empty = || Err(RestoreRefusal::DirNotEmpty { path: directory.to_owned() }.into());
        if exists && !directory.is_dir() {
            return not_empty();
        }

        let staging = StagingDir::create_beside(&target_dir).map_err(|error| error.for_argument("data_dirs"))?;
        let staged = staging.path();
        if exists && !is_empty_dir(directory, staged) {
            return not_empty();
        }
        check_free_space(staged, self.new.members.len(), self.size())
            .map_err(|error| error.for_argument("data_dirs"))?;
        if self.args.dry_run {
            return Ok(());
        }

        self.new.create_data_dirs(ctx, staged).await?;
        let failed =
            |source| Error::from(FileWriteError::from_io("rename", directory, source)).for_argument("data_dirs");
        if exists {
            for member in &self.new.members {
                std::fs::rename(member.data_dir_in(staged), member.data_dir_in(directory)).map_err(failed)?;
            }
        } else {
            std::fs::rename(staged, directory).map_err(failed)?;
        }

        let parent = target_dir.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        sync_dir(parent).map_err(failed)?;
        if let Err(error) = self.new.record_origins(ctx) {
            ctx.send_event(&warn_not_recorded(&error));
        }
        Ok(())
    }
}

/// Returns the ID of the new cluster, and its members.
pub(super) fn build_members(
    ctx: &CallContext<'_>,
    args: &Args,
    initial: &[(String, String)],
    token: &str,
    bump: u64,
) -> Result<(ClusterId, Vec<RestoreMember>)> {
    let is_path = |name: &&String| name.contains('/') || Path::new(name).components().count() != 1;
    if let Some(name) = initial.iter().map(|(name, _)| name).find(is_path) {
        let problem = format!("contains the member name {name:?}, which is not a valid directory name");
        let help = "choose another name with `--initial-cluster`";
        return Err(BadArgument::invalid("initial_cluster", problem, help).into());
    }

    let root_password_hash = if args.reset_root_password { Some(hash_root_password(ctx)?) } else { None };

    let mut cluster_id = ClusterId(0);
    let mut members = Vec::<RestoreMember>::new();
    let directory = args.data_dirs.as_ref().unwrap_or(&ctx.caller_dirs().cwd);
    for (name, _) in initial {
        if members.iter().any(|member| member.spec.name == *name) {
            continue;
        }

        let own_urls = initial.iter().filter(|(owner, _)| owner == name).map(|(_, url)| url.clone());
        let spec = RestoreSpec {
            name: name.clone(),
            initial_cluster: initial.to_vec(),
            initial_cluster_token: token.to_owned(),
            initial_advertise_peer_urls: own_urls.collect(),
            data_dir: directory.join(format!("{name}.etcd")),
            wal_dir: None,
            bump_revision: Some(bump).filter(|bump| *bump > 0),
            mark_compacted: bump > 0,
            // The data format depends on the minor version only.
            target_version: args.target_version.map(VersionSpec::cluster_version),
            rewrite: args.rewrite,
            kept_alarms: if args.scrub_alarms { KeptAlarms::None } else { KeptAlarms::All },
            without_auth: args.scrub_auth,
            root_password_hash: root_password_hash.clone(),
            skip_hash_check: args.skip_hash_check,
        };

        let new = restore::plan_cluster(&spec)?;
        cluster_id = new.id;
        let own = new.members.into_iter().find(|member| member.id == new.local);
        let peer_urls = own.map(|member| member.peer_urls).unwrap_or_default();
        let host = if ctx.cluster.is_some() { find_driver(ctx, name)? } else { None };
        members.push(RestoreMember {
            id: new.local,
            peer_urls,
            host,
            spec,
            is_restored: false,
            copy: Default::default(),
            archive: Default::default(),
        });
    }
    Ok((cluster_id, members))
}

/// Returns true if a directory contains only the staging directory and lost+found.
fn is_empty_dir(directory: &Path, own: &Path) -> bool {
    let Ok(entries) = std::fs::read_dir(directory) else { return false };
    entries.flatten().map(|entry| entry.path()).all(|path| path == own || path.ends_with(LOST_AND_FOUND))
}

/// Checks that the arguments do not contradict each other.
fn check_arguments(args: &Args) -> Result<(), BadArgument> {
    if args.live && !args.initial_cluster.is_empty() {
        let help = "pass only one of the two options: both define the members";
        return Err(BadArgument::invalid("initial_cluster", "cannot be combined with `--live`", help));
    }
    Ok(())
}

/// Returns the revision bump and the token. A resumed restore on hosts takes its bump from the token.
fn choose_bump_and_token(
    args: &Args,
    given: Option<u64>,
    recommended: &mut RevisionBump,
    content_id: &str,
) -> (u64, String) {
    let content = TokenInputs::new(args, content_id);
    if args.hosts
        && let Some(resumed) = &args.initial_cluster_token
        && let Some(by) = content.find_bump(resumed, given)
    {
        // Revisions seen since then may be those of the restored cluster itself.
        *recommended =
            RevisionBump { by, reason: "the interrupted restore used this revision bump".to_owned(), ahead: 0 };
        return (by, resumed.clone());
    }

    let by = given.unwrap_or(recommended.by);
    let token = match &args.initial_cluster_token {
        // An empty token is kept, and refused later: it is often an unset variable.
        Some(base) if args.hosts && !base.is_empty() => content.generate_token(base, by),
        Some(token) => token.clone(),
        None if args.hosts => content.generate_token("etcdsh", by),
        None => generate_token(),
    };
    (by, token)
}

/// Returns the members of the snapshot with their names. etcd before 3.5.20 does not save the names of added members,
/// so missing names come from the running cluster, or from the hosts by the member IDs in their data.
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

    let hosts = if args.hosts { list_hosts(ctx)? } else { Vec::new() };
    let read_member = async |host: &MemberDriver| {
        let id = match host.inspect_member(ctx).await {
            Ok(HostView { data: DataOwner::Member { member, .. }, .. }) => member,
            // No member has this ID, so the host is matched only by its peer URLs.
            _ => MemberId(0),
        };
        let name = host.member_name().to_owned();
        let peer_urls = host.peer_urls().unwrap_or_default();
        Member { id, name, peer_urls, client_urls: Vec::new(), is_learner: false }
    };
    Ok(fill_in_names(known, &join_all(hosts.iter().map(read_member)).await))
}

pub(super) fn list_members(view: &ClusterView) -> Vec<Member> {
    view.members.iter().map(|member| member.member.clone()).collect()
}

/// Prefers the member list in the metadata of a backup, unless a member was added or removed before the snapshot began.
fn correct_members(stored: &[Member], listed: Vec<Member>) -> Vec<Member> {
    let is_same =
        stored.len() == listed.len() && listed.iter().all(|member| stored.iter().any(|other| other.id == member.id));
    if is_same { fill_in_names(&listed, stored) } else { fill_in_names(stored, &listed) }
}

/// Adds missing names to the members of a snapshot. Members are matched by ID or peer URLs.
fn fill_in_names(members: &[Member], others: &[Member]) -> Vec<Member> {
    let mut members = members.to_vec();
    for member in members.iter_mut().filter(|member| member.name.is_empty()) {
        if let Some(other) = others.iter().find(|other| is_same_member(member, other)) {
            member.name.clone_from(&other.name);
        }
    }
    members
}

fn is_same_member(one: &Member, other: &Member) -> bool {
    let has_same_urls = !one.peer_urls.is_empty() && same_urls(&one.peer_urls, &other.peer_urls);
    one.id == other.id || has_same_urls
}

/// Returns name and peer URL of each voter. Learners are omitted: as voters they would raise the quorum, and they may
/// not run.
///
/// # Errors
/// A member has no name, a duplicate name, or no peer URL.
pub(super) fn list_voter_urls(members: &[Member], source_name: &'static str) -> Result<Vec<(String, String)>> {
    let voters = || members.iter().filter(|member| !member.is_learner);
    if voters().next().is_none() {
        return Err(UnusableMembers { source_name, reason: "there are no voters".to_owned() }.into());
    }

    // etcd 3.5.0 to 3.5.19 does not save changed peer URLs, such as those of a member that started with etcd's
    // defaults.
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

#[cfg(test)]
mod tests {
    use etcdsh_base::caller_dirs::CallerDirs;
    use etcdsh_base::test_errors::summarize_errors;
    use etcdsh_observe::call::context::CancelToken;
    use etcdsh_storage::fixtures::small_snapshot;

    use super::*;
    use crate::frontend::blocking::OperationRunner;

    #[test]
    fn dedicated_disk_counts_as_an_empty_directory() {
        let disk = tempfile::tempdir().unwrap();
        let own = disk.path().join("own");
        for (name, empty) in [("own", true), (LOST_AND_FOUND, true), ("other", false)] {
            std::fs::create_dir(disk.path().join(name)).unwrap();
            assert_eq!(is_empty_dir(disk.path(), &own), empty, "{name}");
        }
    }

    #[test]
    fn replaced_snapshot_is_refused() {
        let checked = small_snapshot(100);
        let newer = small_snapshot(200);
        let home = tempfile::tempdir().unwrap();
        let dirs = CallerDirs::from_env(home.path().to_owned(), |_| None);
        let ctx = CallContext::without_cluster(&dirs, &|_| {}, &CancelToken::new());
        OperationRunner::new().unwrap().block_on(async {
            let planned = super::super::tests::plan_restore(&ctx, &checked.path).await;
            planned.create_in_dir(&ctx, &home.path().join("first")).await.unwrap();
            std::fs::rename(&newer.path, &checked.path).unwrap();
            let error = planned.create_in_dir(&ctx, &home.path().join("second")).await.unwrap_err();
            assert_eq!((error.code(), error.argument_name()), ("file_changed", Some("file")), "{error}");
        });
    }

    fn member(id: u64, name: &str, urls: &[&str]) -> Member {
        let peer_urls = urls.iter().map(|url| (*url).to_owned()).collect();
        Member { id: MemberId(id), name: name.to_owned(), peer_urls, client_urls: Vec::new(), is_learner: false }
    }

    #[test]
    fn initial_cluster_is_built_from_known_voters() {
        let a = member(1, "a", &["http://a:1"]);
        let b = member(2, "b", &["http://b:1", "http://b:2"]);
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
}
