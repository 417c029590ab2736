//! Plans the recovery from every combination of faults, and carries it out on a model of a cluster. The model elects
//! the worst leader that Raft allows, and shares no code with the planner.

mod sequences;

use std::collections::BTreeMap;

use etcdsh_base::id::{ClusterId, MemberId, Revision};
use etcdsh_host::{DataOwner, ExitCause, HostProcessState, HostView};
use etcdsh_observe::fixtures::{TestMemberState, build_member, build_view};
use etcdsh_observe::refusal::StepRefusal;
use etcdsh_observe::state::data_copy::{DataCopy, DatabaseFacts};
use etcdsh_observe::state::evidence::{ClusterEvidence, MemberEvidence, ProcessFact};
use etcdsh_observe::state::states::ClusterDiagnosis;
use etcdsh_observe::view::{ClusterView, HostAccess, HostObservation};
use etcdsh_storage::fixtures::choose_model_stride;
use etcdsh_storage::format::wal::{LogEntry, RaftLog, WalMetadata};
use itertools::Itertools;
use rstest::rstest;

use super::planner::{BackupCopy, NewData, RecoveryRequest, plan_recovery};
use crate::actions::MemberSelector;
use crate::actions::recover_cluster::RecoveryStep;
use crate::plan::guard::approve_plan;
use crate::{ChangeAction, ChangePlan};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Nothing,
    Killed,
    Frozen,
    Wiped,
    Stale,
    CorruptDatabase,
    CorruptWal,
    ChangedValue,
    EmptyOwnCluster,
    UsedOwnCluster,
    HostUnreachable,
    CannotStart,
}

const FAULTS: [Fault; 12] = {
    use Fault::*;
    [
        Nothing,
        Killed,
        Frozen,
        Wiped,
        Stale,
        CorruptDatabase,
        CorruptWal,
        ChangedValue,
        EmptyOwnCluster,
        UsedOwnCluster,
        HostUnreachable,
        CannotStart,
    ]
};

/// The number of writes in the backup, on an outdated disk, and at the time of the faults. Only a quorum has the last
/// one.
const BACKUP: u64 = 1;
const STALE: u64 = 2;
const LAST: u64 = 5;

#[derive(Debug, Clone, Copy)]
struct ModelDisk {
    cluster: u64,
    member: u64,
    /// The number of writes in its WAL, and in its database.
    logged: u64,
    applied: u64,
    /// The value of a key, which is 0 unless it was changed.
    value: usize,
    has_database: bool,
    has_wal: bool,
}

#[derive(Debug, Clone)]
struct ModelHost {
    fault: Fault,
    /// Its entry in the member list: the ID, and whether it votes.
    listed: Option<(u64, bool)>,
    process: ProcessFact,
    disk: Option<ModelDisk>,
    exit: Option<ExitCause>,
}

#[derive(Debug, Clone)]
struct ModelCluster {
    id: u64,
    hosts: Vec<ModelHost>,
    next_member: u64,
    /// True while the first leader leads. It remembers the entries that an outdated member has lost.
    has_first_leader: bool,
}

/// The last plan of a recovery, which is empty or refused.
#[derive(Debug)]
struct LastPlan {
    refusals: Vec<StepRefusal>,
    left_alone: Vec<usize>,
}

fn name_host(at: usize) -> String {
    format!("infra{}", at + 1)
}

fn find_host(name: &str) -> usize {
    name.trim_start_matches("infra").parse::<usize>().unwrap() - 1
}

