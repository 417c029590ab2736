//! The CPU time that a member's process gets and is denied, from two readings of `/proc` and of its cgroups.

mod cgroups;

use std::collections::BTreeMap;
use std::time::Duration;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use serde::{Deserialize, Serialize};

use self::cgroups::ProcessCgroups;
use crate::machine::{EtcdProcess, HostMachine};
use crate::{HostError, MemberDriver};

/// The unit of the times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;
/// The most threads whose waits are read. Their paths must fit into one command.
const MAX_THREADS: usize = 500;
const MAX_FILE_BYTES: &str = "524288";
const MOUNTS: &str = "/proc/self/mountinfo";

/// The load and the limits of a process during a sample. A limit is none if there is none, or the host hides it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProcessLoad {
    pub window: Duration,
    /// The number of CPUs that it used.
    pub cpu_used: f64,
    /// The lowest quota of its cgroup and of those above, in CPUs.
    pub cpu_limit: Option<f64>,
    /// The share of the scheduler's periods in which a quota was used up.
    pub throttled_share: Option<f64>,
    /// The same since the cgroup was created, without the periods in which it was idle.
    pub throttled_share_ever: Option<f64>,
    /// The average number of its threads that waited for a CPU.
    pub cpu_wait: Option<f64>,
    /// The number of the host's CPUs on which it may run.
    pub host_cpus: u32,
    /// The share of their time in which these were not idle.
    pub host_busy: Option<f64>,
    /// The share that a hypervisor gave to other machines.
    pub host_steal: Option<f64>,
    /// The lowest limit of its cgroup and of those above, in bytes.
    pub memory_limit: Option<u64>,
}

/// The running process of a member, on a host where commands can see it.
#[derive(Debug)]
pub struct MeasuredProcess {
    pub(crate) machine: HostMachine,
    pub(crate) process: EtcdProcess,
}

impl MemberDriver {
    /// Returns none for a pod of a StatefulSet, whose node is out of reach.
    pub async fn find_measured_process(&self, ctx: &CallerContext<'_>) -> Result<Option<MeasuredProcess>> {
        let machine = &self.site().machine;
        if machine.is_pod() {
            return Ok(None);
        }

        let Some(process) = self.find_process(ctx).await? else {
            let what = format!("the process of {}", self.member_name());
            return Err(HostError::NotFound { what, place: self.machine_name() }.into());
        };
        Ok(Some(MeasuredProcess { machine: machine.clone(), process }))
    }
}

/// The first reading.
#[derive(Debug)]
pub struct ProcessMeter {
    machine: HostMachine,
    pid: String,
    cgroups: ProcessCgroups,
    first: KernelFiles,
}

impl ProcessMeter {
    pub async fn start(ctx: &CallerContext<'_>, measured: &MeasuredProcess) -> Result<Self> {
        let machine = measured.machine.clone();
        let pid = measured.process.pid.clone();

        let memberships = format!("/proc/{pid}/cgroup");
        let layout = KernelFiles::read(ctx, &machine, &[memberships.clone(), MOUNTS.to_owned()]).await?;
        let cgroups = ProcessCgroups::locate(layout.text(&memberships), layout.text(MOUNTS));
        let threads = machine.read_output(ctx, &["ls", "--", &format!("/proc/{pid}/task")]).await?;

        let mut paths = cgroups.list_files();
        paths.extend(["uptime", "stat"].map(|file| format!("/proc/{file}")));
        paths.extend(["stat", "status"].map(|file| format!("/proc/{pid}/{file}")));
        paths.extend(threads.lines().take(MAX_THREADS).map(|thread| format!("/proc/{pid}/task/{thread}/schedstat")));

        let first = KernelFiles::read(ctx, &machine, &paths).await?;
        Ok(ProcessMeter { machine, pid, cgroups, first })
    }

    /// Takes the second reading. Returns none if the process has ended.
    pub async fn finish(&self, ctx: &CallerContext<'_>) -> Result<Option<ProcessLoad>> {
        let paths: Vec<String> = self.first.0.keys().cloned().collect();
        let second = KernelFiles::read(ctx, &self.machine, &paths).await?;
        Ok(measure_load(&self.pid, &self.cgroups, &self.first, &second))
    }
}

/// The contents of small files by their paths. Those that could not be read are missing.
#[derive(Debug)]
struct KernelFiles(BTreeMap<String, String>);

