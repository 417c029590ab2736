//! Finds the members that have newer data than the snapshot of a restore.

use etcdsh_base::error::Result;
use etcdsh_base::file::StagingDir;
use etcdsh_base::id::{ClusterId, MemberId, Revision};
use etcdsh_change::unfinished::later_writes::OWN_KEYS;
use etcdsh_host::{CopiedPart, DataOwner, MemberDriver};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::file_source::read_file;
use etcdsh_observe::revision_samples::find_first_revision;
use etcdsh_observe::state::compare_files;
use etcdsh_observe::state::coverage::{CopyDifference, Coverage, DiscardPurpose};
use etcdsh_observe::state::read_copy::read_database;
use etcdsh_observe::state::read_host::read_disk;
use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::format::mvcc::for_each_row;

use super::hosts::{RestoreRefusal, list_hosts};
use super::plan::{PlannedRestore, RestoreRefusalCode};

/// More revisions than this are newer data, without a look at their keys.
const MAX_OWN_REVISIONS: i64 = 1000;

struct MemberData {
    /// What the snapshot has of these data.
    coverage: Coverage,
    revision: Revision,
    /// The number of later writes that only the WAL has.
    pending: usize,
    member: String,
    /// The revision above which data of this cluster is newer.
    limit: Revision,
}

impl PlannedRestore {
    /// Checks that no member has newer data than the snapshot, whether it is running or not.
    pub(super) async fn check_newer_data(&self, ctx: &CallContext<'_>) -> Result<()> {
        // A resumed restore was allowed to replace newer data when it began. Only its journal tells those from the
        // writes after the interruption.
        let is_allowed = self.allows(RestoreRefusalCode::NewerData)
            || self.allows(RestoreRefusalCode::ClusterServes)
            || ctx.resume_state().is_some()
            || self.find_first_run(ctx).is_some();

        let members = self.old.iter().flat_map(|old| &old.members);
        let running: Vec<_> =
            members.filter_map(|view| Some((view.member.command_name(), view.known_status()?))).collect();
        let mut found = Vec::new();
        if !is_allowed {
            for (member, status) in &running {
                let Some(limit) = self.find_limit(ctx, status.member_id, status.cluster_id) else { continue };
                let revision = status.revision;
                let coverage = CopyDifference { lacks_committed: revision > limit, ..CopyDifference::default() }.into();
                found.push(MemberData { coverage, revision, pending: 0, member: member.clone(), limit });
            }
        }

        let mut unread = None;
        for host in list_hosts(ctx)? {
            let name = host.member_name();
            let responds = running.iter().any(|(member, _)| member == name);
            let is_restored = self.new.find_member(name).is_some_and(|member| member.is_restored);
            let needs_disk = !is_allowed || !responds;
            if !needs_disk || is_restored || host.is_disk_skipped(ctx).await {
                continue;
            }

            // A member that responds has told its revision, and its files change while they are read.
            let needs_proof = !is_allowed && !responds;
            match self.read_disk_data(ctx, &host, needs_proof).await {
                Ok(None) => {}
                Ok(Some(data)) => {
                    // A process may have more than its disk, if that was changed under it.
                    found.retain(|known| known.member != name || known.revision > data.revision);
                    found.push(data);
                }
                // The data on other hosts stay where they are, and a restore is the repair for damaged files.
                Err(source)
                    if needs_proof && self.new.find_member(name).is_some() && !is_shown_damaged(ctx, &host).await =>
                {
                    unread = Some(RestoreRefusal::NotCompared { member: name.to_owned(), source });
                }
                Err(error) => {
                    ctx.warn(format!(
                        "cannot compare the data of {name} with the snapshot: {}",
                        error.to_single_line()
                    ));
                }
            }
        }

        found.retain(|data| !data.coverage.allows_discarding(DiscardPurpose::Restore));
        let Some(newest) = found.into_iter().max_by_key(|data| (data.revision, data.pending)) else {
            return match unread {
                Some(refusal) => Err(refusal.into()),
                None => Ok(()),
            };
        };

        let MemberData { coverage, revision, pending, member, limit } = newest;
        let refusal = match coverage {
            Coverage::Forked => RestoreRefusal::OtherHistory { member, revision },
            _ => RestoreRefusal::NewerData { member, revision, pending, snapshot: limit },
        };

        if !is_allowed {
            return Err(refusal.into());
        }
        ctx.warn(refusal.to_string());
        Ok(())
    }

    fn is_of_origin(&self, member: MemberId, cluster: ClusterId) -> bool {
        self.is_in_snapshot(member) || self.new.origins.contains(&cluster.to_string())
    }

    /// Returns the revision above which the data of a member are newer; none if its revisions are not comparable. For a
    /// cluster that was restored on this host, it is its initial revision.
    fn find_limit(&self, ctx: &CallContext<'_>, member: MemberId, cluster: ClusterId) -> Option<Revision> {
        if self.is_of_origin(member, cluster) {
            Some(Revision(self.checked.span.newest_revision()))
        } else {
            find_first_revision(ctx.caller_dirs(), self.new.origins.clone(), cluster)
        }
    }

