//! The type of a value, as far as `check` knows it. Types only grow: a variable has the join of everything that is
//! stored in it anywhere. A join omits `()`, because scripts test for it before they use a value.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use etcdsh_core::args::Kind;
use etcdsh_core::report::{Column, ReportShape};
use rhai::{Array, Dynamic, FLOAT, INT, Position};

use crate::script::quantities::NumberUnit;

/// Limit for the known strings of one type.
const MAX_LITERALS: usize = 32;
/// Limits for the depth of a type and for its parts. A larger one comes from a value that contains itself.
const MAX_DEPTH: usize = 8;
const MAX_PARTS: usize = 2000;

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) enum ScriptType {
    /// No value is known to get here.
    #[default]
    Never,
    Any,
    Unit,
    /// The result of a statement, or of the named function, which returns nothing.
    Nothing(Option<Rc<str>>),
    Bool(Option<bool>),
    Int(Option<INT>, Option<NumberUnit>),
    Float(Option<FLOAT>),
    Text(TextType),
    Char,
    Blob,
    Range,
    Cluster,
    /// The handle of multiple clusters.
    Clusters,
    List(Rc<ScriptType>),
    Rows(Rc<ScriptType>),
    Map(Rc<MapType>),
    Closure(ClosureType),
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum TextType {
    Unknown,
    /// A key or value of the store, which may be a blob.
    KeyBytes,
    /// A string in a result that is not a size, duration or time.
    Name,
    Time,
    /// One of these string literals.
    Literals(Rc<BTreeSet<String>>),
    Choice(&'static [&'static str]),
    ErrorCode,
}

