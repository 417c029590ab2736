//! Clusters with authentication.

use std::time::{Duration, Instant};

use etcdsh_core::error::{Error, SendState};
use etcdsh_core::profile::{Profile, SecretText, UserCredentials};
use etcdsh_core::sandbox::{MemberOptions, SandboxOptions};
use etcdsh_tests::proxy::{FaultDirection, FaultEffect, FaultProxy, FaultRepeat, FaultTrigger};
use etcdsh_tests::{TestCluster, find_etcd, get_column, record_rpc_calls, wait_until, without_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};

use etcdsh_tests::failures::file_names;

/// Operations that need no permission, only a valid user.
const WITHOUT_PERMISSION: [&str; 5] = ["health", "status", "quorum", "member list", "alarm list"];

/// Starts a cluster with authentication, tokens that expire after a second, and a log that shows this.
fn start_with_auth(version: &str, options: SandboxOptions) -> TestCluster {
    let flags = ["--auth-token-ttl=1", "--log-level=debug"];
    let flags = flags.map(str::to_owned).to_vec();
    TestCluster::start(version, SandboxOptions { auth: true, flags, ..options })
}

fn profile_with_user(cluster: &TestCluster, name: &str, password: &str) -> Profile {
    let password = SecretText::new(password.to_owned());
    Profile { user: Some(UserCredentials { name: name.to_owned(), password }), ..cluster.profile() }
}

fn expect_error_without_password(cluster: &TestCluster, profile: &Profile, name: &str, args: &Json) -> Error {
    let error = cluster.call_with_profile(profile, name, args.clone()).unwrap_err();
    if let Some(user) = &profile.user {
        assert!(
            !format!("{error:?} {error} {:?}", error.partial_report()).contains(user.password.expose_secret()),
            "{error:?}"
        );
    }
    error
}

/// Returns operations that need a permission, with arguments.
fn calls_that_need_permission(cluster: &TestCluster) -> Vec<(&'static str, Json)> {
    vec![
        ("get", json!({ "key": "other/b" })),
        ("keys", json!({})),
        ("keys", json!({ "from": "app/" })),
        ("keys", json!({ "prefix": "app" })),
        ("snapshot save", json!({ "path": "denied.db" })),
        ("member add", json!({ "name": "infra9", "peer_urls": [cluster.find_free_peer_url()], "wait": "1s" })),
        ("member remove", json!({ "member": cluster.list_followers()[0], "wait": "1s", "allow": ["member_healthy"] })),
        ("leader move", json!({ "wait": "1s" })),
    ]
}

