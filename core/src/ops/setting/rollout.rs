//! What `setting set`, `setting unset` and their undo share: which members need a restart, in which order, and what the
//! operator is told.

use etcdsh_base::codes;
use etcdsh_base::concurrent::join_all;
use etcdsh_base::screen::join_with_and;
use etcdsh_change::actions::change_settings::{MemberEdit, RunningValues, SettingsStep, UNVERIFIED, ValueChange};
use etcdsh_change::plan::hosts::{NoHostDriver, to_refusal};
use etcdsh_change::plan::resume::list_begun;
use etcdsh_change::report::ChangeStopped;
use etcdsh_change::report::step_words::shorten_target;
use etcdsh_change::unfinished::parse_actions;
use etcdsh_change::{
    ChangeOptions, ChangeReport, HostClosures, PlanKind, PlanStep, PlanSubmission, complete_plan,
    observe_cluster_or_hosts, submit_plan,
};
use etcdsh_client::rpc::AlarmKind;
use etcdsh_host::{EtcdSettings, HostProcessState, MemberDriver, QUOTA_SETTING, mask_setting_value, resolve_quota};
use etcdsh_observe::call::context::ResumeState;
use etcdsh_observe::hosts::find_driver;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use itertools::Itertools;

use super::peer_urls::{plan_url_steps, reaches_peer_port, refuse_unreachable};
use super::undo::take_back_member;
use crate::ops::prelude::*;
use crate::ops::rolling_restart::{order_members, plan_member_steps};

pub(in crate::ops) fn find_host(ctx: &CallContext<'_>, name: &str) -> Result<MemberDriver> {
    find_driver(ctx, name)?.ok_or_else(|| NoHostDriver { member: name.to_owned() }.into())
}

/// Observes the cluster. A member in a restart loop counts as stopped, because it only needs its files and a start.
pub(super) async fn observe_cluster_and_loops(ctx: &CallContext<'_>) -> Result<ClusterView> {
    let mut view = Box::pin(observe_cluster_or_hosts(ctx)).await?;

    let mut looping = Vec::new();
    for listed in view.members.iter().filter(|listed| listed.known_status().is_none() && !view.is_not_reached(listed)) {
        let name = &listed.member.name;
        if view.process_state(name) == Some(HostProcessState::Running) && is_looping(ctx, name).await {
            looping.push(name.clone());
        }
    }

    for host in view.hosts_mut().filter(|host| looping.contains(&host.name)) {
        host.process = HostProcessState::Stopped;
    }
    Ok(view)
}

async fn is_looping(ctx: &CallContext<'_>, name: &str) -> bool {
    let Ok(host) = find_host(ctx, name) else { return false };
    if matches!(host.process_id(ctx).await, Ok(None)) {
        return true;
    }
    host.read_supervisor(ctx).await.is_ok_and(|report| report.restart_loop().is_some() && !report.loops_after_serving())
}

/// Lists the newest edit of each member that a run has planned, or that the runs before it have begun.
pub(super) fn list_edits(run: Option<&ResumeState>) -> Vec<MemberEdit> {
    let Some(run) = run else { return Vec::new() };
    collect_edits(parse_actions(&run.planned).into_iter().chain(list_begun(run).map(|(action, _)| action)))
}

/// Returns the first edit of each member among some actions.
pub(super) fn collect_edits(actions: impl Iterator<Item = ChangeAction>) -> Vec<MemberEdit> {
    let edits = actions.filter_map(|action| match action {
        ChangeAction::Settings(step) => Some(step.edit().clone()),
        _ => None,
    });
    edits.unique_by(|edit| edit.restart.name.clone()).collect()
}

