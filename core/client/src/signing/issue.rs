//! Issues a certificate with a new key, after the pattern of another one.

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::{self, KeySize};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1_SIGNING, EcdsaKeyPair};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use x509_parser::extensions::ParsedExtension;
use x509_parser::public_key::PublicKey;
use yasna::tags::{TAG_SET, TAG_UTF8STRING};
use yasna::{PCBit, Tag};
use zeroize::Zeroizing;

use super::{
    NAMES_OID, PrivateKey, RenewalTerms, VERSION_3, add_names, encode, has_tag, join_sequence, read_content,
    split_sequence,
};
use crate::rpc::CertificateFacts;

/// The OID of the organizational unit, as DER.
const UNIT_OID: &[u8] = &[6, 3, 0x55, 4, 11];
/// The OIDs of the common name, the subject and authority key identifiers, and the extended key usage, as DER.
const COMMON_NAME_OID: &[u8] = &[6, 3, 0x55, 4, 3];
const KEY_ID_OID: &[u8] = &[6, 3, 0x55, 0x1d, 0x0e];
const CA_KEY_ID_OID: &[u8] = &[6, 3, 0x55, 0x1d, 0x23];
const USAGE_OID: &[u8] = &[6, 3, 0x55, 0x1d, 0x25];
/// The OIDs of server and client authentication, as DER.
const SERVER_USAGE: &[u8] = &[6, 8, 0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_USAGE: &[u8] = &[6, 8, 0x2b, 6, 1, 5, 5, 7, 3, 2];

/// A private key that was just generated. It can be neither printed nor serialized.
#[derive(Clone)]
pub struct GeneratedKey {
    key: PrivateKey,
    pem: Zeroizing<String>,
}

impl GeneratedKey {
    /// Generates a key of the kind and strength that a certificate has, because the cipher suites may allow no other.
    pub fn generate_like(model: &CertificateFacts) -> Option<Self> {
        let der = match model.parse()?.public_key().parsed() {
            Ok(PublicKey::RSA(key)) => {
                let size = match key.key_size() {
                    ..=2048 => KeySize::Rsa2048,
                    2049..=3072 => KeySize::Rsa3072,
                    _ => KeySize::Rsa4096,
                };
                rsa::KeyPair::generate(size).ok()?.as_der().ok()?.as_ref().to_vec()
            }
            other => {
                let is_large = matches!(other, Ok(PublicKey::EC(point)) if point.key_size() > 256);
                let curve = if is_large { &ECDSA_P384_SHA384_ASN1_SIGNING } else { &ECDSA_P256_SHA256_ASN1_SIGNING };
                EcdsaKeyPair::generate_pkcs8(curve, &SystemRandom::new()).ok()?.as_ref().to_vec()
            }
        };
        let der = Zeroizing::new(der);

        let mut pem = Zeroizing::new(String::with_capacity(der.len() * 2 + 64));
        pem.push_str("-----BEGIN PRIVATE KEY-----\n");
        for part in der.chunks(48) {
            BASE64_STANDARD.encode_string(part, &mut pem);
            pem.push('\n');
        }
        pem.push_str("-----END PRIVATE KEY-----\n");

        let key = PrivateKey::parse_pem(pem.as_bytes()).ok()?.pop()?;
        Some(GeneratedKey { key, pem })
    }

    pub fn to_signer(&self) -> PrivateKey {
        self.key.clone()
    }

    /// Returns the content of its file.
    pub fn expose_pem(&self) -> &[u8] {
        self.pem.as_bytes()
    }
}

/// Whom a new certificate is for.
#[derive(Clone, Copy)]
pub struct CertificateHolder<'h> {
    pub key: &'h GeneratedKey,
    pub common_name: Option<&'h str>,
    /// True if that name becomes the organizational unit, so that the subject has no common name.
    pub omits_common_name: bool,
    /// True if it is presented both as a server and as a client.
    pub needs_both_usages: bool,
}

