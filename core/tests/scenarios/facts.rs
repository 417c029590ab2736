//! Builds the facts about a cluster from the lines of a scenario.

use etcdsh_base::id::{ClusterId, Revision};
use etcdsh_base::member::Member;
use etcdsh_client::profile::SetLayout;
use etcdsh_client::rpc::{Alarm, AlarmKind};
use etcdsh_host::platform::{ContainerStorage, Platform, RancherProduct};
use etcdsh_host::{DataOwner, ExitCause, FailedStart, HostProcessState, HostView, StartObstacle};
use etcdsh_observe::fixtures::{TestMemberState, build_member};
use etcdsh_observe::state::data_copy::{DataCopy, DatabaseFacts};
use etcdsh_observe::state::evidence::{MemberEvidence, ProcessFact};
use etcdsh_observe::state::facts::{ClusterSetup, DataProbes, HostFacts, ProfileFacts, RecoveryFacts};
use etcdsh_observe::state::lineage::{ClusterLineage, Successor};
use etcdsh_observe::view::{ClusterView, HostObservation, MemberFailure, MemberView, PeerEvidence};
use etcdsh_storage::format::wal::{ConfChange, ConfChangeKind, LogEntry, RaftLog, WalMetadata};

use crate::line::{ScenarioLine, parse_cluster, parse_id, parse_member, select_lines, to_peer_url};

const DAMAGE: &str = "a checksum is wrong";

struct FactBuilder<'l, 't> {
    lines: &'l [ScenarioLine<'t>],
    cluster: ClusterId,
    /// One for each host. This is the default of all member lists.
    members: Vec<Member>,
}

