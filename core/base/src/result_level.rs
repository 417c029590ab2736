//! Severity of results: which words and columns say that something is wrong. Front ends colour them, and the exit code
//! of `etcdsh` follows from them.

use crate::args::{Column, ColumnRole, Kind};
use crate::value::{Record, Value};

/// What a value says about health. It is read from any verdict, not only from findings; `info` has no level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResultLevel {
    /// There is no problem.
    Good,
    /// Something needs attention.
    Warning,
    /// Something is broken or refused.
    Error,
}

/// The values that have a severity. Other words, such as the role of a member, are neither good nor bad.
const WORDS: &[(ResultLevel, &[&str])] = &[
    (ResultLevel::Good, &["healthy", "consistent", "sound", "done", "fine", "fast_enough"]),
    (
        ResultLevel::Warning,
        &[
            "warning",
            "unstarted",
            "usable",
            "other",
            "not_comparable",
            "unseen",
            "unknown",
            "skipped",
            "paused",
            "interrupted",
            "stopped",
            "in_memory",
        ],
    ),
    (
        ResultLevel::Error,
        &[
            "error",
            "degraded",
            "unresponsive",
            "down",
            "no_quorum",
            "divergent",
            "damaged",
            "failed",
            "exited",
            "nospace",
            "corrupt",
            "unreachable",
            "too_slow",
        ],
    ),
];

impl ResultLevel {
    /// Returns the level of a word in a result.
    pub fn of_word(word: &str) -> Option<Self> {
        WORDS.iter().find(|(_, words)| words.contains(&word)).map(|(result_level, _)| *result_level)
    }

    /// Returns the level of a column's value. Free text has none.
    pub fn of_cell(column: &Column, value: &Value) -> Option<Self> {
        match (value, column.kind) {
            (Value::Bool(true), _) if column.role == ColumnRole::Verdict => Some(ResultLevel::Good),
            (Value::Bool(false), _) if column.role == ColumnRole::Verdict => Some(ResultLevel::Error),
            (Value::Text(word), Kind::Choice(_)) => ResultLevel::of_word(word),
            (Value::List(_), Kind::List(Kind::Record(columns))) if column.role == ColumnRole::Verdict => {
                ResultLevel::of_result(columns, value)
            }
            _ => None,
        }
    }

    /// Returns the worst verdict of a record or a list of records.
    pub fn of_result(columns: &[Column], value: &Value) -> Option<Self> {
        match value {
            Value::List(rows) => rows.iter().filter_map(|row| ResultLevel::of_result(columns, row)).max(),
            Value::Record(record) => ResultLevel::of_record(columns, record),
            _ => None,
        }
    }

    pub fn of_record(columns: &[Column], record: &Record) -> Option<Self> {
        let verdicts = columns.iter().filter(|column| column.role == ColumnRole::Verdict);
        verdicts.filter_map(|column| ResultLevel::of_cell(column, record.get(column.name)?)).max()
    }
}
