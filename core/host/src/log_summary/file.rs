//! Reads a saved log in pieces, so that neither its size nor the length of its lines matters.

use std::io::{self, Read};

use chrono::{Offset, Utc};
use etcdsh_base::units::UtcTimestamp;

use super::{EDGE_LINES, LogSummarizer, LogSummary, shorten_line};
use crate::log_line::split_log_prefix;

const PIECE_BYTES: u64 = 128 << 10;

/// Builds a unit of UTF-16 in the byte order of a file.
type UnitReader = fn([u8; 2]) -> u16;

/// Summarizes a log in UTF-8 or UTF-16. Times without a zone are taken as UTC. Returns none if the content is no log.
///
/// # Errors
/// The input cannot be read, or `proceed`, which gets the number of bytes read, has returned false.
pub fn summarize_log_file(
    input: &mut dyn Read,
    since: Option<UtcTimestamp>,
    proceed: &dyn Fn(u64) -> bool,
) -> io::Result<Option<LogSummary>> {
    let mut summarizer = LogSummarizer::new(since, Utc.fix());
    let mut is_blank = true;
    let mut has_prefixes = false;

    read_whole_lines(input, proceed, &mut |bytes| {
        let text = String::from_utf8_lossy(bytes);
        let text = text.trim_start_matches('\u{feff}');
        if is_blank {
            is_blank = text.trim().is_empty();
            has_prefixes = text.lines().take(EDGE_LINES).any(|line| split_log_prefix(line).1 != line);
        }
        summarizer.add_text(text);
    })?;

    // In the default output of journalctl, the lines of etcd 3.4 have a prefix, but no full time.
    let summary = summarizer.finish();
    let is_log = is_blank || has_prefixes || summary != LogSummary::default();
    Ok(is_log.then_some(summary))
}

/// Passes the input on as UTF-8, many lines at a time.
fn read_whole_lines(
    input: &mut dyn Read,
    proceed: &dyn Fn(u64) -> bool,
    take: &mut dyn FnMut(&[u8]),
) -> io::Result<()> {
    let mut piece = Vec::new();
    let mut text = Vec::new();
    let mut utf16 = None;
    let mut bytes_read = 0;

    while Read::take(&mut *input, PIECE_BYTES).read_to_end(&mut piece)? > 0 {
        if bytes_read == 0 {
            utf16 = detect_utf16(&piece);
        }
        bytes_read += piece.len() as u64;
        if !proceed(bytes_read) {
            return Err(io::ErrorKind::Interrupted.into());
        }

        let searched = text.len();
        match utf16 {
            Some(read_unit) => text.extend_from_slice(drain_utf16(&mut piece, read_unit).as_bytes()),
            None => text.append(&mut piece),
        }

        if let Some(last) = text.split_at(searched).1.iter().rposition(|byte| *byte == b'\n') {
            take(text.drain(..=searched + last).as_slice());
        }
        shorten_line(&mut text);
    }

    take(&text);
    Ok(())
}

fn detect_utf16(start: &[u8]) -> Option<UnitReader> {
    match start {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => Some(u16::from_be_bytes),
        _ => None,
    }
}

/// Decodes and removes all complete characters.
fn drain_utf16(bytes: &mut Vec<u8>, read_unit: UnitReader) -> String {
    let mut units: Vec<u16> = bytes.as_chunks::<2>().0.iter().map(|pair| read_unit(*pair)).collect();
    let ends_in_first_half = matches!(units.last(), Some(0xd800..=0xdbff));
    if ends_in_first_half {
        units.pop();
    }

    bytes.drain(..units.len() * 2);
    String::from_utf16_lossy(&units)
}
