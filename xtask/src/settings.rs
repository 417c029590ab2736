//! Settings from environment variables. No other module reads them.

use std::env;
use std::ffi::{OsStr, OsString};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::error::{Error, Result};

/// Paths and options of all tasks.
#[derive(Debug)]
pub(crate) struct TaskSettings {
    /// The root of the work tree.
    pub(crate) root: PathBuf,
    /// The cargo that runs this task, so that every stage uses the same toolchain.
    pub(crate) cargo: PathBuf,
    /// The cache directory, as an absolute path.
    pub(crate) cache: PathBuf,
    /// The directory in whose `bin` cargo installs programs.
    pub(crate) install_root: Option<PathBuf>,
    /// The directories of `PATH`.
    pub(crate) path: Vec<PathBuf>,
    /// The directories of `ETCDSH_ETCD_DIR`, as absolute paths.
    pub(crate) etcd_dirs: Vec<PathBuf>,
    /// The names of the set variables that select a cluster.
    pub(crate) cluster_variables: Vec<OsString>,
    /// The number of tests that run at once, if the user has chosen it.
    pub(crate) test_threads: Option<OsString>,
    /// The file in which several tasks collect the times of their stages.
    pub(crate) times_file: Option<PathBuf>,
    /// Fail if anything cannot be tested.
    pub(crate) ci: bool,
    /// Compile all tests with clippy and optimized dependencies, so that `test` and `ci` share one build.
    pub(crate) lints_always: bool,
}

impl TaskSettings {
    /// Reads the environment.
    pub(crate) fn from_env() -> Result<Self> {
        let set = |name: &str| env::var_os(name).filter(|value| !value.is_empty());
        let root = set("CARGO_MANIFEST_DIR")
            .and_then(|directory| Some(Path::new(&directory).parent()?.to_owned()))
            .ok_or_else(|| Error::new("run `cargo xtask` in the work tree"))?;
        let cache = find_cache_path(set("ETCDSH_CACHE"), set("XDG_CACHE_HOME"), set("HOME"))
            .ok_or_else(|| Error::new("HOME is not set; set ETCDSH_CACHE to a directory"))?;
        Ok(Self {
            root,
            cargo: set("CARGO").map_or_else(|| "cargo".into(), PathBuf::from),
            cache: absolute_path(&cache)?,
            install_root: (set("CARGO_INSTALL_ROOT").or_else(|| set("CARGO_HOME")).map(PathBuf::from))
                .or_else(|| set("HOME").map(|home| Path::new(&home).join(".cargo"))),
            path: split_dir_list(set("PATH")),
            etcd_dirs: split_dir_list(set("ETCDSH_ETCD_DIR"))
                .iter()
                .map(|directory| absolute_path(directory))
                .collect::<Result<_>>()?,
            cluster_variables: env::vars_os().map(|(name, _)| name).filter(|name| selects_cluster(name)).collect(),
            test_threads: set("RUST_TEST_THREADS"),
            times_file: set("ETCDSH_TIMES").map(PathBuf::from),
            ci: set("CI").is_some_and(|value| value == "true"),
            lints_always: set("ETCDSH_LINT").is_some(),
        })
    }

    /// Finds a program on `PATH`.
    pub(crate) fn find_on_path(&self, name: &str) -> Option<PathBuf> {
        find_program(&self.path, name)
    }
}

/// Returns whether a variable selects the cluster for etcdctl or etcdsh.
fn selects_cluster(name: &OsStr) -> bool {
    name == "ETCDSH_PROFILE" || name.as_encoded_bytes().starts_with(b"ETCDCTL_")
}

fn absolute_path(path: &Path) -> Result<PathBuf> {
    std::path::absolute(path).map_err(Error::io_error("resolve", path))
}

fn split_dir_list(value: Option<OsString>) -> Vec<PathBuf> {
    value
        .as_deref()
        .map_or_else(Vec::new, |value| env::split_paths(value).filter(|directory| directory != Path::new("")).collect())
}

fn find_cache_path(
    own: Option<impl AsRef<OsStr>>,
    xdg: Option<impl AsRef<OsStr>>,
    home: Option<impl AsRef<OsStr>>,
) -> Option<PathBuf> {
    let path = |value: &OsStr| PathBuf::from(value);
    own.map(|own| path(own.as_ref())).or_else(|| {
        // The XDG specification says to ignore a relative path.
        xdg.map(|xdg| path(xdg.as_ref()))
            .filter(|xdg| xdg.is_absolute())
            .or_else(|| home.map(|home| path(home.as_ref()).join(".cache")))
            .map(|caches| caches.join("etcdsh"))
    })
}

fn find_program(directories: &[PathBuf], name: &str) -> Option<PathBuf> {
    directories
        .iter()
        .filter(|directory| directory.is_absolute())
        .map(|directory| directory.join(name))
        .find(|file| is_program(file))
}

/// Returns whether this is an executable file.
pub(crate) fn is_program(file: &Path) -> bool {
    file.metadata().is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn cache_path_prefers_own_setting_then_xdg_then_home() {
        let none = None::<&str>;
        let chosen = |own, xdg, home| find_cache_path(own, xdg, home);
        assert_eq!(chosen(Some("c"), Some("/x"), Some("/h")), Some("c".into()));
        assert_eq!(chosen(none, Some("/x"), Some("/h")), Some("/x/etcdsh".into()));
        assert_eq!(chosen(none, Some("x"), Some("/h")), Some("/h/.cache/etcdsh".into()));
        assert_eq!(chosen(none, none, Some("/h")), Some("/h/.cache/etcdsh".into()));
        assert_eq!(chosen(none, none, none), None);
    }

    #[test]
    fn only_cluster_variables_are_removed() {
        assert!(
            ["ETCDCTL_ENDPOINTS", "ETCDCTL_USER", "ETCDSH_PROFILE"]
                .iter()
                .all(|name| selects_cluster(OsStr::new(name)))
        );
        assert!(
            !["ETCDSH_CACHE", "ETCDSH_LOG", "ETCD_NAME", "PATH"].iter().any(|name| selects_cluster(OsStr::new(name)))
        );
    }

    #[test]
    fn directory_lists_skip_empty_entries() {
        assert_eq!(split_dir_list(Some("/a::b:".into())), [PathBuf::from("/a"), PathBuf::from("b")]);
        assert!(split_dir_list(None).is_empty());
    }

    #[test]
    fn search_returns_first_executable_file() {
        let base = env::temp_dir().join(format!("xtask-search-{}", std::process::id()));
        let directories: Vec<_> = ["directory", "not-executable", "good", "later"].map(|name| base.join(name)).into();
        for directory in &directories {
            fs::create_dir_all(directory).unwrap();
        }
        fs::create_dir(directories[0].join("tool")).unwrap();
        for (directory, mode) in directories.iter().zip([0, 0o644, 0o755, 0o755]).skip(1) {
            fs::write(directory.join("tool"), "").unwrap();
            fs::set_permissions(directory.join("tool"), fs::Permissions::from_mode(mode)).unwrap();
        }
        assert_eq!(find_program(&directories, "tool"), Some(directories[2].join("tool")));
        assert_eq!(find_program(&directories, "other"), None);
        fs::remove_dir_all(&base).unwrap();
    }
}
