//! Connection settings. They come in layers: flags, environment variables, the shell's configuration and `config.toml`.
//! Each layer is a plain record that a front end has read, so the same rules apply to all of them.

mod access_patch;
mod backups;
mod config_document;
mod containers;
mod discovery;
mod edit;
mod hosts;
mod inheritance;
mod init_command;
mod layers;
mod limits;
mod member_endpoints;
mod read_only_hosts;
mod selection;
mod set_layout;
mod shell_text;
mod statefulset;
mod stored_profile;
mod summary;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

pub use access_patch::AccessPatch;
pub use backups::{
    AddressingStyle, CredentialSource, ObjectStorageSettings, belongs_to_other_profile, find_identity_files,
    find_object_storage_settings,
};
pub use config_document::{SettingList, create_private_file};
pub use containers::{ContainerAddress, ContainerLookup};
pub use discovery::discover_endpoints;
pub use edit::{EditedConfig, HostDraft, ProfileDraft};
pub use hosts::{
    CommandLine, DriverKind, HostSettings, HostsConfig, JoinMethod, MemberCommands, MemberHost, ProcessManager,
    check_ssh_destination,
};
pub use inheritance::withhold_default_cluster;
pub use layers::{
    KnownProfiles, PASSWORD, ProfileError, SANDBOX_PROFILE, SettingLayers, is_valid_sandbox_name, normalize_name,
    profile_names, read_config_files, resolve_profile,
};
pub use limits::{DefaultLimit, TimeLimits};
pub use read_only_hosts::{HostOrigin, ReadOnlyHosts};
pub use selection::{SettingTexts, ShellConfig, StoredSelection};
pub use set_layout::{DataClaim, SetLayout};
pub use shell_text::find_shell_operator;
pub use statefulset::{DEFAULT_ACCESS_IMAGE, MemberPod, StatefulSetHosts, split_object_path};
pub use stored_profile::StoredProfile;
pub use summary::{EffectiveSetting, ProfileSummary, SettingOrigin, describe_profiles};

use crate::args::BadArgument;
use crate::endpoint::Endpoint;
use crate::units::ElapsedTime;
use crate::value::Record;

crate::args! {
    /// Connection settings, which every operation on a cluster accepts.
    pub struct ConnectionSettings() {
        /// Profile from ~/.config/etcdsh/config.toml, or the name of a sandbox.
        profile: Option<ProfileName>,
        /// Client URLs to connect to; the other members are discovered from them.
        endpoints: Vec<String>,
        /// Domain with DNS SRV records for the endpoints, as in etcdctl: _etcd-client-ssl._tcp and _etcd-client._tcp.
        discovery_srv: Option<String>,
        /// Suffix of the service name in the SRV records, if the domain has several clusters.
        discovery_srv_name: Option<String>,
        /// CA certificate file that verifies the servers' certificates.
        cacert: Option<PathBuf>,
        /// Client certificate file.
        cert: Option<PathBuf>,
        /// Private key file of the client certificate.
        key: Option<PathBuf>,
        /// Name expected in the servers' certificates; by default the host of the endpoint.
        server_name: Option<String>,
        /// SHA-256 in hex of the server certificate to accept, or several with commas. It replaces verification by a CA.
        tls_pin: Option<String>,
        /// User, as NAME or NAME:PASSWORD.
        user: Option<String>,
        /// File with the user's password.
        password_file: Option<PathBuf>,
        /// Allow sending the password to remote hosts without TLS, where anyone on the network can read it.
        allow_plaintext_credentials: bool,
        /// Cluster ID in hex; servers of other clusters are refused.
        cluster_id: Option<crate::id::ClusterId>,
        /// Timeout for a response, including connecting; by default 5s.
        timeout: Option<ElapsedTime>,
        /// Timeout for connecting, including the TLS handshake; by default 2s, or most of a longer timeout.
        connect_timeout: Option<ElapsedTime>,
    }
}

#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename = "$profile")]
pub struct ProfileName(pub String);

impl crate::args::Typed for ProfileName {
    const KIND: crate::args::Kind = crate::args::Kind::Profile;
}

/// Text that is never printed. It has no `Display`, its `Debug` is masked, and its memory is cleared on drop.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretText(zeroize::Zeroizing<String>);

impl SecretText {
    /// Wraps a secret.
    pub fn new(text: String) -> Self {
        SecretText(zeroize::Zeroizing::new(text))
    }

    /// Returns the plain text. Only the code that sends it may call this.
    pub fn expose_secret(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Debug for SecretText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("***")
    }
}

