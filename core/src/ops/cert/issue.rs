//! The operation `cert issue`.

use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::units::format_minutes;
use etcdsh_change::actions::certificates::find_tls_host;
use etcdsh_change::{ChangeArgs, ChangeReport};
use etcdsh_client::profile::is_valid_sandbox_name;
use etcdsh_client::rpc::CertificateFacts;
use etcdsh_client::signing::{CertificateHolder, GeneratedKey, build_model, normalize_name};
use etcdsh_host::tls_files::{FileContent, TlsHost, TlsOwner, TlsRole};
use itertools::Itertools;

use super::authority::{CA_FILE, GivenCa};
use super::error::RenewalError;
use super::files::{ClusterFiles, PlacedFile};
use super::issuer::{CertificateIssuer, CertificateOrder};
use super::renew::{check_key_path, check_lifetime, normalize_names};
use super::signer::{CaKeys, DAY, measure_lifetime};
use super::trust::{is_key_of, parse_certificates};
use super::writes::{PRIVATE, PUBLIC, PlannedWrites, WantedFile};
use crate::ops::prelude::*;
use crate::ops::rolling_restart::order_members;

args! {
    pub struct Args() {
        /// Members that get certificates; by default all, unless `--client` or `--bundle` is given.
        members: Option<Vec<MemberRef>>,
        /// Directory on the members' hosts for NAME.crt, NAME.key and ca.crt. By default, the files that their settings
        /// name are replaced.
        dir: Option<String>,
        /// Issue a client certificate with this common name, which etcd takes for the user.
        client: Option<String>,
        /// Local directory for the client's NAME.crt and NAME.key; by default the current one.
        out: Option<PathBuf>,
        /// Local directory with ca.crt and ca.key, or the certificate of a CA; by default the cluster's CA.
        ca: Option<PathBuf>,
        /// Create the CA in the directory of `--ca`, unless it has one.
        create_ca: bool,
        /// Local file with the private key of the CA; by default the key beside its certificate.
        ca_key: Option<PathBuf>,
        /// Write the CA and those that the members trust now to this local file, for a rotation.
        bundle: Option<PathBuf>,
        /// Further host names or IP addresses for the members' certificates.
        add_san: Vec<String>,
        /// Lifetime of the certificates; by default that of the old ones, and at least a year. None outlives its CA.
        valid_for: Option<ElapsedTime>,
        /// Also replace the certificates that fit, for example because a key has leaked.
        force: bool,
    }
}

pub(crate) struct CertIssue;

impl Operation for CertIssue {
    const SPEC: OperationSpec = OperationSpec {
        name: "cert issue",
        summary: "Issue certificates with new keys, for members or a client.",
        details: "A certificate is kept if the CA has signed it, it has all names, and a third of its lifetime is left. \
                  A member's first certificate serves peers and clients, at the hosts of its URLs and at localhost. One \
                  that replaces another has its subject and names. No member restarts.\n\n\
                  Files that are in use are replaced only if all members and the profile trust the CA. The old files \
                  are kept, and `change undo` puts them back on the members' hosts. No CA is overwritten. The runbooks \
                  enable-tls and rotate-ca use this command.",
        search: &["certificate", "tls", "https", "x509", "generate", "sign", "key", "rekey", "openssl", "authority"],
        runs_after_expiry: true,
        examples: &[
            example!("Issue a certificate for the user app, from the cluster's CA", client = "app"),
            example!(
                "Create a CA, and give each member its first certificate",
                ca = "pki",
                create_ca = true,
                dir = "/etc/etcd/pki"
            ),
            example!("Give one member new keys", members = &["infra2"], force = true),
        ],
        value_names: &[
            ("dir", "DIR"),
            ("client", "NAME"),
            ("out", "DIR"),
            ("ca", "DIR"),
            ("ca_key", "FILE"),
            ("bundle", "FILE"),
            ("add_san", "NAME"),
        ],
        ..changes(Capability::Certificates)
    };
    type Args = ChangeArgs<Args>;
    type Report = ChangeReport;

