//! The voters of a restore on hosts, if the user has not named them. Members may have moved since the backup.

use etcdsh_base::codes;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::units::quote_argument;
use etcdsh_host::{DataOwner, MemberDriver};
use etcdsh_observe::hosts::find_driver;
use etcdsh_observe::revision_samples::descendants;
use etcdsh_observe::view::same_urls;
use etcdsh_storage::format::check::FileCheckReport;
use itertools::Itertools;

use super::hosts::list_hosts;
use super::plan::{Args, PlannedRestore, RestoreRefusalCode, add_member_names, list_members, list_voter_urls};
use crate::ops::prelude::*;

/// The name of each voter with each of its peer URLs, sorted.
type VoterUrls = Vec<(String, String)>;

pub(super) struct VoterSearch<'s> {
    pub(super) ctx: &'s CallContext<'s>,
    pub(super) args: &'s Args,
    pub(super) old: Option<&'s ClusterView>,
    pub(super) snapshot: &'s FileCheckReport,
    /// The names under which restores of the snapshot's cluster are recorded.
    pub(super) origins: &'s [String],
}

impl VoterSearch<'_> {
    /// Returns the voters of the new cluster, with a remark if the snapshot's differ from today's.
    pub(super) async fn choose_voters(&self) -> Result<(VoterUrls, Option<String>)> {
        let stored = self.list_voters(&self.snapshot.records.members).await;
        let Some(current) = self.find_current_voters().await else { return Ok((stored?, None)) };
        let Ok(stored) = stored else { return Ok((current, None)) };
        if stored == current {
            return Ok((stored, None));
        }

        // Fewer voters may only be the middle of a replacement. The override asks for a cluster beside today's members.
        let has_newcomer = current.iter().any(|voter| !stored.contains(voter));
        let prefers_current = has_newcomer && !self.args.allow.contains(&RestoreRefusalCode::MemberAnswers);
        let takes_current = (prefers_current && self.has_hosts(&current).await) || !self.has_hosts(&stored).await;

        let (chosen, whose, other, whose_not) = if takes_current {
            (current, "today's voters", stored, "those of the snapshot")
        } else {
            (stored, "the voters of the snapshot", current, "today's voters")
        };
        let names = chosen.iter().map(|(name, _)| escape_word(name)).dedup().join(", ");
        let remark = format!("the new cluster has {whose}: {names}. For {whose_not}, pass `{}`", format_option(&other));
        Ok((chosen, Some(remark)))
    }

    async fn list_voters(&self, members: &[Member]) -> Result<VoterUrls> {
        list_voter_urls(&add_member_names(self.ctx, self.args, self.old, members).await?, "the snapshot")
    }

    /// Asks the members, then their disks, and then what this host has last seen of them.
    async fn find_current_voters(&self) -> Option<VoterUrls> {
        // A restore by hand has no cluster.
        let cluster = self.ctx.cluster.as_ref()?;

        if let Some(old) = self.old
            && let Some(voters) = self.accept_list(old.cluster_id, old.newest_revision(), &list_members(old)).await
        {
            return Some(voters);
        }

        // The disks of pods can be read only once the restore has announced its stops.
        if cluster.profile().statefulset().is_none() {
            let hosts = list_hosts(self.ctx).ok()?;
            let disks = join_all(hosts.iter().map(|host| self.read_disk(host))).await;
            if let Some((_, voters)) = disks.into_iter().flatten().max() {
                return Some(voters);
            }
        }

        let remembered = cluster.remembered_members()?;
        self.accept_list(remembered.cluster_id, None, &remembered.members).await
    }

    /// Returns the revision and the Raft index of a disk, with its voters.
    async fn read_disk(&self, host: &MemberDriver) -> Option<((Revision, u64), VoterUrls)> {
        let Ok(DataOwner::Member { cluster, .. }) = host.read_owner(self.ctx).await else { return None };
        let mut stored = host.read_stored_state(self.ctx).await.ok()?;

        // etcd before 3.5.20 does not store changed URLs. The metadata of a backup have them.
        for member in &mut stored.members {
            if let Some(known) = self.snapshot.records.members.iter().find(|known| known.id == member.id) {
                member.peer_urls.clone_from(&known.peer_urls);
            }
        }

        let voters = self.accept_list(cluster, Some(stored.revision), &stored.members).await?;
        Some(((stored.revision, stored.applied_index), voters))
    }

    /// Returns the voters of a list, unless it is older than the snapshot, or that of a member that has bootstrapped
    /// itself.
    async fn accept_list(&self, id: ClusterId, revision: Option<Revision>, members: &[Member]) -> Option<VoterUrls> {
        let records = &self.snapshot.records;
        if members.iter().any(|member| records.removed.contains(&member.id)) {
            return None;
        }

        let is_related = descendants(self.ctx.caller_dirs(), self.origins.to_vec()).contains(&id.to_string());
        let shares_member = members.iter().any(|member| records.members.iter().any(|known| known.id == member.id));
        let is_ahead = revision >= Some(Revision(self.snapshot.span.newest_revision()));
        if is_related || (members.len() > 1 && (shares_member || is_ahead)) {
            self.list_voters(members).await.ok()
        } else {
            None
        }
    }

    /// Returns true if the profile has a reachable host for each voter, at its URLs.
    async fn has_hosts(&self, voters: &VoterUrls) -> bool {
        for (name, urls) in voters.iter().cloned().into_group_map() {
            let Ok(Some(host)) = find_driver(self.ctx, &name) else { return false };
            if host.peer_urls().is_some_and(|own| !same_urls(&own, &urls)) || !is_usable(self.ctx, &host).await {
                return false;
            }
        }
        true
    }
}

