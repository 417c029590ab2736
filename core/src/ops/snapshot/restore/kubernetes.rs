//! What a restore means for Kubernetes: claims come back as bound, although their volumes were deleted, and its programs
//! keep newer objects in their caches.

use etcdsh_observe::file_source::read_file;
use etcdsh_storage::format::view::select_keys;
use etcdsh_storage::kube::claims::{find_claim_of, is_released};
use etcdsh_storage::kube::export::VOLUMES;
use etcdsh_storage::kube::object::read_object;
use etcdsh_storage::kube::storage_key::prefix_of_kube_system;
use etcdsh_storage::kube::stored_value::read_metadata;

use super::replaced::ReplacedCluster;
use crate::ops::prelude::*;

pub(super) const RESTART_ADVICE: &str = "after the restore, restart kube-apiserver, kube-controller-manager, \
                                         kube-scheduler, the kubelets and your operators, because they cache newer objects";

type Landmarks = BTreeMap<Vec<u8>, Landmark>;

#[derive(PartialEq, Eq)]
enum Landmark {
    /// The UID of the namespace kube-system, which tells one Kubernetes cluster from another.
    Cluster(String),
    /// The claim of a volume, as NAMESPACE/NAME.
    Volume(Option<String>),
}

pub(super) struct KubernetesReview {
    pub(super) has_objects: bool,
    /// Names the claims whose volumes were deleted since the snapshot.
    pub(super) loss: Option<String>,
}

impl KubernetesReview {
    /// Says nothing about what cannot be read, because a corrupt snapshot is restored on request.
    pub(super) async fn read(ctx: &CallContext<'_>, file: &Path, replaced: &ReplacedCluster<'_>) -> Self {
        let restored = read_landmarks(ctx, file).await;
        let has_objects = restored.values().any(|landmark| matches!(landmark, Landmark::Cluster(_)));
        let has_claims = restored.values().any(|landmark| matches!(landmark, Landmark::Volume(Some(_))));

        let mut loss = None;
        if has_objects
            && has_claims
            && let Some(copy) = replaced.find_copy(ctx, file).await
        {
            loss = describe_deleted_volumes(&restored, &read_landmarks(ctx, &copy.database).await);
        }
        KubernetesReview { has_objects, loss }
    }
}

fn describe_deleted_volumes(restored: &Landmarks, current: &Landmarks) -> Option<String> {
    let mut claims = Vec::new();
    for (key, landmark) in restored {
        match (landmark, current.get(key)) {
            // An empty or another cluster never had these volumes.
            (Landmark::Cluster(_), found) if found != Some(landmark) => return None,
            (Landmark::Volume(Some(claim)), None) => {
                let volume = String::from_utf8_lossy(key.rsplit(|byte| *byte == b'/').next().unwrap_or_default());
                claims.push(format!("{} (volume {})", escape_word(claim), escape_word(&volume)));
            }
            _ => {}
        }
    }

    let problem =
        "these claims come back as Bound, but their volumes were deleted since the backup, so their data may be gone";
    (!claims.is_empty()).then(|| format!("{problem}: {}", claims.join(", ")))
}

/// A volume that is being deleted counts as deleted.
async fn read_landmarks(ctx: &CallContext<'_>, file: &Path) -> Landmarks {
    let select = |key: &[u8], value: &[u8]| {
        if key.rsplit(|byte| *byte == b'/').nth(1) != Some(VOLUMES.as_bytes()) {
            return prefix_of_kube_system(key).map(|_| Landmark::Cluster(read_metadata(value).unwrap_or_default().uid));
        }
        if read_metadata(value).is_some_and(|metadata| metadata.deleting.is_some()) {
            return None;
        }

        let volume = read_object(value, 0).ok();
        let bound = volume.as_ref().filter(|volume| !is_released(&volume.fields));
        let claim = bound.and_then(|volume| find_claim_of(&volume.fields));
        Some(Landmark::Volume(claim.map(|(namespace, name)| format!("{namespace}/{name}"))))
    };

    let read = move |image: &BoltFile| select_keys(image, None, |pair| select(pair.key, pair.value));
    read_file(ctx, "file", file, read).await.unwrap_or_default()
}
