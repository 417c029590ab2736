//! Runs one call on multiple clusters. Each has its own thread, so that a slow disk or network share delays no other
//! cluster.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use etcdsh_base::args::{BadArgument, DRY_RUN};
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::codes;
use etcdsh_base::error::{CallInterrupted, Error, ErrorInfo, Result, SendState};
use etcdsh_base::event::OperationEvent;
use etcdsh_base::id::ClusterId;
use etcdsh_base::report::OperationOutput;
use etcdsh_base::units::escape_word;
use etcdsh_base::value::{Record, Value};
use etcdsh_client::profile::Profile;
use etcdsh_client::rpc::{ReadConsistency, read_remembered_members};
use etcdsh_observe::call::data_source::{ClusterFailure, DataSource, SelectedProfile};
use etcdsh_observe::call::operation::CatalogueEntry;
use etcdsh_observe::call::script::{PredictionUse, ScriptPrediction, ScriptRuns};
use etcdsh_observe::call::spec::{ClusterPace, MultiCluster, OperationEffect};
use etcdsh_observe::unreachable_cluster::is_no_response;
use parking_lot::{Condvar, Mutex};
use rustix::process::{Resource, getrlimit};
use tokio_util::sync::CancellationToken;

use super::{ConnectionUse, OperationCall, OperationRunner};
use crate::output::multi_cluster::{ClusterResult, ClusterState, has_verdict, join_clusters, summarize_clusters};

/// The number of clusters that are queried concurrently.
const MAX_THREADS: usize = 128;
const STACK_SIZE: usize = 8 << 20;
/// The number of clusters whose data is read at the same time.
const MAX_TRANSFERS: usize = 4;
/// The file descriptors that a call may open, and the time after which it is assumed to have opened them.
const FILES_PER_CALL: u64 = 16;
const OPENING_TIME: Duration = Duration::from_millis(500);
/// The number of calls that start between two capacity checks. A burst of handshakes would make healthy members look
/// slow.
const MAX_STARTS: usize = 5;
/// The intervals between two capacity checks, and between two progress events.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
const EVENT_INTERVAL: Duration = Duration::from_secs(1);

/// The parts of a call that all its clusters share.
struct SharedCall<'a> {
    runner: &'a OperationRunner,
    entry: &'a CatalogueEntry,
    mode: MultiCluster,
    args: &'a Record,
    dirs: &'a CallerDirs,
    cancel: &'a CancellationToken,
    predicts_result: bool,
    /// True for a change that the real run of a script would make.
    is_predicted_step: bool,
    script_runs: Option<&'a ScriptRuns>,
    transfers: TransferQueue,
}

/// The result of a cluster, and the error of its call.
type ClusterOutcome = (ClusterResult, Option<Error>);

enum ThreadMessage {
    Event(OperationEvent),
    /// The position of a cluster in the selection, and its outcome.
    Done(usize, Box<ClusterOutcome>),
}

/// Runs a call on all selected clusters, and joins their results.
///
/// # Errors
/// The call was interrupted, an argument is invalid for all clusters, or a change that runs on one cluster at a time
/// failed.
pub(super) fn run_on_multiple_clusters(
    runner: &OperationRunner,
    call: &OperationCall<'_>,
    mode: MultiCluster,
    selected: &[SelectedProfile],
) -> Result<OperationOutput> {
    let OperationCall { entry, args, dirs, events, cancel, predicts_result, .. } = call;
    if let Some(switch) = mode.single_switch
        && args.get(switch) == Some(&Value::Bool(true))
    {
        let help = "run the command once for each cluster, with `--profile`";
        return Err(BadArgument::invalid(switch, "works on one cluster at a time", help).into());
    }

    let shared = SharedCall {
        runner,
        entry,
        mode,
        args,
        dirs,
        cancel,
        predicts_result: *predicts_result,
        is_predicted_step: call.prediction.is_some_and(|usage| usage.is_step),
        script_runs: call.script_runs,
        transfers: TransferQueue::default(),
    };
    let outcomes = match mode.pace {
        ClusterPace::Sequential => shared.run_in_turn(selected, *events),
        _ => shared.run_at_once(selected, *events),
    };
    if cancel.is_cancelled() && entry.spec.effect == OperationEffect::Reads {
        return Err(CallInterrupted.into());
    }

    let (results, errors): (Vec<_>, Vec<_>) = outcomes.into_iter().unzip();
    let is_misused = errors.iter().all(|error| error.as_ref().is_some_and(|error| rejects_argument(error, args)));
    let table = join_clusters(entry, &results);

    // A failure is only a row of the table, unless all clusters reject an argument, or it has stopped a change.
    let first_failure = results.iter().zip(errors).find_map(|(result, error)| error.map(|error| (result, error)));
    if let Some((failed, source)) = first_failure {
        if is_misused {
            return Err(source);
        }
        if mode.pace == ClusterPace::Sequential && !shared.is_preview() {
            let cluster = failed.name.clone();
            let summary = summarize_clusters(&results);
            let error = Error::from(ClustersStopped { operation: entry.spec.name, cluster, summary, source });
            return Err(error.with_rows(Some(table)));
        }
    }
    if cancel.is_cancelled() {
        return Err(Error::from(CallInterrupted).with_rows(Some(table)));
    }

    warn_of_shared_ids(selected, dirs, *events);
    events(&OperationEvent::ClusterCount { message: summarize_clusters(&results) });
    Ok(OperationOutput::Value(table))
}

