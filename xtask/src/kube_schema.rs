//! `cargo xtask kube-schema VERSION`: adds a Kubernetes release to the schema table of core. A Go program reads the
//! types of that release, and the table keeps what only other releases have.

mod schema_table;

use std::fs;
use std::process::Command;

use self::schema_table::SchemaTable;
use crate::cache::LockedCache;
use crate::error::{Error, Result};
use crate::process;
use crate::settings::TaskSettings;
use crate::setup::{go, print_progress};
use crate::version::ProgramVersion;

/// Table in core.
const TABLE_PATH: &str = "core/storage/src/kube/schema.txt";
/// Program that prints the types of a release.
const GENERATOR_PATH: &str = "xtask/kube-schema/main.go";

/// Adds the types of a release, such as 1.37.3.
pub(crate) fn run(settings: &TaskSettings, release: &str) -> Result<()> {
    let version: ProgramVersion = release
        .parse()
        .ok()
        .filter(|version: &ProgramVersion| version.major == 1)
        .ok_or_else(|| Error::usage_error(&format!("`{release}` is not a Kubernetes release such as 1.37.3")))?;
    let generated = SchemaTable { release: Some(version), ..SchemaTable::parse(&generate_table(settings, version)?)? };
    let path = settings.root.join(TABLE_PATH);
    let known = SchemaTable::parse(&fs::read_to_string(&path).map_err(Error::io_error("read", &path))?)?;
    let merged =
        if generated.release >= known.release { generated.merge_older(&known) } else { known.merge_older(&generated) };
    fs::write(&path, merged.to_string()).map_err(Error::io_error("write", &path))?;
    print_progress(
        "kube-schema",
        &format!("{} kinds, {} types in {TABLE_PATH}", merged.kinds.len(), merged.types.len()),
    );
    Ok(())
}

/// Runs the generator with the Go types of a release.
fn generate_table(settings: &TaskSettings, version: ProgramVersion) -> Result<String> {
    let cache = LockedCache::open(&settings.cache)?;
    let go = go::install(settings, &cache)?;
    let directory = cache.create_staging_dir("kube-schema")?;
    let source = settings.root.join(GENERATOR_PATH);
    let copy = directory.join("main.go");
    let module = directory.join("go.mod");
    fs::copy(&source, &copy).map_err(Error::io_error("copy", &source))?;
    // client-go 0.37.3 belongs to Kubernetes 1.37.3.
    let requirement = format!("k8s.io/client-go v0.{}.{}", version.minor, version.patch);
    let text = format!("module kubeschema\n\ngo 1.27\n\nrequire {requirement}\n");
    fs::write(&module, text).map_err(Error::io_error("write", &module))?;
    print_progress("kube-schema", &format!("reading the types of {requirement}"));
    let run_go = |words: &[&str]| {
        let mut command = Command::new(&go);
        command.args(words).current_dir(&directory).env("GOWORK", "off").env("GOFLAGS", "-mod=mod");
        command
    };
    process::read_output(&mut run_go(&["mod", "tidy"]))?;
    let table = process::read_output(&mut run_go(&["run", "."]))?;
    cache.delete_staging_dirs()?;
    Ok(table)
}
