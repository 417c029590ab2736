//! The programs and files that get results or the terminal: pipes, files, `!` commands, the pager and the user's
//! editor.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::JoinHandle;
use std::time::Instant;

use clap::ValueEnum;
use etcdsh_core::output::display::TextLayout;
use etcdsh_core::text_file::read_text;
use etcdsh_core::units::{escape_json, escape_text};
use itertools::Itertools;

use super::cli_line::{expand_words, split_name, to_word};
use super::input::Destination;
use super::{InputResult, InputStop, InteractiveShell};
use crate::commands::template::is_program;
use crate::render::result_output::OutputFormat;
use crate::terminal::typeahead::OriginalTerminal;

/// Pager if `PAGER` is not set. `F` exits at once if the text fits, `R` keeps colours, and `X` leaves the text on the
/// screen.
const DEFAULT_PAGER: &str = "less -FRX";
/// Programs that read JSON.
const JSON_READERS: &[&str] = &["jq", "gojq", "jaq", "yq", "jless", "fx", "gron"];

/// The writer for one result. A file stays as it is, and a program is not started, until there is a result.
pub(super) struct ResultTarget {
    pub(super) layout: TextLayout,
    pub(super) format: OutputFormat,
    footer: Option<String>,
    /// True if all output is captured for the frame of `.every`.
    is_captured: bool,
    writer: TargetWriter,
}

enum TargetWriter {
    /// Text for the screen, which may need the pager.
    Text(Vec<u8>),
    Stdout,
    File {
        file: File,
        /// True until the first write has removed the old content.
        must_truncate: bool,
        /// The path of a new file, which is removed again if nothing is written.
        created: Option<PathBuf>,
    },
    Pipe {
        command: Box<Command>,
        running: Option<RunningProgram>,
    },
}

impl ResultTarget {
    /// Writes to the screen at once.
    pub(super) fn skip_pager(&mut self) {
        if matches!(self.writer, TargetWriter::Text(_)) && !self.is_captured {
            self.writer = TargetWriter::Stdout;
        }
    }

    /// Sets a line below a result on the screen.
    pub(super) fn set_footer(&mut self, footer: String) {
        self.footer = Some(footer);
    }
}

impl Write for ResultTarget {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.writer {
            TargetWriter::Text(text) => text.write(bytes),
            TargetWriter::Stdout => io::stdout().write(bytes),
            TargetWriter::File { file, must_truncate, created } => {
                *created = None;
                if std::mem::take(must_truncate) {
                    file.set_len(0)?;
                }
                file.write(bytes)
            }
            TargetWriter::Pipe { command, running } => {
                let program = match running {
                    Some(program) => program,
                    None => running.insert(RunningProgram::start(command.stdin(Stdio::piped()), self.is_captured)?),
                };
                program.child.stdin.as_mut().map_or(Ok(0), |input| input.write(bytes))
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stdout().flush()
    }
}

impl Drop for ResultTarget {
    fn drop(&mut self) {
        if let TargetWriter::File { created: Some(path), .. } = &self.writer {
            let _ = fs::remove_file(path);
        }
    }
}

/// A program that has the terminal.
struct RunningProgram {
    child: Child,
    captured: Option<JoinHandle<Vec<u8>>>,
    _terminal: OriginalTerminal,
}

impl RunningProgram {
    fn start(command: &mut Command, is_captured: bool) -> io::Result<Self> {
        let _terminal = OriginalTerminal::restore();
        if !is_captured {
            return Ok(RunningProgram { child: command.spawn()?, captured: None, _terminal });
        }

        let (mut reader, writer) = io::pipe()?;
        let child = command.stdout(writer.try_clone()?).stderr(writer).spawn()?;
        // The reader sees the end only when no writer is left here.
        command.stdout(Stdio::null()).stderr(Stdio::null());

        let read_all = move || {
            let mut bytes = Vec::new();
            let _ = reader.read_to_end(&mut bytes);
            bytes
        };
        Ok(RunningProgram { child, captured: Some(std::thread::Builder::new().spawn(read_all)?), _terminal })
    }
}

impl Drop for RunningProgram {
    fn drop(&mut self) {
        // After a failure, the prompt still waits until the program has left the terminal.
        let _ = self.child.wait();
    }
}

impl InteractiveShell<'_> {
    /// Returns the format of a result without `-o`: that of `.format`, or what the file or the program expects.
    pub(super) fn choose_format(&self, destination: Destination<'_>, is_live: bool) -> OutputFormat {
        let expected = match destination {
            Destination::File { path, .. } => match path.trim_end_matches(['"', '\'']).rsplit_once('.') {
                Some((_, "yml")) => Some(OutputFormat::Yaml),
                Some((_, ending @ ("json" | "jsonl" | "csv" | "yaml" | "md"))) => {
                    OutputFormat::from_str(ending, false).ok()
                }
                _ => None,
            },
            Destination::Pipe(line) => {
                let program = line.split([' ', '|']).next().and_then(|path| path.rsplit('/').next());
                let json = if is_live { OutputFormat::Jsonl } else { OutputFormat::Json };
                if program.is_some_and(|program| JSON_READERS.contains(&program)) { Some(json) } else { None }
            }
            _ => None,
        };
        expected.unwrap_or(self.format)
    }

