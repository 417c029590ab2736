//! Encrypts the snapshots that a change has saved without being asked. That waits until the run is closed, so that a
//! repair needs no private key.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};

use etcdsh_base::concurrent::spawn_blocking;
use etcdsh_base::error::Result;
use etcdsh_base::file::{FileWriteError, NewFile};
use etcdsh_base::units::ByteSize;
use etcdsh_base::value::{Record, Value};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::file_source::fetch::hash_file;
use etcdsh_observe::local_history::runs::{RunRecord, RunState, list_runs};
use etcdsh_observe::local_history::snapshots::{encrypted_path, is_generated_path};
use etcdsh_observe::snapshot::form::list_profile_keys;
use etcdsh_storage::format::encryption::Recipients;

use super::Executor;
use super::journal::{JournalEntry, RunJournal};
use crate::ChangePlan;
use crate::report::ChangeReport;
use crate::unfinished::parse_actions;

/// Stores the public keys of a run, because `change abandon` has no profile.
pub(super) fn record_recipients(ctx: &CallContext<'_>, plan: &ChangePlan, journal: &RunJournal) -> Result<()> {
    let keys = list_profile_keys(ctx);
    if keys.is_empty() || plan.actions().all(|action| action.saved_snapshot().is_none()) {
        return Ok(());
    }
    journal.write_entry(JournalEntry::Recipients { keys })
}

impl Executor<'_> {
    pub(super) async fn encrypt_snapshots(&self, journal: RunJournal, report: &mut ChangeReport) {
        // Writes are frequent, and need not read all journals.
        let is_new_write = self.plan().only_writes_keys() && self.ctx.resume_state().is_none();
        if list_profile_keys(self.ctx).is_empty() || is_new_write {
            return;
        }

        // This releases its lock, so that entries can be added as for any other run.
        let id = journal.run_id().to_owned();
        drop(journal);

        for (from, file) in Box::pin(encrypt_closed_snapshots(self.ctx, &id)).await {
            rename_snapshot(report, &from.to_string_lossy(), &encrypted_path(&from).to_string_lossy(), &file);
        }
    }
}

/// Encrypts the snapshots of a closed run, and of those that it has resumed or superseded. Returns each old path with
/// the fields of its new file. The run is over, so a failure is only a warning.
pub async fn encrypt_closed_snapshots(ctx: &CallContext<'_>, id: &str) -> Vec<(PathBuf, Record)> {
    let state = &ctx.caller_dirs().state;
    let runs = list_runs(state);
    let (open, closed): (Vec<_>, Vec<_>) =
        runs.iter().partition(|run| run.state.is_resumable() || run.state == RunState::Running);
    let closed = select_related(&closed, id);

    let saved: BTreeSet<_> = closed.iter().flat_map(|run| list_snapshots(run)).collect();
    let mut encrypted = Vec::new();
    for path in saved {
        let is_plain = is_generated_path(state, &path) && path.extension() == Some("db".as_ref()) && path.exists();
        let is_needed = open.iter().any(|run| run.resume_args.values().any(|value| value.as_str() == path.to_str()));
        if !is_plain || is_needed {
            continue;
        }

        let owners: Vec<_> = closed.iter().copied().filter(|run| list_snapshots(run).contains(&path)).collect();
        let recorded = owners.iter().map(|run| run.encrypt_to.as_slice());
        let Some(keys) = [list_profile_keys(ctx)].into_iter().chain(recorded).find(|keys| !keys.is_empty()) else {
            continue;
        };

        match replace_snapshot(&path, keys, &owners).await {
            Ok(file) => encrypted.push((path, file)),
            Err(error) => ctx.warn(format!("{} stays unencrypted: {}", path.display(), error.to_single_line())),
        }
    }
    encrypted
}

/// Selects a run, and those that it has resumed or superseded, directly or not. The newest run is first.
fn select_related<'r>(runs: &[&'r RunRecord], id: &str) -> Vec<&'r RunRecord> {
    let mut related: Vec<&RunRecord> = Vec::new();
    for &run in runs {
        let is_closed_by = |later: &&RunRecord| {
            later.resumes.as_ref() == Some(&run.id) || run.superseded_by.as_ref() == Some(&later.id)
        };
        if run.id == id || related.iter().any(is_closed_by) {
            related.push(run);
        }
    }
    related
}

fn list_snapshots(run: &RunRecord) -> Vec<PathBuf> {
    parse_actions(&run.planned).iter().filter_map(|action| action.saved_snapshot().map(Path::to_owned)).collect()
}

/// Replaces a snapshot with an encrypted file, and notes that in the journals of its runs.
async fn replace_snapshot(path: &Path, keys: &[String], runs: &[&RunRecord]) -> Result<Record> {
    let file = encrypt_file(path, Recipients::parse(keys)?).await?;
    for run in runs {
        RunJournal::close(run, JournalEntry::Encrypted { from: &path.to_string_lossy(), file: &file })?;
    }

    std::fs::remove_file(path).map_err(|source| FileWriteError::from_io("remove", path, source))?;
    Ok(file)
}

/// Writes an encrypted copy, and returns the fields of a saved snapshot that differ for it.
async fn encrypt_file(path: &Path, recipients: Recipients) -> Result<Record> {
    let from = path.to_owned();
    let to = encrypted_path(path);
    let mut new = NewFile::create(&to, true)?;
    let write = move || {
        let copy = || {
            let mut writer = recipients.encrypt(File::options().write(true).open(new.part_path())?)?;
            std::io::copy(&mut File::open(&from)?, &mut writer)?;
            writer.finish()?.metadata()
        };
        let size = copy().map_err(|source| FileWriteError::from_io("write", new.path(), source))?.len();
        new.finish().map(|()| ByteSize::new(size))
    };
    let size = spawn_blocking(write).await??;

    let sum = Value::from(hash_file(&to).await.map_err(|source| FileWriteError::from_io("read", &to, source))?);
    let path = Value::from(&*to.to_string_lossy());
    let fields = [("path", path), ("size", Value::Size(size.0)), ("file_sha256", sum)];
    Ok(fields.into_iter().collect())
}

fn rename_snapshot(report: &mut ChangeReport, from: &str, to: &str, file: &Record) {
    for step in report.steps.iter_mut().filter(|step| step.detail.contains(from)) {
        step.detail = step.detail.replace(from, to);
        for (name, new) in file.iter() {
            if let Some(value) = step.result.as_mut().and_then(|result| result.as_record_mut()?.get_mut(name)) {
                value.clone_from(new);
            }
        }
    }
}
