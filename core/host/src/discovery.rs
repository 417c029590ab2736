//! Finds the etcds of one node, on this host or over ssh, whether they run or not. Nothing is changed there.
//!
//! Any pod can run a process named etcd as root, so settings come only from sources that root or the caller controls:
//! system units and their processes, manifests that root owns, Docker's containers, and the caller's own processes
//! outside containers.

mod containers;
pub(crate) mod files;
mod host_entry;
mod kubernetes;
pub(crate) mod processes;
mod tls;
mod units;

use std::net::IpAddr;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{ErrorInfo, Result, SendState};
use etcdsh_base::id::MemberId;
use etcdsh_base::member::Member;
use etcdsh_base::units::{escape_word, quote_argument};
use etcdsh_client::profile::TimeLimits;
use etcdsh_storage::format::wal::WalMetadata;
use itertools::Itertools;

use crate::data::dirs::MemberDirs;
use crate::docker::Container;
use crate::settings::{CONFIG_FILE, EtcdSettings};
use crate::{DataOwner, StoredState};
use files::{FileView, NodeAccess};

/// The ways to a cluster from a host on which no etcd was found.
pub const NAME_A_CLUSTER: &str = "write a profile: run `profile init` with sudo on an etcd node, `profile init --ssh USER@HOST` for \
                                  another node, or `profile init --statefulset NAMESPACE/NAME` for a StatefulSet. A Docker container \
                                  that was removed must first be created again; see docs/guides/docker.md";

#[derive(Debug, Clone, thiserror::Error, ErrorInfo)]
#[info(code = "discovery_failed", sent = SendState::Never)]
pub enum DiscoveryError {
    #[error("no etcd was found on {place}")]
    #[help(
        "{NAME_A_CLUSTER}. If a static pod's manifest was moved away, move it to the directory etcdsh-parked beside the \
         manifests directory"
    )]
    NoEtcd { place: String },
    #[error(
        "the etcd on {place} runs in a container that no unit or static pod starts, and that `docker` does not manage"
    )]
    #[help("write the profile by hand, with custom commands; see docs/guides/hosts.md")]
    InContainer { place: String },
    #[error("the Docker containers on {place} could not be listed: {why}")]
    #[help("if etcd runs in one of them, run the command with sudo, and check that Docker is running")]
    NoDocker { place: String, why: String },
    #[error("no Docker container on {place} is called {name} and runs etcd")]
    #[help(if !list.is_empty(), "the containers with etcd are {list}")]
    #[help("`docker ps --all` lists the containers; a static pod is found without `--container`")]
    NoContainer { place: String, name: String, list: String },
    #[error("the settings of the container {name} on {place} cannot be read: {why}")]
    #[help("check its configuration file, and run the command with sudo")]
    BadContainer { place: String, name: String, why: String },
    #[error("the containers on {place} form several clusters: {list}")]
    #[info(code = "discovery_ambiguous")]
    #[help("write a profile for one of them, for example with `profile init --container {example}`")]
    SeveralClusters { place: String, list: String, example: String },
    #[error(
        "the container {name} on {place} publishes no fixed client port for this host, which cannot reach its address either"
    )]
    #[help(
        "run the command on the Docker host, or forward the port and pass that URL as `--endpoints`. Otherwise {steps}"
    )]
    NoPublishedPort { place: String, name: String, steps: String },
    #[error("the etcd in the container {name} on {place} accepts clients only from inside that container")]
    #[help("{steps}")]
    LoopbackInContainer { place: String, name: String, steps: String },
    #[error("discovery on this host is disabled")]
    #[help(
        "unset ETCDSH_DISCOVERY, or use `profile init --ssh USER@HOST` or `profile init --statefulset NAMESPACE/NAME`"
    )]
    Disabled,
    #[error("one of the etcds on {place} must be chosen: {list}")]
    #[info(code = "discovery_ambiguous")]
    #[help("write a profile for one of them, for example with `profile init --member {example}`")]
    Ambiguous { place: String, list: String, example: String },
    #[error("this user is not allowed to read {} on {place}, which is needed to connect to etcd", escape_word(path))]
    #[info(code = "discovery_denied")]
    #[help("run the command with sudo; over ssh, log in as root or as a user who can use sudo without a password")]
    Denied { place: String, path: String },
    #[error("the file {} of the etcd on {place} is missing or invalid", escape_word(path))]
    #[help("restore the file, or use another node of the cluster")]
    BadFile { place: String, path: String },
    #[error("the path {} of the etcd on {place} leads outside the mounts of its container", escape_word(path))]
    #[help("pass `--endpoints`, `--cacert`, `--cert` and `--key`, or set them in a profile")]
    OutsideMounts { place: String, path: String },
    #[error("the etcd on {place} requires a client certificate, but none of its certificates can act as a client")]
    #[help("name a client certificate with `profile init --cert FILE --key FILE`")]
    NoClientCertificate { place: String },
    #[error("the etcd on {place} has no client URL that can be used from this host")]
    #[help("run the command on that node, or forward its port and pass the local URL as `--endpoints`")]
    NoClientUrl { place: String },
}

