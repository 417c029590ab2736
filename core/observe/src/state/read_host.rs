//! Reads the process, the log and the disk of a host whose member does not serve.

use std::path::Path;
use std::time::{Duration, Instant};

use etcdsh_base::codes;
use etcdsh_base::error::Result;
use etcdsh_base::units::{ElapsedTime, UtcTimestamp};
use etcdsh_client::profile::DefaultLimit;
use etcdsh_host::{
    CopiedPart, DataOwner, DiskCopy, DiskSummary, HostProcessState, MemberAddresses, MemberDriver, RecentLog,
    StartObstacle, SupervisorReport,
};
use futures_util::future::{join, join3};

use super::data_copy::DataCopy;
use super::evidence::{MemberEvidence, ProcessFact};
use super::gather::{EvidenceDepth, find_owner, probe_peer};
use super::locked_out::read_live_disk;
use super::read_copy::read_copy;
use super::read_start::StartReader;
use crate::call::context::CallContext;
use crate::hosts::find_driver;
use crate::local_history::runs::is_requested_stop;
use crate::view::{HostObservation, MemberView};

/// A member in a crash loop writes its database at each start.
const DISK_RETRIES: usize = 4;
/// The time for further attempts, once a member is known to be in such a loop.
const BUSY_DISK_TIME: Duration = Duration::from_secs(3);

/// The most bytes of a member's files that a quick look reads.
const QUICK_SIZE: u64 = 256 << 20;
/// The time after which a quick look stops reading them, so that it has time left for their summary.
pub(super) const QUICK_COPY_TIME: DefaultLimit = DefaultLimit::from_secs(10);

const COPIES_NEED_SPACE: &str = "the state directory of this host needs space for the database and the WAL of each member that does not \
                                 serve, because they are copied there for the checks";

/// The facts of a host that only some faults have.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct HostDetails {
    /// Set if a quick look could not read the whole disk.
    pub summary: Option<DiskSummary>,
    /// What keeps it from starting, or from being reached, whatever its data are.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub obstacles: Vec<StartObstacle>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub addresses: Option<MemberAddresses>,
    /// True if its log shows that it has been a part of a quorum.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_served: bool,
    /// Why a start before this call has failed, if only another start can show whether that was repaired.
    pub earlier_failure: Option<String>,
    /// The cause of that failure, unless it is shown to be gone.
    #[serde(skip)]
    pub earlier_cause: Option<etcdsh_host::ExitCause>,
    /// True if it responds, and follows another leader than the cluster has. Its disk was not read.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_other_leader: bool,
    /// True if it may be serving, but the cluster rejects the login. Its database was not checked.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_locked: bool,
    /// True if only a real change may reach its disk.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_disk_skipped: bool,
    /// The setting with its peer URLs, and where that is. A quick look does not read it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer_url_setting: Option<String>,
    /// The peer URLs for the member that replaces it, if not the listed ones. They are read beside a quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub join_urls: Option<Vec<String>>,
    /// All its settings with addresses, which are read with that one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub address_settings: Vec<etcdsh_host::AddressSetting>,
    /// A disk of it that is not mounted. Not read if it may be serving.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unmounted: Option<etcdsh_host::UnmountedDisk>,
    pub supervisor: SupervisorReport,
    /// True if its processes fail one after another.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_restarting: bool,
    /// True if they write its files too often for a copy. A quick look makes do with a summary.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_disk_busy: bool,
    /// True if `member stop` has ended its last process.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_stopped_on_request: bool,
    /// True if its process has not read its data yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_loading: bool,
    /// The remedy for the error about its peers in the log of its process.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer_remedy: Option<String>,
}

