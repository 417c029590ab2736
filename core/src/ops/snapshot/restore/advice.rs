//! The advice in the report of a cluster's restore: what may be lost, and what the user does next.

use std::path::Path;

use etcdsh_base::caller_dirs::is_bucket_url;
use etcdsh_base::id::Revision;
use etcdsh_base::units::{escape_word, quote_argument};
use etcdsh_change::actions::restore_cluster::{RestoreMember, suggest_way_back};
use etcdsh_client::profile::find_object_storage_settings;
use etcdsh_client::rpc::AlarmKind;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::call::data_source::split_point_in_time;
use itertools::Itertools;

use super::list_recommendations;
use super::plan::PlannedRestore;

impl PlannedRestore {
    pub(super) fn list_advice(&self, ctx: &CallContext<'_>) -> Vec<String> {
        let mut advice = self.advise_on_data();

        // The steps of a platform take the place of all advice for plain etcd.
        if let Some(product) = self.own_procedure() {
            advice.extend(self.list_own_steps(ctx, product));
            return advice;
        }

        advice.extend(self.advise_on_former_members());
        if self.args.reset_root_password && self.is_executed() {
            advice.push("root has the password of this login".to_owned());
        }
        if self.checked.records.auth_enabled == Some(true) {
            advice.push("restart clients that have logged in: their old auth tokens get no response".to_owned());
        }
        if self.new.progress.checks.borrow().iter().any(|check| check.ok.is_none()) {
            advice.push("some members could not be compared yet: run `hash` after the next write".to_owned());
        }
        // The cluster ID follows from the token, so commands with different tokens do not form one cluster.
        if self.is_by_hand() && self.args.initial_cluster_token.is_none() {
            advice.push(format!(
                "all members need the commands of one plan; `--initial-cluster-token {}` shows this one again",
                quote_argument(&self.new.token)
            ));
        }

        advice.extend(self.list_next_steps(ctx));
        advice
    }

    /// Advises on the alarms and the revision of the restored data, and on newer data that they replace.
    fn advise_on_data(&self) -> Vec<String> {
        let alarms = &self.checked.records.alarms;
        let kept_alarms = if self.args.scrub_alarms { 0 } else { alarms.len() };
        let was_full = alarms.iter().any(|alarm| alarm.kind == AlarmKind::NoSpace);
        let bump = self.bump;
        let is_bumped = bump > 0;
        let mut advice = list_recommendations(is_bumped.then_some(bump), kept_alarms, was_full, None);

        // Clients would see revisions again that they know from the old cluster.
        let ahead = self.recommended.ahead;
        if is_bumped && bump <= ahead {
            advice.push(format!("`--bump-revision {bump}` is too low: the old cluster was {ahead} revisions ahead"));
        }

        if let Some((revision, member)) = self.find_newer_member() {
            let remedy = self.suggest_for_newer_member(&member);
            advice.push(format!("{member} had revision {revision}, which is newer than the snapshot: {remedy}"));
        }
        advice
    }

    /// Returns the member of the snapshot's cluster with the newest revision, if that is newer than the snapshot.
    /// Revisions of a restored cluster are raised, and cannot be compared with the snapshot's.
    pub(super) fn find_newer_member(&self) -> Option<(Revision, String)> {
        // A point-in-time recovery discards newer data on purpose.
        if split_point_in_time(&self.args.file).is_some() {
            return None;
        }

        let known = self.old.as_ref()?.members.iter().filter(|view| self.is_in_snapshot(view.member.id));
        let revisions = known.filter_map(|view| Some((view.known_status()?.revision, view.member.display_name())));
        revisions.filter(|(revision, _)| revision.0 > self.checked.span.newest_revision()).max()
    }

    /// Says how to get the data of a member that had more than the snapshot.
    fn suggest_for_newer_member(&self, name: &str) -> String {
        if let Some(new) = self.new.find_member(name)
            && let Some(archive) = new.archive.get()
        {
            return format!("{}; the other archives may have more", suggest_way_back(&archive.data));
        }

        // A cluster that serves has nothing to recover from.
        if self.old.as_ref().is_some_and(|old| old.has_quorum()) {
            return "to keep it, run `snapshot save FILE` first".to_owned();
        }
        "to keep it, run `cluster recover` instead".to_owned()
    }

