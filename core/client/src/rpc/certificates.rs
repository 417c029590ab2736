//! Certificates: their fields, and how they are read from the files of a profile and from a server.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::client::verify_server_name;
use rustls::crypto::CryptoProvider;
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{ClientConnection, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout_at;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;
use zeroize::Zeroizing;

use super::Cluster;
use super::dial::{SocketStream, find_tls_error};
use super::error::{RpcError, RpcFailure};
use super::tls::{ClientCertificateResolver, parse_server_name};
use super::tls_verifier::{CertificatePolicy, certificate_names};
use crate::endpoint::Endpoint;
use crate::error::{ErrorInfo, Result};
use crate::profile::TlsSettings;
use crate::text_file::to_utf8;
use crate::units::UtcTimestamp;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFacts {
    /// Its subject, for example `CN=infra1`.
    pub subject: String,
    /// The CA that issued it.
    pub issuer: String,
    /// Host names and addresses that it is valid for.
    pub names: Vec<String>,
    /// Start of its validity period.
    pub not_before: UtcTimestamp,
    /// Expiry time.
    pub not_after: UtcTimestamp,
    pub(crate) der: CertificateDer<'static>,
}

/// A recording has the certificate itself, which is public, in hex.
impl serde::Serialize for CertificateFacts {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&crate::file::to_hex(&self.der))
    }
}

impl<'de> serde::Deserialize<'de> for CertificateFacts {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let hex = String::deserialize(deserializer)?;
        let read_byte = |at: usize| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
        let der: Option<Vec<u8>> = (0..hex.len()).step_by(2).map(read_byte).collect();
        der.and_then(|der| Self::from_der(&der.into())).ok_or_else(|| serde::de::Error::custom("invalid certificate"))
    }
}

impl CertificateFacts {
    /// Reads a certificate; none if it is invalid.
    pub fn from_der(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let time = |seconds: i64| UtcTimestamp(seconds.saturating_mul(1_000_000_000));
        Some(CertificateFacts {
            subject: parsed.subject().to_string(),
            issuer: parsed.issuer().to_string(),
            names: certificate_names(certificate),
            not_before: time(parsed.validity().not_before.timestamp()),
            not_after: time(parsed.validity().not_after.timestamp()),
            der: certificate.clone().into_owned(),
        })
    }

    /// Reads the valid certificates that etcd sees in a PEM file.
    pub fn parse_pem(text: &str) -> Vec<Self> {
        let parse = |block: &str| Self::from_der(&CertificateDer::from_pem_slice(block.as_bytes()).ok()?);
        crate::signing::split_pem(text).into_iter().filter_map(parse).collect()
    }

    /// Returns whether its extended key usage, if it has one, allows a client to present it.
    pub fn is_for_clients(&self) -> bool {
        let Ok((_, parsed)) = X509Certificate::from_der(&self.der) else { return false };
        parsed
            .extended_key_usage()
            .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.client_auth || usage.value.any))
    }

    /// Returns the common name, which etcd takes for the name of a user.
    pub fn common_name(&self) -> Option<String> {
        let (_, parsed) = X509Certificate::from_der(&self.der).ok()?;
        parsed.subject().iter_common_name().last()?.as_str().ok().map(str::to_owned)
    }

    /// Returns whether the certificate is valid for a host name or address.
    pub fn is_valid_for(&self, host: &str) -> bool {
        let Some(name) = parse_server_name(host.trim_start_matches('[').trim_end_matches(']')) else { return false };
        ParsedCertificate::try_from(&self.der).is_ok_and(|parsed| verify_server_name(&parsed, &name).is_ok())
    }
}

// TLS files of a profile, read and checked before connecting. rustls would report many problems late, as "unknown
// issuer", or not at all. Here each has its own message with the file's name.

/// Maximum file size, far above that of any certificate or key.
const MAX_FILE_SIZE: u64 = 1 << 20;

/// Error in a TLS file.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the {setting} file {} {problem}", path.display())]
#[info(code = problem.code(), argument = *setting)]
#[help(problem.help())]
pub struct TlsFileError {
    setting: &'static str,
    path: PathBuf,
    problem: TlsFileProblem,
    source: Option<std::io::Error>,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "tls_bad_file")]
