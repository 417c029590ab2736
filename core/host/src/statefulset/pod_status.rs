//! What the status of a pod says about its etcd. Everything here is pure.
//!
//! A pod is *held* while its container has the access image in place of etcd's. It keeps its name, its address and its
//! volumes.

use std::time::Duration;

use etcdsh_base::units::escape_text;
use itertools::Itertools;
use serde_json::Value as Json;

use super::EtcdPod;
use super::objects::{get_list, get_named, get_text, get_value};

/// The annotations of a held pod: etcd's image, and the ID of the image that takes its place.
pub(super) const HELD_IMAGE: &str = "etcdsh.io/held-image";
pub(super) const HOLDING_IMAGE_ID: &str = "etcdsh.io/holding-image-id";

impl EtcdPod {
    pub(crate) fn uid(&self) -> &str {
        get_text(&self.object, "/metadata/uid")
    }

    fn find_annotation(&self, name: &str) -> Option<&str> {
        get_value(&self.object, "/metadata/annotations").get(name)?.as_str()
    }

    /// Returns etcd's image if the pod is held. Someone may have set it back, and left the annotation.
    pub(crate) fn held_image(&self) -> Option<&str> {
        self.find_annotation(HELD_IMAGE).filter(|image| *image != get_text(&self.container, "/image"))
    }

    pub(super) fn container_status(&self) -> &Json {
        get_named(&self.object, "/status/containerStatuses", self.container_name())
    }

    pub(super) fn image_id(&self) -> &str {
        get_text(self.container_status(), "/imageID")
    }

    /// Returns true if the kubelet has carried out the hold. That no etcd runs right now would not show it in a crash
    /// loop.
    pub(crate) fn is_stopped(&self) -> bool {
        let has_access_image = self.find_annotation(HOLDING_IMAGE_ID) == Some(self.image_id());
        self.held_image().is_some() && (has_access_image || self.lacks_program())
    }

    /// CRI-O creates no container whose program is missing, so the status still has the image of the last one.
    fn lacks_program(&self) -> bool {
        let waiting = get_value(self.container_status(), "/state/waiting");
        get_text(waiting, "/reason") == "CreateContainerError"
            && ["executable file", "no such file"].iter().any(|words| get_text(waiting, "/message").contains(words))
            && self.etcd_program().is_some_and(|program| get_text(waiting, "/message").contains(program))
    }

    /// Returns the time that its kubelet gives etcd to stop.
    pub(crate) fn grace_period(&self) -> Duration {
        Duration::from_secs(get_value(&self.object, "/spec/terminationGracePeriodSeconds").as_u64().unwrap_or(0))
    }

    pub(super) fn is_unschedulable(&self) -> bool {
        get_text(self.find_condition("PodScheduled"), "/status") == "False"
    }

    /// Returns the ID of etcd's container, if that is running.
    pub(crate) fn container_id(&self) -> Option<&str> {
        let status = self.container_status();
        if status.pointer("/state/running").is_none() || self.is_stopped() {
            return None;
        }
        Some(get_text(status, "/containerID"))
    }

    /// Returns true if its newest container is an etcd that has started since the pod was read as `earlier`.
    pub(crate) fn has_started_since(&self, earlier: &EtcdPod) -> bool {
        if !self.has_log() || self.is_deleted() {
            return false;
        }
        if earlier.held_image().is_some() && !earlier.lacks_program() {
            return earlier.find_annotation(HOLDING_IMAGE_ID) != Some(self.image_id());
        }

        let restarts = |pod: &EtcdPod| get_value(pod.container_status(), "/restartCount").as_u64();
        self.uid() != earlier.uid() || restarts(self) > restarts(earlier) || !earlier.has_log()
    }

    fn find_condition(&self, kind: &str) -> &Json {
        get_list(&self.object, "/status/conditions")
            .iter()
            .find(|condition| get_text(condition, "/type") == kind)
            .unwrap_or(&Json::Null)
    }

    pub(crate) fn is_ready(&self) -> bool {
        get_text(self.find_condition("Ready"), "/status") == "True" && !self.is_deleted()
    }

    fn is_deleted(&self) -> bool {
        !get_text(&self.object, "/metadata/deletionTimestamp").is_empty()
    }

    pub(crate) fn is_backing_off(&self) -> bool {
        get_text(self.container_status(), "/state/waiting/reason") == "CrashLoopBackOff"
    }

