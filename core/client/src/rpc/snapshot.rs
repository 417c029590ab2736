//! Snapshot stream, checked as it arrives.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::proto::PbSnapshotResponse;
use etcd_client::{SnapshotResponse, SnapshotStreaming};

use super::call::{CallKind, ResponseStream};
use super::error::RpcError;
use super::node::Node;
use crate::error::{ErrorInfo, Result};

/// Size of the SHA-256 at the end of the stream.
const SHA256: usize = 32;

impl Node {
    /// Requests a snapshot of the member's store. The first chunk must arrive before the deadline, each further one
    /// within `idle`.
    ///
    /// # Errors
    /// The first chunk timed out or is empty, or the server refused.
    pub async fn request_snapshot(self: &Arc<Self>, deadline: Instant, idle: Duration) -> Result<SnapshotStream> {
        // Each further request can crash a server that cannot open its database.
        let connection = self.link.reusable_connection(Instant::now());
        if let Some(size) = connection.and_then(|open| open.monitor.unsent_snapshot.get().copied()) {
            return Err(EmptySnapshot { endpoint: self.endpoint().to_string(), size }.into());
        }

        let ask = || async {
            let mut stream = self.client.maintenance_client().snapshot().await?;
            let first = stream.message().await?;
            Ok((stream, first))
        };

        let ((stream, first), opened) = self.open_call("Snapshot", CallKind::Read, deadline, ask).await?;
        if let Some(chunk) = &first
            && chunk.blob().is_empty()
        {
            let size = *opened.connection.monitor.unsent_snapshot.get_or_init(|| chunk.remaining_bytes());
            return Err(EmptySnapshot { endpoint: self.endpoint().to_string(), size }.into());
        }

        let incoming = ResponseStream::new(self, opened, "the next chunk of the snapshot", idle);
        Ok(SnapshotStream { incoming, stream, first, state: SnapshotProgress::default() })
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{endpoint} has announced a snapshot of {size} bytes, but sends no data, because it cannot read its database")]
#[info(code = "protocol", endpoint)]
#[help(
    "do not ask this member again, which can crash it; use another one. If its database was deleted, its data end with its \
     process, so copy the deleted `db` from /proc/PID/fd on its host now"
)]
struct EmptySnapshot {
    endpoint: String,
    size: u64,
}

/// Chunk of a snapshot. The last one, of 32 bytes, is the SHA-256 of all others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotChunk {
    pub blob: Vec<u8>,
    /// Number of bytes after this chunk.
    pub remaining: u64,
    /// Storage version; empty before 3.6.
    pub version: String,
}

/// Snapshot in chunks: the database, then a last chunk of 32 bytes with its SHA-256.
pub struct SnapshotStream {
    incoming: ResponseStream,
    stream: SnapshotStreaming,
    first: Option<SnapshotResponse>,
    state: SnapshotProgress,
}

impl SnapshotStream {
    /// Waits for the next chunk; `None` is the end of a complete snapshot.
    ///
    /// # Errors
    /// The next chunk timed out, the connection was lost, or the data is invalid.
    pub async fn next(&mut self) -> Result<Option<SnapshotChunk>> {
        let message = match self.first.take() {
            Some(first) => Some(first),
            None => self.incoming.next_message(self.stream.message()).await?,
        };
        let done = match message {
            Some(message) => self.state.check_chunk(message.0).map(Some),
            None => self.state.check_end().map(|()| None),
        };
        done.map_err(|problem| RpcError::invalid_response(self.incoming.node.endpoint(), problem).into())
    }
}

#[derive(Default)]
enum SnapshotProgress {
    #[default]
    Start,
    Data {
        remaining: u64,
    },
    Whole,
}

