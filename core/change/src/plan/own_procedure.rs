//! The refusal of replacements and restores on k3s and RKE2. A start of their unit rewrites the settings of etcd, and
//! RKE2's manifest, which undoes what a host driver has done. They also keep the member's name in a file of their own.

use etcdsh_base::codes;
use etcdsh_base::error::{Error, ErrorInfo, SendState};
use etcdsh_host::platform::{Platform, RancherProduct, rancher};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::view::ClusterView;

use crate::{ChangeAction, ChangePlan};

pub(crate) fn replaces_member(action: &ChangeAction) -> bool {
    matches!(action, ChangeAction::ArchiveData(_) | ChangeAction::StartMember(_))
}

/// The remedy has to name the override.
pub fn refuse_untested(product: RancherProduct, remedy: String) -> StepRefusal {
    let message =
        format!("{} manages the members of etcd itself, and etcdsh's own procedure is untested there", product.name());
    refusal(RefusalCode::PlatformUntested, message, remedy)
}

pub(crate) fn refuse_replacement(ctx: &CallContext<'_>, plan: &ChangePlan) -> Option<StepRefusal> {
    let Platform::Rancher(product) = ctx.platform() else { return None };
    if !plan.actions().any(replaces_member) {
        return None;
    }

    let remedy = format!(
        "{}. To use etcdsh's procedure anyway, pass `--allow platform_untested`",
        rancher::suggest_replacement(product)
    );
    Some(refuse_untested(product, remedy))
}

/// Refuses to remove the member of a running server. That server restarts, gives up its data, and bootstraps an empty
/// cluster unless its settings name another server.
pub(crate) async fn refuse_running_removal(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    plan: &ChangePlan,
) -> Option<StepRefusal> {
    let removed = plan.actions().find_map(|action| match action {
        ChangeAction::RemoveMember(removal) => view.get(removal.id),
        _ => None,
    })?;
    let is_running = removed.known_status().is_some() || view.is_not_reached(removed);
    if !is_running || plan.has_step(|traits| traits.stops_process) {
        return None;
    }

    let Platform::Rancher(product) = ctx.read_platform(view).await else { return None };
    let message = format!(
        "{} is still running, and after its removal {} could start a new, empty cluster there",
        removed.member.display_name(),
        product.name()
    );
    let remedy = format!(
        "on its server, {}. Then, if the other voters have a quorum without it, {}, and run this command again; otherwise pass \
         `--allow process_runs`",
        rancher::describe_join_settings(product),
        rancher::describe_stop(product)
    );
    Some(refusal(RefusalCode::ProcessRuns, message, remedy))
}

/// Replaces the advice to configure a host driver if the platform can have none.
pub(crate) fn explain_missing_driver(ctx: &CallContext<'_>, error: Error) -> Error {
    if error.code() == codes::NO_HOST && !ctx.platform().has_driver() { EtcdEmbedded.into() } else { error }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("k3s runs etcd inside its own process, so no host driver can stop or start a member")]
#[info(code = "no_host", sent = SendState::Never)]
#[help("{}", rancher::suggest_without_driver())]
struct EtcdEmbedded;
