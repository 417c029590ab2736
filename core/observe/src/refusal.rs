//! The reasons for which a step is refused. The diagnosis names them, and the guards of a change apply them.

/// The largest lag, in log entries, of a member that counts as caught up. The server promotes a learner with nine tenths of the leader's
/// log, so on an old cluster it could lack millions of entries.
pub const MAX_LAG: i64 = 100;

/// The largest allowed lag of the other members, in log entries, when a member is taken down. Members are not asked at the same instant, so
/// under many writes they always appear to lag.
pub const MAX_OTHERS_LAG: i64 = 1_000;

etcdsh_base::choice! {
    /// The codes of refusals. `allow` takes these words only.
    pub enum RefusalCode {
        /// No quorum can confirm the change.
        NoQuorum = "no_quorum",
        /// Too few voters would be healthy for a quorum after the step.
        QuorumAtRisk = "quorum_at_risk",
        /// The only voter would be removed.
        LastVoter = "last_voter",
        /// etcd's own rules reject the step.
        ServerWouldRefuse = "server_would_refuse",
        /// The change depends on a member with corrupt data.
        CorruptAlarm = "corrupt_alarm",
        /// The learner has not caught up.
        LearnerLagging = "learner_lagging",
        /// The target member cannot become the leader.
        BadTransferee = "bad_transferee",
        /// Two members would have the same peer URL.
        PeerUrlInUse = "peer_url_in_use",
        /// Two members would have the same name.
        NameInUse = "name_in_use",
        /// The peer URL uses a different scheme than all other members.
        PeerSchemeDiffers = "peer_scheme_differs",
        /// The peer URL is reachable only from the member's own host, but other members run on other hosts.
        PeerUrlLocal = "peer_url_local",
        /// A member is running, but nothing is listening at its peer URL.
        PeerUrlUnreachable = "peer_url_unreachable",
        /// A peer certificate has expired or is not valid yet.
        PeerCertExpired = "peer_cert_expired",
        /// A peer certificate was issued for a different name.
        CertNameMismatch = "cert_name_mismatch",
        /// The member runs with --force-new-cluster.
        ForceNewCluster = "force_new_cluster",
        /// The change needs members that are not reachable from this host.
        MemberNotReached = "member_not_reached",
        /// A bug in this etcd version turns the learner into a voter.
        UpdatePromotesLearner = "update_promotes_learner",
        /// The membership changed since the plan was made.
        StalePlan = "stale_plan",
        /// The member to replace is not in the cluster, and no member seems to be missing.
        NotAMember = "not_a_member",
        /// A voter would replace a learner, but no voter seems to be missing.
        NotAVoter = "not_a_voter",
        /// The change deletes data that only a snapshot could restore, and there is none.
        NoSnapshot = "no_snapshot",
        /// The member to replace is healthy.
        MemberHealthy = "member_healthy",
        /// A member would be taken down while another one is unhealthy.
        OthersUnhealthy = "others_unhealthy",
        /// A member would be taken down while another one has not caught up.
        OthersLagging = "others_lagging",
        /// Members differ by more than one minor version, or a downgrade is in progress.
        VersionSkew = "version_skew",
        /// A bug in this etcd version can corrupt data.
        KnownCorruption = "known_corruption",
        /// The data belongs to a member of this cluster, or to another cluster.
        DataInUse = "data_in_use",
        /// The member has started before, but its data directory contains no etcd data.
        DataMissing = "data_missing",
        /// No host driver is configured to stop and start the member. This code cannot be overridden.
        NoHost = "no_host",
        /// The action requires a member that serves requests.
        NotServing = "not_serving",
        /// The member does not appear to have restarted.
        NotRestarted = "not_restarted",
        /// The process must be stopped first.
        ProcessRuns = "process_runs",
        /// The state of the process is unknown.
        ProcessUnknown = "process_unknown",
        /// A member's disk has no room for the new data.
        DiskFull = "disk_full",
        /// A unit file was edited, and systemd has not reloaded it.
        UnitChanged = "unit_changed",
        /// The member's host is unreachable. This code and the other host codes cannot be overridden.
        HostUnreachable = "host_unreachable",
        /// A command fails on the member's host.
        HostFailed = "host_failed",
        /// The unit or manifest is missing or masked.
        HostNotFound = "host_not_found",
        /// etcd would ignore its start settings.
        HostStartConfiguration = "host_start_configuration",
        /// The data directory differs from the one in the profile, or cannot be renamed.
        HostDataDir = "host_data_dir",
        /// The kubelet would run a copy of the manifest.
        HostCopy = "host_copy",
        /// Another unit would start the member again.
        HostTriggered = "host_triggered",
        /// No kubelet is running that could start the member.
        HostSupervisorDown = "host_supervisor_down",
        /// The database is too close to its quota.
        SpaceNotFree = "space_not_free",
        /// The key holds a Kubernetes object.
        KubernetesKey = "kubernetes_key",
        /// Kubernetes API servers would lose their access.
        KubernetesAccess = "kubernetes_access",
        /// More keys would be deleted than expected.
        UnexpectedCount = "unexpected_count",
        /// A running client needs the lease.
        LeaseInUse = "lease_in_use",
        /// The user of this connection would be deleted, or lose the root role.
        OwnAccess = "own_access",
        /// The root user would be deleted or lose the root role, so authentication could no longer be enabled.
        LastRoot = "last_root",
        /// Logging in as root could not be verified before enabling authentication.
        LoginUnverified = "login_unverified",
        /// A peer URL of a restored cluster is in use.
        MemberAnswers = "member_answers",
        /// The cluster that a restore replaces still serves clients.
        ClusterServes = "cluster_serves",
        /// The hosts have data of a different cluster than the snapshot.
        OtherCluster = "other_cluster",
        /// Members that do not respond have newer data on disk than the snapshot.
        NewerData = "newer_data",
        /// Members differ at one revision, and no majority agrees. This code and the next four are decided by options of
        /// `cluster recover`, not by `--allow`.
        DataDiffers = "data_differs",
        /// Members have different histories, or belong to different clusters.
        HistoriesDiffer = "histories_differ",
        /// The members that would go on lack writes that another disk has.
        WritesMissing = "writes_missing",
        /// A member that cannot be read or started may still serve, or have newer data.
        MemberUnknown = "member_unknown",
        /// No disk has a valid database, and no backup is known.
        NoCopy = "no_copy",
        /// An encrypted backup can get the later writes of a WAL only as a decrypted copy on a disk.
        BackupEncrypted = "backup_encrypted",
        /// A disk has data of the v2 API, which a rebuilt or restored cluster would lack.
        V2Data = "v2_data",
        /// A check of `cluster upgrade-check` fails for the expected version.
        UpgradeBlocked = "upgrade_blocked",
        /// The voters that remain are not connected to each other.
        PeerLinkDown = "peer_link_down",
        /// A check that protects data cannot run, for example because a disk, a record or the backups cannot be read.
        CheckFailed = "check_failed",
        /// The members have new peer URLs, and only a rebuild can tell them to each other.
        AddressesChanged = "addresses_changed",
        /// A restore would give the leader key of Patroni to a former leader.
        LeaderDiffers = "leader_differs",
        /// Members that a new cluster leaves out have claims, on which their pods could form a second cluster.
        ClaimsRemain = "claims_remain",
        /// SELinux would give the volume of a pod the label of the access pod.
        SelinuxRelabel = "selinux_relabel",
        /// The container runtime may never confirm that a pod is held.
        RuntimeUntested = "runtime_untested",
        /// k3s or RKE2 manages the members itself, and a replacement or a restore by etcdsh is untested there.
        PlatformUntested = "platform_untested",
        /// A certificate, key, CA or revocation list on a host would keep a member from serving.
        CertInvalid = "cert_invalid",
        /// A setting has a value that etcd cannot parse, so the member would not start again.
        SettingInvalid = "setting_invalid",
        /// The host of a member has a shutdown scheduled, or is not back from it.
        ShutdownScheduled = "shutdown_scheduled",
        /// The member is not known to start after a reboot.
        NoStartAtBoot = "no_start_at_boot",
        /// The reboot would take down the host that etcdsh runs on. This code and the next two cannot be overridden.
        OwnHost = "own_host",
        /// The reboot would take down another member too.
        HostShared = "host_shared",
        /// Another change holds the lock, and takes members down.
        ChangeUnderWay = "change_under_way",
    }
}

