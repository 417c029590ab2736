//! What the endpoints alone show of a cluster whose profile has no hosts.

use futures_util::future::join_all;

use crate::error::Error;
use crate::observe::refusal::{RefusalCode, StepRefusal, refusal};
use crate::observe::state::evidence::ClusterEvidence;
use crate::observe::unreachable_cluster::is_no_response;
use crate::rpc::Cluster;

/// Refuses to take a cluster for that of the profile if most endpoints are not shown to belong to it.
pub(crate) async fn refuse_lone_cluster(cluster: &Cluster, evidence: &ClusterEvidence) -> Option<StepRefusal> {
    let (view, endpoints) = (&evidence.view, &cluster.profile().endpoints);
    if evidence.members.iter().any(|member| member.has_host) || view.members.len() != 1 || endpoints.len() < 2 {
        return None;
    }
    let others = endpoints.iter().filter(|url| view.members.iter().all(|member| member.endpoint.as_ref() != Some(url)));
    let asked = others.map(async |url| {
        let list = cluster.node(url).ok()?.list_unchecked_members(cluster.call_deadline()).await;
        (!list.is_ok_and(|list| list.cluster_id == view.cluster_id)).then(|| url.to_string())
    });
    let unknown: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
    let message = format!(
        "{} knows no other member, so it may have started a cluster of its own; the profile also has {}",
        view.join_names(|_| true),
        unknown.join(" and ")
    );
    let remedy = "if those hosts are members, stop this one, check their disks with `snapshot verify DATA_DIR`, and start those that are \
                  usable; with `hosts` from `profile init`, `cluster recover` does that. Otherwise remove them from `endpoints`";
    (unknown.len() > 1).then(|| refusal(RefusalCode::NoHost, message, remedy))
}

/// Says what to do if no member is known at all.
pub(crate) fn explain_silence(error: Error) -> Error {
    let help = "before you start any member, check each disk with `snapshot verify DATA_DIR`, and never start one on an empty data \
                directory; with `hosts` from `profile init`, `cluster recover` does that";
    if is_no_response(&error) { error.with_help(help) } else { error }.mark_not_sent()
}
