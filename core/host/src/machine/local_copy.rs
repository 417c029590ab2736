//! Copies of files within this host, which need no pipe.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

/// The most bytes that are copied between two reports of progress.
const PART_BYTES: u64 = 16 << 20;

/// Copies a file without reading its holes, and reports the number of bytes. Most of a new WAL file is one.
/// The time limit is for each part.
pub(crate) async fn copy_local_file(from: &Path, to: &Path, timeout: Duration, moved: &dyn Fn(u64)) -> io::Result<()> {
    let path = from.to_owned();
    let source = run_blocking(timeout, move || File::open(path)).await?;
    let target = File::options().write(true).create(true).truncate(true).mode(0o600).open(to)?;
    let length = source.metadata()?.len();

    let mut done = 0;
    while done < length {
        let source = source.try_clone()?;
        let target = target.try_clone()?;
        let Some(end) = run_blocking(timeout, move || copy_next_part(source, target, done)).await? else { break };
        done = end;
        moved(done);
    }

    target.set_len(length.max(done))
}

/// Copies the next data at or after an offset, and returns where they end; none if there are no more.
fn copy_next_part(mut source: File, mut target: File, offset: u64) -> io::Result<Option<u64>> {
    let start = match seek(&source, SeekFrom::Data(offset)) {
        Err(Errno::NXIO) => return Ok(None),
        start => start?,
    };
    let end = seek(&source, SeekFrom::Hole(start))?;

    // Allocated space stops being a hole once the kernel has read ahead into it.
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{Advice, fadvise};
        let is_near_hole = end.saturating_sub(start) <= PART_BYTES;
        fadvise(&source, 0, None, if is_near_hole { Advice::Random } else { Advice::Normal })?;
    }

    source.seek(io::SeekFrom::Start(start))?;
    target.seek(io::SeekFrom::Start(start))?;
    match io::copy(&mut source.take(end.saturating_sub(start).min(PART_BYTES)), &mut target)? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        copied => Ok(Some(start + copied)),
    }
}

/// Fills an empty directory with hard links to the files of another one.
///
/// # Errors
/// They are on different file systems, or a link would lack the SELinux label or the ACL that a new file gets.
pub(crate) fn link_files(from: &Path, to: &Path) -> io::Result<()> {
    for directory in [from, to] {
        if rustix::fs::listxattr(directory, &mut [0_u8; 1][..])? > 0 {
            return Err(io::ErrorKind::Unsupported.into());
        }
    }

    std::fs::set_permissions(to, from.metadata()?.permissions())?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            std::fs::create_dir(&target)?;
            link_files(&entry.path(), &target)?;
        } else {
            std::fs::hard_link(entry.path(), &target)?;
        }
    }
    Ok(())
}

async fn run_blocking<T: Send + 'static>(
    timeout: Duration,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::time::timeout(timeout, tokio::task::spawn_blocking(work)).await??
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[tokio::test]
    async fn copy_has_the_data_after_a_hole_and_the_full_length() {
        let home = tempfile::tempdir().unwrap();
        let [from, to] = ["from", "to"].map(|name| home.path().join(name));
        let file = File::create(&from).unwrap();
        file.set_len(3 << 20).unwrap();
        file.write_all_at(b"first", 0).unwrap();
        file.write_all_at(b"second", 2 << 20).unwrap();
        copy_local_file(&from, &to, Duration::from_secs(600), &|_| {}).await.unwrap();
        assert!(std::fs::read(from).unwrap() == std::fs::read(to).unwrap());
    }
}
