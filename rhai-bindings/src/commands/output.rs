//! Output of the process. Results and `print` go to standard output; `debug`, errors and progress go to standard error.

use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use etcdsh_core::error::Error;
use etcdsh_core::event::OperationEvent;
use etcdsh_core::output::display::{ColourRole, TextLayout, cut_text, wrap_text};
use etcdsh_core::progress::ProgressDisplay;
use etcdsh_core::units::{UtcTimestamp, escape_json, format_rfc3339};
use itertools::Itertools;
use parking_lot::Mutex;
use serde_json::{Map, Value as Json};

use crate::render::language::CommandLanguage;
use crate::render::result_output::{OutputFormat, ResultData, ResultWriter};
use crate::script::report::{FailureReport, format_report};
use crate::script::session::{EventFn, PrintFn, ScriptSession};
use crate::script::source::SourceTexts;

/// Minimum width for formatting text.
const MIN_WIDTH: u16 = 20;
/// Minimum indentation of the continuation lines of a wrapped message.
const MESSAGE_INDENT: usize = 4;

/// Time after which the shell names a member that it waits for.
const LATE_RESPONSE: Duration = Duration::from_millis(400);

/// Standard output and standard error.
#[derive(Debug)]
pub struct OutputStreams {
    stdout_terminal: bool,
    stderr_terminal: bool,
    /// True if `NO_COLOR` is set or the terminal is dumb.
    is_colourless: AtomicBool,
    /// True if progress and errors are written as JSON.
    json_events: bool,
    /// True once an operation has printed a summary.
    has_summary: AtomicBool,
    /// The lines since `start_capture`.
    captured: Mutex<Option<String>>,
    /// Time of the last event on the terminal.
    last_event: Mutex<Option<Instant>>,
    /// The progress line on standard error.
    progress: Mutex<ProgressDisplay>,
}

impl OutputStreams {
    /// Checks which streams are terminals.
    pub fn new(no_color: bool, dumb: bool, json_events: bool) -> Arc<Self> {
        let stderr_terminal = io::stderr().is_terminal();
        Arc::new(OutputStreams {
            stdout_terminal: io::stdout().is_terminal(),
            stderr_terminal,
            is_colourless: AtomicBool::new(no_color || dumb),
            captured: Mutex::default(),
            last_event: Mutex::default(),
            json_events,
            has_summary: AtomicBool::new(false),
            progress: Mutex::new(ProgressDisplay::new(stderr_terminal && !dumb)),
        })
    }

    /// Returns the layout for results.
    pub fn text_layout(&self, rows: usize) -> TextLayout {
        TextLayout {
            width: self.stdout_terminal.then(|| terminal_width().max(MIN_WIDTH)),
            rows,
            colour: self.stdout_terminal && !self.is_colourless.load(Ordering::Relaxed),
            ..TextLayout::PLAIN
        }
    }

    /// Returns the number of lines on the terminal; there is no limit without one.
    pub fn terminal_height(&self) -> usize {
        match crossterm::terminal::size() {
            Ok((_, height)) if self.stdout_terminal && height > 0 => height.into(),
            _ => usize::MAX,
        }
    }

    /// Reports whether errors are coloured.
    pub fn has_coloured_errors(&self) -> bool {
        self.stderr_terminal && !self.is_colourless.load(Ordering::Relaxed) && !self.json_events
    }

    /// Returns the output function of `print`.
    pub fn print_function(self: &Arc<Self>) -> PrintFn {
        let out = Arc::clone(self);
        Box::new(move |text| {
            if out.capture_line(text) {
                return Ok(());
            }

            out.erase_progress();
            writeln!(io::stdout().lock(), "{text}")
        })
    }

    /// Returns the output function of `debug`.
    pub fn debug_function(self: &Arc<Self>) -> PrintFn {
        let out = Arc::clone(self);
        Box::new(move |text| {
            if !out.json_events {
                return out.write_line(text);
            }
            out.write_json_event("debug", [("message".to_owned(), text.into())].into_iter().collect())
        })
    }

