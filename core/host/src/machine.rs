//! Programs, files and processes on a member's host, locally, over ssh or in a pod. Commands are lists of words,
//! never shell lines. sshd passes every command to a shell, so each word is quoted for it.
//!
//! Login scripts and sudo may print anything. So a command runs between two marks of our own, and only its exit code
//! and the standard output between the marks count. Its error output is for messages.

pub(crate) mod boot;
mod compressor;
mod files;
pub(crate) mod local_copy;
mod lock;
mod pod_shell;
mod processes;
mod replace;
mod transfer;
mod user_program;

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::Result;
use etcdsh_base::masking::mask_words;
use etcdsh_base::wait::sleep;
use etcdsh_client::profile::{DefaultLimit, TimeLimits};
use futures_util::future::BoxFuture;
use itertools::Itertools;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::process::{Child, Command};
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time;

use compressor::HostCompressor;
pub(crate) use lock::DirectoryLock;
pub(crate) use pod_shell::PodShell;
pub(crate) use processes::EtcdProcess;
pub(crate) use transfer::READING;
pub use user_program::{ProgramInput, UserProgram};

use crate::HostError;

/// The exit codes of `timeout` after it has sent SIGTERM, and after it had to send SIGKILL.
const TIMEOUT_EXIT_CODES: [i32; 2] = [124, 137];
/// The connect timeout of ssh. A command has three times as long, which leaves two thirds for its run on the host.
const CONNECT_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(10);
/// The time in seconds that ssh keeps a connection for the next command.
const PERSIST: u32 = 60;
/// The most bytes that a command may print: a MiB, plus some space for login messages.
const MAX_OUTPUT_BYTES: usize = (1024 + 256) * 1024;
/// The same for a log, and for a program of the user.
const LONG_OUTPUT_BYTES: usize = 256 << 20;
/// The most bytes that a login may print before and after a command whose output is a file.
const MAX_LOGIN_BYTES: usize = 256 * 1024;
/// The number of bytes at the end of a download that are not written until it has ended: they may have the second mark.
const HELD_BYTES: usize = 16 * 1024;
/// The number of bytes of an upload that are compressed at once.
const COMPRESSED_PART_BYTES: u64 = 1 << 20;
/// The number of bytes of an upload that must be sent within the time limit.
const SENT_PART_BYTES: usize = 64 * 1024;
/// The time to wait for more output after a program has ended. A background process of it may keep the pipe open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// The longest path for a control socket: the system's limit, less the suffix that ssh adds while it creates one.
const MAX_SOCKET_PATH: usize = 100 - 17;
/// The exit code of ssh if it could not connect.
const UNREACHABLE: i32 = 255;
/// In the last five minutes before a shutdown, systemd refuses all logins but root's with this message.
pub(crate) const NO_LOGIN_BEFORE_SHUTDOWN: &str = "System is going down";
/// The exit code of sudo if it refuses a command.
const SUDO_REFUSED: i32 = 1;
/// sudo must fail instead of waiting for a password.
const SUDO: [&str; 3] = ["sudo", "-n", "--"];
/// The factor for the time limit of a program that has received all its input: it may have to sync it to disk.
const FINISH_FACTOR: u32 = 10;
/// The number of log lines that are read: a long stack trace may follow the line that names the cause.
pub(crate) const READ_LOG_LINES: &str = "400";
/// The number of bytes that are read of a script, and of the command line or environment of a process.
const HEAD_BYTES: &str = "65536";
/// The script that runs a command between two marks. `$0` is the mark, and `exec` keeps the shell from using a builtin.
const MARKING_SCRIPT: &str = r#"echo "$0<"; echo "$0<" >&2; (exec "$@"); echo "$0>$?""#;

/// The way in which commands get to a host.
#[derive(Debug, Clone)]
enum Transport {
    Local,
    /// With its destination.
    Ssh(String),
    /// The pod of a member has no shell. Commands on its volume run in an access pod, once there is one.
    Pod {
        member_pod: String,
        access: Option<Arc<PodShell>>,
    },
}

