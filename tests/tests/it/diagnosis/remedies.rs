//! Findings on real members: all commands judge alike, and the remedy is carried out as a user would type it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use etcd_client::AlarmType;
use etcdsh_core::endpoint::Endpoint;
use etcdsh_core::frontend::text_commands::TextCommand;
use etcdsh_core::observe::diagnosis::FindingCode;
use etcdsh_core::profile::Profile;
use etcdsh_core::sandbox::{MemberOptions, SandboxOptions};
use etcdsh_core::spec::OperationEffect;
use etcdsh_tests::proxy::FaultProxy;
use etcdsh_tests::{
    ETCD_VERSIONS, ProgramOutput, TestCluster, add_flags, find_free_port, find_program, get_column, get_row,
    run_on_versions, select_versions, shared_runner, wait_until, without_tls,
};
use serde_json::{Value as Json, json};

use crate::changes::procedure_faults::list_member_ids;
use crate::diagnosis::doctor::{examine_quickly, find, replace_certificate};

/// The findings whose remedy no test carries out, by reason.
const NOT_CARRIED_OUT: [(&str, &str); 13] = [
    (
        "changes/certificates.rs carries it out",
        "server_cert_expiring peer_cert_expiring client_cert_expiring authority_expiring authority_not_loaded crl_format_old",
    ),
    ("its commands are those of `setting_invalid`", "setting_ignored"),
    ("the tests in recover/ carry it out", "database_deleted"),
    (
        "the tests in backup/rules/ carry it out",
        "last_backup_failed backup_corrupt backup_copy_missing backup_unencrypted",
    ),
    (
        "it needs machines, so the tests in hosts/ carry it out",
        "old_data unit_changed manifest_parked no_start_at_boot disk_not_mounted profile_outdated",
    ),
    (
        "it needs Kubernetes, so the tests in kubeadm/ carry it out",
        "restart_loop supervisor_down pod_not_member pod_not_ready change_leftover repair_blocked second_cluster claim_unused",
    ),
    (
        "it names what to look at or to edit, and has no command that changes something",
        "foreign_cluster endpoint_unreachable member_not_reached peer_link_down cert_file_invalid \
         cert_rejected disk_almost_full member_lagging leader_unstable heartbeats_late proposals_failing \
         applies_slow cpu_full memory_short peer_slow clock_off backup_folder_missing metrics_unreadable host_unreadable \
         version_faulty version_unsupported versions_differ upgrade_unfinished upgrade_blocked client_port_open \
         cpu_starved disk_stalled reads_large keys_hot supervisor_unhealthy \
         traffic_unencrypted values_large many_watchers_or_leases not_checked changes_gap",
    ),
    ("only `doctor --all` shows it", "corruption_checks_off"),
    ("it needs a storage class that can expand volumes", "claim_too_small"),
    ("its restart only applies a limit that the user edits first", "clients_near_limit"),
    (
        "the user has to choose a member, an address or a machine",
        "data_differs member_lists_differ cert_name_mismatch no_tolerance voters_on_one_host url_only_local even_voters \
         client_url_shared backup_lacks_revisions",
    ),
    (
        "the state takes a minute or more, 100,000 revisions or a constant load",
        "db_full_soon history_not_compacted requests_failing follower_stopped",
    ),
    ("its command only limits the harm, and the finding stays", "disk_slow"),
];

#[test]
fn every_finding_has_a_tested_remedy_or_a_reason() {
    let tests = [include_str!("remedies.rs"), include_str!("doctor_faults.rs")].concat();
    for code in FindingCode::list_all() {
        let is_tested = tests.contains(&format!("_remedy(&cluster, \"{code}\""));
        let is_listed = NOT_CARRIED_OUT.iter().any(|(_, codes)| codes.split(' ').any(|word| word == code.word()));
        assert_ne!(is_tested, is_listed, "{code}");
    }
}

/// Runs a CLI command, on the sandbox unless it names endpoints.
fn run_cli(cluster: &TestCluster, line: &str) -> ProgramOutput {
    let mut etcdsh = cluster.etcdsh_command();
    if !line.contains("--endpoints") {
        etcdsh.env("ETCDSH_PROFILE", "sandbox");
    }
    ProgramOutput::run(etcdsh.args(line.split(' ')))
}

/// Runs a CLI command, checks its exit code, and returns its result.
#[track_caller]
fn expect_exit(cluster: &TestCluster, line: &str, code: i32) -> Json {
    let output = run_cli(cluster, &format!("{line} -o json"));
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    serde_json::from_str(&output.stdout).unwrap_or_else(|error| panic!("{line}: {error}: {output:?}"))
}

