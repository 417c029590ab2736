//! Refusals of changes to keys.

use super::kubernetes_key::KubernetesUse;
use super::{RefusalCode, StepRefusal, refusal};
use crate::change::key_selection::{KeySelection, ObservedKeys};
use crate::error::{ErrorInfo, Result, SendState};
use crate::kube::kind_names::name_of_resource;
use crate::kube::storage_key::{KubernetesKey, ObjectKey};
use crate::units::quote_argument;

/// The number of keys that are deleted without being announced by their number.
const MAX_UNANNOUNCED: i64 = 10;

/// The way to change objects of Kubernetes.
const API_SERVER_HELP: &str = "change it through the Kubernetes API server, with kubectl apply or kubectl delete. The API server validates \
                               objects and answers from a cache, which a write in etcd can make wrong";

/// Returns how to change an object through the API server or, with the arguments that select an older state, how to create it again.
fn suggest_api_server(keys: &KeySelection, old_state: Option<&str>) -> String {
    let Some(old_state) = old_state else { return API_SERVER_HELP.to_owned() };
    let object = match keys {
        KeySelection::Key(key) => KubernetesKey::parse(&key.0),
        _ => None,
    };
    let object = match object {
        Some(KubernetesKey::Object(ObjectKey { resource, namespace, name })) => {
            let namespace = namespace.map(|namespace| format!(" --namespace {}", quote_argument(namespace)));
            format!("{} {}{}", name_of_resource(resource), quote_argument(name), namespace.unwrap_or_default())
        }
        _ => "KIND NAME --namespace NAMESPACE".to_owned(),
    };
    format!(
        "create it again through the Kubernetes API server: `kube get {object} --manifest {old_state}` shows it as JSON for \
         `kubectl create -f -`"
    )
}

/// Returns what can be done with an encrypted object, or with its older state. No manifest can be made of it.
pub(crate) fn suggest_for_encrypted(keys: &KeySelection, old_state: Option<&str>) -> String {
    let key = keys.to_arguments();
    match old_state.map(|state| state.replacen("--db", "--snapshot", 1)) {
        Some(state) => format!(
            "if it was deleted and the API servers still have its encryption key, put it back as it was: \
             `undelete {key} {state} --allow kubernetes_key`"
        ),
        None => format!(
            "use kubectl. If its encryption key is lost, kubectl cannot delete it either: `delete {key} --allow kubernetes_key`"
        ),
    }
}

/// Refuses to change an object of Kubernetes, or to restore it from an older state, which `kube get` finds with these arguments. The refusal
/// can be overridden for one key at a time.
///
/// # Errors
/// There are several keys, or only Kubernetes itself may change the key. Nothing overrides that.
pub(crate) fn refuse_kubernetes_key(
    keys: &KeySelection,
    observed: &ObservedKeys,
    old_state: Option<String>,
) -> Result<Option<StepRefusal>> {
    match (keys, observed.kubernetes) {
        (_, None) => Ok(None),
        (KeySelection::Key(_), Some(KubernetesUse::Object)) => {
            let message = format!("{} is an object of Kubernetes", keys.label());
            let remedy = suggest_api_server(keys, old_state.as_deref());
            Ok(Some(refusal(RefusalCode::KubernetesKey, message, remedy)))
        }
        (KeySelection::Key(_), Some(KubernetesUse::Encrypted)) => {
            let message = format!("{} is an encrypted object of Kubernetes", keys.label());
            let remedy = suggest_for_encrypted(keys, old_state.as_deref());
            Ok(Some(refusal(RefusalCode::KubernetesKey, message, remedy)))
        }
        (_, Some(kind)) => Err(KubernetesKeysRefused { keys: keys.clone(), kind, old_state }.into()),
    }
}

/// Refuses to restore an object of Kubernetes, which its value shows: the keys of an API server can have any prefix.
///
/// # Errors
/// There are several keys, or the refusal is not overridden.
pub(crate) fn refuse_kubernetes_value(keys: &KeySelection, old_state: String, allowed: &[RefusalCode]) -> Result<()> {
    match keys {
        KeySelection::Key(_) if allowed.contains(&RefusalCode::KubernetesKey) => Ok(()),
        _ => {
            let (kind, old_state) = (KubernetesUse::Object, Some(old_state));
            Err(KubernetesKeysRefused { keys: keys.clone(), kind, old_state }.into())
        }
    }
}

