//! Reads etcd's settings from a unit, and writes the start configuration of a new member.
//!
//! The configuration is written to an environment file that the unit reads last, or into etcd's config file if there is one, because etcd
//! ignores everything else then. Flags override variables, so a unit with conflicting flags is refused before anything is stopped.
//!
//! systemd starts an enabled unit at each boot, and an etcd without data founds a cluster. So two drop-ins outlast a reboot: one lets a
//! member that is replaced only join, and one keeps a member that is restored from starting without a WAL.

use super::super::files::{list_dir, read_config_file, read_text, replace_file, sync_paths, write_text};
use super::super::flags::{self, EtcdConfig};
use super::super::{HostError, StartConfiguration, environment};
use super::container::{etcd_command, find_file_override, is_container_engine, parse_volumes};
use super::{DAEMON_RELOAD, SystemdDriver, UnitState};
use crate::context::CallContext;
use crate::error::Result;

/// The property with the variables that are set in the unit itself.
pub(super) const ENVIRONMENT: &str = "Environment";
/// The names of our files in the unit's drop-in folder. Drop-ins are read in alphabetical order, and `~` sorts after all usual names.
const START_FILES: [&str; 2] = ["~etcdsh-start.conf", "etcdsh-start.env"];
const JOIN_FILES: [&str; 2] = ["~etcdsh-until-joined.conf", "etcdsh-until-joined.env"];
const RESTORE_FILE: &str = "~etcdsh-until-restored.conf";
/// The number of bytes of a program that are read to find out whether it is a script.
const SCRIPT_READ_BYTES: &str = "16384";

impl SystemdDriver {
    /// Checks that etcd would use a start configuration.
    pub(super) async fn check_start_config(
        &self,
        ctx: &CallContext<'_>,
        state: &UnitState,
        with: Option<&StartConfiguration>,
    ) -> Result<()> {
        let ignored_error = |why: String, help: &str| HostError::StartConfigIgnored {
            member: self.member.clone(),
            by: self.describe_driver(),
            why,
            help: help.to_owned(),
        };
        let texts = self.read_environments(ctx, state).await;
        let config = effective_config(state, &texts);
        let line = state.command_line();
        if !has_config_file(&texts)
            && let Some((flag, value)) = flags::find_conflict(etcd_command(&line), &self.member, with)
        {
            let why = format!("its command line has --{flag}={value}, which overrides the environment");
            let help = match flag {
                "name" => {
                    "remove the flag from ExecStart, or correct `hosts` in the profile if another member runs there"
                }
                _ => {
                    "remove the flags of the initial cluster from ExecStart, including --initial-cluster-state: etcd reads them only while \
                     it has no data, and etcdsh sets them then"
                }
            };
            return Err(ignored_error(why, help).into());
        }
        self.dirs.check_config(&self.member, &self.describe_driver(), config)?;
        let found =
            flags::DISCOVERY_FLAGS.into_iter().find_map(|flag| Some((flag, effective_value(state, &texts, flag)?)));
        if let Some((flag, value)) = found {
            let variable = environment::variable_for_flag(flag);
            let why = format!(
                "it sets --{flag} or {variable} to {value}, which etcd does not accept together with an initial cluster"
            );
            return Err(ignored_error(why, "remove it: etcd uses it only to start a new cluster").into());
        }
        if let Some(file) = find_config_file(state, &texts) {
            let set = texts.iter().find(|(place, _)| place == flags::CONFIG_FILE).map(|(_, set)| set.as_str());
            if let Some((why, help)) =
                environment::find_config_file_problem(&file, set.unwrap_or_default(), &self.member)
            {
                return Err(ignored_error(why, help).into());
            }
            return Ok(());
        }
        let script = self.read_start_script(ctx, &line).await?;
        if let Some(own) = &self.env_file {
            if state.env_files().last() != Some(&own.as_str()) && !script.contains(own) {
                let help = "make it the last EnvironmentFile of the unit, or remove `env_file` from the profile";
                return Err(ignored_error(format!("{own} is not the last environment file that it reads"), help).into());
            }
            if let Some(word) = find_file_override(&script) {
                let why = format!("it starts etcd with {word}, which overrides {own}");
                return Err(ignored_error(why, "remove it there: etcdsh sets it in that file").into());
            }
        } else if let Some(word) = environment::find_own_settings(&script) {
            let why = format!("its start command has `{word}`, which may override the unit's environment");
            let help = "set `env_file` in the profile to the file that etcd's variables are read from there";
            return Err(ignored_error(why, help).into());
        }
        for (place, text) in &texts {
            if let Some(word) = environment::find_hidden_flag(text) {
                let why = format!("{place} has {word}, which overrides the environment");
                return Err(ignored_error(why, "remove it, and set etcd's variables instead").into());
            }
        }
        Ok(())
    }

