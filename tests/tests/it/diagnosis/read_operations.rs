//! Reading operations on healthy clusters, and on those with a learner, an alarm or a wrong URL.

use etcdsh_core::endpoint::Endpoint;
use etcdsh_core::profile::Profile;
use etcdsh_core::sandbox::{MemberOptions, SandboxOptions};
use etcdsh_core::value::{Record, Value};
use etcdsh_tests::{TestCluster, get_column, get_row, wait_until, with_tls};
use rstest::rstest;
use serde_json::{Value as Json, json};

mod unresponsive_members;

/// Columns that scripts rely on. Their order may change, and there may be more.
const COLUMNS: &[(&str, &str)] = &[
    (
        "status",
        "member_id name role version storage_version db_size db_in_use db_quota raft_term raft_index \
         raft_applied_index lag alarms latency endpoint error",
    ),
    ("health", "member_id name role verdict error reachable serializable linearizable alarms latency endpoint"),
    ("quorum", "cluster_id healthy verdict voters healthy_voters quorum tolerance learners leader revision down"),
    ("member list", "member_id name status is_leader is_learner peer_urls client_urls"),
    ("alarm list", "member_id name alarm"),
];

/// Calls an operation, and checks the columns of every row.
fn call_and_check_columns(cluster: &TestCluster, profile: &Profile, name: &str) -> Json {
    let answer = cluster.call_for_value(profile, name, Record::new()).unwrap();
    let (_, design) = COLUMNS.iter().find(|(operation, _)| *operation == name).unwrap();
    let design: Vec<&str> = design.split_whitespace().collect();
    let shape = etcdsh_core::catalogue::find_entry(name).unwrap().shape.columns();
    let names: Vec<&str> = shape.iter().map(|column| column.name).collect();
    assert!(design.iter().all(|name| names.contains(name)), "{names:?}");
    let rows = answer.as_list().map_or(std::slice::from_ref(&answer), |rows| rows);
    for row in rows.iter().filter_map(Value::as_record) {
        assert_eq!(row.iter().map(|(name, _)| name).collect::<Vec<_>>(), names);
    }
    etcdsh_tests::value_to_json(&answer)
}

fn call_operation(cluster: &TestCluster, name: &str) -> Json {
    call_and_check_columns(cluster, &cluster.profile(), name)
}

fn list_names(table: &Json) -> Vec<&str> {
    get_column(table, "name").into_iter().map(|name| name.as_str().unwrap_or("")).collect()
}

fn format_hex(number: &Json) -> String {
    format!("{:x}", number.as_u64().unwrap())
}

/// Returns our status and that of etcdctl, from a time in which no database has grown. etcd commits its first entries
/// after it serves.
fn read_both_statuses(cluster: &TestCluster) -> (Json, Json) {
    let read = || serde_json::from_str::<Json>(&cluster.run_etcdctl(&["endpoint", "status", "-w", "json"])).unwrap();
    let list_sizes =
        |status: &Json| get_column(status, "Status").iter().map(|it| it["dbSize"].clone()).collect::<Json>();
    wait_until("the databases keep their sizes", || {
        let theirs = read();
        let ours = call_operation(cluster, "status");
        let later = read();
        if list_sizes(&theirs) == list_sizes(&later) { Ok((ours, theirs)) } else { Err(format!("{theirs}, {later}")) }
    })
}

