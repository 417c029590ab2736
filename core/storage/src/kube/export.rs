//! The objects of a namespace as one list that can be created again: what it leaves out, and its order.

use std::collections::{BTreeMap, HashMap, HashSet};

use itertools::Itertools;

use super::claims::{ClaimOutlook, describe_claims, find_missing_claim};
use super::kind_names::name_of_resource;
use super::manifest::{
    APPLIED_ANNOTATION, describe_appliers, find_field, find_text, is_finished_pod, list_records, remove_server_fields,
};
use crate::screen::join_first_words;
use crate::units::{escape_word, quote_argument};
use crate::value::{Record, Value};

pub const NAMESPACES: &str = "namespaces";
pub const VOLUMES: &str = "persistentvolumes";
const CLAIMS: &str = "persistentvolumeclaims";
const ACCOUNTS: &str = "serviceaccounts";
const SERVICES: &str = "services/specs";

/// The resources that others need, in the order of their creation. All remaining ones follow, and then the workloads.
const FIRST: [&str; 13] = [
    NAMESPACES,
    VOLUMES,
    ACCOUNTS,
    "roles",
    "rolebindings",
    "configmaps",
    "secrets",
    "limitranges",
    "resourcequotas",
    "networkpolicies",
    "poddisruptionbudgets",
    CLAIMS,
    SERVICES,
];
const WORKLOADS: [&str; 9] = [
    "controllers",
    "replicasets",
    "deployments",
    "deploymentconfigs",
    "daemonsets",
    "statefulsets",
    "pods",
    "jobs",
    "cronjobs",
];
/// A longer chain of owners is a cycle.
const MAX_OWNERS: usize = 16;

/// An object with the parts of its key.
#[derive(Debug, Clone)]
pub struct NamedObject {
    pub resource: String,
    pub name: String,
    pub fields: Record,
}

impl NamedObject {
    fn label(&self) -> String {
        label_object(&self.resource, &self.name)
    }

    fn is_custom(&self) -> bool {
        self.resource.contains('.')
    }

    /// A custom resource may be a workload too, so it follows the other built-in objects.
    fn rank(&self) -> (u8, Option<usize>) {
        let find_in = |resources: &[&str]| resources.iter().position(|resource| *resource == self.resource);
        match (find_in(&FIRST), find_in(&WORKLOADS)) {
            (Some(place), _) => (0, Some(place)),
            (_, Some(place)) => (3, Some(place)),
            _ => (1 + u8::from(self.is_custom()), None),
        }
    }

    /// Returns what was added to the default account, which Kubernetes creates at once in a new namespace.
    fn find_account_patch(&self) -> Option<Record> {
        if (&*self.resource, &*self.name) != (ACCOUNTS, "default") {
            return None;
        }

        let mut metadata = Record::new();
        for name in ["annotations", "labels"] {
            let mut own = find_field(&self.fields, &["metadata", name]).and_then(Value::as_record).cloned();
            own.as_mut().map(|own| own.remove(APPLIED_ANNOTATION));
            if let Some(own) = own.filter(|own| !own.is_empty()) {
                metadata.insert(name, Value::Record(own));
            }
        }

        let names = ["automountServiceAccountToken", "imagePullSecrets"].into_iter();
        let fields = names.filter_map(|name| Some((name, self.fields.get(name)?.clone())));
        let patch: Record =
            fields.chain((!metadata.is_empty()).then_some(("metadata", Value::Record(metadata)))).collect();
        (!patch.is_empty()).then_some(patch)
    }
}

/// Names an object as in `Secret/db`.
pub fn label_object(resource: &str, name: &str) -> String {
    escape_word(&format!("{}/{name}", name_of_resource(resource)))
}

/// Decides which objects of a namespace come back by themselves, or should not come back.
struct ObjectGraph<'o> {
    by_uid: HashMap<&'o str, &'o NamedObject>,
    /// The names of the Services whose Endpoints a controller writes.
    selecting: HashSet<&'o str>,
}

impl<'o> ObjectGraph<'o> {
    fn new(objects: &'o [NamedObject]) -> Self {
        let by_uid = objects.iter().filter_map(|it| Some((find_text(&it.fields, &["metadata", "uid"])?, it))).collect();
        let has_selector = |service: &&NamedObject| {
            let selector = find_field(&service.fields, &["spec", "selector"]).and_then(Value::as_record);
            service.resource == SERVICES && selector.is_some_and(|selector| !selector.is_empty())
        };
        ObjectGraph { by_uid, selecting: objects.iter().filter(has_selector).map(|service| &*service.name).collect() }
    }

