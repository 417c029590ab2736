//! Restores keys from older data, in transactions of many keys. A key is written only if it does not exist, so that a
//! page can be repeated and no write of another client is lost. Memory use does not depend on the number of keys.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use etcdsh_base::codes;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::event::OperationEvent;
use etcdsh_base::id::{LeaseId, Revision};
use etcdsh_base::units::KeyBytes;
use etcdsh_base::value::Value;
use etcdsh_base::wait::{MAX_PAUSE, sleep};
use etcdsh_client::rpc::{Cluster, CreatedKeys, KeyValue, Node, PARALLEL_REQUESTS, RangeQuery};
use etcdsh_observe::keys::{DeletedKeys, KeySelection, ValueSource, format_key_count, read_stored_keys};
use etcdsh_observe::view::{ClusterView, to_i64};
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::actions::write_keys::{explain_denial, find_no_keys, is_too_large, read_revision};
use crate::actions::{Action, ActionTraits};
use crate::engine::{Executor, NoHealthyVoter, OutcomeUnknown, RunningStep, StepEffect, WritePermit};
use crate::plan::keys::{is_kubernetes_value, refuse_kubernetes_value};
use crate::report::ChangeReport;

/// The number of keys in a transaction. It is etcd's default limit, `--max-txn-ops`.
pub(super) const BATCH_KEYS: usize = 128;
/// The size of a transaction in bytes, unless one key is larger. etcd's default limit, `--max-request-bytes`, is 1.5
/// MiB.
pub(super) const BATCH_BYTES: usize = 1 << 20;
/// The number of transactions at the same time.
pub(super) const PARALLEL_BATCHES: usize = 4;
/// The number of batches between two progress events.
const BATCHES_PER_EVENT: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreKeys {
    pub keys: KeySelection,
    pub source: ValueSource,
    /// Keys that are deleted after this revision stay deleted.
    pub since: Revision,
    /// The expected number of keys.
    pub count: i64,
    /// Set to restore keys without a lease if theirs is gone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub without_lease: bool,
}

#[async_trait(?Send)]
impl Action for RestoreKeys {
    fn traits(&self) -> ActionTraits {
        ActionTraits::KEYS
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        self.keys.label()
    }

    fn find_done_reason(&self, view: &ClusterView) -> Option<String> {
        find_no_keys(view)
    }

    fn predict(&self, view: &mut ClusterView) {
        if let Some(keys) = &mut view.inputs.keys {
            keys.count = 0;
        }
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        match self.restore_keys(step).await {
            Err(error) if !matches!(self.keys, KeySelection::List(_)) => {
                Err(explain_denial(step, &self.keys, error).await)
            }
            restored => restored,
        }
    }

    /// The restore has already determined the outcome of each of its requests.
    async fn resolve_lost_response(&self, _step: &RunningStep<'_>, lost: Error) -> Result<StepEffect> {
        Err(lost)
    }

    fn finish(&self, _run: &Executor<'_>, _after: &ClusterView, report: &mut ChangeReport) {
        let Some(step) = report.find_step(Self::WORD) else { return };
        let [restored, expired, deleted] =
            ["keys", "expired", "deleted"].map(|name| step.find_number(name).unwrap_or(0));

        if expired > 0 {
            report.leave_out(format!(
                "the lease of {} has expired or was revoked; `--without-lease` restores such keys without a lease",
                format_key_count(expired)
            ));
        }
        if deleted > 0 && restored < self.count {
            report.leave_out(format!("another client has deleted {} again", format_key_count(deleted)));
        }
    }
}

