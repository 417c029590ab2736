//! Prompts the user, and reads secrets for operations: from the terminal without echo, or from standard input. A secret
//! is never an argument, because it would appear in the history and in the process list.

use std::collections::VecDeque;
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::mpsc;
use std::time::Duration;

use crossterm::event::{Event, KeyCode, KeyEventKind, KeyModifiers};
use crossterm::terminal::{disable_raw_mode, enable_raw_mode};
use etcdsh_core::context::CallerInput;
use etcdsh_core::error::{CallInterrupted, Error, ErrorInfo, Result, SendState};
use etcdsh_core::profile::SecretText;
use etcdsh_core::text_file::decode_secret;
use etcdsh_core::units::escape_text;
use rustix::fs::FileType;
use tokio::net::unix::pipe;

use crate::terminal::interrupt::InterruptState;

/// Interval for checking whether Ctrl-C was pressed.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The time for a caller without input to close its end of the pipe.
const CLOSING_TIME: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(sent = SendState::Never)]
enum SecretInputError {
    #[error("the passwords do not match")]
    #[info(code = "invalid_password")]
    #[help("nothing was changed; try again")]
    Different,
    #[error("cannot read a secret from standard input")]
    #[info(code = "unreadable")]
    #[help("pass a file instead")]
    Unreadable(#[from] io::Error),
}

/// Reads a secret; `what` is the prompt. On a terminal, it is entered twice, because typing errors are not visible.
///
/// # Errors
/// The input cannot be read, the two entries differ, or Ctrl-C was pressed.
pub fn read_secret(interrupt: &InterruptState, what: &str) -> Result<SecretText> {
    if !io::stdin().is_terminal() {
        return read_stdin(interrupt);
    }

    let ask = |prompt: &str| match enter_line(interrupt, prompt, false) {
        Ok(Some(secret)) => Ok(SecretText::new(secret)),
        Ok(None) => Err(Error::from(CallInterrupted)),
        Err(error) => Err(SecretInputError::Unreadable(error).into()),
    };

    let secret = ask(&format!("{what}: "))?;
    if ask("Enter it again: ")? == secret { Ok(secret) } else { Err(SecretInputError::Different.into()) }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot show the prompt {0:?}, because there is no terminal")]
#[info(code = "no_terminal")]
#[help("run the script in a terminal, or add an option such as --yes to the script")]
struct NoTerminal(String);

/// Asks a question on the terminal, and returns the answer without surrounding whitespace. `choices` follows the
/// question.
///
/// # Errors
/// There is no terminal, or Ctrl-C was pressed.
pub fn ask_line(interrupt: &InterruptState, question: &str, choices: &str) -> Result<String> {
    let no_terminal = || Error::from(NoTerminal(question.to_owned()));
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Err(no_terminal());
    }

    let prompt = format!("{} {choices}", escape_text(question.trim_end()).replace('\n', "\r\n"));
    let answer = enter_line(interrupt, &prompt, true).map_err(|_| no_terminal())?;
    if answer.is_none() && !interrupt.is_cancelled() {
        // In raw mode, Ctrl-C is not a signal, but it must stop the script like one.
        interrupt.record_interrupt();
    }
    Ok(answer.ok_or(CallInterrupted)?.trim().to_owned())
}

/// Reads the standard input to its end.
fn read_stdin(interrupt: &InterruptState) -> Result<SecretText> {
    let mut bytes = Vec::new();
    match InterruptibleInput::new(interrupt).read_to_end(&mut bytes).and_then(|_| decode_secret(&bytes)) {
        Ok(secret) => Ok(SecretText::new(secret)),
        Err(_) if interrupt.is_cancelled() => Err(CallInterrupted.into()),
        Err(error) => Err(SecretInputError::Unreadable(error).into()),
    }
}

/// The standard input of this process, for an operation.
pub struct ProcessInput<'i>(pub &'i InterruptState);

