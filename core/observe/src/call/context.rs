//! Context of a call: its cluster, the caller's directories, and the caller's closures and event receiver.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use etcdsh_base::args::BadArgument;
use etcdsh_base::caller::CallerContext;
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::event::OperationEvent;
use etcdsh_base::file::StagingDir;
use etcdsh_base::id::{ClusterId, Revision};
use etcdsh_base::member::ClusterMembership;
use etcdsh_base::report::Row;
use etcdsh_base::stream::{PageSender, RowStream, StreamKind};
use etcdsh_base::units::{ClosureId, UtcTimestamp};
use etcdsh_base::value::{Value, to_value};
use etcdsh_base::wait::WaitingCall;
use etcdsh_client::location::Location;
use etcdsh_client::profile::{Profile, SecretText, TimeLimits, belongs_to_other_profile, find_identity_files};
use etcdsh_client::rpc::Cluster;
use etcdsh_storage::format::archive::DatabaseFile;
use etcdsh_storage::format::encryption::Identities;
use futures_util::future::LocalBoxFuture;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::call::confirmation::{AskFn, PendingConfirmation};
use crate::call::data_source::DbFile;
use crate::call::script::{PredictionUse, ScriptRuns, SimulatedPrograms};
use crate::replay::Replay;

/// Token that Ctrl-C cancels; each call has its own.
pub type CancelToken = CancellationToken;

/// Data that an operation reads.
pub enum ReadSource<'c> {
    /// A running cluster.
    Cluster(&'c Arc<Cluster>),
    /// A snapshot, or the data directory of a stopped member.
    File(&'c Path),
}

/// A point in time of a continuous backup, as a temporary snapshot.
#[derive(Debug, Clone)]
pub struct PointInTime {
    /// The snapshot. Its path is the name of the point in time.
    pub file: DatabaseFile,
    /// A name that includes the base snapshot, so that it always yields the same bytes.
    pub pinned: PathBuf,
    pub cluster_id: ClusterId,
    pub time: UtcTimestamp,
    pub revision: Revision,
    /// The highest revision that `backup follow` has recorded at that location, and when it was last seen.
    pub newest: (Revision, UtcTimestamp),
    /// Warnings about data that the snapshot may not reproduce exactly.
    pub losses: Vec<String>,
}

/// The archives that a call has unpacked, so that it unpacks each once. It keeps the last two, because no call compares
/// more. It keeps all points in time and stand-ins.
#[derive(Debug, Default)]
pub struct UnpackedFiles {
    files: Mutex<Vec<DatabaseFile>>,
    points_in_time: Arc<Mutex<Vec<PointInTime>>>,
    stand_ins: Arc<Mutex<Vec<(DatabaseFile, StagingDir)>>>,
}

impl UnpackedFiles {
    pub(crate) fn find_file(&self, path: &Path) -> Option<DatabaseFile> {
        if let Some(point) = self.find_point_in_time(path) {
            return Some(point.file);
        }
        if let Some(file) = self.find_stand_in(path) {
            return Some(file);
        }
        self.files.lock().iter().find(|file| file.path() == path).cloned()
    }

    pub fn find_stand_in(&self, path: &Path) -> Option<DatabaseFile> {
        self.stand_ins.lock().iter().map(|(file, _)| file).rfind(|file| file.path() == path).cloned()
    }

    /// Lets the rest of the call read a file in a temporary directory in place of a member's files.
    pub fn add_stand_in(&self, file: DatabaseFile, directory: StagingDir) {
        self.stand_ins.lock().push((file, directory));
    }

    fn find_point_in_time(&self, name: &Path) -> Option<PointInTime> {
        let points = self.points_in_time.lock();
        points.iter().find(|point| point.file.path() == name).cloned()
    }

    pub fn add_point_in_time(&self, point: PointInTime) {
        self.points_in_time.lock().push(point);
    }

    pub fn add_file(&self, file: DatabaseFile) {
        let mut files = self.files.lock();
        files.truncate(1);
        files.insert(0, file);
    }
}

/// The state of an interrupted run and of those that it resumed. `change` interprets the actions, which are as in the
/// journal.
#[derive(Debug, Clone)]
pub struct ResumeState {
    /// The ID of the interrupted run.
    pub run: String,
    /// The cluster of that run.
    pub cluster_id: ClusterId,
    /// The planned actions.
    pub planned: Vec<serde_json::Value>,
    /// The steps with their outcomes, if known, newest first.
    pub steps: Vec<(serde_json::Value, Option<String>)>,
}

/// A closure of the caller.
pub type ClosureFn<'a> = Box<dyn Fn(Value) -> Result<Value> + 'a>;

/// Stops the closure that is running. It is called from another thread.
pub type StopFn = Arc<dyn Fn(ClosureStop) + Send + Sync>;

/// How a closure is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClosureStop {
    /// As by Ctrl-C. Its programs get SIGTERM.
    Interrupt,
    /// Its programs are killed.
    Kill,
}

