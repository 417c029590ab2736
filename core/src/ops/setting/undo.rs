//! `change undo` for a run that has edited settings.

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::value::parse_elapsed;
use etcdsh_change::actions::RestartMember;
use etcdsh_change::actions::adopt_peer_urls::PeerLinkBroken;
use etcdsh_change::actions::certificates::SETTLE_TIME;
use etcdsh_change::actions::change_settings::MemberEdit;
use etcdsh_change::actions::check_clients::ClientRejected;
use etcdsh_change::engine::ClusterChanged;
use etcdsh_change::plan::hosts::run_on_all;
use etcdsh_change::plan::resume::list_begun;
use etcdsh_change::report::ChangeStopped;
use etcdsh_change::{ChangeOptions, ChangeReport};
use etcdsh_host::MemberDriver;
use etcdsh_observe::call::context::ResumeState;
use etcdsh_observe::local_history::runs::{find_last_resume, find_run};
use etcdsh_observe::refusal::RefusalCode;
use itertools::Itertools;

use super::peer_urls::{ADVERTISED, LISTENERS};
use super::request::check_editable;
use super::rollout::{EditedMember, SettingRollout, collect_edits, find_host, is_overtaken, observe_cluster_and_loops};
use crate::ops::prelude::*;

/// What reverts a run, together with the runs that it resumed and that resumed it.
pub(crate) struct SettingReversal {
    run: ResumeState,
    /// The edits that the run has begun.
    edits: Vec<MemberEdit>,
    settle: Duration,
}

impl SettingReversal {
    /// Returns none unless the run has begun to edit the files of settings.
    pub(crate) fn find(dirs: &CallerDirs, id: &str) -> Option<Self> {
        let run = find_last_resume(&dirs.state, find_run(&dirs.state, id).ok()?);
        let state = ResumeState::load(&dirs.state, &run);
        let mut edits = collect_edits(list_begun(&state).map(|(action, _)| action));
        edits.retain(|edit| !edit.files.is_empty());
        if edits.is_empty() {
            return None;
        }

        let stored = run.resume_args.get("settle").and_then(|settle| parse_elapsed(&Value::from(settle.as_str()?)));
        let settle = stored.map_or(SETTLE_TIME, |span| ElapsedTime(span).to_duration());
        Some(SettingReversal { run: state, edits, settle })
    }
}

/// Puts the old files back, and restarts the members in turn.
pub(crate) async fn undo_settings(
    ctx: &CallContext<'_>,
    SettingReversal { run, edits, settle }: SettingReversal,
    given: Record,
    options: ChangeOptions,
) -> Result<ChangeReport> {
    let values: Vec<_> = edits.iter().flat_map(|edit| &edit.values).collect();
    for value in values.iter().filter(|value| ![LISTENERS, ADVERTISED].contains(&&*value.name)) {
        check_editable(&value.name, value.old.is_some())?;
    }
    let effect = format!("Restored {}", values.iter().map(|value| escape_word(&value.name)).unique().join(", "));

    let view = observe_cluster_and_loops(ctx).await?;
    if run.cluster_id != view.cluster_id {
        return Err(ClusterChanged { planned: run.cluster_id, found: view.cluster_id }.into());
    }

    // A member that was replaced since has another ID, and the same files.
    let mut present = Vec::new();
    for edit in edits {
        let name = &edit.restart.name;
        match view.members.iter().find(|listed| listed.member.name == *name) {
            Some(listed) => present.push(MemberEdit { restart: RestartMember::new(listed.member.id, name), ..edit }),
            None => ctx.warn(format!("{} is left alone, because it is no longer a member", escape_word(name))),
        }
    }

    let reads = run_on_all(present, async |edit| read_member(ctx, &view, &run, &edit).await);
    let members = ctx.run_cancellable(reads).await.map_err(Error::mark_not_sent)?.into_iter().flatten().collect();
    let rollout = SettingRollout { operation: "change undo", effect, members, refusals: Vec::new(), settle };
    rollout.run(ctx, view, given, options).await
}

/// Returns none if the run has not written the member's files.
async fn read_member(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    run: &ResumeState,
    begun: &MemberEdit,
) -> Result<Option<EditedMember>> {
    let host = find_host(ctx, &begun.restart.name)?;
    if is_overtaken(ctx, &host, run, begun).await? {
        return Ok(None);
    }

    read_reversal(ctx, view, &host, begun).await.map(Some)
}

async fn read_reversal(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    host: &MemberDriver,
    begun: &MemberEdit,
) -> Result<EditedMember> {
    let edit = begun.reversed();
    let files = host.read_setting_files(ctx).await?;

    let mut settings = host.read_next_settings(ctx).await?;
    for value in edit.values.iter().filter(|value| value.is_literal()) {
        settings = settings.with_edit(&value.name, value.new.as_deref(), files.locate(&value.name).origin);
    }

    let diff = host.preview_setting_change(ctx, &edit.files).await?;
    Ok(EditedMember { diff, ..EditedMember::read(ctx, view, host, edit, &settings).await? })
}

/// Undoes the edit of the member that has lost a peer or rejects a client, if that has stopped a run. Returns the error
/// with the outcome.
pub(super) async fn take_back_member(
    ctx: &CallContext<'_>,
    rollout: &SettingRollout,
    options: &ChangeOptions,
    error: Error,
) -> Error {
    let Some(stopped) = error.downcast_ref::<ChangeStopped>() else { return error };
    let rejecting = stopped.source.downcast_ref::<ClientRejected>().map(|it| &it.member);
    let name = rejecting.or(stopped.source.downcast_ref::<PeerLinkBroken>().map(|it| &it.member));
    let mut edits = rollout.members.iter().map(|member| &member.edit);
    let Some(edit) = edits.find(|edit| name == Some(&edit.restart.name) && !edit.files.is_empty()) else {
        return error;
    };

    let name = escape_word(&edit.restart.name);
    ctx.warn(format!("{name} gets its old settings back"));

    // This is a run of its own, and what has stopped the other one must not stop it.
    let mut own = ctx.for_part();
    own.resume_state = None;
    let allow = [&options.allow[..], &[RefusalCode::PeerLinkDown, RefusalCode::CertInvalid]].concat();
    let options = ChangeOptions { allow, dry_run: false, wait: options.wait, yes: true };
    let given = Record::from_iter([("id", Value::from(stopped.run_id().unwrap_or_default()))]);

    let undo = async {
        let view = observe_cluster_and_loops(&own).await?;
        let members = vec![read_reversal(&own, &view, &find_host(&own, &edit.restart.name)?, edit).await?];
        let effect = String::new();
        let undo =
            SettingRollout { operation: "change undo", effect, members, refusals: Vec::new(), settle: rollout.settle };
        Box::pin(undo.run(&own, view, given, options)).await
    };
    error.with_situation(Some(match undo.await {
        Ok(_) => format!("{name} runs with its old settings again"),
        Err(failure) => format!("the return of {name} to its old settings has failed: {}", failure.to_single_line()),
    }))
}
