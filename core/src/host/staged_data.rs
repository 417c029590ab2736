//! Copies new data from this machine to a member's machine. The copy is made next to the old data, gets the owner of the data dir,
//! and is synced to disk. It is renamed only after the old data was archived. So a failed copy changes nothing, and data in place
//! is always complete. tar keeps WAL files sparse.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::HostError;
use super::files::{MemberDirs, find_existing, list_dir, split_path};
use super::runner::HostMachine;
use crate::context::CallContext;
use crate::error::Result;
use crate::event::OperationEvent;
use crate::offline::PROGRESS_INTERVAL;
use crate::restore::WAL_SIZE;
use crate::units::ByteSize;

/// A part of the data to copy: the source folder, the path in it, and the final path on the member's machine.
type CopyRequest<'w> = (PathBuf, &'w str, &'w str);

impl MemberDirs {
    /// Checks that the old data can be renamed, that there is a data dir to take the owner from, and that there is enough space for a
    /// database of this size.
    pub(super) async fn check_can_receive_data(
        &self,
        ctx: &CallContext<'_>,
        machine: &HostMachine,
        size: u64,
    ) -> Result<()> {
        self.check_movable(ctx, machine).await?;
        read_owner_ids(ctx, machine, &self.data).await?;
        self.check_free_space(ctx, machine, size, WAL_SIZE).await
    }

    /// Checks that there is room for this many more bytes of a database and of a WAL.
    pub(super) async fn check_free_space(
        &self,
        ctx: &CallContext<'_>,
        machine: &HostMachine,
        size: u64,
        wal_size: u64,
    ) -> Result<()> {
        let wal = self.wal.as_ref().map_or(&*self.data, |wal| split_path(wal).0);
        let (data, wal) = (find_existing(ctx, machine, &self.data).await?, find_existing(ctx, machine, wal).await?);
        let devices = machine.read_output(ctx, &["stat", "-L", "-c", "%d", "--", data, wal]).await?;
        let is_one_disk = devices.lines().next() == devices.lines().last();
        let disks =
            if is_one_disk { vec![(data, size.saturating_add(wal_size))] } else { vec![(data, size), (wal, wal_size)] };
        for (folder, needed) in disks {
            let disk = machine.read_output(ctx, &["stat", "-f", "-c", "%b %a %S", "--", folder]).await?;
            let figures: Vec<u64> = disk.split_whitespace().flat_map(str::parse).collect();
            let free = match *figures {
                // A file system without a size limit reports 0 blocks.
                [blocks, free, size] if blocks > 0 => free.checked_mul(size),
                _ => None,
            };
            if let Some(free) = free.filter(|free| *free < needed) {
                return Err(HostError::DiskFull {
                    path: folder.to_owned(),
                    place: machine.machine_name(),
                    needed,
                    free,
                }
                .into());
            }
        }
        Ok(())
    }

    /// Copies a data dir next to the member's own. A separate WAL dir is copied last, because the WAL identifies the owner of the data.
    pub(super) async fn stage_data(
        &self,
        ctx: &CallContext<'_>,
        machine: &HostMachine,
        source: &Path,
    ) -> Result<StagedData> {
        let (new_data, member) = (source.join("member"), format!("{}/member", self.data));
        let wanted = match &self.wal {
            None => vec![(new_data, ".", &*member)],
            Some(wal) => vec![(new_data.clone(), "./snap", &*member), (new_data.join("wal"), ".", wal)],
        };
        StagedData::copy_all(ctx, machine, &self.data, &wanted).await
    }
}

/// Returns the owner of a folder, as `UID:GID` for `chown`.
async fn read_owner_ids(ctx: &CallContext<'_>, machine: &HostMachine, folder: &str) -> Result<String> {
    let stat = machine.run_query(ctx, &["stat", "-L", "-c", "%u:%g", "--", folder]).await?;
    if stat.code != 0 {
        let missing = HostError::NotFound { what: format!("the data dir {folder}"), place: machine.machine_name() };
        return Err(
            crate::Error::from(missing).with_help("on a new machine, create the data dir first, owned by etcd's user")
        );
    }
    Ok(stat.stdout_text().trim().to_owned())
}

/// New data on a member's machine, under temporary names next to the final ones.
#[derive(Debug)]
pub struct StagedData {
    machine: HostMachine,
    /// The temporary path and the final path of each part.
    parts: Vec<(String, String)>,
}

