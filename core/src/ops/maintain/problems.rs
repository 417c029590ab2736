//! The persistent state of `maintain`: the open problems of a cluster, so that each is reported once as new and once as
//! ended.

use std::cmp::Reverse;
use std::fs::{DirBuilder, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;

use aws_lc_rs::digest::{SHA256, digest};
use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::codes::{self, ErrorCode};
use etcdsh_base::file::{FileWriteError, NewFile, to_hex};
use etcdsh_base::reading::ReadingFinding;
use etcdsh_base::severity::Severity;
use etcdsh_observe::diagnosis::FindingCode;
use etcdsh_observe::diagnosis::facts::ClusterFacts;
use etcdsh_observe::diagnosis::finding::ClusterFinding;
use serde::{Deserialize, Serialize};

use crate::ops::prelude::*;

/// The format version of the state file.
const STATE_FORMAT: u32 = 1;
/// The file is padded to a multiple of this, so that it has room on a disk that fills up later.
const RESERVED_BYTES: usize = 32 * 1024;
/// The findings that need the metrics of their member.
const FROM_METRICS: [FindingCode; 13] = [
    FindingCode::DISK_SLOW,
    FindingCode::CPU_FULL,
    FindingCode::CPU_STARVED,
    FindingCode::DISK_STALLED,
    FindingCode::READS_LARGE,
    FindingCode::MANY_WATCHERS_OR_LEASES,
    FindingCode::HEARTBEATS_LATE,
    FindingCode::APPLIES_SLOW,
    FindingCode::PROPOSALS_FAILING,
    FindingCode::REQUESTS_FAILING,
    FindingCode::CLIENTS_NEAR_LIMIT,
    FindingCode::PEER_SLOW,
    FindingCode::CLOCK_OFF,
];

choice! {
    /// The change of a problem since the last run.
    pub enum ProblemState {
        /// The problem was found for the first time.
        New = "new",
        /// A warning has become an error.
        Worse = "worse",
        /// The problem was reported before.
        Open = "open",
        /// The problem is resolved.
        Ended = "ended",
    }
}

record! {
    /// A problem of a cluster, or of its scheduled maintenance.
    #[derive(Deserialize)]
    pub struct ProblemRow {
        /// The change since the last run: new, worse, open or ended.
        state: ProblemState,
        /// The severity: error or warning, or info once the problem is resolved.
        #[role(Verdict)]
        severity: Severity,
        /// The affected member; null if the problem concerns the whole cluster.
        member: Option<String>,
        /// The description of the problem.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        message: String,
        /// The remedy.
        #[serde(serialize_with = "etcdsh_base::value::serialize_message")]
        remedy: String,
        /// A stable code: a finding code of `doctor`, or backup_failed, backup_warning, doctor_failed, defrag_failed,
        /// drill_failed or state_not_saved.
        code: String,
        /// The time of the run that first found the problem.
        #[role(Detail)]
        since: UtcTimestamp,
    }
}

impl ProblemRow {
    fn new(severity: Severity, code: &str, message: String, remedy: String) -> Self {
        ProblemRow {
            state: ProblemState::New,
            severity,
            member: None,
            message,
            remedy,
            code: code.to_owned(),
            since: UtcTimestamp::now(),
        }
    }

    /// Messages have numbers and causes that change from run to run, so they do not tell problems apart. Clock skew is
    /// attributed to this host or to a member, depending on how many members respond.
    fn is_same(&self, other: &ProblemRow) -> bool {
        self.code == other.code && (self.member == other.member || self.code == FindingCode::CLOCK_OFF.word())
    }

    pub(super) fn describe_subject(&self) -> String {
        match &self.member {
            Some(member) => format!("{} of {member}", self.code),
            None => self.code.clone(),
        }
    }

    pub(super) fn to_finding(&self) -> ReadingFinding {
        let ProblemRow { code, member, message, .. } = self.clone();
        ReadingFinding { severity: self.severity, code, member, message }
    }
}

/// The problems that a run has found, and what it was able to check. A problem that was not checked stays open.
#[derive(Debug, Default)]
pub(super) struct FoundProblems {
    problems: Vec<ProblemRow>,
    /// The codes of the steps that succeeded.
    pub(super) checked: Vec<&'static str>,
    /// The members that did not respond; `None` if `doctor` saw no cluster with a quorum.
    unreachable_members: Option<Vec<String>>,
    /// The members whose metrics were not read.
    unmeasured_members: Vec<String>,
}

impl FoundProblems {
    pub(super) fn add_problem(
        &mut self,
        severity: Severity,
        code: ErrorCode,
        message: String,
        remedy: impl Into<String>,
    ) {
        self.problems.push(ProblemRow::new(severity, code.word, message, remedy.into()));
    }

    pub(super) fn add_findings(&mut self, mut findings: Vec<ClusterFinding>, facts: Option<&ClusterFacts>) {
        findings.sort_by_key(|found| (Reverse(found.severity), found.code));
        self.problems.extend(findings.into_iter().map(|found| ProblemRow {
            member: found.member,
            ..ProblemRow::new(found.severity, found.code.word(), found.message, found.remedy)
        }));

        let unmeasured =
            facts.into_iter().flat_map(ClusterFacts::each_member).filter(|(_, known)| known.both_metrics().is_none());
        self.unmeasured_members = unmeasured.map(|(member, _)| member.member.display_name()).collect();
        self.unreachable_members = facts.and_then(list_unreachable_members);
    }

    /// Returns whether the run would have found a problem, if it was still there.
    fn has_checked(&self, problem: &ProblemRow) -> bool {
        let Some(code) = FindingCode::list_all().find(|code| code.word() == problem.code) else {
            return self.checked.contains(&problem.code.as_str());
        };

        let lacks_dir = self.problems.iter().any(|found| found.code == FindingCode::BACKUP_FOLDER_MISSING.word());
        let is_hidden = lacks_dir && [FindingCode::BACKUP_OLD, FindingCode::REVISION_LOST].contains(&code);
        let is_seen =
            |unreachable: &Vec<String>| problem.member.as_ref().is_none_or(|member| !unreachable.contains(member));
        let is_unmeasured = FROM_METRICS.contains(&code) && !is_seen(&self.unmeasured_members);
        !is_hidden && !is_unmeasured && self.unreachable_members.as_ref().is_some_and(is_seen)
    }
}

/// Lists the members that did not respond; `None` if the cluster had no quorum.
fn list_unreachable_members(facts: &ClusterFacts) -> Option<Vec<String>> {
    if !facts.view.accepts_writes() && !facts.newest_view().accepts_writes() {
        return None;
    }

    // Behind one forwarded port, the other members never respond.
    let unreachable = facts
        .view
        .members
        .iter()
        .filter(|member| member.known_status().is_none() && !facts.view.is_not_reached(member));
    Some(unreachable.map(|member| member.member.display_name()).collect())
}

/// The last successful drill, or the check that replaced it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct BackupVerification {
    pub(super) time: UtcTimestamp,
    pub(super) method: String,
}

