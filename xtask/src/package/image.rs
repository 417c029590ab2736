//! The OCI image: one layer with the files of the list, glibc and the CA certificates. It has no shell.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::files::{list_files, list_tree, normalize_tree, set_mode};
use super::formats::{choose_gzip_level, tar_command};
use super::{PackageJob, VERSION, copy_file, create_dir, read_size, read_text, write_file};
use crate::error::{Error, Result};
use crate::process;

pub(super) const USER: u32 = 65532;
pub(super) const ENTRY_POINT: &str = "/usr/bin/etcdsh";
pub(super) const VARIABLES: [&str; 3] = ["PATH=/usr/bin", "HOME=/var/lib/etcdsh", "XDG_STATE_HOME=/var/lib"];
pub(super) const STATE_DIR: &str = "var/lib/etcdsh/";
pub(super) const CA_FILE: &str = "etc/ssl/certs/ca-certificates.crt";

/// The libraries that the binaries link, and those that glibc loads to resolve names.
const LIBRARIES: [&str; 9] = [
    "libc.so.6",
    "libm.so.6",
    "libdl.so.2",
    "libpthread.so.0",
    "librt.so.1",
    "libgcc_s.so.1",
    "libnss_dns.so.2",
    "libnss_files.so.2",
    "libresolv.so.2",
];

/// A file of the image, which is named by its hash.
struct ImageBlob {
    hash: String,
    size: u64,
}

impl ImageBlob {
    /// Returns the fields of a JSON object that points to this file.
    fn format_fields(&self, kind: &str) -> String {
        format!(
            r#""mediaType":"application/vnd.oci.image.{kind}","digest":"sha256:{}","size":{}"#,
            self.hash, self.size
        )
    }
}

/// Adds the system's files to `tree`, and packs it.
pub(super) fn write_image(job: &PackageJob<'_>, tree: &Path, package: &Path) -> Result<()> {
    add_system_files(job, tree)?;
    normalize_tree(tree, job.time)?;
    set_mode(&tree.join("tmp"), 0o1777)?;
    let image = job.create_scratch_dir("image")?;
    let layer = image.join("layer");
    let paths = list_tree(tree)?.into_iter().filter(|path| path != STATE_DIR);
    process::read_output(tar_command(tree, &layer, 0).arg("--create").args(paths))?;
    process::read_output(tar_command(tree, &layer, USER).args(["--append", STATE_DIR]))?;
    let config = job
        .fill_template("image/config.json")?
        .replace("@USER@", &USER.to_string())
        .replace("@ENTRY_POINT@", ENTRY_POINT)
        .replace("@VARIABLES@", &VARIABLES.join("\", \""))
        .replace("@LAYER@", &compute_hash(&layer)?);
    process::read_output(Command::new("gzip").args(["--no-name", choose_gzip_level(job)]).arg(&layer))?;
    let layer = store_blob(&image, "layer.gz")?;
    write_file(&image.join("config"), config)?;
    write_indexes(&image, &store_blob(&image, "config")?, &layer)?;
    normalize_tree(&image, job.time)?;
    process::read_output(tar_command(&image, package, 0).arg("--create").args(list_tree(&image)?)).map(drop)
}

fn add_system_files(job: &PackageJob<'_>, tree: &Path) -> Result<()> {
    let libraries = job.tools.locate_libraries();
    for name in LIBRARIES {
        copy_file(&libraries.join(name), &tree.join(job.cpu.library_dir()).join(name))?;
    }
    copy_file(&libraries.join(job.cpu.loader_name()), &tree.join(job.cpu.loader))?;

    let base = job.tools.locate_image_base();
    for license in ["usr/share/doc/libc6/copyright", "usr/share/doc/ca-certificates/copyright"] {
        copy_file(&base.join(license), &tree.join(license))?;
    }
    let ca_dir = base.join("usr/share/ca-certificates");
    let names = list_files(&ca_dir)?;
    let certificates = names.iter().map(|name| Ok(read_text(&ca_dir.join(name))?.trim_end().to_owned() + "\n"));
    write_file(&tree.join(CA_FILE), certificates.collect::<Result<String>>()?)?;
    write_file(&tree.join("etc/passwd"), format!("root:x:0:0::/:\netcdsh:x:{USER}:{USER}::/var/lib/etcdsh:\n"))?;
    write_file(&tree.join("etc/group"), format!("root:x:0:\netcdsh:x:{USER}:\n"))?;
    write_file(&tree.join("etc/nsswitch.conf"), "hosts: files dns\n")?;
    ["tmp", STATE_DIR].iter().try_for_each(|directory| create_dir(&tree.join(directory)))
}

/// Writes the files in which OCI tools, and Docker before version 25, look for the image and its name.
fn write_indexes(image: &Path, config: &ImageBlob, layer: &ImageBlob) -> Result<()> {
    let manifest = format!(
        r#"{{"schemaVersion":2,"mediaType":"application/vnd.oci.image.manifest.v1+json","config":{{{}}},"layers":[{{{}}}]}}"#,
        config.format_fields("config.v1+json"),
        layer.format_fields("layer.v1.tar+gzip")
    );
    write_file(&image.join("manifest"), manifest)?;
    let manifest = store_blob(image, "manifest")?.format_fields("manifest.v1+json");
    // The kubelet asks containerd for `etcdsh:VERSION` by this long name.
    let name = format!("docker.io/library/etcdsh:{VERSION}");
    let names =
        format!(r#""io.containerd.image.name":"{name}","org.opencontainers.image.ref.name":"etcdsh:{VERSION}""#);
    let index = format!(r#"{{"schemaVersion":2,"manifests":[{{{manifest},"annotations":{{{names}}}}}]}}"#);
    write_file(&image.join("index.json"), index)?;
    write_file(&image.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?;
    let for_docker = format!(
        r#"[{{"Config":"blobs/sha256/{}","RepoTags":["etcdsh:{VERSION}"],"Layers":["blobs/sha256/{}"]}}]"#,
        config.hash, layer.hash
    );
    write_file(&image.join("manifest.json"), for_docker)
}

/// Renames a file of the image to its hash.
fn store_blob(image: &Path, name: &str) -> Result<ImageBlob> {
    let file = image.join(name);
    let blobs = image.join("blobs/sha256");
    let blob = ImageBlob { hash: compute_hash(&file)?, size: read_size(&file)? };
    create_dir(&blobs)?;
    fs::rename(&file, blobs.join(&blob.hash)).map_err(Error::io_error("move", &file))?;
    Ok(blob)
}

fn compute_hash(file: &Path) -> Result<String> {
    let input = fs::File::open(file).map_err(Error::io_error("read", file))?;
    let line = process::read_output(Command::new("sha256sum").stdin(input))?;
    Ok(line.split(' ').next().unwrap_or_default().to_owned())
}
