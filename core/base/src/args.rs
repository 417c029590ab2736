//! Parameters and arguments of operations. [`args!`](crate::args!) declares a struct once. It yields the type that the operation
//! reads and the parameters that its card lists. Missing, unknown and default arguments are handled here for all front ends.

mod argument_error;
mod de;
mod dry_run;
mod kind;

pub use argument_error::{BadArgument, CLOSURE_RESULT};
pub use de::{from_record, from_value};
pub use dry_run::{DRY_RUN, is_dry_run_flag};
pub use kind::{Column, ColumnRole, Kind, Typed, to_message_kind};

use crate::error::find_similar_name;
use crate::value::{Record, Value};

/// One parameter of an operation.
#[derive(Debug, Clone, Copy)]
pub struct Param {
    /// Name in snake_case; Nushell shows it in kebab-case.
    pub name: &'static str,
    /// Help text of one sentence.
    pub doc: &'static str,
    /// Type of its values.
    pub kind: Kind,
    /// True if it is given by position rather than by name.
    pub positional: bool,
    /// True if a call without it is refused.
    pub required: bool,
    /// Default value, as a user would write it.
    pub default: Option<&'static str>,
}

impl Param {
    /// Returns the help text without the blank that starts a doc comment.
    pub fn trimmed_doc(&self) -> &'static str {
        self.doc.trim()
    }

    /// Returns the default as a value of the parameter's kind.
    pub fn default_value(&self) -> Option<Value> {
        self.default.map(|text| self.kind.parse_literal(text))
    }
}

/// Arguments of an operation.
pub trait Args: Sized {
    /// Parameters of this operation, positional ones first.
    const PARAMS: &'static [Param];
    /// Parameters that it shares with other operations.
    const SHARED_PARAMS: &'static [Param] = &[];

    /// Reads the arguments from a record that has a value or default for every parameter.
    ///
    /// # Errors
    /// An argument has the wrong type or an invalid value.
    fn read(record: Record) -> Result<Self, BadArgument>;

    /// Checks one value without the other arguments. An unknown parameter accepts any value. Both a check of a script and a
    /// call read the value with the same type.
    ///
    /// # Errors
    /// The value has the wrong type or is invalid.
    fn fits(name: &str, value: Value) -> Result<(), BadArgument>;
}

/// Completes the caller's arguments: refuses unknown names, fills in defaults, and reports a missing argument. Paths become
/// absolute here, because the process may run in another folder than its caller.
///
/// # Errors
/// An argument is unknown or missing.
pub fn complete_args(
    params: &[&[Param]],
    mut given: Record,
    absolute: &dyn Fn(&str) -> std::path::PathBuf,
) -> Result<Record, BadArgument> {
    let all = || params.iter().flat_map(|group| group.iter());
    if let Some(unknown) = given.iter().find_map(|(name, _)| find_unknown(params, name)) {
        return Err(unknown);
    }
    dry_run::check_dry_run_not_value(params, &given)?;
    let mut complete = Record::with_capacity(all().count());
    for param in all() {
        complete.push(param.name, resolve_value(param, given.remove(param.name), absolute)?);
    }
    Ok(complete)
}

/// Returns an error if no parameter has this name.
fn find_unknown(params: &[&[Param]], name: &str) -> Option<BadArgument> {
    let known: Vec<_> = params.iter().flat_map(|group| group.iter()).map(|param| param.name).collect();
    let unknown = || BadArgument::Unknown {
        name: name.to_owned(),
        suggestion: find_similar_name(name, &known),
        known: known.clone(),
    };
    (!known.contains(&name)).then(unknown)
}

/// Returns the given value of a parameter, or its default.
fn resolve_value(
    param: &Param,
    given: Option<Value>,
    absolute: &dyn Fn(&str) -> std::path::PathBuf,
) -> Result<Value, BadArgument> {
    match given {
        Some(Value::Null) | None => match (param.default_value(), param.required) {
            (Some(default), _) => Ok(default),
            (None, true) => Err(BadArgument::Missing { name: param.name, doc: param.doc }),
            (None, false) => Ok(absent_value(param.kind)),
        },
        Some(Value::Text(path)) if matches!(param.kind, Kind::Path | Kind::SecretFile) => {
            if path.is_empty() {
                return Err(BadArgument::invalid(param.name, "is an empty path", "give a file or folder"));
            }
            if path == "-" {
                let help =
                    "give a path, such as ./- for a file of that name, or run the program etcdsh with a plain command";
                return Err(BadArgument::invalid(
                    param.name,
                    "is -, but there is no standard input or output here",
                    help,
                ));
            }
            Ok(Value::Text(absolute(&path).to_string_lossy().into_owned()))
        }
        Some(value) => Ok(value),
    }
}

/// Parameters of an operation without their Rust types, to check a call before it runs.
#[derive(Clone, Copy)]
pub struct ParamList {
    /// Parameters of this operation, then those that it shares with others.
    pub params: [&'static [Param]; 2],
    fits: fn(&str, Value) -> Result<(), BadArgument>,
}

impl ParamList {
    /// Returns the parameters that `A` declares.
    pub const fn for_args<A: Args>() -> Self {
        ParamList { params: [A::PARAMS, A::SHARED_PARAMS], fits: A::fits }
    }

    /// Returns all parameters: positional, named, shared.
    pub fn all_params(&self) -> impl Iterator<Item = &'static Param> + use<> {
        self.params.into_iter().flatten()
    }

