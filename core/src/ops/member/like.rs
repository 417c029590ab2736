//! `member add --start --like`, which gives a new host the settings of a member, and certificates of its own. All is
//! read and signed while the change is planned, so that a missing file refuses it before anything has changed.

mod files;
mod renaming;
mod settings;

use etcdsh_base::endpoint::Endpoint;
use etcdsh_change::plan::hosts::NoHostDriver;
use etcdsh_client::profile::{HostsConfig, ProcessManager, Profile};
use etcdsh_host::discovery::FoundEtcd;
use etcdsh_host::{HostPreparation, MemberDriver, SettingEdit, StartSetting, find_known_setting, is_same_setting};
use etcdsh_observe::hosts::find_driver;

use self::files::FilePlanner;
use self::renaming::{MemberIdentity, Renaming};
use self::settings::{CopiedSetting, copy_settings};
use crate::ops::prelude::*;

/// The settings of the new host that stay, although the model has other values or none.
const HOST_SETTINGS: [&str; 4] = ["config-file", "data-dir", "wal-dir", "initial-cluster-state"];

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "host_start_configuration", sent = SendState::Never)]
enum LikeError {
    #[error("only a systemd unit can get the settings of another member, but {member} has none")]
    #[help("omit `--like`")]
    NoUnit { member: String },
    #[error("the settings of {member} cannot be read, or have no listen-peer-urls")]
    #[help("check them with `setting list`, or name another member in `--like`")]
    NoSettings { member: String },
    #[error("the setting {name} of {member} has a variable whose value is unknown")]
    #[help("name another member in `--like`, or prepare the new host yourself")]
    Unresolved { member: String, name: String },
    #[error("no single address of the new host corresponds to {name} of {member}")]
    #[help("choose one with `--peer-urls`, or prepare the new host yourself, and omit `--like`")]
    NoAddress { member: String, name: String },
    #[error("{file}, which {name} names, {problem}")]
    #[info(code = "cert_file_invalid")]
    #[help("correct that file or its setting; or prepare the new host yourself, and omit `--like`")]
    FileUnusable { name: String, file: String, problem: &'static str },
    #[error("{target} must have the key that signs the tokens of all members, but no private key is copied")]
    #[info(code = "cert_file_invalid")]
    #[help("copy {file} there yourself, readable only for etcd's user, and run the command again")]
    TokenKeyMissing { file: String, target: String },
}

/// The member whose settings are copied.
pub(super) struct ModelMember {
    member: Member,
    driver: MemberDriver,
}

impl ModelMember {
    pub(super) fn find(ctx: &CallContext<'_>, view: &ClusterView, like: &MemberRef) -> Result<Self> {
        let member = view.select_member(like)?.member.clone();
        let driver = find_driver(ctx, &member.name)?.ok_or_else(|| NoHostDriver { member: member.display_name() })?;
        Ok(ModelMember { member, driver })
    }

    /// Gives the model's directories to an etcd that has none of its own.
    pub(super) async fn lend_dirs(&self, ctx: &CallContext<'_>, etcd: &mut FoundEtcd, name: &str) -> Result<()> {
        if etcd.has_own_data_dir(ctx).await? {
            return Ok(());
        }

        let identify =
            |name: &str| MemberIdentity { name: name.to_owned(), host: Default::default(), peer_urls: Vec::new() };
        let renaming = Renaming { model: identify(&self.member.name), new: identify(name), ssh_address: None };
        etcd.data_dir = Some(renaming.rename_words(&self.driver.data_dir()));
        etcd.wal_dir = self.driver.wal_dir().map(|directory| renaming.rename_words(&directory));
        Ok(())
    }

    pub(super) async fn derive_peer_urls(&self, ctx: &CallContext<'_>, host: &MemberDriver) -> Result<Vec<String>> {
        let Some(urls) = self.compare_with(ctx, host, &[]).await?.derive_peer_urls() else {
            let problem =
                format!("is required, because it does not follow from that of {}", self.member.display_name());
            let help = "pass the URL at which the other members will reach the new one";
            return Err(BadArgument::invalid("peer_urls", problem, help).into());
        };
        Ok(urls.iter().map(Endpoint::to_string).collect())
    }

    async fn compare_with(&self, ctx: &CallContext<'_>, host: &MemberDriver, peer_urls: &[String]) -> Result<Renaming> {
        let identify = async |driver: &MemberDriver, urls: &[String]| -> Result<MemberIdentity> {
            Ok(MemberIdentity {
                name: driver.member_name().to_owned(),
                host: driver.read_identity(ctx).await?,
                peer_urls: Endpoint::parse_list(urls, false)?,
            })
        };

        let model = identify(&self.driver, &self.member.peer_urls).await?;
        let new = identify(host, peer_urls).await?;
        let ssh_address = host.machine_name().rsplit('@').next().and_then(|address| address.parse().ok());
        Ok(Renaming { model, new, ssh_address })
    }

