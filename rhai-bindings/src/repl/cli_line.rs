//! The words of a CLI command at the prompt, such as `member list`: quotes, JSON and `$variables`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use etcdsh_core::catalogue::{CATALOGUE, find_entry};
use etcdsh_core::error::find_similar_name;
use etcdsh_core::units::printable_text;
use rhai::{Array, Blob, Dynamic, Map, Scope};

use crate::commands::{OPTIONS_COMMAND, PROGRAM};
use crate::script::predefined::CutResult;
use crate::script::variables::list_visible_variables;

/// Commands of the binary that work at the prompt, besides the operations.
pub(super) const SCRIPT_COMMANDS: &[&str] = &["run", "check", "test"];

/// Returns the CLI command in a line. A line that could use a function or variable of that name is Rhai.
pub(crate) fn find_command<'l>(line: &'l str, scope: &Scope<'_>) -> Option<&'l str> {
    let line = line.trim_start();
    // Commands in texts begin with `etcdsh`, and those of Nushell with `etcd`.
    let stripped = [PROGRAM, "etcd"].iter().find_map(|program| line.strip_prefix(program)?.strip_prefix(' '));
    let command = stripped.unwrap_or(line).trim_start();
    let word_end = command.find(|c: char| c.is_whitespace() || "|>".contains(c)).unwrap_or(command.len());
    let (word, rest) = command.split_at(word_end);
    let rest = rest.trim_start();

    let is_operation = CATALOGUE.iter().any(|entry| entry.spec.name.split(' ').next() == Some(word));
    let is_other_command = if rest.is_empty() { word == OPTIONS_COMMAND } else { SCRIPT_COMMANDS.contains(&word) };
    if !is_operation && !is_other_command {
        return None;
    }

    let is_method = rest.strip_prefix('.').is_some_and(|method| split_name(method).1.starts_with('('));
    // In Rhai, a variable is followed by an operator.
    let has_argument = rest.starts_with("--") || !matches!(split_name(rest).0, "" | "in");
    let is_variable = scope.contains(word) && stripped.is_none() && !has_argument;
    let fits_rhai_import =
        rest.is_empty() || rest.starts_with(['"', '`']) || rest.contains(" as ") || rest.ends_with(';');
    let is_statement = word == "import" && stripped.is_none() && fits_rhai_import;
    let is_rhai = is_variable || is_statement || is_method || rest.starts_with(['=', '(', '[', ';']);

    if is_rhai { None } else { Some(command) }
}

/// Splits the name of a variable from the start of a text. It is empty if there is none.
pub(super) fn split_name(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len());
    text.split_at(if text.starts_with(|c: char| c.is_ascii_digit()) { 0 } else { end })
}

/// A word without its quotes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct CliWord {
    /// Position in the line.
    pub(super) start: usize,
    pub(super) bytes: Vec<u8>,
    /// True if its first character comes from a variable.
    pub(super) is_data: bool,
}

/// The end of the words of a line.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum WordsEnd {
    /// The line ends after a space or a comment.
    Space,
    /// The line ends with its last word.
    Word,
    /// `|` or `>` is at this position.
    Operator(usize),
    /// A further line can complete the last word.
    Unfinished(&'static str),
    Invalid(String),
}

/// Splits a line as a shell does, except that an object or array in JSON is one word and keeps its quotes. Without a
/// scope, variables stay as they are written.
pub(super) fn scan_words(line: &str, scope: Option<&Scope<'_>>) -> (Vec<CliWord>, WordsEnd) {
    let mut scanner = WordScanner { rest: line, scope, word: CliWord::default() };
    let mut words = Vec::new();
    loop {
        scanner.skip_space();
        let start = line.len() - scanner.rest.len();
        match scanner.rest.chars().next() {
            None => return (words, WordsEnd::Space),
            Some('|' | '>') => return (words, WordsEnd::Operator(start)),
            Some('\\') if scanner.rest.len() == 1 => return (words, WordsEnd::Unfinished(OPEN_ESCAPE)),
            Some(_) => {}
        }

        scanner.word.start = start;
        let scanned = scanner.read_word(&words);
        words.push(std::mem::take(&mut scanner.word));
        match scanned {
            Err(end) => return (words, end),
            Ok(()) if scanner.rest.is_empty() => return (words, WordsEnd::Word),
            Ok(()) => {}
        }
    }
}

