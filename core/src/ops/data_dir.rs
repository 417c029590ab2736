//! The operation `data-dir repair`.

use etcdsh_base::file::{NewFile, StagingDir};
use etcdsh_base::units::quote_argument;
use etcdsh_base::value::to_value;
use etcdsh_change::recovery::repair::{APPLY_TIMEOUT, LaterEntries, SnapshotParts, save_with_later_entries};
use etcdsh_host::EtcdProgram;
use etcdsh_observe::call::data_source::split_point_in_time;
use etcdsh_observe::revision_samples::record_restore;
use etcdsh_observe::snapshot::form::SnapshotForm;
use etcdsh_storage::format::archive::DatabaseFile;
use etcdsh_storage::format::repair::{
    ClusterIdentity, DiskSurvey, NewMemberFiles, RepairBase, RepairLosses, RepairMethod, SavedDatabase, StoppedDataDir,
};
use etcdsh_storage::format::snap::SnapFile;
use etcdsh_storage::format::store::open_store;
use etcdsh_storage::format::wal::WalMetadata;
use etcdsh_storage::restore::{NewCluster, raise_revision};
use itertools::Itertools;

use super::prelude::*;
use super::snapshot::restore::generate_token;
use super::snapshot::restore::revision::{recommend_for_snapshot, warn_not_recorded};
use super::usage::to_signed;

/// The most damages, or ranges of revisions, that a message lists.
const MAX_LISTED: usize = 5;

etcdsh_base::code_subset! {
    /// Checks of `data-dir repair` that the user can override.
    pub enum RepairRefusalCode {
        WritesMissing = WRITES_MISSING,
        V2Data = V2_DATA,
    }
}

args! {
    /// Parameters of `data-dir repair`.
    pub struct Args(
        /// The data directory of a stopped member.
        dir: PathBuf,
        /// The snapshot to write; by default repaired-TIME.db in the current directory.
        file: Option<PathBuf>,
    ) {
        /// Also install the result in the data directory, and archive the old files. Only for a cluster of one member.
        in_place: bool,
        /// The WAL directory, if it is not in the data directory.
        wal_dir: Option<PathBuf>,
        /// A snapshot or a backup location, to which the WAL is applied if the database is unusable.
        backup: Option<PathBuf>,
        /// The etcd binary that applies the WAL; by default one of the data's version on this host.
        etcd: Option<PathBuf>,
        /// Checks to override: writes_missing, v2_data.
        allow: Vec<RepairRefusalCode>,
        /// Replace an existing snapshot file.
        force: bool,
        /// Show the damage and the method, but start no etcd and change nothing.
        dry_run: bool,
    }
}

record! {
    /// Revisions whose writes may be missing.
    pub struct MissingRevisionRange {
        /// The first revision.
        first: Revision,
        /// The last revision; null if any later one may be missing.
        last: Option<Revision>,
    }
}

record! {
    /// The result of `data-dir repair`.
    pub struct RepairReport {
        /// True unless a dry run is refused.
        #[role(Verdict)]
        ok: bool,
        /// True if the result has every write: its database is valid, and the WAL continues it without a gap.
        complete: bool,
        /// The data to which the WAL is applied: database, previous_transaction, backup, wal or readable_keys.
        method: RepairMethod,
        /// The damage that was found.
        damage: Vec<String>,
        /// The number of write requests that come from the WAL.
        wal_writes: i64,
        /// The revisions whose writes may be missing.
        missing_revisions: Vec<MissingRevisionRange>,
        /// The snapshot; null for a dry run.
        path: Option<String>,
        /// The number of keys in the snapshot.
        total_keys: Option<i64>,
        /// The revision of the snapshot, or with `--in-place` the one at which the member starts.
        revision: Option<Revision>,
        /// With `--in-place`, the ID of the cluster, in hex.
        cluster_id: Option<ClusterId>,
        /// With `--in-place`, the path to which the old files were archived.
        data_dir_aside: Option<String>,
        /// What may be missing, and the next step.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        advice: Vec<String>,
        /// True if the result was installed in the data directory.
        #[role(Detail)]
        changed: bool,
        /// True if this is a dry run that has found something to change.
        #[role(Detail)]
        would_change: bool,
    }
}

