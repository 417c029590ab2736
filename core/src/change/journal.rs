//! The journal of a run: a file of JSON lines. Each line is on disk before the next action starts. So the planned steps and their outcomes
//! survive a crash of this program or its machine. The journal holds IDs, names and revisions, but never a secret or a value.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde::Serialize;

use crate::change::guard::RefusalCode;
use crate::change::plan::{ChangePlan, PlanStep};
use crate::error::{Error, ErrorInfo, Result};
use crate::file::sync_folder;
use crate::units::{UtcTimestamp, format_rfc3339};
use crate::value::Value;

/// An open journal.
pub struct RunJournal {
    id: String,
    path: PathBuf,
    file: File,
}

#[derive(Serialize)]
struct JournalLine<'a> {
    time: String,
    #[serde(flatten)]
    entry: JournalEntry<'a>,
}

/// One line of a journal.
#[derive(Debug, Serialize)]
#[serde(tag = "entry", rename_all = "snake_case")]
pub enum JournalEntry<'a> {
    /// The plan that is about to be executed.
    Plan {
        /// The plan.
        plan: &'a ChangePlan,
        /// The refusals that the user allowed.
        allow: &'a [RefusalCode],
        /// The interrupted run that this one resumes.
        resumes: Option<&'a str>,
    },
    /// A step is about to be executed. This is written before anything is sent.
    Intent {
        /// Its position, counted from one.
        number: usize,
        /// The step.
        step: &'a PlanStep,
    },
    /// The outcome of a step.
    Outcome {
        /// Its position, counted from one.
        number: usize,
        /// The step. A step that was already done has no intent.
        step: &'a PlanStep,
        /// The outcome's word.
        outcome: &'a str,
        /// Details.
        detail: &'a str,
        /// Values for the report.
        result: &'a Option<Value>,
    },
    /// The run is over.
    End {
        /// Set if every step was done.
        ok: bool,
        /// The error code, if the run failed.
        code: Option<&'a str>,
    },
}

impl JournalEntry<'_> {
    /// Formats the entry as a line of a journal, with the current time.
    pub(crate) fn into_line(self) -> Result<String> {
        let line = JournalLine { time: format_rfc3339(UtcTimestamp::now().0), entry: self };
        let mut text = serde_json::to_string(&line).map_err(Error::internal)?;
        text.push('\n');
        Ok(text)
    }
}

impl RunJournal {
    /// Creates a journal in the user's state folder.
    ///
    /// # Errors
    /// The file cannot be created; nothing has been changed then.
    pub fn create(state: &Path, operation: &str) -> Result<Self> {
        let folder = journal_folder(state);
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |source| Error::from(JournalFailed { path, source })
        };
        DirBuilder::new().recursive(true).mode(0o700).create(&folder).map_err(failed(&folder))?;
        let id = format!(
            "{}-{}-{:04x}",
            format_file_time(),
            operation.replace(' ', "-"),
            crate::random::random_number() & 0xffff
        );
        let path = folder.join(format!("{id}.jsonl"));
        let mut options = OpenOptions::new();
        let file = options.append(true).create_new(true).mode(0o600).open(&path).map_err(failed(&path))?;
        // The name of the file must survive a crash too.
        sync_folder(&folder).map_err(failed(&folder))?;
        // The lock shows readers that the run is active. No other process can hold it yet.
        file.lock().map_err(failed(&path))?;
        Ok(RunJournal { id, path, file })
    }

    /// Writes a line, and waits until it is on disk.
    ///
    /// # Errors
    /// The disk is full or broken.
    pub fn write_entry(&mut self, entry: JournalEntry<'_>) -> Result<()> {
        let text = entry.into_line()?;
        let written = self.file.write_all(text.as_bytes()).and_then(|()| self.file.sync_data());
        written.map_err(|source| JournalFailed { path: self.path.clone(), source }.into())
    }

    /// Returns the ID of the run.
    pub fn run_id(&self) -> &str {
        &self.id
    }

    /// Returns the path of the journal.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Returns the folder of journals in a state folder.
pub(super) fn journal_folder(state: &Path) -> PathBuf {
    state.join("changes")
}

/// The format of times in file names, which sorts by time.
pub(super) const FILE_TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

pub(super) fn format_file_time() -> String {
    chrono::Utc::now().format(FILE_TIME_FORMAT).to_string()
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot write the journal {}", path.display())]
#[info(code = "journal_failed")]
#[help("a change needs a journal; free space there, or set XDG_STATE_HOME to another folder")]
pub struct JournalFailed {
    path: PathBuf,
    source: std::io::Error,
}
