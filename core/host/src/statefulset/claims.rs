//! The claims on which members keep their databases. Everything here is pure.

use etcdsh_client::profile::{DataClaim, MemberPod};
use serde_json::Value as Json;

use super::SetObjects;
use super::objects::get_text;
use super::quantity::parse_quantity;

/// Returns the bytes that a claim has. Its request may be less than it got, or an enlargement that is still pending.
fn read_claim_size(claim: &Json) -> Option<i64> {
    let size = claim.pointer("/status/capacity/storage").or(claim.pointer("/spec/resources/requests/storage"))?;
    i64::try_from(parse_quantity(size)? / 1000).ok()
}

impl SetObjects {
    pub(super) fn find_data_claim(&self, member: &MemberPod, claims: &[Json]) -> Option<DataClaim> {
        let pod = self.find_pod(&member.pod)?;
        let name_claim = |path: &str| {
            let (_, volume) = pod.find_mount(path)?;
            volume.pointer("/persistentVolumeClaim/claimName")?.as_str()
        };

        let name = name_claim(member.data_dir.as_deref()?)?;
        let claim = claims.iter().find(|claim| get_text(claim, "/metadata/name") == name)?;
        Some(DataClaim {
            name: name.to_owned(),
            size: read_claim_size(claim)?,
            has_wal: member.wal_dir.as_deref().is_none_or(|wal| name_claim(wal) == Some(name)),
            storage_class: claim.pointer("/spec/storageClassName").and_then(Json::as_str).map(str::to_owned),
            kubectl: self.kubectl.clone(),
        })
    }
}
