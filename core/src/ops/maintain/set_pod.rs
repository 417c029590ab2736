//! The pods for the etcd of a StatefulSet. They are ordinary clients in its namespace, under restricted Pod Security,
//! and need no access to the Kubernetes API.

use etcdsh_base::caller_dirs::is_bucket_url;
use etcdsh_base::event::StepOutcome::{Done, Failed, Skipped};
use etcdsh_base::text_file::read_text;
use etcdsh_base::units::quote_argument;
use etcdsh_client::kubectl::SecretKey;
use etcdsh_client::location::Location;
use etcdsh_client::profile::{CredentialSource, Profile, StatefulSetHosts};
use etcdsh_host::statefulset::{EtcdPod, SetObjects};
use etcdsh_storage::format::encryption::Recipients;
use itertools::Itertools;
use serde_json::{Value as Json, json};

use super::cronjob::{CronjobRequest, PodFields, PodPlan, merge_fields};
use super::parts::find_missing_rights;
use super::pod_profile::{CONFIG_DIR, CONFIG_FILE, PodProfile, STATE_DIR};
use super::set_claim::{BackupClaim, CLAIM_BACKUPS, CLAIM_DIR, plan_claim};
use super::{MaintainStep, connect_cluster};
use crate::ops::prelude::*;

/// The label of all pods of a manifest. Its value is the name of the CronJob.
const POD_LABEL: &str = "etcdsh.io/maintenance";
/// `kubectl apply` keeps a copy of the ConfigMap in an annotation, which is limited to 256 KiB.
const MAX_PUBLIC_FILE: usize = 32 << 10;

/// The contents of the pods' configuration directory.
#[derive(Default)]
struct PodFiles {
    public: BTreeMap<String, String>,
    secret: BTreeMap<String, SecretKey>,
    notes: Vec<String>,
}

pub(super) async fn plan_pods(
    ctx: &CallContext<'_>,
    request: &CronjobRequest<'_>,
    set: &StatefulSetHosts,
) -> Result<PodPlan> {
    if request.args.metrics_file.is_some() {
        let help = "omit this argument, and alert on the failed jobs of the CronJob";
        return Err(
            BadArgument::invalid("metrics_file", "is on a node, which a restricted pod cannot mount", help).into()
        );
    }

    let locations = list_locations(request.profile, request.args.claim.is_some());
    let files = build_files(request, set, &locations)?;
    let needs_claim = !locations.iter().all(|location| is_bucket_url(location));
    ctx.run_cancellable(Box::pin(plan_on_cluster(ctx, request, files, needs_claim))).await
}

/// Completes and checks the pods with what etcd and Kubernetes report.
async fn plan_on_cluster(
    ctx: &CallContext<'_>,
    request: &CronjobRequest<'_>,
    files: PodFiles,
    needs_claim: bool,
) -> Result<PodPlan> {
    let start = Instant::now();
    let (cluster, view) = connect_cluster(ctx, request.profile.clone()).await?;
    let mut steps = vec![check_login(&cluster, &view, start).await?];

    let set = cluster.profile().statefulset().ok_or_else(|| Error::internal("the profile has lost its hosts"))?;
    let claim = if needs_claim { Some(plan_claim(request, set, &view).await?) } else { None };
    let fields = build_fields(request, &read_first_pod(set).await?, &files, claim.as_ref());
    let fields = apply_patches(fields, set);
    let job = request.build_job_pod(&fields);

    let mut notes = files.notes;
    let admission = try_pod(request, set, &job).await;
    if admission.outcome == Failed {
        let note = "the pod of a job was not admitted: remove the cause, or adapt the pod with `cronjob_patch` under \
                    `hosts` in the profile";
        notes.push(note.to_owned());
    }
    steps.push(admission);

    if let Some(BackupClaim { object: Some(object), is_new: true, .. }) = &claim {
        let admission = try_object(set, "claim", "the new claim", object).await;
        if admission.outcome == Failed {
            let note = "the new claim was not admitted: remove the cause, or pass `--claim` or a bucket in `--backups`";
            notes.push(note.to_owned());
        }
        steps.push(admission);
    }
    steps.extend(try_buckets(ctx, request).await);

    let name = &request.name;
    let first_job = set.kubectl.suggest(&format!("create job {name}-first --from cronjob/{name}"));
    let mut advice = format!("Then test it with `{first_job}`");
    if request.args.image.is_none() {
        notes.push(format!("no registry has the image {}: push it to yours, and pass `--image`", request.image));
    }

    let mut further_objects = Vec::new();
    if let Some(claim) = claim {
        let reader = claim.build_reader(request, &set.access_image, &fields);
        advice += &format!(
            ". The backups go to {CLAIM_BACKUPS} on the claim {}; to copy them, scale the Deployment {name}-reader to 1",
            claim.name
        );
        further_objects.extend(claim.object);
        further_objects.push(reader);
    }

    let follow = request.build_follow_pod(&fields);
    Ok(PodPlan { config: files.public, job, follow, further_objects, steps, notes, advice })
}

