//! The host driver for members that are started and stopped by custom commands, on this host or over ssh.
//!
//! The commands are not trusted to do what they say. The process is found by its data directory, and its settings are
//! read after a start. `start` runs in a session of its own with its output in a file, so it may return at once, wait,
//! or become etcd.
//!
//! Whatever starts etcd at a boot is unknown here. So while a member that is being replaced has no data, a file takes
//! the place of the directory `member` in its data directory, and no etcd can start there.

mod next_settings;
mod start_script;

use std::time::{Duration, Instant};

use async_trait::async_trait;
use etcdsh_base::caller::CallerContext;
use etcdsh_base::codes;
use etcdsh_base::error::{Error, Result};
use etcdsh_base::event::OperationEvent;
use etcdsh_base::units::escape_word;
use etcdsh_base::wait::{WaitStatus, poll_until};
use etcdsh_client::profile::{CommandLine, MemberCommands};

use crate::data::dirs::ArchivedData;
use crate::data::dirs::create_missing_dir;
use crate::driver::StopAndStart;
use crate::error::with_state_left;
use crate::logs::last_messages::last_messages;
use crate::machine::{CommandOutput, EtcdProcess};
use crate::process::supervisor::{ProcessEnding, ProcessExit, SupervisorReport};
use crate::releases::SettingOrigin;
use crate::settings::cleanup::{SettingsFormat, clean_file};
use crate::settings::files::SettingSources;
use crate::settings::files::env_file::EnvFile;
use crate::settings::files::text::{EnvDialect, FileFormat, SettingsFile};
use crate::settings::scripts::{append_scripts, split_words};
use crate::settings::{
    CLUSTER_STATE, CONFIG_FILE, DEFRAGMENT_THRESHOLD, EtcdSettings, find_flag, flag_for_variable, is_container_engine,
    join_only_variable, set_in_config_file, set_in_env_file, variable_for_flag, with_flag_in_config_file,
};
use crate::tls_files::TlsSource;
use crate::{
    DataOwner, DiskAccess, EtcdRunner, HostError, HostProcessState, HostWork, JoinMethod, KeptSettings, MemberLocation,
    MemberSite, ProcessControl, SHOWN_LOG_LINES, START_IGNORED, SafetyGuards, StagedData, StartConfiguration,
    StartProgress, wait_until_stable,
};
use start_script::{find_launcher, find_other_name, find_script_problem, has_own_flag};

/// The file in the data directory that gets the output of `start`.
const OUTPUT_FILE: &str = "etcdsh-start.log";
/// The beginning of the line that follows that output.
const EXIT_MARK: &str = "etcdsh: the start command has ended with exit code ";
/// Runs a command in the background. `$0` is the file for its output, which is created anew so that no link is
/// followed; `$1` is the mark. etcd would keep the login of the call in its environment for as long as it runs.
const LAUNCH_SCRIPT: &str = r#"rm -f -- "$0" && set -C && : >"$0" && cd / && trap '' HUP && {
    unset ETCDSH_SELECTION ETCDCTL_USER ETCDCTL_PASSWORD ETCDCTL_AUTH_JWT_TOKEN
    setsid sh -c '"$@"; echo "$0$?"' "$@" </dev/null >>"$0" 2>&1 &
}"#;
/// Prints the path of the program `$0`, if it can be run.
const LOCATE_SCRIPT: &str = r#"path=$(command -v "$0") && test -f "$path" && test -x "$path" && echo "$path" || true"#;
/// The time in which etcd must appear after `start` has ended, or end after `stop` has failed.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
const PASS_SETTINGS: &str = "if etcd has fixed cluster flags, or runs in a container, set `join = \"wal\"` in the profile. \
                             Otherwise make the start command pass the ETCD_… environment variables on to etcd, or set \
                             `env_file` or `config_file` to the file that contains etcd's settings. \
                             docs/guides/hosts.md has a complete example script";
const CORRECT_NAME: &str =
    "correct --name or ETCD_NAME on that host, or `hosts` in the profile if that host runs a different member";

type Variables<'v> = [(&'v str, String)];

#[derive(Debug)]
pub(crate) struct CommandDriver {
    pub(crate) site: MemberSite,
    pub(crate) commands: MemberCommands,
    /// The ports of the profile's endpoints.
    pub(crate) client_ports: Vec<u16>,
    /// The names of all hosts in the profile.
    pub(crate) member_names: Vec<String>,
}

