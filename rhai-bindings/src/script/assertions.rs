//! The functions of a test: assertions, and `run_script`.

use std::path::Path;
use std::sync::Arc;

use etcdsh_core::args::BadArgument;
use etcdsh_core::error::{Error, ErrorInfo};
use etcdsh_core::text_file::read_text;
use parking_lot::Mutex;
use rhai::{Array, Dynamic, Engine, EvalAltResult, FnPtr, FuncRegistration, Map, NativeCallContext};

use crate::render::json_value::SerializedValue;
use crate::render::language::CommandLanguage;
use crate::script::capabilities::CheckedScript;
use crate::script::engine::{Interpreter, ScriptFailure};
use crate::script::error::{EngineResult, to_engine_error};
use crate::script::session::{PrintFn, ScriptSession, SessionSetup};
use crate::script::stop_reason::StopReason;
use crate::script::value::from_dynamic;

#[derive(Debug, thiserror::Error, ErrorInfo)]
enum TestError {
    #[error("assertion failed{}", if _0.is_empty() { String::new() } else { format!(": {_0}") })]
    #[info(code = "assertion_failed")]
    #[help("correct the script or the expected value in the test")]
    Assertion(String),
    #[error("run_script can be used only in a test")]
    #[info(code = "no_recording")]
    #[help("call run_script from a test_… function and run the file with etcdsh test; elsewhere, use import")]
    NoTest,
}

/// Registers the functions.
pub fn register_assertions(engine: &mut Engine, session: &Arc<ScriptSession>) {
    register_assert(engine, session);
    register_assert_eq(engine, session);
    register_assert_throws(engine, session);
    register_run_script(engine, session);
}

fn describe(name: &str, params: &[&str], about: &str) -> FuncRegistration {
    FuncRegistration::new(name).with_params_info(params).with_comments([format!("/// {about}")]).with_volatility(true)
}

fn fail_assertion<T>(ctx: &NativeCallContext<'_>, session: &ScriptSession, problem: String) -> EngineResult<T> {
    Err(to_engine_error(TestError::Assertion(problem).into(), session, Some(ctx)))
}

fn register_assert(engine: &mut Engine, session: &Arc<ScriptSession>) {
    let about = "Fails with `assertion_failed` unless the condition is true.";

    let shared = Arc::clone(session);
    describe("assert", &["condition: bool", "()"], about).register_into_engine(
        engine,
        move |ctx: NativeCallContext<'_>, holds: bool| -> EngineResult<()> {
            if holds { Ok(()) } else { fail_assertion(&ctx, &shared, String::new()) }
        },
    );

    let shared = Arc::clone(session);
    describe("assert", &["condition: bool", "message: any", "()"], about).register_into_engine(
        engine,
        move |ctx: NativeCallContext<'_>, holds: bool, message: Dynamic| -> EngineResult<()> {
            if holds { Ok(()) } else { fail_assertion(&ctx, &shared, message.to_string()) }
        },
    );
}

fn register_assert_eq(engine: &mut Engine, session: &Arc<ScriptSession>) {
    let about = "Fails with `assertion_failed`, and shows both values, unless they are equal.";

    let shared = Arc::clone(session);
    describe("assert_eq", &["actual: any", "expected: any", "()"], about).register_into_engine(
        engine,
        move |ctx: NativeCallContext<'_>, actual: Dynamic, expected: Dynamic| -> EngineResult<()> {
            let Some(difference) = find_difference(&ctx, actual, expected)? else { return Ok(()) };
            fail_assertion(&ctx, &shared, difference)
        },
    );

    let shared = Arc::clone(session);
    describe("assert_eq", &["actual: any", "expected: any", "message: any", "()"], about).register_into_engine(
        engine,
        move |ctx: NativeCallContext<'_>, actual: Dynamic, expected: Dynamic, message: Dynamic| -> EngineResult<()> {
            let Some(difference) = find_difference(&ctx, actual, expected)? else { return Ok(()) };
            fail_assertion(&ctx, &shared, format!("{message}: {difference}"))
        },
    );
}

fn register_assert_throws(engine: &mut Engine, session: &Arc<ScriptSession>) {
    let session = Arc::clone(session);
    let about = "Calls a closure, and returns what it throws. Fails unless it throws an error with this code, or a string that contains the code.";
    describe("assert_throws", &["code: string", "body: closure", "any"], about).register_into_engine(
        engine,
        move |ctx: NativeCallContext<'_>, code: &str, body: FnPtr| -> EngineResult<Dynamic> {
            let Err(error) = body.call_within_context::<Dynamic>(&ctx, ()) else {
                return fail_assertion(&ctx, &session, format!("expected {code}, but nothing was thrown"));
            };
            match error.unwrap_inner() {
                EvalAltResult::ErrorRuntime(thrown, _) if has_code(thrown, code) => Ok(thrown.clone()),
                // The unexpected error is the best description of what went wrong.
                _ => Err(error),
            }
        },
    );
}