/// Runs `doctor`, with the backups if the test has a directory for them.
fn list_findings(cluster: &TestCluster, profile: &Profile) -> Vec<Json> {
    let backups = Some(cluster.home().join("backups")).filter(|directory| directory.exists());
    let rows = cluster.call_with_profile(profile, "doctor", json!({ "sample": "500ms", "backups": backups })).unwrap();
    rows.as_array().unwrap().clone()
}

/// Returns the codes of errors and warnings, except those that depend on the release or on a busy machine.
fn list_faults(rows: &[Json]) -> BTreeSet<String> {
    let others =
        [&["version_faulty", "version_unsupported", "leader_unstable"][..], &etcdsh_tests::TEST_HOST_CODES].concat();
    let codes = rows.iter().filter(|row| row["severity"] != "info").map(|row| row["code"].as_str().unwrap());
    codes.filter(|code| !others.contains(code)).map(str::to_owned).collect()
}

/// Runs one command in the remedy of a finding, counted without those that only read. Returns the findings before it.
fn run_remedy(cluster: &TestCluster, code: &str, number: usize) -> Vec<Json> {
    let before = wait_until(&format!("doctor finds {code}"), || {
        let rows = list_findings(cluster, &cluster.profile());
        if rows.iter().any(|row| row["code"] == code) { Ok(rows) } else { Err(format!("{rows:#?}")) }
    });
    let remedy = find(&before, code)["remedy"].as_str().unwrap();
    let acts = |line: &&str| {
        let entry = TextCommand::parse(line).and_then(|command| command.entry);
        let spec = &entry.unwrap_or_else(|| panic!("{line} is no command, in: {remedy}")).spec;
        spec.effect != OperationEffect::Reads || spec.name == "snapshot save"
    };
    let line = remedy.split('`').skip(1).step_by(2).filter(acts).nth(number).unwrap_or_else(|| panic!("{remedy}"));
    let output = run_cli(cluster, line);
    assert!(output.status.success(), "{code}: {line}: {output:?}");
    before
}

/// Runs a remedy, which has to end its finding without causing another.
pub(crate) fn prove_remedy(cluster: &TestCluster, code: &str, number: usize) -> Vec<Json> {
    let before = run_remedy(cluster, code, number);
    wait_until(&format!("{code} is gone, and nothing is worse"), || {
        let after = list_findings(cluster, &cluster.profile());
        let is_better =
            after.iter().all(|row| row["code"] != code) && list_faults(&after).is_subset(&list_faults(&before));
        if is_better { Ok(()) } else { Err(format!("{after:#?}")) }
    });
    before
}

#[track_caller]
fn assert_has(text: &Json, part: &str) {
    assert!(text.as_str().is_some_and(|text| text.contains(part)), "no {part} in {text}");
}

#[test]
fn stopped_member_is_started_or_replaced() {
    run_on_versions(select_versions("3.5", ETCD_VERSIONS), |setup| {
        let cluster = TestCluster::start(setup.version, without_tls(3));
        let name = cluster.list_followers().remove(0);
        let only = Profile { hosts: None, ..cluster.profile_of_members(&[&name]) };
        cluster.kill(&[&name]);
        assert_eq!(Vec::from_iter(list_faults(&list_findings(&cluster, &only))), ["endpoint_unreachable"]);
        assert_eq!(get_row(&expect_exit(&cluster, "health", 4), &name)["verdict"], "down");
        expect_exit(&cluster, "status", 0);
        expect_exit(&cluster, "quorum", 4);
        prove_remedy(&cluster, "member_unhealthy", 0);
        // After an earlier run, the other members are known.
        cluster.call_with_profile(&only, "health", json!({})).unwrap();
        cluster.kill(&[&name]);
        let faults = Vec::from_iter(list_faults(&list_findings(&cluster, &only)));
        assert_eq!(faults, ["endpoint_unreachable", "member_unhealthy", "no_tolerance"]);
        cluster.wipe(&name);
        prove_remedy(&cluster, "member_unhealthy", 0);
    });
}

