//! Where a container has its data on the host, and what makes it unsafe to stop or start it.

use std::path::{Component, Path};

use etcdsh_base::caller::CallerContext;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{Error, ErrorInfo, Result};
use etcdsh_base::units::escape_word;
use itertools::Itertools;
use serde_json::Value as Json;

use super::Container;
use crate::StartObstacle;
use crate::machine::{HostMachine, split_path};
use crate::platform::{ContainerStorage, MOVE_DATA, Recreation};
use crate::settings::EtcdSettings;
use crate::statefulset::objects::{get_text, get_value};

/// The labels of the programs that replace a stopped container.
const MANAGER_LABELS: [(&str, &str); 2] =
    [("io.kubernetes.pod.name", "a kubelet"), ("com.docker.swarm.service.id", "Docker Swarm")];

/// Docker names an anonymous volume with this many hexadecimal digits.
const ANONYMOUS_NAME_LENGTH: usize = 64;

/// Why etcdsh does not change the member in a container. Checks and backups still work.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, ErrorInfo)]
#[info(code = "host_unsupported")]
pub(crate) enum ContainerObstacle {
    #[error("the container {name} does not exist on {place}")]
    #[info(code = "host_not_found")]
    #[help(crate::platform::Platform::suggest_for_missing_container())]
    Missing { name: String, place: String },
    #[error("the container {name} does not publish the port of {endpoint}, which is its endpoint in the profile")]
    #[info(code = "host_not_found")]
    #[help("if the container has another port now, repeat your `profile init` with `--force`")]
    PortNotPublished { name: String, endpoint: String },
    #[error("the container {name} keeps {dir} outside a volume, so its data are lost when it is removed")]
    #[help("if it is stopped and no member serves, run `docker start {name}`. For any other repair, {MOVE_DATA}")]
    NoVolume { name: String, dir: String },
    #[error(
        "the Docker daemon of {name} does not keep its files on {place}, as with Docker Desktop or a remote daemon"
    )]
    #[help(
        "for a remote daemon, set `host` in the profile to its host. With Docker Desktop, restart it with `docker restart \
         {name}`; to restore it, stop it, run `snapshot restore`, and put the result into its volume with `docker cp`"
    )]
    RemoteDaemon { name: String, place: String },
    #[error("the data of the container {name} are in {volume}, which is no plain directory on its host")]
    #[help("save a snapshot, mount one local volume or directory as the data directory, and restore the snapshot")]
    ForeignVolume { name: String, volume: String },
    #[error("the settings of the container {name} do not show its data directory")]
    #[info(code = "host_data_dir")]
    #[help("set `data_dir` in the profile to that directory's path on the host")]
    DirUnknown { name: String },
    #[error("the start script of the container {name} can delete its data directory")]
    #[help("{steps}")]
    DeletingScript { name: String, edit: String, steps: String },
    #[error("the container {name} was created with --rm, so Docker deletes it when it stops")]
    #[help("create the container again without --rm. Unless it has a named volume or a bind mount, first {MOVE_DATA}")]
    RemovedAtStop { name: String },
    #[error("{manager} manages the container {name}, and would replace it when it stops")]
    #[help("stop and start it through {manager}; for a static pod, use the driver static_pod")]
    Managed { name: String, manager: &'static str },
    #[error("Podman runs the container {name}, so checks work, but repairs need custom commands")]
    #[help("give the member commands such as `podman start {name}`; see docs/guides/hosts.md")]
    Podman { name: String },
}

impl ContainerObstacle {
    pub(crate) fn into_start_obstacle(self) -> StartObstacle {
        let problem = self.to_string();
        match self {
            Self::DeletingScript { edit, .. } => {
                StartObstacle { edits_container: true, ..StartObstacle::new(None, problem, edit) }
            }
            other => StartObstacle::new(None, problem, Error::from(other).help().unwrap_or_default()),
        }
    }
}

