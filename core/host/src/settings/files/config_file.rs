//! etcd's config file: which of its keys are which settings, and where a new one goes.

use std::ops::Range;

use itertools::Itertools;

use super::text::{Definition, Splice, ValueSyntax, insert_lines, measure_column, split_lines, widen_to_lines};
use crate::is_same_setting;
use crate::releases::SettingOrigin;
use crate::settings::StartSetting;
use crate::settings::values::format_yaml_value;
use crate::settings::yaml::{YamlEntry, YamlFile, YamlNode, YamlValue};

pub(crate) const PEER_TABLE: &str = "peer-transport-security";
const TLS_KEYS: &[&str] = &[
    "cert-file",
    "key-file",
    "client-cert-file",
    "client-key-file",
    "client-cert-auth",
    "trusted-ca-file",
    "auto-tls",
    "allowed-cn",
    "allowed-hostname",
    "skip-client-san-verification",
];
/// The tables, each with the prefix that its keys have as flags, and these keys.
const TABLES: [(&str, &str, &[&str]); 3] = [
    (PEER_TABLE, "peer-", TLS_KEYS),
    ("client-transport-security", "", TLS_KEYS),
    ("socket-options", "socket-", &["reuse-address", "reuse-port"]),
];
/// The flags whose keys have other names. These have the prefix of their table.
const RENAMED: [(&str, &str); 4] = [
    ("client-cert-allowed-hostname", "allowed-hostname"),
    ("peer-cert-allowed-cn", "peer-allowed-cn"),
    ("peer-cert-allowed-hostname", "peer-allowed-hostname"),
    ("experimental-snapshot-catchup-entries", "experimental-snapshot-catch-up-entries"),
];
/// The flags that have no key.
const ONLY_FLAGS: [&str; 4] = ["client-crl-file", "peer-crl-file", "raft-read-timeout", "raft-write-timeout"];

/// Returns the table and the key under which etcd reads a setting; none if only a flag or a variable can set it.
pub(crate) fn find_config_key(name: &str) -> Option<(Option<&'static str>, &str)> {
    if ONLY_FLAGS.contains(&name) {
        return None;
    }

    let name = RENAMED.iter().find(|(flag, _)| *flag == name).map_or(name, |(_, key)| key);
    for (table, prefix, keys) in TABLES {
        if let Some(key) = name.strip_prefix(prefix).filter(|key| keys.contains(key)) {
            return Some((Some(table), key));
        }
    }
    Some((None, name))
}

pub(crate) struct ConfigFile<'t> {
    text: &'t str,
    yaml: YamlFile,
}

/// A key with its value.
pub(crate) struct ConfigEntry<'f> {
    /// The name of its flag.
    pub(crate) name: String,
    pub(crate) entry: &'f YamlEntry,
    table: Option<&'f YamlEntry>,
    /// False if etcd looks for that setting elsewhere, or not at all.
    pub(crate) is_read: bool,
}

impl<'f> ConfigEntry<'f> {
    fn new(entry: &'f YamlEntry, table: Option<&'f YamlEntry>, prefix: &str) -> Self {
        // Go matches keys in any case.
        let key = entry.key.to_lowercase();
        let joined = format!("{prefix}{key}");
        let name = RENAMED.iter().find(|(_, key)| *key == joined).map_or(joined.as_str(), |(flag, _)| flag);

        let is_read = find_config_key(name) == Some((table.map(|table| table.key.as_str()), key.as_str()));
        ConfigEntry { name: name.to_owned(), entry, table, is_read }
    }

    /// A list becomes the value that its flag would have.
    pub(crate) fn to_setting(&self) -> StartSetting {
        let node = &self.entry.node;
        let items = node.items().iter().filter_map(YamlNode::text).join(",");
        let value = node.text().map_or(items, str::to_owned);
        StartSetting { name: self.name.clone(), value, origin: SettingOrigin::File }
    }
}

impl<'t> ConfigFile<'t> {
    pub(crate) fn parse(text: &'t str) -> Self {
        ConfigFile { text, yaml: YamlFile::parse(text) }
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.yaml.error.is_none() && matches!(self.yaml.root.value, YamlValue::Table(_) | YamlValue::Null)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.yaml.root.entries().is_empty()
    }

