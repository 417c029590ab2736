//! `etcd with`: a block whose commands share a connection, and a dry run.

use std::collections::HashMap;
use std::sync::Arc;

use etcdsh_core::args::{Args, DRY_RUN};
use etcdsh_core::caller_dirs::CallerDirs;
use etcdsh_core::catalogue::find_entry;
use etcdsh_core::codes;
use etcdsh_core::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_core::file::random_suffix;
use etcdsh_core::frontend::script_dry_run::{DRY_RUN_VARIABLE, PREDICTION_VARIABLE, ScriptDryRun, is_dry_run_forced};
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::profile::ConnectionSettings;
use etcdsh_core::program::VariableMap;
use nu_plugin::{DynamicCompletionCall, EngineInterface, EvaluatedCall, PluginCommand};
use nu_protocol::engine::{ArgType, Closure};
use nu_protocol::{
    DynamicSuggestion, Example, LabeledError, PipelineData, ShellError, Signature, Spanned, SyntaxShape, Type,
};
use parking_lot::Mutex;

use crate::call::{ArgumentSpans, parse_call};
use crate::closure::call_with_variables;
use crate::error::{qualify_code, to_labeled_error};
use crate::settings::CallerShell;
use crate::{EtcdPlugin, complete, signature};

const DETAILS: &str = "\
With --dry-run, Nushell's other commands and external programs do run. To skip them, test $env.ETCDSH_DRY_RUN?, which is set \
only in a dry run.

The etcd commands then change nothing, and each sees the predicted result of those before it. No option of a command turns \
that off, and an etcdsh that the block starts makes no change either. A command with a plain --dry-run is a preview, which the \
later ones do not see.

A command that names a cluster itself uses that one. The block's result is collected before it is returned. \
Nushell's exit does not work inside the block, so return a value and exit after it.";

/// The dry runs of the blocks that are running, by the value of their variable.
#[derive(Default)]
pub(crate) struct RunningBlocks(Mutex<HashMap<String, Arc<ScriptDryRun>>>);

impl RunningBlocks {
    /// Returns the dry run of the block around a call. Another Nushell that a block has started has none.
    ///
    /// # Errors
    /// The block has ended, or the plugin was restarted.
    pub(crate) fn find_dry_run(&self, dirs: &CallerDirs) -> Result<Option<Arc<ScriptDryRun>>> {
        match dirs.variables.read_exactly(PREDICTION_VARIABLE) {
            Some(name) if name.starts_with(&name_shell()) => {
                Ok(Some(self.0.lock().get(&name).cloned().ok_or(PredictionLost)?))
            }
            _ => Ok(None),
        }
    }
}

fn name_shell() -> String {
    format!("{}-", std::os::unix::process::parent_id())
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the prediction of the dry run is lost, because its block has ended or the plugin was restarted")]
#[info(code = "dry_run_ignored", sent = SendState::Never)]
#[help("run the block again; outside of one, first run hide-env {DRY_RUN_VARIABLE} {PREDICTION_VARIABLE}")]
struct PredictionLost;

/// Nushell passes `exit` to a plugin as an internal error, without its exit code.
fn explain_exit(error: ShellError, block: &Spanned<Closure>) -> LabeledError {
    let error = LabeledError::from(error);
    if error.code.as_deref() != Some("nu::shell::exit") {
        return error;
    }

    LabeledError::new("exit cannot end Nushell from inside a block")
        .with_code(qualify_code(codes::CLOSURE_FAILED))
        .with_label("this block has called exit", block.span)
        .with_help("leave the block with return and a value, and call exit after it")
}

pub(crate) struct WithCommand;

/// Returns an operation that has no parameters but those of a connection.
fn find_connection_entry() -> Result<&'static CatalogueEntry> {
    find_entry("alarm list").ok_or_else(|| Error::internal("the catalogue lacks an operation"))
}

