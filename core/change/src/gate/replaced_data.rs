//! Replaces the data of a cluster only as they were read. Nothing keeps its members from being started during a restore
//! or a rebuild, by a reboot or by a colleague, and clients then write to the data that are about to be archived.
//!
//! So the WALs are marked when the cluster is seen stopped or without a quorum, and compared before and after they are
//! renamed. For example, a reset of the root password stops three members and marks their WALs. They are started during
//! the copy, accept a write, and are stopped again. All three checksums then differ, and each log has a write after its
//! end in the plan. No data are replaced, and the members that the run has stopped are started again. No override
//! changes that, because the operator has not seen that write.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use etcdsh_base::codes;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::error::{Error, Result};
use etcdsh_base::units::escape_word;
use etcdsh_host::{DataOwner, MemberDriver, WalChecksum};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::local_history::runs::RaftLogEnd;
use etcdsh_storage::format::wal::RaftLog;

use super::StopScope;
use crate::actions::restore_cluster::{ClusterRestore, RestoreMember};
use crate::engine::{Executor, RunningStep};
use crate::plan::hosts::run_on_all;
use crate::plan::resume::has_begun_replacement;

/// What a run knows of the data that it replaces, by the names of their members.
#[derive(Default)]
pub struct ReplacedDisks {
    /// The WALs as they were read. None while the operator lets the old cluster serve.
    marks: RefCell<Option<BTreeMap<String, WalChecksum>>>,
    /// The members that have their new data from this run.
    installed: RefCell<BTreeSet<String>>,
}

impl ClusterRestore {
    /// Marks the WALs, unless that was done before. It has to come before the data are read.
    pub async fn mark_wals(&self, ctx: &CallContext<'_>) {
        if self.progress.disks.marks.borrow().is_some() {
            return;
        }

        let read = async |member: &RestoreMember| {
            let checksum = member.host.as_ref()?.read_wal_checksum(ctx).await.ok()?;
            Some((member.spec.name.clone(), checksum))
        };
        let marks = join_all(self.list_pending().map(read)).await.into_iter().flatten().collect();
        self.progress.disks.marks.replace(Some(marks));
    }

    fn find_mark(&self, name: &str) -> Option<WalChecksum> {
        self.progress.disks.marks.borrow().as_ref()?.get(name).cloned()
    }

    fn list_installed(&self) -> Vec<&RestoreMember> {
        let installed = self.progress.disks.installed.borrow();
        self.members.iter().filter(|member| installed.contains(&member.spec.name)).collect()
    }
}

impl Executor<'_> {
    /// Checks that no member has received a write since its WAL was marked.
    pub(crate) async fn check_unwritten(&self, restore: &ClusterRestore) -> Result<()> {
        if restore.progress.disks.marks.borrow().is_none() {
            return Ok(());
        }

        let check = async |member: &RestoreMember| {
            let name = &member.spec.name;
            let host = member.require_host()?;
            let checksum = host.read_wal_checksum(self.ctx).await?;
            if restore.find_mark(name).as_ref() == Some(&checksum) {
                return Ok(());
            }

            // A member without a quorum still writes its votes.
            if may_have_writes(self.ctx, host, &self.plan().log_ends).await {
                self.ctx.check_cancelled()?;
                return Err(self.refuse_later_writes(name));
            }
            restore.progress.disks.marks.borrow_mut().get_or_insert_default().insert(name.clone(), checksum);
            Ok(())
        };
        run_on_all(restore.list_pending(), check).await.map(drop)
    }

    /// Checks that the data of all members may be renamed now.
    pub(crate) async fn check_replaceable(&self, restore: &ClusterRestore) -> Result<()> {
        run_on_all(restore.list_pending(), async |member| self.check_still_stopped(self.ctx, member).await).await?;
        self.check_unwritten(restore).await
    }

    async fn check_still_stopped(&self, ctx: &CallContext<'_>, member: &RestoreMember) -> Result<()> {
        member.require_host()?.check_stopped(ctx).await.map_err(|error| self.explain_start(member, error))
    }

    fn explain_start(&self, member: &RestoreMember, error: Error) -> Error {
        if ![codes::HOST_STATE, codes::SANDBOX_STATE].contains(&error.code()) {
            return error;
        }
        self.refuse_as_stale(format!("{} has been started since it was stopped", escape_word(&member.spec.name)))
    }

    fn refuse_later_writes(&self, name: &str) -> Error {
        self.refuse_as_stale(format!("{} has been in use since its data were read", escape_word(name)))
    }
}

