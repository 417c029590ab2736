//! Gives each member one state, and finds the best copy of the data. Everything here is pure.

use etcdsh_base::id::{MemberId, Revision};

use super::advice::ReasonBasis;
use super::coverage::{Coverage, DiscardPurpose};
use super::data_copy::DataCopy;
use super::data_state::judge_data;
use super::evidence::{ClusterEvidence, MemberEvidence, ProcessFact};
use super::process_state::{judge_obstacles, judge_process};
use super::supervisor_state::add_supervisor;
use crate::refusal::RefusalCode;
use crate::view::to_i64;

etcdsh_base::choice! {
    /// The state of a member, from its ports, its process, its log and its disk.
    pub enum MemberState {
        /// The member serves as a part of the quorum.
        Healthy = "healthy",
        /// The member serves, but is far behind the others.
        Lagging = "lagging",
        /// The member is running, and waits for a quorum.
        Waiting = "waiting",
        /// The member's process exists, but does nothing.
        Frozen = "frozen",
        /// The member is stopped, and its data is intact.
        Stopped = "stopped",
        /// The member was added, but has never started.
        Unstarted = "unstarted",
        /// The member has lost its data.
        NoData = "no_data",
        /// The member's data is an outdated copy that cannot rejoin the cluster.
        StaleData = "stale_data",
        /// The member's database is corrupt.
        CorruptDatabase = "corrupt_database",
        /// The member's WAL is corrupt.
        CorruptWal = "corrupt_wal",
        /// The member's data differs from that of the majority.
        Diverged = "diverged",
        /// The member's host has the data of another cluster.
        OtherCluster = "other_cluster",
        /// The member's host has the data of a member that was removed.
        Removed = "removed",
        /// The member cannot start with its etcd version or its settings, or has no kubelet.
        CannotStart = "cannot_start",
        /// The member cannot start, because its disk is full.
        DiskFull = "disk_full",
        /// A fact is missing that would decide the state.
        Unknown = "unknown",
    }
}

impl MemberState {
    /// Returns true if the member cannot rejoin with the data that it has.
    pub fn needs_new_data(self) -> bool {
        use MemberState::{CorruptDatabase, CorruptWal, Diverged, NoData, OtherCluster, Removed, StaleData};
        matches!(self, NoData | StaleData | CorruptDatabase | CorruptWal | Diverged | OtherCluster | Removed)
    }

    pub fn is_serving(self) -> bool {
        matches!(self, MemberState::Healthy | MemberState::Lagging)
    }

    /// Returns true if it has its data, and can be started with them.
    pub fn can_start(self) -> bool {
        matches!(self, MemberState::Stopped | MemberState::Frozen)
    }

    pub fn can_run(self) -> bool {
        self.is_serving() || self.can_start() || self == MemberState::Waiting
    }

    /// Returns true if it has its data, and needs a repair on its host to start.
    pub fn is_blocked(self) -> bool {
        matches!(self, MemberState::CannotStart | MemberState::DiskFull)
    }
}

/// A member with its state.
#[derive(Debug, Clone)]
pub struct DiagnosedMember<'e> {
    pub(crate) evidence: &'e MemberEvidence,
    pub state: MemberState,
    /// The evidence for the state, as a sentence without the member's name.
    pub reason: String,
    pub basis: Option<ReasonBasis>,
    /// Its position in the evidence.
    pub at: usize,
    /// Its data, if they count: they are of this cluster, and the operator has not chosen others.
    pub copy: Option<&'e DataCopy>,
    /// What is wrong with its data, if it could not start with other data either.
    pub hidden_state: Option<MemberState>,
}

impl std::ops::Deref for DiagnosedMember<'_> {
    type Target = MemberEvidence;

    fn deref(&self) -> &MemberEvidence {
        self.evidence
    }
}

