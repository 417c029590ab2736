//! Remedies for settings: the commands that make some edits, or else the file in which to make them by hand.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::codes;
use etcdsh_base::error::{Error, ErrorInfo};
use etcdsh_base::units::quote_argument;
use etcdsh_base::version::Version;
use itertools::Itertools;

use super::{SettingEdit, SettingFiles, SettingPlace};
use crate::releases::SettingOrigin;
use crate::settings::known::UNSAFE_SETTINGS;
use crate::settings::{CONFIG_FILE, EtcdSettings};
use crate::{
    ExitCause, KnownSetting, MemberDriver, SettingProblem, StartObstacle, convert_setting_value, find_known_setting,
    find_similar_setting, is_same_setting, parse_setting_name,
};

/// The least values that need no override. With lower ones, an idle cluster passes all health checks. Under load, it
/// rejects writes, blocks clients or loses its leader, and then no restart is safe. The timeouts count milliseconds, and their least
/// values are a tenth of etcd's defaults.
const LEAST_VALUES: [(&str, u64); 5] = [
    ("max-request-bytes", 1_572_864),
    ("max-txn-ops", 128),
    ("max-concurrent-streams", 100),
    ("heartbeat-interval", 10),
    ("election-timeout", 100),
];

impl SettingEdit {
    pub fn new(name: &str, value: Option<&str>) -> Self {
        SettingEdit { name: name.to_owned(), value: value.map(str::to_owned) }
    }

    /// Returns whether `setting set` or `setting unset` takes it. They would read `max_wals` as the real name.
    pub fn has_command(&self) -> bool {
        parse_setting_name(&self.name) == self.name
            && find_known_setting(&self.name).is_none_or(KnownSetting::is_editable)
    }

    /// Returns whether its command needs `--allow setting_not_tuning`. The removal of a misspelled name does not.
    pub fn needs_override(&self) -> bool {
        match find_known_setting(&self.name) {
            Some(_) if self.value.is_none() && UNSAFE_SETTINGS.contains(&self.name.as_str()) => false,
            Some(known) => !known.is_tuning || self.find_missed_minimum().is_some(),
            None => find_similar_setting(&self.name).is_none(),
        }
    }

    /// Returns the least safe value of its setting, if its own value is lower.
    pub fn find_missed_minimum(&self) -> Option<u64> {
        let known = find_known_setting(&self.name)?;
        let (_, least) = LEAST_VALUES.into_iter().find(|(name, _)| *name == known.name)?;

        let value = convert_setting_value(known.name, self.value.as_deref()?, SettingOrigin::Flag).ok()?;
        (value.parse::<u64>().ok()? < least).then_some(least)
    }
}

/// Groups edits by their commands. The removals come first, because a misspelled flag would refuse the other command.
fn group_by_command(edits: &[SettingEdit]) -> Vec<Vec<SettingEdit>> {
    let (assignments, mut removals): (Vec<_>, Vec<_>) = edits.iter().cloned().partition(|edit| edit.value.is_some());

    // `setting set` removes the other name of a setting by itself.
    removals.retain(|removal| assignments.iter().all(|edit| !is_same_setting(&edit.name, &removal.name)));
    [removals, assignments].into_iter().filter(|group| !group.is_empty()).collect()
}

/// Returns the instruction to make edits on some members, or on all if the list is empty.
pub fn suggest_setting_commands(edits: &[SettingEdit], members: &[String], has_downtime: bool) -> String {
    let groups = group_by_command(edits);
    let mut commands = groups.iter().map(|group| format!("`{}`", format_command(group, members, has_downtime)));
    format!("run {}{}", commands.join(", and then "), if has_downtime { ", which interrupts the service" } else { "" })
}

