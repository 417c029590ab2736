//! Facts for a change of the version that the status of the members lacks: whether authentication is enabled, the
//! settings of the members' processes, and their leftovers of the v2 API.

use std::path::Path;

use etcdsh_base::concurrent::{join_all, spawn_blocking};
use etcdsh_base::error::Result;
use etcdsh_base::file::StagingDir;
use etcdsh_base::id::MemberId;
use etcdsh_base::version::Version;
use etcdsh_client::rpc::Node;
use etcdsh_host::releases::{CHANGED_AUTH_ENTRIES, FIRST_WITHOUT_V2_API, FIRST_WITHOUT_V2_ENTRIES};
use etcdsh_host::{MemberDriver, StartSetting};
use etcdsh_storage::format::snap::SnapFile;
use etcdsh_storage::format::storage_error::{FileLocation, StorageError};
use etcdsh_storage::format::v2::V2Store;
use etcdsh_storage::format::wal::{EntryKind, collect_entries, is_v2_user_request, request_name};
use futures_util::future::join;

use super::Fact;
use super::gather::read_flags;
use crate::call::context::CallContext;
use crate::view::{ClusterView, MemberView};

/// Facts for version checks that the status of the members lacks.
#[derive(Debug, Clone, Default)]
pub struct ClusterInspection {
    /// True if authentication is enabled; none if it does not matter.
    pub(crate) auth: Option<Fact<bool>>,
    /// Facts from the hosts of the members.
    pub(crate) members: Vec<MemberInspection>,
}

/// Facts from the host of a member.
#[derive(Debug, Clone)]
pub(crate) struct MemberInspection {
    pub(crate) id: MemberId,
    pub(crate) settings: Fact<Vec<StartSetting>>,
    /// The flags on its command line, if its host does not tell all settings.
    pub(crate) flags: Vec<StartSetting>,
    /// None if they do not matter.
    pub(crate) leftovers: Option<Fact<V2Leftovers>>,
}

impl ClusterInspection {
    /// Finds the facts from the host of a member.
    pub(crate) fn find(&self, member: &MemberView) -> Option<&MemberInspection> {
        self.members.iter().find(|inspected| inspected.id == member.member.id)
    }
}

/// Collects the facts about the members that do not run the target version yet.
pub async fn inspect_cluster(ctx: &CallContext<'_>, view: &ClusterView, to: Version) -> Result<ClusterInspection> {
    let left: Vec<_> = view
        .members
        .iter()
        .filter(|member| member.etcd_version().is_some_and(|from| from.first_of_minor() != to))
        .collect();
    let has_old_auth = to == CHANGED_AUTH_ENTRIES
        && left.iter().any(|member| member.etcd_version().is_some_and(|from| from < CHANGED_AUTH_ENTRIES));

    let ask_auth = async {
        let cluster = ctx.require_cluster()?;
        let ask = |node: std::sync::Arc<Node>| {
            let deadline = cluster.call_deadline();
            async move { node.is_auth_enabled(deadline).await }
        };
        cluster.read_any(cluster.call_deadline(), ask).await
    };
    let auth = async { if has_old_auth { Some(ask_auth.await.map_err(|error| error.to_single_line())) } else { None } };

    let members = join_all(left.into_iter().map(|member| inspect_member(ctx, member, to)));
    let (auth, members) = ctx.run_cancellable(async { Ok(join(auth, members).await) }).await?;
    Ok(ClusterInspection { auth, members })
}

async fn inspect_member(ctx: &CallContext<'_>, member: &MemberView, to: Version) -> MemberInspection {
    let id = member.member.id;
    let has_leftovers = [FIRST_WITHOUT_V2_API, FIRST_WITHOUT_V2_ENTRIES].contains(&to)
        && member.etcd_version().is_some_and(|from| from < to);

    let host = ctx
        .require_cluster()
        .and_then(|cluster| MemberDriver::find_in_profile(cluster.profile(), ctx.caller_dirs(), &member.member.name));
    let host = match host {
        Ok(Some(host)) => Ok(host),
        Ok(None) => Err("the profile has no `hosts` entry for this member".to_owned()),
        Err(error) => Err(error.to_single_line()),
    };

    let settings = match &host {
        Ok(host) => host.start_settings(ctx).await.map_err(|error| error.to_single_line()),
        Err(why) => Err(why.clone()),
    };
    let flags = match (&settings, ctx.require_cluster()) {
        (Err(_), Ok(cluster)) => read_flags(cluster, member).await.unwrap_or_default(),
        _ => Vec::new(),
    };
    if !has_leftovers {
        return MemberInspection { id, settings, flags, leftovers: None };
    }

    let leftovers = match host {
        Ok(host) => inspect_wal(ctx, &host).await.map_err(|error| error.to_single_line()),
        Err(why) => Err(why),
    };
    MemberInspection { id, settings, flags, leftovers: Some(leftovers) }
}

/// Returns true if the files of a member have keys or users of the v2 API.
///
/// # Errors
/// The files cannot be read.
pub async fn has_v2_data(ctx: &CallContext<'_>, host: &MemberDriver) -> Result<bool> {
    inspect_wal(ctx, host).await.map(|left| left.stored > 0 || left.requests > 0)
}

async fn inspect_wal(ctx: &CallContext<'_>, host: &MemberDriver) -> Result<V2Leftovers> {
    let copy = StagingDir::create_beside(&ctx.caller_dirs().state.join("upgrade-check").join(host.member_name()))?;
    host.copy_wal(ctx, copy.path()).await?;

    let directory = copy.path().to_owned();
    let read = spawn_blocking(move || read_leftovers(&directory)).await;
    Ok(read??)
}

/// Leftovers of the v2 API in the files of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct V2Leftovers {
    /// Number of keys, users and roles in the v2 store.
    pub(crate) stored: u64,
    /// Number of user requests in the WAL that are not in the v2 store yet.
    pub(crate) requests: usize,
    /// Number of WAL entries in the v2 format, including those that etcd wrote for itself.
    pub(crate) entries: usize,
}

/// Reads the newest `.snap` file in a directory, if there is one, and the WAL entries after it.
fn read_leftovers(directory: &Path) -> Result<V2Leftovers, StorageError> {
    let files = std::fs::read_dir(directory.join("snap")).into_iter().flatten().flatten();
    let snap = files.map(|file| file.path()).max().map(|path| SnapFile::read(&path)).transpose()?;
    let store = match &snap {
        Some(snap) => V2Store::parse(&snap.store).map_err(|error| StorageError::new(FileLocation::default(), error))?,
        None => V2Store::default(),
    };

    let has_v2_form = |data: &[u8]| request_name(data).starts_with("v2");
    let entries = collect_entries(&directory.join("wal"), snap.map_or(0, |snap| snap.index), |entry| {
        (entry.kind == EntryKind::Normal && has_v2_form(entry.data)).then(|| is_v2_user_request(entry))
    })?;
    let requests = entries.iter().filter(|(_, is_of_user)| *is_of_user).count();
    Ok(V2Leftovers { stored: store.user_nodes + store.auth_nodes, requests, entries: entries.len() })
}
