//! Commands in a pod. A `kubectl exec` takes far longer than a usual command, so its shell is kept for the next one.

use std::time::{Duration, Instant};

use etcdsh_client::kubectl::Kubectl;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

use super::{CommandOutput, MAX_OUTPUT_BYTES, exchange_io, io_error, shell_line};
use crate::HostError;

/// A load balancer may drop a connection that is idle for longer.
const MAX_IDLE_TIME: Duration = Duration::from_secs(25);

#[derive(Debug)]
pub(crate) struct PodShell {
    kubectl: Kubectl,
    pub(crate) pod: String,
    idle: Mutex<Vec<(Child, Instant)>>,
}

impl PodShell {
    pub(crate) fn new(kubectl: Kubectl, pod: String) -> Self {
        PodShell { kubectl, pod, idle: Mutex::default() }
    }

    pub(crate) fn close(&self) {
        self.idle.lock().clear();
    }

    /// Builds a `kubectl exec` for one command.
    pub(super) fn build_command(&self, words: &[&str]) -> Result<Command, HostError> {
        let exec = ["exec", "--stdin", "--container=etcdsh", &self.pod, "--", "env", "LC_ALL=C"];
        Ok(self.kubectl.build_command(&[], &[&exec, words].concat()).map_err(HostError::Kubectl)?.into())
    }

    pub(super) fn explain(&self, output: &str) -> HostError {
        HostError::Kubectl(self.kubectl.explain("exec", output))
    }

    /// Runs a command without input. The shell prints its output, its exit code and its error output, each followed by
    /// the mark.
    pub(super) async fn run(&self, words: &[&str], mark: &str) -> Result<CommandOutput, HostError> {
        let idle = self.idle.lock().pop();
        let fresh = idle.filter(|(_, since)| since.elapsed() < MAX_IDLE_TIME);
        let mut shell = match fresh {
            Some((shell, _)) => shell,
            None => self.build_command(&["sh"])?.kill_on_drop(true).spawn().map_err(io_error(&["kubectl"]))?,
        };

        let line = shell_line(words);
        // A shell runs a group only when it has read all of it.
        let script =
            format!("{{ errors=$({line} 2>&1 >&3 </dev/null); printf '{mark}%s %s{mark}.' $? \"$errors\"; }} 3>&1\n");
        let end = format!("{mark}.");

        let mut received = Vec::new();
        if let Some(input) = &mut shell.stdin
            && let Some(output) = &mut shell.stdout
            && input.write_all(script.as_bytes()).await.is_ok()
        {
            while !received.ends_with(end.as_bytes()) {
                if let Ok(0) | Err(_) = output.read_buf(&mut received).await {
                    break;
                }
                if received.len() > MAX_OUTPUT_BYTES {
                    return Err(HostError::OutputTooLarge {
                        place: self.pod.clone(),
                        command: words.join(" "),
                        limit: MAX_OUTPUT_BYTES,
                    });
                }
            }
        }

        let Some(done) = received.strip_suffix(end.as_bytes()).and_then(|answer| parse_answer(answer, mark)) else {
            let ended = exchange_io(&mut shell, async {}).await.map_err(io_error(&["kubectl"]))?;
            return Err(self.explain(&ended.stderr));
        };
        self.idle.lock().push((shell, Instant::now()));
        Ok(done)
    }
}

fn parse_answer(answer: &[u8], mark: &str) -> Option<CommandOutput> {
    let (stdout, rest) = answer.split_at(answer.windows(mark.len()).rposition(|part| part == mark.as_bytes())?);
    let rest = String::from_utf8_lossy(rest.get(mark.len()..)?);
    let (code, stderr) = rest.split_once(' ')?;
    Some(CommandOutput { code: code.parse().ok()?, stdout: stdout.to_vec(), stderr: stderr.to_owned() })
}
