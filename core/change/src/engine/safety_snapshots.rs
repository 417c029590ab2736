//! Encrypts the snapshots that a change has saved without being asked. That waits for the end of the change, so that
//! resuming it needs no private key.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};

use etcdsh_base::error::{Error, Result};
use etcdsh_base::file::{FileWriteError, NewFile};
use etcdsh_base::units::ByteSize;
use etcdsh_base::value::{Record, Value};
use etcdsh_observe::file_source::fetch::hash_file;
use etcdsh_observe::local_history::snapshots::{encrypted_path, is_generated_path};
use etcdsh_storage::format::encryption::Recipients;

use super::Executor;
use super::journal::{JournalEntry, RunJournal};
use crate::report::ChangeReport;
use crate::resume::list_begun;

impl Executor<'_> {
    /// The change is done, so a failure is only a warning.
    pub(super) async fn encrypt_snapshots(&self, journal: &RunJournal, report: &mut ChangeReport) {
        let keys = &self.cluster.profile().encrypt_to;
        if keys.is_empty() || self.plan().resume_args.get("snapshot_first") == Some(&Value::Bool(true)) {
            return;
        }

        for path in self.list_own_snapshots() {
            let from = path.to_string_lossy();
            let replace = async {
                let file = encrypt_file(&path, Recipients::parse(keys)?).await?;
                journal.write_entry(JournalEntry::Encrypted { from: &from, file: &file })?;
                std::fs::remove_file(&path).map_err(|source| FileWriteError::from_io("remove", &path, source))?;
                Ok::<_, Error>(file)
            };

            match replace.await {
                Ok(file) => {
                    let to = encrypted_path(&path).to_string_lossy().into_owned();
                    rename_snapshot(report, &from, &to, &file);
                }
                Err(error) => self.ctx.warn(format!("{from} stays unencrypted: {}", error.to_single_line())),
            }
        }
    }

    /// Lists the snapshots of this run and of those that it resumes, except files that the user has named.
    fn list_own_snapshots(&self) -> BTreeSet<PathBuf> {
        let earlier = self.ctx.resume_state().into_iter().flat_map(list_begun).map(|(action, _)| action);
        let actions = self.plan().actions().cloned().chain(earlier);

        let named = self.plan().resume_args.get("backup").and_then(Value::as_text).map(Path::new);
        let is_own = |path: &PathBuf| {
            is_generated_path(&self.ctx.caller_dirs().state, path) && named != Some(path) && path.exists()
        };
        actions.filter_map(|action| action.saved_snapshot().map(Path::to_owned)).filter(is_own).collect()
    }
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
    let size = tokio::task::spawn_blocking(write).await.map_err(Error::internal)??;

    let sum = Value::from(hash_file(&to).await.map_err(|source| FileWriteError::from_io("read", &to, source))?);
    let path = Value::from(&*to.to_string_lossy());
    let fields = [("path", path), ("size", Value::Size(size.0)), ("sha256", sum.clone()), ("file_sha256", sum)];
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
