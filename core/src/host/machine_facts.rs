//! Free space and memory of a member's machine. Only commands that read are run there.

use super::files::split_path;
use super::{HostDriver, MemberDriver};
use crate::context::CallContext;
use crate::error::Result;

/// Free space and memory of a machine.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct MachineFacts {
    /// The disks of the data dir and the WAL dir.
    pub(crate) disks: Vec<DiskFacts>,
    /// The size of the memory.
    pub(crate) memory: Option<i64>,
    /// The part of the memory that programs can still get.
    pub(crate) available_memory: Option<i64>,
    /// The part of the member's process that is in swap.
    pub(crate) in_swap: Option<i64>,
    /// The folders that replacements and restores have archived, with their sizes.
    pub(crate) old_data: Vec<(String, i64)>,
    /// True if its unit was edited, and systemd has not read it since.
    pub(crate) is_unit_changed: bool,
}

/// The disk of a folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DiskFacts {
    /// Its mount point.
    pub(crate) mount: String,
    /// Its size.
    pub(crate) size: i64,
    /// The free part that etcd can use.
    pub(crate) available: i64,
}

impl MemberDriver {
    /// Reads the free space and memory of the member's machine.
    pub(crate) async fn read_machine_facts(&self, ctx: &CallContext<'_>) -> Result<MachineFacts> {
        let (machine, dirs) = (self.member_machine(ctx.caller_dirs()), self.resolve_dirs(ctx).await?);
        let wal = dirs.wal_dir();
        let disks = ["df", "-kP", "--", dirs.data.as_str(), wal.as_str()];
        let disks = machine.run_query(ctx, &disks).await?.stdout_text();
        let memory = machine.run_query(ctx, &["cat", "--", "/proc/meminfo"]).await?.stdout_text();
        let status = match self.process_id(ctx).await? {
            Some(pid) => machine.run_query(ctx, &["cat", "--", &format!("/proc/{pid}/status")]).await?.stdout_text(),
            None => String::new(),
        };
        // The old data of a sandbox go with it.
        let is_sandbox = matches!(self.driver, HostDriver::Sandbox(_));
        let mut old_data = Vec::new();
        for path in [Some(format!("{}/member", dirs.data)), dirs.wal.clone()].iter().flatten().filter(|_| !is_sandbox) {
            let (folder, name) = split_path(path);
            let pattern = format!("{name}.aside-*");
            let words =
                ["find", "-H", folder, "-maxdepth", "1", "-name", &pattern, "-exec", "du", "-sk", "--", "{}", "+"];
            let parse = |line: &str| {
                let (size, path) = line.split_once('\t')?;
                Some((path.to_owned(), size.parse::<i64>().ok()?.checked_mul(1024)?))
            };
            old_data.extend(machine.run_query(ctx, &words).await?.stdout_text().lines().filter_map(parse));
        }
        old_data.sort();
        Ok(MachineFacts {
            disks: parse_disks(&disks),
            memory: find_kilobytes(&memory, "MemTotal:"),
            available_memory: find_kilobytes(&memory, "MemAvailable:"),
            in_swap: find_kilobytes(&status, "VmSwap:"),
            old_data,
            is_unit_changed: self.check_unit_loaded(ctx).await.is_err_and(|error| error.code() == "unit_changed"),
        })
    }

    /// Returns the path of the member's manifest if it is parked. A kubelet without an API server lets the pod run on for now.
    pub(crate) async fn find_parked_manifest(&self, ctx: &CallContext<'_>) -> Result<Option<String>> {
        let HostDriver::StaticPod(driver) = &self.driver else { return Ok(None) };
        let (is_placed, _) = driver.find_manifests(ctx).await?;
        Ok((!is_placed).then(|| driver.parked_path()))
    }
}

/// Parses the output of `df -kP`. Several folders on one disk give one entry.
fn parse_disks(text: &str) -> Vec<DiskFacts> {
    let parse = |line: &str| {
        let mut words = line.split_whitespace().skip(1);
        let kilobytes = |word: Option<&str>| word?.parse::<i64>().ok()?.checked_mul(1024);
        let (size, _, available) = (kilobytes(words.next())?, words.next(), kilobytes(words.next())?);
        let mount = words.skip(1).collect::<Vec<_>>().join(" ");
        Some(DiskFacts { mount, size, available })
    };
    let mut disks: Vec<DiskFacts> = text.lines().skip(1).filter_map(parse).collect();
    disks.dedup();
    disks
}

/// Finds a size such as `MemTotal:  24576000 kB`.
fn find_kilobytes(text: &str, name: &str) -> Option<i64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse::<i64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disks_and_memory_are_parsed() {
        let disks = "Filesystem 1024-blocks Used Available Capacity Mounted on\n\
                     /dev/sda1 1000 600 400 60% /var/lib/my data\n/dev/sda1 1000 600 400 60% /var/lib/my data\n";
        let disk = DiskFacts { mount: "/var/lib/my data".to_owned(), size: 1_024_000, available: 409_600 };
        assert_eq!(parse_disks(disks), [disk]);
        assert_eq!(find_kilobytes("MemTotal:       16 kB\nMemFree: 1 kB\n", "MemTotal:"), Some(16_384));
    }
}
