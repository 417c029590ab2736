//! Columns of a record. Rhai maps do not keep the order of their fields, so the record types of the catalogue with the
//! same names set it. They also have the units of sizes and durations.

use std::sync::LazyLock;

use etcdsh_base::args::Kind;
use etcdsh_base::report::{Column, ColumnRole};
use etcdsh_base::units::format_seconds;
use etcdsh_base::value::{Record, Value, parse_time};
use etcdsh_observe::call::operation::CatalogueEntry;

use super::cell::format_cell;
use crate::catalogue::CATALOGUE;
use crate::output::multi_cluster::choose_shape;

/// Columns of all record types in the catalogue, including nested ones.
static RECORD_TYPES: LazyLock<Vec<&'static [Column]>> =
    LazyLock::new(|| CATALOGUE.iter().flat_map(record_types).collect());

/// Returns the columns of all record types in an operation's result.
pub fn record_types(entry: &CatalogueEntry) -> Vec<&'static [Column]> {
    let mut forms = Vec::new();
    collect_record_types(entry.shape.columns(), &mut forms);
    if entry.spec.multi_cluster.is_some() {
        forms.push(choose_shape(entry, true).columns());
    }
    forms
}

fn collect_record_types(columns: &'static [Column], forms: &mut Vec<&'static [Column]>) {
    forms.push(columns);
    for column in columns {
        let mut kind = column.kind;
        while let Kind::List(item) = kind {
            kind = *item;
        }
        if let Kind::Record(inner) = kind {
            collect_record_types(inner, forms);
        }
    }
}

/// A column of human-readable output.
#[derive(Debug, Clone, PartialEq)]
pub struct ShownColumn {
    /// Name.
    pub name: String,
    /// Declaration in the catalogue; fields of a script's own maps have none.
    pub declared: Option<&'static Column>,
}

impl ShownColumn {
    fn new(column: &'static Column) -> Self {
        ShownColumn { name: column.name.to_owned(), declared: Some(column) }
    }

    /// Returns the kind of the values.
    pub fn kind(&self) -> Kind {
        self.declared.map_or(Kind::Map, |column| column.kind)
    }

    /// Formats one of its values in one line.
    pub fn format_value(&self, value: &Value, limit: usize) -> String {
        if self.role() == ColumnRole::Exact
            && let Some(time) = parse_time(value)
        {
            return format_seconds(time);
        }
        format_cell(value, self.kind(), limit)
    }

    /// Returns the role of the column.
    pub fn role(&self) -> ColumnRole {
        self.declared.map_or(ColumnRole::Plain, |column| column.role)
    }
}

/// Returns the columns of a declared record type.
pub fn list_columns(columns: &'static [Column]) -> Vec<ShownColumn> {
    columns.iter().map(ShownColumn::new).collect()
}

/// Returns the columns of a record in order: those of the record type with exactly these fields, or else its fields.
pub fn find_columns(record: &Record) -> Vec<ShownColumn> {
    let fits = |form: &&&'static [Column]| {
        form.len() == record.len() && form.iter().all(|column| record.get(column.name).is_some())
    };
    match RECORD_TYPES.iter().find(fits) {
        Some(form) => list_columns(form),
        None => record.iter().map(|(name, _)| ShownColumn { name: name.to_owned(), declared: None }).collect(),
    }
}

/// Returns the columns of several records. Later records may have more fields than the first.
pub(super) fn merge_columns(rows: &[&Record]) -> Vec<ShownColumn> {
    let mut columns = rows.first().map(|row| find_columns(row)).unwrap_or_default();
    for row in rows {
        for (name, _) in row.iter() {
            if !columns.iter().any(|known| known.name == name) {
                columns.push(ShownColumn { name: name.to_owned(), declared: None });
            }
        }
    }
    columns
}

/// Returns columns in which the details are shown too, unless they are nested values. Columns are static, so this leaks
/// a few.
pub fn reveal_details(columns: &'static [Column]) -> &'static [Column] {
    let mut revealed = columns.to_vec();
    for column in &mut revealed {
        if let Kind::List(Kind::Record(inner)) = column.kind {
            column.kind = Kind::List(Box::leak(Box::new(Kind::Record(reveal_details(inner)))));
        } else if column.role == ColumnRole::Detail && !matches!(column.kind, Kind::Record(_) | Kind::Map) {
            column.role = ColumnRole::Plain;
        }
    }
    revealed.leak()
}
