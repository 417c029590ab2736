//! The ports of new members. A member that is down does not listen, so a port that is free may still belong to one.
//!
//! A process therefore takes ports only from blocks that it has claimed, and takes each port once. The claim is a UDP
//! socket on the first port of the block: it does not hinder etcd, needs no shared file, and ends with the process.
//! From then on, the saved state of a sandbox keeps the other sandboxes of its user off its ports.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;

use parking_lot::Mutex;

use super::Sandbox;
use super::error::{SandboxError, io_error};
use super::state::SandboxState;

/// The port range. It is below the ports that systems use for outgoing connections, which could take the port of a
/// stopped member.
const RANGE: Range<u16> = 14_016..32_768;
const BLOCK_SIZE: u16 = 64;

pub(super) static SANDBOX_PORTS: PortPool = PortPool::new(RANGE);

/// The ports that this process takes from a range.
#[derive(Debug)]
pub struct PortPool {
    range: Range<u16>,
    blocks: Mutex<ClaimedBlocks>,
}

#[derive(Debug)]
struct ClaimedBlocks {
    /// The oldest claim comes first.
    claims: VecDeque<UdpSocket>,
    unused: Vec<u16>,
}

/// A reserved port. Drop it right before the server that listens there is started.
#[derive(Debug)]
pub(super) struct ReservedPort {
    pub(super) port: u16,
    _listener: TcpListener,
}

impl Sandbox {
    /// Finds a free port and reserves it.
    pub(super) fn reserve_port(&self, pool: &PortPool) -> Result<ReservedPort, SandboxError> {
        let mut taken = Vec::new();
        for name in Sandbox::list_names(&self.dirs) {
            if let Ok(Some(state)) = SandboxState::load(&self.dirs.sandbox_dir().join(name)) {
                taken.extend(state.members.iter().flat_map(|member| [member.client_port, member.peer_port]));
            }
        }
        pool.reserve_except(&taken).map_err(io_error("find a free port on 127.0.0.1"))
    }
}

impl PortPool {
    pub const fn new(range: Range<u16>) -> Self {
        PortPool { range, blocks: Mutex::new(ClaimedBlocks { claims: VecDeque::new(), unused: Vec::new() }) }
    }

    /// Returns a port on which nothing listens, and which no other pool hands out while this process runs.
    pub fn take_port(&self) -> std::io::Result<u16> {
        Ok(self.reserve_except(&[])?.port)
    }

    fn reserve_except(&self, taken: &[u16]) -> std::io::Result<ReservedPort> {
        let mut blocks = self.blocks.lock();
        for _ in self.range.clone() {
            let Some(port) = blocks.unused.pop() else {
                blocks.claim_next(self.range.clone())?;
                continue;
            };
            if !taken.contains(&port)
                && let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
            {
                return Ok(ReservedPort { port, _listener: listener });
            }
        }
        Err(std::io::ErrorKind::AddrInUse.into())
    }
}

impl ClaimedBlocks {
    fn claim_next(&mut self, range: Range<u16>) -> std::io::Result<()> {
        let firsts = shuffle_ports(range.step_by(BLOCK_SIZE.into()));
        let addresses: Vec<SocketAddr> = firsts.into_iter().map(|port| (Ipv4Addr::LOCALHOST, port).into()).collect();
        // This takes the first address that is free. If none is, the oldest block of this process is used again.
        let claim = UdpSocket::bind(addresses.as_slice()).or_else(|error| self.claims.pop_front().ok_or(error))?;

        let first = claim.local_addr()?.port();
        self.unused = shuffle_ports(first..first + BLOCK_SIZE);
        self.claims.push_back(claim);
        Ok(())
    }
}

/// In a random order, the ports rarely meet those of another user's stopped sandbox.
fn shuffle_ports(ports: impl Iterator<Item = u16>) -> Vec<u16> {
    let random = RandomState::new();
    let mut ports: Vec<_> = ports.collect();
    ports.sort_by_cached_key(|port| random.hash_one(port));
    ports
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn released_ports_go_to_no_other_process_or_sandbox() {
        let taken: Vec<u16> = RANGE.step_by(16).collect();
        let pools = [PortPool::new(RANGE), PortPool::new(RANGE)];
        let mut ports: BTreeSet<u16> = taken.iter().copied().collect();
        for turn in 0..1000 {
            let reserved = pools[turn % 2].reserve_except(&taken).unwrap();
            assert!(TcpListener::bind((Ipv4Addr::LOCALHOST, reserved.port)).is_err());
            assert!(RANGE.contains(&reserved.port) && ports.insert(reserved.port), "{reserved:?}");
        }
    }
}
