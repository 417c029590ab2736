//! Restarts a member with edited settings. The edit, the restart and the return to the old files are one step, so that
//! neither a guard nor a lost lock can leave a member with settings that keep it down.

use async_trait::async_trait;
use etcdsh_base::codes;
use etcdsh_base::error::{CallInterrupted, Error, ErrorInfo, Result};
use etcdsh_base::id::MemberId;
use etcdsh_base::units::{escape_word, quote_argument};
use etcdsh_base::value::Value;
use etcdsh_host::{
    HostError, HostProcessState, MemberDriver, QUOTA_SETTING, SettingChange, find_known_setting, resolve_quota,
};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::diagnosis::facts::{ClusterFacts, add_quotas};
use etcdsh_observe::refusal::{RefusalCode, StepRefusal};
use etcdsh_observe::view::{ClusterView, MemberView};
use serde::{Deserialize, Serialize};

use crate::actions::certificates::wait_until_serving;
use crate::actions::recover_cluster::predict_quorum;
use crate::actions::start_without_quorum::StartWithoutQuorum;
use crate::actions::{Action, ActionTraits, ChangeAction, RestartMember, StartMember};
use crate::engine::{Executor, RunningStep, StepEffect};
use crate::gate::host_checks::{PlannedStart, check_startable};
use crate::gate::wait::StartWait;
use crate::plan::hosts::{check_data_present, check_host_identity, require_driver};

pub const FORCE_NEW_CLUSTER: &str = "force-new-cluster";
/// The field of a step's result with the settings that neither the metrics nor the process show.
pub const UNVERIFIED: &str = "unverified";

/// The values of a setting before and after an edit; none if it is not set. Secrets are masked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueChange {
    pub name: String,
    pub old: Option<String>,
    pub new: Option<String>,
}

impl ValueChange {
    /// Returns the setting with its new value, for a message.
    pub fn describe(&self) -> String {
        match &self.new {
            Some(value) => escape_word(&format!("{}={value}", self.name)),
            None => format!("no {}", escape_word(&self.name)),
        }
    }

    /// Returns false if the new value is masked, or depends on a variable.
    pub fn is_literal(&self) -> bool {
        self.new.as_ref().is_none_or(|value| !value.contains(['$', '%']) && !value.contains("***"))
    }
}

/// The edit of one member's settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberEdit {
    #[serde(flatten)]
    pub restart: RestartMember,
    pub values: Vec<ValueChange>,
    /// Empty if the files have the values, and only the process lacks them.
    pub files: SettingChange,
    /// Set if the edit has the peer URLs that the member advertises.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_urls: Option<PeerUrlChange>,
}

/// The peer URLs of a member in the member list, before and after an edit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerUrlChange {
    pub old: Vec<String>,
    pub new: Vec<String>,
}

/// What a member shows of the values of an edit.
#[derive(Debug, Clone, Default)]
pub struct RunningValues {
    pub differing: Vec<String>,
    /// The settings that neither its metrics nor its process show.
    pub unverified: Vec<String>,
    pub quota: Option<u64>,
}

impl MemberEdit {
    /// Returns true if the member's old election timeout is too short for a leader with the new heartbeat interval.
    pub fn times_out_between_heartbeats(&self) -> bool {
        let read = |name: &str, choose: fn(&ValueChange) -> Option<&str>| {
            let value = choose(self.find_value(name)?).or(find_known_setting(name)?.default)?;
            value.parse::<u64>().ok()
        };

        let old_timeout = read("election-timeout", |value| value.old.as_deref());
        let new_heartbeat = read("heartbeat-interval", |value| value.new.as_deref());
        old_timeout.zip(new_heartbeat).is_some_and(|(timeout, heartbeat)| timeout / 2 < heartbeat)
    }

    /// Returns the edit that brings back the old files.
    #[must_use]
    pub fn reversed(&self) -> Self {
        let reverse = |value: &ValueChange| ValueChange {
            name: value.name.clone(),
            old: value.new.clone(),
            new: value.old.clone(),
        };
        let values = self.values.iter().map(reverse).collect();
        let peer_urls = self.peer_urls.clone().map(|urls| PeerUrlChange { old: urls.new, new: urls.old });
        MemberEdit { restart: self.restart.clone(), values, files: self.files.reversed(), peer_urls }
    }

