//! Compacted revision of the store. No cheap call returns it: `HashKV` does, but it reads the whole store.

use std::time::Instant;

use etcd_client::proto::PbWatchResponse;
use etcd_client::{Error as EtcdError, WatchOptions};

use super::call::CallKind;
use super::node::Node;
use super::types::{RangeQuery, ReadConsistency};
use crate::error::Result;
use crate::id::Revision;

impl Node {
    /// Returns the compacted revision; `None` if nothing was compacted. It needs one read and, after a compaction, one watch.
    /// A server cancels a watch on a compacted revision and reports the compacted revision. It checks such watches every 100 ms,
    /// so this takes that long.
    ///
    /// # Errors
    /// The call failed or timed out; `permission_denied` if the user may not read `key`, which need not exist.
    pub async fn compacted_revision(&self, key: &[u8], deadline: Instant) -> Result<Option<Revision>> {
        let first = RangeQuery {
            key: key.into(),
            end: Vec::new(),
            revision: 1,
            limit: 1,
            keys_only: true,
            count_only: true,
            consistency: ReadConsistency::Serializable,
        };
        match self.read_range(&first, deadline).await {
            Ok(_) => return Ok(None),
            Err(error) if error.code() == "compacted" => {}
            Err(error) => return Err(error),
        }
        let ask = || {
            let mut watches = self.client.watch_client();
            async move {
                let mut watch = watches.watch(key, Some(WatchOptions::new().with_start_revision(1))).await?;
                loop {
                    let answer = watch.message().await?.map(|answer| answer.0);
                    match answer {
                        Some(PbWatchResponse { canceled: false, .. }) => {}
                        Some(PbWatchResponse { compact_revision: 0, cancel_reason, .. }) => {
                            return Err(EtcdError::GRpcStatus(tonic::Status::unknown(cancel_reason)));
                        }
                        Some(answer) => return Ok(answer),
                        None => return Err(EtcdError::WatchError("the watch ended without a response".to_owned())),
                    }
                }
            }
        };
        let answer = self.call("Watch", CallKind::Read, deadline, ask).await?;
        self.check_header(answer.header)?;
        Ok(Some(Revision(self.check_not_negative("compacted revision", answer.compact_revision)?)))
    }
}
