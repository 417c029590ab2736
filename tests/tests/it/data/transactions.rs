//! `txn`, and the guards of `import --if-unchanged`.

use etcdsh_core::event::OperationEvent;
use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{
    CrashOutcome, ETCD_VERSIONS, ProgramOutput, TestCluster, json_to_record, run_on_versions, value_to_json, with_tls,
};
use serde_json::{Value as Json, json};

/// Returns all keys and values in one line.
fn read_all(cluster: &TestCluster) -> String {
    cluster.run_etcdctl(&["get", "--prefix", "/"]).trim().replace('\n', " ")
}

/// Calls an operation, and lets another client write /guard just before its request is sent.
fn call_in_race(cluster: &TestCluster, name: &str, args: Json) -> etcdsh_core::Result<Json> {
    let write_first = |event: &OperationEvent| {
        if matches!(event, OperationEvent::Intent { .. }) {
            cluster.run_etcdctl(&["put", "/guard", "taken"]);
        }
    };
    let report =
        cluster.caller.call_for_value_with_events(&cluster.profile(), name, json_to_record(args), &write_first)?;
    Ok(value_to_json(&report))
}

#[test]
fn comparisons_choose_the_branch() {
    run_on_versions(ETCD_VERSIONS, |setup| {
        let cluster = TestCluster::start(setup.version, SandboxOptions { members: 1, ..setup.options });
        check_branches(&cluster);
        check_refusals(&cluster);
        check_races(&cluster);
    });
}

fn check_branches(cluster: &TestCluster) {
    cluster.call("txn", json!({ "put": ["/a=secret-1", "/b=old"] })).unwrap();
    let swap = |dry_run: bool| {
        let args = json!({
            "compare": [{ "key": "/a", "value": "secret-1" }, "mod(/b) > 0"],
            "put": [{ "key": "/c", "value": "new" }, "/a=secret-2"],
            "delete": ["/b", "/missing"],
            "else_put": ["/lost=secret-3"],
            "dry_run": dry_run,
        });
        cluster.call("txn", args).unwrap()
    };

    let dry = swap(true);
    assert!(dry["succeeded"] == true && dry["changed"] == false, "{dry}");
    let won = swap(false);
    assert!(won["succeeded"] == true && won["revision"] == 3, "{won}");
    let lost = swap(false);
    assert!(lost["succeeded"] == false && lost["changed"] == true, "{lost}");
    assert_eq!(read_all(cluster), "/a secret-2 /c new /lost secret-3");

    for report in [won, lost] {
        assert!(!std::fs::read_to_string(report["journal"].as_str().unwrap()).unwrap().contains("secret-"));
        cluster.call("change undo", json!({ "id": report["change_id"] })).unwrap();
    }
    assert_eq!(read_all(cluster), "/a secret-1 /b old");
}

fn check_refusals(cluster: &TestCluster) {
    let many: Vec<_> = (0..11).map(|number| format!("/many/{number}")).collect();
    for (args, code) in [
        (json!({}), "invalid_argument"),
        (json!({ "compare": [null], "put": ["/a=1"] }), "invalid_argument"),
        (json!({ "put": ["/a = 1"] }), "invalid_argument"),
        (json!({ "put": ["/a=1"], "delete": ["/a"] }), "invalid_argument"),
        (json!({ "put": ["/a=1"], "else_delete": ["/registry/pods/default/web"] }), "kubernetes_key"),
        (json!({ "else_delete": many }), "unexpected_count"),
    ] {
        assert_eq!(cluster.call("txn", args.clone()).unwrap_err().code(), code, "{args}");
    }
}

fn check_races(cluster: &TestCluster) {
    cluster.run_etcdctl(&["put", "/guard", "free"]);
    let read_guard = || cluster.call("get", json!({ "key": "/guard" })).unwrap();

    let report = call_in_race(cluster, "txn", json!({ "compare": read_guard(), "put": "/new=1" })).unwrap();
    assert!(report["succeeded"] == false && report["changed"] == false, "{report}");

    // The rows take two transactions.
    let build_import = || {
        let new = (0..128).map(|number| json!({ "key": format!("/new/{number}"), "value": "1", "mod_revision": 0 }));
        json!({ "rows": new.chain([read_guard()]).collect::<Vec<_>>(), "if_unchanged": true })
    };
    assert_eq!(call_in_race(cluster, "import", build_import()).unwrap_err().code(), "keys_changed");
    assert_eq!(read_all(cluster), "/a secret-1 /b old /guard taken");
    assert_eq!(cluster.call("import", build_import()).unwrap()["steps"][0]["result"]["created"], 128);
}

