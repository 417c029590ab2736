//! Tries the commands of a change on a member's machine before anything is stopped, with the same user, prefix and options. Commands on
//! files run in a scratch folder beside the real ones. A stop cannot be tried, so sudo and systemd are asked whether they would allow it.

use super::files::{
    MemberDirs, find_existing, list_dir, move_command, read_text, replace_file, split_path, sync_paths, write_text,
};
use super::runner::HostMachine;
use super::static_pod::{RESTART_KUBELET, StaticPodDriver};
use super::systemd::{DAEMON_RELOAD, SystemdDriver};
use super::{HostDriver, HostError, MemberDriver};
use crate::context::CallContext;
use crate::error::Result;
use crate::event::OperationEvent;

/// The work of a change on one machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HostWork {
    Stop,
    Restart,
    /// A restart with one more setting.
    RestartWithSetting,
    /// The data are archived, and a new member starts.
    Replace,
    /// The data are exchanged.
    Restore,
}

impl MemberDriver {
    /// Tries the commands for some work.
    pub(crate) async fn rehearse_work(&self, ctx: &CallContext<'_>, work: HostWork) -> Result<()> {
        match &self.driver {
            HostDriver::Sandbox(_) => return Ok(()),
            HostDriver::Systemd(driver) => driver.rehearse_work(ctx, work).await?,
            HostDriver::StaticPod(driver) => driver.rehearse_work(ctx, work).await?,
        }
        if matches!(work, HostWork::Replace | HostWork::Restore) {
            self.resolve_dirs(ctx).await?.rehearse_archive(ctx, &self.member_machine(ctx.caller_dirs()), work).await?;
        }
        Ok(())
    }
}

impl SystemdDriver {
    async fn rehearse_work(&self, ctx: &CallContext<'_>, work: HostWork) -> Result<()> {
        let state = self.read_unit_state(ctx).await?;
        let is_active = state.get("ActiveState") == "active";
        let verbs: &[&str] = match work {
            HostWork::Stop => &["stop"],
            HostWork::Restart | HostWork::RestartWithSetting if is_active => &["restart"],
            HostWork::Restart | HostWork::RestartWithSetting => &["start"],
            HostWork::Replace | HostWork::Restore => &["stop", "start"],
        };
        for (setting, harmless) in [("RefuseManualStop", ["start"]), ("RefuseManualStart", ["stop"])] {
            if state.get(setting) == "yes" && verbs != harmless {
                return Err(HostError::UnitRefuses { by: self.describe_driver(), setting }.into());
            }
        }
        for verb in verbs {
            self.machine.check_sudo_rule(ctx, &self.systemctl_command(&["--no-block", verb])).await?;
        }
        // This takes the same right as a stop. It also clears a failure, so root, who has that right, leaves one as it is.
        let is_root = self.machine.sudo || self.machine.read_output(ctx, &["id", "-u"]).await?.trim() == "0";
        if is_active || (!is_root && state.get("ActiveState") != "inactive") {
            self.run_systemctl(&["reset-failed"]).await?;
        }
        if verbs.contains(&"stop") {
            self.dirs.find_process(ctx, &self.machine).await?;
        }
        let (file, drop_ins) = match work {
            HostWork::Stop | HostWork::Restart | HostWork::Restore => return Ok(()),
            HostWork::RestartWithSetting => (self.locate_config_file(ctx).await?, vec![self.drop_in_dir()]),
            HostWork::Replace => match self.locate_config_file(ctx).await?.or_else(|| self.env_file.clone()) {
                None => (None, vec![self.drop_in_dir(), self.lasting_drop_in_dir()]),
                file => (file, Vec::new()),
            },
        };
        if let Some(file) = file {
            rehearse_edit(ctx, &self.machine, &file).await?;
        }
        for folder in &drop_ins {
            self.machine.check_sudo_rule(ctx, &DAEMON_RELOAD).await?;
            let write = async |scratch: &str| Ok(write_text(&self.machine, &format!("{scratch}/a"), "a").await?);
            run_in_scratch(ctx, &self.machine, folder, write).await?;
        }
        Ok(())
    }
}

