//! The backups that this machine knows: in the folders of `backup run`, and the snapshots that changes saved first. Messages name them where
//! etcd's history does not reach back far enough.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::folder::read_folder;
use crate::caller_dirs::CallerDirs;
use crate::change::actions::save_snapshot::list_saved_snapshots;
use crate::context::CallContext;
use crate::id::ClusterId;
use crate::units::UtcTimestamp;

fn folders_path(dirs: &CallerDirs, cluster: ClusterId) -> PathBuf {
    dirs.state.join("beacons").join(format!("{cluster}.backups.txt"))
}

fn read_folders(dirs: &CallerDirs, cluster: ClusterId) -> Vec<PathBuf> {
    let text = std::fs::read_to_string(folders_path(dirs, cluster)).unwrap_or_default();
    text.lines().map(PathBuf::from).collect()
}

/// Records a folder with backups of a cluster. Write errors are ignored, because only messages need it.
pub(super) fn record_folder(dirs: &CallerDirs, cluster: ClusterId, folder: &Path) {
    let path = folders_path(dirs, cluster);
    let Some(name) = folder.to_str().filter(|name| !name.contains('\n')) else { return };
    if read_folders(dirs, cluster).iter().any(|known| known == folder) {
        return;
    }
    if let Some(parent) = path.parent() {
        let _ = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(parent);
    }
    let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path);
    let _ = file.and_then(|mut file| file.write_all(format!("{name}\n").as_bytes()));
}

/// Returns the newest known backup of a cluster.
pub(crate) fn suggest_backup(ctx: &CallContext<'_>, cluster: ClusterId) -> Option<PathBuf> {
    suggest_backup_before(ctx, cluster, UtcTimestamp(i64::MAX))
}

/// Returns the newest known backup of a cluster from before a time, or else the oldest one.
pub(crate) fn suggest_backup_before(ctx: &CallContext<'_>, cluster: ClusterId, time: UtcTimestamp) -> Option<PathBuf> {
    select_backup(list_backups(ctx.caller_dirs(), cluster), time)
}

fn select_backup(mut all: Vec<(i64, PathBuf)>, time: UtcTimestamp) -> Option<PathBuf> {
    all.sort();
    let later = all.partition_point(|(of, _)| *of <= time.0);
    let at = later.saturating_sub(1);
    (at < all.len()).then(|| all.swap_remove(at).1)
}

/// Lists the valid backups of a cluster, each with its time.
fn list_backups(dirs: &CallerDirs, cluster: ClusterId) -> Vec<(i64, PathBuf)> {
    let folders = read_folders(dirs, cluster).into_iter().filter_map(|folder| read_folder(&folder).ok());
    let backups = folders
        .flat_map(|contents| contents.backups)
        .filter(|backup| backup.note.cluster_id == cluster && backup.note.verified && backup.path.exists());
    let backups = backups.map(|backup| (backup.note.time.timestamp_nanos_opt().unwrap_or_default(), backup.path));
    backups.chain(list_saved_snapshots(&dirs.state, cluster)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_from_before_the_time_is_preferred() {
        let all = || [30, 10, 20].map(|time| (time, PathBuf::from(time.to_string()))).to_vec();
        let select = |time| select_backup(all(), UtcTimestamp(time)).map(|path| path.display().to_string());
        assert_eq!([25, 5, 99].map(select), ["20", "10", "30"].map(|path| Some(path.to_owned())));
        assert_eq!(select_backup(Vec::new(), UtcTimestamp(5)), None);
    }

    #[test]
    fn folders_are_recorded_once() {
        let home = tempfile::tempdir().unwrap();
        let dirs = CallerDirs::from_env(home.path().to_owned(), |_| None);
        for folder in ["/a", "/b c", "/a"] {
            record_folder(&dirs, ClusterId(1), folder.as_ref());
        }
        assert_eq!(read_folders(&dirs, ClusterId(1)), [PathBuf::from("/a"), PathBuf::from("/b c")]);
    }
}
