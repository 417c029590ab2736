//! The host driver for members that run as systemd units, on this host or over ssh.
//!
//! A start configuration is written to an environment file that the unit reads last, or into etcd's config file if
//! there is one. Flags override variables, so a unit with conflicting flags gets a join WAL instead.
//!
//! systemd starts an enabled unit at each boot, and an etcd without data bootstraps a new cluster. So some drop-ins
//! persist across reboots: one makes a member that is being replaced join the existing cluster, and two keep a member
//! that awaits restored data or a join WAL from starting without a WAL.

mod boot;
mod cleanup;
mod join;
mod k3s;
mod obstacles;
mod overrides;
mod sources;
mod supervisor;
mod unit_state;

use std::time::Duration;

use async_trait::async_trait;
use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::wait::{WaitStatus, poll_until};

use crate::driver::StopAndStart;
use crate::error::with_state_left;
use crate::machine::{EtcdProcess, READ_LOG_LINES};
use crate::process::supervisor::SupervisorReport;
use crate::settings::files::SettingSources;
use crate::settings::files::text::EnvDialect;
use crate::settings::start_files::StartFile;
use crate::settings::{
    DEFRAGMENT_THRESHOLD, EtcdSettings, etcd_command, is_container_engine, join_only_variable, set_in_config_file,
    set_in_env_file, variable_for_flag, with_flag_in_config_file,
};
use crate::tls_files::TlsSource;
use crate::{
    BootChange, DiskAccess, EtcdRunner, HostError, HostProcessState, HostWork, JoinMethod, KeptSettings,
    MemberLocation, MemberSite, ProcessControl, START_IGNORED, SafetyGuards, StartConfiguration, StartObstacle,
    StartProgress, wait_until_stable,
};
pub(crate) use unit_state::{UnitState, parse_volumes};

/// The time that a process may take to end after its unit has stopped.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
const UNIT_PROPERTIES: &str = "LoadState,ActiveState,SubState,MainPID,Job,ExecStart,Environment,EnvironmentFiles,UnsetEnvironment,InvocationID,BindPaths,BindReadOnlyPaths,TriggeredBy,NeedDaemonReload,RefuseManualStart,RefuseManualStop,NRestarts,User,Group,SupplementaryGroups,DynamicUser,WorkingDirectory,FragmentPath,DropInPaths,ExecMainStatus";
/// The command that makes systemd read changed units.
pub(crate) const DAEMON_RELOAD: [&str; 3] = ["systemctl", "--no-ask-password", "daemon-reload"];
/// The names of our files in the unit's drop-in directory. Drop-ins are read in alphabetical order, and `~` sorts after
/// all usual names.
const START_FILES: [&str; 2] = ["~etcdsh-start.conf", "etcdsh-start.env"];
const JOIN_FILES: [&str; 2] = ["~etcdsh-until-joined.conf", "etcdsh-until-joined.env"];
const KEPT_FILES: [&str; 2] = ["~etcdsh-member.conf", "etcdsh-member.env"];
const RESTORE_FILE: &str = "~etcdsh-until-restored.conf";
const JOIN_WAL_FILE: &str = "~etcdsh-until-wal.conf";
const DEFRAGMENT_FILE: &str = "~etcdsh-defragment.conf";
/// etcd reports that it is ready only after a defragmentation or a join, and systemd would kill it after 90 s.
const NO_START_TIMEOUT: &str = "[Service]\nTimeoutStartSec=0\n";

#[derive(Debug)]
pub(crate) struct SystemdDriver {
    pub(crate) site: MemberSite,
    pub(crate) unit: String,
    /// The environment file for the start configuration. Without it, a file next to the drop-in is used.
    pub(crate) env_file: Option<String>,
    /// The directory for drop-ins.
    pub(crate) drop_ins: Option<String>,
    /// True if the unit runs k3s, which embeds etcd.
    pub(crate) is_k3s: bool,
    /// The method in the profile.
    pub(crate) join: Option<JoinMethod>,
}

