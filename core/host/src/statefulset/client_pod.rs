//! What the pod of a client takes from a member, so that the same namespace admits it. Everything here is pure.

use serde_json::{Value as Json, json};

use super::EtcdPod;
use super::objects::get_value;

/// The user of etcdsh's image.
const IMAGE_USER: u64 = 65532;

impl EtcdPod {
    /// Returns the fields of a pod's spec that choose its nodes, its registry logins and its user, under restricted Pod
    /// Security. OpenShift admits only the IDs of the namespace, which the member has.
    pub fn build_client_spec(&self) -> Json {
        let spec = get_value(&self.object, "/spec");
        let find_id = |name: &str| {
            let pointer = format!("/securityContext/{name}");
            let id = self.container.pointer(&pointer).or(spec.pointer(&pointer))?.as_u64()?;
            (id != 0).then_some(id)
        };
        let user = find_id("runAsUser").unwrap_or(IMAGE_USER);
        let group = find_id("fsGroup").unwrap_or(user);

        json!({
            "nodeSelector": spec.get("nodeSelector"),
            "tolerations": spec.get("tolerations"),
            "imagePullSecrets": spec.get("imagePullSecrets"),
            "securityContext": {
                "runAsNonRoot": true,
                "runAsUser": user,
                "runAsGroup": group,
                "fsGroup": group,
                "fsGroupChangePolicy": "OnRootMismatch",
                "seLinuxOptions": spec.pointer("/securityContext/seLinuxOptions"),
                "seccompProfile": { "type": "RuntimeDefault" },
            },
        })
    }
}
