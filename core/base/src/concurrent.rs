//! Runs work concurrently, with code that is compiled once.
//!
//! The functions of the same names in futures and tokio compile their whole scheduler again for each call site, which
//! is about 10 kB of machine code. These box the work, and hand it to one copy.

use std::any::Any;
use std::convert::Infallible;
use std::pin::Pin;

use futures_util::FutureExt;
use futures_util::future::{self, BoxFuture, LocalBoxFuture, TryMaybeDone, try_maybe_done};

use crate::error::{Error, Result};

/// Runs the futures concurrently, and returns their outputs in their order. The result is not `Send`, so code that
/// a spawned task awaits uses the function of futures.
pub fn join_all<'a, F: Future + 'a>(futures: impl IntoIterator<Item = F>) -> LocalBoxFuture<'a, Vec<F::Output>> {
    let outputs = try_join_all(futures.into_iter().map(|future| future.map(Ok::<_, Infallible>)));
    Box::pin(outputs.map(|Ok(outputs)| outputs))
}

/// Like [`join_all`], but the first error ends all futures.
pub fn try_join_all<'a, T: 'a, E: 'a, F: Future<Output = Result<T, E>> + 'a>(
    futures: impl IntoIterator<Item = F>,
) -> LocalBoxFuture<'a, Result<Vec<T>, E>> {
    let mut slots = Vec::new();
    for future in futures {
        slots.push(try_maybe_done(future.boxed_local()));
    }
    Box::pin(fill_slots(slots))
}

/// A slot keeps the output of its future, so the scheduler does not depend on `T`.
async fn fill_slots<T, E>(mut slots: Vec<TryMaybeDone<LocalBoxFuture<'_, Result<T, E>>>>) -> Result<Vec<T>, E> {
    let mut running: Vec<&mut (dyn Future<Output = Result<(), E>> + Unpin)> = Vec::new();
    for slot in &mut slots {
        running.push(slot);
    }
    future::try_join_all(running).await?;

    let mut outputs = Vec::new();
    for slot in &mut slots {
        outputs.extend(Pin::new(slot).take_output());
    }
    Ok(outputs)
}

/// Starts work on a thread that may block. The work goes on if the future is dropped.
///
/// # Errors
/// The work has panicked.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BoxFuture<'static, Result<T>> {
    let work: Box<dyn FnOnce() -> BoxedOutput + Send> = Box::new(move || Box::new(work()));
    Box::pin(spawn_boxed(work).map(|output| unbox_output(output?)))
}

/// An output whose type only the caller knows.
pub type BoxedOutput = Box<dyn Any + Send>;

fn spawn_boxed(work: Box<dyn FnOnce() -> BoxedOutput + Send>) -> BoxFuture<'static, Result<BoxedOutput>> {
    Box::pin(tokio::task::spawn_blocking(work).map(|output| output.map_err(Error::internal)))
}

/// Returns the output that the caller has boxed.
///
/// # Errors
/// It has another type.
pub fn unbox_output<T: Any>(output: BoxedOutput) -> Result<T> {
    match output.downcast() {
        Ok(output) => Ok(*output),
        Err(_) => Err(Error::internal("the output of a task has another type")),
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
mod tests {
    use std::time::Duration;

    use rstest::rstest;
    use tokio::time::Instant;

    use super::*;
    use crate::codes;
    use crate::wait::sleep;

    /// futures has another scheduler for more than 30.
    #[rstest]
    #[tokio::test(start_paused = true)]
    async fn futures_run_at_once_and_keep_their_order(#[values(0, 3, 100)] count: u64) {
        let start = Instant::now();
        let count_down = async |number: u64| {
            sleep(Duration::from_secs(count - number)).await;
            number
        };

        assert_eq!(join_all((0..count).map(count_down)).await, Vec::from_iter(0..count));
        assert_eq!(start.elapsed().as_secs(), count);
    }

    #[tokio::test(start_paused = true)]
    async fn first_error_ends_the_other_futures() {
        let start = Instant::now();
        let fail_after = async |seconds: u64| {
            sleep(Duration::from_secs(seconds)).await;
            Err::<(), _>(seconds)
        };

        assert_eq!(try_join_all([9, 2, 5].map(fail_after)).await, Err(2));
        assert_eq!(start.elapsed().as_secs(), 2);
    }

    #[tokio::test]
    async fn blocking_work_starts_before_it_is_awaited() {
        let (sender, receiver) = std::sync::mpsc::channel();
        let work = spawn_blocking(move || sender.send("started").is_ok());

        assert_eq!(receiver.recv(), Ok("started"));
        assert!(work.await.unwrap());
    }

    #[tokio::test]
    async fn panic_of_blocking_work_is_an_error() {
        let error = spawn_blocking::<()>(|| panic!("no disk")).await.unwrap_err();
        assert_eq!(error.code(), codes::INTERNAL);
        assert!(error.to_single_line().contains("no disk"), "{error:?}");
    }
}