    /// Returns the unit's start script, or the command line of its container engine. Returns an empty text for other programs.
    pub(in crate::host) async fn read_start_script(&self, ctx: &CallContext<'_>, line: &[&str]) -> Result<String> {
        let Some(program) = line.first() else { return Ok(String::new()) };
        if is_container_engine(program) {
            return Ok(line.join(" "));
        }
        let begin = self.machine.run_query(ctx, &["head", "-c", SCRIPT_READ_BYTES, "--", program]).await?;
        Ok(if begin.stdout.starts_with(b"#!") { begin.stdout_text() } else { String::new() })
    }

    /// Returns the name and content of each source of settings, in reading order: the unit's environment, its environment files, and etcd's
    /// config file.
    pub(in crate::host) async fn read_environments(
        &self,
        ctx: &CallContext<'_>,
        state: &UnitState,
    ) -> Vec<(String, String)> {
        let mut texts = vec![(ENVIRONMENT.to_owned(), state.get(ENVIRONMENT).to_owned())];
        for file in state.env_files() {
            // A file that is missing or unreadable counts as empty.
            texts.push((file.to_owned(), read_text(ctx, &self.machine, file).await.unwrap_or_default()));
        }
        if let Some(file) = find_config_file(state, &texts) {
            texts.push((flags::CONFIG_FILE.to_owned(), read_config_file(ctx, &self.machine, &file).await));
        }
        texts
    }

    /// Returns whether a numeric setting of etcd is on.
    pub(in crate::host) fn has_setting(&self, state: &UnitState, texts: &[(String, String)], flag: &str) -> bool {
        effective_value(state, texts, flag).is_some_and(|value| value != "0")
    }

    /// Returns the folder for drop-ins that a reboot may remove.
    pub(in crate::host) fn drop_in_dir(&self) -> String {
        self.drop_ins.clone().unwrap_or_else(|| format!("/run/systemd/system/{}.d", self.unit))
    }

    /// Returns the folder for drop-ins that outlast a reboot.
    pub(in crate::host) fn lasting_drop_in_dir(&self) -> String {
        let own = self.drop_ins.clone().filter(|folder| !folder.trim_start_matches("/var").starts_with("/run/"));
        own.unwrap_or_else(|| format!("/etc/systemd/system/{}.d", self.unit))
    }

    /// Returns the path of etcd's config file, if it has one.
    pub(in crate::host) async fn locate_config_file(&self, ctx: &CallContext<'_>) -> Result<Option<String>> {
        let state = self.read_unit_state(ctx).await?;
        Ok(find_config_file(&state, &self.read_environments(ctx, &state).await))
    }

    /// Writes the start configuration of a new member.
    pub(super) async fn write_start_config(&self, ctx: &CallContext<'_>, with: &StartConfiguration) -> Result<()> {
        self.write_variables(ctx, &with.to_variables(), &self.drop_in_dir(), START_FILES).await?;
        // A restore that was given up would keep it from starting.
        self.remove_restore_guard(ctx).await
    }

    pub(in crate::host) async fn set_join_guard(&self, ctx: &CallContext<'_>) -> Result<()> {
        self.write_variables(ctx, &flags::join_only_variable(), &self.lasting_drop_in_dir(), JOIN_FILES).await
    }

    pub(in crate::host) async fn remove_join_guard(&self, ctx: &CallContext<'_>) -> Result<()> {
        self.remove_drop_in(ctx, &JOIN_FILES).await
    }

    pub(in crate::host) async fn set_restore_guard(&self) -> Result<()> {
        // systemd expands words that begin with a percent sign.
        let text = format!("[Unit]\nAssertDirectoryNotEmpty={}\n", self.dirs.wal_dir().replace('%', "%%"));
        self.write_drop_in(&format!("{}/{RESTORE_FILE}", self.lasting_drop_in_dir()), &text).await
    }

    pub(in crate::host) async fn remove_restore_guard(&self, ctx: &CallContext<'_>) -> Result<()> {
        self.remove_drop_in(ctx, &[RESTORE_FILE]).await
    }

    /// Writes variables to the config file, the environment file in the profile, or else these files of a drop-in.
    async fn write_variables(
        &self,
        ctx: &CallContext<'_>,
        variables: &[(&str, String)],
        folder: &str,
        [drop_in, env_file]: [&str; 2],
    ) -> Result<()> {
        let state = self.read_unit_state(ctx).await?;
        let line = state.command_line();
        if let Some(file) = find_config_file(&state, &self.read_environments(ctx, &state).await) {
            let old = read_text(ctx, &self.machine, &file).await?;
            return Ok(replace_file(
                &self.machine,
                &file,
                Some(&old),
                &environment::set_in_config_file(&old, variables),
            )
            .await?);
        }
        if let Some(file) = &self.env_file {
            // The file may also have other settings, which must stay.
            let old = match list_dir(ctx, &self.machine, file).await?? {
                Some(_) => Some(read_text(ctx, &self.machine, file).await?),
                None => None,
            };
            let new = environment::set_in_env_file(old.as_deref().unwrap_or_default(), variables, etcd_command(&line));
            return Ok(replace_file(&self.machine, file, old.as_deref(), &new).await?);
        }
        let file = format!("{folder}/{env_file}");
        write_text(&self.machine, &file, &environment::set_in_env_file("", variables, &line)).await?;
        // A new member reports ready only after it has received all data. With the default timeout of 90 s, systemd would kill it again
        // and again.
        let text = format!("[Service]\nEnvironmentFile={file}\nTimeoutStartSec=0\n");
        self.write_drop_in(&format!("{folder}/{drop_in}"), &text).await
    }

