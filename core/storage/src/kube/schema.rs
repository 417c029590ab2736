//! Schema of stored Kubernetes kinds, in `schema.txt`. `cargo xtask kube-schema VERSION` adds a release to it.
//!
//! ```text
//! release 1.37.3
//! kind apps/v1 Deployment apps/v1.Deployment
//! type core/v1.Container 1!name 2?image 3?command:*string 8!resources:core/v1.ResourceRequirements 24=restartPolicy
//! ```
//!
//! The release is the newest one in the table. A field consists of its protobuf number, a sign, its JSON name and,
//! unless it is a string, its kind. Identical types are listed once.
//!
//! | sign | the API server shows the field |
//! | ---- | --- |
//! | `!` | always |
//! | `?` | unless it is zero or empty |
//! | `=` | if it is stored |
//! | `~` | always; null if it is not stored |
//! | `<` | as its own fields, in its place |
//!
//! Before a kind, `*` stands for a list, `%` for a map, and `%+` for a map of lists.

use std::collections::HashMap;
use std::sync::LazyLock;

use itertools::Itertools;

static SCHEMA: LazyLock<KubernetesSchema> = LazyLock::new(|| KubernetesSchema::parse(include_str!("schema.txt")));

/// Name of the type of all objects' metadata.
const METADATA_TYPE: &str = "meta/v1.ObjectMeta";

/// Kinds and types of the table.
#[derive(Debug, Default)]
pub(super) struct KubernetesSchema {
    kinds: HashMap<(&'static str, &'static str), TypeId>,
    types: Vec<TypeSchema>,
    /// Type of the metadata that all kinds have.
    metadata: Option<TypeId>,
}

/// Position of a type in the schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TypeId(usize);

/// Fields of a type.
#[derive(Debug, Default)]
pub(super) struct TypeSchema {
    /// Fields in the order of their names, as kubectl prints them.
    pub(super) fields: Vec<FieldSchema>,
    /// One more than the position of each field, by its number; 0 for unknown numbers.
    positions: Vec<u8>,
    /// True if a field is shown as its own fields.
    pub(super) has_inline: bool,
}

/// A field of a type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FieldSchema {
    /// Name in JSON.
    pub(super) name: &'static str,
    pub(super) shown: ShownRule,
    pub(super) shape: FieldShape,
    pub(super) kind: FieldKind,
}

/// When the API server shows a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ShownRule {
    Always,
    UnlessEmpty,
    IfStored,
    NullIfNotStored,
    Inline,
}

/// Number and arrangement of a field's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldShape {
    Single,
    List,
    Map,
    MapOfLists,
}

/// Type of a single value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldKind {
    Text,
    Bool,
    Int,
    /// Bytes, shown in base64.
    Bytes,
    /// A time in seconds.
    Time,
    /// A time in microseconds.
    MicroTime,
    Quantity,
    IntOrText,
    /// JSON in a message.
    RawJson,
    Message(TypeId),
}

/// Returns the schema, which is parsed at its first use.
pub(super) fn load_schema() -> &'static KubernetesSchema {
    &SCHEMA
}

impl KubernetesSchema {
    fn parse(text: &'static str) -> Self {
        let type_lines = || text.lines().filter_map(|line| line.strip_prefix("type "));
        let ids: HashMap<&str, TypeId> =
            type_lines().map(|line| line.split(' ').next().unwrap_or_default()).zip((0..).map(TypeId)).collect();
        let types = type_lines().map(|line| TypeSchema::parse(line, &ids)).collect();

        let mut kinds = HashMap::new();
        for line in text.lines().filter_map(|line| line.strip_prefix("kind ")) {
            if let Some((version, kind, type_name)) = line.split(' ').next_tuple()
                && let Some(id) = ids.get(type_name)
            {
                kinds.insert((version, kind), *id);
            }
        }

        KubernetesSchema { kinds, types, metadata: ids.get(METADATA_TYPE).copied() }
    }

    /// Finds the type of a kind.
    pub(super) fn find_kind(&self, api_version: &str, kind: &str) -> Option<TypeId> {
        self.kinds.get(&(api_version, kind)).copied()
    }

    /// Returns the type of the metadata that all kinds have.
    pub(super) fn metadata_type(&self) -> Option<TypeId> {
        self.metadata
    }

    pub(super) fn type_of(&self, id: TypeId) -> Option<&TypeSchema> {
        self.types.get(id.0)
    }

    /// Iterates over the API version and name of each kind.
    pub(super) fn iter_kinds(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.kinds.keys().copied()
    }
}

