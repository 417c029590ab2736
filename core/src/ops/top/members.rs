//! The operation `top members`.

use etcdsh_base::concurrent::join_all;
use etcdsh_base::screen::ScreenTable;
use etcdsh_base::units::ShareOfWhole;
use etcdsh_base::wait::await_response;
use etcdsh_observe::diagnosis::facts::{ClusterFacts, Fact};
use etcdsh_observe::diagnosis::member_load::MemberLoad;
use etcdsh_observe::observe_servers;
use etcdsh_observe::view::MemberRole;

use super::screen::MEMBER_TABLE;
use super::{TopArgs, round_count, round_rate};
use crate::ops::doctor::check_sample;
use crate::ops::prelude::*;

record! {
    /// The load of a member.
    pub struct TopMemberRow {
        /// The member's name.
        name: String,
        /// Its role in the cluster.
        role: MemberRole,
        /// Range requests that clients sent to this member.
        reads_per_second: Option<f64>,
        /// Puts, deletions and transactions that clients sent to this member.
        writes_per_second: Option<f64>,
        /// Fraction of the requests that etcd counts as slow, from 0 to 1; null without requests.
        slow: Option<ShareOfWhole>,
        /// Time within which 99 % of the WAL syncs ended, as a bound of etcd's histogram; null without syncs.
        fsync_p99: Option<ElapsedTime>,
        /// CPU use, where 1 is one whole CPU.
        cpu: Option<ShareOfWhole>,
        /// Sparkline of the recent CPU use; null without `--watch`.
        #[role(Trend)]
        cpu_trend: Option<String>,
        /// Resident memory of the process.
        memory: Option<ByteSize>,
        /// Number of watchers.
        watchers: Option<i64>,
        /// Data sent to clients.
        sent_per_second: Option<ByteSize>,
        /// Data received from clients.
        received_per_second: Option<ByteSize>,
        /// The member's ID.
        #[role(Detail)]
        member_id: MemberId,
        /// Why all figures of the member are null, such as a restart during the sample; otherwise null.
        #[role(Detail)]
        error: Option<String>,
    }
}

pub(crate) struct TopMembers;

impl Operation for TopMembers {
    const SPEC: OperationSpec = OperationSpec {
        name: "top members",
        summary: "Show each member's request rates, CPU use and memory.",
        details: "The figures come from two samples of the members' metrics. No quorum is needed. A member that \
                  cannot be measured causes a warning, and has a row without figures.",
        search: &["rate", "cpu", "memory", "fsync", "watchers", "throughput", "ram", "qps"],
        read_only_hosts: HostReading::Always,
        row_noun: "members",
        examples: &[example!("Show the load of each member"), example!("Measure for a minute", sample = "1min")],
        ..READS
    };
    type Args = TopArgs;
    type Report = Vec<TopMemberRow>;

    async fn run(ctx: &CallContext<'_>, args: TopArgs) -> Result<Vec<TopMemberRow>> {
        let duration = check_sample(args.sample)?;
        let rows = match ctx.replay() {
            Some(replay) => list_member_rows(&replay.lock().facts),
            None => sample_members(ctx, duration).await?,
        };

        for row in &rows {
            if let Some(why) = &row.error {
                ctx.warn(format!("the load of {} is unknown: {why}", row.name));
            }
        }
        Ok(rows)
    }

    fn build_screen(rows: &Vec<TopMemberRow>, cluster: &str) -> Option<ResultScreen> {
        let reads = round_rate(rows.iter().filter_map(|row| row.reads_per_second).sum());
        let writes = round_rate(rows.iter().filter_map(|row| row.writes_per_second).sum());
        let rates = format!("{cluster} serves {reads} reads/s and {writes} writes/s");

        let answer = match rows.iter().filter(|row| row.error.is_none()).count() {
            0 => format!("The load of {cluster} is unknown."),
            measured if measured < rows.len() => format!("{rates} on {measured} of its {} members.", rows.len()),
            _ => format!("{rates}."),
        };
        Some(ResultScreen::new(answer).with_part(ScreenPart::Table(ScreenTable { field: None, ..MEMBER_TABLE })))
    }
}

async fn sample_members(ctx: &CallContext<'_>, duration: Duration) -> Result<Vec<TopMemberRow>> {
    let view = observe_servers(ctx, ObserveDepth::Status).await?;
    let samples = join_all(view.members.iter().map(|member| MemberLoad::sample(ctx, member, duration)));
    let loads = await_response(ctx, "the sample is complete", "measuring the members", samples).await;
    Ok(view.members.iter().zip(loads).map(|(member, load)| build_member_row(&view, member, load)).collect())
}

pub(super) fn list_member_rows(facts: &ClusterFacts) -> Vec<TopMemberRow> {
    let mut rows = Vec::new();
    for (member, known) in facts.each_member() {
        rows.push(build_member_row(&facts.view, member, MemberLoad::measure(known, facts.window_of(known))));
    }
    rows
}

fn build_member_row(view: &ClusterView, member: &MemberView, measured: Fact<MemberLoad>) -> TopMemberRow {
    let load = measured.clone().unwrap_or_default();
    let to_size = |bytes: f64| ByteSize(round_count(bytes));

    TopMemberRow {
        name: member.member.display_name(),
        role: view.member_role(member),
        reads_per_second: load.reads.map(round_rate),
        writes_per_second: load.writes.map(round_rate),
        slow: load.slow_share.map(ShareOfWhole),
        fsync_p99: load.fsync_p99.map(ElapsedTime::from),
        cpu: load.cpu.map(ShareOfWhole),
        cpu_trend: None,
        memory: load.memory.map(to_size),
        watchers: load.watchers.map(round_count),
        sent_per_second: load.sent.map(to_size),
        received_per_second: load.received.map(to_size),
        member_id: member.member.id,
        error: measured.err(),
    }
}
