//! `maintain --install`: tests the command as a service would run it, and then writes systemd units. These are the
//! packaged units, with the binary, the settings and the user filled in.

use std::process::Stdio;

use etcdsh_base::args::Args as _;
use etcdsh_base::caller_dirs::{CallerDirs, is_bucket_url};
use etcdsh_base::event::StepOutcome::{Done, Skipped};
use etcdsh_base::file::{FileWriteError, NewFile, StagingDir};
use etcdsh_base::program::ProgramEnvironment;
use etcdsh_client::profile::{ConnectionSettings, Profile};
use itertools::Itertools;
use tokio::process::Command;

use super::{Args, MaintainReport, MaintainRules, MaintainStep, cronjob};
use crate::ops::prelude::*;

const SERVICE: &str = include_str!("../../../../packaging/systemd/etcdsh-maintain@.service");
const TIMER: &str = include_str!("../../../../packaging/systemd/etcdsh-maintain@.timer");
const FOLLOW_SERVICE: &str = include_str!("../../../../packaging/systemd/etcdsh-follow@.service");
/// The first line of a written unit. A file without it is never replaced.
const UNIT_MARK: &str =
    "# Written by `etcdsh maintain --install`, which replaces it. Add your own settings with `systemctl edit`.";
const UNIT_DIR: &str = "/etc/systemd/system";
/// The search path that systemd gives to services.
const SERVICE_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The time limit of each check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot install: {problem}")]
#[info(code = "install_failed")]
#[help(remedy.clone())]
pub(super) struct InstallFailed {
    problem: String,
    remedy: String,
}

pub(super) fn refuse_install(problem: impl Into<String>, remedy: impl Into<String>) -> Error {
    InstallFailed { problem: problem.into(), remedy: remedy.into() }.into()
}

/// Checks that each option of an installation has an effect.
pub(super) fn check_options(args: &Args) -> Result<(), BadArgument> {
    let refuse_if_given = |name: &str, is_given: bool, needed: &str| {
        if !is_given {
            return Ok(());
        }
        Err(BadArgument::invalid(name, format!("needs {needed}"), "add the required option, or omit this argument"))
    };

    if !args.install {
        let needed = "`--install`";
        refuse_if_given("cronjob", args.cronjob, needed)?;
        refuse_if_given("follow", args.follow, needed)?;
        refuse_if_given("metrics_file", args.metrics_file.is_some(), needed)?;
    }
    if !args.install || args.cronjob {
        let needed = "`--install` without `--cronjob`";
        refuse_if_given("units", args.units.is_some(), needed)?;
        refuse_if_given("run_as", args.run_as.is_some(), needed)?;
    }
    if !args.cronjob {
        let needed = "`--install --cronjob`";
        refuse_if_given("image", args.image.is_some(), needed)?;
        refuse_if_given("claim", args.claim.is_some(), needed)?;
        refuse_if_given("service_account", args.service_account.is_some(), needed)?;
        refuse_if_given("role_arn", args.role_arn.is_some(), needed)?;
    }
    Ok(())
}

pub(super) async fn install_schedule(
    ctx: &CallContext<'_>,
    args: &Args,
    profile: Profile,
    rules: &MaintainRules,
) -> Result<MaintainReport> {
    let has_own_dir = profile.backups.is_some();
    let mut report = if args.cronjob {
        cronjob::print_cronjob(ctx, args, profile, rules).await?
    } else {
        install_units(ctx, args, &profile, rules).await?
    };

    if !rules.has_keep_rule() && has_own_dir {
        let warning = "old backups will never be deleted: set retention rules, as in \
                       `profile set maintain.keep_hourly=24 maintain.keep_daily=7`";
        report.notes.push(warning.to_owned());
    }

    // Standard output has only the manifest, so the rest is sent as events.
    if report.manifest.is_some() {
        let steps = report.steps.iter().map(|step| format!("{} {}: {}", step.step, step.outcome, step.detail));
        for message in steps.chain([report.summary.clone()]) {
            ctx.send_event(&OperationEvent::Summary { message });
        }
        for note in &report.notes {
            ctx.send_event(&OperationEvent::Warning { message: note.clone() });
        }
    }
    Ok(report)
}