impl MemberLocation for SystemdDriver {
    fn site(&self) -> &MemberSite {
        &self.site
    }
}

#[async_trait(?Send)]
impl StopAndStart for SystemdDriver {
    async fn stop(&self, ctx: &CallerContext<'_>, timeout: Duration) -> Result<()> {
        // A process without the unit, or one that outlives it (`KillMode=process`), is an error before the member is
        // removed.
        if !self.is_running(ctx).await? {
            return Ok(());
        }

        self.run_systemctl(&["--no-block", "stop"]).await?;
        let check_stopped = async || {
            let state = self.read_unit_state(ctx).await?;
            Ok(if state.process_state() == HostProcessState::Stopped {
                WaitStatus::Ready(())
            } else {
                WaitStatus::NotYet(state.describe_state())
            })
        };
        let left = || format!("a stop of {} was requested", self.site.about);
        let what = format!("{} has stopped", self.site.about);
        poll_until(ctx, &what, timeout, check_stopped).await.map_err(with_state_left(left))?;

        let check_gone = async || {
            Ok(match self.find_process(ctx).await? {
                Some(process) => WaitStatus::NotYet(format!("process {} is still running", process.pid)),
                None => WaitStatus::Ready(()),
            })
        };
        // A container may end shortly after the client that started it. A process that stays is reported below.
        let _ = poll_until(ctx, &format!("the process of {} has stopped", self.site.about), LINGER_TIMEOUT, check_gone)
            .await;
        self.is_running(ctx).await.map(drop)
    }

    async fn start(&self, ctx: &CallerContext<'_>, with: Option<&StartConfiguration>, timeout: Duration) -> Result<()> {
        let state = self.read_unit_state(ctx).await?;
        if state.process_state() != HostProcessState::Stopped {
            if with.is_some() {
                return Err(self.site.running_error(START_IGNORED));
            }
            // The pause before an automatic restart can be long.
            if state.get("SubState").starts_with("auto-restart") {
                return self.restart(ctx, timeout).await;
            }
            return Ok(());
        }

        if let Some(with) = with {
            self.check_start_config(ctx, Some(with)).await?;
            self.write_variables(ctx, &with.to_variables(), &self.drop_in_dir(), START_FILES).await?;
            // The guard of an abandoned change would keep the member from starting.
            self.remove_drop_in(ctx, &[RESTORE_FILE, JOIN_WAL_FILE]).await?;
        }

        // systemd refuses to start a unit that has reached its start limit. For other units this may fail.
        let _ = self.run_systemctl(&["reset-failed"]).await;
        self.run_systemctl(&["--no-block", "start"]).await?;
        let left = || format!("a start of {} was requested", self.site.about);
        self.wait_until_stable(ctx, timeout, state.get("InvocationID")).await.map_err(with_state_left(left))
    }

    /// Restarts the unit in one job. A stop also stops the units that require this one, and only a restart job starts
    /// them again.
    async fn restart(&self, ctx: &CallerContext<'_>, timeout: Duration) -> Result<()> {
        let old = self.read_unit_state(ctx).await?;
        if old.process_state() == HostProcessState::Stopped {
            return self.start(ctx, None, timeout).await;
        }

        let _ = self.run_systemctl(&["reset-failed"]).await;
        self.run_systemctl(&["--no-block", "restart"]).await?;

        let check_stopped = async || {
            let state = self.read_unit_state(ctx).await?;
            // A unit that was waiting for its automatic restart had no process, so its invocation is compared too.
            let is_same = state.main_pid() == old.main_pid() && state.get("InvocationID") == old.get("InvocationID");
            Ok(if is_same { WaitStatus::NotYet(state.describe_state()) } else { WaitStatus::Ready(()) })
        };

        let left = || format!("a restart of {} was requested", self.site.about);
        let what = format!("{} has stopped", self.site.about);
        poll_until(ctx, &what, timeout, check_stopped).await.map_err(with_state_left(left))?;
        self.wait_until_stable(ctx, timeout, old.get("InvocationID")).await.map_err(with_state_left(left))
    }

