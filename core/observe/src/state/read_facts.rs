//! Reads the facts about an observed cluster. Each stage infers from the facts so far what else has to be read, and
//! only adds to them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use etcdsh_base::codes;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::error::Result;
use etcdsh_base::file::StagingDir;
use etcdsh_base::id::ClusterId;
use etcdsh_host::{CopiedPart, DiskCopy, HostProcessState};
use etcdsh_storage::format::wal::WalMetadata;
use etcdsh_storage::restore::NewCluster;
use futures_util::future::{LocalBoxFuture, join};

use super::compare::DataProber;
use super::data_copy::DataCopy;
use super::evidence::{MemberEvidence, ProcessFact};
use super::facts::{ClusterSetup, DataProbes, HostFacts, ProfileFacts, RecoveryFacts};
use super::gather::{EvidenceDepth, GatheredEvidence, find_owner, may_differ, probe_peer};
use super::inference::{
    describe_status, find_member, infer_intended, infer_observed, is_in_quorum, needs_configured_urls,
};
use super::leader_only::{are_only_stopped, is_leader_enough};
use super::member_lists::list_members_of;
use super::read_copy::read_log;
use super::read_host::read_host;
use super::rebuilds::read_lineage;
use super::small_cluster::{has_few_hosts, has_first_members};
use crate::call::context::CallContext;
use crate::hash::{MemberHasher, NeededMember};
use crate::hosts::{add_join_urls, find_driver, find_successor_urls};
use crate::serving_pods::read_rival_pod;
use crate::view::{ClusterView, HostObservation, MemberVerdict, MemberView};

/// A serving member may write the pages of its database while they are read.
pub(super) const LIVE_READ_ATTEMPTS: usize = 3;

pub(super) struct FactReader<'r> {
    pub(super) ctx: &'r CallContext<'r>,
    pub(super) depth: EvidenceDepth,
    /// The member whose data the operator has chosen.
    pub(super) source: Option<&'r str>,
    pub(super) hasher: MemberHasher,
}

/// Reads what the profile of a call says about a cluster.
pub(super) fn read_profile_facts(ctx: &CallContext<'_>, id: ClusterId) -> Result<ProfileFacts> {
    let cluster = ctx.require_cluster()?;
    let last = cluster.remembered_members().filter(|list| list.cluster_id == id);
    Ok(ProfileFacts {
        endpoints: cluster.profile().endpoints.len(),
        pinned: cluster.profile().cluster_id,
        is_tls: cluster.profile().tls.is_set(),
        layout: cluster.profile().layout().cloned(),
        setup: ClusterSetup::of_call(ctx, &[]),
        last_members: last.map(|list| list.members).unwrap_or_default(),
        all_members: cluster.list_members_ever_seen(&ctx.caller_dirs().state, id),
        initial_members: cluster
            .profile()
            .read_only_hosts
            .iter()
            .flat_map(|hosts| hosts.initial_members.clone())
            .collect(),
        has_larger_backup: false,
    })
}

