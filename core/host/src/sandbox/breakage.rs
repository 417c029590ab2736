//! Simulates failures of a member, for practice.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use etcdsh_base::args::BadArgument;
use etcdsh_base::concurrent::{join_all, spawn_blocking};
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{Error, Result};
use etcdsh_base::wait::{WaitStatus, WaitTimedOut, poll_until};
use etcdsh_client::rpc::{Cluster, ReadConsistency};
use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::format::mvcc::for_each_row;
use etcdsh_storage::format::wal::summarize_wal;

use super::Sandbox;
use super::error::{SandboxError, io_error, with_state_left};
use super::session::LockedSandbox;
use super::state::{copy_dir, data_dir, delete_path, expire_certificate};

etcdsh_base::choice! {
    /// The kind of failure to simulate.
    pub enum Breakage {
        /// The data directory is an outdated copy, as after a VM is reverted to a snapshot.
        StaleData = "stale-data",
        /// The data directory is lost, and the member starts with `--initial-cluster-state=new`.
        Wiped = "wiped",
        /// The beginning of the database file is overwritten.
        BadDisk = "bad-disk",
        /// The process is killed with SIGKILL.
        Killed = "killed",
        /// The process is killed with SIGKILL, and started again.
        Restarted = "restarted",
        /// The process is suspended.
        Frozen = "frozen",
        /// A record in the middle of the WAL is corrupt.
        BadWal = "bad-wal",
        /// One value in the database is changed. The member starts, but its hash differs.
        ChangedValue = "changed-value",
        /// The data directory is lost, and the member bootstraps a cluster of its own on the same ports.
        OwnCluster = "own-cluster",
        /// The certificate has expired, and the member is started again, so that it has no open connections.
        ExpiredCert = "expired-cert",
    }
}

/// The number of keys that are written after the old copy was made.
const KEYS: usize = 100;
/// The time that a restarted member may take to become healthy.
const SERVE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that a broken member may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of attempts to make a member stale. It recovers by itself if the leader changes while it is down.
const ATTEMPTS: usize = 3;
/// The number of bytes that are overwritten. They include both meta pages of the database at every page size.
const OVERWRITTEN_BYTES: usize = 128 * 1024;
/// The timeout of a request to the cluster.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

impl Sandbox {
    /// Simulates a failure of a member, and waits until it has taken effect.
    ///
    /// Stale and lost data show only when the member meets a quorum, so these failures and a corrupt database need one
    /// among the other members. With `leaves_stopped` they do not, because the member is not started on its broken
    /// data.
    ///
    /// # Errors
    /// A quorum is missing, or the member kept running.
    pub async fn break_member(&self, name: &str, breakage: Breakage, leaves_stopped: bool) -> Result<super::MemberRow> {
        let mut session = self.lock_and_load().await?;
        session.member(name)?;
        if breakage == Breakage::ExpiredCert && !session.state.tls {
            return Err(
                BadArgument::invalid("how", "needs certificates", "start the test cluster without `--no-tls`").into()
            );
        }

        let find_writers = session.find_writers(name, breakage, leaves_stopped);
        let untouched = || format!("{name} was not changed");
        let writers = self.unless_cancelled(find_writers).await.map_err(with_state_left(untouched))?;

        let half_way = || format!("the data of {name} may already be corrupt; check its state with `sandbox list`");
        session.apply_breakage(name, breakage, &writers, leaves_stopped).await.map_err(with_state_left(half_way))?;
        self.member(name)?.to_row()
    }
}

