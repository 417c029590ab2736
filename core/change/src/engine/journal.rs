//! Writes the journal of a run, a file of JSON lines. Each line is on disk before the next action starts. So the
//! planned steps and their outcomes survive a crash of etcdsh or its host. The journal holds IDs, names and revisions,
//! but never a secret or a value.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use etcdsh_base::error::{Error, ErrorInfo, Result};
use etcdsh_base::file::{LockedFile, sync_dir};
use etcdsh_base::random::random_number;
use etcdsh_base::units::{UtcTimestamp, format_rfc3339};
use etcdsh_base::value::{Record, Value};
use etcdsh_client::profile::StoredSelection;
use etcdsh_observe::local_history::format_file_time;
use etcdsh_observe::local_history::runs::{RunRecord, journal_dir};
use etcdsh_observe::refusal::RefusalCode;
use serde::Serialize;

use crate::{ChangePlan, PlanStep};

pub struct RunJournal {
    id: String,
    path: PathBuf,
    file: LockedFile,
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
        plan: &'a ChangePlan,
        /// The refusals that the user allowed.
        allow: &'a [RefusalCode],
        /// The interrupted run that this one resumes.
        resumes: Option<&'a str>,
        /// How the call has selected its cluster.
        selection: Option<StoredSelection>,
    },
    /// A step is about to be executed. This is written before anything is sent.
    Intent {
        /// Its position, counted from one.
        number: usize,
        step: &'a PlanStep,
    },
    /// The outcome of a step.
    Outcome {
        /// Its position, counted from one.
        number: usize,
        /// The step. A step that was already done has no intent.
        step: &'a PlanStep,
        outcome: &'a str,
        detail: &'a str,
        result: &'a Option<Value>,
    },
    End {
        /// Set if every step was done.
        ok: bool,
        /// The error code, if the run failed.
        code: Option<&'a str>,
    },
    /// The public keys, or their files, to which the run's snapshots are encrypted once it is closed.
    Recipients { keys: &'a [String] },
    /// After the end, an encrypted file has replaced a snapshot.
    Encrypted {
        from: &'a str,
        /// The path, size and hash of the new file.
        file: &'a Record,
    },
    /// The user has closed the run without finishing it.
    Abandoned,
    /// What the unfinished run had changed was taken back, by the run itself or by `change undo`.
    Undone,
}

impl JournalEntry<'_> {
    /// Formats the entry as a line of a journal, with the current time.
    pub fn into_line(self) -> Result<String> {
        let line = JournalLine { time: format_rfc3339(UtcTimestamp::now().0), entry: self };
        let mut text = serde_json::to_string(&line).map_err(Error::internal)?;
        text.push('\n');
        Ok(text)
    }
}

impl RunJournal {
    /// Creates a journal in the user's state directory.
    ///
    /// # Errors
    /// The file cannot be created; nothing has been changed then.
    pub fn create(state: &Path, operation: &str) -> Result<Self> {
        let directory = journal_dir(state);
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |source| Error::from(JournalFailed { path, source })
        };
        DirBuilder::new().recursive(true).mode(0o700).create(&directory).map_err(failed(&directory))?;

        let (id, path, file) = create_with_new_id(&directory, operation)?;

