//! A lease that is about to be revoked, and the keys that go with it.

use crate::change::guard::{RefusalCode, StepRefusal, find_kubernetes_use};
use crate::change::lock::LOCK_KEY;
use crate::error::{ErrorInfo, SendState};
use crate::id::LeaseId;
use crate::units::escape_word;

/// The number of keys that a plan names.
const NAMED_KEYS: usize = 5;

/// A lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseView {
    /// Its ID.
    pub id: LeaseId,
    /// The keys that are attached to it; none if the lease does not exist.
    pub keys: Option<Vec<Vec<u8>>>,
}

impl LeaseView {
    /// Describes what a revocation deletes: the number of keys, and the first ones.
    pub(crate) fn describe_loss(&self) -> String {
        let keys = self.keys.as_deref().unwrap_or_default();
        if keys.is_empty() {
            return "no keys are attached to it".to_owned();
        }
        let named = keys.iter().take(NAMED_KEYS).map(|key| escape_word(&String::from_utf8_lossy(key)));
        let more = if keys.len() > NAMED_KEYS { ", …" } else { "" };
        let count = if keys.len() == 1 { "1 key is".to_owned() } else { format!("{} keys are", keys.len()) };
        format!("{count} deleted with it: {}{more}", named.collect::<Vec<_>>().join(", "))
    }

    /// Refuses to revoke a lease that a program certainly still needs.
    pub(crate) fn refuse_if_needed(&self) -> Option<StepRefusal> {
        let keys = self.keys.as_deref().unwrap_or_default();
        let (message, remedy) = if keys.iter().any(|key| key == LOCK_KEY.as_bytes()) {
            let message = "it keeps the lock of a change in progress, which then runs beside others";
            (
                message.to_owned(),
                "`change list` shows the change; the lock ends with it, or 30 s after its program died",
            )
        } else {
            let count = keys.iter().filter(|key| find_kubernetes_use(key).is_some()).count();
            if count == 0 {
                return None;
            }
            let message = format!("a Kubernetes API server uses it: {count} of its keys are those of Kubernetes");
            (message, "delete the objects with kubectl; the API server renews or drops its leases by itself")
        };
        Some(StepRefusal { code: RefusalCode::LeaseInUse, message, remedy: remedy.to_owned() })
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("there is no lease {0}; it may have expired")]
#[info(code = "lease_not_found", argument = "lease", sent = SendState::Never)]
#[help("`lease list` shows the leases and their IDs")]
pub(crate) struct LeaseNotFound(pub(crate) LeaseId);

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(keys: &[&str]) -> LeaseView {
        LeaseView { id: LeaseId(7), keys: Some(keys.iter().map(|key| key.as_bytes().to_vec()).collect()) }
    }

    #[test]
    fn plan_names_the_first_keys() {
        assert_eq!(lease(&[]).describe_loss(), "no keys are attached to it");
        assert_eq!(lease(&["/a"]).describe_loss(), "1 key is deleted with it: /a");
        let many = lease(&["a", "b\n", "c", "d", "e", "f"]).describe_loss();
        assert_eq!(many, "6 keys are deleted with it: a, b\\n, c, d, e, …");
    }

    #[test]
    fn needed_leases_are_refused() {
        let code = |keys: &[&str]| lease(keys).refuse_if_needed().map(|refusal| refusal.code);
        assert_eq!(code(&["/app/lock"]), None);
        assert_eq!(code(&["/app/lock", "etcdsh/change"]), Some(RefusalCode::LeaseInUse));
        for key in ["/registry/masterleases/10.0.0.1", "/kubernetes.io/events/a/b"] {
            assert_eq!(code(&[key]), Some(RefusalCode::LeaseInUse), "{key}");
        }
    }
}