/// Returns the words of a whole command, with the values of its variables.
///
/// # Errors
/// A quote is open, or a variable cannot be used.
pub(super) fn expand_words(line: &str, scope: &Scope<'_>) -> Result<Vec<OsString>, String> {
    let words = match scan_words(line, Some(scope)) {
        (words, WordsEnd::Space | WordsEnd::Word) => words,
        (_, WordsEnd::Operator(_)) => {
            return Err("| and > cannot be used here; quote them to use them literally".into());
        }
        (_, WordsEnd::Unfinished(problem)) => return Err(problem.to_owned()),
        (_, WordsEnd::Invalid(problem)) => return Err(problem),
    };

    // A variable may hold a key of the cluster, which must not become an option.
    let mut options = words.iter().take_while(|word| word.is_data || word.bytes != b"--");
    if options.any(|word| word.is_data && word.bytes.starts_with(b"-")) {
        return Err(
            "the value of a variable begins with - and looks like an option; put -- before it, or use --option=$name"
                .into(),
        );
    }

    Ok(words.into_iter().map(|word| OsString::from_vec(word.bytes)).collect())
}

const OPEN_QUOTE: WordsEnd = WordsEnd::Unfinished("a closing quotation mark is missing");
const OPEN_ESCAPE: &str = "the line ends with a backslash";
const BAD_JSON: &str = "an argument looks like JSON but is not valid JSON; correct it, or put it in single quotes to keep its double quotes";

struct WordScanner<'l, 's> {
    rest: &'l str,
    scope: Option<&'l Scope<'s>>,
    word: CliWord,
}

impl WordScanner<'_, '_> {
    fn skip_space(&mut self) {
        loop {
            self.rest = self.rest.trim_start_matches([' ', '\t', '\n']);
            if self.rest.starts_with('#') {
                self.rest = self.rest.trim_start_matches(|c| c != '\n');
            } else if !self.skip_text("\\\n") {
                return;
            }
        }
    }

    fn skip_text(&mut self, text: &str) -> bool {
        let Some(rest) = self.rest.strip_prefix(text) else { return false };
        self.rest = rest;
        true
    }

    fn take_char(&mut self) -> Option<char> {
        let mut characters = self.rest.chars();
        let first = characters.next();
        self.rest = characters.as_str();
        first
    }

    fn push_char(&mut self, character: char) {
        self.word.bytes.extend(character.encode_utf8(&mut [0; 4]).as_bytes());
    }

    fn read_word(&mut self, before: &[CliWord]) -> Result<(), WordsEnd> {
        if self.read_json()? {
            return Ok(());
        }

        while !self.is_at_word_end(before) {
            match self.take_char() {
                None => break,
                Some('\\') => match self.take_char().ok_or(WordsEnd::Unfinished(OPEN_ESCAPE))? {
                    '\n' => {}
                    escaped => self.push_char(escaped),
                },
                Some('\'') => self.read_single_quoted()?,
                Some('"') => self.read_double_quoted()?,
                Some('$') if self.skip_text("'") => self.read_escaped_bytes()?,
                Some('$') => self.read_variable()?,
                Some(character) => self.push_char(character),
            }
        }
        Ok(())
    }

    fn is_at_word_end(&self, before: &[CliWord]) -> bool {
        // `health|jq` is a pipe, but the value in `put a b|c` is text.
        if self.rest.starts_with(['|', '>']) {
            return self.ends_operation(before);
        }
        self.rest.starts_with([' ', '\t', '\n'])
    }

    /// Reports whether the words so far are exactly the name of an operation.
    fn ends_operation(&self, before: &[CliWord]) -> bool {
        let words: Vec<_> =
            before.iter().chain([&self.word]).map(|word| String::from_utf8_lossy(&word.bytes)).collect();
        find_entry(&words.join(" ")).is_some()
    }

