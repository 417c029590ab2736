//! Finds out whether a repair would work, without creating or changing an object. `profile init` and `doctor` check all
//! pods, as for a restore. A dry run makes the same checks for the pods of its plan.

use std::mem::discriminant;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_base::units::escape_word;
use etcdsh_client::kubectl::KubectlError;
use etcdsh_client::profile::Profile;
use futures_util::future::{join, join3};
use itertools::Itertools;
use serde_json::Value as Json;

use super::manifests::SideContainer;
use super::objects::{get_list, get_text, get_value};
use super::obstacles::SetObstacle;
use super::quota::check_quota;
use super::session::{READ_INTERVAL, SetSession};
use super::{EtcdPod, SetObjects};

pub(crate) const HOLD_REQUESTS: [&str; 5] =
    ["create pods", "patch pods", "create pods/exec", "delete pods", "get pods/log"];
/// The drivers of OpenEBS for LVM and ZFS, which mount a volume only once unless it is shared.
const SINGLE_MOUNT_DRIVERS: [&str; 2] = ["local.csi.openebs.io", "zfs.csi.openebs.io"];

#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RepairReadiness {
    pub obstacles: Vec<RepairObstacle>,
    /// Why there may be more.
    pub unchecked: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RepairObstacle {
    pub message: String,
    pub remedy: String,
}

impl From<&SetObstacle> for RepairObstacle {
    fn from(obstacle: &SetObstacle) -> Self {
        RepairObstacle {
            message: format!("a repair can fail, because {obstacle}"),
            remedy: obstacle.help().unwrap_or_default(),
        }
    }
}

/// Checks the StatefulSet of a profile, if it has one.
pub async fn check_readiness(ctx: &CallerContext<'_>, profile: &Profile) -> Option<RepairReadiness> {
    let hosts = profile.statefulset()?;
    let mut found = Vec::new();
    let checked = Box::pin(async { SetSession::of(ctx, hosts)?.add_obstacles(&mut found).await }).await;

    // The pods share their template, so the first one stands for all.
    let kinds = found.iter().unique_by(|obstacle| discriminant::<SetObstacle>(obstacle));
    Some(RepairReadiness {
        obstacles: kinds.map(RepairObstacle::from).collect(),
        unchecked: checked.err().map(|error| error.to_single_line()),
    })
}

impl SetSession {
    async fn add_obstacles(&self, found: &mut Vec<SetObstacle>) -> Result<()> {
        let objects = self.read(READ_INTERVAL).await?;
        let members: Vec<_> = self.hosts.list_replicas().map(|(_, member)| member).collect();
        found.extend(objects.check_set(&members).err());
        found.extend(objects.check_access_modes().err());

        let mut pods = Vec::new();
        for member in &members {
            let Some(pod) = objects.find_pod(&member.pod) else { continue };
            found.extend(pod.check_volumes(member).err());
            found.extend(pod.check_start_script().err());
            found.extend(pod.check_can_restart(members.len() > 1).err());
            found.extend(pod.check_runtime().err());
            if pod.unavailability().is_none() {
                pods.push(pod);
            }
        }

        // Without the permissions, the requests below would only repeat that.
        if let Some(denial) = self.find_denial(&HOLD_REQUESTS).await? {
            found.push(denial);
            return Ok(());
        }

        let Some(first) = pods.first() else { return Ok(()) };
        let (access, hold) = join(self.add_access_obstacles(&objects, &pods, found), self.try_hold(first)).await;
        found.extend(hold?);
        access
    }

    /// Checks that these pods could all have an access pod at the same time.
    pub(crate) async fn check_access(
        &self,
        ctx: &CallerContext<'_>,
        objects: &SetObjects,
        mut pods: Vec<&EtcdPod>,
    ) -> Result<()> {
        pods.retain(|pod| pod.unavailability().is_none() && !self.has_access_pod(pod));
        let names: Vec<_> = pods.iter().map(|pod| pod.name().to_owned()).collect();

        // The driver of each member asks.
        let mut verdicts = self.access_verdicts.lock().await;
        if !names.is_empty() && !verdicts.contains_key(&names) {
            let mut found = Vec::new();
            if let Err(error) = self.add_access_obstacles(objects, &pods, &mut found).await {
                ctx.warn(format!("the access pods were not tried: {}", error.to_single_line()));
            }

            let mut refusal = None;
            for obstacle in found {
                // Only a real mount can tell, because a volume may be shared although its class is not.
                if matches!(obstacle, SetObstacle::SingleMount { .. }) {
                    let RepairObstacle { message, remedy } = RepairObstacle::from(&obstacle);
                    ctx.warn(format!("{message}; {remedy}"));
                } else if refusal.is_none() {
                    refusal = Some(obstacle);
                }
            }
            verdicts.insert(names.clone(), refusal);
        }

        match verdicts.get(&names) {
            Some(Some(obstacle)) => Err(obstacle.clone().into()),
            _ => Ok(()),
        }
    }

    /// An admission policy may forbid the hold, whatever the user's role is.
    pub(crate) async fn try_hold(&self, pod: &EtcdPod) -> Result<Option<SetObstacle>> {
        let patch = pod.build_hold(&self.hosts.access_image, "").to_string();
        match self.hosts.kubectl.run(&["patch", "pod", pod.name(), "--dry-run=server", "--patch", &patch], "").await {
            Ok(_) => Ok(None),
            Err(error) => {
                Ok(Some(SetObstacle::HoldRejected { pod: pod.name().to_owned(), why: read_rejection(error)? }))
            }
        }
    }

