//! Files on a member's machine: finds the owner of the data, and archives the data. Only standard programs are used, so that the
//! same commands work on this machine and over ssh.

use std::time::Duration;

use super::environment::{config_file_to_env, find_in_env_file, variable_for_flag};
use super::flags::EtcdConfig;
use super::runner::HostMachine;
use super::{DataOwner, HostError, StagedData, data_owner, flags};
use crate::context::CallContext;
use crate::error::Result;
use crate::event::OperationEvent;

/// The data dir and the WAL dir of a member.
#[derive(Debug, Clone)]
pub(super) struct MemberDirs {
    /// etcd's data dir.
    pub(super) data: String,
    /// etcd's WAL dir, if it is outside the data dir.
    pub(super) wal: Option<String>,
    /// The data dir's path inside the container, if it is another one.
    pub(super) inside: Option<String>,
}

/// A running etcd process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct EtcdProcess {
    pub(super) pid: String,
    /// The time since its start.
    pub(super) age: Duration,
}

impl MemberDirs {
    fn member_dir(&self) -> String {
        format!("{}/member", self.data)
    }

    pub(super) fn wal_dir(&self) -> String {
        self.wal.clone().unwrap_or_else(|| format!("{}/member/wal", self.data))
    }

    /// Checks that the process uses these folders, and that it has no `--force-new-cluster`.
    pub(super) fn check_config(&self, member: &str, by: &str, config: EtcdConfig) -> Result<(), HostError> {
        if config.force_new_cluster {
            return Err(HostError::ForceNewCluster { member: member.to_owned(), by: by.to_owned() });
        }
        for (setting, dir, profile) in
            [("data_dir", config.data_dir, self.data.clone()), ("wal_dir", config.wal_dir, self.wal_dir())]
        {
            if let Some(dir) = dir.filter(|dir| dir.trim_end_matches('/') != profile) {
                let (member, by) = (member.to_owned(), by.to_owned());
                return Err(HostError::DirMismatch { member, by, setting, dir, profile });
            }
        }
        Ok(())
    }

    /// Checks that the data can be renamed.
    pub(super) async fn check_movable(&self, ctx: &CallContext<'_>, machine: &HostMachine) -> Result<()> {
        let member = self.member_dir();
        let wal = self.wal.as_deref();
        if let Some(wal) = wal {
            check_only_wal_files(machine, wal, list_dir(ctx, machine, wal).await??.as_deref().unwrap_or_default())?;
            let is_link = machine.run_query(ctx, &["test", "-L", wal]).await?.code == 0;
            // Only the link would be renamed, and the new WAL would be created in its place.
            if is_link {
                return Err(not_movable_error(machine, wal, "is a symbolic link"));
            }
        } else if machine.run_query(ctx, &["test", "-L", &self.wal_dir()]).await?.code == 0 {
            ctx.send_event(&OperationEvent::Warning {
                message: symlink_warning(&self.wal_dir(), &machine.machine_name()),
            });
        }
        for path in [Some(member.as_str()), wal].into_iter().flatten() {
            let Some(_) = list_dir(ctx, machine, path).await?? else { continue };
            if machine.run_query(ctx, &["stat", "-c", "%m", "--", path]).await?.stdout_text().trim() == path {
                return Err(not_movable_error(machine, path, "is a mount point"));
            }
            // A failed disk is often remounted read-only.
            if machine.run_query(ctx, &["test", "-w", split_path(path).0]).await?.code != 0 {
                return Err(not_movable_error(machine, path, "is in a folder without write access"));
            }
        }
        Ok(())
    }

    /// Finds the etcd process by its data dir, on its command line or in its environment. The machine's process table includes the
    /// processes of containers.
    pub(super) async fn find_process(
        &self,
        ctx: &CallContext<'_>,
        machine: &HostMachine,
    ) -> Result<Option<EtcdProcess>> {
        let mut all = Vec::new();
        for line in list_processes(ctx, machine, "etcd").await? {
            let words: Vec<&str> = line.split_whitespace().collect();
            let said = |flag| {
                let set =
                    || words.iter().find_map(|word| word.strip_prefix(&variable_for_flag(flag))?.strip_prefix('='));
                flags::flag_value(&words, flag).or_else(set)
            };
            let dir = match said(flags::CONFIG_FILE) {
                Some(file) => find_in_env_file(
                    &read_process_config_file(ctx, machine, &words, file).await,
                    &variable_for_flag("data-dir"),
                ),
                None => said("data-dir").map(str::to_owned),
            };
            let found = || {
                Some(EtcdProcess {
                    pid: words.first()?.to_string(),
                    age: Duration::from_secs(words.get(1)?.parse().ok()?),
                })
            };
            all.extend(dir.zip(found()));
        }
        self.find_owning_process(ctx, machine, all).await
    }

