//! Memory limit for scripts. Rhai's own size limits are off. With any of them, Rhai measures the whole value after
//! every change, so that building a list takes quadratic time.

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use crate::script::session::ScriptSession;

/// Interval for checking the memory of the process. How much a script can allocate in between depends on the speed of
/// the host.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Divisor of the memory that the host, the cgroup and `ulimit` leave: a script may use a quarter. A script that
/// doubles a value briefly needs three times its size, and members of the cluster may run on the same host.
const MEMORY_DIVISOR: u64 = 4;

/// Upper limit. On a host with much memory, a runaway script would otherwise run for minutes.
const MAX_MEMORY: u64 = 4 << 30;

/// Watches the memory until the returned sender is dropped. Without `/proc`, memory is not limited.
pub fn watch_memory(session: &Arc<ScriptSession>) -> Option<Sender<()>> {
    let (running, ended) = channel();
    let session = Arc::clone(session);
    let evaluation = session.new_evaluation();

    let observe = move || {
        // Read after the first interval, because most scripts have finished by then.
        let mut limit = None;
        while ended.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            let Some(held) = read_memory_field("/proc/self/status", "VmRSS:") else { return };
            let limit = *limit
                .get_or_insert_with(|| held.saturating_add(session.setup.memory.unwrap_or_else(default_memory_limit)));
            if held > limit {
                return session.mark_memory_exceeded(evaluation);
            }
        }
    };

    std::thread::Builder::new().name("memory".to_owned()).spawn(observe).ok()?;
    Some(running)
}

pub(super) fn default_memory_limit() -> u64 {
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();

    let free_amounts = [
        find_free_below_limit(&limits, "Max address space", "VmSize:"),
        find_free_below_limit(&limits, "Max data size", "VmData:"),
        read_memory_field("/proc/meminfo", "MemAvailable:"),
        find_free_in_cgroups(&groups, Path::new("/sys/fs/cgroup")),
    ];
    let Some(free) = free_amounts.into_iter().flatten().min() else { return MAX_MEMORY };
    MAX_MEMORY.min(free / MEMORY_DIVISOR)
}

/// Returns the memory that is left below one of the limits in `/proc/self/limits`, or `None` if it is unlimited.
fn find_free_below_limit(limits: &str, limit_name: &str, usage_field: &str) -> Option<u64> {
    let values = limits.lines().find_map(|line| line.strip_prefix(limit_name))?;
    let soft_limit: u64 = values.split_whitespace().next()?.parse().ok()?;
    let used = read_memory_field("/proc/self/status", usage_field)?;
    Some(soft_limit.saturating_sub(used))
}

/// Returns the least memory that is left in the cgroups of the process and their parents. Their page cache counts as
/// free.
fn find_free_in_cgroups(groups: &str, root: &Path) -> Option<u64> {
    groups.lines().filter_map(|line| find_free_in_hierarchy(line, root)).min()
}

/// Does the same for one line of `/proc/self/cgroup`.
fn find_free_in_hierarchy(line: &str, root: &Path) -> Option<u64> {
    // A line is `ID:CONTROLLERS:PATH`. With version 2 of cgroups, it names no controllers.
    let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
    let (root, limit_file, usage_field) = match controllers {
        "" => (root.to_owned(), "memory.max", "anon "),
        "memory" => (root.join("memory"), "memory.limit_in_bytes", "total_rss "),
        _ => return None,
    };

    let groups = Path::new(path.trim_start_matches('/')).ancestors();
    groups.filter_map(|group| find_free_in_group(&root.join(group), limit_file, usage_field)).min()
}

fn find_free_in_group(directory: &Path, limit_file: &str, usage_field: &str) -> Option<u64> {
    let statistics = std::fs::read_to_string(directory.join("memory.stat")).unwrap_or_default();
    let used = statistics.lines().find_map(|line| line.strip_prefix(usage_field)?.parse::<u64>().ok());

    let limit: u64 = std::fs::read_to_string(directory.join(limit_file)).ok()?.trim().parse().ok()?;
    Some(limit.saturating_sub(used.unwrap_or(0)))
}

/// Reads a field of a file in `/proc`, converted from kilobytes to bytes.
fn read_memory_field(file: &str, name: &str) -> Option<u64> {
    let text = std::fs::read_to_string(file).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tightest_cgroup_decides() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(root.path().join("a/b")).unwrap();
        for (file, text) in
            [("a/memory.max", "1000\n"), ("a/memory.stat", "anon 100\nfile 800\n"), ("a/b/memory.max", "max\n")]
        {
            std::fs::write(root.path().join(file), text).unwrap();
        }
        assert_eq!(find_free_in_cgroups("0::/a/b\n", root.path()), Some(900));
        assert_eq!(find_free_in_cgroups("0::/\n", root.path()), None);
    }
}
