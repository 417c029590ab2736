//! The files of a sandbox: its saved state with the lock on it, its profile and its certificates. Only their owner may
//! read them, because they include keys and passwords.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use chrono::{Datelike, Utc};
use etcdsh_base::endpoint::Endpoint;
use etcdsh_base::error::{Error, Result};
use etcdsh_base::units::UtcTimestamp;
use etcdsh_client::profile::{
    HostsConfig, Profile, SANDBOX_PROFILE, SecretText, TimeLimits, TlsSettings, UserCredentials,
};
use etcdsh_client::rpc::CertificateFacts;
use etcdsh_client::signing::{PrivateKey, RenewalTerms};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    date_time_ymd,
};
use serde::{Deserialize, Serialize};

use super::Sandbox;
use super::error::{SandboxError, io_error};
use crate::local::etcd::EtcdBinary;
use crate::local::process::{ProcessCondition, ProcessHandle};

pub(super) const STATE_FILE: &str = "state.json";

/// The saved state of a sandbox.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct SandboxState {
    pub(super) tls: bool,
    pub(super) detached: bool,
    /// True if a supervisor restarts the members that exit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) supervised: bool,
    /// The cluster token. It is unique, so that members of two sandboxes never join each other.
    pub(super) token: String,
    /// Additional etcd flags for all members.
    pub(super) flags: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) environment: Vec<(String, String)>,
    /// The timeout in the profile, if it is not the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) timeout: Option<std::time::Duration>,
    /// The password of `root`, if authentication is enabled.
    pub(super) password: Option<String>,
    pub(super) members: Vec<StoredMember>,
}

/// The saved state of a member.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct StoredMember {
    pub(super) name: String,
    pub(super) etcd: EtcdBinary,
    pub(super) client_port: u16,
    pub(super) peer_port: u16,
    /// The advertised URLs, if they differ from the URLs where it listens.
    pub(super) advertise_client: Option<String>,
    pub(super) advertise_peer: Option<String>,
    /// Additional etcd flags for this member.
    pub(super) flags: Vec<String>,
    pub(super) initial_cluster: String,
    /// True if the member joins an existing cluster.
    pub(super) joins: bool,
    /// The process, or none if the member was stopped on purpose.
    pub(super) process: Option<ProcessHandle>,
    /// The exit code of the last process.
    pub(super) exit_code: Option<i64>,
    /// The offset in the log file where the last process begins.
    pub(super) log_from: u64,
}

impl SandboxState {
    /// Reads the state of a sandbox, or returns none if the directory has no sandbox.
    pub(super) fn load(directory: &Path) -> Result<Option<Self>, SandboxError> {
        let path = directory.join(STATE_FILE);
        if !path.is_file() {
            return Ok(None);
        }

        let state = serde_json::from_str(&read_text(&path)?);
        state.map(Some).map_err(|source| SandboxError::Unreadable { path, source })
    }

    pub(super) fn save(&self, directory: &Path) -> Result<(), SandboxError> {
        let path = directory.join(STATE_FILE);
        let text = serde_json::to_vec_pretty(self);
        let text = text.map_err(|source| SandboxError::Unreadable { path: path.clone(), source })?;
        write_private(&path, &text)
    }

    pub(super) fn find_member(&self, name: &str) -> Option<&StoredMember> {
        self.members.iter().find(|member| member.name == name)
    }

    pub(super) fn local_url(&self, port: u16) -> String {
        format!("{}://127.0.0.1:{port}", if self.tls { "https" } else { "http" })
    }

    pub(super) fn client_url(&self, member: &StoredMember) -> String {
        self.local_url(member.client_port)
    }

    /// Returns a member's advertised peer URL.
    pub(super) fn peer_url(&self, member: &StoredMember) -> String {
        member.advertise_peer.clone().unwrap_or_else(|| self.local_url(member.peer_port))
    }

