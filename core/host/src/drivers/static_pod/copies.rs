//! Copies of a manifest in the kubelet's directory. The kubelet reads every file there, and runs only one for each pod.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::units::{escape_word, quote_argument};

use super::manifest_text::parse_settings;
use super::{StaticPodDriver, split_path};
use crate::settings::EtcdSettings;
use crate::settings::manifest::Manifest;
use crate::{MemberLocation, ProcessControl, StartObstacle};

impl StaticPodDriver {
    /// Lists the other files with the same pod or the same data directory, each with its text.
    pub(super) async fn list_copies(&self, ctx: &CallerContext<'_>) -> Result<Vec<(String, String)>> {
        let (directory, own) = split_path(&self.manifest);
        let names = self.site.machine.list_dir(ctx, directory).await??.unwrap_or_default();
        let own_dir = &self.resolve_dirs(ctx).await?.data;
        let own_pod = identify_pod(&self.read_manifest(ctx).await?);

        let mut copies = Vec::new();
        for name in names.iter().filter(|name| *name != own && !name.starts_with('.')) {
            let path = format!("{directory}/{name}");
            // Something unreadable, such as a directory, is not a manifest.
            let text = self.site.machine.run_query(ctx, &["cat", "--", &path]).await?.stdout_text();

            let is_same_pod = own_pod.is_some() && identify_pod(&text) == own_pod;
            if is_same_pod || self.read_host_settings(ctx, &text).await.find_dir("data-dir") == Some(own_dir) {
                copies.push((path, text));
            }
        }
        Ok(copies)
    }

    pub(super) async fn list_copy_obstacles(&self, ctx: &CallerContext<'_>) -> Result<Vec<StartObstacle>> {
        let copies = self.list_copies(ctx).await?;
        if copies.is_empty() {
            return Ok(Vec::new());
        }

        let process = self.find_process(ctx).await?;
        let is_running = |text: &str| process.as_ref().is_some_and(|it| has_flags(&it.settings, &parse_settings(text)));
        let runs_original = is_running(&self.read_manifest(ctx).await?);
        let outside = quote_argument(split_path(split_path(&self.manifest).0).0);

        let describe = |(path, text): &(String, String)| {
            let verb = if is_running(text) && !runs_original { "runs" } else { "can run" };
            let original = escape_word(split_path(&self.manifest).1);
            let problem = format!("the kubelet {verb} the copy {} instead of {original}", escape_word(path));
            StartObstacle::new(None, problem, format!("run `mv -b {} {outside}`", quote_argument(path)))
        };
        Ok(copies.iter().map(describe).collect())
    }
}

/// Returns the namespace and the name of a pod.
fn identify_pod(text: &str) -> Option<[String; 2]> {
    let manifest = Manifest::parse(text).ok()?;
    let metadata = manifest.pod.get("metadata")?;
    Some([metadata.get_text("namespace").unwrap_or("default"), metadata.get_text("name")?].map(str::to_owned))
}

fn has_flags(process: &EtcdSettings, manifest: &EtcdSettings) -> bool {
    let [running, written] = [process, manifest].map(EtcdSettings::list_definitions);
    running.len() == written.len() && written.iter().all(|setting| running.contains(setting))
}
