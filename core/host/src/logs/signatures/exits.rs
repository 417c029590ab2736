//! The rows for the messages with which etcd ends. Errors of the system come first, because etcd wraps them in its own.

use super::{ExitCause, FAULT, LogSignature, SignatureKind};

const HOST: LogSignature = LogSignature { ends_process: true, kind: SignatureKind::Exit, ..FAULT };
pub(super) const DATA: LogSignature = LogSignature { kind: SignatureKind::LostData, remedy: RECOVER, ..HOST };
const MEMBERSHIP: LogSignature = LogSignature { kind: SignatureKind::Membership, ..HOST };
const CONSEQUENCE: LogSignature = LogSignature { kind: SignatureKind::Symptom, ..HOST };
const SETTINGS: LogSignature = LogSignature {
    cause: "etcd rejects its settings",
    remedy: "correct that setting with `setting set NAME=VALUE` or `setting unset NAME`, or install the etcd version that the member ran before",
    ..HOST
};

const RECOVER: &str = "keep its files, check that the right volume is mounted, and run `cluster recover`";
const REPAIR: &str = "keep its files, and run `cluster recover`; the only member needs a backup or `data-dir repair`";

pub(super) static EXITS: &[LogSignature] = &[
    LogSignature {
        patterns: &["tocommit(…is out of range [lastIndex(0)]"],
        cause: "the data directory was lost after the member joined",
        exit_cause: Some(ExitCause::LostEntries(0)),
        ..DATA
    },
    LogSignature {
        patterns: &["tocommit(…is out of range [lastIndex(…)]"],
        exit_patterns: &["is out of range [lastIndex("],
        cause: "the data directory is an outdated copy",
        exit_cause: Some(ExitCause::LostEntries(0)),
        ..DATA
    },
    LogSignature {
        patterns: &["tocommit(", "raftLog).commitTo("],
        cause: "its Raft log lacks entries that it has confirmed, so its data directory was lost or rolled back",
        ..DATA
    },
    LogSignature {
        patterns: &["no space left on device", "disk quota exceeded", "not enough space on the disk"],
        exit_patterns: &["no space left on device", "disk quota exceeded"],
        cause: "its disk is full",
        remedy: "free at least 128 MB on its disk, or inodes if none are left, but delete no WAL file",
        exit_cause: Some(ExitCause::DiskFull),
        ..HOST
    },
    LogSignature {
        patterns: &["read-only file system"],
        exit_patterns: &["read-only file system"],
        cause: "its disk is read-only",
        remedy: "check the kernel log of its host for disk errors, and mount the volume read-write",
        exit_cause: Some(ExitCause::ReadOnlyDisk),
        ..HOST
    },
    LogSignature {
        patterns: &["input/output error", "structure needs cleaning", "stale NFS file handle", "stale file handle"],
        exit_patterns: &["input/output error"],
        cause: "its disk reports errors",
        remedy: "check the kernel log of its host, and repair or replace the disk",
        exit_cause: Some(ExitCause::DiskFailure),
        ..HOST
    },
    LogSignature {
        patterns: &["too many open files", "file descriptor limit…is too low"],
        exit_patterns: &["too many open files", "file descriptor limit"],
        cause: "etcd may open too few files",
        remedy: "raise its limit of open files: LimitNOFILE in a systemd unit, or ulimits.nofile in a Compose file",
        exit_cause: Some(ExitCause::FileLimit),
        ..HOST
    },
    LogSignature {
        patterns: &["address already in use", "Only one usage of each socket address"],
        exit_patterns: &["address already in use"],
        cause: "its port is in use",
        remedy: "stop the process that `ss -ltnp` shows at that port, or correct the listen URLs",
        exit_cause: Some(ExitCause::PortInUse),
        ..HOST
    },
    LogSignature {
        patterns: &["bind: cannot assign requested address", "bind: can't assign requested address"],
        exit_patterns: &["cannot assign requested address"],
        cause: "its host does not have the address that it listens on",
        remedy: "give the host that address again, or put the new one into etcd's settings, its certificates and the profile",
        exit_cause: Some(ExitCause::AddressGone),
        ..HOST
    },
    LogSignature {
        patterns: &[
            "runtime: out of memory",
            "fatal error: out of memory",
            "cannot allocate memory",
            "etcd…oom-kill",
            "etcd…killed by the OOM killer",
            "Killed process…(etcd)",
        ],
        cause: "etcd ran out of memory",
        remedy: "raise its memory limit or add memory, and look for large reads with `top requests`",
        ..HOST
    },
    LogSignature {
        patterns: &[
            "unsupported platform without ETCD_UNSUPPORTED_ARCH",
            "Refusing to run etcd on unsupported architecture",
            "etcd…exec format error",
            "etcd…Exec format error",
            "SIGILL: illegal instruction",
        ],
        cause: "this etcd does not run on the CPU architecture of its host",
        remedy: "install a build for that architecture; on arm64, etcd 3.4 also needs ETCD_UNSUPPORTED_ARCH=arm64",
        ..HOST
    },
    LogSignature {
        patterns: &[
            "etcd…Failed at step",
            "etcd…status=203/EXEC",
            "etcd…status=200/CHDIR",
            "etcd…status=217/USER",
            "etcd…Failed to load environment files",
        ],
        cause: "systemd cannot start the program",
        remedy: "make sure that the program, the user, the working directory and the environment files of the unit exist",
        exit_cause: Some(ExitCause::Program),
        ..HOST
    },
    LogSignature {
        patterns: &["conflicting environment variable"],
        cause: "a setting is given both as a flag and as an environment variable",
        remedy: "remove the flag or the variable; etcd reads the variables of an EnvironmentFile by itself",
        ..HOST
    },
    LogSignature {
        patterns: &[
            "bind: permission denied",
            "flag provided but not defined",
            "invalid …value \"…\" for ",
            "failed to verify flags",
            "error verifying flags",
            "error parsing CompactionRetention",
            "expected IP in URL for binding",
            "is not a valid flag",
            "unexpected error setting up",
            "URL scheme must be http",
            "URL address does not have the form",
            "--advertise-client-urls is required",
            "should be at least as 5 times as",
            "multiple discovery or bootstrap flags",
            "error converting YAML to JSON",
        ],
        exit_patterns: &[
            "bind: permission denied",
            "flag provided but not defined",
            "invalid …value \"…\" for ",
            "failed to verify flags",
            "error verifying flags",
            "conflicting environment variable",
            "error parsing CompactionRetention",
        ],
        exit_cause: Some(ExitCause::Settings),
        ..SETTINGS
    },
    LogSignature {
        patterns: &[
            "tls: private key does not match",
            "tls: failed to find",
            "tls: failed to parse private key",
            "KeyFile and CertFile",
            "TLS key/cert",
            "open ….crt: ",
            "open ….key: ",
            "open ….pem: ",
        ],
        exit_patterns: &[
            "tls: ",
            "cannot listen on TLS",
            "TLS key/cert",
            "listener failed: open ",
            "open ….crt: ",
            "open ….key: ",
            "open ….pem: ",
        ],
        cause: "etcd cannot load a certificate or a key",
        remedy: "make sure that the certificate, key and CA files in its settings exist, belong together, and are readable for etcd's user",
        exit_cause: Some(ExitCause::Certificate),
        ..HOST
    },
    LogSignature {
        exit_patterns: &[
            "Error: etcdserver: authentication failed",
            "Error: etcdserver: permission denied",
            "Error: etcdserver: user name is empty",
        ],
        cause: "etcd rejects the login of its start script",
        remedy: "give the script root's password; a volume of an earlier installation keeps the password of that time",
        ..HOST
    },
    LogSignature {
        exit_patterns: &["Error: etcdserver: user name already exists"],
        cause: "its start script creates a user that the data already has",
        remedy: "turn off the script's setup of authentication, or enable authentication in the data again",
        ..HOST
    },
    LogSignature {
        patterns: &["but the permission is…The desired permission"],
        cause: "this etcd requires the mode 700 for its data directory",
        remedy: "give the data directory that mode, or install a later patch release, which only warns",
        ..HOST
    },
    LogSignature {
        patterns: &[
            "error listing data dir",
            "cannot access …directory…permission denied",
            "cannot write to …directory…permission denied",
            "/member…: permission denied",
            "mkdir…etcd…ermission denied",
            "/etcd/data…Permission denied",
        ],
        // etcd 3.4 leaves out the error of the system when it cannot list the directory.
        exit_patterns: &["permission denied", "error listing data dir"],
        cause: "etcd may not access its data",
        remedy: "make etcd's user the owner of its data, with permission to read and write",
        exit_cause: Some(ExitCause::Permissions),
        ..HOST
    },
    LogSignature {
        patterns: &[
            "open database…invalid argument",
            "open database…no such device",
            "open database…no locks available",
            "create wal error…invalid argument",
            "failed to create WAL…invalid argument",
        ],
        exit_patterns: &["operation not supported", "function not implemented"],
        cause: "the file system of its data directory lacks mmap, locks or syncs",
        remedy: "put the data directory on a local file system, and not on a shared folder or a network share",
        ..HOST
    },
    LogSignature {
        exit_patterns: &["file already locked"],
        cause: "another process has locked its WAL",
        remedy: "stop the other etcd that uses this data directory",
        ..HOST
    },
    LogSignature {
        patterns: &[
            "invalid downgrade; ",
            "cluster cannot be downgraded",
            "unsupported storage version",
            "cannot downgrade storage",
        ],
        exit_patterns: &[
            "invalid downgrade",
            "cannot be downgraded",
            "version \"…is not supported",
            // etcd 3.4 has found a request of a later version in its WAL.
            "panic: not implemented",
        ],
        cause: "its etcd is older than its data",
        remedy: "install the etcd version that the member ran before",
        exit_cause: Some(ExitCause::OldVersion),
        ..HOST
    },
    LogSignature { exit_patterns: &["is not supported"], exit_cause: Some(ExitCause::Settings), ..SETTINGS },
    LogSignature {
        patterns: &["detected disallowed…v2", "illegal v2store content"],
        exit_patterns: &["detected disallowed…v2"],
        cause: "etcd 3.6 refuses its data of the v2 API",
        remedy: "install etcd 3.5 again, or ignore the v2 data on 3.6.13 or later with `setting set v2-deprecation=write-only-skip-check --members MEMBER --allow setting_not_tuning`",
        exit_cause: Some(ExitCause::V2Data),
        ..HOST
    },
    LogSignature {
        patterns: &[
            "failed to find database snapshot file",
            "failed to recover v3 backend from snapshot",
            "recovering backend from snapshot error",
            "failed to find [SNAPSHOT-INDEX].snap.db",
            "database file…does not match with snapshot",
            "database file…of the backend is missing",
        ],
        exit_patterns: &["failed to find database snapshot file", "failed to recover v3 backend from snapshot"],
        cause: "the database is older than the Raft snapshot, which can happen after a power failure",
        remedy: REPAIR,
        exit_cause: Some(ExitCause::OldDatabase),
        ..DATA
    },
    LogSignature {
        patterns: &["wal: file not found", "wal: snapshot not found", "wal: snapshot mismatch", "wal: file sequence"],
        exit_patterns: &["wal: file not found"],
        cause: "a WAL file or the Raft snapshot that belongs to it is missing",
        remedy: REPAIR,
        exit_cause: Some(ExitCause::LostSnapshot),
        ..DATA
    },
    LogSignature {
        patterns: &["failed to update; member unknown", "error updating attributes of unknown member"],
        exit_patterns: &["failed to update; member unknown"],
        cause: "its database lacks a member that its WAL has",
        exit_cause: Some(ExitCause::LostMember),
        ..DATA
    },
    LogSignature {
        patterns: &["found data inconsistency with peers"],
        exit_patterns: &["found data inconsistency with peers"],
        cause: "its data differs from that of the other members",
        exit_cause: Some(ExitCause::OtherData),
        ..DATA
    },
    LogSignature {
        patterns: &[
            "open database…invalid database",
            "open database…checksum error",
            "open database…version mismatch",
            "open database…file size too small",
            "freepages: failed to get all reachable pages",
            "Page expected to be",
            "invalid page type",
            "invalid freelist page",
            "page … already freed",
            "cannot free page 0 or 1",
            "above high water mark",
            // These are matched with the functions of a stack trace.
            "fatal error: fault…bolt",
            "out of range…bolt.",
        ],
        exit_patterns: &["open database…invalid database", "panic: …page", "panic: …Page"],
        cause: "its database file is corrupt",
        remedy: REPAIR,
        exit_cause: Some(ExitCause::CorruptDatabase),
        ..DATA
    },
    LogSignature {
        patterns: &["[signal SIGBUS"],
        cause: "its database file is truncated, or its file system cannot read it",
        remedy: "check the kernel log of its host, keep its files, and run `cluster recover`",
        ..DATA
    },
    LogSignature {
        patterns: &[
            "cannot find rev (",
            "range failed to find revision pair",
            "unexpected smaller revision",
            "failed to unmarshal mvccpb.KeyValue",
            "cannot unmarshal event",
            "bucket … does not exist",
            "failed to find a bucket",
        ],
        cause: "the content of its database is inconsistent",
        remedy: REPAIR,
        ..DATA
    },
    LogSignature {
        patterns: &[
            "walpb: crc mismatch",
            "wal: crc mismatch",
            "wal…max entry size limit exceeded",
            "wal: slice bounds out of range",
            "failed to read WAL",
            "read wal error",
            "WAL error…cannot be repaired",
            "proto: Record: ",
            "state.commit…is out of range",
            "out of range…wal.(*WAL)",
            "out of range…wal.(*decoder)",
        ],
        exit_patterns: &[
            "wal…crc mismatch",
            "wal: max entry size limit exceeded",
            "failed to read WAL",
            "read wal error",
        ],
        cause: "its WAL is corrupt or incomplete",
        remedy: REPAIR,
        exit_cause: Some(ExitCause::CorruptWal),
        ..DATA
    },
    LogSignature {
        patterns: &["cannot use none as id"],
        exit_patterns: &["snap: crc mismatch", "snap: empty snapshot", "proto: illegal", "proto: wrong wireType"],
        cause: "its WAL or its Raft snapshot cannot be decoded",
        remedy: REPAIR,
        ..DATA
    },
    LogSignature {
        exit_patterns: &["failed to purge…no such file or directory", "/member/…no such file or directory"],
        cause: "files of its data directory were deleted or moved",
        ..DATA
    },
    LogSignature {
        patterns: &["has already been bootstrapped"],
        cause: "the data directory was lost, and the member was started with --initial-cluster-state=new",
        ..DATA
    },
    LogSignature {
        patterns: &[
            "the member has been permanently removed from the cluster",
            "data-dir used by this member must be removed",
            "removed all voters",
        ],
        cause: "the member was removed from the cluster, and still has its old data",
        remedy: "leave it stopped, or let it join as a new member with `cluster recover --rejoin NAME`",
        ..MEMBERSHIP
    },
    LogSignature {
        patterns: &["member count is unequal"],
        cause: "its --initial-cluster has another number of members than the cluster that it joins",
        remedy: "add the member with `member add` before it starts, and give it the --initial-cluster that this prints",
        ..MEMBERSHIP
    },
    LogSignature {
        patterns: &["error validating peerURLs…no such host", "failed to resolve…to match…no such host"],
        cause: "a name in its peer URLs or its --initial-cluster does not resolve",
        remedy: "correct the name or the DNS record; on Kubernetes, the headless Service needs publishNotReadyAddresses",
        ..HOST
    },
    LogSignature {
        patterns: &["error validating peerURLs", "unmatched member while checking PeerURLs"],
        cause: "its --initial-cluster does not match the member list of the cluster that it joins",
        remedy: "give it exactly the peer URLs that `member list` shows, including its own",
        ..MEMBERSHIP
    },
    LogSignature {
        patterns: &["couldn't find local name", "cannot find local etcd member"],
        cause: "its --name is not in its --initial-cluster or in the SRV records",
        remedy: "use the same name in both, and set --initial-cluster if it is missing",
        exit_cause: Some(ExitCause::InitialCluster),
        ..HOST
    },
    LogSignature {
        patterns: &[
            "failed to resolve…to match --initial-cluster",
            "but missing from --initial-",
            "--initial-cluster must include",
            "do not match in --initial-advertise-peer-urls",
        ],
        cause: "its --initial-advertise-peer-urls do not resolve to its entry in --initial-cluster",
        remedy: "write the same URLs in both settings, and make sure that their names resolve on its host",
        exit_cause: Some(ExitCause::InitialCluster),
        ..HOST
    },
    LogSignature {
        patterns: &["has duplicate url", "member exists with identical ID", "error setting up initial cluster"],
        cause: "its --initial-cluster is invalid, or its SRV records cannot be read",
        remedy: "list each member once, as NAME=URL with a peer URL of its own",
        exit_cause: Some(ExitCause::InitialCluster),
        ..HOST
    },
    LogSignature {
        patterns: &["has previously registered with discovery service"],
        cause: "the data directory was lost after the member had used its discovery token",
        remedy: "check that its data directory is mounted; if the data are lost, run `cluster recover`",
        ..MEMBERSHIP
    },
    LogSignature {
        patterns: &["Headless service domain does not have an IP"],
        cause: "the headless Service does not resolve to all pods, which Bitnami's start script waits for",
        remedy: "check that all pods are scheduled, the cluster's DNS, and publishNotReadyAddresses of the Service",
        ..HOST
    },
    LogSignature {
        patterns: &["cannot access data directory…without desired file permission"],
        cause: "this etcd refuses a data directory whose mode is not 0700",
        remedy: "run `chmod 700` on the data directory",
        ..HOST
    },
    LogSignature {
        patterns: &[
            "discovery token was already used",
            "discovery: cluster is full",
            "discovery: found duplicate",
            "discovery: size key",
            "bad discovery",
            "failed to join discovery cluster",
            "failed to get cluster from discovery",
        ],
        cause: "its discovery token is used up, or the discovery service cannot be reached",
        remedy: "use a new token for a new cluster; a member joins an existing one with `member add`",
        ..HOST
    },
    LogSignature {
        patterns: &["incompatible with current running cluster"],
        cause: "its etcd version does not fit the cluster that it joins",
        remedy: "install the minor version that the other members run",
        ..HOST
    },
    LogSignature {
        exit_patterns: &["too many learner members"],
        cause: "its member list has more learners than etcd allows; 3.5.1 to 3.5.19 did not store promotions",
        remedy: "promote or remove the learner; after a failed upgrade, run the newest 3.5 on all members first",
        ..HOST
    },
    LogSignature {
        exit_patterns: &[
            "member not found",
            "bad member ID arg",
            "Peer URLs already exists",
            "failed to find local ID",
        ],
        cause: "the cluster does not list the member as its data or its start script expects",
        remedy: "compare its name and peer URL with `member list`, and run `cluster recover`",
        ..MEMBERSHIP
    },
    LogSignature {
        patterns: &["duplicate node name found"],
        cause: "k3s or RKE2 cannot join, because the cluster still has a member with its node name",
        remedy: "if that is this node before its reinstallation, run `kubectl delete node NAME` on another server; \
                 otherwise give it another node-name",
        ..MEMBERSHIP
    },
    LogSignature {
        patterns: &["This node has been removed from the cluster"],
        cause: "k3s or RKE2 has stopped etcd, because its member was removed",
        remedy: "restart that service to join again; it sets the old data aside, and needs the address of another server",
        ..MEMBERSHIP
    },
    LogSignature {
        patterns: &["cluster-reset was successfully performed"],
        cause: "k3s or RKE2 was started with --cluster-reset again, after a reset that has succeeded",
        remedy: "remove cluster-reset from its command and its config.yaml, and start it normally",
        ..HOST
    },
    LogSignature {
        patterns: &["cannot fetch cluster info from peer urls"],
        cause: "it should join an existing cluster, but reaches no member of it",
        remedy: "check the peer URLs in its --initial-cluster; a new cluster needs --initial-cluster-state=new",
        ..CONSEQUENCE
    },
    LogSignature {
        patterns: &["etcd…start operation timed out", "etcd…Failed with result 'timeout'"],
        cause: "systemd stopped it, because it did not report in time that it is ready",
        remedy: "start a quorum of members at the same time; with Type=notify, etcd must be the unit's main process",
        ..CONSEQUENCE
    },
    LogSignature {
        patterns: &[
            "etcd…code=killed, status=9/KILL",
            "etcd…code=exited, status=137",
            "etcd…exited with code 137",
            "etcd…failed: exit code 137",
        ],
        cause: "it was killed by SIGKILL",
        remedy: "look for the OOM killer in the kernel log of its host, and for a supervisor that has lost patience",
        ..CONSEQUENCE
    },
    LogSignature {
        patterns: &["etcd…process exited, code=exited, status=1/", "etcd…process exited, code=exited, status=2/"],
        cause: "it exited with an error that is not in this log",
        remedy: "save all lines of its unit, without a pager, or start etcd by hand to see the error",
        ..CONSEQUENCE
    },
];
