//! `cargo xtask test`: setup, then all checks that a change must pass, the cheapest first.

use std::ffi::OsString;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::error::{Error, Result};
use crate::package;
use crate::process;
use crate::settings::TaskSettings;
use crate::setup::{self, SetupScope, format_elapsed};
use crate::test_watchdog::run_tests;
use crate::workspace::cargo_command;

/// Arguments of cargo for each stage. Everything is built before the tests, because lints fail faster and the tests
/// start the binaries. Building the binaries alone would rebuild dependencies with other features. The test target `it`
/// needs etcd, so cargo builds and runs it only when it is named. Its tests that write continuously and measure time
/// run last, one at a time.
const STAGES: [&[&str]; 6] = [
    &["fmt", "--all", "--check"],
    &["build", "--workspace", "--all-targets"],
    &["build", "--workspace", "--test", "it"],
    &["test", "--workspace"],
    &["test", "--workspace", "--test", "it"],
    &["test", "--workspace", "--test", "it", UNDER_LOAD],
];

/// Part of the names of the tests that write constantly.
const UNDER_LOAD: &str = "under_load";
/// Part of the names of other tests that measure the time, and so run with those.
const BY_THE_CLOCK: &str = "by_the_clock";

/// The time without the end of any test after which the remaining ones count as hanging.
const LONGEST_SILENCE: Duration = Duration::from_secs(600);

/// Runs the stages until one fails. The tests get `args`; `--full` before them runs long tests on every version.
pub(crate) fn run(settings: &TaskSettings, args: &[OsString]) -> Result<()> {
    let started = Instant::now();
    let (is_full, args) = match args.split_first() {
        Some((first, rest)) if first == "--full" => (true, rest),
        _ => (false, args),
    };
    eprintln!("==> setup");
    setup::run(settings, if is_full { SetupScope::Full } else { SetupScope::Test })?;
    for stage in STAGES {
        let is_under_load = stage.ends_with(&[UNDER_LOAD]);
        // If the user passed arguments, they select the tests.
        if is_under_load && !args.is_empty() {
            continue;
        }
        let mut cargo = cargo_command(settings, stage);
        lint_while_compiling(settings, &mut cargo)?;
        if stage.starts_with(&["test"]) {
            let one = OsString::from("1");
            cargo.args(args).env("RUST_TEST_THREADS", if is_under_load { &one } else { &settings.test_threads });
        }
        if stage.starts_with(&["test"]) && stage.contains(&"it") {
            cargo.args((!args.iter().any(|arg| arg == "--")).then_some("--"));
            if is_full {
                cargo.arg("--include-ignored").env("ETCDSH_FULL_TEST", "1");
            }
            if args.is_empty() && !is_under_load {
                cargo.args(["--skip", UNDER_LOAD, "--skip", BY_THE_CLOCK]);
            }
            cargo.args(is_under_load.then_some(BY_THE_CLOCK));
        }
        let line = process::command_line(&cargo);
        eprintln!("\n==> {line}");
        let started = Instant::now();
        let result = match stage {
            ["test", ..] if !is_full && args.is_empty() => run_tests(&mut cargo, LONGEST_SILENCE),
            _ => process::run(&mut cargo),
        };
        eprintln!("<== {line}: {}", format_elapsed(started));
        result?;
        if stage == ["test", "--workspace"] && args.is_empty() {
            eprintln!("\n==> contents of the packages");
            package::check_with_debug_programs(settings)?;
        }
    }
    eprintln!("\nall checks passed in {}", format_elapsed(started));
    // Repeats the message of the setup, because it has scrolled away.
    setup::etcd::report_unavailable(settings);
    setup::machines::report_unavailable(settings);
    setup::packagers::report_unavailable(settings);
    Ok(())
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
