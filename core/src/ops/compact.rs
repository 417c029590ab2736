//! The operation `compact`.

use etcdsh_change::actions::CompactHistory;
use etcdsh_observe::revision_samples::{self, resolve_time};

use crate::ops::prelude::*;

args! {
    pub struct Args() {
        /// Revision to compact to. It becomes the oldest readable revision.
        revision: Option<i64>,
        /// Number of revisions to keep before the newest.
        keep: Option<i64>,
        /// Keep the revisions that are newer than this age.
        age: Option<ElapsedTime>,
        /// Wait until all members have removed the old revisions from their databases. Use this before `defrag`.
        physical: bool,
        /// Point in time to compact to. As with `--age`, the revision is looked up in the revisions recorded on this
        /// host.
        at: Option<UtcTimestamp>,
    }
}

pub(crate) struct CompactOperation;

impl ClusterChange for CompactOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "compact",
        summary: "Discard the old revisions of keys.",
        details: "Pass exactly one of `--revision`, `--keep`, `--age` and `--at`.\n\n\
                  The current value of every key is kept. Compacted revisions can no longer be read, and watches that \
                  still need them must be restarted. Compaction does not shrink the database files; to shrink them, \
                  run `defrag`.\n\n\
                  etcd does not store the time of a revision. `--age` and `--at` therefore rely on the revisions that \
                  etcdsh records on this host each time it modifies the cluster.",
        search: &["etcdctl", "compaction", "history", "revision", "space", "mvcc", "trim", "purge"],
        examples: &[
            example!("Keep the last 10,000 revisions", keep = 10_000),
            example!("Keep the last hour", age = "1hr"),
            example!("Preview a compaction to a revision", revision = 123_456, dry_run = true),
        ],
        ..destroys(Capability::Maintain)
    };
    type Args = Args;
    type Inputs = Args;

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, args: Args) -> Result<Args> {
        match args {
            Args { at: Some(at), revision: None, keep: None, age: None, .. } => {
                let revision = resolve_time(ctx, view, "at", at)?.revision;
                Ok(Args { revision: Some(revision.0), at: None, ..args })
            }
            Args { age: Some(age), revision: None, keep: None, at: None, .. } => {
                // A recording has no revisions of earlier times.
                ctx.require_cluster()?;
                let revision = revision_samples::find_revision_older_than(ctx.caller_dirs(), view, age.to_duration());
                let revision = revision.ok_or(RevisionAgeUnknown { age, cluster: view.cluster_id })?;
                Ok(Args { revision: Some(revision.0), age: None, ..args })
            }
            _ => Ok(args),
        }
    }

    fn plan(view: &ClusterView, args: Args) -> Result<ChangePlan> {
        if args.at.is_some() {
            return Err(CompactionUnclear { argument: "at" }.into());
        }

        let newest = view.newest_revision().unwrap_or(Revision(0)).0;
        let (revision, reason) = match (args.revision, args.keep, args.age) {
            (Some(revision), None, None) => (revision, "the older history is no longer needed".to_owned()),
            (None, Some(keep), None) if keep < 0 => {
                return Err(BadArgument::invalid("keep", "is negative", "use 0 or more").into());
            }
            (None, Some(keep), None) => {
                // Count back from the revision that all voters have, because a member cannot compact a future revision.
                let newest = view.common_revision().map_or(newest, |revision| revision.0);
                let reason = format!(
                    "revisions to keep: {keep}, counted back from revision {newest}, the newest that all voters have"
                );
                (newest - keep, reason)
            }
            _ => return Err(CompactionUnclear { argument: "revision" }.into()),
        };

        if args.revision.is_some_and(|revision| revision < 1) {
            let problem = format!("is {revision}, but revisions start at 1");
            return Err(BadArgument::invalid("revision", problem, "pass the oldest revision to keep").into());
        }
        if revision > newest {
            let problem = format!("is {revision}, but the newest revision is {newest}");
            return Err(BadArgument::invalid("revision", problem, "use a revision that the cluster has reached").into());
        }

        let plan = ChangePlan::new(Self::SPEC.name, view)
            .with_resume_argument("revision", revision)
            .with_resume_argument("keep", Value::Null)
            .with_resume_argument("age", Value::Null)
            .with_resume_argument("at", Value::Null);
        if revision <= 1 {
            // There is nothing to compact before revision 1, and etcd rejects smaller numbers.
            return Ok(plan);
        }
        Ok(plan.with_step(CompactHistory { revision: Revision(revision), physical: args.physical }, reason))
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("pass exactly one of `--revision`, `--keep`, `--age` and `--at`")]
#[info(code = "invalid_argument", argument = *argument)]
struct CompactionUnclear {
    argument: &'static str,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("this host has no record of the revision that cluster {cluster} had {} ago", age.to_words())]
#[info(code = "age_unknown", argument = "age")]
#[help(
    "pass `--keep` or `--revision`; etcdsh knows only the revisions that it recorded when it modified the cluster from this host"
)]
struct RevisionAgeUnknown {
    age: ElapsedTime,
    cluster: ClusterId,
}

#[cfg(test)]
mod tests {
    use etcdsh_base::test_errors::summarize_errors;
    use etcdsh_observe::fixtures::{TestMemberState, build_member, build_view};

    use super::*;

    fn view(revision: i64) -> ClusterView {
        let mut member = build_member(1, TestMemberState::Healthy, false, Some(1), 0);
        if let Some(Ok(status)) = &mut member.status {
            status.revision = Revision(revision);
        }
        build_view(vec![member])
    }

    fn planned(revision: Option<i64>, keep: Option<i64>) -> Result<Option<i64>> {
        let plan = CompactOperation::plan(&view(100), Args { revision, keep, age: None, physical: false, at: None })?;
        let only = plan.steps.first().map(|step| match step.action {
            ChangeAction::CompactHistory(CompactHistory { revision, .. }) => revision.0,
            _ => 0,
        });
        Ok(only)
    }

    #[test]
    fn keep_counts_back_from_the_newest_revision() {
        assert_eq!(planned(Some(60), None).unwrap(), Some(60));
        assert_eq!(planned(None, Some(0)).unwrap(), Some(100));
        assert_eq!(planned(None, Some(30)).unwrap(), Some(70));
        // There is nothing to compact before the first revision.
        assert_eq!(planned(None, Some(500)).unwrap(), None);
    }

    #[test]
    fn missing_conflicting_and_invalid_arguments_are_refused() {
        let errors = [
            planned(None, None).unwrap_err(),
            planned(Some(5), Some(5)).unwrap_err(),
            planned(Some(101), None).unwrap_err(),
            planned(None, Some(-1)).unwrap_err(),
            RevisionAgeUnknown { age: ElapsedTime(3_600_000_000_000), cluster: ClusterId(0xabc) }.into(),
        ];
        insta::assert_snapshot!(summarize_errors(errors), @"
        invalid_argument (revision): `--age` `--at` `--keep` `--revision`
        invalid_argument (revision): `--age` `--at` `--keep` `--revision`
        invalid_argument (revision): 100 101
          help:
        invalid_argument (keep):
          help: 0
        age_unknown (age): 1
          help: `--keep` `--revision`
        ");
    }
}
