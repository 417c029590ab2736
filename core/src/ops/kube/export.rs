//! The operation `kube export`.

mod read;

use etcdsh_base::report::VariableRows;
use etcdsh_base::screen::join_first_words;
use etcdsh_base::units::{format_minutes, quote_argument};
use etcdsh_storage::kube::claims::find_claimed_volume;
use etcdsh_storage::kube::export::{NAMESPACES, NamedObject, NamespaceExport, VOLUMES, label_object};
use etcdsh_storage::kube::object::{OmittedFields, read_object};
use etcdsh_storage::kube::storage_key::ObjectKey;
use etcdsh_storage::kube::stored_value::read_metadata;
use itertools::Itertools;

use self::read::StoredNamespace;
use super::ScopeRequest;
use super::get::{VersionedValue, check_path_part, describe_omission};
use super::search::ObjectSearch;
use crate::ops::prelude::*;

args! {
    pub struct Args() {
        /// Namespace to export.
        namespace: String,
        /// If `--db` is a backup location, read the last state before the namespace was deleted. `--at` and
        /// `--revision` take precedence.
        search_backups: bool,
        /// Leave out the objects that cannot be decoded, such as encrypted Secrets, instead of failing.
        skip_unreadable: bool,
        /// Export a namespace whose deletion has begun, although some of its objects may be gone.
        allow_terminating: bool,
        /// Storage prefix: the API server's `--etcd-prefix`. By default, it is detected.
        prefix: Option<String>,
        /// Revision to read; by default the newest.
        revision: Option<i64>,
        /// Read the data as of this time; a duration such as 10min means that long ago. The time is resolved with the
        /// change log of `backup follow`, or else with the revisions recorded on this host.
        at: Option<UtcTimestamp>,
        /// Use a serializable read from a single member. This works without quorum, but may return stale data.
        serializable: bool,
    }
}

pub(crate) struct KubeExport;

impl Operation for KubeExport {
    const SPEC: OperationSpec = OperationSpec {
        name: "kube export",
        summary: "Export a Kubernetes namespace, to bring it back after a deletion.",
        details: "The command line prints one list for `kubectl create -f -`, in the order in which the objects need each \
                  other. Scripts get the objects as rows. Nothing is written to etcd.\n\n\
                  Objects that controllers create again are left out, but never a claim or a Secret. A finished Job is \
                  suspended. Each claim binds to its old volume, or stays pending; the warnings say what that volume \
                  needs. The result has the content of Secrets.",
        search: &[
            "kubernetes",
            "kubectl",
            "k8s",
            "namespace",
            "deleted",
            "undelete",
            "restore",
            "manifests",
            "helm",
            "velero",
        ],
        target: OperationTarget::ClusterOrFile,
        read_at: &["db"],
        row_noun: "objects",
        examples: &[
            example!("Export a namespace from a snapshot", namespace = "shop", db = "backup.db"),
            example!(
                "Export a deleted namespace from the last backup that has it",
                namespace = "shop",
                db = "/backups",
                search_backups = true
            ),
        ],
        ..READS
    };
    const CONDENSE: fn(Value) -> Value = |items| {
        Value::Record(Record::from_iter([("apiVersion", "v1".into()), ("kind", "List".into()), ("items", items)]))
    };
    type Args = Args;
    type Report = VariableRows;

    async fn run(ctx: &CallContext<'_>, args: Args) -> Result<VariableRows> {
        check_path_part("namespace", &args.namespace)?;
        if !args.search_backups {
            return export_namespace(ctx, &args).await;
        }

        match Box::pin(ObjectSearch::for_namespace(&args.namespace, args.prefix.as_deref()).find_file(ctx)).await? {
            Some(file) => export_namespace(&ctx.with_file(file), &args).await,
            None => Err(ExportRefused::InNoBackup { namespace: escape_word(&args.namespace) }.into()),
        }
    }
}

async fn export_namespace(ctx: &CallContext<'_>, args: &Args) -> Result<VariableRows> {
    let recorded = find_recorded_revision(ctx, args.revision, args.at).await?;
    let revision = args.revision.or(recorded.map(|recorded| recorded.revision.0));
    let request = ScopeRequest::new(None, args.prefix.clone(), revision, args.serializable)?;

    let stored = StoredNamespace::read(ctx, request, &args.namespace).await?;
    if let Some(recorded) = recorded {
        for prefix in &stored.prefixes {
            let keys = KeySelection::Prefix(KeyBytes(format!("{prefix}/").into_bytes()));
            let is_exported = |key: &[u8]| {
                stored.parse_key(key).is_some_and(|key| !["events", "leases", VOLUMES].contains(&key.resource))
            };
            recorded.require_exact(ctx, &keys, &is_exported).await?;
        }
    }
    let created = check_namespace(&stored, args)?;

    let mut decoder = ObjectDecoder { ctx, failures: Vec::new() };
    let (volumes, objects): (Vec<_>, Vec<_>) = stored.iter_values().partition(|(key, _)| key.resource == VOLUMES);
    let (events, objects): (Vec<_>, Vec<_>) = objects.into_iter().partition(|(key, _)| key.resource == "events");
    let objects = objects.into_iter().filter_map(|(key, value)| decoder.decode(key, value)).collect_vec();

    let claims = objects.iter().filter(|object| object.resource == "persistentvolumeclaims");
    let claimed: std::collections::HashSet<_> = claims.filter_map(|claim| find_claimed_volume(&claim.fields)).collect();
    let volumes = volumes.into_iter().filter(|(key, _)| claimed.contains(key.name));
    let volumes = volumes.filter_map(|(key, value)| Some((key.name.to_owned(), decoder.decode(key, value)?))).collect();
    decoder.check_failures(args.skip_unreadable)?;

    let mut export = NamespaceExport::build(&args.namespace, objects, volumes);
    if !events.is_empty() {
        export.omitted.insert("Event".to_owned(), events.len());
    }
    ctx.notify(summarize(&export, &args.namespace, created));
    export.warnings.into_iter().for_each(|warning| ctx.warn(warning));
    Ok(VariableRows(export.objects))
}

