//! `cargo xtask test` and `cargo xtask ci`: runs the stages of a plan.

mod plan;
mod summary;
mod watchdog;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::cache::LockedCache;
use crate::error::{Error, Result};
use crate::settings::TaskSettings;
use crate::setup::{self, SetupScope, etcd, format_elapsed};
use crate::stage_times::StageTimes;
use crate::workspace::{FIRST_BUILD, cargo_command};
use crate::{dependencies, docs, package, process};

pub(crate) use plan::TestPlan;
use plan::{KUBEADM_TESTS, Stage, TIMED_NAMES, exclude, list_smoke_tests};

const STATEFULSET_TESTS: &str = "kubeadm::statefulset::";

/// Makes the large models of the unit tests run a sample of their cases.
const SAMPLE_VARIABLE: &str = "ETCDSH_SAMPLE_MODELS";

/// The time without the end of any test after which the remaining ones count as hanging.
const LONGEST_SILENCE: Duration = Duration::from_secs(600);

/// Lets the test harness accept `--report-time`. If cargo itself got the variable, it would rebuild dependencies.
const TIMING_RUNNER: &str = "target.'cfg(all())'.runner=['env','RUSTC_BOOTSTRAP=1']";

/// The profile of `Cargo.toml` for the long runs.
const CI_PROFILE: &str = "ci";

pub(crate) fn run(settings: &TaskSettings, plan: &TestPlan) -> Result<()> {
    let started = Instant::now();
    let mut times = StageTimes::open(settings.times_file.clone())?;
    let mut run = TestRun { settings, plan, output: String::new() };

    let mut result = Ok(());
    for stage in &plan.stages {
        result = result.and(times.measure(stage.title(), || run.run_stage(stage)));
        // A failed test must not hide the results of the later stages.
        if result.is_err() && matches!(stage, Stage::Setup | Stage::Lints | Stage::Build) {
            break;
        }
    }

    eprintln!("\n{}\n{}", summary::summarize_run(&run.output), times.format_table());
    result.inspect(|()| eprintln!("passed in {}", format_elapsed(started)))
}

struct TestRun<'a> {
    settings: &'a TaskSettings,
    plan: &'a TestPlan,
    /// What the test harness has printed so far.
    output: String,
}

