//! `restore cluster`: the restore on all machines, under a name that says so.

use super::plan::{self, RestorePlan, SnapshotRestorePlan};
use crate::args::{self, Param};
use crate::ops::prelude::*;
use crate::value::{Record, Value};

/// The parameters of `snapshot restore plan` without its last two, which choose what it does.
pub struct Args(plan::Args);

impl args::Args for Args {
    const PARAMS: &'static [Param] = plan::Args::PARAMS.split_at(plan::Args::PARAMS.len() - 2).0;

    fn read(mut record: Record) -> Result<Self, BadArgument> {
        record.insert("data_dirs", Value::Null);
        record.insert("hosts", true);
        plan::Args::read(record).map(Args)
    }

    fn fits(name: &str, value: Value) -> Result<(), BadArgument> {
        plan::Args::fits(name, value)
    }
}

pub struct RestoreCluster;

impl Operation for RestoreCluster {
    const CARD: OperationCard = OperationCard {
        name: "restore cluster",
        summary: "Stop all members, and replace their data with a snapshot.",
        details: "It needs `hosts` in the profile. Members are stopped only after the new data is on all machines. A cluster that still \
                  serves clients is replaced only if you allow it. Old data dirs are renamed, never deleted. The revision is raised, so \
                  that watchers resync. To resume an interrupted restore, run it again with its token. \
                  `snapshot restore plan FILE --hosts` does the same.",
        search: &["disaster", "quorum loss"],
        target: OperationTarget::Cluster,
        examples: &[
            example!("Run all checks, and show the plan", file = "backup.db", dry_run = true),
            example!("Restore a cluster that has lost its quorum", file = "backup.db"),
        ],
        ..SnapshotRestorePlan::CARD
    };
    type Args = Args;
    type Report = RestorePlan;

    async fn run(ctx: &CallContext<'_>, Args(args): Args) -> Result<RestorePlan> {
        SnapshotRestorePlan::run(ctx, args).await
    }
}
