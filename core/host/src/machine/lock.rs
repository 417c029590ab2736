//! The lock of a member's host: `flock` on a directory, which the kernel releases when its holder ends. The record of
//! the last holder is the target of a symbolic link in it. Any user can replace a link, and no write follows one.

use std::fs::{File, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;

use async_trait::async_trait;
use etcdsh_base::error::Result;
use etcdsh_base::file::{FileWriteError, LockedFile};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Child;
use tokio::time;

use super::{DRAIN_TIMEOUT, HostMachine, MAX_LOGIN_BYTES, exchange_io, io_error};
use crate::lock::{LIFETIME, PlatformLock};

/// Prints the record in the directory `$1`, and exits with 1, if that is locked.
const READ_SCRIPT: &str =
    r#"test -r "$1/." || exit 0; flock -n -s 9 9<"$1/." || { code=$?; readlink "$1/holder"; exit $code; }"#;
/// Locks the directory `$1` for the record `$2`, and answers each line of its input that is not empty. It ends with
/// that input, or after `$3` seconds without a line, because sshd may take hours to notice a lost connection.
const HOLD_SCRIPT: &str = concat!(
    r#"test -d "$1" || mkdir -m 777 "$1"; exec 9<"$1/."; flock -n 9 || exit; "#,
    r#"case $(readlink "$1/holder") in "" | "$2") last=same ;; *) last=other ;; esac; "#,
    r#"rm -f "$1/holder"; ln -sn "$2" "$1/holder"; "#,
    r#"while line=$(timeout "$3" sh -c 'read -r line && echo "$line"' 9<&-); do "#,
    r#"test -z "$line" || { echo "$0-$last"; last=same; }; done; exit 1"#,
);
/// Passes on its input, and adds empty lines until that ends. It runs on this host, in a process group of its own, so
/// that etcdsh keeps the lock while it is paused in the middle of a step.
const RELAY_SCRIPT: &str = r#"while sleep 8; do echo; done & while read -r line; do echo "$line"; done; kill 0"#;

pub(crate) struct DirectoryLock {
    /// The login user, so that no rule for sudo is needed.
    machine: HostMachine,
    path: String,
    /// The lock on this host, which needs no programs: macOS lacks flock.
    file: Option<LockedFile>,
    /// The shell that holds the lock on another host.
    shell: Option<Child>,
}

#[async_trait]
impl PlatformLock for DirectoryLock {
    async fn read_holder(&mut self) -> Result<Option<String>> {
        if self.machine.is_local() {
            return Ok(self.read_here());
        }

        let done = self.machine.run(&["sh", "-c", READ_SCRIPT, "etcdsh-read", &self.path], &[]).await?;
        match done.code {
            0 => Ok(None),
            1 => Ok(Some(done.stdout_text().trim_end().to_owned())),
            _ => Err(self.machine.command_error(&["flock", &self.path], &done).into()),
        }
    }

    async fn take(&mut self, record: &str) -> Result<bool> {
        if !self.machine.is_local() {
            return self.take_over_ssh(record).await;
        }
        if self.file.is_some() {
            return Ok(false);
        }

        let taken = self.take_here(record);
        taken.map_err(|source| FileWriteError::from_io("lock", Path::new(&self.path), source).into())
    }

    async fn release(&mut self, _record: &str) {
        self.file = None;
        if let Some(mut shell) = self.shell.take() {
            // This closes its input first.
            let _ = time::timeout(DRAIN_TIMEOUT, shell.wait()).await;
        }
    }
}

impl DirectoryLock {
    pub(crate) fn new(machine: HostMachine, path: String) -> Self {
        DirectoryLock { machine, path, file: None, shell: None }
    }

    /// With the dot, only a directory is opened. A named pipe would block.
    fn open_here(&self) -> io::Result<LockedFile> {
        File::open(format!("{}/.", self.path)).map(LockedFile)
    }

    fn read_record_here(&self) -> String {
        std::fs::read_link(format!("{}/holder", self.path)).unwrap_or_default().to_string_lossy().into_owned()
    }

    fn read_here(&self) -> Option<String> {
        match self.open_here().ok()?.0.try_lock_shared() {
            Err(TryLockError::WouldBlock) => Some(self.read_record_here()),
            _ => None,
        }
    }

    fn take_here(&mut self, record: &str) -> io::Result<bool> {
        match std::fs::create_dir(&self.path) {
            Ok(()) => std::fs::set_permissions(&self.path, Permissions::from_mode(0o777))?,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }

        let file = self.open_here()?;
        file.0.try_lock()?;
        self.file = Some(file);

        // On a full disk, the lock still excludes others, without naming its holder.
        let last = self.read_record_here();
        let link = format!("{}/holder", self.path);
        let _ = std::fs::remove_file(&link);
        let _ = std::os::unix::fs::symlink(record, &link);
        Ok(!last.is_empty() && last != record)
    }

    fn start_shell(&self, record: &str) -> Result<Child> {
        let lifetime = LIFETIME.as_secs().to_string();
        let hold = ["sh", "-c", HOLD_SCRIPT, &self.machine.mark, &self.path, record, &lifetime];
        let mut shell = self.machine.build_command(&hold)?.spawn().map_err(io_error(&["ssh"]))?;

        if let Some(input) = shell.stdin.take() {
            let input: Stdio = input.try_into().map_err(io_error(&["ssh"]))?;
            let mut relay = self.machine.to_local().build_command(&["/bin/sh", "-c", RELAY_SCRIPT])?;
            // If it were killed, its loop would go on.
            relay.stdout(input).stderr(Stdio::null()).kill_on_drop(false);
            shell.stdin = relay.spawn().map_err(io_error(&["sh"]))?.stdin.take();
        }
        Ok(shell)
    }

    async fn take_over_ssh(&mut self, record: &str) -> Result<bool> {
        let machine = &self.machine;
        let words = ["flock", self.path.as_str()];
        let mut shell = match self.shell.take() {
            Some(shell) => shell,
            None => self.start_shell(record)?,
        };

        let renew = async {
            let (printed, answer) = ask_shell(&mut shell, &machine.mark).await;
            if let Some(follows_other) = answer {
                return Ok(follows_other);
            }

            let mut ended = exchange_io(&mut shell, async {}).await.map_err(io_error(&words))?;
            ended.stdout = printed;
            Err(machine.command_error(&words, &machine.extract_output(&words, ended)?))
        };
        let limit = machine.connect_timeout;
        let follows_other = time::timeout(limit, renew).await.map_err(|_| machine.timeout_error(&words, limit))??;

        self.shell = Some(shell);
        Ok(follows_other)
    }
}

/// Sends a line to the shell. Returns what it has printed, and unless it has ended, whether it follows another holder.
async fn ask_shell(shell: &mut Child, mark: &str) -> (Vec<u8>, Option<bool>) {
    let mut printed = Vec::new();
    let (Some(input), Some(output)) = (&mut shell.stdin, &mut shell.stdout) else { return (printed, None) };

    // If it has ended, its output tells why.
    let _ = input.write_all(b"renew\n").await;
    while printed.len() < MAX_LOGIN_BYTES && matches!(output.read_buf(&mut printed).await, Ok(1..)) {
        let text = String::from_utf8_lossy(&printed).into_owned();
        if text.contains(&format!("{mark}>")) {
            break;
        }
        for (word, follows_other) in [("same", false), ("other", true)] {
            if text.contains(&format!("{mark}-{word}\n")) {
                return (printed, Some(follows_other));
            }
        }
    }
    (printed, None)
}
