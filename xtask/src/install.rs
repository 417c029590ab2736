//! `cargo xtask install`: both binaries from one build.

use std::fs;
use std::path::{Path, PathBuf};

use crate::error::{Error, Result};
use crate::process;
use crate::settings::TaskSettings;
use crate::workspace::{build_release, cargo_command};

/// Builds the binaries and puts them into `bin` below `root`, by default where `cargo install` puts them.
pub(crate) fn run(settings: &TaskSettings, root: Option<PathBuf>) -> Result<()> {
    let root = root.or_else(|| settings.install_root.clone());
    let root = root.ok_or_else(|| Error::new("HOME is not set; pass a directory with --root"))?;
    // Created before the build, so that missing permissions are reported immediately.
    let bin = root.join("bin");
    fs::create_dir_all(&bin).map_err(Error::io_error("create", &bin))?;
    let programs = build_release(settings)?;
    for (name, program) in [("etcdsh", &programs.etcdsh), ("nu_plugin_etcd", &programs.plugin)] {
        let package = process::read_output(&mut cargo_command(settings, &["pkgid", "--package", name]))?;
        install_program(&root, name, program, package.trim())?;
        eprintln!("installed {}", bin.join(name).display());
    }
    if !settings.path.contains(&bin) {
        eprintln!("add {} to PATH", bin.display());
    }
    eprintln!("in Nushell, run once: plugin add '{}'; plugin use etcd", bin.join("nu_plugin_etcd").display());
    Ok(())
}

/// Copies a binary and registers it with cargo, so that `cargo install` replaces it and `cargo uninstall` removes it.
fn install_program(root: &Path, name: &str, program: &Path, package: &str) -> Result<()> {
    // A running binary cannot be overwritten, but another file can be renamed over it.
    let part = root.join(format!("bin/.{name}.part"));
    let installed = root.join("bin").join(name);
    fs::copy(program, &part).map_err(Error::io_error("write", &part))?;
    fs::rename(&part, &installed).map_err(Error::io_error("replace", &installed))?;

    let (source, version) =
        package.rsplit_once('#').ok_or_else(|| Error::new(format!("invalid package ID: {package}")))?;
    let version = version.rsplit('@').next().unwrap_or(version);
    let list = root.join(".crates.toml");
    let entries = match fs::read_to_string(&list) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        read => read.map_err(Error::io_error("read", &list))?,
    };
    let own = format!("\"{name} ");
    let others = entries.lines().filter(|line| *line != "[v1]" && !line.starts_with(&own));
    let others: String = others.map(|line| format!("{line}\n")).collect();
    fs::write(&list, format!("[v1]\n{others}{own}{version} ({source})\" = [\"{name}\"]\n"))
        .map_err(Error::io_error("write", &list))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::process::Command;

    use super::*;

    #[test]
    fn cargo_lists_and_removes_an_installed_program() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("bin")).unwrap();
        let install = |name: &str, directory: &str| {
            let package = format!("path+file:///{directory}#{name}@0.1.0");
            install_program(root.path(), name, Path::new("/bin/sh"), &package).unwrap();
        };
        install("etcdsh", "old");
        install("other", "other");
        install("etcdsh", "new%20checkout");
        let cargo = |args: &[&str]| {
            process::read_output(Command::new(env!("CARGO")).args(args).arg("--root").arg(root.path())).unwrap()
        };
        let listed = "etcdsh v0.1.0 (/new checkout):\n    etcdsh\nother v0.1.0 (/other):\n    other\n";
        assert_eq!(cargo(&["install", "--list"]), listed);
        cargo(&["uninstall", "etcdsh"]);
        assert!(!root.path().join("bin/etcdsh").exists() && root.path().join("bin/other").exists());
    }

    #[test]
    fn core_is_built_alike_for_each_binary() {
        let list_crates = |package: &str| -> BTreeSet<String> {
            let mut tree = Command::new(env!("CARGO"));
            tree.args(["tree", "--frozen", "--edges=normal,no-proc-macro", "--prefix=none", "--format={p}|{f}"]);
            let lines = process::read_output(tree.args(["--package", package])).unwrap();
            lines.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
        };
        let [core, cli, plugin] = ["etcdsh-core", "etcdsh", "nu_plugin_etcd"].map(list_crates);
        let shared: BTreeSet<_> = core.iter().map(|line| line.split('|').next()).collect();
        let differing: Vec<_> =
            cli.symmetric_difference(&plugin).filter(|line| shared.contains(&line.split('|').next())).collect();
        assert!(shared.len() > 100 && differing.is_empty(), "add these features to packaging/features: {differing:#?}");
    }
}
