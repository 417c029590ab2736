//! Files as a dry run or a test would have left them, so that later steps of the script see the earlier ones.
//!
//! Operations such as `snapshot save` really write in a dry run, because later steps read their files. Where they would
//! replace something, or their directory is only predicted, they get a temporary path. So do all if a variable forces the
//! dry run.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use etcdsh_base::args::Kind;
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::Result;
use etcdsh_base::file::{FileWriteError, StagingDir};
use etcdsh_base::value::{Record, Value};
use etcdsh_observe::call::operation::CatalogueEntry;
use etcdsh_observe::call::spec::Capability;
use parking_lot::Mutex;

use super::output_paths::{OutputPath, list_output_paths};
use super::script_dry_run::is_dry_run_forced;

/// The files as one script sees them.
pub struct FileView<'v> {
    pub dirs: &'v CallerDirs,
    /// The predictions of its dry run.
    pub own: &'v PredictedFiles,
    /// Those of the test or replay around it.
    pub outer: Option<&'v PredictedFiles>,
    pub outputs: &'v WrittenOutputs,
    pub is_dry_run: bool,
    pub log: Box<dyn Fn(&str) + 'v>,
}

/// What would be at a path.
#[derive(Clone, PartialEq, Eq)]
pub enum PredictedFile {
    Absent,
    Directory,
    Content(Vec<u8>),
    /// What is really at this path.
    OnDisk(PathBuf),
}

/// The paths that differ from the disk.
#[derive(Default)]
pub struct PredictedFiles(Mutex<BTreeMap<PathBuf, PredictedFile>>);

impl PredictedFiles {
    pub fn insert(&self, path: &Path, file: PredictedFile) {
        self.0.lock().insert(path.to_owned(), file);
    }

    pub fn remove(&self, path: &Path) {
        self.0.lock().remove(path);
    }
}

/// What the operations of a dry run have really written.
#[derive(Default)]
pub struct WrittenOutputs {
    temporary: Mutex<Vec<StagingDir>>,
    /// The paths that did not exist before.
    created: Mutex<BTreeSet<PathBuf>>,
    /// Those of them that the real run would not replace.
    obstacles: Mutex<Vec<PathBuf>>,
    /// True once a program was skipped, which may move any file out of the way.
    has_skipped_program: AtomicBool,
}

impl WrittenOutputs {
    pub fn note_skipped_program(&self) {
        self.has_skipped_program.store(true, Ordering::Relaxed);
    }

    pub fn remove_temporary(&self) {
        self.temporary.lock().clear();
    }

    /// Removes the files that would make the real run fail. A directory may be in use, so it is only named.
    pub fn remove_obstacles(&self, view: &FileView<'_>) {
        let obstacles = std::mem::take(&mut *self.obstacles.lock());
        for path in obstacles.iter().filter(|path| path.exists()) {
            if std::fs::remove_file(path).is_ok() {
                continue;
            }
            let path = path.display();
            (view.log)(&format!(
                "warning: the dry run has created {path}; a real run with that path fails until you remove it"
            ));
        }
    }

    pub fn has_created(&self, path: &Path) -> bool {
        self.created.lock().contains(path)
    }
}

/// Lists the predictions of the dry run, and then those of the test or replay around it.
fn list_layers<'v>(view: &FileView<'v>) -> impl Iterator<Item = &'v PredictedFiles> {
    std::iter::once(view.own).chain(view.outer)
}

/// Returns what a script sees at a path.
pub fn find_file(view: &FileView<'_>, path: &Path) -> PredictedFile {
    let predicted = list_layers(view).find_map(|files| files.0.lock().get(path).cloned());
    predicted.unwrap_or_else(|| PredictedFile::OnDisk(path.to_owned()))
}

/// Lists the paths in a directory that have a prediction.
pub fn list_predicted(view: &FileView<'_>, directory: &Path) -> BTreeSet<PathBuf> {
    let mut paths = BTreeSet::new();
    for files in list_layers(view) {
        paths.extend(files.0.lock().keys().filter(|path| path.parent() == Some(directory)).cloned());
    }
    paths
}

