//! Manifests: objects without what the API server and controllers set, so that they can be created again.

use std::collections::BTreeSet;

use super::claims::is_retained;
use super::json_value::parse_json;
use crate::screen::join_with_and;
use crate::units::escape_word;
use crate::value::{Record, Value};

/// Metadata that the API server sets. Owners are named by IDs that a new object does not have; the garbage collector
/// would delete it.
const SERVER_METADATA: [&str; 9] = [
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "generation",
    "managedFields",
    "ownerReferences",
    "resourceVersion",
    "selfLink",
    "uid",
];
/// `kubectl create` would store the whole manifest in it, and the next `kubectl apply` would then try to remove every
/// field that the server has set.
pub(super) const APPLIED_ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// Conditions of a job that starts no more pods.
const JOB_ENDS: [&str; 4] = ["Complete", "Failed", "FailureTarget", "SuccessCriteriaMet"];
/// Labels with which a job finds its pods. The API server refuses those of another job.
const JOB_LABELS: [&str; 4] =
    ["batch.kubernetes.io/controller-uid", "batch.kubernetes.io/job-name", "controller-uid", "job-name"];

/// Annotations of a finished binding. With them, a new claim whose volume does not name it is lost for good.
const BINDING_ANNOTATIONS: [&str; 5] = [
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/bound-by-controller",
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/selected-node",
    "volume.kubernetes.io/storage-provisioner",
];
/// API versions that are no longer served, with their kinds if others remain, and the first minor release without them.
/// An upgrade does not rewrite stored objects.
const REMOVED_VERSIONS: [(&str, &[&str], u8); 27] = [
    ("admissionregistration.k8s.io/v1beta1", &["MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"], 22),
    ("admissionregistration.k8s.io/v1beta1", &["ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding"], 34),
    ("apiregistration.k8s.io/v1beta1", &[], 22),
    ("apps/v1beta1", &[], 16),
    ("apps/v1beta2", &[], 16),
    ("autoscaling/v2beta1", &[], 25),
    ("autoscaling/v2beta2", &[], 26),
    ("batch/v1beta1", &[], 25),
    ("certificates.k8s.io/v1beta1", &["CertificateSigningRequest"], 22),
    ("coordination.k8s.io/v1beta1", &["Lease"], 22),
    ("discovery.k8s.io/v1beta1", &[], 25),
    ("events.k8s.io/v1beta1", &[], 25),
    ("extensions/v1beta1", &["Ingress"], 22),
    ("extensions/v1beta1", &[], 16),
    ("flowcontrol.apiserver.k8s.io/v1alpha1", &[], 21),
    ("flowcontrol.apiserver.k8s.io/v1beta1", &[], 26),
    ("flowcontrol.apiserver.k8s.io/v1beta2", &[], 29),
    ("flowcontrol.apiserver.k8s.io/v1beta3", &[], 32),
    ("networking.k8s.io/v1beta1", &["Ingress", "IngressClass"], 22),
    ("networking.k8s.io/v1beta1", &["IPAddress", "ServiceCIDR"], 37),
    ("node.k8s.io/v1beta1", &[], 25),
    ("policy/v1beta1", &[], 25),
    ("rbac.authorization.k8s.io/v1beta1", &[], 22),
    ("scheduling.k8s.io/v1beta1", &["PriorityClass"], 22),
    ("storage.k8s.io/v1beta1", &["CSIDriver", "CSINode", "StorageClass", "VolumeAttachment"], 22),
    ("storage.k8s.io/v1beta1", &["CSIStorageCapacity"], 27),
    ("storage.k8s.io/v1beta1", &["VolumeAttributesClass"], 37),
];

