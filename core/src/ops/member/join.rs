//! `member add --start`, which makes a host with an installed etcd a voter. The steps follow from the member list and
//! the host, so the same command also finishes an interrupted run.

use std::sync::Arc;

use etcdsh_base::endpoint::parse_peer_urls;
use etcdsh_base::member::check_member_name;
use etcdsh_base::units::quote_argument;
use etcdsh_change::actions::vacate_host::refuse_used_host;
use etcdsh_change::actions::{
    AddMember, AwaitHealthy, CompareHashes, EnableAtBoot, MemberSelector, PrepareHost, RecordPeerUrls, UpdateProfile,
    VacateHost,
};
use etcdsh_change::plan::guard::check_action;
use etcdsh_change::plan::hosts::NoHostDriver;
use etcdsh_client::profile::{HostsConfig, MemberHost, Profile, StoredProfile, check_ssh_destination};
use etcdsh_host::discovery::{DiscoveryError, EtcdStarter, NodeEtcds, list_routable};
use etcdsh_host::platform::HostChange;
use etcdsh_host::{DataOwner, HostPreparation, HostProcessState, MemberDriver};
use etcdsh_observe::HostAccess;
use etcdsh_observe::hosts::{find_join_urls, observe_hosts};
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};

use super::like::{ModelMember, check_unit};
use super::replace::{plan_learner, wait_for_member_ids};
use super::{MemberAdd, MemberAddArgs};
use crate::ops::cert::renew::check_key_path;
use crate::ops::prelude::*;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "no_host", sent = SendState::Never)]
enum NewHostUnknown {
    #[error("the profile has no host for {name}")]
    #[help("name the host with `--ssh USER@HOST`, or add it under `hosts` in the profile")]
    NotNamed { name: String },
    #[error("no systemd unit runs the etcd on {place} with a data directory on that host")]
    #[help("add the host under `hosts` in the profile, as docs/guides/hosts.md shows, and omit `--ssh`")]
    NoUnit { place: String },
    #[error("no etcd is installed as a systemd unit on {place}")]
    #[help("install it as docs/guides/members.md shows; for a container, add the host under `hosts`, and omit `--ssh`")]
    NotInstalled { place: String },
}

/// Returns the profile with the host in `--ssh`, if it lacks that.
pub(super) async fn add_host_to_profile(ctx: &CallContext<'_>, args: &MemberAddArgs) -> Result<Option<Profile>> {
    check_arguments(args)?;
    if !args.start {
        return Ok(None);
    }
    ctx.check_host_change(HostChange::Join)?;

    let (Some(destination), Some(cluster)) = (&args.ssh, &ctx.cluster) else { return Ok(None) };
    let profile = cluster.profile();
    let mut hosts = match &profile.hosts {
        None => BTreeMap::new(),
        Some(HostsConfig::Members(hosts)) => hosts.clone(),
        Some(_) => return Err(BadArgument::invalid("ssh", "cannot be used in a sandbox", "omit it").into()),
    };
    if let Some(known) = hosts.get(&args.name) {
        if known.host == args.ssh {
            return Ok(None);
        }
        let problem = format!("differs from the host that the profile has for {}", args.name);
        return Err(BadArgument::invalid("ssh", problem, "omit it, or choose another name").into());
    }

    let model = match &args.like {
        Some(like) => {
            let view = Box::pin(observe_members(ctx, ObserveDepth::Reads)).await?.require_access()?;
            Some(ModelMember::find(ctx, &view, like)?)
        }
        None => None,
    };

    let mut host = discover_host(ctx, &args.name, destination, model.as_ref()).await?;
    // This run must see the host as later ones will, with the settings that it inherits.
    if let Some(mut stored) = StoredProfile::find(profile, ctx.caller_dirs())? {
        stored.add_host(&args.name, &host)?;
        host = stored.find_host(&args.name).unwrap_or(host);
    }

    let mut extend_profile = |host: &MemberHost| {
        hosts.insert(args.name.clone(), host.clone());
        Profile { hosts: Some(HostsConfig::Members(hosts.clone())), ..profile.clone() }
    };
    let driver = find_new_driver(ctx, &extend_profile(&host), &args.name)?;
    let advice = "if the settings of etcd were edited while it ran, stop it, and try again";
    driver.check_profile_dirs(ctx).await.map_err(|error| error.with_help(advice))?;
    host.peer_urls = Some(choose_peer_urls(ctx, None, &driver, &args.peer_urls, model.as_ref()).await?);
    Ok(Some(extend_profile(&host)))
}

