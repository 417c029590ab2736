//! Checks the contents of packages. Each is unpacked by a tool of its format, which needs no privileges.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::files::{CONFIG_FILE, UNIT_DIR, list_files};
use super::formats::{DEB_CHANGELOG, LINTIAN_OVERRIDES, PackageFormat};
use super::links::check_links;
use super::{PackageJob, VERSION, image, read_text, write_file};
use crate::error::{Error, Result};
use crate::process;

/// For each kind of file that users expect, the start and the end of a path.
const EXPECTED: [(&str, &str); 12] = [
    ("usr/bin/etcdsh", ""),
    ("usr/bin/nu_plugin_etcd", ""),
    ("usr/share/man/man1/etcdsh.1.gz", ""),
    ("usr/share/man/man1/etcdsh-backup-run.1.gz", ""),
    ("usr/share/bash-completion/", "/etcdsh"),
    ("usr/share/fish/", "/etcdsh.fish"),
    ("usr/share/zsh/", "/_etcdsh"),
    ("usr/share/etcdsh/scripts/", ".nu"),
    ("usr/share/etcdsh/scripts/", ".rhai"),
    ("usr/share/etcdsh/prometheus/", "ml"),
    (UNIT_DIR, ".service"),
    (UNIT_DIR, ".timer"),
];

/// Checks that the list has every kind of file, and that the binary accepts the packed configuration.
pub(super) fn check_list(job: &PackageJob<'_>) -> Result<()> {
    for (start, end) in EXPECTED {
        if !job.files.iter().any(|file| file.path.starts_with(start) && file.path.ends_with(end)) {
            return Err(Error::new(format!("the packages have no file {start}*{end}")));
        }
    }
    check_links(&job.files)?;
    let home = job.create_scratch_dir("home")?;
    let show_profile = |config: &str| {
        write_file(&home.join("config.toml"), config)?;
        let mut show = Command::new(&job.runnable.etcdsh);
        show.args(["profile", "show", "--output", "jsonl"]).env_clear().env("HOME", &home);
        process::read_output(show.env("ETCDSH_SYSTEM_CONFIG", home.join("config.toml")))
    };
    let config = job.fill_template("config.toml")?;
    if show_profile(&config)? != show_profile("")? {
        return Err(Error::new("packaging/config.toml must not set anything: all of its lines must be comments"));
    }
    check_has("the profile of packaging/config.toml", &show_profile(&uncomment_settings(&config))?, &["10.0.0.1:2379"])
}

/// Removes the `#` before settings. Prose has a space after it.
fn uncomment_settings(config: &str) -> String {
    let lines = config.lines().filter(|line| !line.starts_with("# "));
    lines.map(|line| format!("{}\n", line.trim_start_matches('#'))).collect()
}

/// Checks that a package has the files of the list with their bytes and modes, and the right description.
pub(super) fn check_package(job: &PackageJob<'_>, format: PackageFormat) -> Result<()> {
    let root = unpack_package(job, format)?;
    let name = format.name_file(job);
    let mut others = list_files(&root)?;
    for file in &job.files {
        let packed_path = format.place_file(&file.path);
        let path = root.join(&packed_path);
        let mode = path.metadata().map_err(Error::io_error("find", &path))?.permissions().mode() & 0o7777;
        if mode != if file.is_program() { 0o755 } else { 0o644 } {
            return Err(Error::new(format!("{packed_path} in {name} has the mode {mode:o}")));
        }
        if read_bytes(&path)? != read_bytes(&file.source)? {
            return Err(Error::new(format!("{packed_path} in {name} differs from {}", file.source.display())));
        }
        others.retain(|other| *other != packed_path);
    }
    others.retain(|other| !is_part_of_format(format, other));
    if !others.is_empty() {
        return Err(Error::new(format!("{name} has files that are not in the file list: {}", others.join(", "))));
    }
    check_description(job, format, &root)
}

fn is_part_of_format(format: PackageFormat, path: &str) -> bool {
    match format {
        PackageFormat::Wheel => path.contains(".dist-info/"),
        PackageFormat::Image => path.starts_with("etc/") || path.contains(".so.") || path.ends_with("/copyright"),
        PackageFormat::Deb => path.starts_with(DEB_CHANGELOG) || path == LINTIAN_OVERRIDES,
        PackageFormat::Archive | PackageFormat::Rpm => false,
    }
}