impl StagedData {
    /// Copies all parts or none, with the owner of the folder `whose`.
    pub(super) async fn copy_all(
        ctx: &CallContext<'_>,
        machine: &HostMachine,
        owner_source: &str,
        wanted: &[CopyRequest<'_>],
    ) -> Result<Self> {
        let owner = read_owner_ids(ctx, machine, owner_source).await?;
        let mut copied = StagedData { machine: machine.clone(), parts: Vec::new() };
        for wanted in wanted {
            if let Err(error) = copied.copy_part(ctx, &owner, wanted).await {
                copied.delete_staged().await;
                return Err(error);
            }
        }
        Ok(copied)
    }

    async fn copy_part(
        &mut self,
        ctx: &CallContext<'_>,
        owner: &str,
        (from, what, to): &CopyRequest<'_>,
    ) -> Result<()> {
        let (parent, name) = split_path(to);
        // Copies for the same data dir that a killed run left behind. `find` would fail if another member's copy vanished meanwhile.
        let names = list_dir(ctx, &self.machine, parent).await??.unwrap_or_default();
        for left in names.iter().filter(|found| is_copy_of(found, name)) {
            self.machine.run_action(&["rm", "-rf", "--", &format!("{parent}/{left}")]).await?;
        }
        let part = format!("{parent}/.{name}.etcdsh-{:016x}", crate::random::random_number());
        self.parts.push((part.clone(), (*to).to_owned()));
        self.machine.run_action(&["mkdir", "-m", "700", "--", &part]).await?;
        let progress_text = format!("copying {to} to {}", self.machine.machine_name());
        let moved = throttle(PROGRESS_INTERVAL, |bytes| {
            ctx.send_event(&OperationEvent::Progress {
                what: progress_text.clone(),
                done: ByteSize::new(bytes),
                total: None,
            });
        });
        let from = from.to_string_lossy();
        let (give, take) = (["tar", "-C", &from, "-cSf", "-", what], ["tar", "-C", &part, "-xof", "-"]);
        ctx.run_cancellable(async { Ok(self.machine.pipe(&give, &take, &moved).await?) }).await?;
        self.machine.run_action(&["chown", "-R", owner, "--", &part]).await?;
        Ok(self.sync_disk(&part).await?)
    }

    /// Returns the temporary path of the part for this final path.
    pub(super) fn staged_path(&self, path: &str) -> Option<&str> {
        self.parts.iter().find(|(_, to)| to == path).map(|(part, _)| &**part)
    }

    /// Moves the parts to their final paths, unless that was done when the old data was archived.
    ///
    /// # Errors
    /// A final path exists, or the host cannot be queried.
    pub async fn move_into_place(&self) -> Result<(), HostError> {
        let mut left = Vec::new();
        for (part, to) in &self.parts {
            let (waits, path) = (self.path_exists(part).await?, to.clone());
            match (waits, self.path_exists(to).await?) {
                (true, true) => return Err(HostError::TargetExists { path, place: self.machine.machine_name() }),
                (false, true) => {}
                (_, false) => left.push((part, to)),
            }
        }
        for (part, to) in left {
            let moved = self.machine.run_action(&["mv", "-n", "-T", "--", part, to]).await?;
            // `mv -n` reports no error if the target exists.
            if self.path_exists(part).await? {
                return Err(HostError::MoveFailed {
                    path: part.clone(),
                    place: self.machine.machine_name(),
                    said: moved.stderr,
                });
            }
            self.sync_disk(split_path(to).0).await?;
        }
        Ok(())
    }

    /// Tells whether a path exists. An unreachable machine is an error, not an existing path.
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

/// Tells whether a name is that of an unfinished copy of a folder.
fn is_copy_of(name: &str, folder: &str) -> bool {
    name.strip_prefix(&format!(".{folder}.etcdsh-")).is_some_and(|id| id.len() == 16)
}

/// Passes on the first call, and then at most one per interval.
fn throttle(every: Duration, report: impl Fn(u64)) -> impl Fn(u64) {
    let last = Cell::new(None::<Instant>);
    move |bytes| {
        if last.get().is_none_or(|last| last.elapsed() >= every) {
            last.set(Some(Instant::now()));
            report(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::caller_dirs::CallerDirs;

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
    async fn leftovers_behind_a_symbolic_link_are_deleted() {
        let home = tempfile::tempdir().unwrap();
        let (disk, link) = (home.path().join("disk"), home.path().join("link"));
        for name in [".member.etcdsh-0123456789abcdef/snap", "member"] {
            std::fs::create_dir_all(disk.join(name)).unwrap();
        }
        std::os::unix::fs::symlink(&disk, &link).unwrap();
        let places = CallerDirs::from_env(home.path().to_owned(), |_| None);
        let ctx = CallContext::without_cluster(&places, &|_| {}, &crate::context::CancelToken::new());
        let dirs = MemberDirs { data: link.display().to_string(), wal: None, inside: None };
        dirs.stage_data(&ctx, &HostMachine::new(&places, None), &disk).await.unwrap().delete_staged().await;
        let left: Vec<_> = std::fs::read_dir(&disk).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, ["member"]);
    }

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
    async fn unreachable_machine_is_not_an_existing_path() {
        use std::os::unix::fs::PermissionsExt;
        let home = tempfile::tempdir().unwrap();
        let ssh = home.path().join("ssh");
        std::fs::write(&ssh, "#!/bin/sh\nexit 255\n").unwrap();
        std::fs::set_permissions(&ssh, std::fs::Permissions::from_mode(0o755)).unwrap();
        let mut places = CallerDirs::from_env(home.path().to_owned(), |_| None);
        places.programs = vec![home.path().to_owned()];
        let machine = HostMachine::new(&places, Some("member.test"));
        let copied = StagedData { machine, parts: vec![("/part".to_owned(), "/data/member".to_owned())] };
        let error = copied.move_into_place().await.unwrap_err();
        assert!(matches!(error, HostError::Unreachable { .. }), "{error}");
    }

    #[test]
    fn progress_is_throttled() {
        for (every, expected) in [(Duration::from_secs(3600), vec![1]), (Duration::ZERO, vec![1, 2, 3])] {
            let reports = std::cell::RefCell::new(Vec::new());
            let moved = throttle(every, |bytes| reports.borrow_mut().push(bytes));
            (1..=3).for_each(moved);
            assert_eq!(reports.into_inner(), expected);
        }
    }
}
