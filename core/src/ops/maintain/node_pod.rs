//! The pods for the etcd of a control plane. They run on its nodes, and mount the files that the settings refer to.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;

use etcdsh_base::caller_dirs::is_bucket_url;
use etcdsh_base::event::StepOutcome::Skipped;
use etcdsh_base::file::{FileWriteError, StagingDir};
use etcdsh_base::program::ProgramEnvironment;
use etcdsh_base::text_file::read_text;
use etcdsh_client::profile::Profile;
use serde_json::{Value as Json, json};
use tokio::process::Command;

use super::MaintainStep;
use super::cronjob::{CronjobRequest, PodFields, PodPlan};
use super::install::{find_etcdsh, try_command};
use super::pod_profile::{CONFIG_DIR, CONFIG_FILE, PodProfile, STATE_DIR};
use super::pod_storage::list_key_variables;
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
const DEFAULT_BACKUPS: &str = "/var/backups/etcdsh";

pub(super) async fn plan_pods(ctx: &CallContext<'_>, request: &CronjobRequest<'_>) -> Result<PodPlan> {
    if request.args.claim.is_some() {
        let help = "omit this argument; the backups of a control plane have to be readable without Kubernetes";
        return Err(BadArgument::invalid("claim", "needs the profile of a StatefulSet", help).into());
    }

    let profile = request.profile;
    let mut pod = build_profile(profile)?;
    let config = pod.build_config(request)?;

    let mut directories = list_directories(profile);
    directories.extend(request.args.metrics_file.as_deref().and_then(Path::parent).map(Path::to_owned));
    let mut fields = build_fields(&request.name, &pod.files.values().cloned().collect(), &directories);
    let job = request.build_job_pod(&fields);

    let mut notes = Vec::new();
    if request.has_follow && !profile.backups.as_deref().is_some_and(is_bucket_url) {
        notes.push(bind_to_node(&mut fields.spec));
    }

    let mut steps = vec![try_config(ctx, request, pod).await?];
    steps.extend(request.credentials.list_skipped_checks());

    let advice = format!(
        "Every control plane node needs the image {}. If you import the image, label it \
         io.cri-containerd.pinned=pinned, or the kubelet may delete it between runs",
        escape_word(&request.image)
    );
    Ok(PodPlan {
        config: [(CONFIG_FILE.to_owned(), config)].into(),
        job,
        follow: request.build_follow_pod(&fields),
        further_objects: Vec::new(),
        steps,
        notes,
        advice,
    })
}

/// Builds the settings of the pods. If no cluster is configured, kubeadm's defaults are used.
fn build_profile(profile: &Profile) -> Result<PodProfile> {
    let mut pod = PodProfile::from_profile(profile)?;
    if profile.assumed {
        let manifest = read_text(KUBEADM_MANIFEST.as_ref()).unwrap_or_default();
        pod.add_setting("endpoints", vec![find_kubeadm_endpoint(&manifest)]);
        for (name, path) in KUBEADM_FILES {
            if !pod.files.contains_key(name) {
                pod.add_file(name, path.as_ref());
            }
        }
    }

    pod.set_locations(&list_locations(profile));
    pod.add_setting("encrypt_to", profile.encrypt_to.clone());
    // A recipient is a public key, or the path of a file of them.
    for (number, file) in profile.encrypt_to.iter().filter(|key| key.starts_with('/')).enumerate() {
        pod.mount_file(&format!("recipients-{number}"), file.as_ref());
    }
    if let Some(path) = &profile.identity
        && path.exists()
    {
        pod.add_file("identity", path);
    }
    Ok(pod)
}

fn list_locations(profile: &Profile) -> Vec<PathBuf> {
    let backups = profile.backups.clone().unwrap_or_else(|| DEFAULT_BACKUPS.into());
    [backups].into_iter().chain(profile.backups_also.clone()).collect()
}

