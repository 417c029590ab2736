//! Registers the operations of the catalogue as methods of the cluster handle. Names, parameters and documentation come
//! from the operation specs.

use std::any::TypeId;
use std::path::Path;
use std::sync::atomic::Ordering;

use etcdsh_core::Result;
use etcdsh_core::args::CLOSURE_RESULT;
use etcdsh_core::args::{Args, BadArgument, DRY_RUN, Kind, ParamList};
use etcdsh_core::catalogue::COMMAND_PARAM;
use etcdsh_core::confirmation::YES;
use etcdsh_core::context::ClosureFn;
use etcdsh_core::data_source::SelectionArgs;
use etcdsh_core::error::{CallInterrupted, Error, ErrorInfo};
use etcdsh_core::event::OperationEvent;
use etcdsh_core::frontend::blocking::OperationCall;
use etcdsh_core::frontend::fail_on::VerdictDemand;
use etcdsh_core::frontend::named_programs::names_etcd_binary;
use etcdsh_core::frontend::predicted_files::redirect_paths;
use etcdsh_core::frontend::script_dry_run::is_dry_run_forced;
use etcdsh_core::member::MemberRef;
use etcdsh_core::observe::call::script::SimulatedPrograms;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::output::display::{ScreenEvents, ScreenStyle, TextLayout};
use etcdsh_core::output::log_lines::list_log_lines;
use etcdsh_core::report::OperationOutput;
use etcdsh_core::spec::{Capability, OperationEffect};
use etcdsh_core::value::{Record, Value};
use rhai::{Dynamic, Engine, EvalAltResult, FnPtr, FuncRegistration, Map, Module, NativeCallContext};

use crate::render::rhai_syntax::translate_text;
use crate::script::capabilities::NeededAccess;
use crate::script::cluster::Cluster;
use crate::script::docs;
use crate::script::error::{EngineResult, to_engine_error};
use crate::script::options::{DRY_RUN_TAG, is_unset_option, suggest_optional};
use crate::script::raw_function::build_raw_function;
use crate::script::screens::lend_terminal;
use crate::script::session::ScriptSession;
use crate::script::skipped::SkippedResult;
use crate::script::stop_reason::StopReason;
use crate::script::stream::Rows;
use crate::script::tables::read_cell;
use crate::script::unset::check_no_mark;
use crate::script::value::{ArgumentClosures, to_dynamic};
use crate::terminal::secret_input::read_secret;
use crate::terminal::typeahead::open_editor;

/// Registers operations, once for each number of arguments, because Rhai selects functions by that number. Building
/// their documentation takes longer than many scripts run, so it is optional.
pub fn register_operations(engine: &mut Engine, entries: &'static [CatalogueEntry], documented: bool) {
    let mut module = Module::new();
    for entry in entries {
        // All positional arguments, and the map of named arguments.
        for arguments in 0..=entry.positional_params().count() + 1 {
            register_operation(&mut module, entry, arguments, documented);
        }
    }

    engine.register_global_module(module.into());
}

fn register_operation(module: &mut Module, entry: &'static CatalogueEntry, arguments: usize, documented: bool) {
    let mut types = vec![TypeId::of::<Dynamic>(); arguments + 1];
    if let Some(receiver) = types.first_mut() {
        *receiver = TypeId::of::<Cluster>();
    }

    let call = move |ctx: Option<NativeCallContext<'_>>, args: &mut [&mut Dynamic]| -> EngineResult<Dynamic> {
        let (Some(ctx), Some((receiver, rest))) = (ctx, args.split_first_mut()) else { return Ok(Dynamic::UNIT) };
        let Some(cluster) = receiver.read_lock::<Cluster>().map(|handle| handle.clone()) else {
            return Ok(Dynamic::UNIT);
        };

        let values = rest.iter_mut().map(|argument| std::mem::take(*argument)).collect();
        run_operation(&ctx, &cluster, entry, values)
            .map_err(|error| to_engine_error(error, cluster.session(), Some(&ctx)))
    };

    let mut function = FuncRegistration::new(entry.spec.to_identifier()).in_global_namespace();
    if documented {
        function = function
            .with_params_info(docs::function_signature(entry, arguments))
            .with_comments([docs::operation_comment(entry)]);
    }

    function.set_into_module_raw(module, types, build_raw_function(call));
}