#[rstest]
fn healthy_cluster_matches_etcdctl(
    #[values("3.4", "3.5", "3.6", "3.7")] version: &str,
    #[values(true, false)] tls: bool,
) {
    let cluster = TestCluster::start(version, SandboxOptions { tls, ..SandboxOptions::default() });
    cluster.wait_for_storage_version();
    let leader = cluster.wait_for_leader();
    let theirs: Json = serde_json::from_str(&cluster.run_etcdctl(&["member", "list", "-w", "json"])).unwrap();

    let members = call_operation(&cluster, "member list");
    assert_eq!(list_names(&members), ["infra1", "infra2", "infra3"]);
    for their in theirs["members"].as_array().unwrap() {
        let ours = get_row(&members, their["name"].as_str().unwrap());
        let expected = json!({
            "member_id": format_hex(&their["ID"]), "name": their["name"], "status": "started",
            "is_leader": their["name"] == leader.as_str(), "is_learner": false,
            "peer_urls": their["peerURLs"], "client_urls": their["clientURLs"],
            "peer_url": their["peerURLs"][0], "client_url": their["clientURLs"][0], "reachable": true,
            "role": if their["name"] == leader.as_str() { "leader" } else { "follower" }, "version": cluster.tools.version,
        });
        assert_eq!(*ours, expected);
    }

    let (rows, status) = read_both_statuses(&cluster);
    assert_eq!(list_names(&rows), ["infra1", "infra2", "infra3"]);
    for their in status.as_array().unwrap() {
        let ours = rows.as_array().unwrap().iter().find(|row| row["endpoint"] == their["Endpoint"]).unwrap();
        let theirs = &their["Status"];
        assert_eq!(ours["member_id"], format_hex(&theirs["header"]["member_id"]));
        assert_eq!(ours["version"], cluster.tools.version.as_str());
        assert_eq!(ours["role"], if ours["name"] == leader.as_str() { "leader" } else { "follower" });
        assert_eq!((&ours["db_size"], &ours["raft_term"]), (&theirs["dbSize"], &theirs["raftTerm"]));
        assert!(ours["raft_index"].as_i64() >= theirs["raftIndex"].as_i64());
        assert!(ours["latency"].as_i64().unwrap() > 0);
        assert_eq!((&ours["alarms"], &ours["error"]), (&json!([]), &Json::Null));
        // etcd reports these two since 3.6.
        let has_version_fields = !matches!(version, "3.4" | "3.5");
        assert_eq!(
            ours["storage_version"],
            if has_version_fields { json!(format!("{version}.0")) } else { Json::Null }
        );
        assert_eq!(ours["db_quota"], json!(2_i64 << 30));
    }

    let health = call_operation(&cluster, "health");
    for row in health.as_array().unwrap() {
        let verdict = ["reachable", "serializable", "linearizable"].map(|column| &row[column]);
        assert_eq!((&row["verdict"], verdict), (&json!("healthy"), [&json!(true); 3]), "{row}");
        assert_eq!((&row["alarms"], &row["error"]), (&json!([]), &Json::Null));
    }
    let quorum = call_operation(&cluster, "quorum");
    let revision = &status[0]["Status"]["header"]["revision"];
    let expected = json!({
        "cluster_id": format_hex(&theirs["header"]["cluster_id"]), "healthy": true, "verdict": "healthy", "voters": 3,
        "healthy_voters": 3, "quorum": 2, "tolerance": 1, "learners": 0, "leader": leader, "revision": revision, "reason": null, "down": [],
        "severity": null, "waiting": [], "not_reached": [], "states": {},
    });
    assert_eq!(quorum, expected);
    assert_eq!(call_operation(&cluster, "alarm list"), json!([]));
    check_discovery(&cluster, tls);
}

/// One endpoint is enough to find all members. Each member has one row, even if an endpoint names it differently.
fn check_discovery(cluster: &TestCluster, tls: bool) {
    let port = Endpoint::parse(cluster.member("infra2").client_url(), tls).unwrap().port();
    let localhost = Endpoint::parse(&format!("localhost:{port}"), tls).unwrap();
    for seeds in
        [vec![], vec![localhost.clone()], [vec![localhost], cluster.profile_of_members(&["infra2"]).endpoints].concat()]
    {
        let named = !seeds.is_empty();
        let endpoints = if named { seeds } else { cluster.profile_of_members(&["infra2"]).endpoints };
        let profile = Profile { endpoints, ..cluster.profile() };
        let health = call_and_check_columns(cluster, &profile, "health");
        assert_eq!(list_names(&health), ["infra1", "infra2", "infra3"], "{health}");
        assert_eq!(get_column(&health, "verdict"), [&json!("healthy"); 3], "{health}");
        for name in ["infra1", "infra2", "infra3"] {
            assert_eq!(get_row(&health, name)["endpoint"], cluster.member(name).client_url());
        }
    }
}

