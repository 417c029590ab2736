//! The operation `top clients`.

use std::cmp::Reverse;

use etcdsh_base::concurrent::join_all;
use etcdsh_base::screen::ScreenTable;
use etcdsh_base::wait::{await_response, sleep_cancellable};
use etcdsh_host::ports::client_traffic::ClientTraffic;
use etcdsh_observe::diagnosis::facts::Fact;
use etcdsh_observe::diagnosis::facts::host_load::HostLoadSampling;
use etcdsh_observe::unreachable_cluster::observe_with_hosts;
use itertools::Itertools;

use super::requests::check_row_limit;
use super::screen::CLIENT_TABLE;
use crate::ops::doctor::check_sample;
use crate::ops::member::host_selection::list_hosts;
use crate::ops::prelude::*;

args! {
    pub struct Args() {
        /// Time over which the traffic is measured.
        sample: ElapsedTime = "5s",
        /// Return at most this many rows.
        limit: i64 = 20,
    }
}

record! {
    /// The traffic between a client and a member.
    pub struct TopClientRow {
        /// The client's IP address, or that of a proxy in between.
        client: String,
        /// The client's program, if it runs on the member's host and may be seen.
        process: Option<String>,
        /// The member's name.
        member: String,
        /// The number of connections at the end of the sample.
        connections: i64,
        /// The bytes that the member sent to the client in a second.
        sent_per_second: ByteSize,
        /// The bytes that the member received from the client in a second.
        received_per_second: ByteSize,
    }
}

pub(crate) struct TopClients;

impl Operation for TopClients {
    const SPEC: OperationSpec = OperationSpec {
        name: "top clients",
        summary: "List the clients with the most traffic.",
        details: "The command runs ss on the members' hosts, so it needs `hosts` in the profile. A connection that \
                  closes during the sample is not counted; `top requests` may name its client. If a host cannot be \
                  read, the command warns; if no host can be read, it fails.",
        search: &["who", "connections", "bandwidth", "netstat", "noisy", "load"],
        examines_hosts: true,
        read_only_hosts: HostReading::Always,
        row_noun: "clients",
        examples: &[example!("Find the client that reads most"), example!("Measure for longer", sample = "30s")],
        ..READS
    };
    type Args = Args;
    type Report = Vec<TopClientRow>;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<Vec<TopClientRow>> {
        let sample = check_sample(args.sample)?;
        let limit = check_row_limit(args.limit)?;
        list_hosts(ctx)?;

        let view = observe_with_hosts(ctx, ObserveDepth::Status).await?;
        let samples = join_all(view.members.iter().map(|member| sample_clients(ctx, &view, member, sample)));
        let results = await_response(ctx, "the sample is complete", "measuring the clients", samples).await;
        ctx.check_cancelled()?;

        let mut measured = Vec::new();
        let mut failures = Vec::new();
        for (member, result) in view.members.iter().zip(&results) {
            match result {
                Ok(clients) => measured.push((member.member.name.as_str(), clients.as_slice())),
                Err(why) => failures.push((member.member.display_name(), why)),
            }
        }

        if !failures.is_empty() {
            let unmeasured = ClientsNotMeasured {
                members: failures.iter().map(|(member, _)| member).join(", "),
                why: failures.iter().map(|(_, why)| why).unique().join("; "),
            };
            if measured.is_empty() {
                return Err(unmeasured.into());
            }
            ctx.warn(unmeasured.to_string());
        }
        Ok(list_client_rows(&measured).into_iter().take(limit).collect())
    }

    fn build_screen(rows: &Vec<TopClientRow>, cluster: &str) -> Option<ResultScreen> {
        let Some(heaviest) = rows.first() else {
            return Some(ResultScreen::new(format!("No client of {cluster} was seen at the end of the sample.")));
        };

        let answer = match ByteSize(heaviest.sent_per_second.0.saturating_add(heaviest.received_per_second.0)) {
            ByteSize(0) => format!("The connected clients of {cluster} are idle."),
            rate => format!("The heaviest client of {cluster} is {}, with {rate}/s.", heaviest.client),
        };
        let table = ScreenTable { field: None, max_rows: usize::MAX, ..CLIENT_TABLE };
        Some(ResultScreen::new(answer).with_part(ScreenPart::Table(table)))
    }
}

async fn sample_clients(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    member: &MemberView,
    sample: Duration,
) -> Fact<Vec<ClientTraffic>> {
    let sampling =
        HostLoadSampling::start(ctx, view, member).await.ok_or("the host is not configured or unreachable")?;
    sleep_cancellable(ctx, sample).await.map_err(|error| error.to_single_line())?;
    sampling.read_clients(ctx).await
}

/// Lists the clients of these members, the heaviest first.
pub(super) fn list_client_rows(members: &[(&str, &[ClientTraffic])]) -> Vec<TopClientRow> {
    let all = members.iter().flat_map(|(member, clients)| clients.iter().map(move |client| (*member, client)));
    let ranked = all.sorted_by_key(|(_, client)| Reverse(client.weight()));

    let rows = ranked.map(|(member, client)| TopClientRow {
        client: client.address.clone(),
        process: client.process.clone(),
        member: member.to_owned(),
        connections: client.connections.into(),
        sent_per_second: ByteSize::new(client.sent_per_second),
        received_per_second: ByteSize::new(client.received_per_second),
    });
    rows.collect()
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the clients of {members} were not measured: {why}")]
#[info(code = "no_host", sent = SendState::Never)]
#[help("this needs a running member on a Linux host with ss; `top requests` names clients from the log instead")]
struct ClientsNotMeasured {
    members: String,
    why: String,
}