/// Returns true if a member's files were edited by other means before a run came to write them. They then have nothing of
/// that run, so they are no obstacle to its undo or its resume.
pub(super) async fn is_overtaken(
    ctx: &CallContext<'_>,
    host: &MemberDriver,
    run: &ResumeState,
    edit: &MemberEdit,
) -> Result<bool> {
    let is_own = |action: &ChangeAction| action.host_name() == Some(&edit.restart.name);
    let mut steps = list_begun(run).filter(|(action, _)| matches!(action, ChangeAction::Settings(_)) && is_own(action));
    if steps.any(|(_, outcome)| outcome == Some("done")) {
        return Ok(false);
    }

    match host.is_setting_change_written(ctx, &edit.files).await {
        Err(error) if error.code() == codes::DISK_CHANGED => {}
        checked => return checked.map(|_| false),
    }

    // A step that has failed or was killed may have written the files before that edit, so their values decide.
    let settings = host.read_next_settings(ctx).await?;
    let has_old_value = |value: &ValueChange| {
        let found = settings.find_setting(&value.name).map(|setting| mask_setting_value(&value.name, &setting.value));
        found == value.old
    };
    Ok(edit.values.iter().all(has_old_value))
}

/// A member with its edit, and how much of that is in place.
pub(crate) struct EditedMember {
    pub(crate) edit: MemberEdit,
    /// True if the files have the new values.
    pub(crate) is_written: bool,
    pub(crate) running: RunningValues,
    /// True if its peer URLs change, and this host can test the new ones.
    pub(super) reaches_peer_port: bool,
    /// The peers to which it must keep a link with those URLs.
    pub(super) linked_peers: Vec<MemberId>,
    /// The refusals of the settings that the member would start with.
    pub(crate) refusals: Vec<StepRefusal>,
    pub(crate) diff: String,
    pub(crate) installer_note: Option<String>,
}

impl EditedMember {
    pub(crate) fn new(edit: MemberEdit, is_written: bool, running: RunningValues) -> Self {
        EditedMember {
            edit,
            is_written,
            running,
            reaches_peer_port: false,
            linked_peers: Vec::new(),
            refusals: Vec::new(),
            diff: String::new(),
            installer_note: None,
        }
    }

    /// Reads the state of a member, and checks the `settings` that its edit results in.
    pub(super) async fn read(
        ctx: &CallContext<'_>,
        view: &ClusterView,
        host: &MemberDriver,
        edit: MemberEdit,
        settings: &EtcdSettings,
    ) -> Result<Self> {
        let listed = view.get(edit.restart.id).ok_or_else(|| Error::internal("an edit has no member"))?;
        let is_written = host.is_setting_change_written(ctx, &edit.files).await?;
        let running = edit.read_running(ctx, view, host).await;
        let mut member = EditedMember::new(edit, is_written, running);

        member.reaches_peer_port = reaches_peer_port(ctx, &member.edit).await;

        let name = &listed.member.name;
        for found in host.list_setting_problems(ctx, settings, listed.etcd_version().or(view.oldest_version())).await {
            if found.is_fatal {
                member.refusals.extend(to_refusal(&found.to_error(name)));
            } else {
                ctx.warn(format!("on {}, {}; {}", escape_word(name), found.problem, found.suggest_repair(name)));
            }
        }

        if member.refusals.is_empty() {
            member.refusals.extend(refuse_unreachable(view, &member.edit, settings));
        }

        let quota = resolve_quota(settings.find_setting(QUOTA_SETTING).map(|setting| setting.value.as_str()));
        if let Some(quota) = quota {
            let size = read_database_size(ctx, view, listed, host).await;
            member.refusals.extend(member.refuse_quota(quota, size));
        }
        Ok(member)
    }

    /// A full database does not prevent other edits, unless their restart lowers the quota too.
    fn refuse_quota(&self, quota: u64, size: u64) -> Option<StepRefusal> {
        let is_lowered = self.running.quota.is_some_and(|running| quota < running);
        let is_changed = is_lowered || self.edit.find_value(QUOTA_SETTING).is_some();
        if !is_changed || quota > size {
            return None;
        }

        let message = format!(
            "{} would get a quota of {}, but its database has {}, so all writes would stop",
            escape_word(&self.edit.restart.name),
            ByteSize::new(quota),
            ByteSize::new(size)
        );
        let remedy = "choose a larger quota, or shrink the database first with `compact` and `defrag`";
        Some(refusal(RefusalCode::SettingRefused, message, remedy))
    }

    fn is_down(&self, view: &ClusterView) -> bool {
        self.edit.restart.is_stopped(view)
    }

