//! A TCP proxy on loopback that injects network faults. It counts them, because a test proves nothing if its fault
//! never fired.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::Notify;

use crate::background::{BackgroundTask, listen_on_free_port};

/// A direction of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultDirection {
    /// From the client to the server.
    ToServer,
    /// From the server to the client.
    ToClient,
}

/// The trigger of a fault. It counts for each connection from the time when the fault was armed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FaultTrigger {
    /// Fires after a number of bytes in the direction of the fault. The next byte is the first affected one.
    AfterBytes(u64),
    /// Fires when these bytes arrive. They and all bytes read together with them are affected.
    OnPattern(Vec<u8>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultEffect {
    /// Closes the connection in both directions.
    Cut,
    /// Resets the connection on both sides.
    Reset,
    /// Closes only this direction.
    HalfClose,
    /// Stops reading in this direction. The sender notices it when its buffers are full.
    Stall,
    /// Discards all data in this direction. The sender cannot notice it.
    BlackHole,
    /// Flips one bit of the next byte.
    Flip,
    /// Delays all further data in this direction.
    Delay(Duration),
    /// Forwards the request but discards the answer. Resets the connection after the server had time to apply the
    /// request.
    DiscardAnswer,
}

/// The time for the server to apply a request whose answer is discarded.
const APPLY_TIME: Duration = Duration::from_millis(500);

/// The number of times that an armed fault fires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultRepeat {
    /// Fires on the first connection that triggers it.
    Once,
    /// Fires on every connection that triggers it, until it is disarmed.
    Always,
}

struct ArmedFault {
    number: usize,
    way: FaultDirection,
    when: FaultTrigger,
    what: FaultEffect,
    times: FaultRepeat,
}

#[derive(Default)]
struct ProxyState {
    target: AtomicU16,
    source: OnceLock<Ipv4Addr>,
    connect_delay: Mutex<Duration>,
    armed: Mutex<Option<ArmedFault>>,
    arms: AtomicUsize,
    fired: AtomicUsize,
    connections: AtomicUsize,
    cut: Notify,
    /// The number of calls that closed all connections.
    cuts: AtomicUsize,
}

/// The proxy. It stops when it is dropped.
pub struct FaultProxy {
    /// The port on 127.0.0.1.
    pub port: u16,
    shared: Arc<ProxyState>,
    _work: BackgroundTask,
}

impl FaultProxy {
    /// Starts a proxy without a target, so that its port is known before the server starts.
    pub fn new() -> Self {
        let (listener, port) = listen_on_free_port(128);
        let shared = Arc::new(ProxyState::default());
        let all = Arc::clone(&shared);
        let work = BackgroundTask::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                all.connections.fetch_add(1, Ordering::SeqCst);
                tokio::spawn(forward_connection(client, Arc::clone(&all)));
            }
        });
        FaultProxy { port, shared, _work: work }
    }

    /// Starts a proxy to a port of this host.
    pub fn start_to(port: u16) -> Self {
        let proxy = FaultProxy::new();
        proxy.set_target(port);
        proxy
    }

    /// Sets the target port of new connections.
    pub fn set_target(&self, port: u16) {
        self.shared.target.store(port, Ordering::SeqCst);
    }

    /// Connects from another loopback address, so that the server can tell these clients from others.
    pub fn connect_from(&self, address: Ipv4Addr) {
        self.shared.source.set(address).expect("a proxy has one source address");
    }

    /// Makes each new connection wait before it is forwarded, as a slow tunnel does.
    pub fn delay_connections(&self, delay: Duration) {
        *self.shared.connect_delay.lock().unwrap_or_else(PoisonError::into_inner) = delay;
    }

    /// Arms a fault, and replaces the previous one.
    pub fn arm_fault(&self, times: FaultRepeat, way: FaultDirection, when: FaultTrigger, what: FaultEffect) {
        let number = self.shared.arms.fetch_add(1, Ordering::SeqCst) + 1;
        *self.shared.lock_fault() = Some(ArmedFault { number, way, when, what, times });
    }

    /// Arms a fault that discards every answer to a gRPC method, given by its path.
    pub fn discard_answers_to(&self, path: &str) {
        self.arm_fault(
            FaultRepeat::Always,
            FaultDirection::ToServer,
            FaultTrigger::OnPattern(crate::hpack::encode_header_text(path)),
            FaultEffect::DiscardAnswer,
        );
    }

    /// Disarms the fault. Connections on which it fired stay affected.
    pub fn disarm_fault(&self) {
        *self.shared.lock_fault() = None;
    }

    /// Closes all connections, including stalled ones.
    pub fn close_connections(&self) {
        self.shared.cuts.fetch_add(1, Ordering::SeqCst);
        self.shared.cut.notify_waiters();
    }

    /// Returns the number of times that a fault fired.
    pub fn fired_count(&self) -> usize {
        self.shared.fired.load(Ordering::SeqCst)
    }

    /// Returns the number of accepted connections.
    pub fn connection_count(&self) -> usize {
        self.shared.connections.load(Ordering::SeqCst)
    }
}

