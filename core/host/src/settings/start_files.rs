//! Checks the files that a member's next start needs. A running process does not miss them.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::{ErrorInfo, Result, SendState};
use etcdsh_base::units::{escape_word, quote_argument};

use crate::data::etcd_user::FileAccess;
use crate::machine::split_path;
use crate::{ExitCause, MemberDriver, StartObstacle};

/// A file without which etcd does not start, by its path on the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartFile {
    Program(String),
    /// The process manager reads it. systemd takes nothing from one with a NUL.
    Environment(String),
    /// etcd reads it, as its own user.
    Config(String),
}

impl StartFile {
    pub(crate) fn path(&self) -> &str {
        let (Self::Program(path) | Self::Environment(path) | Self::Config(path)) = self;
        path
    }
}

impl MemberDriver {
    /// Checks that the files of the next start exist, and that their readers can use them.
    pub async fn check_start_files(&self, ctx: &CallerContext<'_>) -> Result<()> {
        let Some(found) = self.list_file_obstacles(ctx).await?.into_iter().next() else { return Ok(()) };
        let member = self.member_name().to_owned();
        let step = found.step.unwrap_or_default();
        Err(StartFileUnusable { member, problem: found.problem, step, place: self.machine_name() }.into())
    }

    pub(crate) async fn list_file_obstacles(&self, ctx: &CallerContext<'_>) -> Result<Vec<StartObstacle>> {
        let mut obstacles = Vec::new();
        for file in self.list_start_files(ctx).await? {
            // etcd calls a config file that it cannot open a wrong flag.
            let cause = if let StartFile::Config(_) = file { ExitCause::Settings } else { ExitCause::Program };
            let found = self.find_file_problem(ctx, &file).await?;
            obstacles.extend(found.map(|(problem, step)| StartObstacle::new(Some(cause), problem, step)));
        }
        Ok(obstacles)
    }

    /// Returns what is wrong with a file, and what to do.
    async fn find_file_problem(&self, ctx: &CallerContext<'_>, file: &StartFile) -> Result<Option<(String, String)>> {
        let path = file.path();
        let label = escape_word(path);

        // A restart needs no sudo rule for `test`.
        let exists = ["test", "-e", path];
        let machine = self.site().machine.choose_user_for(ctx, &exists).await;
        if !machine.is_true(ctx, &exists).await? {
            // A user who may not enter its directory does not see it either.
            let is_missing = matches!(machine.list_dir(ctx, path).await?, Ok(None)) || machine.sudo;
            return Ok(is_missing.then(|| (format!("{label} does not exist"), format!("put {label} back"))));
        }

        let argument = quote_argument(path);
        match file {
            StartFile::Program(_) if !machine.is_true(ctx, &["test", "-x", path]).await? => {
                Ok(Some((format!("{label} is not executable"), format!("run `chmod +x {argument}`"))))
            }
            StartFile::Environment(_) if machine.read_text(ctx, path).await.is_ok_and(|text| text.contains('\0')) => {
                Ok(Some((
                    format!("{label} has a NUL byte, as a file in UTF-16 does"),
                    format!("save {label} as UTF-8"),
                )))
            }
            StartFile::Config(_) => {
                let (directory, name) = split_path(path);
                let denied = self.find_denied(ctx, FileAccess::Read, &[(directory.to_owned(), name)]).await?;
                Ok(denied.map(|(user, _)| {
                    let step = format!("run `chown {} {argument} && chmod u+r {argument}`", quote_argument(&user));
                    (format!("etcd's user {} may not read {label}", escape_word(&user)), step)
                }))
            }
            _ => Ok(None),
        }
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{member} would not start again, because {problem}")]
#[info(code = "setting_invalid", member, sent = SendState::Never)]
#[help("on {place}, {step}")]
struct StartFileUnusable {
    member: String,
    problem: String,
    step: String,
    place: String,
}
