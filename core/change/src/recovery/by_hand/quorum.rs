//! The steps by hand that bring back a quorum.

use etcdsh_base::id::UNKNOWN_CLUSTER;
use etcdsh_base::units::quote_argument;
use etcdsh_host::platform::{Platform, RancherProduct, rancher};
use etcdsh_observe::state::facts::ClusterSetup;
use etcdsh_observe::state::states::{ClusterDiagnosis, MemberState};

use crate::recovery::host_advice::suggest_hosts_or;
use crate::recovery::planner::{BackupCopy, LoneMember, NewData, RecoveryRequest};

const REPAIR_DATA_DIR: &str = "data-dir repair DATA_DIR repaired.db";
const RESTORE_REPAIRED: &str = "snapshot restore plan repaired.db --data-dirs restored";

/// The first step if no member responds here.
const RULE_OUT_ACCESS: &str = "on a host where etcd is running, if there is one, run `quorum`, and stop here if the cluster has one: \
                               the members are then only unreachable from here";

/// Returns the step that comes before any start, unless the platform writes the settings of etcd itself.
pub(super) fn describe_force_flag(platform: Platform) -> Option<String> {
    if let Platform::Rancher(_) = platform {
        return None;
    }

    let step = "on every host, remove --force-new-cluster and ETCD_FORCE_NEW_CLUSTER from the settings of etcd, if they are there: a \
                member that starts with them shuts the others down";
    Some(step.to_owned())
}

/// Says how `wal list` and `snapshot verify` show that a valid disk is not one of this cluster.
pub(super) fn describe_foreign_disk(diagnosis: &ClusterDiagnosis<'_>) -> String {
    let view = &diagnosis.evidence.view;
    let id = if view.cluster_id == UNKNOWN_CLUSTER { "the others".to_owned() } else { view.cluster_id.to_string() };
    let voters = view.join_names(|own| !own.member.is_learner && own.member.has_started());
    format!("has another `cluster_id` than {id}, or its `members` lack one of {voters}")
}

