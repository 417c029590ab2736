//! Nushell commands for the operations of the catalogue.

use std::io::IsTerminal;
use std::path::Path;

use etcdsh_core::args::DRY_RUN;
use etcdsh_core::caller_dirs::TerminalGroup;
use etcdsh_core::catalogue::{COMMAND_PARAM, COMMAND_RESULT};
use etcdsh_core::context::{CancelToken, ClosureFn};
use etcdsh_core::data_source::{DataSource, selects_multiple_clusters};
use etcdsh_core::error::{CallInterrupted, Error, Result, SendState};
use etcdsh_core::event::OperationEvent;
use etcdsh_core::frontend::blocking::OperationCall;
use etcdsh_core::frontend::editor::run_editor;
use etcdsh_core::frontend::fail_on::VerdictDemand;
use etcdsh_core::frontend::piped_input::PipedCall;
use etcdsh_core::frontend::predicted_files::redirect_paths;
use etcdsh_core::frontend::text_commands::TextCommand;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::output::multi_cluster::choose_shape;
use etcdsh_core::spec::OperationEffect;
use etcdsh_core::value::{Record, Value};
use nu_plugin::{DynamicCompletionCall, EngineInterface, EvaluatedCall, PluginCommand};
use nu_protocol::engine::ArgType;
use nu_protocol::{DynamicSuggestion, Example, HandlerGuard, LabeledError, PipelineData, SignalAction, Signature};
use rustix::process::{getpgid, getppid};

use crate::call::{ArgumentSpans, ParsedCall, parse_call};
use crate::closure::{CommandBlock, closure_callback};
use crate::display::ResultDisplay;
use crate::error::{to_labeled_error, to_prompt_error};
use crate::examples::list_pipelines;
use crate::interruption::ShellInterrupt;
use crate::piped_input::{convert_input, drop_loop_item};
use crate::progress_output::ProgressOutput;
use crate::prompt::CallPlace;
use crate::secret_input::read_secret;
use crate::settings::{CallerShell, wrap_shell_error};
use crate::terminal::run_on_terminal;
use crate::{EtcdPlugin, complete, pipeline, signature, skipped, syntax};

/// The Nushell command of one operation.
pub struct OperationCommand {
    entry: &'static CatalogueEntry,
    name: String,
    summary: String,
    extra: String,
    examples: Vec<(String, &'static str)>,
}

impl OperationCommand {
    pub fn new(entry: &'static CatalogueEntry) -> Self {
        let format_example = |example| syntax::format_command(&TextCommand::from_example(entry, example));
        let examples = entry.spec.examples.iter().map(|example| (format_example(example), example.about));

        OperationCommand {
            entry,
            name: format!("etcd {}", entry.spec.name),
            summary: syntax::translate_text(entry.spec.summary),
            extra: signature::extra_description(entry),
            examples: examples.collect(),
        }
    }

    fn open_source(&self, plugin: &EtcdPlugin, shell: &CallerShell<'_>, settings: Record) -> Result<DataSource> {
        let source = shell.resolve_source(settings)?;

        // kubectl may have to log in, which only the call itself lets it do.
        if let DataSource::Cluster(profile) = &source
            && profile.statefulset().is_none()
            && self.entry.spec.target.connects()
        {
            plugin.driver()?.get_or_connect(profile.clone())?;
        }
        Ok(source)
    }

