//! The operation `cert renew`.

use etcdsh_base::units::format_minutes;
use etcdsh_change::actions::certificates::submit_replacements;
use etcdsh_change::actions::reload_ca::CaOutage;
use etcdsh_change::actions::{ReplaceCertificate, RestartMember};
use etcdsh_change::plan::refusals::refuse_by_tls_files;
use etcdsh_change::plan::resume::list_begun;
use etcdsh_change::{ChangeArgs, ChangeReport, add_resume_inputs, complete_plan};
use etcdsh_client::signing::normalize_name;
use etcdsh_host::tls_files::TlsRole;
use etcdsh_observe::call::context::ResumeState;
use etcdsh_observe::local_history::runs::list_maintenance_runs;
use serde::Deserialize;

use super::files::{ClusterFiles, PlacedFile};
use super::other_files::describe_other_files;
use super::signer::CertificateSigner;
use crate::ops::prelude::*;
use crate::ops::rolling_restart::{order_members, plan_member_steps};

args! {
    pub struct Args() {
        /// Members whose certificates are renewed; by default all. The profile's certificate is then renewed only in
        /// its last 30 days.
        members: Option<Vec<MemberRef>>,
        /// Renew only the certificates that expire within this time.
        within: Option<ElapsedTime>,
        /// Lifetime of the new certificates; by default that of the old ones, and at least a year. None outlives its
        /// CA.
        valid_for: Option<ElapsedTime>,
        /// Host names or IP addresses to add to the server and peer certificates.
        add_san: Vec<String>,
        /// Local file with the private key of the CA, or the keys of several; by default the key beside the CA's
        /// certificate on any host.
        ca_key: Option<PathBuf>,
        /// Also extend the CA, by at least ten years and with its existing key, and restart the members.
        ca: bool,
    }
}

const OTHER_CLIENTS: &str =
    "Not renewed: the certificates and copies that other clients have, such as those of Kubernetes.";

pub(crate) struct CertRenew;

impl Operation for CertRenew {
    const SPEC: OperationSpec = OperationSpec {
        name: "cert renew",
        summary: "Renew the certificates, also after they have expired.",
        details: "The command renews the server and peer certificates, the profile's client certificate, and kubeadm's two client \
                  certificates for etcd. It signs the existing keys again, so no member restarts, and subjects and extensions \
                  stay. It needs `hosts` in the profile and the CA's key, but no quorum.\n\n\
                  All new certificates are verified before the first file is replaced. The old files are kept, and \
                  `change undo` puts their certificates back. Files that belong to a platform such as k3s are left alone.",
        search: &["certificate", "tls", "expired", "x509", "rotate", "kubeadm", "san", "ssl", "reissue"],
        runs_after_expiry: true,
        examples: &[
            example!("Show the files and their new expiry", dry_run = true),
            example!("Renew what expires within 30 days, for example from a timer", within = "30d"),
            example!("Add an address to the certificates of a member", members = &["infra2"], add_san = &["10.0.0.7"]),
            example!("Extend the CA too", ca = true),
        ],
        value_names: &[("ca_key", "FILE"), ("add_san", "NAME")],
        ..changes(Capability::Certificates)
    };
    type Args = ChangeArgs<Args>;
    type Report = ChangeReport;

