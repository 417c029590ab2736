//! Finds and reads the metrics of a member: at the URL in the profile, at its client port, or else at the port that its
//! host names.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{Error, Result};
use etcdsh_base::id::MemberId;
use etcdsh_base::units::UtcTimestamp;
use etcdsh_client::rpc::{Cluster, HttpPage, Node};
use etcdsh_host::{MemberDriver, MetricsRoute};
use tokio::time::timeout;

use super::{Fact, HOST_TIMEOUT};
use crate::call::context::CallContext;
use crate::diagnosis::metrics::MemberMetrics;
use crate::hosts::find_driver;
use crate::unreachable_cluster::is_no_response;
use crate::view::MemberView;

/// The result of one request for the metrics of a member.
pub(super) struct MetricsReading {
    pub(super) metrics: MemberMetrics,
    /// The range of its clock's offset from this host's, in seconds.
    pub(super) clock_offset: Option<(f64, f64)>,
    pub(super) received_at: Instant,
}

type ParseFn = fn(&str) -> MemberMetrics;

/// Reads all metrics of a member, and not only those of the checks.
pub async fn read_all_metrics(ctx: &CallContext<'_>, member: &MemberView) -> Fact<MemberMetrics> {
    let opened = MetricsSource::open_with(ctx, member, ctx.limits().for_request(), MemberMetrics::parse_all).await;
    opened.map(|(_, reading)| reading.metrics)
}

pub(super) enum MetricsSource {
    Port(Arc<Node>),
    Host(MemberDriver, Endpoint),
}

impl MetricsSource {
    /// Reads the metrics for the first time, and returns their source too. The limit applies to each request.
    pub(super) async fn open(
        ctx: &CallContext<'_>,
        member: &MemberView,
        limit: Duration,
    ) -> Fact<(MetricsSource, MetricsReading)> {
        Self::open_with(ctx, member, limit, MemberMetrics::parse).await
    }

    async fn open_with(
        ctx: &CallContext<'_>,
        member: &MemberView,
        limit: Duration,
        parse: ParseFn,
    ) -> Fact<(MetricsSource, MetricsReading)> {
        let cluster = ctx.require_cluster().map_err(|error| error.to_single_line())?;
        let mut source = MetricsSource::Port(metrics_node(cluster, member).ok_or("the member has no client URL")?);
        let asked = UtcTimestamp::now();
        let page = source.read_page(ctx, limit).await;
        let is_silent = page.as_ref().is_err_and(is_no_response);
        let mut metrics = source.parse_page(page, member, asked, parse);

        // With --listen-client-http-urls, as on k3s and RKE2, the client port serves only gRPC.
        if metrics.is_err()
            && !is_silent
            && !has_own_metrics(cluster, member)
            && let Some(listener) = Box::pin(Self::find_listener(ctx, member)).await
        {
            source = listener;
            let asked = UtcTimestamp::now();
            metrics = source.parse_page(source.read_page(ctx, limit).await, member, asked, parse);
        }
        Ok((source, metrics?))
    }

    pub(super) async fn read(
        &self,
        ctx: &CallContext<'_>,
        member: &MemberView,
        limit: Duration,
    ) -> Fact<MetricsReading> {
        let asked = UtcTimestamp::now();
        self.parse_page(self.read_page(ctx, limit).await, member, asked, MemberMetrics::parse)
    }

    async fn find_listener(ctx: &CallContext<'_>, member: &MemberView) -> Option<MetricsSource> {
        let host = find_driver(ctx, &member.member.name).ok()??;
        let route = timeout(ctx.limits().at_least(HOST_TIMEOUT), host.find_metrics_route(ctx)).await.ok()??;
        Some(match route {
            MetricsRoute::Direct(url) => MetricsSource::Port(ctx.cluster.as_ref()?.page_node(&url).ok()?),
            MetricsRoute::OnHost(url) => MetricsSource::Host(host, url),
        })
    }

    /// Returns the page and the time of its arrival.
    async fn read_page(&self, ctx: &CallContext<'_>, limit: Duration) -> Result<(HttpPage, Instant)> {
        let add_time = |page: HttpPage| (page, Instant::now());

        match self {
            MetricsSource::Port(node) => {
                // The caller's task also examines hosts and parses pages. It would notice the arrival late, which
                // distorts all rates.
                let node = Arc::clone(node);
                let read = async move { node.read_http_page("/metrics", Instant::now() + limit).await.map(add_time) };
                tokio::spawn(read).await.map_err(Error::internal)?
            }
            MetricsSource::Host(host, url) => Box::pin(host.read_metrics_page(ctx, url, limit)).await.map(add_time),
        }
    }

    fn parse_page(
        &self,
        page: Result<(HttpPage, Instant)>,
        member: &MemberView,
        asked: UtcTimestamp,
        parse: ParseFn,
    ) -> Fact<MetricsReading> {
        let (page, received_at) = page.map_err(|error| error.to_single_line())?;
        let clock_offset = page.server_time.map(|time| clock_range(time, asked, UtcTimestamp::now()));
        let metrics = parse(&page.text);
        let url = match self {
            MetricsSource::Port(node) => node.endpoint(),
            MetricsSource::Host(_, url) => url,
        };

        // A load balancer may route each connection to a different member.
        if let Some(server) = metrics.samples("etcd_server_id").first()
            && let Ok(id) = server.label("server_id").parse::<MemberId>()
            && id != member.member.id
        {
            return Err(format!("{url} returns the metrics of another member, {id}"));
        }
        if metrics.value("etcd_server_proposals_pending").is_none() {
            return Err(format!("{url} returns no etcd metrics"));
        }
        Ok(MetricsReading { metrics, clock_offset, received_at })
    }
}

/// Returns whether the profile names an address for the metrics. It may respond although the member does not.
pub(super) fn has_own_metrics(cluster: &Cluster, member: &MemberView) -> bool {
    cluster.profile().metrics.contains_key(&member.member.name)
}

/// Returns the client for the metrics of a member: at the address in the profile, or else at its client port.
pub(crate) fn metrics_node(cluster: &Arc<Cluster>, member: &MemberView) -> Option<Arc<Node>> {
    let own = cluster.profile().metrics.get(&member.member.name);
    cluster.page_node(own.or(member.endpoint.as_ref())?).ok()
}

/// Returns the possible offsets of a clock. The server responded between the two local times, and dropped the fraction
/// of its second.
#[expect(clippy::cast_precision_loss, reason = "microseconds are enough")]
fn clock_range(server_seconds: i64, asked: UtcTimestamp, answered: UtcTimestamp) -> (f64, f64) {
    let server = server_seconds as f64;
    let seconds = |time: UtcTimestamp| time.0 as f64 / 1e9;
    (server - seconds(answered), server + 1.0 - seconds(asked))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_of_a_clock_covers_the_lost_fraction_of_a_second() {
        let time = |seconds: i64| UtcTimestamp(seconds * 1_000_000_000);
        assert_eq!(clock_range(100, time(100), time(100)), (0.0, 1.0));
        assert_eq!(clock_range(175, time(99), time(101)), (74.0, 77.0));
    }
}
