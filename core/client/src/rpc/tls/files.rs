//! TLS files of a profile, read and checked before connecting. rustls would report many problems late, as "unknown issuer", or not
//! at all. Here each has its own message with the file's name.

use std::fmt;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;
use zeroize::Zeroizing;

use super::certificate::CertificateFacts;
use crate::error::ErrorInfo;
use crate::text_file::to_utf8;

/// Maximum file size, far above that of any certificate or key.
const MAX_FILE_SIZE: u64 = 1 << 20;

/// Error in a TLS file.
#[derive(Debug, thiserror::Error)]
#[error("the {setting} file {} {problem}", path.display())]
pub struct TlsFileError {
    setting: &'static str,
    path: PathBuf,
    problem: TlsFileProblem,
    source: Option<std::io::Error>,
}

#[derive(Debug, PartialEq, Eq)]
enum TlsFileProblem {
    Unreadable,
    TooLarge,
    NotPem,
    Der,
    Pkcs12,
    NoCertificate,
    BadCertificate { number: usize },
    NoKey,
    EncryptedKey,
    UnusableKey { why: String },
    OtherKey { cert: PathBuf },
    Expired { on: String },
    NotYetValid { from: String, now: String },
    MissingPartner { setting: &'static str },
}

impl fmt::Display for TlsFileProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TlsFileProblem::Unreadable => f.write_str("cannot be read"),
            TlsFileProblem::TooLarge => f.write_str("is larger than 1 MiB, too large for a certificate or key"),
            TlsFileProblem::NotPem => f.write_str("is not PEM"),
            TlsFileProblem::Der => f.write_str("is DER, not PEM"),
            TlsFileProblem::Pkcs12 => f.write_str("is PKCS #12, not PEM"),
            TlsFileProblem::NoCertificate => f.write_str("contains no certificate"),
            TlsFileProblem::BadCertificate { number } => write!(f, "contains an invalid certificate: number {number}"),
            TlsFileProblem::NoKey => f.write_str("contains no private key"),
            TlsFileProblem::EncryptedKey => f.write_str("contains an encrypted key"),
            TlsFileProblem::UnusableKey { why } => write!(f, "contains an unusable key: {why}"),
            TlsFileProblem::OtherKey { cert } => {
                write!(f, "contains a key that does not match the certificate in {}", cert.display())
            }
            TlsFileProblem::Expired { on } => write!(f, "contains a certificate that expired on {on}"),
            TlsFileProblem::NotYetValid { from, now } => {
                write!(f, "contains a certificate that is not valid before {from}; the local time is {now}")
            }
            TlsFileProblem::MissingPartner { setting } => write!(f, "requires the setting {setting}"),
        }
    }
}

impl ErrorInfo for TlsFileError {
    fn code(&self) -> &'static str {
        match self.problem {
            TlsFileProblem::Expired { .. } | TlsFileProblem::NotYetValid { .. } => "tls_file_expired",
            TlsFileProblem::OtherKey { .. } => "tls_key_mismatch",
            TlsFileProblem::EncryptedKey => "tls_key_encrypted",
            _ => "tls_bad_file",
        }
    }

    fn argument_name(&self) -> Option<&str> {
        Some(self.setting)
    }

    fn help(&self) -> Option<String> {
        let path = self.path.display();
        Some(match &self.problem {
            TlsFileProblem::Unreadable => "pass the path of a readable file".to_owned(),
            TlsFileProblem::Pkcs12 => format!("convert it with `openssl pkcs12 -nodes -in {path}`"),
            TlsFileProblem::Der if self.setting == "key" => {
                format!("convert it with `openssl pkey -inform der -in {path}`")
            }
            TlsFileProblem::Der => format!("convert it with `openssl x509 -inform der -in {path}`"),
            TlsFileProblem::EncryptedKey => format!("decrypt it with `openssl pkey -in {path}`"),
            TlsFileProblem::OtherKey { .. } => "pass the key that belongs to the certificate".to_owned(),
            TlsFileProblem::MissingPartner { setting } => format!("pass `--{setting}` too"),
            TlsFileProblem::Expired { .. } => "renew the certificate".to_owned(),
            TlsFileProblem::NotYetValid { .. } => {
                "correct the clock of this machine, or of the one that issued the certificate".to_owned()
            }
            _ if self.setting == "key" => "pass a PEM file with the private key".to_owned(),
            _ => "pass a PEM file with the certificate".to_owned(),
        })
    }
}

/// Recognizes a binary file by its first bytes: a sequence, which in a PKCS #12 file begins with the version 3.
fn find_binary_format(bytes: &[u8]) -> Option<TlsFileProblem> {
    match bytes {
        [0x30, 0x82, _, _, 2, 1, 3, ..] => Some(TlsFileProblem::Pkcs12),
        [0x30, ..] if std::str::from_utf8(bytes).is_err() => Some(TlsFileProblem::Der),
        _ => None,
    }
}

/// TLS file with the name of its setting, for error messages.
struct TlsFile<'a> {
    setting: &'static str,
    path: &'a Path,
}

