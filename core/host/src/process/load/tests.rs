use rstest::rstest;

use super::*;

const VERSION_2: &str = "35 24 0:30 / /cg rw,nosuid shared:9 - cgroup2 cgroup2 rw,nsdelegate";
const BOTH_IN_CONTAINER: &str = "30 24 0:26 / /cg/unified rw - cgroup2 cgroup2 rw\n\
    31 24 0:27 /docker/a /cg/cpuset ro - cgroup cgroup rw,cpuset\n\
    32 24 0:28 /docker/a /cg/cpu ro master:3 - cgroup cgroup rw,cpu,cpuacct\n\
    33 24 0:29 /docker/a /cg/memory ro - cgroup cgroup rw,memory";

/// Builds the files of process 7 at a time in seconds. It may use only the second CPU.
fn build_files(time: u64, start: u64) -> KernelFiles {
    let throttling = format!("nr_periods {}\nnr_throttled {}\n", 8 * time, 4 * time);
    let cpus =
        format!("cpu  1 1 1 1 1 1 1 1\ncpu0 0 0 0 {time}00 0 0 0 0 0 0\ncpu1 {time} 0 {time} {time} 0 0 0 {time} 0 0");
    let files = [
        ("/proc/uptime", format!("{time}.00 9.00")),
        ("/proc/stat", cpus),
        ("/proc/7/stat", format!("7 (a) b) S 1 7 7 0 -1 0 0 0 0 0 {} {} 0 0 20 0 9 0 {start} 1", 20 * time, 5 * time)),
        ("/proc/7/status", "Name:\tetcd\nCpus_allowed_list:\t1,4-7\n".to_owned()),
        ("/proc/7/task/7/schedstat", format!("1 {} 1", 250_000_000 * time)),
        ("/proc/7/task/8/schedstat", format!("1 {} 1", 500_000_000 * time)),
        ("/cg/pod/etcd/cpu.max", "200000 100000".to_owned()),
        ("/cg/pod/etcd/cpu.stat", "nr_periods 9\nnr_throttled 0".to_owned()),
        ("/cg/pod/etcd/memory.max", "max".to_owned()),
        ("/cg/pod/cpu.max", "25000 100000".to_owned()),
        ("/cg/pod/cpu.stat", throttling.clone()),
        ("/cg/pod/memory.max", "4096\n".to_owned()),
        ("/cg/free/cpu.max", "max 100000".to_owned()),
        ("/cg/cpu/etcd/cpu.cfs_quota_us", "-1".to_owned()),
        ("/cg/cpu/etcd/cpu.cfs_period_us", "100000".to_owned()),
        ("/cg/cpu/cpu.cfs_quota_us", "25000".to_owned()),
        ("/cg/cpu/cpu.cfs_period_us", "100000".to_owned()),
        ("/cg/cpu/cpu.stat", throttling),
        ("/cg/memory/etcd/memory.limit_in_bytes", "9223372036854771712".to_owned()),
        ("/cg/memory/memory.limit_in_bytes", "4096".to_owned()),
    ];
    KernelFiles(files.into_iter().map(|(path, text)| (path.to_owned(), text)).collect())
}

#[rstest]
#[case("0::/pod/etcd", VERSION_2, true)]
#[case("3:cpuset:/\n2:cpu,cpuacct:/docker/a/etcd\n1:memory:/docker/a/etcd\n0::/", BOTH_IN_CONTAINER, true)]
#[case("0::/free", VERSION_2, false)]
#[case("2:cpu,cpuacct:/docker/b\n1:memory:/docker/b", BOTH_IN_CONTAINER, false)]
fn limits_of_parents_apply(#[case] memberships: &str, #[case] mounts: &str, #[case] is_limited: bool) {
    let cgroups = ProcessCgroups::locate(memberships, mounts);
    let expected = ProcessLoad {
        window: Duration::from_secs(4),
        cpu_used: 0.25,
        cpu_limit: is_limited.then_some(0.25),
        throttled_share: is_limited.then_some(0.4),
        throttled_share_ever: is_limited.then_some(0.5),
        cpu_wait: Some(0.75),
        host_cpus: 1,
        host_busy: Some(0.75),
        host_steal: Some(0.25),
        memory_limit: is_limited.then_some(4096),
    };
    assert_eq!(measure_load("7", &cgroups, &build_files(10, 1), &build_files(14, 1)), Some(expected));
}

#[test]
fn new_process_with_the_same_id_has_no_rates() {
    let cgroups = ProcessCgroups::locate("", "");
    assert_eq!(measure_load("7", &cgroups, &build_files(10, 1), &build_files(14, 1200)), None);
}
