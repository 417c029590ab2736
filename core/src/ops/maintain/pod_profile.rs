//! The `config.toml` of a pod, and the caller's files that it refers to.

use etcdsh_base::args::{Args as _, Kind};
use etcdsh_base::caller_dirs::split_bucket_url;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_client::profile::{ConnectionSettings, Profile, SettingOrigin};

use super::MaintainRules;
use super::cronjob::CronjobRequest;
use super::install::refuse_install;
use super::pod_storage::convert_storage;
use crate::ops::prelude::*;

pub(super) const CONFIG_DIR: &str = "/etc/etcdsh";
pub(super) const CONFIG_FILE: &str = "config.toml";
pub(super) const STATE_DIR: &str = "/var/lib/etcdsh";
/// The retention rules of a default backup location. Without them, backups would fill its disk.
pub(super) const DEFAULT_KEEP_RULES: [(&str, i64); 2] = [("keep_hourly", 24), ("keep_daily", 7)];

#[derive(Default)]
pub(super) struct PodProfile {
    pub(super) table: toml::Table,
    /// The caller's files, by names that are valid as keys of a ConfigMap.
    pub(super) files: BTreeMap<String, PathBuf>,
    /// True if the pod finds the files under those names in [`CONFIG_DIR`], and not at the caller's paths.
    copies_files: bool,
}

impl PodProfile {
    /// Copies the settings that a pod can use. The image has neither ssh nor kubectl, so `hosts` is omitted.
    pub(super) fn from_profile(profile: &Profile) -> Result<Self> {
        let copies_files = profile.statefulset().is_some();
        if profile.settings.iter().any(|setting| setting.name == "password") || profile.token.is_some() {
            let remedy = if copies_files {
                "use password_secret under `hosts` instead, or password_file for another user than root"
            } else {
                "store the password in a file on the nodes, and set password_file to its path"
            };
            return Err(refuse_install("a password or token would be readable in the ConfigMap", remedy));
        }

        let mut pod = PodProfile { copies_files, ..PodProfile::default() };
        for setting in &profile.settings {
            if setting.name == "profile" || setting.origin == SettingOrigin::Default {
                continue;
            }
            match ConnectionSettings::PARAMS.iter().find(|param| param.name == setting.name).map(|param| param.kind) {
                Some(Kind::Path) => pod.add_file(&setting.name, setting.value.as_ref()),
                Some(Kind::Bool) => pod.add_setting(&setting.name, setting.value == "true"),
                Some(_) => pod.add_setting(&setting.name, setting.value.as_str()),
                None => {}
            }
        }

        if profile.discovery.is_none() {
            pod.add_setting("endpoints", Vec::from_iter(profile.endpoints.iter().map(Endpoint::to_string)));
        }
        if profile.compress {
            pod.add_setting("compress", true);
        }
        let metrics = profile.metrics.iter().map(|(member, url)| (member.clone(), url.to_string().into()));
        pod.add_setting("metrics", toml::Table::from_iter(metrics));
        Ok(pod)
    }

    /// Sets the backup location, which is the first one, and those of the copies.
    pub(super) fn set_locations(&mut self, locations: &[PathBuf]) {
        let mut texts = locations.iter().map(|location| location.display().to_string());
        if let Some(first) = texts.next() {
            self.add_setting("backups", first);
        }
        self.table.remove("backups_also");
        self.add_setting("backups_also", Vec::from_iter(texts));
    }

    /// Adds the rules and the object storage settings, and returns the text of the pod's `config.toml`.
    pub(super) fn build_config(&mut self, request: &CronjobRequest<'_>) -> Result<String> {
        self.add_rules(request.profile, request.rules, request.has_follow);
        let stores = self.add_stores(request);

        let profiles = toml::Table::from_iter([(request.profile_name.clone(), self.table.clone().into())]);
        let tables = [("profiles", profiles), ("stores", stores)].into_iter().filter(|(_, table)| !table.is_empty());
        toml::to_string(&BTreeMap::from_iter(tables)).map_err(Error::internal)
    }

    /// Adds the `maintain` table, from which `backup follow` also takes its retention rules.
    pub(super) fn add_rules(&mut self, profile: &Profile, rules: &MaintainRules, has_follow: bool) {
        let mut table = convert_table(&profile.maintain);
        // The image has no etcd.
        table.remove("etcd");
        if profile.backups.is_none() && !rules.has_keep_rule() {
            table.extend(DEFAULT_KEEP_RULES.map(|(name, count)| (name.to_owned(), count.into())));
        }
        if has_follow {
            table.insert("follow".to_owned(), true.into());
        }
        self.add_setting("maintain", table);
    }

    /// Adds the files that the object storage settings refer to, and returns the table `stores`.
    fn add_stores(&mut self, request: &CronjobRequest<'_>) -> toml::Table {
        let mut stores = toml::Table::new();
        for (number, (url, settings)) in request.credentials.stores.iter().enumerate() {
            let mut settings = settings.clone();
            for (name, file) in [("cacert", &mut settings.cacert), ("key", &mut settings.sse_customer_key_file)] {
                if let Some(path) = file {
                    *path = self.mount_file(&format!("store-{number}-{name}"), path);
                }
            }

            // Requests also go to the prefix above a location, so the first entry of a bucket covers all of it.
            let bucket = split_bucket_url(url).map(|(scheme, bucket, _)| format!("{scheme}://{bucket}"));
            let covered = match bucket {
                Some(bucket) if !stores.contains_key(&bucket) => bucket,
                _ => url.display().to_string(),
            };
            stores.insert(covered, convert_storage(settings).into());
        }
        stores
    }

    pub(super) fn add_setting(&mut self, name: &str, value: impl Into<toml::Value>) {
        let value = value.into();
        if !value.as_array().is_some_and(Vec::is_empty) && !value.as_table().is_some_and(toml::Table::is_empty) {
            self.table.insert(name.to_owned(), value);
        }
    }

    pub(super) fn add_file(&mut self, name: &str, path: &Path) {
        let mounted = self.mount_file(name, path);
        self.add_setting(name, mounted.display().to_string());
    }

    /// Returns the path at which the pod finds a file of the caller.
    pub(super) fn mount_file(&mut self, name: &str, path: &Path) -> PathBuf {
        self.files.insert(name.to_owned(), path.to_owned());
        if self.copies_files { Path::new(CONFIG_DIR).join(name) } else { path.to_owned() }
    }
}

fn convert_table(record: &Record) -> toml::Table {
    fn convert(value: &Value) -> Option<toml::Value> {
        match value {
            Value::Elapsed(span) => Some(format!("{span}ns").into()),
            Value::List(items) => Some(Vec::from_iter(items.iter().filter_map(convert)).into()),
            other => toml::Value::try_from(other).ok(),
        }
    }
    record.iter().filter_map(|(name, value)| Some((name.to_owned(), convert(value)?))).collect()
}
