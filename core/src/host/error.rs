//! The errors of host drivers.

use crate::error::{CallInterrupted, ErrorInfo};
use crate::units::{ByteSize, ElapsedTime};
use crate::wait::WaitTimedOut;

/// An error of a host driver.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "host_failed")]
pub enum HostError {
    #[error("cannot connect to {host} with ssh: {said}")]
    #[info(code = "host_unreachable", retryable)]
    #[help("make sure that `ssh {host} true` works without a prompt, or correct `host` in the profile")]
    Unreachable { host: String, said: String },
    #[error("{program} was not found in PATH")]
    #[info(code = "program_not_found")]
    #[help("install it, or add its folder to PATH")]
    ProgramNotFound { program: String },
    #[error("on {place}, `{command}` failed with exit code {code}: {said}")]
    #[help(
        if command.starts_with("sudo ") && is_sudo_refusal(said),
        "allow this command without a password in sudoers there; docs/hosts.md has the rules"
    )]
    #[help(
        if !command.starts_with("sudo ") && is_permission_error(said),
        "make sure that the user may run it there: connect as root, or set `sudo = true` under `hosts`"
    )]
    #[help("fix the cause on that machine")]
    CommandFailed { place: String, command: String, code: i32, said: String },
    #[error("on {place}, `{command}` did not finish within {timeout}")]
    #[info(retryable)]
    #[help("check the load on that machine, then run this again")]
    CommandTimedOut { place: String, command: String, timeout: ElapsedTime },
    #[error("on {place}, `{command}` printed more than {limit} bytes")]
    OutputTooLarge { place: String, command: String, limit: usize },
    #[error(
        "the WAL in {wal} on {place} has {files} files since the last raft snapshot, and at most {most} are copied"
    )]
    WalTooLarge { wal: String, place: String, files: usize, most: usize },
    #[error("cannot run {program}")]
    Io { program: String, source: std::io::Error },
    #[error("{what} was not found on {place}")]
    #[info(code = "host_not_found")]
    #[help("correct `hosts` in the profile")]
    NotFound { what: String, place: String },
    #[error("{program}, which {user} needs, is missing or not executable on {place}")]
    #[info(code = "host_not_found")]
    #[help("install it there and make it executable, or correct `hosts` in the profile")]
    ProgramMissing { program: String, user: String, place: String },
    #[error("the script {path} on {place} cannot be run: it has CRLF line ends or a byte order mark")]
    #[help("save it as UTF-8 without a byte order mark, and with LF line ends")]
    ScriptEncoding { path: String, place: String },
    #[error("the unit {unit} on {place} is masked")]
    #[info(code = "host_not_found")]
    #[help("run `systemctl unmask {unit}` there")]
    UnitMasked { unit: String, place: String },
    #[error("{by} was edited, and systemd would start it with the old settings")]
    #[info(code = "unit_changed")]
    #[help("run `systemctl daemon-reload` there")]
    UnitChanged { by: String },
    #[error("{by} has {setting}=yes")]
    #[help("remove that setting from the unit")]
    UnitRefuses { by: String, setting: &'static str },
    #[error("{member} is running ({by}), {consequence}")]
    #[info(code = "host_state", member)]
    #[help("stop it first")]
    ProcessRunning { member: String, by: String, consequence: &'static str },
    #[error("{by} would ignore the start settings for {member}: {why}")]
    #[info(code = "host_start_configuration", member)]
    #[help(help.clone())]
    StartConfigIgnored { member: String, by: String, why: String, help: String },
    #[error("{by} sets --force-new-cluster: {member} would become a one-member cluster at every start")]
    #[info(code = "host_start_configuration", member)]
    #[help("remove the flag, or ETCD_FORCE_NEW_CLUSTER: it is meant for a single start")]
    ForceNewCluster { member: String, by: String },
    #[error("{by} has a copy, {path}: the kubelet would start {member} from it as soon as the manifest is moved")]
    #[info(code = "host_copy", member)]
    #[help(
        "move {path} to another folder: a kubelet reads every file there, whatever its extension, unless its name begins with a dot"
    )]
    DuplicateManifest { member: String, by: String, path: String },
    #[error("{by} would not stay stopped: {trigger} is active and starts {member} again")]
    #[info(code = "host_triggered", member)]
    #[help("run `systemctl stop {trigger}` there first, and `systemctl start {trigger}` afterwards")]
    ActiveTrigger { member: String, by: String, trigger: String },
    #[error("{by} uses {setting} {dir}, but the profile has {profile} for {member}")]
    #[info(code = "host_data_dir", member)]
    #[help("correct `{setting}` in the profile, or `host` if another member runs there")]
    DirMismatch { member: String, by: String, setting: &'static str, dir: String, profile: String },
    #[error("{by} has {setting} {dir} inside its container only, and {member} would lose it with the container")]
    #[info(code = "host_data_dir", member)]
    #[help("mount a folder of the host there, with `hostPath` in `volumes` and `mountPath` in `volumeMounts`")]
    DataInContainer { member: String, by: String, setting: &'static str, dir: String },
    #[error("{path} on {place} contains {name}, which is not a WAL file")]
    #[info(code = "host_data_dir")]
    #[help("correct `wal_dir` in the profile: it is renamed as a whole, so it must belong to a single member")]
    ForeignFileInWalDir { path: String, place: String, name: String },
    #[error("{path} on {place} {why}, so it cannot be renamed")]
    #[info(code = "host_data_dir")]
    #[help(
        "old data is archived by renaming its folder: use a plain folder in a writable one, in etcd's settings and in the \
         profile, or pass a closure that archives the data with `--host`"
    )]
    DirNotMovable { path: String, place: String, why: &'static str },
    #[error("{path} on {place} is not a valid database: {why}")]
    #[info(code = "host_data_dir")]
    #[help("run `snapshot verify` on that machine for details")]
    DatabaseCorrupt { path: String, place: String, why: String },
    #[error("{path} already exists on {place}, so the new data was not moved there")]
    #[info(code = "host_data_dir")]
    #[help("find out what created it, and rename it by hand")]
    TargetExists { path: String, place: String },
    #[error("not enough space for the new data in {path} on {place}: {} needed, {} free", ByteSize::new(*needed), ByteSize::new(*free))]
    #[info(code = "disk_full")]
    #[help("free some space there; `doctor` names old data that can go")]
    DiskFull { path: String, place: String, needed: u64, free: u64 },
    #[error("{member} exited right after its start ({by}){}", format_log_lines(lines))]
    #[info(code = "host_member_ended", member)]
    ExitedAfterStart { member: String, by: String, lines: Vec<String> },
    #[error("{path} on {place} could not be moved{}", format_reason(said))]
    #[help("move it by hand, and do not delete anything")]
    MoveFailed { path: String, place: String, said: String },
    #[error("{left}; that may still take effect")]
    #[info(code = WaitTimedOut::CODE, retryable)]
    #[help("check the member with `health`")]
    StillPending { left: String, source: crate::Error },
    #[error("interrupted")]
    #[info(code = CallInterrupted::CODE, outcome = left.clone())]
    Interrupted { left: String },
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