impl TestRun<'_> {
    fn run_stage(&mut self, stage: &Stage) -> Result<()> {
        let started = Instant::now();
        eprintln!("\n==> {}", stage.title());
        set_timer_slack(stage);

        let result = match stage {
            Stage::Setup => {
                setup::run(self.settings, if self.plan.is_full { SetupScope::Full } else { SetupScope::Ci })
            }
            Stage::Lints => self.check_sources(),
            Stage::Documentation => self.check_documentation(),
            Stage::Packages => self.skip_if_unavailable(stage, package::check_programs_of(self.settings, CI_PROFILE)),
            Stage::Site => self.skip_if_unavailable(stage, docs::build_site(self.settings)),
            Stage::Build => self.build(),
            Stage::Unit => self.run_tests(&mut self.cargo(&["test", "--workspace", "--no-fail-fast"])?),
            Stage::Smoke => self.choose_smoke_etcd().and_then(|etcd| self.run_smoke_tests(etcd)),
            Stage::SmokeOnEachVersion => self.run_smoke_tests_on_each_version(),
            Stage::Timed => self.run_timed_tests(),
            Stage::Parallel(filters) => self.run_tests(self.integration_command(self.plan.is_full)?.args(filters)),
            Stage::Kubeadm => self.run_kubeadm_tests(),
            Stage::Named(args) => self.run_named_tests(args),
        };

        eprintln!("<== {}: {}", stage.title(), format_elapsed(started));
        result.map_err(|error| Error { message: format!("{}: {error}", stage.title()), ..error })
    }

    fn check_sources(&self) -> Result<()> {
        process::run(&mut cargo_command(self.settings, &["fmt", "--all", "--check"]))?;
        dependencies::check(self.settings)
    }

    fn check_documentation(&self) -> Result<()> {
        let mut cargo = cargo_command(self.settings, &["doc", "--workspace", "--no-deps"]);
        process::run(cargo.env("RUSTDOCFLAGS", "-D warnings"))
    }

    fn skip_if_unavailable(&mut self, stage: &Stage, result: Result<()>) -> Result<()> {
        match result {
            Err(error) if error.is_unavailable() && !self.settings.ci => {
                self.output.push_str(&format!("SKIPPED {}: {error}\n", stage.title()));
                Ok(())
            }
            result => result,
        }
    }

    /// The target `it` needs servers, so cargo builds it only by its name, and `--all-targets` overrides names.
    fn build(&self) -> Result<()> {
        process::run(&mut self.cargo(&["build", "--workspace", "--bins", "--test=it"])?)?;
        if self.plan.stages.contains(&Stage::Lints) {
            process::run(&mut self.cargo(&["build", "--workspace", "--all-targets"])?)?;
        }
        Ok(())
    }

    /// Returns the etcd of `cargo xtask try`, unless each test can have the version that it names.
    fn choose_smoke_etcd(&self) -> Result<Option<PathBuf>> {
        if etcd::has_matrix(self.settings)? {
            return Ok(None);
        }
        let directory = etcd::install_any(self.settings, &LockedCache::open(&self.settings.cache)?, &["etcdctl"])?;
        Ok(Some(directory))
    }

    fn run_smoke_tests_on_each_version(&mut self) -> Result<()> {
        for directory in etcd::list_cached(self.settings)? {
            self.run_smoke_tests(Some(directory))?;
        }
        Ok(())
    }

    fn run_smoke_tests(&mut self, only_etcd: Option<PathBuf>) -> Result<()> {
        let mut cargo = self.integration_command(false)?;
        cargo.args(list_smoke_tests()).env_remove("ETCDSH_FULL_TEST");
        if let Some(directory) = only_etcd {
            let version = process::read_version(&directory.join("etcd"))?;
            eprintln!("all of them use etcd {version} from {}", directory.display());
            cargo.env("ETCDSH_TEST_ETCD", directory);
        }
        self.run_tests(&mut cargo)?;

        match list_smoke_tests().find(|name| !summary::has_run(&self.output, name)) {
            Some(name) => Err(Error::new(format!("tests/smoke.txt names {name}, which is slow or does not exist"))),
            None => Ok(()),
        }
    }

    fn run_timed_tests(&mut self) -> Result<()> {
        let mut cargo = self.integration_command(self.plan.is_full)?;
        self.run_tests(cargo.args(TIMED_NAMES).env("RUST_TEST_THREADS", "1"))?;

        if self.plan.is_full {
            self.run_tests(self.cargo(&["test", "--workspace", "--lib", "--", "--ignored"])?.args(TIMED_NAMES))?;
        }
        Ok(())
    }

    /// A test with its own nodes needs two cores. Those of StatefulSets share one node, and mostly wait for its
    /// kubelet.
    fn run_kubeadm_tests(&mut self) -> Result<()> {
        let mut nodes = self.integration_command(true)?;
        nodes.args([KUBEADM_TESTS, &exclude(STATEFULSET_TESTS)]).env("RUST_TEST_THREADS", "1");
        let mut sets = self.integration_command(true)?;
        sets.arg(STATEFULSET_TESTS).env("RUST_TEST_THREADS", "3");

        self.run_tests(&mut nodes).and(self.run_tests(&mut sets))
    }

    fn run_named_tests(&mut self, args: &[String]) -> Result<()> {
        let args: Vec<&str> = args.iter().map(String::as_str).filter(|arg| *arg != "--").collect();
        let unit = self.run_tests(self.cargo(&["test", "--workspace", "--"])?.args(&args));

        // Otherwise the name of a slow test would pass without running it.
        let has_name = args.first().is_some_and(|first| !first.starts_with('-'));
        let chooses_slow = args.contains(&"--ignored") || args.contains(&"--include-ignored");
        let mut cargo = self.integration_command((has_name || self.plan.is_full) && !chooses_slow)?;
        cargo.args(&args);
        if args.iter().any(|arg| arg.starts_with(KUBEADM_TESTS)) {
            cargo.env("RUST_TEST_THREADS", "1");
        } else {
            cargo.arg(exclude(KUBEADM_TESTS));
        }
        unit.and(self.run_tests(&mut cargo))?;

        if !summary::has_run(&self.output, "") && !args.contains(&"--list") {
            return Err(Error::new(format!("no test matches `{}`", args.join(" "))));
        }
        Ok(())
    }

    fn cargo(&self, args: &[&str]) -> Result<Command> {
        // The profile comes after the subcommand, and before the arguments of the test harness.
        let mut args = args.to_vec();
        if self.optimizes_dependencies() {
            args.splice(1..1, ["--profile", CI_PROFILE]);
        }

        let mut cargo = cargo_command(self.settings, &args);
        cargo.env("RUST_TEST_THREADS", self.choose_test_threads());
        if self.settings.lints_always || self.plan.stages.contains(&Stage::Lints) {
            lint_while_compiling(self.settings, &mut cargo)?;
        } else if self.plan.is_plain {
            cargo.envs(FIRST_BUILD);
        }

        if self.plan.is_full {
            cargo.env("ETCDSH_FULL_TEST", "1");
        }
        if self.samples_models() {
            cargo.env(SAMPLE_VARIABLE, "1");
        } else {
            cargo.env_remove(SAMPLE_VARIABLE);
        }
        Ok(cargo)
    }

    /// Only the runs that install all programs are long enough to gain from it. `.ci/run` has one build for both tasks.
    fn optimizes_dependencies(&self) -> bool {
        self.settings.lints_always || self.plan.stages.contains(&Stage::Setup)
    }

    /// `ci` leaves the unit tests to the `test` before it, which `.ci/run` marks with `ETCDSH_LINT`.
    fn samples_models(&self) -> bool {
        self.plan.is_plain && !self.settings.ci && !self.settings.lints_always
    }

    /// Tests mostly wait for their cluster. In a full run, many have a cluster of each version, or real machines.
    fn choose_test_threads(&self) -> OsString {
        if let Some(chosen) = &self.settings.test_threads {
            return chosen.clone();
        }

        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let per_core = if self.plan.is_full { 3 } else { 6 };
        cores.saturating_mul(per_core).to_string().into()
    }

    /// Returns the command for the tests with servers. Further arguments go to the test harness.
    fn integration_command(&self, includes_slow: bool) -> Result<Command> {
        let mut cargo = self.cargo(&["test", "--config", TIMING_RUNNER, "--workspace", "--test", "it"])?;
        cargo.args(["--", "-Zunstable-options", "--report-time"]);
        if includes_slow {
            cargo.arg("--include-ignored");
        }
        Ok(cargo)
    }

    fn run_tests(&mut self, cargo: &mut Command) -> Result<()> {
        let has_slow_tests = cargo.get_args().any(|arg| arg == "--include-ignored" || arg == "--ignored");
        let limit = if has_slow_tests { Duration::MAX } else { LONGEST_SILENCE };
        watchdog::run_tests(cargo, limit, &mut self.output)
    }
}

