//! Sorts records by key in bounded memory, and keeps the last record of each key. A record without data deletes its
//! key.
//!
//! Records are sorted in batches, each of which becomes a run. When the runs exceed the budget, they are merged into
//! one, which drops the older records. Only if that run is still large, it moves to a [`SpillFile`]. The reader merges
//! all runs.

use std::cmp::Ordering;
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, VecDeque};
use std::io;
use std::ops::Range;
use std::path::PathBuf;

use super::spill::SpillFile;

/// Size limit of a block, unless it has a single record.
const BLOCK_BYTES: usize = 32 << 10;
const BATCHES_PER_BUDGET: usize = 8;
/// A record begins with the lengths of its key and its data, of four bytes each.
const HEADER_BYTES: usize = 8;

/// The location of a record in a block or a batch.
#[derive(Clone, Copy, Default)]
struct RecordSpan {
    key_start: usize,
    data_start: usize,
    end: usize,
}

impl RecordSpan {
    fn append_to(bytes: &mut Vec<u8>, key: &[u8], data: &[u8]) -> Self {
        for part in [key, data] {
            bytes.extend(u32::try_from(part.len()).unwrap_or(u32::MAX).to_le_bytes());
        }
        let key_start = bytes.len();
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(data);
        RecordSpan { key_start, data_start: key_start + key.len(), end: bytes.len() }
    }

    fn read_at(bytes: &[u8], start: usize) -> Option<Self> {
        let read_length = |at: usize| Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?) as usize);
        let key_start = start + HEADER_BYTES;
        let data_start = key_start + read_length(start)?;
        Some(RecordSpan { key_start, data_start, end: data_start + read_length(start + HEADER_BYTES / 2)? })
    }

    fn key_in(self, bytes: &[u8]) -> &[u8] {
        bytes.get(self.key_start..self.data_start).unwrap_or_default()
    }

    fn data_in(self, bytes: &[u8]) -> &[u8] {
        bytes.get(self.data_start..self.end).unwrap_or_default()
    }
}

/// Records in the order of keys, at most one for each: first the spilled blocks, then those in memory.
#[derive(Default)]
struct SortedRun {
    spilled: VecDeque<Range<u64>>,
    blocks: VecDeque<Vec<u8>>,
    records: usize,
    bytes: usize,
    largest_block: usize,
}

impl SortedRun {
    fn push_record(&mut self, key: &[u8], data: &[u8]) {
        let size = HEADER_BYTES + key.len() + data.len();
        if self.blocks.back().is_none_or(|block| block.len() + size > BLOCK_BYTES) {
            if let Some(full) = self.blocks.back_mut() {
                full.shrink_to_fit();
            }
            self.blocks.push_back(Vec::with_capacity(size.max(BLOCK_BYTES)));
        }

        if let Some(block) = self.blocks.back_mut() {
            let record = RecordSpan::append_to(block, key, data);
            self.largest_block = self.largest_block.max(record.end);
        }
        self.records += 1;
        self.bytes += size;
    }

    /// Moves all but the last `kept` blocks to the file.
    fn spill_blocks(&mut self, file: &mut SpillFile, kept: usize) -> io::Result<()> {
        for block in self.blocks.drain(..self.blocks.len().saturating_sub(kept)) {
            self.spilled.push_back(file.write_block(block)?);
        }
        Ok(())
    }
}

/// The current record of a run. The greatest cursor has the smallest key, in the newest run that has it.
struct RunCursor {
    run: Box<SortedRun>,
    number: usize,
    block: Vec<u8>,
    record: RecordSpan,
}

impl RunCursor {
    fn key(&self) -> &[u8] {
        self.record.key_in(&self.block)
    }

    /// Moves to the next record, and frees the block that it leaves. Returns `false` after the last one.
    fn advance(&mut self, file: Option<&SpillFile>) -> io::Result<bool> {
        if self.record.end >= self.block.len() {
            self.record.end = 0;
            self.block = if let Some(location) = self.run.spilled.pop_front()
                && let Some(file) = file
            {
                file.read_block(location)?
            } else {
                self.run.blocks.pop_front().unwrap_or_default()
            };
        }

        let next = RecordSpan::read_at(&self.block, self.record.end);
        self.record = next.unwrap_or_default();
        Ok(next.is_some())
    }
}

impl Ord for RunCursor {
    fn cmp(&self, other: &Self) -> Ordering {
        other.key().cmp(self.key()).then(self.number.cmp(&other.number))
    }
}

