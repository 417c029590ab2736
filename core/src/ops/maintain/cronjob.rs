//! `maintain --install --cronjob`: the settings of a profile as a ConfigMap, and a CronJob on a control plane node that
//! mounts the files that the settings refer to.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;

use etcdsh_base::args::{Args as _, Kind};
use etcdsh_base::caller_dirs::{CallerDirs, is_bucket_url, split_bucket_url};
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::event::StepOutcome::Skipped;
use etcdsh_base::file::{FileWriteError, StagingDir};
use etcdsh_base::units::escape_json;
use etcdsh_client::profile::{ConnectionSettings, Profile, SettingOrigin};
use serde_json::{Value as Json, json};
use tokio::process::Command;

use super::install::{find_etcdsh, list_metrics_flags, refuse_install, try_command};
use super::pod_storage::{convert_storage, list_key_variables, resolve_storage};
use super::{Args, MaintainReport, MaintainRules, MaintainStep};
use crate::ops::prelude::*;

/// The settings of kubeadm on each control plane node.
const KUBEADM_FILES: [(&str, &str); 3] = [
    ("cacert", "/etc/kubernetes/pki/etcd/ca.crt"),
    ("cert", "/etc/kubernetes/pki/etcd/healthcheck-client.crt"),
    ("key", "/etc/kubernetes/pki/etcd/healthcheck-client.key"),
];
const KUBEADM_MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
const KUBEADM_ENDPOINT: &str = "https://127.0.0.1:2379";
/// The endpoint on a node whose advertise address is an IPv6 address.
const KUBEADM_IPV6_ENDPOINT: &str = "https://[::1]:2379";
/// The default backup location and its retention rules. Without them, backups would fill the disk of the control plane
/// node.
const DEFAULT_BACKUPS: &str = "/var/backups/etcdsh";
const DEFAULT_KEEP_RULES: [(&str, i64); 2] = [("keep_hourly", 24), ("keep_daily", 7)];
const STATE_DIR: &str = "/var/lib/etcdsh";
/// Kubernetes adds a suffix to the name of a CronJob, and allows 63 characters.
const MAX_NAME_LENGTH: usize = 30;

/// The profile of a pod, and the paths on the node that it refers to.
#[derive(Default)]
struct PodProfile {
    table: toml::Table,
    files: BTreeSet<PathBuf>,
    directories: BTreeSet<PathBuf>,
    /// The backup locations in object storage.
    stores: Vec<PathBuf>,
}

pub(super) async fn print_cronjob(
    ctx: &CallContext<'_>,
    args: &Args,
    profile: Profile,
    rules: &MaintainRules,
) -> Result<MaintainReport> {
    if profile.statefulset().is_some() {
        let help = "omit it, and install the timer on a host that has kubectl";
        return Err(
            BadArgument::invalid("cronjob", "is for the etcd of a control plane, not for a StatefulSet", help).into()
        );
    }

    let schedule = format_schedule(rules.every)?;
    let name = profile.name.clone().unwrap_or_else(|| "kubernetes".to_owned());
    let has_follow = args.follow || rules.follow;
    let mut pod = PodProfile::from_profile(&profile)?;
    pod.add_rules(&profile, rules, has_follow);
    if let Some(directory) = args.metrics_file.as_deref().and_then(Path::parent) {
        pod.directories.insert(directory.to_owned());
    }

    let config = pod.build_config(&name, &profile, ctx.caller_dirs())?;
    let profile_flag = format!("--profile={name}");
    let step = match pod.files.iter().find(|file| !file.exists()) {
        Some(file) => {
            let why = format!(
                "{} does not exist on this host; to test the settings, run this command on a control plane node",
                file.display()
            );
            MaintainStep::new("dry run", Skipped, why, Instant::now())
        }
        None => try_config(ctx, &config, profile_flag.clone()).await?,
    };

    let object_name = name_object(&name);
    let image = args.image.clone().unwrap_or(concat!("etcdsh:", env!("CARGO_PKG_VERSION")).to_owned());
    let words = ["maintain", &profile_flag, "--fail-on", "error"]
        .map(str::to_owned)
        .into_iter()
        .chain(list_metrics_flags(args));
    let cronjob = build_cronjob(&object_name, &schedule, &pod.build_spec(&object_name, &image, words, "Never"));
    let mut objects = vec![build_config_map(&object_name, &config), cronjob];

    let mut notes = Vec::new();
    if has_follow {
        let follow_words = ["backup", "follow", &profile_flag].map(str::to_owned).into_iter();
        let mut spec = pod.build_spec(&object_name, &image, follow_words, "Always");
        if !profile.backups.as_deref().is_some_and(is_bucket_url) {
            notes.push(bind_to_node(&mut spec));
        }
        objects.push(build_follow_deployment(&object_name, &spec));
    }
    if !pod.stores.is_empty() {
        notes.push(format!(
            "create the Secret {object_name} in kube-system: the pods read AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY from it"
        ));
    }

    let manifest = objects.iter().map(|object| format!("---{}\n", format_yaml(object, 0))).collect();
    let summary = format!(
        "nothing was applied; pass the manifest to kubectl apply. Every control plane node needs the image {}. If \
         you import the image, label it io.cri-containerd.pinned=pinned, or the kubelet may delete it between runs",
        escape_word(&image)
    );
    Ok(MaintainReport { manifest: Some(manifest), notes, ..MaintainReport::from_steps(summary, vec![step]) })
}

