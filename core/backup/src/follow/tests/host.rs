//! A simulated host: its state directory, its clock, and its requests to a location, which can be refused or held up.

use std::sync::atomic::{AtomicI64, Ordering};

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_client::location::RequestHook;
use etcdsh_observe::call::context::CancelToken;
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::watch::Sender;

use super::cluster::SharedSite;
use crate::directory::BackupJob;
use crate::follow::settings::FollowSettings;
use crate::identity::{HistoryFinder, LiveHistory};
use crate::log::ChangeLog;
use crate::log::sealed::ChainId;
use crate::metadata::{BackupFile, BackupMetadata};
use crate::prelude::*;
use crate::target::{BackupTarget, CheckedSnapshot};

/// The time at which each sequence begins, a whole hour.
const START: i64 = 490_000 * HOUR;

/// The clock of all hosts, and a record of what has happened.
#[derive(Default)]
pub(super) struct ModelJournal {
    elapsed: AtomicI64,
    lines: Mutex<Vec<String>>,
}

impl ModelJournal {
    pub(super) fn now(&self) -> UtcTimestamp {
        UtcTimestamp(START + self.elapsed.load(Ordering::Relaxed))
    }

    pub(super) fn advance(&self, time: i64) {
        self.elapsed.fetch_add(time, Ordering::Relaxed);
    }

    pub(super) fn add_line(&self, line: impl std::fmt::Display) {
        self.lines.lock().push(format!("{:>9} {line}", format_time(self.now())));
    }

    pub(super) fn to_text(&self) -> String {
        self.lines.lock().join("\n")
    }
}

