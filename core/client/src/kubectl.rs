//! Access to Kubernetes through the user's kubectl, which brings its contexts, login plugins and proxies.

mod forward;
mod secrets;

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use itertools::Itertools;
use serde_json::Value as Json;
use tokio::io::AsyncWriteExt;

use crate::caller_dirs::CallerDirs;
use crate::error::{ErrorInfo, Result, SendState};
use crate::profile::{DefaultLimit, TimeLimits};
use crate::units::{ElapsedTime, escape_text, quote_argument};

pub(crate) use forward::{ForwardFailure, PodForwards};
pub use secrets::SecretKey;

/// The time limit of a request. A login plugin may take some seconds.
const REQUEST_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(10);
/// The most characters of an error of kubectl that are shown.
const MAX_MESSAGE: usize = 500;

/// kubectl, for one namespace of one cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Kubectl {
    /// Empty for the current one.
    pub context: String,
    pub namespace: String,
    /// The value of `KUBECONFIG`.
    pub kubeconfig: Option<String>,
    /// The caller's `PATH`, which need not be that of the plugin's process.
    programs: Vec<PathBuf>,
    pub limits: TimeLimits,
}

impl Kubectl {
    pub fn new(context: String, namespace: String, kubeconfig: Option<String>) -> Self {
        Kubectl { context, namespace, kubeconfig, ..Kubectl::default() }
    }

    /// Takes from the caller what the profile does not say.
    pub fn set_caller(&mut self, dirs: &CallerDirs, limits: TimeLimits) {
        self.limits = limits;
        self.programs.clone_from(&dirs.programs);

        let files = self.kubeconfig.take().or_else(|| dirs.variables.read("KUBECONFIG"));
        self.kubeconfig = files.map(|files| {
            let paths = files.split(':').filter(|file| !file.is_empty()).map(|file| dirs.absolute_path(file));
            paths.map(|path| path.to_string_lossy().into_owned()).join(":")
        });
    }

    /// Returns a command line for the user.
    pub fn suggest(&self, arguments: &str) -> String {
        format!("kubectl --context {} -n {} {arguments}", quote_argument(&self.context), self.namespace)
    }

    /// Builds a command, which `launcher` may run. In its own process group it does not get Ctrl-C.
    ///
    /// # Errors
    /// kubectl is not installed.
    pub fn build_command(&self, launcher: &[&str], arguments: &[&str]) -> Result<Command, KubectlError> {
        let mut candidates = self.programs.iter().map(|directory| directory.join("kubectl"));
        let kubectl = candidates.find(|path| path.is_file()).ok_or(KubectlError::Missing)?;

        let mut words = launcher.iter().map(PathBuf::from).chain([kubectl]);
        let mut command = Command::new(words.next().unwrap_or_default());
        command.args(words).arg(format!("--context={}", self.context)).arg(format!("--namespace={}", self.namespace));
        command.args(arguments);
        if let Some(files) = &self.kubeconfig {
            command.env("KUBECONFIG", files);
        }
        if let Ok(path) = std::env::join_paths(&self.programs) {
            command.env("PATH", path);
        }

        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        Ok(command)
    }

    /// Runs kubectl, and returns its output.
    ///
    /// # Errors
    /// It failed, or took too long.
    pub async fn run(&self, arguments: &[&str], input: &str) -> Result<String, KubectlError> {
        tracing::debug!(?arguments, "kubectl");
        let verb = arguments.first().copied().unwrap_or_default();
        let mut command = tokio::process::Command::from(self.build_command(&[], arguments)?);
        let run = async {
            let mut child = command.kill_on_drop(true).spawn()?;
            if let Some(mut stdin) = child.stdin.take() {
                // If it ends without reading its input, its error output tells why.
                let _ = stdin.write_all(input.as_bytes()).await;
            }
            child.wait_with_output().await
        };

        let limit = self.limits.at_least(REQUEST_TIMEOUT);
        let problem = match tokio::time::timeout(limit, run).await {
            Ok(Ok(done)) if done.status.success() => return Ok(String::from_utf8_lossy(&done.stdout).into_owned()),
            // It answers "no" with an exit code.
            Ok(Ok(done)) if verb == "auth" && done.stdout.starts_with(b"no") => return Ok("no".to_owned()),
            Ok(Ok(done)) => String::from_utf8_lossy(&done.stderr).into_owned(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => describe_timeout(limit),
        };
        Err(self.explain(verb, &problem))
    }

    /// Reads objects such as `pod/etcd-0`, and omits those that do not exist.
    ///
    /// # Errors
    /// kubectl failed.
    pub async fn get(&self, selection: &[&str]) -> Result<Vec<Json>, KubectlError> {
        let text = self.run(&[&["get", "--ignore-not-found", "--output=json"], selection].concat(), "").await?;
        if text.trim().is_empty() {
            return Ok(Vec::new());
        }

        let mut found: Json = serde_json::from_str(&text).map_err(|_| self.explain("get", "its output is not JSON"))?;
        Ok(match found.get_mut("items").map(Json::take) {
            Some(Json::Array(items)) => items,
            _ => vec![found],
        })
    }

    /// Makes an error of kubectl's error output, which repeats itself in lines of its log.
    pub fn explain(&self, verb: &str, output: &str) -> KubectlError {
        let is_log = |line: &&str| line.starts_with(['E', 'W', 'I']) && line.contains(".go:");
        let lines: Vec<_> = output.lines().filter(|line| !is_log(line)).collect();
        let text = if lines.is_empty() { output.to_owned() } else { lines.join(" ") };
        let shortened: String = text.trim().trim_start_matches("error: ").chars().take(MAX_MESSAGE).collect();
        let output = escape_text(&shortened.replace('`', "'"));
        KubectlError::Failed { verb: verb.to_owned(), output, test: self.suggest("get pods") }
    }
}

fn describe_timeout(limit: Duration) -> String {
    format!("no response within {}", ElapsedTime::from(limit))
}

#[derive(Debug, Clone, thiserror::Error, ErrorInfo)]
pub enum KubectlError {
    #[error("kubectl was not found in PATH")]
    #[info(code = "program_not_found", sent = SendState::Never)]
    #[help("install kubectl, or add its directory to PATH")]
    Missing,
    #[error("kubectl {verb} failed: {output}")]
    #[info(code = "kubectl_failed")]
    #[help(if output.contains("cannot") && output.contains("forbidden"), "ask for the role edit in that namespace")]
    #[help(
        if ["logged in", "Unauthorized", "credentials"].iter().any(|words| output.contains(words)),
        "log in to Kubernetes again, so that `{test}` works"
    )]
    #[help("remove that cause, and make sure that `{test}` works without a prompt")]
    Failed { verb: String, output: String, test: String },
}
