//! The programs of `member exec`. Unlike etcdsh's own commands, they may run for hours and print much.

use std::io::{self, Read};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::{CallInterrupted, ErrorInfo, Result, SendState};
use etcdsh_base::process_tree::TERMINATION_GRACE;
use etcdsh_base::units::{ByteSize, ElapsedTime};
use etcdsh_base::wait::sleep;
use etcdsh_client::kubectl::Kubectl;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncWriteExt;
use tokio::process::{ChildStdin, Command};
use tokio::sync::{Notify, mpsc};

use super::{CommandOutput, HostMachine, LONG_OUTPUT_BYTES, exchange_limited_io, io_error};
use crate::HostError;

/// What kubectl adds to the error output of a program that has failed, before its exit code.
const KUBECTL_EXIT: &str = "command terminated with exit code ";
const INPUT_CHUNK_BYTES: usize = 64 * 1024;

/// The standard input of a program. It can be read once, so its clones share it.
#[derive(Clone)]
pub struct ProgramInput(Arc<Mutex<Box<dyn Read + Send>>>);

impl ProgramInput {
    pub fn new(reader: impl Read + Send + 'static) -> Self {
        ProgramInput(Arc::new(Mutex::new(Box::new(reader))))
    }

    /// Passes the input on as it arrives, until it ends or the program stops reading.
    async fn copy_to(&self, pipe: &mut ChildStdin) -> io::Result<()> {
        let (sender, mut chunks) = mpsc::channel(2);
        let reader = Arc::clone(&self.0);

        // Nothing can interrupt a read, and the runtime would wait for one of its own threads.
        std::thread::spawn(move || {
            loop {
                let mut chunk = vec![0; INPUT_CHUNK_BYTES];
                let read = match reader.lock().read(&mut chunk) {
                    Ok(0) => return,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    read => read.map(|length| chunk.truncate(length)),
                };
                if sender.blocking_send(read.map(|()| chunk)).is_err() {
                    return;
                }
            }
        });

        while let Some(chunk) = chunks.recv().await {
            if pipe.write_all(&chunk?).await.is_err() {
                break;
            }
        }
        Ok(())
    }
}

impl std::fmt::Debug for ProgramInput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ProgramInput")
    }
}

impl PartialEq for ProgramInput {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for ProgramInput {}

/// A program of the user, with its arguments.
#[derive(Debug, Clone, Copy)]
pub struct UserProgram<'w> {
    pub words: &'w [&'w str],
    pub input: Option<&'w ProgramInput>,
    pub time_limit: Option<Duration>,
}

impl UserProgram<'_> {
    pub(crate) async fn run_on_host(self, ctx: &CallerContext<'_>, machine: &HostMachine) -> Result<CommandOutput> {
        machine.check_writable()?;

        // This finds the options that ssh and sudo accept, so that the program itself is never tried twice.
        machine.run_query(ctx, &["true"]).await?;

        // As on other hosts, a missing program is then the exit code 127.
        let shell: &[&str] = if machine.is_direct() { &["sh", "-c", r#"exec "$@""#, "sh"] } else { &[] };
        let mut command = machine.build_command(&[shell, self.words].concat())?;
        command.envs(std::env::join_paths(&machine.caller.programs).map(|path| ("PATH", path)));

        let place = machine.machine_name();
        let done = self.wait_for(ctx, command, &place).await?;
        Ok(machine.extract_output(self.words, done).map_err(|source| ProgramUnfinished::Lost { place, source })?)
    }

    /// Runs the program without the usual marks, because etcd's image may have no shell.
    pub(crate) async fn run_in_container(
        self,
        ctx: &CallerContext<'_>,
        kubectl: &Kubectl,
        pod: &str,
        container: &str,
    ) -> Result<CommandOutput> {
        let exec: &[&str] = if self.input.is_some() { &["exec", "--stdin"] } else { &["exec"] };
        let arguments = [exec, &[pod, "--container", container, "--"], self.words].concat();
        let done = self.wait_for(ctx, kubectl.build_command(&[], &arguments)?.into(), pod).await?;
        if done.code == 0 {
            return Ok(done);
        }

        let Some((stderr, _)) = done.stderr.rsplit_once(KUBECTL_EXIT) else {
            let help = "the program must be in the image of the pod, and etcd's own image has no shell";
            return Err(etcdsh_base::Error::from(kubectl.explain("exec", &done.stderr)).with_help(help));
        };
        Ok(CommandOutput { stderr: stderr.to_owned(), ..done })
    }

    async fn wait_for(self, ctx: &CallerContext<'_>, mut command: Command, place: &str) -> Result<CommandOutput> {
        let place = place.to_owned();
        let time_limit = self.time_limit.unwrap_or(Duration::MAX);

        let mut child = command.kill_on_drop(true).spawn().map_err(io_error(self.words))?;
        let group = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));

        // After a failure the pipe stays open, because its end would look like that of the input.
        let mut stdin = child.stdin.take();
        let feed = async {
            if let (Some(input), Some(pipe)) = (self.input, &mut stdin) {
                input.copy_to(pipe).await?;
            }
            drop(stdin.take());
            io::Result::Ok(())
        };

        let excess = Notify::new();
        let on_excess = || excess.notify_one();
        let limit = ByteSize::new(LONG_OUTPUT_BYTES as u64);
        let mut running = pin!(exchange_limited_io(&mut child, async {}, LONG_OUTPUT_BYTES, &on_excess));
        let unfinished = tokio::select! {
            done = &mut running => {
                let done = done.map_err(io_error(self.words))?;
                if done.stdout.len() > LONG_OUTPUT_BYTES {
                    return Err(ProgramUnfinished::TooMuchOutput { place, limit }.into());
                }
                return Ok(done);
            }
            Err(source) = feed => ProgramUnfinished::InputLost { place, source },
            () = excess.notified() => ProgramUnfinished::TooMuchOutput { place, limit },
            () = ctx.cancel_token().cancelled() => ProgramUnfinished::Interrupted { place },
            () = sleep(time_limit) => ProgramUnfinished::TimedOut { place, limit: time_limit.into() },
        };

        if let Some(group) = group
            && kill_process_group(group, Signal::TERM).is_ok()
        {
            let _ = tokio::time::timeout(TERMINATION_GRACE, running).await;
        }
        Err(unfinished.into())
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
enum ProgramUnfinished {
    #[error("interrupted; the program may still be running on {place}")]
    #[info(code = CallInterrupted::CODE, sent = SendState::Maybe)]
    #[help("make sure that the program has ended before you run it again")]
    Interrupted { place: String },
    #[error("the program did not finish within {limit}, and may still be running on {place}")]
    #[info(code = "command_timeout", sent = SendState::Maybe)]
    #[help("make sure that the program has ended before you run it again with a longer `--wait`")]
    TimedOut { place: String, limit: ElapsedTime },
    #[error("the program printed more than {limit}, so it was stopped; it may still be running on {place}")]
    #[info(code = "host_failed", sent = SendState::Maybe)]
    #[help("let the program write to a file on its host")]
    TooMuchOutput { place: String, limit: ByteSize },
    #[error("cannot read the rest of the input, so the program on {place} got only a part")]
    #[info(code = "file_unreadable")]
    #[help("check on that host what the program has done")]
    InputLost { place: String, source: io::Error },
    #[error("the connection to {place} ended before the program did")]
    #[info(code = "outcome_unknown", sent = SendState::Maybe)]
    #[help("check on that host what the program has done; `rolling-restart --reboot` reboots hosts safely")]
    Lost { place: String, source: HostError },
}