pub(crate) struct DataDirRepair;

impl Operation for DataDirRepair {
    const SPEC: OperationSpec = OperationSpec {
        name: "data-dir repair",
        summary: "Repair the damaged files of a stopped member.",
        details: "The command writes the recovered data as a verified snapshot, and changes the data directory only \
                  with `--in-place`. No profile is needed.\n\n\
                  The command tries the database, its previous transaction, the backup and an empty database, in this \
                  order, and applies the WAL to the first one that the WAL continues without a gap. If each of them \
                  leaves a gap, pass `--allow writes_missing` to keep every readable key.\n\n\
                  An etcd binary applies the WAL to a copy, which no client or peer can reach.",
        search: &["corrupt", "salvage", "bbolt", "page", "k3s", "power", "outage", "panic", "wal", "database"],
        target: OperationTarget::Nothing,
        read_at: &["backup"],
        reads_backup: true,
        examples: &[
            example!("Show what is damaged, and what can be kept", dir = "/var/lib/etcd", dry_run = true),
            example!("Write a snapshot", dir = "/var/lib/etcd", file = "repaired.db"),
            example!("Repair the only member of a cluster", dir = "/var/lib/etcd", in_place = true),
        ],
        value_names: &[("dir", "DIR"), ("backup", "LOCATION"), ("etcd", "PATH")],
        ..changes(Capability::Restore)
    };
    type Args = Args;
    type Report = RepairReport;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<RepairReport> {
        let stopped = lock_data_dir(ctx, &args)?;
        let path = choose_path(ctx, &args, &stopped)?;
        let backups = locate_backups(ctx, &args).await?;

        // The file is created first, so that an existing one is reported before any work.
        let mut file = None;
        let mut scratch = ctx.caller_dirs().state.join("repair");
        if !args.dry_run {
            file =
                Some(NewFile::create(&path, args.force).map_err(|error| error.with_renamed_argument("path", "file"))?);
            scratch = path.with_file_name("repair");
        }
        if let Some(secret) = backups.iter().find(|backup| backup.is_secret()) {
            scratch = file_source::choose_dirs_for_copies(ctx, secret)?.state.join("repair");
        }
        let scratch = StagingDir::create_beside(&scratch)?;

        let mut plan = RepairPlan::read(ctx, &stopped, backups, scratch.path()).await?;
        plan.find_program(ctx, &args).await?;
        let would_change = args.dry_run && args.in_place;
        if let Err(refusal) = plan.check(&args) {
            let report = RepairReport { ok: false, would_change, advice: Vec::new(), ..plan.build_report() };
            let shown = if args.dry_run { to_value(&report).ok() } else { None };
            return Err(Error::from(refusal).with_refused_plan(shown));
        }
        if args.in_place {
            warn_of_links(ctx, &stopped);
        }
        let Some(mut file) = file else { return Ok(RepairReport { would_change, ..plan.build_report() }) };

        let saved = plan.save(ctx, scratch.path(), file.part_path()).await?;
        // The result may have shown a further loss.
        plan.check(&args)?;
        file.finish()?;

        let mut report = RepairReport {
            changed: args.in_place,
            path: Some(path.to_string_lossy().into_owned()),
            total_keys: Some(to_signed(saved.keys)),
            revision: Some(Revision(saved.revision)),
            ..plan.build_report()
        };
        if args.in_place {
            let files = plan.plan_member_files(ctx, saved)?;
            report.cluster_id = Some(files.owner.cluster);
            report.revision = Some(Revision(files.raised_revision.unwrap_or(saved.revision)));
            let archive =
                file_source::create_from_file(ctx, "file", &path, move |image| stopped.install(image, &files)).await?;
            report.data_dir_aside = Some(archive.to_string_lossy().into_owned());
        }

        report.advice.push(plan.suggest_next_step(&args, &path));
        Ok(report)
    }

