//! What the drivers of a StatefulSet share during one call: the last reading of its objects, the held pods, and the
//! access pods.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_base::caller::{CallerContext, SharedNames};
use etcdsh_base::concurrent::try_join_all;
use etcdsh_base::error::{CallInterrupted, Error, Result};
use etcdsh_base::units::quote_argument;
use etcdsh_base::wait::{WaitStatus, poll_until, sleep};
use etcdsh_client::profile::StatefulSetHosts;
use parking_lot::Mutex;
use serde_json::Value as Json;
use tokio::sync::{Mutex as AsyncMutex, OnceCell};

use super::access_failure::{AccessFailure, suggest_other_image};
use super::manifests::{ACCESS_LABEL, SideContainer};
use super::obstacles::{SetObstacle, has_categories};
use super::{EtcdPod, SetObjects};
use crate::machine::{HostMachine, PodShell};
use crate::{HostError, HostLeftover};

/// The time for which a reading is used again. Each one starts kubectl.
pub(crate) const READ_INTERVAL: Duration = Duration::from_millis(500);
/// The time for pulling an image and mounting a volume.
const START_TIMEOUT: Duration = Duration::from_secs(180);
/// Prints what makes an image unfit. With etcd in it, a held pod would go on running.
const CHECK_IMAGE: &str = r#"! command -v etcd >/dev/null || echo 'it has etcd'
for tool in cp stat timeout find tar; do $tool --version 2>&1 | grep -q GNU || echo "it lacks GNU $tool"; done
command -v flock >/dev/null || echo 'it lacks flock'"#;
/// Prints the SELinux context of a process. Without a security module, the file cannot be read.
const READ_CONTEXT: &str = "cat /proc/self/attr/current 2>/dev/null || true";

pub(crate) struct SetSession {
    pub(super) hosts: StatefulSetHosts,
    objects: AsyncMutex<Option<(Instant, Arc<SetObjects>)>>,
    config_maps: OnceCell<Vec<Json>>,
    /// The result of trying the access pods of some pods together, by the names of those.
    pub(super) access_verdicts: AsyncMutex<BTreeMap<Vec<String>, Option<SetObstacle>>>,
    permitted: AsyncMutex<BTreeSet<&'static str>>,
    /// The UIDs of the pods that this call has seen held, by their names.
    held: Mutex<BTreeMap<String, String>>,
    /// The pods that this call may have created.
    created: Mutex<BTreeSet<String>>,
    /// The nodes that were shown to give pods no SELinux level of their own.
    unlabelled_nodes: SharedNames,
    /// The pods that get a new member in this call.
    pub(crate) joining: SharedNames,
    access: BTreeMap<String, AccessPod>,
}

/// The pod in which commands on the volume of a member run.
struct AccessPod {
    shell: Arc<PodShell>,
    /// The ID of its image once it runs, or why it does not.
    opened: AsyncMutex<Option<Result<String, AccessFailure>>>,
}

impl AccessPod {
    /// Names the pod without volumes that may run before it.
    fn name_probe(&self) -> String {
        format!("{}-probe", self.shell.pod)
    }
}

impl SetSession {
    /// Returns the session of a call. A call has only one profile.
    pub(crate) fn of(ctx: &CallerContext<'_>, hosts: &StatefulSetHosts) -> Result<Arc<Self>> {
        ctx.hosts.state.get_or_init(|| {
            let suffix = etcdsh_base::random::random_number() >> 40;
            let plan_access = |pod: &String| {
                let shell = Arc::new(PodShell::new(hosts.kubectl.clone(), format!("etcdsh-{suffix:06x}-{pod}")));
                (pod.clone(), AccessPod { shell, opened: AsyncMutex::default() })
            };
            Arc::new(SetSession {
                hosts: hosts.clone(),
                objects: AsyncMutex::default(),
                config_maps: OnceCell::new(),
                access_verdicts: AsyncMutex::default(),
                permitted: AsyncMutex::default(),
                held: Mutex::default(),
                created: Mutex::default(),
                unlabelled_nodes: SharedNames::default(),
                joining: SharedNames::default(),
                access: hosts.members.values().map(|member| plan_access(&member.pod)).collect(),
            })
        });

        Self::find(ctx)
            .filter(|session| session.hosts == *hosts)
            .ok_or_else(|| Error::internal("a call uses two StatefulSets"))
    }

