//! One attempt at a time. Callers that wait during an attempt share its result. So ten calls to a dead member cost one connect
//! timeout instead of ten, and a wrong password is tried once.

use std::time::Instant;

use tokio::sync::Mutex;

/// Lets one caller at a time create a shared value.
pub(super) struct SingleFlight<E>(Mutex<Option<(Instant, E)>>);

impl<E> Default for SingleFlight<E> {
    fn default() -> Self {
        SingleFlight(Mutex::new(None))
    }
}

impl<E: Clone> SingleFlight<E> {
    /// Returns the value from `ready`, or creates it with `make`.
    pub(super) async fn get_or_make<T>(
        &self,
        ready: impl Fn() -> Option<T>,
        make: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        if let Some(found) = ready() {
            return Ok(found);
        }
        let asked = Instant::now();
        let mut last = self.0.lock().await;
        if let Some(found) = ready() {
            return Ok(found);
        }
        match &*last {
            Some((failed, error)) if *failed > asked => return Err(error.clone()),
            _ => {}
        }
        let result = make.await;
        if let Err(error) = &result {
            *last = Some((Instant::now(), error.clone()));
        }
        result
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};

    #[tokio::test]
    async fn waiting_callers_share_a_failure_and_later_ones_retry() {
        let single = SingleFlight::<u32>::default();
        let attempts = AtomicU32::new(0);
        let attempt = || {
            single.get_or_make(|| None::<()>, async {
                tokio::task::yield_now().await;
                Err(attempts.fetch_add(1, Ordering::Relaxed))
            })
        };
        let together = tokio::join!(attempt(), attempt(), attempt());
        assert_eq!(together, (Err(0), Err(0), Err(0)));
        assert_eq!(attempt().await, Err(1));
    }

    #[tokio::test]
    async fn cancelled_attempt_allows_the_next() {
        let single = SingleFlight::<()>::default();
        let given_up = single.get_or_make(|| None::<()>, std::future::pending());
        assert!(tokio::time::timeout(std::time::Duration::from_millis(5), given_up).await.is_err());
        assert_eq!(single.get_or_make(|| None, async { Ok(1) }).await, Ok(1));
    }
}
