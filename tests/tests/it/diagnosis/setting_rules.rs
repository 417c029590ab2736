//! The validation of settings, compared with real servers.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};

use etcdsh_core::host::{
    EtcdSettings, KNOWN_SETTINGS, KnownSetting, SettingKind, convert_setting_value, find_exact_setting,
    variable_for_flag,
};
use etcdsh_core::releases::SettingOrigin;
use etcdsh_core::version::Version;
use etcdsh_tests::{EtcdPrograms, list_etcd_releases, wait_until};

/// The sockets are files in the working directory.
pub(super) const MEMBER: [(&str, &str); 7] = [
    ("name", "a"),
    ("data-dir", "data"),
    ("listen-client-urls", "unix://client:1"),
    ("advertise-client-urls", "unix://client:1"),
    ("listen-peer-urls", "unix://peer:1"),
    ("initial-advertise-peer-urls", "unix://peer:1"),
    ("initial-cluster", "a=unix://peer:1"),
];
const CONFIG_FILE: &str = "etcd.yml";

/// Flags and variables with spaces between them, and after a `|` the lines of a config file.
const MISTAKES: [&str; 18] = [
    "--listen-metrics-urls=http://infra1:0",
    "--pre-vote true",
    "--max-wals=7 Restart=always",
    "ETCD_QUOTA_BACKEND_BYTES=$((8*1024*1024*1024))",
    "ETCD_INITIAL_CLUSTER_STATE=Existing",
    "|client-transport-security:|  client-cert-auth: \"false\"",
    "ETCD_QUOTA_BACKEND_BYTES=8GB",
    "ETCD_AUTO_COMPACTION_RETENTION=1d",
    "ETCD_HEARTBEAT_INTERVAL=201",
    "--election-timeout=50001",
    "--max-wals=3 ETCD_MAX_WALS=3",
    "--quota-backend-byte=1",
    "--warning-apply-duration=1s",
    "ETCD_QUOTA_BACKEND_BYTE=x ETCD_HEARTBEAT_INTERVAL=200 ETCD_AUTO_COMPACTION_MODE=revision ETCD_AUTO_COMPACTION_RETENTION=1h",
    "--heartbeat-interval=500 ETCD_HEARTBEAT_INTERVAL=x|max-wal: x",
    "|auto-compaction-retention: 1h",
    "|auto-compaction-mode: periodic|auto-compaction-retention: 1",
    "|grpc-keepalive-timeout: 20s",
];

