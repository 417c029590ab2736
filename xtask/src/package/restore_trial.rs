//! Saves, verifies and restores a compressed, encrypted backup with the packed binary. That runs the code which differs
//! between CPUs: TLS, checksums, ciphers and compression. The programs of this host check its results.

use std::path::Path;

use super::PackageJob;
use super::contents::check_has;
use super::files::list_files;
use crate::cluster::TaskCluster;
use crate::error::{Error, Result};
use crate::program_runner::ProgramRunner;
use crate::{cache, process, setup};

pub(super) fn try_backup_and_restore(
    job: &PackageJob<'_>,
    runner: &ProgramRunner,
    cluster: &TaskCluster<'_>,
) -> Result<()> {
    let directory = job.create_scratch_dir("restore")?;
    let tools = job.settings.cache.join("tools");
    let etcd = cache::etcd_dir(&job.settings.cache, setup::etcd::built_version("3.6")?);

    let run = |program: &Path, line: &str| {
        process::read_output(runner.program_command(program).args(line.split_whitespace()).current_dir(&directory))
    };
    let etcdsh = |line: &str| run(&job.runnable.etcdsh, &format!("{line} --profile {}", cluster.name));
    let etcdctl = |line: &str| {
        let mut command = runner.program_command(&etcd.join("etcdctl"));
        command.envs(cluster.list_tls_files()).env("ETCDCTL_ENDPOINTS", cluster.urls.join(","));
        process::read_output(command.args(line.split_whitespace()))
    };

    run(&tools.join("age-keygen"), "-o key.txt")?;
    let recipient = run(&tools.join("age-keygen"), "-y key.txt")?;
    etcdctl("put state saved")?;
    etcdsh(&format!("backup run backups --compress --encrypt-to {recipient}"))?;

    let files = list_files(&directory.join("backups"))?;
    let Some(backup) = files.iter().find(|name| name.ends_with(".zst.age")) else {
        return Err(Error::new(format!("there is no compressed, encrypted backup among {files:?}")));
    };
    etcdsh(&format!("snapshot verify backups/{backup} --identity key.txt"))?;
    run(&tools.join("age"), &format!("--decrypt --identity key.txt --output copy.db.zst backups/{backup}"))?;
    run(&tools.join("zstd"), "--decompress copy.db.zst")?;
    run(&etcd.join("etcdutl"), "snapshot restore copy.db")?;

    etcdctl("put state changed")?;
    etcdsh("restore cluster backups --identity key.txt --allow cluster_serves --yes")?;
    check_has("the restored key", &etcdctl("get state")?, &["saved"])
}
