//! The two meta pages. Transactions write them in turn, so that the previous one is still valid if the newer one is
//! torn.
//!
//! | offset in page | bytes | field |
//! | -------------- | ----- | --- |
//! | 0  | 16 | header as described in `page`: the page number, 0x04, no elements, no overflow |
//! | 16 | 4 | magic 0xED0CDAED |
//! | 20 | 4 | version, 2 |
//! | 24 | 4 | page size in bytes |
//! | 28 | 4 | flags, 0 |
//! | 32 | 8 | root page of the tree of buckets |
//! | 40 | 8 | sequence of that bucket, 0 |
//! | 48 | 8 | page of the freelist, or all ones for none |
//! | 56 | 8 | number of pages; multiplied by the page size, the length of the data |
//! | 64 | 8 | transaction ID |
//! | 72 | 8 | FNV-1a of the 56 bytes from 16 on |
//!
//! All numbers have the byte order of the host that wrote them. Source: bbolt's `internal/common/meta.go`.

use super::page::{META_FLAG, u32_at, u64_at};

pub(super) const MAGIC_OFFSET: usize = 16;
const VERSION_OFFSET: usize = 20;
const PAGE_SIZE_OFFSET: usize = 24;
const ROOT_OFFSET: usize = 32;
const FREELIST_OFFSET: usize = 48;
const PAGES_OFFSET: usize = 56;
const TRANSACTION_OFFSET: usize = 64;
const CHECKSUM_OFFSET: usize = 72;
/// The length of the content of a meta page.
pub(super) const META_SIZE: usize = 80;

pub(super) const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// The freelist page of a database without one, such as each that etcd writes.
const NO_FREELIST: u64 = u64::MAX;
/// The page sizes that bbolt supports: 1 KiB to 16 MiB.
pub(super) const PAGE_SIZES: std::ops::RangeInclusive<u32> = 1 << 10..=1 << 24;

const FNV_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// The content of a meta page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MetaPage {
    /// The page size in bytes.
    pub page_size: u32,
    /// The root page of the tree of buckets.
    pub root: u64,
    /// The page of the freelist; etcd writes none.
    pub freelist: Option<u64>,
    /// The number of pages.
    pub pages: u64,
    /// The ID of the transaction that wrote it.
    pub transaction: u64,
}

/// An invalid meta page. The message follows "page 0".
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MetaPageError {
    /// The file ends before it.
    #[error("is missing")]
    Missing,
    /// The page has other content.
    #[error("has no bbolt magic number")]
    Magic,
    /// The page has the other byte order.
    #[error("is from a big-endian host")]
    BigEndian,
    /// The format version is unknown.
    #[error("has format version {0}, but only version 2 is supported")]
    Version(u32),
    /// The checksum is wrong.
    #[error("has an incorrect checksum")]
    Checksum,
    /// The page size is invalid.
    #[error("has an invalid page size of {0}")]
    PageSize(u32),
    /// The root page is outside the file.
    #[error("refers to an invalid root page: {root} of {pages} pages")]
    Root {
        root: u64,
        /// The number of pages.
        pages: u64,
    },
}

/// Both meta pages, at least one of them valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MetaPages {
    /// The page in use: the valid one of the newer transaction.
    pub active: MetaPage,
    /// The number of the page in use, 0 or 1.
    pub page: u64,
    pub other: Result<MetaPage, MetaPageError>,
}

impl MetaPage {
    /// Decodes a meta page from its first bytes.
    ///
    /// # Errors
    /// The page is not a meta page, or is corrupt.
    pub fn parse(page: &[u8]) -> Result<Self, MetaPageError> {
        let read_u32 = |offset| u32_at(page, offset).ok_or(MetaPageError::Missing);
        let read_u64 = |offset| u64_at(page, offset).ok_or(MetaPageError::Missing);

        let magic = read_u32(MAGIC_OFFSET)?;
        if magic == MAGIC.swap_bytes() {
            return Err(MetaPageError::BigEndian);
        }
        if magic != MAGIC {
            return Err(MetaPageError::Magic);
        }

        let version = read_u32(VERSION_OFFSET)?;
        if version != VERSION {
            return Err(MetaPageError::Version(version));
        }

        let hashed = page.get(MAGIC_OFFSET..CHECKSUM_OFFSET).ok_or(MetaPageError::Missing)?;
        if read_u64(CHECKSUM_OFFSET)? != hash_fnv_1a(hashed) {
            return Err(MetaPageError::Checksum);
        }

        let meta = MetaPage {
            page_size: read_u32(PAGE_SIZE_OFFSET)?,
            root: read_u64(ROOT_OFFSET)?,
            freelist: Some(read_u64(FREELIST_OFFSET)?).filter(|page| *page != NO_FREELIST),
            pages: read_u64(PAGES_OFFSET)?,
            transaction: read_u64(TRANSACTION_OFFSET)?,
        };

        if !meta.page_size.is_power_of_two() || !PAGE_SIZES.contains(&meta.page_size) {
            return Err(MetaPageError::PageSize(meta.page_size));
        }
        if !(2..meta.pages).contains(&meta.root) {
            return Err(MetaPageError::Root { root: meta.root, pages: meta.pages });
        }
        Ok(meta)
    }

