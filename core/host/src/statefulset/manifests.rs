//! The pods and the patches that etcdsh sends to Kubernetes. Everything here is pure.

use serde_json::{Value as Json, json};

use super::objects::{get_list, get_named, get_text, get_value};
use super::pod_status::{HELD_IMAGE, HOLDING_IMAGE_ID};
use super::quantity::parse_quantity;
use super::{EtcdPod, bitnami};

/// The label of etcdsh's own pods. Its value is the name of the StatefulSet.
pub(super) const ACCESS_LABEL: &str = "etcdsh.io/access-for";
/// The seconds after which a pod that a killed run has left gives up its volume.
const LIFETIME: u32 = 24 * 3600;

/// The container of a pod that runs beside a member.
pub(super) struct SideContainer<'c> {
    pub(super) image: &'c str,
    pub(super) command: Vec<&'c str>,
    pub(super) directory: &'c str,
    pub(super) resources: Json,
    pub(super) mounts_claims: bool,
}

impl<'c> SideContainer<'c> {
    pub(super) fn for_access(image: &'c str, member: &EtcdPod) -> Self {
        // A quota may demand all four.
        let limits = json!({ "cpu": member.cap_limit("cpu", "1"), "memory": member.cap_limit("memory", "256Mi") });
        let resources = json!({ "requests": member.build_side_requests(), "limits": limits });
        SideContainer {
            image,
            command: vec!["sh", "-c", "trap exit TERM; sleep infinity & wait"],
            directory: "/",
            resources,
            mounts_claims: true,
        }
    }
}

impl EtcdPod {
    /// Builds a pod with the node, the claims and the user of this one. With its labels, it would get the traffic of
    /// its Services.
    pub(super) fn build_side_pod(&self, set: &str, name: &str, container: &SideContainer<'_>) -> Json {
        let spec = get_value(&self.object, "/spec");
        let is_claim = |volume: &&Json| container.mounts_claims && volume.get("persistentVolumeClaim").is_some();
        let volumes: Vec<_> = get_list(spec, "/volumes").iter().filter(is_claim).collect();
        let mounts: Vec<_> = get_list(&self.container, "/volumeMounts")
            .iter()
            .filter(|mount| is_claim(&get_named(spec, "/volumes", get_text(mount, "/name"))))
            .collect();

        let mut security = get_value(spec, "/securityContext").as_object().cloned().unwrap_or_default();
        // The user may come from etcd's image.
        security.entry("runAsUser").or_insert(json!(self.user_id()));

        json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {
                "name": name,
                "labels": { ACCESS_LABEL: set, "sidecar.istio.io/inject": "false" },
                "annotations": { "linkerd.io/inject": "disabled" },
            },
            "spec": {
                "nodeName": spec.get("nodeName"),
                "tolerations": spec.get("tolerations"),
                "imagePullSecrets": spec.get("imagePullSecrets"),
                "serviceAccountName": spec.get("serviceAccountName"),
                "automountServiceAccountToken": false,
                "enableServiceLinks": false,
                "restartPolicy": "Never",
                "activeDeadlineSeconds": LIFETIME,
                "securityContext": security,
                "volumes": volumes,
                "containers": [{
                    "name": "etcdsh",
                    "image": container.image,
                    "imagePullPolicy": self.container.get("imagePullPolicy"),
                    "command": container.command,
                    "workingDir": container.directory,
                    "resources": container.resources,
                    "securityContext": self.container.get("securityContext"),
                    "volumeMounts": mounts,
                }],
            },
        })
    }

    /// Returns the requests of a pod beside this one, which are at most its own.
    pub(super) fn build_side_requests(&self) -> Json {
        let cap_request = |resource, wanted| {
            match self.find_resource("requests", resource).or(self.find_resource("limits", resource)) {
                Some(own) => choose_smaller(own, wanted),
                // An omitted request would be as large as the limit.
                None => json!("0"),
            }
        };
        json!({ "cpu": cap_request("cpu", "10m"), "memory": cap_request("memory", "32Mi") })
    }

    fn cap_limit(&self, resource: &str, wanted: &str) -> Json {
        self.find_resource("limits", resource).map_or_else(|| json!(wanted), |own| choose_smaller(own, wanted))
    }

    fn find_resource(&self, kind: &str, resource: &str) -> Option<&Json> {
        self.container.get("resources")?.get(kind)?.get(resource)
    }

    /// Returns the user that etcd runs as, if the status or the kind of image shows it.
    fn user_id(&self) -> Option<u64> {
        // The status of a held pod has the user of the access image.
        if self.held_image().is_none()
            && let Some(user) = get_value(self.container_status(), "/user/linux/uid").as_u64()
        {
            return Some(user);
        }
        self.is_bitnami().then_some(bitnami::USER_ID)
    }

    /// Builds the patch that holds the pod, and records etcd's image in the same write.
    pub(crate) fn build_hold(&self, image: &str, image_id: &str) -> Json {
        self.build_patch(image, &json!({ HELD_IMAGE: self.etcd_image(), HOLDING_IMAGE_ID: image_id }))
    }

    pub(crate) fn build_release(&self) -> Json {
        self.build_patch(self.etcd_image(), &json!({ HELD_IMAGE: null, HOLDING_IMAGE_ID: null }))
    }

    /// With the UID, the patch fails on a later pod of the same name.
    fn build_patch(&self, image: &str, annotations: &Json) -> Json {
        json!({
            "metadata": { "uid": self.uid(), "annotations": annotations },
            "spec": { "containers": [{ "name": self.container_name(), "image": image }] },
        })
    }
}

fn choose_smaller(own: &Json, wanted: &str) -> Json {
    std::cmp::min_by_key(own.clone(), json!(wanted), parse_quantity)
}