async fn is_usable(ctx: &CallContext<'_>, host: &MemberDriver) -> bool {
    host.is_known() && host.process_state(ctx).await.is_ok()
}

fn format_option(voters: &VoterUrls) -> String {
    let list = voters.iter().map(|(name, url)| format!("{name}={url}")).join(",");
    format!("--initial-cluster {}", quote_argument(&list))
}

impl PlannedRestore {
    /// Adds the command for the hosts that are left to a refusal of the chosen voters.
    pub(super) async fn suggest_other_voters(&self, ctx: &CallContext<'_>, error: Error) -> Error {
        if [codes::NO_HOST, codes::MEMBER_ANSWERS].contains(&error.code())
            && let Some(outdated) = self.explain_outdated_profile(ctx, error.code())
        {
            return outdated.into();
        }

        let is_about_hosts = [codes::NO_HOST, codes::HOST_UNREACHABLE, codes::HOST_NOT_FOUND].contains(&error.code())
            || error.argument_name() == Some("initial_cluster");
        if !is_about_hosts || !self.args.initial_cluster.is_empty() {
            return error;
        }

        // Further hosts of the profile may be spares, so they only take the place of voters that it lacks.
        let takes_others = self.new.members.iter().any(|member| member.host.is_none());
        let mut voters = VoterUrls::new();
        for host in list_hosts(ctx).unwrap_or_default() {
            let name = host.member_name();
            let planned = self.new.find_member(name);
            if (planned.is_none() && !takes_others) || !is_usable(ctx, &host).await {
                continue;
            }

            let current = self.list_old_members().into_iter().find(|member| member.name == name);
            let urls = match host.peer_urls().or(current.map(|member| member.peer_urls)) {
                Some(urls) => urls,
                None => host.read_peer_urls(ctx).await.unwrap_or_default(),
            };
            voters.extend(urls.into_iter().map(|url| (name.to_owned(), url)));
        }
        if voters.is_empty() {
            return error;
        }

        let names = voters.iter().map(|(name, _)| escape_word(name)).dedup().join(", ");
        error.with_help(&format!("to restore the cluster on {names}, run `{}`", self.format_command(ctx, &voters)))
    }

    /// Finds a running voter that has joined since the backup, and that only another operator's profile has.
    fn explain_outdated_profile(&self, ctx: &CallContext<'_>, code: &'static str) -> Option<VoterWithoutHost> {
        let old = self.old.as_ref()?;
        let hosts = list_hosts(ctx).ok()?;
        if hosts.is_empty() || !self.args.initial_cluster.is_empty() {
            return None;
        }

        let mut running = old.voters().filter(|voter| voter.known_status().is_some()).map(|voter| &voter.member);
        let is_unknown = |name: &str| {
            hosts.iter().all(|host| host.member_name() != name)
                && self.checked.records.members.iter().all(|stored| stored.name != name)
        };
        let member = running.find(|voter| is_unknown(&voter.name))?.display_name();

        let voters = list_voter_urls(&list_members(old), "the cluster").ok()?;
        Some(VoterWithoutHost { code, member, command: self.format_command(ctx, &voters) })
    }

    /// Repeats the call with other voters, and with the name of the state that it has chosen.
    fn format_command(&self, ctx: &CallContext<'_>, voters: &VoterUrls) -> String {
        let args = &self.args;
        let quote_path = |path: &Path| quote_argument(&path.to_string_lossy());
        let file = ctx.find_point_in_time(&args.file).map_or_else(|| args.file.clone(), |point| point.pinned);

        let mut words = vec![format!("restore cluster {}", quote_path(&file)), format_option(voters)];
        words.extend(ctx.identity.get().map(|path| format!("--identity {}", quote_path(path))));
        words.extend(args.bump_revision.map(|bump| format!("--bump-revision {bump}")));
        words.extend(args.target_version.map(|version| format!("--target-version {version}")));
        if !args.allow.is_empty() {
            words.push(format!("--allow {}", args.allow.iter().map(|check| check.word()).join(",")));
        }

        words.extend(args.list_switches());
        words.join(" ")
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{member} has become a voter since the backup, but the profile has no host for it")]
#[info(code = *code, member, sent = SendState::Never)]
#[help("add its host under `hosts`, or write the profile again with `profile init --force`. Then run `{command}`")]
struct VoterWithoutHost {
    code: &'static str,
    member: String,
    command: String,
}