impl SnapshotProgress {
    /// Checks a chunk. A server that cannot read its database sends empty chunks endlessly, and etcdctl never returns.
    fn check_chunk(&mut self, message: PbSnapshotResponse) -> Result<SnapshotChunk, String> {
        let PbSnapshotResponse { blob, remaining_bytes: remaining, version, .. } = message;
        // The server computes a signed number, so a negative one arrives as a huge unsigned one.
        if i64::try_from(remaining).is_err() {
            return Err(format!("the remaining size of the snapshot is {} bytes", remaining.cast_signed()));
        }

        let length = u64::try_from(blob.len()).unwrap_or(u64::MAX);
        *self = match *self {
            SnapshotProgress::Data { remaining: 0 } if remaining == 0 && blob.len() == SHA256 => {
                SnapshotProgress::Whole
            }
            SnapshotProgress::Data { remaining: 0 } => {
                return Err(format!("received {length} bytes instead of the SHA-256"));
            }
            SnapshotProgress::Whole => return Err("the snapshot continues after its SHA-256".to_owned()),
            SnapshotProgress::Start | SnapshotProgress::Data { .. } if blob.is_empty() => {
                return Err(format!(
                    "empty chunk with {remaining} bytes remaining; the server cannot read its database"
                ));
            }
            SnapshotProgress::Data { remaining: before } if remaining.checked_add(length) != Some(before) => {
                return Err(format!(
                    "the remaining size went from {before} to {remaining} bytes after a chunk of {length}"
                ));
            }
            SnapshotProgress::Start | SnapshotProgress::Data { .. } => SnapshotProgress::Data { remaining },
        };
        Ok(SnapshotChunk { blob, remaining, version })
    }

    fn check_end(&self) -> Result<(), String> {
        match self {
            SnapshotProgress::Whole => Ok(()),
            SnapshotProgress::Data { remaining: 0 } => Err("the snapshot ended without its SHA-256".to_owned()),
            SnapshotProgress::Data { remaining } => Err(format!("the snapshot ended while {remaining} bytes remained")),
            SnapshotProgress::Start => Err("the snapshot is empty".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    /// Sends chunks of (length, remaining), and returns the error.
    fn send(pieces: &[(usize, u64)]) -> String {
        let mut state = SnapshotProgress::default();
        for (length, remaining) in pieces {
            let blob = vec![7; *length];
            let message = PbSnapshotResponse { blob, remaining_bytes: *remaining, ..Default::default() };
            if let Err(problem) = state.check_chunk(message) {
                return problem;
            }
        }
        state.check_end().err().unwrap_or_default()
    }

    #[rstest]
    #[case(&[(10, 0), (32, 0)], "")]
    #[case(&[(10, 12), (10, 2), (2, 0), (32, 0)], "")]
    #[case(&[(32, 0), (32, 0)], "")]
    #[case(&[], "the snapshot is empty")]
    #[case(&[(10, 2)], "the snapshot ended while 2 bytes remained")]
    #[case(&[(10, 0)], "the snapshot ended without its SHA-256")]
    #[case(&[(10, 0), (31, 0)], "received 31 bytes instead of the SHA-256")]
    #[case(&[(10, 0), (32, 1)], "received 32 bytes instead of the SHA-256")]
    #[case(&[(10, 0), (32, 0), (32, 0)], "the snapshot continues after its SHA-256")]
    #[case(&[(0, 5)], "empty chunk with 5 bytes remaining; the server cannot read its database")]
    #[case(&[(5, 5), (0, 5)], "empty chunk with 5 bytes remaining; the server cannot read its database")]
    #[case(&[(5, 5), (3, 5)], "the remaining size went from 5 to 5 bytes after a chunk of 3")]
    #[case(&[(5, 5), (3, 3)], "the remaining size went from 5 to 3 bytes after a chunk of 3")]
    #[case(&[(5, 5), (3, 7)], "the remaining size went from 5 to 7 bytes after a chunk of 3")]
    #[case(&[(5, 5), (8, u64::MAX - 2)], "the remaining size of the snapshot is -3 bytes")]
    fn only_complete_snapshots_pass(#[case] pieces: &[(usize, u64)], #[case] problem: &str) {
        assert_eq!(send(pieces), problem);
    }
}
