//! The editor of `config.toml`. It keeps the layout of the file, and all comments except those beside a removed setting.
//! A setting is addressed by its keys from the top of the file, such as `["profiles", "prod", "endpoints"]`.

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, chown};
use std::path::{Path, PathBuf};

use toml_edit::{Array, Decor, DocumentMut, Item, RawString, Table, TableLike, Value as TomlValue};

use super::ProfileError;
use super::layers::parse_file;
use crate::error::{Error, Result};
use crate::file::{FileWriteError, NewFile};
use crate::text_file::decode_text;
use crate::value::Record;

/// Settings in the order in which they are written.
pub type SettingList = Vec<(&'static str, toml::Value)>;

/// A configuration file in memory. An edit returns none if a value is in the place of a table, or has the wrong type.
#[derive(Default)]
pub(super) struct ConfigDocument {
    pub(super) path: PathBuf,
    document: DocumentMut,
    has_crlf: bool,
}

impl ConfigDocument {
    /// Reads a file. One that does not exist is empty.
    pub(super) fn read(path: &Path) -> Result<Self> {
        let unreadable = |source| ProfileError::Unreadable { path: path.to_owned(), source };
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read.map_err(unreadable)?,
        };
        let text = decode_text(&bytes).map_err(unreadable)?;

        // The errors of toml_edit quote a line, which may have a password.
        parse_file(path, &text)?;
        let document = text.parse().map_err(|error: toml_edit::TomlError| Error::internal(error.message()))?;
        Ok(ConfigDocument { path: path.to_owned(), document, has_crlf: bytes.contains(&b'\r') })
    }

    pub(super) fn to_text(&self) -> String {
        self.document.to_string()
    }

    /// Returns the settings that a later call will read.
    pub(super) fn parse_settings(&self) -> Result<Record> {
        parse_file(&self.path, &self.to_text())
    }

    /// Prepares the new content of the file, or of the target of a link, in UTF-8 and with its owner and mode.
    pub(super) fn prepare_replacement(&self) -> Result<NewFile> {
        let text = if self.has_crlf { self.to_text().replace('\n', "\r\n") } else { self.to_text() };
        let path = self.path.canonicalize().unwrap_or_else(|_| self.path.clone());

        let file = create_private_file(&path, text)?;
        if let Ok(old) = path.metadata() {
            chown(file.part_path(), Some(old.uid()), Some(old.gid()))
                .and_then(|()| fs::set_permissions(file.part_path(), old.permissions()))
                .map_err(|source| FileWriteError::from_io("write", &path, source))?;
        }
        Ok(file)
    }

    /// Lists the keys of a table.
    pub(super) fn list_keys(&mut self, path: &[&str]) -> Vec<String> {
        let Some(table) = self.find_item(path).and_then(|item| item.as_table_like()) else { return Vec::new() };
        table.iter().map(|(key, _)| key.to_owned()).collect()
    }

    /// Writes settings into a table, which is created if it is missing. Those that exist keep their place.
    pub(super) fn set_all(&mut self, path: &[&str], settings: &[(&str, toml::Value)]) -> Option<()> {
        let table = self.open_table(path)?;
        for (key, value) in settings {
            let new: TomlValue = value.to_string().parse().ok()?;
            match table.as_table_like_mut()?.get_mut(key).and_then(Item::as_value_mut) {
                Some(old) => replace_value(old, new),
                None => insert_item(table, key, Item::Value(new))?,
            }
        }
        Some(())
    }

    /// Adds a heading at the end of the file. Other new tables follow their last sibling.
    pub(super) fn append_heading(&mut self, path: &[&str]) -> Option<()> {
        let last_comments = to_str(Some(self.document.trailing())).trim_end().to_owned();
        let Item::Table(table) = self.open_table(path)? else { return Some(()) };
        table.set_implicit(false);
        table.set_position(Some(isize::MAX));

        if !last_comments.is_empty() {
            table.decor_mut().set_prefix(last_comments + "\n\n");
        }
        self.document.set_trailing("");
        Some(())
    }

    /// Adds a heading with a comment beside it. Inside an inline table, there is no place for either.
    pub(super) fn add_heading(&mut self, path: &[&str], comment: Option<&str>) -> Option<()> {
        if let Item::Table(table) = self.open_table(path)? {
            table.set_implicit(false);
            table.decor_mut().set_suffix(comment.map(|comment| format!(" # {comment}")).unwrap_or_default());
        }
        Some(())
    }

    /// Appends to a list, which is an array or a string with commas.
    pub(super) fn append_string(&mut self, path: &[&str], new: &str) -> Option<()> {
        match self.find_item(path)?.as_array_mut() {
            Some(array) => push_element(array, new),
            None => self.map_strings(path, |old| format!("{old},{new}"))?,
        }
        Some(())
    }

    /// Replaces each string of an array, or a single string. An element that becomes empty is removed.
    pub(super) fn map_strings(&mut self, path: &[&str], change: impl Fn(&str) -> String) -> Option<()> {
        let change_value = |value: &mut TomlValue| {
            let new = change(value.as_str()?);
            if value.as_str() != Some(&new) {
                replace_value(value, new.into());
            }
            Some(())
        };

        let setting = self.find_item(path)?.as_value_mut()?;
        let Some(array) = setting.as_array_mut() else { return change_value(setting) };
        for index in (0..array.len()).rev() {
            change_value(array.get_mut(index)?)?;
            if array.get(index)?.as_str() == Some("") {
                remove_element(array, index);
            }
        }
        Some(())
    }

    /// Removes a value or a table, if it exists.
    ///
    /// toml_edit stores comments with the line below them, although they may be about the lines above, or be settings
    /// that are commented out. So those of a removed line are handed on to the next line that stays.
    pub(super) fn remove(&mut self, path: &[&str]) -> Option<()> {
        let mut lines = Vec::new();
        list_lines(self.document.as_table(), &[], 0, &mut lines);
        lines.sort_by_key(|(position, _)| *position);

        let mut comments = String::new();
        for (_, line) in &lines {
            let line: Vec<&str> = line.iter().map(String::as_str).collect();
            self.edit_decor(&line, |decor| {
                let above = to_str(decor.prefix());
                if line.starts_with(path) && above.contains('#') {
                    comments += above.trim_end_matches([' ', '\t']);
                } else if !line.starts_with(path) && !comments.is_empty() {
                    decor.set_prefix(std::mem::take(&mut comments) + above);
                }
            })?;
        }
        comments += to_str(Some(self.document.trailing()));
        self.document.set_trailing(comments);

        let (key, parent) = path.split_last()?;
        if let Some(table) = self.find_item(parent).and_then(Item::as_table_like_mut) {
            table.remove(key);
        }
        Some(())
    }

    /// Edits the whitespace and the comments around a heading or a key.
    fn edit_decor(&mut self, path: &[&str], edit: impl FnOnce(&mut Decor)) -> Option<()> {
        let (key, parent) = path.split_last()?;
        let parent = self.find_item(parent)?.as_table_like_mut()?;
        match parent.get_mut(key)? {
            Item::Table(table) => edit(table.decor_mut()),
            _ => edit(parent.key_mut(key)?.leaf_decor_mut()),
        }
        Some(())
    }

    fn find_item(&mut self, path: &[&str]) -> Option<&mut Item> {
        path.iter().try_fold(self.document.as_item_mut(), |item, key| item.as_table_like_mut()?.get_mut(key))
    }

    /// Finds an item, and creates the missing tables of its path. They get a heading once they have a value.
    fn open_table(&mut self, path: &[&str]) -> Option<&mut Item> {
        let mut item = self.document.as_item_mut();
        for (depth, key) in (1..).zip(path) {
            if item.get(key).is_none() {
                let mut table = Table::new();
                table.set_implicit(true);
                insert_item(item, key, Item::Table(table))?;

                // Inside an inline table, `a.b = {…}` is shorter than `a = { b = {…} }`, and leaves no `a` behind.
                if let Some(inline) = item.get_mut(key)?.as_inline_table_mut() {
                    inline.set_dotted(depth < path.len());
                }
            }
            item = item.get_mut(key)?;
        }
        Some(item)
    }
}

