//! `snapshot drill`: restores a temporary cluster from a snapshot, and compares the two.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::codes;
use etcdsh_base::concurrent::spawn_blocking;
use etcdsh_base::error::Result;
use etcdsh_base::wait::{MAX_PAUSE, WaitTimedOut, sleep};
use etcdsh_change::actions::restore_cluster::ClusterCheck;
use etcdsh_client::rpc;
use etcdsh_host::sandbox::{DataSeed, EphemeralSandbox, Sandbox, SandboxOptions, SeedTarget};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::file_source::StopOnDrop;
use etcdsh_observe::hash::{self, DataConsistency};
use etcdsh_observe::hash::{MemberHasher, NeededMember};
use etcdsh_observe::{ClusterView, ObserveDepth, observe_cluster};
use etcdsh_storage::format::diff::{DiffOptions, DifferenceCounts};
use etcdsh_storage::format::hashkv::compute_hashkv;
use etcdsh_storage::format::leases::read_leases;
use etcdsh_storage::format::snapshot_stats::{SnapshotStats, read_snapshot_stats};
use etcdsh_storage::format::store::open_store;
use etcdsh_storage::format::view::read_key_history;
use etcdsh_storage::restore::{KeptAlarms, RestoreSpec, restore_data_dir};
use itertools::Itertools;

use crate::ops::keys::build_prefix_query;
use crate::ops::prelude::*;
use crate::ops::sandbox::run_on_sandbox;
use crate::ops::snapshot::diff::{DiscardDifferences, compare_with_cluster};

args! {
    /// Parameters of `snapshot drill`.
    pub struct Args(
        /// The snapshot, a backup location, or the data directory of a stopped member; by default `backups` of the
        /// profile.
        file: Option<PathBuf>,
    ) {
        /// The etcd binary to run: a version such as 3.5 or 3.5.35, or a path that contains a slash. Defaults to the
        /// snapshot's minor version.
        etcd: Option<String>,
        /// The number of members, from 1 to 9. Each gets a copy of the data.
        members: i64 = 1,
        /// How long to wait for all members to become healthy.
        wait: ElapsedTime = "120s",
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
        /// The size of the snapshot's data.
        size: ByteSize,
        /// The verified SHA-256 of the data, in hex; null if the file has none, in which case `snapshot restore` needs
        /// `--skip-hash-check`.
        #[role(Detail)]
        data_sha256: Option<String>,
        /// The revision of the snapshot.
        revision: Revision,
        /// The etcd version that ran.
        etcd: String,
        /// The `--target-version` that `snapshot restore` needs for this etcd version, if the data is from a newer
        /// version.
        target_version: Option<String>,
        /// The number of members.
        members: i64,
        /// The checks of the restored cluster.
        checks: Vec<ClusterCheck>,
        /// The recovery time: how long it took to create the data directories and start the members, until all were
        /// healthy.
        recovery: ElapsedTime,
        /// The total duration.
        took: ElapsedTime,
    }
}

pub(crate) struct SnapshotDrill;

