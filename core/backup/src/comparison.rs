//! Compares a new snapshot with another voter. No check of a single file finds a changed value.
//!
//! One voter is asked, and all of them only after a difference. For example, m1 has a changed value, and m3 leads:
//!
//! | snapshot of | compared with | what follows |
//! | --- | --- | --- |
//! | m1 | m2, which differs | All hashes outvote m1. A snapshot of m2 is saved instead, and compared with m3. |
//! | m2 | m1, which differs | All hashes outvote m1. The same snapshot is compared with m3. |

use std::cell::{Cell, OnceCell};

use etcdsh_base::member::MemberRef;
use etcdsh_observe::hash::{MemberHasher, NeededMember, can_spare, compare_for_plan, compare_new_snapshot};
use etcdsh_observe::snapshot::choose_member;
use etcdsh_observe::view::MemberView;
use etcdsh_observe::{ClusterView, ObserveDepth, observe_members};

use super::prelude::*;
use crate::metadata::BackupMetadata;

/// The cluster that a backup is saved from, and what the comparisons of its snapshots have shown.
pub struct SnapshotSource<'s> {
    view: &'s ClusterView,
    member: Option<&'s MemberRef>,
    difference: OnceCell<FoundDifference>,
    is_sender_outvoted: Cell<bool>,
}

struct FoundDifference {
    description: String,
    /// The cluster, with the members that a majority has outvoted.
    view: ClusterView,
}

/// Returns true if the backup of a dry run would be compared.
pub fn expects_comparison(view: &ClusterView) -> bool {
    view.list_serving_voters().len() > view.quorum_size()
}

impl<'s> SnapshotSource<'s> {
    pub fn new(view: &'s ClusterView, member: Option<&'s MemberRef>) -> Self {
        SnapshotSource { view, member, difference: OnceCell::new(), is_sender_outvoted: Cell::new(false) }
    }

    pub fn view(&self) -> &ClusterView {
        self.difference.get().map_or(self.view, |difference| &difference.view)
    }

    /// Returns the member to read from, if the caller has chosen one and no majority has outvoted it. Its snapshot would
    /// be the newest backup, which a restore takes.
    pub fn member(&self) -> Option<&'s MemberRef> {
        if self.is_sender_outvoted.get() { None } else { self.member }
    }

    /// Describes the difference that a comparison has found. No backup may be deleted then.
    pub fn difference(&self) -> Option<&str> {
        self.difference.get().map(|difference| &*difference.description)
    }

    /// Returns true if another voter has the data of a valid snapshot.
    ///
    /// # Errors
    /// The call was interrupted. With the code `data_differs`, a majority has outvoted the member that sent the
    /// snapshot, and the next one comes from that majority.
    pub(crate) async fn compare(&self, ctx: &CallContext<'_>, path: &Path, metadata: &BackupMetadata) -> Result<bool> {
        let Some((voter, is_same)) = self.ask_voter(ctx, path, metadata).await? else { return Ok(false) };
        if is_same || self.difference.get().is_some() {
            return Ok(is_same);
        }

        let difference = self.find_minority(ctx, &metadata.member, voter).await?;
        let view = &self.difference.get_or_init(|| difference).view;
        if view.has_different_data(metadata.member_id) {
            self.is_sender_outvoted.set(true);
            return Err(SourceOutvoted { member: metadata.member.clone() }.into());
        }
        if !view.has_different_data(voter.member.id) {
            return Ok(false);
        }
        Ok(matches!(self.ask_voter(ctx, path, metadata).await?, Some((_, true))))
    }

    /// Returns the voter that was asked, and whether it has the data of the snapshot; none if that is not known. A
    /// failure may have crashed or stalled that voter, so no other one is asked.
    async fn ask_voter(
        &self,
        ctx: &CallContext<'_>,
        path: &Path,
        metadata: &BackupMetadata,
    ) -> Result<Option<(&MemberView, bool)>> {
        let view = self.view();
        if view.voters().count() < 2 {
            return Ok(None);
        }

        let cause = match choose_member(view, None, Some(metadata.member_id)) {
            Ok(voter) if can_spare(ctx.require_cluster()?, view, voter).await => {
                let content = (metadata.revision, metadata.total_keys);
                match Box::pin(compare_new_snapshot(ctx, path, content, voter)).await {
                    Ok(is_same) => return Ok(Some((voter, is_same))),
                    Err(error) => format!("{}: {}", voter.member.display_name(), error.to_single_line()),
                }
            }
            Ok(_) => "the quorum depends on each of them".to_owned(),
            Err(_) => "none of them serves this host".to_owned(),
        };

        ctx.check_cancelled()?;
        ctx.notify(format!("the backup was not compared with another voter: {cause}"));
        Ok(None)
    }

    /// Compares all members, after the snapshot of `sender` has differed from a voter.
    async fn find_minority(&self, ctx: &CallContext<'_>, sender: &str, voter: &MemberView) -> Result<FoundDifference> {
        let current = observe_members(ctx, ObserveDepth::Reads).await;
        let hasher = MemberHasher::new(NeededMember::Skip);
        let comparison = Box::pin(compare_for_plan(ctx, current.as_ref().unwrap_or(self.view), None, &hasher)).await?;

        let description = format!(
            "the snapshot of {sender} differs from the data of {}, and {}; `hash --keys` lists the keys that differ, and \
             `cluster recover` repairs the members",
            voter.member.display_name(),
            comparison.reason
        );
        let mut view = self.view.clone();
        view.inputs.comparison = Some(comparison);
        Ok(FoundDifference { description, view })
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the snapshot of {member} differs from the data of the majority")]
#[info(code = "data_differs")]
#[help("`cluster recover` repairs the member")]
struct SourceOutvoted {
    member: String,
}
