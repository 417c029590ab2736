//! Installs etcd, etcdctl and etcdutl in the versions of the test matrix.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use crate::cache::{self, LockedCache};
use crate::error::{Error, Result};
use crate::process;
use crate::settings::{self, TaskSettings};
use crate::setup::{debian, format_elapsed, go, print_progress};
use crate::version::ProgramVersion;

/// The oldest version of the matrix. It comes from Debian packages.
const FROM_DEBIAN: ProgramVersion = ProgramVersion::new(3, 4, 23);
const DEBIAN_MINOR: &str = "3.4";

/// The other minor versions, which are built with Go. The `go.mod` of each module sets the version.
const BUILT_MINORS: [(&str, &str); 3] = [
    ("3.5", include_str!("../../etcd/3.5/go.mod")),
    ("3.6", include_str!("../../etcd/3.6/go.mod")),
    ("3.7", include_str!("../../etcd/3.7/go.mod")),
];

/// The minor version to build for `try` if neither the host nor its distribution has a recent etcd.
const TRY_MINOR: &str = "3.6";

/// A version of the matrix that is built with Go.
#[derive(Debug, Clone, Copy)]
struct EtcdRelease {
    minor: &'static str,
    version: ProgramVersion,
}

/// An etcd that is already on the host.
#[derive(Debug)]
struct ExistingEtcd {
    version: ProgramVersion,
    directory: PathBuf,
}

/// Returns the directory of the etcd that is quickest to get: one on the host or in the cache, else the package of the
/// distribution, else a built one. The directory also has these programs.
pub(crate) fn install_any(settings: &TaskSettings, cache: &LockedCache, programs: &[&str]) -> Result<PathBuf> {
    let packaged = cache.root.join("packaged-etcd");
    let cached = list_cached(settings)?;
    let on_path = settings.path.iter().filter(|directory| directory.is_absolute()).cloned();
    let mut existing = find_existing(settings)?;
    existing.extend(on_path.chain([packaged.clone()]).chain(cached).filter_map(|directory| inspect_dir(&directory)));
    existing.retain(|etcd| programs.iter().all(|name| settings::is_program(&etcd.directory.join(name))));
    if let Some(etcd) = choose_for_tour(existing) {
        return Ok(etcd.directory);
    }
    match unpack_any_version(settings, cache) {
        Ok(etcd) => return cache.publish_entry(&etcd.directory, &packaged).map(|()| packaged),
        Err(reason) => print_progress("etcd", &format!("has to be built: {reason}")),
    }
    install_minor(settings, cache, TRY_MINOR).map_err(|error| {
        Error::new(format!("{error}\nwith etcd and etcdctl {FROM_DEBIAN} or later on PATH, Go is not needed"))
    })
}

/// Takes the first etcd that is no older than the tested ones. Ubuntu 22.04 has 3.3, which lacks learners.
fn choose_for_tour(found: impl IntoIterator<Item = ExistingEtcd>) -> Option<ExistingEtcd> {
    found.into_iter().find(|etcd| etcd.version >= FROM_DEBIAN)
}

fn unpack_any_version(settings: &TaskSettings, cache: &LockedCache) -> Result<ExistingEtcd> {
    print_progress("etcd", "downloading the distribution's packages, about 15 MB");
    let root = debian::unpack_packages(
        settings,
        &["etcd-server", "etcd-client"].map(str::to_owned),
        &cache.create_staging_dir("etcd")?,
    )?;
    choose_for_tour(inspect_dir(&root.join("usr/bin")))
        .ok_or_else(|| Error::new(format!("the package has no etcd {FROM_DEBIAN} or later")))
}

/// Returns the minor versions of the matrix.
pub(super) fn list_minors() -> impl Iterator<Item = &'static str> {
    std::iter::once(DEBIAN_MINOR).chain(BUILT_MINORS.map(|(minor, _)| minor))
}

fn tested_version(minor: &str) -> Result<ProgramVersion> {
    if minor == DEBIAN_MINOR { Ok(FROM_DEBIAN) } else { built_version(minor) }
}

/// Returns the directories of the versions of the matrix that are in the cache.
pub(crate) fn list_cached(settings: &TaskSettings) -> Result<Vec<PathBuf>> {
    let mut cached = Vec::new();
    for minor in list_minors() {
        let directory = cache::etcd_dir(&settings.cache, tested_version(minor)?);
        if directory.exists() {
            cached.push(directory);
        }
    }
    Ok(cached)
}

pub(crate) fn has_matrix(settings: &TaskSettings) -> Result<bool> {
    Ok(list_cached(settings)?.len() == list_minors().count())
}

/// Ensures that a version of the matrix is in the cache, and returns its directory.
pub(super) fn install_minor(settings: &TaskSettings, cache: &LockedCache, minor: &str) -> Result<PathBuf> {
    let version = tested_version(minor)?;
    let destination = cache::etcd_dir(&cache.root, version);
    if let Some(etcd) = find_complete(&find_existing(settings)?, version) {
        cache.link_entry(&etcd.directory, &destination)?;
        return Ok(destination);
    }
    if cache::has_own_files(&destination, program_names(version)) {
        return Ok(destination);
    }

    let started = Instant::now();
    let label = format!("etcd {version}");
    let stage = cache.create_staging_dir("etcd")?;
    let made = if minor == DEBIAN_MINOR {
        print_progress(&label, "downloading Debian packages, about 13 MB");
        debian::unpack_etcd(settings, version, &stage).map_err(|error| {
            // The command line of apt would hide its message.
            let cause = error.message.rsplit("E: ").next().unwrap_or_default();
            Error::unavailable(format!("{label} comes only from Debian 12 or from ETCDSH_ETCD_DIR ({cause})"))
        })?
    } else {
        let go = go::install(settings, cache)?;
        print_progress(&label, "building with Go; the first version takes two to three minutes, the others less");
        go::build_etcd(&go, &settings.root.join("xtask/etcd").join(minor), version, &stage)?;
        stage
    };

    check_version(&made, version)?;
    cache.publish_entry(&made, &destination)?;
    print_progress(&label, &format!("installed in {}", format_elapsed(started)));
    Ok(destination)
}

