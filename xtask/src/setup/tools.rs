//! Installs the other programs that tests run: an S3 server, age, zstd, promtool, strace and fio.

use std::path::{Path, PathBuf};
use std::time::Instant;

use super::{debian, format_elapsed, go, print_progress};
use crate::cache::{self, LockedCache};
use crate::error::{Error, Result};
use crate::settings::{TaskSettings, is_program};

const S3_SERVER: &str = "versitygw";
const S3_SERVER_VERSION: &str = "1.8.0";

/// Does the part that waits for the network, so that it can run while etcd is built.
pub(super) fn download_s3_server_sources(cache: &LockedCache, go: &Path) {
    if !has_s3_server(cache) {
        go::download_sources(go, &format_s3_server_package());
    }
}

pub(super) fn install_s3_server(settings: &TaskSettings, cache: &LockedCache) -> Result<PathBuf> {
    let directory = locate_s3_server(cache);
    if !has_s3_server(cache) {
        let go = go::install(settings, cache)?;
        let started = Instant::now();
        print_progress(S3_SERVER, "building with Go, which takes about a minute");
        let stage = cache.create_staging_dir(S3_SERVER)?;
        go::build_unoptimized(&go, &format_s3_server_package(), &stage)?;
        cache.publish_entry(&stage, &directory)?;
        print_progress(S3_SERVER, &format!("built in {}", format_elapsed(started)));
    }

    let tool = locate_tool(cache, S3_SERVER);
    cache.link_entry(&directory.join(S3_SERVER), &tool)?;
    Ok(tool)
}

/// Links a program from `PATH`, or else takes it from its Debian package.
pub(super) fn install_packaged(settings: &TaskSettings, cache: &LockedCache, name: &str) -> Result<PathBuf> {
    let tool = locate_tool(cache, name);
    if is_program(&tool) {
        return Ok(tool);
    }
    if let Some(program) = settings.find_on_path(name) {
        cache.link_entry(&program, &tool)?;
        return Ok(tool);
    }

    let packages: &[&str] = match name {
        "age-keygen" => &["age"],
        // After Debian 12, promtool has its own package.
        "promtool" => &["prometheus", "promtool"],
        _ => &[name],
    };
    print_progress(name, "extracting it from the Debian package");
    for &package in packages {
        let stage = cache.create_staging_dir(package)?;
        let root = debian::unpack_packages(settings, &[package.to_owned()], &stage).map_err(advise_path(name))?;
        let program = root.join("usr/bin").join(name);
        if is_program(&program) {
            cache.publish_entry(&program, &tool)?;
            return Ok(tool);
        }
    }
    Err(advise_path(name)(Error::new("no package has it")))
}

fn advise_path(name: &str) -> impl FnOnce(Error) -> Error {
    move |error| Error { message: format!("cannot install {name}: {error}; or put {name} on PATH"), ..error }
}

pub(super) fn install_strace(settings: &TaskSettings, cache: &LockedCache) -> Result<PathBuf> {
    // `-E` hides the variable from the traced program.
    install_with_libraries(settings, cache, "strace", "-E LD_LIBRARY_PATH")
}

pub(super) fn install_fio(settings: &TaskSettings, cache: &LockedCache) -> Result<PathBuf> {
    install_with_libraries(settings, cache, "fio", "")
}

/// Unpacks a program with the libraries that the host lacks. Returns a script that starts it with these options.
fn install_with_libraries(settings: &TaskSettings, cache: &LockedCache, name: &str, options: &str) -> Result<PathBuf> {
    let wrapper = cache::wrapper_dir(&cache.root).join(name);
    if is_program(&wrapper) {
        return Ok(wrapper);
    }
    if let Some(program) = settings.find_on_path(name) {
        return Ok(program);
    }

    print_progress(name, "extracting it from the Debian package");
    let root =
        debian::unpack_missing(settings, &[name], &cache.create_staging_dir(name)?).map_err(advise_path(name))?;
    if !is_program(&root.join("usr/bin").join(name)) {
        return Err(Error::new(format!("the package {name} is installed, but {name} is not on PATH")));
    }
    cache.publish_entry(&root, &cache.root.join(name))?;

    // fio links to Ceph, which has a directory of its own.
    let lib = format!("lib/{}-linux-gnu", std::env::consts::ARCH);
    let libraries = format!("$cache/{name}/{lib}:$cache/{name}/usr/{lib}:$cache/{name}/usr/{lib}/ceph");
    let line = format!(r#"LD_LIBRARY_PATH="{libraries}" exec "$cache/{name}/usr/bin/{name}" {options} "$@""#);
    cache.publish_wrapper(name, &line)?;
    Ok(wrapper)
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
