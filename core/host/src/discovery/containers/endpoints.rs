//! Chooses how this host reaches an etcd in a Docker network. The URLs that it advertises are meant for other
//! containers.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::Result;
use etcdsh_base::units::escape_word;
use etcdsh_client::profile::DefaultLimit;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use crate::discovery::{DiscoveryError, EtcdStarter, FoundEtcd, replace_host};
use crate::docker::{Container, inspect_container};
use crate::platform::Recreation;

/// The time in which a container that can be reached accepts or refuses a connection.
const PROBE_TIMEOUT: DefaultLimit = DefaultLimit::from_secs(3);

impl FoundEtcd {
    /// Returns its container, unless that uses the network of its host.
    pub(in crate::discovery) fn isolated_container(&self) -> Option<&Container> {
        self.container.as_ref().filter(|container| !container.uses_host_network())
    }

    /// Returns true if this host cannot use the URLs that it advertises.
    pub fn needs_own_endpoint(&self) -> bool {
        self.isolated_container().is_some()
    }

    /// Returns the error for an etcd without an endpoint.
    pub fn explain_missing_endpoint(&self) -> DiscoveryError {
        let place = self.machine_name();
        let Some(container) = self.isolated_container() else { return DiscoveryError::NoClientUrl { place } };

        let name = escape_word(container.name());
        let recreation = if container.is_of_compose() { Recreation::Compose } else { Recreation::WithoutCompose };
        let describe = |edit: &str| container.find_storage(&self.settings).describe_recreation(edit, recreation);

        if self.list_open_listeners().is_empty() {
            const EDIT: &str = "set listen-client-urls to an address such as http://0.0.0.0:2379, and advertise-client-urls \
                                to the URL at which clients reach it";
            DiscoveryError::LoopbackInContainer { place, name, steps: describe(EDIT) }
        } else {
            DiscoveryError::NoPublishedPort { place, name, steps: describe("publish the port") }
        }
    }

    /// Returns a published port, or else the container itself if this host reaches it.
    pub(in crate::discovery) async fn choose_container_endpoint(
        &self,
        ctx: &CallerContext<'_>,
        container: &Container,
    ) -> Result<Option<Endpoint>> {
        if let Some(published) = self.find_published_endpoint(&self.find_node_address(ctx).await?) {
            return Ok(Some(published));
        }

        let Some(inner) = self.find_inner_endpoint() else { return Ok(None) };
        Ok(self.is_reachable(ctx, container, inner.port()).await?.then_some(inner))
    }

    /// Lists the client URLs at which it accepts connections from outside its container.
    fn list_open_listeners(&self) -> Vec<Endpoint> {
        let mut listeners = self.parse_urls("listen-client-urls", "");

        // A start script, such as Bitnami's, may set or complete them.
        let has_script = self.settings.has_wrapper || self.container.as_ref().is_some_and(Container::is_bitnami);
        if listeners.is_empty() && (has_script || self.settings.get("listen-client-urls").is_some()) {
            listeners.extend(Endpoint::parse("0.0.0.0:2379", self.get("cert-file").is_some()));
        }

        listeners.retain(|listener| !listener.is_loopback() && listener.socket_path().is_none());
        listeners
    }

    /// Returns the first client port that is published for this host, which knows the node by this address.
    pub(in crate::discovery) fn find_published_endpoint(&self, node_address: &str) -> Option<Endpoint> {
        let container = self.isolated_container()?;
        for listener in self.list_open_listeners() {
            for (bound, port) in container.list_fixed_ports(listener.port()) {
                let host = match bound.parse::<IpAddr>() {
                    Ok(address) if address.is_loopback() && self.node.host.is_some() => continue,
                    Ok(address) if !address.is_unspecified() => bound,
                    _ => node_address,
                };

                let on_node = Endpoint::parse(&format!("localhost:{port}"), listener.uses_tls()).ok()?;
                return replace_host(&on_node, host);
            }
        }
        None
    }

    /// Returns the container's name with the client port. The driver `docker` asks for its address at each connection.
    pub(super) fn find_inner_endpoint(&self) -> Option<Endpoint> {
        let listener = self.list_open_listeners().into_iter().next()?;
        match &self.starter {
            EtcdStarter::Docker { container } => replace_host(&listener, container),
            _ => replace_host(&listener, &self.container.as_ref()?.address()?.to_string()),
        }
    }

    /// Returns the name or address under which this host knows the node.
    pub(in crate::discovery) async fn find_node_address(&self, ctx: &CallerContext<'_>) -> Result<String> {
        let Some(destination) = self.ssh_destination() else { return Ok("127.0.0.1".to_owned()) };
        let login_host = destination.trim_start_matches("ssh://").rsplit('@').next().unwrap_or_default();
        let host = Endpoint::parse(login_host, false).map_or(login_host.to_owned(), |url| url.host().to_owned());
        if lookup_host((host.as_str(), 0)).await.is_ok() {
            return Ok(host);
        }

        // Only ssh knows the names in its configuration. sudo would drop the variable.
        let mut login = self.node.clone();
        login.machine.sudo = false;
        let connection = login.query(ctx, &["printenv", "SSH_CONNECTION"]).await?;
        Ok(connection.split(' ').nth(2).map_or(host, str::to_owned))
    }

    async fn is_reachable(&self, ctx: &CallerContext<'_>, container: &Container, port: u16) -> Result<bool> {
        // Usually only its own host reaches a container, which is assumed while it has no address.
        let is_local = self.node.host.is_none();
        let Some(address) = container.address().map(|address| SocketAddr::new(address, port)) else {
            return Ok(is_local);
        };
        if !is_local && is_in_own_bridge(address) {
            return Ok(false);
        }

        match timeout(self.node.limits.at_least(PROBE_TIMEOUT), TcpStream::connect(address)).await {
            Ok(Ok(_)) => Ok(true),
            _ if !is_local => Ok(false),
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Ok(true),
            // In a restart loop, the address may have gone away meanwhile.
            _ => {
                let now = inspect_container(ctx, &self.node.machine, container.name(), Duration::ZERO).await?;
                Ok(now.is_some_and(|now| now.pid() != container.pid()))
            }
        }
    }
}

/// Returns true if this host is the gateway of an address. All Docker hosts use the same networks, so that address leads
/// to a container of this one.
fn is_in_own_bridge(address: SocketAddr) -> bool {
    let IpAddr::V4(target) = address.ip() else { return false };
    let [first, second, third, _] = target.octets();

    // Nothing is sent.
    let source = UdpSocket::bind("0.0.0.0:0").and_then(|socket| socket.connect(address).and(socket.local_addr()));
    source.is_ok_and(|source| source.ip() == IpAddr::from([first, second, third, 1]))
}
