//! Recognizes the keys of Kubernetes by their names.

use crate::kube::storage_key::{
    BOOTSTRAP_PREFIX, COMPACTION_KEY, KNOWN_PREFIXES, SERVER_RESOURCES, prefix_of_kube_system,
};

/// The use of a key by Kubernetes. Of two that apply, the later one counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum KubernetesUse {
    /// An object of the API server.
    Object,
    /// An object that the API server has encrypted.
    Encrypted,
    /// Data that only Kubernetes itself may change, such as allocated addresses and ports.
    Internal,
}

/// Returns the use of a key, or of all keys with this beginning, by Kubernetes.
pub(crate) fn find_kubernetes_use(key: &[u8]) -> Option<KubernetesUse> {
    let is_bootstrap = key.starts_with(BOOTSTRAP_PREFIX) || BOOTSTRAP_PREFIX.strip_suffix(b"/") == Some(key);
    if key == COMPACTION_KEY || is_bootstrap {
        return Some(KubernetesUse::Internal);
    }
    let known = KNOWN_PREFIXES.iter().find_map(|prefix| find_use_below(prefix.as_bytes(), key));
    known.or_else(|| prefix_of_kube_system(key).map(|_| KubernetesUse::Object))
}

/// Returns the use of a key below a storage prefix, or none for any other key.
pub(crate) fn find_use_below(prefix: &[u8], key: &[u8]) -> Option<KubernetesUse> {
    let rest = key.strip_prefix(prefix)?.strip_prefix(b"/")?;
    let part = rest.split(|byte| *byte == b'/').next().unwrap_or_default();
    let is_internal = SERVER_RESOURCES.iter().any(|resource| resource.as_bytes() == part);
    Some(if is_internal { KubernetesUse::Internal } else { KubernetesUse::Object })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("/registry/pods/default/web", Some(KubernetesUse::Object))]
    #[case("/registry/apps.example.org/widgets/a", Some(KubernetesUse::Object))]
    #[case("/kubernetes.io/secrets/default/a", Some(KubernetesUse::Object))]
    #[case("/registry/ranges/serviceips", Some(KubernetesUse::Internal))]
    #[case("/registry/masterleases/10.0.0.1", Some(KubernetesUse::Internal))]
    #[case("/registry/peerserverleases/a", Some(KubernetesUse::Internal))]
    #[case("compact_rev_key", Some(KubernetesUse::Internal))]
    #[case("/bootstrap/abc", Some(KubernetesUse::Internal))]
    #[case("/tenant-1/namespaces/kube-system", Some(KubernetesUse::Object))]
    #[case("/registry-mirror/a", None)]
    #[case("/app/registry/a", None)]
    fn keys_of_kubernetes_are_recognized(#[case] key: &str, #[case] expected: Option<KubernetesUse>) {
        assert_eq!(find_kubernetes_use(key.as_bytes()), expected);
    }
}
