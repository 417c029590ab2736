//! One page of a tree as bytes: its header and its elements. Every read is checked against the length of the page.
//!
//! | offset in page | bytes | field |
//! | -------------- | ----- | --- |
//! | 0  | 8 | page number |
//! | 8  | 2 | flags: 0x01 branch, 0x02 leaf, 0x04 meta, 0x10 freelist |
//! | 10 | 2 | number of elements |
//! | 12 | 4 | overflow: number of following pages that belong to this one and have no header |
//! | 16 | 16 each | elements |
//!
//! | offset in element | bytes | leaf | branch |
//! | ----------------- | ----- | --- | --- |
//! | 0  | 4 | flags: 0x01 the value is a bucket | position of the key, counted from this element |
//! | 4  | 4 | position of the key, counted from this element | length of the key |
//! | 8  | 4 | length of the key | page number of the child, 8 bytes |
//! | 12 | 4 | length of the value, which follows the key | |
//!
//! Source: bbolt's `internal/common/page.go`.

use std::ops::Range;

use super::bolt_file::BoltError;

/// The length of a page header.
pub(super) const PAGE_HEADER_SIZE: usize = 16;
/// The length of an element.
pub(super) const ELEMENT_SIZE: usize = 16;
pub(super) const BRANCH_FLAG: u16 = 0x01;
pub(super) const LEAF_FLAG: u16 = 0x02;
pub(super) const META_FLAG: u16 = 0x04;
pub(super) const FREELIST_FLAG: u16 = 0x10;
/// The flag of a leaf element whose value is a bucket.
pub(super) const BUCKET_FLAG: u32 = 0x01;
/// The longest key that bbolt accepts, in bytes.
const MAX_KEY_SIZE: u32 = 32768;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PageHeader {
    pub(super) id: u64,
    pub(super) flags: u16,
    pub(super) count: u16,
    pub(super) overflow: u32,
}

impl PageHeader {
    pub(super) fn read(page: &[u8]) -> Option<Self> {
        let id = u64_at(page, 0)?;
        let flags = u16_at(page, 8)?;
        let count = u16_at(page, 10)?;
        Some(PageHeader { id, flags, count, overflow: u32_at(page, 12)? })
    }

    /// Checks that a page of this size has room for its elements.
    pub(super) fn check_fits(&self, bytes: usize) -> Result<(), BoltError> {
        let table = usize::from(self.count) * ELEMENT_SIZE + PAGE_HEADER_SIZE;
        if table > bytes { Err(BoltError::TooManyElements { count: self.count }) } else { Ok(()) }
    }
}

/// An element of a leaf page, with the ranges of its key and value in the page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LeafElement {
    pub(super) is_bucket: bool,
    pub(super) key: Range<usize>,
    pub(super) value: Range<usize>,
}

impl LeafElement {
    pub(super) fn read(page: &[u8], index: u16) -> Result<Self, BoltError> {
        let [flags, position, key, value] = read_words(page, index)?;
        let (key, value) = key_value_ranges(page, index, position, key, value)?;
        Ok(LeafElement { is_bucket: flags & BUCKET_FLAG != 0, key, value })
    }
}

/// An element of a branch page: the range of its key in the page, and the page number of its child.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BranchElement {
    pub(super) key: Range<usize>,
    pub(super) child: u64,
}

impl BranchElement {
    pub(super) fn read(page: &[u8], index: u16) -> Result<Self, BoltError> {
        let [position, key, low, high] = read_words(page, index)?;
        let (key, _) = key_value_ranges(page, index, position, key, 0)?;
        Ok(BranchElement { key, child: u64::from(low) | u64::from(high) << 32 })
    }

    /// Reads only the page number of the child, so that the key may be corrupt.
    pub(super) fn read_child(page: &[u8], index: u16) -> Result<u64, BoltError> {
        let [_, _, low, high] = read_words(page, index)?;
        Ok(u64::from(low) | u64::from(high) << 32)
    }
}

/// The bytes of a page that are left for keys and values. bbolt writes keys and values one after another, so each byte
/// belongs to one element. If elements could share bytes, a page of a few megabytes could have rows of hundreds of
/// gigabytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PageSpace(usize);

impl PageSpace {
    /// Returns the space behind the elements of a page.
    pub(super) fn after_elements(page: &[u8], count: u16) -> Self {
        PageSpace(page.len().saturating_sub(element_offset(count)))
    }

    /// Takes the space of a key and its value.
    pub(super) fn take_bytes(&mut self, bytes: usize) -> Result<(), BoltError> {
        self.0 = self.0.checked_sub(bytes).ok_or(BoltError::Overlap)?;
        Ok(())
    }
}

/// Returns the offset of an element in the page.
fn element_offset(index: u16) -> usize {
    PAGE_HEADER_SIZE + usize::from(index) * ELEMENT_SIZE
}

fn read_words(page: &[u8], index: u16) -> Result<[u32; 4], BoltError> {
    let start = element_offset(index);
    let word = |number: usize| u32_at(page, start + number * 4).ok_or(BoltError::TooManyElements { count: index });
    Ok([word(0)?, word(1)?, word(2)?, word(3)?])
}

