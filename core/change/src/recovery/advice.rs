//! The words of the planner: why it refuses, and what to do about the members that it leaves alone.

use etcdsh_base::error::Error;
use etcdsh_base::id::ClusterId;
use etcdsh_base::units::quote_argument;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::state::data_copy::DataCopy;
use etcdsh_observe::state::evidence::{ClusterEvidence, MemberEvidence, ProcessFact};
use etcdsh_observe::state::lineage::Successor;
use etcdsh_observe::state::states::{ClusterDiagnosis, DataConflict, DiagnosedMember, MemberState};

use super::by_hand::{CONFIGURE_HOSTS, list_quorum_steps, needs_steps_by_hand};
use super::failed_start::suggest_repair;
use super::misplaced;
use super::planner::{BackupCopy, NewData, RecoveryPlan, RecoveryRequest};

/// Returns the command that repeats a request with one more option.
fn format_command(request: &RecoveryRequest, more: &str) -> String {
    let mut words = vec!["cluster recover".to_owned()];
    let source = request.source.as_ref().filter(|_| !more.starts_with("--source"));
    words.extend(source.map(|name| format!("--source {}", quote_argument(name))));
    let has_lost = !request.lost.is_empty() && !more.starts_with("--lost");
    words.extend(has_lost.then(|| format!("--lost {}", quote_argument(&request.lost.join(",")))));
    let (more, needed) = more.split_once("--allow ").map_or((more, None), |(more, code)| (more.trim_end(), Some(code)));
    words.extend((!more.is_empty()).then(|| more.to_owned()));
    let paths = request.paths.iter().filter(|(option, _)| !more.starts_with(option));
    words.extend(paths.map(|(option, path)| format!("{option} {}", quote_argument(&path.to_string_lossy()))));
    let given = [
        (RefusalCode::ClusterServes, request.allows_serving),
        // It would choose the backup over the source.
        (RefusalCode::WritesMissing, request.allows_dropped_log && !more.starts_with("--source")),
        (RefusalCode::BackupEncrypted, request.allows_decrypting),
        (RefusalCode::V2Data, request.allows_dropped_v2),
    ];
    let codes: Vec<_> =
        given.iter().filter(|(_, is_given)| *is_given).map(|(code, _)| code.word()).chain(needed).collect();
    words.extend((!codes.is_empty()).then(|| format!("--allow {}", codes.join(","))));
    format!("`{}`", words.join(" "))
}

pub(super) fn format_source(request: &RecoveryRequest, member: &DiagnosedMember<'_>) -> String {
    format_command(request, &format!("--source {}", quote_argument(&member.name)))
}

/// The way back for a cluster of which no host is left.
const RESTORE_ELSEWHERE: &str = "`restore cluster FILE --initial-cluster MEMBERS` for other hosts";

fn format_lost(
    diagnosis: &ClusterDiagnosis<'_>,
    request: &RecoveryRequest,
    members: &[&DiagnosedMember<'_>],
) -> String {
    let names: Vec<_> =
        request.lost.iter().chain(members.iter().map(|member| &member.name)).map(String::as_str).collect();
    if diagnosis.members.iter().all(|member| !member.is_voter() || names.contains(&&*member.name)) {
        return RESTORE_ELSEWHERE.to_owned();
    }
    format_command(request, &format!("--lost {}", quote_argument(&names.join(","))))
}

fn describe_holdings<'d, 'e: 'd>(members: impl Iterator<Item = &'d DiagnosedMember<'e>>) -> String {
    let describe = |member: &DiagnosedMember<'_>| {
        let held = member.copy().map_or_else(|| "data that cannot be read".to_owned(), |copy| copy.describe());
        let cluster = member.owner.filter(|_| member.state == MemberState::OtherCluster);
        let cluster = cluster.map(|it| format!(" (cluster {})", it.cluster)).unwrap_or_default();
        format!("{}{cluster} has {held}", member.name)
    };
    members.map(describe).collect::<Vec<_>>().join("; ")
}

