//! Unified diffs of values.

use etcdsh_base::line_diff::{list_hunks, split_lines};
use etcdsh_base::units::escape_text;
use etcdsh_observe::keys::{format_key_count, label_key};

use super::decode_text;
use crate::ops::prelude::*;

const CONTEXT_LINES: usize = 3;
/// The limits of a short diff: the number of keys, and the bytes for each.
const MAX_KEYS: i64 = 50;
const MAX_BYTES: usize = 8_000;

/// Returns the diff of a key, which is safe to print. It has only the sizes if a value is binary, or if it would exceed
/// the limit.
pub(super) fn format_diff(key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>, limit: usize) -> String {
    let label = |value: Option<&[u8]>| if value.is_some() { label_key(key) } else { "(no key)".to_owned() };
    let from = label(old);
    let to = label(new);

    let old = old.unwrap_or_default();
    let new = new.unwrap_or_default();
    let lines = match compare_lines(old, new) {
        Some(lines) if lines.len() <= limit => lines,
        _ => {
            let old_size = ByteSize::new(old.len() as u64);
            let new_size = ByteSize::new(new.len() as u64);
            format!("(binary or too long to show: {old_size} before, {new_size} after)\n")
        }
    };

    format!("--- {from}\n+++ {to}\n{lines}")
}

fn compare_lines(old: &[u8], new: &[u8]) -> Option<String> {
    let old = decode_text(old)?;
    let new = decode_text(new)?;
    let has_other_end = !old.is_empty() && !new.is_empty() && old.ends_with('\n') != new.ends_with('\n');
    let missing_end = if has_other_end { "\n\\ No newline at end of file\n" } else { "\n" };

    let old = split_lines(old);
    let new = split_lines(new);
    let mut shown = String::new();
    for hunk in list_hunks(&old, &new, CONTEXT_LINES) {
        shown += &format!("{}\n", hunk.header);
        for line in hunk.lines {
            let (sign, text) = line.select(&old, &new);
            let end = if text.ends_with('\n') { "" } else { missing_end };
            shown += &format!("{sign}{text}{end}");
        }
    }
    Some(escape_text(&shown))
}

/// The diff of the first of many keys.
#[derive(Default)]
pub(crate) struct ShortDiff {
    text: String,
    keys: i64,
}

impl ShortDiff {
    pub(crate) fn add_key(&mut self, key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) {
        // Only the lease changes.
        if old == new {
            return;
        }

        self.keys += 1;
        if self.keys <= MAX_KEYS {
            self.text += &format_diff(key, old, new, MAX_BYTES);
        }
    }

    pub(crate) fn finish(mut self) -> Option<String> {
        if self.keys > MAX_KEYS {
            self.text += &format!("(not shown: {})\n", format_key_count(self.keys - MAX_KEYS));
        }
        if self.keys > 0 { Some(self.text) } else { None }
    }
}
