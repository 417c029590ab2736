//! Finds all members of a cluster and their hosts, starting from one etcd. Any member may be down or have lost its
//! data.

use etcdsh_base::concurrent::join_all;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_client::profile::{HostsConfig, Profile, SettingList, check_ssh_destination};
use etcdsh_host::discovery::{DiscoveryError, FoundEtcd, NodeEtcds, list_routable};
use etcdsh_host::with_container_lookup;

use crate::ops::prelude::*;

/// The members that one etcd knows, from its response or from its disk.
#[derive(Clone)]
pub(super) struct KnownMembers {
    pub(super) cluster_id: ClusterId,
    pub(super) members: Vec<Member>,
    applied_index: u64,
    /// The ID of that etcd itself.
    own_id: Option<MemberId>,
}

#[derive(Clone)]
pub(super) struct ExaminedEtcd {
    pub(super) etcd: FoundEtcd,
    pub(super) endpoint: Option<Endpoint>,
    /// The settings for its entry under `hosts` with which that endpoint is used.
    pub(super) endpoint_settings: SettingList,
    pub(super) known: Option<KnownMembers>,
}

impl ExaminedEtcd {
    fn is_alone(&self) -> bool {
        self.known.as_ref().is_some_and(|known| known.members.len() == 1)
    }

    /// Returns true if another etcd has the same member ID. A host may have been examined under several names.
    fn is_twin_of(&self, other: &ExaminedEtcd) -> bool {
        let read_ids = |found: &Self| found.known.as_ref().and_then(|known| Some((known.cluster_id, known.own_id?)));
        let is_same_etcd = self.etcd.name() == other.etcd.name() && self.etcd.peer_urls() == other.etcd.peer_urls();
        !is_same_etcd && read_ids(self).is_some() && read_ids(self) == read_ids(other)
    }

    /// Returns true if it was first started on its own, and got the same IDs as another etcd. Its member list then says
    /// nothing about the others.
    fn is_separate(&self, all: &[ExaminedEtcd]) -> bool {
        self.is_alone() && all.iter().any(|other| self.is_twin_of(other))
    }

    /// Returns the member that its settings describe.
    fn to_configured_member(&self) -> Member {
        Member {
            id: MemberId(0),
            name: self.etcd.name().to_owned(),
            peer_urls: self.etcd.peer_urls().iter().map(Endpoint::to_string).collect(),
            client_urls: Vec::new(),
            is_learner: false,
        }
    }
}

#[derive(Clone)]
pub(super) enum HostFinding {
    Found(Box<ExaminedEtcd>),
    /// ssh failed for this destination.
    Unreachable {
        host: String,
        problem: String,
    },
    /// The host has no etcd that could be the member.
    Missing {
        host: Option<String>,
        problem: String,
    },
    /// The only etcd on the host is another member, with this name.
    Foreign {
        host: String,
        name: String,
    },
    /// The host has no etcd at all, or its settings cannot be read.
    Unusable {
        host: String,
        error: DiscoveryError,
    },
}

impl HostFinding {
    pub(super) fn machine_name(&self) -> Option<String> {
        match self {
            Self::Found(found) => Some(found.etcd.machine_name()),
            Self::Missing { host, .. } => host.clone(),
            Self::Unreachable { host, .. } | Self::Foreign { host, .. } | Self::Unusable { host, .. } => {
                Some(host.clone())
            }
        }
    }
}

pub(super) struct ClusterSurvey {
    pub(super) cluster_id: Option<ClusterId>,
    pub(super) members: Vec<(Member, HostFinding)>,
}

impl ClusterSurvey {
    /// Names the members that are separate etcds with the same IDs.
    pub(super) fn list_separate(&self) -> Vec<String> {
        let mut all = Vec::new();
        for (_, finding) in &self.members {
            if let HostFinding::Found(found) = finding {
                all.push(ExaminedEtcd::clone(found));
            }
        }

        let separate = all.iter().filter(|found| all.iter().any(|other| other.is_alone() && found.is_twin_of(other)));
        separate.map(|found| escape_word(found.etcd.name())).collect()
    }
}

pub(super) struct MemberSearch<'s> {
    pub(super) ctx: &'s CallContext<'s>,
    /// The nodes that the user has named, or this host.
    pub(super) nodes: &'s [NodeEtcds],
    pub(super) first: &'s FoundEtcd,
    pub(super) ssh_user: Option<&'s str>,
    /// The TLS files and the user for requests.
    pub(super) connection: &'s Profile,
}

