//! The TLS configuration of a connection, from the settings and files of a profile.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rustls::client::{ResolvesClientCert, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, Error, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName};

use super::certificates::{TlsFileError, read_ca_file, read_client_certificate, unix_now};
use super::tls_failure::{TlsFailure, TrustSource};
use super::tls_verifier::CertificatePolicy;
use crate::endpoint::Endpoint;
use crate::error::{ErrorInfo, Result};
use crate::profile::TlsSettings;

/// TLS setup of a profile. Its files are read again for each connection, because certificates are renewed in place.
pub(super) struct TlsSetup {
    provider: Arc<CryptoProvider>,
    settings: TlsSettings,
    /// The last valid content of the CA file, unless other certificates are trusted.
    trust: Mutex<ServerTrust>,
    /// The last valid pair of certificate and key.
    identity: Mutex<Option<Arc<CertifiedKey>>>,
    server_name: Option<ServerName<'static>>,
    /// Read for the first TLS connection. That is slow, and most clusters have their own CA.
    system_roots: OnceLock<Arc<RootCertStore>>,
}

#[derive(Clone)]
enum ServerTrust {
    File { roots: Arc<RootCertStore>, certificates: Vec<CertificateDer<'static>>, path: String },
    Pin(Vec<String>),
    System,
}

impl ServerTrust {
    fn read_file(tls: &TlsSettings, path: &Path) -> Result<Self, TlsFileError> {
        let (roots, certificates) = read_ca_file(tls, path, unix_now())?;
        Ok(ServerTrust::File { roots: Arc::new(roots), certificates, path: path.display().to_string() })
    }
}

impl TlsSetup {
    /// Reads and checks the TLS files and settings.
    pub(super) fn new(tls: &TlsSettings) -> Result<Self> {
        Self::read(tls, false)
    }

    /// With `awaits_renewal`, a file that has expired counts as empty until it is renewed.
    pub(super) fn read(tls: &TlsSettings, awaits_renewal: bool) -> Result<Self> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let pin = tls.pin.as_deref().map(|text| parse_pins(text).ok_or(TlsSettingError::Pin)).transpose()?;

        // The file is checked even if the pin makes it unnecessary, so that a wrong path is reported.
        let read_trust = |path: &Path| match ServerTrust::read_file(tls, path) {
            Err(error) if awaits_renewal && error.is_about_dates() => Ok(ServerTrust::File {
                roots: Arc::new(RootCertStore::empty()),
                certificates: Vec::new(),
                path: path.display().to_string(),
            }),
            read => read,
        };
        let file = tls.cacert.as_deref().map(read_trust).transpose()?;
        let trust = pin.map(ServerTrust::Pin).or(file).unwrap_or(ServerTrust::System);

        let identity = match read_client_certificate(tls, &provider, unix_now()) {
            Err(error) if awaits_renewal && error.is_about_dates() => None,
            read => read?,
        };
        let parse_name =
            |name: &String| parse_server_name(name).ok_or_else(|| TlsSettingError::ServerName { name: name.clone() });
        let server_name = tls.server_name.as_ref().map(parse_name).transpose()?;

        Ok(TlsSetup {
            provider,
            settings: tls.clone(),
            trust: Mutex::new(trust),
            identity: Mutex::new(identity),
            server_name,
            system_roots: OnceLock::new(),
        })
    }

    /// Takes the CAs and the client certificate of a setup that has read its Secrets later.
    pub(super) fn adopt_certificates(&self, renewed: TlsSetup) {
        *self.trust.lock() = renewed.trust.into_inner();
        *self.identity.lock() = renewed.identity.into_inner();
    }

    /// Returns the CAs in the file now. While the file is missing or invalid, the previous ones stay in use.
    fn reload_trust(&self) -> ServerTrust {
        let mut trust = self.trust.lock();
        if let ServerTrust::File { .. } = &*trust
            && let Some(path) = find_regular_file(self.settings.cacert.as_deref())
        {
            match ServerTrust::read_file(&self.settings, path) {
                Ok(renewed) => *trust = renewed,
                Err(error) => tracing::debug!(%error, "the previous CA certificates stay in use"),
            }
        }
        trust.clone()
    }

    /// Returns the client certificate in the files now. A renewal writes two files, and until they match, the previous
    /// pair stays in use.
    fn reload_identity(&self) -> Option<Arc<CertifiedKey>> {
        let mut identity = self.identity.lock();
        let cert = find_regular_file(self.settings.cert.as_deref());
        let key = find_regular_file(self.settings.key.as_deref());
        if cert.is_some() && key.is_some() {
            match read_client_certificate(&self.settings, &self.provider, unix_now()) {
                Ok(renewed) => *identity = renewed,
                Err(error) => tracing::debug!(%error, "the previous client certificate stays in use"),
            }
        }
        identity.clone()
    }

