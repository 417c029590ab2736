//! bbolt's file format, which etcd uses for its database: pages of a fixed size that form a tree of trees. Each
//! positioned read is checked against the length of the file, so a file that is corrupt or changes meanwhile causes an
//! error and never a signal. Writing always creates another file.
//!
//! Modules, in reading order: the open file with its meta pages (`bolt_file`), one page and its elements (`page`), the
//! walk through a tree and the buckets (`tree_walk`), one walk through the whole file with its free pages (`survey`),
//! and writing (`bolt_writer`). There are two ways to copy a database with [`BoltChanges`]: rewrite all rows
//! ([`rewrite_database`]), or append pages to the old ones ([`patch_database`]).

mod bolt_file;
mod bolt_writer;
#[cfg(any(test, feature = "fixtures"))]
pub mod fixture;
mod page;
mod survey;
#[cfg(test)]
pub(crate) mod tests;
mod tree_walk;
#[cfg(test)]
mod writing_tests;

pub use bolt_file::BoltError;
pub(in crate::format) use bolt_file::DEFAULT_PAGE_SIZE;
pub use bolt_file::{BoltFile, FileStamp, has_database_header};
pub use bolt_file::{MetaPage, MetaPageError, MetaPages};
pub use bolt_writer::BoltWriter;
pub use bolt_writer::{AppendedRow, BoltChanges, BucketRows, rewrite_database};
pub(in crate::format) use bolt_writer::{DatabaseBuilder, RowPusher};
pub use bolt_writer::{RightmostPath, patch_database};
pub use page::PageSet;
pub use survey::check_freelist;
pub(in crate::format) use survey::visit_free_leaf;
pub use survey::visit_free_rows;
pub use survey::{DatabaseVisitor, TreeShape, survey_database};
pub use tree_walk::{BoltBucket, BucketRoot};
pub use tree_walk::{BoltRow, TreeWalk};
pub(in crate::format) use tree_walk::{MAX_PAGE_SIZE, ReadWindow};
