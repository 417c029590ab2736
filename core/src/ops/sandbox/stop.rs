//! The operation `sandbox stop`.

use crate::ops::prelude::*;
use crate::sandbox::{MemberRow, SandboxMemberName, SandboxName};

args! {
    pub struct Args(
        /// Name of the member to stop; its data stay. By default the whole test cluster is stopped and deleted.
        member: Option<SandboxMemberName>,
    ) {
        /// Name of the test cluster.
        name: SandboxName = "sandbox",
        /// Keep data and logs, so that `sandbox restart` can start the cluster again.
        keep: bool,
    }
}

pub struct SandboxStop;

impl Operation for SandboxStop {
    const CARD: OperationCard = OperationCard {
        name: "sandbox stop",
        summary: "Stop a test cluster or one of its members.",
        details: "Without a member, the processes are killed, and the folder with data, certificates and logs is \
                  deleted. It is no error if there is no such test cluster. A single member, or a cluster with \
                  `--keep`, is asked to stop, and killed only if it still runs after ten seconds.",
        search: &["remove", "delete", "clean", "down"],
        target: OperationTarget::Nothing,
        examples: &[
            example!("Stop and delete the test cluster"),
            example!("Stop one member and keep its data", member = "infra2"),
        ],
        ..destroys(Capability::Sandbox)
    };
    type Args = Args;
    type Report = Vec<MemberRow>;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<Vec<MemberRow>> {
        super::run_on_sandbox(ctx, &args.name, async |sandbox| match args.member {
            Some(member) => Ok(vec![sandbox.member(&member)?.stop().await?]),
            None => sandbox.stop(args.keep).await,
        })
        .await
    }
}