/// Returns whether a call may examine this host. A caller without an environment, such as a test, may not.
pub fn is_enabled(dirs: &CallerDirs) -> bool {
    let is_off = |value: String| ["off", "false", "no", "0"].contains(&&*value.to_lowercase());
    dirs.variables.is_available() && !dirs.variables.read("ETCDSH_DISCOVERY").is_some_and(is_off)
}

/// What starts an etcd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EtcdStarter {
    Unit { unit: String, env_file: Option<String> },
    StaticPod { manifest: String, file_check: Option<String> },
    K3s { unit: Option<String> },
    Docker { container: String },
    Caller { pid: String },
}

impl EtcdStarter {
    /// Returns its kind in words, and its name.
    fn split_label(&self) -> (&str, &str) {
        match self {
            EtcdStarter::Unit { unit, .. } => ("unit", unit),
            EtcdStarter::StaticPod { manifest, .. } => ("static pod", manifest),
            EtcdStarter::K3s { .. } => ("embedded in", "k3s"),
            EtcdStarter::Docker { container } => ("container", container),
            EtcdStarter::Caller { pid } => ("process", pid),
        }
    }
}

impl std::fmt::Display for EtcdStarter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (kind, name) = self.split_label();
        write!(f, "{kind} {}", escape_word(name))
    }
}

/// An etcd on a node.
#[derive(Debug, Clone)]
pub struct FoundEtcd {
    pub starter: EtcdStarter,
    /// The reason why its settings are unknown.
    pub problem: Option<DiscoveryError>,
    /// The data directory on the node, unless it exists only in a container.
    pub data_dir: Option<String>,
    pub wal_dir: Option<String>,
    node: NodeAccess,
    /// Paths are those that etcd sees.
    settings: EtcdSettings,
    view: FileView,
    /// Its container, if Docker was asked.
    container: Option<Container>,
}

/// The etcds of a node.
#[derive(Debug, Clone)]
pub struct NodeEtcds {
    place: String,
    pub etcds: Vec<FoundEtcd>,
    /// A path that may hide an etcd from this user.
    denied: Option<DiscoveryError>,
    /// True if the process of an etcd runs under Docker or Podman.
    has_container: bool,
    /// The result of asking Docker, once it was asked.
    docker: Option<Result<(), DiscoveryError>>,
    node: NodeAccess,
}

impl NodeEtcds {
    /// Examines this host, or an ssh destination, without asking Docker.
    pub async fn examine(ctx: &CallerContext<'_>, host: Option<&str>, limits: TimeLimits) -> Result<Self> {
        let node = NodeAccess::open(ctx, host, limits).await?;
        let mut running = processes::list_running(ctx, &node, "etcd").await?;
        let units = units::find_units(ctx, &node, &mut running).await?;

        let has_container = running.iter().any(|process| process.is_in_container);
        let place = node.machine.machine_name();
        let mut found =
            NodeEtcds { place, etcds: units.used, denied: None, has_container, docker: None, node: node.clone() };
        kubernetes::add_etcds(ctx, &node, &mut found).await?;

        for process in running.iter().filter(|process| process.is_callers) {
            let Some((settings, view)) = process.read_setup(ctx, &node).await? else { continue };
            let starter = EtcdStarter::Caller { pid: process.pid.clone() };
            let etcd = FoundEtcd::read(ctx, &node, starter, settings, view).await?;
            match found.etcds.iter_mut().find(|known| known.has_same_data(&etcd)) {
                Some(known) => *known = FoundEtcd { starter: known.starter.clone(), ..etcd },
                None => found.etcds.push(etcd),
            }
        }

        if found.is_empty() && !has_container {
            found.etcds = units.unused;
        }
        Ok(found)
    }

    pub fn machine_name(&self) -> &str {
        &self.place
    }

    pub fn is_empty(&self) -> bool {
        self.etcds.is_empty() && self.denied.is_none()
    }

