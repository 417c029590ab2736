//! The StatefulSets and pods that etcdsh does not stop, because something would undo its work or lose data. Everything here is pure.

use etcdsh_base::error::{ErrorInfo, SendState};
use etcdsh_base::units::escape_word;
use etcdsh_client::profile::MemberPod;

use super::objects::{get_list, get_text, get_value};
use super::{EtcdPod, SetObjects};
use crate::settings::file_name;

const PAUSE_PATCH: &str = r#"{"spec":{"updateStrategy":{"type":"OnDelete","rollingUpdate":null}}}"#;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, ErrorInfo)]
#[info(code = "host_unsupported", sent = SendState::Never)]
pub enum SetObstacle {
    #[error("the StatefulSet {set} is owned by {owner}, whose operator would undo the change")]
    #[help("use the procedures of that operator; checks, backups and defragmentation work as usual")]
    Owned { set: String, owner: String },
    #[error("the StatefulSet {set} has {replicas} replicas, but the profile has {members} members")]
    #[help("scale it back, or repeat `profile init --statefulset NAMESPACE/NAME --force`")]
    Scaled { set: String, replicas: usize, members: usize },
    #[error("the pod {pod} is missing, so its volume cannot be reached")]
    #[help(
        if *is_waiting,
        "with OrderedReady, it is created only when the pods before it are ready, which may take a quorum. Save the manifest of the \
         StatefulSet, run `{kubectl} delete statefulset {set} --cascade=orphan`, and apply it again with podManagementPolicy: Parallel"
    )]
    #[help("`{kubectl} describe statefulset {set}` shows why it is not created")]
    PodMissing { pod: String, set: String, is_waiting: bool, kubectl: String },
    #[error("the rollout of the StatefulSet {set} is unfinished, so Kubernetes may restart {pod} at any time")]
    #[help(
        "wait for the rollout; if it is stuck, pause it with `{kubectl} patch statefulset {set} -p '{PAUSE_PATCH}'`, and set \
         RollingUpdate again after the repair"
    )]
    Rollout { set: String, pod: String, kubectl: String },
    #[error("the data directory of {pod} is unknown")]
    #[help("set `data_dir` under `hosts` in the profile to its path in the container")]
    DirUnknown { pod: String },
    #[error("{pod} keeps {path} {place}, and on no persistent volume claim, so its data may end with the pod")]
    #[help(
        "save a backup, and install etcd with volumeClaimTemplates; in Bitnami's chart, that is persistence.enabled=true"
    )]
    NoClaim { pod: String, path: String, place: &'static str },
    #[error("the claims of the StatefulSet {set} are ReadWriteOncePod, so no second pod can reach the data")]
    #[help("use claims with the access mode ReadWriteOnce")]
    SinglePodClaim { set: String },
    #[error("{pod} starts etcd with a script that may change its data or its membership")]
    #[help("let the container run etcd itself, or an inline script without etcdctl, rm and mv")]
    StartScript { pod: String },
    #[error("{pod} has a preStop hook, which would run when it is stopped, and may change the membership")]
    #[help("remove lifecycle.preStop from the StatefulSet")]
    UnknownHook { pod: String },
    #[error("the preStop hook of {pod} would remove its member from the cluster")]
    #[help(
        "save a backup, and set the Helm values removeMemberOnContainerTermination=false and updateStrategy.type=OnDelete. Then \
         delete one old pod at a time, which runs the hook once more, and run `cluster recover --rejoin MEMBER` after each"
    )]
    RemovalHook { pod: String },
    #[error("{pod} deletes its data and restores the chart's last snapshot if it starts while another member is down")]
    #[help("set the Helm value disasterRecovery.enabled=false")]
    DisasterRecovery { pod: String },
}

