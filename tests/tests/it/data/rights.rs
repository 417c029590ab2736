//! Users with few keys, lists of keys, limits of servers, and who would be locked out. Remedies run as they are
//! printed.

use std::collections::BTreeMap;

use etcdsh_core::event::OperationEvent;
use etcdsh_core::sandbox::{MemberOptions, SandboxOptions};
use etcdsh_tests::denying_proxy::DenyingProxy;
use etcdsh_tests::{
    ETCD_VERSIONS, MemberConfig, ProgramOutput, RestoredCluster, TestCluster, find_program, get_column, json_to_record,
    run_on_versions, select_versions,
};
use serde_json::{Value as Json, json};

use crate::data::edits::{put_many, run_id};
use crate::data::kube::put_value;
use crate::fixtures::proxied_cluster::ProxiedCluster;

/// A user of the command line, always with the same flags. Standard input has the password `pw`.
pub(crate) struct CliUser<'c>(pub(crate) &'c TestCluster, pub(crate) &'c str);

impl CliUser<'_> {
    pub(crate) fn type_line(&self, line: &str) -> ProgramOutput {
        let mut shell = self.0.command("sh".into());
        shell.env("ETCDSH_PROFILE", "sandbox").arg("-c").arg(format!("echo pw | \"$0\" {line} {} -o json", self.1));
        ProgramOutput::run(shell.arg(find_program("etcdsh")))
    }

    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> Json {
        let output = self.type_line(line);
        assert!(output.status.success(), "{line} {}: {output:?}", self.1);
        output.parse_json()
    }

    #[track_caller]
    pub(crate) fn read_column(&self, line: &str, column: &str) -> Json {
        json!(get_column(&self.run(line), column))
    }

    /// Returns the error of a command that has to fail with this code.
    #[track_caller]
    pub(crate) fn fail(&self, line: &str, code: &str) -> Json {
        let output = self.type_line(&format!("{line} --events"));
        let error: Json = serde_json::from_str(output.stderr.lines().last().unwrap_or("null")).unwrap_or_default();
        assert!(!output.status.success() && error["code"] == code, "{line}: {output:?}");
        error
    }

    /// Runs all commands in the remedy of an error.
    #[track_caller]
    pub(crate) fn follow(&self, error: &Json) {
        let commands: Vec<_> =
            error["hint"].as_str().unwrap().split('`').filter_map(|part| part.strip_prefix("etcdsh ")).collect();
        assert!(!commands.is_empty(), "{error}");
        for command in commands {
            // This user adds the login with its password.
            let command = command.trim_end_matches(" --user root");
            assert_eq!(self.run(command)["steps"][0]["outcome"], "done", "{command}");
        }
    }
}

pub(crate) fn build_options(flags: &[&str]) -> SandboxOptions {
    let flags = flags.iter().chain(&["--bcrypt-cost=4"]).map(ToString::to_string).collect();
    SandboxOptions { members: 1, tls: false, flags, ..SandboxOptions::default() }
}

pub(crate) fn add_user(cluster: &TestCluster, name: &str, grants: &[&str]) {
    let lines = [format!("role add {name}"), format!("user add {name}:pw"), format!("user grant-role {name} {name}")];
    for line in lines.into_iter().chain(grants.iter().map(|grant| format!("role grant-permission {name} {grant}"))) {
        cluster.run_etcdctl(&line.split(' ').collect::<Vec<_>>());
    }
}

fn grant_lease(cluster: &TestCluster) -> String {
    cluster.run_etcdctl(&["lease", "grant", "3600"]).split(' ').nth(1).unwrap().to_owned()
}

