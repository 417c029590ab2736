//! The commands of the shell itself, such as `.use` and `.run`. No Rhai statement starts with a dot.

use std::path::Path;

use clap::ValueEnum;
use etcdsh_core::error::find_similar_name;
use etcdsh_core::output::display::{ColourRole, parse_style};
use etcdsh_core::profile::profile_names;
use etcdsh_core::text_file::read_text;
use etcdsh_core::units::escape_text;
use etcdsh_core::value::Value;
use itertools::Itertools;
use reedline::{EditCommand, HistoryItem};
use rhai::Dynamic;

use super::cli_line::expand_words;
use super::editor::{apply_settings, parse_key};
use super::help::help_text;
use super::input::Destination;
use super::{InputResult, InputStop, InteractiveShell};
use crate::render::result_output::OutputFormat;
use crate::script::cluster::Cluster;
use crate::script::engine::strip_shebang;
use crate::script::variables::list_visible_variables;

/// Maximum nesting depth of `.run`.
const MAX_FILE_DEPTH: usize = 8;

/// A command of the shell: its name and arguments, and its help.
pub(super) type DotCommand = (&'static str, &'static str, &'static str);

pub(super) const DOT_COMMANDS: &[DotCommand] = &[
    (".use", "[NAME]", "Switch to the cluster of a profile. Without a name, list the profiles."),
    (".every", "2s LINE", "Run a line repeatedly and highlight the changes. Press q or Ctrl-C to stop."),
    (
        ".run",
        "FILE [ARGS]",
        "Run a file of commands or Rhai as if it were typed. With arguments, run it as a separate script.",
    ),
    (
        ".edit",
        "[FILE]",
        "Open the last input in VISUAL or EDITOR, and run it if it was changed. With FILE, edit the file without running it.",
    ),
    (".time", "[on|off|LINE]", "Print how long each line takes, or time a single line."),
    (".format", "[FORMAT]", "Set the format of all results, as -o does for one command."),
    (".keys", "[vi|emacs]", "Select vi or emacs key bindings for line editing."),
    (".bind", "KEY LINE", "Bind a key to a line. KEY is f1 to f12, or a combination such as ctrl-g or alt-h."),
    (
        ".colour",
        "[PART STYLE|on|off]",
        "Set a colour: `.colour prompt bold red`, `208`, `#005f87 on white`, or `plain`. Without arguments, list the parts.",
    ),
    (".vars", "", "List the variables."),
    (".clear", "", "Clear the screen."),
    (".help", "[TOPIC]", "Show an overview, or the help of a command, a function or a topic."),
    (".quit", "", "Exit the shell."),
];

pub(super) fn find_dot_command(name: &str) -> Option<&'static DotCommand> {
    let name = match name {
        ".exit" => ".quit",
        ".color" => ".colour",
        other => other,
    };
    DOT_COMMANDS.iter().find(|(known, ..)| *known == name)
}

/// Returns the words of all values of a choice.
pub(super) fn list_choices<T: ValueEnum>() -> Vec<String> {
    T::value_variants().iter().filter_map(|value| Some(value.to_possible_value()?.get_name().to_owned())).collect()
}