#[rstest]
fn cluster_of_one_is_healthy_or_down(#[values("3.4", "3.5", "3.6", "3.7")] version: &str) {
    let cluster = TestCluster::start(version, with_tls(1));
    assert_eq!(get_column(&call_operation(&cluster, "health"), "verdict"), ["healthy"]);
    assert_eq!(get_column(&call_operation(&cluster, "status"), "role"), ["leader"]);
    assert_eq!(get_column(&call_operation(&cluster, "member list"), "is_leader"), [true]);
    let quorum = call_operation(&cluster, "quorum");
    let numbers = ["voters", "healthy_voters", "quorum", "tolerance"].map(|column| quorum[column].as_i64().unwrap());
    assert_eq!((quorum["verdict"].as_str(), numbers), (Some("healthy"), [1, 1, 1, 0]));
    cluster.kill(&["infra1"]);
    // The host driver confirms that the member is down.
    assert_eq!(get_column(&call_operation(&cluster, "health"), "verdict"), ["down"]);
    assert_eq!(call_operation(&cluster, "quorum")["verdict"], "no_quorum");
    let error = cluster.call("status", json!({})).unwrap_err();
    assert_eq!(error.code(), "unreachable", "{error:?}");
}

#[rstest]
fn disabled_quota_is_null(#[values("3.6", "3.7")] version: &str) {
    let flags = vec!["--quota-backend-bytes=-1".to_owned()];
    let cluster =
        TestCluster::start(version, SandboxOptions { members: 1, tls: false, flags, ..SandboxOptions::default() });
    let member = call_operation(&cluster, "status")[0].clone();
    assert_eq!((&member["db_quota"], &member["error"]), (&json!(null), &json!(null)), "{member}");
}

#[rstest]
fn new_learner_is_unstarted_and_then_healthy(#[values("3.4", "3.5", "3.6", "3.7")] version: &str) {
    let cluster = TestCluster::start(version, with_tls(3));
    let peer = cluster.find_free_peer_url();
    let added = cluster.call("member add", json!({ "name": "infra4", "peer_urls": [peer] })).unwrap();
    let id = &added["member_id"];
    let health = call_operation(&cluster, "health");
    let expected = json!({
        "member_id": id, "name": null, "role": "unstarted", "endpoint": null, "verdict": "unstarted", "reachable": false,
        "serializable": false, "linearizable": false, "alarms": [], "latency": null, "error": null, "state": "unstarted",
        "next": null,
    });
    let mut unstarted = health[0].clone();
    assert!(unstarted["error"].take().is_string() && unstarted["next"].take().is_string(), "{health}");
    assert_eq!(unstarted, expected);
    let status = call_operation(&cluster, "status");
    let unstarted = status.as_array().unwrap().iter().find(|row| row["role"] == "unstarted").unwrap();
    assert_eq!((&unstarted["lag"], &unstarted["error"]), (&Json::Null, &Json::Null));
    let expected = json!({
        "member_id": id, "name": null, "status": "unstarted", "is_leader": false, "is_learner": true,
        "peer_urls": [peer], "client_urls": [], "peer_url": peer, "client_url": null, "reachable": false, "role": "unstarted",
        "version": null,
    });
    assert_eq!(call_operation(&cluster, "member list")[3], expected);
    let facts = ["verdict", "voters", "healthy_voters", "quorum", "tolerance", "learners", "down"];
    let quorum = call_operation(&cluster, "quorum");
    assert_eq!(json!(facts.map(|column| &quorum[column])), json!(["degraded", 3, 3, 2, 1, 1, [id]]));

    let start = &added["start"]["ETCD_INITIAL_CLUSTER"];
    let joined = cluster.join("infra4", start);
    let health = call_operation(&cluster, "health");
    let learner = get_row(&health, "infra4");
    assert_eq!((&learner["member_id"], &learner["endpoint"]), (id, &joined["client_url"]));
    let facts_of_it = ["role", "verdict", "reachable", "serializable", "linearizable", "error"];
    let expected = json!(["learner", "healthy", true, true, false, null]);
    assert_eq!(json!(facts_of_it.map(|column| &learner[column])), expected);
    let quorum = call_operation(&cluster, "quorum");
    assert_eq!(json!(facts.map(|column| &quorum[column])), json!(["healthy", 3, 3, 2, 1, 1, []]));
    let members = call_operation(&cluster, "member list");
    let learner = get_row(&members, "infra4");
    assert_eq!((&learner["status"], &learner["is_learner"]), (&json!("started"), &json!(true)));
}

