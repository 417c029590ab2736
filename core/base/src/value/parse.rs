//! Sizes, durations and times as users write them.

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
            let mut sum = 0.0;
            let mut rest = text.as_str();
            loop {
                let (number, after_number) = split_unit(rest)?;
                let end = after_number.find(is_part_of_number).unwrap_or(after_number.len());
                let (unit, more) = after_number.split_at(end);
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

/// Parses a point in time: a time value, or text in RFC 3339. The zone, the seconds and the time of day may be omitted;
/// the default is UTC and zero.
pub fn parse_time(value: &Value) -> Option<i64> {
    match value {
        Value::Time(nanoseconds) => Some(*nanoseconds),
        Value::Text(text) => {
            // Messages write the zone as a word.
            let text = text.strip_suffix(" UTC").unwrap_or(text);
            let completions = ["", "Z", ":00Z", "T00:00:00Z"].map(|end| format!("{text}{end}"));
            let time = completions.iter().find_map(|text| chrono::DateTime::parse_from_rfc3339(text).ok())?;
            time.timestamp_nanos_opt()
        }
        _ => None,
    }
}

/// Parses a time of day such as `14:05` or `14:05:30+02:00`, and returns the last such time up to `now`. The default
/// zone is UTC.
pub(crate) fn parse_time_of_day(text: &str, now: i64) -> Option<i64> {
    const DAY: i64 = 86_400_000_000_000;

    let text = text.trim();
    let zone_start = text.find([' ', 'Z', '+', '-']).unwrap_or(text.len());
    let (clock, zone) = text.split_at(zone_start);
    let zero = if clock.find(':') == Some(1) { "0" } else { "" };
    let seconds = if clock.matches(':').count() == 1 { ":00" } else { "" };

    let first = parse_time(&Value::Text(format!("1970-01-01T{zero}{clock}{seconds}{zone}")))?;
    let since_last = now.checked_sub(first)?.rem_euclid(DAY);
    now.checked_sub(since_last)
}

fn is_part_of_number(letter: char) -> bool {
    letter.is_ascii_digit() || letter == '.'
}

fn split_unit(text: &str) -> Option<(f64, &str)> {
    let text = text.trim();
    let end = text.find(|letter| !is_part_of_number(letter)).unwrap_or(text.len());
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
