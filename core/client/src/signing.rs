//! Verifies certificates, and signs them again. The parts of a certificate are copied as DER, so whatever is not
//! replaced stays byte for byte.

mod issue;
mod models;

use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use chrono::Datelike;
use rustls::SignatureScheme;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::server::ParsedCertificate;
use rustls::sign::SigningKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{
    AlgorithmIdentifier, CertificateDer, CertificateRevocationListDer, DnsName, PrivateKeyDer, UnixTime, alg_id,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;
use yasna::models::TaggedDerValue;
use yasna::tags::{TAG_GENERALIZEDTIME, TAG_INTEGER, TAG_SEQUENCE, TAG_UTCTIME};
use yasna::{PCBit, Tag};

use crate::file::to_hex;
use crate::rpc::CertificateFacts;
use crate::units::UtcTimestamp;
pub use issue::{CertificateHolder, GeneratedKey};
pub use models::{build_model, create_ca, create_sibling_ca};

const ALGORITHMS: [(SignatureScheme, AlgorithmIdentifier); 10] = [
    (SignatureScheme::RSA_PKCS1_SHA256, alg_id::RSA_PKCS1_SHA256),
    (SignatureScheme::RSA_PKCS1_SHA384, alg_id::RSA_PKCS1_SHA384),
    (SignatureScheme::RSA_PKCS1_SHA512, alg_id::RSA_PKCS1_SHA512),
    (SignatureScheme::RSA_PSS_SHA256, alg_id::RSA_PSS_SHA256),
    (SignatureScheme::RSA_PSS_SHA384, alg_id::RSA_PSS_SHA384),
    (SignatureScheme::RSA_PSS_SHA512, alg_id::RSA_PSS_SHA512),
    (SignatureScheme::ECDSA_NISTP256_SHA256, alg_id::ECDSA_SHA256),
    (SignatureScheme::ECDSA_NISTP384_SHA384, alg_id::ECDSA_SHA384),
    (SignatureScheme::ECDSA_NISTP521_SHA512, alg_id::ECDSA_SHA512),
    (SignatureScheme::ED25519, alg_id::ED25519),
];
/// The OID 2.5.29.17 of the subject alternative names, as DER.
const NAMES_OID: &[u8] = &[6, 3, 0x55, 0x1d, 0x11];
/// The first field of a certificate with extensions, as DER.
const VERSION_3: &[u8] = &[0xa0, 3, 2, 1, 2];

impl CertificateFacts {
    fn parse(&self) -> Option<X509Certificate<'_>> {
        Some(X509Certificate::from_der(&self.der).ok()?.1)
    }

    /// Returns its SHA-256 in hex.
    pub fn fingerprint(&self) -> String {
        to_hex(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &self.der).as_ref())
    }

    pub fn is_valid_at(&self, time: UtcTimestamp) -> bool {
        (self.not_before..=self.not_after).contains(&time)
    }

    /// Returns whether its extended key usage, if it has one, allows a server to present it.
    pub fn is_for_servers(&self) -> bool {
        let Some(parsed) = self.parse() else { return false };
        parsed
            .extended_key_usage()
            .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.server_auth || usage.value.any))
    }

    /// Returns whether it may sign others. A certificate of version 1 cannot say that.
    pub fn is_ca(&self) -> bool {
        self.parse().is_some_and(|parsed| parsed.is_ca() || (parsed.version().0 == 0 && self.issuer == self.subject))
    }

    /// Returns whether both have the same subject and key, as a certificate and its renewal do.
    pub fn is_version_of(&self, other: &Self) -> bool {
        self.subject == other.subject && self.has_key_of(other)
    }

    pub fn has_key_of(&self, other: &Self) -> bool {
        let Some(own) = self.parse() else { return false };
        other.parse().is_some_and(|other| own.public_key().raw == other.public_key().raw)
    }

    pub fn is_signed_by(&self, ca: &Self) -> bool {
        self.verify_signature(ca) == Some(true)
    }

    /// Returns whether a CA has signed it; none if the names match, but the algorithm is not supported.
    fn verify_signature(&self, ca: &Self) -> Option<bool> {
        if self.issuer != ca.subject {
            return Some(false);
        }

        let own = self.parse()?;
        let ca = ca.parse()?;
        let algorithm = read_content(split_sequence(&self.der)?.get(1)?)?;
        let supported = default_provider().signature_verification_algorithms.all.iter();
        let fitting = supported.filter(|verifier| *verifier.signature_alg_id() == *algorithm);

        let key = &ca.public_key().subject_public_key.data;
        fitting
            .map(|verifier| {
                verifier.verify_signature(key, own.tbs_certificate.as_ref(), &own.signature_value.data).is_ok()
            })
            .max()
    }

    /// Returns whether it has a name that the name constraints of its CA forbid.
    pub fn violates_constraints(&self, ca: &Self) -> bool {
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates([ca.der.clone()]);
        let Ok(parsed) = ParsedCertificate::try_from(&self.der) else { return false };
        let algorithms = default_provider().signature_verification_algorithms.all;
        rustls::client::verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], UnixTime::now(), algorithms)
            .is_err_and(|error| format!("{error:?}").contains("NameConstraintViolation"))
    }

    pub fn to_pem(&self) -> String {
        let lines: String = self.der.chunks(48).map(|part| BASE64_STANDARD.encode(part) + "\n").collect();
        format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
    }
}

