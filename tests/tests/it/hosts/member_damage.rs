//! Damages members of a cluster, as failures of machines do.

use std::io::Write;
use std::process::Command;

use etcdsh_tests::{run_command, wait_until};

use super::hosted_cluster::HostedCluster;

/// The size of the overwritten part of a database. It has both meta pages for every page size.
const CORRUPT_BYTES: usize = 128 * 1024;

impl HostedCluster {
    /// Replaces the data of a member with an old copy, as when a virtual machine is reset to a snapshot. Waits until
    /// its process ends.
    pub(crate) fn make_stale(&self, name: &str) {
        let data = self.data_dir(name).join("member");
        let old = self.data_dir(name).with_extension("old");
        self.stop_by_hand(name);
        run_command(Command::new("cp").args(["-a", "--"]).args([&data, &old]), "").unwrap();
        self.start_by_hand(name);
        self.wait_until_healthy();
        for number in 0..5 {
            self.cluster.run_etcdctl(&["put", &format!("newer/{number}"), "than the copy"]);
        }
        // A linearizable read waits until the member has all earlier writes.
        self.cluster.run_etcdctl_on(name, &["get", "newer/4"]);
        self.stop_by_hand(name);
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::rename(&old, &data).unwrap();
        self.start_by_hand(name);
        wait_until("the process has ended", || {
            let log = std::fs::read_to_string(self.log_file(name)).unwrap_or_default();
            if log.contains("tocommit(") && self.process_id(name).is_none() { Ok(()) } else { Err(log) }
        });
    }

    /// Kills a member, removes all of its data, and starts it again. Waits until its process ends.
    pub(crate) fn remove_data(&self, name: &str) {
        let pid = self.process_id(name);
        self.kill(name);
        std::fs::remove_dir_all(self.data_dir(name).join("member")).unwrap();
        self.start_again(name);
        wait_until("the process has ended", || {
            let log = std::fs::read_to_string(self.log_file(name)).unwrap_or_default();
            let ended = self.process_id(name).is_none_or(|now| Some(now) == pid);
            if log.contains("has already been bootstrapped") && ended { Ok(()) } else { Err(log) }
        });
    }

    /// Kills a member and damages its database, so that it cannot start.
    pub(crate) fn corrupt_database(&self, name: &str) {
        self.kill(name);
        let database = self.data_dir(name).join("member/snap/db");
        let mut file = std::fs::OpenOptions::new().write(true).open(database).unwrap();
        file.write_all(&vec![0xa5; CORRUPT_BYTES]).unwrap();
    }

    /// Starts the unit of a member. A kubelet restarts a pod itself.
    fn start_again(&self, name: &str) {
        if self.kind.is_unit() {
            self.start_by_hand(name);
        }
    }
}