fn build_copy(disk: &ModelDisk) -> DataCopy {
    let database = DatabaseFacts {
        revision: Revision(disk.applied.cast_signed() + 1),
        compacted: None,
        applied: disk.applied + 1,
        term: Some(2),
        keys: Some(disk.applied),
        is_unused: disk.applied == 0,
        members: Vec::new(),
        removed: Vec::new(),
        version: None,
    };
    let (last, commit) = if disk.has_wal { (disk.logged + 1, disk.applied + 1) } else { (1, 1) };
    let build_entry = |index: u64| LogEntry { term: 2, checksum: index.try_into().unwrap(), is_write: index > 1 };
    let log = RaftLog {
        owner: Some(WalMetadata { member: MemberId(disk.member), cluster: ClusterId(disk.cluster) }),
        entries: (1..=last).map(build_entry).collect(),
        last_term: 2,
        commit,
        problem: (!disk.has_wal).then(String::new),
        ..RaftLog::default()
    };
    DataCopy::new(if disk.has_database { Ok(database) } else { Err(String::new()) }, log)
}

impl ModelCluster {
    fn new(faults: &[Fault], leader: usize) -> Self {
        let build_host = |(at, fault): (usize, &Fault)| {
            let logged = if (at + faults.len() - leader) % faults.len() <= faults.len() / 2 { LAST } else { LAST - 1 };
            let member = at as u64 + 1;
            let applied = logged - 1;
            let whole = ModelDisk { cluster: 1, member, logged, applied, value: 0, has_database: true, has_wal: true };
            let own = |writes| ModelDisk { cluster: 100 + member, logged: writes, applied: writes, ..whole };
            let disk = match fault {
                Fault::Wiped => None,
                Fault::Stale => Some(ModelDisk { logged: STALE, applied: STALE, ..whole }),
                Fault::CorruptDatabase => Some(ModelDisk { has_database: false, ..whole }),
                Fault::CorruptWal => Some(ModelDisk { has_wal: false, ..whole }),
                Fault::ChangedValue => Some(ModelDisk { value: at + 1, ..whole }),
                Fault::EmptyOwnCluster => Some(own(0)),
                Fault::UsedOwnCluster => Some(own(1)),
                _ => Some(whole),
            };
            let process = match fault {
                Fault::Nothing | Fault::EmptyOwnCluster | Fault::UsedOwnCluster => ProcessFact::Running,
                Fault::ChangedValue if at % 2 == leader % 2 => ProcessFact::Running,
                Fault::Frozen => ProcessFact::Frozen,
                _ => ProcessFact::Stopped,
            };
            let exit = (*fault == Fault::CannotStart).then_some(ExitCause::Settings);
            ModelHost { fault: *fault, listed: Some((member, true)), process, disk, exit }
        };
        let hosts = faults.iter().enumerate().map(build_host).collect();
        let mut cluster = ModelCluster { id: 1, hosts, next_member: 10, has_first_leader: true };
        cluster.run_raft();
        cluster
    }

    fn list_running(&self) -> impl Iterator<Item = (usize, ModelDisk)> {
        let is_member = |host: &ModelHost, disk: &ModelDisk| {
            disk.cluster == self.id && host.listed.is_some_and(|(id, _)| id == disk.member)
        };
        self.hosts.iter().enumerate().filter_map(move |(at, host)| {
            Some((at, host.disk.filter(|disk| host.process == ProcessFact::Running && is_member(host, disk))?))
        })
    }

    fn is_voter(&self, at: usize) -> bool {
        self.hosts[at].listed.is_some_and(|(_, is_voter)| is_voter)
    }

    /// Returns the member with the fewest writes that can win an election.
    fn leader(&self) -> Option<(usize, ModelDisk)> {
        let mut voters: Vec<_> = self.list_running().filter(|(at, _)| self.is_voter(*at)).collect();
        voters.sort_by_key(|(_, disk)| disk.logged);
        voters.get((0..self.hosts.len()).filter(|at| self.is_voter(*at)).count() / 2).copied()
    }

    /// Gives all running members the log of the leader.
    fn run_raft(&mut self) {
        let Some((_, leader)) = self.leader() else {
            self.has_first_leader = false;
            return;
        };
        for (at, disk) in self.list_running().collect::<Vec<_>>() {
            self.hosts[at].disk = Some(ModelDisk { logged: leader.logged, applied: leader.logged, ..disk });
        }
    }