impl StaticPodDriver {
    async fn rehearse_work(&self, ctx: &CallContext<'_>, work: HostWork) -> Result<()> {
        let (machine, parked) = (&self.machine, self.parked_path());
        let park = async |from: &str| {
            let rename = async |to: &str| {
                machine.run_action(&["mv", "-n", "-T", "--", from, &format!("{to}/a")]).await?;
                Ok(())
            };
            run_in_scratch(ctx, machine, split_path(&parked).0, rename).await
        };
        // A kubelet ignores names that begin with a dot.
        run_in_scratch(ctx, machine, split_path(&self.manifest).0, park).await?;
        if matches!(work, HostWork::Replace | HostWork::RestartWithSetting) {
            for file in [Some(parked), self.locate_config_file(ctx).await?].iter().flatten() {
                rehearse_edit(ctx, machine, file).await?;
            }
        }
        // Only a kubelet without an API server needs these two, and nothing shows whether this is one.
        let signalled = match self.process_id(ctx).await? {
            Some(pid) => machine.run_action(&["kill", "-s", "0", &pid]).await.map(drop).map_err(Into::into),
            None => Ok(()),
        };
        if let Err(error) = signalled.and(machine.check_sudo_rule(ctx, &RESTART_KUBELET).await) {
            let message = format!("if the kubelet reaches no API server, the change will stop: {error}");
            ctx.send_event(&OperationEvent::Warning { message });
        }
        Ok(())
    }
}

impl MemberDirs {
    async fn rehearse_archive(&self, ctx: &CallContext<'_>, machine: &HostMachine, work: HostWork) -> Result<()> {
        let archive = async |scratch: &str| {
            let (old, aside) = (format!("{scratch}/a"), format!("{scratch}/b"));
            machine.run_action(&["mkdir", "-m", "700", "--", &old]).await?;
            let inode = machine.read_output(ctx, &["stat", "-c", "%i", "--", &old]).await?;
            let said = machine.run_action(&move_command(&old, inode.trim(), &aside, None)).await?.stderr;
            if list_dir(ctx, machine, &aside).await??.is_none() {
                return Err(HostError::MoveFailed { path: old, place: machine.machine_name(), said }.into());
            }
            if work == HostWork::Restore {
                let owner = machine.read_output(ctx, &["stat", "-L", "-c", "%u:%g", "--", &self.data]).await?;
                machine
                    .pipe(&["tar", "-cSf", "-", "-T", "/dev/null"], &["tar", "-C", &aside, "-xof", "-"], &|_| {})
                    .await?;
                machine.run_action(&["chown", "-R", owner.trim(), "--", &aside]).await?;
                machine.run_action(&["test", "!", "-e", &old]).await?;
            }
            Ok(())
        };
        for folder in [Some(&*self.data), self.wal.as_ref().map(|wal| split_path(wal).0)].into_iter().flatten() {
            // A new machine has nothing to archive.
            if list_dir(ctx, machine, folder).await??.is_some() {
                run_in_scratch(ctx, machine, folder, &archive).await?;
            }
        }
        Ok(())
    }
}

/// Tries to replace a file in the folder of this one, or of its target if it is a link.
async fn rehearse_edit(ctx: &CallContext<'_>, machine: &HostMachine, file: &str) -> Result<()> {
    let real = machine.run_query(ctx, &["readlink", "-m", "--", file]).await?.stdout_text();
    let edit = async |scratch: &str| {
        let path = format!("{scratch}/a");
        machine.run_action_with_input(&["tee", "--", &path], b"a").await?;
        Ok(replace_file(machine, &path, Some(&read_text(ctx, machine, &path).await?), "b").await?)
    };
    run_in_scratch(ctx, machine, split_path(real.lines().next().unwrap_or(file)).0, edit).await
}

/// Runs commands in a new folder, which is removed afterwards. It is inside `folder`, or where that would be created.
async fn run_in_scratch(
    ctx: &CallContext<'_>,
    machine: &HostMachine,
    folder: &str,
    commands: impl AsyncFnOnce(&str) -> Result<()>,
) -> Result<()> {
    let folder = find_existing(ctx, machine, folder).await?;
    let scratch = format!("{folder}/.etcdsh-try-{:016x}", crate::random::random_number());
    machine.run_action(&["mkdir", "-p", "--", &scratch]).await?;
    let tried = commands(&scratch).await;
    let removed = machine.run_action(&["rm", "-rf", "--", &scratch]).await;
    tried?;
    removed?;
    Ok(sync_paths(machine, &[folder]).await?)
}