    /// Advises on the members in the snapshot that are not part of the new cluster, or perhaps should not be.
    fn advise_on_former_members(&self) -> Vec<String> {
        let records = &self.checked.records;
        let mut advice = Vec::new();

        let is_omitted = |name: &&String| !name.is_empty() && self.new.find_member(name).is_none();
        let former: Vec<_> = records.members.iter().map(|member| &member.name).filter(is_omitted).collect();
        if !former.is_empty() {
            let names = former.iter().map(|name| escape_word(name)).join(", ");
            advice.push(format!("never start these former members on their old data: {names}"));
        }

        // etcd 3.4 keeps the members from before an earlier restore in its database.
        let members = &self.new.members;
        let is_in_snapshot = |new: &RestoreMember| records.members.iter().any(|member| member.name == new.spec.name);
        if records.applied.detect_storage_version() == "3.4" && members.len() > 1 && members.iter().all(is_in_snapshot)
        {
            advice.push(
                "a snapshot of etcd 3.4 can list former members; if this one does, pass `--initial-cluster`".to_owned(),
            );
        }
        advice
    }

    fn list_next_steps(&self, ctx: &CallContext<'_>) -> Vec<String> {
        let mut advice = Vec::from_iter(self.warn_of_platform(ctx));

        // Such a path names different data on each host.
        let is_on_each_host = self.args.file.is_dir() || self.args.file.ends_with("snap/db");
        if is_on_each_host && self.is_by_hand() && self.new.members.len() > 1 {
            advice.push(
                "all members need the data of this host: add `--data-dirs restored`, and copy the new directories to their hosts"
                    .to_owned(),
            );
        }

        if self.has_made_data_dirs() {
            advice.push(
                "copy each data directory to its host, and start all members with their other settings, such as TLS and the quota"
                    .to_owned(),
            );
        }
        if !self.is_executed() && needs_profile(ctx, &self.args.file) {
            advice.push(
                "the commands do not use the profile: copy its object storage settings to the table \
                 [stores.\"s3://BUCKET\"] of the configuration file first"
                    .to_owned(),
            );
        }
        if self.has_kubernetes {
            advice.push(super::kubernetes::RESTART_ADVICE.to_owned());
        }
        if self.args.hosts && self.is_executed() {
            advice.extend(etcdsh_change::plan::hosts::advise_on_kubernetes(ctx));
        }

        let new = self.new.cluster_id;
        if let Some(cluster) = &ctx.cluster
            && let Some(old) = cluster.profile().cluster_id
            && old != new
        {
            advice.push(format!("change `cluster_id` in the profile from {old} to {new}"));
        }
        advice
    }
}

/// Returns true if only the call's profile has the object storage settings of a file. `snapshot restore` has no
/// profile.
fn needs_profile(ctx: &CallContext<'_>, file: &Path) -> bool {
    let describe = |profile| format!("{:?}", find_object_storage_settings(file, profile, ctx.caller_dirs()).ok());
    is_bucket_url(file) && describe(ctx.require_settings().ok()) != describe(None)
}

#[cfg(test)]
mod tests {
    use etcdsh_base::caller_dirs::CallerDirs;
    use etcdsh_base::id::MemberId;
    use etcdsh_base::member::Member;
    use etcdsh_base::test_errors::extract_data;
    use etcdsh_change::actions::restore_cluster::ClusterCheck;
    use etcdsh_observe::call::context::CancelToken;
    use etcdsh_storage::fixtures::small_snapshot;

    use super::*;
    use crate::frontend::blocking::OperationRunner;

    #[test]
    fn recommendations_name_possible_losses() {
        let snapshot = small_snapshot(10);
        let home = tempfile::tempdir().unwrap();
        let dirs = CallerDirs::from_env(home.path().to_owned(), |_| None);
        let ctx = CallContext::without_cluster(&dirs, &|_| {}, &CancelToken::new());
        let runner = OperationRunner::new().unwrap();
        let advise = |change: &dyn Fn(&mut PlannedRestore)| {
            let mut planned = runner.block_on(super::super::tests::plan_restore(&ctx, &snapshot.path));
            (planned.args.hosts, planned.bump, planned.recommended.ahead) = (true, 9, 5);
            (planned.checked.records, planned.checked.span, planned.checked.findings) = Default::default();
            change(&mut planned);
            planned.list_advice(&ctx).iter().map(|advice| extract_data(advice)).collect::<Vec<_>>()
        };
        let member = |name: &str| {
            let name = name.to_owned();
            Member { id: MemberId(1), name, peer_urls: Vec::new(), client_urls: Vec::new(), is_learner: false }
        };
        assert_eq!(advise(&|_| {}), [""; 0]);
        let advice = [
            advise(&|planned| planned.new.progress.checks.get_mut().push(ClusterCheck::new("hash", None, "", ""))),
            advise(&|planned| planned.bump = 5),
            advise(&|planned| planned.checked.records.members = vec![member("infra3"), member("")]),
            advise(&|planned| planned.checked.records.auth_enabled = Some(true)),
        ];
        assert_eq!(advice, [["`hash`"], ["5 `--bump-revision 5`"], ["infra3"], [""]]);
    }
}