impl<'e> DiagnosedMember<'e> {
    /// Diagnoses a member before the copies of the data are compared. `is_wal_missing` says that no member has a WAL.
    fn new(
        evidence: &ClusterEvidence,
        at: usize,
        member: &'e MemberEvidence,
        choice: DataChoice<'_>,
        is_wal_missing: bool,
    ) -> Self {
        let is_lost = choice.lost.contains(&member.name);
        let mut basis = None;
        let (state, mut reason) = if is_lost {
            let held = member.copy().map(|copy| format!(", so its data ({}) is not used", copy.describe()));
            (MemberState::Unknown, format!("it was declared lost{}", held.unwrap_or_default()))
        } else if is_wal_missing && member.may_have_wal_elsewhere {
            (MemberState::Unknown, "it has no WAL in its data directory, so the profile may lack `wal_dir`".to_owned())
        } else if let Some(found) = judge_data(evidence, member, choice.source == Some(&member.name)) {
            found
        } else {
            let (state, reason, found_basis) = judge_process(evidence, member);
            basis = found_basis;
            add_supervisor(member, (state, reason))
        };

        if !is_lost && let Some(disk) = &member.details.unmounted {
            reason = format!("{}; {reason}", disk.describe());
            basis = basis.or(member.unmounted_disk().and(Some(ReasonBasis::Unmounted)));
        }

        let counts = !matches!(state, MemberState::NoData | MemberState::OtherCluster) && !is_lost;
        let copy = if counts { member.copy() } else { None };
        DiagnosedMember { evidence: member, state, reason, basis, at, copy, hidden_state: None }
    }

    /// Returns the state that it has once its obstacles are removed, as far as its data decide that.
    pub fn data_state(&self) -> MemberState {
        self.hidden_state.unwrap_or(self.state)
    }

    /// Returns its data, if a cluster could be built from its database.
    pub fn valid_copy(&self) -> Option<&'e DataCopy> {
        self.copy.filter(|copy| copy.database.is_ok() && self.state != MemberState::Diverged)
    }

    /// Returns true if it is not in the member list, and cannot be read.
    pub fn is_unread_outsider(&self) -> bool {
        self.view.is_none() && self.state == MemberState::Unknown && self.disk.is_err()
    }

    /// Returns the copy that has the writes of its WAL.
    pub fn log_copy(&self) -> Option<&'e DataCopy> {
        self.copy.map(|copy| copy.later_log.as_deref().unwrap_or(copy))
    }

    fn set_state(&mut self, state: MemberState, reason: String) {
        self.state = state;
        self.reason = reason;
        self.basis = None;
    }

    /// Changes the state, unless the member already needs new data for another reason.
    fn condemn(&mut self, state: MemberState, reason: String) {
        if !self.state.needs_new_data() {
            self.set_state(state, reason);
        }
    }
}

/// Copies of which the operator must choose one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataConflict {
    pub code: RefusalCode,
    pub problem: String,
    /// The positions of the members, the one with the most data first.
    pub members: Vec<usize>,
}

const TWO_HISTORIES: &str = "the members have different histories, each with writes that another one lacks";

/// What the operator has decided about the data of the members.
#[derive(Debug, Clone, Copy, Default)]
pub struct DataChoice<'c> {
    /// The member whose data are kept.
    pub source: Option<&'c str>,
    /// The members whose data do not count.
    pub lost: &'c [String],
    /// The ID of the source, if it was serving until the recovery stopped it.
    pub served_as: Option<MemberId>,
}

#[derive(Debug, Clone)]
pub struct ClusterDiagnosis<'e> {
    pub evidence: &'e ClusterEvidence,
    pub members: Vec<DiagnosedMember<'e>>,
    /// The member whose copy has every committed write of the other valid ones.
    pub best: Option<usize>,
    pub conflict: Option<DataConflict>,
    /// The ID of the source, if it is serving, or was until the recovery stopped it.
    pub served_as: Option<MemberId>,
    /// The positions of the members whose writes are given up, because the source lacks them.
    pub given_up: Vec<usize>,
}

