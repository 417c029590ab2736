//! Writes the settings that are only for one start at the end of a file, below a comment by which `cleanup.rs` finds
//! them again. What cannot be removed from the file stays, and is overridden. So these edits are never refused.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;

use super::{DEFRAGMENT_THRESHOLD, find_flag, flag_for_variable};
use crate::machine::HostMachine;
use crate::settings::files::config_file::{ConfigFile, replace_setting};
use crate::settings::files::env_file::EnvFile;
use crate::settings::files::text::{EnvDialect, Splice, split_lines};

/// The comment above the settings that etcdsh writes. Later runs recognize it by its exact text.
pub(super) const MARK: &str = "# Written by etcdsh; etcd reads it only while it has no data.";

pub(super) fn remove_mark(text: &str) -> String {
    let mut kept = text.to_owned();
    for line in split_lines(text).iter().rev().filter(|line| line.text == MARK) {
        Splice::deletion(line.start..line.next).apply_to(&mut kept);
    }
    kept
}

/// Sets what these variables say in a config file of etcd. All other lines stay.
pub(crate) fn set_in_config_file(text: &str, variables: &[(&str, String)]) -> String {
    let mut edited = remove_mark(text);
    for (variable, _) in variables {
        edited = replace_setting(&edited, &flag_for_variable(variable), None);
    }

    ConfigFile::parse(&edited).append_lines(MARK).apply_to(&mut edited);
    for (variable, value) in variables {
        edited = replace_setting(&edited, &flag_for_variable(variable), Some(value));
    }
    edited
}

/// Sets variables in an environment file, but none for a flag of the command: etcd refuses to start with both, even if
/// they are equal. All other lines stay.
pub(crate) fn set_in_env_file(
    text: &str,
    dialect: EnvDialect,
    variables: &[(&str, String)],
    command: &[&str],
) -> String {
    let file = EnvFile::parse(text, dialect);
    let mut lines = vec![MARK.to_owned()];
    for (name, value) in variables {
        if find_flag(command, &flag_for_variable(name)).is_none() {
            lines.push(file.format_assignment(name, value));
        }
    }

    // Removing from the end keeps the earlier spans valid.
    let mut edited = text.to_owned();
    for old in file.assignments.iter().rev().filter(|old| variables.iter().any(|(name, _)| *name == old.name)) {
        if let Some(lines) = old.lines.clone() {
            Splice::deletion(lines).apply_to(&mut edited);
        }
    }

    let mut edited = remove_mark(&edited);
    EnvFile::parse(&edited, dialect).append_lines(&lines.join("\n")).apply_to(&mut edited);
    edited
}

/// Runs a restart while a config file has this flag of `defragment_flag`. The flag is removed again afterwards.
pub(crate) async fn with_flag_in_config_file(
    ctx: &CallerContext<'_>,
    machine: &HostMachine,
    file: &str,
    flag: &str,
    restart: impl Future<Output = Result<()>>,
) -> Result<()> {
    let add_flag = |old: &str| replace_setting(old, flag, Some(DEFRAGMENT_THRESHOLD));

    let old = machine.edit_file(ctx, file, add_flag).await?;
    let restarted = restart.await;
    machine.replace_file(file, Some(&add_flag(&old)), &old).await?;
    restarted
}
