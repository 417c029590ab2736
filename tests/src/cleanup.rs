//! Removes the processes and directories of a test binary that was killed. A killed process does not drop the guards of
//! its sandboxes. So a shell waits for the end of this process, and then kills what was started from its homes.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, OnceLock, PoisonError};

/// Reads directories until their writer has exited. Each process of a sandbox has a path below its home among its
/// arguments. The host commands of other tests name such paths too, but only after `/proc/PID/root/`. One search serves
/// all homes.
const CLEANUP_SCRIPT: &str = r#"
while read -r home; do set -- "$@" "$home"; done
[ $# -gt 0 ] || exit
patterns=$(printf '^%s/\n' "$@"; printf '[^/]%s/\n' "$@")
for id in $(echo "$patterns" | grep -la -f - /proc/[0-9]*/cmdline | cut -d/ -f3); do kill -KILL "$id"; done
rm -rf -- "$@"
"#;

/// Makes sure that a directory, and all processes that were started from it, are removed when this process ends.
pub(crate) fn clean_up_at_exit(home: &Path) {
    static CLEANER: OnceLock<Mutex<Child>> = OnceLock::new();
    let cleaner = CLEANER.get_or_init(|| {
        let mut command = Command::new("sh");
        command.args(["-c", CLEANUP_SCRIPT, "sh"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        // In its own process group it does not get the tests' Ctrl-C.
        Mutex::new(command.process_group(0).spawn().expect("sh"))
    });
    let mut cleaner = cleaner.lock().unwrap_or_else(PoisonError::into_inner);
    let pipe = cleaner.stdin.as_mut().expect("a pipe");
    writeln!(pipe, "{}", home.display()).expect("the cleanup script reads until this process ends");
}
