//! The rows that `keys` returns, as the input of a change: from a value, or from a file in JSON or JSON Lines.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor};
use std::path::{Path, PathBuf};

use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{self, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::args::{Kind, Typed};
use crate::error::{Error, ErrorInfo, Result, SendState};
use crate::text_file::read_text;
use crate::units::KeyBytes;

/// A row of `keys`. Other columns are ignored.
#[derive(Debug, Clone, Deserialize)]
#[serde(expecting = "a row with the field key")]
pub struct KeyRow {
    pub key: KeyBytes,
    #[serde(default)]
    pub value: Option<KeyBytes>,
    #[serde(default)]
    pub lease: Option<IgnoredAny>,
    #[serde(default)]
    pub mod_revision: Option<i64>,
}

impl Typed for KeyRow {
    const KIND: Kind = Kind::Map;
}

/// A file with rows. A script can pass the rows themselves in its place.
#[derive(Debug, Clone)]
pub enum RowInput {
    File(PathBuf),
    Rows(Vec<KeyRow>),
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
    /// Passes on each row. A file in UTF-8 is not held in memory.
    ///
    /// # Errors
    /// The file cannot be read or has something else than rows, or `accept` failed.
    pub fn read_rows(self, accept: &mut dyn FnMut(KeyRow) -> Result<()>) -> Result<()> {
        let path = match self {
            RowInput::Rows(rows) => return rows.into_iter().try_for_each(accept),
            RowInput::File(path) => path,
        };
        let text = open_text(&path).map_err(|source| RowsUnreadable::File { path: path.clone(), source })?;
        let (mut json, mut failure) = (serde_json::Deserializer::from_reader(text), None);
        while json.end().is_err() {
            let mut keep_failure = |row| accept(row).map_err(|error| failure = Some(error)).is_ok();
            if let Err(error) = json.deserialize_any(RowsVisitor(&mut keep_failure)) {
                // The parser's message may quote a value.
                let problem = match error.classify() {
                    serde_json::error::Category::Eof => "it ends in the middle of a row",
                    serde_json::error::Category::Data => {
                        "each row needs a key, and keys and values must be strings or arrays of bytes"
                    }
                    _ => "it is not JSON",
                };
                return Err(failure
                    .unwrap_or_else(|| Error::from(RowsUnreadable::Content { path, line: error.line(), problem })));
            }
        }
        Ok(())
    }
}

fn open_text(path: &Path) -> io::Result<BufReader<Box<dyn io::Read>>> {
    let mut file = BufReader::new(File::open(path)?);
    let text: Box<dyn io::Read> = match file.fill_buf()? {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, _, ..] | [_, 0, ..] => Box::new(Cursor::new(read_text(path)?)),
        start => {
            let mark = if start.starts_with(b"\xef\xbb\xbf") { 3 } else { 0 };
            file.consume(mark);
            Box::new(file)
        }
    };
    Ok(BufReader::new(text))
}

/// Reads one row, or an array of rows, until the function returns false.
struct RowsVisitor<'v>(&'v mut dyn FnMut(KeyRow) -> bool);

impl<'de> Visitor<'de> for RowsVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("rows")
    }

    fn visit_map<A: MapAccess<'de>>(self, row: A) -> Result<(), A::Error> {
        self.0(KeyRow::deserialize(MapAccessDeserializer::new(row))?).then_some(()).ok_or_else(|| de::Error::custom(""))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut rows: A) -> Result<(), A::Error> {
        while let Some(row) = rows.next_element()? {
            self.0(row).then_some(()).ok_or_else(|| de::Error::custom(""))?;
        }
        Ok(())
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "file_unreadable", sent = SendState::Never)]
enum RowsUnreadable {
    #[error("cannot read the rows from {}", path.display())]
    #[help("check the path and its permissions")]
    File { path: PathBuf, source: io::Error },
    #[error("cannot read the rows from {}, at line {line}: {problem}", path.display())]
    #[help("pass the output of `keys` with -o jsonl or -o json")]
    Content { path: PathBuf, line: usize, problem: &'static str },
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn read(bytes: &[u8]) -> Result<Vec<Vec<u8>>, String> {
        let (file, mut keys) = (tempfile::NamedTempFile::new().unwrap(), Vec::new());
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
    fn rows_are_read_however_they_were_saved(#[case] text: &str) {
        let utf16: Vec<_> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!([read(text.as_bytes()), read(&utf16)], [(); 2].map(|()| Ok(vec![b"a".to_vec(), b"b".to_vec()])));
    }

    #[rstest]
    #[case("{\"key\":\"a\"}\n{\"key\":", "line 2: it ends")]
    #[case("{\"key\":\"a\",\"value\":7}", "must be strings")]
    #[case("key,value\n", "not JSON")]
    fn other_content_is_refused(#[case] text: &str, #[case] words: &str) {
        assert!(read(text.as_bytes()).unwrap_err().contains(words));
    }
}
