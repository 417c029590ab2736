//! State shared by all functions of an engine: settings, capabilities, output and interrupts.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use etcdsh_core::Result;
use etcdsh_core::args::is_dry_run_flag;
use etcdsh_core::caller_dirs::CallerDirs;
use etcdsh_core::data_source::{DataSource, selects_multiple_clusters};
use etcdsh_core::event::OperationEvent;
use etcdsh_core::frontend::blocking::OperationRunner;
use etcdsh_core::frontend::predicted_files::FileView;
use etcdsh_core::frontend::script_dry_run::{ScriptDryRun, is_dry_run_forced};
use etcdsh_core::observe::call::script::ScriptRuns;
use etcdsh_core::profile::{self, SettingLayers};
use etcdsh_core::units::{UtcTimestamp, escape_text};
use etcdsh_core::value::Record;
use parking_lot::Mutex;

use crate::script::capabilities::{CheckedScript, GrantedCapabilities};
use crate::script::cluster::SelectedCluster;
use crate::script::error::{EngineResult, to_engine_error};
use crate::script::failed_run::FailedRun;
use crate::script::screens::{LastScreen, LoggedResults, PendingLog, ScriptAudience};
use crate::script::script_io::ScriptIo;
use crate::script::simulation::Simulation;
use crate::script::stop_reason::StopReason;
use crate::terminal::interrupt::InterruptState;

/// Returns an environment variable.
pub type EnvFn = Box<dyn Fn(&str) -> Option<String> + Send + Sync>;
/// Writes one line of a script's output.
pub type PrintFn = Box<dyn Fn(&str) -> io::Result<()> + Send + Sync>;
/// Handles the events of a running operation.
pub type EventFn = Box<dyn Fn(&OperationEvent) + Send + Sync>;

/// Settings and output functions of a session.
pub struct SessionSetup {
    /// Directories of the caller.
    pub dirs: CallerDirs,
    /// Environment of the caller.
    pub env: EnvFn,
    /// Connection flags of the command line.
    pub flags: Record,
    /// Capabilities of the script.
    pub capabilities: GrantedCapabilities,
    /// Arguments of the script.
    pub args: Vec<String>,
    /// Values of `--set`.
    pub opts: Vec<(String, String)>,
    /// Path of the script file.
    pub script_path: Option<String>,
    /// Memory limit in bytes; by default a part of the free memory.
    pub memory: Option<u64>,
    /// Output of `print`.
    pub print: PrintFn,
    /// Output of `debug`.
    pub debug: PrintFn,
    /// Handler for the events of operations.
    pub events: EventFn,
}

/// State shared by all functions of an engine.
pub struct ScriptSession {
    /// Settings and output functions.
    pub setup: SessionSetup,
    /// Interrupt state.
    pub interrupt: Arc<InterruptState>,
    pub last_screen: LastScreen,
    pub logged_results: LoggedResults,
    pub(super) pending_log: PendingLog,
    pub(super) selected: SelectedCluster,
    pub(crate) failed_run: FailedRun,
    pub audience: OnceLock<ScriptAudience>,
    driver: Mutex<Option<Arc<OperationRunner>>>,
    /// Reason why output can no longer be written.
    unwritable: OnceLock<StopReason>,
    /// Number of the running evaluation, and of the last one that exceeded the memory limit.
    evaluation: AtomicU64,
    exhausted: AtomicU64,
    has_printed: AtomicBool,
    pub(crate) dry_run: ScriptDryRun,
    /// The script, if the session runs exactly one.
    pub script: OnceLock<CheckedScript>,
    /// The runs of that script.
    pub runs: ScriptRuns,
    /// True once an operation has been called that may change something.
    pub(crate) has_effect: AtomicBool,
    /// True once a dry run has skipped a call whose capability is missing.
    pub(super) has_skipped_forbidden: AtomicBool,
    /// Value of the option `dry_run`, once `options` has read it.
    declared_dry_run: OnceLock<bool>,
    script_io: OnceLock<Arc<dyn ScriptIo>>,
    /// The replay or test that this session belongs to, and whether it runs the test itself.
    simulation: OnceLock<(Arc<Simulation>, bool)>,
    started: Instant,
}

