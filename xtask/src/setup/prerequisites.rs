//! What `cargo xtask ci` needs from the host, because setup cannot put it into the cache.

use std::path::Path;
use std::process::Command;

use super::{machines, nu};
use crate::error::{Error, Result};
use crate::process;
use crate::settings::TaskSettings;

/// The facts that decide what a host needs, and how it is installed.
#[derive(Debug, Clone, Copy, Default)]
struct HostAbilities {
    is_linux: bool,
    is_root: bool,
    has_apt: bool,
    has_nu_releases: bool,
    can_boot_test_hosts: bool,
}

#[derive(Debug)]
struct Prerequisite {
    /// The name in apt, in Homebrew or in rustup.
    package: &'static str,
    /// What [`is_present`] looks for.
    parts: &'static [&'static str],
    purpose: &'static str,
}

const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";
const RUST_COMPONENTS: [&str; 2] = ["rustfmt", "clippy"];

/// Fails with all that is missing, and one command that installs it.
pub(super) fn check(settings: &TaskSettings) -> Result<()> {
    match describe_missing(inspect_host(settings), |part| is_present(settings, part)) {
        Some(message) => Err(Error::new(message)),
        None => Ok(()),
    }
}

/// Checks only what the test hosts need.
pub(super) fn check_test_hosts(settings: &TaskSettings) -> Result<()> {
    match [KEYRING, "perl", "mkfs.ext4", "ip", "ssh"].into_iter().find(|part| !is_present(settings, part)) {
        Some(part) => {
            Err(Error::unavailable(format!("the test hosts need {part}; `cargo xtask setup` names its package")))
        }
        None => Ok(()),
    }
}

fn inspect_host(settings: &TaskSettings) -> HostAbilities {
    HostAbilities {
        is_linux: cfg!(target_os = "linux"),
        is_root: process::read_output(Command::new("id").arg("-u")).is_ok_and(|id| id.trim() == "0"),
        has_apt: settings.find_on_path("apt-get").is_some(),
        has_nu_releases: nu::has_other_releases(settings),
        can_boot_test_hosts: machines::can_boot(settings),
    }
}

/// Leaves out what every system has, such as bash, coreutils, gzip and tar, and the C compiler, which has linked xtask.
fn list_prerequisites(host: HostAbilities) -> Vec<Prerequisite> {
    let HostAbilities { is_linux, has_apt, can_boot_test_hosts: boots, .. } = host;
    let rows: [(bool, _, &[_], _); _] = [
        (true, "rustfmt", &["rustfmt"], "checks the formatting"),
        (true, "clippy", &["clippy"], "checks the lints"),
        (!has_apt && !host.has_nu_releases, "npm", &["npm"], "downloads the releases of Nushell"),
        (true, "openssl", &["openssl"], "issues and checks certificates"),
        (is_linux, "procps", &["ps", "kill", "pgrep", "pkill"], "finds and stops processes"),
        (is_linux, "util-linux", &["nsenter", "prlimit", "setsid", "unshare"], "isolates processes"),
        (is_linux, "mount", &["mount"], "simulates full disks"),
        (has_apt, "binutils", &["objdump", "strip"], "prepares binaries for the packages"),
        (has_apt, "python3-pip", &["pip"], "builds the wheel"),
        (boots, "debian-archive-keyring", &[KEYRING], "verifies the test hosts"),
        (boots, "perl", &["perl"], "builds the test hosts"),
        (boots, "e2fsprogs", &["mkfs.ext4"], "formats the disks of the test hosts"),
        (
            is_linux,
            "iproute2",
            if boots { &["ip", "ss"] } else { &["ss"] },
            "lists sockets, and connects the test hosts",
        ),
        (is_linux, "openssh-client", &["ssh", "ssh-keygen"], "checks ssh options, and logs in to the test hosts"),
        // With apt, setup puts these into the cache.
        (!has_apt, "go", &["go"], "builds etcd and an S3 server"),
        (!has_apt, "age", &["age", "age-keygen"], "decrypts backups"),
        (!has_apt, "zstd", &["zstd"], "unpacks backups"),
        (!has_apt, "prometheus", &["promtool"], "checks metrics and alert rules"),
        (!has_apt && is_linux, "strace", &["strace"], "simulates slow and failing disks"),
    ];
    let needed = rows.into_iter().filter(|(is_needed, ..)| *is_needed);
    needed.map(|(_, package, parts, purpose)| Prerequisite { package, parts, purpose }).collect()
}

