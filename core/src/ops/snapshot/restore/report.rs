//! The report of a cluster's restore, with a row for each member.

use std::time::Instant;

use etcdsh_base::error::Result;
use etcdsh_base::id::Revision;
use etcdsh_base::member::StartConfiguration;
use etcdsh_base::units::format_with_local_time;
use etcdsh_base::value::Value;
use etcdsh_change::actions::restore_cluster::RestoreMember;
use etcdsh_change::plan::root_password::advise_on_old_tokens;
use etcdsh_host::MemberDriver;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::file_source;
use etcdsh_storage::restore::RestoreSpec;

use super::commands::{CommandSource, build_command, join_initial_cluster};
use super::plan::{PlannedMember, PlannedRestore, RestorePlan};

impl PlannedRestore {
    pub(super) async fn into_report(self, ctx: &CallContext<'_>, start: Instant) -> Result<RestorePlan> {
        let mut database = file_source::find_database(&self.args.file)?;
        let mut advice = self.list_advice(ctx);
        let point = ctx.find_point_in_time(&self.args.file);
        if let Some(point) = &point {
            database.clone_from(&point.pinned);
        }
        advice.splice(..0, self.losses.iter().cloned());
        if self.args.reset_root_password {
            advice.extend(Box::pin(advise_on_old_tokens(ctx, self.args.hosts && self.is_executed())).await);
        }

        let checks = self.new.progress.checks.take();
        let has_verdict = self.args.dry_run || !checks.is_empty();
        let has_failure = checks.iter().any(|check| check.ok == Some(false));
        let options = self.list_etcdsh_options(ctx);
        let span = &self.checked.span;
        let source = CommandSource {
            file: &database,
            has_newest_row: span.last.is_some_and(|last| last.main == span.newest_revision()),
            needs_wal: ctx.unpacked.find_stand_in(&self.args.file).is_some(),
        };
        Ok(RestorePlan {
            executed: self.is_executed(),
            changed: self.is_executed(),
            would_change: self.args.dry_run && !self.is_by_hand(),
            ok: has_verdict.then_some(!has_failure),
            path: self.args.file.to_string_lossy().into_owned(),
            members: self.new.members.iter().map(|member| self.build_member_row(member, source, &options)).collect(),
            moment: point.map(|point| format_with_local_time(point.time.0)),
            cluster_id: self.new.cluster_id,
            token: self.new.token,
            snapshot_revision: Revision(self.checked.span.newest_revision()),
            revision: self.new.revision.get(),
            bump_revision: i64::try_from(self.bump).unwrap_or(i64::MAX),
            recommended_bump: i64::try_from(self.recommended.by).unwrap_or(i64::MAX),
            advice,
            reason: self.recommended.reason,
            leased_keys: self.leased_keys,
            checks,
            took: start.elapsed().into(),
            summary: String::new(),
        })
    }

    /// Returns true if the call only prints commands, which the user then runs.
    pub(super) fn is_by_hand(&self) -> bool {
        !self.args.hosts && self.args.data_dirs.is_none()
    }

    pub(super) fn is_executed(&self) -> bool {
        !self.is_by_hand() && !self.args.dry_run
    }

    pub(super) fn has_made_data_dirs(&self) -> bool {
        self.is_executed() && self.args.data_dirs.is_some()
    }

    fn build_member_row(
        &self,
        member: &RestoreMember,
        source: CommandSource<'_>,
        options: &[(&'static str, String)],
    ) -> PlannedMember {
        let host = member.host.as_ref();
        let spec = &member.spec;
        let data_dir = match host {
            Some(host) => host.data_dir(),
            None => spec.data_dir.to_string_lossy().into_owned(),
        };
        let wal_dir = host.and_then(MemberDriver::wal_dir).map(Into::into);
        let on_host = RestoreSpec { data_dir: data_dir.clone().into(), wal_dir, ..spec.clone() };

        let name = spec.name.clone();
        let peer_urls = member.peer_urls.clone();
        let mut start = StartConfiguration { name, initial_cluster: join_initial_cluster(spec), peer_urls }.to_record();
        start.insert("ETCD_INITIAL_CLUSTER_TOKEN", self.new.token.clone());

        let outcome = if member.is_restored {
            "already"
        } else if self.args.hosts {
            "restored"
        } else {
            "made"
        };
        PlannedMember {
            command: build_command(&on_host, source, options),
            start_command: self.has_made_data_dirs().then(|| self.build_start_command(member)),
            name: spec.name.clone(),
            member_id: member.id,
            peer_urls: member.peer_urls.clone(),
            host: host.map(MemberDriver::describe_driver),
            data_dir,
            start: Value::Record(start),
            outcome: self.is_executed().then(|| outcome.to_owned()),
            data_dir_aside: member.archive.get().map(ToString::to_string),
        }
    }
}