    fn observe(&self) -> ClusterView {
        let leader = self.leader().map(|(_, it)| it.member);
        let running = BTreeMap::from_iter(self.list_running());
        let build = |(at, host): (usize, &ModelHost)| {
            let state = match (running.contains_key(&at), leader) {
                (true, Some(_)) => TestMemberState::Healthy,
                (true, None) => TestMemberState::Cut,
                (false, _) => TestMemberState::Down,
            };
            let (id, is_voter) = host.listed?;
            let mut view = build_member(id, state, !is_voter, leader, 0);
            (view.member.name, view.member.peer_urls) = (name_host(at), vec![format!("http://10.0.0.{at}:2380")]);
            view.status.iter_mut().flatten().for_each(|status| status.cluster_id = ClusterId(self.id));
            Some(view)
        };
        let build_host = |(at, host): (usize, &ModelHost)| {
            let owner =
                |it: ModelDisk| DataOwner::Member { member: MemberId(it.member), cluster: ClusterId(it.cluster) };
            let (process, data) = match (host.fault, host.process) {
                (Fault::HostUnreachable, _) => (HostProcessState::Unknown, DataOwner::Unknown(String::new())),
                (_, ProcessFact::Stopped) => (HostProcessState::Stopped, host.disk.map_or(DataOwner::None, owner)),
                _ => (HostProcessState::Running, host.disk.map_or(DataOwner::None, owner)),
            };
            let view = HostView { name: name_host(at), process, data, configured_name: None };
            HostObservation { view, peer_urls: None, about: String::new(), joins_by_wal: false, lacks_etcd: false }
        };
        ClusterView {
            cluster_id: ClusterId(self.id),
            confirmed: leader.is_some(),
            hosting: HostAccess::Drivers(self.hosts.iter().enumerate().map(build_host).collect()),
            ..build_view(self.hosts.iter().enumerate().filter_map(build).collect())
        }
    }

    fn gather_evidence(&self) -> ClusterEvidence {
        let view = self.observe();
        let hosts = || self.hosts.iter().enumerate();
        let describe = |(at, host): (usize, &ModelHost)| {
            let own = view.members.iter().find(|it| it.member.name == name_host(at));
            let is_read = host.fault != Fault::HostUnreachable;
            let copy = host.disk.as_ref().filter(|_| is_read).map(build_copy);
            let failed = host.exit.and_then(|cause| etcdsh_host::FailedStart::from_cause(cause, String::new()));
            let mut member = MemberEvidence {
                peer_urls: vec![format!("http://10.0.0.{at}:2380")],
                has_host: true,
                is_serving: own.is_some_and(|own| own.is_serving()),
                process: if is_read { host.process } else { ProcessFact::Unknown },
                owner: copy.as_ref().and_then(|copy| copy.log.owner),
                disk: if is_read { Ok(copy) } else { Err(String::new()) },
                exit: host.exit.map(|cause| (cause, String::new())),
                ..MemberEvidence::without_host(name_host(at), own)
            };
            member.details.obstacles.extend(failed.map(|failed| failed.to_obstacle()));
            member
        };
        let read = |(at, host): (usize, &ModelHost)| {
            let is_compared =
                |it: &ModelDisk| it.has_database && it.cluster == self.id && host.fault != Fault::HostUnreachable;
            Some((at, host.disk.filter(is_compared)?.value))
        };
        let values: Vec<_> = hosts().filter_map(read).collect();
        let pairs = values.iter().flat_map(|(a, one)| values.iter().map(move |(b, other)| ((*a, *b), one == other)));
        let members = hosts().map(describe).collect();
        let comparisons = pairs.filter(|((a, b), _)| a < b).collect();
        ClusterEvidence {
            view,
            members,
            comparisons,
            comparison_failure: None,
            lineage: Default::default(),
            layout: None,
            setup: Default::default(),
            doubted: None,
        }
    }

