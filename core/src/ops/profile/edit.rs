//! The operations `profile set` and `profile unset`.

use etcdsh_base::args::{Args as _, Kind};
use etcdsh_base::codes;
use etcdsh_client::profile::{ConnectionSettings, HostSettings, ObjectStorageSettings, Profile, StoredProfile};
use etcdsh_storage::format::encryption::is_key;
use itertools::Itertools;

use crate::ops::maintain::{MaintainRules, read_rules};
use crate::ops::prelude::*;
use crate::ops::setting::set::SettingWords;

/// The settings whose files are read for each connection.
const TLS_FILES: [&str; 3] = ["cacert", "cert", "key"];

args! {
    pub struct SetArgs(
        /// Settings as NAME=VALUE. A dot leads into a table, as in maintain.keep_daily; commas separate a list.
        settings: SettingWords,
    ) {
        /// Check the settings without changing the file.
        dry_run: bool,
    }
}

args! {
    pub struct UnsetArgs(
        /// Names of settings or tables, such as cert or hosts.members.infra2.
        names: SettingWords,
    ) {
        /// Check the settings without changing the file.
        dry_run: bool,
    }
}

record! {
    /// The result of an edit of a profile.
    pub struct ProfileEdit {
        /// Summary of the result.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        summary: String,
        /// The file that has the profile.
        #[role(Detail)]
        path: String,
        /// True if the file was written.
        #[role(Detail)]
        changed: bool,
        /// True if this is a dry run that has found something to change.
        #[role(Detail)]
        would_change: bool,
        /// Always true, because a problem is an error.
        #[role(Detail)]
        ok: bool,
    }
}

pub(crate) struct ProfileSet;

impl Operation for ProfileSet {
    const SPEC: OperationSpec = OperationSpec {
        name: "profile set",
        summary: "Change settings of a profile.",
        details: "The selected profile is edited in its config.toml, whose comments and layout stay. The file is \
                  written only if the result is valid. Relative paths become absolute. No connection is made. The \
                  settings are in docs/reference/configuration.md.",
        search: &["config", "edit", "endpoints", "retention", "toml"],
        target: OperationTarget::Settings(&[]),
        discovery: DiscoveryUse::Never,
        suggested: &[("settings", list_names)],
        examples: &[
            example!("Use a client certificate", settings = &["cert=app.crt", "key=app.key"], profile = "prod"),
            example!("Keep daily backups for a week", settings = &["maintain.keep_daily=7"]),
        ],
        value_names: &[("settings", "NAME=VALUE")],
        ..changes(Capability::Files)
    };
    type Args = SetArgs;
    type Report = ProfileEdit;

    async fn run(ctx: &CallContext<'_>, args: SetArgs) -> Result<ProfileEdit> {
        let mut edits = Vec::new();
        for word in &args.settings.0 {
            let help = "write each setting as NAME=VALUE; to remove one, use `profile unset`";
            let parts = word.split_once('=').filter(|(_, text)| !text.is_empty());
            let (name, text) =
                parts.ok_or_else(|| BadArgument::invalid("settings", "has a word without a value", help))?;

            // A command line ends up in the history of a shell.
            if ["password", "token"].contains(&name) || (name == "user" && text.contains(':')) {
                let help = "put the password into a file, and set password_file";
                return Err(BadArgument::invalid("settings", "has a secret", help).into());
            }
            edits.push((name, Some(parse_value(ctx, find_kind(&split_name(name)), text))));
        }
        edit_profile(ctx, &edits, args.dry_run)
    }
}

pub(crate) struct ProfileUnset;

impl Operation for ProfileUnset {
    const SPEC: OperationSpec = OperationSpec {
        name: "profile unset",
        summary: "Remove settings from a profile.",
        details: "The checks are those of `profile set`.",
        search: &["config", "edit", "delete", "toml"],
        target: OperationTarget::Settings(&[]),
        discovery: DiscoveryUse::Never,
        suggested: &[("names", list_names)],
        examples: &[example!("Stop using a client certificate", names = &["cert", "key"], profile = "prod")],
        value_names: &[("names", "NAME")],
        ..changes(Capability::Files)
    };
    type Args = UnsetArgs;
    type Report = ProfileEdit;

    async fn run(ctx: &CallContext<'_>, args: UnsetArgs) -> Result<ProfileEdit> {
        edit_profile(ctx, &args.names.0.iter().map(|name| (name.as_str(), None)).collect_vec(), args.dry_run)
    }
}

/// The settings of a profile that are no options of a connection.
const OTHER_SETTINGS: [(&str, Kind); 6] = [
    ("backups", Kind::Path),
    ("backups_also", Kind::List(&Kind::Path)),
    ("encrypt_to", Kind::List(&Kind::Path)),
    ("identity", Kind::Path),
    ("compress", Kind::Bool),
    ("confirm", Kind::Bool),
];

fn list_known() -> impl Iterator<Item = (String, Kind)> {
    let tables = [
        ("", ConnectionSettings::PARAMS),
        ("hosts.", HostSettings::PARAMS),
        ("maintain.", MaintainRules::PARAMS),
        ("store.", ObjectStorageSettings::PARAMS),
    ];
    let declared = tables.into_iter().flat_map(|(table, params)| {
        params
            .iter()
            .filter(|param| param.name != "profile")
            .map(move |param| (format!("{table}{}", param.name), param.kind))
    });
    declared.chain(OTHER_SETTINGS.map(|(name, kind)| (name.to_owned(), kind)))
}