impl Default for FaultProxy {
    fn default() -> Self {
        FaultProxy::new()
    }
}

impl ProxyState {
    async fn connect_to_target(&self) -> std::io::Result<TcpStream> {
        let socket = TcpSocket::new_v4()?;
        if let Some(source) = self.source.get() {
            socket.bind(SocketAddr::from((*source, 0)))?;
        }
        socket.connect(SocketAddr::from((Ipv4Addr::LOCALHOST, self.target.load(Ordering::SeqCst)))).await
    }

    fn lock_fault(&self) -> std::sync::MutexGuard<'_, Option<ArmedFault>> {
        self.armed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The end of both directions of a connection.
enum ConnectionEnd {
    Closed,
    Reset,
}

async fn forward_connection(mut client: TcpStream, shared: Arc<ProxyState>) {
    let cuts = shared.cuts.load(Ordering::SeqCst);
    let delay = *shared.connect_delay.lock().unwrap_or_else(PoisonError::into_inner);
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }

    let Ok(mut server) = shared.connect_to_target().await else {
        // The target does not accept connections, so reset the connection of the client too.
        let _ = client.set_zero_linger();
        return;
    };
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    // Also close a connection that was still being opened when all connections were closed.
    let mut cut = std::pin::pin!(shared.cut.notified());
    if cut.as_mut().enable() || shared.cuts.load(Ordering::SeqCst) != cuts {
        return;
    }
    let broken = {
        let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
        let link = ConnectionState::default();
        let up = DirectionPipe::new(FaultDirection::ToServer, &shared, &link).run(from_client, to_server);
        let down = DirectionPipe::new(FaultDirection::ToClient, &shared, &link).run(from_server, to_client);
        tokio::select! {
            ended = async { tokio::try_join!(up, down) } => ended.err(),
            () = cut => Some(ConnectionEnd::Closed),
            () = link.wait_until_applied() => Some(ConnectionEnd::Reset),
        }
    };
    if let Some(ConnectionEnd::Reset) = broken {
        let _ = (client.set_zero_linger(), server.set_zero_linger());
    } else {
        let _ = (client.shutdown().await, server.shutdown().await);
    }
}

/// The state that both directions of a connection share.
#[derive(Default)]
struct ConnectionState {
    /// True if answers are discarded.
    mute: AtomicBool,
    muted: Notify,
}

impl ConnectionState {
    fn discard_answers(&self) {
        self.mute.store(true, Ordering::SeqCst);
        self.muted.notify_one();
    }

    async fn wait_until_applied(&self) {
        self.muted.notified().await;
        tokio::time::sleep(APPLY_TIME).await;
    }
}