    /// Reads an object or array in JSON as one word. Returns false, and reads nothing, if the word is not meant as JSON.
    fn read_json(&mut self) -> Result<bool, WordsEnd> {
        if !self.rest.starts_with(['{', '[']) {
            return Ok(false);
        }

        let mut values = serde_json::Deserializer::from_str(self.rest).into_iter::<serde::de::IgnoredAny>();
        let first_word = self.rest.split_whitespace().next().unwrap_or_default();
        let is_lone_bracket = first_word.len() == 1;
        let has_quotes = self.rest.contains('"');

        match (values.next(), self.rest.split_at(values.byte_offset())) {
            (Some(Ok(_)), (json, after)) if after.chars().next().is_none_or(char::is_whitespace) => {
                self.word.bytes = json.into();
                self.rest = after;
                return Ok(true);
            }
            (Some(Err(error)), _) if error.is_eof() && (is_lone_bracket || has_quotes) => {
                return Err(WordsEnd::Unfinished(BAD_JSON));
            }
            _ => {}
        }

        // As an ordinary word, it would silently lose its quotes.
        let looks_like_json = if is_lone_bracket { has_quotes } else { first_word.contains('"') };
        if looks_like_json { Err(WordsEnd::Invalid(BAD_JSON.to_owned())) } else { Ok(false) }
    }

    fn read_single_quoted(&mut self) -> Result<(), WordsEnd> {
        loop {
            match self.take_char().ok_or(OPEN_QUOTE)? {
                '\'' => return Ok(()),
                character => self.push_char(character),
            }
        }
    }

    fn read_double_quoted(&mut self) -> Result<(), WordsEnd> {
        loop {
            match self.take_char().ok_or(OPEN_QUOTE)? {
                '"' => return Ok(()),
                '$' => self.read_variable()?,
                '\\' if self.rest.starts_with(['$', '`', '"', '\\', '\n']) => match self.take_char() {
                    Some('\n') | None => {}
                    Some(escaped) => self.push_char(escaped),
                },
                character => self.push_char(character),
            }
        }
    }

    /// Reads the rest of `$'…'`, in which `\xff` is a byte.
    fn read_escaped_bytes(&mut self) -> Result<(), WordsEnd> {
        loop {
            match self.take_char().ok_or(OPEN_QUOTE)? {
                '\'' => return Ok(()),
                '\\' => match self.take_char().ok_or(OPEN_QUOTE)? {
                    'n' => self.push_char('\n'),
                    'r' => self.push_char('\r'),
                    't' => self.push_char('\t'),
                    escaped @ ('\\' | '\'' | '"') => self.push_char(escaped),
                    other => {
                        let (digits, rest) = self.rest.split_at_checked(2).ok_or(OPEN_QUOTE)?;
                        let ('x', Ok(byte)) = (other, u8::from_str_radix(digits, 16)) else {
                            let problem = r"$'…' supports only the escapes \n, \r, \t, and bytes such as \xff";
                            return Err(WordsEnd::Invalid(problem.to_owned()));
                        };
                        self.word.bytes.push(byte);
                        self.rest = rest;
                    }
                },
                character => self.push_char(character),
            }
        }
    }

    /// Reads what follows a `$`: `name`, `name[0].field` or `{name}`. Before anything else, `$` is text.
    fn read_variable(&mut self) -> Result<(), WordsEnd> {
        let inner = self.rest.strip_prefix('{');
        let (name, path) = split_name(inner.unwrap_or(self.rest));
        let scope = match self.scope {
            Some(scope) if !name.is_empty() => scope,
            _ => {
                self.push_char('$');
                return Ok(());
            }
        };

        let value = scope.get(name).ok_or_else(|| WordsEnd::Invalid(describe_unknown(name, scope)))?;
        if value.is::<CutResult>() {
            return Err(WordsEnd::Invalid(CutResult.to_string()));
        }
        let (value, rest) = follow_path(value.flatten_clone(), path).map_err(WordsEnd::Invalid)?;
        self.rest = match inner {
            Some(_) => rest.strip_prefix('}').ok_or_else(|| {
                WordsEnd::Invalid(
                    "${…} accepts only a variable and its fields; compute other values with `let` first".to_owned(),
                )
            })?,
            None => rest,
        };

        self.word.is_data |= self.word.bytes.is_empty();
        self.word.bytes.extend(to_word(name, &value).map_err(WordsEnd::Invalid)?);
        Ok(())
    }
}

