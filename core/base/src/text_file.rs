//! Text files. A file is UTF-8, unless its byte order mark says that it is UTF-16, and has the line ends of any system.
//! All files that users write for etcdsh are read here. Values of keys are bytes, and are never decoded.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;

use encoding_rs::{DecoderResult, Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;
use zeroize::Zeroizing;

#[derive(Debug, thiserror::Error)]
enum EncodingError {
    #[error("the content is not valid {encoding} (byte {byte:#04x} in line {line}); save it as UTF-8")]
    Byte { encoding: &'static str, byte: u8, line: usize },
    /// As in UTF-16 without a byte order mark, or in a file that is no text at all.
    #[error("the content has a NUL byte in line {line}; save it as UTF-8")]
    Nul { line: usize },
    /// Either of them without the details, which are part of a secret.
    #[error("the content is not valid UTF-8; save it as UTF-8")]
    Hidden,
}

impl From<EncodingError> for io::Error {
    fn from(error: EncodingError) -> Self {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// The limit for scripts and other files that people write, and that for a secret.
const MAX_TEXT_MIB: u64 = 16;
const MAX_SECRET_MIB: u64 = 1;
/// A file in UTF-16 is decoded as a whole.
const MAX_UTF16_MIB: u64 = 128;

/// Reads a text file, and converts its line ends to line feeds.
///
/// # Errors
/// The file is too large, or cannot be read or decoded.
pub fn read_text(path: &Path) -> io::Result<String> {
    read_text_from(File::open(path)?)
}

/// Reads a stream like [`read_text`].
///
/// # Errors
/// As there.
pub fn read_text_from(input: impl Read) -> io::Result<String> {
    decode_text(&read_up_to(input, MAX_TEXT_MIB)?)
}

/// Reads a text file like [`read_text`], with another limit in MiB.
///
/// # Errors
/// As there.
pub fn read_text_up_to(path: &Path, mebibytes: u64) -> io::Result<String> {
    decode_text(&read_up_to(File::open(path)?, mebibytes)?)
}

fn read_up_to(input: impl Read, mebibytes: u64) -> io::Result<Zeroizing<Vec<u8>>> {
    // A password or a key fits, so no copy of it stays in freed memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(8 << 10));
    input.take((mebibytes << 20) + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > mebibytes << 20 {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("the file is larger than {mebibytes} MiB")));
    }
    Ok(bytes)
}

/// Opens a file that may be too large for memory. UTF-8 needs no decoding, so it is streamed, and the caller's parser has
/// to refuse invalid bytes.
///
/// # Errors
/// The file cannot be read or decoded.
pub fn open_text(path: &Path) -> io::Result<Box<dyn Read>> {
    let mut file = BufReader::new(File::open(path)?);
    match Encoding::for_bom(file.fill_buf()?) {
        Some((encoding, length)) if encoding == UTF_8 => file.consume(length),
        Some(_) => return Ok(Box::new(Cursor::new(decode_text(&read_up_to(file, MAX_UTF16_MIB)?)?))),
        None => {}
    }
    Ok(Box::new(file))
}

/// Decodes the bytes of a text file by their byte order mark, which it removes, and converts the line ends to line
/// feeds. No character is ever replaced.
///
/// # Errors
/// The bytes are not valid in their encoding, or the text has a NUL.
pub fn decode_text(bytes: &[u8]) -> io::Result<String> {
    // This decoder follows the byte order mark. The buffer never grows, so no copy of a secret stays in memory.
    let mut decoder = UTF_8.new_decoder();
    let size = decoder.max_utf8_buffer_length_without_replacement(bytes.len()).ok_or(io::ErrorKind::FileTooLarge)?;
    let mut utf8 = Zeroizing::new(vec![0; size]);
    let (result, read, written) = decoder.decode_to_utf8_without_replacement(bytes, &mut utf8, true);
    utf8.truncate(written);
    unify_line_ends(&mut utf8);

    let find_line = |offset: usize| utf8.iter().take(offset).filter(|byte| **byte == b'\n').count() + 1;
    if let Some(offset) = utf8.iter().position(|byte| *byte == 0) {
        return Err(EncodingError::Nul { line: find_line(offset) }.into());
    }
    if let DecoderResult::Malformed(length, read_after) = result {
        let byte = bytes.get(read.saturating_sub(usize::from(length + read_after))).copied().unwrap_or_default();
        return Err(EncodingError::Byte { encoding: decoder.encoding().name(), byte, line: find_line(written) }.into());
    }
    String::from_utf8(std::mem::take(&mut *utf8)).map_err(io::Error::other)
}

/// Reads a secret from a file. A byte order mark, and line ends and blank lines after the secret, are removed. Spaces
/// in its line are kept.
///
/// # Errors
/// The file is too large, or cannot be read or decoded.
pub fn read_secret(path: &Path) -> io::Result<String> {
    decode_secret(&read_up_to(File::open(path)?, MAX_SECRET_MIB)?)
}

/// Decodes a secret like [`read_secret`], for a front end that gets its bytes in another way.
///
/// # Errors
/// As for [`decode_text`].
pub fn decode_secret(bytes: &[u8]) -> io::Result<String> {
    let mut text = decode_text(bytes).map_err(|_| EncodingError::Hidden)?;
    while let Some((secret, last)) = text.rsplit_once('\n')
        && last.trim().is_empty()
    {
        text.truncate(secret.len());
    }
    Ok(text)
}

/// Converts a log to UTF-8 by its byte order mark while it is read. Invalid bytes and NULs are passed on, because a
/// crash leaves them in a log whose other lines are needed.
pub fn stream_utf8(input: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input)
}

/// Does the same for a file of another program, such as a start script or a PEM file, and converts its line ends to
/// line feeds. That program accepts comments in any encoding, so they must not keep etcdsh from reading the rest.
pub fn to_utf8(bytes: &[u8]) -> Zeroizing<Vec<u8>> {
    // A unit of UTF-16 has at most three bytes in UTF-8, so the buffer never grows.
    let mut utf8 = Zeroizing::new(Vec::with_capacity(bytes.len() * 3 / 2 + 3));
    // Reading from memory cannot fail.
    let _ = stream_utf8(bytes).read_to_end(&mut utf8);
    unify_line_ends(&mut utf8);
    utf8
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
            forms.push(utf16(&format!("\u{feff}{windows}"), to_bytes));
        }
        for form in forms {
            assert_eq!(decode_text(&form).unwrap(), text, "{form:x?}");
            assert_eq!(*to_utf8(&form), text.as_bytes(), "{form:x?}");
        }
    }

    #[rstest]
    #[case(b"# k\xfcche\n", "byte 0xfc in line 1")]
    #[case(b"\xef\xbb\xbfa\r\nb\r\n\xe4", "byte 0xe4 in line 3")]
    #[case(b"\xef\xbb", "byte 0xef in line 1")]
    #[case(b"a\rb\0c", "NUL byte in line 2")]
    #[case::utf16_without_a_mark(b"a\0\xe4\0", "NUL byte in line 1")]
    #[case::utf32(b"\xff\xfe\0\0a\0\0\0", "NUL byte in line 1")]
    #[case::truncated_utf16(b"\xff\xfea\0b", "UTF-16LE (byte 0x62 in line 1")]
    #[case::half_a_pair(b"\xfe\xff\0\n\xd8\x3d\0a", "UTF-16BE (byte 0xd8 in line 2")]
    fn invalid_byte_is_reported_with_its_line(#[case] bytes: &[u8], #[case] expected: &str) {
        let error = decode_text(bytes).unwrap_err();
        assert!(error.to_string().contains(expected) && error.to_string().ends_with("save it as UTF-8"), "{error}");
    }

    #[test]
    fn file_of_another_program_may_have_any_comment() {
        assert_eq!(*to_utf8(b"\xef\xbb\xbf# k\xfcche\r\na"), b"# k\xfcche\na");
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

    #[test]
    fn endless_input_is_refused() {
        let endless = Path::new("/dev/zero");
        for result in [read_text(endless), read_secret(endless), read_text_from(io::repeat(b'a'))] {
            assert_eq!(result.unwrap_err().kind(), io::ErrorKind::FileTooLarge);
        }
    }
}
