//! The kinds of packages: their names, the paths of their files, and the tools that write them.

use std::path::Path;
use std::process::Command;

use super::files::{CONFIG_FILE, UNIT_DIR, ZSH_DIR, list_files, list_tree, normalize_tree, set_mode};
use super::programs::OLDEST_GLIBC;
use super::{PackageJob, VERSION, copy_file, image, read_size, write_file};
use crate::cache::remove_if_exists;
use crate::error::Result;
use crate::process;

/// The changelog that Debian's policy requires, before it is compressed.
pub(super) const DEB_CHANGELOG: &str = "usr/share/doc/etcdsh/changelog.Debian";
pub(super) const LINTIAN_OVERRIDES: &str = "usr/share/lintian/overrides/etcdsh";

/// Directories that other rpm packages own, some with other modes.
const RPM_SYSTEM_DIRS: [&str; 10] = [
    "etc/",
    "usr/",
    "usr/bin/",
    "usr/lib/",
    "usr/lib/systemd/",
    "usr/lib/systemd/system/",
    "usr/share/",
    "usr/share/doc/",
    "usr/share/man/",
    "usr/share/man/man1/",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PackageFormat {
    Archive,
    Deb,
    Rpm,
    Wheel,
    Image,
}

impl PackageFormat {
    pub(super) const ALL: [Self; 5] = [Self::Archive, Self::Deb, Self::Rpm, Self::Wheel, Self::Image];

    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Archive => "archive",
            Self::Deb => "deb",
            Self::Rpm => "rpm",
            Self::Wheel => "wheel",
            Self::Image => "image",
        }
    }

    pub(super) fn name_file(self, job: &PackageJob<'_>) -> String {
        let cpu = job.cpu;
        match self {
            Self::Archive => format!("etcdsh-{VERSION}-linux-{}.tar.gz", cpu.linux),
            Self::Deb => format!("etcdsh_{VERSION}-1_{}.deb", cpu.debian),
            Self::Rpm => format!("etcdsh-{VERSION}-1.{}.rpm", cpu.linux),
            Self::Wheel => format!("etcdsh-{VERSION}-py3-none-{}.whl", list_wheel_platforms(job).join(".")),
            Self::Image => format!("etcdsh-{VERSION}-linux-{}.oci.tar", cpu.linux),
        }
    }

    /// Returns the path in this package of a file that has `path` in a system.
    pub(super) fn place_file(self, path: &str) -> String {
        // Outside the system's own directories, the configuration and the units are examples.
        let relocated = path.replace("etc/etcdsh/", "share/etcdsh/").replace(UNIT_DIR, "share/etcdsh/systemd");
        let relocated = relocated.trim_start_matches("usr/");
        match (self, relocated.strip_prefix("bin/")) {
            (Self::Archive, _) => format!("etcdsh-{VERSION}/{relocated}"),
            (Self::Wheel, Some(program)) => format!("etcdsh-{VERSION}.data/scripts/{program}"),
            (Self::Wheel, None) => format!("etcdsh-{VERSION}.data/data/{relocated}"),
            (Self::Deb, _) => path.replace(ZSH_DIR, "usr/share/zsh/vendor-completions"),
            (Self::Rpm | Self::Image, _) => path.to_owned(),
        }
    }

    pub(super) fn write_package(self, job: &PackageJob<'_>) -> Result<()> {
        let tree = job.create_scratch_dir("tree")?;
        for file in &job.files {
            let copy = tree.join(self.place_file(&file.path));
            copy_file(&file.source, &copy)?;
            set_mode(&copy, if file.is_program() { 0o755 } else { 0o644 })?;
        }
        let package = job.locate_package(self);
        match self {
            Self::Archive => write_archive(job, &tree, &package),
            Self::Deb => write_deb(job, &tree, &package),
            Self::Rpm => write_rpm(job, &tree),
            Self::Wheel => write_wheel(job, &tree),
            Self::Image => image::write_image(job, &tree, &package),
        }?;
        remove_if_exists(&tree)
    }
}

/// Returns a tar command that packs exactly the paths that it is given, as files of one user.
pub(super) fn tar_command(tree: &Path, archive: &Path, user: u32) -> Command {
    let mut tar = Command::new("tar");
    tar.args([
        "--format=gnu",
        "--no-recursion",
        "--numeric-owner",
        &format!("--owner={user}"),
        &format!("--group={user}"),
    ]);
    tar.arg("--file").arg(archive).current_dir(tree);
    tar
}

