//! The TLS files of a member or a profile. They are read and replaced on their host, without a connection to etcd.

mod owner;
mod put;
mod read;
mod routes;
mod write;

use std::collections::BTreeMap;
use std::path::PathBuf;

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_client::profile::TimeLimits;
use etcdsh_client::rpc::CertificateFacts;
use etcdsh_client::signing::RevocationList;
use serde::{Deserialize, Serialize};

use crate::machine::HostMachine;
use crate::settings::EtcdSettings;
pub use owner::TlsOwner;
pub use put::{FileContent, FileWrite};

/// The problem of a file in which etcd finds no certificate.
pub const NO_CERTIFICATE: &str =
    "contains no certificate in PEM format; each BEGIN and END line must stand alone, without a byte order mark";

/// Where the TLS files of a member come from, according to its driver.
#[derive(Debug)]
pub enum TlsSource {
    /// The settings have the paths that etcd sees. Each mount point has its path on the host; without any, those of the
    /// process apply.
    Files { settings: EtcdSettings, mounts: Vec<(PathBuf, Option<PathBuf>)> },
    /// The files are neither read nor renewed.
    Platform(TlsOwner),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TlsRole {
    Server,
    Peer,
    /// The member presents it to other members, instead of its peer certificate.
    PeerClient,
    /// The member's HTTP gateway presents it, instead of the server certificate.
    Gateway,
    /// The certificate of a profile, or one of kubeadm's for etcd.
    Client,
    ClientCa,
    PeerCa,
    ClientCrl,
    PeerCrl,
    /// A certificate on the same host that has nothing to do with etcd.
    Kubernetes,
}

impl TlsRole {
    /// Returns whether etcd or a client of it presents the first certificate of such a file.
    pub fn is_leaf(self) -> bool {
        matches!(self, Self::Server | Self::Peer | Self::PeerClient | Self::Gateway | Self::Client)
    }

    pub fn is_of_member(self) -> bool {
        !matches!(self, Self::Client | Self::Kubernetes)
    }

    pub fn is_ca(self) -> bool {
        matches!(self, Self::ClientCa | Self::PeerCa)
    }

    pub fn is_for_peers(self) -> bool {
        matches!(self, Self::Peer | Self::PeerClient | Self::PeerCa | Self::PeerCrl)
    }
}

/// The public content of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostTlsFile {
    pub role: TlsRole,
    /// Its path on the host, without symbolic links.
    pub path: String,
    /// Its path on the host, as it is configured.
    pub link: String,
    pub certificates: Vec<CertificateFacts>,
    /// The path of its key on the host, without symbolic links.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    pub revoked: Option<RevocationList>,
    /// Why etcd cannot use it or its key.
    pub fault: Option<String>,
    /// The step that repairs that fault, if a command can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repair: Option<String>,
    /// Why etcdsh cannot read it, although etcd may.
    pub unread: Option<String>,
    /// True if it is a mount point, which a rename does not reach.
    pub is_mount: bool,
    /// True for a CA file that was changed after etcd started.
    pub is_not_loaded: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TlsFiles {
    pub files: Vec<HostTlsFile>,
    pub owner: Option<TlsOwner>,
    /// The nanoseconds by which the host's clock is ahead of the local one.
    pub clock_offset: i64,
    /// The common names that the member accepts from others; any if there are none.
    pub allowed_names: Vec<String>,
    /// The same for the host names in the certificates of peers, and in those of clients.
    pub allowed_peer_hosts: Vec<String>,
    pub allowed_client_hosts: Vec<String>,
    /// The URLs at which it listens for clients; none if the settings do not show them.
    pub client_listeners: Vec<String>,
    pub has_gateway: bool,
}

impl TlsFiles {
    pub fn find(&self, role: TlsRole) -> Option<&HostTlsFile> {
        self.files.iter().find(|file| file.role == role)
    }

    pub fn find_leaf(&self, role: TlsRole) -> Option<&CertificateFacts> {
        self.find(role)?.certificates.first()
    }

    pub fn has_unloaded_ca(&self) -> bool {
        self.files.iter().any(|file| file.is_not_loaded)
    }
}

/// A host with TLS files.
#[derive(Debug, Clone)]
pub struct TlsHost(HostMachine, PlannedFiles);

/// The contents that files would get, by their paths without symbolic links; none for a file that would be removed.
pub type PlannedFiles = BTreeMap<String, Option<FileContent>>;

impl TlsHost {
    pub fn local(dirs: &CallerDirs) -> Self {
        TlsHost(HostMachine::new(dirs, None, TimeLimits::default()), PlannedFiles::new())
    }

    pub fn of_member(driver: &crate::MemberDriver) -> Self {
        TlsHost(driver.site().machine.clone(), PlannedFiles::new())
    }

    /// Lets the reading of TLS files see these contents in place of the real ones.
    #[must_use]
    pub fn with_planned(self, files: PlannedFiles) -> Self {
        TlsHost(self.0, files)
    }

    pub fn machine_name(&self) -> String {
        self.0.machine_name()
    }
}