/// Puts temporary paths into the arguments of an operation: those of earlier calls, and new ones for its outputs.
pub fn redirect_paths(view: &FileView<'_>, entry: &CatalogueEntry, args: &mut Record) -> Result<()> {
    if !view.is_dry_run && view.outer.is_none() {
        return Ok(());
    }

    let outputs = list_output_paths(entry, args);
    for param in entry.all_params().filter(|param| matches!(param.kind, Kind::Path | Kind::List(Kind::Path))) {
        let values = match args.get_mut(param.name) {
            Some(Value::List(items)) => items.iter_mut().collect(),
            value => Vec::from_iter(value),
        };
        for value in values {
            redirect_input(view, value);
            stage_input(view, entry, value)?;
        }
    }

    for output in outputs {
        if let Some(temporary) = redirect_output(view, &output)? {
            args.insert(output.argument, temporary.to_string_lossy().into_owned());
        }
    }
    Ok(())
}

/// Replaces a path whose content an earlier call has written elsewhere.
pub fn redirect_input(view: &FileView<'_>, value: &mut Value) {
    let Some(path) = value.as_text().map(|path| view.dirs.absolute_path(path)) else { return };

    if let PredictedFile::OnDisk(actual) = find_file(view, &path)
        && actual != path
    {
        *value = actual.to_string_lossy().into_owned().into();
    }
}

/// Gives an operation a copy of what is only predicted. It would find nothing, or the content from an earlier run.
fn stage_input(view: &FileView<'_>, entry: &CatalogueEntry, value: &mut Value) -> Result<()> {
    let Some(path) = value.as_text().map(|path| view.dirs.absolute_path(path)) else { return Ok(()) };
    let content = match find_file(view, &path) {
        PredictedFile::Content(content) => Some(content),
        PredictedFile::Directory if entry.spec.capability == Capability::Read && !path.exists() => None,
        _ => return Ok(()),
    };

    let staged = StagingDir::create_beside(&view.dirs.state.join("input"))?;
    let copy = staged.path().join(path.file_name().unwrap_or_default());
    let created = match content {
        Some(content) => std::fs::write(&copy, content),
        None => std::fs::create_dir(&copy),
    };
    created.map_err(|source| FileWriteError::from_io("create", &copy, source))?;

    *value = copy.to_string_lossy().into_owned().into();
    view.outputs.temporary.lock().push(staged);
    Ok(())
}

/// Returns the temporary path for an output, if it needs one.
fn redirect_output(view: &FileView<'_>, output: &OutputPath) -> Result<Option<PathBuf>> {
    let path = view.dirs.absolute_path(&output.path);
    let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else { return Ok(None) };

    let file = find_file(view, &path);
    let is_predicted =
        file != PredictedFile::OnDisk(path.clone()) || find_file(view, directory) == PredictedFile::Directory;
    if !is_predicted && !view.is_dry_run {
        return Ok(None);
    }
    if !is_predicted && path.symlink_metadata().is_err() && !is_dry_run_forced(view.dirs) {
        if !output.is_replaced {
            view.outputs.obstacles.lock().push(path.clone());
        }
        view.outputs.created.lock().insert(path);
        return Ok(None);
    }

    if would_be_refused(&file, output) {
        if !view.outputs.has_skipped_program.load(Ordering::Relaxed) {
            return Err(FileWriteError::Exists { path }.into());
        }
        (view.log)(&format!("warning: the real run would fail if {} still exists", path.display()));
    }

    // The user has chosen this file system for the data, for its space or its protection.
    let existing = directory.ancestors().find(|ancestor| ancestor.is_dir()).unwrap_or(directory);
    let staged = StagingDir::create_beside(&existing.join(name))?;
    let temporary = staged.path().join(name);
    (view.log)(&format!("dry run: a temporary path is written in place of {}", path.display()));

    view.own.insert(staged.path(), PredictedFile::Absent);
    view.own.insert(&path, PredictedFile::OnDisk(temporary.clone()));
    view.outputs.temporary.lock().push(staged);
    Ok(Some(temporary))
}

/// Returns whether the real call would fail because of what is at its path. An empty data directory is accepted.
fn would_be_refused(file: &PredictedFile, output: &OutputPath) -> bool {
    match file {
        PredictedFile::Absent | PredictedFile::Directory => false,
        PredictedFile::Content(_) => !output.is_replaced,
        PredictedFile::OnDisk(path) => match path.read_dir() {
            Ok(mut entries) => entries.next().is_some(),
            Err(_) => !output.is_replaced && path.symlink_metadata().is_ok(),
        },
    }
}
