//! The etcds that system units start: kubespray's, those of the Debian and RHEL packages, and hand-written ones.

use std::collections::BTreeSet;
use std::path::PathBuf;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use itertools::Itertools;

use super::files::{FileView, NodeAccess};
use super::processes::{NodeProcess, PROXY_COMMANDS};
use super::{EtcdStarter, FoundEtcd};
use crate::drivers::systemd::{UnitState, parse_volumes};
use crate::settings::files::env_file::EnvFile;
use crate::settings::files::text::EnvDialect;
use crate::settings::unit_command::expand_variables;
use crate::settings::{EtcdSettings, file_name, find_flag, is_container_engine, split_assignments, split_script};
use crate::{DataOwner, HostProcessState};

const PROPERTIES: &str = "Id,LoadState,ActiveState,Job,MainPID,ExecStart,Environment,EnvironmentFiles,UnsetEnvironment,BindPaths,BindReadOnlyPaths,WorkingDirectory,RootDirectory";

pub(super) async fn read_unit(ctx: &CallerContext<'_>, node: &NodeAccess, unit: &str) -> Result<UnitState> {
    Ok(UnitState::parse(&node.query(ctx, &["systemctl", "--no-pager", "show", "-p", PROPERTIES, "--", unit]).await?))
}

/// The etcds of the units of a node.
pub(super) struct UnitEtcds {
    pub(super) used: Vec<FoundEtcd>,
    /// Those that were only installed: they are stopped, and have neither a peer URL nor data.
    pub(super) unused: Vec<FoundEtcd>,
}

/// Finds the etcds of units, and removes their processes from the list.
pub(super) async fn find_units(
    ctx: &CallerContext<'_>,
    node: &NodeAccess,
    running: &mut Vec<NodeProcess>,
) -> Result<UnitEtcds> {
    let mut used = Vec::new();
    let mut unused = Vec::new();
    let mut seen = BTreeSet::new();
    for name in list_unit_names(ctx, node, running).await? {
        let state = read_unit(ctx, node, &name).await?;
        // Debian's unit has the alias etcd2.service.
        if state.get("LoadState") != "loaded" || !seen.insert(state.get("Id").to_owned()) {
            continue;
        }

        let is_stopped = state.process_state() == HostProcessState::Stopped;
        let Some(etcd) = read_etcd(ctx, node, state, running).await? else { continue };
        let is_unused = match etcd.member_dirs() {
            Some(dirs) if is_stopped && etcd.get("initial-advertise-peer-urls").is_none() => {
                dirs.read_owner(ctx).await? == DataOwner::None
            }
            _ => false,
        };
        if is_unused { unused.push(etcd) } else { used.push(etcd) }
    }
    Ok(UnitEtcds { used, unused })
}

async fn list_unit_names(
    ctx: &CallerContext<'_>,
    node: &NodeAccess,
    running: &[NodeProcess],
) -> Result<BTreeSet<String>> {
    let mut names: BTreeSet<_> = running.iter().filter_map(|process| process.unit.clone()).collect();
    for words in [
        &["systemctl", "--no-pager", "--no-legend", "--plain", "--full", "--all", "list-units", "*etcd*"][..],
        &["systemctl", "--no-pager", "--no-legend", "--full", "list-unit-files", "*etcd*"],
        &["grep", "-rlE", "^ExecStart=.*/etcd( |$)", "/etc/systemd/system"],
    ] {
        let listed = node.query(ctx, words).await?;
        names.extend(listed.lines().filter_map(|line| Some(file_name(line.split_whitespace().next()?).to_owned())));
    }

    names.retain(|name| name.ends_with(".service") && !name.ends_with("@.service") && !name.starts_with("etcdsh-"));
    Ok(names)
}

/// Reads the etcd of a unit from its process, or else from the unit. Returns none for other units, such as a backup
/// job.
async fn read_etcd(
    ctx: &CallerContext<'_>,
    node: &NodeAccess,
    mut state: UnitState,
    running: &mut Vec<NodeProcess>,
) -> Result<Option<FoundEtcd>> {
    let unit = state.get("Id").to_owned();
    let command = read_command(ctx, node, &state).await?;
    let words: Vec<_> = command.split_whitespace().collect();
    let starts_etcd = find_etcd_arguments(&words).is_some();

    // Every user can start a process in the group of cron or sshd.
    let is_etcd_unit = starts_etcd || unit.contains("etcd");
    let is_own = |process: &NodeProcess| {
        let is_in_etcd_unit = is_etcd_unit && process.unit.as_ref() == Some(&unit);
        process.pid == state.main_pid() || is_in_etcd_unit
    };
    let process = running.iter().position(is_own).map(|at| running.remove(at));

    let env_file = find_env_file(&words);
    let starter = EtcdStarter::Unit { unit, env_file: env_file.clone() };

    if let Some(process) = process
        && let Some((settings, view)) = process.read_setup(ctx, node).await?
    {
        return FoundEtcd::read(ctx, node, starter, settings, view).await.map(Some);
    }
    if !starts_etcd {
        return Ok(None);
    }

    // Without a readable process, the settings are those that the unit would start etcd with.
    let mut denied = None;
    for file in state.env_files().into_iter().map(str::to_owned).collect::<Vec<_>>() {
        denied = denied.or(node.find_denial(ctx, &file).await?);
        let text = node.read_file(ctx, &file).await?.unwrap_or_default();
        state.env_texts.push((file, text));
    }

    let mut variables = state.variables();
    if let Some(file) = env_file {
        denied = denied.or(node.find_denial(ctx, &file).await?);
        let text = node.read_file(ctx, &file).await?.unwrap_or_default();
        variables.extend(EnvFile::parse(&text, EnvDialect::in_script(&command)).variables());
    }

    let expanded = expand_variables(&command, &variables).replace(['"', '\''], "");
    let expanded_words: Vec<_> = expanded.split_whitespace().collect();
    let Some(arguments) = find_etcd_arguments(&expanded_words) else { return Ok(None) };
    let assigned = split_assignments(expanded_words.iter().map(|word| word.trim_start_matches("--env=")));
    let variables = [variables, assigned].concat();
    let settings = EtcdSettings::new(arguments, &variables).with_last_flags();

    let etcd = FoundEtcd::read(ctx, node, starter, settings, build_view(&state, &expanded_words)).await?;
    Ok(Some(FoundEtcd { problem: denied.or(etcd.problem.clone()), ..etcd }))
}

