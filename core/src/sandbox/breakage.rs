//! Corrupts or removes a member's data, for practice.

use crate::wait::poll_until;
use std::fs::OpenOptions;
use std::io::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use futures_util::future::join_all;

use super::Sandbox;
use super::error::{SandboxError, io_error, with_state_left};
use super::session::LockedSandbox;
use super::state::data_dir;
use super::state::{copy_dir, delete_path};
use crate::endpoint::Endpoint;
use crate::error::{Error, Result};
use crate::rpc::{Cluster, ReadConsistency};
use crate::wait::{WaitStatus, WaitTimedOut};

crate::choice! {
    /// The kind of failure to simulate.
    pub enum Breakage {
        /// The data directory is an outdated copy, as after a VM is reverted to a snapshot.
        StaleData = "stale-data",
        /// The data directory is lost, and the member starts with `--initial-cluster-state=new`.
        Wiped = "wiped",
        /// The beginning of the database file is overwritten.
        BadDisk = "bad-disk",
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
    /// Breaks a member's data so that its process exits, and waits for that.
    ///
    /// # Errors
    /// The other members would have no quorum, or the member kept running.
    pub(crate) async fn break_member(&self, name: &str, breakage: Breakage) -> Result<super::MemberRow> {
        let mut session = self.lock_and_load().await?;
        session.member(name)?;
        let untouched = || format!("{name} was not changed");
        let others =
            self.unless_cancelled(session.others_with_quorum(name)).await.map_err(with_state_left(untouched))?;
        let half_way = || format!("the data of {name} may already be corrupt; check its state with `sandbox list`");
        session.corrupt_member(name, breakage, &others).await.map_err(with_state_left(half_way))?;
        self.member(name)?.to_row()
    }
}

impl LockedSandbox<'_> {
    async fn corrupt_member(&mut self, name: &str, breakage: Breakage, others: &[Endpoint]) -> Result<()> {
        if breakage == Breakage::StaleData {
            return self.make_stale(name, others).await;
        }
        self.stop_members(&[name.to_owned()]).await?;
        if breakage == Breakage::BadDisk {
            corrupt_database(&data_dir(&self.sandbox.directory, name).join("member/snap/db"))?;
        } else {
            self.archive_data_dir(name)?;
        }
        self.spawn_member(name)?;
        match self.wait_ended(&[name.to_owned()], EXIT_TIMEOUT).await {
            Err(error) if error.code() == WaitTimedOut::CODE => Err(survived_error(name, breakage).into()),
            other => other,
        }
    }

    /// Returns the endpoints of the other healthy members, or an error if they have no quorum.
    async fn others_with_quorum(&self, name: &str) -> Result<Vec<Endpoint>> {
        let cluster = Cluster::new(self.sandbox.profile()?)?;
        let list = cluster.list_members(ReadConsistency::Linearizable, Instant::now() + REQUEST_TIMEOUT).await?;
        let voters = list.members.iter().filter(|member| !member.is_learner);
        let others = voters.clone().filter(|member| member.name != name).flat_map(|member| member.client_urls.first());
        let others: Vec<_> = others.map(|url| Endpoint::parse(url, self.state.tls)).collect::<Result<_, _>>()?;
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let probe = async |endpoint: &Endpoint| {
            cluster.node(endpoint)?.probe_read(ReadConsistency::Linearizable, deadline).await
        };
        let answers = join_all(others.iter().map(probe)).await;
        let healthy: Vec<_> = others.into_iter().zip(answers).filter(|(_, a)| a.is_ok()).map(|(e, _)| e).collect();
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
    /// The leader knows which log entries the member has confirmed, and asks it to commit them. The old copy lacks these entries.
    async fn make_stale(&mut self, name: &str, others: &[Endpoint]) -> Result<()> {
        let names = [name.to_owned()];
        let dir = data_dir(&self.sandbox.directory, name);
        let old = self.sandbox.directory.join(format!("{name}.data.old"));
        self.stop_members(&names).await?;
        delete_path(&old)?;
        copy_data_dir(&dir, &old).await?;
        for _ in 0..ATTEMPTS {
            self.spawn_member(name)?;
            self.sandbox.wait_ready(&names, SERVE_TIMEOUT).await?;
            self.sandbox.unless_cancelled(self.write_through_other(name, others)).await?;
            self.stop_members(&names).await?;
            self.archive_data_dir(name)?;
            copy_data_dir(&old, &dir).await?;
            self.spawn_member(name)?;
            match self.wait_ended(&names, EXIT_TIMEOUT).await {
                Err(error) if error.code() == WaitTimedOut::CODE => self.stop_members(&names).await?,
                ended => return ended,
            }
        }
        Err(survived_error(name, Breakage::StaleData).into())
    }

    /// Writes keys through another member, and waits until this one has applied them.
    async fn write_through_other(&self, name: &str, others: &[Endpoint]) -> Result<()> {
        let cluster = Cluster::new(self.sandbox.profile()?)?;
        let other = others.first().ok_or_else(|| Error::internal("no other member"))?;
        let other = cluster.node(other)?;
        for number in 0..KEYS {
            let key = format!("etcdsh-sandbox/{number}");
            other
                .sandbox_client()
                .put_key(
                    &key,
                    "written by etcdsh to make a copy of the data outdated",
                    Instant::now() + REQUEST_TIMEOUT,
                )
                .await?;
        }
        let wanted = other.member_status(Instant::now() + REQUEST_TIMEOUT).await?.raft_applied_index;
        let url = self.state.client_url(self.member(name)?);
        let member = cluster.node(&Endpoint::parse(&url, self.state.tls)?)?;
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

fn survived_error(name: &str, breakage: Breakage) -> SandboxError {
    let how = match breakage {
        Breakage::StaleData => "its data directory is an outdated copy",
        Breakage::Wiped => "its data directory was lost",
        Breakage::BadDisk => "its database is corrupt",
    };
    SandboxError::MemberSurvived { member: name.to_owned(), how, seconds: EXIT_TIMEOUT.as_secs() }
}

/// Copies a data directory on a blocking thread: it may be large.
async fn copy_data_dir(from: &std::path::Path, to: &std::path::Path) -> Result<()> {
    let (from, to): (PathBuf, PathBuf) = (from.to_owned(), to.to_owned());
    let copied = tokio::task::spawn_blocking(move || copy_dir(&from, &to)).await;
    Ok(copied.map_err(Error::internal)??)
}

fn corrupt_database(db: &std::path::Path) -> Result<(), SandboxError> {
    let write = || OpenOptions::new().write(true).open(db)?.write_all(&vec![0xa5; OVERWRITTEN_BYTES]);
    write().map_err(io_error(format!("overwrite {}", db.display())))
}
