//! The facts that `health`, `doctor` and `cluster upgrade-check` read on a member's host: its settings, its disks and
//! memory, its WAL, and why it is unhealthy. Nothing is changed there.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::codes;
use etcdsh_base::error::Result;
use etcdsh_base::event::OperationEvent;
use etcdsh_base::units::{ByteSize, UtcTimestamp};
use etcdsh_storage::format::wal::parse_name;
use itertools::Itertools;

use crate::data::dirs::MemberDirs;
use crate::logs::errors::LoggedError;
use crate::logs::last_run::is_about_others;
use crate::logs::signatures::{ExitCause, LogSignature, SignatureKind, find_signature};
use crate::machine::{HostMachine, io_error, split_path};
use crate::process::quote_log_line;
use crate::releases::SettingOrigin;
use crate::{HostError, MemberDriver, StartSetting, UnmountedDisk};

/// The number of bytes of a file that one command reads.
const PIECE: usize = 1024 * 1024;
/// The number of zero pieces that mark the end of a WAL file, which etcd preallocates. A single one may belong to a
/// value.
const TRAILING_ZERO_PIECES: usize = 2;
/// The most WAL files that are copied. Each has 64 MB.
const MAX_SEGMENTS: usize = 4;

/// Free space and memory of a host.
#[derive(Debug, Clone, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct MachineFacts {
    /// The disks of the data directory and the WAL directory.
    pub disks: Vec<DiskFacts>,
    pub memory: Option<i64>,
    /// The part of the memory that programs can still get.
    pub available_memory: Option<i64>,
    /// The part of the member's process that is in swap.
    pub in_swap: Option<i64>,
    /// The directories that replacements and restores have archived, with their sizes.
    pub old_data: Vec<(String, i64)>,
    /// True if its unit was edited, and systemd has not read it since.
    pub is_unit_changed: bool,
    /// True if its process has a database that was deleted.
    pub is_database_deleted: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unmounted: Option<UnmountedDisk>,
}

/// The disk of a directory.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct DiskFacts {
    pub mount: String,
    pub size: i64,
    /// The free part that etcd can use.
    pub available: i64,
}

/// What the log of an unhealthy member shows.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OutageKind {
    /// Its last start failed for a cause outside its data.
    FailedStart,
    /// Its data directory or its database was lost, or is outdated.
    LostData,
    RejectedCertificate,
    /// Its process has ended with this error, for a cause that no plan knows.
    Exit(String),
    /// It runs, and does not reach its peers, or only shows the signs of that.
    PeersMissing,
    /// No known cause, but only this error: the last one in the log, or that of reading the log.
    Unexplained(String),
}

impl OutageKind {
    fn of_error(error: LoggedError) -> Self {
        let kind = error.kind();
        let exit = error.signature.filter(|_| error.is_exit);
        match exit.and_then(|signature| signature.exit_cause) {
            Some(ExitCause::LostEntries(_) | ExitCause::OldDatabase) => Self::LostData,
            _ if exit.is_some_and(LogSignature::is_obstacle) => Self::FailedStart,
            _ if error.is_exit => Self::Exit(error.quote),
            _ if kind == Some(SignatureKind::PeerCertificate) => Self::RejectedCertificate,
            _ if kind.is_some_and(is_about_others) => Self::PeersMissing,
            _ => Self::Unexplained(error.quote),
        }
    }
}

impl MemberDriver {
    /// Returns the settings that the member was started with.
    pub async fn start_settings(&self, ctx: &CallerContext<'_>) -> Result<Vec<StartSetting>> {
        let name = self.member_name();
        let not_found = |what: String| HostError::NotFound { what, place: self.machine_name() };
        let Some(process) = self.find_process(ctx).await? else {
            return Err(not_found(format!("the process of {name}")).into());
        };

        let settings = process.settings;
        if let Some(file) = &settings.config_file {
            if settings.all.iter().all(|setting| setting.origin != SettingOrigin::File) {
                return Err(not_found(format!("a line such as `name: {name}` in {file}")).into());
            }
        } else if settings.hides_variables {
            return Err(not_found(format!("a readable process environment for {name}")).into());
        }
        Ok(settings.all)
    }

