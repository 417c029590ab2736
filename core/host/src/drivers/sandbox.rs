//! The host driver for members of a sandbox, which run on this host.

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use etcdsh_base::caller::CallerContext;
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::Result;
use etcdsh_client::profile::TimeLimits;

use crate::data::dirs::{ArchivedData, MemberDirs, StagedData, read_local_owner};
use crate::driver::StopAndStart;
use crate::machine::{EtcdProcess, HostMachine};
use crate::process::supervisor::{ProcessEnding, ProcessExit, SupervisorReport};
use crate::sandbox::{MemberHandle, MemberRow, ProcessState, Sandbox};
use crate::settings::files::SettingSources;
use crate::settings::files::text::{FileFormat, SettingsFile};
use crate::settings::{DEFRAGMENT_THRESHOLD, EtcdSettings};
use crate::tls_files::TlsSource;
use crate::{
    BootChange, DataOwner, DiskAccess, EtcdRunner, HostProcessState, HostWork, JoinMethod, KeptSettings,
    MemberLocation, MemberSite, ProcessControl, SafetyGuards, StartConfiguration,
};

pub(crate) fn list_members(dirs: &CallerDirs, sandbox: &str) -> Result<Vec<String>> {
    Ok(Sandbox::open(dirs, sandbox)?.members()?.iter().map(|member| member.name().to_owned()).collect())
}

/// Returns the path of the one lock that stands for the hosts of all members.
pub(crate) fn locate_lock(dirs: &CallerDirs, sandbox: &str) -> Result<String> {
    Ok(Sandbox::open(dirs, sandbox)?.directory().join("change-lock").to_string_lossy().into_owned())
}

/// Takes a stopped member out of a sandbox and its profile.
pub async fn forget_sandbox_member(dirs: &CallerDirs, sandbox: &str, member: &str) -> Result<()> {
    Sandbox::open(dirs, sandbox)?.forget_member(member).await
}

/// The member need not exist yet: one with a new name can join.
#[derive(Debug)]
pub(crate) struct SandboxDriver {
    site: MemberSite,
    sandbox: Sandbox,
}

impl SandboxDriver {
    pub(crate) fn new(dirs: &CallerDirs, name: &str, member: &str, limits: TimeLimits) -> Result<Self> {
        let sandbox = Sandbox::open(dirs, name)?;
        let machine = HostMachine::new(dirs, None, limits);
        let data = sandbox.data_dir_of(member).to_string_lossy().into_owned();
        let member_dirs = MemberDirs { machine: machine.clone(), data, wal: None, inside: None, archives: None };

        let about = format!("the sandbox {}", sandbox.name());
        let site =
            MemberSite { member: member.to_owned(), about, machine, dirs: member_dirs, log: None, peer_urls: None };

        Ok(SandboxDriver { site, sandbox })
    }

    fn find_member(&self) -> Result<Option<MemberHandle>> {
        let mut members = self.sandbox.members()?.into_iter();
        Ok(members.find(|member| member.name() == self.site.member))
    }

    fn member_row(&self) -> Result<Option<MemberRow>> {
        self.find_member()?.map(|member| member.to_row()).transpose()
    }

    /// Returns the sandbox, with waits that Ctrl-C cancels.
    fn cancellable_sandbox(&self, ctx: &CallerContext<'_>) -> Sandbox {
        self.sandbox.clone().with_cancellation(ctx.cancel_token())
    }
}

impl MemberLocation for SandboxDriver {
    fn site(&self) -> &MemberSite {
        &self.site
    }

    fn is_known(&self) -> bool {
        self.peer_urls().is_some()
    }

    /// A sandbox also runs on macOS.
    fn has_linux_tools(&self) -> bool {
        false
    }

    fn kubernetes_dirs(&self) -> &'static [&'static str] {
        &[]
    }

    fn peer_urls(&self) -> Option<Vec<String>> {
        Some(vec![self.find_member().ok()??.peer_url().to_owned()])
    }
}

