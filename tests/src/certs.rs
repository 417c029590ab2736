//! Valid and invalid certificates, and the certificate authorities that issue them.

use std::path::{Path, PathBuf};

use etcdsh_core::rpc::CertificateFacts;
use etcdsh_core::signing::{PrivateKey, RenewalTerms};
use etcdsh_core::units::UtcTimestamp;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};

/// The validity period of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CertValidity {
    /// From 2020 to 2090.
    Current,
    /// Until the end of 2020.
    Expired,
    /// From 2090 on.
    NotYetValid,
}

impl CertValidity {
    fn set_dates(self, params: &mut CertificateParams) {
        let (from, to) = match self {
            CertValidity::Current => (2020, 2090),
            CertValidity::Expired => (2010, 2020),
            CertValidity::NotYetValid => (2090, 2095),
        };
        (params.not_before, params.not_after) = (date_time_ymd(from, 1, 1), date_time_ymd(to, 12, 31));
    }
}

/// A certificate with its key, as PEM files.
#[derive(Debug, Clone)]
pub struct CertFiles {
    /// The certificate.
    pub cert: PathBuf,
    pub key: PathBuf,
}

/// A CA that writes its files to a directory.
pub struct CertAuthority {
    directory: PathBuf,
    name: String,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl CertAuthority {
    /// Creates a CA. Its file names begin with `name`.
    pub fn new(directory: &Path, name: &str, validity: CertValidity) -> Self {
        let mut params = with_common_name(name);
        validity.set_dates(&mut params);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let issuer = CertifiedIssuer::self_signed(params, key).expect("an authority");
        CertAuthority { directory: directory.to_owned(), name: name.to_owned(), issuer }
    }

    /// Writes the CA's certificate, and returns its path.
    pub fn write_cacert(&self) -> PathBuf {
        write_file(&self.directory, &format!("{}-ca.crt", self.name), &self.issuer.pem())
    }

    /// Writes the CA's key beside its certificate.
    pub fn write_key(&self) -> PathBuf {
        write_file(&self.directory, &format!("{}-ca.key", self.name), &self.issuer.key().serialize_pem())
    }

    /// Issues a client certificate.
    pub fn issue_client(&self, name: &str, validity: CertValidity) -> CertFiles {
        self.issue(name, &[], &[ExtendedKeyUsagePurpose::ClientAuth], validity)
    }

    /// Issues a server certificate for these DNS names and IP addresses.
    pub fn issue_server(&self, name: &str, names: &[&str], validity: CertValidity) -> CertFiles {
        self.issue(name, names, &[ExtendedKeyUsagePurpose::ServerAuth], validity)
    }

    /// Issues a certificate that members show to clients and to each other.
    pub fn issue_member(&self, name: &str, names: &[&str], validity: CertValidity) -> CertFiles {
        self.issue(name, names, &[ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth], validity)
    }

    fn issue(
        &self,
        name: &str,
        names: &[&str],
        usages: &[ExtendedKeyUsagePurpose],
        validity: CertValidity,
    ) -> CertFiles {
        let mut params = with_common_name(name);
        validity.set_dates(&mut params);
        let names = names.iter().map(|name| (*name).to_owned());
        params.subject_alt_names =
            CertificateParams::new(names.collect::<Vec<_>>()).expect("valid names").subject_alt_names;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages.to_vec();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        let stem = format!("{}-{name}", self.name);
        CertFiles {
            cert: write_file(&self.directory, &format!("{stem}.crt"), &certificate.pem()),
            key: write_file(&self.directory, &format!("{stem}.key"), &key.serialize_pem()),
        }
    }
}

fn with_common_name(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

/// Writes a file, and returns its path.
pub fn write_file(directory: &Path, name: &str, content: &str) -> PathBuf {
    let path = directory.join(name);
    std::fs::write(&path, content).expect("a file in the test's own directory");
    path
}

/// Takes a certificate, its CA and the CA's key as PEM, and returns the certificate with an expiry that is this far
/// from now.
pub fn set_expiry(pem: &str, seconds: i64) -> String {
    let certificates = CertificateFacts::parse_pem(pem);
    let keys = PrivateKey::parse_pem(pem.as_bytes()).expect("a key");
    let after = |seconds: i64| UtcTimestamp(UtcTimestamp::now().0 + seconds * 1_000_000_000);
    let terms = RenewalTerms { not_before: after(-365 * 86_400), not_after: after(seconds), added_names: &[] };
    keys[0].renew(&certificates[0], &certificates[1], terms).expect("the CA has signed it").to_pem()
}
