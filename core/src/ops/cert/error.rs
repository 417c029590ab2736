//! The reasons for which certificates cannot be renewed. None can be overridden.

use etcdsh_base::units::format_minutes;
use etcdsh_client::rpc::CertificateFacts;
use etcdsh_host::tls_files::TlsOwner;

use crate::ops::prelude::*;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "cert_not_renewable", sent = SendState::Never)]
pub(super) enum RenewalError {
    #[error("the certificates are on the members' hosts, but the profile has no `hosts`")]
    #[info(code = "no_host")]
    #[help("write `hosts` with `profile init`; on k3s, RKE2, Talos and OpenShift, use the platform's own procedure")]
    NoHosts,
    #[error("the certificates belong to {}", owner.name())]
    #[info(code = "cert_managed")]
    #[help(owner.suggest_renewal().to_owned())]
    Managed { owner: TlsOwner },
    #[error("the certificates belong to kubeadm, and the API servers of Kubernetes trust only its CA for etcd")]
    #[info(code = "cert_managed")]
    #[help("renew them with `cert renew`, or rotate the CA as the manual of Kubernetes describes")]
    KubeadmCa,
    #[error("cannot read the TLS files of {place}: {why}")]
    #[info(code = "host_failed")]
    #[help(
        "make the files readable, if necessary with `sudo = true` under `hosts`, or select the others with `--members`"
    )]
    Unread { place: String, why: String },
    #[error("no certificate file was found in the settings of {member}")]
    #[help(
        "if the member uses TLS and is stopped, start etcd on its host, or set `env_file` or `config_file` in the profile. With \
         --auto-tls, delete the directory fixtures in its data directory, and restart it"
    )]
    NoFiles { member: String },
    #[error("{file} is mounted as a single file, so etcd or its client would not see a new one")]
    #[help(
        "mount the directory of the file instead. That needs a new container, so first check that the data are in a named volume"
    )]
    Mounted { file: String },
    #[error("the certificate in {file} is self-signed, or was not signed by a CA that a member or the profile trusts")]
    #[help("replace it with the tool that issued it, or select other members with `--members`")]
    UnknownIssuer { file: String },
    #[error("the certificate in {file} is revoked, and a renewal would make it valid again")]
    #[help("issue a certificate with a new key, or select other members with `--members`")]
    Revoked { file: String },
    #[error("the new certificate for {file} {problem}")]
    #[help("check the clocks, `--valid-for` and `--add-san`")]
    Unverified { file: String, problem: &'static str },
    #[error("the key of the CA {ca} was not found beside its certificate{details}")]
    #[info(code = "ca_key_unusable")]
    #[help(
        "pass a local file with the key as `--ca-key`; `openssl pkey` decrypts one. If a service such as Vault has the key, \
         renew the certificates there"
    )]
    KeyMissing { ca: String, details: String },
    #[error("{path} {problem}")]
    #[info(code = "ca_key_unusable", argument = "ca_key")]
    #[help("pass a local file with the CA's private key in PEM format; `openssl pkey` decrypts one")]
    KeyUnusable { path: String, problem: String },
    #[error("no certificate can be valid after {on}, which is the expiry of the CA {ca}")]
    #[help(if *is_intermediate, "have its issuer renew it, install the file on each host, and run `rolling-restart`")]
    #[help("extend the CA too, with `cert renew --ca`")]
    CaExpires { ca: String, on: String, is_intermediate: bool },
    #[error("the CA {ca} also signs for Kubernetes")]
    #[help("rotate it as the manual of Kubernetes describes; without `--ca`, only etcd's certificates are renewed")]
    SharedCa { ca: String },
    #[error("the CA {ca} was issued by another CA")]
    #[help("have its issuer renew it, install the file on each host, and run `rolling-restart`")]
    IntermediateCa { ca: String },
}

impl RenewalError {
    pub(super) fn for_expiry_of(ca: &CertificateFacts) -> Self {
        Self::CaExpires {
            ca: escape_word(&ca.subject),
            on: format_minutes(ca.not_after.0),
            is_intermediate: ca.issuer != ca.subject,
        }
    }
}
