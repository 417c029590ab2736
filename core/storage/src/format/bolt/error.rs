//! Errors in the structure of a database file.

use super::meta::MetaPageError;

/// An error in the structure of a database file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BoltError {
    /// Neither meta page is valid.
    #[error("not an etcd database, or both meta pages are damaged: page 0 {first}, page 1 {second}")]
    NoMeta {
        /// The error of page 0.
        first: MetaPageError,
        /// The error of page 1.
        second: MetaPageError,
    },
    /// One meta page is invalid; the other one is enough to read the file.
    #[error("one of the two meta pages {0}")]
    OneMeta(MetaPageError),
    /// The file begins like an archive.
    #[error("the file is a {0} archive, not a database; unpack it first")]
    Archive(&'static str),
    /// The file was written on a machine with the other byte order.
    #[error("the file was written on a big-endian machine and can only be read there")]
    BigEndian,
    /// The file ends before its last page.
    #[error("the file has {length} bytes, but its pages need {needed}: the end is missing")]
    Truncated {
        /// The length of the file.
        length: u64,
        /// The length according to the meta page.
        needed: u64,
    },
    /// The file exceeds the page limit.
    #[error("the file has {pages} pages; at most {most} can be read")]
    TooManyPages {
        /// The number of pages.
        pages: u64,
        /// The page limit.
        most: u64,
    },
    /// A reference leads outside the file.
    #[error("invalid reference to page {page}: the tree has pages from 2 to below {end}")]
    OutOfRange {
        /// The page.
        page: u64,
        /// The number of pages.
        end: u64,
    },
    /// A page extends beyond the end of the file.
    #[error("the page extends to page {last}, but the file ends before page {end}")]
    PastEnd {
        /// The last page that belongs to it.
        last: u64,
        /// The number of pages.
        end: u64,
    },
    /// The tree refers to a page twice: a cycle, or two parents.
    #[error("the tree refers to the page twice")]
    DuplicateReference,
    /// The page header has the number of another page.
    #[error("the page header has the number {found}")]
    WrongId {
        /// The number in the header.
        found: u64,
    },
    /// The page is not part of a tree.
    #[error("the page is neither a branch nor a leaf: its flags are {found:#06x}")]
    WrongKind {
        /// Its flags.
        found: u16,
    },
    /// The page is larger than any that etcd writes.
    #[error("the page has {bytes} bytes; at most {most} can be read")]
    TooLarge {
        /// The size of the page.
        bytes: u64,
        /// The size limit.
        most: u64,
    },
    /// The page is too short for its elements.
    #[error("the page header has {count} elements, more than the page has room for")]
    TooManyElements {
        /// The number of elements in the header.
        count: u16,
    },
    /// A branch page has no children.
    #[error("the branch page has no children")]
    EmptyBranch,
    /// A key or value extends beyond its page.
    #[error("the key or value extends beyond the page: position {position}, key {key} bytes, value {value} bytes")]
    OutOfPage {
        /// The position of the key, from the element on.
        position: u32,
        /// The length of the key.
        key: u32,
        /// The length of the value.
        value: u32,
    },
    /// Elements share bytes.
    #[error("the elements overlap: the page has no room for all keys and values")]
    Overlap,
    /// A key is empty or too long.
    #[error("the key has {length} bytes; bbolt allows 1 to 32768")]
    KeyLength {
        /// The length of the key.
        length: u32,
    },
    /// The keys of a page are not in order.
    #[error("the key is not greater than the previous one")]
    KeyOrder,
    /// A key is lower than the parent branch allows.
    #[error("the key is lower than the parent branch allows")]
    BelowBranch,
    /// A key is higher than the parent branch allows.
    #[error("the key is higher than the parent branch allows")]
    AboveBranch,
    /// The tree is deeper than any that bbolt writes.
    #[error("the tree has more than {0} levels")]
    TooDeep(usize),
    /// The entry of a bucket is damaged.
    #[error("the entry of the bucket is damaged: {0}")]
    BucketEntry(&'static str),
    /// The top level has a key that is not a bucket.
    #[error("the key {0:?} is at the top level, where only buckets belong")]
    NotABucket(String),
    /// A bucket contains a bucket, which etcd never creates.
    #[error("a bucket contains another bucket, which etcd never creates")]
    NestedBucket,
    /// The file has more buckets than any etcd database.
    #[error("the file has more than {0} buckets")]
    TooManyBuckets(usize),
    /// The freelist cannot be read.
    #[error("the freelist is damaged: {0}")]
    Freelist(&'static str),
    /// The freelist has a page outside the file.
    #[error("the freelist has page {page}, but the file has pages from 2 to below {end}")]
    FreeOutOfRange {
        /// The page.
        page: u64,
        /// The number of pages.
        end: u64,
    },
    /// The freelist has a page twice.
    #[error("the freelist has the page twice")]
    FreeTwice,
    /// The freelist has a page of the tree.
    #[error("the freelist has the page, but the tree uses it")]
    FreeAndUsed,
    /// A page is neither in the freelist nor in the tree.
    #[error("the page is neither in the freelist nor in the tree")]
    LeakedPage,
}

impl BoltError {
    pub(in crate::format) fn code(&self) -> &'static str {
        match self {
            BoltError::NoMeta { .. } => "not_a_database",
            BoltError::OneMeta(_) => "meta_damaged",
            BoltError::Archive(_) => "archive",
            BoltError::BigEndian => "big_endian",
            BoltError::Truncated { .. } => "truncated",
            BoltError::TooManyPages { .. } | BoltError::TooLarge { .. } => "too_large",
            BoltError::Freelist(_)
            | BoltError::FreeOutOfRange { .. }
            | BoltError::FreeTwice
            | BoltError::FreeAndUsed
            | BoltError::LeakedPage => "freelist_damaged",
            BoltError::NotABucket(_) | BoltError::NestedBucket | BoltError::TooManyBuckets(_) => "foreign_data",
            BoltError::KeyOrder | BoltError::BelowBranch | BoltError::AboveBranch => "key_order",
            _ => "page_damaged",
        }
    }

    pub(in crate::format) fn help(&self) -> Option<&'static str> {
        match self {
            BoltError::NoMeta { .. } => {
                Some("pass a file from `snapshot save` or `etcdctl snapshot save`, or the data dir of a stopped member")
            }
            BoltError::Truncated { .. } => Some("the file was not written or copied completely; use another backup"),
            BoltError::Freelist(_)
            | BoltError::FreeOutOfRange { .. }
            | BoltError::FreeTwice
            | BoltError::FreeAndUsed
            | BoltError::LeakedPage => {
                Some("the data is intact; a restore or a defragmentation removes the damaged freelist")
            }
            _ => None,
        }
    }

    /// Returns whether all rows are intact.
    pub fn is_harmless(&self) -> bool {
        matches!(self, BoltError::OneMeta(_)) || self.code() == "freelist_damaged"
    }
}
