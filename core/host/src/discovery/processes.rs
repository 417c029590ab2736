//! The processes of a node. Their owner is established from what the kernel says, before anything is read that a
//! process controls itself.

use std::path::PathBuf;
use std::time::Duration;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;

use super::files::{FileView, NodeAccess};
use crate::settings::EtcdSettings;

/// The subcommands with which etcd runs as a proxy instead of a member.
pub(super) const PROXY_COMMANDS: [&str; 2] = ["grpc-proxy", "gateway"];

pub(super) struct NodeProcess {
    pub(super) pid: String,
    /// The system service in whose control group it runs.
    pub(super) unit: Option<String>,
    /// True if it belongs to the caller, and runs outside a container.
    pub(super) is_callers: bool,
    /// True if it runs under Docker or Podman, and not in a pod.
    pub(super) is_in_container: bool,
}

pub(super) async fn list_running(ctx: &CallerContext<'_>, node: &NodeAccess, name: &str) -> Result<Vec<NodeProcess>> {
    let listed = node.query(ctx, &["ps", "-C", name, "-o", "pid,ruid,mntns,pidns,netns"]).await?;
    let rows: Vec<Vec<&str>> = listed.lines().skip(1).map(|line| line.split_whitespace().collect()).collect();
    if rows.is_empty() {
        return Ok(Vec::new());
    }

    let words = ["stat", "-L", "-c", "%i", "--", "/proc/self/ns/mnt", "/proc/self/ns/pid", "/proc/self/ns/net"];
    let own_namespaces = node.query(ctx, &words).await?;

    let mut processes = Vec::new();
    for row in &rows {
        let [pid, uid, namespaces @ ..] = &row[..] else { continue };
        let groups = node.query(ctx, &["cat", "--", &format!("/proc/{pid}/cgroup")]).await?;
        let is_outside = own_namespaces.lines().eq(namespaces.iter().copied()) && !groups.contains("kubepods");
        let unit = groups.lines().find_map(parse_unit).map(str::to_owned);
        processes.push(NodeProcess {
            pid: (*pid).to_owned(),
            unit,
            is_callers: *uid == node.uid && is_outside,
            is_in_container: !is_outside && is_container_group(&groups),
        });
    }
    Ok(processes)
}

fn is_container_group(groups: &str) -> bool {
    ["/docker", "/libpod"].iter().any(|engine| groups.contains(engine)) && !groups.contains("kubepods")
}

/// Finds the service in a line of `/proc/PID/cgroup`. Users and containers can name the groups below their own, so
/// only slices may be above it.
fn parse_unit(line: &str) -> Option<&str> {
    let (_, rest) = line.split_once(':')?;
    let (slices, unit) = rest.trim_start_matches("name=systemd").strip_prefix(":/")?.rsplit_once('/')?;
    let is_service = slices.split('/').all(|slice| slice.ends_with(".slice")) && unit.ends_with(".service");
    is_service.then_some(unit)
}

impl NodeProcess {
    /// Reads its settings and mounts. Returns none if it has ended, is hidden from this user, is a proxy, or is a
    /// temporary member that etcdsh has started.
    pub(super) async fn read_setup(
        &self,
        ctx: &CallerContext<'_>,
        node: &NodeAccess,
    ) -> Result<Option<(EtcdSettings, FileView)>> {
        let read = async |program: &str, file: &str| {
            node.query(ctx, &[program, "--", &format!("/proc/{}/{file}", self.pid)]).await
        };

        let working_dir = read("readlink", "cwd").await?;
        let working_dir = working_dir.trim_end_matches('\n').trim_end_matches(" (deleted)").to_owned();
        let is_proxy =
            read("cat", "cmdline").await?.split('\0').nth(1).is_some_and(|command| PROXY_COMMANDS.contains(&command));
        if is_proxy || working_dir.is_empty() || working_dir.contains("/.etcdsh-try-") {
            return Ok(None);
        }

        let mut processes = node.machine.read_processes(ctx, vec![(self.pid.clone(), Duration::ZERO)]).await?;
        let Some(process) = processes.pop() else { return Ok(None) };
        if is_sandbox(&process.settings) {
            return Ok(None);
        }

        let mut mounts = Vec::new();
        if read("readlink", "ns/mnt").await? != node.query(ctx, &["readlink", "--", "/proc/self/ns/mnt"]).await? {
            let own = node.query(ctx, &["cat", "--", "/proc/self/mountinfo"]).await?;
            mounts = map_mounts(&read("cat", "mountinfo").await?, &own);
        }
        Ok(Some((process.settings, FileView { working_dir, mounts })))
    }
}

/// Recognizes a sandbox or a drill of any user and version, by its cheap password hashes and the time in its token.
fn is_sandbox(settings: &EtcdSettings) -> bool {
    let Some(token) = settings.get("initial-cluster-token") else { return false };
    let Some((_, time)) = token.rsplit_once('-') else { return false };

    let has_cheap_hashes = settings.all.iter().any(|setting| setting.name == "bcrypt-cost" && setting.value == "4");
    has_cheap_hashes && time.len() == 16 && time.parse::<u64>().is_ok()
}

/// Finds each mount of a process among those of the node; see proc_pid_mountinfo(5).
pub(crate) fn map_mounts(process: &str, node: &str) -> Vec<(PathBuf, Option<PathBuf>)> {
    let node_mounts: Vec<_> = node.lines().filter_map(MountInfo::parse).collect();

    let mut mapped = Vec::new();
    for mount in process.lines().filter_map(MountInfo::parse) {
        let paths = node_mounts.iter().filter_map(|node_mount| node_mount.locate(&mount));
        // If the node has the directory at the same path too, that one is preferred.
        let on_node = paths.min_by_key(|path| *path != mount.mount_point);
        mapped.push((mount.mount_point, on_node));
    }
    mapped
}

/// A line of `/proc/PID/mountinfo`.
struct MountInfo {
    device: String,
    /// The directory of the device that is mounted.
    root: PathBuf,
    mount_point: PathBuf,
}

impl MountInfo {
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split(' ').skip(2).map(|field| field.replace(r"\040", " "));
        Some(MountInfo { device: fields.next()?, root: fields.next()?.into(), mount_point: fields.next()?.into() })
    }

    /// Returns the path at which this mount shows the directory of another one.
    fn locate(&self, other: &MountInfo) -> Option<PathBuf> {
        if self.device != other.device {
            return None;
        }
        Some(self.mount_point.join(other.root.strip_prefix(&self.root).ok()?))
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("0::/system.slice/docker-1f.scope", true)]
    #[case("0::/machine.slice/libpod-1f.scope/container", true)]
    #[case("0::/kubepods.slice/kubepods-pod1.slice/docker-1f.scope", false)]
    #[case("0::/system.slice/etcd.service", false)]
    fn containers_are_told_from_pods(#[case] groups: &str, #[case] expected: bool) {
        assert_eq!(is_container_group(groups), expected);
    }

    #[rstest]
    #[case("0::/system.slice/etcd.service", Some("etcd.service"))]
    #[case("1:name=systemd:/system.slice/system-etcd.slice/etcd@a.service", Some("etcd@a.service"))]
    #[case("0::/user.slice/user-1000.slice/user@1000.service/app.slice/etcd.service", None)]
    #[case("0::/kubepods.slice/cri-containerd-1.scope/system.slice/etcd.service", None)]
    #[case("0::/system.slice/containerd.service/kubepods-pod1.slice:cri-containerd:1", None)]
    fn only_system_services_count(#[case] line: &str, #[case] unit: Option<&str>) {
        assert_eq!(parse_unit(line), unit);
    }
}
