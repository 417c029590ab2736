//! `cargo xtask package --test`: each package is installed, used with a real cluster and removed, in a new Debian 11.
//! For another CPU, QEMU runs only the image and the binaries.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use super::contents::{check_has, unpack_package};
use super::files::{CONFIG_FILE, list_files, list_tree, set_mode};
use super::formats::PackageFormat;
use super::{CHECKSUMS, PackageJob, VERSION, copy_file, create_dir, image, read_text, restore_trial, write_file};
use crate::cache::LockedCache;
use crate::cluster::TaskCluster;
use crate::cpu::CpuNames;
use crate::error::{Error, Result};
use crate::interrupts::ReceivedSignal;
use crate::process;
use crate::program_runner::ProgramRunner;
use crate::settings::TaskSettings;
use crate::setup::{self, SetupScope, machines, print_progress};
use crate::version::ProgramVersion;

const DEBIAN_11_GLIBC: ProgramVersion = ProgramVersion::new(2, 31, 0);
/// The limit for the install and the first `health` together.
const FIRST_HEALTH: Duration = Duration::from_secs(10);
const MEMBERS: usize = 3;

/// The records of the package managers, and the state of the user, which no package may delete.
const KEPT_PATHS: [&str; 5] = ["var/lib/dpkg/", "var/log/", "root/.rpmdb/", "root/.cache/", "root/.local/"];

/// Mounts the root `$1` in the mode `$2`, with `/proc` and a writable `/mnt`. Then runs the other arguments.
const ENTER_ROOT: &str = r#"set -e
root=$1; mode=$2; shift 2
mount --bind "$root" "$root"
mount --bind "$root/mnt" "$root/mnt"
mount -t proc proc "$root/proc"
mount -o "remount,bind,$mode" "$root"
exec "$@""#;

/// Returns the root file system of Debian 11, which is built once. There is none for another CPU.
pub(super) fn prepare(settings: &TaskSettings, cpu: CpuNames) -> Result<Option<PathBuf>> {
    if process::read_output(Command::new("unshare").args(["--mount", "true"])).is_err() {
        return Err(Error::new("`--test` installs the packages with chroot and mount; run the task as root"));
    }
    setup::run(settings, SetupScope::Ci)?;
    if !cpu.is_native() {
        return Ok(None);
    }

    let cache = LockedCache::open(&settings.cache)?;
    let destination = cache.root.join("debian-11");
    if !destination.exists() {
        print_progress("packages", "building Debian 11 with rpm, pip and systemd");
        machines::build_debian(settings, &cache, "bullseye", "rpm,python3-pip,systemd", &destination)?;
    }
    Ok(Some(destination))
}

pub(super) fn try_packages(job: &PackageJob<'_>, old_system: Option<&Path>) -> Result<()> {
    if job.glibc > DEBIAN_11_GLIBC {
        return Err(Error::new(format!("the binaries need glibc {}, and cannot start on Debian 11", job.glibc)));
    }
    process::read_output(Command::new("sha256sum").args(["--check", CHECKSUMS]).current_dir(&job.output))?;

    let home = job.settings.cache.join("package-test");
    let mut runner = ProgramRunner::new(job.settings, job.runnable.clone(), &home)?;
    runner.set_env("XDG_STATE_HOME", &home);
    let interrupts = ReceivedSignal::record_signals()?;
    let cluster =
        TaskCluster::start(&runner, &home, crate::cluster::NAME, setup::etcd::built_version("3.6")?, MEMBERS)?;

    check_all_healthy(&process::read_output(
        &mut runner.nu_command(["-c", &format!("etcd health --profile {} | to json", cluster.name)]),
    )?)?;
    restore_trial::try_backup_and_restore(job, &runner, &cluster)?;
    print_progress("binaries", "passed: the plugin in Nushell, and the restore of a compressed, encrypted backup");

    let Some(old_system) = old_system else {
        try_image(job, &cluster)?;
        print_progress("image", "passed under QEMU; only a host with their CPU can install the other packages");
        return Ok(());
    };

    for format in PackageFormat::ALL {
        interrupts.check_not_interrupted()?;
        let took = match describe_steps(format, &format.name_file(job)) {
            Some(steps) => try_on_system(job, format, &steps, &cluster, old_system),
            None => try_image(job, &cluster),
        };
        let took = took.map_err(|error| Error::new(format!("{}: {error}", format.name_file(job))))?;
        let message = format!("{:.1} s from the start of the installation to the first `health`", took.as_secs_f64());
        if took > FIRST_HEALTH {
            return Err(Error::new(format!("{}: {message}; the limit is {FIRST_HEALTH:?}", format.name_file(job))));
        }
        print_progress(format.word(), &format!("passed; {message}"));
    }
    Ok(())
}

/// The commands of docs/getting-started/install.md.
struct InstallSteps {
    install: String,
    remove: String,
    /// The directory with `bin` and `share`.
    prefix: String,
}

