//! The reasons for which a step is refused. The diagnosis names them, and the guards of a change apply them.

/// The largest lag, in log entries, of a member that counts as caught up. The server promotes a learner with nine
/// tenths of the leader's log, so on an old cluster it could lack millions of entries.
pub const MAX_LAG: i64 = 100;

/// The largest allowed lag of the other members, in log entries, when a member is taken down. Members are not asked at
/// the same instant, so under many writes they always appear to lag.
pub const MAX_OTHERS_LAG: i64 = 1_000;

etcdsh_base::code_subset! {
    /// The codes of refusals. `allow` takes these words only.
    pub enum RefusalCode {
        NoQuorum = NO_QUORUM,
        QuorumAtRisk = QUORUM_AT_RISK,
        LastVoter = LAST_VOTER,
        ServerWouldRefuse = SERVER_WOULD_REFUSE,
        CorruptAlarm = CORRUPT_ALARM,
        LearnerLagging = LEARNER_LAGGING,
        BadTransferee = BAD_TRANSFEREE,
        PeerUrlInUse = PEER_URL_IN_USE,
        NameInUse = NAME_IN_USE,
        PeerSchemeDiffers = PEER_SCHEME_DIFFERS,
        PeerUrlLocal = PEER_URL_LOCAL,
        PeerUrlUnreachable = PEER_URL_UNREACHABLE,
        PeerCertExpired = PEER_CERT_EXPIRED,
        CertNameMismatch = CERT_NAME_MISMATCH,
        ForceNewCluster = FORCE_NEW_CLUSTER,
        MemberNotReached = MEMBER_NOT_REACHED,
        UpdatePromotesLearner = UPDATE_PROMOTES_LEARNER,
        StalePlan = STALE_PLAN,
        NotAMember = NOT_A_MEMBER,
        NotAVoter = NOT_A_VOTER,
        NoSnapshot = NO_SNAPSHOT,
        MemberHealthy = MEMBER_HEALTHY,
        OthersUnhealthy = OTHERS_UNHEALTHY,
        OthersLagging = OTHERS_LAGGING,
        VersionSkew = VERSION_SKEW,
        KnownCorruption = KNOWN_CORRUPTION,
        DataInUse = DATA_IN_USE,
        DataMissing = DATA_MISSING,
        NoHost = NO_HOST,
        NotServing = NOT_SERVING,
        NotRestarted = NOT_RESTARTED,
        ProcessRuns = PROCESS_RUNS,
        ProcessUnknown = PROCESS_UNKNOWN,
        DiskFull = DISK_FULL,
        UnitChanged = UNIT_CHANGED,
        HostUnreachable = HOST_UNREACHABLE,
        HostFailed = HOST_FAILED,
        HostNotFound = HOST_NOT_FOUND,
        HostStartConfiguration = HOST_START_CONFIGURATION,
        HostDataDir = HOST_DATA_DIR,
        HostCopy = HOST_COPY,
        HostTriggered = HOST_TRIGGERED,
        HostSupervisorDown = HOST_SUPERVISOR_DOWN,
        SpaceNotFree = SPACE_NOT_FREE,
        KubernetesKey = KUBERNETES_KEY,
        KubernetesAccess = KUBERNETES_ACCESS,
        UnexpectedCount = UNEXPECTED_COUNT,
        LeaseInUse = LEASE_IN_USE,
        OwnAccess = OWN_ACCESS,
        LastRoot = LAST_ROOT,
        LoginUnverified = LOGIN_UNVERIFIED,
        MemberAnswers = MEMBER_ANSWERS,
        ClusterServes = CLUSTER_SERVES,
        OtherCluster = OTHER_CLUSTER,
        NewerData = NEWER_DATA,
        DataDiffers = DATA_DIFFERS,
        HistoriesDiffer = HISTORIES_DIFFER,
        WritesMissing = WRITES_MISSING,
        MemberUnknown = MEMBER_UNKNOWN,
        NoCopy = NO_COPY,
        BackupEncrypted = BACKUP_ENCRYPTED,
        V2Data = V2_DATA,
        UpgradeBlocked = UPGRADE_BLOCKED,
        PeerLinkDown = PEER_LINK_DOWN,
        CheckFailed = CHECK_FAILED,
        AddressesChanged = ADDRESSES_CHANGED,
        LeaderDiffers = LEADER_DIFFERS,
        ClaimsRemain = CLAIMS_REMAIN,
        SelinuxRelabel = SELINUX_RELABEL,
        RuntimeUntested = RUNTIME_UNTESTED,
        PlatformUntested = PLATFORM_UNTESTED,
        CertInvalid = CERT_INVALID,
        SettingInvalid = SETTING_INVALID,
        ShutdownScheduled = SHUTDOWN_SCHEDULED,
        NoStartAtBoot = NO_START_AT_BOOT,
        OwnHost = OWN_HOST,
        HostShared = HOST_SHARED,
        ChangeUnderWay = CHANGE_UNDER_WAY,
        PodNotReady = POD_NOT_READY,
        DiskNotMounted = DISK_NOT_MOUNTED,
        SettingNotTuning = SETTING_NOT_TUNING,
        SettingRefused = SETTING_REFUSED,
        ClientRejected = CLIENT_REJECTED,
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
                | RefusalCode::DiskNotMounted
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

#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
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
