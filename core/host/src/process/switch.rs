//! All that stops or starts a member. A [`MemberDriver`] by itself can do neither.

use std::ops::Deref;
use std::time::Duration;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;

use crate::driver::StopAndStart;
use crate::machine::boot::REBOOT;
use crate::{HostError, HostProcessState, MemberDriver, SettingChange};

/// A shell reports a signal as this number plus that of the signal.
const SIGNAL_BASE: i32 = 128;

/// The means to stop and start one member. Only the gate of the change engine creates one.
pub struct ProcessSwitch(MemberDriver);

impl Deref for ProcessSwitch {
    type Target = dyn StopAndStart;

    fn deref(&self) -> &Self::Target {
        &*self.0.0
    }
}

impl ProcessSwitch {
    pub fn new(host: &MemberDriver) -> Self {
        ProcessSwitch(host.clone())
    }

    /// Stops the member. A frozen process is killed first, so that it does not wake up and act on what it knew.
    pub async fn fence(&self, ctx: &CallerContext<'_>, is_frozen: bool, timeout: Duration) -> Result<()> {
        if is_frozen && let Some(pid) = self.process_id(ctx).await? {
            self.kill_process(&pid).await;
        }

        self.stop(ctx, timeout).await?;
        match self.process_state(ctx).await? {
            HostProcessState::Stopped => Ok(()),
            _ => self.check_stopped(ctx).await,
        }
    }

    /// Writes the member's settings, and restarts or starts it.
    pub async fn restart_with_settings(
        &self,
        ctx: &CallerContext<'_>,
        change: &SettingChange,
        timeout: Duration,
    ) -> Result<()> {
        if !self.restarts_on_edit() {
            change.write_files(&**self, ctx).await?;
            return self.restart(ctx, timeout).await;
        }

        change.check_files(&**self, ctx).await?;
        self.stop(ctx, timeout).await?;
        let written = change.write_files(&**self, ctx).await;
        let started = self.start(ctx, None, timeout).await;
        written.and(started)
    }

    /// Tries to kill the member's etcd while it is being stopped. Only that stop shows whether it has ended.
    pub async fn cut_shutdown_short(&self, ctx: &CallerContext<'_>) {
        if let Ok(Some(process)) = self.find_process(ctx).await {
            self.kill_process(&process.pid).await;
        }
    }

    /// Asks the host to reboot. Only a new boot ID proves that it has, because the shutdown may end the command.
    pub async fn request_reboot(&self) -> Result<()> {
        match self.site().machine.run_action(&REBOOT).await {
            Ok(_) | Err(HostError::Unreachable { .. } | HostError::CommandTimedOut { .. }) => Ok(()),
            Err(HostError::CommandFailed { code, .. }) if code > SIGNAL_BASE => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    async fn kill_process(&self, pid: &str) {
        if let Err(error) = self.site().machine.run_action(&["sh", "-c", "kill -s KILL \"$0\"", pid]).await {
            tracing::debug!(member = self.0.member_name(), %error, "cannot kill the process");
        }
    }
}