    fn run_operation(
        &self,
        plugin: &EtcdPlugin,
        engine: &EngineInterface,
        call: &EvaluatedCall,
        input: PipelineData,
        spans: &mut ArgumentSpans,
        place: CallPlace,
    ) -> Result<PipelineData> {
        let cancel = plugin.orphaned.child_token();
        let interrupts = cancel_on_interrupt(engine, &cancel)?;

        let ParsedCall { mut args, flags, closures } = parse_call(self.entry, call, spans)?;

        let mut shell = CallerShell::new(engine)?;
        if std::io::stderr().is_terminal() {
            shell.dirs.terminal_group = getpgid(getppid()).ok().map(TerminalGroup);
        }

        let outer = plugin.blocks.find_block(&shell.dirs)?;
        let dry_run = outer.as_ref().and_then(|block| block.dry_run.as_deref());
        // With a value, as in `--dry-run=$dry_run`, the real run of a block would make the change.
        let is_literal = call.named.iter().any(|(flag, value)| flag.item == "dry-run" && value.is_none());
        let is_preview = self.entry.is_switched_on(&args, DRY_RUN) && (is_literal || dry_run.is_none());
        let is_multi_cluster = selects_multiple_clusters(&flags);
        let demand = VerdictDemand::take_from(&mut args, self.entry, is_multi_cluster, is_preview)?;

        let (command, input) = if self.entry.has_param(COMMAND_PARAM) {
            let block = plugin.blocks.start_block(outer.clone(), false, engine.signals());
            (Some(CommandBlock::new(block, input, &cancel)?), PipelineData::Empty)
        } else {
            (None, drop_loop_item(engine, self.entry, &args, call.head, input))
        };
        let mut piped = PipedCall::new(self.entry, (args, flags), convert_input(engine, input)?, &shell.dirs)?;
        // Ctrl-C ends a stream as if it were complete.
        if cancel.is_cancelled() {
            return Err(CallInterrupted.into());
        }

        let source = if self.entry.spec.needs_source(&piped.args, is_multi_cluster) {
            let settings = std::mem::take(&mut piped.settings);
            Some(self.open_source(plugin, &shell, settings).inspect_err(|_| spans.remove_positional())?)
        } else {
            None
        };
        let is_cluster_assumed = matches!(&source, Some(DataSource::Cluster(profile)) if profile.assumed);
        piped.select_member(plugin.driver()?, source.as_ref(), &shell.dirs, &cancel)?;

        let notices = ProgressOutput::new();
        let warn = |message| notices.show_event(&OperationEvent::Warning { message });
        let is_change =
            self.entry.spec.effect != OperationEffect::Reads && piped.args.get(DRY_RUN) != Some(&Value::Bool(true));
        if is_change
            && dry_run.is_none()
            && let Some(message) = plugin.take_version_warning()
        {
            warn(message);
        }

        let closures: Vec<ClosureFn<'_>> =
            closures.iter().map(|closure| closure_callback(engine, closure, &notices, command.as_ref())).collect();

        let display = ResultDisplay::new(engine, self.entry, is_multi_cluster, place);
        let run = |mut args| {
            if let Some(dry_run) = &dry_run {
                let log = |line: &str| notices.log_event(&OperationEvent::Summary { message: line.to_owned() });
                redirect_paths(&dry_run.view_files(&shell.dirs, log), self.entry, &mut args)?;
            }

            let operation = OperationCall {
                source: source.clone(),
                current_profile: &|| shell.resolve_source(piped.settings.clone()).ok()?.profile().cloned(),
                closures: &closures,
                stop_closure: command.as_ref().map(CommandBlock::prepare_stop),
                script_runs: outer.as_ref().map(|block| &*block.runs),
                events: &|event| {
                    let event = event.map_messages(|text| piped.streams.hide_copy(text));
                    display.show_event(&notices, &event);
                },
                input: Some(&piped),
                secrets: &|what| {
                    notices.clear_line();
                    read_secret(engine, &piped, what, call.head)
                },
                editor: Some(&|path| open_editor(&shell, path)),
                cancel: cancel.clone(),
                ..OperationCall::new(self.entry, args, &shell.dirs)
            };
            let run = |operation: OperationCall<'_>| run_on_terminal(plugin.driver()?, engine, call.head, operation);
            match &dry_run {
                Some(dry_run) => dry_run.run_call(operation, !is_preview, run),
                None => run(operation),
            }
        };

        let answer = piped.run_operation(run, warn);
        notices.clear_line();
        if let Some(command) = command.as_ref().filter(|_| answer.is_err()) {
            command.block.report_failure();
        }
        let lacks_cluster = |error: &Error| is_cluster_assumed && error.send_state() == Some(SendState::Never);
        let answer =
            answer.map_err(|error| if lacks_cluster(&error) { shell.with_config_help(error) } else { error })?;

        let screen = display.take_screen(&answer);
        demand.check_output(&answer, screen.as_ref())?;
        let log = display.log_change(&notices, &answer, screen.as_ref());

        let text = display.format_output(&answer, screen.as_ref(), &log, &piped.streams);
        let mut fields = skipped::list_fields(self.entry, &answer, spans);
        let has_skipped = !fields.is_empty();
        fields.extend(command.as_ref().and_then(|command| Some((COMMAND_RESULT, command.result.take()?))));

        let shape = choose_shape(self.entry, is_multi_cluster);
        let held = (interrupts, piped.streams);
        let mut result = pipeline::to_pipeline(answer, shape, engine, &plugin.nushell, spans, held)?;
        pipeline::replace_fields(&mut result, fields);
        if let (true, PipelineData::Value(value, _)) = (has_skipped && is_preview, &mut result) {
            skipped::remove_fields(value);
        }
        Ok(plugin.recent_results.present(result, shape, text))
    }
}

/// Runs the editor in Nushell's process group, because that of a plugin may not read from the terminal. Asking for the
/// foreground would suspend a Nushell that runs a script.
fn open_editor(shell: &CallerShell<'_>, path: &Path) -> Result<()> {
    run_editor(&shell.dirs, path, getpgid(getppid()).ok())
}

/// Cancels a token on Ctrl-C until the returned guard is dropped.
fn cancel_on_interrupt(engine: &EngineInterface, cancel: &CancelToken) -> Result<HandlerGuard> {
    let token = cancel.clone();
    // The handler runs on the thread that reads from the engine and holds a lock. It must not call the engine or block.
    let handler = move |action| {
        if matches!(action, SignalAction::Interrupt) {
            token.cancel();
        }
    };
    let guard = engine.register_signal_handler(Box::new(handler)).map_err(wrap_shell_error)?;

    // Checked after registration, so that no Ctrl-C is lost in between.
    if engine.signals().interrupted() {
        cancel.cancel();
    }
    Ok(guard)
}

impl PluginCommand for OperationCommand {
    type Plugin = EtcdPlugin;

    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> Signature {
        signature::build_signature(self.entry, &self.name)
    }