enum TlsFileProblem {
    #[error("cannot be read")]
    #[help("pass the path of a readable file")]
    Unreadable,
    #[error("is larger than 1 MiB, too large for a certificate or key")]
    #[help(if *is_key, "pass a PEM file with the private key")]
    #[help("pass a PEM file with the certificate")]
    TooLarge { is_key: bool },
    #[error("is not in PEM format")]
    #[help(if *is_key, "pass a PEM file with the private key; if it is in another encoding, save it as UTF-8")]
    #[help("pass a PEM file with the certificate; if it is in another encoding, save it as UTF-8")]
    NotPem { is_key: bool },
    #[error("is in DER format, not PEM")]
    #[help(if *is_key, "convert the key with `openssl pkey -inform der -in {path}`")]
    #[help("convert the certificate with `openssl x509 -inform der -in {path}`")]
    Der { path: String, is_key: bool },
    #[error("is in PKCS #12 format, not PEM")]
    #[help("convert the file with `openssl pkcs12 -nodes -in {path}`")]
    Pkcs12 { path: String },
    #[error("contains no certificate")]
    #[help("pass a PEM file with the certificate")]
    NoCertificate,
    #[error("contains an invalid certificate (number {number} in the file)")]
    #[help("pass a PEM file with the certificate")]
    BadCertificate { number: usize },
    #[error("contains no private key")]
    #[help("pass a PEM file with the private key")]
    NoKey,
    #[error("contains an encrypted key")]
    #[info(code = "tls_key_encrypted")]
    #[help("decrypt the key with `openssl pkey -in {path}`")]
    EncryptedKey { path: String },
    #[error("contains an unusable key: {why}")]
    #[help("pass a PEM file with the private key")]
    UnusableKey { why: String },
    #[error("contains a key that does not match the certificate in {}", cert.display())]
    #[info(code = "tls_key_mismatch")]
    #[help("pass the key that belongs to the certificate")]
    OtherKey { cert: PathBuf },
    #[error("contains a certificate that expired on {on}")]
    #[info(code = "tls_file_expired")]
    #[help(if *is_ca, "get the renewed CA; `cert renew --ca` extends that of a cluster")]
    #[help("renew it, together with those of the members, with `cert renew`")]
    Expired { on: String, is_ca: bool },
    #[error("contains a certificate that is not valid before {from}; the local time is {now}")]
    #[info(code = "tls_file_expired")]
    #[help("correct the clock of this host, or of the host that issued the certificate")]
    NotYetValid { from: String, now: String },
    #[error("requires the setting {setting}")]
    #[help("pass `--{setting}` too")]
    MissingPartner { setting: &'static str },
}

impl TlsFileError {
    pub(super) fn is_about_dates(&self) -> bool {
        matches!(self.problem, TlsFileProblem::Expired { .. } | TlsFileProblem::NotYetValid { .. })
    }
}

/// TLS file with the name of its setting, for error messages.
struct TlsFile<'a> {
    setting: &'static str,
    path: &'a Path,
    tls: &'a TlsSettings,
}

