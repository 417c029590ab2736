//! The checks: pure functions from the facts to findings. A subject is one file, with its codes, texts and remedies.
//! This file runs them all, and reports what could not be checked.

mod backups;
mod certificates;
mod claims;
mod clients;
mod costly_requests;
mod cpu;
mod disk_speed;
mod flapping;
mod growth;
mod load;
mod lost_data;
mod members;
mod network;
mod readiness;
mod replicas;
mod settings;
mod stalls;
mod storage;
mod supervisors;
mod tls_files;
pub mod upgrade;

pub use certificates::{RENEW_WITHOUT_HOSTS, check_endpoints, list_used_cas};
pub use claims::add_wal_space;
pub use load::diagnose_overload;
pub use lost_data::list_lost_backups;
pub use network::{REACH_ALL, diagnose_no_response};
pub(crate) use stalls::count_stalls_ever;
pub use stalls::{count_recent_elections, count_recent_stalls};
pub use supervisors::check_pod_ready;

use etcdsh_base::id::UNKNOWN_CLUSTER;
use etcdsh_base::severity::Severity::{Error, Info, Warning};
use etcdsh_base::units::{escape_word, quote_argument};
use etcdsh_client::profile::HostOrigin;
use etcdsh_host::platform::{ContainerStorage, MOVE_DATA};
use itertools::Itertools;

use super::facts::{BackupFacts, ClusterFacts, ForeignBackup, MemberFacts, PeerPort};
use super::finding::{ClusterFinding, FindingCode, add_conditions, finding_codes};
use crate::view::MemberView;

finding_codes! {
    440 METRICS_UNREADABLE,
    450 HOST_UNREADABLE,
    650 NOT_CHECKED,
}

/// The codes of all subjects.
pub(super) const SUBJECTS: &[&[FindingCode]] = &[
    members::CODES,
    network::CODES,
    certificates::CODES,
    tls_files::CODES,
    storage::CODES,
    claims::CODES,
    backups::CODES,
    lost_data::CODES,
    load::CODES,
    cpu::CODES,
    stalls::CODES,
    clients::CODES,
    supervisors::CODES,
    settings::CODES,
    replicas::CODES,
    readiness::CODES,
    CODES,
];

/// Runs all checks.
pub fn run_checks(facts: &ClusterFacts) -> Vec<ClusterFinding> {
    let mut found = Vec::new();
    network::check_subject(facts, &mut found);
    found.extend(check_tls(facts));
    found.extend(tls_files::check_common_names(facts));
    storage::check_subject(facts, &mut found);
    found.extend(claims::check_sizes(facts));
    found.extend(lost_data::check_lost_revisions(facts));
    backups::check_subject(facts, &mut found);
    cpu::check_subject(facts, &mut found);
    // These three relate their findings to those above.
    stalls::check_subject(facts, &mut found);
    clients::check_subject(facts, &mut found);
    load::check_subject(facts, &mut found);
    supervisors::check_subject(facts, &mut found);
    settings::check_subject(facts, &mut found);
    replicas::check_subject(facts, &mut found);
    check_configured(facts, &mut found);
    list_unchecked(facts, &mut found);
    // The advice for a member depends on the causes that were found.
    members::check_subject(facts, &mut found);
    readiness::check_subject(facts, &mut found);

    for finding in &mut found {
        finding.remedy = add_conditions(&facts.view, &finding.remedy);
    }
    found
}

/// Runs the checks of certificates, which need no response from a member.
pub fn check_tls(facts: &ClusterFacts) -> Vec<ClusterFinding> {
    let mut found = Vec::new();
    certificates::check_subject(facts, &mut found);
    tls_files::check_subject(facts, &mut found);

    let unread = describe_problems(&facts.each_member().collect::<Vec<_>>(), |known| match known.tls.as_ref()? {
        Ok(tls) => tls.files.iter().find_map(|file| file.unread.as_ref()),
        Err(why) => Some(why),
    });
    if let Some(missing) = unread {
        let message = format!("TLS files were not checked for {missing}");
        let remedy = "make sure that the user under `hosts` in the profile can read them";
        found.push(ClusterFinding {
            unchecked: Some("TLS files"),
            ..ClusterFinding::new(Info, FindingCode::NOT_CHECKED, message, remedy)
        });
    }
    found
}