    fn build_screen(report: &RepairReport, _cluster: &str) -> Option<ResultScreen> {
        let result = if report.complete { "complete" } else { "incomplete" };
        let answer = match &report.path {
            None => format!("Dry run: the repaired data would be {result}."),
            Some(_) if report.changed => format!("Repaired the data directory; its data is {result}."),
            Some(_) => format!("Saved a repaired snapshot, whose data is {result}."),
        };

        let columns = &[
            "damage",
            "method",
            "wal_writes",
            "missing_revisions",
            "path",
            "total_keys",
            "revision",
            "cluster_id",
            "data_dir_aside",
        ];
        Some(ResultScreen::new(answer).with_part(ScreenPart::Columns(columns)).with_lines(report.advice.clone()))
    }
}

fn lock_data_dir(ctx: &CallContext<'_>, args: &Args) -> Result<StoppedDataDir> {
    let lock = || StoppedDataDir::lock(&args.dir, args.wal_dir.as_deref());
    let stopped = lock()?;
    let Some(archive) = stopped.find_interrupted_install() else { return Ok(stopped) };
    if !args.in_place || args.dry_run {
        let help = "run the command with `--in-place` and without `--dry-run`, which finishes that repair";
        return Err(BadArgument::invalid("dir", "has an interrupted repair", help).into());
    }

    stopped.finish_install(&archive)?;
    ctx.warn(format!(
        "an interrupted repair was finished first, so this report is about its result; the damaged files are in {}",
        archive.display()
    ));
    lock()
}

fn warn_of_links(ctx: &CallContext<'_>, stopped: &StoppedDataDir) {
    for (link, target) in stopped.list_replaced_links() {
        ctx.warn(format!(
            "the repair replaces the symbolic link {} with the new files, and the old ones stay in {}; to use that disk \
             again, move the new files to it and link them before you start etcd",
            link.display(),
            target.display()
        ));
    }
}

fn choose_path(ctx: &CallContext<'_>, args: &Args, stopped: &StoppedDataDir) -> Result<PathBuf> {
    let name = format!("repaired-{}.db", chrono::Utc::now().format("%Y%m%dT%H%M%S%.3fZ"));
    let path = args.file.clone().unwrap_or_else(|| ctx.caller_dirs().cwd.join(name));
    if SnapshotForm::from_name(&path) != SnapshotForm::default() {
        let help = "a repair writes a plain snapshot, so end the name in .db";
        return Err(BadArgument::invalid("file", "has the name of a compressed or encrypted file", help).into());
    }

    let directory = path.parent().and_then(|parent| parent.canonicalize().ok()).unwrap_or_default();
    if !args.dry_run && (directory.starts_with(&stopped.member) || Some(directory) == stopped.find_wal()) {
        let help = "pass a file in another directory as the second argument";
        return Err(BadArgument::invalid("file", "would be among the member's own files", help).into());
    }
    Ok(path)
}

/// Returns the backup, and for a state of a continuous backup also its base snapshot.
async fn locate_backups(ctx: &CallContext<'_>, args: &Args) -> Result<Vec<DatabaseFile>> {
    let Some(path) = &args.backup else { return Ok(Vec::new()) };
    let mut files = vec![file_source::locate_database(ctx, "backup", path).await?];
    if let Some(point) = ctx.find_point_in_time(path)
        && let Some((base, _)) = split_point_in_time(&point.pinned)
    {
        files.push(file_source::locate_database(ctx, "backup", &base).await?);
    }
    Ok(files)
}

struct RepairPlan {
    survey: DiskSurvey,
    base: RepairBase,
    identity: ClusterIdentity,
    wal: Option<PathBuf>,
    /// The number of writes in the WAL that the base lacks.
    writes: u64,
    program: Option<EtcdProgram>,
}