async fn install_units(
    ctx: &CallContext<'_>,
    args: &Args,
    profile: &Profile,
    rules: &MaintainRules,
) -> Result<MaintainReport> {
    let dirs = ctx.caller_dirs();
    let is_live = args.units.is_none() && !args.dry_run;
    if is_live {
        check_systemd()?;
    }

    let service = ServiceSetup::new(dirs, args.run_as.clone())?;
    let mut settings = list_setting_flags(profile)?;
    if args.compress {
        settings.push("--compress".to_owned());
    }
    let backups = args.backups.as_ref().map(|directory| directory.display().to_string());
    let mut maintain_flags = settings.clone();
    if let Some(location) = &backups {
        maintain_flags.extend(["--backups".to_owned(), location.clone()]);
    }

    let mut steps = vec![try_command(ctx, service.build_command(dirs, &service.program)?, &maintain_flags).await?];
    steps.push(service.check_dirs(ctx, profile, args.metrics_file.as_deref()).await?);

    let instance = escape_instance(&profile.display_name());
    let name_unit = |name: &str, kind: &str| format!("etcdsh-{name}@{instance}.{kind}");
    let unit = name_unit("maintain", "service");
    let timer = name_unit("maintain", "timer");
    let words = ["maintain".to_owned()].into_iter().chain(maintain_flags).chain(list_metrics_flags(args));
    let interval = format!("OnUnitActiveSec={}s", rules.every.to_duration().as_secs());
    let mut files = vec![
        (unit.clone(), service.fill_service(SERVICE, words)),
        (timer.clone(), fill_unit(TIMER, &[("OnUnitActiveSec=", vec![interval])])),
    ];
    if args.follow || rules.follow {
        let words = ["backup", "follow"].map(str::to_owned).into_iter().chain(backups).chain(settings);
        files.push((name_unit("follow", "service"), service.fill_service(FOLLOW_SERVICE, words)));
    }

    steps.push(verify_units(ctx, &files).await?);
    let directory = args.units.clone().unwrap_or_else(|| UNIT_DIR.into());
    ctx.check_cancelled()?;
    steps.extend(write_units(&directory, &files, args.dry_run)?);

    // The first unit is started by its timer.
    let started: Vec<_> = files.iter().skip(1).map(|(name, _)| name.as_str()).collect();
    let summary = if is_live {
        steps.push(start_units(ctx, &started).await?);
        format!(
            "{timer} runs the maintenance every {}; view the reports with: journalctl -u '{unit}'",
            rules.every.to_words()
        )
    } else if args.dry_run {
        "dry run: all checks passed, and nothing was installed".to_owned()
    } else {
        format!("nothing was started; copy the units to {UNIT_DIR}, and enable {}", started.join(" and "))
    };
    Ok(MaintainReport {
        changed: !args.dry_run,
        would_change: args.dry_run,
        ..MaintainReport::from_steps(summary, steps)
    })
}

fn check_systemd() -> Result<()> {
    if !Path::new("/run/systemd/system").is_dir() {
        let remedy = "add `--cronjob` for Kubernetes, add `--units DIR` to only write the unit files, or run \
                      `maintain` from cron";
        return Err(refuse_install("this host does not run systemd", remedy));
    }
    if !rustix::process::geteuid().is_root() {
        let remedy = "put the profile into /etc/etcdsh/config.toml and use sudo, or add `--units DIR` to only write \
                      the unit files";
        return Err(refuse_install(format!("only root may write units to {UNIT_DIR}"), remedy));
    }
    Ok(())
}