/// Reads the process, the log and the disk of a host whose member does not serve.
///
/// # Errors
/// This host cannot store the copy of the disk, which says nothing about the member. A quick look goes on without it.
pub(super) async fn read_host(
    ctx: &CallContext<'_>,
    host: &HostObservation,
    member: Option<&MemberView>,
    depth: EvidenceDepth,
    directory: &Path,
) -> Result<(MemberEvidence, DiskCopy)> {
    let mut known = MemberEvidence {
        has_host: true,
        owner: find_owner(host),
        ..MemberEvidence::without_host(host.view.name.clone(), member)
    };
    known.peer_urls =
        member.map(|listed| listed.member.peer_urls.clone()).or(host.peer_urls.clone()).unwrap_or_default();

    let driver = match find_driver(ctx, &host.view.name) {
        Ok(Some(driver)) if host.view.process != HostProcessState::Unknown => driver,
        _ => {
            let why = if let DataOwner::Unknown(why) = &host.view.data {
                why.as_str()
            } else {
                "its process state is unknown"
            };
            return Ok((MemberEvidence { disk: Err(why.to_owned()), ..known }, DiskCopy::default()));
        }
    };

    let read = read_disk_at_depth(ctx, &driver, depth, directory);
    let read_settings = async {
        let files = driver.read_setting_files(ctx).await.ok()?;
        Some((driver.read_addresses(ctx, &files).await, files))
    };
    let (log, mut disk, settings) =
        join3(Box::pin(add_process(ctx, &driver, host, &mut known)), Box::pin(read), Box::pin(read_settings)).await;
    let (addresses, settings) = settings.unzip();
    known.details.addresses = addresses.flatten();

    let retries = Instant::now();
    while known.details.keeps_restarting && matches!(&disk, Some(Err(error)) if error.code() == codes::DISK_CHANGED) {
        if retries.elapsed() > BUSY_DISK_TIME {
            known.details.is_disk_busy = depth != EvidenceDepth::Quick;
            break;
        }
        disk = Box::pin(read_disk_at_depth(ctx, &driver, depth, directory)).await;
    }

    let mut files = DiskCopy::default();
    match disk {
        Some(Ok((copy, copied))) => {
            known.disk = Ok(copy);
            files = copied;
        }
        Some(Err(error))
            if depth != EvidenceDepth::Quick && [codes::DISK_FULL, codes::FILE_FAILED].contains(&error.code()) =>
        {
            return Err(error.with_help(COPIES_NEED_SPACE));
        }
        Some(Err(error)) => known.disk = Err(error.to_single_line()),
        None => known.disk = Err("reading its files takes too long for a check".to_owned()),
    }

    known.details.is_locked = files.live_size.is_some();
    known.details.is_disk_skipped = known.disk.is_err() && !ctx.hosts.may_create() && driver.is_disk_skipped(ctx).await;
    if depth != EvidenceDepth::Quick {
        let settings = Box::pin(driver.read_address_settings(ctx)).await;
        let peer_urls = settings.iter().find(|setting| setting.is_peer_urls());
        known.details.peer_url_setting = peer_urls.map(|found| format!("{} in {}", found.spell_name(), found.place));
        known.details.address_settings = settings;
    }
    if known.disk.is_err() && depth == EvidenceDepth::Quick {
        known.details.summary = driver.read_disk_summary(ctx).await.ok();
    }
    if !known.details.is_locked {
        known.details.unmounted = driver.find_unmounted_disk(ctx).await.unwrap_or_default();
    }

    let start = StartReader { ctx, driver: &driver, depth, settings: settings.as_ref() };
    start.add_obstacles(&mut known).await;
    known.details.has_served = log.as_ref().is_some_and(RecentLog::has_served);
    match (log, known.process) {
        (Some(log), ProcessFact::Stopped | ProcessFact::Restarting) => {
            start.add_exit(&log, &mut known, &files).await;
            known.details.is_stopped_on_request = is_stopped_on_request(ctx, &log, &known);
        }
        (Some(log), ProcessFact::Running) => add_progress(&log, &mut known.details, depth),
        _ => {}
    }

    let copy_lacks_wal = known.copy().is_some() && files.wal.is_none();
    let lacks_wal = copy_lacks_wal || known.details.summary.as_ref().is_some_and(|summary| !summary.has_wal);
    if lacks_wal && !matches!(driver.configured_name(ctx).await, Ok(Some(_))) {
        known.may_have_wal_elsewhere = driver.lacks_default_wal_dir(ctx).await.unwrap_or(true);
    }
    if known.may_run() && known.disk.is_ok() && files.database.is_none() {
        known.has_deleted_database = driver.has_deleted_database(ctx).await;
    }
    Ok((known, files))
}

/// Without a log, nothing shows that the member has not run since the stop in a journal.
fn is_stopped_on_request(ctx: &CallContext<'_>, log: &RecentLog, known: &MemberEvidence) -> bool {
    let Some(owner) = known.owner else { return false };
    let Some(log_end) = log.find_clean_stop() else { return false };
    !known.may_run() && is_requested_stop(&ctx.caller_dirs().state, owner.cluster, owner.member, log_end)
}

