//! Asks the hosts of members about their settings, their resources, and the cause of an outage.

use std::sync::Arc;

use etcdsh_base::codes;
use etcdsh_base::error::Result;
use etcdsh_client::profile::{DefaultLimit, Profile};
use etcdsh_client::rpc::Cluster;
use etcdsh_host::{MachineFacts, MemberDriver, OutageKind, SettingProblem, StartObstacle, StartSetting};
use futures_util::future::join5;
use tokio::time::timeout;

use super::{Fact, HOST_TIMEOUT, MemberFacts, UNRESPONSIVE_HOST_TIMEOUT, certificates};
use crate::call::context::CallContext;
use crate::diagnosis::setting_remedy::SettingPlaces;
use crate::hosts::{describe_late_host, observe_hosts_within};
use crate::prediction::is_only_predicted;
use crate::view::{ClusterView, MemberVerdict, MemberView};

/// Queries the hosts of unreachable members, to find out whether their processes are running.
///
/// # Errors
/// The host settings in the profile are invalid.
pub async fn ask_hosts_of_unreached(ctx: &CallContext<'_>, view: &mut ClusterView) -> Result<()> {
    let names: Vec<_> = view
        .members
        .iter()
        .filter(|member| view.is_not_reached(member))
        .map(|member| member.member.name.clone())
        .collect();
    if !names.is_empty() {
        view.hosting = observe_hosts_within(ctx, &names, &[], ctx.limits().at_least(UNRESPONSIVE_HOST_TIMEOUT)).await?;
    }
    Ok(())
}

/// Adds the problems that a member's host reports: why the member is unhealthy, and a parked manifest. The request
/// timeout applies.
pub async fn add_process_facts(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    member: &MemberView,
    known: &mut MemberFacts,
) {
    if is_only_predicted(ctx, member.member.id) {
        return;
    }
    if let Some(replay) = ctx.replay()
        && let Some(recorded) = replay.lock().facts.members.iter().find(|other| other.id == known.id)
    {
        known.outage = recorded.outage.clone();
        known.outage_kind = recorded.outage_kind.clone();
        known.parked_manifest = recorded.parked_manifest.clone();
    }

    if !member.member.has_started() || view.is_not_reached(member) || view.is_host_unresponsive(member) {
        return;
    }
    let Ok(cluster) = ctx.require_cluster() else { return };
    let profile = cluster.profile();
    if profile.layout().is_some_and(|layout| layout.is_scaled_away(&member.member.name)) {
        return;
    }

    if known.tls.is_none() && !member.is_serving() {
        known.tls = certificates::read_tls_files(ctx, view, member).await;
    }
    add_outage(ctx, profile, member, known).await;
}

/// Searches the log of a member without a leader for the cause, and looks for a parked manifest. What was read before
/// a timeout is kept.
async fn add_outage(ctx: &CallContext<'_>, profile: &Profile, member: &MemberView, known: &mut MemberFacts) {
    let has_leader = member.known_status().is_some_and(|status| status.leader.is_some());
    let read = async {
        let Some(host) = MemberDriver::find_in_profile(profile, ctx.caller_dirs(), &member.member.name)? else {
            return Ok(());
        };
        if !has_leader {
            (known.outage_kind, known.outage) =
                host.explain_outage(ctx, member.known_status().is_some()).await?.unzip();
        }
        known.parked_manifest = host.find_parked_manifest(ctx).await.unwrap_or_default();
        Ok::<_, etcdsh_base::Error>(())
    };

    let limit = profile.limits.for_request();
    let why = match timeout(limit, read).await {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.to_single_line(),
        Err(_) => describe_late_host(limit),
    };
    if !has_leader && known.outage.is_none() {
        known.outage = Some(format!("cannot read the member's log: {why}"));
        known.outage_kind = Some(OutageKind::Unexplained(why));
    }
}

/// What the host of a member reports.
pub(super) struct HostResponse {
    settings: Fact<Vec<StartSetting>>,
    places: Option<SettingPlaces>,
    problems: Vec<SettingProblem>,
    obstacles: Vec<StartObstacle>,
    /// None if its driver does not read the disk.
    machine: Option<Fact<MachineFacts>>,
    missing_etcd_remedy: Option<String>,
}