impl ScriptSession {
    /// Creates a session. Nothing is started or connected yet.
    pub fn new(setup: SessionSetup, interrupt: Arc<InterruptState>) -> Arc<Self> {
        Arc::new(ScriptSession {
            setup,
            interrupt,
            last_screen: LastScreen::default(),
            logged_results: LoggedResults::default(),
            pending_log: PendingLog::default(),
            selected: SelectedCluster::default(),
            failed_run: FailedRun::default(),
            audience: OnceLock::new(),
            driver: Mutex::new(None),
            unwritable: OnceLock::new(),
            evaluation: AtomicU64::new(0),
            exhausted: AtomicU64::new(0),
            has_printed: AtomicBool::new(false),
            dry_run: ScriptDryRun::default(),
            script: OnceLock::new(),
            runs: ScriptRuns::default(),
            has_effect: AtomicBool::new(false),
            has_skipped_forbidden: AtomicBool::new(false),
            declared_dry_run: OnceLock::new(),
            script_io: OnceLock::new(),
            simulation: OnceLock::new(),
            started: Instant::now(),
        })
    }

    /// Returns who follows the script; unless that was set, the user of the interactive shell.
    pub fn audience(&self) -> ScriptAudience {
        self.audience.get().copied().unwrap_or(ScriptAudience {
            sees_results: true,
            may_see_value: true,
            has_confirmed: false,
        })
    }

    /// Returns the driver. It starts on first use, because scripts without network access need no threads.
    ///
    /// # Errors
    /// The threads could not be started.
    pub fn driver(&self) -> Result<Arc<OperationRunner>> {
        let mut driver = self.driver.lock();
        if let Some(running) = &*driver {
            return Ok(Arc::clone(running));
        }

        let replay = self.simulation().and_then(|simulation| simulation.replay().cloned());
        let started = Arc::new(OperationRunner::new()?.with_replay(replay));
        *driver = Some(Arc::clone(&started));
        Ok(started)
    }

    /// Returns the profile of a cluster. For a file, it is the one that the session would use without that file.
    pub fn find_current_profile(&self, source: &DataSource) -> Option<profile::Profile> {
        if !matches!(source, DataSource::File(_)) {
            return source.profile().cloned();
        }

        let flags = self.setup.flags.get("profile").map(|name| ("profile", name.clone())).into_iter().collect();
        self.resolve_with_environment(flags).ok()?.profile().cloned()
    }

    /// Resolves the cluster or file that flags, the environment and `config.toml` select.
    ///
    /// # Errors
    /// A setting is unknown or invalid. The error names its source.
    pub fn resolve_with_environment(&self, flags: Record) -> Result<DataSource> {
        let flags = self.redirect_settings(flags)?;
        DataSource::from_layers(SettingLayers { flags, env: &self.setup.env, shell: None }, &self.setup.dirs)
    }

    /// Resolves a cluster or file that a script names. The script must reach the same cluster from every shell, so
    /// environment and flags are ignored. Only the password of a profile may come from the environment.
    ///
    /// # Errors
    /// A setting is unknown or invalid. The error names its source.
    pub fn resolve_source(&self, settings: Record) -> Result<DataSource> {
        let settings = self.redirect_settings(settings)?;
        let has_profile = settings.get("profile").is_some() || selects_multiple_clusters(&settings);
        let env = |name: &str| if has_profile && name == profile::PASSWORD { (self.setup.env)(name) } else { None };

        DataSource::from_layers(SettingLayers { flags: settings, env: &env, shell: None }, &self.setup.dirs)
            .map(DataSource::without_discovery)
    }
}

/// Arguments of the script.
impl ScriptSession {
    /// Records whether the options of the script ask for a dry run.
    pub fn declare_dry_run(&self, is_dry: bool) {
        self.declared_dry_run.get_or_init(|| is_dry);
    }

    /// Reports whether the script is to change nothing: by a variable, by its options, or else by a word among its arguments.
    pub fn is_dry_run(&self) -> bool {
        if is_dry_run_forced(&self.setup.dirs) {
            return true;
        }
        if let Some(is_dry) = self.declared_dry_run.get() {
            return *is_dry;
        }

        let mut options = self.setup.opts.iter().map(|(name, _)| format!("--{name}"));
        self.setup.args.iter().any(|word| is_dry_run_flag(word)) || options.any(|name| is_dry_run_flag(&name))
    }

    pub(super) fn view_files(&self) -> FileView<'_> {
        let view = self.dry_run.view_files(&self.setup.dirs, |line| self.debug(line));
        FileView { outer: self.simulation().map(|simulation| &simulation.files), is_dry_run: self.is_dry_run(), ..view }
    }
}

