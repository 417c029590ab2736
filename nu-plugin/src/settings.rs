//! Settings from the caller's shell: environment variables, current directory and configuration. They are read for
//! each call, because `cd`, `with-env` and configuration changes do not reach the plugin process.

use std::path::PathBuf;

use etcdsh_core::caller_dirs::{CallerDirs, CallerVariables};
use etcdsh_core::data_source::DataSource;
use etcdsh_core::error::{Error, ErrorInfo, Result};
use etcdsh_core::profile::SettingLayers;
use etcdsh_core::value::{Record, Value};
use nu_plugin::EngineInterface;
use nu_protocol::{ShellError, Value as NuValue};

use crate::environment::list_variables;
use crate::log::read_env;
use crate::value::NuValueReader;

/// Help for an error that a missing Nushell configuration may have caused.
const CONFIG_NOT_SET: &str = "`$env.config.plugins.etcd` is not set; for scripts and `-c`, Nushell reads `config.nu` \
                              only with `--config FILE`, but `config.toml` is always read";

pub struct CallerShell<'a> {
    /// None if Nushell does not answer the plugin's requests.
    engine: Option<&'a EngineInterface>,
    /// Directories and variables of the caller.
    pub dirs: CallerDirs,
}

impl<'a> CallerShell<'a> {
    /// Reads the caller's directories.
    ///
    /// # Errors
    /// The shell has no current directory, or a variable cannot be read.
    pub fn new(engine: &'a EngineInterface) -> Result<Self> {
        let cwd = engine.get_current_dir().map_err(wrap_shell_error)?;
        let later = engine.clone();
        let variables = CallerVariables::new(move |name| read_env_var(&later, name));
        let later = engine.clone();
        let variables = variables.with_list(move || list_variables(&later));

        let dirs = CallerDirs::from_env(PathBuf::from(cwd), |name| variables.read_exactly(name));
        variables.check_reads()?;

        Ok(CallerShell { engine: Some(engine), dirs: CallerDirs { variables, ..dirs } })
    }

    /// Uses the environment with which the plugin was started. It may be outdated, and lacks Nushell's configuration.
    pub fn from_process() -> Self {
        let dirs = CallerDirs::from_env(read_env("PWD").unwrap_or_default().into(), read_env);
        CallerShell { engine: None, dirs }
    }

    /// Resolves the cluster or file to use.
    ///
    /// # Errors
    /// A setting is invalid. The error names its source.
    pub fn resolve_source(&self, flags: Record) -> Result<DataSource> {
        let env = |name: &str| self.dirs.variables.read_exactly(name);
        let source =
            DataSource::from_layers(SettingLayers { flags, env: &env, shell: self.plugin_config()? }, &self.dirs);
        self.dirs.variables.check_reads()?;

        source.map_err(
            |error| if error.argument_name() == Some("profile") { self.with_config_help(error) } else { error },
        )
    }

    /// Adds help to an error if `$env.config.plugins.etcd` is not set.
    pub fn with_config_help(&self, error: Error) -> Error {
        if matches!(self.plugin_config(), Ok(None)) { error.with_help(CONFIG_NOT_SET) } else { error }
    }

    /// Returns `$env.config.plugins.etcd`.
    ///
    /// # Errors
    /// It is not a record, or its closure failed.
    pub fn plugin_config(&self) -> Result<Option<Record>> {
        let Some(engine) = self.engine else { return Ok(None) };
        let Some(value) = engine.get_plugin_config().map_err(wrap_shell_error)? else { return Ok(None) };

        match NuValueReader::default().read_value(value)? {
            Value::Record(record) => Ok(Some(record)),
            Value::Null => Ok(None),
            other => Err(ConfigNotRecord(other.type_name()).into()),
        }
    }
}

/// Reads an environment variable of the caller, as text in the form that external programs get.
fn read_env_var(engine: &EngineInterface, name: &str) -> Result<Option<String>, String> {
    match engine.get_env_var(name).map_err(|error| error.to_string())? {
        Some(value) => env_value_text(&value, if name == "PATH" { ":" } else { "," }),
        None => Ok(etcdsh_core::caller_dirs::default_variable(name)),
    }
}

fn env_value_text(value: &NuValue, separator: &str) -> Result<Option<String>, String> {
    Ok(Some(match value {
        NuValue::Nothing { .. } => return Ok(None),
        NuValue::List { vals, .. } => {
            let items = vals.iter().filter_map(|item| env_value_text(item, separator).transpose());
            items.collect::<Result<Vec<_>, _>>()?.join(separator)
        }
        NuValue::Duration { val, .. } => format!("{val}ns"),
        NuValue::Filesize { val, .. } => val.get().to_string(),
        NuValue::Bool { val, .. } => val.to_string(),
        other => other.coerce_string().map_err(|_| format!("it has the type {}", other.get_type()))?,
    }))
}

/// Wraps a Nushell error.
pub(crate) fn wrap_shell_error(error: ShellError) -> Error {
    Error::from_closure(error.to_string(), error)
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("$env.config.plugins.etcd should be a record, not {0}")]
#[info(code = "invalid_config")]
#[help(
    "set the variable to a record such as {{endpoints: [\"10.0.0.1:2379\"], profiles: {{prod: {{endpoints: [\"10.1.0.1:2379\"]}}}}}}"
)]
struct ConfigNotRecord(&'static str);

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case(NuValue::test_string("a"), ",", Some("a"))]
    #[case(NuValue::test_int(5), ",", Some("5"))]
    #[case(NuValue::test_bool(true), ",", Some("true"))]
    #[case(NuValue::test_duration(5_000_000_000), ",", Some("5000000000ns"))]
    #[case(NuValue::test_list(vec![NuValue::test_string("/bin"), NuValue::test_string("/usr/bin")]), ":", Some("/bin:/usr/bin"))]
    #[case(NuValue::test_nothing(), ",", None)]
    fn variables_become_text(#[case] value: NuValue, #[case] separator: &str, #[case] expected: Option<&str>) {
        assert_eq!(env_value_text(&value, separator).unwrap().as_deref(), expected);
    }
}
