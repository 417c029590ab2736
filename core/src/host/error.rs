//! The errors of host drivers.

use crate::error::{CallInterrupted, ErrorInfo};
use crate::units::{ByteSize, ElapsedTime};
use crate::wait::WaitTimedOut;

/// An error of a host driver.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// ssh could not connect.
    #[error("cannot connect to {host} with ssh: {said}")]
    Unreachable {
        /// The ssh destination.
        host: String,
        /// The last line that ssh printed.
        said: String,
    },
    /// A program that is needed on this machine was not found.
    #[error("{program} was not found in PATH")]
    ProgramNotFound {
        /// The program's name.
        program: String,
    },
    /// A command failed.
    #[error("on {place}, `{command}` failed with exit code {code}: {said}")]
    CommandFailed {
        /// The machine.
        place: String,
        /// The command.
        command: String,
        /// The exit code.
        code: i32,
        /// The error output.
        said: String,
    },
    /// A command timed out.
    #[error("on {place}, `{command}` did not finish within {bound}")]
    CommandTimedOut {
        /// The machine.
        place: String,
        /// The command.
        command: String,
        /// The time limit.
        bound: ElapsedTime,
    },
    /// A command printed more than the limit.
    #[error("on {place}, `{command}` printed more than {limit} bytes")]
    OutputTooLarge {
        /// The machine.
        place: String,
        /// The command.
        command: String,
        /// The limit in bytes.
        limit: usize,
    },
    /// A WAL is too large to be copied from its machine.
    #[error(
        "the WAL in {wal} on {place} has {files} files since the last raft snapshot, and at most {most} are copied"
    )]
    WalTooLarge {
        /// The WAL dir.
        wal: String,
        /// The machine.
        place: String,
        /// The number of files since the last raft snapshot.
        files: usize,
        /// The most files that are copied.
        most: usize,
    },
    /// A program could not be started, or its output could not be read.
    #[error("cannot run {program}")]
    Io {
        /// The program.
        program: String,
        /// The reason.
        source: std::io::Error,
    },
    /// Something that is expected on the host does not exist.
    #[error("{what} was not found on {place}")]
    NotFound {
        /// The missing unit, file or process, in words.
        what: String,
        /// The machine.
        place: String,
    },
    /// The unit is masked.
    #[error("the unit {unit} on {place} is masked")]
    UnitMasked {
        /// The unit.
        unit: String,
        /// The machine.
        place: String,
    },
    /// The files of a unit differ from what systemd has loaded.
    #[error("{by} was edited, and systemd would start it with the old settings")]
    UnitChanged {
        /// The driver, in words.
        by: String,
    },
    /// systemd refuses to stop or start the unit on request.
    #[error("{by} has {setting}=yes")]
    UnitRefuses {
        /// The driver, in words.
        by: String,
        /// The setting of the unit.
        setting: &'static str,
    },
    /// The member's process runs, and has to be stopped first.
    #[error("{member} is running ({by}), {consequence}")]
    ProcessRunning {
        /// The member.
        member: String,
        /// The driver, in words.
        by: String,
        /// The consequence, such as "so its data dir was not changed".
        consequence: &'static str,
    },
    /// etcd would ignore a start configuration.
    #[error("{by} would ignore the start settings for {member}: {why}")]
    StartConfigIgnored {
        /// The member.
        member: String,
        /// The driver, in words.
        by: String,
        /// The reason.
        why: String,
        /// The help text.
        help: String,
    },
    /// `--force-new-cluster` is set.
    #[error("{by} sets --force-new-cluster: {member} would become a one-member cluster at every start")]
    ForceNewCluster {
        /// The member.
        member: String,
        /// The driver, in words.
        by: String,
    },
    /// Another manifest in the same folder runs etcd on the same data dir.
    #[error("{by} has a copy, {path}: the kubelet would start {member} from it as soon as the manifest is moved")]
    DuplicateManifest {
        /// The member.
        member: String,
        /// The driver, in words.
        by: String,
        /// The copy of the manifest.
        path: String,
    },
    /// An active path, timer or socket unit starts the member's unit again.
    #[error("{by} would not stay stopped: {trigger} is active and starts {member} again")]
    ActiveTrigger {
        /// The member.
        member: String,
        /// The driver, in words.
        by: String,
        /// The triggering unit.
        trigger: String,
    },
    /// The profile has another data dir or WAL dir than the process.
    #[error("{by} uses {setting} {dir}, but the profile has {profile} for {member}")]
    DirMismatch {
        /// The member.
        member: String,
        /// The driver, in words.
        by: String,
        /// The setting in the profile: `data_dir` or `wal_dir`.
        setting: &'static str,
        /// The folder that the process uses.
        dir: String,
        /// The folder in the profile.
        profile: String,
    },
    /// A member's data is in its container only.
    #[error("{by} has {setting} {dir} inside its container only, and {member} would lose it with the container")]
    DataInContainer {
        /// The member.
        member: String,
        /// The driver, in words.
        by: String,
        /// The setting in the profile: `data_dir` or `wal_dir`.
        setting: &'static str,
        /// The folder in the container.
        dir: String,
    },
    /// A WAL dir has other files than etcd's.
    #[error("{path} on {place} contains {name}, which is not a WAL file")]
    ForeignFileInWalDir {
        /// The folder.
        path: String,
        /// The machine.
        place: String,
        /// The name of the other file.
        name: String,
    },
    /// A data dir or WAL dir that cannot be archived by renaming it.
    #[error("{path} on {place} {why}, so it cannot be renamed")]
    DirNotMovable {
        /// The folder.
        path: String,
        /// The machine.
        place: String,
        /// The reason.
        why: &'static str,
    },
    /// A member's database is damaged.
    #[error("{path} on {place} is not a valid database: {why}")]
    DatabaseDamaged {
        /// The database file.
        path: String,
        /// The machine.
        place: String,
        /// The damage that was found.
        why: String,
    },
    /// The target path of new data exists.
    #[error("{path} already exists on {place}, so the new data was not moved there")]
    TargetExists {
        /// The existing path.
        path: String,
        /// The machine.
        place: String,
    },
    /// There is not enough disk space.
    #[error("not enough space for the new data in {path} on {place}: {} needed, {} free", ByteSize::new(*needed), ByteSize::new(*free))]
    DiskFull {
        /// The folder.
        path: String,
        /// The machine.
        place: String,
        /// The bytes that are needed.
        needed: u64,
        /// The bytes that are free.
        free: u64,
    },
    /// The process exited right after its start.
    #[error("{member} exited right after its start ({by}){}", format_log_lines(lines))]
    ExitedAfterStart {
        /// The member.
        member: String,
        /// The driver, in words.
        by: String,
        /// The last lines of its log.
        lines: Vec<String>,
    },
    /// A file or folder could not be moved.
    #[error("{path} on {place} could not be moved{}", format_reason(said))]
    MoveFailed {
        /// The path that was not moved.
        path: String,
        /// The machine.
        place: String,
        /// The error output of `mv`, which may be empty.
        said: String,
    },
    /// An action did not take effect in time, and may do so later.
    #[error("{left}; that may still take effect")]
    StillPending {
        /// The action that was requested.
        left: String,
        /// The timeout.
        source: crate::Error,
    },
    /// Ctrl-C was pressed.
    #[error("interrupted")]
    Interrupted {
        /// The state that was left.
        left: String,
    },
}