    /// Returns true if it has ever had a container.
    pub(crate) fn has_log(&self) -> bool {
        !get_text(self.container_status(), "/containerID").is_empty()
    }

    pub(super) fn node_name(&self) -> &str {
        get_text(&self.object, "/spec/nodeName")
    }

    pub(crate) fn has_node(&self) -> bool {
        !self.node_name().is_empty()
    }

    /// Returns why neither its process nor its volume can be reached.
    pub(crate) fn unavailability(&self) -> Option<String> {
        let node = self.node_name();
        if self.is_deleted() {
            return Some(format!("is being deleted, and may still run on the node {node}"));
        }

        if node.is_empty() {
            let message = get_text(self.find_condition("PodScheduled"), "/message");
            let reason = message.split(" preemption:").next().unwrap_or_default().trim_end_matches(['.', ',']);
            let volumes = get_list(&self.object, "/spec/volumes").iter();
            let mut claims = volumes.filter_map(|volume| volume.pointer("/persistentVolumeClaim/claimName")?.as_str());
            return Some(format!("with the claim {} has no node: {}", claims.join(", "), escape_text(reason)));
        }

        // The controller of a silent node changes only this one condition.
        let is_status_outdated = !self.is_ready()
            && get_text(self.find_condition("ContainersReady"), "/status") == "True"
            && get_list(&self.object, "/spec/readinessGates").is_empty();
        is_status_outdated.then(|| format!("may still run on the node {node}, which has stopped reporting"))
    }

    pub(crate) fn pull_failure(&self) -> Option<String> {
        let waiting = get_value(self.container_status(), "/state/waiting");
        if !get_text(waiting, "/reason").contains("Image") {
            return None;
        }

        let image = get_text(&self.container, "/image");
        let message = get_text(waiting, "/message");
        Some(escape_text(&format!("cannot pull the image {image}: {message}")))
    }

    /// Returns true if its kubelet has refused it, as on a full node.
    pub(super) fn is_rejected_by_node(&self) -> bool {
        get_text(&self.object, "/status/phase") == "Failed" && self.container_status().is_null()
    }

    /// Returns why its container cannot start, or has ended.
    pub(super) fn failure(&self) -> Option<String> {
        if self.is_rejected_by_node() {
            return Some(format!(
                "was rejected by its node: {}",
                escape_text(get_text(&self.object, "/status/message"))
            ));
        }
        if let Some(failure) = self.pull_failure() {
            return Some(failure);
        }

        let status = self.container_status();
        let reason = get_text(status, "/state/waiting/reason");
        if reason.contains("Error") {
            let message = escape_text(get_text(status, "/state/waiting/message"));
            return Some(format!("cannot start its container ({reason}): {message}"));
        }
        self.describe_termination()
    }

    /// Describes how its last container has ended, if that still matters.
    fn describe_termination(&self) -> Option<String> {
        let status = self.container_status();
        let ended = match status.pointer("/state/terminated") {
            Some(ended) => ended,
            None if self.is_ready() => return None,
            None => status.pointer("/lastState/terminated")?,
        };

        let reason = get_text(ended, "/reason");
        let restarts = get_value(status, "/restartCount");
        if reason == "OOMKilled" {
            return Some(format!(
                "was killed for lack of memory (OOMKilled; restarts: {restarts}), so raise its memory limit"
            ));
        }
        if self.container_id().is_some() {
            return None;
        }
        if reason == "StartError" {
            return Some(format!("cannot start its container: {}", escape_text(get_text(ended, "/message"))));
        }

        let code = get_value(ended, "/exitCode");
        if *restarts == 0 {
            return Some(format!("has exited with code {code}"));
        }
        Some(format!("is in a crash loop (exit code {code}; restarts: {restarts})"))
    }

    /// Describes what keeps its etcd from running.
    pub fn describe_problem(&self) -> Option<String> {
        let problem = if let Some(why) = self.unavailability() {
            why
        } else if self.held_image().is_some() {
            "is held by etcdsh, so it runs no etcd".to_owned()
        } else if let Some(failure) = self.failure() {
            failure
        } else {
            let reason = self.container_status().pointer("/state/waiting/reason")?.as_str()?;
            format!("has not started etcd yet ({reason})")
        };
        Some(format!("the pod {} {problem}", self.name()))
    }
}
