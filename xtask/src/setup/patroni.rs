//! Installs Patroni with pip, and unpacks what the host lacks of Debian's PostgreSQL.

use std::fs;
use std::process::Command;

use super::{debian, print_progress};
use crate::cache::{LockedCache, remove_if_exists};
use crate::error::{Error, Result};
use crate::process;
use crate::settings::TaskSettings;

/// The tests have this name too.
const ENTRY: &str = "patroni-4.1.6";
const REQUIREMENT: &str = "patroni[etcd3,psycopg2-binary]==4.1.6";

/// Installs both, or records for the tests why they cannot run here.
pub(crate) fn install(settings: &TaskSettings) -> Result<()> {
    let cache = LockedCache::open(&settings.cache)?;
    let destination = cache.root.join(ENTRY);
    let reason_file = destination.with_added_extension("missing");
    if settings.find_on_path("apt-get").is_none() {
        let reason = "the test with Patroni requires Debian or Ubuntu";
        print_progress("patroni", &format!("NOT TESTED: {reason}"));
        return fs::write(&reason_file, reason).map_err(Error::io_error("write", &reason_file));
    }
    remove_if_exists(&reason_file)?;
    if destination.exists() {
        return Ok(());
    }
    print_progress("patroni", "downloading Patroni and PostgreSQL");
    let root = debian::unpack_missing(settings, &["postgresql"], &cache.create_staging_dir("patroni")?)?;
    let mut pip = Command::new("python3");
    process::read_output(pip.args(["-m", "pip", "install", REQUIREMENT, "--target"]).arg(root.join("python")))?;
    cache.publish_entry(&root, &destination)?;
    cache.delete_staging_dirs()
}
