//! A session without side effects, for `--replay` and for tests. It can reach only its recordings or its sandboxes, and
//! no other cluster. Programs, webhooks and file writes are recorded instead of executed.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use etcdsh_core::Replay;
use etcdsh_core::args::{Args, BadArgument};
use etcdsh_core::backup::recorded::set_backup_age;
use etcdsh_core::catalogue::{CATALOGUE, find_entry};
use etcdsh_core::change::simulate::replay_faults;
use etcdsh_core::codes;
use etcdsh_core::context::CancelToken;
use etcdsh_core::data_source::DataSource;
use etcdsh_core::error::{Error, ErrorInfo, Result};
use etcdsh_core::frontend::blocking::OperationCall;
use etcdsh_core::observe::call::script::{AssumedOutput, SimulatedPrograms};
use etcdsh_core::rpc::AlarmKind;
use etcdsh_core::sandbox::{Sandbox, SandboxOptions};
use etcdsh_core::spec::{Capability, OperationSpec};
use etcdsh_core::units::{ElapsedTime, UtcTimestamp, escape_text};
use etcdsh_core::value::{Record, Value};
use parking_lot::Mutex;
use rhai::{Array, Dynamic, Engine, FuncRegistration, NativeCallContext};

use crate::script::error::{EngineResult, to_engine_error};
use crate::script::script_io::ScriptIo;
use crate::script::session::{PrintFn, ScriptSession};
use crate::script::value::{from_dynamic, to_dynamic};
use crate::script::webhook::WebhookUrl;
use etcdsh_core::frontend::predicted_files::PredictedFiles;

/// The cluster of a simulation.
#[derive(Clone)]
pub enum SimulatedCluster {
    /// A recording, and its path as the user gave it.
    Recording(Replay, Value),
    /// The sandbox with the default name, in the session's own state directory, and the arguments that it was started
    /// with.
    Sandbox(Record),
    /// Tests of functions that need no cluster.
    None,
}

/// The state of a simulation. A test shares it with the scripts that it runs.
pub struct Simulation {
    cluster: SimulatedCluster,
    /// A test cannot prompt the user.
    is_test: bool,
    /// Tells the user about each simulated effect.
    notify: PrintFn,
    effects: Mutex<Vec<Record>>,
    pub(super) files: PredictedFiles,
    /// The results for the next calls of these functions.
    answers: Mutex<Vec<(String, Value)>>,
    /// The number of simulated programs that have succeeded.
    runs: AtomicUsize,
    /// The profile names of further clusters.
    others: Mutex<Vec<String>>,
    added: Mutex<Vec<AddedMember>>,
}