impl PartialOrd for RunCursor {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for RunCursor {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for RunCursor {}

/// Reads several runs as one.
#[derive(Default)]
struct RunMerger {
    cursors: BinaryHeap<RunCursor>,
    skipped_key: Vec<u8>,
}

impl RunMerger {
    /// The oldest run comes first.
    fn new(runs: impl IntoIterator<Item = SortedRun>, file: Option<&SpillFile>) -> io::Result<Self> {
        let mut merger = RunMerger::default();
        for (number, run) in runs.into_iter().enumerate() {
            let mut cursor = RunCursor { run: run.into(), number, block: Vec::new(), record: RecordSpan::default() };
            if cursor.advance(file)? {
                merger.cursors.push(cursor);
            }
        }
        Ok(merger)
    }

    fn peek_record(&self) -> Option<(&[u8], &[u8])> {
        self.cursors.peek().map(|cursor| (cursor.key(), cursor.record.data_in(&cursor.block)))
    }

    fn skip_key(&mut self, file: Option<&SpillFile>) -> io::Result<()> {
        self.cursors.peek().map(RunCursor::key).unwrap_or_default().clone_into(&mut self.skipped_key);
        while let Some(mut cursor) = self.cursors.peek_mut().filter(|cursor| cursor.key() == self.skipped_key) {
            if !cursor.advance(file)? {
                PeekMut::pop(cursor);
            }
        }
        Ok(())
    }
}

/// Collects records. All its errors are those of the temporary file.
#[derive(Default)]
pub(super) struct KeySorter {
    directory: PathBuf,
    budget: usize,
    wanted_keys: usize,
    /// The smallest key that was dropped because of `wanted_keys`.
    cutoff: Option<Vec<u8>>,
    batch: Vec<u8>,
    records: Vec<RecordSpan>,
    runs: Vec<SortedRun>,
    spilled_runs: Vec<SortedRun>,
    file: Option<SpillFile>,
    has_failed_to_spill: bool,
}

impl KeySorter {
    /// Whenever more than `wanted_keys` exist, the sorter may drop the greater ones, and ignore their range from then
    /// on.
    pub(super) fn new(directory: PathBuf, budget: usize, wanted_keys: usize) -> Self {
        KeySorter { directory, budget, wanted_keys, ..KeySorter::default() }
    }

    /// Returns false once the temporary file could not be created, so that all records stay in memory.
    pub(super) fn may_spill(&self) -> bool {
        self.has_spilled() || !self.has_failed_to_spill
    }

    fn has_spilled(&self) -> bool {
        self.file.is_some()
    }

    pub(super) fn accepts_key(&self, key: &[u8]) -> bool {
        self.cutoff.as_deref().is_none_or(|cutoff| key < cutoff)
    }

    /// Adds a record for a key that the sorter accepts.
    pub(super) fn add_record(&mut self, key: &[u8], data: &[u8]) -> io::Result<()> {
        self.records.push(RecordSpan::append_to(&mut self.batch, key, data));
        if self.batch.len() + size_of_val(&*self.records) <= self.budget / BATCHES_PER_BUDGET {
            return Ok(());
        }

        self.sort_batch();
        let bytes: usize = self.runs.iter().map(|run| run.bytes.max(BLOCK_BYTES.min(self.budget / 16))).sum();
        let records: usize = self.runs.iter().map(|run| run.records).sum();
        let has_surplus_keys = !self.has_spilled() && records / 2 > self.wanted_keys;
        if bytes > self.budget || has_surplus_keys {
            self.merge_runs()?;
        }
        Ok(())
    }

    fn sort_batch(&mut self) {
        let KeySorter { batch, records, .. } = self;
        records.sort_by_key(|record| record.key_in(batch));

        let mut run = SortedRun::default();
        for last in records.chunk_by(|one, other| one.key_in(batch) == other.key_in(batch)).filter_map(<[_]>::last) {
            run.push_record(last.key_in(batch), last.data_in(batch));
        }
        self.runs.push(run);

        batch.clear();
        records.clear();
    }

    fn merge_runs(&mut self) -> io::Result<()> {
        let mut merger = RunMerger::new(self.runs.drain(..), None)?;
        let mut run = SortedRun::default();
        while let Some((key, data)) = merger.peek_record() {
            if !self.has_spilled() && run.records == self.wanted_keys {
                self.cutoff = Some(key.to_vec());
                break;
            }
            // A deletion is needed as long as an older run may have its key.
            if !data.is_empty() || self.has_spilled() {
                run.push_record(key, data);
            }
            merger.skip_key(None)?;
        }

        // A run stays only if it leaves room for enough records to pay for its next merge.
        if run.bytes <= self.budget / 4 * 3 {
            self.runs.push(run);
            return Ok(());
        }

        if self.file.is_none() {
            self.file = SpillFile::create_in(&self.directory).ok();
        }
        // A read must work on a host whose disk is full or read-only.
        let Some(file) = &mut self.file else {
            self.budget = self.budget.saturating_mul(2);
            self.has_failed_to_spill = true;
            self.runs.push(run);
            return Ok(());
        };

        run.spill_blocks(file, 0)?;
        self.spilled_runs.push(run);
        Ok(())
    }