/// Returns whether an error is about an argument that the caller has passed.
fn rejects_argument(error: &Error, args: &Record) -> bool {
    error.code() == codes::INVALID_ARGUMENT && error.argument_name().is_some_and(|name| args.get(name).is_some())
}

impl SharedCall<'_> {
    fn is_preview(&self) -> bool {
        self.entry.is_switched_on(self.args, DRY_RUN) && !self.is_predicted_step
    }

    fn run_in_turn(&self, selected: &[SelectedProfile], events: &dyn Fn(&OperationEvent)) -> Vec<ClusterOutcome> {
        let mut has_ended = false;
        let mut outcomes = Vec::new();
        for target in selected {
            if has_ended {
                outcomes.push((ClusterResult::for_skipped(&target.name), None));
                continue;
            }

            let (result, error) = self.run_one(target, events);
            has_ended = !self.is_preview() && result.state > ClusterState::Warning;
            outcomes.push((result, error));
        }
        outcomes
    }

    /// Starts a thread for each cluster as capacity allows. `events` cannot be shared with them, so this thread
    /// passes their events on.
    fn run_at_once(&self, selected: &[SelectedProfile], events: &dyn Fn(&OperationEvent)) -> Vec<ClusterOutcome> {
        let (sender, receiver) = mpsc::channel();
        let mut waiting = selected.iter().enumerate();
        let mut running = BTreeMap::new();
        let mut done = BTreeMap::new();
        let start = Instant::now();
        let mut last_event = Instant::now();

        std::thread::scope(|threads| {
            while done.len() < selected.len() {
                while waiting.len() > 0
                    && has_capacity(&running)
                    && let Some((number, target)) = waiting.next()
                {
                    let sender = sender.clone();
                    let work = move || self.run_and_send(number, target, &sender);
                    if let Err(error) = std::thread::Builder::new().stack_size(STACK_SIZE).spawn_scoped(threads, work) {
                        done.insert(number, self.assess_response(target, Err(Error::internal(error))));
                    } else {
                        running.insert(number, Instant::now());
                    }
                }

                match receiver.recv_timeout(CHECK_INTERVAL) {
                    Ok(ThreadMessage::Done(number, outcome)) => {
                        running.remove(&number);
                        done.insert(number, *outcome);
                    }
                    // The progress of many calls does not fit into one line.
                    Ok(ThreadMessage::Event(OperationEvent::Waiting { .. } | OperationEvent::Progress { .. })) => {}
                    Ok(ThreadMessage::Event(event)) => events(&event),
                    Err(_) => {}
                }

                if last_event.elapsed() >= EVENT_INTERVAL {
                    last_event = Instant::now();
                    let late = running.keys().filter_map(|number| selected.get(*number)).take(5);
                    let late: Vec<_> = late.map(|target| escape_word(&target.name)).collect();
                    let status = format!("{} of {}; running: {}", done.len(), selected.len(), late.join(", "));
                    let what = "all clusters are done".to_owned();
                    events(&OperationEvent::Waiting { what, status, elapsed: start.elapsed().into() });
                }
            }
        });

        done.into_values().collect()
    }

    /// The work of one thread of `run_at_once`.
    fn run_and_send(&self, number: usize, target: &SelectedProfile, sender: &mpsc::Sender<ThreadMessage>) {
        let outcome = self.run_one(target, &|event| drop(sender.send(ThreadMessage::Event(event.clone()))));
        drop(sender.send(ThreadMessage::Done(number, Box::new(outcome))));
    }

    fn run_one(&self, target: &SelectedProfile, events: &dyn Fn(&OperationEvent)) -> ClusterOutcome {
        let profile = match &target.profile {
            Ok(profile) => profile,
            Err(failure) => return self.assess_response(target, Err(InvalidProfile(failure.message.clone()).into())),
        };

        // The caller waits for the end of each cluster, so a panic must become its result.
        let run = std::panic::AssertUnwindSafe(|| {
            let _turn = self.wait_for_turn(profile);
            if self.cancel.is_cancelled() {
                return None;
            }
            Some(self.call_operation(&target.name, profile, events))
        });
        match std::panic::catch_unwind(run) {
            Ok(Some(response)) => self.assess_response(target, response),
            Ok(None) => (ClusterResult::for_skipped(&target.name), None),
            Err(panic) => self.assess_response(target, Err(etcdsh_base::stream::panic_error(&*panic))),
        }
    }

    /// Waits until the data of a cluster may be read. An unreachable cluster takes no slot, so it delays no other.
    fn wait_for_turn(&self, profile: &Profile) -> Option<TransferTurn<'_>> {
        match self.mode.pace {
            ClusterPace::Limited if !self.cancel.is_cancelled() => {
                let prompting = profile.clone().with_prompts(self.dirs, self.cancel);
                let cluster = self.runner.connect(prompting, ConnectionUse::Once, false).ok()?;
                let limit = profile.limits.for_probe().max(profile.limits.for_connecting());
                let ask = cluster.list_members(ReadConsistency::Serializable, Instant::now() + limit);
                let list = self.runner.block_on(self.cancel.run_until_cancelled(ask));
                cluster.close_connections();

                let Some(Ok(list)) = list else { return None };
                Some(self.transfers.wait_for_turn(Some(list.cluster_id)))
            }
            ClusterPace::LimitedIf(switch) if self.args.get(switch) == Some(&Value::Bool(true)) => {
                Some(self.transfers.wait_for_turn(None))
            }
            _ => None,
        }
    }

    fn call_operation(&self, name: &str, profile: &Profile, events: &dyn Fn(&OperationEvent)) -> Result<ClusterResult> {
        let mut args = self.args.clone();
        for argument in self.mode.directories {
            if let Some(directory) = args.get_mut(argument) {
                append_name(argument, directory, name)?;
            }
        }

        // Two of the clusters may have the same ID, so none gets the prediction of the script.
        let prediction = PredictionUse { script: &ScriptPrediction::default(), is_step: true };
        let is_unreachable = Cell::new(false);
        let call = OperationCall {
            source: Some(DataSource::Cluster(profile.clone())),
            events: &|event| {
                if let OperationEvent::Reading(reading) = event {
                    is_unreachable.set(reading.is_unreachable);
                }
                if let Some(named) = name_event(self.entry, name, event) {
                    events(&named);
                }
            },
            cancel: self.cancel.clone(),
            predicts_result: self.predicts_result,
            prediction: self.is_predicted_step.then_some(prediction),
            script_runs: self.script_runs,
            ..OperationCall::new(self.entry, args, self.dirs)
        };

        let value = match self.runner.run_on_one(call, ConnectionUse::Once) {
            Ok(OperationOutput::Value(value)) => value,
            Ok(OperationOutput::Stream(rows)) => Value::List(rows.collect::<Result<_>>()?),
            Err(error) => error.refused_plan().cloned().ok_or(error)?,
        };
        Ok(ClusterResult::from_value(name, self.entry.shape.columns(), value, is_unreachable.get()))
    }

    fn assess_response(&self, target: &SelectedProfile, response: Result<ClusterResult>) -> ClusterOutcome {
        let name = target.name.clone();
        let error = match response {
            Ok(result) => return (result, None),
            Err(error) => error,
        };

        let failure = match &target.profile {
            Ok(_) => ClusterFailure::from_error(&error),
            Err(invalid) => invalid.clone(),
        };

        let state = if is_no_response(&error) { ClusterState::Unreachable } else { ClusterState::Failed };
        // The report of a change shows how far it got.
        let value = error.partial_report().filter(|report| report.as_record().is_some()).unwrap_or_default();
        (ClusterResult { name, state, value, failure: Some(failure) }, Some(error))
    }
}

