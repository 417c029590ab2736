//! The boots of a member's host: which one is running, whether a shutdown is coming, and the command that reboots it.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::units::UtcTimestamp;

use crate::MemberDriver;
use crate::machine::NO_LOGIN_BEFORE_SHUTDOWN;

const BOOT_ID_FILE: &str = "/proc/sys/kernel/random/boot_id";
/// systemd-logind keeps this file while a shutdown is scheduled.
const SCHEDULE_FILE: &str = "/run/systemd/shutdown/scheduled";
pub(crate) const REBOOT: [&str; 3] = ["systemctl", "--no-ask-password", "reboot"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostBoot {
    /// Changes at each boot. Containers have that of their host.
    pub id: String,
    pub phase: BootPhase,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootPhase {
    Starting,
    Running,
    ShutdownAt(UtcTimestamp),
    /// A shutdown is so near that the host refuses the login.
    LoginClosed,
    Stopping,
}

/// Returns the boot ID of the host that etcdsh runs on. Only Linux has one.
pub fn read_own_boot_id() -> Option<String> {
    let text = std::fs::read_to_string(BOOT_ID_FILE).ok()?;
    Some(text.trim().to_owned())
}

impl MemberDriver {
    /// Returns whether commands run on this host, without ssh.
    pub fn runs_locally(&self) -> bool {
        self.site().machine.is_local()
    }

    /// Returns false for a pod, whose node the driver does not reach.
    pub fn reaches_host(&self) -> bool {
        !self.site().machine.is_pod()
    }

    /// Reads the current boot. That needs no rule for sudo.
    pub async fn read_boot(&self, ctx: &CallerContext<'_>) -> Result<HostBoot> {
        let mut machine = self.site().machine.clone();
        machine.sudo = false;
        machine.shows_login_messages = true;

        // The second file is usually missing, so the exit code says nothing.
        let words = ["cat", "--", BOOT_ID_FILE, SCHEDULE_FILE];
        let done = machine.run_query(ctx, &words).await?;
        let text = done.stdout_text();
        let Some((id, schedule)) = text.split_once('\n') else {
            return Err(machine.command_error(&words, &done).into());
        };

        let system_state = match machine.run_query(ctx, &["systemctl", "is-system-running"]).await {
            Ok(done) => done.stdout_text(),
            // Only here is a missing systemctl an error, rather than an exit code.
            Err(_) if machine.is_local() => String::new(),
            Err(error) => return Err(error),
        };
        Ok(HostBoot { id: id.to_owned(), phase: parse_phase(schedule, &system_state) })
    }

    /// Reads whether the host is about to go down. Returns none if it cannot be read.
    pub async fn read_boot_phase(&self, ctx: &CallerContext<'_>) -> Option<BootPhase> {
        match self.read_boot(ctx).await {
            Ok(boot) => Some(boot.phase),
            Err(error) if error.to_single_line().contains(NO_LOGIN_BEFORE_SHUTDOWN) => Some(BootPhase::LoginClosed),
            Err(_) => None,
        }
    }

    /// Asks sudo whether it would allow the reboot.
    pub async fn precheck_reboot(&self, ctx: &CallerContext<'_>) -> Result<()> {
        let machine = &self.site().machine;
        machine.read_output(ctx, &["systemctl", "--version"]).await?;
        machine.check_sudo_rule(ctx, &REBOOT).await
    }
}

fn parse_phase(schedule: &str, system_state: &str) -> BootPhase {
    if system_state.trim() == "stopping" {
        return BootPhase::Stopping;
    }

    // `shutdown -k` only sends the messages.
    let is_pretended = schedule.lines().any(|line| line.starts_with("MODE=dry-"));
    let microseconds = schedule.lines().find_map(|line| line.strip_prefix("USEC=")?.parse::<i64>().ok());
    if !is_pretended && let Some(microseconds) = microseconds {
        return BootPhase::ShutdownAt(UtcTimestamp(microseconds.saturating_mul(1000)));
    }

    match system_state.trim() {
        "initializing" | "starting" => BootPhase::Starting,
        _ => BootPhase::Running,
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("", "degraded\n", BootPhase::Running)]
    #[case("", "", BootPhase::Running)]
    #[case("", "starting\n", BootPhase::Starting)]
    #[case("", "stopping\n", BootPhase::Stopping)]
    #[case("USEC=7\nWARN_WALL=1\nMODE=reboot\n", "running\n", BootPhase::ShutdownAt(UtcTimestamp(7000)))]
    #[case("USEC=7\nWARN_WALL=1\nMODE=dry-reboot\n", "running\n", BootPhase::Running)]
    fn phase_follows_the_schedule_and_systemd(#[case] schedule: &str, #[case] state: &str, #[case] phase: BootPhase) {
        assert_eq!(parse_phase(schedule, state), phase);
    }
}
