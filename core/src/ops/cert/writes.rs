//! What `cert issue`, `member put-file` and their undo share: a plan that writes whole files.

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_change::actions::PutFiles;
use etcdsh_change::actions::certificates::{find_tls_host, submit_replacements};
use etcdsh_change::engine::ClusterChanged;
use etcdsh_change::plan::resume::list_begun;
use etcdsh_change::{ChangeOptions, ChangeReport, complete_plan};
use etcdsh_client::rpc::CertificateFacts;
use etcdsh_host::EtcdSettings;
use etcdsh_host::tls_files::{FileContent, FileWrite, TlsHost};
use etcdsh_observe::call::context::ResumeState;
use etcdsh_observe::local_history::runs::{find_last_resume, find_run};
use itertools::Itertools;

use super::files::ClusterFiles;
use crate::ops::prelude::*;
use crate::ops::setting::rollout::find_host;

pub(in crate::ops) const PUBLIC: u32 = 0o644;
pub(in crate::ops) const PRIVATE: u32 = 0o600;

pub(super) fn parse_certificates(content: Option<&FileContent>) -> Vec<CertificateFacts> {
    content.map(|content| CertificateFacts::parse_pem(&content.to_text())).unwrap_or_default()
}

pub(super) fn to_pem(certificates: &[CertificateFacts]) -> FileContent {
    FileContent::new(certificates.iter().map(CertificateFacts::to_pem).join(""))
}

/// A write, with the member on whose host it is; none for this host.
pub(super) struct PlacedWrite {
    member: Option<String>,
    machine: String,
    pub(super) file: FileWrite,
    /// What the file contains, in words.
    about: String,
}

/// A file with the content that it should have; none to remove it.
pub(in crate::ops) struct WantedFile<'w> {
    pub(in crate::ops) path: &'w str,
    pub(in crate::ops) content: Option<FileContent>,
    /// The mode of a new file, unless it has a private key.
    pub(in crate::ops) mode: u32,
    pub(in crate::ops) about: String,
}

#[derive(Default)]
pub(in crate::ops) struct PlannedWrites(Vec<PlacedWrite>);

impl PlannedWrites {
    pub(super) fn find(&self, host: &TlsHost, real_path: &str) -> Option<&FileWrite> {
        let machine = host.machine_name();
        self.0.iter().find(|placed| placed.machine == machine && placed.file.path == real_path).map(|it| &it.file)
    }

    /// Reads a file as this plan, and the earlier steps of a dry run, would leave it.
    pub(in crate::ops) async fn read(
        &self,
        ctx: &CallContext<'_>,
        host: &TlsHost,
        path: &str,
    ) -> Result<Option<FileContent>> {
        let path = host.resolve_path(ctx, path).await?;
        if let Some(planned) = self.find(host, &path) {
            return Ok(planned.content.clone());
        }

        let real = host.read_content(ctx, &path).await?;
        Ok(match ctx.prediction {
            Some(prediction) => prediction.predict_file(&host.machine_name(), &path, real),
            None => real,
        })
    }

    /// Plans a write, unless the file has that content.
    pub(in crate::ops) async fn add(
        &mut self,
        ctx: &CallContext<'_>,
        member: Option<&str>,
        wanted: WantedFile<'_>,
    ) -> Result<()> {
        let host = find_tls_host(ctx, member)?;
        let path = host.resolve_path(ctx, wanted.path).await?;
        let current = self.read(ctx, &host, &path).await?;
        if current == wanted.content {
            return Ok(());
        }
        if self.find(&host, &path).is_some() {
            return Err(FileWriteRefused::Twice { path: escape_word(&path), place: host.machine_name() }.into());
        }

        let [before, after] = [&current, &wanted.content].map(|content| content.as_ref().map(FileContent::checksum));
        let mut file = FileWrite {
            path,
            before,
            after,
            mode: wanted.mode,
            owner: None,
            resets_access: false,
            content: wanted.content,
        };
        choose_access(ctx, member, wanted.path, &mut file).await?;

        let member = member.map(str::to_owned);
        self.0.push(PlacedWrite { member, machine: host.machine_name(), file, about: wanted.about });
        Ok(())
    }

    /// Writes the files, in one step for each member, or reports that as a dry run.
    pub(in crate::ops) async fn run(
        self,
        ctx: &CallContext<'_>,
        operation: &'static str,
        cluster: &ClusterFiles,
        given: Record,
        options: &ChangeOptions,
    ) -> Result<ChangeReport> {
        let view = &cluster.facts.view;
        let mut plan = ChangePlan::new(operation, view);

        for member in self.0.iter().map(|placed| &placed.member).unique() {
            let own = self.0.iter().filter(|placed| placed.member == *member).collect_vec();
            let describe = |placed: &&PlacedWrite| format!("{}: {}", escape_word(&placed.file.path), placed.about);
            let files = own.iter().map(|placed| placed.file.clone()).collect();
            plan = plan.with_step(PutFiles { member: member.clone(), files }, own.iter().map(describe).join("; "));
        }
        complete_plan(&mut plan, view, given, options);

        let mut report = Box::pin(submit_replacements(ctx, plan, &cluster.facts, options)).await?;
        if report.changed && self.0.iter().any(|placed| placed.file.before.is_some()) {
            report.summary += "\nThe old files are kept beside the new ones, as .*.before-*.";
        }
        let is_written = |path: &super::files::PlacedFile| self.find(&path.host, &path.file.path).is_some();
        if report.ok && cluster.files.iter().any(|it| it.member.is_some() && it.file.role.is_ca() && is_written(it)) {
            report.summary += "\nThe members keep the CAs that they have loaded until `rolling-restart`.";
        }
        if report.changed
            && operation != "change undo"
            && self.0.iter().any(|placed| placed.member.is_some())
            && let Some(id) = &report.change_id
        {
            report.summary += &format!("\nUndo: `change undo {id}`");
        }
        Ok(report)
    }
}

