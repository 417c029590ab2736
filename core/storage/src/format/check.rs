//! All checks of a single file: the structure of its pages, the order and content of its rows and records, and its SHA-256. The check
//! continues after each finding, unless the file cannot be read any further.

use std::collections::BTreeMap;

use super::bolt::{BoltError, BoltFile, BoltRow, DatabaseVisitor, PageSet, TreeShape, check_freelist, survey_database};
use super::mvcc::StoreRevisionRange;
use super::read_ahead::{digest_during, finish_digest, hash_to_end};
use super::schema::ClusterRecords;
use super::snapshot_stats::{RowCheckLevel, SnapshotStats, StatsCollector};
use super::storage_error::{FileLocation, Result, StorageError};
use super::store::check_store;
use super::trailer;
use crate::error::ErrorInfo;

/// Number of findings of one kind that are reported. A badly damaged file has millions of the same kind.
const MAX_FINDINGS_PER_KIND: u64 = 16;

/// Severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DamageSeverity {
    /// The data is complete, as far as the file shows.
    Warning,
    /// Data is missing or wrong.
    Error,
}

/// Key by which findings are counted: severity and code.
pub type FindingKind = (DamageSeverity, &'static str);

/// Something that is wrong with a file.
#[derive(Debug)]
pub struct FileFinding {
    /// Its severity.
    pub severity: DamageSeverity,
    /// The error and its location.
    pub problem: StorageError,
}

/// Result of a check.
#[derive(Debug, Default)]
pub struct FileCheckReport {
    /// Numbers of the file. If rows are missing, they cover the remaining rows. `None` if those cannot be counted.
    pub figures: Option<SnapshotStats>,
    /// SHA-256 of the whole file, in hex.
    pub file_sha256: String,
    /// Readable records of the file.
    pub records: ClusterRecords,
    /// Revisions that the store contains.
    pub span: StoreRevisionRange,
    /// Findings, in the order in which they occurred.
    pub findings: Vec<FileFinding>,
    /// Number of further findings of each kind that are not in the list.
    pub unlisted: BTreeMap<FindingKind, u64>,
    /// Buckets with the shape of their trees, in the order of their names.
    pub buckets: Vec<(Vec<u8>, TreeShape)>,
    /// Number of pages that belong to the tree or are meta pages. All others are free.
    pub used_pages: u64,
}

impl FileCheckReport {
    /// Returns whether no data is missing or wrong.
    pub fn is_sound(&self) -> bool {
        self.findings.iter().all(|finding| finding.severity == DamageSeverity::Warning)
    }
}

/// Checks a file in one read.
///
/// # Errors
/// The file cannot be read to its end, or it changes during the check. Everything else is a finding.
pub fn check_file(image: &BoltFile) -> Result<FileCheckReport> {
    let length = trailer::hashed_length(image);
    let (sum, checked) = digest_during(image, length, |gate| -> Result<(FileChecker, PageSet)> {
        let mut checker = FileChecker::new(image);
        let used = survey_database(image, Some(gate), &mut checker)?;
        check_freelist(image, &used, |problem| checker.handle_error(problem))?;
        Ok((checker, used))
    });
    let (sum, (mut checker, used)) = (sum?, checked?);
    let file_sha256 = trailer::to_hex(&hash_to_end(image, sum.clone(), length)?);
    let sum = finish_digest(sum);
    match checker.tally.check_complete(image, &used) {
        Err(problem) if problem.stops_reading() => return Err(problem),
        Err(problem) => checker.handle_error(problem)?,
        Ok(()) => {}
    }
    match trailer::check_hash(image, &sum) {
        Err(problem) if problem.stops_reading() => return Err(problem),
        Err(problem) => checker.handle_error(problem)?,
        Ok(()) => {}
    }
    let FileChecker { tally, findings, counts, buckets } = checker;
    let beyond_limit = counts.into_iter().map(|(kind, count)| (kind, count.saturating_sub(MAX_FINDINGS_PER_KIND)));
    let mut checked = FileCheckReport {
        figures: None,
        file_sha256,
        records: ClusterRecords::default(),
        span: StoreRevisionRange::default(),
        findings,
        unlisted: beyond_limit.filter(|(_, count)| *count > 0).collect(),
        buckets,
        used_pages: used.count(),
    };
    match tally.finish(image, &sum) {
        Ok((figures, records, span)) => {
            (checked.figures, checked.records, checked.span) = (Some(figures), records, span);
        }
        // Keys were to be counted in several reads, and a damaged page prevents that. The page is already among the findings.
        Err(problem) if !checked.is_sound() && !problem.stops_reading() => {}
        Err(problem) => return Err(problem),
    }
    image.check_unchanged_content()?;
    Ok(checked)
}

/// Collects the findings of a survey.
struct FileChecker {
    tally: StatsCollector,
    findings: Vec<FileFinding>,
    counts: BTreeMap<FindingKind, u64>,
    buckets: Vec<(Vec<u8>, TreeShape)>,
}

impl FileChecker {
    fn new(image: &BoltFile) -> Self {
        let mut checker = FileChecker {
            tally: StatsCollector::new(image, RowCheckLevel::Plausible),
            findings: Vec::new(),
            counts: BTreeMap::new(),
            buckets: Vec::new(),
        };
        if let Err(bad) = image.meta_pages().other {
            let place = FileLocation { page: Some(1 - image.meta_pages().page), ..image.file_location() };
            checker.add_finding(StorageError::new(place, BoltError::OneMeta(bad)));
        }
        if let Err(problem) = check_store(image) {
            checker.add_finding(problem);
        }
        checker
    }

    fn add_finding(&mut self, problem: StorageError) {
        let severity = if problem.is_harmless() { DamageSeverity::Warning } else { DamageSeverity::Error };
        let count = self.counts.entry((severity, problem.code())).or_default();
        *count += 1;
        if *count <= MAX_FINDINGS_PER_KIND {
            self.findings.push(FileFinding { severity, problem });
        }
    }
}

impl DatabaseVisitor for FileChecker {
    fn visit_bucket(&mut self, name: &[u8]) {
        self.tally.visit_bucket(name);
    }

    fn visit_row(&mut self, image: &BoltFile, bucket: &[u8], row: &BoltRow<'_>) -> Result<()> {
        self.tally.visit_row(image, bucket, row)
    }

    fn visit_shape(&mut self, bucket: &[u8], shape: TreeShape) {
        self.buckets.push((bucket.to_vec(), shape));
    }

    fn handle_error(&mut self, problem: StorageError) -> Result<()> {
        self.add_finding(problem);
        Ok(())
    }
}
