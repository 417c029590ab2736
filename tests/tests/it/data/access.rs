//! Users, roles, authentication and leases on real clusters, and in all front ends.

use std::path::Path;
use std::process::Stdio;

use etcdsh_core::error::Result;
use etcdsh_core::profile::{Profile, SecretText, UserCredentials};
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{ETCD_VERSIONS, TestCluster, get_column, get_row, run_command, run_on_versions};
use futures_util::{StreamExt, stream};
use serde_json::{Value as Json, json};

use crate::fixtures::terminal::TestTerminal;
use etcdsh_tests::failures::error_text;

pub(crate) fn profile_of(cluster: &TestCluster, name: &str, password: &str) -> Profile {
    let password = SecretText::new(password.to_owned());
    Profile { user: Some(UserCredentials { name: name.to_owned(), password }), ..cluster.profile() }
}

/// Writes a file with a password as Windows does, and returns its path.
fn write_password(cluster: &TestCluster, name: &str, password: &str) -> String {
    cluster.write_file(name, &format!("\u{feff}{password}\r\n"));
    cluster.home().join(name).to_string_lossy().into_owned()
}

fn code(result: Result<Json>) -> &'static str {
    result.map_or_else(|error| error.code(), |report| panic!("{report}"))
}

/// Checks that no file below a directory has one of these texts, except the password files themselves.
fn check_no_secret(directory: &Path, secrets: &[&str]) {
    for entry in std::fs::read_dir(directory).unwrap().flatten() {
        let path = entry.path();
        if path.is_dir() {
            check_no_secret(&path, secrets);
        } else if path.is_file() && path.extension().is_none_or(|ending| ending != "password") {
            let text = String::from_utf8_lossy(&std::fs::read(&path).unwrap()).into_owned();
            for secret in secrets {
                assert!(!text.contains(secret), "{} has {secret}", path.display());
            }
        }
    }
}

#[test]
fn authentication_is_enabled_only_if_root_can_log_in() {
    run_on_versions(ETCD_VERSIONS, |setup| {
        let options = SandboxOptions { auth: false, ..setup.options };
        let cluster = &TestCluster::start(setup.version, options);
        let call = |profile: &Profile, name: &str, args: Json| cluster.call_with_profile(profile, name, args);
        let done = |profile: &Profile, name: &str, args: Json| {
            let report = call(profile, name, args).unwrap_or_else(|error| panic!("{name}: {}", error_text(&error)));
            assert_eq!(get_column(&report["steps"], "outcome"), ["done"], "{name}: {report}");
            report
        };
        let anyone = cluster.profile();
        let root = profile_of(cluster, "root", "root-canary");
        assert_eq!(call(&anyone, "auth status", json!({})).unwrap()["enabled"], false);
        assert_eq!(code(call(&root, "auth enable", json!({}))), "server_would_refuse");
        let password = write_password(cluster, "root.password", "root-canary");
        done(&anyone, "user add", json!({ "name": "root", "new_password_file": password }));
        assert_eq!(code(call(&root, "auth enable", json!({}))), "server_would_refuse");
        done(&anyone, "user grant", json!({ "name": "root", "role": "root" }));
        // The caller must not be locked out, whether its password is missing or wrong.
        assert_eq!(code(call(&anyone, "auth enable", json!({}))), "login_unverified");
        let wrong = profile_of(cluster, "root", "wrong-canary");
        assert_eq!(code(call(&wrong, "auth enable", json!({}))), "login_unverified");
        assert_eq!(call(&root, "auth enable", json!({ "dry_run": true })).unwrap()["ok"], true);
        assert_eq!(call(&root, "auth status", json!({})).unwrap()["enabled"], false);
        done(&root, "auth enable", json!({}));
        assert_eq!(call(&root, "auth status", json!({})).unwrap()["enabled"], true);
        assert_eq!(code(call(&anyone, "user list", json!({}))), "unauthenticated");
        check_roles(cluster, &root);
        // A new password counts at once, also for this connection.
        let password = write_password(cluster, "new.password", "new-canary");
        done(&root, "user password", json!({ "name": "root", "new_password_file": password }));
        assert_eq!(code(call(&root, "user list", json!({}))), "unauthenticated");
        let root = profile_of(cluster, "root", "new-canary");
        for (name, args) in [
            ("user delete", json!({ "name": "root" })),
            ("user revoke", json!({ "name": "root", "role": "root" })),
            ("role delete", json!({ "role": "root" })),
        ] {
            let error = call(&root, name, args).unwrap_err();
            assert!(["own_access", "role_not_found"].contains(&error.code()), "{name}: {}", error_text(&error));
        }
        let report = done(&root, "auth disable", json!({}));
        assert!(report["plan"][0]["reason"].as_str().unwrap().contains("full access"), "{report}");
        assert_eq!(call(&anyone, "auth status", json!({})).unwrap()["enabled"], false);
        check_no_secret(&cluster.dirs.state.join("changes"), &["canary"]);
    });
}

