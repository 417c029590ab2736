//! A cluster for tests that only read.

use std::ops::Deref;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use etcdsh_core::profile::Profile;
use etcdsh_core::sandbox::SandboxOptions;

use crate::caller::TestCaller;
use crate::cluster::TestCluster;
use crate::home::TestHome;

/// Three members of etcd 3.6 without keys, and a user of one test who has them as the profile `sandbox`. Tests that run
/// at the same time use the same members. The last one stops them, because idle members cost as much CPU time in ten
/// seconds as a new start.
pub struct SharedCluster {
    pub caller: TestCaller,
    cluster: Arc<TestCluster>,
}

impl SharedCluster {
    /// Joins the running cluster with or without TLS, or starts it.
    pub fn join(tls: bool) -> Self {
        static RUNNING: [Mutex<Weak<TestCluster>>; 2] = [const { Mutex::new(Weak::new()) }; 2];
        let mut running = RUNNING[usize::from(tls)].lock().unwrap_or_else(PoisonError::into_inner);
        let start = || TestCluster::start("3.6", SandboxOptions { tls, ..SandboxOptions::default() });
        let cluster = running.upgrade().unwrap_or_else(|| Arc::new(start()));
        *running = Arc::downgrade(&cluster);
        let caller = TestCaller::new();
        let sandbox = cluster.sandbox.directory();
        let link = caller.home().join(sandbox.strip_prefix(cluster.home()).expect("a sandbox lies in its home"));
        std::fs::create_dir_all(link.parent().expect("a parent")).expect("a directory");
        std::os::unix::fs::symlink(sandbox, link).expect("a link");
        SharedCluster { caller, cluster }
    }

    /// Returns the profile `sandbox`.
    pub fn profile(&self) -> Profile {
        self.cluster.profile()
    }
}

impl Deref for SharedCluster {
    type Target = TestHome;

    fn deref(&self) -> &TestHome {
        self.caller.test_home()
    }
}

impl Drop for SharedCluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let response = self.cluster.run_etcdctl(&["get", "key", "--write-out=fields"]);
            assert!(response.contains("\"Revision\" : 1\n"), "a test has written to the shared cluster: {response}");
        }
    }
}