impl KernelFiles {
    async fn read(ctx: &CallerContext<'_>, machine: &HostMachine, paths: &[String]) -> Result<Self> {
        let mut words = vec!["head", "-v", "-c", MAX_FILE_BYTES, "--", "/dev/null"];
        words.extend(paths.iter().map(String::as_str));

        let done = machine.run_query(ctx, &words).await?;
        if done.stdout.is_empty() {
            return Err(machine.command_error(&["head"], &done).into());
        }

        let output = done.stdout_text();
        let files = output.split("\n==> ").skip(1).filter_map(|part| part.split_once(" <==\n"));
        Ok(KernelFiles(files.map(|(path, text)| (path.to_owned(), text.to_owned())).collect()))
    }

    fn text(&self, path: &str) -> &str {
        self.0.get(path).map_or("", |text| text.trim())
    }

    /// Returns the word of a file at this position, if it is a number.
    fn number(&self, path: &str, position: usize) -> Option<f64> {
        self.text(path).split_whitespace().nth(position)?.parse().ok()
    }

    /// Returns the rest of the line that starts with this word.
    fn field(&self, path: &str, name: &str) -> Option<&str> {
        let mut fields = self.text(path).lines().filter_map(|line| line.split_once([' ', '\t']));
        fields.find(|(first, _)| *first == name).map(|(_, rest)| rest)
    }
}

fn measure_load(pid: &str, cgroups: &ProcessCgroups, first: &KernelFiles, second: &KernelFiles) -> Option<ProcessLoad> {
    let stat = format!("/proc/{pid}/stat");
    let (first_start, first_ticks) = parse_process_times(first.text(&stat))?;
    let (second_start, second_ticks) = parse_process_times(second.text(&stat))?;
    let seconds = second.number("/proc/uptime", 0)? - first.number("/proc/uptime", 0)?;
    if first_start != second_start || seconds <= 0.0 {
        return None;
    }

    let mut load = ProcessLoad {
        window: Duration::try_from_secs_f64(seconds).ok()?,
        cpu_used: (second_ticks - first_ticks) / TICKS_PER_SECOND / seconds,
        ..ProcessLoad::default()
    };

    for path in first.0.keys().filter(|path| path.ends_with("/schedstat")) {
        if let Some((before, after)) = first.number(path, 1).zip(second.number(path, 1)) {
            *load.cpu_wait.get_or_insert(0.0) += (after - before).max(0.0) / 1e9 / seconds;
        }
    }

    let allowed = second.field(&format!("/proc/{pid}/status"), "Cpus_allowed_list:");
    let before = HostTicks::parse(first.text("/proc/stat"), allowed);
    let after = HostTicks::parse(second.text("/proc/stat"), allowed);
    let all_ticks = after.all - before.all;
    load.host_cpus = after.cpus;
    load.host_busy = calculate_share(all_ticks - (after.idle - before.idle), all_ticks);
    load.host_steal = calculate_share(after.stolen - before.stolen, all_ticks);

    cgroups.add_limits(&mut load, first, second);
    Some(load)
}

/// Returns the start time and the CPU ticks in `/proc/PID/stat`. The name before them may contain any character.
fn parse_process_times(stat: &str) -> Option<(&str, f64)> {
    let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
    let user: f64 = fields.get(11)?.parse().ok()?;
    let system: f64 = fields.get(12)?.parse().ok()?;
    Some((*fields.get(19)?, user + system))
}

/// The sums of some CPUs in `/proc/stat`.
#[derive(Default)]
struct HostTicks {
    cpus: u32,
    all: f64,
    idle: f64,
    stolen: f64,
}

impl HostTicks {
    fn parse(stat: &str, allowed: Option<&str>) -> Self {
        let mut sums = HostTicks::default();

        for (number, rest) in stat.lines().filter_map(|line| line.strip_prefix("cpu")?.split_once(' ')) {
            let ticks: Vec<f64> = rest.split(' ').take(8).filter_map(|word| word.parse().ok()).collect();
            if let Ok(cpu) = number.parse()
                && allowed.is_none_or(|list| is_listed(cpu, list))
                && let [_, _, _, idle, waiting_for_disk, _, _, stolen] = ticks.as_slice()
            {
                sums.cpus += 1;
                sums.all += ticks.iter().sum::<f64>();
                sums.idle += idle + waiting_for_disk;
                sums.stolen += stolen;
            }
        }
        sums
    }
}

/// Returns whether a list such as `0-3,8` has a CPU.
fn is_listed(cpu: u32, list: &str) -> bool {
    list.split(',').any(|range| {
        let (low, high) = range.split_once('-').unwrap_or((range, range));
        low.parse().is_ok_and(|low: u32| low <= cpu) && high.parse().is_ok_and(|high: u32| cpu <= high)
    })
}

fn calculate_share(part: f64, whole: f64) -> Option<f64> {
    (whole > 0.0).then(|| (part / whole).clamp(0.0, 1.0))
}

#[cfg(test)]
mod tests;
