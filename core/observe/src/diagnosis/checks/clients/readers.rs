//! Who reads from a member. Under Kubernetes that is the API server, which only passes on what its own clients ask for.

use etcdsh_base::units::escape_word;
use etcdsh_host::logs::summary::SlowRequests;
use etcdsh_host::ports::client_traffic::ClientTraffic;
use etcdsh_storage::kube::kind_names::is_built_in_resource;
use etcdsh_storage::kube::storage_key::KNOWN_PREFIXES;

use crate::diagnosis::facts::MemberFacts;

/// The names of the processes that have an API server.
const API_SERVERS: [&str; 2] = ["kube-apiserver", "k3s-server"];

pub(crate) struct KeyReader<'f> {
    pub(super) address: &'f str,
    /// Known only for a socket on the member's host.
    process: Option<&'f str>,
    reads_objects: bool,
}

impl<'f> KeyReader<'f> {
    /// A log has only the address, which several programs may share.
    pub(crate) fn from_requests(requests: &'f SlowRequests) -> Option<Self> {
        let reads_objects = requests.is_read() && requests.prefix.as_deref().is_some_and(has_objects);
        Some(KeyReader { address: requests.client.as_deref()?, process: None, reads_objects })
    }

    fn is_api_server(&self) -> bool {
        match self.process {
            Some(process) => API_SERVERS.contains(&process),
            None => self.reads_objects,
        }
    }

    pub(crate) fn describe(&self) -> String {
        let address = escape_word(self.address);
        match self.process {
            Some(_) if self.is_api_server() => format!("the API server at {address}"),
            Some(process) => format!("{address} ({})", escape_word(process)),
            None if self.is_api_server() => format!("{address} (probably the API server)"),
            None => address,
        }
    }
}

/// Lists the clients that receive most of these bytes per second. Sockets miss the clients that connect only briefly.
pub(super) fn list_readers<'f>(known: &'f MemberFacts, rate: f64, prefix: Option<&str>) -> Vec<KeyReader<'f>> {
    let to_reader = |client: &'f ClientTraffic| KeyReader {
        address: &client.address,
        process: client.process.as_deref(),
        reads_objects: prefix.is_some_and(has_objects),
    };

    let clients = known.host_load.iter().flat_map(|load| &load.clients).flatten();
    clients.filter(|client| client.sent_per_second as f64 >= rate / 10.0).map(to_reader).collect()
}

/// Says how to find the real reader behind an API server, and otherwise gives the usual advice.
pub(crate) fn suggest_for_reader(reader: Option<&KeyReader<'_>>, usual: &'static str) -> &'static str {
    if reader.is_some_and(KeyReader::is_api_server) {
        "the API server reads for its own clients: find the one that keeps listing in its audit log, and make that \
         client list once and then watch"
    } else {
        usual
    }
}

/// Other applications use /registry too.
fn has_objects(prefix: &str) -> bool {
    let below = KNOWN_PREFIXES.iter().find_map(|known| prefix.strip_prefix(known)?.strip_prefix('/'));
    let resource = below.and_then(|below| below.split('/').next());
    resource.is_some_and(|resource| resource.contains('.') || is_built_in_resource(resource))
}
