//! The certificates of a cluster, without its other facts.

use std::sync::Arc;

use etcdsh_base::codes;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::error::{CallInterrupted, Error, Result};
use etcdsh_base::id::UNKNOWN_CLUSTER;
use etcdsh_client::profile::DefaultLimit;
use etcdsh_client::rpc::CertificateFacts;
use etcdsh_host::SettingEdit;
use etcdsh_host::tls_files::{HostTlsFile, PlannedFiles, TlsFiles, TlsHost, TlsRole};
use futures_util::future::join;
use tokio::time::timeout;

use super::ports::read_port;
use super::{
    ClusterFacts, Fact, HOST_TIMEOUT, PeerPort, UNRESPONSIVE_HOST_TIMEOUT, client_port, gather_ports, read_endpoints,
};
use crate::call::context::CallContext;
use crate::hosts::{find_driver, observe_hosts};
use crate::prediction::find_prediction;
use crate::state::evidence::is_tls_failure;
use crate::unreachable_cluster::{read_view, view_of_earlier_run};
use crate::view::{MemberVerdict, MemberView};
use crate::{ClusterView, ObserveDepth, observe_members};

/// The time after which the hosts are asked for the members.
const RESPONSE_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(2);
/// The time limit for all TLS files of a member, if the call depends on them.
const FILES_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(30);

etcdsh_base::choice! {
    /// What a certificate is used for.
    pub enum CertificateUse {
        /// A member presents it at its client port.
        Server = "server",
        /// A member presents it at its peer port.
        Peer = "peer",
        /// This client presents it, or one on the host of a member.
        Client = "client",
        /// This client or a member trusts it, or it is part of a presented chain.
        Authority = "ca",
    }
}

/// Reads the TLS files of a member, if it has a host and may use TLS.
pub(super) async fn read_tls_files(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    member: &MemberView,
) -> Option<Fact<TlsFiles>> {
    if uses_no_tls(view, member) { None } else { read_restart_files(ctx, view, member).await }
}

/// Reads the TLS files on which the restart of a member depends, even if it has no URL with TLS.
pub(super) async fn read_restart_files(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    member: &MemberView,
) -> Option<Fact<TlsFiles>> {
    if view.is_host_unresponsive(member) || (uses_no_tls(view, member) && !member.is_serving()) {
        return None;
    }

    // Without a driver's word on the process, the host may hang as well.
    let may_hang = matches!(view.assess_member(member), MemberVerdict::NotReached | MemberVerdict::Unresponsive)
        && view.process_state(&member.member.name).is_none_or(|state| state == etcdsh_host::HostProcessState::Unknown);
    let limit = if may_hang { UNRESPONSIVE_HOST_TIMEOUT } else { HOST_TIMEOUT };
    keep_used_files(view, member, read_within(ctx, member, limit, PlannedFiles::new(), &[]).await?)
}

fn may_use_tls(urls: &[String]) -> bool {
    urls.is_empty() || urls.iter().any(|url| url.contains("s://"))
}

/// A member needs its files for peers to connect to any other one with TLS.
fn uses_peer_tls(view: &ClusterView) -> bool {
    view.members.iter().any(|listed| may_use_tls(&listed.member.peer_urls))
}

fn uses_no_tls(view: &ClusterView, member: &MemberView) -> bool {
    !may_use_tls(&member.member.client_urls) && !uses_peer_tls(view)
}

/// Returns whether the facts of a member have all files that its settings name.
pub fn uses_all_files(view: &ClusterView, member: &MemberView) -> bool {
    may_use_tls(&member.member.client_urls) && uses_peer_tls(view)
}

/// Removes the files of a port without TLS. Those for peers still matter if etcd could not load them again.
pub fn keep_used_files(view: &ClusterView, member: &MemberView, read: Fact<TlsFiles>) -> Option<Fact<TlsFiles>> {
    let is_used = |file: &HostTlsFile| {
        if !file.role.is_for_peers() {
            return may_use_tls(&member.member.client_urls);
        }
        uses_peer_tls(view) || (file.fault.is_some() && member.is_serving())
    };

    let read = read.map(|tls| TlsFiles { files: tls.files.into_iter().filter(is_used).collect(), ..tls });
    let has_files = read.as_ref().is_ok_and(|tls| !tls.files.is_empty());
    (has_files || !uses_no_tls(view, member)).then_some(read)
}

/// Reads all TLS files that the settings of a member name, as they would be after these writes and edits. Returns none
/// if the member has no host.
pub async fn read_planned_files(
    ctx: &CallContext<'_>,
    member: &MemberView,
    writes: PlannedFiles,
    edits: &[SettingEdit],
) -> Option<Fact<TlsFiles>> {
    read_within(ctx, member, FILES_TIMEOUT, writes, edits).await
}