    async fn run(ctx: &CallContext<'_>, ChangeArgs { args, given, options }: Self::Args) -> Result<ChangeReport> {
        let args = check_arguments(args)?;
        let planned = ctx.run_cancellable(Box::pin(IssuePlanner::plan(ctx, &args))).await;
        let IssuePlanner { issuer, writes, .. } = planned.map_err(Error::mark_not_sent)?;
        writes.run(ctx, Self::SPEC.name, &issuer.cluster, given, &options).await
    }

    fn build_screen(report: &ChangeReport, _cluster: &str) -> Option<ResultScreen> {
        Some(report.build_screen())
    }

    fn finish_report(report: ChangeReport) -> ChangeReport {
        report.join_summary()
    }
}

fn check_arguments(mut args: Args) -> Result<Args, BadArgument> {
    check_key_path(args.ca_key.as_deref())?;
    check_lifetime(args.valid_for)?;
    normalize_names(&mut args.add_san)?;

    if args.create_ca && args.ca.is_none() {
        return Err(BadArgument::invalid("create_ca", "needs a directory", "name it with `--ca`"));
    }
    if args.dir.as_ref().is_some_and(|dir| !dir.starts_with('/')) {
        return Err(BadArgument::invalid("dir", "is not an absolute path", "pass one such as /etc/etcd/pki"));
    }
    if args.client.as_ref().is_some_and(|name| !is_valid_sandbox_name(&name.replace([':', '@'], "-"))) {
        return Err(BadArgument::invalid("client", "cannot be a file name", "use up to 64 letters, digits and -_.:@"));
    }
    if args.out.is_some() && args.client.is_none() {
        return Err(BadArgument::invalid("out", "is only for a client", "add `--client`; members take `--dir`"));
    }
    Ok(args)
}

/// A certificate that should be in a file.
struct WantedCertificate {
    path: String,
    key_path: String,
    ca: CertificateFacts,
    /// The certificate whose subject and extensions it gets, with its intermediate CAs; empty for a first one.
    model: Vec<CertificateFacts>,
    common_name: Option<String>,
    names: Vec<String>,
}

struct IssuePlanner<'p> {
    ctx: &'p CallContext<'p>,
    args: &'p Args,
    issuer: CertificateIssuer,
    given: Option<GivenCa>,
    writes: PlannedWrites,
}

impl<'p> IssuePlanner<'p> {
    async fn plan(ctx: &'p CallContext<'p>, args: &'p Args) -> Result<Self> {
        let has_members =
            args.members.is_some() || args.dir.is_some() || (args.client.is_none() && args.bundle.is_none());
        let is_for_cluster = has_members || args.bundle.is_some();
        let cluster =
            if is_for_cluster { ClusterFiles::read(ctx).await? } else { ClusterFiles::read_if_possible(ctx).await? };

        let mut writes = PlannedWrites::default();
        let (given, keys) = match &args.ca {
            Some(path) => {
                let ca = GivenCa::open(ctx, path, args.ca_key.as_deref(), args.create_ca, &mut writes).await?;
                let keys = CaKeys::with_key(ca.key.clone());
                (Some(ca), keys)
            }
            None => (None, CaKeys::read_named(&cluster, args.ca_key.as_deref())?),
        };

        let mut planner = IssuePlanner { ctx, args, issuer: CertificateIssuer { cluster, keys }, given, writes };
        if is_for_cluster {
            planner.check_owner()?;
        }
        if let Some(path) = &args.bundle {
            planner.plan_bundle(&path.to_string_lossy()).await?;
        }
        if let Some(name) = &args.client {
            planner.plan_client(name).await?;
        }
        if has_members {
            planner.plan_members().await?;
        }
        Ok(planner)
    }

    /// A platform would revert the files. kubeadm would not, but its API servers trust only its own CA.
    fn check_owner(&self) -> Result<(), RenewalError> {
        let cluster = &self.issuer.cluster;
        if let Some(owner) = cluster.facts.members.iter().find_map(|known| known.tls_files()?.owner) {
            return Err(RenewalError::Managed { owner });
        }

        let Some(given) = &self.given else { return Ok(()) };
        let is_of_kubeadm = |placed: &&PlacedFile| {
            placed.member.is_some()
                && (placed.file.role == TlsRole::Client || placed.file.link.contains("/kubernetes/pki/"))
        };
        let leaves = cluster.list_files().filter(is_of_kubeadm).filter(|placed| placed.file.role.is_leaf());
        if leaves
            .filter_map(|placed| placed.file.certificates.first())
            .any(|leaf| !leaf.is_signed_by(&given.certificate))
        {
            return Err(RenewalError::KubeadmCa);
        }
        Ok(())
    }