    /// Reads the free space and memory of the member's host.
    pub async fn read_machine_facts(&self, ctx: &CallerContext<'_>) -> Result<MachineFacts> {
        let dirs = self.resolve_dirs(ctx).await?;
        let machine = &dirs.machine;
        let wal = dirs.wal_dir();

        let disks = machine.run_query(ctx, &["df", "-kP", "--", &dirs.data, &wal]).await?.stdout_text();
        let memory = machine.run_query(ctx, &["cat", "--", "/proc/meminfo"]).await?.stdout_text();
        let status = match self.process_id(ctx).await? {
            Some(pid) => machine.run_query(ctx, &["cat", "--", &format!("/proc/{pid}/status")]).await?.stdout_text(),
            None => String::new(),
        };

        let old_data = if self.manages_dirs() { Vec::new() } else { list_archives(ctx, dirs).await? };

        Ok(MachineFacts {
            disks: parse_disks(&disks),
            memory: find_kilobytes(&memory, "MemTotal:"),
            available_memory: find_kilobytes(&memory, "MemAvailable:"),
            in_swap: find_kilobytes(&status, "VmSwap:"),
            old_data,
            is_unit_changed: self.check_unit_loaded(ctx).await.is_err_and(|error| error.code() == codes::UNIT_CHANGED),
            is_database_deleted: self.has_deleted_database(ctx).await,
            unmounted: self.find_unmounted_disk(ctx).await?,
        })
    }

    /// Explains why the member is unhealthy, with the decisive error in its log.
    pub async fn explain_outage(
        &self,
        ctx: &CallerContext<'_>,
        is_responding: bool,
    ) -> Result<Option<(OutageKind, String)>> {
        let (log, process) = tokio::join!(self.read_recent_log(ctx), self.find_process(ctx));
        // A member that responds has got beyond the failures of earlier starts.
        let uptime = if is_responding { Some(Duration::MAX) } else { process.ok().flatten().map(|found| found.age) };
        let Some(error) = log?.find_current_error(uptime) else { return Ok(None) };

        let described = error.describe(Some(UtcTimestamp::now()));
        let mut explanation = format!("last error in the member's log: {described}");
        // The remedy for a member's data comes from the plan for the cluster, and so does that for its peers.
        if let Some(signature) = error.signature.filter(|found| found.kind == SignatureKind::Exit) {
            explanation = format!("{explanation}; {}", signature.remedy);
        }
        Ok(Some((OutageKind::of_error(error), explanation)))
    }

    /// Copies the files that the member reads at its start besides the database: the newest `.snap` file to `snap`, and
    /// the WAL from there on to `wal`.
    pub async fn copy_wal(&self, ctx: &CallerContext<'_>, into: &Path) -> Result<()> {
        let dirs = self.resolve_dirs(ctx).await?;
        let machine = &dirs.machine;
        let wal = dirs.wal_dir();
        let snap = format!("{}/member/snap", dirs.data);

        let newest = list_numbered_files(ctx, machine, &snap, ".snap").await?.pop();
        let index = newest.as_ref().map_or(0, |((_, index), _)| *index);
        let segments = list_segments_after(ctx, machine, &wal, index).await?;
        if segments.is_empty() {
            return Err(HostError::NotFound { what: format!("the WAL in {wal}"), place: machine.machine_name() }.into());
        }
        if segments.len() > MAX_SEGMENTS {
            let place = machine.machine_name();
            let files = segments.len();
            return Err(HostError::WalTooLarge { wal, place, files, most: MAX_SEGMENTS }.into());
        }

        let snapshot = newest.iter().map(|(_, name)| (format!("{snap}/{name}"), into.join("snap"), name));
        let log = segments.iter().map(|name| (format!("{wal}/{name}"), into.join("wal"), name));
        for (from, directory, name) in snapshot.chain(log) {
            std::fs::create_dir_all(&directory).map_err(io_error(&["mkdir"]))?;
            self.copy_file(ctx, &from, &directory.join(name)).await?;
        }
        Ok(())
    }

