//! The locks and leaders that a restore brings back. Patroni promotes the node that its leader key names, however far
//! that lags.

use etcdsh_observe::file_source::read_file;
use etcdsh_storage::format::leased_keys::{LeaderNames, LeasedKeys, PrefixChanges};
use etcdsh_storage::format::snapshot_stats::read_applied_state;
use etcdsh_storage::format::wal::{list_puts, read_store_requests};

use super::replaced::{CurrentCopy, ReplacedCluster};
use crate::ops::prelude::*;

record! {
    /// The leased keys below a prefix that a restore brings back or changes.
    pub struct LeasedPrefix {
        /// Up to two levels of the keys. It is empty for the keys beyond 100 prefixes.
        prefix: String,
        /// The number of those keys. If the current data are unknown, all leased keys of the snapshot count.
        keys: i64,
        /// The number of keys that no longer exist; null if the current data are unknown.
        revived: Option<i64>,
        /// The number of keys that now have another value or lease; null if the current data are unknown.
        changed: Option<i64>,
        /// The first three keys.
        examples: Vec<String>,
    }
}

#[derive(Default)]
pub(crate) struct LeaseReview {
    pub(crate) prefixes: Vec<LeasedPrefix>,
    /// The leader keys of Patroni, except those that are known to stay the same.
    leaders: BTreeMap<Vec<u8>, LeaderNames>,
}

impl LeaseReview {
    /// Compares the leased keys of a snapshot with the current ones, as far as those can be read.
    ///
    /// # Errors
    /// The call was interrupted.
    pub(crate) async fn read(ctx: &CallContext<'_>, file: &Path, replaced: &ReplacedCluster<'_>) -> Result<Self> {
        // A corrupt snapshot is restored on request.
        ctx.run_cancellable(Box::pin(Self::compare(ctx, file, replaced))).await.or_else(|error| {
            ctx.check_cancelled()?;
            ctx.warn(format!(
                "cannot tell which locks and leaders the restore brings back: {}",
                error.to_single_line()
            ));
            Ok(LeaseReview::default())
        })
    }

    async fn compare(ctx: &CallContext<'_>, file: &Path, replaced: &ReplacedCluster<'_>) -> Result<Self> {
        let mut leased = read_file(ctx, "file", file, LeasedKeys::read).await?;
        if leased.is_empty() {
            return Ok(LeaseReview::default());
        }

        let mut is_compared = false;
        let mut is_newest = false;
        if let Some(copy) = replaced.find_copy(ctx, file).await {
            match copy.look_up(ctx, leased).await {
                Ok(compared) => {
                    leased = compared;
                    is_compared = true;
                    is_newest = copy.is_newest;
                }
                Err(_) => leased = read_file(ctx, "file", file, LeasedKeys::read).await?,
            }
        }

        let mut leaders = std::mem::take(&mut leased.leaders);
        if is_newest {
            leaders.retain(|_, names| names.current.as_ref() != Some(&names.restored));
        }

        let build_row = |(prefix, group): (Vec<u8>, PrefixChanges)| LeasedPrefix {
            prefix: String::from_utf8_lossy(&prefix).into_owned(),
            keys: group.revived + group.changed,
            revived: is_compared.then_some(group.revived),
            changed: is_compared.then_some(group.changed),
            examples: group.first_keys.iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect(),
        };
        let groups = read_file(ctx, "file", file, move |image| leased.group_changes(image)).await?;
        Ok(LeaseReview { prefixes: groups.into_iter().map(build_row).collect(), leaders })
    }

    /// Returns a warning if a former leader of Patroni may get its key back.
    ///
    /// # Errors
    /// That was not allowed.
    pub(crate) fn check_leaders(&self, is_allowed: bool) -> Result<Option<String>> {
        let show = |bytes: &[u8]| escape_word(&String::from_utf8_lossy(bytes));
        let mut moves = Vec::new();
        for (key, names) in &self.leaders {
            let now = match &names.current {
                Some(current) if *current != names.restored => format!("but {} leads", show(current)),
                _ => "which may no longer lead".to_owned(),
            };
            moves.push(format!("{} back to {}, {now}", show(key), show(&names.restored)));
        }
        if moves.is_empty() {
            return Ok(None);
        }

        let problem = LeaderReturns { moves: moves.join(", and ") };
        if !is_allowed {
            return Err(problem.into());
        }
        Ok(Some(format!("{problem}. To be safe, {}", suggest_patroni_steps())))
    }
}

/// Names the first prefixes in one line.
pub(crate) fn describe_prefixes(prefixes: &[LeasedPrefix]) -> Option<String> {
    if prefixes.is_empty() {
        return None;
    }

    let describe = |row: &LeasedPrefix| format!("{} ({})", escape_word(&row.prefix), row.keys);
    let named: Vec<_> = prefixes.iter().take(5).map(describe).collect();
    let more = if prefixes.len() > named.len() { ", …" } else { "" };
    Some(format!("leased keys that the restore brings back or changes: {}{more}", named.join(", ")))
}

impl CurrentCopy {
    async fn look_up(&self, ctx: &CallContext<'_>, leased: LeasedKeys) -> Result<LeasedKeys> {
        let wal = if leased.leaders.is_empty() { None } else { self.wal.clone() };
        let compare = move |image: &BoltFile| {
            let mut leased = leased.compare_with(image)?;
            let applied = read_applied_state(image)?.consistent_index.unwrap_or(0);
            let Some(wal) = wal else { return Ok(leased) };

            // The database still tells the leader if the WAL is corrupt.
            for request in read_store_requests(&wal, applied).unwrap_or_default() {
                for (key, value) in list_puts(&request) {
                    leased.add_pending(key, value);
                }
            }
            Ok(leased)
        };
        read_file(ctx, "file", &self.database, compare).await
    }
}

fn suggest_patroni_steps() -> &'static str {
    "run `patronictl pause --wait` if etcd serves, stop Patroni on all nodes, restore, wait until the leader key has expired, and start \
     Patroni on the primary first"
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the restore gives Patroni's key {moves}, so PostgreSQL can lose committed rows")]
#[info(code = "leader_differs", sent = SendState::Never)]
#[help("{}. Once Patroni is stopped, add `--allow leader_differs`", suggest_patroni_steps())]
struct LeaderReturns {
    moves: String,
}
