//! Small edits of a TOML text that keep its comments and its layout. Each returns none if the text has a form that it
//! cannot edit.

use std::ops::Range;

use itertools::Itertools;
use toml::Value as Toml;
use toml_edit::{Document, Item};

use super::edit::{SettingList, format_key, format_settings, list_spans};

/// Returns the items along a path as far as they exist, beginning with the root.
fn follow_path<'d>(root: &'d Item, path: &[&str]) -> Vec<&'d Item> {
    let mut keys = path.iter();
    std::iter::successors(Some(root), |item| item.get(*keys.next()?)).collect()
}

fn find_item<'d>(root: &'d Item, path: &[&str]) -> Option<&'d Item> {
    follow_path(root, path).get(path.len()).copied()
}

fn format_path(path: &[&str]) -> String {
    path.iter().map(|key| format_key(key)).join(".")
}

/// Replaces each string of an array, or a single string. An element that becomes empty is removed.
pub(super) fn map_strings(text: &str, path: &[&str], change: impl Fn(&str) -> String) -> Option<String> {
    let document = Document::parse(text).ok()?;
    let setting = find_item(document.as_item(), path)?.as_value()?;
    let values = setting.as_array().map_or_else(|| vec![setting], |array| array.iter().collect());

    let mut text = text.to_owned();
    for value in values.into_iter().rev() {
        let old = value.as_str()?;
        let new = change(old);
        if new.is_empty() {
            text = remove_element(&text, value.span()?)?;
        } else if new != old {
            text.replace_range(value.span()?, &Toml::from(new).to_string());
        }
    }
    Some(text)
}

/// Replaces the value of a setting with a list.
pub(super) fn replace_list(text: &str, path: &[&str], list: &[String]) -> Option<String> {
    let document = Document::parse(text).ok()?;
    let span = find_item(document.as_item(), path)?.as_value()?.span()?;

    let mut text = text.to_owned();
    text.replace_range(span, &Toml::from(list.to_vec()).to_string());
    Some(text)
}

/// Appends to a list, which is an array or a string with commas.
pub(super) fn append_string(text: &str, path: &[&str], new: &str) -> Option<String> {
    let document = Document::parse(text).ok()?;
    let Some(array) = find_item(document.as_item(), path)?.as_array() else {
        return map_strings(text, path, |old| format!("{old},{new}"));
    };
    insert_element(text, array.iter().last()?.span()?, &Toml::from(new).to_string())
}

/// Adds a table at a path, at the end of the section that the first `section_depth` keys name.
pub(super) fn insert_table(text: &str, path: &[&str], section_depth: usize, settings: &SettingList) -> Option<String> {
    let document = Document::parse(text).ok()?;
    let ancestors = follow_path(document.as_item(), path);

    // No heading can extend an inline table.
    for (depth, ancestor) in ancestors.iter().enumerate().rev() {
        let Some(table) = ancestor.as_inline_table().filter(|table| !table.is_dotted()) else { continue };
        let fields = format_settings(settings).lines().join(", ");
        let element = format!("{} = {{ {fields} }}", format_path(path.get(depth..)?));
        let values = table.get_values();
        let last = values.iter().filter_map(|(_, value)| value.span()).max_by_key(|span| span.end)?;
        return insert_element(text, last, &element);
    }

    // A heading after dotted keys would take in the keys that follow.
    let section = ancestors.get(section_depth)?;
    let mut end = text.len();
    if !section.as_table()?.is_dotted() {
        end = find_line_end(text, list_spans(section).iter().map(|span| span.end).max()?)?;
    }

    let (before, after) = text.split_at_checked(end)?;
    let after = after.strip_prefix('\n').unwrap_or(after);
    Some(format!("{}\n\n[{}]\n{}{after}", before.trim_end(), format_path(path), format_settings(settings)))
}

/// Removes a value or a table, if it exists.
pub(super) fn remove_item(text: &str, path: &[&str]) -> Option<String> {
    let document = Document::parse(text).ok()?;
    let Some(item) = find_item(document.as_item(), path) else { return Some(text.to_owned()) };
    let (key, parent) = path.split_last()?;

    if let Some(table) = find_item(document.as_item(), parent)?.as_inline_table() {
        // The key may be the last part of a dotted one.
        let before_key = text.get(..table.key(key)?.span()?.start)?;
        let prefix = before_key.rsplit(['{', ',', '\n']).next()?.trim_start();
        return remove_element(text, before_key.len() - prefix.len()..item.span()?.end);
    }

    let mut text = text.to_owned();
    for span in list_spans(item).into_iter().sorted_by_key(|span| span.start).rev() {
        let start = find_line_start(&text, span.start)?;
        let is_heading = text.get(span.clone()) == Some("[");
        let end = if is_heading { span.start + text.get(span.start..)?.find(']')? + 1 } else { span.end };
        text = join_remains(text.get(..start)?, text.get(end..)?);
    }
    Some(text)
}

fn find_line_start(text: &str, offset: usize) -> Option<usize> {
    Some(text.get(..offset)?.rfind('\n').map_or(0, |end| end + 1))
}

fn find_line_end(text: &str, offset: usize) -> Option<usize> {
    Some(text.get(offset..)?.find('\n').map_or(text.len(), |length| offset + length))
}

/// Inserts an element after the last one of an array or an inline table.
fn insert_element(text: &str, last: Range<usize>, element: &str) -> Option<String> {
    let (before, after) = text.split_at_checked(last.end)?;
    let (rest_of_line, later_lines) = after.split_once('\n').unwrap_or((after, ""));
    let indent: String =
        text.get(find_line_start(text, last.start)?..)?.chars().take_while(|letter| letter.is_whitespace()).collect();

    // A comment at the end of the line belongs to the old element.
    Some(match rest_of_line.split('#').next()?.trim() {
        "" => format!("{before},{rest_of_line}\n{indent}{element}\n{later_lines}"),
        "," => format!("{before}{rest_of_line}\n{indent}{element},\n{later_lines}"),
        _ => format!("{before}, {element}{after}"),
    })
}

/// Removes an element of an array or an inline table, and a comma beside it.
fn remove_element(text: &str, span: Range<usize>) -> Option<String> {
    let before = text.get(..span.start)?;
    let after = text.get(span.end..)?;

    if let Some(after) = after.trim_start().strip_prefix(',') {
        return Some(join_remains(before, after));
    }
    match before.trim_end_matches(BLANKS).strip_suffix(',') {
        Some(before) => Some(format!("{before}{after}")),
        None => Some(join_remains(before, after)),
    }
}

const BLANKS: [char; 2] = [' ', '\t'];

/// Joins the text around a removed part, without leaving an empty line in its place.
fn join_remains(before: &str, after: &str) -> String {
    let after = after.trim_start_matches(BLANKS);
    let earlier_lines = before.trim_end_matches(BLANKS).strip_suffix('\n');
    let (Some(earlier_lines), Some(later_lines)) = (earlier_lines, after.strip_prefix('\n')) else {
        return format!("{before}{after}");
    };

    let was_paragraph = earlier_lines.ends_with('\n') && (later_lines.is_empty() || later_lines.starts_with('\n'));
    if was_paragraph { format!("{earlier_lines}{later_lines}") } else { format!("{earlier_lines}\n{later_lines}") }
}
