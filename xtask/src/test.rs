//! `cargo xtask test`: setup, then all checks that a change must pass.

use std::ffi::OsString;
use std::process::Command;
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use crate::error::{Error, Result};
use crate::package;
use crate::process;
use crate::settings::TaskSettings;
use crate::setup::{self, SetupScope, format_elapsed};
use crate::test_summary::summarize_run;
use crate::test_watchdog::run_tests;
use crate::workspace::cargo_command;

/// The part without servers.
const CHECKS: &str = "checks";
/// The largest groups of `tests/tests/it`, each of which is a part.
const GROUPS: [&str; 4] = ["backup", "changes", "hosts", "recover"];
const OTHER_GROUPS: &str = "other";
/// The part whose tests run one at a time, and the words in their names.
const TIMED: &str = "timed";
const TIMED_NAMES: [&str; 2] = ["under_load", "by_the_clock"];
/// The part with real Kubernetes nodes, and its module. It has a setup of its own.
const KUBEADM: &str = "kubeadm";
const STATEFULSET_TESTS: &str = "kubeadm::statefulset::";
const DOCKER_TESTS: &str = "hosts::docker::";
const PATRONI_TEST: &str = "restore::patroni::postgres_keeps_every_committed_row";

/// The time without the end of any test after which the remaining ones count as hanging.
const LONGEST_SILENCE: Duration = Duration::from_secs(600);

/// Lets the test harness accept `--report-time`. If cargo itself got the variable, it would rebuild dependencies.
const TIMING_RUNNER: &str = "target.'cfg(all())'.runner=['env','RUSTC_BOOTSTRAP=1']";

#[derive(Debug, Default, PartialEq, Eq)]
struct TestOptions<'a> {
    is_full: bool,
    part: Option<&'static str>,
    /// For `cargo test`. They select the tests.
    args: &'a [OsString],
}

impl<'a> TestOptions<'a> {
    fn parse(args: &'a [OsString]) -> Result<Self> {
        let parts = [&[CHECKS][..], &GROUPS, &[OTHER_GROUPS, TIMED, KUBEADM]].concat();
        let invalid = || Error::usage_error(&format!("`--part` takes one of {}, and no test names", parts.join(", ")));
        match args {
            [first, rest @ ..] if first == "--full" => Ok(TestOptions { is_full: true, ..Self::parse(rest)? }),
            [first, rest @ ..] if first == "--part" => {
                let (name, rest) = rest.split_first().ok_or_else(invalid)?;
                let others = Self::parse(rest)?;
                let part = parts.iter().find(|part| name == **part && others.args.is_empty() && others.part.is_none());
                Ok(TestOptions { part: Some(part.ok_or_else(invalid)?), ..others })
            }
            _ => Ok(TestOptions { args, ..TestOptions::default() }),
        }
    }

    fn includes(&self, part: &str) -> bool {
        self.part.is_none_or(|chosen| chosen == part)
    }

    /// Returns true if the run is about that part alone, or about one of its tests.
    fn names_kubeadm(&self) -> bool {
        let name = self.args.first().and_then(|name| name.to_str());
        self.part == Some(KUBEADM) || name.is_some_and(|name| name.starts_with(&format!("{KUBEADM}::")))
    }

    /// A name also selects slow tests.
    fn names_patroni(&self) -> bool {
        let name = self.args.first().and_then(|name| name.to_str());
        name.is_some_and(|name| PATRONI_TEST.contains(name))
    }

    fn names_docker(&self) -> bool {
        let name = self.args.first().and_then(|name| name.to_str());
        name.is_some_and(|name| DOCKER_TESTS.contains(name) || name.contains("docker::"))
    }

    fn includes_kubeadm(&self) -> bool {
        self.names_kubeadm() || (self.is_full && self.part.is_none() && self.args.is_empty())
    }

    fn find_longest_silence(&self) -> Duration {
        if self.is_full || self.names_kubeadm() || !self.args.is_empty() { Duration::MAX } else { LONGEST_SILENCE }
    }

    /// Returns the filters for the tests with servers that run in parallel; none if the part has no such test.
    fn list_parallel_filters(&self) -> Option<Vec<String>> {
        let groups = match self.part {
            _ if self.names_kubeadm() => return None,
            _ if !self.args.is_empty() => return Some(Vec::new()),
            None => Vec::new(),
            Some(CHECKS | TIMED) => return None,
            Some(OTHER_GROUPS) => GROUPS.map(|group| format!("--skip={group}::")).into(),
            Some(group) => vec![format!("{group}::")],
        };
        Some(groups.into_iter().chain(TIMED_NAMES.map(|name| format!("--skip={name}"))).collect())
    }
}

