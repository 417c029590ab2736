//! A restore onto another cluster would be refused for several reasons in turn. This gives them all at once.

use etcdsh_base::codes;
use etcdsh_base::units::quote_argument;
use etcdsh_observe::revision_samples::descendants;
use itertools::Itertools;

use super::plan::{Args, PlannedRestore, RestoreRefusalCode};
use crate::ops::prelude::*;
use crate::ops::snapshot::drill::find_target_version;

const OVERRIDES: [RestoreRefusalCode; 2] = [RestoreRefusalCode::ClusterServes, RestoreRefusalCode::OtherCluster];

/// Replaces a refusal by one with the whole command, if the snapshot is from another cluster than the one that responds.
pub(super) async fn explain_move(ctx: &CallContext<'_>, args: &Args, error: Error) -> Error {
    let is_about_move = [codes::CLUSTER_SERVES, codes::OTHER_CLUSTER, codes::NO_HOST].contains(&error.code())
        || error.argument_name() == Some("initial_cluster");
    if !is_about_move || !args.hosts || args.initial_cluster_token.is_some() || !args.initial_cluster.is_empty() {
        return error;
    }

    let allow = args.allow.iter().copied().chain(OVERRIDES).unique_by(|code| code.word()).collect_vec();
    if args.live && allow == args.allow {
        return error;
    }

    let quiet = ctx.for_part().with_events(&|_| {});
    let Ok(planned) = Box::pin(PlannedRestore::new(&quiet, Args { live: true, allow, ..args.clone() })).await else {
        return error;
    };
    match &planned.old {
        Some(old) if planned.is_foreign(ctx, old) => {
            let revision = old.newest_revision().unwrap_or(Revision(0));
            let command = planned.format_move(ctx, old);
            MoveRefused { cluster: ctx.name_source(), revision, command, code: error.code() }.into()
        }
        _ => error,
    }
}

impl PlannedRestore {
    fn is_foreign(&self, ctx: &CallContext<'_>, old: &ClusterView) -> bool {
        let related = descendants(ctx.caller_dirs(), self.new.origins.clone());
        let has_common_member = old.members.iter().any(|listed| self.is_in_snapshot(listed.member.id));
        !has_common_member && !related.contains(&old.cluster_id.to_string())
    }

    fn format_move(&self, ctx: &CallContext<'_>, old: &ClusterView) -> String {
        let args = &self.args;
        let file = ctx.find_point_in_time(&args.file).map_or_else(|| args.file.clone(), |point| point.pinned);
        let allowed = args.allow.iter().map(|code| code.word()).join(",");
        let mut words =
            vec![format!("restore cluster {} --live --allow {allowed}", quote_argument(&file.to_string_lossy()))];

        let data = self.checked.records.applied.detect_storage_version();
        let older = old.oldest_version().and_then(|etcd| find_target_version(&etcd.to_string(), data));
        if let Some(version) =
            args.target_version.map(|given| given.to_string()).or(older.map(|it| format!("{}.{}", it.major, it.minor)))
        {
            words.push(format!("--target-version {version}"));
        }
        words.extend(args.bump_revision.map(|bump| format!("--bump-revision {bump}")));

        // The users of the snapshot take the place of the cluster's.
        if self.check_login(ctx).is_err() {
            words.push("--user root --password-file FILE".to_owned());
        }

        words.extend(args.list_switches());
        words.join(" ")
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the snapshot is from another cluster than {cluster}, whose own data at revision {revision} it would replace")]
#[info(code = *code, sent = SendState::Never)]
#[help("check the snapshot and the profile. To move the snapshot's data to {cluster}, run `{command}`")]
struct MoveRefused {
    cluster: String,
    revision: Revision,
    command: String,
    /// That of the first refusal.
    code: &'static str,
}