/// What `start` and its processes have printed.
#[derive(Default)]
struct StartOutput {
    /// The last lines.
    lines: Vec<String>,
    /// The exit code, once the command has ended.
    code: Option<i32>,
}

impl MemberLocation for CommandDriver {
    fn site(&self) -> &MemberSite {
        &self.site
    }
}

#[async_trait(?Send)]
impl StopAndStart for CommandDriver {
    async fn stop(&self, ctx: &CallerContext<'_>, timeout: Duration) -> Result<()> {
        if !self.is_running(ctx).await? {
            return Ok(());
        }

        let words = self.fill(&self.commands.stop, "stop", &[]);
        let stopped = self.site.machine.with_timeout(timeout).run_action(&prefix_words(&["env"], &words)).await;

        let check_stopped = async || {
            if let Some(process) = self.find_process(ctx).await? {
                return Ok(WaitStatus::NotYet(format!("process {} is still running", process.pid)));
            }
            if self.ask_state(ctx).await? == HostProcessState::Running {
                return Ok(WaitStatus::NotYet(
                    "etcd has exited, but the state command still exits with code 0".to_owned(),
                ));
            }
            Ok(WaitStatus::Ready(()))
        };

        let left = || format!("the stop command of {} was run", self.site.member);
        let what = format!("{} has stopped", self.site.member);
        match stopped {
            Ok(_) => poll_until(ctx, &what, timeout, check_stopped).await.map_err(with_state_left(left)),
            // A command that has stopped etcd and failed afterwards must not leave the member stopped in the middle of
            // a restart.
            Err(error) => poll_until(ctx, &what, GRACE_PERIOD, check_stopped).await.map_err(|_| error.into()),
        }
    }

    async fn start(&self, ctx: &CallerContext<'_>, with: Option<&StartConfiguration>, timeout: Duration) -> Result<()> {
        if self.process_state(ctx).await? != HostProcessState::Stopped {
            if with.is_some() {
                return Err(self.site.running_error(START_IGNORED));
            }
            return Ok(());
        }

        if let Some(with) = with {
            self.check_start_config(ctx, Some(with)).await?;
            return self.start_without_data(ctx, &with.to_variables(), timeout).await;
        }

        let owner = self.read_owner(ctx).await?;
        if self.commands.join == JoinMethod::Wal && !matches!(owner, DataOwner::Member { .. }) {
            return Err(HostError::StartWithoutWal { member: self.site.member.clone() }.into());
        }
        if owner == DataOwner::None {
            return self.start_without_data(ctx, &join_only_variable(), timeout).await;
        }
        self.run_start(ctx, &[], &[], timeout, |_| None).await
    }

    async fn restart_defragmented(&self, ctx: &CallerContext<'_>, flag: &str, timeout: Duration) -> Result<()> {
        if self.has_own_setting(ctx, flag).await? {
            return self.restart(ctx, timeout).await;
        }
        if let Some(file) = &self.commands.config_file {
            return with_flag_in_config_file(ctx, &self.site.machine, file, flag, self.restart(ctx, timeout)).await;
        }

        self.stop(ctx, timeout).await?;
        let name = variable_for_flag(flag);
        let variable = [(name.as_str(), DEFRAGMENT_THRESHOLD.to_owned())];
        self.run_start(ctx, &variable, &variable, timeout, |_| None).await?;

        if let Some(process) = self.find_process(ctx).await?
            && !process.settings.is_on(flag)
            && !process.settings.hides_variables
        {
            let why = format!("etcd was restarted, but did not receive the variable {name}");
            return Err(self.site.setting_error(why, flag));
        }
        Ok(())
    }
}

#[async_trait(?Send)]
impl ProcessControl for CommandDriver {
    fn join_method(&self) -> JoinMethod {
        self.commands.join
    }

    /// A script that takes start settings may ignore the name, but a container has to be named.
    fn stops_by_name(&self) -> bool {
        self.commands.join == JoinMethod::Wal && self.commands.stop.has_field("name")
    }

    async fn process_state(&self, ctx: &CallerContext<'_>) -> Result<HostProcessState> {
        let is_running =
            self.ask_state(ctx).await? == HostProcessState::Running || self.find_process(ctx).await?.is_some();
        Ok(if is_running { HostProcessState::Running } else { HostProcessState::Stopped })
    }