    /// Returns what the new host gets, and its description for a dry run.
    pub(super) async fn plan_preparation(
        &self,
        ctx: &CallContext<'_>,
        view: &ClusterView,
        host: &MemberDriver,
        peer_urls: &[String],
        ca_key: Option<&Path>,
    ) -> Result<(HostPreparation, String)> {
        // Elsewhere, a file that cannot be read counts as empty.
        self.driver.read_setting_files(ctx).await?;
        let renaming = self.compare_with(ctx, host, peer_urls).await?;
        let copied = copy_settings(&self.driver.list_applying_settings(ctx).await?, &renaming)?;

        let version = host.etcd_version(ctx).await?.as_deref().and_then(Version::parse);
        let mut edits = list_edits(ctx, &copied, version);
        if view.hosting.joins_by_wal(host.member_name()) {
            // Such a member gets no start settings, which would keep it from ever bootstrapping a cluster.
            edits.push(SettingEdit { name: "initial-cluster-state".to_owned(), value: Some("existing".to_owned()) });
        }
        add_own_edits(&mut edits, host, peer_urls, &host.list_applying_settings(ctx).await?);

        let planned = host.plan_first_edits(ctx, &edits).await?;
        if let Some(problem) = planned.settings.list_problems(version).iter().find(|problem| problem.is_fatal) {
            return Err(problem.to_error(host.member_name()));
        }

        let planner =
            FilePlanner { ctx, view, model: &self.driver, host, renaming: &renaming, settings: &copied, ca_key };
        let files = planner.plan_files().await?;

        let mut description = planned.diff;
        for file in &files {
            let is_replaced = host.read_file_if_present(ctx, &file.path).await?.is_some();
            let state = if is_replaced { " (replaced, and the old file is kept)" } else { "" };
            description += &format!("\n{}{state}\n  {}", escape_word(&file.path), file.about);
        }

        self.warn_of_other_dirs(ctx, host, &renaming);
        Ok((HostPreparation { edits, files, directories: list_directories(host, &copied) }, description))
    }

    fn warn_of_other_dirs(&self, ctx: &CallContext<'_>, host: &MemberDriver, renaming: &Renaming) {
        let describe = |driver: &MemberDriver| {
            Vec::from_iter([driver.data_dir()].into_iter().chain(driver.wal_dir())).join(" and ")
        };
        let own = describe(host);
        let of_model = describe(&self.driver);

        if own != of_model && own != renaming.rename_words(&of_model) {
            ctx.warn(format!(
                "{} keeps its data in {}, as its host says, but {} uses {}",
                escape_word(host.member_name()),
                escape_line(&own),
                self.member.display_name(),
                escape_line(&of_model)
            ));
        }
    }
}

/// Checks that the host of a new member is one that can be prepared.
pub(super) fn check_unit(profile: &Profile, name: &str) -> Result<()> {
    if let Some(HostsConfig::Members(hosts)) = &profile.hosts
        && hosts.get(name).is_some_and(|host| matches!(host.runs, ProcessManager::Unit { .. }))
    {
        return Ok(());
    }
    Err(LikeError::NoUnit { member: escape_word(name) }.into())
}

/// Lists the copied settings under the names that the etcd of the new host knows.
fn list_edits(ctx: &CallContext<'_>, copied: &[CopiedSetting], version: Option<Version>) -> Vec<SettingEdit> {
    let mut edits = Vec::new();
    for CopiedSetting { name, new, .. } in copied {
        let Some(version) = version else {
            edits.push(SettingEdit { name: name.clone(), value: Some(new.clone()) });
            continue;
        };
        match find_known_setting(name).and_then(|known| known.name_in(version)) {
            Some(name) => edits.push(SettingEdit { name, value: Some(new.clone()) }),
            None => ctx.warn(format!("{name} is not copied, because etcd {version} has no such setting")),
        }
    }
    edits
}

/// Adds the identity of the new member, and removes the `present` settings of its host that the model lacks.
fn add_own_edits(edits: &mut Vec<SettingEdit>, host: &MemberDriver, peer_urls: &[String], present: &[StartSetting]) {
    let set = |name: &str, value: String| SettingEdit { name: name.to_owned(), value: Some(value) };
    let mut own = vec![set("name", host.member_name().to_owned())];
    for (name, directory) in [("data-dir", Some(host.data_dir())), ("wal-dir", host.wal_dir())] {
        if let Some(directory) = directory
            && present.iter().all(|setting| setting.name != name)
        {
            own.push(set(name, directory));
        }
    }
    own.push(set("initial-advertise-peer-urls", peer_urls.join(",")));
    edits.splice(..0, own);

    for StartSetting { name, .. } in present {
        let is_edited = edits.iter().any(|edit| is_same_setting(&edit.name, name));
        if !is_edited && !HOST_SETTINGS.contains(&name.as_str()) && find_known_setting(name).is_some() {
            edits.push(SettingEdit { name: name.clone(), value: None });
        }
    }

    // A unit that takes the name from its host needs no edit.
    if present.iter().any(|setting| setting.name == "name" && setting.value == host.member_name()) {
        edits.retain(|edit| edit.name != "name");
    }
}

fn list_directories(host: &MemberDriver, copied: &[CopiedSetting]) -> Vec<String> {
    let mut directories = vec![host.data_dir()];

    // etcd creates a WAL directory by a rename beside it.
    let outputs = copied.iter().filter(|setting| setting.name == "log-outputs");
    let files = outputs.flat_map(|setting| setting.new.split(',')).map(str::to_owned).chain(host.wal_dir());
    for file in files.filter(|file| file.starts_with('/')) {
        directories.extend(Path::new(&file).parent().and_then(Path::to_str).map(str::to_owned));
    }
    directories
}