    /// Returns the given CA, or else the one that has signed a certificate of the first role that is in use.
    fn choose_ca(&self, roles: &[TlsRole]) -> Result<CertificateFacts> {
        if let Some(given) = &self.given {
            return Ok(given.certificate.clone());
        }

        let cluster = &self.issuer.cluster;
        let find_ca = |role: &TlsRole| {
            let first = cluster.list_files().find(|placed| placed.file.role == *role)?.file.certificates.first()?;
            if role.is_ca() { Some(first.clone()) } else { cluster.find_issuer(first) }
        };
        let help = "name one with `--ca`, and add `--create-ca` to create it";
        roles
            .iter()
            .find_map(find_ca)
            .ok_or_else(|| BadArgument::invalid("ca", "is missing, and the cluster has no CA", help).into())
    }

    fn list_chain(&self, ca: CertificateFacts) -> Vec<CertificateFacts> {
        self.given.as_ref().map_or_else(|| vec![ca], |given| given.chain.clone())
    }

    async fn plan_bundle(&mut self, path: &str) -> Result<()> {
        let cluster = &self.issuer.cluster;
        let names = cluster.facts.view.members.iter().map(|listed| listed.member.name.clone()).collect_vec();
        cluster.check_members(&names)?;
        if self.given.as_ref().is_some_and(|given| given.path == path) {
            return Err(WouldReplaceCa { path: escape_word(path) }.into());
        }

        // Without a CA file, a member verifies nothing, and only its own issuer shows what the clients trust.
        let mut cas = self.list_chain(self.choose_ca(&[TlsRole::Server, TlsRole::Peer])?);
        for PlacedFile { file, .. } in cluster.list_files().filter(|placed| placed.member.is_some()) {
            if file.role.is_ca() {
                cas.extend(file.certificates.iter().cloned());
            } else {
                cas.extend(file.certificates.first().and_then(|leaf| cluster.find_issuer(leaf)));
            }
        }

        let cas = cas.into_iter().unique_by(CertificateFacts::fingerprint).collect_vec();
        let about = format!("the certificates of {}", format_count(cas.len(), "CA"));
        self.writes.add(self.ctx, None, WantedFile { path, content: Some(to_pem(&cas)), mode: PUBLIC, about }).await
    }

    async fn plan_client(&mut self, name: &str) -> Result<()> {
        let directory = self.args.out.as_ref().unwrap_or(&self.ctx.caller_dirs().cwd);
        let ca = self.choose_ca(&[TlsRole::Client, TlsRole::ClientCa])?;
        let wanted = describe_first(&directory.to_string_lossy(), name, ca, Vec::new());
        self.plan_certificates(None, &[wanted]).await
    }

    async fn plan_members(&mut self) -> Result<()> {
        let view = self.issuer.cluster.facts.view.clone();
        let all = view.members.iter().filter(|listed| listed.member.has_started());
        let all = all.map(|listed| MemberRef(listed.member.name.clone())).collect();

        for listed in order_members(&view, Some(&self.args.members.clone().unwrap_or(all)))? {
            let name = &listed.member.name;
            let wanted = match &self.args.dir {
                Some(directory) => vec![self.plan_directory(listed, directory).await?],
                None => self.list_replacements(name)?,
            };
            self.plan_certificates(Some(name), &wanted).await?;
        }
        Ok(())
    }