impl<'e> ClusterDiagnosis<'e> {
    /// Diagnoses all members.
    pub fn new(evidence: &'e ClusterEvidence, choice: DataChoice<'_>) -> Self {
        // The WAL of another member shows that the profile is right about its place.
        let is_wal_missing = choice.source.is_none()
            && evidence.members.iter().all(|member| member.copy().is_none_or(|copy| copy.log.owner.is_none()));
        let mut members = Vec::new();
        for (at, member) in evidence.members.iter().enumerate() {
            members.push(DiagnosedMember::new(evidence, at, member, choice, is_wal_missing));
        }
        let mut diagnosis =
            ClusterDiagnosis { evidence, members, best: None, conflict: None, served_as: None, given_up: Vec::new() };

        let blocked: Vec<_> = diagnosis.members.iter().filter(|member| member.state.is_blocked()).cloned().collect();
        let source = choice.source.and_then(|name| evidence.find(name));
        diagnosis.prefer_later_logs();
        if let Some(source) = source {
            diagnosis.follow_source(source, choice.served_as);
        }

        // Mixed histories are searched first, because the copy of a diverged member is no longer valid.
        let mixed = diagnosis.find_mixed_histories();
        diagnosis.find_diverged();
        diagnosis.conflict = mixed.or_else(|| diagnosis.find_difference()).or_else(|| diagnosis.choose_best());
        if source.is_none() && diagnosis.conflict.is_none() {
            diagnosis.conflict = diagnosis.find_other_cluster(|_| false).or_else(|| diagnosis.find_unproven_majority());
        }

        diagnosis.put_obstacles_first(&blocked);
        diagnosis
    }

    /// A member that cannot start could not start with new data either. `blocked` were so before the comparisons. In a
    /// conflict, the states explain the choice, and nothing is planned.
    fn put_obstacles_first(&mut self, blocked: &[DiagnosedMember<'e>]) {
        let has_conflict = self.conflict.is_some();
        for member in &mut self.members {
            if !member.state.needs_new_data() && member.state != MemberState::Unstarted {
                continue;
            }

            let first = blocked.iter().find(|first| first.at == member.at);
            let (state, reason) = match (first, judge_obstacles(member)) {
                (Some(first), _) => (first.state, first.reason.clone()),
                (None, Some(found)) if member.view.is_some() && !has_conflict => found,
                (None, _) => continue,
            };

            if first.is_some() || member.state == MemberState::Diverged {
                member.copy = None;
            }
            member.hidden_state = Some(member.state);
            member.set_state(state, format!("{reason}, and {}", member.reason));
        }
    }

    pub fn get(&self, at: Option<usize>) -> Option<&DiagnosedMember<'e>> {
        self.members.get(at?)
    }

    fn list_valid(&self) -> impl Iterator<Item = (&DiagnosedMember<'e>, &'e DataCopy)> + Clone {
        self.members.iter().filter_map(|member| Some((member, member.valid_copy()?)))
    }

    /// Lets the WAL beside an outdated database count in its place, if another member has all that this database has.
    fn prefer_later_logs(&mut self) {
        let evidence = self.evidence;
        let valid: Vec<_> = self.list_valid().map(|(member, copy)| (member.at, copy)).collect();

        for member in &mut self.members {
            let Some(own) = member.copy else { continue };
            if own.later_log.as_ref().is_none_or(|log| log.is_other_history) {
                continue;
            }

            let (_, own_index) = own.position();
            let has_more = |(at, other): &(usize, &DataCopy)| {
                let (_, other_index) = other.position();
                other_index > own_index && other.covers(own) && evidence.is_same(*at, member.at) != Some(false)
            };
            if valid.iter().any(has_more) {
                member.copy = member.log_copy();
            }
        }
    }

