//! The retention rules: which of a history's backups expire.
//!
//! An older backup can be deleted because a newer one has its data. That is not true if the revision decreased in
//! between: the cluster lost data, or the backup came from a member that lags behind. So the rules also keep the
//! highest revision of each period.

use std::cmp::Reverse;

use chrono::{Datelike, Timelike};

use crate::metadata::{BackupFile, BackupMetadata};
use crate::prelude::*;

/// The number of backups to keep by each rule.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RetentionRules {
    last: usize,
    hourly: usize,
    daily: usize,
    weekly: usize,
    monthly: usize,
    /// All backups from this many seconds before the newest are kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    within: Option<i64>,
}

impl RetentionRules {
    /// Takes the arguments `keep_last`, `keep_hourly`, `keep_daily`, `keep_weekly` and `keep_monthly`.
    ///
    /// # Errors
    /// A number is negative.
    pub fn parse([last, hourly, daily, weekly, monthly]: [Option<i64>; 5]) -> Result<Self, BadArgument> {
        let count = |value: Option<i64>, name: &str| {
            usize::try_from(value.unwrap_or(0)).map_err(|_| BadArgument::invalid(name, "is negative", "use 0 or more"))
        };
        Ok(RetentionRules {
            last: count(last, "keep_last")?,
            hourly: count(hourly, "keep_hourly")?,
            daily: count(daily, "keep_daily")?,
            weekly: count(weekly, "keep_weekly")?,
            monthly: count(monthly, "keep_monthly")?,
            within: None,
        })
    }

    /// Adds the argument `keep_within`.
    ///
    /// # Errors
    /// It is so short that it probably lacks its unit.
    pub fn with_period(self, within: Option<ElapsedTime>) -> Result<Self, BadArgument> {
        let within = within.map(|span| span.0 / SECOND);
        if within.is_some_and(|seconds| seconds < 600) {
            return Err(BadArgument::invalid("keep_within", "is less than 10 minutes", "pass a duration such as 7d"));
        }
        Ok(RetentionRules { within, ..self })
    }

    /// Returns true if there is any rule.
    pub fn is_set(&self) -> bool {
        *self != RetentionRules::default()
    }

    /// Returns the backups to delete. The input has the backups of one history, newest first. The newest valid one, the
    /// newest that another voter has confirmed, and the one with the highest revision are always kept. A backup that
    /// lacks revisions never takes the place of a complete one.
    ///
    /// Backups with a time in the future are kept and not counted, so that they replace no backup with a correct time:
    /// a clock was wrong.
    pub fn select_expired<'b>(&self, backups: &'b [BackupFile], now: UtcTimestamp) -> Vec<&'b BackupFile> {
        if !self.is_set() {
            return Vec::new();
        }

        let past = || backups.iter().enumerate().filter(|(_, backup)| backup.metadata.timestamp() <= now);
        let verified = past().filter(|(_, backup)| backup.metadata.verified);
        let mut kept = self.select_kept(&verified);
        kept.extend(self.select_kept(&verified.filter(|(_, backup)| !backup.metadata.lacks_revisions)));

        // Corrupt backups do not count. The newest one is kept for analysis, while it is among the latest.
        if let Some((at, _)) = past().take(self.last.max(1)).find(|(_, backup)| !backup.metadata.verified) {
            kept.insert(at);
        }

        past().filter(|(at, _)| !kept.contains(at)).map(|(_, backup)| backup).collect()
    }

    /// Returns the positions of the backups that the rules keep.
    fn select_kept<'b>(&self, backups: &(impl Iterator<Item = (usize, &'b BackupFile)> + Clone)) -> BTreeSet<usize> {
        let mut kept: BTreeSet<usize> = backups.clone().take(self.last).map(|(at, _)| at).collect();
        kept.extend(backups.clone().find(|(_, backup)| backup.metadata.confirmed).map(|(at, _)| at));

        // Counted from now, a pause in the backups would expire all old ones at once.
        if let (Some(seconds), Some((_, newest))) = (self.within, backups.clone().next()) {
            let is_recent =
                |backup: &BackupFile| (newest.metadata.time - backup.metadata.time).num_seconds() <= seconds;
            kept.extend(backups.clone().filter(|(_, backup)| is_recent(backup)).map(|(at, _)| at));
        }

        // Each of the last periods keeps its newest backup, and the one with its highest revision.
        let mut keep_periods = |count: usize, period: &dyn Fn(&BackupMetadata) -> (i32, u32)| {
            let mut highest = BTreeMap::new();
            for (at, BackupFile { metadata, .. }) in backups.clone() {
                let period = period(metadata);
                if let Some(known) = highest.get_mut(&period) {
                    *known = (metadata.revision, Reverse(at)).max(*known);
                } else if highest.len() < count {
                    highest.insert(period, (metadata.revision, Reverse(at)));
                    kept.insert(at);
                }
            }
            kept.extend(highest.into_values().map(|(_, Reverse(at))| at));
        };

        // All time is one period too.
        keep_periods(1, &|_| (0, 0));
        keep_periods(self.hourly, &|metadata| (metadata.time.num_days_from_ce(), metadata.time.hour()));
        keep_periods(self.daily, &|metadata| (metadata.time.num_days_from_ce(), 0));
        keep_periods(self.weekly, &|metadata| (metadata.time.iso_week().year(), metadata.time.iso_week().week()));
        keep_periods(self.monthly, &|metadata| (metadata.time.year(), metadata.time.month()));
        kept
    }
}