impl MemberSearch<'_> {
    pub(super) async fn survey_cluster(&self) -> Result<ClusterSurvey> {
        let first = self.examine_etcd(self.first).await?;
        let mut examined = vec![first.clone()];
        for etcd in self.nodes.iter().skip(1).flat_map(|node| &node.etcds).filter(|etcd| etcd.problem.is_none()) {
            examined.push(self.examine_etcd(etcd).await?);
        }

        // A member that is alone may have lost its data, and bootstrapped a cluster of its own.
        let mut unvisited = match &first.known {
            Some(known) if known.members.len() > 1 => known.members.clone(),
            _ => self.first.initial_members(),
        };
        let mut listed = unvisited.clone();
        let mut visited: Vec<(Member, HostFinding)> = Vec::new();

        // A host may have a newer member list, which leads to further hosts.
        loop {
            let findings = join_all(unvisited.iter().map(|member| self.find_host(member, &listed, &first))).await;
            self.ctx.check_cancelled()?;
            for (member, finding) in unvisited.into_iter().zip(findings) {
                let finding = finding?;
                if let HostFinding::Found(found) = &finding {
                    examined.push(ExaminedEtcd::clone(found));
                }
                visited.push((member, finding));
            }

            let (cluster_id, mut best) = choose_members(&first, &examined);
            unvisited = best.iter().filter(|member| find_visit(&visited, member).is_none()).cloned().collect();
            if unvisited.is_empty() {
                best.sort_by(Member::compare_by_name);
                let mut members = Vec::new();
                for member in best {
                    if let Some(finding) = find_visit(&visited, &member) {
                        members.push((member, finding.clone()));
                    }
                }
                return Ok(ClusterSurvey { cluster_id, members });
            }
            listed = best;
        }
    }

    /// Looks for the etcd of a member on the nodes that were examined already, and then at its own addresses.
    async fn find_host(&self, member: &Member, all: &[Member], first: &ExaminedEtcd) -> Result<HostFinding> {
        // Members without --name all have the same name.
        let has_namesake = |list: &[Member]| list.iter().filter(|other| other.name == member.name).count() > 1;
        let has_unique_name =
            !has_namesake(all) && !first.known.as_ref().is_some_and(|known| has_namesake(&known.members));
        let has_url = |etcd: &FoundEtcd| etcd.has_peer_url(member) && !is_other_member(etcd, member, all);
        let is_only_match = |etcd: &FoundEtcd| has_unique_name && is_member(etcd, member, all);

        if has_url(self.first) || is_only_match(self.first) {
            return Ok(HostFinding::Found(Box::new(first.clone())));
        }

        // A node that the user has named may have another address than the member list has for it.
        let by_url = self.nodes.iter().flat_map(|node| &node.etcds).find(|etcd| has_url(etcd));
        let mut named = self.nodes.iter().skip(1).flat_map(|node| &node.etcds);
        if let Some(etcd) = by_url.or_else(|| named.find(|etcd| is_only_match(etcd))) {
            return Ok(HostFinding::Found(Box::new(self.examine_etcd(etcd).await?)));
        }

        // The URLs of such a member name its container, at which no ssh server listens.
        if self.first.has_private_peers() {
            let host = self.first.ssh_destination().map(str::to_owned);
            return Ok(HostFinding::Missing { host, problem: "its container was not found".to_owned() });
        }

        // If the first etcd has moved, its settings may have the new addresses of the others.
        let own = all.iter().find(|own| own.name == self.first.name());
        if own.is_some_and(|own| self.first.find_new_peer_urls(own).is_some())
            && let Some(moved) = self.first.initial_members().into_iter().find(|moved| moved.name == member.name)
            && moved.peer_urls != member.peer_urls
            && let found @ HostFinding::Found(_) = self.visit_addresses(&moved, all).await?
        {
            return Ok(found);
        }
        self.visit_addresses(member, all).await
    }

    /// Examines the first host in the URLs of a member that ssh can reach.
    async fn visit_addresses(&self, member: &Member, all: &[Member]) -> Result<HostFinding> {
        let user = self.ssh_user.map(|user| format!("{user}@")).unwrap_or_default();
        let urls = list_routable(&member.peer_urls).chain(list_routable(&member.client_urls));
        let mut hosts: Vec<_> =
            urls.filter_map(|url| check_ssh_destination(format!("{user}{}", url.host())).ok()).collect();
        hosts.dedup();

        let mut failure = None;
        for host in hosts {
            let node = match self.examine_node(&host).await {
                Ok(node) => node,
                Err(error) => {
                    failure.get_or_insert(HostFinding::Unreachable { host, problem: error.to_single_line() });
                    continue;
                }
            };

            let etcds = node.etcds.iter().filter(|etcd| is_member(etcd, member, all));
            if let Some(etcd) = etcds.max_by_key(|etcd| (etcd.has_peer_url(member), etcd.name() == member.name)) {
                return Ok(HostFinding::Found(Box::new(self.examine_etcd(etcd).await?)));
            }
            return Ok(match node.choose(None) {
                Ok(other) if is_other_member(other, member, all) => HostFinding::Missing {
                    host: Some(host),
                    problem: format!("that host now runs {}", escape_word(other.name())),
                },
                Ok(other) => HostFinding::Foreign { host, name: escape_word(other.name()) },
                Err(DiscoveryError::Ambiguous { list, .. } | DiscoveryError::SeveralClusters { list, .. }) => {
                    HostFinding::Missing {
                        host: Some(host),
                        problem: format!("the host has only other members: {list}"),
                    }
                }
                Err(error) => HostFinding::Unusable { host, error },
            });
        }

        let problem = "no etcd with its peer URL was found".to_owned();
        Ok(failure.unwrap_or(HostFinding::Missing { host: None, problem }))
    }

    async fn examine_node(&self, host: &str) -> Result<NodeEtcds> {
        let mut node = NodeEtcds::examine_with_containers(self.ctx, Some(host), self.ctx.limits()).await?;
        if self.first.container_name().is_some() {
            node.add_containers(self.ctx).await?;
        }
        Ok(node)
    }

    /// Returns the connection to an etcd, and the settings that it needs under `hosts`. The user's flags come first.
    async fn prepare_connection(
        &self,
        etcd: &FoundEtcd,
        endpoint: Option<&Endpoint>,
    ) -> Result<(Profile, SettingList)> {
        let mut connection = self.connection.clone();
        let mut settings = SettingList::new();
        let Some(mut host) = etcd.describe_container_host(self.ctx, endpoint).await? else {
            return Ok((connection, settings));
        };

        if connection.tls.server_name.is_some() {
            host.server_name = None;
        }
        if self.ctx.require_settings()?.find_flag("endpoints").is_none() {
            settings.extend(host.endpoint.as_ref().map(|url| ("endpoint", url.to_string().into())));
            settings.extend(host.server_name.clone().map(|name| ("server_name", name.into())));
        }

        connection.endpoints.extend(endpoint.cloned());
        connection.hosts = Some(HostsConfig::Members([(etcd.name().to_owned(), host)].into()));
        Ok((with_container_lookup(connection, self.ctx.caller_dirs()), settings))
    }

    async fn examine_etcd(&self, etcd: &FoundEtcd) -> Result<ExaminedEtcd> {
        let endpoint = etcd.choose_endpoint(self.ctx).await?;
        let (connection, endpoint_settings) = self.prepare_connection(etcd, endpoint.as_ref()).await?;

        // Only the disk tells how recent a list is, whatever the user is allowed to ask.
        let mut known = etcd.read_stored(self.ctx).await.map(|(owner, state)| KnownMembers {
            cluster_id: owner.cluster,
            own_id: Some(owner.member),
            members: state.members,
            applied_index: state.applied_index,
        });

        if let Some(endpoint) = &endpoint
            && let Ok(list) = ask_endpoint(&connection, endpoint).await
            && known.as_ref().is_none_or(|stored| stored.cluster_id == list.cluster_id)
        {
            let applied_index = known.as_ref().map_or(0, |stored| stored.applied_index);
            let only_id = if let [only] = &list.members[..] { Some(only.id) } else { None };
            let own_id = known.and_then(|stored| stored.own_id).or(only_id);
            known = Some(KnownMembers { cluster_id: list.cluster_id, members: list.members, applied_index, own_id });
        }
        Ok(ExaminedEtcd { etcd: etcd.clone(), endpoint, endpoint_settings, known })
    }
}

