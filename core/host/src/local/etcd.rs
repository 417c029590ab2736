//! Finds a binary of etcd on this host, by its version or its path.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::ErrorInfo;
use etcdsh_base::program::ProgramEnvironment;
use serde::{Deserialize, Serialize};

/// The default etcd version.
const PREFERRED: &str = "3.6";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EtcdBinary {
    pub(crate) path: PathBuf,
    pub(crate) version: String,
}

impl EtcdBinary {
    /// Returns whether its version begins with these numbers, such as 3.4.
    pub(crate) fn is_minor(&self, minor: &[u64]) -> bool {
        parse_version_numbers(&self.version).starts_with(minor)
    }
}

/// Finds an etcd binary by path or version. `3.5` selects the newest 3.5. Without `wanted`, returns the newest 3.6, or
/// else the newest version.
pub(crate) fn find_etcd(wanted: Option<&str>, dirs: &CallerDirs) -> Result<EtcdBinary, LocalEtcdError> {
    if wanted.is_some_and(|wanted| wanted.trim().is_empty()) {
        return Err(LocalEtcdError::Empty);
    }
    if let Some(path) = wanted
        && path.contains('/')
    {
        let path = dirs.absolute_path(path);
        return identify_binary(if path.is_dir() { path.join("etcd") } else { path });
    }

    // The directories are sorted by preference, so the first binary of a version is kept.
    let mut found: Vec<EtcdBinary> = Vec::new();
    for etcd in dirs.etcd.iter().flat_map(|directory| find_in_dir(directory)) {
        if !found.iter().any(|known| known.version == etcd.version) {
            found.push(etcd);
        }
    }
    found.sort_by_key(|etcd| std::cmp::Reverse(parse_version_numbers(&etcd.version)));

    let newest = |version: &str| found.iter().find(|etcd| etcd.is_minor(&parse_version_numbers(version)));
    let chosen = match wanted {
        Some(version) if parse_version_numbers(version).is_empty() => None,
        Some(version) => newest(version),
        None => newest(PREFERRED).or(found.first()),
    };

    let Some(chosen) = chosen else {
        let versions = found.iter().map(|etcd| etcd.version.clone()).collect();
        return Err(LocalEtcdError::NotFound { wanted: wanted.map(str::to_owned), found: versions });
    };
    // The version in a directory's name is used only to choose; the binary reports the real one.
    identify_binary(chosen.path.clone())
}

fn find_in_dir(directory: &Path) -> Vec<EtcdBinary> {
    let mut found = Vec::new();
    let own = directory.join("etcd");
    // A binary that cannot run, for example one for another architecture, is skipped.
    if own.is_file()
        && let Ok(binary) = identify_binary(own)
    {
        found.push(binary);
    }

    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let version = entry.file_name().to_string_lossy().trim_start_matches('v').to_owned();
        let path = entry.path().join("etcd");
        if parse_version_numbers(&version).len() == 3 && path.is_file() {
            found.push(EtcdBinary { path, version });
        }
    }
    found
}

/// Runs `etcd --version` to identify a binary.
fn identify_binary(path: PathBuf) -> Result<EtcdBinary, LocalEtcdError> {
    let unusable = |problem: String| LocalEtcdError::Unusable { path: path.clone(), problem };
    let output = ProgramEnvironment::empty()
        .command(&path)
        .arg("--version")
        .stdin(Stdio::null())
        .output()
        .map_err(|error| unusable(format!("the binary cannot be run: {error}")))?;

    let text = String::from_utf8_lossy(&output.stdout);
    match text.lines().next().and_then(|line| line.strip_prefix("etcd Version: ")) {
        Some(version) if !parse_version_numbers(version).is_empty() => {
            Ok(EtcdBinary { path, version: version.trim().to_owned() })
        }
        _ => Err(unusable("the binary does not print an etcd version".to_owned())),
    }
}