    fn stop(&mut self, name: &str) {
        let host = &mut self.hosts[find_host(name)];
        assert_ne!(host.fault, Fault::HostUnreachable);
        host.process = ProcessFact::Stopped;
    }

    /// Returns false if the member exits.
    fn start(&mut self, name: &str) -> bool {
        let id = self.id;
        let host = &mut self.hosts[find_host(name)];
        let disk = host.disk.unwrap();
        assert!(disk.has_database && disk.has_wal && disk.cluster == id && host.exit.is_none());
        assert!(host.process == ProcessFact::Stopped && host.fault != Fault::HostUnreachable);
        if self.has_first_leader && disk.logged == STALE {
            host.exit = Some(ExitCause::LostEntries(STALE + 1));
            return false;
        }
        host.process = ProcessFact::Running;
        true
    }

    /// Returns false if the step fails.
    fn perform(&mut self, action: &ChangeAction) -> bool {
        assert!(self.leader().is_some() || matches!(action, ChangeAction::Recovery(_)), "{action:?} has no quorum");
        let mut is_done = true;
        match action {
            ChangeAction::Recovery(RecoveryStep::FenceMembers { members, .. }) => {
                members.iter().for_each(|it| self.stop(it))
            }
            ChangeAction::Recovery(RecoveryStep::StartWithData { members, .. }) => {
                members.iter().for_each(|name| is_done &= self.start(name));
                assert!(!is_done || self.leader().is_some(), "the start gives no quorum");
            }
            ChangeAction::Recovery(RecoveryStep::CheckUnused { members }) => {
                assert!(members.iter().all(|name| self.hosts[find_host(name)].process == ProcessFact::Stopped));
            }
            ChangeAction::RemoveMember(remove) => {
                self.hosts.iter_mut().find(|it| it.listed.is_some_and(|(id, _)| id == remove.id.0)).unwrap().listed =
                    None;
            }
            ChangeAction::ArchiveData(archive) => {
                let host = &mut self.hosts[find_host(&archive.name)];
                assert_eq!(host.process, ProcessFact::Stopped);
                (host.disk, host.exit) = (None, None);
            }
            ChangeAction::AddMember(add) => {
                let running = self.list_running().count();
                assert_eq!(running, self.hosts.iter().flat_map(|it| it.listed).count(), "etcd adds no member");
                self.next_member += 1;
                assert!(self.hosts[find_host(&add.name)].listed.replace((self.next_member, false)).is_none());
            }
            ChangeAction::StartMember(start) => {
                // Any voter may be the leader that it copies.
                let copied = self.list_running().map(|(_, disk)| disk).max_by_key(|disk| disk.value).unwrap();
                let host = &mut self.hosts[find_host(&start.name)];
                assert!(host.disk.replace(ModelDisk { member: host.listed.unwrap().0, ..copied }).is_none());
                host.process = ProcessFact::Running;
            }
            ChangeAction::PromoteMember(promote) => {
                let MemberSelector::At { name, .. } = &promote.who else { panic!("{promote:?}") };
                self.hosts[find_host(name)].listed.as_mut().unwrap().1 = true;
            }
            ChangeAction::CompareHashes(_) => assert_eq!(self.list_values().len(), 1),
            ChangeAction::SaveSnapshot(_) | ChangeAction::AwaitHealthy(_) => {}
            other => panic!("the model lacks {other:?}"),
        }
        self.run_raft();
        is_done
    }

    fn list_values(&self) -> std::collections::BTreeSet<usize> {
        self.list_running().map(|(_, disk)| disk.value).collect()
    }

