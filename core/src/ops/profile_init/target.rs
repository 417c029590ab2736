//! Decides under which name and into which file a profile is written, and what it takes from the caller's settings.

use etcdsh_base::units::quote_argument;
use etcdsh_client::profile::{
    Profile, SettingLayers, SettingList, SettingOrigin, TlsSettings, describe_profiles, normalize_name,
    read_config_files, resolve_profile,
};

use super::Args;
use crate::ops::prelude::*;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the profile {name:?} already exists ({origin})")]
#[info(code = "profile_exists", argument = "name", sent = SendState::Never)]
#[help(if *is_in_file, "choose another name, or pass `--force` to replace its endpoints, TLS files and hosts")]
#[help("choose another name")]
struct ProfileExists {
    name: String,
    origin: String,
    is_in_file: bool,
}

/// The flags that become settings of the profile. A password does not.
const WRITTEN_FLAGS: [&str; 11] = [
    "endpoints",
    "cacert",
    "cert",
    "key",
    "server_name",
    "tls_pin",
    "user",
    "password_file",
    "cluster_id",
    "timeout",
    "connect_timeout",
];

pub(super) struct ProfileTarget {
    pub(super) name: String,
    pub(super) file: PathBuf,
    /// True if no profile or endpoint is configured yet.
    pub(super) is_first: bool,
    pub(super) exists: bool,
}

impl ProfileTarget {
    pub(super) fn choose(ctx: &CallContext<'_>, args: &Args) -> Result<Self> {
        let dirs = ctx.caller_dirs();
        let caller = ctx.require_settings()?;

        let host = args.ssh.first().and_then(|host| host.rsplit(['@', '/']).next());
        let namespace = args.statefulset.as_ref().and_then(|set| set.split('/').next());
        let given = args.name.as_deref().or(caller.find_flag("profile"));
        let name = normalize_name(given.or(host).or(namespace).unwrap_or("local"));
        if name.trim().is_empty() || name.contains(|letter: char| letter == '/' || letter.is_control()) {
            let problem = "is empty, or contains a slash or a control character";
            return Err(BadArgument::invalid("name", problem, "use a name such as prod").into());
        }

        let files = read_config_files(dirs)?;
        let mut file = dirs.config_file();
        let existing = describe_profiles(&caller.shell_profiles, dirs)?.into_iter().find(|known| known.name == name);
        if let Some(existing) = &existing {
            file = PathBuf::from(&existing.source);
            let is_in_file = files.iter().any(|(path, _)| *path == file);
            if !is_in_file || !(args.force || args.dry_run) {
                return Err(ProfileExists { name, origin: existing.source.clone(), is_in_file }.into());
            }
        }

        let names_cluster = |(setting, value): (&str, &Value)| match setting {
            "profiles" => value.as_record().is_some_and(|profiles| !profiles.is_empty()),
            _ => ["profile", "endpoints", "discovery_srv", "hosts", "cacert", "cert"].contains(&setting),
        };
        let is_first =
            caller.shell_profiles.is_empty() && !files.iter().any(|(_, table)| table.iter().any(names_cluster));
        Ok(ProfileTarget { name, file, is_first, exists: existing.is_some() })
    }

    /// Returns the settings for requests. Variables and the default profile may be meant for another cluster, so only
    /// flags count. On a workstation, an existing profile keeps its client certificate.
    pub(super) fn build_connection(&self, ctx: &CallContext<'_>, args: &Args) -> Result<Profile> {
        let caller = ctx.require_settings()?;
        let [cacert, cert, key] = ["cacert", "cert", "key"].map(|name| caller.find_flag(name).map(PathBuf::from));
        let [server_name, pin] = ["server_name", "tls_pin"].map(|name| caller.find_flag(name).map(str::to_owned));
        let mut tls = TlsSettings { cacert, cert, key, server_name, pin, ..TlsSettings::default() };

        if self.exists && tls.cert.is_none() && !args.ssh.is_empty() && !args.copy_key {
            let TlsSettings { cert, key, .. } = self.read_existing(ctx).unwrap_or_default().tls;
            tls = TlsSettings { cert, key, ..tls };
        }

        let user = if caller.find_flag("user").is_some() { caller.user.clone() } else { None };
        Ok(Profile { tls, user, limits: caller.limits, ..Profile::default() })
    }

    /// Reads the profile that would be replaced.
    pub(super) fn read_existing(&self, ctx: &CallContext<'_>) -> Option<Profile> {
        let flags = [("profile", Value::from(self.name.as_str()))].into_iter().collect();
        resolve_profile(SettingLayers { flags, env: &|_| None, shell: None }, ctx.caller_dirs()).ok()
    }

    /// The remedy for missing `hosts` names no profile, so the one in use may have been meant.
    pub(super) fn suggest_default(&self, caller: &Profile) -> Option<String> {
        let in_use = caller.name.as_ref()?;
        if *in_use == self.name || caller.hosts.is_some() || caller.has_k3s_hosts() {
            return None;
        }

        let name = quote_argument(in_use);
        Some(format!(
            "the profile {name} still has no `hosts`; if it is for this cluster, repeat the command as `profile init {name} --force`"
        ))
    }

    /// A default profile in the user's file ends the search for settings before the system's file.
    pub(super) fn warn_of_hidden_settings(&self, ctx: &CallContext<'_>, before: &Profile) {
        let layers = SettingLayers { flags: Record::new(), env: &|_| None, shell: None };
        let Ok(after) = resolve_profile(layers, ctx.caller_dirs()) else { return };
        let is_kept = |name: &str| {
            after.settings.iter().any(|setting| setting.name == name && setting.origin == SettingOrigin::Stored)
        };

        for old in &before.settings {
            if self.is_first && before.name.is_none() && old.origin == SettingOrigin::Stored && !is_kept(&old.name) {
                ctx.warn(format!(
                    "the setting {} in {} no longer applies; add it to the profile",
                    old.name, old.source
                ));
            }
        }
    }

    /// Says how later commands select the profile.
    pub(super) fn describe_use(&self, caller: &Profile) -> String {
        let name = quote_argument(&self.name);
        let selecting = caller.settings.iter().find(|setting| {
            ["profile", "endpoints"].contains(&&*setting.name)
                && setting.origin != SettingOrigin::Default
                && !setting.is_flag()
        });

        match selecting {
            None if self.is_first => "it is the default".to_owned(),
            Some(_) if caller.name.as_ref() == Some(&self.name) && caller.find_flag("profile").is_none() => {
                "it is the default".to_owned()
            }
            Some(other) if self.is_first => {
                format!("{} overrides it, unless you pass `--profile {name}`", other.source)
            }
            _ => format!("select it with `--profile {name}`"),
        }
    }
}

/// Returns the settings that the caller has passed as flags.
pub(super) fn list_flag_settings(caller: &Profile) -> SettingList {
    let mut settings: SettingList =
        WRITTEN_FLAGS.into_iter().filter_map(|name| Some((name, caller.find_flag(name)?.into()))).collect();
    if caller.find_flag("allow_plaintext_credentials") == Some("true") {
        settings.push(("allow_plaintext_credentials", true.into()));
    }
    settings
}
