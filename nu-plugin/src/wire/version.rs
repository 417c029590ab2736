//! The version of the Nushell that started the plugin, and what follows from it.

use crate::error::qualify_code;
use etcdsh_core::codes;
use nu_protocol::{LabeledError, ShellError};

/// The tested releases, oldest first.
const TESTED: &str = include_str!("../../nushell-versions.txt");
/// The first minor version that sent its version to plugins. A lower number is that of a protocol with its own
/// versions.
const FIRST_WITH_HELLO: u32 = 90;

#[derive(Debug, Clone)]
pub struct NushellVersion {
    text: String,
    /// N of a release 0.N.
    minor: Option<u32>,
}

fn parse_minor(text: &str) -> Option<u32> {
    text.strip_prefix("0.")?.split('.').next()?.parse().ok().filter(|minor| *minor >= FIRST_WITH_HELLO)
}

fn list_tested() -> impl Iterator<Item = u32> {
    TESTED.lines().filter_map(parse_minor)
}

impl NushellVersion {
    pub fn new(text: &str) -> Self {
        NushellVersion { text: text.to_owned(), minor: parse_minor(text) }
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    fn is_before(&self, minor: u32) -> bool {
        self.minor.is_some_and(|own| own < minor)
    }

    /// Returns whether signatures may have the type `oneof`.
    pub fn has_union_types(&self) -> bool {
        !self.is_before(109)
    }

    /// Returns whether Ctrl-C ends a script, and not only the stream that it reads.
    pub fn ends_script_on_interrupt(&self) -> bool {
        !self.is_before(109)
    }

    /// Returns whether a plugin can ask for variables and its configuration while it completes an argument.
    pub fn answers_during_completion(&self) -> bool {
        !self.is_before(115)
    }

    /// Returns whether it is newer than all tested releases.
    pub fn is_untested(&self) -> bool {
        self.minor.is_none() || self.minor > list_tested().max()
    }

    /// Returns the error of every call, if the release is too old.
    pub fn refuse_old(&self) -> Option<ShellError> {
        let oldest = list_tested().min()?;
        if !self.is_before(oldest) {
            return None;
        }

        let help = "upgrade Nushell, or run `etcdsh COMMAND -o json | from json`";
        Some(build_error(format!("nu_plugin_etcd needs Nushell 0.{oldest} or later, not {}", self.text), help))
    }

    /// Returns the error for a message that the plugin cannot read completely.
    pub fn refuse_message(&self, cause: &str) -> ShellError {
        let message = format!("nu_plugin_etcd cannot read a message from Nushell {}: {cause}", self.text);
        build_error(message, "upgrade etcdsh, or run `etcdsh COMMAND -o json | from json`")
    }
}

fn build_error(message: String, help: &str) -> ShellError {
    LabeledError::new(message).with_code(qualify_code(codes::NUSHELL_VERSION)).with_help(help).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("0.100.0", true, false)]
    #[case("0.101.0", false, false)]
    #[case("0.115.2-nightly.4", false, false)]
    #[case("0.900.0", false, true)]
    #[case("1.0.0", false, true)]
    #[case("0.1.0", false, true)]
    fn versions_are_old_tested_or_untested(#[case] text: &str, #[case] is_old: bool, #[case] is_untested: bool) {
        let version = NushellVersion::new(text);
        assert_eq!((version.refuse_old().is_some(), version.is_untested()), (is_old, is_untested));
    }
}
