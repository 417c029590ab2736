//! Builds the request of a round, from the arguments, the journal of an interrupted run, and the backups.

use etcdsh_base::file::StagingDir;
use etcdsh_change::recovery::endpoints::find_lone_member;
use etcdsh_change::recovery::planner::{RecoveryRequest, RepairableDisk};
use etcdsh_change::recovery::repair::find_complete_base;
use etcdsh_observe::state::cluster_choice::JoiningMember;
use etcdsh_observe::state::data_copy::DataCopy;
use etcdsh_observe::state::evidence::{ClusterEvidence, MemberEvidence};
use etcdsh_observe::state::lineage::LostMembers;
use etcdsh_observe::state::read_copy::read_database;
use etcdsh_observe::view::to_i64;

use super::new_cluster::PeerUrlsUnknown;
use super::root_password::PasswordState;
use super::round::RoundInput;
use super::{RecoveryRun, backups, interrupted};
use crate::ops::prelude::*;

impl RecoveryRun {
    pub(super) async fn build_request(
        &self,
        input: &RoundInput<'_>,
        mut joining: Vec<JoiningMember>,
    ) -> Result<RecoveryRequest> {
        let evidence = &input.gathered.evidence;
        for host in evidence.members.iter().filter(|member| self.args.rejoin.contains(&member.name)) {
            let peer_urls = match &host.view {
                None => input.find_peer_urls(host)?,
                Some(listed) if host.is_unstarted() => listed.member.peer_urls.clone(),
                Some(_) => continue,
            };
            joining.push(JoiningMember { name: host.name.clone(), peer_urls, is_voter: true });
        }

        let paths = [
            ("--backup", self.args.backup.clone()),
            ("--etcd", self.args.etcd.clone().map(PathBuf::from)),
            // It is not printed if it is the key itself.
            ("--identity", input.ctx.identity.get().filter(|path| path.is_file()).cloned()),
        ];
        let left_out_earlier = evidence.lineage.find_unfinished_rebuild(&evidence.view).unwrap_or_default();
        let mut request = RecoveryRequest {
            source: self.args.source.clone(),
            lost: self.args.lost.clone(),
            rejoin: self.args.rejoin.clone(),
            served_as: input.diagnosis.served_as,
            left_out: self.add_lost(left_out_earlier, evidence),
            successor: evidence.lineage.find_successor(evidence.view.cluster_id),
            joining,
            resets_root_password: input.password.needs_rebuild(&evidence.view, input.interrupted),
            pinned: input.gathered.facts.profile.pinned,
            lone: find_lone_member(input.ctx, evidence).await,
            paths: paths.into_iter().filter_map(|(option, path)| Some((option, path?))).collect(),
            ..RecoveryRequest::default()
        };
        request.set_allowed(&self.options.allow);

        if let Some((file, replaced)) = input.interrupted.and_then(interrupted::find_installed) {
            request.backup =
                Some(backups::open_installed(input.ctx, &file, replaced, request.allows_dropped_log).await?);
        } else if self.built.is_none() && input.password != PasswordState::Rejected {
            Box::pin(self.add_other_data(input, &mut request)).await?;
        }
        Ok(request)
    }

    /// Adds what a damaged disk or a backup has beyond the best valid copy.
    async fn add_other_data(&self, input: &RoundInput<'_>, request: &mut RecoveryRequest) -> Result<()> {
        let named = self.args.backup.as_deref();
        let listing = input.list_backups(named).await?;

        if (named.is_none() || request.source.is_some())
            && let Some(disk) = input.find_repairable(request.source.as_deref()).await?
        {
            request.history = input.compare_history(&listing, disk.revision).await?;
            if request.history.missing.is_empty() || request.source.is_some() {
                request.repairable = Some(disk);
                return Ok(());
            }
        }

        let revision = input.diagnosis.estimate_revision().unwrap_or(Revision(1));
        request.history = input.compare_history(&listing, revision).await?;
        if request.history.missing.is_empty() {
            request.history.missing.clone_from(&self.missing);
        }

        // The source has gone on without the later writes of the profile's backups too.
        let earlier = input.interrupted.and_then(interrupted::find_request);
        let has_own_data = earlier.is_some_and(|earlier| {
            earlier.served_as.is_some() && earlier.served_as == request.served_as && earlier.backup.is_none()
        });
        if self.done.is_none() && (named.is_some() || !has_own_data) {
            input.add_backup(named, &listing, request).await?;
        }
        Ok(())
    }

