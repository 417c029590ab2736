//! The quantities of Kubernetes, such as `250m` and `1.5Gi`.

use serde_json::Value as Json;

/// Returns a quantity in thousandths, rounded up.
pub(super) fn parse_quantity(quantity: &Json) -> Option<i128> {
    let text = quantity.as_str().map_or_else(|| quantity.to_string(), str::to_owned);
    let (number, suffix) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));

    let mut digits: i128 = format!("{whole}{fraction}").parse().ok()?;
    let mut exponent = 3 - i32::try_from(fraction.len()).ok()?;
    let mut binary = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"].into_iter().zip(1_u32..);
    let mut decimal = ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"].into_iter().zip(-3_i32..);
    if let Some((_, power)) = binary.find(|(unit, _)| *unit == suffix) {
        digits = digits.checked_mul(1024_i128.pow(power))?;
    } else if let Some((_, power)) = decimal.find(|(unit, _)| *unit == suffix) {
        exponent += 3 * power;
    } else {
        exponent += i32::from(suffix.strip_prefix(['e', 'E'])?.parse::<i8>().ok()?);
    }

    let scale = 10_i128.checked_pow(exponent.unsigned_abs())?;
    if exponent < 0 { Some(digits.checked_add(scale - 1)? / scale) } else { digits.checked_mul(scale) }
}

pub(super) fn format_quantity(thousandths: i128) -> String {
    for (unit, size) in [("Gi", 1000 << 30), ("Mi", 1000 << 20), ("", 1000_i128)] {
        if thousandths % size == 0 && (thousandths != 0 || unit.is_empty()) {
            return format!("{}{unit}", thousandths / size);
        }
    }
    format!("{thousandths}m")
}