/// Returns true if one more call may start. A call without free file descriptors would report healthy members as down.
fn has_capacity(running: &BTreeMap<usize, Instant>) -> bool {
    if running.is_empty() {
        return true;
    }

    let count_younger = |age| running.values().filter(|start| start.elapsed() < age).count();
    if running.len() >= MAX_THREADS || count_younger(CHECK_INTERVAL) >= MAX_STARTS {
        return false;
    }

    let opening = count_younger(OPENING_TIME) as u64;
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let open_files = match std::fs::read_dir("/dev/fd") {
        Ok(open) => open.count() as u64,
        Err(_) => running.len() as u64 * FILES_PER_CALL,
    };
    open_files + (opening + 1) * FILES_PER_CALL <= limit / 4 * 3
}

/// The clusters whose data is being read.
#[derive(Default)]
struct TransferQueue {
    running: Mutex<Vec<Option<ClusterId>>>,
    changed: Condvar,
}

struct TransferTurn<'q> {
    queue: &'q TransferQueue,
    id: Option<ClusterId>,
}

impl TransferQueue {
    /// Waits for a free slot. Profiles with the same cluster ID share their locks, so they take turns.
    fn wait_for_turn(&self, id: Option<ClusterId>) -> TransferTurn<'_> {
        let mut running = self.running.lock();
        while running.len() >= MAX_TRANSFERS || (id.is_some() && running.contains(&id)) {
            self.changed.wait(&mut running);
        }