/// The host that a member runs on.
#[derive(Debug, Clone)]
pub(crate) struct HostMachine {
    transport: Transport,
    /// True if commands need sudo.
    pub(crate) sudo: bool,
    /// True if commands that change something are refused.
    pub(crate) is_read_only: bool,
    /// True if ssh shows the server's messages about a login, even if the user's configuration hides them.
    pub(crate) shows_login_messages: bool,
    /// Only a command asks for the environment: many calls run none, and Nushell is slow to send it.
    caller: CallerDirs,
    connect_timeout: Duration,
    timeout: Duration,
    output_limit: usize,
    /// True if this host's ssh is older than 7.6 and lacks the option `RemoteCommand`.
    is_old_ssh: Arc<AtomicBool>,
    /// True once sudo has refused a shell: its rules name single programs.
    has_narrow_sudo: Arc<AtomicBool>,
    /// The mark around the output of commands. It is random, so that no file has it.
    mark: String,
}

/// The exit code and output of a command.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CommandOutput {
    pub code: i32,
    pub stdout: Vec<u8>,
    pub stderr: String,
}

impl CommandOutput {
    /// Returns the standard output as text.
    pub fn stdout_text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    /// Returns the part that belongs to the command between the marks, if it ran to its end.
    fn find_marked(&self, mark: &str) -> Option<CommandOutput> {
        let begin = format!("{mark}<\n");
        let end = format!("{mark}>");
        let first = find_mark(&self.stdout, &begin)? + begin.len();
        let last = self.stdout.windows(end.len()).rposition(|part| part == end.as_bytes())?;

        let after_end = String::from_utf8_lossy(self.stdout.get(last + end.len()..)?);
        let (code, _) = after_end.split_once('\n')?;
        let stderr = self.stderr.rsplit(&begin).next()?.to_owned();
        Some(CommandOutput { code: code.parse().ok()?, stdout: self.stdout.get(first..last)?.to_vec(), stderr })
    }
}

impl HostMachine {
    pub(crate) fn new(dirs: &CallerDirs, host: Option<&str>, limits: TimeLimits) -> Self {
        let connect_timeout = limits.at_least(CONNECT_TIMEOUT);

        HostMachine {
            transport: match host {
                Some(host) => Transport::Ssh(host.to_owned()),
                None => Transport::Local,
            },
            sudo: false,
            is_read_only: false,
            caller: dirs.clone(),
            connect_timeout,
            timeout: connect_timeout * 3,
            output_limit: MAX_OUTPUT_BYTES,
            shows_login_messages: false,
            is_old_ssh: Arc::default(),
            has_narrow_sudo: Arc::default(),
            mark: format!("etcdsh-{:016x}", etcdsh_base::random::random_number()),
        }
    }

    /// Returns a host whose commands do not time out, however busy it is.
    #[cfg(test)]
    pub(crate) fn for_test(dirs: &CallerDirs, host: Option<&str>) -> Self {
        Self::new(dirs, host, TimeLimits::new(Some(Duration::from_secs(200)), None))
    }

    pub(crate) fn for_pod(
        dirs: &CallerDirs,
        member_pod: &str,
        access: Option<Arc<PodShell>>,
        limits: TimeLimits,
    ) -> Self {
        HostMachine {
            transport: Transport::Pod { member_pod: member_pod.to_owned(), access },
            ..Self::new(dirs, None, limits)
        }
    }

    /// Returns true if commands see only the member's volume, and run as its user.
    pub(crate) fn is_pod(&self) -> bool {
        matches!(self.transport, Transport::Pod { .. })
    }

    pub(crate) fn is_local(&self) -> bool {
        matches!(self.transport, Transport::Local)
    }

    fn to_local(&self) -> Self {
        HostMachine { transport: Transport::Local, sudo: false, ..self.clone() }
    }

    fn check_writable(&self) -> Result<(), HostError> {
        if self.is_read_only { Err(HostError::ReadOnly { place: self.machine_name() }) } else { Ok(()) }
    }