/// A member that was added. It starts once the script has run a program, which stands for the command that starts etcd.
struct AddedMember {
    cluster: DataSource,
    name: String,
    initial_cluster: String,
    earlier_runs: usize,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
enum SimulationError {
    #[error("a replay or a test cannot connect to another cluster")]
    #[info(code = "not_recorded")]
    #[help(
        "use the predefined variable `etcd` or the profile of the recording, or add a cluster with assume_cluster(NAME)"
    )]
    OtherCluster,
    #[error("{0} requires a recording")]
    #[info(code = "no_recording")]
    #[help("create a recording with etcdsh record FILE, and pass --replay FILE")]
    NoRecording(&'static str),
    #[error("this test has no cluster")]
    #[info(code = "no_recording")]
    #[help("pass --replay FILE or --sandbox to etcdsh test")]
    NoCluster,
    #[error("{0} can be used only in a test or a replay")]
    #[info(code = "no_recording")]
    #[help("run the script with etcdsh test, or pass --replay FILE")]
    NoSimulation(&'static str),
    #[error("{0} cannot prompt for input in a test")]
    #[info(code = "no_terminal")]
    #[help("set the answer before the call: assume_answer(\"{_0}\", …)")]
    NoAnswer(&'static str),
}

/// The functions whose whole result can be assumed.
const INPUT_FUNCTIONS: [&str; 6] = ["env", "read_file", "file_exists", "list_dir", "ask", "confirm"];

/// Lists the functions of whose result single fields can be assumed. They include each operation that runs a program.
fn list_effect_functions() -> Vec<String> {
    let mut names = vec!["run".to_owned(), "webhook".to_owned()];
    let operations = CATALOGUE.iter().filter(|entry| entry.spec.capability == Capability::Exec);
    names.extend(operations.map(|entry| entry.spec.to_identifier()));
    names
}

fn format_program(args: &Record) -> String {
    let words = args.get("words").and_then(Value::as_list).unwrap_or_default();
    shell_words::join(words.iter().filter_map(Value::as_text))
}

impl Simulation {
    pub fn new(cluster: SimulatedCluster, is_test: bool, notify: PrintFn) -> Arc<Self> {
        Arc::new(Simulation {
            cluster,
            is_test,
            notify,
            effects: Mutex::default(),
            files: PredictedFiles::default(),
            answers: Mutex::default(),
            runs: AtomicUsize::new(0),
            others: Mutex::default(),
            added: Mutex::default(),
        })
    }

    /// Returns the names of the clusters that a test has added.
    pub fn list_others(&self) -> Vec<String> {
        self.others.lock().clone()
    }

    /// Remembers the member whose start settings a result has, if it has any.
    pub fn note_result(&self, cluster: DataSource, result: &Value) {
        if let Some(result) = result.as_record()
            && result.get("executed") == Some(&Value::Bool(true))
            && let Some(start) = result.get("start").and_then(Value::as_record)
            && let Some(Value::Text(name)) = start.get("ETCD_NAME").cloned()
            && let Some(Value::Text(initial_cluster)) = start.get("ETCD_INITIAL_CLUSTER").cloned()
        {
            self.added.lock().push(AddedMember { cluster, name, initial_cluster, earlier_runs: self.run_count() });
        }
    }

    /// Starts the members after whose addition the script has run a program.
    ///
    /// # Errors
    /// A member of a sandbox does not start.
    pub fn start_added(&self, session: &ScriptSession) -> Result<()> {
        let due: Vec<_> = self.added.lock().extract_if(.., |added| added.earlier_runs < self.run_count()).collect();

        for AddedMember { cluster, name, initial_cluster, .. } in due {
            match (cluster, self.replay()) {
                (DataSource::Recording(path), Some(replay)) => {
                    replay_faults::start_added(&replay.select_recording(&path), &name);
                }
                (DataSource::Cluster(profile), None) => {
                    let sandbox = Sandbox::open(&session.setup.dirs, profile.name.as_deref().unwrap_or("sandbox"))?;
                    let sandbox = sandbox.with_cancellation(&session.interrupt.stop_token());
                    let join = sandbox.join_member(&name, &initial_cluster, SandboxOptions::default().wait);
                    match session.driver()?.block_on(join) {
                        // It has been started in another way.
                        Err(error) if error.code() == codes::SANDBOX_STATE => {}
                        joined => drop(joined?),
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub fn replay(&self) -> Option<&Replay> {
        if let SimulatedCluster::Recording(replay, _) = &self.cluster { Some(replay) } else { None }
    }

    /// Returns the settings of its own cluster in place of those of a call.
    ///
    /// # Errors
    /// They name another cluster.
    pub fn redirect_settings(&self, settings: Record) -> Result<Record> {
        if settings.get("db").is_some() {
            return Ok(settings);
        }

        let other =
            self.list_others().into_iter().find(|name| settings.get("profile").and_then(Value::as_text) == Some(name));
        let (name, value, profile) = match (&self.cluster, other) {
            (SimulatedCluster::Recording(_, _), Some(name)) => ("replay", Value::from(format!("/{name}")), Some(name)),
            (SimulatedCluster::Recording(replay, path), None) => ("replay", path.clone(), replay.profile_name()),
            (SimulatedCluster::Sandbox(_), other) => ("profile", other.as_deref().unwrap_or("sandbox").into(), None),
            (SimulatedCluster::None, _) => return Err(SimulationError::NoCluster.into()),
        };

        let is_own = |key: &str, given: &Value| {
            (key, given) == (name, &value) || (key == "profile" && given.as_text() == profile.as_deref())
        };
        let mut selecting = settings
            .iter()
            .filter(|(key, _)| ["profile", "profiles", "label", "endpoints", "discovery_srv", "replay"].contains(key));
        if selecting.all(|(key, given)| is_own(key, given)) {
            Ok([(name, value.clone())].into_iter().collect())
        } else {
            Err(SimulationError::OtherCluster.into())
        }
    }

    /// Records a call, and returns its usual result with the fields that the test has assumed.
    fn simulate_call(&self, function: &'static str, args: &Record, assumed: Option<Value>) -> Value {
        let usual = match self.record_effect(function, args) {
            Value::Record(usual) => usual,
            other => return other,
        };

        let given = assumed.as_ref().and_then(Value::as_record).cloned().unwrap_or_default();
        let result = crate::script::cluster::merge_settings(usual, given);
        if result.get("success") == Some(&Value::Bool(true)) {
            self.runs.fetch_add(1, Ordering::Relaxed);
        }
        Value::Record(result)
    }

    /// Records a call instead of making it, and returns the result of a successful call.
    fn record_effect(&self, function: &'static str, args: &Record) -> Value {
        let read_text = |name: &str| args.get(name).and_then(Value::as_text).unwrap_or_default();
        let (effect, result): (_, Vec<(_, Value)>) = match function {
            "run" => {
                let result =
                    [("success", true.into()), ("status", 0.into()), ("stdout", "".into()), ("stderr", "".into())];
                (format!("run {}", format_program(args)), result.into())
            }
            "webhook" => {
                let url = WebhookUrl::parse(read_text("url")).map(|url| url.to_string()).unwrap_or_default();
                (format!("send a webhook to {url}"), vec![("status", 200.into()), ("body", "".into())])
            }
            "create_dir" => (format!("create the directory {}", read_text("path")), Vec::new()),
            "delete_file" => (format!("delete {}", read_text("path")), Vec::new()),
            _ => (format!("write {}", read_text("path")), Vec::new()),
        };

        self.add_effect(function, args, &effect);
        if result.is_empty() { Value::Null } else { Value::Record(result.into_iter().collect()) }
    }

    fn add_effect(&self, function: &str, args: &Record, description: &str) {
        // This message is not output of the script, so a write error does not stop the script.
        let _ = (self.notify)(&escape_text(&format!("simulated: would {description}")));
        let mut effect = args.clone();
        effect.insert("function", function);
        self.effects.lock().push(effect);
    }

    fn take_answer(&self, function: &str) -> Option<Value> {
        let mut answers = self.answers.lock();
        let position = answers.iter().position(|(name, _)| name == function)?;
        Some(answers.remove(position).1)
    }
}

impl SimulatedPrograms for Simulation {
    fn run_count(&self) -> usize {
        self.runs.load(Ordering::Relaxed)
    }

    fn simulate_program(&self, operation: &OperationSpec, args: &Record) -> AssumedOutput {
        let function = operation.to_identifier();
        self.add_effect(&function, args, &format!("run {} with {function}", format_program(args)));

        let answer = self.take_answer(&function);
        let field = |name: &str| answer.as_ref()?.as_record()?.get(name);
        let status = match (field("status"), field("success")) {
            (Some(Value::Int(status)), _) => *status,
            (_, Some(Value::Bool(false))) => 1,
            _ => 0,
        };
        if status == 0 {
            self.runs.fetch_add(1, Ordering::Relaxed);
        }

        let read_text = |name: &str| field(name).and_then(Value::as_text).unwrap_or_default().to_owned();
        AssumedOutput { status, stdout: read_text("stdout"), stderr: read_text("stderr") }
    }
}

impl ScriptIo for Simulation {
    fn now(&self) -> UtcTimestamp {
        self.replay().map_or_else(UtcTimestamp::now, Replay::now)
    }

    fn skip_time(&self, span: Duration) -> bool {
        let Some(replay) = self.replay() else { return false };
        replay.advance_clock(span);
        true
    }

    fn intercept_call(&self, function: &'static str, args: &Record) -> Option<Result<Value>> {
        match (function, self.take_answer(function)) {
            ("ask" | "confirm", None) if self.is_test => Some(Err(SimulationError::NoAnswer(function).into())),
            (_, answer) if INPUT_FUNCTIONS.contains(&function) => answer.map(Ok),
            // All other functions are simulated, including any that are added later.
            (_, assumed) => Some(Ok(self.simulate_call(function, args, assumed))),
        }
    }
}

/// Runs an operation on the sandbox of a test.
///
/// # Errors
/// The operation failed.
pub fn run_on_sandbox(session: &ScriptSession, name: &str, args: Record, cancel: CancelToken) -> Result<()> {
    let entry = find_entry(name).ok_or_else(|| Error::internal("the operation is not in the catalogue"))?;
    let call = OperationCall { cancel, ..OperationCall::new(entry, args, &session.setup.dirs) };
    session.driver()?.run_call(call).map(drop)
}

etcdsh_core::args! {
    /// Arguments of the functions that change a recording.
    pub struct AssumedFault() {
        /// Kind of an alarm.
        kind: Option<AlarmKind>,
        /// Age of a backup.
        age: Option<ElapsedTime>,
    }
}

/// A function that works on the simulation: its name, parameters, help, and body.
type SimulationFunction =
    (&'static str, &'static [&'static str], &'static str, fn(&SimulatedCall<'_>) -> Result<Value>);

const FUNCTIONS: &[SimulationFunction] = &[
    (
        "assume_down",
        &["member: string"],
        "Marks a member as down in the recording, or kills it in the test's sandbox.",
        |call| call.change_member("sandbox break", &[("how", "killed")], replay_faults::stop_member),
    ),
    ("assume_up", &["member: string"], "Restarts a member in the recording or in the test's sandbox.", |call| {
        call.change_member("sandbox restart", &[], replay_faults::start_member)
    }),
    ("assume_cluster", &["name: string"], ASSUME_CLUSTER, add_cluster),
    ("assume_cluster", &["name: string", "recording: string"], ASSUME_CLUSTER, add_cluster),
    ("assume_no_quorum", &[], "Marks enough voters in the recording as down to lose quorum.", |call| {
        replay_faults::break_quorum(call.require_replay()?).map(|()| Value::Null)
    }),
    ("assume_disk_full", &["member: string"], "Simulates a full disk on a member in the recording.", |call| {
        replay_faults::fill_disk(call.require_replay()?, call.read_text("member")?).map(|()| Value::Null)
    }),
    (
        "assume_alarm",
        &["member: string", "kind: string"],
        "Raises a `nospace` or `corrupt` alarm for a member in the recording.",
        |call| {
            let kind = call.read_fault()?.kind.unwrap_or(AlarmKind::NoSpace);
            replay_faults::raise_alarm(call.require_replay()?, call.read_text("member")?, kind).map(|()| Value::Null)
        },
    ),
    (
        "assume_backup_age",
        &["age: string|int"],
        "Shifts the times of the backups in the recording, so that the newest has this age.",
        |call| {
            let age = call.read_fault()?.age.unwrap_or_default();
            set_backup_age(call.require_replay()?, age).map(|()| Value::Null)
        },
    ),
    (
        "assume_answer",
        &["function: string", "answer: any"],
        "Sets the result of the next call of `run`, `member_exec`, `webhook`, `env`, `read_file`, `file_exists`, `list_dir`, `ask` or `confirm` in a test or replay. For \
         the first three, pass a map with the fields that differ from a successful result.",
        assume_answer,
    ),
    (
        "effects",
        &[],
        "Returns the calls of `run`, `member_exec`, `webhook`, `write_file`, `create_dir` and `delete_file` that a test or replay has simulated, as maps with `function` and the arguments.",
        |call| Ok(Value::List(call.simulation.effects.lock().iter().cloned().map(Value::Record).collect())),
    ),
];

const ASSUME_CLUSTER: &str = "Adds a cluster for `connect(name)`: another sandbox, or in a replay a recording. Its path is relative to the \
                              test file; by default the cluster is a copy of the replayed one.";

fn assume_answer(call: &SimulatedCall<'_>) -> Result<Value> {
    let function = call.read_text("function")?;
    let effect_functions = list_effect_functions();
    let has_effect = effect_functions.iter().any(|name| name == function);
    if !has_effect && !INPUT_FUNCTIONS.contains(&function) {
        let help = format!("use one of {}, {}", effect_functions.join(", "), INPUT_FUNCTIONS.join(", "));
        return Err(BadArgument::invalid("function", "is not supported by assume_answer", help).into());
    }

    let answer = call.args.get("answer").cloned().unwrap_or(Value::Null);
    if has_effect && answer.as_record().is_none() {
        let help = "pass the fields of the result: #{ stdout: \"…\" }";
        return Err(BadArgument::invalid("answer", "is not a map", help).into());
    }

    call.simulation.answers.lock().push((function.to_owned(), answer));
    Ok(Value::Null)
}

fn add_cluster(call: &SimulatedCall<'_>) -> Result<Value> {
    let name = call.read_text("name")?;
    let setup = &call.session.setup;

    match (&call.simulation.cluster, call.args.get("recording")) {
        (SimulatedCluster::Sandbox(args), None) => {
            let args =
                crate::script::cluster::merge_settings(args.clone(), [("name", name.into())].into_iter().collect());
            run_on_sandbox(call.session, "sandbox start", args, call.session.interrupt.stop_token())?;
        }
        (_, recording) => {
            let replay = call.require_replay()?;
            let script = PathBuf::from(setup.script_path.as_deref().unwrap_or("-"));
            let other = match recording {
                Some(_) => Replay::load(&setup.dirs.cwd.join(script.with_file_name(call.read_text("recording")?)))?,
                None => replay.fork(),
            };
            replay.add_recording(format!("/{name}").as_ref(), other);
        }
    }

    call.simulation.others.lock().push(name.to_owned());
    Ok(Value::Null)
}

struct SimulatedCall<'a> {
    name: &'static str,
    args: Record,
    session: &'a ScriptSession,
    simulation: &'a Simulation,
}

impl SimulatedCall<'_> {
    fn require_replay(&self) -> Result<&Replay> {
        self.simulation.replay().ok_or_else(|| SimulationError::NoRecording(self.name).into())
    }

    fn read_text(&self, name: &str) -> Result<&str> {
        let value = self.args.get(name).unwrap_or(&Value::Null);
        let name = Some(name.to_owned());
        let expected = "a string".to_owned();
        let found = value.type_name().to_owned();
        Ok(value.as_text().ok_or(BadArgument::Type { name, expected, found })?)
    }

    fn read_fault(&self) -> Result<AssumedFault> {
        let mut args = self.args.clone();
        args.remove("member");
        Ok(AssumedFault::read(args)?)
    }

    fn change_member(
        &self,
        on_sandbox: &str,
        options: &[(&'static str, &str)],
        on_replay: fn(&Replay, &str) -> Result<()>,
    ) -> Result<Value> {
        let done = match self.simulation.cluster {
            SimulatedCluster::Sandbox(_) => {
                let mut args = self.args.clone();
                for &(name, value) in options {
                    args.insert(name, value);
                }
                run_on_sandbox(self.session, on_sandbox, args, self.session.interrupt.stop_token())
            }
            _ => on_replay(self.require_replay()?, self.read_text("member")?),
        };
        done.map(|()| Value::Null)
    }
}

/// Registers the functions. Every engine has them, so that `check` knows them.
pub fn register_simulation_functions(engine: &mut Engine, session: &Arc<ScriptSession>) {
    for &(name, params, about, body) in FUNCTIONS {
        let session = Arc::clone(session);
        let call = move |ctx: NativeCallContext<'_>, values: Array| -> EngineResult<Dynamic> {
            let names = params.iter().filter_map(|param| param.split(':').next());
            let args = names.zip(values.iter().map(from_dynamic)).collect();
            let result = match session.simulation() {
                Some(simulation) => body(&SimulatedCall { name, args, session: &session, simulation }),
                None => Err(SimulationError::NoSimulation(name).into()),
            };
            result.map(to_dynamic).map_err(|error| to_engine_error(error, &session, Some(&ctx)))
        };

        let result = if name == "effects" { "array" } else { "()" };
        let function = FuncRegistration::new(name)
            .with_params_info(params.iter().copied().chain([result]))
            .with_comments([format!("/// {about}")])
            .with_volatility(true);

        match params.len() {
            0 => function.register_into_engine(engine, move |ctx: NativeCallContext<'_>| call(ctx, Vec::new())),
            1 => function
                .register_into_engine(engine, move |ctx: NativeCallContext<'_>, first: Dynamic| call(ctx, vec![first])),
            _ => function
                .register_into_engine(engine, move |ctx: NativeCallContext<'_>, first: Dynamic, second: Dynamic| {
                    call(ctx, vec![first, second])
                }),
        };
    }
}