impl TlsFile<'_> {
    fn file_error(&self, problem: TlsFileProblem) -> TlsFileError {
        TlsFileError { setting: self.setting, path: self.path.to_owned(), problem, source: None }
    }

    fn read_bytes(&self) -> Result<Zeroizing<Vec<u8>>, TlsFileError> {
        let mut bytes = Zeroizing::new(Vec::new());
        let read = std::fs::File::open(self.path).and_then(|file| file.take(MAX_FILE_SIZE + 1).read_to_end(&mut bytes));
        match read {
            Ok(length) if u64::try_from(length).is_ok_and(|length| length <= MAX_FILE_SIZE) => {
                find_binary_format(&bytes).map_or_else(|| Ok(to_utf8(&bytes)), |format| Err(self.file_error(format)))
            }
            Ok(_) => Err(self.file_error(TlsFileProblem::TooLarge)),
            Err(source) => Err(TlsFileError { source: Some(source), ..self.file_error(TlsFileProblem::Unreadable) }),
        }
    }

    /// Reads all certificates. Every one must be valid.
    fn read_certificates(&self) -> Result<Vec<CertificateDer<'static>>, TlsFileError> {
        let bytes = self.read_bytes()?;
        let mut found = Vec::new();
        for certificate in CertificateDer::pem_slice_iter(&bytes) {
            let certificate = certificate.map_err(|_| self.file_error(TlsFileProblem::NotPem))?;
            let number = found.len() + 1;
            match X509Certificate::from_der(&certificate) {
                Ok(([], _)) => found.push(certificate),
                _ => return Err(self.file_error(TlsFileProblem::BadCertificate { number })),
            }
        }
        match found.is_empty() {
            true if !bytes.windows(11).any(|part| part == b"-----BEGIN ") => {
                Err(self.file_error(TlsFileProblem::NotPem))
            }
            true => Err(self.file_error(TlsFileProblem::NoCertificate)),
            false => Ok(found),
        }
    }

    fn read_private_key(&self) -> Result<PrivateKeyDer<'static>, TlsFileError> {
        let bytes = self.read_bytes()?;
        let contains = |text: &[u8]| bytes.windows(text.len()).any(|part| part == text);
        if contains(b"-----BEGIN ENCRYPTED PRIVATE KEY-----") || contains(b"Proc-Type: 4,ENCRYPTED") {
            return Err(self.file_error(TlsFileProblem::EncryptedKey));
        }
        PrivateKeyDer::from_pem_slice(&bytes).map_err(|error| match error {
            rustls_pki_types::pem::Error::NoItemsFound if contains(b"-----BEGIN ") => {
                self.file_error(TlsFileProblem::NoKey)
            }
            _ => self.file_error(TlsFileProblem::NotPem),
        })
    }

    /// Checks the validity period of a certificate at a Unix time.
    fn check_validity(&self, certificate: &CertificateDer<'_>, now: i64) -> Result<(), TlsFileError> {
        let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return Ok(()) };
        let (from, on) = (parsed.validity().not_before.timestamp(), parsed.validity().not_after.timestamp());
        if now > on {
            return Err(self.file_error(TlsFileProblem::Expired { on: format_unix_time(on) }));
        }
        if now < from {
            return Err(self
                .file_error(TlsFileProblem::NotYetValid { from: format_unix_time(from), now: format_unix_time(now) }));
        }
        Ok(())
    }
}

/// Reads the CA certificates, as a root store and as a list.
pub(super) fn read_ca_file(
    path: &Path,
    now: i64,
) -> Result<(RootCertStore, Vec<CertificateDer<'static>>), TlsFileError> {
    let file = TlsFile { setting: "cacert", path };
    let certificates = file.read_certificates()?;
    // A bundle may contain an expired CA beside the new one, so only a bundle of expired CAs is an error. rustls does not check this.
    let dates: Vec<_> = certificates.iter().map(|certificate| file.check_validity(certificate, now)).collect();
    if dates.iter().all(Result::is_err) {
        dates.into_iter().collect::<Result<(), _>>()?;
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
    cert: Option<&Path>,
    key: Option<&Path>,
    provider: &CryptoProvider,
    now: i64,
) -> Result<Option<Arc<CertifiedKey>>, TlsFileError> {
    let (cert, key) = match (cert, key) {
        (None, None) => return Ok(None),
        (Some(path), None) => {
            return Err(TlsFile { setting: "cert", path }.file_error(TlsFileProblem::MissingPartner { setting: "key" }));
        }
        (None, Some(path)) => {
            return Err(TlsFile { setting: "key", path }.file_error(TlsFileProblem::MissingPartner { setting: "cert" }));
        }
        (Some(cert), Some(key)) => (TlsFile { setting: "cert", path: cert }, TlsFile { setting: "key", path: key }),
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

/// Reads the certificates of a file, with their validity.
///
/// # Errors
/// The file has no usable certificate.
pub fn read_certificate_file(setting: &'static str, path: &Path) -> Result<Vec<CertificateFacts>, TlsFileError> {
    let certificates = TlsFile { setting, path }.read_certificates()?;
    Ok(certificates.iter().filter_map(CertificateFacts::from_der).collect())
}

/// Returns the current Unix time.
pub(super) fn unix_now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

/// Formats a Unix time.
pub(super) fn format_unix_time(seconds: i64) -> String {
    crate::units::format_rfc3339(seconds.saturating_mul(1_000_000_000))
}
