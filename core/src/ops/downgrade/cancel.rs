//! The operation `downgrade cancel`.

use crate::change::actions::CancelDowngrade;
use crate::ops::prelude::*;

pub struct DowngradeCancel;

impl ClusterChange for DowngradeCancel {
    const CARD: OperationCard = OperationCard {
        name: "downgrade cancel",
        summary: "Cancel a downgrade in progress.",
        details: "Members that run the newer version keep it. If there is no downgrade, nothing is done.",
        search: &["etcdctl", "rollback", "version", "abort"],
        examples: &[example!("Cancel a downgrade")],
        ..changes(Capability::Maintain)
    };
    type Args = NoArgs;

    fn plan(view: &ClusterView, NoArgs {}: NoArgs) -> Result<ChangePlan> {
        Ok(ChangePlan::new(Self::CARD.name, view).with_step(CancelDowngrade, "requested"))
    }
}
