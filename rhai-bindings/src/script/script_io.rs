//! I/O functions of scripts: the clock, files, programs, webhooks and prompts. Each is declared once, for the engine,
//! the reference, completion and `check`. All go through [`ScriptIo`].

mod files;

use std::any::TypeId;
use std::sync::Arc;
use std::time::Duration;

use etcdsh_core::args;
use etcdsh_core::args::{Args, BadArgument, DRY_RUN, Kind, ParamList, Typed, complete_args};
use etcdsh_core::error::{CallInterrupted, Error, ErrorInfo, Result};
use etcdsh_core::masking::mask_command;
use etcdsh_core::spec::Capability;
use etcdsh_core::units::{ClosureId, ElapsedTime, UtcTimestamp};
use etcdsh_core::value::{Record, Value, to_value};
use rhai::{
    Array, Dynamic, Engine, EvalAltResult, FnPtr, FuncRegistration, ImmutableString, Map, Module, NativeCallContext,
};

use crate::script::capabilities::NeededAccess;
use crate::script::docs;
use crate::script::error::{EngineResult, to_engine_error};
use crate::script::operations::read_arguments;
use crate::script::program::{ProgramArgs, ProgramResult, check_success, list_variables, run_program};
use crate::script::raw_function::build_raw_function;
use crate::script::session::ScriptSession;
use crate::script::skipped::SkippedResult;
use crate::script::unset::{build_unset_variable, register_unset_texts};
use crate::script::value::{ArgumentClosures, to_dynamic};
use crate::script::webhook::{WebhookArgs, WebhookResult, WebhookUrl, build_request, send_webhook};
use crate::terminal::secret_input::ask_line;

/// Replaces the real clock, files, programs, network and user input, as in a replay.
pub trait ScriptIo: Send + Sync {
    /// Returns the current time.
    fn now(&self) -> UtcTimestamp;

    /// Moves the clock without waiting. Returns false if the time has to pass for real.
    fn skip_time(&self, span: Duration) -> bool;