    async fn restart_defragmented(&self, ctx: &CallerContext<'_>, flag: &str, timeout: Duration) -> Result<()> {
        let settings = self.read_settings(ctx).await?;
        let file = format!("{}/{DEFRAGMENT_FILE}", self.drop_in_dir());
        let mut drop_in = NO_START_TIMEOUT.to_owned();
        // etcd does not start with both a flag and its variable.
        if !settings.is_on(flag) && settings.config_file.is_none() {
            drop_in += &format!("Environment={}={DEFRAGMENT_THRESHOLD}\n", variable_for_flag(flag));
        }
        self.write_drop_in(&file, &drop_in).await?;

        let restart = self.restart(ctx, timeout);
        let restarted = match &settings.config_file {
            Some(config) if !settings.is_on(flag) => {
                with_flag_in_config_file(ctx, &self.site.machine, config, flag, restart).await
            }
            _ => restart.await,
        };

        // Later starts must not defragment. This one may still be defragmenting, so the start timeout stays disabled.
        self.write_drop_in(&file, NO_START_TIMEOUT).await?;
        restarted
    }
}

#[async_trait(?Send)]
impl ProcessControl for SystemdDriver {
    fn join_method(&self) -> JoinMethod {
        self.join.unwrap_or(JoinMethod::Settings)
    }

    async fn choose_join_method(&self, ctx: &CallerContext<'_>) -> Result<JoinMethod> {
        match self.join {
            Some(method) => Ok(method),
            None => self.detect_join_method(ctx).await,
        }
    }

    async fn process_state(&self, ctx: &CallerContext<'_>) -> Result<HostProcessState> {
        Ok(match self.read_unit_state(ctx).await?.process_state() {
            // etcd may have been started without the unit.
            HostProcessState::Stopped if self.find_process(ctx).await?.is_some() => HostProcessState::Running,
            process => process,
        })
    }

    async fn find_process(&self, ctx: &CallerContext<'_>) -> Result<Option<EtcdProcess>> {
        if self.is_k3s { self.find_k3s_process(ctx).await } else { self.site.dirs.find_process(ctx).await }
    }

    async fn process_id(&self, ctx: &CallerContext<'_>) -> Result<Option<String>> {
        match self.read_unit_state(ctx).await?.main_pid() {
            "" => Ok(self.find_process(ctx).await?.map(|process| process.pid)),
            pid => Ok(Some(pid.to_owned())),
        }
    }

    async fn is_running(&self, ctx: &CallerContext<'_>) -> Result<bool> {
        if self.read_unit_state(ctx).await?.process_state() != HostProcessState::Stopped {
            return Ok(true);
        }
        let Some(process) = self.find_process(ctx).await? else { return Ok(false) };
        Err(self.site.stray_process_error(&process.pid, &format!("the unit {}", self.unit)))
    }

    async fn find_tls_source(&self, ctx: &CallerContext<'_>) -> Result<TlsSource> {
        let (state, settings) = self.read_setup(ctx).await?;
        let line = state.expand_command_line();
        let words: Vec<_> = line.split_whitespace().collect();

        let mut paths: Vec<_> = state.bind_paths().chain(parse_volumes(&words)).collect();
        if !paths.is_empty() {
            paths.insert(0, ("/", "/"));
        }
        Ok(TlsSource::Files {
            settings,
            mounts: paths.into_iter().map(|(from, to)| (to.into(), Some(from.into()))).collect(),
        })
    }

    async fn read_settings(&self, ctx: &CallerContext<'_>) -> Result<EtcdSettings> {
        Ok(self.read_setup(ctx).await?.1)
    }

    async fn predict_settings(&self, ctx: &CallerContext<'_>) -> Result<EtcdSettings> {
        self.read_exact_settings(ctx).await
    }

    async fn list_setting_sources(&self, ctx: &CallerContext<'_>) -> Result<SettingSources> {
        self.read_sources(ctx).await
    }