    /// Finds the process that uses this data dir among all etcd processes with their `--data-dir`. The path may differ in a container, and
    /// the same path in another container may be another folder, so inodes are compared. One command checks all: there may be many.
    async fn find_owning_process(
        &self,
        ctx: &CallContext<'_>,
        machine: &HostMachine,
        all: Vec<(String, EtcdProcess)>,
    ) -> Result<Option<EtcdProcess>> {
        if all.is_empty() {
            return Ok(None);
        }
        let its = |(dir, found): &(String, EtcdProcess)| {
            format!("/proc/{}/{}/{dir}", found.pid, if dir.starts_with('/') { "root" } else { "cwd" })
        };
        let paths: Vec<String> = all.iter().map(its).collect();
        let mut words = vec!["stat", "-L", "-c", "%d:%i %n", "--", &self.data];
        words.extend(paths.iter().map(String::as_str));
        let text = machine.run_query(ctx, &words).await?.stdout_text();
        let folder = |path: &str| text.lines().filter_map(|line| line.split_once(' ')).find(|(_, name)| *name == path);
        let own = folder(&self.data).map(|(folder, _)| folder);
        let found = all.into_iter().zip(&paths).find(|((dir, _), path)| match (own, folder(path)) {
            (Some(own), Some((its, _))) => its == own,
            // Without permission, or if the process has just ended, only the paths can be compared.
            _ => [Some(&self.data), self.inside.as_ref()].contains(&Some(&dir.trim_end_matches('/').to_owned())),
        });
        Ok(found.map(|((_, found), _)| found))
    }

    /// Reads the owner of the data.
    pub(super) async fn read_owner(&self, ctx: &CallContext<'_>, machine: &HostMachine) -> Result<DataOwner> {
        let wal = self.wal_dir();
        let files = match list_dir(ctx, machine, &wal).await? {
            Ok(names) => names.unwrap_or_default(),
            Err(failed) => return Ok(DataOwner::Unknown(failed.to_string())),
        };
        if let Some(first) = data_owner::find_first_wal(files.iter().map(String::as_str)) {
            let (path, size) = (format!("{wal}/{first}"), data_owner::WAL_HEAD_BYTES.to_string());
            let words = ["head", "-c", &size, "--", &path];
            let done = machine.run_query(ctx, &words).await?;
            return Ok(match machine.require_success(&words, done) {
                Ok(done) => data_owner::parse_owner(&done.stdout),
                Err(failed) => DataOwner::Unknown(failed.to_string()),
            });
        }
        Ok(match list_dir(ctx, machine, &self.member_dir()).await? {
            Ok(names) => {
                data_owner::owner_without_wal(!files.is_empty() || names.is_some_and(|names| !names.is_empty()))
            }
            Err(failed) => DataOwner::Unknown(failed.to_string()),
        })
    }

    /// Archives the data under new names, and returns these. Only `member` in the data dir is renamed, which has all of etcd's
    /// data. The data dir itself stays, with its owner and mode: it may be a mount point, and etcd may not own its parent.
    pub(super) async fn archive_data(
        &self,
        ctx: &CallContext<'_>,
        machine: &HostMachine,
        new: Option<&StagedData>,
    ) -> Result<Option<String>> {
        let stamp = chrono::Utc::now().format(TIMESTAMP_FORMAT);
        let mut moved = Vec::new();
        // The database is moved first: without its WAL it would look like that of a new member. But a new database must never be
        // beside the old WAL, and the new WAL comes last, because it says whose data these are.
        let mut paths = [Some(self.member_dir()), self.wal.clone()];
        if new.is_some() {
            paths.reverse();
        }
        for path in paths.into_iter().flatten() {
            let Some(found) = list_dir(ctx, machine, &path).await?? else { continue };
            if self.wal.as_ref() == Some(&path) {
                check_only_wal_files(machine, &path, &found)?;
            }
            let aside = format!("{path}.aside-{stamp}");
            // A command that timed out here may still run later on the host, when the folder belongs to a new member. The inode
            // makes sure that only the folder that was checked is moved.
            let inode = machine.run_query(ctx, &["stat", "-c", "%i", "--", &path]).await?.stdout_text();
            let part = new.filter(|_| path == self.member_dir()).and_then(|new| new.staged_path(&path));
            let done = machine.run_action(&move_command(&path, inode.trim(), &aside, part)).await?;
            // `mv -n` reports no error if the target exists.
            if list_dir(ctx, machine, &aside).await??.is_none() {
                return Err(HostError::MoveFailed { path, place: machine.machine_name(), said: done.stderr }.into());
            }
            sync_paths(machine, &[split_path(&path).0]).await?;
            moved.push(aside);
        }
        moved.sort_by_key(|aside| !aside.starts_with(&self.member_dir()));
        Ok((!moved.is_empty()).then(|| moved.join(" and ")))
    }
}

