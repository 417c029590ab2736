//! Help for a missing map field. The engine reports only its name and position.

use etcdsh_core::error::find_similar_name;
use etcdsh_core::output::display::record_types;
use etcdsh_core::report::{Column, ReportShape};
use rhai::{Map, Scope};

use crate::script::docs::find_operation;
use crate::script::tokens::{CursorContext, TokenKind, cursor_context, tokenize};
use crate::script::variables::list_visible_variables;

/// Limit for listed fields of a variable.
const MAX_FIELDS: usize = 60;

/// Name of a variable that holds a map, and the names of the fields.
pub type MapFields = (String, Vec<String>);

/// Returns the fields of all variables that hold a map.
pub(crate) fn map_fields(scope: &Scope<'_>) -> Vec<MapFields> {
    let fields = |map: &Map| map.keys().take(MAX_FIELDS).map(ToString::to_string).collect();
    let maps = list_visible_variables(scope)
        .filter_map(|(name, _, value)| value.read_lock::<Map>().map(|map| (name.to_owned(), fields(&map))));
    maps.collect()
}

/// Suggests a field in place of a missing one. `before` is the text in front of the field, `script` the whole text.
pub(crate) fn suggest_field(field: &str, before: &str, script: &str, variables: &[MapFields]) -> Option<String> {
    let (known, is_sure) = match cursor_context(before) {
        CursorContext::CallResult { function, item, .. } => (result_columns(function, item)?, true),
        CursorContext::Method { receiver: Some(name), .. } => match variables.iter().find(|(known, _)| known == name) {
            Some((_, fields)) => (fields.iter().map(String::as_str).collect(), true),
            None => script_columns(script),
        },
        _ => script_columns(script),
    };

    // The record of another operation may have a field with exactly this name.
    let known: Vec<&str> = known.into_iter().filter(|known| *known != field).collect();
    match find_similar_name(field, &known) {
        Some(near) => Some(format!("did you mean {near}?")),
        None if is_sure && !known.is_empty() => Some(format!("available fields: {}", known.join(", "))),
        None => None,
    }
}

fn column_names(columns: &'static [Column]) -> impl Iterator<Item = &'static str> {
    columns.iter().map(|column| column.name)
}

/// Returns the columns of an operation's result, or of one item of it.
fn result_columns(function: &str, item: bool) -> Option<Vec<&'static str>> {
    match find_operation(function)?.shape {
        ReportShape::Record(columns) | ReportShape::Maybe(columns) if !item => Some(column_names(columns).collect()),
        ReportShape::Table(columns) if item => Some(column_names(columns).collect()),
        _ => None,
    }
}

/// Returns the columns of all operations called in a script, and whether they belong to a single record type.
fn script_columns(script: &str) -> (Vec<&'static str>, bool) {
    let words = tokenize(script).into_iter().filter(|piece| piece.kind == TokenKind::Word);
    let called = words.filter_map(|piece| find_operation(script.get(piece.range)?));

    let mut found: Vec<&'static [Column]> = called.flat_map(record_types).collect();
    found.sort_by_key(|columns| columns.as_ptr());
    found.dedup_by_key(|columns| columns.as_ptr());
    (found.iter().flat_map(|columns| column_names(columns)).collect(), found.len() == 1)
}