impl TypeSchema {
    /// Parses the name of a type and its fields. Words that are not fields are skipped; a test checks that there are
    /// none.
    fn parse(line: &'static str, ids: &HashMap<&str, TypeId>) -> Self {
        let mut fields: Vec<_> = line.split(' ').skip(1).filter_map(|word| parse_field(word, ids)).collect();
        fields.sort_by_key(|(_, field)| field.name);

        let highest = fields.iter().map(|(number, _)| *number).max().unwrap_or_default();
        let mut positions = vec![0; highest + 1];
        for ((number, _), position) in fields.iter().zip(1..) {
            if let Some(slot) = positions.get_mut(*number) {
                *slot = position;
            }
        }

        let has_inline = fields.iter().any(|(_, field)| field.shown == ShownRule::Inline);
        TypeSchema { fields: fields.into_iter().map(|(_, field)| field).collect(), positions, has_inline }
    }

    /// Returns the position of a field.
    pub(super) fn find_field(&self, number: u32) -> Option<usize> {
        let position = self.positions.get(usize::try_from(number).ok()?)?;
        usize::from(*position).checked_sub(1)
    }
}

/// Parses a field such as `3?command:*string`.
fn parse_field(word: &'static str, ids: &HashMap<&str, TypeId>) -> Option<(usize, FieldSchema)> {
    let sign_at = word.find(|letter: char| !letter.is_ascii_digit())?;
    let (number, rest) = word.split_at(sign_at);
    let (sign, rest) = rest.split_at_checked(1)?;
    let shown = match sign {
        "!" => ShownRule::Always,
        "?" => ShownRule::UnlessEmpty,
        "=" => ShownRule::IfStored,
        "~" => ShownRule::NullIfNotStored,
        "<" => ShownRule::Inline,
        _ => return None,
    };

    let (name, field_type) = rest.split_once(':').unwrap_or((rest, "string"));
    let (shape, kind_name) = split_shape(field_type);
    let kind = match kind_name {
        "string" => FieldKind::Text,
        "bool" => FieldKind::Bool,
        "int" => FieldKind::Int,
        "bytes" => FieldKind::Bytes,
        "time" => FieldKind::Time,
        "micro" => FieldKind::MicroTime,
        "quantity" => FieldKind::Quantity,
        "intstr" => FieldKind::IntOrText,
        "raw" => FieldKind::RawJson,
        name => FieldKind::Message(*ids.get(name)?),
    };

    Some((number.parse().ok()?, FieldSchema { name, shown, shape, kind }))
}

/// Splits a type such as `*string` into its shape and the name of its kind.
fn split_shape(field_type: &str) -> (FieldShape, &str) {
    for (sign, shape) in [("%+", FieldShape::MapOfLists), ("%", FieldShape::Map), ("*", FieldShape::List)] {
        if let Some(kind) = field_type.strip_prefix(sign) {
            return (shape, kind);
        }
    }
    (FieldShape::Single, field_type)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_word_of_the_table_is_understood() {
        let text = include_str!("schema.txt");
        let count = |prefix: &str| text.lines().filter(|line| line.starts_with(prefix)).count();
        let schema = load_schema();
        assert_eq!((schema.kinds.len(), schema.types.len()), (count("kind "), count("type ")));
        assert_eq!(count("release ") + count("kind ") + count("type "), text.lines().count());
        for (line, parsed) in text.lines().filter(|line| line.starts_with("type ")).zip(&schema.types) {
            assert_eq!(line.split(' ').count() - 2, parsed.fields.len(), "{line}");
            let names: std::collections::BTreeSet<_> = parsed.fields.iter().map(|field| field.name).collect();
            assert_eq!(names.len(), parsed.fields.len(), "{line}");
            assert!(parsed.fields.len() < usize::from(u8::MAX) && parsed.positions.len() < 1000, "{line}");
        }
    }

    #[test]
    fn table_has_current_and_removed_kinds() {
        let schema = load_schema();
        for (version, kind) in [
            ("v1", "Pod"),
            ("apps/v1", "Deployment"),
            ("autoscaling/v2beta2", "HorizontalPodAutoscaler"),
            ("policy/v1beta1", "PodSecurityPolicy"),
        ] {
            assert!(schema.find_kind(version, kind).is_some(), "{version} {kind}");
        }
        let pod = schema.type_of(schema.find_kind("v1", "Pod").unwrap()).unwrap();
        assert_eq!(pod.fields.iter().map(|field| field.name).collect::<Vec<_>>(), ["metadata", "spec", "status"]);
        assert_eq!([0, 1, 3, 4].map(|number| pod.find_field(number)), [None, Some(0), Some(2), None]);
    }
}