impl RestoreKeys {
    /// Restores the keys that do not exist now and that no other client deleted since.
    async fn restore_keys(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let ctx = step.ctx;
        let keys = &self.keys;
        let source = &self.source;
        let nodes = step.connect_to(&step.view.list_serving_voters())?;
        let first = nodes.first().ok_or(NoHealthyVoter)?;
        step.last_endpoint.replace(Some(first.endpoint().clone()));

        let deleted = ctx.run_cancellable(self.find_deleted_keys(step, first)).await?;
        let existing = RangeQuery { count_only: true, ..keys.to_query(Revision(0), true) };
        let is_range_empty = matches!(keys, KeySelection::Prefix(_))
            && ctx.run_cancellable(first.read_range(&existing, step.cluster.call_deadline())).await?.count == 0;

        let writer = Arc::new(BatchWriter {
            cluster: Arc::clone(step.cluster),
            permit: step.permit,
            nodes,
            is_range_empty,
            without_lease: self.without_lease,
            timeout: step.settle_timeout(),
        });
        let mut run = RestoreRun { ctx, writer, tasks: JoinSet::new(), counts: RestoreCounts::default() };

        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut begun = 0_usize;
        let read = read_stored_keys(ctx, keys, source, false, async |page| {
            ctx.check_cancelled()?;
            for item in page {
                if is_kubernetes_value(&item.value) {
                    refuse_kubernetes_value(keys, source.to_arguments(), step.approved.allowed_codes())?;
                }
                if deleted.contains(&item.key) {
                    run.counts.deleted += 1;
                    continue;
                }

                let size = item.key.len() + item.value.len();
                let would_overflow = !batch.is_empty() && bytes + size > BATCH_BYTES;
                if batch.len() == BATCH_KEYS || would_overflow {
                    run.begin_batch(std::mem::take(&mut batch)).await?;
                    bytes = 0;
                    begun += 1;
                    if begun.is_multiple_of(BATCHES_PER_EVENT) {
                        ctx.send_event(&OperationEvent::Keys { done: run.counts.restored, total: Some(self.count) });
                    }
                }
                bytes += size;
                batch.push(item);
            }
            Ok(())
        });
        let read = read.await;

        // The batches that have begun are awaited also after an error.
        let last = if read.is_ok() && !batch.is_empty() { run.begin_batch(batch).await } else { Ok(()) };
        let finished = run.finish_batches().await;
        match read.and(last).and(finished) {
            Ok(()) => Ok(run.counts.into_effect()),
            Err(source) if run.counts.restored == 0 => Err(source),
            Err(source) => Err(RestoreStopped { restored: run.counts.restored, source }.into()),
        }
    }

    async fn find_deleted_keys(&self, run: &Executor<'_>, node: &Node) -> Result<DeletedKeys> {
        let cluster = run.cluster;
        let keys = &self.keys;
        let since = self.since;

        let mut deleted = DeletedKeys::default();
        let now = read_revision(cluster, node, keys).await?;
        match deleted.scan_keys(cluster, keys, Revision(since.0.saturating_add(1)), now).await {
            Err(error) if error.code() == codes::COMPACTED => {
                let compacted = node.compacted_revision(keys.first_key(), cluster.call_deadline()).await?;
                let compacted = compacted.unwrap_or(Revision(1));
                let message = format!(
                    "revisions {since} to {compacted} are compacted, so writes by other clients in that range cannot be seen: a key is restored even if another client recreated and deleted it"
                );
                run.ctx.send_event(&OperationEvent::Warning { message });
                deleted.scan_keys(cluster, keys, compacted, now).await?;
            }
            done => done?,
        }
        Ok(deleted)
    }
}

#[derive(Debug, Default, Clone, Copy)]
struct RestoreCounts {
    restored: i64,
    existing: i64,
    /// Keys whose lease is gone.
    expired: i64,
    /// Keys that another client deleted.
    deleted: i64,
    /// The revision of the last transaction.
    revision: i64,
}

impl RestoreCounts {
    fn add(&mut self, other: RestoreCounts) {
        self.restored += other.restored;
        self.existing += other.existing;
        self.expired += other.expired;
        self.deleted += other.deleted;
        self.revision = self.revision.max(other.revision);
    }

    fn add_restored(&mut self, items: &[KeyValue], revision: Revision) {
        self.restored += to_i64(items.len());
        self.revision = revision.0;
    }

    fn describe(&self) -> String {
        let mut parts = vec![format!("{} restored", format_key_count(self.restored))];
        if self.existing > 0 {
            parts.push(format!("{} skipped: already present", format_key_count(self.existing)));
        }
        if self.deleted > 0 {
            parts.push(format!("{} skipped: deleted again later", format_key_count(self.deleted)));
        }
        if self.expired > 0 {
            parts.push(format!("{} skipped: the lease has ended", format_key_count(self.expired)));
        }
        parts.join("; ")
    }

