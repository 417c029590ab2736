//! An open file with the data of a database or an archive. A temporary copy of decrypted content is encrypted again,
//! with a key that exists only in memory. The cipher keeps each byte at its offset, because a database is neither
//! written nor read from front to back.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use aws_lc_rs::cipher::{AES_256, AES_CTR_IV_LEN, EncryptingKey, EncryptionContext, UnboundCipherKey};
use zeroize::Zeroizing;

use crate::file::check_free_space;

/// The disk space that temporary files leave free, in bytes: an etcd may use the same disk.
pub const MIN_FREE_SPACE: u64 = 256 << 20;

/// The key of one temporary file, in which no offset is written twice. The SHA-256 of a snapshot shows whether the file
/// was modified.
#[derive(Debug, Clone)]
pub(super) struct TemporaryKey(Arc<EncryptingKey>);

impl TemporaryKey {
    pub(super) fn generate() -> io::Result<Self> {
        let mut secret = Zeroizing::new([0; 32]);
        aws_lc_rs::rand::fill(&mut *secret).map_err(io::Error::other)?;
        let unbound = UnboundCipherKey::new(&AES_256, &*secret).map_err(io::Error::other)?;
        let key = EncryptingKey::ctr(unbound).map_err(io::Error::other)?;
        Ok(TemporaryKey(Arc::new(key)))
    }

    /// Encrypts or decrypts the bytes at an offset.
    fn apply_cipher(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        // The cipher can only start at the beginning of a block.
        let skipped = usize::from(offset.to_le_bytes()[0]) % AES_CTR_IV_LEN;
        if skipped > 0 {
            let mut aligned = [&vec![0; skipped], &*bytes].concat();
            self.apply_cipher(&mut aligned, offset - skipped as u64)?;
            bytes.copy_from_slice(aligned.split_at(skipped).1);
            return Ok(());
        }

        let block = offset / AES_CTR_IV_LEN as u64;
        let counter = EncryptionContext::Iv128(u128::from(block).to_be_bytes().into());
        self.0.less_safe_encrypt(bytes, counter).map(drop).map_err(io::Error::other)
    }
}

/// An open file whose reads and writes pass through its `TemporaryKey`, if it has one.
#[derive(Debug)]
pub struct DataFile {
    pub(super) file: File,
    key: Option<TemporaryKey>,
    is_temporary: bool,
    position: u64,
}

impl From<File> for DataFile {
    fn from(file: File) -> Self {
        DataFile { file, key: None, is_temporary: false, position: 0 }
    }
}

impl DataFile {
    pub(super) fn for_temporary(file: File, key: Option<TemporaryKey>) -> Self {
        DataFile { file, key, is_temporary: true, position: 0 }
    }

    /// Returns true if the file has other bytes than its content.
    pub(super) fn has_key(&self) -> bool {
        self.key.is_some()
    }

    /// Converts between the content and the bytes of the file.
    pub(super) fn apply_cipher(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        match &self.key {
            Some(key) => key.apply_cipher(bytes, offset),
            None => Ok(()),
        }
    }

    /// Checks that the disk has room for the file to grow from one length to another. A temporary file leaves
    /// [`MIN_FREE_SPACE`], or its own length if that is less: a small backup must be readable on a disk that is almost
    /// full.
    ///
    /// # Errors
    /// The disk has less free space.
    pub fn check_room(&self, path: &Path, from: u64, to: u64) -> crate::error::Result<()> {
        let reserve = if self.is_temporary { to.min(MIN_FREE_SPACE) } else { 0 };
        check_free_space(&self.file, path, to.saturating_sub(from).saturating_add(reserve))
    }
}

impl FileExt for DataFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let read = self.file.read_at(buffer, offset)?;
        self.apply_cipher(buffer.split_at_mut(read).0, offset)?;
        Ok(read)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        if self.is_temporary && self.check_room(Path::new(""), offset, offset + bytes.len() as u64).is_err() {
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                "the temporary copy would leave too little free space",
            ));
        }

        let mut bytes = Cow::from(bytes);
        if self.has_key() {
            self.apply_cipher(bytes.to_mut(), offset)?;
        }
        self.file.write_at(&bytes, offset)
    }
}

impl Read for DataFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.read_at(buffer, self.position)?;
        self.position += read as u64;
        Ok(read)
    }
}

impl Write for DataFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.write_at(bytes, self.position)?;
        self.position += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for DataFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let to = match to {
            SeekFrom::Current(distance) => SeekFrom::Start(self.position.wrapping_add_signed(distance)),
            to => to,
        };
        self.position = self.file.seek(to)?;
        Ok(self.position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_part_is_read_as_it_was_written_and_the_disk_has_none() {
        let content: Vec<u8> = b"secret ".iter().cycle().take(5000).copied().collect();
        let data = DataFile::for_temporary(tempfile::tempfile().unwrap(), Some(TemporaryKey::generate().unwrap()));
        for part in [4099..5000, 0..3, 35..4099, 3..35] {
            data.write_all_at(&content[part.clone()], part.start as u64).unwrap();
        }
        for (start, length) in (0..40).chain(4090..4100).flat_map(|start| [0, 1, 16, 900].map(|length| (start, length)))
        {
            let mut read = vec![0; length];
            data.read_exact_at(&mut read, start as u64).unwrap();
            assert_eq!(read, content[start..start + length], "{start} {length}");
        }
        let mut stored = vec![0; content.len()];
        data.file.read_exact_at(&mut stored, 0).unwrap();
        assert!(!stored.windows(6).any(|part| part == b"secret"));
    }
}