#[rstest]
fn nospace_alarm_is_reported(#[values("3.4", "3.5", "3.6", "3.7")] version: &str) {
    let flags = vec!["--quota-backend-bytes=4194304".to_owned()];
    let cluster = TestCluster::start(version, SandboxOptions { flags, ..SandboxOptions::default() });
    let value = "x".repeat(1 << 20);
    let full = (0..10).any(|number| {
        let put = ["put", &format!("big/{number}")];
        cluster.run_etcdctl_with_input(&put, &value).is_err_and(|error| error.contains("database space exceeded"))
    });
    assert!(full, "the database never filled up");
    let raised = || -> Vec<(String, String)> {
        let list: Json = serde_json::from_str(&cluster.run_etcdctl(&["alarm", "list", "-w", "json"])).unwrap();
        let kind = |alarm: &Json| if alarm["alarm"] == 1 { "nospace".to_owned() } else { alarm.to_string() };
        list["alarms"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|alarm| (format_hex(&alarm["memberID"]), kind(alarm)))
            .collect()
    };
    // Each member raises its own alarm.
    let (alarms, mut theirs) = wait_until("both see the same alarms", || {
        let before = raised();
        let ours = call_operation(&cluster, "alarm list");
        let after = raised();
        if before == after && before.len() == ours.as_array().unwrap().len() && !before.is_empty() {
            Ok((ours, before))
        } else {
            Err(format!("{ours} {before:?} {after:?}"))
        }
    });
    let text = |value: &Json| value.as_str().unwrap().to_owned();
    let mut ours: Vec<_> =
        alarms.as_array().unwrap().iter().map(|row| (text(&row["member_id"]), text(&row["alarm"]))).collect();
    ours.sort();
    theirs.sort();
    assert_eq!(ours, theirs);
    let health = call_operation(&cluster, "health");
    for row in health.as_array().unwrap() {
        let ill = ours.contains(&(text(&row["member_id"]), "nospace".to_owned()));
        // The database of a member without an alarm may be full too.
        let is_full = row["error"].as_str().is_some_and(|error| error.contains("of its 4.2 MB quota"));
        let expected = match (ill, is_full) {
            (true, _) => json!(["degraded", ["nospace"], true]),
            (false, true) => json!(["degraded", [], true]),
            (false, false) => json!(["healthy", [], false]),
        };
        assert_eq!(json!([row["verdict"], row["alarms"], row["error"].is_string()]), expected, "{row}");
        assert_eq!(row["linearizable"], true);
        assert_eq!(find_alarm_name(&alarms, &row["member_id"]), ill.then(|| row["name"].clone()));
    }
    let status = call_operation(&cluster, "status");
    for name in ["infra1", "infra2", "infra3"] {
        assert_eq!(get_row(&status, name)["alarms"], get_row(&health, name)["alarms"]);
    }
    let quorum = call_operation(&cluster, "quorum");
    // A member with an alarm still counts for the quorum.
    assert_eq!(json!([quorum["verdict"], quorum["healthy_voters"], quorum["tolerance"]]), json!(["degraded", 3, 1]));
}

fn find_alarm_name(alarms: &Json, id: &Json) -> Option<Json> {
    alarms.as_array().unwrap().iter().find(|alarm| alarm["member_id"] == *id).map(|alarm| alarm["name"].clone())
}

#[rstest]
fn unreachable_client_url_is_reported(#[values("3.4", "3.5", "3.6", "3.7")] version: &str) {
    let dead = "http://127.0.0.1:1".to_owned();
    let wrong = MemberOptions { advertise_client_url: Some(dead.clone()), ..MemberOptions::default() };
    let only = [("infra2".to_owned(), wrong)].into();
    let cluster = TestCluster::start(version, SandboxOptions { tls: false, only, ..SandboxOptions::default() });
    // An endpoint of the caller is preferred to the advertised URL.
    let health = call_operation(&cluster, "health");
    let verdict = &get_row(&health, "infra2")["verdict"];
    let endpoint = &get_row(&health, "infra2")["endpoint"];
    assert_eq!((verdict.as_str(), endpoint.as_str()), (Some("healthy"), Some(cluster.member("infra2").client_url())));
    let health = call_and_check_columns(&cluster, &cluster.profile_of_members(&["infra1"]), "health");
    let lost = get_row(&health, "infra2");
    assert_eq!(json!([lost["verdict"], lost["endpoint"], lost["reachable"]]), json!(["not_reached", dead, false]));
    let removal = cluster.call_with_profile(
        &cluster.profile_of_members(&["infra1"]),
        "member remove",
        json!({ "member": "infra2" }),
    );
    assert_eq!(removal.unwrap_err().code(), "member_not_reached");
    assert_eq!(
        json!([get_row(&health, "infra1")["verdict"], get_row(&health, "infra3")["verdict"]]),
        json!(["healthy", "healthy"])
    );
}