    /// Returns the host with a time limit that is long enough for a command of this duration.
    pub(crate) fn with_timeout(&self, timeout: Duration) -> Self {
        HostMachine { timeout: self.timeout.max(timeout.saturating_add(timeout / 2)), ..self.clone() }
    }

    pub(crate) fn with_long_output(&self) -> Self {
        HostMachine { output_limit: LONG_OUTPUT_BYTES, ..self.clone() }
    }

    /// Returns the host's name for messages.
    pub(crate) fn machine_name(&self) -> String {
        match &self.transport {
            Transport::Local => "this host".to_owned(),
            Transport::Ssh(name) | Transport::Pod { member_pod: name, .. } => name.clone(),
        }
    }

    /// Runs a command that only reads. Ctrl-C cancels it. Any exit code is accepted.
    pub(crate) async fn run_query(&self, ctx: &CallerContext<'_>, words: &[&str]) -> Result<CommandOutput> {
        ctx.run_cancellable(async { Ok(self.run(words, &[]).await?) }).await
    }

    /// Runs a command that changes something. Ctrl-C does not cancel it. An exit code other than 0 is an error.
    pub(crate) async fn run_action(&self, words: &[&str]) -> Result<CommandOutput, HostError> {
        self.run_action_with_input(words, &[]).await
    }

    /// Runs a command that changes something, with this standard input.
    pub(crate) async fn run_action_with_input(&self, words: &[&str], input: &[u8]) -> Result<CommandOutput, HostError> {
        self.check_writable()?;

        // systemd does the work, and goes on if systemctl is ended. Without `timeout` before it, a sudo rule for
        // systemctl is enough.
        let term_after = self.remote_timeout().as_secs().to_string();
        let kill_after = (self.timeout / 6).as_secs().to_string();
        let is_limited = !self.is_local() && words.first() != Some(&"systemctl");
        let limit: &[&str] = if is_limited { &["timeout", "-k", &kill_after, &term_after] } else { &[] };
        let limited = [limit, words].concat();

        let done = self.run(&limited, input).await?;
        if is_limited && TIMEOUT_EXIT_CODES.contains(&done.code) {
            return Err(self.timeout_error(words, self.remote_timeout()));
        }
        self.require_success(&limited, done)
    }

    /// Runs a command that only reads and has to succeed, and returns its output.
    pub(crate) async fn read_output(&self, ctx: &CallerContext<'_>, words: &[&str]) -> Result<String> {
        let text = String::from_utf8(self.read_bytes(ctx, words).await?);
        Ok(text.unwrap_or_else(|invalid| String::from_utf8_lossy(invalid.as_bytes()).into_owned()))
    }

    pub(crate) async fn read_bytes(&self, ctx: &CallerContext<'_>, words: &[&str]) -> Result<Vec<u8>> {
        Ok(self.require_success(words, self.run_query(ctx, words).await?)?.stdout)
    }

    /// Runs a command that only reads, and tells whether it has succeeded.
    pub(crate) async fn is_true(&self, ctx: &CallerContext<'_>, words: &[&str]) -> Result<bool> {
        if self.run_query(ctx, words).await?.code == 0 {
            return Ok(true);
        }

        // A refusal of sudo has the same exit code as a "no" of `test`.
        self.check_sudo_rule(ctx, words).await?;
        Ok(false)
    }

    /// Returns the host as its login user, if the sudo rules do not permit this command.
    pub(crate) async fn choose_user_for(&self, ctx: &CallerContext<'_>, words: &[&str]) -> Self {
        let sudo = self.sudo && self.check_sudo_rule(ctx, words).await.is_ok();
        HostMachine { sudo, ..self.clone() }
    }

