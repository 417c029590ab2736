//! The operation `sandbox kill`.

use crate::ops::prelude::*;
use crate::sandbox::{MemberRow, SandboxMemberName, SandboxName};

args! {
    pub struct Args(
        /// Member name.
        member: SandboxMemberName,
    ) {
        /// Name of the test cluster.
        name: SandboxName = "sandbox",
    }
}

pub struct SandboxKill;

impl Operation for SandboxKill {
    const CARD: OperationCard = OperationCard {
        name: "sandbox kill",
        summary: "Kill a member with SIGKILL.",
        details: "This simulates a power failure. The data stay. To start the member again, use `sandbox restart`.",
        search: &["crash", "SIGKILL"],
        target: OperationTarget::Nothing,
        examples: &[example!("Kill a member", member = "infra2")],
        ..changes(Capability::Sandbox)
    };
    type Args = Args;
    type Report = MemberRow;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<MemberRow> {
        super::run_on_sandbox(ctx, &args.name, async |sandbox| sandbox.member(&args.member)?.kill().await).await
    }
}
