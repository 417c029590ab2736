//! The operation `sandbox resume`.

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

pub struct SandboxResume;

impl Operation for SandboxResume {
    const CARD: OperationCard = OperationCard {
        name: "sandbox resume",
        summary: "Resume a suspended member.",
        search: &["continue", "unfreeze", "SIGCONT"],
        target: OperationTarget::Nothing,
        examples: &[example!("Resume a member", member = "infra2")],
        ..changes(Capability::Sandbox)
    };
    type Args = Args;
    type Report = MemberRow;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<MemberRow> {
        super::run_on_sandbox(ctx, &args.name, async |sandbox| sandbox.member(&args.member)?.resume().await).await
    }
}