#[test]
#[ignore = "slow"]
fn last_member_waits_while_the_others_are_started() {
    run_on_versions(select_versions("3.6", ETCD_VERSIONS), |setup| {
        let cluster = TestCluster::start(setup.version, without_tls(3));
        let endpoints = format!("--endpoints {} --timeout 5s", cluster.member("infra3").client_url());
        cluster.kill(&["infra1", "infra2"]);
        let rows = run_remedy(&cluster, "member_waiting", 0);
        assert!(
            cluster.home().join("FILE").exists() && !json!(rows).to_string().contains("member replace"),
            "{rows:#?}"
        );
        assert_eq!(find(&rows, "member_waiting")["member"], "infra3");
        // Without hosts, the user's own command starts a member.
        let start = format!("{} sandbox restart {{name}}", find_program("etcdsh").display());
        let mut etcdsh = cluster.etcdsh_command();
        etcdsh.args(["rolling-restart", "--members", "infra1", "--settle", "0s", &start]).args(endpoints.split(' '));
        let output = ProgramOutput::run(&mut etcdsh);
        assert!(output.status.success(), "{output:?}");
        cluster.kill(&["infra1", "infra3"]);
        assert_eq!(get_column(&expect_exit(&cluster, &format!("health {endpoints}"), 1), "verdict"), ["down"; 3]);
        assert_eq!(
            get_column(&expect_exit(&cluster, &format!("status {endpoints}"), 1), "name"),
            ["infra1", "infra2", "infra3"]
        );
        prove_remedy(&cluster, "no_quorum", 0);
    });
}

#[test]
fn learners_and_peer_schemes_are_diagnosed_alike() {
    run_on_versions(select_versions("3.7", ETCD_VERSIONS), |setup| {
        let cluster = TestCluster::start(setup.version, without_tls(3));
        assert_has(
            &expect_exit(&cluster, "member remove infra1 --allow member_healthy --dry-run", 0)["summary"],
            "2 voters and tolerate no failures",
        );
        let https = cluster.member("infra1").peer_url().replace("http:", "https:");
        let refused = expect_exit(&cluster, &format!("member update infra1 --peer-urls {https} --dry-run"), 4);
        assert_has(&refused["refusals"][0]["message"], cluster.member("infra1").peer_url());
        cluster.run_etcdctl(&["member", "update", &list_member_ids(&cluster)["infra1"], "--peer-urls", &https]);
        assert_eq!(
            get_column(&expect_exit(&cluster, "can restart infra2", 4)["refusals"], "code"),
            ["peer_scheme_differs"]
        );
        assert_eq!(find(&prove_remedy(&cluster, "peer_scheme_differs", 0), "peer_scheme_differs")["severity"], "error");

        let add = |name: &str| format!("member add {name} --peer-urls {}", cluster.find_free_peer_url());
        let added = expect_exit(&cluster, &add("infra4"), 0);
        let removal = format!("member remove {}", added["member_id"].as_str().unwrap());
        assert_has(
            &expect_exit(&cluster, &format!("{} --dry-run", add("infra5")), 4)["refusals"][0]["remedy"],
            &removal,
        );
        assert_has(&json!(run_cli(&cluster, &add("infra5")).stderr), &removal);
        assert_eq!(expect_exit(&cluster, "quorum", 3)["verdict"], "degraded");
        expect_exit(&cluster, "health", 3);
        cluster.join("infra4", &added["start"]["ETCD_INITIAL_CLUSTER"]);
        prove_remedy(&cluster, "learner_pending", 0);
    });
}

#[test]
#[ignore = "slow"]
fn only_member_gets_space_an_address_and_its_data_back() {
    run_on_versions(select_versions("3.5", ETCD_VERSIONS), |setup| {
        let flags = vec!["--quota-backend-bytes=16777216".to_owned()];
        let cluster = TestCluster::start(
            setup.version,
            SandboxOptions { members: 1, tls: false, flags, ..SandboxOptions::default() },
        );
        assert_eq!(expect_exit(&cluster, "status", 0)[0]["db_quota"], 16 << 20);
        let value = "x".repeat(400_000);
        wait_until("old revisions fill the quota", || {
            cluster.run_etcdctl_with_input(&["put", "big"], &value)?;
            let size = cluster.observe().unwrap().members[0].known_status().unwrap().db_size;
            if size > 13_000_000 { Ok(()) } else { Err(size.to_string()) }
        });
        assert_has(&find(&prove_remedy(&cluster, "db_near_quota", 0), "db_near_quota")["message"], "old revisions");
        cluster.raise_alarm(AlarmType::Nospace, "infra1");
        let health = cluster.call("health", json!({})).unwrap();
        let rows = prove_remedy(&cluster, "alarm_raised", 0);
        assert_has(&health[0]["error"], find(&rows, "alarm_raised")["remedy"].as_str().unwrap());

        let closed = cluster.find_free_peer_url();
        assert_has(
            &json!(run_cli(&cluster, &format!("member update infra1 --peer-urls {closed}")).stderr),
            "is unreachable from this host",
        );
        let can = expect_exit(&cluster, &format!("can add {}", cluster.find_free_peer_url()), 4);
        assert_eq!(get_column(&can["refusals"], "code"), ["peer_url_unreachable"]);
        prove_remedy(&cluster, "peer_url_unreachable", 0);

        let directory = cluster.home().join("backups");
        let metrics = [("infra1".to_owned(), Endpoint::parse(&closed, false).unwrap())].into();
        let rows = list_findings(&cluster, &Profile { backups: Some(directory.clone()), metrics, ..cluster.profile() });
        assert_eq!(Vec::from_iter(list_faults(&rows)), ["backup_folder_missing", "metrics_unreadable"]);
        std::fs::create_dir(directory).unwrap();
        prove_remedy(&cluster, "backup_old", 0);
        cluster.kill(&["infra1"]);
        shared_runner().block_on(cluster.member("infra1").archive_data()).unwrap();
        shared_runner().block_on(cluster.member("infra1").restart(Duration::from_secs(60))).unwrap();
        assert_eq!(find(&examine_quickly(&cluster), "revision_lost")["severity"], "warning");
        // The restored cluster has a new ID, and so no backup yet.
        assert_eq!(find(&run_remedy(&cluster, "revision_lost", 1), "revision_lost")["severity"], "error");
        assert!(cluster.run_etcdctl(&["get", "big"]).contains(&value));
    });
}

