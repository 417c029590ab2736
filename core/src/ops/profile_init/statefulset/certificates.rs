//! Chooses among the certificates in the Secrets of a StatefulSet by their content. Charts agree on no names.

use etcdsh_client::kubectl::{Kubectl, SecretKey};
use etcdsh_client::rpc::CertificateFacts;
use etcdsh_client::signing::find_trust_anchor;
use etcdsh_host::statefulset::EtcdPod;
use itertools::Itertools;
use serde_json::Value as Json;

use crate::ops::prelude::*;

/// The usual endings of a certificate's name, and of its key's.
const PAIR_ENDINGS: [(&str, &str); 3] = [(".crt", ".key"), (".pem", "-key.pem"), ("cert.pem", "key.pem")];

pub(super) struct SetCertificates {
    secrets: Vec<Json>,
    /// The Secret in `--tls-secret`.
    given: Option<String>,
}

impl SetCertificates {
    pub(super) async fn read(kubectl: &Kubectl, pods: &[EtcdPod], given: Option<String>) -> Result<Self> {
        let mut used: Vec<_> = given.iter().map(|name| name_entry(name, "tls.crt")).collect();
        for pod in pods {
            used.extend(pod.find_secret("cert-file"));
            used.extend(pod.find_secret("trusted-ca-file"));
        }
        let names: Vec<_> = used.iter().unique_by(|entry| entry.name.clone()).collect();
        let mut secrets = kubectl.read_secrets(&names).await?;

        // The other Secrets are rarely needed, so the user need not be permitted to read them.
        let mut others: Vec<_> = pods.iter().flat_map(EtcdPod::list_secret_volumes).unique().collect();
        others.retain(|name| used.iter().all(|entry| entry.name != *name));
        if !used.is_empty() && !others.is_empty() {
            secrets.extend(kubectl.get(&[&["secrets"], others.as_slice()].concat()).await.unwrap_or_default());
        }
        Ok(SetCertificates { secrets, given })
    }

    /// Returns the certificates in the file of a setting; none if that is in no Secret.
    pub(super) fn parse_setting(&self, pod: &EtcdPod, flag: &str) -> Vec<CertificateFacts> {
        pod.find_secret(flag).map(|entry| self.parse_entry(&entry)).unwrap_or_default()
    }

    fn parse_entry(&self, entry: &SecretKey) -> Vec<CertificateFacts> {
        let Ok(text) = entry.find_value(&self.secrets) else { return Vec::new() };
        CertificateFacts::parse_pem(text.expose_secret())
    }

    fn list_entries(&self) -> Vec<SecretKey> {
        let mut entries = Vec::new();
        for secret in &self.secrets {
            let Some(name) = secret.pointer("/metadata/name").and_then(Json::as_str) else { continue };
            let Some(data) = secret.get("data").and_then(Json::as_object) else { continue };
            entries.extend(data.keys().map(|key| name_entry(name, key)));
        }
        entries
    }

    /// Chooses the CA that has signed the servers' certificates. The one that etcd trusts is that of its clients, and
    /// need not be the same.
    pub(super) fn choose_authority(&self, pods: &[EtcdPod]) -> Option<SecretKey> {
        let first = pods.first()?;
        let server = first.find_secret("cert-file");
        let beside = server.iter().map(|entry| &entry.name).chain(&self.given).map(|name| name_entry(name, "ca.crt"));
        let mut usual: Vec<_> = beside.chain(first.find_secret("trusted-ca-file")).collect();
        usual.retain(|entry| entry.find_value(&self.secrets).is_ok());

        // A CA has no host names. Without any CA, the server's certificate vouches for itself.
        let mut others = self.list_entries();
        others.sort_by_cached_key(|entry| self.parse_entry(entry).iter().any(|found| !found.names.is_empty()));

        let chains: Vec<_> = pods.iter().map(|pod| self.parse_setting(pod, "cert-file")).collect();
        let signer = usual.iter().chain(&others).find(|entry| {
            let trusted = self.parse_entry(entry);
            chains.iter().all(|chain| find_trust_anchor(chain, &trusted).is_some())
        });
        signer.or(usual.first()).cloned().or(server)
    }

    /// Chooses a certificate that etcd accepts from a client, and its key.
    pub(super) fn choose_identity(&self, pod: &EtcdPod) -> Option<(SecretKey, SecretKey)> {
        if let Some(name) = &self.given {
            return Some((name_entry(name, "tls.crt"), name_entry(name, "tls.key")));
        }
        // Otherwise etcd asks for none.
        pod.find_setting("trusted-ca-file")?;

        let server = pod.find_secret("cert-file").zip(pod.find_secret("key-file"));
        let peer = pod.find_secret("peer-cert-file").zip(pod.find_secret("peer-key-file"));
        let trusted = self.parse_setting(pod, "trusted-ca-file");

        let mut accepted = None;
        for (cert, key) in server.clone().into_iter().chain(peer).chain(self.list_pairs()) {
            let chain = self.parse_entry(&cert);
            let Some(leaf) = chain.first() else { continue };
            // A CA may have its key in the Secret too.
            if !leaf.is_for_clients() || trusted.contains(leaf) || find_trust_anchor(&chain, &trusted).is_none() {
                continue;
            }

            if leaf.common_name().as_deref() == Some("root") && leaf.is_valid_at(UtcTimestamp::now()) {
                return Some((cert, key));
            }
            accepted.get_or_insert((cert, key));
        }
        accepted.or(server)
    }

    /// Lists the certificates that have a key beside them.
    fn list_pairs(&self) -> Vec<(SecretKey, SecretKey)> {
        let entries = self.list_entries();
        let mut pairs = Vec::new();
        for cert in &entries {
            for (cert_ending, key_ending) in PAIR_ENDINGS {
                let Some(stem) = cert.key.strip_suffix(cert_ending) else { continue };
                let key = name_entry(&cert.name, &format!("{stem}{key_ending}"));
                if entries.contains(&key) {
                    pairs.push((cert.clone(), key));
                }
            }
        }
        pairs
    }
}

fn name_entry(secret: &str, key: &str) -> SecretKey {
    SecretKey { name: secret.to_owned(), key: key.to_owned() }
}