pub(super) fn choose_gzip_level(job: &PackageJob<'_>) -> &'static str {
    if job.is_quick { "-1" } else { "-6" }
}

/// Packs no directories, so that tar does not change the modes and links of existing ones.
fn write_archive(job: &PackageJob<'_>, tree: &Path, package: &Path) -> Result<()> {
    normalize_tree(tree, job.time)?;
    let gzip = format!("--use-compress-program=gzip --no-name {}", choose_gzip_level(job));
    process::read_output(tar_command(tree, package, 0).args(["--create", &gzip]).args(list_files(tree)?)).map(drop)
}

fn write_deb(job: &PackageJob<'_>, tree: &Path, package: &Path) -> Result<()> {
    write_deb_changelog(job, tree)?;
    write_file(&tree.join(LINTIAN_OVERRIDES), job.fill_template("deb/lintian-overrides")?)?;
    let meta = tree.join("DEBIAN");
    let names = list_files(tree)?;
    let size = names.iter().map(|name| Ok(read_size(&tree.join(name))?.div_ceil(1024))).sum::<Result<u64>>()?;
    write_file(&meta.join("control"), job.fill_template("deb/control")?.replace("@KILOBYTES@", &size.to_string()))?;
    write_file(&meta.join("conffiles"), format!("/{CONFIG_FILE}\n"))?;
    write_file(&meta.join("md5sums"), process::read_output(Command::new("md5sum").args(names).current_dir(tree))?)?;
    for (name, template) in [("postinst", "after-installation.sh"), ("prerm", "before-removal.sh")] {
        // Debian's wrapper obeys the administrator's policy-rc.d.
        write_file(&meta.join(name), job.fill_template(template)?.replace("@SYSTEMCTL@", "deb-systemd-invoke"))?;
        set_mode(&meta.join(name), 0o755)?;
    }
    normalize_tree(tree, job.time)?;
    // Debian 11 cannot read zstd.
    let compression = if job.is_quick { "-Znone" } else { "-Zxz" };
    let mut build = Command::new("dpkg-deb");
    build.args(["--root-owner-group", compression, "--build"]).arg(tree).arg(package);
    process::read_output(build.env("SOURCE_DATE_EPOCH", job.time.to_string())).map(drop)
}

fn write_deb_changelog(job: &PackageJob<'_>, tree: &Path) -> Result<()> {
    let date =
        process::read_output(Command::new("date").args(["--utc", "--rfc-email", &format!("--date=@{}", job.time)]))?;
    let path = tree.join(DEB_CHANGELOG);
    write_file(&path, job.fill_template("deb/changelog")?.replace("@DATE@", date.trim()))?;
    process::read_output(Command::new("gzip").args(["-9", "--no-name"]).arg(&path)).map(drop)
}

fn write_rpm(job: &PackageJob<'_>, tree: &Path) -> Result<()> {
    normalize_tree(tree, job.time)?;
    let mut list = String::new();
    for path in list_tree(tree)?.iter().filter(|path| !RPM_SYSTEM_DIRS.contains(&path.as_str())) {
        let mark = match path.as_str() {
            CONFIG_FILE => "%config(noreplace) ",
            _ if path.ends_with('/') => "%dir ",
            _ => "",
        };
        list += &format!("{mark}\"/{path}\"\n");
    }
    let mut text = job.fill_template("rpm/etcdsh.spec")?.replace("@FILES@", &list);
    for (name, script) in [("@AFTER_INSTALLATION@", "after-installation.sh"), ("@BEFORE_REMOVAL@", "before-removal.sh")]
    {
        text = text.replace(name, &job.fill_template(script)?.replace("@SYSTEMCTL@", "systemctl").replace('%', "%%"));
    }
    let top = job.create_scratch_dir("rpm")?;
    let spec = top.join("etcdsh.spec");
    write_file(&spec, text)?;
    let mut build = job.tools.rpm_command("rpmbuild");
    build.arg(format!("--target={}-linux", job.cpu.linux));
    build.args(["-bb", "--buildroot"]).arg(tree).arg(&spec).env("SOURCE_DATE_EPOCH", job.time.to_string());
    for (name, directory) in [("_topdir", &top), ("_dbpath", &top), ("_tmppath", &top), ("_rpmdir", &job.output)] {
        build.arg(format!("--define={name} {}", directory.display()));
    }
    // RHEL 7 cannot read zstd.
    build.arg(format!("--define=_binary_payload {}", if job.is_quick { "w0.gzdio" } else { "w6.xzdio" }));
    process::read_output(&mut build).map(drop)
}

fn write_wheel(job: &PackageJob<'_>, tree: &Path) -> Result<()> {
    let meta = tree.join(format!("etcdsh-{VERSION}.dist-info"));
    let tags: String = list_wheel_platforms(job).iter().map(|platform| format!("Tag: py3-none-{platform}\n")).collect();
    write_file(&meta.join("WHEEL"), format!("Wheel-Version: 1.0\nGenerator: xtask\nRoot-Is-Purelib: false\n{tags}"))?;
    write_file(&meta.join("METADATA"), job.fill_template("wheel/METADATA")?)?;
    normalize_tree(tree, job.time)?;
    let mut pack = job.tools.wheel_command();
    pack.arg("pack").arg(tree).arg("--dest-dir").arg(&job.output).env("SOURCE_DATE_EPOCH", job.time.to_string());
    process::read_output(&mut pack).map(drop)
}

/// Returns the platforms in the order of the file name. Before 20.3, pip knows only the name with the year.
fn list_wheel_platforms(job: &PackageJob<'_>) -> Vec<String> {
    let by_year = (job.glibc == OLDEST_GLIBC).then(|| format!("manylinux2014_{}", job.cpu.linux));
    by_year
        .into_iter()
        .chain([format!("manylinux_{}_{}_{}", job.glibc.major, job.glibc.minor, job.cpu.linux)])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrade_restarts_continuous_backups_that_run_the_packaged_binary() {
        let systemctl = r#"systemctl() {
            case "$*" in
                list-units*) printf '%s loaded active running\n' 'etcdsh-follow@a\x20b.service' etcdsh-follow@own.service ;;
                show*own*) echo 'ExecStart={ path=/opt/etcdsh ; }' ;;
                show*) echo 'ExecStart={ path=/usr/bin/etcdsh ; }' ;;
                *) printf '%s\n' "$*" ;;
            esac
        }"#;
        let run = |systemctl: &str| {
            let script = format!("{systemctl}\n{}", include_str!("../../../packaging/after-installation.sh"));
            process::read_output(Command::new("sh").args(["-c", &script.replace("@SYSTEMCTL@", "systemctl")])).unwrap()
        };
        assert_eq!(run(systemctl).trim(), "daemon-reload\ntry-restart etcdsh-follow@a\\x20b.service");
        assert_eq!(run("systemctl() { return 1; }"), "");
    }
}