/// Returns none for the image, which brings its own system.
fn describe_steps(format: PackageFormat, file: &str) -> Option<InstallSteps> {
    let unpacked = format!("/opt/etcdsh-{VERSION}");
    let (install, remove, prefix) = match format {
        PackageFormat::Archive => ("tar -C /opt -xf", format!("rm -r {unpacked}"), unpacked.as_str()),
        PackageFormat::Deb => ("dpkg -i", "dpkg --purge etcdsh".to_owned(), "/usr"),
        // rpm does not know the glibc that dpkg installed.
        PackageFormat::Rpm => ("rpm -U --force-debian --nodeps", "rpm -e --force-debian etcdsh".to_owned(), "/usr"),
        PackageFormat::Wheel => ("pip3 install --no-index", "pip3 uninstall -y etcdsh".to_owned(), "/usr/local"),
        PackageFormat::Image => return None,
    };
    Some(InstallSteps { install: format!("{install} /mnt/{file}"), remove, prefix: prefix.to_owned() })
}

/// Returns the time until the first `health`.
fn try_on_system(
    job: &PackageJob<'_>,
    format: PackageFormat,
    steps: &InstallSteps,
    cluster: &TaskCluster<'_>,
    old_system: &Path,
) -> Result<Duration> {
    let directory = job.create_scratch_dir("system")?;
    process::read_output(Command::new("cp").arg("-aT").arg(old_system).arg(&directory))?;
    let prefix = &steps.prefix;
    let variables = [format!("PATH={prefix}/bin:/usr/sbin:/usr/bin:/sbin:/bin"), "HOME=/root".to_owned()];
    let root = TrialRoot::prepare(directory, 0, &variables, cluster)?;
    copy_file(&job.locate_package(format), &root.directory.join("mnt").join(format.name_file(job)))?;
    copy_file(&setup::nu::program_path(job.settings), &root.directory.join("mnt/nu"))?;
    let before = list_tree(&root.directory)?;

    let started = Instant::now();
    root.run_shell(&steps.install)?;
    root.check_health(&["etcdsh"])?;
    let took = started.elapsed();
    root.check_backup(&["etcdsh"])?;
    let in_nu = format!("/mnt/nu -n --plugins '[{prefix}/bin/nu_plugin_etcd]' -c 'etcd health | to json'");
    check_all_healthy(&root.run_shell(&in_nu)?)?;
    root.run_shell(&format!("etcdsh run {prefix}/share/etcdsh/scripts/health.rhai"))?;
    let completion = format!(". {prefix}/share/bash-completion/completions/etcdsh; complete -p etcdsh");
    root.run_program(&["bash", "-ec", &completion])?;
    if matches!(format, PackageFormat::Deb | PackageFormat::Rpm) {
        try_system_files(&root, format, steps)?;
    }

    root.run_shell(&steps.remove)?;
    check_no_trace(&before, &list_tree(&root.directory)?)?;
    root.check_backup_exists().map(|()| took)
}

/// Checks the configuration and the units, and leaves a timer enabled to test the removal.
fn try_system_files(root: &TrialRoot, format: PackageFormat, steps: &InstallSteps) -> Result<()> {
    if let Some(link) = list_tree(&root.directory.join("etc/systemd"))?.iter().find(|path| path.contains("etcdsh")) {
        return Err(Error::new(format!("the installation enabled {link}")));
    }
    root.run_shell("systemctl enable etcdsh-maintain@prod.timer")?;
    let config = root.directory.join(CONFIG_FILE);
    let packed = read_text(&config)?;
    let tls = "cacert = '/mnt/ca.crt'\ncert = '/mnt/client.crt'\nkey = '/mnt/client.key'";
    write_file(&config, format!("{packed}[profiles.prod]\nendpoints = {:?}\n{tls}\n", root.urls))?;
    // As in an upgrade, the edit and the timer must stay.
    root.run_shell(&format!("{} {}", steps.install, if format == PackageFormat::Rpm { "--replacepkgs" } else { "" }))?;
    root.run_shell("systemctl is-enabled etcdsh-maintain@prod.timer")?;
    root.check_health(&["env", "-i", "HOME=/root", "/usr/bin/etcdsh", "--profile", "prod"])?;
    // rpm keeps an edited file.
    write_file(&config, packed)
}

/// Compares the paths of a system before the install and after the removal.
fn check_no_trace(before: &[String], after: &[String]) -> Result<()> {
    let is_new = |path: &&String| before.binary_search(path).is_err() && !path.starts_with("mnt/");
    let is_lost = |path: &&String| after.binary_search(path).is_err() && !path.ends_with('/');
    // Installers leave empty directories that others share, such as `man1`.
    let is_own = |path: &&String| !path.ends_with('/') || path.contains("etcdsh");
    let changed = after.iter().filter(is_new).filter(is_own).chain(before.iter().filter(is_lost));
    let traces: Vec<_> = changed.filter(|path| !KEPT_PATHS.iter().any(|kept| path.starts_with(kept))).collect();
    if traces.is_empty() {
        Ok(())
    } else {
        Err(Error::new(format!("removing the package left behind or wrongly deleted {traces:?}")))
    }
}

