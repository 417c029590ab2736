//! Checks of the TLS files on the members' hosts, other than their dates and names.

use etcdsh_base::codes;
use etcdsh_base::severity::Severity::{Error, Warning};
use etcdsh_base::units::{escape_word, format_minutes};
use etcdsh_base::version::Version;
use etcdsh_client::signing::find_trust_anchor;
use etcdsh_host::tls_files::{HostTlsFile, TlsFiles, TlsRole};

use super::certificates::suggest_ca_renewal;
use crate::diagnosis::facts::{ClusterFacts, MemberFacts};
use crate::diagnosis::finding::{ClusterFinding, FindingCode, RefusedPlans, finding_codes};
use crate::refusal::RefusalCode;
use crate::view::{MemberVerdict, MemberView};

finding_codes! {
    175 CERT_FILE_INVALID,
    205 CERT_REJECTED,
    222 AUTHORITY_NOT_LOADED,
    224 CRL_FORMAT_OLD,
}

const FIRST_WITHOUT_OLD_CRLS: Version = Version::new(3, 6, 0);

pub(super) fn check_subject(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    for (member, known) in facts.each_member() {
        let Some(tls) = known.tls_files() else { continue };

        let mut own = Vec::new();
        let mut not_loaded = Vec::new();
        for file in tls.files.iter().filter(|file| !matches!(file.role, TlsRole::Client | TlsRole::Kubernetes)) {
            // A restart would not cure a wrong file.
            if let Some(finding) = check_fault(file).or_else(|| check_ca(facts, file)) {
                own.push(finding);
            } else if let Some(finding) = check_loaded(facts, member, file) {
                // Of a CA file that both ports share, the finding for the client port can say more.
                if file.role == TlsRole::ClientCa || !not_loaded.contains(&&file.link) {
                    own.push(finding);
                }
                not_loaded.push(&file.link);
            }
        }

        // A member that rejects this client does not tell its version.
        let assumed = rejects_client(member).then_some(FIRST_WITHOUT_OLD_CRLS);
        own.extend(check_crl_format(known, member.etcd_version().or(facts.view.oldest_version()).or(assumed)));
        own.extend(check_stopped_server(facts, member, tls));
        own.extend(check_usages(facts, tls));
        own.extend(check_peers(facts, tls));
        own.extend(check_revocations(facts, tls));

        for finding in own.into_iter().map(|finding| finding.for_member(member)) {
            // One file often serves both ports.
            if !found.iter().any(|earlier| earlier.member_id == finding.member_id && earlier.message == finding.message)
            {
                found.push(finding);
            }
        }
    }
}

fn build_obstacle(code: FindingCode, message: String, remedy: &str) -> ClusterFinding {
    ClusterFinding::new(Error, code, message, remedy).refuse_plans(RefusalCode::CertInvalid, RefusedPlans::OwnStart)
}

fn check_fault(file: &HostTlsFile) -> Option<ClusterFinding> {
    let message = format!("etcd cannot use its TLS files: {}", file.fault.as_ref()?);
    let repair = file.repair.as_deref().unwrap_or("put the right file there");
    Some(build_obstacle(FindingCode::CERT_FILE_INVALID, message, &format!("{repair} before the member starts again")))
}

fn rejects_client(member: &MemberView) -> bool {
    member.has_failed_with(&[codes::TLS_CLIENT_CERTIFICATE_REJECTED])
}

fn check_loaded(facts: &ClusterFacts, member: &MemberView, file: &HostTlsFile) -> Option<ClusterFinding> {
    if !file.is_not_loaded {
        return None;
    }

    let is_rejected = file.role == TlsRole::ClientCa && rejects_client(member);
    let message = format!(
        "the CA file {} was changed after etcd started, and etcd still uses the old content{}",
        escape_word(&file.link),
        if is_rejected { ", with which it rejects this client" } else { "" }
    );
    let only = if is_rejected && facts.view.has_quorum() {
        format!(" --members {}", member.member.command_name())
    } else {
        String::new()
    };
    let remedy = format!("run `rolling-restart{only}`; etcd reads this file only at startup");
    Some(ClusterFinding::new(
        if is_rejected { Error } else { Warning },
        FindingCode::AUTHORITY_NOT_LOADED,
        message,
        remedy,
    ))
}

