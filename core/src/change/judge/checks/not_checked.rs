//! Findings about checks that were not possible, one for each reason.

use super::super::code::FindingCode;
use super::super::facts::{BackupFacts, ClusterFacts, MemberFacts};
use super::super::finding::ClusterFinding;
use super::disk::has_too_few_writes;
use crate::change::view::MemberView;
use crate::releases::ReleaseSeverity::Info;

pub(super) fn list_unchecked(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    let mut add = |message: String, remedy: &str| {
        found.push(ClusterFinding::new(Info, FindingCode::NotChecked, message, remedy));
    };
    let is_incomplete = |known: &MemberFacts| known.metrics[0].is_ok() && known.metrics[1].is_err();
    if facts.later.is_none() || facts.members.iter().any(is_incomplete) {
        add("what lasts only a moment: the second look got no answer in time".to_owned(), "run it again");
    }
    // A member that does not answer has a finding of its own.
    let answering: Vec<_> = facts.each_member().filter(|(member, _)| member.known_status().is_some()).collect();
    if let Some(missing) = describe_problems(&answering, |known| known.metrics[0].as_ref().err()) {
        let remedy = "name the address of the metrics as `metrics` in the profile, for example [profiles.prod.metrics] infra1 = \"http://10.0.0.1:2381\"";
        add(format!("disk, links and load of {missing}"), remedy);
    }
    let lacks_settings = |known: &'_ MemberFacts| known.settings.is_err();
    if !facts.has_hosts {
        let and_settings = if answering.iter().any(|(_, known)| lacks_settings(known)) { ", settings" } else { "" };
        let message =
            format!("free disk space, memory{and_settings}: the profile does not say how to reach the machines");
        add(message, "configure `hosts` in the profile");
    } else if let Some(missing) =
        describe_problems(&answering, |known| known.machine.as_ref().and_then(|machine| machine.as_ref().err()))
    {
        add(format!("free disk space and memory of {missing}"), "correct `hosts` in the profile");
    }
    let port = |known: &'_ MemberFacts, is_peer: bool| {
        let port = if is_peer { &known.peer_port } else { &known.client_port };
        port.as_ref().and_then(|port| port.as_ref().err().cloned())
    };
    for (is_peer, name) in [(false, "client"), (true, "peer")] {
        let failed = answering.iter().filter_map(|(m, known)| Some((m.member.display_name(), port(known, is_peer)?)));
        let failed: Vec<_> = failed.collect();
        if let Some((_, why)) = failed.first() {
            let names = failed.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
            let message = format!("the certificates of the {name} ports of {names}: {why}");
            add(message, "run it on a machine that reaches these ports, such as one of the members");
        }
    }
    let quiet: Vec<_> = answering.iter().filter(|(_, known)| has_too_few_writes(facts, known)).collect();
    if !quiet.is_empty() {
        let names = quiet.iter().map(|(member, _)| member.member.display_name()).collect::<Vec<_>>().join(", ");
        let message = format!("the disk speed of {names}: there were too few writes");
        add(message, "run it while clients write, or with a longer `--sample`, such as 1min");
    }
    match &facts.backups {
        BackupFacts::NoFolder => add(
            "the age of the backups: no folder is known".to_owned(),
            "name it as `backups` in the profile, or pass `--backups`",
        ),
        BackupFacts::Unreadable(why) => add(format!("the age of the backups: {why}"), "correct the folder"),
        BackupFacts::Newest { .. } => {}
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
