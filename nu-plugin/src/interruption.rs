//! Ends the caller's pipeline or script as Ctrl-C does, where an error would be ignored or could be caught.

use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

use nu_plugin::EngineInterface;
use nu_protocol::shell_error::bridge::ShellErrorBridge;
use nu_protocol::{ByteStream, LabeledError, ShellError, Signals, Span, Value as NuValue};
use rustix::process::{Signal, getppid, kill_process};

use crate::prompt::find_last_input;
use crate::wire::NushellVersion;

/// Nushell lets a stream run 100 rows ahead of its reader, and twice as far if that reader is a plugin.
const ERROR_REPETITIONS: usize = 250;
const MAX_INTERRUPT_TIME: Duration = Duration::from_secs(10);

/// The way to interrupt the Nushell of one call.
pub(crate) struct ShellInterrupt {
    signal: Signal,
    signals: Signals,
}

impl ShellInterrupt {
    pub(crate) fn new(engine: &EngineInterface, nushell: &NushellVersion, head: Span) -> Self {
        let is_interrupt_enough = nushell.ends_script_on_interrupt() || find_last_input(engine, head).is_some();
        let signal = if is_interrupt_enough { Signal::INT } else { Signal::TERM };
        ShellInterrupt { signal, signals: engine.signals().clone() }
    }

    /// While Nushell reads a stream, `try` can catch an interrupt, so a script is terminated.
    pub(crate) fn for_stream(engine: &EngineInterface, head: Span) -> Self {
        let signal = if find_last_input(engine, head).is_some() { Signal::INT } else { Signal::TERM };
        ShellInterrupt { signal, signals: engine.signals().clone() }
    }

    /// Interrupts the shell, which would not show the reason by itself.
    fn interrupt_shell(&self, reason: &str) {
        let _ = writeln!(io::stderr(), "error: {reason}");
        let Some(shell) = getppid() else { return };
        let _ = kill_process(shell, self.signal);

        // If the call ended first, the script could go on until the signal arrives.
        let start = Instant::now();
        while !self.signals.interrupted() && start.elapsed() < MAX_INTERRUPT_TIME {
            std::thread::park_timeout(Duration::from_millis(5));
        }
    }

    /// Ends the script if the error of a closure is its `exit`. Nushell passes that to a plugin as an internal error,
    /// without the exit code, and `try` would catch whatever the plugin returns.
    pub(crate) fn pass_on_exit(&self, error: LabeledError, span: Span) -> LabeledError {
        if !is_exit(&error) {
            return error;
        }

        self.interrupt_shell(
            "a block has called exit, so the script is interrupted, and the exit code is lost\n  \
             help: to choose the code, return a value from the block, and call exit after it",
        );
        ShellError::Interrupted { span }.into()
    }

    /// Passes on the rows of a stream up to its first error, and then drops it.
    pub(crate) fn end_at_error<R>(self, rows: R, span: Span) -> FallibleRows<R> {
        FallibleRows { state: RowsState::Reading(rows), shell: self, span }
    }
}

/// A loop such as `each` wraps the error of its closure.
pub(crate) fn is_exit(error: &LabeledError) -> bool {
    let is_cause = |inner: &ShellError| is_exit(&inner.clone().into());
    error.code.as_deref() == Some("nu::shell::exit") || error.inner.iter().any(is_cause)
}

/// Prepares a stream of bytes for its way back to Nushell. The protocol has only general I/O errors for it, so the real
/// error is printed, after `examine` has seen it.
pub(crate) fn forward_bytes(
    bytes: ByteStream,
    examine: impl Fn(LabeledError) -> LabeledError + Send + 'static,
) -> ByteStream {
    let span = bytes.span();
    let kind = bytes.type_();
    match bytes.reader() {
        Some(reader) => ByteStream::read(FallibleBytes { reader, examine }, span, Signals::empty(), kind),
        None => ByteStream::read(io::empty(), span, Signals::empty(), kind),
    }
}

struct FallibleBytes<R, F> {
    reader: R,
    examine: F,
}

impl<R: Read, F: Fn(LabeledError) -> LabeledError> Read for FallibleBytes<R, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.reader.read(buffer).map_err(|error| match ShellErrorBridge::try_from(error) {
            Ok(ShellErrorBridge(error)) => {
                let _ = writeln!(io::stderr(), "error: {}", (self.examine)(error.into()).msg);
                io::ErrorKind::InvalidData.into()
            }
            Err(error) => error,
        })
    }
}

/// The rows of a stream that may fail.
///
/// A plugin can send the error only as a row. A command that raises it drops the stream, so it is repeated until
/// Nushell has either done that, or has evidently read past it.
pub(crate) struct FallibleRows<R> {
    state: RowsState<R>,
    shell: ShellInterrupt,
    span: Span,
}

enum RowsState<R> {
    Reading(R),
    Failed { error: Box<LabeledError>, sent: usize },
}

impl<R: Iterator<Item = Result<NuValue, Box<LabeledError>>>> Iterator for FallibleRows<R> {
    type Item = NuValue;

    fn next(&mut self) -> Option<NuValue> {
        if let RowsState::Reading(rows) = &mut self.state {
            match rows.next()? {
                Ok(row) => return Some(row),
                Err(error) => self.state = RowsState::Failed { error, sent: 0 },
            }
        }

        let RowsState::Failed { error, sent } = &mut self.state else { return None };
        if *sent == ERROR_REPETITIONS {
            // The script must not go on with a part of the rows.
            let help = error.help.as_ref().map(|help| format!("\n  help: {help}")).unwrap_or_default();
            self.shell
                .interrupt_shell(&format!("rows are missing, so the pipeline is interrupted: {}{help}", error.msg));
            return None;
        }
        *sent += 1;
        Some(NuValue::error((**error).clone().into(), self.span))
    }
}
