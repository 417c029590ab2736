//! The StatefulSets and pods that etcdsh does not stop, because something would undo its work or lose data. Everything
//! here is pure.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::{ErrorInfo, SendState};
use etcdsh_base::units::escape_word;
use etcdsh_client::profile::{MemberPod, Profile};

use super::access_failure::suggest_admission;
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
    #[error("the StatefulSet {set} has {replicas} replicas, but had {members} when the command began")]
    #[help("run the command again when the scaling has finished")]
    Scaled { set: String, replicas: usize, members: usize },
    #[error("{replicas}, so {member} has no pod")]
    #[help(remedy.clone())]
    ScaledAway { replicas: String, member: String, remedy: String },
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
        "wait for the rollout; if it is stuck, run `{kubectl} rollout undo statefulset/{set}`, or pause it with \
         `{kubectl} patch statefulset {set} -p '{PAUSE_PATCH}'`, and set \
         RollingUpdate again after the repair"
    )]
    Rollout { set: String, pod: String, kubectl: String },
    #[error("the data directory of {pod} is unknown")]
    #[help("set `data_dir` under `hosts` in the profile to its path in the container")]
    DirUnknown { pod: String },
    #[error("each pod keeps {path} {place}, and on no persistent volume claim, so its data may end with the pod")]
    #[help(
        "run `snapshot save etcd.db --allow-plaintext`, install etcd again with volumeClaimTemplates (in Bitnami's \
         chart, persistence.enabled=true), and run `restore cluster etcd.db`"
    )]
    NoClaim { path: String, place: &'static str },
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
    #[error(
        "the node of {pod} uses SELinux, and the pod has no fixed level, so an access pod could lock etcd out of its volume"
    )]
    #[info(code = "selinux_relabel")]
    #[help(
        "set securityContext.seLinuxOptions.level in the StatefulSet, such as s0:c100,c200, and delete that pod. If the volumes \
         are not relabelled, pass `--allow selinux_relabel`"
    )]
    RandomLevel { pod: String },
    #[error("{pod} has a `command` and runs under CRI-O, which may never confirm that etcdsh has stopped it")]
    #[info(code = "runtime_untested")]
    #[help(
        "to try it, pass `--allow runtime_untested`: without a confirmation, etcd is started again on its unchanged data"
    )]
    UntestedRuntime { pod: String },
    #[error("the Kubernetes user may not {requests} in the namespace {namespace}")]
    #[info(code = "kubectl_failed")]
    #[help("ask for the role edit in that namespace")]
    NotPermitted { requests: String, namespace: String },
    #[error("Kubernetes does not accept the access image in {pod}, by which etcdsh stops its member: {why}")]
    #[info(code = "kubectl_failed")]
    #[help("have that policy changed, or set `access_image` under `hosts` in the profile to an image that it permits")]
    HoldRejected { pod: String, why: String },
    #[error("Kubernetes does not accept the access pod for {pod}: {why}")]
    #[info(code = "access_failed")]
    #[help(suggest_admission())]
    PodRejected { pod: String, why: String },
    #[error("the ResourceQuota {quota} has no room for {pods} ({shortage})")]
    #[info(code = "access_failed")]
    #[help("have the quota raised. To ask for less CPU or memory, set `access_patch` under `hosts` in the profile")]
    QuotaFull { quota: String, pods: String, shortage: String },
    #[error("with the labels of `access_patch`, the {owner} would select the access pods, which run no etcd")]
    #[info(code = "access_failed")]
    #[help("remove one of these labels from the patch, or give it another value: {labels}")]
    SelectedLabels { owner: String, labels: String },
    #[error("the driver of the StorageClass {class} lets a second pod mount a volume only if that is shared")]
    #[info(code = "access_failed")]
    #[help("make sure that the volumes were created with the parameter shared: \"yes\"")]
    SingleMount { class: String },
}

impl SetObstacle {
    pub(crate) fn is_overridden(&self, ctx: &CallerContext<'_>) -> bool {
        ctx.hosts.overrides.contains(self.code())
    }
}