impl<'r> FactReader<'r> {
    /// Reads all facts. The evidence of the result is about the cluster as it is.
    pub(super) fn read(
        self,
        view: ClusterView,
        hosts: &'r [HostObservation],
        profile: ProfileFacts,
    ) -> LocalBoxFuture<'r, Result<GatheredEvidence>> {
        Box::pin(async move {
            let ctx = self.ctx;
            let mut staging = None;
            if !hosts.is_empty() {
                match StagingDir::create_beside(&ctx.caller_dirs().state.join("stored")) {
                    Ok(created) => staging = Some(created),
                    // A check must work with a state directory that is full or read-only.
                    Err(_) if self.depth == EvidenceDepth::Quick => {}
                    Err(error) => return Err(error),
                }
            }

            let directory = staging.as_ref().map(StagingDir::path);
            let leader = if hosts.is_empty() { None } else { self.find_needed_leader(&view).await };
            let (hosts, mut files) = Box::pin(self.read_hosts_and_snapshot(&view, hosts, directory, leader)).await?;
            let tries_leader = leader.is_some();

            let lineage = read_lineage(ctx.caller_dirs(), list_clusters(&view, &hosts, &profile));
            let mut facts = RecoveryFacts {
                view,
                hosts,
                profile,
                lineage,
                peer_ports: BTreeMap::new(),
                probes: DataProbes::default(),
            };
            self.add_signs_of_members(&mut facts).await;
            facts.profile.setup = self.read_setup(&facts).await;

            let prober = DataProber { ctx, hasher: &self.hasher, files: &files };
            let is_leader_only = Box::pin(self.add_comparisons(&prober, &mut facts, directory, tries_leader)).await?;

            let intended = infer_intended(&facts, self.source);
            // With another member list, further disks may be of the cluster.
            if intended.doubted.is_some() {
                prober.compare_disks(&intended, &mut facts.probes).await;
            }
            prober.search_puts(&intended, &mut facts.probes).await;
            ctx.check_cancelled()?;

            let evidence = infer_observed(&facts, self.source);
            files.resize_with(evidence.members.len(), DiskCopy::default);
            let cluster = Arc::clone(ctx.require_cluster()?);
            Ok(GatheredEvidence {
                facts,
                evidence,
                cluster,
                files,
                hasher: self.hasher,
                is_leader_only,
                late_hosts: Vec::new(),
                _staging: staging,
            })
        })
    }

    /// Finds the leader before a start, if the quorum depends on it. Any comparison then needs its snapshot.
    async fn find_needed_leader<'v>(&self, view: &'v ClusterView) -> Option<&'v MemberView> {
        let serving = view.voters().filter(|voter| is_in_quorum(view, voter)).count();
        if self.depth != EvidenceDepth::BeforeStart || serving < 2 {
            return None;
        }

        let leader = view.leader().filter(|leader| is_in_quorum(view, leader))?;
        if self.hasher.may_ask(self.ctx.require_cluster().ok()?, view, leader).await { None } else { Some(leader) }
    }

    /// Reads all hosts, and meanwhile saves the snapshot of a member for the comparisons.
    async fn read_hosts_and_snapshot(
        &self,
        view: &ClusterView,
        hosts: &[HostObservation],
        directory: Option<&Path>,
        member: Option<&MemberView>,
    ) -> Result<(Vec<HostFacts>, Vec<DiskCopy>)> {
        let Some(member) = member else { return self.read_hosts(view, hosts, directory).await };

        // After a failure, the comparison asks for the snapshot again.
        let save = self.ctx.run_cancellable(Box::pin(self.hasher.load_snapshot(self.ctx, member)));
        let (read, saved) = join(Box::pin(self.read_hosts(view, hosts, directory)), save).await;
        drop(saved);

        match read {
            // A recovery can do without the snapshot, but not without the disks.
            Err(error) if error.code() == codes::DISK_FULL => {
                self.hasher.drop_snapshots();
                self.read_hosts(view, hosts, directory).await
            }
            read => read,
        }
    }

    async fn read_hosts(
        &self,
        view: &ClusterView,
        hosts: &[HostObservation],
        directory: Option<&Path>,
    ) -> Result<(Vec<HostFacts>, Vec<DiskCopy>)> {
        let is_whole = view.confirmed && view.members.len() >= hosts.len();
        let reads = hosts
            .iter()
            .enumerate()
            .map(|(at, host)| self.read_one_host(view, host, is_whole, name_host_directory(directory, at)));
        join_all(reads).await.into_iter().collect()
    }

    /// Compares the data, and adds the logs of the serving members. Those are read after the other disks, so that they
    /// have whatever such a disk had. Returns true if the comparison with the leader was enough.
    async fn add_comparisons(
        &self,
        prober: &DataProber<'_>,
        facts: &mut RecoveryFacts,
        directory: Option<&Path>,
        tries_leader: bool,
    ) -> Result<bool> {
        let ctx = self.ctx;
        let is_full = matches!(self.depth, EvidenceDepth::Full | EvidenceDepth::BeforeStart);
        let has_database = prober.files.iter().any(|copy| copy.database.is_some());
        let has_other_copy = facts.hosts.iter().any(|host| !host.reading.is_serving && host.reading.copy().is_some());
        let needs_comparison = is_full || has_database || may_differ(&facts.view);
        let needs_logs = is_full || has_other_copy;
        if !needs_comparison && !needs_logs {
            return Ok(false);
        }

        let evidence = infer_observed(facts, self.source);
        let leader_index = if tries_leader { self.read_leader_index(&facts.view).await } else { None };
        let is_leader_first = leader_index.is_some_and(|index| are_only_stopped(&evidence, index));
        let compare = ctx.run_cancellable(Box::pin(async {
            if is_leader_first {
                Ok(prober.compare_with_leader(&evidence).await)
            } else if needs_comparison {
                prober.compare_all(&evidence).await
            } else {
                Ok(DataProbes::default())
            }
        }));

        if !needs_logs {
            facts.probes = compare.await?;
            if facts.probes.same.values().any(|is_same| !is_same) {
                add_serving_logs(ctx, &mut facts.hosts, directory).await;
            }
            return Ok(false);
        }

        let (probes, ()) = join(compare, add_serving_logs(ctx, &mut facts.hosts, directory)).await;
        facts.probes = probes?;
        if !is_leader_first {
            return Ok(false);
        }

        // The cluster has gone on meanwhile.
        if let Some(index) = self.read_leader_index(&facts.view).await
            && is_leader_enough(&infer_observed(facts, self.source), index)
        {
            return Ok(true);
        }
        facts.probes = ctx.run_cancellable(Box::pin(prober.compare_all(&evidence))).await?;
        Ok(false)
    }

    /// Asks the leader of a view for its last index. Returns none unless it still leads in the same term.
    async fn read_leader_index(&self, view: &ClusterView) -> Option<u64> {
        let leader = view.leader()?;
        let cluster = self.ctx.require_cluster().ok()?;
        let status = cluster.node(leader.endpoint.as_ref()?).ok()?.member_status(cluster.call_deadline()).await.ok()?;

        let still_leads =
            status.leader == Some(leader.member.id) && status.raft_term == leader.known_status()?.raft_term;
        still_leads.then_some(status.raft_index.unsigned_abs())
    }

    async fn read_setup(&self, facts: &RecoveryFacts) -> ClusterSetup {
        let readable = facts.hosts.iter().filter(|host| host.reading.process != ProcessFact::Unknown);
        let names: Vec<_> = readable.map(|host| host.reading.name.as_str()).collect();

        let mut setup = ClusterSetup::of_call(self.ctx, &names);
        if self.depth != EvidenceDepth::Quick {
            setup.platform = self.ctx.read_platform(&facts.view).await;
        }
        setup
    }

    /// `is_whole` is true if a quorum has a member for each host.
    async fn read_one_host(
        &self,
        view: &ClusterView,
        observed: &HostObservation,
        is_whole: bool,
        directory: Option<PathBuf>,
    ) -> Result<(HostFacts, DiskCopy)> {
        let mut host = observed.clone();
        if host.peer_urls.is_some() {
            add_join_urls(self.ctx, view, &mut host).await;
        }
        // Without a quorum, the host may still turn out to be a member, whose new address only the profile has.
        let observed = if view.confirmed { host.clone() } else { observed.clone() };

        // The settings tell an outdated profile from a member that has moved.
        let is_in_doubt = host.peer_urls.as_ref().is_some_and(|urls| view.find_by_peer_urls(urls).is_none());
        let mut configured_urls = None;
        if (!is_whole || is_in_doubt || needs_configured_urls(view, &host))
            && host.view.process != HostProcessState::Unknown
            && let Ok(Some(driver)) = find_driver(self.ctx, &host.view.name)
        {
            configured_urls = driver.read_peer_urls(self.ctx).await;
        }
        if needs_configured_urls(view, &host) {
            host.peer_urls.clone_from(&configured_urls);
        }

        let member = find_member(&view.members, &host);
        let (mut reading, files) = if let Some(member) = member
            && is_in_quorum(view, member)
        {
            (describe_serving(&host, member), DiskCopy::default())
        } else if let Some(rival) = read_rival_pod(self.ctx, view, &host, member).await {
            (rival, DiskCopy::default())
        } else if let Some(directory) = directory {
            read_host(self.ctx, &host, member, self.depth, &directory).await?
        } else {
            (describe_unread(&host, member), DiskCopy::default())
        };

        if let Some(old) = member.filter(|old| view.confirmed && !old.is_serving())
            && self.depth != EvidenceDepth::Quick
        {
            reading.details.join_urls = find_successor_urls(self.ctx, view, &host.view, &old.member).await;
        }
        Ok((HostFacts { observed, configured_urls, reading }, files))
    }

    /// Probes the peer URLs that no host stands for, and looks for the members that a small cluster has had.
    async fn add_signs_of_members(&self, facts: &mut RecoveryFacts) {
        let evidence = infer_observed(facts, self.source);
        let view = &evidence.view;

        let has_moved = |host: &MemberEvidence| host.new_peer_urls.is_some() && host.process == ProcessFact::Running;
        let in_doubt = evidence.members.iter().filter(|host| !host.is_serving && (!host.has_host || has_moved(host)));
        let mut probes = Vec::new();
        for member in in_doubt.filter_map(|host| host.view.as_ref()) {
            // A member that hangs would cost a check another timeout.
            let hangs = view.hosting.find_host(&member.member.name).is_none()
                && self.depth == EvidenceDepth::Quick
                && view.assess_member(member) == MemberVerdict::Unresponsive;
            if !hangs && !view.is_not_reached(member) {
                probes.push(async { Some((member.member.id, probe_peer(self.ctx, &member.member.peer_urls).await?)) });
            }
        }
        facts.peer_ports = join_all(probes).await.into_iter().flatten().collect();

        if view.members.len() < facts.hosts.len() {
            let serving = facts
                .hosts
                .iter_mut()
                .filter(|host| host.reading.is_serving && host.observed.view.process != HostProcessState::Unknown);
            let reads = serving.map(async |host| {
                add_removed_members(self.ctx, view, &mut host.reading).await;
                if view.members.len() == 1 {
                    add_forced_start(self.ctx, &mut host.reading).await;
                }
            });
            join_all(reads).await;
        }

        if has_few_hosts(view, facts.hosts.len()) {
            facts.profile.has_larger_backup = (self.ctx.has_larger_backup)(self.ctx, &view.to_membership()).await;
        }
    }
}

