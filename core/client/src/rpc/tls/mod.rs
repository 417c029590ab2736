//! TLS configuration: trusted certificates and the client certificate.

mod certificate;
mod files;
mod recorder;
mod refusal;
mod verify;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use rustls::client::{ResolvesClientCert, Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName};

pub use certificate::CertificateFacts;
pub use files::{TlsFileError, read_certificate_file};
pub(super) use recorder::CertificateRecorder;
pub use refusal::{TlsRefusal, TrustSource};
use verify::{CertificatePolicy, ServerCertificateVerifier};

use crate::endpoint::Endpoint;
use crate::error::{ErrorInfo, Result};
use crate::profile::TlsSettings;

/// TLS setup of a profile.
pub(super) struct TlsSetup {
    provider: Arc<CryptoProvider>,
    trust: ServerTrust,
    identity: Option<Arc<CertifiedKey>>,
    server_name: Option<ServerName<'static>>,
    /// Created with the first TLS connection. Reading the system's certificates is slow, and most clusters have their own CA.
    config: OnceLock<ClientConfig>,
}

enum ServerTrust {
    File { roots: Arc<RootCertStore>, certificates: Vec<CertificateDer<'static>>, path: String },
    Pin([u8; 32]),
    System,
}

impl TlsSetup {
    /// Reads and checks the TLS files and settings.
    pub(super) fn new(tls: &TlsSettings) -> Result<Self> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let now = files::unix_now();
        let pin = match &tls.pin {
            Some(text) => Some(verify::parse_pin(text).ok_or(TlsSettingError::Pin)?),
            None => None,
        };
        // The file is checked even if the pin makes it unnecessary, so that a wrong path is reported.
        let file = match &tls.cacert {
            Some(path) => {
                let (roots, certificates) = files::read_ca_file(path, now)?;
                Some(ServerTrust::File { roots: Arc::new(roots), certificates, path: path.display().to_string() })
            }
            None => None,
        };
        let trust = pin.map(ServerTrust::Pin).or(file).unwrap_or(ServerTrust::System);
        let identity = files::read_client_certificate(tls.cert.as_deref(), tls.key.as_deref(), &provider, now)?;
        let server_name = match &tls.server_name {
            Some(name) => {
                Some(parse_server_name(name).ok_or_else(|| TlsSettingError::ServerName { name: name.clone() })?)
            }
            None => None,
        };
        Ok(TlsSetup { provider, trust, identity, server_name, config: OnceLock::new() })
    }

    /// Returns the name expected in a server's certificate.
    pub(super) fn server_name(&self, endpoint: &Endpoint) -> Option<ServerName<'static>> {
        self.server_name.clone().or_else(|| parse_server_name(endpoint.host()))
    }

    /// Returns true if a client certificate is configured.
    pub(super) fn has_identity(&self) -> bool {
        self.identity.is_some()
    }

    /// Returns the configuration of one connection. `asked` is set when the server requests a client certificate.
    pub(super) fn connection_config(&self, asked: &Arc<AtomicBool>) -> Result<ClientConfig, rustls::Error> {
        let mut config = match self.config.get() {
            Some(config) => config.clone(),
            None => {
                let new_config = self.build_config()?;
                self.config.get_or_init(|| new_config).clone()
            }
        };
        let identity = self.identity.clone();
        config.client_auth_cert_resolver = Arc::new(ClientCertificateResolver { identity, asked: Arc::clone(asked) });
        Ok(config)
    }

    fn build_config(&self) -> Result<ClientConfig, rustls::Error> {
        let policy = match &self.trust {
            ServerTrust::Pin(pin) => CertificatePolicy::Pin(*pin),
            ServerTrust::File { roots, certificates, path } => {
                self.ca_policy(Arc::clone(roots), certificates.clone(), TrustSource::File(path.clone()))
            }
            ServerTrust::System => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
                self.ca_policy(Arc::new(roots), Vec::new(), TrustSource::System)
            }
        };
        let verifier = ServerCertificateVerifier { policy, provider: Arc::clone(&self.provider) };
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        // A resumed session would skip the certificate request that `asked` records. Connections are reused anyway.
        config.resumption = Resumption::disabled();
        Ok(config)
    }

    fn ca_policy(
        &self,
        roots: Arc<RootCertStore>,
        certificates: Vec<CertificateDer<'static>>,
        trusted: TrustSource,
    ) -> CertificatePolicy {
        // The builder refuses an empty root store. Then no certificate is trusted.
        match WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&self.provider)).build() {
            Ok(webpki) => CertificatePolicy::Authorities { webpki, certificates, trusted },
            Err(_) => CertificatePolicy::RejectAll,
        }
    }
}

