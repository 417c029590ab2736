//! The locks on the members' hosts, or on their StatefulSet. Unlike a key in etcd, they work during an alarm, without a
//! quorum, and across a restore. Each has a record of its holder, which only the change engine interprets.

use std::cell::Cell;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use etcdsh_base::caller::CallerContext;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::error::Result;
use etcdsh_base::file::to_hex;
use etcdsh_base::units::escape_word;
use etcdsh_base::wait::sleep;
use etcdsh_client::profile::{HostsConfig, ProcessManager, Profile};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::drivers::sandbox::locate_lock;
use crate::machine::{DirectoryLock, HostMachine};
use crate::statefulset::lease::SetLease;

/// The time after which a lock ends unless it is renewed.
pub(crate) const LIFETIME: Duration = Duration::from_secs(45);
const RENEW_INTERVAL: Duration = Duration::from_secs(8);
/// The time after a renewal for which a lock counts as held. The rest of its lifetime is left for the next step.
const TRUSTED_TIME: Duration = Duration::from_secs(25);
/// The time for the other hosts, once enough have responded: before a change, and in a check.
const GRACE_FOR_CHANGE: Duration = Duration::from_secs(2);
const GRACE_FOR_CHECK: Duration = Duration::from_millis(500);
/// The attempts to take a lock that has no holder. Each reader occupies it for a moment.
const ATTEMPTS: usize = 3;

/// Returns true if the holder with this record is known to have ended.
pub(crate) type HasEndedFn = fn(&str) -> bool;

/// One lock of a platform.
#[async_trait]
pub(crate) trait PlatformLock: Send {
    /// Returns the record of the holder, if there is one.
    async fn read_holder(&mut self) -> Result<Option<String>>;

    /// Takes or renews the lock, and returns whether the last holder was another one. Fails if the lock is held.
    async fn take(&mut self, record: &str) -> Result<bool>;

    async fn release(&mut self, record: &str);
}

enum LockClaim {
    Taken { follows_other: bool },
    HeldBy(String),
}

async fn claim(lock: &mut dyn PlatformLock, record: &str) -> Result<LockClaim> {
    let mut attempt = 1;
    loop {
        let error = match lock.take(record).await {
            Ok(follows_other) => return Ok(LockClaim::Taken { follows_other }),
            Err(error) => error,
        };

        if let Some(holder) = lock.read_holder().await? {
            return Ok(LockClaim::HeldBy(holder));
        }
        if attempt == ATTEMPTS {
            return Err(error);
        }
        attempt += 1;
    }
}

/// Returns a short name for a text that is the same on every host.
pub(crate) fn name_by_hash(text: &str) -> String {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, text.as_bytes());
    to_hex(digest.as_ref().get(..8).unwrap_or_default())
}

struct NamedLock {
    /// The member whose host has the lock. None if it is that of a whole sandbox or StatefulSet.
    member: Option<String>,
    /// What it locks, such as "the host of infra1".
    place: String,
    lock: Box<dyn PlatformLock>,
}

/// Lists the locks of a profile in the order of the members' names, which is the same for all operators.
fn list_locks(ctx: &CallerContext<'_>, profile: &Profile, has_ended: HasEndedFn) -> Vec<NamedLock> {
    let dirs = ctx.caller_dirs();
    let mut locks = Vec::new();
    let mut add = |member, place: String, lock: Box<dyn PlatformLock>| locks.push(NamedLock { member, place, lock });

    match &profile.hosts {
        None => {}
        Some(HostsConfig::Sandbox { name }) => {
            if let Ok(path) = locate_lock(dirs, name) {
                let machine = HostMachine::new(dirs, None, profile.limits);
                add(None, "the sandbox".to_owned(), Box::new(DirectoryLock::new(machine, path)));
            }
        }
        Some(HostsConfig::StatefulSet(set)) => {
            add(None, "the StatefulSet".to_owned(), Box::new(SetLease::new(set, has_ended)));
        }
        Some(HostsConfig::Members(members)) => {
            for (name, host) in members {
                // The IDs change in a restore, and the clusters on one host may have members of the same name.
                let identity = match &host.runs {
                    ProcessManager::Container { name } => name,
                    _ => &host.data_dir,
                };
                // No other directory can be written by every login user on every system.
                let path = format!("/tmp/etcdsh-lock-{}", name_by_hash(identity));
                let machine = HostMachine::new(dirs, host.host.as_deref(), profile.limits);
                let place = format!("the host of {}", escape_word(name));
                add(Some(name.clone()), place, Box::new(DirectoryLock::new(machine, path)));
            }
        }
    }
    locks
}

/// The locks of a profile, as they were read at one time.
#[derive(Default)]
pub struct LockSurvey {
    reachable: Vec<NamedLock>,
    /// The records of their holders.
    pub holders: Vec<String>,
    /// Why the other hosts cannot be locked.
    pub problems: Vec<String>,
}

impl LockSurvey {
    /// Reads the locks before a change. Any two majorities have a host in common, so the change waits only for one, and
    /// not for the number of hosts that have `failed` to respond before.
    pub async fn for_change(ctx: &CallerContext<'_>, profile: &Profile, has_ended: HasEndedFn, failed: usize) -> Self {
        let locks = list_locks(ctx, profile, has_ended);
        let needed = (locks.len() / 2 + 1).min(locks.len().saturating_sub(failed));
        Self::read(locks, needed, GRACE_FOR_CHANGE).await
    }

