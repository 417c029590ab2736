//! The memory that this process has, and that it can still get. Without `/proc`, neither is known.

use std::path::Path;

/// The type of a file system in memory.
pub const TMPFS_MAGIC: i128 = 0x0102_1994;

/// Returns the bytes that the process holds, without its files in memory.
pub fn read_resident_memory() -> Option<u64> {
    read_memory_field("/proc/self/status", "VmRSS:")
}

/// Returns the bytes that the host, the cgroups and `ulimit` leave, whichever is least.
pub fn read_free_memory() -> Option<u64> {
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();

    let free_amounts = [
        find_free_below_limit(&limits, "Max address space", "VmSize:"),
        find_free_below_limit(&limits, "Max data size", "VmData:"),
        read_memory_field("/proc/meminfo", "MemAvailable:"),
        find_free_in_cgroups(&groups, Path::new("/sys/fs/cgroup")),
    ];
    free_amounts.into_iter().flatten().min()
}

/// Returns the memory that is left below one of the limits in `/proc/self/limits`, or `None` if it is unlimited.
fn find_free_below_limit(limits: &str, limit_name: &str, usage_field: &str) -> Option<u64> {
    let values = limits.lines().find_map(|line| line.strip_prefix(limit_name))?;
    let soft_limit: u64 = values.split_whitespace().next()?.parse().ok()?;
    let used = read_memory_field("/proc/self/status", usage_field)?;
    Some(soft_limit.saturating_sub(used))
}

/// Returns the least memory that is left in the cgroups of the process and their parents. Their page cache counts as
/// free, except for files in memory, which the kernel cannot drop.
fn find_free_in_cgroups(groups: &str, root: &Path) -> Option<u64> {
    groups.lines().filter_map(|line| find_free_in_hierarchy(line, root)).min()
}

/// Does the same for one line of `/proc/self/cgroup`.
fn find_free_in_hierarchy(line: &str, root: &Path) -> Option<u64> {
    // A line is `ID:CONTROLLERS:PATH`. With version 2 of cgroups, it names no controllers.
    let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
    let (root, limit_file, usage_fields) = match controllers {
        "" => (root.to_owned(), "memory.max", ["anon", "shmem"]),
        "memory" => (root.join("memory"), "memory.limit_in_bytes", ["total_rss", "total_shmem"]),
        _ => return None,
    };

    let groups = Path::new(path.trim_start_matches('/')).ancestors();
    groups.filter_map(|group| find_free_in_group(&root.join(group), limit_file, usage_fields)).min()
}

fn find_free_in_group(directory: &Path, limit_file: &str, usage_fields: [&str; 2]) -> Option<u64> {
    let statistics = std::fs::read_to_string(directory.join("memory.stat")).unwrap_or_default();
    let fields = statistics.lines().filter_map(|line| line.split_once(' '));
    let usages = fields.filter(|(name, _)| usage_fields.contains(name));
    let used: u64 = usages.filter_map(|(_, bytes)| bytes.parse::<u64>().ok()).sum();

    let limit: u64 = std::fs::read_to_string(directory.join(limit_file)).ok()?.trim().parse().ok()?;
    Some(limit.saturating_sub(used))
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
        for (file, text) in [
            ("a/memory.max", "1000\n"),
            ("a/memory.stat", "anon 60\nfile 800\nshmem 40\n"),
            ("a/b/memory.max", "max\n"),
        ] {
            std::fs::write(root.path().join(file), text).unwrap();
        }
        assert_eq!(find_free_in_cgroups("0::/a/b\n", root.path()), Some(900));
        assert_eq!(find_free_in_cgroups("0::/\n", root.path()), None);
    }
}
