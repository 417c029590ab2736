//! Installs the other programs that tests run: an S3 server, age, zstd, promtool and strace.

use std::path::{Path, PathBuf};
use std::time::Instant;

use super::{combine_errors, debian, format_elapsed, go, print_progress};
use crate::cache::{self, LockedCache};
use crate::error::{Error, Result};
use crate::settings::{TaskSettings, is_program};

const S3_SERVER: &str = "versitygw";
const S3_SERVER_VERSION: &str = "1.8.0";

/// Debian packages, and the programs that are taken from the first one that has them. After Debian 12, promtool has
/// its own package.
const PACKAGED: [(&[&str], &[&str]); 3] =
    [(&["zstd"], &["zstd"]), (&["age"], &["age", "age-keygen"]), (&["prometheus", "promtool"], &["promtool"])];

/// Does the part that waits for the network, so that it can run while etcd is built.
pub(super) fn download(settings: &TaskSettings, cache: &LockedCache, go: &Path) -> Result<()> {
    if !has_s3_server(cache) {
        go::download_sources(go, &format_s3_server_package());
    }
    let packaged = PACKAGED.map(|(packages, programs)| install_packaged(settings, cache, packages, programs));
    combine_errors(packaged.into_iter().chain([install_strace(settings, cache)]))
}

/// Builds the S3 server. After etcd, Go has compiled its standard library already.
pub(super) fn build(cache: &LockedCache, go: &Path) -> Result<()> {
    let directory = locate_s3_server(cache);
    if !has_s3_server(cache) {
        let started = Instant::now();
        print_progress(S3_SERVER, "building with Go, which takes about a minute");
        let stage = cache.create_staging_dir(S3_SERVER)?;
        go::build_unoptimized(go, &format_s3_server_package(), &stage)?;
        cache.publish_entry(&stage, &directory)?;
        print_progress(S3_SERVER, &format!("built in {}", format_elapsed(started)));
    }
    cache.link_entry(&directory.join(S3_SERVER), &locate_tool(cache, S3_SERVER))
}

/// Links the programs from `PATH`, or else takes them from their Debian package.
fn install_packaged(settings: &TaskSettings, cache: &LockedCache, packages: &[&str], programs: &[&str]) -> Result<()> {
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
    let failed = |reason: &str| Error::new(format!("cannot install {names}: {reason}; or put {names} on PATH"));
    for &package in packages {
        print_progress(package, &format!("extracting {names} from the Debian package"));
        let root = debian::unpack_packages(settings, &[package.to_owned()], &cache.create_staging_dir(package)?);
        let bin = root.map_err(|error| failed(&error.message))?.join("usr/bin");
        if programs.iter().all(|name| is_program(&bin.join(name))) {
            return programs
                .iter()
                .try_for_each(|name| cache.publish_entry(&bin.join(name), &locate_tool(cache, name)));
        }
    }
    Err(failed("no package has it"))
}

/// Unpacks strace, which only Linux has, with the libraries that the host lacks.
fn install_strace(settings: &TaskSettings, cache: &LockedCache) -> Result<()> {
    let is_cached = is_program(&cache::wrapper_dir(&cache.root).join("strace"));
    if cfg!(not(target_os = "linux")) || is_cached || settings.find_on_path("strace").is_some() {
        return Ok(());
    }
    print_progress("strace", "extracting strace from the Debian package");
    let root = debian::unpack_missing(settings, &["strace"], &cache.create_staging_dir("strace")?)
        .map_err(|error| Error::new(format!("cannot install strace: {error}; or put it on PATH")))?;
    if !is_program(&root.join("usr/bin/strace")) {
        return Err(Error::new("the package strace is installed, but strace is not on PATH"));
    }
    cache.publish_entry(&root, &cache.root.join("strace"))?;
    let libraries = format!("$cache/strace/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    // `-E` hides the variable from the traced program.
    let line = format!(r#"LD_LIBRARY_PATH="{libraries}" exec "$cache/strace/usr/bin/strace" -E LD_LIBRARY_PATH "$@""#);
    cache.publish_wrapper("strace", &line)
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
