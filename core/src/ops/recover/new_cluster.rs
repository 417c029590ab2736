//! The steps of a rebuild or a restore, after the planner has chosen the data.

use etcdsh_base::version::Version;
use etcdsh_change::actions::recover_cluster::{RecoveryStep, find_programs};
use etcdsh_change::actions::restore_cluster::ClusterRestore;
use etcdsh_change::recovery::planner::{BackupCopy, NewData};
use etcdsh_host::MemberDriver;
use etcdsh_observe::hosts::find_driver;
use etcdsh_observe::local_history::snapshots::new_snapshot_path;
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_observe::state::read_copy::read_database;
use etcdsh_observe::view::same_urls;
use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::restore::NewCluster;

use super::peer_links::warn_of_blocked_ports;
use super::round::{PlannedRound, RoundInput};
use crate::ops::prelude::*;
use crate::ops::snapshot::restore::leases::{LeaseReview, describe_prefixes};
use crate::ops::snapshot::restore::recovered::{RecoveredData, prepare_cluster};
use crate::ops::snapshot::restore::replaced::ReplacedCluster;

/// The snapshot of a new cluster, as far as it is known before the members are stopped.
struct PlannedSnapshot {
    /// The member whose disk it is made from; none if it is a backup as it is.
    member: Option<String>,
    revision: Revision,
    size: u64,
    lacks_checksum: bool,
    reason: String,
}

/// Adds the steps that build a new cluster, if the recovery has one. `etcd` is the binary that the operator has named.
pub(super) async fn add_steps(
    round: &PlannedRound<'_>,
    plan: &mut ChangePlan,
    mut etcd: Option<String>,
) -> Result<Option<ClusterRestore>> {
    let Some((data, members)) = &round.recovery.new_cluster else { return Ok(None) };
    let ctx = round.input.ctx;
    let view = &round.input.gathered.evidence.view;

    // The plan stops all members.
    for member in &round.input.diagnosis.members {
        if member.view.is_some() || members.contains(&member.at) {
            ctx.hosts.open_disks.insert(&member.name);
        }
    }

    let PlannedSnapshot { member, revision, size, lacks_checksum, reason } = match data {
        NewData::Backup(backup) => plan_from_backup(ctx, backup).await?,
        NewData::Disk { database, log } => plan_from_disk(round, *database, *log, &mut etcd).await?,
        NewData::Repaired { disk } => plan_from_repair(round, *disk, &mut etcd).await?,
    };
    let file = match data {
        NewData::Backup(backup) if member.is_none() => backup.file.clone(),
        _ => new_snapshot_path(&ctx.caller_dirs().state, view.cluster_id),
    };

    let initial_cluster = list_initial_cluster(round, data, members).await?;
    warn_of_blocked_ports(&round.input, &initial_cluster).await?;
    let recovered = RecoveredData {
        file: &file,
        revision,
        size,
        lacks_checksum,
        initial_cluster,
        replaces: list_replaced(round),
        resets_root_password: round.request.resets_root_password,
    };
    let new =
        prepare_cluster(ctx, recovered, view, &round.request.list_allowed()).await.map_err(Error::mark_not_sent)?;

    let source = member.unwrap_or_else(|| "the backup".to_owned());
    let choose = RecoveryStep::ChooseSource { source, request: Box::new(round.request.clone()), file, etcd };
    // The journal stays under the old cluster, which the hosts have until the new data are installed.
    *plan = ChangePlan { cluster_id: view.cluster_id, ..new.plan_steps(plan.clone().with_step(choose, reason)) };
    Ok(Some(new))
}

/// Checks the locks and leaders that come back if the plan restores a backup as it is.
pub(super) async fn check_leases(round: &PlannedRound<'_>, allow: &[RefusalCode]) -> Result<Option<String>> {
    let Some((NewData::Backup(backup), _)) = &round.recovery.new_cluster else { return Ok(None) };
    if backup.later_log.is_some() || backup.installed_over.is_some() {
        return Ok(None);
    }

    let ctx = round.input.ctx;
    let hosts = MemberDriver::list_in_profile(ctx.require_cluster()?.profile(), ctx.caller_dirs())?;
    let replaced = ReplacedCluster::new(Some(&round.input.gathered.evidence.view), &hosts);
    let review = LeaseReview::read(ctx, &backup.file, &replaced).await?;
    if let Some(warning) = review.check_leaders(allow.contains(&RefusalCode::LeaderDiffers))? {
        ctx.warn(warning);
    }
    Ok(describe_prefixes(&review.prefixes))
}