impl RepairPlan {
    async fn read(
        ctx: &CallContext<'_>,
        stopped: &StoppedDataDir,
        backups: Vec<DatabaseFile>,
        scratch: &Path,
    ) -> Result<Self> {
        let database = file_source::find_database(&stopped.member.join("snap/db"))?;
        let (snapshot, corrupt) = SnapFile::find_newest(&stopped.member.join("snap"));
        let wal = stopped.find_wal();
        let scratch = scratch.to_owned();

        file_source::run_on_files(ctx, &database.clone(), move |control| {
            let backups = backups.into_iter().map(|file| open_store(file, Arc::clone(&control)));
            let backups = backups.collect::<Result<Vec<_>, _>>()?;
            let existing = if database.exists() { Some(&*database) } else { None };
            let mut survey = DiskSurvey::read(existing, snapshot, wal.as_deref(), &control)?;
            survey.damage.extend(corrupt.iter().map(|(_, problem)| problem.to_string()));

            // A state of a continuous backup has the Raft index of its base snapshot, so the WAL continues only that.
            let mut base = match survey.find_complete_base(backups.last(), &scratch)? {
                Some(base) => base,
                None => survey.salvage_base(&backups, &scratch)?,
            };
            if survey.wal.is_truncated {
                base.losses.from_revision.get_or_insert(base.revision + 1);
            }

            let identity = survey.find_identity(&base)?;
            let writes = survey.count_later_writes(&base)?;
            Ok(RepairPlan { survey, base, identity, wal, writes, program: None })
        })
        .await
    }

    async fn find_program(&mut self, ctx: &CallContext<'_>, args: &Args) -> Result<()> {
        if self.writes == 0 {
            return Ok(());
        }

        let named = args.etcd.as_ref().map(|path| path.to_string_lossy());
        self.program = EtcdProgram::find_local(ctx, named.as_deref(), self.identity.version).await?;
        if named.is_some() && self.program.is_none() {
            return Err(BadArgument::invalid(
                "etcd",
                "does not print an etcd version",
                "pass the path of an etcd binary",
            )
            .into());
        }
        Ok(())
    }

    fn is_complete(&self) -> bool {
        self.base.losses == RepairLosses::default()
    }

    fn check(&self, args: &Args) -> Result<(), RepairRefusal> {
        let damage = join_first(&self.survey.damage, "; ");
        if !self.is_complete() && self.base.revision <= 1 && self.writes == 0 {
            return Err(RepairRefusal::NothingLeft { damage });
        }

        if args.in_place {
            self.only_member()?;
            // etcd creates an empty database in place of a missing one.
            let is_new = self.base.method == RepairMethod::ReadableKeys
                && self.base.records.applied.consistent_index.is_none_or(|index| index < 1);
            let has_lost_auth = self.base.losses.buckets.iter().any(|name| name.starts_with("auth"));
            if is_new || has_lost_auth {
                return Err(RepairRefusal::Unreadable { what: "the authentication data" });
            }
            if self.identity.has_v2_data && !args.allow.contains(&RepairRefusalCode::V2Data) {
                return Err(RepairRefusal::V2Data);
            }
        }

        if !self.is_complete() && !args.allow.contains(&RepairRefusalCode::WritesMissing) {
            let losses = self.describe_losses().join("; ");
            return Err(RepairRefusal::Incomplete { damage, losses, has_wal: self.wal.is_some() });
        }
        if self.writes > 0 && self.program.is_none() {
            let version = match self.identity.version {
                Some(version) => format!("{}.{}", version.major, version.minor),
                None => "3".to_owned(),
            };
            return Err(RepairRefusal::NoProgram { writes: self.writes, version });
        }
        Ok(())
    }

    fn only_member(&self) -> Result<&Member, RepairRefusal> {
        let is_whole = !self.base.losses.buckets.iter().any(|name| name == "members");
        match self.identity.members.as_slice() {
            [] => Err(RepairRefusal::Unreadable { what: "the members" }),
            [_] if !is_whole => Err(RepairRefusal::Unreadable { what: "the members" }),
            [only] if self.survey.wal.owner.is_none_or(|owner| owner.member == only.id) => Ok(only),
            members => Err(RepairRefusal::OtherMembers { names: members.iter().map(Member::display_name).join(", ") }),
        }
    }