    /// Plans the CA's file in the directory of a member, and returns the certificate that belongs beside it.
    async fn plan_directory(&mut self, listed: &MemberView, directory: &str) -> Result<WantedCertificate> {
        let name = listed.member.name.as_str();
        let ca = self.choose_ca(&[TlsRole::Peer, TlsRole::Server])?;

        let path = format!("{directory}/{CA_FILE}");
        match self.writes.read(self.ctx, &find_tls_host(self.ctx, Some(name))?, &path).await? {
            Some(old) if parse_certificates(Some(&old)).iter().any(|known| known.is_version_of(&ca)) => {}
            Some(_) => {
                return Err(WouldReplaceCa { path: format!("{} of {}", escape_word(&path), escape_word(name)) }.into());
            }
            None => {
                let content = Some(to_pem(&self.list_chain(ca.clone())));
                let wanted = WantedFile { path: &path, content, mode: PUBLIC, about: "the CA's certificate".into() };
                self.writes.add(self.ctx, Some(name), wanted).await?;
            }
        }

        let urls = Endpoint::parse_list(&[&listed.member.peer_urls[..], &listed.member.client_urls].concat(), false)?;
        let urls = urls.iter().chain(&listed.endpoint).filter(|url| url.socket_path().is_none());
        let hosts = urls.map(Endpoint::host).filter(|host| !["0.0.0.0", "::"].contains(host));
        let own = hosts.chain([name, "localhost", "127.0.0.1", "::1"]).filter_map(normalize_name);
        Ok(describe_first(directory, name, ca, own.chain(self.args.add_san.iter().cloned()).unique().collect()))
    }

    /// Lists the certificates that take the place of those in a member's settings.
    fn list_replacements(&self, member: &str) -> Result<Vec<WantedCertificate>> {
        let cluster = &self.issuer.cluster;
        let first_files = "to give a member without TLS its first certificate, pass `--dir`";
        cluster.check_members(&[member.to_owned()]).map_err(|error| error.with_help(first_files))?;

        let is_own = |placed: &&PlacedFile| {
            placed.member.as_deref() == Some(member) && placed.file.role.is_leaf() && placed.file.role.is_of_member()
        };
        let mut wanted = Vec::new();
        for placed in cluster.list_files().filter(is_own).unique_by(|placed| &placed.file.path) {
            let file = &placed.file;
            let (Some(old), Some(key_path)) = (file.certificates.first(), file.key.clone()) else {
                let why = file.unread.clone().or(file.fault.clone()).unwrap_or_else(|| "a key is not set".to_owned());
                return Err(RenewalError::Unread { place: escape_word(member), why }.into());
            };
            if file.is_mount {
                return Err(RenewalError::Mounted { file: placed.describe() }.into());
            }

            let ca = self.given.as_ref().map(|given| given.certificate.clone()).or_else(|| cluster.find_issuer(old));
            let ca = ca.ok_or_else(|| RenewalError::UnknownIssuer { file: placed.describe() })?;

            // etcd checks the source address of a peer only against a certificate that has names.
            let takes_names = matches!(file.role, TlsRole::Server | TlsRole::Peer) || !old.names.is_empty();
            let names =
                old.names.iter().chain(self.args.add_san.iter().filter(|_| takes_names)).unique().cloned().collect();
            let model = file.certificates.clone();
            wanted.push(WantedCertificate { path: file.path.clone(), key_path, ca, model, common_name: None, names });
        }
        Ok(wanted)
    }

    /// Plans new certificates and keys, unless all of them fit. They may share a key.
    async fn plan_certificates(&mut self, member: Option<&str>, wanted: &[WantedCertificate]) -> Result<()> {
        let host = find_tls_host(self.ctx, member)?;
        let mut are_all_current = !self.args.force;
        for certificate in wanted {
            are_all_current &= self.is_current(&host, certificate).await?;
        }
        if are_all_current {
            return Ok(());
        }

        let first_model = build_model(member.is_some()).ok_or_else(|| Error::internal("no key could be generated"))?;
        for key_path in wanted.iter().map(|certificate| &certificate.key_path).unique() {
            let sharing = wanted.iter().filter(|certificate| certificate.key_path == *key_path).collect_vec();
            let model = sharing.iter().find_map(|certificate| certificate.model.first()).unwrap_or(&first_model);
            let key = GeneratedKey::generate_like(model).ok_or_else(|| Error::internal("no key could be generated"))?;

            // One file may have both the certificate and its key.
            let mut key_file = (FileContent::new(key.expose_pem()), "a new key".to_owned());
            for certificate in sharing {
                let (content, about) = self.sign(certificate, &first_model, &key).await?;
                if certificate.path == *key_path {
                    key_file = (FileContent::new([&content.0, key.expose_pem()].concat()), about);
                } else {
                    let file = WantedFile { path: &certificate.path, content: Some(content), mode: PUBLIC, about };
                    self.writes.add(self.ctx, member, file).await?;
                }
            }

            let (content, about) = key_file;
            let file = WantedFile { path: key_path, content: Some(content), mode: PRIVATE, about };
            self.writes.add(self.ctx, member, file).await?;
        }
        Ok(())
    }

