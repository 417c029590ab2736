//! Tries the profile of a StatefulSet, and names the flag that it lacks.

use etcdsh_base::codes;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_client::profile::Profile;
use itertools::Itertools;

use crate::ops::prelude::*;
use crate::ops::profile_init::members::InitMemberRow;
use crate::ops::profile_init::survey::ask_endpoint;
use crate::ops::profile_init::test_connection;

/// The errors for a user who is not root.
const DENIALS: [&str; 3] = [codes::PERMISSION_DENIED, codes::UNAUTHENTICATED, codes::USER_NOT_FOUND];

/// Describes how the endpoints respond, or why the profile does not work. `is_user_given` is true if a flag has chosen
/// the credentials.
pub(super) async fn try_profile(
    profile: &Profile,
    members: &[InitMemberRow],
    is_user_given: bool,
) -> Result<String, String> {
    let responded = match test_connection(profile, None, members).await {
        Ok(responded) => responded,
        Err(problem) => return Err(explain_failure(profile).await.unwrap_or(problem)),
    };

    let users = join_all(profile.endpoints.iter().map(|endpoint| find_limited_user(profile, endpoint))).await;
    let Some(user) = users.into_iter().flatten().next() else { return Ok(responded) };

    let remedy = suggest_repetition(suggest_root_flags(profile));
    let message =
        format!("{responded}, but the profile lacks etcd's role root, which backups and repairs need; {remedy}");
    if is_user_given || user.has_permissions { Ok(message) } else { Err(message) }
}

/// A user without the role root.
struct LimitedUser {
    has_permissions: bool,
}

/// Sends a request that needs the role root.
async fn find_limited_user(profile: &Profile, endpoint: &Endpoint) -> Option<LimitedUser> {
    let cluster = Cluster::new(Profile { endpoints: vec![endpoint.clone()], ..profile.clone() }).ok()?;
    let node = cluster.node(endpoint).ok()?;

    let error = match node.member_status(cluster.call_deadline()).await {
        // Without a leader, the next request would wait for its timeout.
        Ok(status) if status.leader.is_none() => return None,
        Ok(_) => node.user_names(cluster.call_deadline()).await.err()?,
        Err(error) => error,
    };
    if !DENIALS.contains(&error.code()) {
        return None;
    }

    let permissions = node.read_own_permissions(cluster.call_deadline()).await.unwrap_or_default();
    Some(LimitedUser { has_permissions: !permissions.is_empty() })
}

/// Describes the first failure that a flag can remove.
async fn explain_failure(profile: &Profile) -> Option<String> {
    let responses = join_all(profile.endpoints.iter().map(|endpoint| ask_endpoint(profile, endpoint))).await;
    for error in responses.into_iter().filter_map(Result::err) {
        if let Some(flags) = suggest_flags(profile, error.code()).await {
            return Some(format!("{}; {}", error.to_single_line(), suggest_repetition(&flags)));
        }
    }
    None
}

fn suggest_repetition(flags: &str) -> String {
    format!("repeat the command with `--force`, and with {flags}")
}

async fn suggest_flags(profile: &Profile, code: &str) -> Option<String> {
    let flags = match code {
        codes::TLS_UNKNOWN_AUTHORITY | codes::TLS_CERTIFICATE | codes::TLS_PIN | codes::TLS_NAME => {
            return suggest_trust_flags(profile, code).await;
        }
        codes::TLS_CLIENT_CERTIFICATE_REQUIRED | codes::TLS_CLIENT_CERTIFICATE_REJECTED => {
            "`--tls-secret NAME` for a Secret that has a client certificate"
        }
        _ if DENIALS.contains(&code) => suggest_root_flags(profile),
        _ => return None,
    };
    Some(flags.to_owned())
}

fn suggest_root_flags(profile: &Profile) -> &'static str {
    if profile.tls.cert.is_some() && profile.user.is_none() {
        "`--tls-secret NAME` for the certificate of root, or `--password-secret NAME/KEY` for its password"
    } else {
        "`--password-secret NAME/KEY` for the password of root"
    }
}

/// Names the flag that accepts the certificates which the pods present.
async fn suggest_trust_flags(profile: &Profile, code: &str) -> Option<String> {
    let cluster = Cluster::new(profile.clone()).ok()?;
    let presented = join_all(profile.endpoints.iter().map(|endpoint| cluster.read_certificates(endpoint))).await;
    let leaves: Vec<_> = presented.iter().flatten().filter_map(|found| found.chain.first()).collect();
    let first = leaves.first()?;

    if code == codes::TLS_NAME && !first.names.is_empty() {
        return Some("`--server-name NAME` for one of those names".to_owned());
    }
    if code == codes::TLS_UNKNOWN_AUTHORITY && first.issuer != first.subject {
        return Some("`--cacert FILE` for that CA".to_owned());
    }

    // With --auto-tls, each pod signs its own.
    let pins = leaves.iter().map(|leaf| leaf.fingerprint()).unique().join(",");
    Some(format!("`--tls-pin {pins}` to trust the certificates that the running pods have now"))
}
