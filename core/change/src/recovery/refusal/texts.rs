//! The message and the remedy of each refusal. Nothing here decides whether a recovery is refused.

use std::collections::BTreeMap;

use etcdsh_base::units::quote_argument;
use etcdsh_host::platform::RancherProduct;
use etcdsh_observe::local_history::SHARED_ID_ADVICE;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_observe::state::lineage::Successor;
use etcdsh_observe::state::states::{ClusterDiagnosis, DataConflict, DiagnosedMember, MemberState};
use itertools::Itertools;

use crate::plan::guard::refuse_not_reached;
use crate::plan::own_procedure::refuse_untested;
use crate::plan::root_password::PASSWORD_RESET_COST;
use crate::recovery::advice::{describe_holdings, describe_successor, suggest_for_unknown, suggest_for_unread_disk};
use crate::recovery::command::{RESTORE_ELSEWHERE, RecoverCommand, format_lost, format_restore, format_source};
use crate::recovery::host_advice::{
    FOLLOW_STEPS, HostProblem, describe_profile_update, suggest_access, suggest_hosts_or,
};
use crate::recovery::misplaced;
use crate::recovery::next_step::suggest_repairs;
use crate::recovery::planner::{BackupCopy, KnownState, NewData, RecoveryRequest};

pub(super) fn render_conflict(
    diagnosis: &ClusterDiagnosis<'_>,
    conflict: &DataConflict,
    request: &RecoveryRequest,
) -> StepRefusal {
    let at_stake = diagnosis.list_at_stake(conflict);
    let members = || at_stake.iter().copied();
    let choices: Vec<_> =
        members().filter(|member| has_database(member)).map(|member| format_source(request, member)).collect();
    let message = format!("{}: {}", conflict.problem, describe_holdings(members()));

    // Any choice would give up data that may be the right ones.
    if let Some(unread) = members().find(|member| member.has_host && member.disk.is_err()) {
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
        let old = members().collect::<Vec<_>>();
        let sources = choices.join(" or ");
        let is_named = request.backup.as_ref().is_some_and(|backup| backup.is_named);
        let backup = if is_named { "" } else { ", with a backup of it as `--backup`" };
        let remedy = format!(
            "these data are from before a rebuild or a restore, and the current cluster has no valid database. To keep its writes, run \
             {}{backup}. To go back to the old data without them, run {sources}",
            format_lost(diagnosis, request, &old)
        );
        return refusal(conflict.code, message, remedy);
    }

    let (others, own): (Vec<_>, Vec<_>) = members().partition(|member| member.state == MemberState::OtherCluster);
    let has_no_own_data =
        own.iter().all(|member| member.copy.is_some_and(|copy| copy.holds_nothing() || copy.database.is_err()));
    if !others.is_empty() && has_no_own_data {
        return render_only_other_cluster(diagnosis, &others, request);
    }

    refusal(conflict.code, message, suggest_choice(diagnosis, conflict, &at_stake, &choices, request))
}