async fn plan_from_backup(ctx: &CallContext<'_>, backup: &BackupCopy) -> Result<PlannedSnapshot> {
    let measure = |image: &BoltFile| Ok((image.file_length(), image.hash_offset().is_none()));
    let (size, is_plain) = file_source::read_file(ctx, "backup", &backup.file, measure).await?;
    let file = backup.file.display();
    if is_plain {
        ctx.warn(format!("{file} has no checksum, so only its structure was checked"));
    }

    let reason = match &backup.later_log {
        Some(name) => format!("no disk has a valid database; the WAL of {name} has later writes for {file}"),
        None if backup.is_chosen => {
            format!("{file} (revision {}) was chosen over the data on the disks", backup.revision)
        }
        None => format!("confirm that no disk has more than {file} (revision {})", backup.revision),
    };
    let lacks_checksum = is_plain && backup.later_log.is_none();
    Ok(PlannedSnapshot { member: backup.later_log.clone(), revision: backup.revision, size, lacks_checksum, reason })
}

async fn plan_from_disk(
    round: &PlannedRound<'_>,
    database: usize,
    log: usize,
    etcd: &mut Option<String>,
) -> Result<PlannedSnapshot> {
    let input = &round.input;
    let missing = || Error::internal("the best copy has no database");
    let best = input.diagnosis.get(Some(database)).ok_or_else(missing)?;
    let log_owner = input.diagnosis.get(Some(log)).ok_or_else(missing)?;
    let own = best.copy.ok_or_else(missing)?;
    let tail = log_owner.copy.ok_or_else(missing)?;
    let facts = own.database.as_ref().map_err(|_| missing())?;

    // A missing etcd is an error only if there are writes to apply, or clients may still send some.
    let found = remember_program(input.ctx, &best.name, facts.version, etcd).await;
    if tail.count_writes_after(own) > 0 || best.details.is_locked {
        found?;
    }

    let mut reason = if round.request.resets_root_password {
        "the new cluster gets the best copy, with the new password for root".to_owned()
    } else {
        format!("the members cannot form a quorum as they are, and the best copy has {}", own.describe())
    };
    if log_owner.at != best.at {
        reason += &format!("; the WAL of {} has later writes", log_owner.name);
    }
    let size = measure_database(input, database);
    Ok(PlannedSnapshot {
        member: Some(best.name.clone()),
        revision: facts.revision,
        size,
        lacks_checksum: false,
        reason,
    })
}

async fn plan_from_repair(round: &PlannedRound<'_>, at: usize, etcd: &mut Option<String>) -> Result<PlannedSnapshot> {
    let disk = round.request.repairable.as_ref().ok_or_else(|| Error::internal("no disk can be repaired"))?;
    remember_program(round.input.ctx, &disk.member, disk.version, etcd).await?;
    let reason = format!("the database of {} is damaged, and is repaired with the writes in its WAL", disk.member);
    let size = measure_database(&round.input, at);
    Ok(PlannedSnapshot {
        member: Some(disk.member.clone()),
        revision: disk.revision,
        size,
        lacks_checksum: false,
        reason,
    })
}

/// Finds the etcd that applies a WAL. The binary of a process is not found any more once that has been stopped.
async fn remember_program(
    ctx: &CallContext<'_>,
    member: &str,
    version: Option<Version>,
    etcd: &mut Option<String>,
) -> Result<()> {
    let found = find_programs(ctx, member, version, etcd.as_deref()).await?;
    if etcd.is_none() {
        *etcd = found.into_iter().next().map(|program| program.path);
    }
    Ok(())
}

