//! Reads a saved log in pieces, so that neither its size nor the length of its lines matters.

use std::collections::BTreeMap;
use std::io::{self, Read};

use chrono::{Offset, Utc};
use encoding_rs::UTF_8;
use etcdsh_base::text_file::stream_utf8;
use etcdsh_base::units::UtcTimestamp;
use flate2::read::MultiGzDecoder;

use super::{EDGE_LINES, LogSummarizer, LogSummary, shorten_line};
use crate::logs::errors::{ErrorScanner, LogErrors, LogPlace};
use crate::logs::line::{escape_name, find_container, split_log_prefix};

const GZIP_START: [u8; 2] = [0x1f, 0x8b];
/// The number of containers that are told apart in one file.
const MAX_CONTAINERS: usize = 16;
const PIECE_BYTES: u64 = 128 << 10;

/// All that a file shows.
#[derive(Debug, Clone, PartialEq)]
pub struct SavedLog {
    pub summary: LogSummary,
    /// The errors of each container, with its escaped name if the file has several.
    pub errors: Vec<(Option<String>, LogErrors)>,
    pub is_empty: bool,
}

struct FileContent {
    summary: LogSummary,
    is_blank: bool,
    is_log: bool,
}

/// Summarizes a log, which may be compressed with gzip. Times without a zone are taken as UTC.
/// Returns none if the content is no log.
///
/// # Errors
/// The input cannot be read, or `proceed`, which gets the number of bytes read, has returned false.
pub fn summarize_log_file(
    input: &mut dyn Read,
    since: Option<UtcTimestamp>,
    proceed: &dyn Fn(u64) -> bool,
) -> io::Result<Option<LogSummary>> {
    let content = read_content(input, since, proceed, &mut |_, _| {})?;
    Ok(content.is_log.then_some(content.summary))
}

/// Does the same, and also finds the errors of the log.
///
/// # Errors
/// As for [`summarize_log_file`].
pub fn read_saved_log(input: &mut dyn Read, proceed: &dyn Fn(u64) -> bool) -> io::Result<Option<SavedLog>> {
    let mut scanners: BTreeMap<String, ErrorScanner> = BTreeMap::new();
    let content = read_content(input, None, proceed, &mut |number, line| {
        let container = find_container(line).unwrap_or_default();
        let has_room = scanners.len() < MAX_CONTAINERS || scanners.contains_key(container);
        let name = if has_room { container } else { "" };
        scanners.entry(name.to_owned()).or_insert_with(|| ErrorScanner::new(Utc.fix())).add_line(number, line);
    })?;

    // Compose also prints the logs of other programs, whose panics are not etcd's.
    let has_logger = scanners.values().any(ErrorScanner::has_logger);
    scanners.retain(|name, scanner| name.is_empty() || scanner.has_logger() || !has_logger);

    let has_several = scanners.keys().filter(|name| !name.is_empty()).count() > 1;
    let mut errors = Vec::new();
    for (name, scanner) in scanners {
        let container = (has_several && !name.is_empty()).then(|| escape_name(&name));
        errors.push((container, scanner.finish()));
    }

    let shows_something = |found: &LogErrors| {
        let is_of_platform = found.missing_server.is_some_and(LogPlace::is_known);
        is_of_platform || *found != LogErrors { missing_server: found.missing_server, ..LogErrors::default() }
    };
    let is_log = content.is_log || has_logger || errors.iter().any(|(_, errors)| shows_something(errors));
    Ok(is_log.then_some(SavedLog { summary: content.summary, errors, is_empty: content.is_blank }))
}

fn read_content(
    input: &mut dyn Read,
    since: Option<UtcTimestamp>,
    proceed: &dyn Fn(u64) -> bool,
    take_line: &mut dyn FnMut(u64, &str),
) -> io::Result<FileContent> {
    let mut summarizer = LogSummarizer::new(since, Utc.fix());
    let mut is_blank = true;
    let mut has_prefixes = false;

    read_whole_lines(&mut stream_utf8(decompress(input)?), proceed, &mut |bytes| {
        // Text that was copied from a browser can have no-break spaces.
        let mut text = UTF_8.decode_without_bom_handling(bytes).0;
        if text.contains('\u{a0}') {
            text = text.replace('\u{a0}', " ").into();
        }
        if is_blank {
            is_blank = text.trim().is_empty();
            has_prefixes = text.lines().take(EDGE_LINES).any(|line| split_log_prefix(line).1 != line);
        }
        summarizer.add_text_and_pass_on(&text, take_line);
    })?;

    // In the default output of journalctl, the lines of etcd 3.4 have a prefix, but no full time.
    let summary = summarizer.finish();
    let without_log = LogSummary { unread_lines: summary.unread_lines, ..LogSummary::default() };
    let is_log = is_blank || has_prefixes || summary != without_log;
    Ok(FileContent { summary, is_blank, is_log })
}

/// Recognizes gzip by its content, because standard input has no name.
fn decompress<'i>(input: &'i mut dyn Read) -> io::Result<Box<dyn Read + 'i>> {
    let mut start = Vec::new();
    Read::take(&mut *input, 2).read_to_end(&mut start)?;

    let is_gzip = start == GZIP_START;
    let whole = io::Cursor::new(start).chain(input);
    Ok(if is_gzip { Box::new(MultiGzDecoder::new(whole)) } else { Box::new(whole) })
}

/// Passes the input on, many lines at a time.
fn read_whole_lines(
    input: &mut dyn Read,
    proceed: &dyn Fn(u64) -> bool,
    take: &mut dyn FnMut(&[u8]),
) -> io::Result<()> {
    let mut text = Vec::new();
    let mut bytes_read = 0;

    loop {
        // The meaning of a carriage return depends on the next byte.
        let searched = text.len().saturating_sub(1);
        let length = Read::take(&mut *input, PIECE_BYTES).read_to_end(&mut text)?;
        if length == 0 {
            break;
        }

        bytes_read += length as u64;
        if !proceed(bytes_read) {
            return Err(io::ErrorKind::Interrupted.into());
        }

        convert_bare_returns(text.split_at_mut(searched).1);
        if let Some(last) = text.split_at(searched).1.iter().rposition(|byte| *byte == b'\n') {
            take(text.drain(..=searched + last).as_slice());
        }
        shorten_line(&mut text);
    }

    take(&text);
    Ok(())
}

fn convert_bare_returns(text: &mut [u8]) {
    if !text.contains(&b'\r') {
        return;
    }

    let mut next = b'\n';
    for byte in text.iter_mut().rev() {
        let is_bare = *byte == b'\r' && next != b'\n';
        next = *byte;
        if is_bare {
            *byte = b'\n';
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[rstest::rstest]
    fn each_line_end_gives_the_same_lines(#[values("\n", "\r\n", "\r")] end: &str) {
        // The first piece ends within a line end.
        let lines: Vec<_> = (0..20_000)
            .map(|number| format!("{number:0width$}", width = if number == 0 { 15 } else { 16 - end.len() }))
            .collect();
        let text = lines.join(end);

        let mut read = Vec::new();
        let mut take = |bytes: &[u8]| read.extend(String::from_utf8_lossy(bytes).lines().map(str::to_owned));
        read_whole_lines(&mut text.as_bytes(), &|_| true, &mut take).unwrap();
        assert_eq!(read, lines);
    }
}