impl RunningStep<'_> {
    /// Archives the data of a member, and installs its new ones.
    pub(crate) async fn replace_data(&self, restore: &ClusterRestore, member: &RestoreMember) -> Result<()> {
        let name = &member.spec.name;
        let host = member.require_host()?;
        let copy = member.copy.get().ok_or_else(|| Error::internal("the new data was not copied"))?;

        // Ctrl-C must not leave a member without data.
        self.ctx.check_cancelled()?;
        let ctx = &self.ctx.without_cancellation();
        let archived = host.archive_data(ctx, Some(copy)).await.map_err(|error| self.explain_start(member, error))?;
        let archive = archived.map(|archive| member.archive.get_or_init(|| archive));
        copy.move_into_place().await?;
        restore.progress.disks.installed.borrow_mut().insert(name.clone());

        // A process that began between the check and the rename writes to the archive. Once none runs, that is final.
        let Some(archive) = archive else { return Ok(()) };
        self.check_still_stopped(ctx, member).await?;
        if restore.find_mark(name) != Some(host.read_archived_checksum(ctx, archive).await?) {
            return Err(self.refuse_later_writes(name));
        }
        Ok(())
    }

    /// Returns to the old cluster if the plan is stale, or if a reset of the root password has failed before it has
    /// replaced any data. Returns the error that ends the run.
    pub(crate) async fn turn_back(&self, restore: &ClusterRestore, error: Error) -> Error {
        let is_installing = self.action.replaces_member();
        let is_failed_reset = restore.is_reset() && !is_installing && self.ctx.check_cancelled().is_ok();
        if (error.code() != codes::STALE_PLAN && !is_failed_reset) || self.continues_installation(restore) {
            return error;
        }

        match self.put_old_data_back(restore).await {
            Ok(true) => self.gate.has_turned_back.set(true),
            Ok(false) => return error,
            Err(failure) => {
                self.ctx.warn(format!("cannot put the old data back: {}", failure.to_single_line()));
                return error;
            }
        }

        // A guard that stays only keeps a member without a WAL from starting.
        let ctx = &self.ctx.without_cancellation();
        let unguard = async |member: &RestoreMember| member.require_host()?.remove_restore_guard(ctx).await;
        if self.gate.has_begun_stop() {
            let _ = run_on_all(restore.list_pending(), unguard).await;
        }

        self.start_served().await;
        error
    }

    /// Returns true if an interrupted run has begun to install new data, so that there is no old cluster to return to.
    fn continues_installation(&self, restore: &ClusterRestore) -> bool {
        self.ctx.resume_state().is_some_and(has_begun_replacement)
            || restore.members.iter().any(|member| member.is_restored)
    }

    /// Returns false if the new data stay, because they have received writes too, or one member has only a part of them.
    async fn put_old_data_back(&self, restore: &ClusterRestore) -> Result<bool> {
        let ctx = &self.ctx.without_cancellation();
        let installed = restore.list_installed();
        if !installed.is_empty() {
            self.stop_together(StopScope::WholeCluster, &[]).await?;
        }

        for member in restore.list_pending() {
            let host = member.require_host()?;
            let must_stay = if installed.iter().any(|own| own.id == member.id) {
                may_have_writes(ctx, host, &[]).await
            } else {
                let new = DataOwner::Member { member: member.id, cluster: restore.cluster_id };
                member.archive.get().is_some() || host.read_owner(ctx).await.is_ok_and(|owner| owner == new)
            };
            if must_stay {
                return Ok(false);
            }
        }

        run_on_all(installed, async |member| member.require_host()?.put_back(ctx, member.archive.get()).await).await?;
        Ok(true)
    }
}

/// Returns false if a member's WAL shows that it has no write after the end of its cluster's log.
async fn may_have_writes(ctx: &CallContext<'_>, host: &MemberDriver, ends: &[RaftLogEnd]) -> bool {
    let end = match host.read_owner(ctx).await {
        Ok(DataOwner::None) => return false,
        Ok(DataOwner::Member { cluster, .. }) => ends.iter().find(|end| end.cluster == cluster),
        Ok(DataOwner::Unknown(_)) | Err(_) => return true,
    };

    let Ok(wal) = host.copy_wal_after(ctx, end.map_or(0, |end| end.index)).await else { return true };
    RaftLog::read(wal.path()).map_or(true, |log| has_write_after(&log, end))
}

/// Without an end, the cluster had no log when the plan was made, so each write counts.
fn has_write_after(log: &RaftLog, end: Option<&RaftLogEnd>) -> bool {
    let (term, index) = match end {
        Some(end) => (end.term, end.index),
        None if log.is_restored => (0, log.start),
        None => (0, 0),
    };

    // A new leader can replace entries that were not committed, so a later write need not have a higher index.
    let is_later = |at: u64| at > index || log.get(at).is_some_and(|entry| entry.term > term);
    log.start > index || log.list_writes().any(is_later)
}

#[cfg(test)]
mod tests {
    use etcdsh_base::id::ClusterId;
    use etcdsh_storage::format::wal::LogEntry;
    use rstest::rstest;

    use super::*;

    /// An entry is a write or an election. The first has the term 2, and the plan has seen three entries of that term.
    #[rstest]
    #[case::as_planned(0, "www", false)]
    #[case::behind(0, "w", false)]
    #[case::only_elections(0, "wwwee", false)]
    #[case::written_by_the_same_leader(0, "wwww", true)]
    #[case::written_after_an_election(0, "wwwew", true)]
    #[case::tail_is_replaced(0, "wew", true)]
    #[case::has_received_a_later_snapshot(4, "", true)]
    fn write_counts_if_the_plan_has_not_seen_it(#[case] start: u64, #[case] kinds: &str, #[case] expected: bool) {
        let end = RaftLogEnd { cluster: ClusterId(1), term: 2, index: 3 };
        assert_eq!(has_write_after(&build_log(start, kinds), Some(&end)), expected);
    }

    #[rstest]
    #[case::bootstrapped(0, false, "e", false)]
    #[case::used(0, false, "ew", true)]
    #[case::disk_has_appeared(9, false, "", true)]
    #[case::restored(3, true, "e", false)]
    #[case::restored_and_used(3, true, "ew", true)]
    fn each_write_of_an_unknown_cluster_counts(
        #[case] start: u64,
        #[case] is_restored: bool,
        #[case] kinds: &str,
        #[case] expected: bool,
    ) {
        assert_eq!(has_write_after(&RaftLog { is_restored, ..build_log(start, kinds) }, None), expected);
    }

    fn build_log(start: u64, kinds: &str) -> RaftLog {
        let mut log = RaftLog { start, last_term: 2, ..RaftLog::default() };
        for kind in kinds.chars() {
            log.last_term += u64::from(kind == 'e');
            log.entries.push(LogEntry { term: log.last_term, checksum: 0, is_write: kind == 'w' });
        }
        log
    }
}