    /// Returns the handler for events. JSON output and terminals get all events; a log gets a line for each step and
    /// warning.
    pub fn event_handler(self: &Arc<Self>, language: CommandLanguage) -> EventFn {
        let out = Arc::clone(self);
        Box::new(move |event| {
            let event = event.map_messages(|text| language.translate(text));
            if matches!(event, OperationEvent::Summary { .. } | OperationEvent::ClusterCount { .. }) {
                out.has_summary.store(true, Ordering::Relaxed);
            }

            // Write errors are ignored, because they could not be reported.
            let _ = out.write_event(&event, language);
        })
    }

    fn write_event(&self, event: &OperationEvent, language: CommandLanguage) -> io::Result<()> {
        if matches!(event, OperationEvent::Reading(_) | OperationEvent::Screen(_)) {
            return Ok(());
        }
        if self.json_events {
            return self.write_line(&event.to_json(UtcTimestamp::now()));
        }
        if event.is_permanent() && self.is_capturing() {
            return self.write_message(&event.to_line());
        }

        if self.stderr_terminal {
            *self.last_event.lock() = Some(Instant::now());
            let text = self.progress.lock().render_event(event, terminal_width().into());
            return write_stderr(&if event.is_permanent() { wrap_message(&text) + "\n" } else { text });
        }

        match event {
            OperationEvent::Step { of: 1, .. } => Ok(()),
            OperationEvent::Step { .. } if language == CommandLanguage::Cli => {
                let now = UtcTimestamp::now().0;
                self.write_line(&format!("{} ({})", event.to_line(), format_rfc3339(now - now % 1_000_000_000)))
            }
            event if event.is_permanent() || matches!(event, OperationEvent::Step { .. }) => {
                self.write_line(&event.to_line())
            }
            _ => Ok(()),
        }
    }

    pub fn has_json_events(&self) -> bool {
        self.json_events
    }

    /// Reports whether an operation has printed a summary since the last call.
    pub fn take_summary(&self) -> bool {
        self.has_summary.swap(false, Ordering::Relaxed)
    }

    /// Writes a message to standard error. It is wrapped, because a terminal would break words and commands.
    ///
    /// # Errors
    /// Standard error is closed.
    pub fn write_message(&self, text: &str) -> io::Result<()> {
        self.write_line(&if self.stderr_terminal { wrap_message(text) } else { text.to_owned() })
    }

    /// Writes a failure to standard error: as JSON with its fields, or as the text `shown`.
    ///
    /// # Errors
    /// Standard error is closed.
    pub fn write_failure(&self, report: &FailureReport, shown: &str) -> io::Result<()> {
        if self.json_events { self.write_json_event("failed", report.json_fields()) } else { self.write_message(shown) }
    }

    /// Returns a writer for the result of a change. After a change, it is too late to refuse the format.
    pub fn fall_back_to_json<E>(&self, writer: ResultWriter, data: &ResultData<E>) -> ResultWriter {
        let Some(problem) = writer.find_problem(data) else { return writer };
        if !self.json_events {
            let _ = self.write_message(&format!("warning: the result is written as JSON, because {problem}"));
        }
        ResultWriter { format: OutputFormat::Json, ..writer }
    }

    /// Writes an error that is not about a script.
    pub fn write_problem(&self, problem: &str) {
        // Write errors are ignored, because they could not be reported.
        let _ = self.write_failure(&FailureReport::from_message(problem), &format!("error: {problem}"));
    }

    /// Writes an error of core for a CLI command. `translate` gets each of its texts.
    pub fn write_core_error(&self, error: &Error, translate: &dyn Fn(&str) -> String) {
        let report = FailureReport::from_core_error(error, translate);
        // Write errors are ignored, because they could not be reported.
        let _ =
            self.write_failure(&report, &format_report(&report, &SourceTexts::default(), self.has_coloured_errors()));
    }

