//! Parameters and arguments of operations. [`args!`](crate::args!) declares a struct once, and generates both the type
//! that the operation reads and the parameter list of its `OperationSpec`. Missing, unknown and default arguments are
//! handled here for all front ends.

mod de;
mod null;

use std::borrow::Cow;

use crate::error::{ErrorInfo, find_similar_name};
use crate::value::{Record, Value, parse_elapsed, parse_size};

pub use de::{from_record, from_value};
pub use null::{ALL_OPTIONS, SuggestOptionalFn};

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
    /// Returns the help text without the space that starts a doc comment.
    pub fn trimmed_doc(&self) -> &'static str {
        self.doc.trim()
    }

    /// Returns whether it is a duration that may also be typed as a number of seconds, as in etcdctl. Others need a
    /// unit, because an age of 7 may mean days.
    pub fn takes_seconds(&self) -> bool {
        self.name == "ttl"
    }

    /// Returns whether it takes all remaining positional arguments. None of them is split at its commas.
    pub fn takes_rest(&self) -> bool {
        self.positional && matches!(self.kind, Kind::List(Kind::Text | Kind::Path))
    }

    /// Returns the short form of a frequent flag. Each has one meaning in all commands, and `--allow` has none.
    pub fn short_flag(&self) -> Option<char> {
        if self.positional {
            return None;
        }

        Some(match self.name {
            "dry_run" => 'n',
            "profile" => 'P',
            "endpoints" => 'e',
            "prefix" => 'p',
            "members" => 'm',
            "limit" => 'l',
            "revision" => 'r',
            "keys_only" => 'k',
            "file" => 'f',
            _ => return None,
        })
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

    /// Checks one value without the other arguments. An unknown parameter accepts any value. Both a check of a script
    /// and a call read the value with the same type.
    ///
    /// # Errors
    /// The value has the wrong type or is invalid.
    fn fits(name: &str, value: Value) -> Result<(), BadArgument>;
}

/// Completes the caller's arguments: refuses unknown names, fills in defaults, and reports a missing argument. Paths
/// become absolute here, because the process may have a different working directory than its caller.
///
/// # Errors
/// An argument is unknown or missing.
pub fn complete_args(
    params: &[&[Param]],
    mut given: Record,
    absolute: &dyn Fn(&str) -> std::path::PathBuf,
) -> Result<Record, BadArgument> {
    if let Some(unknown) = given.iter().find_map(|(name, _)| find_unknown(params, name)) {
        return Err(unknown);
    }
    check_dry_run_not_value(params, &given)?;

    let all = || params.iter().flat_map(|group| group.iter());
    let mut complete = Record::with_capacity(all().count());
    for param in all() {
        complete.push(param.name, resolve_value(param, given.remove(param.name), absolute)?);
    }
    Ok(complete)
}

/// Returns an error if no parameter has this name.
fn find_unknown(params: &[&[Param]], name: &str) -> Option<BadArgument> {
    let known: Vec<_> = params.iter().flat_map(|group| group.iter()).map(|param| param.name).collect();
    if known.contains(&name) {
        return None;
    }
    Some(BadArgument::Unknown { name: name.to_owned(), suggestion: find_similar_name(name, &known), known })
}

/// Returns the ID or the name in the row of a member.
fn resolve_member_row(param: &Param, row: &Record) -> Result<Value, BadArgument> {
    // The change would run, although the caller has asked for a dry run.
    if row.get(DRY_RUN).is_some() {
        return Err(BadArgument::invalid(param.name, "is a row with dry_run", "pass the options after the row"));
    }

    let Some(member) = crate::member::MemberRef::from_row(row) else {
        let help = "pass a name, or a row of `member list` or `status`";
        return Err(BadArgument::invalid(param.name, "is a row without member_id, member or name", help));
    };
    Ok(Value::Text(member.0))
}