/// Roles, permissions and users with authentication enabled.
fn check_roles(cluster: &TestCluster, root: &Profile) {
    let call = |name: &str, args: Json| {
        let report = cluster.call_with_profile(root, name, args);
        report.unwrap_or_else(|error| panic!("{name}: {}", error_text(&error)))
    };
    call("role add", json!({ "role": "reader" }));
    for args in [
        json!({ "access": "read", "prefix": "/a/" }),
        json!({ "access": "readwrite", "key": "/b" }),
        json!({ "access": "write", "key": "/c", "range_end": "/e" }),
        json!({ "access": "read", "from": "/x" }),
        json!({ "access": "read", "all": true }),
    ] {
        let mut args = args;
        args["role"] = "reader".into();
        call("role grant", args);
    }
    let roles = call("role list", json!({}));
    let permissions = &get_row(&roles, "reader")["permissions"];
    let mut scopes = get_column(permissions, "scope");
    scopes.sort_by_key(|scope| scope.to_string());
    assert_eq!(scopes, ["from", "from", "key", "prefix", "range"], "{roles}");
    call("role revoke", json!({ "role": "reader", "all": true }));
    call("role revoke", json!({ "role": "reader", "key": "/c", "range_end": "/e" }));
    call("role revoke", json!({ "role": "reader", "from": "/x" }));
    let left = call("role list", json!({}));
    assert_eq!(get_row(&left, "reader")["permissions"].as_array().unwrap().len(), 2, "{left}");

    let password = write_password(cluster, "ann.password", "ann-canary");
    call("user add", json!({ "name": "ann", "new_password_file": password }));
    call("user grant", json!({ "name": "ann", "role": "reader" }));
    let ann = profile_of(cluster, "ann", "ann-canary");
    assert_eq!(cluster.call_with_profile(&ann, "get", json!({ "key": "/a/1" })).unwrap(), Json::Null);
    assert_eq!(code(cluster.call_with_profile(&ann, "get", json!({ "key": "/other" }))), "permission_denied");
    assert_eq!(code(cluster.call_with_profile(&ann, "role add", json!({ "role": "x" }))), "permission_denied");
    call("user revoke", json!({ "name": "ann", "role": "reader" }));
    assert_eq!(code(cluster.call_with_profile(&ann, "get", json!({ "key": "/a/1" }))), "permission_denied");
    call("role delete", json!({ "role": "reader" }));
    call("user delete", json!({ "name": "ann" }));
    call("user add", json!({ "name": "by-certificate", "no_password": true }));
    let users = call("user list", json!({}));
    assert_eq!(get_column(&users, "name"), ["by-certificate", "root"]);
}

#[test]
fn revoked_lease_takes_its_keys() {
    run_on_versions(ETCD_VERSIONS, |setup| {
        let cluster = TestCluster::start(setup.version, SandboxOptions { members: 1, ..setup.options });
        let grant = |key: &str| {
            let granted = cluster.run_etcdctl(&["lease", "grant", "600"]);
            let lease = granted.split_whitespace().nth(1).unwrap().to_owned();
            cluster.run_etcdctl(&["put", key, "v", "--lease", &lease]);
            lease
        };
        let lease = grant("/session/1");
        let kubernetes = grant("/registry/events/x");
        let plan = cluster.call("lease revoke", json!({ "lease": lease, "dry_run": true })).unwrap();
        assert_eq!(plan["plan"][0]["reason"], "1 key is deleted with the lease: /session/1");
        assert_eq!(cluster.call("lease revoke", json!({ "lease": lease })).unwrap()["ok"], true);
        assert_eq!(cluster.run_etcdctl(&["get", "/session/1"]), "");
        assert_eq!(code(cluster.call("lease revoke", json!({ "lease": lease }))), "lease_not_found");
        assert_eq!(code(cluster.call("lease revoke", json!({ "lease": kubernetes }))), "lease_in_use");
        let args = json!({ "lease": kubernetes, "allow": ["lease_in_use"] });
        assert_eq!(cluster.call("lease revoke", args).unwrap()["ok"], true);
    });
}

