//! Replaces certificates in their files, and checks that the members serve them. Neither needs the cluster.

use std::time::Duration;

use async_trait::async_trait;
use etcdsh_base::codes;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{Error, ErrorInfo, Result};
use etcdsh_base::id::MemberId;
use etcdsh_base::units::escape_word;
use etcdsh_client::rpc::CertificateFacts;
use etcdsh_host::tls_files::TlsHost;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::diagnosis::facts::ClusterFacts;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal};
use etcdsh_observe::view::{ClusterView, MemberView};
use serde::{Deserialize, Serialize};

use crate::actions::recover_cluster::predict_quorum;
use crate::actions::{Action, ActionTraits};
use crate::engine::{RunningStep, StepEffect, assess_shown};
use crate::gate::wait::{StartWait, is_rejected_login};
use crate::plan::hosts::{find_foreign_data, require_driver};
use crate::{ChangeOptions, ChangePlan, ChangeReport, HostClosures, PlanKind, PlanSubmission, submit_plan};

/// The time for which a restarted member must serve, as in `rolling-restart`.
pub const SETTLE_TIME: Duration = Duration::from_secs(5);

/// Submits a plan that replaces files. `facts` has the files as they are.
pub async fn submit_replacements(
    ctx: &CallContext<'_>,
    plan: ChangePlan,
    facts: &ClusterFacts,
    options: &ChangeOptions,
) -> Result<ChangeReport> {
    let closures = HostClosures { settle: SETTLE_TIME, ..HostClosures::default() };
    let submission =
        PlanSubmission { closures, tls_files: Some(facts), ..PlanSubmission::new(PlanKind::Files, options) };

    let report = submit_plan(ctx, plan, &facts.view, submission).await?;
    Ok(if options.dry_run { report.with_summary(&ctx.name_source()) } else { report })
}

/// Returns the host of a member, or without one, the host of the profile's files.
pub fn find_tls_host(ctx: &CallContext<'_>, member: Option<&str>) -> Result<TlsHost> {
    match member {
        Some(name) => Ok(TlsHost::of_member(&require_driver(ctx, name)?)),
        None => Ok(TlsHost::local(ctx.caller_dirs())),
    }
}