/// Returns when the namespace was created, which shows whether a tool has made a new one since the deletion.
fn check_namespace(stored: &StoredNamespace, args: &Args) -> Result<Option<UtcTimestamp>> {
    let namespace = escape_word(&args.namespace);
    let key = quote_argument(&format!(
        "{}/{NAMESPACES}/{}",
        stored.prefixes.first().map_or("", String::as_str),
        args.namespace
    ));

    let found = stored.iter_values().filter(|(key, _)| key.resource == NAMESPACES).collect_vec();
    let metadata = match found[..] {
        [] => return Err(ExportRefused::Missing { namespace, key }.into()),
        [(_, (value, _))] => read_metadata(value).unwrap_or_default(),
        _ => {
            let problem = "is required, because the namespace exists in several Kubernetes clusters";
            let help = format!("pass one of {}", stored.prefixes.iter().map(|prefix| escape_word(prefix)).join(", "));
            return Err(BadArgument::invalid("prefix", problem, help).into());
        }
    };

    if let Some(since) = metadata.deleting.filter(|_| !args.allow_terminating) {
        return Err(ExportRefused::Terminating { namespace, since: format_minutes(since.0), key }.into());
    }
    Ok(metadata.created)
}

fn summarize(export: &NamespaceExport, namespace: &str, created: Option<UtcTimestamp>) -> String {
    let age = created.map(|time| format!(", which was created at {}", format_minutes(time.0))).unwrap_or_default();
    let count = format_count(export.objects.len(), "object");
    let summary = format!("Exported {count} of the namespace {}{age}.", escape_word(namespace));
    if export.omitted.is_empty() {
        return summary;
    }

    let omitted = export.omitted.iter().map(|(kind, count)| format!("{} ({count})", escape_word(kind))).join(", ");
    format!("{summary} Left out, because they come back by themselves or have ended: {omitted}.")
}

struct ObjectDecoder<'d> {
    ctx: &'d CallContext<'d>,
    /// The objects that cannot be decoded, each with the code and the reason.
    failures: Vec<(String, &'static str, String)>,
}

impl ObjectDecoder<'_> {
    fn decode(&mut self, key: ObjectKey<'_>, (value, revision): &VersionedValue) -> Option<NamedObject> {
        let label = label_object(key.resource, key.name);
        let object = match read_object(value, *revision).map_err(Error::from) {
            Ok(object) => object,
            Err(error) => {
                self.failures.push((label, error.code(), error.to_string()));
                return None;
            }
        };

        match &object.omission {
            Some(omission @ OmittedFields::Newer(_)) => {
                self.ctx.warn(format!("{label}: {}", describe_omission(omission)))
            }
            Some(OmittedFields::UnknownKind { .. }) => {
                let reason = "this version of etcdsh does not know the kind".to_owned();
                self.failures.push((label, etcdsh_base::codes::OBJECT_UNREADABLE, reason));
                return None;
            }
            None => {}
        }
        Some(NamedObject { resource: key.resource.to_owned(), name: key.name.to_owned(), fields: object.fields })
    }

    fn check_failures(self, may_skip: bool) -> Result<(), ExportRefused> {
        let Some((_, code, _)) = self.failures.first() else { return Ok(()) };

        // Without them, the user must know all names.
        let groups = self.failures.iter().map(|(label, _, reason)| (reason, label.clone())).into_group_map();
        let join = |labels: &[String]| if may_skip { labels.join(", ") } else { join_first_words(labels) };
        let objects = groups.iter().sorted().map(|(reason, labels)| format!("{} ({reason})", join(labels))).join("; ");
        if !may_skip {
            return Err(ExportRefused::Unreadable { objects, code });
        }

        self.ctx.warn(format!("the list lacks {objects}"));
        Ok(())
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "key_not_found")]
enum ExportRefused {
    #[error("there is no namespace {namespace} in these data")]
    #[help(
        "if it was deleted, pass `--db LOCATION --search-backups`, or an earlier `--revision`; `history {key}` shows \
         the revisions that are not compacted"
    )]
    Missing { namespace: String, key: String },
    #[error("no backup has the namespace {namespace} before its deletion")]
    #[help("check the name with `kube list namespaces --db FILE`")]
    InNoBackup { namespace: String },
    #[error("the deletion of the namespace {namespace} began at {since}, so some of its objects may be gone")]
    #[help(
        "pass `--db LOCATION --search-backups`, or the `--revision` before that change in `history {key}`. To export \
         the remaining objects, pass `--allow-terminating`"
    )]
    Terminating { namespace: String, since: String, key: String },
    #[error("the export would lack {objects}")]
    #[info(code = *code)]
    #[help("`kube get` of such an object says how to get it back. To export the others, pass `--skip-unreadable`")]
    Unreadable { objects: String, code: &'static str },
}
