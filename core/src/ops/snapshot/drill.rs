//! `snapshot drill`: tests a restore in a temporary cluster.

use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use crate::error::{Error, ErrorInfo};
use crate::event::OperationEvent;
use crate::format::bolt::BoltFile;
use crate::format::snapshot_stats::read_snapshot_stats;
use crate::format::store::open_store;
use crate::id::Revision;
use crate::offline::{self, StopOnDrop};
use crate::ops::prelude::*;
use crate::ops::sandbox::run_on_sandbox;
use crate::restore::{KeptAlarms, RestoreSpec, restore_data_dir};
use crate::sandbox::{DataSeed, EphemeralSandbox, Sandbox, SandboxOptions, SeedTarget};
use crate::units::{ByteSize, ElapsedTime};
use crate::version::Version;
use crate::wait::{MAX_PAUSE, WaitTimedOut, sleep};

mod compare;

pub(crate) use compare::check_equal;

args! {
    /// Parameters of `snapshot drill`.
    pub struct Args(
        /// The snapshot, or the data dir of a stopped member.
        file: PathBuf,
    ) {
        /// The etcd to run: a version such as 3.5 or 3.5.35, or a path with a slash; the snapshot's minor version by default.
        etcd: Option<String>,
        /// The number of members, from 1 to 9. Each gets a copy of the data.
        members: i64 = 1,
        /// Timeout until all members serve.
        wait: ElapsedTime = "120s",
    }
}

record! {
    /// A check of a restored cluster.
    pub struct ClusterCheck {
        /// The check. A drill has healthy, hash (contents if members have no hash), keys, users, roles, leases and write. After contents,
        /// several members are also compared by hash.
        check: String,
        /// True if it passed; null if it could not be compared.
        #[role(Verdict)]
        ok: Option<bool>,
        /// The value in the snapshot.
        expected: String,
        /// The value in the cluster.
        found: String,
    }
}

record! {
    /// The result of a drill.
    pub struct DrillReport {
        /// True if the restored cluster has the data of the snapshot.
        #[role(Verdict)]
        ok: bool,
        /// The snapshot.
        path: String,
        /// The size of its data.
        size: ByteSize,
        /// The verified SHA-256 of its data, in hex; null if it has none, so that `snapshot restore` needs `--skip-hash-check`.
        sha256: Option<String>,
        /// Its revision.
        revision: Revision,
        /// The etcd version that ran.
        etcd: String,
        /// The `--target-version` that `snapshot restore` needs for this etcd, because the data is from a newer one.
        target_version: Option<String>,
        /// The number of members.
        members: i64,
        /// The checks.
        checks: Vec<ClusterCheck>,
        /// The recovery time: to create the data dirs and start the members, until all of them served.
        recovery: ElapsedTime,
        /// The total duration.
        took: ElapsedTime,
    }
}

pub struct SnapshotDrill;

