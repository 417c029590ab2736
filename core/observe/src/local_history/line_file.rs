//! Line-based files with the local history of clusters: revisions, samples, sizes, backup locations and restores.
//!
//! A line about a cluster ends with the origin of its call. Readers skip only the lines of a twin, and a call deletes
//! only those of its own origin.

use std::borrow::Cow;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use etcdsh_base::caller_dirs::CallerDirs;
use etcdsh_base::error::Result;
use etcdsh_base::file::FileWriteError;

use super::origins::TwinOrigins;

/// What precedes and follows the origin, at the end of a JSON object and of any other line.
const JSON_TAG: (&str, &str) = (",\"origin\":\"", "\"}");
const TEXT_TAG: &str = " origin=";

pub struct LineFile {
    pub path: PathBuf,
    state: PathBuf,
    origin: Option<String>,
}

impl LineFile {
    /// Opens a file about the clusters with one ID.
    pub fn new(dirs: &CallerDirs, name: &str) -> Self {
        LineFile { origin: dirs.origin.clone(), ..LineFile::for_host(&dirs.state, name) }
    }

    /// Opens a file whose lines belong to no cluster.
    pub fn for_host(state: &Path, name: &str) -> Self {
        LineFile { path: state.join("beacons").join(name), state: state.to_owned(), origin: None }
    }

    fn read_text(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.path).unwrap_or_default()).into_owned()
    }

    /// Returns the lines that `parse` accepts. A missing or unreadable file has none.
    pub fn read_lines<T>(&self, mut parse: impl FnMut(&str) -> Option<T>) -> Vec<T> {
        let is_relevant = self.build_filter();
        self.read_text()
            .lines()
            .filter(|line| is_relevant(line))
            .filter_map(|line| parse(&split_origin(line).0))
            .collect()
    }

    /// Returns the last line of the call's own origin.
    pub(crate) fn read_last_own(&self) -> Option<String> {
        self.read_text().lines().rfind(|line| self.is_own(line)).map(|line| split_origin(line).0.into_owned())
    }

    /// Returns true if some lines may be from the call's cluster, and may be from another.
    pub(crate) fn is_in_doubt(&self) -> bool {
        let is_relevant = self.build_filter();
        self.read_text().lines().any(|line| is_relevant(line) && !self.is_own(line))
    }

    /// Returns a function that is false for the lines of a twin.
    pub(crate) fn build_filter(&self) -> impl Fn(&str) -> bool {
        let twins = self.origin.is_some().then(|| TwinOrigins::read(&self.state));
        move |line| twins.as_ref().is_none_or(|twins| !twins.differ(self.origin.as_deref(), split_origin(line).1))
    }

    fn is_own(&self, line: &str) -> bool {
        split_origin(line).1 == self.origin.as_deref()
    }

    fn add_origin(&self, line: &str) -> String {
        match (&self.origin, line.strip_suffix('}')) {
            (Some(origin), Some(fields)) if line.starts_with('{') => {
                format!("{fields}{}{origin}{}", JSON_TAG.0, JSON_TAG.1)
            }
            (Some(origin), _) => format!("{line}{TEXT_TAG}{origin}"),
            (None, _) => line.to_owned(),
        }
    }

    /// Adds a line that nothing depends on, so errors are ignored.
    pub fn append_line(&self, line: &str) {
        let _ = write_lines(&self.path, OpenOptions::new().append(true), &[&self.add_origin(line)]);
    }

    /// Adds lines, and waits until they are on disk. Without lines, it only creates the file.
    pub(crate) fn append_durably(&self, lines: &[&str]) -> Result<()> {
        let lines: Vec<String> = lines.iter().map(|line| self.add_origin(line)).collect();
        let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
        let written = write_lines(&self.path, OpenOptions::new().append(true), &lines).and_then(|file| file.sync_all());
        written.map_err(|source| FileWriteError::from_io("write to", &self.path, source).into())
    }

    /// Deletes all but the last lines of the call's origin. After an error the file stays as it is.
    pub fn keep_last(&self, count: usize) {
        let text = self.read_text();
        let mut surplus = text.lines().filter(|line| self.is_own(line)).count().saturating_sub(count);
        if surplus == 0 {
            return;
        }

        let mut kept = Vec::new();
        for line in text.lines() {
            if surplus > 0 && self.is_own(line) {
                surplus -= 1;
            } else {
                kept.push(line);
            }
        }

        let part = self.path.with_extension("part");
        let written = write_lines(&part, OpenOptions::new().write(true).truncate(true), &kept);
        let _ = written.and_then(|_| std::fs::rename(&part, &self.path));
    }
}

/// Splits a line into its content and its origin. Lines of earlier versions have none.
fn split_origin(line: &str) -> (Cow<'_, str>, Option<&str>) {
    let line = line.trim_end_matches('\n');
    if let Some((fields, origin)) = line.strip_suffix(JSON_TAG.1).and_then(|rest| rest.rsplit_once(JSON_TAG.0)) {
        return (format!("{fields}}}").into(), Some(origin));
    }

    match line.rsplit_once(TEXT_TAG) {
        Some((content, origin)) if !line.starts_with('{') => (content.into(), Some(origin)),
        _ => (line.into(), None),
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
    fn lines_count_for_all_origins_but_twins_and_only_their_own_deletes_them() {
        let home = tempfile::tempdir().unwrap();
        let dirs = CallerDirs::from_env(home.path().to_owned(), |_| None);
        let open = |origin: Option<&str>| {
            LineFile::new(&CallerDirs { origin: origin.map(str::to_owned), ..dirs.clone() }, "a")
        };
        let read = |origin| open(Some(origin)).read_lines(|line| Some(line.to_owned()));
        for (origin, line) in [(None, "old"), (Some("a"), r#"{"a":1}"#), (Some("b"), "b 1"), (Some("b"), "b 2")] {
            open(origin).append_line(line);
        }

        open(Some("b")).keep_last(1);
        assert_eq!(read("b"), ["old", r#"{"a":1}"#, "b 2"]);

        LineFile::for_host(&dirs.state, "twins.txt").append_line("a b");
        assert_eq!(read("a"), ["old", r#"{"a":1}"#]);
        assert_eq!(read("b"), ["old", "b 2"]);
        assert_eq!(read("c").len(), 3);
    }

    #[test]
    fn torn_line_costs_no_other_line() {
        let home = tempfile::tempdir().unwrap();
        let file = LineFile { path: home.path().join("a.txt"), ..LineFile::for_host(home.path(), "") };
        std::fs::write(&file.path, b"1\nx\xc3").unwrap();
        file.append_durably(&["2"]).unwrap();
        assert_eq!(file.read_lines(|line| line.parse::<i32>().ok()), [1, 2]);
    }
}
