//! The operation `sandbox restart`.

use crate::ops::prelude::*;
use crate::sandbox::{MemberRow, SandboxMemberName, SandboxName};
use crate::units::ElapsedTime;

args! {
    pub struct Args(
        /// Name of the member to restart; all members by default.
        member: Option<SandboxMemberName>,
    ) {
        /// Name of the test cluster.
        name: SandboxName = "sandbox",
        /// Time limit for the members to serve; 0sec does not wait.
        wait: ElapsedTime = "60s",
        /// Another etcd to run from now on: a version such as 3.6, or the path of the program.
        etcd: Option<String>,
    }
}

pub struct SandboxRestart;

impl Operation for SandboxRestart {
    const CARD: OperationCard = OperationCard {
        name: "sandbox restart",
        summary: "Restart members of a test cluster.",
        details: "The members keep their flags. Members that are down are started. A member serves only with a \
                  quorum. If several are down, restart all of them at once, or pass `--wait 0sec`. A member that \
                  exits or does not serve in time causes an error and is left as it is.",
        search: &["up", "again", "reboot"],
        target: OperationTarget::Nothing,
        examples: &[
            example!("Restart a member", member = "infra2"),
            example!("Restart the whole cluster, for example after a reboot"),
        ],
        ..changes(Capability::Sandbox)
    };
    type Args = Args;
    type Report = Vec<MemberRow>;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<Vec<MemberRow>> {
        let member = args.member.as_deref().map(String::as_str);
        super::run_on_sandbox(ctx, &args.name, async |sandbox| {
            if let Some(etcd) = &args.etcd {
                sandbox.set_etcd(member, etcd).await?;
            }
            sandbox.restart(member, args.wait.to_duration()).await
        })
        .await
    }
}