    /// Reads the locks for a check, except on the hosts of some members. A change locks all hosts, so one of them is
    /// usually enough.
    pub async fn for_check(ctx: &CallerContext<'_>, profile: &Profile, has_ended: HasEndedFn, except: &[&str]) -> Self {
        let mut locks = list_locks(ctx, profile, has_ended);
        locks.retain(|named| named.member.as_deref().is_none_or(|member| !except.contains(&member)));

        let read = Self::read(locks, 1, GRACE_FOR_CHECK);
        tokio::time::timeout(profile.limits.for_request(), read).await.unwrap_or_default()
    }

    async fn read(locks: Vec<NamedLock>, needed: usize, grace: Duration) -> Self {
        let missing = Cell::new(needed);
        let has_enough = CancellationToken::new();
        if needed == 0 {
            has_enough.cancel();
        }

        let read_one = async |mut named: NamedLock| {
            let is_late = async {
                has_enough.cancelled().await;
                sleep(grace).await;
            };
            let holder = tokio::select! {
                read = named.lock.read_holder() => read.map_err(|error| error.to_single_line()),
                () = is_late => Err("no response in time".to_owned()),
            };

            if holder.is_ok() && missing.replace(missing.get().saturating_sub(1)) == 1 {
                has_enough.cancel();
            }
            (named, holder)
        };

        let mut survey = LockSurvey::default();
        for (named, holder) in join_all(locks.into_iter().map(read_one)).await {
            match holder {
                Ok(holder) => {
                    survey.holders.extend(holder);
                    survey.reachable.push(named);
                }
                Err(why) => survey.problems.push(describe_problem(&named.place, &why)),
            }
        }
        survey
    }

    /// Takes the locks one after the other, so that one of two operators gets them all, and keeps them until the call
    /// ends. With `ignores_holder`, a lock that is held is taken as soon as it is free.
    ///
    /// # Errors
    /// The record of another holder. No lock is kept then.
    pub async fn lock_all(self, ctx: &CallerContext<'_>, record: String, ignores_holder: bool) -> Result<(), String> {
        let stop = CancellationToken::new();
        let mut held = HostLocks { record, problems: self.problems, states: Vec::new(), stop: stop.drop_guard() };

        for NamedLock { place, mut lock, .. } in self.reachable {
            let mut state = KeptState::default();
            let asked = SystemTime::now();
            match claim(&mut *lock, &held.record).await {
                Ok(LockClaim::Taken { .. }) => state.renewed = Some(asked),
                // Two entries of the profile may name the same directory.
                Ok(LockClaim::HeldBy(holder)) if ignores_holder || holder == held.record => {}
                Ok(LockClaim::HeldBy(holder)) => {
                    held.release().await;
                    return Err(holder);
                }
                Err(error) => held.problems.push(describe_problem(&place, &error.to_single_line())),
            }

            let (sender, receiver) = watch::channel(state);
            tokio::spawn(keep_lock(lock, held.record.clone(), sender, held.stop.token().clone()));
            held.states.push(receiver);
        }

        ctx.hosts.locks.get_or_init(|| Box::new(held));
        Ok(())
    }
}

fn describe_problem(place: &str, why: &str) -> String {
    format!("{place} cannot be locked: {why}")
}

#[derive(Clone, Copy, Default)]
struct KeptState {
    /// The last renewal, unless the lock has ended since. Only this clock goes on while a laptop is suspended.
    renewed: Option<SystemTime>,
    /// True once another holder has followed this one.
    is_lost: bool,
}

/// Renews a lock until it is released. After a reboot or a lost connection, this takes it again.
async fn keep_lock(
    mut lock: Box<dyn PlatformLock>,
    record: String,
    state: watch::Sender<KeptState>,
    stop: CancellationToken,
) {
    let mut was_held = state.borrow().renewed.is_some();
    let keep = async {
        while !state.borrow().is_lost {
            sleep(RENEW_INTERVAL).await;

            let asked = SystemTime::now();
            let (renewed, has_other) = match claim(&mut *lock, &record).await {
                Ok(LockClaim::Taken { follows_other }) => (Some(asked), follows_other),
                // The host may not have noticed yet that an earlier connection is lost.
                Ok(LockClaim::HeldBy(holder)) => (None, holder != record),
                Err(_) => (None, false),
            };

            state.send_replace(KeptState { renewed, is_lost: was_held && has_other });
            was_held |= renewed.is_some();
        }
    };

    stop.run_until_cancelled(keep).await;
    lock.release(&record).await;
}

/// The locks that a call holds, for all its runs.
pub struct HostLocks {
    pub record: String,
    /// Why the other hosts are not locked.
    pub problems: Vec<String>,
    /// Each is closed once its lock is released.
    states: Vec<watch::Receiver<KeptState>>,
    stop: DropGuard,
}

impl HostLocks {
    pub fn find<'c>(ctx: &'c CallerContext<'_>) -> Option<&'c Self> {
        ctx.hosts.locks.get()?.downcast_ref()
    }

    /// Returns true if another holder has taken one of the locks. A lock that has merely ended is not lost.
    ///
    /// For example, this host is suspended for a minute, and another operator stops a member meanwhile. The last
    /// renewal is then too old, so this waits for the next one, which finds the record of that operator.
    pub async fn is_lost(&self) -> bool {
        let is_recent = |time: SystemTime| time.elapsed().unwrap_or_default() < TRUSTED_TIME;

        for mut state in self.states.iter().cloned() {
            let _ = state.wait_for(|state| state.renewed.is_none_or(is_recent)).await;
            if state.borrow().is_lost {
                return true;
            }
        }
        false
    }

    pub(crate) async fn release(&self) {
        self.stop.token().cancel();
        for mut state in self.states.iter().cloned() {
            while state.changed().await.is_ok() {}
        }
    }
}
