//! Memory limit for scripts. Rhai's own size limits are off. With any of them, Rhai measures the whole value after
//! every change, so that building a list takes quadratic time.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use etcdsh_base::memory::{read_free_memory, read_resident_memory};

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
            let Some(held) = read_resident_memory() else { return };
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
    let Some(free) = read_free_memory() else { return MAX_MEMORY };
    MAX_MEMORY.min(free / MEMORY_DIVISOR)
}
