//! Decides whether the cause of a member's last failed start remains. The log stays the same after a repair.

use std::time::Duration;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::codes;
use etcdsh_base::units::{UtcTimestamp, escape_word};
use etcdsh_storage::restore::WAL_SIZE;
use itertools::Itertools;

use super::StartObstacle;
use crate::data::etcd_user::UserEvidence;
use crate::logs::signatures::LogSignature;
use crate::machine::split_path;
use crate::settings::start_files::StartFile;
use crate::{ExitCause, MemberDriver, ProcessEnding, SettingEdit, SettingFiles, SupervisorKind, SupervisorReport};

/// The free space that a member needs to start: etcd allocates its next WAL file in advance.
const START_SPACE: u64 = 2 * WAL_SIZE;

const FIND_SECURITY_MODULE: &str = "find what else denies the access, because owners and modes allow it: SELinux \
    (`getenforce`, `ausearch -m avc`), AppArmor (`journalctl -k`), or a path restriction of its unit or container";

/// A start that has failed for a cause outside the member's data.
#[derive(Debug, Clone)]
pub struct FailedStart {
    pub(crate) signature: &'static LogSignature,
    /// The words of the log, with their count.
    pub(crate) quote: String,
    pub(crate) time: Option<UtcTimestamp>,
}

/// What the host shows of the cause of a failed start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartVerdict {
    Remains(StartObstacle),
    /// Only another start can show whether it remains.
    Unknown(StartObstacle),
    /// It is gone, or a file that the start has read was changed since.
    Removed(StartObstacle),
}

impl FailedStart {
    pub fn from_cause(cause: ExitCause, quote: String) -> Option<Self> {
        Some(FailedStart { signature: cause.find_obstacle()?, quote, time: None })
    }

    pub fn cause(&self) -> Option<ExitCause> {
        self.signature.exit_cause
    }

    pub fn describe_cause(&self) -> &'static str {
        self.signature.cause
    }

    /// Returns it with the general remedy of its signature.
    pub fn to_obstacle(&self) -> StartObstacle {
        use ExitCause::{DiskFailure, DiskFull, Permissions};

        let problem = format!("its last start failed: {} ({})", self.signature.cause, self.quote);
        let edits_container = !matches!(self.cause(), Some(DiskFull | DiskFailure | Permissions));
        StartObstacle { edits_container, ..StartObstacle::new(self.cause(), problem, self.signature.remedy) }
    }

    fn with_step(&self, step: String) -> StartObstacle {
        StartObstacle { step: Some(step), edits_container: false, ..self.to_obstacle() }
    }
}

impl SupervisorReport {
    /// systemd has exit codes of its own for a program that it cannot run; see systemd.exec(5).
    pub fn find_failed_start(&self) -> Option<FailedStart> {
        let ProcessEnding::Exited(Some(code @ 200..=245)) = self.failure()?.ending else { return None };
        FailedStart::from_cause(ExitCause::Program, format!("status {code}"))
            .filter(|_| self.kind == SupervisorKind::Systemd)
    }
}

impl MemberDriver {
    /// Judges a failed start whose cause no check of [`Self::list_obstacles`] has found.
    pub async fn judge_failed_start(
        &self,
        ctx: &CallerContext<'_>,
        failed: &FailedStart,
        files: Option<&SettingFiles>,
    ) -> StartVerdict {
        let checked = match failed.cause() {
            Some(ExitCause::DiskFull) => self.judge_full_disk(ctx, failed).await,
            Some(ExitCause::PortInUse) => self.judge_port(ctx, failed, files).await,
            Some(ExitCause::Certificate) => self.judge_tls_files(ctx, failed).await,
            Some(ExitCause::Permissions) => self.judge_access(ctx, failed).await,
            Some(ExitCause::Settings) => Some(judge_settings(failed, files)),
            Some(ExitCause::Program) => self.judge_program(ctx, failed).await,
            Some(ExitCause::ReadOnlyDisk) if self.has_own_mounts() => {
                let step =
                    "unless the disk was remounted since, make its data directory writable in its unit or container";
                Some(StartVerdict::Unknown(StartObstacle { step: Some(step.to_owned()), ..failed.to_obstacle() }))
            }
            _ => None,
        };

        match checked.unwrap_or_else(|| StartVerdict::Unknown(failed.to_obstacle())) {
            StartVerdict::Unknown(obstacle) if self.was_edited_since(ctx, failed, files).await => {
                StartVerdict::Removed(obstacle)
            }
            verdict => verdict,
        }
    }

