//! The recipients and retention rules of `backup follow`. They come from its flags, or else from its profile, which is
//! read again while it runs. Nothing in a backup location can add a recipient or cause a deletion.

use etcdsh_base::args::from_value;
use etcdsh_base::value::{Record, Value};
use etcdsh_client::profile::{Profile, SettingLayers, resolve_profile};
use etcdsh_observe::snapshot::form::parse_recipients;
use etcdsh_storage::format::encryption::Recipients;

use crate::catalog::BackupCatalog;
use crate::identity::compute_short_hash;
use crate::log::manifest::LogManifest;
use crate::prelude::*;
use crate::retention::RetentionRules;

const DEFAULT_BASE_EVERY: ElapsedTime = ElapsedTime(24 * HOUR);
const DEFAULT_MERGE_EVERY: ElapsedTime = ElapsedTime(HOUR);

/// The flags of a run.
#[derive(Debug, Clone, Default)]
pub struct FollowOptions {
    pub encrypt_to: Vec<String>,
    pub allow_plaintext: bool,
    pub compress: Option<bool>,
    pub keep_changes: Option<ElapsedTime>,
    pub keep_bases: Option<RetentionRules>,
    pub base_every: Option<ElapsedTime>,
    pub merge_every: Option<ElapsedTime>,
    pub max_lag: i64,
    pub duration: Option<ElapsedTime>,
}

#[derive(Clone)]
pub(crate) struct FollowSettings {
    pub(crate) recipients: Recipients,
    pub(crate) keys: Vec<String>,
    /// True if this host can read what it writes.
    pub(crate) can_decrypt: bool,
    pub(crate) allow_plaintext: bool,
    pub(crate) compress: bool,
    pub(crate) keep_changes: Option<ElapsedTime>,
    pub(crate) keep_bases: RetentionRules,
    pub(crate) base_every: ElapsedTime,
    pub(crate) merge_every: ElapsedTime,
}

/// Checks an interval or a period.
///
/// # Errors
/// It is shorter than a second.
pub fn check_period(name: &str, time: Option<ElapsedTime>) -> Result<Option<ElapsedTime>, BadArgument> {
    match time {
        Some(time) if time.0 < SECOND => {
            Err(BadArgument::invalid(name, "is less than a second", "pass a duration such as 1h"))
        }
        time => Ok(time),
    }
}

/// Reads a rule from the table `maintain` of a profile.
///
/// # Errors
/// Its value is invalid.
pub fn read_rule<T: serde::de::DeserializeOwned>(rules: &Record, name: &str) -> Result<Option<T>, BadArgument> {
    match rules.get(name) {
        None | Some(Value::Null) => Ok(None),
        Some(value) => from_value(value.clone()).map(Some).map_err(|bad| bad.for_argument(name)),
    }
}

impl FollowSettings {
    /// Combines the flags with a profile. Its rules apply only to its own backup location.
    ///
    /// # Errors
    /// A key or a rule is invalid.
    pub(crate) fn new(
        ctx: &CallContext<'_>,
        options: &FollowOptions,
        profile: &Profile,
        location: &BackupLocation,
    ) -> Result<Self> {
        let encrypt_to = if options.encrypt_to.is_empty() { &profile.encrypt_to } else { &options.encrypt_to };
        let recipients = parse_recipients(ctx, encrypt_to)?;

        let none = Record::default();
        let rules = if location.is_of_profile(profile) { &profile.maintain } else { &none };
        let [last, hourly, daily, weekly, monthly] =
            ["keep_last", "keep_hourly", "keep_daily", "keep_weekly", "keep_monthly"]
                .map(|name| read_rule(rules, name));
        let read_period = |name| check_period(name, read_rule(rules, name)?);

        Ok(FollowSettings {
            keys: recipients.list_keys(),
            can_decrypt: recipients.is_empty() || ctx.load_identities().is_ok_and(|identities| !identities.is_empty()),
            recipients,
            allow_plaintext: options.allow_plaintext,
            compress: options.compress.unwrap_or(profile.compress),
            keep_changes: options.keep_changes.or(read_period("keep_changes")?),
            keep_bases: options.keep_bases.unwrap_or(
                RetentionRules::parse([last?, hourly?, daily?, weekly?, monthly?])?
                    .with_period(read_rule(rules, "keep_within")?)?,
            ),
            base_every: options.base_every.or(read_period("base_every")?).unwrap_or(DEFAULT_BASE_EVERY),
            merge_every: options.merge_every.unwrap_or(DEFAULT_MERGE_EVERY),
        })
    }

    /// Returns a hash of the recipients, which is empty if there are none.
    pub(super) fn hash_recipients(&self) -> String {
        let keys: BTreeSet<_> = self.keys.iter().collect();
        if keys.is_empty() { String::new() } else { compute_short_hash(format!("{keys:?}")) }
    }

    pub(super) fn has_same_rules(&self, other: &FollowSettings) -> bool {
        (self.keep_changes, self.keep_bases, self.base_every)
            == (other.keep_changes, other.keep_bases, other.base_every)
    }

    /// Returns true if unencrypted data must not follow encrypted data.
    pub(super) fn must_check_plaintext(&self) -> bool {
        self.keys.is_empty() && !self.allow_plaintext
    }

    pub(super) fn check_plaintext(&self, catalog: &BackupCatalog, cluster_id: ClusterId) -> Result<()> {
        if self.must_check_plaintext() { catalog.check_plaintext(cluster_id) } else { Ok(()) }
    }

    /// Records the settings, so that later runs without them refuse or keep more.
    pub(super) fn record_in(&self, manifest: &mut LogManifest) {
        manifest.is_encrypted = !self.keys.is_empty();
        if let Some(keep) = self.keep_changes {
            manifest.keep_seconds = Some(u32::try_from(keep.0 / SECOND).unwrap_or(u32::MAX));
        }
        if self.keep_bases.is_set() {
            manifest.keep_bases = self.keep_bases;
        }
    }
}

/// Reads the profile of a call from the configuration files again.
///
/// # Errors
/// A file is invalid, or no longer has the profile.
pub(super) fn reread_profile(ctx: &CallContext<'_>, profile: &Profile) -> Result<Profile> {
    let dirs = ctx.caller_dirs();
    let flags = profile.name.iter().map(|name| ("profile", Value::from(name.as_str()))).collect();
    let profile = resolve_profile(SettingLayers { flags, env: &|name| dirs.variables.read(name), shell: None }, dirs);
    dirs.variables.check_reads()?;
    profile
}
