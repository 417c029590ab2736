//! Compresses snapshots as a stream, in the format and at the default level of the tool `zstd`.

use std::fs::File;
use std::io::{self, Write};

use aws_lc_rs::digest::{Context as Digest, SHA256};

use crate::file::start_writeback;

const LEVEL: i32 = 3;

/// Its output is valid only after `finish`.
pub type Compressor<W> = zstd::Encoder<'static, W>;

/// Starts a compressed file.
///
/// # Errors
/// There is not enough memory.
pub fn start_compression<W: Write>(output: W) -> io::Result<Compressor<W>> {
    let mut compressor = Compressor::new(output, LEVEL)?;
    compressor.include_checksum(true)?;
    Ok(compressor)
}

/// A stage on the way of bytes into a file, such as compression or encryption.
pub trait FileEncoder: Write + Send {
    /// Writes the end of this stage and of the later ones.
    ///
    /// # Errors
    /// The file cannot be written.
    fn finish_file(self: Box<Self>) -> io::Result<HashedFile>;
}

impl FileEncoder for Compressor<Box<dyn FileEncoder>> {
    fn finish_file(self: Box<Self>) -> io::Result<HashedFile> {
        self.finish()?.finish_file()
    }
}

impl FileEncoder for HashedFile {
    fn finish_file(self: Box<Self>) -> io::Result<HashedFile> {
        Ok(*self)
    }
}

/// A file with the size and the hash of what was written to it.
pub struct HashedFile {
    file: File,
    pub(crate) size: u64,
    pub(crate) sum: Digest,
}

impl HashedFile {
    pub(crate) fn new(file: File) -> Self {
        HashedFile { file, size: 0, sum: Digest::new(&SHA256) }
    }
}

impl Write for HashedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_all(bytes)?;
        self.sum.update(bytes);
        let start = self.size;
        self.size += bytes.len() as u64;
        start_writeback(&self.file, start..self.size);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