    /// Reads a member's data from its disk; none without data, or if its revisions are not comparable.
    async fn read_disk_data(
        &self,
        ctx: &CallContext<'_>,
        host: &MemberDriver,
        compares_hashes: bool,
    ) -> Result<Option<MemberData>> {
        let owner = host.inspect_member(ctx).await?.data;
        let is_own_log = matches!(owner, DataOwner::Member { member, cluster } if self.is_of_origin(member, cluster));
        let (limit, has_log) = match owner {
            DataOwner::None => (None, false),
            DataOwner::Member { member, cluster } => (self.find_limit(ctx, member, cluster), true),
            // Only a WAL names the cluster. A database without one may be the last copy.
            DataOwner::Unknown(_) => (Some(Revision(self.checked.span.newest_revision())), false),
        };
        let Some(limit) = limit else { return Ok(None) };

        let member = host.member_name().to_owned();
        let stored = match host.read_stored_state(ctx).await {
            Ok(stored) => stored,
            Err(error) if has_log => {
                let pending = self.count_writes_in_wal(ctx, host, is_own_log).await;
                if pending == 0 {
                    return Err(error);
                }
                return Ok(Some(MemberData {
                    coverage: Coverage::Replayable,
                    revision: limit,
                    pending,
                    member,
                    limit,
                }));
            }
            Err(error) => return Err(error),
        };

        let ahead = stored.revision.0 - limit.0;
        let is_ahead = has_later_writes(ctx, host, limit, ahead).await;

        let mut pending = 0;
        if !is_ahead && has_log {
            // If the database is behind the snapshot, the snapshot has the first writes of the WAL. A WAL that was
            // applied tells how many, including those that have added no revision.
            let (after, behind) = match self.wal_end {
                Some(end) if is_own_log => (end.max(stored.applied_index), 0),
                _ => (stored.applied_index, -ahead),
            };
            let writes = host.list_pending_writes(ctx, after, &OWN_KEYS).await?;
            pending =
                writes.into_iter().skip(usize::try_from(behind).unwrap_or(0)).filter(|is_other| *is_other).count();
        }

        // Users and roles change without a revision.
        let has_newer_users = stored.auth_revision > self.checked.records.auth_revision.max(Some(1));
        let is_forked = compares_hashes
            && is_own_log
            && !is_ahead
            && stored.revision.0 > 1
            && self.has_other_history(ctx, host).await?;

        let difference = CopyDifference {
            lacks_committed: is_ahead || has_newer_users || is_forked,
            lacks_tail: pending > 0,
            has_own_writes: is_forked,
            can_replay: false,
        };
        Ok(Some(MemberData { coverage: difference.into(), revision: stored.revision, pending, member, limit }))
    }

    /// Counts the writes that the WAL beside a corrupt database has after the snapshot; 0 if that is unknown.
    async fn count_writes_in_wal(&self, ctx: &CallContext<'_>, host: &MemberDriver, is_own_log: bool) -> usize {
        let applied = if !is_own_log {
            // A cluster that was restored from the snapshot has only later writes.
            Some(0)
        } else if ctx.find_point_in_time(&self.args.file).is_some() {
            // A state from a change log has no Raft index.
            None
        } else {
            self.checked.records.applied.consistent_index
        };
        let Some(index) = applied else { return 0 };

        let writes = host.list_pending_writes(ctx, index, &OWN_KEYS).await.unwrap_or_default();
        writes.into_iter().filter(|is_other| *is_other).count()
    }

    /// Returns true if the database of a stopped member differs from the snapshot at a revision that both have.
    async fn has_other_history(&self, ctx: &CallContext<'_>, host: &MemberDriver) -> Result<bool> {
        let staging = StagingDir::create_beside(&ctx.caller_dirs().state.join("stored"))?;
        let Some(path) = host.copy_disk(ctx, CopiedPart::All(u64::MAX), staging.path()).await?.database else {
            return Ok(false);
        };

        let own = read_database(ctx, &path).await?;
        let snapshot = read_database(ctx, &self.args.file).await?;
        let (Ok(own), Ok(snapshot)) = (own, snapshot) else { return Ok(false) };
        Ok(compare_files(ctx, [(&path, &own), (&self.args.file, &snapshot)]).await == Some(false))
    }
}

/// Returns true if a database, which is this many revisions ahead of a limit, may have other writes than those of
/// etcdsh after it.
async fn has_later_writes(ctx: &CallContext<'_>, host: &MemberDriver, limit: Revision, ahead: i64) -> bool {
    if ahead <= 0 {
        return false;
    }
    if ahead > MAX_OWN_REVISIONS {
        return true;
    }

    // A database that cannot be copied has its revision all the same.
    count_own_revisions(ctx, host, limit).await.ok() != usize::try_from(ahead).ok()
}

/// Counts the revisions after a limit that have changed a key of etcdsh, up to the first one that has changed another
/// key.
async fn count_own_revisions(ctx: &CallContext<'_>, host: &MemberDriver, limit: Revision) -> Result<usize> {
    let staging = StagingDir::create_beside(&ctx.caller_dirs().state.join("stored"))?;
    let Some(database) = host.copy_disk(ctx, CopiedPart::All(u64::MAX), staging.path()).await?.database else {
        return Ok(0);
    };

    let count = move |image: &BoltFile| {
        let mut own = std::collections::BTreeSet::new();
        for_each_row(image, None, |_, change, pair| {
            let revision = change.rev.main;
            if revision <= limit.0 {
                return true;
            }

            let is_own_key = OWN_KEYS.iter().any(|key| key.as_bytes() == pair.key);
            if is_own_key {
                own.insert(revision);
            } else {
                own.remove(&revision);
            }
            is_own_key
        })?;
        Ok(own.len())
    };
    read_file(ctx, "file", &database, count).await
}

/// Returns true if the files of a member can be read, and are damaged or missing.
async fn is_shown_damaged(ctx: &CallContext<'_>, host: &MemberDriver) -> bool {
    let Ok(staging) = StagingDir::create_beside(&ctx.caller_dirs().state.join("stored")) else { return false };
    let Ok((copy, _)) = Box::pin(read_disk(ctx, host, u64::MAX, staging.path())).await else { return false };
    copy.is_none_or(|copy| copy.database.is_err() || copy.log.problem.is_some())
}
