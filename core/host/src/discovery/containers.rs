//! The etcds in the Docker containers of a node, and the clusters that they form. Only root and the group `docker` can
//! create a container, so its settings are trusted.

mod endpoints;
#[cfg(test)]
mod tests;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::member::Member;
use etcdsh_base::units::{escape_word, quote_argument};
use etcdsh_client::profile::TimeLimits;
use itertools::Itertools;

use super::files::NodeAccess;
use super::processes::PROXY_COMMANDS;
use super::{DiscoveryError, EtcdStarter, FoundEtcd, NodeEtcds};
use crate::docker::{Container, list_containers};
use crate::settings::{DISCOVERY_FLAGS, EtcdSettings, file_name};

const PROJECT_LABEL: &str = "com.docker.compose.project";
const SERVICE_LABEL: &str = "com.docker.compose.service";
/// The labels of containers that a kubelet or Swarm would replace as soon as they stop.
const ORCHESTRATOR_LABELS: [&str; 2] = ["io.kubernetes.pod.name", "com.docker.swarm.task.id"];

impl NodeEtcds {
    /// Examines a node, and also its containers if it has no other etcd.
    pub async fn examine_with_containers(
        ctx: &CallerContext<'_>,
        host: Option<&str>,
        limits: TimeLimits,
    ) -> Result<Self> {
        let mut found = NodeEtcds::examine(ctx, host, limits).await?;
        if found.is_empty() {
            found.add_containers(ctx).await?;
        }
        Ok(found)
    }

    /// Adds the etcds in containers, the running ones first. Docker is asked only once.
    pub async fn add_containers(&mut self, ctx: &CallerContext<'_>) -> Result<()> {
        if self.docker.is_some() {
            return Ok(());
        }

        let mut containers = match ask_docker(ctx, &self.node).await? {
            Ok(containers) => containers,
            Err(why) => {
                self.docker = Some(Err(DiscoveryError::NoDocker { place: self.place.clone(), why }));
                return Ok(());
            }
        };
        self.docker = Some(Ok(()));
        containers.retain(may_be_member);
        containers.sort_by_key(|container| !container.is_running());

        for container in containers {
            if let Some(etcd) = read_etcd(ctx, &self.node, container).await? {
                add_container(&mut self.etcds, etcd);
            }
        }
        Ok(())
    }

    /// Returns the reason why its containers are unknown.
    pub fn docker_problem(&self) -> Option<&DiscoveryError> {
        self.docker.as_ref()?.as_ref().err()
    }

    /// Returns the etcd in the container with this name or ID.
    pub fn choose_container(&self, wanted: &str) -> Result<&FoundEtcd, DiscoveryError> {
        let has_name = |etcd: &&FoundEtcd| etcd.container_name() == Some(wanted);
        // Docker shows twelve digits of an ID.
        let has_id = |etcd: &&FoundEtcd| {
            wanted.len() >= 12 && etcd.container.as_ref().is_some_and(|container| container.id().starts_with(wanted))
        };
        if let Some(etcd) = self.etcds.iter().find(has_name).or_else(|| self.etcds.iter().find(has_id)) {
            return etcd.problem.clone().map_or(Ok(etcd), Err);
        }
        if let Some(problem) = self.docker_problem() {
            return Err(problem.clone());
        }

        let list = self.etcds.iter().filter_map(FoundEtcd::container_name).sorted().map(escape_word).join(", ");
        Err(DiscoveryError::NoContainer { place: self.place.clone(), name: escape_word(wanted), list })
    }

    /// Lists an etcd first, and then the other containers of its cluster.
    pub fn list_cluster_of<'n>(&'n self, etcd: &'n FoundEtcd) -> Vec<&'n FoundEtcd> {
        let is_itself = |other: &&FoundEtcd| other.starter == etcd.starter;
        let own = group_by_cluster(&self.etcds).into_iter().find(|cluster| cluster.iter().any(is_itself));
        let others = own.into_iter().flatten().filter(|other| !is_itself(other));
        [etcd].into_iter().chain(others).collect()
    }

    /// Forgets the containers of other clusters, which may have the same names and peer URLs in their own networks.
    pub fn keep_cluster_of(&mut self, etcd: &FoundEtcd) {
        if etcd.container.is_some() {
            self.etcds = self.list_cluster_of(etcd).into_iter().cloned().collect();
        }
    }

