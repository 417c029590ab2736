//! The rows that `keys` returns, as the input of a change: from a value, or from a file in JSON or JSON Lines.

use std::io::{self, BufReader, Read};
use std::path::PathBuf;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{self, DeserializeSeed, IgnoredAny, IntoDeserializer, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value as Json;

use crate::args::{Kind, Typed};
use crate::error::{Error, ErrorInfo, Result, SendState};
use crate::text_file::open_text;
use crate::units::KeyBytes;

/// A key of the input.
#[derive(Debug, Clone)]
pub struct KeyRow {
    pub key: KeyBytes,
    pub value: Option<KeyBytes>,
    pub has_lease: bool,
    pub mod_revision: Option<i64>,
    /// True if it may also be an item from the list in etcdctl's output, whose key and value are in base64.
    pub is_ambiguous: bool,
}

/// The rows in one object: a row of `keys`, or all those in the output of `etcdctl get -w json`.
#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "RowFields")]
pub struct RowGroup(Vec<KeyRow>);

/// The fields of such an object. Others are ignored.
#[derive(Deserialize)]
#[serde(expecting = "a row with the field key")]
struct RowFields {
    key: Option<KeyBytes>,
    value: Option<KeyBytes>,
    mod_revision: Option<i64>,
    create_revision: Option<IgnoredAny>,
    version: Option<IgnoredAny>,
    /// etcdctl has no such field.
    size: Option<IgnoredAny>,
    /// `keys` writes a string or null, and etcdctl a number or nothing.
    #[serde(default = "omitted_lease")]
    lease: Json,
    header: Option<IgnoredAny>,
    kvs: Option<Vec<RowFields>>,
}

fn omitted_lease() -> Json {
    0.into()
}

impl RowFields {
    fn into_row(self) -> Result<KeyRow, &'static str> {
        let key = self.key.ok_or("has a row without the field key")?;
        let has_counters = self.create_revision.is_some() && self.mod_revision.is_some() && self.version.is_some();
        let is_ambiguous = has_counters && self.size.is_none() && self.lease.is_number() && decode_base64(&key).is_ok();
        let has_lease = !self.lease.is_null() && self.lease != 0;
        Ok(KeyRow { key, value: self.value, has_lease, mod_revision: self.mod_revision, is_ambiguous })
    }
}

fn decode_base64(text: &KeyBytes) -> Result<KeyBytes, &'static str> {
    STANDARD.decode(&text.0).map(KeyBytes).map_err(|_| "has a key or value in kvs that is not base64")
}

impl TryFrom<RowFields> for RowGroup {
    type Error = &'static str;

    fn try_from(fields: RowFields) -> Result<Self, Self::Error> {
        if fields.key.is_some() && fields.kvs.is_some() {
            return Err("has a row with both the fields key and kvs");
        }
        let is_from_etcdctl = fields.key.is_none() && (fields.header.is_some() || fields.kvs.is_some());
        if !is_from_etcdctl {
            return Ok(RowGroup(vec![fields.into_row()?]));
        }

        let items = fields.kvs.unwrap_or_default();
        let has_values = items.iter().any(|item| item.value.is_some());
        decode_items(items, has_values)
    }
}

/// Decodes items of etcdctl's list. It omits an empty value, and with `--keys-only` all values.
fn decode_items(items: Vec<RowFields>, has_values: bool) -> Result<RowGroup, &'static str> {
    let mut rows = Vec::new();
    for item in items {
        let row = item.into_row()?;
        let decoded = decode_base64(&row.value.unwrap_or_default())?;
        let value = if has_values { Some(decoded) } else { None };
        rows.push(KeyRow { key: decode_base64(&row.key)?, value, is_ambiguous: false, ..row });
    }
    Ok(RowGroup(rows))
}

impl Typed for RowGroup {
    const KIND: Kind = Kind::Map;
}

/// A file with rows. A script can pass the rows themselves in its place.
#[derive(Debug, Clone)]
pub enum RowInput {
    File(PathBuf),
    Rows(Vec<RowGroup>),
}

impl Typed for RowInput {
    const KIND: Kind = Kind::Path;
}

impl<'de> Deserialize<'de> for RowInput {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct InputVisitor;
        impl<'de> Visitor<'de> for InputVisitor {
            type Value = RowInput;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a path or a list of rows")
            }

            fn visit_str<E>(self, path: &str) -> Result<RowInput, E> {
                Ok(RowInput::File(path.into()))
            }

            fn visit_seq<A: SeqAccess<'de>>(self, rows: A) -> Result<RowInput, A::Error> {
                Vec::deserialize(SeqAccessDeserializer::new(rows)).map(RowInput::Rows)
            }
        }

        deserializer.deserialize_any(InputVisitor)
    }
}