    async fn read_own_settings(&self, ctx: &CallerContext<'_>) -> Result<EtcdSettings> {
        let (mut state, settings) = self.read_setup(ctx).await?;
        state.take_etcdsh_files();
        Ok(if settings.config_file.is_some() { settings } else { state.parse_settings() })
    }

    async fn find_configured_user(&self, ctx: &CallerContext<'_>) -> Result<Option<String>> {
        let state = self.read_unit_state(ctx).await?;
        let line = state.command_line();
        if state.get("DynamicUser") == "yes" || !self.read_start_script(ctx, &line).await?.is_empty() {
            return Ok(None);
        }

        let user = state.get("User");
        if !user.is_empty() {
            return Ok(Some([user, state.get("Group")].join(":").trim_end_matches(':').to_owned()));
        }

        // Another program may switch to another user.
        let runs_etcd = line.first().is_some_and(|program| program.ends_with("/etcd"));
        Ok(runs_etcd.then(|| "0".to_owned()))
    }

    async fn list_further_groups(&self, ctx: &CallerContext<'_>) -> Result<String> {
        Ok(self.read_unit_state(ctx).await?.get("SupplementaryGroups").replace(' ', ","))
    }

    async fn read_log_history(&self, ctx: &CallerContext<'_>, count: usize) -> Result<String> {
        if let Some(file) = &self.site.log {
            return self.site.read_file_end(ctx, file, count).await;
        }

        // With -u, the journal also has what systemd says about the unit, such as a kill for lack of memory.
        let count = count.to_string();
        let words = ["journalctl", "--no-pager", "-q", "--all", "-o", "json", "-n", &count, "-u", &self.unit];
        self.site.machine.with_long_output().read_output(ctx, &words).await
    }

    async fn read_log(&self, ctx: &CallerContext<'_>) -> Result<Vec<String>> {
        if let Some(file) = &self.site.log {
            return self.site.machine.read_last_lines(ctx, file).await;
        }

        self.read_journal(ctx, self.read_unit_state(ctx).await?.get("InvocationID")).await
    }

    async fn set_start_at_boot(&self, ctx: &CallerContext<'_>, starts: bool) -> Result<BootChange> {
        self.switch_unit_file(ctx, starts).await
    }

    async fn would_set_start_at_boot(&self, ctx: &CallerContext<'_>, starts: bool) -> Result<bool> {
        Ok(self.is_unit_enabled(ctx).await? == Some(!starts))
    }

    async fn precheck_start_at_boot(&self, ctx: &CallerContext<'_>, starts: bool) -> Result<()> {
        self.precheck_unit_file(ctx, starts).await
    }

    async fn check_lasting_settings(&self, ctx: &CallerContext<'_>, has_remote_peers: bool) -> Result<()> {
        self.check_name_and_urls(ctx, has_remote_peers).await
    }

    async fn read_supervisor(&self, ctx: &CallerContext<'_>) -> Result<SupervisorReport> {
        self.read_report(ctx).await
    }

    async fn list_driver_obstacles(&self, ctx: &CallerContext<'_>) -> Result<Vec<StartObstacle>> {
        self.list_unit_obstacles(ctx).await
    }

    async fn uses_host_network(&self, ctx: &CallerContext<'_>) -> bool {
        let Ok(state) = self.read_unit_state(ctx).await else { return false };
        self.read_start_script(ctx, &state.command_line()).await.is_ok_and(|script| script.is_empty())
    }
}

impl DiskAccess for SystemdDriver {}

#[async_trait(?Send)]
impl EtcdRunner for SystemdDriver {
    /// Runs `etcd --version`, but only if the unit starts etcd itself. A script named etcd might start a member instead
    /// of printing the version.
    async fn etcd_version(&self, ctx: &CallerContext<'_>) -> Result<Option<String>> {
        let state = self.read_unit_state(ctx).await?;
        let Some(program) = state.command_line().first().copied() else { return Ok(None) };
        if !program.ends_with("/etcd") || !self.read_start_script(ctx, &[program]).await?.is_empty() {
            return Ok(None);
        }

        let done = self.site.machine.run_query(ctx, &[program, "--version"]).await?;
        Ok(parse_version(&done.stdout_text()))
    }

