//! The operation `put`.

use std::fs::File;
use std::io::Read;

use etcdsh_change::actions::PutKey;
use etcdsh_change::actions::write_keys::{check_mod_revision, refuse_large_value};
use etcdsh_change::has_predicted_write;
use etcdsh_change::plan::keys::{is_kubernetes_value, refuse_kubernetes_key};
use etcdsh_observe::call::context::ResumeState;
use etcdsh_observe::keys::{KubernetesUse, NewValue};

use crate::ops::keys::check_key;
use crate::ops::lease::{add_grant, check_ttl, choose_lease_id};
use crate::ops::prelude::*;

/// The default of etcd's `--max-request-bytes`.
const DEFAULT_MAX_REQUEST: usize = 1_572_864;
/// The maximum number of bytes read from a file or standard input, far above etcd's recommended limit of 10 MiB.
const MAX_INPUT: usize = 128 << 20;
/// The size of a request without its key and value.
const REQUEST_OVERHEAD: usize = 256;

args! {
    pub struct Args(
        /// Key to write.
        key: KeyBytes,
        /// Value: a string or bytes.
        value: Option<KeyBytes>,
    ) {
        /// File that contains the value. Its content is stored unchanged.
        file: Option<PathBuf>,
        /// Read the value from standard input. In Rhai, pass the value itself.
        stdin: bool,
        /// ID of a lease to attach, in hex. The key is deleted when the lease expires.
        lease: Option<LeaseId>,
        /// Attach a new lease with this time to live: a duration, or a number of seconds.
        ttl: Option<ElapsedTime>,
        /// Write only if the key still has this mod_revision; 0 if it must not exist.
        mod_revision: Option<i64>,
        /// Do nothing if the key already has this value and this lease, or no lease.
        if_different: bool,
        /// Save a snapshot first, so that the old value can be restored even after a compaction.
        snapshot_first: bool,
    }
}

pub(crate) struct PutInputs {
    pub(crate) args: Args,
    /// None if the key already has the value.
    pub(crate) new_value: Option<NewValue>,
}

pub(crate) struct PutOperation;

impl ClusterChange for PutOperation {
    const SPEC: OperationSpec = OperationSpec {
        name: "put",
        summary: "Write a key.",
        details: "The key is read first, and the value is written only if no other client has modified the key in \
                  between. The user therefore needs both read and write permission for the key.\n\n\
                  `change undo` can restore the old value until etcd compacts its history. The new value is never \
                  stored in a journal or log, so run an interrupted `put` again instead of resuming it.\n\n\
                  Kubernetes objects are refused; change them through the API server.",
        search: &["etcdctl", "write", "set", "store", "create", "update"],
        input: Some(PipedInput::Value),
        examples: &[
            example!("Write a string", key = "/config/limit", value = "10"),
            example!("Write the content of a file", key = "/config/ca", file = "ca.pem"),
            example!("Write a key that expires", key = "/alive/web1", value = "up", ttl = "1min"),
            example!("Write only a value that differs", key = "/config/limit", value = "10", if_different = true),
            example!("Show what would be overwritten", key = "/config/limit", value = "10", dry_run = true),
        ],
        value_names: &[("lease", "ID")],
        ..changes(Capability::Write)
    };
    type Args = Args;
    type Inputs = PutInputs;

    async fn read_inputs(ctx: &CallContext<'_>, view: &mut ClusterView, args: Args) -> Result<PutInputs> {
        let keys = KeySelection::Key(KeyBytes(check_key(args.key.clone())?));
        let value = match read_value(ctx, &args) {
            Err(error) if ctx.resume_state().is_some() => return Err(explain_resume(&keys, error)),
            value => value?,
        };
        if args.key.0.len() + value.len() + REQUEST_OVERHEAD > DEFAULT_MAX_REQUEST {
            let message =
                "etcd rejects requests over 1.5 MiB unless its --max-request-bytes has been raised".to_owned();
            ctx.send_event(&OperationEvent::Warning { message });
        }

        let (mut observed, current) = observe_keys(ctx, &keys).await?;
        if is_kubernetes_value(&value) {
            observed.kubernetes.get_or_insert(KubernetesUse::Object);
        }
        let is_done = match ctx.resume_state() {
            Some(state) => is_resumed_write_done(state, &keys, current.as_ref(), &value)?,
            None => {
                check_mod_revision(&args.key, args.mod_revision, observed.mod_revision)?;
                let is_same = current.is_some_and(|item| item.value == value && item.lease == args.lease);
                args.if_different && is_same && !has_predicted_write(ctx, &keys)
            }
        };

        let lease = choose_lease(ctx, &args).await?;
        view.inputs.keys = Some(observed);
        let new_value = if is_done { None } else { Some(NewValue { value: value.into(), lease }) };
        Ok(PutInputs { args, new_value })
    }

