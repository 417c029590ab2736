//! Measures operations on snapshot files, compared with etcdutl and with programs that only read or copy the file.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::measure::{compare_times, peak_memory};
use super::{BenchRun, MEGABYTE, file_megabytes};
use crate::cache;
use crate::error::{Error, Result};
use crate::version::ProgramVersion;

use super::report::BenchReport;

/// The memory bound of each operation. It does not depend on the size of the file.
const MEMORY: u64 = 64 * MEGABYTE;

impl BenchRun<'_> {
    /// Measures all operations that read a snapshot, and a restore.
    pub(super) fn measure_files(&self, report: &mut BenchReport, version: ProgramVersion, file: &Path) -> Result<()> {
        let (path, size) = (file.display().to_string(), file_megabytes(file)?);
        let etcdutl = cache::etcd_dir(&self.settings.cache, version).join("etcdutl");
        let eval = |script: &str| self.runner.etcdsh_command(["eval", "--output", "jsonl", script]);
        let (verify, status) = (format!("etcd.snapshot_verify({path:?})"), format!("etcd.snapshot_status({path:?})"));
        let usage = format!("open_db({path:?}).usage(#{{depth: 1}})");
        let theirs = || {
            let mut command = self.runner.program_command(&etcdutl);
            command.args(["snapshot", "status", &path]);
            command
        };
        let cat = || {
            let mut command = Command::new("cat");
            command.arg(file);
            command
        };
        let pairs = self.size.long;
        let mut measured = |what: &str, ours: Command, theirs: Command, bound: f64| -> Result<()> {
            report.add_comparison(
                format!("{version} {what}, {size} MB"),
                compare_times(pairs, ours, theirs)?,
                Some(bound),
            );
            self.interrupts.check_not_interrupted()
        };
        measured(
            "cold verify vs cat",
            without_page_cache(file, &eval(&verify)),
            without_page_cache(file, &cat()),
            1.5,
        )?;
        // On a fast disk, SHA-256 takes longer than reading the file, so it sets the limit.
        if let Some(openssl) = self.settings.find_on_path("openssl") {
            let mut sum = Command::new(openssl);
            sum.args(["dgst", "-sha256", &path]);
            measured(
                "cold verify vs openssl's SHA-256",
                without_page_cache(file, &eval(&verify)),
                without_page_cache(file, &sum),
                1.2,
            )?;
        }
        measured("cold usage vs cat", without_page_cache(file, &eval(&usage)), without_page_cache(file, &cat()), 2.0)?;
        measured(
            "cold status vs etcdutl",
            without_page_cache(file, &eval(&status)),
            without_page_cache(file, &theirs()),
            1.0,
        )?;
        measured("warm verify vs etcdutl status", eval(&verify), theirs(), 1.0)?;
        measured("warm status vs etcdutl", eval(&status), theirs(), 1.0)?;
        let (made, copy) = (self.home.join("made"), self.home.join("copy"));
        let restore = format!("etcd.snapshot_restore({path:?}, #{{data_dir: {:?}}})", made.display().to_string());
        let after_delete = |command: &Command| wrap_in_shell("rm -rf -- \"$0\"; exec \"$@\"", &made, command);
        let mut copied = Command::new("sh");
        copied.args(["-c", "rm -f -- \"$1\"; cp -- \"$0\" \"$1\" && sync -- \"$1\""]).arg(file).arg(&copy);
        measured("restore vs cp && sync", after_delete(&eval(&restore)), copied, 1.3)?;
        let mut other = self.runner.program_command(&etcdutl);
        other.args(["snapshot", "restore", &path, "--data-dir"]).arg(&made);
        measured("restore vs etcdutl", after_delete(&eval(&restore)), after_delete(&other), 1.0)?;
        let keys = format!("open_db({path:?}).keys()");
        let hash = format!("open_db({path:?}).hash()");
        let scripts = [
            ("verify", &verify),
            ("status", &status),
            ("usage", &usage),
            ("hash of the file", &hash),
            ("keys of the file", &keys),
        ];
        for (what, script) in scripts {
            report.add_memory(
                format!("{version} {what}: memory"),
                peak_memory(eval(script))?,
                peak_memory(theirs())?,
                MEMORY,
            );
            self.interrupts.check_not_interrupted()?;
        }
        for output in [&made, &copy] {
            let removed = if output.is_dir() { fs::remove_dir_all(output) } else { fs::remove_file(output) };
            removed.map_err(Error::io_error("remove", output))?;
        }
        let (ours, theirs) = (peak_memory(eval(&restore))?, {
            fs::remove_dir_all(&made).map_err(Error::io_error("remove", &made))?;
            peak_memory(other)?
        });
        fs::remove_dir_all(&made).map_err(Error::io_error("remove", &made))?;
        report.add_memory(format!("{version} restore: memory"), ours, theirs, MEMORY);
        self.interrupts.check_not_interrupted()
    }
}

/// Returns the command with the file dropped from the page cache first.
fn without_page_cache(file: &Path, command: &Command) -> Command {
    wrap_in_shell("dd if=\"$0\" iflag=nocache count=0 status=none; exec \"$@\"", file, command)
}

/// Returns the command wrapped in a shell script that gets a path as `$0`.
fn wrap_in_shell(script: &str, path: &Path, command: &Command) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", script]).arg(path).arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    shell
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapped_command_keeps_arguments_and_environment() {
        let mut command = Command::new("sh");
        command.args(["-c", "echo \"$A $1\"", "0", "one two"]).env("A", "b");
        let output = wrap_in_shell("printf '%s ' \"$0\"; exec \"$@\"", Path::new("/x y"), &command).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), "/x y b one two\n");
    }
}
