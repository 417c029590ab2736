//! The hunks of a unified diff.

use std::ops::Range;
use std::time::{Duration, Instant};

use similar::algorithms::{Capture, Compact, Replace, myers};
use similar::{DiffOp, group_diff_ops};

/// After this time, a diff is still correct, but may be longer than necessary.
const DIFF_TIMEOUT: Duration = Duration::from_millis(200);

/// Changed lines with their context.
#[derive(Debug, PartialEq, Eq)]
pub struct DiffHunk {
    /// Its first line, such as `@@ -2,3 +2,4 @@`.
    pub header: String,
    pub lines: Vec<DiffLine>,
}

/// A line of a hunk, with its index in the old text, or in the new one if it was added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiffLine {
    Kept(usize),
    Removed(usize),
    Added(usize),
}

impl DiffLine {
    /// Returns the sign of the line, and its text.
    pub fn select<'t, T: AsRef<str>>(self, old: &'t [T], new: &'t [T]) -> (char, &'t str) {
        let (sign, line) = match self {
            DiffLine::Kept(index) => (' ', old.get(index)),
            DiffLine::Removed(index) => ('-', old.get(index)),
            DiffLine::Added(index) => ('+', new.get(index)),
        };
        (sign, line.map_or("", AsRef::as_ref))
    }
}

/// Splits a text into lines with their ends.
pub fn split_lines(text: &str) -> Vec<&str> {
    text.split_inclusive('\n').collect()
}

/// Compares two texts. It names the algorithm, because `TextDiff` of similar compiles all five, which are 1.2 MB.
pub fn list_hunks(old: &[&str], new: &[&str], context_lines: usize) -> Vec<DiffHunk> {
    let mut capture = Compact::new(Replace::new(Capture::new()), old, new);
    let deadline = Instant::now() + DIFF_TIMEOUT;
    let Ok(()) = myers::diff_deadline(&mut capture, old, 0..old.len(), new, 0..new.len(), Some(deadline));

    let groups = group_diff_ops(capture.into_inner().into_inner().into_ops(), context_lines);
    groups.iter().filter_map(|group| build_hunk(group)).collect()
}

fn build_hunk(operations: &[DiffOp]) -> Option<DiffHunk> {
    let (first, last) = operations.first().zip(operations.last())?;
    let old = format_range(first.old_range().start..last.old_range().end);
    let new = format_range(first.new_range().start..last.new_range().end);

    let mut lines = Vec::new();
    for operation in operations {
        if let DiffOp::Equal { .. } = operation {
            lines.extend(operation.old_range().map(DiffLine::Kept));
        } else {
            lines.extend(operation.old_range().map(DiffLine::Removed));
            lines.extend(operation.new_range().map(DiffLine::Added));
        }
    }
    Some(DiffHunk { header: format!("@@ -{old} +{new} @@"), lines })
}

/// Lines count from 1, and an empty range names the line before it.
fn format_range(lines: Range<usize>) -> String {
    match lines.len() {
        0 => format!("{},0", lines.start),
        1 => lines.end.to_string(),
        count => format!("{},{count}", lines.start + 1),
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    /// The expected texts are those of `diff -U1`. Each letter is a line.
    #[rstest]
    #[case::equal("abc", "abc", "")]
    #[case::created("", "a", "@@ -0,0 +1 @@|+a|")]
    #[case::deleted("ab", "", "@@ -1,2 +0,0 @@|-a|-b|")]
    #[case::replaced("abcde", "abXde", "@@ -2,3 +2,3 @@| b|-c|+X| d|")]
    #[case::far_apart("abcde", "XabcdeY", "@@ -1 +1,2 @@|+X| a|@@ -5 +6,2 @@| e|+Y|")]
    fn hunks_are_those_of_diff(#[case] old: &str, #[case] new: &str, #[case] expected: &str) {
        let [old, new] = [old, new].map(|text| text.split_inclusive(|_| true).collect::<Vec<_>>());

        let mut text = String::new();
        for hunk in list_hunks(&old, &new, 1) {
            text += &format!("{}|", hunk.header);
            for line in hunk.lines {
                let (sign, line) = line.select(&old, &new);
                text += &format!("{sign}{line}|");
            }
        }
        assert_eq!(text, expected);
    }
}