/// Lists the clusters that a host may have data of. A database without a WAL tells its cluster only by its members.
fn list_clusters(view: &ClusterView, hosts: &[HostFacts], profile: &ProfileFacts) -> Vec<ClusterId> {
    let mut clusters = vec![view.cluster_id];
    clusters.extend(profile.pinned);
    for reading in hosts.iter().map(|host| &host.reading) {
        if let Some(owner) = reading.owner {
            clusters.push(owner.cluster);
        } else if let Some(copy) = reading.copy() {
            clusters.push(NewCluster::compute_id(&list_members_of(copy)));
        }
    }
    clusters
}

fn describe_unread(host: &HostObservation, member: Option<&MemberView>) -> MemberEvidence {
    MemberEvidence {
        has_host: true,
        owner: find_owner(host),
        disk: Err("the state directory of this host cannot hold a copy".to_owned()),
        ..MemberEvidence::without_host(host.view.name.clone(), member)
    }
}

/// A start with --force-new-cluster records the removals, so only the setting tells it from a planned shrink.
async fn add_forced_start(ctx: &CallContext<'_>, member: &mut MemberEvidence) {
    let Ok(Some(driver)) = find_driver(ctx, &member.name) else { return };
    let Ok(files) = Box::pin(driver.read_setting_files(ctx)).await else { return };
    member.details.obstacles.extend(files.find_forced_cluster());
}

