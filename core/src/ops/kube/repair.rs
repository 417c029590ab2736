//! The operation `kube repair`.

use etcdsh_base::codes;
use etcdsh_change::actions::{CheckObject, DeleteKeys, PutKey};
use etcdsh_change::plan::keys::{select_keys, suggest_for_encrypted};
use etcdsh_observe::keys::{NewValue, ObservedKeys, ValueSource, read_stored_key};
use etcdsh_storage::kube::kind_names::name_of_resource;
use etcdsh_storage::kube::storage_key::{DEFAULT_PREFIX, KubernetesKey};
use etcdsh_storage::kube::stored_value::{StoredValue, describe_storage_format, is_corrupt};

use super::ScopeRequest;
use crate::ops::prelude::*;

args! {
    pub struct Args(
        /// Key of the object, as shown in the `key` column of `kube list`.
        key: KeyBytes,
    ) {
        /// Storage prefix: the API server's `--etcd-prefix`. By default, it is detected.
        prefix: Option<String>,
    }
}

pub(crate) struct RepairInputs {
    args: Args,
    /// The newest readable version, if the history has one.
    new_value: Option<NewValue>,
}

pub(crate) struct KubeRepair;

impl ClusterChange for KubeRepair {
    const SPEC: OperationSpec = OperationSpec {
        name: "kube repair",
        summary: "Restore or delete an unreadable Kubernetes object.",
        details: "An object that no API server can read breaks every list request for its kind, and can prevent an API \
                  server from starting. Since Kubernetes 1.32, the API server can delete such an object itself; try \
                  that first.\n\n\
                  The command saves a snapshot and then restores the newest readable version of the object. If etcd's \
                  history has no readable version, the key is deleted. Nothing is written if the key is modified in \
                  the meantime.\n\n\
                  The command refuses to change a value that an API server may still read: intact protobuf, JSON or \
                  YAML (also in base64), CBOR, and encrypted data.",
        search: &["kubernetes", "k8s", "unreadable", "corrupt", "malformed", "damaged", "object", "apiserver"],
        examples: &[
            example!("Show what would be restored or deleted", key = "/registry/configmaps/prod/app", dry_run = true),
            example!("Repair an object", key = "/registry/configmaps/prod/app"),
        ],
        ..destroys(Capability::Repair)
    };
    type Args = Args;
    type Inputs = RepairInputs;

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, mut args: Args) -> Result<RepairInputs> {
        let keys = select_keys(Some(args.key.clone()), None)?;
        let request = ScopeRequest::new(None, args.prefix.clone(), None, false)?;
        let prefixes = request.find_in_cluster(ctx.require_cluster()?).await?.prefixes;
        args.prefix = Some(find_prefix_of_object(prefixes, &args.key)?);

        let (observed, current) = observe_keys(ctx, &keys).await?;
        let mut new_value = None;
        match current {
            Some(current) if is_corrupt(&current.value) => {
                let readable = find_readable_version(ctx, &keys, &current).await?;
                new_value = readable.map(|old| NewValue { value: old.value.into(), lease: old.lease });
                view.inputs.keys = Some(observed);
            }
            // The interrupted run has repaired it.
            Some(current) if ctx.resume_state().is_none() => {
                let format = describe_storage_format(&current.value);
                let is_encrypted = matches!(StoredValue::parse(&current.value), StoredValue::Encrypted { .. });
                return Err(ObjectReadable { keys, format, is_encrypted }.into());
            }
            _ => view.inputs.keys = Some(ObservedKeys { count: 0, ..observed }),
        }
        Ok(RepairInputs { args, new_value })
    }

    fn plan(view: &ClusterView, RepairInputs { args, new_value }: RepairInputs) -> Result<ChangePlan> {
        let observed = view.inputs.keys.as_ref().ok_or_else(|| Error::internal("the key was not read"))?;
        let plan = ChangePlan::new(Self::SPEC.name, view);
        let unchanged = match observed.mod_revision {
            Some(revision) if observed.count > 0 => revision,
            _ => return Ok(plan),
        };

        let prefix = args.prefix.as_deref().unwrap_or(DEFAULT_PREFIX);
        let kind = name_kind(prefix, &args.key).ok_or_else(|| Error::internal("the key is not that of an object"))?;
        let key = args.key;
        let revision = observed.revision;

        let snapshot = SaveSnapshot { path: None, except: None };
        let mut plan = plan.with_step(snapshot, "keep a copy of the corrupt value");
        plan.new_value.clone_from(&new_value);

        let (action, reason) = match &new_value {
            Some(old) => {
                let size = ByteSize::new(old.value.len() as u64);
                let reason = format!("no API server can read the value; restore the newest readable version ({size})");
                (ChangeAction::from(PutKey { key: key.clone(), unchanged, revision }), reason)
            }
            None => {
                let keys = KeySelection::Key(key.clone());
                let reason = "no API server can read the value, and the history has no readable version";
                (ChangeAction::from(DeleteKeys { keys, revision }), reason.to_owned())
            }
        };

        let check = CheckObject { key, kind };
        Ok(plan.with_step(action, reason).with_step(check, "confirm that no other client has overwritten the key"))
    }
}

