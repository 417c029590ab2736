//! Reads a file from front to back on its own thread, while another thread walks the tree.
//!
//! The pages of an old database lie in any order. A disk that reads them one by one takes many times as long as for the
//! whole file in order. So one thread reads the whole file in order, and another computes its SHA-256. The thread that
//! walks the tree waits for each page that is not in the system's page cache until it was read, and then finds it
//! there. Only a few distant pages are read out of order: the upper branches, which are written last, lie near the end.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;

use aws_lc_rs::digest::{Context as Digest, SHA256};
use parking_lot::{Condvar, Mutex};

use super::bolt::BoltFile;
use super::storage_error::{Result, StorageError, StorageFileError};
use super::trailer;

/// The bytes that a thread reads at a time for itself. They fit the cache of one core.
const READ_SIZE: usize = 64 << 10;
/// The number of bytes after which waiting threads are notified.
const NOTIFY_INTERVAL: u64 = 1 << 20;
/// The size and the number of the buffers that a thread fills for another one. Each costs a context switch.
const SHARED_BUFFER_SIZE: usize = 512 << 10;
const SHARED_BUFFERS: usize = 4;
/// A page is distant if more bytes than these have to be read before it.
const MAX_NEAR_DISTANCE: u64 = 8 << 20;
/// One distant page may be read for each such part of the file. Its seek costs a spinning disk about a tenth more time.
const BYTES_PER_DISTANT_READ: u64 = 16 << 20;

/// Progress and cancellation of reading a file. Any thread may read and set it.
#[derive(Debug, Default)]
pub struct ReadControl {
    bytes_read: AtomicU64,
    is_stopped: AtomicBool,
    skip_hash_check: bool,
    skips_corruption: bool,
    has_skipped_corruption: AtomicBool,
}

impl ReadControl {
    /// Creates the control of a file. `skip_hash_check` accepts a wrong SHA-256 at its end; `skips_corruption` skips
    /// corrupt parts.
    pub fn new(skip_hash_check: bool, skips_corruption: bool) -> Self {
        ReadControl { skip_hash_check, skips_corruption, ..ReadControl::default() }
    }

    /// Returns the number of bytes read from the front of the file.
    pub fn bytes_read(&self) -> u64 {
        self.bytes_read.load(Ordering::Relaxed)
    }

    /// Sets the number of bytes read from the front of the file.
    pub fn set_bytes_read(&self, done: u64) {
        self.bytes_read.store(done, Ordering::Relaxed);
    }

    /// Stops the reading, which soon returns an error.
    pub fn stop_reading(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    /// Returns whether corrupt parts are skipped.
    pub(super) fn skips_corruption(&self) -> bool {
        self.skips_corruption
    }

    /// Returns `Ok` if the corrupt part is skipped, and records that.
    pub(super) fn skip_or_fail(&self, problem: StorageError) -> Result<()> {
        if !self.skips_corruption || problem.stops_reading() {
            return Err(problem);
        }
        self.has_skipped_corruption.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Returns whether any part was skipped.
    pub fn has_skipped_corruption(&self) -> bool {
        self.has_skipped_corruption.load(Ordering::Relaxed)
    }

    /// Returns whether the reading was stopped.
    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }
}

/// Blocks the walk through the tree until the next page has been read.
#[derive(Debug, Default)]
pub struct ReadGate {
    bytes_read: AtomicU64,
    distant_reads: AtomicU64,
    lock: Mutex<()>,
    progress_signal: Condvar,
}

impl ReadGate {
    pub(super) fn has_read(&self, end: u64) -> bool {
        self.bytes_read.load(Ordering::Acquire) >= end
    }

    /// Returns true if the page before an offset may be read out of order, and counts that.
    pub(super) fn allow_distant_read(&self, end: u64, file_length: u64) -> bool {
        if self.has_read(end.saturating_sub(MAX_NEAR_DISTANCE)) {
            return false;
        }
        self.distant_reads.fetch_add(1, Ordering::Relaxed) < file_length / BYTES_PER_DISTANT_READ
    }

    /// Waits until everything before an offset has been read.
    pub(super) fn wait_until_read(&self, end: u64) {
        let mut guard = self.lock.lock();
        while !self.has_read(end) {
            self.progress_signal.wait(&mut guard);
        }
    }

    /// Records that everything before an offset has been read.
    pub(super) fn mark_read(&self, offset: u64) {
        let guard = self.lock.lock();
        self.bytes_read.store(offset, Ordering::Release);
        drop(guard);
        self.progress_signal.notify_all();
    }
}

/// Opens a gate permanently when it is dropped, also if the thread panics.
pub(super) struct GateOpener<'g>(pub(super) &'g ReadGate);

impl Drop for GateOpener<'_> {
    fn drop(&mut self) {
        self.0.mark_read(u64::MAX);
    }
}

