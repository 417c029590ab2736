//! A script without capabilities changes nothing and runs no program of its choice.

use etcdsh_core::args::Args;
use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_core::profile::{ConnectionSettings, HostSettings, ObjectStorageSettings};
use etcdsh_core::spec::Capability;
use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::pages::work_tree_root;
use etcdsh_tests::{ProgramOutput, TestHome, find_nu};
use rstest::rstest;

/// The settings that name no program. A new setting belongs here, or in `named_programs.rs`.
const HARMLESS_SETTINGS: &str = "profile endpoints discovery_srv discovery_srv_name cacert cert key server_name tls_pin \
    user password_file allow_plaintext_credentials cluster_id timeout connect_timeout \
    driver host sudo unit data_dir wal_dir env_file drop_in_dir manifest file_check join config_file log peer_urls sandbox \
    container statefulset context pod cacert_secret cert_secret key_secret password_secret \
    endpoint region addressing_style allow_http proxy credentials aws_profile sse sse_kms_key_id sse_customer_key_file \
    skip_checksum_header";

/// Runs calls, and returns for each one whether it lacks a capability. The profile does not exist, so no call is sent.
fn list_refused(allowed: &str, calls: &[String]) -> Vec<bool> {
    let home = TestHome::new();
    let catch = |call| format!("try {{ {call}; print(\"done\"); }} catch (error) {{ print(error.code); }}\n");
    home.write_file("calls.rhai", &calls.iter().map(catch).collect::<String>());

    let args = ["run", "--profile", "missing", "--allow", allowed, "calls.rhai"];
    let output = ProgramOutput::run(home.etcdsh_command().args(args));
    assert_eq!(output.stdout.lines().count(), calls.len(), "{output:?}");
    output.stdout.lines().map(|code| code == "not_allowed").collect()
}

#[test]
fn every_setting_that_names_a_program_needs_exec() {
    let mut calls = vec![r#"connect(#{ maintain: #{ etcd: "./x" } })"#.to_owned()];
    let mut expected = vec![true];
    for (form, params) in [
        ("SETTING", ConnectionSettings::PARAMS),
        ("store: #{ SETTING }", ObjectStorageSettings::PARAMS),
        ("hosts: #{ SETTING }", HostSettings::PARAMS),
        ("hosts: #{ members: #{ start: #{ SETTING } } }", HostSettings::PARAMS),
    ] {
        for param in params {
            calls.push(format!("connect(#{{ {} }})", form.replace("SETTING", &format!("{:?}: \"x\"", param.name))));
            expected.push(!HARMLESS_SETTINGS.split(' ').any(|name| name == param.name));
        }
    }

    for ((call, is_refused), expected) in calls.iter().zip(list_refused("read", &calls)).zip(expected) {
        assert_eq!(is_refused, expected, "{call}");
    }
    assert!(!list_refused("exec", &calls).contains(&true));
}

#[test]
fn every_operation_needs_its_capability_and_no_dry_run_starts_a_binary_without_it() {
    let mut calls = vec![r#"create_dir("a")"#.to_owned(), r#"delete_file("a", #{ if_exists: true })"#.to_owned()];
    for entry in CATALOGUE {
        let function = entry.spec.to_identifier();
        if entry.spec.capability != Capability::Read {
            // If the capability were not checked, this option would still stop the call.
            calls.push(format!("etcd.{function}(#{{ no_such_option: 1 }})"));
        }
        if entry.has_param("etcd") {
            calls.push(format!("etcd.{function}(#{{ etcd: \"./x\", dry_run: true }})"));
        }
    }

    for (call, is_refused) in calls.iter().zip(list_refused("read", &calls)) {
        assert!(is_refused, "{call}");
    }
}

/// Each script first writes a file, which it may do.
#[rstest]
#[case::later_calls(r#"etcd.member_stop("a"); run(["true"]);"#, false, "--allow maintain,exec as well")]
#[case::function(r#"fn step() { env("A") } for n in 0..2 { step(); }"#, false, "--allow env as well")]
#[case::closure(r#"[1].map(|n| run(["true"]));"#, false, "--allow exec as well")]
#[case::tried(r#"try { run(["true"]); } catch { }"#, false, "--allow exec as well")]
#[case::condition(r#"if args.len() > 0 { run(["true"]); }"#, true, "warning: the script fails if it reaches run")]
#[case::caught(r#"try { print(1); } catch { run(["true"]); }"#, true, "warning: the script fails if it reaches run")]
#[case::reached(r#"if args.is_empty() { env("A"); } if args.is_empty() { run(["true"]); }"#, true, "--allow env,exec")]
#[case::never_called(r#"fn step() { run(["true"]) }"#, true, "")]
fn script_is_checked_before_its_first_change(#[case] rest: &str, #[case] is_written: bool, #[case] message: &str) {
    let home = TestHome::new();
    home.write_file("s.rhai", &format!(r#"write_file("written", ""); {rest}"#));

    let output = home.run_etcdsh("run --profile missing --allow files s.rhai");

    assert_eq!(home.path().join("written").exists(), is_written, "{output:?}");
    assert!(output.stderr.contains(message) && output.stderr.is_empty() == message.is_empty(), "{output:?}");
}

#[test]
fn nushell_runbook_without_the_plugin_says_so_and_starts_no_server() {
    let home = TestHome::new();
    std::fs::create_dir(home.bin()).unwrap();
    write_program(&home.bin().join("etcd"), "#!/bin/sh\ntouch started\n");

    let mut scripts: Vec<_> =
        work_tree_root().join("scripts").read_dir().unwrap().map(|file| file.unwrap().path()).collect();
    scripts.retain(|path| path.extension().is_some_and(|extension| extension == "nu"));
    assert!(!scripts.is_empty());

    for script in scripts {
        // The scripts need up to three arguments.
        let mut outputs = (0..=3)
            .map(|count| ProgramOutput::run(home.command(find_nu()).arg("-n").arg(&script).args(vec!["x"; count])));
        let output = outputs.find(|output| !output.stderr.contains("missing_positional")).unwrap();

        assert!(!output.status.success() && output.stderr.contains("plugin add"), "{script:?}: {output:?}");
        assert!(!home.path().join("started").exists(), "{script:?}");
    }
}
