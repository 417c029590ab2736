//! Free ports, and ports that do not answer as etcd does.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use etcdsh_core::sandbox::PortPool;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::background::{BackgroundTask, listen_on_free_port};

/// The ports of all servers that tests start themselves. A sandbox that `etcdsh` starts outlives the claim on its
/// ports, so this range is below that of sandboxes. It is also below that of outgoing connections.
pub(crate) static TEST_PORTS: PortPool = PortPool::new(4_096..14_016);

/// Returns a free port, which no other test gets, in this process or another.
pub fn find_free_port() -> u16 {
    TEST_PORTS.take_port().expect("a free port")
}

/// A server that accepts connections, but is not etcd.
pub struct StubServer {
    pub port: u16,
    accepted: Arc<AtomicUsize>,
    _work: BackgroundTask,
}

impl StubServer {
    /// Starts a server that never answers, like a suspended process.
    pub fn start_unresponsive() -> Self {
        StubServer::start(|mut stream| async move {
            let mut bytes = [0; 1024];
            while stream.read(&mut bytes).await.is_ok_and(|read| read > 0) {}
        })
    }

    /// Starts a server that answers every request with this text and closes the connection.
    pub fn start_replying(text: &'static str) -> Self {
        StubServer::start(move |mut stream| async move {
            let mut bytes = [0; 1024];
            let has_request = stream.read(&mut bytes).await.is_ok_and(|read| read > 0);
            if has_request && stream.write_all(text.as_bytes()).await.is_ok() {
                // Closing with unread bytes sends a reset, which may arrive before the text.
                let _ = stream.shutdown().await;
                while stream.read(&mut bytes).await.is_ok_and(|read| read > 0) {}
            }
        })
    }

    /// Starts a server that never answers a TLS handshake, and closes any other connection.
    pub fn start_closing_unless_tls() -> Self {
        const TLS_HANDSHAKE: u8 = 0x16;
        StubServer::start(|mut stream| async move {
            let is_tls = stream.read_u8().await.is_ok_and(|first| first == TLS_HANDSHAKE);
            while is_tls && stream.read(&mut [0; 1024]).await.is_ok_and(|read| read > 0) {}
        })
    }

    fn start<F>(serve: impl Fn(tokio::net::TcpStream) -> F + Send + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (listener, port) = listen_on_free_port(128);
        let accepted = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&accepted);
        let work = BackgroundTask::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                count.fetch_add(1, Ordering::SeqCst);
                tokio::spawn(serve(stream));
            }
        });
        StubServer { port, accepted, _work: work }
    }

    /// Returns the number of accepted connections.
    pub fn accepted_count(&self) -> usize {
        self.accepted.load(Ordering::SeqCst)
    }
}

/// A port that drops connection attempts, like a firewall: its accept queue is full.
pub struct BlackHole {
    pub port: u16,
    _listener: TcpListener,
    _queued: Vec<TcpStream>,
}

impl BlackHole {
    /// Fills the accept queue of a free port.
    pub fn new() -> Self {
        let (listener, port) = listen_on_free_port(0);
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let mut queued = Vec::new();
        // On loopback a connection succeeds at once, or not at all.
        while let Ok(stream) = TcpStream::connect_timeout(&address, Duration::from_millis(300)) {
            queued.push(stream);
            assert!(queued.len() < 64, "the queue of port {port} does not fill up");
        }
        BlackHole { port, _listener: listener, _queued: queued }
    }
}

impl Default for BlackHole {
    fn default() -> Self {
        BlackHole::new()
    }
}
