use rstest::rstest;

use super::text::EnvDialect::{Docker, Shell, Systemd};
use super::text::FileFormat::{Config, FlagLines, Manifest, Unit, Variables};
use super::*;

const ENV: FileFormat = Variables(Systemd);
const POD: &str = "metadata:
  annotations:
    kubeadm.kubernetes.io/etcd.advertise-client-urls: https://a:1
spec:
  containers:
  - name: sidecar
    args:
    - --max-wals=1
  - command:
    - etcd
    - --data-dir=/d
    - \"--max-wals=3\" # few
    - --log-level
    - info
    env:
    - name: ETCD_ROOT_PASSWORD
      value: hunter2
    - name: ETCD_MAX_SNAPSHOTS
      value: '4' # too
    livenessProbe:
      exec:
        command:
        - etcdctl
        - --max-txn-ops=1
";

/// The files are named after their positions. An empty unit is our drop-in, and one with `[Install]` is a package's.
fn build_files(texts: &[(FileFormat, &str)]) -> SettingFiles {
    let mut files = Vec::new();
    for (at, (format, text)) in texts.iter().enumerate() {
        let mut file = SettingsFile::new(&format!("/{at}"), *format, Some(text.as_bytes()));
        if *format == Unit && text.is_empty() {
            file.role = FileRole::Override;
        } else if text.contains("[Install]") {
            file.role = FileRole::Packaged;
        }
        files.push(file);
    }

    let sources = SettingSources { files, ..SettingSources::default() };
    SettingFiles { member: "a".to_owned(), by: "a unit".to_owned(), sources, next: EtcdSettings::default() }
}

/// Parses edits such as `max-wals=7 log-level`.
fn parse_edits(line: &str) -> Vec<SettingEdit> {
    let parse = |word: &str| match word.split_once('=') {
        Some((name, value)) => SettingEdit { name: name.to_owned(), value: Some(value.to_owned()) },
        None => SettingEdit { name: word.to_owned(), value: None },
    };
    line.split(' ').map(parse).collect()
}

/// Returns the texts that the stored change gives, and checks that the same edits then change nothing.
fn edit_texts(texts: &[(FileFormat, &str)], line: &str) -> Vec<String> {
    let edits = parse_edits(line);
    let mut files = build_files(texts);
    let plan = files.plan_edits(&edits).unwrap_or_else(|error| panic!("{line} in {texts:?}: {error}"));

    for file in &mut files.sources.files {
        file.text = plan.change.edit_text(&file.path, &file.text);
    }
    assert!(files.plan_edits(&edits).unwrap().change.is_empty(), "{line} in {texts:?}");
    files.sources.files.into_iter().map(|file| file.text).collect()
}

