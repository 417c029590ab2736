//! The log of a pod. A kubelet keeps those of the current container and of the one before it.

use etcdsh_base::error::Result;
use etcdsh_client::kubectl::Kubectl;
use itertools::Itertools;

use super::EtcdPod;

impl EtcdPod {
    pub(crate) async fn read_log_history(&self, kubectl: &Kubectl, count: usize) -> Result<String> {
        let tail = format!("--tail={count}");
        let current = ["logs", self.name(), "--container", self.container_name(), "--timestamps", &tail];
        let previous = [current.as_slice(), &["--previous"]].concat();

        let logs = match tokio::join!(kubectl.run(&previous, ""), kubectl.run(&current, "")) {
            (Ok(previous), Err(_)) if self.container_id().is_none() => vec![previous],
            (previous, current) => vec![previous.unwrap_or_default(), current?],
        };

        // Between two containers, both logs are the same. In place of a deleted one, there is a remark without a time.
        let lines = logs.iter().dedup().flat_map(|log| log.lines());
        Ok(lines.filter(|line| line.starts_with(|first: char| first.is_ascii_digit())).join("\n"))
    }
}
