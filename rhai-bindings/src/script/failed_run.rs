//! The last program that has failed in a closure with `check: false`, as a script needs for `ssh HOST reboot`, which
//! often exits with 255. It explains a restart that never came.

use etcdsh_core::Error;
use etcdsh_core::masking::mask_command;
use etcdsh_core::message::to_prose;
use etcdsh_core::observe::refusal::RefusalCode;
use etcdsh_core::wait::WaitTimedOut;
use parking_lot::Mutex;

use crate::script::program::ProgramResult;

#[derive(Default)]
pub(crate) struct FailedRun(Mutex<Option<String>>);

impl FailedRun {
    pub(super) fn record(&self, words: &[String], result: &ProgramResult) {
        if result.success {
            return;
        }

        let ending = match result.status {
            Some(code) => format!("failed with exit code {code}"),
            None => "was ended by a signal".to_owned(),
        };
        let output = result.stderr.trim_end().lines().next_back().unwrap_or("no error output");
        *self.0.lock() = Some(format!("{:?} {ending}: {}", mask_command(words), to_prose(output)));
    }

    pub(super) fn clear(&self) {
        *self.0.lock() = None;
    }

    /// Quotes the program in the error of a call whose member has not gone down, or has not come back.
    pub(super) fn add_to(&self, mut error: Error) -> Error {
        if error.code() != RefusalCode::NotRestarted.word() && error.code() != WaitTimedOut::CODE {
            return error;
        }
        let Some(failure) = self.0.lock().take() else { return error };

        let situation = match error.take_situation() {
            Some(members) => format!("{members}; {failure}"),
            None => failure,
        };
        error.with_situation(Some(situation))
    }
}