    async fn run(ctx: &CallContext<'_>, ChangeArgs { args, given, options }: Self::Args) -> Result<ChangeReport> {
        let args = check_arguments(args)?;
        let mut cluster = ctx.run_cancellable(Box::pin(ClusterFiles::read(ctx))).await.map_err(Error::mark_not_sent)?;

        let resumed =
            find_interrupted_run(ctx, &args, cluster.facts.view.cluster_id).map(|run| ctx.with_resume_state(run));
        let ctx = resumed.as_ref().unwrap_or(ctx);
        add_resume_inputs(&mut cluster.facts.view, ctx.resume_state());

        let prepare = async {
            let plan = plan_renewal(ctx, &args, &mut cluster).await?;
            warn_of_hard_links(ctx, &cluster).await?;
            let advice = list_advice(ctx, &args, &cluster, &plan).await?;
            Ok((cluster, plan, advice))
        };
        let (cluster, mut plan, advice) = ctx.run_cancellable(Box::pin(prepare)).await.map_err(Error::mark_not_sent)?;
        complete_plan(&mut plan, &cluster.facts.view, given, &options);

        let resumed = ctx.resume_state().map(|run| ctx.with_resume_state(forget_restarts(run)));
        let ctx = resumed.as_ref().unwrap_or(ctx);
        let mut report = Box::pin(submit_replacements(ctx, plan, &cluster.facts, &options)).await?;

        let mut lines = vec![report.summary];
        if report.changed && !cluster.replaced.is_empty() {
            if !cluster.has_gain && ctx.resume_state().is_none() {
                let count = format_count(cluster.replaced.len(), "certificate");
                lines =
                    vec![format!("Signed {count} again on {}, but the CA allows no later expiry.", ctx.name_source())];
            }
            lines.push("The old files are kept beside the new ones, as *.before-*.".to_owned());
        }
        lines.extend(advice);
        if report.changed && report.after.healthy_voters < report.after.voters {
            let healthy = report.after.healthy_voters;
            let voters = report.after.voters;
            lines.push(format!("Only {healthy} of {voters} voters serve this host; `doctor` shows what is left."));
        }
        report.summary = lines.join("\n");
        Ok(report)
    }

    fn build_screen(report: &ChangeReport, _cluster: &str) -> Option<ResultScreen> {
        Some(report.build_screen())
    }

    fn finish_report(report: ChangeReport) -> ChangeReport {
        report.join_summary()
    }
}

/// Finds the unfinished run that a repeated `--ca` continues. Only its journal has the old CA, and the restarts that
/// are left.
fn find_interrupted_run(ctx: &CallContext<'_>, args: &Args, cluster: ClusterId) -> Option<ResumeState> {
    let state = &ctx.caller_dirs().state;
    let mut runs = list_maintenance_runs(ctx.caller_dirs())
        .into_iter()
        .filter(|run| run.cluster_id == cluster && run.operation == CertRenew::SPEC.name);
    let last = runs.find(|run| run.resume_args.get("ca") == Some(&true.into()))?;

    if !args.ca || ctx.resume_state().is_some() || !last.state.is_resumable() {
        return None;
    }
    Some(ResumeState::load(state, &last))
}

/// The plan has only the restarts that are needed, so none may be skipped. An earlier one may have loaded another CA.
fn forget_restarts(run: &ResumeState) -> ResumeState {
    let mut run = run.clone();
    run.steps.retain(|(step, outcome)| {
        outcome.as_deref() != Some("done")
            || !ChangeAction::deserialize(step).is_ok_and(|action| action.traits().is_restart())
    });
    run
}

pub(in crate::ops) fn check_key_path(ca_key: Option<&Path>) -> Result<(), BadArgument> {
    if ca_key.is_some_and(|path| path.to_string_lossy().contains("PRIVATE KEY-----")) {
        return Err(BadArgument::invalid("ca_key", "is a private key, not a path", "pass the path of the key's file"));
    }
    Ok(())
}

fn check_arguments(mut args: Args) -> Result<Args, BadArgument> {
    check_key_path(args.ca_key.as_deref())?;
    check_lifetime(args.valid_for)?;
    normalize_names(&mut args.add_san)?;
    Ok(args)
}

/// A number of days without its unit would be seconds, and stop the cluster.
pub(super) fn check_lifetime(valid_for: Option<ElapsedTime>) -> Result<(), BadArgument> {
    if valid_for.is_some_and(|span| span.to_duration() < Duration::from_secs(12 * 3600)) {
        return Err(BadArgument::invalid("valid_for", "is less than 12 hours", "pass a duration such as 365d"));
    }
    Ok(())
}

pub(super) fn normalize_names(names: &mut Vec<String>) -> Result<(), BadArgument> {
    for name in names.iter_mut() {
        let problem = format!("includes {name:?}, which is neither a host name nor an IP address");
        *name = normalize_name(name).ok_or_else(|| {
            BadArgument::invalid("add_san", problem, "pass names without a prefix, a scheme or a port")
        })?;
    }
    names.sort();
    names.dedup();
    Ok(())
}

