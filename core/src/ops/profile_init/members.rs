//! Turns what was found of each member into its entry under `hosts` and its row in the report, and tests that entry.

use etcdsh_base::endpoint::{Endpoint, parse_peer_urls};
use etcdsh_base::units::quote_argument;
use etcdsh_client::profile::{HostDraft, Profile, SettingList};
use etcdsh_host::discovery::{EtcdStarter, FoundEtcd, list_routable};
use etcdsh_host::{DataOwner, MemberDriver};

use super::survey::{ClusterSurvey, ExaminedEtcd, HostFinding};
use crate::ops::prelude::*;

choice! {
    /// The result of examining a member's host.
    pub enum HostCheck {
        /// The entry under `hosts` was read from the host, and works.
        Verified = "verified",
        /// The host could not be examined. Its entry assumes the layout of the first node.
        Unreachable = "unreachable",
        /// The etcd on the host belongs to another cluster.
        OtherCluster = "other_cluster",
        /// No host driver can start and stop this etcd.
        Unmanaged = "unmanaged",
        /// The member was not found on the host, or its entry does not work.
        Failed = "failed",
    }
}

record! {
    /// A member and its host.
    pub struct InitMemberRow {
        /// Name of the member.
        name: String,
        /// Client URL of the member; null if none can be used from this host.
        endpoint: Option<Endpoint>,
        /// SSH destination of its host, or its pod; null for this host.
        host: Option<String>,
        /// Result of examining the host.
        state: HostCheck,
        /// What needs attention; null if nothing does.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        error: Option<String>,
    }
}

/// Returns the row of a member, and its entry if it gets one.
pub(super) fn describe_member(
    survey: &ClusterSurvey,
    first: &FoundEtcd,
    (member, finding): &(Member, HostFinding),
) -> (InitMemberRow, Option<HostDraft>) {
    let endpoint = if first.has_private_peers() { None } else { list_routable(&member.client_urls).next() };
    let mut row =
        InitMemberRow { name: member.display_name(), endpoint, host: None, state: HostCheck::Unmanaged, error: None };
    let mut entry = None;

    match finding {
        // Only checks use the hosts of k3s, so its profile is complete without them.
        HostFinding::Unreachable { host, problem } if matches!(first.starter, EtcdStarter::K3s { .. }) => {
            row.host = Some(host.clone());
            row.error = Some(problem.clone());
        }
        HostFinding::Unusable { host, error } => {
            row.host = Some(host.clone());
            row.state = HostCheck::Failed;
            row.error = Some(error.to_string());
        }
        HostFinding::Missing { host, problem } => {
            row.host.clone_from(host);
            row.state = HostCheck::Failed;
            row.error = Some(problem.clone());
        }
        HostFinding::Foreign { host, name } => {
            row.endpoint = None;
            row.host = Some(host.clone());
            row.state = HostCheck::OtherCluster;
            row.error = Some(format!("its host runs {name}, a member of another cluster, so the profile omits it"));
        }
        HostFinding::Unreachable { host, problem } => {
            row.host = Some(host.clone());
            row.state = HostCheck::Unreachable;
            row.error = Some(problem.clone());

            let needs_sudo = match host.rsplit_once('@') {
                Some((user, _)) => user != "root",
                None => first.needs_sudo(),
            };
            if member.has_started()
                && let Some(mut settings) = list_settings(first, &member.peer_urls, Some(host), needs_sudo)
            {
                // A container is often named after its member.
                if let Some(container) = first.container_name()
                    && let Some((_, value)) = settings.iter_mut().find(|(name, _)| *name == "container")
                {
                    *value = container.replacen(first.name(), &member.name, 1).into();
                }

                let comment = Some("not verified: the host was unreachable");
                entry = Some(HostDraft { member: member.name.clone(), comment, settings });
            }
        }
        HostFinding::Found(found) => (row, entry) = describe_found(survey, member, found),
    }

    let namesakes = survey.members.iter().filter(|(other, _)| member.has_started() && other.name == member.name);
    if namesakes.count() > 1 && entry.is_some() {
        entry = None;
        row.state = HostCheck::Failed;
        row.error = Some("several members have this name; give each its own --name".to_owned());
    }
    (row, entry)
}

/// Returns the row of a member whose host runs an etcd, and its entry if a driver can manage that etcd.
fn describe_found(survey: &ClusterSurvey, member: &Member, found: &ExaminedEtcd) -> (InitMemberRow, Option<HostDraft>) {
    let ExaminedEtcd { etcd, endpoint, endpoint_settings, known } = found;
    let name = if member.has_started() { &member.name } else { etcd.name() };
    let mut row = InitMemberRow {
        name: escape_word(name),
        endpoint: endpoint.clone(),
        host: etcd.ssh_destination().map(str::to_owned),
        state: HostCheck::Unmanaged,
        error: None,
    };

    let new_urls = find_new_peer_urls(survey, member, found);
    let peer_urls = new_urls.as_ref().unwrap_or(&member.peer_urls);
    let settings = list_settings(etcd, peer_urls, etcd.ssh_destination(), etcd.needs_sudo());
    if let Some(other) = known
        && Some(other.cluster_id) != survey.cluster_id
    {
        row.state = HostCheck::OtherCluster;
        let problem = format!("its etcd belongs to another cluster, {}", other.cluster_id);
        // `cluster recover` needs the host of a member that has bootstrapped a cluster after losing its data.
        let is_ours = |listed: &Member| survey.members.iter().any(|(own, _)| own.peer_urls == listed.peer_urls);
        // So does one that was first started with the default peer URL, and was set up as this member afterwards.
        let had_defaults = matches!(&other.members[..], [only] if list_routable(&only.peer_urls).next().is_none());
        let is_member = other.members.iter().all(is_ours) || (had_defaults && etcd.has_peer_url(member));
        if etcd.name() != name || !is_member {
            row.endpoint = None;
            row.error =
                Some(format!("{problem}, so the profile omits it; if the member has moved, name all nodes in `--ssh`"));
            return (row, None);
        }
        row.error = Some(format!("{problem}, as after a start without data; see `cluster recover --dry-run`"));
    } else if settings.is_some() {
        row.state = HostCheck::Verified;
        if new_urls.is_none() {
            row.error = describe_other_peer_url(etcd, member);
        }
    } else if let EtcdStarter::Caller { .. } = etcd.starter {
        row.error = Some("no unit or static pod starts it; add it under `hosts` with the command driver".to_owned());
    } else if let EtcdStarter::K3s { .. } = etcd.starter {
        row.error = Some(
            "its host has no k3s.service; if another unit runs k3s, add it under `hosts` with the k3s driver"
                .to_owned(),
        );
    } else {
        row.state = HostCheck::Failed;
        row.error = Some("its data directory is not mounted from the host, so a restart loses it; run `snapshot save FILE`, and then mount a volume there".to_owned());
    }

    let settings = settings.map(|settings| [settings, endpoint_settings.clone()].concat());
    let entry = settings.map(|settings| HostDraft { member: name.to_owned(), comment: None, settings });
    (row, entry)
}