    async fn is_current(&self, host: &TlsHost, wanted: &WantedCertificate) -> Result<bool> {
        if let Some(owner) = TlsOwner::from_path(&wanted.path) {
            return Err(RenewalError::Managed { owner }.into());
        }

        let chain = parse_certificates(self.writes.read(self.ctx, host, &wanted.path).await?.as_ref());
        let Some(old) = chain.first() else { return Ok(false) };
        if old.is_ca() && wanted.model.is_empty() {
            return Err(WouldReplaceCa { path: escape_word(&wanted.path) }.into());
        }

        let now = self.issuer.cluster.facts.now;
        let is_young = (old.not_after.0 - now.0) > (old.not_after.0 - old.not_before.0) / 3;
        let is_valid = old.is_valid_at(now) && (is_young || old.not_after >= wanted.ca.not_after);
        let has_names = wanted.names.iter().all(|name| old.names.contains(name))
            && (wanted.common_name.is_none() || wanted.common_name == old.common_name());

        let key = self.writes.read(self.ctx, host, &wanted.key_path).await?;
        Ok(old.is_signed_by(&wanted.ca) && is_valid && has_names && is_key_of(key.as_ref(), old))
    }

    /// Returns the content of a certificate's file, and its description.
    async fn sign(
        &mut self,
        wanted: &WantedCertificate,
        first_model: &CertificateFacts,
        key: &GeneratedKey,
    ) -> Result<(FileContent, String)> {
        let old = wanted.model.first();
        let usual_lifetime = old.map_or(0, measure_lifetime).max(365 * DAY);
        let order = CertificateOrder {
            model: old.unwrap_or(first_model),
            ca: &wanted.ca,
            holder: CertificateHolder { key, common_name: wanted.common_name.as_deref(), needs_both_usages: false },
            names: &wanted.names,
            lifetime: self.args.valid_for.map_or(usual_lifetime, |span| span.0),
        };
        let new = self.issuer.issue(self.ctx, escape_word(&wanted.path), order).await?;

        let mut about = format!("a certificate until {}", format_minutes(new.not_after.0));
        if !new.names.is_empty() {
            about += &format!(", for {}", escape_line(&new.names.join(", ")));
        }

        let mut chain = vec![new];
        if old.is_some_and(|old| old.is_signed_by(&wanted.ca)) {
            chain.extend(wanted.model.iter().skip(1).cloned());
        } else {
            chain.extend(self.list_chain(wanted.ca.clone()).into_iter().filter(|ca| ca.issuer != ca.subject));
        }
        Ok((to_pem(&chain), about))
    }
}

fn describe_first(directory: &str, name: &str, ca: CertificateFacts, names: Vec<String>) -> WantedCertificate {
    let [path, key_path] = ["crt", "key"].map(|end| format!("{directory}/{name}.{end}"));
    WantedCertificate { path, key_path, ca, model: Vec::new(), common_name: Some(name.to_owned()), names }
}

fn to_pem(certificates: &[CertificateFacts]) -> FileContent {
    FileContent::new(certificates.iter().map(CertificateFacts::to_pem).join(""))
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{path} has a CA, which is never overwritten")]
#[info(code = "file_exists", sent = SendState::Never)]
#[help("choose another path; to replace the CA of a cluster, use the runbook rotate-ca")]
struct WouldReplaceCa {
    path: String,
}
