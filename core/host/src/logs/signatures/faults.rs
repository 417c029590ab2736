//! The rows for the faults with which etcd keeps running.

use etcdsh_base::codes;

use super::{ANY_NUMBER, FAULT, LogSignature, SignatureKind};

/// The lines about a connection to a peer.
const DIALS: &[&str] = &[
    "health check for peer",
    "prober detected",
    "failed to reach the peer",
    "get the version of member",
    "failed to get version",
    "cluster response",
    " on stream ",
    " on pipeline",
    "peer endpoint",
    "failed resolving host",
    "failed to resolve URL",
];
/// The lines about a TLS handshake. Older releases do not say on which port they have rejected a connection.
const HANDSHAKES: &[&str] = &[
    "health check for peer",
    "prober detected",
    "failed to reach the peer",
    "get the version of member",
    "failed to get version",
    "cluster response",
    " on stream ",
    " on pipeline",
    "rejected connection",
    "handshake failed",
];
const CLIENT_PORT: &[&str] = &["on client endpoint"];
const LEADER_FOUND: &[&str] = &["elected leader", "changed leader", "became leader"];
/// What k3s, RKE2 and Talos log once etcd answers them.
const SUPERVISOR_CONTENT: &[&str] =
    &["data store connection OK", "ETCD server is now running", "service[etcd]…Health check successful"];

const ALARM: LogSignature =
    LogSignature { kind: SignatureKind::Storage, code: codes::ALARM_RAISED, resolved_by: &["alarm disarmed"], ..FAULT };
const MEMBERSHIP: LogSignature =
    LogSignature { kind: SignatureKind::Membership, code: codes::MEMBER_LISTS_DIFFER, ..FAULT };
const CERTIFICATE: LogSignature =
    LogSignature { kind: SignatureKind::PeerCertificate, code: codes::CERT_REJECTED, context: HANDSHAKES, ..FAULT };
const NETWORK: LogSignature =
    LogSignature { kind: SignatureKind::PeerNetwork, code: codes::PEER_LINK_DOWN, context: DIALS, ..FAULT };
const CLIENT: LogSignature =
    LogSignature { kind: SignatureKind::Client, code: codes::REQUESTS_FAILING, tolerated: 3, ..FAULT };