#[cfg(test)]
mod tests {
    use chrono::{DateTime, Utc};

    use super::*;
    use crate::metadata::to_timestamp;

    fn at(text: &str) -> DateTime<Utc> {
        DateTime::parse_from_rfc3339(text).unwrap().to_utc()
    }

    fn now() -> DateTime<Utc> {
        at("2026-11-27T12:30:00Z")
    }

    fn backup(name: &str, time: DateTime<Utc>, verified: bool) -> BackupFile {
        BackupFile {
            path: format!("/b/{name}.db").into(),
            metadata: BackupMetadata { verified, ..BackupMetadata::for_planned_backup(ClusterId(1), time) },
        }
    }

    fn removed_of<'b>(rules: RetentionRules, backups: &'b [BackupFile]) -> Vec<std::borrow::Cow<'b, str>> {
        let removed = rules.select_expired(backups, to_timestamp(now()));
        removed.iter().map(|backup| backup.path.file_stem().unwrap().to_string_lossy()).collect()
    }

    /// Applies the rules to backups of these ages in hours, newest first. Those in `bad` are corrupt.
    fn removed(rules: RetentionRules, hours: &[i64], bad: &[i64]) -> Vec<i64> {
        let build_backup =
            |ago: &i64| backup(&ago.to_string(), now() - chrono::Duration::hours(*ago), !bad.contains(ago));
        let backups: Vec<_> = hours.iter().map(build_backup).collect();
        removed_of(rules, &backups).iter().map(|name| name.parse().unwrap()).collect()
    }

    const NONE: RetentionRules = RetentionRules { last: 0, hourly: 0, daily: 0, weekly: 0, monthly: 0, within: None };

    #[test]
    fn each_rule_keeps_its_backups() {
        let hours = [0, 1, 2, 3, 24, 25, 48, 24 * 7, 24 * 14, 24 * 40];
        assert_eq!(removed(NONE, &hours, &[]), [0_i64; 0]);
        assert_eq!(removed(RetentionRules { last: 2, ..NONE }, &hours, &[]), hours[2..]);
        assert_eq!(removed(RetentionRules { within: Some(86_400), ..NONE }, &hours, &[]), [25, 48, 168, 336, 960]);
        assert_eq!(removed(RetentionRules { within: Some(86_400), ..NONE }, &[336, 340, 960], &[]), [960]);
        assert_eq!(removed(RetentionRules { hourly: 3, ..NONE }, &hours, &[]), hours[3..]);
        assert_eq!(removed(RetentionRules { daily: 3, ..NONE }, &hours, &[]), [1, 2, 3, 25, 168, 336, 960]);
        assert_eq!(removed(RetentionRules { weekly: 2, ..NONE }, &hours, &[]), [1, 2, 3, 24, 25, 48, 336, 960]);
        assert_eq!(removed(RetentionRules { monthly: 9, ..NONE }, &hours, &[]), [1, 2, 3, 24, 25, 48, 168, 336]);
        assert_eq!(
            removed(RetentionRules { last: 1, daily: 2, monthly: 2, ..NONE }, &hours, &[]),
            [1, 2, 3, 25, 48, 168, 336]
        );
    }

    #[test]
    fn newest_confirmed_backup_is_kept_besides_the_rules() {
        let build_backup = |ago: i64| {
            let mut built = backup(&ago.to_string(), now() - chrono::Duration::hours(ago), true);
            built.metadata.confirmed = ago >= 2;
            built
        };
        let backups = [0, 1, 2, 3].map(build_backup);
        assert_eq!(removed_of(RetentionRules { last: 1, ..NONE }, &backups), ["1", "3"]);
    }

    #[test]
    fn periods_without_backups_do_not_count() {
        // As in restic and borg: three days with a backup, however far apart.
        let hours = [0, 24 * 10, 24 * 10 + 1, 24 * 300, 24 * 301];
        assert_eq!(removed(RetentionRules { daily: 3, ..NONE }, &hours, &[]), [241, 24 * 301]);
    }

    #[test]
    fn iso_weeks_continue_over_new_year() {
        // Week 1 of 2025 began on 30 December, and week 53 of 2020 ended on 3 January.
        let days = ["2025-01-05", "2024-12-30", "2024-12-29", "2021-01-03", "2020-12-28", "2020-12-27"];
        let backups: Vec<_> = days.iter().map(|day| backup(day, at(&format!("{day}T12:00:00Z")), true)).collect();
        assert_eq!(removed_of(RetentionRules { weekly: 9, ..NONE }, &backups), ["2024-12-30", "2020-12-28"]);
        assert_eq!(removed_of(RetentionRules { monthly: 9, ..NONE }, &backups), ["2024-12-29", "2020-12-27"]);
    }

    #[test]
    fn newest_valid_backup_is_always_kept() {
        let last = RetentionRules { last: 1, ..NONE };
        assert_eq!(removed(last, &[0, 1, 2, 3], &[0, 1]), [1, 3]);
        assert_eq!(removed(RetentionRules { last: 3, ..NONE }, &[0, 1, 2, 3, 4, 5], &[1, 2]), [2, 5]);
        assert_eq!(removed(RetentionRules { last: 1, ..NONE }, &[0, 1, 2], &[1]), [1, 2]);
        assert_eq!(removed(RetentionRules { daily: 1, ..NONE }, &[0, 1, 2, 3], &[0, 1]), [1, 3]);
        assert_eq!(removed(last, &[0, 1, 2], &[0, 1, 2]), [1, 2]);
    }

    /// Saves a backup every hour, with these revisions in order, and returns the revisions of the kept ones, newest
    /// first.
    fn left_after(rules: RetentionRules, revisions: impl IntoIterator<Item = i64>) -> Vec<i64> {
        let mut left: Vec<BackupFile> = Vec::new();
        for (hour, revision) in (0..).zip(revisions) {
            let now = now() + chrono::Duration::hours(hour);
            let mut newest = backup(&hour.to_string(), now, true);
            newest.metadata.revision = Revision(revision);
            left.insert(0, newest);
            let removed: Vec<_> = rules.select_expired(&left, to_timestamp(now)).into_iter().cloned().collect();
            left.retain(|backup| !removed.contains(backup));
        }
        left.iter().map(|backup| backup.metadata.revision.0).collect()
    }

    #[test]
    fn backup_from_before_a_data_loss_is_kept_without_growing_the_directory() {
        let last = RetentionRules { last: 2, ..NONE };
        let daily = RetentionRules { daily: 2, ..NONE };
        // The cluster is wiped after revision 5000, and starts again with the same ID.
        let wiped = |hours: i64| [4000, 5000].into_iter().chain((0..hours).map(|hour| hour * 10));
        assert_eq!(left_after(last, wiped(1)), [0, 5000]);
        assert_eq!(left_after(last, wiped(200)), [1990, 1980, 5000]);
        assert_eq!(left_after(daily, wiped(200)).len(), 3);
        // Once the revision is exceeded, that backup expires like all others. The day of the loss still keeps it.
        assert_eq!(left_after(last, wiped(600)), [5990, 5980]);
        assert_eq!(left_after(daily, [5000, 1, 2, 6000].into_iter()), [6000]);
        let next_day = [5000].into_iter().chain(1..12).chain([6000, 6001]);
        assert_eq!(left_after(daily, next_day), [6001, 11, 5000]);
        // Every second backup comes from a member that lags behind.
        let by_turns = (0..400).map(|hour| if hour % 2 == 0 { 100 + hour } else { 36 });
        assert_eq!(left_after(last, by_turns), [36, 498]);
    }

    #[test]
    fn future_times_replace_no_correct_backup() {
        // A clock was a year ahead for a while. Its backups are kept until the user deletes them.
        let hours = [-9000, -8999, 0, 1, 2];
        assert_eq!(removed(RetentionRules { last: 2, ..NONE }, &hours, &[]), [2]);
        assert_eq!(removed(RetentionRules { hourly: 1, monthly: 1, ..NONE }, &hours, &[]), [1, 2]);
        // A clock that is behind all backups causes no deletion.
        assert_eq!(removed(RetentionRules { last: 1, ..NONE }, &[-3, -2, -1, 0], &[]), [0_i64; 0]);
    }

    #[test]
    fn rules_are_idempotent_and_complete() {
        // A fixed generator makes failures reproducible.
        let mut seed = 7_u64;
        let mut random = |below: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) % below
        };
        for _ in 0..300 {
            let mut hours = i64::try_from(random(50)).unwrap() - 25;
            let mut backups = Vec::new();
            for _ in 0..random(60) {
                let mut one = backup(&hours.to_string(), now() - chrono::Duration::hours(hours), random(5) > 0);
                one.metadata.revision.0 = i64::try_from(random(9)).unwrap();
                one.metadata.lacks_revisions = one.metadata.verified && random(4) == 0;
                backups.push(one);
                hours += i64::try_from([1, 5, 30, 800][usize::try_from(random(4)).unwrap()] * (random(3) + 1)).unwrap();
            }
            let mut count = || usize::try_from(random(6)).unwrap();
            let rules = RetentionRules {
                last: count(),
                hourly: count(),
                daily: count(),
                weekly: count(),
                monthly: count(),
                within: None,
            };
            let removed: Vec<_> = rules.select_expired(&backups, to_timestamp(now())).into_iter().cloned().collect();
            let kept: Vec<_> = backups.iter().filter(|backup| !removed.contains(backup)).cloned().collect();
            assert_eq!(rules.select_expired(&kept, to_timestamp(now())), Vec::<&BackupFile>::new(), "{rules:?}");
            let complete: Vec<_> = backups.iter().filter(|it| !it.metadata.lacks_revisions).cloned().collect();
            let expired_alone = rules.select_expired(&complete, to_timestamp(now()));
            let is_displaced =
                |it: &&BackupFile| it.metadata.verified && removed.contains(it) && !expired_alone.contains(it);
            assert_eq!(complete.iter().find(is_displaced), None, "{rules:?}");
            let valid = |of: &[BackupFile]| {
                let valid = of.iter().filter(|backup| backup.metadata.verified && backup.metadata.time <= now());
                valid.map(|backup| backup.metadata.time).collect::<Vec<_>>()
            };
            let before = valid(&backups);
            let after = valid(&kept);
            assert_eq!(before.first(), after.first(), "the newest valid one is kept");
            let highest = |of: &[BackupFile]| {
                let valid = of.iter().filter(|backup| backup.metadata.verified && backup.metadata.time <= now());
                valid.map(|backup| backup.metadata.revision).max()
            };
            assert_eq!(highest(&backups), highest(&kept), "so is the one with the highest revision");
            assert!(
                !rules.is_set() || after.iter().zip(&before).take(rules.last).all(|(after, before)| after == before)
            );
            let days = |times: &[DateTime<Utc>]| times.iter().map(|time| time.date_naive()).collect::<BTreeSet<_>>();
            let newest = |times: &[DateTime<Utc>]| days(times).into_iter().rev().take(rules.daily).collect::<Vec<_>>();
            assert_eq!(newest(&before), newest(&after), "{rules:?}");
        }
    }
}
