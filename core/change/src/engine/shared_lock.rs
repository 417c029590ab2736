//! The change lock of a run, and how the changes inside its closures share it.
//!
//! A run with closures opens a scope. Calls on the closure's thread find it there, and all others in a variable that
//! the front ends pass on. Its file makes the changes inside take turns, and lists the members that they have stopped.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::Duration;

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::{Error, ErrorInfo, Result};
use etcdsh_base::file::{FileWriteError, LockedFile};
use etcdsh_base::id::ClusterId;
use etcdsh_base::wait::{WaitStatus, poll_until};
use etcdsh_host::HostLocks;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::local_history::origins::TwinOrigins;
use etcdsh_observe::view::ClusterView;
use etcdsh_observe::{ObserveDepth, observe_members};
use serde::{Deserialize, Serialize};

use super::find_lock_obstacle;
use super::lock::hosts::{find_own_run, lock_hosts, try_lock_hosts, warn_of_unlocked_hosts};
use super::lock::{ChangeLock, LocalLock, LockRequest, is_lock_lost};

/// The environment variable with the scopes around a program.
const LOCK_VARIABLE: &str = "ETCDSH_CHANGE_LOCK";
/// The directory of the scopes' files, in the state directory.
const SCOPE_DIR: &str = "locks";

thread_local! {
    /// The scopes around the closure that is running on this thread, outermost first.
    static THREAD_SCOPES: RefCell<Vec<LockScope>> = const { RefCell::new(Vec::new()) };
}

#[derive(Clone, Serialize, Deserialize)]
struct LockScope {
    cluster_id: ClusterId,
    /// Tells clusters with one ID apart.
    origin: Option<String>,
    /// The run that the key names; none if etcd could not hold the lock.
    holder: Option<String>,
    /// The run that the hosts name.
    host_holder: Option<String>,
    file: PathBuf,
}

/// Returns the environment variable through which the commands and programs of the running closure share the lock.
pub fn find_lock_variable() -> Option<(String, String)> {
    let scopes = THREAD_SCOPES.with_borrow(Vec::clone);
    if scopes.is_empty() {
        return None;
    }
    Some((LOCK_VARIABLE.to_owned(), serde_json::to_string(&scopes).ok()?))
}

fn run_in_scopes<T>(scopes: Vec<LockScope>, closure: impl FnOnce() -> T) -> T {
    let outer = THREAD_SCOPES.replace(scopes);
    let result = closure();
    THREAD_SCOPES.set(outer);
    result
}

/// Lists the scopes around a call, outermost first.
fn list_scopes(dirs: &CallerDirs) -> Vec<LockScope> {
    let mut scopes = THREAD_SCOPES.with_borrow(Vec::clone);
    if scopes.is_empty()
        && let Some(text) = dirs.variables.read(LOCK_VARIABLE)
    {
        scopes = serde_json::from_str(&text).unwrap_or_default();
    }

    // A program may outlive the closure that started it, and is then on its own.
    scopes.retain(|scope| scope.file.exists());
    scopes
}

/// Returns whether a call is inside the run with this ID.
pub(super) fn is_inside_run(ctx: &CallContext<'_>, run: &str) -> bool {
    let mut holders = list_scopes(ctx.caller_dirs()).into_iter().flat_map(|scope| [scope.holder, scope.host_holder]);
    holders.any(|holder| holder.as_deref() == Some(run))
}

/// Excludes other restores on this host, unless the run around the call does that already.
pub fn lock_for_restore(ctx: &CallContext<'_>) -> Result<Option<LocalLock>> {
    if list_scopes(ctx.caller_dirs()).iter().any(|scope| scope.holder.is_none()) {
        return Ok(None);
    }
    LocalLock::for_restore(&ctx.caller_dirs().state).map(Some)
}

/// Waits until no other change of the same closure is running. The call keeps its turn until it ends.
pub async fn take_turn(ctx: &CallContext<'_>) -> Result<()> {
    if ctx.turn.get().is_some() {
        return Ok(());
    }
    let Some(scope) = list_scopes(ctx.caller_dirs()).pop() else { return Ok(()) };
    let opened = OpenOptions::new().append(true).open(&scope.file);
    let file = opened.map_err(|source| FileWriteError::from_io("open", &scope.file, source))?;

    // The other changes have time limits of their own.
    let check = async || match file.try_lock() {
        Ok(()) => Ok(WaitStatus::Ready(())),
        Err(TryLockError::WouldBlock) => Ok(WaitStatus::NotYet("another change shares the lock".to_owned())),
        Err(TryLockError::Error(source)) => Err(Error::from(FileWriteError::from_io("lock", &scope.file, source))),
    };
    poll_until(ctx, "the change has its turn", Duration::MAX, check).await.map_err(Error::mark_not_sent)?;

    ctx.turn.get_or_init(|| LockedFile(file));
    Ok(())
}

