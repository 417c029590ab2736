//! Which hosts may be rebooted, and the wait for their return.

use std::time::Duration;

use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_base::member::Member;
use etcdsh_base::wait::{WaitStatus, poll_until, sleep_cancellable};
use etcdsh_host::platform::BootProblem;
use etcdsh_host::{BootPhase, HostBoot, HostProcessState, MemberDriver, read_own_boot_id};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::view::ClusterView;

use crate::engine::shutdowns::read_from_hosts;

/// The pause between two logins on a host that is rebooting.
const LOGIN_INTERVAL: Duration = Duration::from_secs(1);

/// Checks that a reboot takes down only this member, and that the member comes back. Returns the host's boot ID.
pub(crate) async fn check_reboot(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    host: &MemberDriver,
    allow: &[RefusalCode],
) -> Result<String> {
    let member = host.member_name().to_owned();
    if host.runs_locally() {
        return Err(RebootRefused::OwnHost { member }.into());
    }
    if !host.reaches_host() {
        return Err(RebootRefused::Pod { member }.into());
    }

    let boot_id = host.read_boot(ctx).await?.id;
    let members = read_from_hosts(ctx, view, async |other| other.read_boot(ctx).await.ok()).await;
    let boots = KnownBoots { own: read_own_boot_id(), members };
    boots.check_alone(view, &member, &boot_id)?;

    if !allow.contains(&RefusalCode::NoStartAtBoot) {
        let supervisor = host.read_supervisor(ctx).await?;
        if let Some(BootProblem { cause, repair }) = supervisor.find_boot_problem() {
            return Err(RebootRefused::Disabled { member, cause, repair }.into());
        }
        if supervisor.starts_at_boot != Some(true) {
            return Err(RebootRefused::StartUnknown { member }.into());
        }
    }

    host.precheck_reboot(ctx).await?;
    Ok(boot_id)
}

/// A host may have several names and addresses, but has only one boot ID.
struct KnownBoots {
    own: Option<String>,
    members: Vec<(String, Option<HostBoot>)>,
}

impl KnownBoots {
    fn check_alone(&self, view: &ClusterView, name: &str, boot_id: &str) -> Result<(), RebootRefused> {
        if self.own.as_deref() == Some(boot_id) {
            return Err(RebootRefused::OwnHost { member: name.to_owned() });
        }

        let members = || view.members.iter().map(|listed| &listed.member);
        let addresses: Vec<_> = members().filter(|member| member.name == name).flat_map(list_addresses).collect();
        for other in members().filter(|member| member.name != name) {
            let is_neighbour = match self.members.iter().find(|(member, _)| *member == other.name) {
                Some((_, Some(boot))) => boot.id == boot_id,
                _ => list_addresses(other).iter().any(|address| addresses.contains(address)),
            };
            if is_neighbour {
                return Err(RebootRefused::Shared { member: name.to_owned(), other: other.display_name() });
            }
        }
        Ok(())
    }
}

fn list_addresses(member: &Member) -> Vec<String> {
    let endpoints = member.peer_urls.iter().filter_map(|url| Endpoint::parse(url, false).ok());
    endpoints.map(|endpoint| endpoint.host().to_owned()).collect()
}

/// Waits until a host has another boot ID, and has either started etcd or finished booting.
pub(crate) async fn wait_for_new_boot(
    ctx: &CallContext<'_>,
    host: &MemberDriver,
    old_id: &str,
    timeout: Duration,
) -> Result<()> {
    poll_until(ctx, &format!("{} has rebooted", host.machine_name()), timeout, async || {
        sleep_cancellable(ctx, LOGIN_INTERVAL).await?;
        let Ok(boot) = host.read_boot(ctx).await else {
            return Ok(WaitStatus::NotYet("the host accepts no login".to_owned()));
        };
        if boot.id == old_id {
            return Ok(WaitStatus::NotYet("the host is still up".to_owned()));
        }

        let has_booted = match host.process_state(ctx).await {
            Ok(process) => process == HostProcessState::Running || boot.phase != BootPhase::Starting,
            Err(_) => false,
        };
        Ok(if has_booted { WaitStatus::Ready(()) } else { WaitStatus::NotYet("the host is booting".to_owned()) })
    })
    .await
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
enum RebootRefused {
    #[error("{member} is on the host that etcdsh runs on, so a reboot would end the run")]
    #[info(code = "own_host", member)]
    #[help("run etcdsh on another host, or select the other members with `--members`")]
    OwnHost { member: String },
    #[error("a reboot of the host of {member} would also stop {other}")]
    #[info(code = "host_shared", member)]
    #[help("move one of these members to another host, or restart them without `--reboot`")]
    Shared { member: String, other: String },
    #[error("{member} runs in a pod, whose node etcdsh cannot reboot")]
    #[info(code = "no_host", member)]
    #[help("drain and reboot the node with the tools of your Kubernetes cluster")]
    Pod { member: String },
    #[error("{member} would not start after a reboot, because {cause}")]
    #[info(code = "no_start_at_boot", member)]
    #[help("on its host, {repair}")]
    Disabled { member: String, cause: String, repair: String },
    #[error("etcdsh cannot tell whether {member} would start after a reboot")]
    #[info(code = "no_start_at_boot", member)]
    #[help("check that its host starts etcd at boot")]
    StartUnknown { member: String },
}

#[cfg(test)]
mod tests {
    use etcdsh_base::error::Error;
    use etcdsh_observe::fixtures::{build_view, build_voters};
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("operator", Some("two"), "10.0.0.2", None)]
    #[case("one", Some("two"), "10.0.0.2", Some("own_host"))]
    #[case("operator", Some("one"), "10.0.0.2", Some("host_shared"))]
    #[case("operator", None, "10.0.0.1", Some("host_shared"))]
    #[case("operator", None, "10.0.0.2", None)]
    fn host_is_rebooted_only_if_its_member_is_alone(
        #[case] own_boot: &str,
        #[case] other_boot: Option<&str>,
        #[case] other_address: &str,
        #[case] code: Option<&str>,
    ) {
        let mut view = build_view(build_voters(2));
        view.members[1].member.peer_urls = vec![format!("https://{other_address}:2382")];
        let boot = other_boot.map(|id| HostBoot { id: id.to_owned(), phase: BootPhase::Running });
        let boots = KnownBoots { own: Some(own_boot.to_owned()), members: vec![("infra2".to_owned(), boot)] };

        let refused = boots.check_alone(&view, "infra1", "one").err();
        assert_eq!(refused.map(|refused| Error::from(refused).code()), code);
    }
}