impl PrivateKey {
    /// Signs a certificate that has only the added names, and otherwise the subject and extensions of the model.
    /// Returns none unless this is the key of the CA.
    pub fn issue_like(
        &self,
        model: &CertificateFacts,
        ca: &CertificateFacts,
        holder: CertificateHolder<'_>,
        terms: RenewalTerms<'_>,
    ) -> Option<CertificateFacts> {
        let mut fields = split_sequence(split_sequence(&model.der)?.first()?)?;
        fields.retain(|field| !has_tag(field, Tag::context(0)));
        fields.insert(0, VERSION_3.to_vec());

        let [_version, _serial, _algorithm, issuer, _validity, subject, key, ..] = &mut fields[..] else {
            return None;
        };
        *issuer = ca.parse()?.subject().as_raw().to_vec();
        if let Some(name) = holder.common_name {
            *subject =
                replace_common_name(subject, name, if holder.omits_common_name { UNIT_OID } else { COMMON_NAME_OID })?;
        }
        *key = holder.key.key.0.public_key()?.to_vec();

        let lacks_usage = holder.needs_both_usages && !(model.is_for_servers() && model.is_for_clients());
        replace_extensions(&mut fields, ca, lacks_usage)?;
        if !terms.added_names.is_empty() {
            add_names(&mut fields, terms.added_names)?;
        }

        let new = self.sign_fields(fields, true, terms)?;
        if new.is_signed_by(ca) && holder.key.key.belongs_to(&new) { Some(new) } else { None }
    }

    /// Gives a self-signed certificate this key in place of its own.
    pub(super) fn sign_as_own(&self, model: &CertificateFacts, terms: RenewalTerms<'_>) -> Option<CertificateFacts> {
        let mut fields = split_sequence(split_sequence(&model.der)?.first()?)?;
        let [_version, _serial, _algorithm, _issuer, _validity, _subject, key, ..] = &mut fields[..] else {
            return None;
        };
        *key = self.0.public_key()?.to_vec();
        self.sign_fields(fields, true, terms)
    }
}

/// Replaces the common name by an attribute with this OID.
fn replace_common_name(subject: &[u8], name: &str, oid: &[u8]) -> Option<Vec<u8>> {
    let attribute = join_sequence(&[oid.to_vec(), encode(TAG_UTF8STRING, PCBit::Primitive, name.as_bytes())]);
    let new = encode(TAG_SET, PCBit::Constructed, &attribute);

    let mut parts = split_sequence(subject)?;
    parts.retain(|part| {
        let attribute = read_content(part).and_then(|set| read_content(&set));
        *part != new && !attribute.is_some_and(|attribute| attribute.starts_with(COMMON_NAME_OID))
    });
    parts.push(new);
    Some(join_sequence(&parts))
}

/// Removes the extensions that identify the model, and names the key of the CA.
fn replace_extensions(fields: &mut Vec<Vec<u8>>, ca: &CertificateFacts, sets_both_usages: bool) -> Option<()> {
    let Some(tagged) = fields.pop_if(|last| has_tag(last, Tag::context(3))) else { return Some(()) };
    let mut extensions = split_sequence(&read_content(&tagged)?)?;

    let has_oid = |extension: &[u8], oid: &[u8]| read_content(extension).is_some_and(|part| part.starts_with(oid));
    extensions.retain(|extension| ![NAMES_OID, KEY_ID_OID, CA_KEY_ID_OID].iter().any(|oid| has_oid(extension, oid)));
    for extension in ca.parse()?.extensions() {
        if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
            let value = join_sequence(&[encode(Tag::context(0), PCBit::Primitive, id.0)]);
            extensions.push(build_extension(CA_KEY_ID_OID, &value));
        }
    }

    if sets_both_usages {
        extensions.retain(|extension| !has_oid(extension, USAGE_OID));
        let usages = join_sequence(&[SERVER_USAGE.to_vec(), CLIENT_USAGE.to_vec()]);
        extensions.push(build_extension(USAGE_OID, &usages));
    }

    if !extensions.is_empty() {
        fields.push(encode(Tag::context(3), PCBit::Constructed, &join_sequence(&extensions)));
    }
    Some(())
}

fn build_extension(oid: &[u8], value: &[u8]) -> Vec<u8> {
    join_sequence(&[oid.to_vec(), yasna::construct_der(|writer| writer.write_bytes(value))])
}