/// TLS settings of a connection. `rpc` reads and checks the files before it connects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsSettings {
    /// CA certificate file.
    pub cacert: Option<PathBuf>,
    /// Client certificate file.
    pub cert: Option<PathBuf>,
    /// Private key file of the client certificate.
    pub key: Option<PathBuf>,
    /// Name expected in the servers' certificates.
    pub server_name: Option<String>,
    /// SHA-256 in hex of the only server certificate to accept.
    pub pin: Option<String>,
    /// Endpoints without a scheme use TLS, even if no other TLS setting is given.
    pub by_default: bool,
    /// The contents of those files that are on no disk, because they come from Secrets.
    pub in_memory: BTreeMap<PathBuf, SecretText>,
}

impl TlsSettings {
    /// Returns true if any TLS setting is given.
    pub fn is_set(&self) -> bool {
        *self != TlsSettings::default()
    }
}

/// User name and password of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserCredentials {
    pub name: String,
    pub password: SecretText,
}

/// DNS SRV records that list the endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsDiscovery {
    pub domain: String,
    /// Suffix of the service name, if the domain has several clusters.
    pub service_name: Option<String>,
    /// Accept endpoints without TLS too.
    pub insecure: bool,
    /// DNS server to query instead of the system's.
    pub server: Option<std::net::SocketAddr>,
}

/// Effective settings of a connection, after all layers are merged.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Profile {
    /// Name of the selected profile; `None` if endpoints of a more local layer override its own.
    pub name: Option<String>,
    /// Endpoints to connect to first.
    pub endpoints: Vec<Endpoint>,
    /// DNS SRV records to resolve into endpoints.
    pub discovery: Option<DnsDiscovery>,
    pub tls: TlsSettings,
    /// User to authenticate as.
    pub user: Option<UserCredentials>,
    /// A user is named, but no password. The settings can be shown, but not used.
    pub lacks_password: bool,
    /// Ready-made JWT, used instead of a user.
    pub token: Option<SecretText>,
    /// Allows sending the password or the token to remote hosts without TLS.
    pub allow_plaintext_credentials: bool,
    /// `ETCDCTL_INSECURE_SKIP_TLS_VERIFY` is set. Certificates are verified anyway; an error about them says so.
    pub wants_no_verify: bool,
    /// Expected cluster ID.
    pub cluster_id: Option<crate::id::ClusterId>,
    /// The same ID if the call itself has named it. A stored one may be from before a rebuild.
    pub chosen_cluster: Option<crate::id::ClusterId>,
    pub limits: TimeLimits,
    /// No layer named an endpoint, so 127.0.0.1:2379 is used.
    pub assumed: bool,
    /// No setting describes a cluster, so the etcd of this host may take the place of the default endpoint.
    pub allows_discovery: bool,
    /// Destructive changes ask for the name of the profile, or need `--yes`.
    pub confirm: bool,
    /// Access to the members' hosts, if configured.
    pub hosts: Option<HostsConfig>,
    /// Hosts that become `hosts` only for a check: those of k3s, or that of a discovered etcd.
    pub read_only_hosts: Option<ReadOnlyHosts>,
    /// Finds the addresses of the endpoints that name containers.
    pub container_lookup: Option<ContainerLookup>,
    /// Backup location of the cluster.
    pub backups: Option<PathBuf>,
    /// Backup locations for additional copies.
    pub backups_also: Vec<PathBuf>,
    /// Public keys to encrypt backups to, or files with such keys.
    pub encrypt_to: Vec<String>,
    /// True if new snapshots are compressed.
    pub compress: bool,
    /// File with the private keys of encrypted backups.
    pub identity: Option<PathBuf>,
    /// Validated object storage settings.
    pub store: Option<Record>,
    /// Names and values by which `--label` selects the profile.
    pub labels: BTreeMap<String, String>,
    /// Rules of `maintain`, which checks them.
    pub maintain: Record,
    /// Addresses of the members' metrics by member name, where the client port has none.
    pub metrics: BTreeMap<String, Endpoint>,
    /// All settings in force, with their sources.
    pub settings: Vec<EffectiveSetting>,
    /// Profiles in the shell's configuration.
    pub shell_profiles: Vec<ProfileSummary>,
    /// That configuration, in which a stored selection is looked up.
    pub shell_config: ShellConfig,
}