    async fn is_running(&self, ctx: &CallerContext<'_>) -> Result<bool> {
        let state = self.ask_state(ctx).await?;
        let Some(process) = self.find_process(ctx).await? else { return Ok(state == HostProcessState::Running) };

        if state == HostProcessState::Stopped {
            let error =
                self.site.stray_process_error(&process.pid, "the start command, according to the state command");
            return Err(error.with_help(
                "correct `state` in the profile so that it exits with code 0 while etcd is running, or stop the process manually",
            ));
        }
        Ok(true)
    }

    /// Without a process, the flags of the start script and the files that it reads count too, unless it chooses among
    /// several.
    async fn find_tls_source(&self, ctx: &CallerContext<'_>) -> Result<TlsSource> {
        let mut settings = self.read_settings(ctx).await?;
        if self.find_process(ctx).await?.is_none() {
            let script = self.read_start_script(ctx).await?;
            let variables = self.read_sourced_variables(ctx, &script).await?;
            let flags = EtcdSettings::new(&split_words(&script), &variables).all;
            for flag in &flags {
                let has_one_value = flags.iter().all(|other| other.name != flag.name || other.value == flag.value);
                if has_one_value {
                    settings.all.push(flag.clone());
                }
            }
        }
        Ok(TlsSource::Files { settings, mounts: Vec::new() })
    }

    /// Without a process, the settings are read from the files that the profile names.
    async fn read_settings(&self, ctx: &CallerContext<'_>) -> Result<EtcdSettings> {
        let MemberSite { machine, dirs, .. } = &self.site;
        if let Some(process) = self.find_process(ctx).await? {
            // A link or a container gives the same directory another path. The process was found by its data directory.
            let wal = process.locate_file(process.settings.get("wal-dir").unwrap_or_default());
            let is_same_wal =
                dirs.wal.is_some() && machine.is_true(ctx, &["test", &wal, "-ef", &dirs.wal_dir()]).await?;

            let mut settings = process.settings;
            settings.all.retain(|setting| setting.name != "data-dir" && !(setting.name == "wal-dir" && is_same_wal));
            return Ok(settings);
        }

        let variables = match &self.commands.env_file {
            Some(file) => {
                let text = machine.read_text(ctx, file).await.unwrap_or_default();
                EnvFile::parse(&text, self.find_dialect(ctx).await).known_variables()
            }
            None => Vec::new(),
        };
        let mut settings = EtcdSettings::new(&[], &variables);
        settings.read_config_file(ctx, machine, self.commands.config_file.clone()).await;
        // They may be paths in a container.
        Ok(settings.map_dirs(|_| None))
    }

    async fn predict_settings(&self, ctx: &CallerContext<'_>) -> Result<EtcdSettings> {
        let machine = &self.site.machine;
        let process = self.find_process(ctx).await?.map(|process| process.settings).unwrap_or_default();
        let script = self.read_start_script(ctx).await.unwrap_or_default();
        let env_text = match &self.commands.env_file {
            Some(file) => machine.read_text(ctx, file).await.ok(),
            None => None,
        };
        let mut next = next_settings::predict_next_start(&process, &script, env_text.as_deref());

        // The process has the present text of its config file, also of one in a container.
        match &process.config_file {
            Some(file) => next.add_config_file(file, &process.config_text),
            None if process.all.is_empty() => {
                next.read_config_file(ctx, machine, self.commands.config_file.clone()).await;
            }
            None => {}
        }
        Ok(EtcdSettings { is_assumed: next.is_assumed && next.config_file.is_none(), ..next })
    }

    async fn list_setting_sources(&self, ctx: &CallerContext<'_>) -> Result<SettingSources> {
        let script = self.read_start_script(ctx).await?;
        let is_container = split_words(&script).into_iter().any(is_container_engine);
        let variables = FileFormat::Variables(EnvDialect::in_script(&script));

        // The profile may name a config file that etcd does not get.
        let next = self.predict_settings(ctx).await?;
        let has_config = next.config_file.is_some() || next.get(CONFIG_FILE).is_some() || script.contains(CONFIG_FILE);
        let config_file = self.commands.config_file.as_ref().filter(|_| has_config || next.hides_variables);

        let mut files = Vec::new();
        for (path, format) in [(self.commands.env_file.as_ref(), variables), (config_file, FileFormat::Config)] {
            if let Some(path) = path {
                files.push(SettingsFile::read(ctx, &self.site.machine, path, format).await?);
            }
        }
        Ok(SettingSources { files, script, is_container, ..SettingSources::default() })
    }