impl LockedSandbox<'_> {
    /// Checks that there is a quorum if the failure needs one, and returns the endpoints that accept writes for it.
    async fn find_writers(&self, name: &str, breakage: Breakage, leaves_stopped: bool) -> Result<Vec<Endpoint>> {
        match breakage {
            Breakage::StaleData if leaves_stopped => Ok(vec![self.require_serving(name).await?]),
            Breakage::StaleData | Breakage::Wiped | Breakage::BadDisk if !leaves_stopped => {
                self.others_with_quorum(name).await
            }
            _ => Ok(Vec::new()),
        }
    }

    async fn apply_breakage(
        &mut self,
        name: &str,
        breakage: Breakage,
        writers: &[Endpoint],
        leaves_stopped: bool,
    ) -> Result<()> {
        let names = [name.to_owned()];
        let files = data_dir(&self.sandbox.directory, name).join("member");

        // Most failures are complete after their arm. The last three only damage the data, and show at the next start.
        let how = match breakage {
            Breakage::Killed => return self.kill_members(&names).await,
            Breakage::Frozen => return self.set_paused(name, true).await,
            Breakage::Restarted => {
                self.kill_members(&names).await?;
                return self.start_running(name).await;
            }
            Breakage::ChangedValue => {
                self.change_value(name, &files.join("snap/db")).await?;
                return if leaves_stopped { Ok(()) } else { self.start_running(name).await };
            }
            Breakage::ExpiredCert => {
                expire_certificate(&self.sandbox.directory, name)?;
                self.kill_members(&names).await?;
                return if leaves_stopped { Ok(()) } else { self.start_running(name).await };
            }
            Breakage::OwnCluster => {
                self.bootstrap_alone(name).await?;
                return if leaves_stopped { self.stop_members(&names).await } else { Ok(()) };
            }
            Breakage::StaleData => return self.make_stale(name, writers, leaves_stopped).await,
            Breakage::Wiped => {
                self.stop_members(&names).await?;
                self.archive_data_dir(name)?;
                "its data directory was lost"
            }
            Breakage::BadDisk => {
                self.stop_members(&names).await?;
                overwrite(&files.join("snap/db"), 0, &vec![0xa5; OVERWRITTEN_BYTES])?;
                "its database is corrupt"
            }
            Breakage::BadWal => {
                self.stop_members(&names).await?;
                corrupt_wal(&files.join("wal"))?;
                "its WAL is corrupt"
            }
        };
        if leaves_stopped {
            return Ok(());
        }
        self.start_until_exit(name, how).await
    }

    /// Starts a member on broken data, and waits until it has exited. `how` describes the damage.
    async fn start_until_exit(&mut self, name: &str, how: &'static str) -> Result<()> {
        let names = [name.to_owned()];
        self.spawn_member(name)?;
        match self.wait_ended(&names, EXIT_TIMEOUT).await {
            Err(error) if error.code() == WaitTimedOut::CODE => Err(survived_error(name, how).into()),
            other => other,
        }
    }

    /// Starts a member, which cannot become healthy if there is no quorum.
    async fn start_running(&mut self, name: &str) -> Result<()> {
        self.spawn_member(name)?;
        self.sandbox.wait_until_stable(name, SERVE_TIMEOUT).await
    }

    async fn bootstrap_alone(&mut self, name: &str) -> Result<()> {
        let names = [name.to_owned()];
        self.stop_members(&names).await?;
        self.archive_data_dir(name)?;

        let alone = format!("--initial-cluster={name}={}", self.state.peer_url(self.member(name)?));
        self.spawn_member_with(name, &[alone, "--initial-cluster-state=new".to_owned()])?;
        self.sandbox.wait_ready(&names, SERVE_TIMEOUT).await
    }

    /// Stops a member, and changes the newest value in its database. If there is none, a key is written first.
    async fn change_value(&mut self, name: &str, db: &Path) -> Result<()> {
        let names = [name.to_owned()];
        self.stop_members(&names).await?;
        if find_newest_value(db)?.is_none() {
            self.spawn_member(name)?;
            self.sandbox.wait_ready(&names, EXIT_TIMEOUT).await?;
            self.sandbox.unless_cancelled(self.write_keys(name, &[self.client_endpoint(name)?], 1)).await?;
            self.stop_members(&names).await?;
        }

        let ValueStart { offset, byte } =
            find_newest_value(db)?.ok_or_else(|| Error::internal("the written key is missing"))?;
        // Each member gets another value, so that two broken members do not form a majority.
        let earlier = self.state.members.iter().take_while(|member| member.name != name);
        let changed = earlier.fold(byte.wrapping_add(1), |byte, _| byte.wrapping_add(1));
        Ok(overwrite(db, offset, &[changed])?)
    }

    fn client_endpoint(&self, name: &str) -> Result<Endpoint> {
        Ok(Endpoint::parse(&self.state.client_url(self.member(name)?), self.state.tls)?)
    }

    /// Returns the endpoint of a member that is part of a quorum.
    async fn require_serving(&self, name: &str) -> Result<Endpoint> {
        let cluster = Cluster::new(self.sandbox.profile()?)?;
        let endpoint = self.client_endpoint(name)?;
        let read =
            cluster.node(&endpoint)?.probe_read(ReadConsistency::Linearizable, Instant::now() + REQUEST_TIMEOUT).await;
        read.map_err(|source| SandboxError::CannotOutdate { member: name.to_owned(), source })?;
        Ok(endpoint)
    }

    /// Returns the endpoints of the other healthy members, or an error if they have no quorum.
    async fn others_with_quorum(&self, name: &str) -> Result<Vec<Endpoint>> {
        let cluster = Cluster::new(self.sandbox.profile()?)?;
        // The member itself is asked first, because another one may run as its own cluster.
        let own = cluster.node(&self.client_endpoint(name)?)?;
        let consistency = ReadConsistency::Serializable;
        let list = match own.list_members(consistency, Instant::now() + REQUEST_TIMEOUT).await {
            Ok(list) => list,
            Err(_) => cluster.list_members(consistency, Instant::now() + REQUEST_TIMEOUT).await?,
        };

        let voters = list.members.iter().filter(|member| !member.is_learner);
        let urls = voters.clone().filter(|member| member.name != name).flat_map(|member| member.client_urls.first());
        let others: Vec<_> = urls.map(|url| Endpoint::parse(url, self.state.tls)).collect::<Result<_, _>>()?;

        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let probe = async |endpoint: &Endpoint| {
            cluster.node(endpoint)?.probe_read(ReadConsistency::Linearizable, deadline).await
        };
        let answers = join_all(others.iter().map(probe)).await;
        let healthy: Vec<_> = others
            .into_iter()
            .zip(answers)
            .filter(|(_, answer)| answer.is_ok())
            .map(|(endpoint, _)| endpoint)
            .collect();

        let voters = voters.count();
        let quorum = super::start::quorum_size(voters);
        if healthy.len() < quorum {
            let member = name.to_owned();
            return Err(SandboxError::NoQuorum { member, healthy: healthy.len(), voters, quorum }.into());
        }
        Ok(healthy)
    }

    /// Replaces a member's data directory by an old copy.
    ///
    /// The leader knows which log entries the member has confirmed, and asks it to commit them. The old copy lacks
    /// these entries.
    async fn make_stale(&mut self, name: &str, writers: &[Endpoint], leaves_stopped: bool) -> Result<()> {
        let names = [name.to_owned()];
        let dir = data_dir(&self.sandbox.directory, name);
        let old = self.sandbox.directory.join(format!("{name}.data.old"));

        self.stop_members(&names).await?;
        delete_path(&old)?;
        copy_data_dir(&dir, &old).await?;

        for _ in 0..ATTEMPTS {
            self.spawn_member(name)?;
            self.sandbox.wait_ready(&names, SERVE_TIMEOUT).await?;
            self.sandbox.unless_cancelled(self.write_keys(name, writers, KEYS)).await?;

            self.stop_members(&names).await?;
            self.archive_data_dir(name)?;
            copy_data_dir(&old, &dir).await?;
            if leaves_stopped {
                return Ok(());
            }

            self.spawn_member(name)?;
            match self.wait_ended(&names, EXIT_TIMEOUT).await {
                Err(error) if error.code() == WaitTimedOut::CODE => self.stop_members(&names).await?,
                ended => return ended,
            }
        }
        Err(survived_error(name, "its data directory is an outdated copy").into())
    }

    /// Writes keys through the first of the writers, and waits until this member has applied them.
    async fn write_keys(&self, name: &str, writers: &[Endpoint], count: usize) -> Result<()> {
        let cluster = Cluster::new(self.sandbox.profile()?)?;
        let writer = cluster.node(writers.first().ok_or_else(|| Error::internal("no member to write through"))?)?;
        for number in 0..count {
            let key = format!("etcdsh-sandbox/{number}");
            let deadline = Instant::now() + REQUEST_TIMEOUT;
            writer.sandbox_client().put_key(&key, "written by etcdsh to simulate a failure", deadline).await?;
        }

        let wanted = writer.member_status(Instant::now() + REQUEST_TIMEOUT).await?.raft_applied_index;
        let member = cluster.node(&self.client_endpoint(name)?)?;
        let check = async || {
            let applied = member.member_status(Instant::now() + REQUEST_TIMEOUT).await?.raft_applied_index;
            Ok(if applied >= wanted {
                WaitStatus::Ready(())
            } else {
                WaitStatus::NotYet(format!("the member has applied {applied} of {wanted} Raft entries"))
            })
        };
        poll_until(self.sandbox, &format!("{name} has caught up"), SERVE_TIMEOUT, check).await
    }
}