impl RefusalCode {
    /// Returns whether the remedy of such a refusal names its override, if it has one.
    pub fn is_of_recovery(self) -> bool {
        use RefusalCode::{
            AddressesChanged, BackupEncrypted, CheckFailed, ClusterServes, DataDiffers, HistoriesDiffer, MemberUnknown,
            NoCopy, NoHost, PlatformUntested, V2Data, WritesMissing,
        };
        matches!(
            self,
            DataDiffers
                | HistoriesDiffer
                | WritesMissing
                | MemberUnknown
                | NoCopy
                | NoHost
                | PlatformUntested
                | ClusterServes
                | BackupEncrypted
                | V2Data
                | CheckFailed
                | AddressesChanged
                | RefusalCode::ClaimsRemain
        )
    }

    /// Returns whether too few voters respond, so that other refusals would only follow from this one.
    pub fn hides_others(self) -> bool {
        matches!(self, RefusalCode::NoQuorum | RefusalCode::MemberNotReached)
    }

    /// Returns whether a refusal with this code can clear within seconds after a step, while connections settle, a
    /// leader is elected or a member returns.
    pub fn is_temporary(self) -> bool {
        matches!(
            self,
            RefusalCode::NoQuorum
                | RefusalCode::MemberNotReached
                | RefusalCode::QuorumAtRisk
                | RefusalCode::ServerWouldRefuse
                | RefusalCode::LearnerLagging
                | RefusalCode::BadTransferee
                | RefusalCode::OthersUnhealthy
                | RefusalCode::OthersLagging
                | RefusalCode::ProcessRuns
        )
    }
}