    pub(crate) fn find(ctx: &CallerContext<'_>) -> Option<Arc<Self>> {
        Arc::clone(ctx.hosts.state.get()?).downcast().ok()
    }

    /// Returns a reading that has at most this age.
    pub(crate) async fn read(&self, age: Duration) -> Result<Arc<SetObjects>> {
        let mut last = self.objects.lock().await;
        if let Some((time, objects)) = &*last
            && time.elapsed() < age
        {
            return Ok(Arc::clone(objects));
        }

        let pods: Vec<_> = self.access.keys().cloned().collect();
        let objects = SetObjects::read(&self.hosts.kubectl, &self.hosts.name, &pods).await?;
        let config_maps = self.config_maps.get_or_init(|| objects.read_config_maps(&self.hosts.kubectl)).await;

        let objects = Arc::new(objects.with_config_maps(config_maps.clone()));
        *last = Some((Instant::now(), Arc::clone(&objects)));
        Ok(objects)
    }

    /// Runs a command of kubectl that changes the pod of a member, and records whether it is held from now on.
    pub(crate) async fn change_pod(&self, pod: &EtcdPod, arguments: &[&str], is_held: bool) -> Result<()> {
        let mut last = self.objects.lock().await;
        *last = None;
        self.hosts.kubectl.run(arguments, "").await?;

        let mut held = self.held.lock();
        if is_held {
            held.insert(pod.name().to_owned(), pod.uid().to_owned());
        } else {
            held.remove(pod.name());
        }
        Ok(())
    }

    /// Checks that a pod is still held if it was. A deleted one comes back with etcd within a second.
    pub(crate) fn check_still_held(&self, objects: &SetObjects, name: &str) -> Result<(), HostError> {
        let held_uid = objects.find_pod(name).filter(|pod| pod.held_image().is_some()).map(EtcdPod::uid);
        let mut held = self.held.lock();
        if held.get(name).is_some_and(|uid| Some(uid.as_str()) != held_uid) {
            return Err(HostError::PodReplaced { pod: name.to_owned() });
        }

        if let Some(uid) = held_uid {
            held.insert(name.to_owned(), uid.to_owned());
        }
        Ok(())
    }

