//! Installs Python packages into the cache, with the pip of the host.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::print_progress;
use crate::cache::LockedCache;
use crate::error::{Error, Result};
use crate::process;

/// Fails as unavailable unless the host has Python 3.15 or later, with pip.
pub(super) fn check_python(purpose: &str) -> Result<()> {
    let check = "import pip, sys; assert sys.version_info >= (3, 15)";
    if process::read_output(Command::new("python3").args(["-c", check])).is_err() {
        return Err(Error::unavailable(format!("{purpose} requires Python 3.15 or later, with pip")));
    }
    Ok(())
}

/// Returns an entry of the cache, for `PYTHONPATH`. If it is missing, `pip install` creates it with these arguments.
pub(super) fn install_entry(cache: &LockedCache, entry: &str, args: &[&str]) -> Result<PathBuf> {
    let destination = cache.root.join(entry);
    if destination.exists() {
        return Ok(destination);
    }

    print_progress("pip", &format!("installing {entry}"));
    let stage = cache.create_staging_dir("pip")?;
    install_into(&stage, args)?;
    cache.publish_entry(&stage, &destination)?;
    Ok(destination)
}

pub(super) fn install_into(directory: &Path, args: &[&str]) -> Result<()> {
    let mut pip = Command::new("python3");
    pip.args(["-m", "pip", "install", "--target"]).arg(directory).args(args);
    process::read_output(&mut pip).map(drop)
}