    /// Reads the host's clock, as the time since 1970. That needs no rule for sudo.
    pub(crate) async fn read_clock(&self, ctx: &CallerContext<'_>) -> Result<Duration> {
        let user = HostMachine { sudo: false, ..self.clone() };
        let words = ["date", "+%s"];
        let done = user.run_query(ctx, &words).await?;

        let seconds = done.stdout_text().trim().parse().map_err(|_| user.command_error(&words, &done))?;
        Ok(Duration::from_secs(seconds))
    }

    /// Pipes the output of a local program into one on the member's host, and reports the number of bytes. There is no
    /// time limit while data moves.
    pub(crate) async fn pipe(&self, from: &[&str], words: &[&str], moved: &dyn Fn(u64)) -> Result<(), HostError> {
        self.pipe_compressed(from, HostCompressor::None, words, words, moved).await
    }

    /// Like [`Self::pipe`], into a `command` that decompresses its input. Errors name `words` instead.
    async fn pipe_compressed(
        &self,
        from: &[&str],
        compressor: HostCompressor,
        command: &[&str],
        words: &[&str],
        moved: &dyn Fn(u64),
    ) -> Result<(), HostError> {
        self.check_writable()?;

        let here = self.to_local();
        // Without this variable, the tar of macOS adds a file `._NAME` for each one with extended attributes.
        let mut source = here.build_command(from)?.env("COPYFILE_DISABLE", "1").spawn().map_err(io_error(from))?;
        let mut sink = self.build_command(command)?.spawn().map_err(io_error(words))?;
        drop(source.stdin.take());

        // The time limit begins when the data stop moving, and is shorter if they have stalled.
        let out = source.stdout.take();
        let into = sink.stdin.take();
        let time_limit = Cell::new(self.timeout * FINISH_FACTOR);
        let moving_ended = Notify::new();
        let feed = async {
            if copy_stream(out, into, compressor, self.timeout, moved).await.is_err() {
                time_limit.set(self.timeout);
            }
            moving_ended.notify_one();
        };
        let too_long = async {
            moving_ended.notified().await;
            sleep(time_limit.get()).await;
        };

        let both = async { tokio::join!(exchange_io(&mut sink, feed), exchange_io(&mut source, async {})) };
        let (sink_done, source_done) = tokio::select! {
            ended = both => ended,
            () = too_long => return Err(self.timeout_error(words, time_limit.get())),
        };

        for (machine, words, done) in [(self, words, sink_done), (&here, from, source_done)] {
            let done = done.map_err(io_error(words))?;
            machine.require_success(words, machine.extract_output(words, done)?)?;
        }
        Ok(())
    }

    /// Runs a command with a long output, passes that to `write`, and returns its last bytes instead, once the command
    /// has succeeded. Errors name `words`. There is no time limit while data moves.
    async fn receive(
        &self,
        command: &[&str],
        words: &[&str],
        write: &mut dyn FnMut(&[u8]) -> Result<()>,
    ) -> Result<Vec<u8>> {
        let mut child = self.spawn_download(command)?;
        let begin = format!("{}<\n", self.mark);
        let end = format!("{}>", self.mark);

        // `head` ends with the first mark, and `held` may have the second one.
        let mut head = Vec::new();
        let mut held = Vec::new();
        let mut part = vec![0; 256 * 1024];
        let mut stdout = child.stdout.take();
        while let Some(stdout) = &mut stdout {
            let read = time::timeout(self.timeout, stdout.read(&mut part)).await;
            let length = read.map_err(|_| self.timeout_error(words, self.timeout))?.map_err(io_error(words))?;
            held.extend_from_slice(part.get(..length).unwrap_or_default());

            if !self.is_direct()
                && head.is_empty()
                && let Some(at) = find_mark(held.get(..MAX_LOGIN_BYTES).unwrap_or(&held), &begin)
            {
                head = held.drain(..at + begin.len()).collect();
            }
            let ready = held.len().saturating_sub(HELD_BYTES);
            if ready > 0 && (self.is_direct() || !head.is_empty()) {
                write(held.get(..ready).unwrap_or_default())?;
                held.drain(..ready);
            }

            let last = held.get(held.len().saturating_sub(end.len() + 4)..).unwrap_or_default();
            let has_end_mark = last.ends_with(b"\n") && find_mark(last, &end).is_some();
            if length == 0 || held.len() > MAX_OUTPUT_BYTES || has_end_mark {
                break;
            }
        }

        drop(child.stdin.take());
        let ended = time::timeout(self.timeout, exchange_io(&mut child, async {})).await;
        let exit = ended.map_err(|_| self.timeout_error(words, self.timeout))?.map_err(io_error(words))?;
        let done = CommandOutput { stdout: [head, held].concat(), ..exit };
        Ok(self.require_success(words, self.extract_output(words, done)?)?.stdout)
    }