#[test]
#[ignore = "slow"]
fn expired_peer_certificate_refuses_restarts_and_replacements() {
    run_on_versions(select_versions("3.4", ETCD_VERSIONS), |setup| {
        let cluster = TestCluster::start(setup.version, SandboxOptions::default());
        let directory = cluster.sandbox.directory();
        // The client port gets a certificate of its own, which expires later.
        replace_certificate(directory, "front", 300, "127.0.0.1");
        let mut state: Json = serde_json::from_slice(&std::fs::read(directory.join("state.json")).unwrap()).unwrap();
        let file = directory.join("certs/front").display().to_string();
        state["members"][2]["flags"] = json!([format!("--cert-file={file}.crt"), format!("--key-file={file}.key")]);
        std::fs::write(directory.join("state.json"), state.to_string()).unwrap();
        cluster.kill(&["infra3"]);
        shared_runner().block_on(cluster.member("infra3").restart(Duration::from_secs(60))).unwrap();
        for expired in ["infra3", "front"] {
            replace_certificate(directory, expired, -1, "127.0.0.1");
            for line in ["can restart infra3", "can restart infra1", "rolling-restart --dry-run", "can replace infra3"]
            {
                let refusals = expect_exit(&cluster, line, 4)["refusals"].to_string();
                assert!(
                    refusals.contains("peer_cert_expired") && !refusals.contains("rolling-restart"),
                    "{line}: {refusals}"
                );
            }
        }
        assert_eq!(cluster.call("rolling-restart", json!({})).unwrap_err().code(), "peer_cert_expired");
        let check = expect_exit(&cluster, &format!("cluster upgrade-check {}", setup.version), 4);
        assert_eq!(find(check["findings"].as_array().unwrap(), "peer_cert_expiring")["member"], "infra3");
        cluster.kill(&["infra3"]);
        shared_runner().block_on(cluster.member("infra3").restart(Duration::ZERO)).unwrap();
        cluster.wait_for_peer_port("infra3");
        let rows = json!(examine_quickly(&cluster)).to_string();
        assert!(rows.contains("peer_cert_expiring") && !rows.contains("member replace"), "{rows}");
        for renewed in ["infra3", "front"] {
            replace_certificate(directory, renewed, 300, "127.0.0.1");
        }
        cluster.wait_until_healthy(3);
        expect_exit(&cluster, "can restart infra3", 0);
    });
}

#[test]
fn printed_settings_end_their_findings() {
    let flags = ["--unsafe-no-fsync", "--max-request-bytes=20971520"];
    let cluster = TestCluster::start("3.6", add_flags(without_tls(1), &flags));
    prove_remedy(&cluster, "fsync_off", 0);
    prove_remedy(&cluster, "settings_unfit", 0);
}

#[test]
fn printed_commands_repair_a_wrong_value_and_a_misspelled_flag() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster
        .call("setting set", json!({ "settings": "max-wals=7", "settle": "0s", "allow": ["quorum_at_risk"] }))
        .unwrap();
    let path = cluster.sandbox.directory().join("infra1.flags");
    let flags = std::fs::read_to_string(&path).unwrap();

    for mistake in ["--quota-backend-bytes=4GiB", "--quota-backend-byte=1"] {
        std::fs::write(&path, format!("{flags}{mistake}\n")).unwrap();
        prove_remedy(&cluster, "setting_invalid", 0);
    }
    assert_eq!(std::fs::read_to_string(path).unwrap(), flags);
}

