//! The data directory and WAL directory of a member: whose data they hold, which process uses them, and how they are
//! archived and replaced.

mod guard_file;
pub(crate) mod mounts;
pub(crate) mod put_back;

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::event::OperationEvent;
use etcdsh_base::units::ByteSize;
use etcdsh_base::wait::PROGRESS_INTERVAL;
use etcdsh_storage::format::wal::{WalMetadata, find_metadata, parse_name};
use etcdsh_storage::restore::WAL_SIZE;

use crate::data::etcd_user::choose_data_owner;
use crate::machine::local_copy::link_files;
use crate::machine::{EtcdProcess, HostMachine, current_timestamp, split_path};
use crate::{DataOwner, HostError, ProcessControl};

/// The paths to which the old data of a member was moved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchivedData {
    pub data: String,
    /// Set if the member has a separate WAL directory.
    pub wal: Option<String>,
}

impl std::fmt::Display for ArchivedData {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.data)?;
        if let Some(wal) = &self.wal {
            write!(f, " and {wal}")?;
        }
        Ok(())
    }
}

/// The number of bytes that are read of a WAL file. The first two records are shorter.
const WAL_HEAD_BYTES: usize = 512;
/// The suffixes of the files that etcd has in a WAL directory: segments, preallocated segments, and backups of repaired
/// ones.
const WAL_FILE_SUFFIXES: [&str; 3] = [".wal", ".tmp", ".broken"];

/// A part of the data to copy: the source directory, the path in it, and the final path on the member's host.
type CopyRequest<'w> = (PathBuf, &'w str, &'w str);

#[derive(Debug, Clone)]
pub struct MemberDirs {
    pub(crate) machine: HostMachine,
    pub(crate) data: String,
    /// etcd's WAL directory, if it is outside the data directory.
    pub(crate) wal: Option<String>,
    /// The data directory's path inside the container, if it is another one.
    pub(crate) inside: Option<String>,
    /// The directory for archives, if they are not safe beside the data.
    pub(crate) archives: Option<String>,
}

impl MemberDirs {
    pub(crate) fn member_dir(&self) -> String {
        format!("{}/member", self.data)
    }

    pub(crate) fn wal_dir(&self) -> String {
        self.wal.clone().unwrap_or_else(|| format!("{}/member/wal", self.data))
    }

    /// Reads the owner of the data.
    pub(crate) async fn read_owner(&self, ctx: &CallerContext<'_>) -> Result<DataOwner> {
        let wal = self.wal_dir();
        let files = match self.machine.list_dir(ctx, &wal).await? {
            Ok(names) => names.unwrap_or_default(),
            Err(failed) => return Ok(DataOwner::Unknown(failed.to_string())),
        };

        if (files.is_empty() || self.wal.is_some()) && self.has_guard(ctx).await? {
            let unfinished = "an interrupted change has left a WAL without a database";
            return Ok(if files.is_empty() { DataOwner::None } else { DataOwner::Unknown(unfinished.to_owned()) });
        }

        if let Some(first) = find_first_wal(files.iter().map(String::as_str)) {
            let path = format!("{wal}/{first}");
            let size = WAL_HEAD_BYTES.to_string();
            let words = ["head", "-c", &size, "--", &path];
            let done = self.machine.run_query(ctx, &words).await?;
            return Ok(match self.machine.require_success(&words, done) {
                Ok(done) => parse_owner(&done.stdout),
                Err(failed) => DataOwner::Unknown(failed.to_string()),
            });
        }

        Ok(match self.machine.list_dir(ctx, &self.member_dir()).await? {
            Ok(names) => owner_without_wal(!files.is_empty() || names.is_some_and(|names| !names.is_empty())),
            Err(failed) => DataOwner::Unknown(failed.to_string()),
        })
    }

