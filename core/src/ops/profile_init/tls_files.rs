//! The TLS files of a new profile: used in place on a node, and copied to a workstation.

use etcdsh_base::file::{FileWriteError, StagingDir};
use etcdsh_client::profile::{SettingList, TlsSettings, create_private_file};
use etcdsh_host::discovery::FoundEtcd;
use zeroize::Zeroizing;

use super::Args;
use crate::ops::prelude::*;

pub(super) struct ProfileTls {
    /// The settings for the profile.
    pub(super) settings: SettingList,
    /// The files with which to connect before the profile is written.
    pub(super) current: TlsSettings,
    /// True if etcd requires a client certificate, and this host has none.
    pub(super) lacks_key: bool,
    copies: Vec<(PathBuf, Zeroizing<String>)>,
    _staged: Option<StagingDir>,
}

impl ProfileTls {
    /// Completes the user's own files. Copies are meant for `directory`.
    pub(super) async fn prepare(
        ctx: &CallContext<'_>,
        args: &Args,
        etcd: &FoundEtcd,
        mut current: TlsSettings,
        directory: &Path,
    ) -> Result<Self> {
        let files = etcd.find_client_files(ctx, &current).await?;
        let staged = match etcd.ssh_destination() {
            Some(_) => Some(StagingDir::create_beside(&ctx.caller_dirs().state.join("tls"))?),
            None => None,
        };

        let mut settings = SettingList::new();
        let mut copies = Vec::new();
        let mut lacks_key = false;
        for (setting, name, found, in_use) in [
            ("cacert", "ca.crt", files.cacert, &mut current.cacert),
            ("cert", "client.crt", files.cert, &mut current.cert),
            ("key", "client.key", files.key, &mut current.key),
        ] {
            let Some(found) = found else { continue };
            let Some(staged) = &staged else {
                *in_use = Some(PathBuf::from(&found));
                settings.push((setting, found.into()));
                continue;
            };

            let path = directory.join(name);
            let is_public = setting == "cacert";
            if is_public || args.copy_key {
                settings.push((setting, path.display().to_string().into()));
            }
            if !is_public && (!args.copy_key || args.dry_run) {
                lacks_key = true;
                continue;
            }
            if !args.force && !args.dry_run && path.symlink_metadata().is_ok() {
                return Err(FileWriteError::Exists { path }.into());
            }

            let text = Zeroizing::new(etcd.read_client_file(ctx, &found).await?);
            let text = if setting == "key" { text } else { Zeroizing::new(extract_certificates(&text)) };
            let staged_path = staged.path().join(name);
            create_private_file(&staged_path, &text)?.finish()?;
            *in_use = Some(staged_path);
            copies.push((path, text));
        }
        Ok(ProfileTls { settings, current, lacks_key, copies, _staged: staged })
    }

    pub(super) fn save_copies(&self) -> Result<()> {
        for (path, text) in &self.copies {
            create_private_file(path, text)?.finish()?;
        }
        Ok(())
    }
}

/// Returns only the certificates of a PEM file, which may also have a private key.
fn extract_certificates(text: &str) -> String {
    let begin = "-----BEGIN CERTIFICATE-----";
    let end = "-----END CERTIFICATE-----";
    text.split(begin).skip(1).filter_map(|rest| Some(format!("{begin}{}{end}\n", rest.split_once(end)?.0))).collect()
}
