//! What keeps systemd from running the command of a unit.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::units::{escape_word, quote_argument};

use super::{SystemdDriver, UnitState};
use crate::{ExitCause, StartObstacle};

impl SystemdDriver {
    pub(super) async fn list_unit_obstacles(&self, ctx: &CallerContext<'_>) -> Result<Vec<StartObstacle>> {
        let state = self.read_unit_state(ctx).await?;
        let mut machine = self.site.machine.clone();
        machine.sudo = false;
        let mut obstacles = Vec::new();

        let user = state.get("User");
        let is_named = !user.is_empty() && user.parse::<u32>().is_err() && state.get("DynamicUser") != "yes";
        if is_named && machine.run_query(ctx, &["id", "--", user]).await?.stderr.contains("no such user") {
            let user = escape_word(user);
            let step = format!("create the user {user}, with the ID that owns the data");
            obstacles.push(StartObstacle::new(
                Some(ExitCause::Program),
                format!("its user {user} does not exist"),
                step,
            ));
        }

        // systemd marks a directory that may be missing with `!`, and creates those of StateDirectory itself.
        let directory = state.get("WorkingDirectory");
        if directory.starts_with('/')
            && state.has_failed_with("200")
            && matches!(machine.list_dir(ctx, directory).await?, Ok(None))
        {
            let problem = format!("its working directory {} does not exist", escape_word(directory));
            let command = format!("mkdir -p {}", quote_argument(directory));
            obstacles.push(StartObstacle::with_command(ExitCause::Program, problem, &command));
        }
        Ok(obstacles)
    }
}

impl UnitState {
    fn has_failed_with(&self, status: &str) -> bool {
        self.get("ExecMainStatus") == status
    }

    /// Finds the command before etcd that has failed at the last start.
    pub(super) fn find_failed_command(&self) -> Option<&str> {
        let has_failed = |command: &&str| {
            command.contains("ignore_errors=no") && command.contains("code=exited") && !command.contains("status=0")
        };
        let (_, rest) = self.property_values("ExecStartPre").find(has_failed)?.split_once("argv[]=")?;
        rest.split(" ; ").next()
    }
}
