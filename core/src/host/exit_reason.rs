//! Reads from the end of a member's log why it does not serve: a cause with a known remedy, or else its last error.

use super::{HostDriver, MemberDriver, SHOWN_LOG_LINES};
use crate::context::CallContext;
use crate::error::Result;
use crate::sandbox::{end_of_log, find_last_error};
use crate::units::{escape_text, quote_argument};

/// The most characters of a log line that are quoted.
const MAX_QUOTE: usize = 400;

impl MemberDriver {
    /// Explains why the member does not serve. The last error of one that answers may be long over, so it is left out.
    pub(crate) async fn explain_outage(&self, ctx: &CallContext<'_>, answers: bool) -> Result<Option<String>> {
        let log = self.read_log(ctx).await?;
        let known = find_exit_reason(&end_of_log(&log, SHOWN_LOG_LINES), &self.member);
        if known.is_some() || answers {
            return Ok(known);
        }
        if let Some(error) = find_last_error(&log) {
            let quote: String = error.chars().take(MAX_QUOTE).collect();
            return Ok(Some(format!("the last error in its log: {}", escape_text(&quote.replace('`', "'")))));
        }
        // A program that was killed, or could not be started, logs nothing.
        let HostDriver::Systemd(driver) = &self.driver else { return Ok(None) };
        let state = driver.read_unit_state(ctx).await?;
        let (result, status) = (state.get("Result"), state.get("ExecMainStatus"));
        let last_line = end_of_log(&log, 1).pop().filter(|_| result == "exit-code").map(|line| format!(": {line}"));
        let reason = format!("its unit has failed ({result}, status {status}){}", last_line.unwrap_or_default());
        Ok((!["", "success"].contains(&result)).then(|| escape_text(&reason).to_string()))
    }
}

/// Explains why the member does not serve and what to do, if the log shows one of these reasons.
fn find_exit_reason(lines: &[String], member: &str) -> Option<String> {
    if let Some(quote) = lines.iter().rev().find(|line| is_rejected_certificate(line)) {
        return Some(format!(
            "peer certificates are rejected ({}); give each member a certificate for its own addresses, signed by a CA that all members \
             trust",
            escape_text(quote)
        ));
    }
    let (quote, meaning) = lines.iter().rev().find_map(|line| find_cause(line))?;
    // The log and the name are not ours and may hold control characters.
    let (quote, member) = (escape_text(quote), quote_argument(member));
    Some(format!("{meaning} ({quote}); replace it with `member replace {member}`"))
}

/// Tells whether a log line is about a rejected peer certificate. A rejected client certificate does not keep a member from serving.
fn is_rejected_certificate(line: &str) -> bool {
    let is_about = |words: &[&str]| words.iter().any(|word| line.contains(word));
    is_about(&["peer", "prober", "rejected connection: "])
        && is_about(&["x509: ", "tls: "])
        && !line.contains("client endpoint")
}

fn find_cause(line: &str) -> Option<(&str, &'static str)> {
    if let Some(quote) = find_between(line, "tocommit(", ")]") {
        // The leader asks the member to commit entries that it confirmed earlier, and its log lacks them now.
        let emptied = quote.contains("lastIndex(0)");
        let meaning = if emptied { "its data dir was lost after it joined" } else { "its data dir is an old copy" };
        return Some((quote, meaning));
    }
    let lost_snapshot = "failed to find database snapshot file";
    if line.contains(lost_snapshot) {
        return Some((lost_snapshot, "its database is older than its raft snapshot, as after a power cut"));
    }
    let bootstrapped = "has already been bootstrapped";
    let quote = line.find(bootstrapped).and_then(|at| line.get(..at + bootstrapped.len()))?;
    let quote = quote.rfind("member ").and_then(|at| quote.get(at..)).unwrap_or(bootstrapped);
    Some((quote, "its data dir was lost, and it was started with --initial-cluster-state=new"))
}

/// Returns the part of a line from the start of one mark to the end of the next.
fn find_between<'l>(line: &'l str, from: &str, to: &str) -> Option<&'l str> {
    let rest = line.find(from).and_then(|at| line.get(at..))?;
    rest.find(to).and_then(|at| rest.get(..at + to.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_peer_certificate_is_reported() {
        let reason = |line: &str| find_exit_reason(&[line.to_owned(), "after".to_owned()], "infra2");
        for line in [
            "rejected connection on peer endpoint: remote error: tls: bad certificate",
            "rejected connection: remote error: tls: bad certificate",
            "prober detected unhealthy status: tls: failed to verify certificate: x509: certificate is valid for 10.0.0.1, not 10.0.0.2",
        ] {
            assert!(reason(line).unwrap().contains(line), "{line}");
        }
        assert_eq!(reason("rejected connection on client endpoint: remote error: tls: bad certificate"), None);
    }

    #[test]
    fn lost_and_old_data_are_recognized() {
        let logs = [
            "tocommit(155) is out of range [lastIndex(31)]. Was the raft log corrupted, truncated, or lost?",
            "panic: tocommit(74) is out of range [lastIndex(0)]. Was the raft log corrupted, truncated, or lost?",
            "discovery failed: member 8e9e05c52164694d has already been bootstrapped",
            "serving client traffic insecurely",
        ];
        let reasons: Vec<_> =
            logs.iter().map(|line| find_exit_reason(&["before".to_owned(), (*line).to_owned()], "infra2")).collect();
        insta::assert_debug_snapshot!(reasons, @r#"
        [
            Some(
                "its data dir is an old copy (tocommit(155) is out of range [lastIndex(31)]); replace it with `member replace infra2`",
            ),
            Some(
                "its data dir was lost after it joined (tocommit(74) is out of range [lastIndex(0)]); replace it with `member replace infra2`",
            ),
            Some(
                "its data dir was lost, and it was started with --initial-cluster-state=new (member 8e9e05c52164694d has already been bootstrapped); replace it with `member replace infra2`",
            ),
            None,
        ]
        "#);
    }
}
