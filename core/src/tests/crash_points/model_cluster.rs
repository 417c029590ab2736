//! A cluster without servers. It changes as `simulate_step` says, and an action that does harm fails the test.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use etcdsh_base::id::{LeaseId, MemberId, Revision};
use etcdsh_base::member::Member;
use etcdsh_base::units::KeyBytes;
use etcdsh_change::ChangeAction;
use etcdsh_change::actions::change_settings::{MemberEdit, SettingsStep};
use etcdsh_change::actions::recover_cluster::RecoveryStep;
use etcdsh_change::actions::{DefragmentMember, RestartMember, StopMember, predict_after, simulate_step};
use etcdsh_client::rpc::{Alarm, AlarmKind};
use etcdsh_host::{DataOwner, HostProcessState, HostView};
use etcdsh_observe::fixtures::{TestMemberState, build_member};
use etcdsh_observe::inputs::LeaseView;
use etcdsh_observe::keys::ObservedKeys;
use etcdsh_observe::view::{ClusterView, HostAccess, HostObservation, MemberVerdict, MemberView};

use crate::ops::user::tests::view_with_users;
use crate::tests::views::{data_of, host, view};

/// The access of a change to the hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ModelHostAccess {
    None,
    Closure,
    Drivers,
}

/// The members at the start, infra1 and so on.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClusterShape {
    pub(super) voters: u64,
    /// True if there is also infra9, a learner.
    pub(super) learner: bool,
    /// The ID of the leader.
    pub(super) leader: u64,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct ModelCluster {
    /// The cluster and its hosts, as drivers see them.
    state: ClusterView,
    access: ModelHostAccess,
    compacted: Revision,
    snapshots: Vec<PathBuf>,
    /// The actions that took effect.
    effects: Vec<ChangeAction>,
}

impl ModelCluster {
    pub(super) fn new(shape: ClusterShape, access: ModelHostAccess) -> Self {
        let healthy = |id, learner| build_member(id, TestMemberState::Healthy, learner, Some(shape.leader), 0);
        let mut members: Vec<MemberView> = (1..=shape.voters).map(|id| healthy(id, false)).collect();
        members.extend(shape.learner.then(|| healthy(9, true)));
        let running = |m: &MemberView| host(m.member.id.0, HostProcessState::Running, data_of(m.member.id.0));
        let mut hosts: Vec<HostObservation> = members.iter().map(running).collect();
        // A member can move to this spare host.
        hosts.push(HostObservation { peer_urls: None, ..host(8, HostProcessState::Stopped, DataOwner::None) });
        let mut state = view(members, hosts);
        state.inputs.access = view_with_users(true, "root").inputs.access;
        state.inputs.lease = Some(LeaseView { id: LeaseId(7), keys: Some(vec![b"/a".to_vec()]) });
        let mut cluster =
            ModelCluster { state, access, compacted: Revision(0), snapshots: Vec::new(), effects: Vec::new() };
        for status in cluster.state.statuses_mut() {
            (status.db_size, status.db_in_use, status.revision) = (100_000_000, 10_000_000, Revision(100));
        }
        cluster
    }

    /// Returns the cluster as a change observes it.
    pub(super) fn observe(&self) -> ClusterView {
        let hosting = match self.access {
            ModelHostAccess::None => HostAccess::None,
            ModelHostAccess::Closure => HostAccess::Closure,
            ModelHostAccess::Drivers => self.state.hosting.clone(),
        };
        ClusterView { hosting, ..self.state.clone() }
    }

    /// Applies an action, as etcd and the hosts do.
    pub(super) fn apply(&mut self, action: &ChangeAction) {
        if let Err(answer) = action.check_accepted(&self.state) {
            // `--max-learners` can allow more of them.
            assert_eq!(
                answer,
                etcdsh_change::actions::ServerRejection::TooManyLearners,
                "etcd rejects {action:?}: {answer}"
            );
        }
        assert_harmless(action, &self.state);
        simulate_step(&mut self.state, action);
        if !self.state.confirmed && action.traits().starts_process {
            self.form_quorum(action.host_name().unwrap());
        }
        // A view shows neither files nor the key history.
        match action {
            ChangeAction::SaveSnapshot(save) => self.save_snapshot(save.path.as_ref().unwrap()),
            ChangeAction::CompactHistory(compact) => self.compacted = self.compacted.max(compact.revision),
            _ => {}
        }
        self.effects.push(action.clone());
        assert!(self.state.has_quorum(), "{action:?} costs the quorum");
    }

