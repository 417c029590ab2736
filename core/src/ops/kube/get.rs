//! The operation `kube get`.

use etcdsh_base::report::VariableRecord;
use etcdsh_change::plan::keys::suggest_for_encrypted;
use etcdsh_client::rpc::{ignore_denial, name_revision_argument};
use etcdsh_observe::keys::{ValueSource, label_key};
use etcdsh_storage::format::view::select_keys;
use etcdsh_storage::kube::claims::{ClaimOutlook, describe_claims, find_claimed_volume};
use etcdsh_storage::kube::manifest::{describe_appliers, describe_prerequisite, is_kind, remove_server_fields};
use etcdsh_storage::kube::object::{OmittedFields, StoredObjectError, read_object};
use etcdsh_storage::kube::stored_value::find_encryption_key;

use super::ScopeRequest;
use super::search::ObjectSearch;
use crate::ops::prelude::*;

args! {
    pub struct Args(
        /// Kind, such as `Deployment`, `deployments`, `deploy` or `databases.example.com`.
        kind: String,
        /// Name of the object.
        name: String,
    ) {
        /// Namespace; by default `default`. Cluster-scoped objects have no namespace.
        namespace: Option<String>,
        /// Remove the fields that the API server sets, so that `kubectl create` accepts the object.
        manifest: bool,
        /// Include `metadata.managedFields`.
        managed_fields: bool,
        /// Storage prefix: the API server's `--etcd-prefix`. By default, it is detected.
        prefix: Option<String>,
        /// Revision to read; by default the newest.
        revision: Option<i64>,
        /// Read the data as of this time; a duration such as 10min means that long ago. The time is resolved with the
        /// change log of `backup follow`, or else with the revisions recorded on this host.
        at: Option<UtcTimestamp>,
        /// Use a serializable read from a single member. This works without quorum, but may return stale data.
        serializable: bool,
        /// If `--db` is a backup location, read the last version that any of its backups has, also of a deleted object.
        /// `--at` and `--revision` take precedence.
        search_backups: bool,
    }
}

/// A value with the revision of its last change.
pub(super) type VersionedValue = (Vec<u8>, i64);
/// The same with its key.
pub(super) type KeyedValue = (Vec<u8>, VersionedValue);

pub(crate) struct KubeGet;

impl Operation for KubeGet {
    const SPEC: OperationSpec = OperationSpec {
        name: "kube get",
        summary: "Read a Kubernetes object without an API server.",
        details: "The object is read directly from etcd, so no API server is needed. The object is shown as by \
                  `kubectl get`, in the API version in which it is stored. If the object does not exist, the result is \
                  null rather than an error.\n\n\
                  With `--manifest`, the status, owner references and IDs are removed, so that you can recreate the \
                  object by piping it as JSON to `kubectl create -f -`. A finished Job or pod does not run again. For a \
                  whole namespace, use `kube export`. Never write objects directly to etcd.\n\n\
                  The content of a Secret is visible in the result, unless the API server encrypts Secrets at rest.",
        search: &[
            "kubernetes",
            "kubectl",
            "k8s",
            "object",
            "manifest",
            "yaml",
            "undelete",
            "secret",
            "decode",
            "configmap",
            "deployment",
            "pod",
        ],
        target: OperationTarget::ClusterOrFile,
        read_at: &["db"],
        row_noun: "object",
        examples: &[
            example!("Read a deployment", kind = "deployment", name = "web", namespace = "prod"),
            example!(
                "Read a deployment from a snapshot, to recreate it",
                kind = "deployment",
                name = "web",
                namespace = "prod",
                manifest = true,
                db = "backup.db"
            ),
        ],
        omitted_by_null: &["namespace"],
        ..READS
    };
    type Args = Args;
    type Report = VariableRecord;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<VariableRecord> {
        check_path_part("name", &args.name)?;
        if let Some(namespace) = &args.namespace {
            check_path_part("namespace", namespace)?;
        }
        if !args.search_backups {
            return read_from_source(ctx, args).await;
        }

        let search = ObjectSearch {
            kind: &args.kind,
            name: &args.name,
            namespace: args.namespace.as_deref(),
            prefix: args.prefix.as_deref(),
            is_before_deletion: false,
        };
        match Box::pin(search.find_file(ctx)).await? {
            Some(file) => read_from_source(&ctx.with_file(file), args).await,
            None => Ok(VariableRecord(None)),
        }
    }
}

