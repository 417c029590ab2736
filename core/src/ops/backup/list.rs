//! `backup list`: lists the backups in a location, or finds the one for a point in time.

mod others;

use std::collections::BTreeSet;

use chrono::{DateTime, Utc};
use etcdsh_backup::catalog::{BackupCatalog, UnsentEvents};
use etcdsh_backup::check::find_problem;
use etcdsh_backup::gaps::describe_gaps;
use etcdsh_backup::log::ChangeLogs;
use etcdsh_backup::metadata::{BackupFile, InvalidBackup, file_name};
use etcdsh_backup::retention::describe_future_times;
use etcdsh_backup::{BackupLocation, BackupRepository, recorded};
use etcdsh_base::codes;
use etcdsh_base::units::escape_text;
use etcdsh_base::value::to_value;
use etcdsh_observe::call::context::NotRecorded;
use etcdsh_observe::call::data_source::split_point_in_time;
use etcdsh_storage::format::changes::PastLimit;

use crate::ops::prelude::*;

args! {
    /// Parameters of `backup list`.
    pub struct Args(
        /// Backup location: a directory or s3://BUCKET/PREFIX; by default `backups` of the profile.
        folder: Option<PathBuf>,
    ) {
        /// List only the newest valid snapshot of each cluster at this time.
        at: Option<UtcTimestamp>,
        /// List only the newest valid snapshot of each cluster up to this revision.
        revision: Option<i64>,
        /// Read all files from the location, and check that they are unchanged. With `--at`, corrupt backups are
        /// skipped.
        check: bool,
        /// Also list snapshots of other tools, such as OpenShift, k3s, kops or Talos.
        others: bool,
        /// List only the newest state of each history, with its change log. Each path can be passed to a restore or a
        /// drill. A single snapshot or point in time is listed as it is.
        newest: bool,
    }
}

choice! {
    /// The result of checking a backup.
    pub enum BackupCheckVerdict {
        /// The file is unchanged and valid.
        Valid = "sound",
        /// The file was not checked, or its time is wrong.
        Unknown = "unknown",
        /// The file is corrupt or incomplete.
        Corrupt = "damaged",
    }
}

record! {
    /// A backup.
    #[derive(Default)]
    pub struct BackupRow {
        /// The time of the backup: it has no newer data. For snapshots of other tools, the file time.
        time: Option<UtcTimestamp>,
        /// The newest revision in it.
        revision: Option<Revision>,
        /// Its size.
        size: Option<ByteSize>,
        /// True if it was valid when it was saved. For snapshots of other tools, true if `--check` found no corruption.
        verified: bool,
        /// The reason why it does not count as a backup: its metadata file is missing, the file has changed, or its
        /// time is in the future. With `--newest`, what is newer and cannot be used.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        error: Option<String>,
        /// The file.
        path: String,
        /// The number of existing keys.
        total_keys: Option<i64>,
        /// The raft index of the last applied entry.
        raft_index: Option<i64>,
        /// The cluster ID, in hex; null for snapshots of other tools.
        cluster_id: Option<ClusterId>,
        /// The ID of the member that it was read from, in hex.
        member_id: Option<MemberId>,
        /// That member's name.
        member: Option<String>,
        /// That member's etcd version.
        etcd: Option<String>,
        /// The etcd version that the data is for.
        version: Option<String>,
        /// The CRC-32C of its content, as in `etcdutl snapshot status`.
        hash: Option<u32>,
        /// True if the file is encrypted with age.
        encrypted: bool,
        /// For a base snapshot, the last time that its change log can restore. Only `backup list` sets it.
        restorable_to: Option<UtcTimestamp>,
        /// The last revision that it can restore.
        restorable_revision: Option<Revision>,
        /// The result of `--check`: sound, unknown or damaged; null without it.
        #[role(Verdict)]
        verdict: Option<BackupCheckVerdict>,
        /// The ID of its history. Clusters with the same cluster ID have different ones, and so does a cluster after a
        /// loss of data.
        history_id: Option<String>,
        /// True if revisions are missing from the backup, because its member had lost writes. False does not rule out
        /// such a loss: it cannot be seen after a compaction, in backups of etcdsh 0.1.0, or without `--check` in
        /// snapshots of other tools.
        lacks_revisions: bool,
        /// True if the file is compressed.
        compressed: bool,
        /// The SHA-256 of the whole file, in hex, as sha256sum prints it.
        file_sha256: Option<String>,
        /// True if another voter had the same data when it was saved. False if they differed, or were not compared.
        confirmed: bool,
    }
}

