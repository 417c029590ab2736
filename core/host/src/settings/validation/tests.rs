//! What real servers cannot show: warnings, and command lines that are not only etcd's. `diagnosis/setting_rules.rs` of
//! the tests compares the fatal problems with real servers.

use rstest::rstest;

use super::*;

fn parse(line: &str) -> EtcdSettings {
    let (variables, words): (Vec<_>, Vec<_>) = line.split(' ').partition(|word| word.starts_with("ETCD_"));
    EtcdSettings::new(&words, &crate::settings::split_assignments(variables.into_iter())).with_last_flags()
}

/// Returns the names of the settings with problems, each fatal one with a `!`.
fn summarize(settings: &EtcdSettings, version: &str) -> String {
    let problems = settings.list_problems(Version::parse(version));
    problems.iter().map(|found| format!("{}{}", found.name, if found.is_fatal { "!" } else { "" })).join(" ")
}

#[rstest]
#[case("--quota-backend-bytes=8GB", false)]
#[case("--quota-backend-bytes=8589934592", true)]
#[case("--quota-backend-bytes=${QUOTA}", true)]
#[case("--election-timeout 5s", false)]
#[case("--experimental-corrupt-check-time=1d", false)]
#[case("--corrupt-check-time=300", false)]
#[case("--corrupt-check-time=1h30m --grpc-keepalive-timeout=0", true)]
fn values_that_etcd_cannot_parse_are_found(#[case] line: &str, #[case] is_valid: bool) {
    assert_eq!(parse(line).list_problems(None).is_empty(), is_valid);
}

#[rstest]
#[case::typo("ETCD_QUOTA_BACKEND_BYTE=1", "3.6.0", "quota-backend-byte")]
#[case::lower_case("ETCD_max_wals=x", "3.6.0", "ETCD_max_wals")]
#[case::installers("ETCD_ROOT_PASSWORD=x ETCD_PROXY=off ETCD_ENABLE_V2=true ETCD_PORT=tcp://a", "3.6.0", "")]
#[case::new_name("ETCD_WARNING_APPLY_DURATION=1s", "3.5.0", "warning-apply-duration")]
#[case::both_names("ETCD_CORRUPT_CHECK_TIME=1h ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME=1h", "3.5.0", "")]
#[case::never_compacts(
    "--auto-compaction-mode=revision --auto-compaction-retention=1h",
    "",
    "auto-compaction-retention"
)]
#[case::unknown_flag("etcd --frobnicate", "", "frobnicate!")]
#[case::later_release("etcd --frobnicate", "3.8.0", "")]
#[case::backport("etcd --client-cert-file=a", "3.4.40", "")]
#[case::removed("etcd --experimental-memory-mlock", "3.7.9", "experimental-memory-mlock!")]
#[case::shell("/bin/sh -ec exec nice --adjustment=-5 /usr/bin/etcd --pre-vote 2>&1 | tee --append log", "", "")]
#[case::wrapper("/opt/start-etcd --cloud=aws --name=a ETCD_NAME=a", "", "")]
#[case::switch_in_a_shell("/bin/sh -c exec etcd --pre-vote false", "", "pre-vote!")]
#[case::earlier_patch("ETCD_MAX_CONCURRENT_STREAMS=1000", "3.4.16", "max-concurrent-streams")]
#[case::earlier_patch_flag("etcd --tls-min-version=TLS1.3", "3.5.7", "tls-min-version!")]
#[case::gate_of_a_later_release("etcd --feature-gates=Frobnicate=true", "3.8.0", "")]
#[case::negative("etcd --quota-backend-bytes -1", "", "")]
#[case::unresolved("etcd --heartbeat-interval=500 --election-timeout=${TIMEOUT}", "", "")]
#[case::last_flag("etcd --election-timeout=100 --election-timeout=1000", "", "")]
fn only_certain_problems_are_fatal(#[case] line: &str, #[case] version: &str, #[case] expected: &str) {
    assert_eq!(summarize(&parse(line), version), expected);
}