/// Removes everything from an object that a new one gets anyway, or may not have. Returns warnings about the new
/// object.
pub fn remove_server_fields(object: &mut Record) -> Vec<String> {
    let version = find_text(object, &["apiVersion"]).unwrap_or_default().to_owned();
    let kind = find_text(object, &["kind"]).unwrap_or_default().to_owned();
    let mut warnings = Vec::new();
    if let Some(warning) = describe_removed_version(&version, &kind) {
        warnings.push(warning);
    }

    // A custom resource can have the name of a built-in kind.
    let group = version.split_once('/').map_or("", |(group, _)| group);
    match (group, kind.as_str()) {
        ("batch", "Job") => warnings.extend(prepare_job(object)),
        ("", "PersistentVolume" | "PersistentVolumeClaim") => {
            remove_fields(object, &["spec", "claimRef"], &["resourceVersion", "uid"]);
            remove_fields(object, &["metadata", "annotations"], &BINDING_ANNOTATIONS);
        }
        ("", "Pod") => warnings.extend(prepare_pod(object)),
        ("", "Secret") if is_account_token(object) => {
            remove_fields(object, &["metadata", "annotations"], &["kubernetes.io/service-account.uid"]);
            remove_fields(object, &["data"], &["ca.crt", "token"]);
            warnings.push("the secret gets a new token".to_owned());
        }
        ("", "Service") => {
            if let Some(warning) = remove_addresses(object) {
                warnings.push(warning);
            }
        }
        ("apiextensions.k8s.io", "CustomResourceDefinition") => move_unknown_fields_rule(object),
        _ => {}
    }

    object.remove("status");
    remove_fields(object, &["metadata"], &SERVER_METADATA);
    remove_fields(object, &["metadata", "annotations"], &[APPLIED_ANNOTATION]);
    warnings
}

/// Returns the warning for objects that a tool has written with server-side apply. A creation cannot restore the owners
/// of their fields. Creating them as that tool would let its next apply remove `suspend` and `volumeName`.
pub fn describe_appliers<'o>(objects: impl IntoIterator<Item = &'o Record>) -> Option<String> {
    let entries = objects.into_iter().flat_map(|object| list_records(object, &["metadata", "managedFields"]));
    let applies =
        entries.filter(|entry| find_text(entry, &["operation"]) == Some("Apply") && entry.get("subresource").is_none());
    let managers: BTreeSet<_> = applies.filter_map(|entry| find_text(entry, &["manager"])).map(escape_word).collect();

    let remedy = if managers.contains("helm") {
        "from now on, pass --server-side=false to helm upgrade and helm rollback"
    } else {
        "let it force the conflicts, as with --force-conflicts"
    };
    let names = join_with_and(&Vec::from_iter(managers));
    (!names.is_empty())
        .then(|| format!("kubectl will own the fields, so the server-side apply of {names} gets conflicts: {remedy}"))
}

/// Returns the warning for an object that is created without the others of its namespace.
pub fn describe_prerequisite(object: &Record) -> Option<String> {
    if is_kind(object, "", "Secret") && is_account_token(object) {
        return Some(
            "create the secret's service account first, or Kubernetes deletes the secret immediately".to_owned(),
        );
    }
    if is_kind(object, "", "PersistentVolume") && !is_retained(object) {
        return Some(
            "the data are probably lost, because the volume's policy deletes them with its claim: check that its disk \
             exists, or a pod may start on an empty one"
                .to_owned(),
        );
    }

    let claim = super::claims::find_missing_claim(object, |_| false)?;
    Some(format!(
        "first create its old claims, such as {}, or its pods get new, empty volumes; `kube export` has them in order",
        escape_word(&claim)
    ))
}

/// A custom resource can have the name of a built-in kind.
pub fn is_kind(object: &Record, group: &str, kind: &str) -> bool {
    let version = find_text(object, &["apiVersion"]).unwrap_or_default();
    version.split_once('/').map_or("", |(group, _)| group) == group && find_text(object, &["kind"]) == Some(kind)
}

fn is_account_token(secret: &Record) -> bool {
    find_text(secret, &["type"]) == Some("kubernetes.io/service-account-token")
}

/// A finished job is suspended instead of omitted, because the next `kubectl apply` would create and run it.
fn prepare_job(job: &mut Record) -> Option<String> {
    if find_field(job, &["spec", "manualSelector"]) != Some(&Value::Bool(true)) {
        remove_fields(job, &["spec"], &["selector"]);
        remove_fields(job, &["spec", "template", "metadata", "labels"], &JOB_LABELS);
        remove_fields(job, &["metadata", "labels"], &JOB_LABELS);
    }

    let is_end = |condition: &Record| {
        find_text(condition, &["type"]).is_some_and(|name| JOB_ENDS.contains(&name))
            && find_text(condition, &["status"]) == Some("True")
    };
    let has_finished = list_records(job, &["status", "conditions"]).into_iter().any(is_end)
        || find_text(job, &["status", "completionTime"]).is_some();

    let spec = job.get_record_mut("spec")?;
    if has_finished {
        spec.insert("suspend", true);
        // The original file may have `suspend: false`.
        spec.get_record_mut("template").and_then(add_scheduling_gate);
        return Some(
            "a job that had finished comes back suspended; to run it again, create it from its original file"
                .to_owned(),
        );
    }
    let runs = spec.get("suspend") != Some(&Value::Bool(true));
    runs.then(|| "a job that had not finished starts again from the beginning".to_owned())
}