pub(super) fn list_metrics_flags(args: &Args) -> impl Iterator<Item = String> {
    let file = args.metrics_file.iter().map(|file| file.display().to_string());
    file.flat_map(|file| ["-o".to_owned(), "prometheus".to_owned(), "--output-file".to_owned(), file])
}

/// Returns the flags for the settings that are in no config file. The service reads the files on each run, so an edit
/// needs no reinstallation.
fn list_setting_flags(profile: &Profile) -> Result<Vec<String>> {
    if profile.shell_profiles.iter().any(|known| Some(&known.name) == profile.name.as_ref()) {
        return Err(refuse_install(
            "the profile is defined in the Nushell configuration, which a service cannot read",
            "move the profile to /etc/etcdsh/config.toml",
        ));
    }

    let mut flags = Vec::new();
    for setting in &profile.settings {
        let is_transient = setting.is_transient();
        let needs_flag = if setting.name == "profile" { profile.name.is_some() } else { is_transient };
        if !needs_flag {
            continue;
        }
        if !ConnectionSettings::PARAMS.iter().any(|param| param.name == setting.name) {
            let problem = format!(
                "the setting {} comes from {}, which is not available to a service",
                setting.name, setting.source
            );
            return Err(refuse_install(
                problem,
                "move the setting to a profile in /etc/etcdsh/config.toml; for a password, use password_file",
            ));
        }

        let flag = format!("--{}", setting.name.replace('_', "-"));
        match (setting.name.as_str(), setting.value.as_str()) {
            ("allow_plaintext_credentials", "true") => flags.push(flag),
            ("allow_plaintext_credentials", _) => {}
            ("endpoints", list) => flags.extend([flag, list.replace(", ", ",")]),
            (_, value) if value.starts_with('-') => flags.push(format!("{flag}={value}")),
            (_, value) => flags.extend([flag, value.to_owned()]),
        }
    }
    Ok(flags)
}

/// The settings with which systemd runs etcdsh.
struct ServiceSetup {
    program: PathBuf,
    /// A user other than the caller.
    other_user: Option<String>,
    variables: Vec<(&'static str, String)>,
}

impl ServiceSetup {
    /// A service that runs as the caller uses the caller's directories, so that it shares journals and locks with
    /// manual commands.
    fn new(dirs: &CallerDirs, other_user: Option<String>) -> Result<Self> {
        if let Some(name) = &other_user
            && !etcdsh_client::profile::is_valid_sandbox_name(name.trim_start_matches('_'))
        {
            return Err(BadArgument::invalid("run_as", "is not a valid user name", "use a name such as etcd").into());
        }

        let show_parent = |directory: &Path| directory.parent().unwrap_or(directory).display().to_string();
        let state = match &other_user {
            Some(user) => format!("/var/lib/etcdsh-{user}"),
            None => show_parent(dirs.shared_state()),
        };
        let mut variables = vec![("XDG_STATE_HOME", state)];
        if other_user.is_none() || dirs.config_file().exists() {
            variables.push(("XDG_CONFIG_HOME", show_parent(&dirs.config)));
        }
        if dirs.system_config != Path::new("/etc/etcdsh/config.toml") {
            variables.push(("ETCDSH_SYSTEM_CONFIG", dirs.system_config.display().to_string()));
        }

        if other_user.is_none() {
            if let Some(home) = &dirs.home {
                variables.push(("HOME", home.display().to_string()));
            }

            let with_etcd = dirs.etcd.iter().filter(|directory| may_have_etcd(dirs, directory));
            let directories: Vec<_> = with_etcd.map(|directory| directory.display().to_string()).collect();
            if !directories.is_empty() {
                variables.push(("ETCDSH_ETCD_DIR", directories.join(":")));
            }
        }
        Ok(ServiceSetup { program: find_etcdsh(dirs)?, other_user, variables })
    }