/// Refuses to write files on a host that has the data of another cluster.
pub(super) fn refuse_foreign_host(view: &ClusterView, member: Option<&str>) -> Option<StepRefusal> {
    let foreign = find_foreign_data(view, &view.hosting.find_host(member?)?.view)?;
    Some(StepRefusal { remedy: "check the hosts and endpoints in the profile".to_owned(), ..foreign })
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaceCertificate {
    /// None for a file of the profile.
    pub member: Option<String>,
    pub path: String,
    /// The path under which the old file is kept.
    pub backup: String,
    /// The fingerprints.
    pub old: String,
    pub new: String,
    /// The new certificate. A resumed run signs its own.
    #[serde(skip)]
    pub certificate: Option<Box<CertificateFacts>>,
}

#[async_trait(?Send)]
impl Action for ReplaceCertificate {
    /// No member goes down, and a file is replaced only if it has the old certificate, so no lock is needed.
    fn traits(&self) -> ActionTraits {
        ActionTraits { needs_lock: false, ..ActionTraits::ON_HOSTS }
    }

    fn target_label(&self, _: &ClusterView) -> String {
        let owner = self.member.as_deref().map_or_else(|| "the profile".to_owned(), escape_word);
        format!("{} of {owner}", escape_word(&self.path))
    }

    async fn check_host(&self, ctx: &CallContext<'_>, _: &ClusterView, _: &[RefusalCode]) -> Result<()> {
        find_tls_host(ctx, self.member.as_deref())?.precheck_replacement(ctx, &self.path).await
    }

    fn refuse(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        refusals.extend(refuse_foreign_host(view, self.member.as_deref()));
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let new = self.certificate.as_ref().ok_or_else(|| Error::internal("the step has no certificate"))?;
        let host = find_tls_host(step.ctx, self.member.as_deref())?;
        let uncancelled = step.ctx.without_cancellation();
        let was_replaced = host.replace_certificate(&uncancelled, &self.path, &self.backup, &self.old, new).await?;
        if !was_replaced {
            return Ok(StepEffect::already("the file has the new certificate"));
        }

        let detail = format!("the old file is {}", escape_word(&self.backup));
        let expires = etcdsh_base::value::Value::Time(new.not_after.0);
        Ok(StepEffect::with_fields(detail, [("backup", self.backup.clone().into()), ("expires", expires)]))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckCertificates {
    /// The URLs of the running members, each with the fingerprint that it should present.
    pub ports: Vec<(Endpoint, String)>,
    /// The fingerprints of all members. A load balancer may present any of them.
    pub known: Vec<String>,
    /// The members that should serve again, if the plan ends an outage.
    pub returning: Vec<MemberId>,
}

#[async_trait(?Send)]
impl Action for CheckCertificates {
    fn traits(&self) -> ActionTraits {
        ActionTraits { is_on_hosts: true, ..ActionTraits::READ }
    }

    fn predict(&self, view: &mut ClusterView) {
        if !self.returning.is_empty() {
            predict_quorum(view, &self.returning);
        }
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        // A member that has another fault does not make the renewal fail; the report has its state.
        allow_time_to_serve(step, &self.returning).await?;

        let served = join_all(self.ports.iter().map(|(url, _)| step.cluster.read_certificates(url))).await;
        let mut unread = Vec::new();
        for ((url, expected), served) in self.ports.iter().zip(served) {
            match served.ok().and_then(|served| Some(served.chain.first()?.fingerprint())) {
                Some(found) if found == *expected => {}
                Some(found) if !self.known.contains(&found) => {
                    return Err(CertificateNotServed { endpoint: url.clone() }.into());
                }
                _ => unread.push(url.to_string()),
            }
        }

        if !unread.is_empty() {
            step.ctx.warn(format!("the served certificates could not be compared at {}", unread.join(", ")));
        }
        let all = self.ports.len();
        Ok(StepEffect::with_detail(format!(
            "{} of {all} ports present the certificate in their file",
            all - unread.len()
        )))
    }
}

/// Gives members some seconds to serve. It is no error if they do not.
pub(super) async fn allow_time_to_serve(step: &RunningStep<'_>, members: &[MemberId]) -> Result<()> {
    match wait_until_serving(step, members, StartWait::new([], step.settle_timeout())).await {
        Err(error) if error.code() == codes::WAIT_TIMEOUT || is_rejected_login(&error) => Ok(()),
        waited => waited,
    }
}

/// Waits until these members serve, and keeps the last observation for the report.
pub(super) async fn wait_until_serving(
    step: &RunningStep<'_>,
    members: &[MemberId],
    wait: StartWait<'_>,
) -> Result<()> {
    if members.is_empty() {
        return Ok(());
    }

    let assess = |view: &ClusterView| {
        step.keep_view(view.clone());
        Ok(assess_shown(view, members.iter().all(|id| view.get(*id).is_some_and(MemberView::is_serving))))
    };
    step.await_started(wait, assess).await.map(drop)
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{endpoint} presents another certificate than the one in the member's file")]
#[info(code = "cert_not_served", endpoint)]
#[help(
    "`cert list` shows both; if etcd was started with other files than its settings name now, run `rolling-restart`"
)]
struct CertificateNotServed {
    endpoint: Endpoint,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for ReplaceCertificate {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            let [path, backup, old, new] = ["/a", "/b", "1", "2"].map(str::to_owned);
            vec![ReplaceCertificate { member: None, path, backup, old, new, certificate: None }]
        }
    }

    impl ActionSamples for CheckCertificates {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            vec![CheckCertificates::default()]
        }
    }
}