impl Container {
    /// Checks that the daemon has its files on the host where the commands run. A directory that this user may not
    /// read counts as present.
    pub(crate) async fn has_local_daemon(&self, ctx: &CallerContext<'_>, machine: &HostMachine) -> Result<bool> {
        let directory = match self.text("/HostnamePath") {
            // Podman has no daemon, and keeps that file only until a reboot.
            _ if self.is_of_podman() => return Ok(true),
            // It has never run.
            "" => {
                let words = ["docker", "info", "--format", "{{.DockerRootDir}}"];
                let root = self.query_definition(ctx, machine, &words).await?.stdout_text();
                format!("{}/containers/{}", root.trim(), self.id())
            }
            path => split_path(path).0.to_owned(),
        };
        Ok(!matches!(machine.list_dir(ctx, &directory).await?, Ok(None)))
    }

    /// Returns true if its user IDs are others on the host, as with `userns-remap` and rootless Docker. The files that
    /// Docker mounts into it belong to its root.
    pub(crate) async fn maps_users(&self, ctx: &CallerContext<'_>, machine: &HostMachine) -> Result<bool> {
        let owner = machine.run_query(ctx, &["stat", "-c", "%u", "--", self.text("/HostnamePath")]).await?;
        Ok(!["", "0"].contains(&owner.stdout_text().trim()))
    }

    /// Checks that an endpoint on its host still leads to it. That port may belong to another etcd by now.
    pub(crate) fn check_endpoint(&self, endpoint: &Endpoint, machine: &HostMachine) -> Result<(), ContainerObstacle> {
        let is_on_host = if machine.is_local() {
            endpoint.is_loopback() && endpoint.socket_path().is_none()
        } else {
            machine.machine_name().split(['@', ':', '/']).any(|part| part == endpoint.host())
        };
        let shares_ports = self.uses_host_network() || self.text("/HostConfig/NetworkMode").starts_with("container:");

        if !is_on_host || shares_ports || endpoint.host() == self.name() || self.publishes(endpoint.port()) {
            return Ok(());
        }
        Err(ContainerObstacle::PortNotPublished { name: self.name().to_owned(), endpoint: endpoint.to_string() })
    }

    /// Returns the data directory inside the container, unless a start script or an unread file hides it.
    pub(crate) fn find_data_dir(&self, settings: &EtcdSettings) -> Result<String, ContainerObstacle> {
        let is_unread = settings.config_file.is_some() && settings.config_text.is_empty();
        let is_hidden = settings.get("data-dir").is_none() && (settings.has_wrapper || is_unread);

        let dir = settings.data_dir();
        if is_hidden || dir.contains(['$', '`']) {
            return Err(ContainerObstacle::DirUnknown { name: self.name().to_owned() });
        }
        Ok(dir)
    }

    /// Returns the storage of the data directory, or that of a separate WAL if the former lasts.
    pub(crate) fn find_storage(&self, settings: &EtcdSettings) -> ContainerStorage {
        let Ok(data) = self.find_data_dir(settings) else { return ContainerStorage::Unknown };
        match (self.find_dir_storage(&data), settings.get("wal-dir")) {
            (ContainerStorage::Lasting, Some(wal)) if !wal.is_empty() => self.find_dir_storage(wal),
            (storage, _) => storage,
        }
    }

    pub(super) fn find_dir_storage(&self, dir: &str) -> ContainerStorage {
        let is_anonymous =
            |name: &str| name.len() == ANONYMOUS_NAME_LENGTH && name.bytes().all(|byte| byte.is_ascii_hexdigit());

        match self.find_volume(dir) {
            Some((volume, _)) if is_anonymous(volume) => {
                let mut mounts = self.list_mounts();
                let point =
                    mounts.find(|(_, mount)| get_text(mount, "/Name") == volume).map_or(dir, |(point, _)| point);
                ContainerStorage::AnonymousVolume { dir: point.to_owned() }
            }
            None if self.file_view().map_path(dir).is_none() => {
                ContainerStorage::NoVolume { container: self.name().to_owned(), dir: self.resolve_path(dir) }
            }
            _ => ContainerStorage::Lasting,
        }
    }

    /// Returns the path on the host of a directory in the container, also while that is stopped.
    pub(crate) async fn locate_dir(&self, ctx: &CallerContext<'_>, machine: &HostMachine, dir: &str) -> Result<String> {
        let volume = match self.find_volume(dir) {
            Some((name, _)) => {
                let listed = self.query_definition(ctx, machine, &["docker", "volume", "inspect", "--", name]).await?;
                serde_json::from_slice::<Vec<Json>>(&listed.stdout)
                    .ok()
                    .and_then(|mut list| list.pop())
                    .unwrap_or_default()
            }
            None => Json::Null,
        };
        Ok(self.map_dir(dir, &volume)?)
    }