    /// The reader holds a block of each run. With very long keys, those blocks fit in memory only if there are fewer
    /// runs.
    fn merge_spilled_runs(&mut self) -> io::Result<()> {
        let Some(file) = &mut self.file else { return Ok(()) };
        let largest = self.spilled_runs.iter().map(|run| run.largest_block).max().unwrap_or(1);
        let max_runs = (self.budget / 2 / largest).max(2);

        while self.spilled_runs.len() > max_runs {
            let mut runs = std::mem::take(&mut self.spilled_runs).into_iter();
            while runs.len() > 0 {
                let mut merger = RunMerger::new(runs.by_ref().take(max_runs), Some(file))?;
                let mut run = SortedRun::default();
                while let Some((key, data)) = merger.peek_record() {
                    run.push_record(key, data);
                    run.spill_blocks(file, 1)?;
                    merger.skip_key(Some(file))?;
                }
                run.spill_blocks(file, 0)?;
                self.spilled_runs.push(run);
            }
        }
        Ok(())
    }

    /// Returns the records in order, and the key from which on they were dropped.
    pub(super) fn finish(mut self) -> io::Result<(SortedRecords, Option<Vec<u8>>)> {
        self.sort_batch();
        self.merge_spilled_runs()?;

        let merger = RunMerger::new(self.spilled_runs.into_iter().chain(self.runs), self.file.as_ref())?;
        let mut sorted = SortedRecords { merger, file: self.file };
        sorted.skip_deletions()?;
        Ok((sorted, self.cutoff))
    }
}

/// The last records of the keys that were not deleted.
#[derive(Default)]
pub(super) struct SortedRecords {
    merger: RunMerger,
    file: Option<SpillFile>,
}

impl SortedRecords {
    /// Returns the smallest remaining key with its data.
    pub(super) fn peek_record(&self) -> Option<(&[u8], &[u8])> {
        self.merger.peek_record()
    }

    pub(super) fn advance(&mut self) -> io::Result<()> {
        self.merger.skip_key(self.file.as_ref())?;
        self.skip_deletions()
    }

    fn skip_deletions(&mut self) -> io::Result<()> {
        while self.peek_record().is_some_and(|(_, data)| data.is_empty()) {
            self.merger.skip_key(self.file.as_ref())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::fixtures::NumberGenerator;

    /// Sorts random records, and compares them with a map. Returns whether the sorter has spilled, and whether it has
    /// dropped keys.
    fn compare_with_map(mut sorter: KeySorter, keys: usize) -> io::Result<(bool, bool)> {
        let mut rng = NumberGenerator::new(0x5027);
        let mut model = BTreeMap::new();
        for step in 0..3000_u32 {
            let number = rng.next_below(keys);
            let key = number.to_string().repeat(if number % 200 == 199 { BLOCK_BYTES / 2 } else { 9 }).into_bytes();
            let data = step.to_le_bytes().repeat(rng.next_below(4));
            if sorter.accepts_key(&key) {
                sorter.add_record(&key, &data)?;
            }
            model.insert(key, data);
        }
        let has_spilled = sorter.has_spilled();
        let (mut sorted, cutoff) = sorter.finish()?;
        model.retain(|key, data| !data.is_empty() && cutoff.as_ref().is_none_or(|cutoff| key < cutoff));
        for (key, data) in &model {
            assert!(sorted.peek_record() == Some((key, data)));
            sorted.advance()?;
        }
        assert!(sorted.peek_record().is_none());
        Ok((has_spilled, cutoff.is_some()))
    }

    #[test]
    fn last_records_are_sorted_with_any_budget() {
        for budget in [200, 5000, 150_000, 8 << 20] {
            let sorter = KeySorter::new(std::env::temp_dir(), budget, usize::MAX);
            assert_eq!(compare_with_map(sorter, 1000).unwrap(), (budget < 1 << 20, false), "{budget}");
        }
    }

    #[test]
    fn keys_stay_in_memory_without_a_directory() {
        let sort = |wanted, keys| compare_with_map(KeySorter::new("/dev/null/tmp".into(), 2000, wanted), keys);
        assert_eq!(sort(usize::MAX, 20).unwrap(), (false, false));
        assert_eq!(sort(10, 150).unwrap(), (false, true));
        assert_eq!(sort(usize::MAX, 150).unwrap(), (false, false));
    }
}
