//! Restarts that defragment. From 3.5 on, etcd defragments its database before it serves if a start setting says so. Nothing is copied over
//! the network, and clients of the other members notice nothing.

use std::time::Duration;

use super::files::{read_text, replace_file};
use super::static_pod::StaticPodDriver;
use super::systemd::SystemdDriver;
use super::{HostDriver, HostError, MemberDriver, environment, manifest};
use crate::context::CallContext;
use crate::error::Result;
use crate::version::Version;

/// The first minor versions with the setting, and with its present name.
const FIRST_WITH_SETTING: Version = Version::new(3, 5, 0);
const FIRST_WITH_PRESENT_NAME: Version = Version::new(3, 6, 0);
/// The number of free megabytes from which etcd defragments.
const THRESHOLD: &str = "1";
/// The drop-in with the setting, in the unit's folder.
const DROP_IN_FILE: &str = "~etcdsh-defragment.conf";
/// etcd reports that it is ready only after the defragmentation, and systemd would kill it after 90 s.
const NO_START_TIMEOUT: &str = "[Service]\nTimeoutStartSec=0\n";

/// Returns the flag that makes this version of etcd defragment at its start; none before 3.5.
pub(crate) fn defragment_flag(version: Version) -> Option<&'static str> {
    match version {
        version if version >= FIRST_WITH_PRESENT_NAME => Some("bootstrap-defrag-threshold-megabytes"),
        version if version >= FIRST_WITH_SETTING => Some("experimental-bootstrap-defrag-threshold-megabytes"),
        _ => None,
    }
}

impl MemberDriver {
    /// Checks, before anything is stopped, that the member can be started with the setting.
    ///
    /// # Errors
    /// The setting cannot be changed there, or the host cannot be queried.
    pub(crate) async fn check_defragmenting_start(&self, ctx: &CallContext<'_>, flag: &str) -> Result<()> {
        let problem = match &self.driver {
            HostDriver::Sandbox(_) => None,
            HostDriver::Systemd(driver) => driver.find_setting_problem(ctx, flag).await?,
            HostDriver::StaticPod(driver) => driver.find_setting_problem(ctx, flag).await?,
        };
        let Some(why) = problem else { return Ok(()) };
        let help = format!(
            "set --{flag}={THRESHOLD} there yourself, then run `rolling-restart`; or run `defrag` without `--restart`"
        );
        let (member, by) = (self.member.clone(), self.describe_driver());
        Err(HostError::StartConfigIgnored { member, by, why, help }.into())
    }

    /// Restarts the member so that it defragments its database first.
    ///
    /// # Errors
    /// Those of [`Self::restart`].
    pub(crate) async fn restart_defragmented(&self, ctx: &CallContext<'_>, flag: &str, bound: Duration) -> Result<()> {
        match &self.driver {
            HostDriver::Sandbox(driver) => {
                driver.stop(ctx, bound).await?;
                driver.start_with_flag(ctx, &format!("--{flag}={THRESHOLD}"), bound).await
            }
            HostDriver::Systemd(driver) => driver.restart_with_setting(ctx, flag, bound).await,
            HostDriver::StaticPod(driver) => driver.restart_with_setting(ctx, flag, bound).await,
        }
    }
}

impl SystemdDriver {
    /// Returns why the setting would not reach etcd; none if it does, or if the setting is there already.
    async fn find_setting_problem(&self, ctx: &CallContext<'_>, flag: &str) -> Result<Option<String>> {
        let state = self.read_unit_state(ctx).await?;
        let texts = self.read_environments(ctx, &state).await;
        if self.has_setting(&state, &texts, flag) {
            return Ok(None);
        }
        if let Some((_, set)) = texts.iter().find(|(place, _)| place == super::flags::CONFIG_FILE) {
            let has_lines = environment::find_in_env_file(set, "ETCD_NAME").is_some();
            return Ok(
                (!has_lines).then(|| "its config file is unreadable, or has not one setting per line".to_owned())
            );
        }
        if !self.read_start_script(ctx, &state.command_line()).await?.is_empty() {
            return Ok(Some("a script or a container engine starts etcd, which may not pass on variables".to_owned()));
        }
        Ok(None)
    }

    async fn restart_with_setting(&self, ctx: &CallContext<'_>, flag: &str, bound: Duration) -> Result<()> {
        let state = self.read_unit_state(ctx).await?;
        // etcd does not start with both a flag and its variable.
        let is_missing = !self.has_setting(&state, &self.read_environments(ctx, &state).await, flag);
        let (file, mut drop_in) = (format!("{}/{DROP_IN_FILE}", self.drop_in_dir()), NO_START_TIMEOUT.to_owned());
        let mut edited = None;
        match self.locate_config_file(ctx).await? {
            Some(config) if is_missing => {
                let old = read_text(ctx, &self.machine, &config).await?;
                let others = old.lines().filter(|line| !line.starts_with(&format!("{flag}:")));
                let new = format!("{}\n{flag}: {THRESHOLD}\n", others.collect::<Vec<_>>().join("\n"));
                replace_file(&self.machine, &config, Some(&old), &new).await?;
                edited = Some((config, old, new));
            }
            None if is_missing => {
                drop_in += &format!("Environment={}={THRESHOLD}\n", environment::variable_for_flag(flag))
            }
            _ => {}
        }
        self.write_drop_in(&file, &drop_in).await?;
        let restarted = self.restart(ctx, bound).await;
        // The next start is a usual one again. This one may still be copying, so its time limit stays off.
        if let Some((config, old, new)) = edited {
            replace_file(&self.machine, &config, Some(&new), &old).await?;
        }
        self.write_drop_in(&file, NO_START_TIMEOUT).await?;
        restarted
    }
}

impl StaticPodDriver {
    /// Returns why the flag cannot be written into the manifest; none if it can, or if it is there already.
    async fn find_setting_problem(&self, ctx: &CallContext<'_>, flag: &str) -> Result<Option<String>> {
        let text = self.read_manifest(ctx).await?;
        if manifest::flag_value(&text, flag).is_some_and(|value| value != "0") {
            return Ok(None);
        }
        if manifest::flag_value(&text, super::flags::CONFIG_FILE).is_some() {
            return Ok(Some("etcd reads its config file, and ignores flags then".to_owned()));
        }
        let has_place = manifest::flag_value(&text, manifest::ANCHOR).is_some();
        Ok((!has_place)
            .then(|| format!("its manifest has no line `- --{}=…`, which marks etcd's command", manifest::ANCHOR)))
    }

    /// Restarts the pod with the flag in its manifest. The flag stays: the kubelet would restart the pod once more if it was removed.
    async fn restart_with_setting(&self, ctx: &CallContext<'_>, flag: &str, bound: Duration) -> Result<()> {
        self.stop(ctx, bound).await?;
        let parked = self.parked_path();
        let old = read_text(ctx, &self.machine, &parked).await?;
        // etcd opens its ports only after the defragmentation, and kubeadm's probe would kill it after four minutes.
        let mut new = manifest::extend_startup_probe(&old);
        if manifest::flag_value(&old, flag).is_none_or(|value| value == "0") {
            new = manifest::set_flags(&new, vec![(flag, THRESHOLD.to_owned())]);
        }
        replace_file(&self.machine, &parked, Some(&old), &new).await?;
        self.start(ctx, None, bound).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_depends_on_the_version() {
        let flag = |minor| defragment_flag(Version::new(3, minor, 7));
        assert_eq!(flag(4), None);
        assert!(flag(5).unwrap().starts_with("experimental-") && !flag(6).unwrap().starts_with("experimental-"));
    }
}
