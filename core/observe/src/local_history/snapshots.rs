//! The snapshots that changes save in the state directory, where the newest ones of each origin are kept.

use std::path::{Path, PathBuf};

use chrono::NaiveDateTime;
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::id::ClusterId;
use etcdsh_base::random::random_number;

use super::origins::TwinOrigins;
use super::runs::{RunRecord, RunState, list_runs};
use super::{FILE_TIME_FORMAT, format_file_time};

/// The number of snapshots that are kept for each cluster ID and origin.
const KEPT_SNAPSHOTS: usize = 5;

fn snapshot_dir(state: &Path) -> PathBuf {
    state.join("snapshots")
}

/// Returns the path of a new snapshot. The random part separates runs that start within the same second.
pub fn new_snapshot_path(state: &Path, cluster: ClusterId) -> PathBuf {
    snapshot_dir(state).join(format!("{cluster}-{}-{:04x}.db", format_file_time(), random_number() & 0xffff))
}

/// Returns true if a change has chosen this path itself.
pub fn is_generated_path(state: &Path, path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let cluster = name.split('-').next().and_then(|id| id.parse().ok());
    path.parent() == Some(&snapshot_dir(state)) && cluster.is_some_and(|cluster| has_generated_name(name, cluster))
}

pub fn encrypted_path(path: &Path) -> PathBuf {
    path.with_added_extension("age")
}

/// Returns the path that a snapshot has now. It may have been encrypted after its change.
pub fn find_final_path(path: &Path) -> PathBuf {
    if !path.exists() && encrypted_path(path).exists() { encrypted_path(path) } else { path.to_owned() }
}

/// Returns the origin of the first run that names a snapshot, which has saved it.
fn find_origin<'r>(runs: &'r [RunRecord], name: &str) -> Option<&'r str> {
    let has_snapshot = |run: &&RunRecord| {
        let planned = run.planned.iter().filter_map(serde_json::Value::as_object).flat_map(|step| step.values());
        let mut texts = planned.chain(run.resume_args.values()).filter_map(serde_json::Value::as_str);
        texts.any(|path| path.trim_end_matches(".age").ends_with(name.trim_end_matches(".age")))
    };
    runs.iter().rfind(has_snapshot)?.origin.as_deref()
}

/// Lists the saved snapshots of a cluster, each with its time in nanoseconds.
pub fn list_saved_snapshots(dirs: &CallerDirs, cluster: ClusterId) -> Vec<(i64, PathBuf)> {
    let twins = TwinOrigins::read(&dirs.state);
    let runs = std::cell::LazyCell::new(|| list_runs(&dirs.state));
    let is_of_twin = |name: &str| twins.differ(find_origin(&runs, name), dirs.origin.as_deref());

    let files = std::fs::read_dir(snapshot_dir(&dirs.state)).into_iter().flatten().flatten().map(|file| file.path());
    let parse_time = |path: &Path| {
        let name = path.file_name()?.to_str().filter(|name| has_generated_name(name, cluster) && !is_of_twin(name))?;
        let time = name.strip_prefix(&format!("{cluster}-"))?.split('-').next()?;
        NaiveDateTime::parse_from_str(time, FILE_TIME_FORMAT).ok()?.and_utc().timestamp_nanos_opt()
    };
    files.filter_map(|path| Some((parse_time(&path)?, path))).collect()
}

