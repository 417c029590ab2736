//! The settings `access_patch` and `cronjob_patch`, which adapt etcdsh's own pods to quotas and policies.

use serde_json::{Map, Value as Json};

use crate::args::{BadArgument, Kind, Typed};

/// The only container of those pods.
const CONTAINER: &str = "etcdsh";
/// The label and the annotation that keep service meshes from adding another.
const SIDECAR_SWITCHES: [&str; 2] = ["sidecar.istio.io/inject", "linkerd.io/inject"];

// The fields that a patch may set. The others decide which data the pod reaches, who owns them, what runs on them, and
// whether the pod sees etcd's file locks.
const POD_FIELDS: [&str; 10] = [
    "affinity",
    "automountServiceAccountToken",
    "dnsConfig",
    "dnsPolicy",
    "enableServiceLinks",
    "imagePullSecrets",
    "nodeSelector",
    "priorityClassName",
    "serviceAccountName",
    "tolerations",
];
const CONTAINER_FIELDS: [&str; 4] = ["imagePullPolicy", "livenessProbe", "readinessProbe", "resources"];
const SECURITY_FIELDS: [&str; 7] = [
    "allowPrivilegeEscalation",
    "appArmorProfile",
    "capabilities",
    "privileged",
    "readOnlyRootFilesystem",
    "runAsNonRoot",
    "seccompProfile",
];

/// A JSON merge patch (RFC 7396) for a pod, except that an entry of `containers` is merged into the pod's container.
#[derive(Debug, Clone, PartialEq, Eq, serde::Deserialize)]
#[serde(transparent)]
pub struct AccessPatch(Json);

impl Typed for AccessPatch {
    const KIND: Kind = Kind::Map;
}

impl AccessPatch {
    /// Checks a table, or JSON in a string. TOML has no null with which to remove a field.
    pub(super) fn validate(self, setting: &str) -> Result<Self, BadArgument> {
        let refuse = |problem: String, help: &str| BadArgument::invalid(setting, problem, help.to_owned());
        let example = &format!(r#"write it like {setting}.metadata.labels.team = "storage""#);

        let patch = match self.0 {
            Json::String(text) => text.parse().map_err(|error| refuse(format!("is not JSON ({error})"), example))?,
            table => table,
        };
        if !patch.is_object() {
            return Err(refuse("is not a table".to_owned(), example));
        }

        if let Some(field) = find_fixed_field(&patch, &[]) {
            let help = "remove that field. A patch can set labels, annotations, tolerations, priorityClassName and the \
                        resources of the container etcdsh, but not the node, volumes, user, image or command";
            return Err(refuse(format!("may not set {field:?}"), help));
        }
        Ok(AccessPatch(patch))
    }

    pub fn apply(&self, pod: &mut Json) {
        merge_into(pod, &self.0);
    }

    /// Sets only the labels and annotations.
    pub fn apply_to_metadata(&self, metadata: &mut Json) {
        if let Some(patch) = self.0.get("metadata") {
            merge_into(metadata, patch);
        }
    }

    pub fn has_labels(&self) -> bool {
        self.0.pointer("/metadata/labels").is_some()
    }

    pub fn to_text(&self) -> String {
        self.0.to_string()
    }
}

/// Returns the first field at or below a path that a patch may not set.
fn find_fixed_field(value: &Json, path: &[&str]) -> Option<String> {
    let is_open = match path {
        ["metadata", "labels" | "annotations", name] => {
            !name.starts_with("etcdsh.io/") && !SIDECAR_SWITCHES.contains(name)
        }
        ["spec", "containers", "0", "name"] => *value == CONTAINER,
        ["spec", "containers", "0", field] => CONTAINER_FIELDS.contains(field),
        ["spec", "securityContext", field] | ["spec", "containers", "0", "securityContext", field] => {
            SECURITY_FIELDS.contains(field)
        }
        ["spec", field] => POD_FIELDS.contains(field),
        _ => false,
    };
    if is_open {
        return None;
    }

    let find_below = |name: &str, inner: &Json| find_fixed_field(inner, &[path, &[name]].concat());
    match (path, value) {
        (["spec", "containers"], Json::Array(entries)) if entries.len() == 1 => find_below("0", entries.first()?),
        (
            [] | ["metadata" | "spec"] | ["metadata", "labels" | "annotations"] | ["spec", "containers", "0"],
            Json::Object(fields),
        )
        | (["spec", .., "securityContext"], Json::Object(fields)) => {
            fields.iter().find_map(|(name, inner)| find_below(name, inner))
        }
        _ => Some(path.join(".")),
    }
}

fn merge_into(target: &mut Json, patch: &Json) {
    let Json::Object(changes) = patch else {
        target.clone_from(patch);
        return;
    };

    let mut fields = if let Json::Object(fields) = target.take() { fields } else { Map::new() };
    for (name, change) in changes {
        if change.is_null() {
            fields.remove(name);
            continue;
        }

        let field = fields.entry(name).or_insert(Json::Null);
        if name == "containers"
            && let Some(entry) = change.get(0)
            && let Some(container) = field.get_mut(0)
        {
            merge_into(container, entry);
        } else {
            merge_into(field, change);
        }
    }
    *target = Json::Object(fields);
}