    /// Returns the length of the data in bytes, at most `u64::MAX`.
    pub fn data_length(&self) -> u64 {
        self.pages.saturating_mul(u64::from(self.page_size))
    }
}

impl MetaPages {
    /// Chooses the page in use like bbolt: the valid one with the higher transaction ID. In a snapshot, that is always
    /// page 0.
    ///
    /// # Errors
    /// Neither page is valid.
    pub(super) fn choose_active(
        first: Result<MetaPage, MetaPageError>,
        second: Result<MetaPage, MetaPageError>,
    ) -> Result<Self, (MetaPageError, MetaPageError)> {
        match (first, second) {
            (Ok(first), Ok(second)) if second.transaction > first.transaction => {
                Ok(MetaPages { active: second, page: 1, other: Ok(first) })
            }
            (Ok(chosen), other) => Ok(MetaPages { active: chosen, page: 0, other }),
            (other, Ok(chosen)) => Ok(MetaPages { active: chosen, page: 1, other }),
            (Err(first), Err(second)) => Err((first, second)),
        }
    }
}

pub(super) fn hash_fnv_1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(FNV_BASIS, |sum, byte| (sum ^ u64::from(*byte)).wrapping_mul(FNV_PRIME))
}

/// Encodes meta page 0 or 1, without the padding.
pub(super) fn encode_meta_page(meta: &MetaPage, page: u64) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(META_SIZE);
    bytes.extend(page.to_le_bytes());
    bytes.extend(META_FLAG.to_le_bytes());
    bytes.resize(MAGIC_OFFSET, 0);

    for number in [MAGIC, VERSION, meta.page_size, 0] {
        bytes.extend(number.to_le_bytes());
    }
    for number in [meta.root, 0, meta.freelist.unwrap_or(NO_FREELIST), meta.pages, meta.transaction] {
        bytes.extend(number.to_le_bytes());
    }

    let sum = hash_fnv_1a(bytes.get(MAGIC_OFFSET..).unwrap_or_default());
    bytes.extend(sum.to_le_bytes());
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: MetaPage = MetaPage { page_size: 4096, root: 3, freelist: None, pages: 5, transaction: 7 };

    #[test]
    fn checksum_is_fnv_1a() {
        assert_eq!((hash_fnv_1a(b""), hash_fnv_1a(b"foobar")), (FNV_BASIS, 0x8594_4171_f739_67e8));
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        let good = encode_meta_page(&SAMPLE, 0);
        assert_eq!(MetaPage::parse(&good), Ok(SAMPLE));
        for bit in MAGIC_OFFSET * 8..META_SIZE * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(MetaPage::parse(&bad).is_err(), "bit {bit}");
        }
        for length in 0..META_SIZE {
            assert_eq!(MetaPage::parse(&good[..length]).map_err(|_| ()), Err(()), "{length}");
        }
    }

    #[test]
    fn invalid_values_with_a_valid_checksum_are_refused() {
        let read = |meta: MetaPage| MetaPage::parse(&encode_meta_page(&meta, 0)).map(|_| ());
        assert_eq!(read(MetaPage { page_size: 512, ..SAMPLE }), Err(MetaPageError::PageSize(512)));
        assert_eq!(read(MetaPage { page_size: 5000, ..SAMPLE }), Err(MetaPageError::PageSize(5000)));
        assert_eq!(read(MetaPage { root: 1, ..SAMPLE }), Err(MetaPageError::Root { root: 1, pages: 5 }));
        assert_eq!(read(MetaPage { root: 5, ..SAMPLE }), Err(MetaPageError::Root { root: 5, pages: 5 }));
        let mut swapped = encode_meta_page(&SAMPLE, 0);
        swapped[MAGIC_OFFSET..VERSION_OFFSET].reverse();
        assert_eq!(MetaPage::parse(&swapped), Err(MetaPageError::BigEndian));
    }

    #[test]
    fn newer_valid_page_is_used_in_either_position() {
        let newer = MetaPage { transaction: 8, ..SAMPLE };
        let torn = Err(MetaPageError::Checksum);
        let chosen =
            |first, second| MetaPages::choose_active(first, second).map(|metas| (metas.page, metas.active.transaction));
        assert_eq!(chosen(Ok(SAMPLE), Ok(newer)), Ok((1, 8)));
        assert_eq!(chosen(Ok(newer), Ok(SAMPLE)), Ok((0, 8)));
        assert_eq!(chosen(Ok(SAMPLE), torn), Ok((0, 7)));
        assert_eq!(chosen(torn, Ok(SAMPLE)), Ok((1, 7)));
        assert_eq!(chosen(torn, Err(MetaPageError::Magic)), Err((MetaPageError::Checksum, MetaPageError::Magic)));
    }
}