    pub(super) fn stop_member(&mut self, id: MemberId, name: &str) {
        if self.find_host(name).process == HostProcessState::Stopped {
            return;
        }

        self.state = predict_after(&self.state, &ChangeAction::from(StopMember { id, name: name.to_owned() }));
        assert!(self.state.has_quorum(), "without {name}, there is no quorum");
    }

    /// Stops a member, even if the others then lose their quorum.
    pub(super) fn kill_member(&mut self, id: MemberId, name: &str) {
        self.state = self.state.predict_without(id);
        self.find_host(name).process = HostProcessState::Stopped;
        if self.state.has_quorum() {
            return;
        }

        self.state.confirmed = false;
        for running in self.state.members.iter_mut().filter(|listed| listed.known_status().is_some()) {
            let member = running.member.clone();
            let cut = build_member(member.id.0, TestMemberState::Cut, member.is_learner, None, 0);
            *running = MemberView { member, ..cut };
        }
    }

    /// Lets a member that was started serve with those that have waited for it.
    fn form_quorum(&mut self, started: &str) {
        let runs = |listed: &&MemberView| listed.known_status().is_some() || listed.member.name == started;
        let serving = self.state.members.iter().filter(runs).map(|listed| listed.member.id).collect();
        let start = RecoveryStep::StartWithData { members: vec![started.to_owned()], serving };
        simulate_step(&mut self.state, &start.into());
    }

    /// Starts a stopped member with its data.
    fn start_member(&mut self, id: MemberId, name: &str) {
        simulate_step(&mut self.state, &ChangeAction::from(RestartMember::new(id, name)));
    }

    /// Starts all stopped members, and returns whether there were any.
    pub(super) fn start_stopped_members(&mut self) -> bool {
        let stopped = self.state.members.iter().filter(|m| !m.is_serving());
        let stopped: Vec<Member> = stopped.map(|m| m.member.clone()).collect();
        for member in &stopped {
            self.start_member(member.id, &member.name);
        }
        !stopped.is_empty()
    }

    pub(super) fn remove_data(&mut self, name: &str) {
        self.find_host(name).data = DataOwner::None;
    }

    /// Starts an etcd that has the same IDs as the first member, as if both had begun with default settings.
    pub(super) fn start_default_etcd(&mut self, name: &str) {
        let host = self.find_host(name);
        host.process = HostProcessState::Running;
        host.data = data_of(1);
    }

    pub(super) fn raise_alarm(&mut self, id: MemberId, kind: AlarmKind) {
        self.state.alarms.push(Alarm { member_id: id, kind });
    }

    /// Sets the number of keys that a change is about.
    pub(super) fn set_key_count(&mut self, count: i64) {
        let first = (1..=count).map(|number| KeyBytes(format!("/app/{number}").into_bytes())).collect();
        let revision = Revision(100);
        let mod_revision = Some(Revision(90));
        self.state.inputs.keys = Some(ObservedKeys { revision, count, first, mod_revision, kubernetes: None });
    }

    pub(super) fn set_downgrade(&mut self, version: Option<&str>) {
        for status in self.state.statuses_mut() {
            status.downgrade_target = version.map(str::to_owned);
        }
    }

    fn save_snapshot(&mut self, path: &Path) {
        assert!(!path.exists(), "a snapshot is overwritten: {}", path.display());
        self.snapshots.push(path.to_owned());
        self.write_snapshots();
    }

    /// Writes the files of the saved snapshots.
    pub(super) fn write_snapshots(&self) {
        for path in &self.snapshots {
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        }
    }

    /// Forgets the saved snapshots, because the change is repeated on another host.
    pub(super) fn forget_snapshots(&mut self) {
        self.snapshots.clear();
    }

    fn find_host(&mut self, name: &str) -> &mut HostView {
        let HostAccess::Drivers(hosts) = &mut self.state.hosting else { unreachable!() };
        &mut hosts.iter_mut().find(|host| host.view.name == name).unwrap().view
    }

