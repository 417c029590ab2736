//! Errors in connection settings.

use std::path::PathBuf;

use crate::args::BadArgument;
use crate::error::ErrorInfo;

/// Error in the connection settings.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "invalid_config")]
pub enum ProfileError {
    #[error("there is no profile named {name:?}")]
    #[info(argument = "profile")]
    #[help(if let Some(near) = suggestion, "did you mean {near}?")]
    #[help(
        if known.is_empty(),
        "there are no profiles yet; `sandbox start` creates one; add others to {} as [profiles.NAME]", file.display()
    )]
    #[help("the profiles are {known}; add others to {} as [profiles.NAME]", file.display())]
    ProfileNotFound { name: String, suggestion: Option<String>, known: String, file: PathBuf },
    #[error("the profile {name:?} should be a record of settings, not {found}")]
    #[info(argument = "profile")]
    #[help("add settings such as endpoints to it")]
    NotARecord { name: String, found: &'static str },
    #[error("{place} cannot be used")]
    #[help(source.help())]
    InvalidLayer { place: String, source: BadArgument },
    #[error("cannot read {}", path.display())]
    #[help(if source.kind() == std::io::ErrorKind::InvalidData, None)]
    #[help(if path.ends_with("etcdsh/config.toml"), "make it readable, or set XDG_CONFIG_HOME to a folder with another one")]
    #[help("pass the path of a readable file")]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("{} is not valid TOML: line {line}: {problem}", path.display())]
    NotToml { path: PathBuf, line: usize, problem: String },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_config_file_suggests_xdg_config_home() {
        let error = ProfileError::Unreadable {
            path: "/home/ann/.config/etcdsh/config.toml".into(),
            source: std::io::ErrorKind::PermissionDenied.into(),
        };
        assert!(error.help().is_some_and(|help| help.contains("XDG_CONFIG_HOME")));
    }
}