fn format_command(edits: &[SettingEdit], members: &[String], has_downtime: bool) -> String {
    let verb = if edits.iter().any(|edit| edit.value.is_some()) { "set" } else { "unset" };
    let mut words = vec![format!("setting {verb}")];
    for SettingEdit { name, value } in edits {
        let name = quote_argument(name);
        words.push(match value {
            // A shell needs no quotes for the equals signs in a list of feature gates.
            Some(value) => format!("{name}={}", value.split('=').map(quote_argument).join("=")),
            None => name,
        });
    }

    if !members.is_empty() {
        words.push(format!("--members {}", members.join(",")));
    }

    let mut allowed = Vec::new();
    if edits.iter().any(SettingEdit::needs_override) {
        allowed.push(codes::SETTING_NOT_TUNING);
    }
    if has_downtime {
        allowed.push(codes::QUORUM_AT_RISK);
    }
    if !allowed.is_empty() {
        words.push(format!("--allow {}", allowed.join(",")));
    }
    words.join(" ")
}

impl SettingProblem {
    /// Returns the commands that repair one member, or else what to do by hand.
    pub fn suggest_repair(&self, member: &str) -> String {
        if !self.has_command {
            return self.remedy.clone();
        }
        suggest_setting_commands(&self.edits, &[quote_argument(member)], false)
    }