pub(super) fn refuse_conflict(
    diagnosis: &ClusterDiagnosis<'_>,
    conflict: &DataConflict,
    request: &RecoveryRequest,
) -> StepRefusal {
    let at_stake = diagnosis.list_at_stake(conflict);
    let members = || at_stake.iter().copied();
    let choices: Vec<_> = members().filter(|it| has_database(it)).map(|it| format_source(request, it)).collect();
    let message = format!("{}: {}", conflict.problem, describe_holdings(members()));
    // Any choice would give up data that may be the right ones.
    if let Some(unread) = members().find(|it| it.has_host && it.disk.is_err()) {
        let why = unread.disk.as_ref().err().map_or("", String::as_str);
        return refusal(conflict.code, format!("{message} ({why})"), suggest_for_unread_disk(&unread.name));
    }
    if choices.is_empty() {
        let members: Vec<_> = members().collect();
        let names: Vec<_> = members.iter().map(|member| member.name.as_str()).collect();
        let remedy = format!(
            "without a valid database, these data cannot be kept; `wal list DATA_DIR` shows the writes in a WAL. Stop etcd on {}, move \
             the data directory aside there, and repeat the command. To go on with fewer members instead, run {}",
            names.join(" and "),
            format_lost(diagnosis, request, &members)
        );
        return refusal(conflict.code, message, remedy);
    }
    if members().all(|member| member.is_superseded) {
        let (old, sources) = (members().collect::<Vec<_>>(), choices.join(" or "));
        let is_named = request.backup.as_ref().is_some_and(|backup| backup.is_named);
        let backup = if is_named { "" } else { ", with a backup of it as `--backup`" };
        let remedy = format!(
            "these data are from before a rebuild or a restore, and the current cluster has no valid database. To keep its writes, run \
             {}{backup}. To go back to the old data without them, run {sources}",
            format_lost(diagnosis, request, &old)
        );
        return refusal(conflict.code, message, remedy);
    }
    if diagnosis.best.is_none() && members().all(|member| member.state == MemberState::OtherCluster) {
        return refuse_only_other_cluster(diagnosis, &at_stake, request);
    }
    let only_log =
        members().find(|it| it.copy().is_some() && !has_database(it) && conflict.code == RefusalCode::WritesMissing);
    let best = diagnosis.get(diagnosis.best).and_then(|best| best.copy);
    let is_continued = |it: &&DiagnosedMember<'_>| it.copy.zip(best).is_some_and(|(log, best)| log.continues(best));
    let by_log = only_log.filter(is_continued).map(|it| {
        let command = format_command(request, "");
        format!(
            "to apply the WAL of {} to another database, stop etcd on all members, and run {command}. Otherwise ",
            it.name
        )
    });
    let is_serving = members().filter(|member| member.is_serving).count() > 1;
    let keys = if only_log.is_some() {
        "`wal list DATA_DIR` shows the writes in a WAL"
    } else if is_serving {
        "`hash --keys` lists the keys that differ"
    } else {
        "`snapshot diff` compares the data directories of two stopped members"
    };
    let remedy = format!(
        "{}choose the member whose data are kept: {}. The data that contradict them are not deleted, but their writes are not in the \
         cluster afterwards; {keys}",
        by_log.unwrap_or_default(),
        choices.join(" or ")
    );
    refusal(conflict.code, message, remedy)
}

