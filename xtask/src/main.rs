//! Development tasks, run as `cargo xtask …`. This crate needs no other crate of the workspace, so it builds in
//! seconds.

mod bench;
mod cache;
mod cluster;
mod cpu;
mod dependencies;
mod docs;
mod error;
mod install;
mod interrupts;
mod kube_schema;
mod package;
mod process;
mod program_runner;
mod settings;
mod setup;
mod stage_times;
mod test;
mod tour;
mod version;
mod workspace;

use std::ffi::OsString;
use std::process::ExitCode;

use error::{Error, Result};
use settings::TaskSettings;
use setup::SetupScope;
use stage_times::StageTimes;
use test::TestPlan;

const USAGE: &str = "\
cargo xtask install [--root DIR]     build etcdsh and the Nushell plugin, and put them into DIR/bin (default: ~/.cargo/bin)
cargo xtask package [--target CPU] [--test] [--quick] [--programs DIR]
                                     build for glibc 2.17, and put .tar.gz, .deb, .rpm, wheel and image into target/package;
                                     with --target amd64 or arm64, build for that CPU; for another than this host's,
                                     the packages are in target/package-CPU, and --test uses QEMU and installs none;
                                     with --test, run lintian, and install, use and remove each in Debian 11, which needs root;
                                     with --quick, compress fast and omit the license notices, for packages that you only test;
                                     with --programs, package the binaries in DIR without building
cargo xtask setup [--for full]       install all that `ci` needs into the cache, or all that `test --full` needs
cargo xtask setup NAME               install one program, such as etcd-3.5 or nu, and print its path
cargo xtask try                      set up, build, start three members, lose the quorum and recover; on a terminal, open a shell
cargo xtask test                     run the tests without servers, and the smoke tests on real etcd; needs only what `try` needs
cargo xtask ci [--part NAME]         check formatting, lints, dependencies, packages and the site, and run the other tests but the slow ones
cargo xtask test --full [--part NAME]
                                     run both and the slow tests, on every etcd version and with a crash at every point;
                                     the parts are checks, backup, changes, hosts, recover, other, timed, smoke and kubeadm;
                                     untimed is those from backup to other
cargo xtask test [--full] NAME…      run the tests whose names contain a NAME, and install only what they need
cargo xtask bench [--quick] [--check] [--write] [--programs DIR] [SUBJECT…]
                                     build the binaries of the packages, or take those in DIR, and measure time and memory;
                                     subjects (default: all):
                                     calls, sweep, reads, files, writes, scaling, backups, compression, follow, top, changes, recovery, remote;
                                     with --quick, use tiny data; with --check, a missed target is an error;
                                     with --write, update docs/reference/benchmarks.md and the ratios in the README
cargo xtask docs                     build the manual as a searchable site in target/site, and check its links
cargo xtask dependencies [--advisories]
                                     check the licenses, sources and duplicate versions of crates against deny.toml;
                                     with --advisories, download the RustSec database and check against that instead
cargo xtask kube-schema VERSION      add a Kubernetes release, such as 1.37.3, to the schema with which objects are decoded

environment:
  ETCDSH_CACHE      cache directory; default $XDG_CACHE_HOME/etcdsh or ~/.cache/etcdsh
  ETCDSH_ETCD_DIR   directories with etcd, etcdctl and etcdutl, or with one such directory per version; separated by colons
  ETCDSH_LINT=1     let `test` compile as `ci` does, so that both share one build, and run the whole models
  ETCDSH_TIMES      a file in which `setup`, `test` and `ci` collect the times of their stages, for one table
  CI=true           fail if a test would be skipped, and run the whole models";

fn main() -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().skip(1).collect();
    match run_task(&args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            if !error.message.is_empty() {
                eprintln!("error: {error}");
            }
            ExitCode::from(error.code)
        }
    }
}

fn run_task(args: &[OsString]) -> Result<()> {
    let words: Vec<_> = args.iter().map(|arg| arg.to_string_lossy()).collect();
    let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
    match words.as_slice() {
        ["help" | "--help" | "-h"]
        | [
            "install" | "package" | "setup" | "try" | "test" | "ci" | "bench" | "docs" | "dependencies" | "kube-schema",
            "--help" | "-h",
        ] => {
            println!("{USAGE}");
            Ok(())
        }
        ["setup"] | ["setup", "--for", "test"] => run_setup(&TaskSettings::from_env()?, SetupScope::Ci),
        ["setup", "--for", "full"] => run_setup(&TaskSettings::from_env()?, SetupScope::Full),
        ["setup", name] | ["setup", "--for", name] => setup::on_demand::run(&TaskSettings::from_env()?, name),
        ["install"] => install::run(&TaskSettings::from_env()?, None),
        ["install", "--root", _] => install::run(&TaskSettings::from_env()?, args.last().map(Into::into)),
        ["package", options @ ..] => package::run(&TaskSettings::from_env()?, options),
        ["docs"] => docs::build_site(&TaskSettings::from_env()?),
        ["dependencies"] => dependencies::check(&TaskSettings::from_env()?),
        ["dependencies", "--advisories"] => dependencies::check_advisories(&TaskSettings::from_env()?),
        ["try"] => tour::run(&TaskSettings::from_env()?),
        ["bench", options @ ..] => bench::run(&TaskSettings::from_env()?, options),
        [bench::link::LINK_TASK, directory, rate, line] => bench::link::run_behind_link(directory, rate, line),
        ["kube-schema", release] => kube_schema::run(&TaskSettings::from_env()?, release),
        ["test", options @ ..] => test::run(&TaskSettings::from_env()?, &TestPlan::for_test(options)?),
        ["ci", options @ ..] => test::run(&TaskSettings::from_env()?, &TestPlan::for_ci(options)?),
        [] => Err(Error::usage_error(&format!("no task given\n\n{USAGE}"))),
        _ => Err(Error::usage_error(&format!("unknown task `{}`\n\n{USAGE}", words.join(" ")))),
    }
}

fn run_setup(settings: &TaskSettings, scope: SetupScope) -> Result<()> {
    StageTimes::open(settings.times_file.clone())?.measure("setup", || setup::run(settings, scope))
}