/// Lists the paths of all headings and keys in a table, each with the position of the heading that it belongs to.
fn list_lines(table: &dyn TableLike, path: &[String], position: isize, lines: &mut Vec<(isize, Vec<String>)>) {
    for (key, item) in table.iter() {
        let path = [path, &[key.to_owned()]].concat();
        let position = item.as_table().and_then(Table::position).unwrap_or(position);

        // In `[a.b]` and in `a.b = 1`, the table `a` has no line of its own.
        let is_implicit = item.as_table().is_some_and(Table::is_implicit);
        let is_dotted = item.as_table_like().is_some_and(TableLike::is_dotted);
        if !is_implicit && !is_dotted && !item.is_array_of_tables() {
            lines.push((position, path.clone()));
        }

        if let Some(inner) = item.as_table_like() {
            list_lines(inner, &path, position, lines);
        }
    }
}

fn insert_item(table: &mut Item, key: &str, item: Item) -> Option<()> {
    // Otherwise the space before the `}` would end up before the new comma. With several lines, there may be comments.
    if let Some(inline) = table.as_inline_table_mut()
        && !inline.to_string().contains('\n')
    {
        inline.fmt();
    }
    table.as_table_like_mut()?.insert(key, item);
    Some(())
}

/// Keeps the comments around the old value.
fn replace_value(old: &mut TomlValue, mut new: TomlValue) {
    *new.decor_mut() = old.decor().clone();
    *old = new;
}