#[async_trait(?Send)]
impl StopAndStart for SandboxDriver {
    async fn stop(&self, ctx: &CallerContext<'_>, timeout: Duration) -> Result<()> {
        match self.find_member()? {
            Some(_) => self.cancellable_sandbox(ctx).stop_member(&self.site.member, timeout).await,
            None => Ok(()),
        }
    }

    async fn start(&self, ctx: &CallerContext<'_>, with: Option<&StartConfiguration>, timeout: Duration) -> Result<()> {
        self.cancellable_sandbox(ctx).start_member(&self.site.member, with, &[], timeout).await
    }

    async fn restart_defragmented(&self, ctx: &CallerContext<'_>, flag: &str, timeout: Duration) -> Result<()> {
        self.stop(ctx, timeout).await?;
        let flag = format!("--{flag}={DEFRAGMENT_THRESHOLD}");
        self.cancellable_sandbox(ctx).start_member(&self.site.member, None, &[flag], timeout).await
    }
}

#[async_trait(?Send)]
impl ProcessControl for SandboxDriver {
    fn join_method(&self) -> JoinMethod {
        JoinMethod::Settings
    }

    async fn process_state(&self, _: &CallerContext<'_>) -> Result<HostProcessState> {
        Ok(match self.member_row()?.map(|row| row.state) {
            // A paused process still has its files and ports open.
            Some(ProcessState::Running | ProcessState::Paused) => HostProcessState::Running,
            Some(ProcessState::Exited) if self.sandbox.is_supervised()? => HostProcessState::Running,
            Some(ProcessState::Exited | ProcessState::Stopped) | None => HostProcessState::Stopped,
        })
    }

    async fn find_process(&self, ctx: &CallerContext<'_>) -> Result<Option<EtcdProcess>> {
        let listed = self.process_id(ctx).await?.map(|pid| (pid, Duration::ZERO));
        Ok(self.site.machine.read_processes(ctx, listed.into_iter().collect()).await?.pop())
    }

    async fn process_id(&self, _: &CallerContext<'_>) -> Result<Option<String>> {
        Ok(self.member_row()?.and_then(|row| row.pid).map(|pid| pid.to_string()))
    }

    async fn find_tls_source(&self, ctx: &CallerContext<'_>) -> Result<TlsSource> {
        Ok(TlsSource::Files { settings: self.predict_settings(ctx).await?, mounts: Vec::new() })
    }

    async fn read_settings(&self, _: &CallerContext<'_>) -> Result<EtcdSettings> {
        Ok(EtcdSettings::new(&["--name", &self.site.member], &[]))
    }

    async fn predict_settings(&self, _: &CallerContext<'_>) -> Result<EtcdSettings> {
        let flags = self.sandbox.list_flags(&self.site.member)?;
        Ok(EtcdSettings::from_parts(&flags.iter().map(String::as_str).collect::<Vec<_>>(), &[], None))
    }

    async fn list_setting_sources(&self, _: &CallerContext<'_>) -> Result<SettingSources> {
        let (path, text) = self.sandbox.read_flags_file(&self.site.member)?;
        let mut file = SettingsFile::new(&path.to_string_lossy(), FileFormat::FlagLines, Some(text.as_bytes()));
        file.exists = path.exists();
        Ok(SettingSources { files: vec![file], ..SettingSources::default() })
    }

    async fn set_start_at_boot(&self, _: &CallerContext<'_>, _starts: bool) -> Result<BootChange> {
        Ok(BootChange::NotApplicable)
    }

    async fn read_supervisor(&self, ctx: &CallerContext<'_>) -> Result<SupervisorReport> {
        let mut report = SupervisorReport { starts_at_boot: Some(false), ..SupervisorReport::default() };

        if let Some(row) = self.member_row()?
            && row.state == ProcessState::Exited
        {
            let ending = row.exit_code.map_or(ProcessEnding::Unknown, ProcessEnding::from_exit_code);
            let exit = ProcessExit::new(ending, None, &self.read_log(ctx).await?);
            // The members of a sandbox are killed on purpose.
            if exit.is_crash() {
                report.last_exit = Some(exit);
            }
        }
        Ok(report)
    }