/// A function of the script as a value.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct ClosureType {
    pub(super) function: usize,
    /// Number of parameters, without captured variables.
    pub(super) params: usize,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct MapType {
    /// All fields that the map may have, unless it is open.
    pub(super) fields: BTreeMap<String, FieldType>,
    /// For an open map, the type of the fields whose names are not known.
    pub(super) others: Option<ScriptType>,
    /// The function whose result it is.
    pub(super) function: Option<Rc<str>>,
    /// True for the variable of `catch`, which may also be a string.
    pub(super) is_caught: bool,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct FieldType {
    pub(super) value: ScriptType,
    /// Where the script has set it, if it is sure to stay in the map.
    pub(super) origin: Option<FieldOrigin>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct FieldOrigin {
    pub(super) script: usize,
    pub(super) pos: Position,
    /// True if it was added to a map that existed before.
    pub(super) is_added: bool,
}

pub(super) const TEXT: ScriptType = ScriptType::Text(TextType::Unknown);
pub(super) const INTEGER: ScriptType = ScriptType::Int(None, None);
pub(super) const BOOLEAN: ScriptType = ScriptType::Bool(None);

impl ScriptType {
    pub(super) fn list_of(item: ScriptType) -> Self {
        ScriptType::List(Rc::new(item))
    }

    pub(super) fn open_map(values: ScriptType) -> Self {
        MapType { others: Some(values), ..MapType::default() }.into()
    }

    pub(super) fn from_literal(text: &str) -> Self {
        ScriptType::Text(TextType::Literals(Rc::new([text.to_owned()].into())))
    }

    /// Returns the type of a value that is written in the script.
    pub(super) fn from_value(value: &Dynamic) -> Self {
        if let Ok(number) = value.as_int() {
            ScriptType::Int(Some(number), NumberUnit::of(value))
        } else if let Ok(number) = value.as_float() {
            ScriptType::Float(Some(number).filter(|number| !number.is_nan()))
        } else if let Ok(flag) = value.as_bool() {
            ScriptType::Bool(Some(flag))
        } else if value.is_string() {
            ScriptType::from_literal(&value.to_string())
        } else if let Some(items) = value.read_lock::<Array>() {
            ScriptType::list_of(items.iter().map(ScriptType::from_value).collect())
        } else if value.is_unit() {
            ScriptType::Unit
        } else if value.is_char() {
            ScriptType::Char
        } else {
            ScriptType::Any
        }
    }

    /// Returns the type of a column in the result of a function.
    pub(super) fn from_kind(kind: Kind, function: &str) -> Self {
        match kind {
            Kind::Bool => BOOLEAN,
            Kind::Int => INTEGER,
            Kind::Size => ScriptType::Int(None, Some(NumberUnit::Bytes)),
            Kind::Elapsed => ScriptType::Int(None, Some(NumberUnit::Nanoseconds)),
            Kind::Float | Kind::Share => ScriptType::Float(None),
            Kind::Time => ScriptType::Text(TextType::Time),
            Kind::KeyBytes => ScriptType::Text(TextType::KeyBytes),
            Kind::Choice(words) => ScriptType::Text(TextType::Choice(words)),
            Kind::List(item) => ScriptType::list_of(ScriptType::from_kind(*item, function)),
            Kind::Record([]) | Kind::Map | Kind::Closure => ScriptType::Any,
            Kind::Record(columns) => {
                let field = |column: &Column| match (column.name, column.kind) {
                    ("code", Kind::Text) => ScriptType::Text(TextType::ErrorCode),
                    (_, kind) => ScriptType::from_kind(kind, function),
                };
                let fields = columns
                    .iter()
                    .map(|column| (column.name.to_owned(), FieldType { value: field(column), origin: None }));
                MapType { fields: fields.collect(), function: Some(function.into()), ..MapType::default() }.into()
            }
            _ => ScriptType::Text(TextType::Name),
        }
    }

    /// Returns the type of the result of an operation.
    pub(super) fn from_shape(shape: ReportShape, function: &str) -> Self {
        let row = ScriptType::from_kind(Kind::Record(shape.columns()), function);
        match shape {
            ReportShape::Record(_) | ReportShape::Maybe(_) => row,
            ReportShape::Table(_) => ScriptType::list_of(row),
            ReportShape::Stream(_) => ScriptType::Rows(Rc::new(row)),
        }
    }

    /// Returns a type that covers both.
    pub(super) fn join(&self, other: &ScriptType) -> ScriptType {
        use ScriptType::{Any, Bool, Float, Int, List, Map, Never, Nothing, Rows, Text, Unit};

        if self == other {
            return self.clone();
        }

        match (self, other) {
            (Never, known) | (known, Never) => known.clone(),
            (Nothing(_), Nothing(_)) => Nothing(None),
            (Nothing(_), known) | (known, Nothing(_)) => known.clone(),
            (Unit, known) | (known, Unit) => known.clone(),
            (Bool(_), Bool(_)) => BOOLEAN,
            // A sum begins with 0.
            (Int(Some(0), None), Int(_, unit)) | (Int(_, unit), Int(Some(0), None)) => Int(None, *unit),
            (Int(_, unit), Int(_, other)) if unit == other => Int(None, *unit),
            (Int(..), Int(..)) => INTEGER,
            (Float(_), Float(_)) => Float(None),
            (Text(TextType::Literals(texts)), Text(TextType::Literals(more)))
                if texts.union(more).count() <= MAX_LITERALS =>
            {
                Text(TextType::Literals(Rc::new(texts.union(more).cloned().collect())))
            }
            (Text(TextType::KeyBytes), Text(_)) | (Text(_), Text(TextType::KeyBytes)) => Text(TextType::KeyBytes),
            (Text(_), Text(_)) => TEXT,
            (List(item), List(other)) => List(Rc::new(item.join(other))),
            (Rows(item), Rows(other)) => Rows(Rc::new(item.join(other))),
            (Map(map), Map(other)) => map.join(other).into(),
            _ => Any,
        }
    }

    /// Returns the type after the value was changed in place.
    pub(super) fn without_value(&self) -> ScriptType {
        match self {
            ScriptType::Bool(_) => BOOLEAN,
            ScriptType::Int(_, unit) => ScriptType::Int(None, *unit),
            ScriptType::Float(_) => ScriptType::Float(None),
            ScriptType::Text(text) if *text != TextType::KeyBytes => TEXT,
            other => other.clone(),
        }
    }

    /// Reports whether the value is a literal in the script.
    pub(super) fn is_literal(&self) -> bool {
        use ScriptType::{Bool, Float, Int, Text};
        matches!(self, Bool(Some(_)) | Int(Some(_), _) | Float(Some(_)) | Text(TextType::Literals(_)))
    }

    /// Returns the string, if there is only one.
    pub(super) fn as_literal(&self) -> Option<&str> {
        match self {
            ScriptType::Text(TextType::Literals(texts)) if texts.len() == 1 => texts.first().map(String::as_str),
            _ => None,
        }
    }

    /// Returns the name of the type, if it is certain.
    pub(super) fn name(&self) -> Option<&'static str> {
        Some(match self {
            ScriptType::Never | ScriptType::Any | ScriptType::Unit | ScriptType::Nothing(_) => return None,
            ScriptType::Map(map) if map.is_caught => return None,
            ScriptType::Bool(_) => "bool",
            ScriptType::Int(..) => "int",
            ScriptType::Float(_) => "float",
            ScriptType::Text(_) => "string",
            ScriptType::Char => "char",
            ScriptType::Blob => "blob",
            ScriptType::Range => "range",
            ScriptType::Cluster | ScriptType::Clusters => "Cluster",
            ScriptType::List(_) => "array",
            ScriptType::Rows(_) => "Rows",
            ScriptType::Map(_) => "map",
            ScriptType::Closure(_) => "closure",
        })
    }

    /// Returns the type of what is computed from a value of no certain type.
    pub(super) fn derive_unknown(&self) -> ScriptType {
        if matches!(self, ScriptType::Never | ScriptType::Unit) { ScriptType::Never } else { ScriptType::Any }
    }

    pub(super) fn is_too_large(&self) -> bool {
        self.count_parts(0) > MAX_PARTS
    }

    fn count_parts(&self, depth: usize) -> usize {
        if depth > MAX_DEPTH {
            return MAX_PARTS;
        }

        match self {
            ScriptType::List(item) | ScriptType::Rows(item) => 1 + item.count_parts(depth + 1),
            ScriptType::Map(map) => 1 + map.values().map(|value| value.count_parts(depth + 1)).sum::<usize>(),
            _ => 1,
        }
    }
}

impl FromIterator<ScriptType> for ScriptType {
    fn from_iter<I: IntoIterator<Item = ScriptType>>(types: I) -> Self {
        types.into_iter().fold(ScriptType::Never, |all, next| all.join(&next))
    }
}

impl From<MapType> for ScriptType {
    fn from(map: MapType) -> Self {
        ScriptType::Map(Rc::new(map))
    }
}

impl MapType {
    pub(super) fn values(&self) -> impl Iterator<Item = &ScriptType> {
        self.fields.values().map(|field| &field.value).chain(&self.others)
    }

    /// Returns the type of a field, if the map may have it.
    pub(super) fn find_field(&self, name: &str) -> Option<ScriptType> {
        let own = self.fields.get(name).map(|field| &field.value);
        own.into_iter().chain(&self.others).cloned().reduce(|own, others| own.join(&others))
    }

    /// Returns the map after a value was stored in a field, whose name may be unknown.
    pub(super) fn with_field(&self, name: Option<&str>, value: &ScriptType, origin: FieldOrigin) -> MapType {
        let mut map = self.clone();
        let stored = match name {
            Some(name) => {
                let added = FieldType { value: ScriptType::Never, origin: Some(origin) };
                &mut map.fields.entry(name.to_owned()).or_insert(added).value
            }
            None => map.others.get_or_insert_default(),
        };

        *stored = stored.join(value);
        map
    }

    /// Returns the map after a field was removed, whose name may be unknown.
    pub(super) fn without_field(&self, name: Option<&str>) -> MapType {
        let mut map = self.clone();
        let removed = map.fields.iter_mut().filter(|(known, _)| name.is_none_or(|name| name == *known));
        for (_, field) in removed {
            field.origin = None;
        }
        map
    }

    pub(super) fn join(&self, other: &MapType) -> MapType {
        let covers = |whole: &MapType, part: &MapType| part.fields.keys().all(|name| whole.fields.contains_key(name));
        // Maps with different fields may be meant for different calls.
        let is_same_form = covers(self, other) || covers(other, self);

        let mut fields = BTreeMap::new();
        for (name, field) in self.fields.iter().chain(&other.fields) {
            let joined = match (self.fields.get(name), other.fields.get(name)) {
                (Some(a), Some(b)) => FieldType { value: a.value.join(&b.value), origin: b.origin.and(a.origin) },
                _ => FieldType { value: field.value.clone(), origin: if is_same_form { field.origin } else { None } },
            };
            fields.insert(name.clone(), joined);
        }

        MapType {
            fields,
            others: self.others.iter().chain(&other.others).cloned().reduce(|a, b| a.join(&b)),
            function: if self.function == other.function { self.function.clone() } else { None },
            is_caught: self.is_caught || other.is_caught,
        }
    }
}
