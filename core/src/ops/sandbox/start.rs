//! The operation `sandbox start`.

use crate::ops::prelude::*;
use crate::sandbox::{MemberRow, SandboxOptions};
use crate::units::ElapsedTime;

args! {
    pub struct Args() {
        /// Name of the test cluster and of its profile.
        name: String = "sandbox",
        /// Number of members, from 1 to 9.
        members: i64 = 3,
        /// Program or version of etcd: a version such as 3.5 or 3.5.35, or a path that contains a slash. By default the newest 3.6, or else the newest.
        etcd: Option<String>,
        /// Use plain HTTP without certificates.
        no_tls: bool,
        /// Enable authentication. The profile then uses the user root.
        auth: bool,
        /// Time limit for the members to serve.
        wait: ElapsedTime = "60s",
    }
}

pub struct SandboxStart;

impl Operation for SandboxStart {
    const CARD: OperationCard = OperationCard {
        name: "sandbox start",
        summary: "Start a local test cluster.",
        details: "The cluster consists of real etcd processes. The members are named infra1, infra2 and so on, and \
                  listen on free ports of 127.0.0.1 only. Clients and peers use TLS with certificates of the \
                  sandbox's own CA. The cluster keeps running when the command has ended. Other commands reach it \
                  through the profile of the same name. If a member does not start, all members are stopped, and the \
                  error shows the end of its log.",
        search: &["try", "test", "demo", "playground", "local", "cluster"],
        target: OperationTarget::Nothing,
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
        ..changes(Capability::Sandbox)
    };
    type Args = Args;
    type Report = Vec<MemberRow>;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<Vec<MemberRow>> {
        let options = SandboxOptions {
            members: usize::try_from(args.members).unwrap_or(usize::MAX),
            etcd: args.etcd,
            tls: !args.no_tls,
            auth: args.auth,
            wait: args.wait.to_duration(),
            ..SandboxOptions::default()
        };
        super::run_on_sandbox(ctx, &args.name, async |sandbox| {
            sandbox.start_cluster(&options).await?;
            sandbox.member_rows()
        })
        .await
    }
}