    fn into_effect(self) -> StepEffect {
        let fields = [
            ("keys", self.restored),
            ("existing", self.existing),
            ("expired", self.expired),
            ("deleted", self.deleted),
            ("revision", self.revision),
        ];
        StepEffect::with_fields(self.describe(), fields.map(|(name, number)| (name, Value::Int(number))))
    }
}

/// Connections and settings that all transactions share.
struct BatchWriter {
    cluster: Arc<Cluster>,
    permit: WritePermit,
    /// The members to write to, the best one first.
    nodes: Vec<Arc<Node>>,
    /// No selected key existed at the start. Transactions then compare one range in place of each key.
    is_range_empty: bool,
    /// Set to restore keys without a lease if theirs is gone.
    without_lease: bool,
    /// The time to wait for the effect of a lost response.
    timeout: Duration,
}

struct RestoreRun<'r, 'c> {
    ctx: &'r etcdsh_observe::call::context::CallContext<'c>,
    writer: Arc<BatchWriter>,
    tasks: JoinSet<Result<RestoreCounts>>,
    counts: RestoreCounts,
}

impl RestoreRun<'_, '_> {
    /// Begins a transaction. It first waits for an earlier one if there are many.
    async fn begin_batch(&mut self, items: Vec<KeyValue>) -> Result<()> {
        if self.tasks.len() >= PARALLEL_BATCHES {
            self.finish_one().await?;
        }
        self.ctx.check_cancelled()?;
        let writer = Arc::clone(&self.writer);
        self.tasks.spawn(async move { writer.write_batch(items).await });
        Ok(())
    }

    async fn finish_one(&mut self) -> Result<()> {
        if let Some(done) = self.tasks.join_next().await {
            self.counts.add(done.map_err(Error::internal)??);
        }
        Ok(())
    }

    /// Waits for all transactions. Returns the first error after the last of them.
    async fn finish_batches(&mut self) -> Result<()> {
        let mut result = Ok(());
        while !self.tasks.is_empty() {
            let done = self.finish_one().await;
            result = result.and(done);
        }
        result
    }
}

impl BatchWriter {
    /// Writes the keys that do not exist.
    async fn write_batch(&self, items: Vec<KeyValue>) -> Result<RestoreCounts> {
        let mut counts = RestoreCounts::default();
        let mut parts = vec![items];
        while let Some(part) = parts.pop() {
            counts.add(self.write_part(part, &mut parts).await?);
        }
        Ok(counts)
    }

    /// Writes one transaction. Keys beyond the limits of the server are left for later.
    async fn write_part(&self, mut items: Vec<KeyValue>, later: &mut Vec<Vec<KeyValue>>) -> Result<RestoreCounts> {
        let mut counts = RestoreCounts::default();
        let start = Instant::now();
        let mut needs_empty_range = self.is_range_empty;
        while !items.is_empty() {
            counts.expired += self.remove_expired(&mut items).await?;
            if items.is_empty() {
                break;
            }

            let found = match self.send_batch(&items, needs_empty_range).await {
                Ok(CreatedKeys::All(revision)) => {
                    counts.add_restored(&items, revision);
                    break;
                }
                Ok(CreatedKeys::Existing(found)) => found,
                Ok(CreatedKeys::RangeInUse) => {
                    needs_empty_range = false;
                    continue;
                }
                // The server has not applied these.
                Err(error) if error.code() == codes::LEASE_NOT_FOUND && start.elapsed() < self.timeout => {
                    continue;
                }
                Err(error) if is_too_large(&error) && items.len() > 1 => {
                    later.push(items.split_off(items.len() / 2));
                    continue;
                }
                Err(error) if error.code() == codes::TOO_MANY_REQUESTS && start.elapsed() < self.timeout => {
                    sleep(MAX_PAUSE).await;
                    continue;
                }
                Err(error) if error.send_state() == Some(SendState::Maybe) => {
                    if let Some(revision) = self.resolve_lost_batch(&items, error).await? {
                        counts.add_restored(&items, revision);
                        break;
                    }
                    continue;
                }
                Err(error) => return Err(error),
            };

            // `found` says for each key whether it exists. The others are sent again.
            let before = items.len();
            let mut found = found.into_iter();
            items.retain(|_| found.next() != Some(true));
            counts.existing += to_i64(before - items.len());
        }
        Ok(counts)
    }

