//! The caller's hooks before and after the restart of a member.

use async_trait::async_trait;
use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_base::id::MemberId;
use etcdsh_base::program::quote_output_end;
use etcdsh_base::units::ClosureId;
use etcdsh_base::value::Value;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::refusal::StepRefusal;
use etcdsh_observe::view::{ClusterView, MemberView};
use serde::{Deserialize, Serialize};

use crate::actions::{Action, ActionTraits, ChangeAction, RestartMember};
use crate::engine::{RunningStep, StepEffect, assess_serving};
use crate::plan::guard::check_action;
use crate::plan::hosts::NoHostDriver;

/// The parameters that take a hook. A journal stores them as true.
pub const HOOK_PARAMS: [&str; 3] = ["before", "while_stopped", "after"];
/// The field of a step's result that says that the hook has skipped its member.
pub(crate) const SKIPS_MEMBER: &str = "skips_member";
pub(crate) const SKIP_REASON: &str = "`--before` has skipped the member";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HookClosures {
    pub before: Option<ClosureId>,
    pub while_stopped: Option<ClosureId>,
    pub after: Option<ClosureId>,
}

impl HookClosures {
    pub fn is_empty(self) -> bool {
        self == Self::default()
    }

    /// Returns each parameter with its closure.
    pub fn by_param(self) -> impl Iterator<Item = (&'static str, Option<ClosureId>)> {
        HOOK_PARAMS.into_iter().zip([self.before, self.while_stopped, self.after])
    }

    /// Calls the hook of an action, if it has one. Returns whether the hook skips the member.
    pub(crate) fn call(self, ctx: &CallContext<'_>, action: &ChangeAction, view: &ClusterView) -> Result<bool> {
        let (closure, restart) = match action {
            ChangeAction::Hook(RestartHook::RunBefore(restart)) => (self.before, restart),
            ChangeAction::Hook(RestartHook::RunAfter(restart)) => (self.after, restart),
            ChangeAction::Maintenance(maintenance) => (self.while_stopped, maintenance.restart()),
            _ => return Ok(false),
        };
        let Some(closure) = closure else { return Ok(false) };

        let task = restart.build_task(view).ok_or_else(|| NoHostDriver { member: restart.name.clone() })?;
        let answer = ctx.call_closure(closure, &task)?;
        check_program_result(&task.name, &answer)?;
        Ok(matches!(action, ChangeAction::Hook(RestartHook::RunBefore(_))) && is_skip(&answer))
    }
}

/// A command cannot return false, and every exit code but 0 is a failure. So it prints a word.
fn is_skip(answer: &Value) -> bool {
    match answer.as_text() {
        Some(output) => output.trim_end().lines().next_back() == Some("skip"),
        None => *answer == Value::Bool(false),
    }
}

/// Fails if a hook has returned the result of a program that has failed.
fn check_program_result(member: &str, answer: &Value) -> Result<(), HookProgramFailed> {
    let Some(result) = answer.as_record() else { return Ok(()) };
    let Some(stderr) = result.get("stderr").and_then(Value::as_text) else { return Ok(()) };

    // Nushell's `complete` has only the exit code.
    let has_failed = result.get("success") == Some(&Value::Bool(false))
        || result.get("exit_code").is_some_and(|code| *code != Value::Int(0));
    if !has_failed {
        return Ok(());
    }

    let output = if stderr.trim().is_empty() { "no error output" } else { quote_output_end(stderr) };
    Err(HookProgramFailed { member: member.to_owned(), output: output.to_owned() })
}

/// A hook, with the restart that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum RestartHook {
    RunBefore(RestartMember),
    RunAfter(RestartMember),
}

impl RestartHook {
    pub(super) fn word(&self) -> &'static str {
        match self {
            Self::RunBefore(_) => "run_before",
            Self::RunAfter(_) => "run_after",
        }
    }

    pub(crate) fn restart(&self) -> &RestartMember {
        let (Self::RunBefore(restart) | Self::RunAfter(restart)) = self;
        restart
    }
}

#[async_trait(?Send)]
impl Action for RestartHook {
    /// What the hook changes is the caller's own work, and has its own report.
    fn traits(&self) -> ActionTraits {
        ActionTraits { needs_lock: true, leaves_no_trace: true, ..ActionTraits::READ }
    }

    fn target_member(&self) -> Option<MemberId> {
        self.restart().target_member()
    }

    fn host_name(&self) -> Option<&str> {
        self.restart().host_name()
    }

    /// The guards of the restart decide whether a quorum is needed.
    fn only_starts(&self, _view: &ClusterView) -> bool {
        true
    }

    /// The upgrade of a package may restart etcd.
    fn refuse(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        if let Self::RunBefore(restart) = self {
            refusals.extend(check_action(&restart.clone().into(), view));
        }
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let id = self.restart().id;
        let skips_member = step.call_hook()?;
        if matches!(self, Self::RunBefore(_)) && !skips_member {
            return Ok(StepEffect::default());
        }

        // This was the member's last step, so no other one would notice that the hook has taken it down.
        if step.view.get(id).is_some_and(MemberView::is_serving) {
            step.await_shutdowns().await?;
            step.wait_until_confirmed(step.timeout, &[], |view| Ok(assess_serving(view, view.get(id), |_| true)))
                .await?;
        }
        if !skips_member {
            return Ok(StepEffect::default());
        }

        // The step does not count as done, so that a resumed run asks the hook again.
        step.skipped.borrow_mut().insert(id);
        let effect = StepEffect::with_fields(SKIP_REASON.to_owned(), [(SKIPS_MEMBER, Value::Bool(true))]);
        Ok(StepEffect { already: true, ..effect })
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the program of the hook has failed for {member}: {output}")]
#[info(code = "command_failed", member)]
struct HookProgramFailed {
    member: String,
    output: String,
}

#[cfg(test)]
mod tests {
    use etcdsh_observe::fixtures::{build_view, build_voters};

    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for RestartHook {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            let restart = RestartMember::new(MemberId(1), "");
            vec![Self::RunBefore(restart.clone()), Self::RunAfter(restart)]
        }
    }

    #[test]
    fn hook_before_a_restart_has_its_guards() {
        let view = build_view(build_voters(3)).predict_without(MemberId(3));
        let restart = RestartMember::new(MemberId(2), "infra2");
        let refusals = check_action(&RestartHook::RunBefore(restart.clone()).into(), &view);

        assert!(!refusals.is_empty());
        assert_eq!(refusals, check_action(&restart.into(), &view));
    }

    #[test]
    fn only_false_and_a_last_line_skip_the_member() {
        assert!([Value::Bool(false), Value::from("0 upgraded\nskip\n")].iter().all(is_skip));
        assert!(![Value::Null, Value::Bool(true), Value::from(""), Value::from("skip\ndone")].iter().any(is_skip));
    }
}