impl SetObjects {
    /// Checks what every change on the pods needs.
    ///
    /// # Errors
    /// The first obstacle.
    pub fn check_set(&self, members: &[&MemberPod]) -> Result<(), SetObstacle> {
        let set = self.name().to_owned();
        if let Some(owner) = get_list(&self.set, "/metadata/ownerReferences").first() {
            let owner = format!("the {} {}", get_text(owner, "/kind"), get_text(owner, "/name"));
            return Err(SetObstacle::Owned { set, owner: escape_word(&owner) });
        }
        let replicas = self.list_pod_names().len();
        if replicas != members.len() {
            return Err(SetObstacle::Scaled { set, replicas, members: members.len() });
        }
        for member in members {
            let pod = self.require_pod(&member.pod)?;
            pod.check_volumes(member)?;
            if self.is_outdated(pod) && get_text(&self.set, "/spec/updateStrategy/type") != "OnDelete" {
                return Err(SetObstacle::Rollout { set, kubectl: self.kubectl.clone(), pod: member.pod.clone() });
            }
        }
        Ok(())
    }

    pub(crate) fn require_pod(&self, name: &str) -> Result<&EtcdPod, SetObstacle> {
        let missing = || SetObstacle::PodMissing {
            pod: name.to_owned(),
            set: self.name().to_owned(),
            is_waiting: self.find_awaited_pod(name).is_some(),
            kubectl: self.kubectl.clone(),
        };
        self.find_pod(name).ok_or_else(missing)
    }

    /// Checks that a pod can be held, and get other data. Its command then runs in the access image.
    pub(crate) fn check_can_hold(&self, pod: &EtcdPod) -> Result<(), SetObstacle> {
        let mut modes =
            get_list(&self.set, "/spec/volumeClaimTemplates").iter().flat_map(|it| get_list(it, "/spec/accessModes"));
        if modes.any(|mode| mode == "ReadWriteOncePod") {
            return Err(SetObstacle::SinglePodClaim { set: self.name().to_owned() });
        }
        let mut programs =
            pod.list_words().into_iter().flat_map(|word| word.split(['(', '`', ';', '&', '|'])).map(file_name);
        let is_hidden = !get_list(&pod.container, "/command").is_empty() && pod.find_program().is_none();
        if is_hidden || programs.any(|name| ["etcdctl", "etcdutl", "rm", "mv"].contains(&name)) {
            return Err(SetObstacle::StartScript { pod: pod.name().to_owned() });
        }
        Ok(())
    }
}

impl EtcdPod {
    pub(crate) fn check_volumes(&self, member: &MemberPod) -> Result<(), SetObstacle> {
        let pod = member.pod.clone();
        let Some(data) = &member.data_dir else { return Err(SetObstacle::DirUnknown { pod }) };
        let archives = self.is_bitnami().then(|| crate::machine::split_path(data).0);
        for path in [Some(data.as_str()), member.wal_dir.as_deref(), archives].into_iter().flatten() {
            let place = match self.find_mount(path) {
                Some((_, volume)) if volume.get("persistentVolumeClaim").is_some() => continue,
                Some((_, volume)) if volume.get("emptyDir").is_some() => "on an emptyDir",
                Some(_) => "on a volume of its node",
                None => "in its container",
            };
            return Err(SetObstacle::NoClaim { pod, path: path.to_owned(), place });
        }
        Ok(())
    }

    /// Checks that nothing else happens when it stops and starts. A member that has left the cluster cannot be removed again.
    ///
    /// # Errors
    /// The first obstacle.
    pub fn check_can_restart(&self, may_be_member: bool) -> Result<(), SetObstacle> {
        let pod = self.name().to_owned();
        let hook = get_value(&self.container, "/lifecycle/preStop");
        if self.is_on("disaster-recovery") {
            Err(SetObstacle::DisasterRecovery { pod })
        } else if hook.is_null() || hook.get("sleep").is_some() {
            Ok(())
        } else if !self.has_bitnami_hook() {
            Err(SetObstacle::UnknownHook { pod })
        } else if may_be_member && !self.is_hook_disabled() {
            Err(SetObstacle::RemovalHook { pod })
        } else {
            Ok(())
        }
    }
}
