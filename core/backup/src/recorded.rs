//! The backups of a recording. A replay lists, adds and deletes their metadata, and touches no file.

use chrono::{DateTime, TimeDelta, Utc};
use etcdsh_observe::call::context::NotRecorded;
use etcdsh_observe::diagnosis::facts::BackupFacts;
use etcdsh_observe::replay::{Recording, Replay};

use super::prelude::*;
use crate::comparison::expects_comparison;
use crate::metadata::{BackupFile, BackupMetadata, SnapshotListing, to_timestamp};
use crate::status::select_valid_backups;

// The keys in a recording.
const LOCATION: &str = "folder of backups";
const CONTENTS: &str = "list of backups";

pub async fn record_backups(ctx: &CallContext<'_>, recording: &mut Recording, directory: Option<PathBuf>) {
    let Some(directory) = directory else { return };
    let list = async { BackupRepository::open(ctx, &BackupLocation::parse(&directory))?.list_snapshots().await };
    recording.store(CONTENTS, list.await);
    recording.store(LOCATION, Ok(directory));
}

/// Returns the location that was recorded, unless another one is given.
pub fn choose_backup_dir(replay: &Replay, given: Option<&Path>) -> Result<PathBuf> {
    let help = "record the backup location too: set `backups` in the profile, or use `record FILE --backups LOCATION`";
    let directory: PathBuf = replay.recall(LOCATION).map_err(|error| error.with_help(help))?;
    match given.filter(|given| *given != directory) {
        Some(other) => {
            let problem =
                format!("the recording has the backups in {}, not in {}", directory.display(), other.display());
            Err(etcdsh_base::Error::from(NotRecorded(problem)).with_help(help))
        }
        None => Ok(directory),
    }
}

/// Returns the backups, and the time of the replay.
pub fn read_backups(replay: &Replay) -> Result<(SnapshotListing, DateTime<Utc>)> {
    Ok((replay.recall(CONTENTS)?, DateTime::from_timestamp_nanos(replay.now().0)))
}

/// Replaces the backups, also those that `doctor` sees.
pub fn replace_backups(replay: &Replay, directory: &Path, contents: &SnapshotListing, now: DateTime<Utc>) {
    let mut recording = replay.lock();
    let valid = select_valid_backups(&contents.backups, recording.facts.view.cluster_id, to_timestamp(now));
    let (restorable, status) = match recording.facts.backups.clone() {
        BackupFacts::Listed { restorable, status, .. } => (restorable, status),
        _ => Default::default(),
    };
    recording.facts.backups =
        BackupFacts::Listed { location: directory.to_string_lossy().into_owned(), valid, restorable, status };
    recording.store(CONTENTS, Ok(contents));
}

/// Returns a backup as the cluster would save it at a time.
pub fn predict_backup(replay: &Replay, directory: &Path, time: DateTime<Utc>) -> BackupFile {
    let view = replay.lock().facts.view.clone();
    let mut metadata = BackupMetadata::for_planned_backup(view.cluster_id, time);
    metadata.confirmed = expects_comparison(&view);
    if let Some((member, status)) =
        view.members.iter().find_map(|observed| Some((&observed.member, observed.known_status()?)))
    {
        metadata.member_id = member.id;
        metadata.member = member.name.clone();
        metadata.etcd = status.version.clone();
        metadata.revision = view.newest_revision().unwrap_or(status.revision);
        metadata.size = status.db_size;
    }
    BackupFile { path: directory.join(format!("{}-{}.db", view.cluster_id, time.format("%Y%m%dT%H%M%SZ"))), metadata }
}

/// Moves all backups in time, so that the newest valid one of the cluster has this age. A cluster without one gets one.
///
/// # Errors
/// The recording has no backup location, or the age is over a century.
pub fn set_backup_age(replay: &Replay, age: ElapsedTime) -> Result<()> {
    if age.to_duration().as_secs() > 100 * 365 * 86_400 {
        return Err(BadArgument::invalid("age", "is over a century", "pass a time such as 3d").into());
    }

    let directory = choose_backup_dir(replay, None)?;
    let (mut contents, now) = read_backups(replay)?;
    let cluster = replay.lock().facts.view.cluster_id;
    let wanted = now - TimeDelta::nanoseconds(age.0);
    let newest =
        select_valid_backups(&contents.backups, cluster, to_timestamp(now)).first().map(|backup| backup.time.0);
    let shift = newest.map(|time| wanted - DateTime::from_timestamp_nanos(time));

    for metadata in contents.backups.iter_mut().map(|backup| &mut backup.metadata) {
        metadata.time += shift.unwrap_or_default();
        metadata.started = None;
    }
    if newest.is_none() {
        contents.backups.push(predict_backup(replay, &directory, wanted));
    }
    contents.backups.sort_by_key(|backup| std::cmp::Reverse(backup.metadata.time));

    replace_backups(replay, &directory, &contents, now);
    Ok(())
}