/// Lists the backup locations of the pods. The claim takes the place of all directories, which are on the caller's host.
fn list_locations(profile: &Profile, has_claim: bool) -> Vec<PathBuf> {
    let on_claim = PathBuf::from(CLAIM_BACKUPS);
    let mut locations = vec![profile.backups.as_ref().unwrap_or(&on_claim)];
    locations.extend(&profile.backups_also);
    if has_claim {
        locations.push(&on_claim);
    }

    let in_pod = locations.into_iter().map(|location| if is_bucket_url(location) { location } else { &on_claim });
    in_pod.unique().cloned().collect()
}

/// The private key of encrypted backups is left out, so that it is never stored beside them.
fn build_files(request: &CronjobRequest<'_>, set: &StatefulSetHosts, locations: &[PathBuf]) -> Result<PodFiles> {
    let profile = request.profile;
    let mut pod = PodProfile::from_profile(profile)?;
    pod.set_locations(locations);
    pod.add_setting("encrypt_to", Recipients::parse(&profile.encrypt_to)?.list_keys());

    let mut files = PodFiles::default();
    files.add_secrets(set, &mut pod);

    // The caller needs no such setting, because kubectl encrypts its forwards.
    let is_plaintext = profile.endpoints.iter().any(|endpoint| !endpoint.uses_tls());
    if pod.table.contains_key("user") && is_plaintext && !profile.allow_plaintext_credentials {
        pod.add_setting("allow_plaintext_credentials", true);
        let note = "etcd has no TLS, so the ConfigMap sets allow_plaintext_credentials: the pods send the password \
                    unencrypted through the network of Kubernetes";
        files.notes.push(note.to_owned());
    }

    files.public.insert(CONFIG_FILE.to_owned(), pod.build_config(request)?);
    files.add_local_files(&format!("{}-files", request.name), set, pod.files);
    Ok(files)
}

impl PodFiles {
    /// Adds the Secrets of the profile. As for the caller, its own files and user take precedence.
    fn add_secrets(&mut self, set: &StatefulSetHosts, pod: &mut PodProfile) {
        let mut wanted: Vec<_> = ["cacert", "cert", "key"].into_iter().zip(&set.tls_secrets).collect();
        if set.password_secret.is_some() && !pod.table.contains_key("user") {
            pod.add_setting("user", "root");
            wanted.push(("password_file", &set.password_secret));
        }

        for (setting, secret) in wanted {
            if let Some(secret) = secret
                && !pod.table.contains_key(setting)
            {
                pod.add_setting(setting, format!("{CONFIG_DIR}/{setting}"));
                self.secret.insert(setting.to_owned(), secret.clone());
            }
        }
    }

