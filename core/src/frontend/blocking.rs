//! Synchronous entry point to the asynchronous core. It handles Ctrl-C, and turns a panic into an error, because a
//! panic in a plugin would also end all other calls of that plugin.

mod local_etcd;
mod multi_cluster;
mod selection;
mod watching;

pub use watching::WATCH;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use etcdsh_base::args::{BadArgument, Kind};
use etcdsh_base::caller_dirs::{CallerDirs, SCOPED_STATES};
use etcdsh_base::codes;
use etcdsh_base::error::{CallInterrupted, Error, Result, SendState};
use etcdsh_base::event::OperationEvent;
use etcdsh_base::report::OperationOutput;
use etcdsh_base::stream::panic_error;
use etcdsh_base::units::UtcTimestamp;
use etcdsh_base::value::{Record, Value, parse_elapsed};
use etcdsh_change::engine::shared_lock::take_turn;
use etcdsh_change::report::interrupted_after_end;
use etcdsh_client::profile::{Profile, StoredSelection};
use etcdsh_client::rpc::Cluster;
use etcdsh_host::discovery::NAME_A_CLUSTER;
use etcdsh_observe::call::confirmation::{AskFn, PendingConfirmation, YES};
use etcdsh_observe::call::context::{
    CallContext, CallerInput, ClosureFn, EditorFn, NotRecorded, ProfileFn, SecretFn, refuse_secret,
};
use etcdsh_observe::call::data_source::DataSource;
use etcdsh_observe::call::operation::{CatalogueEntry, READ_ONLY};
use etcdsh_observe::call::script::{PredictionUse, ScriptRuns, SimulatedPrograms};
use etcdsh_observe::call::spec::{Capability, HostReading, OperationEffect, OperationSpec, OperationTarget};
use etcdsh_observe::replaced_cluster::warn_if_replaced;
use etcdsh_observe::replay::Replay;
use etcdsh_observe::slow_or_down::explain_timeout;
use etcdsh_observe::unreachable_cluster::{advise_start, find_other_members, is_no_response};
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

use self::selection::{
    CommandCompleter, complete_error, find_cluster_of_run, remember_origin, separate_twins, uses_history,
};
use super::closure_scope::{check_default_cluster, run_inside};
use super::script_dry_run::{enforce_dry_run, raise_refusals};
use super::terminal::UserTerminal;
use crate::catalogue::CATALOGUE;

/// Help for a default endpoint that does not respond.
const DEFAULT_ENDPOINT_HELP: &str =
    "no cluster was given, so the default endpoint 127.0.0.1:2379 was used; pass `--profile` or `--endpoints`";

/// Help for a discovered cluster that does not respond.
const DISCOVERED_HELP: &str = "`doctor` looks for the cause on this host";

/// Help for a rejected server certificate if the user asked to skip the check.
const VERIFY_HELP: &str =
    "ETCDCTL_INSECURE_SKIP_TLS_VERIFY is ignored; to accept this certificate, pass its SHA-256 as `--tls-pin`";

/// Help for a failed login if the password begins or ends with white space.
const PASSWORD_HELP: &str = "the password begins or ends with white space; remove it if it is not part of the password";

const PROVISIONAL: &str = "the plan is provisional: only the real run reads the members' disks, and plans again";

/// Adds help to an error that the connection settings probably caused.
fn add_settings_help(error: Error, profile: &Profile) -> Error {
    let has_blanks = profile.user.as_ref().is_some_and(|user| {
        let password = user.password.expose_secret();
        password.trim().len() != password.len()
    });

    let is_certificate_rejected = matches!(
        error.code(),
        codes::TLS_UNKNOWN_AUTHORITY | codes::TLS_EXPIRED | codes::TLS_NAME | codes::TLS_CERTIFICATE
    );

    let advice = if error.code() == codes::UNAUTHENTICATED && has_blanks {
        PASSWORD_HELP
    } else if is_certificate_rejected && profile.wants_no_verify {
        VERIFY_HELP
    } else if profile.assumed && error.send_state() == Some(SendState::Never) {
        &format!("{DEFAULT_ENDPOINT_HELP}, or {NAME_A_CLUSTER}")
    } else if profile.allows_discovery && !profile.assumed && is_no_response(&error) {
        DISCOVERED_HELP
    } else {
        return error;
    };
    error.with_help(advice)
}