pub(crate) struct BackupList;

impl Operation for BackupList {
    const SPEC: OperationSpec = OperationSpec {
        name: "backup list",
        summary: "List the backups in a directory or a bucket.",
        details: "The newest backup is listed first. The list comes from the metadata file of each backup. If `backup \
                  follow` writes to the location, a line shows the recovery window and its gaps. To restore the newest \
                  state, pass the location itself to a command, not a snapshot from this list.\n\n\
                  With `--check`, all snapshots and segments are read from the location, and the exit code is 4 if one \
                  is corrupt or missing, or if there is none. Without its key, an encrypted backup is checked by its \
                  SHA-256.\n\n\
                  If a backup is dated more than a minute in the future, a clock was wrong. Such a backup is listed \
                  after the valid ones, with an error, and is ignored by `--at`. Corrupt or incomplete backups are \
                  listed last, with an error, and are never deleted automatically. With `--others`, snapshots of other \
                  tools are listed too, from the location and its direct subdirectories.",
        multi_cluster: on_multiple_clusters(ClusterPace::LimitedIf("check"), &["folder"]),
        search: &["snapshots", "retention", "pitr", "window", "latest", "newest", "s3"],
        target: OperationTarget::Settings(&["folder"]),
        discovery: DiscoveryUse::Never,
        reads_backup: true,
        shows_prediction: true,
        row_noun: "backups",
        examples: &[
            example!("List the backups", folder = "/backup/etcd"),
            example!(
                "Find the backup to restore for a point in time",
                folder = "/backup/etcd",
                at = "2026-11-27T03:00:00Z"
            ),
            example!("Check all backups for corruption", folder = "/backup/etcd", check = true),
        ],
        value_names: &[("folder", "LOCATION")],
        ..READS
    };
    type Args = Args;
    type Report = Vec<BackupRow>;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<Vec<BackupRow>> {
        let Args { folder, at, revision, check, others, newest } = args;
        let location = BackupLocation::choose(ctx, folder)?;
        let is_limited = at.is_some() || revision.is_some();
        if others && is_limited {
            let help = "omit `--others`: copying may have changed the times of other snapshots";
            return Err(BadArgument::invalid("others", "cannot be combined with `--at` or `--revision`", help).into());
        }

        if newest && (is_limited || check || others) {
            let problem = "cannot be combined with `--at`, `--revision`, `--check` or `--others`";
            return Err(BadArgument::invalid("newest", problem, "omit `--newest`").into());
        }
        if newest {
            return list_newest_states(ctx, &location).await;
        }

        let (mut catalog, now, other_rows) = match ctx.replay() {
            Some(_) if check || others => {
                return Err(NotRecorded("a recording does not contain the backup files".to_owned()).into());
            }
            Some(replay) => {
                let (snapshots, now) = recorded::read_backups(replay)?;
                (BackupCatalog { location, snapshots, logs: ChangeLogs::default() }, now, Vec::new())
            }
            None => {
                if check {
                    ctx.bypass_cache();
                }
                let repository = BackupRepository::open(ctx, &location)?;
                let mut catalog = repository.read_predicted_catalog(ctx, false).await?;
                if catalog.add_unsent(ctx, UnsentEvents::Overdue).await {
                    ctx.warn(format!(
                        "the last events of the change log are only on this host, until `backup follow` sends them to {location}"
                    ));
                }

                let other_rows = others::list_or_hint(ctx, &repository, &catalog, others.then_some(check)).await?;
                (catalog, Utc::now(), other_rows)
            }
        };

        let future = select_past(ctx, &mut catalog, at, revision, now);
        warn_of_problems(ctx, &catalog);

        let mut rows = if is_limited {
            find_newest(ctx, &catalog.snapshots.backups, check).await?
        } else {
            list_all(ctx, &catalog, &future, check).await?
        };
        rows.extend(other_rows);

        let checks_all = check && !is_limited;
        add_change_logs(ctx, &mut catalog, &mut rows, checks_all).await?;
        if check && rows.is_empty() {
            return Err(refuse_empty_check(catalog.location));
        }
        Ok(rows)
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{location} has no backup to check")]
#[info(code = "no_backup")]
#[help("check that `backup run` writes to this location, and that its disk is mounted")]
struct NothingToCheck {
    location: BackupLocation,
}

/// Returns an error with a row, from which the command line takes its exit code and monitoring its state.
fn refuse_empty_check(location: BackupLocation) -> Error {
    let path = location.to_string();
    let error = Error::from(NothingToCheck { location });
    let verdict = Some(BackupCheckVerdict::Corrupt);
    let row = BackupRow { path, error: Some(error.to_string()), verdict, ..BackupRow::default() };
    error.with_refused_plan(to_value(&[row]).ok())
}

/// Lists the newest state of each history, in the row of its base snapshot.
async fn list_newest_states(ctx: &CallContext<'_>, location: &BackupLocation) -> Result<Vec<BackupRow>> {
    let single = vec![BackupRow { path: location.to_string(), ..BackupRow::default() }];
    if split_point_in_time(location.path()).is_some() {
        return Ok(single);
    }

    let catalog = if let Some(replay) = ctx.replay() {
        BackupCatalog { snapshots: recorded::read_backups(replay)?.0, ..BackupCatalog::empty(location) }
    } else {
        let repository = BackupRepository::open(ctx, location)?;
        let catalog = match repository.read_catalog_with_unsent(ctx).await {
            Err(error) if error.code() == codes::NOT_A_FOLDER => return Ok(single),
            catalog => catalog?,
        };
        others::list_or_hint(ctx, &repository, &catalog, None).await?;
        catalog
    };
    warn_of_problems(ctx, &catalog);

    let mut rows = Vec::new();
    for state in catalog.list_newest_states() {
        let base = catalog.snapshots.backups.iter().find(|backup| backup.path == state.base_path);
        let omissions = catalog.list_omissions(&state);
        rows.push(BackupRow {
            error: if omissions.is_empty() { None } else { Some(escape_text(&omissions.join("; "))) },
            path: state.to_name().to_string_lossy().into_owned(),
            time: Some(state.dated),
            revision: Some(state.revision),
            ..base.map(build_row).unwrap_or_default()
        });
    }
    Ok(rows)
}

/// Keeps the backups up to a time or revision in a catalog. Warns of those from the future, and returns them.
fn select_past(
    ctx: &CallContext<'_>,
    catalog: &mut BackupCatalog,
    at: Option<UtcTimestamp>,
    revision: Option<i64>,
    now: DateTime<Utc>,
) -> Vec<BackupFile> {
    let snapshots = &mut catalog.snapshots;
    // Clocks differ between hosts, so one minute is tolerated.
    let first_past =
        snapshots.backups.partition_point(|backup| backup.metadata.time > now + chrono::Duration::minutes(1));
    let future: Vec<BackupFile> = snapshots.backups.drain(..first_past).collect();
    if !future.is_empty() {
        let handling = if at.is_some() || revision.is_some() { "ignored" } else { "listed after all others" };
        ctx.warn(describe_future_times(future.len(), handling));
    }

    let is_within = |backup: &BackupFile| {
        at.is_none_or(|at| backup.metadata.timestamp() <= at)
            && revision.is_none_or(|last| backup.metadata.revision.0 <= last)
    };
    snapshots.backups.retain(is_within);
    future
}

/// Warns of lost revisions, of gaps, and of the files that do not count as backups.
fn warn_of_problems(ctx: &CallContext<'_>, catalog: &BackupCatalog) {
    let snapshots = &catalog.snapshots;
    let clusters: BTreeSet<_> = snapshots.backups.iter().map(|backup| backup.metadata.cluster_id).collect();
    for cluster in clusters {
        let of_cluster = snapshots.backups.iter().filter(|backup| backup.metadata.cluster_id == cluster);
        if let Some(warning) = catalog.describe_lost_revisions(ctx.caller_dirs(), of_cluster) {
            ctx.warn(warning);
        }
    }
    if let Some(warning) = describe_gaps(&snapshots.backups) {
        ctx.warn(warning);
    }

    for invalid in &snapshots.invalid {
        warn_unusable(ctx, &invalid.path, &invalid.problem);
    }
    for file in snapshots.incomplete.iter().filter(|file| !file.is_abandoned) {
        warn_unusable(ctx, &file.path, "it has no metadata file yet; a run is in progress, or was killed");
    }
}

async fn list_all(
    ctx: &CallContext<'_>,
    catalog: &BackupCatalog,
    future: &[BackupFile],
    check: bool,
) -> Result<Vec<BackupRow>> {
    let past = catalog.snapshots.backups.iter().map(|backup| (backup, None));
    let mut rows = Vec::new();
    for (backup, remark) in past.chain(future.iter().map(|backup| (backup, Some(IN_FUTURE)))) {
        let mut problem = None;
        if check {
            // A `backup run` may delete some while all are read.
            let Some(checked) = find_problem(ctx, backup).await? else { continue };
            problem = checked;
        }

        let verdict = if let Some(problem) = &problem {
            warn_unusable(ctx, &backup.path, problem);
            BackupCheckVerdict::Corrupt
        } else if !backup.metadata.verified {
            warn_unusable(ctx, &backup.path, SAVED_CORRUPT);
            BackupCheckVerdict::Corrupt
        } else if remark.is_some() {
            BackupCheckVerdict::Unknown
        } else {
            BackupCheckVerdict::Valid
        };

        rows.push(BackupRow {
            verdict: check.then_some(verdict),
            error: problem.or(remark.map(str::to_owned)),
            ..build_row(backup)
        });
    }

    for invalid in &catalog.snapshots.invalid {
        let verdict = if invalid.is_archived { BackupCheckVerdict::Unknown } else { BackupCheckVerdict::Corrupt };
        rows.push(BackupRow { verdict: check.then_some(verdict), ..build_invalid_row(invalid) });
    }
    Ok(rows)
}

/// Adds what the change logs restore, to the rows and as a summary. A check adds a row for each of their problems.
async fn add_change_logs(
    ctx: &CallContext<'_>,
    catalog: &mut BackupCatalog,
    rows: &mut Vec<BackupRow>,
    check: bool,
) -> Result<()> {
    let logs = &mut catalog.logs.logs;
    let mut problems = catalog.logs.problems.clone();
    for log in logs.iter_mut() {
        problems.extend(log.list_missing());
        if check {
            let is_valid =
                |name: &str| rows.iter().any(|row| file_name(row.path.as_ref()) == name && row.error.is_none());
            problems.extend(log.drop_corrupt(ctx, is_valid).await?.iter().map(Error::to_single_line));
        }
    }

    // The row of a base snapshot shows how far its change log reaches.
    for row in rows.iter_mut() {
        let route = logs.iter().find_map(|log| log.find_route(PastLimit::End, Some(&file_name(row.path.as_ref()))));
        (row.restorable_to, row.restorable_revision) = route.map(|route| (route.dated, route.revision)).unzip();
    }

    for problem in problems {
        ctx.warn(problem.clone());
        if check {
            rows.push(BackupRow {
                path: catalog.location.path().join(etcdsh_backup::log::LOG_DIR).to_string_lossy().into_owned(),
                error: Some(escape_text(&problem)),
                verdict: Some(BackupCheckVerdict::Corrupt),
                ..BackupRow::default()
            });
        }
    }

    for line in BackupCatalog::describe_windows(logs.iter()) {
        ctx.inform(line);
    }
    if rows.iter().any(|row| row.encrypted) && ctx.load_identities().is_ok_and(|identities| identities.is_empty()) {
        ctx.inform(
            "the backups are encrypted; commands that read them need the private key as `--identity FILE`".to_owned(),
        );
    }
    Ok(())
}

/// Returns the newest valid backup of each history. Skipped backups are reported, because they could have been the
/// result.
async fn find_newest(ctx: &CallContext<'_>, backups: &[BackupFile], check: bool) -> Result<Vec<BackupRow>> {
    let mut found = Vec::<&BackupFile>::new();
    let mut rows = Vec::new();
    for backup in backups {
        if found.iter().any(|newer| backup.is_related_to(newer)) {
            continue;
        }

        if !backup.metadata.verified {
            warn_unusable(ctx, &backup.path, SAVED_CORRUPT);
            continue;
        }
        if check {
            // A `backup run` may have deleted it meanwhile.
            let Some(checked) = find_problem(ctx, backup).await? else { continue };
            if let Some(problem) = checked {
                warn_unusable(ctx, &backup.path, &problem);
                continue;
            }
        }

        found.push(backup);
        rows.push(BackupRow { verdict: check.then_some(BackupCheckVerdict::Valid), ..build_row(backup) });
    }
    Ok(rows)
}

/// Warns about an unusable backup: the column `error` may be cut off in a narrow terminal.
fn warn_unusable(ctx: &CallContext<'_>, path: &Path, problem: &str) {
    ctx.warn(format!("{} does not count as a backup: {problem}", path.display()));
}

pub(super) const SAVED_CORRUPT: &str = "it was already corrupt when it was saved";
const IN_FUTURE: &str = "its time is in the future: a clock was wrong";

pub(super) fn build_row(backup: &BackupFile) -> BackupRow {
    let BackupFile { path, metadata } = backup;
    BackupRow {
        path: path.to_string_lossy().into_owned(),
        time: metadata.time.timestamp_nanos_opt().map(UtcTimestamp),
        revision: Some(metadata.revision),
        raft_index: metadata.raft_index.and_then(|index| index.try_into().ok()),
        size: Some(ByteSize(metadata.size)),
        total_keys: metadata.total_keys.try_into().ok(),
        verified: metadata.verified,
        cluster_id: Some(metadata.cluster_id),
        member_id: Some(metadata.member_id),
        member: Some(escape_word(&metadata.member)),
        etcd: Some(escape_word(&metadata.etcd)),
        version: Some(escape_word(&metadata.version)),
        file_sha256: Some(escape_word(&metadata.sha256)),
        hash: Some(metadata.hash),
        restorable_to: None,
        restorable_revision: None,
        error: None,
        verdict: None,
        history_id: Some(backup.history_id().to_string()),
        encrypted: metadata.is_encrypted(),
        compressed: metadata.is_compressed(),
        lacks_revisions: metadata.lacks_revisions,
        confirmed: metadata.confirmed,
    }
}

pub(super) fn build_invalid_row(InvalidBackup { path, cluster_id, problem, .. }: &InvalidBackup) -> BackupRow {
    BackupRow {
        path: path.to_string_lossy().into_owned(),
        cluster_id: *cluster_id,
        error: Some(escape_text(problem)),
        ..BackupRow::default()
    }
}
