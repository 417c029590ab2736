//! `etcd with`: a block whose commands share a connection, and a dry run.

use etcdsh_core::args::{Args, DRY_RUN};
use etcdsh_core::catalogue::find_entry;
use etcdsh_core::error::{Error, Result};
use etcdsh_core::frontend::script_dry_run::is_dry_run_forced;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::profile::ConnectionSettings;
use etcdsh_core::program::VariableMap;
use nu_plugin::{DynamicCompletionCall, EngineInterface, EvaluatedCall, PluginCommand};
use nu_protocol::engine::{ArgType, Closure};
use nu_protocol::{
    DynamicSuggestion, Example, LabeledError, ListStream, PipelineData, Signals, Signature, Span, Spanned, SyntaxShape,
    Type, Value as NuValue,
};

use crate::block::RunningBlock;
use crate::call::{ArgumentSpans, parse_call};
use crate::closure::call_with_variables;
use crate::error::to_labeled_error;
use crate::interruption::{ShellInterrupt, forward_bytes, is_exit};
use crate::settings::CallerShell;
use crate::wire::{NushellVersion, flag_next_result};
use crate::{EtcdPlugin, complete, signature, skipped};

const DETAILS: &str = "\
The block gets the input, and its result is returned, as with do. A command that names a cluster itself uses that one. If the \
block fails or is interrupted, its changes are listed, with each member that it has left stopped, removed or a learner. \
Nushell's exit interrupts the script, and its code is lost.

With --dry-run, the etcd commands change nothing. Each sees the predicted result of those before it, and fails if the real run \
would be refused. No option of a command turns that off, and an etcdsh that the block starts makes no change either. A command \
with a plain --dry-run is a preview, which returns its refusals, and which the later commands do not see.

Nushell's other commands and external programs do run in a dry run. To skip them, test $env.ETCDSH_DRY_RUN?, which is set only \
in a dry run.";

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

/// Lets a block last as long as its result. The commands in a stream run only while it is read.
fn keep_block_running(
    result: PipelineData,
    block: RunningBlock,
    engine: &EngineInterface,
    nushell: &NushellVersion,
    head: Span,
) -> PipelineData {
    let is_dry_run = block.state.dry_run.is_some();
    let prepare_examination = || {
        let shell = ShellInterrupt::for_stream(engine, head);
        move |error: LabeledError| {
            if is_exit(&error) {
                block.report_failure();
            }
            shell.pass_on_exit(error, head)
        }
    };

    match result {
        PipelineData::ListStream(rows, metadata) => {
            let span = rows.span();
            let examine = prepare_examination();
            let rows = rows.into_iter().map(move |mut row| {
                if is_dry_run {
                    skipped::remove_fields(&mut row);
                }
                if let NuValue::Error { error, .. } = row { Err(Box::new(examine((*error).into()))) } else { Ok(row) }
            });

            // After Ctrl-C, the source ends once its running change has stopped, which the list of changes waits for.
            let rows = ShellInterrupt::new(engine, nushell, head).end_at_error(rows, span);
            PipelineData::list_stream(ListStream::new(rows, span, Signals::empty()), metadata)
        }
        PipelineData::ByteStream(bytes, metadata) => {
            PipelineData::byte_stream(forward_bytes(bytes, prepare_examination()), metadata)
        }
        PipelineData::Value(mut value, metadata) if is_dry_run => {
            skipped::remove_fields(&mut value);
            PipelineData::value(value, metadata)
        }
        complete => complete,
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
            signature = signature.param(signature::build_flag(param, param.is_omitted_by_null()));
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
        let closure: Spanned<Closure> = call.req(0)?;
        let mut spans = ArgumentSpans::new(call.head);
        let mut prepare = || {
            let shell = CallerShell::new(engine)?;
            let outer = plugin.blocks.find_block(&shell.dirs)?;
            Ok((Self::list_variables(&shell, call, &mut spans)?, is_dry_run_forced(&shell.dirs), outer))
        };
        let (mut variables, is_forced, outer) = prepare().map_err(|error| to_labeled_error(error, &spans))?;

        let block = plugin.blocks.start_block(outer, is_forced || call.has_flag("dry-run")?, engine.signals());
        variables.extend(block.list_variables());
        flag_next_result(&block.state.has_stream_failed);

        match call_with_variables(engine, &closure, variables, None, input) {
            Ok(result) => Ok(keep_block_running(result, block, engine, &plugin.nushell, call.head)),
            Err(error) => {
                block.report_failure();
                Err(ShellInterrupt::new(engine, &plugin.nushell, call.head).pass_on_exit(error.into(), call.head))
            }
        }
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
