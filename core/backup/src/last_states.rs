//! The last state of each history in a location, by its metadata alone. A recovery compares those with the data that it
//! would keep, so it needs no key to see that an encrypted backup has more.

use etcdsh_observe::ClusterView;
use etcdsh_storage::format::history_digest::HistoryDigest;

use super::prelude::*;
use crate::catalog::list_recorded_sources;
use crate::identity::ClusterOrigin;

#[derive(Debug, Clone)]
pub struct LastState {
    /// The name with which it can be restored.
    pub file: PathBuf,
    pub revision: Revision,
    pub time: UtcTimestamp,
    pub is_encrypted: bool,
    /// True if the cluster should have its writes: it has the cluster's ID or ran at its URLs, and no restore has
    /// replaced it.
    pub is_of_cluster: bool,
    /// True after `backup accept`.
    pub is_given_up: bool,
    /// The digest of its newest snapshot with that one's revision, if it has the cluster's ID.
    pub digest: Option<(HistoryDigest, Revision)>,
}

/// Lists the last states in a location, for a cluster at a revision.
///
/// # Errors
/// The location cannot be read.
pub async fn list_last_states(
    ctx: &CallContext<'_>,
    path: &Path,
    view: &ClusterView,
    revision: Revision,
) -> Result<Vec<LastState>> {
    let repository = BackupRepository::open(ctx, &BackupLocation::parse(path))?;
    let mut catalog = ctx.run_cancellable(repository.read_catalog_if_any()).await?;
    if !catalog.logs.logs.is_empty() {
        catalog = ctx.run_cancellable(repository.read_catalog_with_unsent(ctx)).await?;
    }

    let origin = ClusterOrigin::of_view(view);
    let histories = catalog.list_histories();
    let mut replaced = catalog.list_superseded(ctx.caller_dirs());
    replaced.extend(list_recorded_sources(
        ctx.caller_dirs(),
        &Vec::from_iter(&histories),
        view.cluster_id,
        &origin,
        revision,
    ));
    let given_up = catalog.list_given_up();

    let mut states = Vec::new();
    for history in &histories {
        let Some(route) = catalog.find_newest_of(history.id) else { continue };
        let has_id = history.cluster_id == view.cluster_id;
        let digest = match history.backups.first().map(|backup| &backup.metadata) {
            Some(newest) if has_id && !newest.lacks_revisions => {
                newest.history.clone().map(|digest| (digest, newest.revision))
            }
            _ => None,
        };
        states.push(LastState {
            file: route.to_name(),
            revision: route.revision,
            time: route.time,
            is_encrypted: route.is_encrypted(),
            is_of_cluster: history.ran_at(view.cluster_id, &origin) && !replaced.contains(&history.id),
            is_given_up: given_up.contains(&history.id),
            digest,
        });
    }
    Ok(states)
}