/// Returns the given value of a parameter, or its default.
fn resolve_value(
    param: &Param,
    given: Option<Value>,
    absolute: &dyn Fn(&str) -> std::path::PathBuf,
) -> Result<Value, BadArgument> {
    match given {
        Some(Value::Null) | None => match param.default_value() {
            Some(default) => Ok(default),
            None if param.required => Err(BadArgument::Missing { name: param.name, doc: param.doc }),
            None => Ok(absent_value(param.kind)),
        },
        Some(Value::Record(row)) if matches!(param.kind, Kind::Member | Kind::List(Kind::Member)) => {
            resolve_member_row(param, &row)
        }
        Some(Value::List(members)) if matches!(param.kind, Kind::List(Kind::Member)) => {
            let resolve = |member| match member {
                Value::Record(row) => resolve_member_row(param, &row),
                name => Ok(name),
            };
            members.into_iter().map(resolve).collect::<Result<_, _>>().map(Value::List)
        }
        Some(Value::List(paths)) if matches!(param.kind, Kind::List(Kind::Path)) => {
            let paths = paths.into_iter().map(|path| resolve_value(param, Some(path), absolute));
            paths.collect::<Result<_, _>>().map(Value::List)
        }
        Some(Value::Text(path)) if matches!(param.kind, Kind::Path | Kind::SecretFile | Kind::List(Kind::Path)) => {
            check_path(param, &path)?;
            Ok(Value::Text(absolute(&path).to_string_lossy().into_owned()))
        }
        Some(Value::Text(text)) if param.takes_seconds() => Ok(Kind::Int.parse_literal(&text)),
        Some(value) => Ok(value),
    }
}

fn check_path(param: &Param, path: &str) -> Result<(), BadArgument> {
    if path.is_empty() {
        return Err(BadArgument::invalid(param.name, "is an empty path", "pass the path of a file or directory"));
    }
    if path == "-" {
        let help = "pass a path (./- for a file named -), or run etcdsh from the command line to use a pipe";
        return Err(BadArgument::invalid(
            param.name,
            "is -, but standard input and output are not available here",
            help,
        ));
    }
    Ok(())
}

/// Parameters of an operation without their Rust types, to check a call before it runs.
#[derive(Clone, Copy)]
pub struct ParamList {
    /// Parameters of this operation, those for reading backups, and those that it shares with other changes.
    pub params: [&'static [Param]; 3],
    fits: FitsFn,
    /// Parameters that the front end handles itself.
    front_end: (&'static [Param], FitsFn),
    omitted_by_null: &'static [&'static str],
}

type FitsFn = fn(&str, Value) -> Result<(), BadArgument>;

impl ParamList {
    /// Returns the parameters that `A` declares.
    pub const fn for_args<A: Args>() -> Self {
        Self::for_both::<A, NoArgs>()
    }

    /// Returns the parameters of `A`, with those of `B` for reading backups.
    pub const fn for_both<A: Args, B: Args>() -> Self {
        ParamList {
            params: [A::PARAMS, B::PARAMS, A::SHARED_PARAMS],
            fits: fits_both::<A, B>,
            front_end: (&[], NoArgs::fits),
            omitted_by_null: &[],
        }
    }

    /// Returns the parameters that `A` and `B` declare.
    pub const fn for_groups<A: Args, B: Args>() -> Self {
        ParamList { params: [A::PARAMS, B::PARAMS, &[]], ..Self::for_both::<A, B>() }
    }

    /// Adds the parameters of `A`, which the front end takes out of a call before the operation runs.
    #[must_use]
    pub fn with_front_end<A: Args>(self) -> Self {
        ParamList { front_end: (A::PARAMS, A::fits), ..self }
    }

    /// Returns all parameters: positional, named, shared.
    pub fn all_params(&self) -> impl Iterator<Item = &'static Param> + use<> {
        self.params.into_iter().flatten().chain(self.front_end.0)
    }