#[test]
#[ignore = "slow"]
fn printed_settings_repair_one_member() {
    let flags = ["--heartbeat-interval=900", "--election-timeout=9000"].map(str::to_owned).to_vec();
    let only = BTreeMap::from([("infra2".to_owned(), MemberOptions { flags, ..MemberOptions::default() })]);
    let cluster = TestCluster::start("3.5", SandboxOptions { only, ..without_tls(3) });
    let before = prove_remedy(&cluster, "settings_differ", 0);
    assert_has(&find(&before, "settings_differ")["remedy"], "--members infra2");

    let cluster = TestCluster::start("3.5", add_flags(without_tls(1), &["--force-new-cluster"]));
    prove_remedy(&cluster, "force_new_cluster", 0);
}

/// The certificates that etcd makes have the names at which it listens, not those that it advertises.
#[test]
fn automatic_peer_certificates_are_not_checked() {
    let port = find_free_port();
    let flags = vec!["--peer-auto-tls".to_owned(), format!("--listen-peer-urls=https://127.0.0.1:{port}")];
    let only = MemberOptions {
        flags,
        advertise_peer_url: Some(format!("https://localhost:{port}")),
        ..MemberOptions::default()
    };
    let only = BTreeMap::from([("infra1".to_owned(), only)]);
    let cluster =
        TestCluster::start("3.6", SandboxOptions { members: 1, tls: false, only, ..SandboxOptions::default() });
    let rows = examine_quickly(&cluster);
    let text = json!(rows).to_string();
    assert!(
        list_faults(&rows).is_empty() && !text.contains("peer port") && !text.contains("peer certificate"),
        "{rows:#?}"
    );
}

#[test]
fn cluster_behind_one_port_is_healthy_and_takes_writes() {
    run_on_versions(select_versions("3.6", ETCD_VERSIONS), |setup| {
        let hidden = |number| {
            let advertise_client_url = Some(format!("http://127.0.0.1:{}", find_free_port()));
            (format!("infra{number}"), MemberOptions { advertise_client_url, ..MemberOptions::default() })
        };
        let only = (1..=3).map(hidden).collect();
        let cluster =
            TestCluster::start(setup.version, SandboxOptions { tls: false, only, ..SandboxOptions::default() });
        let [reached, other] = <[String; 2]>::try_from(cluster.list_followers()).unwrap();
        let forward = FaultProxy::start_to(cluster.profile_of_members(&[&reached]).endpoints[0].port());
        let url = format!("http://127.0.0.1:{}", forward.port);
        let run = |line: &str, code| expect_exit(&cluster, &format!("{line} --endpoints {url}"), code);
        assert_eq!(get_column(&run("health", 0), "verdict"), ["not_reached", "not_reached", "healthy"]);
        assert_eq!(run("quorum", 0)["tolerance"], 1);
        let rows = list_findings(&cluster, &cluster.caller.profile(&[("endpoints", &url)]).unwrap());
        assert_eq!(
            (list_faults(&rows).len(), &find(&rows, "member_not_reached")["severity"]),
            (0, &json!("info")),
            "{rows:#?}"
        );
        for line in ["put /a 1", "delete /a", "undelete /a", "role add reader", "compact --keep 1"] {
            assert_eq!(run(line, 0)["ok"], true);
        }
        assert!(!run("space recover --dry-run", 4)["refusals"].to_string().contains("back online first"));
        run("backup run saved", 0);
        for line in ["defrag", "rolling-restart true", "member remove infra2"] {
            assert_eq!(run(&format!("{line} --dry-run"), 4)["refusals"][0]["code"], "member_not_reached", "{line}");
        }
        // The leader's data cannot be compared either.
        let replacement = run(&format!("member replace {other} --host true --dry-run"), 4);
        assert_eq!(get_column(&replacement["refusals"], "code")[..2], ["check_failed", "member_not_reached"]);
        find(
            run(&format!("cluster upgrade-check {}", setup.version), 4)["findings"].as_array().unwrap(),
            "member_not_reached",
        );
        cluster.kill(&[&other]);
        wait_until("the lost link shows the dead member", || {
            let quorum = run("quorum --fail-on never", 0);
            if quorum["down"] == json!([other]) && quorum["tolerance"] == 0 { Ok(()) } else { Err(quorum.to_string()) }
        });
        run("put /a 2", 0);
    });
}
