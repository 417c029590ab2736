//! The files that the settings of a new member name: new certificates with their keys, and copies of public files.

use etcdsh_base::units::format_minutes;
use etcdsh_client::rpc::CertificateFacts;
use etcdsh_client::signing::{CertificateHolder, GeneratedKey};
use etcdsh_host::tls_files::TlsHost;
use etcdsh_host::{MemberDriver, NewFile};
use itertools::Itertools;
use zeroize::Zeroizing;

use super::LikeError;
use super::renaming::Renaming;
use super::settings::CopiedSetting;
use crate::ops::cert::issuer::CertificateIssuer;
use crate::ops::prelude::*;

pub(super) struct FilePlanner<'p> {
    pub(super) ctx: &'p CallContext<'p>,
    pub(super) view: &'p ClusterView,
    pub(super) model: &'p MemberDriver,
    pub(super) host: &'p MemberDriver,
    pub(super) renaming: &'p Renaming,
    pub(super) settings: &'p [CopiedSetting],
    pub(super) ca_key: Option<&'p Path>,
}

impl FilePlanner<'_> {
    /// Lists the files that the new host lacks.
    pub(super) async fn plan_files(&self) -> Result<Vec<NewFile>> {
        let mut files = Vec::new();
        let mut certificates = Vec::new();

        for named in self.list_named_files() {
            if !named.old.starts_with('/') {
                return Err(self.refuse_file(&named, "is not an absolute path"));
            }

            if named.name.ends_with("cert-file") {
                certificates.push(named);
            } else if named.name == "priv-key" {
                self.check_shared_key(&named).await?;
            } else if !named.name.ends_with("key-file") {
                files.extend(self.copy_public_file(&named).await?);
            }
        }

        if !certificates.is_empty() {
            files.extend(Box::pin(self.issue_certificates(&certificates)).await?);
        }
        Ok(files)
    }

    /// Lists each file once. Those in the options of auth-token have the names of these options.
    fn list_named_files(&self) -> Vec<CopiedSetting> {
        let mut named: Vec<_> =
            self.settings.iter().filter(|setting| setting.name.ends_with("-file")).cloned().collect();

        if let Some(token) = self.find_setting("auth-token") {
            for (old, new) in token.old.split(',').zip(token.new.split(',')) {
                if let (Some((name @ ("pub-key" | "priv-key"), old)), Some((_, new))) =
                    (old.split_once('='), new.split_once('='))
                {
                    named.push(CopiedSetting { name: name.to_owned(), old: old.to_owned(), new: new.to_owned() });
                }
            }
        }
        named.into_iter().unique_by(|file| (file.new.clone(), file.name.ends_with("key-file"))).collect()
    }

    fn find_setting(&self, name: &str) -> Option<&CopiedSetting> {
        self.settings.iter().find(|setting| setting.name == name)
    }

    fn list_values(&self, name: &str) -> Vec<String> {
        self.find_setting(name).iter().flat_map(|setting| setting.new.split(',')).map(str::to_owned).collect()
    }

    fn describe_file(&self, named: &CopiedSetting) -> String {
        format!("{} on {}", escape_word(&named.old), self.model.machine_name())
    }

    fn refuse_file(&self, named: &CopiedSetting, problem: &'static str) -> Error {
        LikeError::FileUnusable { name: named.name.clone(), file: self.describe_file(named), problem }.into()
    }

    async fn read_model_file(&self, named: &CopiedSetting) -> Result<Zeroizing<Vec<u8>>> {
        let content = self.model.read_file_if_present(self.ctx, &named.old).await?;
        content.ok_or_else(|| self.refuse_file(named, "does not exist"))
    }

    async fn copy_public_file(&self, named: &CopiedSetting) -> Result<Option<NewFile>> {
        let content = self.read_model_file(named).await?;
        if String::from_utf8_lossy(&content).contains("PRIVATE KEY-----") {
            return Err(self.refuse_file(named, "contains a private key, which is never copied"));
        }

        if self.host.read_file_if_present(self.ctx, &named.new).await?.as_ref() == Some(&content)
            && self.host.check_readable_by_etcd(self.ctx, &named.new).await.is_ok()
        {
            return Ok(None);
        }
        let about = format!("a copy from {}", escape_word(self.model.member_name()));
        Ok(Some(NewFile { path: named.new.clone(), content, is_private: false, about }))
    }

    /// All members must sign tokens with the same key, so the operator has to bring it.
    async fn check_shared_key(&self, named: &CopiedSetting) -> Result<()> {
        let expected = self.read_model_file(named).await?;
        if self.host.read_file_if_present(self.ctx, &named.new).await? != Some(expected) {
            let target = format!("{} on {}", escape_word(&named.new), self.host.machine_name());
            return Err(LikeError::TokenKeyMissing { file: self.describe_file(named), target }.into());
        }
        self.host.check_readable_by_etcd(self.ctx, &named.new).await
    }

    async fn issue_certificates(&self, certificates: &[CopiedSetting]) -> Result<Vec<NewFile>> {
        let mut issuer = CertificateIssuer::open(self.ctx, self.ca_key).await?;
        let mut keys: BTreeMap<&str, GeneratedKey> = BTreeMap::new();
        let mut files = Vec::new();

        for named in certificates {
            let chain = CertificateFacts::parse_pem(&String::from_utf8_lossy(&self.read_model_file(named).await?));
            let Some((old, intermediates)) = chain.split_first() else {
                return Err(self.refuse_file(named, "contains no certificate in PEM format"));
            };
            let Some(key_file) = self.find_setting(&named.name.replace("cert-file", "key-file")) else {
                return Err(self.refuse_file(named, "has no setting for its key"));
            };
            self.check_usable(&issuer, named, key_file, old)?;

            // Certificates that share a key file need the same key.
            let key = keys.get(key_file.new.as_str()).cloned().or_else(|| GeneratedKey::generate_like(old));
            let key = key.ok_or_else(|| Error::internal("no key could be generated"))?;
            keys.insert(&key_file.new, key.clone());

            let common_name = self.choose_common_name(named, old);
            let needs_both_usages = self.is_named_by(named, "peer-cert-file");
            let holder = CertificateHolder {
                key: &key,
                common_name: common_name.as_deref(),
                omits_common_name: false,
                needs_both_usages,
            };
            let names = self.choose_names(named, old);
            let new = issuer.issue_like(self.ctx, self.describe_file(named), old, holder, &names).await?;

            let pem: String = [&new].into_iter().chain(intermediates).map(CertificateFacts::to_pem).collect();
            let content = Zeroizing::new(pem.into_bytes());
            files.push(NewFile { path: named.new.clone(), content, is_private: false, about: describe(&new) });
        }

        for (path, key) in keys {
            add_key(&mut files, path, &key);
        }
        Ok(files)
    }

    fn is_named_by(&self, file: &CopiedSetting, setting: &str) -> bool {
        self.find_setting(setting).is_some_and(|found| found.new == file.new)
    }

    /// Returns whether a member presents this certificate when it connects to another one.
    fn is_for_dialing(&self, file: &CopiedSetting) -> bool {
        let own = self.find_setting("peer-client-cert-file");
        own.or(self.find_setting("peer-cert-file")).is_some_and(|found| found.new == file.new)
    }

    fn check_usable(
        &self,
        issuer: &CertificateIssuer,
        named: &CopiedSetting,
        key_file: &CopiedSetting,
        old: &CertificateFacts,
    ) -> Result<()> {
        // With one member, nothing has shown this fault so far.
        if self.is_for_dialing(named) && !old.is_for_clients() && self.find_setting("peer-trusted-ca-file").is_some() {
            return Err(self.refuse_file(named, "lacks the client usage, so a new member would reject this one"));
        }

        let is_same_key = key_file.old == key_file.new && self.model.machine_name() == self.host.machine_name();
        let user = issuer.find_user(&TlsHost::of_member(self.host), &named.new);
        if is_same_key || user.is_some_and(|user| user != self.host.member_name()) {
            return Err(self.refuse_file(named, "has a path that is in use on the new host"));
        }
        Ok(())
    }

    /// The other members may accept only certain common names.
    fn choose_common_name(&self, named: &CopiedSetting, old: &CertificateFacts) -> Option<String> {
        let old = old.common_name();
        let renamed = old.as_deref().map(|name| self.renaming.rename_words(name));

        let allowed = if self.is_for_dialing(named) { self.list_values("peer-cert-allowed-cn") } else { Vec::new() };
        if allowed.is_empty() {
            return renamed;
        }
        let own = [renamed, old].into_iter().flatten().find(|name| allowed.contains(name));
        own.or(allowed.into_iter().next())
    }

    fn choose_names(&self, named: &CopiedSetting, old: &CertificateFacts) -> Vec<String> {
        let mut required = self.list_values("peer-cert-allowed-hostname");
        let is_server = self.is_named_by(named, "cert-file");

        // etcd checks the source address only against a certificate that has names.
        if old.names.is_empty() && !is_server && !self.is_named_by(named, "peer-cert-file") {
            return Vec::new();
        }

        required.extend(self.list_values("client-cert-allowed-hostname"));
        required.extend(self.ctx.require_settings().ok().and_then(|profile| profile.tls.server_name.clone()));

        let members = self.view.members.iter().map(|listed| &listed.member);
        let taken: Vec<_> = members.flat_map(|member| list_hosts(&member.peer_urls)).collect();
        let mut names = self.renaming.rename_certificate(&old.names, &taken, &required);
        if is_server {
            names.extend(list_hosts(&self.list_values("advertise-client-urls")));
        }
        names.into_iter().unique().collect()
    }
}

fn list_hosts(urls: &[String]) -> Vec<String> {
    let parsed = urls.iter().filter_map(|url| etcdsh_base::endpoint::Endpoint::parse(url, false).ok());
    parsed.filter(|url| url.socket_path().is_none()).map(|url| url.host().to_owned()).collect()
}

/// One file may have both the certificate and its key.
fn add_key(files: &mut Vec<NewFile>, path: &str, key: &GeneratedKey) {
    let mut about = "a new private key".to_owned();
    let mut certificate = Vec::new();
    if let Some(at) = files.iter().position(|file| file.path == path) {
        let both = files.remove(at);
        about = format!("{about}, and {}", both.about);
        certificate = both.content.to_vec();
    }

    let content = Zeroizing::new([&certificate[..], key.expose_pem()].concat());
    files.push(NewFile { path: path.to_owned(), content, is_private: true, about });
}

fn describe(certificate: &CertificateFacts) -> String {
    let end = format_minutes(certificate.not_after.0);
    let mut text = format!("a new certificate for {}, until {end}", escape_line(&certificate.subject));
    if !certificate.names.is_empty() {
        text += &format!("\n  names: {}", escape_line(&certificate.names.join(", ")));
    }
    text
}