fn check_arguments(args: &MemberAddArgs) -> Result<(), BadArgument> {
    if args.start && args.voter {
        let help = "omit it: the new member becomes a voter when it has caught up";
        return Err(BadArgument::invalid("voter", "cannot be combined with `--start`", help));
    }

    if args.like.is_some() && !args.start {
        return Err(BadArgument::invalid("like", "needs `--start`", "add `--start` to let the new host join"));
    }
    if args.ca_key.is_some() && args.like.is_none() {
        return Err(BadArgument::invalid("ca_key", "needs `--like`", "name the member to copy with `--like`"));
    }
    check_key_path(args.ca_key.as_deref())?;

    let Some(destination) = &args.ssh else { return Ok(()) };
    if !args.start {
        return Err(BadArgument::invalid("ssh", "needs `--start`", "add `--start` to let that host join"));
    }
    let help = "use USER@HOST, a host name, or a name from the SSH configuration";
    check_ssh_destination(destination.clone())
        .map_err(|_| BadArgument::invalid("ssh", "is not valid for ssh", help))?;
    check_member_name(args.name.clone()).map(drop)
}

async fn discover_host(
    ctx: &CallContext<'_>,
    name: &str,
    destination: &str,
    model: Option<&ModelMember>,
) -> Result<MemberHost> {
    let mut node = NodeEtcds::examine(ctx, Some(destination), ctx.limits()).await?;
    let place = node.machine_name().to_owned();
    if node.is_empty() {
        return Err(NewHostUnknown::NotInstalled { place }.into());
    }

    if model.is_some() {
        // The config file is still to be written.
        for etcd in &mut node.etcds {
            etcd.problem.take_if(|problem| matches!(problem, DiscoveryError::BadFile { .. }));
        }
    }
    let mut etcd = node.choose(Some(name)).or_else(|_| node.choose(None))?.clone();
    if let Some(model) = model {
        model.lend_dirs(ctx, &mut etcd, name).await?;
    }

    let (EtcdStarter::Unit { .. }, Some(settings)) = (&etcd.starter, etcd.host_settings()) else {
        return Err(NewHostUnknown::NoUnit { place }.into());
    };
    Ok(MemberHost {
        host: Some(destination.to_owned()),
        sudo: etcd.needs_sudo(),
        ..MemberHost::from_settings(&settings)?
    })
}

fn find_new_driver(ctx: &CallContext<'_>, profile: &Profile, name: &str) -> Result<MemberDriver> {
    let driver = MemberDriver::find_in_profile(profile, ctx.caller_dirs(), name)?;
    driver.ok_or_else(|| NewHostUnknown::NotNamed { name: escape_word(name) }.into())
}

/// Takes the peer URLs from the arguments, the model, the settings of the host's etcd, or the profile.
async fn choose_peer_urls(
    ctx: &CallContext<'_>,
    view: Option<&ClusterView>,
    host: &MemberDriver,
    given: &[String],
    model: Option<&ModelMember>,
) -> Result<Vec<String>> {
    if !given.is_empty() {
        return Ok(parse_peer_urls(given)?);
    }

    // The settings of the host are about to be replaced with those of the model.
    if let Some(model) = model {
        return match host.peer_urls() {
            Some(urls) => Ok(urls),
            None => model.derive_peer_urls(ctx, host).await,
        };
    }

    let known = match view {
        Some(view) => find_join_urls(ctx, view, host).await,
        None => host.choose_join_urls(ctx, None).await,
    };
    if let Some(urls) = known {
        return Ok(urls);
    }

    let listened = host.read_urls(ctx, "listen-peer-urls").await.unwrap_or_default();
    if let Some(url) = list_routable(&listened).next() {
        return Ok(vec![url.to_string()]);
    }

    host.check_lasting_settings(ctx, true).await?;
    let problem = format!("is required, because the settings of {} have none", escape_word(host.member_name()));
    Err(BadArgument::invalid("peer_urls", problem, "pass the URL at which the other members will reach it").into())
}

