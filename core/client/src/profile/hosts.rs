//! `hosts` in a profile: access to the members' machines and processes. It is a nested record, so no flag or variable sets it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::args::{Args, BadArgument, complete_args};
use crate::units::ElapsedTime;
use crate::value::{Record, Value};

crate::choice! {
    /// Driver that starts and stops a member's process.
    pub enum DriverKind {
        /// A systemd unit.
        Systemd = "systemd",
        /// A static pod, which a kubelet runs from its manifest folder.
        StaticPod = "static_pod",
        /// A member of a sandbox.
        Sandbox = "sandbox",
    }
}

/// Default fileCheckFrequency of a kubelet.
const FILE_CHECK: Duration = Duration::from_secs(20);

crate::args! {
    /// Settings of `hosts`, for all members, and of `hosts.members.NAME`, for one.
    pub struct HostSettings() {
        /// Driver of the process: systemd, static_pod or sandbox.
        driver: Option<DriverKind>,
        /// SSH destination of the machine; by default this machine.
        host: Option<String>,
        /// Run commands on that machine with sudo, which must not ask for a password.
        sudo: bool,
        /// Name of the systemd unit.
        unit: Option<String>,
        /// Data dir on that machine.
        data_dir: Option<String>,
        /// WAL dir on that machine, if it is not in the data dir.
        wal_dir: Option<String>,
        /// Environment file of the unit for start settings; by default a file below /run.
        env_file: Option<String>,
        /// Drop-in folder of the unit; by default the one below /run.
        drop_in_dir: Option<String>,
        /// Manifest file of the static pod on that machine.
        manifest: Option<String>,
        /// The kubelet's fileCheckFrequency; by default 20s.
        file_check: Option<ElapsedTime>,
        /// Log file of etcd, if the log is neither in the journal nor in the kubelet's log folder.
        log: Option<String>,
        /// The member's peer URLs.
        peer_urls: Vec<String>,
        /// Sandbox of the members; by default the one with the profile's name.
        sandbox: Option<String>,
    }
}

/// Access to the members' hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostsConfig {
    /// All members belong to a sandbox.
    Sandbox {
        /// Name of the sandbox.
        name: String,
    },
    /// Hosts by member name.
    Members(BTreeMap<String, MemberHost>),
}

/// Host of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberHost {
    /// SSH destination of the machine; `None` for this machine.
    pub host: Option<String>,
    /// Run commands there with sudo.
    pub sudo: bool,
    /// Data dir on that machine.
    pub data_dir: String,
    /// WAL dir on that machine, if it is not in the data dir.
    pub wal_dir: Option<String>,
    /// The member's peer URLs, if configured.
    pub peer_urls: Option<Vec<String>>,
    /// Log file, if it is not in the default place.
    pub log: Option<String>,
    /// Process manager that runs etcd.
    pub runs: ProcessManager,
}

/// Process manager that runs a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProcessManager {
    /// A systemd unit.
    Unit {
        /// Name of the unit, with its suffix.
        unit: String,
        /// Environment file for start settings.
        env_file: Option<String>,
        /// Drop-in folder of the unit.
        drop_ins: Option<String>,
    },
    /// A kubelet, which runs a static pod.
    Manifest {
        /// Path of the manifest.
        path: String,
        /// Time until the kubelet notices a removed manifest, at most.
        file_check: Duration,
    },
}

/// Path below `hosts`, and the error there.
type HostsError = (String, BadArgument);

/// Reads `hosts` of a profile.
pub(super) fn read_hosts(hosts: &Value, profile: Option<&str>) -> Result<HostsConfig, HostsError> {
    let all = || "hosts".to_owned();
    let mut record = read_record(hosts).map_err(|error| (all(), error.for_argument("hosts")))?;
    let members = record.remove("members").unwrap_or_default();
    let common = read_settings(record.clone()).map_err(|error| (all(), error))?;
    if common.driver == Some(DriverKind::Sandbox) {
        return read_sandbox(common, &members, profile).map_err(|error| (all(), error));
    }
    let members = match members {
        Value::Null => Record::new(),
        other => self::read_record(&other).map_err(|error| (all(), error.for_argument("members")))?,
    };
    let mut read = BTreeMap::new();
    for (name, member) in members.iter() {
        let place = || format!("hosts.members.{name}");
        let merged = merge_member(&record, member).map_err(|error| (place(), error.for_argument(name)))?;
        let host = read_settings(merged).and_then(build_member_host).map_err(|error| (place(), error))?;
        read.insert(name.to_owned(), host);
    }
    Ok(HostsConfig::Members(read))
}

fn read_sandbox(common: HostSettings, members: &Value, profile: Option<&str>) -> Result<HostsConfig, BadArgument> {
    if *members != Value::Null {
        let help = "remove members: a sandbox knows its own";
        return Err(BadArgument::invalid("members", "cannot be combined with the driver sandbox", help));
    }
    let name = common.sandbox.or_else(|| profile.map(str::to_owned)).ok_or_else(|| {
        BadArgument::invalid("sandbox", "is missing, and the profile has no name", "set it to the name of the sandbox")
    })?;
    Ok(HostsConfig::Sandbox { name })
}