/// Runs `work` while the first `length` bytes of a file are read, and returns their SHA-256 with the result of `work`.
///
/// # Errors
/// The file cannot be read, or the reading was stopped. `work` has ended in both cases.
pub(crate) fn hash_during<T>(
    image: &BoltFile,
    length: u64,
    work: impl FnOnce(&ReadGate) -> T,
) -> (Result<[u8; 32]>, T) {
    let (digest, result) = digest_during(image, length, work);
    (digest.map(finish_digest), result)
}

/// Like [`hash_during`], but returns a digest that can be continued.
pub(super) fn digest_during<T>(
    image: &BoltFile,
    length: u64,
    work: impl FnOnce(&ReadGate) -> T,
) -> (Result<Digest>, T) {
    read_during(image, work, |gate| digest_remaining(Digest::new(&SHA256), SequentialReader::new(image, length), gate))
}

/// Like [`hash_during`], for the CRC-32C of the whole file.
pub(super) fn compute_crc_during<T>(image: &BoltFile, work: impl FnOnce(&ReadGate) -> T) -> (Result<u32>, T) {
    read_during(image, work, |gate| {
        let mut crc = 0;
        let reader = SequentialReader::new(image, image.file_length());
        reader.read_remaining(gate, |piece| crc = crc32c::crc32c_append(crc, piece))?;
        Ok(crc)
    })
}

/// Runs `work` while `read` goes through the file from front to back on another thread.
pub(super) fn read_during<S: Send, T>(
    image: &BoltFile,
    work: impl FnOnce(&ReadGate) -> T,
    read: impl Fn(&ReadGate) -> Result<S> + Sync,
) -> (Result<S>, T) {
    let gate = ReadGate::default();
    std::thread::scope(|scope| {
        let reading = || {
            let _opening = GateOpener(&gate);
            read(&gate)
        };
        let Ok(reader) = std::thread::Builder::new().name("read-ahead".to_owned()).spawn_scoped(scope, reading) else {
            // Without a second thread it takes longer, with the same result.
            return (reading(), work(&gate));
        };

        let result = work(&gate);
        let read_result = reader.join().unwrap_or_else(|_| {
            let cause = std::io::Error::other("the thread that reads the file panicked");
            Err(StorageError::new(image.file_location(), StorageFileError::Read(cause)))
        });
        (read_result, result)
    })
}

/// Runs `work` while the file is read from front to back. Once its SHA-256 is verified, that is repeated only if the
/// file seems changed.
///
/// # Errors
/// As for [`run_with_hash_check`].
pub(super) fn run_with_read_ahead<T>(image: &BoltFile, work: impl FnOnce(&ReadGate) -> Result<T>) -> Result<T> {
    if !image.is_hash_verified() {
        return run_with_hash_check(image, work).map(|(_, result)| result);
    }

    let result = work(&ReadGate { bytes_read: u64::MAX.into(), ..ReadGate::default() });
    image.check_unchanged_content()?;
    result
}

/// Runs `work` while the file is read from front to back, and returns the file's SHA-256 with the result of `work`.
///
/// # Errors
/// The file cannot be read; its SHA-256 is wrong, unless `skip_hash_check` is set; or `work` failed. A file without a
/// SHA-256 is accepted.
pub(super) fn run_with_hash_check<T>(
    image: &BoltFile,
    work: impl FnOnce(&ReadGate) -> Result<T>,
) -> Result<([u8; 32], T)> {
    let (sum, result) = hash_during(image, trailer::hashed_length(image), work);

    // If the reading failed, `work` failed for the same reason. A wrong SHA-256 explains all other errors.
    let sum = sum?;
    if let Err(problem) = trailer::check_hash(image, &sum)
        && !problem.is_harmless()
        && !image.read_control().skip_hash_check
    {
        return Err(problem);
    }
    Ok((sum, result?))
}

/// Reads the first bytes of a file in order. The system reads ahead by itself; asking it to do so took a third longer.
#[derive(Clone, Copy)]
struct SequentialReader<'i> {
    image: &'i BoltFile,
    length: u64,
    offset: u64,
}

impl<'i> SequentialReader<'i> {
    pub(super) fn new(image: &'i BoltFile, length: u64) -> Self {
        SequentialReader { image, length, offset: 0 }
    }

    /// Passes the remaining bytes to `take`, and reports the offset reached.
    fn read_remaining(mut self, gate: &ReadGate, mut take: impl FnMut(&[u8])) -> Result<()> {
        let mut buffer = vec![0; READ_SIZE];
        while let piece @ [_, ..] = self.read_next(&mut buffer)? {
            take(piece);
            if self.offset.is_multiple_of(NOTIFY_INTERVAL) {
                gate.mark_read(self.offset);
            }
        }
        Ok(())
    }