fn survived_error(name: &str, how: &'static str) -> SandboxError {
    SandboxError::MemberSurvived { member: name.to_owned(), how, seconds: EXIT_TIMEOUT.as_secs() }
}

/// Copies a data directory on a blocking thread: it may be large.
async fn copy_data_dir(from: &Path, to: &Path) -> Result<()> {
    let from = from.to_owned();
    let to = to.to_owned();
    let copied = spawn_blocking(move || copy_dir(&from, &to)).await;
    Ok(copied??)
}

/// The first byte of a value in a database file.
struct ValueStart {
    offset: u64,
    byte: u8,
}

/// Finds the newest current value that has no lease.
fn find_newest_value(db: &Path) -> Result<Option<ValueStart>> {
    let mut current = BTreeMap::new();
    for_each_row(&BoltFile::open(db)?, None, |row, change, pair| {
        if pair.lease == 0
            && let Some(byte) = pair.value.first()
        {
            let within_row = pair.value.as_ptr().addr() - row.value.as_ptr().addr();
            current.insert(pair.key.to_vec(), (change.rev, row.offset + within_row as u64, *byte));
        } else {
            current.remove(pair.key);
        }
        true
    })?;
    Ok(current.into_values().max().map(|(_revision, offset, byte)| ValueStart { offset, byte }))
}

