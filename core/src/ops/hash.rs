//! The operation `hash`.

use etcdsh_observe::hash::keys::{KeyFallback, compare_data, compare_keys};
use etcdsh_observe::hash::{DataConsistency, HashReport, HashRow, compare_members};
use etcdsh_observe::hash::{MemberHasher, NeededMember, can_spare};
use etcdsh_storage::format::hashkv::compute_hashkv;

use crate::ops::keys::check_revision;
use crate::ops::prelude::*;

args! {
    pub struct Args() {
        /// Revision to hash; by default the newest.
        revision: Option<i64>,
        /// Time limit for each member to compute its hash, which reads the whole database.
        wait: ElapsedTime = "60s",
        /// Hash the data as of this time; a duration such as 10min means that long ago. The time is resolved with the
        /// change log of `backup follow`, or else with the revisions recorded on this host.
        at: Option<UtcTimestamp>,
        /// Also list the keys that differ between the members.
        keys: bool,
    }
}

pub(crate) struct HashOperation;

impl Operation for HashOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "hash",
        summary: "Compare the data of all members by hash.",
        details: "Each member reads its whole database to compute the hash, which takes seconds per gigabyte and \
                  blocks its reads and writes. The members are therefore hashed one at a time. Learners return no \
                  hash. If a majority of the voters has the same data, the report names the members that differ. \
                  They can still be the correct ones, because a member that was far behind gets the leader's database; \
                  `cluster recover` and `member replace` check for that.\n\n\
                  Hashes are comparable only if they cover the same revision and the same compacted revision, so the \
                  members are queried again while a compaction is running or a member is slightly behind. If a member \
                  has applied every committed Raft entry but has not reached the revision, it has lost writes, and the \
                  verdict is divergent.\n\n\
                  If nothing was written since a compaction to the newest revision, etcd repeats the hash from that \
                  compaction. The command then reads and compares all keys too, unless you pass `--revision`.\n\n\
                  With `--keys`, all keys and values are read from each voter that responds, at the newest revision \
                  that they all have. For each key that differs, the report shows what each member has. This works \
                  without a quorum and during a CORRUPT alarm.\n\n\
                  With `--db`, the command computes the hash that a member with that database would report. At the \
                  compacted revision itself, the hashes of the file and of a member can differ, because a member \
                  repeats an earlier result for that revision until it restarts.",
        search: &[
            "etcdctl",
            "endpoint",
            "hashkv",
            "corruption",
            "consistency",
            "checksum",
            "divergence",
            "inconsistent",
            "mismatch",
            "differ",
        ],
        target: OperationTarget::ClusterOrFile,
        read_at: &["db"],
        examples: &[
            example!("Compare the data of all members"),
            example!("Compare the data at a specific revision", revision = 1200, wait = "5min"),
            example!("List the keys that differ between members", keys = true),
            example!("Hash a snapshot", db = "backup.db"),
        ],
        ..READS
    };
    type Args = Args;
    type Report = HashReport;

    async fn run(ctx: &CallContext<'_>, Args { revision, wait, at, keys }: Args) -> Result<HashReport> {
        let all_keys = KeySelection::Prefix(KeyBytes::default());
        let revision = match check_revision(resolve_revision(ctx, revision, at, &all_keys).await?)? {
            0 => None,
            given => Some(Revision(given)),
        };
        let cluster = match ctx.read_source()? {
            ReadSource::Cluster(cluster) => cluster,
            ReadSource::File(_) if keys => {
                let help = "compare the keys of two files with `snapshot diff`";
                return Err(BadArgument::invalid("keys", "needs a cluster, not a file", help).into());
            }
            ReadSource::File(path) => return hash_file(ctx, path, revision).await,
        };

        let view = observe_cluster(cluster, ObserveDepth::Status).await?;
        if let Some(leader) = view.leader()
            && !can_spare(cluster, &view, leader).await
        {
            ctx.warn(
                "the cluster tolerates no failure, and etcd exits if it hashes a corrupt database; `snapshot save FILE` and `hash --db FILE` \
                 avoid that risk"
                    .to_owned(),
            );
        }

        let hasher = MemberHasher::new(NeededMember::Ask);
        if revision.is_none() && !keys {
            let report = compare_data(ctx, cluster, &view, wait.to_duration(), KeyFallback::IfCached, &hasher).await?;
            return Ok(HashReport { keys: None, ..report });
        }
        let report = compare_members(ctx, cluster, &view, revision, wait.to_duration(), &hasher).await?;
        if keys { compare_keys(ctx, cluster, &view, revision, report).await } else { Ok(report) }
    }

    fn build_screen(report: &HashReport, cluster: &str) -> Option<ResultScreen> {
        let revision = report.revision.map(|revision| format!(" at revision {revision}")).unwrap_or_default();
        let verdict = report.verdict.word().replace('_', " ");
        let screen = ResultScreen::new(format!("The data of {cluster} is {verdict}{revision}: {}.", report.reason));

        let is_plain =
            report.verdict == DataConsistency::Consistent && report.members.iter().all(|member| member.comparable);
        Some(if is_plain { screen } else { screen.with_part(ScreenPart::Columns(&["minority", "keys", "members"])) })
    }
}

/// Hashes a database file.
async fn hash_file(ctx: &CallContext<'_>, path: &Path, revision: Option<Revision>) -> Result<HashReport> {
    let compute = move |image: &BoltFile| {
        let hash = compute_hashkv(image, revision.map(|revision| revision.0), None)?;
        Ok((hash, image.read_control().has_skipped_corruption()))
    };
    let (hash, is_partial) = file_source::read_file(ctx, "db", path, compute).await?;

    let mut row = HashRow {
        member_id: None,
        name: Some(path.file_name().unwrap_or_default().to_string_lossy().into_owned()),
        hash: None,
        hash_revision: Some(Revision(hash.revision)),
        compact_revision: hash.compacted.map(Revision),
        comparable: false,
        lacks_revision: false,
        error: None,
    };
    if is_partial {
        row.error = Some("the file is corrupt, so its hash would not match the hash of its member".to_owned());
    } else {
        row.hash = Some(hash.hash);
    }

    Ok(HashReport {
        verdict: DataConsistency::NotComparable,
        revision: Some(Revision(hash.revision)),
        minority: Vec::new(),
        reason: "a single file cannot be compared with other members".to_owned(),
        members: vec![row],
        keys: None,
    })
}