/// Says how to compare the copies of a conflict, and lists the commands that keep one of them.
fn suggest_choice(
    diagnosis: &ClusterDiagnosis<'_>,
    conflict: &DataConflict,
    at_stake: &[&DiagnosedMember<'_>],
    choices: &[String],
    request: &RecoveryRequest,
) -> String {
    let members = || at_stake.iter().copied();
    let only_log = match conflict.code {
        RefusalCode::WritesMissing => members().find(|member| member.copy().is_some() && !has_database(member)),
        _ => None,
    };
    let by_log = if let Some(member) = only_log
        && let Some(log) = member.copy
        && let Some(best) = diagnosis.get(diagnosis.best).and_then(|best| best.copy)
        && log.continues(best)
    {
        let command = RecoverCommand::repeat(request);
        format!(
            "to apply the WAL of {} to another database, stop etcd on all members, and run {command}. Otherwise ",
            member.name
        )
    } else {
        String::new()
    };

    let can_compare_live = members().filter(|member| member.is_serving).count() > 1;
    let keys = if only_log.is_some() {
        "`wal list DATA_DIR` shows the writes in a WAL"
    } else if can_compare_live {
        "`hash --keys` lists the keys that differ"
    } else {
        "`snapshot diff` compares the data directories of two stopped members"
    };
    let by_replacement = match diagnosis.find_doubtful_minority() {
        Some((member, _)) if conflict.code == RefusalCode::DataDiffers && diagnosis.evidence.view.accepts_writes() => {
            format!(
                ". If {} is the wrong one, `member replace {} --allow data_differs` avoids the rebuild",
                member.name,
                quote_argument(&member.name)
            )
        }
        _ => String::new(),
    };
    format!(
        "{by_log}choose the member whose data are kept: {}. The data that contradict them are not deleted, but their writes are not in the \
         cluster afterwards; {keys}{by_replacement}",
        choices.join(" or ")
    )
}

/// Refuses to choose another cluster only because no other host has a valid database.
fn render_only_other_cluster(
    diagnosis: &ClusterDiagnosis<'_>,
    others: &[&DiagnosedMember<'_>],
    request: &RecoveryRequest,
) -> StepRefusal {
    let mut remains = Vec::new();
    if let Some(backup) = &request.backup {
        remains.push(format!("{} (revision {})", quote_argument(&backup.file.to_string_lossy()), backup.revision));
    }
    for member in &diagnosis.members {
        if member.log_copy().is_some_and(|copy| copy.log.list_writes().next().is_some()) {
            remains.push(format!("the WAL of {}", member.name));
        }
    }
    let left = if remains.is_empty() { String::new() } else { format!(", but there is {}", remains.join(", and ")) };

    let sources: Vec<_> =
        others.iter().filter(|other| has_database(other)).map(|other| format_source(request, other)).collect();
    let message = format!(
        "{}; the other hosts of the profile do not belong to that cluster, and have no valid database{left}",
        describe_holdings(others.iter().copied())
    );

    // Each has run on its own, and nothing shows earlier data.
    let is_own_cluster =
        |member: &DiagnosedMember<'_>| member.state == MemberState::OtherCluster && member.copy().is_some();
    if remains.is_empty() && diagnosis.members.iter().all(is_own_cluster) {
        let remedy = format!(
            "to make one cluster with these data, run {}. If it has had other data before, restore those with {}",
            sources.join(" or "),
            list_restores(request)
        );
        return refusal(RefusalCode::HistoriesDiffer, message, remedy);
    }

    let earlier = match (&request.repairable, &request.backup) {
        (Some(disk), _) => RecoverCommand::repeat(request).with_source(&disk.member).to_string(),
        (None, Some(backup)) => format_restore(request, &backup.file, false),
        (None, None) => list_restores(request),
    };
    let remedy = format!(
        "if it was started by mistake, archive its data and bring back the earlier ones with {earlier}. To keep it instead of any other \
         data, run {}",
        sources.join(" or ")
    );
    refusal(RefusalCode::HistoriesDiffer, message, remedy)
}

pub(super) fn render_later_writes(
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

pub(super) fn render_unknown(
    diagnosis: &ClusterDiagnosis<'_>,
    unknown: &[&DiagnosedMember<'_>],
    request: &RecoveryRequest,
) -> StepRefusal {
    let names = unknown.iter().map(|member| &*member.name).join(", ");
    let reasons: Vec<_> = unknown.iter().map(|member| format!("{}: {}", member.name, member.reason)).collect();
    let best = diagnosis
        .get(diagnosis.best)
        .map(|best| format!("; the best copy here: {}", describe_holdings([best].into_iter())));
    let message =
        format!("{names} may still serve or have newer data ({}){}", reasons.join("; "), best.unwrap_or_default());

    let (responding, silent): (Vec<&DiagnosedMember<'_>>, Vec<_>) =
        unknown.iter().partition(|member| member.view.as_ref().is_some_and(|view| view.known_status().is_some()));
    let without_wal = silent.iter().filter(|member| member.may_have_wal_elsewhere);
    let remedy = if let Some(member) = without_wal.max_by_key(|member| member.copy.map(|copy| copy.position())) {
        format!(
            "if etcd uses --wal-dir, set `wal_dir` under `hosts` in the profile. If the WAL is lost, run {}",
            format_source(request, member)
        )
    } else if let Some(member) = responding.first() {
        suggest_for_responding(diagnosis, member, request)
    } else {
        suggest_for_silent(diagnosis, &silent, request)
    };
    refusal(RefusalCode::MemberUnknown, message, remedy)
}

/// Says what to do about an unknown member that responds to clients.
fn suggest_for_responding(
    diagnosis: &ClusterDiagnosis<'_>,
    member: &DiagnosedMember<'_>,
    request: &RecoveryRequest,
) -> String {
    let is_disputed = member.state == MemberState::Diverged
        || request.source.as_ref().is_some_and(|source| *source != member.name)
        || diagnosis.members.iter().any(|other| diagnosis.evidence.is_same(other.at, member.at) == Some(false));

    if is_disputed && member.has_host {
        format!("if you give up the data of {}, stop its etcd by hand, and run the command again", member.name)
    } else if is_disputed {
        format!(
            "the profile has no host for {}, so it cannot be stopped. Add it under `hosts`, or correct its `--name` and restart it, and \
             run the command again",
            member.name
        )
    } else {
        format!(
            "save the data of the running member with `snapshot save FILE --member {}`, and restore them with `restore cluster FILE`",
            quote_argument(&member.name)
        )
    }
}

/// Says what to do about unknown members of which none responds.
fn suggest_for_silent(
    diagnosis: &ClusterDiagnosis<'_>,
    silent: &[&DiagnosedMember<'_>],
    request: &RecoveryRequest,
) -> String {
    if let Some(remedy) = silent.iter().find_map(|member| suggest_for_unknown(diagnosis, member, request)) {
        return remedy;
    }
    if let Some(remedy) = misplaced::suggest_for_others(diagnosis, request) {
        return remedy;
    }

    if let Some(member) = silent.iter().find(|member| member.is_unstarted() && !member.has_host) {
        return format!(
            "{} has no name, so only its peer URLs can tell its host. Set `peer_urls = {:?}` for that host under `hosts` in the \
             profile, and run the command again. If it has no host any more, run {}; those members must then never start on their \
             old data",
            member.name,
            member.peer_urls,
            format_lost(diagnosis, request, silent)
        );
    }

    format!(
        "{}. If they are gone for good, run {}; those members must then never start on their old data",
        suggest_readable(diagnosis, silent),
        format_lost(diagnosis, request, silent)
    )
}

/// Says how the hosts of some members become readable, once for each reason.
fn suggest_readable(diagnosis: &ClusterDiagnosis<'_>, members: &[&DiagnosedMember<'_>]) -> String {
    let mut names_by_problem = BTreeMap::<_, Vec<&str>>::new();
    for member in members {
        names_by_problem.entry(HostProblem::find(diagnosis, member)).or_default().push(&member.name);
    }

    let mut repairs = Vec::new();
    for (problem, names) in names_by_problem {
        let repair = match problem {
            Some(problem) => suggest_access(&diagnosis.evidence.setup, problem),
            None => "make the hosts readable, and run the command again, if necessary with sudo".to_owned(),
        };
        repairs.push(format!("{}: {repair}", names.join(", ")));
    }
    repairs.join(". ")
}

pub(super) fn render_no_hosts(
    diagnosis: &ClusterDiagnosis<'_>,
    unknown: &[&DiagnosedMember<'_>],
    request: &RecoveryRequest,
) -> StepRefusal {
    let names = unknown.iter().map(|member| &*member.name).join(", ");
    let why = if diagnosis.evidence.view.has_quorum() {
        "the cluster has to be rebuilt"
    } else {
        "the cluster has no quorum"
    };
    let message =
        format!("{why}, and the disks of {names} were not read, because no driver under `hosts` controls the members");

    let configure_hosts = format!("{}, and run `cluster recover`", describe_profile_update(&diagnosis.evidence.setup));
    if request.successor.as_ref().is_some_and(|(successor, _)| successor.is_unfinished_return) {
        let message =
            format!("{message}; a recovery has begun to go back to an older cluster, so both may have writes");
        return refusal(RefusalCode::NoHost, message, format!("start no member by hand, but {configure_hosts}"));
    }

    if let Some(reason) = describe_successor(request) {
        let remedy = format!(
            "start no member on the data of this cluster, because {reason}. Stop those that run on these data, and start the other \
                 cluster. If you have gone back to this one on purpose, {configure_hosts}"
        );
        return refusal(RefusalCode::NoHost, message, remedy);
    }

    render_without_hosts(diagnosis, message)
}

pub(super) fn render_without_hosts(diagnosis: &ClusterDiagnosis<'_>, message: String) -> StepRefusal {
    let remedy = suggest_hosts_or(&diagnosis.evidence.setup, FOLLOW_STEPS);
    refusal(RefusalCode::NoHost, message, remedy)
}

pub(super) fn render_not_reached(diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> StepRefusal {
    let general = refuse_not_reached(&diagnosis.evidence.view);
    let repair = diagnosis.members.iter().find_map(|member| suggest_for_unknown(diagnosis, member, request));
    refusal(RefusalCode::NoHost, general.message, repair.unwrap_or(general.remedy))
}

pub(super) fn render_own_procedure(product: RancherProduct, request: &RecoveryRequest) -> StepRefusal {
    let command = RecoverCommand::repeat(request).with_allowed(RefusalCode::PlatformUntested);
    refuse_untested(product, format!("{FOLLOW_STEPS}. To use etcdsh's procedure anyway, run {command}"))
}

pub(super) fn render_no_copy(diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> StepRefusal {
    let reasons: Vec<_> =
        diagnosis.members.iter().map(|member| format!("{}: {}", member.name, member.reason)).collect();
    let blank = diagnosis.get(diagnosis.best);
    let except = blank.map(|member| format!(" except the empty one of {}", member.name)).unwrap_or_default();
    let message = format!(
        "no disk has a valid database{except}, none can be repaired completely, and no backup is known ({})",
        reasons.join("; ")
    );

    let empty = blank.map(|member| format!(". For a cluster without any data, run {}", format_source(request, member)));
    let remedy = format!(
        "pass a backup location or a snapshot with `cluster recover --backup LOCATION`; earlier changes may have saved one in \
         `snapshots` of the state directory. Without any backup, run `data-dir repair DATA_DIR FILE --allow writes_missing` \
         on the host with the most data. It saves every readable key, and you can pass its result as `--backup`, \
         again with `--allow writes_missing`{}",
        empty.unwrap_or_default()
    );
    refusal(RefusalCode::NoCopy, message, remedy)
}

pub(super) fn render_password_reset(request: &RecoveryRequest) -> StepRefusal {
    let command = RecoverCommand::repeat(request).with_allowed(RefusalCode::ClusterServes);
    let remedy =
        format!("keys, leases and other users are kept. If the clients can wait, run {command} with the same login");
    refusal(RefusalCode::ClusterServes, PASSWORD_RESET_COST.to_owned(), remedy)
}

pub(super) fn render_serving(
    data: &NewData,
    diagnosis: &ClusterDiagnosis<'_>,
    request: &RecoveryRequest,
) -> StepRefusal {
    let command = RecoverCommand::repeat(request).with_allowed(RefusalCode::ClusterServes);
    let (what, command) = match data {
        NewData::Disk { .. } | NewData::Repaired { .. } => ("a rebuild".to_owned(), command),
        NewData::Backup(backup) => {
            (format!("the backup (revision {})", backup.revision), command.with_path("--backup", &backup.file))
        }
    };
    let message = format!("enough members are running for a quorum, and {what} would replace what they serve");

    if let Some(empty) = diagnosis.get(diagnosis.best)
        && empty.copy.is_some_and(|copy| copy.holds_nothing())
    {
        let remedy = format!(
            "if they have lost their data, run {command}. To keep the cluster empty, run {}",
            format_source(&RecoveryRequest { paths: Vec::new(), ..request.clone() }, empty)
        );
        return refusal(RefusalCode::ClusterServes, format!("{message}, which is no data at all"), remedy);
    }

    let remedy = if diagnosis.evidence.view.members.iter().all(|member| member.known_status().is_none()) {
        format!(
            "none of them responds here, so first check the endpoints of the profile: with the right ones, less may be needed. If \
             their clients can do without their latest writes, run {command}"
        )
    } else {
        format!("if their clients can do without their latest writes, run {command}")
    };
    refusal(RefusalCode::ClusterServes, message, remedy)
}

pub(super) fn render_dropped_log(
    backup: &BackupCopy,
    member: &str,
    obstacle: &str,
    request: &RecoveryRequest,
) -> StepRefusal {
    let file = quote_argument(&backup.file.to_string_lossy());
    let revision = backup.revision;
    let message = format!(
        "the WAL of {member} may have writes that {file} (revision {revision}) lacks, and they cannot be applied: {obstacle}"
    );

    let command =
        RecoverCommand::repeat(request).with_path("--backup", &backup.file).with_allowed(RefusalCode::WritesMissing);
    refusal(
        RefusalCode::WritesMissing,
        message,
        format!("`wal list DATA_DIR` on {member} shows them. To go on without them, run {command}"),
    )
}

pub(super) fn render_v2_data(
    members: &[&DiagnosedMember<'_>],
    data: &NewData,
    request: &RecoveryRequest,
) -> StepRefusal {
    let names: Vec<_> = members.iter().map(|member| &*member.name).collect();
    let source = match data {
        NewData::Disk { database, log } if database == log => members.iter().find(|member| member.at == *database),
        _ => None,
    };
    let by_hand = source.filter(|member| member.state.can_run()).map(|member| {
        format!(
            ". To keep them, stop all members, and start {} once with --force-new-cluster, which can lose its last writes; then add the \
             others again",
            member.name
        )
    });

    let message = format!(
        "keys or users were written to {} with the v2 API, and a new cluster would lack them",
        names.join(" and ")
    );
    let command = RecoverCommand::repeat(request).with_allowed(RefusalCode::V2Data);
    let remedy = format!("to leave them in the archived data, run {command}{}", by_hand.unwrap_or_default());
    refusal(RefusalCode::V2Data, message, remedy)
}

pub(super) fn render_decrypting(backup: &BackupCopy, member: &str, request: &RecoveryRequest) -> StepRefusal {
    let message = format!(
        "the WAL of {member} has later writes for {}, which is encrypted, and they can be applied only to a decrypted copy",
        quote_argument(&backup.file.to_string_lossy())
    );
    let remedy = format!(
        "run {}. A snapshot with those writes then stays in the state directory, unencrypted unless the profile has `encrypt_to`",
        RecoverCommand::repeat(request).with_allowed(RefusalCode::BackupEncrypted)
    );
    refusal(RefusalCode::BackupEncrypted, message, remedy)
}

pub(super) fn render_doubtful_backup(
    backup: &BackupCopy,
    doubt: &str,
    best: &DiagnosedMember<'_>,
    request: &RecoveryRequest,
) -> StepRefusal {
    let file = quote_argument(&backup.file.to_string_lossy());
    let held = describe_holdings([best].into_iter());
    let message = format!(
        "{held}; the backup {file} has revision {}, but is not shown to continue that: {doubt}",
        backup.revision
    );

    let restore =
        RecoverCommand::repeat(request).with_path("--backup", &backup.file).with_allowed(RefusalCode::WritesMissing);
    let remedy = format!(
        "keep the data of the disk with {}, or archive them and restore the backup with {}; `wal list DATA_DIR` shows the last writes of the disk",
        format_source(request, best),
        restore
    );
    refusal(RefusalCode::WritesMissing, message, remedy)
}

pub(super) fn render_orphaned_log(
    orphaned: &DiagnosedMember<'_>,
    best: &DiagnosedMember<'_>,
    request: &RecoveryRequest,
) -> StepRefusal {
    let holders = if orphaned.at == best.at { vec![best] } else { vec![best, orphaned] };
    let message = format!(
        "the WAL of {} has no usable database, and may have writes that the best copy lacks and cannot get: {}",
        orphaned.name,
        describe_holdings(holders.into_iter())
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

pub(super) fn render_all_lost(diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> StepRefusal {
    let has_old_data = |member: &&DiagnosedMember<'_>| {
        member.is_superseded
            && !request.lost.contains(&member.name)
            && member.copy().is_some_and(|copy| copy.database.is_ok())
    };

    let old = diagnosis.members.iter().find(has_old_data);
    let back = old.map(|member| {
        format!(", or go back to the data from before the rebuild with {}", format_source(request, member))
    });
    let command = RESTORE_ELSEWHERE.to_owned() + &back.unwrap_or_default();
    refusal(RefusalCode::NoHost, "all voters were declared lost", format!("run {command}"))
}

/// Refuses to go back to a cluster that has been replaced. `away` are the hosts that may belong to its successor, and
/// `unknown` those of them whose state is not known.
pub(super) fn render_replaced(
    diagnosis: &ClusterDiagnosis<'_>,
    successor: &Successor,
    best: &DiagnosedMember<'_>,
    away: &[&DiagnosedMember<'_>],
    unknown: &[&DiagnosedMember<'_>],
    request: &RecoveryRequest,
) -> StepRefusal {
    let old = diagnosis.evidence.view.cluster_id;
    let new = successor.cluster;
    let names = successor.members.join(", ");
    let states: String = away.iter().flat_map(|member| ["; ", &member.name, ": ", &member.reason]).collect();
    let history = if successor.is_unfinished_return {
        format!("an unfinished recovery has begun to go back from cluster {old} to the older cluster {new}")
    } else {
        format!("cluster {new} on {names} has replaced cluster {old}")
    };
    let message = format!(
        "another cluster may have later writes, because {history}: {}",
        describe_holdings([best].into_iter()) + &states
    );

    let command = match unknown {
        [] => format_source(request, best),
        _ => format_lost(diagnosis, &RecoveryRequest { source: Some(best.name.clone()), ..request.clone() }, unknown),
    };

    let has_new_data = |member: &&&DiagnosedMember<'_>| {
        member.owner.is_none_or(|owner| owner.cluster == new) && member.copy().is_some_and(|copy| copy.database.is_ok())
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

pub(super) fn render_blocked(
    diagnosis: &ClusterDiagnosis<'_>,
    blocked: &[&DiagnosedMember<'_>],
    request: &RecoveryRequest,
) -> StepRefusal {
    let reasons: Vec<_> = blocked.iter().map(|member| format!("{}: {}", member.name, member.reason)).collect();
    let remedy = format!(
        "{}. To go on without these members and their data, run {}",
        suggest_repairs(diagnosis, blocked),
        format_lost(diagnosis, request, blocked)
    );
    refusal(RefusalCode::MemberUnknown, format!("a new cluster could not start: {}", reasons.join("; ")), remedy)
}

pub(super) fn render_without_best(
    diagnosis: &ClusterDiagnosis<'_>,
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
    let remedy = format!(
        "{}. To go on without those writes, run {}",
        suggest_repairs(diagnosis, &[best]),
        format_source(request, next)
    );
    refusal(RefusalCode::WritesMissing, message, remedy)
}

fn has_database(member: &DiagnosedMember<'_>) -> bool {
    member.copy.or(member.copy()).is_some_and(|copy| copy.database.is_ok())
}

pub(super) fn render_other_servers(signs: &[String]) -> StepRefusal {
    let message = format!("a lost member or another cluster may still be running: {}", signs.join("; "));
    let remedy = "to keep its data, repair its host, the certificates or the login, and run `cluster recover` without options. Otherwise \
                  stop etcd there, or the proxy that responds in its place, and repeat the command. If the endpoint is wrong, correct \
                  the profile";
    refusal(RefusalCode::MemberUnknown, message, remedy)
}

/// Lists a command for each backup with missing writes.
fn list_restores(request: &RecoveryRequest) -> String {
    let missing = request.history.missing.iter();
    let commands: Vec<_> =
        missing.filter_map(|state| Some(format_restore(request, state.file.as_ref()?, state.needs_identity))).collect();
    if commands.is_empty() { format_restore(request, "FILE".as_ref(), false) } else { commands.join(" or ") }
}

pub(super) fn render_missing_writes(best: &DiagnosedMember<'_>, request: &RecoveryRequest) -> StepRefusal {
    let describe = |state: &KnownState| match &state.file {
        Some(file) => format!(
            "is not shown to have the writes of {} (revision {})",
            quote_argument(&file.to_string_lossy()),
            state.revision
        ),
        None => format!("this host has seen the cluster at revision {}", state.revision),
    };
    let states: Vec<_> = request.history.missing.iter().map(describe).collect();
    let message = format!(
        "the cluster may have lost data: {}, and {}",
        describe_holdings([best].into_iter()),
        states.join(", and ")
    );

    let keep = format!("To keep the data of the members, run {}", format_source(request, best));
    if !best.is_serving && request.history.missing.iter().all(|state| state.needs_identity) {
        let command = RecoverCommand::repeat(request).with_path("--identity", "KEY_FILE".as_ref());
        return refusal(
            RefusalCode::WritesMissing,
            message,
            format!("the backup is encrypted, so pass its key with {command}. {keep}"),
        );
    }

    let mut choices =
        [keep, format!("To archive the data of the members and restore a backup, run {}", list_restores(request))];
    // The higher revision comes first, because the other one may be that of a member that has started empty.
    let own = best.copy().and_then(|copy| Some(copy.database.as_ref().ok()?.revision));
    if request.history.missing.iter().any(|state| Some(state.revision) > own) {
        choices.reverse();
    }

    let other = if best.is_serving { "--live" } else { "DATA_DIR" };
    let mut remedy = format!(
        "check that the data volumes are mounted; `snapshot diff FILE {other}` shows what differs. {}",
        choices.join(". ")
    );
    if request.history.missing.iter().all(|state| state.file.is_none()) {
        remedy = format!("{SHARED_ID_ADVICE}. Otherwise {remedy}");
    }
    refusal(RefusalCode::WritesMissing, message, remedy)
}

pub(super) fn render_never_started(
    diagnosis: &ClusterDiagnosis<'_>,
    members: &[&DiagnosedMember<'_>],
    request: &RecoveryRequest,
) -> StepRefusal {
    let names: Vec<_> =
        members.iter().map(|member| format!("{} ({})", member.name, member.peer_urls.join(","))).collect();
    let message = format!(
        "the quorum needs {}, which was added as a voter, but is not known to have started",
        names.join(" and ")
    );
    let remedy = format!(
        "if it has never run, rebuild the cluster without it: {}. Otherwise add its host under `hosts` in the profile",
        format_lost(diagnosis, request, members)
    );
    refusal(RefusalCode::MemberUnknown, message, remedy)
}

pub(super) fn render_new_addresses(members: &[&DiagnosedMember<'_>], request: &RecoveryRequest) -> StepRefusal {
    let describe = |member: &&DiagnosedMember<'_>| {
        format!(
            "{} has {} instead of {}",
            member.name,
            member.new_peer_urls.as_deref().unwrap_or_default().join(","),
            member.peer_urls.join(",")
        )
    };
    let message =
        format!("the members look for each other at their old peer URLs: {}", members.iter().map(describe).join("; "));

    let command = RecoverCommand::repeat(request).with_allowed(RefusalCode::AddressesChanged);
    refusal(
        RefusalCode::AddressesChanged,
        message,
        format!("rebuild the cluster at the new URLs, with all its data: {command}"),
    )
}

pub(super) fn render_unchecked(what: &str, risk: &str, problem: &str, request: &RecoveryRequest) -> StepRefusal {
    let command = RecoverCommand::repeat(request).with_allowed(RefusalCode::CheckFailed);
    let remedy = format!("repair that, and repeat the command. To go on without this check, run {command}");
    refusal(RefusalCode::CheckFailed, format!("{what} cannot be read, so {risk}: {problem}"), remedy)
}
