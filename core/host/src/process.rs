//! What a member's process is doing, and why it last exited.

pub mod load;
pub(crate) mod supervisor;
pub(crate) mod switch;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::message::to_prose;
use etcdsh_base::units::escape_text;
use etcdsh_base::version::Version;

use crate::logs::last_messages::find_exit_message;
use crate::logs::signatures::{ExitCause, match_exit_cause};
use crate::{HostError, MemberDriver};

/// The most characters of a log line that are quoted.
const MAX_QUOTE: usize = 400;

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

/// Finds why the last process in a log has exited, with its words.
pub(crate) fn find_exit_cause(log: &[String]) -> Option<(ExitCause, String)> {
    let line = find_exit_message(log)?;
    let cause = match match_exit_cause(&line)? {
        ExitCause::LostEntries(_) => ExitCause::LostEntries(parse_last_index(&line)?),
        other => other,
    };
    Some((cause, quote_log_line(&line)))
}

/// Reads the end of a member's log from Raft's panic about entries that it lacks.
fn parse_last_index(line: &str) -> Option<u64> {
    let (_, rest) = line.split_once("is out of range [lastIndex(")?;
    let (index, _) = rest.split_once(')')?;
    index.parse().ok()
}

/// Shortens and escapes a message of etcd, which begins most errors of its start with words that have nothing to do
/// with them.
pub(crate) fn quote_log_line(line: &str) -> String {
    let quote: String = line.trim_start_matches("discovery failed: ").chars().take(MAX_QUOTE).collect();
    escape_text(&to_prose(&quote))
}

impl MemberDriver {
    /// Reads the activity of a process. Returns none if the host does not tell.
    pub async fn read_activity(&self, ctx: &CallerContext<'_>, pid: &str) -> Option<ProcessActivity> {
        let text = self.site().machine.read_text(ctx, &format!("/proc/{pid}/stat")).await.ok()?;
        // The fields after the name of the program; see proc_pid_stat(5).
        let fields: Vec<_> = text.rsplit_once(") ")?.1.split(' ').map(str::to_owned).collect();
        Some(ProcessActivity { state: fields.first()?.clone(), ticks: fields.get(11..13)?.to_vec() })
    }

    /// Returns true if the member's log ends with a fatal error.
    pub async fn has_logged_exit(&self, ctx: &CallerContext<'_>) -> bool {
        self.read_log(ctx).await.is_ok_and(|log| find_exit_message(&log).is_some())
    }

    /// Fails if the member's process is shown to have a database that was deleted.
    pub async fn check_database_not_deleted(&self, ctx: &CallerContext<'_>) -> Result<()> {
        if !self.has_deleted_database(ctx).await {
            return Ok(());
        }

        let version = self.etcd_version(ctx).await.ok().flatten().and_then(|version| Version::parse(&version));
        Err(HostError::DatabaseDeleted { member: self.member_name().to_owned(), version }.into())
    }

    /// Returns true if the member's process is shown to have a database that was deleted. Its data end with it.
    pub async fn has_deleted_database(&self, ctx: &CallerContext<'_>) -> bool {
        let Ok(Some(pid)) = self.process_id(ctx).await else { return false };
        let read = self.site().machine.run_query(ctx, &["cat", "--", &format!("/proc/{pid}/maps")]).await;
        let maps = read.map(|output| output.stdout_text()).unwrap_or_default();

        let is_mapped = |end| maps.lines().any(|line| line.ends_with(end));

        // For a moment after a snapshot from the leader, it has both.
        is_mapped("/member/snap/db (deleted)") && !is_mapped("/member/snap/db")
    }

    /// Returns true if a disk of the member is shown to have no room for another file.
    pub async fn lacks_inodes(&self, ctx: &CallerContext<'_>) -> bool {
        let Ok(dirs) = self.resolve_dirs(ctx).await else { return false };
        let read = dirs.machine.run_query(ctx, &["stat", "-f", "-c", "%d %c", "--", &dirs.data, &dirs.wal_dir()]).await;
        // A file system without a limit reports 0 of 0.
        read.is_ok_and(|done| done.stdout_text().lines().any(|line| line.starts_with("0 ") && line != "0 0"))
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
    #[case("12:00 C | etcdmain: open /etc/etcd/peer.crt: no such file or directory", Some(ExitCause::Certificate))]
    #[case(r#"{"level":"fatal","msg":"a","error":"no space left on device"}"#, Some(ExitCause::DiskFull))]
    #[case("rejected connection on peer endpoint: remote error: tls: bad certificate", None)]
    #[case("closed etcd server", None)]
    fn cause_is_read_from_the_fatal_line(#[case] line: &str, #[case] cause: Option<ExitCause>) {
        assert_eq!(find_exit_cause(&[line.to_owned()]).map(|(cause, _)| cause), cause);
    }

    /// The messages are those of etcd 3.4 to 3.7.
    #[rstest]
    #[case("error listing data dir: /d", ExitCause::Permissions)]
    #[case("failed to list data directory: open /d: permission denied", ExitCause::Permissions)]
    #[case("failed to open database: open /d/member/snap/db: permission denied", ExitCause::Permissions)]
    #[case("cannot access data directory: open /d/.touch: read-only file system", ExitCause::ReadOnlyDisk)]
    #[case("listen tcp 10.9.9.9:3002: bind: cannot assign requested address", ExitCause::AddressGone)]
    #[case("listen tcp 127.0.0.1:3002: bind: address already in use", ExitCause::PortInUse)]
    #[case("listen tcp 127.0.0.1:80: bind: permission denied", ExitCause::Settings)]
    #[case("listen tcp 127.0.0.1:3001: socket: too many open files", ExitCause::FileLimit)]
    #[case("open s.key: permission denied", ExitCause::Certificate)]
    #[case("listener failed: open /none: no such file or directory", ExitCause::Certificate)]
    #[case("listener failed: tls: private key does not match public key", ExitCause::Certificate)]
    #[case("invalid downgrade; server version is lower than determined cluster version", ExitCause::OldVersion)]
    #[case("version \"3.7.0\" is not supported", ExitCause::OldVersion)]
    #[case("detected disallowed custom content in v2store for stage --v2-deprecation=write-only", ExitCause::V2Data)]
    fn each_message_has_its_own_cause(#[case] message: &str, #[case] cause: ExitCause) {
        let line = serde_json::json!({ "level": "fatal", "msg": message }).to_string();
        assert_eq!(find_exit_cause(&[line]), Some((cause, escape_text(message))));
    }

    #[rstest]
    #[case("flag provided but not defined: -nope")]
    #[case("invalid value \"x\" for flag -snapshot-count: parse error")]
    fn only_the_last_exit_counts(#[case] about_flag: &str) {
        let fatal = "12:00 C | etcdmain: error listing data dir: /d";
        let find = |log: [&str; 3]| find_exit_cause(&log.map(str::to_owned)).unwrap().0;
        assert_eq!(find([fatal, about_flag, "Usage:"]), ExitCause::Settings);
        assert_eq!(find([about_flag, "Usage:", fatal]), ExitCause::Permissions);
    }

    #[test]
    fn warning_of_a_killed_process_is_no_cause() {
        let texts = crate::logs::signatures::list_signatures().flat_map(|row| row.exit_patterns);
        for text in texts.filter(|text| !text.contains("flags")) {
            let json = format!(r#"{{"level":"warn","msg":"failed to apply request","error":"{text}"}}"#);
            for line in [json, format!("12:00 W | etcdserver: {text}"), format!("WARNING: grpc: {text}")] {
                assert_eq!(find_exit_message(&[line]), None);
            }
        }
    }
}