    /// Returns the only etcd, or the one with this member name, unit, manifest, container or process ID. Any container
    /// can stand for the only cluster.
    pub fn choose(&self, wanted: Option<&str>) -> Result<&FoundEtcd, DiscoveryError> {
        let place = self.place.clone();
        let Some(first) = self.etcds.first() else {
            let absence = if self.has_container {
                DiscoveryError::InContainer { place }
            } else {
                DiscoveryError::NoEtcd { place }
            };
            return Err(self.denied.as_ref().or(self.docker_problem()).cloned().unwrap_or(absence));
        };

        if wanted.is_none() && self.etcds.iter().all(|etcd| etcd.container.is_some()) {
            return self.choose_among_containers();
        }

        let is_wanted = |etcd: &&FoundEtcd| wanted.is_none_or(|wanted| etcd.is_called(wanted));
        if let Ok(only) = self.etcds.iter().filter(is_wanted).exactly_one() {
            return match &only.problem {
                Some(problem) => Err(problem.clone()),
                None => Ok(only),
            };
        }

        let mut problems = self.etcds.iter().filter_map(|etcd| etcd.problem.clone());
        if let Some(denied) = problems.find(|problem| matches!(problem, DiscoveryError::Denied { .. })) {
            return Err(denied);
        }

        let list = self.etcds.iter().map(FoundEtcd::describe_as_choice).join("; ");
        let (_, first_label) = first.starter.split_label();
        Err(DiscoveryError::Ambiguous { place, list, example: quote_argument(first_label) })
    }
}

impl FoundEtcd {
    /// Completes flags and variables with the config file, and locates the directories.
    async fn read(
        ctx: &CallerContext<'_>,
        node: &NodeAccess,
        starter: EtcdStarter,
        settings: EtcdSettings,
        view: FileView,
    ) -> Result<Self> {
        let mut etcd = FoundEtcd {
            starter,
            problem: None,
            data_dir: None,
            wal_dir: None,
            node: node.clone(),
            settings,
            view,
            container: None,
        };

        if let Some(path) = etcd.settings.config_file.as_deref().or(etcd.get(CONFIG_FILE)) {
            let parse = |(path, text): (String, String)| {
                EtcdSettings::parse_config_file(&text).ok_or_else(|| node.bad_file_error(&path))
            };
            match etcd.read_file(ctx, path).await?.and_then(parse) {
                Ok(settings) => etcd.settings = settings,
                Err(problem) => return Ok(FoundEtcd { problem: Some(problem), ..etcd }),
            }
        }

        etcd.data_dir = etcd.view.locate(ctx, &node.machine, &etcd.settings.data_dir()).await?.ok();
        if let Some(path) = etcd.get("wal-dir") {
            etcd.wal_dir = etcd.view.locate(ctx, &node.machine, path).await?.ok();
        }
        Ok(etcd)
    }

    /// Reads a file by the path that etcd sees. Returns its path on the node, and its text.
    async fn read_file(&self, ctx: &CallerContext<'_>, path: &str) -> Result<Result<(String, String), DiscoveryError>> {
        Ok(match self.view.locate(ctx, &self.node.machine, path).await? {
            Ok(path) => self.node.read_file(ctx, &path).await?.map(|text| (path, text)),
            Err(problem) => Err(problem),
        })
    }

    /// Returns a setting, unless it is an unset variable of a unit.
    fn get(&self, flag: &str) -> Option<&str> {
        self.settings.get(flag).filter(|value| !value.is_empty() && !value.starts_with('$'))
    }

    /// Returns true if a word is its member name, unit, manifest or process ID.
    fn is_called(&self, word: &str) -> bool {
        let (_, label) = self.starter.split_label();
        [self.name(), label, label.trim_end_matches(".service")].contains(&word)
    }

    fn has_same_data(&self, other: &FoundEtcd) -> bool {
        self.data_dir.is_some() && self.data_dir == other.data_dir
    }

    pub fn name(&self) -> &str {
        self.get("name").unwrap_or("default")
    }

    pub fn forces_new_cluster(&self) -> bool {
        self.settings.forces_new_cluster()
    }

    /// Returns the ssh destination of its node; none for this host.
    pub fn ssh_destination(&self) -> Option<&str> {
        self.node.host.as_deref()
    }

    pub fn needs_sudo(&self) -> bool {
        self.node.machine.sudo
    }

    pub fn machine_name(&self) -> String {
        self.node.machine.machine_name()
    }

    pub fn describe_at(&self, endpoint: &Endpoint) -> String {
        format!("{} at {endpoint} ({})", escape_word(self.name()), self.starter)
    }

