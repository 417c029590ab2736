//! Checks the WAL and the `.snap` files of a data directory, which etcd assumes to match the database.

use std::collections::BTreeSet;

use etcdsh_base::codes::{self, ErrorCode};
use etcdsh_base::severity::Severity;
use etcdsh_observe::diagnosis::finding::{Finding, new_finding};
use etcdsh_storage::format::repair::apply_member_change;
use etcdsh_storage::format::snap::SnapFile;
use etcdsh_storage::format::storage_error::{FileLocation, StorageError, StorageErrorKind};
use etcdsh_storage::format::v2::{V2Store, is_v2_store_used};
use etcdsh_storage::format::wal::{self, WalSummary};
use itertools::Itertools;

use super::finding_from_problem;
use crate::ops::prelude::*;

/// The first version that does not use `.snap` files.
const NO_SNAP_FILES_SINCE: Version = Version::new(3, 7, 0);

/// The remedy for a member that cannot start, even if its database is readable.
const DOES_NOT_START: &str = "etcd cannot start with this data: run `data-dir repair DATA_DIR`, or `member replace` if other members have a quorum";

/// The remedy for a database that is ahead of its WAL.
const FILES_DIFFER: &str = "the database and the WAL do not match, for example because only one of them was restored: run \
                            `data-dir repair DATA_DIR`, or `member replace` if other members have a quorum";

/// Checks the WAL and the `.snap` files of a data directory.
///
/// # Errors
/// The WAL cannot be read at all. Other problems are findings.
pub(super) fn check_wal_and_snap(
    directory: &Path,
    wal_dir: Option<&Path>,
    records: &ClusterRecords,
) -> Result<Vec<Finding>, StorageError> {
    let nested = directory.join("member");
    let member = if nested.is_dir() { nested } else { directory.to_owned() };
    let wal_dir = wal_dir.map_or_else(|| member.join("wal"), Path::to_owned);

    let (snap, mut found) = read_newest_snap(&member.join("snap"));
    let summary = match wal::summarize_wal(&wal_dir) {
        Ok(summary) => summary,
        Err(problem) if problem.code() == codes::NO_LOG || !wal_dir.exists() => {
            let message = format!("there is no WAL in {}", wal_dir.display());
            let remedy = "pass the WAL directory with `--wal-dir`. Without its WAL a member cannot start, and its \
                          database may lack the latest writes";
            found.push(new_finding(Severity::Warning, ErrorCode::LOG_MISSING, message, remedy));
            return Ok(found);
        }
        Err(problem) => return Err(problem),
    };

    if let Some(problem) = &summary.read_error {
        found.push(match problem.error_kind() {
            StorageErrorKind::Wal(wal::WalError::Torn) => finding_from_problem(Severity::Info, problem),
            StorageErrorKind::Wal(wal::WalError::Truncated) => finding_from_problem(Severity::Warning, problem),
            _ => Finding { remedy: DOES_NOT_START.to_owned(), ..finding_from_problem(Severity::Error, problem) },
        });
    }

    found.extend(check_positions(records, &summary, snap.as_ref(), &member.join("snap")));
    found.extend(check_same_cluster(records, &summary, &wal_dir)?);
    found.extend(find_unapplied_entries(&wal_dir, records));

    let version = records.applied.storage_version.as_deref().and_then(Version::parse);
    if version.is_none_or(|version| version < NO_SNAP_FILES_SINCE) {
        found.extend(check_first_entry(&summary, snap.as_ref()));
        found.extend(check_v2_store(records, &summary, snap.as_ref(), &wal_dir)?);
    }
    Ok(found)
}

/// Reads the newest readable `.snap` file, and reports corrupt ones.
fn read_newest_snap(directory: &Path) -> (Option<SnapFile>, Vec<Finding>) {
    let (snap, corrupt) = SnapFile::find_newest(directory);
    let finding = |(file, problem): (PathBuf, StorageError)| Finding {
        position: file.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        remedy: "etcd uses the previous .snap file, and needs all WAL entries since that file".to_owned(),
        ..finding_from_problem(Severity::Warning, &problem)
    };
    (snap, corrupt.into_iter().map(finding).collect())
}

/// Returns true if the WAL ends with an incomplete entry, as after a crash.
fn is_torn(problem: &StorageError) -> bool {
    matches!(problem.error_kind(), StorageErrorKind::Wal(wal::WalError::Torn | wal::WalError::Truncated))
}

/// Reports WAL entries that the database may lack. An unreadable WAL is reported elsewhere.
pub(super) fn find_unapplied_entries(wal_dir: &Path, records: &ClusterRecords) -> Option<Finding> {
    let count = wal::count_unapplied_writes(wal_dir, records.applied.consistent_index.unwrap_or(0)).ok()?;
    if count == 0 {
        return None;
    }

    Some(new_finding(
        Severity::Warning,
        ErrorCode::LOG_AHEAD,
        file_source::describe_unapplied(count),
        file_source::UNAPPLIED_HELP,
    ))
}