    async fn save(&mut self, ctx: &CallContext<'_>, scratch: &Path, file: &Path) -> Result<SavedDatabase> {
        let indexes = self.base.after + 1..=self.survey.wal.end;
        let mut later = None;
        if let (Some(wal), Some(program)) = (&self.wal, &self.program) {
            later = Some(LaterEntries { wal, indexes, programs: vec![program.clone()], timeout: APPLY_TIMEOUT });
        }

        let mut identity = self.identity.clone();
        if !self.is_complete() {
            // With a Raft index, the snapshot would pass for a backup that the WAL continues.
            identity.index = 0;
        }

        let base = &self.base.database;
        let parts = SnapshotParts { base, is_temporary: base.starts_with(scratch), later, identity: Some(identity) };
        let saved = save_with_later_entries(ctx, parts, file).await?;

        // Only the result shows up to which revision a truncated WAL has every write.
        if self.survey.wal.is_truncated && self.base.method != RepairMethod::ReadableKeys {
            self.base.losses.from_revision = Some(saved.revision + 1);
        }
        if saved.revision < self.survey.seen_revision {
            self.base.losses.from_revision.get_or_insert(saved.revision + 1);
        }
        Ok(saved)
    }

    /// Returns the same cluster for a complete result, and otherwise a new one, as after a restore.
    fn plan_member_files(&self, ctx: &CallContext<'_>, saved: SavedDatabase) -> Result<NewMemberFiles> {
        let member = self.only_member()?;
        let mut identity = self.identity.clone();
        // An etcd that is waiting for the lock has opened the old database. It exits, because that is behind the new
        // WAL.
        identity.index += 1;

        let old = self.survey.wal.owner;
        if let Some(owner) = old
            && self.is_complete()
        {
            identity.term = identity.term.max(self.survey.wal.term);
            return Ok(NewMemberFiles { owner, identity, raised_revision: None });
        }

        // etcd publishes its name at each start.
        let name = if member.name.is_empty() { member.id.to_string() } else { member.name.clone() };
        let urls: Vec<_> = member.peer_urls.iter().map(|url| (name.clone(), url.clone())).collect();
        let cluster = NewCluster::from_settings(&name, &urls, &generate_token(), &member.peer_urls)?;

        let old_cluster = match old {
            Some(owner) => owner.cluster,
            None => NewCluster::compute_id(&identity.members),
        };
        let origins = [old_cluster.to_string()];
        let newest = saved.revision.max(self.survey.seen_revision);
        let revision = raise_revision(newest, recommend_for_snapshot(ctx, None, Revision(newest), &origins, None).by)?;
        if let Err(error) = record_restore(ctx.caller_dirs(), origins, cluster.id, Revision(revision)) {
            ctx.send_event(&warn_not_recorded(&error));
        }

        Ok(NewMemberFiles {
            owner: WalMetadata { member: cluster.local, cluster: cluster.id },
            identity: ClusterIdentity { members: cluster.members, removed: Vec::new(), term: 1, ..identity },
            raised_revision: Some(revision),
        })
    }

    fn describe_losses(&self) -> Vec<String> {
        let RepairLosses { revisions, from_revision, buckets } = &self.base.losses;
        let mut ranges = Vec::new();
        for (first, last) in revisions {
            ranges.push(if first == last { first.to_string() } else { format!("{first} to {last}") });
        }
        if let Some(first) = from_revision {
            ranges.push(format!("{first} and later"));
        }

        let mut losses = Vec::new();
        if !ranges.is_empty() {
            losses.push(format!(
                "writes of the revisions {} may be missing, so older values or deleted keys may be back",
                join_first(&ranges, ", ")
            ));
        }
        if buckets.iter().any(|name| name == "lease") {
            losses.push("leases may be missing, and their keys never expire".to_owned());
        }
        if buckets.iter().any(|name| name.starts_with("auth")) {
            losses.push("users and roles may be missing, and authentication may be disabled".to_owned());
        }
        if losses.is_empty() && !buckets.is_empty() {
            losses.push(format!("records of the buckets {} are missing", buckets.join(", ")));
        }
        losses
    }

