//! The license notices of the libraries in the binaries.

use std::path::Path;
use std::process::Command;

use super::{copy_file, read_text, write_file};
use crate::cache::LockedCache;
use crate::cpu::CpuNames;
use crate::error::{Error, Result};
use crate::process;
use crate::settings::TaskSettings;
use crate::setup::cargo_tools::CARGO_ABOUT;
use crate::setup::print_progress;
use crate::workspace::cargo_command;

const CRATE_NOTICES: &str = "usr/share/doc/etcdsh/THIRD-PARTY-NOTICES";
const STD_NOTICES: &str = "usr/share/doc/etcdsh/COPYRIGHT-library.html";

/// Writes the notices of the crates and of the standard library below `generated`.
pub(super) fn write_notices(settings: &TaskSettings, cpu: CpuNames, generated: &Path) -> Result<()> {
    let sysroot = process::read_output(Command::new("rustc").arg("--print=sysroot").current_dir(&settings.root))?;
    copy_file(&Path::new(sysroot.trim()).join("share/doc/rust/COPYRIGHT-library.html"), &generated.join(STD_NOTICES))?;

    let target = format!("--target={}", cpu.rust_target());
    let notices = run_cargo_about(settings, &target, &generated.join("about.toml"))?;
    let args = ["tree", "--locked", "--edges=normal", "--prefix=none", "-p=etcdsh", "-p=nu_plugin_etcd", &target];
    let tree = process::read_output(&mut cargo_command(settings, &args))?;
    if let Some(name) = find_unlisted(&tree, &notices) {
        return Err(Error::new(format!("cargo-about has found no license for {name}")));
    }
    write_file(&generated.join(CRATE_NOTICES), notices)
}

fn run_cargo_about(settings: &TaskSettings, target: &str, config: &Path) -> Result<String> {
    let program = CARGO_ABOUT.install(settings, &LockedCache::open(&settings.cache)?)?;
    print_progress("notices", "collecting the licenses of the libraries");
    let rules = read_text(&settings.root.join("deny.toml"))?;
    let own = read_text(&settings.root.join("packaging/notices/about.toml"))?;
    write_file(config, format!("accepted = {:?}\n{own}", list_allowed_licenses(&rules)))?;
    // Offline, the result depends only on the locked crates.
    process::read_output(&mut cargo_command(settings, &["fetch", "--locked"]))?;
    let mut about = Command::new(program);
    about
        .args(["generate", "packaging/notices/about.hbs", "--workspace", "--frozen", "--fail", "--config"])
        .arg(config);
    about.arg(target).current_dir(&settings.root);
    let output = about.output().map_err(|error| process::start_error(&about, &error))?;
    // A changed file of a clarification is only a warning, but its text is then missing.
    if !output.stderr.is_empty() {
        let problems = String::from_utf8_lossy(&output.stderr);
        return Err(Error::new(format!(
            "check packaging/notices/about.toml, because cargo-about reports:\n{problems}"
        )));
    }
    process::check_status(&about, output.status)?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Lists the licenses of `deny.toml`. Where a crate offers a choice, cargo-about takes the first one.
fn list_allowed_licenses(rules: &str) -> Vec<&str> {
    let lists = rules.split("allow = [").skip(1).filter_map(|rest| rest.split(']').next());
    lists.flat_map(|list| list.split('"').skip(1).step_by(2)).collect()
}

/// Finds a crate in the output of `cargo tree` that the notices lack. Our own crates have a path there.
fn find_unlisted<'t>(tree: &'t str, notices: &str) -> Option<&'t str> {
    let libraries = tree.lines().filter(|line| !line.is_empty() && !line.contains(" (/"));
    libraries.filter_map(|line| line.split(" (").next()).find(|name| !notices.contains(&format!("  {name} ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allowed_licenses_include_the_exceptions() {
        let licenses = list_allowed_licenses(include_str!("../../../deny.toml"));
        assert_eq!((licenses.first(), licenses.last()), (Some(&"MIT"), Some(&"MPL-2.0")));
    }

    #[test]
    fn each_version_of_a_library_needs_a_notice() {
        let tree = "etcdsh v0.3.0 (/src)\nnom v7.1.3 (*)\n\nnom v8.0.0\n";
        assert_eq!(find_unlisted(tree, "  nom v7.1.3 link\n"), Some("nom v8.0.0"));
        assert_eq!(find_unlisted(tree, "  nom v7.1.3 link\n  nom v8.0.0 \n"), None);
    }
}