fn list_unchecked(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    let mut add = |subject, message: String, remedy: &str| {
        let finding = ClusterFinding::new(Info, FindingCode::NOT_CHECKED, message, remedy);
        found.push(ClusterFinding { unchecked: Some(subject), ..finding });
    };

    if let Some(failure) = &facts.view.diagnosis_failure {
        add("member states", failure.clone(), "pass a longer `--timeout`, or run `cluster recover --dry-run`");
    }

    let is_incomplete = |known: &MemberFacts| known.metrics[0].is_ok() && known.metrics[1].is_err();
    let has_responded = facts.view.members.iter().any(|member| member.known_status().is_some());
    let lacks_second_view = has_responded && facts.later.is_none();
    if lacks_second_view || facts.members.iter().any(is_incomplete) {
        add(
            "trends",
            "transient problems could not be ruled out: the second sample timed out".to_owned(),
            "run the command again; a slow connection needs a longer `--timeout`",
        );
    }

    // A member that does not respond has a finding of its own.
    let responding: Vec<_> = facts.each_member().filter(|(member, _)| member.known_status().is_some()).collect();
    let without_metrics = describe_problems(&responding, |known| match &known.metrics[0] {
        Err(why) if !known.has_metrics_address => Some(why),
        _ => None,
    });
    if let Some(missing) = without_metrics {
        let remedy = "with `hosts`, etcdsh reads the port of --listen-metrics-urls; otherwise set the metrics URLs in the profile, for example [profiles.prod.metrics] infra1 = \"http://10.0.0.1:2381\"";
        add("metrics", format!("disk, peer connections and load were not checked for {missing}"), remedy);
    }

    let lacks_settings = |known: &'_ MemberFacts| known.settings.is_err();
    if facts.read_only_hosts.is_some() {
        if let Some((message, remedy)) = describe_unread_hosts(facts) {
            add("hosts", message, &remedy);
        }
    } else if !facts.has_hosts {
        let and_settings = if responding.iter().any(|(_, known)| lacks_settings(known)) { ", settings" } else { "" };
        let message =
            format!("free disk space{and_settings} and memory were not checked: the profile configures no hosts");
        add("hosts", message, "write `hosts` with `profile init`");
    } else if responding.iter().any(|(_, known)| known.knows_all_settings && known.machine.is_none()) {
        let message = "free disk space and memory were not checked: a check creates no pod that could read them";
        add("volumes", message.to_owned(), "watch them with the monitoring of Kubernetes");
    }

    let remedy = "run the command on a host that can reach these ports, such as the host of a member";
    if let Some(missing) = describe_problems(&responding, |known| known.client_port.as_ref()?.as_ref().err()) {
        add("certificates", format!("server certificates were not checked for {missing}"), remedy);
    }
    let closed = describe_problems(&responding, |known| match &known.peer_port {
        Some(PeerPort::Failed(failure)) => Some(&failure.message),
        _ => None,
    });
    if let Some(missing) = closed {
        add("peer ports", format!("peer ports were not checked for {missing}"), remedy);
    }

    let quiet: Vec<_> = responding.iter().filter(|(_, known)| disk_speed::has_too_few_writes(facts, known)).collect();
    if !quiet.is_empty() {
        let names = quiet.iter().map(|(member, _)| member.member.display_name()).join(", ");
        let message =
            format!("disk latency was not checked for {names}: there were too few writes between the two samples");
        add(
            "disk latency",
            message,
            "run the command while clients are writing, or with a longer `--sample`, such as 1min",
        );
    }

    let starved = responding.iter().filter(|(_, known)| disk_speed::is_masked_by_cpu(facts, known));
    let names = starved.map(|(member, _)| member.member.display_name()).join(", ");
    if !names.is_empty() {
        let message = format!("disk latency was not checked for {names}: a lack of CPU time makes syncs seem slow");
        add("disk latency", message, "run `disk test DIR` on the member's host");
    }

    if matches!(facts.backups, BackupFacts::NoLocation) && facts.view.cluster_id != UNKNOWN_CLUSTER {
        add(
            "backups",
            "the age of the backups was not checked: no backup location is known".to_owned(),
            "set `backups` in the profile, or pass `--backups`",
        );
    }
    if let Some(ForeignBackup { path, is_verified: false, .. }) = facts.backups.find_foreign() {
        let message = format!("{} counts as the newest backup, but was not verified", escape_word(path));
        add("backups", message, &format!("run `snapshot verify {} --live`", quote_argument(path)));
    }
}

/// Says that the data of several voters were not compared. A hash reads a whole database, so a check asks for none
/// without a reason.
pub fn report_uncompared_data(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let view = &facts.view;
    let is_compared = view.diagnosis.as_ref().is_some_and(|diagnosis| diagnosis.has_compared_data);
    if is_compared || view.voters().count() < 2 || !view.has_quorum() {
        return None;
    }

    let message = "the data of the members were not compared, except for their revisions";
    let remedy = "run `hash` while all voters are healthy";
    Some(ClusterFinding {
        unchecked: Some("data"),
        ..ClusterFinding::new(Info, FindingCode::NOT_CHECKED, message, remedy)
    })
}

