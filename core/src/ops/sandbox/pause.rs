//! The operation `sandbox pause`.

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

pub struct SandboxPause;

impl Operation for SandboxPause {
    const CARD: OperationCard = OperationCard {
        name: "sandbox pause",
        summary: "Suspend a member's process.",
        details: "A suspended member keeps its connections but answers nothing, like a member with a frozen disk or \
                  virtual machine. To continue it, use `sandbox resume`.",
        search: &["freeze", "hang", "SIGSTOP", "suspend"],
        target: OperationTarget::Nothing,
        examples: &[example!("Suspend a member", member = "infra2")],
        ..changes(Capability::Sandbox)
    };
    type Args = Args;
    type Report = MemberRow;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<MemberRow> {
        super::run_on_sandbox(ctx, &args.name, async |sandbox| sandbox.member(&args.member)?.pause().await).await
    }
}
