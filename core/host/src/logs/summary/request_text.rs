//! The text in which etcd logs a request, such as `header:<ID:7 username:"root" > put:<key:"/a" value_size:9 >`.
//! It can contain tokens and values, so only the fields below are taken from it.

#[derive(Debug, Default)]
pub(super) struct RequestText<'t> {
    /// The name of the first message other than the header.
    pub(super) operation: Option<&'t str>,
    pub(super) user: Option<Vec<u8>>,
    /// The first key, and the end of its range.
    pub(super) key: Option<Vec<u8>>,
    pub(super) range_end: Vec<u8>,
    /// The size of all values.
    pub(super) value_bytes: u64,
}

impl<'t> RequestText<'t> {
    pub(super) fn parse(text: &'t str) -> Self {
        let mut parsed = RequestText::default();
        let mut key_count = 0_usize;
        let mut rest = text;

        while let Some((before, after)) = rest.split_once(':') {
            let name = before.rsplit([' ', '<', '>', '{', '}']).next().unwrap_or_default();
            rest = after.trim_start();

            if let Some((content, after_quote)) = split_quoted(rest) {
                rest = after_quote;
                key_count += usize::from(name == "key");
                match name {
                    "key" if key_count == 1 => parsed.key = Some(content),
                    "range_end" if key_count == 1 => parsed.range_end = content,
                    "username" if parsed.operation.is_none() => parsed.user = Some(content),
                    _ => {}
                }
            } else if rest.starts_with('"') {
                // The text was cut off within a string.
                break;
            } else if name == "value_size" {
                parsed.value_bytes = parsed.value_bytes.saturating_add(parse_leading_number(rest));
            } else if rest.starts_with(['<', '{']) && name != "header" {
                parsed.operation.get_or_insert(name);
            }
        }
        parsed
    }
}

pub(super) fn parse_leading_number(text: &str) -> u64 {
    let digits = text.split(|letter: char| !letter.is_ascii_digit()).next();
    digits.and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

/// Splits off a string in quotes, with the escape sequences of Go or of protobuf, and returns its content.
pub(super) fn split_quoted(text: &str) -> Option<(Vec<u8>, &str)> {
    let mut rest = text.strip_prefix('"')?;
    let mut content = Vec::new();

    loop {
        let (plain, special) = rest.split_at(rest.bytes().position(|byte| matches!(byte, b'"' | b'\\'))?);
        content.extend_from_slice(plain.as_bytes());

        let Some(escape) = special.strip_prefix('\\') else { return Some((content, special.get(1..)?)) };
        let read_byte = |start: usize, radix: u32| u8::from_str_radix(escape.get(start..3)?, radix).ok();
        let (byte, length) = match escape.bytes().next()? {
            b'0'..=b'3' => read_byte(0, 8).map_or((b'?', 1), |byte| (byte, 3)),
            b'x' => read_byte(1, 16).map_or((b'?', 1), |byte| (byte, 3)),
            b'n' => (b'\n', 1),
            b'r' => (b'\r', 1),
            b't' => (b'\t', 1),
            literal @ (b'"' | b'\'' | b'\\') => (literal, 1),
            _ => (b'\\', 0),
        };
        content.push(byte);
        rest = escape.get(length..)?;
    }
}