/// Reports a revocation list that etcd 3.6 cannot read. That is an error if the member runs, or will run, such a
/// version.
pub(super) fn check_crl_format(known: &MemberFacts, version: Option<Version>) -> Option<ClusterFinding> {
    let files = &known.tls_files()?.files;
    let file = files.iter().find(|file| file.revoked.as_ref().is_some_and(|list| list.has_old_format))?;

    let message = format!(
        "the revocation list {} is in PEM format or of version 1, with which etcd 3.6 and later reject every connection",
        escape_word(&file.link)
    );
    let remedy = "replace the file by a list of version 2 in DER format; `openssl crl -outform der` converts PEM";
    Some(if version.is_some_and(|version| version >= FIRST_WITHOUT_OLD_CRLS) {
        build_obstacle(FindingCode::CRL_FORMAT_OLD, message, remedy)
    } else {
        ClusterFinding::new(Warning, FindingCode::CRL_FORMAT_OLD, message, remedy)
    })
}

/// Checks that a CA file vouches for someone who connects: for a member, or for this client.
fn check_ca(facts: &ClusterFacts, file: &HostTlsFile) -> Option<ClusterFinding> {
    let (mut chains, whose): (Vec<_>, _) = match file.role {
        TlsRole::ClientCa => (vec![&facts.own_certificates], "the configured client certificate"),
        TlsRole::PeerCa if facts.members.len() > 1 => {
            let peers = facts.members.iter().filter_map(|known| known.tls_files()?.find(TlsRole::Peer));
            (peers.map(|peer| &peer.certificates).collect(), "any peer certificate")
        }
        _ => return None,
    };
    chains.retain(|chain| !chain.is_empty());
    if chains.is_empty() || file.certificates.is_empty() {
        return None;
    }

    let path = escape_word(&file.link);
    let anchors = chains.iter().filter_map(|chain| find_trust_anchor(chain, &file.certificates));
    let Some(anchor) = anchors.min_by_key(|ca| ca.not_after) else {
        let message = format!("no CA in {path} has signed {whose}");
        return Some(build_obstacle(FindingCode::CERT_REJECTED, message, ADD_CA));
    };
    if anchor.not_after >= facts.now {
        return None;
    }

    let message = format!("the CA in {path} expired on {}", format_minutes(anchor.not_after.0));
    Some(build_obstacle(FindingCode::AUTHORITY_EXPIRING, message, &suggest_ca_renewal(facts)))
}

/// Checks that this client would accept a member. For one that runs, the connection shows that.
fn check_stopped_server(facts: &ClusterFacts, member: &MemberView, tls: &TlsFiles) -> Option<ClusterFinding> {
    let file = tls.find(TlsRole::Server).filter(|file| !file.certificates.is_empty())?;
    let is_unknown =
        !facts.authorities.is_empty() && find_trust_anchor(&file.certificates, &facts.authorities).is_none();
    if !is_unknown || facts.view.assess_member(member) != MemberVerdict::Down {
        return None;
    }

    let message =
        format!("no CA in the profile's `cacert` has signed the server certificate {}", escape_word(&file.link));
    Some(build_obstacle(FindingCode::CERT_REJECTED, message, ADD_CA))
}

const ADD_CA: &str = "add the right CA to that file, or replace the certificate, before the member starts again";