impl HostResponse {
    fn failed(why: String) -> Self {
        HostResponse {
            settings: Err(why.clone()),
            places: None,
            problems: Vec::new(),
            obstacles: Vec::new(),
            machine: Some(Err(why)),
            missing_etcd_remedy: None,
        }
    }
}

pub(super) fn add_host_facts(facts: &mut MemberFacts, response: Option<HostResponse>) {
    let Some(HostResponse { places, settings, problems, obstacles, machine, missing_etcd_remedy }) = response else {
        return;
    };
    facts.setting_problems = problems;
    facts.obstacles = obstacles;
    facts.machine = machine;
    facts.missing_etcd_remedy = missing_etcd_remedy;
    facts.setting_places = places;
    // The settings on the host include variables and files.
    if settings.is_ok() {
        facts.settings = settings;
        facts.knows_all_settings = true;
    }
}

pub(super) fn choose_host_timeout(view: &ClusterView, member: &MemberView) -> DefaultLimit {
    // The host of a member that has failed at once is probably up.
    let is_refused = member.has_failed_with(&[codes::UNREACHABLE]);
    let is_unresponsive =
        !is_refused && matches!(view.assess_member(member), MemberVerdict::NotReached | MemberVerdict::Unresponsive);
    if is_unresponsive { UNRESPONSIVE_HOST_TIMEOUT } else { HOST_TIMEOUT }
}

/// Queries the host of a member, if the profile configures it.
pub(super) async fn read_host(
    ctx: &CallContext<'_>,
    cluster: &Arc<Cluster>,
    view: &ClusterView,
    member: &MemberView,
) -> Option<HostResponse> {
    let name = &member.member.name;
    if name.is_empty() {
        return None;
    }

    let host = match MemberDriver::find_in_profile(cluster.profile(), ctx.caller_dirs(), name) {
        Ok(host) => host?,
        Err(error) => return Some(HostResponse::failed(error.to_single_line())),
    };

    if view.is_host_unresponsive(member) {
        let why = format!("{} is unreachable", host.machine_name());
        return Some(HostResponse::failed(why));
    }

    let limit = cluster.limits().at_least(choose_host_timeout(view, member));
    let describe_timeout = || format!("{} did not respond within {} s", host.machine_name(), limit.as_secs());
    let settings = timeout(limit, host.start_settings(ctx));
    let machine = timeout(limit, host.read_machine_facts(ctx));
    let problems = timeout(limit, async {
        let next = host.read_next_settings(ctx).await.ok()?;
        Some(host.validate_settings(ctx, &next, member.etcd_version()).await)
    });
    let files = timeout(limit, Box::pin(host.read_setting_files(ctx)));
    let obstacles = timeout(limit, async {
        if member.is_serving() { host.list_driver_obstacles(ctx).await.unwrap_or_default() } else { Vec::new() }
    });
    let (settings, machine, problems, files, obstacles) = join5(settings, machine, problems, files, obstacles).await;
    let obstacles = obstacles.unwrap_or_default();

    let settings = match settings {
        Ok(read) => read.map_err(|error| error.to_single_line()),
        Err(_) => Err(describe_timeout()),
    };
    let files = files.ok().and_then(Result::ok);
    let mut problems = problems.ok().flatten().unwrap_or_default();
    if let Some(files) = &files {
        problems = files.complete_remedies(&problems);
    }
    let places = files.map(|files| SettingPlaces::new(&files, settings.as_deref().unwrap_or_default()));
    let missing_etcd_remedy = match &machine {
        Ok(Err(error)) if error.code() == codes::HOST_NOT_FOUND => error.help(),
        _ => None,
    };
    let machine = match machine {
        Ok(Err(error)) if error.code() == codes::DISK_NOT_READ => None,
        Ok(read) => Some(read.map_err(|error| error.to_single_line())),
        Err(_) => Some(Err(describe_timeout())),
    };
    Some(HostResponse { places, settings, problems, obstacles, machine, missing_etcd_remedy })
}
