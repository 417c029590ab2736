//! TLS of a connection: its configuration, the verification of the server, and the reasons why a handshake fails.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use aws_lc_rs::digest::{SHA256, digest};
use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, Error, OtherError, RootCertStore,
    SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

use super::certificates::{
    CertificateFacts, TlsFileError, format_unix_time, read_ca_file, read_client_certificate, unix_now,
};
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
    Pin(String),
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
        let pin = tls.pin.as_deref().map(|text| parse_pin(text).ok_or(TlsSettingError::Pin)).transpose()?;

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
            ServerTrust::Pin(pin) => CertificatePolicy::Pin(pin),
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

/// Policy for accepting a server's certificate.
#[derive(Debug)]
pub(super) enum CertificatePolicy {
    /// Accept certificates issued by a trusted CA. A server may also present one of the `certificates` of the cacert
    /// file itself.
    Authorities { webpki: Arc<WebPkiServerVerifier>, certificates: Vec<CertificateDer<'static>>, trusted: TrustSource },
    /// Accept only the certificate with this SHA-256, in lowercase hex.
    Pin(String),
    /// Accept none, as without root certificates.
    RejectAll,
    /// Accept none, and record the chain. The handshake ends there, so nothing is sent to the server.
    Record(Arc<OnceLock<Vec<CertificateFacts>>>),
}

impl CertificatePolicy {
    /// Returns a configuration for HTTP/2 that verifies servers by this policy.
    pub(super) fn into_config(self) -> Result<ClientConfig, Error> {
        let provider = Arc::new(default_provider());
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ServerCertificateVerifier { policy: self, provider }))
            .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        // A resumed session would skip the request for a client certificate, which is recorded. Connections are reused
        // anyway.
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}

/// Verifies certificates by a policy, and always the signature that proves possession of the key.
#[derive(Debug)]
struct ServerCertificateVerifier {
    pub(super) policy: CertificatePolicy,
    pub(super) provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for ServerCertificateVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let failure = match &self.policy {
            CertificatePolicy::Authorities { webpki, certificates, trusted } => {
                let mut checked = webpki.verify_server_cert(leaf, intermediates, name, ocsp, now);
                if checked.is_err() && certificates.contains(leaf) {
                    checked = verify_listed(leaf, name, now);
                }
                match checked {
                    Ok(verified) => return Ok(verified),
                    Err(error) => explain_rejection(error, leaf, intermediates, name, now, trusted),
                }
            }
            CertificatePolicy::Pin(pin) if fingerprint_of(leaf) == *pin => return Ok(ServerCertVerified::assertion()),
            CertificatePolicy::Pin(_) => TlsFailure::Pin { found: fingerprint_of(leaf) },
            CertificatePolicy::Record(chain) => {
                chain.get_or_init(|| {
                    std::iter::once(leaf).chain(intermediates).filter_map(CertificateFacts::from_der).collect()
                });
                return Err(Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure));
            }
            CertificatePolicy::RejectAll => {
                TlsFailure::UnknownCa { issuer: issuer_name(leaf, intermediates), trusted: TrustSource::System }
            }
        };
        Err(Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(failure)))))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Verifies a certificate that is itself in the cacert file. It needs no issuer, so it may be a CA certificate, as
/// `openssl req -x509` generates. Go accepts it too.
fn verify_listed(leaf: &CertificateDer<'_>, name: &ServerName<'_>, now: UnixTime) -> Result<ServerCertVerified, Error> {
    if find_expired(std::iter::once(leaf), now).is_some() {
        return Err(Error::InvalidCertificate(CertificateError::Expired));
    }
    verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
    Ok(ServerCertVerified::assertion())
}

fn explain_rejection(
    error: Error,
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    name: &ServerName<'_>,
    now: UnixTime,
    trusted: &TrustSource,
) -> TlsFailure {
    let Error::InvalidCertificate(error) = error else {
        return TlsFailure::Certificate { why: error.to_string(), found: fingerprint_of(leaf) };
    };

    let issuer = issuer_name(leaf, intermediates);
    let trusted = trusted.clone();
    match error {
        CertificateError::UnknownIssuer => TlsFailure::UnknownCa { issuer, trusted },
        // A recreated CA often keeps its name.
        CertificateError::BadSignature => TlsFailure::CaKeyMismatch { issuer, trusted },
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            TlsFailure::Name { wanted: name.to_str().into_owned(), names: certificate_names(leaf) }
        }
        other => find_expired(std::iter::once(leaf).chain(intermediates), now)
            .unwrap_or_else(|| TlsFailure::Certificate { why: describe_error(&other), found: fingerprint_of(leaf) }),
    }
}

