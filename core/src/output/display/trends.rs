//! Sparklines of the results that `--watch` has seen.

use std::collections::{BTreeMap, VecDeque};

use etcdsh_base::args::{Column, ColumnRole, Kind};
use etcdsh_base::value::{Record, Value};

const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// The number of results in a sparkline.
const LENGTH: usize = 8;
/// The least share that fills a bar, so that the noise of an idle member stays flat.
const LEAST_SCALE: f64 = 0.25;

/// The recent shares of each row, by the text of its first column.
#[derive(Debug, Default)]
pub struct TrendHistory(BTreeMap<String, VecDeque<Option<f64>>>);

impl TrendHistory {
    /// Remembers a result, and fills in its column with the role `Trend`.
    pub fn add_result(&mut self, result: &mut Value, columns: &'static [Column]) {
        if let Some(rows) = result.as_list_mut() {
            self.add_rows(rows, columns);
        }

        let Some(record) = result.as_record_mut() else { return };
        for column in columns {
            if let Kind::List(Kind::Record(inner)) = column.kind
                && let Some(table) = record.get_mut(column.name)
            {
                self.add_result(table, inner);
            }
        }
    }

    fn add_rows(&mut self, rows: &mut [Value], columns: &[Column]) {
        let mut neighbours = columns.iter().zip(columns.iter().skip(1));
        let Some((source, trend)) = neighbours.find(|(_, column)| column.role == ColumnRole::Trend) else { return };

        let mut earlier = std::mem::take(&mut self.0);
        for row in rows.iter().filter_map(Value::as_record) {
            let mut shares = earlier.remove(row_name(row)).unwrap_or_default();
            if shares.len() == LENGTH {
                shares.pop_front();
            }
            shares.push_back(if let Some(Value::Float(share)) = row.get(source.name) { Some(*share) } else { None });
            self.0.insert(row_name(row).to_owned(), shares);
        }

        // All rows have one scale, so that they can be compared.
        let scale = self.0.values().flatten().flatten().copied().fold(LEAST_SCALE, f64::max);
        for row in rows.iter_mut().filter_map(Value::as_record_mut) {
            let shares = self.0.get(row_name(row)).into_iter().flatten();
            let bars: String = shares.map(|share| share.map_or('·', |share| choose_bar(share / scale))).collect();
            row.insert(trend.name, format!("{bars:LENGTH$}"));
        }
    }
}

fn row_name(row: &Record) -> &str {
    row.iter().next().and_then(|(_, name)| name.as_text()).unwrap_or_default()
}

fn choose_bar(height: f64) -> char {
    let fitting = (1_u8..).zip(BARS).find(|(eighths, _)| height * 8.0 <= f64::from(*eighths));
    fitting.map_or('█', |(_, bar)| bar)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::find_entry;

    #[test]
    fn rows_share_one_scale_and_keep_their_gaps() {
        let mut history = TrendHistory::default();
        let mut table = Value::Null;
        for busy in [9.0, 0.1, 0.5, 1.0, 2.0, -1.0, 2.0, 2.0, 1.5] {
            let busy = if busy < 0.0 { Value::Null } else { Value::Float(busy) };
            let rows = [("a", busy), ("b", Value::Float(0.3))]
                .map(|(name, cpu)| Value::Record(Record::from_iter([("name", Value::from(name)), ("cpu", cpu)])));
            table = Value::List(rows.into());
            history.add_result(&mut table, find_entry("top members").unwrap().shape.columns());
        }

        let rows = table.as_list().unwrap().iter();
        let trends: Vec<_> = rows.filter_map(|row| row.as_record()?.get("cpu_trend")?.as_text()).collect();
        assert_eq!(trends, ["▁▂▄█·██▆", "▂▂▂▂▂▂▂▂"]);
    }
}
