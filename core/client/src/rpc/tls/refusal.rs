//! Failed TLS handshakes.

use std::fmt;

use rustls::{AlertDescription, CertificateError};

/// Cause of a failed TLS handshake, on either side.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TlsRefusal {
    /// The server's certificate was issued by an unknown CA.
    UnknownAuthority {
        /// Issuer named in the certificate.
        issuer: String,
        /// Source of the trusted CA certificates.
        trusted: TrustSource,
    },
    /// The server's certificate was signed with another key than that of the known CA with the same name.
    OtherAuthority {
        /// Issuer named in the certificate.
        issuer: String,
        /// Source of the trusted CA certificates.
        trusted: TrustSource,
    },
    /// The server's certificate has expired.
    Expired {
        /// Expiry time.
        on: String,
        /// Local time.
        now: String,
    },
    /// The server's certificate is not valid yet.
    NotYetValid {
        /// Start of the validity period.
        from: String,
        /// Local time.
        now: String,
    },
    /// The server's certificate is valid for other names only.
    Name {
        /// Expected name.
        wanted: String,
        /// Names in the certificate.
        names: Vec<String>,
    },
    /// The server's certificate does not match the pin.
    Pin {
        /// SHA-256 of the certificate.
        found: String,
    },
    /// The server's certificate is not accepted for another reason.
    Certificate {
        /// Cause.
        why: String,
        /// SHA-256 of the certificate.
        found: String,
    },
    /// The server requires a client certificate, but none is configured.
    ClientCertificateRequired,
    /// The server rejected the client certificate.
    ClientCertificateRejected {
        /// Reason from the server.
        said: Option<String>,
    },
    /// Any other failure.
    Handshake {
        /// Cause.
        why: String,
    },
}

/// Source of the trusted CA certificates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TrustSource {
    /// The file in `cacert`.
    File(String),
    /// The system's root store.
    System,
}

impl fmt::Display for TlsRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TlsRefusal::UnknownAuthority { issuer, trusted: TrustSource::File(path) } => {
                write!(f, "the server's certificate was issued by {issuer:?}, which is not in {path}")
            }
            TlsRefusal::UnknownAuthority { issuer, trusted: TrustSource::System } => {
                write!(f, "the server's certificate was issued by {issuer:?}, which this system does not trust")
            }
            TlsRefusal::OtherAuthority { issuer, trusted } => {
                let place = match trusted {
                    TrustSource::File(path) => path,
                    TrustSource::System => "this system's store",
                };
                write!(
                    f,
                    "the server's certificate names {issuer:?} as its issuer, but the CA of that name in {place} has another key"
                )
            }
            TlsRefusal::Expired { on, now } => {
                write!(f, "the server's certificate expired on {on} (the local time is {now})")
            }
            TlsRefusal::NotYetValid { from, now } => {
                write!(f, "the server's certificate is not valid before {from} (the local time is {now})")
            }
            TlsRefusal::Name { wanted, names } if names.is_empty() => {
                write!(f, "the server's certificate is not valid for {wanted}: it contains no names")
            }
            TlsRefusal::Name { wanted, names } => {
                write!(f, "the server's certificate is not valid for {wanted}, only for {}", names.join(", "))
            }
            TlsRefusal::Pin { found } => {
                write!(f, "the server's certificate does not match tls_pin; its SHA-256 is {found}")
            }
            TlsRefusal::Certificate { why, .. } => write!(f, "the server's certificate is not accepted: {why}"),
            TlsRefusal::ClientCertificateRequired => f.write_str("the server requires a client certificate"),
            TlsRefusal::ClientCertificateRejected { said: None } => {
                f.write_str("the server closed the connection after it received the client certificate")
            }
            TlsRefusal::ClientCertificateRejected { said: Some(said) } => {
                write!(f, "the server rejected the client certificate: {said}")
            }
            TlsRefusal::Handshake { why } => write!(f, "the TLS handshake failed: {why}"),
        }
    }
}

impl std::error::Error for TlsRefusal {}

