//! Passes the cluster of a call and its login on to the programs and closures that it starts. They get environment
//! variables, because every user of a host can read the arguments of a process.

use itertools::Itertools;
use serde::{Deserialize, Serialize};

use super::layers::TOKEN;
use super::selection::to_flags;
use super::{EffectiveSetting, Profile, SettingOrigin, SettingTexts};
use crate::caller_dirs::{CallerDirs, SelectionVariables};
use crate::endpoint::Endpoint;
use crate::error::{ErrorInfo, Result, SendState};
use crate::program::VariableMap;
use crate::units::ElapsedTime;
use crate::value::Record;

pub(super) const PROFILE_VARIABLE: &str = "ETCDSH_PROFILE";
/// The variable with an [`Inheritance`] as JSON.
const SELECTION_VARIABLE: &str = "ETCDSH_SELECTION";
const ADDRESS_VARIABLES: [&str; 2] = ["ETCDCTL_ENDPOINTS", "ETCDCTL_DISCOVERY_SRV"];

/// What a call leaves to those inside it.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Inheritance {
    /// The flags of the call, and the profile that it has selected.
    settings: SettingTexts,
    /// The same for a program that cannot read the configuration of Nushell.
    without_shell: Option<SettingTexts>,
    /// The profile of the next layer, which lends its login to the endpoints in the settings.
    lower_profile: Option<String>,
    /// What was selected, if it is no single cluster.
    no_cluster: Option<String>,
    /// The values of the variables that name a cluster. With any other, a program has named its own.
    profile: String,
    addresses: Vec<String>,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
enum InheritanceError {
    #[error("this command names no cluster, and runs inside a script whose selection is {0}")]
    #[info(code = "profile_required", sent = SendState::Never)]
    #[help("name the cluster of this command with `--profile` or `--endpoints`")]
    NoCluster(String),
    #[error("the variable {SELECTION_VARIABLE} is not as etcdsh has set it")]
    #[info(code = "invalid_config", sent = SendState::Never)]
    #[help("unset the variable, or name the cluster with `--profile`")]
    Altered,
    #[error("the variable {PROFILE_VARIABLE} is empty")]
    #[info(code = "profile_required", sent = SendState::Never)]
    #[help("set it to the name of a profile, or unset it for the default cluster")]
    EmptyProfile,
}

impl Inheritance {
    pub(super) fn read(env: &dyn Fn(&str) -> Option<String>, has_endpoints: bool) -> Result<Self> {
        let read = |name: &str| env(name).filter(|value| !value.is_empty());
        let Some(text) = read(SELECTION_VARIABLE) else {
            // Only an outer call sets an empty profile on purpose.
            if !has_endpoints && env(PROFILE_VARIABLE).is_some_and(|profile| profile.is_empty()) {
                return Err(InheritanceError::EmptyProfile.into());
            }
            return Ok(Inheritance::default());
        };
        let inherited: Inheritance = serde_json::from_str(&text).map_err(|_| InheritanceError::Altered)?;

        if read(PROFILE_VARIABLE).is_some_and(|profile| profile != inherited.profile) {
            return Ok(Inheritance::default());
        }
        if ADDRESS_VARIABLES.into_iter().filter_map(read).any(|address| !inherited.addresses.contains(&address)) {
            return Ok(Inheritance { profile: inherited.profile, ..Inheritance::default() });
        }
        Ok(inherited)
    }

    pub(super) fn take_settings(&mut self, has_shell: bool, has_endpoints: bool) -> Result<Record> {
        if let Some(selected) = self.no_cluster.take()
            && !has_endpoints
        {
            return Err(InheritanceError::NoCluster(selected).into());
        }

        Ok(to_flags(match self.without_shell.take() {
            Some(settings) if !has_shell => settings,
            _ => std::mem::take(&mut self.settings),
        }))
    }

    /// Reads a variable. The profile that the outer call has set in one is among the settings, if it applies.
    pub(super) fn read_variable(&self, env: &dyn Fn(&str) -> Option<String>, name: &str) -> Option<String> {
        match env(name) {
            value if name != PROFILE_VARIABLE => value,
            Some(profile) if !profile.is_empty() && profile != self.profile => Some(profile),
            _ => self.lower_profile.clone(),
        }
    }

    fn into_variables(mut self, mut variables: VariableMap, dirs: &CallerDirs) -> SelectionVariables {
        let read = |name| variables.get(name).cloned().or_else(|| dirs.variables.read_exactly(name));
        self.addresses.extend(ADDRESS_VARIABLES.into_iter().filter_map(read));

        variables.insert(SELECTION_VARIABLE.to_owned(), serde_json::to_string(&self).unwrap_or_default());
        variables.insert(PROFILE_VARIABLE.to_owned(), self.profile);
        SelectionVariables(variables)
    }
}

/// Returns the variables with which a command that names no cluster fails, because something else is `selected`.
pub fn withhold_default_cluster(selected: String, dirs: &CallerDirs) -> SelectionVariables {
    Inheritance { no_cluster: Some(selected), ..Inheritance::default() }.into_variables(VariableMap::new(), dirs)
}