/// Lists the steps, with the data of the source if the operator has chosen one.
pub(super) fn list_quorum_steps(diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> Vec<String> {
    let view = &diagnosis.evidence.view;
    let platform = diagnosis.evidence.setup.platform;
    let backup = request.backup.as_ref();
    if let Some(lone) = &request.lone {
        return list_lone_steps(diagnosis, lone, backup);
    }
    if let Some(source) = &request.source {
        return list_source_steps(platform, source);
    }
    if let [only] = diagnosis.members.as_slice()
        && only.state == MemberState::Unknown
    {
        return list_single_steps(&diagnosis.evidence.setup, &only.name);
    }

    let mut steps = Vec::new();
    if view.statuses().next().is_none() {
        steps.push(RULE_OUT_ACCESS.to_owned());
    }

    let mut unread = Vec::new();
    for member in diagnosis.members.iter().filter(|member| member.is_voter()) {
        let name = &member.name;
        // `snapshot verify` finds nothing wrong with the data of another cluster, or with outdated ones.
        if member.state.needs_new_data() {
            steps.push(format!(
                "on {name}, {}, and neither count nor use its data, because {}; keep its directory, which may have writes of its own",
                diagnosis.evidence.setup.describe_for(name, Platform::describe_stop),
                member.reason
            ));
        } else if member.view.as_ref().is_some_and(|own| own.known_status().is_some()) {
            let file = quote_argument(&format!("{name}.db"));
            steps.push(format!(
                "here, run `snapshot save {file} --member {} --allow-plaintext`, and leave {name} running",
                quote_argument(name)
            ));
        } else {
            unread.push(name.clone());
        }
    }

    steps.extend(list_disk_checks(&unread, &describe_foreign_disk(diagnosis)));
    steps.extend(list_start_steps(platform, &format!("at least {} voters", view.quorum_size()), backup));
    steps
}

fn list_source_steps(platform: Platform, source: &str) -> Vec<String> {
    let file = quote_argument(&format!("{source}.db"));
    vec![
        "on each host whose etcd is not running, run `snapshot verify DATA_DIR`, and stop here if its `revision` is above that of the \
         source: that disk has writes that these steps lose. To keep them, pass that member as `--source`"
        .to_owned(),
        "stop the clients, because later writes are lost".to_owned(),
        format!("here, run `snapshot save {file} --member {} --allow-plaintext`", quote_argument(source)),
        format!(
            "{} on every host, follow `snapshot restore plan {file}`, and keep all old directories",
            platform.describe_stop()
        ),
    ]
}

/// Lists the steps for a cluster of one.
fn list_single_steps(setup: &ClusterSetup, name: &str) -> Vec<String> {
    let read_log = setup.describe_for(name, Platform::describe_reading_log);
    let stop = setup.describe_for(name, Platform::describe_stop);
    let start = setup.describe_for(name, Platform::describe_start);

    vec![
        format!("on {name}, {read_log}, and if etcd is not running, run `snapshot verify DATA_DIR`"),
        format!(
            "if the data is damaged, {stop} and `data-dir repair DATA_DIR --in-place`, with `--backup BACKUP` if you have one"
        ),
        "if the data is missing, follow `snapshot restore plan BACKUP`".to_owned(),
        format!("{start}, but never on an empty data directory, and run `health`"),
    ]
}

/// Says how to keep the data of a member that does not serve.
pub fn suggest_for_stopped_source(setup: &ClusterSetup, name: &str) -> String {
    let steps = match setup.platform {
        Platform::Rancher(product) => {
            let steps = rancher::list_reset_steps(product, name, None).join("; ");
            format!("{}; {steps}", rancher::describe_rancher_check(product))
        }
        platform => format!(
            "{} on every host, run `{REPAIR_DATA_DIR}` on {name}, follow `{RESTORE_REPAIRED}`, and keep all old directories",
            platform.describe_stop()
        ),
    };
    suggest_hosts_or(setup, &format!("take these steps, which lose the writes that only other members have: {steps}"))
}

/// Lists the steps if the only known member list may be wrong, so that the endpoints stand for the members.
fn list_lone_steps(diagnosis: &ClusterDiagnosis<'_>, lone: &LoneMember, backup: Option<&BackupCopy>) -> Vec<String> {
    let view = &diagnosis.evidence.view;
    let platform = diagnosis.evidence.setup.platform;
    let name = view.join_names(|_| true);
    let urls = lone.other_endpoints.join(" and ");

    let first = if lone.is_rebuilt {
        format!(
            "on the hosts of {urls}, run `wal list DATA_DIR`. Unless it shows the `cluster_id` {}, or if you have removed those members, \
             never start them on these data: remove them from `endpoints`, run only {name}, and stop here",
            view.cluster_id
        )
    } else {
        format!("if the hosts of {urls} should not be members, remove them from `endpoints`, and stop here")
    };
    let stop =
        format!("on {name}, and on any other host that serves a cluster of its own, {}", platform.describe_stop());
    [vec![first, stop], list_endpoint_steps(platform, Some(name), &lone.other_endpoints, backup)].concat()
}

/// Lists the steps for the hosts of some endpoints, and for a member at another one.
pub fn list_endpoint_steps(
    platform: Platform,
    member: Option<String>,
    urls: &[String],
    backup: Option<&BackupCopy>,
) -> Vec<String> {
    let mut steps = Vec::new();
    if member.is_none() {
        steps.push(RULE_OUT_ACCESS.to_owned());
    }

    let hosts: Vec<_> = member.into_iter().chain(urls.iter().map(|url| format!("the host of {url}"))).collect();
    steps.extend(list_disk_checks(&hosts, "differs from the others in `cluster_id` or in `members`"));
    steps.extend(list_start_steps(platform, "more than half of the `members`", backup));
    steps
}

/// Lists the steps that check the disks of some hosts. `foreign` says which disk is not one of the cluster.
fn list_disk_checks(hosts: &[String], foreign: &str) -> Vec<String> {
    if hosts.is_empty() {
        return Vec::new();
    }

    let frozen = "stop etcd wherever it is running, but its log has stopped: a member that waits for a quorum logs its elections";
    let mut steps = vec![frozen.to_owned()];
    for host in hosts {
        steps
            .push(format!("on {host}, if etcd is not running, run `snapshot verify DATA_DIR` and `wal list DATA_DIR`"));
    }

    // The last member list may be that of the wrong cluster, and a restore resets the term and the index.
    steps.push(format!(
        "do the same on any other host that should be a member, and stop here if a disk {foreign}. It is then from before or after a \
         restore, of a cluster that a member has started, or has run with --force-new-cluster. To go on, compare the data with \
         `snapshot diff`, count only the disks of the cluster that you keep, and never start the others. A cluster has nothing to keep \
         if it is at revision 0 or 1, and its WAL has no writes"
    ));
    steps
}

/// Lists the steps that start the cluster, or else rebuild it.
fn list_start_steps(platform: Platform, quorum: &str, backup: Option<&BackupCopy>) -> Vec<String> {
    let stop = platform.describe_stop();
    let mut steps = Vec::from_iter(describe_force_flag(platform));
    steps.push(format!(
        "if {quorum} are running or usable, {} on each usable one, first on that with the last term and index, and never on an empty \
         data directory. Keep the clients away until `quorum` shows at least the highest `revision` of any disk that counts",
        platform.describe_start()
    ));

    if let Platform::Rancher(product) = platform {
        steps.push(
            "if that has worked, go to the last step. If the other servers are only cut off, repair the network, and stop here. \
             Otherwise choose the server with valid data whose WAL has the last term and index"
            .to_owned(),
        );
        steps.push(describe_backup_choice(platform, backup));
        steps.push(
            "if you have chosen a backup, follow `snapshot restore plan BACKUP`, and go to the last step".to_owned(),
        );
        steps.extend(rancher::list_reset_steps(product, "the chosen server", None));
    } else {
        steps.push(format!(
            "if there are fewer, or the revision stays lower, {stop} and `{REPAIR_DATA_DIR}` on every host, and choose the database \
             `repaired.db` with the highest `revision`; of equal ones, prefer one that is `complete`. Compare it with each other one by \
             `snapshot verify FILE --against COPY`, and stop here if the histories have diverged"
        ));
        steps.push(describe_backup_choice(platform, backup));
        steps.push(format!(
            "if you have chosen a database, follow `{RESTORE_REPAIRED}`, or for a backup `snapshot restore plan BACKUP`, and keep all old \
             directories. For the only member of a cluster, `data-dir repair DATA_DIR --in-place` does all of that"
        ));
    }

    steps.push(
        "in any case, run `cluster recover --dry-run` before the clients return: it compares the members, and shows the steps for the others"
        .to_owned(),
    );
    steps
}

fn describe_backup_choice(platform: Platform, backup: Option<&BackupCopy>) -> String {
    let named = backup.map(|backup| format!(" ({} has revision {})", backup.file.display(), backup.revision));
    format!(
        "if a backup has a higher revision than the started cluster or the chosen database{}, compare it by `snapshot verify BACKUP` \
         with `--live` or `--against FILE`. Choose it only if the history is the same, and you know that nobody has restored the cluster \
         or rolled it back since that backup, or if no database is valid; then {} on every host. Otherwise either \
         may have writes that the other lacks: decide by `snapshot diff keys BACKUP` with `--live` or FILE, where `removed` means that \
         only the backup has a key",
        named.unwrap_or_default(),
        platform.describe_stop()
    )
}

/// Lists the steps with which k3s or RKE2 builds a new cluster from the data that the planner has chosen.
pub(super) fn list_reset_steps(
    diagnosis: &ClusterDiagnosis<'_>,
    product: RancherProduct,
    data: &NewData,
) -> Vec<String> {
    let name_at = |at: usize| diagnosis.members.get(at).map_or("", |member| &member.name);
    let can_run = |at: usize| diagnosis.members.get(at).is_some_and(|member| member.state.can_run());

    let (disk, base) = match data {
        NewData::Disk { database, log } if database == log && can_run(*log) => {
            return rancher::list_reset_steps(product, name_at(*log), None);
        }
        NewData::Disk { database, log } if database != log => {
            (name_at(*log), Some(format!("a copy of DATA_DIR/member/snap/db from {}", name_at(*database))))
        }
        NewData::Disk { log: disk, .. } | NewData::Repaired { disk } => (name_at(*disk), None),
        NewData::Backup(backup) => {
            let file = quote_argument(&backup.file.to_string_lossy());
            let Some(disk) = &backup.later_log else { return vec![format!("follow `snapshot restore plan {file}`")] };
            (disk.as_str(), Some(file))
        }
    };

    let with_base = base.map(|base| format!(", with {base} as `--backup`")).unwrap_or_default();
    vec![
        format!("on every server, {}", rancher::describe_stop(product)),
        format!("on {disk}, run `{REPAIR_DATA_DIR}`{with_base}"),
        "follow `snapshot restore plan repaired.db`".to_owned(),
    ]
}
