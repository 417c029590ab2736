//! Parsing of quantities, as users and files write them.

use super::Value;

/// Parses a size: a number of bytes, or text such as `10MB`, `1MiB`, `512`.
pub fn parse_size(value: &Value) -> Option<i64> {
    match value {
        Value::Int(bytes) | Value::Size(bytes) => Some(*bytes).filter(|bytes| *bytes >= 0),
        Value::Text(text) => {
            let (number, unit) = split_unit(text)?;
            let factor = match unit.to_ascii_lowercase().as_str() {
                "" | "b" => 1.0,
                "k" | "kb" => 1e3,
                "m" | "mb" => 1e6,
                "g" | "gb" => 1e9,
                "t" | "tb" => 1e12,
                "ki" | "kib" => 1024.0,
                "mi" | "mib" => 1024.0 * 1024.0,
                "gi" | "gib" => 1024.0 * 1024.0 * 1024.0,
                "ti" | "tib" => 1024.0 * 1024.0 * 1024.0 * 1024.0,
                _ => return None,
            };
            round_to_integer(number * factor)
        }
        _ => None,
    }
}

/// Parses a duration: a number of seconds, or text such as `250ms`, `30s`, `5min`, `1h`, or `1m30s` as in Go.
pub fn parse_elapsed(value: &Value) -> Option<i64> {
    match value {
        Value::Elapsed(nanoseconds) => Some(*nanoseconds).filter(|span| *span >= 0),
        Value::Int(seconds) => seconds.checked_mul(1_000_000_000).filter(|span| *span >= 0),
        // A float of more than a hundred days is a number of nanoseconds by mistake.
        Value::Float(seconds) => round_to_integer(seconds * 1e9).filter(|span| *span <= 1 << 53),
        Value::Text(text) => {
            let (mut sum, mut rest) = (0.0, text.as_str());
            loop {
                let (number, unit) = split_unit(rest)?;
                let end = unit.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(unit.len());
                let (unit, more) = unit.split_at(end);
                sum += number * unit_nanoseconds(unit.trim_end())?;
                if more.is_empty() {
                    return round_to_integer(sum);
                }
                rest = more;
            }
        }
        _ => None,
    }
}

fn unit_nanoseconds(unit: &str) -> Option<f64> {
    Some(match unit {
        "ns" => 1.0,
        "us" | "\u{b5}s" | "\u{3bc}s" => 1e3,
        "ms" => 1e6,
        "s" | "sec" => 1e9,
        "m" | "min" => 60e9,
        "h" | "hr" => 3600e9,
        "d" | "day" => 86400e9,
        _ => return None,
    })
}

/// Parses a point in time: a time value, or text in RFC 3339. The zone, the seconds and the time of day may be left out; the default is
/// UTC and zero.
pub fn parse_time(value: &Value) -> Option<i64> {
    match value {
        Value::Time(nanoseconds) => Some(*nanoseconds),
        Value::Text(text) => {
            let whole = ["", "Z", ":00Z", "T00:00:00Z"].map(|end| format!("{text}{end}"));
            let time = whole.iter().find_map(|text| chrono::DateTime::parse_from_rfc3339(text).ok())?;
            time.timestamp_nanos_opt()
        }
        _ => None,
    }
}

fn split_unit(text: &str) -> Option<(f64, &str)> {
    let text = text.trim();
    let end = text.find(|c: char| !(c.is_ascii_digit() || c == '.')).unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    Some((number.parse().ok()?, unit.trim()))
}

fn round_to_integer(number: f64) -> Option<i64> {
    // As nanoseconds, this is more than a hundred years.
    if !(0.0..=4e18).contains(&number) {
        return None;
    }
    #[expect(clippy::cast_possible_truncation, reason = "the range is checked above")]
    Some(number.round() as i64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("30s", Some(30_000_000_000))]
    #[case("250ms", Some(250_000_000))]
    #[case("5min", Some(300_000_000_000))]
    #[case("5m", Some(300_000_000_000))]
    #[case("1.5h", Some(5_400_000_000_000))]
    #[case("1m30s", Some(90_000_000_000))]
    #[case("1h0m.5s", Some(3_600_500_000_000))]
    #[case("1min 30sec", Some(90_000_000_000))]
    #[case("3\u{3bc}s", Some(3_000))]
    #[case("365d", Some(31_536_000_000_000_000))]
    #[case("1m30", None)]
    #[case("1m-30s", None)]
    #[case("30", None)]
    #[case("s", None)]
    #[case("-5s", None)]
    #[case("1 fortnight", None)]
    #[case("99999999999d", None)]
    fn duration_is_parsed(#[case] text: &str, #[case] expected: Option<i64>) {
        assert_eq!(parse_elapsed(&text.into()), expected);
    }

    #[rstest]
    #[case(Value::Int(2), Some(2_000_000_000))]
    #[case(Value::Int(-1), None)]
    #[case(Value::Int(i64::MAX), None)]
    #[case(Value::Elapsed(-1), None)]
    #[case(Value::Float(0.25), Some(250_000_000))]
    #[case(Value::Float(-0.25), None)]
    #[case(Value::Float(f64::NAN), None)]
    #[case(Value::Float(f64::INFINITY), None)]
    fn negative_or_infinite_duration_is_refused(#[case] given: Value, #[case] expected: Option<i64>) {
        assert_eq!(parse_elapsed(&given), expected);
    }

    #[rstest]
    #[case("1970-01-01T00:00:01Z", Some(1_000_000_000))]
    #[case("1970-01-01T01:00:00.5+01:00", Some(500_000_000))]
    #[case("1970-01-02", Some(86_400_000_000_000))]
    #[case("1970-01-01T00:00:01", Some(1_000_000_000))]
    #[case("1970-01-01T00:01", Some(60_000_000_000))]
    #[case("1970-01-01 00:01", Some(60_000_000_000))]
    #[case("yesterday", None)]
    fn time_is_parsed(#[case] text: &str, #[case] expected: Option<i64>) {
        assert_eq!(parse_time(&text.into()), expected);
    }

    #[rstest]
    #[case("1MiB", Some(1_048_576))]
    #[case("10 MB", Some(10_000_000))]
    #[case("512", Some(512))]
    #[case("1TB", Some(1_000_000_000_000))]
    #[case("1PB", None)]
    #[case("", None)]
    fn size_is_parsed(#[case] text: &str, #[case] expected: Option<i64>) {
        assert_eq!(parse_size(&text.into()), expected);
    }

    #[test]
    fn negative_size_is_refused() {
        assert_eq!((parse_size(&Value::Int(-1)), parse_size(&Value::Int(1))), (None, Some(1)));
    }
}