/// Asks one server for its members, whatever its cluster.
pub(super) async fn ask_endpoint(
    profile: &Profile,
    endpoint: &Endpoint,
) -> Result<etcdsh_base::member::ClusterMembership> {
    let cluster = Cluster::new(Profile { endpoints: vec![endpoint.clone()], ..profile.clone() })?;
    cluster.node(endpoint)?.list_unchecked_members(cluster.call_deadline()).await
}

/// Returns what an earlier search has found for a member with the same name and peer URLs.
fn find_visit<'v>(visited: &'v [(Member, HostFinding)], member: &Member) -> Option<&'v HostFinding> {
    let (_, finding) =
        visited.iter().find(|(known, _)| known.peer_urls == member.peer_urls && known.name == member.name)?;
    Some(finding)
}

/// Returns true if an etcd has the name of another member, which may have got this one's old address.
fn is_other_member(etcd: &FoundEtcd, member: &Member, all: &[Member]) -> bool {
    etcd.name() != member.name && all.iter().any(|other| other.name == etcd.name())
}

/// etcd reads the peer URLs in its settings only at its first start, so they may be outdated.
fn is_member(etcd: &FoundEtcd, member: &Member, all: &[Member]) -> bool {
    if is_other_member(etcd, member, all) {
        return false;
    }

    let has_name = etcd.problem.is_none() && etcd.name() == member.name;
    etcd.has_peer_url(member) || has_name
}

