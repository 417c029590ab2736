//! Line-based files with the local history of clusters: revisions, samples, sizes, backup locations and restores.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::Result;
use etcdsh_base::file::FileWriteError;

pub struct LineFile {
    pub path: PathBuf,
}

impl LineFile {
    pub fn new(dirs: &CallerDirs, name: &str) -> Self {
        LineFile { path: dirs.state.join("beacons").join(name) }
    }

    /// Returns the lines that `parse` accepts. A missing or unreadable file has none.
    pub fn read_lines<T>(&self, parse: impl FnMut(&str) -> Option<T>) -> Vec<T> {
        String::from_utf8_lossy(&std::fs::read(&self.path).unwrap_or_default()).lines().filter_map(parse).collect()
    }

    /// Adds a line that nothing depends on, so errors are ignored.
    pub fn append_line(&self, line: &str) {
        let _ = write_lines(&self.path, OpenOptions::new().append(true), &[line]);
    }

    /// Adds lines, and waits until they are on disk. Without lines, it only creates the file.
    pub(crate) fn append_durably(&self, lines: &[&str]) -> Result<()> {
        let written = write_lines(&self.path, OpenOptions::new().append(true), lines).and_then(|file| file.sync_all());
        written.map_err(|source| FileWriteError::from_io("write to", &self.path, source).into())
    }

    /// Deletes all but the last lines. After an error the file stays as it is.
    pub fn keep_last(&self, count: usize) {
        let all = self.read_lines(|line| Some(line.to_owned()));
        let kept: Vec<&str> = all.iter().skip(all.len().saturating_sub(count)).map(String::as_str).collect();

        let part = self.path.with_extension("part");
        let written = write_lines(&part, OpenOptions::new().write(true).truncate(true), &kept);
        let _ = written.and_then(|_| std::fs::rename(&part, &self.path));
    }
}

fn write_lines(path: &Path, options: &mut OpenOptions, lines: &[&str]) -> io::Result<File> {
    if let Some(directory) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }
    let mut file = options.read(true).create(true).mode(0o600).open(path)?;

    // A power failure can leave the last line without its end.
    let mut last = *b"\n";
    if let Some(offset) = file.metadata()?.len().checked_sub(1) {
        file.read_exact_at(&mut last, offset)?;
    }
    let start = if last == *b"\n" { "" } else { "\n" };

    // A single write keeps the lines of two processes from interleaving.
    file.write_all(lines.iter().fold(start.to_owned(), |text, line| text + line + "\n").as_bytes())?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn trimmed_file_keeps_its_last_lines_and_stays_private() {
        let home = tempfile::tempdir().unwrap();
        let file = LineFile::new(&CallerDirs::from_env(home.path().to_owned(), |_| None), "a.txt");
        file.append_durably(&["1", "2", "torn"]).unwrap();
        file.append_line("3");
        file.keep_last(3);
        assert_eq!(file.read_lines(|line| line.parse::<i32>().ok()), [2, 3]);
        assert_eq!(file.path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn torn_line_costs_no_other_line() {
        let home = tempfile::tempdir().unwrap();
        let file = LineFile { path: home.path().join("a.txt") };
        std::fs::write(&file.path, b"1\nx\xc3").unwrap();
        file.append_durably(&["2"]).unwrap();
        assert_eq!(file.read_lines(|line| line.parse::<i32>().ok()), [1, 2]);
    }
}
