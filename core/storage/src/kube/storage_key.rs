//! Keys of Kubernetes: `PREFIX/RESOURCE/[NAMESPACE/]NAME`.
//!
//! | resource | parts |
//! | -------- | --- |
//! | built-in kinds | the plural without the API group, such as `deployments`; a few have other names |
//! | services and their endpoints | `services/specs`, `services/endpoints` |
//! | custom resources | `GROUP/PLURAL`; only a group has a dot |
//!
//! API servers also keep data of their own in etcd, which no client of theirs sees.

/// Storage prefixes of common distributions: Kubernetes, and the two of OpenShift.
pub const KNOWN_PREFIXES: [&str; 3] = [DEFAULT_PREFIX, "/kubernetes.io", OPENSHIFT_PREFIX];
/// Storage prefix unless the API server has another `--etcd-prefix`.
pub const DEFAULT_PREFIX: &str = "/registry";
/// Prefix of the kinds that only OpenShift has. They are stored beside those of Kubernetes.
pub const OPENSHIFT_PREFIX: &str = "/openshift.io";
/// Key below the prefix that every cluster has.
pub const KUBE_SYSTEM_KEY: &str = "/namespaces/kube-system";
/// Key by which API servers agree on compactions. It has no prefix.
pub const COMPACTION_KEY: &[u8] = b"compact_rev_key";
/// Prefix of the keys in which k3s and RKE2 keep the cluster's certificates, encrypted.
pub const BOOTSTRAP_PREFIX: &[u8] = b"/bootstrap/";
/// Resources that only API servers use: ports and addresses that are taken, and the servers that are alive.
pub const SERVER_RESOURCES: [&str; 3] = ["ranges", "masterleases", "peerserverleases"];

/// Kinds whose resource in a key is not their plural.
const SPECIAL_RESOURCES: [(&str, &str); 8] = [
    ("Node", "minions"),
    ("Service", "services/specs"),
    ("Endpoints", "services/endpoints"),
    ("ReplicationController", "controllers"),
    ("Ingress", "ingress"),
    ("PodSecurityPolicy", "podsecuritypolicy"),
    ("CustomResourceDefinition", "apiextensions.k8s.io/customresourcedefinitions"),
    ("APIService", "apiregistration.k8s.io/apiservices"),
];

/// The same for OpenShift kinds.
pub(crate) const OPENSHIFT_RESOURCES: [(&str, &str); 5] = [
    ("OAuthAccessToken", "oauth/accesstokens"),
    ("OAuthAuthorizeToken", "oauth/authorizetokens"),
    ("OAuthClient", "oauth/clients"),
    ("OAuthClientAuthorization", "oauth/clientauthorizations"),
    ("Identity", "useridentities"),
];

/// What Kubernetes has at a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KubernetesKey<'k> {
    /// An object that clients of the API server see.
    Object(ObjectKey<'k>),
    /// Data that API servers keep for themselves.
    ServerData,
    /// The certificates of a k3s or RKE2 cluster.
    BootstrapData,
    /// A key below the storage prefix that no API server writes.
    Unknown,
}

/// Key of an object, without the storage prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObjectKey<'k> {
    /// Resource as in the key, such as `pods`, `services/specs` or `example.com/databases`.
    pub resource: &'k str,
    /// Namespace; none for cluster-scoped objects.
    pub namespace: Option<&'k str>,
    pub name: &'k str,
}

impl<'k> KubernetesKey<'k> {
    /// Parses a key with one of the [known prefixes](KNOWN_PREFIXES). Returns none if it is not a key of Kubernetes.
    pub fn parse(key: &'k [u8]) -> Option<Self> {
        if key == COMPACTION_KEY {
            return Some(KubernetesKey::ServerData);
        }

        let is_hash = |hash: &[u8]| !hash.is_empty() && hash.iter().all(u8::is_ascii_hexdigit);
        if key.strip_prefix(BOOTSTRAP_PREFIX).is_some_and(is_hash) {
            return Some(KubernetesKey::BootstrapData);
        }

        KNOWN_PREFIXES.iter().find_map(|prefix| Self::parse_below(prefix, key))
    }

    /// Parses a key below a storage prefix. Returns none for any other key.
    pub fn parse_below(prefix: &str, key: &'k [u8]) -> Option<Self> {
        if !key.strip_prefix(prefix.as_bytes())?.starts_with(b"/") {
            return None;
        }

        Some(match ObjectKey::parse_below(prefix, key) {
            Some(object) if SERVER_RESOURCES.contains(&object.resource) => KubernetesKey::ServerData,
            Some(object) => KubernetesKey::Object(object),
            None => KubernetesKey::Unknown,
        })
    }
}

impl<'k> ObjectKey<'k> {
    /// Parses a key below a storage prefix, also one of the API servers' own data.
    pub fn parse_below(prefix: &str, key: &'k [u8]) -> Option<Self> {
        Self::parse_path(std::str::from_utf8(key).ok()?.strip_prefix(prefix)?.strip_prefix('/')?)
    }

    /// Parses the part of a key after the prefix.
    fn parse_path(path: &'k str) -> Option<Self> {
        let (mut resource, mut rest) = path.split_once('/')?;
        let has_two_parts = resource.contains('.') || matches!(resource, "services" | "oauth");
        if has_two_parts {
            let (second, after) = rest.split_once('/')?;
            resource = path.get(..resource.len() + 1 + second.len())?;
            rest = after;
        }

        let (namespace, name) = match rest.split_once('/') {
            Some((namespace, name)) => (Some(namespace), name),
            None => (None, rest),
        };

        let is_whole = !resource.ends_with('/') && namespace != Some("") && !name.is_empty() && !name.contains('/');
        is_whole.then_some(ObjectKey { resource, namespace, name })
    }

