//! The steps of a rebuild or a restore, after the planner has chosen the data.

use etcdsh_change::actions::recover_cluster::{RecoveryStep, find_programs};
use etcdsh_change::actions::restore_cluster::ClusterRestore;
use etcdsh_change::recovery::planner::{NewData, RecoveryPlan, RecoveryRequest};
use etcdsh_observe::hosts::find_driver;
use etcdsh_observe::local_history::snapshots::new_snapshot_path;
use etcdsh_observe::state::evidence::MemberEvidence;
use etcdsh_observe::state::gather::GatheredEvidence;
use etcdsh_observe::state::read_copy::read_database;
use etcdsh_observe::state::states::ClusterDiagnosis;
use etcdsh_observe::view::same_urls;
use etcdsh_storage::format::bolt::BoltFile;
use etcdsh_storage::restore::NewCluster;

use crate::ops::prelude::*;
use crate::ops::snapshot::restore::recovered::{RecoveredData, prepare_cluster};

/// Adds the steps that build a new cluster, if the recovery has one. `etcd` is the binary that the operator has named.
#[expect(clippy::too_many_lines, reason = "the order of these decisions has no test without a cluster")]
pub(super) async fn add_steps(
    ctx: &CallContext<'_>,
    plan: &mut ChangePlan,
    mut etcd: Option<String>,
    (gathered, diagnosis): (&GatheredEvidence, &ClusterDiagnosis<'_>),
    (recovery, request): (&RecoveryPlan<'_>, &RecoveryRequest),
) -> Result<Option<ClusterRestore>> {
    let Some((data, members)) = &recovery.new_cluster else { return Ok(None) };
    let view = &gathered.evidence.view;
    let mut lacks_checksum = false;
    let (source, file, revision, size, reason) = match data {
        NewData::Backup(backup) => {
            let measure = |image: &BoltFile| Ok((image.file_length(), image.hash_offset().is_none()));
            let (size, is_plain) = file_source::read_file(ctx, "backup", &backup.file, measure).await?;
            if is_plain {
                ctx.warn(format!("{} has no checksum, so only its structure was checked", backup.file.display()));
            }
            lacks_checksum = is_plain && backup.later_log.is_none();
            let reason =
                format!("confirm that no disk has more than {} (revision {})", backup.file.display(), backup.revision);
            match &backup.later_log {
                Some(name) => {
                    let reason = format!(
                        "no disk has a valid database; the WAL of {name} has later writes for {}",
                        backup.file.display()
                    );
                    (
                        name.clone(),
                        new_snapshot_path(&ctx.caller_dirs().state, view.cluster_id),
                        backup.revision,
                        size,
                        reason,
                    )
                }
                None => ("the backup".to_owned(), backup.file.clone(), backup.revision, size, reason),
            }
        }
        NewData::Disk { database, log } => {
            let missing = || Error::internal("the best copy has no database");
            let (best, log) = diagnosis.get(Some(*database)).zip(diagnosis.get(Some(*log))).ok_or_else(missing)?;
            let (own, tail) = best.copy.zip(log.copy).ok_or_else(missing)?;
            // The binary of a process is not found any more once that has been stopped.
            match find_programs(ctx, (&best.name, own), etcd.as_deref()).await {
                Ok(found) => etcd = etcd.or(found.into_iter().next().map(|program| program.path)),
                Err(error) if tail.count_writes_after(own) > 0 => return Err(error),
                Err(_) => {}
            }
            let local = gathered.files.get(*database).and_then(|files| files.database.as_ref()?.metadata().ok());
            let size =
                local.map(|file| file.len()).or(view.statuses().map(|it| it.db_size.unsigned_abs()).max()).unwrap_or(0);
            let more =
                if log.at == best.at { String::new() } else { format!("; the WAL of {} has later writes", log.name) };
            let reason =
                format!("too few voters have usable data for a quorum, and the best copy has {}{more}", own.describe());
            let revision = own.database.as_ref().map_err(|_| missing())?.revision;
            (best.name.clone(), new_snapshot_path(&ctx.caller_dirs().state, view.cluster_id), revision, size, reason)
        }
    };
    let mut initial_cluster = Vec::new();
    for member in members.iter().filter_map(|at| diagnosis.get(Some(*at))) {
        let joining = request.joining.iter().find(|it| it.name == member.name && member.peer_urls.is_empty());
        let mut peer_urls =
            choose_peer_urls(ctx, &member.name, joining.map_or(&member.peer_urls, |it| &it.peer_urls)).await?;
        if let (true, NewData::Backup(backup)) = (peer_urls.is_empty(), data) {
            let stored = read_database(ctx, &backup.file).await?.into_iter().flat_map(|facts| facts.members);
            peer_urls = stored.filter(|it| it.name == member.name).flat_map(|it| it.peer_urls).collect();
        }
        if peer_urls.is_empty() {
            return Err(PeerUrlsUnknown { member: member.name.clone() }.into());
        }
        initial_cluster.extend(peer_urls.iter().map(|url| (member.name.clone(), url.clone())));
    }
    let earlier = request.backup.iter().flat_map(|backup| &backup.installed_over).flat_map(|it| it.clusters.clone());
    // A database without a WAL that stays outside gets this ID once the other members have new ones.
    let by_list = |it: &MemberEvidence| {
        Some(NewCluster::compute_id(&it.copy().filter(|_| it.view.is_none())?.database.as_ref().ok()?.members))
    };
    let owners = gathered.evidence.members.iter().filter_map(|it| it.owner.map(|owner| owner.cluster).or(by_list(it)));
    let resumed = ctx.resume_state().map(|run| run.cluster_id);
    let replaces: std::collections::BTreeSet<_> =
        owners.chain(earlier).chain(resumed).chain([view.cluster_id]).collect();
    let data = RecoveredData {
        file: &file,
        revision,
        size,
        lacks_checksum,
        initial_cluster,
        replaces: replaces.into_iter().collect(),
    };
    let new = prepare_cluster(ctx, data, view).await.map_err(Error::mark_not_sent)?;
    let choose = RecoveryStep::ChooseSource { source, request: Box::new(request.clone()), file, etcd };
    // The journal stays under the old cluster, which the hosts have until the new data are installed.
    *plan = ChangePlan { cluster_id: view.cluster_id, ..new.plan_steps(plan.clone().with_step(choose, reason)) };
    Ok(Some(new))
}

/// Returns the peer URLs of a member in a new cluster. Those in the profile come first, because its host may have a new address, unless
/// the member's settings show that the profile is outdated.
async fn choose_peer_urls(ctx: &CallContext<'_>, name: &str, stored: &[String]) -> Result<Vec<String>> {
    let Some(driver) = find_driver(ctx, name)? else { return Ok(stored.to_vec()) };
    let Some(new) = driver.peer_urls().filter(|urls| !stored.is_empty() && !same_urls(urls, stored)) else {
        return Ok(stored.to_vec());
    };
    if driver.read_peer_urls(ctx).await.is_some_and(|urls| same_urls(&urls, stored)) {
        ctx.warn(format!("{name} keeps the peer URLs {}; correct its `peer_urls` in the profile", stored.join(",")));
        return Ok(stored.to_vec());
    }
    let (to, from) = (new.join(","), stored.join(","));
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
struct PeerUrlsUnknown {
    member: String,
}