/// Replaces each duration that denotes a point in time, so that it is relative to the clock of a replay.
fn resolve_times(entry: &CatalogueEntry, args: &mut Record, now: UtcTimestamp) {
    for param in entry.all_params().filter(|param| param.kind == Kind::Time) {
        if let Some(given @ (Value::Text(_) | Value::Elapsed(_))) = args.get(param.name)
            && let Some(span) = parse_elapsed(given)
        {
            args.insert(param.name, Value::Time(now.0.saturating_sub(span)));
        }
    }
}

/// Returns the error for an operation that does not run on multiple clusters.
pub fn refuse_multiple_clusters(spec: &OperationSpec) -> Error {
    let names: Vec<_> =
        CATALOGUE.iter().filter(|entry| entry.spec.multi_cluster.is_some()).map(|entry| entry.spec.name).collect();
    let problem = format!("selects multiple clusters, but `{}` works on one cluster at a time", spec.name);
    let help = format!(
        "select one cluster with `--profile`; only these commands support multiple clusters: {}",
        names.join(", ")
    );
    BadArgument::invalid("profiles", problem, help).into()
}

/// Refuses a call of a test that would set up this host. An operation that exists to run a program simulates it.
fn check_simulated(entry: &CatalogueEntry, dirs: &CallerDirs, args: &Record) -> Result<()> {
    let has_real_effects = match entry.spec.capability {
        Capability::Exec => false,
        Capability::Files => true,
        _ => entry.required_capability(dirs, args) == Capability::Exec,
    };
    if !has_real_effects {
        return Ok(());
    }

    let name = entry.spec.name;
    Err(NotRecorded(format!("`{name}` would make changes on this host, which is not allowed in a test or a replay"))
        .into())
}

async fn run_entry(entry: &CatalogueEntry, ctx: &CallContext<'_>, args: Record) -> Result<OperationOutput> {
    // Under a shared lock, these plans depend on what the change before them leaves. The other changes take their turn
    // only when they execute, because they may read the output of that change.
    let capability = entry.required_capability(ctx.caller_dirs(), &args);
    if capability.may_replace_data() || matches!(capability, Capability::Maintain | Capability::Certificates) {
        take_turn(ctx).await?;
    }

    // After Ctrl-C the operation reports how far it got.
    ctx.cancel.run_until_cancelled(find_other_members(ctx)).await.transpose()?;

    let uses_history = uses_history(entry, &args);
    if uses_history {
        ctx.cancel.run_until_cancelled(Box::pin(separate_twins(entry, ctx, &args))).await.transpose()?;
    }

    let output = etcdsh_backup::point_in_time::run_at_point_in_time(entry, ctx, args).await;
    if uses_history {
        remember_origin(ctx);
    }

    let output = output?;
    if entry.spec.effect == OperationEffect::Reads {
        warn_if_replaced(ctx);
    }
    Ok(output)
}

/// Runs an operation, drops one that only reads at Ctrl-C, and turns a panic into an error.
async fn run_guarded(entry: &CatalogueEntry, ctx: &CallContext<'_>, args: Record) -> Result<OperationOutput> {
    let is_dry_run = entry.is_switched_on(&args, "dry_run");
    let work = AssertUnwindSafe(run_entry(entry, ctx, args)).catch_unwind();
    let done = if entry.spec.effect == OperationEffect::Reads {
        tokio::select! {
            biased;
            () = ctx.cancel.cancelled() => return Err(CallInterrupted.into()),
            done = work => done,
        }
    } else {
        work.await
    };

    let mut done = done.unwrap_or_else(|panic| Err(panic_error(&*panic)));
    Box::pin(etcdsh_host::end_call(ctx, done.is_ok())).await;

    if is_dry_run
        && entry.spec.capability.may_replace_data()
        && ctx.hosts.has_skipped_disk.load(Ordering::Relaxed)
        && let Ok(OperationOutput::Value(Value::Record(report))) = &mut done
    {
        ctx.warn(PROVISIONAL.to_owned());
        if let Some(summary) = report.get("summary").and_then(Value::as_text) {
            report.insert("summary", format!("{summary} ({PROVISIONAL})"));
        }
    }

    match (done, &ctx.cluster) {
        (Err(error), Some(cluster)) => {
            let error = Box::pin(explain_timeout(cluster, error, entry.has_param("serializable"))).await;
            Err(Box::pin(advise_start(ctx, error)).await)
        }
        (done, _) => done,
    }
}

