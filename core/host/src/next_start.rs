//! What a member's next start would use: the settings that differ from those of its process, and its data.

use std::collections::BTreeSet;
use std::time::Duration;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::{ErrorInfo, Result};

use crate::releases::SettingOrigin;
use crate::settings::EtcdSettings;
use crate::{DataOwner, MemberDriver};

const INTEGER_FLAGS: [&str; 14] = [
    "auth-token-ttl",
    "backend-batch-limit",
    "bcrypt-cost",
    "compaction-batch-limit",
    "election-timeout",
    "heartbeat-interval",
    "max-concurrent-streams",
    "max-learners",
    "max-request-bytes",
    "max-snapshots",
    "max-txn-ops",
    "max-wals",
    "quota-backend-bytes",
    "snapshot-count",
];
const DURATION_FLAGS: [&str; 9] = [
    "backend-batch-interval",
    "compact-hash-check-time",
    "corrupt-check-time",
    "grpc-keepalive-interval",
    "grpc-keepalive-min-time",
    "grpc-keepalive-timeout",
    "warning-apply-duration",
    "warning-unary-request-duration",
    "watch-progress-notify-interval",
];
const DURATION_UNITS: [&str; 7] = ["ns", "us", "µs", "ms", "s", "m", "h"];
/// The precision of a process's age and of a file's time, together.
const CLOCK_PRECISION: Duration = Duration::from_secs(2);

impl MemberDriver {
    /// Describes the settings that a restart would change.
    pub async fn list_setting_changes(&self, ctx: &CallerContext<'_>) -> Result<Vec<String>> {
        if !self.has_editable_settings() {
            return Ok(Vec::new());
        }
        let (process, next) = tokio::try_join!(self.find_process(ctx), self.read_settings(ctx))?;
        let Some(process) = process else { return Ok(Vec::new()) };

        // The process does not show what it has read from a config file.
        if let Some(file) = &next.config_file {
            let machine = &self.site().machine;
            let started = machine.read_clock(ctx).await?.saturating_sub(process.age);
            let seconds = machine.read_output(ctx, &["stat", "-L", "-c", "%Y", "--", file]).await?;
            let edited = Duration::from_secs(seconds.trim().parse().unwrap_or_default());
            if edited > started + CLOCK_PRECISION {
                return Ok(vec![format!("the edits of {file} since its start")]);
            }
        }
        Ok(describe_changes(&process.settings, &next))
    }

    /// Checks that etcd can parse the numbers and durations among the settings of its next start.
    pub async fn check_setting_values(&self, ctx: &CallerContext<'_>) -> Result<()> {
        match find_invalid_setting(self.member_name(), &self.read_settings(ctx).await?) {
            Some(invalid) => Err(invalid.into()),
            None => Ok(()),
        }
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

fn describe_changes(running: &EtcdSettings, next: &EtcdSettings) -> Vec<String> {
    // Behind a script or a container engine, the settings of the next start are not visible.
    let is_hidden = running.get("name").is_some() && next.get("name").is_none();
    if is_hidden || running.hides_variables {
        return Vec::new();
    }

    let names: BTreeSet<_> = running.all.iter().chain(&next.all).map(|setting| setting.name.as_str()).collect();
    let mut changes = Vec::new();
    for name in names.into_iter().filter(|name| is_compared(name)) {
        let old = running.get(name);
        let new = next.get(name);
        let is_unresolved = old.iter().chain(&new).any(|value| value.contains(['$', '%', ' ']));
        if old != new && !is_unresolved {
            changes.push(format!("{name} = {} (now {})", describe_value(new), describe_value(old)));
        }
    }
    changes
}

/// Leaves out what only the first start reads, paths that differ inside a container, the options of a shell, and
/// secrets.
fn is_compared(name: &str) -> bool {
    let is_secret = ["password", "secret", "access-key"].iter().any(|word| name.contains(word));
    !name.starts_with("initial-") && !name.ends_with("-dir") && name.len() > 3 && !is_secret
}

fn describe_value(value: Option<&str>) -> &str {
    match value {
        None => "unset",
        Some("") => "true",
        Some(value) => value,
    }
}

fn find_invalid_setting(member: &str, settings: &EtcdSettings) -> Option<SettingInvalid> {
    for setting in &settings.all {
        if settings.literal_value(&setting.name) != Some(setting.value.as_str()) {
            continue;
        }

        let flag = setting.name.trim_start_matches("experimental-");
        let is_in_file = setting.origin == SettingOrigin::File;
        let expected = if INTEGER_FLAGS.contains(&flag) && !is_integer(&setting.value, is_in_file) {
            "a whole number without a unit"
        } else if DURATION_FLAGS.contains(&flag) && !is_in_file && !is_duration(&setting.value) {
            "a duration such as 500ms, 10s, 5m or 1h"
        } else {
            continue;
        };

        let name = setting.name.clone();
        return Some(SettingInvalid { member: member.to_owned(), name, value: setting.value.clone(), expected });
    }
    None
}

fn is_integer(value: &str, is_yaml: bool) -> bool {
    let digits = value.replace('_', "");
    if let Some(hex) = digits.strip_prefix("0x") {
        return u64::from_str_radix(hex, 16).is_ok();
    }
    if is_yaml {
        return digits.parse::<f64>().is_ok() || ["null", "~"].contains(&value) || value.starts_with('#');
    }
    digits.parse::<i128>().is_ok()
}

fn is_duration(value: &str) -> bool {
    let is_numeric = |letter: char| letter.is_ascii_digit() || ".+-".contains(letter);
    let has_known_units = value.split(is_numeric).all(|unit| unit.is_empty() || DURATION_UNITS.contains(&unit));
    value == "0" || (value.starts_with(is_numeric) && !value.ends_with(is_numeric) && has_known_units)
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{member} would not start again, because its setting {name} is {value:?}")]
#[info(code = "setting_invalid", member)]
#[help("set {name} to {expected}")]
struct SettingInvalid {
    member: String,
    name: String,
    value: String,
    expected: &'static str,
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn parse(line: &str) -> EtcdSettings {
        EtcdSettings::new(&line.split(' ').collect::<Vec<_>>(), &[])
    }

    #[rstest]
    #[case("--quota-backend-bytes=8GB", false)]
    #[case("--quota-backend-bytes=8589934592", true)]
    #[case("--quota-backend-bytes=${QUOTA}", true)]
    #[case("--election-timeout 5s", false)]
    #[case("--experimental-corrupt-check-time=1d", false)]
    #[case("--corrupt-check-time=300", false)]
    #[case("--corrupt-check-time=1h30m --grpc-keepalive-timeout=0", true)]
    fn values_that_etcd_cannot_parse_are_found(#[case] line: &str, #[case] is_valid: bool) {
        assert_eq!(find_invalid_setting("infra1", &parse(line)).is_none(), is_valid);
    }

    #[test]
    fn only_certain_changes_are_shown() {
        let running = parse("--name=a --max-wals=3 --initial-cluster-state=new --log-level=info");
        let next =
            parse("--name=a --snapshot-count=5 --initial-cluster-state=existing --log-level=$L --root-password=x");

        assert_eq!(describe_changes(&running, &next), ["max-wals = unset (now 3)", "snapshot-count = 5 (now unset)"]);
        assert!(describe_changes(&running, &parse("start.sh")).is_empty());
    }
}