fn prepare_pod(pod: &mut Record) -> Option<String> {
    // The scheduler chooses a node again, and the priority follows from its class.
    remove_fields(pod, &["spec"], &["ephemeralContainers", "nodeName", "priority"]);
    if !is_finished_pod(pod) {
        return None;
    }

    add_scheduling_gate(pod)?;
    Some("a pod that had finished is not scheduled; to run it again, remove spec.schedulingGates".to_owned())
}

fn add_scheduling_gate(pod: &mut Record) -> Option<()> {
    let gate = Value::Record(Record::from_iter([("name", "finished".into())]));
    pod.get_record_mut("spec")?.insert("schedulingGates", Value::List(vec![gate]));
    Some(())
}

pub(super) fn is_finished_pod(pod: &Record) -> bool {
    matches!(find_text(pod, &["status", "phase"]), Some("Succeeded" | "Failed"))
}

fn describe_removed_version(version: &str, kind: &str) -> Option<String> {
    let (.., minor) = REMOVED_VERSIONS
        .iter()
        .find(|(known, kinds, _)| *known == version && (kinds.is_empty() || kinds.contains(&kind)))?;
    let kind = escape_word(kind);
    Some(format!(
        "Kubernetes 1.{minor} and later do not serve {kind} as {version}: convert the manifest with \
         `kubectl convert -f -` first"
    ))
}

/// Removes the addresses and ports that were allocated to a service: by now they may be taken, or out of range.
fn remove_addresses(service: &mut Record) -> Option<String> {
    let stored = service.clone();
    let mut removed = Vec::new();
    let spec = service.get_record_mut("spec")?;
    let mut remove = |record: &mut Record, name: &str| {
        if let Some(old) = record.remove(name)
            && let Ok(json) = serde_json::to_string(&old)
        {
            removed.push(format!("{name} {}", escape_word(json.trim_matches('"'))));
        }
    };

    if find_text(spec, &["clusterIP"]) != Some("None") {
        remove(spec, "clusterIP");
        spec.remove("clusterIPs");
    }
    remove(spec, "healthCheckNodePort");
    for port in list_records_mut(spec, "ports") {
        if !is_node_port_chosen(&stored, port) {
            remove(port, "nodePort");
        }
    }

    if removed.is_empty() {
        return None;
    }
    Some(format!(
        "the service gets new values for {}; add any values that clients depend on to the manifest",
        removed.join(", ")
    ))
}

/// Returns whether the author of a service has set a node port, as the records of kubectl or of the API server show.
fn is_node_port_chosen(service: &Record, port: &Record) -> bool {
    let annotation = find_text(service, &["metadata", "annotations", APPLIED_ANNOTATION]);
    if let Some(text) = annotation
        && let Ok(Value::Record(applied)) = parse_json(text.as_bytes())
        && list_records(&applied, &["spec", "ports"]).iter().any(|own| own.get("nodePort") == port.get("nodePort"))
    {
        return true;
    }

    let Some(Value::Int(number)) = port.get("port") else { return false };
    let entry = format!(r#"k:{{"port":{number},"protocol":"{}"}}"#, find_text(port, &["protocol"]).unwrap_or("TCP"));
    let managers = list_records(service, &["metadata", "managedFields"]);
    managers
        .iter()
        .any(|manager| find_field(manager, &["fieldsV1", "f:spec", "f:ports", &entry, "f:nodePort"]).is_some())
}

/// A new definition keeps unknown fields only by a rule in the schema of each version.
fn move_unknown_fields_rule(definition: &mut Record) {
    let Some(spec) = definition.get_record_mut("spec") else { return };
    if spec.remove("preserveUnknownFields") != Some(Value::Bool(true)) {
        return;
    }

    for version in list_records_mut(spec, "versions") {
        let mut schema =
            find_field(version, &["schema", "openAPIV3Schema"]).and_then(Value::as_record).cloned().unwrap_or_default();
        schema.insert("type", "object");
        let schema = keep_unknown_fields(Value::Record(schema), true);
        version.insert("schema", Value::Record([("openAPIV3Schema", schema)].into_iter().collect()));
    }
}

/// Sets the rule at each level, because pruning begins again below every named property. The metadata may have no rule.
fn keep_unknown_fields(schema: Value, is_root: bool) -> Value {
    let Value::Record(mut schema) = schema else { return schema };
    if find_text(&schema, &["type"]) == Some("object") {
        schema.insert("x-kubernetes-preserve-unknown-fields", true);
    }

    if let Some(properties) = schema.get_record_mut("properties") {
        for (name, mut property) in std::mem::take(properties) {
            if !(is_root && name == "metadata") {
                property = keep_unknown_fields(property, false);
            }
            properties.push(name, property);
        }
    }

    for name in ["additionalProperties", "items"] {
        if let Some(inner) = schema.get_mut(name) {
            *inner = keep_unknown_fields(std::mem::take(inner), false);
        }
    }
    Value::Record(schema)
}

pub(super) fn find_field<'r>(record: &'r Record, path: &[&str]) -> Option<&'r Value> {
    let (last, parents) = path.split_last()?;
    parents.iter().try_fold(record, |record, name| record.get(name)?.as_record())?.get(last)
}