fn find_new_peer_urls(survey: &ClusterSurvey, member: &Member, found: &ExaminedEtcd) -> Option<Vec<String>> {
    if found.known.as_ref().is_some_and(|known| Some(known.cluster_id) != survey.cluster_id) {
        return None;
    }
    found.etcd.find_new_peer_urls(member)
}

/// Says how the member list gets the peer URLs of the members that have moved.
pub(super) fn explain_new_peer_urls(survey: &ClusterSurvey) -> Option<String> {
    let mut names = Vec::new();
    let mut commands = Vec::new();
    for (member, finding) in &survey.members {
        if let HostFinding::Found(found) = finding
            && let Some(urls) = find_new_peer_urls(survey, member, found)
        {
            let urls = quote_argument(&urls.join(","));
            names.push(member.display_name());
            commands.push(format!("`member update {} --peer-urls {urls}`", member.command_name()));
        }
    }
    if names.is_empty() {
        return None;
    }

    Some(format!(
        "the profile has new peer URLs for {}, but the member list has the old ones. With a quorum, run {}; without \
         one, run `cluster recover`",
        names.join(", "),
        commands.join(" and ")
    ))
}

/// Returns a warning if a host is configured with another peer URL than the cluster has for its member.
fn describe_other_peer_url(etcd: &FoundEtcd, member: &Member) -> Option<String> {
    if etcd.has_peer_url(member) {
        return None;
    }

    let configured: Vec<_> = etcd.peer_urls().iter().map(ToString::to_string).collect();
    let url = list_routable(&configured).next()?;
    let stored = escape_word(&member.peer_urls.join(","));
    Some(format!("its host is configured with the peer URL {url}, but the cluster and this profile have {stored}"))
}

fn list_settings(etcd: &FoundEtcd, peer_urls: &[String], host: Option<&str>, needs_sudo: bool) -> Option<SettingList> {
    let texts = host.map(|host| ("host", host)).into_iter().chain(etcd.host_settings()?);
    let mut settings: SettingList = texts.map(|(name, text)| (name, text.into())).collect();
    // Those of a container are read at each call, so that it can be recreated with others.
    let is_container = matches!(etcd.starter, EtcdStarter::Docker { .. });
    if !is_container && let Ok(urls) = parse_peer_urls(peer_urls) {
        settings.push(("peer_urls", urls.into()));
    }
    if needs_sudo {
        settings.push(("sudo", true.into()));
    }
    Some(settings)
}

/// Tries the driver that the profile now has for a member.
pub(super) async fn test_host(
    ctx: &CallContext<'_>,
    profile: &Profile,
    survey: &ClusterSurvey,
    row: &mut InitMemberRow,
) -> Result<()> {
    let Some(driver) = MemberDriver::find_in_profile(profile, ctx.caller_dirs(), &row.name)? else { return Ok(()) };
    if row.state != HostCheck::Verified {
        return Ok(());
    }

    let checked = driver.check_profile_dirs(ctx).await;
    let inspected = driver.inspect_member(ctx).await;
    match checked.and(inspected).map(|view| view.data) {
        Ok(DataOwner::Member { member, .. }) => {
            let owner = survey
                .members
                .iter()
                .map(|(listed, _)| listed)
                .find(|listed| listed.id == member && listed.has_started());
            if let Some(other) = owner.map(|owner| escape_word(&owner.name))
                && other != row.name
            {
                row.state = HostCheck::Failed;
                row.error = Some(format!("its host has the data of {other}; check etcd's name and peer URL there"));
            }
        }
        Ok(DataOwner::None) => row.error = Some("the member has no data".to_owned()),
        Ok(DataOwner::Unknown(why)) => row.error = Some(format!("its data cannot be read: {why}")),
        // The entry is right, and the recovery from that setting needs it.
        Err(error) if error.code() == etcdsh_base::codes::HOST_START_CONFIGURATION => {
            row.error = Some(error.to_string())
        }
        Err(error) => {
            // The entry of a container that must not be stopped still serves checks.
            let is_limit = error.code() == etcdsh_base::codes::HOST_UNSUPPORTED;
            row.state = if is_limit { HostCheck::Unmanaged } else { HostCheck::Failed };
            row.error = Some(etcdsh_observe::call::data_source::ClusterFailure::from_error(&error).message);
        }
    }
    Ok(())
}