pub(super) static FAULTS: &[LogSignature] = &[
    LogSignature {
        patterns: &["server is a not a member of the etcd cluster"],
        cause: "k3s or RKE2 has another address or name than its member in etcd",
        remedy: "give the node its old address, or set node-ip to it; otherwise let it rejoin as in docs/guides/k3s.md",
        tolerated: 0,
        resolved_by: SUPERVISOR_CONTENT,
        ..MEMBERSHIP
    },
    LogSignature {
        patterns: &["etcd is waiting to join the cluster"],
        cause: "Talos has not started etcd, because it finds no cluster to join",
        remedy: "check that it reaches the other control plane nodes; only a cluster that has never had data needs \
                 `talosctl bootstrap`, on one node",
        tolerated: 0,
        resolved_by: SUPERVISOR_CONTENT,
        ..MEMBERSHIP
    },
    LogSignature {
        patterns: &["db file is flocked by another process", "another etcd process is using"],
        cause: "another process has locked its database, or the database is slow to open",
        remedy: "stop any other etcd on this data directory; otherwise give a large database more time than the probes do",
        kind: SignatureKind::Exit,
        resolved_by: &["opened backend db", "recovered store from snapshot", "restarting member"],
        ..FAULT
    },
    LogSignature {
        patterns: &[
            "alarm…NOSPACE",
            "ALARM NOSPACE",
            "database space exceeded",
            "etcdserver: no space",
            "exceeded backend quota",
        ],
        cause: "the database has reached its quota, and the NOSPACE alarm rejects writes",
        remedy: "run `space recover`; if current keys fill the quota, raise it, as with `setting set quota-backend-bytes=8GiB`",
        ..ALARM
    },
    LogSignature {
        patterns: &[
            "alarm…CORRUPT",
            "ALARM CORRUPT",
            "etcdserver: corrupt cluster",
            "found different hash values",
            "hash mismatch",
            "mismatched hashes",
            "hashes must match",
        ],
        cause: "the data of the members differs, which raises the CORRUPT alarm",
        remedy: "find the member that differs with `hash`, and run `cluster recover`",
        ..ALARM
    },
    LogSignature {
        patterns: &["cluster ID mismatch"],
        cause: "it and a peer belong to different clusters, because one of them has bootstrapped its own or kept old data",
        remedy: "find that member with `health`, and run `cluster recover`",
        code: codes::FOREIGN_CLUSTER,
        ..MEMBERSHIP
    },
    LogSignature {
        patterns: &["streaming request…ID mismatch", "message to mismatch member"],
        cause: "its peers know another member ID at its address",
        remedy: "compare the peer URLs in `member list` with the hosts, and run `cluster recover`",
        ..MEMBERSHIP
    },
    LogSignature {
        patterns: &["server version incompatib", "request version incompatibility", "version is too low"],
        cause: "its etcd version is too far from that of a peer",
        remedy: "run the same minor version on all members, and upgrade by one minor version at a time",
        code: codes::VERSIONS_DIFFER,
        ..MEMBERSHIP
    },
    LogSignature {
        patterns: &["from removed member", "rejected…stream…it was removed"],
        cause: "a member that was removed is still running",
        remedy: "stop that member, or let it join as a new one with `cluster recover --rejoin NAME`",
        tolerated: 30,
        ..MEMBERSHIP
    },
    LogSignature {
        patterns: &["failed to find remote peer in cluster", "failed to find member … in cluster"],
        cause: "a peer that is not in its member list connects to it, so its list is empty or outdated",
        remedy: "compare `member list` on each endpoint; a new member needs --initial-cluster-state=existing",
        tolerated: 30,
        ..MEMBERSHIP
    },
    LogSignature {
        patterns: &["certificate has exp", "expired certificate"],
        context: CLIENT_PORT,
        cause: "a certificate on its client port has expired, or is not yet valid",
        remedy: "check the clocks and `cert list`, and renew the certificate of the client or the server",
        code: codes::CERT_REJECTED,
        ..CLIENT
    },
    LogSignature {
        patterns: &["x509: ", "bad certificate", "unknown certificate"],
        context: CLIENT_PORT,
        cause: "it and a client do not accept each other's certificate",
        remedy: "give that client the right CA and certificate, and an address that is in the server's certificate",
        code: codes::CERT_REJECTED,
        ..CLIENT
    },
    LogSignature {
        patterns: &["certificate has exp", "expired certificate"],
        cause: "a certificate has expired, or is not yet valid",
        remedy: "check the clocks and `cert list`, and run `cert renew`",
        ..CERTIFICATE
    },
    LogSignature {
        patterns: &[
            "certificate is valid for",
            "certificate is not valid for any names",
            "doesn't contain any IP SANs",
            "does not match any of DNSNames",
            "relies on legacy Common Name",
        ],
        cause: "a certificate does not include the address or the name of its host",
        remedy: "add that address with `cert renew --add-san NAME`; a peer is also checked by the address that it connects from",
        code: codes::CERT_NAME_MISMATCH,
        ..CERTIFICATE
    },
    LogSignature {
        patterns: &["signed by unknown auth", "unknown certificate authority"],
        cause: "a certificate is signed by a CA that the other side does not trust",
        remedy: "use certificates of one CA on all members and clients, and restart those whose CA file has changed",
        ..CERTIFICATE
    },
    LogSignature {
        patterns: &["incompatible key usage"],
        cause: "a certificate lacks the usage clientAuth or serverAuth",
        remedy: "sign the peer and server certificates with both usages",
        ..CERTIFICATE
    },
    LogSignature {
        patterns: &["client certificate authentication failed", "certificate serial…revoked"],
        cause: "a certificate is revoked, or has a name that etcd's settings do not allow",
        remedy: "compare it with the revocation list, --peer-cert-allowed-cn and --peer-cert-allowed-hostname",
        ..CERTIFICATE
    },
    LogSignature {
        patterns: &["x509: ", "tls: bad certificate", "tls: unknown certificate", "tls: failed to verify"],
        cause: "a certificate is rejected in the TLS handshake; the log of the side that rejects it says why",
        remedy: "give each member a certificate for its own addresses, signed by a CA that all members and clients trust",
        ..CERTIFICATE
    },
    LogSignature {
        patterns: &[
            "does not look like a TLS handshake",
            "HTTP response to HTTPS client",
            "malformed HTTP response",
            "oversized record received",
        ],
        context: DIALS,
        cause: "one side of a peer connection uses TLS, and the other does not",
        remedy: "make the scheme of the peer URLs in `member list` match the members' settings, with `member update`",
        code: codes::PEER_SCHEME_DIFFERS,
        ..CERTIFICATE
    },
    LogSignature {
        patterns: &["no such host", "server misbehaving", "lookup …:53", "lookup …i/o timeout", "in name resolution"],
        cause: "the name of a peer does not resolve",
        remedy: "correct the DNS record or the resolver; on Kubernetes, check that the pod and its headless Service exist",
        ..NETWORK
    },
    LogSignature {
        patterns: &["proxyconnect", "Forbidden", "Bad Gateway", "Service Unavailable"],
        cause: "its peer connections go through an HTTP proxy, which fails them",
        remedy: "add the members' addresses to NO_PROXY in etcd's environment",
        ..NETWORK
    },
    LogSignature {
        patterns: &["no route to host", "network is unreachable", "host is down"],
        cause: "the host of a peer is unreachable",
        remedy: "check that the host is up and still has that address, and that no firewall rejects its peer port",
        ..NETWORK
    },
    LogSignature {
        patterns: &["connection refused", "actively refused"],
        cause: "nothing listens at the URL of a peer",
        remedy: "read the log of that peer; start it, or correct its peer URL or its --listen-peer-urls",
        ..NETWORK
    },
    LogSignature {
        patterns: &[
            "i/o timeout",
            "connection timed out",
            "TLS handshake timeout",
            "deadline exceeded",
            "Client.Timeout",
        ],
        cause: "a peer does not respond in time",
        remedy: "check that its host is up and not overloaded, and that no firewall drops packets to its peer port",
        ..NETWORK
    },
    LogSignature {
        patterns: &["failed to find local node"],
        cause: "a peer does not have this member in its member list",
        remedy: "read the log of that peer, and compare `member list` on each endpoint",
        ..NETWORK
    },
    LogSignature {
        patterns: &[
            "health check for peer",
            "prober detected unhealthy status",
            "failed to reach the peer",
            "became inactive",
            "lost …TCP streaming connection",
            "failed to … on stream ",
            "failed to write … on pipeline",
        ],
        context: &[],
        cause: "it has lost the connection to a peer",
        remedy: "read the log of that peer, and check the network and any firewall between them",
        ..NETWORK
    },
    LogSignature {
        patterns: &["slow fdatasync", "sync duration of"],
        cause: "its disk is slow: syncs of the WAL take over a second",
        remedy: "give etcd a faster disk, or one of its own; `disk test` measures it",
        kind: SignatureKind::SlowDisk,
        code: codes::DISK_STALLED,
        tolerated: 1,
        ..FAULT
    },
    LogSignature {
        patterns: &["failed to send out heartbeat on time", "server is likely overloaded"],
        cause: "as the leader, it sends heartbeats late, because its disk is slow or it lacks CPU time",
        remedy: "measure the disk with `disk test`, and check the CPU limit and the load of its host",
        kind: SignatureKind::SlowDisk,
        code: codes::HEARTBEATS_LATE,
        tolerated: 20,
        ..FAULT
    },
    LogSignature {
        patterns: &["clock difference against peer", "prober found high clock drift"],
        cause: "its clock differs from that of a peer, or that peer responds slowly",
        remedy: "run chrony or another NTP client on all hosts",
        kind: SignatureKind::Clock,
        code: codes::CLOCK_OFF,
        tolerated: 4,
        ..FAULT
    },
    LogSignature {
        patterns: &["does not look like a TLS handshake", "oversized record received"],
        cause: "a client or a peer connects without TLS to a port that requires it",
        remedy: "use https in the URLs of the program at that address",
        ..CLIENT
    },
    LogSignature {
        patterns: &["didn't provide a certificate"],
        cause: "a client or a peer connects without the certificate that etcd requires",
        remedy: "give the program at that address a certificate; probes can use --listen-metrics-urls",
        ..CLIENT
    },
    LogSignature {
        patterns: &["no cipher suite supported", "unsupported versions", "protocol version not supported"],
        cause: "it has no TLS version or cipher suite in common with a client or a peer",
        remedy: "compare --cipher-suites and --tls-min-version with the settings of the other side",
        ..CLIENT
    },
    LogSignature {
        patterns: &["invalid auth token", "auth revision is less than", "failed to parse a JWT token"],
        cause: "clients send tokens that have expired, or that this member does not know",
        remedy: "let the clients log in again; simple tokens are lost at a restart, and JWT needs one key on all members",
        tolerated: 20,
        ..CLIENT
    },
    LogSignature {
        patterns: &["invalid password", "authentication failed, invalid user", "invalid authentication"],
        cause: "a client logs in with a wrong user or password",
        remedy: "correct the password of that client",
        tolerated: 20,
        ..CLIENT
    },
    LogSignature {
        patterns: &["larger than max", "request is too large"],
        cause: "a client sends requests that exceed the size limit",
        remedy: "write smaller values, or raise the limit, as with `setting set max-request-bytes=10MiB`",
        tolerated: 20,
        ..CLIENT
    },
    LogSignature {
        patterns: &["of file descriptors are used", "of the file descriptor limit is used"],
        cause: "it has used 80 % of its limit of open files",
        remedy: "find the client with `top clients`, and raise the limit: LimitNOFILE in a systemd unit, or ulimits.nofile in a Compose file",
        code: codes::CLIENTS_NEAR_LIMIT,
        ..CLIENT
    },
    LogSignature {
        patterns: &["Cluster not healthy", "no active endpoints", "No active endpoints"],
        cause: "its start script waits for a healthy cluster, but too few of the other members serve",
        remedy: "run `cluster recover`",
        code: codes::NO_QUORUM,
        ..FAULT
    },
    LogSignature {
        patterns: &["is starting a new election", "no leader", "NO LEADER"],
        cause: "it has no leader: too few voters run, or it cannot reach them",
        remedy: "read the logs of the other members, and run `health`",
        code: codes::NO_QUORUM,
        tolerated: 3,
        resolved_by: LEADER_FOUND,
        ..FAULT
    },
    LogSignature {
        patterns: &["publish error", "failed to publish local member"],
        cause: "it does not become ready, because no quorum confirms its start",
        remedy: "read the logs of the other members, and run `health`",
        code: codes::NO_QUORUM,
        ..FAULT
    },
    LogSignature {
        patterns: &["buffer is full"],
        cause: "it drops Raft messages, because a peer or the network to it is down or overloaded",
        remedy: "check the load of that peer, and the network between them",
        code: codes::PEER_SLOW,
        tolerated: 100,
        ..FAULT
    },
    LogSignature {
        patterns: &[
            "too many learner members",
            "can only promote a learner member which is in sync",
            "rejecting promote learner",
            "Health check failed…not supported for learner",
        ],
        cause: "a learner has not caught up, so it cannot be promoted, and no other one can be added",
        remedy: "read the log of the learner, and check that the leader reaches its peer URL",
        code: codes::LEARNER_PENDING,
        tolerated: 20,
        resolved_by: &["promote member", "removed member"],
        ..FAULT
    },
    LogSignature {
        patterns: &["rejecting member add", "rejecting member remove", "rejecting remove member", "unhealthy cluster"],
        cause: "it rejects a change of the members, because too few of them are connected",
        remedy: "start or remove the members that are down first; `health` names them",
        tolerated: ANY_NUMBER,
        ..FAULT
    },
    LogSignature {
        patterns: &[
            "waiting for ReadIndex response took too long",
            "timed out waiting for read index response",
            "etcdserver: request timed out",
            "/health false",
            "/health error",
        ],
        cause: "requests wait for Raft or time out, as with a slow disk, a slow network or a lost quorum",
        remedy: "run `doctor` on the cluster, which measures the disks and the network",
        code: codes::PROPOSALS_FAILING,
        tolerated: 20,
        ..FAULT
    },
    LogSignature {
        patterns: &["took too long", "etcdserver: too many requests"],
        cause: "requests are slow, as with a slow disk, a lack of CPU time or large reads",
        remedy: "list them with `top requests --log FILE`",
        code: codes::APPLIES_SLOW,
        tolerated: 100,
        ..FAULT
    },
    LogSignature {
        patterns: &["lost leader", "changed leader from"],
        cause: "the leader changes",
        remedy: "read the log of the previous leader for a restart, a slow disk or a lost connection",
        code: codes::LEADER_UNSTABLE,
        tolerated: ANY_NUMBER,
        ..FAULT
    },
    LogSignature {
        patterns: &[
            "Failed to test data store connection",
            "Failed to test etcd connection",
            "Failed to check local etcd status",
            "Waiting for etcd server to become available",
            "Pod for etcd not synced",
            "service[etcd]…Health check failed",
            "service \"etcd\" to be \"up\"",
        ],
        cause: "its supervisor gets no answer from etcd",
        remedy: "read etcd's own log",
        tolerated: 10,
        resolved_by: SUPERVISOR_CONTENT,
        ..FAULT
    },
    LogSignature {
        patterns: &["rejected connection…EOF", "rejected connection…connection reset by peer"],
        cause: "connections end before their TLS handshake, as those of a TCP probe do",
        remedy: "ignore that if the address is a load balancer or a probe, and otherwise read the log of that program",
        code: codes::REQUESTS_FAILING,
        tolerated: ANY_NUMBER,
        ..FAULT
    },
];