    /// Returns a command with the user and the variables of the service, and no others.
    fn build_command(&self, dirs: &CallerDirs, program: &Path) -> Result<Command> {
        let mut command = ProgramEnvironment::empty().command(program);
        if let Some(user) = &self.other_user {
            command = ProgramEnvironment::empty().command(require_program(dirs, "runuser")?);
            command.args(["-u", user, "--"]).arg(program);
        }
        command.env("PATH", SERVICE_PATH).envs(self.variables.clone()).current_dir("/");
        Ok(command.into())
    }

    /// Checks write access to the directories, which a dry run does not test.
    async fn check_dirs(
        &self,
        ctx: &CallContext<'_>,
        profile: &Profile,
        metrics: Option<&Path>,
    ) -> Result<MaintainStep> {
        let start = Instant::now();
        let dirs = ctx.caller_dirs();
        let local = profile.backups.iter().chain(&profile.backups_also).filter(|directory| !is_bucket_url(directory));
        let existing = local.filter_map(|directory| directory.ancestors().find(|directory| directory.exists()));

        for directory in existing.chain(metrics.and_then(Path::parent)) {
            let mut command = self.build_command(dirs, &require_program(dirs, "test")?)?;
            if !directory.is_dir() || !run_program(ctx, command.arg("-w").arg(directory)).await?.status.success() {
                let problem = format!("the service would not be able to write to {}", directory.display());
                return Err(refuse_install(
                    problem,
                    "create the directory, and make it writable for the service's user",
                ));
            }
        }
        Ok(MaintainStep::new("folders", Done, "the service can write to its directories", start))
    }

    fn fill_service(&self, template: &str, words: impl Iterator<Item = String>) -> String {
        let words = [self.program.display().to_string()].into_iter().chain(words);
        let command = words.map(|word| quote_for_unit(&word.replace('$', "$$"))).join(" ");
        let variables = self
            .variables
            .iter()
            .map(|(name, value)| format!("Environment={}", quote_for_unit(&format!("{name}={value}"))));

        let own = rustix::process::geteuid();
        let user = match &self.other_user {
            Some(user) => vec![format!("User={user}"), format!("StateDirectory=etcdsh-{user}")],
            None if own.is_root() => Vec::new(),
            None => vec![format!("User={}", own.as_raw())],
        };

        let start = vec![format!("ExecStart={command}")];
        fill_unit(template, &[("ExecStart=", start), ("Environment=", variables.collect()), ("StateDirectory=", user)])
    }
}

/// Returns true if a service should look for etcd in a directory. One on the caller's search path must have the binary.
fn may_have_etcd(dirs: &CallerDirs, directory: &Path) -> bool {
    let is_on_search_path = dirs.programs.iter().any(|listed| listed.as_path() == directory);
    let is_dedicated = directory.is_dir() && !is_on_search_path;
    is_dedicated || directory.join("etcd").is_file()
}

/// Replaces the first line of a unit, and the lines with these prefixes.
fn fill_unit(template: &str, changes: &[(&str, Vec<String>)]) -> String {
    let mut lines = vec![UNIT_MARK];
    for line in template.lines().skip(1) {
        match changes.iter().find(|(prefix, _)| line.starts_with(prefix)) {
            Some((_, replacement)) => lines.extend(replacement.iter().map(String::as_str)),
            None => lines.push(line),
        }
    }
    lines.join("\n") + "\n"
}

/// Quotes a word so that systemd reads it literally.
fn quote_for_unit(word: &str) -> String {
    if !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "/_.,:=@+-".contains(c)) {
        return word.to_owned();
    }

    let escape = |c: char| match c {
        '%' => "%%".to_owned(),
        '"' | '\\' => format!("\\{c}"),
        _ if c.is_control() => format!("\\u{:04x}", u32::from(c)),
        _ => c.to_string(),
    };
    format!("\"{}\"", word.chars().map(escape).collect::<String>())
}

/// Escapes a name for use as a unit instance. Hyphens are kept, so that the unit name is easy to type.
fn escape_instance(name: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b":_.-".contains(&byte);
    name.bytes()
        .map(|byte| if is_plain(byte) { char::from(byte).to_string() } else { format!("\\x{byte:02x}") })
        .collect()
}

