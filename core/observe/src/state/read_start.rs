//! Finds out whether a member that does not serve would start: the checks of its host, and its last failed start.

use etcdsh_host::{
    DiskCopy, ExitCause, MemberDriver, ProcessExit, RecentLog, SettingFiles, StartObstacle, StartVerdict,
};
use etcdsh_storage::format::snap::SnapFile;

use super::evidence::{MemberEvidence, ProcessFact};
use super::gather::EvidenceDepth;
use crate::call::context::CallContext;

pub(super) struct StartReader<'r> {
    pub(super) ctx: &'r CallContext<'r>,
    pub(super) driver: &'r MemberDriver,
    pub(super) depth: EvidenceDepth,
    pub(super) settings: Option<&'r SettingFiles>,
}

impl StartReader<'_> {
    /// Adds the obstacles that the host shows now. The next start of a running member does not explain its state.
    pub(super) async fn add_obstacles(&self, known: &mut MemberEvidence) {
        known.details.obstacles = match known.process {
            ProcessFact::Stopped | ProcessFact::Restarting => {
                // The owner of a mount point says nothing about the disk.
                let checks_data = known.unmounted_disk().is_none() && !known.details.is_disk_skipped;
                Box::pin(self.driver.list_obstacles(self.ctx, self.settings, checks_data)).await
            }
            _ => Vec::from_iter(self.settings.and_then(SettingFiles::find_forced_cluster)),
        };
    }

    /// Adds why the last process has exited, unless that is over: the log stays the same after a repair.
    pub(super) async fn add_exit(&self, log: &RecentLog, known: &mut MemberEvidence, files: &DiskCopy) {
        let exit = self.driver.read_exit_cause(self.ctx, log, known.process == ProcessFact::Restarting).await;
        let is_current = self.ctx.has_tried_start(&known.name) || known.details.is_disk_skipped;

        if let Some((cause, _)) = exit
            && cause.is_in_data()
        {
            let is_about_snapshot = matches!(cause, ExitCause::OldDatabase | ExitCause::LostSnapshot);
            if is_current || !is_about_snapshot || !fits_snapshot(cause, known, files) {
                known.exit = exit;
            }
            return;
        }

        let Some((verdict, summary)) = self.judge_last_start(log, exit.as_ref(), known).await else { return };
        let obstacle = match verdict {
            StartVerdict::Remains(obstacle) => obstacle,
            // A recovery tries the start again, whereas a check cannot.
            StartVerdict::Unknown(obstacle) if self.depth == EvidenceDepth::Quick => obstacle,
            StartVerdict::Unknown(obstacle) | StartVerdict::Removed(obstacle) if is_current => obstacle,
            StartVerdict::Unknown(obstacle) => {
                known.details.earlier_failure = Some(summary);
                known.details.earlier_cause = obstacle.cause;
                return;
            }
            StartVerdict::Removed(_) => {
                known.details.earlier_failure = Some(summary);
                return;
            }
        };

        known.exit = exit;
        known.details.obstacles.insert(0, obstacle);
    }

    /// Also returns the cause in a few words.
    async fn judge_last_start(
        &self,
        log: &RecentLog,
        exit: Option<&(ExitCause, String)>,
        known: &MemberEvidence,
    ) -> Option<(StartVerdict, String)> {
        let details = &known.details;
        let failure = details.supervisor.failure();

        // What a process has logged before it was killed is not the reason for that.
        let logged = log.find_failed_start(exit).filter(|_| !failure.is_some_and(ProcessExit::was_killed));
        let Some(failed) = logged.or_else(|| details.supervisor.find_failed_start()) else {
            let problem = details.supervisor.describe_problem().filter(|_| details.obstacles.is_empty())?;
            let obstacle = StartObstacle::new(None, problem.clone(), failure?.repair.clone()?);
            return Some((StartVerdict::Unknown(StartObstacle { edits_container: true, ..obstacle }), problem));
        };

        let is_checked = details.obstacles.iter().any(|found| found.cause.is_some() && found.cause == failed.cause());
        let verdict = if is_checked {
            StartVerdict::Remains(StartObstacle { step: None, ..failed.to_obstacle() })
        } else if known.unmounted_disk().is_some() && failed.cause() == Some(ExitCause::Permissions) {
            return None;
        } else {
            Box::pin(self.driver.judge_failed_start(self.ctx, &failed, self.settings)).await
        };
        Some((verdict, failed.describe_cause().to_owned()))
    }
}

/// Returns true if the file about which etcd has complained is shown to fit the newest Raft snapshot now.
fn fits_snapshot(cause: ExitCause, known: &MemberEvidence, files: &DiskCopy) -> bool {
    let Some(copy) = known.copy() else {
        return cause == ExitCause::OldDatabase
            && known.details.summary.as_ref().is_some_and(|summary| summary.reaches_snapshot);
    };
    let snapshot = files.snapshot.as_deref().and_then(|path| SnapFile::read(path).ok()).map_or(0, |file| file.index);
    copy.database.as_ref().is_ok_and(|database| (copy.log.start..=database.applied).contains(&snapshot))
}