/// Formats a time as the seconds since the start.
pub(super) fn format_time(time: UtcTimestamp) -> String {
    format!("{}.{:03}", (time.0 - START) / SECOND, time.0 % SECOND / MILLISECOND)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FaultKind {
    /// This number of requests fail.
    Refuse(usize),
    /// The request arrives late, and the watch goes on meanwhile.
    Hang,
    /// The request arrives late, and the watch stops too.
    Freeze,
    Kill,
}

/// A fault that strikes after some more requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RequestFault {
    pub(super) kind: FaultKind,
    pub(super) skipped: usize,
    pub(super) counts_reads: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TaskState {
    Running,
    /// It waits for its next turn.
    Resting,
    Struck(FaultKind),
}

pub(super) struct RequestGate {
    pub(super) state: Sender<TaskState>,
    fault: Mutex<Option<RequestFault>>,
}

impl RequestGate {
    pub(super) fn set_fault(&self, fault: Option<RequestFault>) {
        *self.fault.lock() = fault;
    }

    /// Counts a request, and returns the fault that strikes it.
    fn take_fault(&self, request: &str) -> Option<FaultKind> {
        let mut planned = self.fault.lock();
        let fault = planned.filter(|fault| fault.counts_reads || matches!(request, "write" | "delete"))?;
        *planned = match fault {
            RequestFault { skipped: 1.., .. } => Some(RequestFault { skipped: fault.skipped - 1, ..fault }),
            RequestFault { kind: FaultKind::Refuse(count @ 2..), .. } => {
                Some(RequestFault { kind: FaultKind::Refuse(count - 1), ..fault })
            }
            _ => None,
        };
        (fault.skipped == 0).then_some(fault.kind)
    }

    async fn pass_request(self: Arc<Self>, request: &str) -> Result<()> {
        match self.take_fault(request) {
            Some(FaultKind::Refuse(_)) => return Err(RequestRefused.into()),
            Some(kind) => drop(self.state.send_replace(TaskState::Struck(kind))),
            None => {}
        }
        self.wait_for_turn().await;
        Ok(())
    }

    async fn wait_for_turn(&self) {
        self.state.subscribe().wait_for(|state| *state == TaskState::Running).await.unwrap();
    }

    /// Ends the turn of a process, and waits for its next one.
    pub(super) async fn rest(&self) {
        self.state.send_replace(TaskState::Resting);
        self.wait_for_turn().await;
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the request is refused")]
#[info(code = "store_denied")]
struct RequestRefused;

pub(super) struct ModelHost {
    pub(super) dirs: CallerDirs,
    pub(super) gate: Arc<RequestGate>,
    pub(super) journal: Arc<ModelJournal>,
    pub(super) repository: BackupRepository,
}

impl ModelHost {
    /// Creates a host with its home directory beside the location.
    pub(super) fn new(location: &Path, name: &str, journal: &Arc<ModelJournal>) -> Self {
        let home = location.with_file_name(name);
        let identity = location.with_file_name("identity");
        std::fs::create_dir_all(&home).unwrap();
        let dirs = CallerDirs::from_env(home, |_| None)
            .with_variables(move |name| (name == "ETCDSH_IDENTITY").then(|| identity.display().to_string()));
        let gate = Arc::new(RequestGate { state: Sender::new(TaskState::Running), fault: Mutex::default() });
        let for_hook = Arc::clone(&gate);
        let for_clock = Arc::clone(journal);
        let hook: RequestHook = Arc::new(move |request, _| Arc::clone(&for_hook).pass_request(request).boxed());
        let repository = BackupRepository {
            location: BackupLocation::parse(location),
            files: Location::open(location, None, &dirs).unwrap().with_request_hook(hook),
            clock: Arc::new(move || for_clock.now()),
        };
        ModelHost { dirs, gate, journal: Arc::clone(journal), repository }
    }

    pub(super) fn build_context(&self) -> CallContext<'_> {
        CallContext::without_cluster(&self.dirs, &|_| {}, &CancelToken::new())
    }

    /// Saves a snapshot of a site: the base snapshot of a chain, or else an ordinary one. The name of its member is
    /// that of the site.
    pub(super) async fn save_snapshot<'t>(
        &'t self,
        site: &SharedSite,
        settings: &'t FollowSettings,
        chain: Option<ChainId>,
    ) -> Result<(BackupTarget<'t>, BackupFile, CheckedSnapshot)> {
        let ctx = self.build_context();
        let live = site.connect();
        let catalog = self.repository.read_catalog().await?;
        let cluster_id = live.cluster_id();
        let path = self.dirs.cwd.join("snapshot.db");
        let now = self.journal.now();
        if cluster_id != site.lock().cluster_id || chain.is_some_and(|id| id.cluster_id != cluster_id) {
            return Err(RequestRefused.into());
        }
        settings.check_plaintext(&catalog, cluster_id)?;
        let has_chain = |log: &&ChangeLog| chain.is_some_and(|id| log.manifest.find_chain(id.chain).is_some());
        let recorded = catalog.logs.logs.iter().find(has_chain).map(|log| log.manifest.history_id);
        let job = if chain.is_some() { BackupJob::ChangeLog } else { BackupJob::Snapshot };
        let target = BackupTarget::open(&ctx, &self.repository, cluster_id, &settings.recipients, job)?
            .with_compression(settings.compress);
        std::fs::write(&path, site.lock().build_snapshot()).unwrap();
        let member = site.lock().index.to_string();
        let planned = BackupMetadata::for_planned_backup(cluster_id, chrono::DateTime::from_timestamp_nanos(now.0));
        let origin = BackupMetadata { member, started: Some(now), is_base: chain.is_some(), ..planned };
        let finder = HistoryFinder { catalog: &catalog, live: &live, recorded };
        let snapshot = CheckedSnapshot::check(&ctx, &path, None, origin, &finder).await?;
        let backup = target.add_snapshot(&ctx, &snapshot).await?;
        let name = backup.path.file_name().unwrap().display();
        let revision = backup.metadata.revision;
        self.journal.add_line(format!("  saved {name} at revision {revision} in history {}", backup.history_id()));
        Ok((target, backup, snapshot))
    }
}
