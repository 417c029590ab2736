//! Checks of the TLS files on the members' hosts, other than their dates and names.

use etcdsh_base::codes;
use etcdsh_base::severity::Severity::{Error, Info, Warning};
use etcdsh_base::units::escape_word;
use etcdsh_base::version::Version;
use etcdsh_client::signing::find_trust_anchor;
use etcdsh_host::tls_files::{HostTlsFile, TlsFiles, TlsRole};

use super::certificates::suggest_ca_renewal;
use crate::diagnosis::facts::{ClusterFacts, MemberFacts};
use crate::diagnosis::finding::{ClusterFinding, FindingCode, RefusedPlans, finding_codes};
use crate::refusal::RefusalCode;
use crate::tls_prediction::{FIRST_WITHOUT_OLD_CRLS, TlsCause, TlsFault, TlsUse, predict_tls};
use crate::view::{MemberVerdict, MemberView};

finding_codes! {
    175 CERT_FILE_INVALID,
    205 CERT_REJECTED,
    222 AUTHORITY_NOT_LOADED,
    224 CRL_FORMAT_OLD,
}

const ADD_CA: &str = "add the right CA to that file, or replace the certificate, before the member starts again";

pub(super) fn check_subject(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    // Servers and clients may have different CAs on purpose.
    let mut faults = predict_tls(facts);
    faults.retain(|fault| !matches!(fault.broken, TlsUse::Gateway(_)));

    for (member, known) in facts.each_member() {
        let Some(tls) = known.tls_files() else { continue };
        let own_faults = || faults.iter().filter(|fault| fault.member == member.member.id);
        let mut own: Vec<_> = own_faults().filter_map(|fault| explain_fault(facts, member, tls, fault)).collect();

        let mut not_loaded = Vec::new();
        // A restart would not cure a wrong file.
        for file in tls.files.iter().filter(|file| !own_faults().any(|fault| is_of_ca_file(fault, file.role))) {
            // Of a CA file that both ports share, the finding for the client port can say more.
            if file.role == TlsRole::ClientCa || !not_loaded.contains(&&file.link) {
                own.extend(check_loaded(facts, member, file));
            }
            not_loaded.push(&file.link);
        }

        // A member that rejects this client does not tell its version.
        let assumed = rejects_client(member).then_some(FIRST_WITHOUT_OLD_CRLS);
        own.extend(check_crl_format(known, member.etcd_version().or(facts.view.oldest_version()).or(assumed)));
        own.extend(check_gateway(tls));

        for finding in own.into_iter().map(|finding| finding.for_member(member)) {
            // One file often serves both ports.
            if !found.iter().any(|earlier| earlier.member_id == finding.member_id && earlier.message == finding.message)
            {
                found.push(finding);
            }
        }
    }
}

/// Turns a fault into a finding. Dates, names and old revocation lists have checks that also warn in advance.
fn explain_fault(
    facts: &ClusterFacts,
    member: &MemberView,
    tls: &TlsFiles,
    fault: &TlsFault,
) -> Option<ClusterFinding> {
    let message = fault.message.clone();
    let correction = fault.cause.suggest_correction();
    let is_of_peers = matches!(fault.broken, TlsUse::Peers { .. });

    let (remedy, plans) = match fault.cause {
        TlsCause::File(role) => {
            let repair = tls.find(role)?.repair.as_deref().unwrap_or("put the right file there");
            let message = format!("etcd cannot use its TLS files: {message}");
            let remedy = format!("{repair} before the member starts again");
            return Some(build_obstacle(FindingCode::CERT_FILE_INVALID, message, &remedy));
        }
        TlsCause::CaExpired if is_of_peers || !fault.is_of_server => {
            return Some(build_obstacle(FindingCode::AUTHORITY_EXPIRING, message, &suggest_ca_renewal(facts)));
        }
        TlsCause::Untrusted if is_of_peers && trusts_any_peer(facts, tls) => (ADD_CA, Some(RefusedPlans::NewLinks)),
        // For a member that runs, the connection shows whether this client accepts it.
        TlsCause::Untrusted if is_of_peers || !fault.is_of_server || is_down(facts, member) => {
            (ADD_CA, Some(RefusedPlans::OwnStart))
        }
        TlsCause::Usage | TlsCause::Revoked if is_of_peers => (correction, Some(RefusedPlans::NewLinks)),
        TlsCause::Usage if fault.is_of_server => (correction, Some(RefusedPlans::OwnStart)),
        TlsCause::NotAllowed | TlsCause::NoCertificate if is_of_peers => {
            (correction, (!is_down(facts, member)).then_some(RefusedPlans::OwnRestart))
        }
        TlsCause::NotAllowed | TlsCause::Revoked => (correction, None),
        _ => return None,
    };

    let finding = ClusterFinding::new(Error, FindingCode::CERT_REJECTED, message, remedy);
    Some(match plans {
        Some(plans) => finding.refuse_plans(RefusalCode::CertInvalid, plans),
        None => finding,
    })
}