    /// Adds to the members that an earlier run has left out: those of `--lost`, and former ones that have got later
    /// data.
    fn add_lost(&self, mut left_out: LostMembers, evidence: &ClusterEvidence) -> LostMembers {
        let former = evidence.members.iter().filter(|member| has_later_data(evidence, member));
        for name in self.args.lost.iter().chain(former.map(|member| &member.name)) {
            let member = evidence.members.iter().find(|member| member.name == *name);
            left_out.entry(name.clone()).or_insert(member.map(|member| member.peer_urls.clone()).unwrap_or_default());
        }
        left_out
    }
}

/// Returns true if a former member of a cluster without a quorum has got data after its own cluster was replaced.
fn has_later_data(evidence: &ClusterEvidence, member: &MemberEvidence) -> bool {
    if !member.is_superseded || evidence.view.has_quorum() || member.view.is_some() {
        return false;
    }

    let Some(owner) = member.owner else { return false };
    let Some((successor, _)) = evidence.lineage.find_successor(owner.cluster) else { return false };
    member.copy().is_some_and(|copy| successor.precedes(copy))
}

impl RoundInput<'_> {
    /// Finds the peer URLs of a host that is no member: in its settings, in the profile, or in an earlier member list.
    pub(super) fn find_peer_urls(&self, host: &MemberEvidence) -> Result<Vec<String>, PeerUrlsUnknown> {
        if !host.peer_urls.is_empty() {
            return Ok(host.peer_urls.clone());
        }

        let copies = self.gathered.evidence.members.iter().filter_map(MemberEvidence::copy);
        let stored = copies.flat_map(|copy| {
            let added = copy.log.changes.iter().rev().filter_map(|(_, change)| change.attributes.as_ref());
            copy.database.iter().flat_map(|database| &database.members).chain(added)
        });

        let mut known =
            self.gathered.facts.profile.all_members.iter().chain(stored).filter(|member| !member.peer_urls.is_empty());
        let own =
            known.find(|member| member.name == host.name || host.owner.is_some_and(|owner| owner.member == member.id));
        own.map(|member| member.peer_urls.clone()).ok_or_else(|| PeerUrlsUnknown { member: host.name.clone() })
    }

    /// Finds a damaged disk that can be repaired completely, if no valid database can get the writes of its WAL.
    async fn find_repairable(&self, source: Option<&str>) -> Result<Option<RepairableDisk>> {
        for member in self.diagnosis.list_worth_repairing(source) {
            let Some(files) = self.gathered.files.get(member.at) else { continue };
            let Some(DataCopy { log, .. }) = member.log_copy() else { continue };

            let scratch = StagingDir::create_beside(&self.ctx.caller_dirs().state.join("stored"))?;
            let Some(base) = find_complete_base(self.ctx, files, scratch.path()).await? else { continue };
            let Ok(database) = read_database(self.ctx, &base.database).await? else { continue };

            let later = log.list_writes().filter(|index| base.indexes.contains(index)).count();
            let revision = Revision(database.revision.0.max(1).saturating_add(to_i64(later)));
            if revision.0 >= base.seen_revision {
                return Ok(Some(RepairableDisk {
                    member: member.name.clone(),
                    revision,
                    version: base.identity.version,
                }));
            }
        }
        Ok(None)
    }
}