    /// Checks that the user may send these requests, such as `create pods/exec`.
    pub(crate) async fn check_permitted(&self, requests: &[&'static str]) -> Result<()> {
        match self.find_denial(requests).await? {
            Some(denial) => Err(denial.into()),
            None => Ok(()),
        }
    }

    pub(super) async fn find_denial(&self, requests: &[&'static str]) -> Result<Option<SetObstacle>> {
        let kubectl = &self.hosts.kubectl;
        let mut permitted = self.permitted.lock().await;
        let ask = async |request: &'static str| -> Result<_> {
            let line = format!("auth can-i {}", request.replace('/', " --subresource="));
            let answer = kubectl.run(&line.split(' ').collect::<Vec<_>>(), "").await?;
            Ok(answer.starts_with("yes").then_some(request))
        };

        let granted =
            try_join_all(requests.iter().copied().filter(|request| !permitted.contains(request)).map(ask)).await?;
        permitted.extend(granted.into_iter().flatten());

        let denied: Vec<_> = requests.iter().copied().filter(|request| !permitted.contains(request)).collect();
        if denied.is_empty() {
            return Ok(None);
        }
        Ok(Some(SetObstacle::NotPermitted { requests: denied.join(", "), namespace: kubectl.namespace.clone() }))
    }

    pub(super) fn has_access_pod(&self, pod: &EtcdPod) -> bool {
        self.access.get(pod.name()).is_some_and(|access| self.created.lock().contains(&access.shell.pod))
    }

    fn find_access(&self, pod: &EtcdPod) -> Result<&AccessPod> {
        self.access.get(pod.name()).ok_or_else(|| Error::internal("the pod is not in the profile"))
    }

    /// Starts the access pod of a member unless it runs. Returns the machine that it is, and the ID of its image.
    pub(crate) async fn open_access(&self, ctx: &CallerContext<'_>, pod: &EtcdPod) -> Result<(HostMachine, String)> {
        let access = self.find_access(pod)?;
        let machine = HostMachine::for_pod(
            ctx.caller_dirs(),
            pod.name(),
            Some(Arc::clone(&access.shell)),
            self.hosts.kubectl.limits,
        );
        let image = &self.hosts.access_image;

        // A failure is remembered too, so that a call tries only once.
        let mut opened = access.opened.lock().await;
        let result = match opened.clone() {
            Some(known) => known,
            None => match self.start_access(ctx, pod, access, &machine).await {
                Err(error) if error.code() == CallInterrupted::CODE => return Err(error),
                Err(error) => {
                    let probe = access.name_probe();
                    let failure =
                        AccessFailure::explain(&self.hosts.kubectl, [&access.shell.pod, &probe], &error).await;
                    opened.insert(Err(failure)).clone()
                }
                Ok(started) => opened.insert(started).clone(),
            },
        };

        match result {
            Ok(image_id) => Ok((machine, image_id)),
            Err(AccessFailure::Refused(obstacle)) => Err(obstacle.into()),
            Err(AccessFailure::Failed { why, remedy }) => {
                Err(HostError::NoAccess { pod: pod.name().to_owned(), image: image.clone(), why, remedy }.into())
            }
        }
    }

    /// Starts an access pod and checks its image. Returns the ID of the image, or why the pod must not be used.
    async fn start_access(
        &self,
        ctx: &CallerContext<'_>,
        pod: &EtcdPod,
        access: &AccessPod,
        machine: &HostMachine,
    ) -> Result<Result<String, AccessFailure>> {
        let objects = self.read(Duration::MAX).await?;
        if let Err(obstacle) = self.check_labels(&objects, pod).await {
            return Ok(Err(AccessFailure::Refused(obstacle)));
        }

        let obstacle = SetObstacle::RandomLevel { pod: pod.name().to_owned() };
        if !obstacle.is_overridden(ctx) && self.would_relabel(ctx, pod).await? {
            return Ok(Err(AccessFailure::Refused(obstacle)));
        }

        let container = SideContainer::for_access(&self.hosts.access_image, pod);
        let started = self.start_pod(ctx, pod, &access.shell.pod, &container).await?;
        let problems = machine.read_output(ctx, &["sh", "-c", CHECK_IMAGE]).await?;
        Ok(match problems.lines().next() {
            Some(problem) => Err(AccessFailure::Failed { why: problem.to_owned(), remedy: suggest_other_image() }),
            None => Ok(started.image_id().to_owned()),
        })
    }

    /// Returns true if an access pod would give the volume another SELinux level than etcd has. A pod without volumes
    /// shows that.
    async fn would_relabel(&self, ctx: &CallerContext<'_>, pod: &EtcdPod) -> Result<bool> {
        let node = pod.node_name();
        if pod.has_selinux_level() || self.unlabelled_nodes.contains(node) {
            return Ok(false);
        }

        let kubectl = &self.hosts.kubectl;
        let name = self.find_access(pod)?.name_probe();
        let container =
            SideContainer { mounts_claims: false, ..SideContainer::for_access(&self.hosts.access_image, pod) };
        self.start_pod(ctx, pod, &name, &container).await?;

        let context = kubectl.run(&["exec", "--container=etcdsh", &name, "--", "sh", "-c", READ_CONTEXT], "").await?;
        // Until it has ended, it counts against a quota.
        self.delete_pod(ctx, &name).await?;

        let is_labelled = has_categories(&context);
        if !is_labelled {
            self.unlabelled_nodes.insert(node);
        }
        Ok(is_labelled)
    }

    /// Deletes the access pod of a member, which would keep its volume from moving to another node.
    pub(crate) async fn close_access(&self, ctx: &CallerContext<'_>, pod: &EtcdPod) -> Result<()> {
        let access = self.find_access(pod)?;
        let mut opened = access.opened.lock().await;
        access.shell.close();
        if opened.take().is_some() { self.delete_pod(ctx, &access.shell.pod).await } else { Ok(()) }
    }

    pub(super) fn build_pod(&self, beside: &EtcdPod, name: &str, container: &SideContainer<'_>) -> Json {
        let mut manifest = beside.build_side_pod(&self.hosts.name, name, container);
        if let Some(patch) = &self.hosts.access_patch {
            patch.apply(&mut manifest);
        }
        manifest
    }

    /// Creates a pod beside a member, and waits until it runs.
    pub(super) async fn start_pod(
        &self,
        ctx: &CallerContext<'_>,
        beside: &EtcdPod,
        name: &str,
        container: &SideContainer<'_>,
    ) -> Result<EtcdPod> {
        let manifest = self.build_pod(beside, name, container).to_string();
        let is_new = self.created.lock().insert(name.to_owned());
        // A caller with a time limit may have given up earlier.
        if is_new || self.read_own_pod(name).await?.is_none() {
            self.hosts.kubectl.run(&["create", "--validate=false", "--filename=-"], &manifest).await?;
        }

        poll_until(ctx, &format!("the pod {name} runs"), START_TIMEOUT, async || {
            sleep(READ_INTERVAL).await;
            let pod = self.require_own_pod(name).await?;
            let status = pod.describe_problem().unwrap_or_else(|| "its node has not reported yet".to_owned());
            Ok(if pod.container_id().is_some() { WaitStatus::Ready(pod) } else { WaitStatus::NotYet(status) })
        })
        .await
    }

    async fn read_own_pod(&self, name: &str) -> Result<Option<EtcdPod>> {
        Ok(self.hosts.kubectl.get(&["pod", name]).await?.pop().map(EtcdPod::new))
    }

    /// Reads one of etcdsh's own pods, which must not have failed.
    pub(super) async fn require_own_pod(&self, name: &str) -> Result<EtcdPod> {
        let failed = |why| Error::from(HostError::PodUnavailable { pod: name.to_owned(), why });
        let pod = self.read_own_pod(name).await?.ok_or_else(|| failed("was deleted".to_owned()))?;
        match pod.failure() {
            Some(why) => Err(failed(why)),
            None => Ok(pod),
        }
    }

    /// Deletes one of etcdsh's own pods, and waits until it has ended.
    pub(super) async fn delete_pod(&self, ctx: &CallerContext<'_>, name: &str) -> Result<()> {
        self.hosts.kubectl.run(&["delete", "--ignore-not-found", "--wait=false", "pod", name], "").await?;

        poll_until(ctx, &format!("the pod {name} has ended"), START_TIMEOUT, async || {
            sleep(READ_INTERVAL).await;
            let is_gone = self.read_own_pod(name).await?.is_none();
            Ok(if is_gone { WaitStatus::Ready(()) } else { WaitStatus::NotYet("it is terminating".to_owned()) })
        })
        .await
    }

    fn own_pods_selector(&self) -> String {
        format!("--selector={ACCESS_LABEL}={}", self.hosts.name)
    }

    /// Deletes the pods of this call. A repair that has succeeded also deletes those of killed runs.
    pub(crate) async fn end(&self, has_succeeded: bool) -> Result<()> {
        let created = std::mem::take(&mut *self.created.lock());
        if created.is_empty() && !has_succeeded {
            return Ok(());
        }

        let selection = if has_succeeded { BTreeSet::from([self.own_pods_selector()]) } else { created };
        let mut arguments = vec!["delete", "--ignore-not-found", "--wait=false", "pods"];
        arguments.extend(selection.iter().map(String::as_str));
        self.hosts.kubectl.run(&arguments, "").await?;
        Ok(())
    }

    /// Lists the held pods, and etcdsh's own.
    pub(crate) async fn list_leftovers(&self) -> Result<Vec<HostLeftover>> {
        let kubectl = &self.hosts.kubectl;
        let mut found = Vec::new();
        for pod in self.read(READ_INTERVAL).await?.pods.iter().filter(|pod| pod.held_image().is_some()) {
            let member = self.hosts.members.iter().find(|(_, member)| member.pod == pod.name());
            let name = quote_argument(member.map_or(pod.name(), |(name, _)| name));
            found.push(HostLeftover {
                message: format!("etcdsh has held the pod {} to stop its member, so it runs no etcd", pod.name()),
                remedy: format!(
                    "unless a change is still running or has to be resumed, release the pod with `member start {name}`, or \
                     with `cluster recover` if it needs new data"
                ),
            });
        }

        let own = kubectl.get(&["pods", &self.own_pods_selector()]).await?.into_iter().map(EtcdPod::new);
        let names: Vec<_> = own.filter(|pod| pod.unavailability().is_none()).map(|pod| pod.name().to_owned()).collect();
        if !names.is_empty() {
            let delete = kubectl.suggest(&format!("delete pods {}", self.own_pods_selector()));
            found.push(HostLeftover {
                message: format!(
                    "etcdsh has left access pods, which keep the volumes on their nodes: {}",
                    names.join(", ")
                ),
                remedy: format!("unless that change is still running, run `{delete}`"),
            });
        }
        Ok(found)
    }
}
