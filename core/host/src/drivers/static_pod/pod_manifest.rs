//! The volumes of a manifest. `--data-dir` is a path in the container, which may be another one on the host.

use std::path::{Path, PathBuf};

use crate::settings::manifest::Manifest;
use crate::settings::yaml::YamlNode;

/// A volume mount of a container.
#[derive(Debug)]
struct ContainerMount {
    at: PathBuf,
    /// The path on the host, or none for a volume without a host directory.
    from: Option<PathBuf>,
    /// True if the pod cannot start while the directory is missing.
    must_exist: bool,
}

impl ContainerMount {
    fn new(mount: &YamlNode, volumes: &[YamlNode]) -> Self {
        let at = PathBuf::from(mount.get_text("mountPath").unwrap_or_default());
        let volume = volumes.iter().find(|volume| volume.get_text("name") == mount.get_text("name"));
        let host = volume.and_then(|volume| volume.get("hostPath"));
        let Some(path) = host.and_then(|host| host.get_text("path")) else {
            return ContainerMount { at, from: None, must_exist: false };
        };

        let sub_path = mount.get_text("subPath").unwrap_or_default().trim_start_matches('/');
        // Only the kubelet can expand `subPathExpr`.
        let from = if mount.get_text("subPathExpr").is_some() { None } else { Some(Path::new(path).join(sub_path)) };
        let must_exist = sub_path.is_empty() && host.and_then(|host| host.get_text("type")) == Some("Directory");
        ContainerMount { at, from, must_exist }
    }
}

/// The volume mounts of the container that runs etcd.
#[derive(Debug, Default)]
pub(crate) struct EtcdMounts(Vec<ContainerMount>);

impl EtcdMounts {
    /// Parses the volume mounts in a manifest.
    ///
    /// # Errors
    /// The manifest is not a valid pod.
    pub(crate) fn parse_manifest(manifest: &str) -> Result<Self, String> {
        Ok(Self::of(&Manifest::parse(manifest)?))
    }

    pub(crate) fn of(manifest: &Manifest<'_>) -> Self {
        let volumes = manifest.pod.get("spec").map(|spec| spec.get_items("volumes")).unwrap_or_default();
        let mounts = manifest.container.get_items("volumeMounts").iter();
        EtcdMounts(mounts.map(|mount| ContainerMount::new(mount, volumes)).collect())
    }

    /// Returns each mount point with its path on the host.
    pub(crate) fn into_paths(self) -> Vec<(PathBuf, Option<PathBuf>)> {
        self.0.into_iter().map(|mount| (mount.at, mount.from)).collect()
    }

    /// Returns whether the pod cannot start while this host directory is missing.
    pub(super) fn is_required(&self, directory: &str) -> bool {
        let mounts_directory = |mount: &ContainerMount| {
            mount.from.as_deref().is_some_and(|from| from.components().eq(Path::new(directory).components()))
        };
        self.0.iter().any(|mount| mount.must_exist && mounts_directory(mount))
    }

    /// Returns the host path for a path in the container, or none if it is in the container only. The innermost mount
    /// applies. Without any mounts, paths are taken as host paths.
    pub(super) fn host_path(&self, inside: &str) -> Option<String> {
        if self.0.is_empty() {
            return Some(inside.to_owned());
        }

        let covering = self.0.iter().filter_map(|mount| Some((mount, Path::new(inside).strip_prefix(&mount.at).ok()?)));
        let (mount, rest) = covering.max_by_key(|(mount, _)| mount.at.components().count())?;
        // Collecting the components removes the trailing slash that an empty rest would leave.
        let path: PathBuf = mount.from.as_ref()?.join(rest).components().collect();
        Some(path.to_string_lossy().into_owned())
    }
}
