//! Limits the CPU time of a process with a cgroup of version 1 or 2, as a container runtime does.

use std::fs;
use std::path::{Path, PathBuf};

use crate::skip::skip;
use crate::wait::wait_until;

const V1_ROOT: &str = "/sys/fs/cgroup/cpu";
const V2_ROOT: &str = "/sys/fs/cgroup";
/// The kernel's default period of a quota, in microseconds.
const PERIOD: u32 = 100_000;

/// A cgroup with one process. On drop, the process returns to its former cgroup.
pub(crate) struct LimitedCgroup {
    directory: PathBuf,
    former: PathBuf,
    pid: i64,
}

impl LimitedCgroup {
    /// Limits a process to a percentage of one CPU. Skips the test if this user cannot do that.
    pub(crate) fn create(pid: i64, percent: u32) -> Self {
        let is_v1 = Path::new(V1_ROOT).join("cpu.cfs_quota_us").exists();
        let Some(former) = find_cgroup(pid, is_v1) else { skip("this host has no cgroups") };
        let quota_file = if is_v1 { "cpu.cfs_quota_us" } else { "cpu.max" };
        let quota = (PERIOD / 100 * percent).to_string();

        // In version 2, only a cgroup without processes passes its controllers on, so the parent may be further up.
        for parent in former.ancestors().take_while(|parent| parent.join("cgroup.procs").exists()) {
            let directory = parent.join(format!("etcdsh-test-{pid}"));
            let limited = fs::create_dir(&directory)
                .and_then(|()| fs::write(directory.join(quota_file), &quota))
                .and_then(|()| move_process(pid, &directory));
            if limited.is_ok() {
                return LimitedCgroup { directory, former: former.clone(), pid };
            }
            let _ = fs::remove_dir(&directory);
        }
        skip("this user cannot create a cgroup with a CPU limit")
    }

    /// Waits until the kernel has stopped the process in this many periods.
    pub(crate) fn wait_for_throttling(&self, periods: u32) {
        wait_until("the process is throttled", || {
            let counters = fs::read_to_string(self.directory.join("cpu.stat")).expect("the counters of a cgroup");
            let throttled = counters.lines().find_map(|line| line.strip_prefix("nr_throttled ")?.parse::<u32>().ok());
            if throttled >= Some(periods) { Ok(()) } else { Err(counters) }
        });
    }
}

impl Drop for LimitedCgroup {
    fn drop(&mut self) {
        // The process may have ended.
        let _ = move_process(self.pid, &self.former);
        let _ = fs::remove_dir(&self.directory);
    }
}

fn move_process(pid: i64, cgroup: &Path) -> std::io::Result<()> {
    fs::write(cgroup.join("cgroup.procs"), pid.to_string())
}

/// Returns the directory of the cgroup that controls the CPU time of a process.
fn find_cgroup(pid: i64, is_v1: bool) -> Option<PathBuf> {
    let (root, controller) = if is_v1 { (V1_ROOT, "cpu") } else { (V2_ROOT, "") };

    for line in fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?.lines() {
        let (_, entry) = line.split_once(':')?;
        let (controllers, path) = entry.split_once(":/")?;
        if controllers.split(',').any(|name| name == controller) {
            // A container may have its own cgroup mounted as the root.
            let directory = Path::new(root).join(path);
            return Some(if directory.exists() { directory } else { root.into() });
        }
    }
    None
}