impl RowInput {
    /// Passes on each row. A file is not held in memory, unless it is in UTF-16, or etcdctl's without values.
    ///
    /// # Errors
    /// The file cannot be read or has something else than rows, or `accept` failed.
    pub fn read_rows(self, accept: &mut dyn FnMut(KeyRow) -> Result<()>) -> Result<()> {
        let path = match self {
            RowInput::Rows(rows) => return rows.into_iter().flat_map(|group| group.0).try_for_each(accept),
            RowInput::File(path) => path,
        };

        let text = open_text(&path).map_err(|source| RowsUnreadable::File { path: path.clone(), source })?;
        let mut json = serde_json::Deserializer::from_reader(BufReader::new(RowLimit::new(text)));
        while json.end().is_err() {
            let mut failure = None;
            let mut accept_group = |group: RowGroup| {
                failure = group.0.into_iter().try_for_each(&mut *accept).err();
                failure.is_none()
            };
            let Err(error) = json.deserialize_any(RowsVisitor(&mut accept_group)) else { continue };

            if let Some(failure) = failure {
                return Err(failure);
            }
            if error.is_io() {
                return Err(RowsUnreadable::Stream { path, line: error.line(), source: error.into() }.into());
            }
            let problem = describe_json_error(&error);
            return Err(Error::from(RowsUnreadable::Content { path, line: error.line(), problem }));
        }
        Ok(())
    }
}

/// This fits a value of 10 MiB, the most that etcd recommends, even as an array of bytes.
const MAX_ROW_MIB: usize = 64;

/// Fails once a row is too long, because the parser would keep it in memory. Rows need not be on lines of their own, so
/// a row ends at a closing brace outside a string.
struct RowLimit<R> {
    input: R,
    length: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl<R> RowLimit<R> {
    fn new(input: R) -> Self {
        RowLimit { input, length: 0, is_in_string: false, is_escaped: false }
    }
}

impl<R: Read> Read for RowLimit<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.length > MAX_ROW_MIB << 20 {
            return Err(io::Error::other(format!("a row is longer than {MAX_ROW_MIB} MiB")));
        }

        let count = self.input.read(buffer)?;
        for byte in buffer.iter().take(count) {
            self.length += 1;
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' => self.is_escaped = true,
                b'"' => self.is_in_string = !self.is_in_string,
                b'}' if !self.is_in_string => self.length = 0,
                _ => {}
            }
        }
        Ok(count)
    }
}

/// Replaces the parser's own message, which may quote a value.
fn describe_json_error(error: &serde_json::Error) -> &'static str {
    match error.classify() {
        serde_json::error::Category::Eof => "it ends in the middle of a row",
        serde_json::error::Category::Data => {
            "each row needs a key, and keys and values must be strings or arrays of bytes, or base64 in kvs"
        }
        _ => "it is not JSON; if it is in another encoding, save it as UTF-8",
    }
}

/// Reads one row, or an array of rows, until the function returns false.
struct RowsVisitor<'v>(&'v mut dyn FnMut(RowGroup) -> bool);

impl RowsVisitor<'_> {
    /// The error only stops the parser; the function keeps the reason.
    fn pass_on<E: de::Error>(&mut self, group: RowGroup) -> Result<(), E> {
        if self.0(group) { Ok(()) } else { Err(E::custom("")) }
    }
}

impl<'de> Visitor<'de> for RowsVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("rows")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, row: A) -> Result<(), A::Error> {
        let fields = StreamedFields { fields: row, accept: self.0, is_at_list: false };
        let group = RowGroup::deserialize(MapAccessDeserializer::new(fields))?;
        self.pass_on(group)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut rows: A) -> Result<(), A::Error> {
        while let Some(row) = rows.next_element()? {
            self.pass_on::<A::Error>(row)?;
        }
        Ok(())
    }
}

/// The fields of an object. The items of etcdctl's list `kvs` are passed on while they are read, and it appears empty.
struct StreamedFields<'v, A> {
    fields: A,
    accept: &'v mut dyn FnMut(RowGroup) -> bool,
    is_at_list: bool,
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for StreamedFields<'_, A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        let Some(name) = self.fields.next_key::<String>()? else { return Ok(None) };
        self.is_at_list = name == "kvs";
        seed.deserialize(name.into_deserializer()).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        if !self.is_at_list {
            return self.fields.next_value_seed(seed);
        }

        self.fields.next_value_seed(ItemsVisitor(RowsVisitor(self.accept)))?;
        seed.deserialize(Json::Array(Vec::new())).map_err(de::Error::custom)
    }
}

struct ItemsVisitor<'v>(RowsVisitor<'v>);