impl WithCommand {
    /// Returns the variables that lead the block's commands to the cluster of the call.
    fn list_variables(shell: &CallerShell<'_>, call: &EvaluatedCall, spans: &mut ArgumentSpans) -> Result<VariableMap> {
        let named = call.named.iter().filter(|(flag, _)| flag.item.replace('-', "_") != DRY_RUN).cloned().collect();
        let options = EvaluatedCall { head: call.head, positional: Vec::new(), named };
        let flags = parse_call(find_connection_entry()?, &options, spans)?.flags;

        let source = shell.resolve_source(flags)?;
        Ok(source.profile().map(|profile| profile.pass_on(&shell.dirs).0).unwrap_or_default())
    }
}

impl PluginCommand for WithCommand {
    type Plugin = EtcdPlugin;

    fn name(&self) -> &str {
        "etcd with"
    }

    fn signature(&self) -> Signature {
        let mut signature = Signature::build(self.name())
            .category(signature::command_category())
            .input_output_type(Type::Any, Type::Any)
            .required("block", SyntaxShape::Closure(Some(Vec::new())), "The commands to run.")
            .switch("dry-run", "Let no etcd command of the block change anything.", Some('n'));
        for param in ConnectionSettings::PARAMS {
            signature = signature.param(signature::build_flag(param, false));
        }
        signature
    }

    fn description(&self) -> &str {
        "Run a block with one connection and login, or as a dry run."
    }

    fn extra_description(&self) -> &str {
        DETAILS
    }

    fn search_terms(&self) -> Vec<&str> {
        vec!["dry-run", "block", "script", "scope", "session", "preview"]
    }

    fn examples(&self) -> Vec<Example<'_>> {
        let examples = [
            ("Log in once", "etcd with --user root --password-file root.pw { etcd role add app; etcd user list }"),
            (
                "Check two steps, of which the second needs the first",
                "etcd with --dry-run { etcd role add app; etcd role grant app --access read --prefix /app/ }",
            ),
        ];
        examples.map(|(description, example)| Example { example, description, result: None }).into()
    }

    fn run(
        &self,
        plugin: &EtcdPlugin,
        engine: &EngineInterface,
        call: &EvaluatedCall,
        input: PipelineData,
    ) -> Result<PipelineData, LabeledError> {
        let block: Spanned<Closure> = call.req(0)?;
        let mut spans = ArgumentSpans::new(call.head);
        let mut prepare = || {
            let shell = CallerShell::new(engine)?;
            let outer = plugin.blocks.find_dry_run(&shell.dirs)?;
            Ok((Self::list_variables(&shell, call, &mut spans)?, is_dry_run_forced(&shell.dirs), outer))
        };
        let (mut variables, is_forced, outer) = prepare().map_err(|error| to_labeled_error(error, &spans))?;

        let name = name_shell() + &random_suffix();
        if is_forced || call.has_flag("dry-run")? {
            plugin.blocks.0.lock().insert(name.clone(), outer.unwrap_or_default());
            variables.insert(DRY_RUN_VARIABLE.to_owned(), "true".to_owned());
            variables.insert(PREDICTION_VARIABLE.to_owned(), name.clone());
        }

        let result = call_with_variables(engine, &block, variables, None, input);
        plugin.blocks.0.lock().remove(&name);
        let (value, metadata) = result.map_err(|error| explain_exit(error, &block))?;
        Ok(PipelineData::value(value, metadata))
    }

    #[expect(deprecated, reason = "Nushell marks its completion hook as experimental in this way")]
    fn get_dynamic_completion(
        &self,
        plugin: &EtcdPlugin,
        engine: &EngineInterface,
        call: DynamicCompletionCall,
        argument: ArgType<'_>,
        _experimental: nu_protocol::engine::ExperimentalMarker,
    ) -> Option<Vec<DynamicSuggestion>> {
        complete::complete_argument(plugin, engine, find_connection_entry().ok()?, &call, &argument)
    }
}