/// The standard input of the caller, or its pipeline.
pub trait CallerInput {
    /// Reads the input to its end, or up to a number of bytes.
    fn read_up_to(&self, limit: usize) -> std::io::Result<Vec<u8>>;

    /// Hands the input over to another thread.
    fn take_stream(&self) -> std::io::Result<Box<dyn std::io::Read + Send>>;

    /// Returns whether input has arrived, without reading it.
    fn is_waiting(&self) -> bool;

    /// Returns whether input may still arrive, as from `curl`.
    fn may_arrive(&self) -> LocalBoxFuture<'_, bool> {
        Box::pin(std::future::ready(false))
    }
}

/// Asks the user for a secret. The argument describes the secret.
pub type SecretFn<'a> = &'a dyn Fn(&str) -> Result<SecretText>;

/// Resolves the current profile. An invalid one is none, so that it does not stop a call that needs no cluster.
pub type ProfileFn<'a> = &'a dyn Fn() -> Option<Profile>;

/// Lets the user edit a file, and waits until that is done.
pub type EditorFn<'a> = &'a dyn Fn(&Path) -> Result<()>;

/// Returns true if a backup of the profile shows more members than a cluster has. The crate that reads backups is above
/// this one.
pub type LargerBackupFn = for<'c> fn(&'c CallContext<'_>, &'c ClusterMembership) -> LocalBoxFuture<'c, bool>;

/// Refuses to ask for a secret, for callers without a user.
///
/// # Errors
/// Always.
pub fn refuse_secret(_: &str) -> Result<SecretText> {
    Err(SecretUnavailable.into())
}

pub struct CallContext<'a> {
    pub caller: CallerContext<'a>,
    pub cluster: Option<Arc<Cluster>>,
    /// Settings of a cluster, if the operation does not connect to it.
    pub settings: Option<Arc<Profile>>,
    /// For the object storage of a call that has neither a cluster nor its settings.
    pub current_profile: ProfileFn<'a>,
    /// File to read instead of a cluster.
    pub file: Option<DbFile>,
    /// Recording in place of a cluster.
    pub replay: Option<&'a Replay>,
    pub closures: &'a [ClosureFn<'a>],
    /// Standard input, if the caller has one for this call.
    pub input: Option<&'a dyn CallerInput>,
    /// Standard output, if it takes the place of the file that the call writes.
    pub output: Option<&'a std::fs::File>,
    pub secrets: SecretFn<'a>,
    /// Present if the user has to confirm a destructive change.
    pub confirmation: Option<&'a PendingConfirmation<'a>>,
    /// Present on a terminal.
    pub ask: Option<AskFn<'a>>,
    pub editor: Option<EditorFn<'a>>,
    pub has_larger_backup: LargerBackupFn,
    /// True if a dry run also fills in what a real run would have created.
    pub predicts_result: bool,
    /// True if an earlier change of the script was only a dry run.
    pub follows_dry_run: bool,
    /// Present if the call sees the cluster as the earlier changes of a script's dry run would have left it.
    pub prediction: Option<PredictionUse<'a>>,
    /// Present if the call is part of a script or a block, which lists its runs if it ends early.
    pub script_runs: Option<&'a ScriptRuns>,
    /// Present if the closures have no real effects, so that they can be called on a recording.
    pub simulated_runs: Option<&'a dyn SimulatedPrograms>,
    pub stop_closure: Option<StopFn>,
    /// Held by a change that shares the lock of another run, so that the others wait.
    pub turn: Arc<OnceLock<etcdsh_base::file::LockedFile>>,
    /// New password of a user. Only the request that sets it gets it.
    pub new_password: OnceLock<SecretText>,
    /// State of the interrupted run that this call resumes.
    pub resume_state: Option<ResumeState>,
    pub unpacked: UnpackedFiles,
    /// The file of private keys among the arguments.
    pub identity: OnceLock<PathBuf>,
    /// The arguments that the caller has passed, as opposed to defaults.
    pub given: OnceLock<Vec<&'static str>>,
    /// Copies of objects from before this time are not used.
    pub fetched_after: OnceLock<SystemTime>,
    /// The members that this call has tried to start. Only their logs are known to be from after the operator's last
    /// repair.
    pub tried_starts: Arc<Mutex<Vec<String>>>,
}