fn list_directories(profile: &Profile) -> BTreeSet<PathBuf> {
    let local = list_locations(profile).into_iter().filter(|location| !is_bucket_url(location));
    local.chain([PathBuf::from(STATE_DIR)]).collect()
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
async fn try_config(ctx: &CallContext<'_>, request: &CronjobRequest<'_>, mut pod: PodProfile) -> Result<MaintainStep> {
    if let Some(file) = pod.files.values().find(|file| !file.exists()) {
        let why = format!(
            "{} does not exist on this host; to test the settings, run this command on a control plane node",
            file.display()
        );
        return Ok(MaintainStep::new("dry run", Skipped, why, Instant::now()));
    }

    // A directory stands in for each bucket that needs the role of the pod.
    let staging = StagingDir::create_beside(&ctx.caller_dirs().state.join("cronjob"))?;
    let mut locations = list_locations(request.profile);
    for (number, location) in locations.iter_mut().enumerate() {
        if request.credentials.list_role_locations().contains(&&*location) {
            *location = staging.path().join(number.to_string());
        }
    }
    pod.set_locations(&locations);

    let config = pod.build_config(request)?;
    let file = staging.path().join(CONFIG_FILE);
    std::fs::write(&file, config).map_err(|source| FileWriteError::from_io("write", &file, source))?;

    let mut command = Command::from(ProgramEnvironment::empty().command(find_etcdsh(ctx.caller_dirs())?));
    command.current_dir("/").envs(list_key_variables(ctx.caller_dirs()));
    command.env("ETCDSH_SYSTEM_CONFIG", file).env("HOME", staging.path());
    try_command(ctx, command, &[request.profile_flag()]).await
}

/// The pods run as root, because only root can read kubeadm's keys. No other file in their directory is mounted.
fn build_fields(name: &str, files: &BTreeSet<PathBuf>, directories: &BTreeSet<PathBuf>) -> PodFields {
    let mut volumes =
        vec![json!({"name": "config", "configMap": {"name": name}}), json!({"name": "tmp", "emptyDir": {}})];
    let mut mounts = vec![
        json!({"name": "config", "mountPath": CONFIG_DIR, "readOnly": true}),
        json!({"name": "tmp", "mountPath": "/tmp"}),
    ];

    let paths =
        files.iter().map(|path| (path, "File")).chain(directories.iter().map(|path| (path, "DirectoryOrCreate")));
    for (number, (path, kind)) in paths.clone().enumerate() {
        let name = format!("node-{number}");
        let path = path.to_string_lossy();
        volumes.push(json!({"name": name, "hostPath": {"path": path, "type": kind}}));
        mounts.push(json!({"name": name, "mountPath": path, "readOnly": kind == "File"}));
    }

    // Without this capability, root cannot access files that other users own.
    let has_other_owner = paths.filter_map(|(path, _)| path.metadata().ok()).any(|meta| meta.uid() != 0);
    let capabilities = json!({"drop": ["ALL"], "add": Vec::from_iter(has_other_owner.then_some("DAC_OVERRIDE"))});

    let container = json!({
        "env": [{"name": "XDG_STATE_HOME", "value": "/var/lib"}],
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
    let spec = json!({
        "affinity": {"nodeAffinity": {
            "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": term}],
        }},
        "nodeSelector": {"node-role.kubernetes.io/control-plane": ""},
        "tolerations": [
            {"key": "node-role.kubernetes.io/control-plane", "operator": "Exists", "effect": "NoSchedule"},
        ],
        "hostNetwork": true,
        "volumes": volumes,
    });
    PodFields { metadata: Json::Null, spec, container }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_cluster_the_settings_are_those_of_kubeadm() {
        let maintain = [("keep_changes", Value::from("2d"))].into_iter().collect();
        let profile = Profile { assumed: true, maintain, ..Profile::default() };
        let mut pod = build_profile(&profile).unwrap();
        pod.add_rules(&profile, &super::super::read_rules(&profile).unwrap(), true);
        assert_eq!(pod.table["endpoints"][0].as_str(), Some(KUBEADM_ENDPOINT));
        let expected = "follow = true\nkeep_changes = '2d'\nkeep_daily = 7\nkeep_hourly = 24";
        assert_eq!(pod.table["maintain"].as_table(), Some(&expected.parse().unwrap()));
        assert_eq!((pod.files.len(), list_directories(&profile).len()), (3, 2));
    }

    #[test]
    fn endpoint_is_the_loopback_address_in_the_manifest() {
        let find = |urls: &str| find_kubeadm_endpoint(&format!("    - etcd\n    - --listen-client-urls={urls}\n"));
        assert_eq!(find("https://[::1]:2379,https://[fd00::1]:2379"), KUBEADM_IPV6_ENDPOINT);
        assert_eq!(find("https://127.0.0.1:2379,https://10.0.0.1:2379"), KUBEADM_ENDPOINT);
        assert_eq!(find_kubeadm_endpoint(""), KUBEADM_ENDPOINT);
    }
}