    /// Gives up the data that contradict those of the chosen member. A member that serves has gone on without the
    /// writes that it lacks.
    fn follow_source(&mut self, source: usize, served_as: Option<MemberId>) {
        let Some(chosen) = self.members.get(source).cloned() else { return };
        let Some(kept) = chosen.copy else { return };
        let evidence = self.evidence;
        let name = &chosen.name;
        self.served_as =
            chosen.owner.map(|owner| owner.member).filter(|id| chosen.is_serving || served_as == Some(*id));

        for member in self.members.iter_mut().filter(|member| member.at != source) {
            let Some(copy) = member.copy else { continue };
            let serve_together = member.is_serving && chosen.is_serving;
            let is_newer = !kept.covers(copy) && !serve_together;
            let is_detached_log = copy.database.is_err() && !copy.continues(kept);
            let cannot_continue = self.served_as.is_some() || !copy.covers(kept) || is_detached_log;
            let has_unusable_writes = is_newer && cannot_continue;
            let serves_without_source = member.is_serving && !chosen.is_serving && !copy.covers(kept);
            let is_other_history = has_unusable_writes || serves_without_source;

            if is_other_history {
                member.condemn(MemberState::StaleData, format!("its history differs from that of {name}"));
                member.copy = None;
                if is_newer {
                    self.given_up.push(member.at);
                }
            } else if evidence.is_same(source, member.at) == Some(false) {
                member.set_state(MemberState::Diverged, format!("its data differs from that of {name}"));
                // Its later writes are kept only if they can be applied to the chosen data.
                member.copy = member.copy.filter(|copy| copy.continues(kept));
            } else if member.state.is_blocked() && !kept.may_replace(copy, DiscardPurpose::Start) {
                member.copy = None;
            }
        }
    }

    /// Finds members that serve together although they have committed different entries. Wiped members can form a
    /// quorum with the same IDs and terms, which the last copy of the old data then joins. A majority proves nothing
    /// there.
    fn find_mixed_histories(&self) -> Option<DataConflict> {
        let serving = || self.list_valid().filter(|(member, _)| member.is_serving);
        let is_mixed = serving().any(|(one, own)| {
            serving()
                .any(|(other, copy)| self.evidence.is_same(one.at, other.at) == Some(false) && own.contradicts(copy))
        });
        if !is_mixed {
            return None;
        }

        let problem = "members serve together, but have different histories".to_owned();
        let members = serving().map(|(member, _)| member.at).collect();
        Some(self.build_conflict(RefusalCode::HistoriesDiffer, problem, members))
    }

    /// Only the WALs of a majority tell a corrupt member from the last copy of another history, and those of serving
    /// pods are not read.
    fn find_unproven_majority(&self) -> Option<DataConflict> {
        self.evidence.layout.as_ref()?;
        let best = self.get(self.best).filter(|best| best.is_serving)?;
        let outvoted = self.members.iter().find(|member| member.state == MemberState::Diverged)?;

        let problem = format!(
            "{} differs from the majority: it is corrupt, unless the others have lost their volumes and started anew",
            outvoted.name
        );
        Some(DataConflict { code: RefusalCode::HistoriesDiffer, problem, members: vec![best.at, outvoted.at] })
    }

    /// Finds the members that differ from a majority of the voters, which agree with each other. A database from a
    /// leader only repeats that leader's vote, with any corruption, so it does not count.
    fn find_diverged(&mut self) {
        let mut diverged = Vec::new();
        for (member, _) in self.list_valid() {
            if let Some(majority) = self.find_majority_against(member, |copy| !copy.log.has_received_snapshot) {
                diverged.push((member.at, majority));
            }
        }

        for (at, majority) in diverged {
            if let Some(member) = self.members.get_mut(at) {
                member.set_state(MemberState::Diverged, format!("its data differs from that of {majority}"));
            }
        }
    }

