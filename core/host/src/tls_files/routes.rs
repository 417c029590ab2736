//! The addresses from which a host connects to others. etcd compares them with the certificate of a peer.

use std::net::IpAddr;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use itertools::Itertools;

use super::TlsHost;
use crate::machine::READING;

/// Prints the route to each address of the names in its arguments.
const ROUTE_SCRIPT: &str = r#"PATH=$PATH:/usr/sbin:/sbin
for name; do for address in $(getent ahosts "$name" | cut -d ' ' -f 1 | uniq); do ip route get "$address"; done; done"#;

impl TlsHost {
    /// Lists the source addresses of the connections to some hosts. There are none if the host lacks `ip`.
    pub async fn list_source_addresses(&self, ctx: &CallerContext<'_>, hosts: &[&str]) -> Result<Vec<IpAddr>> {
        let mut user = self.clone();
        user.0.sudo = false;

        let routes = user.query(ctx, &[&["sh", "-c", ROUTE_SCRIPT, READING], hosts].concat()).await?;
        let sources = routes.split_whitespace().tuple_windows().filter(|(word, _)| *word == "src");
        Ok(sources.filter_map(|(_, address)| address.parse().ok()).unique().collect())
    }
}
