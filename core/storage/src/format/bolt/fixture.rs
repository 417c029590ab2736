//! Creates small database files for tests, with completely filled pages.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "only tests use this")]
#![expect(clippy::cast_possible_truncation, reason = "the files of tests are small")]

use std::io::Cursor;
use std::path::Path;

use super::bolt_writer;
use super::bolt_writer::BoltWriter;
use super::bolt_writer::TreeWriter;
use super::meta_page::{self, MetaPage};
use super::page::{u32_at, u64_at};

/// The rows of a bucket, in the order of their keys.
pub type FixtureRows = Vec<(Vec<u8>, Vec<u8>)>;

/// The page size of these files.
pub const PAGE: usize = 1024;

/// Creates a file with these buckets, which must be in the order of their names.
pub fn database_file(buckets: &[(&str, FixtureRows)]) -> Vec<u8> {
    let mut out =
        BoltWriter::new(Cursor::new(Vec::new()), Path::new("fixture"), PAGE as u32).unwrap().with_full_pages();
    let mut root = TreeWriter::new();
    for (name, rows) in buckets {
        let rows: bolt_writer::BucketRows = rows.iter().cloned().collect();
        let entry = bolt_writer::write_bucket(&rows, &mut out).unwrap().encode_entry();
        root.push_row(&mut out, name.as_bytes(), &entry, true).unwrap();
    }
    let root = root.finish_pages(&mut out).unwrap();
    out.finish(root, 8).unwrap().into_inner()
}

/// Writes the two meta pages like in a snapshot, the newer one first.
pub fn write_meta_pages(mut pages: Vec<u8>, root: u64, freelist: Option<u64>) -> Vec<u8> {
    for page in 0..2 {
        let count = (pages.len() / PAGE) as u64;
        let meta = MetaPage { page_size: PAGE as u32, root, freelist, pages: count, transaction: 9 - page as u64 };
        let content = meta_page::encode_meta_page(&meta, page as u64);
        pages[page * PAGE..][..content.len()].copy_from_slice(&content);
    }
    pages
}

/// Appends the SHA-256 that makes the file a snapshot.
pub fn with_hash(mut file: Vec<u8>) -> Vec<u8> {
    let sum = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &file);
    file.extend(sum.as_ref());
    file
}

/// Corrects the checksums of the meta pages and the SHA-256 at the end, if there is one. The meta pages then have no
/// more pages than the file.
pub fn fix_checksums(mut file: Vec<u8>) -> Vec<u8> {
    let size = u32_at(&file, 24).filter(|size| size.is_power_of_two() && meta_page::PAGE_SIZES.contains(size));
    let size = size.unwrap_or(PAGE as u32) as usize;
    let has_sum = file.len() % 512 == 32;
    let end = if has_sum { file.len() - 32 } else { file.len() };
    for start in [0, size] {
        if let Some(page) = file.get_mut(start..start + meta_page::META_SIZE) {
            let pages = u64_at(page, 56).unwrap_or(0).min((end / size) as u64);
            page[56..64].copy_from_slice(&pages.to_le_bytes());
            let sum = meta_page::hash_fnv_1a(&page[16..72]);
            page[72..].copy_from_slice(&sum.to_le_bytes());
        }
    }
    if has_sum {
        file.truncate(end);
        file = with_hash(file);
    }
    file
}
