//! Finds what can be kept of a damaged data directory: a valid database, the base, to which etcd can apply the WAL.
//!
//! In reading order: the choice of the base ([`DiskSurvey`]), the check that a database has exactly the writes up to
//! its Raft index (`last_put`), a base from the readable rows (`salvage`), the members ([`ClusterIdentity`]), the
//! directory in which etcd applies the WAL ([`ReplayDir`]), and the directory that is repaired ([`StoppedDataDir`]).

mod identity;
mod last_put;
mod member_files;
mod replay_dir;
mod salvage;
mod stopped_dir;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::bolt::BoltFile;
use super::changes::is_extracted;
use super::check::{FileCheckReport, check_file};
use super::leases::read_leases;
use super::read_ahead::ReadControl;
use super::schema::ClusterRecords;
use super::snap::SnapFile;
use super::storage_error::{FileLocation, Result, StorageError, StorageFileError};
use super::wal::{WalScan, is_write};
use crate::codes;
use crate::error::ErrorInfo;
use crate::severity::Severity;
use last_put::LastPut;

pub use identity::{ClusterIdentity, apply_member_change};
pub use member_files::NewMemberFiles;
pub use replay_dir::{ReplayDir, SavedDatabase};
pub use stopped_dir::StoppedDataDir;

crate::choice! {
    /// The data to which a repair applies the WAL.
    pub enum RepairMethod {
        /// The database, which is valid.
        Database = "database",
        /// The database as it was before its last transaction.
        PreviousTransaction = "previous_transaction",
        /// A backup.
        Backup = "backup",
        /// An empty database, because the WAL has every write.
        Wal = "wal",
        /// Whatever can still be read.
        ReadableKeys = "readable_keys",
    }
}

/// A valid database that takes the place of a member's own.
#[derive(Debug, Clone)]
pub struct RepairBase {
    pub method: RepairMethod,
    /// The member's database, a backup, or a file in the scratch directory.
    pub database: PathBuf,
    /// The index after which the entries of the WAL are applied to it.
    pub after: u64,
    pub revision: i64,
    pub records: ClusterRecords,
    pub losses: RepairLosses,
}

/// What a repair cannot keep.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RepairLosses {
    /// The first and the last revision of each range whose writes may be missing.
    pub revisions: Vec<(i64, i64)>,
    /// The revision from which on any write may be missing.
    pub from_revision: Option<i64>,
    /// The buckets besides `key` that could not be read completely.
    pub buckets: Vec<String>,
}

/// The files of a member, and what is known about their damage.
pub struct DiskSurvey {
    pub wal: WalScan,
    /// A description of each damage that was found.
    pub damage: Vec<String>,
    /// The highest revision in a database that could not be used.
    pub seen_revision: i64,
    /// The last entry that the WAL or the Raft snapshot shows. A database can raise `wal.end` beyond it.
    logged_end: u64,
    /// The database as of its last transaction, and as of the one before.
    transactions: Vec<BoltFile>,
    snapshot: Option<SnapFile>,
}

impl DiskSurvey {
    /// Opens a database, and reads a WAL. Each may be missing.
    ///
    /// # Errors
    /// A file cannot be read, or is in use.
    pub fn read(
        database: Option<&Path>,
        snapshot: Option<SnapFile>,
        wal: Option<&Path>,
        control: &Arc<ReadControl>,
    ) -> Result<Self> {
        let mut damage = Vec::new();
        let mut transactions = Vec::new();
        if let Some(path) = database {
            transactions = BoltFile::open_transactions(path, control)?;
            if let Err(problem) = BoltFile::open(path) {
                damage.push(problem.to_string());
            }
        } else {
            damage.push("the database is missing".to_owned());
        }

        let mut scan = WalScan::default();
        match wal {
            Some(directory) => scan = WalScan::read(directory, control)?,
            None => damage.push("the WAL is missing".to_owned()),
        }
        if let Some(snapshot) = &snapshot {
            scan.end = scan.end.max(snapshot.index);
        }
        damage.extend(scan.damage.iter().cloned());

        Ok(DiskSurvey { logged_end: scan.end, wal: scan, damage, seen_revision: 0, transactions, snapshot })
    }

