//! The data that a restore replaces, to compare the snapshot with them.

use etcdsh_base::concurrent::join_all;
use etcdsh_base::file::{NewFile, StagingDir};
use etcdsh_host::{CopiedPart, MemberDriver};
use etcdsh_observe::file_source::read_file;
use etcdsh_observe::snapshot::save_from_member;
use etcdsh_observe::view::quorum_of;
use etcdsh_storage::format::snapshot_stats::{read_applied_state, read_revision_range};
use tokio::sync::OnceCell;

use crate::ops::prelude::*;

/// Where those data can be read.
#[derive(Default)]
pub(crate) struct ReplacedCluster<'c> {
    view: Option<&'c ClusterView>,
    hosts: &'c [MemberDriver],
    copy: OnceCell<Option<(CurrentCopy, StagingDir)>>,
}

/// A local copy of them. Reading the keys from a member would crash one that has a corrupt page.
pub(super) struct CurrentCopy {
    pub(super) database: PathBuf,
    pub(super) wal: Option<PathBuf>,
    /// False if members that cannot be read may have later writes.
    pub(super) is_newest: bool,
}

impl<'c> ReplacedCluster<'c> {
    pub(crate) fn new(view: Option<&'c ClusterView>, hosts: &'c [MemberDriver]) -> Self {
        ReplacedCluster { view, hosts, copy: OnceCell::new() }
    }

    /// Returns the copy, which the first call makes. `file` is the snapshot.
    pub(super) async fn find_copy(&self, ctx: &CallContext<'_>, file: &Path) -> Option<&CurrentCopy> {
        self.copy.get_or_init(|| self.copy_data(ctx, file)).await.as_ref().map(|(copy, _)| copy)
    }

    /// Copies the data of the quorum, or else the newest disk.
    async fn copy_data(&self, ctx: &CallContext<'_>, file: &Path) -> Option<(CurrentCopy, StagingDir)> {
        let serving = self.view.filter(|view| view.healthy_voters() > 0);
        if serving.is_none() && self.hosts.is_empty() {
            return None;
        }

        let dirs = {
            let snapshot = file_source::locate_database(ctx, "file", file).await.ok()?;
            file_source::choose_dirs_for_copies(ctx, &snapshot).ok()?
        };
        let staging = StagingDir::create_beside(&dirs.state.join("stored")).ok()?;

        let database = staging.path().join("live.db");
        if let Some(view) = serving
            && save_from_member(ctx, view, NewFile::create(&database, false).ok()?, None).await.is_ok()
        {
            return Some((CurrentCopy { database, wal: None, is_newest: true }, staging));
        }
        Some((self.copy_newest_disk(ctx, file, staging.path()).await?, staging))
    }

    async fn copy_newest_disk(&self, ctx: &CallContext<'_>, file: &Path, directory: &Path) -> Option<CurrentCopy> {
        let states = join_all(self.hosts.iter().map(|host| host.read_stored_state(ctx))).await;
        let disks: Vec<_> =
            self.hosts.iter().zip(states).filter_map(|(host, state)| Some((host, state.ok()?))).collect();
        let (host, newest) = disks.iter().max_by_key(|(_, state)| (state.revision, state.applied_index))?;

        let range =
            read_file(ctx, "file", file, |image| read_revision_range(image, &read_applied_state(image)?)).await.ok()?;
        if newest.revision.0 < range.newest_revision() {
            return None;
        }

        let copy = host.copy_disk(ctx, CopiedPart::All(u64::MAX), directory).await.ok()?;
        let with_data = disks.iter().filter(|(_, state)| state.revision.0 > 1).count();
        Some(CurrentCopy {
            database: copy.database?,
            wal: copy.wal,
            is_newest: with_data >= quorum_of(self.hosts.len()),
        })
    }
}