/// Returns a message and a remedy if the read-only hosts do not cover all members.
fn describe_unread_hosts(facts: &ClusterFacts) -> Option<(String, String)> {
    let unread = facts.each_member().filter(|(_, known)| !matches!(known.machine, Some(Ok(_))));
    let names: Vec<_> = unread.map(|(member, _)| member.member.display_name()).collect();
    if names.is_empty() {
        return None;
    }

    let message = format!("free disk space, memory and logs were not checked for {}", names.join(", "));
    let command = facts.init_command.as_deref().unwrap_or("profile init");
    Some((message, format!("run `doctor` with sudo on each host, or make ssh to them work, and run `{command}`")))
}

/// Reports metrics URLs and hosts in the profile that cannot be read. The operator relies on them, so this is a
/// warning.
fn check_configured(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    for (member, known) in facts.each_member() {
        let runs = member.known_status().is_some() || facts.view.is_not_reached(member);
        if let Err(why) = &known.metrics[0]
            && known.has_metrics_address
            && runs
        {
            let message = format!("cannot read the member's metrics: {why}");
            let remedy = "compare the metrics URL in the profile with the member's --listen-metrics-urls";
            found.push(
                ClusterFinding::new(Warning, FindingCode::METRICS_UNREADABLE, message, remedy).for_member(member),
            );
        }

        if let Some(finding) = check_volume(facts, member, known) {
            found.push(finding.for_member(member));
        } else if let Some(Err(why)) = &known.machine
            && facts.read_only_hosts != Some(HostOrigin::Discovery)
        {
            let message = format!("cannot inspect the member's host: {why}");
            let remedy = suggest_for_unread_host(facts, member, known);
            found.push(ClusterFinding::new(Warning, FindingCode::HOST_UNREADABLE, message, remedy).for_member(member));
        }
    }
}

/// Reports data outside a volume. That also matters for a container that discovery has found.
fn check_volume(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> Option<ClusterFinding> {
    let storage = &known.supervisor_report()?.storage;
    let ContainerStorage::NoVolume { container, dir } = storage else { return None };

    let message = format!(
        "the container {} keeps {} outside a volume, so its data are lost when it is removed or recreated",
        escape_word(container),
        escape_word(dir)
    );
    let remedy = match facts.view.find_diagnosis(member) {
        Some(diagnosed) if !member.is_serving() && facts.view.has_quorum() => diagnosed.remedy.clone(),
        _ => MOVE_DATA.to_owned(),
    };

    // An outage is when operators recreate containers, and its screen folds most warnings.
    let severity = if facts.view.has_quorum() { Warning } else { Error };
    Some(ClusterFinding::new(severity, FindingCode::HOST_UNREADABLE, message, remedy))
}

fn suggest_for_unread_host(facts: &ClusterFacts, member: &MemberView, known: &MemberFacts) -> String {
    if let Some(own) = &known.missing_etcd_remedy {
        // The finding of a member that is down has the same advice. A screen shows equal remedies once.
        return match facts.view.find_diagnosis(member) {
            Some(diagnosed) if !member.is_serving() => diagnosed.remedy.clone(),
            _ => own.clone(),
        };
    }

    let is_denied = matches!(&known.machine, Some(Err(why)) if why.contains("Permission denied"));
    let remedy = if known.container().is_some() && is_denied {
        "run etcdsh with sudo, or set `sudo = true` under `hosts`; the group docker cannot read the volumes"
    } else if known.container().is_some() {
        "take backups, because etcdsh cannot repair this container; see \"Limits of containers\" in \
         docs/reference/hosts.md"
    } else {
        "check that you can log in to the host, and that its entry under `hosts` in the profile is correct"
    };
    remedy.to_owned()
}

/// Describes the members for which a fact is unknown, with the first reason.
fn describe_problems<'f>(
    members: &[(&'f MemberView, &'f MemberFacts)],
    find: impl Fn(&'f MemberFacts) -> Option<&'f String>,
) -> Option<String> {
    let failed: Vec<_> =
        members.iter().filter_map(|(member, known)| Some((member.member.display_name(), find(known)?))).collect();
    let (_, why) = failed.first()?;
    let names = failed.iter().map(|(name, _)| name.as_str()).join(", ");
    Some(format!("{names}: {why}"))
}