    fn plan(view: &ClusterView, PutInputs { args, new_value }: PutInputs) -> Result<ChangePlan> {
        let observed = view.inputs.keys.as_ref().ok_or_else(|| Error::internal("the key was not read"))?;
        let keys = KeySelection::Key(args.key.clone());
        let mut plan = ChangePlan::new(Self::SPEC.name, view)
            // The value is not stored in the journal. A file is read again.
            .with_resume_argument("value", Value::Null)
            .with_resume_argument("stdin", Value::Null);
        plan.refusals.extend(refuse_kubernetes_key(&keys, observed, None)?);

        let Some(new_value) = new_value else { return Ok(plan) };
        plan.new_value = Some(new_value.clone());
        let size = ByteSize::new(new_value.value.len() as u64);
        let reason = match observed.mod_revision {
            Some(revision) => format!("write {size}, replacing the value from revision {revision}"),
            None => format!("write {size}; the key does not exist yet"),
        };

        if args.snapshot_first {
            let action = SaveSnapshot { path: None, except: None };
            plan = plan.with_step(action, "keep a copy of the old value that survives a compaction");
        }
        if let (Some(id), Some(ttl)) = (new_value.lease, args.ttl) {
            plan = add_grant(plan, id, ttl);
        }

        let unchanged = observed.mod_revision.unwrap_or(Revision(0));
        Ok(plan.with_step(PutKey { key: args.key, unchanged, revision: observed.revision }, reason))
    }
}

/// Reads the value from the argument, the file or standard input. Exactly one is needed.
fn read_value(ctx: &CallContext<'_>, args: &Args) -> Result<Vec<u8>> {
    let refuse_argument = |argument, problem, help| Err(BadArgument::invalid(argument, problem, help).into());
    match (&args.value, &args.file, args.stdin) {
        (Some(value), None, false) => Ok(value.0.clone()),
        (None, Some(_), false) | (None, None, true) => {
            read_input(ctx, args.file.as_deref(), "value")?.ok_or_else(|| refuse_large_value(&args.key.0))
        }
        (None, None, false) => refuse_argument(
            "value",
            "is missing",
            "pass a value, `--file` or `--stdin`; for an empty value, pass an empty string",
        ),
        _ => refuse_argument("value", "is given more than once", "pass only one of a value, `--file` and `--stdin`"),
    }
}

/// Reads a file of any content, or else standard input. Returns none if it is too large.
pub(super) fn read_input(ctx: &CallContext<'_>, file: Option<&Path>, what: &'static str) -> Result<Option<Vec<u8>>> {
    let (argument, origin, content) = match (file, ctx.standard_input()) {
        (Some(path), _) => ("file", path.display().to_string(), read_file(path, MAX_INPUT)),
        (None, Some(input)) => {
            ("stdin", "standard input".to_owned(), tokio::task::block_in_place(|| input.read_up_to(MAX_INPUT + 1)))
        }
        (None, None) => {
            let problem = "is only available on the command line and in Nushell";
            let help = format!("pass the {what} as an argument, or use `--file`");
            return Err(BadArgument::invalid("stdin", problem, help).into());
        }
    };

    let content = content.map_err(|source| InputUnreadable { argument, what, origin, source })?;
    if content.len() > MAX_INPUT { Ok(None) } else { Ok(Some(content)) }
}

/// Reads a file. One over the limit is not read to its end.
fn read_file(path: &Path, limit: usize) -> std::io::Result<Vec<u8>> {
    let mut content = Vec::new();
    File::open(path)?.take(limit as u64 + 1).read_to_end(&mut content)?;
    Ok(content)
}

/// Returns the lease of the key: an existing one, or the one that the plan grants.
async fn choose_lease(ctx: &CallContext<'_>, args: &Args) -> Result<Option<LeaseId>> {
    match (args.lease, args.ttl) {
        (None, None) => Ok(None),
        (Some(lease), None) => {
            check_lease(ctx, lease).await?;
            Ok(Some(lease))
        }
        (None, Some(_)) if args.if_different => {
            let problem = "cannot be combined with `--ttl`, whose new lease always differs";
            Err(BadArgument::invalid("if_different", problem, "pass an existing lease with `--lease`").into())
        }
        (None, Some(ttl)) => {
            check_ttl(ttl)?;
            Ok(Some(choose_lease_id()))
        }
        (Some(_), Some(_)) => {
            Err(BadArgument::invalid("ttl", "cannot be combined with `--lease`", "pass only one of the two").into())
        }
    }
}

pub(super) async fn check_lease(ctx: &CallContext<'_>, lease: LeaseId) -> Result<()> {
    let cluster = ctx.require_cluster()?;
    let node = find_reader(cluster, ReadConsistency::Linearizable).await?;

    if !node.has_lease(lease, cluster.call_deadline()).await? {
        let problem = format!("refers to lease {lease}, which has expired or never existed");
        return Err(BadArgument::invalid("lease", problem, "run `lease list` to see the existing leases").into());
    }
    Ok(())
}