/// Returns an error for the first certificate outside its validity period.
fn find_expired<'a>(mut chain: impl Iterator<Item = &'a CertificateDer<'a>>, now: UnixTime) -> Option<TlsFailure> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    chain.find_map(|certificate| {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let from = parsed.validity().not_before.timestamp();
        let on = parsed.validity().not_after.timestamp();
        if now > on {
            Some(TlsFailure::Expired { on: format_unix_time(on), now: format_unix_time(now) })
        } else if now < from {
            Some(TlsFailure::NotYetValid { from: format_unix_time(from), now: format_unix_time(now) })
        } else {
            None
        }
    })
}

fn describe_error(error: &CertificateError) -> String {
    match error {
        CertificateError::Other(other) if other.0.to_string().contains("CaUsedAsEndEntity") => {
            "the certificate is a CA certificate, such as those that --auto-tls generates".to_owned()
        }
        CertificateError::Other(other) => other.0.to_string(),
        other => other.to_string(),
    }
}

/// Returns the CA that would have to be trusted: the issuer of the last certificate in the chain.
fn issuer_name(leaf: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) -> String {
    let last = intermediates.last().unwrap_or(leaf);
    X509Certificate::from_der(last).map(|(_, parsed)| parsed.issuer().to_string()).unwrap_or_default()
}

/// Returns the names that a certificate is valid for.
pub(super) fn certificate_names(leaf: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, parsed)) = X509Certificate::from_der(leaf) else { return Vec::new() };
    let Ok(Some(found)) = parsed.subject_alternative_name() else { return Vec::new() };

    let to_text = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => match (<[u8; 4]>::try_from(*bytes), <[u8; 16]>::try_from(*bytes)) {
            (Ok(four), _) => Some(std::net::Ipv4Addr::from(four).to_string()),
            (_, Ok(sixteen)) => Some(std::net::Ipv6Addr::from(sixteen).to_string()),
            _ => None,
        },
        _ => None,
    };
    found.value.general_names.iter().filter_map(to_text).collect()
}

fn fingerprint_of(certificate: &CertificateDer<'_>) -> String {
    crate::file::to_hex(digest(&SHA256, certificate).as_ref())
}

/// Parses a SHA-256 in hex, with or without colons, as openssl prints it.
fn parse_pin(text: &str) -> Option<String> {
    let digits = text.replace(':', "").to_ascii_lowercase();
    let is_sha256 = digits.len() == 64 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    if is_sha256 { Some(digits) } else { None }
}