impl<'a> CallContext<'a> {
    /// Creates a context without a cluster, for code that uses parts of core outside an operation.
    pub fn without_cluster(dirs: &'a CallerDirs, events: &'a dyn Fn(&OperationEvent), cancel: &CancelToken) -> Self {
        CallContext {
            cluster: None,
            settings: None,
            file: None,
            replay: None,
            current_profile: &|| None,
            caller: CallerContext::new(dirs, events, cancel),
            closures: &[],
            input: None,
            output: None,
            secrets: &refuse_secret,
            confirmation: None,
            ask: None,
            editor: None,
            has_larger_backup: |_, _| Box::pin(std::future::ready(false)),
            predicts_result: false,
            follows_dry_run: false,
            prediction: None,
            script_runs: None,
            simulated_runs: None,
            stop_closure: None,
            turn: Arc::default(),
            new_password: OnceLock::new(),
            resume_state: None,
            unpacked: UnpackedFiles::default(),
            identity: OnceLock::new(),
            given: OnceLock::new(),
            fetched_after: OnceLock::new(),
            tried_starts: Arc::default(),
        }
    }

    /// Sends the events to another receiver.
    #[must_use]
    pub fn with_events(mut self, events: &'a dyn Fn(&OperationEvent)) -> Self {
        self.caller.events = events;
        self
    }
}

impl<'a> std::ops::Deref for CallContext<'a> {
    type Target = CallerContext<'a>;

    fn deref(&self) -> &Self::Target {
        &self.caller
    }
}

