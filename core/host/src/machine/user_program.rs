//! The programs of `member exec`. Unlike etcdsh's own commands, they may run for hours and print much.

use std::pin::pin;
use std::time::Duration;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::{CallInterrupted, ErrorInfo, Result, SendState};
use etcdsh_base::process_tree::TERMINATION_GRACE;
use etcdsh_base::units::ElapsedTime;
use etcdsh_base::wait::sleep;
use etcdsh_client::kubectl::Kubectl;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::Command;

use super::{CommandOutput, HostMachine, LONG_OUTPUT_BYTES, exchange_limited_io, io_error};
use crate::HostError;

/// What kubectl adds to the error output of a program that has failed, before its exit code.
const KUBECTL_EXIT: &str = "command terminated with exit code ";

/// A program of the user, with its arguments.
#[derive(Debug, Clone, Copy)]
pub struct UserProgram<'w> {
    pub words: &'w [&'w str],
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
        command.envs(std::env::join_paths(&machine.programs).map(|path| ("PATH", path)));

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
        let arguments = [&["exec", pod, "--container", container, "--"], self.words].concat();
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
        drop(child.stdin.take());
        let group = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));

        let mut running = pin!(exchange_limited_io(&mut child, async {}, LONG_OUTPUT_BYTES));
        let unfinished = tokio::select! {
            done = &mut running => {
                let done = done.map_err(io_error(self.words))?;
                if done.stdout.len() > LONG_OUTPUT_BYTES {
                    let command = self.words.join(" ");
                    return Err(HostError::OutputTooLarge { place, command, limit: LONG_OUTPUT_BYTES }.into());
                }
                return Ok(done);
            }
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
    #[error("the connection to {place} ended before the program did")]
    #[info(code = "outcome_unknown", sent = SendState::Maybe)]
    #[help("check on that host what the program has done; `rolling-restart --reboot` reboots hosts safely")]
    Lost { place: String, source: HostError },
}