    pub(super) fn open_target(&self, destination: Destination<'_>) -> InputResult<ResultTarget> {
        let mut layout = TextLayout::PLAIN;
        let writer = match destination {
            Destination::Screen | Destination::Variable { .. } => {
                layout = self.output.text_layout(usize::MAX);
                TargetWriter::Text(Vec::new())
            }
            Destination::Pipe(line) => {
                let word = line.split_whitespace().next().unwrap_or_default();
                let is_of_nushell = ["where", "select", "sort-by", "each", "get", "first", "length"].contains(&word);
                if is_of_nushell && !is_program(word, &self.interpreter.session) {
                    let help = "| passes the result to a program, such as jq; to filter rows here, use Rhai: etcd.status().filter(|row| row.lag > 0)";
                    return self.fail(&format!("{word} is a command of Nushell\n  = help: {help}"));
                }
                TargetWriter::Pipe { command: Box::new(self.build_command(line)?), running: None }
            }
            Destination::File { path, appends } => {
                let path =
                    self.read_path(path, "> must be followed by exactly one file name, at the end of the line")?;
                open_file(&path, appends)
                    .or_else(|error| self.fail(&format!("cannot write {}: {error}", path.display())))?
            }
        };

        Ok(ResultTarget {
            layout,
            format: OutputFormat::Table,
            footer: None,
            is_captured: self.output.is_capturing(),
            writer,
        })
    }

    /// Reads a text that is one path.
    pub(super) fn read_path(&self, text: &str, usage: &str) -> InputResult<PathBuf> {
        match expand_words(text, &self.scope).or_else(|problem| self.fail(&problem))?.as_slice() {
            [path] if !path.is_empty() => {
                Ok(self.interpreter.session.setup.dirs.absolute_path(&path.to_string_lossy()))
            }
            _ => self.fail(usage),
        }
    }

    /// Completes a result: shows it, or waits for its reader.
    pub(super) fn close_target(&self, mut target: ResultTarget) -> InputResult {
        // An empty result replaces a file and starts a program too.
        if let Err(error) = target.write(&[]).and_then(|_| target.flush()) {
            self.check_write_error(&error)?;
        }

        match &mut target.writer {
            TargetWriter::Text(bytes) => {
                let text = String::from_utf8_lossy(bytes);
                let text = text.strip_suffix('\n').unwrap_or(&text);
                let text = match target.format {
                    OutputFormat::Table | OutputFormat::Wide => text.to_owned(),
                    OutputFormat::Json | OutputFormat::Jsonl => escape_json(text),
                    _ => escape_text(&text.replace("\r\n", "\n")),
                };
                self.show_text(&std::iter::once(text).chain(target.footer.take()).join("\n"));
                Ok(())
            }
            TargetWriter::Pipe { running, .. } => match running.take() {
                Some(program) => self.wait_for(program),
                None => Ok(()),
            },
            TargetWriter::Stdout | TargetWriter::File { .. } => Ok(()),
        }
    }

    /// Reports a write error, unless the reader has only left early, as `head` does.
    pub(super) fn check_write_error(&self, error: &io::Error) -> InputResult {
        if error.kind() == io::ErrorKind::BrokenPipe {
            Ok(())
        } else {
            self.fail(&format!("cannot write the output: {error}"))
        }
    }

    /// Runs `!line`.
    pub(super) fn run_system_command(&self, line: &str) -> InputResult {
        let started = RunningProgram::start(&mut self.build_command(line)?, self.output.is_capturing());
        self.wait_for(started.or_else(|error| self.fail(&format!("cannot start sh: {error}")))?)
    }

