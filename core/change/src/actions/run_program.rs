//! Runs a program of the user on a member's host. Nothing is known of what it does, so it has no guards and no lock.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use etcdsh_base::error::Result;
use etcdsh_base::masking::mask_words;
use etcdsh_base::units::{ElapsedTime, escape_word};
use etcdsh_base::value::Value;
use etcdsh_host::{CommandOutput, ProgramInput, UserProgram};
use etcdsh_observe::view::ClusterView;
use serde::{Deserialize, Serialize};

use crate::actions::{Action, ActionTraits};
use crate::engine::{RunningStep, StepEffect};
use crate::plan::hosts::require_driver;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunProgram {
    pub name: String,
    /// The run cannot be resumed, so the journal needs none of their secrets.
    #[serde(serialize_with = "serialize_masked")]
    pub words: Vec<String>,
    #[serde(skip)]
    pub input: Option<ProgramInput>,
    pub time_limit: Option<ElapsedTime>,
    /// Receives the output, which may have secrets, and so is in no journal.
    #[serde(skip)]
    pub output: Arc<OnceLock<CommandOutput>>,
}

fn serialize_masked<S: serde::Serializer>(words: &[String], serializer: S) -> Result<S::Ok, S::Error> {
    mask_words(words).serialize(serializer)
}

#[async_trait(?Send)]
impl Action for RunProgram {
    fn traits(&self) -> ActionTraits {
        ActionTraits { needs_lock: false, ..ActionTraits::ON_HOSTS }
    }

    fn target_label(&self, _view: &ClusterView) -> String {
        escape_word(&self.name)
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        let words: Vec<&str> = self.words.iter().map(String::as_str).collect();
        let program = UserProgram {
            words: &words,
            input: self.input.as_ref(),
            time_limit: self.time_limit.map(ElapsedTime::to_duration),
        };
        let output = require_driver(step.ctx, &self.name)?.run_program(step.ctx, program).await?;

        let status = self.output.get_or_init(|| output).code;
        Ok(StepEffect::with_fields(format!("exit code {status}"), [("status", Value::Int(status.into()))]))
    }
}

#[cfg(test)]
impl crate::tests::exhaustive::ActionSamples for RunProgram {
    fn list_samples(_view: &ClusterView) -> Vec<Self> {
        vec![RunProgram { name: "infra1".to_owned(), words: vec!["uptime".to_owned()], ..RunProgram::default() }]
    }
}
