//! Uploads a snapshot while it is still being received, and compresses and encrypts it on the way.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::sync::mpsc::{Receiver, RecvTimeoutError};

use aws_lc_rs::digest::{Context as Digest, SHA256};
use etcdsh_base::compression::start_compression;
use etcdsh_base::concurrent::spawn_blocking;
use etcdsh_base::event::OperationEvent;
use etcdsh_base::file::to_hex;
use etcdsh_client::location::Upload;
use etcdsh_storage::format::encryption::Recipients;

use super::prelude::*;
use crate::target::BackupTargetError;

/// The bytes that are read and passed on at a time.
const CHUNK_SIZE: usize = 256 << 10;
/// The longest pause before a growing file is read again.
const GROWTH_PAUSE: Duration = Duration::from_millis(5);

/// A file that may still be written.
pub(crate) struct GrowingFile {
    pub(crate) file: File,
    /// The approximate final size.
    pub(crate) size: i64,
    /// A message says that the file is complete, and a closed channel that it never will be.
    pub(crate) completion: Receiver<()>,
    /// True if this process has just hashed its bytes, so that their CRC is enough to recognize them.
    pub(crate) is_new: bool,
}

#[derive(PartialEq, Eq)]
pub(crate) enum FileSum {
    Sha256(String),
    Crc(u32),
}

impl GrowingFile {
    /// Copies the whole file, and returns its checksum.
    fn copy_to(&self, output: &mut dyn Write) -> io::Result<FileSum> {
        let mut chunk = vec![0; CHUNK_SIZE];
        let mut offset = 0;
        let mut is_whole = false;
        let mut sum = Digest::new(&SHA256);
        let mut crc = 0;

        loop {
            let length = self.file.read_at(&mut chunk, offset)?;
            match chunk.get(..length).unwrap_or_default() {
                [] if is_whole && self.is_new => return Ok(FileSum::Crc(crc)),
                [] if is_whole => return Ok(FileSum::Sha256(to_hex(sum.finish().as_ref()))),
                [] => match self.completion.recv_timeout(GROWTH_PAUSE) {
                    Err(RecvTimeoutError::Disconnected) => return Err(io::ErrorKind::UnexpectedEof.into()),
                    waited => is_whole = waited.is_ok(),
                },
                bytes => {
                    if self.is_new {
                        crc = crc32c::crc32c_append(crc, bytes);
                    } else {
                        sum.update(bytes);
                    }
                    output.write_all(bytes)?;
                    offset += length as u64;
                }
            }
        }
    }
}

/// Passes bytes from a thread to an upload, and hashes them if they are encoded.
struct ChunkSender {
    chunks: tokio::sync::mpsc::Sender<Vec<u8>>,
    sum: Option<Digest>,
}

impl Write for ChunkSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(sum) = &mut self.sum {
            sum.update(bytes);
        }
        self.chunks.blocking_send(bytes.to_vec()).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// What is done to a file on its way.
#[derive(Clone, Default)]
pub(crate) struct SnapshotEncoding {
    pub(crate) compresses: bool,
    pub(crate) recipients: Recipients,
}

impl SnapshotEncoding {
    pub(crate) fn encrypts(&self) -> bool {
        !self.recipients.is_empty()
    }

    pub(crate) fn changes_bytes(&self) -> bool {
        self.compresses || self.encrypts()
    }
}

pub(crate) struct SentSums {
    pub(crate) read: FileSum,
    /// The SHA-256 of the bytes that were sent, if they differ from those that were read.
    pub(crate) encoded: Option<String>,
}

fn encode_file(source: &GrowingFile, encoding: &SnapshotEncoding, mut sender: ChunkSender) -> io::Result<SentSums> {
    let write_content = |output: &mut dyn Write| {
        if !encoding.compresses {
            return source.copy_to(output);
        }
        let mut compressor = start_compression(output)?;
        let read = source.copy_to(&mut compressor)?;
        compressor.finish()?;
        Ok(read)
    };

    let mut output = BufWriter::with_capacity(CHUNK_SIZE, &mut sender);
    let read = if encoding.encrypts() {
        let mut writer = encoding.recipients.encrypt(&mut output)?;
        let read = write_content(&mut writer)?;
        writer.finish()?;
        read
    } else {
        write_content(&mut output)?
    };

    output.flush()?;
    drop(output);
    Ok(SentSums { read, encoded: sender.sum.map(|sum| to_hex(sum.finish().as_ref())) })
}

/// Writes a file to an upload. Progress is shown once `is_alone` is set; before that, the snapshot and its check report
/// theirs.
pub(crate) async fn send_chunks(
    ctx: &CallContext<'_>,
    source: GrowingFile,
    encoding: SnapshotEncoding,
    upload: &mut Upload,
    is_alone: &std::cell::Cell<bool>,
) -> Result<SentSums> {
    let file = source.file.try_clone().map_err(BackupTargetError::Unreadable)?;
    let (chunks, mut received) = tokio::sync::mpsc::channel(2);
    let sender = ChunkSender { chunks, sum: encoding.changes_bytes().then(|| Digest::new(&SHA256)) };
    let knows_size = !encoding.compresses;
    let reader = spawn_blocking(move || encode_file(&source, &encoding, sender));

    let mut done = 0;
    let mut reported = Instant::now();
    while let Some(chunk) = received.recv().await {
        upload.write(&chunk).await?;
        done += chunk.len() as u64;
        if is_alone.get() && reported.elapsed() >= etcdsh_base::wait::PROGRESS_INTERVAL {
            let total = match file.metadata() {
                Ok(meta) if knows_size => Some(ByteSize::new(meta.len().max(done))),
                _ => None,
            };
            ctx.send_event(&OperationEvent::Progress { what: "upload".to_owned(), done: ByteSize::new(done), total });
            reported = Instant::now();
        }
    }

    Ok(reader.await?.map_err(BackupTargetError::Unreadable)?)
}