/// The clock and other I/O.
impl ScriptSession {
    /// Replaces the real clock, files, programs, network and user input. Only the first call counts.
    pub fn replace_io(&self, script_io: Arc<dyn ScriptIo>) {
        self.script_io.get_or_init(|| script_io);
    }

    /// Confines a new session to a recording or a sandbox.
    pub fn begin_simulation(&self, simulation: Arc<Simulation>, is_test: bool) {
        self.replace_io(simulation.clone());
        self.simulation.get_or_init(|| (simulation, is_test));
    }

    pub fn simulation(&self) -> Option<&Arc<Simulation>> {
        self.simulation.get().map(|(simulation, _)| simulation)
    }

    pub fn is_test(&self) -> bool {
        matches!(self.simulation.get(), Some((_, true)))
    }

    fn redirect_settings(&self, settings: Record) -> Result<Record> {
        match self.simulation() {
            Some(simulation) => simulation.redirect_settings(settings),
            None => Ok(settings),
        }
    }

    /// Returns the replacement for real I/O, if there is one.
    pub fn script_io(&self) -> Option<&dyn ScriptIo> {
        self.script_io.get().map(Arc::as_ref)
    }

    /// Returns the current time.
    pub fn now(&self) -> UtcTimestamp {
        self.script_io().map_or_else(UtcTimestamp::now, ScriptIo::now)
    }

    /// Returns the time since some start. Setting the system clock does not change it.
    pub fn read_stopwatch(&self) -> Duration {
        match self.script_io() {
            Some(script_io) => Duration::from_nanos(script_io.now().0.unsigned_abs()),
            None => self.started.elapsed(),
        }
    }
}

/// Output, and reasons to stop.
impl ScriptSession {
    /// Writes a line of a script's output. It may contain data from the store, so control characters are escaped.
    pub fn print(&self, text: &str) {
        self.flush_log();
        self.has_printed.store(true, Ordering::Relaxed);
        if let Err(error) = (self.setup.print)(&escape_text(text)) {
            let _ = self.unwritable.set(match error.kind() {
                // The reader has exited, as `head` does.
                io::ErrorKind::BrokenPipe => StopReason::OutputClosed,
                _ => StopReason::OutputFailed(error.to_string()),
            });
        }
    }

    /// Reports whether the script has printed anything.
    pub fn has_printed(&self) -> bool {
        self.has_printed.load(Ordering::Relaxed)
    }

    /// Writes a line for `debug`.
    pub fn debug(&self, text: &str) {
        self.flush_log();
        // Write errors are ignored, because they could not be reported.
        let _ = (self.setup.debug)(&escape_text(text));
    }

    /// Returns the reason to stop the running evaluation, if there is one.
    pub fn stop_reason(&self) -> Option<StopReason> {
        if self.interrupt.is_cancelled() {
            Some(StopReason::Interrupted(None))
        } else if self.exhausted.load(Ordering::Relaxed) == self.evaluation.load(Ordering::Relaxed).max(1) {
            Some(StopReason::MemoryExceeded)
        } else if self.interrupt.is_cleaning() {
            None
        } else {
            self.lost_output_reason()
        }
    }

    /// Starts a new evaluation and returns its number.
    pub fn new_evaluation(&self) -> u64 {
        self.evaluation.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Records that an evaluation exceeded the memory limit.
    pub fn mark_memory_exceeded(&self, evaluation: u64) {
        self.exhausted.store(evaluation, Ordering::Relaxed);
    }

    /// Returns the reason why output was lost, if it was.
    pub fn lost_output_reason(&self) -> Option<StopReason> {
        self.unwritable.get().cloned()
    }

    /// Sleeps, unless Ctrl-C interrupts it.
    ///
    /// # Errors
    /// The evaluation was interrupted.
    pub fn sleep_interruptibly(&self, span: Duration) -> EngineResult<()> {
        self.flush_log();
        if self.script_io().is_some_and(|other| other.skip_time(span)) {
            return Ok(());
        }

        let driver = self.driver().map_err(|error| to_engine_error(error, self, None))?;
        let token = self.interrupt.stop_token();
        let interrupted = driver.block_on(async { tokio::time::timeout(span, token.cancelled()).await }).is_ok();
        if interrupted { Err(StopReason::Interrupted(None).into_error()) } else { Ok(()) }
    }
}