    pub fn find_value(&self, name: &str) -> Option<&ValueChange> {
        self.values.iter().find(|value| value.name == name)
    }

    /// Compares the new values with those that the member runs with.
    pub async fn read_running(&self, ctx: &CallContext<'_>, view: &ClusterView, host: &MemberDriver) -> RunningValues {
        let settings = host.read_member_settings(ctx).await.ok();
        let mut running = RunningValues { quota: self.read_quota(ctx, view).await, ..RunningValues::default() };

        for value in &self.values {
            let wanted = value.new.as_deref();
            let is_applied = if !value.is_literal() {
                None
            } else if value.name == QUOTA_SETTING && running.quota.is_some() {
                Some(running.quota == resolve_quota(wanted))
            } else {
                settings.as_ref().and_then(|settings| settings.runs_with(&value.name, wanted))
            };

            match is_applied {
                Some(true) => {}
                Some(false) => running.differing.push(value.name.clone()),
                None => running.unverified.push(value.name.clone()),
            }
        }
        running
    }

    async fn read_quota(&self, ctx: &CallContext<'_>, view: &ClusterView) -> Option<u64> {
        let mut own = view.clone();
        own.members.retain(|listed| listed.member.id == self.restart.id);

        let mut facts = ClusterFacts::from_view(&own);
        add_quotas(ctx, &mut facts).await;
        let (member, known) = facts.each_member().next()?;
        let (_, quota) = facts.size_and_quota(member, known)?;
        u64::try_from(quota).ok()
    }

