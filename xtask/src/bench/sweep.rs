//! Times every operation through each front end, on a small input and on ten times that.

mod call;

use std::process::{Command, Stdio};
use std::time::Instant;

use self::call::{FRONT_ENDS, FrontEnd, JobGrowth, SweepCall, SweepLine, list_sections};
use super::measure::find_median;
use super::report::{BenchTable, format_count, format_time};
use super::run::{BenchRun, check_exit_code, read_trimmed, write_file};
use super::scaling::FACTOR;
use super::servers::{BenchCluster, listen};
use crate::error::Result;
use crate::process;

/// The keys for each lease, journal, user or backup. `fill.sh` creates them.
const KEYS_PER_LEASE: u32 = 20;
const KEYS_PER_RECORD: u32 = 200;

/// The most that ten times the input may cost an operation whose job does not grow with it.
const CONSTANT_FACTOR: f64 = 2.0;
/// The most that a front end may cost, compared with the command line.
const FRONT_END_FACTOR: f64 = 3.0;
/// A smaller difference between two single runs is noise.
const NOISE_SECONDS: f64 = 0.05;

/// The time of a call in each front end.
type CallTimes = [f64; FRONT_ENDS.len()];

pub(super) fn measure(bench: &BenchRun) -> Result<BenchTable> {
    let keys = bench.size.keys / 5;
    let small = time_calls(bench, keys / 10)?;
    let large = time_calls(bench, keys)?;

    let calls = large.len();
    let [keys, leases, records] = count_input(keys).map(format_count);
    let setup = format!(
        "{calls} calls cover each operation that a sandbox can run. Each runs once through the command line, Rhai and Nushell, whose\n\
         own start is not counted. The large input is three members with {keys} keys and {leases} leases, and {records} each of users,\n\
         roles, journals and backups; the small input is a tenth of that.\n\n\
         A call is listed if the large input costs it over {FACTOR} times the small one, or over {CONSTANT_FACTOR} times if its job does not grow. It is\n\
         also listed if a front end costs over {FRONT_END_FACTOR} times the command line. Differences below {} do not count.",
        format_time(NOISE_SECONDS)
    );
    let columns = ["", "command line, small", "command line, large", "Rhai, large", "Nushell, large"];
    let mut table = BenchTable::with_columns("All operations", &setup, &columns);

    for ((call, small), (_, large)) in small.iter().zip(&large) {
        let is_over = find_excess(call.growth, *small, *large);
        let mark =
            |seconds, is_over| if is_over { format!("**{}**", format_time(seconds)) } else { format_time(seconds) };
        if is_over.contains(&true) {
            let cells = large.iter().zip(is_over).map(|(seconds, is_over)| mark(*seconds, is_over));
            let row = [format!("`{}`", call.to_words()), format_time(small[0])].into_iter().chain(cells);
            table.add_row(&Vec::from_iter(row));
        }
    }
    Ok(table)
}

/// Returns the numbers of keys, of leases, and of each other record.
fn count_input(keys: u32) -> [u32; 3] {
    [keys, keys.div_ceil(KEYS_PER_LEASE), keys.div_ceil(KEYS_PER_RECORD)]
}

/// Says for the command line whether the call grows too fast, and for the other front ends whether they cost too much.
///
/// Growth is judged by the median of the front ends, so that one slow run does not count.
fn find_excess(growth: JobGrowth, small: CallTimes, large: CallTimes) -> [bool; FRONT_ENDS.len()] {
    let exceeds = |time: f64, factor: f64, base: f64| time > factor * base && time > base + NOISE_SECONDS;
    let factor = if growth == JobGrowth::Linear { FACTOR } else { CONSTANT_FACTOR };
    let [usual_small, usual_large] = [small, large].map(find_median);

    let [command_line, rhai, nushell] = large;
    [
        exceeds(usual_large, factor, usual_small),
        exceeds(rhai, FRONT_END_FACTOR, command_line),
        exceeds(nushell, FRONT_END_FACTOR, command_line),
    ]
}

/// Runs all sections on a new cluster. The front ends take turns, so that they find the same state.
fn time_calls(bench: &BenchRun, keys: u32) -> Result<Vec<(SweepCall, CallTimes)>> {
    let cluster = BenchCluster::start(bench, "3.6", 3)?;
    write_file("peer-url", &format!("https://{}", listen()?.1))?;
    let mut fill = shell_command(&cluster, include_str!("sweep/fill.sh"));
    fill.args(count_input(keys).map(|count| count.to_string()));
    read_trimmed(fill)?;

    let starts: Result<Vec<_>> = (0..5).map(|_| time_command(cluster.nu_command("null"))).collect();
    let nu_start = find_median(starts?);

    let mut timed = Vec::new();
    for section in list_sections() {
        let [command_line, rhai, nushell] = FRONT_ENDS.map(|front_end| time_section(&cluster, &section, front_end));
        let (command_line, rhai) = (command_line?, rhai?);
        let nushell = nushell?.into_iter().map(|seconds| (seconds - nu_start).max(0.0));

        let times = command_line.into_iter().zip(rhai).zip(nushell).map(|((one, two), three)| [one, two, three]);
        for (call, times) in section.into_iter().filter_map(SweepLine::into_call).zip(times) {
            eprintln!("  {keys} keys, {}: {}", call.to_words(), times.map(format_time).join(", "));
            timed.push((call, times));
        }
    }
    Ok(timed)
}

fn time_section(cluster: &BenchCluster<'_>, section: &[SweepLine], front_end: FrontEnd) -> Result<Vec<f64>> {
    let mut times = Vec::new();
    for line in section {
        cluster.bench.interrupts.check_not_interrupted()?;
        match line {
            SweepLine::Preparation(script) => drop(read_trimmed(shell_command(cluster, script))?),
            SweepLine::Call(call) => times.push(time_command(call.to_command(cluster, front_end)?)?),
        }
    }
    Ok(times)
}

/// Returns the command for a script in which etcdsh and `./load` use the cluster.
fn shell_command(cluster: &BenchCluster<'_>, script: &str) -> Command {
    let mut shell = cluster.command("sh -ec");
    shell.args([script, "sh"]).env("ETCDSH_PROFILE", cluster.sandbox.name);
    shell
}

fn time_command(mut command: Command) -> Result<f64> {
    /// The exit code of a result with a warning.
    const WARNING: i32 = 3;

    let started = Instant::now();
    let output = command.stdout(Stdio::null()).output().map_err(|error| process::start_error(&command, &error))?;
    let seconds = started.elapsed().as_secs_f64();

    check_exit_code(&command, &output, if output.status.code() == Some(WARNING) { WARNING } else { 0 })?;
    Ok(seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excess_needs_a_factor_and_more_than_noise() {
        let small = [0.01, 0.01, 0.01];

        assert_eq!(find_excess(JobGrowth::Constant, small, [0.04, 0.04, 0.04]), [false; 3]);
        assert_eq!(find_excess(JobGrowth::Constant, small, [0.1, 0.1, 0.1]), [true, false, false]);
        assert_eq!(find_excess(JobGrowth::Linear, small, [0.1, 0.1, 0.4]), [false, false, true]);
        assert_eq!(find_excess(JobGrowth::Linear, small, [0.9, 0.1, 0.1]), [false; 3]);
    }
}
