//! The schema table. `core/storage/src/kube/schema.rs` describes its format.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::error::{Error, Result};
use crate::version::ProgramVersion;

/// Kinds of fields that are not types of the table.
const SCALAR_KINDS: [&str; 10] = ["", "string", "bool", "int", "bytes", "time", "micro", "quantity", "intstr", "raw"];

/// Kinds, and the fields of their types.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SchemaTable {
    /// Newest Kubernetes release in the table.
    pub(crate) release: Option<ProgramVersion>,
    /// Type of each kind, by API version and kind.
    pub(crate) kinds: BTreeMap<(String, String), String>,
    /// Fields of each type, by name.
    pub(crate) types: BTreeMap<String, Vec<TableField>>,
}

/// A field of a type.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TableField {
    /// Protobuf number.
    number: u32,
    /// Sign that tells when the field is shown.
    sign: char,
    /// Name in JSON.
    name: String,
    /// Signs for lists and maps before the kind.
    shape: String,
    /// Scalar kind, or the name of a type.
    kind: String,
}

impl SchemaTable {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let mut table = SchemaTable::default();
        for line in text.lines() {
            let invalid = || Error::new(format!("the schema table has an invalid line: {line}"));
            match line.split(' ').collect::<Vec<_>>().as_slice() {
                ["release", version] => table.release = Some(version.parse().map_err(|()| invalid())?),
                ["kind", version, kind, name] => {
                    table.kinds.insert(((*version).to_owned(), (*kind).to_owned()), (*name).to_owned());
                }
                ["type", name, fields @ ..] => {
                    let fields = fields.iter().map(|word| TableField::parse(word).ok_or_else(invalid));
                    table.types.insert((*name).to_owned(), fields.collect::<Result<_>>()?);
                }
                _ => return Err(invalid()),
            }
        }
        Ok(table)
    }

    /// Adds what only an older table has. If both tables use a field number, this table takes precedence.
    pub(crate) fn merge_older(&self, older: &SchemaTable) -> SchemaTable {
        let merged = SchemaTable { release: self.release, ..SchemaTable::default() };
        let mut merge = TableMerge { newer: self, older, merged };
        for (kind, name) in self.kinds.iter().chain(&older.kinds) {
            if !merge.merged.kinds.contains_key(kind) {
                let pair = (self.kinds.get(kind).map(String::as_str), older.kinds.get(kind).map(String::as_str));
                let merged = merge.merge_types(pair).unwrap_or_else(|| name.clone());
                merge.merged.kinds.insert(kind.clone(), merged);
            }
        }
        merge.merged.join_equal_types().with_short_names()
    }

    /// Keeps one of several types with the same fields, until all differ.
    fn join_equal_types(mut self) -> Self {
        loop {
            let mut first_names = BTreeMap::new();
            let mut renamed = BTreeMap::new();
            for (name, fields) in &self.types {
                let first: &String = first_names.entry(fields).or_insert(name);
                if first != name {
                    renamed.insert(name.clone(), first.clone());
                }
            }
            if renamed.is_empty() {
                return self;
            }
            self.types.retain(|name, _| !renamed.contains_key(name));
            self.rename_types(&renamed);
        }
    }

    /// Replaces the names of merged types: by that in the newer table, or else by that in the older one.
    fn with_short_names(mut self) -> Self {
        let mut used = BTreeSet::new();
        let mut renamed = BTreeMap::new();
        // Current types keep their names, also if an older type has the same one.
        let mut types: Vec<_> = self.types.keys().collect();
        types.sort_by_key(|name| name.starts_with('+'));
        for name in types {
            let names: Vec<_> = name.split('+').filter(|part| !part.is_empty()).map(str::to_owned).collect();
            let numbered = (2..).map(|number| format!("{}-{number}", names.first().map_or("", String::as_str)));
            if let Some(short) = names.iter().cloned().chain(numbered).find(|short| !used.contains(short)) {
                used.insert(short.clone());
                renamed.insert(name.clone(), short);
            }
        }
        self.rename_types(&renamed);
        let types = std::mem::take(&mut self.types).into_iter();
        self.types = types.map(|(name, fields)| (renamed.get(&name).cloned().unwrap_or(name), fields)).collect();
        self
    }

    /// Changes the names of types wherever they are used.
    fn rename_types(&mut self, renamed: &BTreeMap<String, String>) {
        let used = self.types.values_mut().flatten().map(|field| &mut field.kind);
        for name in used.chain(self.kinds.values_mut()) {
            if let Some(new) = renamed.get(name) {
                name.clone_from(new);
            }
        }
    }
}

/// Types with the same position in both tables are merged. Their names may differ, because equal types were joined.
struct TableMerge<'t> {
    newer: &'t SchemaTable,
    older: &'t SchemaTable,
    merged: SchemaTable,
}

