//! Installs the other programs that tests run: an S3 server, age and promtool. All are in the directory `tools` of the
//! cache.

use std::path::PathBuf;
use std::time::Instant;

use super::{combine_errors, debian, format_elapsed, go, print_progress};
use crate::cache::{self, LockedCache};
use crate::error::{Error, Result};
use crate::settings::{TaskSettings, is_program};

const S3_SERVER: &str = "versitygw";
const S3_SERVER_VERSION: &str = "1.8.0";

/// Debian packages, and the programs that are taken from each.
const PACKAGED: [(&str, &[&str]); 2] = [("age", &["age", "age-keygen"]), ("prometheus", &["promtool"])];

/// Does the part that waits for the network, so that it can run while etcd is built.
pub(super) fn download(settings: &TaskSettings, cache: &LockedCache) -> Result<()> {
    if let Some(go) = settings.find_on_path("go").filter(|_| !has_s3_server(cache)) {
        go::download_sources(&go, &format_s3_server_package());
    }
    combine_errors(PACKAGED.map(|(package, programs)| install_packaged(settings, cache, package, programs)))
}

/// Builds the S3 server. After etcd, Go has compiled its standard library already.
pub(super) fn build(settings: &TaskSettings, cache: &LockedCache) -> Result<()> {
    let directory = locate_s3_server(cache);
    if !has_s3_server(cache) {
        let missing = || Error::new(format!("cannot build {S3_SERVER}, the S3 server of the tests: Go is not on PATH"));
        let go = settings.find_on_path("go").ok_or_else(missing)?;
        let started = Instant::now();
        print_progress(S3_SERVER, "building with Go, which takes about a minute");
        let stage = cache.create_staging_dir(S3_SERVER)?;
        go::build_unoptimized(&go, &format_s3_server_package(), &stage)?;
        cache.publish_entry(&stage, &directory)?;
        print_progress(S3_SERVER, &format!("built in {}", format_elapsed(started)));
    }
    cache.link_entry(&directory.join(S3_SERVER), &locate_tool(cache, S3_SERVER))
}

/// Links the programs from `PATH`, or else takes them from their Debian package.
fn install_packaged(settings: &TaskSettings, cache: &LockedCache, package: &str, programs: &[&str]) -> Result<()> {
    if programs.iter().all(|name| is_program(&locate_tool(cache, name))) {
        return Ok(());
    }
    if let Some(found) = programs.iter().map(|name| settings.find_on_path(name)).collect::<Option<Vec<_>>>() {
        return found
            .iter()
            .zip(programs)
            .try_for_each(|(file, name)| cache.link_entry(file, &locate_tool(cache, name)));
    }
    let names = programs.join(" and ");
    print_progress(package, &format!("extracting {names} from the Debian package"));
    let root = debian::unpack_packages(settings, &[package.to_owned()], &cache.create_staging_dir(package)?)
        .map_err(|error| Error::new(format!("cannot install {names}: {error}; or put {names} on PATH")))?;
    programs
        .iter()
        .try_for_each(|name| cache.publish_entry(&root.join("usr/bin").join(name), &locate_tool(cache, name)))
}

fn locate_tool(cache: &LockedCache, name: &str) -> PathBuf {
    cache.root.join("tools").join(name)
}

fn locate_s3_server(cache: &LockedCache) -> PathBuf {
    cache.root.join(S3_SERVER).join(S3_SERVER_VERSION)
}

fn has_s3_server(cache: &LockedCache) -> bool {
    cache::has_own_files(&locate_s3_server(cache), &[S3_SERVER])
}

fn format_s3_server_package() -> String {
    format!("github.com/versity/versitygw/cmd/versitygw@v{S3_SERVER_VERSION}")
}