    /// Returns the result for a validated and allowed call of an I/O function. With `None`, the real call is made.
    fn intercept_call(&self, function: &'static str, args: &Record) -> Option<Result<Value>>;
}

/// An I/O function of scripts.
pub struct IoFunction {
    /// Name in scripts.
    pub name: &'static str,
    /// Help text.
    pub about: &'static str,
    /// An example call.
    pub example: &'static str,
    /// Parameters.
    pub params: ParamList,
    /// Kind of the result, if there is one.
    pub result: Option<Kind>,
    /// Capability that it needs. `webhook` needs an allowed URL instead.
    pub capability: Capability,
    body: fn(&IoCall<'_>, Record) -> Result<Value>,
}

/// Name of the function that runs a program.
pub(super) const RUN: &str = "run";

/// Name of the function that is allowed per URL.
pub const WEBHOOK: &str = "webhook";

/// All such functions.
pub const IO_FUNCTIONS: &[IoFunction] = &[
    IoFunction {
        name: RUN,
        about: "Runs a program, and throws if it fails. Pass the program and its arguments as an array; no shell is involved. A \
                dry run of the script skips the program, and reading its result is then an error; pass `dry_run: false` if the \
                program only reads.",
        example: "let version = run([\"etcd\", \"--version\"], #{ dry_run: false }).stdout;",
        params: ParamList::for_args::<ProgramArgs>().with_omitted_by_null(&["stdin", "env"]),
        result: Some(ProgramResult::KIND),
        capability: Capability::Exec,
        body: run,
    },
    IoFunction {
        name: "env",
        about: "Returns an environment variable, or `()` if it is not set. No call accepts a string into which the script has put \
                that `()`.",
        example: "let region = env(\"AWS_REGION\") ?? \"us-east-1\";",
        params: ParamList::for_args::<VariableArgs>(),
        result: Some(Kind::Text),
        capability: Capability::Env,
        body: read_variable,
    },
    IoFunction {
        name: "read_file",
        about: "Reads a text file of up to 64 MiB, in UTF-8 or UTF-16. All line endings become `\\n`.",
        example: "let settings = parse_json(read_file(\"settings.json\"));",
        params: ParamList::for_args::<files::FilePathArgs>(),
        result: Some(Kind::Text),
        capability: Capability::Read,
        body: files::read_file,
    },
    IoFunction {
        name: "file_exists",
        about: "Returns whether a file or directory exists.",
        example: "if file_exists(\"/etc/maintenance\") { exit(0); }",
        params: ParamList::for_args::<files::FilePathArgs>(),
        result: Some(Kind::Bool),
        capability: Capability::Read,
        body: files::file_exists,
    },
    IoFunction {
        name: "write_file",
        about: "Writes a file. Readers see either the old or the new content, never a partial file. A dry run of the script writes nothing.",
        example: "write_file(\"report.txt\", `${now()} all is well` + \"\\n\", #{ append: true });",
        params: ParamList::for_args::<files::WriteFileArgs>(),
        result: None,
        capability: Capability::Files,
        body: files::write_file,
    },
    IoFunction {
        name: "delete_file",
        about: "Deletes a file or a symbolic link, but no directory. A dry run of the script only prints the path.",
        example: "delete_file(\"old.db\", #{ if_exists: true });",
        params: ParamList::for_args::<files::DeleteFileArgs>(),
        result: None,
        capability: Capability::Files,
        body: files::delete_file,
    },
    IoFunction {
        name: "list_dir",
        about: "Lists the entries of a directory, including hidden ones, sorted by name. Symbolic links among them are not followed.",
        example: "let old = list_dir(\"/backup\").filter(|file| now() - file.modified > \"7d\");",
        params: ParamList::for_args::<files::ListDirArgs>(),
        result: Some(<Vec<files::ListedFile>>::KIND),
        capability: Capability::Read,
        body: files::list_dir,
    },
    IoFunction {
        name: "create_dir",
        about: "Creates a directory and its missing parents. An existing directory stays as it is. A dry run of the script only \
                prints the path.",
        example: "create_dir(\"/backup/daily\");",
        params: ParamList::for_args::<files::CreateDirArgs>(),
        result: None,
        capability: Capability::Files,
        body: files::create_dir,
    },
    IoFunction {
        name: WEBHOOK,
        about: "Sends a POST request, and fails unless the response has a status from 200 to 299. Redirects are not followed. \
                Messages show the host of the URL, but not its path, which is often a secret. A dry run of the script sends \
                nothing, and reading the response is then an error.\n\nA script needs `--allow webhook=HOST`, or `--allow webhook=URL` for all URLs with that path prefix.",
        example: "webhook(\"https://hooks.example.com/etcd\", #{ text: \"the backup is old\" });",
        params: ParamList::for_args::<WebhookArgs>().with_omitted_by_null(&["headers"]),
        result: Some(WebhookResult::KIND),
        capability: Capability::Read,
        body: webhook,
    },
    IoFunction {
        name: "wait_until",
        about: "Calls a closure until it returns true, and fails with `wait_timeout` when the timeout expires. A `retryable` \
                error in the closure counts as false. A dry run of the script calls the closure once, and returns its result.",
        example: "wait_until(|| etcd.quorum().verdict == \"healthy\", \"2min\");",
        params: ParamList::for_args::<WaitUntilArgs>().with_omitted_by_null(&["timeout"]),
        result: Some(Kind::Bool),
        capability: Capability::Read,
        body: wait_until,
    },
    IoFunction {
        name: "ask",
        about: "Prompts the user for a line of text. Without a terminal, it fails with `no_terminal`.",
        example: "let member = ask(\"Which member?\");",
        params: ParamList::for_args::<QuestionArgs>(),
        result: Some(Kind::Text),
        capability: Capability::Read,
        body: ask,
    },
    IoFunction {
        name: "confirm",
        about: "Prompts the user for confirmation, and returns true for `y` or `yes`. Without a terminal, it fails with `no_terminal`.",
        example: "if !confirm(\"Replace infra2?\") { exit(1); }",
        params: ParamList::for_args::<QuestionArgs>(),
        result: Some(Kind::Bool),
        capability: Capability::Read,
        body: confirm,
    },
];

args! {
    /// Arguments of `env`.
    pub struct VariableArgs(
        /// Name of the variable.
        name: String,
    ) {}
}

args! {
    /// Arguments of `wait_until`.
    pub struct WaitUntilArgs(
        /// Closure without parameters that returns true or false.
        condition: ClosureId,
        /// Time limit.
        timeout: ElapsedTime = "5min",
    ) {
        /// Time between two calls.
        interval: ElapsedTime = "1s",
    }
}

args! {
    /// Arguments of `ask` and `confirm`.
    pub struct QuestionArgs(
        /// The question.
        question: String,
    ) {}
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
enum IoCallError {
    #[error("the condition is still false after {}", limit.to_words())]
    #[info(code = "wait_timeout")]
    #[help(if let Some(error) = last_error, "the last attempt failed: {error}")]
    #[help("pass a longer timeout: wait_until(|| …, \"15min\")")]
    WaitTimeout { limit: ElapsedTime, last_error: Option<String> },
}

/// Finds a function by its name.
pub fn find_io_function(name: &str) -> Option<&'static IoFunction> {
    IO_FUNCTIONS.iter().find(|function| function.name == name)
}

/// Registers the functions, once for each number of arguments.
pub fn register_io_functions(engine: &mut Engine, session: &Arc<ScriptSession>) {
    SkippedResult::register(engine, session);
    register_unset_texts(engine);

    let mut module = Module::new();
    for function in IO_FUNCTIONS {
        let params = function.params;
        let least = params.positional_params().filter(|param| param.required).count().max(1);
        let most = params.positional_params().count() + usize::from(params.all_params().any(|param| !param.positional));

        for count in least..=most {
            let mut types: Vec<_> =
                params.positional_params().take(count).map(|param| find_rhai_type(param.kind)).collect();
            types.resize(count, TypeId::of::<Map>());

            let session = Arc::clone(session);
            let call = move |ctx: Option<NativeCallContext<'_>>, args: &mut [&mut Dynamic]| -> EngineResult<Dynamic> {
                let Some(ctx) = ctx else { return Ok(Dynamic::UNIT) };
                let values = args.iter().map(|argument| argument.flatten_clone()).collect();
                match call_function(function, &session, &ctx, values) {
                    Ok(report @ Value::Null) if [RUN, WEBHOOK].contains(&function.name) => {
                        Ok(Dynamic::from(SkippedResult { report, unknown: &[] }))
                    }
                    Ok(Value::Null) if function.capability == Capability::Env => Ok(build_unset_variable()),
                    Ok(result) => Ok(to_dynamic(result)),
                    Err(error) => Err(to_engine_error(error, &session, Some(&ctx))),
                }
            };
            let call = build_raw_function(call);

            FuncRegistration::new(function.name)
                .in_global_namespace()
                .with_params_info(docs::io_signature(function, count))
                .with_comments([docs::io_comment(function)])
                .set_into_module_raw(&mut module, types, call);
        }
    }