impl TableMerge<'_> {
    /// Merges a type of the newer table with one of the older table, and returns the name of the result.
    fn merge_types(&mut self, (newer, older): (Option<&str>, Option<&str>)) -> Option<String> {
        // Kinds that only one table has use many types that both have.
        let (newer, older) = (
            newer.or_else(|| older.filter(|name| self.newer.types.contains_key(*name))),
            older.or_else(|| newer.filter(|name| self.older.types.contains_key(*name))),
        );
        // A type of one table can correspond to several types of the other.
        let name = match (newer, older) {
            (Some(newer), Some(older)) if newer != older => format!("{newer}+{older}"),
            (Some(newer), Some(_)) => newer.to_owned(),
            (Some(newer), None) => format!("{newer}+"),
            (None, Some(older)) => format!("+{older}"),
            (None, None) => return None,
        };
        if self.merged.types.contains_key(&name) {
            return Some(name);
        }
        self.merged.types.insert(name.clone(), Vec::new());
        let newer_table = self.newer;
        let older_table = self.older;
        let new_fields = newer.and_then(|name| newer_table.types.get(name)).map_or(&[][..], Vec::as_slice);
        let old_fields = older.and_then(|name| older_table.types.get(name)).map_or(&[][..], Vec::as_slice);
        let mut fields = Vec::new();
        for field in new_fields {
            let same = old_fields.iter().find(|old| old.number == field.number && old.shape == field.shape);
            let old_type = same.map(|old| old.kind.as_str()).filter(|kind| !SCALAR_KINDS.contains(kind));
            fields.push(self.merge_field(field, Some(&field.kind), old_type));
        }
        let (numbers, names): (BTreeSet<_>, BTreeSet<_>) =
            new_fields.iter().map(|field| (field.number, field.name.as_str())).unzip();
        for field in old_fields {
            if !numbers.contains(&field.number) && !names.contains(field.name.as_str()) {
                let mut field = self.merge_field(field, None, Some(&field.kind));
                // Objects of the newer release do not have the field, also if older ones always show it.
                if newer.is_some() && matches!(field.sign, '!' | '~') {
                    field.sign = '=';
                }
                fields.push(field);
            }
        }
        self.merged.types.insert(name.clone(), fields);
        Some(name)
    }

    fn merge_field(&mut self, field: &TableField, newer: Option<&str>, older: Option<&str>) -> TableField {
        let mut field = field.clone();
        if !SCALAR_KINDS.contains(&field.kind.as_str())
            && let Some(merged) = self.merge_types((newer, older))
        {
            field.kind = merged;
        }
        field
    }
}

impl TableField {
    fn parse(word: &str) -> Option<Self> {
        let (number, rest) = word.split_at(word.find(|letter: char| !letter.is_ascii_digit())?);
        let mut rest = rest.chars();
        let sign = rest.next().filter(|sign| "!?=~<".contains(*sign))?;
        let (name, kind) = rest.as_str().split_once(':').unwrap_or((rest.as_str(), ""));
        let (shape, kind) = kind.split_at(kind.find(|letter| !"*%+".contains(letter)).unwrap_or(kind.len()));
        let [name, shape, kind] = [name, shape, kind].map(str::to_owned);
        Some(TableField { number: number.parse().ok()?, sign, name, shape, kind })
    }
}

impl fmt::Display for TableField {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}{}{}", self.number, self.sign, self.name)?;
        if self.kind.is_empty() { Ok(()) } else { write!(formatter, ":{}{}", self.shape, self.kind) }
    }
}

impl fmt::Display for SchemaTable {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(release) = self.release {
            writeln!(formatter, "release {release}")?;
        }
        for ((version, kind), name) in &self.kinds {
            writeln!(formatter, "kind {version} {kind} {name}")?;
        }
        for (name, fields) in &self.types {
            write!(formatter, "type {name}")?;
            fields.iter().try_for_each(|field| write!(formatter, " {field}"))?;
            writeln!(formatter)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "\
release 1.24.0
kind apps/v1 Web a/v1.Web
kind old/v1 Gone a/v1.Gone
type a/v1.Gone 1!spec:a/v1.Spec 5!port:int
type a/v1.Spec 1!image 2!port:int 3?old 4~late
type a/v1.Web 1!spec:a/v1.Spec 2!status:a/v1.Spec
";
    const NEW: &str = "\
release 1.37.0
kind apps/v1 Web a/v1.Web
type a/v1.Spec 1?image 5?ports:*int
type a/v1.Status 1?image
type a/v1.Web 1!spec:a/v1.Spec 2!status:a/v1.Status
";

    #[test]
    fn merged_table_has_the_fields_of_both() {
        let [old, new] = [OLD, NEW].map(|text| SchemaTable::parse(text).unwrap());
        assert_eq!([old.to_string(), new.to_string()], [OLD, NEW]);
        let merged = new.merge_older(&old);
        let expected = "\
release 1.37.0
kind apps/v1 Web a/v1.Web
kind old/v1 Gone a/v1.Gone
type a/v1.Gone 1!spec:a/v1.Spec 5!port:int
type a/v1.Spec 1?image 5?ports:*int 2=port:int 3?old 4=late
type a/v1.Status 1?image 2=port:int 3?old 4=late
type a/v1.Web 1!spec:a/v1.Spec 2!status:a/v1.Status
";
        let sorted = |text: &str| text.lines().map(str::to_owned).collect::<BTreeSet<_>>();
        assert_eq!(sorted(&merged.to_string()), sorted(expected), "{merged}");
        // The same releases again change nothing.
        assert_eq!(new.merge_older(&merged), merged);
        assert_eq!(merged.merge_older(&old), merged);
    }

    #[test]
    fn equal_types_are_joined() {
        let text = "kind v1 A x.A\nkind v1 B x.B\ntype x.A 1!s:x.S\ntype x.B 1!s:x.T\ntype x.S 1!n\ntype x.T 1!n\n";
        let joined = SchemaTable::parse(text).unwrap().merge_older(&SchemaTable::default());
        assert_eq!(joined.to_string(), "kind v1 A x.A\nkind v1 B x.A\ntype x.A 1!s:x.S\ntype x.S 1!n\n");
    }

    #[test]
    fn other_lines_are_refused() {
        for text in ["x", "type a 1", "type a 1&x", "type a x", "kind v1 A", "release x"] {
            assert!(SchemaTable::parse(text).is_err(), "{text}");
        }
    }
}
