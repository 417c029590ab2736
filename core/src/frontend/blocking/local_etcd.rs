//! Decides when a call without configuration turns from the default endpoint to the etcd of this host.

use std::sync::PoisonError;
use std::time::{Duration, Instant};

use etcdsh_base::codes;
use etcdsh_base::error::{Error, ErrorInfo, Result, SendState};
use etcdsh_base::event::OperationEvent;
use etcdsh_base::value::{Record, Value};
use etcdsh_client::profile::Profile;
use etcdsh_client::rpc::{Cluster, read_remembered_members};
use etcdsh_host::discovery::{DiscoveryError, NodeEtcds, is_enabled, list_routable};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::call::data_source::DataSource;
use etcdsh_observe::call::spec::OperationSpec;
use etcdsh_observe::unreachable_cluster::is_no_response;

use super::{OperationCall, OperationRunner};

/// The time for which further calls of a script or shell reuse what was found.
const REUSE_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("`{operation}` can change a cluster, so it does not use the etcd on this host without a profile")]
#[info(code = "profile_required", sent = SendState::Never)]
#[help("write a profile for that etcd with `profile init`, or name another cluster with `--profile` or `--endpoints`")]
struct ProfileRequired {
    operation: &'static str,
}

#[derive(Clone)]
pub(super) struct LocalEtcd {
    profile: Profile,
    notice: String,
    found_at: Instant,
}

impl OperationRunner {
    /// Returns the settings for the etcd of this host, if the call is to use them.
    pub(super) fn find_local_etcd(&self, call: &OperationCall<'_>) -> Result<Option<Profile>> {
        let (Some(DataSource::Cluster(profile)), spec) = (&call.source, &call.entry.spec) else { return Ok(None) };
        let applies = profile.allows_discovery
            && self.replay.is_none()
            && will_connect(spec, &call.args)
            && is_enabled(call.dirs)
            && read_remembered_members(&call.dirs.state, profile).is_none();
        if !applies {
            return Ok(None);
        }
        let default = self.get_or_connect(profile.clone())?;
        // A script stays with its cluster when a forwarded port drops.
        if default.cluster_id().is_some() {
            return Ok(None);
        }
        let lock_last = || self.local_etcd.lock().unwrap_or_else(PoisonError::into_inner);
        let recent = lock_last().clone().filter(|last| last.found_at.elapsed() < REUSE_TIME);
        let ctx = CallContext::without_cluster(call.dirs, call.events, &call.cancel);
        let found = self.block_on(ctx.run_cancellable(Box::pin(discover_etcd(&ctx, spec, &default, recent))))?;
        lock_last().clone_from(&found);
        let Some(LocalEtcd { profile: Profile { endpoints, tls, .. }, notice, .. }) = found else { return Ok(None) };
        // A script is told once. A typed command, which has an input, is told each time.
        if self.is_new_warning(&notice) || call.input.is_some() {
            ctx.send_event(&OperationEvent::Notice { message: notice });
        }
        Ok(Some(Profile { endpoints, tls, assumed: false, ..profile.clone() }))
    }
}

/// Some operations get only the settings, and connect by themselves.
fn will_connect(spec: &OperationSpec, args: &Record) -> bool {
    match spec.name {
        "doctor" | "report" => true,
        "maintain" => args.get("install") != Some(&Value::Bool(true)),
        _ => spec.target.connects() && spec.target.needs_source(args),
    }
}

async fn discover_etcd(
    ctx: &CallContext<'_>,
    spec: &OperationSpec,
    default: &Cluster,
    recent: Option<LocalEtcd>,
) -> Result<Option<LocalEtcd>> {
    let is_unusable =
        |error: Error| is_no_response(&error) || matches!(error.code(), codes::PLAIN_TO_TLS_PORT | codes::NOT_ETCD);
    if !probe_endpoints(default).await.is_err_and(is_unusable) {
        return Ok(None);
    }
    if recent.is_some() && !spec.changes_cluster() {
        return Ok(recent);
    }
    let node = match NodeEtcds::examine(ctx, None, default.limits()).await {
        Ok(node) if node.is_empty() => return Ok(None),
        // An image with only etcdsh has no programs with which to look.
        Err(error) if error.code() == codes::PROGRAM_NOT_FOUND => return Ok(None),
        node => node?,
    };
    if spec.changes_cluster() {
        return Err(ProfileRequired { operation: spec.name }.into());
    }
    let etcd = node.choose(None)?;
    let endpoint =
        etcd.choose_endpoint(ctx).await?.ok_or(DiscoveryError::NoClientUrl { place: etcd.machine_name() })?;
    let tls = etcd.find_client_files(ctx, &default.profile().tls).await?.into_settings();
    let cert = tls.cert.as_ref().map(|cert| format!(" with {}", cert.display())).unwrap_or_default();
    let notice = format!("using the local etcd {}{cert}", etcd.describe_at(&endpoint));
    let mut profile = Profile { endpoints: vec![endpoint], tls, ..default.profile().clone() };
    if let Ok(local) = Cluster::new(profile.clone())
        && local.probe_seeds().await.is_err()
    {
        let members = etcd.read_stored(ctx).await.map_or_else(|| etcd.list_initial_members(), |(_, it)| it.members);
        let others = members.iter().filter_map(|member| list_routable(&member.client_urls).next());
        profile.endpoints.extend(others.filter(|other| !local.seed_endpoints().contains(other)));
    }
    Ok(Some(LocalEtcd { profile, notice, found_at: Instant::now() }))
}

/// Waits as long as the call itself would, so that a slow default endpoint is still used.
async fn probe_endpoints(cluster: &Cluster) -> Result<()> {
    for endpoint in cluster.seed_endpoints() {
        cluster.node(endpoint)?.list_unchecked_members(cluster.call_deadline()).await?;
    }
    Ok(())
}