    /// Returns the positional parameters in order.
    pub fn positional_params(&self) -> impl Iterator<Item = &'static Param> + use<> {
        self.all_params().filter(|param| param.positional)
    }

    /// Returns the option that selects keys or members. Users often give its value by position.
    pub fn find_main_option(&self) -> Option<&'static Param> {
        let first = self.all_params().find(|param| !param.positional);
        first.filter(|param| matches!(param.kind, Kind::KeyBytes | Kind::List(Kind::Member)))
    }

    /// Merges positional and named arguments into one record.
    ///
    /// # Errors
    /// There are more values than positional parameters, or a parameter is given twice.
    pub fn merge_args(
        &self,
        operation: &'static str,
        positional: Vec<Value>,
        mut named: Record,
    ) -> Result<Record, BadArgument> {
        let (takes, given) = (self.positional_params().count(), positional.len());
        if given > takes {
            let option = self.find_main_option().map(|param| param.name);
            return Err(BadArgument::TooMany { operation, takes, given, option });
        }
        for (param, value) in self.positional_params().zip(positional) {
            if named.get(param.name).is_some() {
                return Err(BadArgument::invalid(param.name, "is given twice", "give it once, by position or by name"));
            }
            named.insert(param.name, value);
        }
        Ok(named)
    }

    /// Checks one argument before the call runs: its name, and its value if that is already known.
    ///
    /// # Errors
    /// There is no such parameter, or the value does not fit it.
    pub fn check_arg(&self, name: &str, value: Option<Value>) -> Result<(), BadArgument> {
        if let Some(unknown) = find_unknown(&self.params, name) {
            return Err(unknown);
        }
        let (Some(param), Some(value)) = (self.all_params().find(|param| param.name == name), value) else {
            return Ok(());
        };
        let value = resolve_value(param, Some(value), &|path| path.into())?;
        (self.fits)(name, value).map_err(|bad| bad.for_argument(name))
    }

    /// Returns an error for the first required parameter that is not in `given`.
    pub fn find_missing(&self, given: &[&str]) -> Option<BadArgument> {
        let lacking = self.all_params().find(|param| param.required && !given.contains(&param.name))?;
        Some(BadArgument::Missing { name: lacking.name, doc: lacking.doc })
    }
}

fn absent_value(kind: Kind) -> Value {
    match kind {
        Kind::Bool => Value::Bool(false),
        _ => Value::Null,
    }
}

/// Declares the arguments of an operation: positional ones in parentheses, named ones in braces. Each has a doc comment, a type
/// and, after `=`, an optional default.
///
/// ```
/// etcdsh_base::args! {
///     /// Arguments for reading a key.
///     pub struct ReadArgs(
///         /// Key to read.
///         key: String,
///     ) {
///         /// Revision to read at.
///         revision: Option<i64>,
///         /// Maximum number of results.
///         limit: i64 = 10,
///     }
/// }
/// ```
#[macro_export]
macro_rules! args {
    (
        $(#[$meta:meta])*
        pub struct $name:ident (
            $( $(#[doc = $pdoc:literal])* $pos:ident : $ptype:ty $(= $pdefault:literal)? ),* $(,)?
        ) {
            $( $(#[doc = $doc:literal])* $field:ident : $type:ty $(= $default:literal)? ),* $(,)?
        }
    ) => {
        $(#[$meta])*
        #[derive(Debug, Clone, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            $( $(#[doc = $pdoc])* pub $pos: $ptype, )*
            $( $(#[doc = $doc])* pub $field: $type, )*
        }

        impl $crate::args::Args for $name {
            const PARAMS: &'static [$crate::args::Param] = &[
                $( $crate::args!(@param $pos, $ptype, true, concat!($($pdoc),*), $($pdefault)?), )*
                $( $crate::args!(@param $field, $type, false, concat!($($doc),*), $($default)?), )*
            ];

            fn read(record: $crate::value::Record) -> Result<Self, $crate::args::BadArgument> {
                $crate::args::from_record(record)
            }

            fn fits(name: &str, value: $crate::value::Value) -> Result<(), $crate::args::BadArgument> {
                let given = (name, value);
                match given.0 {
                    $( stringify!($pos) => $crate::args::from_value::<$ptype>(given.1).map(drop), )*
                    $( stringify!($field) => $crate::args::from_value::<$type>(given.1).map(drop), )*
                    _ => Ok(()),
                }
            }
        }
    };
    (@param $name:ident, $type:ty, $positional:literal, $doc:expr, $($default:literal)?) => {
        $crate::args::Param {
            name: stringify!($name),
            doc: $doc,
            kind: <$type as $crate::args::Typed>::KIND,
            positional: $positional,
            required: !<$type as $crate::args::Typed>::OPTIONAL $( && concat!($default).is_empty() )?,
            default: $crate::args!(@default $($default)?),
        }
    };
    (@default) => { None };
    (@default $default:literal) => { Some(concat!($default)) };
}

crate::args! {
    /// Arguments of an operation that takes none.
    pub struct NoArgs() {}
}

/// Declares a fixed set of words as an enum. Scripts and files see each variant as its word.
#[macro_export]
macro_rules! choice {
    (
        $(#[$meta:meta])*
        pub enum $name:ident { $( $(#[doc = $doc:literal])* $variant:ident = $word:literal ),* $(,)? }
    ) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
        pub enum $name { $( $(#[doc = $doc])* #[serde(rename = $word)] $variant ),* }

        impl $name {
            /// Every member of the set.
            pub const ALL: &'static [$name] = &[$($name::$variant),*];

            /// Returns the word for it.
            pub const fn word(self) -> &'static str {
                match self { $( $name::$variant => $word ),* }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.word())
            }
        }

        impl $crate::args::Typed for $name {
            const KIND: $crate::args::Kind = $crate::args::Kind::Choice(&[$($word),*]);
        }
    };
}