/// Parses the numbers of a version such as `3.6.16` or `3.7.0-rc.0`. Returns none for other strings.
fn parse_version_numbers(version: &str) -> Vec<u64> {
    let plain = version.trim().trim_start_matches('v').split(['-', '+']).next().unwrap_or_default();
    plain.split('.').map(str::parse).collect::<Result<_, _>>().unwrap_or_default()
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
pub enum LocalEtcdError {
    #[error("no etcd{} was found{}", wanted.as_ref().map(|w| format!(" {w}")).unwrap_or_default(), format_found_versions(found))]
    #[info(code = "etcd_not_found", argument = "etcd")]
    #[help("build etcd with `cargo xtask setup`, or set ETCDSH_ETCD_DIR to the directories that contain etcd binaries")]
    NotFound { wanted: Option<String>, found: Vec<String> },
    #[error("the argument etcd is empty")]
    #[info(code = "invalid_argument", argument = "etcd")]
    #[help("pass a version such as 3.6 or the path of an etcd binary, or omit the argument to use the default")]
    Empty,
    #[error("{} cannot be used as etcd: {problem}", path.display())]
    #[info(code = "etcd_unusable", argument = "etcd")]
    #[help("pass a version such as 3.6, or the path of an etcd binary")]
    Unusable { path: PathBuf, problem: String },
}

fn format_found_versions(found: &[String]) -> String {
    if found.is_empty() { String::new() } else { format!("; found {}", found.join(", ")) }
}

#[cfg(test)]
mod tests {
    use etcdsh_base::test_errors::extract_data;
    use etcdsh_storage::fixtures::write_program;
    use rstest::rstest;

    use super::*;

    fn fake(directory: &Path, version: &str) {
        std::fs::create_dir_all(directory).unwrap();
        let path = directory.join("etcd");
        write_program(&path, &format!("#!/bin/sh\necho 'etcd Version: {version}'\n"));
    }

    #[rstest]
    #[case(None, Ok("3.6.16"))]
    #[case(Some("3.5"), Ok("3.5.35"))]
    #[case(Some("3.5.4"), Ok("3.5.4"))]
    #[case(Some("3"), Ok("3.7.3"))]
    #[case(Some("3.4"), Err(("etcd_not_found", "3.4 3.5.35 3.5.4 3.6.16 3.6.9 3.7.3")))]
    #[case(Some(""), Err(("invalid_argument", "")))]
    #[case(Some("new"), Err(("etcd_not_found", "3.5.35 3.5.4 3.6.16 3.6.9 3.7.3")))]
    fn newest_matching_version_is_chosen(#[case] wanted: Option<&str>, #[case] expected: Result<&str, (&str, &str)>) {
        let home = tempfile::tempdir().unwrap();
        let cache = home.path().join("cache");
        for version in ["3.5.4", "3.5.35", "3.6.16", "3.7.3"] {
            fake(&cache.join(version), version);
        }
        fake(&home.path().join("bin"), "3.6.9");
        let mut dirs = CallerDirs::from_env(home.path().to_owned(), |_| None);
        dirs.etcd = vec![home.path().join("bin"), home.path().join("missing"), cache];
        // The error lists the versions that were found.
        let describe = |error: LocalEtcdError| (error.code(), extract_data(&error.to_string()));
        let found = find_etcd(wanted, &dirs).map(|etcd| etcd.version).map_err(describe);
        assert_eq!(found, expected.map(str::to_owned).map_err(|(code, versions)| (code, versions.to_owned())));
    }

    #[test]
    fn binary_is_found_by_path() {
        let home = tempfile::tempdir().unwrap();
        fake(home.path(), "3.4.23");
        let dirs = CallerDirs::from_env(home.path().to_owned(), |_| None);
        assert_eq!(find_etcd(Some("./etcd"), &dirs).unwrap().version, "3.4.23");
        assert_eq!(find_etcd(Some("./"), &dirs).unwrap().version, "3.4.23");
        let error = find_etcd(Some("/bin/true"), &dirs).unwrap_err();
        assert!(matches!(error, LocalEtcdError::Unusable { .. }), "{error}");
    }
}
