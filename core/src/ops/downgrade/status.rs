//! The operation `downgrade status`.

use crate::change::actions::downgrade::{DowngradeProgress, derive_progress};
use crate::ops::prelude::*;

pub struct DowngradeStatus;

impl Operation for DowngradeStatus {
    const CARD: OperationCard = OperationCard {
        name: "downgrade status",
        summary: "Show the state of a downgrade.",
        details: "After `downgrade enable`, the members prepare their data for the older version. When all members \
                  are ready, restart them with that version, one at a time. etcd supports this from 3.6 on.",
        search: &["etcdctl", "rollback", "version", "storage", "older"],
        examples: &[example!("Show the state of a downgrade")],
        ..READS
    };
    type Args = NoArgs;
    type Report = DowngradeProgress;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<DowngradeProgress> {
        Ok(derive_progress(&observe_cluster(ctx.require_cluster()?, ObserveDepth::Status).await?))
    }
}