impl TlsFile<'_> {
    fn file_error(&self, problem: TlsFileProblem) -> TlsFileError {
        TlsFileError { setting: self.setting, path: self.path.to_owned(), problem, source: None }
    }

    /// Recognizes a binary file by its first bytes: a sequence, which in a PKCS #12 file begins with the version 3.
    fn check_is_text(&self, bytes: &[u8]) -> Result<(), TlsFileError> {
        let path = self.path.display().to_string();
        let is_key = self.setting == "key";
        match bytes {
            [0x30, 0x82, _, _, 2, 1, 3, ..] => Err(self.file_error(TlsFileProblem::Pkcs12 { path })),
            [0x30, ..] if std::str::from_utf8(bytes).is_err() => {
                Err(self.file_error(TlsFileProblem::Der { path, is_key }))
            }
            _ => Ok(()),
        }
    }

    fn read_bytes(&self) -> Result<Zeroizing<Vec<u8>>, TlsFileError> {
        if let Some(text) = self.tls.in_memory.get(self.path) {
            return Ok(Zeroizing::new(text.expose_secret().into()));
        }

        let mut bytes = Zeroizing::new(Vec::new());
        let length = std::fs::File::open(self.path)
            .and_then(|file| file.take(MAX_FILE_SIZE + 1).read_to_end(&mut bytes))
            .map_err(|source| TlsFileError { source: Some(source), ..self.file_error(TlsFileProblem::Unreadable) })?;
        if length as u64 > MAX_FILE_SIZE {
            return Err(self.file_error(TlsFileProblem::TooLarge { is_key: self.setting == "key" }));
        }

        self.check_is_text(&bytes)?;
        Ok(to_utf8(&bytes))
    }

    /// Reads all certificates. Every one must be valid.
    fn read_certificates(&self) -> Result<Vec<CertificateDer<'static>>, TlsFileError> {
        let bytes = self.read_bytes()?;
        let mut found = Vec::new();
        for certificate in CertificateDer::pem_slice_iter(&bytes) {
            let certificate = certificate.map_err(|_| self.file_error(TlsFileProblem::NotPem { is_key: false }))?;
            let number = found.len() + 1;
            match X509Certificate::from_der(&certificate) {
                Ok(([], _)) => found.push(certificate),
                _ => return Err(self.file_error(TlsFileProblem::BadCertificate { number })),
            }
        }

        if found.is_empty() {
            let is_pem = bytes.windows(11).any(|part| part == b"-----BEGIN ");
            let problem = if is_pem { TlsFileProblem::NoCertificate } else { TlsFileProblem::NotPem { is_key: false } };
            return Err(self.file_error(problem));
        }
        Ok(found)
    }

    fn read_private_key(&self) -> Result<PrivateKeyDer<'static>, TlsFileError> {
        let bytes = self.read_bytes()?;
        let contains = |text: &[u8]| bytes.windows(text.len()).any(|part| part == text);
        if contains(b"-----BEGIN ENCRYPTED PRIVATE KEY-----") || contains(b"Proc-Type: 4,ENCRYPTED") {
            return Err(self.file_error(TlsFileProblem::EncryptedKey { path: self.path.display().to_string() }));
        }

        PrivateKeyDer::from_pem_slice(&bytes).map_err(|error| match error {
            rustls_pki_types::pem::Error::NoItemsFound if contains(b"-----BEGIN ") => {
                self.file_error(TlsFileProblem::NoKey)
            }
            _ => self.file_error(TlsFileProblem::NotPem { is_key: true }),
        })
    }

    /// Checks the validity period of a certificate at a Unix time.
    fn check_validity(&self, certificate: &CertificateDer<'_>, now: i64) -> Result<(), TlsFileError> {
        let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return Ok(()) };
        let not_before = parsed.validity().not_before.timestamp();
        let not_after = parsed.validity().not_after.timestamp();

        if now > not_after {
            let problem = TlsFileProblem::Expired { on: format_unix_time(not_after), is_ca: self.setting == "cacert" };
            return Err(self.file_error(problem));
        }
        if now < not_before {
            let problem =
                TlsFileProblem::NotYetValid { from: format_unix_time(not_before), now: format_unix_time(now) };
            return Err(self.file_error(problem));
        }
        Ok(())
    }
}

/// Reads the CA certificates, as a root store and as a list.
pub(super) fn read_ca_file(
    tls: &TlsSettings,
    path: &Path,
    now: i64,
) -> Result<(RootCertStore, Vec<CertificateDer<'static>>), TlsFileError> {
    let file = TlsFile { setting: "cacert", path, tls };
    let certificates = file.read_certificates()?;

    // A bundle may contain an expired CA beside the new one, so only a bundle of expired CAs is an error. rustls does
    // not check this.
    let dates: Vec<_> = certificates.iter().map(|certificate| file.check_validity(certificate, now)).collect();
    if dates.iter().all(Result::is_err)
        && let Some(Err(first)) = dates.into_iter().next()
    {
        return Err(first);
    }

    let mut roots = RootCertStore::empty();
    for (index, certificate) in certificates.iter().enumerate() {
        roots
            .add(certificate.clone())
            .map_err(|_| file.file_error(TlsFileProblem::BadCertificate { number: index + 1 }))?;
    }
    Ok((roots, certificates))
}

/// Reads the client certificate and its key.
pub(super) fn read_client_certificate(
    tls: &TlsSettings,
    provider: &CryptoProvider,
    now: i64,
) -> Result<Option<Arc<CertifiedKey>>, TlsFileError> {
    let cert = tls.cert.as_deref().map(|path| TlsFile { setting: "cert", path, tls });
    let key = tls.key.as_deref().map(|path| TlsFile { setting: "key", path, tls });
    let (cert, key) = match (cert, key) {
        (None, None) => return Ok(None),
        (Some(cert), None) => return Err(cert.file_error(TlsFileProblem::MissingPartner { setting: "key" })),
        (None, Some(key)) => return Err(key.file_error(TlsFileProblem::MissingPartner { setting: "cert" })),
        (Some(cert), Some(key)) => (cert, key),
    };

    let chain = cert.read_certificates()?;
    let signer = provider
        .key_provider
        .load_private_key(key.read_private_key()?)
        .map_err(|error| key.file_error(TlsFileProblem::UnusableKey { why: error.to_string() }))?;
    if let Some(leaf) = chain.first() {
        cert.check_validity(leaf, now)?;
    }

    let identity = CertifiedKey::new(chain, signer);
    match identity.keys_match() {
        Err(rustls::Error::InconsistentKeys(rustls::InconsistentKeys::KeyMismatch)) => {
            Err(key.file_error(TlsFileProblem::OtherKey { cert: cert.path.to_owned() }))
        }
        // Some keys do not expose their public key. The server checks them then.
        _ => Ok(Some(Arc::new(identity))),
    }
}