/// Returns whether the key already has the value that an interrupted run was to write.
///
/// # Errors
/// The key has some other value. Another client may have written it, so it must not be overwritten.
fn is_resumed_write_done(
    state: &ResumeState,
    keys: &KeySelection,
    current: Option<&KeyValue>,
    value: &[u8],
) -> Result<bool> {
    let planned = state.planned.iter().find_map(|step| step.get("unchanged").and_then(serde_json::Value::as_i64));
    if planned == Some(current.map_or(0, |item| item.mod_revision.0)) {
        return Ok(false);
    }

    match current {
        Some(item) if item.value == value => Ok(true),
        _ => Err(PutNotResumable { keys: keys.clone(), source: None }.into()),
    }
}

fn explain_resume(keys: &KeySelection, source: Error) -> Error {
    PutNotResumable { keys: keys.clone(), source: Some(source) }.into()
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the write of {} cannot be resumed: {}", keys.label(), self.reason())]
#[info(code = "not_resumable", sent = SendState::Never)]
#[help("run `history {key}` to see whether the value was written; if not, run `put {key} VALUE` again", key = keys.to_arguments())]
struct PutNotResumable {
    keys: KeySelection,
    source: Option<Error>,
}

impl PutNotResumable {
    fn reason(&self) -> &'static str {
        if self.source.is_some() {
            "the value is not stored in the journal"
        } else {
            "the key has been modified in the meantime"
        }
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("cannot read the {what} from {origin}")]
#[info(code = "file_unreadable", argument = *argument, sent = SendState::Never)]
#[help("check the path and its permissions")]
pub(super) struct InputUnreadable {
    pub(super) argument: &'static str,
    pub(super) what: &'static str,
    pub(super) origin: String,
    pub(super) source: std::io::Error,
}

#[cfg(test)]
mod tests {
    use etcdsh_base::test_errors::summarize_errors;
    use etcdsh_observe::fixtures::{build_view, build_voters};
    use etcdsh_observe::keys::ObservedKeys;

    use super::*;

    fn build_args(key: &str) -> Args {
        let key = KeyBytes(key.as_bytes().to_vec());
        let value = Some(KeyBytes(b"secret".to_vec()));
        Args {
            key,
            value,
            file: None,
            stdin: false,
            lease: None,
            ttl: None,
            mod_revision: None,
            if_different: false,
            snapshot_first: true,
        }
    }

    #[test]
    fn journal_has_no_value() {
        let mut view = build_view(build_voters(3));
        let first = vec![KeyBytes(b"/a".to_vec())];
        let mod_revision = Some(Revision(7));
        view.inputs.keys =
            Some(ObservedKeys { revision: Revision(9), count: 1, first, mod_revision, kubernetes: None });
        let new_value = Some(NewValue { value: b"secret"[..].into(), lease: None });
        let plan = PutOperation::plan(&view, PutInputs { args: build_args("/a"), new_value }).unwrap();
        assert!(
            matches!(plan.steps[1].action, ChangeAction::PutKey(PutKey { unchanged: Revision(7), .. })),
            "{plan:?}"
        );
        assert!(!serde_json::to_string(&plan).unwrap().contains("secret"));
        assert!(!format!("{plan:?}").contains("secret"));
    }

    #[test]
    fn resumed_write_never_overwrites_another_one() {
        let planned = vec![serde_json::json!({ "action": "put_key", "key": "/a", "unchanged": 7, "revision": 9 })];
        let state =
            ResumeState { run: "a".to_owned(), cluster_id: etcdsh_base::id::ClusterId(1), planned, steps: Vec::new() };
        let current = |revision: i64, value: &[u8]| KeyValue {
            key: b"/a".to_vec(),
            value: value.to_vec(),
            create_revision: Revision(1),
            mod_revision: Revision(revision),
            version: 1,
            lease: None,
        };
        let keys = KeySelection::Key(KeyBytes(b"/a".to_vec()));
        let is_done = |current: KeyValue| is_resumed_write_done(&state, &keys, Some(&current), b"new");
        assert!(!is_done(current(7, b"old")).unwrap());
        assert!(is_done(current(10, b"new")).unwrap());
        insta::assert_snapshot!(summarize_errors([is_done(current(10, b"other")).unwrap_err()]), @"
        not_resumable: /a
          help: `history /a` `put /a VALUE`
        ");
    }

    #[test]
    fn large_file_is_not_read_to_its_end() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), [0xff; 20]).unwrap();
        assert_eq!(read_file(file.path(), 5).unwrap().len(), 6);
        assert_eq!(read_file(file.path(), 50).unwrap(), [0xff; 20]);
    }
}