/// Deletes old snapshots of a cluster. Those of unfinished runs are kept, but only the newest of them: a user who
/// repeats a change instead of resuming it leaves one for each attempt. Those of other origins may be from another
/// cluster, so they stay.
pub fn delete_old_snapshots(dirs: &CallerDirs, cluster: ClusterId) {
    let state = &dirs.state;
    let files = std::fs::read_dir(snapshot_dir(state)).into_iter().flatten().flatten();
    let names = files.map(|file| file.file_name().to_string_lossy().into_owned());
    // The names contain the time after the cluster ID, so they sort by age.
    let mut ours: Vec<String> = names.filter(|name| has_generated_name(name, cluster)).collect();
    if ours.len() <= KEPT_SNAPSHOTS {
        return;
    }

    let runs = list_runs(state);
    ours.retain(|name| find_origin(&runs, name) == dirs.origin.as_deref());
    ours.sort();
    ours.truncate(ours.len().saturating_sub(KEPT_SNAPSHOTS));

    let runs = runs.iter().filter(|run| run.cluster_id == cluster && run.origin == dirs.origin);
    let unfinished = runs.filter(|run| run.state.is_resumable() || run.state == RunState::Running);
    let needed: Vec<String> = unfinished
        .filter_map(|run| {
            let planned = run.planned.iter().find_map(|step| step.get("path"));
            run.resume_args.get("snapshot").or(planned)?.as_str().map(str::to_owned)
        })
        .take(KEPT_SNAPSHOTS)
        .collect();

    for name in ours.into_iter().filter(|name| !needed.iter().any(|path| Path::new(path).ends_with(name))) {
        // The next change tries again to delete it.
        let _ = std::fs::remove_file(snapshot_dir(state).join(name));
    }
}

/// Returns whether a file has a generated name. Files of the user do not.
fn has_generated_name(name: &str, cluster: ClusterId) -> bool {
    let Some(rest) = name.strip_prefix(&format!("{cluster}-")) else { return false };
    let Some(stem) = rest.trim_end_matches(".age").strip_suffix(".db") else { return false };
    let Some((time, number)) = stem.split_once('-') else { return false };

    let is_hex = number.len() == 4 && number.chars().all(|digit| digit.is_ascii_hexdigit());
    is_hex && NaiveDateTime::parse_from_str(time, FILE_TIME_FORMAT).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local_history::runs::journal_dir;

    #[test]
    fn newest_and_needed_snapshots_are_kept() {
        let home = tempfile::tempdir().unwrap();
        let dirs = CallerDirs::from_env(home.path().to_owned(), |_| None);
        let state = dirs.state.as_path();
        let cluster = ClusterId(0xa);
        std::fs::create_dir_all(snapshot_dir(state)).unwrap();
        let name = |day: u32| format!("a-202611{day:02}T031500Z-00ff.db");
        let others = ["a.db", "a-20261101T031500Z-00ff.db.mine", "a-before-0001.db", "ab-20261101T031500Z-00ff.db"];
        let put = |name: &str| std::fs::write(snapshot_dir(state).join(name), "").unwrap();
        (1..=9).map(name).for_each(|name| put(&name));
        others.iter().for_each(|name| put(name));
        // The first run stopped, and the second one finished.
        std::fs::create_dir_all(journal_dir(state)).unwrap();
        for (day, end) in [(1, r#"{"entry":"end","ok":false,"code":"x"}"#), (2, r#"{"entry":"end","ok":true}"#)] {
            let path = snapshot_dir(state).join(name(day));
            let again = format!(r#""again":{{"snapshot":{path:?}}}"#);
            let plan = format!(r#"{{"operation":"member replace","cluster_id":"a","steps":[],{again}}}"#);
            let text = format!("{{\"time\":\"t\",\"entry\":\"plan\",\"plan\":{plan}}}\n{end}\n");
            std::fs::write(journal_dir(state).join(format!("{day}.jsonl")), text).unwrap();
        }
        delete_old_snapshots(&CallerDirs { origin: Some("other".to_owned()), ..dirs.clone() }, cluster);
        assert_eq!(list_saved_snapshots(&dirs, cluster).len(), 9);
        delete_old_snapshots(&dirs, cluster);
        let left = std::fs::read_dir(snapshot_dir(state)).unwrap().map(|file| file.unwrap().file_name());
        let mut left: Vec<_> = left.map(|name| name.into_string().unwrap()).collect();
        let mut expected: Vec<_> = [1, 5, 6, 7, 8, 9].map(name).into_iter().chain(others.map(str::to_owned)).collect();
        left.sort();
        expected.sort();
        assert_eq!(left, expected);
        let new = new_snapshot_path(state, cluster);
        assert!(has_generated_name(&new.file_name().unwrap().to_string_lossy(), cluster), "{new:?}");
    }
}