/// The state that a run leaves for the next one.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct MaintenanceState {
    form: u32,
    pub(super) last_run: Option<UtcTimestamp>,
    pub(super) last_backup: Option<UtcTimestamp>,
    pub(super) last_proof: Option<BackupVerification>,
    /// The open problems, the most severe first.
    pub(super) problems: Vec<ProblemRow>,
}

impl MaintenanceState {
    /// Replaces the problems by those of a run, and returns what has changed.
    pub(super) fn update_problems(&mut self, found: &FoundProblems, now: UtcTimestamp) -> Vec<ProblemRow> {
        let earlier = std::mem::take(&mut self.problems);
        for problem in &found.problems {
            let (state, since) = match earlier.iter().find(|known| known.is_same(problem)) {
                Some(known) if problem.severity > known.severity => (ProblemState::Worse, known.since),
                Some(known) => (ProblemState::Open, known.since),
                None => (ProblemState::New, now),
            };
            if !self.problems.iter().any(|known| known.is_same(problem)) {
                self.problems.push(ProblemRow { state, since, ..problem.clone() });
            }
        }

        let mut ended = Vec::new();
        for known in earlier.into_iter().filter(|known| !found.problems.iter().any(|problem| problem.is_same(known))) {
            if found.has_checked(&known) {
                // A clock may have jumped back.
                let elapsed = now.0.saturating_sub(known.since.0);
                let span =
                    if elapsed >= 0 { format!(" after {}", ElapsedTime(elapsed).to_words()) } else { String::new() };
                let message = format!("resolved{span}: {}", known.message);
                ended.push(ProblemRow {
                    state: ProblemState::Ended,
                    severity: Severity::Info,
                    message,
                    remedy: "no action is needed".to_owned(),
                    ..known
                });
            } else {
                self.problems.push(ProblemRow { state: ProblemState::Open, ..known });
            }
        }

        self.problems.sort_by_key(|problem| Reverse(problem.severity));
        self.form = STATE_FORMAT;
        self.last_run = Some(now);
        self.problems.iter().filter(|problem| problem.state != ProblemState::Open).cloned().chain(ended).collect()
    }

    /// Adds the problem that the state could not be saved, and returns it.
    pub(super) fn add_write_failure(&mut self, error: &Error) -> Option<ProblemRow> {
        let message = format!(
            "the state could not be saved, so the next run will report all problems again: {}",
            error.to_single_line()
        );
        let remedy = "set XDG_STATE_HOME to a persistent directory with free space".to_owned();
        self.problems.push(ProblemRow::new(Severity::Warning, codes::STATE_NOT_SAVED, message, remedy));
        self.problems.last().cloned()
    }
}

/// The state file of a cluster. It is named after the profile, because an unreachable cluster reports no ID.
pub(super) struct StateFile {
    directory: PathBuf,
    key: String,
}