/// Checks that the StatefulSet of a profile is not scaled to zero, where no member could tell the others.
///
/// # Errors
/// It is.
pub fn check_has_replicas(profile: &Profile) -> Result<(), SetObstacle> {
    let Some(layout) = profile.layout().filter(|layout| layout.replicas == 0) else { return Ok(()) };

    Err(SetObstacle::ScaledAway {
        replicas: layout.describe_replicas(),
        member: "etcd".to_owned(),
        remedy: layout.suggest_scaling_back(),
    })
}

/// Returns true if the SELinux context of a process has categories, as in `system_u:system_r:container_t:s0:c1,c2`.
pub(super) fn has_categories(context: &str) -> bool {
    context.splitn(4, ':').nth(3).is_some_and(|level| level.starts_with("s0:c"))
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

        let replicas = self.pod_names().len();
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

    /// Says what to do about a broken member, if [`Self::check_set`] will always refuse its repair.
    pub(super) fn suggest_other_repair(&self, members: &[&MemberPod]) -> Option<String> {
        match self.check_set(members) {
            Err(obstacle @ (SetObstacle::Owned { .. } | SetObstacle::NoClaim { .. })) => {
                Some(format!("{}. etcdsh cannot repair a member, because {obstacle}", obstacle.help()?))
            }
            _ => None,
        }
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
        self.check_access_modes()?;
        pod.check_start_script()
    }

    pub(super) fn check_access_modes(&self) -> Result<(), SetObstacle> {
        let mut modes = get_list(&self.set, "/spec/volumeClaimTemplates")
            .iter()
            .flat_map(|template| get_list(template, "/spec/accessModes"));
        if modes.any(|mode| mode == "ReadWriteOncePod") {
            return Err(SetObstacle::SinglePodClaim { set: self.name().to_owned() });
        }
        Ok(())
    }
}

impl EtcdPod {
    pub(super) fn check_start_script(&self) -> Result<(), SetObstacle> {
        let mut programs =
            self.command_words().into_iter().flat_map(|word| word.split(['(', '`', ';', '&', '|'])).map(file_name);
        let is_hidden = !get_list(&self.container, "/command").is_empty() && self.etcd_program().is_none();
        if is_hidden || programs.any(|name| ["etcdctl", "etcdutl", "rm", "mv"].contains(&name)) {
            return Err(SetObstacle::StartScript { pod: self.name().to_owned() });
        }
        Ok(())
    }

    /// Returns true if an access pod would get the same SELinux level as etcd.
    pub(super) fn has_selinux_level(&self) -> bool {
        let options = "/securityContext/seLinuxOptions";
        let own =
            self.container.pointer(options).unwrap_or_else(|| get_value(get_value(&self.object, "/spec"), options));
        !get_text(own, "/level").is_empty()
    }

    /// Checks that its runtime reports a held container. That keeps its command, of which the access image has only a
    /// shell.
    pub(crate) fn check_runtime(&self) -> Result<(), SetObstacle> {
        let is_crio = get_text(self.container_status(), "/containerID").starts_with("cri-o://");
        let program = file_name(get_text(&self.container, "/command/0"));
        if is_crio && !["", "sh", "bash"].contains(&program) && !self.is_stopped() {
            return Err(SetObstacle::UntestedRuntime { pod: self.name().to_owned() });
        }
        Ok(())
    }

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
            return Err(SetObstacle::NoClaim { path: path.to_owned(), place });
        }
        Ok(())
    }

    /// Checks that nothing else happens when it stops and starts. `is_removable` is true if its member should stay, and
    /// a quorum could remove it.
    ///
    /// # Errors
    /// The first obstacle.
    pub fn check_can_restart(&self, is_removable: bool) -> Result<(), SetObstacle> {
        let pod = self.name().to_owned();
        let hook = get_value(&self.container, "/lifecycle/preStop");

        if self.is_on("disaster-recovery") {
            Err(SetObstacle::DisasterRecovery { pod })
        } else if hook.is_null() || hook.get("sleep").is_some() {
            Ok(())
        } else if !self.has_bitnami_hook() {
            Err(SetObstacle::UnknownHook { pod })
        } else if is_removable && !self.is_hook_disabled() {
            Err(SetObstacle::RemovalHook { pod })
        } else {
            Ok(())
        }
    }
}