    pub(super) fn etcd_flags(&self, directory: &Path, member: &StoredMember) -> Vec<String> {
        let client_url = self.client_url(member);
        let locate = |below: &str| directory.join(below).to_string_lossy().into_owned();
        let mut flags = Vec::new();
        let mut add_flag = |name: &str, value: &str| flags.push(format!("--{name}={value}"));

        add_flag("name", &member.name);
        add_flag("data-dir", &data_dir(directory, &member.name).to_string_lossy());
        add_flag("listen-client-urls", &client_url);
        add_flag("advertise-client-urls", member.advertise_client.as_deref().unwrap_or(&client_url));
        add_flag("listen-peer-urls", &self.local_url(member.peer_port));
        add_flag("initial-advertise-peer-urls", &self.peer_url(member));
        add_flag("initial-cluster", &member.initial_cluster);
        add_flag("initial-cluster-token", &self.token);
        add_flag("initial-cluster-state", if member.joins { "existing" } else { "new" });

        // By default a login takes 75 ms of CPU time, to protect stolen hashes. Here the password is stored next to
        // them.
        add_flag("bcrypt-cost", "4");
        if member.etcd.is_minor(&[3, 4]) {
            // The default from 3.5 on. The old format has no log levels that can be parsed.
            add_flag("logger", "zap");
        }

        if self.tls {
            for (prefix, auth) in [("", "client-cert-auth"), ("peer-", "peer-client-cert-auth")] {
                add_flag(&format!("{prefix}cert-file"), &locate(&cert_path(&member.name)));
                add_flag(&format!("{prefix}key-file"), &locate(&key_path(&member.name)));
                add_flag(&format!("{prefix}trusted-ca-file"), &locate(CA_CERT));
                add_flag(auth, "true");
            }
        }

        match std::fs::read_to_string(flags_path(directory, &member.name)) {
            Ok(text) => flags.extend(text.lines().map(str::trim).filter(|word| !word.is_empty()).map(str::to_owned)),
            Err(_) => flags.extend(self.flags.iter().chain(&member.flags).cloned()),
        }
        flags
    }
}

impl StoredMember {
    pub(super) fn new(name: String, etcd: EtcdBinary, client_port: u16, peer_port: u16) -> Self {
        StoredMember { name, etcd, client_port, peer_port, ..StoredMember::default() }
    }

    /// Returns the condition of the process, or none if the member was stopped on purpose.
    pub(super) fn condition(&self) -> Option<ProcessCondition> {
        self.process.as_ref().map(|process| match process.condition() {
            // The system forgets the exit code once the process was reaped, so the saved one is used.
            ProcessCondition::Ended(None) => ProcessCondition::Ended(self.exit_code),
            other => other,
        })
    }

    /// Returns the exit code of the last process, if it is known.
    pub(super) fn read_exit_code(&self) -> Option<i64> {
        if let Some(ProcessCondition::Ended(code)) = self.condition() { code } else { self.exit_code }
    }

    /// Returns whether the member has a running or paused process.
    pub(super) fn is_up(&self) -> bool {
        matches!(self.condition(), Some(ProcessCondition::Running | ProcessCondition::Paused))
    }

    /// Saves the exit code, if the process has ended.
    pub(super) fn save_exit_code(&mut self) {
        if let Some(ProcessCondition::Ended(code)) = self.condition()
            && let Some(process) = &self.process
        {
            process.reap_child();
            self.exit_code = code;
        }
    }
}

pub(super) fn data_dir(directory: &Path, member: &str) -> PathBuf {
    directory.join(format!("{member}.data"))
}

/// Returns the file that `setting set` creates. From then on it has the member's additional flags, one on each line.
fn flags_path(directory: &Path, member: &str) -> PathBuf {
    directory.join(format!("{member}.flags"))
}

pub(super) fn log_path(directory: &Path, member: &str) -> PathBuf {
    directory.join("logs").join(format!("{member}.log"))
}

/// The lock on a sandbox, released on drop. Its file is next to the sandbox's directory, which may be created and
/// deleted under the lock. The file's name begins with a dot, which no sandbox's name does.
pub(super) struct SandboxLock(#[expect(dead_code, reason = "an open file holds its lock")] File);

impl SandboxLock {
    fn lock_path(directory: &Path) -> PathBuf {
        let mut name = std::ffi::OsString::from(".");
        name.push(directory.file_name().unwrap_or_default());
        name.push(".lock");
        directory.with_file_name(name)
    }

    /// Deletes the lock file of a deleted sandbox whose name is never used again.
    pub(super) fn delete_lock_file(directory: &Path) -> Result<(), SandboxError> {
        delete_path(&SandboxLock::lock_path(directory))
    }

    /// Acquires the lock, or returns none if another command has it.
    pub(super) fn try_acquire(directory: &Path) -> Result<Option<SandboxLock>, SandboxError> {
        let path = SandboxLock::lock_path(directory);
        let what = || format!("lock {}", path.display());
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path);
        let file = file.map_err(io_error(what()))?;

        match file.try_lock() {
            Ok(()) => Ok(Some(SandboxLock(file))),
            Err(std::fs::TryLockError::WouldBlock) => Ok(None),
            Err(std::fs::TryLockError::Error(error)) => Err(io_error(what())(error)),
        }
    }
}

/// The user of a sandbox with authentication.
pub(super) const USER: &str = "root";