    /// Checks that the data can be renamed.
    pub(crate) async fn check_movable(&self, ctx: &CallerContext<'_>) -> Result<()> {
        let member = self.member_dir();
        let wal = self.wal.as_deref();
        if let Some(wal) = wal {
            let files = self.machine.list_dir(ctx, wal).await??.unwrap_or_default();
            self.check_only_wal_files(wal, &files)?;
            // Only the link would be renamed, and the new WAL would be created in its place.
            if self.machine.is_true(ctx, &["test", "-L", wal]).await? {
                return Err(self.not_movable_error(wal, "is a symbolic link"));
            }
        } else if self.machine.is_true(ctx, &["test", "-L", &self.wal_dir()]).await? {
            ctx.send_event(&OperationEvent::Warning {
                message: symlink_warning(&self.wal_dir(), &self.machine.machine_name()),
            });
        }

        for path in [Some(member.as_str()), wal].into_iter().flatten() {
            if self.machine.list_dir(ctx, path).await??.is_none() {
                continue;
            }

            let mount_point = self.machine.run_query(ctx, &["stat", "-c", "%m", "--", path]).await?.stdout_text();
            if mount_point.trim() == path {
                return Err(self.not_movable_error(path, "is a mount point"));
            }
            // A failed disk is often remounted read-only.
            if !self.machine.is_true(ctx, &["test", "-w", split_path(path).0]).await? {
                return Err(self.not_movable_error(path, "is in a directory that is not writable"));
            }
        }
        Ok(())
    }

    /// Archives the data under new names, and returns these. Only `member` in the data directory is renamed, which has
    /// all of etcd's data. The data directory itself stays, with its owner and mode: it may be a mount point, and etcd
    /// may not own its parent. A guard file stays, unless there is new data.
    pub(crate) async fn archive_data(
        &self,
        ctx: &CallerContext<'_>,
        new: Option<&StagedData>,
    ) -> Result<Option<ArchivedData>> {
        let stamp = current_timestamp();
        let has_guard = self.has_guard(ctx).await?;

        // The database is moved first: without its WAL it would look like that of a new member. But a new database must
        // never be beside the old WAL, and the new WAL comes last, because it says whose data this is.
        let member_dir = if has_guard { None } else { Some(self.member_dir()) };
        let mut paths = [member_dir, self.wal.clone()];
        if let Some(new) = new
            && let Some(wal) = &self.wal
            && new.staged_path(wal).is_some()
        {
            paths.reverse();
        }

        let mut moved = Vec::new();
        for path in paths.into_iter().flatten() {
            let Some(found) = self.machine.list_dir(ctx, &path).await?? else { continue };
            if self.wal.as_ref() == Some(&path) {
                self.check_only_wal_files(&path, &found)?;
            }

            moved.push(self.archive_dir(ctx, path, &stamp, new).await?);
        }

        if has_guard && let Some(new) = new {
            self.install_over_guard(new).await?;
        }

        moved.sort_by_key(|archive| !archive.starts_with(&self.member_dir()));
        let mut moved = moved.into_iter();
        Ok(moved.next().map(|data| ArchivedData { data, wal: moved.next() }))
    }

    pub(crate) fn name_archive(&self, path: &str, stamp: &str) -> String {
        let (parent, name) = split_path(path);
        let archive_dir = self.archives.as_deref().unwrap_or(parent).trim_end_matches('/');
        format!("{archive_dir}/{name}.aside-{stamp}")
    }

    /// Renames one directory, and returns its new path. For `member`, the same command moves new data into its place.
    async fn archive_dir(
        &self,
        ctx: &CallerContext<'_>,
        path: String,
        stamp: &str,
        new: Option<&StagedData>,
    ) -> Result<String> {
        let (parent, _) = split_path(&path);
        let archive = self.name_archive(&path, stamp);

        // A command that timed out here may still run later on the host, when the directory belongs to a new member.
        // The inode makes sure that only the directory that was checked is moved.
        let inode = self.machine.run_query(ctx, &["stat", "-c", "%i", "--", &path]).await?.stdout_text();
        let replacement = match new {
            Some(new) if path == self.member_dir() => new.staged_path(&path),
            _ => None,
        };
        let mut words = move_command(&path, inode.trim(), &archive, replacement);

        // An access pod cannot see etcd's process, but its lock.
        let database = format!("{path}/snap/db");
        if self.machine.is_pod() && self.machine.is_true(ctx, &["test", "-f", &database]).await? {
            words.splice(..0, ["flock", "--verbose", "--nonblock", &database]);
        }

        let done = self.machine.run_action(&words).await?;
        // `mv -n` reports no error if the target exists.
        if self.machine.list_dir(ctx, &archive).await??.is_none() {
            return Err(HostError::MoveFailed { path, place: self.machine.machine_name(), output: done.stderr }.into());
        }

        let mut changed_dirs = vec![parent];
        if let Some(archives) = &self.archives {
            changed_dirs.push(archives);
        }
        self.machine.sync_paths(&changed_dirs).await?;
        Ok(archive)
    }

