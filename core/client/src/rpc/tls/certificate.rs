//! What a certificate says: its names, its issuer and its validity.

use rustls::client::verify_server_name;
use rustls::server::ParsedCertificate;
use rustls_pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::parse_server_name;
use super::verify::certificate_names;
use crate::units::UtcTimestamp;

/// Facts of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFacts {
    /// Its subject, for example `CN=infra1`.
    pub subject: String,
    /// The authority that issued it.
    pub issuer: String,
    /// Host names and addresses that it is valid for.
    pub names: Vec<String>,
    /// Begin of its validity.
    pub not_before: UtcTimestamp,
    /// End of its validity.
    pub not_after: UtcTimestamp,
    der: CertificateDer<'static>,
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

    /// Returns the common name, which etcd takes for the name of a user.
    pub(in crate::rpc) fn common_name(&self) -> Option<String> {
        let (_, parsed) = X509Certificate::from_der(&self.der).ok()?;
        parsed.subject().iter_common_name().last()?.as_str().ok().map(str::to_owned)
    }

    /// Returns whether the certificate is valid for a host name or address.
    pub fn is_valid_for(&self, host: &str) -> bool {
        let Some(name) = parse_server_name(host.trim_start_matches('[').trim_end_matches(']')) else { return false };
        ParsedCertificate::try_from(&self.der).is_ok_and(|parsed| verify_server_name(&parsed, &name).is_ok())
    }
}