    fn build_new_cluster(&mut self, (data, members): &(NewData, Vec<usize>), request: &RecoveryRequest) {
        for (at, host) in self.hosts.iter().enumerate() {
            let is_stopped = host.process == ProcessFact::Stopped && host.fault != Fault::HostUnreachable;
            assert!(is_stopped || request.lost.contains(&name_host(at)), "{} may serve the old cluster", name_host(at));
        }
        let (writes, value) = match data {
            NewData::Repaired { .. } => panic!("the model repairs no database"),
            NewData::Backup(_) => (BACKUP, 0),
            NewData::Disk { database, log } => {
                let database = self.hosts[*database].disk.unwrap();
                let log = self.hosts[*log].disk.unwrap();
                assert!(database.has_database && database.cluster == log.cluster);
                (if log.has_wal { log.logged.max(database.applied) } else { database.applied }, database.value)
            }
        };
        self.id += 1000;
        self.hosts.iter_mut().for_each(|host| host.listed = None);
        for at in members {
            self.next_member += 1;
            let cluster = self.id;
            let member = self.next_member;
            let host = &mut self.hosts[*at];
            assert!(!matches!(host.fault, Fault::HostUnreachable | Fault::CannotStart));
            let disk = ModelDisk {
                cluster,
                member,
                logged: writes,
                applied: writes,
                value,
                has_database: true,
                has_wal: true,
            };
            (host.listed, host.process, host.disk, host.exit) =
                (Some((member, true)), ProcessFact::Running, Some(disk), None);
        }
    }

    /// Plans and carries out rounds like `cluster recover`.
    fn recover(&mut self, request: &RecoveryRequest) -> LastPlan {
        for round in 0..self.hosts.len() + 2 {
            let evidence = self.gather_evidence();
            let backup = request.backup.clone().filter(|_| round == 0);
            let diagnosis = ClusterDiagnosis::new(&evidence, request.data_choice());
            let request = &RecoveryRequest { backup, ..request.clone() };
            let plan = plan_recovery(&diagnosis, request);
            if plan.steps.is_empty() {
                assert!(plan.refusals.is_empty() || round == 0, "it refuses after a change: {:?}", plan.refusals);
                return LastPlan { refusals: plan.render_refusals(&diagnosis, request), left_alone: plan.left_alone };
            }
            let change = ChangePlan { steps: plan.steps.clone(), ..ChangePlan::new("cluster recover", &evidence.view) };
            approve_plan(change, &evidence.view, &[]).unwrap_or_else(|refused| panic!("{refused:?}\n{:?}", plan.steps));
            if plan.steps.iter().all(|step| self.perform(&step.action)) {
                plan.new_cluster.iter().for_each(|new| self.build_new_cluster(new, request));
            }
        }
        panic!("the recovery does not end");
    }

    /// Makes the cluster of a member's data the one to recover, as `--source` does.
    fn choose_cluster_of(&mut self, source: &str) {
        let id = self.hosts[find_host(source)].disk.unwrap().cluster;
        (self.has_first_leader, self.id) = (self.has_first_leader && id == self.id, id);
    }
}

/// Adds the first override that a remedy names. Returns false if it names none.
fn add_override(request: &mut RecoveryRequest, remedy: &str) -> bool {
    let mut commands = remedy.split('`').filter_map(|part| part.strip_prefix("cluster recover --"));
    let Some(options) = commands.find(|options| *options != "dry-run") else { return false };
    request.source = None;
    for option in options.split(" --") {
        match option.split_once(' ').unwrap() {
            ("source", name) => request.source = Some(name.to_owned()),
            ("lost", names) => request.lost = names.split(',').map(str::to_owned).collect(),
            ("allow", codes) => {
                request.allows_serving = codes.contains("cluster_serves");
                request.allows_dropped_log = codes.contains("writes_missing");
            }
            other => assert_eq!(other.0, "backup"),
        }
    }
    true
}

