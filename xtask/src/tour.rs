//! `cargo xtask try`: starts three members, runs `tour.sh` on them, and opens a shell.

use std::fs::{self, File, TryLockError};
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

use crate::cache::{LockedCache, remove_if_exists};
use crate::error::{Error, Result};
use crate::interrupts::ReceivedSignal;
use crate::process;
use crate::program_runner::ProgramRunner;
use crate::settings::TaskSettings;
use crate::setup::{etcd, nu, print_progress};
use crate::workspace;

const NU_GREETING: &str = "You are in Nushell, with the etcd plugin. Try:

  etcd status | select name role db_size      show the members
  etcd sandbox break infra1 --how killed      kill a member
  etcd doctor                                 find out what is wrong
  etcd cluster recover --dry-run              show the plan of the repair
  etcd cluster recover                        repair the cluster
  etcd --help                                 list all commands";

const ETCDSH_GREETING: &str = "You are in the shell of etcdsh. Try:

  status                              show the members
  sandbox break infra1 --how killed   kill a member
  doctor                              find out what is wrong
  cluster recover --dry-run           show the plan of the repair
  cluster recover                     repair the cluster
  help                                list common tasks";

/// Hides the banner, shows in the prompt that this nu uses the sandbox, and keeps results brief.
const NU_CONFIG: &str = "$env.config.show_banner = false; $env.PROMPT_COMMAND = {|| $'(pwd) (ansi yellow)sandbox' }
    $env.config.hooks.display_output = etcd display-hook $env.config.hooks.display_output";

/// The shell in which the tour ends.
#[derive(Debug, PartialEq, Eq)]
enum TourShell {
    Nushell(PathBuf),
    Etcdsh,
}

impl TourShell {
    fn choose(nu: Result<PathBuf>) -> Self {
        let report = |reason: &Error| print_progress("nu", &format!("continuing without Nushell: {reason}"));
        nu.inspect_err(report).map_or(Self::Etcdsh, Self::Nushell)
    }

    fn open(&self, runner: &ProgramRunner) -> Result<()> {
        let (greeting, mut shell) = match self {
            Self::Nushell(nu) => (NU_GREETING, runner.other_nu_command(nu, ["--execute", NU_CONFIG])),
            Self::Etcdsh => (ETCDSH_GREETING, runner.etcdsh_command([""; 0])),
        };
        println!("\n{greeting}\n\nCtrl-D leaves the shell, and removes the cluster.\n");
        // The exit code of the shell says nothing about the tour.
        shell.status().map(drop).map_err(|error| process::start_error(&shell, &error))
    }
}

/// Installs what is missing, runs the tour and, on a terminal, opens a shell. Only a failed tour keeps its files.
pub(crate) fn run(settings: &TaskSettings) -> Result<()> {
    let home = settings.cache.join("try");
    let _lock = lock_home(&home)?;
    let (mut runner, shell) = prepare_programs(settings, &home)?;
    // With its own state directory, the tour cannot break a sandbox of the user.
    let state = home.join("state");
    runner.set_env("XDG_STATE_HOME", &state);
    runner.set_env("ETCDSH_SYSTEM_CONFIG", home.join("system.toml"));
    runner.set_env("ETCDSH_DISCOVERY", "off");
    runner.set_env("ETCDSH_PROFILE", "sandbox");
    let stop = |options: &[&str]| process::read_output(runner.etcdsh_command(["sandbox", "stop"]).args(options));
    // A killed tour leaves its members, and each tour leaves journals and a snapshot.
    stop(&[])?;
    remove_if_exists(&state)?;

    let interrupts = ReceivedSignal::record_signals()?;
    let toured = process::run(runner.program_command(Path::new("sh")).arg(settings.root.join("xtask/tour.sh")));
    let result = match (interrupts.check_not_interrupted(), toured) {
        (Err(interrupted), _) => Err(interrupted),
        (Ok(()), Ok(())) if io::stdin().is_terminal() && io::stdout().is_terminal() => shell.open(&runner),
        (Ok(()), Ok(())) => Ok(()),
        (Ok(()), Err(error)) => {
            stop(&["--keep"])?;
            let message = format!("{error}; the members are stopped, and any logs are below {}", state.display());
            return Err(Error { message, ..error });
        }
    };
    stop(&[])?;
    // The terminal may be closed.
    let _ = writeln!(io::stdout(), "\nThe cluster is removed. Run `cargo xtask try` to repeat the tour.");
    result
}

fn prepare_programs(settings: &TaskSettings, home: &Path) -> Result<(ProgramRunner, TourShell)> {
    let cache = LockedCache::open(&settings.cache)?;
    let etcd = etcd::install_any(settings, &cache, &[])?;
    let shell = TourShell::choose(nu::install_quickly(settings, &cache));
    cache.delete_staging_dirs()?;
    drop(cache);

    print_progress("build", "building etcdsh; the first build takes several minutes");
    let programs = workspace::build_for_tour(settings, matches!(shell, TourShell::Nushell(_)))?;
    let mut runner = ProgramRunner::new(settings, programs, home)?;
    runner.set_env("ETCDSH_ETCD_DIR", etcd);
    if let TourShell::Nushell(nu) = &shell {
        runner.set_env("TOUR_NU", nu);
    }
    Ok((runner, shell))
}

/// Keeps a second tour from removing the cluster of the first one.
fn lock_home(home: &Path) -> Result<File> {
    fs::create_dir_all(home).map_err(Error::io_error("create", home))?;
    let path = home.join("lock");
    let file = File::create(&path).map_err(Error::io_error("create", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Error::new("another `cargo xtask try` is running; leave its shell first")),
        Err(TryLockError::Error(error)) => Err(Error::io_error("lock", &path)(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_is_nushell_if_available() {
        assert_eq!(TourShell::choose(Ok("nu".into())), TourShell::Nushell("nu".into()));
        assert_eq!(TourShell::choose(Err(Error::new("no npm"))), TourShell::Etcdsh);
    }

    #[test]
    fn second_tour_is_refused() {
        let home = tempfile::tempdir().unwrap();
        let _first = lock_home(home.path()).unwrap();
        assert!(lock_home(home.path()).unwrap_err().message.contains("is running"));
    }
}
