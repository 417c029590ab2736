//! Reads what a new member takes over from another one, and writes it to the host of the new member.

use std::net::{IpAddr, Ipv6Addr};

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::{ErrorInfo, Result, SendState};
use etcdsh_base::file::random_suffix;
use etcdsh_base::units::escape_word;
use etcdsh_base::version::Version;
use itertools::Itertools;
use zeroize::Zeroizing;

use crate::data::etcd_user::{UserEvidence, find_etcd_user};
use crate::machine::{current_timestamp, split_path};
use crate::settings::CONFIG_FILE;
use crate::settings::files::config_file::ConfigFile;
use crate::{EditPlan, HostWork, MemberDriver, SettingEdit, StartSetting, find_known_setting};

/// The names by which a host is known.
#[derive(Debug, Clone, Default)]
pub struct HostIdentity {
    pub host_name: String,
    /// Those that other hosts may reach.
    pub addresses: Vec<IpAddr>,
}

/// A file for a new member. It may be a private key, so it can be neither printed nor serialized.
#[derive(Clone, PartialEq, Eq)]
pub struct NewFile {
    pub path: String,
    pub content: Zeroizing<Vec<u8>>,
    /// True if only etcd's user may read it.
    pub is_private: bool,
    /// What it contains, in words.
    pub about: String,
}

impl std::fmt::Debug for NewFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NewFile").field("path", &self.path).finish_non_exhaustive()
    }
}

/// All that the host of a new member gets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostPreparation {
    pub edits: Vec<SettingEdit>,
    pub files: Vec<NewFile>,
    /// The directories that etcd writes to. It may not be allowed to create them.
    pub directories: Vec<String>,
}

impl HostPreparation {
    fn has_private_file(&self) -> bool {
        self.files.iter().any(|file| file.is_private)
    }
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "host_start_configuration", sent = SendState::Never)]
enum PreparationError {
    #[error("the config file {path} on {place} is not valid YAML")]
    #[help("correct it, or name another member in `--like`")]
    NotYaml { path: String, place: String },
    #[error("{by} does not show which user runs etcd, so no key can be given to that user")]
    #[help("let the unit start etcd directly, as root or with `User=`; or put the files on the host yourself")]
    UnknownUser { by: String },
    #[error("etcd's user {user} has no access to {path} on {place}")]
    #[info(code = "host_failed")]
    #[help("correct the owner or the mode of that path, or create the user if it is missing")]
    NoAccess { user: String, path: String, place: String },
}

impl MemberDriver {
    pub async fn read_identity(&self, ctx: &CallerContext<'_>) -> Result<HostIdentity> {
        let machine = &self.site().machine;
        let host_name = machine.read_text(ctx, "/proc/sys/kernel/hostname").await?.trim().to_owned();

        // Not every host has `ip`. One without IPv6 lacks the second file.
        let tables = machine.run_query(ctx, &["cat", "--", "/proc/net/fib_trie", "/proc/net/if_inet6"]).await?;
        Ok(HostIdentity { host_name, addresses: parse_addresses(&tables.stdout_text()) })
    }

    /// Lists the settings that apply at the member's next start.
    pub async fn list_applying_settings(&self, ctx: &CallerContext<'_>) -> Result<Vec<StartSetting>> {
        let mut settings = self.read_own_settings(ctx).await?.with_last_flags();

        // A start script hides them.
        if settings.get("listen-peer-urls").is_none()
            && settings.config_file.is_none()
            && let Some(process) = self.find_process(ctx).await?
        {
            settings = process.settings;
        }

        if let Some(path) = settings.config_file.as_deref().or(settings.get(CONFIG_FILE)).map(str::to_owned) {
            settings.add_config_bytes(&path, &self.read_file_if_present(ctx, &path).await?.unwrap_or_default());
            if !ConfigFile::parse(&settings.config_text).is_valid() {
                let place = self.site().machine.machine_name();
                return Err(PreparationError::NotYaml { path: escape_word(&path), place }.into());
            }
        }
        Ok(settings.list_definitions())
    }

    /// Plans the edits of a preparation, with the files as they are now.
    pub async fn plan_first_edits(&self, ctx: &CallerContext<'_>, edits: &[SettingEdit]) -> Result<EditPlan> {
        let plan = self.read_setting_files(ctx).await?.plan_edits(edits)?;

        // The tuning of the model is copied even if it has a flaw, but a restriction must not be lost.
        let mut needed = edits.to_vec();
        needed.retain(|edit| find_known_setting(&edit.name).is_some_and(|known| !known.is_tuning));
        let version = self.etcd_version(ctx).await?.and_then(|version| Version::parse(&version));
        plan.check_effect(self.member_name(), &needed, version)?;
        Ok(plan)
    }

    /// Reads a file on the member's host into memory that is erased afterwards.
    pub async fn read_file_if_present(
        &self,
        ctx: &CallerContext<'_>,
        path: &str,
    ) -> Result<Option<Zeroizing<Vec<u8>>>> {
        Ok(self.site().machine.read_if_present(ctx, path).await?.map(Zeroizing::new))
    }

    /// Checks that etcd's user may read a file, if there is a way to tell.
    pub async fn check_readable_by_etcd(&self, ctx: &CallerContext<'_>, path: &str) -> Result<()> {
        self.check_access(ctx, "-r", path).await
    }

    async fn check_access(&self, ctx: &CallerContext<'_>, test: &str, path: &str) -> Result<()> {
        let machine = &self.site().machine;
        let Some(user) = self.find_certain_user(ctx).await? else { return Ok(()) };

        // Only root can run a program as another user, and runuser takes no ID.
        if user.parse::<u32>().is_ok() || machine.read_output(ctx, &["id", "-u"]).await?.trim() != "0" {
            return Ok(());
        }

        if machine.run_query(ctx, &["runuser", "-u", &user, "--", "test", test, path]).await?.code == 1 {
            let place = machine.machine_name();
            return Err(PreparationError::NoAccess { user: escape_word(&user), path: escape_word(path), place }.into());
        }
        Ok(())
    }