/// Refuses to delete more than a few keys, unless their number was announced.
pub(crate) fn refuse_unexpected_count(observed: &ObservedKeys, expected: Option<i64>) -> Option<StepRefusal> {
    let count = observed.count;
    let (message, remedy) = match expected {
        Some(expected) if expected == count => return None,
        None if count <= MAX_UNANNOUNCED => return None,
        Some(expected) => (
            format!("it would delete {}; {expected} were expected", observed.describe()),
            format!("check the keys; if all of them may go, pass `--expect {count}`"),
        ),
        None => (
            format!("it would delete {}", observed.describe()),
            format!("if all of them may go, pass `--expect {count}`"),
        ),
    };
    Some(refusal(RefusalCode::UnexpectedCount, message, remedy))
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{} {}", keys.label(), self.problem())]
#[info(code = RefusalCode::KubernetesKey.word(), sent = SendState::Never)]
#[help(if let KeySelection::List(_) = keys, "take them off the list, and {}", suggest_api_server(keys, old_state.as_deref()))]
#[help(if let KeySelection::Prefix(_) = keys, "use a longer prefix without them, or {}", suggest_api_server(keys, old_state.as_deref()))]
#[help(if let KubernetesUse::Internal = kind, "Kubernetes writes this key itself; restart its API server if the key seems wrong")]
#[help(suggest_api_server(keys, old_state.as_deref()))]
struct KubernetesKeysRefused {
    keys: KeySelection,
    kind: KubernetesUse,
    old_state: Option<String>,
}

impl KubernetesKeysRefused {
    fn problem(&self) -> &'static str {
        match (&self.keys, self.kind) {
            (KeySelection::Key(_), KubernetesUse::Internal) => "belongs to Kubernetes, and nothing else may change it",
            (KeySelection::Key(_), _) => "is an object of Kubernetes",
            _ => "has keys of Kubernetes",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Error;
    use crate::id::Revision;
    use crate::tests::summarize_errors;
    use crate::units::KeyBytes;

    fn observe(count: i64, kubernetes: Option<KubernetesUse>) -> ObservedKeys {
        let first = (1..=count.min(3)).map(|number| KeyBytes(format!("/app/{number}").into_bytes())).collect();
        ObservedKeys { revision: Revision(9), count, first, mod_revision: None, kubernetes }
    }

    #[test]
    fn many_keys_have_to_be_announced() {
        let refused = |count, expected| refuse_unexpected_count(&observe(count, None), expected).map(|r| r.remedy);
        assert_eq!([refused(10, None), refused(11, Some(11)), refused(0, None)], [None, None, None]);
        assert!(refused(11, None).unwrap().contains("`--expect 11`"));
        assert!(refused(2, Some(3)).unwrap().contains("`--expect 2`"));
    }

    #[test]
    fn override_is_for_one_object_only() {
        let key = KeySelection::Key(KeyBytes(b"/registry/pods/a/b".to_vec()));
        let prefix = KeySelection::Prefix(KeyBytes(b"/registry/pods/".to_vec()));
        let refuse = |keys: &KeySelection, kind| refuse_kubernetes_key(keys, &observe(1, kind), None);
        assert!(refuse(&key, None).unwrap().is_none());
        let code = refuse(&key, Some(KubernetesUse::Object)).unwrap().map(|refusal| refusal.code);
        assert_eq!(code, Some(RefusalCode::KubernetesKey));
        let errors: [Error; 3] = [
            refuse(&prefix, Some(KubernetesUse::Object)).unwrap_err(),
            refuse(&key, Some(KubernetesUse::Internal)).unwrap_err(),
            refuse_kubernetes_value(&key, "--revision 7".to_owned(), &[]).unwrap_err(),
        ];
        insta::assert_snapshot!(summarize_errors(errors), @"
        kubernetes_key: /registry/pods/*
          help:
        kubernetes_key: /registry/pods/a/b
          help:
        kubernetes_key: /registry/pods/a/b
          help: `kube get Pod b --namespace a --manifest --revision 7` `kubectl create -f -`
        ");
    }
}
