//! The operation `cert issue`.

use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::units::format_minutes;
use etcdsh_change::actions::certificates::find_tls_host;
use etcdsh_change::{ChangeArgs, ChangeReport};
use etcdsh_client::profile::is_valid_sandbox_name;
use etcdsh_client::rpc::CertificateFacts;
use etcdsh_client::signing::{CertificateHolder, GeneratedKey, PrivateKey, build_model, normalize_name};
use etcdsh_host::tls_files::{FileContent, TlsHost, TlsOwner, TlsRole};
use itertools::Itertools;

use super::authority::{CA_FILE, GivenCa};
use super::error::RenewalError;
use super::files::{ClusterFiles, PlacedFile};
use super::issuer::{CertificateIssuer, CertificateOrder};
use super::renew::{check_key_path, check_lifetime, normalize_names};
use super::signer::{BACKDATING, CaKeys, DAY, measure_lifetime};
use super::writes::{PRIVATE, PUBLIC, PlannedWrites, WantedFile, parse_certificates, to_pem};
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
        /// Give the client's certificate no common name. With authentication, etcd's JSON gateway rejects one that has
        /// it, so Patroni and APISIX need this.
        no_common_name: bool,
        /// Local directory for the client's NAME.crt and NAME.key; by default the current one.
        out: Option<PathBuf>,
        /// Local directory with ca.crt and ca.key, or the certificate of a CA; by default the cluster's CA.
        ca: Option<PathBuf>,
        /// Create the CA in the directory of `--ca`, unless it has one.
        create_ca: bool,
        /// With `--dir` or `--bundle`, use the CA for peers: peer-ca.crt beside the CA of `--ca`. It has the same key, and
        /// is created if it is missing.
        peers: bool,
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
        details: "A certificate is kept if the CA has signed it, it has all names and key usages, it has the lifetime of \
                  `--valid-for` if that is given, and a third of its lifetime is left. A member's first certificate serves \
                  peers and clients, at the hosts of its URLs and at localhost. One that replaces another has its subject \
                  and names. A peer certificate also gets the addresses from which its host connects to the other \
                  members. No member restarts.\n\n\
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

        let mut report = writes.run(ctx, Self::SPEC.name, &issuer.cluster, given, &options).await?;
        let is_for_client_alone = args.client.is_some() && args.dir.is_none() && args.bundle.is_none();
        if is_for_client_alone && !args.no_common_name {
            report.summary += "\nWith authentication, etcd's JSON gateway rejects this certificate; for Patroni or APISIX, \
                               add `--no-common-name`.";
        }
        Ok(report)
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
    if args.no_common_name && args.client.is_none() {
        return Err(BadArgument::invalid("no_common_name", "is only for a client", "add `--client`"));
    }
    if args.peers && (args.ca.is_none() || args.client.is_some() || (args.dir.is_none() && args.bundle.is_none())) {
        let help = "pass it with `--ca`, and with `--dir` or `--bundle`, but not with `--client`";
        return Err(BadArgument::invalid("peers", "does not fit the other options", help));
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
    omits_common_name: bool,
    needs_both_usages: bool,
    names: Vec<String>,
}