#[rstest]
#[case(ENV, "# c\nETCD_MAX_WALS=\"3\"\nA=b\n", "max-wals=7", "# c\nETCD_MAX_WALS=\"7\"\nA=b\n")]
#[case(ENV, "ETCD_MAX_WALS=1\r\n ETCD_MAX_WALS = 2 \r\n", "max-wals=7", "ETCD_MAX_WALS=1\r\n ETCD_MAX_WALS = 7 \r\n")]
#[case(ENV, "ETCD_MAX_WALS=1\nA=b\n  ETCD_MAX_WALS=2\\\n3\n#ETCD_MAX_WALS=4\n", "max-wals", "A=b\n#ETCD_MAX_WALS=4\n")]
#[case(ENV, "A=b\r\nB=c", "quota-backend-bytes=8GiB", "A=b\r\nB=c\r\nETCD_QUOTA_BACKEND_BYTES=8589934592\r\n")]
#[case(ENV, "\u{feff}ETCD_MAX_WALS=1\n", "max-wals=7", "\u{feff}ETCD_MAX_WALS=1\nETCD_MAX_WALS=7\n")]
#[case(
    ENV,
    "A=\"\nETCD_MAX_WALS=1\n\"\nB=c\\\n",
    "max-wals=7",
    "A=\"\nETCD_MAX_WALS=1\n\"\nB=c\\\n\nETCD_MAX_WALS=7\n"
)]
#[case(ENV, "ETCD_MAX_WALS=7 # part of it\n", "max-wals=7", "ETCD_MAX_WALS=7\n")]
#[case(
    ENV,
    "ETCD_AUTO_COMPACTION_RETENTION=24h\n",
    "auto-compaction-retention=1d",
    "ETCD_AUTO_COMPACTION_RETENTION=24h\n"
)]
#[case(
    Variables(Shell),
    "export ETCD_MAX_WALS=3 # few\n",
    "max-wals=7 log-level=warn",
    "export ETCD_MAX_WALS=7 # few\nexport ETCD_LOG_LEVEL=warn\n"
)]
#[case(Variables(Docker), "\u{feff}ETCD_MAX_WALS=\"7\"\n", "max-wals=7", "\u{feff}ETCD_MAX_WALS=7\n")]
#[case(Config, "\u{feff}max-wals: 3 # few\r\nname: a\r\n", "max-wals=7", "\u{feff}max-wals: 7 # few\r\nname: a\r\n")]
#[case(Config, "max-wals: 1\nlog-outputs:\n- a\n- b\n# c\n'max-wals': 2\n", "max-wals log-outputs", "# c\n")]
#[case(Config, "cipher-suites: [\n  A,\n  B\n]\nname: a\n", "cipher-suites=C", "cipher-suites: ['C']\nname: a\n")]
#[case(
    ENV,
    "ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME=1h\nETCD_CORRUPT_CHECK_TIME=1h\n",
    "corrupt-check-time=1h",
    "ETCD_CORRUPT_CHECK_TIME=1h\n"
)]
#[case(Config, "---\n  name: a", "max-wals=7", "---\n  name: a\n  max-wals: 7\n")]
#[case(
    Config,
    "peer-transport-security:\n    cert-file: /a\nname: a\n",
    "peer-cert-file peer-auto-tls=true auto-tls=true",
    "name: a\npeer-transport-security:\n  auto-tls: true\nclient-transport-security:\n  auto-tls: true\n"
)]
#[case(
    FlagLines,
    "--max-wals\n3\n--log-level=info\n",
    "max-wals=7 log-level max-txn-ops=9",
    "--max-wals=7\n--max-txn-ops=9\n"
)]
#[case(
    Unit,
    "[Service]\nExecStart=/etcd \\\n  --max-wals 3 \\\n# c\n  --name=a\nUser=e\n",
    "max-wals=7 log-level=warn",
    "[Service]\nExecStart=/etcd \\\n  --max-wals=7 \\\n# c\n  --name=a --log-level=warn\nUser=e\n"
)]
#[case(
    Unit,
    "[Service]\r\nExecStart=/etcd \\\r\n --name=a \\\r\n \"--max-wals=3\"\r\n",
    "log-level=warn max-wals",
    "[Service]\r\nExecStart=/etcd \\\r\n --name=a \\\r\n --log-level=warn\r\n"
)]
#[case(
    Unit,
    "[Service]\nExecStart=/etcd --max-wals=x --max-wals=3\nEnvironment=ETCD_MAX_WALS=1\n",
    "max-wals=7",
    "[Service]\nExecStart=/etcd --max-wals=7\n"
)]
#[case(
    Unit,
    "[Service]\nEnvironment=\"ETCD_MAX_WALS=1\" ETCD_NAME='a b' ETCD_LOG_LEVEL=info\nExecStart=/etcd\n",
    "max-wals=7 log-level max-txn-ops=9",
    "[Service]\nEnvironment=\"ETCD_MAX_WALS=7\" ETCD_NAME='a b'\nEnvironment=ETCD_MAX_TXN_OPS=9\nExecStart=/etcd\n"
)]
#[case(
    Unit,
    "[Service]\nExecStart=/bin/sh -c \"/etcd --name=\\\"a\\\" --max-wals=3\"\n",
    "max-wals=7 log-level=warn",
    "[Service]\nExecStart=/bin/sh -c \"/etcd --name=\\\"a\\\" --max-wals=7 --log-level=warn\"\n"
)]
#[case(
    Unit,
    "[Service]\nExecStart=/usr/bin/docker run --name e img /bin/etcd --name a\n",
    "name=b",
    "[Service]\nExecStart=/usr/bin/docker run --name e img /bin/etcd --name=b\n"
)]
#[case(Variables(Shell), "ETCD_MAX_WALS=6;ETCD_NAME=a\n", "max-wals=7", "ETCD_MAX_WALS=7;ETCD_NAME=a\n")]
#[case(Variables(Shell), "ETCD_NAME=$(uname -n)\nETCD_MAX_WALS=6\n", "max-wals", "ETCD_NAME=$(uname -n)\n")]
#[case(Config, "name: a\n...\n", "socket-reuse-port=true", "name: a\nsocket-options:\n  reuse-port: true\n...\n")]
#[case(Config, "cert-file: /a\nname: a\n", "cert-file=/b", "name: a\nclient-transport-security:\n  cert-file: '/b'\n")]
#[case(
    Unit,
    "[Service]\nExecStart=/etcd \"--max-wals\" \"3\"\n",
    "max-wals=7",
    "[Service]\nExecStart=/etcd \"--max-wals=7\"\n"
)]
#[case(
    Unit,
    "[Service]\nExecStart=/bin/sh -c 'exec /etcd --name a >>/log 2>&1'\n",
    "max-wals=7",
    "[Service]\nExecStart=/bin/sh -c 'exec /etcd --name a --max-wals=7 >>/log 2>&1'\n"
)]
fn only_the_definition_changes(#[case] format: FileFormat, #[case] old: &str, #[case] line: &str, #[case] new: &str) {
    assert_eq!(edit_texts(&[(format, old)], line), [new]);
}