fn register_run_script(engine: &mut Engine, session: &Arc<ScriptSession>) {
    let about = "In a test, runs a whole script on the test's cluster. The path is relative to the test file. Returns a map with \
                 `exit_code`, `output` (what the script printed) and `error` (the error report, or `()`).";
    let plain_session = Arc::clone(session);
    let args_session = Arc::clone(session);
    describe("run_script", &["path: string", "map"], about)
        .register_into_engine(engine, move |ctx: NativeCallContext<'_>, path: &str| {
            run_script(&ctx, &plain_session, path, &[])
        });
    describe("run_script", &["path: string", "args: array", "map"], about)
        .register_into_engine(engine, move |ctx: NativeCallContext<'_>, path: &str, args: Array| {
            run_script(&ctx, &args_session, path, &args)
        });
}

fn find_difference(ctx: &NativeCallContext<'_>, actual: Dynamic, expected: Dynamic) -> EngineResult<Option<String>> {
    let show = |value: &Dynamic| {
        let json = serde_json::to_string(&SerializedValue(&from_dynamic(value), CommandLanguage::Rhai));
        match json {
            Ok(text) if !value.is_unit() => text,
            _ => "()".to_owned(),
        }
    };

    let difference = format!("expected {}, found {}", show(&expected), show(&actual));
    let is_equal = ctx.call_fn::<bool>("==", (actual, expected))?;
    Ok(if is_equal { None } else { Some(difference) })
}

fn has_code(thrown: &Dynamic, code: &str) -> bool {
    match thrown.read_lock::<Map>() {
        Some(error) => error.get("code").is_some_and(|found| found.to_string() == code),
        None => thrown.to_string().contains(code),
    }
}

/// Returns an output that adds its lines to a text.
pub(crate) fn collect_lines(text: &Arc<Mutex<String>>) -> PrintFn {
    let text = Arc::clone(text);
    Box::new(move |line| {
        text.lock().extend([line, "\n"]);
        Ok(())
    })
}

fn run_script(
    ctx: &NativeCallContext<'_>,
    test: &Arc<ScriptSession>,
    path: &str,
    args: &[Dynamic],
) -> EngineResult<Map> {
    let fail = |error: Error| to_engine_error(error, test, Some(ctx));
    // The script shares the simulation but is not marked as a test, so that it cannot run itself recursively.
    let simulation = match test.simulation() {
        Some(simulation) if test.is_test() => simulation,
        _ => return Err(fail(TestError::NoTest.into())),
    };

    let directory = test.setup.script_path.as_deref().map(Path::new).and_then(Path::parent).unwrap_or(Path::new(""));
    let source = directory.join(path).to_string_lossy().into_owned();
    let text = read_text(&test.setup.dirs.cwd.join(&source)).map_err(|error| {
        let help = "pass the path of a script, relative to the directory of the test file";
        fail(BadArgument::invalid("path", format!("cannot be read as {source}: {error}"), help).into())
    })?;

    let output = Arc::<Mutex<String>>::default();
    let printed = Arc::clone(test);
    let debugged = Arc::clone(test);
    let collect = collect_lines(&output);
    let setup = SessionSetup {
        dirs: test.setup.dirs.clone(),
        env: Box::new(|_| None),
        flags: test.setup.flags.clone(),
        capabilities: test.setup.capabilities.clone(),
        args: args.iter().map(ToString::to_string).collect(),
        opts: Vec::new(),
        script_path: Some(source.clone()),
        memory: None,
        print: Box::new(move |line| collect(line).and((printed.setup.print)(line))),
        debug: Box::new(move |line| (debugged.setup.debug)(line)),
        events: Box::new(|_| {}),
    };

    let session = ScriptSession::new(setup, Arc::clone(&test.interrupt));
    session.begin_simulation(Arc::clone(simulation), false);
    session.script.get_or_init(|| CheckedScript::new(&source, &text));
    let interpreter = Interpreter::new(session);
    let ended = interpreter.run(&source, &text).err();
    // The test continues, and Ctrl-C must still stop it cleanly.
    std::mem::forget(test.interrupt.resume_evaluation());

    let exit_code = match &ended {
        None => 0,
        Some(ScriptFailure::Stopped(StopReason::Exit(code), _)) => i64::from(*code),
        Some(ScriptFailure::Stopped(reason, _)) => return Err(reason.clone().into_error()),
        Some(ScriptFailure::Thrown { .. }) => 1,
        Some(ScriptFailure::Syntax { .. }) => 2,
    };

    let report = ended.and_then(|failure| interpreter.describe_failure(failure));
    let error = report.map(|report| interpreter.format_report(&report, false));
    if let Some(error) = &error {
        test.debug(error);
    }

    let output = output.lock().clone();
    let fields = [
        ("exit_code", exit_code.into()),
        ("output", output.into()),
        ("error", error.map_or(Dynamic::UNIT, Dynamic::from)),
    ];
    Ok(fields.into_iter().map(|(name, value)| (name.into(), value)).collect())
}