fn check_description(job: &PackageJob<'_>, format: PackageFormat, root: &Path) -> Result<()> {
    let package = job.locate_package(format);
    let name = format.name_file(job);
    let config = format!("/{CONFIG_FILE}");
    let glibc = format!("{}.{}", job.glibc.major, job.glibc.minor);
    match format {
        // `wheel` has checked the hashes, and made the file name from the description.
        PackageFormat::Archive | PackageFormat::Wheel => Ok(()),
        PackageFormat::Deb => {
            let mut info = Command::new("dpkg-deb");
            let text =
                process::read_output(info.arg("--info").arg(&package).args(["control", "conffiles", "postinst"]))?;
            check_has(&name, &text, &[&format!("Architecture: {}", job.cpu.debian)])?;
            check_has(
                &name,
                &text,
                &["try-restart", &format!("Version: {VERSION}-1"), &format!("libc6 (>= {glibc})"), &config],
            )
        }
        PackageFormat::Rpm => {
            let query = "[%{FILENAMES} %{FILEFLAGS:fflags} %{FILEUSERNAME}\n][%{REQUIRENEVRS}\n]%{POSTIN}";
            let mut info = job.tools.rpm_command("rpm");
            info.arg("--dbpath")
                .arg(job.create_scratch_dir("rpm")?)
                .args(["-qp", "--queryformat", query])
                .arg(&package);
            check_has(
                &name,
                &process::read_output(&mut info)?,
                &["try-restart", &format!("{config} cn root"), &format!("glibc >= {glibc}")],
            )
        }
        PackageFormat::Image => {
            let runtime = read_text(&root.with_file_name("config.json"))?;
            check_has(&name, &runtime, &[image::ENTRY_POINT])?;
            check_has(&name, &runtime, &image::VARIABLES)?;
            check_has(&name, &runtime, &[&format!("\"uid\": {}", image::USER)])?;
            check_has(&name, &read_text(&root.join(image::CA_FILE))?, &["-----END CERTIFICATE-----\n-----BEGIN"])?;
            // The image's own loader and libraries start the binary.
            let mut start = job.tools.target_command(&root.join(job.cpu.loader));
            start.arg("--library-path").arg(root.join(job.cpu.library_dir()));
            start.arg("--list").arg(root.join("usr/bin/etcdsh"));
            let libraries = process::read_output(&mut start)?;
            let mut paths = libraries.lines().filter_map(|line| line.split_once(" => "));
            match paths.find(|(_, path)| !Path::new(path).starts_with(root)) {
                Some((library, _)) => Err(Error::new(format!("{name} lacks {}", library.trim()))),
                None => Ok(()),
            }
        }
    }
}

/// Unpacks a package, and returns the directory with its files.
pub(super) fn unpack_package(job: &PackageJob<'_>, format: PackageFormat) -> Result<PathBuf> {
    let package = job.locate_package(format);
    let directory = job.create_scratch_dir("unpacked")?;
    let extract = |archive: &Path, directory: &Path| {
        process::read_output(Command::new("tar").arg("-xpf").arg(archive).current_dir(directory)).map(drop)
    };
    match format {
        PackageFormat::Archive => extract(&package, &directory)?,
        PackageFormat::Deb => {
            drop(process::read_output(Command::new("dpkg-deb").arg("-x").arg(&package).arg(&directory))?)
        }
        PackageFormat::Rpm => {
            let archive = job.create_scratch_dir("rpm")?.join("files.tar");
            let input = File::open(&package).map_err(Error::io_error("read", &package))?;
            let output = File::create(&archive).map_err(Error::io_error("create", &archive))?;
            process::read_output(job.tools.rpm_command("rpm2archive").args(["-n", "-"]).stdin(input).stdout(output))?;
            extract(&archive, &directory)?;
        }
        PackageFormat::Wheel => {
            process::read_output(job.tools.wheel_command().arg("unpack").arg(&package).arg("--dest").arg(&directory))?;
            return Ok(directory.join(format!("etcdsh-{VERSION}")));
        }
        PackageFormat::Image => {
            extract(&package, &directory)?;
            let mut unpack = job.tools.umoci_command();
            unpack.args(["unpack", "--rootless", "--image", &format!(".:etcdsh:{VERSION}"), "bundle"]);
            process::read_output(unpack.current_dir(&directory))?;
            return Ok(directory.join("bundle/rootfs"));
        }
    }
    Ok(directory)
}

/// Checks that `text`, which is from `subject`, has all `parts`.
pub(super) fn check_has(subject: &str, text: &str, parts: &[&str]) -> Result<()> {
    match parts.iter().find(|part| !text.contains(**part)) {
        Some(part) => Err(Error::new(format!("{subject} lacks {part:?}:\n{text}"))),
        None => Ok(()),
    }
}

fn read_bytes(path: &Path) -> Result<Vec<u8>> {
    fs::read(path).map_err(Error::io_error("read", path))
}