    /// Copies a file up to its trailing zeros.
    async fn copy_file(&self, ctx: &CallerContext<'_>, from: &str, to: &Path) -> Result<()> {
        let mut file = std::fs::File::create_new(to).map_err(io_error(&["write"]))?;
        let input = format!("if={from}");
        let size = format!("bs={PIECE}");

        let mut zero_pieces = 0;
        let mut done = 0;
        for piece in 0_usize.. {
            let skip = format!("skip={piece}");
            let bytes =
                self.resolve_dirs(ctx).await?.machine.read_bytes(ctx, &["dd", &input, &size, &skip, "count=1"]).await?;
            file.write_all(&bytes).map_err(io_error(&["write"]))?;

            done += bytes.len() as u64;
            let what = format!("copying the WAL of {}", self.member_name());
            ctx.send_event(&OperationEvent::Progress { what, done: ByteSize::new(done), total: None });

            zero_pieces = if bytes.iter().all(|byte| *byte == 0) { zero_pieces + 1 } else { 0 };
            if bytes.len() < PIECE || zero_pieces == TRAILING_ZERO_PIECES {
                break;
            }
        }
        Ok(())
    }
}

/// Lists the directories that replacements and restores have archived, with their sizes.
async fn list_archives(ctx: &CallerContext<'_>, dirs: &MemberDirs) -> Result<Vec<(String, i64)>> {
    let mut archives = Vec::new();
    for path in [Some(dirs.member_dir()), dirs.wal.clone()].iter().flatten() {
        let (directory, name) = split_path(path);
        let pattern = format!("{name}.aside-*");
        let words =
            ["find", "-H", directory, "-maxdepth", "1", "-name", &pattern, "-exec", "du", "-sk", "--", "{}", "+"];
        let listing = dirs.machine.run_query(ctx, &words).await?.stdout_text();

        for (kilobytes, archive) in listing.lines().filter_map(|line| line.split_once('\t')) {
            if let Some(size) = parse_kilobytes(kilobytes) {
                archives.push((archive.to_owned(), size));
            }
        }
    }

    archives.sort();
    Ok(archives)
}

/// Lists the files of etcd with this suffix in their order, each with the two numbers in its name.
pub(crate) async fn list_numbered_files(
    ctx: &CallerContext<'_>,
    machine: &HostMachine,
    directory: &str,
    suffix: &str,
) -> Result<Vec<((u64, u64), String)>> {
    let names = machine.list_dir(ctx, directory).await??.unwrap_or_default();
    let mut files: Vec<_> = names.into_iter().filter_map(|name| Some((parse_name(&name, suffix)?, name))).collect();
    files.sort();
    Ok(files)
}

/// Lists the WAL files that have the entries after a Raft index.
pub(crate) async fn list_segments_after(
    ctx: &CallerContext<'_>,
    machine: &HostMachine,
    directory: &str,
    index: u64,
) -> Result<Vec<String>> {
    let segments = list_numbered_files(ctx, machine, directory, ".wal").await?;
    let first = segments.iter().rposition(|((_, first), _)| *first <= index.saturating_add(1)).unwrap_or(0);
    Ok(segments.into_iter().skip(first).map(|(_, name)| name).collect())
}

/// Parses the output of `df -kP`. Several directories on one disk give one entry.
fn parse_disks(text: &str) -> Vec<DiskFacts> {
    let mut disks: Vec<DiskFacts> = text.lines().skip(1).filter_map(parse_disk).collect();
    disks.dedup();
    disks
}

fn parse_disk(line: &str) -> Option<DiskFacts> {
    let mut words = line.split_whitespace();
    let (_device, size, _used, available) = words.next_tuple()?;
    let mount = words.skip(1).join(" ");
    Some(DiskFacts { mount, size: parse_kilobytes(size)?, available: parse_kilobytes(available)? })
}

