//! The writes that etcd would reject. Only a dry run looks for them, because a real run gets etcd's own response.

use etcdsh_base::codes;
use etcdsh_base::error::{ErrorInfo, Result};
use etcdsh_base::units::KeyBytes;
use etcdsh_client::rpc::{AlarmKind, ReadConsistency, covers_range, find_reader};
use etcdsh_observe::ClusterView;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::diagnosis::facts::list_full_members;
use etcdsh_observe::keys::KeySelection;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal, refusal};
use etcdsh_storage::format::schema::{KeyAccess, PermissionRecord};

use crate::{ChangeAction, ChangePlan};

/// The size of the smallest transaction, without its key and value.
const TRANSACTION_OVERHEAD: usize = 30;
/// A size that is not worth a probe.
const SMALL_REQUEST: usize = 1024;

/// What decides whether etcd accepts the writes of a plan.
#[derive(Default)]
struct PlannedWrites<'p> {
    /// None if the user may write all keys.
    permissions: Option<Vec<&'p PermissionRecord>>,
    /// The first keys that the user may not write.
    denied: Option<String>,
    /// The size of the largest request, and its key.
    largest: Option<(usize, String)>,
    needs_space: bool,
}

impl PlannedWrites<'_> {
    fn add_plan(&mut self, plan: &ChangePlan) -> Result<()> {
        for action in plan.actions() {
            match action {
                ChangeAction::PutKey(put) => {
                    self.add_key(put.key.clone(), plan.new_value.as_ref().map(|new| &*new.value));
                }
                ChangeAction::ApplyTransaction(apply) => {
                    for edit in apply.transaction.edits() {
                        self.add_key(KeyBytes(edit.key.clone()), edit.value.as_deref());
                    }
                }
                ChangeAction::DeleteKeys(deletion) => self.check_permission(&deletion.keys),
                ChangeAction::RestoreKeys(_) | ChangeAction::GrantLease(_) => self.needs_space = true,
                _ => {}
            }
        }

        if let Some(difference) = &plan.difference {
            let mut edits = difference.edits.read_edits()?;
            while let Some(edit) = edits.read_edit()? {
                self.add_key(KeyBytes(edit.key), edit.value.as_deref());
            }
        }
        Ok(())
    }

    fn add_key(&mut self, key: KeyBytes, value: Option<&[u8]>) {
        let key = KeySelection::Key(key);
        self.check_permission(&key);

        let Some(value) = value else { return };
        self.needs_space = true;
        // The condition has the key too.
        let size = 2 * key.first_key().len() + value.len() + TRANSACTION_OVERHEAD;
        if self.largest.as_ref().is_none_or(|(largest, _)| size > *largest) {
            self.largest = Some((size, key.label()));
        }
    }

    fn check_permission(&mut self, keys: &KeySelection) {
        let Some(permissions) = &self.permissions else { return };
        if self.denied.is_some() {
            return;
        }

        let mut ranges = keys.list_ranges().into_iter();
        if let Some((key, end)) = ranges.find(|(key, end)| !covers_range(permissions, KeyAccess::Write, key, end)) {
            self.denied = Some(if end.is_empty() { KeySelection::Key(KeyBytes(key)).label() } else { keys.label() });
        }
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("etcd would reject the request: {cause}")]
#[info(code = *code)]
#[help("{remedy}")]
pub(crate) struct WriteRejection {
    /// The code of etcd's own response.
    code: &'static str,
    cause: String,
    remedy: &'static str,
}

impl WriteRejection {
    pub(crate) fn to_refusal(&self) -> StepRefusal {
        refusal(RefusalCode::ServerWouldRefuse, self.to_string(), self.remedy)
    }
}

/// Predicts a missing permission, a value that is too large, and an exceeded quota.
pub(crate) async fn predict_rejections(
    ctx: &CallContext<'_>,
    view: &ClusterView,
    plan: &ChangePlan,
) -> Result<Vec<WriteRejection>> {
    let is_write = |action: &ChangeAction| action.traits().writes_keys || matches!(action, ChangeAction::GrantLease(_));
    if !view.confirmed || !plan.actions().any(is_write) {
        return Ok(Vec::new());
    }

    let cluster = ctx.require_cluster()?;
    let node = find_reader(cluster, ReadConsistency::Linearizable).await?;
    let permissions = node.read_own_permissions(cluster.call_deadline()).await;
    let mut writes = PlannedWrites { permissions: permissions.as_ref().map(Vec::from_iter), ..Default::default() };
    writes.add_plan(plan)?;

    let mut rejections = Vec::new();
    if let Some(keys) = writes.denied {
        let cause = format!("the user may not write {keys}");
        let remedy = "give one of the user's roles that permission with `role grant`";
        rejections.push(WriteRejection { code: codes::PERMISSION_DENIED, cause, remedy });
    }

    if let Some((size, key)) = writes.largest
        && size > SMALL_REQUEST
        && node.is_too_large(size, cluster.call_deadline()).await
    {
        let cause = format!("the value of {key} is too large for its --max-request-bytes");
        let remedy = "store a smaller value, or split it over several keys";
        rejections.push(WriteRejection { code: codes::TOO_LARGE, cause, remedy });
    }

    let lack_space = |cause| WriteRejection { code: codes::NOSPACE, cause, remedy: "run `space recover` first" };
    if writes.needs_space && view.alarms.iter().any(|alarm| alarm.kind == AlarmKind::NoSpace) {
        rejections.push(lack_space("the cluster has a NOSPACE alarm".to_owned()));
    } else if writes.needs_space
        // An earlier step of the script may have freed the space.
        && !ctx.follows_dry_run
        && let Some(member) = list_full_members(ctx, view).await.first()
    {
        rejections.push(lack_space(format!("the database of {member} has reached its quota")));
    }
    Ok(rejections)
}
