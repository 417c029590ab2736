//! Verification of the server's certificate, with errors that describe the certificate.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, OtherError, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

use super::files::format_unix_time;
use super::refusal::{TlsRefusal, TrustSource};

/// Policy for accepting a server's certificate.
#[derive(Debug)]
pub(super) enum CertificatePolicy {
    /// Accept certificates issued by a trusted CA.
    Authorities {
        /// Verifier of the webpki crate.
        webpki: Arc<WebPkiServerVerifier>,
        /// Certificates in the cacert file. A server may present one of them itself.
        certificates: Vec<CertificateDer<'static>>,
        /// Source of the trusted certificates.
        trusted: TrustSource,
    },
    /// Accept only the certificate with this SHA-256.
    Pin([u8; 32]),
    /// Accept none, because the system has no root certificates.
    RejectAll,
}

/// Verifies certificates by a policy, and always the signature that proves possession of the key.
#[derive(Debug)]
pub(super) struct ServerCertificateVerifier {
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
        let refusal = match &self.policy {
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
            CertificatePolicy::Pin(pin) if sha256(leaf) == *pin => return Ok(ServerCertVerified::assertion()),
            CertificatePolicy::Pin(_) => TlsRefusal::Pin { found: to_hex(&sha256(leaf)) },
            CertificatePolicy::RejectAll => unknown_authority(leaf, intermediates, &TrustSource::System),
        };
        Err(Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(refusal)))))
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

/// Verifies a certificate that is itself in the cacert file. It needs no issuer, so it may be a CA certificate, as `openssl req -x509`
/// generates. Go accepts it too.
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
) -> TlsRefusal {
    let Error::InvalidCertificate(error) = error else {
        return TlsRefusal::Certificate { why: error.to_string(), found: to_hex(&sha256(leaf)) };
    };
    let dates = || find_expired(std::iter::once(leaf).chain(intermediates), now);
    match error {
        CertificateError::UnknownIssuer => unknown_authority(leaf, intermediates, trusted),
        // A recreated CA often keeps its name.
        CertificateError::BadSignature => {
            TlsRefusal::OtherAuthority { issuer: issuer_name(leaf, intermediates), trusted: trusted.clone() }
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            TlsRefusal::Name { wanted: name.to_str().into_owned(), names: certificate_names(leaf) }
        }
        other => dates()
            .unwrap_or_else(|| TlsRefusal::Certificate { why: describe_error(&other), found: to_hex(&sha256(leaf)) }),
    }
}

/// Returns an error for the first certificate outside its validity period.
fn find_expired<'a>(mut chain: impl Iterator<Item = &'a CertificateDer<'a>>, now: UnixTime) -> Option<TlsRefusal> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    chain.find_map(|certificate| {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let (from, on) = (parsed.validity().not_before.timestamp(), parsed.validity().not_after.timestamp());
        if now > on {
            Some(TlsRefusal::Expired { on: format_unix_time(on), now: format_unix_time(now) })
        } else if now < from {
            Some(TlsRefusal::NotYetValid { from: format_unix_time(from), now: format_unix_time(now) })
        } else {
            None
        }
    })
}

fn describe_error(error: &CertificateError) -> String {
    match error {
        CertificateError::Other(other) if other.0.to_string().contains("CaUsedAsEndEntity") => {
            "it is a CA certificate, as --auto-tls generates".to_owned()
        }
        CertificateError::Other(other) => other.0.to_string(),
        other => other.to_string(),
    }
}

fn unknown_authority(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    trusted: &TrustSource,
) -> TlsRefusal {
    TlsRefusal::UnknownAuthority { issuer: issuer_name(leaf, intermediates), trusted: trusted.clone() }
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
    let name = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => match (<[u8; 4]>::try_from(*bytes), <[u8; 16]>::try_from(*bytes)) {
            (Ok(four), _) => Some(std::net::Ipv4Addr::from(four).to_string()),
            (_, Ok(sixteen)) => Some(std::net::Ipv6Addr::from(sixteen).to_string()),
            _ => None,
        },
        _ => None,
    };
    found.value.general_names.iter().filter_map(name).collect()
}

fn sha256(certificate: &CertificateDer<'_>) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, certificate).as_ref());
    hash
}

fn to_hex(bytes: &[u8]) -> String {
    use std::fmt::Write;
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// Parses a SHA-256 in hex, with or without colons, as openssl prints it.
pub(super) fn parse_pin(text: &str) -> Option<[u8; 32]> {
    let digits: Vec<u8> = text.bytes().filter(|byte| *byte != b':').collect();
    let mut pin = [0; 32];
    let (pairs, []) = digits.as_chunks::<2>() else { return None };
    if pairs.len() != pin.len() {
        return None;
    }
    for (byte, pair) in pin.iter_mut().zip(pairs) {
        let pair = std::str::from_utf8(pair).ok().filter(|pair| pair.bytes().all(|digit| digit.is_ascii_hexdigit()))?;
        *byte = u8::from_str_radix(pair, 16).ok()?;
    }
    Some(pin)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pin_accepts_openssl_and_sha256sum_formats() {
        let plain = "00ff".repeat(16);
        let colons = "00:FF:".repeat(16);
        assert_eq!(parse_pin(&plain), parse_pin(colons.trim_end_matches(':')));
        assert_eq!(parse_pin(&plain).map(|pin| to_hex(&pin)), Some(plain));
        for bad in ["", "00ff", &"zz".repeat(32), &"+1".repeat(32), &"0".repeat(65)] {
            assert_eq!(parse_pin(bad), None, "{bad}");
        }
    }
}
