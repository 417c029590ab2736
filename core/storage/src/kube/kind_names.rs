//! Names of kinds as users write them: `Deployment`, `deployments`, `deploy`, `deployments.apps`,
//! `databases.example.com`.

use std::sync::LazyLock;

use serde::Deserialize;

use super::schema::load_schema;
use super::storage_key::{OPENSHIFT_RESOURCES, plural_of_kind, resource_of_kind};
use crate::error::find_similar_name;

/// Resource of custom resource definitions.
pub const DEFINITION_RESOURCE: &str = "apiextensions.k8s.io/customresourcedefinitions";

/// Built-in kinds that are stored as JSON, so that the schema does not have them.
const JSON_KINDS: [(&str, &str); 2] =
    [("apiextensions.k8s.io/v1", "CustomResourceDefinition"), ("apiregistration.k8s.io/v1", "APIService")];

/// Short names of kubectl.
const SHORT_NAMES: [(&str, &str); 30] = [
    ("cj", "CronJob"),
    ("cm", "ConfigMap"),
    ("crd", "CustomResourceDefinition"),
    ("crds", "CustomResourceDefinition"),
    ("csr", "CertificateSigningRequest"),
    ("deploy", "Deployment"),
    ("ds", "DaemonSet"),
    ("ep", "Endpoints"),
    ("ev", "Event"),
    ("hpa", "HorizontalPodAutoscaler"),
    ("ing", "Ingress"),
    ("ip", "IPAddress"),
    ("limits", "LimitRange"),
    ("netpol", "NetworkPolicy"),
    ("no", "Node"),
    ("ns", "Namespace"),
    ("pc", "PriorityClass"),
    ("pdb", "PodDisruptionBudget"),
    ("po", "Pod"),
    ("psp", "PodSecurityPolicy"),
    ("pv", "PersistentVolume"),
    ("pvc", "PersistentVolumeClaim"),
    ("quota", "ResourceQuota"),
    ("rc", "ReplicationController"),
    ("rs", "ReplicaSet"),
    ("sa", "ServiceAccount"),
    ("sc", "StorageClass"),
    ("sts", "StatefulSet"),
    ("svc", "Service"),
    ("vac", "VolumeAttributesClass"),
];

static BUILT_IN_KINDS: LazyLock<Vec<BuiltInKind>> = LazyLock::new(|| {
    let mut names: Vec<_> = load_schema().iter_kinds().chain(JSON_KINDS).collect();
    names.sort_unstable_by_key(|(_, kind)| *kind);

    let mut kinds: Vec<BuiltInKind> = Vec::new();
    for (api_version, kind) in names {
        let group = api_version.split_once('/').map_or("", |(group, _)| group);
        match kinds.last_mut() {
            Some(last) if last.kind == kind => last.groups.push(group),
            _ => kinds.push(BuiltInKind {
                kind,
                plural: plural_of_kind(kind),
                resource: resource_of_kind(kind),
                groups: vec![group],
            }),
        }
    }
    kinds
});

/// A kind that every API server has, or had in an older release.
#[derive(Debug)]
struct BuiltInKind {
    kind: &'static str,
    plural: String,
    /// Resource as in keys.
    resource: String,
    /// API groups that have this kind.
    groups: Vec<&'static str>,
}

/// Splits a name such as `deployments.apps` into its first word and its API group.
fn split_group(name: &str) -> (&str, Option<&str>) {
    match name.split_once('.') {
        Some((word, group)) => (word, Some(group)),
        None => (name, None),
    }
}

/// Finds the resource of a built-in kind by one of its names.
pub fn find_built_in_resource(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase();
    let (word, group) = split_group(&name);
    let full_name = SHORT_NAMES.iter().find(|(short, _)| *short == word).map(|(_, kind)| *kind);

    let fits = |known: &&BuiltInKind| {
        let is_named = Some(known.kind) == full_name || known.kind.eq_ignore_ascii_case(word) || known.plural == word;
        is_named && group.is_none_or(|group| known.groups.contains(&group))
    };
    BUILT_IN_KINDS.iter().find(fits).map(|known| known.resource.as_str())
}

/// Returns whether a resource in a key is that of a built-in kind.
pub fn is_built_in_resource(resource: &str) -> bool {
    BUILT_IN_KINDS.iter().any(|known| known.resource == resource)
}

/// Finds the resource of a kind of OpenShift whose keys do not have its plural.
pub fn find_openshift_resource(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase();
    let word = name.trim_end_matches(".oauth.openshift.io").trim_end_matches(".user.openshift.io");
    let known =
        OPENSHIFT_RESOURCES.iter().find(|(kind, _)| kind.eq_ignore_ascii_case(word) || plural_of_kind(kind) == word);
    known.map(|(_, resource)| *resource)
}

/// Returns the kind of a resource, or the name of a custom resource, such as `databases.example.com`.
pub fn name_of_resource(resource: &str) -> String {
    if let Some(known) = BUILT_IN_KINDS.iter().find(|known| known.resource == resource) {
        return known.kind.to_owned();
    }
    if let Some((kind, _)) = OPENSHIFT_RESOURCES.iter().find(|(_, known)| *known == resource) {
        return (*kind).to_owned();
    }

    match resource.split_once('/') {
        Some((group, plural)) => format!("{plural}.{group}"),
        None => resource.to_owned(),
    }
}

