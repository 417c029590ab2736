//! Remedies that change etcd's settings: a command where etcdsh can edit them, and otherwise the line and its file.
//! Everything here is pure.

use std::collections::BTreeMap;

use etcdsh_host::platform::ContainerStorage;
use etcdsh_host::releases::SettingOrigin;
use etcdsh_host::{
    FixedSettings, SettingEdit, SettingFiles, SettingPlace, SettingProblem, StartObstacle, StartSetting,
    suggest_setting_commands,
};
use itertools::Itertools;

use super::facts::{ClusterFacts, MemberFacts};
use crate::view::MemberView;

const MIB: i64 = 1 << 20;
const GIB: i64 = 1 << 30;
const DEFAULT_QUOTA: i64 = 2 * GIB;
/// Largest quota that etcd recommends.
pub(super) const MAX_QUOTA: i64 = 8 * GIB;

/// Where the settings of a member are defined.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct SettingPlaces {
    /// The place of a setting that is not set yet.
    usual: SettingPlace,
    /// The settings that are defined elsewhere.
    others: BTreeMap<String, SettingPlace>,
    #[serde(default, skip_serializing_if = "ContainerStorage::is_unknown")]
    storage: ContainerStorage,
}

impl SettingPlaces {
    pub(super) fn new(files: &SettingFiles, settings: &[StartSetting]) -> Self {
        // No setting has an empty name.
        let usual = files.locate("");
        let places = settings.iter().map(|setting| (setting.name.clone(), files.locate(&setting.name)));
        let others = places.filter(|(_, place)| *place != usual).collect();
        SettingPlaces { usual, others, storage: files.storage().clone() }
    }
}

/// The name of a setting, and its new value as people type it; none to remove it.
pub type SuggestedEdit<'e> = (&'e str, Option<&'e str>);

/// Returns the instruction to edit settings on some members, or on all if the list is empty.
pub fn suggest_settings(facts: &ClusterFacts, members: &[&MemberView], edits: &[SuggestedEdit<'_>]) -> String {
    let owned: Vec<_> = edits.iter().map(|(name, value)| SettingEdit::new(name, *value)).collect();
    let is_editable = owned.iter().all(SettingEdit::has_command) && list_fixed(facts, members, edits).is_empty();
    if facts.has_hosts && is_editable {
        suggest_commands(facts, members, &owned)
    } else {
        suggest_lines(facts, members, edits)
    }
}

/// Returns the instruction to repair a setting, on all members that need the same edits.
pub(super) fn suggest_setting_repair(facts: &ClusterFacts, problem: &SettingProblem) -> String {
    if !facts.has_hosts || !problem.has_command {
        return problem.remedy.clone();
    }

    let is_same = |other: &SettingProblem| other.has_command && other.edits == problem.edits;
    let affected = facts.each_member().filter(|(_, known)| known.setting_problems.iter().any(is_same));
    let members: Vec<_> = affected.map(|(member, _)| member).collect();
    suggest_commands(facts, &members, &problem.edits)
}

fn suggest_commands(facts: &ClusterFacts, members: &[&MemberView], edits: &[SettingEdit]) -> String {
    let mut names = Vec::new();
    if members.len() < facts.view.members.len() {
        names.extend(members.iter().map(|member| member.member.command_name()));
    }

    let has_downtime = facts.view.voters().count() == facts.view.quorum_size();
    suggest_setting_commands(edits, &names, has_downtime)
}

fn select_members<'f>(facts: &'f ClusterFacts, members: &[&MemberView]) -> Vec<(&'f MemberView, &'f MemberFacts)> {
    let is_chosen = |member: &MemberView| members.iter().any(|chosen| chosen.member.id == member.member.id);
    facts.each_member().filter(|(member, _)| members.is_empty() || is_chosen(member)).collect()
}

