//! Decides whether a new connection continues the chain of a spool, and begins a new chain.

use tokio::task::block_in_place;

use crate::identity::LiveHistory;
use crate::log::proof::RevisionProbe;
use crate::log::recent::{MAX_RECENT_REVISIONS, TipMatch};
use crate::log::spool::{ChainPosition, SegmentSpool};
use crate::prelude::*;

/// Begins a chain at the current revision of a cluster.
pub(super) async fn begin_chain(
    spool: &SegmentSpool,
    live: &dyn LiveHistory,
    probe: RevisionProbe,
) -> Result<ChainPosition> {
    let recent = live.replay_events(probe.revision, MAX_RECENT_REVISIONS).await?.into_recent();
    let position = ChainPosition::start_chain(live.cluster_id(), probe.revision, probe.time, recent);
    block_in_place(|| spool.start_at(&position, position.time))?;
    Ok(position)
}

/// Returns the reason for a gap, if the ID or the revision of a cluster shows that it does not continue a chain.
pub(super) fn find_restore(position: &ChainPosition, cluster_id: ClusterId, revision: Revision) -> Option<String> {
    if position.id.cluster_id != cluster_id {
        return Some(format!("the endpoints now belong to cluster {cluster_id}, as after a restore"));
    }
    if revision < position.revision {
        return Some(format!("the cluster is only at revision {revision}, so it was restored or has lost data"));
    }
    None
}

/// Reads the last revisions of a chain from a cluster again. Returns the evidence that it continues the chain, or the
/// reason for a gap.
pub(super) async fn compare_events(
    live: &dyn LiveHistory,
    position: &ChainPosition,
    can_compare_hash: bool,
) -> Result<Result<TipMatch, String>> {
    let last = position.revision;
    let replayed = live.replay_events(last, MAX_RECENT_REVISIONS).await?;
    if let Some(compacted) = replayed.compacted.filter(|compacted| *compacted > last) {
        return Ok(Err(describe_compaction(compacted)));
    }

    Ok(match replayed.match_events(&position.recent.clone().unwrap_or_default()) {
        TipMatch::Differs => Err(format!("the cluster now has other events up to revision {last}, so it was restored")),
        TipMatch::Unknown if !can_compare_hash => Err(format!(
            "the events up to revision {last} cannot be compared, and this host has no private key to compare the hash"
        )),
        found => Ok(found),
    })
}

pub(super) fn describe_compaction(compacted: Revision) -> String {
    format!("the cluster was compacted to revision {compacted}, or restored")
}