fn format_log_lines(lines: &[String]) -> String {
    if lines.is_empty() { String::new() } else { format!("; its last log lines:\n{}", lines.join("\n")) }
}

/// Adds the state that is left to the error of an interrupted or timed out wait.
pub(super) fn with_state_left(left: impl FnOnce() -> String) -> impl FnOnce(crate::Error) -> crate::Error {
    move |error| match error.code() {
        CallInterrupted::CODE if error.outcome_text().is_none() => HostError::Interrupted { left: left() }.into(),
        WaitTimedOut::CODE => HostError::StillPending { left: left(), source: error }.into(),
        _ => error,
    }
}

impl ErrorInfo for HostError {
    fn code(&self) -> &'static str {
        match self {
            HostError::Unreachable { .. } => "host_unreachable",
            HostError::ProgramNotFound { .. } => "program_not_found",
            HostError::CommandFailed { .. }
            | HostError::CommandTimedOut { .. }
            | HostError::OutputTooLarge { .. }
            | HostError::WalTooLarge { .. }
            | HostError::Io { .. }
            | HostError::UnitRefuses { .. }
            | HostError::MoveFailed { .. } => "host_failed",
            HostError::NotFound { .. } | HostError::UnitMasked { .. } => "host_not_found",
            HostError::UnitChanged { .. } => "unit_changed",
            HostError::ProcessRunning { .. } => "host_state",
            HostError::StartConfigIgnored { .. } | HostError::ForceNewCluster { .. } => "host_start_configuration",
            HostError::DuplicateManifest { .. } => "host_copy",
            HostError::ActiveTrigger { .. } => "host_triggered",
            HostError::DirMismatch { .. }
            | HostError::DataInContainer { .. }
            | HostError::ForeignFileInWalDir { .. }
            | HostError::DirNotMovable { .. }
            | HostError::DatabaseDamaged { .. }
            | HostError::TargetExists { .. } => "host_data_dir",
            HostError::DiskFull { .. } => "disk_full",
            HostError::ExitedAfterStart { .. } => "host_member_ended",
            HostError::StillPending { .. } => WaitTimedOut::CODE,
            HostError::Interrupted { .. } => CallInterrupted::CODE,
        }
    }

    fn help(&self) -> Option<String> {
        Some(match self {
            HostError::Unreachable { host, .. } => {
                format!("make sure that `ssh {host} true` works without a prompt, or correct `host` in the profile")
            }
            HostError::ProgramNotFound { .. } => "install it, or add its folder to PATH".to_owned(),
            HostError::UnitMasked { unit, .. } => format!("run `systemctl unmask {unit}` there"),
            HostError::UnitChanged { .. } => "run `systemctl daemon-reload` there".to_owned(),
            HostError::UnitRefuses { .. } => "remove that setting from the unit".to_owned(),
            HostError::CommandFailed { command, said, .. } if command.starts_with("sudo ") && is_sudo_refusal(said) => {
                "allow this command without a password in sudoers there; docs/hosts.md has the rules".to_owned()
            }
            HostError::CommandFailed { command, said, .. } if !command.starts_with("sudo ") && is_permission_error(said) => {
                "make sure that the user may run it there: connect as root, or set `sudo = true` under `hosts`".to_owned()
            }
            HostError::CommandFailed { .. } => {
                "fix the cause on that machine".to_owned()
            }
            HostError::CommandTimedOut { .. } => "check the load on that machine, then run this again".to_owned(),
            HostError::NotFound { .. } => "correct `hosts` in the profile".to_owned(),
            HostError::ProcessRunning { .. } => "stop it first".to_owned(),
            HostError::StartConfigIgnored { help, .. } => help.clone(),
            HostError::ForceNewCluster { .. } => {
                "remove the flag, or ETCD_FORCE_NEW_CLUSTER: it is meant for a single start".to_owned()
            }
            HostError::DuplicateManifest { path, .. } => {
                format!("move {path} to another folder: a kubelet reads every file there, whatever its extension, unless its name begins with a dot")
            }
            HostError::ActiveTrigger { trigger, .. } => {
                format!("run `systemctl stop {trigger}` there first, and `systemctl start {trigger}` afterwards")
            }
            HostError::DirMismatch { setting, .. } => {
                format!("correct `{setting}` in the profile, or `host` if another member runs there")
            }
            HostError::DataInContainer { .. } => {
                "mount a folder of the host there, with `hostPath` in `volumes` and `mountPath` in `volumeMounts`".to_owned()
            }
            HostError::ForeignFileInWalDir { .. } => {
                "correct `wal_dir` in the profile: it is renamed as a whole, so it must belong to a single member".to_owned()
            }
            HostError::DirNotMovable { .. } => {
                "old data is archived by renaming its folder: use a plain folder in a writable one, in etcd's settings and in the profile, \
                 or pass a closure that archives the data with `--host`"
                    .to_owned()
            }
            HostError::DatabaseDamaged { .. } => "run `snapshot verify` on that machine for details".to_owned(),
            HostError::TargetExists { .. } => "find out what created it, and rename it by hand".to_owned(),
            HostError::DiskFull { .. } => "free some space there; `doctor` names old data that can go".to_owned(),
            HostError::MoveFailed { .. } => "move it by hand, and do not delete anything".to_owned(),
            HostError::StillPending { .. } => {
                "check the member with `health`".to_owned()
            }
            _ => return None,
        })
    }

    fn member(&self) -> Option<String> {
        match self {
            HostError::ProcessRunning { member, .. }
            | HostError::StartConfigIgnored { member, .. }
            | HostError::ForceNewCluster { member, .. }
            | HostError::DuplicateManifest { member, .. }
            | HostError::ActiveTrigger { member, .. }
            | HostError::DirMismatch { member, .. }
            | HostError::DataInContainer { member, .. }
            | HostError::ExitedAfterStart { member, .. } => Some(member.clone()),
            _ => None,
        }
    }

    fn outcome_text(&self) -> Option<String> {
        match self {
            HostError::Interrupted { left } => Some(left.clone()),
            _ => None,
        }
    }

    fn is_retryable(&self) -> bool {
        matches!(
            self,
            HostError::Unreachable { .. } | HostError::CommandTimedOut { .. } | HostError::StillPending { .. }
        )
    }
}

/// Tells whether a command failed for lack of permission.
fn is_permission_error(said: &str) -> bool {
    ["denied", "not permitted", "authentication", "authorized", "password is required"]
        .iter()
        .any(|word| said.contains(word))
}

fn is_sudo_refusal(said: &str) -> bool {
    ["password is required", "not allowed to", "sudoers", "rules of sudo"].iter().any(|words| said.contains(words))
}

fn format_reason(said: &str) -> String {
    let said = said.trim();
    if said.is_empty() { String::new() } else { format!(": {said}") }
}
