//! Transactions that a user has written: comparisons, and puts and deletes for both outcomes.

use std::time::Instant;

use etcd_client::{Compare, CompareOp, DeleteOptions, PutOptions, Txn, TxnOp, TxnOpResponse};

use super::node::Node;
use super::writer::{ClusterWriter, KeyEdit};
use crate::error::Result;
use crate::id::Revision;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Deserialize)]
pub enum ComparisonOperator {
    #[default]
    #[serde(rename = "=", alias = "==")]
    Equal,
    #[serde(rename = "!=")]
    NotEqual,
    #[serde(rename = "<")]
    Less,
    #[serde(rename = ">")]
    Greater,
}

/// A field of a key, and what it is compared with.
#[derive(Clone, PartialEq, Eq)]
pub enum ComparedField {
    Value(Vec<u8>),
    ModRevision(i64),
    CreateRevision(i64),
    Version(i64),
}

/// Its `Debug` hides the value, which may be a secret.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyComparison {
    pub key: Vec<u8>,
    pub operator: ComparisonOperator,
    pub field: ComparedField,
}

impl std::fmt::Debug for KeyComparison {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "KeyComparison({})", String::from_utf8_lossy(&self.key))
    }
}

impl KeyComparison {
    /// Returns the comparison that holds while a key has this mod_revision.
    pub fn for_unchanged(key: Vec<u8>, revision: Revision) -> Self {
        KeyComparison { key, operator: ComparisonOperator::Equal, field: ComparedField::ModRevision(revision.0) }
    }

    pub(super) fn to_compare(&self) -> Compare {
        let key = self.key.as_slice();
        let operator = match self.operator {
            ComparisonOperator::Equal => CompareOp::Equal,
            ComparisonOperator::NotEqual => CompareOp::NotEqual,
            ComparisonOperator::Less => CompareOp::Less,
            ComparisonOperator::Greater => CompareOp::Greater,
        };

        match &self.field {
            ComparedField::Value(value) => Compare::value(key, operator, value.as_slice()),
            ComparedField::ModRevision(revision) => Compare::mod_revision(key, operator, *revision),
            ComparedField::CreateRevision(revision) => Compare::create_revision(key, operator, *revision),
            ComparedField::Version(version) => Compare::version(key, operator, *version),
        }
    }
}

/// Only the comparisons decide, so `unchanged` of the edits is not used.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyTransaction {
    pub comparisons: Vec<KeyComparison>,
    pub on_success: Vec<KeyEdit>,
    pub on_failure: Vec<KeyEdit>,
}

impl KeyTransaction {
    pub fn branch(&self, succeeded: bool) -> &[KeyEdit] {
        if succeeded { &self.on_success } else { &self.on_failure }
    }

    /// Returns the edits of both branches.
    pub fn edits(&self) -> impl Iterator<Item = &KeyEdit> {
        self.on_success.iter().chain(&self.on_failure)
    }

    fn build_conditions(&self) -> Txn {
        Txn::new().when(self.comparisons.iter().map(KeyComparison::to_compare).collect::<Vec<_>>())
    }
}

#[derive(Debug)]
pub struct TransactionOutcome {
    pub succeeded: bool,
    pub revision: Revision,
    /// The edits that had an effect, each with the mod_revision that its key had before.
    pub applied: Vec<KeyEdit>,
}

impl Node {
    /// Returns whether the comparisons of a transaction hold now. Nothing is written.
    pub async fn test_comparisons(&self, transaction: &KeyTransaction, deadline: Instant) -> Result<bool> {
        let send = || async { self.client.kv_client().txn(transaction.build_conditions()).await };
        Ok(self.send_read("Txn", deadline, send).await?.succeeded())
    }
}

impl ClusterWriter<'_> {
    pub async fn apply_transaction(
        &self,
        transaction: &KeyTransaction,
        deadline: Instant,
    ) -> Result<TransactionOutcome> {
        let build_branch = |succeeded| transaction.branch(succeeded).iter().map(build_request).collect::<Vec<_>>();
        let request = transaction.build_conditions().and_then(build_branch(true)).or_else(build_branch(false));
        let (answer, revision) = self.send_transaction(request, deadline).await?;
        let succeeded = answer.succeeded();

        let mut applied = Vec::new();
        for (edit, response) in transaction.branch(succeeded).iter().zip(answer.op_responses()) {
            let previous = match &response {
                TxnOpResponse::Put(put) => put.prev_key(),
                TxnOpResponse::Delete(deletion) => deletion.prev_kvs().first(),
                _ => None,
            };
            if edit.value.is_some() || previous.is_some() {
                let unchanged = Revision(previous.map_or(0, etcd_client::KeyValue::mod_revision));
                applied.push(KeyEdit { unchanged, ..edit.clone() });
            }
        }
        Ok(TransactionOutcome { succeeded, revision, applied })
    }
}

fn build_request(edit: &KeyEdit) -> TxnOp {
    let key = edit.key.as_slice();
    let Some(value) = &edit.value else { return TxnOp::delete(key, Some(DeleteOptions::new().with_prev_key())) };

    let lease = edit.lease.map_or(0, |lease| lease.0.cast_signed());
    TxnOp::put(key, value.as_slice(), Some(PutOptions::new().with_lease(lease).with_prev_key()))
}
