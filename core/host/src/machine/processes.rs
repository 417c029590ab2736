//! The processes of a host. Its process table includes those of containers.

use std::time::Duration;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use itertools::Itertools;

use super::{HEAD_BYTES, HostMachine};
use crate::settings::{CONFIG_FILE, EtcdSettings};

/// A running etcd process.
#[derive(Debug, Clone)]
pub struct EtcdProcess {
    pub(crate) pid: String,
    /// The time since its start.
    pub(crate) age: Duration,
    /// Directories are paths as the process sees them.
    pub(crate) settings: EtcdSettings,
}

impl EtcdProcess {
    /// Returns the path that leads to a file of the process, also into a container.
    pub(crate) fn locate_file(&self, path: &str) -> String {
        format!("/proc/{}/{}/{path}", self.pid, if path.starts_with('/') { "root" } else { "cwd" })
    }
}

impl HostMachine {
    /// Returns the ID and age of the processes with one of these names, which commas separate.
    pub(crate) async fn list_processes(&self, ctx: &CallerContext<'_>, names: &str) -> Result<Vec<(String, Duration)>> {
        let words = ["ps", "-C", names, "-o", "pid,etimes"];
        let done = self.run_query(ctx, &words).await?;
        let text = done.stdout_text();

        // ps exits with 1 if there is no such process, and so does a sudo that refuses it. Only ps prints the heading.
        if done.code > 1 || !text.contains("PID") {
            return Err(self.command_error(&words, &done).into());
        }

        let rows = text.lines().skip(1).filter_map(|line| line.split_whitespace().next_tuple::<(_, _)>());
        Ok(rows.map(|(pid, age)| (pid.to_owned(), Duration::from_secs(age.parse().unwrap_or_default()))).collect())
    }

    /// Reads the settings of etcd processes. One command reads all of them: there may be many. Those that have ended
    /// are omitted.
    pub(crate) async fn read_processes(
        &self,
        ctx: &CallerContext<'_>,
        listed: Vec<(String, Duration)>,
    ) -> Result<Vec<EtcdProcess>> {
        if listed.is_empty() {
            return Ok(Vec::new());
        }

        let paths = listed.iter().flat_map(|(pid, _)| ["cmdline", "environ"].map(|file| format!("/proc/{pid}/{file}")));
        let paths: Vec<String> = paths.collect();

        // head always reads the first file. Without it, a sudo that refuses head would look like processes that have
        // ended.
        let mut words = vec!["head", "-v", "-c", HEAD_BYTES, "--", "/dev/null"];
        words.extend(paths.iter().map(String::as_str));
        let done = self.run_query(ctx, &words).await?;
        let text = done.stdout_text();
        if text.is_empty() {
            return Err(self.command_error(&words, &done).into());
        }

        let mut processes = Vec::new();
        for (pid, age) in listed {
            let Some(line) = find_process_file(&text, &pid, "cmdline") else { continue };
            let settings = EtcdSettings::from_process(line, find_process_file(&text, &pid, "environ"));

            let mut process = EtcdProcess { pid, age, settings };

            if let Some(file) = process.settings.get(CONFIG_FILE).map(str::to_owned) {
                let mut config = self.run_query(ctx, &["cat", "--", &process.locate_file(&file)]).await?;
                if config.code != 0 && file.starts_with('/') {
                    config = self.run_query(ctx, &["cat", "--", &file]).await?;
                }
                process.settings.add_config_bytes(&file, &config.stdout);
            }
            processes.push(process);
        }
        Ok(processes)
    }
}

/// Finds a file of a process in the output of `head -v`, unless it is empty.
fn find_process_file<'o>(output: &'o str, pid: &str, file: &str) -> Option<&'o str> {
    let (_, rest) = output.split_once(&format!("\n==> /proc/{pid}/{file} <==\n"))?;
    rest.split("\n==> /proc/").next().filter(|content| !content.is_empty())
}