    /// Returns why no line can be added.
    pub(crate) fn find_obstacle(&self) -> Option<&'static str> {
        if !self.is_valid() {
            return Some("is not valid YAML");
        }
        let is_flow = matches!(self.yaml.root.value, YamlValue::Table(_)) && !self.yaml.root.is_block;
        is_flow.then_some("does not have one setting per line")
    }

    /// Lists the tables that apply, each with the prefix of its keys.
    pub(crate) fn list_tables(&self) -> Vec<(&YamlEntry, &'static str)> {
        TABLES.iter().filter_map(|(table, prefix, _)| Some((self.yaml.root.find_entry(table)?, *prefix))).collect()
    }

    /// Lists the keys, also those in tables. The last one of a name applies.
    pub(crate) fn list_entries(&self) -> Vec<ConfigEntry<'_>> {
        let is_setting = |entry: &&YamlEntry| TABLES.iter().all(|(table, ..)| *table != entry.key);
        let top = self.yaml.root.entries().iter().filter(is_setting);
        let mut entries: Vec<_> = top.map(|entry| ConfigEntry::new(entry, None, "")).collect();

        for (table, prefix) in self.list_tables() {
            entries.extend(table.node.entries().iter().map(|entry| ConfigEntry::new(entry, Some(table), prefix)));
        }
        entries
    }

    /// Lists what etcd reads. The first one of a name applies.
    pub(crate) fn list_settings(&self) -> Vec<StartSetting> {
        self.list_entries().iter().rev().filter(|found| found.is_read).map(ConfigEntry::to_setting).collect()
    }

    pub(super) fn list_definitions(&self) -> Vec<Definition> {
        let mut definitions = Vec::new();
        for ConfigEntry { name, entry, table, is_read } in self.list_entries() {
            definitions.push(Definition {
                value: Some(entry.written.clone()),
                syntax: ValueSyntax::Config { name: name.clone() },
                removal: self.find_removal(entry, table),
                is_ignored: !is_read,
                ..Definition::new(name, SettingOrigin::File)
            });
        }
        definitions
    }

    fn find_removal(&self, entry: &YamlEntry, table: Option<&YamlEntry>) -> Option<Range<usize>> {
        let Some(table) = table else {
            return self.yaml.root.is_block.then(|| widen_to_lines(self.text, entry.span.clone()));
        };

        let others = || table.node.entries().iter().filter(|other| other.span != entry.span);
        if others().next().is_none() {
            // etcd 3.6 does not start with an empty table.
            return self.find_removal(table, None);
        }
        if table.node.is_block {
            return Some(widen_to_lines(self.text, entry.span.clone()));
        }

        // In braces, a comma goes too.
        Some(match others().find(|other| other.span.start > entry.span.start) {
            Some(next) => entry.span.start..next.span.start,
            None => others().next_back()?.span.end..entry.span.end,
        })
    }

    pub(super) fn add_setting(&self, name: &str, value: &str) -> Result<Splice, String> {
        let (table, key) = find_config_key(name).ok_or_else(|| format!("etcd ignores {name} in a config file"))?;
        let line = format!("{key}: {}", format_yaml_value(name, value));
        let margin = self.find_margin(&self.yaml.root).unwrap_or_default();

        let Some(table) = table else { return Ok(self.append_lines(&format!("{margin}{line}"))) };
        let Some(present) = self.yaml.root.find_entry(table) else {
            return Ok(self.append_lines(&format!("{margin}{table}:\n{margin}  {line}")));
        };

        if matches!(present.node.value, YamlValue::Table(_)) && !present.node.is_block {
            let last = present.node.entries().last();
            let at = last.map_or(present.node.span.start + 1, |last| last.span.end);
            return Ok(Splice { range: at..at, text: if last.is_some() { format!(", {line}") } else { line } });
        }

        let inner = self.find_margin(&present.node).unwrap_or(format!("{margin}  "));
        Ok(insert_lines(self.text, widen_to_lines(self.text, present.span.clone()).end, &format!("{inner}{line}")))
    }

    fn find_margin(&self, table: &YamlNode) -> Option<String> {
        Some(" ".repeat(measure_column(self.text, table.entries().last()?.span.start)))
    }

    /// Adds lines at the end of the first document. etcd reads no other.
    pub(crate) fn append_lines(&self, lines: &str) -> Splice {
        let last_end = self.yaml.root.entries().last().map_or(self.text.len(), |last| last.span.end);
        let mut below = split_lines(self.text).into_iter().filter(|line| line.start >= last_end);
        let marker = below.find(|line| line.text.starts_with("---") || line.text.starts_with("..."));
        insert_lines(self.text, marker.map_or(self.text.len(), |line| line.start), lines)
    }
}

/// Removes a setting from a config file, and adds it at the end if there is a value.
pub(crate) fn replace_setting(text: &str, name: &str, value: Option<&str>) -> String {
    let find_lines = |text: &str| {
        let definitions = ConfigFile::parse(text).list_definitions();
        definitions.into_iter().filter(|found| is_same_setting(&found.name, name)).find_map(|found| found.removal)
    };

    let mut edited = text.to_owned();
    while let Some(lines) = find_lines(&edited).filter(|lines| !lines.is_empty()) {
        Splice::deletion(lines).apply_to(&mut edited);
    }
    if let Some(Ok(splice)) = value.map(|value| ConfigFile::parse(&edited).add_setting(name, value)) {
        splice.apply_to(&mut edited);
    }
    edited
}
