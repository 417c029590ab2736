//! Lends the caller's terminal to a program, and tells a wait for the user from a wait for a server.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::{Pid, getpgrp};
use rustix::termios::{InputModes, LocalModes, OptionalActions, Termios, tcgetattr, tcgetpgrp, tcsetattr};

use super::is_log_line;
use crate::caller_dirs::TerminalGroup;
use crate::process_tree::ProcessTree;
use crate::wait::{MAX_PAUSE, sleep};
use crate::watchdog::ProcessWatchdog;

const TERMINAL: &str = "/dev/tty";
/// kubectl sets this variable for a login plugin.
const PLUGIN_VARIABLE: &[u8] = b"KUBERNETES_EXEC_INFO=";
/// The longest wait for the user. Device codes expire after about this time.
const MAX_LOGIN_TIME: Duration = Duration::from_secs(15 * 60);
/// Error output is a prompt if the program still runs this long after it. Otherwise it belongs into the error.
const PROMPT_DELAY: Duration = Duration::from_millis(300);
/// The same for lines that were shown before. They usually come from another attempt of a plugin that fails.
const REPETITION_DELAY: Duration = Duration::from_secs(5);

/// Only one program at a time can talk to the user.
static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

pub(crate) fn is_terminal_lent() -> bool {
    TURN.try_lock().is_err()
}

pub struct LentTerminal {
    device: File,
    group: Pid,
    found_modes: Termios,
    /// Modes are restored only after a change, because a pager in the same pipeline may have set its own since.
    may_have_changed: bool,
    _turn: tokio::sync::MutexGuard<'static, ()>,
}

impl LentTerminal {
    /// Waits until no other login has the terminal. Returns none if the caller's process group runs in the background,
    /// or a line editor or a pager reads the keys.
    pub async fn acquire(TerminalGroup(group): TerminalGroup) -> Option<Self> {
        let turn = TURN.lock().await;
        let device = File::options().read(true).write(true).open(TERMINAL).ok()?;
        let mut modes = tcgetattr(&device).ok()?;
        if tcgetpgrp(&device) != Ok(group) || !modes.local_modes.contains(LocalModes::ICANON) {
            return None;
        }

        // During an evaluation in the REPL, Enter gives no line feed.
        let may_have_changed = !modes.input_modes.contains(InputModes::ICRNL);
        let terminal = LentTerminal { device, group, found_modes: modes.clone(), may_have_changed, _turn: turn };
        if may_have_changed {
            modes.input_modes.insert(InputModes::ICRNL);
            terminal.set_modes(&modes);
        }
        Some(terminal)
    }

    fn set_modes(&self, modes: &Termios) {
        // A process in the background, such as the plugin, would be suspended for it.
        if tcgetpgrp(&self.device) == Ok(getpgrp()) {
            let _ = tcsetattr(&self.device, OptionalActions::Now, modes);
        }
    }

    pub(super) fn attach(&self, command: &mut Command) -> io::Result<()> {
        command.stdin(self.device.try_clone()?).process_group(self.group.as_raw_nonzero().get());
        Ok(())
    }

    /// Shows the prompts of a program. Returns when it has run for the time limit without waiting for the user.
    pub(super) async fn attend_until_overdue(
        &mut self,
        program: Pid,
        errors: &Mutex<Vec<u8>>,
        watchdog: &mut ProcessWatchdog,
        time_limit: Duration,
    ) {
        let descendants = ProcessTree::watch_all(program);
        let mut prompts = PromptRelay::default();
        let mut has_seen_plugin = false;
        let start = Instant::now();
        let mut last_login = start;

        while last_login.elapsed() < time_limit {
            let mut processes = descendants.list_running();
            processes.push(program.as_raw_nonzero().get());
            watchdog.watch_processes(&processes);

            let printed = String::from_utf8_lossy(&errors.lock()).into_owned();
            let _ = self.device.write_all(prompts.take_due(&printed).as_bytes());

            // Once its plugin has ended, kubectl waits for the API server. Of other programs, only the output tells.
            let has_plugin = processes.iter().copied().any(is_login_plugin);
            has_seen_plugin |= has_plugin;
            let has_asked = !has_seen_plugin && printed.lines().next_back().is_some_and(|line| !is_log_line(line));
            let is_logging_in = has_plugin || has_asked || processes.iter().copied().any(has_opened_terminal);
            if is_logging_in && start.elapsed() < MAX_LOGIN_TIME {
                last_login = Instant::now();
            }

            // A program that is killed at a password prompt leaves the echo off.
            if let Ok(modes) = tcgetattr(&self.device) {
                self.may_have_changed |=
                    modes.local_modes & (LocalModes::ICANON | LocalModes::ECHO) == LocalModes::ICANON;
            }
            sleep(MAX_PAUSE).await;
        }
    }
}

impl Drop for LentTerminal {
    fn drop(&mut self) {
        if self.may_have_changed {
            self.set_modes(&self.found_modes);
        }
    }
}

fn is_login_plugin(process: i32) -> bool {
    let variables = std::fs::read(format!("/proc/{process}/environ")).unwrap_or_default();
    variables.split(|byte| *byte == 0).any(|variable| variable.starts_with(PLUGIN_VARIABLE))
}

/// Returns true if a process has the terminal open other than as its standard input, as it has for a password prompt.
fn has_opened_terminal(process: i32) -> bool {
    let files = std::fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
    let mut further = files.filter(|file| file.file_name() != "0");
    further.any(|file| file.path().read_link().is_ok_and(|target| target == Path::new(TERMINAL)))
}

/// Chooses the parts of a program's error output that the user has to see while it runs.
#[derive(Default)]
struct PromptRelay {
    shown: String,
    /// The time at which more output was first seen.
    pending_since: Option<Instant>,
}

impl PromptRelay {
    fn take_due(&mut self, printed: &str) -> String {
        // The last character may be incomplete.
        let printed = printed.trim_end_matches(char::REPLACEMENT_CHARACTER);
        let pending = printed.get(self.shown.len()..).unwrap_or_default();
        let lines: Vec<_> = pending.split_inclusive('\n').filter(|line| !is_log_line(line)).collect();
        if lines.is_empty() {
            return String::new();
        }

        let is_repetition = lines.iter().all(|line| line.ends_with('\n') && self.shown.contains(line));
        let delay = if is_repetition { REPETITION_DELAY } else { PROMPT_DELAY };
        if self.pending_since.get_or_insert_with(Instant::now).elapsed() < delay {
            return String::new();
        }

        *self = PromptRelay { shown: printed.to_owned(), pending_since: None };

        let mut text = String::new();
        for line in lines {
            // Equal lines without words may be rows of a QR code.
            if !text.contains(line) || !line.contains(char::is_alphabetic) {
                text.push_str(line);
            }
        }
        text
    }
}