/// What the host of a new member has, and what it gets.
pub(crate) struct NewHost {
    /// Why the member must not be started there.
    pub(crate) refusals: Vec<StepRefusal>,
    /// The files that the host gets from a model.
    pub(crate) preparation: Option<HostPreparation>,
    /// Those files, for a dry run.
    pub(crate) description: Option<String>,
}

/// Reads what the new host has, and completes the peer URLs.
pub(super) async fn examine_host(
    ctx: &CallContext<'_>,
    view: &mut ClusterView,
    args: &mut MemberAddArgs,
) -> Result<NewHost> {
    let Some(cluster) = &ctx.cluster else {
        // A recording lacks the host in `--ssh`, so its steps are predicted as those of a closure are.
        if args.ssh.is_some() {
            view.hosting = HostAccess::Closure;
        }
        return Ok(NewHost { refusals: Vec::new(), preparation: None, description: None });
    };

    let host = find_new_driver(ctx, cluster.profile(), &args.name)?;
    let mut model = None;
    if let Some(like) = &args.like {
        check_unit(cluster.profile(), &args.name)?;
        model = Some(ModelMember::find(ctx, view, like)?);
    }

    if !view.hosting.knows_process(&args.name) {
        // The view has only the message of the failure.
        host.inspect_member(ctx).await?;
    }
    args.peer_urls = choose_peer_urls(ctx, Some(view), &host, &args.peer_urls, model.as_ref()).await?;
    wait_for_member_ids(ctx, view, std::slice::from_ref(&args.name)).await?;
    let mut refusals = Vec::from_iter(refuse_older_etcd(ctx, view, &host).await);

    // While the first member has the default peer URL, nothing tells it from another etcd with defaults. The plan says
    // what to do.
    let addition = AddMember { name: args.name.clone(), peer_urls: args.peer_urls.clone(), learner: true };
    let has_local_url =
        check_action(&addition.into(), view).iter().any(|refusal| refusal.code == RefusalCode::PeerUrlLocal);
    if !has_local_url && is_occupied(view, &args.name, find_new_member(view, &args.name, &args.peer_urls)) {
        refusals.extend(refuse_used_host(ctx, view, &host).await?);
    }

    let needs_files = needs_files(view, &args.name, find_new_member(view, &args.name, &args.peer_urls));
    let (preparation, description) = match model {
        Some(_) if needs_files && has_local_url => (Some(HostPreparation::default()), None),
        Some(model) if needs_files => {
            let planned = model.plan_preparation(ctx, view, &host, &args.peer_urls, args.ca_key.as_deref());
            let (preparation, description) = Box::pin(planned).await?;
            (Some(preparation), Some(description))
        }
        _ => (None, None),
    };
    Ok(NewHost { refusals, preparation, description })
}

/// Warns if the profile has a host with this name, whose data would keep the new member from starting.
pub(super) async fn warn_of_old_data(ctx: &CallContext<'_>, view: &ClusterView, name: &str) -> Result<()> {
    // Reading the volume of a pod would take a second pod.
    let is_readable = ctx.cluster.as_ref().is_some_and(|cluster| cluster.profile().statefulset().is_none());
    if !is_readable || view.members.iter().any(|listed| listed.member.name == name) {
        return Ok(());
    }

    let hosts = ctx.run_cancellable(observe_hosts(ctx, &[name.to_owned()])).await?;
    if let Some(DataOwner::Member { member, cluster }) = hosts.find_host(name).map(|host| &host.view.data)
        && view.get(*member).is_none()
    {
        let owner = if *cluster == view.cluster_id { "a member that was removed" } else { "another cluster" };
        let argument = quote_argument(name);
        ctx.warn(format!(
            "the data directory of {} has the data of {owner}, with which etcd cannot join; run \
             `member archive {argument}`, and then `member start {argument}`",
            escape_word(name)
        ));
    }
    Ok(())
}

