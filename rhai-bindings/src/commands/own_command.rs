//! A command that is the caller's own work, as in `etcdsh lock NAME -- COMMAND`. Its words are passed as they are, it
//! uses the standard streams and the terminal of etcdsh, and its exit code becomes that of etcdsh.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::sync::OnceLock;
use std::time::Duration;

use etcdsh_core::args::BadArgument;
use etcdsh_core::catalogue::{COMMAND_PARAM, COMMAND_VARIABLES};
use etcdsh_core::error::{CallInterrupted, Error, Result};
use etcdsh_core::frontend::closure_scope::list_closure_variables;
use etcdsh_core::process_tree::{ProcessTree, TERMINATION_GRACE};
use etcdsh_core::value::Value;
use etcdsh_core::watchdog::LockWatchdog;
use rustix::process::{Pid, Signal, getpgid, getpgrp, getpid, kill_process};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::template::{format_field, is_program};
use crate::script::session::ScriptSession;
use crate::terminal::signals::print_notice;

pub struct OwnCommand {
    program: OsString,
    arguments: Vec<OsString>,
    exit_code: OnceLock<i32>,
}

impl OwnCommand {
    pub fn from_words(mut words: impl Iterator<Item = OsString>) -> Option<Self> {
        Some(OwnCommand { program: words.next()?, arguments: words.collect(), exit_code: OnceLock::new() })
    }

    /// Returns the exit code, as a shell reports it, once the command has ended by itself.
    pub fn exit_code(&self) -> Option<i32> {
        self.exit_code.get().copied()
    }

    /// # Errors
    /// There is no such program.
    pub fn check_program(&self, session: &ScriptSession) -> Result<(), BadArgument> {
        if is_program(&self.program.to_string_lossy(), session) { Ok(()) } else { Err(self.refuse("it was not found")) }
    }

    fn refuse(&self, reason: &str) -> BadArgument {
        let help = "pass a program and its arguments as separate words after --; to use a shell, pass -- sh -c 'LINE'";
        BadArgument::invalid(COMMAND_PARAM, format!("cannot run {:?}: {reason}", self.program), help)
    }

    /// Runs the command. After an interrupt, it returns only when all processes of the command have ended or were
    /// killed.
    ///
    /// # Errors
    /// It cannot be started, or was stopped.
    pub fn run(&self, session: &ScriptSession, record: &Value) -> Result<Value> {
        let field = |column| record.as_record().and_then(|record| record.get(column)).map(format_field);
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).current_dir(&session.setup.dirs.cwd).kill_on_drop(true);
        command.envs(COMMAND_VARIABLES.iter().filter_map(|(name, column)| Some((name, field(column)?))));
        command.envs(list_closure_variables().unwrap_or_default());

        let stop = session.interrupt.stop_token();
        let kill = session.interrupt.kill_token();
        // It starts first, so that it does not count as a process of the command.
        let mut watchdog = LockWatchdog::start();
        let processes = ProcessTree::watch(getpid());
        let driver = session.driver()?;

        adopt_orphans(true);
        let ended = driver.block_on(async {
            let mut child = command.spawn().map_err(|error| self.refuse(&error.to_string()))?;
            if let Some(watchdog) = &mut watchdog {
                watchdog.watch_processes(child.id().and_then(|id| i32::try_from(id).ok()).as_slice());
            }

            if let Some(status) = stop.run_until_cancelled(child.wait()).await {
                let status = status.map_err(Error::internal)?;
                let code = status.code().or(status.signal().map(|signal| 128 + signal)).unwrap_or(1);

                // Ctrl-C reaches the command and this process at once.
                let delay = Duration::from_millis(if code > 128 { 1000 } else { 20 });
                if timeout(delay, stop.cancelled()).await.is_err() {
                    self.exit_code.get_or_init(|| code);
                    return Ok(Value::Null);
                }
            }

            if session.interrupt.is_from_terminal() {
                kill.run_until_cancelled(wait_for_cleanup(&mut child)).await;
            }

            // SIGTERM is sent once. Later rounds only check whether a process is left.
            let mut signal = Some(Signal::TERM);
            let all_ended = async {
                while processes.signal_running(signal.take()) {
                    let _ = timeout(Duration::from_millis(50), std::future::pending::<()>()).await;
                }
            };
            let _ = timeout(TERMINATION_GRACE, kill.run_until_cancelled(all_ended)).await;
            processes.signal_running(Some(Signal::KILL));
            Err(CallInterrupted.into())
        });

        adopt_orphans(false);
        ended
    }
}

/// Waits for a command after Ctrl-C. SIGTERM would end its cleanup.
async fn wait_for_cleanup(child: &mut Child) {
    let pid = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    // `timeout` moves into a process group of its own, which the terminal does not reach.
    if let Some(pid) = pid.filter(|pid| getpgid(Some(*pid)) != Ok(getpgrp())) {
        let _ = kill_process(pid, Signal::INT);
    }

    if timeout(Duration::from_secs(1), child.wait()).await.is_err() {
        print_notice("the command is still running, and keeps the lock; interrupt again to kill it");
        let _ = child.wait().await;
    }
}

/// Lets this process become the parent of the command's processes whose own parent has ended, so that they are still
/// found.
fn adopt_orphans(is_on: bool) {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(is_on.then(getpid));
    #[cfg(not(target_os = "linux"))]
    let _ = is_on;
}