/// Runs an operation for a script.
fn run_operation(
    ctx: &NativeCallContext<'_>,
    cluster: &Cluster,
    entry: &'static CatalogueEntry,
    values: Vec<Dynamic>,
) -> Result<Dynamic> {
    let session = cluster.session();
    session.flush_log();

    let mut closures = ArgumentClosures::default();
    let passes_own_dry_run = values.iter().any(|options| read_cell(options, DRY_RUN).tag() == DRY_RUN_TAG);
    let mut args = read_arguments(entry.spec.name, entry.param_list, values, &mut closures)?;
    let is_preview = entry.is_switched_on(&args, DRY_RUN) && !passes_own_dry_run;
    let demand = VerdictDemand::take_from(&mut args, entry, cluster.is_multi_cluster(&Record::new()), is_preview)?;
    if SelectionArgs::PARAMS.iter().any(|param| is_foreign_argument(entry, &args, param.name)) {
        return Err(refuse_selection(entry).into());
    }

    // In a dry run of the script, each change is a dry run, unless its call says otherwise.
    let function = entry.spec.to_identifier();
    let is_dry_run = session.is_dry_run();
    let says_otherwise = match args.get(DRY_RUN) {
        None => false,
        Some(Value::Bool(false)) => !is_dry_run_forced(&session.setup.dirs),
        Some(_) => true,
    };
    let is_held_back = is_dry_run && entry.is_held_back(&args) && !says_otherwise;
    if is_held_back || (is_dry_run && passes_own_dry_run) {
        let mut real = args.clone();
        real.remove(DRY_RUN);
        session.note_skipped(entry.required_capability(&session.setup.dirs, &real));
    }
    if is_held_back {
        args.insert(DRY_RUN, true);
    }

    let capability = entry.required_capability(&session.setup.dirs, &args);
    for needed in [capability].into_iter().chain(entry.extra_capability(&session.setup.dirs, &args)) {
        session.check_allowed(NeededAccess::Capability(needed), &function)?;
    }
    if names_etcd_binary(entry, &args) && !session.setup.capabilities.contains(entry.spec.capability) {
        session.check_allowed(NeededAccess::Capability(Capability::Exec), "an etcd binary of its choice")?;
    }
    if is_dry_run && capability != Capability::Read && !entry.has_dry_run() {
        session.debug(&format!("dry run: {function} runs anyway, because it changes only local files or sandboxes"));
    }
    redirect_paths(&session.view_files(), entry, &mut args)?;

    let closures = closures.into_inner();
    // Without a closure there is nothing to stop.
    let (_scope, stop_closure) = (!closures.is_empty()).then(|| session.interrupt.begin_scope()).unzip();
    let closures: Vec<ClosureFn<'_>> =
        closures.iter().map(|callback| closure_callback(ctx, session, entry, callback)).collect();

    let needs_source = entry.spec.needs_source(&args, cluster.is_multi_cluster(&Record::new()));
    let source = if needs_source { Some(cluster.resolve_source()?) } else { None };
    let simulation = session.simulation();
    if let Some(simulation) = simulation
        && capability != Capability::Sandbox
    {
        simulation.start_added(session)?;
    }

    let editor = |path: &Path| -> Result<()> {
        session.check_allowed(NeededAccess::Capability(Capability::Exec), "an editor")?;
        open_editor(&session.setup.dirs, path)
    };

    session.has_effect.fetch_or(capability != Capability::Read, Ordering::Relaxed);
    let call = OperationCall {
        source: source.clone(),
        script_runs: session.script.get().map(|_| &session.runs),
        current_profile: &|| session.find_current_profile(&cluster.resolve_source().ok()?),
        simulated_runs: simulation.map(|simulation| &**simulation as &dyn SimulatedPrograms),
        stop_closure,
        closures: &closures,
        secrets: &|what| read_secret(&session.interrupt, what),
        editor: simulation.is_none().then_some(&editor),
        cancel: session.interrupt.stop_token(),
        ..OperationCall::new(entry, args, &session.setup.dirs)
    };
    let run = |call: OperationCall<'_>| run_with_screen(session, &demand, is_held_back, call);
    let answer =
        if is_dry_run { session.dry_run.run_call(call, is_held_back || passes_own_dry_run, run)? } else { run(call)? };

    Ok(match answer {
        OperationOutput::Value(report) if let unknown @ [_, ..] = entry.list_unknown_columns(&report) => {
            Dynamic::from(SkippedResult { report, unknown })
        }
        OperationOutput::Value(value) => {
            if let Some(simulation) = simulation
                && let Some(source) = source
            {
                simulation.note_result(source, &value);
            }
            to_dynamic(value)
        }
        OperationOutput::Stream(stream) => Dynamic::from(Rows::new(session, entry.spec.name, stream)),
    })
}

/// Runs a call on the user's terminal, keeps its screen, and logs a change.
fn run_with_screen(
    session: &ScriptSession,
    demand: &VerdictDemand,
    is_held_back: bool,
    mut call: OperationCall<'_>,
) -> Result<OperationOutput> {
    let entry = call.entry;
    if entry.has_param(YES) && session.audience().has_confirmed {
        call.args.insert(YES, true);
    }

    let is_change = entry.spec.effect != OperationEffect::Reads;
    let kept = ScreenEvents::default();
    let events = |event: &OperationEvent| {
        let is_shown_later = kept.keep(event) && (is_change || session.audience().sees_results);
        if !is_shown_later {
            (session.setup.events)(event);
        }
    };
    let style = ScreenStyle { layout: TextLayout::PLAIN, translate: &translate_text };

    let has_closures = !call.closures.is_empty();
    if has_closures {
        session.failed_run.clear();
    }
    let output = lend_terminal(session, style, |terminal| {
        session.driver()?.run_call(OperationCall { terminal, events: &events, ..call })
    });
    let output = output.map_err(|error| if has_closures { session.failed_run.add_to(error) } else { error })?;

    let screen = kept.take_screen();
    demand.check_output(&output, screen.as_ref())?;

    let OperationOutput::Value(value) = &output else { return Ok(output) };
    let lines = list_log_lines(&entry.spec, value, screen.as_ref());
    if is_held_back {
        // These lines are what the dry run of a script is for, so `--quiet` does not hide them.
        for line in lines {
            session.debug(&translate_text(&line));
        }
    } else if is_change {
        session.log_change(lines, value);
    }

    if let Some(screen) = screen {
        session.last_screen.keep(screen, value.clone(), entry.shape.columns());
    }
    Ok(output)
}