const RARE_CASES: [&str; 83] = [
    "--listen-metrics-urls=http://:0",
    "--listen-metrics-urls=http://localhost:0",
    "--tls-min-version=TLS1.3 --cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "--tls-min-version=TLS1.3 --tls-max-version=TLS1.2",
    "--feature-gates=LeaseCheckpointPersist=true",
    "--feature-gates=LeaseCheckpointPersist=true,LeaseCheckpoint=true",
    "--experimental-enable-lease-checkpoint-persist",
    "--discovery-srv=example.invalid",
    "|logger: ''",
    "|auto-compaction-mode: ''",
    "|max-wals: 5|\t|max-snapshots: 5",
    "|max-wals: 5|\t# why",
    "|note: {{ x }}",
    "|initial-cluster-token: 'a'# why|log-outputs: [stderr]# why",
    "|initial-cluster-token: \"it\\'s\"",
    "|peer-transport-security: {allowed-cn: [a]}",
    "|peer-transport-security: {allowed-cn: a}",
    "|peer-transport-security: {allowed-hostname: [a]}",
    "--max-wals=",
    "--max-wals",
    "--pre-vote= --",
    "--pre-vote --",
    "--initial-cluster-token --pre-vote",
    "\u{2013}max-wals=3",
    "ETCD_MAX_WALS=3;",
    "--feature-gates=InitialCoruptCheck=true",
    "--feature-gates=InitialCorruptCheck",
    "--feature-gates=InitialCorruptCheck=true --experimental-initial-corrupt-check",
    "--enable-log-rotation",
    "--enable-log-rotation --log-outputs=etcd.log",
    "--listen-metrics-urls=http://{host}:1",
    "--listen-metrics-urls=127.0.0.1:1",
    "--listen-metrics-urls=http://127.0.0.1:1/",
    "|initial-cluster-token: 12345",
    "|initial-cluster-token: no",
    "|initial-cluster-token: 2024-01-01|Max-Wals: 3",
    "|initial-cluster-state: Existing",
    "|peer-transport-security:",
    "|client-transport-security:|socket-options:|  reuse-port: false",
    "|cert-file: 1|proxy-failure-wait: 5000",
    "--election-timeout=50000",
    "--election-timeout=499",
    "--max-wals=3 ETCD_MAX_WALS=",
    "--max-wals=010 --max-snapshots=1_0 --snapshot-count=0x10 --quota-backend-bytes=+5 ETCD_MAX_TXN_OPS=",
    "--max-wals=08",
    "--max-wals=+5",
    "--max-wals=1e1",
    "--max-concurrent-streams=4294967296",
    "--quota-backend-bytes=9223372036854775808",
    "--grpc-keepalive-timeout=1h.5m3µs",
    "--grpc-keepalive-timeout=1H",
    "--auto-compaction-retention=-1h",
    "--auto-compaction-retention=1.5",
    "--auto-compaction-mode=Periodic",
    "--log-level=INFO",
    "--log-level=warning",
    "--log-outputs=default,stderr",
    "--logger=zap --log-outputs=stdout,stderr",
    "--logger=capnslog",
    "--pre-vote=yes",
    "--tls-min-version=1.2",
    "--experimental-max-wals=3",
    "--max-retry-attempts=3",
    "--feature-gates=PriorityRequest=true",
    "--experimental-compaction-batch-limit=5 --compaction-batch-limit=5",
    "ETCD_EXPERIMENTAL_COMPACTION_BATCH_LIMIT=5 ETCD_COMPACTION_BATCH_LIMIT=5",
    "ETCD_max_wals=x ETCD_PROXY=off",
    "--max-wals=x|",
    "--max-wal=3|",
    "--log-level=x --auto-compaction-retention=1d|",
    "|experimental-compaction-batch-limit: 5|compaction-batch-limit: 5",
    "|max-wals: 1e1|max-snapshots: 5.0|pre-vote: yes|max-txn-ops:|snapshot-count: 1_000 # few",
    "|max-wals: x|max-wals: 4",
    "|max-wals: '5'",
    "|max-wals: 1.5",
    "|max-wals:5",
    "|max-wals: 5|  max-snapshots: 5",
    "|pre-vote: 'true'",
    "|log-outputs: stderr",
    "|log-outputs:|- stderr",
    "|auto-compaction-retention: '0'",
    "|auto-compaction-retention: 0",
    "|heartbeat-interval: 500",
];

/// Returns whether a server gets so far that it answers its peers.
fn is_started(command: &mut Command, directory: &Path) -> bool {
    let mut server = command.current_dir(directory).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let is_started = wait_until("etcd answers or exits", || {
        if server.try_wait().unwrap().is_some() {
            return Ok(false);
        }

        let ask = || {
            let mut socket = UnixStream::connect(directory.join("peer:1"))?;
            socket.write_all(b"GET /version HTTP/1.0\r\n\r\n")?;
            socket.read_exact(&mut [0])
        };
        ask().map(|()| true).map_err(|error| error.to_string())
    });

    server.kill().unwrap();
    server.wait().unwrap();
    is_started
}