/// Lets Linux delay the timers of the parallel tests by up to 1 ms, and gives other stages the default. The Go runtime
/// of a busy etcd otherwise wakes every 20 µs. Child processes inherit the value.
fn set_timer_slack(stage: &Stage) {
    let nanoseconds = if matches!(stage, Stage::Parallel(_)) { "1000000" } else { "0" };
    // Other systems lack the file, and only take longer.
    let _ = std::fs::write("/proc/self/timerslack_ns", nanoseconds);
}

/// Lets clippy compile the workspace, with each warning as an error. `cargo clippy` would check all dependencies a
/// second time, which takes five minutes in a new clone.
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

    #[test]
    fn only_the_plain_test_outside_ci_samples_the_models() {
        let samples = |args: &[&str], ci, lints_always| {
            let settings = TaskSettings { ci, lints_always, ..TaskSettings::from_env().unwrap() };
            let plan = TestPlan::for_test(args).unwrap();
            TestRun { settings: &settings, plan: &plan, output: String::new() }.samples_models()
        };

        assert!(samples(&[], false, false));
        assert!(!samples(&[], true, false) && !samples(&[], false, true));
        assert!(!samples(&["--full"], false, false) && !samples(&["name"], false, false));
        assert!(include_str!("../../.ci/run").contains("\nexport ETCDSH_LINT=1\n"));
    }

    #[test]
    fn only_long_runs_optimize_the_dependencies() {
        let optimizes = |plan: Result<TestPlan>, lints_always| {
            let settings = TaskSettings { lints_always, ..TaskSettings::from_env().unwrap() };
            TestRun { settings: &settings, plan: &plan.unwrap(), output: String::new() }.optimizes_dependencies()
        };

        assert!(!optimizes(TestPlan::for_test(&[]), false) && !optimizes(TestPlan::for_test(&["name"]), false));
        assert!(optimizes(TestPlan::for_test(&[]), true));
        assert!(optimizes(TestPlan::for_ci(&[]), false) && optimizes(TestPlan::for_test(&["--full"]), false));
    }
}
