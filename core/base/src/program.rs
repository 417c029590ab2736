//! The environment of the programs that core starts. The plugin's own variables are those of its start, and its working
//! directory is that of its binary, so no other file creates a `Command`.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use crate::caller_dirs::SelectionVariables;

use crate::args::{Kind, Typed};

/// Environment variables by name.
pub type VariableMap = BTreeMap<String, String>;

/// The variables and the working directory of a program. By default they are those of this process;
/// [`crate::caller_dirs::CallerDirs::environment`] returns the caller's.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ProgramEnvironment {
    pub(crate) variables: Option<Arc<VariableMap>>,
    pub(crate) directory: Option<PathBuf>,
    pub(crate) selection: SelectionVariables,
}

impl ProgramEnvironment {
    /// Returns an environment without variables, for a program that must not depend on the caller's.
    pub fn empty() -> Self {
        ProgramEnvironment { variables: Some(Arc::default()), ..ProgramEnvironment::default() }
    }

    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        if let Some(variables) = &self.variables {
            command.env_clear().envs(variables.iter());
        }
        command.envs(&self.selection.0);

        // A long call may outlast its directory.
        if let Some(directory) = &self.directory
            && directory.is_dir()
        {
            command.current_dir(directory);
        }
        command
    }
}

/// Variables may hold secrets.
impl std::fmt::Debug for ProgramEnvironment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ProgramEnvironment")
    }
}

/// The output of a program in a result: a string if it is UTF-8, and otherwise bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OutputBytes(pub Vec<u8>);

impl OutputBytes {
    /// Returns the output for a message, with replacements for the bytes that are not UTF-8.
    pub fn to_text(&self) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(&self.0)
    }
}

impl Typed for OutputBytes {
    const KIND: Kind = Kind::KeyBytes;
}

impl serde::Serialize for OutputBytes {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(&self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => serializer.serialize_bytes(&self.0),
        }
    }
}

/// Returns the end of what a failed program has printed, for its error. The last line alone is often only advice.
pub fn quote_output_end(output: &str) -> &str {
    const QUOTED_LINES: usize = 10;

    let output = output.trim();
    match output.rmatch_indices('\n').nth(QUOTED_LINES - 1) {
        Some((at, _)) => output.split_at(at + 1).1,
        None => output,
    }
}