    fn describe_as_choice(&self) -> String {
        match self.client_urls().first() {
            Some(url) if self.problem.is_none() && !self.needs_own_endpoint() => self.describe_at(url),
            _ => self.starter.to_string(),
        }
    }

    fn parse_urls(&self, flag: &str, default: &str) -> Vec<Endpoint> {
        self.get(flag).unwrap_or(default).split(',').filter_map(|url| Endpoint::parse(url, false).ok()).collect()
    }

    pub fn peer_urls(&self) -> Vec<Endpoint> {
        self.parse_urls("initial-advertise-peer-urls", self.get("listen-peer-urls").unwrap_or("http://localhost:2380"))
    }

    /// Returns true if it is set up to listen at a loopback endpoint, as one of these members.
    pub fn is_member_at(&self, endpoint: &Endpoint, members: &[Member]) -> bool {
        let is_endpoint = |url: &Endpoint| {
            url.is_loopback() && url.port() == endpoint.port() && url.uses_tls() == endpoint.uses_tls()
        };
        if self.needs_own_endpoint() {
            let is_listed = members.iter().any(|member| member.name == self.name());
            return is_listed && self.find_published_endpoint("127.0.0.1").is_some_and(|url| is_endpoint(&url));
        }

        // A member that first ran with the defaults keeps their peer URL in the list, whatever its settings say.
        let is_own = |member: &Member| self.has_peer_url(member) || list_routable(&member.peer_urls).next().is_none();
        let is_listed = members.iter().any(|member| member.name == self.name() && is_own(member));
        is_listed && self.client_urls().iter().any(is_endpoint)
    }

    pub fn has_peer_url(&self, member: &Member) -> bool {
        let mut urls = member.peer_urls.iter().filter_map(|url| Endpoint::parse(url, false).ok());
        self.problem.is_none() && urls.any(|url| self.peer_urls().contains(&url))
    }

    /// Returns its peer URLs if the member has moved. Its settings may also be outdated, after a `member update`; then
    /// it listens at a URL of the member list.
    pub fn find_new_peer_urls(&self, member: &Member) -> Option<Vec<String>> {
        let configured = self.peer_urls();
        if self.problem.is_some() || self.has_peer_url(member) || !configured.iter().any(is_routable) {
            return None;
        }

        let listeners = self.parse_urls("listen-peer-urls", "http://localhost:2380");
        let ssh_host = self.ssh_destination().and_then(|destination| destination.rsplit('@').next());
        let is_name = |url: &Endpoint| url.host().trim_matches(['[', ']']).parse::<std::net::IpAddr>().is_err();
        let is_served = |url: &Endpoint| {
            // A name may have moved with its host.
            let is_lasting_name = is_name(url) && !configured.iter().any(is_name);
            let is_on_node = is_lasting_name || ssh_host == Some(url.host());
            listeners.iter().any(|listener| {
                let is_same_port = listener.port() == url.port() && listener.uses_tls() == url.uses_tls();
                listener == url || (is_same_port && is_on_node && (is_wildcard(listener) || is_name(url)))
            })
        };

        if list_routable(&member.peer_urls).any(|url| is_served(&url)) {
            return None;
        }
        Some(configured.iter().map(Endpoint::to_string).collect())
    }

    /// Lists the URLs at which this host may reach it, the most promising first.
    fn client_urls(&self) -> Vec<Endpoint> {
        let listened = self.parse_urls("listen-client-urls", "http://localhost:2379");
        let advertised = self.parse_urls("advertise-client-urls", "");

        let is_served = |url: &&Endpoint| listened.iter().any(|listener| listens_at(listener, url));
        let mut urls: Vec<_> = advertised.iter().filter(is_served).cloned().collect();
        urls.extend(listened.iter().cloned());

        // A wildcard is no address to connect to, so the known addresses of the node take its place.
        for url in listened.iter().filter(|url| is_wildcard(url)) {
            urls.extend(self.peer_urls().iter().filter_map(|peer| replace_host(url, peer.host())));
            if let Some(loopback) = replace_host(url, "127.0.0.1") {
                urls.push(loopback);
            }
        }

        urls.extend(advertised);
        let local = listened.iter().filter(|url| url.is_loopback() || is_wildcard(url));
        urls.extend(local.filter_map(|url| replace_host(url, "localhost")));

        let is_on_this_host = self.node.host.is_none();
        urls.retain(|url| is_routable(url) || (is_on_this_host && url.is_loopback()));
        urls
    }