/// Fails if the lock around a call is lost, for a change that does not observe the cluster itself.
pub async fn check_outer_lock(ctx: &CallContext<'_>) -> Result<()> {
    if list_scopes(ctx.caller_dirs()).is_empty() {
        return Ok(());
    }
    take_turn(ctx).await?;

    // The work on a host must go on while all members are stopped.
    let Ok(view) = ctx.run_cancellable(observe_members(ctx, ObserveDepth::Reads)).await else { return Ok(()) };
    RunLock::join(ctx, view.cluster_id).await?.check_held(ctx, &view).await
}

/// What a run holds of the change lock: its own, a share of that of the run around it, or nothing.
pub struct RunLock {
    cluster_id: ClusterId,
    in_cluster: Option<ChangeLock>,
    on_this_host: Option<LocalLock>,
    /// The run that the key names.
    holder: Option<String>,
    /// Those of other runs, and then its own.
    scopes: Vec<LockScope>,
    own_file: Option<PathBuf>,
    pub(super) is_shared: bool,
    /// True if the lock is shared, but another change has its hosts.
    has_lost_hosts: bool,
}

impl RunLock {
    /// Shares the lock of the run around the call, if there is one on this cluster.
    pub async fn join(ctx: &CallContext<'_>, cluster_id: ClusterId) -> Result<Self> {
        take_turn(ctx).await?;

        let scopes = list_scopes(ctx.caller_dirs());
        let dirs = ctx.caller_dirs();
        let is_twin =
            |scope: &LockScope| TwinOrigins::read(&dirs.state).differ(scope.origin.as_deref(), dirs.origin.as_deref());
        let outer = scopes.iter().rfind(|scope| scope.cluster_id == cluster_id && !is_twin(scope));
        let is_shared = outer.is_some();
        let holder = outer.and_then(|scope| scope.holder.clone());
        Ok(RunLock {
            cluster_id,
            in_cluster: None,
            on_this_host: None,
            holder,
            scopes,
            own_file: None,
            is_shared,
            has_lost_hosts: false,
        })
    }

    /// Acquires the lock on the hosts, and then in the cluster, unless it is shared. Where etcd cannot hold it, this
    /// host does too.
    pub async fn acquire(
        &mut self,
        ctx: &CallContext<'_>,
        view: &ClusterView,
        request: &LockRequest<'_>,
    ) -> Result<()> {
        self.acquire_on_hosts(ctx, view, request).await?;
        if self.is_shared {
            return Ok(());
        }

        let mut obstacle = find_lock_obstacle(view);
        if obstacle.is_none() {
            let acquired = ChangeLock::acquire(ctx, view, request).await.map_err(Error::mark_not_sent)?;
            let lock = self.in_cluster.insert(acquired);
            if lock.is_held() {
                self.holder = Some(request.run.to_owned());
                return Ok(());
            }
            obstacle = lock.rejection.as_ref().map(|error| format!("etcd has rejected the lock ({error})"));
        }

        match LocalLock::for_change(&ctx.caller_dirs().state, self.cluster_id) {
            Ok(lock) => self.on_this_host = Some(lock),
            Err(_) if request.ignores_holder => {}
            Err(error) => return Err(error),
        }
        if let Some(obstacle) = obstacle {
            warn_of_unlocked_hosts(ctx, view, &obstacle);
        }
        Ok(())
    }

    /// Acquires the lock on the hosts of a cluster that the run replaces, and in that cluster if it can hold it. The
    /// run has locked this host already.
    pub(super) async fn acquire_for_restore(
        &mut self,
        ctx: &CallContext<'_>,
        view: &ClusterView,
        request: &LockRequest<'_>,
        may_write: bool,
    ) -> Result<()> {
        self.acquire_on_hosts(ctx, view, request).await?;
        if !self.is_shared && find_lock_obstacle(view).is_none() {
            let acquired = ChangeLock::acquire_for_restore(ctx, view, request, may_write).await;
            self.in_cluster = Some(acquired.map_err(Error::mark_not_sent)?);
        }

        warn_of_unlocked_hosts(ctx, view, "etcd cannot hold the lock while the cluster is replaced");
        Ok(())
    }

