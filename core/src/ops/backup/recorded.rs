//! The backups of a recording. A replay lists, adds and deletes their notes, and touches no folder.

use chrono::{DateTime, TimeDelta, Utc};

use super::folder::{BackupFile, BackupMetadata, DirContents, read_backups};
use super::select_sound_backups;
use crate::change::diagnosis::facts::BackupFacts;
use crate::change::replay::{Recording, Replay};
use crate::context::NotRecorded;
use crate::ops::prelude::*;

const FOLDER: &str = "folder of backups";
const CONTENTS: &str = "list of backups";

pub(crate) async fn record_backups(ctx: &CallContext<'_>, recording: &mut Recording, folder: Option<PathBuf>) {
    let Some(folder) = folder else { return };
    recording.store(CONTENTS, read_backups(ctx, &folder).await);
    recording.store(FOLDER, Ok(folder));
}

impl Replay {
    /// Returns the folder that was recorded, unless another one is given.
    pub(crate) fn choose_backup_dir(&self, given: Option<&Path>) -> Result<PathBuf> {
        let help = "record the folder too: name it as `backups` in the profile, or use `record FILE --backups FOLDER`";
        let folder: PathBuf = self.recall(FOLDER).map_err(|error| error.with_help(help))?;
        match given.filter(|given| *given != folder) {
            Some(other) => {
                let problem =
                    format!("the recording has the backups in {}, not in {}", folder.display(), other.display());
                Err(crate::Error::from(NotRecorded(problem)).with_help(help))
            }
            None => Ok(folder),
        }
    }

    /// Returns the backups, and the time of the replay.
    pub(super) fn read_backups(&self) -> Result<(DirContents, DateTime<Utc>)> {
        Ok((self.recall(CONTENTS)?, DateTime::from_timestamp_nanos(self.now().0)))
    }

    /// Replaces the backups, also those that `doctor` sees.
    pub(super) fn replace_backups(&self, folder: &Path, contents: &DirContents, now: DateTime<Utc>) {
        let mut recording = self.lock();
        let sound = select_sound_backups(&contents.backups, recording.facts.view.cluster_id, now);
        let restorable = recording.facts.backups.find_recovery_window().cloned();
        recording.facts.backups =
            BackupFacts::Listed { location: folder.to_string_lossy().into_owned(), valid: sound, restorable };
        recording.store(CONTENTS, Ok(contents));
    }

    /// Returns a backup as the cluster would save it at a time.
    pub(super) fn predict_backup(&self, folder: &Path, time: DateTime<Utc>) -> BackupFile {
        let view = self.lock().facts.view.clone();
        let mut note = BackupMetadata::for_planned_backup(view.cluster_id, time);
        if let Some((member, status)) = view.members.iter().find_map(|m| Some((&m.member, m.known_status()?))) {
            (note.member_id, note.member, note.etcd) = (member.id, member.name.clone(), status.version.clone());
            (note.revision, note.size) = (view.newest_revision().unwrap_or(status.revision), status.db_size);
        }
        BackupFile { path: folder.join(format!("{}-{}.db", view.cluster_id, time.format("%Y%m%dT%H%M%SZ"))), note }
    }

    /// Moves all backups in time, so that the newest valid one of the cluster has this age. A cluster without one gets one.
    ///
    /// # Errors
    /// The recording has no folder of backups, or the age is over a century.
    pub fn set_backup_age(&self, age: ElapsedTime) -> Result<()> {
        if age.to_duration().as_secs() > 100 * 365 * 86_400 {
            return Err(BadArgument::invalid("age", "is over a century", "pass a time such as 3d").into());
        }
        let (folder, (mut contents, now)) = (self.choose_backup_dir(None)?, self.read_backups()?);
        let (cluster, wanted) = (self.lock().facts.view.cluster_id, now - TimeDelta::nanoseconds(age.0));
        let newest = select_sound_backups(&contents.backups, cluster, now).first().map(|backup| backup.time.0);
        let shift = newest.map(|time| wanted - DateTime::from_timestamp_nanos(time));
        contents.backups.iter_mut().for_each(|backup| backup.note.time += shift.unwrap_or_default());
        contents.backups.extend(shift.is_none().then(|| self.predict_backup(&folder, wanted)));
        contents.backups.sort_by_key(|backup| std::cmp::Reverse(backup.note.time));
        self.replace_backups(&folder, &contents, now);
        Ok(())
    }
}