    /// Finds the best base that the WAL continues without a gap.
    ///
    /// # Errors
    /// A file cannot be read, or the scratch directory cannot be written.
    pub fn find_complete_base(&mut self, backup: Option<&BoltFile>, scratch: &Path) -> Result<Option<RepairBase>> {
        let copy = scratch.join("base.db");
        let transactions = std::mem::take(&mut self.transactions);
        let found = self.find_complete_transaction(&transactions, &copy);
        self.transactions = transactions;
        if let Some(base) = found? {
            return Ok(Some(base));
        }

        // A state from a change log has the Raft index of its base snapshot.
        if let Some(backup) = backup
            && !is_extracted(backup)
            && let Some(base) = self.check_base(backup, RepairMethod::Backup)?
        {
            return Ok(Some(base));
        }

        if !self.wal.continues(0) {
            return Ok(None);
        }
        let empty = salvage::write_readable_rows(None, &copy)?;
        Ok(Some(RepairBase { method: RepairMethod::Wal, losses: RepairLosses::default(), ..empty }))
    }

    fn find_complete_transaction(&mut self, transactions: &[BoltFile], copy: &Path) -> Result<Option<RepairBase>> {
        for (image, method) in transactions.iter().zip([RepairMethod::Database, RepairMethod::PreviousTransaction]) {
            let Some(mut base) = self.check_base(image, method)? else { continue };

            let opens_at_this_transaction =
                BoltFile::open(image.path()).is_ok_and(|whole| whole.active_meta() == image.active_meta());
            if !opens_at_this_transaction {
                member_files::copy_transaction(image, copy)?;
                base.database = copy.to_owned();
            }
            return Ok(Some(base));
        }
        Ok(None)
    }

    /// Returns a database as a base if it is valid and the WAL continues it. Otherwise it records why not.
    fn check_base(&mut self, image: &BoltFile, method: RepairMethod) -> Result<Option<RepairBase>> {
        let checked = check_file(image)?;
        let applied = checked.records.applied.consistent_index.unwrap_or(0);
        let revision = checked.span.newest_revision();

        let mut problems = Vec::new();
        for finding in &checked.findings {
            if finding.severity == Severity::Error
                || [codes::META_DAMAGED, codes::FREELIST_DAMAGED].contains(&finding.problem.code())
            {
                problems.push(finding.problem.to_string());
            }
        }

        let mut is_usable = checked.is_valid();
        if is_usable && let Some(mismatch) = self.find_mismatch(image, &checked)? {
            problems.push(format!("{}: {mismatch}", image.path().display()));
            is_usable = false;
        }

        if let Some(snapshot) = &self.snapshot
            && method == RepairMethod::Database
            && checked.is_valid()
            && applied < snapshot.index
        {
            problems.push(format!(
                "the database is at entry {applied}, before its Raft snapshot at entry {}",
                snapshot.index
            ));
        }

        if method == RepairMethod::PreviousTransaction {
            // An unfinished transaction may have reused a page of the leases.
            if is_usable && checked.stats.leased != 0 {
                is_usable = read_leases(image, |_| true)?.orphaned_keys == 0;
            }
        } else if image.active_meta().root != 0 {
            self.damage.extend(problems);
        }

        if is_usable {
            return Ok(Some(RepairBase {
                method,
                database: image.path().to_owned(),
                after: applied,
                revision,
                records: checked.records,
                losses: RepairLosses::default(),
            }));
        }

        // An older base must not hide that the WAL has lost its end.
        let has_damaged_rows = checked.findings.iter().any(|finding| finding.problem.code() == codes::ROW_DAMAGED);
        if !self.is_foreign(&checked.records) && !has_damaged_rows {
            self.wal.end = self.wal.end.max(applied);
            self.seen_revision = self.seen_revision.max(revision);
        }
        Ok(None)
    }