async fn read_from_source(ctx: &CallContext<'_>, args: Args) -> Result<VariableRecord> {
    let Args { kind, name, namespace, manifest, managed_fields, prefix, revision, at, serializable, .. } = args;
    let recorded = find_recorded_revision(ctx, revision, at).await?;
    let revision = revision.or(recorded.map(|recorded| recorded.revision.0));
    let request = ScopeRequest::new(Some(kind), prefix.clone(), revision, serializable)?;
    if let Some(recorded) = recorded {
        let scope = request.find_in_cluster(ctx.require_cluster()?).await?;
        for key in scope.list_object_keys(namespace.as_deref(), &name) {
            // The user may lack permission for the keys that do not match the kind.
            ignore_denial(recorded.require_exact(ctx, &KeySelection::Key(KeyBytes(key)), &|_| true).await)?;
        }
    }

    let Some((key, (value, mod_revision))) = find_value(ctx, request, namespace, name.clone()).await? else {
        return Ok(VariableRecord(None));
    };

    let source = match ctx.read_source()? {
        ReadSource::File(path) => Some(ValueSource::Snapshot(path.to_owned())),
        ReadSource::Cluster(_) => revision.map(|revision| ValueSource::Revision(Revision(revision))),
    };
    let mut object = match read_object(&value, mod_revision) {
        Err(StoredObjectError::Encrypted { provider }) => {
            let name = escape_word(find_encryption_key(&value).unwrap_or_default());
            return Err(
                ObjectEncrypted { keys: KeySelection::Key(KeyBytes(key)), provider, name, read_from: source }.into()
            );
        }
        object => object?,
    };
    if let Some(omission) = &object.omission {
        ctx.send_event(&OperationEvent::Warning { message: describe_omission(omission) });
    }

    if manifest {
        let mut warnings = Vec::from_iter(describe_prerequisite(&object.fields));
        warnings.extend(describe_appliers([&object.fields]));
        warnings.extend(remove_server_fields(&mut object.fields));
        if is_kind(&object.fields, "", "PersistentVolumeClaim") {
            let request = ScopeRequest::new(Some("pv".to_owned()), prefix, revision, serializable)?;
            warnings.extend(advise_on_claim(ctx, request, name, &object.fields).await?);
        }
        for message in warnings {
            ctx.send_event(&OperationEvent::Warning { message });
        }
    }
    if !managed_fields {
        object.remove_managed_fields();
    }
    Ok(VariableRecord(Some(object.fields)))
}

/// Finds the value of an object.
pub(super) async fn find_value(
    ctx: &CallContext<'_>,
    request: ScopeRequest,
    namespace: Option<String>,
    name: String,
) -> Result<Option<KeyedValue>> {
    let cluster = match ctx.read_source()? {
        ReadSource::Cluster(cluster) => cluster,
        ReadSource::File(path) => {
            return file_source::create_from_file(ctx, "db", path, move |image| {
                let keys = request.find_in_file(image)?.list_object_keys(namespace.as_deref(), &name);
                let values: BTreeMap<_, VersionedValue> = select_keys(image, request.file_revision(), |pair| {
                    keys.iter().any(|key| key == pair.key).then(|| (pair.value.to_vec(), pair.modified))
                })?;
                choose_value(values).map_err(Into::into)
            })
            .await;
        }
    };

    let keys = request.find_in_cluster(cluster).await?.list_object_keys(namespace.as_deref(), &name);
    let node = find_reader(cluster, request.consistency).await?;

    // Only one of the keys matches the kind, and the user may lack permission for the others.
    let count = keys.len();
    let mut denied = Vec::new();
    for query in keys.into_iter().map(|key| request.build_key_query(key)) {
        let page = node.read_if_permitted(&query, cluster.call_deadline()).await.map_err(name_revision_argument)?;
        let Some(page) = page else {
            denied.push(query);
            continue;
        };
        if let Some(item) = page.items.into_iter().next() {
            return Ok(Some((item.key, (item.value, item.mod_revision.0))));
        }
    }

    if denied.len() == count
        && let Some(query) = denied.first()
    {
        // This read explains the denial.
        node.read_range(query, cluster.call_deadline()).await?;
    }
    Ok(None)
}

