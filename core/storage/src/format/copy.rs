//! Copies the data of a database file byte by byte.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::Path;

use aws_lc_rs::digest::{Context as Digest, SHA256};

use super::bolt::BoltFile;
use super::read_ahead::{GateOpener, ReadGate, finish_digest, read_during};
use super::storage_error::{FileLocation, Result, StorageError, StorageFileError};
use super::trailer;
use crate::file::start_writeback;

/// The bytes hashed at a time. They fit the cache of one core.
const HASH_CHUNK_SIZE: usize = 256 << 10;
/// The bytes that the system copies at once, before the next check for cancellation.
const COPY_CHUNK_SIZE: u64 = 4 << 20;

/// Runs `work` while the data of a file is copied, and returns the SHA-256 that [`trailer::check_hash`] expects with
/// the result of `work`. The system makes the copy. The hash is read from the new file, so that it covers what was
/// written.
///
/// # Errors
/// One of the files cannot be read or written, or the reading was stopped. `work` has ended in both cases.
pub(crate) fn copy_with_hash_during<T>(
    image: &BoltFile,
    to: &File,
    path: &Path,
    work: impl FnOnce(&ReadGate) -> T,
) -> (Result<[u8; 32]>, T) {
    read_during(image, work, |gate| copy_with_hash(image, to, path, gate))
}

fn copy_with_hash(image: &BoltFile, to: &File, path: &Path, gate: &ReadGate) -> Result<[u8; 32]> {
    let failed = |error| StorageError::new(FileLocation::for_file(path), StorageFileError::Write(error));
    std::thread::scope(|scope| {
        let copying = || {
            let _opening = GateOpener(gate);
            copy_chunks(image, to, path, &|offset| gate.mark_read(offset))
        };
        let copier =
            std::thread::Builder::new().name("copy".to_owned()).spawn_scoped(scope, copying).map_err(failed)?;
        let sum = hash_copy(image, to, path, gate);

        // An error of the copy explains an error of the hash.
        let Ok(copied) = copier.join() else {
            return Err(failed(std::io::Error::other("the thread that copies the file panicked")));
        };
        copied?;
        sum
    })
}

/// Computes the SHA-256 of a copy while it is written, and of the bytes after the data in the source.
fn hash_copy(image: &BoltFile, copy: &File, path: &Path, gate: &ReadGate) -> Result<[u8; 32]> {
    let data_length = image.active_meta().data_length();
    let end = trailer::hashed_length(image);

    let mut sum = Digest::new(&SHA256);
    let mut buffer = vec![0; HASH_CHUNK_SIZE];
    let mut offset = 0;
    while offset < end {
        if image.read_control().is_stopped() {
            return Err(StorageError::new(image.file_location().at_offset(offset), StorageFileError::Stopped));
        }

        let is_in_copy = offset < data_length;
        let left = if is_in_copy { data_length.min(end) - offset } else { end - offset };
        let size = usize::try_from(left).unwrap_or(usize::MAX).min(buffer.len());
        let piece = buffer.get_mut(..size).unwrap_or_default();
        let next = offset + size as u64;

        if is_in_copy {
            gate.wait_until_read(next);
            copy.read_exact_at(piece, offset)
                .map_err(|error| StorageError::new(FileLocation::for_file(path), StorageFileError::Read(error)))?;
        } else {
            image.read_sequential(piece, offset)?;
        }

        sum.update(piece);
        image.read_control().set_bytes_read(next);
        offset = next;
    }
    Ok(finish_digest(sum))
}

/// Copies the data of a file that was read before. The system makes the copy, and lets both files share the data if the
/// file system can.
///
/// # Errors
/// One of the files cannot be read or written, or the reading was stopped.
pub(crate) fn copy_without_hash(image: &BoltFile, to: &File, path: &Path) -> Result<()> {
    copy_chunks(image, to, path, &|_| ())
}

