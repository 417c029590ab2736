//! The blocks of `etcd with` and of the locks. A variable leads each command to the block around it, whose dry run
//! and list of changes it shares.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use etcdsh_core::caller_dirs::CallerDirs;
use etcdsh_core::error::{ErrorInfo, Result, SendState};
use etcdsh_core::event::OperationEvent;
use etcdsh_core::file::random_suffix;
use etcdsh_core::frontend::script_changes::{list_left_behind, list_left_members};
use etcdsh_core::frontend::script_dry_run::{DRY_RUN_VARIABLE, PREDICTION_VARIABLE, ScriptDryRun};
use etcdsh_core::observe::call::script::ScriptRuns;
use etcdsh_core::program::VariableMap;
use nu_protocol::Signals;
use parking_lot::Mutex;

use crate::progress_output::ProgressOutput;

/// Names the innermost block.
const BLOCK_VARIABLE: &str = "ETCDSH_BLOCK";

/// What the commands of a block share. An inner block has the dry run and the runs of the outer one.
#[derive(Clone, Default)]
pub(crate) struct BlockState {
    pub(crate) dry_run: Option<Arc<ScriptDryRun>>,
    pub(crate) runs: Arc<ScriptRuns>,
    /// Set once the stream that the block has returned has an error.
    pub(crate) has_stream_failed: Arc<AtomicBool>,
}

/// The blocks that are running, by the value of their variable.
#[derive(Clone, Default)]
pub(crate) struct RunningBlocks(Arc<Mutex<HashMap<String, BlockState>>>);

impl RunningBlocks {
    /// Returns the block around a call. Another Nushell that a block has started has none.
    ///
    /// # Errors
    /// The block has failed, or its dry run is lost.
    pub(crate) fn find_block(&self, dirs: &CallerDirs) -> Result<Option<BlockState>> {
        let read_name = |variable| dirs.variables.read_exactly(variable).filter(|name| name.starts_with(&name_shell()));
        let Some(name) = read_name(BLOCK_VARIABLE) else { return Ok(None) };

        let block = self.0.lock().get(&name).cloned();
        match block {
            Some(block) if block.has_stream_failed.load(Ordering::Relaxed) => Err(BlockEnded::Failed.into()),
            None if read_name(PREDICTION_VARIABLE).is_some() => Err(BlockEnded::PredictionLost.into()),
            block => Ok(block),
        }
    }

    /// Starts a block, inside another one or by itself.
    pub(crate) fn start_block(&self, outer: Option<BlockState>, is_dry_run: bool, signals: &Signals) -> RunningBlock {
        let is_outermost = outer.is_none();
        let mut state = BlockState { has_stream_failed: Arc::default(), ..outer.unwrap_or_default() };
        if is_dry_run {
            state.dry_run.get_or_insert_default();
        }

        let name = name_shell() + &random_suffix();
        self.0.lock().insert(name.clone(), state.clone());
        RunningBlock { blocks: self.clone(), name, state, is_outermost, signals: signals.clone() }
    }
}

fn name_shell() -> String {
    format!("{}-", std::os::unix::process::parent_id())
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(sent = SendState::Never)]
enum BlockEnded {
    #[error("the prediction of the dry run is lost, because its block has ended or the plugin was restarted")]
    #[info(code = "dry_run_ignored")]
    #[help("run the block again; outside of one, first run hide-env {DRY_RUN_VARIABLE} {PREDICTION_VARIABLE}")]
    PredictionLost,
    #[error("this command does not run, because an earlier item of its block has failed")]
    #[info(code = "closure_failed")]
    #[help("to go on after a failed item, put `try` inside the closure of the loop")]
    Failed,
}

/// A block, which ends when this is dropped.
pub(crate) struct RunningBlock {
    blocks: RunningBlocks,
    name: String,
    pub(crate) state: BlockState,
    is_outermost: bool,
    signals: Signals,
}

impl RunningBlock {
    /// Returns the variables that lead the commands of the block to it.
    pub(crate) fn list_variables(&self) -> VariableMap {
        let mut variables = VariableMap::from([(BLOCK_VARIABLE.to_owned(), self.name.clone())]);
        if self.state.dry_run.is_some() {
            variables.insert(DRY_RUN_VARIABLE.to_owned(), "true".to_owned());
            variables.insert(PREDICTION_VARIABLE.to_owned(), self.name.clone());
        }
        variables
    }

    /// Says what the block leaves behind, now that it ends early.
    pub(crate) fn report_failure(&self) {
        show_events(&list_left_behind(&self.state.runs, "block"));
    }
}

fn show_events(events: &[OperationEvent]) {
    let output = ProgressOutput::new();
    for event in events {
        output.show_event(event);
    }
}

impl Drop for RunningBlock {
    fn drop(&mut self) {
        let has_stream_failed = self.state.has_stream_failed.load(Ordering::Relaxed);
        if has_stream_failed || self.signals.interrupted() {
            self.report_failure();
        } else if self.is_outermost {
            show_events(&list_left_members(&self.state.runs));
        }

        // The calls of a later item may still arrive, and must be refused.
        let mut blocks = self.blocks.0.lock();
        blocks.remove(&self.name);
        if has_stream_failed {
            let has_stream_failed = Arc::clone(&self.state.has_stream_failed);
            blocks.insert(self.name.clone(), BlockState { has_stream_failed, ..BlockState::default() });
        }
    }
}
