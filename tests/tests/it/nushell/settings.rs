//! Order of the settings in Nushell: flags, environment, Nushell's configuration and the config file; paths relative to
//! the current directory.

use etcdsh_tests::{SharedCluster, TestCluster, TestHome, with_tls};
use serde_json::json;

/// An address where no server listens.
const NOWHERE: &str = "127.0.0.1:1";

/// Checks whether a script reaches the cluster.
fn reaches_cluster(home: &TestHome, before: &str, flags: &str) -> bool {
    let output = home.run_nu(&format!(
        "{before}\ntry {{ etcd member list --timeout 1min {flags} | length }} catch {{|e| $e.details.code }}"
    ));
    match output.stdout.trim() {
        "3" => true,
        "etcd::unreachable" => false,
        _ => panic!("{output:?}"),
    }
}

#[test]
fn more_local_setting_wins() {
    let cluster = SharedCluster::join(false);
    let home = &cluster;
    let here = cluster.profile().endpoints[0].to_string();
    let env = |endpoint: &str| format!("$env.ETCDCTL_ENDPOINTS = '{endpoint}'");
    let config = |endpoint: &str| format!("$env.config.plugins.etcd = {{endpoints: ['{endpoint}']}}");
    let file =
        |endpoint: &str| home.write_file("config/etcdsh/config.toml", &format!("endpoints = [\"{endpoint}\"]\n"));

    file(&here);
    assert!(reaches_cluster(home, "", ""), "the file is read");
    file(NOWHERE);
    assert!(!reaches_cluster(home, "", ""));
    assert!(reaches_cluster(home, &config(&here), ""), "the shell's configuration overrides the file");
    assert!(
        reaches_cluster(home, &format!("{}; {}", config(NOWHERE), env(&here)), ""),
        "the environment overrides both"
    );
    assert!(!reaches_cluster(home, &format!("{}; {}", config(&here), env(NOWHERE)), ""));
    assert!(reaches_cluster(home, &env(NOWHERE), &format!("--endpoints {here}")), "a flag overrides everything");
    assert!(!reaches_cluster(home, &env(&here), &format!("--endpoints {NOWHERE}")));
    assert!(
        reaches_cluster(home, &env(NOWHERE), "--profile sandbox"),
        "a profile replaces the endpoints of the environment"
    );
}

#[test]
fn profile_is_found_in_every_source() {
    let cluster = SharedCluster::join(false);
    let home = &cluster;
    let here = cluster.profile().endpoints[0].to_string();
    let shell = format!("$env.config.plugins.etcd = {{profiles: {{mine: {{endpoints: ['{here}']}}}}}}");
    assert!(reaches_cluster(home, &shell, "--profile mine"));
    let closure = format!("$env.config.plugins.etcd = {{|| {{profiles: {{made: {{endpoints: ['{here}']}}}}}} }}");
    assert!(reaches_cluster(home, &closure, "--profile made"), "a closure returns the configuration");
    home.write_file("config/etcdsh/config.toml", &format!("[profiles.filed]\nendpoints = [\"{here}\"]\n"));
    assert!(reaches_cluster(home, "", "--profile filed"));
    assert!(reaches_cluster(home, "$env.ETCDSH_PROFILE = 'filed'", ""));
    assert!(reaches_cluster(home, "$env.ETCDSH_PROFILE = 'sandbox'", ""));
}

#[test]
fn each_call_uses_its_own_environment() {
    let cluster = SharedCluster::join(false);
    let here = cluster.profile().endpoints[0].to_string();
    let call = "try { etcd member list --timeout 1min | length } catch { 0 }";
    let with = |endpoint: &str| format!("(with-env {{ETCDCTL_ENDPOINTS: [{endpoint}]}} {{ {call} }})");
    let script = format!("[{} {} {}] | to json --raw", with(&here), with(NOWHERE), with(&here));
    assert_eq!(cluster.run_nu(&script).parse_json(), json!([3, 0, 3]));
}

#[test]
fn variables_are_converted_only_for_a_program() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    let script = "
        $env.ETCDSH_PROFILE = 'sandbox'
        $env.ENV_CONVERSIONS = {PARTS: {to_string: {|parts| touch converted; $parts | str join + }}}
        $env.PARTS = [a b]

        etcd health | ignore
        let after_health = 'converted' | path exists
        let printed = etcd member exec infra1 [printenv PARTS] | get stdout | str trim
        [$after_health $printed] | to json --raw";

    assert_eq!(cluster.run_nu(script).parse_json(), json!([false, "a+b"]));
}

#[test]
fn invalid_configuration_is_an_error() {
    let home = TestHome::new();
    let code = |config: &str, call: &str| {
        let script =
            format!("$env.config.plugins.etcd = {config}\ntry {{ etcd {call} }} catch {{|e| $e.details.code }}");
        home.run_nu(&script).stdout.trim().to_owned()
    };
    assert_eq!(code("5", "member list"), "etcd::invalid_config");
    assert_eq!(code("{endpoint: 'a:1'}", "member list"), "etcd::invalid_config");
    assert_eq!(code("{|| error make {msg: 'no vault', code: 'my::vault'} }", "member list"), "my::vault");
    assert_eq!(code("5", "sandbox list | length"), "0", "a command without a cluster ignores the settings");
}

#[test]
fn relative_path_starts_in_the_current_directory() {
    let cluster = SharedCluster::join(false);
    let home = &cluster;
    std::fs::create_dir(home.path().join("sub")).unwrap();
    let script = "cd sub; etcd snapshot save a.db --profile sandbox | get path | to json --raw";
    let expected = home.path().join("sub/a.db");
    assert_eq!(home.run_nu(script).parse_json(), json!(expected));
    assert!(expected.is_file());
    let script = "etcd snapshot save ~/b.db --profile sandbox | get path | to json --raw";
    assert_eq!(home.run_nu(script).parse_json(), json!(home.path().join("b.db")));
}

/// Nushell reads no configuration for a script, as in a cron job.
#[test]
fn unknown_profile_without_configuration_suggests_config_option() {
    let home = TestHome::new();
    let help = |before: &str| {
        let caught = home.catch_nu_error(&format!("{before}; etcd health --profile prod"));
        caught.details["help"].as_str().unwrap_or_default().to_owned()
    };
    let missed = help("null");
    assert!(missed.contains("/config/etcdsh/config.toml") && missed.contains("--config"), "{missed}");
    let configured = help("$env.config.plugins.etcd = {profiles: {mine: {endpoints: ['a:1']}}}");
    assert!(configured.contains("mine") && !configured.contains("--config"), "{configured}");
}