fn build_metadata(name: &str) -> Json {
    json!({"name": name, "namespace": "kube-system", "labels": {"app.kubernetes.io/name": "etcdsh"}})
}

fn build_config_map(name: &str, config: &str) -> Json {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": build_metadata(name), "data": {"config.toml": config}})
}

fn build_cronjob(name: &str, schedule: &str, pod: &Json) -> Json {
    let job = json!({"backoffLimit": 0, "activeDeadlineSeconds": 7200, "template": {"spec": pod}});
    json!({
        "apiVersion": "batch/v1",
        "kind": "CronJob",
        "metadata": build_metadata(name),
        "spec": {
            "schedule": schedule,
            // With `Forbid`, a pod on a dead node would block all later jobs. `maintain` has its own lock.
            "concurrencyPolicy": "Allow",
            "startingDeadlineSeconds": 600,
            "jobTemplate": {"spec": job},
        },
    })
}

fn build_follow_deployment(object: &str, pod: &Json) -> Json {
    let labels = json!({"app.kubernetes.io/name": "etcdsh", "app.kubernetes.io/instance": object});
    json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": build_metadata(&format!("{object}-follow")),
        "spec": {
            "replicas": 1,
            "strategy": {"type": "Recreate"},
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    })
}

/// Binds a pod to this node, and returns a note about that. After a drain, a pod that only prefers the node would
/// continue the change log in the directory of another node.
fn bind_to_node(spec: &mut Json) -> String {
    let node = read_node_name();
    if let Some(selector) = spec.get_mut("nodeSelector").and_then(Json::as_object_mut) {
        selector.insert("kubernetes.io/hostname".to_owned(), node.as_str().into());
    }
    format!(
        "the backup location is a directory, so `backup follow` runs only on the node whose label \
         kubernetes.io/hostname is {}. Use object storage to keep recording while that node is down",
        escape_word(&node)
    )
}

fn read_node_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().to_lowercase()
}

/// Returns the loopback URL on which etcd listens according to its static pod manifest.
fn find_kubeadm_endpoint(manifest: &str) -> &'static str {
    let urls = manifest.lines().find(|line| line.contains("--listen-client-urls")).unwrap_or_default();
    let is_ipv6 = urls.contains(KUBEADM_IPV6_ENDPOINT) && !urls.contains(KUBEADM_ENDPOINT);
    if is_ipv6 { KUBEADM_IPV6_ENDPOINT } else { KUBEADM_ENDPOINT }
}

/// Performs a dry run with only what a pod has: the ConfigMap, the access keys and an empty home directory.
async fn try_config(ctx: &CallContext<'_>, config: &str, flag: String) -> Result<MaintainStep> {
    let staging = StagingDir::create_beside(&ctx.caller_dirs().state.join("cronjob"))?;
    let file = staging.path().join("config.toml");
    std::fs::write(&file, config).map_err(|source| FileWriteError::from_io("write", &file, source))?;

    let mut command = Command::new(find_etcdsh(ctx.caller_dirs())?);
    command.env_clear().current_dir("/").envs(list_key_variables(ctx.caller_dirs()));
    command.env("ETCDSH_SYSTEM_CONFIG", file).env("HOME", staging.path());
    try_command(ctx, command, &[flag]).await
}

