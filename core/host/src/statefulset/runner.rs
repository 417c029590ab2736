//! Runs the etcd of a member's image on a copy in its volume. That takes a pod of its own, because the access image has
//! no etcd.

use std::time::Duration;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::{Error, Result};
use etcdsh_base::wait::{WaitStatus, poll_until, sleep};

use super::EtcdPod;
use super::manifests::SideContainer;
use super::objects::get_value;
use super::session::{READ_INTERVAL, SetSession};
use crate::data::wal_tail::{COPY_FLAGS, READY_MESSAGE};
use crate::process::quote_log_line;

/// Lets etcd apply the WAL of `DIRECTORY/data`, and stops it.
pub(crate) async fn run_image(
    ctx: &CallerContext<'_>,
    member: &EtcdPod,
    directory: &str,
    timeout: Duration,
) -> Result<()> {
    let session = SetSession::find(ctx).ok_or_else(|| Error::internal("the volume was not opened"))?;
    let name = format!("etcdsh-{:06x}-copy", etcdsh_base::random::random_number() >> 40);

    let command = [member.etcd_program().unwrap_or("etcd")].into_iter().chain(COPY_FLAGS).collect();
    // The member is stopped, but its requests still count on the node.
    let resources = serde_json::json!({
        "requests": member.build_side_requests(),
        "limits": get_value(&member.container, "/resources/limits"),
    });
    let container = SideContainer { image: member.etcd_image(), command, directory, resources, mounts_claims: true };

    let read_log = async || session.hosts.kubectl.run(&["logs", &name], "").await;
    let apply = async {
        session.start_pod(ctx, member, &name, &container).await?;
        poll_until(ctx, "etcd has applied the WAL", timeout, async || {
            let log = read_log().await?;
            sleep(READ_INTERVAL).await;
            session.require_own_pod(&name).await?;

            let is_ready = log.contains(READY_MESSAGE) && log.contains("serving");
            Ok(if is_ready { WaitStatus::Ready(()) } else { WaitStatus::NotYet(format!("it runs in the pod {name}")) })
        })
        .await
    };

    let mut applied = apply.await;
    if applied.is_err() {
        let log = read_log().await.unwrap_or_default();
        if let Some(line) = log.lines().find(|line| line.contains("fatal") || line.contains("panic")) {
            applied = applied.map_err(|error| error.with_help(&format!("its log says: {}", quote_log_line(line))));
        }
    }

    let deleted = session.delete_pod(&ctx.without_cancellation(), &name).await;
    applied.and(deleted)
}