    /// Builds the command for a line of `sh`. The variables that it names become environment variables, so that their
    /// values are never read as commands.
    fn build_command(&self, line: &str) -> InputResult<Command> {
        if line.is_empty() || line.starts_with('|') {
            return self.fail("expected the name of a program, as in `!ls` or `health | jq .`");
        }

        let mut command = Command::new("/bin/sh");
        command.args(["-c", line]).envs(self.interpreter.session.list_program_variables());

        for (at, _) in line.match_indices('$') {
            let (before, rest) = line.split_at(at);
            let name = split_name(rest.trim_start_matches(['$', '{'])).0;
            let Some(value) = self.scope.get(name) else { continue };
            match to_word(name, &value.flatten_clone()) {
                Ok(word) => {
                    command.env(name, OsString::from_vec(word));
                }
                // In single quotes, it belongs to the program, such as jq.
                Err(_) if before.matches('\'').count() % 2 == 1 => {}
                Err(_) => {
                    return self.fail(&format!(
                        "cannot pass ${name} to a program, because it is not a string or a number; assign one of its fields to a variable"
                    ));
                }
            }
        }
        Ok(command)
    }

    fn wait_for(&self, mut program: RunningProgram) -> InputResult {
        let status =
            program.child.wait().or_else(|error| self.fail(&format!("cannot wait for the program: {error}")))?;
        if let Some(reader) = program.captured.take()
            && let Ok(bytes) = reader.join()
        {
            self.print_text(&escape_text(String::from_utf8_lossy(&bytes).trim_end()));
        }

        match status.code() {
            Some(0) => Ok(()),
            Some(code) => self.report_exit_code(code),
            None => Err(InputStop::Failed),
        }
    }

    pub(super) fn report_exit_code(&self, code: i32) -> InputResult {
        let _ = self.output.write_message(&format!("(exit code {code})"));
        Err(InputStop::Failed)
    }

    /// Shows a text in the pager. Returns false if there is none or it fails, so that the text has to be printed.
    pub(super) fn show_in_pager(&self, text: &str) -> bool {
        let Ok(words) = shell_words::split(&self.find_program(&["PAGER"], DEFAULT_PAGER)) else { return false };
        let Some((program, options)) = words.split_first() else { return false };

        self.output.erase_progress();
        let mut command = Command::new(program);
        let start = Instant::now();
        command.args(options).env("LESSCHARSET", "utf-8").stdin(Stdio::piped());
        let Ok(mut pager) = RunningProgram::start(&mut command, false) else { return false };

        if let Some(mut input) = pager.child.stdin.take() {
            // The user may leave before the end.
            let _ = writeln!(input, "{text}");
        }
        let is_shown = pager.child.wait().is_ok_and(|status| status.success());
        self.paged_time.set(start.elapsed());
        is_shown
    }

    fn find_program(&self, variables: &[&str], default: &str) -> String {
        let mut values = variables.iter().filter_map(|name| (self.interpreter.session.setup.env)(name));
        values.find(|value| !value.trim().is_empty()).unwrap_or_else(|| default.to_owned())
    }

    /// Opens a file in the user's editor.
    pub(super) fn edit_file(&self, path: &Path) -> InputResult {
        let editor = self.find_program(&["VISUAL", "EDITOR"], "vi");
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &format!("{editor} \"$1\""), "sh"]).arg(path);

        let status = RunningProgram::start(&mut command, false).and_then(|mut program| program.child.wait());
        if status.as_ref().is_ok_and(ExitStatus::success) {
            return Ok(());
        }

        self.fail(&format!(
            "the editor `{editor}` failed, so nothing was run\n  = help: set VISUAL or EDITOR to choose another editor"
        ))
    }

    /// Returns a text after the user has edited it. It may hold a password, so its file is private and is removed.
    pub(super) fn edit_text(&self, text: &str) -> InputResult<String> {
        let path = self.interpreter.session.setup.dirs.state.join(format!(".edit.tmp-{}.rhai", std::process::id()));
        let report = |error: io::Error| self.fail(&format!("cannot use {}: {error}", path.display()));

        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path);
        let edited = match file.and_then(|mut file| writeln!(file, "{text}")) {
            Ok(()) => self.edit_file(&path).and_then(|()| read_text(&path).or_else(report)),
            Err(error) => report(error),
        };

        let _ = fs::remove_file(&path);
        Ok(edited?.replace("\r\n", "\n").trim_end().to_owned())
    }
}

/// Opens a file for a result. A new one is private, because keys may hold secrets.
fn open_file(path: &Path, appends: bool) -> io::Result<TargetWriter> {
    let created = fs::symlink_metadata(path).is_err().then(|| path.to_owned());
    let file = OpenOptions::new().write(true).append(appends).create(true).truncate(false).mode(0o600).open(path)?;
    Ok(TargetWriter::File { must_truncate: !appends && file.metadata()?.is_file(), file, created })
}