// In an array, the comment beside an element is stored in the text before the next element, or before the `]`:
//
//     endpoints = [
//       "a:2379", # rack 1      before "b:2379":  ` # rack 1⏎  `
//       "b:2379", # rack 2      before the `]`:   ` # rack 2⏎`
//     ]
//
// The following functions split these texts at the line end, so that each comment stays beside its element.

fn push_element(array: &mut Array, text: &str) {
    let before_end = take_text_before_end(array);
    let Some((comments, last_line)) = before_end.rsplit_once('\n') else {
        array.push(text);
        array.set_trailing(before_end);
        return;
    };

    let before_last = to_str(array.iter().last().and_then(|last| last.decor().prefix()));
    let indent = before_last.rsplit('\n').next().unwrap_or_default();
    array.push_formatted(TomlValue::from(text).decorated(format!("{comments}\n{indent}"), ""));
    array.set_trailing(format!("\n{last_line}"));
}

fn remove_element(array: &mut Array, index: usize) {
    let before_end = take_text_before_end(array);
    let removed = array.remove(index);
    let before = to_str(removed.decor().prefix());
    let after = array.get(index).map_or(before_end.as_str(), |next| to_str(next.decor().prefix()));

    let is_last = index == array.len();
    let joined = match (before.rsplit_once('\n'), after.split_once('\n')) {
        // The element has a line of its own, which is removed.
        (Some((above, _)), Some((_, below))) => format!("{above}\n{below}"),
        (None, end_of_line) if end_of_line.is_some() || is_last => after.to_owned(),
        _ => before.to_owned(),
    };

    match array.get_mut(index) {
        Some(next) => {
            next.decor_mut().set_prefix(joined);
            array.set_trailing(before_end);
        }
        None => array.set_trailing(joined),
    }
}

/// Without a comma after the last element, that text is stored with the element.
fn take_text_before_end(array: &mut Array) -> String {
    let mut text = String::new();
    if let Some(last) = array.iter_mut().last() {
        text += to_str(last.decor().suffix());
        last.decor_mut().set_suffix("");
    }
    text + to_str(Some(array.trailing()))
}

fn to_str(raw: Option<&RawString>) -> &str {
    raw.and_then(RawString::as_str).unwrap_or_default()
}

/// Prepares a file with mode 0600, and creates its directory.
///
/// # Errors
/// The file cannot be written.
pub fn create_private_file(path: &Path, content: impl AsRef<[u8]>) -> Result<NewFile> {
    let directory = path.parent().unwrap_or(path);
    let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
    created.map_err(|source| FileWriteError::from_io("create", directory, source))?;

    let mut file = NewFile::create(path, true)?;
    file.write(content.as_ref())?;
    Ok(file)
}