    async fn list_start_files(&self, ctx: &CallerContext<'_>) -> Result<Vec<StartFile>> {
        let (state, settings) = self.read_setup(ctx).await?;
        let program = state.command_line().first().and_then(|program| state.host_path(program));

        let mut files = Vec::from_iter(program.map(StartFile::Program));
        let binary = state.env_texts.iter().filter(|(_, text)| text.contains('\0')).map(|(path, _)| path.as_str());
        files.extend(state.required_env_files().chain(binary).map(|file| StartFile::Environment(file.to_owned())));
        if !self.is_k3s {
            files.extend(settings.config_file.map(StartFile::Config));
        }
        Ok(files)
    }

    async fn list_programs(&self, ctx: &CallerContext<'_>) -> Result<Vec<String>> {
        // A script that starts etcd would ignore the flags.
        let is_binary = self.etcd_version(ctx).await?.is_some();
        let state = self.read_unit_state(ctx).await?;
        if is_binary && let Some(&program) = state.command_line().first() {
            return Ok(vec![program.to_owned()]);
        }
        Ok(Vec::new())
    }
}

#[async_trait(?Send)]
impl SafetyGuards for SystemdDriver {
    /// The steps of the plan check all that they need.
    async fn check_recoverable(&self, _: &CallerContext<'_>) -> Result<()> {
        Ok(())
    }

    async fn check_unit_loaded(&self, ctx: &CallerContext<'_>) -> Result<()> {
        let is_changed = self.read_unit_state(ctx).await?.get("NeedDaemonReload") == "yes";
        if is_changed { Err(HostError::UnitChanged { by: self.site.about.clone() }.into()) } else { Ok(()) }
    }

    async fn check_profile_dirs(&self, ctx: &CallerContext<'_>) -> Result<()> {
        self.check_setup(&self.read_join_setup(ctx).await?)
    }

    async fn check_start_config(&self, ctx: &CallerContext<'_>, with: Option<&StartConfiguration>) -> Result<()> {
        self.check_join(ctx, with).await
    }

    /// Checks that no path, timer or socket unit would start the unit again after a stop.
    async fn check_stays_stopped(&self, ctx: &CallerContext<'_>) -> Result<()> {
        for trigger in self.read_unit_state(ctx).await?.get("TriggeredBy").split_whitespace() {
            if self.site.machine.is_true(ctx, &["systemctl", "is-active", "--", trigger]).await? {
                let member = self.site.member.clone();
                let by = self.site.about.clone();
                let trigger = trigger.to_owned();
                return Err(HostError::ActiveTrigger { member, by, trigger }.into());
            }
        }
        Ok(())
    }

    async fn find_setting_problem(&self, ctx: &CallerContext<'_>, flag: &str) -> Result<Option<String>> {
        let (state, settings) = self.read_setup(ctx).await?;
        if settings.is_on(flag) {
            return Ok(None);
        }

        if settings.config_file.is_some() {
            if !settings.has_fixed_config_file() {
                return Ok(None);
            }
            return Ok(Some("the config file is unreadable, or does not have one setting per line".to_owned()));
        }

        if self.read_start_script(ctx, &state.command_line()).await?.is_empty() {
            return Ok(None);
        }
        let why = "etcd is started by a script or a container engine, which may not pass on environment variables";
        Ok(Some(why.to_owned()))
    }