    engine.register_global_module(module.into());
}

/// Returns the type that Rhai demands of an argument. Core checks the others.
fn find_rhai_type(kind: Kind) -> TypeId {
    match kind {
        Kind::List(_) => TypeId::of::<Array>(),
        Kind::Closure => TypeId::of::<FnPtr>(),
        Kind::Text | Kind::Path => TypeId::of::<ImmutableString>(),
        _ => TypeId::of::<Dynamic>(),
    }
}

/// One call of a function.
struct IoCall<'a> {
    function: &'static IoFunction,
    session: &'a Arc<ScriptSession>,
    ctx: &'a NativeCallContext<'a>,
    closures: Vec<FnPtr>,
    /// The argument `dry_run`, if it is given.
    dry_run: Option<bool>,
}

fn call_function(
    function: &'static IoFunction,
    session: &Arc<ScriptSession>,
    ctx: &NativeCallContext<'_>,
    values: Vec<Dynamic>,
) -> Result<Value> {
    session.flush_log();

    let mut closures = ArgumentClosures::default();
    let args = read_arguments(function.name, function.params, values, &mut closures)?;
    let dry_run = args.get(DRY_RUN).map(|given| *given == Value::Bool(true));

    let args = complete_args(&function.params.params, args, &|path| session.setup.dirs.absolute_path(path))?;
    (function.body)(&IoCall { function, session, ctx, closures: closures.into_inner(), dry_run }, args)
}

impl IoCall<'_> {
    /// Checks the capability. Then [`ScriptIo`] supplies the result, or the real call is made.
    fn execute(&self, args: &Record, work: impl FnOnce() -> Result<Value>) -> Result<Value> {
        self.session.check_allowed(NeededAccess::Capability(self.function.capability), self.function.name)?;

        if let Some(script_io) = self.session.script_io()
            && let Some(answer) = script_io.intercept_call(self.function.name, args)
        {
            return answer;
        }
        work()
    }

    /// Reports whether an effect is skipped, and logs it. The argument `dry_run` has priority over that of the script.
    fn skip_effect(&self, effect: &str) -> bool {
        let is_dry = self.dry_run.unwrap_or_else(|| self.session.is_dry_run());
        if is_dry {
            self.session.debug(&format!("dry run: would {effect}"));
            self.session.note_skipped(self.function.capability);
        }
        is_dry
    }
}