    fn unsets_force_new_cluster(&self) -> bool {
        self.find_value(FORCE_NEW_CLUSTER).is_some_and(|value| value.new.is_none())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum SettingsStep {
    /// Beside a quorum, with the guards of a restart.
    RestartWithSettings(MemberEdit),
    /// For a member that is down while there is no quorum. Such members start together, because none serves alone.
    StartWithSettings(MemberEdit),
}

#[async_trait(?Send)]
impl Action for SettingsStep {
    fn traits(&self) -> ActionTraits {
        match self {
            // The files and the process show the step, and `perform` waits for the member.
            Self::RestartWithSettings(edit) => {
                ActionTraits { leaves_no_trace: false, is_confirmed_by_response: true, ..edit.restart.traits() }
            }
            // The stop ends a restart loop.
            Self::StartWithSettings(_) => ActionTraits {
                runs_together: true,
                stops_process: true,
                starts_process: true,
                needs_log_entries: true,
                ..ActionTraits::ON_HOSTS
            },
        }
    }

    fn target_member(&self) -> Option<MemberId> {
        self.edit().restart.target_member()
    }

    fn host_name(&self) -> Option<&str> {
        self.edit().restart.host_name()
    }

    async fn check_host(&self, ctx: &CallContext<'_>, view: &ClusterView, allow: &[RefusalCode]) -> Result<()> {
        let edit = self.edit();
        let host = require_driver(ctx, &edit.restart.name)?;
        host.precheck_setting_change(ctx, &edit.files).await?;

        let is_serving = view.get(edit.restart.id).is_some_and(MemberView::is_serving);
        let start = PlannedStart::NewSettings { is_serving, unsets_force_new_cluster: edit.unsets_force_new_cluster() };
        check_startable(ctx, &host, start, allow).await
    }

    fn predict(&self, view: &mut ClusterView) {
        let restart = &self.edit().restart;
        if self.as_restart().is_some() {
            restart.predict(view);
            return;
        }

        for host in view.hosts_mut().filter(|host| host.name == restart.name) {
            host.process = HostProcessState::Running;
        }
        if view.voters().filter(|voter| is_running(view, voter)).count() >= view.quorum_size() {
            let running = view.members.iter().filter(|listed| is_running(view, listed));
            let serving: Vec<_> = running.map(|listed| listed.member.id).collect();
            predict_quorum(view, &serving);
        }
    }

    fn simulate(&self, view: &mut ClusterView) {
        let edit = self.edit();
        match self.as_restart() {
            Some(restart) => restart.simulate(view),
            None => self.predict(view),
        }

        let Some(quota) = edit.find_value(QUOTA_SETTING).and_then(|value| resolve_quota(value.new.as_deref())) else {
            return;
        };
        for status in view.statuses_mut().filter(|status| status.member_id == edit.restart.id) {
            status.db_quota = i64::try_from(quota).ok();
        }
    }

    fn only_starts(&self, view: &ClusterView) -> bool {
        self.as_restart().is_none_or(|restart| restart.only_starts(view))
    }

    fn refuse(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        if let Some(restart) = self.as_restart() {
            restart.refuse(view, refusals);
            return;
        }

        let RestartMember { id, name, .. } = &self.edit().restart;
        check_host_identity(view, *id, name, refusals);
        check_data_present(view, view.get(*id), name, refusals);
        if let Some(listed) = view.get(*id) {
            let start = StartMember { name: name.clone(), peer_urls: listed.member.peer_urls.clone() };
            StartWithoutQuorum::StartMember(start).refuse(view, refusals);
        }
    }

    /// Another change may have edited the files while this one waited for the lock.
    async fn prepare(&self, run: &Executor<'_>) -> Result<()> {
        let edit = self.edit();
        require_driver(run.ctx, &edit.restart.name)?.is_setting_change_written(run.ctx, &edit.files).await.map(drop)
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        match self.apply_edit(step).await {
            Ok(effect) => Ok(effect),
            Err(failure) => Err(Box::pin(self.roll_back(step, failure)).await),
        }
    }
}

impl SettingsStep {
    pub(super) fn word(&self) -> &'static str {
        match self {
            Self::RestartWithSettings(_) => "restart_with_settings",
            Self::StartWithSettings(_) => "start_with_settings",
        }
    }

    pub fn edit(&self) -> &MemberEdit {
        let (Self::RestartWithSettings(edit) | Self::StartWithSettings(edit)) = self;
        edit
    }

    pub(super) fn as_restart(&self) -> Option<&RestartMember> {
        match self {
            Self::RestartWithSettings(edit) => Some(&edit.restart),
            Self::StartWithSettings(_) => None,
        }
    }

    /// Returns whether a refusal is about settings that this step replaces. The plan has checked the new ones.
    pub(crate) fn outdates_refusal(&self, code: RefusalCode) -> bool {
        code == RefusalCode::SettingInvalid
            || (code == RefusalCode::ForceNewCluster && self.edit().unsets_force_new_cluster())
    }

    async fn apply_edit(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let edit = self.edit();
        let gate = step.open_gate(&edit.restart.name)?;
        match self.as_restart() {
            Some(restart) => _ = restart.restart(step, Some(&edit.files)).await?,
            None => gate.restart_with_settings(&edit.files).await?,
        }
        let mut details = vec![self.await_member(step).await?];

        let view = step.last_view.borrow().clone();
        let RunningValues { differing, unverified, .. } = edit.read_running(step.ctx, &view, &gate.host).await;
        step.ctx.check_cancelled()?;
        if !differing.is_empty() {
            let names = escape_word(&differing.join(", "));
            return Err(ValueNotApplied { member: edit.restart.name.clone(), names }.into());
        }

        if unverified.is_empty() {
            details.push("the settings are verified".to_owned());
        } else {
            details.push(format!("unverified: {}", escape_word(&unverified.join(", "))));
        }
        let names = Value::List(unverified.into_iter().map(Value::from).collect());
        Ok(StepEffect::with_fields(details.join("; "), [(UNVERIFIED, names)]))
    }

    /// Waits until the member serves in the quorum, if the plan leads to one.
    async fn await_member(&self, step: &RunningStep<'_>) -> Result<String> {
        if let Some(restart) = self.as_restart() {
            return restart.confirm(step).await;
        }

        let view = step.view;
        let is_started = |voter: &MemberView| {
            let starts_it = |action: &ChangeAction| action.host_name() == Some(voter.member.name.as_str());
            step.plan().actions().any(starts_it)
        };
        if view.voters().filter(|voter| is_started(voter) || is_running(view, voter)).count() < view.quorum_size() {
            return Ok("too few members are running for a quorum".to_owned());
        }

        let RestartMember { id, name, .. } = &self.edit().restart;
        wait_until_serving(step, &[*id], StartWait::new([name.as_str()], step.copy_timeout())).await?;
        Ok("the member serves".to_owned())
    }

    /// Gives the member its old files back and starts it, if that can help. Returns the error that ends the run.
    async fn roll_back(&self, step: &RunningStep<'_>, failure: Error) -> Error {
        let edit = self.edit();
        let old_files = edit.files.reversed();
        let Ok(gate) = step.open_gate(&edit.restart.name) else { return failure };

        // Nothing was written, or the files have been edited since.
        let has_new_files = matches!(gate.host.is_setting_change_written(step.ctx, &old_files).await, Ok(false));
        if !has_new_files || self.must_keep_files(step, &failure).await {
            return failure;
        }

        let member = edit.restart.name.clone();
        if self.is_untried(step, &gate.host, &failure).await {
            step.ctx.warn(format!("{} has not run with the new settings yet, and keeps them", escape_word(&member)));
            return failure;
        }

        step.ctx.warn(format!("{} has failed with the new settings, and gets its old ones back", escape_word(&member)));
        let restored = match gate.restart_with_settings(&old_files).await {
            Ok(()) => self.await_member(step).await,
            Err(error) => Err(error),
        };
        let second_failure = restored.err().map(|error| error.to_single_line());
        SettingsRolledBack { member, second_failure, source: failure }.into()
    }

    /// Returns true if no process has run with the new settings: the start is still pending, or lacks its supervisor.
    async fn is_untried(&self, step: &RunningStep<'_>, host: &MemberDriver, failure: &Error) -> bool {
        if !matches!(failure.downcast_ref(), Some(HostError::StillPending { .. } | HostError::NoKubelet { .. })) {
            return false;
        }

        // A supervisor's process can end before it is seen. The log of a member that was down has older errors.
        let was_serving = step.view.get(self.edit().restart.id).is_some_and(MemberView::is_serving);
        !(was_serving && host.has_logged_exit(step.ctx).await)
    }

    async fn must_keep_files(&self, step: &RunningStep<'_>, failure: &Error) -> bool {
        // With the old files, the member would leave its cluster.
        if failure.code() == CallInterrupted::CODE || self.edit().unsets_force_new_cluster() {
            return true;
        }

        // A member that was down, and now waits for the others, is no worse than before.
        let is_waiting = self.as_restart().is_none() && failure.code() == codes::WAIT_TIMEOUT;
        let Ok(view) = step.observe_members().await else { return is_waiting };
        if !view.accepts_writes() {
            return is_waiting;
        }

        // Another member may have failed meanwhile.
        let is_needed = !view.predict_without(self.edit().restart.id).accepts_writes();
        is_needed && !step.allows(RefusalCode::QuorumAtRisk)
    }
}

fn is_running(view: &ClusterView, listed: &MemberView) -> bool {
    listed.known_status().is_some() || view.process_state(&listed.member.name) == Some(HostProcessState::Running)
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{member} was restarted, but does not run with the value of {names} that its files have")]
#[info(code = "host_start_configuration", member)]
#[help("look for a start script or another file that overrides the value; `setting list` shows the running one")]
struct ValueNotApplied {
    member: String,
    names: String,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{member} has failed with the new settings, {}", self.describe_return())]
#[info(code = source.code(), member)]
#[help(self.suggest_correction())]
struct SettingsRolledBack {
    member: String,
    /// Why the member does not serve with its old files either.
    second_failure: Option<String>,
    source: Error,
}

impl SettingsRolledBack {
    fn describe_return(&self) -> String {
        match &self.second_failure {
            None => "and runs with its old ones again".to_owned(),
            Some(problem) => format!("and the return to its old ones has failed too ({problem})"),
        }
    }

    fn suggest_correction(&self) -> String {
        let advice = match self.second_failure {
            None => "choose another value, or remove the cause on the host, because a resume tries the same value; "
                .to_owned(),
            Some(_) => self.source.help_before("; "),
        };
        format!("{advice}`member logs {}` shows etcd's messages", quote_argument(&self.member))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for SettingsStep {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            let values =
                vec![ValueChange { name: QUOTA_SETTING.to_owned(), old: None, new: Some("8589934592".to_owned()) }];
            let edit = MemberEdit {
                restart: RestartMember::new(MemberId(1), ""),
                values,
                files: SettingChange::default(),
                peer_urls: None,
            };
            vec![Self::RestartWithSettings(edit.clone()), Self::StartWithSettings(edit)]
        }
    }
}