/// One direction of one connection.
struct DirectionPipe<'s> {
    way: FaultDirection,
    shared: &'s ProxyState,
    link: &'s ConnectionState,
    /// The number of the fault that `passed` belongs to.
    number: usize,
    passed: u64,
    /// The last bytes that passed, because a pattern can be split between two reads.
    tail: Vec<u8>,
    delay: Duration,
}

impl<'s> DirectionPipe<'s> {
    fn new(way: FaultDirection, shared: &'s ProxyState, link: &'s ConnectionState) -> Self {
        DirectionPipe { way, shared, link, number: 0, passed: 0, tail: Vec::new(), delay: Duration::ZERO }
    }

    async fn run(mut self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> Result<(), ConnectionEnd> {
        let mut buffer = vec![0; 16 * 1024];
        loop {
            let read = from.read(&mut buffer).await.map_err(|_| ConnectionEnd::Reset)?;
            let (bytes, _) = buffer.split_at_mut(read);
            if bytes.is_empty() {
                // Close only this direction; the other may still be in use.
                let _ = to.shutdown().await;
                return Ok(());
            }
            if self.way == FaultDirection::ToClient && self.link.mute.load(Ordering::SeqCst) {
                continue;
            }
            let Some((at, what)) = self.check_trigger(bytes) else {
                self.forward_bytes(&mut to, bytes).await?;
                continue;
            };
            let (before, rest) = bytes.split_at_mut(at);
            self.forward_bytes(&mut to, before).await?;
            match what {
                FaultEffect::Cut => return Err(ConnectionEnd::Closed),
                FaultEffect::Reset => return Err(ConnectionEnd::Reset),
                FaultEffect::HalfClose => {
                    let _ = to.shutdown().await;
                    return Ok(());
                }
                FaultEffect::Stall => std::future::pending::<()>().await,
                FaultEffect::BlackHole => while from.read(&mut buffer).await.is_ok_and(|read| read > 0) {},
                FaultEffect::Flip => {
                    if let Some(byte) = rest.first_mut() {
                        *byte ^= 1;
                    }
                    self.forward_bytes(&mut to, rest).await?;
                }
                FaultEffect::DiscardAnswer => {
                    self.link.discard_answers();
                    self.forward_bytes(&mut to, rest).await?;
                }
                FaultEffect::Delay(by) => {
                    self.delay = by;
                    self.forward_bytes(&mut to, rest).await?;
                }
            }
        }
    }

    async fn forward_bytes(&self, to: &mut WriteHalf<'_>, bytes: &[u8]) -> Result<(), ConnectionEnd> {
        if !self.delay.is_zero() {
            tokio::time::sleep(self.delay).await;
        }
        to.write_all(bytes).await.map_err(|_| ConnectionEnd::Reset)
    }

    /// Checks whether the fault fires within these bytes, and returns the position and the effect.
    fn check_trigger(&mut self, bytes: &[u8]) -> Option<(usize, FaultEffect)> {
        let mut slot = self.shared.lock_fault();
        let armed = slot.as_ref().filter(|armed| armed.way == self.way)?;
        if armed.number != self.number {
            (self.number, self.passed) = (armed.number, 0);
            self.tail.clear();
        }
        let at = match &armed.when {
            FaultTrigger::AfterBytes(count) => {
                let left = usize::try_from(count.checked_sub(self.passed)?).ok()?;
                self.passed += bytes.len() as u64;
                (left < bytes.len()).then_some(left)?
            }
            FaultTrigger::OnPattern(pattern) => {
                self.tail.extend_from_slice(bytes);
                let is_found = self.tail.windows(pattern.len()).any(|window| window == pattern.as_slice());
                let keep = self.tail.len().saturating_sub(pattern.len().saturating_sub(1));
                self.tail.drain(..keep);
                is_found.then_some(0)?
            }
        };
        let what = armed.what;
        if armed.times == FaultRepeat::Once {
            *slot = None;
        }
        self.shared.fired.fetch_add(1, Ordering::SeqCst);
        Some((at, what))
    }
}
