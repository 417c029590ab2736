//! Recognizes the platform of a call.

use etcdsh_base::concurrent::join_all;
use etcdsh_base::error::Result;
use etcdsh_base::id::Revision;
use etcdsh_base::units::KeyBytes;
use etcdsh_client::rpc::{RangeQuery, ReadConsistency};
use etcdsh_host::platform::{HostChange, Platform, RancherProduct};

use crate::call::context::CallContext;
use crate::keys::KeySelection;
use crate::view::ClusterView;

impl CallContext<'_> {
    /// Recognizes the platform by the settings of the call.
    pub fn platform(&self) -> Platform {
        self.require_settings().map(Platform::from_profile).unwrap_or_default()
    }

    /// Like [`Self::platform`], and asks a member if the settings show nothing, as with TLS files that were copied to a
    /// workstation.
    pub async fn read_platform(&self, view: &ClusterView) -> Platform {
        let platform = self.platform();
        let has_hosts = self.require_settings().is_ok_and(|profile| profile.hosts.is_some());
        if platform != Platform::Plain || has_hosts {
            return platform;
        }
        read_rancher_product(self, view).await.map_or(platform, Platform::Rancher)
    }

    /// Fails with the platform's own steps if it manages the hosts.
    pub fn check_host_change(&self, change: HostChange<'_>) -> Result<()> {
        self.require_settings().map_or(Ok(()), |profile| change.check_platform(profile))
    }
}

/// Counting a key needs no quorum, and reads no page that could be corrupt.
async fn read_rancher_product(ctx: &CallContext<'_>, view: &ClusterView) -> Option<RancherProduct> {
    let cluster = ctx.require_cluster().ok()?;
    let member = view.members.iter().find(|member| member.serializable == Some(Ok(())))?;
    let node = cluster.node(member.endpoint.as_ref()?).ok()?;

    let probe = async |product: RancherProduct| {
        let key = KeySelection::Key(KeyBytes(product.address_key().to_vec()));
        let query = RangeQuery { consistency: ReadConsistency::Serializable, ..key.to_probe(Revision(0)) };
        let page = node.read_if_permitted(&query, cluster.call_deadline()).await.ok()??;
        (page.count > 0).then_some(product)
    };
    join_all(RancherProduct::ALL.into_iter().map(&probe)).await.into_iter().flatten().max()
}