impl Sandbox {
    pub fn profile(&self) -> Result<Profile> {
        let state = self.load_state()?;
        let path = |below: &str| self.directory.join(below);
        let tls = TlsSettings {
            cacert: Some(path(CA_CERT)),
            cert: Some(path(&cert_path(CLIENT))),
            key: Some(path(&key_path(CLIENT))),
            ..TlsSettings::default()
        };

        let endpoints = state.members.iter().map(|member| Endpoint::parse(&state.client_url(member), state.tls));
        Ok(Profile {
            name: Some(self.name.clone()),
            endpoints: endpoints.collect::<Result<_, _>>()?,
            tls: if state.tls { tls } else { TlsSettings::default() },
            user: state
                .password
                .map(|password| UserCredentials { name: USER.to_owned(), password: SecretText::new(password) }),
            hosts: Some(HostsConfig::Sandbox { name: self.name.clone() }),
            limits: TimeLimits::new(state.timeout, None),
            ..Profile::default()
        })
    }

    /// Returns the flags with which a member starts.
    pub(crate) fn list_flags(&self, member: &str) -> Result<Vec<String>> {
        let state = self.load_state()?;
        Ok(state.etcd_flags(&self.directory, self.find_member(&state, member)?))
    }

    /// Returns the path of the file with a member's additional flags, and the text that it has or would have.
    pub(crate) fn read_flags_file(&self, member: &str) -> Result<(PathBuf, String)> {
        let path = flags_path(&self.directory, member);
        let text = if path.exists() {
            read_text(&path)?
        } else {
            let state = self.load_state()?;
            let flags = state.flags.iter().chain(&self.find_member(&state, member)?.flags);
            flags.map(|flag| format!("{flag}\n")).collect()
        };
        Ok((path, text))
    }

    /// Writes the file that `--profile NAME` reads. Paths in it are relative to the file.
    pub(super) fn write_profile(&self, state: &SandboxState) -> Result<()> {
        let text = toml::Value::String;
        let mut table = toml::Table::new();
        let endpoints = state.members.iter().map(|member| text(state.client_url(member))).collect();
        table.insert("endpoints".to_owned(), toml::Value::Array(endpoints));

        if state.tls {
            let files = [("cacert", CA_CERT.to_owned()), ("cert", cert_path(CLIENT)), ("key", key_path(CLIENT))];
            table.extend(files.map(|(name, path)| (name.to_owned(), text(path))));
        }
        if let Some(password) = &state.password {
            table.insert("user".to_owned(), text(USER.to_owned()));
            table.insert("password".to_owned(), text(password.clone()));
        }
        if let Some(timeout) = state.timeout {
            table.insert("timeout".to_owned(), text(format!("{}ms", timeout.as_millis())));
        }

        let hosts = [("driver", "sandbox"), ("sandbox", self.name())];
        let hosts = hosts.map(|(name, value)| (name.to_owned(), text(value.to_owned())));
        table.insert("hosts".to_owned(), toml::Value::Table(hosts.into_iter().collect()));

        let content = toml::to_string(&table).map_err(Error::internal)?;
        Ok(write_private(&self.directory.join(SANDBOX_PROFILE), content.as_bytes())?)
    }
}

/// The path of the CA certificate in the sandbox's directory.
const CA_CERT: &str = "ca/ca.crt";
const CA_KEY: &str = "ca/ca.key";
/// The name of the client certificate.
const CLIENT: &str = "client";

/// Returns the path of a member's or the client's certificate in the sandbox's directory.
fn cert_path(name: &str) -> String {
    format!("certs/{name}.crt")
}

/// Returns the path of a member's or the client's key in the sandbox's directory.
fn key_path(name: &str) -> String {
    format!("certs/{name}.key")
}

/// Returns a P-256 key, because the handshakes of etcd take much longer with larger curves.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

pub(super) fn create_ca(directory: &Path) -> Result<(), SandboxError> {
    let key = generate_key()?;
    let certificate = ca_params().self_signed(&key)?;
    write_private(&directory.join(CA_CERT), certificate.pem().as_bytes())?;
    write_private(&directory.join(CA_KEY), key.serialize_pem().as_bytes())
}

