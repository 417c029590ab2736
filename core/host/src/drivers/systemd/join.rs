//! Chooses how the member of a unit joins a cluster, and checks that it can.
//!
//! The unit keeps its cluster flags. With them, an etcd that has lost its data exits, instead of serving a cluster of
//! its own.

use etcdsh_base::caller::CallerContext;
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{ErrorInfo, Result, SendState};
use etcdsh_base::units::escape_word;

use super::overrides::{find_conflict, find_override};
use super::{SystemdDriver, UnitState};
use crate::settings::{EtcdSettings, etcd_command, split_script, variable_for_flag};
use crate::{HostError, JoinMethod, ProcessControl, StartConfiguration, find_owner_of_missing_dir};

const USE_JOIN_WAL: &str = "set `join = \"wal\"` in the profile, with which etcd needs no start settings. If etcd gets all its \
                            settings from one environment file, you can set `env_file` to that file instead";
const CORRECT_NAME: &str =
    "correct --name or ETCD_NAME in the unit, or `hosts` in the profile if that host runs a different member";

/// The URLs that are on localhost by default.
const LOCAL_URL_FLAGS: [&str; 3] = ["listen-peer-urls", "listen-client-urls", "advertise-client-urls"];

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "host_start_configuration", sent = SendState::Never)]
enum UnitNotPrepared {
    #[error("{by} has the member name {found}, to which {wanted} would return after a reboot")]
    #[help("set ETCD_NAME or --name to {wanted} on that host, or call the new member {found}")]
    OtherName { by: String, found: String, wanted: String },
    #[error("{by} uses localhost, which other hosts cannot reach")]
    #[help("on that host, set {variables} to URLs with its address; docs/guides/members.md has an example")]
    LocalUrls { by: String, variables: String },
}

/// Everything that decides with which settings a unit starts etcd.
pub(super) struct UnitSetup {
    state: UnitState,
    settings: EtcdSettings,
    /// Empty if the unit starts etcd itself, or etcd reads a config file.
    script: String,
}

impl SystemdDriver {
    pub(super) async fn detect_join_method(&self, ctx: &CallerContext<'_>) -> Result<JoinMethod> {
        let setup = self.read_join_setup(ctx).await?;

        // Nothing shows with which name and directories such an etcd would start, so the operator decides.
        let is_unreadable = setup.settings.config_file.is_some() && setup.settings.get("name").is_none();
        if is_unreadable || self.explain_ignored_settings(&setup, None).is_none() {
            return Ok(JoinMethod::Settings);
        }
        Ok(JoinMethod::Wal)
    }

    /// Checks that etcd would start as the new member.
    pub(super) async fn check_join(&self, ctx: &CallerContext<'_>, with: Option<&StartConfiguration>) -> Result<()> {
        let setup = self.read_join_setup(ctx).await?;
        self.check_setup(&setup)?;

        if with.is_none() && self.choose_join_method(ctx).await? == JoinMethod::Wal {
            return self.check_own_settings(&setup);
        }
        match self.explain_ignored_settings(&setup, with) {
            Some(why) => Err(self.site.ignored_error(why, USE_JOIN_WAL)),
            None => Ok(()),
        }
    }

    /// Checks that other hosts can reach a new member, and that it keeps its name.
    pub(super) async fn check_name_and_urls(&self, ctx: &CallerContext<'_>, has_remote_peers: bool) -> Result<()> {
        let UnitSetup { settings, script, .. } = self.read_join_setup(ctx).await?;
        let is_unreadable = settings.config_file.is_some() && settings.get("name").is_none();
        if is_unreadable || !script.is_empty() {
            return Ok(());
        }

        let by = self.site.about.clone();
        let is_loopback = |url: &str| Endpoint::parse(url, false).is_ok_and(|url| url.is_loopback());
        let is_local = |flag: &&str| settings.get(flag).is_none_or(|urls| urls.split(',').all(is_loopback));
        let local: Vec<_> = LOCAL_URL_FLAGS.into_iter().filter(is_local).map(variable_for_flag).collect();
        if has_remote_peers && !local.is_empty() {
            return Err(UnitNotPrepared::LocalUrls { by, variables: local.join(", ") }.into());
        }

        // Start settings last only in one of these files, and etcd publishes its name at every start.
        let is_name_written = settings.config_file.is_some() || self.env_file.is_some();
        let name = if settings.get("name").is_some() { settings.literal_value("name") } else { Some("default") };
        match name {
            Some(name) if name != self.site.member && !is_name_written => {
                Err(UnitNotPrepared::OtherName { by, found: escape_word(name), wanted: self.site.member.clone() }
                    .into())
            }
            _ => Ok(()),
        }
    }

    /// Checks that there is a place for a join WAL.
    pub(super) async fn precheck_join_wal(&self, ctx: &CallerContext<'_>) -> Result<()> {
        let is_created = find_owner_of_missing_dir(self, ctx).await?.is_some();
        self.site.dirs.check_can_receive_data(ctx, 0, is_created).await
    }

    pub(super) async fn read_join_setup(&self, ctx: &CallerContext<'_>) -> Result<UnitSetup> {
        let (state, settings) = self.read_setup(ctx).await?;
        let script = match settings.config_file {
            Some(_) => String::new(),
            None => self.read_start_script(ctx, &state.command_line()).await?,
        };
        Ok(UnitSetup { state, settings, script })
    }

    /// Returns why etcd would not use a start configuration, which need not be known yet.
    fn explain_ignored_settings(&self, setup: &UnitSetup, with: Option<&StartConfiguration>) -> Option<String> {
        if let Some((why, _)) = setup.settings.find_start_problem(&self.site.member) {
            return Some(why);
        }
        if setup.settings.config_file.is_some() {
            return None;
        }

        if let Some((flag, value)) = find_conflict(etcd_command(&setup.state.command_line()), &self.site.member, with) {
            return Some(format!("the command line has --{flag}={value}, which overrides the environment"));
        }
        find_override(&setup.state, &setup.script, self.env_file.as_deref())
    }

    /// Checks the directories, and that neither the unit nor its start script forces a new cluster.
    pub(super) fn check_setup(&self, setup: &UnitSetup) -> Result<()> {
        let site = &self.site;
        let in_script = EtcdSettings::new(etcd_command(&split_script(&setup.script)), &[]);
        if in_script.forces_new_cluster() {
            return Err(HostError::ForceNewCluster { member: site.member.clone(), by: site.about.clone() }.into());
        }

        site.check_settings(&site.dirs, &setup.settings)
    }

    /// Checks the settings that etcd uses even if it has a WAL.
    fn check_own_settings(&self, setup: &UnitSetup) -> Result<()> {
        let site = &self.site;
        let in_script = EtcdSettings::new(etcd_command(&split_script(&setup.script)), &[]);

        match in_script.literal_value("name").or(setup.settings.literal_value("name")) {
            Some(name) if name != site.member => {
                Err(site.ignored_error(format!("etcd is started with --name={name}"), CORRECT_NAME))
            }
            _ => Ok(()),
        }
    }
}