impl Operation for SnapshotDrill {
    const CARD: OperationCard = OperationCard {
        name: "snapshot drill",
        summary: "Test a restore in a temporary cluster.",
        details: "The cluster runs on this machine, on free ports of 127.0.0.1. Each member's data is compared with the snapshot by \
                  hash, then keys, users, roles and leases, and a key is written. The cluster is removed afterwards; leftovers of a \
                  killed drill are removed by the next one. Each member needs disk space for a copy of the data, in the folder of the \
                  sandboxes. Authentication and alarms are disabled in the copies.",
        search: &["test", "rehearse", "backup", "recover", "rto", "exercise"],
        target: OperationTarget::Nothing,
        examples: &[
            example!("Test the restore of a snapshot", file = "backup.db"),
            example!(
                "Test it with three members and another etcd version",
                file = "backup.db",
                members = 3,
                etcd = "3.7"
            ),
        ],
        ..changes(Capability::Sandbox)
    };
    type Args = Args;
    type Report = DrillReport;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<DrillReport> {
        let start = Instant::now();
        // Invalid arguments are reported before a large file is read.
        check_members(args.members)?;
        check_wait(args.wait)?;
        let named_version =
            args.etcd.as_deref().map(|etcd| Sandbox::version_of(ctx.caller_dirs(), Some(etcd))).transpose()?;
        let (figures, records) = offline::read_file(ctx, "file", &args.file, read_snapshot_stats).await?;
        let etcd = args.etcd.clone().or_else(|| parse_minor_version(records.applied.detect_storage_version()));
        let version = match named_version {
            Some(version) => version,
            None => Sandbox::version_of(ctx.caller_dirs(), etcd.as_deref())?,
        };
        let target = find_target_version(&version, records.applied.detect_storage_version());
        let (file, stopping) = (offline::locate_database(ctx, "file", &args.file).await?, StopOnDrop::default());
        let image = Arc::new(open_store(file, stopping.read_control())?);
        let sha256 = image.hash_offset().map(|_| figures.sha256.clone());
        if sha256.is_none() {
            ctx.send_event(&warn_missing_hash(&args.file));
            offline::warn_of_unapplied(ctx, &args.file).await;
        }
        if figures.keys == 0 {
            ctx.send_event(&warn_no_keys(&args.file));
        }
        let seeding = DrillSeeder::new(&image, target);
        let options = SandboxOptions {
            members: usize::try_from(args.members).unwrap_or(usize::MAX),
            etcd,
            wait: args.wait.to_duration(),
            seed: Some(seeding.build_seed()),
            // The database may exceed etcd's default quota.
            flags: vec!["--quota-backend-bytes=-1".to_owned()],
            ..SandboxOptions::default()
        };
        let (ephemeral, leftovers) = EphemeralSandbox::new(ctx.caller_dirs()).await?;
        for name in leftovers {
            let message = format!("removed the temporary cluster {name}, left by a killed drill");
            ctx.send_event(&OperationEvent::Warning { message });
        }
        let result = run_on_sandbox(ctx, ephemeral.name(), async |sandbox| {
            let started_at = Instant::now();
            let start_result = seeding.report_progress(ctx, figures.size, sandbox.start_cluster(&options)).await;
            let recovery = started_at.elapsed();
            start_result.map_err(|error| DrillFailed::from_start_error(&version, error))?;
            let file = compare::DrillSource { image: &image, figures: &figures, records: &records };
            let members = args.members.unsigned_abs();
            let checks =
                ctx.run_cancellable(compare::compare_with_snapshot(ctx, &sandbox, file, members, started_at)).await?;
            Ok((checks, recovery))
        })
        .await;
        // Copies in progress must end before their folder is removed.
        drop((options, seeding));
        stopping.read_control().stop_reading();
        while Arc::strong_count(&image) > 1 {
            sleep(MAX_PAUSE).await;
        }
        let name = ephemeral.name().to_owned();
        if let Err(error) = ephemeral.stop_and_delete().await {
            ctx.send_event(&warn_sandbox_left(&name, &error));
            if result.is_ok() {
                return Err(error);
            }
        }
        let (checks, recovery) = result?;
        Ok(DrillReport {
            ok: checks.iter().all(|check| check.ok == Some(true)),
            path: args.file.to_string_lossy().into_owned(),
            size: ByteSize::new(figures.size),
            sha256,
            revision: Revision(figures.revision),
            etcd: version,
            target_version: target.map(|target| target.to_string()),
            members: args.members,
            checks,
            recovery: recovery.into(),
            took: start.elapsed().into(),
        })
    }
}

/// Warns that a restore of this file needs `--skip-hash-check`.
fn warn_missing_hash(file: &std::path::Path) -> OperationEvent {
    let message = format!("{} has no SHA-256: to restore it, use `snapshot restore --skip-hash-check`", file.display());
    OperationEvent::Warning { message }
}

/// Warns that the snapshot is empty.
fn warn_no_keys(file: &std::path::Path) -> OperationEvent {
    OperationEvent::Warning { message: format!("{} has no keys: a cluster restored from it is empty", file.display()) }
}

/// Warns that the temporary cluster could not be removed.
fn warn_sandbox_left(name: &str, error: &Error) -> OperationEvent {
    let message = format!(
        "could not remove the temporary cluster {name}: {}. Remove it with `sandbox stop --name {name}`",
        error.to_single_line()
    );
    OperationEvent::Warning { message }
}

/// Checks the number of members.
fn check_members(members: i64) -> Result<(), BadArgument> {
    if (1..=9).contains(&members) {
        return Ok(());
    }
    Err(BadArgument::invalid("members", "must be from 1 to 9", "3 is the usual number"))
}

/// Checks that the timeout is not 0: unlike `sandbox start`, the caller needs members that serve.
pub(crate) fn check_wait(wait: ElapsedTime) -> Result<(), BadArgument> {
    if !wait.to_duration().is_zero() {
        return Ok(());
    }
    let help = "leave it out, or pass the time that a recovery may take";
    Err(BadArgument::invalid("wait", "must be more than 0", help))
}

/// Returns the minor version, such as 3.6.
fn parse_minor_version(version: &str) -> Option<String> {
    Version::parse(version).map(|version| format!("{}.{}", version.major, version.minor))
}

/// Returns the target version of the data, if the etcd that will run is older than the data.
pub(crate) fn find_target_version(etcd: &str, data: &str) -> Option<Version> {
    let line = |text: &str| Version::parse(text).map(|version| Version::new(version.major, version.minor, 0));
    // etcd 3.4 uses the data format of 3.5.
    let etcd = line(etcd)?.max(Version::new(3, 5, 0));
    (etcd < line(data)?).then_some(etcd)
}

/// Creates the data dirs of a drill.
struct DrillSeeder {
    image: Arc<BoltFile>,
    target: Option<Version>,
    /// The number of data dirs in progress.
    running: Arc<AtomicUsize>,
}

