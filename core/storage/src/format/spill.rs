//! A temporary file for blocks that do not fit in memory. It has no name, so that no kill leaves it behind. The blocks
//! may come from an encrypted backup, so they are encrypted with a key that exists only in memory.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use zeroize::Zeroizing;

use super::data_file::MIN_FREE_SPACE;
use crate::file::check_free_space;

pub(super) struct SpillFile {
    file: File,
    key: LessSafeKey,
    length: u64,
}

impl SpillFile {
    pub(super) fn create_in(directory: &Path) -> io::Result<Self> {
        let mut secret = Zeroizing::new([0; 32]);
        aws_lc_rs::rand::fill(&mut *secret).map_err(io::Error::other)?;
        let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &*secret).map_err(io::Error::other)?);

        let file = tempfile::tempfile_in(directory)?;
        check_free_space(&file, directory, 2 * MIN_FREE_SPACE).map_err(|_| io::ErrorKind::StorageFull)?;
        Ok(SpillFile { file, key, length: 0 })
    }

    /// Appends a block, and returns its location. It never fills the disk, which an etcd may use too.
    pub(super) fn write_block(&mut self, mut block: Vec<u8>) -> io::Result<Range<u64>> {
        check_free_space(&self.file, Path::new(""), MIN_FREE_SPACE).map_err(|_| {
            io::Error::new(io::ErrorKind::StorageFull, format!("less than {} MiB are free", MIN_FREE_SPACE >> 20))
        })?;

        let start = self.length;
        block.reserve_exact(AES_256_GCM.tag_len());
        self.key.seal_in_place_append_tag(derive_nonce(start), Aad::empty(), &mut block).map_err(io::Error::other)?;

        self.length += block.len() as u64;
        self.file.write_all_at(&block, start)?;
        Ok(start..self.length)
    }

    pub(super) fn read_block(&self, location: Range<u64>) -> io::Result<Vec<u8>> {
        let mut block = vec![0; usize::try_from(location.end - location.start).map_err(io::Error::other)?];
        self.file.read_exact_at(&mut block, location.start)?;

        let opened = self.key.open_in_place(derive_nonce(location.start), Aad::empty(), &mut block);
        let length = opened.map_err(|_| io::Error::other("the temporary file is corrupt"))?.len();
        block.truncate(length);
        Ok(block)
    }
}

/// No offset is written twice, so no nonce repeats.
fn derive_nonce(offset: u64) -> Nonce {
    let [nonce @ .., _, _, _, _] = u128::from(offset).to_le_bytes();
    Nonce::assume_unique_for_key(nonce)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_has_no_name_and_no_plain_text_and_detects_changes() {
        let directory = tempfile::tempdir().unwrap();
        let mut spill = SpillFile::create_in(directory.path()).unwrap();
        let [first, second] = [(); 2].map(|()| spill.write_block(b"password".to_vec()).unwrap());
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
        let mut stored = [0; 48];
        spill.file.read_exact_at(&mut stored, 0).unwrap();
        assert!(stored[..8] != stored[24..32] && stored.windows(8).all(|part| part != b"password"));
        spill.file.write_all_at(&[!stored[0]], 0).unwrap();
        assert!(spill.read_block(first).is_err());
        assert_eq!(spill.read_block(second).unwrap(), b"password");
    }
}
