//! Operations on local test clusters, which consist of real etcd processes.

use std::pin::pin;

use etcdsh_host::sandbox::{Breakage, MemberRow, Sandbox, SandboxMemberName, SandboxName, SandboxOptions};

use crate::ops::prelude::*;

const ON_SANDBOX: OperationSpec = OperationSpec { target: OperationTarget::Nothing, ..changes(Capability::Sandbox) };

args! {
    pub struct StartArgs() {
        /// Name of the test cluster and of its profile.
        name: String = "sandbox",
        /// Number of members, from 1 to 9.
        members: i64 = 3,
        /// Version of etcd to run, such as 3.5 or 3.5.35, or the path of a binary, which must contain a slash. By
        /// default the newest available 3.6 release, or else the newest version.
        etcd: Option<String>,
        /// Use plain HTTP without certificates.
        no_tls: bool,
        /// Enable authentication. The profile then uses the user root.
        auth: bool,
        /// Time limit for the members to become healthy.
        wait: ElapsedTime = "60s",
    }
}

pub(crate) struct SandboxStart;

impl Operation for SandboxStart {
    const SPEC: OperationSpec = OperationSpec {
        name: "sandbox start",
        summary: "Start a local test cluster.",
        details: "The cluster consists of real etcd processes and keeps running after the command exits. Other \
                  commands connect to the cluster through the profile of the same name.\n\n\
                  The members are named infra1, infra2 and so on, and listen only on free ports of 127.0.0.1. Clients \
                  and peers use TLS with certificates issued by the sandbox's own CA.\n\n\
                  If a member fails to start, all members are stopped, and the error shows the end of that member's \
                  log.",
        search: &["try", "test", "demo", "playground", "local", "cluster", "practice"],
        examples: &[
            example!("Start three members with TLS"),
            example!(
                "Start one member of another version, with plain HTTP",
                name = "old",
                members = 1,
                etcd = "3.5",
                no_tls = true
            ),
        ],
        ..ON_SANDBOX
    };
    type Args = StartArgs;
    type Report = Vec<MemberRow>;

    async fn run(ctx: &CallContext<'_>, args: StartArgs) -> Result<Vec<MemberRow>> {
        let options = SandboxOptions {
            members: usize::try_from(args.members).unwrap_or(usize::MAX),
            etcd: args.etcd,
            tls: !args.no_tls,
            auth: args.auth,
            wait: args.wait.to_duration(),
            ..SandboxOptions::default()
        };

        run_on_sandbox(ctx, &args.name, async |sandbox| {
            sandbox.start_cluster(&options).await?;
            sandbox.member_rows()
        })
        .await
    }

    fn build_screen(report: &Self::Report, _cluster: &str) -> Option<ResultScreen> {
        let first = report.first()?;
        let members = format_count(report.len(), "member");
        let answer = format!("Started {}, a test cluster of {members} with etcd {}.", first.sandbox, first.version);
        let next = format!("`health --profile {0}`, or set ETCDSH_PROFILE={0}", first.sandbox);
        let columns = ScreenPart::Columns(&["name", "state", "client_url", "peer_url"]);
        Some(ResultScreen::new(answer).with_part(columns).with_next(Some(next)))
    }
}

args! {
    pub struct ListArgs() {
        /// Name of the test cluster to list; by default all.
        name: Option<SandboxName>,
    }
}

pub(crate) struct SandboxList;

impl Operation for SandboxList {
    const SPEC: OperationSpec = OperationSpec {
        name: "sandbox list",
        summary: "List local test clusters and their members.",
        details: "The list shows only the state of the processes. To check whether the members are healthy, run \
                  `health` with the profile of the test cluster.",
        search: &["status", "processes", "ps"],
        target: OperationTarget::Nothing,
        row_noun: "test clusters",
        examples: &[
            example!("List the members of all test clusters"),
            example!("List the members of one test cluster", name = "sandbox"),
        ],
        ..READS
    };
    type Args = ListArgs;
    type Report = Vec<MemberRow>;

    async fn run(ctx: &CallContext<'_>, args: ListArgs) -> Result<Vec<MemberRow>> {
        let names = match args.name {
            Some(name) => vec![name.to_string()],
            None => Sandbox::list_names(ctx.caller_dirs()),
        };

        let mut rows = Vec::new();
        for name in names {
            rows.extend(open_sandbox(ctx, &name)?.member_rows()?);
        }
        Ok(rows)
    }
}