impl InteractiveShell<'_> {
    pub(super) fn run_dot_command(&mut self, name: &str, rest: &str) -> InputResult {
        let Some((name, arguments, _)) = find_dot_command(name) else {
            let names: Vec<_> = DOT_COMMANDS.iter().map(|(name, ..)| *name).collect();
            let near = find_similar_name(name, &names).map(|near| format!("did you mean {near}?"));
            return self.fail(&format!(
                "there is no command {name}; {}",
                near.as_deref().unwrap_or("run .help to list the commands")
            ));
        };

        let usage = format!("usage: {name} {arguments}");
        let (first, more) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
        let more = more.trim_start();

        match (*name, rest) {
            (".quit", _) => return Err(InputStop::Exit(0)),
            (".help", topic) => {
                self.show_text(&help_text(&self.interpreter.engine, topic, self.output.text_layout(usize::MAX)))
            }
            (".use", "") => self.list_profiles()?,
            (".use", profile) => self.use_cluster(profile)?,
            (".vars", _) => self.print_text(&self.list_variables()),
            (".clear", _) => drop(self.editor.clear_screen()),
            (".every", _) => self.repeat_line(first, more)?,
            (".run", _) => match expand_words(rest, &self.scope) {
                Ok(words) if words.len() > 1 => {
                    self.run_script_command(
                        ["run", "--allow", "all"].map(Into::into).into_iter().chain(words).collect(),
                    )?;
                }
                _ => self.run_file(&self.read_path(rest, &usage)?)?,
            },
            (".edit", "") => self.edit_previous()?,
            (".edit", path) => self.edit_file(&self.read_path(path, &usage)?)?,
            (".time", "on" | "off") => self.shows_time = rest == "on",
            (".time", "") => {
                self.shows_time = !self.shows_time;
                self.print_text(if self.shows_time { "timing is on" } else { "timing is off" });
            }
            (".time", line) => self.run_timed(line, true)?,
            (".format", "") => self.print_choices::<OutputFormat>(
                OutputFormat::value_variants().iter().position(|known| *known == self.format),
            ),
            (".format", format) => self.format = self.parse_choice(format, "format")?,
            (".keys", "") => self.print_text(if self.keys.is_vi { "vi" } else { "emacs" }),
            (".keys", "vi" | "emacs") => {
                self.keys.is_vi = rest == "vi";
                self.update_editor();
            }
            (".bind", _) if !more.is_empty() => self.bind_key(first, more)?,
            (".colour", "") => self.list_colours(),
            (".colour", "on" | "off") => {
                self.output.set_colours(rest == "on");
                self.update_editor();
            }
            (".colour", _) if !more.is_empty() => self.set_colour(first, more)?,
            _ => return self.fail(&usage),
        }
        Ok(())
    }

    fn bind_key(&mut self, name: &str, line: &str) -> InputResult {
        let Some(key) = parse_key(name) else {
            return self
                .fail(&format!("cannot bind the key {name}; use f1 to f12, or a combination such as ctrl-g or alt-h"));
        };

        self.keys.lines.push((key, line.to_owned()));
        self.update_editor();
        Ok(())
    }

    fn list_profiles(&self) -> InputResult {
        let names =
            profile_names(None, &self.interpreter.session.setup.dirs).or_else(|error| self.fail_with(&error))?;
        let lines: Vec<_> = names.iter().map(|name| mark_line(name, *name == self.prompted)).collect();

        self.print_text(&if names.is_empty() {
            "no profiles are configured; see docs/reference/configuration.md".into()
        } else {
            lines.join("\n")
        });
        Ok(())
    }

    fn use_cluster(&mut self, profile: &str) -> InputResult {
        let settings = [("profile", Value::from(profile))].into_iter().collect();
        let cluster =
            Cluster::from_script(&self.interpreter.session, settings).or_else(|error| self.fail_with(&error))?;
        self.scope.set_or_push("etcd", Dynamic::from(cluster));
        Ok(())
    }

    fn list_variables(&self) -> String {
        let mut lines: Vec<String> = Vec::new();
        for (name, constant, value) in list_visible_variables(&self.scope) {
            let kind = match value.read_lock::<Cluster>() {
                Some(cluster) => escape_text(&cluster.to_string()),
                None => escape_text(self.interpreter.engine.map_type_name(value.type_name())),
            };
            lines.push(format!("{name}: {kind}{}", if constant { " (constant)" } else { "" }));
        }

        lines.sort();
        lines.join("\n")
    }

    /// Runs a file. A file with only Rhai is compiled as a whole, so that nothing runs if it has a syntax error.
    pub(super) fn run_file(&mut self, path: &Path) -> InputResult {
        let name = path.strip_prefix(&self.interpreter.session.setup.dirs.cwd).unwrap_or(path).display().to_string();
        if self.file_depth == MAX_FILE_DEPTH {
            return self.fail(&format!(
                "cannot run {name} at nesting depth {}; check whether the file runs itself recursively",
                MAX_FILE_DEPTH + 1
            ));
        }

        let text = read_text(path).or_else(|error| self.fail(&format!("cannot read {name}: {error}")))?;
        let text = strip_shebang(&text);

        self.file_depth += 1;
        let done =
            if self.parser().is_script(text) { self.run_whole(&name, text) } else { self.run_block(text, false) };
        self.file_depth -= 1;

        match done {
            // `exit` ends the file, not the shell.
            Err(InputStop::Exit(0)) => Ok(()),
            Err(InputStop::Exit(code)) => self.report_exit_code(code),
            Err(_) => {
                let _ = self.output.write_message(&format!("stopped in {}", escape_text(&name)));
                done
            }
            Ok(()) => Ok(()),
        }
    }

    fn run_whole(&mut self, name: &str, text: &str) -> InputResult {
        self.check_cluster()?;

        let text = self.parser().insert_calls(text);
        let done = self.interpreter.compile(name, &text).and_then(|script| self.evaluate(script, Destination::Screen));
        self.define_functions(&text);
        self.add_typed(&text);

        let value = done.or_else(|failure| self.report_failure(failure))?;
        self.deliver_value(value, Destination::Screen, self.open_target(Destination::Screen)?, true)
    }

    /// Edits the last input, and runs it. Leaving the editor without a change must not repeat it.
    fn edit_previous(&mut self) -> InputResult {
        let text = self.edit_text(self.previous.trim_end())?;
        if text == self.previous.trim_end() {
            self.print_text("the input was not changed, so it was not run");
            return Ok(());
        }

        if !text.is_empty() && !text.starts_with(' ') {
            let _ = self.editor.history_mut().save(HistoryItem::from_command_line(&text));
        }
        self.previous.clone_from(&text);
        self.run_block(&text, true)
    }

    /// Edits the line at the prompt, for Ctrl-O.
    pub(super) fn edit_line(&mut self) -> InputResult {
        let text = self.edit_text(self.editor.current_buffer_contents())?;
        self.editor.run_edit_commands(&[EditCommand::Clear, EditCommand::InsertString(text)]);
        Ok(())
    }

    fn update_editor(&mut self) {
        let editor = std::mem::replace(&mut self.editor, reedline::Reedline::create());
        self.editor = apply_settings(editor, &self.keys, &self.completion, &self.output);
    }

    fn parse_choice<T: ValueEnum>(&self, word: &str, what: &str) -> InputResult<T> {
        T::from_str(word, false).or_else(|_| {
            self.fail(&format!("there is no {what} {word}; use one of {}", list_choices::<T>().join(", ")))
        })
    }

    fn print_choices<T: ValueEnum>(&self, current: Option<usize>) {
        let mut lines =
            list_choices::<T>().into_iter().enumerate().map(|(at, word)| mark_line(&word, Some(at) == current));
        self.print_text(&lines.join("\n"));
    }

    fn list_colours(&self) {
        let mut parts = ColourRole::ALL.iter().map(|role| self.output.paint(*role, role.word()));
        self.print_text(&parts.join(" "));
    }

    fn set_colour(&mut self, part: &str, style: &str) -> InputResult {
        let Some(role) = ColourRole::ALL.iter().find(|role| role.word() == part) else {
            let parts: Vec<_> = ColourRole::ALL.iter().map(|role| role.word()).collect();
            return self.fail(&format!("there is no part {part}; use one of {}", parts.join(", ")));
        };

        let known = "use a name such as red, a number up to 255, or #005f87; put `on` before a background colour; \
            the attributes are bold, dim, italic, underline, reverse and plain";
        let style = parse_style(style)
            .or_else(|word| self.fail(&format!("{word} is not a valid colour\n  = help: {known}")))?;

        role.set_style(style);
        self.update_editor();
        Ok(())
    }
}

fn mark_line(name: &str, is_current: bool) -> String {
    format!("{} {}", if is_current { "*" } else { " " }, escape_text(name))
}
