//! The CA that the user gives to `cert issue`, in local files. It is created if they ask for that.

use etcdsh_base::file::random_suffix;
use etcdsh_client::rpc::CertificateFacts;
use etcdsh_client::signing::{PrivateKey, RenewalTerms, create_ca, create_sibling_ca};
use etcdsh_host::tls_files::{FileContent, TlsHost, TlsRole};

use super::error::RenewalError;
use super::signer::{BACKDATING, DAY};
use super::writes::{PRIVATE, PUBLIC, PlannedWrites, WantedFile, parse_certificates, to_pem};
use crate::ops::prelude::*;

pub(super) const CA_FILE: &str = "ca.crt";
const PEER_CA_FILE: &str = "peer-ca.crt";

pub(super) struct GivenCa {
    pub(super) path: String,
    pub(super) certificate: CertificateFacts,
    pub(super) key: PrivateKey,
    /// All certificates of its file.
    pub(super) chain: Vec<CertificateFacts>,
}

impl GivenCa {
    /// Reads the CA in a directory or a file. If `may_create` is set and there is none, it plans the files of a new one.
    pub(super) async fn open(
        ctx: &CallContext<'_>,
        given: &Path,
        key_file: Option<&Path>,
        may_create: bool,
        writes: &mut PlannedWrites,
    ) -> Result<Self> {
        let host = TlsHost::local(ctx.caller_dirs());
        let path = if given.is_file() { given.to_owned() } else { given.join(CA_FILE) };
        let usual_key = key_file.map_or_else(|| path.with_extension("key"), Path::to_owned);
        let [path, usual_key] = [path, usual_key].map(|path| path.to_string_lossy().into_owned());

        if writes.read(ctx, &host, &path).await?.is_none() {
            // A key alone may be what is left of a CA.
            let has_key = writes.read(ctx, &host, &usual_key).await?.is_some();
            if !may_create || has_key {
                return Err(CaUnusable::Missing { path: escape_word(&path), has_key }.into());
            }
            plan_creation(ctx, &path, &usual_key, writes).await?;
        }

        let chain = parse_certificates(writes.read(ctx, &host, &path).await?.as_ref());
        if !chain.iter().any(CertificateFacts::is_ca) {
            return Err(CaUnusable::NoCa { path: escape_word(&path) }.into());
        }

        let mut key_files = vec![usual_key];
        if key_file.is_none() {
            key_files.extend(host.list_key_files(ctx, &host.read_file(ctx, TlsRole::ClientCa, &path).await?).await?);
        }
        let mut details = String::new();
        for file in &key_files {
            let Some(content) = writes.read(ctx, &host, file).await? else { continue };
            let keys = PrivateKey::parse_pem(&content.0);

            for key in keys.iter().flatten() {
                if let Some(ca) = chain.iter().find(|ca| ca.is_ca() && key.belongs_to(ca)) {
                    return Ok(GivenCa { path, certificate: ca.clone(), key: key.clone(), chain });
                }
            }
            let problem = keys.err().map_or_else(|| "is another key".to_owned(), |problem| problem.to_string());
            details = format!(": {} {problem}", escape_word(file));
        }
        Err(RenewalError::KeyMissing { ca: escape_word(&path), details }.into())
    }

    /// Reads the CA for peers that is beside this one, and has the same key. It is planned if `may_create` is set.
    pub(super) async fn open_for_peers(
        &self,
        ctx: &CallContext<'_>,
        may_create: bool,
        writes: &mut PlannedWrites,
    ) -> Result<Option<Self>> {
        let host = TlsHost::local(ctx.caller_dirs());
        let path = Path::new(&self.path).with_file_name(PEER_CA_FILE).to_string_lossy().into_owned();

        if may_create && writes.read(ctx, &host, &path).await?.is_none() {
            let created = create_sibling_ca(&format!("etcd-peer-ca-{}", random_suffix()), &self.certificate, &self.key);
            let content = Some(to_pem(&[created.ok_or_else(|| Error::internal("no CA could be generated"))?]));
            let about = "a CA for the peers, with the same key".into();
            writes.add(ctx, None, WantedFile { path: &path, content, mode: PUBLIC, about }).await?;
        }

        let chain = parse_certificates(writes.read(ctx, &host, &path).await?.as_ref());
        let certificate = chain.iter().find(|ca| self.key.belongs_to(ca)).cloned();
        Ok(certificate.map(|certificate| GivenCa { path, certificate, key: self.key.clone(), chain }))
    }