args! {
    pub struct StopArgs(
        /// Name of the member to stop; its data is kept. By default the whole test cluster is stopped and deleted.
        member: Option<SandboxMemberName>,
    ) {
        /// Name of the test cluster.
        name: SandboxName = "sandbox",
        /// Keep data and logs, so that `sandbox restart` can start the cluster again.
        keep: bool,
    }
}

pub(crate) struct SandboxStop;

impl Operation for SandboxStop {
    const SPEC: OperationSpec = OperationSpec {
        name: "sandbox stop",
        summary: "Stop a test cluster or one of its members.",
        details: "If no member is named, all processes are killed, and the directory with the data, certificates \
                  and logs is deleted. The command succeeds even if the test cluster does not exist.\n\n\
                  A single member, or a cluster with `--keep`, is shut down gracefully, and is killed only if it is \
                  still running after ten seconds.",
        search: &["remove", "delete", "clean", "down"],
        target: OperationTarget::Nothing,
        row_noun: "test cluster",
        examples: &[
            example!("Stop and delete the test cluster"),
            example!("Stop one member and keep its data", member = "infra2"),
        ],
        ..destroys(Capability::Sandbox)
    };
    type Args = StopArgs;
    type Report = Vec<MemberRow>;

    async fn run(ctx: &CallContext<'_>, args: StopArgs) -> Result<Vec<MemberRow>> {
        let stop = async |sandbox: Sandbox| match &args.member {
            Some(member) => Ok(vec![sandbox.member(member)?.stop().await?]),
            None => sandbox.stop(args.keep).await,
        };
        let rows = run_on_sandbox(ctx, &args.name, stop).await?;

        if let Some(first) = rows.first() {
            let name: &str = &args.name;
            ctx.show(ResultScreen::new(match args.member {
                Some(_) => format!("Stopped {} on {name}, and kept its data.", first.name),
                None if args.keep => format!("Stopped {name}, and kept its data."),
                None => format!("Stopped and deleted {name}."),
            }));
        }
        Ok(rows)
    }
}

args! {
    pub struct MemberArgs(
        /// Member name.
        member: SandboxMemberName,
    ) {
        /// Name of the test cluster.
        name: SandboxName = "sandbox",
    }
}

pub(crate) struct SandboxResume;

impl Operation for SandboxResume {
    const SPEC: OperationSpec = OperationSpec {
        name: "sandbox resume",
        summary: "Resume a frozen member of a test cluster.",
        search: &["continue", "unfreeze", "sigcont"],
        examples: &[example!("Resume a member", member = "infra2")],
        ..ON_SANDBOX
    };
    type Args = MemberArgs;
    type Report = MemberRow;

    async fn run(ctx: &CallContext<'_>, args: MemberArgs) -> Result<MemberRow> {
        run_on_sandbox(ctx, &args.name, async |sandbox| sandbox.member(&args.member)?.resume().await).await
    }

    fn build_screen(report: &MemberRow, _cluster: &str) -> Option<ResultScreen> {
        Some(describe_member("Resumed", report))
    }
}

args! {
    pub struct RestartArgs(
        /// Name of the member to restart; all members by default.
        member: Option<SandboxMemberName>,
    ) {
        /// Name of the test cluster.
        name: SandboxName = "sandbox",
        /// Time limit for the members to become healthy; pass 0sec to skip waiting.
        wait: ElapsedTime = "60s",
        /// Switch to a different etcd: a version such as 3.6, or the path of a binary.
        etcd: Option<String>,
    }
}

pub(crate) struct SandboxRestart;

impl Operation for SandboxRestart {
    const SPEC: OperationSpec = OperationSpec {
        name: "sandbox restart",
        summary: "Restart members of a test cluster.",
        details: "The members are restarted with the same flags. Members that are down are started.\n\n\
                  A member becomes healthy only when the cluster has quorum. If several members are down, restart \
                  all of them at once, or pass `--wait 0sec`.\n\n\
                  If a member exits or does not become healthy in time, the command fails and leaves the member as \
                  it is.",
        search: &["up", "again", "reboot"],
        examples: &[
            example!("Restart a member", member = "infra2"),
            example!("Restart the whole cluster, for example after a reboot"),
        ],
        ..ON_SANDBOX
    };
    type Args = RestartArgs;
    type Report = Vec<MemberRow>;