impl StateFile {
    pub(super) fn new(dirs: &CallerDirs, cluster: &str) -> Self {
        StateFile { directory: dirs.state.join("maintain"), key: to_hex(digest(&SHA256, cluster.as_bytes()).as_ref()) }
    }

    fn path(&self) -> PathBuf {
        self.directory.join(format!("{}.json", self.key))
    }

    /// Returns the name of its lock in the state directory.
    pub(super) fn lock_name(&self) -> String {
        format!("maintain-{}.lock", self.key)
    }

    /// Reads the state. The error is a warning for the report.
    pub(super) fn read_state(&self) -> Result<MaintenanceState, String> {
        let explain = |why: String| {
            format!("all problems are reported as new, because {} cannot be read: {why}", self.path().display())
        };
        let bytes = match std::fs::read(self.path()) {
            Ok(bytes) => bytes,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                return Ok(MaintenanceState::default());
            }
            Err(error) => return Err(explain(error.to_string())),
        };

        let state: MaintenanceState = serde_json::from_slice(&bytes).map_err(|error| explain(error.to_string()))?;
        match state.form {
            STATE_FORMAT => Ok(state),
            form => Err(explain(format!(
                "the file has format version {form}, but this etcdsh supports only version {STATE_FORMAT}"
            ))),
        }
    }

    /// Replaces the file atomically. On a full disk it is overwritten in place, because that is when new problems must
    /// be recorded.
    pub(super) fn write_state(&self, state: &MaintenanceState) -> Result<()> {
        let path = self.path();
        let mut bytes = serde_json::to_vec(state).map_err(Error::internal)?;
        let length = bytes.len();
        let old_length = path.metadata().map_or(0, |meta| usize::try_from(meta.len()).unwrap_or(0));
        bytes.resize((2 * length).next_multiple_of(RESERVED_BYTES).max(old_length), b' ');

        let Err(error) = self.replace_file(&bytes) else { return Ok(()) };
        if length <= old_length
            && let Some(fitting) = bytes.get(..old_length)
        {
            return self.overwrite_file(fitting).map_err(|_| error);
        }
        Err(error)
    }

    fn replace_file(&self, bytes: &[u8]) -> Result<()> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&self.directory);
        created.map_err(|source| FileWriteError::from_io("create", &self.directory, source))?;

        let mut file = NewFile::create(&self.path(), true)?;
        file.write(bytes)?;
        file.finish()
    }

    fn overwrite_file(&self, bytes: &[u8]) -> std::io::Result<()> {
        let mut file = OpenOptions::new().write(true).open(self.path())?;
        file.write_all(bytes)?;
        file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use Severity::{Error as Severe, Warning};

    use super::*;

    /// Returns the news of a run that finds these problems of infra1.
    fn run_once(state: &mut MaintenanceState, problems: &[(Severity, &str)], unreachable: Option<&[&str]>) -> String {
        let unreachable_members = unreachable.map(|names| names.iter().map(|name| (*name).to_owned()).collect());
        let mut found = FoundProblems { unreachable_members, ..FoundProblems::default() };
        for (severity, code) in problems {
            found.problems.push(ProblemRow::new(*severity, code, String::new(), String::new()));
        }
        found.problems.iter_mut().for_each(|problem| problem.member = Some("infra1".to_owned()));
        let news = state.update_problems(&found, UtcTimestamp(5));
        news.iter().map(|row| format!("{} {}", row.state, row.code)).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn problem_ends_only_when_it_is_seen_to_be_gone() {
        let state = &mut MaintenanceState::default();
        let slow = "disk_slow";
        assert_eq!(run_once(state, &[(Warning, slow), (Warning, slow)], Some(&[])), "new disk_slow");
        assert_eq!(run_once(state, &[(Warning, slow)], Some(&[])), "");
        assert_eq!(run_once(state, &[(Severe, slow)], Some(&[])), "worse disk_slow");
        assert_eq!(run_once(state, &[], Some(&["infra1"])), "");
        assert_eq!(run_once(state, &[(Severe, "no_quorum")], None), "new no_quorum");
        assert_eq!(state.problems.len(), 2);
        assert_eq!(run_once(state, &[], Some(&["infra2"])), "ended no_quorum, ended disk_slow");
        assert_eq!(run_once(state, &[], Some(&[])), "");
    }

    #[test]
    fn unreadable_state_file_is_a_warning_and_is_replaced() {
        let home = tempfile::tempdir().unwrap();
        let file = StateFile::new(&CallerDirs::from_env(home.path().to_owned(), |_| None), "prod");
        let mut state = file.read_state().unwrap();
        run_once(&mut state, &[(Severe, "disk_slow")], Some(&[]));
        for invalid in ["{\"form\": 1, \"probl", "{\"form\": 2, \"problems\": []}"] {
            file.write_state(&state).unwrap();
            assert_eq!(file.read_state().unwrap().problems[0].describe_subject(), "disk_slow of infra1");
            std::fs::write(file.path(), invalid).unwrap();
            assert!(file.read_state().unwrap_err().contains("reported as new"));
        }
    }
}