/// Reads whom the cluster of a serving member has removed. No request to etcd tells that.
async fn add_removed_members(ctx: &CallContext<'_>, view: &ClusterView, member: &mut MemberEvidence) {
    let Ok(Some(driver)) = find_driver(ctx, &member.name) else { return };
    let Ok(Some(DataCopy { database: Ok(database), .. })) = &mut member.disk else { return };
    for _ in 0..LIVE_READ_ATTEMPTS {
        if let Ok(stored) = driver.read_stored_state(ctx).await {
            database.removed = stored.removed;
            return;
        }
    }

    // The volume of a serving pod is not mounted. A snapshot is worth its time only if the member list itself shows no
    // removal.
    if ctx.hosts.may_create()
        && has_first_members(view)
        && driver.is_disk_skipped(ctx).await
        && let Some(own) = &member.view
        && let Ok(snapshot) = Box::pin(MemberHasher::new(NeededMember::UseSnapshot).load_snapshot(ctx, own)).await
        && let Ok(stored) = &snapshot.facts
    {
        database.removed.clone_from(&stored.removed);
    }
}

fn describe_serving(host: &HostObservation, member: &MemberView) -> MemberEvidence {
    let status = member.known_status();
    MemberEvidence {
        has_host: true,
        is_serving: true,
        process: ProcessFact::Running,
        owner: status.map(|status| WalMetadata { member: status.member_id, cluster: status.cluster_id }),
        disk: describe_status(member),
        ..MemberEvidence::without_host(host.view.name.clone(), Some(member))
    }
}

/// Returns the directory for the files of the host at a position.
fn name_host_directory(staging: Option<&Path>, at: usize) -> Option<PathBuf> {
    Some(staging?.join(at.to_string()))
}

async fn add_serving_logs(ctx: &CallContext<'_>, hosts: &mut [HostFacts], staging: Option<&Path>) {
    let reads = hosts.iter_mut().enumerate().map(async |(at, host)| {
        if host.reading.is_serving
            && let Some(directory) = name_host_directory(staging, at)
        {
            add_serving_log(ctx, &mut host.reading, &directory).await;
        }
    });
    join_all(reads).await;
}

async fn add_serving_log(ctx: &CallContext<'_>, member: &mut MemberEvidence, directory: &Path) {
    let read = async {
        let copy = find_driver(ctx, &member.name).ok()??.copy_disk(ctx, CopiedPart::LogEnd, directory).await.ok()?;
        read_log(copy.wal).await.ok().filter(|log| log.problem.is_none() && log.owner == member.owner)
    };

    if let Some(log) = read.await
        && let Ok(Some(DataCopy { database: Ok(database), log: own, .. })) = &mut member.disk
        && (log.start..=log.last_index()).contains(&database.applied)
    {
        database.is_unused = database.revision.0 <= 1 && log.start == 0;
        *own = log;
    }
}