    /// Returns the positional parameters in order.
    pub fn positional_params(&self) -> impl Iterator<Item = &'static Param> + use<> {
        self.all_params().filter(|param| param.positional)
    }

    /// Returns the option that selects keys or members. Users often give its value by position.
    pub fn main_option(&self) -> Option<&'static Param> {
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
        mut positional: Vec<Value>,
        mut named: Record,
    ) -> Result<Record, BadArgument> {
        let takes = self.positional_params().count();
        if positional.len() > takes && self.positional_params().last().is_some_and(Param::takes_rest) {
            let rest = positional.split_off(takes - 1);
            positional.push(Value::List(rest));
        }

        let given = positional.len();
        if given > takes {
            let option = self.main_option().map(|param| param.name);
            return Err(BadArgument::TooMany { operation, takes, given, option });
        }

        for (param, value) in self.positional_params().zip(positional) {
            if named.get(param.name).is_some() {
                return Err(BadArgument::invalid(
                    param.name,
                    "is given twice",
                    "pass the argument once, either by position or by name",
                ));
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
        let (front_end, fits_front_end) = self.front_end;
        if let Some(unknown) = find_unknown(&[self.params.as_slice(), &[front_end]].concat(), name) {
            return Err(unknown);
        }

        let Some(param) = self.all_params().find(|param| param.name == name) else { return Ok(()) };
        let Some(value) = value else { return Ok(()) };
        let value = resolve_value(param, Some(value), &|path| path.into())?;
        fits_front_end(name, value.clone())
            .and_then(|()| (self.fits)(name, value))
            .map_err(|bad| bad.for_argument(name))
    }

    /// Returns an error for the first required parameter that is not in `given`.
    pub fn find_missing(&self, given: &[&str]) -> Option<BadArgument> {
        let lacking = self.all_params().find(|param| param.required && !given.contains(&param.name))?;
        Some(BadArgument::Missing { name: lacking.name, doc: lacking.doc })
    }
}

fn fits_both<A: Args, B: Args>(name: &str, value: Value) -> Result<(), BadArgument> {
    A::fits(name, value.clone())?;
    B::fits(name, value)
}

fn absent_value(kind: Kind) -> Value {
    match kind {
        Kind::Bool => Value::Bool(false),
        _ => Value::Null,
    }
}

/// Declares the arguments of an operation: positional ones in parentheses, named ones in braces. Each has a doc
/// comment, a type and, after `=`, an optional default.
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

            /// Returns the name that scripts and files use for this variant.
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

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Column {
    /// Name in snake_case. Scripts rely on it, so a new name needs an upgrade step.
    pub name: &'static str,
    /// Help text of one sentence.
    pub doc: &'static str,
    /// Type of its values.
    pub kind: Kind,
    /// True if it may be null.
    pub optional: bool,
    /// How the column appears in human-readable output.
    pub role: ColumnRole,
}

/// How a column appears in human-readable output. Machine-readable output has all columns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ColumnRole {
    /// Shown if there is room.
    Plain,
    /// Tells whether something is wrong. It is coloured and always shown, and the exit code of `etcdsh` comes from it.
    Verdict,
    /// Shown if the column before it is empty.
    Fallback,
    /// A time that is shown to the second.
    Exact,
    /// Filled in by `--watch`, with a sparkline of the shares in the column before it.
    Trend,
    /// Not shown, because the summary or other columns say the same.
    Detail,
}

