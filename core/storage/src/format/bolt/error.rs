//! Errors in the structure of a database file.

use super::meta::MetaPageError;
use crate::error::ErrorInfo;
use crate::format::storage_error::SALVAGE_HELP;

/// An error in the structure of a database file.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[non_exhaustive]
#[info(code = "page_damaged")]
#[help("{}", SALVAGE_HELP)]
pub enum BoltError {
    #[error("not an etcd database, or both meta pages are damaged: page 0 {first}, page 1 {second}")]
    #[info(code = "not_a_database")]
    #[help("pass a file from `snapshot save` or `etcdctl snapshot save`, or the data dir of a stopped member")]
    NoMeta { first: MetaPageError, second: MetaPageError },
    /// One meta page is invalid; the other one is enough to read the file.
    #[error("one of the two meta pages {0}")]
    #[info(code = "meta_damaged")]
    OneMeta(MetaPageError),
    #[error("the file is a {0} archive, not a database; unpack it first")]
    #[info(code = "archive")]
    Archive(&'static str),
    #[error("the file was written on a big-endian machine and can only be read there")]
    #[info(code = "big_endian")]
    BigEndian,
    #[error("the file has {length} bytes, but its pages need {needed}: the end is missing")]
    #[info(code = "truncated")]
    #[help("the file was not written or copied completely; use another backup")]
    Truncated { length: u64, needed: u64 },
    #[error("the file has {pages} pages; at most {most} can be read")]
    #[info(code = "too_large")]
    TooManyPages { pages: u64, most: u64 },
    #[error("invalid reference to page {page}: the tree has pages from 2 to below {end}")]
    OutOfRange { page: u64, end: u64 },
    #[error("the page extends to page {last}, but the file ends before page {end}")]
    PastEnd { last: u64, end: u64 },
    #[error("the tree refers to the page twice")]
    DuplicateReference,
    #[error("the page header has the number {found}")]
    WrongId { found: u64 },
    #[error("the page is neither a branch nor a leaf: its flags are {found:#06x}")]
    WrongKind { found: u16 },
    #[error("the page has {bytes} bytes; at most {most} can be read")]
    #[info(code = "too_large")]
    TooLarge { bytes: u64, most: u64 },
    #[error("the page header has {count} elements, more than the page has room for")]
    TooManyElements { count: u16 },
    #[error("the branch page has no children")]
    EmptyBranch,
    #[error("the key or value extends beyond the page: position {position}, key {key} bytes, value {value} bytes")]
    OutOfPage { position: u32, key: u32, value: u32 },
    #[error("the elements overlap: the page has no room for all keys and values")]
    Overlap,
    #[error("the key has {length} bytes; bbolt allows 1 to 32768")]
    KeyLength { length: u32 },
    #[error("the key is not greater than the previous one")]
    #[info(code = "key_order")]
    #[help("{}", SALVAGE_HELP)]
    KeyOrder,
    #[error("the key is lower than the parent branch allows")]
    #[info(code = "key_order")]
    #[help("{}", SALVAGE_HELP)]
    BelowBranch,
    #[error("the key is higher than the parent branch allows")]
    #[info(code = "key_order")]
    #[help("{}", SALVAGE_HELP)]
    AboveBranch,
    #[error("the tree has more than {0} levels")]
    TooDeep(usize),
    #[error("the entry of the bucket is damaged: {0}")]
    BucketEntry(&'static str),
    #[error("the key {0:?} is at the top level, where only buckets belong")]
    #[info(code = "foreign_data")]
    NotABucket(String),
    #[error("a bucket contains another bucket, which etcd never creates")]
    #[info(code = "foreign_data")]
    NestedBucket,
    #[error("the file has more than {0} buckets")]
    #[info(code = "foreign_data")]
    TooManyBuckets(usize),
    #[error("the freelist is damaged: {0}")]
    #[info(code = "freelist_damaged")]
    #[help("the data is intact; a restore or a defragmentation removes the damaged freelist")]
    Freelist(&'static str),
    #[error("the freelist has page {page}, but the file has pages from 2 to below {end}")]
    #[info(code = "freelist_damaged")]
    #[help("the data is intact; a restore or a defragmentation removes the damaged freelist")]
    FreeOutOfRange { page: u64, end: u64 },
    #[error("the freelist has the page twice")]
    #[info(code = "freelist_damaged")]
    #[help("the data is intact; a restore or a defragmentation removes the damaged freelist")]
    FreeTwice,
    #[error("the freelist has the page, but the tree uses it")]
    #[info(code = "freelist_damaged")]
    #[help("the data is intact; a restore or a defragmentation removes the damaged freelist")]
    FreeAndUsed,
    #[error("the page is neither in the freelist nor in the tree")]
    #[info(code = "freelist_damaged")]
    #[help("the data is intact; a restore or a defragmentation removes the damaged freelist")]
    LeakedPage,
}

impl BoltError {
    /// Returns whether all rows are intact.
    pub fn is_harmless(&self) -> bool {
        matches!(self, BoltError::OneMeta(_)) || self.code() == "freelist_damaged"
    }
}