    async fn judge_full_disk(&self, ctx: &CallerContext<'_>, failed: &FailedStart) -> Option<StartVerdict> {
        match self.check_free_space(ctx, 0, START_SPACE).await {
            Ok(()) if self.lacks_inodes(ctx).await => Some(StartVerdict::Remains(failed.to_obstacle())),
            // The free space does not show the quota of a user.
            Ok(()) if !failed.quote.contains("quota") => Some(StartVerdict::Removed(failed.to_obstacle())),
            Err(error) if error.code() == codes::DISK_FULL => Some(StartVerdict::Remains(failed.to_obstacle())),
            _ => None,
        }
    }

    /// Names the process at the port in a message such as `listen tcp 10.0.0.1:2380: bind: address already in use`.
    async fn judge_port(
        &self,
        ctx: &CallerContext<'_>,
        failed: &FailedStart,
        files: Option<&SettingFiles>,
    ) -> Option<StartVerdict> {
        let (address, _) = failed.quote.split_once(": bind:")?;
        let port: u16 = address.rsplit(':').next()?.parse().ok()?;
        let machine = &self.site().machine;
        if machine.is_pod() || !self.uses_host_network(ctx).await {
            return None;
        }

        let listed = machine.read_output(ctx, &["ss", "-Hltnp", &format!("sport = :{port}")]).await.ok()?;
        let Some((name, pid)) = parse_socket_owner(&listed) else {
            return listed.trim().is_empty().then(|| StartVerdict::Removed(failed.to_obstacle()));
        };

        // Another address may have the same port, and the settings may have another port by now.
        let step = format!("stop {} (process {pid}), which listens at port {port}", escape_word(name));
        let is_same_address = address.rsplit(' ').next().is_some_and(|address| listed.contains(address));
        if is_same_address && !self.was_edited_since(ctx, failed, files).await {
            return Some(StartVerdict::Remains(failed.with_step(step)));
        }
        Some(StartVerdict::Unknown(failed.with_step(step)))
    }

    async fn judge_tls_files(&self, ctx: &CallerContext<'_>, failed: &FailedStart) -> Option<StartVerdict> {
        let tls = self.read_tls_files(ctx).await.ok()?;
        let own = tls.files.iter().filter(|file| file.role.is_of_member());
        let steps = own.filter_map(|file| {
            let fault = file.fault.as_ref()?;
            Some(file.repair.clone().unwrap_or_else(|| format!("put the right file in place ({fault})")))
        });

        let step = steps.unique().join(", and ");
        (!step.is_empty()).then(|| StartVerdict::Remains(failed.with_step(step)))
    }

    /// Compares the architecture in the ELF header of the program with that of the host's shell.
    async fn judge_program(&self, ctx: &CallerContext<'_>, failed: &FailedStart) -> Option<StartVerdict> {
        let mut machine = self.site().machine.clone();
        machine.sudo = false;
        let read_architecture = async |path: &str| {
            let header = machine.run_query(ctx, &["head", "-c", "20", "--", path]).await.ok()?.stdout;
            Some(header.strip_prefix(b"\x7fELF")?.last_chunk::<2>()?.to_owned())
        };

        let files = self.list_start_files(ctx).await.ok()?;
        let path = files.iter().find(|file| matches!(file, StartFile::Program(_)))?.path();
        let step = format!("replace {} by a build for the architecture of its host", escape_word(path));
        let is_foreign = read_architecture(path).await? != read_architecture("/bin/sh").await?;
        is_foreign.then(|| StartVerdict::Remains(failed.with_step(step)))
    }

