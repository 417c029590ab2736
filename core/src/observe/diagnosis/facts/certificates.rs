//! The certificates of a cluster, without its other facts.

use futures_util::future::{join, join_all};

use super::{ClusterFacts, Fact, PeerPort, client_port, gather_ports, read_endpoints, read_port};
use crate::context::CallContext;
use crate::error::Result;
use crate::observe::{ObserveDepth, observe_members};
use crate::rpc::{CertificateFacts, PresentedCertificates, read_certificate_file};

crate::choice! {
    /// What a certificate is used for.
    pub enum CertificateUse {
        /// A member presents it at its client port.
        Server = "server",
        /// A member presents it at its peer port.
        Peer = "peer",
        /// This client presents it.
        Client = "client",
        /// This client trusts it.
        Authority = "ca",
    }
}

/// The name of a member, the use of a certificate, and the certificate or the reason why it is unknown.
type FoundCertificate = (Option<String>, CertificateUse, Fact<CertificateFacts>);

fn find_leaf(presented: &PresentedCertificates) -> Fact<CertificateFacts> {
    presented.chain.first().cloned().ok_or_else(|| "the server presents no certificate".to_owned())
}

fn list_of_members(facts: &ClusterFacts) -> Vec<FoundCertificate> {
    let mut found = Vec::new();
    for (member, known) in facts.each_member() {
        let client = known.client_port.as_ref().map(|port| port.as_ref().map_err(String::clone).and_then(find_leaf));
        let peer = match &known.peer_port {
            Some(PeerPort::Tls(presented)) => Some(find_leaf(presented)),
            Some(PeerPort::Failed(failure)) if member.member.peer_urls.iter().any(|url| url.starts_with("https")) => {
                Some(Err(failure.message.clone()))
            }
            _ => None,
        };
        let ports = [(CertificateUse::Server, client), (CertificateUse::Peer, peer)];
        found.extend(
            ports.into_iter().filter_map(|(usage, read)| Some((Some(member.member.display_name()), usage, read?))),
        );
    }
    found
}

fn list_own(
    own: Option<CertificateFacts>,
    authorities: Vec<CertificateFacts>,
) -> impl Iterator<Item = FoundCertificate> {
    let own = own.map(|it| (CertificateUse::Client, it));
    own.into_iter()
        .chain(authorities.into_iter().map(|it| (CertificateUse::Authority, it)))
        .map(|(usage, it)| (None, usage, Ok(it)))
}

/// Reads the certificates of the members and of this client. An expired one may keep the members from being listed; the endpoints are
/// read then.
///
/// # Errors
/// No endpoint presents a certificate or responds.
pub(crate) async fn gather_certificates(ctx: &CallContext<'_>) -> Result<Vec<FoundCertificate>> {
    if let Some(replay) = ctx.replay() {
        let facts = replay.lock().facts.clone();
        return Ok(list_of_members(&facts)
            .into_iter()
            .chain(list_own(facts.own_certificates.into_iter().next(), facts.authorities))
            .collect());
    }
    let cluster = ctx.require_cluster()?;
    let found = match observe_members(ctx, ObserveDepth::Status).await {
        Ok(view) => {
            let ports = join_all(view.members.iter().map(|member| read_port(cluster, client_port(cluster, member))));
            let (facts, ports) = join(gather_ports(ctx, &view), ports).await;
            let mut facts = facts?;
            facts.members.iter_mut().zip(ports).for_each(|(known, port)| known.client_port = port);
            list_of_members(&facts)
        }
        Err(error) => {
            let endpoints = read_endpoints(cluster).await;
            if endpoints.is_empty() {
                return Err(error);
            }
            ctx.warn(format!(
                "only the endpoints were read, because the members cannot be listed: {}",
                error.to_single_line()
            ));
            endpoints
                .iter()
                .map(|(endpoint, presented)| (Some(endpoint.to_string()), CertificateUse::Server, find_leaf(presented)))
                .collect()
        }
    };
    let tls = &cluster.profile().tls;
    let [own, authorities] = [("cert", &tls.cert), ("cacert", &tls.cacert)].map(|(setting, path)| {
        path.as_deref().and_then(|path| read_certificate_file(setting, path).ok()).unwrap_or_default()
    });
    Ok(found.into_iter().chain(list_own(own.into_iter().next(), authorities)).collect())
}