    fn needs_step(&self, view: &ClusterView, resumed: Option<&ResumeState>) -> bool {
        if !self.is_written || self.is_down(view) || !self.running.differing.is_empty() {
            return true;
        }

        // The interrupted run may have ended between the edit and the restart, or before the member was back.
        let id = self.edit.restart.id;
        let is_own =
            |action: &ChangeAction| matches!(action, ChangeAction::Settings(step) if step.edit().restart.id == id);
        let last = resumed.and_then(|run| list_begun(run).find(|(action, _)| is_own(action)));
        let is_unfinished = last.is_some_and(|(_, outcome)| outcome != Some("done"));
        let is_confirmed = self.running.unverified.is_empty() && view.get(id).is_some_and(MemberView::is_serving);
        is_unfinished && !is_confirmed
    }

    fn describe_need(&self) -> String {
        let values = self.edit.values.iter().map(|value| value.describe()).join(", ");
        if self.is_written { format!("its files already have {values}") } else { format!("its files get {values}") }
    }
}

/// A member that is down will catch up, so the databases of the others count too.
async fn read_database_size(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    listed: &MemberView,
    host: &MemberDriver,
) -> u64 {
    if let Some(status) = listed.known_status() {
        return status.db_size.unsigned_abs();
    }

    let on_disk = host.read_allocated_size(ctx).await.unwrap_or_default();
    view.statuses().map(|status| status.db_size.unsigned_abs()).fold(on_disk, u64::max)
}

/// Plans the steps of the members that lack their new settings, in the order of a rolling restart.
pub(crate) fn plan_rollout(
    operation: &'static str,
    view: &ClusterView,
    members: &[EditedMember],
    resumed: Option<&ResumeState>,
) -> Result<ChangePlan> {
    let mut plan = ChangePlan::new(operation, view);
    let follow_up = |member: &EditedMember| plan_url_steps(view, member);

    // An interrupted run may have ended between a restart and the update of the member list.
    let (pending, restarted): (Vec<_>, Vec<_>) = members.iter().partition(|member| member.needs_step(view, resumed));
    plan.steps.extend(restarted.into_iter().flat_map(follow_up));
    if pending.is_empty() {
        return Ok(plan);
    }

    let ids: Vec<_> = pending.iter().map(|member| MemberRef(member.edit.restart.id.to_string())).collect();
    let mut starts = Vec::new();
    let mut after_starts = Vec::new();
    for listed in order_members(view, Some(ids.as_slice()))? {
        let Some(member) = pending.iter().find(|member| member.edit.restart.id == listed.member.id) else { continue };
        plan.refusals.extend(member.refusals.iter().cloned());

        let edit = member.edit.clone();
        let need = member.describe_need();
        if !member.is_down(view) {
            let would_campaign = edit.times_out_between_heartbeats();
            let mut steps = plan_member_steps(view, listed, SettingsStep::RestartWithSettings(edit).into(), &need);
            // As a follower, it would depose each leader until its restart, which needs one. etcd hands over the
            // leadership when it stops.
            steps.retain(|step| !would_campaign || matches!(step.action, ChangeAction::Settings(_)));
            plan.steps.extend(steps.into_iter().chain(follow_up(member)));
            continue;
        }

        after_starts.extend(follow_up(member));
        if view.accepts_writes() {
            let reason = format!("the member is down, so it comes first; {need}");
            starts.push(PlanStep { action: SettingsStep::RestartWithSettings(edit).into(), reason });
        } else {
            let reason = format!("there is no quorum, so the members that are down start together; {need}");
            starts.push(PlanStep { action: SettingsStep::StartWithSettings(edit).into(), reason });
        }
    }

    let steps = [starts, after_starts, plan.steps].concat();
    Ok(ChangePlan { steps, ..plan })
}

pub(super) struct SettingRollout {
    pub(super) operation: &'static str,
    /// The beginning of the summary, such as "Set max-wals=7".
    pub(super) effect: String,
    pub(super) members: Vec<EditedMember>,
    /// The refusals of the request itself.
    pub(super) refusals: Vec<StepRefusal>,
    pub(super) settle: Duration,
}

