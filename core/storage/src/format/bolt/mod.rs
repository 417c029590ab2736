//! bbolt's file format, which etcd uses for its database: pages of a fixed size that form a tree of trees. Each positioned read
//! is checked against the length of the file, so a file that is damaged or changes meanwhile causes an error and never a
//! signal. Writing always creates another file.
//!
//! In reading order: the meta pages ([`MetaPage`]), one page and its elements (`page`), the open file ([`BoltFile`]), the walk
//! through a tree ([`TreeWalk`]), the buckets ([`BoltBucket`]), one walk through the whole file ([`survey_database`]) and the
//! freelist ([`check_freelist`]). Then writing: one page (`page_builder`), the file ([`BoltWriter`]), a tree (`tree_writer`), and
//! the two ways to copy a database with [`BoltChanges`]: rewrite all rows ([`rewrite_database`]), or append pages to the old ones
//! ([`patch_database`]).

mod bolt_file;
mod bolt_writer;
mod bucket;
mod changes;
mod error;
#[cfg(any(test, feature = "fixtures"))]
pub mod fixture;
mod free_pages;
mod freelist;
mod meta;
mod page;
mod page_builder;
mod page_set;
mod patch;
mod read_window;
mod survey;
#[cfg(test)]
pub(crate) mod tests;
mod tree_walk;
mod tree_writer;
#[cfg(test)]
mod writing_tests;

pub use bolt_file::{BoltFile, FileStamp};
pub use bolt_writer::BoltWriter;
pub use bucket::{BoltBucket, BucketRoot};
pub use changes::{AppendedRow, BoltChanges, BucketRows, rewrite_database};
pub use error::BoltError;
pub use free_pages::visit_free_rows;
pub use freelist::check_freelist;
pub use meta::{MetaPage, MetaPageError, MetaPages};
pub use page_set::PageSet;
pub use patch::{RightmostPath, patch_database};
pub(in crate::format) use read_window::ReadWindow;
pub use survey::{DatabaseVisitor, TreeShape, survey_database};
pub use tree_walk::{BoltRow, TreeWalk};
