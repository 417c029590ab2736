//! `cargo xtask bench`: measures the binaries of the packages, and writes the tables of the benchmarks page.

mod backups;
mod calls;
mod changes;
mod compression;
mod files;
mod follow;
mod interleave;
mod keys;
pub(crate) mod link;
mod measure;
mod recovery;
mod remote;
mod report;
mod run;
mod scaling;
mod servers;
mod sweep;
mod top;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use crate::error::{Error, Result};
use crate::settings::TaskSettings;
use crate::setup::{self, SetupScope, format_elapsed, print_progress};
use crate::workspace::BuiltPrograms;
use crate::{package, process};
use report::BenchTable;
use run::{BenchRun, MINIMAL_PLUGIN, write_file};

const PAGE: &str = "docs/reference/benchmarks.md";

/// A name for the command line, and the function that measures one table.
type BenchSubject = (&'static str, fn(&BenchRun) -> Result<BenchTable>);

const SUBJECTS: [BenchSubject; 13] = [
    ("calls", calls::measure),
    ("sweep", sweep::measure),
    ("reads", keys::measure_reads),
    ("files", files::measure),
    ("writes", keys::measure_writes),
    ("scaling", scaling::measure),
    ("backups", backups::measure),
    ("compression", compression::measure),
    ("follow", follow::measure),
    ("top", top::measure),
    ("changes", changes::measure),
    ("recovery", recovery::measure),
    ("remote", remote::measure),
];

/// The amount of data and the number of runs.
#[derive(Debug, Clone, Copy)]
struct BenchSize {
    keys: u32,
    /// The runs of a command that takes seconds.
    runs: usize,
    /// The runs of such a command if its target is close to the noise of a shared host.
    close_runs: usize,
    /// The runs of a command that takes milliseconds.
    short_runs: usize,
    /// The duration of a steady load.
    seconds: f64,
}

const FULL: BenchSize = BenchSize { keys: 1_000_000, runs: 3, close_runs: 7, short_runs: 41, seconds: 10.0 };
const QUICK: BenchSize = BenchSize { keys: 2_000, runs: 1, close_runs: 1, short_runs: 3, seconds: 2.0 };

#[derive(Debug, Default)]
struct BenchOptions<'a> {
    is_quick: bool,
    checks_targets: bool,
    writes_page: bool,
    programs: Option<&'a Path>,
    subjects: Vec<BenchSubject>,
}

fn parse_options<'a>(words: &[&'a str]) -> Result<BenchOptions<'a>> {
    let mut options = BenchOptions::default();
    let mut words = words.iter().copied();
    while let Some(word) = words.next() {
        match word {
            "--quick" => options.is_quick = true,
            "--check" => options.checks_targets = true,
            "--write" => options.writes_page = true,
            "--programs" => {
                let directory = words.next().ok_or_else(|| Error::usage_error("--programs requires a directory"))?;
                options.programs = Some(Path::new(directory));
            }
            _ => {
                let unknown = || Error::usage_error(&format!("unknown argument `{word}`; see `cargo xtask help`"));
                options.subjects.push(SUBJECTS.into_iter().find(|(name, _)| *name == word).ok_or_else(unknown)?);
            }
        }
    }
    if options.writes_page && (options.is_quick || options.programs.is_some() || !options.subjects.is_empty()) {
        return Err(Error::usage_error(
            "the page shows one full run of the packaged binaries; use --write without --quick, --programs and subjects",
        ));
    }
    if options.subjects.is_empty() {
        options.subjects = SUBJECTS.into();
    }
    Ok(options)
}