impl Profile {
    /// Returns the profile as if the user had set `timeout`.
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.limits.timeout = Some(timeout);
        self
    }

    /// Returns the profile as if the user had set `connect_timeout`.
    pub fn with_connect_timeout(mut self, timeout: Duration) -> Self {
        self.limits.connect_timeout = Some(timeout);
        self
    }

    pub fn statefulset(&self) -> Option<&StatefulSetHosts> {
        if let Some(HostsConfig::StatefulSet(set)) = &self.hosts { Some(set) } else { None }
    }

    /// Returns true if [`Profile::prepare`] has anything to do.
    pub fn needs_preparation(&self) -> bool {
        self.discovery.is_some() || self.statefulset().is_some()
    }

    /// Gets what a connection needs from DNS and from Kubernetes.
    ///
    /// # Errors
    /// The lookup or kubectl failed.
    pub async fn prepare(self) -> crate::error::Result<Profile> {
        let mut profile = discover_endpoints(self).await?;
        if let Some(set) = profile.statefulset().cloned() {
            Box::pin(set.prepare(&mut profile)).await.map_err(crate::error::Error::mark_not_sent)?;
        }
        Ok(profile)
    }

    /// Returns true if no plain text crosses the network on the way to an endpoint. kubectl encrypts a forward.
    pub(crate) fn is_private(&self, endpoint: &Endpoint) -> bool {
        let is_container_here = self.find_container(endpoint).is_some_and(|(host, _)| host.host.is_none());
        endpoint.uses_tls() || endpoint.is_loopback() || is_container_here || !self.connects_directly(endpoint)
    }

    /// Returns false for an address that has its meaning only inside Kubernetes. Here it may belong to something else.
    pub fn connects_directly(&self, endpoint: &Endpoint) -> bool {
        let Some(set) = self.statefulset() else { return true };
        let is_given = self.endpoints.iter().chain(self.metrics.values()).any(|given| given == endpoint);
        is_given && set.find_pod(endpoint).is_none()
    }

    /// Returns true if there is a way to an endpoint.
    pub fn has_route(&self, endpoint: &Endpoint) -> bool {
        self.connects_directly(endpoint) || self.statefulset().is_some_and(|set| set.find_pod(endpoint).is_some())
    }

    /// Returns the name of the cluster in reports: the profile's name, or else its domain or first endpoint.
    pub fn display_name(&self) -> String {
        if let Some(name) = &self.name {
            return name.clone();
        }
        if let Some(discovery) = &self.discovery {
            return discovery.domain.clone();
        }
        self.endpoints.first().map(Endpoint::to_address).unwrap_or_default()
    }

    /// Returns the value of a setting that the call has as a flag.
    pub fn find_flag(&self, name: &str) -> Option<&str> {
        self.settings.iter().find(|setting| setting.name == name && setting.is_flag()).map(|setting| &*setting.value)
    }

    /// Checks that the user has a password.
    pub fn check_password(&self) -> Result<(), BadArgument> {
        let help = "pass `--user` as NAME:PASSWORD, pass `--password-file`, or set ETCDCTL_PASSWORD";
        if self.lacks_password { Err(BadArgument::invalid("user", "has no password", help)) } else { Ok(()) }
    }

    /// Returns a warning if plain text crosses the network, although the settings have a secret or a certificate.
    pub fn describe_plaintext(&self) -> Option<String> {
        let endpoint = self.endpoints.iter().find(|endpoint| !self.is_private(endpoint))?;
        let consequence = if self.user.is_some() || self.token.is_some() {
            "others on the network can read the password or token".to_owned()
        } else if self.tls.cacert.is_some() || self.tls.cert.is_some() {
            format!(
                "the certificates are not used, and all data is sent in plain text; for TLS use {}",
                endpoint.with_tls(true)
            )
        } else {
            return None;
        };
        Some(format!("the connection to {endpoint} is not encrypted, so {consequence}"))
    }

    /// Returns a key under which connections are reused. It covers all settings, a hash of each secret, and the
    /// modification time of each TLS file, so that a renewed certificate is loaded. Sources of settings do not matter.
    pub fn cache_key(&self) -> String {
        let settings = Profile { settings: Vec::new(), shell_profiles: Vec::new(), ..self.clone() };
        let read_modified = |path: &Option<PathBuf>| path.as_ref()?.metadata().ok()?.modified().ok();
        let files = [&self.tls.cacert, &self.tls.cert, &self.tls.key].map(read_modified);

        let secrets = self.user.iter().map(|user| &user.password).chain(&self.token).chain(self.tls.in_memory.values());
        let secrets: Vec<_> = secrets
            .map(|secret| aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, secret.expose_secret().as_bytes()))
            .collect();

        // Some operations treat a profile differently if their call has named it.
        let named_profile = self.find_flag("profile");
        format!("{settings:?} {files:?} {secrets:?} {named_profile:?}")
    }
}
