//! The codes for connections.

use super::declare_codes;

declare_codes! {
    "Connections";

    CLUSTER_MISMATCH = "cluster_mismatch" {
        meaning: "An endpoint belongs to another cluster than the other endpoints, the profile or the plan.",
        remedy: "Pass endpoints of one cluster only, and update `cluster_id` in the profile after a restore. If \
            members run as separate clusters, run `cluster recover --dry-run`.",
    }
    CLUSTER_REPLACED = "cluster_replaced" {
        meaning: "The endpoints belong to a cluster that a rebuild or a restore has replaced.",
        remedy: "Use the endpoints of the new cluster. To use the replaced one on purpose, pass its ID as \
            `--cluster-id`.",
    }
    CONNECT_TIMEOUT = "connect_timeout" {
        meaning: "No connection to the endpoint was established in time.",
        remedy: "Check that the host is up and that no firewall blocks the port. A slow link needs a longer \
            `--connect-timeout`.",
    }
    CONNECTION_LOST = "connection_lost" {
        meaning: "The connection broke before the response was complete.",
        remedy: "Check whether a write was applied before you repeat it. If the error persists, see the log of the \
            member or its proxy.",
    }
    DNS = "dns" {
        meaning: "A host name cannot be resolved, or a domain has no SRV records for etcd.",
        remedy: "Check the spelling and the DNS records, or pass addresses with `--endpoints`.",
    }
    ENDPOINT_UNREACHABLE = "endpoint_unreachable" {
        meaning: "A configured endpoint, or the default one, does not respond.",
        remedy: "Compare the endpoints in `profile show` with `member list`. If a member is down, run `cluster recover \
            --dry-run`.",
    }
    FORWARD_FAILED = "forward_failed" {
        meaning: "The port forward to a pod has failed, so the state of its member is unknown.",
        remedy: "Check the pod and its node with kubectl; the member may be running.",
    }
    GRPC_PROXY = "grpc_proxy" {
        meaning: "The endpoint is a gRPC proxy, which does not list the members of the cluster.",
        remedy: "Pass the client URLs of the members. Through a proxy, only `status`, `snapshot save` and reads of \
            keys work.",
    }
    HANDSHAKE_TIMEOUT = "handshake_timeout" {
        meaning: "The server accepted the connection, but did not complete the handshake in time.",
        remedy: "After a start, etcd responds only once it reaches a quorum, so check the other members and the peer \
            certificates. Otherwise check that the process is etcd, and is not suspended.",
    }
    NO_CLIENT_URL = "no_client_url" {
        meaning: "The member has not published a usable client URL.",
        remedy: "Start the member, or wait until it has joined. If it is running, correct its \
            --advertise-client-urls.",
    }
    NOT_ETCD = "not_etcd" {
        meaning: "The server at the endpoint does not offer the client API of etcd.",
        remedy: "Pass the client URLs of the members; the default port is 2379.",
    }
    PLAIN_ENDPOINT = "plain_endpoint" {
        meaning: "TLS settings were given for an endpoint that does not use TLS.",
        remedy: "Use https in the endpoint, or remove those settings.",
    }
    PLAIN_TO_TLS_PORT = "plain_to_tls_port" {
        meaning: "The server requires TLS, but the endpoint uses http.",
        remedy: "Use https in the endpoint, and pass `--cacert`.",
    }
    PLAINTEXT_CREDENTIALS = "plaintext_credentials" {
        meaning: "A password or a token would be sent to another host without TLS.",
        remedy: "Use https or an ssh tunnel. To accept that others on the network can read it, pass \
            `--allow-plaintext-credentials`.",
    }
    PROTOCOL = "protocol" {
        meaning: "The member, or a proxy in front of it, has sent an invalid response.",
        remedy: "Try another endpoint, and see the log of the member or the proxy.",
    }
    SERVER = "server" {
        meaning: "The member has failed the request for a reason that has no code of its own.",
        remedy: "See the member's log, or try another endpoint.",
    }
    SERVER_STOPPED = "server_stopped" {
        meaning: "The member is shutting down.",
        remedy: "Try another endpoint. Check whether a write was applied before you repeat it.",
    }
    TIMEOUT = "timeout" {
        meaning: "A member, a host or a backup location did not respond in time.",
        remedy: "Run `health` to see which members respond; a slow one needs a longer `--timeout`. Check whether a \
            write was applied before you repeat it.",
    }
    TOO_MANY_REQUESTS = "too_many_requests" {
        meaning: "The member is overloaded, and rejects requests.",
        remedy: "Try again when the cluster is less busy; `doctor` looks for slow disks and high CPU usage.",
    }
    UNREACHABLE = "unreachable" {
        meaning: "This host cannot connect to the member.",
        remedy: "Check the address, the port and that etcd is running. If the member is down, run `cluster recover \
            --dry-run`.",
    }
    UNSUPPORTED = "unsupported" {
        meaning: "The etcd version of a member does not support the request.",
        remedy: "Check the versions with `status`, and upgrade the members that are too old.",
    }
    WRONG_MEMBER = "wrong_member" {
        meaning: "Another member responds at the client URL of this member.",
        remedy: "Give each member its own --advertise-client-urls, or pass a direct URL for each one with \
            `--endpoints`.",
    }
}