/// Inverts the last byte of the middle record of the newest WAL file. etcd would repair a corrupt record at the end.
fn corrupt_wal(directory: &Path) -> Result<()> {
    let newest = summarize_wal(directory)?.segments.pop().ok_or_else(|| Error::internal("a WAL without files"))?.path;
    let bytes = std::fs::read(&newest).map_err(io_error(format!("read {}", newest.display())))?;

    // A record follows its length, and is padded to a multiple of 8 bytes. A length of 0 ends the data.
    let read_length = |at: usize| usize::try_from(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?)).ok();
    let mut last_bytes = Vec::new();
    let mut at = 0;
    while let Some(length @ 1..) = read_length(at) {
        last_bytes.push(at + 8 + length - 1);
        at += 8 + length.next_multiple_of(8);
    }

    let middle = last_bytes.get(last_bytes.len() / 2).and_then(|at| Some((*at, bytes.get(*at)?)));
    let (at, byte) = middle.ok_or_else(|| Error::internal("a WAL file without records"))?;
    Ok(overwrite(&newest, at as u64, &[!byte])?)
}

fn overwrite(file: &Path, offset: u64, bytes: &[u8]) -> Result<(), SandboxError> {
    let write = || OpenOptions::new().write(true).open(file)?.write_all_at(bytes, offset);
    write().map_err(io_error(format!("overwrite {}", file.display())))
}