    /// Tries the commands that archive data in a scratch directory.
    async fn rehearse_archive(&self, ctx: &CallerContext<'_>, scratch: &str) -> Result<()> {
        let old = format!("{scratch}/a");
        let new = format!("{scratch}/b");
        self.machine.run_action(&["mkdir", "-m", "700", "--", &old]).await?;
        let inode = self.machine.read_output(ctx, &["stat", "-c", "%i", "--", &old]).await?;
        let output = self.machine.run_action(&move_command(&old, inode.trim(), &new, None)).await?.stderr;
        if self.machine.list_dir(ctx, &new).await??.is_none() {
            return Err(HostError::MoveFailed { path: old, place: self.machine.machine_name(), output }.into());
        }
        Ok(())
    }

    /// Stages a sample of new data in a scratch directory, in the same way as the real ones.
    pub(crate) async fn precheck_staging(&self, ctx: &CallerContext<'_>, owner: Option<&str>) -> Result<()> {
        let stage = async |scratch: &str| {
            Box::pin(self.machine.rehearse_upload(ctx, scratch)).await?;
            change_owner(&self.machine, owner, scratch).await?;
            self.machine.run_action(&["test", "!", "-e", &format!("{scratch}/member")]).await?;
            Ok(())
        };
        self.machine.run_in_scratch(ctx, &self.data, stage).await
    }

    pub(crate) async fn precheck_archive(&self, ctx: &CallerContext<'_>) -> Result<()> {
        let archive = async |scratch: &str| self.rehearse_archive(ctx, scratch).await;
        let wal_parent = self.wal.as_ref().map(|wal| split_path(wal).0);
        for directory in [Some(&*self.data), wal_parent].into_iter().flatten() {
            // A new host has nothing to archive.
            if self.machine.list_dir(ctx, directory).await??.is_some() {
                self.machine.run_in_scratch(ctx, directory, &archive).await?;
            }
        }
        Ok(())
    }

    /// Checks that the data directory exists or can be created, and has space for a database of this size.
    pub(crate) async fn check_can_receive_data(
        &self,
        ctx: &CallerContext<'_>,
        size: u64,
        is_created: bool,
    ) -> Result<()> {
        if is_created {
            self.machine.run_in_scratch(ctx, &self.data, async |_| Ok(())).await?;
        } else if self.machine.list_dir(ctx, &self.data).await??.is_none() {
            let what = format!("the data directory {}", self.data);
            let missing = HostError::NotFound { what, place: self.machine.machine_name() };
            return Err(etcdsh_base::Error::from(missing)
                .with_help("on a new host, first create the data directory, owned by the user that runs etcd"));
        }

        self.check_free_space(ctx, size, WAL_SIZE).await
    }

    /// Creates the data directory. It gets its name last, so that it never exists with another owner.
    pub(crate) async fn create_data_dir(&self, owner: &str) -> Result<()> {
        let part = choose_staged_path(&self.data);
        self.machine.run_action(&["mkdir", "-m", "700", "--", &part]).await?;
        change_owner(&self.machine, Some(owner), &part).await?;
        self.machine.run_action(&["mv", "-f", "-T", "--", &part, &self.data]).await?;
        Ok(self.machine.sync_paths(&[split_path(&self.data).0]).await?)
    }

    /// Checks that there is space for this many more bytes of a database and of a WAL.
    pub(crate) async fn check_free_space(&self, ctx: &CallerContext<'_>, size: u64, wal_size: u64) -> Result<()> {
        let wal_parent = match &self.wal {
            Some(wal) => split_path(wal).0,
            None => &self.data,
        };
        let data = self.machine.find_existing(ctx, &self.data).await?;
        let wal = self.machine.find_existing(ctx, wal_parent).await?;

        let devices = self.machine.read_output(ctx, &["stat", "-L", "-c", "%d", "--", data, wal]).await?;
        let is_one_disk = devices.lines().next() == devices.lines().last();
        let disks =
            if is_one_disk { vec![(data, size.saturating_add(wal_size))] } else { vec![(data, size), (wal, wal_size)] };

        for (directory, needed) in disks {
            let disk = self.machine.read_output(ctx, &["stat", "-f", "-c", "%b %a %S", "--", directory]).await?;
            let stats: Vec<u64> = disk.split_whitespace().flat_map(str::parse).collect();
            let free = match *stats {
                // A file system without a size limit reports 0 blocks.
                [blocks, free_blocks, block_size] if blocks > 0 => free_blocks.checked_mul(block_size),
                _ => None,
            };

            if let Some(free) = free
                && free < needed
            {
                return Err(HostError::DiskFull {
                    path: directory.to_owned(),
                    place: self.machine.machine_name(),
                    needed,
                    free,
                }
                .into());
            }
        }
        Ok(())
    }

