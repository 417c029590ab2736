//! The logs of a static pod. A kubelet keeps a file for each container, until it deletes that container.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;

use super::{POD_LOGS, StaticPodDriver, parse_number, split_path};
use crate::logs::line::split_log_prefix;
use crate::settings::manifest::Manifest;

impl StaticPodDriver {
    /// Reads the files from the newest on, until they have enough lines. Of the rotated ones, the last is not
    /// compressed.
    pub(super) async fn read_container_logs(&self, ctx: &CallerContext<'_>, count: usize) -> Result<String> {
        if let Some(file) = &self.site.log {
            return self.site.read_file_end(ctx, file, count).await;
        }

        let mut text = String::new();
        for file in self.list_log_files(ctx, "*.log*").await?.iter().rev() {
            let missing = count.saturating_sub(text.lines().count());
            let is_compressed = matches!(file.rsplit('.').next(), Some("gz" | "tmp"));
            if missing > 0 && !is_compressed {
                text.insert_str(0, &self.site.read_file_end(ctx, file, missing).await?);
            }
        }
        Ok(text)
    }

    pub(super) async fn read_log_file(&self, ctx: &CallerContext<'_>, file: &str) -> Result<Vec<String>> {
        let lines = self.site.machine.read_last_lines(ctx, file).await?;
        Ok(lines.iter().map(|line| split_log_prefix(line).1.to_owned()).collect())
    }

    pub(super) async fn find_log_file(&self, ctx: &CallerContext<'_>) -> Result<Option<String>> {
        if let Some(file) = &self.site.log {
            return Ok(Some(file.clone()));
        }
        Ok(self.list_log_files(ctx, "*.log").await?.pop())
    }

    async fn list_log_files(&self, ctx: &CallerContext<'_>, pattern: &str) -> Result<Vec<String>> {
        let words = ["find", POD_LOGS, "-name", pattern, "-printf", "%T@ %p\n"];
        let found = self.site.machine.run_query(ctx, &words).await?.stdout_text();
        Ok(select_pod_logs(&self.read_manifest(ctx).await?, &found).unwrap_or_default())
    }
}

/// Selects the logs of etcd's container, the oldest first, from lines with a time and a path that ends in
/// `NAMESPACE_NAME-NODE_UID/CONTAINER/FILE`.
pub(super) fn select_pod_logs(manifest: &str, found: &str) -> Option<Vec<String>> {
    let manifest = Manifest::parse(manifest).ok()?;
    let metadata = manifest.pod.get("metadata")?;
    let prefix = format!("{}_{}-", metadata.get_text("namespace").unwrap_or("default"), metadata.get_text("name")?);
    let container = manifest.container.get_text("name")?;

    let mut logs = Vec::new();
    for (time, path) in found.lines().filter_map(|line| line.split_once(' ')) {
        let (pod_dir, container_dir) = split_path(split_path(path).0);
        let Some((pod, uid)) = split_path(pod_dir).1.rsplit_once('_') else { continue };
        // A kubelet makes the UID of a static pod from a hash. Those of an API server have dashes.
        let is_static = !uid.contains('-') || metadata.get_text("uid") == Some(uid);
        if is_static && pod.starts_with(&prefix) && container_dir == container {
            logs.push((pod.len(), parse_number(time), path));
        }
    }

    // All static pods end with the same node, so a longer name is that of another one, such as `etcd-events`.
    let shortest = logs.iter().map(|(length, ..)| *length).min()?;
    logs.retain(|(length, ..)| *length == shortest);
    logs.sort_by(|(_, one, _), (_, other, _)| one.total_cmp(other));
    Some(logs.into_iter().map(|(.., path)| path.to_owned()).collect())
}