/// Finds the trusted certificate that vouches for a chain, and expires last. Dates are not checked, and a signature
/// that cannot be verified counts as valid.
pub fn find_trust_anchor<'t>(
    chain: &[CertificateFacts],
    trusted: &'t [CertificateFacts],
) -> Option<&'t CertificateFacts> {
    let mut current = chain.first()?;
    for _ in chain {
        let is_issuer = |ca: &CertificateFacts| current.verify_signature(ca) != Some(false);
        let anchor = trusted.iter().filter(|ca| *ca == current || is_issuer(ca)).max_by_key(|ca| ca.not_after);
        if anchor.is_some() {
            return anchor;
        }
        current = chain.iter().find(|ca| is_issuer(ca))?;
    }
    None
}

/// Returns the blocks of a PEM file that Go sees. It silently skips a block whose first or last line has anything else,
/// such as a byte order mark, or the next block after `cat` of a file without a final line end.
pub fn split_pem(text: &str) -> Vec<&str> {
    let mut blocks = Vec::new();
    let mut begun = None;
    let mut start = 0;
    for line in text.split_inclusive('\n') {
        let end = start + line.len();
        if let Some(label) = line.trim_end().strip_prefix("-----BEGIN ") {
            begun = Some((start, label));
        } else if let Some(label) = line.trim_end().strip_prefix("-----END ")
            && let Some((first, begun_label)) = begun.take()
            && label == begun_label
        {
            blocks.extend(text.get(first..end));
        }
        start = end;
    }
    blocks
}

/// Replaces the certificate with this fingerprint in a PEM file, and keeps everything else. Returns none if it is not
/// there.
pub fn replace_in_pem(file: &[u8], fingerprint: &str, new: &CertificateFacts) -> Option<Vec<u8>> {
    let mut result = Vec::new();
    let mut block_start = 0;
    let mut is_found = false;
    for line in file.split_inclusive(|byte| *byte == b'\n') {
        if line.starts_with(b"-----BEGIN ") {
            block_start = result.len();
        }
        result.extend_from_slice(line);
        if line.starts_with(b"-----END CERTIFICATE-----")
            && let Ok(der) = CertificateDer::from_pem_slice(result.get(block_start..)?)
            && CertificateFacts::from_der(&der).is_some_and(|old| old.fingerprint() == fingerprint)
        {
            result.truncate(block_start);
            result.extend(new.to_pem().bytes());
            is_found = true;
        }
    }

    if is_found { Some(result) } else { None }
}

/// A certificate revocation list.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RevocationList {
    serials: Vec<String>,
    /// True for PEM and for version 1, which etcd reads only up to 3.5.
    pub has_old_format: bool,
}

impl RevocationList {
    pub fn parse(file: &[u8]) -> Option<Self> {
        let from_pem = CertificateRevocationListDer::from_pem_slice(file).ok();
        let (_, list) = CertificateRevocationList::from_der(from_pem.as_deref().unwrap_or(file)).ok()?;
        let serials = list.iter_revoked_certificates().map(|revoked| to_hex(revoked.raw_serial())).collect();
        Some(RevocationList { serials, has_old_format: from_pem.is_some() || list.version().is_none() })
    }

