//! Finds and reads TLS files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use etcdsh_base::caller::CallerContext;
use etcdsh_base::concurrent::try_join_all;
use etcdsh_base::error::Result;
use etcdsh_base::units::{UtcTimestamp, escape_word, quote_argument};
use etcdsh_client::profile::TlsSettings;
use etcdsh_client::rpc::CertificateFacts;
use etcdsh_client::signing::{KeyProblem, PrivateKey, RevocationList, split_pem};
use zeroize::Zeroizing;

use super::{FileContent, HostTlsFile, NO_CERTIFICATE, PlannedFiles, TlsFiles, TlsHost, TlsOwner, TlsRole, TlsSource};
use crate::discovery::files::FileView;
use crate::discovery::processes::map_mounts;
use crate::machine::{EtcdProcess, split_path};
use crate::settings::{CONFIG_FILE, EtcdSettings};
use crate::{MemberDriver, SettingEdit};

const FILE_FLAGS: [(&str, TlsRole); 8] = [
    ("cert-file", TlsRole::Server),
    ("peer-cert-file", TlsRole::Peer),
    ("peer-client-cert-file", TlsRole::PeerClient),
    ("client-cert-file", TlsRole::Gateway),
    ("trusted-ca-file", TlsRole::ClientCa),
    ("peer-trusted-ca-file", TlsRole::PeerCa),
    ("client-crl-file", TlsRole::ClientCrl),
    ("peer-crl-file", TlsRole::PeerCrl),
];
const KUBERNETES_FILES: [&str; 7] = [
    "apiserver.crt",
    "apiserver-kubelet-client.crt",
    "front-proxy-client.crt",
    "apiserver.pem",
    "kube-apiserver.crt",
    "kube-apiserver.pem",
    "kubernetes.pem",
];
/// The unit of the times in `/proc`, in nanoseconds.
const TICK: i64 = 10_000_000;
/// Where systemd puts the files of `LoadCredential=`, at each start.
const CREDENTIALS: &str = "/run/credentials/";

impl MemberDriver {
    /// Reads the TLS files that the member uses, or would start with. There are none if its settings are not known.
    pub async fn read_tls_files(&self, ctx: &CallerContext<'_>) -> Result<TlsFiles> {
        self.predict_tls_files(ctx, PlannedFiles::new(), &[]).await
    }

    /// Reads them as they would be after some writes, and some edits of the settings.
    pub async fn predict_tls_files(
        &self,
        ctx: &CallerContext<'_>,
        planned: PlannedFiles,
        edits: &[SettingEdit],
    ) -> Result<TlsFiles> {
        let (settings, mounts) = match self.find_tls_source(ctx).await? {
            TlsSource::Files { settings, mounts } => (settings, mounts),
            TlsSource::Platform(owner) => return Ok(TlsFiles { owner: Some(owner), ..TlsFiles::default() }),
        };

        let host = TlsHost::of_member(self).with_planned(planned);
        let process = self.find_process(ctx).await?;
        let settings = host.complete_settings(ctx, settings, process.as_ref()).await.with_values(edits);
        let mut tls = TlsFiles::from_settings(&settings);
        if FILE_FLAGS.iter().all(|(flag, _)| settings.get(flag).is_none()) {
            return Ok(tls);
        }

        let view = host.complete_view(ctx, FileView { working_dir: String::new(), mounts }, process.as_ref()).await?;
        let mut user = String::new();
        if let Some(EtcdProcess { pid, .. }) = &process
            && self.has_linux_tools()
        {
            user = host.query(ctx, &["stat", "-c", "%u", "--", &format!("/proc/{pid}")]).await?;
        } else if let Ok(Some(owner)) = self.find_configured_user(ctx).await {
            let name = owner.split(':').next().unwrap_or_default();
            let is_id = name.parse::<u32>().is_ok();
            user = if is_id { name.to_owned() } else { host.query(ctx, &["id", "-u", "--", name]).await? };
        }
        let reads = FILE_FLAGS.map(|(flag, role)| host.read_setting(ctx, &view, &settings, user.trim(), flag, role));
        tls.files = try_join_all(reads).await?.into_iter().flatten().collect();

        let owner_by_settings = FILE_FLAGS.iter().find_map(|(flag, _)| TlsOwner::from_path(settings.get(flag)?));
        tls.owner = owner_by_settings.or(find_owner(&tls.files));
        // The paths may be those of a container that does not exist now.
        if process.is_none() && tls.files.iter().all(|file| file.certificates.is_empty()) {
            tls.files.clear();
        }

        host.add_kubernetes_files(ctx, &mut tls, self.kubernetes_dirs()).await?;
        host.compare_times(ctx, &mut tls, process.as_ref()).await?;
        Ok(tls)
    }
}

