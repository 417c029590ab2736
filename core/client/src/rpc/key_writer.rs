//! Calls that write keys. Each compares the keys with the state that the caller knows, in the same transaction.

use std::time::Instant;

use etcd_client::{Compare, CompareOp, DeleteOptions, GetOptions, PutOptions, Txn, TxnOp, TxnOpResponse};

use super::types::KeyValue;
use super::writer::ClusterWriter;
use crate::error::Result;
use crate::id::{LeaseId, Revision};

/// Result of creating several keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CreatedKeys {
    /// All were created, at this revision.
    All(Revision),
    /// Some exist, so none was created. There is one entry for each key, in order: true if it exists.
    Existing(Vec<bool>),
    /// The range of the keys is not empty, so none was created.
    RangeInUse,
}

impl ClusterWriter<'_> {
    /// Writes a key if it was last changed at the revision `unchanged`, or does not exist if that is 0. Returns the revision of the write,
    /// or nothing if the key was changed.
    ///
    /// # Errors
    /// The server refused, or its response was lost.
    pub async fn put_key(
        &self,
        key: &[u8],
        value: &[u8],
        lease: Option<LeaseId>,
        unchanged: Revision,
        deadline: Instant,
    ) -> Result<Option<Revision>> {
        let options = lease.map(|lease| PutOptions::new().with_lease(lease.0.cast_signed()));
        let txn = Txn::new()
            .when([Compare::mod_revision(key, CompareOp::Equal, unchanged.0)])
            .and_then([TxnOp::put(key, value, options)]);
        let (answer, revision) = self.send_transaction(txn, deadline).await?;
        Ok(answer.succeeded().then_some(revision))
    }

    /// Deletes keys, each alone or up to the end of its range, if none of them was written after the revision `newest`. Returns their number
    /// and the revision of the deletion, or nothing if one was written.
    ///
    /// # Errors
    /// The server refused, or its response was lost.
    pub async fn delete_keys(
        &self,
        ranges: &[(Vec<u8>, Vec<u8>)],
        newest: Revision,
        deadline: Instant,
    ) -> Result<Option<(i64, Revision)>> {
        let build = |(key, end): &(Vec<u8>, Vec<u8>)| {
            let unwritten = Compare::mod_revision(&key[..], CompareOp::Less, newest.0.saturating_add(1));
            match &end[..] {
                [] => (unwritten, TxnOp::delete(&key[..], None)),
                end => (unwritten.with_range(end), TxnOp::delete(&key[..], Some(DeleteOptions::new().with_range(end)))),
            }
        };
        let (unwritten, deletions): (Vec<_>, Vec<_>) = ranges.iter().map(build).unzip();
        let txn = Txn::new().when(unwritten).and_then(deletions);
        let (answer, revision) = self.send_transaction(txn, deadline).await?;
        if !answer.succeeded() {
            return Ok(None);
        }
        let deleted = answer.op_responses().into_iter().filter_map(|response| match response {
            TxnOpResponse::Delete(deleted) => Some(deleted.deleted()),
            _ => None,
        });
        let deleted = deleted
            .reduce(i64::saturating_add)
            .ok_or_else(|| self.node.invalid_response("the number of deleted keys is missing"))?;
        Ok(Some((self.node.check_not_negative("number of deleted keys", deleted)?, revision)))
    }

    /// Creates keys with their values and leases, if none of them exists. With `needs_empty_range`, no other key may exist between them
    /// either: a server compares one range faster than each key, but it loads all keys in that range.
    ///
    /// # Errors
    /// The server refused, or its response was lost.
    pub async fn create_keys(
        &self,
        items: &[KeyValue],
        needs_empty_range: bool,
        deadline: Instant,
    ) -> Result<CreatedKeys> {
        let absent = |key: &[u8]| Compare::create_revision(key, CompareOp::Equal, 0);
        let count = |item: &KeyValue| TxnOp::get(item.key.as_slice(), Some(GetOptions::new().with_count_only()));
        let keys = || items.iter().map(|item| item.key.as_slice());
        let txn = Txn::new();
        let txn = match (keys().min(), keys().max()) {
            (Some(first), Some(last)) if needs_empty_range => {
                let end = [last, &[0]].concat();
                txn.when([absent(first).with_range(end)]).and_then(items.iter().map(build_put).collect::<Vec<_>>())
            }
            _ => txn
                .when(keys().map(absent).collect::<Vec<_>>())
                .and_then(items.iter().map(build_put).collect::<Vec<_>>())
                .or_else(items.iter().map(count).collect::<Vec<_>>()),
        };
        let (answer, revision) = self.send_transaction(txn, deadline).await?;
        if answer.succeeded() {
            return Ok(CreatedKeys::All(revision));
        }
        if needs_empty_range {
            return Ok(CreatedKeys::RangeInUse);
        }
        let existing = answer.op_responses().into_iter().map(|response| match response {
            TxnOpResponse::Get(found) => found.count() > 0,
            _ => false,
        });
        let existing: Vec<bool> = existing.collect();
        // Otherwise the caller would try the same keys for ever.
        if existing.len() != items.len() || !existing.contains(&true) {
            return Err(self.node.invalid_response("it refuses to create keys, but none exists").into());
        }
        Ok(CreatedKeys::Existing(existing))
    }
}

fn build_put(item: &KeyValue) -> TxnOp {
    let options = item.lease.map(|lease| PutOptions::new().with_lease(lease.0.cast_signed()));
    TxnOp::put(item.key.as_slice(), item.value.as_slice(), options)
}
