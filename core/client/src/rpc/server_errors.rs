//! Table of the errors that etcd servers return.

use tonic::{Code, Status};

/// Known server error.
#[derive(Debug, PartialEq, Eq)]
pub struct KnownServerError {
    /// Part of the message that identifies the error.
    text: &'static str,
    /// Stable error code.
    pub code: &'static str,
    /// The same call may succeed later.
    pub retryable: bool,
    /// The server may have applied the request despite the error.
    pub maybe_done: bool,
    /// A new token may help.
    pub about_token: bool,
    /// Help text.
    pub help: Option<&'static str>,
}

const fn server_error(text: &'static str, code: &'static str) -> KnownServerError {
    KnownServerError { text, code, retryable: false, maybe_done: false, about_token: false, help: None }
}

impl KnownServerError {
    const fn with_retry(self) -> Self {
        KnownServerError { retryable: true, ..self }
    }

    const fn with_unknown_outcome(self) -> Self {
        KnownServerError { maybe_done: true, ..self }
    }

    const fn with_token_renewal(self) -> Self {
        KnownServerError { about_token: true, ..self }
    }

    const fn help(self, help: &'static str) -> Self {
        KnownServerError { help: Some(help), ..self }
    }
}

const INVALID_RESPONSE_HELP: &str =
    "try another endpoint; this member, or a proxy in front of it, returns invalid responses";
const UNKNOWN_USER_HELP: &str =
    "pass an existing user with `--user`; without it, etcd uses the common name of the client certificate";
const LEARNER_HELP: &str = "this member is a learner: pass the client URL of a voter; a learner serves only `status`, \
                                  `snapshot save` and reads with `--serializable`";
const DENIED_HELP: &str = "pass another user with `--user`: maintenance and users need the role root, and a lease needs access to all its keys";
const SEE_LOG_HELP: &str = "see the member's log, or try another endpoint";