fn copy_chunks(image: &BoltFile, mut to: &File, path: &Path, report_offset: &dyn Fn(u64)) -> Result<()> {
    let failed = |error| StorageError::new(FileLocation::for_file(path), StorageFileError::Write(error));
    let from = image.reopen_file()?;
    let data_length = image.active_meta().data_length();

    let mut offset = 0;
    while offset < data_length {
        if image.read_control().is_stopped() {
            return Err(StorageError::new(image.file_location().at_offset(offset), StorageFileError::Stopped));
        }

        let length = COPY_CHUNK_SIZE.min(data_length - offset);
        let copied = match &from {
            Some(from) => std::io::copy(&mut from.take(length), &mut to).map_err(failed)?,
            None => {
                let mut piece = vec![0; usize::try_from(length).unwrap_or_default()];
                image.read_sequential(&mut piece, offset)?;
                std::io::Write::write_all(&mut to, &piece).map_err(failed)?;
                length
            }
        };
        offset += copied;
        if copied != length {
            return Err(StorageError::new(image.file_location().at_offset(offset), StorageFileError::Changed));
        }

        report_offset(offset);
        start_writeback(to, offset - length..offset);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorInfo;
    use crate::fixtures::write_temp_database;
    use crate::format::bolt::fixture;
    use etcdsh_base::test_errors::summarize_errors;

    #[test]
    fn copy_has_the_data_without_the_hash() {
        let rows = (0..50_000_u32).map(|n| (n.to_be_bytes().to_vec(), vec![n.to_le_bytes()[0]; 100])).collect();
        let data = fixture::database_file(&[("key", rows)]);
        assert!(data.len() > 5 * HASH_CHUNK_SIZE);
        let source = write_temp_database(&fixture::with_hash(data.clone()));
        let image = BoltFile::open(&source.path).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let new = |name: &str| {
            let path = directory.path().join(name);
            let file = File::options().read(true).write(true).create_new(true).open(&path).unwrap();
            (path, file)
        };
        let ((summed_path, to), (plain_path, plain_to)) = (new("summed"), new("plain"));
        let sum = copy_with_hash(&image, &to, &summed_path, &ReadGate::default()).unwrap();
        assert!(trailer::check_hash(&image, &sum).is_ok());
        copy_without_hash(&image, &plain_to, &plain_path).unwrap();
        assert!(std::fs::read(&summed_path).unwrap() == data && std::fs::read(&plain_path).unwrap() == data);
        assert_eq!(image.read_control().bytes_read(), data.len() as u64);
        image.read_control().stop_reading();
        let stopped = [
            copy_with_hash(&image, &to, &summed_path, &ReadGate::default()).map(|_| ()),
            copy_without_hash(&image, &to, &plain_path),
        ];
        assert!(stopped.iter().all(|ended| ended.as_ref().is_err_and(|problem| problem.code() == "interrupted")));
        // A file that is open for reading only stands for a full disk.
        let closed = File::open(&plain_path).unwrap();
        let image = BoltFile::open(&source.path).unwrap();
        assert_eq!(
            copy_with_hash(&image, &closed, &plain_path, &ReadGate::default()).unwrap_err().code(),
            "file_failed"
        );
        let refused = copy_without_hash(&image, &closed, Path::new("new")).unwrap_err();
        insta::assert_snapshot!(summarize_errors([refused.into()]), @"
        file_failed:
          because: 9
          help:
        ");
    }

    #[test]
    fn one_file_is_copied_by_several_threads() {
        let rows = (0..100_000_u32).map(|n| (n.to_be_bytes().to_vec(), n.to_le_bytes().repeat(25))).collect();
        let data = fixture::database_file(&[("key", rows)]);
        assert!(data.len() as u64 > 2 * COPY_CHUNK_SIZE);
        let source = write_temp_database(&fixture::with_hash(data.clone()));
        let image = BoltFile::open(&source.path).unwrap();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    let copy = tempfile::NamedTempFile::new().unwrap();
                    copy_without_hash(&image, copy.as_file(), copy.path()).unwrap();
                    assert!(std::fs::read(copy.path()).unwrap() == data);
                });
            }
        });
    }
}
