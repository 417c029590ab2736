//! The error of a task: a message for the user, and the exit code.

use std::fmt;
use std::io;
use std::path::Path;

/// The result of a task or of one of its steps.
pub(crate) type Result<T> = std::result::Result<T, Error>;

/// The exit code for something that this host cannot have. As in Automake, it tells a test to skip.
const UNAVAILABLE: u8 = 77;

/// An error that ends a task.
#[derive(Debug)]
pub(crate) struct Error {
    /// The message; it may have several lines, or be empty if the task has printed it.
    pub(crate) message: String,
    /// The exit code of the process, never 0.
    pub(crate) code: u8,
}

impl Error {
    /// Creates an error with exit code 1.
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), code: 1 }
    }

    /// Creates an error for an invalid command line, with exit code 2.
    pub(crate) fn usage_error(message: &str) -> Self {
        Self { message: message.to_owned(), code: 2 }
    }

    /// Creates an error for a program that this host cannot have, as opposed to one whose installation has failed.
    pub(crate) fn unavailable(reason: impl Into<String>) -> Self {
        Self { message: reason.into(), code: UNAVAILABLE }
    }

    pub(crate) fn is_unavailable(&self) -> bool {
        self.code == UNAVAILABLE
    }

    /// Returns a function for `map_err` that creates the error of a failed file operation.
    pub(crate) fn io_error(verb: &str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::new(format!("cannot {verb} {}: {error}", path.display()))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.message)
    }
}