#[rstest]
fn users_can_do_what_their_roles_permit(#[values("3.4", "3.5", "3.6", "3.7")] version: &str) {
    let cluster = start_with_auth(version, SandboxOptions::default());
    let cluster = &cluster;
    for command in [
        "user add plain:plain-canary",
        "role add reader",
        "role grant-permission reader --prefix=true read app/",
        "user grant-role plain reader",
        "put app/a 1",
        "put app/b 2",
        "put other/b 3",
    ] {
        cluster.run_etcdctl(&command.split(' ').collect::<Vec<_>>());
    }
    let root = cluster.profile();
    let members = cluster.call("member list", json!({})).unwrap();

    // A wrong name or password is rejected by every operation.
    for stranger in
        [profile_with_user(cluster, "root", "wrong-canary"), profile_with_user(cluster, "nobody", "wrong-canary")]
    {
        for (name, args) in
            WITHOUT_PERMISSION.map(|name| (name, json!({}))).into_iter().chain(calls_that_need_permission(cluster))
        {
            let error = expect_error_without_password(cluster, &stranger, name, &args);
            assert_eq!(error.code(), "unauthenticated", "{name}: {error:?}");
        }
    }

    // A user with read permission for some keys reads those keys and the state of the cluster.
    let plain = profile_with_user(cluster, "plain", "plain-canary");
    let read = |name: &str, args: Json| cluster.call_with_profile(&plain, name, args).unwrap();
    assert_eq!(read("member list", json!({})), members);
    assert_eq!(read("quorum", json!({})), cluster.call("quorum", json!({})).unwrap());
    assert_eq!(get_column(&read("health", json!({})), "verdict"), ["healthy"; 3]);
    assert_eq!(get_column(&read("status", json!({})), "error"), [&Json::Null; 3]);
    assert_eq!(read("alarm list", json!({})), json!([]));
    assert_eq!(read("can", json!({ "action": "restart", "member": "infra2" }))["allowed"], true);
    assert_eq!(read("get", json!({ "key": "app/a" }))["value"], "1");
    assert_eq!(read("get", json!({ "key": "app/none" })), Json::Null);
    let keys = read("keys", json!({ "prefix": "app/" }));
    assert_eq!(get_column(&keys, "key"), ["app/a", "app/b"]);
    assert_eq!(keys, cluster.call("keys", json!({ "prefix": "app/" })).unwrap());
    let usage = read("usage", json!({ "prefix": "app/" }));
    assert_eq!(usage[0]["keys"].as_u64(), keys.as_array().map(|keys| keys.len() as u64), "{usage}");
    check_no_member_is_stopped(cluster, &plain);
    for (name, args) in calls_that_need_permission(cluster) {
        // etcd 3.4 needs no permission to transfer leadership.
        if (version, name) != ("3.4", "leader move") {
            let error = expect_error_without_password(cluster, &plain, name, &args);
            assert_eq!(error.code(), "permission_denied", "{name}: {error:?}");
        }
    }

    // Without a user, etcd takes the name from the client certificate. No user has that name.
    let unnamed = Profile { user: None, ..root.clone() };
    assert_eq!(
        get_column(&cluster.call_with_profile(&unnamed, "health", json!({})).unwrap(), "verdict"),
        ["healthy"; 3]
    );
    for (name, args) in calls_that_need_permission(cluster) {
        if (version, name) != ("3.4", "leader move") {
            let error = expect_error_without_password(cluster, &unnamed, name, &args);
            let expected = if matches!(name, "get" | "keys") { "permission_denied" } else { "unauthenticated" };
            assert_eq!(error.code(), expected, "{name}: {error:?}");
        }
    }
    assert_eq!(
        get_column(&cluster.call("member list", json!({})).unwrap(), "member_id"),
        get_column(&members, "member_id")
    );
    assert!(!file_names(cluster.home()).iter().any(|file| file.contains("denied.db")));

    // A changed password counts at once, even if there is a token for the old one.
    cluster.run_etcdctl_with_input(&["user", "passwd", "plain", "--interactive=false"], "newer-canary\n").unwrap();
    let error = expect_error_without_password(cluster, &plain, "get", &json!({ "key": "app/a" }));
    assert_eq!(error.code(), "unauthenticated", "{error:?}");
    let renewed = profile_with_user(cluster, "plain", "newer-canary");
    assert_eq!(cluster.call_with_profile(&renewed, "get", json!({ "key": "app/a" })).unwrap()["value"], "1");
    check_changes_as_root(cluster);
}

/// Checks that changes which a user may not finish are rejected before they stop a member.
fn check_no_member_is_stopped(cluster: &TestCluster, user: &Profile) {
    let member = cluster.list_followers().remove(0);
    for (name, args) in [
        ("rolling-restart", json!({ "members": [member], "wait": "2s" })),
        ("member replace", json!({ "member": member, "wait": "2s", "allow": ["member_healthy", "no_snapshot"] })),
    ] {
        let pids = crate::changes::procedure_faults::list_process_ids(cluster);
        let error = expect_error_without_password(cluster, user, name, &args);
        assert_eq!(error.code(), "permission_denied", "{name}: {error:?}");
        assert!(
            error.help().unwrap().contains("root") && error.send_state().map(SendState::as_str) == Some("never"),
            "{error:?}"
        );
        assert_eq!(crate::changes::procedure_faults::list_process_ids(cluster), pids, "{name}");
    }
}

