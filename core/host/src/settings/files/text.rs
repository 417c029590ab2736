//! What the formats share: a file, a definition as ranges of its text, and the replacement of a range.

use std::ops::Range;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use serde::{Deserialize, Serialize};

use crate::machine::HostMachine;
use crate::releases::SettingOrigin;
use crate::settings::values::format_yaml_value;

pub(crate) const BOM: char = '\u{feff}';
pub(crate) const QUOTES: [char; 2] = ['"', '\''];
/// The characters that a backslash escapes in double quotes. Before others the backslash is kept.
pub(super) const ESCAPED: [char; 4] = ['"', '\\', '`', '$'];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileFormat {
    Variables(EnvDialect),
    /// A systemd unit, or one of its drop-ins.
    Unit,
    /// etcd's YAML.
    Config,
    Manifest,
    /// One word of the command on each line.
    FlagLines,
}

/// The program that reads an environment file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EnvDialect {
    Systemd,
    Shell,
    Docker,
}

impl EnvDialect {
    /// Returns the dialect of the file that a start script passes on, or reads itself.
    pub(crate) fn in_script(script: &str) -> Self {
        let words = crate::settings::split_script(script);
        if script.contains("--env-file") {
            Self::Docker
        } else if words.iter().any(|word| word.ends_with("systemctl")) && !words.iter().any(|word| is_source(word)) {
            Self::Systemd
        } else {
            Self::Shell
        }
    }
}

/// Returns whether a word is the command with which a shell reads a file.
pub(super) fn is_source(word: &str) -> bool {
    matches!(word, "." | "source")
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileRole {
    Own,
    /// It may vanish, so it gets no new settings.
    Temporary,
    /// A unit that a package or a generator would overwrite.
    Packaged,
    /// The drop-in with which etcdsh overrides such a unit.
    Override,
}

impl FileRole {
    pub(super) fn takes_new_settings(self) -> bool {
        matches!(self, Self::Own | Self::Override)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct SettingsFile {
    pub(crate) path: String,
    pub(crate) format: FileFormat,
    pub(crate) role: FileRole,
    pub(crate) text: String,
    /// If not, the text is what the file would begin with.
    pub(crate) exists: bool,
    pub(super) is_utf8: bool,
    /// The edits since it was read.
    pub(super) splices: Vec<Splice>,
}

impl SettingsFile {
    pub(crate) fn new(path: &str, format: FileFormat, content: Option<&[u8]>) -> Self {
        let bytes = content.unwrap_or_default();
        SettingsFile {
            path: path.to_owned(),
            format,
            role: FileRole::Own,
            text: String::from_utf8_lossy(bytes).into_owned(),
            exists: content.is_some(),
            is_utf8: str::from_utf8(bytes).is_ok() && !bytes.contains(&0),
            splices: Vec::new(),
        }
    }

    /// Reads a file that may be missing.
    pub(crate) async fn read(
        ctx: &CallerContext<'_>,
        machine: &HostMachine,
        path: &str,
        format: FileFormat,
    ) -> Result<Self> {
        Ok(Self::new(path, format, machine.read_if_present(ctx, path).await?.as_deref()))
    }

    pub(super) fn apply(&mut self, splice: Splice) {
        splice.apply_to(&mut self.text);
        self.splices.push(splice);
    }
}

/// The replacement of a range of a text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Splice {
    pub(crate) range: Range<usize>,
    pub(crate) text: String,
}

impl Splice {
    pub(crate) fn deletion(range: Range<usize>) -> Self {
        Splice { range, text: String::new() }
    }

    /// A range that does not fit changes nothing. One from a journal is checked by the checksum of the result.
    pub(crate) fn apply_to(&self, text: &mut String) {
        if text.get(self.range.clone()).is_some() {
            text.replace_range(self.range.clone(), &self.text);
        }
    }
}

/// One place in a file that gives a setting a value.
#[derive(Debug, Clone)]
pub(crate) struct Definition {
    /// The name of its flag.
    pub(crate) name: String,
    pub(crate) origin: SettingOrigin,
    /// What a new value replaces; none if no edit is safe.
    pub(crate) value: Option<Range<usize>>,
    pub(crate) syntax: ValueSyntax,
    /// What is deleted to remove the setting, if that is safe. It is never empty.
    pub(crate) removal: Option<Range<usize>>,
    /// True for a flag in the value of a variable.
    pub(crate) is_nested: bool,
    /// True for a key of a config file that etcd does not read where it is.
    pub(crate) is_ignored: bool,
}

impl Definition {
    /// Returns one that cannot be edited.
    pub(crate) fn new(name: String, origin: SettingOrigin) -> Self {
        let syntax = ValueSyntax::Plain;
        Definition { name, origin, value: None, syntax, removal: None, is_nested: false, is_ignored: false }
    }
}

/// How the value of a flag is written in place of another.
#[derive(Debug, Clone)]
pub(crate) enum ValueSyntax {
    Plain,
    /// Without quotes, in a line that something else splits and expands.
    Word {
        prefix: &'static str,
        is_unit: bool,
    },
    /// In an environment file, with the quotes that the old value has.
    Variable(Option<char>),
    /// After the colon in a config file, with the type of this setting.
    Config {
        name: String,
    },
    /// As a string in a manifest. A flag has its name as the prefix, and keeps its quotes if it can.
    Scalar {
        prefix: String,
        quote: Option<char>,
    },
}

impl ValueSyntax {
    pub(crate) fn format_value(&self, value: &str) -> Result<String, String> {
        const EXPANDED: &str = "the value has a space, a quote or a character that would be expanded";
        let is_special = |letter: char| QUOTES.contains(&letter) || "\\$`".contains(letter);

        Ok(match self {
            Self::Plain => value.to_owned(),
            Self::Word { .. } if value.contains(is_special) || value.contains([' ', ';']) => {
                return Err(EXPANDED.into());
            }
            Self::Word { prefix, is_unit: true } => format!("{prefix}{}", value.replace('%', "%%")),
            Self::Word { prefix, is_unit: false } => format!("{prefix}{value}"),
            Self::Variable(Some(quote)) if !value.contains(is_special) => format!("{quote}{value}{quote}"),
            Self::Variable(_) => quote_value(value),
            Self::Config { name } => format!(" {}", format_yaml_value(name, value)),
            // The kubelet expands `$(NAME)`.
            Self::Scalar { .. } if value.contains('$') => return Err(EXPANDED.into()),
            Self::Scalar { prefix, quote } if !prefix.is_empty() && is_plain(value) && !value.ends_with(':') => {
                let quote = String::from_iter(*quote);
                format!("{quote}{prefix}{value}{quote}")
            }
            Self::Scalar { prefix, .. } => serde_json::Value::from(format!("{prefix}{value}")).to_string(),
        })
    }
}

fn is_plain(value: &str) -> bool {
    value.chars().all(|letter| letter.is_ascii_alphanumeric() || ".,:/=@%+-_[]".contains(letter))
}

/// Quotes a value for systemd and for sh, but only if needed.
pub(super) fn quote_value(value: &str) -> String {
    if is_plain(value) {
        return value.to_owned();
    }

    let mut escaped = String::new();
    for letter in value.chars() {
        if ESCAPED.contains(&letter) {
            escaped.push('\\');
        }
        escaped.push(letter);
    }
    format!("\"{escaped}\"")
}

/// A line without its line end, and without a byte order mark.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TextLine<'t> {
    pub(crate) text: &'t str,
    pub(crate) start: usize,
    /// The start of the next line.
    pub(crate) next: usize,
}

impl TextLine<'_> {
    pub(crate) fn end(&self) -> usize {
        self.start + self.text.len()
    }
}

