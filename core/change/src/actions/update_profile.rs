//! Writes a change of the members into the profile, and tells the endpoints for clients.

use async_trait::async_trait;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::Result;
use etcdsh_base::units::escape_word;
use etcdsh_base::value::Value;
use etcdsh_client::profile::{HostsConfig, MemberHost, Profile, StoredProfile};
use etcdsh_client::rpc::Cluster;
use etcdsh_host::discovery::list_routable;
use etcdsh_host::forget_sandbox_member;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::inputs::RetiringMember;
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::view::{ClusterView, MemberView};
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::actions::{Action, ActionTraits};
use crate::engine::{Executor, RunningStep, StepEffect};
use crate::report::ChangeReport;

/// Stands for the endpoint of a member that has not started, when an edit is only tried.
const FUTURE_ENDPOINT: &str = "new-member.invalid:2379";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateProfile {
    /// The name of the member that has joined.
    pub joined: Option<String>,
    pub retired: Option<RetiringMember>,
}

#[async_trait(?Send)]
impl Action for UpdateProfile {
    fn traits(&self) -> ActionTraits {
        ActionTraits::CONFIRMED_BY_RESPONSE
    }

    async fn check_host(&self, ctx: &CallContext<'_>, view: &ClusterView, _allow: &[RefusalCode]) -> Result<()> {
        let profile = ctx.require_settings()?;
        let Some(mut stored) = StoredProfile::find(profile, ctx.caller_dirs())? else { return Ok(()) };

        if self.joined.is_some() && self.find_joined(view).is_none() {
            stored.add_endpoint(&Endpoint::parse(FUTURE_ENDPOINT, false)?)?;
        }
        let retired = self.list_retired_endpoints(&stored, view);
        self.edit(&mut stored, profile, view, &retired)?;
        if stored.is_changed() { stored.check_writable() } else { Ok(()) }
    }

    async fn read_done_reason(&self, ctx: &CallContext<'_>, view: &ClusterView) -> Option<String> {
        let is_joining = self.joined.is_some() && self.find_joined(view).is_none();
        let is_retiring = self.retired.as_ref().and_then(|retired| view.get(retired.id?)).is_some();
        if is_joining || is_retiring {
            return None;
        }

        let profile = ctx.require_settings().ok()?;
        if let Some(mut stored) = StoredProfile::find(profile, ctx.caller_dirs()).ok()? {
            let retired = self.list_retired_endpoints(&stored, view);
            self.edit(&mut stored, profile, view, &retired).ok()?;
            if stored.is_changed() {
                return None;
            }
        }
        Some("the profile is up to date".to_owned())
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let endpoints = list_client_endpoints(step.view).into_iter().map(Value::from).collect();
        let effect = self.save(step).await?;
        let result = [("endpoints", Value::List(endpoints))].into_iter().collect();
        Ok(StepEffect { result: Some(Value::Record(result)), ..effect })
    }

    fn finish(&self, _run: &Executor<'_>, after: &ClusterView, report: &mut ChangeReport) {
        let joined = self.find_joined(after).map(|joined| joined.member.id);
        report.member_id = report.member_id.or(joined).or_else(|| self.retired.as_ref()?.id);
    }

    fn describe_result(&self, run: &Executor<'_>, report: &ChangeReport) -> Option<String> {
        let endpoints = list_client_endpoints(&run.last_view.borrow()).join(",");
        Some(format!("Profile: {}\nEndpoints for clients: {endpoints}", report.find_step(Self::WORD)?.detail))
    }
}

impl UpdateProfile {
    async fn save(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let profile = step.cluster.profile();
        let dirs = step.ctx.caller_dirs();
        let mut unstored = "none is used, so no file was changed";
        if let Some(HostsConfig::Sandbox { name }) = &profile.hosts {
            unstored = "the sandbox keeps it up to date";
            if let Some(retired) = &self.retired {
                forget_sandbox_member(dirs, name, &retired.name).await?;
            }
        }
        let Some(mut stored) = StoredProfile::find(profile, dirs)? else { return Ok(StepEffect::already(unstored)) };

        // A load balancer has led to the retired member, and now leads to another one.
        let mut retired = Vec::new();
        for endpoint in self.list_retired_endpoints(&stored, step.view) {
            if !leads_to_cluster(step.cluster, &endpoint, step.view).await {
                retired.push(endpoint);
            }
        }

        // The requests may have taken a while, in which the file may have been edited.
        stored = StoredProfile::find(profile, dirs)?.unwrap_or(stored);
        self.edit(&mut stored, profile, step.view, &retired)?;
        if !stored.is_changed() {
            return Ok(StepEffect::already(format!("{} is up to date", stored.path().display())));
        }
        stored.save()?;
        Ok(StepEffect::with_detail(format!("updated {}", stored.path().display())))
    }

