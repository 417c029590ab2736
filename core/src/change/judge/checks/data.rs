//! Differences between the members: their data, and their member lists.

use super::super::code::FindingCode;
use super::super::facts::ClusterFacts;
use super::super::finding::ClusterFinding;
use crate::change::differing_data::{find_different_data, find_lasting_difference};
use crate::change::view::ClusterView;
use crate::id::MemberId;
use crate::releases::ReleaseSeverity::{Error, Info};

pub(super) fn check_data(facts: &ClusterFacts, found: &mut Vec<ClusterFinding>) {
    found.extend(check_revisions(facts));
    for member in facts.view.members.iter().filter(|member| facts.view.has_different_data(member.member.id)) {
        let message = "its data differs from the other members'";
        found.push(ClusterFinding::new(Error, FindingCode::DataDiffers, message, REPLACE_MINORITY).for_member(member));
    }
    found.extend(check_lists(facts));
    found.extend(check_corruption_checks(facts));
}

const REPLACE_MINORITY: &str =
    "find the minority with `hash`, and replace it with `member replace MEMBER`; save a snapshot of each member first";

fn check_revisions(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let later = facts.later.as_ref()?;
    let second = find_different_data(later)?;
    // A member that was only read between two writes does not differ again.
    let is_lasting = !find_lasting_difference(&facts.view, later).is_empty();
    let label = |id: &MemberId| later.get(*id).map_or_else(|| id.to_string(), |m| m.member.display_name());
    is_lasting.then(|| {
        let each = second.iter().map(|(id, revision)| format!("{} is at revision {revision}", label(id)));
        let message = format!(
            "members have different data: {}, though all have applied the same entry",
            each.collect::<Vec<_>>().join(", ")
        );
        let finding = ClusterFinding::new(Error, FindingCode::DataDiffers, message, REPLACE_MINORITY);
        second.iter().fold(finding, |mut finding, (id, revision)| {
            finding.evidence.insert(label(id), revision.0);
            finding
        })
    })
}

fn check_lists(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let list = |view: &ClusterView, look: usize| -> Vec<(String, Vec<MemberId>)> {
        let each = view.members.iter().zip(&facts.members);
        each.filter_map(|(member, facts)| Some((member.member.display_name(), facts.lists.get(look)?.clone()?)))
            .collect()
    };
    let differs = |lists: &[(String, Vec<MemberId>)]| {
        let (_, expected) = lists.first()?.clone();
        lists.iter().find(|(_, list)| *list != expected).map(|(name, list)| (name.clone(), list.len(), expected.len()))
    };
    differs(&list(&facts.view, 0))?;
    let lists = list(&facts.view, 1);
    let (name, own, others) = differs(&lists)?;
    let (first, _) = lists.first()?;
    let message = format!("the member lists differ: {name} knows {own} members, and {first} knows {others}");
    let remedy = "compare them with `member list` on each endpoint, and remove members that are gone with `member remove MEMBER`";
    Some(ClusterFinding::new(Error, FindingCode::MemberListsDiffer, message, remedy))
}

/// Reports which checks of etcd itself are off. From 3.6 on it tells that.
fn check_corruption_checks(facts: &ClusterFacts) -> Option<ClusterFinding> {
    let is_off = |gate: &str| {
        facts.members.iter().filter_map(super::super::facts::MemberFacts::newest_metrics).any(|metrics| {
            let gates = metrics.samples("etcd_server_feature_enabled");
            gates.iter().any(|sample| sample.label("name") == gate && sample.value == 0.0)
        })
    };
    let off: Vec<&str> = ["CompactHashCheck", "InitialCorruptCheck"].into_iter().filter(|gate| is_off(gate)).collect();
    (!off.is_empty()).then(|| {
        let message = format!("etcd does not compare its members' data by itself: {} is off", off.join(", "));
        let gates = off.iter().map(|gate| format!("{gate}=true")).collect::<Vec<_>>().join(",");
        let remedy = format!("start all members with --feature-gates={gates}, or run `hash` regularly");
        ClusterFinding::new(Info, FindingCode::CorruptionChecksOff, message, remedy)
    })
}
