//! One container in the output of `docker inspect`. Everything here is pure.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use serde_json::Value as Json;

use crate::discovery::files::FileView;
use crate::platform::ComposeService;
use crate::settings::split_assignments;
use crate::statefulset::objects::{get_list, get_text, get_value};

#[derive(Debug, Clone)]
pub(crate) struct Container(pub(super) Json);

pub(crate) fn parse_containers(json: &str) -> serde_json::Result<Vec<Container>> {
    Ok(serde_json::from_str::<Vec<Json>>(json)?.into_iter().map(Container).collect())
}

impl Container {
    pub(super) fn text(&self, pointer: &str) -> &str {
        get_text(&self.0, pointer)
    }

    pub(super) fn is_set(&self, pointer: &str) -> bool {
        get_value(&self.0, pointer).as_bool() == Some(true)
    }

    pub(super) fn list_texts(&self, pointer: &str) -> impl Iterator<Item = &str> {
        get_list(&self.0, pointer).iter().filter_map(Json::as_str)
    }

    fn list_entries(&self, pointer: &str) -> impl Iterator<Item = (&String, &Json)> {
        get_value(&self.0, pointer).as_object().into_iter().flatten()
    }

    pub(crate) fn id(&self) -> &str {
        self.text("/Id")
    }

    pub(crate) fn name(&self) -> &str {
        self.text("/Name").trim_start_matches('/')
    }

    /// Podman answers to `docker` with the package podman-docker.
    pub(super) fn is_of_podman(&self) -> bool {
        !self.text("/OCIRuntime").is_empty()
    }

    pub(crate) fn is_of_compose(&self) -> bool {
        self.label("com.docker.compose.service").is_some()
    }

    /// Compose 1 names its files as they were typed.
    pub(super) fn find_service(&self) -> Option<ComposeService> {
        let label = |name: &str| self.label(&format!("com.docker.compose.{name}"));
        let directory = Path::new(label("project.working_dir")?);
        let files = label("project.config_files")?.split(',').map(|file| directory.join(file).display().to_string());

        Some(ComposeService {
            name: label("service")?.to_owned(),
            project: label("project")?.to_owned(),
            files: files.collect(),
            is_standalone: label("version")?.starts_with("1."),
        })
    }

    pub(crate) fn image(&self) -> &str {
        self.text("/Config/Image")
    }

    pub(crate) fn label(&self, name: &str) -> Option<&str> {
        get_value(&self.0, "/Config/Labels").get(name)?.as_str()
    }

    /// Returns true also while it is paused, or waits for its next restart.
    pub(crate) fn is_running(&self) -> bool {
        self.is_set("/State/Running") || self.is_set("/State/Restarting")
    }

    /// Returns the ID of its first process on the daemon's host.
    pub(crate) fn pid(&self) -> Option<u32> {
        let pid = u32::try_from(get_value(&self.0, "/State/Pid").as_u64()?).ok()?;
        (pid != 0 && self.is_running() && !self.is_set("/State/Restarting")).then_some(pid)
    }

    pub(super) fn variables(&self) -> Vec<(String, String)> {
        split_assignments(self.list_texts("/Config/Env"))
    }

    /// Returns its user in the syntax of `chown`, unless that is a name in the image, or a start script may switch
    /// from root to another one.
    pub(crate) fn user(&self) -> Option<&str> {
        match self.text("/Config/User") {
            "" | "root" | "0" | "0:0" => Path::new(self.text("/Path")).ends_with("etcd").then_some("0"),
            user => user.split(':').all(|id| id.parse::<u32>().is_ok()).then_some(user),
        }
    }

    /// Lists its mount points, each with its entry in `Mounts`. A tmpfs may have none.
    pub(super) fn list_mounts(&self) -> impl Iterator<Item = (&str, &Json)> {
        let mounts = get_list(&self.0, "/Mounts").iter().map(|mount| (get_text(mount, "/Destination"), mount));
        mounts.chain(self.list_entries("/HostConfig/Tmpfs").map(|(point, options)| (point.as_str(), options)))
    }

    /// Returns the name of the volume that has a path, and its directory on the host.
    pub(super) fn find_volume(&self, path: &str) -> Option<(&str, &str)> {
        let path = Path::new("/").join(self.text("/Config/WorkingDir")).join(path);
        let covering = self.list_mounts().filter(|(point, _)| path.starts_with(point));
        let (_, mount) = covering.max_by_key(|(point, _)| point.len())?;
        (get_text(mount, "/Type") == "volume").then(|| (get_text(mount, "/Name"), get_text(mount, "/Source")))
    }

    pub(crate) fn file_view(&self) -> FileView {
        let locate = |(point, mount): (&str, &Json)| {
            let requests = get_list(&self.0, "/HostConfig/Mounts");
            let request = requests.iter().find(|request| get_text(request, "/Target") == point);
            let subpath = request.map_or("", |request| get_text(request, "/VolumeOptions/Subpath"));

            let source = Path::new(get_text(mount, "/Source"));
            (PathBuf::from(point), source.is_absolute().then(|| source.join(subpath)))
        };

        // The files of the image have no path on the host.
        let mounts = [(PathBuf::from("/"), None)].into_iter().chain(self.list_mounts().map(locate)).collect();
        FileView { working_dir: self.text("/Config/WorkingDir").to_owned(), mounts }
    }

    pub(crate) fn uses_host_network(&self) -> bool {
        self.text("/HostConfig/NetworkMode") == "host"
    }

    pub(crate) fn networks(&self) -> Vec<&str> {
        self.list_entries("/NetworkSettings/Networks").map(|(name, _)| name.as_str()).collect()
    }

    /// Returns its address as its host sees it. A container without a process has none.
    pub(crate) fn address(&self) -> Option<IpAddr> {
        self.pid()?;
        if self.uses_host_network() {
            return Some(Ipv4Addr::LOCALHOST.into());
        }

        ["/IPAddress", "/GlobalIPv6Address"].into_iter().find_map(|family| {
            let mut networks = self.list_entries("/NetworkSettings/Networks");
            networks.find_map(|(_, network)| get_text(network, family).parse().ok())
        })
    }

    /// Returns true if this port of its host leads to it at each start.
    pub(super) fn publishes(&self, port: u16) -> bool {
        let lists = self.list_entries("/HostConfig/PortBindings").filter_map(|(_, list)| list.as_array());
        lists.flatten().any(|binding| get_text(binding, "/HostPort").parse::<u16>().ok() == Some(port))
    }

    /// Lists the addresses and ports on the host at which a port is published, except those that Docker chooses at
    /// each start.
    pub(crate) fn list_fixed_ports(&self, port: u16) -> Vec<(&str, u16)> {
        let bindings = get_list(&self.0, &format!("/HostConfig/PortBindings/{port}~1tcp")).iter();
        let parsed = bindings
            .filter_map(|binding| Some((get_text(binding, "/HostIp"), get_text(binding, "/HostPort").parse().ok()?)));
        parsed.filter(|(_, port)| *port != 0).collect()
    }
}