fn check_changes_as_root(cluster: &TestCluster) {
    let call = |name: &str, args: Json| cluster.call(name, args).unwrap();
    let done = |report: &Json| {
        assert!(get_column(&report["steps"], "outcome").iter().all(|outcome| **outcome == "done"), "{report}");
        let journal = std::fs::read_to_string(report["journal"].as_str().unwrap()).unwrap();
        let password = cluster.profile().user.unwrap().password;
        assert!(!journal.contains(password.expose_secret()), "{journal}");
    };
    let added = call("member add", json!({ "name": "infra4", "peer_urls": [cluster.find_free_peer_url()] }));
    let start = &added["start"]["ETCD_INITIAL_CLUSTER"];
    cluster.join("infra4", start);
    let promoted = call("member promote", json!({ "member": "infra4" }));
    assert_eq!(promoted["after"]["healthy_voters"], 4, "{promoted}");
    let moved = call("leader move", json!({}));
    let removed = call("member remove", json!({ "member": added["member_id"] }));
    for report in [&added, &promoted, &moved, &removed] {
        done(report);
    }
    let saved = call("snapshot save", json!({ "path": "root.db" }));
    assert!(file_names(cluster.home()).contains(&"root.db".to_owned()), "{saved}");
}

#[rstest]
fn an_expired_token_is_renewed(#[values("3.4", "3.5", "3.6", "3.7")] version: &str) {
    let cluster = start_with_auth(version, without_tls(1));
    let cluster = &cluster;
    cluster.run_etcdctl(&["put", "a", "1"]);
    let url = cluster.member("infra1").client_url().to_owned();
    let log = cluster.member("infra1").log_path();
    let expired = || std::fs::read_to_string(&log).unwrap().matches("deleted a simple token").count();
    let read = || cluster.call("get", json!({ "key": "a" })).unwrap();
    let fetched = |made: &[String]| made.iter().filter(|made| *made == "Authenticate").count();
    // The tokens of etcdctl expire first, so that the log shows only those of this program later.
    let mut count = expired();
    let mut since = Instant::now();
    wait_until("no token has expired for three seconds", || {
        if expired() != count {
            (count, since) = (expired(), Instant::now());
        }
        if since.elapsed() >= Duration::from_secs(3) { Ok(()) } else { Err(format!("{count} have expired")) }
    });
    read();
    let (_, made) = record_rpc_calls(&url, read);
    assert_eq!(fetched(&made), 0, "the token is used again: {made:?}");

    let peer_url = cluster.find_free_peer_url();
    let add = || cluster.call("member add", json!({ "name": "infra9", "peer_urls": [peer_url] }));
    let keys = || cluster.call("keys", json!({}));
    let remove = || cluster.call("member remove", json!({ "member": peer_url }));
    let save = || cluster.call("snapshot save", json!({ "path": "after.db" }));
    let uses: [(&str, &dyn Fn() -> etcdsh_core::Result<Json>); 4] =
        [("keys", &keys), ("member add", &add), ("member remove", &remove), ("snapshot save", &save)];
    for (name, used) in uses {
        // The server logs when it deletes an expired token.
        let before = expired();
        wait_until("the token has expired", || if expired() > before { Ok(()) } else { Err("it has not".to_owned()) });
        let (answer, made) = record_rpc_calls(&url, used);
        let answer = answer.unwrap_or_else(|error| panic!("{name}: {error:?}"));
        assert_eq!(fetched(&made), 1, "{name}: {made:?} {answer}");
    }

    // Without a user, etcd 3.4 lists its members, and newer versions return nothing.
    let unnamed = Profile { user: None, ..cluster.profile() };
    let check_user_is_missing = |name: &str, args: &Json| {
        let error = expect_error_without_password(cluster, &unnamed, name, args);
        assert_eq!(error.code(), "unauthenticated", "{name}: {error:?}");
        assert!(error.to_single_line().contains("user name is empty"), "{name}: {error:?}");
        assert!(error.help().unwrap().contains("ETCDCTL_USER"), "{name}: {error:?}");
    };
    for name in WITHOUT_PERMISSION.into_iter().filter(|name| *name != "quorum") {
        if version != "3.4" {
            check_user_is_missing(name, &json!({}));
        } else if name == "health" {
            let health = cluster.call_with_profile(&unnamed, name, json!({})).unwrap();
            assert_eq!(get_column(&health, "verdict"), ["degraded"]);
            assert!(health[0]["error"].as_str().unwrap().contains("user name is empty"), "{health}");
        } else {
            cluster.call_with_profile(&unnamed, name, json!({})).unwrap();
        }
    }
    // The errors name the missing user, and not a lost quorum.
    for (name, args) in [
        ("quorum", json!({})),
        ("can", json!({ "action": "restart", "member": "infra1" })),
        ("get", json!({ "key": "a" })),
        ("keys", json!({})),
        ("snapshot save", json!({ "path": "denied.db" })),
        ("snapshot save", json!({ "path": "denied.db", "member": "infra1" })),
        ("member add", json!({ "name": "infra9", "peer_urls": [peer_url], "wait": "1s" })),
        ("member add", json!({ "name": "infra9", "peer_urls": [peer_url], "dry_run": true })),
        ("leader move", json!({})),
    ] {
        check_user_is_missing(name, &args);
    }
}