pub(crate) fn build_facts(lines: &[ScenarioLine<'_>]) -> RecoveryFacts {
    let first = &lines[0];
    let mut names: Vec<_> = select_lines(lines, "host").flat_map(ScenarioLine::list_subjects).collect();
    names.sort_unstable();
    let members = names.iter().copied().map(parse_member).collect();
    let builder = FactBuilder { lines, cluster: parse_cluster(first.get_word(0)), members };
    let last_members = builder.list_members(first, "seen");
    let profile = ProfileFacts {
        endpoints: first.get_value("endpoints").unwrap_or(names.len()),
        pinned: first.get("pinned").map(parse_cluster),
        is_tls: false,
        layout: select_lines(lines, "statefulset").last().map(build_layout),
        setup: ClusterSetup {
            lacks_backups: first.has("no_backups"),
            has_history: first.get("seen").is_some(),
            platform: parse_platform(lines),
            containers: names
                .iter()
                .filter_map(|name| Some(((*name).to_owned(), builder.find_container(name)?)))
                .collect(),
            init_command: Some(if names.is_empty() { "profile init" } else { "profile init prod --force" }.to_owned()),
        },
        initial_members: first.get_list("initial", parse_member),
        all_members: [last_members.clone(), first.get_list("seen_before", parse_member)].concat(),
        last_members,
        has_larger_backup: first.has("larger_backup"),
    };
    let open = first.get_list("open_peer_ports", |id| (parse_id(id), Ok(())));
    let closed = first.get_list("closed_peer_ports", |id| (parse_id(id), Err("refused".to_owned())));
    RecoveryFacts {
        view: builder.build_view(),
        hosts: names.iter().map(|name| builder.build_host(name)).collect(),
        profile,
        lineage: build_lineage(lines),
        peer_ports: open.into_iter().chain(closed).collect(),
        probes: build_probes(lines),
    }
}

impl FactBuilder<'_, '_> {
    fn list_members(&self, line: &ScenarioLine<'_>, key: &str) -> Vec<Member> {
        if line.has(key) { line.get_list(key, parse_member) } else { self.members.clone() }
    }

    fn build_view(&self) -> ClusterView {
        let mut members = Vec::new();
        for line in select_lines(self.lines, "member") {
            members.extend(line.list_subjects().into_iter().map(|text| self.build_member(parse_member(text), line)));
        }
        let mut view = ClusterView::unconfirmed(self.cluster, members);
        view.confirmed = self.lines[0].has("confirmed");
        for (key, kind) in [("corrupt_alarm", AlarmKind::Corrupt), ("nospace_alarm", AlarmKind::NoSpace)] {
            view.alarms.extend(self.lines[0].get_list(key, |id| Alarm { member_id: parse_id(id), kind }));
        }
        view
    }

    fn build_member(&self, member: Member, line: &ScenarioLine<'_>) -> MemberView {
        let state = match line.get_word(1) {
            "serving" => TestMemberState::Healthy,
            "responding" => TestMemberState::Cut,
            "unstarted" => return MemberView::unasked(member),
            code => {
                let status = Some(Err(MemberFailure::without_request(code.to_owned().leak(), code)));
                let evidence = if line.has("linked") { PeerEvidence::Linked } else { PeerEvidence::None };
                return MemberView { status, evidence, ..MemberView::unasked(member) };
            }
        };
        let mut view = build_member(member.id.0, state, member.is_learner, line.get_value("leader"), 0);
        if let Some(Ok(status)) = &mut view.status {
            status.cluster_id = self.cluster;
            status.revision = line.get_revision("revision").unwrap();
        }
        MemberView { member, ..view }
    }

    fn find_container(&self, name: &str) -> Option<String> {
        let line = select_lines(self.lines, "host").find(|line| line.list_subjects().contains(&name))?;
        line.has("container").then(|| format!("app-{name}-1"))
    }

    fn build_host(&self, name: &str) -> HostFacts {
        let find_line = |kind| select_lines(self.lines, kind).find(|line| line.list_subjects().contains(&name));
        let line = find_line("host").unwrap();
        let (process, state) = match line.get_word(1) {
            "serving" | "running" => (ProcessFact::Running, HostProcessState::Running),
            "frozen" => (ProcessFact::Frozen, HostProcessState::Running),
            "restarting" => (ProcessFact::Restarting, HostProcessState::Running),
            "stopped" => (ProcessFact::Stopped, HostProcessState::Stopped),
            "unknown" => (ProcessFact::Unknown, HostProcessState::Unknown),
            other => panic!("{other} is no process state"),
        };
        let has_owner = line.has("id") || find_line("wal").is_some_and(|wal| !wal.has("no_owner"));
        let owner = has_owner.then(|| WalMetadata {
            member: parse_id(line.get("id").unwrap_or(name)),
            cluster: line.get("cluster").map_or(self.cluster, parse_cluster),
        });
        let copy = find_line("database").map(|database| self.build_copy(database, find_line("wal"), owner));
        let disk = if line.has("unreadable") { Err("permission denied".to_owned()) } else { Ok(copy) };
        let data = match owner {
            Some(WalMetadata { member, cluster }) => DataOwner::Member { member, cluster },
            None if disk == Ok(None) && !line.has("unused_files") => DataOwner::None,
            None => DataOwner::Unknown("it has no WAL".to_owned()),
        };
        let address = line.get("address").unwrap_or(name);
        let peer_urls = (address != "none").then(|| vec![to_peer_url(address)]);
        let configured_urls = line.get("configured_address").map(|address| vec![to_peer_url(address)]);
        let mut reading = MemberEvidence {
            peer_urls: peer_urls.clone().or(configured_urls.clone()).unwrap_or_default(),
            has_host: true,
            is_serving: line.get_word(1) == "serving",
            process,
            owner,
            may_have_wal_elsewhere: line.has("wal_dir_unknown"),
            has_deleted_database: line.has("deleted_database"),
            disk,
            exit: line.get("exit").map(|cause| (parse_exit_cause(cause), cause.to_owned())),
            peer_port: line.get("peer_port").map(|state| if state == "open" { Ok(()) } else { Err(state.to_owned()) }),
            ..MemberEvidence::without_host(name.to_owned(), None)
        };
        reading.details.has_other_leader = line.has("other_leader");
        reading.details.unmounted = line.get("unmounted").map(|option| etcdsh_host::UnmountedDisk {
            mount_point: "/data".to_owned(),
            is_unit: false,
            is_noauto: option == "noauto",
            command: "mount /data".to_owned(),
        });
        reading.details.keeps_restarting = line.has("keeps_restarting");
        reading.details.is_stopped_on_request = line.has("on_request");
        reading.details.is_disk_busy = line.has("busy_disk");
        reading.details.supervisor.container = self.find_container(name);
        reading.details.supervisor.storage = match line.get("volume") {
            Some("none") => ContainerStorage::NoVolume { container: format!("app-{name}-1"), dir: "/data".to_owned() },
            Some(_) => ContainerStorage::AnonymousVolume { dir: "/data".to_owned() },
            None => ContainerStorage::Lasting,
        };
        let failed = reading.exit.clone().and_then(|(cause, quote)| FailedStart::from_cause(cause, quote));
        reading.details.obstacles.extend(failed.map(|failed| failed.to_obstacle()));
        if line.has("denied") {
            let obstacle =
                StartObstacle::new(Some(ExitCause::Permissions), "it is denied", "run `chown -R 1001 /srv/data`");
            reading.details.obstacles.push(obstacle);
        }
        reading.details.has_served = line.has("has_served");
        if line.has("no_kubelet") {
            reading.details.supervisor.is_running = Some(false);
        }
        let view = HostView { name: name.to_owned(), process: state, data, configured_name: None };
        HostFacts {
            observed: HostObservation {
                view,
                peer_urls,
                about: "the unit".to_owned(),
                lacks_etcd: line.has("not_installed"),
                joins_by_wal: line.has("joins_by_wal"),
            },
            configured_urls,
            reading,
        }
    }

    fn build_copy(
        &self,
        line: &ScenarioLine<'_>,
        wal: Option<&ScenarioLine<'_>>,
        owner: Option<WalMetadata>,
    ) -> DataCopy {
        let log = match wal {
            Some(wal) => build_log(wal, owner),
            None => RaftLog::missing(),
        };
        let log_alone = DataCopy::new(Err(DAMAGE.to_owned()), log.clone());
        if line.has("corrupt") {
            return log_alone;
        }
        let database = DatabaseFacts {
            revision: line.get_revision("revision").unwrap_or(Revision(1)),
            compacted: line.get_revision("compacted"),
            applied: line.get_value("applied").unwrap(),
            term: line.get_value("term"),
            keys: None,
            is_unused: line.has("unused"),
            members: self.list_members(line, "members"),
            removed: line.get_list("removed", parse_id),
            version: None,
        };
        let mut copy = DataCopy::new(Ok(database), log);
        if line.has("lacks_puts_of_wal") {
            copy.later_log = Some(Box::new(DataCopy { is_other_history: true, ..log_alone }));
        }
        copy
    }
}

fn parse_platform(lines: &[ScenarioLine<'_>]) -> Platform {
    match lines[0].get("platform") {
        None if select_lines(lines, "statefulset").next().is_some() => Platform::StatefulSet,
        None => Platform::Plain,
        Some("docker") => Platform::Docker,
        Some("kubeadm") => Platform::Kubeadm,
        Some("k3s") => Platform::Rancher(RancherProduct::K3s),
        Some("rke2") => Platform::Rancher(RancherProduct::Rke2),
        Some(other) => panic!("{other} is no platform"),
    }
}

fn parse_exit_cause(text: &str) -> ExitCause {
    match text {
        "old_database" => ExitCause::OldDatabase,
        "lost_snapshot" => ExitCause::LostSnapshot,
        "lost_member" => ExitCause::LostMember,
        "other_data" => ExitCause::OtherData,
        "disk_full" => ExitCause::DiskFull,
        "settings" => ExitCause::Settings,
        _ => ExitCause::LostEntries(text.trim_start_matches("lost_entries:").parse().unwrap()),
    }
}

/// The entries are `TERM:SIGNS`. A letter is a write, and any other sign is not. Entries are equal if their terms and
/// signs are.
fn build_log(line: &ScenarioLine<'_>, owner: Option<WalMetadata>) -> RaftLog {
    let mut entries = Vec::new();
    for (term, signs) in line.get_list("entries", |item| item.split_once(':').unwrap()) {
        let (signs, count) = signs.split_once('*').unwrap_or((signs, "1"));
        for sign in signs.repeat(count.parse().unwrap()).chars() {
            entries.push(LogEntry {
                term: term.parse().unwrap(),
                checksum: sign.into(),
                is_write: sign.is_alphabetic(),
            });
        }
    }
    let start = line.get_value("start").unwrap_or(0);
    RaftLog {
        owner,
        start,
        is_restored: line.has("restored"),
        last_snapshot: line.get_value("snapshot").unwrap_or(0),
        has_received_snapshot: line.has("received"),
        last_term: line.get_value("term").or(entries.last().map(|entry| entry.term)).unwrap_or(0),
        commit: line.get_value("commit").unwrap_or(start + entries.len() as u64),
        entries,
        changes: line.get_list("changes", parse_change),
        is_truncated: line.has("truncated"),
        is_missing: false,
        v2_write: line.get_value("v2_write"),
        problem: line.has("corrupt").then(|| DAMAGE.to_owned()),
    }
}

/// Parses `INDEX:KIND:MEMBER`.
fn parse_change(text: &str) -> (u64, ConfChange) {
    let parts: Vec<_> = text.splitn(3, ':').collect();
    let member = parse_member(parts[2]);
    let kind = match parts[1] {
        "add" if member.is_learner => ConfChangeKind::AddLearner,
        "add" => ConfChangeKind::Add,
        "update" => ConfChangeKind::Update,
        "remove" | "force_out" => ConfChangeKind::Remove,
        other => panic!("{other} is no membership change"),
    };
    let request = u64::from(parts[1] != "force_out");
    (parts[0].parse().unwrap(), ConfChange { kind, member: member.id, attributes: Some(member), request })
}

fn build_lineage(lines: &[ScenarioLine<'_>]) -> ClusterLineage {
    let problem = lines[0].has("unreadable_record").then(|| DAMAGE.to_owned());
    let mut lineage = ClusterLineage { problem, ..ClusterLineage::default() };
    for line in select_lines(lines, "created") {
        let cluster = parse_cluster(line.get_word(0));
        lineage.records.entry(cluster).or_default().first_revision = line.get_revision("revision");
        for origin in line.get_list("from", parse_cluster) {
            lineage.descendants.entry(origin).or_default().push(cluster);
        }
        if line.has("started") {
            lineage.started.insert(cluster);
        }
    }
    for line in select_lines(lines, "replaced") {
        lineage.records.entry(parse_cluster(line.get_word(0))).or_default().successors.push(Successor {
            cluster: parse_cluster(line.get("by").unwrap()),
            members: line.get_list("on", str::to_owned),
            revision: line.get_revision("revision"),
            is_unfinished_return: line.has("unfinished_return"),
        });
    }
    lineage
}

/// The member `m1` has the pod `etcd-0`.
fn build_layout(line: &ScenarioLine<'_>) -> SetLayout {
    let locate = |name| usize::try_from(parse_id(name).0).unwrap();
    let replicas = line.get_value("replicas").unwrap();
    let claimed = line.get_list("claims", locate);
    let claims = claimed.iter().map(|position| (*position, vec![format!("data-etcd-{}", position - 1)])).collect();
    let known = claimed.iter().copied().fold(3, usize::max).max(replicas);

    SetLayout {
        kubectl: "kubectl".to_owned(),
        name: "etcd".to_owned(),
        first_ordinal: 0,
        replicas,
        positions: (1..=known).map(|position| (format!("m{position}"), position)).collect(),
        claims: line.has("claims").then_some(claims),
        unscheduled: line.get_list("unscheduled", locate).into_iter().collect(),
        ..SetLayout::default()
    }
}

fn build_probes(lines: &[ScenarioLine<'_>]) -> DataProbes {
    let mut probes = DataProbes::default();
    for line in select_lines(lines, "compared") {
        for one in line.list_subjects() {
            match line.get_word(1) {
                result @ ("same" | "different") => {
                    for other in line.list_subjects().into_iter().filter(|other| *other != one) {
                        probes.set_same(one, other, result == "same");
                    }
                }
                "lacks_keys" => probes.lacking_keys.extend([one.to_owned()]),
                "lacks_put" => probes.lacking_put.extend([(one.to_owned(), Ok(()))]),
                "corrupt" => probes.corrupt.extend([(one.to_owned(), DAMAGE.to_owned())]),
                "failed" => probes.failure = Some("the state directory is full".to_owned()),
                other => panic!("{other} is no result of a comparison"),
            }
        }
    }
    probes
}
