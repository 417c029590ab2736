//! Restarts the members of a test cluster that exit, as systemd and the kubelet do.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use etcdsh_core::sandbox::Sandbox;

use crate::cluster::{TestCluster, shared_runner};

const RESTART_INTERVAL: Duration = Duration::from_secs(5);

/// Drop it before its cluster, which would otherwise be started again.
pub struct MemberSupervisor {
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl MemberSupervisor {
    /// Starts the members that have exited, now and at intervals.
    pub fn start(cluster: &TestCluster) -> Self {
        let sandbox = Sandbox::clone(&cluster.sandbox);
        shared_runner().block_on(sandbox.restart_exited()).expect("the members start");
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(RESTART_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // A slow stop keeps the sandbox locked.
                if let Err(error) = shared_runner().block_on(sandbox.restart_exited()) {
                    println!("the supervisor will try again: {error}");
                }
            }
        });
        MemberSupervisor { stop, thread: Some(thread) }
    }
}

impl Drop for MemberSupervisor {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