/// Adds the state of the process and of its supervisor, and returns the log from after that. A member that keeps
/// restarting gets the same facts whether or not it has a process at this moment.
async fn add_process(
    ctx: &CallContext<'_>,
    driver: &MemberDriver,
    host: &HostObservation,
    known: &mut MemberEvidence,
) -> Option<RecentLog> {
    let read_runs = async {
        let supervisor = driver.read_supervisor(ctx).await.unwrap_or_default();
        let has_ended =
            host.view.process == HostProcessState::Running && driver.watch_for_restart(ctx, &supervisor).await;
        (supervisor, has_ended)
    };
    let ((process, port), (supervisor, has_ended)) =
        join(read_process(ctx, driver, host, &known.peer_urls), read_runs).await;
    let log = driver.read_recent_log(ctx).await.ok();

    let was_seen_ending = has_ended && process == ProcessFact::Running;
    let is_restarting = was_seen_ending || process == ProcessFact::Restarting;
    (known.process, known.peer_port) = if is_restarting { (ProcessFact::Restarting, None) } else { (process, port) };

    let has_failed_again = was_seen_ending || log.as_ref().is_some_and(RecentLog::has_repeated_failure);
    known.details.keeps_restarting = is_restarting && has_failed_again && !supervisor.is_down();
    known.details.supervisor = supervisor;
    log
}

/// Adds what the log of a running member says about why it does not serve.
fn add_progress(log: &RecentLog, details: &mut HostDetails, depth: EvidenceDepth) {
    details.is_loading = log.is_loading();

    let Some(error) = log.find_peer_error(&[]) else { return };
    let Some(remedy) = error.remedy() else { return };
    // A check quotes the error in the row of the member.
    details.peer_remedy = Some(if depth == EvidenceDepth::Quick {
        remedy.to_owned()
    } else {
        format!("{}; {remedy}", error.describe(Some(UtcTimestamp::now())))
    });
}

/// Reads a disk. A quick look has limits for the size and the time, and returns none after that time.
async fn read_disk_at_depth(
    ctx: &CallContext<'_>,
    driver: &MemberDriver,
    depth: EvidenceDepth,
    directory: &Path,
) -> Option<Result<(Option<DataCopy>, DiskCopy)>> {
    if depth == EvidenceDepth::LockedOut && matches!(driver.process_id(ctx).await, Ok(Some(_))) {
        return Some(read_live_disk(ctx, driver, directory).await);
    }
    if depth != EvidenceDepth::Quick {
        return Some(read_disk(ctx, driver, u64::MAX, directory).await);
    }

    let limit = ctx.limits().at_least(QUICK_COPY_TIME);
    let read = tokio::time::timeout(limit, read_disk(ctx, driver, QUICK_SIZE, directory)).await;
    if read.is_err() {
        let name = driver.member_name();
        ctx.warn(format!("verifying the data of {name} timed out after {}", ElapsedTime::from(limit)));
    }
    read.ok()
}

/// Copies at most `limit` bytes of a member's files into a directory, and reads them.
///
/// # Errors
/// The files cannot be read, are too large, or keep changing.
pub async fn read_disk(
    ctx: &CallContext<'_>,
    driver: &MemberDriver,
    limit: u64,
    directory: &Path,
) -> Result<(Option<DataCopy>, DiskCopy)> {
    let mut retries = 0;
    let files = loop {
        match driver.copy_disk(ctx, CopiedPart::All(limit), directory).await {
            Err(error) if error.code() == codes::DISK_CHANGED && retries < DISK_RETRIES => retries += 1,
            files => break files?,
        }
    };
    Ok((read_copy(ctx, &files).await?, files))
}

/// Tells a frozen process from one that waits. Both accept connections at their client ports, and do not respond there.
async fn read_process(
    ctx: &CallContext<'_>,
    driver: &MemberDriver,
    host: &HostObservation,
    peer_urls: &[String],
) -> (ProcessFact, Option<Result<(), String>>) {
    if host.view.process == HostProcessState::Stopped {
        return (ProcessFact::Stopped, None);
    }
    let pid = match driver.process_id(ctx).await {
        Ok(Some(pid)) => pid,
        Ok(None) => return (ProcessFact::Restarting, None),
        Err(_) => return (ProcessFact::Unknown, None),
    };

    let before = driver.read_activity(ctx, &pid).await;
    if before.as_ref().is_some_and(|activity| activity.is_suspended()) {
        return (ProcessFact::Frozen, None);
    }

    let start = Instant::now();
    let port = probe_peer(ctx, peer_urls).await;
    let is_silent = matches!(port, Some(Err(_))) && start.elapsed() >= Duration::from_secs(1);
    let process = match (before, driver.read_activity(ctx, &pid).await) {
        (Some(_), None) => ProcessFact::Restarting,
        (Some(before), Some(after)) if is_silent && !after.has_run_since(&before) => ProcessFact::Frozen,
        _ => ProcessFact::Running,
    };
    (process, port)
}