/// Lists the replacements that a run, and those that it resumed, have begun, the newest first.
pub(super) fn list_replacements(run: Option<&ResumeState>) -> Vec<ReplaceCertificate> {
    let Some(run) = run else { return Vec::new() };

    let mut replacements = Vec::new();
    for (action, _) in list_begun(run) {
        if let ChangeAction::ReplaceCertificate(replacement) = action {
            replacements.push(replacement);
        }
    }
    replacements
}

async fn plan_renewal(ctx: &CallContext<'_>, args: &Args, cluster: &mut ClusterFiles) -> Result<ChangePlan> {
    let view = &cluster.facts.view.clone();
    let all = view
        .members
        .iter()
        .filter(|member| member.member.has_started())
        .map(|member| MemberRef(member.member.name.clone()));
    let members = order_members(view, Some(&args.members.clone().unwrap_or_else(|| all.collect())))?;
    let names: Vec<_> = members.iter().map(|member| member.member.name.clone()).collect();
    cluster.check_members(&names)?;

    let resumed = list_replacements(ctx.resume_state()).into_iter().map(|step| step.new).collect();
    CertificateSigner::new(ctx, args, cluster, resumed).plan_renewals(&names).await?;

    let mut plan = ChangePlan { steps: cluster.steps.clone(), ..ChangePlan::new(CertRenew::SPEC.name, view) };
    if plan.steps.is_empty() && ctx.resume_state().is_none() {
        return Ok(plan);
    }

    let restarted: Vec<_> =
        members.iter().filter(|member| needs_restart(ctx, cluster, member)).map(|member| member.member.id).collect();
    if !restarted.is_empty() {
        plan.refusals = refuse_by_tls_files(&cluster.predict_facts());
        plan.steps.extend(CaOutage::examine(ctx, &cluster.facts).await?.plan_restarts(view, &restarted));
    }

    let reloaded: Vec<_> = plan.steps.iter().filter_map(|step| step.action.target_member()).collect();
    let mut replaced = cluster.replaced.iter().flat_map(|placed| &placed.file.certificates);
    let replaces_invalid = replaced.any(|old| !old.is_valid_at(cluster.facts.now));
    let resumes_without_quorum = ctx.resume_state().is_some() && !view.has_quorum();
    let ends_outage = replaces_invalid || !reloaded.is_empty() || resumes_without_quorum;
    plan.steps.push(cluster.plan_check(ctx.require_cluster()?, &names, &reloaded, ends_outage));

    for member in &members {
        if !restarted.contains(&member.member.id) || reloaded.contains(&member.member.id) {
            continue;
        }
        let restart = RestartMember::new(member.member.id, &member.member.name);
        plan.steps.extend(plan_member_steps(view, member, restart.into(), "etcd reads its CA only at startup"));
    }
    Ok(plan)
}

/// Returns whether a member gets a new CA, or has got one from an interrupted run that did not restart it.
fn needs_restart(ctx: &CallContext<'_>, cluster: &ClusterFiles, member: &MemberView) -> bool {
    let own_files = || cluster.files.iter().filter(|placed| placed.member.as_ref() == Some(&member.member.name));
    if own_files().any(|placed| placed.file.role.is_ca() && cluster.is_replaced(placed)) {
        return true;
    }

    let Some(run) = ctx.resume_state() else { return false };
    let is_restart =
        |action: &ChangeAction| action.traits().is_restart() && action.target_member() == Some(member.member.id);
    let was_planned =
        run.planned.iter().filter_map(|step| ChangeAction::deserialize(step).ok()).any(|action| is_restart(&action));
    let was_done = list_begun(run).any(|(action, outcome)| is_restart(&action) && outcome == Some("done"));
    let has_unloaded_ca = own_files().any(|placed| placed.file.is_not_loaded);
    was_planned && (has_unloaded_ca || !was_done)
}

/// Warns before the first step, because the links can no longer be found after it.
async fn warn_of_hard_links(ctx: &CallContext<'_>, cluster: &ClusterFiles) -> Result<()> {
    for file in &cluster.replaced {
        let mut names: Vec<String> = Vec::new();
        for link in file.host.list_hard_links(ctx, &file.file.path).await? {
            match link {
                Some(link) if cluster.replaced.iter().any(|placed| placed.is_at(&file.host, &link)) => {}
                Some(link) => names.push(escape_word(&link)),
                None => names.push("one that was not found".into()),
            }
        }

        if !names.is_empty() {
            ctx.warn(format!(
                "{} has hard links, which keep the old certificate: {}",
                file.describe(),
                names.join(", ")
            ));
        }
    }
    Ok(())
}

