//! The claim that has the backups of a StatefulSet, and the pod through which they are copied from it.

use etcdsh_client::profile::StatefulSetHosts;
use serde_json::{Value as Json, json};

use super::cronjob::{CronjobRequest, PodFields, label_instance, merge_fields};
use super::pod_profile::DEFAULT_KEEP_RULES;
use crate::ops::prelude::*;

/// Where the pods mount the claim. It has their state directory, `etcdsh`, and the backup location.
pub(super) const CLAIM_DIR: &str = "/claim";
pub(super) const CLAIM_BACKUPS: &str = "/claim/backups";

pub(super) struct BackupClaim {
    pub(super) name: String,
    /// None for a claim of the user.
    pub(super) object: Option<Json>,
    pub(super) is_new: bool,
}

pub(super) async fn plan_claim(
    request: &CronjobRequest<'_>,
    set: &StatefulSetHosts,
    view: &ClusterView,
) -> Result<BackupClaim> {
    let name = request.args.claim.clone().unwrap_or_else(|| request.name.clone());
    let mut found = set.kubectl.get(&["pvc"]).await?;
    found.retain(|claim| claim.pointer("/metadata/name").and_then(Json::as_str) == Some(name.as_str()));
    let of_members: Vec<_> = set.layout().into_iter().flat_map(|layout| layout.data_claims.values()).collect();

    if request.args.claim.is_some() {
        let help = "name another claim, or omit this argument to get a new one";
        if of_members.iter().any(|claim| claim.name == name) {
            return Err(BadArgument::invalid("claim", "has the data of a member", help).into());
        }
        if found.is_empty() {
            return Err(BadArgument::invalid("claim", format!("does not exist in {}", request.namespace), help).into());
        }
        return Ok(BackupClaim { name, object: None, is_new: false });
    }

    let spec = if let Some(existing) = found.first() {
        // A claim cannot shrink or change its class. If it were left out, a tool that prunes would delete it.
        json!({
            "accessModes": existing.pointer("/spec/accessModes"),
            "storageClassName": existing.pointer("/spec/storageClassName"),
            "resources": existing.pointer("/spec/resources"),
        })
    } else {
        let model = of_members.first();
        let size = estimate_size(request, view).max(model.map_or(1, |claim| claim.size));
        json!({
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": model.and_then(|claim| claim.storage_class.as_ref()),
            "resources": {"requests": {"storage": format!("{}Gi", size.unsigned_abs().div_ceil(1 << 30))}},
        })
    };

    let metadata = request.build_metadata(&name);
    let object = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec});
    Ok(BackupClaim { name, object: Some(object), is_new: found.is_empty() })
}

/// Returns the space for the kept backups, a new one and its work file, after the database has doubled.
fn estimate_size(request: &CronjobRequest<'_>, view: &ClusterView) -> i64 {
    let mut rules = request.rules.list_keep_rules();
    rules.extend(request.rules.keep_within.map(|span| ("keep_within", span.0 / request.rules.every.0.max(1))));
    if rules.is_empty() {
        rules.extend(DEFAULT_KEEP_RULES);
    }

    let files = rules.iter().fold(2_i64, |sum, (_, count)| sum.saturating_add(*count));
    let sizes = view.members.iter().filter_map(MemberView::known_status).map(|status| status.db_size);
    sizes.max().unwrap_or(0).saturating_mul(files).saturating_mul(2)
}

impl BackupClaim {
    pub(super) fn build_volume(&self) -> Json {
        json!({"name": "state", "persistentVolumeClaim": {"claimName": self.name}})
    }

    /// Builds a Deployment without replicas, whose pod has tar and only reads the claim. etcdsh's image has no tar.
    pub(super) fn build_reader(&self, request: &CronjobRequest<'_>, image: &str, fields: &PodFields) -> Json {
        let container = json!({
            "name": "reader",
            "image": image,
            "command": ["sh", "-c", "trap exit TERM; sleep infinity & wait"],
            "workingDir": CLAIM_DIR,
            "env": null,
            "volumeMounts": [{"name": "state", "mountPath": CLAIM_DIR, "readOnly": true}],
        });
        let container = merge_fields(fields.container.clone(), &container);
        let own =
            json!({"automountServiceAccountToken": false, "containers": [container], "volumes": [self.build_volume()]});
        let pod = json!({"metadata": fields.metadata, "spec": merge_fields(fields.spec.clone(), &own)});

        let name = format!("{}-reader", request.name);
        request.build_deployment(&name, 0, &label_instance(pod, &name))
    }
}