#[test]
#[ignore = "slow"]
fn own_keys_are_enough_for_every_operation_on_them() {
    run_on_versions(ETCD_VERSIONS, |setup| {
        let proxy = DenyingProxy::start();
        let member = MemberOptions { advertise_client_url: Some(proxy.url.clone()), ..MemberOptions::default() };
        let only = BTreeMap::from([("infra1".to_owned(), member)]);
        let cluster = &TestCluster::start(setup.version, SandboxOptions { auth: true, only, ..build_options(&[]) });
        proxy.rules.lock().unwrap().target = cluster.profile().endpoints[0].port();
        add_user(cluster, "app", &["readwrite /app/ --prefix", "readwrite /single", "read /registry/ --prefix"]);
        cluster.run_etcdctl(&["put", "/foreign", "1", "--lease", &grant_lease(cluster)]);
        for key in ["/registry/namespaces/kube-system", "/registry/pods/a/b"] {
            put_value(cluster, key, br#"{"apiVersion":"v1","kind":"X","metadata":{"name":"b"}}"#);
        }
        let flags = format!("--endpoints {} --user app:pw", proxy.url);
        let app = CliUser(cluster, &flags);
        check_own_keys(&app, "/app/1/");
        cluster.run_etcdctl(&["compact", "4"]);
        proxy.rules.lock().unwrap().methods = &["/Status"];
        check_own_keys(&app, "/app/2/");
        assert_eq!(app.run("get /registry/pods/a/b --at 0s")["version"], 1);
        // Changes of members still need the status.
        app.fail("defrag --dry-run", "permission_denied");
        proxy.rules.lock().unwrap().methods = &["/Status", "/MemberList"];
        app.run("delete /single");
        app.run("undelete /single");
        assert_eq!(app.run("get /single")["value"], "/app/2/");
        assert!(proxy.rules.lock().unwrap().denied > 20);
    });
}

fn check_own_keys(app: &CliUser<'_>, directory: &str) {
    let lease = grant_lease(app.0);
    let undo =
        |line: &str| app.run(&format!("change undo {}", run_id(&app.run(line))))["steps"][0]["result"]["keys"].clone();
    let first = app.run(&format!("put {directory}a 1 --lease {lease}"))["steps"][0]["result"]["revision"].clone();
    app.run(&format!("put /single {directory}"));
    assert_eq!(undo(&format!("put {directory}a 2")), 1);
    assert_eq!(undo(&format!("delete --prefix {directory}")), 1);
    let list = app.run(&format!("delete --keys {directory}a --keys /single"));
    app.0.run_etcdctl(&["put", "/other", "1"]);
    assert_eq!(app.run(&format!("change undo {}", run_id(&list)))["steps"][0]["result"]["keys"], 2);
    app.run(&format!("delete {directory}a"));
    assert_eq!(app.read_column(&format!("history {directory}a --limit 2"), "cause"), json!([null, "client"]));
    app.run(&format!("undelete --prefix {directory}"));
    assert_eq!(app.read_column(&format!("keys --prefix {directory}"), "lease"), json!([lease]));
    app.run(&format!("lease revoke {lease}"));
    let values = app.read_column(&format!("history --prefix {directory}"), "value");
    assert_eq!(values, json!(["1", "2", "1", null, "1", null, "1", null, "1", null]));
    assert_eq!(app.run("history /app/never"), json!([]));
    assert_eq!(
        app.read_column(&format!("watch --prefix {directory} --revision {first} --limit 2"), "value"),
        json!(["1", "2"])
    );
    assert_eq!(app.read_column("kube list pods", "name"), json!(["b"]));
    assert_eq!(app.run("kube get pod b --namespace a")["metadata"]["name"], "b");
    assert_eq!(app.read_column("kube usage", "objects"), json!([1, 1]));
}

/// A server sends a thousand revisions at once, and an old one does not say which are the last.
#[test]
#[ignore = "slow"]
fn long_history_of_own_keys_is_complete() {
    run_on_versions(select_versions("3.4", ETCD_VERSIONS), |setup| {
        let cluster = &TestCluster::start(setup.version, SandboxOptions { auth: true, ..build_options(&[]) });
        add_user(cluster, "app", &["readwrite /app/ --prefix"]);
        cluster.put_together(|n| vec![("/app/a".to_owned(), n.to_string())], |n| n < 2_100);
        let app = CliUser(cluster, "--user app:pw");
        let last = app.run("get /app/a");
        cluster.run_etcdctl(&["del", "/app/a"]);
        cluster.run_etcdctl(&["put", "/other", "1"]);
        assert_eq!(app.run("history /app/a").as_array().unwrap().len() - 1, last["version"]);
        assert_eq!(app.read_column("history --prefix /app/ --deleted", "key"), json!(["/app/a"]));
    });
}

#[test]
fn denial_names_the_grant_that_ends_it() {
    run_on_versions(select_versions("3.5", ETCD_VERSIONS), |setup| {
        let cluster = &TestCluster::start(setup.version, SandboxOptions { auth: true, ..build_options(&[]) });
        let root = CliUser(cluster, "");
        let mon = CliUser(cluster, "--user mon:pw");
        put_value(cluster, "/a b", b"1");
        put_value(cluster, "/registry/configmaps/a/x", b"{}");
        root.run("user add mon");
        root.follow(&mon.fail("get /first", "permission_denied"));
        let denied = mon.fail("get /a", "permission_denied");
        assert!(denied["message"].as_str().unwrap().ends_with("mon (role mon) may not read /a"), "{denied}");
        root.run("role grant mon --access write --prefix /w/");
        for line in [
            "get '/a b'",
            "put '/a b' 1",
            "put /w/a 1",
            "keys --prefix /w/",
            "delete --prefix /d/",
            "history --prefix /h/",
            "watch --prefix /x/ --limit 0",
            "kube list pods --namespace a",
            "kube get cm x --namespace a",
            "kube list databases.example.com",
            "keys",
        ] {
            root.follow(&mon.fail(line, "permission_denied"));
            mon.run(line);
        }
        // The grant for reading has not replaced the one for writing.
        mon.run("put /w/b 1");
    });
}

#[test]
#[ignore = "slow"]
fn user_without_a_password_gets_none() {
    run_on_versions(ETCD_VERSIONS, |setup| {
        let cluster = &TestCluster::start(setup.version, SandboxOptions { auth: true, ..build_options(&[]) });
        let root = CliUser(cluster, "");
        for line in ["user add ann --no-password", "user grant ann root", "user add bob --no-password"] {
            root.run(line);
        }
        root.follow(&root.fail("user password ann", "user_without_password"));
        CliUser(cluster, "--user ann:pw").run("auth disable");
        root.fail("user password bob", "user_without_password");
        root.run("user password ann");
    });
}

#[test]
fn api_servers_and_the_caller_keep_their_access() {
    run_on_versions(select_versions("3.6", ETCD_VERSIONS), |setup| {
        let cluster = &TestCluster::start(setup.version, SandboxOptions { tls: true, ..build_options(&[]) });
        let root = CliUser(cluster, "--user root:pw");
        let by_certificate = CliUser(cluster, "");
        add_user(cluster, "root", &[]);
        put_value(cluster, "/registry/shop/instance-1", b"no object");
        by_certificate.fail("auth enable --allow login_unverified,own_access", "locked_out");
        root.run("auth disable");
        root.follow(&by_certificate.fail("auth enable --allow login_unverified", "own_access"));
        for key in ["/registry/events/a/b", "/tenant/1/namespaces/kube-system"] {
            put_value(cluster, key, b"x");
            by_certificate.fail("auth enable --allow login_unverified", "kubernetes_access");
            cluster.run_etcdctl(&["del", key]);
        }
        put_value(cluster, "/registry/namespaces/kube-system", b"x");
        root.follow(&root.fail("auth enable", "kubernetes_access"));
        by_certificate.run("auth enable --allow login_unverified");
        by_certificate.fail("user delete client", "own_access");
        let server = "kube-apiserver-etcd-client";
        root.fail(&format!("user delete {server}"), "kubernetes_access");
        root.fail(&format!("user revoke {server} root"), "kubernetes_access");
        for line in [
            "role add k8s",
            "role grant k8s --access readwrite --prefix /registry/",
            "role grant k8s --access readwrite compact_rev_key",
            &format!("user grant {server} k8s"),
            &format!("user revoke {server} root"),
            "user delete client",
        ] {
            root.run(line);
        }
        for line in [
            "role delete k8s",
            "role revoke k8s --prefix /registry/",
            "role revoke k8s compact_rev_key",
            "role grant k8s --access read --prefix /registry/",
        ] {
            root.fail(line, "kubernetes_access");
        }
        root.run("role delete k8s --allow kubernetes_access");
    });
}

#[test]
fn lost_root_password_costs_no_key() {
    let cluster = &TestCluster::start("3.6", SandboxOptions { auth: true, ..build_options(&[]) });
    cluster.run_etcdctl(&["put", "/a", "kept"]);
    let user = CliUser(cluster, "");
    user.run("sandbox stop infra1");
    let old = cluster.member("infra1").data_dir().display().to_string();
    let configs = MemberConfig::for_members(1, &cluster.home().join("new"), false);
    let MemberConfig { name, peer_url, data_dir, .. } = &configs[0];
    user.run(&format!(
        "snapshot restore {old} --skip-hash-check --scrub-auth --name {name} --initial-cluster {name}={peer_url} --data-dir {}",
        data_dir.display()
    ));
    let restored = RestoredCluster::start(&configs, &cluster.tools);
    assert_eq!(restored.run_etcdctl(&["get", "/a"]).unwrap(), "/a\nkept\n");
    assert_eq!(restored.run_etcdctl(&["user", "list"]).unwrap(), "root\n");
    // Keys are copied into another cluster in the same way.
    restored.run_etcdctl(&["del", "/a"]).unwrap();
    user.run(&format!("undelete --prefix / --snapshot {old} --endpoints {}", configs[0].client_url));
    assert_eq!(restored.run_etcdctl(&["get", "/a"]).unwrap(), "/a\nkept\n");
    user.run(&format!("restore cluster {old} --skip-hash-check --scrub-auth"));
    let anyone = format!("--endpoints {} --user unknown:x", cluster.member("infra1").client_url());
    assert_eq!(CliUser(cluster, &anyone).run("get /a")["value"], "kept");
}

#[test]
#[ignore = "slow"]
fn lists_and_values_follow_the_limits_of_the_server() {
    run_on_versions(select_versions("3.7", ETCD_VERSIONS), |setup| {
        let options = build_options(&["--max-txn-ops=100", "--max-request-bytes=2500000"]);
        let cluster = &TestCluster::start(setup.version, options);
        let user = CliUser(cluster, "");
        for size in [2, 3, 9] {
            cluster.write_file(&format!("{size}.bin"), &"x".repeat(size * 1_000_000));
        }
        user.run("put /large --file 2.bin");
        user.fail("put /large --file 3.bin", "invalid_argument");
        user.fail("put /large --file 9.bin", "invalid_argument");
        put_many(cluster, "/app/", 600);
        let values = || user.read_column("keys --prefix /app/", "value").as_array().unwrap().clone();
        let before = values();
        let lines: String = (0..600).step_by(2).map(|number| format!("/app/{number:05}\r\n")).collect();
        let list = format!("\u{feff}{lines}\r\n/app/00000\r\n/app/0");
        std::fs::write(cluster.home().join("list"), list.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>())
            .unwrap();
        user.fail("delete --file list", "unexpected_count");
        user.fail("delete /a --file list", "invalid_argument");
        let deleted = user.run("delete --stdin --expect 300 < list");
        assert!(values().iter().eq(before.iter().skip(1).step_by(2)));
        user.run(&format!("change undo {}", run_id(&deleted)));
        assert_eq!(values(), before);
        assert_eq!(user.run("delete --stdin < /dev/null")["plan"], json!([]));
        assert_eq!(user.run("delete --keys /app/00001,/app/00002")["plan"], json!([]));
        // Another client writes a key of the list between two transactions.
        let write = |event: &OperationEvent| {
            if let OperationEvent::Keys { done: 64, .. } = event {
                cluster.run_etcdctl(&["put", "/app/00598", "v598"]);
            }
        };
        let args = json_to_record(json!({ "file": "list", "expect": 300 }));
        let stopped =
            cluster.caller.call_for_value_with_events(&cluster.profile(), "delete", args, &write).unwrap_err();
        assert_eq!((stopped.code(), values().len()), ("keys_changed", 600 - 256));
        user.run(&format!("change undo {}", run_id(&json!(stopped.partial_report()))));
        assert_eq!(values(), before);
        // Ctrl-C there.
        let cancel = etcdsh_core::context::CancelToken::new();
        let interrupt = |event: &OperationEvent| {
            if let OperationEvent::Keys { .. } = event {
                cancel.cancel()
            }
        };
        let args = json_to_record(json!({ "file": "list", "expect": 300 }));
        let stopped = cluster.caller.call_for_value_with_closures(
            &cluster.profile(),
            "delete",
            args,
            &interrupt,
            &[],
            cancel.clone(),
        );
        let id = run_id(&json!(stopped.unwrap_err().partial_report()));
        assert_eq!(user.run(&format!("change resume {id}"))["steps"][0]["result"]["keys"], 300 - 64);
        user.run(&format!("change undo {id}"));
        assert_eq!(values(), before);
        check_causes(&user);
    });
}

fn check_causes(user: &CliUser<'_>) {
    let lease = grant_lease(user.0);
    for line in [
        "put /leader a",
        "delete /leader",
        &format!("put /leader b --lease {lease}"),
        &format!("lease revoke {lease}"),
        "snapshot save all.db",
    ] {
        user.run(line);
    }
    for line in ["history /leader", "history /leader --db all.db", "history --prefix /lead"] {
        assert_eq!(user.read_column(line, "cause"), json!([null, "client", null, "lease_ended"]), "{line}");
    }
    let revision = user.run("history /leader")[1]["revision"].as_i64().unwrap();
    let samples = format!("state/etcdsh/beacons/{}.txt", user.run("quorum")["cluster_id"].as_str().unwrap());
    let early = "2020-01-01T10:00:00";
    let late = "2020-01-01T11:00:00";
    user.0.write_file(&samples, &format!("{early}Z {}\n{late}Z {revision}\n", revision - 1));
    let rows = user.run("history /leader --deleted");
    let times = [0, 1]
        .map(|row| ["deleted_after", "deleted_before"].map(|name| rows[row][name].as_str().map(|time| &time[..19])));
    assert_eq!(times, [[Some(early), Some(late)], [Some(late), None]]);
}

#[test]
fn list_is_deleted_once_if_answers_are_lost() {
    let proxied = ProxiedCluster::start(false);
    put_many(&proxied.cluster, "/app/", 200);
    let keys: Vec<_> = (0..150).map(|number| format!("/app/{number:05}")).collect();
    proxied.proxy.discard_answers_to("/etcdserverpb.KV/Txn");
    let report = proxied.cluster.call("delete", json!({ "keys": keys, "expect": 150 })).unwrap();
    assert_eq!(report["steps"][0]["result"], json!({ "keys": 150, "revision": 4, "last_revision": 5 }));
    assert_eq!(proxied.proxy.fired_count(), 2);
}
