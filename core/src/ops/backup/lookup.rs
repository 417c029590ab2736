//! Looks up a backup, and the newest backup of the same cluster in its folder.

use std::path::{Path, PathBuf};

use super::folder::{has_backup_name, read_folder};
use super::note::note_path;
use crate::change::judge::facts::SoundBackup;
use crate::error::Result;
use crate::id::{ClusterId, Revision};
use crate::units::UtcTimestamp;

/// A backup, and the newest one of the same cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BackupLineage {
    /// Its cluster.
    pub(crate) cluster_id: ClusterId,
    /// Its time.
    pub(crate) time: UtcTimestamp,
    /// The backup of that cluster with the highest revision: file, time and revision.
    pub(crate) newest: (PathBuf, UtcTimestamp, Revision),
}

/// Looks up a file by its note. It returns none for files that `backup run` did not save.
pub(crate) fn find_backup(file: &Path) -> Option<BackupLineage> {
    // A link with another name, such as `latest.db`, has no note.
    let file = if has_backup_name(file) { file.to_owned() } else { file.canonicalize().ok()? };
    let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let all = read_folder(folder).ok()?.backups;
    let own = all.iter().find(|backup| note_path(&backup.path).file_name() == note_path(&file).file_name())?;
    let of_it = all.iter().filter(|backup| backup.note.cluster_id == own.note.cluster_id);
    let newest = of_it.max_by_key(|backup| backup.note.revision)?;
    let time = |time: chrono::DateTime<chrono::Utc>| UtcTimestamp(time.timestamp_nanos_opt().unwrap_or_default());
    Some(BackupLineage {
        cluster_id: own.note.cluster_id,
        time: time(own.note.time),
        newest: (newest.path.clone(), time(newest.note.time), newest.note.revision),
    })
}

/// Lists the sound backups of a cluster, the newest first.
///
/// # Errors
/// The folder cannot be read.
pub(crate) fn list_sound_backups(folder: &Path, cluster: ClusterId) -> Result<Vec<SoundBackup>> {
    let all = read_folder(folder)?.backups;
    // A backup with a time in the future comes from a wrong clock, so its age is unknown.
    let latest = chrono::Utc::now() + chrono::Duration::minutes(1);
    let is_sound = |note: &super::note::BackupNote| note.verified && note.time <= latest;
    let sound = all.iter().filter(|backup| backup.note.cluster_id == cluster && is_sound(&backup.note));
    let describe = |backup: &super::note::BackupFile| {
        let time = UtcTimestamp(backup.note.time.timestamp_nanos_opt()?);
        Some(SoundBackup { path: backup.path.to_string_lossy().into_owned(), time, revision: backup.note.revision })
    };
    Ok(sound.filter_map(describe).collect())
}

#[cfg(test)]
mod tests {
    use chrono::Utc;

    use super::*;
    use crate::ops::backup::note::{BackupNote, write_note};

    #[test]
    fn a_link_to_the_latest_backup_is_that_backup() {
        let folder = tempfile::tempdir().unwrap();
        let [file, latest] = ["abc-20261127T123001Z.db", "latest.db"].map(|name| folder.path().join(name));
        std::fs::write(&file, b"").unwrap();
        write_note(&file, &BackupNote::for_planned_backup(ClusterId(0xabc), Utc::now())).unwrap();
        std::os::unix::fs::symlink(file.file_name().unwrap(), &latest).unwrap();
        assert_eq!(find_backup(&latest).unwrap().cluster_id, ClusterId(0xabc));
        assert_eq!(find_backup(&latest), find_backup(&file));
    }
}