/// The dry run of a script also sees the writes and the edits of its earlier steps.
async fn read_within(
    ctx: &CallContext<'_>,
    member: &MemberView,
    default: DefaultLimit,
    writes: PlannedFiles,
    edits: &[SettingEdit],
) -> Option<Fact<TlsFiles>> {
    if !member.member.has_started() {
        return None;
    }
    let name = &member.member.name;
    let host = find_driver(ctx, name).ok()??;

    let mut files = ctx.list_predicted_files(&TlsHost::of_member(&host));
    files.extend(writes);
    let earlier = find_prediction(ctx).and_then(|prediction| prediction.settings.get(name).cloned());
    let edits = [&earlier.unwrap_or_default(), edits].concat();

    let limit = ctx.limits().at_least(default);
    Some(match timeout(limit, Box::pin(host.predict_tls_files(ctx, files, &edits))).await {
        Ok(read) => read.map_err(|error| error.to_single_line()),
        Err(_) => Err(format!("{} did not respond within {} s", host.machine_name(), limit.as_secs())),
    })
}

/// Observes the members. If they cannot be asked, for whatever reason, their hosts list them.
async fn observe_despite_tls(ctx: &CallContext<'_>) -> Result<ClusterView> {
    let cluster = ctx.require_cluster()?;
    // A connection of an earlier call would hide an expiry.
    cluster.close_connections();

    let hurried = Arc::new(cluster.with_timeout(cluster.limits().at_least(RESPONSE_TIMEOUT)));
    let first = if cluster.profile().hosts.is_some() { &hurried } else { cluster };
    let error = match observe_members(&ctx.with_cluster(Arc::clone(first)), ObserveDepth::Reads).await {
        Err(error) if ![codes::CLUSTER_MISMATCH, CallInterrupted::CODE].contains(&error.code()) => error,
        observed => return observed,
    };

    let mut view = read_view(ctx, true).await?.ok_or(error)?;
    // Only a rejection of valid files says something about the member.
    if cluster.check_not_expired().is_ok() {
        let asks = view.members.iter_mut().map(async |member| {
            if let Some(node) = client_port(cluster, member).and_then(|endpoint| cluster.node(&endpoint).ok())
                && let Err(error) = node.member_status(hurried.call_deadline()).await
                && is_tls_failure(error.code())
            {
                member.status = Some(Err(error.into()));
            }
        });
        join_all(asks).await;
    }
    Ok(view)
}

/// Gathers the members with their hosts and TLS files. No member has to respond.
///
/// # Errors
/// Neither the cluster nor a host lists the members.
pub async fn gather_tls_files(ctx: &CallContext<'_>) -> Result<ClusterFacts> {
    let mut view = Box::pin(observe_despite_tls(ctx)).await?;
    if view.hosting == crate::HostAccess::None {
        let names =
            view.members.iter().filter(|member| member.member.has_started()).map(|member| member.member.name.clone());
        view.hosting = observe_hosts(ctx, &names.collect::<Vec<_>>()).await?;
    }
    gather_tls_files_of(ctx, &view, |_| true).await
}

/// Gathers the TLS files of some members of a view.
pub async fn gather_tls_files_of(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    is_wanted: impl Fn(&MemberView) -> bool,
) -> Result<ClusterFacts> {
    let mut facts = ClusterFacts::from_profile(ctx.require_cluster()?.profile(), view);
    let members = view.members.iter().zip(&mut facts.members);
    let reads =
        members.filter(|(member, _)| is_wanted(member) && !uses_no_tls(view, member)).map(async |(member, known)| {
            let read = read_planned_files(ctx, member, PlannedFiles::new(), &[]).await;
            known.tls = read.and_then(|read| keep_used_files(view, member, read));
        });
    join_all(reads).await;
    Ok(facts)
}

pub struct FoundCertificate {
    pub member: Option<String>,
    pub usage: CertificateUse,
    pub certificate: Fact<CertificateFacts>,
    pub file: Option<String>,
}

/// The certificates of a cluster, each once for each member and use.
#[derive(Default)]
struct CertificateList(Vec<FoundCertificate>);

impl CertificateList {
    fn add(&mut self, new: FoundCertificate) {
        let mut same_use = self.0.iter().filter(|known| known.member == new.member && known.usage == new.usage);
        // The file stands in for a port that does not respond.
        let is_failed_port = new.certificate.is_err() && new.file.is_none();
        if !same_use.any(|known| known.certificate == new.certificate || is_failed_port) {
            self.0.push(new);
        }
    }

    fn add_chain(
        &mut self,
        member: Option<&str>,
        usage: CertificateUse,
        chain: Fact<&[CertificateFacts]>,
        file: Option<&str>,
    ) {
        let read: Vec<Fact<CertificateFacts>> = match chain {
            Ok(chain) => chain.iter().cloned().map(Ok).collect(),
            Err(why) => vec![Err(why)],
        };

        for (at, certificate) in read.into_iter().enumerate() {
            let usage = if at == 0 { usage } else { CertificateUse::Authority };
            let is_shared = usage == CertificateUse::Authority && certificate.is_ok();
            let member = if is_shared { None } else { member.map(str::to_owned) };
            self.add(FoundCertificate { member, usage, certificate, file: file.map(str::to_owned) });
        }
    }