    /// A stop cannot be tried, so sudo and systemd are asked whether they would allow it.
    async fn precheck_commands(&self, ctx: &CallerContext<'_>, work: HostWork) -> Result<()> {
        let state = self.read_unit_state(ctx).await?;
        let is_active = state.get("ActiveState") == "active";
        let verbs: &[&str] = match work {
            HostWork::Stop => &["stop"],
            HostWork::Restart | HostWork::RestartWithSetting if is_active => &["restart"],
            HostWork::Start | HostWork::Restart | HostWork::RestartWithSetting => &["start"],
            HostWork::Replace | HostWork::Restore => &["stop", "start"],
        };

        for (setting, harmless) in [("RefuseManualStop", ["start"]), ("RefuseManualStart", ["stop"])] {
            if state.get(setting) == "yes" && verbs != harmless {
                return Err(HostError::UnitRefuses { by: self.site.about.clone(), setting }.into());
            }
        }
        for verb in verbs {
            self.site.machine.check_sudo_rule(ctx, &self.systemctl_command(&["--no-block", verb])).await?;
        }

        // `reset-failed` needs the same permission as a stop. It also clears the failed state and the restart count, so
        // for root, who always has the permission, it is skipped unless there is nothing to clear.
        let is_root = self.site.machine.sudo || self.site.machine.read_output(ctx, &["id", "-u"]).await?.trim() == "0";
        let has_restarted = !matches!(state.get("NRestarts"), "" | "0");
        let has_nothing_to_clear = is_active && !has_restarted;
        let must_prove_permission = !is_root && state.get("ActiveState") != "inactive";
        if has_nothing_to_clear || must_prove_permission {
            self.run_systemctl(&["reset-failed"]).await?;
        }
        if verbs.contains(&"stop") {
            self.find_process(ctx).await?;
        }

        self.precheck_written_files(ctx, work).await
    }

    async fn set_join_guard(&self, ctx: &CallerContext<'_>) -> Result<()> {
        if self.choose_join_method(ctx).await? == JoinMethod::Wal {
            let file = format!("{}/{JOIN_WAL_FILE}", self.persistent_drop_in_dir());
            return self.write_drop_in(&file, &(self.format_wal_assertion() + NO_START_TIMEOUT)).await;
        }

        self.write_variables(ctx, &join_only_variable(), &self.persistent_drop_in_dir(), JOIN_FILES).await
    }

    async fn remove_start_settings(&self, ctx: &CallerContext<'_>) -> Result<Option<KeptSettings>> {
        self.clean_unit(ctx).await
    }

    async fn set_restore_guard(&self) -> Result<()> {
        let text = self.format_wal_assertion();
        self.write_drop_in(&format!("{}/{RESTORE_FILE}", self.persistent_drop_in_dir()), &text).await
    }

    async fn remove_restore_guard(&self, ctx: &CallerContext<'_>) -> Result<()> {
        self.remove_drop_in(ctx, &[RESTORE_FILE]).await
    }
}

impl SystemdDriver {
    async fn read_unit_state(&self, ctx: &CallerContext<'_>) -> Result<UnitState> {
        let words = ["systemctl", "--no-pager", "show", "-p", UNIT_PROPERTIES, "--", &self.unit];
        let state = UnitState::parse(&self.site.machine.read_output(ctx, &words).await?);

        let place = self.site.machine.machine_name();
        if state.get("LoadState") == "masked" {
            return Err(HostError::UnitMasked { unit: self.unit.clone(), place }.into());
        }
        if matches!(state.get("LoadState"), "not-found" | "") {
            return Err(HostError::NotFound { what: format!("the unit {}", self.unit), place }.into());
        }
        Ok(state)
    }

    /// Reads the last messages of one invocation, because those of others do not tell why it ended. Without an ID, it
    /// reads those of the unit.
    async fn read_journal(&self, ctx: &CallerContext<'_>, invocation: &str) -> Result<Vec<String>> {
        let field = match invocation {
            "" => format!("_SYSTEMD_UNIT={}", self.unit),
            id => format!("_SYSTEMD_INVOCATION_ID={id}"),
        };

        let words = ["journalctl", "--no-pager", "-q", "-o", "cat", "-n", READ_LOG_LINES, &field];
        Ok(self.site.machine.read_output(ctx, &words).await?.lines().map(str::to_owned).collect())
    }

    /// Reads the unit with its environment files, and the settings that it gives to etcd.
    async fn read_setup(&self, ctx: &CallerContext<'_>) -> Result<(UnitState, EtcdSettings)> {
        self.complete_setup(ctx, self.read_unit_state(ctx).await?).await
    }