    /// `kubectl exec` can lose the end of a long output when its command exits, so in a pod that waits until its input
    /// is closed.
    fn spawn_download(&self, words: &[&str]) -> Result<Child, HostError> {
        if let Transport::Pod { access: Some(shell), .. } = &self.transport {
            let script = format!("{MARKING_SCRIPT}; cat >/dev/null");
            let marked = [&["sh", "-c", script.as_str(), &self.mark], words].concat();
            return shell.build_command(&marked)?.kill_on_drop(true).spawn().map_err(io_error(words));
        }

        let mut child = self.build_command(words)?.spawn().map_err(io_error(words))?;
        drop(child.stdin.take());
        Ok(child)
    }

    /// Asks sudo whether its rules allow a command that cannot be tried. An earlier command has shown whether they
    /// allow everything.
    pub(crate) async fn check_sudo_rule(&self, ctx: &CallerContext<'_>, words: &[&str]) -> Result<()> {
        if !self.sudo || !self.has_narrow_sudo.load(Ordering::Relaxed) {
            return Ok(());
        }

        let user = HostMachine { sudo: false, ..self.clone() };
        let done = user.run_query(ctx, &[&["sudo", "-n", "-l", "--"], words].concat()).await?;
        if done.code != 0 {
            let command = [self.sudo_prefix(), words].concat().join(" ");
            return Err(HostError::SudoRuleMissing { place: self.machine_name(), command, code: done.code }.into());
        }
        Ok(())
    }

    /// Returns the output of a command, or an error if it failed.
    pub(crate) fn require_success(&self, words: &[&str], done: CommandOutput) -> Result<CommandOutput, HostError> {
        if done.code == 0 { Ok(done) } else { Err(self.command_error(words, &done)) }
    }

    /// Returns the error for a failed command.
    pub(crate) fn command_error(&self, words: &[&str], done: &CommandOutput) -> HostError {
        let output =
            if done.stderr.trim().is_empty() { "no error output".to_owned() } else { done.stderr.trim().to_owned() };
        let command = mask_words(&[self.sudo_prefix(), words].concat()).join(" ");
        HostError::CommandFailed { place: self.machine_name(), command, code: done.code, output }
    }

    fn timeout_error(&self, words: &[&str], timeout: Duration) -> HostError {
        HostError::CommandTimedOut {
            place: self.machine_name(),
            command: mask_words(words).join(" "),
            timeout: timeout.into(),
        }
    }