    /// Copies a data directory next to the member's own. A separate WAL directory is copied last, because the WAL
    /// identifies the owner of the data.
    pub(crate) async fn stage_data(
        &self,
        ctx: &CallerContext<'_>,
        owner: Option<&str>,
        source: &Path,
    ) -> Result<StagedData> {
        let new_data = source.join("member");
        let member = self.member_dir();
        let wanted = match &self.wal {
            None => vec![(new_data, ".", &*member)],
            Some(wal) => vec![(new_data.clone(), "./snap", &*member), (new_data.join("wal"), ".", wal)],
        };
        StagedData::copy_all(ctx, &self.machine, owner, &wanted).await
    }

    /// Finds the etcd process that uses this data directory. The path may differ in a container, and the same path in
    /// another container may be another directory, so inodes are compared. One command checks all processes: there may
    /// be many.
    pub(crate) async fn find_process(&self, ctx: &CallerContext<'_>) -> Result<Option<EtcdProcess>> {
        let listed = self.machine.list_processes(ctx, "etcd").await?;
        let all = self.machine.read_processes(ctx, listed).await?;
        if all.is_empty() {
            return Ok(None);
        }

        let paths: Vec<String> = all.iter().map(|process| process.locate_file(&process.settings.data_dir())).collect();
        let mut words = vec!["stat", "-L", "-c", "%d:%i %n", "--", &self.data];
        words.extend(paths.iter().map(String::as_str));
        let inodes = self.machine.run_query(ctx, &words).await?.stdout_text();

        let own_inode = find_inode(&inodes, &self.data);
        for (process, path) in all.into_iter().zip(&paths) {
            let uses_own_dir = if let Some(own) = own_inode
                && let Some(used) = find_inode(&inodes, path)
            {
                used == own
            } else {
                // Without permission, or if the process has just ended, only the paths can be compared.
                let used = process.settings.data_dir();
                used == self.data || self.inside.as_ref() == Some(&used)
            };
            if uses_own_dir {
                return Ok(Some(process));
            }
        }
        Ok(None)
    }

    /// Checks that a WAL directory has only etcd's WAL files. It is renamed as a whole, and another member's files
    /// would be moved with it.
    fn check_only_wal_files(&self, path: &str, found: &[String]) -> Result<(), HostError> {
        let is_foreign = |name: &&String| !WAL_FILE_SUFFIXES.iter().any(|end| name.ends_with(end));
        let Some(name) = found.iter().find(is_foreign).cloned() else { return Ok(()) };
        Err(HostError::ForeignFileInWalDir { path: path.to_owned(), name, place: self.machine.machine_name() })
    }

    fn not_movable_error(&self, path: &str, why: &'static str) -> etcdsh_base::Error {
        HostError::DirNotMovable { path: path.to_owned(), place: self.machine.machine_name(), why }.into()
    }
}

/// Finds the inode of a path in the output of `stat`, which has an inode and a path on each line.
fn find_inode<'l>(listing: &'l str, path: &str) -> Option<&'l str> {
    let (inode, _) = listing.lines().filter_map(|line| line.split_once(' ')).find(|(_, name)| *name == path)?;
    Some(inode)
}

/// Returns the warning that the new WAL will not be where the old one was.
fn symlink_warning(wal: &str, place: &str) -> String {
    format!(
        "{wal} on {place} is a symbolic link and is archived with the data; the new WAL will be created inside the data directory"
    )
}

/// Returns the command that renames a directory if it has this inode, and moves the new data into its place.
fn move_command<'w>(path: &'w str, inode: &'w str, archive: &'w str, part: Option<&'w str>) -> Vec<&'w str> {
    let rename = |from, to| ["-exec", "mv", "-n", "-T", "--", from, to, ";"];

    let mut words = vec!["find", path, "-maxdepth", "0", "-inum", inode];
    words.extend(rename(path, archive));
    if let Some(part) = part {
        words.extend(rename(part, path));
    }
    words
}

/// Reads the owner of a WAL directory on this host.
pub fn read_wal_owner(wal: &Path) -> DataOwner {
    read_local_owner(wal, Some(wal))
}

