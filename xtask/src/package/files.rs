//! The one list of files from which all packages are made.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use super::{copy_file, create_dir, write_file};
use crate::error::{Error, Result};
use crate::process;
use crate::workspace::BuiltPrograms;

pub(super) const CONFIG_FILE: &str = "etc/etcdsh/config.toml";
pub(super) const UNIT_DIR: &str = "usr/lib/systemd/system";
pub(super) const ZSH_DIR: &str = "usr/share/zsh/site-functions";

/// Files and directories of the checkout, and their paths in a system.
const FROM_CHECKOUT: [(&str, &str); 13] = [
    ("packaging/config.toml", CONFIG_FILE),
    ("packaging/systemd", UNIT_DIR),
    ("packaging/prometheus", "usr/share/etcdsh/prometheus"),
    ("scripts", "usr/share/etcdsh/scripts"),
    // Beside the scripts, because their pages link to each other.
    ("docs", "usr/share/etcdsh/docs"),
    ("README.md", "usr/share/etcdsh/README.md"),
    ("CHANGELOG.md", "usr/share/etcdsh/CHANGELOG.md"),
    ("SECURITY.md", "usr/share/etcdsh/SECURITY.md"),
    // The manual links to these three.
    ("ARCHITECTURE.md", "usr/share/etcdsh/ARCHITECTURE.md"),
    ("core/README.md", "usr/share/etcdsh/core/README.md"),
    ("CONTRIBUTING.md", "usr/share/etcdsh/CONTRIBUTING.md"),
    ("LICENSE-MIT", "usr/share/doc/etcdsh/copyright"),
    ("LICENSE-APACHE", "usr/share/doc/etcdsh/LICENSE-APACHE"),
];

/// Shells, the files in which they look for completions, and the lines to add there. zsh runs its file at the first
/// Tab.
const COMPLETIONS: [(&str, &str, &str); 3] = [
    ("bash", "usr/share/bash-completion/completions/etcdsh", ""),
    ("fish", "usr/share/fish/vendor_completions.d/etcdsh.fish", ""),
    ("zsh", "usr/share/zsh/site-functions/_etcdsh", "\"$_comps[etcdsh]\" \"$@\"\n"),
];

/// A file of every package.
#[derive(Debug)]
pub(super) struct PackedFile {
    /// Its path in a system, without the first slash.
    pub(super) path: String,
    pub(super) source: PathBuf,
}

impl PackedFile {
    /// Returns true for the binaries and for scripts with an interpreter line.
    pub(super) fn is_program(&self) -> bool {
        self.path.starts_with("usr/bin/") || fs::read(&self.source).is_ok_and(|content| content.starts_with(b"#!"))
    }
}

/// Copies the binaries to their place in `generated`, and returns the copies.
pub(super) fn copy_programs(programs: &BuiltPrograms, generated: &Path, should_strip: bool) -> Result<BuiltPrograms> {
    create_dir(&generated.join("usr/bin"))?;
    for (name, program) in [("etcdsh", &programs.etcdsh), ("nu_plugin_etcd", &programs.plugin)] {
        let copy = generated.join("usr/bin").join(name);
        if should_strip {
            process::read_output(Command::new("strip").arg("-o").arg(&copy).arg(program))?;
        } else {
            copy_file(program, &copy)?;
        }
    }
    BuiltPrograms::find_in(&generated.join("usr/bin"))
}

/// Lists all files. Those that the binary writes are put into `generated`.
pub(super) fn collect_files(checkout: &Path, programs: &BuiltPrograms, generated: &Path) -> Result<Vec<PackedFile>> {
    for (shell, path, ending) in COMPLETIONS {
        let script = process::read_output(Command::new(&programs.etcdsh).args(["completion", shell]))?;
        write_file(&generated.join(path), script + ending)?;
    }
    let pages = generated.join("usr/share/man/man1");
    process::read_output(Command::new(&programs.etcdsh).arg("man").arg(&pages))?;
    copy_file(&checkout.join("packaging/nu_plugin_etcd.1"), &pages.join("nu_plugin_etcd.1"))?;
    process::read_output(Command::new("gzip").args(["-9", "--no-name", "--recursive"]).arg(&pages))?;

    expand_sources(list_checkout_sources(checkout).chain([(generated.join("usr"), "usr")]))
}

pub(super) fn list_checkout_sources(checkout: &Path) -> impl Iterator<Item = (PathBuf, &'static str)> {
    FROM_CHECKOUT.into_iter().map(|(source, path)| (checkout.join(source), path))
}

/// Lists the files of each source, which is a file or a directory, sorted by their paths in a system.
pub(super) fn expand_sources(sources: impl Iterator<Item = (PathBuf, &'static str)>) -> Result<Vec<PackedFile>> {
    let mut files = Vec::new();
    for (source, path) in sources {
        if source.is_file() {
            files.push(PackedFile { path: path.to_owned(), source });
            continue;
        }
        for name in list_files(&source)? {
            files.push(PackedFile { path: format!("{path}/{name}"), source: source.join(name) });
        }
    }
    files.sort_by(|left, right| left.path.cmp(&right.path));
    Ok(files)
}

/// Lists the paths below a directory, sorted. A directory's path ends with a slash. Links are not followed.
pub(super) fn list_tree(directory: &Path) -> Result<Vec<String>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory).map_err(Error::io_error("read", directory))? {
        let entry = entry.map_err(Error::io_error("read", directory))?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            paths.push(format!("{name}/"));
            paths.extend(list_tree(&entry.path())?.iter().map(|path| format!("{name}/{path}")));
        } else {
            paths.push(name);
        }
    }
    paths.sort();
    Ok(paths)
}

/// Lists the paths below a directory, except those of directories.
pub(super) fn list_files(directory: &Path) -> Result<Vec<String>> {
    Ok(list_tree(directory)?.into_iter().filter(|path| !path.ends_with('/')).collect())
}

/// Gives a directory and all below it one time, and modes that do not depend on the umask. Programs stay executable.
pub(super) fn normalize_tree(directory: &Path, time: u64) -> Result<()> {
    for name in list_tree(directory)?.iter().map(String::as_str).chain([""]) {
        let path = directory.join(name);
        let normalize = || {
            let file = File::open(&path)?;
            let is_executable = file.metadata()?.permissions().mode() & 0o100 != 0;
            file.set_permissions(Permissions::from_mode(if is_executable { 0o755 } else { 0o644 }))?;
            file.set_modified(UNIX_EPOCH + Duration::from_secs(time))
        };
        normalize().map_err(Error::io_error("change", &path))?;
    }
    Ok(())
}

pub(super) fn set_mode(path: &Path, mode: u32) -> Result<()> {
    fs::set_permissions(path, Permissions::from_mode(mode)).map_err(Error::io_error("change", path))
}