    /// With a Deployment in the list, its ReplicaSet and that one's pods are left out. Without the Deployment, the
    /// ReplicaSet is in the list, and only the pods are left out.
    fn is_left_out(&self, object: &'o NamedObject) -> bool {
        if self.is_root(object) {
            return false;
        }

        let owners = std::iter::successors(self.find_controller(object), |owner| self.find_controller(owner));
        self.is_transient(object) || owners.take(MAX_OWNERS).any(|owner| self.is_root(owner))
    }

    /// Returns true for an object that is in the list whatever the others are. A controller would make an empty claim,
    /// and a Secret with another password.
    fn is_root(&self, object: &'o NamedObject) -> bool {
        [CLAIMS, "secrets", VOLUMES].contains(&&*object.resource)
            || (self.find_controller(object).is_none() && !self.is_transient(object))
    }

    fn find_controller(&self, object: &'o NamedObject) -> Option<&'o NamedObject> {
        let owners = list_records(&object.fields, &["metadata", "ownerReferences"]);
        let controller = owners.into_iter().find(|owner| owner.get("controller") == Some(&Value::Bool(true)))?;
        self.by_uid.get(find_text(controller, &["uid"])?).copied()
    }

    /// Returns true for what Kubernetes or an application makes without naming an owner, and for a finished pod.
    fn is_transient(&self, object: &NamedObject) -> bool {
        // Its owner is a node, whose kubelet has the static pod.
        if find_field(&object.fields, &["metadata", "annotations", "kubernetes.io/config.mirror"]).is_some() {
            return true;
        }
        if !list_records(&object.fields, &["metadata", "ownerReferences"]).is_empty() {
            return false;
        }

        match (&*object.resource, &*object.name) {
            ("configmaps", "kube-root-ca.crt" | "openshift-service-ca.crt") | ("leases", _) => true,
            (ACCOUNTS, "default") => object.find_account_patch().is_none(),
            ("services/endpoints", name) => self.selecting.contains(name),
            ("pods", _) => is_finished_pod(&object.fields),
            _ => false,
        }
    }
}

#[derive(Debug)]
pub struct NamespaceExport {
    /// The manifests, in the order of their creation.
    pub objects: Vec<Record>,
    /// The number of objects that were left out, by their kind.
    pub omitted: BTreeMap<String, usize>,
    /// Those about data come last, where they are seen.
    pub warnings: Vec<String>,
}

impl NamespaceExport {
    /// `objects` has the namespace and its objects, and `volumes` at least those of its claims.
    pub fn build(namespace: &str, objects: Vec<NamedObject>, mut volumes: BTreeMap<String, NamedObject>) -> Self {
        let graph = ObjectGraph::new(&objects);
        let mut decisions = objects.iter().map(|object| graph.is_left_out(object)).collect_vec().into_iter();
        let (left_out, mut kept): (Vec<_>, Vec<_>) = objects.into_iter().partition(|_| decisions.next() == Some(true));
        let omitted = left_out.iter().map(|object| name_of_resource(&object.resource)).counts().into_iter().collect();

        let mut claims = Vec::new();
        for claim in kept.iter().filter(|object| object.resource == CLAIMS) {
            let outlook = ClaimOutlook::judge(&claim.fields, |name| volumes.get(name).map(|volume| &volume.fields));
            claims.push((claim.name.clone(), outlook));
        }
        for (_, outlook) in &claims {
            if let ClaimOutlook::Retained(name) = outlook {
                kept.extend(volumes.remove(name));
            }
        }
        kept.sort_by_cached_key(NamedObject::rank);

        let mut warnings = Vec::from_iter(describe_appliers(kept.iter().map(|object| &object.fields)));
        warnings.extend(describe_finished_pods(&left_out));
        warnings.extend(make_manifests(&mut kept, &claims));
        warnings.extend(describe_definitions(&kept));
        warnings.extend(kept.iter().find_map(|object| describe_account(namespace, object)));
        warnings.extend(describe_claims(&claims));
        NamespaceExport { objects: kept.into_iter().map(|object| object.fields).collect(), omitted, warnings }
    }
}

/// Returns each warning once, with the objects that have it.
fn make_manifests(objects: &mut [NamedObject], claims: &[(String, ClaimOutlook)]) -> Vec<String> {
    let claims: HashSet<_> = claims.iter().map(|(name, _)| name.as_str()).collect();

    let mut labels = BTreeMap::<String, Vec<String>>::new();
    for object in objects {
        let mut warnings = remove_server_fields(&mut object.fields);
        // Clients inside the cluster find a service by its name.
        if object.resource == SERVICES
            && matches!(find_text(&object.fields, &["spec", "type"]), None | Some("ClusterIP"))
        {
            warnings.clear();
        }
        if let Some(claim) = find_missing_claim(&object.fields, |name| claims.contains(name)) {
            warnings
                .push(format!("the list lacks the claim {}, so a pod gets a new, empty volume", escape_word(&claim)));
        }

        for warning in warnings {
            labels.entry(warning).or_default().push(object.label());
        }
    }
    labels.into_iter().map(|(warning, labels)| format!("{}: {warning}", join_first_words(&labels))).collect()
}

fn describe_finished_pods(left_out: &[NamedObject]) -> Option<String> {
    let is_bare = |pod: &&NamedObject| list_records(&pod.fields, &["metadata", "ownerReferences"]).is_empty();
    let pods = left_out.iter().filter(|object| object.resource == "pods" && is_finished_pod(&object.fields));
    let names = join_first_words(&pods.filter(is_bare).map(NamedObject::label).collect_vec());

    (!names.is_empty())
        .then(|| format!("{names}: a pod that had finished is left out; applying its original file runs it again"))
}

fn describe_definitions(objects: &[NamedObject]) -> Option<String> {
    let custom = objects.iter().filter(|object| object.is_custom());
    let names = custom.map(|object| escape_word(&name_of_resource(&object.resource))).unique().join(", ");

    (!names.is_empty()).then(|| {
        format!(
            "the cluster must have these custom resource definitions: {names}. Their objects come back without a \
             status, so their controllers treat them as new"
        )
    })
}

fn describe_account(namespace: &str, account: &NamedObject) -> Option<String> {
    let patch = serde_json::to_string(&account.find_account_patch()?).ok()?;
    Some(format!(
        "if Kubernetes creates the service account default first, run `kubectl patch serviceaccount default -n {} -p {}`, \
         and then delete the pods that use it",
        quote_argument(namespace),
        quote_argument(&patch)
    ))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::{Value as Json, json};

    use super::*;
    use crate::kube::json_value::parse_json;
    use crate::kube::storage_key::resource_of_kind;

    /// Builds an object from `Kind/name`, which is also its UID.
    fn build(label: &str, controller: &str, mut fields: Json) -> NamedObject {
        let (kind, name) = label.split_once('/').unwrap();
        let (version, resource) = match kind {
            "Database" => ("example.com/v1", "example.com/databases".to_owned()),
            "Job" => ("batch/v1", resource_of_kind(kind)),
            "StatefulSet" => ("apps/v1", resource_of_kind(kind)),
            _ => ("v1", resource_of_kind(kind)),
        };
        (fields["apiVersion"], fields["kind"]) = (version.into(), kind.into());
        (fields["metadata"]["name"], fields["metadata"]["uid"]) = (name.into(), label.into());
        if !controller.is_empty() {
            fields["metadata"]["ownerReferences"] = json!([{ "uid": controller, "controller": true }]);
        }

        let Ok(Value::Record(fields)) = parse_json(fields.to_string().as_bytes()) else { panic!("{fields}") };
        NamedObject { resource, name: name.to_owned(), fields }
    }

    fn list_labels(export: &NamespaceExport) -> String {
        let label =
            |it| format!("{}/{}", find_text(it, &["kind"]).unwrap(), find_text(it, &["metadata", "name"]).unwrap());
        export.objects.iter().map(label).join(" ")
    }

    /// `A<B` is the object A with the controller B.
    #[rstest]
    #[case::order(
        "CronJob/a Database/a Deployment/a Ingress/a Service/a PersistentVolumeClaim/a NetworkPolicy/a Secret/a RoleBinding/a Role/a ServiceAccount/a Namespace/a",
        "Namespace/a ServiceAccount/a Role/a RoleBinding/a Secret/a NetworkPolicy/a PersistentVolumeClaim/a Service/a Ingress/a Database/a Deployment/a CronJob/a"
    )]
    #[case::chain("Deployment/a ReplicaSet/a<Deployment/a Pod/a<ReplicaSet/a", "Deployment/a")]
    #[case::missing_owner("ReplicaSet/a<Deployment/a Pod/a<ReplicaSet/a", "ReplicaSet/a")]
    #[case::only_copies(
        "Database/a Secret/a<Database/a PersistentVolumeClaim/a<Database/a Service/a<Database/a",
        "Secret/a PersistentVolumeClaim/a Database/a"
    )]
    #[case::cycle("ConfigMap/a<ConfigMap/b ConfigMap/b<ConfigMap/a", "ConfigMap/a ConfigMap/b")]
    #[case::defaults("ConfigMap/kube-root-ca.crt ServiceAccount/default Lease/a Secret/default", "Secret/default")]
    #[case::owner_left_out("Lease/a ConfigMap/a<Lease/a Lease/b<Node/b", "ConfigMap/a Lease/b")]
    fn list_has_what_does_not_come_back_by_itself(#[case] stored: &str, #[case] expected: &str) {
        let parse = |word: &str| {
            let (label, controller) = word.split_once('<').unwrap_or((word, ""));
            build(label, controller, json!({}))
        };

        let export = NamespaceExport::build("a", stored.split(' ').map(parse).collect(), BTreeMap::new());
        assert_eq!(list_labels(&export), expected);
        assert_eq!(export.objects.len() + export.omitted.values().sum::<usize>(), stored.split(' ').count());
    }

    #[test]
    fn content_decides_on_endpoints_accounts_and_finished_work() {
        let done = json!({ "spec": {}, "status": { "phase": "Succeeded", "conditions": [{ "type": "Failed", "status": "True" }] } });
        let objects = vec![
            build("Service/web", "", json!({ "spec": { "selector": { "a": "b" }, "clusterIP": "10.0.0.7" } })),
            build(
                "Service/db",
                "",
                json!({ "metadata": { "managedFields": [{ "manager": "helm", "operation": "Apply" }] } }),
            ),
            build("Endpoints/web", "", json!({})),
            build("Endpoints/db", "", json!({})),
            build("ServiceAccount/default", "", json!({ "imagePullSecrets": [{ "name": "hub" }] })),
            build("Pod/bare", "", done.clone()),
            build("Pod/orphan", "Job/gone", done.clone()),
            build("Job/migrate", "", done),
        ];

        let export = NamespaceExport::build("a", objects, BTreeMap::new());
        assert_eq!(
            list_labels(&export),
            "ServiceAccount/default Service/web Service/db Endpoints/db Pod/orphan Job/migrate"
        );
        assert!(find_field(&export.objects[4], &["spec", "schedulingGates"]).is_some());
        assert_eq!(find_field(&export.objects[5], &["spec", "suspend"]), Some(&Value::Bool(true)));

        let warnings = export.warnings.join("\n");
        assert!(warnings.contains(r#"-p '{"imagePullSecrets":[{"name":"hub"}]}'"#), "{warnings}");
        assert!(warnings.contains("--server-side=false") && warnings.contains("Pod/bare: "), "{warnings}");
        assert!(!warnings.contains("10.0.0.7"), "{warnings}");
    }

    #[rstest]
    #[case::retained(Some("v"), Some("Retain"), 1, true, "kubectl patch pv v ")]
    #[case::deleted(Some("v"), Some("Delete"), 1, false, "probably lost")]
    #[case::recycled(Some("v"), Some("Recycle"), 1, false, "probably lost")]
    #[case::missing(Some("v"), None, 1, false, "does not exist")]
    #[case::unbound(None, Some("Retain"), 1, false, "empty")]
    #[case::scaled_up(Some("v"), Some("Retain"), 2, true, "lacks the claim data-db-1")]
    fn claim_gets_its_volume_or_a_warning(
        #[case] volume: Option<&str>,
        #[case] policy: Option<&str>,
        #[case] replicas: i32,
        #[case] has_volume: bool,
        #[case] warning: &str,
    ) {
        let set =
            json!({ "spec": { "replicas": replicas, "volumeClaimTemplates": [{ "metadata": { "name": "data" } }] } });
        let objects = vec![
            build("PersistentVolumeClaim/data-db-0", "", json!({ "spec": { "volumeName": volume } })),
            build("StatefulSet/db", "", set),
        ];
        let stored = policy
            .map(|it| build("PersistentVolume/v", "", json!({ "spec": { "persistentVolumeReclaimPolicy": it } })));

        let export = NamespaceExport::build("a", objects, stored.map(|it| ("v".to_owned(), it)).into_iter().collect());
        assert_eq!(list_labels(&export).starts_with("PersistentVolume/v "), has_volume);
        assert_eq!(find_text(&export.objects[usize::from(has_volume)], &["spec", "volumeName"]), volume);
        assert!(export.warnings.join("\n").contains(warning), "{:?}", export.warnings);
    }
}
