//! Writes files on a host. It does not need the cluster.

use async_trait::async_trait;
use etcdsh_base::error::{Error, Result};
use etcdsh_base::screen::format_count;
use etcdsh_base::units::escape_word;
use etcdsh_base::value::Value;
use etcdsh_host::tls_files::FileWrite;
use etcdsh_observe::call::context::CallContext;
use etcdsh_observe::refusal::{RefusalCode, StepRefusal};
use etcdsh_observe::view::ClusterView;
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::actions::certificates::{find_tls_host, refuse_foreign_host};
use crate::actions::{Action, ActionTraits};
use crate::engine::{RunningStep, StepEffect};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutFiles {
    /// None for this host.
    pub member: Option<String>,
    pub files: Vec<FileWrite>,
}

#[async_trait(?Send)]
impl Action for PutFiles {
    /// No member goes down, and a file is replaced only if it has the expected content, so no lock is needed.
    fn traits(&self) -> ActionTraits {
        ActionTraits { needs_lock: false, ..ActionTraits::ON_HOSTS }
    }

    fn target_label(&self, _: &ClusterView) -> String {
        let files = match (&self.files[..], &self.member) {
            ([file], _) => escape_word(file.path.rsplit('/').next().unwrap_or_default()),
            (files, Some(_)) => format_count(files.len(), "file"),
            (files, None) => format_count(files.len(), "local file"),
        };
        files + &self.member.as_deref().map(|name| format!(" of {}", escape_word(name))).unwrap_or_default()
    }

    async fn check_host(&self, ctx: &CallContext<'_>, _: &ClusterView, _: &[RefusalCode]) -> Result<()> {
        find_tls_host(ctx, self.member.as_deref())?.precheck_files(ctx, &self.files).await
    }

    fn refuse(&self, view: &ClusterView, refusals: &mut Vec<StepRefusal>) {
        refusals.extend(refuse_foreign_host(view, self.member.as_deref()));
    }

    async fn perform(&self, step: &RunningStep<'_>) -> Result<StepEffect> {
        if self.files.iter().any(|file| file.after.is_some() && file.content.is_none()) {
            return Err(Error::internal("the step has no content"));
        }
        let host = find_tls_host(step.ctx, self.member.as_deref())?;
        host.put_files(&step.ctx.without_cancellation(), &self.files).await?;

        let backups = self.files.iter().filter_map(FileWrite::find_backup).collect_vec();
        let detail = backups.iter().map(|path| format!("an old file is {}", escape_word(path))).join("; ");
        let paths = self.files.iter().map(|file| Value::from(file.path.as_str())).collect();
        let backups = backups.into_iter().map(Value::Text).collect();
        Ok(StepEffect::with_fields(detail, [("files", Value::List(paths)), ("backups", Value::List(backups))]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::exhaustive::ActionSamples;

    impl ActionSamples for PutFiles {
        fn list_samples(_view: &ClusterView) -> Vec<Self> {
            let after = Some("1".to_owned());
            let file = FileWrite {
                path: "/a".into(),
                before: None,
                after,
                mode: 0o644,
                owner: None,
                resets_access: false,
                content: None,
            };
            vec![PutFiles { member: None, files: vec![file] }]
        }
    }
}