    /// Returns the actions that took effect, oldest first.
    pub(super) fn list_effects(&self) -> &[ChangeAction] {
        &self.effects
    }

    /// Returns the actions that the cluster does not show, each with its member.
    pub(super) fn list_effects_without_trace(&self) -> BTreeSet<(&'static str, Option<MemberId>)> {
        let hidden = self.effects.iter().filter(|action| action.traits().leaves_no_trace);
        hidden.map(|action| (action.word(), action.target_member())).collect()
    }

    pub(super) fn leader(&self) -> Option<MemberId> {
        self.state.leader().map(|leader| leader.member.id)
    }

    /// Describes the members, their hosts and the data, without IDs and without the leader: they may differ between
    /// runs.
    pub(super) fn describe(&self) -> Vec<String> {
        let members = self.state.members.iter().map(|m| {
            let kind = if m.member.is_learner { "learner" } else { "voter" };
            let verdict = self.state.assess_member(m);
            let size = m.known_status().map(|status| status.db_size);
            let quota = m.known_status().and_then(|status| status.db_quota);
            format!("{kind} {:?} at {:?}: {verdict}, {size:?} of {quota:?} bytes", m.member.name, m.member.peer_urls)
        });
        let HostAccess::Drivers(hosts) = &self.state.hosting else { unreachable!() };
        let hosts = hosts.iter().map(|host| {
            let owner = match &host.view.data {
                DataOwner::Member { member, .. } => match self.state.get(*member) {
                    Some(owner) => owner.member.name.clone(),
                    None => "a removed member".to_owned(),
                },
                _ => "no member".to_owned(),
            };
            format!("host {}: {:?}, data of {owner}", host.view.name, host.view.process)
        });
        let alarms = self.state.alarms.iter().map(|alarm| format!("{alarm:?}"));
        let keys = self.state.inputs.keys.iter().map(|keys| format!("{} keys to change", keys.count));
        let access = self.state.inputs.access.iter().map(|access| format!("{access:?}"));
        let lease = self.state.inputs.lease.iter().map(|lease| format!("{lease:?}"));
        let others = format!("compacted to {}, downgrade to {:?}", self.compacted, self.state.downgrade_target());
        let inputs = keys.chain(access).chain(lease).chain([others]);
        let mut lines: Vec<String> = members.chain(hosts).chain(alarms).chain(inputs).collect();
        lines.sort();
        lines
    }
}

/// Panics if an action does harm that the guards cannot always see. The view has all hosts of the model.
fn assert_harmless(action: &ChangeAction, view: &ClusterView) {
    match action {
        ChangeAction::AwaitHealthy(wait) => {
            let member = wait.who.find_member(view).unwrap();
            assert_eq!(view.assess_member(member), MemberVerdict::Healthy, "{member:?}");
        }
        ChangeAction::StartMember(start) => {
            if let Some(DataOwner::Member { member, .. }) = view.host_data(&start.name) {
                let id = view.find_by_peer_urls(&start.peer_urls).map(|m| m.member.id);
                assert_eq!(id, Some(*member), "a member gets foreign data: {action:?}");
            }
        }
        ChangeAction::PrepareHost(prepare) => {
            let host = &view.hosting.find_host(&prepare.name).unwrap().view;
            let is_unused = host.process == HostProcessState::Stopped && host.data == DataOwner::None;
            assert!(is_unused, "an etcd loses its settings: {action:?}");
        }
        ChangeAction::ArchiveData(archive) => {
            if let Some(DataOwner::Member { member, .. }) = view.host_data(&archive.name) {
                assert!(view.get(*member).is_none(), "a member loses its data: {action:?}");
            }
        }
        ChangeAction::DefragmentMember(DefragmentMember { id, .. })
        | ChangeAction::Settings(SettingsStep::RestartWithSettings(MemberEdit {
            restart: RestartMember { id, .. },
            ..
        }))
        | ChangeAction::RestartMember(RestartMember { id, .. }) => {
            assert!(!view.confirmed || view.predict_without(*id).has_quorum(), "{action:?} costs the quorum");
        }
        _ => {}
    }
}
