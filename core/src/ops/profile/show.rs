//! The operation `profile show`.

use crate::ops::prelude::*;
use crate::units::escape_word;

record! {
    /// A setting in force.
    pub struct SettingRow {
        /// Name of the setting.
        setting: String,
        /// Value; `(hidden)` for a password or token.
        value: String,
        /// Place that sets it: a flag, a variable, a file, a profile or the default.
        source: String,
    }
}

pub struct ProfileShow;

impl Operation for ProfileShow {
    const CARD: OperationCard = OperationCard {
        name: "profile show",
        summary: "Show the connection settings in force, and where each comes from.",
        details: "It shows what a call with the same flags would use. Nothing is connected, and no password is shown.",
        search: &["config", "settings", "endpoints", "environment", "debug"],
        target: OperationTarget::Settings(&[]),
        examples: &[
            example!("Show which cluster a call without flags would use"),
            example!("Show the settings of a profile", profile = "prod"),
        ],
        ..READS
    };
    type Args = NoArgs;
    type Report = Vec<SettingRow>;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<Vec<SettingRow>> {
        let settings = ctx.require_settings()?.settings.iter();
        let row = |setting: &crate::profile::EffectiveSetting| SettingRow {
            setting: setting.name.clone(),
            value: escape_word(&setting.value),
            source: escape_word(&setting.source),
        };
        Ok(settings.map(row).collect())
    }
}
