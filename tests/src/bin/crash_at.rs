//! Runs one operation in its own process, and aborts at a given event, like a machine that loses power. If it does not
//! abort, it prints the result as JSON.
//!
//! `crash_at [--kinds step,intent,acted,outcome --at N] [--then wait] [--SETTING VALUE …] OPERATION [ARGUMENTS]`
//!
//! SETTING is a connection setting, such as `--profile sandbox`. ARGUMENTS is a JSON object. Directories come from the
//! environment. `--kinds` takes the names of events in JSON, each alone or with a step: `outcome` or
//! `outcome remove_member`. With `--then wait` it prints the counted events, and waits at that one: a line on standard
//! input continues, and its end is `kill -9`.
#![expect(clippy::disallowed_methods, reason = "it is a front end: it reads the environment and hands it to core")]

use std::cell::RefCell;
use std::process::ExitCode;

use etcdsh_core::caller_dirs::CallerDirs;
use etcdsh_core::data_source::DataSource;
use etcdsh_core::error::Result;
use etcdsh_core::event::OperationEvent;
use etcdsh_core::frontend::blocking::{OperationCall, OperationRunner};
use etcdsh_core::profile::SettingLayers;
use etcdsh_core::report::OperationOutput;
use etcdsh_core::value::{Record, Value};
use etcdsh_tests::json_to_record;
use serde_json::json;

/// The parsed command line.
struct CrashCommand {
    kinds: Vec<String>,
    /// The number of the event to abort at, counted among `kinds`; none to run to the end.
    at: Option<usize>,
    waits: bool,
    settings: Record,
    operation: String,
    args: serde_json::Value,
}

fn main() -> ExitCode {
    let command = match parse_command_line(std::env::args().skip(1)) {
        Ok(command) => command,
        Err(problem) => {
            eprintln!("crash_at: {problem}");
            return ExitCode::from(2);
        }
    };
    disable_core_dumps();
    let counted = RefCell::new(Vec::new());
    let events = |event: &OperationEvent| {
        let (kind, step) = describe_event(event);
        if command.kinds.iter().any(|wanted| *wanted == kind || *wanted == format!("{kind} {step}")) {
            counted.borrow_mut().push(kind);
            let is_chosen = command.at == Some(counted.borrow().len());
            if command.waits {
                println!("{}", serde_json::to_string(event).unwrap_or_default());
                if is_chosen && std::io::stdin().lines().next().is_none() {
                    let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
                }
            } else if is_chosen {
                // Aborts without dropping or flushing anything.
                std::process::abort();
            }
        }
    };
    let (code, mut output) = match run_operation(&command, &events) {
        Ok(report) => (ExitCode::SUCCESS, json!({ "report": report })),
        Err(error) => {
            let report = error.partial_report().map(|report| etcdsh_tests::value_to_json(&report));
            let error = json!({
                "code": error.code(),
                "message": error.to_string(),
                "causes": error.cause_messages(),
                "help": error.help(),
                "sent": error.send_state().map(|sent| sent.as_str()),
                "report": report,
            });
            (ExitCode::FAILURE, json!({ "error": error }))
        }
    };
    if let Some(output) = output.as_object_mut() {
        output.insert("events".to_owned(), json!(counted.into_inner()));
    }
    println!("{output}");
    code
}

/// Returns the name of an event in JSON, and the action of its step.
fn describe_event(event: &OperationEvent) -> (String, String) {
    let json = serde_json::to_value(event).unwrap_or_default();
    // The target of the step may follow its action.
    let first_word = |name: &str| {
        let text = json.get(name).and_then(|field| field.as_str()).unwrap_or_default();
        text.split(' ').next().unwrap_or_default().to_owned()
    };
    (first_word("event"), first_word("step"))
}

fn run_operation(command: &CrashCommand, events: &dyn Fn(&OperationEvent)) -> Result<serde_json::Value> {
    let variable = |name: &str| std::env::var(name).ok();
    let directory = std::env::current_dir().map_err(etcdsh_core::Error::internal)?;
    let dirs = CallerDirs::from_env(directory, variable);
    let entry = etcdsh_core::catalogue::find_entry(&command.operation)
        .ok_or_else(|| etcdsh_core::Error::internal(format!("there is no operation {:?}", command.operation)))?;
    let settings = SettingLayers { flags: command.settings.clone(), env: &|_| None, shell: None };
    let args = json_to_record(command.args.clone());
    let source = entry.spec.target.needs_source(&args).then(|| DataSource::from_layers(settings, &dirs)).transpose()?;
    let call = OperationCall { source, events, ..OperationCall::new(entry, args, &dirs) };
    let value = match OperationRunner::new()?.run_call(call)? {
        OperationOutput::Value(value) => value,
        OperationOutput::Stream(stream) => Value::List(stream.collect::<Result<Vec<_>>>()?),
    };
    Ok(etcdsh_tests::value_to_json(&value))
}

fn parse_command_line(mut words: impl Iterator<Item = String>) -> std::result::Result<CrashCommand, String> {
    let mut command = CrashCommand {
        kinds: ["step", "intent", "acted", "outcome"].map(str::to_owned).to_vec(),
        at: None,
        waits: false,
        settings: Record::new(),
        operation: String::new(),
        args: json!({}),
    };
    while let Some(word) = words.next() {
        let Some(flag) = word.strip_prefix("--") else {
            command.operation = word;
            break;
        };
        let value = words.next().ok_or_else(|| format!("--{flag} needs a value"))?;
        match flag {
            "kinds" => command.kinds = value.split(',').map(str::to_owned).collect(),
            "at" => command.at = Some(value.parse().map_err(|_| format!("--at must be a number, not {value}"))?),
            "then" => command.waits = value == "wait",
            setting => command.settings.insert(setting.replace('-', "_"), Value::Text(value)),
        }
    }
    if command.operation.is_empty() {
        return Err("no operation given".to_owned());
    }
    if let Some(args) = words.next() {
        command.args = serde_json::from_str(&args).map_err(|error| format!("ARGUMENTS must be JSON: {error}"))?;
    }
    match words.next() {
        Some(more) => Err(format!("unexpected argument {more:?}")),
        None => Ok(command),
    }
}

/// Disables core dumps, because these crashes are intended.
fn disable_core_dumps() {
    use rustix::process::{Resource, Rlimit, setrlimit};
    // If this fails, the system only writes a core dump.
    let _ = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) });
}