impl SettingRollout {
    pub(super) async fn run(
        self,
        ctx: &CallContext<'_>,
        view: ClusterView,
        given: Record,
        mut options: ChangeOptions,
    ) -> Result<ChangeReport> {
        options.allow.retain(|code| *code != RefusalCode::SettingRefused);
        let mut plan = plan_rollout(self.operation, &view, &self.members, ctx.resume_state())?;
        if !plan.steps.is_empty() {
            plan.refusals.extend(self.refusals.iter().cloned());
        }
        complete_plan(&mut plan, &view, given, &options);

        let start = Instant::now();
        let alarm_advice = self.suggest_disarming(&view);
        let closures = HostClosures { settle: self.settle, ..HostClosures::default() };
        let submission = PlanSubmission { closures, ..PlanSubmission::new(PlanKind::Ordinary, &options) };
        let mut report = match submit_plan(ctx, plan, &view, submission).await {
            Ok(report) => report.with_summary(&ctx.name_source()),
            Err(error) => {
                let error = Box::pin(take_back_member(ctx, &self, &options, error)).await;
                return Err(self.explain_stop(ctx, error).await);
            }
        };

        let mut lines = Vec::new();
        if report.changed {
            lines.push(self.describe_result(ctx, &report, start.elapsed()));
            lines.extend(describe_unverified(&report));
        } else {
            lines.push(report.summary.clone());
        }
        if !report.executed {
            report.diff = self.join_diffs();
        }

        lines.extend(self.list_advice(&report, alarm_advice));
        Ok(ChangeReport { summary: lines.join("\n"), ..report })
    }

    fn describe_result(&self, ctx: &CallContext<'_>, report: &ChangeReport, took: Duration) -> String {
        let mut details = Vec::from_iter(report.describe_effects());
        if report.before.healthy_voters < report.before.voters || report.after.healthy_voters < report.after.voters {
            details.push(report.describe_voters());
        }

        let time = ElapsedTime::from(took).to_words();
        format!("{} on {} in {time}: {}.", self.effect, ctx.name_source(), details.join("; "))
    }

    fn join_diffs(&self) -> Option<String> {
        let mut text = String::new();
        for member in self.members.iter().filter(|member| !member.diff.is_empty()) {
            text += &format!("# {}\n{}\n", escape_word(&member.edit.restart.name), member.diff.trim_end_matches('\n'));
        }
        if text.is_empty() { None } else { Some(text) }
    }

    /// Says what is left to the operator.
    fn list_advice(&self, report: &ChangeReport, alarm_advice: Option<String>) -> Vec<String> {
        let notes = self.members.iter().filter_map(|member| member.installer_note.clone());
        let mut lines: Vec<_> = notes.unique().collect();
        if report.ok {
            lines.extend(alarm_advice);
        }

        let is_undo = self.operation == "change undo";
        if let Some(id) = &report.change_id
            && !is_undo
            && self.members.iter().any(|member| !member.edit.files.is_empty())
            && report.changed
        {
            lines.push(format!("Undo: `change undo {id}`"));
        }

        let changes_compaction = self.list_names().any(|name| name.starts_with("auto-compaction-"));
        if !report.plan.is_empty() && report.ok && changes_compaction {
            lines.push("An undo restores no history that was compacted in the meantime.".to_owned());
        }
        lines
    }

    fn suggest_disarming(&self, view: &ClusterView) -> Option<String> {
        if view.alarms.iter().all(|alarm| alarm.kind != AlarmKind::NoSpace) {
            return None;
        }

        let changed = self.members.iter().find_map(|member| member.edit.find_value(QUOTA_SETTING));
        // Before 3.6, the status of a member lacks the quota.
        let is_reported = view.statuses().all(|status| status.db_quota.is_some());
        let command = match changed.map(|value| resolve_quota(value.new.as_deref())) {
            None => "space recover".to_owned(),
            Some(Some(quota)) if !is_reported => format!("alarm disarm --quota {quota}B"),
            Some(_) => "alarm disarm".to_owned(),
        };
        Some(format!("The NOSPACE alarm blocks writes until you run `{command}`."))
    }

    fn list_names(&self) -> impl Iterator<Item = &str> {
        self.members.iter().flat_map(|member| &member.edit.values).map(|value| value.name.as_str()).unique()
    }

