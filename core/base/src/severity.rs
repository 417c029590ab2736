//! The severity of a finding, for all checks.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::args::{Kind, Typed};

/// How serious a finding is. The more serious one is the greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Information, or something to do.
    Info,
    /// Something needs attention.
    Warning,
    /// Something is broken, or a change must not start.
    Error,
}

impl Severity {
    /// Returns the name that scripts and files use.
    pub const fn word(self) -> &'static str {
        match self {
            Severity::Info => "info",
            Severity::Warning => "warning",
            Severity::Error => "error",
        }
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

impl Typed for Severity {
    const KIND: Kind = Kind::Choice(&[Severity::Error.word(), Severity::Warning.word(), Severity::Info.word()]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_and_files_keep_their_released_words() {
        assert_eq!(Severity::KIND, Kind::Choice(&["error", "warning", "info"]));

        let stored = r#"["info","warning","error"]"#;
        let loaded: [Severity; 3] = serde_json::from_str(stored).unwrap();
        assert!(loaded.is_sorted());
        assert_eq!(serde_json::to_string(&loaded).unwrap(), stored);
    }
}