/// Lists the processes with one of these names, which commas separate. A line has the id, age, arguments and environment.
pub(super) async fn list_processes(ctx: &CallContext<'_>, machine: &HostMachine, names: &str) -> Result<Vec<String>> {
    let words = ["ps", "-ww", "-C", names, "-o", "pid,etimes,args", "e"];
    let done = machine.run_query(ctx, &words).await?;
    // ps exits with 1 if there is no such process, and so does a sudo that refuses it. Only ps prints the heading.
    if done.code > 1 || !done.stdout_text().contains("PID") {
        return Err(machine.command_error(&words, &done).into());
    }
    Ok(done.stdout_text().lines().skip(1).map(str::to_owned).collect())
}

/// Splits a path into its parent folder and its name.
pub(super) fn split_path(path: &str) -> (&str, &str) {
    match path.rsplit_once('/') {
        Some(("", name)) => ("/", name),
        Some(split) => split,
        None => (".", path),
    }
}

/// Returns the warning that the new WAL will not be where the old one was.
fn symlink_warning(wal: &str, place: &str) -> String {
    format!(
        "{wal} on {place} is a symbolic link and is archived with the data; the new WAL will be in the data dir itself"
    )
}

fn not_movable_error(machine: &HostMachine, path: &str, why: &'static str) -> crate::Error {
    HostError::DirNotMovable { path: path.to_owned(), place: machine.machine_name(), why }.into()
}

/// Returns the command that renames a folder if it has this inode, and moves the new data into its place.
pub(super) fn move_command<'w>(path: &'w str, inode: &'w str, aside: &'w str, part: Option<&'w str>) -> Vec<&'w str> {
    let moved = |from, to| ["-exec", "mv", "-n", "-T", "--", from, to, ";"];
    let comes = part.map(|part| moved(part, path));
    let found = ["find", path, "-maxdepth", "0", "-inum", inode].into_iter();
    found.chain(moved(path, aside)).chain(comes.into_iter().flatten()).collect()
}

/// Checks that a WAL dir has only etcd's WAL files. It is renamed as a whole, and another member's files or a data dir would be moved with
/// it.
fn check_only_wal_files(machine: &HostMachine, path: &str, found: &[String]) -> Result<(), HostError> {
    let foreign = found.iter().find(|name| !WAL_FILE_SUFFIXES.iter().any(|end| name.ends_with(end)));
    match foreign {
        Some(name) => {
            let (path, name) = (path.to_owned(), name.clone());
            Err(HostError::ForeignFileInWalDir { path, name, place: machine.machine_name() })
        }
        None => Ok(()),
    }
}

/// The suffixes of the files that etcd has in a WAL dir: segments, preallocated segments, and backups of repaired ones.
const WAL_FILE_SUFFIXES: [&str; 3] = [".wal", ".tmp", ".broken"];

/// Lists the names in a folder, or returns none if it does not exist. The inner error is a folder that cannot be read.
pub(super) async fn list_dir(
    ctx: &CallContext<'_>,
    machine: &HostMachine,
    folder: &str,
) -> Result<Result<Option<Vec<String>>, HostError>> {
    let words = ["ls", "-A1", "--", folder];
    let mut done = machine.run_query(ctx, &words).await?;
    if done.code != 0 {
        // A failure does not say why. The name is missing if its parent is, or lacks it.
        let (parent, name) = split_path(folder.trim_end_matches('/'));
        if ["", "."].contains(&name) {
            return Ok(Err(machine.command_error(&words, &done)));
        }
        match Box::pin(list_dir(ctx, machine, parent)).await? {
            Ok(names) if !names.iter().flatten().any(|known| known == name) => return Ok(Ok(None)),
            // It may have been created meanwhile.
            Ok(_) => done = machine.run_query(ctx, &words).await?,
            Err(_) => {}
        }
    }
    Ok(machine.require_success(&words, done).map(|done| Some(done.stdout_text().lines().map(str::to_owned).collect())))
}

/// Reads a text file.
pub(super) async fn read_text(ctx: &CallContext<'_>, machine: &HostMachine, path: &str) -> Result<String> {
    machine.read_output(ctx, &["cat", "--", path]).await
}