/// Prints a table for each subject. A subject that fails does not stop the others, because a run is long.
pub(crate) fn run(settings: &TaskSettings, words: &[&str]) -> Result<()> {
    let options = parse_options(words)?;
    if cfg!(not(target_os = "linux")) || settings.find_on_path("openssl").is_none() {
        return Err(Error::new("the benchmark needs Linux, and openssl on PATH"));
    }
    let programs = match options.programs {
        Some(directory) => BuiltPrograms::find_in(directory)?,
        None => package::build_programs(settings, MINIMAL_PLUGIN)?,
    };
    let is_debug = is_debug_build(&programs.etcdsh)? || is_debug_build(&programs.plugin)?;
    setup::run(settings, SetupScope::Ci)?;
    let bench = BenchRun::prepare(settings, programs, if options.is_quick { QUICK } else { FULL })?;
    let mut text = describe_method(&bench, is_debug)?;
    print!("{text}");
    let mut failed = Vec::new();
    let mut missed = 0;
    let mut headlines = String::new();
    for (name, measure) in options.subjects {
        let started = Instant::now();
        print_progress(name, "measuring");
        let result = measure(&bench);
        bench.interrupts.check_not_interrupted()?;
        bench.clear_home()?;
        match result {
            Ok(table) => {
                print_progress(name, &format!("done in {}", format_elapsed(started)));
                println!("{}", table.markdown);
                text += &format!("{}\n", table.markdown);
                headlines += &table.headlines;
                missed += table.count_missed_targets();
            }
            Err(error) => {
                print_progress(name, &format!("failed: {error}"));
                failed.push(name);
            }
        }
    }
    if !failed.is_empty() {
        return Err(Error::new(format!("these subjects failed, as shown above: {}", failed.join(", "))));
    }
    if options.writes_page {
        let page = settings.root.join(PAGE);
        let readme = settings.root.join("README.md");
        let results = report::format_summary(&headlines) + &text;
        write_file(&page, &report::replace_results(&read_file(&page)?, &results)?)?;
        write_file(&readme, &report::replace_headlines(&read_file(&readme)?, &headlines))?;
    }
    let summary = format!("missed targets: {missed}");
    if options.checks_targets && missed > 0 {
        return Err(Error::new(summary));
    }
    print_progress("bench", &summary);
    Ok(())
}

/// Looks for the messages of the standard library's debug assertions, which stay in a stripped binary too.
fn is_debug_build(program: &Path) -> Result<bool> {
    let mut grep = Command::new("grep");
    grep.args(["-qF", "unsafe precondition(s) violated"]).arg(program);
    Ok(grep.status().map_err(|error| process::start_error(&grep, &error))?.success())
}

fn describe_method(bench: &BenchRun, is_debug: bool) -> Result<String> {
    let date = bench.run("date -u +%F")?;
    let version = bench.run("etcdsh --version")?;
    let build = if is_debug { "debug" } else { "release" };
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let cpu = measure::read_field("/proc/cpuinfo", "model name").unwrap_or_else(|| std::env::consts::ARCH.to_owned());
    let etcd = setup::etcd::built_version("3.6")?;
    let nu = setup::nu::VERSION;
    let runs = bench.size.runs;
    Ok(format!(
        "## Method\n\n\
         All figures come from one run on {date}, with a {build} build of {version}.\n\n\
         - etcdsh and all servers share one host with {cores} cores ({cpu}).\n\
         - Clusters use TLS, and run etcd {etcd} unless a row names another version. Nushell is {nu}.\n\
         - A time is the elapsed time of the process, and the median of {runs} runs unless noted otherwise. Rows are written as JSON Lines.\n\
         - Compared commands run alternately. A ratio is the median of the ratios within each pair.\n\
         - Memory is the highest resident set size of all runs, which includes the code.\n\n"
    ))
}

fn read_file(path: impl AsRef<Path>) -> Result<String> {
    fs::read_to_string(&path).map_err(Error::io_error("read", path.as_ref()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_full_run_writes_the_page() {
        assert_eq!(parse_options(&["--programs", "calls"]).unwrap().subjects.len(), SUBJECTS.len());
        assert_eq!(parse_options(&["--quick", "calls"]).unwrap().subjects.len(), 1);
        for words in [
            &["--write", "--quick"][..],
            &["--write", "calls"],
            &["--write", "--programs", "a"],
            &["cals"],
            &["--programs"],
        ] {
            assert_eq!(parse_options(words).unwrap_err().code, 2, "{words:?}");
        }
    }

    #[test]
    fn help_names_all_subjects() {
        assert!(crate::USAGE.contains(&SUBJECTS.map(|(name, _)| name).join(", ")));
    }

    #[test]
    fn results_replace_all_figures_of_the_page() {
        let page = read_file(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(PAGE)).unwrap();
        let written = report::replace_results(&page, "## Summary\n\nnew\n\n").unwrap();
        assert!(written.starts_with("# Benchmarks") && written.contains("\n\n## Summary\n\nnew\n\n## Notes\n"));
        assert!(!written.contains("| --- |"), "{written}");
    }
}
