//! Lists the files from which a unit's etcd gets its settings.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;

use super::{JOIN_FILES, KEPT_FILES, START_FILES, SystemdDriver, UnitState};
use crate::machine::split_path;
use crate::settings::files::text::{EnvDialect, FileFormat, FileRole, SettingsFile};
use crate::settings::files::{FixedSettings, SettingSources, unit_file};
use crate::settings::own_flags::find_own_program;
use crate::settings::scripts::append_scripts;
use crate::settings::unit_command::find_direct_program;
use crate::settings::{
    CONFIG_FILE, EtcdSettings, etcd_command, file_name, find_flag, is_container_engine, split_script,
};

/// The drop-in for settings that have no other place.
const SETTINGS_FILE: &str = "etcdsh-settings.conf";
/// Packages and generators write the units in these directories.
const PACKAGE_DIRS: [&str; 3] = ["/lib/", "/usr/lib/", "/run/"];

impl SystemdDriver {
    /// Reads the settings of the next start as exactly as the unit allows, so that they can be validated.
    pub(super) async fn read_exact_settings(&self, ctx: &CallerContext<'_>) -> Result<EtcdSettings> {
        let mut state = self.read_unit_state(ctx).await?;
        let has_script = !self.read_start_script(ctx, &state.command_line()).await?.is_empty();

        // A restart needs no permission to read the unit's files.
        if !has_script
            && find_direct_program(&state.command_line()).is_some()
            && let Ok(files) = self.read_unit_files(ctx, &state).await
            && let Some(command) = unit_file::find_command(&files)
        {
            state.add_written_words(&command.words);
        }

        let (_, mut settings) = self.complete_setup(ctx, state).await?;
        settings.has_exact_variables &= !has_script;
        Ok(settings)
    }

    /// Lists the unit's environment files in reading order, with those that match a pattern such as `*.env`.
    pub(super) async fn list_env_files(&self, ctx: &CallerContext<'_>, state: &UnitState) -> Result<Vec<String>> {
        let mut files = Vec::new();
        for path in state.env_files() {
            let (directory, pattern) = split_path(path);
            let Some((prefix, suffix)) = pattern.split_once('*') else {
                files.push(path.to_owned());
                continue;
            };

            let mut names = self.site.machine.list_dir(ctx, directory).await?.ok().flatten().unwrap_or_default();
            names.retain(|name| {
                !name.starts_with('.') && name.strip_prefix(prefix).is_some_and(|rest| rest.ends_with(suffix))
            });
            names.sort();
            files.extend(names.iter().map(|name| format!("{directory}/{name}")));
        }
        Ok(files)
    }

    /// Finds out which program reads an environment file.
    pub(super) async fn find_dialect(
        &self,
        ctx: &CallerContext<'_>,
        state: &UnitState,
        path: &str,
    ) -> Result<EnvDialect> {
        let script = self.read_start_script(ctx, &state.command_line()).await?;
        let is_from_unit = self.list_env_files(ctx, state).await?.iter().any(|file| file == path);
        Ok(choose_dialect(&script, is_from_unit))
    }

    pub(super) async fn read_sources(&self, ctx: &CallerContext<'_>) -> Result<SettingSources> {
        if self.is_k3s {
            return Ok(SettingSources::fixed(FixedSettings::K3s));
        }

        let machine = &self.site.machine;
        let (state, settings) = self.read_setup(ctx).await?;
        let script = self.read_launcher(ctx, &state).await?;

        let words = split_script(&script);
        let is_container = words.iter().any(|word| is_container_engine(word));
        let find_path = |flag| find_flag(&words, flag).filter(|path| path.starts_with('/') && !path.contains('$'));

        let named = find_path("env-file");
        let of_unit: Vec<_> = state.env_texts.iter().map(|(path, _)| path.as_str()).collect();
        let mut env_files = of_unit.clone();
        if is_container {
            env_files = named.as_deref().or(self.env_file.as_deref()).into_iter().collect();
        } else if let Some(own) = self.env_file.as_deref().filter(|own| !env_files.contains(own)) {
            env_files.extend(script.contains(own).then_some(own));
        }

        let mut files = self.read_unit_files(ctx, &state).await?;
        for path in env_files.into_iter().filter(|path| !path.contains('*')) {
            let format = FileFormat::Variables(choose_dialect(&script, of_unit.contains(&path)));
            let mut file = SettingsFile::read(ctx, machine, path, format).await?;
            if path.starts_with("/run/") || [START_FILES, JOIN_FILES, KEPT_FILES].concat().contains(&file_name(path)) {
                file.role = FileRole::Temporary;
            }
            files.push(file);
        }
        if let Some(path) = settings.config_file.or_else(|| find_path(CONFIG_FILE).filter(|_| !is_container)) {
            files.push(SettingsFile::read(ctx, machine, &path, FileFormat::Config).await?);
        }

        let needs_reload = state.get("NeedDaemonReload") == "yes";
        Ok(SettingSources { files, script, is_container, needs_reload, ..SettingSources::default() })
    }

    /// Returns all that may give etcd settings beside its own flags: scripts, or the options of a container engine.
    async fn read_launcher(&self, ctx: &CallerContext<'_>, state: &UnitState) -> Result<String> {
        let line = state.command_line();
        if line.first().is_some_and(|program| is_container_engine(program)) {
            // etcd's own flags are edited in the unit.
            return Ok(line.split_at(line.len() - etcd_command(&line).len()).0.join(" "));
        }

        let mut text = self.read_start_script(ctx, &line).await?;
        let mut scripts = Vec::new();
        if text.is_empty() {
            match find_own_program(&line) {
                // The words before etcd may assign variables, or read a file.
                Some(program) => text = line.split_at(program).0.join(" "),
                // As in `sh start.sh`.
                None => scripts.extend(line.iter().skip(1).find(|word| word.starts_with('/')).copied()),
            }
        }

        let of_unit = state.env_texts.iter().map(|(path, _)| path.as_str());
        let env_files: Vec<_> = of_unit.chain(self.env_file.as_deref()).collect();
        append_scripts(ctx, &self.site.machine, text, &scripts, &env_files).await
    }

    /// Reads the unit and its drop-ins in systemd's order. Our own is among them, even if it does not exist yet.
    async fn read_unit_files(&self, ctx: &CallerContext<'_>, shown: &UnitState) -> Result<Vec<SettingsFile>> {
        let machine = &self.site.machine;
        let own = format!("{}/{SETTINGS_FILE}", self.persistent_drop_in_dir());
        let mut paths: Vec<_> = shown.get("DropInPaths").split_whitespace().filter(|path| *path != own).collect();
        paths.push(&own);
        paths.sort_by_key(|path| file_name(path));

        let mut files = Vec::new();
        for path in shown.get("FragmentPath").lines().chain(paths) {
            let mut file = SettingsFile::read(ctx, machine, path, FileFormat::Unit).await?;
            if path == own {
                file.role = FileRole::Override;
            } else if PACKAGE_DIRS.iter().any(|directory| path.starts_with(directory)) {
                file.role = FileRole::Packaged;
            }
            files.push(file);
        }
        Ok(files)
    }
}

/// A file that the unit passes to a container engine follows the engine's rules.
fn choose_dialect(script: &str, is_from_unit: bool) -> EnvDialect {
    match EnvDialect::in_script(script) {
        EnvDialect::Shell if is_from_unit => EnvDialect::Systemd,
        dialect => dialect,
    }
}
