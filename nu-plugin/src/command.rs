//! Nushell commands for the operations of the catalogue.

use std::io::{IsTerminal, Write};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Instant;

use etcdsh_core::args::{DRY_RUN, Kind};
use etcdsh_core::caller_dirs::TerminalGroup;
use etcdsh_core::catalogue::COMMAND_PARAM;
use etcdsh_core::codes;
use etcdsh_core::context::{CancelToken, ClosureFn, ClosureStop, StopFn};
use etcdsh_core::data_source::{DataSource, selects_multiple_clusters};
use etcdsh_core::error::{CallInterrupted, Error, Result, SendState};
use etcdsh_core::event::OperationEvent;
use etcdsh_core::frontend::blocking::OperationCall;
use etcdsh_core::frontend::closure_scope::list_closure_variables;
use etcdsh_core::frontend::editor::run_editor;
use etcdsh_core::frontend::fail_on::VerdictDemand;
use etcdsh_core::frontend::piped_input::PipedCall;
use etcdsh_core::frontend::text_commands::TextCommand;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::output::multi_cluster::choose_shape;
use etcdsh_core::process_tree::{ProcessTree, TERMINATION_GRACE};
use etcdsh_core::spec::OperationEffect;
use etcdsh_core::value::{Record, Value};
use nu_plugin::{DynamicCompletionCall, EngineInterface, EvaluatedCall, PluginCommand};
use nu_protocol::engine::{ArgType, Closure};
use nu_protocol::{
    DynamicSuggestion, Example, HandlerGuard, IntoSpanned, LabeledError, PipelineData, ShellError, SignalAction,
    Signature, Spanned, Value as NuValue,
};
use rustix::process::{Signal, getpgid, getppid, kill_process};

use crate::call::{ArgumentSpans, ParsedCall, parse_call};
use crate::display::ResultDisplay;
use crate::error::qualify_code;
use crate::error::{to_labeled_error, to_prompt_error};
use crate::examples::list_pipelines;
use crate::piped_input::{convert_input, drop_loop_item, mark_closure_input};
use crate::progress_output::ProgressOutput;
use crate::prompt::CallPlace;
use crate::secret_input::read_secret;
use crate::settings::{CallerShell, wrap_shell_error};
use crate::terminal::run_on_terminal;
use crate::value::{NuValueReader, to_nu};
use crate::{EtcdPlugin, complete, pipeline, signature, syntax};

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

        let is_multi_cluster = selects_multiple_clusters(&flags);
        let demand = VerdictDemand::take_from(&mut args, self.entry, is_multi_cluster)?;
        let input = drop_loop_item(engine, self.entry, &args, call.head, input);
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
        if is_change && let Some(message) = plugin.take_version_warning() {
            warn(message);
        }

        // An operation such as `lock` runs the user's own work. Either of them ends when the other is stopped.
        let has_command = self.entry.all_params().any(|param| param.name == COMMAND_PARAM);
        let on_signal = has_command.then(|| cancel.clone());
        let closures: Vec<ClosureFn<'_>> =
            closures.iter().map(|closure| closure_callback(engine, closure, &notices, on_signal.as_ref())).collect();

        let display = ResultDisplay::new(engine, self.entry, is_multi_cluster, place);
        let run = |args| {
            run_on_terminal(
                plugin.driver()?,
                engine,
                call.head,
                OperationCall {
                    source: source.clone(),
                    current_profile: &|| shell.resolve_source(piped.settings.clone()).ok()?.profile().cloned(),
                    closures: &closures,
                    stop_closure: if has_command { prepare_stop(cancel.clone()) } else { None },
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
                },
            )
        };

        let answer = piped.run_operation(run, warn);
        notices.clear_line();
        let lacks_cluster = |error: &Error| is_cluster_assumed && error.send_state() == Some(SendState::Never);
        let answer =
            answer.map_err(|error| if lacks_cluster(&error) { shell.with_config_help(error) } else { error })?;

        let screen = display.take_screen(&answer);
        demand.check_output(&answer, screen.as_ref())?;
        let log = display.log_change(&notices, &answer, screen.as_ref());

        let text = display.format_output(&answer, screen.as_ref(), &log, &piped.streams);
        let shape = choose_shape(self.entry, is_multi_cluster);
        let result = pipeline::to_pipeline(answer, shape, engine, &plugin.nushell, spans, (interrupts, piped.streams))?;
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

/// Returns the function that stops a closure. A plugin can do that only as Ctrl-C does, which also ends the pipeline or
/// script.
fn prepare_stop(cancel: CancelToken) -> Option<StopFn> {
    let shell = getppid()?;
    let programs = Arc::new(ProcessTree::watch(shell));
    let tracked = Arc::downgrade(&programs);
    std::thread::spawn(move || track_programs(&tracked, &cancel));

    Some(Arc::new(move |how| {
        if how == ClosureStop::Interrupt {
            // Nushell would show only that it was interrupted.
            let _ = writeln!(std::io::stderr(), "error: the lock is lost, so the closure is interrupted");
            let _ = kill_process(shell, Signal::INT);
        }

        programs.signal_running(Some(if how == ClosureStop::Kill { Signal::KILL } else { Signal::TERM }));
    }))
}

