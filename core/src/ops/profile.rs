//! The operations `profile list`, `profile show` and `profile env`.

use super::prelude::*;
use crate::profile::{Profile, describe_profiles};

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

pub(crate) struct ProfileList;

impl Operation for ProfileList {
    const SPEC: OperationSpec = OperationSpec {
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
        let build_row = |profile: crate::profile::ProfileSummary| ProfileRow {
            selected: settings.name.as_ref() == Some(&profile.name),
            name: profile.name,
            endpoints: profile.endpoints,
            source: profile.source,
            error: profile.error,
        };
        Ok(profiles.into_iter().map(build_row).collect())
    }
}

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

pub(crate) struct ProfileShow;

impl Operation for ProfileShow {
    const SPEC: OperationSpec = OperationSpec {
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
        let build_row = |setting: &crate::profile::EffectiveSetting| SettingRow {
            setting: setting.name.clone(),
            value: escape_word(&setting.value),
            source: escape_word(&setting.source),
        };
        Ok(settings.map(build_row).collect())
    }
}

args! {
    pub struct Args() {
        /// Include the password or token. Without it, etcdctl asks for the password.
        secrets: bool,
    }
}

record! {
    /// The variables of etcdctl for a cluster.
    pub struct EtcdctlEnvironment {
        /// Lines that set the variables in a POSIX shell.
        value: String,
        /// The variables as a record. Those without a value are empty, so that an exported one of another cluster does not count.
        #[role(Detail)]
        variables: Value,
    }
}

pub(crate) struct ProfileEnv;

impl Operation for ProfileEnv {
    const SPEC: OperationSpec = OperationSpec {
        name: "profile env",
        summary: "Show the connection settings as the variables of etcdctl.",
        details: "In a POSIX shell, `eval \"$(etcdsh profile env -o raw)\"` sets them; in Nushell, pipe the column variables to \
                  load-env. etcdctl has no settings for `--server-name` and `--tls-pin`.",
        search: &["etcdctl", "environment", "export", "variables", "settings"],
        target: OperationTarget::Settings(&[]),
        examples: &[example!("Show the variables for a profile", profile = "prod")],
        ..READS
    };
    type Args = Args;
    type Report = EtcdctlEnvironment;

    async fn run(ctx: &CallContext<'_>, Args { secrets }: Args) -> Result<EtcdctlEnvironment> {
        let settings = ctx.require_settings()?;
        settings.check_password()?;
        for (name, is_set) in
            [("server_name", settings.tls.server_name.is_some()), ("tls_pin", settings.tls.pin.is_some())]
        {
            if is_set {
                let message = format!("etcdctl has no setting for {name}, so it may refuse the server's certificate");
                ctx.send_event(&OperationEvent::Warning { message });
            }
        }
        let variables = list_variables(settings, secrets);
        let format_line = |(name, value): &(&str, String)| match value.as_str() {
            // etcdctl warns of empty variables at each call.
            "" => format!("unset {name}\n"),
            value => format!("export {name}={}\n", shell_words::quote(value)),
        };
        let value = variables.iter().map(format_line).collect();
        let variables: Record = variables.into_iter().map(|(name, value)| (name, Value::Text(value))).collect();
        Ok(EtcdctlEnvironment { value, variables: Value::Record(variables) })
    }
}

/// Returns the variables of etcdctl. It ignores empty ones.
fn list_variables(profile: &Profile, with_secrets: bool) -> Vec<(&'static str, String)> {
    let path = |path: &Option<std::path::PathBuf>| path.as_ref().map(|path| path.to_string_lossy().into_owned());
    let discovery = profile.discovery.as_ref();
    let endpoints: Vec<_> = profile.endpoints.iter().map(ToString::to_string).collect();
    let read_secret = |secret: Option<&crate::profile::SecretText>| {
        secret.filter(|_| with_secrets).map(|secret| secret.expose_secret().to_owned())
    };
    let mut variables = vec![
        ("ETCDCTL_ENDPOINTS", Some(endpoints.join(","))),
        ("ETCDCTL_DISCOVERY_SRV", discovery.map(|dns| dns.domain.clone())),
        ("ETCDCTL_DISCOVERY_SRV_NAME", discovery.and_then(|dns| dns.service_name.clone())),
        ("ETCDCTL_CACERT", path(&profile.tls.cacert)),
        ("ETCDCTL_CERT", path(&profile.tls.cert)),
        ("ETCDCTL_KEY", path(&profile.tls.key)),
        ("ETCDCTL_USER", profile.user.as_ref().map(|user| user.name.clone())),
        ("ETCDCTL_COMMAND_TIMEOUT", Some(ElapsedTime::from(profile.timeout).to_string())),
        ("ETCDCTL_DIAL_TIMEOUT", Some(ElapsedTime::from(profile.connect_timeout).to_string())),
    ];
    // An exported password is left alone, unless it is asked for.
    if with_secrets {
        variables.push(("ETCDCTL_PASSWORD", read_secret(profile.user.as_ref().map(|user| &user.password))));
        variables.push(("ETCDCTL_AUTH_JWT_TOKEN", read_secret(profile.token.as_ref())));
    }
    variables.into_iter().map(|(name, value)| (name, value.unwrap_or_default())).collect()
}
