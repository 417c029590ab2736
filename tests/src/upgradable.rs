//! A cluster whose members can be restarted with another etcd version, one by one.

use std::path::Path;
use std::time::Duration;

use etcdsh_core::error::Result;
use etcdsh_core::sandbox::{MemberOptions, SandboxOptions};

use crate::cluster::{TestCluster, shared_runner};
use crate::programs::find_etcd;

/// The timeout for the restart of a member.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster whose members start etcd through separate symbolic links.
pub struct UpgradableCluster {
    pub cluster: TestCluster,
    links: tempfile::TempDir,
}

impl UpgradableCluster {
    /// Starts a cluster of a minor version, and waits for its storage version.
    pub fn start(version: &str, options: SandboxOptions) -> Self {
        let program = find_etcd(version).program("etcd");
        let links = tempfile::tempdir().expect("a directory for the links");
        let mut only = options.only;
        for number in 1..=options.members {
            let name = format!("infra{number}");
            let path = links.path().join(format!("infra{number}"));
            std::os::unix::fs::symlink(&program, &path).expect("a link");
            let member: &mut MemberOptions = only.entry(name).or_default();
            member.etcd = Some(path.to_string_lossy().into_owned());
        }
        let cluster = TestCluster::start(version, SandboxOptions { only, ..options });
        cluster.wait_for_storage_version();
        UpgradableCluster { cluster, links }
    }

    /// Sets the etcd binary for the next start of a member.
    pub fn set_etcd(&self, member: &str, program: &Path) {
        let link = self.links.path().join(member);
        let new = self.links.path().join(format!("{member}.new"));
        std::os::unix::fs::symlink(program, &new).expect("a link");
        std::fs::rename(new, link).expect("a link in its place");
    }

    /// Restarts a member with another minor version, and waits until it serves.
    ///
    /// # Errors
    /// It did not start.
    pub fn restart_with_version(&self, member: &str, version: &str) -> Result<()> {
        let tools = find_etcd(version);
        self.set_etcd(member, &tools.program("etcd"));
        shared_runner().block_on(self.cluster.member(member).restart(TIMEOUT)).map(drop)
    }
}
