//! Reads that try several endpoints in order until one succeeds.

use std::fmt::Write;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::error::{Error, ErrorInfo, SendState};

/// Tries the next endpoint after a failure, or after `step` without a response. `enough` detects an error that every other
/// endpoint would return too.
pub(super) async fn try_in_order<N, T, E, F>(
    nodes: impl Iterator<Item = Result<N, E>>,
    step: Duration,
    ask: impl Fn(N) -> F,
    enough: impl Fn(&E) -> bool,
) -> Result<T, Vec<E>>
where
    F: Future<Output = Result<T, E>>,
{
    let mut nodes = nodes.peekable();
    let mut asked = FuturesUnordered::new();
    let mut failed = Vec::new();
    loop {
        match nodes.next() {
            Some(Ok(node)) => asked.push(ask(node)),
            Some(Err(error)) => {
                failed.push(error);
                continue;
            }
            None if asked.is_empty() => return Err(failed),
            None => {}
        }
        let answer = match nodes.peek() {
            Some(_) => tokio::time::timeout(step, asked.next()).await.unwrap_or_default(),
            None => asked.next().await,
        };
        match answer {
            None => {}
            Some(Ok(found)) => return Ok(found),
            Some(Err(error)) if enough(&error) => return Err(vec![error]),
            Some(Err(error)) => failed.push(error),
        }
    }
}

/// Returns true if the error depends on the user, not on the endpoint.
pub(super) fn is_user_error(code: &str) -> bool {
    matches!(code, "unauthenticated" | "permission_denied")
}

/// Most specific error codes, first to last. Codes in neither list rank between the two.
const SPECIFIC_CODES: &[&str] = &[
    "cluster_mismatch",
    "unauthenticated",
    "permission_denied",
    "plaintext_credentials",
    "plain_endpoint",
    "plain_to_tls_port",
    "tls_to_plain_port",
    "not_etcd",
];
/// Least specific error codes, first to last. Any dead machine causes them.
const UNSPECIFIC_CODES: &[&str] =
    &["no_leader", "timeout", "handshake_timeout", "connect_timeout", "connection_lost", "unreachable", "dns"];

/// Returns the rank of an error code; lower ranks are more specific.
pub(super) fn rank_error_code(code: &str) -> usize {
    let place = |list: &[&str]| list.iter().position(|known| *known == code);
    let unnamed = SPECIFIC_CODES.len();
    place(SPECIFIC_CODES).or_else(|| place(UNSPECIFIC_CODES).map(|place| unnamed + 1 + place)).unwrap_or(unnamed)
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("all {} endpoints failed: {}", .0.len(), join_errors(.0))]
#[info(
    code = self.most_specific_error().map_or("unreachable", Error::code), sent = self.furthest_send_state(),
    retryable = _0.iter().any(Error::is_retryable)
)]
#[help(self.most_specific_error().and_then(Error::help))]
pub struct AllEndpointsFailed(Vec<Error>);

impl AllEndpointsFailed {
    /// Combines the errors of all endpoints, the most specific one first.
    pub(super) fn combine_errors(mut failed: Vec<Error>) -> Error {
        failed.sort_by_key(|error| rank_error_code(error.code()));
        match failed.len() {
            0 => Error::internal("no endpoints to try"),
            1 => failed.remove(0),
            _ => AllEndpointsFailed(failed).into(),
        }
    }

    fn most_specific_error(&self) -> Option<&Error> {
        self.0.first()
    }

    fn furthest_send_state(&self) -> Option<SendState> {
        let sent = |which| self.0.iter().any(|error| error.send_state() == Some(which));
        Some(match (sent(SendState::Answered), sent(SendState::Maybe)) {
            (true, _) => SendState::Answered,
            (false, true) => SendState::Maybe,
            (false, false) => SendState::Never,
        })
    }
}

fn join_errors(failed: &[Error]) -> String {
    failed.iter().fold(String::new(), |mut text, error| {
        let _ = write!(text, "{}{}", if text.is_empty() { "" } else { "; " }, error.to_single_line());
        text
    })
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
mod tests {
    use super::*;
    use std::sync::Mutex;
    use std::time::Instant;

    /// Queries mock endpoints that respond after some time, or never.
    async fn ask(
        answers: &[(Option<u64>, Result<u32, &'static str>)],
        asked: &Mutex<Vec<usize>>,
    ) -> Result<u32, Vec<&'static str>> {
        let one = |index: usize| async move {
            asked.lock().unwrap().push(index);
            let (after, answer) = &answers[index];
            match after {
                Some(after) => crate::wait::sleep(Duration::from_millis(*after)).await,
                None => std::future::pending().await,
            }
            *answer
        };
        try_in_order((0..answers.len()).map(Ok), Duration::from_millis(30), one, |error| *error == "enough").await
    }

    #[tokio::test]
    async fn first_success_stops_the_search() {
        let asked = Mutex::default();
        assert_eq!(ask(&[(Some(0), Ok(1)), (Some(0), Ok(2))], &asked).await, Ok(1));
        assert_eq!(*asked.lock().unwrap(), [0]);
    }

    #[tokio::test]
    async fn next_endpoint_is_tried_after_failure_or_delay() {
        let asked = Mutex::default();
        let start = Instant::now();
        assert_eq!(ask(&[(None, Ok(1)), (Some(0), Err("dead")), (Some(0), Ok(3))], &asked).await, Ok(3));
        assert_eq!(*asked.lock().unwrap(), [0, 1, 2]);
        assert!(start.elapsed() >= Duration::from_millis(30));
    }

    #[tokio::test]
    async fn slow_response_still_counts() {
        let asked = Mutex::default();
        assert_eq!(ask(&[(Some(60), Ok(1)), (None, Ok(2))], &asked).await, Ok(1));
    }

    #[tokio::test]
    async fn failures_are_collected_until_a_user_error() {
        let asked = Mutex::default();
        assert_eq!(ask(&[(Some(0), Err("a")), (Some(0), Err("b"))], &asked).await, Err(vec!["a", "b"]));
        assert_eq!(ask(&[(Some(0), Err("enough")), (Some(0), Ok(2))], &asked).await, Err(vec!["enough"]));
        assert_eq!(ask(&[], &asked).await, Err(vec![]));
    }

    #[test]
    fn specific_errors_rank_first() {
        let mut codes = ["dns", "timeout", "tls_expired", "unauthenticated", "unreachable"];
        codes.sort_by_key(|code| rank_error_code(code));
        assert_eq!(codes, ["unauthenticated", "tls_expired", "timeout", "unreachable", "dns"]);
    }
}
