//! Results of operations. [`record!`](crate::record!) declares a row once. It yields the serializable struct and the
//! columns that help, tables and the reference pages show.

use std::marker::PhantomData;

use serde::Serialize;

pub use crate::args::{Column, ColumnRole};
use crate::error::{Error, Result};
use crate::stream::{RowStream, ValueStream};
use crate::value::{Record, Value, to_value};

/// A record with fixed columns in a fixed order.
pub trait Row: Serialize {
    /// Columns in order.
    const COLUMNS: &'static [Column];
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ReportShape {
    Record(&'static [Column]),
    /// One record, or nothing if it does not exist. Without columns, its fields are variable.
    Maybe(&'static [Column]),
    /// A list of records. Without columns, their fields are variable.
    Table(&'static [Column]),
    /// A list of records that may be long and arrives as a stream.
    Stream(&'static [Column]),
}

impl ReportShape {
    /// Returns the columns, in order.
    pub fn columns(self) -> &'static [Column] {
        match self {
            ReportShape::Record(columns)
            | ReportShape::Maybe(columns)
            | ReportShape::Table(columns)
            | ReportShape::Stream(columns) => columns,
        }
    }
}

/// Output of an operation, as a front end gets it.
#[derive(Debug)]
pub enum OperationOutput {
    /// A complete value.
    Value(Value),
    /// Rows that arrive while they are read.
    Stream(ValueStream),
}

impl OperationOutput {
    /// Returns true for rows that arrive when something happens.
    pub fn is_live(&self) -> bool {
        matches!(self, OperationOutput::Stream(rows) if rows.is_live())
    }
}

/// A type that an operation may return: a row, a `Vec` of rows, an `Option` of a row, or a stream of rows.
pub trait OperationReport {
    const SHAPE: ReportShape;

    /// Converts the result for a front end.
    ///
    /// # Errors
    /// A number is out of range.
    fn into_output(self) -> Result<OperationOutput>;
}

impl<T: Row> OperationReport for T {
    const SHAPE: ReportShape = ReportShape::Record(T::COLUMNS);
    fn into_output(self) -> Result<OperationOutput> {
        to_output(&self)
    }
}

impl<T: Row> OperationReport for Vec<T> {
    const SHAPE: ReportShape = ReportShape::Table(T::COLUMNS);
    fn into_output(self) -> Result<OperationOutput> {
        // Each row is freed once it is converted, so that a long table is not in memory twice.
        let mut rows = Vec::with_capacity(self.len());
        for row in self {
            rows.push(to_value(&row).map_err(Error::internal)?);
        }
        Ok(OperationOutput::Value(Value::List(rows)))
    }
}

impl<T: Row> OperationReport for Option<T> {
    const SHAPE: ReportShape = ReportShape::Maybe(T::COLUMNS);
    fn into_output(self) -> Result<OperationOutput> {
        to_output(&self)
    }
}

impl<T: Row + Send + 'static> OperationReport for RowStream<T> {
    const SHAPE: ReportShape = ReportShape::Stream(T::COLUMNS);
    fn into_output(self) -> Result<OperationOutput> {
        Ok(OperationOutput::Stream(self.into_value_stream()))
    }
}

/// The result of another operation, passed on unchanged.
pub struct ForwardedReport<T>(Value, PhantomData<T>);

impl<T> ForwardedReport<T> {
    /// Passes on a result.
    pub fn new(answer: Value) -> Self {
        ForwardedReport(answer, PhantomData)
    }
}

impl<T: Row> OperationReport for ForwardedReport<T> {
    const SHAPE: ReportShape = ReportShape::Record(T::COLUMNS);
    fn into_output(self) -> Result<OperationOutput> {
        Ok(OperationOutput::Value(self.0))
    }
}

/// A record with variable fields, or nothing if it does not exist.
pub struct VariableRecord(pub Option<Record>);

impl OperationReport for VariableRecord {
    const SHAPE: ReportShape = ReportShape::Maybe(&[]);
    fn into_output(self) -> Result<OperationOutput> {
        Ok(OperationOutput::Value(self.0.map_or(Value::Null, Value::Record)))
    }
}

/// Records with variable fields, such as Kubernetes objects.
pub struct VariableRows(pub Vec<Record>);

impl OperationReport for VariableRows {
    const SHAPE: ReportShape = ReportShape::Table(&[]);
    fn into_output(self) -> Result<OperationOutput> {
        Ok(OperationOutput::Value(Value::List(self.0.into_iter().map(Value::Record).collect())))
    }
}

fn to_output<T: Serialize>(report: &T) -> Result<OperationOutput> {
    to_value(report).map(OperationOutput::Value).map_err(Error::internal)
}

/// Declares a row as a struct whose fields are the columns. The doc comment of a field is the help text of its column.
/// A column with messages from etcdsh, which may mention commands, has the attribute
/// `serde(serialize_with = "serialize_message")`. The attribute `role` sets its [`ColumnRole`].
///
/// A block `internal { … }` after the struct adds fields that are no columns: facts that users read in a message.
///
/// ```
/// etcdsh_base::record! {
///     /// One animal.
///     pub struct Animal {
///         /// Name.
///         name: String,
///         /// Weight in kg, if known.
///         weight: Option<i64>,
///     }
/// }
/// ```
#[macro_export]
macro_rules! record {
    (
        $(#[$meta:meta])*
        pub struct $name:ident {
            $(
                $(#[doc = $doc:literal])* $(#[role($role:ident)])? $(#[serde($($serde:tt)*)])? $field:ident : $type:ty
            ),* $(,)?
        }
        $( internal { $( $(#[doc = $internal_doc:literal])* $internal:ident : $internal_type:ty ),* $(,)? } )?
    ) => {
        $(#[$meta])*
        #[derive(Debug, Clone, serde::Serialize)]
        pub struct $name {
            $( $(#[doc = $doc])* $(#[serde($($serde)*)])? pub $field: $type, )*
            $($( $(#[doc = $internal_doc])* #[serde(skip)] pub $internal: $internal_type, )*)?
        }

        impl $crate::report::Row for $name {
            const COLUMNS: &'static [$crate::report::Column] = &[
                $( $crate::report::Column {
                    name: $crate::report::column_name(stringify!($field)),
                    doc: concat!($($doc),*),
                    kind: $crate::record!(@kind $type $(, $($serde)*)?),
                    optional: <$type as $crate::args::Typed>::NULLABLE,
                    role: $crate::record!(@role $($role)?),
                } ),*
            ];
        }

        impl $crate::args::Typed for $name {
            const KIND: $crate::args::Kind = $crate::args::Kind::Record(<$name as $crate::report::Row>::COLUMNS);
        }
    };
    (@kind $type:ty) => { <$type as $crate::args::Typed>::KIND };
    // The only serde attribute of columns is the one for messages.
    (@kind $type:ty, $($serde:tt)*) => { $crate::args::to_message_kind(<$type as $crate::args::Typed>::KIND) };
    (@role) => { $crate::report::ColumnRole::Plain };
    (@role $role:ident) => { $crate::report::ColumnRole::$role };
}

/// Returns the name of a column: the field name without the `r#` of a Rust keyword.
#[doc(hidden)]
pub const fn column_name(field: &'static str) -> &'static str {
    match field.as_bytes() {
        [b'r', b'#', ..] => field.split_at(2).1,
        _ => field,
    }
}