        running.push(id);
        TransferTurn { queue: self, id }
    }
}

impl Drop for TransferTurn<'_> {
    fn drop(&mut self) {
        let mut running = self.queue.running.lock();
        if let Some(at) = running.iter().position(|id| *id == self.id) {
            running.swap_remove(at);
        }
        self.queue.changed.notify_all();
    }
}

/// Gives a cluster its own subdirectory of a directory argument. Clusters may share an ID, and could not tell their
/// files apart.
fn append_name(argument: &str, directory: &mut Value, name: &str) -> Result<(), BadArgument> {
    match directory {
        Value::List(directories) => {
            directories.iter_mut().try_for_each(|directory| append_name(argument, directory, name))
        }
        Value::Text(_) if Path::new(name).file_name().is_none_or(|last| last != name) => {
            let problem = format!("cannot have a subdirectory named {name:?}");
            Err(BadArgument::invalid(argument, problem, "rename the profile, or set `backups` in the profile"))
        }
        Value::Text(path) if !path.is_empty() => {
            *path = format!("{}/{name}", path.trim_end_matches('/'));
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Returns an event of one cluster with its name. The summary of a verdict is omitted, because there is one for all
/// clusters.
fn name_event(entry: &CatalogueEntry, name: &str, event: &OperationEvent) -> Option<OperationEvent> {
    let mut event = event.clone();
    match &mut event {
        OperationEvent::Summary { .. } if has_verdict(entry.shape.columns()) => return None,
        OperationEvent::Screen(_) => return None,
        OperationEvent::Step { step, title, .. } => {
            for text in [step, title] {
                *text = format!("{}: {text}", escape_word(name));
            }
        }
        OperationEvent::Summary { message: text }
        | OperationEvent::Warning { message: text }
        | OperationEvent::Intent { step: text, .. }
        | OperationEvent::Acted { step: text, .. }
        | OperationEvent::Outcome { step: text, .. }
        | OperationEvent::Waiting { status: text, .. }
        | OperationEvent::Progress { what: text, .. } => *text = format!("{}: {text}", escape_word(name)),
        _ => {}
    }
    Some(event)
}

/// Warns of profiles with the same cluster ID. The names of backups are keyed by that ID.
fn warn_of_shared_ids(selected: &[SelectedProfile], dirs: &CallerDirs, events: &dyn Fn(&OperationEvent)) {
    let mut names: BTreeMap<ClusterId, Vec<String>> = BTreeMap::new();
    for target in selected {
        if let Ok(profile) = &target.profile
            && let Some(list) = read_remembered_members(&dirs.state, profile)
        {
            names.entry(list.cluster_id).or_default().push(escape_word(&target.name));
        }
    }

    for (id, names) in names.iter().filter(|(_, names)| names.len() > 1) {
        let message = format!(
            "the profiles {} have the same cluster ID, {id}. If they refer to one cluster, it is counted more than \
             once. Otherwise, give each its own backup location",
            names.join(", ")
        );
        events(&OperationEvent::Warning { message });
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{0}")]
#[info(code = "invalid_config")]
struct InvalidProfile(String);

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{operation} stopped at cluster {cluster} ({summary})")]
#[info(
    code = source.code(), argument = source.argument_name(), member = source.member(), endpoint = source.endpoint(),
    sent = source.send_state(), outcome = source.outcome_text()
)]
#[help(source.help())]
struct ClustersStopped {
    operation: &'static str,
    cluster: String,
    summary: String,
    source: Error,
}
