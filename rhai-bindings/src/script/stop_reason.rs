//! Reasons to stop a script without an error. They are passed as the token of a termination, which scripts cannot
//! catch.

use rhai::{Dynamic, EvalAltResult, Map, Position};

/// Reason to stop a script.
#[derive(Debug, Clone)]
pub enum StopReason {
    /// The script called `exit`.
    Exit(u8),
    /// Ctrl-C was pressed. The map describes the state of the interrupted operation.
    Interrupted(Option<Map>),
    /// The reader of the output has exited.
    OutputClosed,
    /// The output cannot be written, for this reason.
    OutputFailed(String),
    /// The script exceeded the memory limit.
    MemoryExceeded,
}

impl StopReason {
    /// Creates the error that stops the script.
    pub fn into_error(self) -> Box<EvalAltResult> {
        Box::new(EvalAltResult::ErrorTerminated(Dynamic::from(self), Position::NONE))
    }

    /// Returns the reason if an error stops the script.
    pub fn find_in_error(error: &EvalAltResult) -> Option<StopReason> {
        match error.unwrap_inner() {
            EvalAltResult::ErrorTerminated(token, _) => token.clone().try_cast::<StopReason>(),
            _ => None,
        }
    }
}