#[test]
fn a_hidden_variable_may_have_the_other_timeout() {
    let settings = parse("etcd --heartbeat-interval=500");
    assert_eq!(summarize(&settings, ""), "heartbeat-interval!");
    assert_eq!(summarize(&EtcdSettings { hides_variables: true, ..settings }, ""), "");
}

#[rstest]
#[case::disabled("name: a\n", "max-wals snapshot-count")]
#[case::equal("\u{feff}max-wals: 3\r\n\r\nsnapshot-count: 7 # few\r\n", "")]
#[case::tab_before_a_comment("max-wals: 3\t# few\nsnapshot-count: 7\n", "")]
#[case::json("{\n\"max-wals\": 3,\n\"name\": \"a\"\n}\n", "snapshot-count")]
#[case::tab_after_the_colon("max-wals:\t3\nsnapshot-count: 7\n", "")]
#[case::outside_its_table("max-wals: 3\nsnapshot-count: 7\ncert-file: /a\n", "cert-file")]
#[case::typo("max-wals: 3\nsnapshot-count: 7\nlog-levle: warn\n", "log-levle")]
fn a_config_file_disables_flags_and_variables(#[case] text: &str, #[case] expected: &str) {
    let mut settings = parse("etcd --config-file=/e.yml --max-wals=3 ETCD_SNAPSHOT_COUNT=7 ETCD_NAME=b");
    settings.add_config_file("/e.yml", text);
    assert_eq!(summarize(&settings, "3.6.0"), expected);
}

#[test]
fn edits_are_validated_with_the_other_settings() {
    let settings = parse("ETCD_HEARTBEAT_INTERVAL=500 ETCD_ELECTION_TIMEOUT=1 ETCD_ELECTION_TIMEOUT=5000");
    assert_eq!(summarize(&settings.with_edit(ELECTION, None, SettingOrigin::Variable), ""), "heartbeat-interval!");

    let mut settings = parse("--config-file=/e.yml");
    settings.add_config_file("/e.yml", "auto-compaction-mode: periodic\nauto-compaction-retention: 1\n");
    assert_eq!(summarize(&settings, ""), "auto-compaction-retention!");
    assert_eq!(summarize(&settings.with_edit(RETENTION, Some("1"), SettingOrigin::File), ""), "");
}

#[rstest]
fn table_on_one_line_stays_valid(
    #[values("{}", "{cert-file: /a}", "{ cert-file: /a, auto-tls: false, }")] table: &str,
) {
    let mut settings = parse("--config-file=/e.yml");
    settings.add_config_file("/e.yml", &format!("client-transport-security: {table}\nname: \"it\\'s\"# why\n"));

    for (name, value) in [("cert-file", Some("/b")), ("key-file", Some("/c")), ("cert-file", None), ("key-file", None)]
    {
        settings = settings.with_edit(name, value, SettingOrigin::File);
        assert_eq!((settings.get(name), settings.get("name")), (value, Some("it's")), "{}", settings.config_text);
        assert_eq!(summarize(&settings, "3.6.0"), "");
    }
}

/// The first two are in the sample that comes with etcd.
#[rstest]
#[case(RETENTION, "\"1\"")]
#[case("cipher-suites", "[\n  A,\n  B\n]")]
#[case("log-outputs", "\n- stderr\n# for: us\n\n- /a.log")]
#[case("cors", "'*'")]
fn valid_config_file_stays_valid_after_an_edit_and_its_undo(#[case] name: &str, #[case] written: &str) {
    let mut settings = parse("--config-file=/e.yml");
    settings.add_config_file("/e.yml", &format!("{MODE}: periodic\n{name}: {written}\nname: a\n"));
    let former = settings.get(name).map(str::to_owned);
    assert_eq!(summarize(&settings, "3.6.0"), "");

    let edited = settings.with_edit(name, None, SettingOrigin::File);
    assert_eq!(summarize(&edited, "3.6.0"), "");
    assert_eq!(summarize(&edited.with_edit(name, former.as_deref(), SettingOrigin::File), "3.6.0"), "");
}
