//! Copies of databases and WALs between this host and that of a member. They are compressed with what that host has,
//! and each file is compared with its length and checksum at the other end.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::{Error, Result};
use etcdsh_base::file::{FileWriteError, SparseFile, random_suffix};
use itertools::Itertools;
use parking_lot::Mutex;

use super::compressor::HostCompressor;
use super::{FINISH_FACTOR, HostMachine, SUDO, make_dir};
use crate::HostError;
use crate::machine::local_copy::copy_local_file;

/// The name of the scripts that only read.
pub(crate) const READING: &str = "etcdsh-read";
/// Prints [`PROBE_CHECKSUM`] if the host has what [`SEND_SCRIPT`] needs.
const PROBE_SCRIPT: &str = "echo | tee /dev/fd/1 | cksum";
const PROBE_CHECKSUM: &str = "3518178554 2";
/// Passes the output of a command through the compressor `$1`, and appends [`TRAILER_BYTES`] with the `cksum` of that
/// output, which stays right if a file changes meanwhile. sh has no `pipefail`, so each program reports its failure.
const SEND_SCRIPT: &str = concat!(
    r#"pack=$1; shift; { sum=$({ { { "$@" || echo failed >&4; } | { tee /dev/fd/3 || echo failed >&4; } | cksum >&4; } "#,
    r#"3>&1 | $pack >&5 || echo failed; } 4>&1); } 5>&1; case $sum in *failed*) exit 1;; esac; printf %32s "$sum""#
);
const TRAILER_BYTES: usize = 32;
/// Prints the `cksum` of a command's output. That of a failed read fits no complete copy.
const CHECKSUM_SCRIPT: &str = r#""$@" | cksum"#;
/// The size of the file in a rehearsal. As in a new WAL, all but its beginning is a hole.
const REHEARSED_BYTES: usize = 1 << 20;
/// The size of the transfer that measures a link.
const SAMPLE_BYTES: &str = "4000000";
/// If that takes longer, the link has less than 32 MB/s, and gzip is faster than the link.
const SLOW_SAMPLE_TIME: Duration = Duration::from_millis(125);

/// What the transfers of one call have found out.
#[derive(Default)]
struct TransferMemory {
    /// By the name of the host.
    methods: Mutex<BTreeMap<String, TransferMethod>>,
    /// The last local copy of each version of a file. It may have been changed or removed since.
    copies: Mutex<BTreeMap<String, PathBuf>>,
}

impl TransferMemory {
    fn of_call<'c>(ctx: &'c CallerContext<'_>) -> Result<&'c Self> {
        let memory = ctx.hosts.transfers.get_or_init(|| Box::new(Self::default()));
        memory.downcast_ref::<Self>().ok_or_else(|| Error::internal("the state of the transfers has another type"))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TransferMethod {
    /// For this host, and for one without `cksum`. Only the exit code shows that a file is complete.
    Unchecked,
    Checked(HostCompressor),
}

/// The CRC and the length of a file, as `cksum` prints them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PosixChecksum(u32, u64);

impl PosixChecksum {
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split_whitespace();
        Some(PosixChecksum(words.next()?.parse().ok()?, words.next()?.parse().ok()?))
    }
}

/// A command inside a script.
struct WrappedCommand<'w> {
    /// The host that runs the script.
    shell: HostMachine,
    script: Vec<&'w str>,
    /// The command that errors name.
    inner: Vec<&'w str>,
}

impl HostMachine {
    /// Copies a file to this host, and reports the number of bytes. Runs of zeros take no space. There is no time limit
    /// while data moves.
    pub(crate) async fn download(
        &self,
        ctx: &CallerContext<'_>,
        path: &str,
        to: &Path,
        moved: &dyn Fn(u64),
    ) -> Result<()> {
        // After a failure, `cat` shows whether the member's file or the copy is at fault.
        if self.is_direct() && copy_local_file(Path::new(path), to, self.timeout, moved).await.is_ok() {
            return Ok(());
        }

        // Otherwise one fault of the link would make the disk count as unreadable.
        match self.receive_file(ctx, path, to, moved).await {
            Err(error) if matches!(error.downcast_ref(), Some(HostError::TransferCorrupt { .. })) => {
                self.receive_file(ctx, path, to, moved).await
            }
            received => received,
        }
    }