fn find_program(dirs: &CallerDirs, name: &str) -> Option<PathBuf> {
    let directories = dirs.programs.iter().cloned().chain(std::env::split_paths(SERVICE_PATH));
    directories.map(|directory| directory.join(name)).find(|path| path.is_file())
}

fn require_program(dirs: &CallerDirs, name: &str) -> Result<PathBuf> {
    find_program(dirs, name).ok_or_else(|| {
        refuse_install(format!("{name} was not found"), "install the missing binary, or add its directory to PATH")
    })
}

/// Finds the etcdsh binary. In Nushell, the current executable is the plugin.
pub(super) fn find_etcdsh(dirs: &CallerDirs) -> Result<PathBuf> {
    if let Ok(own) = std::env::current_exe() {
        let beside = own.with_file_name("etcdsh");
        if beside.is_file() {
            return Ok(beside);
        }
    }
    require_program(dirs, "etcdsh")
}

async fn run_program(ctx: &CallContext<'_>, command: &mut Command) -> Result<std::process::Output> {
    let name = command.as_std().get_program().to_string_lossy().into_owned();
    let failed = |why: String| {
        refuse_install(format!("could not run {name}: {why}"), "run the binary manually to find the cause")
    };

    let timed = tokio::time::timeout(CHECK_TIMEOUT, command.stdin(Stdio::null()).kill_on_drop(true).output());
    let run = async {
        let output = timed.await.map_err(|timeout| failed(timeout.to_string()))?;
        output.map_err(|error| failed(error.to_string()))
    };
    ctx.run_cancellable(etcdsh_base::wait::await_response(ctx, "the command has finished", &name, run)).await
}

fn join_error_lines(output: &std::process::Output) -> String {
    String::from_utf8_lossy(&output.stderr).split_whitespace().join(" ")
}

/// Performs a dry run with a command that runs etcdsh, which reads the settings and certificates and contacts the
/// cluster. Findings of `doctor` do not prevent the installation.
pub(super) async fn try_command(ctx: &CallContext<'_>, mut etcdsh: Command, flags: &[String]) -> Result<MaintainStep> {
    let start = Instant::now();
    let output = run_program(ctx, etcdsh.arg("maintain").args(flags).args(["--dry-run", "-o", "json"])).await?;

    let Ok(report) = serde_json::from_slice::<serde_json::Value>(&output.stdout) else {
        return Err(refuse_after_dry_run(&join_error_lines(&output), "fix the error, and repeat the installation"));
    };

    match find_step_failure(&report) {
        Some(problem) => Err(refuse_after_dry_run(text_field(problem, "message"), text_field(problem, "remedy"))),
        None => Ok(MaintainStep::new("dry run", Done, text_field(&report, "summary"), start)),
    }
}

fn refuse_after_dry_run(why: &str, remedy: &str) -> Error {
    let advice = "a service does not inherit your environment variables, and must be able to read the files that \
                  the profile refers to";
    refuse_install(format!("nothing was installed, because the dry run failed: {why}"), remedy).with_help(advice)
}

/// Finds the problem of a failed step in a report of `maintain`. Its code is `STEP_failed`.
fn find_step_failure(report: &serde_json::Value) -> Option<&serde_json::Value> {
    let steps = report.get("steps")?.as_array()?;
    let failed = steps.iter().filter(|step| text_field(step, "outcome") == "failed");
    let codes: Vec<_> = failed.map(|step| format!("{}_failed", text_field(step, "step"))).collect();

    let problems = report.get("open")?.as_array()?;
    problems.iter().find(|problem| codes.iter().any(|code| code == text_field(problem, "code")))
}

fn text_field<'r>(row: &'r serde_json::Value, name: &str) -> &'r str {
    row.get(name).and_then(|text| text.as_str()).unwrap_or_default()
}