    fn sudo_prefix(&self) -> &'static [&'static str] {
        if self.sudo { &SUDO } else { &[] }
    }

    /// Returns whether programs are started by this process itself, with nothing in between that could print.
    pub(crate) fn is_direct(&self) -> bool {
        matches!(self.transport, Transport::Local) && !self.sudo
    }

    pub(crate) fn run<'a>(
        &'a self,
        words: &'a [&'a str],
        input: &'a [u8],
    ) -> BoxFuture<'a, Result<CommandOutput, HostError>> {
        Box::pin(async move {
            if let Transport::Pod { access: Some(shell), .. } = &self.transport
                && input.is_empty()
            {
                let done = time::timeout(self.timeout, Box::pin(shell.run(words, &self.mark))).await;
                return done.map_err(|_| self.timeout_error(words, self.timeout))?;
            }

            let passes_new_option = !self.is_old_ssh.load(Ordering::Relaxed);
            let asks_for_shell = self.sudo && !self.has_narrow_sudo.load(Ordering::Relaxed);
            let mut command = self.build_command(words)?;
            let mut child = command.spawn().map_err(io_error(words))?;
            let stdin = child.stdin.take();
            let feed = async {
                if let Some(mut stdin) = stdin {
                    // If the program ends without reading its input, its exit code and error output tell why.
                    let _ = stdin.write_all(input).await;
                }
            };

            let exchange = exchange_limited_io(&mut child, feed, self.output_limit, &|| {});
            let Ok(exit) = time::timeout(self.timeout, exchange).await else {
                let _ = child.start_kill();
                return Err(self.timeout_error(words, self.timeout));
            };
            let done = exit.map_err(io_error(words))?;
            if done.stdout.len() > self.output_limit {
                return Err(HostError::OutputTooLarge {
                    place: self.machine_name(),
                    command: words.join(" "),
                    limit: self.output_limit,
                });
            }

            // In both cases nothing was run: sudo has refused the shell, or ssh has exited before it connected.
            if asks_for_shell && done.code == SUDO_REFUSED && !done.stdout_text().contains(&format!("{}<", self.mark)) {
                self.has_narrow_sudo.store(true, Ordering::Relaxed);
                return Box::pin(self.run(words, input)).await;
            }
            if matches!(self.transport, Transport::Ssh(_)) && passes_new_option && is_old_ssh(&done) {
                self.is_old_ssh.store(true, Ordering::Relaxed);
                return Box::pin(self.run(words, input)).await;
            }

            self.extract_output(words, done)
        })
    }

    /// Returns the command's own exit code and output. Without the marks it has none, whatever the exit code says.
    fn extract_output(&self, words: &[&str], done: CommandOutput) -> Result<CommandOutput, HostError> {
        if self.is_direct() {
            return Ok(done);
        }
        if let Some(marked) = done.find_marked(&self.mark) {
            return Ok(marked);
        }

        let stderr = done.stderr.replace(&format!("{}<\n", self.mark), "");
        Err(match &self.transport {
            Transport::Pod { access: Some(shell), .. } => shell.explain(&stderr),
            Transport::Ssh(host) if done.code == UNREACHABLE && stderr.contains(NO_LOGIN_BEFORE_SHUTDOWN) => {
                HostError::Unreachable { host: host.clone(), output: NO_LOGIN_BEFORE_SHUTDOWN.to_owned() }
            }
            Transport::Ssh(host) if done.code == UNREACHABLE => {
                HostError::Unreachable { host: host.clone(), output: last_line(&stderr) }
            }
            // The login was accepted, but a forced command or an expired account has responded instead.
            Transport::Ssh(host) if !done.stdout_text().contains(&self.mark) => {
                HostError::Unreachable { host: host.clone(), output: last_line(&(done.stdout_text() + &stderr)) }
            }
            _ => self.command_error(words, &CommandOutput { stderr, ..done }),
        })
    }

    /// Returns the time limit on the remote host for a command that changes something. It is shorter than the local
    /// one: the command must have ended there before it counts as failed here, or it could still take effect after
    /// later steps.
    fn remote_timeout(&self) -> Duration {
        self.timeout / 3 * 2
    }

    fn build_command(&self, words: &[&str]) -> Result<Command, HostError> {
        let marks: &[&str] = if self.is_direct() { &[] } else { &["sh", "-c", MARKING_SCRIPT, &self.mark] };
        let words = if self.has_narrow_sudo.load(Ordering::Relaxed) {
            [marks, self.sudo_prefix(), words].concat()
        } else {
            [self.sudo_prefix(), marks, words].concat()
        };

        let mut command = match &self.transport {
            Transport::Pod { access: Some(shell), .. } => shell.build_command(&words)?,
            Transport::Pod { member_pod, access: None } => {
                return Err(HostError::DiskNotRead { pod: member_pod.clone() });
            }
            Transport::Local => {
                let name = words.first().copied().unwrap_or_default();
                let mut command = Command::from(self.caller.environment().command(self.find_program(name)?));
                command.arg0(name).args(words.iter().skip(1));
                command
            }
            Transport::Ssh(host) => {
                let mut command = Command::from(self.caller.environment().command(self.find_program("ssh")?));
                command.args(self.ssh_options(host)).arg("--").arg(host).arg(shell_line(&words));
                command
            }
        };

        // Output is parsed here, so it must be in English. With its own process group, the command does not get Ctrl-C.
        command.env("LC_ALL", "C").process_group(0).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok(command)
    }

    fn find_program(&self, name: &str) -> Result<PathBuf, HostError> {
        self.caller.find_program(name).ok_or_else(|| HostError::ProgramNotFound { program: name.to_owned() })
    }

    fn ssh_options(&self, host: &str) -> Vec<String> {
        let seconds = self.connect_timeout.as_millis().div_ceil(1000);
        let mut options = vec![
            "BatchMode=yes".to_owned(),
            format!("ConnectTimeout={seconds}"),
            "ConnectionAttempts=1".to_owned(),
            format!("ServerAliveInterval={}", seconds / 2),
            "ServerAliveCountMax=3".to_owned(),
        ];
        if !self.is_old_ssh.load(Ordering::Relaxed) {
            options.push("RemoteCommand=none".to_owned());
        }
        if self.shows_login_messages {
            options.push("LogLevel=INFO".to_owned());
        }
        if let Some(socket) = self.control_socket(host) {
            options.push("ControlMaster=auto".to_owned());
            options.push(format!("ControlPath=\"{socket}\""));
            options.push(format!("ControlPersist={PERSIST}"));
        }

        let pairs = options.into_iter().flat_map(|option| ["-o".to_owned(), option]);
        ["-T".to_owned()].into_iter().chain(pairs).collect()
    }

    /// Returns the path of the control socket for a host. Returns none if the path is too long or its directory cannot
    /// be created; then each command opens a new connection.
    fn control_socket(&self, host: &str) -> Option<String> {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, host.as_bytes());
        let name = etcdsh_base::file::to_hex(digest.as_ref().get(..6)?);
        let sockets = self.caller.state.join("ssh");
        let path = sockets.join(name);
        let text = path.to_str()?;
        if text.len() > MAX_SOCKET_PATH || text.contains(['"', '\\', '\n']) {
            return None;
        }

        make_dir(&sockets).ok()?;
        // ssh expands tokens that begin with a percent sign.
        Some(text.replace('%', "%%"))
    }
}