    async fn receive_file(&self, ctx: &CallerContext<'_>, path: &str, to: &Path, moved: &dyn Fn(u64)) -> Result<()> {
        let method = self.choose_transfer(ctx).await?;
        let write_error = |source: io::Error| -> Error {
            // The errors of a decompressor have no number.
            if source.raw_os_error().is_none() {
                return self.corruption_error(path);
            }
            FileWriteError::from_io("write to", to, source).into()
        };
        let mut copy = ReceivedFile { file: SparseFile::create(to).map_err(write_error)?, moved };
        let words = ["cat", "--", path];

        let TransferMethod::Checked(compressor) = method else {
            let rest = self.receive(&words, &words, &mut |part| copy.write_all(part).map_err(write_error)).await?;
            copy.write_all(&rest).map_err(write_error)?;
            return copy.file.finish().map_err(write_error);
        };

        let WrappedCommand { shell, script, inner } =
            self.wrap_in_script(&[SEND_SCRIPT, READING, compressor.compress_command()], &words);
        let mut output = compressor.decompress_into(&mut copy).map_err(write_error)?;
        let rest = shell.receive(&script, &inner, &mut |part| output.write_all(part).map_err(write_error)).await?;

        let (last, trailer) = rest.split_at(rest.len().saturating_sub(TRAILER_BYTES));
        output.write_all(last).map_err(write_error)?;
        output.flush().map_err(write_error)?;
        drop(output);
        copy.file.finish().map_err(write_error)?;

        let sent = PosixChecksum::parse(&String::from_utf8_lossy(trailer));
        if sent == Some(self.read_local_checksum(to).await?) { Ok(()) } else { Err(self.corruption_error(path)) }
    }

    /// Like [`Self::download`], but takes a copy that this call already has. `version` is text that changes with the
    /// file. The host reads its file in any case, and the copy must have that checksum.
    pub(crate) async fn download_once(
        &self,
        ctx: &CallerContext<'_>,
        path: &str,
        version: &str,
        to: &Path,
        moved: &dyn Fn(u64),
    ) -> Result<()> {
        let copies = &TransferMemory::of_call(ctx)?.copies;
        let earlier = copies.lock().insert(format!("{} {version} {path}", self.machine_name()), to.to_owned());

        if let Some(earlier) = earlier
            && self.choose_transfer(ctx).await? != TransferMethod::Unchecked
            && (earlier == to || copy_local_file(&earlier, to, self.timeout, moved).await.is_ok())
            && self.has_same_content(path, to).await
        {
            return Ok(());
        }
        self.download(ctx, path, to, moved).await
    }

    async fn has_same_content(&self, path: &str, copy: &Path) -> bool {
        let WrappedCommand { shell, script, .. } =
            self.wrap_in_script(&[CHECKSUM_SCRIPT, READING], &["cat", "--", path]);
        let shell = shell.with_timeout(self.timeout * FINISH_FACTOR);

        let (Ok(there), Ok(here)) = tokio::join!(shell.run(&script, &[]), self.read_local_checksum(copy)) else {
            return false;
        };
        PosixChecksum::parse(&there.stdout_text()) == Some(here)
    }

    /// Copies the path `what` of the local directory `from` into a directory on the host, where it must not have files
    /// yet, and reports the number of bytes.
    pub(crate) async fn upload(
        &self,
        ctx: &CallerContext<'_>,
        from: &str,
        what: &str,
        into: &str,
        moved: &dyn Fn(u64),
    ) -> Result<()> {
        let format = self.choose_archive_format(ctx).await?;
        self.unpack_archive(ctx, &["tar", "-C", from, format, "-cf", "-", what], into, moved).await?;
        if self.choose_transfer(ctx).await? == TransferMethod::Unchecked {
            return Ok(());
        }

        let here = self.to_local();
        let (sent, arrived) = tokio::try_join!(here.list_checksums(from, what), self.list_checksums(into, what))?;
        if sent == arrived { Ok(()) } else { Err(self.corruption_error(into)) }
    }

    /// Uploads a sparse file into an empty directory.
    pub(crate) async fn rehearse_upload(&self, ctx: &CallerContext<'_>, into: &str) -> Result<()> {
        // The real data come from the same disk.
        let directory = ctx.dirs.state.join(format!(".etcdsh-try-{}", random_suffix()));
        let write_sample = || {
            make_dir(&directory)?;
            let mut sample = SparseFile::create(&directory.join("sample"))?;
            sample.append(b"sample")?;
            sample.append(&vec![0; REHEARSED_BYTES])?;
            sample.finish()
        };

        let uploaded = match write_sample() {
            Ok(()) => self.upload(ctx, &directory.to_string_lossy(), ".", into, &|_| {}).await,
            Err(source) => Err(FileWriteError::from_io("write to", &directory, source).into()),
        };
        let _ = std::fs::remove_dir_all(&directory);
        uploaded
    }