fn check_recovery(faults: &[Fault], leader: usize) {
    let mut cluster = ModelCluster::new(faults, leader);
    let has = |fault| faults.contains(&fault);
    let before = cluster.clone();
    let backup = BackupCopy { continues_best: true, is_named: true, ..BackupCopy::new("b.db".into(), Revision(2), 0) };
    let mut request = RecoveryRequest { backup: Some(backup), ..RecoveryRequest::default() };
    let mut plan = cluster.recover(&request);
    let is_away = |fault: &Fault| matches!(fault, Fault::HostUnreachable | Fault::CannotStart);
    let needs_decision = has(Fault::ChangedValue) || has(Fault::UsedOwnCluster) || faults.iter().any(is_away);
    assert!(if plan.refusals.is_empty() { !has(Fault::UsedOwnCluster) } else { needs_decision }, "{plan:?}");
    while let Some(refusal) = plan.refusals.first() {
        let earlier = request.clone();
        if !add_override(&mut request, &refusal.remedy) {
            return assert!(faults.iter().all(is_away), "{refusal:?}");
        }
        assert_ne!(request, earlier, "the override does not help: {refusal:?}");
        request.source.iter().for_each(|source| cluster.choose_cluster_of(source));
        plan = cluster.recover(&request);
    }
    let is_lost = |at: usize| request.lost.contains(&name_host(at));
    let is_whole = faults.iter().enumerate().all(|(at, fault)| !is_away(fault) || is_lost(at));
    assert_eq!(plan.left_alone.is_empty(), is_whole, "{plan:?}");
    if is_whole {
        let serving: Vec<_> = cluster.list_running().map(|(at, _)| at).filter(|at| cluster.is_voter(*at)).collect();
        assert_eq!(serving, (0..faults.len()).filter(|at| !is_lost(*at)).collect::<Vec<_>>());
    }
    // A lost member that returns is no member, and no host that we can reach helps it to a quorum.
    for (at, host) in cluster.hosts.iter().enumerate() {
        assert!(if is_lost(at) {
            host.listed.is_none()
        } else {
            !is_whole || host.disk.unwrap().cluster == cluster.id
        });
    }
    let Some((_, result)) = cluster.leader() else { return assert!(!is_whole) };
    if cluster.list_values().len() > 1 {
        // The quorum needs the changed member until another one is repaired, and the result says so.
        return assert!(cluster.list_running().all(|(at, disk)| disk.value == 0 || plan.left_alone.contains(&at)));
    }
    if let Some(source) = &request.source {
        let chosen = before.hosts[find_host(source)].disk.unwrap();
        let writes = if chosen.has_wal { chosen.logged } else { chosen.applied };
        assert!(result.logged >= writes && result.value == chosen.value, "{result:?} lacks the data of {chosen:?}");
    } else {
        let valid =
            before.hosts.iter().enumerate().filter(|(at, it)| !is_lost(*at) && it.fault != Fault::HostUnreachable);
        let valid =
            valid.filter_map(|(_, host)| host.disk.filter(|it| it.cluster == 1 && it.has_database && it.value == 0));
        let best = valid.map(|disk| if disk.has_wal { disk.logged } else { disk.applied }).max();
        assert!(result.logged >= best.unwrap_or(BACKUP) && (result.value == 0 || best.is_none()), "{result:?}");
    }
}

/// Lists each combination of faults, whatever their order.
fn list_combinations(members: usize) -> impl Iterator<Item = Vec<Fault>> {
    FAULTS.into_iter().combinations_with_replacement(members)
}

/// The leader and the members after it have the last write.
#[rstest]
#[case(1, 0)]
#[case(3, 0)]
#[case(3, 1)]
#[case(3, 2)]
#[case(5, 0)]
#[case(5, 1)]
#[case(5, 2)]
#[case(5, 3)]
#[case(5, 4)]
fn every_combination_of_faults_is_recovered(#[case] members: usize, #[case] leader: usize) {
    // In a sample, each leader gets other combinations.
    let stride = if members > 3 { choose_model_stride() } else { 1 };
    let combinations = list_combinations(members).skip(leader % stride).step_by(stride);

    let has_failed = |faults: &Vec<Fault>| std::panic::catch_unwind(|| check_recovery(faults, leader)).is_err();
    let failed: Vec<_> = combinations.filter(has_failed).take(20).map(|faults| format!("{faults:?}")).collect();
    assert!(failed.is_empty(), "with the leader {}: {failed:#?}", name_host(leader));
}
