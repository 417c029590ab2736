//! Uploads a snapshot while it is still being received, and encrypts it on the way.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::sync::mpsc::{Receiver, RecvTimeoutError};

use aws_lc_rs::digest::{Context as Digest, SHA256};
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

/// A file that may still be written. A message says that it is complete, and a closed channel that it never will be.
pub(crate) struct GrowingFile {
    pub(crate) file: File,
    pub(crate) is_finished: Receiver<()>,
}

impl GrowingFile {
    /// Copies the whole file, and returns its SHA-256.
    fn copy_to(&self, output: &mut impl Write) -> io::Result<String> {
        let (mut chunk, mut offset, mut is_whole) = (vec![0; CHUNK_SIZE], 0, false);
        let mut sum = Digest::new(&SHA256);
        loop {
            let length = self.file.read_at(&mut chunk, offset)?;
            match chunk.get(..length).unwrap_or_default() {
                [] if is_whole => return Ok(to_hex(sum.finish().as_ref())),
                [] => match self.is_finished.recv_timeout(GROWTH_PAUSE) {
                    Err(RecvTimeoutError::Disconnected) => return Err(io::ErrorKind::UnexpectedEof.into()),
                    waited => is_whole = waited.is_ok(),
                },
                bytes => {
                    sum.update(bytes);
                    output.write_all(bytes)?;
                    offset += length as u64;
                }
            }
        }
    }
}

/// Passes bytes from a thread to an upload, and hashes them if they are encrypted.
struct ChunkSender {
    chunks: tokio::sync::mpsc::Sender<Vec<u8>>,
    sum: Option<Digest>,
}

impl Write for ChunkSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.sum.iter_mut().for_each(|sum| sum.update(bytes));
        self.chunks.blocking_send(bytes.to_vec()).map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The SHA-256 of a file, and of its encrypted form, in hex.
pub(crate) struct SentSums {
    pub(crate) read: String,
    pub(crate) encrypted: Option<String>,
}

fn encode_file(source: &GrowingFile, recipients: &Recipients, mut output: ChunkSender) -> Result<SentSums> {
    let failed = BackupTargetError::Unreadable;
    if recipients.is_empty() {
        return Ok(SentSums { read: source.copy_to(&mut output).map_err(failed)?, encrypted: None });
    }
    output.sum = Some(Digest::new(&SHA256));
    let mut writer = recipients.encrypt(BufWriter::with_capacity(CHUNK_SIZE, &mut output)).map_err(failed)?;
    let read = source.copy_to(&mut writer).map_err(failed)?;
    writer.finish().and_then(|mut rest| rest.flush()).map_err(failed)?;
    Ok(SentSums { read, encrypted: output.sum.map(|sum| to_hex(sum.finish().as_ref())) })
}

/// Writes a file to an upload. Progress is shown once `is_alone` is set; before that, the snapshot and its check report theirs.
pub(crate) async fn send_chunks(
    ctx: &CallContext<'_>,
    source: GrowingFile,
    recipients: Recipients,
    upload: &mut Upload,
    is_alone: &std::cell::Cell<bool>,
) -> Result<SentSums> {
    let file = source.file.try_clone().map_err(BackupTargetError::Unreadable)?;
    let (chunks, mut received) = tokio::sync::mpsc::channel(2);
    let reader =
        tokio::task::spawn_blocking(move || encode_file(&source, &recipients, ChunkSender { chunks, sum: None }));
    let (mut done, mut reported) = (0, Instant::now());
    while let Some(chunk) = received.recv().await {
        upload.write(&chunk).await?;
        done += chunk.len() as u64;
        if is_alone.get() && reported.elapsed() >= etcdsh_base::wait::PROGRESS_INTERVAL {
            let total = file.metadata().ok().map(|meta| ByteSize::new(meta.len().max(done)));
            ctx.send_event(&OperationEvent::Progress { what: "upload".to_owned(), done: ByteSize::new(done), total });
            reported = Instant::now();
        }
    }
    reader.await.map_err(Error::internal)?
}