fn find_mark(bytes: &[u8], mark: &str) -> Option<usize> {
    bytes.windows(mark.len()).position(|part| part == mark.as_bytes())
}

/// Splits a path into its parent directory and its name.
pub(crate) fn split_path(path: &str) -> (&str, &str) {
    match path.rsplit_once('/') {
        Some(("", name)) => ("/", name),
        Some(split) => split,
        None => (".", path),
    }
}

/// Returns the time for the names of archives and backups.
pub(crate) fn current_timestamp() -> String {
    chrono::Utc::now().format(TIMESTAMP_FORMAT).to_string()
}

const TIMESTAMP_FORMAT: &str = "%Y%m%dT%H%M%S%.6f";

/// Returns the conversion into the error of a command that could not be run.
pub(crate) fn io_error(words: &[&str]) -> impl FnOnce(std::io::Error) -> HostError {
    let program = words.first().copied().unwrap_or_default().to_owned();
    move |source| HostError::Io { program, source }
}

/// Returns whether ssh failed because it lacks the option `RemoteCommand`, which is new in OpenSSH 7.6.
fn is_old_ssh(done: &CommandOutput) -> bool {
    done.code == UNREACHABLE && done.stderr.to_lowercase().contains("bad configuration option: remotecommand")
}

fn make_dir(path: &Path) -> std::io::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Writes a program's input and reads its output until it ends.
async fn exchange_io(child: &mut Child, feed: impl Future<Output = ()>) -> std::io::Result<CommandOutput> {
    exchange_limited_io(child, feed, MAX_OUTPUT_BYTES, &|| {}).await
}