/// Checks that the positions of database, WAL and `.snap` file match.
pub(super) fn check_positions(
    records: &ClusterRecords,
    log: &WalSummary,
    snap: Option<&SnapFile>,
    directory: &Path,
) -> Vec<Finding> {
    let mut found = Vec::new();
    let applied = records.applied.consistent_index.unwrap_or(0);
    let last = log.last.max(log.valid_snapshot().map(|snapshot| snapshot.index)).unwrap_or(0);

    // The end of a corrupt WAL is unknown.
    let is_whole = log.read_error.as_ref().is_none_or(is_torn);
    if applied > last && is_whole {
        let message = format!("the database has applied entry {applied}, but the WAL ends with entry {last}");
        found.push(new_finding(Severity::Error, ErrorCode::LOG_BEHIND, message, FILES_DIFFER));
    }

    if let Some(snap) = snap
        && snap.index > applied
        && !directory.join(format!("{:016x}.snap.db", snap.index)).exists()
    {
        let message =
            format!("the .snap file is at entry {}, but the database has only applied entry {applied}", snap.index);
        found.push(new_finding(Severity::Error, ErrorCode::DATABASE_BEHIND, message, DOES_NOT_START));
    }

    if is_whole
        && let Some(term) = records.applied.term
        && term > log.hard_state.term
    {
        let message = format!("the database has raft term {term}, but the WAL has term {}", log.hard_state.term);
        found.push(new_finding(Severity::Error, ErrorCode::LOG_BEHIND, message, FILES_DIFFER));
    }
    found
}

/// Checks that the database knows the member that wrote the WAL.
fn check_same_cluster(
    records: &ClusterRecords,
    log: &WalSummary,
    wal_dir: &Path,
) -> Result<Option<Finding>, StorageError> {
    let is_known = |id: MemberId| records.members.iter().any(|member| member.id == id) || records.removed.contains(&id);
    // A restore by etcd 3.4 leaves the old members in the database until the new ones have run.
    let has_run = log.last > log.valid_snapshot().map(|snapshot| snapshot.index);
    let Some(own) = log.metadata.map(|metadata| metadata.member) else { return Ok(None) };
    if is_known(own) || records.members.is_empty() || !has_run {
        return Ok(None);
    }

    // A member that joins applies the additions of earlier members before its own.
    let changes = wal::collect_entries(wal_dir, 0, |entry| entry.decode_change().ok().flatten())?;
    if changes.first().is_some_and(|(index, change)| *index == 1 && is_known(change.member)) {
        return Ok(None);
    }

    let members: Vec<_> = records.members.iter().map(|member| member.id.to_string()).collect();
    let message = format!(
        "the WAL belongs to member {own}, but the database belongs to another cluster, with the members {}",
        members.join(", ")
    );
    let remedy = "the database and the WAL do not match, for example because only member/snap/db was copied: use the \
                  whole data directory of a restore, or replace the member with `member replace`";
    Ok(Some(new_finding(Severity::Error, ErrorCode::LOG_FOREIGN, message, remedy)))
}

/// Checks that the WAL has the entry at which an etcd with `.snap` files starts to read.
pub(super) fn check_first_entry(log: &WalSummary, snap: Option<&SnapFile>) -> Option<Finding> {
    let needed = snap.map_or(0, |snap| snap.index);
    let first = log.segments.first()?.index;
    if first <= needed {
        return None;
    }

    let reason = if snap.is_some() { "the newest .snap file ends at that entry" } else { "there is no .snap file" };
    let message =
        format!("the WAL starts with entry {first}, but etcd needs all entries starting at {needed}: {reason}");
    Some(new_finding(Severity::Error, ErrorCode::LOG_INCOMPLETE, message, DOES_NOT_START))
}

/// Compares the members of the database with those of the v2 store, which etcd up to 3.5 uses. Also looks for v2 data,
/// with which etcd 3.6 does not start.
pub(super) fn check_v2_store(
    records: &ClusterRecords,
    log: &WalSummary,
    snap: Option<&SnapFile>,
    wal_dir: &Path,
) -> Result<Vec<Finding>, StorageError> {
    let mut found = Vec::new();
    let parse =
        |snap: &SnapFile| V2Store::parse(&snap.store).map_err(|flaw| StorageError::new(FileLocation::default(), flaw));
    let store = match snap.map(parse).transpose() {
        Ok(store) => store,
        Err(problem) => return Ok(vec![finding_from_problem(Severity::Warning, &problem)]),
    };

    let after = snap.map_or(0, |snap| snap.index);
    if is_v2_store_used(store.as_ref(), after, wal_dir)? {
        let message = "the v2 store or the WAL has keys or users of the v2 API".to_owned();
        let remedy = "etcd 3.6 does not start with v2 data: remove the v2 data before an upgrade, or restore from a \
                      snapshot, which contains none";
        found.push(new_finding(Severity::Warning, ErrorCode::OLD_STORE_USED, message, remedy));
    }

    // Without a .snap file, the WAL has all member changes if it starts with the first entry.
    let has_all_changes = snap.is_some() || log.first == Some(1);
    if !has_all_changes {
        return Ok(found);
    }

    let stored: BTreeSet<MemberId> = records.members.iter().map(|member| member.id).collect();
    let mut members: BTreeMap<_, _> =
        store.into_iter().flat_map(|store| store.members).map(|member| (member.id, member)).collect();
    let applied = records.applied.consistent_index.unwrap_or(0);

    // If an entry was overwritten, its last version counts. A corrupt end of the WAL is already reported.
    for (index, change) in wal::collect_entries(wal_dir, after, |entry| entry.decode_change().ok().flatten())? {
        // etcd 3.4 saves its members immediately, but the applied index only with the next write of a key.
        if index > applied && stored.iter().eq(members.keys()) {
            break;
        }
        apply_member_change(&mut members, change, &stored);
    }

    let expected = members.into_keys().collect();
    if stored != expected {
        let list = |ids: &BTreeSet<MemberId>| ids.iter().join(", ");
        let message = format!(
            "the database lists the members {}, but the raft configuration lists {}",
            list(&stored),
            list(&expected)
        );
        let remedy = "etcd up to 3.5 reads the members from the raft configuration, and 3.6 reads them from the \
                      database, so an upgrade would bring back removed members. Replace this member with \
                      `member replace` before an upgrade, or restore from a snapshot";
        found.push(new_finding(Severity::Warning, ErrorCode::MEMBERS_DIFFER, message, remedy));
    }
    Ok(found)
}