    /// Adds to the error of a run which members have which value in their files.
    async fn explain_stop(&self, ctx: &CallContext<'_>, mut error: Error) -> Error {
        let Some(stopped) = error.downcast_ref::<ChangeStopped>() else { return error };
        let undoable = if stopped.done > 0 && self.operation != "change undo" { stopped.run_id() } else { None };

        let read = async |member: &EditedMember| {
            let name = &member.edit.restart.name;
            let settings = find_host(ctx, name).ok()?.read_next_settings(ctx).await.ok()?;
            Some((escape_word(name), settings))
        };
        let found: Vec<_> = join_all(self.members.iter().map(read)).await.into_iter().flatten().collect();

        let mut parts = Vec::from_iter(error.take_situation());
        if !found.is_empty() {
            parts.extend(self.list_names().map(|name| describe_spread(name, &found)));
        }
        if let Some(id) = undoable {
            error = error.with_help(&format!("`change undo {id}` gives all members their old settings back"));
        }
        error.with_situation(if parts.is_empty() { None } else { Some(parts.join("; ")) })
    }
}

/// Says, for example, "max-wals is 7 on infra1, and unset on infra2 and infra3".
fn describe_spread(name: &str, members: &[(String, EtcdSettings)]) -> String {
    let mut groups: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (member, settings) in members {
        let value = settings.find_setting(name).map(|setting| escape_word(&mask_setting_value(name, &setting.value)));
        groups.entry(value.unwrap_or_else(|| "unset".to_owned())).or_default().push(member.clone());
    }

    let mut clauses = groups.iter().map(|(value, members)| format!("{value} on {}", join_with_and(members)));
    format!("{} is {}", escape_word(name), clauses.join(", and "))
}

fn describe_unverified(report: &ChangeReport) -> Option<String> {
    let mut members = Vec::new();
    let mut names = Vec::new();
    for step in &report.steps {
        let result = step.result.as_ref().and_then(Value::as_record);
        let unverified = result.and_then(|result| result.get(UNVERIFIED)?.as_list()).unwrap_or_default();
        if !unverified.is_empty() {
            members.push(shorten_target(&step.target).to_owned());
            names.extend(unverified.iter().filter_map(Value::as_text).map(escape_word));
        }
    }

    if members.is_empty() {
        return None;
    }
    let names = names.into_iter().unique().join(", ");
    Some(format!("Unverified on {}, where neither metrics nor the process show it: {names}.", join_with_and(&members)))
}

#[cfg(test)]
mod tests {
    use etcdsh_change::actions::RestartMember;
    use etcdsh_change::actions::change_settings::ValueChange;
    use etcdsh_change::plan::guard::approve_plan;
    use etcdsh_host::{DataOwner, SettingChange};
    use etcdsh_observe::fixtures::{TestMemberState, build_member};
    use rstest::rstest;

    use super::*;
    use crate::tests::views::{data_of, host, view};

    fn build_edited(id: u64, name: &str, is_written: bool, running: RunningValues) -> EditedMember {
        let values = vec![ValueChange { name: name.to_owned(), old: None, new: Some("100".to_owned()) }];
        let restart = RestartMember::new(MemberId(id), format!("infra{id}"));
        EditedMember::new(
            MemberEdit { restart, values, files: SettingChange::default(), peer_urls: None },
            is_written,
            running,
        )
    }