async fn verify_units(ctx: &CallContext<'_>, files: &[(String, String)]) -> Result<MaintainStep> {
    let start = Instant::now();
    let dirs = ctx.caller_dirs();
    let Some(program) = find_program(dirs, "systemd-analyze") else {
        return Ok(MaintainStep::new("verify", Skipped, "systemd-analyze is not installed", start));
    };

    let staging = StagingDir::create_beside(&dirs.state.join("units"))?;
    write_units(staging.path(), files, false)?;
    let paths = files.iter().map(|(name, _)| staging.path().join(name));
    let mut command = Command::from(dirs.environment().command(program));
    let output = run_program(ctx, command.args(["verify", "--man=no"]).args(paths)).await?;
    if !output.status.success() {
        let problem =
            format!("nothing was installed, because systemd rejects the units: {}", join_error_lines(&output));
        return Err(refuse_install(
            problem,
            "avoid special characters in the profile name and in the path of the binary",
        ));
    }
    Ok(MaintainStep::new("verify", Done, "systemd-analyze accepts the units", start))
}

fn write_units(directory: &Path, files: &[(String, String)], is_dry: bool) -> Result<Vec<MaintainStep>> {
    let is_foreign = |path: &PathBuf| std::fs::read(path).is_ok_and(|text| !text.starts_with(UNIT_MARK.as_bytes()));
    if let Some(path) = files.iter().map(|(name, _)| directory.join(name)).find(is_foreign) {
        let problem = format!("{} is masked, or was not written by etcdsh", path.display());
        return Err(refuse_install(
            problem,
            "move or delete the unit file, and repeat the installation; nothing was installed",
        ));
    }

    let outcome = if is_dry { Skipped } else { Done };
    let mut steps = Vec::new();
    for (name, text) in files {
        let start = Instant::now();
        let path = directory.join(name);
        if !is_dry {
            std::fs::create_dir_all(directory)
                .map_err(|source| FileWriteError::from_io("create", directory, source))?;
            let mut file = NewFile::create(&path, true)?;
            file.allow_reading()?;
            file.write(text.as_bytes())?;
            file.finish()?;
        }
        steps.push(MaintainStep::new("write", outcome, path.display().to_string(), start));
    }
    Ok(steps)
}

/// Starts units now and at each boot. A restart applies the new settings to units that are already running.
async fn start_units(ctx: &CallContext<'_>, units: &[&str]) -> Result<MaintainStep> {
    let start = Instant::now();
    let program = require_program(ctx.caller_dirs(), "systemctl")?;
    for (verb, units) in [("daemon-reload", &[][..]), ("enable", units), ("restart", units), ("is-active", units)] {
        let mut command = Command::from(ctx.caller_dirs().environment().command(&program));
        let output = run_program(&ctx.without_cancellation(), command.arg(verb).args(units)).await?;
        if !output.status.success() {
            let problem = format!("the units were written, but systemctl {verb} failed: {}", join_error_lines(&output));
            return Err(refuse_install(problem, "check systemctl status for the cause, and repeat the installation"));
        }
    }
    Ok(MaintainStep::new("start", Done, units.join(", "), start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_input_is_quoted_as_a_single_word() {
        let variables = vec![("HOME", "/a b%h".to_owned())];
        let service = ServiceSetup { program: "/bin/etcdsh".into(), other_user: Some("etcd".to_owned()), variables };
        let unit = service.fill_service(SERVICE, [";", "a\nUser=root \"$HOME\\"].map(str::to_owned).into_iter());
        let lines: Vec<_> =
            unit.lines().filter(|line| ["Exec", "Env", "User"].iter().any(|it| line.starts_with(it))).collect();
        let start = r#"ExecStart=/bin/etcdsh ";" "a\u000aUser=root \"$$HOME\\""#;
        assert_eq!(lines, [start, r#"Environment="HOME=/a b%%h""#, "User=etcd"]);
        assert_eq!(escape_instance("prod-1/ä"), r"prod-1\x2f\xc3\xa4");
    }
}