/// etcd exits at once if it joins a cluster of a later minor version.
async fn refuse_older_etcd(ctx: &CallContext<'_>, view: &ClusterView, host: &MemberDriver) -> Option<StepRefusal> {
    let installed = Version::parse(&host.etcd_version(ctx).await.ok()??)?;
    let oldest = view.oldest_version()?;
    if installed >= oldest.first_of_minor() {
        return None;
    }

    let name = escape_word(host.member_name());
    let message = format!("the host of {name} has etcd {installed}, which cannot join members that run {oldest}");
    Some(refusal(RefusalCode::VersionSkew, message, format!("install etcd {oldest} there, and run the command again")))
}

/// Finds the member if an earlier run has added it.
fn find_new_member<'v>(view: &'v ClusterView, name: &str, peer_urls: &[String]) -> Option<&'v MemberView> {
    view.find_by_peer_urls(peer_urls).filter(|listed| !listed.member.has_started() || listed.member.name == name)
}

fn has_data_of(view: &ClusterView, name: &str, new: &MemberView) -> bool {
    let own = DataOwner::Member { member: new.member.id, cluster: view.cluster_id };
    view.host_data(name).is_none_or(|data| *data == own)
}

/// Returns true if the host has a process or data that are not the new member's.
fn is_occupied(view: &ClusterView, name: &str, new: Option<&MemberView>) -> bool {
    let Some(host) = view.hosting.find_host(name) else { return false };
    let is_empty = host.view.process == HostProcessState::Stopped && host.view.data == DataOwner::None;
    !is_empty && !new.is_some_and(|new| has_data_of(view, name, new))
}

/// Returns false once the new member has data. It gets them only after its files, which it may be using.
fn needs_files(view: &ClusterView, name: &str, new: Option<&MemberView>) -> bool {
    new.is_none_or(|new| !new.member.has_started() && !has_data_of(view, name, new))
}

pub(super) fn plan_join(
    view: &ClusterView,
    name: String,
    peer_urls: Vec<String>,
    like: Option<MemberRef>,
    host: NewHost,
) -> Result<ChangePlan> {
    if !view.hosting.can_control(&name) {
        return Err(NoHostDriver { member: name }.into());
    }
    let new = find_new_member(view, &name, &peer_urls);
    if new.is_some_and(|new| new.member.has_started() && !has_data_of(view, &name, new)) {
        let problem = format!("is {name}, which is already a member, but whose data are not on that host");
        let help = "check the name and the host; for a member that has lost its data, use `member replace`";
        return Err(BadArgument::invalid("name", problem, help).into());
    }

    let urls = peer_urls.iter().cloned().map(Value::Text).collect();
    let mut plan = ChangePlan::new(MemberAdd::SPEC.name, view).with_resume_argument("peer_urls", Value::List(urls));
    plan.refusals = host.refusals;
    plan.diff = host.description;
    if is_occupied(view, &name, new) {
        plan = plan.with_step(VacateHost { name: name.clone() }, "an etcd that has data ignores the settings to join");
    }
    if let Some(like) = like
        && needs_files(view, &name, new)
    {
        let prepare = PrepareHost { name: name.clone(), preparation: host.preparation.map(Arc::new) };
        plan = plan.with_step(prepare, format!("they are like those of {}", escape_word(&like.0)));
    }
    plan.steps.extend(plan_learner(view, &name, &peer_urls, new, None));
    plan.steps.extend(RecordPeerUrls::plan_if_outdated(view, &name, &peer_urls));

    let who = MemberSelector::At { name: name.clone(), peer_urls };
    Ok(plan
        .with_step(CompareHashes { all: false }, "check that all members hold the same data")
        .with_step(AwaitHealthy { who }, "confirm that the new member is healthy")
        .with_step(EnableAtBoot { name: name.clone() }, "a voter must return after a reboot")
        .with_step(
            UpdateProfile { joined: Some(name), retired: None },
            "later commands need the new host and endpoint",
        ))
}
