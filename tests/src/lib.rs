//! Fixtures for tests: the real programs, clusters of real etcd, and tools that cause faults.
#![expect(clippy::disallowed_methods, reason = "tests are a front end: they read the environment and hand it to core")]

pub mod advice;
mod background;
mod caller;
pub mod certs;
mod cleanup;
mod cluster;
mod cpu_limit;
mod crash;
pub mod denying_proxy;
pub mod dns;
pub mod docker;
pub mod failures;
pub mod fake_etcd;
mod home;
mod hpack;
pub mod kubeadm;
pub mod load;
pub mod machines;
pub mod operator;
pub mod packaged_machines;
pub mod pages;
pub mod patroni;
pub mod ports;
pub mod programs;
pub mod proxy;
mod restored_cluster;
mod rpc_calls;
pub mod s3;
mod shared_cluster;
mod skip;
pub mod slow_cluster;
pub mod statefulset;
mod supervisor;
mod tables;
mod timing;
mod upgradable;
mod versions;
mod wait;

pub use caller::{TestCaller, json_to_record};
pub use cluster::{
    TestCluster, add_flags, complete_options, run_command, shared_runner, value_to_json, with_tls, without_tls,
};
pub use crash::{CrashOutcome, PausedCall};
pub use home::{NuError, ProgramOutput, TestHome, UnresponsiveServer};
pub use ports::find_free_port;
pub use programs::{
    ETCD_VERSIONS, EtcdPrograms, etcdctl_command, find_etcd, find_nu, find_program, find_strace, find_tool,
    list_etcd_releases, list_nu_releases,
};
pub use restored_cluster::{MemberConfig, RestoredCluster, single_member_restore};
pub use rpc_calls::record_rpc_calls;
pub use shared_cluster::SharedCluster;
pub use skip::{require_mounts, require_success, skip, unless_skipped};
pub use supervisor::MemberSupervisor;
pub use tables::{get_column, get_row};
pub use timing::{LONG_TIMEOUT, add_long_timeout, is_timed_test};
pub use upgradable::UpgradableCluster;
pub use versions::{VersionSetup, is_full_run, run_on_versions, select_versions};
pub use wait::{wait_until, wait_until_within};

/// The findings of `doctor` that a busy or full test host causes in any cluster.
pub const TEST_HOST_CODES: [&str; 8] = [
    "disk_slow",
    "disk_stalled",
    "cpu_starved",
    "applies_slow",
    "heartbeats_late",
    "cpu_full",
    "memory_short",
    "disk_almost_full",
];
