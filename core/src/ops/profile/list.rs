//! The operation `profile list`.

use crate::ops::prelude::*;
use crate::profile::describe_profiles;

record! {
    /// A profile.
    pub struct ProfileRow {
        /// Name, for `--profile`.
        name: String,
        /// True if calls without settings of their own use it.
        selected: bool,
        /// Endpoints, or the domain that lists them.
        endpoints: Vec<String>,
        /// Place where it is defined: a file, the shell's configuration, or a sandbox.
        source: String,
        /// Problem that makes it unusable; null if there is none.
        #[serde(serialize_with = "crate::value::serialize_message")]
        error: Option<String>,
    }
}

pub struct ProfileList;

impl Operation for ProfileList {
    const CARD: OperationCard = OperationCard {
        name: "profile list",
        summary: "List the profiles, including those of sandboxes.",
        details: "Nothing is connected. The names are those that `--profile` accepts, so one line can visit all clusters.",
        search: &["clusters", "fleet", "config", "context", "settings"],
        target: OperationTarget::Settings(&[]),
        examples: &[example!("List all profiles")],
        ..READS
    };
    type Args = NoArgs;
    type Report = Vec<ProfileRow>;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<Vec<ProfileRow>> {
        let settings = ctx.require_settings()?;
        let profiles = describe_profiles(&settings.shell_profiles, ctx.caller_dirs())?;
        let row = |profile: crate::profile::ProfileSummary| ProfileRow {
            selected: settings.name.as_ref() == Some(&profile.name),
            name: profile.name,
            endpoints: profile.endpoints,
            source: profile.source,
            error: profile.error,
        };
        Ok(profiles.into_iter().map(row).collect())
    }
}