    /// Returns one container of the only cluster that they form.
    pub(super) fn choose_among_containers(&self) -> Result<&FoundEtcd, DiscoveryError> {
        let clusters = group_by_cluster(&self.etcds);
        if let [only] = &clusters[..]
            && let Some(etcd) = only.iter().copied().min_by_key(|etcd| etcd.problem.is_some())
        {
            return etcd.problem.clone().map_or(Ok(etcd), Err);
        }

        let list = clusters.iter().map(|cluster| describe_cluster(cluster)).join("; ");
        let mut example = quote_argument(self.etcds.iter().find_map(FoundEtcd::container_name).unwrap_or("NAME"));
        if let Some(destination) = &self.node.host {
            example += &format!(" --ssh {}", quote_argument(destination));
        }
        Err(DiscoveryError::SeveralClusters { place: self.place.clone(), list, example })
    }
}

/// Lists all containers, or says why Docker cannot be asked.
async fn ask_docker(ctx: &CallerContext<'_>, node: &NodeAccess) -> Result<Result<Vec<Container>, String>> {
    // The ports and volumes of a remote daemon are not those of this host.
    let daemon = ctx.caller_dirs().variables.read("DOCKER_HOST").unwrap_or_default();
    if node.host.is_none() && ["ssh://", "tcp://"].iter().any(|scheme| daemon.starts_with(scheme)) {
        return Ok(Err("DOCKER_HOST names a remote daemon, which needs `profile init --ssh USER@HOST`".to_owned()));
    }

    // A request would start Docker through its socket, and with it the containers.
    if node.query(ctx, &["systemctl", "is-active", "docker.socket", "docker.service"]).await? == "active\ninactive\n" {
        return Ok(Err("docker.service is stopped".to_owned()));
    }

    let listed = list_containers(ctx, &node.machine).await;
    ctx.check_cancelled()?;
    Ok(listed.map_err(|error| error.to_single_line()))
}

/// Returns false for proxies, for leftovers of single commands, for orchestrated containers, and for most other programs.
fn may_be_member(container: &Container) -> bool {
    let words = container.words();
    // Elsewhere, such a word may be the name of the member.
    let is_proxy = words
        .iter()
        .tuple_windows::<(_, _)>()
        .any(|(program, next)| file_name(program) == "etcd" && PROXY_COMMANDS.contains(&next.as_str()));
    let only_prints = words.iter().any(|word| ["--version", "-version", "--help"].contains(&word.as_str()));
    let is_orchestrated = ORCHESTRATOR_LABELS.iter().any(|label| container.label(label).is_some());
    let is_one_off = container.label("com.docker.compose.oneoff") == Some("True");
    if is_orchestrated || is_one_off || is_proxy || only_prints {
        return false;
    }

    container.runs_etcd() || is_named_after_etcd(container)
}

fn is_named_after_etcd(container: &Container) -> bool {
    container.image().contains("etcd") || container.name().contains("etcd")
}

/// Returns true if a container starts etcd. A word of its command may be a directory named etcd, and a project may give
/// etcd's variables to all its services.
fn is_member(container: &Container, settings: &EtcdSettings) -> bool {
    if container.is_bitnami() || container.starts_etcd_directly() {
        return true;
    }

    let is_configured = settings.get("listen-client-urls").is_some() || settings.config_file.is_some();
    let is_client = container.words().iter().any(|word| ["etcdctl", "etcdutl"].contains(&file_name(word)));
    is_configured && (!settings.has_wrapper || (container.image().contains("etcd") && !is_client))
}

async fn read_etcd(ctx: &CallerContext<'_>, node: &NodeAccess, container: Container) -> Result<Option<FoundEtcd>> {
    let read = container.read_settings(ctx, &node.machine).await;
    ctx.check_cancelled()?;

    let (settings, why) = match read {
        Err(error) => (container.start_settings(), Some(error.to_single_line())),
        Ok(settings) => match &settings.config_file {
            Some(file) if settings.config_text.is_empty() => {
                let why = format!("its configuration file {} is missing or empty", escape_word(file));
                (settings, Some(why))
            }
            // Without its path, the file is not read again.
            Some(_) => (EtcdSettings::parse_config_file(&settings.config_text).unwrap_or(settings), None),
            None => (settings, None),
        },
    };
    if !is_member(&container, &settings) {
        return Ok(None);
    }

    let name = container.name().to_owned();
    let mut etcd = FoundEtcd::from_container(node, container, settings);
    etcd.problem =
        why.map(|why| DiscoveryError::BadContainer { place: etcd.machine_name(), name: escape_word(&name), why });
    if let Some(unit) = find_starting_unit(ctx, node, &name).await? {
        etcd.starter = EtcdStarter::Unit { unit, env_file: None };
    }
    Ok(Some(etcd))
}