    /// Returns the key below a storage prefix.
    pub fn to_key(self, prefix: &str) -> Vec<u8> {
        let space = self.namespace.map(|space| format!("/{space}")).unwrap_or_default();
        format!("{prefix}/{}{space}/{}", self.resource, self.name).into_bytes()
    }
}

/// Returns the plural of a kind in lower case, as kubectl takes it.
pub fn plural_of_kind(kind: &str) -> String {
    let mut plural = kind.to_ascii_lowercase();
    if plural.ends_with("endpoints") {
        return plural;
    }

    if plural.ends_with('s') {
        plural.push('e');
    } else if plural.ends_with('y') {
        plural.pop();
        plural.push_str("ie");
    }
    plural.push('s');
    plural
}

/// Returns the resource of a built-in kind as in its keys.
pub fn resource_of_kind(kind: &str) -> String {
    match SPECIAL_RESOURCES.iter().find(|(known, _)| *known == kind) {
        Some((_, resource)) => (*resource).to_owned(),
        None => plural_of_kind(kind),
    }
}

/// Returns a prefix as the API server uses it: with a slash at its beginning and none at its end.
pub fn normalize_prefix(prefix: &str) -> String {
    format!("/{}", prefix.trim_matches('/'))
}

/// Returns the storage prefix if a key is that of the namespace `kube-system`.
pub fn prefix_of_kube_system(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key).ok()?.strip_suffix(KUBE_SYSTEM_KEY).filter(|prefix| prefix.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("pods/default/web", "pods", Some("default"), "web")]
    #[case("namespaces/kube-system", "namespaces", None, "kube-system")]
    #[case("services/specs/default/web", "services/specs", Some("default"), "web")]
    #[case("example.com/databases/prod/main", "example.com/databases", Some("prod"), "main")]
    #[case("example.com/zones/eu", "example.com/zones", None, "eu")]
    #[case("clusterroles/system:node", "clusterroles", None, "system:node")]
    #[case("leases/kube-node-lease/n1", "leases", Some("kube-node-lease"), "n1")]
    fn object_key_has_its_parts(
        #[case] path: &str,
        #[case] resource: &str,
        #[case] namespace: Option<&str>,
        #[case] name: &str,
    ) {
        for prefix in KNOWN_PREFIXES.into_iter().chain(["/other/place"]) {
            let key = format!("{prefix}/{path}").into_bytes();
            let object = ObjectKey { resource, namespace, name };
            assert_eq!(KubernetesKey::parse_below(prefix, &key), Some(KubernetesKey::Object(object)));
            assert_eq!(object.to_key(prefix), key);
            assert_eq!(KubernetesKey::parse(&key).is_some(), prefix != "/other/place");
        }
    }

    #[rstest]
    #[case(b"compact_rev_key", Some(KubernetesKey::ServerData))]
    #[case(b"/registry/ranges/serviceips", Some(KubernetesKey::ServerData))]
    #[case(b"/registry/masterleases/10.0.0.1", Some(KubernetesKey::ServerData))]
    #[case(b"/registry/peerserverleases/x", Some(KubernetesKey::ServerData))]
    #[case(b"/bootstrap/0123456789ab", Some(KubernetesKey::BootstrapData))]
    #[case(b"/bootstrap/", None)]
    #[case(b"/bootstrap/theme", None)]
    #[case(b"/registry", None)]
    #[case(b"/registryx/pods/a/b", None)]
    #[case(b"/k/a", None)]
    #[case(b"/registry/", Some(KubernetesKey::Unknown))]
    #[case(b"/registry/pods", Some(KubernetesKey::Unknown))]
    #[case(b"/registry/pods/", Some(KubernetesKey::Unknown))]
    #[case(b"/registry/pods//a", Some(KubernetesKey::Unknown))]
    #[case(b"/registry/pods/a/", Some(KubernetesKey::Unknown))]
    #[case(b"/registry/pods/a/b/c", Some(KubernetesKey::Unknown))]
    #[case(b"/registry/services/specs", Some(KubernetesKey::Unknown))]
    #[case(b"/registry/example.com//x", Some(KubernetesKey::Unknown))]
    #[case(b"/registry/pods/default/\xff", Some(KubernetesKey::Unknown))]
    fn other_keys_are_not_objects(#[case] key: &[u8], #[case] expected: Option<KubernetesKey<'_>>) {
        assert_eq!(KubernetesKey::parse(key), expected);
    }

    #[test]
    fn resource_follows_from_the_kind() {
        let kinds = ["Pod", "IngressClass", "NetworkPolicy", "Node", "Endpoints", "EndpointSlice", "Ingress"];
        assert_eq!(
            kinds.map(resource_of_kind),
            ["pods", "ingressclasses", "networkpolicies", "minions", "services/endpoints", "endpointslices", "ingress"]
        );
        assert_eq!(["Ingress", "Endpoints", "Node"].map(plural_of_kind), ["ingresses", "endpoints", "nodes"]);
    }

    #[test]
    fn prefix_is_found_by_the_namespace_kube_system() {
        assert_eq!(prefix_of_kube_system(b"/a/b/namespaces/kube-system"), Some("/a/b"));
        assert_eq!(prefix_of_kube_system(b"/a/namespaces/default"), None);
        assert_eq!(prefix_of_kube_system(b"/a/pods/namespaces/kube-system/x"), None);
        assert_eq!(["registry/", "/a/b/", "/x"].map(normalize_prefix), ["/registry", "/a/b", "/x"]);
    }
}
