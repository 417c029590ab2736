//! The caller's directories. Core never reads the environment: a front end reads it and passes these directories.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use crate::error::{ErrorInfo, Result, SendState};
use crate::program::{ProgramEnvironment, VariableMap};

/// The directory with a state directory for each StatefulSet. The state is stored by URLs and IDs, and one chart gives
/// the same ones to its clusters in staging and in production.
pub const SCOPED_STATES: &str = "statefulsets";

/// Directories of a caller.
#[derive(Debug, Clone)]
pub struct CallerDirs {
    /// Working directory, against which relative paths are resolved.
    pub cwd: PathBuf,
    /// Home directory, for a leading `~`.
    pub home: Option<PathBuf>,
    /// Directory of `config.toml` and the REPL's start-up script.
    pub config: PathBuf,
    /// File with the settings of all users, the lowest layer.
    pub system_config: PathBuf,
    /// Directory of journals, sandboxes and the REPL's history.
    pub state: PathBuf,
    /// Search path for etcd binaries: directories that contain `etcd`, directly or in a subdirectory per version.
    pub etcd: Vec<PathBuf>,
    /// Search path for other binaries.
    pub programs: Vec<PathBuf>,
    /// Variables that few calls need: those for object storage and encryption keys.
    pub variables: CallerVariables,
    /// Present if the programs that log in may prompt.
    pub terminal_group: Option<TerminalGroup>,
    /// The origin of the call's cluster, with which its records in the state directory are tagged.
    pub origin: Option<String>,
    /// The variables that pass the call's cluster on to its programs.
    pub selection: SelectionVariables,
}

/// Variables that select a cluster. They may hold a password.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SelectionVariables(pub VariableMap);

impl std::fmt::Debug for SelectionVariables {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SelectionVariables")
    }
}

/// The process group in which a program can read from the caller's terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TerminalGroup(pub rustix::process::Pid);

type VariableFn = dyn Fn(&str) -> Result<Option<String>, String> + Send + Sync;
type VariableListFn = dyn Fn() -> Result<VariableMap, String> + Send + Sync;

/// Reads variables of the caller when they are needed. In Nushell each one costs a round trip.
#[derive(Clone, Default)]
pub struct CallerVariables {
    read: Option<Arc<VariableFn>>,
    /// Present if the caller's variables are not those of this process.
    list: Option<Arc<VariableListFn>>,
    listed: Arc<OnceLock<Arc<VariableMap>>>,
    /// The first variable that could not be read, with the cause.
    failure: Arc<OnceLock<(String, String)>>,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot read the environment variable {0}: {1}")]
#[info(code = "invalid_config", sent = SendState::Never)]
#[help("set the variable to a string, or remove it")]
struct VariableUnreadable(String, String);

impl CallerVariables {
    /// Creates variables whose reading can fail, with a cause.
    pub fn new(read: impl Fn(&str) -> Result<Option<String>, String> + Send + Sync + 'static) -> Self {
        CallerVariables { read: Some(Arc::new(read)), ..CallerVariables::default() }
    }

    /// Adds the function that lists all variables, for a caller in another process. It is called at most once.
    #[must_use]
    pub fn with_list(self, list: impl Fn() -> Result<VariableMap, String> + Send + Sync + 'static) -> Self {
        CallerVariables { list: Some(Arc::new(list)), ..self }
    }

    /// If they cannot be listed, a program gets none: outdated ones could select another account.
    fn read_all(&self) -> Option<Arc<VariableMap>> {
        let list = self.list.as_ref()?;
        let listed = self.listed.get_or_init(|| match list() {
            Ok(variables) => Arc::new(variables),
            Err(cause) => {
                let _ = self.failure.set(("list".to_owned(), cause));
                Arc::default()
            }
        });
        Some(Arc::clone(listed))
    }

    /// Returns false for a caller that has no environment.
    pub fn is_available(&self) -> bool {
        self.read.is_some()
    }

    /// Returns a variable unchanged. One that cannot be read counts as unset until [`Self::check_reads`].
    pub fn read_exactly(&self, name: &str) -> Option<String> {
        let read = self.read.as_ref()?;
        match read(name) {
            Ok(value) => value,
            Err(cause) => {
                // Only the first failure is kept.
                let _ = self.failure.set((name.to_owned(), cause));
                None
            }
        }
    }

    /// Must be called before a setting is used that variables have decided.
    ///
    /// # Errors
    /// A variable could not be read.
    pub fn check_reads(&self) -> Result<()> {
        match self.failure.get() {
            Some((name, cause)) => Err(VariableUnreadable(name.clone(), cause.clone()).into()),
            None => Ok(()),
        }
    }

