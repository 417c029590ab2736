//! Builds one page.
//!
//! | offset in page | bytes | |
//! | -------------- | ----- | --- |
//! | 0  | 16 | header as described in `page` |
//! | 16 | 16 × count | elements, in the order of their keys |
//! | 16 + 16 × count | | the key of each element and, in a leaf, its value |
//! | | up to the end of the page | padding |
//!
//! Source: bbolt's `node.go`, `write`.

use std::io;

use super::page::{BRANCH_FLAG, BUCKET_FLAG, ELEMENT_SIZE, LEAF_FLAG, PAGE_HEADER_SIZE};

/// The largest number of elements on a page, as in bbolt.
const MAX_ELEMENTS: usize = 0xFFFE;
/// The capacity that is kept for the next page, in bytes. Memory for larger values is freed.
const MAX_KEPT_CAPACITY: usize = 1 << 20;
/// The word of a leaf element that has the position of its key.
const LEAF_POSITION_WORD: usize = 1;
/// The word of a branch element that has the position of its key.
const BRANCH_POSITION_WORD: usize = 0;

/// A page that is being built.
#[derive(Debug)]
pub(super) struct PageBuilder {
    kind: u16,
    elements: Vec<PendingElement>,
    data: Vec<u8>,
}

/// An element without the position of its key, which depends on the number of elements; `start` is the offset in the
/// data.
#[derive(Debug)]
struct PendingElement {
    words: [u32; 4],
    start: usize,
    key: usize,
}

impl PageBuilder {
    pub(super) fn new_leaf() -> Self {
        PageBuilder { kind: LEAF_FLAG, elements: Vec::new(), data: Vec::new() }
    }

    pub(super) fn new_branch() -> Self {
        PageBuilder { kind: BRANCH_FLAG, elements: Vec::new(), data: Vec::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.elements.is_empty()
    }

    /// Returns the length in bytes, without padding.
    pub(super) fn len(&self) -> usize {
        PAGE_HEADER_SIZE + self.elements.len() * ELEMENT_SIZE + self.data.len()
    }

    /// Returns whether a page of `most` bytes has room for another element with this many bytes.
    pub(super) fn has_room(&self, bytes: usize, most: usize) -> bool {
        self.elements.len() < MAX_ELEMENTS && self.len().saturating_add(ELEMENT_SIZE).saturating_add(bytes) <= most
    }

    pub(super) fn first_key(&self) -> &[u8] {
        let length = self.elements.first().map_or(0, |element| element.key);
        self.data.get(..length).unwrap_or_default()
    }

    /// Appends a row to a leaf.
    pub(super) fn push_row(&mut self, key: &[u8], value: &[u8], is_bucket: bool) -> io::Result<()> {
        let flags = if is_bucket { BUCKET_FLAG } else { 0 };
        self.push_element([flags, 0, to_word(key.len())?, to_word(value.len())?], key);
        self.data.extend_from_slice(value);
        Ok(())
    }

    /// Appends a child to a branch.
    pub(super) fn push_child(&mut self, key: &[u8], child: u64) -> io::Result<()> {
        let low = u32::try_from(child & u64::from(u32::MAX)).map_err(|_| too_large())?;
        let high = u32::try_from(child >> 32).map_err(|_| too_large())?;
        self.push_element([0, to_word(key.len())?, low, high], key);
        Ok(())
    }

    fn push_element(&mut self, words: [u32; 4], key: &[u8]) {
        self.elements.push(PendingElement { words, start: self.data.len(), key: key.len() });
        self.data.extend_from_slice(key);
    }

    /// Removes all elements, to build the next page of the same kind.
    pub(super) fn clear(&mut self) {
        self.elements.clear();
        self.data.clear();
        self.data.shrink_to(MAX_KEPT_CAPACITY);
    }

    /// Encodes header and elements for a page number and a number of overflow pages.
    pub(super) fn encode_head(&self, id: u64, overflow: u32) -> io::Result<Vec<u8>> {
        let count = u16::try_from(self.elements.len()).map_err(|_| too_large())?;
        let mut head = Vec::with_capacity(PAGE_HEADER_SIZE + self.elements.len() * ELEMENT_SIZE);
        head.extend(id.to_le_bytes());
        head.extend(self.kind.to_le_bytes());
        head.extend(count.to_le_bytes());
        head.extend(overflow.to_le_bytes());

        let data_offset = PAGE_HEADER_SIZE + self.elements.len() * ELEMENT_SIZE;
        let position_at = if self.kind == LEAF_FLAG { LEAF_POSITION_WORD } else { BRANCH_POSITION_WORD };
        for PendingElement { words, start, .. } in &self.elements {
            let mut words = *words;
            if let Some(position) = words.get_mut(position_at) {
                *position = to_word((data_offset + start).saturating_sub(head.len()))?;
            }
            head.extend(words.iter().flat_map(|word| word.to_le_bytes()));
        }
        Ok(head)
    }

    /// Returns the keys and values.
    pub(super) fn data(&self) -> &[u8] {
        &self.data
    }

    /// Encodes the page as an inline page.
    pub(super) fn encode_inline(&self) -> io::Result<Box<[u8]>> {
        Ok([self.encode_head(0, 0)?.as_slice(), &self.data].concat().into())
    }
}

/// bbolt only accepts values below 2 GiB, so no file that was read can have such a page.
fn too_large() -> io::Error {
    io::Error::from(io::ErrorKind::FileTooLarge)
}

fn to_word(length: usize) -> io::Result<u32> {
    u32::try_from(length).map_err(|_| too_large())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::bolt::page::{BranchElement, LeafElement};

    #[test]
    fn built_page_is_read_back() {
        let mut leaf = PageBuilder::new_leaf();
        leaf.push_row(b"a", b"one", false).unwrap();
        leaf.push_row(b"bc", b"", true).unwrap();
        let page = leaf.encode_inline().unwrap();
        let read = |index| LeafElement::read(&page, index).unwrap();
        assert_eq!((&page[read(0).key], &page[read(0).value]), (&b"a"[..], &b"one"[..]));
        assert_eq!((&page[read(1).key], &page[read(1).value], read(1).is_bucket), (&b"bc"[..], &b""[..], true));
        assert_eq!((page.len(), leaf.first_key()), (leaf.len(), &b"a"[..]));
        let mut branch = PageBuilder::new_branch();
        branch.push_child(b"a", 0x0001_0000_0002).unwrap();
        let page = branch.encode_inline().unwrap();
        assert_eq!(BranchElement::read(&page, 0).unwrap(), BranchElement { key: 32..33, child: 0x0001_0000_0002 });
    }

    #[test]
    fn page_is_filled_to_the_last_byte() {
        let mut leaf = PageBuilder::new_leaf();
        leaf.push_row(b"key", b"value", false).unwrap();
        let length = PAGE_HEADER_SIZE + ELEMENT_SIZE + 8;
        assert_eq!(leaf.len(), length);
        assert!(leaf.has_room(4, length + ELEMENT_SIZE + 4) && !leaf.has_room(5, length + ELEMENT_SIZE + 4));
    }
}