/// Reads a config file of etcd as an environment file. A file that is missing or unreadable counts as empty.
pub(super) async fn read_config_file(ctx: &CallContext<'_>, machine: &HostMachine, file: &str) -> String {
    config_file_to_env(&read_text(ctx, machine, file).await.unwrap_or_default())
}

/// Reads the config file of a process, which may be in its container only.
async fn read_process_config_file(
    ctx: &CallContext<'_>,
    machine: &HostMachine,
    process: &[&str],
    file: &str,
) -> String {
    let inside = format!("/proc/{}/root{file}", process.first().copied().unwrap_or_default());
    let set = read_config_file(ctx, machine, &inside).await;
    if set.is_empty() { read_config_file(ctx, machine, file).await } else { set }
}

/// Replaces the content of a file, keeps its owner and mode, and keeps a backup next to it.
pub(super) async fn replace_file(
    machine: &HostMachine,
    path: &str,
    old: Option<&str>,
    new: &str,
) -> Result<(), HostError> {
    if old == Some(new) {
        return Ok(());
    }
    let real;
    let mut path = path;
    if old.is_some() {
        // A symbolic link stays, and its target is written.
        real = machine.run_action(&["readlink", "-f", "--", path]).await?.stdout_text();
        path = real.trim_end_matches('\n');
        let stamp = chrono::Utc::now().format(TIMESTAMP_FORMAT);
        machine.run_action(&["cp", "-p", "--", path, &format!("{path}.before-{stamp}")]).await?;
        machine.run_action(&["cp", "-p", "--", path, &format!("{path}.part")]).await?;
    }
    write_text(machine, path, new).await
}

/// The time format in the names of archives and backups.
pub(super) const TIMESTAMP_FORMAT: &str = "%Y%m%dT%H%M%S%.6f";

/// Writes a file atomically: a reader sees the old content or the new content, never a part. It outlasts a power cut.
pub(super) async fn write_text(machine: &HostMachine, path: &str, content: &str) -> Result<(), HostError> {
    let part = format!("{path}.part");
    let (folder, _) = split_path(path);
    machine.run_action(&["mkdir", "-p", "--", folder]).await?;
    machine.run_action_with_input(&["tee", "--", &part], content.as_bytes()).await?;
    sync_paths(machine, &[&part]).await?;
    machine.run_action(&["mv", "-f", "-T", "--", &part, path]).await?;
    sync_paths(machine, &[folder]).await
}

/// Writes files, or the names in folders, to the disk.
pub(super) async fn sync_paths(machine: &HostMachine, paths: &[&str]) -> Result<(), HostError> {
    machine.run_action(&[&["sync", "--"], paths].concat()).await.map(drop)
}

/// Returns a folder if it exists, or else the nearest one above it.
pub(super) async fn find_existing<'p>(
    ctx: &CallContext<'_>,
    machine: &HostMachine,
    mut folder: &'p str,
) -> Result<&'p str> {
    while list_dir(ctx, machine, folder).await??.is_none() {
        folder = split_path(folder).0;
    }
    Ok(folder)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::caller_dirs::CallerDirs;

    #[test]
    fn path_at_the_root_has_a_parent() {
        assert_eq!(["/wal", "/data/member", "wal"].map(split_path), [("/", "wal"), ("/data", "member"), (".", "wal")]);
    }

    #[test]
    fn archived_link_is_a_warning_about_the_wal_dir() {
        let warning = symlink_warning("/data/member/wal", "root@10.0.0.1");
        assert_eq!(crate::tests::extract_data(&warning), "/data/member/wal root@10.0.0.1");
    }

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the test macro has its own runtime")]
    async fn late_move_leaves_a_new_folder_alone() {
        use std::os::unix::fs::MetadataExt;
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().join(name).to_string_lossy().into_owned();
        let (member, aside, late) = (at("member"), at("aside"), at("late"));
        let machine = HostMachine::new(&CallerDirs::from_env(home.path().to_owned(), |_| None), None);
        std::fs::create_dir(&member).unwrap();
        let inode = std::fs::metadata(&member).unwrap().ino().to_string();
        let part = at("part");
        std::fs::create_dir_all(at("part/new")).unwrap();
        machine.run_action(&move_command(&member, &inode, &aside, Some(&part))).await.unwrap();
        assert!(std::fs::exists(&aside).unwrap() && std::fs::exists(at("member/new")).unwrap());
        std::fs::create_dir(&part).unwrap();
        machine.run_action(&move_command(&member, &inode, &late, Some(&part))).await.unwrap();
        assert!(std::fs::exists(at("member/new")).unwrap() && std::fs::exists(&part).unwrap());
        assert!(!std::fs::exists(&late).unwrap());
    }
}
