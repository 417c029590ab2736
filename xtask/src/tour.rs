//! `cargo xtask try`: starts a three-member cluster, runs a tour of it in nu, and opens a shell on it.

use std::fs;
use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;

use crate::error::{Error, Result};
use crate::interrupts::ReceivedSignal;
use crate::process;
use crate::program_runner::ProgramRunner;
use crate::settings::TaskSettings;
use crate::setup::{self, SetupScope, print_progress};
use crate::workspace::{self, BuildProfile};

/// The name of the sandbox and of its profile. It is the default of every sandbox command.
const SANDBOX: &str = "sandbox";

/// The command that starts the sandbox, as printed and run.
const START: &str = "etcd sandbox start | select name state version client_url";

const HINT: &str = "
You are in Nushell, with the etcd plugin and the profile `sandbox`. Try:

  etcd status                             show version, database size and raft state
  etcd keys --prefix etcdsh-sandbox/      list keys written while infra2 was down
  etcd sandbox kill infra1; etcd health   kill a member, and check the others
  etcd can remove infra2 | get refusals   show why infra2 cannot be removed now
  etcd sandbox restart infra1             start the killed member again
  etcd snapshot save /tmp/backup.db       save a snapshot
  etcd --help                             list all commands; Tab completes members too
  etcdsh eval 'etcd.health()'             run Rhai; `etcdsh` opens a Rhai shell

In another terminal, `--profile sandbox` selects this cluster.
Ctrl-D or `exit` leaves the shell";

/// Hides the banner, and shows in the prompt that this nu uses the sandbox.
const NU_CONFIG: &str = "$env.config.show_banner = false; $env.PROMPT_COMMAND = {|| $'(pwd) (ansi yellow)sandbox' }";

/// Installs what is missing, runs the tour and, on a terminal, opens a shell.
pub(crate) fn run(settings: &TaskSettings) -> Result<()> {
    setup::run(settings, SetupScope::Try)?;
    print_progress("build", "building the workspace; the first build takes a few minutes");
    let programs = workspace::build_programs(settings, BuildProfile::Debug)?;
    let home = settings.cache.join("try");
    fs::create_dir_all(&home).map_err(Error::io_error("create", &home))?;
    let mut runner = ProgramRunner::new(settings, programs, &home)?;
    runner.set_env("ETCDSH_PROFILE", SANDBOX);
    let tour = SandboxTour { runner, home, script: settings.root.join("xtask/tour.nu") };
    let terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
    if tour.has_sandbox()? {
        return tour.ask_about_existing_sandbox(terminal);
    }
    tour.run_on_new_sandbox(terminal)
}

struct SandboxTour {
    runner: ProgramRunner,
    home: PathBuf,
    script: PathBuf,
}

impl SandboxTour {
    /// Returns whether a sandbox with that name exists.
    fn has_sandbox(&self) -> Result<bool> {
        let count = format!("etcd sandbox list | where sandbox == {SANDBOX} | length");
        Ok(process::read_output(&mut self.runner.nu_command(["-c", &count]))?.trim() != "0")
    }

    /// Asks what to do with an existing sandbox, because the user may still need it.
    fn ask_about_existing_sandbox(&self, terminal: bool) -> Result<()> {
        if !terminal {
            return Err(Error::new(format!(
                "a sandbox named `{SANDBOX}` already exists, and the tour needs that name: remove it with `etcd sandbox stop` \
                 in nu, or with `etcdsh eval 'etcd.sandbox_stop()'`"
            )));
        }
        println!("\nA sandbox named `{SANDBOX}` already exists:");
        self.run_nu(&format!("etcd sandbox list --name {SANDBOX} | select name state version client_url"))?;
        match ask_user(
            "Remove it and start the tour [s], open a shell on it without the tour [u], or quit [any other key]? ",
        )?
        .as_str()
        {
            "s" => {
                self.run_nu("etcd sandbox stop | ignore")?;
                self.run_on_new_sandbox(terminal)
            }
            "u" => {
                println!("{HINT}; the sandbox keeps running.\n");
                self.open_shell()
            }
            _ => Ok(()),
        }
    }

    /// Starts the sandbox, runs the tour and stops the sandbox. Only a failed tour keeps its files.
    fn run_on_new_sandbox(&self, terminal: bool) -> Result<()> {
        let interrupts = ReceivedSignal::record_signals()?;
        println!("\n# Start three members on this host: real etcd processes with TLS.\n> {START}");
        self.run_nu(START)?;
        let toured = process::run(self.runner.nu_command([&self.script]).current_dir(&self.home));
        if let Err(error) = interrupts.check_not_interrupted().and(toured) {
            return Err(self.keep_after_failure(error));
        }
        if terminal {
            println!("{HINT}, and removes the sandbox.\n");
            // The exit code of the shell says nothing about the tour.
            let _ = self.open_shell();
        }
        self.run_nu("etcd sandbox stop | ignore")?;
        println!("\nThe sandbox is removed. Run `cargo xtask try` to repeat the tour.");
        Ok(())
    }

    /// Stops the members after a failed tour, and adds the paths of their logs to the error.
    fn keep_after_failure(&self, error: Error) -> Error {
        let logs = process::read_output(&mut self.runner.nu_command(["-c", "etcd sandbox list | get log | to text"]));
        let stopped = match self.run_nu("etcd sandbox stop --keep | ignore") {
            Ok(()) => "its members are stopped; remove the sandbox with `etcd sandbox stop`",
            Err(_) => "its members may still be running; stop and remove the sandbox with `etcd sandbox stop`",
        };
        let logs = logs.unwrap_or_else(|error| error.message);
        let message =
            format!("the tour failed: {error}\nthe sandbox `{SANDBOX}` is kept, and {stopped}; logs:\n{logs}");
        Error { message, ..error }
    }

    fn open_shell(&self) -> Result<()> {
        process::run(&mut self.runner.nu_command(["--execute", NU_CONFIG]))
    }

    fn run_nu(&self, commands: &str) -> Result<()> {
        process::run(&mut self.runner.nu_command(["-c", commands]))
    }
}

/// Asks the user a question on the terminal.
fn ask_user(question: &str) -> Result<String> {
    print!("{question}");
    let failed = |error: io::Error| Error::new(format!("cannot read the answer: {error}"));
    io::stdout().flush().map_err(failed)?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(failed)?;
    Ok(answer.trim().to_lowercase())
}