/// A second run could take the other branch, so a transaction is never resumed.
#[test]
fn crashed_transaction_is_applied_whole_or_not_at_all() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    let args = json!({ "compare": ["version(/a) = 0"], "put": ["/a=1", "/b=2"] });

    for (event, is_applied) in [("step", false), ("intent", false), ("acted", true), ("outcome", true)] {
        let outcome = cluster.run_until_crash("sandbox", &[event], Some(1), "txn", &args);
        assert!(matches!(outcome, CrashOutcome::Crashed), "{event}");

        let runs = cluster.call("change list", json!({})).unwrap();
        assert_eq!(cluster.call("change resume", json!({ "id": runs[0]["id"] })).unwrap_err().code(), "not_resumable");
        assert_eq!(read_all(&cluster), if is_applied { "/a 1 /b 2" } else { "" }, "{event}");

        assert_eq!(cluster.call("txn", args.clone()).unwrap()["succeeded"], !is_applied, "{event}");
        cluster.run_etcdctl(&["del", "--prefix", "/"]);
    }
}

#[test]
fn each_front_end_has_its_form_of_a_transaction() {
    let cluster = TestCluster::start("3.6", with_tls(1));
    let home = cluster.caller.test_home();
    let run = |words: &[&str]| {
        let output = ProgramOutput::run(home.etcdsh_command().env("ETCDSH_PROFILE", "sandbox").args(words));
        assert!(output.status.success(), "{output:?}");
    };

    run(&["txn", "--compare", r#"create("/a") = "0""#, "--put", "/a=x,y", "--put", r#"{"key":"/b=","value":"1"}"#]);

    // Only the command line fails, and only without an else branch.
    let failing = "txn -P sandbox --compare value(/a)=z --put /a=z";
    assert_eq!(home.run_etcdsh(failing).status.code(), Some(4));
    assert_eq!(home.run_etcdsh(&format!("{failing} --else-delete /none")).status.code(), Some(0));
    let pipeline = "etcd txn -P sandbox --compare 'value(/a) = z' --put /a=z | to json";
    assert_eq!(home.run_nu(pipeline).parse_json()["succeeded"], false);

    home.write_file("swap.rhai", r#"etcd.txn(#{ compare: [etcd.get("/a")], put: [#{ key: "/c", value: "2" }] });"#);
    run(&["run", "--allow", "write", "swap.rhai"]);

    let pipeline = "etcd txn -P sandbox --compare {key: /c, value: '2'} --put [[key value]; [/d '3']] | to json";
    assert_eq!(home.run_nu(pipeline).parse_json()["succeeded"], true);
    assert_eq!(read_all(&cluster), "/a x,y /b= 1 /c 2 /d 3");

    let pipeline = "etcd txn -P sandbox --compare 'value(/d) = 3' --put [/c=4 {key: /d, value: '5'}] | to json";
    assert_eq!(home.run_nu(pipeline).parse_json()["succeeded"], true);
    assert_eq!(read_all(&cluster), "/a x,y /b= 1 /c 4 /d 5");

    for missing_row in ["(etcd get -P sandbox /absent)", "[(etcd get -P sandbox /absent)]"] {
        let error = home.catch_nu_error(&format!("etcd txn -P sandbox --compare {missing_row} --put /e=1"));
        assert!(error.details["msg"].as_str().unwrap().contains("null"), "{error:?}");
    }
}

#[test]
fn dry_run_warns_of_the_limit() {
    let cluster = TestCluster::start("3.6", etcdsh_tests::without_tls(1));
    let list_puts = |count: usize| (0..count).map(|number| format!("/{number}=v")).collect::<Vec<_>>();
    let cases = [
        (json!({ "put": list_puts(128), "else_delete": ["/a"] }), 0),
        (json!({ "put": list_puts(128), "delete": ["/a"] }), 1),
        (json!({ "compare": [r#"value(/x) != "a && b""#], "put": [{ "key": "/a ", "value": "v" }] }), 0),
    ];

    for (mut args, expected) in cases {
        args["dry_run"] = json!(true);
        let warnings = std::cell::Cell::new(0);
        let count = |event: &OperationEvent| {
            warnings.set(warnings.get() + usize::from(matches!(event, OperationEvent::Warning { .. })));
        };

        cluster
            .caller
            .call_for_value_with_events(&cluster.profile(), "txn", json_to_record(args.clone()), &count)
            .unwrap();
        assert_eq!(warnings.get(), expected, "{args}");
    }
}