struct IssuePlanner<'p> {
    ctx: &'p CallContext<'p>,
    args: &'p Args,
    issuer: CertificateIssuer,
    given: Option<GivenCa>,
    /// The CA for peers beside the given one, if the cluster's peers have their own.
    given_for_peers: Option<GivenCa>,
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
        let (mut given, keys) = match &args.ca {
            Some(path) => {
                let ca = GivenCa::open(ctx, path, args.ca_key.as_deref(), args.create_ca, &mut writes).await?;
                let keys = CaKeys::with_key(ca.key.clone());
                (Some(ca), keys)
            }
            None => (None, CaKeys::read_named(&cluster, args.ca_key.as_deref())?),
        };

        let mut given_for_peers = match &given {
            Some(ca) if args.peers || cluster.has_peer_ca() => ca.open_for_peers(ctx, args.peers, &mut writes).await?,
            _ => None,
        };
        if args.peers {
            let help = "remove that file, or pass it as `--ca` without `--peers`";
            let other_key = || BadArgument::invalid("peers", "finds a peer-ca.crt with another key", help);
            given = Some(given_for_peers.take().ok_or_else(other_key)?);
        }

        let issuer = CertificateIssuer { cluster, keys };
        let mut planner = IssuePlanner { ctx, args, issuer, given, given_for_peers, writes };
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
        self.given
            .as_ref()
            .filter(|given| given.certificate == ca)
            .map_or_else(|| vec![ca], |given| given.chain.clone())
    }

    async fn plan_bundle(&mut self, path: &str) -> Result<()> {
        let cluster = &self.issuer.cluster;
        let names = cluster.facts.view.members.iter().map(|listed| listed.member.name.clone()).collect_vec();
        cluster.check_members(&names)?;
        if self.given.as_ref().is_some_and(|given| given.path == path) {
            return Err(WouldReplaceCa { path: escape_word(path) }.into());
        }

        let is_separate = self.args.peers || cluster.has_peer_ca();
        let is_rotated = |placed: &&PlacedFile| {
            placed.member.is_some() && (!is_separate || placed.file.role.is_for_peers() == self.args.peers)
        };
        let files = cluster.list_files().filter(is_rotated).map(|placed| &placed.file);
        let (ca_files, others): (Vec<_>, Vec<_>) = files.partition(|file| file.role.is_ca());
        let leaves = others.iter().filter_map(|file| file.certificates.first()).collect_vec();

        // Without a CA file, a member verifies nothing, and only its own issuer shows what the clients trust.
        let in_files = ca_files.iter().flat_map(|file| file.certificates.iter().cloned());
        let issuers = leaves.iter().filter_map(|leaf| cluster.find_issuer(leaf));
        let trusted = in_files.chain(issuers).unique_by(CertificateFacts::fingerprint).collect_vec();

        if let Some(given) = &self.given {
            let earlier = self.writes.read(self.ctx, &find_tls_host(self.ctx, None)?, path).await?;
            let earlier = parse_certificates(earlier.as_ref());
            let is_in_use = leaves.iter().any(|leaf| leaf.is_signed_by(&given.certificate));
            given.record_rotation(self.ctx, &trusted, &earlier, is_in_use, &mut self.writes).await?;
        }

        let own = self.list_chain(self.choose_ca(&[TlsRole::Server, TlsRole::Peer])?);
        let cas = own.into_iter().chain(trusted).unique_by(CertificateFacts::fingerprint).collect_vec();
        let about = format!("the certificates of {}", format_count(cas.len(), "CA"));
        self.writes.add(self.ctx, None, WantedFile { path, content: Some(to_pem(&cas)), mode: PUBLIC, about }).await
    }

    async fn plan_client(&mut self, name: &str) -> Result<()> {
        let directory = self.args.out.as_ref().unwrap_or(&self.ctx.caller_dirs().cwd);
        let ca = self.choose_ca(&[TlsRole::Client, TlsRole::ClientCa])?;
        let wanted = self.describe_in_directory(None, &directory.to_string_lossy(), name, ca).await?;
        let common_name = Some(name.to_owned());
        let wanted = WantedCertificate { common_name, omits_common_name: self.args.no_common_name, ..wanted };
        self.plan_certificates(None, &[wanted]).await
    }

    async fn plan_members(&mut self) -> Result<()> {
        let view = self.issuer.cluster.facts.view.clone();
        let all = view.members.iter().filter(|listed| listed.member.has_started());
        let all = all.map(|listed| MemberRef(listed.member.name.clone())).collect();

        for listed in order_members(&view, Some(&self.args.members.clone().unwrap_or(all)))? {
            let name = &listed.member.name;
            let mut wanted = match &self.args.dir {
                Some(directory) => vec![self.plan_directory(listed, directory).await?],
                None => self.list_replacements(name)?,
            };

            // etcd checks the source address of a peer only against a certificate that has names.
            let sources = list_source_addresses(self.ctx, &view, listed).await?;
            for peer in wanted.iter_mut().filter(|it| it.needs_both_usages && !it.names.is_empty()) {
                peer.names = peer.names.iter().chain(&sources).unique().cloned().collect();
            }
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

        let wanted = self.describe_in_directory(Some(name), directory, name, ca).await?;
        let names = wanted.names.iter().cloned().chain(own).chain(self.args.add_san.iter().cloned()).unique().collect();
        Ok(WantedCertificate { names, ..wanted })
    }

    /// Describes the certificate NAME.crt. If it exists, it keeps its subject and its names.
    async fn describe_in_directory(
        &self,
        member: Option<&str>,
        directory: &str,
        name: &str,
        ca: CertificateFacts,
    ) -> Result<WantedCertificate> {
        let [path, key_path] = ["crt", "key"].map(|end| format!("{directory}/{name}.{end}"));
        let mut model =
            parse_certificates(self.writes.read(self.ctx, &find_tls_host(self.ctx, member)?, &path).await?.as_ref());
        if model.first().is_some_and(CertificateFacts::is_ca) {
            return Err(WouldReplaceCa { path: escape_word(&path) }.into());
        }

        let names = model.first().map(|old| old.names.clone()).unwrap_or_default();
        if member.is_none() && model.first().is_some_and(|old| !old.is_for_clients()) {
            model.clear();
        }
        let common_name = model.is_empty().then(|| name.to_owned());
        let needs_both_usages = member.is_some();
        Ok(WantedCertificate {
            path,
            key_path,
            ca,
            model,
            common_name,
            omits_common_name: false,
            needs_both_usages,
            names,
        })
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

            let same = cluster.list_files().filter(is_own).filter(|other| other.file.path == file.path);
            let sides = same.map(|other| other.file.role.is_for_peers()).collect_vec();
            let given = self.given_for_peers.as_ref().filter(|_| !sides.contains(&false)).or(self.given.as_ref());
            let ca = given.map(|given| given.certificate.clone()).or_else(|| cluster.find_issuer(old));
            let ca = ca.ok_or_else(|| RenewalError::UnknownIssuer { file: placed.describe() })?;

            // A certificate that only dials passes without any name.
            let takes_names = matches!(file.role, TlsRole::Server | TlsRole::Peer) || !old.names.is_empty();
            let names =
                old.names.iter().chain(self.args.add_san.iter().filter(|_| takes_names)).unique().cloned().collect();
            wanted.push(WantedCertificate {
                path: file.path.clone(),
                key_path,
                ca,
                model: file.certificates.clone(),
                common_name: None,
                omits_common_name: false,
                needs_both_usages: sides.contains(&true),
                names,
            });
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

        let now = self.issuer.cluster.facts.now;
        let is_young = (old.not_after.0 - now.0) > (old.not_after.0 - old.not_before.0) / 3;
        let is_valid = old.is_valid_at(now) && (is_young || old.not_after >= wanted.ca.not_after);
        let common_name = wanted.common_name.clone().filter(|_| !wanted.omits_common_name);
        let has_names = wanted.names.iter().all(|name| old.names.contains(name))
            && (wanted.common_name.is_none() || common_name == old.common_name());
        let has_usages = if wanted.needs_both_usages {
            old.is_for_clients() && old.is_for_servers()
        } else {
            !wanted.model.is_empty()
        };
        let has_lifetime = self.args.valid_for.is_none_or(|span| has_lifetime(old, &wanted.ca, span));

        let key = self.writes.read(self.ctx, host, &wanted.key_path).await?;
        let keys = key.and_then(|key| PrivateKey::parse_pem(&key.0).ok()).unwrap_or_default();
        let has_key = keys.iter().any(|key| key.belongs_to(old));
        Ok(old.is_signed_by(&wanted.ca) && is_valid && has_names && has_usages && has_lifetime && has_key)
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
            holder: CertificateHolder {
                key,
                common_name: wanted.common_name.as_deref(),
                omits_common_name: wanted.omits_common_name,
                needs_both_usages: wanted.needs_both_usages,
            },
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

/// Returns whether a certificate has about this lifetime, or the longest that its CA allows.
fn has_lifetime(certificate: &CertificateFacts, ca: &CertificateFacts, wanted: ElapsedTime) -> bool {
    let surplus = certificate.not_after.0 - certificate.not_before.0 - BACKDATING - wanted.0;
    surplus.abs() <= wanted.0 / 20 || (surplus < 0 && certificate.not_after >= ca.not_after)
}

/// Lists the addresses from which a member connects to its peers. They may differ from those of its URLs.
async fn list_source_addresses(ctx: &CallContext<'_>, view: &ClusterView, own: &MemberView) -> Result<Vec<String>> {
    let others = view.members.iter().filter(|other| other.member.id != own.member.id);
    let urls = others.flat_map(|other| &other.member.peer_urls).filter_map(|url| Endpoint::parse(url, false).ok());
    let urls = urls.filter(|url| url.socket_path().is_none()).collect_vec();
    let hosts = urls.iter().map(|url| url.host().trim_matches(['[', ']'])).unique().collect_vec();

    let addresses = find_tls_host(ctx, Some(&own.member.name))?.list_source_addresses(ctx, &hosts).await?;
    Ok(addresses.iter().map(ToString::to_string).collect())
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("{path} has a CA, which is never overwritten")]
#[info(code = "file_exists", sent = SendState::Never)]
#[help("choose another path; to replace the CA of a cluster, use the runbook rotate-ca")]
struct WouldReplaceCa {
    path: String,
}
