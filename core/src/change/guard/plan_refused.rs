//! The error of a refused plan.

use super::{RefusalCode, StepRefusal, refusal, remove_duplicates};
use crate::error::ErrorInfo;
use crate::value::Value;

#[derive(Debug, Clone, thiserror::Error, ErrorInfo)]
#[error("{operation} is refused: {}", self.reasons())]
#[info(
    code = refusals.first().map_or("refused", |refusal| refusal.code.word()),
    report = crate::value::to_value(refusals).ok()
)]
#[help(self.suggest_remedies())]
pub struct PlanRefused {
    /// The operation's name.
    pub operation: &'static str,
    /// The refusals.
    pub refusals: Vec<StepRefusal>,
}

impl PlanRefused {
    /// Refuses a plan that was made for another membership.
    pub(crate) fn stale_plan(operation: &'static str) -> Self {
        let message = "the membership changed since the plan was made";
        let remedy = "run it again to plan for the current members";
        PlanRefused { operation, refusals: vec![refusal(RefusalCode::StalePlan, message, remedy)] }
    }

    /// Returns all messages in one line.
    pub fn reasons(&self) -> String {
        self.refusals.iter().map(|refusal| refusal.message.as_str()).collect::<Vec<_>>().join("; ")
    }

    fn suggest_remedies(&self) -> Option<String> {
        let remedies = remove_duplicates(self.refusals.iter().map(|r| r.remedy.as_str()), |a, b| a == b);
        let codes = remove_duplicates(self.refusals.iter().map(|r| r.code.word()), |a, b| a == b);
        Some(format!("{}. To override, pass `--allow {}`", remedies.join("; "), codes.join(",")))
    }
}