/// Returns the kind of an object by its key. Internal data of the API server has no kind.
fn name_kind(prefix: &str, key: &KeyBytes) -> Option<String> {
    match KubernetesKey::parse_below(prefix, &key.0)? {
        KubernetesKey::Object(object) => Some(name_of_resource(object.resource)),
        KubernetesKey::ServerData | KubernetesKey::BootstrapData | KubernetesKey::Unknown => None,
    }
}

fn find_prefix_of_object(prefixes: Vec<String>, key: &KeyBytes) -> Result<String, BadArgument> {
    prefixes.into_iter().find(|prefix| name_kind(prefix, key).is_some()).ok_or_else(|| {
        let help = "`kube list` shows the keys of objects; the API server recreates its internal data when it restarts";
        BadArgument::invalid("key", "is not the key of a Kubernetes object", help)
    })
}

/// Finds the newest older version of a key that an API server can read. The search ends where the object was created,
/// and at the last compaction. A version whose lease is gone would have expired.
async fn find_readable_version(
    ctx: &CallContext<'_>,
    keys: &KeySelection,
    corrupt: &KeyValue,
) -> Result<Option<KeyValue>> {
    let mut newer = corrupt.mod_revision;
    let mut version = corrupt.version;
    while version > 1 {
        let before = ValueSource::Revision(Revision(newer.0 - 1));
        let older = match read_stored_key(ctx, keys, &before).await {
            Err(error) if error.code() == codes::COMPACTED => None,
            older => older?,
        };
        let Some(older) = older else { return Ok(None) };
        if !is_corrupt(&older.value) {
            return Ok(has_valid_lease(ctx, &older).await?.then_some(older));
        }

        newer = older.mod_revision;
        version = older.version;
    }
    Ok(None)
}

async fn has_valid_lease(ctx: &CallContext<'_>, item: &KeyValue) -> Result<bool> {
    let Some(lease) = item.lease else { return Ok(true) };
    let cluster = ctx.require_cluster()?;
    let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
    node.has_lease(lease, cluster.call_deadline()).await
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{} is not corrupt: it is stored as {format}", keys.label())]
#[info(code = "object_readable", argument = "key", sent = SendState::Never)]
#[help(if *is_encrypted, suggest_for_encrypted(keys, None))]
#[help(
    "change or delete the object through the API server; if the API server cannot read the object, its log shows \
        why"
)]
struct ObjectReadable {
    keys: KeySelection,
    format: String,
    is_encrypted: bool,
}

#[cfg(test)]
mod tests {
    use etcdsh_observe::fixtures::{build_view, build_voters};
    use rstest::rstest;

    use super::*;

    fn plan(is_corrupt: bool, old: Option<&'static [u8]>) -> Vec<&'static str> {
        let mut view = build_view(build_voters(3));
        let key = KeyBytes(b"/registry/pods/a/b".to_vec());
        let first = vec![key.clone()];
        let count = i64::from(is_corrupt);
        let mod_revision = Some(Revision(7));
        view.inputs.keys = Some(ObservedKeys { revision: Revision(9), count, first, mod_revision, kubernetes: None });
        let new_value = old.map(|old| NewValue { value: old.into(), lease: None });
        let plan = KubeRepair::plan(&view, RepairInputs { args: Args { key, prefix: None }, new_value }).unwrap();
        plan.steps.iter().map(|step| step.action.word()).collect()
    }

    #[test]
    fn older_version_is_preferred_to_a_deletion() {
        assert_eq!(plan(true, Some(b"{}")), ["save_snapshot", "put_key", "check_object"]);
        assert_eq!(plan(true, None), ["save_snapshot", "delete_keys", "check_object"]);
        assert!(plan(false, None).is_empty());
    }

    #[rstest]
    #[case("/registry/pods/a/b", Some("/registry"))]
    #[case("/openshift.io/routes/a/b", Some("/openshift.io"))]
    #[case("/registry/ranges/serviceips", None)]
    #[case("/registry/masterleases/10.0.0.1", None)]
    #[case("compact_rev_key", None)]
    #[case("/bootstrap/abc", None)]
    #[case("/app/a/b", None)]
    fn only_objects_are_repaired(#[case] key: &str, #[case] expected: Option<&str>) {
        let prefixes = vec!["/registry".to_owned(), "/openshift.io".to_owned()];
        let found = find_prefix_of_object(prefixes, &KeyBytes(key.as_bytes().to_vec()));
        assert_eq!(found.ok().as_deref(), expected);
    }
}
