//! What a member's next start would use: its settings, how they differ from those of its process, and its data.

use std::collections::BTreeSet;
use std::time::Duration;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::version::Version;

use crate::machine::EtcdProcess;
use crate::releases::SettingOrigin;
use crate::settings::EtcdSettings;
use crate::settings::known::{find_exact_setting, is_setting_of, mask_setting_value};
use crate::settings::validation::{COMPARED_RELEASES, SettingProblem};
use crate::settings::values::{convert_setting_value, is_same_value};
use crate::{DataOwner, MemberDriver};

/// The precision of a process's age and of a file's time, together.
const CLOCK_PRECISION: Duration = Duration::from_secs(2);

/// The settings of a member's process, and those of its next start.
#[derive(Debug, Clone, Default)]
pub struct MemberSettings {
    /// None without a process. It has nothing from a config file that was edited since the start.
    pub running: Option<EtcdSettings>,
    /// None if a script or a container engine hides them.
    pub next: Option<EtcdSettings>,
    /// The config file, if it was edited since the start. A process does not show what it has read from there.
    pub edited_file: Option<String>,
}

impl MemberSettings {
    /// Returns whether the process has this value, or lacks the setting; none if it does not show that.
    pub fn runs_with(&self, name: &str, value: Option<&str>) -> Option<bool> {
        let running = self.running.as_ref()?;
        if running.config_file.is_some() {
            return self.edited_file.as_ref().map(|_| false);
        }

        let Some(setting) = running.find_setting(name) else {
            return if running.hides_variables { None } else { Some(value.is_none()) };
        };
        Some(value.is_some_and(|value| {
            let converted = convert_setting_value(name, value, SettingOrigin::Flag);
            is_same_value(name, &setting.value, converted.as_deref().unwrap_or(value))
        }))
    }
}

impl MemberDriver {
    /// Reads the settings of the next start. Those that a script or a container engine hides are taken from the process.
    pub async fn read_next_settings(&self, ctx: &CallerContext<'_>) -> Result<EtcdSettings> {
        let next = self.predict_settings(ctx).await?;
        if !next.may_be_hidden() {
            return Ok(next);
        }
        Ok(match self.find_process(ctx).await? {
            Some(process) => next.complete_from(&process.settings),
            None => next,
        })
    }

    pub async fn read_member_settings(&self, ctx: &CallerContext<'_>) -> Result<MemberSettings> {
        let (process, next) = tokio::try_join!(self.find_process(ctx), self.read_next_settings(ctx))?;
        let next = Some(next).filter(|next| !next.is_assumed && !next.all.is_empty());
        let Some(process) = process else { return Ok(MemberSettings { next, ..MemberSettings::default() }) };

        let mut edited_file = next.as_ref().and_then(|next| next.config_file.clone());
        if let Some(file) = &edited_file
            && !self.is_edited_since_start(ctx, file, &process).await?
        {
            edited_file = None;
        }

        let mut running = process.settings;
        if edited_file.is_some() {
            running.forget_config_file();
        }
        Ok(MemberSettings { running: Some(running), next, edited_file })
    }

    async fn is_edited_since_start(&self, ctx: &CallerContext<'_>, file: &str, process: &EtcdProcess) -> Result<bool> {
        let machine = &self.site().machine;
        let started = machine.read_clock(ctx).await?.saturating_sub(process.age);
        let read_time = async |path: &str| machine.read_output(ctx, &["stat", "-L", "-c", "%Y", "--", path]).await;

        // The path may be relative, or one in a container.
        let seconds = match read_time(file).await {
            Ok(seconds) => seconds,
            Err(_) => read_time(&process.locate_file(file)).await?,
        };
        Ok(Duration::from_secs(seconds.trim().parse().unwrap_or_default()) > started + CLOCK_PRECISION)
    }

    /// Describes the settings that a restart would change. `running` is the version of the process.
    pub async fn list_setting_changes(&self, ctx: &CallerContext<'_>, running: Option<Version>) -> Result<Vec<String>> {
        let settings = self.read_member_settings(ctx).await?;
        if let Some(file) = settings.edited_file {
            return Ok(vec![format!("the edits of {file} since its start")]);
        }

        let (Some(old), Some(next)) = (settings.running, settings.next) else { return Ok(Vec::new()) };
        if describe_changes(&old, &next, None).is_empty() {
            return Ok(Vec::new());
        }
        Ok(describe_changes(&old, &next, self.find_next_version(ctx, running).await))
    }

    /// Returns the version of the next start, which is assumed to be the running one if the host cannot tell.
    async fn find_next_version(&self, ctx: &CallerContext<'_>, running: Option<Version>) -> Option<Version> {
        let installed = self.etcd_version(ctx).await.ok().flatten();
        installed.and_then(|version| Version::parse(&version)).or(running)
    }