    /// Writes an event of the shell in the JSON format of core's events.
    fn write_json_event(&self, event: &str, mut fields: Map<String, Json>) -> io::Result<()> {
        fields.insert("time".to_owned(), format_rfc3339(UtcTimestamp::now().0).into());
        fields.insert("event".to_owned(), event.into());
        self.write_line(&escape_json(&Json::Object(fields).to_string()))
    }

    fn write_line(&self, line: &str) -> io::Result<()> {
        if self.capture_line(line) {
            return Ok(());
        }

        self.erase_progress();
        writeln!(io::stderr().lock(), "{line}")
    }

    /// Records that the terminal may have echoed keys such as Ctrl-C. The next output then starts on a new line.
    pub fn mark_echoed_keys(&self) {
        self.progress.lock().mark_line_written();
    }

    /// Erases the progress line.
    pub fn erase_progress(&self) {
        let _ = write_stderr(self.progress.lock().erase_line());
    }
}

/// Output of the interactive shell.
impl OutputStreams {
    /// Switches colours on or off.
    pub(crate) fn set_colours(&self, is_on: bool) {
        self.is_colourless.store(!is_on, Ordering::Relaxed);
    }

    /// Returns a text in the colour of a role, if there are colours.
    pub(crate) fn paint(&self, role: ColourRole, text: &str) -> String {
        if self.has_coloured_errors() { role.style().paint(text).to_string() } else { text.to_owned() }
    }

    /// Captures all further lines instead of writing them.
    pub(crate) fn start_capture(&self) {
        *self.captured.lock() = Some(String::new());
    }

    /// Stops capturing, and returns the captured lines.
    pub(crate) fn end_capture(&self) -> String {
        self.captured.lock().take().unwrap_or_default()
    }

    pub(crate) fn is_capturing(&self) -> bool {
        self.captured.lock().is_some()
    }

    fn capture_line(&self, line: &str) -> bool {
        let mut captured = self.captured.lock();
        let Some(text) = captured.as_mut() else { return false };

        text.extend([line, "\n"]);
        true
    }

    /// Runs `work`, and meanwhile lists the members that are slow to respond, unless `work` shows its own progress.
    pub(crate) fn show_late_members<T>(&self, session: &ScriptSession, work: impl FnOnce() -> T) -> T {
        let (running, ended) = mpsc::channel::<()>();
        let watch = move || {
            let mut is_shown = false;
            while ended.recv_timeout(LATE_RESPONSE / 2) == Err(mpsc::RecvTimeoutError::Timeout) {
                let has_progress = self.last_event.lock().is_some_and(|time| time.elapsed() < 4 * LATE_RESPONSE);
                let late = session.driver().map(|driver| driver.list_late_members(LATE_RESPONSE)).unwrap_or_default();

                if !late.is_empty() && !has_progress {
                    let line = cut_text(
                        &format!("waiting for {}", late.join(", ")),
                        usize::from(terminal_width().max(MIN_WIDTH)) - 3,
                    );
                    let mut progress = self.progress.lock();
                    progress.mark_line_written();
                    let _ = write_stderr(&format!("{}{line}", progress.erase_line()));
                    progress.mark_line_written();
                } else if is_shown && !has_progress {
                    self.erase_progress();
                }
                is_shown = !late.is_empty();
            }
        };

        std::thread::scope(|threads| {
            let _running = running;
            let _watcher = std::thread::Builder::new().spawn_scoped(threads, watch);
            work()
        })
    }
}

fn write_stderr(text: &str) -> io::Result<()> {
    io::stderr().lock().write_all(text.as_bytes())
}

/// Wraps each line of a message to the width of the terminal. Lines that are indented stay so.
fn wrap_message(text: &str) -> String {
    let width = Some(terminal_width().max(MIN_WIDTH));
    let indent = |line: &str| (line.len() - line.trim_start_matches(' ').len()).max(MESSAGE_INDENT);
    text.lines().map(|line| wrap_text(line, width, indent(line))).join("\n")
}

/// Returns the width of the terminal, or 80 if it is unknown.
fn terminal_width() -> u16 {
    let size = crossterm::terminal::size().ok().filter(|(width, _)| *width > 0);
    size.map_or(80, |(width, _)| width)
}
