//! Pipes the output of a local program into one on a member's machine.

use std::cell::Cell;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::{CommandOutput, HostMachine, exchange_io};
use crate::host::HostError;
use crate::wait::sleep;

/// The factor for the time limit of a program that has received all its input: it may have to sync it to disk.
const FINISH_FACTOR: u32 = 10;

impl HostMachine {
    /// Pipes the output of a local program into one on the member's machine, and reports the number of bytes. There is no time limit
    /// while data moves.
    pub(in crate::host) async fn pipe(
        &self,
        from: &[&str],
        words: &[&str],
        moved: &dyn Fn(u64),
    ) -> Result<(), HostError> {
        let here = HostMachine { host: None, sudo: false, ..self.clone() };
        let io = |words: &[&str]| {
            let program = words.first().copied().unwrap_or_default().to_owned();
            move |source| HostError::Io { program, source }
        };
        let mut source = here.build_command(from)?.spawn().map_err(io(from))?;
        let mut sink = self.build_command(words)?.spawn().map_err(io(words))?;
        drop(source.stdin.take());
        let (out, into) = (source.stdout.take(), sink.stdin.take());
        let (time_limit, moving_ended) = (Cell::new(self.bound * FINISH_FACTOR), Notify::new());
        let give = async {
            if copy_stream(out, into, self.bound, moved).await.is_none() {
                time_limit.set(self.bound);
            }
            moving_ended.notify_one();
        };
        let too_long = async {
            moving_ended.notified().await;
            sleep(time_limit.get()).await;
        };
        let both = async { tokio::join!(exchange_io(&mut sink, give), exchange_io(&mut source, async {})) };
        let (there, here_done) = tokio::select! {
            ended = both => ended,
            () = too_long => return Err(self.timeout_error(words, time_limit.get())),
        };
        for (machine, words, done) in [(self, words, there), (&here, from, here_done)] {
            let done = CommandOutput::from_process(done.map_err(io(words))?);
            machine.require_success(words, machine.extract_output(words, done)?)?;
        }
        Ok(())
    }
}

/// Copies one stream to another. Returns none if no data moved within the bound. If the reader has ended, its exit code tells why.
async fn copy_stream(
    from: Option<impl AsyncRead + Unpin>,
    into: Option<impl AsyncWrite + Unpin>,
    bound: Duration,
    moved: &dyn Fn(u64),
) -> Option<()> {
    let (Some(mut from), Some(mut into)) = (from, into) else { return Some(()) };
    let (mut part, mut total) = (vec![0; 256 * 1024], 0);
    loop {
        let Ok(length) = timeout(bound, from.read(&mut part)).await.ok()? else { return Some(()) };
        let Some(read) = part.get(..length).filter(|read| !read.is_empty()) else { return Some(()) };
        if timeout(bound, into.write_all(read)).await.ok()?.is_err() {
            return Some(());
        }
        total += read.len() as u64;
        moved(total);
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
mod tests {
    use super::*;
    use crate::caller_dirs::CallerDirs;

    fn machine(bound: Duration) -> HostMachine {
        HostMachine { bound, ..HostMachine::new(&CallerDirs::from_env("/".into(), |_| None), None) }
    }

    #[tokio::test]
    async fn output_is_piped_into_another_program() {
        let home = tempfile::tempdir().unwrap();
        let to = home.path().join("to").display().to_string();
        let (here, moved) = (machine(Duration::from_secs(20)), Cell::new(0));
        let of = format!("of={to}");
        here.pipe(&["head", "-c", "3000000", "/dev/zero"], &["dd", &of, "status=none"], &|n| moved.set(n))
            .await
            .unwrap();
        assert_eq!((std::fs::metadata(&to).unwrap().len(), moved.get()), (3_000_000, 3_000_000));
        let nothing = |_: u64| {};
        // The reader fails, the writer fails, a program is missing, and a reader hangs.
        let errors = [
            here.pipe(&["head", "-c", "3000000", "/dev/zero"], &["ls", "/none"], &nothing).await.unwrap_err(),
            here.pipe(&["ls", "/none"], &["cat"], &nothing).await.unwrap_err(),
            here.pipe(&["no-such-program"], &["cat"], &nothing).await.unwrap_err(),
            machine(Duration::from_millis(300))
                .pipe(&["head", "-c", "3000000", "/dev/zero"], &["sleep", "60"], &nothing)
                .await
                .unwrap_err(),
        ];
        let [reader, writer, missing, hanging] = errors;
        for error in [reader, writer] {
            assert!(
                matches!(&error, HostError::CommandFailed { command, code: 2, .. } if command == "ls /none"),
                "{error}"
            );
        }
        assert!(matches!(missing, HostError::ProgramNotFound { .. }), "{missing}");
        assert!(matches!(&hanging, HostError::CommandTimedOut { command, .. } if command == "sleep 60"), "{hanging}");
    }
}
