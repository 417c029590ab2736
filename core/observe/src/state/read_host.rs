//! Reads the process, the log and the disk of a host whose member does not serve.

use std::path::Path;
use std::time::{Duration, Instant};

use etcdsh_base::codes;
use etcdsh_base::error::Result;
use etcdsh_host::{CopiedPart, DataOwner, DiskCopy, ExitCause, HostProcessState, MemberDriver};
use etcdsh_storage::restore::WAL_SIZE;
use futures_util::future::join;

use super::data_copy::DataCopy;
use super::evidence::{MemberEvidence, ProcessFact};
use super::gather::{EvidenceDepth, find_owner, probe_peer};
use super::read_copy::read_copy;
use crate::call::context::CallContext;
use crate::hosts::find_driver;
use crate::view::{HostObservation, MemberView};

/// The free space that a member needs to start: etcd allocates its next WAL file in advance.
pub const START_SPACE: u64 = 2 * WAL_SIZE;

/// A member in a crash loop writes its database at each start.
const DISK_RETRIES: usize = 4;

/// The most bytes of a member's files that a quick look reads.
const QUICK_SIZE: u64 = 256 << 20;

const COPIES_NEED_SPACE: &str = "the state directory of this host needs space for the database and the WAL of each member that does not \
                                 serve, because they are copied there for the checks";

/// Reads the process, the log and the disk of a host whose member does not serve.
///
/// # Errors
/// This host cannot store the copy of the disk, which says nothing about the member. A quick look goes on without it.
pub(super) async fn read_host(
    ctx: &CallContext<'_>,
    host: &HostObservation,
    member: Option<&MemberView>,
    (depth, directory): (EvidenceDepth, &Path),
) -> Result<(MemberEvidence, DiskCopy)> {
    let limit = if depth == EvidenceDepth::Quick { QUICK_SIZE } else { u64::MAX };
    let mut known = MemberEvidence {
        has_host: true,
        owner: find_owner(host),
        ..MemberEvidence::without_host(host.view.name.clone(), member)
    };
    known.peer_urls = member.map(|it| it.member.peer_urls.clone()).or(host.peer_urls.clone()).unwrap_or_default();
    let driver =
        find_driver(ctx, &host.view.name).ok().flatten().filter(|_| host.view.process != HostProcessState::Unknown);
    let Some(driver) = driver else {
        let why =
            if let DataOwner::Unknown(why) = &host.view.data { why.as_str() } else { "its process state is unknown" };
        return Ok((MemberEvidence { disk: Err(why.to_owned()), ..known }, DiskCopy::default()));
    };
    let (process, disk) =
        join(read_process(ctx, &driver, host, &known.peer_urls), read_disk(ctx, &driver, limit, directory)).await;
    (known.process, known.peer_port) = process;
    if matches!(known.process, ProcessFact::Stopped | ProcessFact::Restarting) {
        known.exit = driver.read_exit_cause(ctx).await;
        // The log still says so after space was freed.
        if matches!(known.exit, Some((ExitCause::DiskFull, _)))
            && driver.check_free_space(ctx, 0, START_SPACE).await.is_ok()
        {
            known.exit = None;
        }
    }
    if disk.as_ref().is_ok_and(|(copy, files)| copy.is_some() && files.wal.is_none())
        && host.view.configured_name.is_none()
    {
        known.may_have_wal_elsewhere = driver.lacks_default_wal_dir(ctx).await.unwrap_or(true);
    }
    if known.may_run() && disk.as_ref().is_ok_and(|(_, files)| files.database.is_none()) {
        known.has_deleted_database = driver.check_database_not_deleted(ctx).await.is_err();
    }
    match disk {
        Ok((copy, files)) => Ok((MemberEvidence { disk: Ok(copy), ..known }, files)),
        Err(error)
            if depth == EvidenceDepth::Full && [codes::DISK_FULL, codes::FILE_FAILED].contains(&error.code()) =>
        {
            Err(error.with_help(COPIES_NEED_SPACE))
        }
        Err(error) => Ok((MemberEvidence { disk: Err(error.to_single_line()), ..known }, DiskCopy::default())),
    }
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
    let mut retries = 0..DISK_RETRIES;
    let files = loop {
        match driver.copy_disk(ctx, CopiedPart::All(limit), directory).await {
            Err(error) if error.code() == codes::DISK_CHANGED && retries.next().is_some() => {}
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
    let (start, port) = (Instant::now(), probe_peer(ctx, peer_urls).await);
    let is_silent = matches!(port, Some(Err(_))) && start.elapsed() >= Duration::from_secs(1);
    let process = match (before, driver.read_activity(ctx, &pid).await) {
        (Some(_), None) => ProcessFact::Restarting,
        (Some(before), Some(after)) if is_silent && !after.has_run_since(&before) => ProcessFact::Frozen,
        _ => ProcessFact::Running,
    };
    (process, port)
}