/// Returns the confirmation that the profile demands, unless the call has it already.
fn require_confirmation<'a>(
    entry: &CatalogueEntry,
    args: &Record,
    source: Option<&DataSource>,
    ask: Option<AskFn<'a>>,
) -> Option<PendingConfirmation<'a>> {
    let Some(DataSource::Cluster(profile)) = source else { return None };
    if !profile.confirm || !entry.has_param(YES) || entry.is_switched_on(args, YES) {
        return None;
    }

    Some(PendingConfirmation {
        profile: etcdsh_base::units::escape_word(&profile.display_name()),
        is_destructive: entry.spec.effect == OperationEffect::Destroys,
        ask,
        is_given: false.into(),
    })
}

/// Returns the caller's directories, with the state directory and the selection of a call.
fn choose_dirs(dirs: &CallerDirs, source: Option<&DataSource>, is_replay: bool) -> CallerDirs {
    let state = if is_replay {
        // Below this path nothing can be read or written.
        "/dev/null".into()
    } else if let Some(DataSource::Cluster(profile)) = source
        && let Some(set) = profile.statefulset()
    {
        dirs.shared_state().join(SCOPED_STATES).join(set.name_scope())
    } else {
        dirs.state.clone()
    };

    let profile = source.and_then(DataSource::profile);
    let origin = profile.map(|profile| StoredSelection::new(profile).origin());
    let selection = profile.map(|profile| profile.pass_on(dirs)).unwrap_or_default();
    CallerDirs { state, origin, selection, ..dirs.clone() }
}

/// Gives the read-only hosts to the operations that may use them.
fn choose_hosts(spec: &OperationSpec, profile: Profile) -> Profile {
    if spec.read_only_hosts == HostReading::Never { profile } else { profile.enable_read_only_hosts() }
}

/// The lifetime of the connections of a call.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConnectionUse {
    /// Connections are kept for later calls.
    Shared,
    /// Connections are closed after the call. Keeping them for a hundred clusters would exhaust the file descriptors.
    Once,
}

/// Runs operations for synchronous callers, and keeps connections between calls.
pub struct OperationRunner {
    runtime: Runtime,
    clusters: Mutex<HashMap<String, Arc<Cluster>>>,
    /// Warnings about settings, each of which is sent once.
    warnings: Mutex<HashSet<String>>,
    /// The recording on which all calls run.
    replay: Option<Replay>,
    /// The last result of discovery.
    local_etcd: Mutex<Option<local_etcd::LocalEtcd>>,
}

/// An operation with its arguments, and what the caller provides for it.
pub struct OperationCall<'a> {
    /// Operation to run.
    pub entry: &'a CatalogueEntry,
    /// Arguments by name.
    pub args: Record,
    /// Cluster or file to work on, if the operation needs one.
    pub source: Option<DataSource>,
    /// Asked for the settings of object storage, if the source is no cluster.
    pub current_profile: ProfileFn<'a>,
    /// Directories of the caller.
    pub dirs: &'a CallerDirs,
    /// Closures that `Value::Closure` in the arguments refers to.
    pub closures: &'a [ClosureFn<'a>],
    /// Receives events while the operation runs.
    pub events: &'a dyn Fn(&OperationEvent),
    /// Standard input on the command line, and the pipeline in Nushell.
    pub input: Option<&'a dyn CallerInput>,
    /// Standard output, if it takes the place of the file that the operation writes.
    pub output: Option<&'a std::fs::File>,
    /// Asks the user for a secret, such as a new password; `refuse_secret` if there is no user.
    pub secrets: SecretFn<'a>,
    pub terminal: Option<UserTerminal<'a>>,
    /// Opens a file in the user's editor, if the caller can do that.
    pub editor: Option<EditorFn<'a>>,
    /// Cancelled by Ctrl-C.
    pub cancel: CancellationToken,
    /// True if a dry run also fills in what a real run would have created, so that a script can go on.
    pub predicts_result: bool,
    /// True if an earlier change of the script was only a dry run, so that what it would have created is missing.
    pub follows_dry_run: bool,
    /// Present if the call sees the cluster as the earlier changes of a script's dry run would have left it.
    pub prediction: Option<PredictionUse<'a>>,
    /// Present if the call is part of a script or a block, which lists its runs if it ends early.
    pub script_runs: Option<&'a ScriptRuns>,
    /// Present if the closures have no real effects, so that they can be called on a recording.
    pub simulated_runs: Option<&'a dyn SimulatedPrograms>,
    /// Stops the closure that is running, if the caller can do that.
    pub stop_closure: Option<etcdsh_observe::call::context::StopFn>,
}