async fn exchange_limited_io(
    child: &mut Child,
    feed: impl Future<Output = ()>,
    limit: usize,
    on_excess: &(dyn Fn() + Sync),
) -> std::io::Result<CommandOutput> {
    let stdout = child.stdout.take();
    let stderr = child.stderr.take();
    let mut output = Vec::new();
    let mut errors = Vec::new();

    let status = {
        let mut transfer = std::pin::pin!(async {
            tokio::join!(
                feed,
                read_limited(stdout, &mut output, limit, on_excess),
                read_limited(stderr, &mut errors, limit, on_excess)
            )
        });
        tokio::select! {
            biased;
            _ = &mut transfer => child.wait().await?,
            status = child.wait() => {
                // The process that keeps ssh's connection open may also keep the pipe open.
                let _ = time::timeout(DRAIN_TIMEOUT, transfer).await;
                status?
            }
        }
    };
    Ok(CommandOutput { code: exit_code(status), stdout: output, stderr: String::from_utf8_lossy(&errors).into_owned() })
}

/// Copies one stream to another, and reports the number of bytes before their compression. Fails if no data moved
/// within the timeout. If the reader has ended, its exit code tells why.
async fn copy_stream(
    from: Option<impl AsyncRead + Unpin>,
    into: Option<impl AsyncWrite + Unpin>,
    compressor: HostCompressor,
    timeout: Duration,
    moved: &dyn Fn(u64),
) -> Result<(), time::error::Elapsed> {
    let (Some(mut from), Some(mut into)) = (from, into) else { return Ok(()) };

    let mut total = 0;
    loop {
        let mut part = Vec::new();
        let mut limited = (&mut from).take(COMPRESSED_PART_BYTES);
        let Ok(length @ 1..) = time::timeout(timeout, limited.read_to_end(&mut part)).await? else { return Ok(()) };

        // The copies to several hosts use several cores.
        let Ok(Ok(packed)) = spawn_blocking(move || compressor.compress(part)).await else { return Ok(()) };
        for piece in packed.chunks(SENT_PART_BYTES) {
            if time::timeout(timeout, into.write_all(piece)).await?.is_err() {
                return Ok(());
            }
        }

        total += length as u64;
        moved(total);
    }
}

/// Reads a pipe to its end. Keeps slightly more than the limit, so that the caller can detect too much output.
async fn read_limited(
    pipe: Option<impl AsyncRead + Unpin>,
    into: &mut Vec<u8>,
    limit: usize,
    on_excess: &(dyn Fn() + Sync),
) {
    let Some(mut pipe) = pipe else { return };
    let mut part = vec![0; 16 * 1024];
    while let Ok(length) = pipe.read(&mut part).await {
        if length == 0 {
            break;
        }
        if into.len() <= limit {
            into.extend_from_slice(part.get(..length).unwrap_or_default());
        }
        if into.len() > limit {
            on_excess();
        }
    }
}

/// Returns the exit code as a shell does: 128 plus the signal's number after a signal.
fn exit_code(status: ExitStatus) -> i32 {
    use std::os::unix::process::ExitStatusExt;
    status.code().or_else(|| status.signal().map(|signal| 128 + signal)).unwrap_or(-1)
}

fn last_line(output: &str) -> String {
    let last = output.lines().map(str::trim).rfind(|line| !line.is_empty());
    last.unwrap_or("ssh printed no error message").to_owned()
}

/// Quotes the words of a command for a remote shell.
fn shell_line(words: &[&str]) -> String {
    let quoted = words.iter().map(|word| format!("'{}'", word.replace('\'', r"'\''")));
    ["env".to_owned(), "LC_ALL=C".to_owned()].into_iter().chain(quoted).join(" ")
}

#[cfg(test)]
mod tests;
