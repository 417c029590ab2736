//! The operation `sandbox break`. `break` is a Rust keyword, so the file has another name.

use crate::ops::prelude::*;
use crate::sandbox::{Breakage, MemberRow, SandboxMemberName, SandboxName};

args! {
    pub struct Args(
        /// Member name.
        member: SandboxMemberName,
    ) {
        /// Damage: old data (stale-data), no data (wiped) or a corrupt database (bad-disk).
        how: Breakage,
        /// Name of the test cluster.
        name: SandboxName = "sandbox",
    }
}

pub struct SandboxBreak;

impl Operation for SandboxBreak {
    const CARD: OperationCard = OperationCard {
        name: "sandbox break",
        summary: "Corrupt or remove a member's data, for practice.",
        details: "The member cannot start afterwards. With stale-data, 100 keys are written below etcdsh-sandbox/, \
                  and the data dir is then replaced by an older copy. This is what happens when a virtual machine is \
                  reverted to a snapshot. etcd exits with `tocommit is out of range`. With wiped, the data dir is \
                  archived, and etcd exits with `has already been bootstrapped`. With bad-disk, the beginning of the \
                  database is overwritten. The previous data stay next to the data dir, except with bad-disk. The \
                  leader can be broken too; the other members elect a new one. The command is refused if the others \
                  would have no quorum. To repair the member, run `member remove`, `member add` with the same peer \
                  URL, `sandbox wipe`, `sandbox join` with the start configuration, and `member promote`.",
        search: &["corrupt", "damage", "disaster", "chaos", "rehearse"],
        target: OperationTarget::Nothing,
        examples: &[example!(
            "Break a member like a virtual machine that was reverted to a snapshot",
            member = "infra2",
            how = "stale-data"
        )],
        ..destroys(Capability::Sandbox)
    };
    type Args = Args;
    type Report = MemberRow;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<MemberRow> {
        super::run_on_sandbox(ctx, &args.name, async |sandbox| sandbox.break_member(&args.member, args.how).await).await
    }
}