fn is_present(settings: &TaskSettings, part: &str) -> bool {
    match part {
        // The proxies of rustup are on `PATH` even if their component is missing.
        "rustfmt" => process::read_output(Command::new(&settings.cargo).args(["fmt", "--version"])).is_ok(),
        "clippy" => settings.cargo.with_file_name("clippy-driver").is_file(),
        "pip" => process::read_output(Command::new("python3").args(["-c", "import pip"])).is_ok(),
        // Debian always has the interpreter, but not its modules.
        "perl" => process::read_output(Command::new("perl").args(["-e", "use Pod::Usage"])).is_ok(),
        _ if part.starts_with('/') => Path::new(part).exists(),
        _ => settings.find_on_path(part).is_some(),
    }
}

fn describe_missing(host: HostAbilities, is_present: impl Fn(&str) -> bool) -> Option<String> {
    let mut missing = list_prerequisites(host);
    missing.retain(|needed| !needed.parts.iter().all(|part| is_present(part)));
    if missing.is_empty() {
        return None;
    }
    let rows: String = missing.iter().map(|needed| format!("  {:<24}{}\n", needed.package, needed.purpose)).collect();
    let advice = match format_install_command(host, &missing) {
        Some(command) => format!("To install them, run:\n\n  {command}"),
        None => "Install them with your package manager, in which their names may differ.".to_owned(),
    };
    Some(format!("the tests need packages that this host lacks:\n\n{rows}\n{advice}"))
}

/// Returns none for the packages of a Linux without apt.
fn format_install_command(host: HostAbilities, missing: &[Prerequisite]) -> Option<String> {
    let (components, packages): (Vec<_>, Vec<_>) =
        missing.iter().map(|needed| needed.package).partition(|package| RUST_COMPONENTS.contains(package));
    let mut commands = Vec::new();
    if !components.is_empty() {
        commands.push(format!("rustup component add {}", components.join(" ")));
    }
    if !packages.is_empty() {
        let sudo = if host.is_root { "" } else { "sudo " };
        let install = match (host.has_apt, host.is_linux) {
            // The package lists of a new container are empty.
            (true, _) => format!("{sudo}apt-get update && {sudo}apt-get install --yes --no-install-recommends"),
            (false, false) => "brew install".to_owned(),
            (false, true) => return None,
        };
        commands.push(format!("{install} {}", packages.join(" ")));
    }
    Some(commands.join(" && "))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEBIAN: HostAbilities = HostAbilities {
        is_linux: true,
        is_root: false,
        has_apt: true,
        has_nu_releases: false,
        can_boot_test_hosts: false,
    };
    const CI: HostAbilities = HostAbilities { is_root: true, can_boot_test_hosts: true, ..DEBIAN };

    fn find_advice(host: HostAbilities, missing: &[&str]) -> Option<String> {
        let message = describe_missing(host, |part| !missing.contains(&part))?;
        message.lines().last().map(|line| line.trim().to_owned())
    }

    #[test]
    fn one_command_installs_all_that_is_missing() {
        assert_eq!(
            find_advice(DEBIAN, &["clippy", "npm", "ps", "pgrep", "pip"]).unwrap(),
            "rustup component add clippy && sudo apt-get update && \
             sudo apt-get install --yes --no-install-recommends procps python3-pip"
        );
        assert_eq!(find_advice(DEBIAN, &["rustfmt"]).unwrap(), "rustup component add rustfmt");
        assert_eq!(
            find_advice(CI, &["ip"]).unwrap(),
            "apt-get update && apt-get install --yes --no-install-recommends iproute2"
        );
    }

    #[test]
    fn nothing_is_asked_for_that_setup_installs_or_no_test_would_use() {
        assert_eq!(find_advice(DEBIAN, &["go", "strace", "age", "promtool", "ip", "npm"]), None);
        assert_eq!(find_advice(HostAbilities { has_nu_releases: true, ..HostAbilities::default() }, &["npm"]), None);
    }

    #[test]
    fn hosts_without_apt_need_more() {
        let missing = ["go", "strace", "promtool", "pip"];
        assert_eq!(find_advice(HostAbilities::default(), &missing).unwrap(), "brew install go prometheus");
        assert!(find_advice(HostAbilities { has_apt: false, ..DEBIAN }, &missing).unwrap().contains("package manager"));
    }

    #[test]
    fn manual_names_each_package() {
        let page = std::fs::read_to_string("../docs/getting-started/install.md").unwrap();
        for needed in [CI, HostAbilities::default()].into_iter().flat_map(list_prerequisites) {
            assert!(page.contains(&format!("`{}`", needed.package)), "{needed:?}");
        }
    }
}
