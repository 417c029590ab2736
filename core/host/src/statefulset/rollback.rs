//! The way out of a rollout whose new pod cannot be started. Everything here is pure.

use super::objects::get_text;
use super::{EtcdPod, SetObjects};

impl SetObjects {
    /// Returns the remedy for a pod whose template has kept it from ever having a container. Once a newer etcd has run
    /// on the data, a rollback could be a downgrade.
    pub(super) fn suggest_rollback(&self, pod: &EtcdPod) -> Option<String> {
        if pod.has_log() || pod.held_image().is_some() || pod.failure().is_none() {
            return None;
        }

        // The controller may wait for this pod to be ready before it replaces it.
        let delete = format!("`{} delete pod {}`", self.kubectl, pod.name());
        if self.is_outdated(pod) {
            return Some(format!("run {delete}, so that the pod gets the current template"));
        }
        if !self.is_rolling_out() {
            return None;
        }

        Some(format!(
            "undo the rollout with `{} rollout undo statefulset/{}`, or with the tool that began it, such as Helm. If \
             the pod stays, run {delete}",
            self.kubectl,
            self.name()
        ))
    }

    fn is_rolling_out(&self) -> bool {
        // With this strategy, the status may never record the end of a rollout.
        if get_text(&self.set, "/spec/updateStrategy/type") == "OnDelete" {
            return self.pods.iter().any(|pod| self.is_outdated(pod));
        }
        get_text(&self.set, "/status/currentRevision") != get_text(&self.set, "/status/updateRevision")
    }
}
