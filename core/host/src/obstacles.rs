//! What keeps a member from starting, whatever its data are. The checks here see the host as it is now. `logged` adds
//! the cause of the last failed start, and `addresses` compares the settings of all members.

pub(crate) mod addresses;
mod listeners;
mod logged;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::codes;
use etcdsh_base::error::Result;
use etcdsh_base::units::{escape_word, quote_argument};
use serde::{Deserialize, Serialize};

use crate::{ExitCause, MemberDriver, SettingEdit, SettingFiles, SettingPlace};
pub use listeners::correct_listeners;
pub use logged::{FailedStart, StartVerdict};

/// A cause that the operator has to remove on a member's host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartObstacle {
    /// The exit of etcd that it leads to.
    #[serde(skip)]
    pub cause: Option<ExitCause>,
    /// A clause about the member.
    pub problem: String,
    /// What to do on the host, besides the edits.
    pub step: Option<String>,
    /// True if that step may change the definition of a container or a unit.
    pub edits_container: bool,
    /// The setting that is wrong.
    pub setting: Option<String>,
    pub edits: Vec<(SettingEdit, SettingPlace)>,
    /// The arguments with which `setting unset` and `setting set` remove it; none if they would be refused.
    pub command_edits: Vec<SettingEdit>,
    /// True if etcd starts in spite of it, but is not reached.
    pub allows_start: bool,
}

impl StartObstacle {
    pub fn new(cause: Option<ExitCause>, problem: impl Into<String>, step: impl Into<String>) -> Self {
        StartObstacle { cause, problem: problem.into(), step: Some(step.into()), ..Self::default() }
    }

    /// Returns false if it only quotes the log, and another obstacle has the repair.
    pub fn has_repair(&self) -> bool {
        self.step.is_some() || !self.edits.is_empty()
    }

    /// Returns true if its removal may change a container or a unit, and not only a file that etcd reads.
    pub fn may_edit_definition(&self) -> bool {
        let is_in_container = self.edits.iter().any(|(_, place)| place.find_recreation().is_some());
        is_in_container || (self.edits_container && self.step.is_some())
    }

    pub(crate) fn with_command(cause: ExitCause, problem: String, line: &str) -> Self {
        Self::new(Some(cause), problem, format!("run `{line}`"))
    }
}

/// Adds obstacles with corrected lines. They replace those of the same setting, and the general step for the same exit.
pub fn merge_obstacles(mut known: Vec<StartObstacle>, corrections: Vec<StartObstacle>) -> Vec<StartObstacle> {
    known.retain(|old| corrections.iter().all(|new| new.setting != old.setting));
    for old in known.iter_mut().filter(|old| old.setting.is_none() && old.cause.is_some()) {
        if corrections.iter().any(|new| new.cause == old.cause) {
            old.step = None;
        }
    }
    [known, corrections].concat()
}

impl MemberDriver {
    /// Lists what is shown to make the next start fail, or to make etcdsh refuse it. A check that cannot run finds
    /// nothing. The data directory is left out unless `checks_data` is set.
    pub async fn list_obstacles(
        &self,
        ctx: &CallerContext<'_>,
        files: Option<&SettingFiles>,
        checks_data: bool,
    ) -> Vec<StartObstacle> {
        let of_settings = async { self.list_setting_obstacles(ctx, files?).await.into() };
        let of_data = async { if checks_data { self.find_data_obstacle(ctx).await } else { Ok(None) } };
        let (of_driver, of_files, of_settings, of_data) = tokio::join!(
            Box::pin(self.list_driver_obstacles(ctx)),
            Box::pin(self.list_file_obstacles(ctx)),
            Box::pin(of_settings),
            Box::pin(of_data),
        );

        let mut obstacles = of_driver.unwrap_or_default();
        obstacles.extend(of_files.unwrap_or_default());
        obstacles.extend(Option::<Vec<_>>::unwrap_or_default(of_settings));
        obstacles.extend(of_data.unwrap_or_default());

        if let Err(error) = self.check_unit_loaded(ctx).await
            && error.code() == codes::UNIT_CHANGED
        {
            obstacles.push(StartObstacle::new(None, "its unit was edited, but not reloaded", RELOAD_UNITS));
        }
        obstacles
    }

    async fn list_setting_obstacles(&self, ctx: &CallerContext<'_>, files: &SettingFiles) -> Vec<StartObstacle> {
        let mut problems = self.validate_settings(ctx, files.settings(), None).await;
        problems.retain(|problem| problem.is_fatal);
        files.list_obstacles(&problems)
    }

    /// On a read-only disk, the check of the access would blame the owner.
    async fn find_data_obstacle(&self, ctx: &CallerContext<'_>) -> Result<Option<StartObstacle>> {
        if !self.has_own_mounts() {
            return Ok(None);
        }

        let dirs = self.resolve_dirs(ctx).await?;
        let mut machine = dirs.machine.clone();
        machine.sudo = false;
        let mount = machine.run_query(ctx, &["findmnt", "-no", "OPTIONS,TARGET", "-T", &dirs.data]).await;
        if let Ok(mount) = mount
            && let Some((options, point)) = mount.stdout_text().lines().last().and_then(|line| line.split_once(' '))
            && options.starts_with("ro,")
            && self.runs_in_host_mounts(ctx).await
        {
            let problem = format!("{} is mounted read-only", escape_word(point.trim()));
            let remount = format!("mount -o remount,rw {}", quote_argument(point.trim()));
            let step = format!("check the kernel log for disk errors, and then run `{remount}`");
            return Ok(Some(StartObstacle::new(Some(ExitCause::ReadOnlyDisk), problem, step)));
        }

        Ok(self.find_denied_data(ctx, true).await?.map(|denied| denied.into_obstacle()))
    }

    /// A check that runs as a hardened service, or in a pod, may see any disk as read-only.
    async fn runs_in_host_mounts(&self, ctx: &CallerContext<'_>) -> bool {
        let words = ["readlink", "--", "/proc/self/ns/mnt", "/proc/1/ns/mnt"];
        let text = self.site().machine.read_output(ctx, &words).await.unwrap_or_default();
        matches!(text.lines().collect::<Vec<_>>()[..], [own, first] if own == first)
    }
}

pub(crate) const RELOAD_UNITS: &str = "run `systemctl daemon-reload`";