impl TlsSettings {
    /// Reads the client certificate with its chain; none if that fails.
    pub fn read_own_certificates(&self) -> Vec<CertificateFacts> {
        self.read_facts("cert", self.cert.as_deref())
    }

    /// Reads the CA certificates; none if that fails.
    pub fn read_authorities(&self) -> Vec<CertificateFacts> {
        self.read_facts("cacert", self.cacert.as_deref())
    }

    /// A pipe is empty after the connection has read it, and opening it again may block.
    pub(super) fn can_read_again(&self, path: &Path) -> bool {
        path.is_file() || self.in_memory.contains_key(path)
    }

    fn read_facts(&self, setting: &'static str, path: Option<&Path>) -> Vec<CertificateFacts> {
        let Some(path) = path.filter(|path| self.can_read_again(path)) else { return Vec::new() };
        let certificates = TlsFile { setting, path, tls: self }.read_certificates().unwrap_or_default();
        certificates.iter().filter_map(CertificateFacts::from_der).collect()
    }
}

/// Returns the current Unix time.
pub(super) fn unix_now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

pub(super) fn format_unix_time(seconds: i64) -> String {
    crate::units::format_rfc3339(seconds.saturating_mul(1_000_000_000))
}

/// Certificates that a server presents.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PresentedCertificates {
    /// The server's certificate, and the CA certificates that it sends.
    pub chain: Vec<CertificateFacts>,
    /// True if the server asks for a client certificate.
    pub asks_for_certificate: bool,
}

impl Cluster {
    /// Reads the certificates of a client or peer port. The server sees a connection that ends during the handshake.
    ///
    /// # Errors
    /// The port does not respond in time, or not with TLS.
    pub async fn read_certificates(&self, endpoint: &Endpoint) -> Result<PresentedCertificates> {
        let dialer = &self.context.dialer;
        let failed = |failure| RpcError::never_sent(endpoint, failure);
        let (stream, deadline) = dialer.open_socket(endpoint).await.map_err(failed)?;

        let timeout = dialer.timeout;
        let timed_out = |_| failed(RpcFailure::HandshakeTimeout { waiting_for: "the TLS handshake", timeout });
        let read = timeout_at(deadline, read_chain(endpoint, stream)).await.map_err(timed_out)?;
        let lost = |source: io::Error| match find_tls_error(&source) {
            Some(rustls::Error::InvalidMessage(_)) => failed(RpcFailure::TlsToPlainPort { endpoint: endpoint.clone() }),
            _ => failed(RpcFailure::ConnectionLost { during: "during the TLS handshake", source: source.into() }),
        };
        Ok(read.map_err(lost)?)
    }
}

/// Ends a connection without a reset, which servers would log: the server closes it too, and everything that it sent is
/// read.
async fn end_quietly(mut stream: SocketStream) {
    let rest = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    // The certificates are known already, so a server that does not close is left alone.
    let _ = tokio::time::timeout(END_TIMEOUT, rest).await;
}

/// Time for the server to close its side.
const END_TIMEOUT: Duration = Duration::from_millis(100);

async fn read_chain(endpoint: &Endpoint, mut stream: SocketStream) -> io::Result<PresentedCertificates> {
    let chain = Arc::new(OnceLock::new());
    let asked = Arc::new(AtomicBool::new(false));
    let mut config = CertificatePolicy::Record(Arc::clone(&chain)).into_config().map_err(io::Error::other)?;
    config.client_auth_cert_resolver =
        Arc::new(ClientCertificateResolver { identity: None, asked: Arc::clone(&asked) });
    config.alpn_protocols.push(b"http/1.1".to_vec());
    let name = parse_server_name(endpoint.host()).ok_or_else(|| io::Error::other("the host name is invalid"))?;
    let mut client = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;

    let mut received = vec![0; 16 << 10];
    loop {
        while client.wants_write() {
            let mut message = Vec::new();
            client.write_tls(&mut message)?;
            stream.write_all(&message).await?;
        }

        let length = stream.read(&mut received).await?;
        let mut rest = received.get(..length).unwrap_or_default();
        if rest.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        while !rest.is_empty() {
            client.read_tls(&mut rest)?;
            let step = client.process_new_packets();
            // The verifier fails on purpose. The alert about that is never written, because servers would log it.
            if let Some(chain) = chain.get().cloned() {
                end_quietly(stream).await;
                return Ok(PresentedCertificates { chain, asks_for_certificate: asked.load(Ordering::Relaxed) });
            }
            step.map_err(io::Error::other)?;
        }
    }
}