pub(super) fn parse_server_name(name: &str) -> Option<ServerName<'static>> {
    ServerName::try_from(name.to_owned()).ok()
}

/// Returns the client certificate on request, and records the request.
#[derive(Debug)]
pub(super) struct ClientCertificateResolver {
    pub(super) identity: Option<Arc<CertifiedKey>>,
    pub(super) asked: Arc<AtomicBool>,
}

impl ResolvesClientCert for ClientCertificateResolver {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.asked.store(true, Ordering::Relaxed);
        self.identity.clone()
    }

    fn has_certs(&self) -> bool {
        // With `false`, rustls would not call `resolve`.
        true
    }
}

/// Error in a TLS setting other than a file, or in its combination with an endpoint.
#[derive(Debug, thiserror::Error, ErrorInfo)]
pub enum TlsSettingError {
    #[error("tls_pin is not a SHA-256 in hex")]
    #[info(code = "invalid_config", argument = "tls_pin")]
    #[help("use the fingerprint from `openssl x509 -in FILE -noout -fingerprint -sha256`")]
    Pin,
    #[error("server_name {name:?} is neither a host name nor an IP address")]
    #[info(code = "invalid_config", argument = "server_name")]
    #[help("use a name in the server's certificate")]
    ServerName { name: String },
    #[error("endpoint {endpoint} does not use TLS, so {settings} would have no effect")]
    #[info(code = "plain_endpoint", argument = "endpoints", endpoint)]
    #[help("use {}, or remove these settings", endpoint.with_tls(true))]
    PlainEndpoint { endpoint: Endpoint, settings: String },
    #[error("endpoint {endpoint} does not use TLS, so {secret} is not sent to it")]
    #[info(code = "plaintext_credentials", argument = "endpoints", endpoint)]
    #[help(
        "use {}. If the cluster has no TLS, pass `--allow-plaintext-credentials`, or use local ports as endpoints that `ssh -L` \
         forwards to the members",
        endpoint.with_tls(true)
    )]
    PlaintextCredentials { endpoint: Endpoint, secret: String },
}

/// Checks that an endpoint may be used with the profile's settings. Without TLS, certificate files are ignored, as in etcdctl. A pin or
/// a server name is an error, because only TLS can verify the server.
pub(super) fn check_endpoint(endpoint: &Endpoint, profile: &crate::profile::Profile) -> Result<(), TlsSettingError> {
    if endpoint.uses_tls() {
        return Ok(());
    }
    let tls = &profile.tls;
    let tls_only = [("server_name", tls.server_name.is_some()), ("tls_pin", tls.pin.is_some())];
    let tls_only: Vec<_> = tls_only.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect();
    if !tls_only.is_empty() {
        return Err(TlsSettingError::PlainEndpoint { endpoint: endpoint.clone(), settings: tls_only.join(", ") });
    }
    if tls.cacert.is_some() || tls.cert.is_some() || tls.key.is_some() {
        tracing::debug!(%endpoint, "the endpoint does not use TLS: cacert, cert and key are ignored");
    }
    let secret = match (&profile.user, &profile.token) {
        (None, None) => return Ok(()),
        (Some(user), _) => format!("the password of {:?}", user.name),
        (None, Some(_)) => "the token".to_owned(),
    };
    if endpoint.is_loopback() || profile.allow_plaintext_credentials {
        return Ok(());
    }
    Err(TlsSettingError::PlaintextCredentials { endpoint: endpoint.clone(), secret })
}
