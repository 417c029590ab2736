//! Errors in connection settings.

use std::path::PathBuf;

use crate::args::BadArgument;
use crate::error::ErrorInfo;

/// Error in the connection settings.
#[derive(Debug, thiserror::Error)]
pub enum ProfileError {
    /// The selected profile does not exist.
    #[error("there is no profile named {name:?}")]
    ProfileNotFound {
        /// Requested name.
        name: String,
        /// Most similar existing name.
        suggestion: Option<String>,
        /// All existing names, joined by commas.
        known: String,
        /// Path of `config.toml`.
        file: PathBuf,
    },
    /// A profile is not a record of settings.
    #[error("the profile {name:?} should be a record of settings, not {found}")]
    NotARecord {
        /// Name of the profile.
        name: String,
        /// Kind of the value found instead.
        found: &'static str,
    },
    /// A layer has an invalid setting.
    #[error("{place} cannot be used")]
    InvalidLayer {
        /// Source of the setting: a variable, a file or a profile.
        place: String,
        /// Cause.
        source: BadArgument,
    },
    /// A file cannot be read.
    #[error("cannot read {}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// Cause.
        source: std::io::Error,
    },
    /// A file is not TOML.
    #[error("{} is not valid TOML: line {line}: {problem}", path.display())]
    NotToml {
        /// The file.
        path: PathBuf,
        /// Line of the error.
        line: usize,
        /// Message of the parser.
        problem: String,
    },
}

impl ErrorInfo for ProfileError {
    fn code(&self) -> &'static str {
        "invalid_config"
    }

    fn argument_name(&self) -> Option<&str> {
        match self {
            ProfileError::ProfileNotFound { .. } | ProfileError::NotARecord { .. } => Some("profile"),
            _ => None,
        }
    }

    fn help(&self) -> Option<String> {
        match self {
            ProfileError::ProfileNotFound { suggestion: Some(near), .. } => Some(format!("did you mean {near}?")),
            ProfileError::ProfileNotFound { known, file, .. } => {
                let there = match known.as_str() {
                    "" => "there are no profiles yet; `sandbox start` creates one".to_owned(),
                    known => format!("the profiles are {known}"),
                };
                Some(format!("{there}; add others to {} as [profiles.NAME]", file.display()))
            }
            ProfileError::NotARecord { .. } => Some("add settings such as endpoints to it".to_owned()),
            ProfileError::InvalidLayer { source, .. } => source.help(),
            // The source has its own help.
            ProfileError::Unreadable { source, .. } if source.kind() == std::io::ErrorKind::InvalidData => None,
            ProfileError::Unreadable { path, .. } if path.ends_with("etcdsh/config.toml") => {
                Some("make it readable, or set XDG_CONFIG_HOME to a folder with another one".to_owned())
            }
            ProfileError::Unreadable { .. } => Some("pass the path of a readable file".to_owned()),
            ProfileError::NotToml { .. } => None,
        }
    }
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