    /// Names a majority of the voters that agree with each other, and differ from a member.
    fn find_majority_against(&self, member: &DiagnosedMember<'_>, counts: fn(&DataCopy) -> bool) -> Option<String> {
        let evidence = self.evidence;
        let voters = self.list_valid().filter(|(voter, copy)| voter.is_voter() && counts(copy)).map(|(voter, _)| voter);
        let others = voters.filter(|voter| evidence.is_same(voter.at, member.at) == Some(false));

        let agree_with = |one: &DiagnosedMember<'_>| -> Vec<&str> {
            let agreeing = others.clone().filter(|voter| evidence.is_same(voter.at, one.at) == Some(true));
            agreeing.map(|voter| &*voter.name).collect()
        };
        let majority = others.clone().map(agree_with).find(|group| group.len() >= evidence.view.quorum_size())?;
        Some(majority.join(" and "))
    }

    /// Finds a voter that would have diverged if the databases from a leader counted, and names that majority.
    pub fn find_doubtful_minority(&self) -> Option<(&DiagnosedMember<'e>, String)> {
        let mut voters = self.list_valid().filter(|(member, _)| member.is_voter());
        voters.find_map(|(member, _)| Some((member, self.find_majority_against(member, |_| true)?)))
    }

    /// Says why a voter may have the only correct data, although no difference was found: its database was not compared
    /// with the quorum, which could not have outvoted it.
    ///
    /// For example, m1 is stopped, and a compaction has left no revision that it shares with m2 and m3. If both have
    /// applied all entries themselves, they are right whatever m1 has. If m2 has received the database of m3, they are
    /// one copy.
    pub fn describe_unproven_quorum(&self, member: &DiagnosedMember<'_>) -> Option<String> {
        let serving = || self.list_valid().filter(|(voter, _)| voter.is_serving && voter.is_voter());
        let is_compared = serving().any(|(voter, _)| self.evidence.is_same(voter.at, member.at).is_some());
        if is_compared || !member.is_voter() || member.valid_copy().is_none() {
            return None;
        }

        let (received, own): (Vec<_>, Vec<_>) = serving().partition(|(_, copy)| copy.log.has_received_snapshot);
        let (receiver, _) = received.first()?;
        if own.len() >= self.evidence.view.quorum_size() {
            return None;
        }
        Some(format!(
            "the database of {0} was not compared with the quorum, usually because a compaction has left no common revision. A \
             leader has sent its database to {1}, with any corruption in it, so {0} may have the only correct data",
            member.name, receiver.name
        ))
    }

    /// Lists the members of a conflict, and all others with writes that the choice of one of them could give up.
    pub fn list_at_stake(&self, conflict: &DataConflict) -> Vec<&DiagnosedMember<'e>> {
        let listed = || conflict.members.iter().filter_map(|at| self.members.get(*at));
        let has_more = |other: &&DiagnosedMember<'_>| {
            let Some(log) = other.log_copy() else { return false };
            let lacks = |member: &DiagnosedMember<'_>| member.copy.is_some_and(|own| !own.covers(log));
            !other.is_serving && !conflict.members.contains(&other.at) && listed().any(lacks)
        };

        let mut members = conflict.members.clone();
        members.extend(self.members.iter().filter(has_more).map(|member| member.at));
        if members != conflict.members {
            self.sort_by_data(&mut members);
        }

        let others = self.find_other_cluster(|_| false).map(|other| other.members).unwrap_or_default();
        members.extend(others.into_iter().filter(|at| Some(*at) != self.best && !conflict.members.contains(at)));
        members.into_iter().filter_map(|at| self.members.get(at)).collect()
    }

    fn build_conflict(&self, code: RefusalCode, problem: String, mut members: Vec<usize>) -> DataConflict {
        self.sort_by_data(&mut members);
        DataConflict { code, problem, members }
    }

    /// Puts the member with the most data first.
    fn sort_by_data(&self, members: &mut [usize]) {
        let measure = |at: &usize| {
            let copy = self.members.get(*at).and_then(|member| member.evidence.copy());
            let revision = copy.and_then(|copy| Some(copy.database.as_ref().ok()?.revision.0));
            let later = copy.map_or(0, |copy| copy.count_writes_after(copy).try_into().unwrap_or(0));
            std::cmp::Reverse(revision.map(|revision| revision.saturating_add(later)))
        };
        members.sort_by_key(measure);
    }

    /// Finds members that differ at one revision, although no majority shows which one is right.
    fn find_difference(&self) -> Option<DataConflict> {
        let current =
            || self.list_valid().map(|(member, _)| member).filter(|member| member.state != MemberState::Removed);
        let differs = |one: &&DiagnosedMember<'_>| {
            current().any(|member| self.evidence.is_same(member.at, one.at) == Some(false))
        };
        let members: Vec<_> = current().filter(differs).map(|member| member.at).collect();
        if members.is_empty() {
            return None;
        }

        let problem = if let Some((member, majority)) = self.find_doubtful_minority() {
            let received = self.list_valid().filter(|(_, copy)| copy.log.has_received_snapshot);
            let received: Vec<_> = received.map(|(member, _)| &*member.name).collect();
            format!(
                "{0} differs from {majority}, but a leader has sent its database to {1}, with any corruption in it, so {0} may \
                 have the only correct data",
                member.name,
                received.join(" and ")
            )
        } else {
            "the members' data contradict each other, and no majority of the voters is shown to agree".to_owned()
        };
        Some(self.build_conflict(RefusalCode::DataDiffers, problem, members))
    }

    /// Finds a member with the data of another cluster, unless that is known to hold nothing. A host that `joins`
    /// counts as a member.
    pub fn find_other_cluster(&self, joins: impl Fn(&str) -> bool) -> Option<DataConflict> {
        let mut others = Vec::new();
        for member in self.members.iter().filter(|member| member.state == MemberState::OtherCluster && member.has_host)
        {
            let is_member = member.view.is_some() || joins(&member.name);
            let runs_replaced_cluster = member.is_superseded && member.process == ProcessFact::Running;
            let is_empty = member.copy().is_some_and(DataCopy::holds_nothing);
            if (is_member || runs_replaced_cluster) && !is_empty {
                others.push(member.at);
            }
        }
        if others.is_empty() {
            return None;
        }

        let problem = "the hosts have data of different clusters".to_owned();
        let members = self.best.into_iter().chain(others.iter().copied()).collect();
        Some(DataConflict { code: RefusalCode::HistoriesDiffer, problem, members })
    }

    /// Chooses the best copy, and finds the members that cannot follow it.
    fn choose_best(&mut self) -> Option<DataConflict> {
        let Some((best, kept)) = self.find_best_candidate() else {
            let members: Vec<_> = self.list_valid().map(|(member, _)| member.at).collect();
            if members.is_empty() {
                return None;
            }
            return Some(self.build_conflict(RefusalCode::HistoriesDiffer, TWO_HISTORIES.to_owned(), members));
        };
        let best = best.clone();
        self.best = Some(best.at);

        let conflict = self.find_missing_writes(&best, kept);
        if conflict.is_none() {
            self.condemn_outdated(&best, kept);
        }
        conflict
    }

    /// Finds the best valid copy among the serving members, or else among those that have all committed writes.
    fn find_best_candidate(&self) -> Option<(&DiagnosedMember<'e>, &'e DataCopy)> {
        let rank = |(member, copy): &(&DiagnosedMember<'_>, &DataCopy)| {
            (!member.has_own_quorum, copy.position(), member.state.can_run(), member.is_voter())
        };
        let covers_all = |copy: &DataCopy| self.list_valid().all(|(_, other)| copy.covers(other));

        let serving = self.list_valid().filter(|(member, _)| member.is_serving).max_by_key(rank);
        serving.or_else(|| self.list_valid().filter(|(_, copy)| covers_all(copy)).max_by_key(rank))
    }

    /// Finds the members with writes that would be lost if only the copy of the best member is kept.
    fn find_missing_writes(&self, best: &DiagnosedMember<'_>, kept: &DataCopy) -> Option<DataConflict> {
        let mut members = Vec::new();
        let mut is_forked = false;
        for member in &self.members {
            let Some(copy) = member.copy else { continue };
            let is_left_out = if best.is_serving {
                !member.is_serving && !kept.may_replace(copy, DiscardPurpose::Replace)
            } else {
                // The writes in the WAL of a bad database are not lost if they can be applied to the best one.
                copy.database.is_ok() && !kept.may_replace(copy, DiscardPurpose::Rebuild)
            };
            if is_left_out {
                members.push(member.at);
                is_forked |= kept.compare(copy) == Coverage::Forked;
            }
        }
        if members.is_empty() {
            return None;
        }
        members.push(best.at);

        // A copy that a majority has outvoted is not among the valid ones, and may still be one of two histories.
        if is_forked && !best.is_serving {
            return Some(self.build_conflict(RefusalCode::HistoriesDiffer, TWO_HISTORIES.to_owned(), members));
        }

        let who = if best.is_serving { "the quorum that is serving" } else { "the majority of the voters" };
        // etcd 3.4 can have a write in its database that --force-new-cluster has cut from its WAL.
        let lacks = if self.members.iter().any(|member| member.has_own_quorum) { "may lack" } else { "lacks" };
        let problem = format!("{who} {lacks} writes that another disk has");
        Some(self.build_conflict(RefusalCode::WritesMissing, problem, members))
    }

    /// Marks the members that do not serve, and cannot follow the copy of the best member.
    fn condemn_outdated(&mut self, best: &DiagnosedMember<'_>, kept: &DataCopy) {
        let name = &best.name;
        for member in self.members.iter_mut().filter(|member| !member.is_serving) {
            // A member beside a quorum may be ahead of it by an entry that is not committed yet.
            let is_behind =
                |copy: &DataCopy| if best.is_serving { kept.contradicts(copy) } else { kept.excludes(copy) };
            if member.state != MemberState::Unknown && member.valid_copy().is_some_and(is_behind) {
                member.condemn(
                    MemberState::StaleData,
                    format!("it went on from an outdated copy, and cannot follow {name}"),
                );
            }
        }
    }

    /// Finds a member with a corrupt or outdated database whose WAL has writes that the best copy lacks, and cannot get
    /// from any WAL.
    pub fn find_orphaned_log(&self) -> Option<&DiagnosedMember<'e>> {
        let database = self.get(self.best).filter(|best| !best.is_serving)?.copy?;
        let log = self.choose_log()?.copy?;
        let is_orphaned = |copy: &DataCopy| {
            copy.database.is_err() && !database.may_replace(copy, DiscardPurpose::Rebuild) && !log.covers(copy)
        };
        self.members.iter().find(|member| member.log_copy().is_some_and(is_orphaned))
    }

    /// Lists the disks without a usable database whose WAL has every committed write, if no valid database can get
    /// those. The newest comes first.
    pub fn list_worth_repairing(&self, source: Option<&str>) -> Vec<&DiagnosedMember<'e>> {
        if self.best_with_data().is_some() && self.find_orphaned_log().is_none() {
            return Vec::new();
        }

        let logs = || self.members.iter().filter_map(DiagnosedMember::log_copy).filter(|copy| !copy.holds_nothing());
        let mut found = Vec::new();
        for member in self.members.iter().filter(|member| source.is_none_or(|name| name == member.name)) {
            let Some(own) = member.log_copy() else { continue };
            let has_only_log = own.database.is_err() && own.log.problem.is_none();
            let had_data = own.log.start > 0 || own.log.is_restored || own.log.list_writes().next().is_some();
            if !has_only_log || !had_data {
                continue;
            }

            // The WAL of no other member is applied, so only one from an earlier term may have a tail of its own.
            let has_all =
                |other: &DataCopy| own.covers_tail(other) || (own.covers(other) && own.position() > other.position());
            if source.is_some() || logs().all(has_all) {
                found.push(member);
            }
        }

        found.sort_by_key(|member| std::cmp::Reverse(member.log_copy().map(DataCopy::position)));
        found
    }

    /// Returns the best copy, unless it holds nothing.
    pub fn best_with_data(&self) -> Option<&DiagnosedMember<'e>> {
        self.get(self.best).filter(|best| best.copy.is_some_and(|copy| !copy.holds_nothing()))
    }

    /// Returns the highest revision that the best copy can have with the later writes of a WAL. Some of those may add
    /// none.
    pub fn estimate_revision(&self) -> Option<Revision> {
        let best = self.get(self.best)?.copy?;
        let later = self.choose_log()?.copy?.count_writes_after(best);
        Some(Revision(best.database.as_ref().ok()?.revision.0.saturating_add(to_i64(later))))
    }

    /// Returns the member whose WAL has the most writes for the database of the best copy.
    pub fn choose_log(&self) -> Option<&DiagnosedMember<'e>> {
        let best = self.get(self.best)?;
        let own = best.copy?;
        let has_more = |copy: &DataCopy| match own.compare(copy) {
            Coverage::Replayable => true,
            Coverage::LacksTail => copy.continues(own) && copy.position() > own.position(),
            _ => false,
        };
        let others = self.members.iter().filter(|member| member.copy.is_some_and(has_more));
        others.max_by_key(|member| member.copy.map(DataCopy::position)).or(Some(best))
    }
}
