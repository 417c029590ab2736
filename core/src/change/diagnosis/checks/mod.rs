//! The checks: pure functions from the facts to findings. A subject is one file, with its codes, texts and remedies. This file runs them
//! all, and reports what could not be checked.

mod load;
mod members;
mod network;
mod settings;
mod storage;

pub(crate) use network::{REACH_ALL, check_endpoints, diagnose_no_response, list_used_authorities};

use super::facts::{BackupFacts, ClusterFacts, MemberFacts, PeerPort};
use super::finding::{ClusterFinding, FindingCode, add_conditions, finding_codes};
use crate::change::view::MemberView;
use crate::releases::ReleaseSeverity::{Info, Warning};

finding_codes! {
    440 METRICS_UNREADABLE = "metrics_unreadable",
    450 HOST_UNREADABLE = "host_unreadable",
    650 NOT_CHECKED = "not_checked",
}

/// The codes of all subjects.
pub(super) const SUBJECTS: &[&[FindingCode]] =
    &[members::CODES, network::CODES, storage::CODES, load::CODES, settings::CODES, CODES];

/// Runs all checks.
pub(crate) fn run_checks(facts: &ClusterFacts) -> Vec<ClusterFinding> {
    let mut found = Vec::new();
    network::check_subject(facts, &mut found);
    storage::check_subject(facts, &mut found);
    load::check_subject(facts, &mut found);
    settings::check_subject(facts, &mut found);
    check_configured(facts, &mut found);
    list_unchecked(facts, &mut found);
    // The advice for a member depends on the causes that were found.
    members::check_subject(facts, &mut found);
    found.iter_mut().for_each(|finding| finding.remedy = add_conditions(&facts.view, &finding.remedy));
    found
}

fn list_unchecked(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    let mut add = |message: String, remedy: &str| {
        found.push(ClusterFinding::new(Info, FindingCode::NOT_CHECKED, message, remedy));
    };
    let is_incomplete = |known: &MemberFacts| known.metrics[0].is_ok() && known.metrics[1].is_err();
    if facts.later.is_none() || facts.members.iter().any(is_incomplete) {
        add("what lasts only a moment: the second look got no answer in time".to_owned(), "run it again");
    }
    // A member that does not answer has a finding of its own.
    let answering: Vec<_> = facts.each_member().filter(|(member, _)| member.known_status().is_some()).collect();
    if let Some(missing) =
        describe_problems(&answering, |known| known.metrics[0].as_ref().err().filter(|_| !known.has_metrics_address))
    {
        let remedy = "name the address of the metrics as `metrics` in the profile, for example [profiles.prod.metrics] infra1 = \"http://10.0.0.1:2381\"";
        add(format!("disk, links and load of {missing}"), remedy);
    }
    let lacks_settings = |known: &'_ MemberFacts| known.settings.is_err();
    if !facts.has_hosts {
        let and_settings = if answering.iter().any(|(_, known)| lacks_settings(known)) { ", settings" } else { "" };
        let message =
            format!("free disk space, memory{and_settings}: the profile does not say how to reach the machines");
        add(message, "configure `hosts` in the profile");
    }
    let remedy = "run it on a machine that reaches these ports, such as one of the members";
    if let Some(missing) = describe_problems(&answering, |known| known.client_port.as_ref()?.as_ref().err()) {
        add(format!("the certificates of the client ports of {missing}"), remedy);
    }
    let closed = describe_problems(&answering, |known| match &known.peer_port {
        Some(PeerPort::Failed(failure)) => Some(&failure.message),
        _ => None,
    });
    if let Some(missing) = closed {
        add(format!("the peer ports of {missing}"), remedy);
    }
    let quiet: Vec<_> = answering.iter().filter(|(_, known)| storage::has_too_few_writes(facts, known)).collect();
    if !quiet.is_empty() {
        let names = quiet.iter().map(|(member, _)| member.member.display_name()).collect::<Vec<_>>().join(", ");
        let message = format!("the disk speed of {names}: there were too few writes");
        add(message, "run it while clients write, or with a longer `--sample`, such as 1min");
    }
    if matches!(facts.backups, BackupFacts::NoLocation) {
        add(
            "the age of the backups: no folder is known".to_owned(),
            "name it as `backups` in the profile, or pass `--backups`",
        );
    }
}

/// Reports what the profile names and cannot be read. Somebody relies on it, so it is more than a note.
fn check_configured(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    for (member, known) in facts.each_member() {
        let runs = member.known_status().is_some() || facts.view.is_not_reached(member);
        if let Err(why) = &known.metrics[0]
            && known.has_metrics_address
            && runs
        {
            let message = format!("its metrics cannot be read: {why}");
            let remedy = "compare `metrics` in the profile with its --listen-metrics-urls";
            found.push(
                ClusterFinding::new(Warning, FindingCode::METRICS_UNREADABLE, message, remedy).for_member(member),
            );
        }
        if let Some(Err(why)) = &known.machine {
            let message = format!("its host cannot be read: {why}");
            let remedy = "check that this user can log in to the machine, and its entry under `hosts` in the profile";
            found.push(ClusterFinding::new(Warning, FindingCode::HOST_UNREADABLE, message, remedy).for_member(member));
        }
    }
}

/// Describes the members for which a fact is unknown, with the first reason.
fn describe_problems<'f>(
    members: &[(&'f MemberView, &'f MemberFacts)],
    find: impl Fn(&'f MemberFacts) -> Option<&'f String>,
) -> Option<String> {
    let failed: Vec<_> =
        members.iter().filter_map(|(member, known)| Some((member.member.display_name(), find(known)?))).collect();
    let (_, why) = failed.first()?;
    let names = failed.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
    Some(format!("{names}: {why}"))
}