fn describe_unknown(name: &str, scope: &Scope<'_>) -> String {
    let names: Vec<_> = list_visible_variables(scope).map(|(name, ..)| name).collect();
    let near = find_similar_name(name, &names).map(|near| format!("did you mean ${near}? ")).unwrap_or_default();
    format!("there is no variable named {name}\n  = help: {near}for a literal $, put the argument in single quotes")
}

/// Follows map fields and array indices. After other values, as in `$name.db`, they are literal text.
fn follow_path(mut value: Dynamic, mut path: &str) -> Result<(Dynamic, &str), String> {
    loop {
        if value.is_map()
            && let Some((field, rest)) = path.strip_prefix('.').map(split_name)
        {
            value = value.cast::<Map>().remove(field).ok_or_else(|| format!("the variable has no field {field}"))?;
            path = rest;
        } else if value.is_array()
            && let Some(inner) = path.strip_prefix('[')
            && let Some((index, rest)) = inner.split_once(']')
        {
            let item = index.parse().ok().and_then(|index| value.cast::<Array>().into_iter().nth(index));
            value = item.ok_or_else(|| format!("the variable has no item [{index}]"))?;
            path = rest;
        } else {
            return Ok((value, path));
        }
    }
}

/// Returns a value as a word. An array is joined by commas, as options take a list.
///
/// # Errors
/// The value has no such form.
pub(super) fn to_word(name: &str, value: &Dynamic) -> Result<Vec<u8>, String> {
    if let Some(bytes) = value.read_lock::<Blob>() {
        return Ok(bytes.clone());
    }
    if let Some(items) = value.read_lock::<Array>().filter(|items| !items.is_empty()) {
        return Ok(items.iter().map(|item| to_word(name, item)).collect::<Result<Vec<_>, _>>()?.join(&b','));
    }
    if value.is_string() || value.is_int() || value.is_float() || value.is_bool() || value.is_char() {
        return Ok(value.to_string().into_bytes());
    }

    if value.is_unit() || value.is_array() {
        return Err(format!("${name} has no value"));
    }
    Err(format!("${name} is not a string or a number; choose a field, as in $m.name or $ans[0].name"))
}