/// Refuses to choose another cluster only because no other host has a valid database.
fn refuse_only_other_cluster(
    diagnosis: &ClusterDiagnosis<'_>,
    others: &[&DiagnosedMember<'_>],
    request: &RecoveryRequest,
) -> StepRefusal {
    let logs =
        diagnosis.members.iter().filter(|it| it.log_copy().is_some_and(|log| log.log.list_writes().next().is_some()));
    let backup = request
        .backup
        .iter()
        .map(|it| format!("{} (revision {})", quote_argument(&it.file.to_string_lossy()), it.revision));
    let left: Vec<_> = backup.chain(logs.map(|it| format!("the WAL of {}", it.name))).collect();
    let left = if left.is_empty() { String::new() } else { format!(", but there is {}", left.join(", and ")) };
    let names: Vec<_> = others.iter().map(|member| member.name.as_str()).collect();
    let sources: Vec<_> = others.iter().filter(|it| has_database(it)).map(|it| format_source(request, it)).collect();
    let message = format!(
        "{}; the other hosts of the profile do not belong to that cluster, and have no valid database{left}",
        describe_holdings(others.iter().copied())
    );
    let remedy = format!(
        "if it was started by mistake, and its writes can be given up, stop etcd on {}, move the contents of the data directory aside \
         there, and repeat the command{}. To keep it instead of any other data, run {}",
        names.join(" and "),
        if request.backup.is_some() { "" } else { " with a backup as `--backup`" },
        sources.join(" or ")
    );
    refusal(RefusalCode::HistoriesDiffer, message, remedy)
}

/// Names the unreadable hosts that the member list lacks.
pub fn warn_of_unread_hosts(diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> Option<String> {
    let unread =
        diagnosis.members.iter().filter(|it| it.is_unread_outsider() && !request.left_out.contains_key(&it.name));
    let names = unread.map(|member| &*member.name).collect::<Vec<_>>().join(" and ");
    (!names.is_empty()).then(|| match diagnosis.evidence.view.has_quorum() {
        true => format!(
            "the member list lacks {names}, which cannot be read, so any data there were not compared with those of the cluster. Repair \
             the access, or correct `hosts` in the profile"
        ),
        false => format!(
            "the member list on the disks lacks {names}, which cannot be read. If these disks are older copies, newer data may be there; \
             otherwise correct `hosts` in the profile"
        ),
    })
}

/// Adds the way out for a cluster that is small or empty on purpose to the refusals for unreadable hosts.
pub fn suggest_pinning(doubted: ClusterId, refusals: &mut [StepRefusal]) {
    for refused in refusals.iter_mut().filter(|it| it.code == RefusalCode::MemberUnknown) {
        refused.remedy = format!(
            "{}. Cluster {doubted} is empty or has few of the hosts, so it may have been started by mistake. Only if it is the real one, \
             and the other hosts are spare, set `cluster_id = \"{doubted}\"` in the profile instead",
            refused.remedy
        );
    }
}

/// Names the voters whose data or WAL are gone. An empty mount point looks the same, also after etcd has bootstrapped a cluster there.
fn join_empty_disks(diagnosis: &ClusterDiagnosis<'_>) -> Option<String> {
    let is_empty = |it: &&DiagnosedMember<'_>| match it.state {
        MemberState::NoData => true,
        MemberState::OtherCluster => !it.is_superseded,
        _ => it.copy().is_some_and(DataCopy::has_no_wal),
    };
    let empty = diagnosis.members.iter().filter(|it| it.is_voter()).filter(is_empty);
    Some(empty.map(|member| &*member.name).collect::<Vec<_>>().join(" and ")).filter(|names| !names.is_empty())
}

/// Warns before a new cluster is built without the data of those voters.
pub fn warn_of_empty_disks(diagnosis: &ClusterDiagnosis<'_>, plan: &RecoveryPlan) -> Option<String> {
    let names = plan.new_cluster.as_ref().and(join_empty_disks(diagnosis))?;
    Some(format!(
        "data of this cluster are missing on {names}. If a volume is only not mounted there, it may have later writes, which are kept \
         only if it is mounted before the recovery. Once the new cluster exists, never start etcd on that volume"
    ))
}

/// Names the hosts without a member that a new cluster leaves out. The replacement of their member may have been interrupted.
pub fn warn_of_unused_hosts(
    diagnosis: &ClusterDiagnosis<'_>,
    members: &[usize],
    request: &RecoveryRequest,
) -> Option<String> {
    let is_unused = |it: &&DiagnosedMember<'_>| it.has_host && it.view.is_none() && !it.has_own_quorum;
    let is_left_out = |it: &&DiagnosedMember<'_>| !members.contains(&it.at) && !request.left_out.contains_key(&it.name);
    let names: Vec<_> = diagnosis.members.iter().filter(is_unused).filter(is_left_out).map(|it| &*it.name).collect();
    (!names.is_empty()).then(|| {
        format!(
            "these hosts of the profile had no member, so the new cluster lacks them: {}. To archive the data of one and let it \
             join, run `member replace NAME --peer-urls URL --allow not_a_member,data_in_use`",
            names.join(", ")
        )
    })
}

fn has_database(member: &DiagnosedMember<'_>) -> bool {
    member.copy.or(member.copy()).is_some_and(|copy| copy.database.is_ok())
}

pub(super) fn refuse_later_writes(
    members: &[&DiagnosedMember<'_>],
    backup: &BackupCopy,
    request: &RecoveryRequest,
) -> StepRefusal {
    let file = quote_argument(&backup.file.to_string_lossy());
    let message = format!(
        "an interrupted recovery was installing {file} (revision {}), and members may have writes that it lacks: {}",
        backup.revision,
        describe_holdings(members.iter().copied())
    );
    let choices: Vec<_> = members.iter().map(|member| format_source(request, member)).collect();
    let remedy = format!(
        "keep those writes with {}, or discard them with `restore cluster {file} --allow cluster_serves,other_cluster`",
        choices.join(" or ")
    );
    refusal(RefusalCode::HistoriesDiffer, message, remedy)
}

#[expect(clippy::too_many_lines, reason = "the order of these decisions has no test without a cluster")]
pub(super) fn refuse_unknown(
    diagnosis: &ClusterDiagnosis<'_>,
    unknown: &[&DiagnosedMember<'_>],
    request: &RecoveryRequest,
) -> StepRefusal {
    let names = unknown.iter().map(|member| &*member.name).collect::<Vec<_>>().join(", ");
    if diagnosis.members.iter().all(|member| !member.has_host) {
        let why = if diagnosis.evidence.view.has_quorum() {
            "the cluster has to be rebuilt"
        } else {
            "the cluster has no quorum"
        };
        let message = format!("{why}, and the disks of {names} cannot be read without `hosts`");
        if request.successor.as_ref().is_some_and(|(it, _)| it.is_unfinished_return) {
            let message =
                format!("{message}; a recovery has begun to go back to an older cluster, so both may have writes");
            return refusal(RefusalCode::NoHost, message, format!("start no member by hand, but {CONFIGURE_HOSTS}"));
        }
        if let Some(reason) = describe_successor(request) {
            let remedy = format!(
                "start no member on the data of this cluster, because {reason}. Stop those that run on these data, and start the other \
                 cluster. If you have gone back to this one on purpose, {CONFIGURE_HOSTS}"
            );
            return refusal(RefusalCode::NoHost, message, remedy);
        }
        return refuse_without_hosts(diagnosis, request, message);
    }
    let reasons: Vec<_> = unknown.iter().map(|member| format!("{}: {}", member.name, member.reason)).collect();
    let best = diagnosis
        .get(diagnosis.best)
        .map(|best| format!("; the best copy here: {}", describe_holdings([best].into_iter())));
    let message =
        format!("{names} may still serve or have newer data ({}){}", reasons.join("; "), best.unwrap_or_default());
    let (responding, silent): (Vec<&DiagnosedMember<'_>>, Vec<_>) =
        unknown.iter().partition(|member| member.view.as_ref().is_some_and(|view| view.known_status().is_some()));
    let without_wal = silent.iter().filter(|member| member.may_have_wal_elsewhere);
    let is_disputed = |member: &DiagnosedMember<'_>| {
        member.state == MemberState::Diverged
            || request.source.as_ref().is_some_and(|source| *source != member.name)
            || diagnosis.members.iter().any(|it| diagnosis.evidence.is_same(it.at, member.at) == Some(false))
    };
    let remedy = match responding.first() {
        _ if let Some(member) = without_wal.max_by_key(|member| member.copy.map(|copy| copy.position())) => format!(
            "if etcd uses --wal-dir, set `wal_dir` under `hosts` in the profile. If the WAL is lost, run {}",
            format_source(request, member)
        ),
        Some(member) if is_disputed(member) && member.has_host => {
            format!("if you give up the data of {}, stop its etcd by hand, and run the command again", member.name)
        }
        Some(member) if is_disputed(member) => format!(
            "the profile has no host for {}, so it cannot be stopped. Add it under `hosts`, or correct its `--name` and restart it, and \
             run the command again",
            member.name
        ),
        Some(member) => format!(
            "save the data of the running member with `snapshot save FILE --member {}`, and restore them with `restore cluster FILE`",
            quote_argument(&member.name)
        ),
        None if let Some(remedy) = silent.iter().find_map(|member| suggest_for_unknown(diagnosis, member, request)) => {
            remedy
        }
        None if let Some(remedy) = misplaced::suggest_for_others(diagnosis, request) => remedy,
        None if let Some(member) = silent.iter().find(|it| it.is_unstarted() && !it.has_host) => format!(
            "{} has no name, so only its peer URLs can tell its host. Set `peer_urls = {:?}` for that host under `hosts` in the \
             profile, and run the command again. If it has no host any more, run {}; those members must then never start on their \
             old data",
            member.name,
            member.peer_urls,
            format_lost(diagnosis, request, &silent)
        ),
        None => format!(
            "make the hosts readable{}, and run the command again. If they are gone for good, run {}; those members must then never \
             start on their old data",
            if silent.iter().all(|it| it.has_host) { "" } else { " with entries under `hosts` in the profile" },
            format_lost(diagnosis, request, &silent)
        ),
    };
    refusal(RefusalCode::MemberUnknown, message, remedy)
}

pub(super) fn refuse_without_hosts(
    diagnosis: &ClusterDiagnosis<'_>,
    request: &RecoveryRequest,
    message: String,
) -> StepRefusal {
    let steps = list_quorum_steps(diagnosis, request).join("; ");
    refusal(RefusalCode::NoHost, message, format!("{CONFIGURE_HOSTS}. By hand (on k3s, the unit is k3s): {steps}"))
}

/// Says what to do if the host of a member responds, but its disk or its port decides nothing.
fn suggest_for_unknown(
    diagnosis: &ClusterDiagnosis<'_>,
    member: &DiagnosedMember<'_>,
    request: &RecoveryRequest,
) -> Option<String> {
    let name = &member.name;
    if let Some(remedy) = misplaced::suggest_for_host(diagnosis, member, request) {
        return Some(remedy);
    }
    if member.has_deleted_database {
        return Some(format!(
            "only the process of {name} still has its database. To keep it, copy the deleted `db` that `ls -l /proc/PID/fd` shows on its \
             host. Then kill the process, and run `cluster recover`, with the copy as `--backup`"
        ));
    }
    if let Some(failure) = member.find_access_failure() {
        let repair = failure.help.as_deref().unwrap_or("check its certificate, and the TLS settings and the login");
        return Some(format!("{repair}. Then run `cluster recover`"));
    }
    (member.process == ProcessFact::Running && member.disk.is_err()).then(|| suggest_for_unread_disk(name))
}

/// Names the leader if a member that has just joined has a corrupt database. It has received the leader's file, and a hash reads only
/// the keys in that. A member with an empty log has received nothing: it has exited while it created its database.
pub fn suggest_for_corrupt_copy(evidence: &ClusterEvidence, failure: &Error) -> Option<String> {
    let is_corrupt = |it: &&MemberEvidence| {
        it.view.as_ref().is_some_and(|view| view.member.is_learner)
            && it.copy().is_some_and(|it| it.database.is_err() && it.log.last_index() > 0)
            && failure.member().is_none_or(|failed| failed == it.name)
    };
    let (new, leader) = (&evidence.members.iter().find(is_corrupt)?.name, &evidence.view.find_leader()?.member.name);
    let argument = quote_argument(leader);
    Some(format!(
        "the database of {new} is corrupt after it has joined, so it may be corrupt on {leader}, the leader that sent it. To check that, \
         run `snapshot save FILE --member {argument}` and `snapshot verify FILE`. If it is, run `leader move`, `cluster recover`, \
         `member promote {}`, and `member replace {argument} --allow member_healthy`; otherwise check the disk of {new}",
        quote_argument(new)
    ))
}

pub fn suggest_for_unread_disk(name: &str) -> String {
    format!(
        "if the files of {name} change while they are read, stop its clients or its etcd; otherwise make the files readable. Then run \
         `cluster recover`"
    )
}

pub(super) fn refuse_no_copy(diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> StepRefusal {
    let reasons: Vec<_> =
        diagnosis.members.iter().map(|member| format!("{}: {}", member.name, member.reason)).collect();
    let blank = diagnosis.get(diagnosis.best);
    let except = blank.map(|it| format!(" except the empty one of {}", it.name)).unwrap_or_default();
    let message = format!("no disk has a valid database{except}, and no backup is known ({})", reasons.join("; "));
    let empty = blank.map(|it| format!(". For a cluster without any data, run {}", format_source(request, it)));
    let remedy = format!(
        "pass a backup location or a snapshot with `cluster recover --backup LOCATION`; earlier changes may have saved one in \
         `snapshots` of the state directory. Without any backup, `snapshot verify DATA_DIR` \
         shows what is left of a corrupt database; if `wal list DATA_DIR` begins with entry 1 and shows no snapshot above index 0, etcd \
         can recreate the database from the WAL: move `member/snap/db` away, start that member by hand, and repeat the command{}",
        empty.unwrap_or_default()
    );
    refusal(RefusalCode::NoCopy, message, remedy)
}

pub(super) fn refuse_serving(
    data: &NewData,
    diagnosis: &ClusterDiagnosis<'_>,
    request: &RecoveryRequest,
) -> StepRefusal {
    let (what, option) = match data {
        NewData::Disk { .. } => ("a rebuild".to_owned(), String::new()),
        NewData::Backup(backup) => (
            format!("the backup (revision {})", backup.revision),
            format!("--backup {} ", quote_argument(&backup.file.to_string_lossy())),
        ),
    };
    let message = format!("enough members are running for a quorum, and {what} would replace what they serve");
    let command = format_command(request, &format!("{option}--allow cluster_serves"));
    if let Some(empty) = diagnosis.get(diagnosis.best).filter(|best| best.copy.is_some_and(|copy| copy.holds_nothing()))
    {
        let remedy = format!(
            "if they have lost their data, run {command}. To keep the cluster empty, run {}",
            format_source(&RecoveryRequest { paths: Vec::new(), ..request.clone() }, empty)
        );
        return refusal(RefusalCode::ClusterServes, format!("{message}, which is no data at all"), remedy);
    }
    let remedy = match diagnosis.evidence.view.members.iter().all(|it| it.known_status().is_none()) {
        true => format!(
            "none of them responds here, so first check the endpoints of the profile: with the right ones, less may be needed. If \
             their clients can do without their latest writes, run {command}"
        ),
        false => format!("if their clients can do without their latest writes, run {command}"),
    };
    refusal(RefusalCode::ClusterServes, message, remedy)
}

pub(super) fn refuse_dropped_log(data: &NewData, request: &RecoveryRequest) -> Option<StepRefusal> {
    let NewData::Backup(backup) = data else { return None };
    let (member, obstacle) = backup.dropped_log.as_ref().filter(|_| !request.allows_dropped_log)?;
    let (file, revision) = (quote_argument(&backup.file.to_string_lossy()), backup.revision);
    let message = format!(
        "the WAL of {member} may have writes that {file} (revision {revision}) lacks, and they cannot be applied: {obstacle}"
    );
    let command = format_command(request, &format!("--backup {file} --allow writes_missing"));
    Some(refusal(
        RefusalCode::WritesMissing,
        message,
        format!("`wal list DATA_DIR` on {member} shows them. To go on without them, run {command}"),
    ))
}

/// Refuses to build a new cluster from a database, which has none of the data of the v2 API.
pub(super) fn refuse_v2_data(
    diagnosis: &ClusterDiagnosis<'_>,
    data: &NewData,
    request: &RecoveryRequest,
) -> Option<StepRefusal> {
    let has_data = |it: &&DiagnosedMember<'_>| it.copy.is_some_and(|copy| copy.log.v2_write.is_some());
    let names: Vec<_> = diagnosis.members.iter().filter(has_data).map(|it| &*it.name).collect();
    if names.is_empty() || request.allows_dropped_v2 {
        return None;
    }
    let source = match data {
        NewData::Disk { database, log } if database == log => diagnosis.get(Some(*database)),
        _ => None,
    };
    let by_hand = source.filter(|it| has_data(it) && it.state.can_run()).map(|it| {
        format!(
            ". To keep them, stop all members, and start {} once with --force-new-cluster, which can lose its last writes; then add the \
             others again",
            it.name
        )
    });
    let message = format!(
        "keys or users were written to {} with the v2 API, and a new cluster would lack them",
        names.join(" and ")
    );
    let command = format_command(request, "--allow v2_data");
    let remedy = format!("to leave them in the archived data, run {command}{}", by_hand.unwrap_or_default());
    Some(refusal(RefusalCode::V2Data, message, remedy))
}

pub(super) fn refuse_decrypting(data: &NewData, request: &RecoveryRequest) -> Option<StepRefusal> {
    let NewData::Backup(backup) = data else { return None };
    let member = backup.later_log.as_ref().filter(|_| backup.needs_decrypting && !request.allows_decrypting)?;
    let message = format!(
        "the WAL of {member} has later writes for {}, which is encrypted, and they can be applied only to a decrypted copy",
        quote_argument(&backup.file.to_string_lossy())
    );
    let remedy = format!(
        "run {}. An unencrypted snapshot with those writes then stays in the state directory, until you delete it",
        format_command(request, "--allow backup_encrypted")
    );
    Some(refusal(RefusalCode::BackupEncrypted, message, remedy))
}

pub(super) fn refuse_doubtful_backup(
    backup: &BackupCopy,
    best: &DiagnosedMember<'_>,
    request: &RecoveryRequest,
) -> Option<StepRefusal> {
    let (doubt, file) = (backup.doubt.as_ref()?, quote_argument(&backup.file.to_string_lossy()));
    let held = describe_holdings([best].into_iter());
    let message = format!(
        "{held}; the backup {file} has revision {}, but is not shown to continue that: {doubt}",
        backup.revision
    );
    let restore = RecoveryRequest { allows_dropped_log: true, ..request.clone() };
    let remedy = format!(
        "keep the data of the disk with {}, or archive them and restore the backup with {}; `wal list DATA_DIR` shows the last writes of the disk",
        format_source(request, best),
        format_command(&restore, &format!("--backup {file}"))
    );
    Some(refusal(RefusalCode::WritesMissing, message, remedy))
}

pub(super) fn refuse_orphaned_log(
    orphaned: &DiagnosedMember<'_>,
    best: &DiagnosedMember<'_>,
    request: &RecoveryRequest,
) -> StepRefusal {
    let message = format!(
        "the WAL of {} has no usable database, and may have writes that the best copy lacks and cannot get: {}",
        orphaned.name,
        describe_holdings([best].into_iter().chain((orphaned.at != best.at).then_some(orphaned)))
    );
    let tried = request.backup.as_ref().map(|backup| {
        let file = quote_argument(&backup.file.to_string_lossy());
        format!("{file} (revision {}) is not shown to have or to get them either; ", backup.revision)
    });
    let remedy = format!(
        "{}pass a recent backup with `cluster recover --backup LOCATION`. `wal list DATA_DIR` shows the writes in a WAL. To go on \
         without those writes, run {}",
        tried.unwrap_or_default(),
        format_source(request, best)
    );
    refusal(RefusalCode::WritesMissing, message, remedy)
}

pub(super) fn refuse_all_lost(diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> StepRefusal {
    let has_old_data = |it: &&DiagnosedMember<'_>| {
        it.is_superseded && !request.lost.contains(&it.name) && it.copy().is_some_and(|copy| copy.database.is_ok())
    };
    let old = diagnosis.members.iter().find(has_old_data);
    let back =
        old.map(|it| format!(", or go back to the data from before the rebuild with {}", format_source(request, it)));
    let command = RESTORE_ELSEWHERE.to_owned() + &back.unwrap_or_default();
    refusal(RefusalCode::NoHost, "all voters were declared lost", format!("run {command}"))
}

/// `away` are the members of the successor that are not shown to have the diagnosed cluster, and `unknown` those that may still serve.
pub(super) fn refuse_replaced(
    diagnosis: &ClusterDiagnosis<'_>,
    successor: &Successor,
    (best, away, unknown): (&DiagnosedMember<'_>, &[&DiagnosedMember<'_>], &[&DiagnosedMember<'_>]),
    request: &RecoveryRequest,
) -> StepRefusal {
    let (old, new, names) = (diagnosis.evidence.view.cluster_id, successor.cluster, successor.members.join(", "));
    let states: String = away.iter().flat_map(|it| ["; ", &it.name, ": ", &it.reason]).collect();
    let history = match successor.is_unfinished_return {
        true => format!("an unfinished recovery has begun to go back from cluster {old} to the older cluster {new}"),
        false => format!("cluster {new} on {names} has replaced cluster {old}"),
    };
    let message = format!(
        "another cluster may have later writes, because {history}: {}",
        describe_holdings([best].into_iter()) + &states
    );
    let command = match unknown {
        [] => format_source(request, best),
        _ => format_lost(diagnosis, &RecoveryRequest { source: Some(best.name.clone()), ..request.clone() }, unknown),
    };
    let has_new_data = |it: &&&DiagnosedMember<'_>| {
        it.owner.is_none_or(|owner| owner.cluster == new) && it.copy().is_some_and(|copy| copy.database.is_ok())
    };
    let advice = match away.iter().find(has_new_data) {
        Some(member) => format!("run {}", format_source(request, member)),
        None => "make its hosts readable and repeat the command, or restore a backup of it with `--backup LOCATION \
                 --allow writes_missing`"
            .to_owned(),
    };
    let remedy = format!(
        "for the data of cluster {new}, {advice}. For those of cluster {old}, make sure that the other one is stopped, and run {command}. \
         The writes of the cluster that you give up are not kept"
    );
    refusal(RefusalCode::HistoriesDiffer, message, remedy)
}

pub(super) fn refuse_blocked(
    diagnosis: &ClusterDiagnosis<'_>,
    blocked: &[&DiagnosedMember<'_>],
    request: &RecoveryRequest,
) -> StepRefusal {
    let reasons: Vec<_> = blocked.iter().map(|member| format!("{}: {}", member.name, member.reason)).collect();
    let repairs: Vec<_> = blocked.iter().map(|member| suggest_repair(member)).collect();
    let remedy = format!(
        "{}. To go on without these members and their data, run {}",
        repairs.join("; "),
        format_lost(diagnosis, request, blocked)
    );
    refusal(RefusalCode::MemberUnknown, format!("a new cluster could not start: {}", reasons.join("; ")), remedy)
}

pub(super) fn refuse_without_best(
    best: &DiagnosedMember<'_>,
    next: &DiagnosedMember<'_>,
    request: &RecoveryRequest,
) -> StepRefusal {
    let message = format!(
        "{} has the newest writes, but {}: {}",
        best.name,
        best.reason,
        describe_holdings([best, next].into_iter())
    );
    let remedy =
        format!("{}. To go on without those writes, run {}", suggest_repair(best), format_source(request, next));
    refusal(RefusalCode::WritesMissing, message, remedy)
}

pub(super) fn suggest_for_former_member(name: &str) -> String {
    format!(
        "`wal list DATA_DIR` shows its last writes. To archive its data and go on without them, add `writes_missing` to `--allow`; to \
         keep its data instead of the cluster's, run `cluster recover --source {}`",
        quote_argument(name)
    )
}

/// Warns of the hosts that are no members, but could form a quorum of their own, unless the operator has chosen that one.
pub fn warn_of_former_members(diagnosis: &ClusterDiagnosis<'_>, source: Option<&str>) -> Option<String> {
    let former = diagnosis.members.iter().filter(|it| it.has_own_quorum && it.view.is_none());
    let names: Vec<_> = former.map(|it| &*it.name).collect();
    if names.is_empty() || source.is_some_and(|source| names.contains(&source)) {
        return None;
    }
    let names = names.join(" and ");
    Some(format!(
        "never start {names} on the old data, which could form a second cluster. To archive those data and let a host join, run \
         `member replace NAME --peer-urls URL --allow not_a_member,data_in_use`"
    ))
}

/// Warns of the writes that the choice of a source gives up.
pub fn warn_of_given_up(diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> Option<String> {
    let source = request.source.as_ref().filter(|_| !diagnosis.given_up.is_empty())?;
    let held = describe_holdings(diagnosis.given_up.iter().filter_map(|at| diagnosis.members.get(*at)));
    Some(format!("this recovery gives up the writes that {source} lacks: {held}"))
}

/// Warns if a quorum is started without the last writes of a WAL. They look like those of a leader that has lost its quorum.
pub fn warn_of_dropped_tail(diagnosis: &ClusterDiagnosis<'_>, plan: &RecoveryPlan) -> Option<String> {
    let is_started = plan.new_cluster.is_none() && !plan.steps.is_empty() && !diagnosis.evidence.view.has_quorum();
    let log = diagnosis.choose_log().filter(|it| is_started && it.state.needs_new_data())?;
    let mut kept = diagnosis.members.iter().filter(|it| it.is_voter() && it.state.can_run());
    let is_kept = kept.any(|it| it.copy.zip(log.copy).is_some_and(|(own, tail)| own.covers_tail(tail)));
    (!is_kept).then(|| {
        format!(
            "this recovery gives up the last writes in the WAL of {}, which no member with usable data has. They were acknowledged only if \
             one of those has gone back to an older disk. Until a member is started, you can keep them: stop that one, and move its data \
             directory aside, so that the cluster is rebuilt",
            log.name
        )
    })
}

/// Says which cluster has replaced the diagnosed one in a rebuild or a restore.
pub(super) fn describe_successor(request: &RecoveryRequest) -> Option<String> {
    let (new, _) = request.successor.as_ref().filter(|(it, has_run)| *has_run && !it.is_unfinished_return)?;
    Some(format!("cluster {} on {} has replaced it", new.cluster, new.members.join(", ")))
}

/// Warns that a recovery goes back to the data from before a rebuild or a restore.
pub fn warn_of_return(diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> Option<String> {
    let (successor, _) = request.successor.as_ref().filter(|(_, has_run)| *has_run)?;
    diagnosis.get(diagnosis.best)?.copy.filter(|copy| !successor.precedes(copy))?;
    let what = match successor.is_unfinished_return {
        true => "to which an unfinished recovery had begun to go back, and any writes that it has received since",
        false => {
            "which had replaced this one, and its writes. If the revision goes back, restart clients that cache data"
        }
    };
    Some(format!("this recovery gives up cluster {}, {what}", successor.cluster))
}

/// Warns of the hosts that are no members, and have data of another cluster. Only the operator knows which cluster is the real one.
pub fn warn_of_other_clusters(diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> Vec<String> {
    let is_other = |it: &&DiagnosedMember<'_>| {
        it.state == MemberState::OtherCluster
            && it.view.is_none()
            && !it.is_superseded
            && !it.copy().is_some_and(DataCopy::holds_nothing)
    };
    let others = diagnosis.members.iter().filter(is_other).filter(|_| request.source.is_none());
    let warn = |it: &DiagnosedMember<'_>| {
        format!(
            "{}, and is not a member. If that is the real cluster, do not let {} join, but run {}",
            describe_holdings([it].into_iter()),
            it.name,
            format_source(request, it)
        )
    };
    others.map(warn).collect()
}

pub(super) const STEPS_BY_HAND: &str = "run `cluster recover --dry-run` before you start any member: it lists the steps by hand. With \
                                        `hosts` from `profile init`, it also finds the cause";

/// Says what to do about a member that a plan leaves alone.
pub fn advise_on_member(
    diagnosis: &ClusterDiagnosis<'_>,
    member: &DiagnosedMember<'_>,
    request: &RecoveryRequest,
) -> String {
    let (name, view) = (quote_argument(&member.name), &diagnosis.evidence.view);
    let waiting = diagnosis.members.iter().filter(|it| it.is_voter() && it.state == MemberState::Waiting);
    let is_cut_off = waiting.count() >= view.quorum_size();
    // Without a quorum, a member that waits for one has no fault of its own.
    let is_obstacle = |it: &&DiagnosedMember<'_>| {
        let is_fit = it.state.can_run() && (it.state != MemberState::Waiting || !view.has_quorum());
        it.is_voter() && it.at != member.at && !is_fit
    };
    let obstacles =
        diagnosis.members.iter().filter(is_obstacle).filter(|it| !it.state.needs_new_data() || !it.has_host);
    let obstacles = obstacles.map(|it| &*it.name).collect::<Vec<_>>().join(", ");
    let closed = diagnosis.members.iter().filter(|it| it.state == MemberState::Waiting);
    let closed: Vec<_> =
        closed.filter_map(|it| Some(format!("{}: {}", it.name, it.peer_port.clone()?.err()?))).collect();
    let learner = diagnosis.members.iter().find(|it| it.view.is_some() && !it.is_voter() && it.at != member.at);
    match member.state {
        _ if let Some(remedy) = misplaced::suggest_for_pair(diagnosis, member) => remedy,
        _ if let Some(remedy) = misplaced::suggest_for_host(diagnosis, member, request) => remedy,
        MemberState::Waiting | MemberState::Unknown if let Some(remedy) = misplaced::suggest_for_others(diagnosis, request) => remedy,
        _ if member.view.is_none() => format!(
            "it is not a member: stop it. To archive its data and let it join, then run `member replace {name} --peer-urls {} --allow not_a_member,data_in_use`",
            quote_argument(&if member.peer_urls.is_empty() { "URL".to_owned() } else { member.peer_urls.join(",") })
        ),
        MemberState::DiskFull | MemberState::CannotStart => suggest_repair(member),
        MemberState::Waiting if !closed.is_empty() => format!(
            "the members cannot reach each other, so neither a restart nor a replacement helps ({}); check the peer URLs, \
             --listen-peer-urls, the firewall and the peer certificates. For hosts with new addresses, see \"Addresses have changed\" \
             in the manual",
            closed.join("; ")
        ),
        MemberState::Waiting if !obstacles.is_empty() && !is_cut_off && !view.has_quorum() => {
            format!("leave it running, and repair {obstacles}")
        }
        MemberState::Waiting => {
            "check its log, the network between the peer ports, and the peer certificates; `doctor` finds expired ones. If no member \
             responds, also check the endpoints and the login: the cluster may be serving other clients"
                .to_owned()
        }
        MemberState::Unstarted => {
            format!(
                "if `change list` shows an unfinished replacement, resume that. Otherwise start the member with the \
                 settings that `member add` printed, or remove it with `member remove {name}`"
            )
        }
        _ if needs_steps_by_hand(diagnosis, member) => STEPS_BY_HAND.to_owned(),
        MemberState::Unknown if let Some(remedy) = suggest_for_unknown(diagnosis, member, request) => remedy,
        MemberState::Unknown => format!(
            "check its host, and its entry under `hosts` in the profile. If the host is gone for good, remove the member with {}",
            format_lost(diagnosis, request, &[member])
        ),
        _ if is_cut_off => "run `cluster recover` again when the running members reach each other".to_owned(),
        _ if !obstacles.is_empty() => format!("repair {obstacles} first, and then run `cluster recover`"),
        _ if let Some(learner) = learner => {
            // A learner returns no hash, and may have copied the data of a leader that has diverged.
            let is_trusted =
                learner.state.is_serving() && diagnosis.members.iter().all(|it| it.state != MemberState::Diverged);
            let name = quote_argument(&learner.name);
            let promote = if is_trusted { format!("`member promote {name}` or ") } else { String::new() };
            format!(
                "etcd admits only one learner, and a new member joins as one: run {promote}`member remove {name}`, and then `cluster recover`"
            )
        }
        _ if view.alarms.is_empty() => "repair the other members first, and then run `cluster recover`".to_owned(),
        _ => {
            "the members' data could not be compared; check them with `hash`, and then run `cluster recover`".to_owned()
        }
    }
}

/// Describes what a plan does with a member, or with the cluster.
pub(super) fn describe_plan(
    diagnosis: &ClusterDiagnosis<'_>,
    plan: &RecoveryPlan,
    member: Option<&DiagnosedMember<'_>>,
) -> String {
    let effect = match (&plan.new_cluster, member) {
        (Some((NewData::Disk { database, .. }, _)), _) => {
            format!(
                "rebuilds the cluster from the data of {}",
                diagnosis.get(Some(*database)).map_or("", |it| &it.name)
            )
        }
        (_, Some(member)) if member.state.needs_new_data() => "replaces the member, and archives its data".to_owned(),
        (_, Some(member)) if member.state == MemberState::Frozen => "restarts the member".to_owned(),
        (_, Some(member)) if !member.state.can_run() || member.state.can_start() => "starts the member".to_owned(),
        _ => "repairs the cluster".to_owned(),
    };
    let empty = plan.new_cluster.as_ref().and(join_empty_disks(diagnosis));
    let first = empty.map(|names| format!("check that the volumes of {names} are mounted, and ")).unwrap_or_default();
    format!("{first}run `cluster recover`, which {effect}; `--dry-run` shows the steps")
}
