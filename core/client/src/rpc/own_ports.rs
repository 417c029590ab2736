//! The connections of this process, by which it tells its own traffic from that of other clients.

use std::collections::{BTreeSet, VecDeque};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::net::TcpStream;

const KEPT_CONNECTIONS: usize = 4096;

/// The last connections that were opened. One for a page of metrics is closed too soon to be found in another way.
static DIALED: Mutex<VecDeque<(Instant, (u16, u16))>> = Mutex::new(VecDeque::new());

/// The local and remote ports of all connections during some time. Unlike an address, they usually survive NAT.
#[derive(Debug)]
pub struct OwnPorts {
    start: Instant,
    ports: BTreeSet<(u16, u16)>,
}

impl OwnPorts {
    pub fn start() -> Self {
        OwnPorts { start: Instant::now(), ports: read_open_ports() }
    }

    pub fn finish(mut self) -> BTreeSet<(u16, u16)> {
        for (time, ports) in DIALED.lock().iter() {
            if *time >= self.start {
                self.ports.insert(*ports);
            }
        }
        self.ports
    }
}

/// Lists the local ports of the last connections, also of those that are closed.
pub fn list_dialed_ports() -> BTreeSet<u16> {
    DIALED.lock().iter().map(|(_, (local, _))| *local).collect()
}

pub(super) fn note_connection(stream: &TcpStream) {
    let Ok(local) = stream.local_addr() else { return };
    let Ok(remote) = stream.peer_addr() else { return };

    let mut dialed = DIALED.lock();
    dialed.push_front((Instant::now(), (local.port(), remote.port())));
    dialed.truncate(KEPT_CONNECTIONS);
}

/// Finds none on a system without `/proc`.
fn read_open_ports() -> BTreeSet<(u16, u16)> {
    let descriptors = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let targets = descriptors.filter_map(|entry| std::fs::read_link(entry.path()).ok());
    let open: BTreeSet<String> = targets.map(|target| target.to_string_lossy().into_owned()).collect();
    let parse_port = |address: &str| u16::from_str_radix(address.rsplit_once(':')?.1, 16).ok();

    let mut ports = BTreeSet::new();
    for table in ["/proc/self/net/tcp", "/proc/self/net/tcp6"] {
        for line in std::fs::read_to_string(table).unwrap_or_default().lines() {
            let fields: Vec<&str> = line.split_whitespace().collect();
            if let [_, local, remote, _, _, _, _, _, _, inode, ..] = fields.as_slice()
                && open.contains(&format!("socket:[{inode}]"))
            {
                ports.extend(parse_port(local).zip(parse_port(remote)));
            }
        }
    }
    ports
}