pub(crate) fn run(settings: &TaskSettings, args: &[OsString]) -> Result<()> {
    let (started, options) = (Instant::now(), TestOptions::parse(args)?);
    eprintln!("==> setup");
    setup::run(
        settings,
        if options.is_full && !options.names_kubeadm() { SetupScope::Full } else { SetupScope::Test },
    )?;
    if options.includes_kubeadm() {
        setup::kubeadm::install(settings)?;
    }
    if options.names_patroni() {
        setup::patroni::install(settings)?;
    }
    if options.names_docker() {
        setup::machines::install_docker(settings)?;
    }
    let mut run = TestRun { settings, options, output: String::new() };
    let result = run.run_stages();
    eprintln!("\n{}", summarize_run(&run.output));
    // Repeats the message of the setup, because it has scrolled away.
    setup::etcd::report_unavailable(settings);
    setup::packagers::report_unavailable(settings);
    result.inspect(|()| eprintln!("all checks passed in {}", format_elapsed(started)))
}

struct TestRun<'a> {
    settings: &'a TaskSettings,
    options: TestOptions<'a>,
    /// What the test harness has printed so far.
    output: String,
}

impl TestRun<'_> {
    /// The tests start the binaries. Building those alone would rebuild dependencies with other features. The test target `it` needs etcd,
    /// so cargo builds and runs it only when it is named.
    fn run_stages(&mut self) -> Result<()> {
        let has_checks = self.options.includes(CHECKS);
        if has_checks {
            run_stage(&mut self.cargo(&["fmt", "--all", "--check"])?, process::run)?;
            crate::dependencies::check(self.settings)?;
        }
        run_stage(&mut self.cargo(&["build", "--workspace", "--bins", "--test=it"])?, process::run)?;
        let has_timed = self.options.includes(TIMED) && self.options.args.is_empty();
        // A busy host can fail these, which must not hide the results of the others.
        let timed = if has_timed { self.run_timed_tests() } else { Ok(()) };
        if has_checks {
            self.run_checks()?;
        }
        if let Some(filters) = self.options.list_parallel_filters() {
            self.run_tests(self.integration_command()?.args(filters).arg(format!("--skip={KUBEADM}::")))?;
        }
        if self.options.includes_kubeadm() {
            self.run_kubeadm_tests()?;
        }
        timed
    }

    /// A test with its own nodes needs two cores. Those of StatefulSets share one node, and mostly wait for its kubelet.
    fn run_kubeadm_tests(&mut self) -> Result<()> {
        if !self.options.args.is_empty() {
            return self.run_tests(self.integration_command()?.env("RUST_TEST_THREADS", "1"));
        }
        let filters = [format!("{KUBEADM}::"), format!("--skip={STATEFULSET_TESTS}")];
        let nodes = self.run_tests(self.integration_command()?.args(filters).env("RUST_TEST_THREADS", "1"));
        nodes.and(self.run_tests(self.integration_command()?.arg(STATEFULSET_TESTS).env("RUST_TEST_THREADS", "3")))
    }

    /// These tests leave the CPUs idle most of the time, so the unit tests are compiled meanwhile, at the lowest priority.
    fn run_timed_tests(&mut self) -> Result<()> {
        let build = self.cargo(&["build", "--workspace", "--all-targets", "--quiet"])?;
        let mut timed = self.integration_command()?;
        timed.args(TIMED_NAMES).env("RUST_TEST_THREADS", "1");
        let (has_checks, limit) = (self.options.includes(CHECKS), self.options.find_longest_silence());
        std::thread::scope(|scope| {
            let mut building = None;
            let start_build =
                || building = has_checks.then(|| scope.spawn(|| run_stage(&mut lower_priority(&build), process::run)));
            run_stage(&mut timed, |cargo| run_tests(cargo, limit, &mut self.output, start_build))?;
            join_stage(building)
        })?;
        if self.options.is_full {
            self.run_tests(self.cargo(&["test", "--workspace", "--lib", "--", "--ignored"])?.args(TIMED_NAMES))?;
        }
        Ok(())
    }

    fn run_checks(&mut self) -> Result<()> {
        let (settings, args) = (self.settings, self.options.args);
        std::thread::scope(|scope| {
            let packages = args.is_empty().then(|| scope.spawn(|| package::check_with_debug_programs(settings)));
            self.run_tests(self.cargo(&["test", "--workspace"])?.args(args))?;
            join_stage(packages)
        })?;
        // It checks all dependencies again, which takes minutes.
        if args.is_empty() && self.options.is_full {
            let mut doc = cargo_command(settings, &["doc", "--workspace", "--no-deps"]);
            run_stage(doc.env("RUSTDOCFLAGS", "-D warnings"), process::run)?;
        }
        Ok(())
    }

    fn cargo(&self, args: &[&str]) -> Result<Command> {
        let mut cargo = cargo_command(self.settings, args);
        cargo.env("RUST_TEST_THREADS", &self.settings.test_threads);
        lint_while_compiling(self.settings, &mut cargo).map(|()| cargo)
    }

    fn integration_command(&self) -> Result<Command> {
        let mut cargo = self.cargo(&["test", "--config", TIMING_RUNNER, "--workspace", "--test", "it"])?;
        let args = self.options.args;
        cargo.args(args).args((!args.iter().any(|arg| arg == "--")).then_some("--"));
        cargo.args(["-Zunstable-options", "--report-time"]);
        // Otherwise the name of a slow test would pass without running it.
        let has_name = args.first().is_some_and(|name| name != "--");
        if (self.options.is_full || has_name || self.options.names_kubeadm())
            && !args.iter().any(|arg| arg == "--ignored" || arg == "--include-ignored")
        {
            cargo.arg("--include-ignored");
        }
        if self.options.is_full {
            cargo.env("ETCDSH_FULL_TEST", "1");
        }
        Ok(cargo)
    }

    fn run_tests(&mut self, cargo: &mut Command) -> Result<()> {
        let limit = self.options.find_longest_silence();
        run_stage(cargo, |cargo| run_tests(cargo, limit, &mut self.output, || {}))
    }
}