/// The first entry whose text is part of the message applies, so longer texts come before shorter ones.
static SERVER_ERRORS: &[KnownServerError] = &[
    // Users.
    server_error("user name is empty", "unauthenticated")
        .with_token_renewal()
        .help(
            "the cluster requires a user: pass `--user NAME:PASSWORD`, or set `user` in the profile. Without a selected profile, \
             ETCDCTL_USER works too",
        ),
    server_error("invalid auth token", "unauthenticated").with_token_renewal().help("try again; the server rejected the user's token"),
    server_error("revision of auth store is old", "unauthenticated")
        .with_token_renewal()
        .help("try again; users or roles have just changed"),
    server_error("invalid user ID or password", "unauthenticated").help("check the user and the password"),
    server_error("no password user", "unauthenticated").help("this user logs in with a client certificate: pass `--cert` and `--key`, and no user"),
    server_error("user name not found", "unauthenticated").help(UNKNOWN_USER_HELP),
    // Returned by streams of servers before 3.6.
    server_error("auth: user not found", "unauthenticated").help(UNKNOWN_USER_HELP),
    server_error("permission denied", "permission_denied")
        .help(DENIED_HELP),
    server_error("authentication is not enabled", "auth_not_enabled").help("remove the user from the call or the profile"),
    // Leader and quorum. A proposal made before the leader was lost may still be applied.
    server_error("not leader", "not_leader").help("try again; the leader has changed"),
    server_error("no leader", "no_leader").with_retry().with_unknown_outcome().help("`quorum` shows whether enough members respond"),
    // Raft rejects a proposal if there is no leader, during a leader transfer, or with too many uncommitted entries.
    server_error("raft proposal dropped", "no_leader").with_retry().help("try again; `quorum` shows whether there is a leader"),
    server_error("leader changed", "no_leader").with_retry().with_unknown_outcome().help("try again; the leader has changed"),
    server_error("leader transfer took too long", "timeout")
        .with_retry()
        .with_unknown_outcome()
        .help("`status` shows the leader and the members that lag behind"),
    server_error("request timed out", "timeout").with_retry().with_unknown_outcome().help("`quorum` shows whether enough members respond"),
    server_error("context deadline exceeded", "timeout")
        .with_retry()
        .with_unknown_outcome()
        .help("`quorum` shows whether enough members respond"),
    server_error("too many requests", "too_many_requests").with_retry().help("try again when the cluster is less busy"),
    server_error("server stopped", "server_stopped").with_retry().with_unknown_outcome().help("the member is shutting down; try another endpoint"),
    server_error("bad leader transferee", "bad_leader_transferee").help("choose a voter"),
    server_error("user name already exists", "user_exists").help("`user list` shows the users"),
    server_error("role name already exists", "role_exists").help("`role list` shows the roles"),
    server_error("role name not found", "role_not_found").help("`role list` shows the roles"),
    server_error("root user does not", "root_missing").help("run `user add root`, then `user grant root root`"),
    server_error("invalid auth management", "root_protected")
        .help("the user root keeps the role root while authentication is enabled; run `auth disable` first"),
    server_error("requested lease not found", "lease_not_found").help("`lease list` shows the leases; it may have expired"),
    // Members.
    server_error("member not found", "member_not_found").help("`member list` shows the members and their IDs"),
    server_error("member ID already exist", "member_exists").help("`member list` shows the members and their IDs"),
    server_error("Peer URLs already exists", "peer_url_exists").help("`member list` shows which member uses this URL"),
    server_error("member URLs are invalid", "invalid_peer_url").help("use a URL such as https://10.0.0.4:2380"),
    server_error("not enough started members", "not_enough_started_members")
        .with_retry()
        .help("start the members that `member list` shows as unstarted"),
    server_error("unhealthy cluster", "unhealthy_cluster")
        .with_retry()
        .help("`health` shows which members are down; after a change, wait a few seconds"),
    server_error("in sync with leader", "learner_not_ready").with_retry().help("wait until the learner has caught up; `status` shows its lag"),
    server_error("can only promote a learner member", "not_a_learner").help("the member is already a voter"),
    server_error("too many learner members", "too_many_learners")
        .help("first promote the existing learner with `member promote`, or remove it with `member remove`"),
    server_error("not supported for learner", "not_for_learners").help(LEARNER_HELP),
    server_error("cluster ID mismatch", "cluster_mismatch").help("pass endpoints of one cluster only"),
    // The store.
    server_error("database space exceeded", "nospace").help("`space recover` compacts, defragments and disarms the alarm"),
    server_error("revision has been compacted", "compacted").help("use a newer revision, or omit it"),
    server_error("is a future revision", "future_revision").help("`quorum` shows the newest revision; use an older one, or omit it"),
    // Versions.
    server_error("no inflight downgrade job", "no_downgrade").help("no downgrade is in progress; see `downgrade status`"),
    server_error("has a downgrade job in progress", "downgrade_in_progress")
        .help("finish that downgrade, or cancel it with `downgrade cancel`; `downgrade status` shows its state"),
    server_error("invalid downgrade target version", "bad_downgrade_target")
        .help("downgrade by one minor version, for example from 3.6 to 3.5"),
    server_error("wrong downgrade target version format", "bad_downgrade_target").help("write the version as 3.5 or 3.5.0"),
    server_error("cluster version not found", "no_cluster_version")
        .with_retry()
        .help("try again a few seconds after the start, when the members have agreed on a cluster version"),
    server_error("corrupt cluster", "corrupt").help("`alarm list` shows the corrupt member; replace it with `member replace`"),
    server_error("requested lease not found", "lease_not_found").help("`lease list` shows the leases; the lease has expired, or never existed"),
    server_error("too many operations in txn", "too_large").help("raise the members' --max-txn-ops"),
    server_error("request is too large", "too_large").help("send a smaller request; the server's --max-request-bytes is the limit"),
    // This error is raised on the client side, so the server has applied the request.
    server_error("message length too large", "too_large")
        .with_unknown_outcome()
        .help("no valid response is this large; try another endpoint"),
    server_error("message larger than max", "too_large").help("request less data at once"),
    // The transport.
    server_error("unknown service", "not_etcd").help("pass the members' client URLs; the default client port is 2379"),
    server_error("mapped from HTTP status code", "not_etcd")
        .help("pass the members' client URLs; the default client port is 2379"),
    server_error("unknown method", "unsupported").help("this server's etcd version does not support the call yet"),
    server_error("not capable", "unsupported").help("a member's etcd version does not support this yet"),
    server_error("missing grpc-status trailer", "connection_lost").with_retry().with_unknown_outcome().help(INVALID_RESPONSE_HELP),
    server_error("Unexpected EOF decoding stream", "connection_lost").with_retry().with_unknown_outcome().help(INVALID_RESPONSE_HELP),
    server_error("failed to decode Protobuf", "protocol").help(INVALID_RESPONSE_HELP),
    server_error("Missing response message", "protocol").help(INVALID_RESPONSE_HELP),
];

static PERMISSION_DENIED: KnownServerError = server_error("", "permission_denied").help(DENIED_HELP);
static UNAUTHENTICATED: KnownServerError =
    server_error("", "unauthenticated").with_token_renewal().help("check the user and the password");
static UNSUPPORTED: KnownServerError =
    server_error("", "unsupported").help("this server's etcd version does not support the call");
static UNAVAILABLE: KnownServerError =
    server_error("", "server").with_retry().with_unknown_outcome().help(SEE_LOG_HELP);
static OTHER: KnownServerError = server_error("", "server").help(SEE_LOG_HELP);

/// Finds a server error by its text, otherwise by its gRPC code.
pub(super) fn find_server_error(status: &Status) -> &'static KnownServerError {
    let known = SERVER_ERRORS.iter().find(|answer| status.message().contains(answer.text));
    known.unwrap_or(match status.code() {
        Code::PermissionDenied => &PERMISSION_DENIED,
        Code::Unauthenticated => &UNAUTHENTICATED,
        Code::Unimplemented => &UNSUPPORTED,
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Aborted | Code::Unknown => &UNAVAILABLE,
        _ => &OTHER,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_server_error_has_a_code_and_help() {
        let others = [&PERMISSION_DENIED, &UNAUTHENTICATED, &UNSUPPORTED, &UNAVAILABLE, &OTHER];
        for error in SERVER_ERRORS.iter().chain(others) {
            assert!(!error.code.is_empty() && error.help.is_some(), "{error:?}");
        }
    }
}