/// Describes the difference, if the validation judges a case differently than the server.
fn compare_case(tools: &EtcdPrograms, case: &str) -> Option<String> {
    let directory = tempfile::tempdir().unwrap();
    let (line, lines) = case.split_once('|').map_or((case, None), |(line, lines)| (line, Some(lines)));
    let (variables, flags): (Vec<_>, Vec<_>) = line.split_whitespace().partition(|word| word.starts_with("ETCD_"));
    let variables = variables.iter().filter_map(|word| word.split_once('='));
    let variables: Vec<_> = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();

    let member = MEMBER.map(|(name, value)| format!("{name}: {value}\n")).concat();
    let file = lines.map(|lines| format!("{member}{}\n", lines.replace('|', "\n")));
    let member_flags = match &file {
        Some(text) => {
            std::fs::write(directory.path().join(CONFIG_FILE), text).unwrap();
            vec![format!("--config-file={CONFIG_FILE}")]
        }
        None => MEMBER.map(|(name, value)| format!("--{name}={value}")).to_vec(),
    };
    let words: Vec<_> = member_flags.iter().map(String::as_str).chain(flags).collect();

    let settings = EtcdSettings::from_parts(&words, &variables, file.as_deref().map(|text| (CONFIG_FILE, text)));
    let problems = settings.list_problems(Version::parse(&tools.version));
    let is_refused = problems.iter().any(|problem| problem.is_fatal);

    let mut command = Command::new(tools.program("etcd"));
    command.args(&words).env_clear().env("GOMAXPROCS", "1").envs(variables);
    let is_started = is_started(&mut command, directory.path());
    (is_started == is_refused).then(|| format!("{} with {case}: started is {is_started}, {problems:?}", tools.version))
}

fn check_cases(cases: &[impl AsRef<str>]) {
    let servers = list_etcd_releases();
    let mut differences = Vec::new();
    for tools in &servers {
        differences.extend(cases.iter().filter_map(|case| compare_case(tools, case.as_ref())));
    }
    assert!(!servers.is_empty() && differences.is_empty(), "{differences:#?}");
}

#[test]
fn common_mistakes_are_refused_if_etcd_rejects_them() {
    check_cases(&MISTAKES);
}

#[test]
#[ignore = "slow"]
fn rare_spellings_are_refused_if_etcd_rejects_them() {
    check_cases(&RARE_CASES);
}

/// Lists the cases for one name of a tuning setting: its default as it is converted, zero, and a wrong value.
fn list_tuning_cases(known: &KnownSetting, name: &str) -> Vec<String> {
    let Some(default) = known.default else { return Vec::new() };
    let convert = |origin| convert_setting_value(name, default, origin).unwrap();

    let mut cases = vec![
        format!("--{name}={}", convert(SettingOrigin::Flag)),
        format!("|{name}: {}", convert(SettingOrigin::File)),
        format!("|{name}: x"),
    ];
    // Any word is the name of a log file.
    if known.kind != SettingKind::List {
        cases.push(format!("{}=x", variable_for_flag(name)));
    }
    if matches!(known.kind, SettingKind::Number { .. } | SettingKind::Duration) {
        cases.push(format!("--{name}=0"));
    }
    if matches!(known.kind, SettingKind::Number { .. }) {
        cases.push(format!("--{name}=-1"));
    }
    cases
}

#[test]
#[ignore = "slow"]
fn every_setting_has_the_type_of_the_table() {
    let mut cases = Vec::new();
    for known in KNOWN_SETTINGS {
        for name in known.list_names() {
            if known.is_tuning {
                cases.extend(list_tuning_cases(known, &name));
            } else if matches!(known.kind, SettingKind::Switch | SettingKind::Number { .. }) {
                cases.push(format!("{}=x", variable_for_flag(&name)));
                cases.push(format!("|{name}: x"));
            } else {
                cases.push(format!("|{name}: 1"));
            }
        }
    }
    check_cases(&cases);
}

#[test]
fn the_table_has_every_flag_in_the_help() {
    for tools in list_etcd_releases() {
        let flags = super::releases::list_flags(&tools);
        let is_missing = |flag: &&String| find_exact_setting(flag).is_none();

        let missing: Vec<_> = flags.iter().filter(|flag| !flag.is_empty()).filter(is_missing).collect();
        assert!(flags.len() > 60 && missing.is_empty(), "{}: {missing:?}", tools.version);
    }
}