    async fn read_log_history(&self, ctx: &CallerContext<'_>, count: usize) -> Result<String> {
        if self.commands.log.is_some() {
            return Ok(self.read_log(ctx).await?.join("\n"));
        }
        if let Some(file) = &self.site.log {
            return self.site.read_file_end(ctx, file, count).await;
        }

        let output = self.output_path();
        if !self.site.machine.is_true(ctx, &["test", "-f", &output]).await? {
            return Ok(String::new());
        }
        self.site.read_file_end(ctx, &output, count).await
    }

    async fn read_log(&self, ctx: &CallerContext<'_>) -> Result<Vec<String>> {
        if let Some(command) = &self.commands.log {
            let words = self.fill(command, "log", &[]);
            // etcd logs to standard error, and so does `docker logs`.
            let words = prefix_words(&["env", "sh", "-c", r#""$@" 2>&1"#, "sh"], &words);
            let log = self.site.machine.with_long_output().read_output(ctx, &words).await?;
            return Ok(log.lines().map(str::to_owned).collect());
        }

        match &self.site.log {
            Some(file) => self.site.machine.read_last_lines(ctx, file).await,
            None => Ok(self.read_start_output(ctx).await?.lines),
        }
    }

    /// The commands do not show what is behind them, so only a failure of `start` is known.
    async fn read_supervisor(&self, ctx: &CallerContext<'_>) -> Result<SupervisorReport> {
        if let Some(process) = self.find_process(ctx).await? {
            return Ok(SupervisorReport { uptime: Some(process.age), ..SupervisorReport::default() });
        }

        let StartOutput { lines, code } = self.read_start_output(ctx).await?;
        let last_exit = match code {
            None | Some(0) => None,
            Some(code) => Some(ProcessExit::new(ProcessEnding::from_exit_code(code.into()), None, &lines)),
        };
        Ok(SupervisorReport { last_exit, ..SupervisorReport::default() })
    }
}

#[async_trait(?Send)]
impl DiskAccess for CommandDriver {
    async fn archive_data(&self, ctx: &CallerContext<'_>, new: Option<&StagedData>) -> Result<Option<ArchivedData>> {
        self.check_stopped(ctx).await?;
        create_missing_dir(self, ctx).await?;
        self.site.dirs.archive_or_guard(ctx, new).await
    }
}

#[async_trait(?Send)]
impl EtcdRunner for CommandDriver {
    async fn list_programs(&self, ctx: &CallerContext<'_>) -> Result<Vec<String>> {
        let mut paths = self.list_running_programs(ctx).await?;
        let script = self.read_start_script(ctx).await.unwrap_or_default();
        let named = split_words(&script).into_iter().filter(|word| word.starts_with('/') && word.ends_with("/etcd"));
        paths.extend(named.map(str::to_owned));
        Ok(paths)
    }
}

#[async_trait(?Send)]
impl SafetyGuards for CommandDriver {
    /// The steps of the plan check all that they need.
    async fn check_recoverable(&self, _: &CallerContext<'_>) -> Result<()> {
        Ok(())
    }

    /// Each start reads its files anew.
    async fn check_unit_loaded(&self, _: &CallerContext<'_>) -> Result<()> {
        Ok(())
    }

    async fn check_profile_dirs(&self, ctx: &CallerContext<'_>) -> Result<()> {
        let site = &self.site;
        let script = self.read_start_script(ctx).await?;
        if find_flag(&split_words(&script), "force-new-cluster").is_some() {
            return Err(HostError::ForceNewCluster { member: site.member.clone(), by: site.about.clone() }.into());
        }

        if let Some(process) = self.find_misplaced_process(ctx).await? {
            return Err(HostError::DirMismatch {
                member: site.member.clone(),
                by: site.about.clone(),
                setting: "data_dir",
                dir: process.settings.data_dir(),
                profile: site.dirs.data.clone(),
            }
            .into());
        }

        site.check_settings(&site.dirs, &self.read_settings(ctx).await?)
    }

    async fn check_start_config(&self, ctx: &CallerContext<'_>, _: Option<&StartConfiguration>) -> Result<()> {
        self.check_profile_dirs(ctx).await?;

        let settings = self.read_settings(ctx).await?;
        let script = self.read_start_script(ctx).await?;
        if self.commands.join == JoinMethod::Settings {
            if let Some((why, help)) = settings.find_start_problem(&self.site.member) {
                return Err(self.site.ignored_error(why, help));
            }
            if let Some(why) = find_script_problem(&script, &self.commands) {
                return Err(self.site.ignored_error(why, PASS_SETTINGS));
            }
        }

        if let Some(name) = find_other_name(&script, &self.site.member, &self.member_names) {
            let why = format!("etcd is started with the name {name}, so it would act as that member");
            return Err(self.site.ignored_error(why, CORRECT_NAME));
        }
        Ok(())
    }

    /// What could start etcd is unknown, so `stop` and `archive_data` look for its process.
    async fn check_stays_stopped(&self, _: &CallerContext<'_>) -> Result<()> {
        Ok(())
    }

    async fn find_setting_problem(&self, ctx: &CallerContext<'_>, flag: &str) -> Result<Option<String>> {
        if self.has_own_setting(ctx, flag).await? {
            return Ok(None);
        }
        if self.commands.config_file.is_some() {
            let is_fixed = self.read_settings(ctx).await?.has_fixed_config_file();
            return Ok(is_fixed.then(|| "the config file is unreadable, or does not have one setting per line".into()));
        }
        if let Some(file) = self.read_settings(ctx).await?.config_file {
            return Ok(Some(format!(
                "etcd reads only its config file {file}, which is not `config_file` in the profile"
            )));
        }
        if self.commands.join == JoinMethod::Wal {
            return Ok(Some("according to `join` in the profile, the start command cannot pass settings".to_owned()));
        }

        let script = self.read_start_script(ctx).await?;
        if self.commands.start.has_field("start") {
            return Ok(None);
        }
        Ok(find_launcher(&script))
    }

    /// `start` and `stop` cannot be tried, so it is checked that their programs can run. `state` is run.
    async fn precheck_commands(&self, ctx: &CallerContext<'_>, work: HostWork) -> Result<()> {
        let machine = &self.site.machine;
        let MemberCommands { start, stop, env_file, config_file, .. } = &self.commands;

        for (task, command) in [("stop", stop), ("start", start)] {
            let program = self.fill(command, task, &[]).into_iter().next().unwrap_or_default();
            self.check_program(ctx, &program, &format!("the {task} command")).await?;
        }
        self.is_running(ctx).await?;
        if work == HostWork::Stop {
            return Ok(());
        }

        self.check_program(ctx, "setsid", "etcdsh").await?;
        let launch = async |scratch: &str| self.launch(&format!("{scratch}/a"), &[], &["true".to_owned()]).await;
        machine.run_in_scratch(ctx, &self.site.dirs.data, launch).await?;

        let edited = match work {
            HostWork::Replace if self.commands.join == JoinMethod::Settings => {
                config_file.as_ref().or(env_file.as_ref())
            }
            HostWork::RestartWithSetting => config_file.as_ref(),
            _ => None,
        };
        match edited {
            Some(file) => machine.precheck_edit(ctx, file).await,
            None => Ok(()),
        }
    }

    /// The data may be lost already. Otherwise `archive_data` sets the guard.
    async fn set_join_guard(&self, ctx: &CallerContext<'_>) -> Result<()> {
        create_missing_dir(self, ctx).await?;
        self.site.dirs.guard_if_empty(ctx).await
    }

    /// The guard file was removed for the start, and variables last for only one process.
    async fn remove_start_settings(&self, ctx: &CallerContext<'_>) -> Result<Option<KeptSettings>> {
        match (&self.commands.config_file, &self.commands.env_file) {
            (Some(file), _) => clean_file(ctx, &self.site.machine, file, SettingsFormat::ConfigFile).await,
            (None, Some(file)) => {
                clean_file(ctx, &self.site.machine, file, SettingsFormat::Variables(self.find_dialect(ctx).await)).await
            }
            (None, None) => Ok(None),
        }
    }

    /// One command swaps the old data for the new.
    async fn set_restore_guard(&self) -> Result<()> {
        Ok(())
    }

    async fn remove_restore_guard(&self, _: &CallerContext<'_>) -> Result<()> {
        Ok(())
    }
}

impl CommandDriver {
    /// Returns the words of a command for this member.
    fn fill(&self, command: &CommandLine, task: &str, start: &Variables<'_>) -> Vec<String> {
        let find_field = |field: &str| match field {
            "name" => self.site.member.clone(),
            "data_dir" => self.site.dirs.data.clone(),
            _ => task.to_owned(),
        };
        command.fill(find_field, start)
    }

    /// Runs `state`, if the profile has it. As for init scripts, 0 means running, and 1 to 3 mean stopped.
    async fn ask_state(&self, ctx: &CallerContext<'_>) -> Result<HostProcessState> {
        let Some(state) = &self.commands.state else { return Ok(HostProcessState::Unknown) };
        let words = self.fill(state, "state", &[]);
        let words = prefix_words(&["env"], &words);

        let done = self.site.machine.run_query(ctx, &words).await?;
        if done.code > 3 {
            return Err(Error::from(self.site.machine.command_error(&words, &done)).with_help(
                "correct `state` in the profile so that it exits with code 0 while etcd is running, and with 1, 2 or 3 otherwise",
            ));
        }
        Ok(if done.code == 0 { HostProcessState::Running } else { HostProcessState::Stopped })
    }

    /// Finds the member's etcd if it has another data directory than the profile. In a restart loop, a process can
    /// begin and end between two searches, so only one counts that has existed during a search by that directory.
    async fn find_misplaced_process(&self, ctx: &CallerContext<'_>) -> Result<Option<EtcdProcess>> {
        let Some(before) = self.find_namesake(ctx).await? else { return Ok(None) };
        if self.find_process(ctx).await?.is_some() {
            return Ok(None);
        }
        Ok(self.find_namesake(ctx).await?.filter(|after| after.pid == before.pid))
    }

    /// Finds an etcd with the member's name that listens on a port of the profile, whatever its data directory.
    async fn find_namesake(&self, ctx: &CallerContext<'_>) -> Result<Option<EtcdProcess>> {
        let machine = &self.site.machine;
        let all = machine.read_processes(ctx, machine.list_processes(ctx, "etcd").await?).await?;

        Ok(all.into_iter().find(|EtcdProcess { settings, .. }| {
            let mut urls = settings.get("listen-client-urls").unwrap_or("http://localhost:2379").split(',');
            let has_port = |url: &str| self.client_ports.iter().any(|port| url.ends_with(&format!(":{port}")));
            settings.get("name") == Some(&self.site.member) && urls.any(has_port)
        }))
    }

    /// Returns whether each start has a setting. The variables of a running process are ignored: they may be from an
    /// earlier call.
    async fn has_own_setting(&self, ctx: &CallerContext<'_>, flag: &str) -> Result<bool> {
        let mut settings = self.read_settings(ctx).await?;
        settings.all.retain(|setting| setting.origin != SettingOrigin::Variable);
        let is_flag = find_flag(&split_words(&self.read_start_script(ctx).await?), flag).is_some();
        Ok(is_flag || settings.is_on(flag))
    }

    async fn locate_program(&self, ctx: &CallerContext<'_>, program: &str) -> Result<Option<String>> {
        let path = self.site.machine.read_output(ctx, &["env", "sh", "-c", LOCATE_SCRIPT, program]).await?;
        Ok(path.lines().next().map(str::to_owned))
    }

    async fn check_program(&self, ctx: &CallerContext<'_>, program: &str, user: &str) -> Result<()> {
        let place = self.site.machine.machine_name();
        let Some(path) = self.locate_program(ctx, program).await? else {
            return Err(HostError::ProgramMissing { program: program.to_owned(), user: user.to_owned(), place }.into());
        };

        let head = self.site.machine.read_head(ctx, &path).await?;
        let has_crlf = head.starts_with("#!") && head.split('\n').next().is_some_and(|line| line.ends_with('\r'));
        // The mark of UTF-16 is not valid UTF-8.
        if has_crlf || head.starts_with(['\u{feff}', '\u{fffd}']) {
            return Err(HostError::ScriptEncoding { path, place }.into());
        }
        Ok(())
    }

    /// Returns the start command with the text of its scripts, and of the files that these read with `.` or `source`.
    async fn read_start_script(&self, ctx: &CallerContext<'_>) -> Result<String> {
        let words = self.fill(&self.commands.start, "start", &[]);
        let program = self.locate_program(ctx, words.first().map_or("", String::as_str)).await?;

        let arguments = words.iter().skip(1).filter(|word| word.starts_with('/'));
        let paths: Vec<_> = program.iter().chain(arguments).map(String::as_str).collect();
        let env_file = self.commands.env_file.as_deref();
        append_scripts(ctx, &self.site.machine, words.join(" "), &paths, env_file.as_slice()).await
    }

    /// Finds out which program reads the environment file.
    async fn find_dialect(&self, ctx: &CallerContext<'_>) -> EnvDialect {
        EnvDialect::in_script(&self.read_start_script(ctx).await.unwrap_or_default())
    }

    /// Reads the variables of the files that the start script reads with `.` or `source`.
    async fn read_sourced_variables(&self, ctx: &CallerContext<'_>, script: &str) -> Result<Vec<(String, String)>> {
        let mut variables = Vec::new();
        for line in script.lines().filter_map(|line| shell_words::split(line).ok()) {
            if let [command, path] = &line[..]
                && matches!(command.as_str(), "." | "source")
                && path.starts_with('/')
            {
                // The path may contain arguments of the script, such as `$1`.
                let mut path = path.clone();
                for (at, argument) in self.fill(&self.commands.start, "start", &[]).iter().enumerate() {
                    path = path.replace(&format!("${at}"), argument);
                }
                let text = self.site.machine.read_head(ctx, &path).await?;
                variables.extend(EnvFile::parse(&text, EnvDialect::Shell).known_variables());
            }
        }
        Ok(variables)
    }

    /// Starts a member that must join. One that would bootstrap a cluster, or take the ID of another member, is killed
    /// at once, and what it has written is archived.
    async fn start_without_data(
        &self,
        ctx: &CallerContext<'_>,
        variables: &Variables<'_>,
        timeout: Duration,
    ) -> Result<()> {
        let machine = &self.site.machine;
        let script = self.read_start_script(ctx).await?;
        let mut passed = variables.to_vec();
        passed.retain(|(name, _)| !has_own_flag(&script, &flag_for_variable(name)));

        let mut environment: &Variables<'_> = &[];
        if let Some(file) = &self.commands.config_file {
            machine.edit_file(ctx, file, |old| set_in_config_file(old, variables)).await?;
        } else if let Some(file) = &self.commands.env_file {
            let dialect = EnvDialect::in_script(&script);
            machine.edit_or_create_file(ctx, file, |old| set_in_env_file(old, dialect, &passed, &[])).await?;
        } else {
            environment = &passed;
        }
        self.site.dirs.remove_guard(ctx).await?;

        let mut harmful_pid = None;
        let own_name = variables.iter().find(|(name, _)| *name == "ETCD_NAME").map(|(_, name)| name.as_str());
        let find_problem = |process: &EtcdProcess| {
            let (why, help) = find_join_problem(&process.settings, own_name)?;
            harmful_pid = Some(process.pid.clone());
            Some(self.site.ignored_error(format!("{why}, so the process was killed"), help))
        };

        // Ctrl-C must not leave a process whose settings were never checked.
        let ctx = &ctx.without_cancellation();
        let Err(error) = self.run_start(ctx, environment, &passed, timeout, find_problem).await else {
            return self.warn_of_hidden_settings(ctx).await;
        };

        if let Some(pid) = &harmful_pid {
            // It may have ended by itself. If it keeps running, the stop fails.
            let _ = machine.run_action(&["env", "sh", "-c", r#"kill -s KILL "$0""#, pid]).await;
            self.stop(ctx, timeout).await?;
        }
        if harmful_pid.is_some() || !matches!(self.read_owner(ctx).await, Ok(DataOwner::Member { .. })) {
            // This sets the guard again. The first error is the one that matters.
            let _ = self.archive_data(ctx, None).await;
        }

        if error.code() == codes::HOST_MEMBER_ENDED && harmful_pid.is_none() {
            return Err(error.with_help(PASS_SETTINGS));
        }
        Err(error)
    }

    async fn warn_of_hidden_settings(&self, ctx: &CallerContext<'_>) -> Result<()> {
        if self.read_settings(ctx).await?.get(CLUSTER_STATE).is_none() {
            let name = &self.site.member;
            let message = format!(
                "cannot read the environment of {name}; if the member does not join, stop it, because it may have bootstrapped a new cluster"
            );
            ctx.send_event(&OperationEvent::Warning { message });
        }
        Ok(())
    }

    /// Runs `start` with variables in its environment and for `{start}`. Waits until a process without a problem keeps
    /// running.
    async fn run_start(
        &self,
        ctx: &CallerContext<'_>,
        environment: &Variables<'_>,
        field: &Variables<'_>,
        timeout: Duration,
        mut find_problem: impl FnMut(&EtcdProcess) -> Option<Error>,
    ) -> Result<()> {
        let machine = &self.site.machine;
        let words = self.fill(&self.commands.start, "start", field);
        create_missing_dir(self, ctx).await?;
        self.launch(&self.output_path(), environment, &words).await?;

        let has_own_log = self.site.log.is_some() || self.commands.log.is_some();
        let mut succeeded_at = None;
        let read_progress = async || {
            if let Some(process) = self.find_process(ctx).await? {
                return match find_problem(&process) {
                    Some(problem) => Err(problem),
                    None => Ok(StartProgress::Running(process.pid)),
                };
            }

            let StartOutput { lines, code } = self.read_start_output(ctx).await?;
            let Some(code) = code else {
                return Ok(StartProgress::Waiting(
                    "the start command is running, but no etcd process uses the data directory yet".to_owned(),
                ));
            };

            if code == 0 {
                let waited = succeeded_at.get_or_insert_with(Instant::now).elapsed();
                if waited < GRACE_PERIOD || self.ask_state(ctx).await? == HostProcessState::Running {
                    return Ok(StartProgress::Waiting("no process named etcd uses the data directory yet".to_owned()));
                }
            } else if has_own_log && !lines.is_empty() {
                // With a log of its own, the output is that of the command and not of etcd.
                let stderr = last_messages(&lines, SHOWN_LOG_LINES).join("\n");
                let done = CommandOutput { code, stdout: Vec::new(), stderr };
                return Err(machine.command_error(&prefix_words(&[], &words), &done).into());
            }
            Ok(StartProgress::Exited)
        };

        let left = || format!("the start command of {} was run", self.site.member);
        match wait_until_stable(self, ctx, timeout, read_progress).await.map_err(with_state_left(left)) {
            Err(error) if error.code() == codes::HOST_MEMBER_ENDED => {
                // It may run with another data directory.
                self.check_profile_dirs(ctx).await?;
                let help = "make sure that the start command runs a binary named etcd with the profile's \
                            `data_dir`; if etcd logs to a file, set `log` to see the cause";
                Err(if error.help().is_some() { error } else { error.with_help(help) })
            }
            started => started,
        }
    }

    /// `env` comes after ssh and sudo, which pass no variables on.
    async fn launch(&self, output: &str, environment: &Variables<'_>, command: &[String]) -> Result<()> {
        let mut words: Vec<String> = environment.iter().map(|(name, value)| format!("{name}={value}")).collect();
        words.extend(["sh", "-c", LAUNCH_SCRIPT, output, EXIT_MARK].map(str::to_owned));
        words.extend_from_slice(command);
        self.site.machine.run_action(&prefix_words(&["env"], &words)).await?;
        Ok(())
    }

    fn output_path(&self) -> String {
        format!("{}/{OUTPUT_FILE}", self.site.dirs.data)
    }

    async fn read_start_output(&self, ctx: &CallerContext<'_>) -> Result<StartOutput> {
        let machine = &self.site.machine;
        let path = self.output_path();
        if !machine.is_true(ctx, &["test", "-f", &path]).await? {
            return Ok(StartOutput::default());
        }

        let mut lines = machine.read_last_lines(ctx, &path).await?;
        let code = lines.iter().find_map(|line| line.rsplit_once(EXIT_MARK)?.1.parse().ok());
        lines.retain(|line| !line.starts_with(EXIT_MARK));
        Ok(StartOutput { lines, code })
    }
}

fn prefix_words<'w>(prefix: &[&'w str], words: &'w [String]) -> Vec<&'w str> {
    prefix.iter().copied().chain(words.iter().map(String::as_str)).collect()
}

/// Returns why a process without data would not join as the member of this name, and a help text.
fn find_join_problem(settings: &EtcdSettings, own_name: Option<&str>) -> Option<(String, &'static str)> {
    let state = settings.get(CLUSTER_STATE);
    let may_bootstrap = match state {
        Some(state) => state != "existing",
        None => !settings.hides_variables,
    };
    if may_bootstrap {
        let state = state.unwrap_or("new");
        let why = format!("etcd was started with --{CLUSTER_STATE}={state}, which may bootstrap a new cluster");
        return Some((why, PASS_SETTINGS));
    }

    let name = settings.get("name")?;
    if name == own_name? {
        return None;
    }
    Some((format!("etcd was started with the name {}, and may act as another member", escape_word(name)), CORRECT_NAME))
}