    /// Like etcd, this compares only the serial number.
    pub fn contains(&self, certificate: &CertificateFacts) -> bool {
        certificate.parse().is_some_and(|parsed| self.serials.contains(&to_hex(parsed.raw_serial())))
    }
}

/// What a renewal changes besides the serial number and the signature.
#[derive(Debug, Clone, Copy)]
pub struct RenewalTerms<'t> {
    pub not_before: UtcTimestamp,
    pub not_after: UtcTimestamp,
    pub added_names: &'t [String],
}

/// Returns a host name or an IP address in the form of [`CertificateFacts::names`]; none if it is neither.
pub fn normalize_name(name: &str) -> Option<String> {
    if let Ok(address) = name.parse::<IpAddr>() {
        return Some(address.to_string());
    }
    let is_valid = DnsName::try_from(name.strip_prefix("*.").unwrap_or(name)).is_ok() && !name.ends_with('.');
    if is_valid { Some(name.to_ascii_lowercase()) } else { None }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyProblem {
    #[error("is encrypted")]
    Encrypted,
    #[error("contains no private key in PEM format")]
    Absent,
    #[error("contains an unsupported key")]
    Unsupported,
}

/// A private key in memory. It can be neither printed nor serialized.
#[derive(Clone)]
pub struct PrivateKey(Arc<dyn SigningKey>);

impl PrivateKey {
    /// Reads all keys of a PEM file.
    ///
    /// # Errors
    /// It has none, or one that cannot be used.
    pub fn parse_pem(file: &[u8]) -> Result<Vec<Self>, KeyProblem> {
        let contains = |text: &[u8]| file.windows(text.len()).any(|part| part == text);
        if contains(b"BEGIN ENCRYPTED PRIVATE KEY") || contains(b"Proc-Type: 4,ENCRYPTED") {
            return Err(KeyProblem::Encrypted);
        }

        let mut keys = Vec::new();
        for der in PrivateKeyDer::pem_slice_iter(file).map_while(Result::ok) {
            let key = default_provider().key_provider.load_private_key(der);
            keys.push(PrivateKey(key.map_err(|_| KeyProblem::Unsupported)?));
        }
        if keys.is_empty() { Err(KeyProblem::Absent) } else { Ok(keys) }
    }

    pub fn belongs_to(&self, certificate: &CertificateFacts) -> bool {
        let Some(own) = self.0.public_key() else { return false };
        certificate.parse().is_some_and(|parsed| *own == *parsed.public_key().raw)
    }

    /// Signs a certificate again. Returns none unless this is the key of the CA, and the CA has signed the certificate.
    pub fn renew(
        &self,
        old: &CertificateFacts,
        ca: &CertificateFacts,
        terms: RenewalTerms<'_>,
    ) -> Option<CertificateFacts> {
        // Nothing depends on the signature of a root CA, so its algorithm may be one that is obsolete, such as SHA-1.
        if old != ca && !old.is_signed_by(ca) {
            return None;
        }

        let mut fields = split_sequence(split_sequence(&old.der)?.first()?)?;
        if !terms.added_names.is_empty() {
            add_names(&mut fields, terms.added_names)?;
        }

        // Certificates may name the serial number of their CA, and OpenSSL then accepts no other.
        let new = self.sign_fields(fields, !old.is_version_of(ca), terms)?;
        if new.is_signed_by(ca) && new.is_version_of(old) { Some(new) } else { None }
    }

    /// Sets the validity in the fields of a certificate, and signs them.
    fn sign_fields(
        &self,
        mut fields: Vec<Vec<u8>>,
        needs_new_serial: bool,
        terms: RenewalTerms<'_>,
    ) -> Option<CertificateFacts> {
        let serial_at = usize::from(has_tag(fields.first()?, Tag::context(0)));
        let [serial, algorithm, _issuer, validity, ..] = fields.get_mut(serial_at..)? else { return None };

        if needs_new_serial {
            let random: [u8; 15] = aws_lc_rs::rand::generate(&aws_lc_rs::rand::SystemRandom::new()).ok()?.expose();
            *serial = encode(TAG_INTEGER, PCBit::Primitive, &[&[0x40], &random[..]].concat());
        }
        *validity = join_sequence(&[encode_time(terms.not_before), encode_time(terms.not_after)]);

        // The algorithm stays the same, if the key can sign with it.
        let usable = ALGORITHMS
            .iter()
            .filter_map(|(scheme, id)| Some((self.0.choose_scheme(&[*scheme])?, join_sequence(&[id.to_vec()]))));
        let (signer, chosen) = usable.min_by_key(|(_, id)| *id != *algorithm)?;
        algorithm.clone_from(&chosen);

        let signed = join_sequence(&fields);
        let signature = signer.sign(&signed).ok()?;
        let signature = yasna::construct_der(|writer| writer.write_bitvec_bytes(&signature, signature.len() * 8));
        CertificateFacts::from_der(&join_sequence(&[signed, chosen, signature]).into())
    }
}

/// Appends subject alternative names. A certificate of version 1 has no extensions, so it becomes one of version 3.
fn add_names(fields: &mut Vec<Vec<u8>>, added: &[String]) -> Option<()> {
    fields.retain(|field| !has_tag(field, Tag::context(0)));
    fields.insert(0, VERSION_3.to_vec());
    let mut extensions = match fields.pop_if(|last| has_tag(last, Tag::context(3))) {
        Some(tagged) => split_sequence(&read_content(&tagged)?)?,
        None => Vec::new(),
    };

    let encode_value = |names: &[Vec<u8>]| yasna::construct_der(|writer| writer.write_bytes(&join_sequence(names)));
    let has_names = |extension: &[u8]| read_content(extension).is_some_and(|content| content.starts_with(NAMES_OID));
    if !extensions.iter().any(|extension| has_names(extension)) {
        extensions.push(join_sequence(&[NAMES_OID.to_vec(), encode_value(&[])]));
    }
    let extension = extensions.iter_mut().find(|extension| has_names(extension))?;

    let mut parts = split_sequence(extension)?;
    let mut names = split_sequence(&read_content(&parts.pop()?)?)?;
    for name in added {
        names.push(match name.parse() {
            Ok(IpAddr::V4(address)) => encode(Tag::context(7), PCBit::Primitive, &address.octets()),
            Ok(IpAddr::V6(address)) => encode(Tag::context(7), PCBit::Primitive, &address.octets()),
            Err(_) => encode(Tag::context(2), PCBit::Primitive, name.as_bytes()),
        });
    }

    parts.push(encode_value(&names));
    *extension = join_sequence(&parts);
    fields.push(encode(Tag::context(3), PCBit::Constructed, &join_sequence(&extensions)));
    Some(())
}

fn split_sequence(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    yasna::parse_der(der, |reader| reader.collect_sequence_of(|item| item.read_der())).ok()
}

fn join_sequence(parts: &[Vec<u8>]) -> Vec<u8> {
    encode(TAG_SEQUENCE, PCBit::Constructed, &parts.concat())
}

fn read_content(der: &[u8]) -> Option<Vec<u8>> {
    Some(yasna::parse_der(der, |reader| reader.read_tagged_der()).ok()?.value().to_vec())
}

fn has_tag(der: &[u8], tag: Tag) -> bool {
    yasna::parse_der(der, |reader| reader.read_tagged_der()).is_ok_and(|value| value.tag() == tag)
}

fn encode(tag: Tag, form: PCBit, content: &[u8]) -> Vec<u8> {
    let value = TaggedDerValue::from_tag_pc_and_bytes(tag, form, content.to_vec());
    yasna::construct_der(|writer| writer.write_tagged_der(&value))
}

/// RFC 5280 prescribes the form by the year.
fn encode_time(time: UtcTimestamp) -> Vec<u8> {
    let time = chrono::DateTime::from_timestamp_nanos(time.0);
    let (tag, format) =
        if time.year() < 2050 { (TAG_UTCTIME, "%y%m%d%H%M%SZ") } else { (TAG_GENERALIZEDTIME, "%Y%m%d%H%M%SZ") };
    encode(tag, PCBit::Primitive, time.format(format).to_string().as_bytes())
}