/// Checks that a member would accept the peer certificates of the others.
fn check_peers(facts: &ClusterFacts, tls: &TlsFiles) -> Option<ClusterFinding> {
    let trusted =
        tls.find(TlsRole::PeerCa).filter(|ca| !ca.certificates.is_empty() && check_ca(facts, ca).is_none())?;
    for (other, known) in facts.each_member() {
        let Some(files) = known.tls_files().filter(|files| !std::ptr::eq(*files, tls)) else { continue };
        let name = other.member.display_name();

        let mut presented = [TlsRole::Peer, TlsRole::PeerClient].into_iter().filter_map(|role| files.find(role));
        if presented.any(|file| {
            !file.certificates.is_empty() && find_trust_anchor(&file.certificates, &trusted.certificates).is_none()
        }) {
            let message = format!("no CA in {} has signed the peer certificate of {name}", escape_word(&trusted.link));
            let finding = ClusterFinding::new(Error, FindingCode::CERT_REJECTED, message, ADD_CA);
            return Some(finding.refuse_plans(RefusalCode::CertInvalid, RefusedPlans::NewLinks));
        }

        if let Some(leaf) = files.find_leaf(TlsRole::PeerClient).or(files.find_leaf(TlsRole::Peer))
            && !tls.allowed_names.is_empty()
            && !tls.allowed_names.contains(&leaf.common_name().unwrap_or_default())
        {
            let message = format!("--peer-cert-allowed-cn lacks the common name in the peer certificate of {name}");
            let remedy = "correct that setting, or issue peer certificates with an allowed name";
            let finding = ClusterFinding::new(Error, FindingCode::CERT_REJECTED, message, remedy);
            return Some(finding.refuse_plans(RefusalCode::CertInvalid, RefusedPlans::OwnRestart));
        }
    }
    None
}

fn check_usages(facts: &ClusterFacts, tls: &TlsFiles) -> Option<ClusterFinding> {
    let remedy = "issue a certificate with the extended key usages serverAuth and clientAuth";
    let lacks_client_usage = |ca, own, shared| {
        tls.find(ca).is_some()
            && tls.find_leaf(own).or(tls.find_leaf(shared)).is_some_and(|leaf| !leaf.is_for_clients())
    };
    let lacks_server_usage = |role| tls.find_leaf(role).is_some_and(|leaf| !leaf.is_for_servers());

    if facts.members.len() > 1
        && (lacks_server_usage(TlsRole::Peer)
            || lacks_client_usage(TlsRole::PeerCa, TlsRole::PeerClient, TlsRole::Peer))
    {
        let message = "the peer certificate lacks serverAuth or clientAuth, so other members reject it";
        let finding = ClusterFinding::new(Error, FindingCode::CERT_REJECTED, message, remedy);
        return Some(finding.refuse_plans(RefusalCode::CertInvalid, RefusedPlans::NewLinks));
    }

    if lacks_server_usage(TlsRole::Server) {
        let message = "the server certificate lacks serverAuth, so clients reject it".to_owned();
        return Some(build_obstacle(FindingCode::CERT_REJECTED, message, remedy));
    }

    if tls.has_gateway && lacks_client_usage(TlsRole::ClientCa, TlsRole::Gateway, TlsRole::Server) {
        let message = "the server certificate lacks clientAuth, so etcd's HTTP gateway fails once it reconnects; gRPC is not affected";
        return Some(ClusterFinding::new(Warning, FindingCode::CERT_REJECTED, message, remedy));
    }
    None
}

fn check_revocations(facts: &ClusterFacts, tls: &TlsFiles) -> Option<ClusterFinding> {
    let remedy = "issue a certificate with a new key";
    let mut lists =
        facts.members.iter().filter_map(|known| known.tls_files()?.find(TlsRole::PeerCrl)?.revoked.as_ref());
    if let Some(leaf) = tls.find_leaf(TlsRole::PeerClient).or(tls.find_leaf(TlsRole::Peer))
        && lists.any(|list| list.contains(leaf))
    {
        let finding = ClusterFinding::new(Error, FindingCode::CERT_REJECTED, "the peer certificate is revoked", remedy);
        return Some(finding.refuse_plans(RefusalCode::CertInvalid, RefusedPlans::NewLinks));
    }

    let is_revoked = tls.find(TlsRole::ClientCrl)?.revoked.as_ref()?.contains(facts.own_certificates.first()?);
    if !is_revoked {
        return None;
    }
    let message = "the configured client certificate is in the member's revocation list";
    Some(ClusterFinding::new(Error, FindingCode::CERT_REJECTED, message, remedy))
}