    /// Returns a variable without surrounding whitespace, unless it is empty.
    pub fn read(&self, name: &str) -> Option<String> {
        Some(self.read_exactly(name)?.trim().to_owned()).filter(|value| !value.is_empty())
    }
}

impl std::fmt::Debug for CallerVariables {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CallerVariables")
    }
}

impl CallerDirs {
    /// Determines the directories from the caller's environment, which a front end reads through `var`.
    ///
    /// `XDG_CONFIG_HOME`, `XDG_STATE_HOME` and `XDG_CACHE_HOME` override the defaults. `ETCDSH_ETCD_DIR` lists
    /// directories with etcd binaries. `ETCDSH_CACHE` overrides the cache directory, to which `cargo xtask setup`
    /// downloads them. `ETCDSH_SYSTEM_CONFIG` overrides `/etc/etcdsh/config.toml`.
    pub fn from_env(cwd: PathBuf, var: impl Fn(&str) -> Option<String>) -> Self {
        let var = |name: &str| var(name).filter(|value| !value.is_empty());
        let home = var("HOME").map(PathBuf::from);
        let xdg_dir = |name: &str, below_home: &str| match var(name).map(PathBuf::from) {
            Some(path) if path.is_absolute() => path,
            _ => home.as_deref().unwrap_or(&cwd).join(below_home),
        };
        let search_path = |name: &str| {
            let value = var(name).unwrap_or_default();
            std::env::split_paths(&value).filter(|path| path.is_absolute()).collect::<Vec<_>>()
        };

        let cache = match var("ETCDSH_CACHE") {
            Some(path) => PathBuf::from(path),
            None => xdg_dir("XDG_CACHE_HOME", ".cache").join("etcdsh"),
        };
        let mut programs = search_path("PATH");
        let mut etcd = search_path("ETCDSH_ETCD_DIR");
        etcd.extend_from_slice(&programs);
        etcd.push(cache.join("etcd"));

        let config = xdg_dir("XDG_CONFIG_HOME", ".config").join("etcdsh");
        if programs.is_empty() {
            programs = default_program_dirs();
        }

        CallerDirs {
            config,
            programs,
            state: xdg_dir("XDG_STATE_HOME", ".local/state").join("etcdsh"),
            system_config: cwd.join(var("ETCDSH_SYSTEM_CONFIG").as_deref().unwrap_or("/etc/etcdsh/config.toml")),
            variables: CallerVariables::default(),
            terminal_group: None,
            origin: None,
            selection: SelectionVariables::default(),
            etcd,
            home,
            cwd,
        }
    }

    /// Adds the reader of further variables.
    #[must_use]
    pub fn with_variables(self, read: impl Fn(&str) -> Option<String> + Send + Sync + 'static) -> Self {
        CallerDirs { variables: CallerVariables::new(move |name| Ok(read(name))), ..self }
    }

    /// Looks for a binary in the caller's `PATH`.
    pub fn find_program(&self, name: &str) -> Option<PathBuf> {
        self.programs.iter().map(|directory| directory.join(name)).find(|path| path.is_file())
    }

    /// Returns the environment in which the caller would start a program.
    pub fn environment(&self) -> ProgramEnvironment {
        let variables = self.variables.read_all();
        let directory = variables.is_some().then(|| self.cwd.clone());
        ProgramEnvironment { variables, directory, selection: self.selection.clone() }
    }

    /// Returns a copy that has the [`Self::environment`] even after the call, when Nushell no longer answers.
    #[must_use]
    pub fn keep_after_call(&self) -> Self {
        self.variables.read_all();
        self.clone()
    }

    /// Returns the absolute path: `~` is the caller's home directory, and a relative path is resolved against the
    /// working directory. An object storage URL is only normalized.
    pub fn absolute_path(&self, path: &str) -> PathBuf {
        if let Some((scheme, bucket, key)) = split_bucket_url(path.as_ref()) {
            let slash = if key.is_empty() { "" } else { "/" };
            return format!("{}://{bucket}{slash}{key}", scheme.to_ascii_lowercase()).into();
        }

        match (&self.home, path.strip_prefix('~')) {
            (Some(home), Some("")) => home.clone(),
            (Some(home), Some(rest)) if rest.starts_with('/') => home.join(rest.trim_start_matches('/')),
            _ => self.cwd.join(path),
        }
    }

    /// Returns the path of the file with profiles and settings.
    pub fn config_file(&self) -> PathBuf {
        self.config.join("config.toml")
    }

    /// Returns the directory with the state of sandboxes.
    pub fn sandbox_dir(&self) -> PathBuf {
        self.shared_state().join("sandbox")
    }