    fn add_members(&mut self, facts: &ClusterFacts) {
        for (member, known) in facts.each_member() {
            let name = member.member.display_name();
            for file in known.tls_files().iter().flat_map(|tls| &tls.files) {
                let usage = match file.role {
                    TlsRole::Server => CertificateUse::Server,
                    TlsRole::Peer | TlsRole::PeerClient => CertificateUse::Peer,
                    TlsRole::Gateway | TlsRole::Client => CertificateUse::Client,
                    TlsRole::ClientCa | TlsRole::PeerCa => CertificateUse::Authority,
                    TlsRole::ClientCrl | TlsRole::PeerCrl | TlsRole::Kubernetes => continue,
                };
                let chain = match &file.fault {
                    Some(why) if file.certificates.is_empty() => Err(why.clone()),
                    _ => Ok(&file.certificates[..]),
                };
                self.add_chain(Some(&name), usage, chain, Some(&file.link));
            }

            let client = known.client_port.as_ref().map(|port| port.as_ref().map_err(String::clone));
            let peer = match &known.peer_port {
                Some(PeerPort::Tls(presented)) => Some(Ok(presented)),
                Some(PeerPort::Failed(failure))
                    if member.member.peer_urls.iter().any(|url| url.starts_with("https")) =>
                {
                    Some(Err(failure.message.clone()))
                }
                _ => None,
            };
            for (usage, read) in [(CertificateUse::Server, client), (CertificateUse::Peer, peer)] {
                if let Some(read) = read {
                    self.add_chain(Some(&name), usage, read.map(|presented| &presented.chain[..]), None);
                }
            }
        }
    }
}

/// Reads the certificates of the members and of this client, and returns them with the facts for their checks.
///
/// # Errors
/// No member presents a certificate or responds, and no host can be read.
pub async fn gather_certificates(ctx: &CallContext<'_>) -> Result<(Vec<FoundCertificate>, ClusterFacts)> {
    let mut list = CertificateList::default();
    let facts = match ctx.replay() {
        Some(replay) => replay.lock().facts.clone(),
        None => match Box::pin(observe_despite_tls(ctx)).await {
            Ok(view) => read_members(ctx, &view).await?,
            Err(error) => read_without_hosts(ctx, error, &mut list).await?,
        },
    };
    list.add_members(&facts);

    let tls = ctx.require_settings().map(|profile| profile.tls.clone()).unwrap_or_default();
    let [cert, cacert] = [&tls.cert, &tls.cacert].map(|path| path.as_deref()?.to_str());
    list.add_chain(None, CertificateUse::Client, Ok(&facts.own_certificates), cert);
    list.add_chain(None, CertificateUse::Authority, Ok(&facts.authorities), cacert);
    Ok((list.0, facts))
}

async fn read_members(ctx: &CallContext<'_>, view: &ClusterView) -> Result<ClusterFacts> {
    let cluster = ctx.require_cluster()?;
    let ports = join_all(view.members.iter().map(|member| read_port(cluster, client_port(cluster, member))));
    let (facts, ports) = join(gather_ports(ctx, view), ports).await;

    let mut facts = facts?;
    for (known, port) in facts.members.iter_mut().zip(ports) {
        known.client_port = port;
    }
    Ok(facts)
}

/// An expired certificate may keep the members from being listed. Until a started member has a quorum, only its peer
/// port presents one.
async fn read_without_hosts(ctx: &CallContext<'_>, error: Error, list: &mut CertificateList) -> Result<ClusterFacts> {
    let cluster = ctx.require_cluster()?;
    if let Some(view) = view_of_earlier_run(ctx, &error) {
        let facts = read_members(ctx, &view).await?;
        if facts.members.iter().any(|known| matches!(known.peer_port, Some(PeerPort::Tls(_)))) {
            ctx.warn(
                "no member responds; etcd presents its server certificate only once it has had a quorum".to_owned(),
            );
            return Ok(facts);
        }
    }

    let error = cluster.check_not_expired().err().unwrap_or(error);
    let endpoints = read_endpoints(cluster).await;
    if endpoints.is_empty() && error.code() == codes::HANDSHAKE_TIMEOUT {
        return Err(error.with_help(
            "a member that waits for a quorum presents a certificate only at its peer port; pass the peer URLs with `--endpoints`",
        ));
    }
    if endpoints.is_empty() {
        return Err(error);
    }

    ctx.warn(format!("only the endpoints were read, because the members cannot be listed: {}", error.to_single_line()));
    for (endpoint, presented) in &endpoints {
        list.add_chain(Some(&endpoint.to_string()), CertificateUse::Server, Ok(&presented.chain), None);
    }
    Ok(ClusterFacts::from_profile(cluster.profile(), &ClusterView::unconfirmed(UNKNOWN_CLUSTER, Vec::new())))
}