impl CallContext<'_> {
    /// Returns the recording, if the call runs on one.
    pub fn replay(&self) -> Option<&Replay> {
        self.replay
    }

    /// Returns true for the dry run of a change that the real run of its script would make. It fails as that would.
    pub fn is_predicted_step(&self) -> bool {
        self.prediction.is_some_and(|usage| usage.is_step)
    }

    /// Returns the cluster of the call.
    ///
    /// # Errors
    /// The operation's spec does not have a cluster as its target, which is a bug.
    pub fn require_cluster(&self) -> Result<&Arc<Cluster>> {
        self.cluster.as_ref().ok_or_else(|| match self.replay {
            Some(_) => NotRecorded(
                "this command needs a running cluster; a recording contains only the state of the members".to_owned(),
            )
            .into(),
            None => ClusterMissing.into(),
        })
    }

    /// Returns the settings of the call's cluster.
    ///
    /// # Errors
    /// The operation's spec has neither a cluster nor its settings as its target, which is a bug.
    pub fn require_settings(&self) -> Result<&Profile> {
        match &self.settings {
            Some(settings) => Ok(settings),
            None => self.require_cluster().map(|cluster| cluster.profile()),
        }
    }

    /// Returns the time limits of the call's settings, or the defaults if it has none.
    pub fn limits(&self) -> TimeLimits {
        self.require_settings().map(|profile| profile.limits).unwrap_or_default()
    }

    /// Returns the name of the call's cluster or file, for messages.
    pub fn name_source(&self) -> String {
        let name = if let Some(file) = &self.file {
            file.path.to_string_lossy().into_owned()
        } else if let Ok(profile) = self.require_settings() {
            profile.display_name()
        } else if self.replay.is_some() {
            "the recording".to_owned()
        } else {
            "the cluster".to_owned()
        };
        etcdsh_base::units::escape_word(&name)
    }

    /// Returns the cluster or file that the call reads.
    ///
    /// # Errors
    /// The operation's spec has neither as its target, which is a bug.
    pub fn read_source(&self) -> Result<ReadSource<'_>> {
        match &self.file {
            Some(file) => Ok(ReadSource::File(&file.path)),
            None => self.require_cluster().map(ReadSource::Cluster),
        }
    }

    /// Opens a directory or an object storage prefix, with the settings and credentials for it.
    ///
    /// # Errors
    /// The location or its settings are invalid, or the call is a replay.
    pub fn open_location(&self, address: &Path) -> Result<Location> {
        let is_bucket = etcdsh_base::caller_dirs::is_bucket_url(address);
        if self.replay.is_some() && is_bucket {
            return Err(NotRecorded("cannot connect to object storage during a replay".to_owned()).into());
        }

        let settings = self.require_settings().ok();
        if is_bucket
            && settings.is_none()
            && let Some(current) = (self.current_profile)()
            && !belongs_to_other_profile(address, &current, self.dirs)?
        {
            return Location::open(address, Some(&current), self.dirs);
        }
        Location::open(address, settings, self.dirs)
    }

    /// Reads the private keys named by the argument, the environment variable or the settings, in that order of
    /// precedence. There may be none.
    ///
    /// # Errors
    /// A file of keys is unreadable or invalid.
    pub fn load_identities(&self) -> Result<Identities> {
        let variable = || Some(self.dirs.absolute_path(&self.dirs.variables.read("ETCDSH_IDENTITY")?));
        let path = self.identity.get().cloned().or_else(variable);
        self.dirs.variables.check_reads()?;

        match path {
            Some(path) if path.iter().any(|part| part.to_string_lossy().contains("AGE-SECRET-KEY-")) => {
                Err(BadArgument::invalid(
                    "identity",
                    "is a private key, not a path",
                    "pass the path of the file that contains the key",
                )
                .into())
            }
            Some(path) => Identities::read_files(&[path]),
            None => Identities::read_files(&find_identity_files(self.require_settings().ok(), self.dirs)?),
        }
    }

    /// Returns the point in time that a name refers to.
    pub fn find_point_in_time(&self, name: &Path) -> Option<PointInTime> {
        self.unpacked.find_point_in_time(name)
    }

    /// Returns a context that reads a file. The cluster's settings are kept, for its object storage and private keys.
    pub fn with_file(&self, file: DbFile) -> CallContext<'_> {
        let settings = self.require_settings().ok().cloned().map(Arc::new);
        CallContext { cluster: None, settings, file: Some(file), ..self.derive() }
    }

    /// Returns a context with other directories.
    pub fn with_dirs<'d>(&'d self, dirs: &'d CallerDirs) -> CallContext<'d> {
        CallContext { caller: CallerContext { dirs, ..self.caller.clone() }, ..self.derive() }
    }

    /// Returns the reader of standard input, if the caller has one.
    pub fn standard_input(&self) -> Option<&dyn CallerInput> {
        self.input
    }

    /// Returns the state of the interrupted run that this call resumes.
    pub fn resume_state(&self) -> Option<&ResumeState> {
        self.resume_state.as_ref()
    }

    /// Returns a context that resumes an interrupted run.
    pub fn with_resume_state(&self, resume_state: ResumeState) -> CallContext<'_> {
        CallContext { resume_state: Some(resume_state), ..self.derive() }
    }

    /// Returns a context with a cluster, for an operation that connects by itself.
    pub fn with_cluster(&self, cluster: Arc<Cluster>) -> CallContext<'_> {
        CallContext { cluster: Some(cluster), ..self.derive() }
    }

    /// Returns a context with a recording, and without a cluster.
    pub fn with_replay<'r>(&'r self, replay: &'r Replay) -> CallContext<'r> {
        CallContext { cluster: None, replay: Some(replay), ..self.derive() }
    }

    /// Returns a context whose cluster is a client [for keys](Cluster::for_keys).
    pub fn for_keys(&self) -> CallContext<'_> {
        let cluster = self.cluster.as_deref().map(Cluster::for_keys);
        CallContext { cluster, resume_state: self.resume_state.clone(), ..self.derive() }
    }

    /// Returns a context for an operation that this one calls.
    pub fn for_part(&self) -> CallContext<'_> {
        CallContext { settings: self.settings.clone(), ..self.derive() }
    }

    /// Returns a context for the same cluster and caller.
    fn derive(&self) -> CallContext<'_> {
        CallContext {
            cluster: self.cluster.clone(),
            settings: None,
            file: None,
            replay: self.replay,
            current_profile: self.current_profile,
            caller: self.caller.clone(),
            closures: self.closures,
            input: self.input,
            output: self.output,
            secrets: self.secrets,
            confirmation: self.confirmation,
            ask: self.ask,
            editor: self.editor,
            has_larger_backup: self.has_larger_backup,
            predicts_result: self.predicts_result,
            follows_dry_run: self.follows_dry_run,
            prediction: self.prediction,
            script_runs: self.script_runs,
            simulated_runs: self.simulated_runs,
            stop_closure: self.stop_closure.clone(),
            turn: Arc::clone(&self.turn),
            new_password: OnceLock::new(),
            resume_state: None,
            unpacked: UnpackedFiles {
                files: Mutex::default(),
                points_in_time: Arc::clone(&self.unpacked.points_in_time),
                stand_ins: Arc::clone(&self.unpacked.stand_ins),
            },
            identity: self.identity.clone(),
            given: OnceLock::new(),
            fetched_after: self.fetched_after.clone(),
            tried_starts: Arc::clone(&self.tried_starts),
        }
    }

    pub fn record_start(&self, member: &str) {
        self.tried_starts.lock().push(member.to_owned());
    }

    pub(crate) fn has_tried_start(&self, member: &str) -> bool {
        self.tried_starts.lock().iter().any(|name| name == member)
    }

    /// Returns a context that ignores Ctrl-C, for work that must not stop halfway.
    pub fn without_cancellation(&self) -> CallContext<'_> {
        let resume_state = self.resume_state.clone();
        let new_password = self.new_password.clone();
        CallContext { caller: self.caller.without_cancellation(), resume_state, new_password, ..self.derive() }
    }

    /// Returns true if the caller has passed an argument that has a default.
    pub fn was_given(&self, name: &str) -> bool {
        self.given.get().is_some_and(|given| given.contains(&name))
    }

    /// Makes the rest of the call download objects again, because it checks them.
    pub fn bypass_cache(&self) {
        self.fetched_after.get_or_init(SystemTime::now);
    }

    /// Runs a closure of the caller with a record, and waits for its result.
    ///
    /// # Errors
    /// The closure failed; the error keeps the front end's own error.
    pub fn call_closure(&self, hook: ClosureId, record: &impl serde::Serialize) -> Result<Value> {
        let value = to_value(record).map_err(Error::internal)?;
        let Some(closure) = usize::try_from(hook.0).ok().and_then(|number| self.closures.get(number)) else {
            return Err(Error::internal("the call has no closure with this number"));
        };

        // The closure may call an operation, which blocks; the runtime must know that this thread is busy.
        tokio::task::block_in_place(|| closure(value))
    }

    /// Asks the user for a secret, and waits for it.
    ///
    /// # Errors
    /// The front end cannot ask, or the user did not answer.
    pub fn read_secret(&self, what: &str) -> Result<SecretText> {
        tokio::task::block_in_place(|| (self.secrets)(what))
    }

    /// Starts a producer of rows in the background. `produce` owns its data, because it may outlive the call.
    ///
    /// # Errors
    /// The producer failed before the first page.
    pub async fn stream_rows<T, P, F>(&self, produce: P) -> Result<RowStream<T>>
    where
        T: Row + Send + 'static,
        P: FnOnce(PageSender<T>) -> F,
        F: Future<Output = Result<()>> + Send + 'static,
    {
        RowStream::start_producer(&self.cancel, StreamKind::Stored, produce).await
    }

    /// Starts a producer of rows that arrive when something happens. It sends an empty page once it is ready.
    ///
    /// # Errors
    /// The producer failed before the first page.
    pub async fn stream_live_rows<T, P, F>(&self, produce: P) -> Result<RowStream<T>>
    where
        T: Row + Send + 'static,
        P: FnOnce(PageSender<T>) -> F,
        F: Future<Output = Result<()>> + Send + 'static,
    {
        RowStream::start_producer(&self.cancel, StreamKind::Live, produce).await
    }
}

impl WaitingCall for CallContext<'_> {
    fn cancel_token(&self) -> &CancellationToken {
        &self.cancel
    }

    fn send_event(&self, event: &OperationEvent) {
        (self.events)(event);
    }
}

/// A call needs something that the recording does not contain.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{0}")]
#[info(code = "not_recorded", sent = SendState::Never)]
#[help("to try something that a recording does not support, start a test cluster with `sandbox start`")]
pub struct NotRecorded(pub String);

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("a password is needed, and there is no terminal or standard input to read it from")]
#[info(code = "password_missing", sent = SendState::Never)]
#[help("pass a file with the password as `--new-password-file`")]
struct SecretUnavailable;

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("this operation was called without a cluster")]
#[info(code = "internal")]
struct ClusterMissing;