impl Profile {
    /// Returns the variables with which a program or a closure uses this cluster and this login.
    pub fn pass_on(&self, dirs: &CallerDirs) -> SelectionVariables {
        let variables = self.redirect_etcdctl(dirs);
        let is_shell_profile = self.shell_profiles.iter().any(|profile| self.name.as_ref() == Some(&profile.name));
        let uses_shell = is_shell_profile || self.settings.iter().any(|setting| setting.origin == SettingOrigin::Shell);
        // A program finds variables and files by itself.
        if !uses_shell && !self.settings.iter().any(EffectiveSetting::is_given) {
            return SelectionVariables(variables);
        }

        let settings = self
            .list_with_secrets(|setting| setting.is_given() || (setting.name == "profile" && setting.is_transient()));
        let without_shell = if is_shell_profile {
            Some(
                self.list_with_secrets(|setting| setting.name != "profile" && setting.origin != SettingOrigin::Default),
            )
        } else {
            uses_shell.then(|| self.list_with_secrets(EffectiveSetting::is_transient))
        };

        let lower_profile = self.find_overridden_profile().filter(|setting| setting.origin != SettingOrigin::Shell);
        let inheritance = Inheritance {
            profile: self.name.clone().filter(|_| settings.contains_key("profile")).unwrap_or_default(),
            // As after `profile env`.
            addresses: vec![self.endpoints.iter().join(",")],
            lower_profile: lower_profile.map(|setting| setting.value.clone()),
            no_cluster: None,
            settings,
            without_shell,
        };
        inheritance.into_variables(variables, dirs)
    }

    /// Lists the wanted settings with their password or token.
    pub(super) fn list_with_secrets(&self, is_wanted: impl Fn(&EffectiveSetting) -> bool) -> SettingTexts {
        let mut texts = self.list_texts(&is_wanted);
        let has = |name: &str| self.settings.iter().any(|setting| setting.name == name && is_wanted(setting));

        if let Some(user) = &self.user
            && (has("password") || (has("password_file") && !texts.contains_key("password_file")))
        {
            texts.insert("password".to_owned(), user.password.expose_secret().to_owned());
        }
        if let Some(token) = &self.token
            && has(TOKEN)
        {
            texts.insert(TOKEN.to_owned(), token.expose_secret().to_owned());
        }
        texts
    }

    /// Replaces the variables of etcdctl if they name another cluster. Otherwise it gets none, because it refuses a
    /// flag whose variable is set too.
    fn redirect_etcdctl(&self, dirs: &CallerDirs) -> VariableMap {
        let [endpoints, domain] = ADDRESS_VARIABLES.map(|name| dirs.variables.read(name));
        let exported = Endpoint::parse_list(&Vec::from_iter(endpoints), false).unwrap_or_default();
        let is_other = match domain {
            Some(domain) => self.discovery.as_ref().is_none_or(|records| records.domain != domain),
            None => {
                !exported.is_empty() && !self.has_any_address(&exported.iter().map(Endpoint::to_address).collect_vec())
            }
        };
        if !is_other {
            return VariableMap::new();
        }

        let mut variables = self.list_etcdctl_variables(true);
        variables.retain(|(name, value)| {
            !name.ends_with("_TIMEOUT") && (!value.is_empty() || dirs.variables.read(name).is_some())
        });
        variables.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }

    /// Returns the variables of etcdctl. It ignores empty ones.
    pub fn list_etcdctl_variables(&self, with_secrets: bool) -> Vec<(&'static str, String)> {
        let path = |path: &Option<std::path::PathBuf>| path.as_ref().map(|path| path.to_string_lossy().into_owned());
        let discovery = self.discovery.as_ref();

        let mut variables = vec![
            ("ETCDCTL_ENDPOINTS", Some(self.endpoints.iter().join(","))),
            ("ETCDCTL_DISCOVERY_SRV", discovery.map(|dns| dns.domain.clone())),
            ("ETCDCTL_DISCOVERY_SRV_NAME", discovery.and_then(|dns| dns.service_name.clone())),
            ("ETCDCTL_CACERT", path(&self.tls.cacert)),
            ("ETCDCTL_CERT", path(&self.tls.cert)),
            ("ETCDCTL_KEY", path(&self.tls.key)),
            ("ETCDCTL_USER", self.user.as_ref().map(|user| user.name.clone())),
            ("ETCDCTL_COMMAND_TIMEOUT", Some(ElapsedTime::from(self.limits.for_request()).to_string())),
            ("ETCDCTL_DIAL_TIMEOUT", Some(ElapsedTime::from(self.limits.for_connecting()).to_string())),
        ];

        // An exported password is left alone, unless it is asked for.
        if with_secrets {
            let password = self.user.as_ref().map(|user| user.password.expose_secret().to_owned());
            let token = self.token.as_ref().map(|token| token.expose_secret().to_owned());
            variables.push(("ETCDCTL_PASSWORD", password));
            variables.push(("ETCDCTL_AUTH_JWT_TOKEN", token));
        }

        variables.into_iter().map(|(name, value)| (name, value.unwrap_or_default())).collect()
    }
}