impl PodProfile {
    /// Copies the settings that a pod can use. The image has no ssh, so `hosts` is omitted. If no cluster is
    /// configured, kubeadm's defaults are used.
    fn from_profile(profile: &Profile) -> Result<Self> {
        let is_set = |name: &str| profile.settings.iter().any(|setting| setting.name == name);
        if is_set("password") || profile.token.is_some() {
            let remedy = "store the password in a file on the nodes, and set password_file to its path";
            return Err(refuse_install("a password or token would be readable in the ConfigMap", remedy));
        }

        let mut pod = PodProfile::default();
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

        if profile.assumed {
            let manifest = std::fs::read_to_string(KUBEADM_MANIFEST).unwrap_or_default();
            pod.add_setting("endpoints", vec![find_kubeadm_endpoint(&manifest)]);
            for (name, path) in KUBEADM_FILES {
                if !is_set(name) {
                    pod.add_file(name, path.as_ref());
                }
            }
        } else if profile.discovery.is_none() {
            pod.add_setting("endpoints", Vec::from_iter(profile.endpoints.iter().map(Endpoint::to_string)));
        }

        pod.add_backup_settings(profile);
        let metrics = profile.metrics.iter().map(|(member, url)| (member.clone(), url.to_string().into()));
        pod.add_setting("metrics", toml::Table::from_iter(metrics));
        Ok(pod)
    }

    /// Adds where and how backups are stored, with the directories and the keys that this needs.
    fn add_backup_settings(&mut self, profile: &Profile) {
        let backups = profile.backups.clone().unwrap_or_else(|| DEFAULT_BACKUPS.into());
        self.directories.insert(STATE_DIR.into());
        for location in [&backups].into_iter().chain(&profile.backups_also) {
            if is_bucket_url(location) {
                self.stores.push(location.clone());
            } else {
                self.directories.insert(location.clone());
            }
        }

        self.add_setting("backups", backups.display().to_string());
        self.add_setting(
            "backups_also",
            Vec::from_iter(profile.backups_also.iter().map(|copy| copy.display().to_string())),
        );
        self.add_setting("encrypt_to", profile.encrypt_to.clone());
        if profile.compress {
            self.add_setting("compress", true);
        }

        // A recipient is a public key, or the path of a file of them.
        self.files.extend(profile.encrypt_to.iter().filter(|key| key.starts_with('/')).map(PathBuf::from));
        if let Some(path) = &profile.identity
            && path.exists()
        {
            self.add_file("identity", path);
        }
    }

    /// Adds the object storage settings, and returns the text of the pod's `config.toml`.
    fn build_config(&mut self, name: &str, profile: &Profile, dirs: &CallerDirs) -> Result<String> {
        let stores = self.add_stores(profile, dirs)?;
        let profiles = toml::Table::from_iter([(name.to_owned(), self.table.clone().into())]);
        let tables = [("profiles", profiles), ("stores", stores)].into_iter().filter(|(_, table)| !table.is_empty());
        toml::to_string(&BTreeMap::from_iter(tables)).map_err(Error::internal)
    }

    /// Adds the `maintain` table, from which `backup follow` also takes its retention rules.
    fn add_rules(&mut self, profile: &Profile, rules: &MaintainRules, has_follow: bool) {
        let mut table = convert_table(&profile.maintain);
        // The image has no etcd.
        table.remove("etcd");
        if profile.backups.is_none() && rules.list_keep_rules().is_empty() {
            table.extend(DEFAULT_KEEP_RULES.map(|(name, count)| (name.to_owned(), count.into())));
        }
        if has_follow {
            table.insert("follow".to_owned(), true.into());
        }
        self.add_setting("maintain", table);
    }

    /// Adds the files that the object storage settings refer to, and returns the table `stores`.
    fn add_stores(&mut self, profile: &Profile, dirs: &CallerDirs) -> Result<toml::Table> {
        let mut stores = toml::Table::new();
        for url in &self.stores {
            let settings = resolve_storage(url, profile, dirs)?;
            self.files.extend(settings.cacert.iter().chain(&settings.sse_customer_key_file).cloned());
            // Requests also go to the prefix above a location, so the first entry of a bucket covers all of it.
            let bucket = split_bucket_url(url).map(|(scheme, bucket, _)| format!("{scheme}://{bucket}"));
            let covered = match bucket {
                Some(bucket) if !stores.contains_key(&bucket) => bucket,
                _ => url.display().to_string(),
            };
            stores.insert(covered, convert_storage(settings).into());
        }
        Ok(stores)
    }