/// Returns whether a call has an argument that is not one of its operation.
fn is_foreign_argument(entry: &CatalogueEntry, args: &Record, name: &str) -> bool {
    !entry.has_param(name) && args.get(name).is_some()
}

/// Returns the error for a call that has `profiles` or `label` among its arguments.
fn refuse_selection(entry: &CatalogueEntry) -> BadArgument {
    let help =
        format!("select the clusters first: connect(#{{ profiles: \"prod-*\" }}).{}()", entry.spec.to_identifier());
    BadArgument::invalid("profiles", "can be passed only to connect(); the same applies to label", help)
}

/// Reads the arguments of a call: positional arguments, and one map of named arguments. The map may come before or
/// after a closure.
pub(crate) fn read_arguments(
    function: &'static str,
    params: ParamList,
    mut values: Vec<Dynamic>,
    closures: &mut ArgumentClosures,
) -> Result<Record> {
    let declared: Vec<_> = params.positional_params().collect();
    let takes_map = |at: usize| declared.get(at).is_some_and(|param| matches!(param.kind, Kind::Map | Kind::Record(_)));
    let is_member_row = |at: usize, value: &Dynamic| {
        declared.get(at).is_some_and(|param| param.kind == Kind::Member)
            && value.read_lock::<Map>().is_some_and(|row| row.contains_key(MemberRef::ID_COLUMN))
    };

    let map_at = values
        .iter()
        .enumerate()
        .rposition(|(at, value)| value.is_map() && !takes_map(at) && !is_member_row(at, value));
    let map = match map_at {
        Some(at) => values.remove(at).try_cast::<Map>().unwrap_or_default(),
        None => Map::new(),
    };
    let named = closures.read_options(map)?;

    // A value that `options` has left unset gives a parameter no value, wherever it stands.
    let unset = declared.iter().zip(&values).filter(|(_, value)| is_unset_option(value));
    let unset: Vec<_> = unset.map(|(param, _)| param.name).collect();

    let positional = values.into_iter().enumerate().map(|(at, value)| {
        closures.read_argument(declared.get(at).map_or("after the last parameter", |param| param.name), value)
    });
    let positional = positional.collect::<Result<Vec<Value>>>()?;
    let mut args = params.merge_args(function, positional, named)?;
    for name in unset {
        args.remove(name);
    }
    params.remove_nulls(&mut args, suggest_optional)?;
    check_no_mark(&args)?;

    // A parameter that is not a duration gets a duration as the integer that the script sees.
    for param in params.all_params().filter(|param| !matches!(param.kind, Kind::Elapsed | Kind::Time)) {
        if let Some(&Value::Elapsed(number)) = args.get(param.name) {
            args.insert(param.name, Value::Int(number));
        }
    }
    Ok(args)
}

fn closure_callback<'a>(
    ctx: &'a NativeCallContext<'_>,
    session: &'a ScriptSession,
    entry: &'static CatalogueEntry,
    callback: &'a FnPtr,
) -> ClosureFn<'a> {
    Box::new(move |record| {
        session.failed_run.clear();

        let has_other_arity = |thrown: &EvalAltResult| match thrown.unwrap_inner() {
            EvalAltResult::ErrorFunctionNotFound(name, _) => name.starts_with(callback.fn_name()),
            _ => false,
        };
        let result = match callback.call_within_context::<Dynamic>(ctx, (to_dynamic(record),)) {
            Err(thrown) if has_other_arity(&thrown) && entry.all_params().any(|param| param.name == COMMAND_PARAM) => {
                callback.call_within_context(ctx, ())
            }
            result => result,
        };
        session.flush_log();

        let value = match result {
            Ok(value) => value,
            Err(thrown) if has_other_arity(&thrown) => return Err(ClosureArityError(entry.spec.to_identifier()).into()),
            // Report the state of the change, as for any other interruption.
            Err(thrown) if matches!(StopReason::find_in_error(&thrown), Some(StopReason::Interrupted(_))) => {
                return Err(CallInterrupted.into());
            }
            Err(thrown) => return Err(Error::from_closure(thrown.to_string(), thrown)),
        };

        // A returned closure would outlive this call, so only data is accepted.
        ArgumentClosures::default().read_argument(CLOSURE_RESULT, value)
    })
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the closure for {0} should take one parameter")]
#[info(code = "invalid_argument")]
#[help("write the closure as |it| …")]
struct ClosureArityError(String);