    /// Validates settings for the member's next start, without a look at their files. `running` is the version of the
    /// process.
    pub async fn validate_settings(
        &self,
        ctx: &CallerContext<'_>,
        next: &EtcdSettings,
        running: Option<Version>,
    ) -> Vec<SettingProblem> {
        // Usually no further command has to run on the host.
        if COMPARED_RELEASES.iter().all(|version| next.list_problems(Some(*version)).is_empty()) {
            return Vec::new();
        }

        let version = self.find_next_version(ctx, running).await;
        let mut problems = next.list_problems(version);

        // etcd runs with what its process has, so such a problem is in our reading. That does not hold for the lines of
        // a config file, which may have been edited just after the start.
        if problems.iter().any(|problem| problem.is_fatal)
            && let Ok(MemberSettings { running: Some(process), .. }) = self.read_member_settings(ctx).await
        {
            let survived = process.list_problems(running.filter(|running| version == Some(*running)));
            problems.retain(|problem| {
                !problem.is_fatal || problem.origin == SettingOrigin::File || !survived.contains(problem)
            });
        }
        problems
    }

    /// Checks that etcd would start with the settings of its next start, and warns of those that it would ignore. The
    /// remedy is a `setting set` only if the member serves this login.
    pub async fn check_setting_values(
        &self,
        ctx: &CallerContext<'_>,
        running: Option<Version>,
        is_serving: bool,
    ) -> Result<()> {
        let name = self.member_name();
        let next = self.read_next_settings(ctx).await?;
        for mut found in self.list_setting_problems(ctx, &next, running).await {
            found.has_command &= is_serving;
            if found.is_fatal {
                return Err(found.to_error(name));
            }

            // A change checks each member before it begins, and again before the member's step.
            ctx.warn_once(format!("on {name}, {}; {}", found.problem, found.suggest_repair(name)));
        }
        Ok(())
    }

    /// Reads the owner of the data that the next start would use, also if they have moved since the profile was
    /// written.
    pub async fn read_next_owner(&self, ctx: &CallerContext<'_>) -> Result<DataOwner> {
        let settings = self.read_settings(ctx).await?;
        if self.reaches_host()
            && let Some(data) = settings.find_dir("data-dir")
        {
            let mut dirs = self.resolve_dirs(ctx).await?.clone();
            data.clone_into(&mut dirs.data);
            dirs.wal = settings.find_dir("wal-dir").map(str::to_owned).or(dirs.wal);
            self.site().check_settings(&dirs, &settings)?;
            return dirs.read_owner(ctx).await;
        }
        self.read_owner(ctx).await
    }
}

fn describe_changes(running: &EtcdSettings, next: &EtcdSettings, version: Option<Version>) -> Vec<String> {
    if running.hides_variables {
        return Vec::new();
    }

    let names: BTreeSet<_> = running.all.iter().chain(&next.all).map(|setting| setting.name.as_str()).collect();
    let mut changes = Vec::new();
    for name in names.into_iter().filter(|name| is_applied_by_restart(name)) {
        let old = running.get(name);
        let new = next.get(name);
        let is_unresolved = old.iter().chain(&new).any(|value| value.contains(['$', '%', ' ']));
        let is_ignored = version.is_some_and(|version| !is_setting_of(version, name));
        if old != new && !is_unresolved && !is_ignored {
            changes.push(format!("{name} = {} (now {})", describe_value(name, new), describe_value(name, old)));
        }
    }
    changes
}

/// Leaves out what etcd does not know, what only the first start reads, and paths that differ inside a container.
pub fn is_applied_by_restart(name: &str) -> bool {
    let is_bootstrap = name.starts_with("initial-cluster") || name.starts_with("initial-advertise");
    find_exact_setting(name).is_some() && !is_bootstrap && !name.ends_with("-dir")
}

fn describe_value(name: &str, value: Option<&str>) -> String {
    match value {
        None => "unset".to_owned(),
        Some("") => "true".to_owned(),
        Some(value) => mask_setting_value(name, value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> EtcdSettings {
        EtcdSettings::new(&line.split(' ').collect::<Vec<_>>(), &[])
    }

    #[test]
    fn only_certain_changes_are_shown() {
        let running = parse("--name=a --max-wals=3 --initial-cluster-state=new --log-level=info");
        let next = parse(
            "--name=a --snapshot-count=5 --initial-cluster-state=existing --log-level=$L --root-password=x \
             --quota-backend-byte=1 --max-learners=2",
        );

        let changes = describe_changes(&running, &next, Some(Version::new(3, 5, 0)));
        assert_eq!(changes, ["max-wals = unset (now 3)", "snapshot-count = 5 (now unset)"]);

        let hidden = parse("start.sh").complete_from(&running);
        assert!(hidden.is_assumed && describe_changes(&running, &hidden, None).is_empty());
    }

    #[test]
    fn a_process_shows_its_flags_but_not_its_config_file() {
        let mut settings = MemberSettings { running: Some(parse("--max-request-bytes=1024")), ..Default::default() };
        let ask = |settings: &MemberSettings| {
            [Some("1KiB"), Some("1"), None].map(|value| settings.runs_with("max-request-bytes", value))
        };
        assert_eq!(ask(&settings), [Some(true), Some(false), Some(false)]);

        settings.running.as_mut().unwrap().add_config_file("/e.yml", "max-request-bytes: 1024");
        assert_eq!(ask(&settings), [None; 3]);
    }
}