fn is_down(facts: &ClusterFacts, member: &MemberView) -> bool {
    facts.view.assess_member(member) == MemberVerdict::Down
}

/// A CA file that vouches for no member at all is wrong by itself, and harms only the starts of its own member.
fn trusts_any_peer(facts: &ClusterFacts, tls: &TlsFiles) -> bool {
    let mut peers = facts.members.iter().filter_map(|known| known.tls_files()?.find(TlsRole::Peer));
    let trusted = tls.find(TlsRole::PeerCa).map(|file| &file.certificates[..]).unwrap_or_default();
    peers.any(|peer| find_trust_anchor(&peer.certificates, trusted).is_some())
}

fn is_of_ca_file(fault: &TlsFault, role: TlsRole) -> bool {
    match (&fault.cause, fault.broken) {
        (TlsCause::File(own), _) => *own == role,
        (TlsCause::Untrusted | TlsCause::CaExpired, TlsUse::Peers { .. }) => role == TlsRole::PeerCa,
        (TlsCause::Untrusted | TlsCause::CaExpired, _) => role == TlsRole::ClientCa && !fault.is_of_server,
        _ => false,
    }
}

fn build_obstacle(code: FindingCode, message: String, remedy: &str) -> ClusterFinding {
    ClusterFinding::new(Error, code, message, remedy).refuse_plans(RefusalCode::CertInvalid, RefusedPlans::OwnStart)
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

/// The gateway connects to its own member, with the server certificate.
fn check_gateway(tls: &TlsFiles) -> Option<ClusterFinding> {
    let leaf = tls.find_leaf(TlsRole::Gateway).or(tls.find_leaf(TlsRole::Server))?;
    if !tls.has_gateway || tls.find(TlsRole::ClientCa).is_none() || leaf.is_for_clients() {
        return None;
    }

    let message = "the server certificate lacks clientAuth, so etcd's HTTP gateway fails once it reconnects; gRPC is not affected";
    let remedy = "issue a certificate with the extended key usages serverAuth and clientAuth";
    Some(ClusterFinding::new(Warning, FindingCode::CERT_REJECTED, message, remedy))
}

/// Says which certificates the gateway rejects. etcd does not log that, so it is unknown whether a client has one.
pub(super) fn check_common_names(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let has_gateway = |known: &MemberFacts| known.tls_files().is_some_and(|tls| tls.has_gateway);
    let is_affected = facts.members.iter().any(|known| has_gateway(known) && known.has_switch(&["client-cert-auth"]));
    if facts.is_auth_enabled != Some(true) || !is_affected {
        return None;
    }

    let message = "with authentication, etcd's JSON gateway rejects client certificates that have a common name";
    let remedy =
        "for Patroni, APISIX and other clients of the gateway, use `cert issue --client NAME --no-common-name`";
    Some(ClusterFinding::new(Info, FindingCode::CERT_REJECTED, message, remedy))
}
