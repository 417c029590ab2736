//! The program that a container runs, and the settings that it gives to etcd.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::text_file::to_utf8;
use itertools::Itertools;

use super::{Container, bitnami};
use crate::machine::HostMachine;
use crate::settings::own_flags::find_own_words;
use crate::settings::unit_command::expand_variables;
use crate::settings::{CONFIG_FILE, EtcdSettings, file_name, split_script};

const SHELLS: [&str; 4] = ["sh", "bash", "ash", "dash"];
/// Prints the beginning of the file `$0`, which is `CONTAINER:PATH`. The container need not run, or have a shell.
const READ_SCRIPT: &str = r#"docker cp -L -- "$0" - | tar -xOf - | head -c 262144"#;

impl Container {
    pub(super) fn list_command(&self) -> Vec<&str> {
        [self.text("/Path")].into_iter().chain(self.list_texts("/Args")).collect()
    }

    /// Returns the words of its command. The script of a shell is split, and has the values of its variables.
    pub(crate) fn words(&self) -> Vec<String> {
        let command = self.list_command();
        if !command.iter().any(|word| SHELLS.contains(&file_name(word))) {
            return command.into_iter().map(str::to_owned).collect();
        }
        command.into_iter().flat_map(|word| self.split_shell_text(word)).collect()
    }

    /// The end of a command becomes the word `;`.
    fn split_shell_text(&self, text: &str) -> Vec<String> {
        // Docker sets this variable without listing it.
        let mut variables = vec![("HOSTNAME".to_owned(), self.text("/Config/Hostname").to_owned())];
        variables.extend(self.variables());

        let text = expand_variables(&text.replace("\\\n", " "), &variables);
        let lines = text.lines().map(|line| split_script(line).join(" ").replace(';', " ; ")).join(" ; ");
        lines.split_whitespace().map(|word| word.replace(['"', '\''], "")).collect()
    }

    /// Returns true if its first process is etcd.
    pub(crate) fn starts_etcd_directly(&self) -> bool {
        file_name(self.text("/Path")) == "etcd" && !self.is_set("/HostConfig/Init")
    }

    pub(crate) fn runs_etcd(&self) -> bool {
        let words = self.words();
        let words = words.iter().map(String::as_str).collect_vec();
        let has_settings = self.variables().iter().any(|(name, _)| name == "ETCD_LISTEN_CLIENT_URLS");
        self.is_bitnami() || find_own_words(&words).is_some() || has_settings
    }