fn find_owner(files: &[HostTlsFile]) -> Option<TlsOwner> {
    files.iter().flat_map(|file| [&file.link, &file.path]).find_map(|path| TlsOwner::from_path(path))
}

impl TlsFiles {
    fn from_settings(settings: &EtcdSettings) -> Self {
        let list = |name: &str| {
            let items = settings.literal_value(name).into_iter().flat_map(|items| items.split(','));
            items.map(str::to_owned).collect::<Vec<_>>()
        };

        TlsFiles {
            allowed_names: list("peer-cert-allowed-cn"),
            allowed_peer_hosts: list("peer-cert-allowed-hostname"),
            allowed_client_hosts: list("client-cert-allowed-hostname"),
            client_listeners: list("listen-client-urls"),
            has_gateway: settings.get("enable-grpc-gateway").is_none() || settings.is_on("enable-grpc-gateway"),
            ..TlsFiles::default()
        }
    }
}

impl HostTlsFile {
    /// Adds what etcd makes of the content; none for a file that does not exist.
    fn with_content(mut self, content: Option<&[u8]>) -> Self {
        let name = escape_word(&self.link);
        let Some(bytes) = content else {
            return HostTlsFile { fault: Some(format!("{name} does not exist")), ..self };
        };
        if matches!(self.role, TlsRole::ClientCrl | TlsRole::PeerCrl) {
            self.revoked = RevocationList::parse(bytes);
            self.fault = self.revoked.is_none().then(|| format!("{name} is not a revocation list"));
            return self;
        }

        let text = String::from_utf8_lossy(bytes);
        self.certificates = CertificateFacts::parse_pem(&text);
        if self.role.is_ca() && split_pem(&text).len() > self.certificates.len() {
            // etcd parses every block of a CA file as a certificate. Without any block, it starts, and trusts nobody.
            self.fault = Some(format!("{name} has a PEM block that is no certificate"));
        } else if !self.role.is_ca() && self.certificates.is_empty() {
            self.fault = Some(format!("{name} {NO_CERTIFICATE}"));
        }
        self
    }

    fn new(role: TlsRole, path: &str) -> Self {
        HostTlsFile {
            role,
            path: path.to_owned(),
            link: path.to_owned(),
            certificates: Vec::new(),
            key: None,
            revoked: None,
            fault: None,
            repair: None,
            unread: None,
            is_mount: false,
            is_not_loaded: false,
        }
    }
}

impl TlsHost {
    /// Reads the client certificate and the CAs of a profile.
    pub async fn read_profile_files(&self, ctx: &CallerContext<'_>, settings: &TlsSettings) -> Result<TlsFiles> {
        let view = self.complete_view(ctx, FileView::default(), None).await?;

        let mut files = Vec::new();
        for (role, path) in [(TlsRole::Client, &settings.cert), (TlsRole::ClientCa, &settings.cacert)] {
            if let Some(path) = path
                && path.is_file()
            {
                let mut file = self.read_file(ctx, role, &path.to_string_lossy()).await?;
                file.is_mount = view.mounts.iter().any(|(mount_point, _)| mount_point == Path::new(&file.path));
                let key = settings.key.as_ref().filter(|_| role.is_leaf()).and_then(|key| key.canonicalize().ok());
                file.key = key.map(|key| key.to_string_lossy().into_owned());
                if let Some(key) = file.key.clone() {
                    self.check_key(ctx, &mut file, &key).await?;
                }
                files.push(file);
            }
        }
        Ok(TlsFiles { owner: find_owner(&files), files, ..TlsFiles::default() })
    }