    fn edit(
        &self,
        stored: &mut StoredProfile,
        profile: &Profile,
        view: &ClusterView,
        retired: &[Endpoint],
    ) -> Result<()> {
        if let Some(name) = &self.joined
            && let Some(HostsConfig::Members(hosts)) = &profile.hosts
            && let Some(host) = hosts.get(name)
        {
            stored.add_host(name, host)?;
        }

        let mut added = Vec::from_iter(self.find_joined(view));
        if stored.endpoints().iter().all(|endpoint| retired.contains(endpoint)) {
            added.extend(view.voters());
        }
        for endpoint in added.into_iter().filter_map(|member| member.endpoint.as_ref()) {
            stored.add_endpoint(endpoint)?;
        }
        for endpoint in retired {
            stored.remove_endpoint(endpoint)?;
        }

        self.retired.as_ref().map_or(Ok(()), |member| stored.remove_host(&member.name))
    }

    fn find_joined<'v>(&self, view: &'v ClusterView) -> Option<&'v MemberView> {
        view.members.iter().find(|listed| Some(&listed.member.name) == self.joined.as_ref())
    }

    /// Lists the profile's endpoints that led to the retired member or its host, and that no other member advertises.
    fn list_retired_endpoints(&self, stored: &StoredProfile, view: &ClusterView) -> Vec<Endpoint> {
        let Some(retired) = &self.retired else { return Vec::new() };
        let addresses = stored.find_host(&retired.name).as_ref().map(list_addresses).unwrap_or_default();
        let others = view.members.iter().filter(|listed| Some(listed.member.id) != retired.id);
        let advertised: Vec<_> = others.flat_map(|other| parse_urls(&other.member.client_urls)).collect();

        let mut endpoints = stored.endpoints();
        endpoints.retain(|endpoint| {
            let is_on_host = addresses.iter().any(|address| address == endpoint.host());
            (is_on_host || retired.endpoints.contains(endpoint)) && !advertised.contains(endpoint)
        });
        endpoints
    }
}

fn parse_urls(urls: &[String]) -> Vec<Endpoint> {
    Endpoint::parse_list(urls, false).unwrap_or_default()
}

/// Lists the names of a host. They are all that is known of a member that was removed earlier.
fn list_addresses(host: &MemberHost) -> Vec<String> {
    let peer_urls = parse_urls(host.peer_urls.as_deref().unwrap_or_default());
    let of_ssh = host.host.as_deref().and_then(|destination| destination.rsplit('@').next());
    peer_urls.iter().map(Endpoint::host).chain(of_ssh).map(str::to_owned).collect()
}

async fn leads_to_cluster(cluster: &Cluster, endpoint: &Endpoint, view: &ClusterView) -> bool {
    let Ok(node) = cluster.node(endpoint) else { return false };
    node.list_unchecked_members(cluster.call_deadline()).await.is_ok_and(|list| list.cluster_id == view.cluster_id)
}

/// Lists one advertised URL of each voter, if possible one that other hosts can use.
fn list_client_endpoints(view: &ClusterView) -> Vec<String> {
    let choose_url =
        |voter: &MemberView| list_routable(&voter.member.client_urls).next().or_else(|| voter.endpoint.clone());
    view.voters().filter_map(choose_url).map(|url| escape_word(&url.to_string())).unique().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for UpdateProfile {
        fn list_samples(view: &ClusterView) -> Vec<Self> {
            let retired = view.members.first().map(|old| RetiringMember::new("old".to_owned(), Some(old)));
            vec![UpdateProfile { joined: Some("new".to_owned()), retired }]
        }
    }
}