pub(super) fn find_text<'r>(record: &'r Record, path: &[&str]) -> Option<&'r str> {
    find_field(record, path)?.as_text()
}

pub(super) fn list_records<'r>(record: &'r Record, path: &[&str]) -> Vec<&'r Record> {
    find_field(record, path).and_then(Value::as_list).into_iter().flatten().filter_map(Value::as_record).collect()
}

/// Iterates over the records in a field that is a list.
pub(super) fn list_records_mut<'r>(
    record: &'r mut Record,
    name: &str,
) -> impl Iterator<Item = &'r mut Record> + use<'r> {
    record.get_mut(name).and_then(Value::as_list_mut).into_iter().flatten().filter_map(Value::as_record_mut)
}

fn remove_fields(record: &mut Record, path: &[&str], names: &[&str]) {
    let Some(record) = path.iter().try_fold(record, |record, name| record.get_record_mut(name)) else { return };
    for name in names {
        record.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case(
        r#"{"kind":"ConfigMap","data":{"a":"b"},"metadata":{"name":"x","uid":"u","resourceVersion":"7","labels":{"uid":"l"},
            "ownerReferences":[{}],"creationTimestamp":null,"finalizers":["f"]},"status":{}}"#,
        r#"{"data":{"a":"b"},"kind":"ConfigMap","metadata":{"finalizers":["f"],"labels":{"uid":"l"},"name":"x"}}"#
    )]
    #[case(
        r#"{"apiVersion":"batch/v1","kind":"Job","spec":{"selector":{"a":1},"template":{"metadata":{"labels":{"controller-uid":"1","job-name":"j","app":"x"}}}}}"#,
        r#"{"apiVersion":"batch/v1","kind":"Job","spec":{"template":{"metadata":{"labels":{"app":"x"}}}}}"#
    )]
    #[case(
        r#"{"apiVersion":"batch/v1","kind":"Job","spec":{"manualSelector":true,"selector":{"a":1}}}"#,
        r#"{"apiVersion":"batch/v1","kind":"Job","spec":{"manualSelector":true,"selector":{"a":1}}}"#
    )]
    #[case(
        r#"{"kind":"PersistentVolume","spec":{"claimRef":{"name":"c","uid":"1","resourceVersion":"2"}}}"#,
        r#"{"kind":"PersistentVolume","spec":{"claimRef":{"name":"c"}}}"#
    )]
    #[case(
        r#"{"metadata":{"annotations":{"a":"b","kubectl.kubernetes.io/last-applied-configuration":"{}"}}}"#,
        r#"{"metadata":{"annotations":{"a":"b"}}}"#
    )]
    #[case(r#"{"kind":"Pod","spec":{"nodeName":"n"}}"#, r#"{"kind":"Pod","spec":{}}"#)]
    fn only_fields_of_the_server_are_removed(#[case] object: &str, #[case] expected: &str) {
        let Value::Record(mut object) = parse_json(object.as_bytes()).unwrap() else { panic!("not a record") };
        remove_server_fields(&mut object);
        assert_eq!(serde_json::to_string(&object).unwrap(), expected);
    }
}