/// A member that lags behind may reject the tokens of the others (etcd-io/etcd#18437). One of 3.5 always rejects those
/// of 3.4.
#[test]
#[ignore = "slow"]
fn slow_member_that_rejects_other_tokens_issues_its_own() {
    let proxy = FaultProxy::new();
    let slow = MemberOptions {
        etcd: Some(find_etcd("3.5").program("etcd").display().to_string()),
        advertise_client_url: Some(format!("http://127.0.0.1:{}", proxy.port)),
        ..MemberOptions::default()
    };
    let only = [("infra3".to_owned(), slow)].into();
    let cluster = TestCluster::start("3.4", SandboxOptions { auth: true, only, ..without_tls(3) });
    proxy.set_target(cluster.profile_of_members(&["infra3"]).endpoints[0].port());

    // The other members answer a login first.
    let delay = FaultEffect::Delay(Duration::from_secs(2));
    proxy.arm_fault(FaultRepeat::Always, FaultDirection::ToServer, FaultTrigger::AfterBytes(0), delay);
    let health = cluster.call_with_profile(&cluster.profile_of_members(&["infra1"]), "health", json!({})).unwrap();

    assert!(proxy.fired_count() > 0);
    assert_eq!(get_column(&health, "verdict"), ["healthy"; 3], "{health:#}");
}

#[rstest]
fn a_user_is_ignored_without_authentication(#[values("3.4", "3.5", "3.6", "3.7")] version: &str) {
    let cluster = TestCluster::start(version, without_tls(1));
    cluster.run_etcdctl(&["put", "a", "1"]);
    let root = profile_with_user(&cluster, "root", "any-canary");
    for name in WITHOUT_PERMISSION {
        cluster.call_with_profile(&root, name, json!({})).unwrap();
    }
    assert_eq!(cluster.call_with_profile(&root, "get", json!({ "key": "a" })).unwrap()["value"], "1");
    assert_eq!(get_column(&cluster.call_with_profile(&root, "keys", json!({})).unwrap(), "key"), ["a"]);
    let peer_url = cluster.find_free_peer_url();
    cluster.call_with_profile(&root, "member add", json!({ "name": "infra9", "peer_urls": [peer_url] })).unwrap();
    cluster.call_with_profile(&root, "member remove", json!({ "member": peer_url })).unwrap();
    cluster.call_with_profile(&root, "snapshot save", json!({ "path": "all.db" })).unwrap();
}

/// etcd needs a quorum to authenticate a user. Without one, only the hosts show the state of the members.
#[test]
fn a_lost_quorum_is_reported_although_no_user_can_log_in() {
    let cluster = TestCluster::start("3.6", SandboxOptions { auth: true, ..SandboxOptions::default() });
    cluster.kill(&["infra2", "infra3"]);
    let profile = cluster.profile().with_timeout(Duration::from_secs(5));
    // The hosts show which members are stopped.
    let health = cluster.call_with_profile(&profile, "health", json!({})).unwrap();
    assert_eq!(get_column(&health, "name"), ["infra1", "infra2", "infra3"], "{health}");
    assert!(health.as_array().unwrap().iter().all(|row| row["verdict"] != "healthy"), "{health}");
    assert_eq!((&health[1]["verdict"], &health[2]["verdict"]), (&json!("down"), &json!("down")), "{health}");
    let error = cluster.call_with_profile(&profile, "member list", json!({})).unwrap_err();
    assert_eq!(error.code(), "timeout", "{error:?}");
    assert!(error.help().unwrap().contains("quorum"), "{error:?}");
    // The error gives a reason for each endpoint.
    let message = error.to_string();
    assert!(
        ["infra1", "infra2", "infra3"].iter().all(|name| message.contains(cluster.member(name).client_url())),
        "{message}"
    );
}