#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[serde(into = "RefusalRow")]
pub struct StepRefusal {
    pub code: RefusalCode,
    pub message: String,
    pub remedy: String,
}

impl etcdsh_base::args::Typed for StepRefusal {
    const KIND: etcdsh_base::args::Kind = <RefusalRow as etcdsh_base::args::Typed>::KIND;
}

impl From<StepRefusal> for RefusalRow {
    fn from(StepRefusal { code, message, remedy }: StepRefusal) -> Self {
        RefusalRow { code, message, remedy, waits: code.is_temporary(), ends_checks: code.hides_others() }
    }
}

etcdsh_base::record! {
    /// A refusal in a result.
    pub struct RefusalRow {
        /// The refusal code, which `--allow` accepts.
        code: RefusalCode,
        /// The reason for the refusal.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        message: String,
        /// How to resolve the refusal.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        remedy: String,
        /// True if the refusal is temporary: when it occurs between two steps, the change waits for it to clear.
        #[role(Detail)]
        waits: bool,
        /// True if the later steps were not checked, because this refusal blocks all of them.
        #[role(Detail)]
        ends_checks: bool,
    }
}

pub fn refusal(code: RefusalCode, message: impl Into<String>, remedy: impl Into<String>) -> StepRefusal {
    StepRefusal { code, message: message.into(), remedy: remedy.into() }
}

/// etcd raises the alarm for the members that differ from the leader, also if the leader is the corrupt one.
pub const CORRUPT_ADVICE: &str = "run `cluster recover`, which finds the member that differs from the majority by its hash; the alarm may name another one";