    async fn complete_setup(&self, ctx: &CallerContext<'_>, mut state: UnitState) -> Result<(UnitState, EtcdSettings)> {
        if self.is_k3s {
            return Ok((state, self.read_k3s_settings(ctx).await));
        }

        for file in self.list_env_files(ctx, &state).await? {
            // A file that is missing or unreadable counts as empty.
            let text = self.site.machine.read_text(ctx, &file).await.unwrap_or_default();
            state.env_texts.push((file, text));
        }

        let mut settings = state.parse_settings();
        let config_file = state.locate_config_file(&settings);
        settings.read_config_file(ctx, &self.site.machine, config_file).await;
        let settings = settings.map_dirs(|dir| state.host_path(dir));
        Ok((state, settings))
    }

    /// Returns the unit's start script, or the command line of its container engine. Returns an empty string for other
    /// programs.
    async fn read_start_script(&self, ctx: &CallerContext<'_>, line: &[&str]) -> Result<String> {
        let Some(program) = line.first() else { return Ok(String::new()) };
        if is_container_engine(program) {
            return Ok(line.join(" "));
        }
        let head = self.site.machine.read_head(ctx, program).await?;
        Ok(if head.starts_with("#!") { head } else { String::new() })
    }

    /// Each start of the unit has a new invocation ID; `before` is the old one.
    async fn wait_until_stable(&self, ctx: &CallerContext<'_>, timeout: Duration, before: &str) -> Result<()> {
        let read_progress = async || {
            let state = self.read_unit_state(ctx).await?;
            if !state.main_pid().is_empty() {
                return Ok(StartProgress::Running(state.main_pid().to_owned()));
            }

            let has_run = state.get("InvocationID") != before || state.get("ActiveState") == "failed";
            let has_ended = has_run && state.process_state() == HostProcessState::Stopped;
            if has_ended || state.get("SubState").starts_with("auto-restart") {
                return Ok(StartProgress::Exited);
            }
            Ok(StartProgress::Waiting(state.describe_state()))
        };
        wait_until_stable(self, ctx, timeout, read_progress).await
    }