/// Converts a number of kilobytes to bytes.
fn parse_kilobytes(word: &str) -> Option<i64> {
    word.parse::<i64>().ok()?.checked_mul(1024)
}

/// Finds a size such as `MemTotal:  24576000 kB`.
fn find_kilobytes(text: &str, name: &str) -> Option<i64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    parse_kilobytes(line.split_whitespace().next()?)
}

/// Explains why the member is unhealthy, if the log shows one of these reasons.
pub(crate) fn find_exit_reason(lines: &[String]) -> Option<(OutageKind, String)> {
    let find_last = |kind| {
        let mut known = lines.iter().rev().filter_map(|line| Some((find_signature(line, false)?, line)));
        known.find(|(signature, _)| signature.kind == kind)
    };

    if let Some((signature, line)) = find_last(SignatureKind::PeerCertificate) {
        let explanation = format!("{} ({}); {}", signature.cause, quote_log_line(line), signature.remedy);
        return Some((OutageKind::RejectedCertificate, explanation));
    }

    let (signature, line) = find_last(SignatureKind::LostData)?;
    Some((OutageKind::LostData, format!("{} ({})", signature.cause, quote_log_line(line))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disks_and_memory_are_parsed() {
        let disks = "Filesystem 1024-blocks Used Available Capacity Mounted on\n\
                     /dev/sda1 1000 600 400 60% /var/lib/my data\n/dev/sda1 1000 600 400 60% /var/lib/my data\n";
        let disk = DiskFacts { mount: "/var/lib/my data".to_owned(), size: 1_024_000, available: 409_600 };
        assert_eq!(parse_disks(disks), [disk]);
        assert_eq!(find_kilobytes("MemTotal:       16 kB\nMemFree: 1 kB\n", "MemTotal:"), Some(16_384));
    }

    #[test]
    fn rejected_peer_certificate_is_reported() {
        let reason = |line: &str| find_exit_reason(&[line.to_owned(), "after".to_owned()]);
        for line in [
            "rejected connection on peer endpoint: remote error: tls: bad certificate",
            "rejected connection: remote error: tls: bad certificate",
            "failed to get cluster response: remote error: tls: expired certificate",
            "prober detected unhealthy status: tls: failed to verify certificate: x509: certificate is valid for 10.0.0.1, not 10.0.0.2",
        ] {
            let (kind, explanation) = reason(line).unwrap();
            assert_eq!(kind, OutageKind::RejectedCertificate);
            assert!(explanation.contains(line), "{line}");
        }
        assert_eq!(reason("rejected connection on client endpoint: remote error: tls: bad certificate"), None);
    }

    #[test]
    fn lost_and_old_data_are_recognized() {
        let logs = [
            "tocommit(155) is out of range [lastIndex(31)]. Was the raft log corrupted, truncated, or lost?",
            "panic: tocommit(74) is out of range [lastIndex(0)]. Was the raft log corrupted, truncated, or lost?",
            "discovery failed: member 8e9e05c52164694d has already been bootstrapped",
            "serving client traffic insecurely",
        ];
        let reasons: Vec<_> =
            logs.iter().map(|line| find_exit_reason(&["before".to_owned(), (*line).to_owned()])).collect();
        assert!(reasons.iter().flatten().all(|(kind, _)| *kind == OutageKind::LostData));

        let reasons: Vec<_> = reasons.into_iter().map(|found| found.map(|(_, reason)| reason)).collect();
        insta::assert_debug_snapshot!(reasons, @r#"
        [
            Some(
                "the data directory is an outdated copy (tocommit(155) is out of range [lastIndex(31)]. Was the raft log corrupted, truncated, or lost?)",
            ),
            Some(
                "the data directory was lost after the member joined (panic: tocommit(74) is out of range [lastIndex(0)]. Was the raft log corrupted, truncated, or lost?)",
            ),
            Some(
                "the data directory was lost, and the member was started with --initial-cluster-state=new (member 8e9e05c52164694d has already been bootstrapped)",
            ),
            None,
        ]
        "#);
    }
}
