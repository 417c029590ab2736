//! The certificates of a cluster, without its other facts.

use etcdsh_base::codes;
use etcdsh_base::error::{Error, Result};
use etcdsh_client::rpc::CertificateFacts;
use futures_util::future::{join, join_all};

use super::{ClusterFacts, Fact, PeerPort, client_port, gather_ports, read_endpoints, read_port};
use crate::call::context::CallContext;
use crate::unreachable_cluster::{is_no_response, view_of_earlier_run, view_of_hosts};
use crate::{ClusterView, ObserveDepth, observe_members};

etcdsh_base::choice! {
    /// What a certificate is used for.
    pub enum CertificateUse {
        /// A member presents it at its client port.
        Server = "server",
        /// A member presents it at its peer port.
        Peer = "peer",
        /// This client presents it.
        Client = "client",
        /// This client trusts it, or it is part of a presented chain.
        Authority = "ca",
    }
}

/// The name of a member, the use of a certificate, and the certificate or the reason why it is unknown.
type FoundCertificate = (Option<String>, CertificateUse, Fact<CertificateFacts>);

/// Adds the first certificate of a chain, and its CAs.
fn add_chain(
    found: &mut Vec<FoundCertificate>,
    owner: Option<String>,
    usage: CertificateUse,
    chain: Fact<&[CertificateFacts]>,
) {
    let leaf = chain
        .clone()
        .and_then(|chain| chain.first().cloned().ok_or_else(|| "the server presents no certificate".to_owned()));
    found.push((owner, usage, leaf));
    add_authorities(found, chain.unwrap_or_default().iter().skip(1));
}

fn add_authorities<'c>(found: &mut Vec<FoundCertificate>, authorities: impl Iterator<Item = &'c CertificateFacts>) {
    for authority in authorities.map(|it| (None, CertificateUse::Authority, Ok(it.clone()))) {
        if !found.contains(&authority) {
            found.push(authority);
        }
    }
}

fn list_of_members(facts: &ClusterFacts) -> Vec<FoundCertificate> {
    let mut found = Vec::new();
    for (member, known) in facts.each_member() {
        let client = known.client_port.as_ref().map(|port| port.as_ref().map_err(String::clone));
        let peer = match &known.peer_port {
            Some(PeerPort::Tls(presented)) => Some(Ok(presented)),
            Some(PeerPort::Failed(failure)) if member.member.peer_urls.iter().any(|url| url.starts_with("https")) => {
                Some(Err(failure.message.clone()))
            }
            _ => None,
        };
        for (usage, read) in [(CertificateUse::Server, client), (CertificateUse::Peer, peer)] {
            if let Some(read) = read {
                add_chain(&mut found, Some(member.member.display_name()), usage, read.map(|it| &it.chain[..]));
            }
        }
    }
    found
}

fn add_own(
    mut found: Vec<FoundCertificate>,
    own: &[CertificateFacts],
    authorities: &[CertificateFacts],
) -> Vec<FoundCertificate> {
    if !own.is_empty() {
        add_chain(&mut found, None, CertificateUse::Client, Ok(own));
    }
    add_authorities(&mut found, authorities.iter());
    found
}

/// Reads the certificates of the members and of this client.
///
/// # Errors
/// No member presents a certificate or responds.
pub async fn gather_certificates(ctx: &CallContext<'_>) -> Result<Vec<FoundCertificate>> {
    if let Some(replay) = ctx.replay() {
        let facts = replay.lock().facts.clone();
        return Ok(add_own(list_of_members(&facts), &facts.own_certificates, &facts.authorities));
    }
    let cluster = ctx.require_cluster()?;
    let found = match observe_members(ctx, ObserveDepth::Status).await {
        Ok(view) => read_members(ctx, &view).await?,
        Err(error) => read_without_response(ctx, error).await?,
    };
    let tls = &cluster.profile().tls;
    Ok(add_own(found, &tls.read_own_certificates(), &tls.read_authorities()))
}

async fn read_members(ctx: &CallContext<'_>, view: &ClusterView) -> Result<Vec<FoundCertificate>> {
    let cluster = ctx.require_cluster()?;
    let ports = join_all(view.members.iter().map(|member| read_port(cluster, client_port(cluster, member))));
    let (facts, ports) = join(gather_ports(ctx, view), ports).await;
    let mut facts = facts?;
    facts.members.iter_mut().zip(ports).for_each(|(known, port)| known.client_port = port);
    Ok(list_of_members(&facts))
}

/// An expired certificate may keep the members from being listed. Until a started member has a quorum, only its peer port presents one.
async fn read_without_response(ctx: &CallContext<'_>, error: Error) -> Result<Vec<FoundCertificate>> {
    let why = error.to_single_line();
    if is_no_response(&error)
        && let Some(view) = view_of_hosts(ctx).await?.or_else(|| view_of_earlier_run(ctx, &error))
    {
        let found = read_members(ctx, &view).await?;
        if found.iter().any(|(.., read)| read.is_ok()) {
            ctx.warn(
                "no member responds; etcd presents its server certificate only once it has had a quorum".to_owned(),
            );
            return Ok(found);
        }
    }
    let endpoints = read_endpoints(ctx.require_cluster()?).await;
    if endpoints.is_empty() && error.code() == codes::HANDSHAKE_TIMEOUT {
        return Err(error.with_help(
            "a member that waits for a quorum presents a certificate only at its peer port; pass the peer URLs with `--endpoints`",
        ));
    }
    if endpoints.is_empty() {
        return Err(error);
    }
    ctx.warn(format!("only the endpoints were read, because the members cannot be listed: {why}"));
    let mut found = Vec::new();
    for (endpoint, presented) in &endpoints {
        add_chain(&mut found, Some(endpoint.to_string()), CertificateUse::Server, Ok(&presented.chain));
    }
    Ok(found)
}
