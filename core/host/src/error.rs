//! The errors of host drivers.

use etcdsh_base::error::{CallInterrupted, ErrorInfo};
use etcdsh_base::units::{ByteSize, ElapsedTime};
use etcdsh_base::version::Version;
use etcdsh_base::wait::WaitTimedOut;

use crate::releases::can_send_deleted_database;

/// An error of a host driver.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "host_failed")]
pub enum HostError {
    #[error("cannot connect to {host} with ssh: {output}")]
    #[info(code = "host_unreachable", retryable)]
    #[help("make sure that `ssh {host} true` works without a prompt, or correct `host` in the profile")]
    Unreachable { host: String, output: String },
    #[error("{program} was not found in PATH")]
    #[info(code = "program_not_found")]
    #[help("install {program}, or add its directory to PATH")]
    ProgramNotFound { program: String },
    #[error("on {place}, `{command}` failed with exit code {code}: {output}")]
    #[help(
        if command.starts_with("sudo ") && is_sudo_refusal(output),
        suggest_sudo_rule()
    )]
    #[help(
        if !command.starts_with("sudo ") && is_permission_error(output),
        "make sure that the user is allowed to run the command on that host: connect as root, or set `sudo = true` under `hosts`"
    )]
    #[help("fix the cause of the failure on that host")]
    CommandFailed { place: String, command: String, code: i32, output: String },
    #[error("on {place}, `{command}` failed with exit code {code}: the sudo rules do not permit this command")]
    #[help(suggest_sudo_rule())]
    SudoRuleMissing { place: String, command: String, code: i32 },
    #[error("on {place}, `{command}` did not finish within {timeout}")]
    #[info(retryable)]
    #[help("check the load on that host, then try again; a slow one may need a longer `--timeout`")]
    CommandTimedOut { place: String, command: String, timeout: ElapsedTime },
    #[error("on {place}, `{command}` printed more than {limit} bytes")]
    OutputTooLarge { place: String, command: String, limit: usize },
    #[error(
        "the WAL in {wal} on {place} has {files} files since the last Raft snapshot, but etcdsh copies at most {most}"
    )]
    WalTooLarge { wal: String, place: String, files: usize, most: usize },
    #[error("{path} on {place} has {size}, and only `cluster recover` reads that much")]
    TooLargeToCheck { path: String, place: String, size: ByteSize },
    #[error("the database in {path} on {place} was written while it was read")]
    #[info(code = "disk_changed", retryable)]
    #[help("run the command again")]
    ChangedWhileRead { path: String, place: String },
    #[error("the transfer of {path} between this host and {place} was corrupted: the length or the checksum differs")]
    #[info(retryable)]
    #[help("run the command again; if that fails too, check the disks of both hosts, and the connection")]
    TransferCorrupt { path: String, place: String },
    #[error("the last writes of {member} are only in a WAL, and no etcd {version} was found that could apply them")]
    #[info(code = "program_not_found")]
    #[help("pass the path of etcd on the member's host with `--etcd`, or install that version on this host")]
    NoProgram { member: String, version: String },
    #[error("a check may change nothing on {place}")]
    ReadOnly { place: String },
    #[error("cannot run {program}")]
    Io { program: String, source: std::io::Error },
    #[error("{what} was not found on {place}")]
    #[info(code = "host_not_found")]
    #[help("correct `hosts` in the profile")]
    NotFound { what: String, place: String },
    #[error("{program}, which {user} needs, is missing or not executable on {place}")]
    #[info(code = "host_not_found")]
    #[help("install {program} on that host and make it executable, or correct `hosts` in the profile")]
    ProgramMissing { program: String, user: String, place: String },
    #[error("the script {path} on {place} cannot be run: it has CRLF line endings or a byte order mark")]
    #[help("save the script as UTF-8 without a byte order mark, and with LF line endings")]
    ScriptEncoding { path: String, place: String },
    #[error("the unit {unit} on {place} is masked")]
    #[info(code = "host_not_found")]
    #[help("run `systemctl unmask {unit}` on that host")]
    UnitMasked { unit: String, place: String },
    #[error("{by} was edited but not reloaded, so systemd would start it with the old settings")]
    #[info(code = "unit_changed")]
    #[help("run `systemctl daemon-reload` on that host")]
    UnitChanged { by: String },
    #[error("{member} is running on a database that was deleted from its disk, so its data are lost when it stops")]
    #[info(code = "data_missing", member)]
    #[help(suggest_for_deleted_database(member, *version))]
    DatabaseDeleted { member: String, version: Option<Version> },
    #[error("{member} cannot be started: no kubelet is running on {place}")]
    #[info(code = "host_supervisor_down", member)]
    #[help("on {place}, {repair}")]
    NoKubelet { member: String, place: String, repair: String },
    #[error("{by} has {setting}=yes")]
    #[help("remove {setting} from the unit")]
    UnitRefuses { by: String, setting: &'static str },
    #[error("{member} is running ({by}), {consequence}")]
    #[info(code = "host_state", member)]
    #[help("stop the member first")]
    ProcessRunning { member: String, by: String, consequence: &'static str },
    #[error("{by} would ignore the start settings that etcdsh provides for {member}: {why}")]
    #[info(code = "host_start_configuration", member)]
    #[help(help.clone())]
    StartConfigIgnored { member: String, by: String, why: String, help: String },
    #[error("{member} was not started: it has no readable WAL, so it could bootstrap a new cluster")]
    #[info(code = "data_missing", member)]
    #[help("run `cluster recover`, which gives it new data")]
    StartWithoutWal { member: String },
    #[error("{by} sets --force-new-cluster: {member} would become a one-member cluster at every start")]
    #[info(code = "host_start_configuration", member)]
    #[help("run `setting unset force-new-cluster`; the setting is meant for a single start only")]
    ForceNewCluster { member: String, by: String },
    #[error(
        "{by} has a duplicate manifest, {path}; the kubelet would start {member} from the duplicate as soon as the original is moved"
    )]
    #[info(code = "host_copy", member)]
    #[help(
        "move {path} to another directory; the kubelet reads every file in the manifest directory, whatever its extension, unless its name begins with a dot"
    )]
    DuplicateManifest { member: String, by: String, path: String },
    #[error("{by} would not stay stopped: {trigger} is active and would start {member} again")]
    #[info(code = "host_triggered", member)]
    #[help("run `systemctl stop {trigger}` on that host first, and `systemctl start {trigger}` afterwards")]
    ActiveTrigger { member: String, by: String, trigger: String },
    #[error("{by} uses {setting} {dir}, but the profile has {profile} for {member}")]
    #[info(code = "host_data_dir", member)]
    #[help(
        "correct `{setting}` in the profile, or correct `host` if that host runs a different member. If two members on that host have one `--name`, correct that instead"
    )]
    DirMismatch { member: String, by: String, setting: &'static str, dir: String, profile: String },
    #[error(
        "{by} keeps {setting} {dir} only inside its container, so {member} would lose its data when the container is removed"
    )]
    #[info(code = "host_data_dir", member)]
    #[help("mount a host directory at that path, with `hostPath` in `volumes` and `mountPath` in `volumeMounts`")]
    DataInContainer { member: String, by: String, setting: &'static str, dir: String },
    #[error("{path} on {place} contains {name}, which is not a WAL file")]
    #[info(code = "host_data_dir")]
    #[help(
        "correct `wal_dir` in the profile; the WAL directory is renamed as a whole, so it must belong to a single member"
    )]
    ForeignFileInWalDir { path: String, place: String, name: String },
    #[error("{path} on {place} {why}, so it cannot be renamed")]
    #[info(code = "host_data_dir")]
    #[help(
        "old data is archived by renaming its directory; configure a regular directory with a writable parent in \
         etcd's settings and in the profile, or use `--host` to pass a closure that archives the data"
    )]
    DirNotMovable { path: String, place: String, why: &'static str },
    #[error("{path} on {place} is not a valid database: {why}")]
    #[info(code = "host_data_dir")]
    #[help("run `snapshot verify` on that host for details")]
    DatabaseCorrupt { path: String, place: String, why: String },
    #[error("{path} already exists on {place}, so the new data was not moved there")]
    #[info(code = "host_data_dir")]
    #[help("find out what created {path}, and rename it manually")]
    TargetExists { path: String, place: String },
    #[error("not enough space for the new data in {path} on {place}: {} needed, {} free", ByteSize::new(*needed), ByteSize::new(*free))]
    #[info(code = "disk_full")]
    #[help("free disk space on that host; `doctor` lists archived data that can be deleted")]
    DiskFull { path: String, place: String, needed: u64, free: u64 },
    #[error("{member} exited immediately after starting ({by}){}", format_log_lines(lines))]
    #[info(code = "host_member_ended", member)]
    ExitedAfterStart { member: String, by: String, lines: Vec<String> },
    #[error("{path} on {place} could not be moved{}", format_reason(output))]
    #[help("move {path} manually, and do not delete anything")]
    MoveFailed { path: String, place: String, output: String },
    #[error("a new file cannot get the owner and mode of {path} on {place}")]
    #[help("connect as root, or set `sudo = true` under `hosts`")]
    OwnerNotKept { path: String, place: String },
    #[error("{0}")]
    #[info(code = _0.code())]
    #[help(_0.help())]
    Kubectl(etcdsh_client::kubectl::KubectlError),
    #[error("there is no StatefulSet {set}")]
    #[info(code = "host_not_found")]
    #[help("`{list}` lists those of its namespace")]
    NoStatefulSet { set: String, list: String },
    #[error("the pod {pod} {why}")]
    #[help("see `kubectl describe pod {pod}`; do not force its deletion while its node may be running")]
    PodUnavailable { pod: String, why: String },
    #[error("the pod {pod} was deleted or released while etcdsh held it, so etcd may have started there")]
    #[info(code = "pod_replaced")]
    #[help("make sure that nothing else acts on the pods, such as a drain of their node")]
    PodReplaced { pod: String },
    #[error(
        "the kubelet has not confirmed that {pod} is stopped, so the pod got etcd's image back; its data are unchanged"
    )]
    #[help("`{describe}` shows what the kubelet did, and `cluster recover` starts any member that is still stopped")]
    HoldUnconfirmed { pod: String, describe: String },
    #[error("cannot reach the volume of {pod} with the access image {image}: {why}")]
    #[info(code = "access_failed")]
    #[help(remedy.clone())]
    NoAccess { pod: String, image: String, why: String, remedy: String },
    #[error("the volume of {pod} was not read, because that takes another pod")]
    #[info(code = "disk_not_read")]
    #[help(
        "only a replacement, a restore or a recovery creates that pod, and none beside a member that may go on serving"
    )]
    DiskNotRead { pod: String },
    #[error("{left}; the operation may still take effect")]
    #[info(code = WaitTimedOut::CODE, retryable)]
    #[help("check the member with `health`")]
    StillPending { left: String, source: etcdsh_base::Error },
    #[error("interrupted")]
    #[info(code = CallInterrupted::CODE, outcome = left.clone())]
    Interrupted { left: String },
}