#[rstest]
#[case("max-wals=7", "\"--max-wals=3\"", "\"--max-wals=7\"")]
#[case("log-level=warn", "- info", "- \"warn\"")]
#[case("log-level", "    - --log-level\n    - info\n", "")]
#[case("max-txn-ops=9", "- info\n", "- info\n    - --max-txn-ops=9\n")]
#[case("max-snapshots=7", "'4'", "\"7\"")]
#[case("max-snapshots", "    - name: ETCD_MAX_SNAPSHOTS\n      value: '4' # too\n", "")]
fn manifest_is_edited_in_the_container_of_etcd(
    #[case] line: &str,
    #[case] old: &str,
    #[case] new: &str,
    #[values("\n", "\r\n")] line_end: &str,
) {
    let edited = edit_texts(&[(Manifest, &POD.replace('\n', line_end))], line);
    assert_eq!(edited, [POD.replace(old, new).replace('\n', line_end)]);
}

#[rstest]
#[case("max-wals=7", "", "ARGS=\"--log-level=info\"\nETCD_MAX_WALS=7\n")]
#[case("log-level=warn", "", "ARGS=\"--log-level=warn\"\n")]
#[case("log-level", "", "ARGS=\"\"\n")]
#[case("max-wals", "[Service]\nEnvironment=ETCD_MAX_WALS=\n", "ARGS=\"--log-level=info\"\n")]
#[case(
    "max-txn-ops=9",
    "[Service]\nExecStart=\nExecStart=/etcd --max-txn-ops=9 $ARGS\n",
    "ARGS=\"--log-level=info\"\n"
)]
fn unit_of_a_package_is_overridden(#[case] line: &str, #[case] drop_in: &str, #[case] variables: &str) {
    let unit = "[Service]\nEnvironment=ETCD_MAX_WALS=3\nExecStart=/etcd --max-txn-ops=1 $ARGS\n[Install]\n";
    let texts = [(Unit, unit), (Unit, ""), (ENV, "ARGS=\"--log-level=info\"\n")];
    assert_eq!(edit_texts(&texts, line), [unit, drop_in, variables]);
}

#[test]
fn config_file_gets_a_setting_and_unset_reaches_every_file() {
    let unit = "[Service]\nExecStart=/etcd --config-file=/2 --max-wals=1\n";
    let texts = [(Unit, unit), (ENV, "ETCD_MAX_WALS=2\n"), (Config, "name: a\n")];

    assert_eq!(edit_texts(&texts, "max-wals=7"), [unit, "ETCD_MAX_WALS=2\n", "name: a\nmax-wals: 7\n"]);
    assert_eq!(edit_texts(&texts, "max-wals"), ["[Service]\nExecStart=/etcd --config-file=/2\n", "", "name: a\n"]);
}

#[test]
fn unset_ends_the_problem_of_a_variable_beside_a_config_file() {
    let mut files = build_files(&[(ENV, "ETCD_MAX_WALS=2\n"), (Config, "name: a\n")]);
    let variables = [("ETCD_MAX_WALS".to_owned(), "2".to_owned())];
    files.next = EtcdSettings::from_parts(&[], &variables, Some(("/1", "name: a\n")));

    assert_eq!(files.next.list_problems(None).len(), 1);
    assert_eq!(files.plan_edits(&parse_edits("max-wals")).unwrap().settings.list_problems(None), []);
}

