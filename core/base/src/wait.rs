//! Waiting for a condition with a timeout. This is the only file that sleeps.

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::error::{CallInterrupted, ErrorInfo, Result};
use crate::event::OperationEvent;
use crate::units::ElapsedTime;

/// Longest pause between two checks of a condition.
pub const MAX_PAUSE: Duration = Duration::from_millis(100);
/// The interval of progress events.
pub const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// First pause between two checks. The pauses grow from here, so that a quick success is noticed quickly.
const FIRST_PAUSE: Duration = Duration::from_millis(5);
/// Interval between two events about the wait.
const EVENT_INTERVAL: Duration = Duration::from_secs(1);

/// The call that a wait belongs to. It may be cancelled, and receives events.
pub trait WaitingCall {
    /// Returns the token that Ctrl-C cancels.
    fn cancel_token(&self) -> &CancellationToken;
    /// Sends an event to the caller.
    fn send_event(&self, event: &OperationEvent);
}

/// Result of a check.
#[derive(Debug)]
pub enum WaitStatus<T> {
    /// The condition is true.
    Ready(T),
    /// The condition is not true yet; the text is its status.
    NotYet(String),
}

/// Checks a condition until it is true, and sends its status to the caller once a second.
///
/// The last check begins after the timeout. One that has waited for a member that hangs may have taken all the time,
/// and its responses from the other members are as old.
///
/// # Errors
/// The timeout passed, the call was interrupted, or a check failed.
pub async fn poll_until<T>(
    ctx: &impl WaitingCall,
    what: &str,
    timeout: Duration,
    mut check: impl AsyncFnMut() -> Result<WaitStatus<T>>,
) -> Result<T> {
    let start = Instant::now();
    let mut last_event = Duration::ZERO;
    let mut pause = FIRST_PAUSE;
    let mut status = "not checked yet".to_owned();

    loop {
        let is_last = start.elapsed() >= timeout;
        let mut pending = std::pin::pin!(check());
        let found = loop {
            // A check of a member that does not respond takes time. The user still gets an event each second.
            tokio::select! {
                biased;
                found = &mut pending => break found?,
                () = sleep((last_event + EVENT_INTERVAL).saturating_sub(start.elapsed())) => {
                    last_event = start.elapsed();
                    send_status(ctx, what, &status, last_event);
                }
            }
        };
        status = match found {
            WaitStatus::Ready(found) => return Ok(found),
            WaitStatus::NotYet(status) => status,
        };

        let elapsed = start.elapsed();
        if is_last {
            return Err(WaitTimedOut { what: what.to_owned(), timeout: timeout.into(), last: status }.into());
        }
        if elapsed - last_event >= EVENT_INTERVAL {
            last_event = elapsed;
            send_status(ctx, what, &status, last_event);
        }

        tokio::select! {
            () = ctx.cancel_token().cancelled() => return Err(CallInterrupted.into()),
            () = sleep(pause.min(timeout.saturating_sub(elapsed))) => {}
        }
        pause = MAX_PAUSE.min(pause * 2);
    }
}

/// Waits for a response, and sends a fixed status to the caller once a second.
pub async fn await_response<T>(ctx: &impl WaitingCall, what: &str, status: &str, answer: impl Future<Output = T>) -> T {
    let start = Instant::now();
    let mut answer = std::pin::pin!(answer);
    loop {
        tokio::select! {
            biased;
            answered = &mut answer => return answered,
            () = sleep(EVENT_INTERVAL) => send_status(ctx, what, status, start.elapsed()),
        }
    }
}

fn send_status(ctx: &impl WaitingCall, what: &str, status: &str, elapsed: Duration) {
    ctx.send_event(&OperationEvent::Waiting {
        what: what.to_owned(),
        status: status.to_owned(),
        elapsed: elapsed.into(),
    });
}

/// Waits for a duration, or until Ctrl-C.
///
/// # Errors
/// The call was interrupted.
pub async fn sleep_cancellable(ctx: &impl WaitingCall, span: Duration) -> Result<()> {
    tokio::select! {
        () = ctx.cancel_token().cancelled() => Err(CallInterrupted.into()),
        () = sleep(span) => Ok(()),
    }
}

/// Waits for a duration without a call, so it cannot be interrupted.
#[expect(clippy::disallowed_methods, reason = "this is the one place that sleeps")]
pub async fn sleep(span: Duration) {
    tokio::time::sleep(span).await;
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("timed out after {timeout} while waiting until {what}; last status: {last}")]
#[info(code = "wait_timeout", retryable)]
pub struct WaitTimedOut {
    what: String,
    timeout: ElapsedTime,
    last: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;

    /// A call that keeps its events as lines.
    #[derive(Default)]
    struct RecordedCall {
        cancel: CancellationToken,
        events: Mutex<Vec<String>>,
    }

    impl WaitingCall for RecordedCall {
        fn cancel_token(&self) -> &CancellationToken {
            &self.cancel
        }

        fn send_event(&self, event: &OperationEvent) {
            self.events.lock().push(event.to_line());
        }
    }

    #[tokio::test(start_paused = true)]
    #[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
    async fn slow_check_sends_events() {
        let call = RecordedCall::default();
        let mut checks = 0;
        let check = async || {
            checks += 1;
            if checks == 1 {
                return Ok(WaitStatus::NotYet("infra2 is down".to_owned()));
            }
            sleep(Duration::from_millis(2500)).await;
            Ok(WaitStatus::Ready(checks))
        };
        let timeout = Duration::from_secs(60);
        let found = poll_until(&call, "all members are healthy", timeout, check).await.unwrap();
        let events = call.events.into_inner();
        assert_eq!((found, events.len()), (2, 2), "{events:?}");
        assert_eq!(events[0], "waiting until all members are healthy (1 s): infra2 is down");
    }

    #[tokio::test(start_paused = true)]
    #[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
    async fn check_that_outlasts_the_wait_is_repeated_once() {
        let timeout = Duration::from_secs(60);
        let mut checks = 0;
        let check = async || {
            checks += 1;
            sleep(timeout).await;
            Ok(WaitStatus::<()>::NotYet("infra2 hangs".to_owned()))
        };

        let error = poll_until(&RecordedCall::default(), "infra2 is healthy", timeout, check).await.unwrap_err();
        assert_eq!((error.code(), checks), (WaitTimedOut::CODE, 2));
    }

    #[test]
    fn timeout_names_the_condition_and_its_last_status() {
        let what = "infra4 has caught up".to_owned();
        let last = "it is 500 log entries behind".to_owned();
        let error = WaitTimedOut { what, timeout: Duration::from_secs(60).into(), last };
        insta::assert_snapshot!(crate::test_errors::summarize_errors([error.into()]), @"wait_timeout: 500 60s infra4");
    }
}