/// Says what is left to the operator.
async fn list_advice(
    ctx: &CallContext<'_>,
    args: &Args,
    cluster: &ClusterFiles,
    plan: &ChangePlan,
) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    let is_etcd_leaf = |placed: &&PlacedFile| placed.file.role.is_leaf();
    let leaves = cluster.files.iter().filter(is_etcd_leaf).filter_map(|placed| placed.file.certificates.first());
    let ends =
        leaves.map(|leaf| cluster.find_limiting_ca(leaf).map_or(leaf.not_after, |ca| ca.not_after.min(leaf.not_after)));
    if let Some(time) = ends.min() {
        lines.push(format!("The first expiry of these certificates and their CA is {}.", format_minutes(time.0)));
    }

    if cluster.files.iter().any(|placed| placed.file.is_not_loaded)
        && !plan.steps.iter().any(|step| step.action.traits().is_restart())
    {
        lines.push("A CA file was changed after etcd started; `rolling-restart` loads it.".to_owned());
    }
    if plan.steps.is_empty() {
        return Ok(lines);
    }

    lines.extend(advise_on_clients(ctx, cluster).await?);
    lines.push(advise_on_kubernetes(cluster).unwrap_or_else(|| OTHER_CLIENTS.to_owned()));
    lines.extend(describe_other_files(ctx, cluster).await);
    if !args.add_san.is_empty() {
        lines.push("If an installer has made the certificates, add the new names to its configuration too.".to_owned());
    }
    if ctx.require_settings()?.tls.pin.is_some() {
        lines.push("Set `tls_pin` to the fingerprint of the new server certificate.".to_owned());
    }
    Ok(lines)
}

/// Says who needs an extended CA, and by when.
async fn advise_on_clients(ctx: &CallContext<'_>, cluster: &ClusterFiles) -> Result<Option<String>> {
    let earlier = list_replacements(ctx.resume_state());
    let mut ends = Vec::new();
    for ca in cluster.files.iter().filter(|placed| placed.file.role == TlsRole::ClientCa) {
        let before = match cluster.replaced.iter().find(|placed| placed.is_at(&ca.host, &ca.file.path)) {
            Some(before) => before.file.clone(),
            None if let Some(step) =
                earlier.iter().find(|step| step.member == ca.member && step.path == ca.file.path) =>
            {
                ca.host.read_file(ctx, ca.file.role, &step.backup).await?
            }
            None => continue,
        };
        if let Some(old) = before.certificates.iter().find(|old| !ca.file.certificates.contains(old)) {
            ends.push((old.not_after, ca));
        }
    }

    // Some hosts may have got an extended CA earlier.
    let Some((end, ca)) = ends.into_iter().min_by_key(|(end, _)| *end) else { return Ok(None) };
    let date = format_minutes(end.0);
    let when = if end < cluster.facts.now { "now".to_owned() } else { format!("before {date}") };

    let has_kubernetes = cluster.files.iter().any(|placed| placed.file.role == TlsRole::Kubernetes);
    let clients =
        if has_kubernetes { "each Kubernetes API server and every other client" } else { "every other client" };
    Ok(Some(format!("Give {clients} the new CA {when}, and restart it. The CA is in {}.", ca.describe())))
}

fn advise_on_kubernetes(cluster: &ClusterFiles) -> Option<String> {
    // Only kubeadm's client certificates are on the members' hosts.
    if !cluster.files.iter().any(|placed| placed.member.is_some() && placed.file.role == TlsRole::Client) {
        return None;
    }

    let others = cluster.files.iter().filter(|placed| placed.file.role == TlsRole::Kubernetes);
    let first = others.filter_map(|placed| placed.file.certificates.first()).map(|leaf| leaf.not_after).min();
    let expiry = first.map(|time| format!(" (valid until {})", format_minutes(time.0))).unwrap_or_default();
    Some(format!(
        "Not renewed: apiserver, apiserver-kubelet-client and front-proxy-client{expiry}, and the kubeconfig files. They need \
         `kubeadm certs renew` on each control plane node."
    ))
}