    /// Copies certificates to the ConfigMap. Other files are never printed, so the user creates their Secret.
    fn add_local_files(&mut self, secret: &str, set: &StatefulSetHosts, files: BTreeMap<String, PathBuf>) {
        let mut flags = Vec::new();
        for (name, path) in files {
            if let Ok(text) = read_text(&path)
                && text.len() <= MAX_PUBLIC_FILE
                && has_only_certificates(&text)
            {
                self.public.insert(name, text);
            } else {
                flags.push(format!("--from-file {}", quote_argument(&format!("{name}={}", path.display()))));
                self.secret.insert(name.clone(), SecretKey { name: secret.to_owned(), key: name });
            }
        }

        if !flags.is_empty() {
            let command = set.kubectl.suggest(&format!("create secret generic {secret} {}", flags.join(" ")));
            self.notes.push(format!("the pods need files of this host in a Secret: run `{command}`"));
        }
    }
}

fn has_only_certificates(text: &str) -> bool {
    let blocks = text.matches("-----BEGIN ").count();
    blocks > 0 && blocks == text.matches("-----BEGIN CERTIFICATE-----").count()
}

async fn read_first_pod(set: &StatefulSetHosts) -> Result<EtcdPod> {
    let names: Vec<_> = set.list_replicas().map(|(_, member)| member.pod.clone()).take(1).collect();
    let objects = SetObjects::read(&set.kubectl, &set.name, &names).await?;
    Ok(objects.predict_pod(names.first().map_or("", String::as_str)))
}

fn build_fields(
    request: &CronjobRequest<'_>,
    member: &EtcdPod,
    files: &PodFiles,
    claim: Option<&BackupClaim>,
) -> PodFields {
    let mut sources = vec![json!({"configMap": {"name": request.name}})];
    for (path, secret) in &files.secret {
        sources.push(json!({"secret": {"name": secret.name, "items": [{"key": secret.key, "path": path}]}}));
    }

    let mut state = json!({"name": "state", "emptyDir": {}});
    let mut affinity = Json::Null;
    if let Some(claim) = claim {
        state = claim.build_volume();
        // Only one node at a time can mount a ReadWriteOnce claim. The first pod may go anywhere.
        let term = json!({"labelSelector": {"matchLabels": {POD_LABEL: request.name}}, "topologyKey": "kubernetes.io/hostname"});
        affinity = json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    }
    let spec = json!({
        "affinity": affinity,
        "enableServiceLinks": false,
        "volumes": [
            {"name": "config", "projected": {"defaultMode": 0o440, "sources": sources}},
            {"name": "tmp", "emptyDir": {}},
            state,
        ],
    });

    let state_home = if claim.is_some() { CLAIM_DIR } else { STATE_DIR };
    let container = json!({
        "env": [{"name": "XDG_STATE_HOME", "value": state_home}, {"name": "HOME", "value": "/tmp"}],
        // A quota may demand all four.
        "resources": {"requests": {"cpu": "50m", "memory": "64Mi"}, "limits": {"cpu": "500m", "memory": "512Mi"}},
        "securityContext": {
            "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true,
            "capabilities": {"drop": ["ALL"]},
        },
        "volumeMounts": [
            {"name": "config", "mountPath": CONFIG_DIR, "readOnly": true},
            {"name": "tmp", "mountPath": "/tmp"},
            {"name": "state", "mountPath": state_home},
        ],
    });

    // The sidecar of a service mesh would keep a job from ending.
    let metadata = json!({
        "labels": {POD_LABEL: request.name, "sidecar.istio.io/inject": "false"},
        "annotations": {"linkerd.io/inject": "disabled"},
    });
    PodFields { metadata, spec: merge_fields(member.build_client_spec(), &spec), container }
}

/// Of `access_patch`, only the metadata apply. Its limits could starve a backup, and its service account has no role.
fn apply_patches(mut fields: PodFields, set: &StatefulSetHosts) -> PodFields {
    if let Some(patch) = &set.access_patch {
        patch.apply_to_metadata(&mut fields.metadata);
    }
    let Some(patch) = &set.cronjob_patch else { return fields };

    let spec = merge_fields(fields.spec, &json!({"containers": [fields.container]}));
    let mut pod = json!({"metadata": fields.metadata, "spec": spec});
    patch.apply(&mut pod);

    let mut take = |pointer: &str| pod.pointer_mut(pointer).map(Json::take).unwrap_or_default();
    let container = take("/spec/containers/0");
    let mut spec = take("/spec");
    if let Some(spec) = spec.as_object_mut() {
        spec.remove("containers");
    }
    PodFields { metadata: take("/metadata"), spec, container }
}

