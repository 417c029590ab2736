//! `change undo` for a run of `cert renew`.

use etcdsh_change::actions::certificates::submit_replacements;
use etcdsh_change::engine::ClusterChanged;
use etcdsh_change::{ChangeOptions, ChangeReport, complete_plan};
use etcdsh_observe::call::context::ResumeState;

use super::files::ClusterFiles;
use super::renew::list_replacements;
use super::signer::describe_dates;
use crate::ops::prelude::*;

/// Puts the old certificates back into the files that still have the new ones.
pub(crate) async fn undo_renewal(
    ctx: &CallContext<'_>,
    run: &ResumeState,
    given: Record,
    options: &ChangeOptions,
) -> Result<ChangeReport> {
    let mut cluster = ctx.run_cancellable(ClusterFiles::read(ctx)).await?;
    let view = cluster.facts.view.clone();
    if run.cluster_id != view.cluster_id {
        return Err(ClusterChanged { planned: run.cluster_id, found: view.cluster_id }.into());
    }

    let steps = list_replacements(Some(run));
    let names: Vec<_> = steps.iter().filter_map(|step| step.member.clone()).collect();
    cluster.check_members(&names)?;

    let mut plan = ChangePlan::new("change undo", &view);
    for step in &steps {
        let file =
            cluster.files.iter().find(|placed| placed.member == step.member && placed.file.path == step.path).cloned();
        let find = |wanted: &str| {
            file.as_ref()?.file.certificates.iter().find(|certificate| certificate.fingerprint() == wanted)
        };
        let (Some(file), Some(current)) = (&file, find(&step.new)) else {
            if find(&step.old).is_none() {
                let path = escape_word(&step.path);
                plan.left_out.push(format!("{path} is left alone, because it was changed after that run"));
            }
            continue;
        };

        let backup = file.host.read_file(ctx, file.file.role, &step.backup).await?;
        let Some(old) = backup.certificates.iter().find(|certificate| certificate.fingerprint() == step.old) else {
            return Err(OldFileMissing { path: escape_word(&step.backup), place: file.host.machine_name() }.into());
        };
        cluster.replace(file, current, old, format!("the certificate {}", describe_dates(current, old)));
    }

    if !cluster.steps.is_empty() {
        plan.steps.clone_from(&cluster.steps);
        plan.steps.push(cluster.plan_check(ctx.require_cluster()?, &names, &[], false));
    }

    complete_plan(&mut plan, &view, given, options);
    let mut report = submit_replacements(ctx, plan, &cluster.facts, options).await?;
    if cluster.replaced.iter().any(|placed| placed.member.is_some() && placed.file.role.is_ca()) {
        report.summary += "\nThe members keep the CA that they have loaded until `rolling-restart`.";
    }
    Ok(report)
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the old certificate is no longer in {path} on {place}")]
#[info(code = "nothing_to_undo", sent = SendState::Never)]
#[help("put that file back, or keep the new certificates")]
struct OldFileMissing {
    path: String,
    place: String,
}
