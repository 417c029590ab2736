//! The order of the columns of a result: the answer first, and long texts last. It follows from the catalogue alone.
//!
//! Nushell fills a line from the left, wraps the first column that does not fit, and hides the rest.

use etcdsh_core::args::{Column, ColumnRole, Kind};
use nu_protocol::Value;

/// Orders the columns of a table, or the fields of a record and the columns of the tables in it.
pub(crate) fn arrange_result(value: &mut Value, columns: &'static [Column]) {
    match value {
        Value::List { vals, .. } => {
            let order = ColumnOrder::for_table(columns);
            for row in vals.to_mut() {
                order.apply(row);
            }
        }
        Value::Record { val, .. } => {
            for column in columns {
                if let Kind::Record(inner) | Kind::List(&Kind::Record(inner)) = column.kind
                    && let Some(field) = val.to_mut().get_mut(column.name)
                {
                    arrange_result(field, inner);
                }
            }

            ColumnOrder::for_record(columns).apply(value);
        }
        _ => {}
    }
}

/// Column names in their order. Columns of the same rank stay as they are declared.
pub(crate) struct ColumnOrder(Vec<&'static str>);

impl ColumnOrder {
    /// `doctor` has `severity member remedy code message …`, and `health` has `name role verdict error latency …`.
    pub(crate) fn for_table(columns: &'static [Column]) -> Self {
        let is_findings = is_findings_table(columns);
        let is_refusals = columns.first().is_some_and(|first| first.name == "code")
            && columns.iter().any(|column| column.name == "remedy");

        Self::by_rank(columns, |column| {
            let is_long = column.name == "endpoint"
                || matches!(column.kind, Kind::Message | Kind::Path | Kind::List(_) | Kind::Record(_) | Kind::Map);
            match column.role {
                _ if column.name == "remedy" && is_findings => TableRank::FirstText,
                _ if column.name == "code" && is_findings => TableRank::BetweenTexts,
                _ if column.name == "message" && is_refusals => TableRank::FirstText,
                _ if column.kind == Kind::Bool && is_refusals => TableRank::BetweenTexts,
                ColumnRole::Detail if is_long || column.kind == Kind::Text => TableRank::LongDetail,
                ColumnRole::Detail => TableRank::ShortDetail,
                // The cause is a part of the answer.
                _ if column.name == "error" || !is_long => TableRank::Answer,
                _ => TableRank::Long,
            }
        })
    }

    /// In a loop the fields become columns, of which only the first are drawn. The important tables end the record,
    /// because the last lines stay on the screen.
    fn for_record(columns: &'static [Column]) -> Self {
        Self::by_rank(columns, |column| match (column.kind, column.role) {
            (Kind::Record(_) | Kind::List(Kind::Record(_)), ColumnRole::Detail) => RecordRank::DetailTable,
            (Kind::Record(_) | Kind::List(Kind::Record(_)), _) => RecordRank::Table,
            (Kind::Bool, ColumnRole::Verdict) => RecordRank::Success,
            _ if is_answer(column) => RecordRank::Answer,
            _ => RecordRank::Plain,
        })
    }

    fn by_rank<R: Ord>(columns: &'static [Column], rank: impl Fn(&Column) -> R) -> Self {
        let mut sorted: Vec<_> = columns.iter().collect();
        sorted.sort_by_key(|column| rank(column));
        ColumnOrder(sorted.iter().map(|column| column.name).collect())
    }

    /// Puts the fields of a row into this order.
    pub(crate) fn apply(&self, row: &mut Value) {
        let Value::Record { val, .. } = row else { return };
        if val.columns().map(String::as_str).eq(self.0.iter().copied()) {
            return;
        }

        let mut fields: Vec<_> = std::mem::take(val.to_mut()).into_iter().collect();
        fields.sort_by_cached_key(|(name, _)| self.0.iter().position(|known| known == name));
        *val.to_mut() = fields.into_iter().collect();
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum TableRank {
    Answer,
    ShortDetail,
    FirstText,
    /// If the first text leaves room for a letter or two, Nushell squeezes the next column into it. That must be a short
    /// one.
    BetweenTexts,
    Long,
    LongDetail,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum RecordRank {
    Success,
    Answer,
    Plain,
    DetailTable,
    Table,
}

/// Returns whether these are the columns of `doctor`, whose code and remedy matter most.
pub(crate) fn is_findings_table(columns: &[Column]) -> bool {
    ["severity", "code", "member", "message", "remedy", "evidence"]
        .iter()
        .all(|name| columns.iter().any(|column| column.name == *name))
}

/// Returns whether a column says by itself how a call has ended.
pub(crate) fn is_answer(column: &Column) -> bool {
    let is_single_verdict = column.role == ColumnRole::Verdict && !matches!(column.kind, Kind::List(_));
    column.name == "summary" || is_single_verdict
}

#[cfg(test)]
mod tests {
    use etcdsh_core::catalogue::find_entry;
    use rstest::rstest;

    use super::*;

    fn columns_of(operation: &str) -> &'static [Column] {
        find_entry(operation).unwrap().shape.columns()
    }

    #[rstest]
    #[case("health", "name role verdict error latency member_id")]
    #[case("doctor", "severity member remedy code message")]
    #[case("keys", "key value")]
    #[case("member list", "name member_id status is_leader is_learner reachable")]
    fn table_begins_with_its_answer(#[case] operation: &str, #[case] expected: &str) {
        let names = ColumnOrder::for_table(columns_of(operation)).0.join(" ");
        assert!(names.starts_with(expected), "{names}");
    }

    #[test]
    fn report_begins_with_its_answer_and_keeps_each_value() {
        let columns = columns_of("defrag");
        let fields = columns.iter().map(|column| (column.name.to_owned(), Value::test_string(column.name)));
        let mut report = Value::test_record(fields.collect());

        arrange_result(&mut report, columns);

        let report = report.as_record().unwrap();
        let names: Vec<_> = report.columns().map(String::as_str).collect();
        assert!(names.starts_with(&["ok", "summary"]) && names.len() == columns.len(), "{names:?}");
        assert!(report.iter().all(|(name, value)| value.as_str().unwrap() == name));
    }
}