impl<'de> DeserializeSeed<'de> for ItemsVisitor<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, list: D) -> Result<(), D::Error> {
        list.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for ItemsVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a list of keys")
    }

    /// Items wait for the first value, which shows that theirs are empty and not left out.
    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<(), A::Error> {
        let mut waiting = Vec::new();
        let mut has_values = false;
        while let Some(item) = items.next_element::<RowFields>()? {
            has_values |= item.value.is_some();
            waiting.push(item);
            if has_values {
                let group = decode_items(std::mem::take(&mut waiting), true).map_err(de::Error::custom)?;
                self.0.pass_on::<A::Error>(group)?;
            }
        }
        self.0.pass_on(decode_items(waiting, false).map_err(de::Error::custom)?)
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "file_unreadable", sent = SendState::Never)]
enum RowsUnreadable {
    #[error("cannot read the rows from {}", path.display())]
    #[help("check the path and its permissions")]
    File { path: PathBuf, source: io::Error },
    #[error("cannot read the rows from {}, at line {line}", path.display())]
    #[help("pass the output of `keys` with -o jsonl or -o json")]
    Stream { path: PathBuf, line: usize, source: io::Error },
    #[error("cannot read the rows from {}, at line {line}: {problem}", path.display())]
    #[help("pass the output of `keys` with -o jsonl or -o json, or that of etcdctl get with -w json")]
    Content { path: PathBuf, line: usize, problem: &'static str },
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn read(bytes: &[u8]) -> Result<Vec<Vec<u8>>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut keys = Vec::new();
        std::fs::write(file.path(), bytes).unwrap();
        let done = RowInput::File(file.path().to_owned()).read_rows(&mut |row| {
            keys.push(row.key.0);
            Ok(())
        });
        done.map(|()| keys).map_err(|error| error.to_string())
    }

    #[rstest]
    #[case("{\"key\":\"a\"}\n{\"key\":[98],\"size\":1}\n")]
    #[case("\u{feff}\r\n{\"key\":\"a\"}\r\n\r\n{\"key\":\"b\"}")]
    #[case("[\n {\"key\":\"a\"},\n {\"key\":\"b\"}\n]\n")]
    #[case(r#"{"header":{},"kvs":[{"key":"YQ==","value":"YQ=="},{"key":"Yg=="}],"count":2} {"header":{}}"#)]
    fn rows_are_read_however_they_were_saved(#[case] text: &str) {
        let marked = format!("\u{feff}{}", text.trim_start_matches('\u{feff}'));
        let utf16: Vec<_> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!([read(text.as_bytes()), read(&utf16)], [(); 2].map(|()| Ok(vec![b"a".to_vec(), b"b".to_vec()])));
    }

    #[rstest]
    #[case(r#""key":"YQ==","create_revision":2,"mod_revision":2,"version":1"#, true)]
    #[case(r#""key":"YQ==","create_revision":2,"mod_revision":2,"version":1,"lease":7"#, true)]
    #[case(r#""key":"YQ==","create_revision":2,"mod_revision":2,"version":1,"lease":null"#, false)]
    #[case(r#""key":"YQ==","create_revision":2,"mod_revision":2,"version":1,"size":4"#, false)]
    #[case(r#""key":"/a","create_revision":2,"mod_revision":2,"version":1"#, false)]
    #[case(r#""key":"YQ==","value":"YQ==","mod_revision":2"#, false)]
    fn only_the_fields_of_etcdctl_are_ambiguous(#[case] fields: &str, #[case] expected: bool) {
        let group: RowGroup = serde_json::from_str(&format!("{{{fields}}}")).unwrap();
        assert_eq!(group.0[0].is_ambiguous, expected);
        assert_ne!(group.0[0].key.0, b"a");
    }

    #[test]
    fn items_of_etcdctl_are_passed_on_before_their_list_ends() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let cut = r#"{"header":{},"kvs":[{"key":"YQ=="},{"key":"Yg==","value":"Yw=="},{"key":"Yw=="},"#;
        std::fs::write(file.path(), cut).unwrap();

        let mut values = Vec::new();
        let done = RowInput::File(file.path().to_owned()).read_rows(&mut |row| {
            values.push(row.value.unwrap().0);
            Ok(())
        });

        assert!(done.is_err());
        assert_eq!(values, [&b""[..], b"c", b""]);
    }

    #[rstest]
    #[case::between_rows(r#"{"key":"\\"}"#, true)]
    #[case::in_a_string(r#"{"key":"\"}"#, false)]
    fn only_the_end_of_a_row_resets_the_limit(#[case] text: &str, #[case] fits: bool) {
        let mut input = RowLimit { length: MAX_ROW_MIB << 20, ..RowLimit::new(text.as_bytes()) };
        assert_eq!(io::copy(&mut input, &mut io::sink()).is_ok(), fits);
    }

    #[rstest]
    #[case("{\"key\":\"a\"}\n{\"key\":", "line 2: it ends")]
    #[case("{\"key\":\"a\",\"value\":7}", "must be strings")]
    #[case(r#"{"key":"a","kvs":[{"key":"YQ=="}]}"#, "each row needs a key")]
    #[case("key,value\n", "not JSON")]
    #[case("{\0\"\0k\0", "save it as UTF-8")]
    fn other_content_is_refused(#[case] text: &str, #[case] words: &str) {
        assert!(read(text.as_bytes()).unwrap_err().contains(words));
    }
}