    fn description(&self) -> &str {
        &self.summary
    }

    fn extra_description(&self) -> &str {
        &self.extra
    }

    fn search_terms(&self) -> Vec<&str> {
        self.entry.spec.search.to_vec()
    }

    fn examples(&self) -> Vec<Example<'_>> {
        let calls =
            self.examples.iter().map(|(line, about)| Example { example: line, description: about, result: None });
        calls.chain(list_pipelines(self.entry.spec.name)).collect()
    }

    fn run(
        &self,
        plugin: &EtcdPlugin,
        engine: &EngineInterface,
        call: &EvaluatedCall,
        input: PipelineData,
    ) -> Result<PipelineData, LabeledError> {
        let mut spans = ArgumentSpans::new(call.head);
        // After Ctrl-C, Nushell could no longer be asked. For a plain read, the place makes no difference.
        let is_plain_read = self.entry.spec.effect == OperationEffect::Reads && !self.entry.has_verdict();
        let place = if is_plain_read { CallPlace::default() } else { CallPlace::find(engine, call.head) };

        self.run_operation(plugin, engine, call, input, &mut spans, place).map_err(|error| {
            let error =
                if place.is_at_prompt { to_prompt_error(error, &spans) } else { to_labeled_error(error, &spans) };
            ShellInterrupt::new(engine, &plugin.nushell, call.head).pass_on_exit(error, call.head)
        })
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
        complete::complete_argument(plugin, engine, self.entry, &call, &argument)
    }
}
