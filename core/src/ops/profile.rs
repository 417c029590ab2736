//! The operations `profile list`, `profile use`, `profile show` and `profile env`.

pub(crate) mod edit;

use etcdsh_client::profile::{
    EditedConfig, ProfileName, SettingLayers, describe_profiles, normalize_name, read_config_files, resolve_profile,
};

use super::prelude::*;

record! {
    /// A profile.
    pub struct ProfileRow {
        /// Name to pass to `--profile`.
        name: String,
        /// True if this profile is used by commands that specify no connection settings.
        selected: bool,
        /// Endpoints, or the domain for DNS discovery.
        endpoints: Vec<String>,
        /// Where the profile is defined: a file, the shell's configuration, or a sandbox.
        source: String,
        /// Problem that makes the profile unusable; null if there is none.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        error: Option<String>,
    }
}

pub(crate) struct ProfileList;

impl Operation for ProfileList {
    const SPEC: OperationSpec = OperationSpec {
        name: "profile list",
        summary: "List the profiles, including those of sandboxes.",
        details: "The listed names can be passed to `--profile`, for example to run a command on each cluster in a \
                  loop. No connection is made.",
        search: &["clusters", "fleet", "config", "context", "settings"],
        target: OperationTarget::Settings(&[]),
        discovery: DiscoveryUse::Never,
        row_noun: "profiles",
        examples: &[example!("List all profiles")],
        ..READS
    };
    type Args = NoArgs;
    type Report = Vec<ProfileRow>;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<Vec<ProfileRow>> {
        let settings = ctx.require_settings()?;
        let profiles = describe_profiles(&settings.shell_profiles, ctx.caller_dirs())?;

        let build_row = |profile: etcdsh_client::profile::ProfileSummary| ProfileRow {
            selected: settings.name.as_ref() == Some(&profile.name),
            name: profile.name,
            endpoints: profile.endpoints,
            source: profile.source,
            error: profile.error,
        };
        Ok(profiles.into_iter().map(build_row).collect())
    }
}

args! {
    pub struct UseArgs(
        /// Name of the profile.
        name: ProfileName,
    ) {
        /// Check the profile without changing the default.
        dry_run: bool,
    }
}

record! {
    /// The new default profile.
    pub struct DefaultProfile {
        /// Summary of the result.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        summary: String,
        /// Name of the profile.
        #[role(Detail)]
        name: String,
        /// The default that the file had before; null if it had none.
        #[role(Detail)]
        previous: Option<String>,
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

pub(crate) struct ProfileUse;

impl Operation for ProfileUse {
    const SPEC: OperationSpec = OperationSpec {
        name: "profile use",
        summary: "Make a profile the default.",
        details: "The name is written to your config.toml, so it applies to all your shells and jobs that name no \
                  cluster. Flags, environment variables and Nushell's own configuration still take precedence.",
        search: &["switch", "select", "default", "set", "cluster"],
        target: OperationTarget::Nothing,
        examples: &[example!("Switch to another cluster", name = "prod")],
        ..changes(Capability::Files)
    };
    type Args = UseArgs;
    type Report = DefaultProfile;