impl<'a> OperationCall<'a> {
    /// Creates a call without a data source, closures, standard streams or a user to ask. Its events are dropped.
    pub fn new(entry: &'a CatalogueEntry, args: Record, dirs: &'a CallerDirs) -> Self {
        OperationCall {
            entry,
            args,
            source: None,
            current_profile: &|| None,
            dirs,
            closures: &[],
            events: &|_| {},
            input: None,
            output: None,
            secrets: &refuse_secret,
            terminal: None,
            editor: None,
            cancel: CancellationToken::new(),
            predicts_result: false,
            follows_dry_run: false,
            prediction: None,
            script_runs: None,
            simulated_runs: None,
            stop_closure: None,
        }
    }
}

impl OperationRunner {
    /// Starts a runtime.
    ///
    /// # Errors
    /// The system refuses to start threads.
    pub fn new() -> Result<Self> {
        // Two workers are enough: calls mostly wait, and decode while they read.
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(2).enable_all().build().map_err(Error::internal)?;
        Ok(OperationRunner {
            runtime,
            clusters: Mutex::default(),
            warnings: Mutex::default(),
            replay: None,
            local_etcd: Mutex::default(),
        })
    }

    /// Makes all calls run on a recording, which retains their changes. No cluster is contacted, regardless of the
    /// settings.
    #[must_use]
    pub fn with_replay(self, replay: Option<Replay>) -> Self {
        OperationRunner { replay, ..self }
    }

    /// Returns the recording of a call, if it has one.
    fn find_replay(&self, spec: &OperationSpec, source: Option<&DataSource>) -> Result<Option<Replay>> {
        let replay = match (&self.replay, source) {
            (Some(replay), Some(DataSource::Recording(path))) => replay.select_recording(path),
            (Some(replay), _) => replay.clone(),
            (None, Some(DataSource::Recording(path))) => Replay::load(path)?,
            (None, _) => return Ok(None),
        };

        // An operation on a cluster first requires the cluster, which fails in a replay. The others would write files
        // or start processes.
        let asks_first = spec.target == OperationTarget::Cluster && spec.capability != Capability::Restore;
        if !asks_first && spec.capability != Capability::Read {
            return Err(NotRecorded(format!(
                "`{}` would make changes on this host, which is not allowed in a replay",
                spec.name
            ))
            .into());
        }

        if matches!(source, Some(DataSource::File(_))) { Ok(None) } else { Ok(Some(replay)) }
    }

    /// Runs a call to its end on the caller's thread. Ctrl-C drops a reading operation at once. A changing operation
    /// continues to its next safe point, and reports its progress.
    ///
    /// # Errors
    /// The operation failed.
    pub fn run_call(&self, mut call: OperationCall<'_>) -> Result<OperationOutput> {
        enforce_dry_run(&mut call)?;
        if call.simulated_runs.is_some() {
            check_simulated(call.entry, call.dirs, &call.args)?;
        }
        if let Some(profile) = find_cluster_of_run(&call)? {
            call.source = Some(DataSource::Cluster(profile));
        }
        if let Some(DataSource::Cluster(profile)) = &call.source
            && call.entry.spec.target.needs_source(&call.args)
        {
            check_default_cluster(profile)?;
        }
        if let Some(DataSource::Cluster(profile)) = &mut call.source
            && let Some(prediction) = call.prediction
        {
            prediction.predict_profile(profile);
        }

        if let Some(profile) = self.find_local_etcd(&call)? {
            call.source = Some(DataSource::Cluster(profile));
        }
        if call.entry.is_switched_on(&call.args, WATCH) {
            return watching::watch_call(self, call);
        }

        match (&call.source, call.entry.spec.multi_cluster) {
            (Some(DataSource::Clusters(_)), _) if self.replay.is_some() => {
                Err(NotRecorded("a recording contains only one cluster".to_owned()).into())
            }
            (Some(DataSource::Clusters(selected)), Some(mode)) => {
                multi_cluster::run_on_multiple_clusters(self, &call, mode, selected)
            }
            (Some(DataSource::Clusters(_)), None) => Err(refuse_multiple_clusters(&call.entry.spec)),
            _ => self.run_on_one(call, ConnectionUse::Shared),
        }
    }