fn key_value_ranges(
    page: &[u8],
    index: u16,
    position: u32,
    key: u32,
    value: u32,
) -> Result<(Range<usize>, Range<usize>), BoltError> {
    let out_of_page = || BoltError::OutOfPage { position, key, value };
    let size = |length: u32| usize::try_from(length).map_err(|_| out_of_page());

    let key_start = element_offset(index).checked_add(size(position)?).ok_or_else(out_of_page)?;
    let key_end = key_start.checked_add(size(key)?).ok_or_else(out_of_page)?;
    let value_end = key_end.checked_add(size(value)?).ok_or_else(out_of_page)?;

    if value_end > page.len() {
        return Err(out_of_page());
    }
    if !(1..=MAX_KEY_SIZE).contains(&key) {
        return Err(BoltError::KeyLength { length: key });
    }
    Ok((key_start..key_end, key_end..value_end))
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    bytes.get(at..)?.first_chunk().map(|chunk| u16::from_le_bytes(*chunk))
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk().map(|chunk| u32::from_le_bytes(*chunk))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    bytes.get(at..)?.first_chunk().map(|chunk| u64::from_le_bytes(*chunk))
}

// A set of pages, with one bit for each page of a file. It ends a walk through pages that form a cycle.

/// A set of page numbers below a fixed end.
#[derive(Debug, Clone)]
pub struct PageSet {
    bit_words: Vec<u64>,
    end: u64,
    count: u64,
}

impl PageSet {
    /// Creates an empty set of pages below `end`. It takes a bit for each page: 32 kB for a file of 1 GB.
    pub fn new(end: u64) -> Self {
        let words = usize::try_from(end.div_ceil(64)).unwrap_or(0);
        PageSet { bit_words: vec![0; words], end, count: 0 }
    }

    /// Adds a page, and returns whether it is new. A page beyond the end is never added.
    pub(crate) fn insert_page(&mut self, page: u64) -> bool {
        let Some(word) = self.word_mut(page) else { return false };
        let bit = 1 << (page % 64);
        let is_new = *word & bit == 0;
        *word |= bit;
        self.count += u64::from(is_new);
        is_new
    }

    /// Returns whether the set has a page.
    pub(crate) fn contains_page(&self, page: u64) -> bool {
        let word = usize::try_from(page / 64).ok().and_then(|index| self.bit_words.get(index));
        page < self.end && word.is_some_and(|word| word >> (page % 64) & 1 == 1)
    }

    /// Returns the number of pages in the set.
    pub fn count(&self) -> u64 {
        self.count
    }

    fn word_mut(&mut self, page: u64) -> Option<&mut u64> {
        if page >= self.end {
            return None;
        }
        let index = usize::try_from(page / 64).ok()?;
        self.bit_words.get_mut(index)
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    /// A page of 64 bytes with one element of the four words.
    fn page(words: [u32; 4]) -> Vec<u8> {
        let mut page = vec![0; PAGE_HEADER_SIZE];
        page[10] = 1;
        page.extend(words.iter().flat_map(|word| word.to_le_bytes()));
        page.resize(64, 0);
        page
    }

    #[test]
    fn positions_count_from_the_element() {
        let leaf = LeafElement::read(&page([1, 16, 3, 5]), 0).unwrap();
        assert_eq!(leaf, LeafElement { is_bucket: true, key: 32..35, value: 35..40 });
        let branch = BranchElement::read(&page([16, 3, 7, 1]), 0).unwrap();
        assert_eq!(branch, BranchElement { key: 32..35, child: 0x1_0000_0007 });
    }

    #[rstest]
    #[case([0, 16, 3, 30])]
    #[case([0, 45, 3, 1])]
    #[case([0, u32::MAX, 3, 1])]
    #[case([0, u32::MAX, u32::MAX, u32::MAX])]
    fn element_beyond_the_page_is_refused(#[case] words: [u32; 4]) {
        assert!(matches!(LeafElement::read(&page(words), 0), Err(BoltError::OutOfPage { .. })));
    }

    #[test]
    fn empty_key_and_missing_element_are_refused() {
        assert!(matches!(LeafElement::read(&page([0, 16, 0, 1]), 0), Err(BoltError::KeyLength { length: 0 })));
        assert!(matches!(LeafElement::read(&page([0, 16, 1, 1]), 3), Err(BoltError::TooManyElements { .. })));
        let header = PageHeader { id: 2, flags: LEAF_FLAG, count: 3, overflow: 0 };
        assert!(header.check_fits(64).is_ok() && header.check_fits(63).is_err());
    }

    #[test]
    fn overlapping_elements_are_refused() {
        let page = page([0, 16, 3, 5]);
        let mut room = PageSpace::after_elements(&page, 1);
        assert!(room.take_bytes(30).is_ok() && room.take_bytes(3).is_err() && room.take_bytes(2).is_ok());
        assert!(PageSpace::after_elements(&page, 9).take_bytes(1).is_err());
    }

    #[test]
    fn page_is_new_once_and_never_beyond_the_end() {
        let mut pages = PageSet::new(65);
        assert!(pages.insert_page(64) && !pages.insert_page(64) && pages.insert_page(0));
        assert!(!pages.insert_page(65) && !pages.insert_page(u64::MAX));
        let inside = [0, 1, 64, 65, u64::MAX].map(|page| pages.contains_page(page));
        assert_eq!((pages.count(), inside), (2, [true, false, true, false, false]));
    }
}