    async fn read_log_history(&self, ctx: &CallerContext<'_>, count: usize) -> Result<String> {
        let path = self.sandbox.member(&self.site.member)?.log_path();
        self.site.read_file_end(ctx, &path.to_string_lossy(), count).await
    }

    async fn read_log(&self, _: &CallerContext<'_>) -> Result<Vec<String>> {
        let Some(member) = self.find_member()? else { return Ok(Vec::new()) };
        member.read_log()
    }
}

#[async_trait(?Send)]
impl DiskAccess for SandboxDriver {
    fn manages_dirs(&self) -> bool {
        true
    }

    async fn read_owner(&self, _: &CallerContext<'_>) -> Result<DataOwner> {
        let Some(member) = self.find_member()? else { return Ok(DataOwner::None) };
        Ok(read_local_owner(&member.data_dir(), None))
    }

    /// Copies the whole data directory: a sandbox archives it as a whole, not only its `member` directory.
    async fn stage_data(&self, ctx: &CallerContext<'_>, source: &Path) -> Result<StagedData> {
        let MemberDirs { machine, data, .. } = &self.site.dirs;
        StagedData::copy_all(ctx, machine, None, &[(source.to_owned(), ".", data)]).await
    }

    async fn archive_data(&self, ctx: &CallerContext<'_>, _: Option<&StagedData>) -> Result<Option<ArchivedData>> {
        if self.find_member()?.is_none() {
            return Ok(None);
        }

        let archive = self.cancellable_sandbox(ctx).member(&self.site.member)?.archive_data().await?;
        Ok(archive.map(|path| ArchivedData { data: path.to_string_lossy().into_owned(), wal: None }))
    }
}

#[async_trait(?Send)]
impl EtcdRunner for SandboxDriver {
    async fn etcd_version(&self, _: &CallerContext<'_>) -> Result<Option<String>> {
        Ok(self.member_row()?.map(|row| row.version))
    }

    async fn list_programs(&self, _: &CallerContext<'_>) -> Result<Vec<String>> {
        Ok(self.find_member()?.iter().map(|member| member.etcd_path().to_string_lossy().into_owned()).collect())
    }
}

/// etcdsh has set up the files itself, and nothing else starts a stopped member.
#[async_trait(?Send)]
impl SafetyGuards for SandboxDriver {
    async fn check_recoverable(&self, _: &CallerContext<'_>) -> Result<()> {
        Ok(())
    }

    async fn check_unit_loaded(&self, _: &CallerContext<'_>) -> Result<()> {
        Ok(())
    }

    async fn check_profile_dirs(&self, ctx: &CallerContext<'_>) -> Result<()> {
        self.site().check_settings(self.resolve_dirs(ctx).await?, &self.read_settings(ctx).await?)
    }

    async fn check_start_config(&self, _: &CallerContext<'_>, _with: Option<&StartConfiguration>) -> Result<()> {
        Ok(())
    }

    async fn check_stays_stopped(&self, _: &CallerContext<'_>) -> Result<()> {
        Ok(())
    }

    async fn find_setting_problem(&self, _: &CallerContext<'_>, _flag: &str) -> Result<Option<String>> {
        Ok(None)
    }

    async fn precheck_commands(&self, _: &CallerContext<'_>, _work: HostWork) -> Result<()> {
        Ok(())
    }

    async fn set_join_guard(&self, _: &CallerContext<'_>) -> Result<()> {
        Ok(())
    }

    /// A member has no other settings.
    async fn remove_start_settings(&self, _: &CallerContext<'_>) -> Result<Option<KeptSettings>> {
        Ok(None)
    }

    async fn set_restore_guard(&self) -> Result<()> {
        Ok(())
    }

    async fn remove_restore_guard(&self, _: &CallerContext<'_>) -> Result<()> {
        Ok(())
    }
}