fn format_log_lines(lines: &[String]) -> String {
    if lines.is_empty() { String::new() } else { format!("; last log lines:\n{}", lines.join("\n")) }
}

/// Adds a description of the resulting state to the error of an interrupted or timed out wait.
pub(crate) fn with_state_left(left: impl FnOnce() -> String) -> impl FnOnce(etcdsh_base::Error) -> etcdsh_base::Error {
    move |error| match error.code() {
        CallInterrupted::CODE if error.outcome_text().is_none() => HostError::Interrupted { left: left() }.into(),
        WaitTimedOut::CODE => HostError::StillPending { left: left(), source: error }.into(),
        _ => error,
    }
}

/// Returns whether a command failed for lack of permission.
fn is_permission_error(output: &str) -> bool {
    ["denied", "not permitted", "authentication", "authorized", "password is required"]
        .iter()
        .any(|word| output.contains(word))
}

fn suggest_sudo_rule() -> String {
    "allow this command without a password in the sudoers file on that host; docs/guides/hosts.md lists the rules"
        .to_owned()
}

fn is_sudo_refusal(output: &str) -> bool {
    ["password is required", "not allowed to", "sudoers"].iter().any(|words| output.contains(words))
}

fn format_reason(output: &str) -> String {
    let output = output.trim();
    if output.is_empty() { String::new() } else { format!(": {output}") }
}

fn suggest_for_deleted_database(member: &str, version: Option<Version>) -> String {
    let save = if can_send_deleted_database(version) {
        "run `snapshot save FILE` now"
    } else {
        "copy the deleted `db` from /proc/PID/fd on its host to a FILE now, as a request for a snapshot can crash it"
    };
    format!(
        "etcd may exit within seconds, so {save}; later writes are not in that file. Then bring back any other member with \
         `cluster recover`. When all are running, stop etcd on {member} alone, and run `cluster recover --backup FILE`"
    )
}
