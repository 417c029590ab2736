//! The unified diff of a file with settings, without its secrets.

use etcdsh_base::line_diff::{list_hunks, split_lines};
use etcdsh_base::masking::mask_secrets;
use etcdsh_base::units::escape_text;

use super::text::{BOM, QUOTES};
use crate::{mask_setting_value, parse_setting_name};

const CONTEXT_LINES: usize = 2;

pub(super) fn format_diff(path: &str, old: &str, new: &str) -> String {
    let old_lines = mask_lines(old);
    let new_lines = mask_lines(new);

    let mut shown = format!("--- {path}\n+++ {path}\n");
    for hunk in list_hunks(&split_lines(old), &split_lines(new), CONTEXT_LINES) {
        shown += &format!("{}\n", hunk.header);
        for line in hunk.lines {
            let (sign, text) = line.select(&old_lines, &new_lines);
            shown += &format!("{sign}{text}\n");
        }
    }
    escape_text(&shown)
}

/// In YAML, the name of a secret is a key, or it ends the line above.
fn mask_lines(text: &str) -> Vec<String> {
    let mut masked = Vec::new();
    let mut above = "";
    for line in text.trim_start_matches(BOM).lines() {
        let (name, value) = match (line.split_once(": "), line.trim_start().strip_prefix("- ")) {
            (Some((key, value)), _) if key.trim() == "value" => (above, value),
            (Some((key, value)), _) => (key.trim_start_matches([' ', '#']), value),
            (None, Some(item)) if above.starts_with('-') && !above.contains('=') && !item.starts_with('-') => {
                (above, item)
            }
            _ => ("", ""),
        };

        let head = line.strip_suffix(value).unwrap_or(line);
        masked.push(mask_secrets(&format!("{head}{}", mask_setting_value(&parse_setting_name(name), value))));
        above = line.split_whitespace().last().unwrap_or_default().trim_matches(QUOTES);
    }
    masked
}