/// Cause of a failed TLS handshake, on either side.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, ErrorInfo)]
pub(super) enum TlsFailure {
    #[error("the server's certificate was issued by {issuer:?}, which {}", trusted.describe_absence())]
    #[info(code = "tls_unknown_authority")]
    #[help(if let TrustSource::System = trusted, "pass the cluster's CA certificate with `--cacert`")]
    #[help("pass the certificate of that CA with `--cacert`")]
    UnknownCa { issuer: String, trusted: TrustSource },
    #[error("the server's certificate names {issuer:?} as its issuer, but the CA of that name in {} has a different key", trusted.name())]
    #[info(code = "tls_unknown_authority")]
    #[help("the CA was recreated; pass its new certificate with `--cacert`")]
    CaKeyMismatch { issuer: String, trusted: TrustSource },
    #[error("the server's certificate expired on {on} (the local time is {now})")]
    #[info(code = "tls_expired")]
    #[help("renew the server's certificate with `cert renew`, or correct this host's clock")]
    Expired { on: String, now: String },
    #[error("the server's certificate is not valid before {from} (the local time is {now})")]
    #[info(code = "tls_expired")]
    #[help("correct the clock of this host, or of the host that issued the certificate")]
    NotYetValid { from: String, now: String },
    #[error("the server's certificate is not valid for {wanted}{}", describe_names(names))]
    #[info(code = "tls_name")]
    #[help(if names.is_empty(), "reissue the certificate with a subjectAltName, or pass its SHA-256 as `--tls-pin`")]
    #[help("use one of the certificate's names in the endpoint, or pass `--server-name`")]
    Name { wanted: String, names: Vec<String> },
    #[error("the server's certificate does not match tls_pin; its SHA-256 is {found}")]
    #[info(code = "tls_pin")]
    #[help("check that this is the right server before you change tls_pin")]
    Pin { found: String },
    #[error("the server's certificate is not accepted: {why}")]
    #[info(code = "tls_certificate")]
    #[help(
        "compare the certificate's SHA-256 with that of the file on the server; if they match, pass `--tls-pin {found}`"
    )]
    Certificate { why: String, found: String },
    #[error("the server requires a client certificate")]
    #[info(code = "tls_client_certificate_required")]
    #[help("pass `--cert` and `--key`")]
    ClientCertificateRequired,
    /// The server rejected the client certificate.
    #[error("{}", describe_rejection(reason.as_deref()))]
    #[info(code = "tls_client_certificate_rejected")]
    #[help(
        "pass a client certificate with `--cert` that was issued by the CA in the servers' --trusted-ca-file; with `hosts` in the \
         profile, `doctor` checks the servers' files"
    )]
    ClientCertificateRejected { reason: Option<String> },
    #[error("the TLS handshake failed: {why}")]
    #[info(code = "tls")]
    Handshake { why: String },
}

/// Source of the trusted CA certificates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TrustSource {
    /// The file in `cacert`.
    File(String),
    /// The system's root store.
    System,
}

impl TrustSource {
    fn name(&self) -> &str {
        match self {
            TrustSource::File(path) => path,
            TrustSource::System => "the system trust store",
        }
    }

    fn describe_absence(&self) -> String {
        match self {
            TrustSource::File(path) => format!("is not in {path}"),
            TrustSource::System => "this system does not trust".to_owned(),
        }
    }
}

fn describe_names(names: &[String]) -> String {
    if names.is_empty() { ": it contains no names".to_owned() } else { format!(", only for {}", names.join(", ")) }
}

fn describe_rejection(reason: Option<&str>) -> String {
    match reason {
        Some(reason) => format!("the server rejected the client certificate: {reason}"),
        None => "the server closed the connection after it received the client certificate".to_owned(),
    }
}

impl TlsFailure {
    /// Converts an error of rustls. `asked`: the server requested a client certificate. `has_certificate`: it received
    /// one.
    pub(super) fn from_rustls(error: &rustls::Error, asked: bool, has_certificate: bool) -> TlsFailure {
        match error {
            rustls::Error::InvalidCertificate(CertificateError::Other(other)) => {
                match other.0.downcast_ref::<TlsFailure>() {
                    Some(failure) => failure.clone(),
                    None => TlsFailure::Handshake { why: error.to_string() },
                }
            }
            rustls::Error::AlertReceived(alert) if asked => match alert {
                AlertDescription::CertificateRequired => TlsFailure::ClientCertificateRequired,
                AlertDescription::BadCertificate if !has_certificate => TlsFailure::ClientCertificateRequired,
                AlertDescription::BadCertificate
                | AlertDescription::UnsupportedCertificate
                | AlertDescription::CertificateRevoked
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateUnknown
                | AlertDescription::UnknownCA
                | AlertDescription::AccessDenied
                | AlertDescription::DecryptError => {
                    TlsFailure::ClientCertificateRejected { reason: Some(describe_alert(*alert)) }
                }
                _ => TlsFailure::Handshake { why: error.to_string() },
            },
            _ => TlsFailure::Handshake { why: error.to_string() },
        }
    }
}

fn describe_alert(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::BadCertificate => {
            "the certificate is invalid or not intended for client authentication".to_owned()
        }
        AlertDescription::CertificateExpired => "the certificate has expired".to_owned(),
        AlertDescription::CertificateRevoked => "the certificate has been revoked".to_owned(),
        AlertDescription::UnknownCA => "the server does not trust the issuing CA".to_owned(),
        other => format!("{other:?}"),
    }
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