    /// Says why the WAL does not continue a valid database.
    fn find_mismatch(&self, image: &BoltFile, checked: &FileCheckReport) -> Result<Option<String>> {
        let applied = checked.records.applied.consistent_index.unwrap_or(0);
        let mismatch = if self.is_foreign(&checked.records) {
            "the database belongs to another cluster than the WAL".to_owned()
        } else if applied == 0 && checked.span.newest_revision() > 1 {
            "the database has keys, but no Raft index".to_owned()
        } else if let Some(gap) = self.wal.list_gaps(applied).first() {
            format!(
                "the database is at entry {applied}, and the WAL lacks the entries {} to {}",
                gap.start(),
                gap.end()
            )
        } else if applied > self.logged_end || !self.wal.continues(applied) {
            format!("the database is at entry {applied}, and the WAL does not continue it")
        } else if LastPut::read(image)?.search(&self.wal, applied)?.is_contradicted {
            format!("the last writes in the database are not those of the WAL up to entry {applied}")
        } else {
            return Ok(None);
        };
        Ok(Some(mismatch))
    }

    fn is_foreign(&self, records: &ClusterRecords) -> bool {
        let Some(owner) = self.wal.owner else { return false };
        let is_listed = records.members.iter().any(|member| member.id == owner.member);
        !records.members.is_empty() && !is_listed && !records.removed.contains(&owner.member)
    }

    /// Builds a base from every readable row of the database, or of a backup that is newer.
    ///
    /// # Errors
    /// A file cannot be read, or the scratch directory cannot be written.
    pub fn salvage_base(&self, backups: &[BoltFile], scratch: &Path) -> Result<RepairBase> {
        let has_buckets = |image: &&BoltFile| image.read_buckets().is_ok();
        let own = self.transactions.iter().find(has_buckets).or(self.transactions.first());
        let mut base = salvage::write_readable_rows(own, &scratch.join("base.db"))?;
        if self.is_foreign(&base.records) {
            base = salvage::write_readable_rows(None, &base.database)?;
        }

        let mut has_own_index = true;
        for backup in backups {
            let checked = check_file(backup)?;
            if checked.is_valid()
                && !self.is_foreign(&checked.records)
                && checked.span.newest_revision() > base.revision
            {
                base = salvage::write_readable_rows(Some(backup), &base.database)?;
                has_own_index = !is_extracted(backup);
            }
        }

        // If the last rows are lost, the WAL may still have their writes.
        let search = LastPut::read(&BoltFile::open(&base.database)?)?.search(&self.wal, base.after)?;
        if base.losses.from_revision.is_some() || search.is_contradicted || !has_own_index {
            base.after = search.entry.unwrap_or(base.after);
            base.losses.from_revision = Some(base.revision);
        }

        let has_located_losses = !base.losses.revisions.is_empty() || !base.losses.buckets.is_empty();
        if !self.wal.continues(base.after) || !has_located_losses {
            base.losses.from_revision.get_or_insert(base.revision + 1);
        }
        Ok(base)
    }

    /// Returns the members and the version of the cluster at the end of the WAL.
    ///
    /// # Errors
    /// The WAL cannot be read.
    pub fn find_identity(&self, base: &RepairBase) -> Result<ClusterIdentity> {
        ClusterIdentity::find(&base.records, self.snapshot.as_ref(), &self.wal)
    }

    /// Counts the readable writes of the WAL that a base lacks.
    ///
    /// # Errors
    /// The WAL cannot be read.
    pub fn count_later_writes(&self, base: &RepairBase) -> Result<u64> {
        let mut count = 0;
        self.wal.for_each_entry(base.after, &mut |entry| {
            count += u64::from(is_write(entry));
            Ok(())
        })?;
        Ok(count)
    }
}

/// Returns the conversion into the error of a file that cannot be written.
fn write_error(path: &Path) -> impl Fn(std::io::Error) -> StorageError {
    move |source| StorageError::new(FileLocation::for_file(path), StorageFileError::Write(source))
}