/// Keeps track of a closure's programs until its call ends, and sends them one SIGTERM if they outlast a Ctrl-C.
///
/// Ctrl-C may end a program and not its children, which could not be found afterwards.
fn track_programs(tracked: &Weak<ProcessTree>, cancel: &CancelToken) {
    let mut pending_signal = Some(Signal::TERM);
    let mut interrupted_at: Option<Instant> = None;
    while let Some(programs) = tracked.upgrade() {
        if interrupted_at.is_none() && cancel.is_cancelled() {
            interrupted_at = Some(Instant::now());
        }

        // The programs may have got the Ctrl-C too, and SIGTERM would end their cleanup.
        let is_due = interrupted_at.is_some_and(|time| time.elapsed() > TERMINATION_GRACE);
        programs.signal_running(if is_due { pending_signal.take() } else { None });

        drop(programs);
        std::thread::park_timeout(std::time::Duration::from_millis(200));
    }
}

/// Wraps a closure as a callback for core. The closure gets the record as its parameter and as its input.
fn closure_callback<'a>(
    engine: &'a EngineInterface,
    closure: &'a Spanned<Closure>,
    notices: &'a ProgressOutput,
    on_signal: Option<&'a CancelToken>,
) -> ClosureFn<'a> {
    Box::new(move |value| {
        // The closure may print.
        notices.clear_line();

        let value = to_nu(value, closure.span);
        let answer = call_sharing_lock(engine, closure, value).map_err(|error| {
            // On a terminal, Ctrl-C reaches only the program that the closure runs.
            if let Some(cancel) = on_signal
                && is_ended_by_signal(&error)
            {
                cancel.cancel();
            }

            let error = explain_missing_parameter(error, closure);
            Error::from_closure(error.to_string(), error)
        })?;

        NuValueReader::default().read_result(answer)
    })
}

/// Returns whether a program was ended by a signal, or has reported Ctrl-C with its exit code. A plugin gets that code
/// only as text.
fn is_ended_by_signal(error: &ShellError) -> bool {
    let labeled = LabeledError::from(error.clone());
    match labeled.code.as_deref() {
        Some("nu::shell::non_zero_exit_code") => labeled.labels.iter().any(|label| label.text.ends_with(" 130")),
        code => code == Some("nu::shell::terminated_by_signal"),
    }
}

/// Calls a closure with the variables through which its commands and programs share the lock and the cluster.
#[expect(clippy::result_large_err, reason = "Nushell's engine returns this error type")]
fn call_sharing_lock(
    engine: &EngineInterface,
    closure: &Spanned<Closure>,
    value: NuValue,
) -> Result<NuValue, ShellError> {
    let mut outer = Vec::new();
    for (name, text) in list_closure_variables().unwrap_or_default() {
        // A plugin cannot remove a variable, and null counts as unset.
        outer.push((name.clone(), engine.get_env_var(&name)?.unwrap_or_else(|| NuValue::nothing(closure.span))));
        engine.add_env_var(name, NuValue::string(text, closure.span))?;
    }

    let answer = call_closure(engine, closure, value);
    for (name, value) in outer {
        engine.add_env_var(name, value)?;
    }
    answer
}

/// Calls a closure through Nushell's `do` command. `do` waits for an external program at the end of the closure and
/// fails if the program fails. The plugin API for closures ignores the exit code.
#[expect(clippy::result_large_err, reason = "Nushell's engine returns this error type")]
fn call_closure(engine: &EngineInterface, closure: &Spanned<Closure>, value: NuValue) -> Result<NuValue, ShellError> {
    let span = closure.span;
    let Some(run) = engine.find_decl("do")? else {
        return engine.eval_closure(closure, vec![value.clone()], Some(value));
    };

    let call = EvaluatedCall::new(span)
        .with_positional(NuValue::closure(closure.item.clone(), span))
        .with_positional(value.clone())
        .with_flag("capture-errors".into_spanned(span));

    let answer = engine.call_decl(run, call, PipelineData::value(mark_closure_input(value), None), true, false)?;
    match answer.into_value(span)? {
        NuValue::Error { error, .. } => Err(*error),
        value => Ok(value),
    }
}

/// Adds help to Nushell's error about a closure with too many parameters.
fn explain_missing_parameter(error: ShellError, closure: &Spanned<Closure>) -> ShellError {
    // Errors sent to a plugin keep their code, but not their variant.
    let labeled = LabeledError::from(error.clone());
    if labeled.code.as_deref() != Some("nu::shell::missing_parameter") {
        return error;
    }

    LabeledError::new("the closure has too many parameters")
        .with_code(qualify_code(codes::CLOSURE_FAILED))
        .with_label("this closure", closure.span)
        .with_help(
            "keep only the first parameter; the closure receives one record, both as that parameter and as pipeline input",
        )
        .with_inner(error)
        .into()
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
            if place.is_at_prompt { to_prompt_error(error, &spans) } else { to_labeled_error(error, &spans) }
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
        let param = complete::find_param(self.entry, &argument)?;
        match param.kind {
            // Nushell completes files itself.
            Kind::Path | Kind::SecretFile | Kind::List(Kind::Path) => None,
            // Nushell offers files if the plugin returns `None`, so return an empty list.
            _ => Some(complete::suggest_values(plugin, engine, self.entry, &call, param).unwrap_or_default()),
        }
    }
}