#[rstest]
#[case(ENV, "E\0T\0", "max-wals", "UTF-16")]
#[case(FileFormat::Unit, "[Service]\nExecStart=/bin/etcd '--max-wals' 3\n", "max-wals=7", "no safe edit")]
#[case(ENV, "A=\"open\n", "max-wals=7", "quotes")]
#[case(Variables(Shell), "export ETCD_MAX_WALS=3 ETCD_NAME=a\n", "max-wals", "no safe edit")]
#[case(Variables(Shell), "if true; then\n ETCD_MAX_WALS=3\nfi\n", "max-wals", "no safe edit")]
#[case(Variables(Shell), "ETCD_MAX_WALS=3\nETCD_MAX_SNAPSHOTS=$ETCD_MAX_WALS\n", "max-wals=7", "no safe edit")]
#[case(Variables(Shell), "ETCD_MAX_WALS=3\n. /etc/more.env\n", "max-wals=7", "no safe edit")]
#[case(Config, "name: a\n", "raft-read-timeout=9s", "ignores")]
#[case(Unit, "[Service]\nExecStart=/bin/env ETCD_CONFIG_FILE=/c /etcd --name=a\n", "max-wals=7", "start command")]
#[case(Variables(Shell), "ETCD_MAX_WALS=3; ulimit -n 9\n", "max-wals", "no safe edit")]
#[case(Config, "{\"name\": \"a\"}", "max-wals=7", "one setting per line")]
#[case(Config, "name: a: b\n", "max-wals=7", "not valid YAML")]
#[case(Config, "max-wals: &n 3\nmax-snapshots: *n\n", "max-wals=7", "no safe edit")]
#[case(Unit, "[Service]\nExecStart=/etcd --name=a\n", "log-outputs=$HOME", "expanded")]
#[case(Manifest, "spec:\n  containers:\n  - command: [etcd, --max-wals=3]\n", "max-wals=7", "on its own line")]
fn unsafe_edit_is_refused(#[case] format: FileFormat, #[case] text: &str, #[case] line: &str, #[case] cause: &str) {
    let error = SettingFiles::from_texts("a", &[("/0", format, text)]).plan_edits(&parse_edits(line)).unwrap_err();
    assert!(error.to_string().contains(cause), "{error}");
}

#[rstest]
#[case("#!/bin/sh\nexec etcd --max-wals=3", Some(FixedSettings::Script))]
#[case("#!/bin/sh\nexport ETCD_MAX_WALS=3\nexec etcd", Some(FixedSettings::Script))]
#[case("#!/bin/sh\nexport ETCD_MAX_WALS=$((1+2))\nexec etcd", Some(FixedSettings::Script))]
#[case("#!/bin/sh\nexport ETCD_MAX_WALS=${ETCD_MAX_WALS:-3}\nexec etcd", None)]
#[case("#!/bin/sh\nexec etcd --config-file /c", Some(FixedSettings::Script))]
#[case("#!/bin/sh\nexport ETCD_CONFIG_FILE=$D/c\nexec etcd", Some(FixedSettings::Script))]
#[case("#!/bin/sh\n# --max-wals=3\ndocker run --env-file=/0 img /bin/etcd", None)]
fn setting_of_a_script_is_fixed(#[case] script: &str, #[case] expected: Option<FixedSettings>) {
    let mut files = build_files(&[(ENV, "")]);
    files.sources.script = script.to_owned();
    assert_eq!(files.locate("max-wals").fixed_by, expected);
}

#[rstest]
#[case(". /0; exec etcd", "", false)]
#[case(". /0; exec etcd", "export A=1\n", true)]
#[case("set -a; . /0; exec etcd", "", true)]
fn variable_is_set_only_if_it_is_exported(#[case] script: &str, #[case] text: &str, #[case] is_planned: bool) {
    let mut files = build_files(&[(Variables(Shell), text)]);
    files.sources.script = script.to_owned();
    assert_eq!(files.plan_edits(&parse_edits("max-wals=7")).is_ok(), is_planned);
}

