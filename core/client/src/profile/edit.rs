//! Writes a profile into `config.toml`. The file is edited as text, so that everything else in it stays as it is.

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, chown};
use std::path::{Path, PathBuf};

use toml::{Table, Value as Toml};
use toml_edit::{Document, Item};

use super::layers::{parse_file, resolve_with_files};
use super::{Profile, ProfileError, SettingLayers, normalize_name};
use crate::caller_dirs::CallerDirs;
use crate::error::{ErrorInfo, Result};
use crate::file::{FileWriteError, NewFile};
use crate::text_file::decode_text;
use crate::value::Value;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot add a profile to {}, because its profiles are not written as tables", .0.display())]
#[info(code = "invalid_config")]
#[help("write each profile in that file under its own heading, [profiles.NAME]")]
struct ProfilesNotTables(PathBuf);

/// Settings in the order in which they are written.
pub type SettingList = Vec<(&'static str, Toml)>;

/// The entry of one member under `hosts`.
pub struct HostDraft {
    pub member: String,
    pub comment: Option<&'static str>,
    pub settings: SettingList,
}

/// The settings to write. The other settings of an existing profile stay.
pub struct ProfileDraft {
    pub name: String,
    pub is_default: bool,
    pub settings: SettingList,
    /// The settings of `hosts` for all members.
    pub common: SettingList,
    pub hosts: Vec<HostDraft>,
}

/// Where an existing profile is in the text of its file, in bytes.
#[derive(Default)]
struct ProfilePlaces {
    /// The offsets of its headings.
    headings: Vec<usize>,
    /// The spans of the headings and values that the draft replaces.
    removed: Vec<Range<usize>>,
}

impl ProfileDraft {
    /// Returns the profile as a file of its own.
    pub fn to_text(&self) -> String {
        self.insert_into("")
    }

    /// Returns the file with this profile, without writing it.
    ///
    /// # Errors
    /// The file cannot be read or extended.
    pub fn edit_file(&self, path: &Path) -> Result<EditedConfig> {
        EditedConfig::edit(path, &self.name, |old| self.insert_into(old))
    }

    fn replaces(&self, setting: &str) -> bool {
        self.settings.iter().any(|(name, _)| *name == setting)
            || setting.starts_with("discovery_srv")
            || (setting == "hosts" && !self.hosts.is_empty())
    }

    /// Returns the profile's name as a text spells it, and its settings there.
    fn find_own(&self, text: &str) -> Option<(String, Table)> {
        let Toml::Table(profiles) = text.parse::<Table>().ok()?.remove("profiles")? else { return None };
        let (name, settings) = profiles.into_iter().find(|(name, _)| normalize_name(name) == self.name)?;
        Some((name, settings.as_table().cloned().unwrap_or_default()))
    }

    fn locate_own(&self, text: &str) -> Option<ProfilePlaces> {
        let document = Document::parse(text).ok()?;
        // An inline table of all profiles must not be lost. It cannot be extended, which the caller reports.
        let profiles = document.get("profiles")?.as_table()?;
        let own = || profiles.iter().filter(|(name, _)| normalize_name(name) == self.name).map(|(_, item)| item);

        let headings: Vec<_> = own().flat_map(list_tables).filter_map(find_heading).collect();
        let removed = if headings.is_empty() {
            own().flat_map(list_spans).collect()
        } else {
            let settings = own().filter_map(Item::as_table_like).flat_map(|table| table.iter());
            settings.filter(|(key, _)| self.replaces(key)).flat_map(|(_, item)| list_spans(item)).collect()
        };
        Some(ProfilePlaces { headings, removed })
    }

    /// Removes and inserts whole lines. Editing the parsed document would drop the comments above a removed setting.
    fn insert_into(&self, old: &str) -> String {
        let (name, mut kept) = self.find_own(old).unwrap_or_else(|| (self.name.clone(), Table::new()));
        let ProfilePlaces { headings, removed } = self.locate_own(old).unwrap_or_default();
        let table = format!("profiles.{}", format_key(&name));

        let mut text = if self.is_default { format!("profile = {}\n", Toml::from(name)) } else { String::new() };
        let mut span = 0..0;
        for (line, with_ending) in old.lines().zip(old.split_inclusive('\n')) {
            span = span.end..span.end + with_ending.len();
            if !removed.iter().any(|range| range.start < span.end && span.start < range.end) {
                text.extend([line, "\n"]);
            }
            if headings.iter().any(|offset| span.contains(offset)) {
                text += &format_settings(&self.settings);
            }
        }

        // A profile without a heading is new, or was removed as a whole above. It gets a table at the end.
        if headings.is_empty() {
            kept.retain(|key, _| !self.replaces(key));
            let settings = format_settings(&self.settings) + &format_settings(&Vec::from_iter(kept));
            append_table(&mut text, &format!("[{table}]\n{settings}"));
        }

        if !self.common.is_empty() {
            append_table(&mut text, &format!("[{table}.hosts]\n{}", format_settings(&self.common)));
        }
        for HostDraft { member, comment, settings } in &self.hosts {
            let comment = comment.map(|comment| format!(" # {comment}")).unwrap_or_default();
            let heading = format!("[{table}.hosts.members.{}]{comment}\n", format_key(member));
            append_table(&mut text, &(heading + &format_settings(settings)));
        }
        text
    }
}

fn list_tables(item: &Item) -> impl Iterator<Item = &toml_edit::Table> {
    item.as_table().into_iter().chain(item.as_array_of_tables().into_iter().flatten())
}

/// Returns the offset of a table's heading. A table that is only part of a longer key has none.
fn find_heading(table: &toml_edit::Table) -> Option<usize> {
    if table.is_implicit() || table.is_dotted() { None } else { Some(table.span()?.start) }
}

/// Returns spans that touch each line of an item and of all items in it. A value begins on the line of its key.
pub(super) fn list_spans(item: &Item) -> Vec<Range<usize>> {
    let mut spans = Vec::from_iter(item.as_value().and_then(toml_edit::Value::span));
    for table in list_tables(item) {
        if let Some(offset) = find_heading(table) {
            spans.push(offset..offset + 1);
        }
        spans.extend(table.iter().flat_map(|(_, inner)| list_spans(inner)));
    }
    spans
}

fn append_table(text: &mut String, table: &str) {
    text.truncate(text.trim_end_matches('\n').len());
    if !text.is_empty() {
        text.push_str("\n\n");
    }
    text.push_str(table);
}

pub(super) fn format_key(key: &str) -> String {
    Table::from_iter([(key.to_owned(), Toml::from(0))]).to_string().trim_end_matches(" = 0\n").to_owned()
}

pub(super) fn format_settings(settings: &[(impl AsRef<str>, Toml)]) -> String {
    settings.iter().map(|(name, value)| format!("{} = {value}\n", format_key(name.as_ref()))).collect()
}

/// The new text of a configuration file.
pub struct EditedConfig {
    path: PathBuf,
    name: String,
    text: String,
}

impl EditedConfig {
    fn edit(path: &Path, name: &str, change: impl FnOnce(&str) -> String) -> Result<Self> {
        let unreadable = |source| ProfileError::Unreadable { path: path.to_owned(), source };
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read.map_err(unreadable)?,
        };
        let old = decode_text(&bytes).map_err(unreadable)?;
        parse_file(path, &old)?;

        let text = change(&old);
        text.parse::<Table>().map_err(|_| ProfilesNotTables(path.to_owned()))?;
        let text = if bytes.contains(&b'\r') { text.replace('\n', "\r\n") } else { text };
        Ok(EditedConfig { path: path.to_owned(), name: name.to_owned(), text })
    }

    /// Returns the file with another default profile, without writing it.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn with_default(path: &Path, name: &str) -> Result<Self> {
        Self::edit(path, name, |old| {
            let mut text = old.to_owned();
            let quoted = Toml::from(name).to_string();
            match Document::parse(old).ok().and_then(|document| document.get("profile")?.as_value()?.span()) {
                Some(span) => text.replace_range(span, &quoted),
                None => text.insert_str(0, &format!("profile = {quoted}\n")),
            }
            text
        })
    }

    /// Reads the profile as a later call will.
    ///
    /// # Errors
    /// A setting is invalid.
    pub fn resolve_profile(&self, dirs: &CallerDirs) -> Result<Profile> {
        let flags = [("profile", Value::from(self.name.as_str()))].into_iter().collect();
        let layers = SettingLayers { flags, env: &|name| dirs.variables.read_exactly(name), shell: None };
        resolve_with_files(layers, &[(self.path.clone(), parse_file(&self.path, &self.text)?)], dirs)
    }

    /// Replaces the file atomically. Its owner and mode stay, and so does a link to it.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save(&self) -> Result<()> {
        prepare_replacement(&self.path, self.text.as_bytes())?.finish()
    }
}

/// Prepares the new content of a file, or of the target of a link, with its owner and mode.
pub(super) fn prepare_replacement(path: &Path, content: &[u8]) -> Result<NewFile> {
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let file = create_private_file(&path, content)?;
    if let Ok(old) = path.metadata() {
        chown(file.part_path(), Some(old.uid()), Some(old.gid()))
            .and_then(|()| fs::set_permissions(file.part_path(), old.permissions()))
            .map_err(|source| FileWriteError::from_io("write", &path, source))?;
    }
    Ok(file)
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
