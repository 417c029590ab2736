//! What to do about the program that starts a member's etcd.

use etcdsh_base::units::{escape_word, quote_argument};

use super::ResourceLimit;
use crate::process::supervisor::{ProcessEnding, SIGTERM, SupervisorKind, SupervisorReport};

/// Why a member would stay down after a reboot.
pub struct BootProblem {
    pub cause: String,
    /// The step on the member's host.
    pub repair: String,
}

impl SupervisorReport {
    pub(crate) fn supervisor_name(&self) -> &'static str {
        match self.kind {
            SupervisorKind::Systemd => "systemd",
            SupervisorKind::Kubelet => "the kubelet",
            SupervisorKind::Docker => "Docker",
            SupervisorKind::Unknown => "the supervisor",
        }
    }

    /// Says how to start a supervisor that is down.
    pub fn suggest_start(&self) -> String {
        let name = self.supervisor_name();
        let Some(unit) = self.unit.as_deref().map(quote_argument) else { return format!("start {name}") };

        let verb = if self.starts_at_boot == Some(false) { "enable --now" } else { "start" };
        format!("start {name} with `systemctl {verb} {unit}`; if it exits again, `journalctl -u {unit}` shows why")
    }

    /// Returns none if the member starts at boot, or if nothing is known that would make it.
    pub fn find_boot_problem(&self) -> Option<BootProblem> {
        if self.starts_at_boot != Some(false) {
            return None;
        }

        if let Some(name) = &self.container {
            let cause = format!("the restart policy of {} is neither always nor unless-stopped", escape_word(name));
            let repair = format!(
                "run `docker update --restart unless-stopped {}`. To keep that for new containers, {}",
                quote_argument(name),
                self.storage.guard_edit("set restart to unless-stopped in the Compose file")
            );
            return Some(BootProblem { cause, repair });
        }

        let unit = self.unit.as_deref()?;
        let cause = format!("{} is not enabled", escape_word(unit));
        Some(BootProblem { cause, repair: format!("run `systemctl enable {}`", quote_argument(unit)) })
    }

    /// Says where to look for the cause of a restart loop.
    pub fn suggest_for_loop(&self) -> String {
        if let Some(repair) = self.last_exit.as_ref().and_then(|exit| exit.repair.clone()) {
            return repair;
        }

        let ending = self.last_exit.as_ref().map_or(ProcessEnding::Unknown, |exit| exit.ending);
        let check: &str = match (ending, self.kind) {
            (ProcessEnding::Exited(_), _) => {
                return "remove the cause that the log of the last process shows".to_owned();
            }
            (ProcessEnding::OutOfMemory, SupervisorKind::Docker) => &format!(
                "if its container has no memory limit, free memory on its host. Otherwise {}",
                ResourceLimit::Memory.suggest_raising(Some(self))
            ),
            (ProcessEnding::OutOfMemory, _) => "raise etcd's memory limit, or free memory on its host",
            (ProcessEnding::NotStarted, _) => "check that the files of the unit exist, such as its EnvironmentFile",
            (ProcessEnding::Timeout, _) => {
                "check TimeoutStartSec, RuntimeMaxSec and WatchdogSec of the unit; with Type=notify, a shell has to `exec` etcd"
            }
            (ProcessEnding::Signal(SIGTERM), SupervisorKind::Kubelet) => {
                "check the pod's startup and liveness probes, and that the kubelet and the container runtime have the \
                 same cgroup driver"
            }
            (_, SupervisorKind::Kubelet) => "check the pod's probes, and the kernel log of its node for OOM kills",
            _ => "check the kernel log for OOM kills, and the programs that watch etcd",
        };

        let log = match (&self.container, &self.unit) {
            (Some(_), _) if ending == ProcessEnding::OutOfMemory => String::new(),
            (Some(name), _) => format!("; see `docker logs --tail 100 {}` on the member's host", quote_argument(name)),
            (None, Some(unit)) => format!("; see `journalctl -u {}` on the member's host", quote_argument(unit)),
            (None, None) => String::new(),
        };
        format!("{check}{log}. Neither a restore nor a replacement ends this loop")
    }
}