/// Reads the owner of a data directory on this host. The WAL directory may be elsewhere.
pub(crate) fn read_local_owner(data_dir: &Path, wal_dir: Option<&Path>) -> DataOwner {
    let member = data_dir.join("member");
    let wal = wal_dir.map_or_else(|| member.join("wal"), Path::to_path_buf);
    try_read_local_owner(&member, &wal)
        .unwrap_or_else(|error| DataOwner::Unknown(format!("cannot read {}: {error}", wal.display())))
}

fn try_read_local_owner(member: &Path, wal: &Path) -> std::io::Result<DataOwner> {
    let wal_files = list_local_dir(wal)?;
    let Some(first) = find_first_wal(wal_files.iter().map(String::as_str)) else {
        let has_files = !list_local_dir(member)?.is_empty() || !wal_files.is_empty();
        return Ok(owner_without_wal(has_files));
    };
    Ok(parse_owner(&read_head(&wal.join(first))?))
}

/// Lists the names in a directory on this host. A missing one is empty.
fn list_local_dir(directory: &Path) -> std::io::Result<Vec<String>> {
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

fn read_head(file: &Path) -> std::io::Result<Vec<u8>> {
    use std::io::Read;
    let mut bytes = Vec::with_capacity(WAL_HEAD_BYTES);
    std::fs::File::open(file)?.take(u64::try_from(WAL_HEAD_BYTES).unwrap_or(u64::MAX)).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the owner of a data directory without a WAL file: unknown if it has other files.
fn owner_without_wal(has_files: bool) -> DataOwner {
    if has_files {
        DataOwner::Unknown("the data directory is not empty, but has no WAL file".to_owned())
    } else {
        DataOwner::None
    }
}

/// Returns the WAL file with the lowest number. Preallocated segments (`.tmp`) and `.broken` ones do not count.
fn find_first_wal<'n>(names: impl Iterator<Item = &'n str>) -> Option<&'n str> {
    names.filter(|name| parse_name(name, ".wal").is_some()).min()
}

/// Reads the owner from the first bytes of a WAL file. etcd writes both IDs there and never changes them: a member that
/// is removed and added again gets a new ID, and its old files keep the old one.
fn parse_owner(head: &[u8]) -> DataOwner {
    match find_metadata(head) {
        Some(WalMetadata { member, cluster }) => DataOwner::Member { member, cluster },
        None => DataOwner::Unknown("the first WAL file has no member ID".to_owned()),
    }
}

/// Creates a missing data directory for etcd's user, or else with the owner that could have created it.
pub(crate) async fn create_missing_dir(driver: &dyn ProcessControl, ctx: &CallerContext<'_>) -> Result<()> {
    let MemberDirs { machine, data, .. } = driver.resolve_dirs(ctx).await?;
    if machine.list_dir(ctx, data).await??.is_some() {
        return Ok(());
    }

    let owner = choose_data_owner(driver, ctx).await?.unwrap_or_else(|| format!("--reference={}", split_path(data).0));
    machine.run_action(&["mkdir", "-p", "-m", "700", "--", data]).await?;
    // Only root may change the owner, and only root needs to.
    let _ = machine.run_action(&["chown", &owner, "--", data]).await;
    Ok(())
}

/// New data on a member's host, under temporary names next to the final ones. It belongs to etcd's user,
/// is synced to disk, and is renamed only after the old data was archived. So a failed copy changes nothing, and data
/// under the final name is always complete.
#[derive(Debug)]
pub struct StagedData {
    machine: HostMachine,
    /// The temporary path and the final path of each part.
    parts: Vec<(String, String)>,
}

