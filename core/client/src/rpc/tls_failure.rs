//! The reasons why a TLS handshake fails.

use rustls::{AlertDescription, CertificateError};

use crate::error::ErrorInfo;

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