    /// Reads the file that a flag names, if it is set.
    async fn read_setting(
        &self,
        ctx: &CallerContext<'_>,
        view: &FileView,
        settings: &EtcdSettings,
        user: &str,
        flag: &str,
        role: TlsRole,
    ) -> Result<Option<HostTlsFile>> {
        let Some(inside) = settings.get(flag).filter(|path| !path.is_empty()) else { return Ok(None) };
        let Some(path) = self.locate_file(ctx, view, inside).await? else {
            let unread = Some(format!("the path of {} on the host is not known", escape_word(inside)));
            return Ok(Some(HostTlsFile { unread, ..HostTlsFile::new(role, inside) }));
        };

        let mut file = self.read_file(ctx, role, &path).await?;
        file.is_mount = view
            .mounts
            .iter()
            .any(|(mount_point, _)| mount_point == Path::new(inside) || mount_point == Path::new(&file.path));

        if role.is_leaf()
            && let Some(key) = settings.get(&flag.replace("cert-file", "key-file"))
            && let Some(key) = self.locate_file(ctx, view, key).await?
        {
            self.check_key(ctx, &mut file, &key).await?;
            self.check_readable(ctx, &mut file, &key, user).await?;
            file.key = Some(self.resolve_path(ctx, &key).await?);
        }
        self.check_readable(ctx, &mut file, &path, user).await?;
        Ok(Some(file))
    }

    /// Sets the fault of a file if a path is private to another user than etcd's, whose ID may be unknown.
    async fn check_readable(
        &self,
        ctx: &CallerContext<'_>,
        file: &mut HostTlsFile,
        path: &str,
        user: &str,
    ) -> Result<()> {
        if ["", "0"].contains(&user) {
            return Ok(());
        }

        let access = self.query(ctx, &["stat", "-L", "-c", "%u %a", "--", path]).await?;
        if let Some((owner, mode)) = access.trim().split_once(' ')
            && owner != user
            && mode.ends_with("00")
        {
            file.fault = Some(format!("{} is not readable for etcd's user {user}", escape_word(path)));
            file.repair = Some(format!("run `chown {} {}`", quote_argument(user), quote_argument(path)));
        }
        Ok(())
    }

    /// Reads a file with certificates, or a revocation list.
    pub async fn read_file(&self, ctx: &CallerContext<'_>, role: TlsRole, path: &str) -> Result<HostTlsFile> {
        let file = HostTlsFile::new(role, path);
        if let Some((path, content)) = self.find_planned(ctx, path).await? {
            let file = HostTlsFile { path, is_not_loaded: role.is_ca(), ..file };
            return Ok(file.with_content(content.map(|content| &content.0[..])));
        }

        let bytes = match self.read_bytes(ctx, path).await {
            Ok(bytes) => bytes,
            Err(_) if self.is_missing(ctx, path).await? => return Ok(file.with_content(None)),
            Err(error) => return Ok(HostTlsFile { unread: Some(error.to_single_line()), ..file }),
        };
        let path = self.0.read_output(ctx, &["readlink", "-f", "--", path]).await?.trim_end_matches('\n').to_owned();
        Ok(HostTlsFile { path, ..file }.with_content(Some(&bytes)))
    }