#[rstest]
#[case("--pre-vote true", "", "pre-vote")]
#[case("--name=a \\\nRestart=always", "", "name")]
#[case("--name=a \\ \n --max-wals=3", "", "name")]
#[case("--name=a # ours", "", "name")]
#[case("--name=a \u{2013}max-wals=3", "", "name")]
#[case("--max-wals=", "", "max-wals")]
#[case("--max-wals=$N", "N=3", "max-wals")]
#[case("", "ETCD_QUOTA_BACKEND_BYTES=$((8*1024*1024*1024))", "quota-backend-bytes")]
#[case("", "Q=8\nETCD_QUOTA_BACKEND_BYTES=${Q}", "quota-backend-bytes")]
#[case("", "ETCD_MAX_WALS=3;", "max-wals")]
#[case("", "ETCD_INITIAL_CLUSTER_STATE=\"existing\" # was new", "initial-cluster-state")]
#[case("--cors '' --name 'a b' --max-wals=${N} --wal-dir=${HOME} --data-dir $STATE_DIRECTORY $UNSET", "N=3", "")]
fn mistake_in_a_unit_is_found(#[case] arguments: &str, #[case] variables: &str, #[case] expected: &str) {
    let unit = format!("[Service]\nExecStart=/etcd {arguments}\n");
    let files = SettingFiles::from_texts("a", &[("/0", Unit, &unit), ("/1", ENV, variables)]);

    let fatal = files.settings().list_problems(None).into_iter().filter(|problem| problem.is_fatal);
    assert_eq!(fatal.map(|problem| problem.name).join(" "), expected);
}

#[test]
fn edit_repairs_a_switch_and_is_refused_without_effect() {
    let files = SettingFiles::from_texts("a", &[("/0", Unit, "[Service]\nExecStart=/etcd --pre-vote false\n")]);
    assert_eq!(files.plan_edits(&parse_edits("pre-vote=false")).unwrap().settings.list_problems(None), []);

    let edits = parse_edits("max-concurrent-streams=1000");
    let plan = SettingFiles::from_texts("a", &[("/0", ENV, "")]).plan_edits(&edits).unwrap();
    let has_effect = |patch| plan.check_effect("a", &edits, Some(Version::new(3, 4, patch))).is_ok();
    assert_eq!([16, 20].map(has_effect), [false, true]);
}

#[test]
fn platforms_and_installers_get_their_own_setting() {
    let edits = parse_edits("auto-compaction-retention=1d max-txn-ops");
    let mut files = build_files(&[(ENV, "ETCD_PROXY=off\n")]);
    files.sources.files[0].path = "/etc/etcd.env".to_owned();
    let note = files.plan_edits(&edits).unwrap().installer_note.unwrap();
    assert!(note.ends_with("etcd_compaction_retention to \"24h\", remove etcd_extra_vars.ETCD_MAX_TXN_OPS"), "{note}");

    files.sources = SettingSources::fixed(FixedSettings::K3s);
    assert!(files.plan_edits(&edits).is_err());
    assert_eq!(
        files.locate("quota-backend-bytes").describe_edit("quota-backend-bytes", Some("1KiB")),
        "set `quota-backend-bytes=1024` in the list etcd-arg of /etc/rancher/k3s/config.yaml"
    );
}

/// Lists the remedies for a member with these files.
fn list_remedies(texts: &[(FileFormat, &str)]) -> Vec<String> {
    let mut files = build_files(texts);
    let find_text = |wanted: FileFormat| texts.iter().find(|(format, _)| *format == wanted).map(|(_, text)| *text);
    let words: Vec<_> = find_text(FlagLines).unwrap_or_default().split_whitespace().collect();
    let variables = EnvFile::parse(find_text(ENV).unwrap_or_default(), Systemd).variables();
    files.next = EtcdSettings::from_parts(&words, &variables, find_text(Config).map(|text| ("/0", text)));

    let problems = files.next.list_problems(Some(Version::new(3, 5, 35)));
    files.complete_remedies(&problems).iter().map(|problem| problem.suggest_repair("a")).unique().collect()
}