fn try_image(job: &PackageJob<'_>, cluster: &TaskCluster<'_>) -> Result<Duration> {
    let started = Instant::now();
    let directory = unpack_package(job, PackageFormat::Image)?;
    let root = TrialRoot::prepare(directory, image::USER, &image::VARIABLES.map(str::to_owned), cluster)?;

    let mut program = vec![image::ENTRY_POINT];
    if let Some(emulator) = &job.tools.emulator {
        copy_file(emulator, &root.directory.join("mnt/qemu"))?;
        program.insert(0, "/mnt/qemu");
    }

    root.check_health(&program)?;
    let took = started.elapsed();
    root.check_backup(&program)?;
    root.check_backup_exists().map(|()| took)
}

/// A directory that is used as a chroot. It is read-only for users other than root, except `/mnt`.
struct TrialRoot {
    directory: PathBuf,
    user: u32,
    variables: Vec<String>,
    urls: Vec<String>,
}

impl TrialRoot {
    /// Adds what a container engine would add, and the settings of the cluster.
    fn prepare(directory: PathBuf, user: u32, variables: &[String], cluster: &TaskCluster<'_>) -> Result<Self> {
        create_dir(&directory.join("proc"))?;
        write_file(&directory.join("etc/hosts"), "127.0.0.1 localhost\n")?;
        // A name, because glibc loads further libraries to resolve it.
        let urls: Vec<_> = cluster.urls.iter().map(|url| url.replace("127.0.0.1", "localhost")).collect();
        let mut variables = variables.to_vec();
        variables.push(format!("ETCDCTL_ENDPOINTS={}", urls.join(",")));
        for (variable, file) in cluster.list_tls_files() {
            let path = Path::new("mnt").join(file.file_name().unwrap_or_default());
            copy_file(&file, &directory.join(&path))?;
            set_mode(&directory.join(&path), 0o644)?;
            variables.push(format!("{variable}=/{}", path.display()));
        }
        std::os::unix::fs::chown(directory.join("mnt"), Some(user), Some(user))
            .map_err(Error::io_error("change", &directory))?;
        Ok(Self { directory, user, variables, urls })
    }

    fn run_program(&self, words: &[&str]) -> Result<String> {
        let user = self.user;
        let mode = if self.user == 0 { "rw" } else { "ro" };
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", ENTER_ROOT, "sh"]).arg(&self.directory).args([mode, "env", "-i"]);
        command.args(&self.variables).args(["/usr/sbin/chroot", &format!("--userspec={user}:{user}")]);
        let output = command.arg(&self.directory).args(words).output();
        let output = output.map_err(|error| process::start_error(&command, &error))?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        if !output.status.success() {
            return Err(Error::new(format!("`{}` failed with {}:\n{stdout}{stderr}", words.join(" "), output.status)));
        }
        Ok(stdout.into_owned())
    }

    fn run_shell(&self, script: &str) -> Result<String> {
        self.run_program(&["sh", "-ec", script])
    }

    fn check_health(&self, program: &[&str]) -> Result<()> {
        check_all_healthy(&self.run_program(&[program, &["health", "--output", "json"]].concat())?)
    }

    fn check_backup(&self, program: &[&str]) -> Result<()> {
        self.run_program(&[program, &["backup", "run", "/mnt/backups"]].concat())?;
        let list =
            self.run_program(&[program, &["backup", "list", "/mnt/backups", "--check", "--output", "json"]].concat())?;
        check_has("`backup list`", &list, &["/mnt/backups/"])
    }

    fn check_backup_exists(&self) -> Result<()> {
        check_has(
            "the backup directory",
            &list_files(&self.directory.join("mnt/backups"))?.join("\n"),
            &[".db", ".json"],
        )
    }
}

fn check_all_healthy(json: &str) -> Result<()> {
    if json.replace(' ', "").matches(r#""verdict":"healthy""#).count() == MEMBERS {
        return Ok(());
    }
    Err(Error::new(format!("`health` does not show {MEMBERS} healthy members:\n{json}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn left_and_deleted_files_are_traces() {
        let check = |after: &[&str]| {
            let after: Vec<_> = after.iter().map(|path| (*path).to_owned()).collect();
            check_no_trace(&["bin/sh".to_owned()], &after).is_ok()
        };
        assert!(check(&["bin/sh", "mnt/backups/a.db", "usr/share/man/man1/", "var/log/dpkg.log"]));
        assert!(!check(&["bin/sh", "etc/etcdsh/"]));
        assert!(!check(&["bin/sh", "usr/bin/nu_plugin_etcd"]));
        assert!(!check(&[]));
    }
}
