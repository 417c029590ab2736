//! The port of `--listen-metrics-urls`, which usually accepts connections only from the member's own host.

use std::time::Duration;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::Result;
use etcdsh_client::rpc::HttpPage;

use crate::MemberDriver;
use crate::discovery::{is_wildcard, replace_host};

/// Requests the metrics from the address `$0` and the port `$1`. More hosts have bash than curl, and sshd may forbid
/// forwards.
const REQUEST_SCRIPT: &str = r#"exec 3<>"/dev/tcp/$0/$1" && printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3 && cat <&3"#;

/// The way to a member's metrics port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MetricsRoute {
    Direct(Endpoint),
    /// The request has to be sent on the member's host.
    OnHost(Endpoint),
}

impl MemberDriver {
    /// Finds the metrics port in the settings of the member's process.
    pub async fn find_metrics_route(&self, ctx: &CallerContext<'_>) -> Option<MetricsRoute> {
        let machine = &self.site().machine;
        if machine.is_pod() {
            return None;
        }

        let settings = self.find_process(ctx).await.ok()??.settings;
        choose_route(settings.get("listen-metrics-urls")?, machine.is_local())
    }

    /// Requests the metrics on the member's host, at a URL without TLS.
    pub async fn read_metrics_page(
        &self,
        ctx: &CallerContext<'_>,
        url: &Endpoint,
        limit: Duration,
    ) -> Result<HttpPage> {
        let mut machine = self.site().machine.clone();
        machine.sudo = false;

        let seconds = limit.as_secs().max(1).to_string();
        let port = url.port().to_string();
        let words = ["timeout", &seconds, "bash", "-c", REQUEST_SCRIPT, url.host(), &port];
        Ok(HttpPage::parse_response(&machine.read_output(ctx, &words).await?))
    }
}

fn choose_route(listened: &str, is_local: bool) -> Option<MetricsRoute> {
    let urls = listened.split(',').filter_map(|url| Endpoint::parse(url, false).ok());
    let mut url = urls.filter(|url| url.socket_path().is_none()).min_by_key(Endpoint::uses_tls)?;
    if is_wildcard(&url) {
        url = replace_host(&url, "127.0.0.1")?;
    }

    if !is_local && !url.uses_tls() {
        return Some(MetricsRoute::OnHost(url));
    }
    if !is_local && url.is_loopback() {
        return None;
    }
    Some(MetricsRoute::Direct(url))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_of_another_host_is_never_requested_here() {
        let parse = |url: &str| Endpoint::parse(url, false).unwrap();
        let loopback = parse("http://127.0.0.1:2381");

        assert_eq!(choose_route("http://127.0.0.1:2381", true), Some(MetricsRoute::Direct(loopback.clone())));
        assert_eq!(choose_route("https://a:2382,http://0.0.0.0:2381", false), Some(MetricsRoute::OnHost(loopback)));
        assert_eq!(choose_route("https://a:2381", false), Some(MetricsRoute::Direct(parse("https://a:2381"))));
        assert_eq!(choose_route("https://127.0.0.1:2381", false), None);
    }
}