#[rstest]
#[case::size(&[(ENV, "ETCD_QUOTA_BACKEND_BYTES=8GB\n")], "set quota-backend-bytes=8000000000")]
#[case::comment(&[(ENV, "ETCD_MAX_WALS=7 # few\n")], "set max-wals=7")]
#[case::low_limit(&[(ENV, "ETCD_MAX_REQUEST_BYTES=1MB\n")], "set max-request-bytes=1000000!")]
#[case::typo(&[(ENV, "ETCD_MAX_WAL=7\n")], "unset max-wal; set max-wals=7")]
#[case::typo_beside_its_setting(&[(ENV, "ETCD_MAX_WAL=7\nETCD_MAX_WALS=7\n")], "unset max-wal")]
#[case::typo_beside_a_path(&[(ENV, "ETCD_CERT_FILES=/a\nETCD_CERT_FILE=/b\n")], "unset cert-files")]
#[case::typo_of_a_switch(&[(FlagLines, "--client-cert-aut\n")], "unset client-cert-aut; set client-cert-auth=true!")]
#[case::unknown_flag(&[(FlagLines, "--frobnicate\n")], "unset frobnicate!")]
#[case::later_name(&[(ENV, "ETCD_CORRUPT_CHECK_TIME=1h\n")], "set experimental-corrupt-check-time=1h")]
#[case::flag_and_variable(&[(FlagLines, "--max-wals=7\n"), (ENV, "ETCD_MAX_WALS=3\n")], "set max-wals=7")]
#[case::switch_with_a_word(&[(FlagLines, "--pre-vote\nfalse\n")], "set pre-vote=false")]
#[case::timeouts(&[(ENV, "ETCD_HEARTBEAT_INTERVAL=500\n")], "set election-timeout=2500")]
#[case::two_values(&[(ENV, "ETCD_PRE_VOTE=yes\nETCD_AUTH_TOKEN_TTL=5m\n")], "set auth-token-ttl=300 pre-vote=true")]
#[case::disabled(&[(Config, "name: a\n"), (ENV, "ETCD_MAX_WALS=3\n")], "set max-wals=3")]
#[case::retention_in_yaml(
    &[(Config, "auto-compaction-retention: 1\n")],
    "set auto-compaction-retention=1 auto-compaction-mode=periodic"
)]
#[case::mode(
    &[(ENV, "ETCD_AUTO_COMPACTION_MODE=revision\nETCD_AUTO_COMPACTION_RETENTION=1h\n")],
    "set auto-compaction-mode=periodic auto-compaction-retention=1h"
)]
fn problem_gets_its_commands(#[case] texts: &[(FileFormat, &str)], #[case] commands: &str) {
    // An exclamation mark stands for the override.
    let mut expected = commands.split("; ").map(|command| match command.strip_suffix('!') {
        Some(command) => format!("`setting {command} --members a --allow setting_not_tuning`"),
        None => format!("`setting {command} --members a`"),
    });
    assert_eq!(list_remedies(texts), [format!("run {}", expected.join(", and then "))]);
}

#[rstest]
#[case::no_value_follows(&[(ENV, "ETCD_MAX_WALS=many\n")], "`ETCD_MAX_WALS=5`", "/0")]
#[case::lower_case(&[(ENV, "ETCD_max_wals=7\n")], "ETCD_max_wals to ETCD_MAX_WALS", "/0")]
#[case::underscore(&[(Config, "max_wals: 7\n")], "max_wals to max-wals", "/0")]
#[case::directory(&[(ENV, "ETCD_DATA_DIRS=/d\n")], "ETCD_DATA_DIRS to ETCD_DATA_DIR", "/0")]
#[case::unsafe_setting(&[(ENV, "ETCD_UNSAFE_NO_FSYNK=true\n")], "ETCD_UNSAFE_NO_FSYNC", "/0")]
#[case::secret(&[(ENV, "ETCD_AUTH_TOKENS=hunter2\n")], "ETCD_AUTH_TOKENS", "/0")]
#[case::name_twice(&[(FlagLines, "--name=a\n"), (ENV, "ETCD_NAME=b\n")], "ETCD_NAME", "/1")]
#[case::flag_beside_yaml(&[(Config, "max-wals: 5\n"), (FlagLines, "--max-wals=x\n")], "--max-wals", "/1")]
#[case::no_safe_edit(&[(ENV, "# \0\nETCD_PRE_VOTE=yes\n")], "`ETCD_PRE_VOTE=true`", "/0")]
fn other_problem_gets_its_line_and_file(#[case] texts: &[(FileFormat, &str)], #[case] line: &str, #[case] file: &str) {
    let remedy = list_remedies(texts).remove(0);
    assert!(remedy.contains(line) && remedy.ends_with(file), "{remedy}");
    assert!(!remedy.contains("`setting ") && !remedy.contains("hunter2"), "{remedy}");
}