    fn build_report(&self) -> RepairReport {
        let losses = &self.base.losses;
        let mut missing_revisions = Vec::new();
        for (first, last) in &losses.revisions {
            missing_revisions.push(MissingRevisionRange { first: Revision(*first), last: Some(Revision(*last)) });
        }
        if let Some(first) = losses.from_revision {
            missing_revisions.push(MissingRevisionRange { first: Revision(first), last: None });
        }

        let mut advice = self.describe_losses();
        if self.identity.has_v2_data {
            advice.push(RepairRefusal::V2Data.to_string());
        }

        RepairReport {
            ok: true,
            changed: false,
            would_change: false,
            complete: self.is_complete(),
            method: self.base.method,
            damage: self.survey.damage.clone(),
            wal_writes: to_signed(self.writes),
            missing_revisions,
            path: None,
            total_keys: None,
            revision: None,
            cluster_id: None,
            data_dir_aside: None,
            advice,
        }
    }

    fn suggest_next_step(&self, args: &Args, path: &Path) -> String {
        let file = quote_argument(&path.to_string_lossy());
        if args.in_place {
            return "start etcd with its usual settings".to_owned();
        }

        match self.check(&Args { in_place: true, ..args.clone() }) {
            Ok(()) => format!(
                "to install the result, run `{}`, or follow `snapshot restore plan {file}`",
                format_in_place_command(args)
            ),
            Err(RepairRefusal::OtherMembers { .. }) => format!(
                "the other members may have later writes. If they have a quorum, use `member replace`; otherwise stop all \
                 members, and follow `snapshot restore plan {file}`"
            ),
            Err(_) => format!("to start a cluster with the result, follow `snapshot restore plan {file}`"),
        }
    }
}

fn format_in_place_command(args: &Args) -> String {
    let mut command = format!("data-dir repair {} --in-place", quote_argument(&args.dir.to_string_lossy()));
    for (option, path) in [("--wal-dir", &args.wal_dir), ("--backup", &args.backup), ("--etcd", &args.etcd)] {
        if let Some(path) = path {
            command += &format!(" {option} {}", quote_argument(&path.to_string_lossy()));
        }
    }
    if !args.allow.is_empty() {
        command += &format!(" --allow {}", args.allow.iter().map(|code| code.word()).join(","));
    }
    command
}

fn join_first(items: &[String], separator: &str) -> String {
    match items.split_at_checked(MAX_LISTED) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(separator), rest.len()),
        _ => items.join(separator),
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
enum RepairRefusal {
    #[error("the data cannot be repaired completely: {losses}. The damage: {damage}")]
    #[info(code = "writes_missing")]
    #[help(if !*has_wal, "if the WAL is in another directory, pass `--wal-dir`; to go on without it, add `--allow writes_missing`")]
    #[help(
        "if other members have a quorum, use `member replace`. Otherwise pass a recent backup with `--backup`, or keep every readable key with `--allow writes_missing`"
    )]
    Incomplete { damage: String, losses: String, has_wal: bool },
    #[error("no key can be read: {damage}")]
    #[info(code = "nothing_left")]
    #[help("use `member replace` if other members have a quorum, or restore a backup with `snapshot restore plan`")]
    NothingLeft { damage: String },
    #[error("no etcd {version} binary was found that could apply the writes that only the WAL has ({writes})")]
    #[info(code = "program_not_found")]
    #[help("download a release of etcd {version}, and pass the path of its binary with `--etcd`")]
    NoProgram { writes: u64, version: String },
    #[error("`--in-place` is for the only member of a cluster, but this cluster has the members {names}")]
    #[info(code = "not_only_member")]
    #[help(
        "if the others have a quorum, use `member replace`. Otherwise omit `--in-place`, and restore all members from the snapshot with `snapshot restore plan`"
    )]
    OtherMembers { names: String },
    #[error("the result cannot be installed, because {what} are unreadable")]
    #[info(code = "record_damaged")]
    #[help(
        "pass a recent backup with `--backup`. Otherwise omit `--in-place`, restore the snapshot with `snapshot restore plan`, and check the users before clients connect"
    )]
    Unreadable { what: &'static str },
    #[error("the member has keys or users of the v2 API, which a repair does not keep")]
    #[info(code = "v2_data")]
    #[help("to go on without them, add `--allow v2_data`; they stay in the archived files")]
    V2Data,
}
