//! Chooses the names under which the pods are reached, so that their certificates cover them.

use etcdsh_base::endpoint::Endpoint;
use etcdsh_client::rpc::CertificateFacts;
use etcdsh_host::statefulset::{EtcdPod, SetObjects};

use crate::ops::prelude::*;

pub(super) struct PodEndpoint {
    pub(super) endpoint: Endpoint,
    /// None without TLS, or if it is in no Secret.
    certificate: Option<CertificateFacts>,
}

impl PodEndpoint {
    pub(super) fn choose(objects: &SetObjects, pod: &EtcdPod, chain: &[CertificateFacts]) -> Result<Self> {
        let mut endpoint = find_usual_endpoint(objects, pod)?;
        let certificate = if endpoint.uses_tls() { chain.first().cloned() } else { None };

        if let Some(certificate) = &certificate
            && !certificate.is_valid_for(endpoint.host())
        {
            // Inside Kubernetes, the name resolves without its last labels, and with the cluster's domain.
            let host = objects.name_host(pod.name());
            let is_of_pod = |name: &String| {
                name.contains('.') && name.split('.').zip(host.split('.')).all(|(label, own)| label == own)
            };
            if let Some(name) =
                list_names(certificate, pod.name()).into_iter().filter(is_of_pod).max_by_key(String::len)
            {
                endpoint = Endpoint::parse(&format!("{name}:{}", endpoint.port()), true)?;
            }
        }
        Ok(PodEndpoint { endpoint, certificate })
    }

    fn accepts_name(&self, name: &str) -> bool {
        self.certificate.as_ref().is_none_or(|certificate| certificate.is_valid_for(name))
    }
}

/// Returns a name that all certificates cover, such as that of a Service, if some do not cover their pods.
pub(super) fn choose_server_name(objects: &SetObjects, pods: &[PodEndpoint]) -> Option<String> {
    let uncovered = pods.iter().find(|pod| !pod.accepts_name(pod.endpoint.host()))?;
    let mut names = list_names(uncovered.certificate.as_ref()?, objects.name());
    names.retain(|name| pods.iter().all(|pod| pod.accepts_name(name)));

    // Other servers of the same CA are more likely to have a short one, such as localhost.
    names.into_iter().max_by_key(String::len)
}

/// Lists the names that a certificate covers, with this label in place of a wildcard.
fn list_names(certificate: &CertificateFacts, label: &str) -> Vec<String> {
    let names = certificate.names.iter().map(|name| name.replacen('*', label, 1));
    names.filter(|name| certificate.is_valid_for(name)).collect()
}

/// Returns the advertised URL that names the pod, or else one with its name in Kubernetes.
fn find_usual_endpoint(objects: &SetObjects, pod: &EtcdPod) -> Result<Endpoint, BadArgument> {
    let list_urls =
        |flag| pod.find_setting(flag).unwrap_or_default().split(',').filter_map(|url| Endpoint::parse(url, false).ok());
    if let Some(own) = list_urls("advertise-client-urls").find(|url| url.host().split('.').next() == Some(pod.name())) {
        return Ok(own);
    }

    let (port, uses_tls) = match list_urls("listen-client-urls").next() {
        Some(url) => (url.port(), url.uses_tls()),
        None => (2379, pod.find_setting("cert-file").is_some()),
    };
    Endpoint::parse(&format!("{}:{port}", objects.name_host(pod.name())), uses_tls)
}