    pub fn to_error(&self, member: &str) -> Error {
        let remedy = self.suggest_repair(member);
        SettingInvalid { member: member.to_owned(), problem: self.problem.clone(), remedy }.into()
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{member} would not start again, because {problem}")]
#[info(code = "setting_invalid", member)]
#[help("{remedy}")]
struct SettingInvalid {
    member: String,
    problem: String,
    remedy: String,
}

impl SettingFiles {
    /// Adds to all problems of these files where they are, and whether commands can repair them.
    pub fn complete_remedies(&self, problems: &[SettingProblem]) -> Vec<SettingProblem> {
        // A command that leaves one fatal problem is refused, so they are repaired together.
        let fatal: Vec<_> = problems.iter().filter(|problem| problem.is_fatal).collect();

        let mut completed = Vec::new();
        for problem in problems {
            let together = if problem.is_fatal { fatal.clone() } else { vec![problem] };
            let edits = self.find_working_edits(&together);
            completed.push(SettingProblem {
                remedy: self.suggest_manual_repair(problem),
                has_command: edits.is_some(),
                edits: edits.unwrap_or_default(),
                ..problem.clone()
            });
        }
        completed
    }

    /// Converts the fatal problems of these files.
    pub(crate) fn list_obstacles(&self, problems: &[SettingProblem]) -> Vec<StartObstacle> {
        let command_edits = self.find_working_edits(&problems.iter().collect_vec()).unwrap_or_default();
        let mut obstacles = Vec::new();
        for problem in problems {
            let edits = self.plan_manual_edits(problem);
            obstacles.push(StartObstacle {
                cause: Some(ExitCause::Settings),
                problem: problem.problem.clone(),
                step: edits.is_empty().then(|| self.locate_remedy(problem)),
                edits_container: self.locate_problem(problem).find_recreation().is_some(),
                setting: Some(problem.name.clone()),
                edits,
                command_edits: command_edits.clone(),
                allows_start: false,
            });
        }

        obstacles.extend(self.find_forced_cluster());
        obstacles
    }

    /// A member with --force-new-cluster would start, but leave its cluster.
    pub fn find_forced_cluster(&self) -> Option<StartObstacle> {
        const NAME: &str = "force-new-cluster";
        self.next.forces_new_cluster().then(|| StartObstacle {
            problem: format!("it has {NAME}, so each start would leave it alone in its cluster"),
            edits: vec![(SettingEdit::new(NAME, None), self.locate(NAME))],
            ..StartObstacle::default()
        })
    }

    /// Returns edits by hand that are shown to end a problem. Unlike `setting set`, a new line leaves a second
    /// definition in place, so that one is removed instead.
    fn plan_manual_edits(&self, problem: &SettingProblem) -> Vec<(SettingEdit, SettingPlace)> {
        if problem.edits.is_empty() {
            return Vec::new();
        }

        let own = self.locate_problem(problem);
        let place = |edit: &SettingEdit| if edit.name == problem.name { own.clone() } else { self.locate(&edit.name) };
        let suggested = problem.edits.iter().map(|edit| (edit.clone(), place(edit))).collect();
        let removal = vec![(SettingEdit::new(&problem.name, None), own.clone())];

        let ends_problem = |edits: &Vec<(SettingEdit, SettingPlace)>| {
            let mut edited = self.next.clone();
            for (SettingEdit { name, value }, place) in edits {
                let value = value.as_ref().map(|typed| convert_setting_value(name, typed, SettingOrigin::Flag));
                edited = edited.with_edit(name, value.and_then(Result::ok).as_deref(), place.origin);
            }
            // An edit of its flag also ends a mistake in the command.
            edited.mistake = None;
            edited.list_problems(None).iter().all(|left| !left.is_fatal || left.name != problem.name)
        };
        [suggested, removal].into_iter().find(ends_problem).unwrap_or_default()
    }

    pub(crate) fn list_paths(&self) -> Vec<String> {
        let files = self.sources.files.iter().map(|file| file.path.clone());
        files.chain(self.next.config_file.clone()).collect()
    }

    /// Returns the edits of some problems, if their commands would be accepted and change the files.
    fn find_working_edits(&self, problems: &[&SettingProblem]) -> Option<Vec<SettingEdit>> {
        let all = problems.iter().flat_map(|problem| &problem.edits);
        let edits: Vec<_> = all.unique_by(|edit| (edit.name.clone(), edit.value.is_some())).cloned().collect();
        let groups = group_by_command(&edits);
        let first = groups.first()?;

        let is_ended_first = |problem: &&SettingProblem| problem.edits.iter().any(|edit| first.contains(edit));
        if !problems.iter().all(is_ended_first) || !edits.iter().all(SettingEdit::has_command) {
            return None;
        }

        let plan = self.plan_edits(&groups.concat()).ok()?;
        if plan.change.is_empty() { None } else { Some(edits) }
    }

    fn suggest_manual_repair(&self, problem: &SettingProblem) -> String {
        let edit = self.locate_remedy(problem);
        match self.locate_problem(problem).find_recreation().filter(|_| problem.name != CONFIG_FILE) {
            Some(recreation) => self.storage().describe_recreation(&format!("{edit}. Edit it there"), recreation),
            None => edit,
        }
    }

    fn locate_remedy(&self, problem: &SettingProblem) -> String {
        // That problem names its file.
        if problem.name == CONFIG_FILE {
            return problem.remedy.clone();
        }
        format!(
            "{}; {} is in {}",
            problem.remedy,
            problem.written_name(),
            self.locate_problem(problem).describe_place()
        )
    }

    /// The definition with the problem need not be the one that applies.
    fn locate_problem(&self, problem: &SettingProblem) -> SettingPlace {
        let mut definitions = self.sources.list_definitions();
        definitions.retain(|(_, found)| found.name == problem.name && found.origin == problem.origin);

        let place = SettingPlace { origin: problem.origin, ..self.locate(&problem.name) };
        match definitions.last().and_then(|(at, _)| self.sources.files.get(*at)) {
            Some(file) => SettingPlace { file: Some(file.path.clone()), fixed_by: None, ..place },
            None if problem.origin == SettingOrigin::File => place,
            None => SettingPlace { file: None, ..place },
        }
    }
}

impl MemberDriver {
    /// Validates settings for the member's next start. A problem that its files have already gets their remedy; any
    /// other one comes from a planned edit. `running` is the version of the process.
    pub async fn list_setting_problems(
        &self,
        ctx: &CallerContext<'_>,
        next: &EtcdSettings,
        running: Option<Version>,
    ) -> Vec<SettingProblem> {
        let mut problems = self.validate_settings(ctx, next, running).await;
        if problems.is_empty() {
            return problems;
        }
        let Ok(files) = Box::pin(self.read_setting_files(ctx)).await else { return problems };

        let present = files.complete_remedies(&self.validate_settings(ctx, &files.next, running).await);
        for found in &mut problems {
            if let Some(same) = present.iter().find(|other| other.problem == found.problem) {
                found.clone_from(same);
            }
        }
        problems
    }
}