    pub(in crate::host) async fn write_drop_in(&self, file: &str, text: &str) -> Result<()> {
        write_text(&self.machine, file, text).await?;
        self.machine.run_action(&DAEMON_RELOAD).await?;
        Ok(())
    }

    /// Removes the files of a lasting drop-in. systemd forgets it before its environment file goes, without which the unit would fail.
    async fn remove_drop_in(&self, ctx: &CallContext<'_>, names: &[&str]) -> Result<()> {
        let folder = self.lasting_drop_in_dir();
        let found = list_dir(ctx, &self.machine, &folder).await??.unwrap_or_default();
        for name in names.iter().filter(|name| found.iter().any(|known| known == *name)) {
            self.machine.run_action(&["rm", "-f", "--", &format!("{folder}/{name}")]).await?;
            self.machine.run_action(&DAEMON_RELOAD).await?;
            sync_paths(&self.machine, &[&folder]).await?;
        }
        Ok(())
    }
}

/// Tells whether etcd has a config file, and so ignores all other settings.
fn has_config_file(texts: &[(String, String)]) -> bool {
    texts.iter().any(|(place, _)| place == flags::CONFIG_FILE)
}

/// Returns the settings of etcd that apply. Folders are host paths, which may differ from those that the process sees.
pub(super) fn effective_config(state: &UnitState, texts: &[(String, String)]) -> EtcdConfig {
    let config = EtcdConfig::from_lookup(|flag| effective_value(state, texts, flag));
    let there = |dir: String| host_path(state, texts, &dir);
    EtcdConfig { data_dir: config.data_dir.and_then(there), wal_dir: config.wal_dir.and_then(there), ..config }
}

/// Returns the host path of etcd's config file.
fn find_config_file(state: &UnitState, texts: &[(String, String)]) -> Option<String> {
    host_path(state, texts, &effective_value(state, texts, flags::CONFIG_FILE)?)
}

/// Returns the host path for a path that the process sees. The innermost bind mount or volume applies.
fn host_path(state: &UnitState, texts: &[(String, String)], path: &str) -> Option<String> {
    let line = expanded_command_line(state, texts);
    let volumes = parse_volumes(&line.split_whitespace().collect::<Vec<_>>());
    let bound = state.bind_paths().chain(volumes.iter().copied());
    let there = bound.filter_map(|(from, to)| Some((to.len(), map_path(path, from, to)?)));
    let path = there.max_by_key(|(length, _)| *length).map_or_else(|| path.to_owned(), |(_, path)| path);
    // Only the container engine knows the path of a named volume.
    Some(path).filter(|path| path.starts_with('/'))
}

/// Replaces the prefix `to` of a path by `from`, or returns none if the path is not below `to`.
fn map_path(dir: &str, from: &str, to: &str) -> Option<String> {
    let rest = dir.strip_prefix(to).filter(|rest| rest.is_empty() || rest.starts_with('/'))?;
    Some(format!("{from}{rest}"))
}

/// Returns the value of a setting that applies. A flag overrides variables, and the last environment file overrides earlier ones. With a
/// config file, etcd ignores both.
fn effective_value(state: &UnitState, texts: &[(String, String)], flag: &str) -> Option<String> {
    let variable = environment::variable_for_flag(flag);
    if let Some((_, text)) = texts.iter().find(|(place, _)| place == flags::CONFIG_FILE && flag != flags::CONFIG_FILE) {
        return environment::find_in_env_file(text, &variable).filter(|value| !value.is_empty());
    }
    let line = expanded_command_line(state, texts);
    let words: Vec<&str> = line.split_whitespace().collect();
    flags::flag_value(etcd_command(&words), flag).map(str::to_owned).or_else(|| find_variable(texts, &variable))
}

/// Returns the command line with its variables expanded.
fn expanded_command_line(state: &UnitState, texts: &[(String, String)]) -> String {
    environment::expand_variables(&state.command_line().join(" "), |variable| find_variable(texts, variable))
}

/// Returns the value of a variable in the unit's environment.
fn find_variable(texts: &[(String, String)], variable: &str) -> Option<String> {
    let in_text = |(place, text): &(String, String)| {
        if place == ENVIRONMENT {
            environment::find_in_property(text, variable)
        } else {
            environment::find_in_env_file(text, variable)
        }
    };
    texts.iter().rev().find_map(in_text).filter(|value| !value.is_empty())
}
