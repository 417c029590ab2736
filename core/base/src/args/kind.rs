//! Types of parameters and columns.

use crate::value::{Value, parse_elapsed, parse_size};

/// A column of a result.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Column {
    /// Name in snake_case. Scripts rely on it: columns are added, never renamed.
    pub name: &'static str,
    /// Help text of one sentence.
    pub doc: &'static str,
    /// Type of its values.
    pub kind: Kind,
    /// True if it may be null.
    pub optional: bool,
    /// Use in a text for people.
    pub role: ColumnRole,
}

/// Use of a column in a text for people. Programs get all columns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ColumnRole {
    /// Shown if there is room.
    Plain,
    /// Tells whether something is wrong. It is coloured and always shown, and the exit code of `etcdsh` comes from it.
    Verdict,
    /// Shown if the column before it is empty.
    Fallback,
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
    /// Text.
    Text,
    /// Sentences of etcdsh, which may name commands.
    Message,
    /// A key or value of the store: text if it is printable, bytes otherwise.
    KeyBytes,
    /// A size in bytes.
    Size,
    /// A duration.
    Elapsed,
    /// A point in time.
    Time,
    /// A file or folder. A relative path starts in the caller's folder.
    Path,
    /// A file with a secret. Without it, the front end reads the secret itself, and never takes it as an argument.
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
    /// A closure.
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
        match self {
            Kind::Int => text.parse().ok().map(Value::Int),
            Kind::Bool => Some(Value::Bool(text == "true")),
            Kind::Elapsed => parse_elapsed(&value).map(Value::Elapsed),
            Kind::Size => parse_size(&value).map(Value::Size),
            _ => None,
        }
        .unwrap_or(value)
    }
}

/// Returns the kind of a column that holds sentences in place of other text.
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
    /// True if a parameter of this type may be left out.
    const OPTIONAL: bool = false;
    /// True if a column of this type may be null. A switch may be left out, but is never null.
    const NULLABLE: bool = false;
}

macro_rules! typed {
    ($($type:ty = $kind:ident),* $(,)?) => { $(impl Typed for $type { const KIND: Kind = Kind::$kind; })* };
}

typed! {
    i64 = Int, u32 = Int, f64 = Float, String = Text, Value = Map, std::path::PathBuf = Path,
    crate::units::ByteSize = Size, crate::units::ShareOfWhole = Share, crate::units::ElapsedTime = Elapsed, crate::units::UtcTimestamp = Time,
    crate::units::KeyBytes = KeyBytes, crate::units::ClosureId = Closure,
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