    /// Finds its etcd in a table of `docker top` with IDs and programs.
    pub(super) fn find_etcd_pid<'t>(&self, table: &'t str) -> Option<&'t str> {
        let rows: Vec<(&str, &str)> = table.lines().filter_map(|line| line.split_whitespace().next_tuple()).collect();
        if self.is_bitnami() && rows.iter().any(|(_, program)| *program == bitnami::SETUP_PROGRAM) {
            return None;
        }
        rows.into_iter().find(|(_, program)| *program == "etcd").map(|(pid, _)| pid)
    }

    /// Returns the flags and variables, without those of a start script or a config file.
    pub(crate) fn start_settings(&self) -> EtcdSettings {
        self.parse_settings(&[])
    }

    /// `script` has the words of its start script, whose flags count if it has one command that runs etcd.
    pub(super) fn parse_settings(&self, script: &[String]) -> EtcdSettings {
        let variables = self.list_etcd_variables();
        let command = self.words();
        let command = command.iter().map(String::as_str).collect_vec();
        if self.starts_etcd_directly() {
            return EtcdSettings::from_parts(&command, &variables, None);
        }

        let script = script.iter().map(String::as_str).collect_vec();
        let starts = script.split(|word| *word == ";").filter_map(find_own_words).filter(|own| !own.is_empty());

        let flags = match (find_own_words(&command), starts.exactly_one()) {
            (Some(own), _) => own.to_vec(),
            (None, Ok(own)) if own.contains(&"$@") => [own, &command].concat(),
            (None, Ok(own)) => own.to_vec(),
            (None, Err(_)) => return EtcdSettings::new(&command, &variables).with_last_flags(),
        };
        EtcdSettings::new(&[&["etcd"][..], &flags].concat(), &variables).with_last_flags()
    }

    /// Reads the settings of its next start. All paths are those inside the container.
    pub(crate) async fn read_settings(&self, ctx: &CallerContext<'_>, machine: &HostMachine) -> Result<EtcdSettings> {
        let mut settings = self.parse_settings(&self.read_start_script(ctx, machine).await?);

        if let Some(file) = settings.get(CONFIG_FILE).map(str::to_owned) {
            settings.add_config_file(&file, &self.read_file(ctx, machine, &file).await?);
        } else if self.is_bitnami() {
            self.add_bitnami_config(&mut settings, &self.read_file(ctx, machine, bitnami::CONFIG_PATH).await?);
        }
        Ok(settings)
    }

    /// Returns the words of the scripts that its command names. Those of Bitnami are known.
    pub(super) async fn read_start_script(
        &self,
        ctx: &CallerContext<'_>,
        machine: &HostMachine,
    ) -> Result<Vec<String>> {
        if self.is_bitnami() {
            return Ok(Vec::new());
        }

        let mut script = Vec::new();
        for (at, word) in self.words().iter().enumerate() {
            let is_known = SHELLS.contains(&file_name(word)) || file_name(word) == "etcd";
            if is_known || (at > 0 && !word.ends_with(".sh")) {
                continue;
            }

            for path in self.list_program_paths(word) {
                let text = self.read_file(ctx, machine, &path).await?;
                if text.starts_with("#!") || word.ends_with(".sh") {
                    script.extend(self.split_shell_text(&text));
                }
                if !text.is_empty() {
                    break;
                }
            }
        }
        Ok(script)
    }

    /// Reads a text file as the container sees it. One that it lacks is empty.
    async fn read_file(&self, ctx: &CallerContext<'_>, machine: &HostMachine, path: &str) -> Result<String> {
        let mut bytes = Vec::new();
        if let Ok(Ok(on_host)) = self.file_view().locate(ctx, machine, path).await {
            bytes = machine.run_query(ctx, &["head", "-c", "262144", "--", &on_host]).await?.stdout;
        }

        if bytes.is_empty() {
            let source = format!("{}:{}", self.id(), self.resolve_path(path));
            bytes = self.query_definition(ctx, machine, &["env", "sh", "-c", READ_SCRIPT, &source]).await?.stdout;
        }
        Ok(String::from_utf8_lossy(&to_utf8(&bytes)).into_owned())
    }

    /// Returns the absolute path inside the container.
    pub(super) fn resolve_path(&self, path: &str) -> String {
        let working_dir = self.text("/Config/WorkingDir").trim_end_matches('/');
        if path.starts_with('/') { path.to_owned() } else { format!("{working_dir}/{path}") }
    }

    /// Lists the paths inside the container at which a program may be.
    fn list_program_paths(&self, program: &str) -> Vec<String> {
        if program.contains('/') {
            return vec![self.resolve_path(program)];
        }

        let variables = self.variables();
        let search = variables.iter().rfind(|(name, _)| name == "PATH").map(|(_, value)| value.as_str());
        let directories = search.unwrap_or("/usr/local/bin:/usr/bin:/bin").split(':');
        directories.map(|directory| format!("{directory}/{program}")).chain([self.resolve_path(program)]).collect()
    }

    /// Copies its etcd to a path on the host.
    pub(crate) async fn copy_etcd(&self, machine: &HostMachine, to: &str) -> Result<()> {
        let words = self.words();
        let named = words.iter().find(|word| word.ends_with("/etcd") && !word.contains('='));
        let program = if file_name(self.text("/Path")) == "etcd" { self.text("/Path") } else { "etcd" };
        let paths = self.list_program_paths(program).into_iter().chain(named.cloned());

        let mut copied = Ok(());
        for path in paths {
            let source = format!("{}:{path}", self.id());
            copied = machine.run_action(&["docker", "cp", "-L", "--", &source, to]).await.map(drop);
            if copied.is_ok() {
                break;
            }
        }
        Ok(copied?)
    }
}
