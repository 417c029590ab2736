//! Gets programs from Debian packages. They are downloaded and unpacked, not installed, so root is not needed.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cpu::CpuNames;
use crate::error::{Error, Result};
use crate::process;
use crate::settings::TaskSettings;
use crate::version::ProgramVersion;

/// Unpacks etcd and etcdctl into a directory in `stage`, and returns that directory.
pub(super) fn unpack_etcd(settings: &TaskSettings, version: ProgramVersion, stage: &Path) -> Result<PathBuf> {
    // Any Debian revision of the version will do.
    let names = ["etcd-server", "etcd-client"].map(|name| format!("{name}={version}-*"));
    let root = unpack_packages(settings, &names, stage)?;
    let made = stage.join("made");
    fs::create_dir(&made).map_err(Error::io_error("create", &made))?;
    for name in ["etcd", "etcdctl"] {
        let program = root.join("usr/bin").join(name);
        fs::rename(&program, made.join(name)).map_err(Error::io_error("move", &program))?;
    }
    Ok(made)
}

/// Unpacks packages into a directory in `stage`, and returns that directory.
pub(super) fn unpack_packages(settings: &TaskSettings, names: &[String], stage: &Path) -> Result<PathBuf> {
    unpack_chosen(settings, stage, &[], |_| Ok(names.to_vec()))
}

/// Like [`unpack_packages`], for any CPU that the host's mirror has.
pub(super) fn unpack_for_cpu(settings: &TaskSettings, cpu: CpuNames, names: &[&str], stage: &Path) -> Result<PathBuf> {
    let mut options =
        vec![format!("-oAPT::Architecture={}", cpu.debian), format!("-oAPT::Architectures={}", cpu.debian)];
    // apt would otherwise replace the host's cache of packages with one for that CPU.
    options.extend(["-oDir::Cache::pkgcache=", "-oDir::Cache::srcpkgcache="].map(str::to_owned));

    unpack_chosen(settings, stage, &options, |_| {
        Ok(names.iter().map(|name| format!("{name}:{}", cpu.debian)).collect())
    })
}

/// Like [`unpack_packages`], for all that apt would add to this host to install these packages.
pub(super) fn unpack_missing(settings: &TaskSettings, names: &[&str], stage: &Path) -> Result<PathBuf> {
    unpack_chosen(settings, stage, &[], |mut apt| {
        apt.args(["--simulate", "--no-install-recommends", "--no-upgrade", "install"]).args(names);
        let plan = process::read_output(&mut apt)?;
        // An upgrade has the old version in brackets after the name.
        let new = plan.lines().filter_map(|line| line.strip_prefix("Inst ")?.split_once(' '));
        Ok(new.filter(|(_, rest)| rest.starts_with('(')).map(|(name, _)| name.to_owned()).collect())
    })
}

/// Unpacks the packages that `choose` names. It gets a command for apt-get.
fn unpack_chosen(
    settings: &TaskSettings,
    stage: &Path,
    options: &[String],
    choose: impl Fn(Command) -> Result<Vec<String>>,
) -> Result<PathBuf> {
    let tool = |name| {
        let missing = || Error::unavailable(format!("{name} is not on PATH; it is needed to get Debian packages"));
        settings.find_on_path(name).ok_or_else(missing)
    };
    let apt = tool("apt-get")?;
    let dpkg = tool("dpkg")?;
    let [packages, root] = ["packages", "root"].map(|name| stage.join(name));
    for directory in [&packages, &root] {
        fs::create_dir(directory).map_err(Error::io_error("create", directory))?;
    }
    if download_packages(&apt, &choose, &packages, options).is_err() {
        // The package lists of the host may be empty or old. Updating them needs root, so use temporary lists.
        let lists = update_temporary_lists(&apt, options, stage)?;
        download_packages(&apt, &choose, &packages, &lists)?;
    }
    for entry in fs::read_dir(&packages).map_err(Error::io_error("read", &packages))? {
        let package = entry.map_err(Error::io_error("read", &packages))?.path();
        process::read_output(Command::new(&dpkg).arg("-x").arg(&package).arg(&root))?;
    }
    Ok(root)
}

fn download_packages(
    apt: &Path,
    choose: impl Fn(Command) -> Result<Vec<String>>,
    packages: &Path,
    options: &[String],
) -> Result<()> {
    let apt_command = || {
        let mut command = Command::new(apt);
        command.args(options).current_dir(packages);
        command
    };
    let names = choose(apt_command())?;
    if names.is_empty() {
        return Ok(());
    }
    process::read_output(apt_command().args(["-qq", "download"]).args(names)).map(drop)
}

fn update_temporary_lists(apt: &Path, given: &[String], stage: &Path) -> Result<Vec<String>> {
    let [state, cache] = ["lists", "cache"].map(|name| stage.join(name));
    for directory in [state.join("partial"), cache.join("archives/partial")] {
        fs::create_dir_all(&directory).map_err(Error::io_error("create", &directory))?;
    }
    let user = process::read_output(Command::new("id").arg("-un"))?;
    let mut options = vec![
        format!("-oDir::State::Lists={}", state.display()),
        format!("-oDir::Cache={}", cache.display()),
        // When run as root, apt downloads as another user by default, which cannot write to this directory.
        format!("-oAPT::Sandbox::User={}", user.trim()),
    ];
    options.extend_from_slice(given);
    process::read_output(Command::new(apt).args(&options).args(["-qq", "update"]))?;
    Ok(options)
}