    /// Sends a transaction to the first member that can be reached.
    async fn send_batch(&self, items: &[KeyValue], needs_empty_range: bool) -> Result<CreatedKeys> {
        let mut last = None;
        for node in &self.nodes {
            match self.permit.write_to(node).create_keys(items, needs_empty_range, self.cluster.call_deadline()).await {
                Err(error) if error.send_state() == Some(SendState::Never) => last = Some(error),
                done => return done,
            }
        }
        Err(last.unwrap_or_else(|| NoHealthyVoter.into()))
    }

    /// Reads the first key of a transaction whose response was lost, because all keys are written at once. Returns the
    /// revision of the transaction, or nothing if another client has written the key.
    async fn resolve_lost_batch(&self, items: &[KeyValue], lost: Error) -> Result<Option<Revision>> {
        let Some(first) = items.first() else { return Ok(None) };
        let start = Instant::now();
        let key = KeySelection::Key(KeyBytes(first.key.clone()));
        let query = RangeQuery { limit: 1, ..key.to_query(Revision(0), false) };

        while start.elapsed() < self.timeout {
            let ask = |node: Arc<Node>| {
                let query = &query;
                async move { node.read_range(query, self.cluster.call_deadline()).await }
            };
            if let Ok(page) = self.cluster.read_any(self.cluster.call_deadline(), ask).await
                && let Some(item) = page.items.into_iter().next()
            {
                return Ok(if item.value == first.value { Some(item.create_revision) } else { None });
            }
            sleep(MAX_PAUSE).await;
        }
        Err(OutcomeUnknown { step: RestoreKeys::WORD, writes_keys: true, source: lost }.into())
    }

    /// Removes the keys whose lease is gone, or their lease. Returns the number of removed keys.
    async fn remove_expired(&self, items: &mut Vec<KeyValue>) -> Result<i64> {
        if items.iter().all(|item| item.lease.is_none()) {
            return Ok(0);
        }

        let live = self.find_live_leases(items).await?;
        let is_gone = |item: &KeyValue| item.lease.is_some_and(|lease| !live.contains(&lease));
        if self.without_lease {
            for item in items.iter_mut().filter(|item| is_gone(item)) {
                item.lease = None;
            }
            return Ok(0);
        }

        let before = items.len();
        items.retain(|item| !is_gone(item));
        Ok(to_i64(before - items.len()))
    }

    /// Asks for each lease, because the list of all leases needs permission for all their keys.
    async fn find_live_leases(&self, items: &[KeyValue]) -> Result<HashSet<LeaseId>> {
        let leases: BTreeSet<LeaseId> = items.iter().filter_map(|item| item.lease).collect();
        let ask = |id| {
            let deadline = self.cluster.call_deadline();
            self.cluster.read_any(deadline, move |node: Arc<Node>| async move {
                Ok(node.has_lease(id, deadline).await?.then_some(id))
            })
        };
        let asked = stream::iter(leases).map(|id| ask(id).boxed()).buffered(PARALLEL_REQUESTS);
        let live: Vec<_> = asked.try_collect().await?;
        Ok(live.into_iter().flatten().collect())
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the restore stopped after restoring {}", format_key_count(*restored))]
#[info(
    code = source.code(), endpoint = source.endpoint(), sent = source.send_state(), retryable = source.is_retryable()
)]
#[help("{help}The keys restored so far are intact, and the remaining keys can still be restored", help = source.help_before(". "))]
struct RestoreStopped {
    restored: i64,
    source: Error,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for RestoreKeys {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            let keys = KeySelection::Prefix(KeyBytes(b"/a".to_vec()));
            let since = Revision(1);
            vec![RestoreKeys { keys, source: ValueSource::Revision(since), since, count: 1, without_lease: false }]
        }
    }
}