pub(crate) fn split_lines(text: &str) -> Vec<TextLine<'_>> {
    let body = text.strip_prefix(BOM).unwrap_or(text);
    let mut next = text.len() - body.len();
    let lines = body.split_inclusive('\n').map(|line| {
        let start = next;
        next += line.len();
        TextLine { text: line.trim_end_matches(['\r', '\n']), start, next }
    });
    lines.collect()
}

pub(crate) fn slice(text: &str, range: Range<usize>) -> &str {
    text.get(range).unwrap_or_default()
}

/// Inserts lines at the start of a line or at the end of the text, with the line ends that the text has.
pub(crate) fn insert_lines(text: &str, at: usize, lines: &str) -> Splice {
    let before = slice(text, 0..at).trim_start_matches(BOM);
    let mut inserted = String::new();
    if !before.is_empty() && !before.ends_with('\n') {
        inserted.push('\n');
    }
    // The line before must not continue in the new one.
    if before.trim_end_matches('\n').trim_end_matches('\r').ends_with('\\') {
        inserted.push('\n');
    }

    inserted += &lines.replace("\r\n", "\n");
    inserted.push('\n');
    let has_crlf = text.split_once('\n').is_some_and(|(first, _)| first.ends_with('\r'));
    Splice { range: at..at, text: if has_crlf { inserted.replace('\n', "\r\n") } else { inserted } }
}

pub(super) fn append_line(text: &str, line: &str) -> Splice {
    insert_lines(text, text.len(), line)
}

/// Returns the number of bytes before a position in its line.
pub(crate) fn measure_column(text: &str, at: usize) -> usize {
    slice(text, 0..at).rsplit(['\n', BOM]).next().unwrap_or_default().len()
}

/// Returns the whole lines of a range, with the last line end.
pub(crate) fn widen_to_lines(text: &str, range: Range<usize>) -> Range<usize> {
    let end = slice(text, range.end..text.len()).find('\n').map_or(text.len(), |at| range.end + at + 1);
    range.start - measure_column(text, range.start)..end
}
