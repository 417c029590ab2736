//! `?name`, `name?` and `.help`.

use etcdsh_core::catalogue::{CATALOGUE, find_entry};
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::output::display::{ColourRole, TextLayout, wrap_text};
use etcdsh_core::spec::OperationSpec;
use itertools::Itertools;
use nu_ansi_term::Style;
use rhai::Engine;

use super::dot_commands::find_dot_command;
use crate::render::rhai_syntax::translate_text;
use crate::script::docs;
use crate::script::predefined::PREDEFINED_VARIABLES;

const OVERVIEW: &str = "\
health, member list     run a command; `member add --help` shows its options
keys --columns key      choose columns; `--sort-by -version` sorts the rows
etcd.health()           the same in Rhai; also `health.len()`, `let x = health`
ans, ans1, ans2         the last results; `$m` puts a variable into a command
health | jq .           a pipe; `keys > file`, `>> file`; `!ls` runs a program
.every 2s health        repeat a line and highlight the changes
.use NAME               switch to a profile; without NAME, list the profiles
.run FILE  .edit        run a file; edit the last input (Ctrl-O: this line)
.time  .format json     show durations; set the format of all results
.keys vi  .bind .colour settings; save them in ~/.config/etcdsh/init.rhai
.vars  .clear  .quit    list the variables; clear the screen; exit (or Ctrl-D)
?name, ?topic, ?.every  show the help of a command, a function or a topic

Tab completes, → accepts a suggestion, Ctrl-R searches, Alt-Enter adds a line.
Lines that begin with a space or may contain a password are not saved.";

/// Indentation of the descriptions above.
const OVERVIEW_INDENT: usize = 24;

/// Returns the help for a topic, or an overview without one.
pub(super) fn help_text(engine: &Engine, topic: &str, layout: TextLayout) -> String {
    let topic = topic.trim().trim_start_matches("etcd.").trim_end_matches("()");
    if topic.is_empty() {
        let line = |line: &str| wrap_text(line, layout.width, if line.contains("  ") { OVERVIEW_INDENT } else { 0 });
        let about: Vec<_> = OVERVIEW.lines().map(line).collect();
        return format!("{}\n\n{}", about.join("\n"), list_names(layout));
    }

    if let Some((name, arguments, about)) = find_dot_command(topic) {
        return format!(
            "{}\n\n{}",
            bold_text(&format!("{name} {arguments}"), layout),
            wrap_text(about, layout.width, 0)
        );
    }

    find_help(engine, topic, layout).unwrap_or_else(|problem| problem)
}

/// Returns the help of an operation, a variable, a function or a code, or the operations of a topic.
///
/// # Errors
/// There is none.
pub fn find_help(engine: &Engine, topic: &str, layout: TextLayout) -> Result<String, String> {
    let topic = topic.trim_start_matches("etcd.").trim_end_matches("()");
    if let Some(entry) = docs::find_operation(topic).or_else(|| find_entry(topic)) {
        let page = format_markdown(&docs::operation_page(entry), layout);
        return Ok(format!("{}\n\n{page}", bold_text(&docs::call_usage(entry), layout)));
    }

    if let Some((name, about)) = PREDEFINED_VARIABLES.iter().find(|(name, _)| *name == topic) {
        return Ok(format!("{}: {about}", bold_text(name, layout)));
    }

    let code_page = docs::describe_code(topic.trim_start_matches("etcd::")).map(|page| format_markdown(&page, layout));
    let functions = docs::function_docs(engine, topic, true);
    if !functions.is_empty() {
        // The forms of a function often share their help.
        let shown = functions.chunk_by(|(_, page), (_, next_page)| page == next_page).map(|forms| {
            let signatures: Vec<_> = forms.iter().map(|(signature, _)| bold_text(signature, layout)).collect();
            format!(
                "{}\n\n{}",
                signatures.join("\n"),
                format_markdown(forms.first().map_or("", |(_, page)| page), layout)
            )
        });
        // A code can have the name of a function, as `file_exists` has.
        return Ok(shown.chain(code_page).join("\n\n"));
    }

    let about = list_operations(layout, |entry| matches_topic(&entry.spec, &topic.to_lowercase()));
    if let Some(page) = code_page {
        return Ok(format!("{about}\n\n{page}").trim_start().to_owned());
    }
    if !about.is_empty() {
        return Ok(about);
    }

    let near = docs::find_similar_operation(topic).map(|near| format!("; did you mean {near}?"));
    Err(format!("there is no help for {topic}{}", near.unwrap_or_else(|| "; `help` lists the commands".to_owned())))
}

/// Reports whether a word of an operation's name, summary or search terms matches a topic. The details are not
/// searched, because they mention other topics too.
fn matches_topic(spec: &OperationSpec, topic: &str) -> bool {
    let words = [spec.name, spec.summary].into_iter().flat_map(|text| text.split(|c: char| !c.is_alphanumeric()));
    words.chain(spec.search.iter().copied()).any(|word| word.to_lowercase() == topic)
}

/// Lists the first words of all commands. `?word` lists the commands of a group.
fn list_names(layout: TextLayout) -> String {
    let mut names: Vec<String> = Vec::new();
    for name in CATALOGUE.iter().map(|entry| entry.spec.name) {
        let name = name.split_once(' ').map_or_else(|| name.to_owned(), |(group, _)| format!("{group}…"));
        if !names.contains(&name) {
            names.push(name);
        }
    }

    wrap_text(&names.join(" "), layout.width, 0)
}

fn list_operations(layout: TextLayout, wanted: impl Fn(&CatalogueEntry) -> bool) -> String {
    let found: Vec<_> = CATALOGUE.iter().filter(|entry| wanted(entry)).collect();
    let width = found.iter().map(|entry| entry.spec.name.len()).max().unwrap_or_default();
    let line = |entry: &&CatalogueEntry| {
        let line = format!("{:width$}  {}", entry.spec.name, translate_text(entry.spec.summary));
        wrap_text(&line, layout.width, width + 2)
    };
    found.iter().map(line).join("\n")
}

fn bold_text(text: &str, layout: TextLayout) -> String {
    if layout.colour { Style::new().bold().paint(text).to_string() } else { text.to_owned() }
}

/// Formats Markdown for the terminal: bold headings, coloured code, no fences, wrapped lines.
fn format_markdown(page: &str, layout: TextLayout) -> String {
    let mut in_code = false;
    let mut lines = Vec::new();
    for line in page.lines() {
        if line.starts_with("```") {
            in_code = !in_code;
        } else if in_code {
            let line = format!("  {line}");
            lines.push(if layout.colour { ColourRole::Command.style().paint(line).to_string() } else { line });
        } else if let Some(title) = line.strip_prefix("# ") {
            lines.push(bold_text(title, layout));
        } else {
            let indent = if line.starts_with("- ") { 2 } else { 0 };
            lines.push(wrap_text(line, layout.width, indent).replace('`', ""));
        }
    }

    lines.join("\n")
}
