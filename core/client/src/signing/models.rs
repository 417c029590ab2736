//! The first certificates of a cluster, which have no other one to follow.

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};

use super::{GeneratedKey, PrivateKey, RenewalTerms};
use crate::rpc::CertificateFacts;

/// Returns a model for [`super::PrivateKey::issue_like`]: that of a member, or else that of a client.
pub fn build_model(is_for_member: bool) -> Option<CertificateFacts> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if is_for_member {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }

    CertificateFacts::from_der(
        params.self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).ok()?).ok()?.der(),
    )
}

/// Creates a root CA with a new key.
pub fn create_ca(common_name: &str, terms: RenewalTerms<'_>) -> Option<(CertificateFacts, GeneratedKey)> {
    let key = GeneratedKey::generate_like(&build_model(false)?)?;

    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

    let pair = KeyPair::from_pem(str::from_utf8(key.expose_pem()).ok()?).ok()?;
    let undated = CertificateFacts::from_der(params.self_signed(&pair).ok()?.der())?;
    Some((key.to_signer().renew(&undated, &undated, terms)?, key))
}

/// Creates a root CA with the key and the dates of another one. A certificate names its issuer in its signed part, so
/// whoever trusts only one of the two rejects the certificates of the other.
pub fn create_sibling_ca(common_name: &str, other: &CertificateFacts, key: &PrivateKey) -> Option<CertificateFacts> {
    let terms = RenewalTerms { not_before: other.not_before, not_after: other.not_after, added_names: &[] };
    let (model, _) = create_ca(common_name, terms)?;
    key.sign_as_own(&model, terms)
}