/// Checks the credentials of the pods, which are those of the caller.
async fn check_login(cluster: &Arc<Cluster>, view: &ClusterView, start: Instant) -> Result<MaintainStep> {
    if view.list_serving_voters().is_empty() {
        return Ok(MaintainStep::new("login", Skipped, "no voter is healthy", start));
    }

    match find_missing_rights(cluster, view).await {
        Some(refusal) => Err(refusal),
        None => Ok(MaintainStep::new("login", Done, "etcd accepts the credentials of the pods", start)),
    }
}

/// Asks whether the namespace admits the pod of a job. If not, the manifest is still printed, so that it can be edited.
async fn try_pod(request: &CronjobRequest<'_>, set: &StatefulSetHosts, job: &Json) -> MaintainStep {
    // The service account of the manifest does not exist yet.
    let mut account = job.pointer("/spec/serviceAccountName").and_then(Json::as_str);
    if request.args.service_account.is_none() && account == Some(request.name.as_str()) {
        account = None;
    }

    let own = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"generateName": format!("{}-", request.name)},
        "spec": {"serviceAccountName": account},
    });
    try_object(set, "admission", "the pod of a job", &merge_fields(job.clone(), &own)).await
}

async fn try_object(set: &StatefulSetHosts, step: &'static str, subject: &str, object: &Json) -> MaintainStep {
    let start = Instant::now();
    let text = object.to_string();
    match set.kubectl.run(&["create", "--dry-run=server", "--validate=false", "--filename=-"], &text).await {
        Ok(_) => MaintainStep::new(step, Done, format!("the namespace accepts {subject}"), start),
        Err(error) => MaintainStep::new(step, Failed, error.to_string(), start),
    }
}

/// Lists each bucket with the caller's keys. A failure proves nothing: a pod has other keys, and another network.
async fn try_buckets(ctx: &CallContext<'_>, request: &CronjobRequest<'_>) -> Vec<MaintainStep> {
    let mut steps = request.credentials.list_skipped_checks();
    for (url, settings) in &request.credentials.stores {
        if settings.credentials != CredentialSource::Keys {
            continue;
        }

        let start = Instant::now();
        let list = async { Location::open(url, Some(request.profile), ctx.caller_dirs())?.list_after(None, 1).await };
        let (outcome, detail) = match list.await {
            Ok(_) => (Done, format!("your own credentials can list {}", url.display())),
            Err(error) => {
                (Skipped, format!("this host has no access, so check the first job: {}", error.to_single_line()))
            }
        };
        steps.push(MaintainStep::new("bucket", outcome, detail, start));
    }
    steps
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case(&[], false, &[CLAIM_BACKUPS])]
    #[case(&["/a", "s3://b", "/c"], true, &[CLAIM_BACKUPS, "s3://b"])]
    #[case(&["s3://b"], false, &["s3://b"])]
    #[case(&["s3://b"], true, &["s3://b", CLAIM_BACKUPS])]
    fn claim_replaces_the_directories(#[case] given: &[&str], #[case] has_claim: bool, #[case] expected: &[&str]) {
        let mut given = given.iter().map(PathBuf::from);
        let profile = Profile { backups: given.next(), backups_also: given.collect(), ..Profile::default() };
        assert_eq!(list_locations(&profile, has_claim), Vec::from_iter(expected.iter().map(PathBuf::from)));
    }

    #[test]
    fn certificate_beside_a_key_is_not_public() {
        let certificate = "-----BEGIN CERTIFICATE-----\n";
        assert!(has_only_certificates(&certificate.repeat(2)));
        assert!(!has_only_certificates(&format!("{certificate}-----BEGIN EC PRIVATE KEY-----\n")));
        assert!(!has_only_certificates("password"));
    }
}
