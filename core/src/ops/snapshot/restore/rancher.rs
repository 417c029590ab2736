//! The restore of k3s and RKE2, which create their data directories themselves.

use etcdsh_base::caller_dirs::is_bucket_url;
use etcdsh_base::file::INPUT_COPY;
use etcdsh_base::units::quote_argument;
use etcdsh_change::plan::guard::PlanRefused;
use etcdsh_change::plan::own_procedure::refuse_untested;
use etcdsh_host::platform::{Platform, RancherProduct, rancher};
use etcdsh_observe::refusal::RefusalCode;
use etcdsh_storage::format::archive::DatabaseFile;

use super::plan::{PlannedRestore, RestoreCluster, RestoreRefusalCode};
use crate::ops::prelude::*;

/// Where the steps put the snapshot on the server.
const SERVER_COPY: &str = "/root/snapshot.db";

impl PlannedRestore {
    /// Refuses to begin a restore on the hosts of such a platform.
    pub(super) fn check_platform(&self, ctx: &CallContext<'_>) -> Result<(), PlanRefused> {
        let Platform::Rancher(product) = ctx.platform() else { return Ok(()) };
        if self.allows(RestoreRefusalCode::PlatformUntested) || self.is_resumed() {
            return Ok(());
        }

        let remedy = format!("`snapshot restore plan {}` lists the steps of {}", self.quote_file(ctx), product.name());
        let mut refusal = refuse_untested(product, remedy);
        if self.new.members.iter().all(|member| member.host.is_some()) {
            refusal.remedy += ". To use etcdsh's procedure anyway, pass `--allow platform_untested`";
        } else {
            refusal.code = RefusalCode::NoHost;
        }
        Err(PlanRefused { operation: RestoreCluster::SPEC.name, refusals: vec![refusal] })
    }

    /// Returns the platform whose steps take the place of the commands for etcd. Other members mean a copy on plain
    /// etcd.
    pub(super) fn own_procedure(&self) -> Option<RancherProduct> {
        if !self.is_by_hand() || !self.args.initial_cluster.is_empty() {
            return None;
        }
        self.checked.stats.rancher
    }

    pub(super) fn list_own_steps(&self, ctx: &CallContext<'_>, product: RancherProduct) -> Vec<String> {
        let mut steps = vec![rancher::describe_rancher_check(product)];
        steps.push(format!("{} to {SERVER_COPY} on one server", self.describe_copy(ctx)));
        steps.extend(rancher::list_reset_steps(product, "that server", Some(SERVER_COPY)));
        steps.push(
            "restart the agents, and the controllers that cache objects, because the revision can go back".to_owned(),
        );

        (1..).zip(steps).map(|(number, step)| format!("{number}. {step}")).collect()
    }

    /// The platforms read only a plain snapshot with its SHA-256.
    fn describe_copy(&self, ctx: &CallContext<'_>) -> String {
        let path = &self.args.file;
        let file = self.quote_file(ctx);
        let extract = format!("run `backup extract {file} snapshot.db --allow-plaintext`");

        if ctx.find_point_in_time(path).is_some() {
            format!("{extract}, and copy the result")
        } else if self.args.skip_hash_check || path.is_dir() {
            "make a snapshot with `data-dir repair DATA_DIR snapshot.db`, and copy it".to_owned()
        } else if path.ends_with(INPUT_COPY) {
            "copy the unpacked snapshot".to_owned()
        } else if is_bucket_url(path) || DatabaseFile::from(path).is_wrapped() {
            format!("unpack the snapshot (for one from `backup run`, {extract}), and copy the result")
        } else {
            format!("copy {file}")
        }
    }

    /// Warns that new data directories do not fit the platform of the snapshot.
    pub(super) fn warn_of_platform(&self, ctx: &CallContext<'_>) -> Option<String> {
        if self.args.hosts {
            return None;
        }

        let product = self.checked.stats.rancher?;
        Some(format!(
            "these data directories fit only a plain etcd. For the servers of {}, which also need the server token, follow \
             `snapshot restore plan {}`",
            product.name(),
            self.quote_file(ctx)
        ))
    }

    fn quote_file(&self, ctx: &CallContext<'_>) -> String {
        let pinned = ctx.find_point_in_time(&self.args.file).map(|point| point.pinned);
        quote_argument(&pinned.as_ref().unwrap_or(&self.args.file).to_string_lossy())
    }
}