        // The name of the file must survive a crash too.
        sync_dir(&directory).map_err(failed(&directory))?;
        // The lock shows readers that the run is active. No other process can hold it yet.
        file.lock().map_err(failed(&path))?;
        Ok(RunJournal { id, path, file: LockedFile(file) })
    }

    /// Adds an entry to a run that has ended, such as the one that closes it.
    ///
    /// # Errors
    /// Its journal cannot be written.
    pub fn close(run: &RunRecord, entry: JournalEntry<'_>) -> Result<()> {
        let path = run.journal.clone();
        let reopen = || {
            let mut file = OpenOptions::new().append(true).open(&path)?;
            file.lock()?;

            // Readers stop at a line that a crash has cut.
            let bytes = std::fs::read(&path)?;
            let lines = bytes.split(|byte| *byte == b'\n');
            let whole = lines.take_while(|line| serde_json::from_slice::<serde_json::Value>(line).is_ok());
            let length: u64 = whole.map(|line| line.len() as u64 + 1).sum();
            file.set_len(length.saturating_sub(1))?;
            file.write_all(b"\n").map(|()| LockedFile(file))
        };

        let file = reopen().map_err(|source| JournalFailed { path: path.clone(), source })?;
        RunJournal { id: run.id.clone(), path, file }.write_entry(entry)
    }

    /// Writes a line, and waits until it is on disk.
    ///
    /// # Errors
    /// The disk is full or broken.
    pub(crate) fn write_entry(&self, entry: JournalEntry<'_>) -> Result<()> {
        let text = entry.into_line()?;
        let written = (&self.file.0).write_all(text.as_bytes()).and_then(|()| self.file.0.sync_data());
        written.map_err(|source| JournalFailed { path: self.path.clone(), source }.into())
    }

    pub fn run_id(&self) -> &str {
        &self.id
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Creates the file of a journal, and returns it with its ID and its path.
///
/// An ID has the time in seconds and four random digits. A script makes dozens of changes in a second, so the first
/// ID may be taken.
fn create_with_new_id(directory: &Path, operation: &str) -> Result<(String, PathBuf, File)> {
    loop {
        let id = format!("{}-{}-{:04x}", format_file_time(), operation.replace(' ', "-"), random_number() & 0xffff);
        let path = directory.join(format!("{id}.jsonl"));

        match OpenOptions::new().append(true).create_new(true).mode(0o600).open(&path) {
            Ok(file) => return Ok((id, path, file)),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(source) => return Err(JournalFailed { path, source }.into()),
        }
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot write the journal {}", path.display())]
#[info(code = "journal_failed")]
#[help(
    "every change requires a journal; free disk space in the state directory, or set XDG_STATE_HOME to another \
     directory"
)]
struct JournalFailed {
    path: PathBuf,
    source: std::io::Error,
}

#[cfg(test)]
mod tests {
    use etcdsh_base::id::ClusterId;
    use etcdsh_base::test_errors::summarize_errors;
    use etcdsh_observe::call::context::ResumeState;
    use etcdsh_observe::fixtures::{TestMemberState, build_member, build_view};
    use etcdsh_observe::local_history::runs::{RunState, find_last_resume, find_run, list_runs, list_unreadable};
    use etcdsh_observe::view::ClusterView;

    use super::*;
    use crate::ChangeAction;
    use crate::actions::save_snapshot::may_have_saved;
    use crate::actions::{DefragmentMember, ProveWrite, RemoveMember};
    use crate::plan::resume::{find_completed_plan, has_done};

    /// Writes a journal: the line of its plan, then these lines.
    fn journal(state: &Path, id: &str, resumes: &str, lines: &[&str]) {
        std::fs::create_dir_all(journal_dir(state)).unwrap();
        let steps = r#"[{"action":"stop_member","id":"b","name":"infra2","reason":"x"},{"action":"defragment","id":"b","reason":"x"}]"#;
        let plan = format!(r#""plan":{{"operation":"defrag","cluster_id":"a","steps":{steps},"again":{{"keep":1}}}}"#);
        let time = format!(r#""time":"2026-11-26T03:15:0{}Z""#, id.len() % 10);
        let resumes = if resumes.is_empty() { "null".to_owned() } else { format!("{resumes:?}") };
        let first = format!(r#"{{{time},"entry":"plan",{plan},"allow":["quorum_at_risk"],"resumes":{resumes}}}"#);
        let text = std::iter::once(first.as_str()).chain(lines.iter().copied()).collect::<Vec<_>>().join("\n");
        std::fs::write(journal_dir(state).join(format!("{id}.jsonl")), text).unwrap();
    }

    const ALREADY: &str = r#"{"time":"t","entry":"outcome","number":1,"outcome":"already","detail":"it was"}"#;
    const INTENT: &str =
        r#"{"time":"t","entry":"intent","number":2,"step":{"action":"defragment","id":"b","reason":"y"}}"#;
    const DONE: &str = r#"{"time":"t","entry":"outcome","number":2,"outcome":"done","detail":"","result":{"freed":5}}"#;

    /// Among this many random numbers of four digits, about 30 pairs are equal.
    #[test]
    fn runs_of_the_same_second_get_their_own_journals() {
        let directory = tempfile::tempdir().unwrap();

        for _ in 0..2000 {
            create_with_new_id(directory.path(), "put").unwrap();
        }

        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 2000);
    }

    #[test]
    fn journal_shows_the_state_of_its_run() {
        let home = tempfile::tempdir().unwrap();
        let state = home.path();
        journal(state, "a", "", &[ALREADY, INTENT]);
        journal(state, "bb", "", &[ALREADY, INTENT, DONE, r#"{"time":"t","entry":"end","ok":true}"#]);
        journal(state, "ccc", "", &[ALREADY, INTENT, DONE, r#"{"time":"t","entry":"end","ok":false}"#]);
        // The host died while writing.
        journal(state, "dddd", "", &[ALREADY, INTENT, r#"{"time":"t","entry":"outcome","number":2,"detail":"ä"#]);
        let cut = std::fs::read(journal_dir(state).join("dddd.jsonl")).unwrap();
        std::fs::write(journal_dir(state).join("dddd.jsonl"), &cut[..cut.len() - 1]).unwrap();
        journal(state, "eeeee", "a", &[r#"{"time":"t","entry":"end","ok":true}"#]);
        std::fs::write(journal_dir(state).join("f.jsonl"), "no journal").unwrap();
        let runs: Vec<_> = list_runs(state)
            .iter()
            .map(|run| format!("{} {} {}", run.id, run.state, run.count_finished_steps()))
            .collect();
        assert_eq!(runs, ["eeeee done 0", "dddd interrupted 1", "ccc stopped 2", "bb done 2", "a resumed 1"]);
        let held = std::fs::File::open(journal_dir(state).join("dddd.jsonl")).unwrap();
        held.lock().unwrap();
        assert_eq!(find_run(state, "dd").unwrap().state, RunState::Running);
        let run = find_run(state, "ccc").unwrap();
        assert_eq!((run.planned.len(), run.allow.as_slice()), (2, ["quorum_at_risk".to_owned()].as_slice()));
        assert_eq!(run.steps[1].result["freed"], 5);
    }

    #[test]
    fn resumed_run_counts_as_running_and_leads_to_its_last_run() {
        let home = tempfile::tempdir().unwrap();
        let state = home.path();
        journal(state, "a", "", &[INTENT]);
        journal(state, "bb", "a", &[INTENT]);
        journal(state, "ccc", "bb", &[ALREADY]);
        journal(state, "dddd", "", &[]);
        let last = |id: &str| find_last_resume(state, find_run(state, id).unwrap()).id;
        assert_eq!(["a", "bb", "ccc", "dddd"].map(last), ["ccc", "ccc", "ccc", "dddd"]);
        let held = std::fs::File::open(journal_dir(state).join("ccc.jsonl")).unwrap();
        held.lock().unwrap();
        let states = ["a", "bb", "ccc", "dddd"].map(|id| find_run(state, id).unwrap().state);
        assert_eq!(states, [RunState::Running, RunState::Running, RunState::Running, RunState::Interrupted]);
    }

    #[test]
    fn abandoning_closes_all_attempts_also_after_a_cut_line() {
        for last in [DONE, "", r#"{"time":"t","entry":"outc"#] {
            let home = tempfile::tempdir().unwrap();
            let state = home.path();
            journal(state, "a", "", &[INTENT]);
            journal(state, "bb", "a", &[INTENT, last]);
            journal(state, "ccc", "", &[INTENT]);

            RunJournal::close(&find_run(state, "bb").unwrap(), JournalEntry::Abandoned).unwrap();
            let states = ["a", "bb", "ccc"].map(|id| find_run(state, id).unwrap().state);
            assert_eq!(states, [RunState::Abandoned, RunState::Abandoned, RunState::Interrupted]);
            assert_eq!(find_run(state, "bb").unwrap().count_finished_steps(), usize::from(last == DONE));
        }
    }

    #[test]
    fn run_is_found_by_a_unique_prefix() {
        let home = tempfile::tempdir().unwrap();
        let state = home.path();
        journal(state, "20261126T031500Z-defrag-1111", "", &[]);
        journal(state, "20261126T031500Z-defrag-1222", "", &[]);
        assert_eq!(find_run(state, "20261126T031500Z-defrag-12").unwrap().id, "20261126T031500Z-defrag-1222");
        std::fs::write(journal_dir(state).join("torn.jsonl"), "{\"time\"").unwrap();
        std::fs::write(journal_dir(state).join("empty.jsonl"), "").unwrap();
        assert_eq!(list_unreadable(state), ["torn"]);
        let wrong = ["2026", "", "20261126T031500Z-defrag-1112", "torn"];
        let wrong = wrong.map(|wanted| find_run(state, wanted).map(drop).unwrap_err());
        insta::assert_snapshot!(summarize_errors(wrong), @r#"
        run_ambiguous (id): "2026"
          help: `change list`
        run_not_found (id): ""
          help: `change list`
        run_not_found (id): "20261126T031500Z-defrag-1112"
          help: 20261126T031500Z-defrag-1111
        run_unreadable (id):
          help:
        "#);
    }

    #[test]
    fn finished_steps_are_known_after_several_interruptions() {
        let home = tempfile::tempdir().unwrap();
        let state = home.path();
        journal(state, "a", "", &[INTENT, DONE]);
        journal(state, "bb", "a", &[ALREADY]);
        let defragment = ChangeAction::from(DefragmentMember::new(etcdsh_base::id::MemberId(0xb)));
        let resume_state = ResumeState::load(state, &find_run(state, "bb").unwrap());
        assert!(has_done(&resume_state, &defragment) && !has_done(&resume_state, &ChangeAction::from(ProveWrite)));
        journal(state, "ccc", "", &[INTENT]);
        assert!(!has_done(&ResumeState::load(state, &find_run(state, "ccc").unwrap()), &defragment));
    }

    #[test]
    fn snapshot_file_is_reused_only_if_the_run_may_have_saved_it() {
        let home = tempfile::tempdir().unwrap();
        let state = home.path();
        let ours = |id: &str| {
            may_have_saved(&ResumeState::load(state, &find_run(state, id).unwrap()), Path::new("/backup.db"))
        };
        let step = r#""step":{"action":"save_snapshot","path":"/backup.db","except":"b","reason":"y"}"#;
        let begun = format!(r#"{{"time":"t","entry":"intent","number":1,{step}}}"#);
        let ended = |word: &str| {
            format!(r#"{{"time":"t","entry":"outcome","number":1,{step},"outcome":"{word}","detail":""}}"#)
        };
        journal(state, "a", "", &[INTENT]);
        journal(state, "bb", "", &[&begun]);
        journal(state, "ccc", "", &[&begun, &ended("done")]);
        journal(state, "dddd", "ccc", &[&ended("already")]);
        // A failed last attempt saved nothing, even if earlier ones were interrupted or it was refused before it began.
        journal(state, "eeeee", "bb", &[&begun, &ended("failed")]);
        journal(state, "ffffff", "", &[&ended("failed")]);
        assert_eq!(["a", "bb", "ccc", "dddd", "eeeee", "ffffff"].map(ours), [false, true, true, true, false, false]);
        assert_eq!(find_run(state, "ffffff").unwrap().steps[0].action["action"], "save_snapshot");
    }

    #[test]
    fn completed_plan_is_not_planned_again() {
        let home = tempfile::tempdir().unwrap();
        let view = |members: &[u64]| {
            let members = members.iter().map(|id| build_member(*id, TestMemberState::Healthy, false, Some(1), 0));
            ClusterView { cluster_id: ClusterId(0xa), ..build_view(members.collect()) }
        };
        let remember = |steps: &str| {
            let plan = format!(r#"{{"operation":"member remove","cluster_id":"a","steps":[{steps}]}}"#);
            let first = format!(r#"{{"time":"t","entry":"plan","plan":{plan},"allow":[],"resumes":null}}"#);
            std::fs::create_dir_all(journal_dir(home.path())).unwrap();
            std::fs::write(journal_dir(home.path()).join("a.jsonl"), first).unwrap();
            ResumeState::load(home.path(), &find_run(home.path(), "a").unwrap())
        };
        let remove = r#"{"action":"remove_member","id":"b","reason":"it was asked for"}"#;
        let plan = find_completed_plan(&remember(remove), "member remove", &view(&[1, 2])).unwrap();
        assert_eq!(plan.steps[0].action, ChangeAction::from(RemoveMember { id: etcdsh_base::id::MemberId(0xb) }));
        assert!(plan.steps[0].reason.ends_with(" run a"), "{}", plan.steps[0].reason);
        // The member is still there; a step leaves no trace; the plan is from another version; the plan was empty.
        assert!(find_completed_plan(&remember(remove), "member remove", &view(&[1, 0xb])).is_none());
        for steps in [&format!(r#"{remove},{{"action":"prove_write","reason":"x"}}"#), r#"{"action":"new"}"#, ""] {
            assert!(find_completed_plan(&remember(steps), "member remove", &view(&[1, 2])).is_none(), "{steps}");
        }
    }
}