    /// Returns the real path and the planned content of a file, if it has one.
    async fn find_planned(
        &self,
        ctx: &CallerContext<'_>,
        path: &str,
    ) -> Result<Option<(String, Option<&FileContent>)>> {
        if self.1.is_empty() {
            return Ok(None);
        }
        let path = self.resolve_path(ctx, path).await?;
        Ok(self.1.get(&path).map(|content| (path, content.as_ref())))
    }

    /// Lists the files beside a CA file whose names are usual for its key.
    pub async fn list_key_files(&self, ctx: &CallerContext<'_>, ca: &HostTlsFile) -> Result<Vec<String>> {
        let mut paths = Vec::new();
        for (directory, name) in [split_path(&ca.path), split_path(&ca.link)] {
            let own_stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem);
            for stem in [own_stem, "ca"] {
                for end in [".key", "-key.pem", ".key.pem", "_key.pem"] {
                    paths.push(format!("{directory}/{stem}{end}"));
                }
            }
        }
        self.list_existing(ctx, &paths).await
    }

    /// Finds the certificate files below `/etc` and the directories of these files, each with its first certificate.
    pub async fn find_certificates_near(
        &self,
        ctx: &CallerContext<'_>,
        files: &[&str],
    ) -> Result<BTreeMap<String, CertificateFacts>> {
        let directories: BTreeSet<&str> = files.iter().map(|path| split_path(path).0).chain(["/etc"]).collect();
        let mut words = vec!["find"];
        words.extend(directories);
        words.extend("-maxdepth 4 -type f -size -64k ( -name *.crt -o -name *.pem ) -print".split(' '));
        // Private keys have such names too, and must stay on the host.
        words.extend(["-exec", "awk", "/^-----BEGIN CERTIFICATE-----/,/^-----END /", "{}", ";"]);

        let mut found = BTreeMap::new();
        let output = self.query(ctx, &words).await?;
        let mut lines = output.lines().peekable();
        while let Some(path) = lines.next() {
            // Unlike the next path, no line of a certificate has a dot.
            let pem: Vec<_> = std::iter::from_fn(|| lines.next_if(|line| !line.contains('.'))).collect();
            if let Some(first) = CertificateFacts::parse_pem(&pem.join("\n")).into_iter().next() {
                found.insert(path.to_owned(), first);
            }
        }
        Ok(found)
    }

    /// Reads private keys into memory.
    pub async fn read_keys(&self, ctx: &CallerContext<'_>, path: &str) -> Result<Result<Vec<PrivateKey>, KeyProblem>> {
        Ok(PrivateKey::parse_pem(&self.read_bytes(ctx, path).await?))
    }

    /// The file of a certificate may contain its key too.
    pub(super) async fn read_bytes(&self, ctx: &CallerContext<'_>, path: &str) -> Result<Zeroizing<Vec<u8>>> {
        self.0.read_bytes(ctx, &["cat", "--", path]).await.map(Zeroizing::new)
    }

    async fn is_missing(&self, ctx: &CallerContext<'_>, path: &str) -> Result<bool> {
        // A link may exist without its target.
        let target = self.resolve_path(ctx, path).await?;
        Ok(matches!(self.0.list_dir(ctx, &target).await?, Ok(None)))
    }

    /// Returns the output of a program, whatever its exit code.
    pub(super) async fn query(&self, ctx: &CallerContext<'_>, words: &[&str]) -> Result<String> {
        Ok(self.0.run_query(ctx, words).await?.stdout_text())
    }

    async fn list_existing(&self, ctx: &CallerContext<'_>, paths: &[String]) -> Result<Vec<String>> {
        let words: Vec<_> = ["ls", "-d", "--"].into_iter().chain(paths.iter().map(String::as_str)).collect();
        let mut found: Vec<_> = self.query(ctx, &words).await?.lines().map(str::to_owned).collect();
        found.dedup();
        Ok(found)
    }

    /// Adds the nested settings of a config file. If a script or a variable hides the paths, the process has them.
    async fn complete_settings(
        &self,
        ctx: &CallerContext<'_>,
        mut settings: EtcdSettings,
        process: Option<&EtcdProcess>,
    ) -> EtcdSettings {
        let named: Vec<_> = FILE_FLAGS.iter().filter_map(|(flag, _)| settings.get(flag)).collect();
        if let Some(process) = process
            && (named.is_empty() || named.iter().any(|path| path.contains(['$', '%'])))
        {
            settings = process.settings.clone();
        }

        let Some(file) = settings.config_file.as_deref().or(settings.get(CONFIG_FILE)).map(str::to_owned) else {
            return settings;
        };
        let paths = match process {
            Some(process) => vec![process.locate_file(&file), file],
            None => vec![file],
        };
        for path in paths {
            if let Ok(text) = self.0.read_text(ctx, &path).await {
                return EtcdSettings::parse_config_file(&text).unwrap_or(settings);
            }
        }
        settings
    }

    /// Adds the working directory and the mounts of the process, unless the driver knows its mounts.
    async fn complete_view(
        &self,
        ctx: &CallerContext<'_>,
        mut view: FileView,
        process: Option<&EtcdProcess>,
    ) -> Result<FileView> {
        if !view.mounts.is_empty() {
            return Ok(view);
        }

        let of_host = self.query(ctx, &["cat", "--", "/proc/self/mountinfo"]).await?;
        let mut of_etcd = of_host.clone();
        if let Some(EtcdProcess { pid, .. }) = process {
            let directory = self.query(ctx, &["readlink", "--", &format!("/proc/{pid}/cwd")]).await?;
            directory.trim_end_matches('\n').clone_into(&mut view.working_dir);
            of_etcd = self.query(ctx, &["cat", "--", &format!("/proc/{pid}/mountinfo")]).await?;
        }

        // The root of a chroot is not listed. Otherwise the later entry applies.
        view.mounts.push(("/".into(), Some("/".into())));
        view.mounts.extend(map_mounts(&of_etcd, &of_host));
        Ok(view)
    }

    async fn locate_file(&self, ctx: &CallerContext<'_>, view: &FileView, path: &str) -> Result<Option<String>> {
        let lacks_working_dir = !path.starts_with('/') && view.working_dir.is_empty();
        if path.contains(['$', '%']) || path.starts_with(CREDENTIALS) || lacks_working_dir {
            return Ok(None);
        }

        let root_mount = view.mounts.iter().rfind(|(mount_point, _)| mount_point == Path::new("/"));
        let has_host_root = root_mount.is_some_and(|(_, source)| source.as_deref() == Some(Path::new("/")));
        if has_host_root {
            return Ok(view.map_path(path));
        }
        Ok(view.locate(ctx, &self.0, path).await?.ok())
    }

    /// Sets the fault of a certificate if its key is shown to be unusable.
    async fn check_key(&self, ctx: &CallerContext<'_>, file: &mut HostTlsFile, key: &str) -> Result<()> {
        let Some(leaf) = file.certificates.first() else { return Ok(()) };
        let content = match self.find_planned(ctx, key).await? {
            Some((_, content)) => content.cloned(),
            None => match self.read_bytes(ctx, key).await {
                Ok(bytes) => Some(FileContent(bytes)),
                Err(_) if self.is_missing(ctx, key).await? => None,
                Err(_) => return Ok(()),
            },
        };

        let problem = match content.as_ref().map(parse_first_key) {
            Some(Ok(keys)) if !keys.iter().any(|key| key.belongs_to(leaf)) => {
                format!("does not match the certificate {}", escape_word(&file.link))
            }
            Some(Err(problem @ (KeyProblem::Encrypted | KeyProblem::Absent))) => problem.to_string(),
            None => "does not exist".to_owned(),
            Some(_) => return Ok(()),
        };
        file.fault = Some(format!("the key {} {problem}", escape_word(key)));
        Ok(())
    }

    /// Adds kubeadm's client certificates for etcd, and the certificates of an API server.
    async fn add_kubernetes_files(&self, ctx: &CallerContext<'_>, tls: &mut TlsFiles, usual: &[&str]) -> Result<()> {
        let Some(server) = tls.find(TlsRole::Server).filter(|file| file.unread.is_none()) else { return Ok(()) };

        let directory = split_path(&server.link).0;
        let parent = split_path(directory).0;
        let clients = [format!("{directory}/healthcheck-client.crt"), format!("{parent}/apiserver-etcd-client.crt")];
        let mut paths = clients.to_vec();
        for place in [directory, parent].iter().chain(usual) {
            paths.extend(KUBERNETES_FILES.map(|name| format!("{place}/{name}")));
            if place.ends_with("/kubernetes/pki") {
                paths.push(format!("{place}/ca.crt"));
            }
        }

        let existing = self.list_existing(ctx, &paths).await?;
        let find_role = |path: &String| if clients.contains(path) { TlsRole::Client } else { TlsRole::Kubernetes };
        tls.files.extend(try_join_all(existing.iter().map(|path| self.read_file(ctx, find_role(path), path))).await?);
        Ok(())
    }

    /// Reads the host's clock, and marks the CA files that are newer than the process.
    async fn compare_times(
        &self,
        ctx: &CallerContext<'_>,
        tls: &mut TlsFiles,
        process: Option<&EtcdProcess>,
    ) -> Result<()> {
        let mut user = self.clone();
        user.0.sudo = false;
        let output = user.query(ctx, &["sh", "-c", "cat /proc/uptime; date +%s.%N"]).await?;
        let mut clocks = output.lines().map(parse_seconds);
        let Some(uptime) = clocks.next().flatten() else { return Ok(()) };
        let Some(now) = clocks.next().flatten() else { return Ok(()) };
        tls.clock_offset = now - UtcTimestamp::now().0;

        let Some(EtcdProcess { pid, .. }) = process else { return Ok(()) };
        let status = self.query(ctx, &["cat", "--", &format!("/proc/{pid}/stat")]).await?;
        let Some(ticks) = parse_start_ticks(&status) else { return Ok(()) };
        let started = (now - uptime).saturating_add(ticks.saturating_add(2).saturating_mul(TICK));

        for file in tls.files.iter_mut().filter(|file| file.role.is_ca() && !file.certificates.is_empty()) {
            // A copy can keep the old modification time, so the time of the inode's last change is used.
            let changed = self.query(ctx, &["stat", "-c", "%.9Z", "--", &file.link, &file.path]).await?;
            // A platform writes all files whenever one of them changes.
            let may_differ = tls.owner.is_none() || file.certificates.iter().any(|ca| ca.not_before.0 > started);
            file.is_not_loaded |= may_differ && changed.lines().filter_map(parse_seconds).any(|time| time > started);
        }
        Ok(())
    }
}

/// etcd takes the first key of a file.
fn parse_first_key(content: &FileContent) -> Result<Vec<PrivateKey>, KeyProblem> {
    let text = content.to_text();
    let first = split_pem(&text).into_iter().find(|block| block.contains("PRIVATE KEY-----"));
    PrivateKey::parse_pem(first.unwrap_or_default().as_bytes())
}

/// Reads the field `starttime` of proc_pid_stat(5).
fn parse_start_ticks(stat: &str) -> Option<i64> {
    let (_, fields) = stat.rsplit_once(") ")?;
    fields.split(' ').nth(19)?.parse().ok()
}

/// Converts the seconds at the start of a line to nanoseconds.
fn parse_seconds(line: &str) -> Option<i64> {
    let seconds = line.split(' ').next()?.parse().ok()?;
    std::time::Duration::try_from_secs_f64(seconds).ok()?.as_nanos().try_into().ok()
}