    /// Returns the option of tar that keeps WAL files sparse, unless the host has BusyBox, which cannot unpack that.
    async fn choose_archive_format(&self, ctx: &CallerContext<'_>) -> Result<&'static str> {
        let WrappedCommand { shell, script, .. } =
            self.wrap_in_script(&[r#""$@" 2>&1"#, READING], &["tar", "--version"]);
        let version = shell.run_query(ctx, &script).await?.stdout_text();
        Ok(if version.to_lowercase().contains("busybox") { "--format=ustar" } else { "-S" })
    }

    async fn unpack_archive(
        &self,
        ctx: &CallerContext<'_>,
        pack: &[&str],
        into: &str,
        moved: &dyn Fn(u64),
    ) -> Result<()> {
        let unpack = ["tar", "-C", into, "-xof", "-"];
        let compressor = match self.choose_transfer(ctx).await? {
            TransferMethod::Unchecked | TransferMethod::Checked(HostCompressor::None) => {
                return Ok(self.pipe(pack, &unpack, moved).await?);
            }
            TransferMethod::Checked(compressor) => compressor,
        };

        // If the decompressor fails and tar does not, the checksums differ.
        let line = format!(r#"{} | "$@""#, compressor.decompress_command());
        let WrappedCommand { shell, script, inner } = self.wrap_in_script(&[line.as_str(), "sh"], &unpack);
        Ok(shell.pipe_compressed(pack, compressor, &script, &inner, moved).await?)
    }

    async fn list_checksums(&self, directory: &str, what: &str) -> Result<Vec<PosixChecksum>, HostError> {
        let path = format!("{directory}/{what}");
        let words = ["find", &path, "-type", "f", "-exec", "cksum", "{}", "+"];
        let done = self.with_timeout(self.timeout * FINISH_FACTOR).run(&words, &[]).await?;

        let listed = self.require_success(&words, done)?.stdout_text();
        Ok(listed.lines().filter_map(PosixChecksum::parse).sorted().collect())
    }

    async fn read_local_checksum(&self, file: &Path) -> Result<PosixChecksum, HostError> {
        let here = self.to_local().with_timeout(self.timeout * FINISH_FACTOR);
        let path = file.to_string_lossy();
        let words = ["cksum", "--", &*path];

        let done = here.run(&words, &[]).await?;
        PosixChecksum::parse(&done.stdout_text()).ok_or_else(|| here.command_error(&words, &done))
    }

    fn corruption_error(&self, path: &str) -> Error {
        HostError::TransferCorrupt { path: path.to_owned(), place: self.machine_name() }.into()
    }

    /// Lets a script run a command as `"$@"`. `script` has its text, its
    /// name and its own arguments. If sudo refuses shells, only the inner command gets sudo.
    fn wrap_in_script<'w>(&self, script: &[&'w str], words: &[&'w str]) -> WrappedCommand<'w> {
        let is_narrow = self.sudo && self.has_narrow_sudo.load(Ordering::Relaxed);
        let shell = HostMachine { sudo: self.sudo && !is_narrow, ..self.clone() };

        let mut inner: Vec<&'w str> = if is_narrow { SUDO.to_vec() } else { Vec::new() };
        inner.extend_from_slice(words);
        let script = ["sh", "-c"].iter().chain(script).chain(&inner).copied().collect();
        WrappedCommand { shell, script, inner }
    }

    async fn choose_transfer(&self, ctx: &CallerContext<'_>) -> Result<TransferMethod> {
        if self.is_local() || self.find_program("cksum").is_err() {
            return Ok(TransferMethod::Unchecked);
        }

        let methods = &TransferMemory::of_call(ctx)?.methods;
        let known = methods.lock().get(&self.machine_name()).copied();
        if let Some(method) = known {
            return Ok(method);
        }

        let method = Box::pin(self.probe_transfer(ctx)).await?;
        methods.lock().insert(self.machine_name(), method);
        Ok(method)
    }

    /// Tries the programs of the host. zstd is about as fast as ssh itself, but gzip would slow a fast link down.
    async fn probe_transfer(&self, ctx: &CallerContext<'_>) -> Result<TransferMethod> {
        let round_trip = |name: &str, compressor: HostCompressor| {
            format!("echo {name} | {} | {}", compressor.compress_command(), compressor.decompress_command())
        };
        let zstd = round_trip("zstd", HostCompressor::Zstd);
        let gzip = round_trip("gzip", HostCompressor::Gzip);
        let line = format!("{PROBE_SCRIPT}; {zstd}; {gzip}");

        let WrappedCommand { shell, script, .. } = self.wrap_in_script(&[line.as_str(), READING], &[]);
        let printed = shell.run_query(ctx, &script).await?.stdout_text();
        let works = |expected: &str| printed.lines().any(|line| line == expected);

        if !works(PROBE_CHECKSUM) {
            return Ok(TransferMethod::Unchecked);
        }
        if works("zstd") {
            return Ok(TransferMethod::Checked(HostCompressor::Zstd));
        }
        if works("gzip") && self.has_slow_link().await? {
            return Ok(TransferMethod::Checked(HostCompressor::Gzip));
        }
        Ok(TransferMethod::Checked(HostCompressor::None))
    }

    /// Times a transfer from its first bytes on, which leaves out the login. If ssh itself compresses, the zeros make
    /// the link look fast, and nothing is compressed twice.
    async fn has_slow_link(&self) -> Result<bool> {
        let words = ["head", "-c", SAMPLE_BYTES, "--", "/dev/zero"];
        let first = Cell::new(None);
        let took = Cell::new(Duration::ZERO);
        let mut record = |_: &[u8]| -> Result<()> {
            let start = first.get().unwrap_or_else(Instant::now);
            first.set(Some(start));
            took.set(start.elapsed());
            Ok(())
        };

        self.receive(&words, &words, &mut record).await?;
        Ok(took.get() > SLOW_SAMPLE_TIME)
    }
}

struct ReceivedFile<'m> {
    file: SparseFile,
    moved: &'m dyn Fn(u64),
}

impl Write for ReceivedFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.append(bytes)?;
        (self.moved)(self.file.length());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
mod tests;
