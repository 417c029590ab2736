//! The plan for members without a host driver, as commands to run on each host.

use etcdsh_base::units::quote_argument;
use etcdsh_client::rpc::AlarmKind;
use etcdsh_observe::state::gather::UNKNOWN_CLUSTER;
use etcdsh_observe::state::states::{ClusterDiagnosis, DiagnosedMember, MemberState};

use super::planner::{BackupCopy, LoneMember, RecoveryRequest};

pub const CONFIGURE_HOSTS: &str = "write `hosts` with `profile init` (except on k3s), and run `cluster recover`";

const REPAIR_DATA_DIR: &str = "data-dir repair DATA_DIR repaired.db";
const RESTORE_REPAIRED: &str = "snapshot restore plan repaired.db --data-dirs restored";

const REMOVE_FORCE_FLAG: &str = "on every host, remove --force-new-cluster and ETCD_FORCE_NEW_CLUSTER from the settings of etcd, if they \
                                 are there: a member that starts with them shuts the others down";

/// Says how `wal list` and `snapshot verify` show that a valid disk is not one of this cluster.
fn describe_foreign_disk(diagnosis: &ClusterDiagnosis<'_>) -> String {
    let view = &diagnosis.evidence.view;
    let id = if view.cluster_id == UNKNOWN_CLUSTER { "the others".to_owned() } else { view.cluster_id.to_string() };
    let voters = view.join_names(|it| !it.member.is_learner && it.member.has_started());
    format!("has another `cluster_id` than {id}, or its `members` lack one of {voters}")
}