/// Gives a write its mode and its owner. `given` is its path with symbolic links.
///
/// | file | mode | owner |
/// | --- | --- | --- |
/// | a private key that is new, or replaces a file that all may read | 600 | etcd's user, on a member's host |
/// | another new file that a setting names | its own | etcd's user |
/// | another new file | its own | that of its directory |
/// | any other | stays | stays |
async fn choose_access(ctx: &CallContext<'_>, member: Option<&str>, given: &str, file: &mut FileWrite) -> Result<()> {
    let host = find_tls_host(ctx, member)?;
    let is_key = file.content.as_ref().is_some_and(|content| content.to_text().contains("PRIVATE KEY-----"));
    file.resets_access = is_key && file.before.is_some() && host.is_public(ctx, &file.path).await?;
    if file.before.is_some() && !file.resets_access {
        return Ok(());
    }
    if is_key {
        file.mode = PRIVATE;
    }

    if let Some(name) = member {
        let driver = find_host(ctx, name)?;
        let is_named = |settings: EtcdSettings| settings.names_file(given) || settings.names_file(&file.path);
        if is_key || driver.read_next_settings(ctx).await.is_ok_and(is_named) {
            file.owner = driver.find_file_owner(ctx, file.mode & 0o004 == 0).await?;
            return Ok(());
        }
    }
    file.owner = host.find_usual_owner(ctx, file).await?;
    Ok(())
}

/// What reverts the writes of a run on the members' hosts. Local files stay, because they may be the only copy of a CA.
pub(crate) struct FileReversal {
    run: ResumeState,
    pub(crate) operation: String,
    steps: Vec<PutFiles>,
}

impl FileReversal {
    /// Returns none unless the run has begun to write files on a member's host.
    pub(crate) fn find(dirs: &CallerDirs, id: &str) -> Option<Self> {
        let record = find_last_resume(&dirs.state, find_run(&dirs.state, id).ok()?);
        let run = ResumeState::load(&dirs.state, &record);

        let mut steps = Vec::new();
        for (action, _) in list_begun(&run) {
            if let ChangeAction::PutFiles(step @ PutFiles { member: Some(_), .. }) = action {
                steps.push(step);
            }
        }
        if steps.is_empty() { None } else { Some(FileReversal { run, operation: record.operation, steps }) }
    }

    pub(crate) async fn run(
        self,
        ctx: &CallContext<'_>,
        given: Record,
        options: &ChangeOptions,
    ) -> Result<ChangeReport> {
        let cluster = ClusterFiles::read_if_possible(ctx).await?;
        let found = cluster.facts.view.cluster_id;
        if self.run.cluster_id != found {
            return Err(ClusterChanged { planned: self.run.cluster_id, found }.into());
        }

        let writes = ctx.run_cancellable(self.plan_writes(ctx)).await.map_err(Error::mark_not_sent)?;
        writes.run(ctx, "change undo", &cluster, given, options).await
    }

    async fn plan_writes(&self, ctx: &CallContext<'_>) -> Result<PlannedWrites> {
        let mut writes = PlannedWrites::default();
        for (PutFiles { member, .. }, versions) in self.list_versions(ctx)? {
            let host = find_tls_host(ctx, member.as_deref())?;
            let place = host.machine_name();
            let Some(file) = versions.last() else { continue };

            let current = writes.read(ctx, &host, &file.path).await?.map(|content| content.checksum());
            if current == file.before {
                continue;
            }
            if versions.iter().all(|version| current != version.after) {
                return Err(FileWriteRefused::Edited { path: escape_word(&file.path), place }.into());
            }

            let backup = file.find_backup();
            let content = match &backup {
                Some(backup) => host.read_content(ctx, backup).await?,
                None => None,
            };
            if content.as_ref().map(FileContent::checksum) != file.before {
                let path = escape_word(&backup.unwrap_or_default());
                return Err(FileWriteRefused::NoCopy { path, place }.into());
            }

            let about = if content.is_some() { "its old content" } else { "is removed, as it was new" }.to_owned();
            writes
                .add(ctx, member.as_deref(), WantedFile { path: &file.path, content, mode: file.mode, about })
                .await?;
        }
        Ok(writes)
    }

    /// Lists the writes of each file, the newest first. A resumed run may have written a file again.
    fn list_versions(&self, ctx: &CallContext<'_>) -> Result<Vec<(&PutFiles, Vec<&FileWrite>)>> {
        let mut files = BTreeMap::new();
        for step in &self.steps {
            let machine = find_tls_host(ctx, step.member.as_deref())?.machine_name();
            for file in &step.files {
                files.entry((machine.clone(), &file.path)).or_insert((step, Vec::new())).1.push(file);
            }
        }
        Ok(files.into_values().collect())
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "disk_changed", sent = SendState::Never)]
enum FileWriteRefused {
    #[error("{path} on {place} would get two different contents")]
    #[info(code = "file_exists")]
    #[help("give each file a path of its own")]
    Twice { path: String, place: String },
    #[error("{path} on {place} was changed after that run")]
    #[help("undo the later change first, or write the file that you want with `member put-file`")]
    Edited { path: String, place: String },
    #[error("the copy {path} on {place} is missing or was edited")]
    #[help("write the file that you want with `member put-file`")]
    NoCopy { path: String, place: String },
}