/// Lists the members that separate etcds with the same IDs are set up to be. They were meant to form one cluster.
fn list_intended_members(first: &ExaminedEtcd, examined: &[ExaminedEtcd]) -> Vec<Member> {
    let mut members = first.etcd.initial_members();
    for twin in examined.iter().filter(|found| found.is_twin_of(first)) {
        // All etcds with defaults have the same peer URL, and may have the same name.
        let has_name = |member: &Member| member.name == twin.etcd.name() && member.name != first.etcd.name();
        let has_url =
            |member: &Member| twin.etcd.has_peer_url(member) && list_routable(&member.peer_urls).next().is_some();
        if !members.iter().any(|member| has_name(member) || has_url(member)) {
            members.push(twin.to_configured_member());
        }
    }
    members
}

/// Chooses the newest member list of the cluster to which the first etcd belongs. If no disk has one, the longest
/// `--initial-cluster` counts: kubeadm lists only the members that had joined before.
fn choose_members(first: &ExaminedEtcd, examined: &[ExaminedEtcd]) -> (Option<ClusterId>, Vec<Member>) {
    let has_first = |members: &[Member]| members.iter().any(|member| first.etcd.has_peer_url(member));
    // With --force-new-cluster, an etcd drops the others from its list, whether or not they are gone.
    let has_other_list = examined.iter().any(|found| found.known.is_some() && !found.etcd.forces_new_cluster());
    let is_forced = |found: &ExaminedEtcd| has_other_list && found.etcd.forces_new_cluster();
    let counts = |found: &&ExaminedEtcd| !found.is_separate(examined) && !is_forced(found);
    let lists = || examined.iter().filter(counts).flat_map(|found| &found.known);

    let own = first.known.as_ref();
    let largest =
        lists().filter(|list| has_first(&list.members)).max_by_key(|list| (list.members.len(), list.applied_index));
    if largest.is_none() && first.is_separate(examined) {
        return (own.map(|list| list.cluster_id), list_intended_members(first, examined));
    }

    // The first etcd may have been removed from its cluster.
    let of_peers = lists().find(|list| list.members.len() > 1);
    let chosen = match own {
        Some(own) if own.members.len() > 1 => Some(own),
        _ => largest.or(own).or(of_peers),
    };
    let cluster_id = chosen.map(|list| list.cluster_id);

    if let Some(newest) =
        lists().filter(|list| Some(list.cluster_id) == cluster_id).max_by_key(|list| list.applied_index)
    {
        return (cluster_id, newest.members.clone());
    }

    let initial = examined.iter().map(|found| found.etcd.initial_members()).filter(|members| has_first(members));
    (cluster_id, initial.max_by_key(Vec::len).unwrap_or_else(|| first.etcd.initial_members()))
}