    pub(super) async fn acquire_on_hosts(
        &mut self,
        ctx: &CallContext<'_>,
        view: &ClusterView,
        request: &LockRequest<'_>,
    ) -> Result<()> {
        if self.is_shared {
            // The steps decide, because a member that the closure has stopped may still be started.
            let other = Box::pin(try_lock_hosts(ctx, view, request)).await.map_err(Error::mark_not_sent)?;
            self.has_lost_hosts = other.is_some();
            return Ok(());
        }

        let is_writable = find_lock_obstacle(view).is_none();
        Box::pin(lock_hosts(ctx, view, request, is_writable)).await.map_err(Error::mark_not_sent)
    }

    /// Stops renewing the lock of a cluster that can no longer be asked to release it.
    pub(super) fn let_expire(&mut self) {
        self.in_cluster = None;
    }

    /// Creates the scope for the closures of the run with this ID.
    pub fn open_scope(&mut self, ctx: &CallContext<'_>, run: &str) -> Result<()> {
        let directory = ctx.caller_dirs().state.join(SCOPE_DIR);
        let file = directory.join(run);
        let created =
            DirBuilder::new().recursive(true).mode(0o700).create(&directory).and_then(|()| File::create(&file));
        created.map_err(|source| FileWriteError::from_io("create", &file, source))?;

        self.own_file = Some(file.clone());
        let holder = self.holder.clone();
        let host_holder = find_own_run(ctx);
        let origin = ctx.caller_dirs().origin.clone();
        self.scopes.push(LockScope { cluster_id: self.cluster_id, origin, holder, host_holder, file });
        Ok(())
    }

    /// Runs a closure of the caller inside the scope.
    pub fn share<T>(&self, closure: impl FnOnce() -> T) -> T {
        run_in_scopes(self.scopes.clone(), closure)
    }

    /// Returns whether it may have waited for another change, which may have changed the membership.
    pub(crate) fn has_asked_cluster(&self) -> bool {
        self.in_cluster.is_some()
    }

    pub(super) fn excludes_others(&self) -> bool {
        self.in_cluster.is_some() || self.on_this_host.is_some() || self.is_shared
    }

    /// Fails if another change has taken one of the hosts, as it can while this host is suspended or cut off.
    pub(super) async fn check_hosts_held(&self, ctx: &CallContext<'_>) -> Result<()> {
        let is_lost = match HostLocks::find(ctx) {
            Some(locks) => ctx.run_cancellable(async { Ok(locks.is_lost().await) }).await?,
            None => self.has_lost_hosts,
        };
        if is_lost { Err(ChangeLockLost.into()) } else { Ok(()) }
    }

    /// Also fails if the cluster shows that the key is lost. Without a quorum, no other run can get it either.
    pub async fn check_held(&self, ctx: &CallContext<'_>, view: &ClusterView) -> Result<()> {
        self.check_hosts_held(ctx).await?;
        if let Some(holder) = &self.holder
            && view.accepts_writes()
            && view.cluster_id == self.cluster_id
            && is_lock_lost(ctx, view, holder).await
        {
            return Err(ChangeLockLost.into());
        }
        Ok(())
    }

    fn cluster_files(&self) -> impl Iterator<Item = &PathBuf> {
        self.scopes.iter().filter(|scope| scope.cluster_id == self.cluster_id).map(|scope| &scope.file)
    }

    /// Tells the runs around this one that a member is about to be stopped.
    pub(super) fn record_stop(&self, name: &str) -> Result<()> {
        let line = format!("{name}\n");
        for path in self.cluster_files() {
            let written =
                OpenOptions::new().append(true).open(path).and_then(|mut file| file.write_all(line.as_bytes()));
            written.map_err(|source| FileWriteError::from_io("write to", path, source))?;
        }
        Ok(())
    }

    /// Reads the members that were stopped under the lock. They may be running again.
    pub fn read_stops(&self) -> BTreeSet<String> {
        let Some(outermost) = self.cluster_files().next() else { return BTreeSet::new() };
        let text = std::fs::read_to_string(outermost).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    pub async fn release(&mut self) {
        if let Some(file) = self.own_file.take() {
            // A file that remains is harmless: a process that still uses it finds the lock lost.
            let _ = std::fs::remove_file(file);
        }

        self.on_this_host = None;
        if let Some(lock) = self.in_cluster.take() {
            lock.release().await;
        }
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the change lock is lost: it has expired, its key was deleted, or its holder has ended")]
#[info(code = "lock_lost")]
#[help("another change may have run meanwhile; check `health` before you run the remaining steps")]
struct ChangeLockLost;