    /// Runs a call on one cluster, file or recording, or without any source. The commands that it prints get its
    /// selection.
    fn run_on_one(&self, call: OperationCall<'_>, usage: ConnectionUse) -> Result<OperationOutput> {
        let completer = CommandCompleter::new(&call);
        let send = call.events;
        let events = |event: &OperationEvent| send(&event.map_all_messages(&|text| completer.complete_text(text)));
        completer.complete_result(self.run_operation(OperationCall { events: &events, ..call }, usage))
    }

    fn run_operation(&self, call: OperationCall<'_>, usage: ConnectionUse) -> Result<OperationOutput> {
        let OperationCall { entry, mut args, source, dirs, events, cancel, .. } = call;
        let replay = self.find_replay(&entry.spec, source.as_ref())?;
        let dirs = &choose_dirs(dirs, source.as_ref(), replay.is_some());
        if let Some(replay) = &replay {
            resolve_times(entry, &mut args, replay.now());
        }

        let given_profile = source.as_ref().and_then(DataSource::profile).cloned();
        let current_profile = || given_profile.clone().or_else(call.current_profile);
        let scope = given_profile.as_ref().map(|profile| (profile, &dirs.selection));
        let mut closures: Vec<ClosureFn<'_>> = Vec::new();
        for closure in call.closures {
            closures.push(Box::new(move |record| run_inside(scope, || closure(record))));
        }
        let editor = call.editor.map(|edit| move |path: &std::path::Path| run_inside(scope, || edit(path)));

        let needs_source = source.is_some() && replay.is_none() && entry.spec.target.needs_source(&args);
        let source = if needs_source { source } else { None };
        if let Some(source) = &source {
            source.check_supported(&entry.spec)?;
        }

        let ask = call.terminal.map(|terminal| move |plan: &_, question: &_| terminal.ask_about(plan, question));
        let ask = ask.as_ref().map(|ask| ask as AskFn<'_>);
        let confirmation = require_confirmation(entry, &args, source.as_ref(), ask);

        let equip = |profile: Profile| etcdsh_host::with_container_lookup(profile.with_prompts(dirs, &cancel), dirs);
        let mut cluster = None;
        let mut settings = None;
        let mut file = None;
        match source {
            Some(DataSource::Cluster(profile)) if !entry.spec.target.connects() => {
                settings = Some(Arc::new(choose_hosts(&entry.spec, equip(profile))));
            }
            Some(DataSource::Cluster(profile)) => {
                let connected = self.connect_for(&entry.spec, equip(profile), usage)?;
                self.warn_of_plaintext(connected.profile(), events);
                cluster = Some(connected);
            }
            Some(DataSource::File(given)) => file = Some(given),
            Some(DataSource::Recording(_) | DataSource::Clusters(_)) | None => {}
        }

        let used_cluster = cluster.clone();
        let response = self.block_on(async {
            let ctx = CallContext {
                cluster,
                settings,
                file,
                current_profile: &current_profile,
                replay: replay.as_ref(),
                closures: &closures,
                input: call.input,
                output: call.output,
                secrets: call.secrets,
                confirmation: confirmation.as_ref(),
                ask,
                editor: editor.as_ref().map(|edit| edit as EditorFn<'_>),
                predicts_result: call.predicts_result,
                follows_dry_run: call.follows_dry_run,
                prediction: call.prediction,
                script_runs: call.script_runs.filter(|_| !entry.is_switched_on(&args, READ_ONLY)),
                simulated_runs: call.simulated_runs,
                stop_closure: call.stop_closure,
                has_larger_backup: |ctx, list| Box::pin(etcdsh_backup::status::has_larger_backup(ctx, list)),
                ..CallContext::without_cluster(dirs, events, &cancel)
            };
            let output = run_guarded(entry, &ctx, args).await?;
            if ctx.is_predicted_step() {
                raise_refusals(&ctx, entry, &output)?;
            }
            Ok(output)
        });

        // A change may complete in spite of Ctrl-C. The caller must still stop, so that is an error too.
        let is_finite_change = entry.spec.effect != OperationEffect::Reads && !entry.spec.runs_until_stopped;
        let mut error = match response {
            Ok(OperationOutput::Value(report)) if is_finite_change && cancel.is_cancelled() => {
                interrupted_after_end(entry.spec.name, report)
            }
            Ok(output) => return Ok(output),
            Err(error) => error,
        };

        if let Some(cluster) = &used_cluster {
            error = add_settings_help(error, cluster.profile());
        }
        if entry.spec.changes_cluster() {
            error = error.mark_as_change();
        }
        Err(error)
    }

    /// Returns the connections to a cluster, and reuses those of an earlier call with the same profile.
    ///
    /// # Errors
    /// The profile has an invalid endpoint or certificate.
    pub fn get_or_connect(&self, profile: Profile) -> Result<Arc<Cluster>> {
        let options = profile.list_options();
        self.connect(profile, ConnectionUse::Shared, false).map_err(|error| complete_error(error, options))
    }

    fn connect_for(&self, spec: &OperationSpec, profile: Profile, usage: ConnectionUse) -> Result<Arc<Cluster>> {
        let profile = choose_hosts(spec, profile);
        match self.connect(profile.clone(), usage, spec.uses_hosts()) {
            Err(error) if spec.runs_after_expiry && error.code() == codes::TLS_FILE_EXPIRED => {
                let profile = self.prepare_profile(profile, spec.uses_hosts())?;
                Cluster::new_after_expiry(profile).map(Arc::new)
            }
            connected => connected,
        }
    }

    fn prepare_profile(&self, profile: Profile, uses_hosts: bool) -> Result<Profile> {
        if !profile.needs_preparation() {
            Ok(profile)
        } else if uses_hosts {
            self.block_on(etcdsh_host::prepare_with_hosts(profile))
        } else {
            self.block_on(profile.prepare())
        }
    }

    fn connect(&self, profile: Profile, usage: ConnectionUse, uses_hosts: bool) -> Result<Arc<Cluster>> {
        if self.replay.is_some() {
            return Err(NotRecorded("cannot connect to a cluster during a replay".to_owned()).into());
        }

        let profile = self.prepare_profile(profile, uses_hosts)?;
        // Channels register with the runtime when they are created.
        let _entered = self.runtime.enter();
        if usage == ConnectionUse::Once {
            return Cluster::new(profile).map(Arc::new);
        }

        let identity = profile.cache_key();
        let mut clusters = self.clusters.lock();
        if let Some(known) = clusters.get(&identity) {
            if let Some((earlier, current)) = known.profile().statefulset().zip(profile.statefulset()) {
                earlier.kubectl.adopt_environment(&current.kubectl);
            }
            return Ok(Arc::clone(known));
        }

        let cluster = Arc::new(Cluster::new(profile)?);
        clusters.insert(identity, Arc::clone(&cluster));
        Ok(cluster)
    }

    /// Makes further calls use new connections.
    pub fn close_connections(&self) {
        for cluster in self.clusters.lock().values() {
            cluster.close_connections();
        }
    }

    /// Returns the members of all clusters whose response a call has awaited for this long.
    pub fn list_late_members(&self, span: std::time::Duration) -> Vec<String> {
        let clusters = self.clusters.lock();
        let late: BTreeSet<_> = clusters.values().flat_map(|cluster| cluster.list_late_members(span)).collect();
        late.into_iter().collect()
    }

    fn warn_of_plaintext(&self, profile: &Profile, events: &dyn Fn(&OperationEvent)) {
        if let Some(message) = profile.describe_plaintext()
            && self.is_new_warning(&message)
        {
            events(&OperationEvent::Warning { message });
        }
    }

    fn is_new_warning(&self, message: &str) -> bool {
        self.warnings.lock().insert(message.to_owned())
    }

    /// Runs a future to its end for other work of a front end, such as completion.
    #[expect(clippy::disallowed_methods, reason = "this is the one block_on")]
    pub fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        // The caller may be a closure that an outer call runs; see `CallContext::call_closure`.
        self.runtime.block_on(work)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simulation_maintains_its_sandbox_but_installs_no_timer() {
        let entry = crate::catalogue::find_entry("maintain").unwrap();
        let dirs = CallerDirs::from_env("/".into(), |_| None);
        let mut args = Record::new();
        check_simulated(entry, &dirs, &args).unwrap();

        args.insert("install", true);
        assert_eq!(check_simulated(entry, &dirs, &args).unwrap_err().code(), codes::NOT_RECORDED);
    }
}
