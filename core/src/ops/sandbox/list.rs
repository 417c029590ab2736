//! The operation `sandbox list`.

use crate::ops::prelude::*;
use crate::sandbox::{MemberRow, Sandbox, SandboxName};

args! {
    pub struct Args() {
        /// Name of the test cluster to list; by default all.
        name: Option<SandboxName>,
    }
}

pub struct SandboxList;

impl Operation for SandboxList {
    const CARD: OperationCard = OperationCard {
        name: "sandbox list",
        summary: "List local test clusters and their members.",
        details: "The list shows the state of the processes only. To check whether the members serve, run `health` \
                  with the profile of the test cluster.",
        search: &["status", "processes", "ps"],
        target: OperationTarget::Nothing,
        examples: &[
            example!("List the members of all test clusters"),
            example!("List the members of one test cluster", name = "sandbox"),
        ],
        ..READS
    };
    type Args = Args;
    type Report = Vec<MemberRow>;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<Vec<MemberRow>> {
        let names = args.name.map_or_else(|| Sandbox::list_names(ctx.caller_dirs()), |name| vec![name.to_string()]);
        let mut rows = Vec::new();
        for name in names {
            rows.extend(super::open_sandbox(ctx, &name)?.member_rows()?);
        }
        Ok(rows)
    }
}
