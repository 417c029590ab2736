//! The operation `sandbox wipe`.

use std::path::PathBuf;

use crate::ops::prelude::*;
use crate::sandbox::{SandboxMemberName, SandboxName};

args! {
    pub struct Args(
        /// Member name.
        member: SandboxMemberName,
    ) {
        /// Name of the test cluster.
        name: SandboxName = "sandbox",
    }
}

record! {
    /// Old and new path of a data dir.
    pub struct ArchivedDataDir {
        /// Name of the test cluster.
        sandbox: String,
        /// Member name.
        name: String,
        /// Data dir of the member, which does not exist any more.
        data_dir: PathBuf,
        /// Path of the archived data dir; null if there was none.
        moved_to: Option<PathBuf>,
    }
}

pub struct SandboxWipe;

impl Operation for SandboxWipe {
    const CARD: OperationCard = OperationCard {
        name: "sandbox wipe",
        summary: "Archive a member's data dir so that it starts empty.",
        details: "The member must be down. Nothing is deleted: the old data dir stays next to the new one, with the \
                  time in its name.",
        search: &["data", "move", "aside", "empty"],
        target: OperationTarget::Nothing,
        examples: &[example!("Archive the data of a member that is down", member = "infra2")],
        ..changes(Capability::Sandbox)
    };
    type Args = Args;
    type Report = ArchivedDataDir;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<ArchivedDataDir> {
        let member = super::open_sandbox(ctx, &args.name)?.member(&args.member)?;
        let moved_to = member.archive_data().await?;
        Ok(ArchivedDataDir {
            sandbox: args.name.to_string(),
            name: args.member.to_string(),
            data_dir: member.data_dir(),
            moved_to,
        })
    }
}
