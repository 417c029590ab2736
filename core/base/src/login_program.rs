//! Programs that may have to log the user in: kubectl with its plugins, and sources of AWS credentials. On a terminal
//! they can prompt. One that does not succeed is ended with all its processes, even if etcdsh is killed.

mod terminal;

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::pin::pin;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{FusedFuture, join3};
use itertools::Itertools;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use zeroize::Zeroizing;

use crate::units::escape_text;
use crate::wait::sleep;
use crate::watchdog::ProcessWatchdog;
pub use terminal::LentTerminal;
pub(crate) use terminal::is_terminal_lent;

/// The time to wait for more output after a program has ended. A browser that it has started may keep the pipe open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// The most bytes of error output that are kept.
const MAX_ERROR_BYTES: usize = 1 << 20;
/// The characters of a long message that are shown: a plugin's words come first, and kubectl's conclusion last.
const MESSAGE_HEAD: usize = 700;
const MESSAGE_TAIL: usize = 300;

pub struct LoginProgram<'p> {
    pub command: Command,
    /// Its standard input, unless that is the terminal.
    pub input: &'p str,
    /// On a terminal, the time of the login does not count.
    pub time_limit: Duration,
    /// Its standard output is closed after this number of bytes.
    pub output_limit: usize,
    pub terminal: Option<LentTerminal>,
}

pub struct LoginOutput {
    /// None if it has timed out.
    pub status: Option<ExitStatus>,
    pub stdout: Zeroizing<Vec<u8>>,
    pub stderr: String,
}

impl LoginOutput {
    /// Ctrl-C may reach the program before it cancels the call.
    pub fn was_interrupted(&self) -> bool {
        self.status.is_some_and(|status| status.signal() == Some(Signal::INT.as_raw()))
    }
}

impl LoginProgram<'_> {
    /// Runs the program. Dropping the future ends it.
    ///
    /// # Errors
    /// It cannot be started.
    pub async fn run(self) -> io::Result<LoginOutput> {
        let LoginProgram { mut command, input, time_limit, output_limit, mut terminal } = self;
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());

        let mut watchdog = ProcessWatchdog::start()?;
        match &terminal {
            Some(terminal) => terminal.attach(&mut command)?,
            None => watchdog.take_into_group(&mut command),
        }

        let mut child = tokio::process::Command::from(command).kill_on_drop(true).spawn()?;
        let pid = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).ok_or(io::ErrorKind::NotFound)?;

        let stdout = Mutex::new(Vec::new());
        let stderr = Mutex::new(Vec::new());
        let stdin = child.stdin.take();
        let write_input = async move {
            if let Some(mut stdin) = stdin {
                // If it ends without reading its input, its error output tells why.
                let _ = stdin.write_all(input.as_bytes()).await;
            }
        };
        let read_output = read_pipe(child.stdout.take(), &stdout, output_limit);
        let read_errors = read_pipe(child.stderr.take(), &stderr, MAX_ERROR_BYTES);
        let mut exchange = pin!(join3(write_input, read_output, read_errors).fuse());

        let status = {
            let mut overdue = pin!(async {
                match &mut terminal {
                    Some(terminal) => terminal.attend_until_overdue(pid, &stderr, &mut watchdog, time_limit).await,
                    None => sleep(time_limit).await,
                }
            });
            loop {
                tokio::select! {
                    biased;
                    _ = &mut exchange => {}
                    status = child.wait() => break Some(status?),
                    () = &mut overdue => break None,
                }
            }
        };

        // After a login, an agent or a browser is meant to stay.
        if status.is_some_and(|status| status.success()) {
            watchdog.watch_processes(&[]);
        }
        drop(watchdog);
        if !exchange.is_terminated() {
            let _ = tokio::time::timeout(DRAIN_TIMEOUT, exchange).await;
        }

        let output = Zeroizing::new(std::mem::take(&mut *stdout.lock()));
        let errors = String::from_utf8_lossy(&stderr.lock()).into_owned();
        Ok(LoginOutput { status, stdout: output, stderr: errors })
    }
}

async fn read_pipe(pipe: Option<impl AsyncRead + Unpin>, received: &Mutex<Vec<u8>>, limit: usize) {
    let Some(mut pipe) = pipe else { return };
    let mut piece = Vec::with_capacity(1 << 16);
    while let Ok(1..) = pipe.read_buf(&mut piece).await {
        let mut received = received.lock();
        received.append(&mut piece);
        if received.len() > limit {
            return;
        }
    }
}

/// Returns true for a line of kubectl's log, which repeats what its last line says.
fn is_log_line(line: &str) -> bool {
    line.starts_with(['E', 'W', 'I']) && line.contains(".go:")
}

/// Makes one short line of a program's error output. kubectl runs a failing plugin several times.
pub fn summarize_error_output(output: &str) -> String {
    let lines = output.lines().map(str::trim).filter(|line| !line.is_empty());
    let mut text = lines.clone().filter(|line| !is_log_line(line)).unique().join(" ");
    if text.is_empty() {
        text.extend(lines.rev().take(1));
    }

    let mut characters: Vec<char> = crate::message::to_prose(text.trim_start_matches("error: ")).chars().collect();
    if characters.len() > MESSAGE_HEAD + MESSAGE_TAIL {
        characters.splice(MESSAGE_HEAD..characters.len() - MESSAGE_TAIL, ['…']);
    }
    escape_text(&String::from_iter(characters))
}
