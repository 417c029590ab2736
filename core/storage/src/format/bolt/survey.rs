//! Walks through the whole file: every bucket in the order of their names, every row in the order of their keys, every page
//! once. Several checks can share this walk as one [`DatabaseVisitor`].

use super::bolt_file::BoltFile;
use super::bucket::BoltBucket;
use super::error::BoltError;
use super::page_set::PageSet;
use super::tree_walk::{BoltRow, TreeWalk};
use crate::format::read_ahead::ReadGate;
use crate::format::storage_error::{Result, StorageError};

/// Statistics of a tree.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TreeShape {
    /// The number of levels; 1 for an inline bucket.
    pub depth: usize,
    /// The number of branch pages.
    pub branch_pages: u64,
    /// The number of leaf pages.
    pub leaf_pages: u64,
    /// The number of overflow pages of both.
    pub overflow_pages: u64,
    /// The number of rows.
    pub rows: u64,
    /// The total size of keys and values in bytes.
    pub bytes: u64,
}

/// Receives the buckets, rows and errors of a walk through the file.
pub trait DatabaseVisitor {
    /// Called before the rows of a bucket.
    fn visit_bucket(&mut self, _name: &[u8]) {}

    /// Called for each row of the current bucket.
    ///
    /// # Errors
    /// The row is invalid. The error is passed to [`DatabaseVisitor::handle_error`].
    fn visit_row(&mut self, image: &BoltFile, bucket: &[u8], row: &BoltRow<'_>) -> Result<()>;

    /// Called after the rows of a bucket.
    fn visit_shape(&mut self, _bucket: &[u8], _shape: TreeShape) {}

    /// Called for each error.
    ///
    /// # Errors
    /// The walk ends with this error. By default, it ends with the first one.
    fn handle_error(&mut self, problem: StorageError) -> Result<()> {
        Err(problem)
    }
}

/// Walks through the whole file, and returns the pages in use, including both meta pages.
///
/// # Errors
/// The file cannot be read, or [`DatabaseVisitor::handle_error`] returned an error.
pub fn survey_database(image: &BoltFile, gate: Option<&ReadGate>, visit: &mut impl DatabaseVisitor) -> Result<PageSet> {
    let mut visited = PageSet::new(image.active_meta().pages);
    for meta in 0..2 {
        visited.insert_page(meta);
    }
    let (buckets, _) = image.read_buckets_with(&mut visited, gate, |problem| report_error(visit, problem))?;
    for bucket in &buckets {
        survey_bucket(image, gate, bucket, &mut visited, visit)?;
    }
    Ok(visited)
}

fn survey_bucket(
    image: &BoltFile,
    gate: Option<&ReadGate>,
    bucket: &BoltBucket,
    visited: &mut PageSet,
    visit: &mut impl DatabaseVisitor,
) -> Result<()> {
    visit.visit_bucket(&bucket.name);
    let mut walk = TreeWalk::new(image, bucket, visited, gate);
    loop {
        let result = match walk.next_row() {
            Ok(None) => break,
            Ok(Some(row)) if row.is_bucket => {
                let place = image.row_location(&bucket.name, &row);
                visit
                    .visit_row(image, &bucket.name, &BoltRow { value: &[], ..row })
                    .and(Err(StorageError::new(place, BoltError::NestedBucket)))
            }
            Ok(Some(row)) => visit.visit_row(image, &bucket.name, &row),
            Err(problem) => Err(problem),
        };
        if let Err(problem) = result {
            report_error(visit, problem)?;
        }
    }
    visit.visit_shape(&bucket.name, walk.tree_shape());
    Ok(())
}

/// Passes an error to the visitor, unless the file can no longer be read.
fn report_error(visit: &mut impl DatabaseVisitor, problem: StorageError) -> Result<()> {
    if problem.stops_reading() { Err(problem) } else { visit.handle_error(problem) }
}