impl Operation for SnapshotDrill {
    const SPEC: OperationSpec = OperationSpec {
        name: "snapshot drill",
        summary: "Test a backup by restoring it to a temporary cluster.",
        details: "The command restores the snapshot to a temporary cluster on this host, on free ports of 127.0.0.1. \
                  It compares each member's data with the snapshot by hash, checks the keys, users, roles and leases, \
                  and writes a test key. Authentication and alarms are disabled in the temporary cluster.\n\n\
                  The cluster is removed afterwards. If a drill is killed, the next drill removes what it left \
                  behind.\n\n\
                  Each member needs disk space for a copy of the data in the sandbox directory. Copies of an encrypted \
                  backup are kept in memory instead, in /dev/shm or XDG_RUNTIME_DIR.",
        search: &["test", "rehearse", "backup", "rto", "exercise", "restorable", "works"],
        target: OperationTarget::Settings(&["file"]),
        discovery: DiscoveryUse::Never,
        read_at: &["file"],
        checks_backup: true,
        reads_backup: true,
        input: Some(PipedInput::Backup),
        examples: &[
            example!("Test the restore of a snapshot", file = "backup.db"),
            example!(
                "Test the restore with three members and another etcd version",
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
        let help = "pass a snapshot or a backup location, or set `backups` in the profile";
        let path = args.file.clone().ok_or_else(|| BadArgument::invalid("file", "is missing", help))?;
        check_members(args.members)?;
        check_wait(args.wait)?;
        let named_version =
            args.etcd.as_deref().map(|etcd| Sandbox::version_of(ctx.caller_dirs(), Some(etcd))).transpose()?;

        let (stats, records) = file_source::read_file(ctx, "file", &path, read_snapshot_stats).await?;
        let etcd = args.etcd.clone().or_else(|| parse_minor_version(records.applied.detect_storage_version()));
        let version = match named_version {
            Some(version) => version,
            None => Sandbox::version_of(ctx.caller_dirs(), etcd.as_deref())?,
        };
        let target = find_target_version(&version, records.applied.detect_storage_version());

        let file = file_source::locate_database(ctx, "file", &path).await?;
        let stopping = StopOnDrop::default();
        let dirs = file_source::choose_dirs_for_copies(ctx, &file)?;
        let image = Arc::new(open_store(file, stopping.read_control())?);
        let data_sha256 = image.hash_offset().map(|_| stats.sha256.clone());
        if data_sha256.is_none() {
            ctx.send_event(&warn_missing_hash(&path));
            file_source::warn_of_unapplied(ctx, &path).await;
        }
        if stats.keys == 0 {
            ctx.send_event(&warn_no_keys(&path));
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

        let ephemeral = reserve_sandbox(ctx, &dirs).await?;
        let result = run_on_sandbox(&ctx.with_dirs(&dirs), ephemeral.name(), async |sandbox| {
            let started_at = Instant::now();
            let start_result = seeding.report_progress(ctx, stats.size, sandbox.start_cluster(&options)).await;
            let recovery = started_at.elapsed();
            start_result.map_err(|error| DrillFailed::from_start_error(&version, error))?;

            let file = DrillSource { image: &image, stats: &stats, records: &records };
            let members = args.members.unsigned_abs();
            let checks = ctx.run_cancellable(compare_with_snapshot(ctx, &sandbox, file, members, started_at)).await?;
            Ok((checks, recovery))
        })
        .await;

        // Copies in progress must end before their directory is removed.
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
            path: path.to_string_lossy().into_owned(),
            size: ByteSize::new(stats.size),
            data_sha256,
            revision: Revision(stats.revision),
            etcd: version,
            target_version: target.map(|target| target.to_string()),
            members: args.members,
            checks,
            recovery: recovery.into(),
            took: start.elapsed().into(),
        })
    }

    fn build_screen(report: &DrillReport, _cluster: &str) -> Option<ResultScreen> {
        let DrillReport { path, etcd, revision, recovery, .. } = report;
        let answer = if report.ok {
            format!("{path} can be restored: etcd {etcd} served its revision {revision} after {}.", recovery.to_words())
        } else {
            format!("{path} has failed the drill with etcd {etcd}.")
        };

        let open = report.checks.iter().filter(|check| check.ok != Some(true));
        let items = open.map(|check| {
            ScreenItem::new(&[&check.check], format!("expected {}, found {}", check.expected, check.found))
        });
        Some(ResultScreen::new(answer).with_items(items))
    }
}

async fn reserve_sandbox(ctx: &CallContext<'_>, dirs: &CallerDirs) -> Result<EphemeralSandbox> {
    let (ephemeral, leftovers) = EphemeralSandbox::new(dirs).await?;
    for name in leftovers {
        let message = format!("removed the temporary cluster {name}, which a killed drill had left behind");
        ctx.send_event(&OperationEvent::Warning { message });
    }
    Ok(ephemeral)
}

/// Warns that a restore of this file needs `--skip-hash-check`.
fn warn_missing_hash(file: &std::path::Path) -> OperationEvent {
    let message = format!(
        "{} has no SHA-256 checksum: to restore this file, use `snapshot restore --skip-hash-check`",
        file.display()
    );
    OperationEvent::Warning { message }
}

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

fn check_members(members: i64) -> Result<(), BadArgument> {
    if (1..=9).contains(&members) {
        return Ok(());
    }
    Err(BadArgument::invalid("members", "must be from 1 to 9", "a typical cluster has 3 members"))
}

/// Checks that the timeout is not 0: unlike `sandbox start`, the caller needs healthy members.
pub(crate) fn check_wait(wait: ElapsedTime) -> Result<(), BadArgument> {
    if !wait.to_duration().is_zero() {
        return Ok(());
    }
    let help = "pass the longest acceptable recovery time, or omit the argument";
    Err(BadArgument::invalid("wait", "must be greater than 0", help))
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

/// Creates the data directories of a drill.
struct DrillSeeder {
    image: Arc<BoltFile>,
    target: Option<Version>,
    /// The number of data directories in progress.
    running: Arc<AtomicUsize>,
}

impl DrillSeeder {
    fn new(image: &Arc<BoltFile>, target: Option<Version>) -> Self {
        DrillSeeder { image: Arc::clone(image), target, running: Arc::default() }
    }

    /// Returns the function that creates a member's data directory.
    fn build_seed(&self) -> DataSeed {
        let image = Arc::clone(&self.image);
        let target = self.target;
        let running = Arc::clone(&self.running);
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
                root_password_hash: None,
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
                () = sleep(etcdsh_base::wait::PROGRESS_INTERVAL) => {
                    if self.running.load(Ordering::Relaxed) > 0 {
                        let what = "creating data directories".to_owned();
                        let done = self.image.read_control().bytes_read().min(size);
                        let total = Some(ByteSize::new(size));
                        ctx.send_event(&OperationEvent::Progress { what, done: ByteSize::new(done), total });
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
    /// Explains failures of a running etcd. Errors from before etcd started are passed on unchanged.
    fn from_start_error(etcd: &str, source: Error) -> Error {
        match source.code() {
            codes::SANDBOX_MEMBER_ENDED | WaitTimedOut::CODE => DrillFailed { etcd: etcd.to_owned(), source }.into(),
            _ => source,
        }
    }
}

/// The timeout of each request. Hashing a large database is slow.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
/// The key that is written as a test.
const TEST_KEY: &str = "etcdsh/drill";

/// The snapshot that the cluster was restored from.
#[derive(Clone, Copy)]
struct DrillSource<'f> {
    image: &'f Arc<BoltFile>,
    stats: &'f SnapshotStats,
    records: &'f ClusterRecords,
}

impl DrillSource<'_> {
    /// Returns the revision of the snapshot, even if its newest row is already compacted. The cluster's own revision
    /// may be higher: expired leases delete keys.
    fn revision(&self) -> i64 {
        self.stats.revision_range(self.records).newest_revision()
    }
}

/// Compares the cluster with the file.
async fn compare_with_snapshot(
    ctx: &CallContext<'_>,
    sandbox: &Sandbox,
    file: DrillSource<'_>,
    members: u64,
    started_at: Instant,
) -> Result<Vec<ClusterCheck>> {
    let cluster = Arc::new(Cluster::new(sandbox.profile()?)?);
    let view = observe_cluster(&cluster, ObserveDepth::Reads).await?;
    let mut checks = vec![ClusterCheck::compare("healthy", members, view.healthy_voters() as u64)];

    let hashed = compare_hashes(ctx, &cluster, &view, file).await?;
    let has_hash = hashed.is_some();
    checks.push(match hashed {
        Some(check) => check,
        None => compare_contents(&cluster, file).await?,
    });

    let node = find_reader(&cluster, rpc::ReadConsistency::Linearizable).await?;
    let deadline = || Instant::now() + REQUEST_TIMEOUT;
    checks.push(compare_key_count(&node, file).await?);
    checks.push(ClusterCheck::compare("users", file.records.users.len(), node.user_names(deadline()).await?.len()));
    checks.push(ClusterCheck::compare("roles", file.records.roles.len(), node.role_names(deadline()).await?.len()));
    checks.push(compare_leases(node.lease_ids(deadline()).await?, file, started_at).await?);

    let written = sandbox.write_test_key(TEST_KEY, deadline()).await;
    let outcome = match &written {
        Ok(()) => "accepted".to_owned(),
        Err(error) => error.to_single_line(),
    };
    checks.push(ClusterCheck::new("write", Some(written.is_ok()), "accepted", outcome));
    if written.is_ok() && !has_hash && members > 1 {
        checks.push(compare_members(ctx, &cluster).await?);
    }
    Ok(checks)
}

/// Compares the members with each other, after one of them was compared with the file. After a write, all etcd versions
/// return comparable hashes.
async fn compare_members(ctx: &CallContext<'_>, cluster: &Arc<Cluster>) -> Result<ClusterCheck> {
    let view = observe_cluster(cluster, ObserveDepth::Reads).await?;
    let report =
        hash::compare_members(ctx, cluster, &view, None, REQUEST_TIMEOUT, &MemberHasher::new(NeededMember::Ask))
            .await?;
    let check = ClusterCheck::compare("hash", DataConsistency::Consistent.to_string(), report.verdict.to_string());
    if report.verdict == DataConsistency::NotComparable {
        return Ok(ClusterCheck { ok: None, ..check });
    }
    Ok(check)
}

/// Compares the hash of every member with that of the file at the same compacted revision. Returns `None` if the newest
/// revision is compacted: some etcd versions then return no comparable hash.
async fn compare_hashes(
    ctx: &CallContext<'_>,
    cluster: &Arc<Cluster>,
    view: &ClusterView,
    file: DrillSource<'_>,
) -> Result<Option<ClusterCheck>> {
    let revision = file.revision();
    let compared = hash::compare_members(
        ctx,
        cluster,
        view,
        Some(Revision(revision)),
        REQUEST_TIMEOUT,
        &MemberHasher::new(NeededMember::Ask),
    )
    .await;
    let report = match compared {
        Err(error) if error.code() == codes::COMPACTED => return Ok(None),
        report => report?,
    };

    let of_members: Vec<_> = report.members.iter().filter_map(|row| Some((row.hash?, row.compact_revision))).collect();
    let compacted = of_members.iter().find_map(|(_, compacted)| compacted.map(|revision| revision.0));
    if report.verdict == DataConsistency::NotComparable || compacted.is_some_and(|compacted| compacted >= revision) {
        return Ok(None);
    }

    let image = Arc::clone(file.image);
    let hashing = spawn_blocking(move || compute_hashkv(&image, Some(revision), compacted));
    let own = hashing.await??;

    let found = of_members.iter().map(|(hash, _)| format!("{hash:08x}")).join(", ");
    let ok = of_members.len() == view.voters().count() && of_members.iter().all(|(hash, _)| *hash == own.hash);
    let expected = format!("{:08x} at revision {revision}", own.hash);
    Ok(Some(ClusterCheck::new("hash", Some(ok), expected, found)))
}

/// Compares all keys, with their values and revisions.
async fn compare_contents(cluster: &Arc<Cluster>, file: DrillSource<'_>) -> Result<ClusterCheck> {
    let options = DiffOptions { revision_b: Some(file.revision()), ..DiffOptions::default() };
    let compared =
        compare_with_cluster(Arc::clone(cluster), file.image.database_file().clone(), options, DiscardDifferences)
            .await;
    let (diffed, _) = compared.map_err(|error| error.with_renamed_argument("a", "file"))?;
    let DifferenceCounts { added, removed, changed, touched, .. } = diffed.summary.total;
    Ok(ClusterCheck::compare(
        "contents",
        "0 keys differ".to_owned(),
        format!("{} keys differ", added + removed + changed + touched),
    ))
}

/// Compares the number of keys. A revision bump adds a key with an empty name, which no request can return.
async fn compare_key_count(node: &Node, file: DrillSource<'_>) -> Result<ClusterCheck> {
    let query = RangeQuery { count_only: true, ..build_prefix_query(&[], file.revision()) };
    let found = node.read_range(&query, Instant::now() + REQUEST_TIMEOUT).await?.count.unsigned_abs();
    let all = file.stats.keys;
    if found + 1 != all {
        return Ok(ClusterCheck::compare("keys", all, found));
    }

    let image = Arc::clone(file.image);
    let search = spawn_blocking(move || {
        let mut has_bump = false;
        read_key_history(&image, b"", |_, _| {
            has_bump = true;
            false
        })?;
        Ok::<_, Error>(has_bump)
    });
    let has_bump = search.await??;
    Ok(ClusterCheck::compare("keys", all - u64::from(has_bump), found))
}

/// Compares the leases. Leases that have expired since may be missing.
async fn compare_leases(live: Vec<LeaseId>, file: DrillSource<'_>, started_at: Instant) -> Result<ClusterCheck> {
    let all = file.records.leases;
    let found = live.len() as u64;
    if found == all {
        return Ok(ClusterCheck::compare("leases", all, found));
    }

    let passed = started_at.elapsed().as_secs_f64();
    let image = Arc::clone(file.image);
    let reading = spawn_blocking(move || {
        let mut lives = BTreeMap::new();
        read_leases(&image, |part| {
            let life = |lease: &etcdsh_storage::format::schema::LeaseRecord| {
                if lease.remaining > 0 { lease.remaining } else { lease.ttl }
            };
            lives.extend(part.iter().map(|usage| (usage.lease.id, life(&usage.lease))));
            true
        })?;
        Ok::<_, Error>(lives)
    });
    let mut of_file = reading.await??;

    // Afterwards, only the leases that the cluster lacks are left.
    let mut has_unknown = false;
    for id in &live {
        has_unknown |= of_file.remove(id).is_none();
    }

    let expired = of_file.values().filter(|life| may_have_expired(**life, passed)).count();
    let ok = !has_unknown && expired == of_file.len();
    let found = if expired > 0 { format!("{found}, and {expired} that have expired") } else { found.to_string() };
    Ok(ClusterCheck::new("leases", Some(ok), all, found))
}

/// Returns true if a lease with this TTL may have expired after a time, in seconds.
fn may_have_expired(life: i64, passed: f64) -> bool {
    u32::try_from(life).is_ok_and(|life| f64::from(life) <= passed)
}

#[cfg(test)]
mod tests {
    use etcdsh_base::test_errors::{extract_data, summarize_errors};

    use super::*;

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
        let ended = || etcdsh_host::sandbox::SandboxError::MemberExited {
            member: "infra1".to_owned(),
            exit_code: Some(1),
            lines: vec!["fatal".to_owned()],
            log: "/s/infra1.log".into(),
        };
        let kept = etcdsh_host::LocalEtcdError::NotFound { wanted: Some("3.4".to_owned()), found: vec![] };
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