/// Finds etcd in the directories of `ETCDSH_ETCD_DIR` and in their direct subdirectories. A directory without etcd is
/// an error.
fn find_existing(settings: &TaskSettings) -> Result<Vec<ExistingEtcd>> {
    let mut existing = Vec::new();
    for directory in &settings.etcd_dirs {
        let entries = fs::read_dir(directory).map_err(Error::io_error("read the ETCDSH_ETCD_DIR entry", directory))?;
        let mut below: Vec<_> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
        below.sort();
        let before = existing.len();
        existing.extend(inspect_dir(directory));
        existing.extend(below.iter().filter_map(|directory| inspect_dir(directory)));
        if existing.len() == before {
            let directory = directory.display();
            return Err(Error::new(format!("{directory} in ETCDSH_ETCD_DIR has no working etcd")));
        }
    }
    Ok(existing)
}

/// Returns the etcd in a directory, if there is one that runs.
fn inspect_dir(directory: &Path) -> Option<ExistingEtcd> {
    let program = directory.join("etcd");
    if !settings::is_program(&program) {
        return None;
    }
    match process::read_version(&program) {
        Ok(version) => Some(ExistingEtcd { version, directory: directory.to_owned() }),
        Err(error) => {
            print_progress("etcd", &format!("skipped: {error}"));
            None
        }
    }
}

/// Finds the first etcd of this version with all its programs in the same directory.
fn find_complete(existing: &[ExistingEtcd], version: ProgramVersion) -> Option<&ExistingEtcd> {
    existing.iter().filter(|existing| existing.version == version).find(|existing| {
        let missing = |name: &&&str| !settings::is_program(&existing.directory.join(name));
        let Some(missing) = program_names(version).iter().find(missing) else {
            return true;
        };
        let directory = existing.directory.display();
        print_progress(&format!("etcd {version}"), &format!("skipped {directory}: {missing} is missing"));
        false
    })
}

/// Returns the programs of a version. etcdutl exists since 3.5.
fn program_names(version: ProgramVersion) -> &'static [&'static str] {
    if version < ProgramVersion::new(3, 5, 0) { &["etcd", "etcdctl"] } else { &["etcd", "etcdctl", "etcdutl"] }
}

/// Checks that etcd in a directory runs and has the expected version.
fn check_version(directory: &Path, version: ProgramVersion) -> Result<()> {
    let actual = process::read_version(&directory.join("etcd"))?;
    if actual != version {
        return Err(Error::new(format!("expected etcd {version}, but got {actual}")));
    }
    Ok(())
}

/// Returns the version that is built for a minor version.
pub(crate) fn built_version(minor: &str) -> Result<ProgramVersion> {
    let mut releases = read_releases()?.into_iter();
    let release = releases.find(|release| release.minor == minor);
    release.map(|release| release.version).ok_or_else(|| Error::new(format!("etcd {minor} is not in the test matrix")))
}

fn read_releases() -> Result<Vec<EtcdRelease>> {
    let release = |(minor, module)| {
        let version = find_pinned_version(module, "server").ok_or_else(|| {
            Error::new(format!("xtask/etcd/{minor}/go.mod has no version of go.etcd.io/etcd/server/v3"))
        })?;
        Ok(EtcdRelease { minor, version })
    };
    BUILT_MINORS.into_iter().map(release).collect()
}

/// Finds the version of one of etcd's modules in a `go.mod`.
fn find_pinned_version(module: &str, name: &str) -> Option<ProgramVersion> {
    let path = format!("go.etcd.io/etcd/{name}/v3 ");
    let line = module.lines().find_map(|line| line.trim().strip_prefix(&path));
    ProgramVersion::find_in(line?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_go_mod_has_one_version_for_all_programs() {
        for (release, (minor, module)) in read_releases().unwrap().iter().zip(BUILT_MINORS) {
            assert!(release.version.to_string().starts_with(&format!("{minor}.")));
            for name in ["server", "etcdctl", "etcdutl"] {
                assert_eq!(find_pinned_version(module, name), Some(release.version), "{minor} {name}");
                assert!(module.contains(&format!("\n\tgo.etcd.io/etcd/{name}/v3\n")));
            }
        }
        assert!(BUILT_MINORS.iter().any(|(minor, _)| *minor == TRY_MINOR));
    }

    #[test]
    fn tour_passes_over_an_etcd_that_is_too_old() {
        let choose = |versions: &[&str]| {
            let found =
                versions.iter().map(|text| ExistingEtcd { version: text.parse().unwrap(), directory: text.into() });
            choose_for_tour(found).map(|etcd| etcd.directory)
        };
        assert_eq!(choose(&["3.2.26", "3.3.25"]), None);
        assert_eq!(choose(&["3.3.25", "3.4.23"]), Some("3.4.23".into()));
        assert_eq!(choose(&["3.5.16"]), Some("3.5.16".into()));
    }

    #[test]
    fn pinned_version_is_read_from_its_require_line() {
        let module = "tool go.etcd.io/etcd/server/v3\n\tgo.etcd.io/etcd/server/v3 v3.9.1 // why\n";
        assert_eq!(find_pinned_version(module, "server"), Some(ProgramVersion::new(3, 9, 1)));
        assert_eq!(find_pinned_version(module, "etcdctl"), None);
    }
}