fn read_record(value: &Value) -> Result<Record, BadArgument> {
    value.as_record().cloned().ok_or_else(|| BadArgument::Type {
        name: None,
        expected: "a record".to_owned(),
        found: value.type_name().to_owned(),
    })
}

/// Merges the settings of one member over those for all members.
fn merge_member(common: &Record, member: &Value) -> Result<Record, BadArgument> {
    let mut merged = common.clone();
    for (name, value) in read_record(member)?.into_iter().filter(|(_, value)| *value != Value::Null) {
        merged.insert(name, value);
    }
    Ok(merged)
}

fn read_settings(record: Record) -> Result<HostSettings, BadArgument> {
    HostSettings::read(complete_args(&[HostSettings::PARAMS], record, &|path| path.into())?)
}

fn build_member_host(settings: HostSettings) -> Result<MemberHost, BadArgument> {
    let HostSettings { driver, host, unit, data_dir, wal_dir, env_file, drop_in_dir, manifest, .. } = settings;
    let HostSettings { log, peer_urls, file_check, sudo, .. } = settings;
    let runs = match driver {
        None => return Err(missing_setting("driver", "set it to systemd, static_pod or sandbox")),
        Some(DriverKind::Sandbox) => {
            let help = "set the driver sandbox for all members, directly under hosts";
            return Err(BadArgument::invalid("driver", "cannot be sandbox for a single member", help));
        }
        Some(DriverKind::Systemd) => {
            let unit =
                unit.ok_or_else(|| missing_setting("unit", "set it to the unit that runs etcd, such as etcd"))?;
            let (env_file, drop_ins) =
                (check_remote_path("env_file", env_file)?, check_remote_path("drop_in_dir", drop_in_dir)?);
            ProcessManager::Unit { unit: check_unit_name(unit)?, env_file, drop_ins }
        }
        Some(DriverKind::StaticPod) => ProcessManager::Manifest {
            path: check_remote_path("manifest", manifest)?.ok_or_else(|| {
                missing_setting(
                    "manifest",
                    "set it to the static pod's file, such as /etc/kubernetes/manifests/etcd.yaml",
                )
            })?,
            file_check: file_check.map_or(FILE_CHECK, ElapsedTime::to_duration),
        },
    };
    let data_dir = check_remote_path("data_dir", data_dir)?;
    let data_dir =
        data_dir.ok_or_else(|| missing_setting("data_dir", "set it to etcd's --data-dir, such as /var/lib/etcd"))?;
    // The default WAL dir moves with the data dir, so it is not treated as a separate one.
    let wal_dir = check_remote_path("wal_dir", wal_dir)?.filter(|wal| *wal != format!("{data_dir}/member/wal"));
    if wal_dir.as_ref() == Some(&data_dir) {
        let help = "set it to etcd's --wal-dir, or remove it if etcd has none";
        return Err(BadArgument::invalid("wal_dir", "is the same as data_dir", help));
    }
    let (host, peer_urls, log) =
        (host.map(check_ssh_destination).transpose()?, check_peer_urls(&peer_urls)?, check_remote_path("log", log)?);
    Ok(MemberHost { host, sudo, data_dir, wal_dir, peer_urls, log, runs })
}

fn missing_setting(name: &str, help: &str) -> BadArgument {
    BadArgument::invalid(name, "is missing", help)
}

/// Checks an SSH destination. It becomes one argument of ssh, where a leading dash would make it a flag.
fn check_ssh_destination(host: String) -> Result<String, BadArgument> {
    let odd = |letter: char| letter.is_whitespace() || letter.is_control() || matches!(letter, '\'' | '"' | '\\' | '`');
    if host.is_empty() || host.starts_with('-') || host.contains(odd) {
        let help = "set it to user@host, host, or a name from the SSH configuration";
        return Err(BadArgument::invalid("host", format!("is {host:?}, which is not a valid SSH destination"), help));
    }
    Ok(host)
}

/// Checks a unit name. It becomes part of a path and an argument of systemctl.
fn check_unit_name(unit: String) -> Result<String, BadArgument> {
    let fits = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_' | '.' | '@' | ':' | '\\');
    if unit.is_empty() || unit.starts_with(['-', '.']) || !unit.chars().all(fits) {
        let help = "use a name such as etcd or etcd.service";
        return Err(BadArgument::invalid("unit", format!("is {unit:?}, which is not a valid unit name"), help));
    }
    Ok(if unit.ends_with(".service") { unit } else { format!("{unit}.service") })
}

/// Checks a path on the member's machine. It must be absolute, since this machine's folders do not apply there.
fn check_remote_path(name: &str, path: Option<String>) -> Result<Option<String>, BadArgument> {
    let Some(path) = path else { return Ok(None) };
    let plain = path.trim_end_matches('/');
    let steps = || plain.split('/').skip(1);
    if !plain.starts_with('/')
        || steps().any(|step| matches!(step, "" | "." | ".."))
        || plain.contains(char::is_control)
    {
        let help = "use an absolute path on the member's machine";
        return Err(BadArgument::invalid(name, format!("is {path:?}, which is not an absolute path"), help));
    }
    Ok(Some(plain.to_owned()))
}

fn check_peer_urls(urls: &[String]) -> Result<Option<Vec<String>>, BadArgument> {
    if urls.is_empty() {
        return Ok(None);
    }
    crate::endpoint::parse_peer_urls(urls).map(Some)
}