/// Returns null if the program is skipped.
fn run(call: &IoCall<'_>, args: Record) -> Result<Value> {
    let program = ProgramArgs::read(args.clone())?;
    let env = list_variables(args.get("env"))?;
    if call.skip_effect(&format!("run {}", mask_command(&program.words))) {
        return Ok(Value::Null);
    }

    let result = call.execute(&args, || {
        let result = call.session.driver()?.block_on(run_program(call.session, program.clone(), env, program.live))?;
        to_value(&result).map_err(Error::internal)
    })?;

    if program.check {
        check_success(&program.words, &result)?;
    }
    Ok(result)
}

/// Returns null if the webhook is skipped.
fn webhook(call: &IoCall<'_>, args: Record) -> Result<Value> {
    let WebhookArgs { url, timeout, .. } = WebhookArgs::read(args.clone())?;
    let url = WebhookUrl::parse(&url)?;
    let request = build_request(&url, &args)?;

    if call.skip_effect(&format!("send a webhook to {url}")) {
        return Ok(Value::Null);
    }

    call.session.check_allowed(NeededAccess::Webhook(Some(&url)), WEBHOOK)?;
    call.execute(&args, || {
        let result = call.session.driver()?.block_on(send_webhook(call.session, &url, request, timeout))?;
        to_value(&result).map_err(Error::internal)
    })
}

fn read_variable(call: &IoCall<'_>, args: Record) -> Result<Value> {
    let VariableArgs { name } = VariableArgs::read(args.clone())?;
    call.execute(&args, || Ok((call.session.setup.env)(&name).map_or(Value::Null, Value::Text)))
}

fn wait_until(call: &IoCall<'_>, args: Record) -> Result<Value> {
    let WaitUntilArgs { timeout, interval, .. } = WaitUntilArgs::read(args)?;
    let condition = call.closures.first().ok_or_else(|| Error::internal("the call has no closure"))?;
    let session = call.session;
    let start = call.session.read_stopwatch();

    loop {
        let last_error = match condition.call_within_context::<Dynamic>(call.ctx, ()) {
            Ok(answer) => match answer.as_bool() {
                Ok(true) => return Ok(Value::Bool(true)),
                Ok(false) => None,
                Err(found) => {
                    let problem = format!("returns {found}");
                    let help = "return true or false, as a comparison does";
                    return Err(BadArgument::invalid("condition", problem, help).into());
                }
            },
            Err(thrown) => {
                Some(find_retryable_message(&thrown).ok_or_else(|| Error::from_closure(thrown.to_string(), thrown))?)
            }
        };

        // The change that the script waits for was not made.
        if call.skip_effect(&format!("wait up to {} for a condition", timeout.to_words())) {
            return Ok(Value::Bool(false));
        }

        let left = timeout.to_duration().saturating_sub(session.read_stopwatch().saturating_sub(start));
        if left.is_zero() {
            return Err(IoCallError::WaitTimeout { limit: timeout, last_error }.into());
        }
        let pause = interval.to_duration().max(Duration::from_millis(1)).min(left);
        session.sleep_interruptibly(pause).map_err(|_| CallInterrupted)?;
    }
}

/// Returns the message of a thrown error if a retry may help.
fn find_retryable_message(thrown: &EvalAltResult) -> Option<String> {
    let EvalAltResult::ErrorRuntime(error, _) = thrown.unwrap_inner() else { return None };
    let error = error.read_lock::<Map>()?;
    if error.get("retryable")?.as_bool() != Ok(true) {
        return None;
    }

    Some(error.get("message").map(ToString::to_string).unwrap_or_default())
}

fn ask(call: &IoCall<'_>, args: Record) -> Result<Value> {
    let QuestionArgs { question } = QuestionArgs::read(args.clone())?;
    call.execute(&args, || ask_line(&call.session.interrupt, &question, "").map(Value::Text))
}

fn confirm(call: &IoCall<'_>, args: Record) -> Result<Value> {
    let QuestionArgs { question } = QuestionArgs::read(args.clone())?;
    call.execute(&args, || {
        let answer = ask_line(&call.session.interrupt, &question, "[y/N] ")?;
        Ok(Value::Bool(matches!(answer.to_lowercase().as_str(), "y" | "yes")))
    })
}