/// Lists the steps that bring back a quorum, with the data of the source if the operator has chosen one.
pub fn list_quorum_steps(diagnosis: &ClusterDiagnosis<'_>, request: &RecoveryRequest) -> Vec<String> {
    if let Some(lone) = &request.lone {
        return list_lone_steps(diagnosis, lone, request.backup.as_ref());
    }
    if let Some(source) = &request.source {
        let (name, file) = (quote_argument(source), quote_argument(&format!("{source}.db")));
        return vec![
            "on each host whose etcd is not running, run `snapshot verify DATA_DIR`, and stop here if its `revision` is above that of the \
             source: that disk has writes that these steps lose. To keep them, pass that member as `--source`"
                .to_owned(),
            "stop the clients, because later writes are lost".to_owned(),
            format!("here, run `snapshot save {file} --member {name}`"),
            format!("run `systemctl stop etcd` on every host, follow `snapshot restore plan {file}`, and keep all old directories"),
        ];
    }
    if let [only] = diagnosis.members.as_slice()
        && only.state == MemberState::Unknown
    {
        return vec![
format!("on {}, read the log of etcd, and if etcd is not running, run `snapshot verify DATA_DIR`", only.name),
"if the data is damaged, stop etcd, and run `data-dir repair DATA_DIR --in-place`, with `--backup BACKUP` if you have one".to_owned(),
"if the data is missing, follow `snapshot restore plan BACKUP`".to_owned(),
"start etcd, but never on an empty data directory, and run `health`".to_owned(),
];
    }
    // `snapshot verify` finds nothing wrong with the data of another cluster, or with outdated ones.
    let (unusable, others): (Vec<_>, Vec<_>) =
        diagnosis.members.iter().filter(|member| member.is_voter()).partition(|member| member.state.needs_new_data());
    let stop = unusable.iter().map(|member| {
        format!(
            "on {}, run `systemctl stop etcd`, and neither count nor use its data, because {}; keep its directory, which may have writes of its own",
            member.name, member.reason
        )
    });
    let (responding, silent): (Vec<&DiagnosedMember<'_>>, Vec<_>) =
        (others.into_iter()).partition(|member| member.view.as_ref().is_some_and(|view| view.known_status().is_some()));
    let save = responding.iter().map(|member| {
        let (name, file) = (quote_argument(&member.name), quote_argument(&format!("{}.db", member.name)));
        format!("here, run `snapshot save {file} --member {name}`, and leave {} running", member.name)
    });
    let hosts: Vec<_> = silent.iter().map(|member| member.name.clone()).collect();
    let quorum = format!("at least {} voters", diagnosis.evidence.view.quorum_size());
    stop.chain(save)
        .chain(list_start_steps(&hosts, &describe_foreign_disk(diagnosis), &quorum, request.backup.as_ref()))
        .collect()
}

/// Says how to keep the data of a member that does not serve.
pub fn suggest_for_stopped_source(name: &str) -> String {
    format!(
        "to read its disk, {CONFIGURE_HOSTS}. By hand: run `systemctl stop etcd` on every host, run `{REPAIR_DATA_DIR}` on {name}, \
         follow `{RESTORE_REPAIRED}`, and keep all old directories. That loses the writes that only other members have"
    )
}

/// Lists those steps if the only known member list may be wrong, so that the endpoints stand for the members.
fn list_lone_steps(diagnosis: &ClusterDiagnosis<'_>, lone: &LoneMember, backup: Option<&BackupCopy>) -> Vec<String> {
    let view = &diagnosis.evidence.view;
    let (name, id, urls) = (view.join_names(|_| true), view.cluster_id, lone.other_endpoints.join(" and "));
    let first = match lone.is_rebuilt {
        true => format!(
            "on the hosts of {urls}, run `wal list DATA_DIR`. Unless it shows the `cluster_id` {id}, or if you have removed those members, \
             never start them on these data: remove them from `endpoints`, run only {name}, and stop here"
        ),
        false => format!("if the hosts of {urls} should not be members, remove them from `endpoints`, and stop here"),
    };
    let stop = format!("on {name}, and on any other host that serves a cluster of its own, run `systemctl stop etcd`");
    [vec![first, stop], list_endpoint_steps(Some(name), &lone.other_endpoints, backup)].concat()
}

/// Lists those steps for the hosts of some endpoints, and for a member at another one.
pub fn list_endpoint_steps(member: Option<String>, urls: &[String], backup: Option<&BackupCopy>) -> Vec<String> {
    let hosts: Vec<_> = member.into_iter().chain(urls.iter().map(|url| format!("the host of {url}"))).collect();
    list_start_steps(
        &hosts,
        "differs from the others in `cluster_id` or in `members`",
        "more than half of the `members`",
        backup,
    )
}

/// Lists the steps that check the disks of some hosts, and start or rebuild the cluster. `foreign` says which disk is not one of it.
fn list_start_steps(hosts: &[String], foreign: &str, quorum: &str, backup: Option<&BackupCopy>) -> Vec<String> {
    let frozen = "stop etcd wherever it is running, but its log has stopped: a member that waits for a quorum logs its elections";
    let check = hosts.iter().map(|host| {
        format!("on {host}, if etcd is not running, run `snapshot verify DATA_DIR` and `wal list DATA_DIR`")
    });
    // The last member list may be that of the wrong cluster, and a restore resets the term and the index.
    let select = format!(
        "do the same on any other host that should be a member, and stop here if a disk {foreign}. It is then from before or after a \
         restore, of a cluster that a member has started, or has run with --force-new-cluster. To go on, compare the data with \
         `snapshot diff`, count only the disks of the cluster that you keep, and never start the others. A cluster has nothing to keep \
         if it is at revision 0 or 1, and its WAL has no writes"
    );
    let checks = [frozen.to_owned()].into_iter().chain(check).chain([select]).filter(|_| !hosts.is_empty());
    let start = format!(
        "if {quorum} are running or usable, run `systemctl start etcd` on each usable one, first on that with the last term and index, \
         and never on an empty data directory. Keep the clients away until `quorum` shows at least the highest `revision` of any disk \
         that counts"
    );
    let choose = format!(
        "if there are fewer, or the revision stays lower, run `systemctl stop etcd` and `{REPAIR_DATA_DIR}` on every host, and choose \
         the database `repaired.db` with the highest `revision`; of equal ones, prefer one that is `complete`. Compare it with each other one by \
         `snapshot verify FILE --against COPY`, and stop here if the histories have diverged"
    );
    let named = backup.map(|it| format!(" ({} has revision {})", it.file.display(), it.revision)).unwrap_or_default();
    let backup = format!(
        "if a backup has a higher revision than the started cluster or the chosen database{named}, compare it by `snapshot verify BACKUP` \
         with `--live` or `--against FILE`. Choose it only if the history is the same, and you know that nobody has restored the cluster \
         or rolled it back since that backup, or if no database is valid; then run `systemctl stop etcd` on every host. Otherwise either \
         may have writes that the other lacks: decide by `snapshot diff keys BACKUP` with `--live` or FILE, where `removed` means that \
         only the backup has a key"
    );
    let rebuild = format!(
        "if you have chosen a database, follow `{RESTORE_REPAIRED}`, or for a backup `snapshot restore plan BACKUP`, and keep all old \
         directories. For the only member of a cluster, `data-dir repair DATA_DIR --in-place` does all of that"
    );
    let again = "in any case, run `cluster recover --dry-run` before the clients return: it compares the members, and shows the steps \
                 for the others";
    checks.chain([REMOVE_FORCE_FLAG, &start, &choose, &backup, &rebuild, again].map(str::to_owned)).collect()
}

/// Returns true if a member has no host driver, and may need new data.
pub fn needs_steps_by_hand(diagnosis: &ClusterDiagnosis<'_>, member: &DiagnosedMember<'_>) -> bool {
    member.find_access_failure().is_none()
        && member.view.is_some()
        && !member.has_host
        && super::misplaced::suggest_for_pair(diagnosis, member).is_none()
        && (member.state == MemberState::Unknown || member.state.needs_new_data())
}

/// Lists the steps that repair such members beside a quorum. All leave before the first one joins: etcd adds no member while a voter is
/// down, and a new member could copy the data of one that differs.
pub fn list_member_steps(diagnosis: &ClusterDiagnosis<'_>) -> Vec<String> {
    let (mut check, mut stop, mut remove, mut join) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    let has_alarm = diagnosis.evidence.view.alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt);
    // The alarm can name a member whose data are right.
    let allow = if has_alarm { " --allow corrupt_alarm" } else { "" };
    for member in diagnosis.members.iter().filter(|member| needs_steps_by_hand(diagnosis, member)) {
        let (host, urls) = (&member.name, quote_argument(&member.peer_urls.join(",")));
        let has_started = member.view.as_ref().is_some_and(|view| view.member.has_started());
        let name = if has_started { quote_argument(host) } else { "NAME".to_owned() };
        if member.state == MemberState::Diverged {
            check.push(format!("here, run `hash --keys`, and stop if only {host} has keys that you need: the others may have lost their data"));
        }
        if member.state == MemberState::Unknown {
            check.extend([
                format!("on {host}, read the log of etcd, and if etcd is not running, run `snapshot verify DATA_DIR` and `wal list DATA_DIR`"),
                format!(
                    "if that revision is above the one that `quorum` shows, or the other members may have lost their data, stop here: \
                     neither start nor replace {host}, and copy its directory. Only `cluster recover` with `hosts` compares the disks"
                ),
                format!(
                    "if the data of {host} is missing, corrupt or at revision 0, or its disk {}, never start it on that disk, which could \
                     shut the other members down; go on with its other steps",
                    describe_foreign_disk(diagnosis)
                ),
                format!(
                    "otherwise, on {host}, run `systemctl restart etcd`, and skip its other steps unless the log shows that it is outdated"
                ),
            ]);
        }
        stop.push(format!("on {host}, run `systemctl stop etcd` and `mv DATA_DIR/member DATA_DIR/member.old`; keep that, as it may have writes of its own"));
        remove.push(format!("here, run `member remove {}{allow}`", quote_argument(host)));
        join.push(format!("here, run `member add {name} --peer-urls {urls}`"));
        join.push(format!("on {host}, start etcd with the settings that this prints"));
        join.extend(
            member.is_voter().then(|| format!("here, run `member promote {name}`, again if it is still catching up")),
        );
    }
    if !join.is_empty()
        && diagnosis.members.iter().filter(|it| it.is_voter() && !needs_steps_by_hand(diagnosis, it)).count() > 1
    {
        remove.push(
            "here, run `hash`, and stop if the members differ, because a new member copies the leader's data"
                .to_owned(),
        );
    }
    if has_alarm {
        join.push(
            "here, run `cluster recover`, which disarms the CORRUPT alarm if the members have the same data".to_owned(),
        );
    }
    [vec![REMOVE_FORCE_FLAG.to_owned()], check, stop, remove, join].concat()
}
