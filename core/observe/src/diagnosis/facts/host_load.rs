//! What a member's host shows of its load: its log, the CPU time of its process, and the traffic of its clients.

use std::time::{Duration, Instant};

use etcdsh_base::error::Result;
use etcdsh_base::units::{ElapsedTime, UtcTimestamp};
use etcdsh_base::wait::sleep;
use etcdsh_host::MemberDriver;
use etcdsh_host::logs::summary::LogSummary;
use etcdsh_host::ports::client_traffic::{ClientTraffic, TrafficMeter};
use etcdsh_host::process::load::{ProcessLoad, ProcessMeter};
use futures_util::future::{join, join3};
use tokio::time::timeout;

use super::Fact;
use super::hosts::choose_host_timeout;
use crate::call::context::CallContext;
use crate::hosts::{describe_late_host, find_driver};
use crate::view::{ClusterView, MemberView};

/// The time for which the events in a log count as recent.
pub const LOG_PERIOD: Duration = Duration::from_secs(15 * 60);
/// The time for which a stall of the disk stays a warning.
pub const STALL_PERIOD: Duration = Duration::from_secs(24 * 60 * 60);
/// About the most bytes that a sample reads of each log.
const LOG_BYTES: usize = 3 << 20;
/// The number of clients, and of groups of requests, that are kept.
const KEPT_ROWS: usize = 20;
/// The first readings of a slow host may take as long as the whole sample, and rates need some time.
const SHORTEST_WINDOW: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct HostLoad {
    pub log: Fact<LogSummary>,
    pub process: Fact<ProcessLoad>,
    /// The heaviest first.
    pub clients: Fact<Vec<ClientTraffic>>,
}

impl HostLoad {
    pub fn unknown(why: &str) -> Self {
        HostLoad { log: Err(why.to_owned()), process: Err(why.to_owned()), clients: Err(why.to_owned()) }
    }
}

/// A host between its two readings.
#[derive(Debug)]
pub struct HostLoadSampling {
    /// An error if the host has timed out, so that it is not waited for again.
    driver: Fact<MemberDriver>,
    process: Fact<ProcessMeter>,
    traffic: Fact<TrafficMeter>,
    limit: Duration,
    start: Instant,
}

impl HostLoadSampling {
    /// Takes the first readings. Returns none if the member has no host that could be asked.
    pub async fn start(ctx: &CallContext<'_>, view: &ClusterView, member: &MemberView) -> Option<Self> {
        if !member.member.has_started() || view.is_host_unresponsive(member) {
            return None;
        }

        let mut driver = Ok(find_driver(ctx, &member.member.name).ok()??);
        let limit = ctx.limits().at_least(choose_host_timeout(view, member));
        let started = timeout(limit, Box::pin(start_meters(ctx, driver.as_ref().ok()?, member))).await;
        if started.is_err() {
            driver = Err(describe_late_host(limit));
        }

        let meters = started.unwrap_or_else(|_| Err(describe_late_host(limit)));
        let (process, traffic) = meters.unwrap_or_else(|why| (Err(why.clone()), Err(why)));
        Some(HostLoadSampling { driver, process, traffic, limit, start: Instant::now() })
    }

    /// Takes the second readings, and reads the recent part of the log.
    pub async fn finish(&self, ctx: &CallContext<'_>) -> HostLoad {
        sleep(SHORTEST_WINDOW.saturating_sub(self.start.elapsed())).await;

        let (log, process, clients) = join3(self.read_log(ctx), self.read_process(ctx), self.read_clients(ctx)).await;
        HostLoad { log, process, clients: clients.map(|all| all.into_iter().take(KEPT_ROWS).collect()) }
    }

    /// Adds the stalls from before the recent part of the log, if that has none.
    pub async fn add_earlier_stalls(&self, ctx: &CallContext<'_>, load: &mut HostLoad) {
        let (Ok(driver), Ok(log)) = (&self.driver, &mut load.log) else { return };
        let since = UtcTimestamp(UtcTimestamp::now().0 - ElapsedTime::from(STALL_PERIOD).0);
        if log.stalls.is_empty()
            && let Ok(day) = read_within(self.limit, Box::pin(driver.summarize_log(ctx, since, LOG_BYTES))).await
        {
            log.stalls = day.stalls;
        }
    }

    /// Takes only the second reading of the connections, and returns all clients.
    pub async fn read_clients(&self, ctx: &CallContext<'_>) -> Fact<Vec<ClientTraffic>> {
        read_within(self.limit, Box::pin(self.traffic.as_ref()?.finish(ctx))).await
    }

    async fn read_process(&self, ctx: &CallContext<'_>) -> Fact<ProcessLoad> {
        let load = read_within(self.limit, Box::pin(self.process.as_ref()?.finish(ctx))).await?;
        load.ok_or_else(|| "the process ended during the sample".to_owned())
    }

    async fn read_log(&self, ctx: &CallContext<'_>) -> Fact<LogSummary> {
        let reading = self.driver.as_ref()?.summarize_log(ctx, find_log_period_start(), LOG_BYTES);
        let mut summary = read_within(self.limit, Box::pin(reading)).await?;
        summary.requests.truncate(KEPT_ROWS);
        Ok(summary)
    }
}

/// Returns the time from which the events in a log count as recent.
pub fn find_log_period_start() -> UtcTimestamp {
    UtcTimestamp(UtcTimestamp::now().0 - ElapsedTime::from(LOG_PERIOD).0)
}

async fn start_meters(
    ctx: &CallContext<'_>,
    driver: &MemberDriver,
    member: &MemberView,
) -> Fact<(Fact<ProcessMeter>, Fact<TrafficMeter>)> {
    let found = to_fact(driver.find_measured_process(ctx).await)?;
    let measured = found.ok_or("the node of a pod is not read")?;

    let traffic = TrafficMeter::start(ctx, &measured, &member.member.client_urls);
    let (process, traffic) = join(ProcessMeter::start(ctx, &measured), traffic).await;
    Ok((to_fact(process), to_fact(traffic)))
}

async fn read_within<T>(limit: Duration, reading: impl Future<Output = Result<T>>) -> Fact<T> {
    to_fact(timeout(limit, reading).await.map_err(|_| describe_late_host(limit))?)
}

fn to_fact<T>(result: Result<T>) -> Fact<T> {
    result.map_err(|error| error.to_single_line())
}
