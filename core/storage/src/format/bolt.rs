//! bbolt's file format, which etcd uses for its database: pages of a fixed size that form a tree of trees. Each
//! positioned read is checked against the length of the file, so a file that is corrupt or changes meanwhile causes an
//! error and never a signal. Writing always creates another file.
//!
//! Modules, in reading order: the open file (`bolt_file`, `meta_page`), one page and its elements (`page`), the walk
//! through a tree (`tree_walk`, `read_window`), the buckets (`bucket`), one walk through the whole file with its free
//! pages (`survey`), and writing (`page_builder`, `bolt_writer`, `patch`). There are two ways to copy a database with
//! [`BoltChanges`]: rewrite all rows ([`rewrite_database`]), or append pages to the old ones ([`patch_database`]).

mod bolt_file;
mod bolt_writer;
mod bucket;
#[cfg(any(test, feature = "fixtures"))]
pub mod fixture;
mod meta_page;
mod page;
mod page_builder;
mod patch;
mod read_window;
mod survey;
#[cfg(test)]
pub(crate) mod tests;
mod tree_walk;
#[cfg(test)]
mod writing_tests;

pub use bolt_file::BoltError;
pub use bolt_file::{BoltFile, FileStamp, has_database_header};
pub(in crate::format) use bolt_file::{DEFAULT_PAGE_SIZE, MAX_HEAD_SIZE, parse_head};
pub use bolt_writer::BoltWriter;
pub use bolt_writer::{AppendedRow, BoltChanges, BucketRows, rewrite_database};
pub(in crate::format) use bolt_writer::{DatabaseBuilder, RowPusher};
pub use bucket::{BoltBucket, BucketRoot};
pub use meta_page::{MetaPage, MetaPageError, MetaPages};
pub use page::PageSet;
pub use patch::{RightmostPath, patch_database};
pub(in crate::format) use read_window::{MAX_PAGE_SIZE, ReadWindow};
pub use survey::check_freelist;
pub(in crate::format) use survey::visit_free_leaf;
pub use survey::visit_free_rows;
pub use survey::{DatabaseVisitor, TreeShape, survey_database};
pub use tree_walk::{BoltRow, TreeWalk};
