//! What a member's process is doing, and why it last exited.

use std::time::Duration;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::units::escape_text;

use crate::sandbox::find_exit_message;
use crate::{HostError, HostProcessState, MemberDriver};

/// The most characters of a log line that are quoted.
const MAX_QUOTE: usize = 300;

/// The state of a process in the kernel, and the CPU time that it has used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProcessActivity {
    state: String,
    ticks: Vec<String>,
}

impl ProcessActivity {
    pub fn is_suspended(&self) -> bool {
        matches!(&*self.state, "T" | "t")
    }

    pub fn has_run_since(&self, earlier: &ProcessActivity) -> bool {
        self.state == "R" || self.ticks != earlier.ticks
    }
}

/// A reason for which etcd exits, and would exit again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExitCause {
    /// The leader asked it to commit entries that it had confirmed, and its log ended at this index.
    LostEntries(u64),
    /// Its database is older than its Raft snapshot.
    OldDatabase,
    /// Its WAL begins after a Raft snapshot whose file is missing. etcd 3.7 does not need that.
    LostSnapshot,
    /// Its database lacks a member that its WAL has, as after a power failure right after it has joined.
    LostMember,
    /// Its check at the start found other data than on the other members.
    OtherData,
    DiskFull,
    /// Its version, its flags, its certificates or its ports.
    Settings,
}

const EXIT_MESSAGES: [(&str, ExitCause); 20] = [
    ("failed to find database snapshot file", ExitCause::OldDatabase),
    ("failed to recover v3 backend from snapshot", ExitCause::OldDatabase),
    ("wal: file not found", ExitCause::LostSnapshot),
    ("failed to update; member unknown", ExitCause::LostMember),
    ("found data inconsistency with peers", ExitCause::OtherData),
    ("no space left on device", ExitCause::DiskFull),
    ("flag provided but not defined", ExitCause::Settings),
    ("failed to verify flags", ExitCause::Settings),
    ("error verifying flags", ExitCause::Settings),
    ("conflicting environment variable", ExitCause::Settings),
    ("invalid downgrade", ExitCause::Settings),
    ("cannot be downgraded", ExitCause::Settings),
    ("is not supported", ExitCause::Settings),
    ("detected disallowed custom content in v2store", ExitCause::Settings),
    ("address already in use", ExitCause::Settings),
    ("cannot assign requested address", ExitCause::Settings),
    ("permission denied", ExitCause::Settings),
    ("read-only file system", ExitCause::Settings),
    ("tls: ", ExitCause::Settings),
    ("cannot listen on TLS", ExitCause::Settings),
];

fn find_exit_cause(line: &str) -> Option<ExitCause> {
    let lost =
        line.split_once("is out of range [lastIndex(").and_then(|(_, rest)| rest.split_once(')')?.0.parse().ok());
    let lacks_file =
        line.contains("no such file or directory") && [".crt", ".key", ".pem"].iter().any(|it| line.contains(it));
    let known = EXIT_MESSAGES.iter().find(|(text, _)| line.contains(text)).map(|(_, cause)| *cause);
    lost.map(ExitCause::LostEntries).or(known).or(lacks_file.then_some(ExitCause::Settings))
}

impl MemberDriver {
    /// Reads the activity of a process. Returns none if the host does not tell.
    pub async fn read_activity(&self, ctx: &CallerContext<'_>, pid: &str) -> Option<ProcessActivity> {
        let text = self.site().machine.read_text(ctx, &format!("/proc/{pid}/stat")).await.ok()?;
        // The fields after the name of the program; see proc_pid_stat(5).
        let fields: Vec<_> = text.rsplit_once(") ")?.1.split(' ').map(str::to_owned).collect();
        Some(ProcessActivity { state: fields.first()?.clone(), ticks: fields.get(11..13)?.to_vec() })
    }

    /// Fails if the member's process is shown to have a database that was deleted. Its data end with it.
    pub async fn check_database_not_deleted(&self, ctx: &CallerContext<'_>) -> Result<()> {
        let Ok(Some(pid)) = self.process_id(ctx).await else { return Ok(()) };
        let maps = self.site().machine.run_query(ctx, &["cat", "--", &format!("/proc/{pid}/maps")]).await;
        let maps = maps.map(|output| output.stdout_text()).unwrap_or_default();
        let has = |end| maps.lines().any(|line| line.ends_with(end));
        // For a moment after a snapshot from the leader, it has both.
        match has("/member/snap/db (deleted)") && !has("/member/snap/db") {
            true => Err(HostError::DatabaseDeleted { member: self.member_name().to_owned() }.into()),
            false => Ok(()),
        }
    }

    /// Reads why the last process of the member has exited, with the words of its log.
    pub async fn read_exit_cause(&self, ctx: &CallerContext<'_>) -> Option<(ExitCause, String)> {
        let last = find_exit_message(&self.read_log(ctx).await.ok()?)?;
        let quote: String = last.chars().take(MAX_QUOTE).collect();
        Some((find_exit_cause(&last)?, escape_text(&quote.replace('`', "'")).to_string()))
    }

    /// Stops the member. A frozen process is killed first, so that it does not wake up and act on what it knew.
    pub async fn fence(&self, ctx: &CallerContext<'_>, is_frozen: bool, timeout: Duration) -> Result<()> {
        if is_frozen && let Some(pid) = self.process_id(ctx).await? {
            let killed = self.site().machine.run_action(&["sh", "-c", "kill -s KILL \"$0\"", &pid]).await;
            if let Err(error) = killed {
                tracing::debug!(member = self.member_name(), %error, "cannot kill the process");
            }
        }
        self.stop(ctx, timeout).await?;
        match self.process_state(ctx).await? {
            HostProcessState::Stopped => Ok(()),
            _ => self.check_stopped(ctx).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("panic: tocommit(155) is out of range [lastIndex(31)]. Was it lost?", Some(ExitCause::LostEntries(31)))]
    #[case("flag provided but not defined: -enable-v2", Some(ExitCause::Settings))]
    #[case("12:00 E | etcdmain: error verifying flags, a. See 'etcd --help'.", Some(ExitCause::Settings))]
    #[case("12:00 C | etcdmain: open /etc/etcd/peer.crt: no such file or directory", Some(ExitCause::Settings))]
    #[case(r#"{"level":"fatal","msg":"a","error":"no space left on device"}"#, Some(ExitCause::DiskFull))]
    #[case("rejected connection on peer endpoint: remote error: tls: bad certificate", None)]
    #[case("closed etcd server", None)]
    fn cause_is_read_from_the_fatal_line(#[case] line: &str, #[case] cause: Option<ExitCause>) {
        assert_eq!(find_exit_message(&[line.to_owned()]).and_then(|message| find_exit_cause(&message)), cause);
    }

    #[test]
    fn warning_of_a_killed_process_is_no_cause() {
        for (text, _) in EXIT_MESSAGES.iter().filter(|(text, _)| !text.contains("flags")) {
            let json = format!(r#"{{"level":"warn","msg":"failed to apply request","error":"{text}"}}"#);
            for line in [json, format!("12:00 W | etcdserver: {text}"), format!("WARNING: grpc: {text}")] {
                assert_eq!(find_exit_message(&[line]), None);
            }
        }
    }
}
