//! Installs ansible-core with pip.

use std::path::PathBuf;

use super::pip;
use crate::cache::LockedCache;
use crate::error::Result;

const VERSION: &str = "2.22.1";

pub(super) fn install(cache: &LockedCache) -> Result<PathBuf> {
    pip::check_python("the test with Ansible")?;
    pip::install_entry(cache, &format!("ansible-{VERSION}"), &[&format!("ansible-core=={VERSION}")])
}
