//! `maintain --install --cronjob`: the objects that every such manifest has. `node_pod` and `set_pod` decide where
//! their pods run, and what they mount.

use etcdsh_base::units::escape_json;
use etcdsh_client::profile::Profile;
use serde_json::{Value as Json, json};

use super::install::{list_metrics_flags, refuse_install};
use super::pod_role::PodCredentials;
use super::{Args, MaintainReport, MaintainRules, MaintainStep, node_pod, set_pod};
use crate::ops::prelude::*;

/// Kubernetes adds a suffix to the name of a CronJob, and allows 63 characters.
const MAX_NAME_LENGTH: usize = 30;
const INSTANCE_LABEL: &str = "app.kubernetes.io/instance";

/// What a manifest is printed for.
pub(super) struct CronjobRequest<'r> {
    pub(super) args: &'r Args,
    pub(super) profile: &'r Profile,
    pub(super) rules: &'r MaintainRules,
    pub(super) profile_name: String,
    /// The name of the objects.
    pub(super) name: String,
    pub(super) namespace: &'r str,
    pub(super) image: String,
    pub(super) has_follow: bool,
    pub(super) credentials: PodCredentials,
}

/// The parts of a manifest that depend on where etcd runs.
pub(super) struct PodPlan {
    /// The files of the ConfigMap.
    pub(super) config: BTreeMap<String, String>,
    /// The pod templates of `maintain` and of `backup follow`.
    pub(super) job: Json,
    pub(super) follow: Json,
    pub(super) further_objects: Vec<Json>,
    pub(super) steps: Vec<MaintainStep>,
    pub(super) notes: Vec<String>,
    /// The sentences that follow the advice to apply the manifest.
    pub(super) advice: String,
}

/// The fields of a pod that depend on where etcd runs.
pub(super) struct PodFields {
    pub(super) metadata: Json,
    pub(super) spec: Json,
    pub(super) container: Json,
}

pub(super) async fn print_cronjob(
    ctx: &CallContext<'_>,
    args: &Args,
    profile: Profile,
    rules: &MaintainRules,
) -> Result<MaintainReport> {
    check_names(args)?;
    let schedule = format_schedule(rules.every)?;
    let profile_name = profile.name.clone().unwrap_or_else(|| "kubernetes".to_owned());
    let request = CronjobRequest {
        args,
        profile: &profile,
        rules,
        name: name_object(&profile_name),
        profile_name,
        namespace: profile.statefulset().map_or("kube-system", |set| set.kubectl.namespace.as_str()),
        image: args.image.clone().unwrap_or(concat!("etcdsh:", env!("CARGO_PKG_VERSION")).to_owned()),
        has_follow: args.follow || rules.follow,
        credentials: PodCredentials::choose(args, &profile, ctx.caller_dirs())?,
    };

    let mut plan = match profile.statefulset() {
        Some(set) => Box::pin(set_pod::plan_pods(ctx, &request, set)).await?,
        None => node_pod::plan_pods(ctx, &request).await?,
    };
    plan.notes.extend(request.list_credential_notes());

    let metadata = request.build_metadata(&request.name);
    let mut objects = vec![json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": plan.config})];
    objects.extend(request.build_service_account());
    objects.push(request.build_cronjob(&schedule, &plan.job));
    if request.has_follow {
        objects.push(request.build_deployment(&format!("{}-follow", request.name), 1, &plan.follow));
    }
    objects.extend(plan.further_objects);

    let manifest = objects.iter().map(|object| format!("---{}\n", format_yaml(object, 0))).collect();
    let summary = format!("nothing was applied; pass the manifest to kubectl apply. {}", plan.advice);
    Ok(MaintainReport {
        manifest: Some(manifest),
        notes: plan.notes,
        ..MaintainReport::from_steps(summary, plan.steps)
    })
}

fn check_names(args: &Args) -> Result<(), BadArgument> {
    let is_plain = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    for (argument, name) in [("claim", &args.claim), ("service_account", &args.service_account)] {
        let Some(name) = name else { continue };
        if !name.starts_with(is_plain) || !name.chars().all(|letter| is_plain(letter) || "-.".contains(letter)) {
            let help = "use its name without the namespace, such as etcd-backups";
            return Err(BadArgument::invalid(argument, "is not the name of a Kubernetes object", help));
        }
    }
    Ok(())
}

impl CronjobRequest<'_> {
    pub(super) fn profile_flag(&self) -> String {
        format!("--profile={}", self.profile_name)
    }

    pub(super) fn build_metadata(&self, name: &str) -> Json {
        json!({"name": name, "namespace": self.namespace, "labels": {"app.kubernetes.io/name": "etcdsh"}})
    }

    pub(super) fn build_job_pod(&self, fields: &PodFields) -> Json {
        let mut words = ["maintain", &self.profile_flag(), "--fail-on", "error"].map(str::to_owned).to_vec();
        words.extend(list_metrics_flags(self.args));
        self.build_pod(fields, &words, "Never")
    }

    pub(super) fn build_follow_pod(&self, fields: &PodFields) -> Json {
        let words = ["backup", "follow", &self.profile_flag()].map(str::to_owned);
        label_instance(self.build_pod(fields, &words, "Always"), &self.name)
    }

    fn build_pod(&self, fields: &PodFields, words: &[String], restart: &str) -> Json {
        let container = json!({
            "name": "etcdsh",
            "image": self.image,
            "imagePullPolicy": "IfNotPresent",
            "args": Vec::from_iter(words.iter().map(|word| word.replace('$', "$$"))),
            "envFrom": self.list_key_sources(),
        });
        let spec = json!({
            "serviceAccountName": self.service_account(),
            // A cloud role has a token of its own.
            "automountServiceAccountToken": false,
            "restartPolicy": restart,
            "terminationGracePeriodSeconds": 300,
            "containers": [merge_fields(container, &fields.container)],
        });
        json!({"metadata": fields.metadata, "spec": merge_fields(spec, &fields.spec)})
    }

    fn build_cronjob(&self, schedule: &str, pod: &Json) -> Json {
        let job = json!({"backoffLimit": 0, "activeDeadlineSeconds": 7200, "template": pod});
        json!({
            "apiVersion": "batch/v1",
            "kind": "CronJob",
            "metadata": self.build_metadata(&self.name),
            "spec": {
                "schedule": schedule,
                // With `Forbid`, a pod on a dead node would block all later jobs. `maintain` has its own lock.
                "concurrencyPolicy": "Allow",
                "startingDeadlineSeconds": 600,
                "jobTemplate": {"spec": job},
            },
        })
    }

    /// Builds a Deployment for a pod that has the labels of [`label_instance`].
    pub(super) fn build_deployment(&self, name: &str, replicas: u8, pod: &Json) -> Json {
        // A selector cannot be changed later, so it has none of the other labels.
        let instance = pod.pointer("/metadata/labels").and_then(|labels| labels.get(INSTANCE_LABEL));
        json!({
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": self.build_metadata(name),
            "spec": {
                "replicas": replicas,
                "strategy": {"type": "Recreate"},
                "selector": {"matchLabels": {"app.kubernetes.io/name": "etcdsh", INSTANCE_LABEL: instance}},
                "template": pod,
            },
        })
    }
}

