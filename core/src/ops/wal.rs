//! The operation `wal list`.

use etcdsh_base::concurrent::spawn_blocking;
use etcdsh_storage::format::wal::{RecordUsage, WalSegment, WalSnapshotRecord, WalSummary, summarize_wal};

use super::prelude::*;
use super::usage::to_signed;

args! {
    pub struct Args(
        /// Data directory or WAL directory of a member.
        folder: PathBuf,
    ) {}
}

record! {
    /// A WAL file.
    pub struct WalFile {
        /// File name.
        name: String,
        /// Sequence number.
        sequence: i64,
        /// Index of the first entry.
        first_index: i64,
        /// File size. The last file is preallocated and larger than its records.
        size: ByteSize,
    }
}

record! {
    /// Number and size of the records or entries of one kind.
    pub struct WalKindCount {
        /// Record type, or etcd's name for the request type.
        kind: String,
        /// Number of records or entries.
        count: i64,
        /// Total size in the WAL.
        size: ByteSize,
    }
}

record! {
    /// A Raft snapshot.
    pub struct WalSnapshot {
        /// Index of the last entry in the snapshot.
        index: i64,
        /// Term of that entry.
        term: i64,
        /// True if the snapshot is committed; etcd ignores others.
        valid: bool,
    }
}

record! {
    /// Position at which the WAL is corrupt.
    pub struct WalCorruption {
        /// Code of the problem. log_torn is an incomplete last write of a killed member, which etcd repairs itself.
        code: String,
        /// File name.
        file: String,
        /// Offset in the file, in bytes.
        offset: i64,
        /// Description of the problem.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        message: String,
    }
}

record! {
    /// Contents of a WAL.
    pub struct WalReport {
        /// WAL directory.
        path: String,
        /// Member ID in hex.
        member_id: Option<MemberId>,
        /// Cluster ID in hex.
        cluster_id: Option<ClusterId>,
        /// Index of the first stored entry.
        first_index: Option<i64>,
        /// Index of the last entry.
        last_index: Option<i64>,
        /// Term of the last entry.
        last_term: i64,
        /// Last stored Raft term of the member.
        term: i64,
        /// ID of the member that this member voted for in that term, in hex; null if it did not vote.
        vote: Option<MemberId>,
        /// Last stored commit index. After a crash, the real commit index may be higher.
        commit: i64,
        /// WAL files, in order.
        files: Vec<WalFile>,
        /// Number and size of records by kind.
        records: Vec<WalKindCount>,
        /// Number and size of entries by request.
        entries: Vec<WalKindCount>,
        /// Raft snapshots, in order.
        snapshots: Vec<WalSnapshot>,
        /// Position of the corruption; null if the WAL is intact.
        broken: Option<WalCorruption>,
    }
}

pub(crate) struct WalList;

impl Operation for WalList {
    const SPEC: OperationSpec = OperationSpec {
        name: "wal list",
        summary: "Show the entries of a member's write-ahead log.",
        details: "The report shows the entries by type, the Raft state, the snapshots, and any corruption.\n\n\
                  The WAL is only read, so the member may be running; in that case, the newest entries may be \
                  missing from the report. The last entries of the WAL may not have been applied to the database \
                  yet.",
        search: &["etcd-dump-logs", "raft", "entries", "log", "etcdutl", "dump", "inspect"],
        target: OperationTarget::Nothing,
        examples: &[example!("Show the WAL of a member", folder = "/var/lib/etcd")],
        value_names: &[("folder", "DIR")],
        ..READS
    };
    type Args = Args;
    type Report = WalReport;

    async fn run(_: &CallContext<'_>, Args { folder: directory }: Args) -> Result<WalReport> {
        let candidates = [directory.join("member/wal"), directory.join("wal"), directory.clone()];
        let Some(wal) = candidates.into_iter().find(|directory| directory.is_dir()) else {
            return Err(NotADirectory { exists: directory.exists(), path: directory }.into());
        };

        let path = wal.clone();
        let summary = spawn_blocking(move || summarize_wal(&path)).await?;
        let summary = summary.map_err(|problem| Error::from(problem).for_argument("folder"))?;
        Ok(build_wal_report(&wal, &summary))
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{} {}", path.display(), if *exists { "is a file, not a directory" } else { "does not exist" })]
#[info(code = "not_a_folder", argument = "folder")]
#[help("pass the data directory or the WAL directory of a member")]
struct NotADirectory {
    path: PathBuf,
    exists: bool,
}

fn build_wal_report(directory: &Path, summary: &WalSummary) -> WalReport {
    let WalSummary { metadata, hard_state, last_term, .. } = summary;
    let convert_snapshot = |mark: &WalSnapshotRecord| WalSnapshot {
        index: to_signed(mark.index),
        term: to_signed(mark.term),
        valid: mark.index <= hard_state.commit,
    };
    let broken = summary.read_error.as_ref().map(|problem| WalCorruption {
        code: problem.code().to_owned(),
        file: problem.file_location().file.as_deref().map(file_name).unwrap_or_default(),
        offset: to_signed(problem.file_location().offset.unwrap_or(0)),
        message: problem.error_kind().to_string(),
    });

    WalReport {
        path: directory.to_string_lossy().into_owned(),
        member_id: metadata.map(|metadata| metadata.member),
        cluster_id: metadata.map(|metadata| metadata.cluster),
        first_index: summary.first.map(to_signed),
        last_index: summary.last.map(to_signed),
        last_term: to_signed(*last_term),
        term: to_signed(hard_state.term),
        vote: if hard_state.vote == 0 { None } else { Some(MemberId(hard_state.vote)) },
        commit: to_signed(hard_state.commit),
        files: summary.segments.iter().map(convert_segment).collect(),
        records: list_kinds(&summary.records),
        entries: list_kinds(&summary.entries),
        snapshots: summary.snapshots.iter().map(convert_snapshot).collect(),
        broken,
    }
}

/// Lists the kinds of records or entries, the largest first.
fn list_kinds(usage: &BTreeMap<&'static str, RecordUsage>) -> Vec<WalKindCount> {
    let mut kinds = Vec::new();
    for (kind, amount) in usage {
        kinds.push(WalKindCount {
            kind: (*kind).to_owned(),
            count: to_signed(amount.count),
            size: ByteSize::new(amount.bytes),
        });
    }

    kinds.sort_by_key(|kind| std::cmp::Reverse(kind.size));
    kinds
}

fn convert_segment(segment: &WalSegment) -> WalFile {
    WalFile {
        name: file_name(&segment.path),
        sequence: to_signed(segment.sequence),
        first_index: to_signed(segment.index),
        size: ByteSize::new(segment.path.metadata().map_or(0, |meta| meta.len())),
    }
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use etcdsh_base::test_errors::summarize_errors;

    use super::*;

    #[test]
    fn missing_directory_and_file_are_rejected() {
        let errors = [true, false].map(|exists| Error::from(NotADirectory { path: "/d/0.wal".into(), exists }));
        assert_ne!(errors[0].to_string(), errors[1].to_string());
        insta::assert_snapshot!(summarize_errors(errors), @"
        not_a_folder (folder): /d/0.wal
          help:
        not_a_folder (folder): /d/0.wal
          help:
        ");
    }
}