/// Returns the only value. A file can have several Kubernetes clusters, each with a storage prefix of its own.
fn choose_value(mut found: BTreeMap<Vec<u8>, VersionedValue>) -> Result<Option<KeyedValue>, BadArgument> {
    let first = found.pop_first();
    if let (Some((one, _)), Some((other, _))) = (&first, found.pop_first()) {
        let [one, other] = [one, &other].map(|key| label_key(key));
        let help = format!("pass the storage prefix of one of these keys as `--prefix`: {one} or {other}");
        return Err(BadArgument::invalid(
            "prefix",
            "is required, because the object exists in several Kubernetes clusters",
            help,
        ));
    }
    Ok(first)
}

/// Checks that a word can be part of a key.
pub(super) fn check_path_part(argument: &str, word: &str) -> Result<(), BadArgument> {
    if word.is_empty() || word.contains('/') {
        let help = "pass only the name, as in `kubectl get KIND NAME`";
        return Err(BadArgument::invalid(argument, "is empty or contains a slash", help));
    }
    Ok(())
}

pub(super) fn describe_omission(omission: &OmittedFields) -> String {
    match omission {
        OmittedFields::Newer(1) => {
            "one field of the object is unknown to this version of etcdsh and was omitted".to_owned()
        }
        OmittedFields::Newer(count) => {
            format!("{count} fields of the object are unknown to this version of etcdsh and were omitted")
        }
        OmittedFields::UnknownKind { api_version, kind } => format!(
            "this version of etcdsh does not know the kind {} of {}, so only the object's metadata is shown",
            escape_word(kind),
            escape_word(api_version)
        ),
    }
}

async fn advise_on_claim(
    ctx: &CallContext<'_>,
    volumes: ScopeRequest,
    name: String,
    claim: &Record,
) -> Result<Vec<String>> {
    let Some(volume) = find_claimed_volume(claim) else { return Ok(describe_claims(&[(name, ClaimOutlook::Unbound)])) };

    // A volume that cannot be read gets the advice for a retained one.
    let stored = match ignore_denial(find_value(ctx, volumes, None, volume.to_owned()).await)? {
        Some(found) => found.map(|(_, (value, _))| read_object(&value, 0).map(|it| it.fields).unwrap_or_default()),
        None => Some(Record::new()),
    };
    let outlook = ClaimOutlook::judge(claim, |_| stored.as_ref());

    let is_retained = matches!(outlook, ClaimOutlook::Retained(_));
    let recreate = format!("if the volume {} was deleted too, create it from its manifest", escape_word(volume));
    Ok(describe_claims(&[(name, outlook)]).into_iter().chain(is_retained.then_some(recreate)).collect())
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the object is encrypted with provider {provider} and key {name:?}, so only an API server can read it")]
#[info(code = "object_encrypted")]
#[help(suggest_for_encrypted(keys, read_from.as_ref().map(ValueSource::to_arguments).as_deref()))]
struct ObjectEncrypted {
    keys: KeySelection,
    provider: String,
    name: String,
    /// None for the current state of a cluster.
    read_from: Option<ValueSource>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_with_a_slash_are_refused() {
        assert!(check_path_part("name", "system:node").is_ok());
        assert!(["", "a/b"].iter().all(|word| check_path_part("name", word).is_err()));
    }

    #[test]
    fn object_of_several_clusters_needs_a_prefix() {
        let find =
            |keys: &[&str]| choose_value(keys.iter().map(|key| (key.as_bytes().to_vec(), (vec![], 7))).collect());
        assert_eq!(find(&[]).unwrap(), None);
        assert_eq!(find(&["/a/pods/default/x"]).unwrap(), Some((b"/a/pods/default/x".to_vec(), (vec![], 7))));
        assert!(find(&["/a/pods/default/x", "/b/pods/default/x"]).is_err());
    }

    #[test]
    fn omitted_fields_are_described_with_their_number() {
        assert!(describe_omission(&OmittedFields::Newer(3)).starts_with("3 fields"));
        let unknown = OmittedFields::UnknownKind { api_version: "x/v1".to_owned(), kind: "Ro\x1bute".to_owned() };
        assert!(describe_omission(&unknown).contains("Ro\\u{1b}ute of x/v1"));
    }
}