    /// Like [`read_remaining`](Self::read_remaining), with the reads on another thread, for a `take` that is slower
    /// than the disk.
    fn read_concurrently(self, gate: &ReadGate, mut take: impl FnMut(&[u8])) -> Result<()> {
        if self.length.saturating_sub(self.offset) <= SHARED_BUFFER_SIZE as u64 {
            return self.read_remaining(gate, take);
        }

        std::thread::scope(|scope| {
            let (send_filled, filled) = mpsc::channel();
            let (send_used, used) = mpsc::channel();
            let buffers = std::iter::repeat_n(vec![0; SHARED_BUFFER_SIZE], SHARED_BUFFERS).chain(used);
            let fill = move || self.fill_buffers(gate, buffers, &send_filled);
            let Ok(reader) = std::thread::Builder::new().name("read".to_owned()).spawn_scoped(scope, fill) else {
                return self.read_remaining(gate, take);
            };

            for buffer in filled {
                take(&buffer);
                // The reader may have reached the end.
                let _ = send_used.send(buffer);
            }
            reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    fn fill_buffers(
        mut self,
        gate: &ReadGate,
        buffers: impl Iterator<Item = Vec<u8>>,
        filled: &mpsc::Sender<Vec<u8>>,
    ) -> Result<()> {
        for mut buffer in buffers {
            let length = self.read_next(&mut buffer)?.len();
            buffer.truncate(length);
            gate.mark_read(self.offset);
            if length == 0 || filled.send(buffer).is_err() {
                break;
            }
        }
        Ok(())
    }

    /// Fills the buffer, or as much of it as is left. An empty result is the end.
    pub(super) fn read_next<'b>(&mut self, buffer: &'b mut [u8]) -> Result<&'b [u8]> {
        let image = self.image;
        let offset = self.offset;
        if image.read_control().is_stopped() {
            return Err(StorageError::new(image.file_location().at_offset(offset), StorageFileError::Stopped));
        }

        let left = usize::try_from(self.length.saturating_sub(offset)).unwrap_or(usize::MAX);
        let size = buffer.len().min(left);
        let piece = buffer.get_mut(..size).unwrap_or_default();
        image.read_sequential(piece, offset)?;

        self.offset = offset.saturating_add(size as u64);
        image.read_control().set_bytes_read(self.offset);
        Ok(piece)
    }
}

/// Returns the final SHA-256.
pub(super) fn finish_digest(digest: Digest) -> [u8; 32] {
    digest.finish().as_ref().first_chunk().copied().unwrap_or_default()
}

/// Continues a digest of a file's first bytes to the end of the file.
///
/// # Errors
/// The file cannot be read, or the reading was stopped.
pub(super) fn hash_to_end(image: &BoltFile, sum: Digest, offset: u64) -> Result<[u8; 32]> {
    digest_remaining(sum, SequentialReader { image, length: image.file_length(), offset }, &ReadGate::default())
        .map(finish_digest)
}

fn digest_remaining(mut sum: Digest, reader: SequentialReader<'_>, gate: &ReadGate) -> Result<Digest> {
    reader.read_concurrently(gate, |piece| sum.update(piece))?;
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorInfo;
    use crate::fixtures::write_temp_database;
    use crate::format::bolt::fixture;

    /// Returns a database that fills each shared buffer more than once.
    fn build_large_file() -> Vec<u8> {
        let rows = (0..5000_u32).map(|n| (n.to_be_bytes().to_vec(), n.to_le_bytes().repeat(250))).collect();
        let bytes = fixture::database_file(&[("key", rows)]);
        assert!(bytes.len() > 2 * SHARED_BUFFERS * SHARED_BUFFER_SIZE);
        bytes
    }

    #[test]
    fn hash_covers_each_byte_once_whatever_the_length() {
        let bytes = build_large_file();
        let file = write_temp_database(&bytes);
        let image = BoltFile::open(&file.path).unwrap();
        let boundaries = [1, SHARED_BUFFERS, 2 * SHARED_BUFFERS].map(|count| count * SHARED_BUFFER_SIZE);
        for length in boundaries.into_iter().flat_map(|at| at - 1..=at + 1) {
            let (sum, ()) = hash_during(&image, length as u64, |gate| gate.wait_until_read(length as u64));
            assert_eq!(sum.unwrap(), aws_lc_rs::digest::digest(&SHA256, &bytes[..length]).as_ref(), "{length}");
        }
    }

    #[test]
    fn only_a_few_distant_pages_are_read_out_of_order() {
        let length = 2 * BYTES_PER_DISTANT_READ;
        let gate = ReadGate::default();
        let allowed = [MAX_NEAR_DISTANCE, length, length, length].map(|end| gate.allow_distant_read(end, length));
        assert_eq!(allowed, [false, true, true, false]);
    }

    #[test]
    fn stop_and_truncation_during_the_read_are_errors() {
        let file = write_temp_database(&build_large_file());
        let read_with = |disturb: &dyn Fn(&BoltFile)| {
            let image = BoltFile::open(&file.path).unwrap();
            let reader = SequentialReader::new(&image, image.file_length());
            reader.read_concurrently(&ReadGate::default(), |_| disturb(&image)).unwrap_err().code()
        };
        assert_eq!(read_with(&|image| image.read_control().stop_reading()), "interrupted");
        assert_eq!(read_with(&|image| std::fs::write(image.path(), []).unwrap()), "file_changed");
    }
}