/// Finds the environment file that a command passes to a container engine, or reads with `.` or `source`.
fn find_env_file(words: &[&str]) -> Option<String> {
    let sourced = words.iter().skip_while(|word| ![".", "source"].contains(word)).nth(1).map(|file| (*file).to_owned());
    find_flag(words, "env-file").or(sourced).filter(|file| file.starts_with('/'))
}

/// Returns the unit's command line, with the words of a start script in place of its name.
async fn read_command(ctx: &CallerContext<'_>, node: &NodeAccess, state: &UnitState) -> Result<String> {
    let line = state.command_line();
    let Some((program, arguments)) = line.split_first() else { return Ok(String::new()) };

    // The script of another service may mention etcd for any reason.
    let is_for_etcd = state.get("Id").contains("etcd") || file_name(program).contains("etcd");
    let script = if is_for_etcd { node.machine.read_head(ctx, program).await? } else { String::new() };
    let words = if script.starts_with("#!") { [&split_script(&script), arguments].concat() } else { line };
    Ok(words.into_iter().filter(|word| *word != "\\").join(" "))
}

/// Returns the arguments of etcd, if a command starts a member. Elsewhere, `etcd` may be a directory, user or unit.
pub(super) fn find_etcd_arguments<'l, 'w>(words: &'l [&'w str]) -> Option<&'l [&'w str]> {
    for (at, word) in words.iter().enumerate().rev() {
        let word = word.trim_matches(['"', '\'']);
        let previous = words.get(..at)?.last();
        let is_command = previous
            .is_none_or(|previous| ["exec", "-c", "env"].contains(&file_name(previous)) || previous.contains("etcd:"));
        let is_program = file_name(word) == "etcd" && (is_command || word.ends_with("bin/etcd"));

        let arguments = words.get(at + 1..)?;
        let is_member = arguments.first().is_none_or(|first| !PROXY_COMMANDS.contains(first) && *first != "--version");
        if is_program && is_member {
            return Some(arguments);
        }
    }
    None
}

fn build_view(state: &UnitState, words: &[&str]) -> FileView {
    if let Some(engine) = words.iter().position(|word| is_container_engine(word)) {
        let volumes = parse_volumes(words.get(engine..).unwrap_or_default());
        return FileView {
            mounts: [("", "/")].into_iter().chain(volumes).map(to_mount).collect(),
            ..FileView::default()
        };
    }

    let root = match state.get("RootDirectory") {
        "" => "/",
        root => root,
    };
    FileView {
        working_dir: state.get("WorkingDirectory").trim_start_matches(['!', '-']).to_owned(),
        mounts: [(root, "/")].into_iter().chain(state.bind_paths()).map(to_mount).collect(),
    }
}

/// Converts a volume to a mount of a [`FileView`]. A named volume has no path on the node.
fn to_mount((source, mount_point): (&str, &str)) -> (PathBuf, Option<PathBuf>) {
    (PathBuf::from(mount_point), source.starts_with('/').then(|| PathBuf::from(source)))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("/opt/etcd/etcd --data-dir /var/lib/etcd", Some("--data-dir /var/lib/etcd"))]
    #[case("/bin/bash -c GOMAXPROCS=$(nproc) /usr/bin/etcd --name=a", Some("--name=a"))]
    #[case("docker run --name etcd quay.io/coreos/etcd:v3.5.0 etcd --name=a", Some("--name=a"))]
    #[case("/usr/bin/etcd grpc-proxy start", None)]
    #[case("/usr/bin/tar -cf /backup/a.tar /var/lib/etcd", None)]
    #[case("/usr/bin/systemctl restart etcd", None)]
    fn only_commands_that_start_a_member_count(#[case] line: &str, #[case] expected: Option<&str>) {
        let words: Vec<_> = line.split(' ').collect();
        assert_eq!(find_etcd_arguments(&words).map(|arguments| arguments.join(" ")).as_deref(), expected);
    }
}