impl DrillSeeder {
    fn new(image: &Arc<BoltFile>, target: Option<Version>) -> Self {
        DrillSeeder { image: Arc::clone(image), target, running: Arc::default() }
    }

    /// Returns the function that creates a member's data dir.
    fn build_seed(&self) -> DataSeed {
        let (image, target, running) = (Arc::clone(&self.image), self.target, Arc::clone(&self.running));
        DataSeed(Arc::new(move |member: &SeedTarget| {
            let spec = RestoreSpec {
                name: member.name.clone(),
                initial_cluster: member.initial_cluster.clone(),
                initial_cluster_token: member.token.clone(),
                initial_advertise_peer_urls: vec![member.peer_url.clone()],
                data_dir: member.data_dir.clone(),
                wal_dir: None,
                bump_revision: None,
                mark_compacted: false,
                target_version: target,
                rewrite: false,
                kept_alarms: KeptAlarms::None,
                without_auth: true,
                skip_hash_check: image.hash_offset().is_none(),
            };
            running.fetch_add(1, Ordering::Relaxed);
            let result = restore_data_dir(&image, &spec);
            running.fetch_sub(1, Ordering::Relaxed);
            result.map(drop).map_err(|error| error.with_renamed_argument("data_dir", "file"))
        }))
    }

    /// Reports progress while the members start.
    async fn report_progress<T>(&self, ctx: &CallContext<'_>, size: u64, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                done = &mut work => return done,
                () = sleep(offline::PROGRESS_INTERVAL) => {
                    if self.running.load(Ordering::Relaxed) > 0 {
                        let (what, done) = ("create data dirs".to_owned(), self.image.read_control().bytes_read().min(size));
                        ctx.send_event(&OperationEvent::Progress { what, done: ByteSize::new(done), total: Some(ByteSize::new(size)) });
                    }
                }
            }
        }
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("etcd {etcd} could not start a cluster from the snapshot")]
#[info(code = "drill_failed", argument = "file")]
#[help(
    "a restore would fail in the same way. Check the file with `snapshot verify`, try another version with `--etcd`, or allow \
     more time with `--wait 5m`"
)]
struct DrillFailed {
    etcd: String,
    source: Error,
}

impl DrillFailed {
    /// Explains failures of a running etcd. Errors from before its start are not changed.
    fn from_start_error(etcd: &str, source: Error) -> Error {
        match source.code() {
            "sandbox_member_ended" | WaitTimedOut::CODE => DrillFailed { etcd: etcd.to_owned(), source }.into(),
            _ => source,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{extract_data, summarize_errors};

    #[test]
    fn older_etcd_needs_a_target_version() {
        let target = |etcd, data| find_target_version(etcd, data).map(|version| version.to_string());
        assert_eq!(target("3.6.16", "3.7.0").as_deref(), Some("3.6.0"));
        assert_eq!(target("3.4.45", "3.7.0").as_deref(), Some("3.5.0"));
        assert_eq!(
            [target("3.4.45", "3.5"), target("3.6.16", "3.6.0"), target("3.7.3", "3.4"), target("new", "3.4")],
            [const { None }; 4]
        );
    }

    #[test]
    fn errors_have_codes_and_arguments() {
        let ended = || crate::sandbox::SandboxError::MemberExited {
            member: "infra1".to_owned(),
            exit_code: Some(1),
            lines: vec!["fatal".to_owned()],
            log: "/s/infra1.log".into(),
        };
        let kept = crate::sandbox::SandboxError::EtcdNotFound { wanted: Some("3.4".to_owned()), found: vec![] };
        let left = warn_sandbox_left("drill-1", &ended().into()).to_line();
        assert_eq!(extract_data(&left), "/s/infra1.log 1 `sandbox stop --name drill-1` drill-1 infra1");
        let unhashed = warn_missing_hash("/d/infra1".as_ref()).to_line();
        assert_eq!(extract_data(&unhashed), "/d/infra1 SHA-256 `snapshot restore --skip-hash-check`");
        let errors = [
            check_members(0).unwrap_err().into(),
            check_members(-1).unwrap_err().into(),
            check_wait(std::time::Duration::ZERO.into()).unwrap_err().into(),
            DrillFailed::from_start_error("3.6.16", ended().into()),
            DrillFailed::from_start_error("3.6.16", kept.into()),
        ];
        insta::assert_snapshot!(summarize_errors(errors), @"
        invalid_argument (members): 1 9
          help: 3
        invalid_argument (members): 1 9
          help: 3
        invalid_argument (wait): 0
          help:
        drill_failed (file): 3.6.16
          because: /s/infra1.log 1 infra1
          help: `--etcd` `--wait 5m` `snapshot verify`
        etcd_not_found (etcd): 3.4
          help: `cargo xtask setup`
        ");
    }
}
