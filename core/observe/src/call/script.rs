//! What a script lends to its calls: the state of its dry run, the list of its runs, and the programs of a test.

use std::any::Any;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use etcdsh_base::member::Member;
use etcdsh_base::value::Record;
use etcdsh_client::profile::{HostsConfig, Profile};
use etcdsh_host::tls_files::{FileContent, FileWrite, PlannedFiles, TlsHost};
use parking_lot::Mutex;

use crate::call::context::CallContext;
use crate::call::spec::OperationSpec;

/// What the changes of one script would have done.
#[derive(Default)]
pub struct ScriptPrediction {
    /// The effects on each cluster. Their type belongs to `prediction`, because a call knows nothing of views.
    pub(crate) clusters: OnceLock<Box<dyn Any + Send + Sync>>,
    /// The hosts of each profile to which a change would have added one.
    hosts: Mutex<HashMap<String, Option<HostsConfig>>>,
    /// The content of files by their host and path; none for one that would be removed.
    files: Mutex<HashMap<(String, String), Option<FileContent>>>,
    /// The backups that would be saved or deleted. Their type belongs to the crate of backups.
    pub backups: OnceLock<Box<dyn Any + Send + Sync>>,
}

/// The part of a call in the dry run of its script.
#[derive(Clone, Copy)]
pub struct PredictionUse<'p> {
    pub script: &'p ScriptPrediction,
    /// True if the real run of the script would make this change, and false if it only reads or previews.
    pub is_step: bool,
}

impl PredictionUse<'_> {
    /// Keeps the hosts of a profile for the later calls, if the real run would store them.
    pub fn record_hosts(self, profile: &Profile) {
        if self.is_step {
            self.script.hosts.lock().insert(profile.display_name(), profile.hosts.clone());
        }
    }

    /// Keeps the content of a file for the later calls, if the real run would write it.
    pub fn record_file(self, machine: &str, file: &FileWrite) {
        if self.is_step {
            self.script.files.lock().insert((machine.to_owned(), file.path.clone()), file.content.clone());
        }
    }

    /// Replaces the content of a file by the one that the earlier steps would have given it.
    pub fn predict_file(self, machine: &str, path: &str, real: Option<FileContent>) -> Option<FileContent> {
        self.script.files.lock().get(&(machine.to_owned(), path.to_owned())).cloned().unwrap_or(real)
    }

    /// Gives a profile the hosts that the earlier steps would have added.
    pub fn predict_profile(self, profile: &mut Profile) {
        if let Some(hosts) = self.script.hosts.lock().get(&profile.display_name()) {
            profile.hosts.clone_from(hosts);
        }
    }
}

impl CallContext<'_> {
    /// Lists the files that the earlier steps of a script's dry run would have written on a host.
    pub fn list_predicted_files(&self, host: &TlsHost) -> PlannedFiles {
        let Some(prediction) = self.prediction else { return PlannedFiles::new() };

        let files = prediction.script.files.lock();
        let own = files.iter().filter(|((machine, _), _)| *machine == host.machine_name());
        own.map(|((_, path), content)| (path.clone(), content.clone())).collect()
    }
}

/// The runs that the calls of one script or block have started.
#[derive(Default)]
pub struct ScriptRuns {
    started: Mutex<Vec<StartedRun>>,
    /// The number of runs that the user has been told of.
    listed: AtomicUsize,
}

/// A run, with the names that its journal lacks.
#[derive(Debug, Clone)]
pub struct StartedRun {
    pub journal: PathBuf,
    /// The name of its cluster in messages.
    pub cluster: String,
    pub has_hosts: bool,
    /// The members before the run, unless it leaves them alone.
    pub members: Vec<Member>,
    /// The planned steps in words.
    pub titles: Vec<String>,
}

impl ScriptRuns {
    pub fn add_run(&self, run: StartedRun) {
        self.started.lock().push(run);
    }

    /// Returns all runs, and the number of those that an earlier call has returned.
    pub fn take_for_listing(&self) -> (Vec<StartedRun>, usize) {
        let started = self.started.lock().clone();
        let listed = self.listed.swap(started.len(), Ordering::Relaxed);
        (started, listed)
    }
}

/// Stands in for the user's programs in a test or a replay.
pub trait SimulatedPrograms {
    /// Returns the number of programs that have succeeded.
    fn run_count(&self) -> usize;

    /// Records the program of an operation, which is in the argument `words`, and returns its assumed output.
    fn simulate_program(&self, operation: &OperationSpec, args: &Record) -> AssumedOutput;
}

/// What a simulated program returns.
pub struct AssumedOutput {
    pub status: i64,
    pub stdout: String,
    pub stderr: String,
}