/// Type of a parameter or a column.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Kind {
    /// A switch or a boolean.
    Bool,
    /// An integer.
    Int,
    /// A floating-point number.
    Float,
    /// A share of a whole, from 0 to 1.
    Share,
    Text,
    /// An argument of a program. It is never split, and on the command line a list of them follows `--`.
    Word,
    /// A message from etcdsh, which may mention commands.
    Message,
    /// A key or value of the store: text if it is printable, bytes otherwise.
    KeyBytes,
    /// A size in bytes.
    Size,
    /// A duration.
    Elapsed,
    /// A point in time.
    Time,
    /// A file or directory. A relative path is resolved against the caller's working directory.
    Path,
    /// A file that contains a secret. If omitted, the front end reads the secret itself, never from an argument.
    SecretFile,
    /// A member: its name, its ID in hex, or one of its URLs.
    Member,
    /// The name of a profile.
    Profile,
    /// The name of a sandbox.
    Sandbox,
    /// The name of a member of a sandbox.
    SandboxMember,
    /// A run of a change: its name or a unique prefix.
    Run {
        /// True if the run must be resumable.
        open: bool,
    },
    Closure,
    /// One word of a fixed set.
    Choice(&'static [&'static str]),
    /// A list of values of one kind.
    List(&'static Kind),
    /// A record with these columns.
    Record(&'static [Column]),
    /// A record with variable fields.
    Map,
}

impl Kind {
    /// Parses a default or an example as a value of this kind. Text that does not fit stays text.
    pub fn parse_literal(self, text: &str) -> Value {
        let value = Value::from(text);
        let parsed = match self {
            Kind::Int => text.parse().ok().map(Value::Int),
            Kind::Bool => Some(Value::Bool(text == "true")),
            Kind::Elapsed => parse_elapsed(&value).map(Value::Elapsed),
            Kind::Size => parse_size(&value).map(Value::Size),
            _ => None,
        };
        parsed.unwrap_or(value)
    }
}

/// Returns the kind of a column that holds messages rather than ordinary strings.
pub const fn to_message_kind(kind: Kind) -> Kind {
    match kind {
        Kind::List(_) => Kind::List(&Kind::Message),
        _ => Kind::Message,
    }
}

/// A Rust type that parameters and columns can have.
pub trait Typed {
    /// Kind of its values.
    const KIND: Kind;
    /// True if a parameter of this type may be omitted.
    const OPTIONAL: bool = false;
    /// True if a column of this type may be null. A switch may be omitted, but is never null.
    const NULLABLE: bool = false;
}

macro_rules! typed {
    ($($type:ty = $kind:ident),* $(,)?) => { $(impl Typed for $type { const KIND: Kind = Kind::$kind; })* };
}

typed! {
    i64 = Int, u32 = Int, f64 = Float, String = Text, Value = Map, std::path::PathBuf = Path,
    crate::units::ByteSize = Size, crate::units::ShareOfWhole = Share, crate::units::ElapsedTime = Elapsed, crate::units::UtcTimestamp = Time,
    crate::units::KeyBytes = KeyBytes, crate::units::ValueBytes = KeyBytes, crate::units::ClosureId = Closure,
    crate::id::MemberId = Text, crate::id::ClusterId = Text, crate::id::LeaseId = Text, crate::id::Revision = Int,
}

impl Typed for bool {
    const KIND: Kind = Kind::Bool;
    const OPTIONAL: bool = true;
}

impl<T: Typed> Typed for Option<T> {
    const KIND: Kind = T::KIND;
    const OPTIONAL: bool = true;
    const NULLABLE: bool = true;
}

impl<T: Typed> Typed for Vec<T> {
    const KIND: Kind = Kind::List(&T::KIND);
    const OPTIONAL: bool = true;
}

/// An error in the arguments of a call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, ErrorInfo)]
#[info(code = "invalid_argument", argument = name.as_deref())]
pub enum BadArgument {
    #[error("the argument {name} is missing")]
    #[info(argument = *name)]
    #[help("specify {name}: {}", doc.trim())]
    Missing { name: &'static str, doc: &'static str },
    #[error("there is no argument named {name}")]
    #[info(argument = name.as_str())]
    #[help(if let Some(near) = suggestion, "did you mean {near}?")]
    #[help(if known.is_empty(), "no named arguments are accepted")]
    #[help("valid names: {}", known.join(", "))]
    Unknown { name: String, suggestion: Option<String>, known: Vec<&'static str> },
    #[error("too many positional arguments: `{operation}` takes {takes}, not {given}")]
    #[info(argument = None)]
    #[help(if let Some(option) = option, "pass the value as an option: `{operation} --{option}`")]
    TooMany { operation: &'static str, takes: usize, given: usize, option: Option<&'static str> },
    #[error("{} should be {expected}, not {found}", argument(name))]
    Type { name: Option<String>, expected: String, found: String },
    #[error("{} should be one of {}, not {found:?}", argument(name), expected.join(", "))]
    #[help(if let Some(near) = find_similar_name(found, &Vec::from_iter(expected.iter().map(String::as_str))), "did you mean {near}?")]
    Choice { name: Option<String>, found: String, expected: Vec<String> },
    /// The value has the right type, but is invalid.
    #[error("{} {problem}", argument(name))]
    #[help(help.clone())]
    Invalid { name: Option<String>, problem: String, help: Option<String> },
}

/// Stands for the name of an argument if the value is the result of a closure.
pub const CLOSURE_RESULT: &str = "the closure's result";

fn argument(name: &Option<String>) -> Cow<'static, str> {
    match name {
        Some(name) if name == CLOSURE_RESULT => Cow::Borrowed(CLOSURE_RESULT),
        Some(name) => Cow::Owned(format!("the argument {name}")),
        None => Cow::Borrowed("the value"),
    }
}

impl BadArgument {
    /// Creates an error for an invalid value; `problem` is a predicate that follows "the argument NAME".
    pub fn invalid(name: &str, problem: impl Into<String>, help: impl Into<String>) -> Self {
        BadArgument::Invalid { name: Some(name.to_owned()), problem: problem.into(), help: Some(help.into()) }
    }

    /// Sets the name of the argument, unless an inner value has set it already.
    pub fn for_argument(mut self, argument: &str) -> Self {
        if let BadArgument::Type { name, .. } | BadArgument::Choice { name, .. } | BadArgument::Invalid { name, .. } =
            &mut self
        {
            name.get_or_insert_with(|| argument.to_owned());
        }
        self
    }

    /// Limits the expected words to those that have an effect on this command.
    #[must_use]
    pub fn with_words_of(mut self, command: &str) -> Self {
        if let BadArgument::Choice { name: Some(param), expected, .. } = &mut self {
            expected.retain(|word| crate::codes::is_word_offered(command, param, word));
        }
        self
    }
}

// Detection of `--dry-run` in any spelling. A user who writes it wants no change, so it is never read as another
// argument.

/// Name of the dry-run parameter, which every change has.
pub const DRY_RUN: &str = "dry_run";

/// Returns true if a word is `--dry-run` in any spelling: `--dry_run`, `-dryrun`, or with the long dash that
/// autocorrection substitutes for two hyphens.
pub fn is_dry_run_flag(word: &str) -> bool {
    let is_dash = |letter: char| matches!(letter, '-' | '\u{2010}'..='\u{2015}' | '\u{2212}');
    let name = word.split('=').next().unwrap_or_default();
    let letters = name.chars().filter(|letter| !is_dash(*letter) && *letter != '_').flat_map(char::to_lowercase);
    name.starts_with(is_dash) && letters.eq("dryrun".chars())
}

/// Refuses `--dry-run` as the value of another option: in `--token --dry-run`, the value of the token is missing.
fn check_dry_run_not_value(params: &[&[Param]], given: &Record) -> Result<(), BadArgument> {
    let all = params.iter().flat_map(|group| group.iter());
    if !all.clone().any(|param| param.name == DRY_RUN) {
        return Ok(());
    }

    let is_flag = |value: &Value| value.as_text().is_some_and(is_dry_run_flag);
    for param in all.filter(|param| !param.positional) {
        let has_flag_as_value = match given.get(param.name) {
            Some(Value::List(items)) => items.iter().any(is_flag),
            Some(value) => is_flag(value),
            None => false,
        };
        if has_flag_as_value {
            let help = "specify a value for the option, or omit the option";
            return Err(BadArgument::invalid(param.name, "has `--dry-run` as its value", help));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("remov", Some("did you mean remove?"))]
    #[case("Remove", Some("did you mean remove?"))]
    #[case("move-leader", Some("did you mean move_leader?"))]
    #[case("xyz", None)]
    fn misspelled_choice_suggests_the_nearest_word(#[case] found: &str, #[case] help: Option<&str>) {
        let expected = ["remove", "move_leader"].map(str::to_owned).to_vec();
        let error = BadArgument::Choice { name: Some("action".to_owned()), found: found.to_owned(), expected };
        assert_eq!(error.help().as_deref(), help);
        let message = error.to_string();
        assert!(["remove", "move_leader", found].iter().all(|word| message.contains(word)), "{message}");
    }

    // Detection of `--dry-run` in any spelling. A user who writes it wants no change, so it is never read as another
    // argument.

    #[rstest]
    #[case("--dry-run", true)]
    #[case("--dry_run=true", true)]
    #[case("--DryRun", true)]
    #[case("-dry-run", true)]
    #[case("\u{2014}dry-run", true)]
    #[case("\u{2013}\u{2013}dry\u{2013}run", true)]
    #[case("dry-run", false)]
    #[case("--dry", false)]
    #[case("-n", false)]
    #[case("--dry-run-all", false)]
    fn dry_run_is_recognised(#[case] word: &str, #[case] expected: bool) {
        assert_eq!(is_dry_run_flag(word), expected);
    }
}