    async fn run(ctx: &CallContext<'_>, args: UseArgs) -> Result<DefaultProfile> {
        let dirs = ctx.caller_dirs();
        let name = normalize_name(&args.name.0);
        let flags = Record::from_iter([("profile", Value::from(name.as_str()))]);
        resolve_profile(SettingLayers { flags, env: &|_| None, shell: None }, dirs)?;

        let (file, settings) = read_config_files(dirs)?.into_iter().next().unwrap_or_default();
        for setting in ["endpoints", "discovery_srv", "hosts"] {
            if settings.get(setting).is_some() {
                return Err(DefaultOverridden { file, setting }.into());
            }
        }

        let previous = settings.get("profile").and_then(Value::as_text).map(normalize_name);
        let is_new = previous.as_ref() != Some(&name);
        let changed = is_new && !args.dry_run;
        if changed {
            EditedConfig::with_default(&file, &name)?.save()?;
        }

        for variable in ["ETCDSH_PROFILE", "ETCDCTL_ENDPOINTS", "ETCDCTL_DISCOVERY_SRV"] {
            if dirs.variables.read(variable).is_some_and(|value| value != name) {
                ctx.warn(format!("{variable} is set, and takes precedence over the default profile"));
            }
        }

        let shown = escape_word(&name);
        let summary = if !is_new {
            format!("The default profile is already {shown}")
        } else if args.dry_run {
            format!("Dry run: the default profile would be {shown}")
        } else {
            format!("The default profile is now {shown}")
        };
        Ok(DefaultProfile { summary, name, previous, changed, would_change: is_new && args.dry_run, ok: true })
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{} sets {setting} outside its profiles, which would override that of the default profile", file.display())]
#[info(code = "invalid_config", sent = SendState::Never)]
#[help("move the settings of that cluster under a heading [profiles.NAME]")]
struct DefaultOverridden {
    file: PathBuf,
    setting: &'static str,
}

record! {
    /// An effective setting.
    pub struct SettingRow {
        /// Name of the setting.
        setting: String,
        /// Value; `(hidden)` for a password or token.
        value: String,
        /// Source of the value: a flag, an environment variable, a file, a profile or the default.
        source: String,
    }
}

pub(crate) struct ProfileShow;

impl Operation for ProfileShow {
    const SPEC: OperationSpec = OperationSpec {
        name: "profile show",
        summary: "Show the connection settings in effect, and their sources.",
        details: "The output shows the settings that any other command would use with the same flags. No connection \
                  is made, and passwords are hidden.",
        search: &["config", "settings", "endpoints", "environment", "debug"],
        target: OperationTarget::Settings(&[]),
        discovery: DiscoveryUse::Never,
        examples: &[
            example!("Show which cluster a command without flags would use"),
            example!("Show the settings of a profile", profile = "prod"),
        ],
        ..READS
    };
    type Args = NoArgs;
    type Report = Vec<SettingRow>;

    async fn run(ctx: &CallContext<'_>, NoArgs {}: NoArgs) -> Result<Vec<SettingRow>> {
        let settings = ctx.require_settings()?.settings.iter();
        let build_row = |setting: &etcdsh_client::profile::EffectiveSetting| SettingRow {
            setting: setting.name.clone(),
            value: escape_line(&setting.value),
            source: escape_line(&setting.source),
        };
        Ok(settings.map(build_row).collect())
    }
}

args! {
    pub struct Args() {
        /// Include the password or token. Otherwise, etcdctl prompts for the password.
        secrets: bool,
    }
}

record! {
    /// The etcdctl environment variables for a cluster.
    pub struct EtcdctlEnvironment {
        /// Lines that set the variables in a POSIX shell.
        value: String,
        /// The variables as a record. Unset variables are included as empty strings, so that they override values
        /// exported for another cluster.
        #[role(Detail)]
        variables: Value,
    }
}

pub(crate) struct ProfileEnv;

impl Operation for ProfileEnv {
    const SPEC: OperationSpec = OperationSpec {
        name: "profile env",
        summary: "Show the connection settings as variables for etcdctl.",
        details: "To set the variables in a POSIX shell, run `eval \"$(etcdsh profile env)\"`. In Nushell, \
                  pipe the variables column to load-env.\n\n\
                  etcdctl has no equivalent of `--server-name` or `--tls-pin`.",
        search: &["etcdctl", "environment", "export", "variables", "settings"],
        target: OperationTarget::Settings(&[]),
        discovery: DiscoveryUse::Never,
        examples: &[example!("Show the variables for a profile", profile = "prod")],
        ..READS
    };
    type Args = Args;
    type Report = EtcdctlEnvironment;

    async fn run(ctx: &CallContext<'_>, Args { secrets }: Args) -> Result<EtcdctlEnvironment> {
        let settings = ctx.require_settings()?;
        settings.check_password()?;

        if settings.tls.server_name.is_some() {
            warn_of_no_equivalent(ctx, "server_name");
        }
        if settings.tls.pin.is_some() {
            warn_of_no_equivalent(ctx, "tls_pin");
        }
        if settings.endpoints.iter().any(|endpoint| !settings.connects_directly(endpoint)) {
            ctx.warn("etcdctl starts no port forwards and reads no Secrets, so run it inside Kubernetes".to_owned());
        }

        let variables = settings.list_etcdctl_variables(secrets);
        let value = variables.iter().map(|(name, value)| format_assignment(name, value)).collect();
        let variables: Record = variables.into_iter().map(|(name, value)| (name, Value::Text(value))).collect();
        Ok(EtcdctlEnvironment { value, variables: Value::Record(variables) })
    }

    fn build_screen(report: &EtcdctlEnvironment, _cluster: &str) -> Option<ResultScreen> {
        Some(ResultScreen::default().with_part(ScreenPart::Verbatim(report.value.clone())))
    }
}

fn warn_of_no_equivalent(ctx: &CallContext<'_>, name: &str) {
    let message = format!("etcdctl has no equivalent of the setting {name}, so it may reject the server's certificate");
    ctx.send_event(&OperationEvent::Warning { message });
}

fn format_assignment(name: &str, value: &str) -> String {
    // etcdctl warns of empty variables at each call.
    if value.is_empty() { format!("unset {name}\n") } else { format!("export {name}={}\n", shell_words::quote(value)) }
}