    /// Returns the caller's own state directory, also during a call with one of the [`SCOPED_STATES`].
    pub fn shared_state(&self) -> &Path {
        if let Some(scoped) = self.state.parent()
            && scoped.ends_with(SCOPED_STATES)
            && let Some(shared) = scoped.parent()
        {
            return shared;
        }
        &self.state
    }
}

/// Splits a URL such as `s3://bucket/key` into its three parts. Nushell normalizes it to one slash, like any path.
/// Other schemes match too, so that they are rejected rather than mistaken for a directory.
pub fn split_bucket_url(address: &Path) -> Option<(&str, &str, &str)> {
    let (scheme, rest) = address.to_str()?.split_once(":/")?;
    let schemes = ["s3", "s3a", "gs", "gcs", "az", "azure", "swift", "oss", "sftp", "http", "https"];
    if !schemes.iter().any(|known| scheme.eq_ignore_ascii_case(known)) {
        return None;
    }

    let rest = rest.strip_prefix('/').unwrap_or(rest);
    let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
    Some((scheme, bucket, key))
}

/// Returns true if a path is an object storage URL.
pub fn is_bucket_url(path: &Path) -> bool {
    split_bucket_url(path).is_some()
}

/// Returns the default for an unset environment variable. A cron job or a systemd unit may run without `HOME`, but its
/// journals still belong in the user's home directory, where other calls look for them.
pub fn default_variable(variable: &str) -> Option<String> {
    if variable != "HOME" {
        return None;
    }
    std::env::home_dir()?.into_os_string().into_string().ok()
}

/// Returns the search path for binaries if `PATH` is empty.
fn default_program_dirs() -> Vec<PathBuf> {
    ["/usr/local/bin", "/usr/bin", "/bin"].map(PathBuf::from).to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dirs(vars: &[(&str, &str)]) -> CallerDirs {
        let vars: Vec<(String, String)> = vars.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect();
        CallerDirs::from_env(PathBuf::from("/here"), move |name| {
            vars.iter().find(|(known, _)| known == name).map(|(_, value)| value.clone())
        })
    }

    #[test]
    fn home_has_a_default_without_the_variable() {
        assert!(
            default_variable("HOME").is_some_and(|home| home.starts_with('/')) && default_variable("PATH").is_none()
        );
    }

    #[test]
    fn kept_copy_has_the_environment_after_the_call() {
        let variables = VariableMap::from([("DOCKER_HOST".to_owned(), "ssh://build.test".to_owned())]);
        let call = Arc::new(variables.clone());
        let shell = Arc::downgrade(&call);
        let list = move || shell.upgrade().as_deref().cloned().ok_or_else(|| "the call has ended".to_owned());
        let during_call = CallerDirs { variables: CallerVariables::default().with_list(list), ..dirs(&[]) };

        let kept = during_call.keep_after_call();
        drop(call);

        assert_eq!(kept.environment().variables.as_deref(), Some(&variables));
    }

    #[test]
    fn dirs_follow_the_environment() {
        let defaults = dirs(&[("HOME", "/home/ann"), ("PATH", "/usr/bin:/bin")]);
        assert_eq!(defaults.config, Path::new("/home/ann/.config/etcdsh"));
        assert_eq!(defaults.state, Path::new("/home/ann/.local/state/etcdsh"));
        assert_eq!(defaults.programs, ["/usr/bin", "/bin"].map(PathBuf::from));
        assert_eq!(defaults.etcd, ["/usr/bin", "/bin", "/home/ann/.cache/etcdsh/etcd"].map(PathBuf::from));
        let moved =
            dirs(&[("HOME", "/h"), ("XDG_STATE_HOME", "/s"), ("ETCDSH_CACHE", "/c"), ("ETCDSH_ETCD_DIR", "/e")]);
        assert_eq!(moved.state, Path::new("/s/etcdsh"));
        assert_eq!(moved.programs, default_program_dirs());
        assert_eq!(moved.etcd, ["/e", "/c/etcd"].map(PathBuf::from));
    }

    #[test]
    fn relative_paths_start_in_the_current_directory() {
        let dirs = dirs(&[("HOME", "/home/ann")]);
        assert_eq!(dirs.absolute_path("a.db"), Path::new("/here/a.db"));
        assert_eq!(dirs.absolute_path("/a.db"), Path::new("/a.db"));
        assert_eq!(dirs.absolute_path("~/a.db"), Path::new("/home/ann/a.db"));
        assert_eq!(dirs.absolute_path("~a.db"), Path::new("/here/~a.db"));
        for address in ["s3://bucket/a.db", "s3:/bucket/a.db", "S3://bucket/a.db"] {
            assert_eq!(dirs.absolute_path(address).to_str(), Some("s3://bucket/a.db"));
        }
        assert_eq!(dirs.absolute_path("./s3:/a.db"), Path::new("/here/s3:/a.db"));
    }
}