    /// `volume` is what Docker says about the volume of that directory. One with options is mounted only while a
    /// container uses it, and looks empty otherwise.
    pub(super) fn map_dir(&self, dir: &str, volume: &Json) -> Result<String, ContainerObstacle> {
        let name = self.name().to_owned();
        let path = self.file_view().map_path(dir);
        let Some((volume_name, source)) = self.find_volume(dir) else {
            return path.ok_or_else(|| ContainerObstacle::NoVolume { name, dir: escape_word(&self.resolve_path(dir)) });
        };

        let is_local = get_text(volume, "/Driver") == "local";
        let is_bind = get_text(volume, "/Options/o").split(',').any(|option| ["bind", "rbind"].contains(&option));
        match (path, get_value(volume, "/Options/device").as_str()) {
            (Some(path), None) if is_local => Ok(path),
            (Some(path), Some(device)) if is_local && is_bind => {
                Ok(path.replacen(source, device.trim_end_matches('/'), 1))
            }
            _ => Err(ContainerObstacle::ForeignVolume {
                name,
                volume: format!("the volume {}", escape_word(volume_name)),
            }),
        }
    }

    /// Checks that the container stays as it is when it stops, and keeps its data when it starts.
    pub(crate) async fn find_lifecycle_obstacle(
        &self,
        ctx: &CallerContext<'_>,
        machine: &HostMachine,
    ) -> Result<Option<ContainerObstacle>> {
        let script = self.read_start_script(ctx, machine).await?;
        let settings = self.read_settings(ctx, machine).await?;
        Ok(self.check_lifecycle(&settings, &script).err())
    }

    pub(super) fn check_lifecycle(&self, settings: &EtcdSettings, script: &[String]) -> Result<(), ContainerObstacle> {
        let name = self.name().to_owned();
        if let Some((_, manager)) = MANAGER_LABELS.into_iter().find(|(label, _)| self.label(label).is_some()) {
            return Err(ContainerObstacle::Managed { name, manager });
        }
        if self.is_of_podman() {
            return Err(ContainerObstacle::Podman { name });
        }
        if self.is_set("/HostConfig/AutoRemove") {
            return Err(ContainerObstacle::RemovedAtStop { name });
        }

        let dir = self.resolve_path(&settings.data_dir());
        if self.has_bitnami_peers() || deletes_dir(&self.words(), &dir) || deletes_dir(script, &dir) {
            let edit = format!(
                "take a backup, and make it run etcd directly: set `entrypoint: etcd` and `command: []` in its service, add the \
                 variables that the script has set, such as ETCD_DATA_DIR={} and ETCD_LISTEN_CLIENT_URLS",
                escape_word(&dir)
            );
            let steps = self.find_storage(settings).describe_recreation(&edit, Recreation::Compose);
            return Err(ContainerObstacle::DeletingScript { name, edit, steps });
        }
        Ok(())
    }
}

/// Returns true if a script has an `rm` that may reach etcd's files in a data directory, whose path is absolute.
fn deletes_dir(script: &[String], dir: &str) -> bool {
    let member = Path::new(dir).join("member");
    let may_reach = |word: &String| {
        let path = Path::new(word.trim_end_matches('*'));
        let is_unknown = word.contains('$') && ["DATA", "DIR"].iter().any(|part| word.to_uppercase().contains(part));
        if is_unknown || word.starts_with('-') {
            return is_unknown;
        }
        if path.is_absolute() {
            return member.starts_with(path) || path.starts_with(&member);
        }

        // The script may have changed to any directory.
        let first = path.components().find(|part| matches!(part, Component::Normal(_)));
        first.is_none_or(|first| member.components().any(|part| part == first))
    };

    let mut commands = script.split(|word| [";", "&&", "||", "|"].contains(&word.as_str()));
    commands.any(|command| {
        let mut words = command.iter().skip_while(|word| split_path(word).1 != "rm").dropping(1);
        words.any(may_reach)
    })
}