    fn systemctl_command<'w>(&'w self, words: &[&'w str]) -> Vec<&'w str> {
        [&["systemctl", "--no-ask-password"], words, &["--", &self.unit]].concat()
    }

    async fn run_systemctl(&self, words: &[&str]) -> Result<(), HostError> {
        self.site.machine.run_action(&self.systemctl_command(words)).await.map(drop)
    }

    /// Tries to write the settings and the drop-ins that some work needs.
    async fn precheck_written_files(&self, ctx: &CallerContext<'_>, work: HostWork) -> Result<()> {
        match work {
            HostWork::Stop | HostWork::Start | HostWork::Restart | HostWork::Restore => Ok(()),
            HostWork::RestartWithSetting => {
                if let Some(file) = self.read_settings(ctx).await?.config_file {
                    self.site.machine.precheck_edit(ctx, &file).await?;
                }
                self.precheck_drop_in(ctx, &self.drop_in_dir()).await
            }
            HostWork::Replace => {
                if self.choose_join_method(ctx).await? == JoinMethod::Wal {
                    self.precheck_join_wal(ctx).await?;
                    return self.precheck_drop_in(ctx, &self.persistent_drop_in_dir()).await;
                }

                let config_file = self.read_settings(ctx).await?.config_file;
                if let Some(file) = config_file.as_ref().or(self.env_file.as_ref()) {
                    return self.site.machine.precheck_edit(ctx, file).await;
                }

                self.precheck_drop_in(ctx, &self.drop_in_dir()).await?;
                self.precheck_drop_in(ctx, &self.persistent_drop_in_dir()).await
            }
        }
    }

    async fn precheck_drop_in(&self, ctx: &CallerContext<'_>, directory: &str) -> Result<()> {
        self.site.machine.check_sudo_rule(ctx, &DAEMON_RELOAD).await?;
        let write = async |scratch: &str| Ok(self.site.machine.write_text(&format!("{scratch}/a"), "a").await?);
        self.site.machine.run_in_scratch(ctx, directory, write).await
    }

    /// Returns the directory for drop-ins that a reboot may remove.
    fn drop_in_dir(&self) -> String {
        self.drop_ins.clone().unwrap_or_else(|| format!("/run/systemd/system/{}.d", self.unit))
    }

    /// Returns the directory for drop-ins that persist across reboots.
    fn persistent_drop_in_dir(&self) -> String {
        match &self.drop_ins {
            Some(directory) if !directory.trim_start_matches("/var").starts_with("/run/") => directory.clone(),
            _ => format!("/etc/systemd/system/{}.d", self.unit),
        }
    }

    /// Writes variables to the config file, the environment file in the profile, or else these files of a drop-in.
    async fn write_variables(
        &self,
        ctx: &CallerContext<'_>,
        variables: &[(&str, String)],
        directory: &str,
        [drop_in, env_file]: [&str; 2],
    ) -> Result<()> {
        let (state, settings) = self.read_setup(ctx).await?;
        let line = state.command_line();

        if let Some(file) = &settings.config_file {
            return self.site.machine.edit_or_create_file(ctx, file, |old| set_in_config_file(old, variables)).await;
        }
        if let Some(file) = &self.env_file {
            let dialect = self.find_dialect(ctx, &state, file).await?;
            let set_variables = |old: &str| set_in_env_file(old, dialect, variables, etcd_command(&line));
            return self.site.machine.edit_or_create_file(ctx, file, set_variables).await;
        }

        let file = format!("{directory}/{env_file}");
        self.site.machine.write_text(&file, &set_in_env_file("", EnvDialect::Systemd, variables, &line)).await?;

        // A new member reports ready only after it has received all data. With the default timeout of 90 s, systemd
        // would kill it again and again.
        let text = format!("[Service]\nEnvironmentFile={file}\nTimeoutStartSec=0\n");
        self.write_drop_in(&format!("{directory}/{drop_in}"), &text).await
    }

    /// Returns a drop-in with which the unit does not start without a WAL.
    fn format_wal_assertion(&self) -> String {
        // systemd expands words that begin with a percent sign.
        format!("[Unit]\nAssertDirectoryNotEmpty={}\n", self.site.dirs.wal_dir().replace('%', "%%"))
    }

    async fn write_drop_in(&self, file: &str, text: &str) -> Result<()> {
        self.site.machine.write_text(file, text).await?;
        self.site.machine.run_action(&DAEMON_RELOAD).await?;
        Ok(())
    }

    /// Removes the files of a persistent drop-in.
    async fn remove_drop_in(&self, ctx: &CallerContext<'_>, names: &[&str]) -> Result<()> {
        self.remove_files(ctx, &self.persistent_drop_in_dir(), names).await
    }

    /// A drop-in is unloaded before its environment file is deleted, or the unit would fail.
    async fn remove_files(&self, ctx: &CallerContext<'_>, directory: &str, names: &[&str]) -> Result<()> {
        let found = self.site.machine.list_dir(ctx, directory).await??.unwrap_or_default();

        for name in names.iter().filter(|name| found.iter().any(|known| known == *name)) {
            self.site.machine.run_action(&["rm", "-f", "--", &format!("{directory}/{name}")]).await?;
            self.site.machine.run_action(&DAEMON_RELOAD).await?;
            self.site.machine.sync_paths(&[directory]).await?;
        }

        let is_emptied = !found.is_empty() && found.iter().all(|name| names.contains(&name.as_str()));
        if is_emptied && self.drop_ins.is_none() {
            // An empty directory does no harm.
            let _ = self.site.machine.run_action(&["rm", "-d", "--", directory]).await;
        }
        Ok(())
    }
}

/// Parses the output of `etcd --version`.
pub(crate) fn parse_version(text: &str) -> Option<String> {
    text.lines().find_map(|line| line.strip_prefix("etcd Version: ")).map(|version| version.trim().to_owned())
}

#[cfg(test)]
mod tests;