    /// A letter for each member: `o` has the old file, `f` has the new file only, `n` also runs with it, `d` is down,
    /// and `x` is down without data. The first one leads if there is a quorum.
    fn describe_plan(letters: &str) -> String {
        let is_down = |letter: char| "dx".contains(letter);
        let has_quorum = letters.chars().filter(|letter| !is_down(*letter)).count() * 2 > letters.len();
        let leader = if has_quorum { Some(1) } else { None };

        let mut listed = Vec::new();
        let mut hosts = Vec::new();
        let mut members = Vec::new();
        for (id, letter) in (1..).zip(letters.chars()) {
            let (state, process) = match is_down(letter) {
                true => (TestMemberState::Down, HostProcessState::Stopped),
                false if has_quorum => (TestMemberState::Healthy, HostProcessState::Running),
                false => (TestMemberState::Cut, HostProcessState::Running),
            };
            listed.push(build_member(id, state, false, leader, 0));
            hosts.push(host(id, process, if letter == 'x' { DataOwner::None } else { data_of(id) }));

            let differing = if letter == 'f' { vec![QUOTA_SETTING.to_owned()] } else { Vec::new() };
            let running = RunningValues { differing, ..RunningValues::default() };
            members.push(build_edited(id, QUOTA_SETTING, "fn".contains(letter), running));
        }

        let view = ClusterView { confirmed: has_quorum, ..view(listed, hosts) };
        let plan = plan_rollout("setting set", &view, &members, None).unwrap();
        let describe = |step: &PlanStep| match &step.action {
            ChangeAction::Settings(SettingsStep::RestartWithSettings(edit)) => edit.restart.id.0.to_string(),
            ChangeAction::Settings(SettingsStep::StartWithSettings(edit)) => format!("{}&", edit.restart.id.0),
            other => other.word().to_owned(),
        };
        match approve_plan(plan, &view, &[]) {
            Ok(approved) => approved.plan().steps.iter().map(describe).join(" "),
            Err(refused) => refused.refusals[0].code.word().to_owned(),
        }
    }

    /// `&` marks the members that start together.
    #[rstest]
    #[case::leader_is_last("ooo", "2 3 move_leader 1")]
    #[case::second_run("nnn", "")]
    #[case::only_the_process_is_outdated("nfn", "2")]
    #[case::stopped_member_is_first("ood", "3 2 move_leader 1")]
    #[case::all_are_down("ddd", "1& 2& 3&")]
    #[case::waiting_member_follows_the_quorum("odd", "2& 3& 1")]
    #[case::waiting_member_has_the_value("ndd", "2& 3&")]
    #[case::member_without_data("ddx", "data_missing")]
    #[case::only_member("o", "quorum_at_risk")]
    #[case::only_member_is_down("d", "1&")]
    fn members_that_are_down_come_first(#[case] letters: &str, #[case] expected: &str) {
        assert_eq!(describe_plan(letters), expected);
    }

    #[rstest]
    #[case::raised_a_little("1000", Some("250"), true)]
    #[case::raised_tenfold("1000", Some("1000"), false)]
    #[case::back_to_the_defaults("5", None, false)]
    fn leader_stays_until_its_restart_if_it_would_not_follow(
        #[case] old_timeout: &str,
        #[case] new_heartbeat: Option<&str>,
        #[case] is_moved: bool,
    ) {
        let change = |name: &str, old: Option<&str>, new: Option<&str>| ValueChange {
            name: name.to_owned(),
            old: old.map(str::to_owned),
            new: new.map(str::to_owned),
        };
        let mut leader = build_edited(1, "", false, RunningValues::default());
        leader.edit.values = vec![
            change("election-timeout", Some(old_timeout), None),
            change("heartbeat-interval", None, new_heartbeat),
        ];

        let listed = (1..=3).map(|id| build_member(id, TestMemberState::Healthy, false, Some(1), 0)).collect();
        let plan = plan_rollout("setting set", &view(listed, Vec::new()), &[leader], None).unwrap();
        assert_eq!(plan.steps.iter().any(|step| step.action.word() == "move_leader"), is_moved);
    }

    /// The database has 100 bytes.
    #[rstest]
    #[case::raised(QUOTA_SETTING, 90, 200, false)]
    #[case::raised_too_little(QUOTA_SETTING, 80, 90, true)]
    #[case::lowered(QUOTA_SETTING, 200, 90, true)]
    #[case::full_already("max-wals", 90, 90, false)]
    #[case::lowered_by_an_earlier_edit("max-wals", 200, 90, true)]
    fn quota_below_the_database_is_refused(
        #[case] name: &str,
        #[case] running: u64,
        #[case] resulting: u64,
        #[case] is_refused: bool,
    ) {
        let member = build_edited(1, name, false, RunningValues { quota: Some(running), ..RunningValues::default() });
        assert_eq!(member.refuse_quota(resulting, 100).is_some(), is_refused);
    }
}