    /// Checks that the host can be prepared, and then take a new member. The settings that it has now do not matter.
    pub async fn precheck_preparation(&self, ctx: &CallerContext<'_>, preparation: &HostPreparation) -> Result<()> {
        let machine = &self.site().machine;
        let owner = self.find_file_owner(ctx, preparation.has_private_file()).await?;

        for directory in preparation.files.iter().map(|file| split_path(&file.path).0).unique() {
            self.check_access(ctx, "-x", machine.find_existing(ctx, directory).await?).await?;

            let write =
                async |scratch: &str| machine.write_new(&format!("{scratch}/a"), b"a", "600", owner.as_deref()).await;
            machine.run_in_scratch(ctx, directory, write).await?;
        }

        let planned = self.plan_first_edits(ctx, &preparation.edits).await?;
        self.precheck_setting_change(ctx, &planned.change).await?;

        // A join WAL is tried in the data directory, which may still have to be created.
        let has_data_dir = machine.list_dir(ctx, &self.data_dir()).await??.is_some();
        self.check_can_archive(ctx).await?;
        self.precheck_work(ctx, if has_data_dir { HostWork::Replace } else { HostWork::Restore }).await?;
        self.precheck_start_at_boot(ctx, true).await
    }

    /// Writes the files and the settings of a member that is stopped. Returns the paths that were written.
    pub async fn prepare_host(&self, ctx: &CallerContext<'_>, preparation: &HostPreparation) -> Result<Vec<String>> {
        self.check_stopped(ctx).await?;
        let owner = self.find_file_owner(ctx, preparation.has_private_file()).await?;

        for directory in &preparation.directories {
            self.site().machine.create_missing_dir(ctx, directory, "700", owner.as_deref()).await?;
        }
        for file in &preparation.files {
            self.install_file(ctx, file, owner.as_deref()).await?;
        }

        // The join guard may have been written to one of these files since the plan was made.
        let planned = self.plan_first_edits(ctx, &preparation.edits).await?;
        self.write_stopped_settings(ctx, &planned.change).await?;

        let settings = planned.change.list_paths().into_iter().map(str::to_owned);
        Ok(settings.chain(preparation.files.iter().map(|file| file.path.clone())).collect())
    }

    /// Old data on the host of a new member may be those of another installation.
    async fn find_certain_user(&self, ctx: &CallerContext<'_>) -> Result<Option<String>> {
        let user = find_etcd_user(&**self, ctx).await?.filter(|user| user.evidence != UserEvidence::Data);
        Ok(user.map(|user| user.name().to_owned()))
    }

    /// Returns etcd's user, or none if new files can belong to the user that writes them.
    pub async fn find_file_owner(&self, ctx: &CallerContext<'_>, is_any_private: bool) -> Result<Option<String>> {
        match self.find_certain_user(ctx).await? {
            None if is_any_private => Err(PreparationError::UnknownUser { by: self.describe_driver() }.into()),
            owner => Ok(owner.filter(|user| user != "0")),
        }
    }

    /// Replaces a file by a rename, and keeps the old one beside it.
    async fn install_file(&self, ctx: &CallerContext<'_>, file: &NewFile, owner: Option<&str>) -> Result<()> {
        let machine = &self.site().machine;
        let directory = split_path(&file.path).0;
        machine.create_missing_dir(ctx, directory, "755", None).await?;

        let part = format!("{}.part", file.path);
        machine.write_new(&part, &file.content, if file.is_private { "600" } else { "644" }, owner).await?;
        machine.sync_paths(&[&part]).await?;

        if machine.is_true(ctx, &["test", "-e", &file.path]).await? {
            let backup = format!("{}.before-{}-{}", file.path, current_timestamp(), random_suffix());
            machine.run_action(&["cp", "-a", "--", &file.path, &backup]).await?;
            machine.sync_paths(&[&backup]).await?;
        }
        machine.run_action(&["mv", "-f", "-T", "--", &part, &file.path]).await?;
        Ok(machine.sync_paths(&[directory]).await?)
    }
}

/// Reads `/proc/net/fib_trie`, in which a line with its kind follows each address, and `/proc/net/if_inet6`.
fn parse_addresses(tables: &str) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    let mut last_address = None;
    for line in tables.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["|--", address] => last_address = address.parse::<IpAddr>().ok(),
            ["/32", "host", "LOCAL"] => addresses.extend(last_address),
            // Scope 00 is global.
            [hex, _, _, "00", _, _] => {
                addresses.extend(u128::from_str_radix(hex, 16).map(|bits| IpAddr::V6(Ipv6Addr::from(bits))));
            }
            _ => {}
        }
    }
    addresses.into_iter().filter(|address| !address.is_loopback()).unique().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_routable_addresses_are_read() {
        let table = "Local:\n  +-- 10.0.0.0/24 2 0 2\n     |-- 10.0.0.0\n        /24 link UNICAST\n     |-- 10.0.0.2\n        \
                     /32 host LOCAL\n     |-- 10.0.0.255\n        /32 link BROADCAST\n     |-- 127.0.0.1\n        \
                     /32 host LOCAL\n";
        let six =
            "fd000000000000000000000000000002 02 40 00 80 eth0\nfe800000000000000000000000000002 02 40 20 80 eth0\n";

        let found: Vec<_> = parse_addresses(&[table, table, six].concat()).iter().map(IpAddr::to_string).collect();
        assert_eq!(found, ["10.0.0.2", "fd00::2"]);
    }
}