/// Finds a unit that stays attached to a container. systemd would start that container again after `docker stop`.
async fn find_starting_unit(ctx: &CallerContext<'_>, node: &NodeAccess, container: &str) -> Result<Option<String>> {
    let name = container.replace('.', r"\.");
    let pattern = format!("^ExecStart=.*docker (start (-a|--attach) +|run .*--name[= ]){name}( |$)");
    let files = node.query(ctx, &["grep", "-rlE", "--include=*.service", &pattern, "/etc/systemd/system"]).await?;
    Ok(files.lines().next().map(|file| file_name(file).to_owned()))
}

/// Adds a container, unless its etcd is known: from the unit that runs it, or from a newer container with its data.
fn add_container(etcds: &mut Vec<FoundEtcd>, etcd: FoundEtcd) {
    match etcds.iter_mut().find(|known| known.has_same_data(&etcd) || known.starter == etcd.starter) {
        Some(known) => known.container = known.container.take().or(etcd.container),
        None => etcds.push(etcd),
    }
}

/// Groups the etcds that are set up to be each other's peers. Each other etcd is a group of its own.
fn group_by_cluster(etcds: &[FoundEtcd]) -> Vec<Vec<&FoundEtcd>> {
    let mut links: Vec<_> = etcds.iter().cartesian_product(etcds).filter(|(etcd, peer)| etcd.has_peer(peer)).collect();
    // Several projects may use the same names in a shared network.
    links.sort_by_key(|(etcd, peer)| etcd.project() != peer.project());

    let mut clusters: Vec<Vec<&FoundEtcd>> = etcds.iter().map(|etcd| vec![etcd]).collect();
    for (etcd, peer) in links {
        let is_linked = |cluster: &Vec<&FoundEtcd>| {
            cluster.iter().any(|own| [&etcd.starter, &peer.starter].contains(&&own.starter))
        };
        let merged: Vec<_> = clusters.iter().filter(|cluster| is_linked(cluster)).flatten().copied().collect();

        if merged.iter().map(|member| member.name()).all_unique() {
            let position = clusters.iter().position(is_linked).unwrap_or_default();
            clusters.retain(|cluster| !is_linked(cluster));
            clusters.insert(position, merged);
        }
    }
    clusters
}

fn describe_cluster(cluster: &[&FoundEtcd]) -> String {
    let names = cluster.iter().filter_map(|etcd| etcd.container_name()).sorted().map(escape_word).join(", ");
    let is_running = cluster.iter().flat_map(|etcd| &etcd.container).any(Container::is_running);
    if is_running { names } else { format!("{names} (stopped)") }
}

impl FoundEtcd {
    fn from_container(node: &NodeAccess, container: Container, settings: EtcdSettings) -> Self {
        let view = container.file_view();
        FoundEtcd {
            starter: EtcdStarter::Docker { container: container.name().to_owned() },
            problem: None,
            data_dir: view.map_path(&settings.data_dir()),
            wal_dir: settings.get("wal-dir").and_then(|path| view.map_path(path)),
            node: node.clone(),
            settings,
            view,
            container: Some(container),
        }
    }

    /// Returns the name of its container, if that was examined. A unit may start it.
    pub fn container_name(&self) -> Option<&str> {
        self.container.as_ref().map(Container::name)
    }

    fn project(&self) -> Option<&str> {
        self.container.as_ref()?.label(PROJECT_LABEL)
    }

    /// Returns true if its peers reach it inside a Docker network. Their URLs then name containers, and not hosts.
    pub fn has_private_peers(&self) -> bool {
        let Some(container) = self.isolated_container() else { return false };

        let listeners = self.parse_urls("listen-peer-urls", "http://localhost:2380");
        let is_published = listeners.iter().any(|listener| !container.list_fixed_ports(listener.port()).is_empty());
        let own_names = [Some(container.name()), container.label(SERVICE_LABEL)];
        !is_published || self.peer_urls().iter().any(|url| own_names.contains(&Some(url.host())))
    }

    /// Returns true if its settings make the etcd in another container a member of its cluster.
    fn has_peer(&self, other: &FoundEtcd) -> bool {
        let Some((own, theirs)) = self.container.as_ref().zip(other.container.as_ref()) else { return false };
        let shares_network = own.networks().iter().any(|network| theirs.networks().contains(network));
        if self.name() == other.name() || (other.has_private_peers() && !shares_network) {
            return false;
        }

        let is_other = |member: &Member| member.name == other.name() && other.has_peer_url(member);
        let has_same_discovery =
            DISCOVERY_FLAGS.into_iter().any(|flag| self.get(flag).is_some() && self.get(flag) == other.get(flag));
        self.initial_members().iter().any(is_other) || has_same_discovery
    }
}