    /// A `chown` is printed only if it would change something.
    async fn judge_access(&self, ctx: &CallerContext<'_>, failed: &FailedStart) -> Option<StartVerdict> {
        let access = self.read_data_access(ctx).await?;
        let is_user_known = access.user.as_ref().is_some_and(|user| user.evidence != UserEvidence::Data);

        let is_checked = is_user_known && !access.owners.is_empty() && self.can_check_access(ctx).await;
        let step = if is_checked { FIND_SECURITY_MODULE.to_owned() } else { access.suggest_chown() };
        Some(StartVerdict::Unknown(failed.with_step(step)))
    }

    /// Returns true if a file that the start depends on has another content, owner or mode since then.
    async fn was_edited_since(
        &self,
        ctx: &CallerContext<'_>,
        failed: &FailedStart,
        files: Option<&SettingFiles>,
    ) -> bool {
        let Some(failure) = failed.time.and_then(|time| u64::try_from(time.0).ok()) else { return false };

        let mut paths = files.map(SettingFiles::list_paths).unwrap_or_default();
        paths.extend(self.list_start_files(ctx).await.unwrap_or_default().iter().map(|file| file.path().to_owned()));
        match failed.cause() {
            Some(ExitCause::Permissions) => paths.push(self.data_dir()),
            Some(ExitCause::Certificate) => {
                let tls = self.read_tls_files(ctx).await.unwrap_or_default();
                paths.extend(tls.files.iter().map(|file| split_path(&file.path).0.to_owned()).unique());
            }
            _ => {}
        }

        let words = ["stat", "-L", "-c", "%.3Z", "--"].into_iter().chain(paths.iter().map(String::as_str));
        let Ok(times) = self.site().machine.run_query(ctx, &words.collect_vec()).await else { return false };
        let parse = |line: &str| Duration::try_from_secs_f64(line.parse().ok()?).ok();
        times.stdout_text().lines().filter_map(parse).any(|changed| changed > Duration::from_nanos(failure))
    }
}

/// `setting set` is advised only with a name and a value that it would accept.
fn judge_settings(failed: &FailedStart, files: Option<&SettingFiles>) -> StartVerdict {
    let place = files.map(|files| format!(" in {}", files.locate("").describe_place())).unwrap_or_default();
    let step = format!("correct that setting{place}, or install the etcd version that the member ran before");
    let general = StartVerdict::Unknown(StartObstacle { step: Some(step), ..failed.to_obstacle() });
    files.and_then(|files| judge_unknown_flag(failed, files)).unwrap_or(general)
}

/// Locates the flag that etcd has named. The release in a stopped container is unknown, so no check finds it.
fn judge_unknown_flag(failed: &FailedStart, files: &SettingFiles) -> Option<StartVerdict> {
    let (_, rest) = failed.quote.split_once("flag provided but not defined: -")?;
    let name = rest.split([';', ' ']).next()?;
    files.settings().find_setting(name)?;

    let edits = vec![(SettingEdit::new(name, None), files.locate(name))];
    let obstacle = StartObstacle { step: None, setting: Some(name.to_owned()), edits, ..failed.to_obstacle() };
    // Another release may be installed by now.
    Some(StartVerdict::Unknown(obstacle))
}

/// Reads the first process in a line of `ss -p`, such as `users:(("nginx",pid=7,fd=3))`.
fn parse_socket_owner(listed: &str) -> Option<(&str, u32)> {
    let (name, rest) = listed.split_once("users:((\"")?.1.split_once("\",pid=")?;
    Some((name, rest.split(',').next()?.parse().ok()?))
}