fn list_names() -> Vec<String> {
    list_known().map(|(name, _)| name).collect()
}

fn find_kind(keys: &[&str]) -> Kind {
    let name = match keys {
        ["hosts", "members", _, name] => format!("hosts.{name}"),
        keys => keys.join("."),
    };
    list_known().find(|(known, _)| *known == name).map_or(Kind::Text, |(_, kind)| kind)
}

/// Returns the keys that lead to a setting. The name of a member or a label may have dots itself.
fn split_name(name: &str) -> Vec<&str> {
    let Some(rest) = name.strip_prefix("hosts.members.") else { return name.splitn(2, '.').collect() };
    match rest.rsplit_once('.') {
        Some((member, last)) if HostSettings::PARAMS.iter().any(|param| param.name == last) => {
            vec!["hosts", "members", member, last]
        }
        _ => vec!["hosts", "members", rest],
    }
}

/// Text that does not fit its kind stays text, and the validation rejects it.
fn parse_value(ctx: &CallContext<'_>, kind: Kind, text: &str) -> Value {
    match kind {
        Kind::List(item) => Value::List(text.split(',').map(|text| parse_value(ctx, *item, text.trim())).collect()),
        Kind::Bool => text.parse().map_or_else(|_| text.into(), Value::Bool),
        Kind::Int => kind.parse_literal(text),
        Kind::Path if !is_key(text) => ctx.caller_dirs().absolute_path(text).to_string_lossy().into_owned().into(),
        _ => text.into(),
    }
}

fn edit_profile(ctx: &CallContext<'_>, edits: &[(&str, Option<Value>)], dry_run: bool) -> Result<ProfileEdit> {
    let before = ctx.require_settings()?;
    let mut stored = StoredProfile::find(before, ctx.caller_dirs())?.ok_or(NoStoredProfile)?;
    for (name, value) in edits {
        let keys = split_name(name);
        let is_in_table = ["hosts", "maintain", "store", "labels", "metrics"].contains(name) || keys.len() > 1;
        if !is_in_table && !["password", "token"].contains(name) && !list_names().iter().any(|known| known == name) {
            let help = "docs/reference/configuration.md lists the settings";
            let argument = if value.is_some() { "settings" } else { "names" };
            return Err(BadArgument::invalid(argument, format!("includes {name:?}, which no profile has"), help).into());
        }
        stored.edit_setting(&keys, value.as_ref())?;
    }

    let after = stored.resolve(ctx.caller_dirs())?;
    check_profile(ctx, before, &after, edits.iter().any(|(name, _)| TLS_FILES.contains(name)))?;

    let is_new = stored.is_changed();
    if is_new && dry_run {
        stored.check_writable()?;
    } else if is_new {
        stored.save()?;
    }

    let names = edits.iter().map(|(name, _)| escape_word(name)).join(", ");
    let profile = escape_word(&before.display_name());
    let path = stored.path().to_string_lossy().into_owned();
    let summary = match (is_new, dry_run) {
        (false, _) => format!("The profile {profile} has these settings already."),
        (true, true) => format!("Dry run: the profile {profile} would be changed: {names}."),
        (true, false) => format!("Changed the profile {profile} in {}: {names}.", escape_word(&path)),
    };
    Ok(ProfileEdit { summary, path, changed: is_new && !dry_run, would_change: is_new && dry_run, ok: true })
}

/// Checks what reading a profile leaves to its first use.
fn check_profile(ctx: &CallContext<'_>, before: &Profile, after: &Profile, has_new_files: bool) -> Result<()> {
    read_rules(after)?;
    if after.assumed && !before.assumed {
        let help = "set other endpoints instead";
        return Err(BadArgument::invalid("names", "would leave the profile without a cluster", help).into());
    }
    if !has_new_files || after.needs_preparation() {
        return Ok(());
    }

    match Cluster::new(after.clone()) {
        // The dry run of a script has not written its files.
        Err(error) if ctx.follows_dry_run && error.code() == codes::TLS_BAD_FILE => Ok(()),
        connected => connected.map(drop),
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the settings of this call come from no profile in config.toml")]
#[info(code = "profile_required", sent = SendState::Never)]
#[help("select one with `--profile`, or write one with `profile init`")]
struct NoStoredProfile;

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("endpoints", &["endpoints"], Kind::List(&Kind::Text))]
    #[case("maintain.keep_daily", &["maintain", "keep_daily"], Kind::Int)]
    #[case("labels.example.com/zone", &["labels", "example.com/zone"], Kind::Text)]
    #[case("hosts.members.a.example.sudo", &["hosts", "members", "a.example", "sudo"], Kind::Bool)]
    #[case("hosts.members.a.example", &["hosts", "members", "a.example"], Kind::Text)]
    fn name_leads_to_its_setting(#[case] name: &str, #[case] keys: &[&str], #[case] kind: Kind) {
        assert_eq!((split_name(name), find_kind(keys)), (keys.to_vec(), kind));
    }
}