fn measure_database(input: &RoundInput<'_>, at: usize) -> u64 {
    let copied = input.gathered.files.get(at).and_then(|files| files.database.as_ref()?.metadata().ok());
    let reported = input.gathered.facts.view.statuses().map(|status| status.db_size.unsigned_abs()).max();
    let measured = input.gathered.files.get(at).and_then(|files| files.live_size);
    copied.map(|file| file.len()).or(measured).or(reported).unwrap_or(0)
}

/// Lists the name of each new member with each of its peer URLs.
async fn list_initial_cluster(
    round: &PlannedRound<'_>,
    data: &NewData,
    members: &[usize],
) -> Result<Vec<(String, String)>> {
    let ctx = round.input.ctx;
    let mut initial_cluster = Vec::new();
    for member in members.iter().filter_map(|at| round.input.diagnosis.members.get(*at)) {
        let known_urls = match round.request.joining.iter().find(|joining| joining.name == member.name) {
            Some(joining) if member.peer_urls.is_empty() => &joining.peer_urls,
            _ => &member.peer_urls,
        };
        let mut peer_urls = match &member.new_peer_urls {
            Some(urls) if round.request.allows_new_addresses => urls.clone(),
            _ => choose_peer_urls(ctx, &member.name, known_urls).await?,
        };

        if peer_urls.is_empty()
            && let NewData::Backup(backup) = data
        {
            let stored = read_database(ctx, &backup.file).await?.into_iter().flat_map(|facts| facts.members);
            peer_urls =
                stored.filter(|listed| listed.name == member.name).flat_map(|listed| listed.peer_urls).collect();
        }
        if peer_urls.is_empty() {
            peer_urls = round.input.find_peer_urls(member)?;
        }

        initial_cluster.extend(peer_urls.into_iter().map(|url| (member.name.clone(), url)));
    }
    Ok(initial_cluster)
}

/// Lists the clusters whose place the new one takes.
fn list_replaced(round: &PlannedRound<'_>) -> Vec<ClusterId> {
    let evidence = &round.input.gathered.evidence;
    let mut clusters = std::collections::BTreeSet::from([evidence.view.cluster_id]);
    if let Some(run) = round.input.ctx.resume_state() {
        clusters.insert(run.cluster_id);
    }
    if let Some(backup) = &round.request.backup
        && let Some(replaced) = &backup.installed_over
    {
        clusters.extend(&replaced.clusters);
    }

    for member in &evidence.members {
        if let Some(owner) = member.owner {
            clusters.insert(owner.cluster);
        } else if member.view.is_none()
            && let Some(copy) = member.copy()
            && let Ok(database) = &copy.database
        {
            // A database without a WAL that stays outside gets this ID once the other members have new ones.
            clusters.insert(NewCluster::compute_id(&database.members));
        }
    }
    clusters.into_iter().collect()
}

/// Returns the peer URLs of a member in a new cluster. Those in the profile come first, because its host may have a new
/// address, unless the member's settings show that the profile is outdated.
async fn choose_peer_urls(ctx: &CallContext<'_>, name: &str, stored: &[String]) -> Result<Vec<String>> {
    let Some(driver) = find_driver(ctx, name)? else { return Ok(stored.to_vec()) };
    let Some(new) = driver.peer_urls() else { return Ok(stored.to_vec()) };
    if stored.is_empty() || same_urls(&new, stored) {
        return Ok(stored.to_vec());
    }

    if driver.read_peer_urls(ctx).await.is_some_and(|urls| same_urls(&urls, stored)) {
        ctx.warn(format!("{name} keeps the peer URLs {}; correct its `peer_urls` in the profile", stored.join(",")));
        return Ok(stored.to_vec());
    }

    let to = new.join(",");
    let from = stored.join(",");
    ctx.warn(format!(
        "in the new cluster, {name} has the peer URLs {to} from the profile, instead of {from}. If it does not listen there, the others \
         cannot reach it: correct its `peer_urls` in the profile, and check the result with `doctor`"
    ));
    Ok(new)
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the peer URLs of {member} are unknown")]
#[info(code = "no_host", member, sent = SendState::Never)]
#[help("set `peer_urls` for the member under `hosts` in the profile")]
pub(super) struct PeerUrlsUnknown {
    pub(super) member: String,
}