impl TlsRefusal {
    /// Returns the stable error code.
    pub fn code(&self) -> &'static str {
        match self {
            TlsRefusal::UnknownAuthority { .. } | TlsRefusal::OtherAuthority { .. } => "tls_unknown_authority",
            TlsRefusal::Expired { .. } | TlsRefusal::NotYetValid { .. } => "tls_expired",
            TlsRefusal::Name { .. } => "tls_name",
            TlsRefusal::Pin { .. } => "tls_pin",
            TlsRefusal::Certificate { .. } => "tls_certificate",
            TlsRefusal::ClientCertificateRequired => "tls_client_certificate_required",
            TlsRefusal::ClientCertificateRejected { .. } => "tls_client_certificate_rejected",
            TlsRefusal::Handshake { .. } => "tls",
        }
    }

    /// Returns what to do about it.
    pub fn help(&self) -> Option<String> {
        let help = match self {
            TlsRefusal::UnknownAuthority { trusted: TrustSource::System, .. } => {
                "pass the cluster's CA certificate with `--cacert`"
            }
            TlsRefusal::UnknownAuthority { .. } => "pass the certificate of that CA with `--cacert`",
            TlsRefusal::OtherAuthority { .. } => "the CA was recreated; pass its new certificate with `--cacert`",
            TlsRefusal::Expired { .. } => "renew the server's certificate, or correct this machine's clock",
            TlsRefusal::NotYetValid { .. } => {
                "correct the clock of this machine, or of the one that issued the certificate"
            }
            TlsRefusal::Name { names, .. } if names.is_empty() => {
                "create it again with a subjectAltName, or pass its SHA-256 as `--tls-pin`"
            }
            TlsRefusal::Name { .. } => "use one of its names in the endpoint, or pass `--server-name`",
            TlsRefusal::Pin { .. } => "check that this is the right server before you change tls_pin",
            TlsRefusal::Certificate { found, .. } => {
                return Some(format!(
                    "compare its SHA-256 with the certificate file on the server; if they match, pass `--tls-pin {found}`"
                ));
            }
            TlsRefusal::ClientCertificateRequired => "pass `--cert` and `--key`",
            TlsRefusal::ClientCertificateRejected { .. } => {
                "pass a `--cert` for client use, issued by the CA in the servers' --trusted-ca-file"
            }
            TlsRefusal::Handshake { .. } => return None,
        };
        Some(help.to_owned())
    }

    /// Converts an error of rustls. `asked`: the server requested a client certificate. `has_certificate`: it received one.
    pub(in crate::rpc) fn from_rustls(error: &rustls::Error, asked: bool, has_certificate: bool) -> TlsRefusal {
        match error {
            rustls::Error::InvalidCertificate(CertificateError::Other(other)) => {
                match other.0.downcast_ref::<TlsRefusal>() {
                    Some(refusal) => refusal.clone(),
                    None => TlsRefusal::Handshake { why: error.to_string() },
                }
            }
            rustls::Error::AlertReceived(alert) if asked => match alert {
                AlertDescription::CertificateRequired => TlsRefusal::ClientCertificateRequired,
                AlertDescription::BadCertificate if !has_certificate => TlsRefusal::ClientCertificateRequired,
                AlertDescription::BadCertificate
                | AlertDescription::UnsupportedCertificate
                | AlertDescription::CertificateRevoked
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateUnknown
                | AlertDescription::UnknownCA
                | AlertDescription::AccessDenied
                | AlertDescription::DecryptError => {
                    TlsRefusal::ClientCertificateRejected { said: Some(describe_alert(*alert)) }
                }
                _ => TlsRefusal::Handshake { why: error.to_string() },
            },
            _ => TlsRefusal::Handshake { why: error.to_string() },
        }
    }
}

fn describe_alert(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::BadCertificate => "it is invalid or not for client use".to_owned(),
        AlertDescription::CertificateExpired => "it has expired".to_owned(),
        AlertDescription::CertificateRevoked => "it is revoked".to_owned(),
        AlertDescription::UnknownCA => "the server does not know its CA".to_owned(),
        other => format!("{other:?}"),
    }
}
