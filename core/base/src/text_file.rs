//! Text files in UTF-8 or UTF-16, with or without a byte order mark, and with the line ends of any system. All files
//! that users write for etcdsh are read here.

use std::io::{self, Read};
use std::path::Path;

use zeroize::Zeroizing;

/// An error for a file that is neither UTF-8 nor UTF-16.
#[derive(Debug, thiserror::Error)]
enum EncodingError {
    #[error("the content is not valid UTF-8 (byte {byte:#04x} in line {line}); save it as UTF-8")]
    Byte { byte: u8, line: usize },
    /// The same without the byte, which is part of a secret.
    #[error("the content is not valid UTF-8; save it as UTF-8")]
    Hidden,
}

/// Reads a text file, and converts its line ends to line feeds.
///
/// # Errors
/// The file cannot be read, or is neither UTF-8 nor UTF-16.
pub fn read_text(path: &Path) -> io::Result<String> {
    decode_text(&std::fs::read(path)?)
}

/// Reads a text file like [`read_text`], unless it has more than a number of MiB.
///
/// # Errors
/// The file is too large, cannot be read, or is neither UTF-8 nor UTF-16.
pub fn read_text_up_to(path: &Path, mebibytes: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take((mebibytes << 20) + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > mebibytes << 20 {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("the file is larger than {mebibytes} MiB")));
    }
    decode_text(&bytes)
}

/// Decodes the bytes of a text file.
///
/// # Errors
/// The bytes are neither UTF-8 nor UTF-16.
pub fn decode_text(bytes: &[u8]) -> io::Result<String> {
    let utf8 = to_utf8(bytes);
    let valid_length = match std::str::from_utf8(&utf8) {
        // A zero byte means UTF-16 of unknown byte order, or no text at all.
        Ok(text) if !text.contains('\0') => return Ok(text.to_owned()),
        Ok(_) => utf8.len(),
        Err(error) => error.valid_up_to(),
    };

    let invalid_at = utf8.iter().take(valid_length).position(|byte| *byte == 0).unwrap_or(valid_length);
    let line = utf8.iter().take(invalid_at).filter(|byte| **byte == b'\n').count() + 1;
    let byte = utf8.get(invalid_at).copied().unwrap_or_default();
    Err(io::Error::new(io::ErrorKind::InvalidData, EncodingError::Byte { byte, line }))
}

/// Reads a secret from a file. A byte order mark, and line ends and blank lines after the secret, are removed. Spaces
/// in its line are kept.
///
/// # Errors
/// The file cannot be read, or is neither UTF-8 nor UTF-16.
pub fn read_secret(path: &Path) -> io::Result<String> {
    decode_secret(&Zeroizing::new(std::fs::read(path)?))
}

/// Decodes a secret like [`read_secret`], for a front end that gets its bytes in another way.
///
/// # Errors
/// The bytes are neither UTF-8 nor UTF-16.
pub fn decode_secret(bytes: &[u8]) -> io::Result<String> {
    let hidden = |_| io::Error::new(io::ErrorKind::InvalidData, EncodingError::Hidden);
    let mut text = decode_text(bytes).map_err(hidden)?;
    while let Some((secret, last)) = text.rsplit_once('\n')
        && last.trim().is_empty()
    {
        text.truncate(secret.len());
    }
    Ok(text)
}

/// Converts a text file to UTF-8, without a byte order mark and with line feeds as line ends. Bytes in another encoding
/// stay unchanged.
pub fn to_utf8(bytes: &[u8]) -> Zeroizing<Vec<u8>> {
    // A unit of UTF-16 has at most three bytes in UTF-8. The buffer never grows, so no copy of a key stays in memory.
    let mut utf8 = Zeroizing::new(Vec::with_capacity(bytes.len() * 3 / 2 + 1));
    if read_utf16(bytes, &mut utf8).is_none() {
        utf8.clear();
        utf8.extend_from_slice(bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes));
    }
    unify_line_ends(&mut utf8);
    utf8
}

/// Appends decoded UTF-16. Without a byte order mark, the first character must be ASCII, and all zero bytes must be
/// upper halves.
fn read_utf16(bytes: &[u8], text: &mut Vec<u8>) -> Option<()> {
    let has_zeros_at = |parity: usize| bytes.iter().enumerate().all(|(at, byte)| *byte != 0 || at % 2 == parity);
    let (units, is_little_endian) = match bytes {
        [0xff, 0xfe, units @ ..] => (units, true),
        [0xfe, 0xff, units @ ..] => (units, false),
        [1..=0x7f, 0, ..] if has_zeros_at(1) => (bytes, true),
        [0, 1..=0x7f, ..] if has_zeros_at(0) => (bytes, false),
        _ => return None,
    };

    let read = if is_little_endian { u16::from_le_bytes } else { u16::from_be_bytes };
    let (pairs, []) = units.as_chunks::<2>() else { return None };
    for character in char::decode_utf16(pairs.iter().map(|pair| read(*pair))) {
        text.extend_from_slice(character.ok()?.encode_utf8(&mut [0; 4]).as_bytes());
    }
    Some(())
}

fn unify_line_ends(text: &mut Vec<u8>) {
    let mut after_return = false;
    text.retain_mut(|byte| {
        let is_second_half = after_return && *byte == b'\n';
        after_return = *byte == b'\r';
        if after_return {
            *byte = b'\n';
        }
        !is_second_half
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[rstest]
    #[case("")]
    #[case("a")]
    #[case("# Zoë\nendpoints = \"a:1\" # 端点 🙂\n\n")]
    fn text_is_read_in_every_encoding(#[case] text: &str) {
        let windows = text.replace('\n', "\r\n");
        let mut forms =
            vec![text.as_bytes().to_vec(), windows.clone().into_bytes(), text.replace('\n', "\r").into_bytes()];
        forms.push([b"\xef\xbb\xbf", windows.as_bytes()].concat());
        for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            forms.push(utf16(&windows, to_bytes));
            forms.push(utf16(&format!("\u{feff}{windows}"), to_bytes));
        }
        for form in forms {
            assert_eq!(decode_text(&form).unwrap(), text, "{form:x?}");
        }
    }

    #[rstest]
    #[case(b"# k\xfcche\n", "byte 0xfc in line 1")]
    #[case(b"\xef\xbb\xbfa\r\nb\r\n\xe4", "byte 0xe4 in line 3")]
    #[case(b"a\rb\0c", "byte 0x00 in line 2")]
    // Truncated UTF-16.
    #[case(b"\xff\xfea\0b", "byte 0xff in line 1")]
    fn invalid_byte_is_reported_with_its_line(#[case] bytes: &[u8], #[case] expected: &str) {
        let error = decode_text(bytes).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }

    #[test]
    fn secret_keeps_its_spaces_and_is_hidden_in_errors() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("password");
        let read = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            read_secret(&file)
        };
        assert_eq!(read(b"\xef\xbb\xbf a b \r\n\r\n \t").unwrap(), " a b ");
        assert_eq!(read(&utf16("\u{feff}p\u{e4}ss\r\n", u16::to_le_bytes)).unwrap(), "p\u{e4}ss");
        let error = read(b"p\xe4ss").unwrap_err().to_string();
        assert!(error.contains("UTF-8") && !error.contains("e4"), "{error}");
    }
}
