//! The limits that cgroups of version 1 or 2 put on a process. Those of a slice or a pod apply to all cgroups in it.

use std::path::Path;

use super::{KernelFiles, ProcessLoad, calculate_share};

const CPU_FILES: [&str; 4] = ["cpu.stat", "cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"];
const MEMORY_FILES: [&str; 3] = ["memory.max", "memory.high", "memory.limit_in_bytes"];
/// Without a limit, version 1 shows a number above this one.
const NO_MEMORY_LIMIT: u64 = 1 << 60;

/// For each controller, the directories of a process's cgroup and of all above it.
#[derive(Debug)]
pub(super) struct ProcessCgroups {
    cpu: Vec<String>,
    memory: Vec<String>,
}

impl ProcessCgroups {
    /// Takes the texts of `/proc/PID/cgroup` and `/proc/self/mountinfo`.
    pub(super) fn locate(memberships: &str, mounts: &str) -> Self {
        ProcessCgroups {
            cpu: list_directories("cpu", memberships, mounts).unwrap_or_default(),
            memory: list_directories("memory", memberships, mounts).unwrap_or_default(),
        }
    }

    /// Lists the files of both versions.
    pub(super) fn list_files(&self) -> Vec<String> {
        [join_paths(&self.cpu, &CPU_FILES), join_paths(&self.memory, &MEMORY_FILES)].concat()
    }

    pub(super) fn add_limits(&self, load: &mut ProcessLoad, first: &KernelFiles, second: &KernelFiles) {
        let memory_files = join_paths(&self.memory, &MEMORY_FILES);
        let limits = memory_files.iter().filter_map(|path| second.text(path).parse::<u64>().ok());
        load.memory_limit = limits.filter(|limit| *limit < NO_MEMORY_LIMIT).min();

        for directory in &self.cpu {
            let Some((quota, period)) = find_quota(second, directory) else { continue };
            load.cpu_limit = Some(load.cpu_limit.unwrap_or(f64::MAX).min(quota / period));

            let stat = format!("{directory}/cpu.stat");
            let count = |files: &KernelFiles, name: &str| files.field(&stat, name)?.parse::<f64>().ok();
            let Some((before, after)) = count(first, "nr_throttled").zip(count(second, "nr_throttled")) else {
                continue;
            };

            // The kernel does not count idle periods, so by its count, one short burst would be a large share.
            let share = calculate_share(after - before, load.window.as_secs_f64() * 1e6 / period);
            if share > load.throttled_share {
                load.throttled_share = share;
            }

            let share_ever = count(second, "nr_periods").and_then(|periods| calculate_share(after, periods));
            if share_ever > load.throttled_share_ever {
                load.throttled_share_ever = share_ever;
            }
        }
    }
}

/// Returns the CPU time that a cgroup may use in each period, and that period, in microseconds.
fn find_quota(files: &KernelFiles, directory: &str) -> Option<(f64, f64)> {
    let number = |file: &str, position: usize| files.number(&format!("{directory}/{file}"), position);
    let quota = number("cpu.max", 0).or_else(|| number("cpu.cfs_quota_us", 0))?;
    let period = number("cpu.max", 1).or_else(|| number("cpu.cfs_period_us", 0))?;
    (quota > 0.0 && period > 0.0).then_some((quota, period))
}

fn list_directories(controller: &str, memberships: &str, mounts: &str) -> Option<Vec<String>> {
    let has_controller = |list: &str| list.split(',').any(|name| name == controller);

    // A host can have both versions. A controller belongs to version 2 unless a line names it.
    let lines: Vec<_> = memberships.lines().filter_map(|line| line.split_once(':')?.1.split_once(':')).collect();
    let version_1 = lines.iter().find(|(controllers, _)| has_controller(controllers));
    let (_, cgroup) = version_1.or_else(|| lines.iter().find(|(controllers, _)| controllers.is_empty()))?;

    for mount in mounts.lines() {
        let fields: Vec<&str> = mount.split(' ').collect();
        let [_, _, _, root, place, .., kind, _, options] = fields.as_slice() else { continue };
        let is_wanted =
            if version_1.is_some() { *kind == "cgroup" && has_controller(options) } else { *kind == "cgroup2" };

        // In a container, only a part of the tree is mounted.
        if is_wanted
            && let Ok(inner) = Path::new(cgroup).strip_prefix(root)
            && !inner.starts_with("..")
        {
            let directories = inner.ancestors().map(|part| format!("{place}/{}", part.display()));
            return Some(directories.map(|directory| directory.trim_end_matches('/').to_owned()).collect());
        }
    }
    None
}

fn join_paths(directories: &[String], files: &[&str]) -> Vec<String> {
    directories.iter().flat_map(|directory| files.iter().map(move |file| format!("{directory}/{file}"))).collect()
}
