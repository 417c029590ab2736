//! Checks the files that a member's next start needs. A running process does not miss them.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::{ErrorInfo, Result, SendState};
use etcdsh_base::units::escape_word;

use crate::MemberDriver;
use crate::data::etcd_user::FileAccess;
use crate::machine::split_path;

const CORRECT_ACCESS: &str = "correct the file's owner and mode";

/// A file without which etcd does not start, by its path on the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartFile {
    Program(String),
    /// The process manager reads it. systemd takes nothing from one with a NUL.
    Environment(String),
    /// etcd reads it, as its own user.
    Config(String),
}

impl MemberDriver {
    /// Checks that the files of the next start exist, and that their readers can use them.
    pub async fn check_start_files(&self, ctx: &CallerContext<'_>) -> Result<()> {
        for file in self.list_start_files(ctx).await? {
            if let Some((problem, step)) = self.find_file_problem(ctx, &file).await? {
                let member = self.member_name().to_owned();
                return Err(StartFileUnusable { member, problem, step, place: self.machine_name() }.into());
            }
        }
        Ok(())
    }

    /// Returns what is wrong with a file, and what to do.
    async fn find_file_problem(
        &self,
        ctx: &CallerContext<'_>,
        file: &StartFile,
    ) -> Result<Option<(String, &'static str)>> {
        let machine = &self.site().machine;
        let (StartFile::Program(path) | StartFile::Environment(path) | StartFile::Config(path)) = file;
        let label = escape_word(path);
        if !machine.is_true(ctx, &["test", "-e", path]).await? {
            return Ok(Some((format!("{label} does not exist"), "put the file back")));
        }

        match file {
            StartFile::Program(_) if !machine.is_true(ctx, &["test", "-x", path]).await? => {
                Ok(Some((format!("{label} is not executable"), CORRECT_ACCESS)))
            }
            StartFile::Environment(_) if machine.read_text(ctx, path).await.is_ok_and(|text| text.contains('\0')) => {
                Ok(Some((format!("{label} has a NUL byte, as a file in UTF-16 does"), "save the file as UTF-8")))
            }
            StartFile::Config(_) => {
                let (directory, name) = split_path(path);
                let denied = self.find_denied(ctx, FileAccess::Read, &[(directory.to_owned(), name)]).await?;
                let describe = |user: &str| format!("etcd's user {} may not read {label}", escape_word(user));
                Ok(denied.map(|(user, _)| (describe(&user), CORRECT_ACCESS)))
            }
            _ => Ok(None),
        }
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{member} would not start again, because {problem}")]
#[info(code = "setting_invalid", member, sent = SendState::Never)]
#[help("{step} on {place}")]
struct StartFileUnusable {
    member: String,
    problem: String,
    step: &'static str,
    place: String,
}