    fn add_setting(&mut self, name: &str, value: impl Into<toml::Value>) {
        let value = value.into();
        if !value.as_array().is_some_and(Vec::is_empty) && !value.as_table().is_some_and(toml::Table::is_empty) {
            self.table.insert(name.to_owned(), value);
        }
    }

    fn add_file(&mut self, name: &str, path: &Path) {
        self.add_setting(name, path.display().to_string());
        self.files.insert(path.to_owned());
    }

    /// Builds a pod. It runs as root, because only root can read kubeadm's keys. No other file in their directory is
    /// mounted.
    fn build_spec(&self, name: &str, image: &str, words: impl Iterator<Item = String>, restart: &str) -> Json {
        let mut volumes =
            vec![json!({"name": "config", "configMap": {"name": name}}), json!({"name": "tmp", "emptyDir": {}})];
        let mut mounts = vec![
            json!({"name": "config", "mountPath": "/etc/etcdsh", "readOnly": true}),
            json!({"name": "tmp", "mountPath": "/tmp"}),
        ];

        let paths = self
            .files
            .iter()
            .map(|path| (path, "File"))
            .chain(self.directories.iter().map(|path| (path, "DirectoryOrCreate")));
        for (number, (path, kind)) in paths.clone().enumerate() {
            let name = format!("node-{number}");
            let path = path.to_string_lossy();
            volumes.push(json!({"name": name, "hostPath": {"path": path, "type": kind}}));
            mounts.push(json!({"name": name, "mountPath": path, "readOnly": kind == "File"}));
        }

        // Without this capability, root cannot access files that other users own.
        let has_other_owner = paths.filter_map(|(path, _)| path.metadata().ok()).any(|meta| meta.uid() != 0);
        let capabilities = json!({"drop": ["ALL"], "add": Vec::from_iter(has_other_owner.then_some("DAC_OVERRIDE"))});

        let mut secrets = Vec::new();
        if !self.stores.is_empty() {
            secrets.push(json!({"secretRef": {"name": name, "optional": true}}));
        }
        let container = json!({
            "name": "etcdsh",
            "image": image,
            "imagePullPolicy": "IfNotPresent",
            "args": Vec::from_iter(words.map(|word| word.replace('$', "$$"))),
            "env": [{"name": "XDG_STATE_HOME", "value": "/var/lib"}],
            "envFrom": secrets,
            "resources": {"requests": {"cpu": "50m", "memory": "64Mi"}},
            "securityContext": {
                "runAsUser": 0,
                "runAsGroup": 0,
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": capabilities,
            },
            "volumeMounts": mounts,
        });

        // The state file and the backups are stored on the node. Another node takes over while this one is down.
        let node = read_node_name();
        let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]});
        json!({
            "affinity": {"nodeAffinity": {
                "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": term}],
            }},
            "nodeSelector": {"node-role.kubernetes.io/control-plane": ""},
            "tolerations": [
                {"key": "node-role.kubernetes.io/control-plane", "operator": "Exists", "effect": "NoSchedule"},
            ],
            "hostNetwork": true,
            "automountServiceAccountToken": false,
            "restartPolicy": restart,
            "terminationGracePeriodSeconds": 300,
            "containers": [container],
            "volumes": volumes,
        })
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

/// Returns a name that Kubernetes accepts.
fn name_object(profile: &str) -> String {
    let lower = profile.to_lowercase();
    let words: Vec<_> = lower.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    let sanitized: String = words.join("-").chars().take(MAX_NAME_LENGTH).collect();
    if sanitized == profile {
        return format!("etcdsh-{sanitized}");
    }

    // Two profiles must not replace each other's objects.
    let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, profile.as_bytes());
    format!("etcdsh-{sanitized}-{}", etcdsh_base::file::to_hex(hash.as_ref().get(..3).unwrap_or_default()))
}