fn run_stage(cargo: &mut Command, run: impl FnOnce(&mut Command) -> Result<()>) -> Result<()> {
    let (line, started) = (process::command_line(cargo), Instant::now());
    eprintln!("\n==> {line}");
    let result = run(cargo);
    eprintln!("<== {line}: {}", format_elapsed(started));
    result
}

fn join_stage(stage: Option<ScopedJoinHandle<'_, Result<()>>>) -> Result<()> {
    stage.map_or(Ok(()), |stage| stage.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
}

fn lower_priority(command: &Command) -> Command {
    let mut nice = Command::new("nice");
    nice.args(["-n", "19"]).arg(command.get_program()).args(command.get_args());
    nice.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    nice.current_dir(command.get_current_dir().unwrap_or(".".as_ref()));
    nice
}

/// Lets clippy compile the workspace, with each warning as an error. `cargo clippy` would check all dependencies a second time, which takes
/// five minutes in a new clone.
fn lint_while_compiling(settings: &TaskSettings, cargo: &mut Command) -> Result<()> {
    let driver = settings.cargo.with_file_name("clippy-driver");
    if !driver.is_file() {
        return Err(Error::new("clippy is missing: install it with `rustup component add clippy`"));
    }
    // `cargo clippy -- -D warnings` passes the same two variables.
    cargo.env("RUSTC_WORKSPACE_WRAPPER", driver);
    cargo.env("CLIPPY_ARGS", "-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list_filters(line: &str) -> Result<Option<Vec<String>>> {
        let args: Vec<_> = line.split_whitespace().map(OsString::from).collect();
        TestOptions::parse(&args).map(|options| options.list_parallel_filters())
    }

    #[test]
    fn each_group_is_in_one_part() {
        let others = list_filters("--full --part other").unwrap().unwrap();
        for group in GROUPS {
            assert!(std::path::Path::new("../tests/tests/it").join(group).is_dir(), "{group}");
            let own = list_filters(&format!("--part {group} --full")).unwrap().unwrap().remove(0);
            assert!(others.contains(&format!("--skip={own}")), "{own} {others:?}");
        }
        assert_eq!(list_filters("--part timed").unwrap(), None);
    }

    #[test]
    fn kubeadm_runs_only_in_the_full_run_or_by_name() {
        let includes = |line: &str| {
            let args: Vec<_> = line.split_whitespace().map(OsString::from).collect();
            TestOptions::parse(&args).unwrap().includes_kubeadm()
        };
        assert_eq!(["--full", "--part kubeadm", "kubeadm::one_node"].map(includes), [true; 3]);
        assert_eq!(["", "--full --part other", "--full recover"].map(includes), [false; 3]);
    }

    #[test]
    fn invalid_parts_are_refused() {
        for line in ["--part", "--part backups", "--part backup name", "--part backup --part hosts"] {
            assert!(list_filters(line).unwrap_err().message.contains("checks, backup"), "{line}");
        }
    }
}
