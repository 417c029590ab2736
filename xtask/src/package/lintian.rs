//! Checks the .deb with the lintian of Debian 12, so that the result does not depend on the host's distribution.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::PackageJob;
use super::formats::PackageFormat;
use crate::cache::LockedCache;
use crate::error::{Error, Result};
use crate::process;
use crate::settings::TaskSettings;
use crate::setup::{machines, print_progress};

/// Runs lintian in the root `$1`, with the directory `$2` as `/mnt`, and with the other arguments.
const RUN_LINTIAN: &str = r#"set -e
root=$1; packages=$2; shift 2
mount --bind "$packages" "$root/mnt"
exec env -i PATH=/usr/sbin:/usr/bin LC_ALL=C.UTF-8 TMPDIR=/mnt/tmp chroot "$root" lintian "$@""#;

const COMPRESSION_TAGS: &str = "uses-no-compression-for-control-tarball,uses-no-compression-for-data-tarball";

/// Returns a root file system with lintian, which is built once.
pub(super) fn prepare(settings: &TaskSettings) -> Result<PathBuf> {
    let cache = LockedCache::open(&settings.cache)?;
    let destination = cache.root.join("lintian");
    if !destination.exists() {
        print_progress("packages", "building Debian 12 with lintian");
        machines::build_debian(settings, &cache, "bookworm", "lintian", &destination)?;
    }
    Ok(destination)
}

pub(super) fn check_deb(job: &PackageJob<'_>, system: &Path) -> Result<()> {
    let name = PackageFormat::Deb.name_file(job);
    let mut lintian = Command::new("unshare");
    lintian.args(["--mount", "sh", "-c", RUN_LINTIAN, "sh"]).arg(system).arg(&job.output);
    lintian.args(["--allow-root", "--info", "--fail-on", "error,warning"]);
    if job.is_quick {
        lintian.args(["--suppress-tags", COMPRESSION_TAGS]);
    }
    if process::run(lintian.arg(format!("/mnt/{name}"))).is_err() {
        return Err(Error::new(format!(
            "{name} did not pass lintian; fix what is printed above, or explain it in packaging/deb/lintian-overrides"
        )));
    }
    print_progress("lintian", "passed without errors or warnings");
    Ok(())
}