    /// Returns the members of `--initial-cluster`, or else only this one. They have no IDs. Those on other hosts are
    /// assumed to have the same client port as this one.
    pub fn initial_members(&self) -> Vec<Member> {
        let mut entries = self.list_initial_entries();
        let own_name = self.find_initial_name();
        if entries.iter().all(|(name, _)| *name != own_name) {
            entries.extend(self.peer_urls().into_iter().map(|url| (own_name.clone(), url)));
        }

        let own_client_url = self.client_urls().into_iter().find(is_routable);
        let mut members: Vec<Member> = Vec::new();
        for (name, peer) in entries {
            if let Some(known) = members.iter_mut().find(|known| known.name == name) {
                known.peer_urls.push(peer.to_string());
                continue;
            }

            let client_url = own_client_url.as_ref().and_then(|url| replace_host(url, peer.host()));
            members.push(Member {
                id: MemberId(0),
                name,
                peer_urls: vec![peer.to_string()],
                client_urls: client_url.iter().map(Endpoint::to_string).collect(),
                is_learner: false,
            });
        }
        members
    }

    /// Parses `--initial-cluster`. If its only name is for more hosts than this member advertises, it was meant for several
    /// members, which get a number each.
    fn list_initial_entries(&self) -> Vec<(String, Endpoint)> {
        let entries = self.get("initial-cluster").unwrap_or_default().split(',').filter_map(|it| it.split_once('='));
        let parse = |(name, url): (&str, &str)| Some((name.trim().to_owned(), Endpoint::parse(url, false).ok()?));
        let mut entries: Vec<_> = entries.filter_map(parse).collect();

        let hosts = entries.iter().map(|(_, url)| url.host()).unique().count();
        if entries.iter().map(|(name, _)| name).all_equal() && hosts > self.peer_urls().len() {
            for (number, (name, _)) in (1..).zip(&mut entries) {
                *name = format!("{name}{number}");
            }
        }
        entries
    }

    /// Returns its name, unless `--initial-cluster` lacks that, and has another one for its peer URL.
    fn find_initial_name(&self) -> String {
        let entries = self.list_initial_entries();
        let by_name = entries.iter().find(|(name, _)| name == self.name());
        let entry = by_name.or_else(|| entries.iter().find(|(_, url)| self.peer_urls().contains(url)));
        entry.map_or(self.name(), |(name, _)| name).to_owned()
    }

    fn member_dirs(&self) -> Option<MemberDirs> {
        Some(MemberDirs {
            machine: self.node.machine.clone(),
            data: self.data_dir.clone()?,
            wal: self.wal_dir.clone(),
            inside: None,
            archives: None,
        })
    }

    /// Returns whether its settings name a data directory, or the default one has data.
    pub async fn has_own_data_dir(&self, ctx: &CallerContext<'_>) -> Result<bool> {
        let Some(dirs) = self.member_dirs() else { return Ok(self.get("data-dir").is_some()) };
        Ok(self.get("data-dir").is_some() || dirs.read_owner(ctx).await? != DataOwner::None)
    }

    /// Reads its IDs and its members from its disk, if that has valid data.
    pub async fn read_stored(&self, ctx: &CallerContext<'_>) -> Option<(WalMetadata, StoredState)> {
        let dirs = self.member_dirs()?;
        let DataOwner::Member { member, cluster } = dirs.read_owner(ctx).await.ok()? else { return None };

        let state = dirs.read_stored_state(ctx).await.ok()?;
        if state.members.is_empty() {
            return None;
        }
        Some((WalMetadata { member, cluster }, state))
    }
}

/// Returns those of a member's URLs that mean the same on every host.
pub fn list_routable(urls: &[String]) -> impl Iterator<Item = Endpoint> {
    urls.iter().filter_map(|url| Endpoint::parse(url, false).ok()).filter(is_routable)
}

/// Returns true if a listener accepts the connections to a URL of its host.
fn listens_at(listener: &Endpoint, url: &Endpoint) -> bool {
    let is_wildcard_on_port = is_wildcard(listener) && listener.port() == url.port();
    listener == url || is_wildcard_on_port
}

pub(crate) fn is_routable(url: &Endpoint) -> bool {
    !url.is_loopback() && !is_wildcard(url)
}

pub(crate) fn is_wildcard(url: &Endpoint) -> bool {
    url.host().parse::<IpAddr>().is_ok_and(|address| address.is_unspecified())
}

pub(crate) fn replace_host(url: &Endpoint, host: &str) -> Option<Endpoint> {
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    Endpoint::parse(&format!("{host}:{}", url.port()), url.uses_tls()).ok()
}
