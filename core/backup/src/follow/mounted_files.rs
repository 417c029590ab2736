//! Notices certificates and files of keys that were replaced on the host of a container. The mount of a single file
//! keeps showing the old one after a rename, so reading it again does not help.

use std::os::unix::fs::MetadataExt;

use etcdsh_client::profile::Profile;

use super::settings::FollowOptions;
use crate::prelude::*;

/// The kubelet sets this variable in every container, and restarts one that exits.
pub(super) const POD_VARIABLE: &str = "KUBERNETES_SERVICE_HOST";

pub(super) struct MountedFiles {
    paths: Vec<PathBuf>,
    /// The file that had no name at the last check.
    suspect: Option<PathBuf>,
}

fn count_links(path: &Path) -> Option<u64> {
    path.metadata().ok().map(|meta| meta.nlink())
}

impl MountedFiles {
    pub(super) fn list(profile: &Profile, options: &FollowOptions) -> Self {
        let recipients = if options.encrypt_to.is_empty() { &profile.encrypt_to } else { &options.encrypt_to };
        let tls = [&profile.tls.cacert, &profile.tls.cert, &profile.tls.key].into_iter().flatten().cloned();
        // Some file systems count no links.
        let paths = recipients.iter().map(PathBuf::from).chain(tls).filter(|path| count_links(path) > Some(0));
        MountedFiles { paths: paths.collect(), suspect: None }
    }

    /// Fails if a path has led to a deleted file twice in a row. Once can be a rename that is in progress.
    pub(super) fn check_current(&mut self) -> Result<()> {
        let deleted = self.paths.iter().find(|path| count_links(path) == Some(0)).cloned();
        match std::mem::replace(&mut self.suspect, deleted) {
            Some(path) if self.suspect.is_some() => Err(MountedFileReplaced { path }.into()),
            _ => Ok(()),
        }
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{} was replaced on the host, but its mount still shows the old file", path.display())]
#[info(code = "mount_outdated", retryable)]
#[help("restart the container; Kubernetes does that by itself")]
struct MountedFileReplaced {
    path: PathBuf,
}