    /// Fails if a pod could not be tried, but still adds the other obstacles.
    async fn add_access_obstacles(
        &self,
        objects: &SetObjects,
        pods: &[&EtcdPod],
        found: &mut Vec<SetObstacle>,
    ) -> Result<()> {
        let kubectl = &self.hosts.kubectl;
        let try_pod = async |pod: &&EtcdPod| {
            let manifest = self.build_trial_pod(pod);
            let create = ["create", "--dry-run=server", "--output=json", "--validate=false", "--filename=-"];
            let response = kubectl.run(&create, &manifest.to_string()).await;
            (manifest, response)
        };
        let trials = join_all(pods.iter().map(try_pod));
        let (trials, quotas, claims) = join3(trials, kubectl.get(&["resourcequotas"]), kubectl.get(&["pvc"])).await;

        let mut admitted = Vec::new();
        let mut rejected = Vec::new();
        let mut tried: Result<()> = Ok(());
        for (pod, (manifest, response)) in pods.iter().zip(trials) {
            match response {
                // The response also has what a LimitRange or a webhook has added.
                Ok(text) => admitted.push(text.parse::<Json>().unwrap_or(manifest)),
                Err(error) => {
                    match read_rejection(error) {
                        Ok(why) => found.push(SetObstacle::PodRejected { pod: pod.name().to_owned(), why }),
                        Err(error) => tried = Err(error.into()),
                    }
                    rejected.push(manifest);
                }
            }
        }

        // A repair needs no permission to list quotas or claims.
        let all = [admitted.as_slice(), rejected.as_slice()].concat();
        for quota in quotas.unwrap_or_default() {
            if rejected.iter().any(|pod| check_quota(&quota, std::slice::from_ref(pod)).is_err()) {
                // The quota explains that rejection, and has a more exact remedy.
                found.retain(|obstacle| !matches!(obstacle, SetObstacle::PodRejected { .. }));
            }
            found.extend(check_quota(&quota, &all).err());
        }

        if let Some(pod) = pods.first() {
            found.extend(self.check_labels(objects, pod).await.err());
        }
        found.extend(self.check_claims(pods, &claims.unwrap_or_default()).await.err());
        tried
    }

    /// Its name is constant, so that a rejection has the same text in each run.
    fn build_trial_pod(&self, pod: &EtcdPod) -> Json {
        let container = SideContainer::for_access(&self.hosts.access_image, pod);
        self.build_pod(pod, &format!("etcdsh-dryrun-{}", pod.name()), &container)
    }

    /// Checks that the labels of the patch do not make an access pod pass for a member.
    pub(super) async fn check_labels(&self, objects: &SetObjects, pod: &EtcdPod) -> Result<(), SetObstacle> {
        if !self.hosts.access_patch.as_ref().is_some_and(|patch| patch.has_labels()) {
            return Ok(());
        }

        let services = self.hosts.kubectl.get(&["services"]).await.unwrap_or_default();
        let mut selectors = vec![(&objects.set, "/spec/selector/matchLabels")];
        selectors.extend(services.iter().map(|service| (service, "/spec/selector")));

        let manifest = self.build_trial_pod(pod);
        let labels = get_value(&manifest, "/metadata/labels");
        for (owner, pointer) in selectors {
            let Some(selector) = get_value(owner, pointer).as_object() else { continue };
            if !selector.is_empty() && selector.iter().all(|(name, value)| labels.get(name) == Some(value)) {
                let owner = format!("{} {}", get_text(owner, "/kind"), get_text(owner, "/metadata/name"));
                return Err(SetObstacle::SelectedLabels { owner, labels: selector.keys().join(", ") });
            }
        }
        Ok(())
    }

    /// Checks that a second pod can mount the claims of these pods. They need not come from the current template.
    async fn check_claims(&self, pods: &[&EtcdPod], claims: &[Json]) -> Result<(), SetObstacle> {
        let volumes = pods.iter().flat_map(|pod| get_list(&pod.object, "/spec/volumes"));
        let names: Vec<_> = volumes.map(|volume| get_text(volume, "/persistentVolumeClaim/claimName")).collect();

        let mut classes = Vec::new();
        for claim in claims.iter().filter(|claim| names.contains(&get_text(claim, "/metadata/name"))) {
            if get_list(claim, "/spec/accessModes").iter().any(|mode| mode == "ReadWriteOncePod") {
                return Err(SetObstacle::SinglePodClaim { set: self.hosts.name.clone() });
            }

            let driver = get_text(claim, "/metadata/annotations/volume.kubernetes.io~1storage-provisioner");
            if SINGLE_MOUNT_DRIVERS.contains(&driver) {
                classes.push(get_text(claim, "/spec/storageClassName"));
            }
        }

        for class in classes.into_iter().unique() {
            // The role edit cannot read it.
            let read = self.hosts.kubectl.get(&[&format!("storageclasses/{class}")]).await.unwrap_or_default();
            if !read.iter().any(|class| get_text(class, "/parameters/shared") == "yes") {
                return Err(SetObstacle::SingleMount { class: escape_word(class) });
            }
        }
        Ok(())
    }
}

/// Returns why the API server has rejected a request. kubectl has the same exit code if it has got no response.
fn read_rejection(error: KubectlError) -> Result<String, KubectlError> {
    let is_response =
        |output: &str| ["Error from server", " is invalid", " is forbidden"].iter().any(|form| output.contains(form));
    match error {
        KubectlError::Failed { output, .. } if is_response(&output) => Ok(output),
        other => Err(other),
    }
}
