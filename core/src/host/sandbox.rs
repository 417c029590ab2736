//! The host driver for members of a sandbox, which run on this machine.

use std::path::Path;
use std::time::Duration;

use super::runner::HostMachine;
use super::staged_data::StagedData;
use super::{DataOwner, HostProcessState, StartConfiguration, data_owner};
use crate::caller_dirs::CallerDirs;
use crate::context::CallContext;
use crate::error::Result;
use crate::sandbox::{MemberHandle, MemberRow, ProcessState, Sandbox};

/// The host driver of a sandbox member. The member need not exist yet: one with a new name can join.
#[derive(Debug, Clone)]
pub(super) struct SandboxDriver {
    sandbox: Sandbox,
    member: String,
}

impl SandboxDriver {
    pub(super) fn new(places: &CallerDirs, sandbox: &str, member: &str) -> Result<Self> {
        Ok(SandboxDriver { sandbox: Sandbox::open(places, sandbox)?, member: member.to_owned() })
    }

    pub(super) fn describe_driver(&self) -> String {
        format!("the sandbox {}", self.sandbox.name())
    }

    pub(super) fn peer_urls(&self) -> Option<Vec<String>> {
        Some(vec![self.find_member().ok()??.peer_url().to_owned()])
    }

    pub(super) fn inspect_member(&self) -> Result<(HostProcessState, DataOwner)> {
        let Some(member) = self.find_member()? else { return Ok((HostProcessState::Stopped, DataOwner::None)) };
        let process = match member.to_row()?.state {
            // A paused process still has its files and ports open.
            ProcessState::Running | ProcessState::Paused => HostProcessState::Running,
            ProcessState::Exited | ProcessState::Stopped => HostProcessState::Stopped,
        };
        Ok((process, data_owner::read_owner(&member.data_dir(), None)))
    }

    pub(super) fn etcd_version(&self) -> Result<Option<String>> {
        Ok(self.member_row()?.map(|row| row.version))
    }

    pub(super) fn process_id(&self) -> Result<Option<String>> {
        Ok(self.member_row()?.and_then(|row| row.pid).map(|pid| pid.to_string()))
    }

    fn member_row(&self) -> Result<Option<MemberRow>> {
        self.find_member()?.map(|member| member.to_row()).transpose()
    }

    pub(super) async fn stop(&self, ctx: &CallContext<'_>, bound: Duration) -> Result<()> {
        match self.find_member()? {
            Some(_) => self.cancellable_sandbox(ctx).stop_member(&self.member, bound).await,
            None => Ok(()),
        }
    }

    pub(super) async fn start(
        &self,
        ctx: &CallContext<'_>,
        with: Option<&StartConfiguration>,
        bound: Duration,
    ) -> Result<()> {
        self.cancellable_sandbox(ctx).start_member(&self.member, with, bound).await
    }

    /// Starts the member with one more flag, for this start only.
    pub(super) async fn start_with_flag(&self, ctx: &CallContext<'_>, flag: &str, bound: Duration) -> Result<()> {
        self.cancellable_sandbox(ctx).start_member_with_flag(&self.member, flag, bound).await
    }

    pub(super) async fn archive_data(&self, ctx: &CallContext<'_>) -> Result<Option<String>> {
        if self.find_member()?.is_none() {
            return Ok(None);
        }
        let aside = self.cancellable_sandbox(ctx).member(&self.member)?.archive_data().await?;
        Ok(aside.map(|path| path.to_string_lossy().into_owned()))
    }

    /// Copies the whole data dir: a sandbox archives it as a whole, not only its `member` folder.
    pub(super) async fn stage_data(&self, ctx: &CallContext<'_>, source: &Path) -> Result<StagedData> {
        let machine = HostMachine::new(ctx.caller_dirs(), None);
        StagedData::copy_all(ctx, &machine, &source.to_string_lossy(), &[(source.to_owned(), ".", &self.data_dir())])
            .await
    }

    pub(super) fn data_dir(&self) -> String {
        self.sandbox.data_dir_of(&self.member).to_string_lossy().into_owned()
    }

    pub(super) fn read_log(&self) -> Result<Vec<String>> {
        Ok(self.find_member()?.map(|member| member.read_log()).transpose()?.unwrap_or_default())
    }

    fn find_member(&self) -> Result<Option<MemberHandle>> {
        let mut members = self.sandbox.members()?.into_iter();
        Ok(members.find(|member| member.name() == self.member))
    }

    /// Returns the sandbox, with waits that Ctrl-C cancels.
    fn cancellable_sandbox(&self, ctx: &CallContext<'_>) -> Sandbox {
        self.sandbox.clone().with_cancellation(ctx.cancel_token())
    }
}
