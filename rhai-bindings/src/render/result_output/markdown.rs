//! Markdown tables, for tickets and pages.

use std::io::Write;

use etcdsh_core::args::Kind;
use etcdsh_core::output::display::format_cell;
use etcdsh_core::report::Column;
use itertools::Itertools;

use super::{RowResult, WriteResultError, column_names, list_cells};

/// Characters with a meaning in Markdown or HTML. Users' text with them stays text.
const SPECIAL: &[char] = &['\\', '`', '*', '_', '[', ']', '<', '>', '|', '~', '&', '#', '$', '!'];

/// Writes rows as a table.
pub(super) fn write_markdown<E>(
    out: &mut dyn Write,
    columns: Option<&'static [Column]>,
    rows: impl Iterator<Item = RowResult<E>>,
) -> Result<(), WriteResultError<E>> {
    let mut rows = rows.peekable();
    let first = match rows.peek() {
        Some(Ok(row)) => Some(row),
        _ => None,
    };
    let names = column_names(columns, first);
    if names.is_empty() {
        for row in rows {
            row?;
        }
        return Ok(());
    }

    let kinds: Vec<Kind> = names.iter().map(|name| find_kind(columns, name)).collect();
    write_line(out, names.iter().map(|name| escape_markdown(name)))?;
    let is_number = |kind: &Kind| matches!(kind, Kind::Int | Kind::Float | Kind::Share | Kind::Size | Kind::Elapsed);
    write_line(out, kinds.iter().map(|kind| if is_number(kind) { "---:" } else { "---" }.to_owned()))?;

    for row in rows {
        let row = row?;
        let cells = list_cells(&names, &row);
        write_line(
            out,
            cells.into_iter().zip(&kinds).map(|(cell, kind)| escape_markdown(&format_cell(cell, *kind, usize::MAX))),
        )?;
    }
    Ok(())
}

fn find_kind(columns: Option<&'static [Column]>, name: &str) -> Kind {
    columns
        .and_then(|columns| columns.iter().find(|column| column.name == name))
        .map_or(Kind::Map, |column| column.kind)
}

fn write_line(out: &mut dyn Write, mut cells: impl Iterator<Item = String>) -> std::io::Result<()> {
    writeln!(out, "| {} |", cells.join(" | "))
}

fn escape_markdown(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            // A site would notify the person of that name.
            '@' => escaped.push_str("@\u{200b}"),
            special if SPECIAL.contains(&special) => escaped.extend(['\\', special]),
            other => escaped.push(other),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;
    use etcdsh_core::value::Value;

    #[test]
    fn text_has_no_markup() {
        assert_eq!(escape_markdown("a|b <script> [x](y) `c` *d*"), r"a\|b \<script\> \[x\](y) \`c\` \*d\*");
        assert_eq!(escape_markdown("/registry/pods/a-b.c"), "/registry/pods/a-b.c");
    }

    #[test]
    fn rows_are_one_line_each() {
        let row = Value::Record([("key", Value::from("a\nb")), ("lease", Value::Null)].into_iter().collect());
        let mut out = Vec::new();
        write_markdown::<()>(&mut out, None, std::iter::once(Ok(row))).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "| key | lease |\n| --- | --- |\n| a\\\\nb |  |\n");
    }
}
