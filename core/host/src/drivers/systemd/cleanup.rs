//! Removes the drop-ins of a unit whose member has joined. What the unit's own settings lack goes into one permanent
//! drop-in, which a later cleanup removes once they have it.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;

use super::{
    DEFRAGMENT_FILE, JOIN_FILES, JOIN_WAL_FILE, KEPT_FILES, RESTORE_FILE, START_FILES, SystemdDriver, UnitState,
};
use crate::settings::cleanup::{KeptSettings, SettingsFormat, clean_file, mark_as_kept};
use crate::settings::files::text::EnvDialect;
use crate::settings::{EtcdSettings, file_name, join_only_variable, set_in_env_file};

impl SystemdDriver {
    pub(super) async fn clean_unit(&self, ctx: &CallerContext<'_>) -> Result<Option<KeptSettings>> {
        // A reload would bring back the timeout of a start that is in progress, or apply the edits of the operator.
        let (mut state, settings) = self.read_setup(ctx).await?;
        if state.get("ActiveState") == "activating" || state.get("NeedDaemonReload") == "yes" {
            return Ok(None);
        }

        let machine = &self.site.machine;
        let kept = if let Some(file) = &settings.config_file {
            clean_file(ctx, machine, file, SettingsFormat::ConfigFile).await?
        } else {
            let in_drop_in = self.keep_needed_variables(ctx, &mut state).await?;
            match &self.env_file {
                Some(file) => {
                    let format = SettingsFormat::Variables(self.find_dialect(ctx, &state, file).await?);
                    clean_file(ctx, machine, file, format).await?.or(in_drop_in)
                }
                None => in_drop_in,
            }
        };

        self.remove_files(ctx, &self.drop_in_dir(), &[&START_FILES[..], &[DEFRAGMENT_FILE]].concat()).await?;
        self.remove_drop_in(ctx, &[&JOIN_FILES[..], &[JOIN_WAL_FILE, RESTORE_FILE]].concat()).await?;
        Ok(kept)
    }

    /// Writes or removes the permanent drop-in. Returns its variables if they have changed.
    async fn keep_needed_variables(
        &self,
        ctx: &CallerContext<'_>,
        state: &mut UnitState,
    ) -> Result<Option<KeptSettings>> {
        let current = state.parse_settings();
        let ours = state.take_etcdsh_files();
        if ours.is_empty() {
            return Ok(None);
        }

        let needed = list_needed_variables(&self.site.member, &current, &state.parse_settings());
        if needed.is_empty() {
            self.remove_drop_in(ctx, &KEPT_FILES).await?;
            return Ok(None);
        }

        let [drop_in, file] = KEPT_FILES.map(|name| format!("{}/{name}", self.persistent_drop_in_dir()));
        let text = mark_as_kept(&set_in_env_file("", EnvDialect::Systemd, &needed, &[]));
        if ours.contains(&(file.clone(), text.clone())) {
            return Ok(None);
        }

        self.site.machine.write_text(&file, &text).await?;
        self.write_drop_in(&drop_in, &format!("[Service]\nEnvironmentFile=-{file}\n")).await?;
        let settings = needed.iter().map(|(name, value)| format!("{name}={value}")).collect();
        Ok(Some(KeptSettings { file, settings }))
    }
}

impl UnitState {
    /// Leaves out the environment files of our drop-ins, and returns them with their contents.
    pub(super) fn take_etcdsh_files(&mut self) -> Vec<(String, String)> {
        let names = [START_FILES, JOIN_FILES, KEPT_FILES].concat();
        self.env_texts.extract_if(.., |(path, _)| names.contains(&file_name(path))).collect()
    }
}

/// Lists what a member would lose with only its `own` settings. An etcd with data takes all peer URLs from these data.
fn list_needed_variables(member: &str, current: &EtcdSettings, own: &EtcdSettings) -> Vec<(&'static str, String)> {
    let mut needed = Vec::new();
    if current.get("name") == Some(member) && own.get("name") != Some(member) {
        needed.push(("ETCD_NAME", member.to_owned()));
    }
    if own.may_bootstrap_alone() && !current.may_bootstrap_alone() {
        needed.extend(join_only_variable());
    }
    needed
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("--name=a --initial-cluster=a=http://a:1,b=http://b:1 --initial-cluster-state=new", &[])]
    #[case("--name=a --initial-cluster-state=existing --initial-advertise-peer-urls=http://new:1", &[])]
    #[case("--name=a", &["existing"])]
    #[case("--name=a --initial-cluster=a=http://a:1,a=http://a:2", &["existing"])]
    #[case("--name=host --initial-cluster-state=existing", &["a"])]
    #[case("start.sh", &["a", "existing"])]
    fn only_the_name_and_the_guard_can_stay(#[case] own: &str, #[case] expected: &[&str]) {
        let parse = |line: &str| EtcdSettings::new(&line.split(' ').collect::<Vec<_>>(), &[]);
        let current = parse("--name=a --initial-cluster-state=existing --initial-advertise-peer-urls=http://a:1");

        let needed = list_needed_variables("a", &current, &parse(own));
        assert_eq!(needed.into_iter().map(|(_, value)| value).collect::<Vec<_>>(), expected);
    }
}