/// Writes bytes as one word, to which more can be appended.
pub(super) fn quote_word(bytes: &[u8]) -> String {
    let mut word = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            let text = character.to_string();
            if character.is_control() || printable_text(text.as_bytes()).is_none() {
                word.push_str(&format!("$'{}'", text.as_bytes().escape_ascii()));
            } else if character.is_ascii() && !character.is_alphanumeric() && !"/-_.:@+,=%".contains(character) {
                word.extend(['\\', character]);
            } else {
                word.push(character);
            }
        }

        if !chunk.invalid().is_empty() {
            word.push_str(&format!("$'{}'", chunk.invalid().escape_ascii()));
        }
    }
    word
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    fn example_scope() -> Scope<'static> {
        let mut scope = Scope::new();
        let script = r#"let m = "a2"; let odd = "a 'b' | $m"; let dash = "--prefix"; let none = (); let usage = 1;
            let rows = [#{ name: "a1" }]; let names = ["a1", "a2"]; let member = "a1";"#;
        rhai::Engine::new().run_with_scope(&mut scope, script).unwrap();
        scope
    }

    #[rstest]
    #[case(r#"put /x {"host":"10.0.0.5"}"#, Ok(r#"put¦/x¦{"host":"10.0.0.5"}"#))]
    #[case(r#"put 'a b' [{"a": "it's"}, 1] --dry-run"#, Ok(r#"put¦a b¦[{"a": "it's"}, 1]¦--dry-run"#))]
    #[case(r#"put a 'x {"b":1} y' {name}"#, Ok(r#"put¦a¦x {"b":1} y¦{name}"#))]
    #[case(r#"put a {"b":1"#, Err("JSON"))]
    #[case(r#"put a { "b": x }"#, Err("JSON"))]
    #[case("put a <b>c|d</b> # e", Ok("put¦a¦<b>c|d</b>"))]
    #[case("put a \\\n  'b\nc' \"\"", Ok("put¦a¦b\nc¦"))]
    #[case("can restart $m", Ok("can¦restart¦a2"))]
    #[case(r#"put /${m}x/$m.db "$odd" $odd"#, Ok("put¦/a2x/a2.db¦a 'b' | $m¦a 'b' | $m"))]
    #[case(r#"put '$m' \$m "\$m" $5 a$ {"a":"$m"}"#, Ok(r#"put¦$m¦$m¦$m¦$5¦a$¦{"a":"$m"}"#))]
    #[case("x $rows[0].name --members $names $usage", Ok("x¦a1¦--members¦a1,a2¦1"))]
    #[case("delete --prefix /a/$nothing", Err("no variable named nothing"))]
    #[case("delete --prefix /a/$none", Err("no value"))]
    #[case("get $rows", Err("choose a field"))]
    #[case("get $rows[1].name", Err("no item"))]
    #[case("get $rows[0].nme", Err("no field"))]
    #[case("delete $dash /a", Err("like an option"))]
    #[case("get --x=$dash -- $dash", Ok("get¦--x=--prefix¦--¦--prefix"))]
    fn words_are_split_and_expanded(#[case] line: &str, #[case] expected: Result<&str, &str>) {
        let words = expand_words(line, &example_scope()).map(|words| words.join("¦".as_ref()).into_string().unwrap());
        match expected {
            Ok(expected) => assert_eq!(words.as_deref(), Ok(expected)),
            Err(part) => assert!(words.as_ref().is_err_and(|problem| problem.contains(part)), "{words:?}"),
        }
    }

    #[test]
    fn quoted_keys_are_read_back_and_are_safe_to_print() {
        let keys: [&[u8]; 6] =
            [b"a b'\"\\$m", b"|>#", b"{\"a\":1}", b"\x1b[2J\n\t\0", b"\xff\xc3", "é\u{a0}\u{202e}x".as_bytes()];
        for key in keys {
            let word = quote_word(key);
            assert!(printable_text(word.as_bytes()).is_some() && !word.contains('\n'), "{word:?}");
            assert_eq!(expand_words(&word, &example_scope()), Ok(vec![OsString::from_vec(key.to_vec())]), "{word}");
        }
    }

    #[rstest]
    #[case("health", Some("health"))]
    #[case(" member replace infra2 --dry-run", Some("member replace infra2 --dry-run"))]
    #[case("etcdsh member list", Some("member list"))]
    #[case("etcd keys --prefix /a", Some("keys --prefix /a"))]
    #[case("get /a", Some("get /a"))]
    #[case("get .hidden", Some("get .hidden"))]
    #[case("run ./a.rhai", Some("run ./a.rhai"))]
    #[case("usage --prefix /a", Some("usage --prefix /a"))]
    #[case("etcdsh usage", Some("usage"))]
    #[case("run ([\"ls\"])", None)]
    #[case("keys = 5", None)]
    #[case("keys.len()", None)]
    #[case("health()", None)]
    #[case("usage", None)]
    #[case("usage > 5", None)]
    #[case("member in names", None)]
    #[case("etcd.health()", None)]
    #[case("etcd", None)]
    #[case("let a = 1", None)]
    #[case("print(1)", None)]
    fn cli_commands_are_distinguished_from_rhai(#[case] line: &str, #[case] expected: Option<&str>) {
        assert_eq!(find_command(line, &example_scope()), expected);
    }
}
