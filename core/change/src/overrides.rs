//! The codes that can refuse each change, for the completion of `--allow`. The option accepts every code.

use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::refusal::RefusalCode::*;

const QUORUM: &[RefusalCode] = &[NoQuorum, ServerWouldRefuse];
/// For a step that affects a member.
const MEMBERS: &[RefusalCode] =
    &[MemberNotReached, QuorumAtRisk, CorruptAlarm, StalePlan, BadTransferee, PeerLinkDown, VersionSkew];
const DOWNTIME: &[RefusalCode] = &[OthersUnhealthy, OthersLagging, DiskFull];
const LINKS: &[RefusalCode] = &[PeerSchemeDiffers, PeerCertExpired, CertNameMismatch, CertInvalid, PeerUrlUnreachable];
const JOIN: &[RefusalCode] = &[PeerUrlInUse, PeerUrlLocal, NameInUse];
const RESTART: &[RefusalCode] =
    &[NotRestarted, UnitChanged, ForceNewCluster, DataMissing, UpgradeBlocked, SettingInvalid, ShutdownScheduled];
const REPLACE: &[RefusalCode] = &[
    LastVoter,
    LearnerLagging,
    NoSnapshot,
    DataInUse,
    DataDiffers,
    ProcessRuns,
    ProcessUnknown,
    UnitChanged,
    SelinuxRelabel,
    RuntimeUntested,
    PlatformUntested,
];
const START: &[RefusalCode] = &[
    UnitChanged,
    DiskFull,
    ProcessRuns,
    DataMissing,
    DataInUse,
    OtherCluster,
    HistoriesDiffer,
    WritesMissing,
    MemberUnknown,
    CheckFailed,
    SelinuxRelabel,
    RuntimeUntested,
    PlatformUntested,
];
const DEFRAGMENT: &[RefusalCode] = &[KnownCorruption, NotServing];
const RECOVER: &[RefusalCode] = &[
    ClusterServes,
    HistoriesDiffer,
    WritesMissing,
    MemberUnknown,
    MemberAnswers,
    SpaceNotFree,
    BackupEncrypted,
    V2Data,
    CheckFailed,
    AddressesChanged,
    ClaimsRemain,
    LeaderDiffers,
];

/// Returns the codes that can refuse an operation. One that continues or reverts another change has them all.
pub fn list_overrides(operation: &str) -> Vec<RefusalCode> {
    let groups: &[&[RefusalCode]] = match operation {
        "put" | "edit" | "undelete" => &[&[KubernetesKey, NoSnapshot]],
        "delete" | "txn" | "import" | "kube repair" => &[&[KubernetesKey, UnexpectedCount, NoSnapshot]],
        "lease revoke" => &[&[LeaseInUse, KubernetesKey, UnexpectedCount, NoSnapshot]],
        "lease grant" | "lease renew" => &[],
        "compact" => &[&[MemberNotReached, CorruptAlarm]],
        "alarm disarm" => &[&[MemberNotReached, CorruptAlarm, SpaceNotFree]],
        "leader move" => &[&[MemberNotReached, CorruptAlarm, StalePlan, BadTransferee]],
        "member add" => &[MEMBERS, LINKS, JOIN, &[DataInUse, DataMissing, DiskFull, LearnerLagging, UnitChanged]],
        "member update" => &[MEMBERS, LINKS, JOIN, &[UpdatePromotesLearner]],
        "member promote" => &[MEMBERS, &[LearnerLagging]],
        "member remove" => &[
            MEMBERS,
            &[LastVoter, DataInUse, ProcessRuns, ProcessUnknown, HistoriesDiffer, WritesMissing, CheckFailed],
        ],
        "member replace" => &[
            MEMBERS,
            DOWNTIME,
            LINKS,
            JOIN,
            REPLACE,
            &[MemberHealthy, NotAMember, NotAVoter, HistoriesDiffer, WritesMissing, CheckFailed],
        ],
        "member stop" => &[MEMBERS, &[LastVoter, DataInUse, CheckFailed, SelinuxRelabel, RuntimeUntested]],
        "member start" => &[MEMBERS, LINKS, START],
        "member restart" => &[MEMBERS, DOWNTIME, LINKS, RESTART, START],
        "member archive" => &[
            &[MemberNotReached, StalePlan, ProcessRuns, DataInUse, HistoriesDiffer, WritesMissing, CheckFailed],
            &[SelinuxRelabel, RuntimeUntested, PlatformUntested],
        ],
        "rolling-restart" => &[MEMBERS, DOWNTIME, LINKS, RESTART, &[NoStartAtBoot]],
        "cert renew" => &[MEMBERS, DOWNTIME, LINKS, RESTART, &[DataInUse]],
        "defrag" => &[MEMBERS, DOWNTIME, LINKS, RESTART, DEFRAGMENT],
        "space recover" => &[MEMBERS, DOWNTIME, DEFRAGMENT, &[SpaceNotFree, NoSnapshot]],
        "cluster recover" => &[MEMBERS, DOWNTIME, LINKS, JOIN, RESTART, REPLACE, DEFRAGMENT, RECOVER],
        _ => match operation.split(' ').next() {
            Some("user" | "role" | "auth") => &[&[OwnAccess, LastRoot, LoginUnverified, KubernetesAccess]],
            Some("downgrade") => &[&[MemberNotReached, OthersUnhealthy, VersionSkew, CorruptAlarm, NoSnapshot]],
            _ => &[RefusalCode::ALL],
        },
    };
    let is_listed = |code: &RefusalCode| QUORUM.contains(code) || groups.iter().any(|group| group.contains(code));
    RefusalCode::ALL.iter().copied().filter(is_listed).collect()
}

/// Makes each test that plans on a cluster of the fixtures, in any crate, also a test of the table above. The binaries of a test build
/// have this feature too, so other clusters are exempt.
#[cfg(any(test, feature = "fixtures"))]
pub(crate) fn assert_listed(plan: &crate::ChangePlan, refusals: &[etcdsh_observe::refusal::StepRefusal]) {
    if plan.cluster_id == etcdsh_observe::fixtures::CLUSTER_ID {
        let listed = list_overrides(plan.operation);
        for refusal in refusals {
            assert!(listed.contains(&refusal.code), "overrides.rs lacks {} for {}", refusal.code, plan.operation);
        }
    }
}
