//! `--search-backups`: finds the state of a backup location that has the last version of an object.

use etcdsh_backup::catalog::BackupCatalog;
use etcdsh_backup::log::RecoveryRoute;
use etcdsh_backup::point_in_time::{is_backup_location, open_newest, read_catalog_of};
use etcdsh_base::codes;
use etcdsh_observe::call::data_source::{DbFile, split_point_in_time};
use etcdsh_storage::format::changes::PastLimit;
use etcdsh_storage::kube::export::NAMESPACES;
use etcdsh_storage::kube::storage_key::{DEFAULT_PREFIX, normalize_prefix};
use etcdsh_storage::kube::stored_value::read_metadata;

use super::ScopeRequest;
use super::get::{KeyedValue, find_value};
use crate::ops::history::list_key_changes;
use crate::ops::prelude::*;

pub(super) struct ObjectSearch<'s> {
    pub(super) kind: &'s str,
    pub(super) name: &'s str,
    pub(super) namespace: Option<&'s str>,
    pub(super) prefix: Option<&'s str>,
    /// True for the last state before its deletion began. A namespace is the last of its objects to go.
    pub(super) is_before_deletion: bool,
}

impl<'s> ObjectSearch<'s> {
    pub(super) fn for_namespace(name: &'s str, prefix: Option<&'s str>) -> Self {
        ObjectSearch { kind: NAMESPACES, name, namespace: None, prefix, is_before_deletion: true }
    }

    /// Returns the file to read, which is that of `--db` unless that is a whole backup location.
    pub(super) async fn find_file(&self, ctx: &CallContext<'_>) -> Result<Option<DbFile>> {
        let Some(file) = &ctx.file else {
            let help = "pass a backup location as `--db`";
            return Err(BadArgument::invalid("search_backups", "requires `--db`", help).into());
        };
        if split_point_in_time(&file.path).is_some() || !is_backup_location(ctx, &file.path).await? {
            return Ok(Some(file.clone()));
        }
        Ok(find_last_state(ctx, &file.path, self).await?.map(|path| DbFile { path, skip_hash_check: false }))
    }

    fn accepts(&self, value: &[u8]) -> bool {
        !self.is_before_deletion || read_metadata(value).is_none_or(|metadata| metadata.deleting.is_none())
    }

    /// Chooses a revision from the changes of the key. If a namespace was created at 5, marked for deletion at 20 and
    /// deleted at 30, that is 19. For another object, it is 20.
    fn choose_revision(&self, changes: &[(Revision, Option<Vec<u8>>)]) -> Option<i64> {
        let mut chosen = None;
        let mut existed = true;
        for (Revision(revision), value) in changes {
            let exists = value.as_ref().is_some_and(|value| self.accepts(value));
            if !self.is_before_deletion && exists {
                chosen = Some(*revision);
            } else if self.is_before_deletion && existed && !exists {
                chosen = Some(revision - 1);
            }
            existed = exists;
        }
        chosen
    }
}

/// Opens that state, and returns its name.
///
/// # Errors
/// The location has several histories that no restore connects, or none of its backups can be searched.
async fn find_last_state(ctx: &CallContext<'_>, location: &Path, search: &ObjectSearch<'_>) -> Result<Option<PathBuf>> {
    let (catalog, _) = read_catalog_of(ctx, location).await?;
    // Reading a location without backups explains what to pass instead.
    let Some(newest) = catalog.find_newest(ctx)? else { return open_newest(ctx, location).await.map(Some) };
    let advice = format!(
        "find its deletion with `history --deleted --prefix / --db {}`, and pass the revision before it as `--revision`",
        catalog.location.to_argument()
    );

    // The location stands for its newest state, which then may be read from another base snapshot.
    let older = catalog.list_states().into_iter().map(|state| (state.to_name(), state));
    let mut states = vec![(location.to_owned(), newest.clone())];
    states.extend(older.filter(|(name, _)| *name != newest.to_name()));

    let mut failures = Vec::new();
    let mut found = None;
    for (name, state) in &states {
        match read_state(ctx, name, search).await {
            Ok(None) => {}
            Ok(Some(value)) => {
                found = Some((name, state, value));
                break;
            }
            Err(error) if error.code() == codes::IDENTITY_MISSING || ctx.check_cancelled().is_err() => {
                return Err(error);
            }
            // An older backup may be intact, or still have the definition of a custom resource.
            Err(error) => failures.push((state.to_name(), error)),
        }
    }

    if failures.len() == states.len() {
        return Err(failures.remove(0).1);
    }
    for (name, error) in failures {
        ctx.warn(format!("{} was not searched: {}", name.display(), error.to_single_line()));
    }
    let Some((name, state, value)) = found else {
        if search.is_before_deletion {
            let key = format!(
                "{}/{NAMESPACES}/{}",
                search.prefix.map_or(DEFAULT_PREFIX.to_owned(), normalize_prefix),
                search.name
            );
            if let Some(name) =
                find_later_version(ctx, &catalog, &newest, search, (key.into_bytes(), (Vec::new(), 0))).await?
            {
                return open_state(ctx, &name).await;
            }
        }
        if !catalog.logs.logs.is_empty() {
            ctx.warn(format!("if the object existed only between two snapshots, {advice}"));
        }
        return Ok(None);
    };

    if state.history_id != newest.history_id {
        ctx.warn(format!(
            "this version is from before a restore, which may have rolled it back. For a later one, {advice}"
        ));
    }
    let later = if name == location { None } else { find_later_version(ctx, &catalog, state, search, value).await? };
    open_state(ctx, later.as_ref().unwrap_or(name)).await
}

async fn open_state(ctx: &CallContext<'_>, name: &Path) -> Result<Option<PathBuf>> {
    let opened = open_newest(ctx, name).await?;
    ctx.notify(format!("found in {}", opened.display()));
    Ok(Some(opened))
}

/// Reads the object from one state, without announcing it.
async fn read_state(ctx: &CallContext<'_>, name: &Path, search: &ObjectSearch<'_>) -> Result<Option<KeyedValue>> {
    let part = ctx.for_part().with_events(&|_| {});
    let file = DbFile { path: open_newest(&part, name).await?, skip_hash_check: false };
    let request = ScopeRequest::new(Some(search.kind.to_owned()), search.prefix.map(str::to_owned), None, false)?;

    let namespace = search.namespace.map(str::to_owned);
    let found = find_value(&part.with_file(file), request, namespace, search.name.to_owned()).await?;
    Ok(found.filter(|(_, (value, _))| search.accepts(value)))
}

/// The object may have changed between a backup and its deletion. A restore may have rolled back any other history.
async fn find_later_version(
    ctx: &CallContext<'_>,
    catalog: &BackupCatalog,
    state: &RecoveryRoute,
    search: &ObjectSearch<'_>,
    (key, (_, modified)): KeyedValue,
) -> Result<Option<PathBuf>> {
    let Some(log) = catalog.find_log(state.history_id) else { return Ok(None) };
    let Some(end) = log.find_route(PastLimit::End, None) else { return Ok(None) };

    // Only a deletion can follow the last put.
    let changes = list_key_changes(ctx, &end, KeyBytes(key), (!search.is_before_deletion).then_some(2)).await?;
    let chosen = search.choose_revision(&changes).filter(|revision| *revision > modified);
    Ok(chosen.and_then(|revision| log.find_route(PastLimit::Revision(revision), None)).map(|route| route.to_name()))
}
