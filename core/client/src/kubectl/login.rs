//! The login to Kubernetes. On a terminal, the first kubectl of a call runs in the foreground, where its plugin can
//! prompt. All others run in the background, out of the reach of Ctrl-C, and use the token that the plugin has cached.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

use super::{Kubectl, KubectlError};
use crate::caller_dirs::{CallerDirs, TerminalGroup};
use crate::login_program::LentTerminal;
use crate::program::ProgramEnvironment;

/// What kubectl has from the current call.
#[derive(Clone, Default)]
pub(super) struct KubectlCaller {
    pub(super) environment: Arc<Mutex<ProgramEnvironment>>,
    login: Option<Arc<TerminalLogin>>,
}

struct TerminalLogin {
    terminal_group: TerminalGroup,
    cancel: CancellationToken,
    outcome: OnceCell<Result<(), KubectlError>>,
}

impl Kubectl {
    /// Lets [`Kubectl::log_in`] use the caller's terminal, if there is one.
    pub fn allow_prompts(&mut self, dirs: &CallerDirs, cancel: &CancellationToken) {
        let Some(terminal_group) = dirs.terminal_group else { return };
        let login = TerminalLogin { terminal_group, cancel: cancel.clone(), outcome: OnceCell::new() };
        self.caller.login = Some(Arc::new(login));
    }

    /// Gives the connections of an earlier call the environment of the current one.
    pub fn adopt_environment(&self, current: &Kubectl) {
        let environment = current.caller.environment.lock().clone();
        *self.caller.environment.lock() = environment;
    }

    /// Reads an object such as `pod/etcd-0` in the foreground, once in a call. Without a terminal it does nothing.
    ///
    /// # Errors
    /// kubectl failed, or the call was interrupted.
    pub async fn log_in(&self, object: &str) -> Result<(), KubectlError> {
        let Some(login) = &self.caller.login else { return Ok(()) };
        let read = || async {
            let Some(terminal) = LentTerminal::acquire(login.terminal_group).await else { return Ok(()) };
            self.run_with(&["get", "--ignore-not-found", "--output=json", object], "", Some(terminal)).await.map(drop)
        };

        match login.cancel.run_until_cancelled(login.outcome.get_or_init(read)).await {
            Some(outcome) => outcome.clone(),
            None => Err(KubectlError::Interrupted),
        }
    }
}

/// It is no part of the settings that hold it. Nushell changes some variables at each prompt.
impl PartialEq for KubectlCaller {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for KubectlCaller {}

impl std::fmt::Debug for KubectlCaller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("KubectlCaller")
    }
}
