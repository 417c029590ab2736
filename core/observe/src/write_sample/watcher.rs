//! Watches a range of keys within a budget.
//!
//! Sending every event would cost a busy member a quarter more CPU time. So the time is divided into slices, and a
//! watch that has used up its budget is closed until the next slice. The new watch begins at the current revision,
//! which tells how many were missed, and the events of the slice are weighted to stand for them.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_base::error::Result;
use etcdsh_base::id::Revision;
use etcdsh_base::wait::sleep;
use etcdsh_client::rpc::{KeyChangeStream, Node, WatchEvent, WatchScope};
use tokio::time::timeout_at;

use super::counter::{SeenWrite, WriteCounter};
use super::ranges::WatchedRange;

/// Not a divisor of a second, or a client that writes every second could always fall into the pauses.
const SLICE: Duration = Duration::from_millis(370);
const SHORTEST_WINDOW: Duration = Duration::from_millis(500);
/// The revisions that each slice adds to the budget, and those that can be saved up for a burst.
const SLICE_REVISIONS: usize = 50;
const BURST_REVISIONS: usize = 200;
const SLICE_BYTES: usize = 2_000_000;
/// What an event takes in memory besides its key.
const EVENT_OVERHEAD: usize = 200;

pub(super) struct RangeWatcher<'w> {
    pub(super) node: &'w Arc<Node>,
    pub(super) range: &'w WatchedRange,
    pub(super) timeout: Duration,
    pub(super) counter: &'w RefCell<WriteCounter>,
}

pub(super) struct WatchedTime {
    pub(super) window: Duration,
    pub(super) has_paused: bool,
}

struct WatchBudget {
    revisions: usize,
    bytes: usize,
}

impl WatchBudget {
    fn is_spent(&self) -> bool {
        self.revisions == 0 || self.bytes == 0
    }
}

impl RangeWatcher<'_> {
    /// Adds the writes to the counter. The limit of bytes is shared by a number of watchers.
    pub(super) async fn count_until(self, until: Instant, watchers: usize) -> Result<WatchedTime> {
        let mut stream = self.open_watch().await?;
        let start = Instant::now();
        let until = until.max(start + SHORTEST_WINDOW);

        let mut counted = stream.start_revision();
        let mut budget = WatchBudget { revisions: BURST_REVISIONS, bytes: 0 };
        let mut has_paused = false;
        loop {
            let end = until.min(Instant::now() + SLICE);
            budget.revisions = BURST_REVISIONS.min(budget.revisions + SLICE_REVISIONS);
            budget.bytes = SLICE_BYTES / watchers;
            let writes = self.read_slice(&mut stream, &mut budget, end).await?;
            let seen = writes.last().map_or(counted, |write| write.revision);
            has_paused |= budget.is_spent();

            // At the end, a new watch also proves that a member without events still responds.
            let mut reached = seen;
            if budget.is_spent() || end == until {
                drop(stream);
                sleep(end.saturating_duration_since(Instant::now())).await;
                stream = self.open_watch().await?;

                // Otherwise the further revisions are those of other keys.
                if budget.is_spent() || self.range.has_all_keys() {
                    reached = stream.start_revision();
                }
            }

            let window = start.elapsed();
            self.counter.borrow_mut().add_slice(&writes, seen.0 - counted.0, reached.0 - counted.0);
            counted = reached;
            if end == until {
                return Ok(WatchedTime { window, has_paused });
            }
        }
    }

    /// Watches from now on. An older revision would make the member scan its history, which blocks writes.
    async fn open_watch(&self) -> Result<KeyChangeStream> {
        let scope = WatchScope::Range { key: &self.range.key, end: &self.range.end };
        self.node.watch_changes(scope, Revision(0), self.timeout.max(2 * SLICE)).await
    }

    async fn read_slice(
        &self,
        stream: &mut KeyChangeStream,
        budget: &mut WatchBudget,
        end: Instant,
    ) -> Result<Vec<SeenWrite>> {
        let mut writes: Vec<SeenWrite> = Vec::new();
        while !budget.is_spent() {
            let Ok(event) = timeout_at(end.into(), stream.next(None)).await else { break };
            let changes = match event? {
                WatchEvent::Changes { changes, .. } => changes,
                WatchEvent::Progress(_) => continue,
                WatchEvent::Compacted(_) => {
                    budget.revisions = 0;
                    break;
                }
            };

            for change in changes {
                let write = self.counter.borrow_mut().summarize(&change);
                budget.bytes = budget.bytes.saturating_sub(write.size + EVENT_OVERHEAD);
                if writes.last().is_none_or(|last| last.revision != write.revision) {
                    budget.revisions = budget.revisions.saturating_sub(1);
                }
                writes.push(write);
            }
        }
        Ok(writes)
    }
}