impl StagedData {
    /// Copies all parts or none, for this owner or else for the user of the commands.
    pub(crate) async fn copy_all(
        ctx: &CallerContext<'_>,
        machine: &HostMachine,
        owner: Option<&str>,
        wanted: &[CopyRequest<'_>],
    ) -> Result<Self> {
        let mut copied = StagedData { machine: machine.clone(), parts: Vec::new() };
        for request in wanted {
            if let Err(error) = copied.copy_part(ctx, owner, request).await {
                copied.delete_staged().await;
                return Err(error);
            }
        }
        Ok(copied)
    }

    async fn copy_part(
        &mut self,
        ctx: &CallerContext<'_>,
        owner: Option<&str>,
        (from, what, to): &CopyRequest<'_>,
    ) -> Result<()> {
        let (parent, name) = split_path(to);

        // Copies for the same data directory that a killed run left behind. `find` would fail if another member's copy
        // vanished meanwhile.
        let names = self.machine.list_dir(ctx, parent).await??.unwrap_or_default();
        for left in names.iter().filter(|found| is_copy_of(found, name)) {
            self.machine.run_action(&["rm", "-rf", "--", &format!("{parent}/{left}")]).await?;
        }

        let part = choose_staged_path(to);
        self.parts.push((part.clone(), (*to).to_owned()));
        self.machine.run_action(&["mkdir", "-m", "700", "--", &part]).await?;

        let progress_text = format!("copying {to} to {}", self.machine.machine_name());
        let report_progress = throttle(PROGRESS_INTERVAL, |bytes| {
            ctx.send_event(&OperationEvent::Progress {
                what: progress_text.clone(),
                done: ByteSize::new(bytes),
                total: None,
            });
        });

        let from = from.to_string_lossy();
        // After a failure, tar replaces the links that were made.
        let is_linked =
            self.machine.is_direct() && *what == "." && link_files(Path::new(&*from), Path::new(&part)).is_ok();
        if !is_linked {
            ctx.run_cancellable(Box::pin(self.machine.upload(ctx, &from, what, &part, &report_progress))).await?;
        }

        change_owner(&self.machine, owner, &part).await?;
        Ok(self.sync_disk(&part).await?)
    }

    /// Returns the temporary path of the part for this final path.
    fn staged_path(&self, path: &str) -> Option<&str> {
        self.parts.iter().find(|(_, to)| to == path).map(|(part, _)| &**part)
    }

    /// Moves the parts to their final paths, unless that was done when the old data was archived.
    ///
    /// # Errors
    /// A final path exists, or the host cannot be queried.
    pub async fn move_into_place(&self) -> Result<(), HostError> {
        let mut pending = Vec::new();
        for (part, to) in &self.parts {
            let is_staged = self.path_exists(part).await?;
            if !self.path_exists(to).await? {
                pending.push((part, to));
            } else if is_staged {
                return Err(HostError::TargetExists { path: to.clone(), place: self.machine.machine_name() });
            }
        }

        for (part, to) in pending {
            let moved = self.machine.run_action(&["mv", "-n", "-T", "--", part, to]).await?;
            // `mv -n` reports no error if the target exists.
            if self.path_exists(part).await? {
                return Err(HostError::MoveFailed {
                    path: part.clone(),
                    place: self.machine.machine_name(),
                    output: moved.stderr,
                });
            }
            self.sync_disk(split_path(to).0).await?;
        }
        Ok(())
    }

    /// Returns whether a path exists. An unreachable host is an error, not an existing path.
    async fn path_exists(&self, path: &str) -> Result<bool, HostError> {
        match self.machine.run_action(&["test", "!", "-e", path]).await {
            Ok(_) => Ok(false),
            Err(HostError::CommandFailed { .. }) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Deletes the parts that are not in their final place.
    pub async fn delete_staged(&self) {
        for (part, _) in &self.parts {
            // The next copy deletes leftovers.
            let _ = self.machine.run_action(&["rm", "-rf", "--", part]).await;
        }
    }

    async fn sync_disk(&self, path: &str) -> Result<(), HostError> {
        self.machine.pipe(&["true"], &["sync", "-f", path], &|_| {}).await
    }
}

async fn change_owner(machine: &HostMachine, owner: Option<&str>, path: &str) -> Result<(), HostError> {
    let Some(owner) = owner else { return Ok(()) };
    machine.run_action(&["chown", "-R", owner, "--", path]).await.map(drop)
}

fn choose_staged_path(path: &str) -> String {
    let (parent, name) = split_path(path);
    format!("{parent}/.{name}.etcdsh-{:016x}", etcdsh_base::random::random_number())
}

/// Returns whether a name is that of an unfinished copy of a directory.
fn is_copy_of(name: &str, directory: &str) -> bool {
    name.strip_prefix(&format!(".{directory}.etcdsh-")).is_some_and(|id| id.len() == 16)
}

/// Passes on the first call, and then at most one per interval.
pub(crate) fn throttle(every: Duration, report: impl Fn(u64)) -> impl Fn(u64) {
    let last = Cell::new(None::<Instant>);
    move |bytes| {
        if last.get().is_none_or(|last| last.elapsed() >= every) {
            last.set(Some(Instant::now()));
            report(bytes);
        }
    }
}

#[cfg(test)]
mod tests;