/// Each front end reads a new password in its own way, and none as an argument.
#[test]
fn front_ends_read_new_passwords() {
    let options = SandboxOptions { members: 1, tls: false, auth: true, ..SandboxOptions::default() };
    let cluster = TestCluster::start("3.6", options);
    let etcdsh = |args: &[&str]| {
        let mut command = cluster.etcdsh_command();
        command.env("ETCDSH_PROFILE", "sandbox").args(args);
        command
    };
    run_command(&mut etcdsh(&["user", "add", "piped"]), "piped-canary\n").unwrap();
    run_command(&mut etcdsh(&["eval", "etcd.user_add(\"script\")"]), "script-canary\n").unwrap();
    let nu = cluster.run_nu("'nushell-canary' | etcd user add nushell --stdin --profile sandbox | get ok");
    assert_eq!(nu.stdout.trim(), "true", "{nu:?}");
    let looped = cluster.catch_nu_error("[alice] | each {|name| etcd user add $name --profile sandbox } | collect");
    assert!(format!("{looped:?}").contains("password_missing"), "{looped:?}");
    // On a terminal it is entered twice, and never shown.
    let mut terminal = TestTerminal::start(&etcdsh(&["user", "add", "typed"]), 24, 100);
    terminal.wait_for_text("New password for user typed: ");
    terminal.type_in("typed-canary\r");
    terminal.wait_for_text("Enter it again: ");
    terminal.type_in("typed-canary\r");
    assert_eq!(terminal.wait_for_exit(), 0, "{}", terminal.read_screen());
    assert!(!terminal.read_output().contains("canary"), "{}", terminal.read_output());
    for user in ["piped", "script", "nushell", "typed"] {
        let profile = profile_of(&cluster, user, &format!("{user}-canary"));
        let error = cluster.call_with_profile(&profile, "get", json!({ "key": "/a" })).unwrap_err();
        assert_eq!(error.code(), "permission_denied", "{user}: {}", error_text(&error));
    }
    check_no_secret(cluster.home(), &["piped-canary", "script-canary", "nushell-canary", "typed-canary"]);
    // Without an input, nothing is changed.
    let empty = etcdsh(&["user", "add", "empty"]).stdin(Stdio::null()).output().unwrap();
    assert!(!empty.status.success(), "{empty:?}");
    assert!(String::from_utf8_lossy(&empty.stderr).contains("--new-password-file"), "{empty:?}");
    let users = cluster.call("user list", json!({})).unwrap();
    assert!(!get_column(&users, "name").iter().any(|name| **name == "empty"), "{users}");
}

/// etcd has a request for each user and role. Thousands of them at once ended the connection.
#[test]
fn user_is_added_beside_thousands_of_roles() {
    const COUNT: usize = 2000;

    let cluster = TestCluster::start("3.6", etcdsh_tests::without_tls(3));
    let endpoints = Vec::from_iter(cluster.profile().endpoints.iter().map(ToString::to_string));
    etcdsh_tests::shared_runner().block_on(async {
        let client = etcd_client::Client::connect(endpoints, None).await.unwrap();
        let add = async |number| {
            client.auth_client().role_add(format!("role{number}")).await.unwrap();
        };
        stream::iter(0..COUNT).for_each_concurrent(64, add).await;
    });

    let report = cluster.call("user add", json!({ "name": "new", "no_password": true })).unwrap();
    assert_eq!(report["changed"], true);
    assert_eq!(cluster.call("role list", json!({})).unwrap().as_array().unwrap().len(), COUNT);
}