fn format_schedule(every: ElapsedTime) -> Result<String> {
    let seconds = every.to_duration().as_secs();
    let minutes = seconds / 60;
    let hours = seconds / 3600;

    if seconds == 3600 {
        Ok("17 * * * *".to_owned())
    } else if seconds == 86_400 {
        Ok("17 2 * * *".to_owned())
    } else if hours == 0 && seconds.is_multiple_of(60) && 60_u64.is_multiple_of(minutes) {
        Ok(format!("*/{minutes} * * * *"))
    } else if seconds.is_multiple_of(3600) && 24_u64.is_multiple_of(hours) {
        Ok(format!("17 */{hours} * * *"))
    } else {
        let problem = format!("a CronJob cannot run every {}", every.to_words());
        Err(refuse_install(
            problem,
            "in the profile's maintain table, set `every` to a number of minutes that divides an hour, or of \
             hours that divides a day",
        ))
    }
}

/// Formats what follows a key or a dash. All strings are quoted as in JSON, so that none becomes a number or a
/// structure.
fn format_yaml(value: &Json, indent: usize) -> String {
    let margin = format!("\n{}", " ".repeat(indent));
    let is_plain =
        |line: &str| !line.starts_with([' ', '\t']) && line.chars().all(|c| c.is_ascii_graphic() || c == ' ');
    match value {
        Json::Object(fields) if !fields.is_empty() => {
            let fields = fields.iter().filter(|(_, value)| !value.as_array().is_some_and(Vec::is_empty));
            fields.map(|(name, value)| format!("{margin}{name}:{}", format_yaml(value, indent + 2))).collect()
        }
        Json::Array(items) => {
            items.iter().map(|item| format!("{margin}- {}", format_yaml(item, indent + 2).trim_start())).collect()
        }
        Json::String(text) if text.ends_with('\n') && text.lines().all(is_plain) => {
            let mut block = " |".to_owned();
            for line in text.lines() {
                block.push_str(if line.is_empty() { "\n" } else { &margin });
                block.push_str(line);
            }
            block
        }
        other => format!(" {}", escape_json(&other.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yaml_round_trips() {
        let texts =
            ["yes", "017", "", "a: b # c", "[x]\n\ny = \"z\"\n", " a\n---\nkind: Secret\n", "\u{2028}\u{85}ä\n"];
        let value =
            json!({"list": texts, "maps": texts.map(|text| json!({"a": text, "b": {"c": [1, true]}})), "none": {}});
        let yaml = format!("---{}\n", format_yaml(&value, 0));
        assert_eq!(serde_saphyr::from_str::<Json>(&yaml).unwrap(), value, "{yaml}");
    }

    #[test]
    fn schedule_is_even_or_refused() {
        let schedule = |minutes: u64| format_schedule(Duration::from_secs(minutes * 60).into()).ok();
        let even = ["*/15 * * * *", "17 * * * *", "17 */6 * * *", "17 2 * * *"];
        assert_eq!([15, 60, 360, 1440].map(|minutes| schedule(minutes).unwrap()), even);
        assert_eq!([7, 90, 300, 2880].map(schedule), [const { None }; 4]);
    }

    #[test]
    fn without_a_cluster_the_settings_are_those_of_kubeadm() {
        let maintain = [("keep_changes", Value::from("2d"))].into_iter().collect();
        let profile = Profile { assumed: true, maintain, ..Profile::default() };
        let mut pod = PodProfile::from_profile(&profile).unwrap();
        pod.add_rules(&profile, &super::super::read_rules(&profile).unwrap(), true);
        assert_eq!(pod.table["endpoints"][0].as_str(), Some(KUBEADM_ENDPOINT));
        let expected = "follow = true\nkeep_changes = '2d'\nkeep_daily = 7\nkeep_hourly = 24";
        assert_eq!(pod.table["maintain"].as_table(), Some(&expected.parse().unwrap()));
        assert_eq!((pod.files.len(), pod.directories.len()), (3, 2));
        assert_eq!(name_object("prod-1"), "etcdsh-prod-1");
        assert_ne!(name_object("Prod 1"), name_object("prod_1"));
    }

    #[test]
    fn endpoint_is_the_loopback_address_in_the_manifest() {
        let find = |urls: &str| find_kubeadm_endpoint(&format!("    - etcd\n    - --listen-client-urls={urls}\n"));
        assert_eq!(find("https://[::1]:2379,https://[fd00::1]:2379"), KUBEADM_IPV6_ENDPOINT);
        assert_eq!(find("https://127.0.0.1:2379,https://10.0.0.1:2379"), KUBEADM_ENDPOINT);
        assert_eq!(find_kubeadm_endpoint(""), KUBEADM_ENDPOINT);
    }
}