    /// Records beside this CA which ones it replaces. `trusted` has the CAs that the members trust, and `bundle` those of
    /// an earlier call.
    ///
    /// # Errors
    /// The CA is in use, and nothing shows that a rotation has brought it there.
    pub(super) async fn record_rotation(
        &self,
        ctx: &CallContext<'_>,
        trusted: &[CertificateFacts],
        bundle: &[CertificateFacts],
        is_in_use: bool,
        writes: &mut PlannedWrites,
    ) -> Result<()> {
        let path = Path::new(&self.path).with_extension("replaces.crt").to_string_lossy().into_owned();
        let recorded = parse_certificates(writes.read(ctx, &TlsHost::local(ctx.caller_dirs()), &path).await?.as_ref());
        if !recorded.is_empty() {
            if is_in_use && !recorded.iter().any(|old| trusted.contains(old)) {
                let path = escape_word(&self.path);
                ctx.warn(format!("the files already have only the CA {path}; another rotation needs a new directory"));
            }
            return Ok(());
        }

        let is_other = |ca: &&CertificateFacts| !self.chain.iter().any(|own| own.is_version_of(ca));
        let replaced: Vec<_> = if is_in_use { bundle } else { trusted }.iter().filter(is_other).cloned().collect();
        if replaced.is_empty() {
            return Err(CaUnusable::InUse { path: escape_word(&self.path) }.into());
        }

        let about = "the CAs that the rotation replaces".into();
        writes.add(ctx, None, WantedFile { path: &path, content: Some(to_pem(&replaced)), mode: PUBLIC, about }).await
    }
}

async fn plan_creation(ctx: &CallContext<'_>, path: &str, key_path: &str, writes: &mut PlannedWrites) -> Result<()> {
    let now = UtcTimestamp::now();
    let (not_before, not_after) = (UtcTimestamp(now.0 - BACKDATING), UtcTimestamp(now.0 + 3650 * DAY));

    // During a rotation, both CAs are in one file, and clients tell them apart by their names.
    let name = format!("etcd-ca-{}", random_suffix());
    let created = create_ca(&name, RenewalTerms { not_before, not_after, added_names: &[] });
    let (certificate, key) = created.ok_or_else(|| Error::internal("no CA could be generated"))?;

    let content = Some(FileContent::new(key.expose_pem()));
    writes.add(ctx, None, WantedFile { path: key_path, content, mode: PRIVATE, about: "the CA's key".into() }).await?;
    let content = Some(FileContent::new(certificate.to_pem()));
    writes.add(ctx, None, WantedFile { path, content, mode: PUBLIC, about: "a new CA for ten years".into() }).await
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "ca_key_unusable", argument = "ca", sent = SendState::Never)]
enum CaUnusable {
    #[error("{path} does not exist{}", if *has_key { ", but its key does" } else { "" })]
    #[help(if *has_key, "put the CA's certificate back, or choose another directory")]
    #[help("pass the directory or the certificate of a CA; to create one, add `--create-ca`")]
    Missing { path: String, has_key: bool },
    #[error("{path} contains no certificate of a CA")]
    #[help("pass the CA's certificate in PEM format")]
    NoCa { path: String },
    #[error("{path} is the CA that signs the members' certificates, so the old keys would keep working")]
    #[help("pass a new directory, in which the new CA is created")]
    InUse { path: String },
}
