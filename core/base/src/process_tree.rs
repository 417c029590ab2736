//! The processes that a caller's command has started. The command stays in the process group of its caller, so that it
//! can use the terminal. So its processes are found through their parents, in `/proc`. One that has detached itself is
//! not found.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};

/// The time that a program gets to end after a signal, before the next stronger one.
pub const TERMINATION_GRACE: Duration = Duration::from_secs(5);

/// A process ID and the start time of the process, because an ID can be used again.
type Process = (i32, u64);

/// The descendants of a process that have started since some moment.
pub struct ProcessTree {
    root: i32,
    earlier: BTreeSet<Process>,
    /// They remain part of the tree after their parent has ended.
    found: Mutex<BTreeSet<Process>>,
}

impl ProcessTree {
    /// Starts with no process.
    pub fn watch(root: Pid) -> Self {
        let root = root.as_raw_nonzero().get();
        ProcessTree {
            root,
            earlier: list_children().remove(&root).into_iter().flatten().collect(),
            found: Mutex::default(),
        }
    }

    /// Starts with all descendants.
    pub(crate) fn watch_all(root: Pid) -> Self {
        ProcessTree { root: root.as_raw_nonzero().get(), earlier: BTreeSet::new(), found: Mutex::default() }
    }

    /// Returns the IDs of the processes that still run.
    pub fn list_running(&self) -> Vec<i32> {
        self.signal_running(None);
        self.found.lock().iter().map(|(id, _)| *id).collect()
    }

    /// Sends a signal, if one is given, to all processes that still run. Returns whether there is one.
    pub fn signal_running(&self, signal: Option<Signal>) -> bool {
        let mut children = list_children();
        let mut found = self.found.lock();

        let mut next: Vec<_> = children.values().flatten().filter(|process| found.contains(process)).copied().collect();
        next.extend(
            children.remove(&self.root).into_iter().flatten().filter(|process| !self.earlier.contains(process)),
        );

        let mut running = BTreeSet::new();
        while let Some(process) = next.pop() {
            let (id, _) = process;
            next.extend(children.remove(&id).into_iter().flatten());

            let is_new = running.insert(process);
            if is_new
                && let Some(signal) = signal
                && let Some(pid) = Pid::from_raw(id)
            {
                // It may have exited since.
                let _ = kill_process(pid, signal);
            }
        }

        *found = running;
        !found.is_empty()
    }
}

/// Returns the running processes by their parent.
fn list_children() -> BTreeMap<i32, Vec<Process>> {
    let mut children = BTreeMap::<_, Vec<_>>::new();
    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        if let Some((parent, process)) = read_process(&entry) {
            children.entry(parent).or_default().push(process);
        }
    }
    children
}

/// Reads an entry of `/proc`. If it is a running process, returns the ID of its parent, and the process.
fn read_process(entry: &std::fs::DirEntry) -> Option<(i32, Process)> {
    let pid = entry.file_name().to_str()?.parse().ok()?;
    let bytes = std::fs::read(entry.path().join("stat")).ok()?;
    let stat = String::from_utf8_lossy(&bytes);

    // After the name come the state, the parent and, as the 20th field, the start time.
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace();
    let state = fields.next()?;
    let parent = fields.next()?.parse().ok()?;
    let started = fields.nth(17)?.parse().ok()?;

    if state == "Z" {
        return None;
    }
    Some((parent, (pid, started)))
}