/// Suggests a kind for an unknown name.
pub fn suggest_kind(name: &str, custom: &[CustomResource]) -> Option<String> {
    let built_in = BUILT_IN_KINDS.iter().map(|known| known.plural.as_str());
    let known: Vec<&str> = built_in.chain(custom.iter().map(|custom| custom.full_name.as_str())).collect();
    find_similar_name(&name.to_ascii_lowercase(), &known)
}

/// A custom resource, from its definition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CustomResource {
    /// Resource as in keys, such as `example.com/databases`.
    pub resource: String,
    /// Plural and group, such as `databases.example.com`.
    pub full_name: String,
    /// Further names in lower case, without the group.
    names: Vec<String>,
}

#[derive(Deserialize)]
struct Definition {
    spec: DefinitionSpec,
}

#[derive(Deserialize)]
struct DefinitionSpec {
    group: String,
    names: DefinitionNames,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct DefinitionNames {
    plural: String,
    kind: String,
    #[serde(default)]
    singular: String,
    short_names: Option<Vec<String>>,
}

impl CustomResource {
    /// Reads the names in a stored definition.
    pub fn from_definition(value: &[u8]) -> Option<Self> {
        let Definition { spec: DefinitionSpec { group, names } } = serde_json::from_slice(value).ok()?;
        let all = [names.kind.to_ascii_lowercase(), names.singular, names.plural.clone()];
        Some(CustomResource {
            resource: format!("{group}/{}", names.plural),
            full_name: format!("{}.{group}", names.plural),
            names: all.into_iter().chain(names.short_names.unwrap_or_default()).collect(),
        })
    }

    /// Creates a resource without a definition from its keys. Its kind is not known, only the plural.
    pub fn from_key(resource: &str) -> Self {
        let plural = resource.split_once('/').map_or(resource, |(_, plural)| plural).to_owned();
        CustomResource { resource: resource.to_owned(), full_name: name_of_resource(resource), names: vec![plural] }
    }

    /// Returns whether a name, with or without the group, is one of this resource.
    pub fn has_name(&self, name: &str) -> bool {
        let name = name.to_ascii_lowercase();
        let (word, given_group) = split_group(&name);

        // The keys of built-in kinds have no group.
        if let Some(given) = given_group
            && let Some((group, _)) = self.resource.split_once('/')
            && given != group
        {
            return false;
        }
        self.names.iter().any(|known| known == word || *known == plural_of_kind(word))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("Deployment", Some("deployments"))]
    #[case("deployments", Some("deployments"))]
    #[case("deploy", Some("deployments"))]
    #[case("deployments.apps", Some("deployments"))]
    #[case("deployments.example.com", None)]
    #[case("no", Some("minions"))]
    #[case("svc", Some("services/specs"))]
    #[case("endpoints", Some("services/endpoints"))]
    #[case("ingresses.networking.k8s.io", Some("ingress"))]
    #[case("crd", Some(DEFINITION_RESOURCE))]
    #[case("customresourcedefinitions.apiextensions.k8s.io", Some(DEFINITION_RESOURCE))]
    #[case("minions", None)]
    #[case("database", None)]
    #[case("", None)]
    fn built_in_kinds_have_the_names_of_kubectl(#[case] name: &str, #[case] resource: Option<&str>) {
        assert_eq!(find_built_in_resource(name), resource);
    }

    #[test]
    fn every_short_name_has_a_kind() {
        for (short, kind) in SHORT_NAMES {
            assert_eq!(find_built_in_resource(short), Some(resource_of_kind(kind).as_str()), "{short}");
        }
    }

    #[test]
    fn resource_has_the_name_of_its_kind() {
        let names = ["minions", "services/specs", "ingress", "example.com/databases", "oauth"].map(name_of_resource);
        assert_eq!(names, ["Node", "Service", "Ingress", "databases.example.com", "oauth"]);
    }

    #[test]
    fn custom_resource_is_found_by_each_of_its_names() {
        let definition = br#"{"spec":{"group":"example.com","names":{"plural":"databases","singular":"database",
            "kind":"Database","listKind":"DatabaseList","shortNames":["db"]}}}"#;
        let custom = CustomResource::from_definition(definition).unwrap();
        for name in ["databases", "Database", "db", "databases.example.com", "database.example.com"] {
            assert!(custom.has_name(name), "{name}");
        }
        assert!(!["data", "databases.example.org", "DatabaseList"].iter().any(|name| custom.has_name(name)));
        assert_eq!(suggest_kind("databses.example.com", &[custom]), Some("databases.example.com".to_owned()));
        assert_eq!(suggest_kind("deploymnts", &[]), Some("deployments".to_owned()));
        assert_eq!(CustomResource::from_definition(b"{}"), None);
    }

    #[test]
    fn resource_without_a_definition_has_the_names_of_its_keys() {
        let has_name = |resource: &str, name: &str| CustomResource::from_key(resource).has_name(name);
        for name in ["flunders", "Flunder", "flunder.example.com"] {
            assert!(has_name("example.com/flunders", name), "{name}");
        }
        assert!(
            has_name("newthings", "newthing.new.k8s.io") && !has_name("example.com/flunders", "flunders.other.com")
        );
    }
}
