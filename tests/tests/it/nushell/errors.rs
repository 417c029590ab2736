//! Errors in Nushell scripts. `$e.details.code` is an interface.

use etcdsh_tests::{TestHome, UnresponsiveServer};
use rstest::rstest;

#[rstest]
#[case("etcd member list --endpoints 127.0.0.1:1", "etcd::unreachable", "etcd member list")]
#[case("etcd member list --endpoints 'ftp://a:1'", "etcd::invalid_argument", "--endpoints 'ftp://a:1'")]
#[case("etcd member list --profile nope", "etcd::invalid_config", "--profile nope")]
#[case("etcd member list --timeout 0sec", "etcd::invalid_argument", "--timeout 0sec")]
#[case("etcd member list --cluster-id xyz", "etcd::invalid_argument", "--cluster-id xyz")]
#[case("etcd member list --user root", "etcd::invalid_argument", "--user root")]
#[case("etcd member list --cacert none.pem", "etcd::tls_bad_file", "--cacert none.pem")]
#[case("etcd healt --profile x", "etcd::unknown_command", "healt")]
#[case("etcd member ad x", "etcd::unknown_command", "ad")]
#[case("etcd can remov infra1", "etcd::invalid_argument", "remov")]
#[case("etcd sandbox break infra1 --how stale", "etcd::invalid_argument", "--how stale")]
#[case("etcd leader move --allow [bad_transfere]", "etcd::invalid_argument", "--allow [bad_transfere]")]
#[case("etcd get /a --key none.pem", "etcd::tls_bad_file", "--key none.pem")]
#[case("etcd get ''", "etcd::invalid_argument", "''")]
#[case("etcd sandbox resume infra9", "etcd::sandbox_not_found", "etcd sandbox resume")]
fn error_has_a_code_and_points_at_its_cause(#[case] script: &str, #[case] code: &str, #[case] culprit: &str) {
    let caught = TestHome::new().catch_nu_error(script);
    assert_eq!((caught.code.as_str(), caught.marked_text.as_str()), (code, culprit), "{:#}", caught.details);
}

#[test]
fn help_suggests_one_command_or_value() {
    let help =
        |script: &str| TestHome::new().catch_nu_error(script).details["help"].as_str().unwrap_or_default().to_owned();
    // The help names the first one, and not the second one, which exists too.
    for (script, suggestion, other) in [
        ("etcd healt", "etcd health", "etcd hash"),
        ("etcd endpoint status --endpoints 127.0.0.1:1", "etcd status", "etcd health"),
        ("etcd sandbox remove trial", "etcd sandbox stop", "etcd sandbox break"),
        ("etcd zzz", "etcd --help", "etcd health"),
        ("etcd can remov infra1 --endpoints 127.0.0.1:1", "remove", "promote"),
        ("etcd sandbox break infra1 --how stale", "stale-data", "bad-disk"),
        ("etcd member remove infra1 --allow quorum", "quorum_at_risk", "no_quorum"),
    ] {
        let help = help(script);
        assert!(help.contains(suggestion) && !help.contains(other), "{script}: {help}");
    }
    assert_ne!(help("etcd health --endpoints 127.0.0.1:1"), "");
}

#[test]
fn invalid_setting_is_named_with_its_source() {
    let message =
        |script: &str| TestHome::new().catch_nu_error(script).details["msg"].as_str().unwrap_or_default().to_owned();
    let typo = "$env.config.plugins.etcd = {profiles: {prod: {endpoint: 'a:1'}}}; etcd health --profile prod";
    assert!(message(typo).contains("prod"), "{}", message(typo));
    let config = "$env.config.plugins.etcd = {endpoint: 'a:1'}; etcd health";
    assert!(message(config).contains("$env.config.plugins.etcd"), "{}", message(config));
    let variable = "$env.ETCDCTL_DIAL_TIMEOUT = 'soon'; etcd health";
    assert!(message(variable).contains("ETCDCTL_DIAL_TIMEOUT"), "{}", message(variable));
}

#[test]
fn frozen_server_times_out() {
    let unresponsive = UnresponsiveServer::new();
    let script = format!("etcd member list --endpoints {} --timeout 300ms", unresponsive.endpoint);
    let caught = TestHome::new().catch_nu_error(&script);
    assert_eq!(caught.code, "etcd::timeout", "{caught:#?}");
    assert!(caught.details.to_string().contains(&unresponsive.endpoint), "{caught:#?}");
}

#[test]
fn uncaught_error_gives_exit_code_1() {
    let output = TestHome::new().run_nu("etcd member list --profile nope");
    assert_eq!(output.status.code(), Some(1));
    assert!(output.stdout.is_empty(), "{output:?}");
    assert!(output.stderr.contains("etcd::invalid_config") && output.stderr.contains("nope"), "{output:?}");
}

#[test]
fn password_is_not_shown_in_errors() {
    let home = TestHome::new();
    for script in [
        "etcd member list --endpoints 127.0.0.1:1 --user root:hunter2",
        "etcd get --user root:hunter2 --timeout 0sec k",
    ] {
        let output = home.run_nu(&format!(
            "try {{ {script} }} catch {{|e| [$e.msg, $e.details.help, $e.details.inner] | to json }}"
        ));
        assert!(!format!("{output:?}").contains("hunter2"), "{output:?}");
    }
}
