//! Takes back temporary start settings at the end of a run, on all hosts that it has worked on. They may be from an
//! interrupted run, or from an earlier release.

use std::collections::BTreeSet;

use etcdsh_base::concurrent::join_all;
use etcdsh_base::units::escape_word;
use etcdsh_host::{DataOwner, KeptSettings};
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::hosts::find_driver;

use super::Executor;
use crate::actions::{AwaitHealthy, ChangeAction, MemberSelector};

impl Executor<'_> {
    /// The change has succeeded, so a failure is only a warning.
    pub(super) async fn remove_start_settings(&self) {
        // Pods get no start settings, and a look at their disks would create access pods.
        if self.closures.has_closure() || self.cluster.profile().statefulset().is_some() {
            return;
        }

        join_all(self.list_changed_hosts().into_iter().map(|name| clean_host(self.ctx, name))).await;
    }

    fn list_changed_hosts(&self) -> BTreeSet<&str> {
        let restored = self.restore.iter().flat_map(|restore| &restore.members);
        let mut names: BTreeSet<&str> = restored.map(|member| member.spec.name.as_str()).collect();

        for action in self.plan().actions().filter(|action| !self.is_skipped(action)) {
            match action {
                ChangeAction::Recovery(step) => names.extend(step.members().iter().map(String::as_str)),
                // In a resumed run, this may be the only step that is left of a join.
                ChangeAction::AwaitHealthy(AwaitHealthy { who: MemberSelector::At { name, .. } }) => {
                    names.insert(name);
                }
                _ => names.extend(action.host_name()),
            }
        }
        names
    }
}

async fn clean_host(ctx: &CallContext<'_>, name: &str) {
    let Ok(Some(host)) = find_driver(ctx, name) else { return };
    // Only a WAL makes etcd ignore these settings. A host without one, such as a retired one, needs its guard.
    if !matches!(host.read_owner(ctx).await, Ok(DataOwner::Member { .. })) {
        return;
    }

    let name = escape_word(name);
    match host.remove_start_settings(ctx).await {
        Ok(None) => {}
        Ok(Some(KeptSettings { file, settings })) => ctx.notify(format!(
            "{name} keeps {} in {file}, so that it starts as this member, and never as a new cluster",
            settings.join(" and ")
        )),
        Err(error) => ctx.warn(format!(
            "{name} may keep temporary start settings until the next change on its host: {}",
            error.to_single_line()
        )),
    }
}