impl CallerInput for ProcessInput<'_> {
    fn read_up_to(&self, limit: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        InterruptibleInput::new(self.0).take(limit as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn take_stream(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::stdin()))
    }

    fn is_waiting(&self) -> bool {
        let input = io::stdin();
        match rustix::fs::fstat(&input) {
            // The rest of a file may be too large for FIONREAD.
            Ok(file) if FileType::from_raw_mode(file.st_mode).is_file() => {
                rustix::fs::tell(&input).is_ok_and(|at| at.cast_signed() < file.st_size)
            }
            _ => !input.is_terminal() && rustix::io::ioctl_fionread(&input).is_ok_and(|bytes| bytes > 0),
        }
    }

    fn may_arrive(&self) -> Pin<Box<dyn Future<Output = bool> + '_>> {
        Box::pin(async {
            let input = io::stdin();
            let kind = rustix::fs::fstat(&input).map(|file| FileType::from_raw_mode(file.st_mode));
            if !matches!(kind, Ok(FileType::Fifo | FileType::Socket)) {
                return false;
            }

            // A pipe becomes readable when it gets input or is closed.
            let pipe = input.as_fd().try_clone_to_owned().and_then(pipe::Receiver::from_owned_fd_unchecked);
            let Ok(pipe) = pipe else { return true };
            tokio::time::timeout(CLOSING_TIME, pipe.readable()).await.is_err()
        })
    }
}

/// Standard input whose reads fail at Ctrl-C.
pub struct InterruptibleInput<'i> {
    interrupt: &'i InterruptState,
    chunks: Option<mpsc::Receiver<io::Result<Vec<u8>>>>,
    unread: VecDeque<u8>,
}

impl<'i> InterruptibleInput<'i> {
    /// Creates the reader. It leaves standard input alone until the first read.
    pub fn new(interrupt: &'i InterruptState) -> Self {
        InterruptibleInput { interrupt, chunks: None, unread: VecDeque::new() }
    }
}

impl Read for InterruptibleInput<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            let received = self.chunks.get_or_insert_with(start_reading).recv_timeout(CHECK_INTERVAL);
            if self.interrupt.is_cancelled() {
                return Err(io::Error::other(CallInterrupted));
            }

            match received {
                Ok(chunk) => self.unread = chunk?.into(),
                Err(mpsc::RecvTimeoutError::Timeout) => {}
                Err(mpsc::RecvTimeoutError::Disconnected) => break,
            }
        }

        self.unread.read(buffer)
    }
}

/// Reads standard input on a thread of its own, because nothing can interrupt a read.
fn start_reading() -> mpsc::Receiver<io::Result<Vec<u8>>> {
    const CHUNK_SIZE: usize = 1 << 18;

    let (sender, chunks) = mpsc::sync_channel(2);
    std::thread::spawn(move || {
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_SIZE);
            let read = io::stdin().take(CHUNK_SIZE as u64).read_to_end(&mut chunk);
            let is_last = chunk.len() < CHUNK_SIZE;
            if sender.send(read.map(|_| chunk)).is_err() || is_last {
                break;
            }
        }
    });
    chunks
}

/// Terminal without echo, until dropped.
struct NoEchoTerminal(());

impl NoEchoTerminal {
    fn enter() -> io::Result<Self> {
        enable_raw_mode().map(|()| NoEchoTerminal(()))
    }
}

impl Drop for NoEchoTerminal {
    fn drop(&mut self) {
        // Errors are ignored, because the terminal may be closed.
        let _ = disable_raw_mode();
        let _ = writeln!(io::stderr());
    }
}

/// Reads a line, with or without an echo. Returns `None` after Ctrl-C, which is a key here, not a signal.
fn enter_line(interrupt: &InterruptState, prompt: &str, is_shown: bool) -> io::Result<Option<String>> {
    let _no_echo = NoEchoTerminal::enter()?;
    // The line may have a progress message.
    write!(io::stderr(), "\r\x1b[K{prompt}")?;
    io::stderr().flush()?;

    let mut text = String::new();
    while !interrupt.is_cancelled() {
        if !crossterm::event::poll(CHECK_INTERVAL)? {
            continue;
        }
        let Event::Key(key) = crossterm::event::read()? else { continue };
        if key.kind == KeyEventKind::Release {
            continue;
        }

        let with_control = key.modifiers.contains(KeyModifiers::CONTROL);
        let before = textwrap::core::display_width(&text);
        match key.code {
            KeyCode::Enter => return Ok(Some(text)),
            KeyCode::Char('c' | 'd') if with_control => return Ok(None),
            KeyCode::Char('u') if with_control => text.clear(),
            KeyCode::Char('j' | 'm') if with_control => return Ok(Some(text)),
            KeyCode::Backspace => drop(text.pop()),
            KeyCode::Char(character) if !with_control => text.push(character),
            _ => {}
        }

        if is_shown {
            let after = textwrap::core::display_width(&text);
            if after > before
                && let Some(last) = text.chars().next_back()
            {
                write!(io::stderr(), "{last}")?;
            } else {
                write!(io::stderr(), "{}", "\x08 \x08".repeat(before.saturating_sub(after)))?;
            }
        }
    }
    Ok(None)
}
