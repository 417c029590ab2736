//! Verifies the certificate of a server, and explains why it is rejected.

use std::sync::{Arc, OnceLock};

use aws_lc_rs::digest::{SHA256, digest};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, OtherError, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

use super::certificates::{CertificateFacts, format_unix_time};
use super::tls_failure::{TlsFailure, TrustSource};

/// Policy for accepting a server's certificate.
#[derive(Debug)]
pub(super) enum CertificatePolicy {
    /// Accept certificates issued by a trusted CA. A server may also present one of the `certificates` of the cacert
    /// file itself.
    Authorities { webpki: Arc<WebPkiServerVerifier>, certificates: Vec<CertificateDer<'static>>, trusted: TrustSource },
    /// Accept only a certificate whose SHA-256 is one of these, in lowercase hex.
    Pin(Vec<String>),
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
            CertificatePolicy::Pin(pins) if pins.contains(&fingerprint_of(leaf)) => {
                return Ok(ServerCertVerified::assertion());
            }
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
