//! The operation `sandbox join`.

use crate::ops::prelude::*;
use crate::sandbox::{MemberRow, SandboxMemberName, SandboxName};
use crate::units::ElapsedTime;

args! {
    pub struct Args(
        /// Member name, as passed to `member add`.
        member: SandboxMemberName,
    ) {
        /// Value of ETCD_INITIAL_CLUSTER that `member add` returned.
        initial_cluster: String,
        /// Name of the test cluster.
        name: SandboxName = "sandbox",
        /// Time limit for the member to serve; 0sec does not wait.
        wait: ElapsedTime = "60s",
    }
}

pub struct SandboxJoin;

impl Operation for SandboxJoin {
    const CARD: OperationCard = OperationCard {
        name: "sandbox join",
        summary: "Start a member that was added with `member add`.",
        details: "The member starts with the cluster state existing. It is either new, or was removed and added \
                  again. It must be down and have no data dir; `sandbox wipe` archives an old one. The peer URL of a \
                  new member must be at 127.0.0.1.",
        search: &["add", "existing", "initial-cluster", "replace", "start"],
        target: OperationTarget::Nothing,
        examples: &[example!(
            "Start a member that was removed, added again and wiped",
            member = "infra2",
            initial_cluster = "infra1=https://127.0.0.1:2380,infra2=https://127.0.0.1:2480"
        )],
        ..changes(Capability::Sandbox)
    };
    type Args = Args;
    type Report = MemberRow;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<MemberRow> {
        let Args { member, initial_cluster, name, wait } = args;
        super::run_on_sandbox(ctx, &name, async |sandbox| {
            sandbox.join_member(&member, &initial_cluster, wait.to_duration()).await
        })
        .await
    }
}