#[test]
fn diff_has_no_secret() {
    let plan = build_files(&[(Manifest, POD)]).plan_edits(&parse_edits("max-snapshots=7")).unwrap();
    insta::assert_snapshot!(plan.diff, @r#"
        --- /0
        +++ /0
        @@ -17,5 +17,5 @@
               value: ***
             - name: ETCD_MAX_SNAPSHOTS
        -      value: '4' # too
        +      value: "7" # too
             livenessProbe:
               exec:
        "#);
    assert!(plan.installer_note.unwrap().contains("etcd.local.extraArgs"));

    let plan = build_files(&[(ENV, "ETCDCTL_USER=root:hunter2\n")]).plan_edits(&parse_edits("max-wals=7")).unwrap();
    assert!(!plan.diff.contains("hunter2") && !serde_json::to_string(&plan.change).unwrap().contains("hunter2"));
}

const NAMES: [&str; 4] = ["max-wals", "max-snapshots", "max-txn-ops", "snapshot-count"];

/// Writes a file with these settings in forms that `pick` chooses. `# kept` stands for what must stay.
fn write_random_file(format: FileFormat, settings: &[(&str, usize)], pick: &mut impl FnMut(usize) -> usize) -> String {
    let (head, forms, tail): (_, &[&str], _) = match format {
        Variables(_) => ("", &["VAR=7\n", "VAR=\"7\"\n", "  VAR = '7'\n", "VAR=\\\n7\n", "# kept\nVAR=7\n\n"], ""),
        Config => ("name: a\n", &["FLAG: 7\n", "\"FLAG\":   7 # kept\n", "# kept\nFLAG:\n  7\n\n"], ""),
        Unit => (
            "[Service]\nExecStart=/etcd --name=a",
            &[" --FLAG=7", " \\\n  -FLAG 7", " \"--FLAG=7\"", " \\\n# kept\n --FLAG='7'"],
            "\nUser=e\n",
        ),
        _ => (
            "spec:\n  containers:\n  - command:\n    - etcd\n    - --name=a\n",
            &["    - --FLAG=7\n", "    # kept\n    - '--FLAG=7'\n", "    - --FLAG\n    - \"7\"\n"],
            "    image: e\n",
        ),
    };

    let mut text = head.to_owned();
    for (name, value) in settings {
        let form = forms[pick(forms.len())].replace('7', &value.to_string());
        text += &form.replace("VAR", &variable_for_flag(name)).replace("FLAG", name);
    }
    text + tail
}

#[test]
fn random_edit_changes_only_its_setting() {
    let mut state = 89_usize;
    let mut pick = |count: usize| {
        state = (state * 1_103_515_245 + 12_345) % (1 << 31);
        (state >> 16) % count
    };

    for _ in 0..300 {
        let format = [ENV, Config, Unit, Manifest][pick(4)];
        let mut settings: Vec<_> = (0..pick(6)).map(|_| (NAMES[pick(4)], 1 + pick(3))).collect();
        let mut old = write_random_file(format, &settings, &mut pick);
        // systemd does not continue a line of an environment file that ends with CRLF.
        if pick(2) == 0 && !(format == ENV && old.contains('\\')) {
            old = old.replace('\n', "\r\n");
        }

        let name = NAMES[pick(4)];
        let value = pick(4);
        let line = if value == 0 { name.to_owned() } else { format!("{name}={value}") };
        let new = edit_texts(&[(format, &old)], &line).remove(0);

        settings.retain(|(other, _)| *other != name);
        settings.extend((value > 0).then_some((name, value)));
        let reading = FileReading::of(&build_files(&[(format, &new)]).sources.files).unwrap();
        for name in NAMES {
            let expected = settings.iter().rfind(|(other, _)| *other == name).map(|(_, value)| value.to_string());
            assert_eq!(reading.get(name), expected.as_deref(), "{line} in {old:?} gives {new:?}");
        }

        let is_comment_removed = format == Config && value == 0;
        assert!(is_comment_removed || new.matches("# kept").count() == old.matches("# kept").count(), "{new:?}");
        assert!(!old.contains('\r') || new.matches('\r').count() == new.matches('\n').count(), "{new:?}");
    }
}