pub(super) fn label_instance(pod: Json, instance: &str) -> Json {
    merge_fields(pod, &json!({"metadata": {"labels": {"app.kubernetes.io/name": "etcdsh", INSTANCE_LABEL: instance}}}))
}

/// Adds the fields of one object to another, at every depth. Any other value replaces the earlier one.
pub(super) fn merge_fields(base: Json, added: &Json) -> Json {
    let (Json::Object(mut fields), Json::Object(added_fields)) = (base, added) else { return added.clone() };
    for (name, value) in added_fields {
        let field = fields.entry(name).or_insert(Json::Null);
        *field = merge_fields(field.take(), value);
    }
    Json::Object(fields)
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

/// Quotes a key unless YAML reads it as that text. A patch can bring any key.
fn format_key(name: &str) -> String {
    let is_word = name.starts_with(|letter: char| letter.is_ascii_alphabetic())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_./".contains(letter));
    let keywords = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];
    let is_keyword = keywords.iter().any(|keyword| name.eq_ignore_ascii_case(keyword));
    if is_word && !is_keyword { name.to_owned() } else { escape_json(&json!(name).to_string()) }
}

/// Formats what follows a key or a dash. All strings are quoted as in JSON, so that none becomes a number or a
/// structure.
fn format_yaml(value: &Json, indent: usize) -> String {
    let margin = format!("\n{}", " ".repeat(indent));
    let is_plain =
        |line: &str| !line.starts_with([' ', '\t']) && line.chars().all(|c| c.is_ascii_graphic() || c == ' ');
    match value {
        Json::Object(fields) if !fields.is_empty() => {
            let fields =
                fields.iter().filter(|(_, value)| !value.is_null() && !value.as_array().is_some_and(Vec::is_empty));
            fields
                .map(|(name, value)| format!("{margin}{}:{}", format_key(name), format_yaml(value, indent + 2)))
                .collect()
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
            json!({"list": texts, "maps": texts.map(|text| json!({"a": text, "b": {text: [1, true]}})), "none": {}});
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
    fn profiles_get_different_valid_names() {
        assert_eq!(name_object("prod-1"), "etcdsh-prod-1");
        assert_ne!(name_object("Prod 1"), name_object("prod_1"));
    }
}