/// Issues a member's certificate for clients and peers, valid for all its local names.
pub(super) fn issue_server(directory: &Path, member: &str) -> Result<(), SandboxError> {
    let params = CertificateParams::new(["127.0.0.1", "::1", "localhost", member].map(str::to_owned))?;
    issue_certificate(
        directory,
        member,
        params,
        &[ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
    )
}

pub(super) fn issue_client(directory: &Path) -> Result<(), SandboxError> {
    issue_certificate(directory, CLIENT, CertificateParams::default(), &[ExtendedKeyUsagePurpose::ClientAuth])
}

fn issue_certificate(
    directory: &Path,
    name: &str,
    params: CertificateParams,
    usages: &[ExtendedKeyUsagePurpose],
) -> Result<(), SandboxError> {
    // The CA is loaded from its key, so that a member can join long after the start.
    let issuer = Issuer::new(ca_params(), KeyPair::from_pem(&read_text(&directory.join(CA_KEY))?)?);

    let mut params = valid_for_ten_years(params);
    params.distinguished_name = distinguished_name(name);
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = usages.to_vec();

    let key = generate_key()?;
    let certificate = params.signed_by(&key, &issuer)?;
    write_private(&directory.join(cert_path(name)), certificate.pem().as_bytes())?;
    write_private(&directory.join(key_path(name)), key.serialize_pem().as_bytes())
}

/// Makes a member's certificate one that was valid for a year, and expired yesterday. Its key stays.
pub(super) fn expire_certificate(directory: &Path, member: &str) -> Result<()> {
    const DAY: i64 = 86_400_000_000_000;

    let path = directory.join(cert_path(member));
    let own = CertificateFacts::parse_pem(&read_text(&path)?);
    let ca = CertificateFacts::parse_pem(&read_text(&directory.join(CA_CERT))?);
    let keys = PrivateKey::parse_pem(read_text(&directory.join(CA_KEY))?.as_bytes()).unwrap_or_default();

    let end = UtcTimestamp::now().0 - DAY;
    let terms =
        RenewalTerms { not_before: UtcTimestamp(end - 365 * DAY), not_after: UtcTimestamp(end), added_names: &[] };
    let expired = keys.first().and_then(|key| key.renew(own.first()?, ca.first()?, terms));
    let expired = expired.ok_or_else(|| Error::internal("the sandbox's CA has not signed the certificate"))?;

    Ok(write_private(&path, expired.to_pem().as_bytes())?)
}

fn ca_params() -> CertificateParams {
    let mut params = valid_for_ten_years(CertificateParams::default());
    // It outlives its certificates, so that `cert renew` can extend them.
    params.not_after = date_time_ymd(Utc::now().year() + 25, 1, 1);
    params.distinguished_name = distinguished_name("etcdsh sandbox");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign];
    params
}

fn distinguished_name(name: &str) -> rcgen::DistinguishedName {
    let mut distinguished = rcgen::DistinguishedName::new();
    distinguished.push(DnType::CommonName, name);
    distinguished
}

/// Sets the validity to ten years. It also reaches ten years back, because a clock may jump during a drill.
fn valid_for_ten_years(mut params: CertificateParams) -> CertificateParams {
    let day = |days: i64| {
        let date = Utc::now().date_naive() + chrono::TimeDelta::days(days);
        let part = |number: u32| u8::try_from(number).unwrap_or(1);
        date_time_ymd(date.year(), part(date.month()), part(date.day()))
    };
    params.not_before = day(-3650);
    params.not_after = day(3650);
    params
}

/// Creates a directory and its parents.
pub(super) fn make_dir(path: &Path) -> Result<(), SandboxError> {
    let result = DirBuilder::new().recursive(true).mode(0o700).create(path);
    result.map_err(io_error(format!("create the directory {}", path.display())))
}

/// Writes a file atomically: a reader sees the old content or the new content, never a part.
fn write_private(path: &Path, content: &[u8]) -> Result<(), SandboxError> {
    let mut part = path.as_os_str().to_owned();
    part.push(".part");

    let write = || {
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&part)?;
        file.write_all(content)?;
        std::fs::rename(&part, path)
    };
    write().map_err(io_error(format!("write {}", path.display())))
}

pub(super) fn read_text(path: &Path) -> Result<String, SandboxError> {
    std::fs::read_to_string(path).map_err(io_error(format!("read {}", path.display())))
}

/// Opens a log file for appending.
pub(super) fn open_log(path: &Path) -> Result<File, SandboxError> {
    let opened = OpenOptions::new().append(true).create(true).mode(0o600).open(path);
    opened.map_err(io_error(format!("open the log {}", path.display())))
}

/// Deletes a file, or a directory with its content. A missing path is not an error.
pub(super) fn delete_path(path: &Path) -> Result<(), SandboxError> {
    let removed = if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(io_error(format!("delete {}", path.display()))(error))
        }
        _ => Ok(()),
    }
}

pub(super) fn rename_path(from: &Path, to: &Path) -> Result<(), SandboxError> {
    std::fs::rename(from, to).map_err(io_error(format!("move {} to {}", from.display(), to.display())))
}

/// Copies a directory with its content.
pub(super) fn copy_dir(from: &Path, to: &Path) -> Result<(), SandboxError> {
    make_dir(to)?;
    let what = || format!("copy {}", from.display());
    for entry in std::fs::read_dir(from).map_err(io_error(what()))? {
        let entry = entry.map_err(io_error(what()))?;
        let target = to.join(entry.file_name());
        if entry.file_type().map_err(io_error(what()))?.is_dir() {
            copy_dir(&entry.path(), &target)?;
        } else {
            std::fs::copy(entry.path(), target).map_err(io_error(what()))?;
        }
    }
    Ok(())
}