/// Lists what keeps etcdsh from making these edits.
fn list_fixed(facts: &ClusterFacts, members: &[&MemberView], edits: &[SuggestedEdit<'_>]) -> Vec<FixedSettings> {
    let mut fixed = Vec::new();
    for (_, known) in select_members(facts, members) {
        fixed.extend(edits.iter().filter_map(|(name, _)| find_place(facts, known, name).fixed_by));
    }
    fixed
}

/// Returns the instruction to edit settings by hand, with each line and its file.
pub(super) fn suggest_lines(facts: &ClusterFacts, members: &[&MemberView], edits: &[SuggestedEdit<'_>]) -> String {
    let mut steps: Vec<(String, Vec<String>)> = Vec::new();
    let mut recreation = None;
    let mut storages = Vec::new();
    for (member, known) in select_members(facts, members) {
        if let Some(own) = edits.iter().find_map(|(name, _)| find_place(facts, known, name).find_recreation()) {
            recreation = Some(own);
            storages.push(known.setting_places.as_ref().map(|places| places.storage.clone()).unwrap_or_default());
        }

        let describe = |(name, value): &SuggestedEdit<'_>| find_place(facts, known, name).describe_edit(name, *value);
        let step = edits.iter().map(describe).join(" and ");
        match steps.iter_mut().find(|(same, _)| *same == step) {
            Some((_, names)) => names.push(member.member.display_name()),
            None => steps.push((step, vec![member.member.display_name()])),
        }
    }

    // The pods of a StatefulSet have one template, and Kubernetes restarts them.
    if list_fixed(facts, members, edits).contains(&FixedSettings::StatefulSet) {
        return steps.iter().map(|(step, _)| step).join(", and ");
    }

    let describe = |(step, names): &(String, Vec<String>)| {
        let is_all = names.len() > 1 && names.len() == facts.view.members.len();
        format!("on {}, {step}", if is_all { "all members".to_owned() } else { names.join(" and ") })
    };
    let edit = steps.iter().map(describe).join("; ");
    match recreation {
        Some(recreation) => ContainerStorage::combine(storages).describe_recreation(&edit, recreation),
        None => format!("{edit}, and restart one member at a time"),
    }
}

/// Returns the steps by hand for a member that `setting set` would not reach.
pub(super) fn suggest_restart_with(
    facts: &ClusterFacts,
    member: &MemberView,
    known: &MemberFacts,
    name: &str,
    value: &str,
) -> String {
    let edits = vec![(SettingEdit::new(name, Some(value)), find_place(facts, known, name))];
    let by_hand = known.supervisor_report().and_then(|report| {
        let repair = report.describe_repair(&[StartObstacle { edits, ..StartObstacle::default() }])?;
        Some(format!("on {}, {repair}, and {}", member.member.display_name(), report.describe_restart()?))
    });
    by_hand.unwrap_or_else(|| suggest_lines(facts, &[member], &[(name, Some(value))]))
}

/// Returns where a member gets a setting from. Without its host, its command line and the platform tell.
fn find_place(facts: &ClusterFacts, known: &MemberFacts, name: &str) -> SettingPlace {
    if let Some(places) = &known.setting_places {
        return places.others.get(name).unwrap_or(&places.usual).clone();
    }
    if let Some(place) = &facts.platform_place {
        return place.clone();
    }

    let file = known.setting(&["config-file"]).map(str::to_owned);
    let origin = match &known.settings {
        _ if file.is_some() => SettingOrigin::File,
        Ok(flags) if flags.is_empty() => SettingOrigin::Variable,
        _ => SettingOrigin::Flag,
    };
    SettingPlace { file, origin, fixed_by: None }
}

/// Returns the instruction to double the quota, but not beyond the recommended one while that leaves room.
pub fn suggest_higher_quota(facts: &ClusterFacts) -> String {
    let quotas = facts.each_member().filter_map(|(member, known)| facts.size_and_quota(member, known));
    let quota = quotas.map(|(_, quota)| quota).max().unwrap_or(DEFAULT_QUOTA);
    let full = facts.view.statuses().map(|status| status.db_size).fold(quota, i64::max);

    let higher = if full <= MAX_QUOTA / 4 * 3 { MAX_QUOTA.min(full * 2) } else { full.saturating_add(full / 2) };
    suggest_quota(facts, higher)
}

/// Returns the instruction to give all members a quota, rounded down to whole mebibytes.
pub(super) fn suggest_quota(facts: &ClusterFacts, quota: i64) -> String {
    let rounded = (quota / MIB).max(1) * MIB;
    suggest_settings(facts, &[], &[("quota-backend-bytes", Some(&format_size(rounded)))])
}

/// Formats a size exactly, as `setting set` takes it.
pub(super) fn format_size(bytes: i64) -> String {
    if bytes % GIB == 0 {
        format!("{}GiB", bytes / GIB)
    } else if bytes % MIB == 0 {
        format!("{}MiB", bytes / MIB)
    } else {
        bytes.to_string()
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;
    use crate::fixtures::facts::{healthy, set_flag};

    const QUOTA: [SuggestedEdit<'_>; 1] = [("quota-backend-bytes", Some("4GiB"))];

    #[rstest]
    #[case(&[], &QUOTA, "setting set quota-backend-bytes=4GiB")]
    #[case(&[0, 1, 2], &QUOTA, "setting set quota-backend-bytes=4GiB")]
    #[case(&[1], &[("force-new-cluster", None)], "setting unset force-new-cluster --members infra2")]
    #[case(&[], &[("cert-file", Some("/a b"))], "setting set cert-file='/a b' --allow setting_not_tuning")]
    #[case(&[], &[("max-txn-ops", Some("9"))], "setting set max-txn-ops=9 --allow setting_not_tuning")]
    fn editable_settings_get_a_command(
        #[case] chosen: &[usize],
        #[case] edits: &[SuggestedEdit<'_>],
        #[case] expected: &str,
    ) {
        let facts = healthy();
        let members: Vec<_> = chosen.iter().map(|at| &facts.view.members[*at]).collect();
        assert_eq!(suggest_settings(&facts, &members, edits), format!("run `{expected}`"));
    }

    #[test]
    fn refused_setting_gets_its_line() {
        let remedy = suggest_settings(&healthy(), &[], &[("listen-peer-urls", Some("https://10.0.0.1:2380"))]);
        assert!(remedy.contains("=https://10.0.0.1:2380`") && !remedy.contains("setting set"), "{remedy}");
    }

    #[rstest]
    #[case(true, 2, "run `setting set quota-backend-bytes=8000000000 --members infra1,infra2`")]
    #[case(true, 3, "run `setting set quota-backend-bytes=8000000000`")]
    #[case(false, 3, "`--quota-backend-bytes=8000000000`")]
    fn members_with_the_same_problem_share_a_command(#[case] has_hosts: bool, #[case] count: usize, #[case] end: &str) {
        let settings = etcdsh_host::EtcdSettings::from_parts(&["--quota-backend-bytes=8GB"], &[], None);
        let problem = SettingProblem { has_command: true, ..settings.list_problems(None).remove(0) };
        let mut facts = ClusterFacts { has_hosts, ..healthy() };
        for known in facts.members.iter_mut().take(count) {
            known.setting_problems = vec![problem.clone()];
        }

        let remedy = suggest_setting_repair(&facts, &problem);
        assert!(remedy.ends_with(end), "{remedy}");
    }

    #[test]
    fn one_fixed_member_gives_each_its_line_and_file() {
        let mut facts = healthy();
        for known in &mut facts.members {
            let file = Some("/etc/etcd.env".to_owned());
            let usual = SettingPlace { file, origin: SettingOrigin::Variable, fixed_by: None };
            known.setting_places =
                Some(SettingPlaces { usual, others: BTreeMap::new(), storage: ContainerStorage::Unknown });
        }
        let script = SettingPlace { file: None, origin: SettingOrigin::Flag, fixed_by: Some(FixedSettings::Script) };
        facts.members[2].setting_places.as_mut().unwrap().others.insert(QUOTA[0].0.to_owned(), script);

        let remedy = suggest_settings(&facts, &[], &QUOTA);
        let (editable, fixed) = remedy.split_once("; ").unwrap();
        let has_all = |text: &str, parts: [&str; 3]| parts.iter().all(|part| text.contains(part));
        assert!(has_all(editable, ["infra2", "ETCD_QUOTA_BACKEND_BYTES=4294967296", "/etc/etcd.env"]), "{remedy}");
        assert!(has_all(fixed, ["infra3", "--quota-backend-bytes=4294967296", "command"]), "{remedy}");

        assert!(suggest_settings(&facts, &[], &[("max-wals", Some("7"))]).contains("`setting set max-wals=7`"));
    }

    #[test]
    fn command_line_shows_the_config_file_without_hosts() {
        let mut facts = ClusterFacts { has_hosts: false, ..healthy() };
        set_flag(&mut facts, "config-file", "/etc/etcd.yaml");

        let remedy = suggest_settings(&facts, &[&facts.view.members[1]], &QUOTA);
        assert!(remedy.contains("quota-backend-bytes: 4294967296") && remedy.contains("/etc/etcd.yaml"), "{remedy}");
        assert!(!remedy.contains("setting set"), "{remedy}");
    }

    #[rstest]
    #[case(16 * MIB, 15 * MIB, "32MiB")]
    #[case(2 * GIB, GIB, "4GiB")]
    #[case(GIB, 3 * GIB, "6GiB")]
    #[case(6 * GIB, 6 * GIB, "8GiB")]
    #[case(8 * GIB, 8 * GIB, "12GiB")]
    fn higher_quota_leaves_room(#[case] quota: i64, #[case] size: i64, #[case] expected: &str) {
        let mut facts = healthy();
        for status in facts.view.statuses_mut() {
            status.db_quota = Some(quota);
            status.db_size = size;
        }
        assert_eq!(suggest_higher_quota(&facts), format!("run `setting set quota-backend-bytes={expected}`"));
    }
}