    /// Returns the name expected in a server's certificate.
    pub(super) fn server_name(&self, endpoint: &Endpoint) -> Option<ServerName<'static>> {
        self.server_name.clone().or_else(|| parse_server_name(endpoint.host()))
    }

    /// Returns true if a client certificate is configured.
    pub(super) fn has_identity(&self) -> bool {
        self.settings.cert.is_some()
    }

    /// Returns the configuration of one connection. `asked` is set when the server requests a client certificate.
    pub(super) fn connection_config(&self, asked: &Arc<AtomicBool>) -> Result<ClientConfig, rustls::Error> {
        let mut config = self.build_config()?;
        let identity = self.reload_identity();
        config.client_auth_cert_resolver = Arc::new(ClientCertificateResolver { identity, asked: Arc::clone(asked) });
        Ok(config)
    }

    fn build_config(&self) -> Result<ClientConfig, rustls::Error> {
        let policy = match self.reload_trust() {
            ServerTrust::Pin(pins) => CertificatePolicy::Pin(pins),
            ServerTrust::File { roots, certificates, path } => {
                self.ca_policy(roots, certificates, TrustSource::File(path))
            }
            ServerTrust::System => {
                let roots = self.system_roots.get_or_init(|| {
                    let mut roots = RootCertStore::empty();
                    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
                    Arc::new(roots)
                });
                self.ca_policy(Arc::clone(roots), Vec::new(), TrustSource::System)
            }
        };
        policy.into_config()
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

/// Returns the path if it can be read repeatedly. A pipe cannot, and opening it again may block.
fn find_regular_file(path: Option<&Path>) -> Option<&Path> {
    path.filter(|path| path.is_file())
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
pub(super) enum TlsSettingError {
    #[error("tls_pin is not a SHA-256 in hex")]
    #[info(code = "invalid_config", argument = "tls_pin")]
    #[help("use the fingerprint from `openssl x509 -in FILE -noout -fingerprint -sha256`")]
    Pin,
    #[error("server_name {name:?} is neither a host name nor an IP address")]
    #[info(code = "invalid_config", argument = "server_name")]
    #[help("use one of the names in the server's certificate")]
    ServerName { name: String },
    #[error("endpoint {endpoint} does not use TLS, so {settings} would have no effect")]
    #[info(code = "plain_endpoint", argument = "endpoints", endpoint)]
    #[help("use {}, or remove these settings", endpoint.with_tls(true))]
    PlainEndpoint { endpoint: Endpoint, settings: String },
    #[error("endpoint {endpoint} does not use TLS, so {secret} is not sent to it")]
    #[info(code = "plaintext_credentials", argument = "endpoints", endpoint)]
    #[help(
        "use {}. If the cluster has no TLS, pass `--allow-plaintext-credentials`, or forward local ports to the members with \
         `ssh -L` and use those as endpoints",
        endpoint.with_tls(true)
    )]
    PlaintextCredentials { endpoint: Endpoint, secret: String },
}

/// Checks that an endpoint may be used with the profile's settings. Without TLS, certificate files are ignored, as in
/// etcdctl. A pin or a server name is an error, because only TLS can verify the server.
pub(super) fn check_endpoint(endpoint: &Endpoint, profile: &crate::profile::Profile) -> Result<(), TlsSettingError> {
    if endpoint.uses_tls() {
        return Ok(());
    }

    let tls = &profile.tls;
    let mut tls_only = Vec::new();
    if tls.server_name.is_some() {
        tls_only.push("server_name");
    }
    if tls.pin.is_some() {
        tls_only.push("tls_pin");
    }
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
    check_secret(endpoint, profile, secret)
}

/// Checks that a secret may be sent to an endpoint. `secret` describes it.
pub(super) fn check_secret(
    endpoint: &Endpoint,
    profile: &crate::profile::Profile,
    secret: String,
) -> Result<(), TlsSettingError> {
    if profile.is_private(endpoint) || profile.allow_plaintext_credentials {
        return Ok(());
    }
    Err(TlsSettingError::PlaintextCredentials { endpoint: endpoint.clone(), secret })
}

/// TLS to a web server, with the CAs of a file or of the system.
pub(crate) struct HttpsSetup(TlsSetup);

impl HttpsSetup {
    pub(crate) fn new(cacert: Option<std::path::PathBuf>) -> Result<Self> {
        TlsSetup::new(&TlsSettings { cacert, ..TlsSettings::default() }).map(HttpsSetup)
    }

    pub(crate) async fn connect(
        &self,
        name: ServerName<'static>,
        stream: tokio::net::TcpStream,
    ) -> std::io::Result<tokio_rustls::client::TlsStream<tokio::net::TcpStream>> {
        let mut config = self.0.connection_config(&Arc::default()).map_err(std::io::Error::other)?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, stream).await.map_err(|error| {
            match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
                Some(inner) => {
                    std::io::Error::new(error.kind(), TlsFailure::from_rustls(inner, false, false).to_string())
                }
                None => error,
            }
        })
    }
}

fn parse_pins(text: &str) -> Option<Vec<String>> {
    text.split(',').map(|pin| parse_pin(pin.trim())).collect()
}

/// Parses a SHA-256 in hex, with or without colons, as openssl prints it.
fn parse_pin(text: &str) -> Option<String> {
    let digits = text.replace(':', "").to_ascii_lowercase();
    let is_sha256 = digits.len() == 64 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    if is_sha256 { Some(digits) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pin_accepts_openssl_and_sha256sum_formats() {
        let plain = "00ff".repeat(16);
        let colons = "00:FF:".repeat(16);
        assert_eq!(parse_pin(&plain), parse_pin(colons.trim_end_matches(':')));
        assert_eq!(parse_pin(&plain), Some(plain));
        for bad in ["", "00ff", &"zz".repeat(32), &"+1".repeat(32), &"0".repeat(65)] {
            assert_eq!(parse_pin(bad), None, "{bad}");
        }
    }
}