    async fn run(ctx: &CallContext<'_>, args: RestartArgs) -> Result<Vec<MemberRow>> {
        let member = args.member.as_deref().map(String::as_str);
        run_on_sandbox(ctx, &args.name, async |sandbox| {
            if let Some(etcd) = &args.etcd {
                sandbox.set_etcd(member, etcd).await?;
            }
            sandbox.restart(member, args.wait.to_duration()).await
        })
        .await
    }
}

args! {
    pub struct BreakArgs(
        /// Member name.
        member: SandboxMemberName,
    ) {
        /// Failure to simulate: killed, restarted, frozen, wiped, stale-data, bad-disk, bad-wal, changed-value,
        /// own-cluster or expired-cert.
        how: Breakage,
        /// Leave the member stopped after its data is broken. The other members then need no quorum.
        leave_stopped: bool,
        /// Name of the test cluster.
        name: SandboxName = "sandbox",
    }
}

pub(crate) struct SandboxBreak;

impl Operation for SandboxBreak {
    const SPEC: OperationSpec = OperationSpec {
        name: "sandbox break",
        summary: "Simulate a failure in a test cluster, to practice recovery.",
        details: "The failures killed, restarted and frozen affect only the process: it is killed with SIGKILL, killed \
                  and started again, or suspended.\n\n\
                  After wiped, stale-data, bad-disk and bad-wal, the member fails to start. wiped archives the data \
                  directory. stale-data writes 100 keys under etcdsh-sandbox/, and then replaces the data directory \
                  with an older copy, as when a virtual machine is reverted to a snapshot. bad-disk overwrites the \
                  beginning of the database, and bad-wal corrupts a record in the middle of the WAL.\n\n\
                  After changed-value and own-cluster, the member runs with wrong data. changed-value changes one byte \
                  of the newest value in its database; if there are no keys, one is written first. own-cluster \
                  archives the data directory, and bootstraps a new cluster of one member on the same ports.\n\n\
                  expired-cert gives the member an expired certificate, and restarts it. `cert renew` repairs this \
                  failure.\n\n\
                  wiped, stale-data and bad-disk are refused if the other members would have no quorum, unless you \
                  pass `--leave-stopped`. Even then, stale-data must write its keys, so use stale-data before you \
                  break the quorum.\n\n\
                  `cluster recover` repairs the cluster. To replace a member by hand, run `member remove`, `member \
                  archive`, `member add` with the same peer URL, `member start` and `member promote`.",
        search: &["corrupt", "damage", "disaster", "chaos", "rehearse", "inject", "fault"],
        value_names: &[("how", "FAILURE")],
        target: OperationTarget::Nothing,
        examples: &[
            example!(
                "Simulate a virtual machine that was reverted to a snapshot",
                member = "infra2",
                how = "stale-data"
            ),
            example!(
                "Lose the data of a second member, and with it the quorum",
                member = "infra3",
                how = "wiped",
                leave_stopped = true
            ),
        ],
        ..destroys(Capability::Sandbox)
    };
    type Args = BreakArgs;
    type Report = MemberRow;

    async fn run(ctx: &CallContext<'_>, args: BreakArgs) -> Result<MemberRow> {
        run_on_sandbox(ctx, &args.name, async |sandbox| {
            sandbox.break_member(&args.member, args.how, args.leave_stopped).await
        })
        .await
    }

    fn build_screen(report: &MemberRow, _cluster: &str) -> Option<ResultScreen> {
        Some(describe_member("Broke", report))
    }
}

/// Returns the handle of a sandbox, which need not exist. Ctrl-C ends its waits.
fn open_sandbox(ctx: &CallContext<'_>, name: &str) -> Result<Sandbox> {
    Ok(Sandbox::with_name(ctx.caller_dirs(), name)?.with_cancellation(ctx.cancel_token()))
}

/// Runs work on a sandbox and forwards its progress events.
pub(crate) async fn run_on_sandbox<T>(
    ctx: &CallContext<'_>,
    name: &str,
    work: impl AsyncFnOnce(Sandbox) -> Result<T>,
) -> Result<T> {
    let (sender, mut events) = tokio::sync::mpsc::unbounded_channel();
    let mut work = pin!(work(open_sandbox(ctx, name)?.with_events(sender)));

    loop {
        tokio::select! {
            biased;
            Some(event) = events.recv() => ctx.send_event(&event),
            done = &mut work => return done,
        }
    }
}

fn describe_member(verb: &str, row: &MemberRow) -> ResultScreen {
    ResultScreen::new(format!("{verb} {} in {}; its state is {}.", row.name, row.sandbox, row.state))
}
