//! Safety of cluster restores: repeated revisions, data of a newer etcd, clusters without login or writes, running
//! clusters, and interrupted restores.

use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;

use etcdsh_core::error::{Error, SendState};
use etcdsh_core::event::OperationEvent;
use etcdsh_core::sandbox::{MemberOptions, SandboxOptions};
use etcdsh_tests::{TestCluster, find_program, get_column, without_tls};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value as Json, json};

use crate::changes::procedure_faults::{call_with_events, list_process_ids, run_on_other_thread};
use crate::files::offline::save_snapshot;
use etcdsh_tests::failures::{error_text, find_value};

fn restore_cluster(cluster: &TestCluster, args: Json) -> Json {
    cluster.call("restore cluster", args).unwrap_or_else(|error| panic!("{}", error_text(&error)))
}

fn plan_restore(cluster: &TestCluster, args: Json) -> Json {
    cluster.call("snapshot restore plan", args).unwrap_or_else(|error| panic!("{}", error_text(&error)))
}

fn expect_refusal(cluster: &TestCluster, args: Json) -> Error {
    cluster.call("restore cluster", args).unwrap_err()
}

#[test]
fn revisions_increase_with_every_restore() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster.run_etcdctl(&["put", "k", "v"]);
    let file = save_snapshot(&cluster, "backup.db");
    let mut highest = 0;
    for _ in 0..3 {
        cluster.kill(&["infra1"]);
        let before = list_process_ids(&cluster);
        // The cluster has newer data than the snapshot.
        let allow = ["newer_data"];
        let dry = restore_cluster(&cluster, json!({ "file": file, "dry_run": true, "allow": allow }));
        assert_eq!(
            (&dry["executed"], &dry["checks"], list_process_ids(&cluster)),
            (&json!(false), &json!([]), before),
            "{dry}"
        );
        let member = &dry["members"][0];
        let names_host = member["host"].as_str().is_some_and(|host| host.contains(cluster.sandbox.name()));
        assert_eq!((&member["outcome"], names_host), (&Json::Null, true), "{dry}");
        let made = restore_cluster(&cluster, json!({ "file": file, "allow": allow }));
        assert_eq!(
            (&made["ok"], &made["revision"], &made["advice"]),
            (&json!(true), &dry["revision"], &json!([])),
            "{made}"
        );
        let revision = made["revision"].as_i64().unwrap();
        assert!(revision >= highest + 1_000_000_000, "{revision} after {highest}");
        cluster.run_etcdctl(&["put", "k", "v"]);
        let quorum = cluster.call("quorum", json!({})).unwrap();
        assert_eq!(quorum["revision"], revision + 1);
        highest = revision;
        // A smaller bump gives a warning, which names it, in addition to the advice about the token.
        let less = plan_restore(&cluster, json!({ "file": file, "bump_revision": 5 }));
        let token = less["token"].as_str().unwrap();
        let contains = |text: &str| {
            less["advice"].as_array().unwrap().iter().any(|advice| advice.as_str().unwrap().contains(text))
        };
        assert!(contains("--bump-revision 5`") && contains(token), "{less}");
    }
    // Revisions of data directories that were restored without hosts count too.
    let by_hand = plan_restore(
        &cluster,
        json!({ "file": file, "data_dirs": cluster.home().join("made") , "allow": ["member_answers"] }),
    );
    let next = plan_restore(&cluster, json!({ "file": file }));
    assert!(next["revision"].as_i64().unwrap() >= by_hand["revision"].as_i64().unwrap() + 1_000_000_000, "{next}");
    let alone = json!({
        "file": file, "data_dir": cluster.home().join("alone"), "initial_advertise_peer_urls": ["http://127.0.0.1:1"],
        "bump_revision": 90_000_000_000_i64, "mark_compacted": true,
    });
    cluster.call("snapshot restore", alone).unwrap_or_else(|error| panic!("{}", error_text(&error)));
    assert!(plan_restore(&cluster, json!({ "file": file }))["revision"].as_i64() > Some(91_000_000_000));
}

/// Each restore finds its cluster down, so only the data identify it.
#[test]
fn restore_of_an_older_snapshot_exceeds_later_revisions() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let mut files = Vec::new();
    let mut highest = 0;
    for name in ["first.db", "second.db"] {
        cluster.run_etcdctl(&["put", "k", name]);
        files.push(save_snapshot(&cluster, name));
        cluster.kill(&["infra1"]);
        let made = restore_cluster(&cluster, json!({ "file": files.last() }));
        highest = made["revision"].as_i64().unwrap();
    }
    cluster.kill(&["infra1"]);
    let made = restore_cluster(&cluster, json!({ "file": files[0], "allow": ["newer_data"] }));
    assert!(made["revision"].as_i64().unwrap() >= highest + 1_000_000_000, "{made} after {highest}");
}

#[test]
fn snapshot_of_a_newer_etcd_needs_target_version() {
    let newer = TestCluster::start("3.7", without_tls(1));
    newer.run_etcdctl(&["put", "k", "v"]);
    let file = save_snapshot(&newer, "newer.db");
    let cluster = TestCluster::start("3.6", without_tls(1));
    let list = vec![format!("infra1={}", cluster.member("infra1").peer_url())];
    cluster.kill(&["infra1"]);
    let with = |more: Json| {
        let mut args = json!({ "file": file, "initial_cluster": list, "allow": ["other_cluster"] });
        args.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        args
    };
    let error = expect_refusal(&cluster, with(json!({})));
    let facts = (error.code(), error.argument_name(), error.send_state());
    assert_eq!(facts, ("invalid_argument", Some("target_version"), Some(SendState::Never)), "{}", error_text(&error));
    let message = error.to_string();
    assert!(["infra1", &cluster.tools.version, "3.7.0"].iter().all(|part| message.contains(part)), "{message}");
    assert!(error.help().unwrap().contains("`--target-version 3.6`"), "{}", error_text(&error));
    // etcdutl has no option for such data, so the command is one of etcdsh.
    let by_hand = with(json!({ "target_version": "3.6", "scrub_alarms": true }));
    let shown = plan_restore(&cluster, by_hand);
    let command = shown["members"][0]["command"].as_str().unwrap();
    let made = cluster.home().join("by-hand.etcd").display().to_string();
    let command = command.replace(shown["members"][0]["data_dir"].as_str().unwrap(), &made);
    let path = find_program("etcdsh").parent().unwrap().to_owned();
    let mut shell = cluster.command("/bin/sh".into());
    let output = etcdsh_tests::ProgramOutput::run(shell.args(["-c", &command]).env("PATH", path));
    assert!(
        output.status.success() && std::path::Path::new(&made).join("member/snap/db").exists(),
        "{command}: {output:?}"
    );

    let report = restore_cluster(&cluster, with(json!({ "target_version": "3.6" })));
    assert_eq!(report["ok"], true, "{report}");
    assert_eq!(cluster.run_etcdctl(&["get", "k", "--print-value-only"]), "v\n");
}

#[test]
fn restore_without_valid_login_is_refused() {
    let cluster = TestCluster::start("3.6", SandboxOptions { members: 1, auth: true, ..SandboxOptions::default() });
    cluster.run_etcdctl(&["put", "k", "v"]);
    let file = save_snapshot(&cluster, "backup.db");
    cluster.kill(&["infra1"]);
    let mut anonymous = cluster.profile();
    (anonymous.user, anonymous.tls.cert, anonymous.tls.key) = (None, None, None);
    let args = json!({ "file": file });
    let error = cluster.call_with_profile(&anonymous, "restore cluster", args.clone()).unwrap_err();
    assert_eq!(
        (error.code(), error.send_state()),
        ("unauthenticated", Some(SendState::Never)),
        "{}",
        error_text(&error)
    );
    assert!(error.help().unwrap().contains("root"), "{}", error_text(&error));
    let mut unknown = cluster.profile();
    unknown.user.as_mut().unwrap().name = "bob".to_owned();
    let error = cluster.call_with_profile(&unknown, "restore cluster", args.clone()).unwrap_err();
    assert_eq!(
        (error.code(), error.send_state()),
        ("permission_denied", Some(SendState::Never)),
        "{}",
        error_text(&error)
    );
    // A wrong password is found only when the new cluster runs, and ends the restore at once.
    let mut other = cluster.profile();
    other.user.as_mut().unwrap().password = etcdsh_core::profile::SecretText::new("wrong".to_owned());
    let start = std::time::Instant::now();
    let error = cluster.call_with_profile(&other, "restore cluster", args).unwrap_err();
    assert_eq!(error.code(), "unauthenticated", "{}", error_text(&error));
    assert!(start.elapsed().as_secs() < 60);
    let token = find_value(&error.help().unwrap(), "initial_cluster_token").unwrap();
    let report = restore_cluster(&cluster, json!({ "file": file, "initial_cluster_token": token }));
    assert_eq!((&report["ok"], &report["members"][0]["outcome"]), (&json!(true), &json!("already")), "{report}");
}

#[test]
fn restore_with_nospace_alarm_is_no_success() {
    let flags = vec!["--quota-backend-bytes=2097152".to_owned()];
    let cluster =
        TestCluster::start("3.6", SandboxOptions { members: 1, tls: false, flags, ..SandboxOptions::default() });
    let put = |round: usize| cluster.run_etcdctl_with_input(&["put", "big"], &round.to_string().repeat(1 << 18));
    assert!((10..60).any(|round| put(round).is_err()));
    let file = save_snapshot(&cluster, "full.db");
    cluster.kill(&["infra1"]);
    let report = restore_cluster(&cluster, json!({ "file": file }));
    let checks = report["checks"].as_array().unwrap();
    let alarms = checks.iter().find(|check| check["check"] == "alarms").unwrap();
    assert_eq!((&report["ok"], &alarms["ok"]), (&json!(false), &json!(false)), "{report}");
    assert!(alarms["found"].as_str().unwrap().to_lowercase().contains("nospace"), "{alarms}");
    assert!(report["advice"].to_string().replace('-', "_").contains("scrub_alarms"), "{report}");
    cluster.kill(&["infra1"]);
    let report = restore_cluster(&cluster, json!({ "file": file, "scrub_alarms": true }));
    assert_eq!(report["ok"], true, "{report}");
    // etcd counts free pages too, so the database is as full as before.
    assert!(report["advice"].to_string().contains("space recover"), "{report}");
    // The number of free pages depends on how etcd batched the writes. A value as large as the refused one never fits.
    assert!(put(10).is_err(), "{report}");
    cluster.call("space recover", json!({ "quota": 2_097_152 })).unwrap();
    assert!(put(1).is_ok());
}

#[test]
fn snapshot_of_another_cluster_is_refused() {
    let other = TestCluster::start("3.6", without_tls(1));
    other.run_etcdctl(&["put", "k", "other"]);
    let bytes = std::fs::read(save_snapshot(&other, "backup.db")).unwrap();
    drop(other);
    let cluster = TestCluster::start("3.6", without_tls(1));
    let file = cluster.home().join("other.db");
    std::fs::write(&file, bytes).unwrap();
    let id = cluster.call("quorum", json!({})).unwrap()["cluster_id"].as_str().unwrap().to_owned();
    cluster.kill(&["infra1"]);
    let mut args =
        json!({ "file": file, "initial_cluster": [format!("infra1={}", cluster.member("infra1").peer_url())] });
    let error = expect_refusal(&cluster, args.clone());
    let facts = (error.code(), error.argument_name(), error.send_state(), error.to_string().contains(&id));
    assert_eq!(facts, ("other_cluster", Some("file"), Some(SendState::Never), true), "{}", error_text(&error));
    let help = error.help().unwrap();
    assert!(help.contains("`--allow other_cluster`") && help.contains("`--bump-revision`"), "{help}");
    args["allow"] = json!(["other_cluster"]);
    assert_eq!(restore_cluster(&cluster, args.clone())["ok"], true);
    // From now on the snapshot belongs to this cluster.
    cluster.kill(&["infra1"]);
    args["allow"] = json!([]);
    let made = restore_cluster(&cluster, args.clone());
    assert_eq!(made["ok"], true);
    // The cluster has run, and its writes exist nowhere else, so the same token does not restore it again.
    cluster.kill(&["infra1"]);
    std::fs::remove_dir_all(cluster.member("infra1").data_dir().join("member")).unwrap();
    args["initial_cluster_token"] = made["token"].clone();
    let error = expect_refusal(&cluster, args);
    let names_lost_member = error.to_string().ends_with(": infra1");
    assert_eq!((error.code(), names_lost_member), ("cluster_has_run", true), "{}", error_text(&error));
    // An existing directory is used as it is, because it may be a mount point or a link to one.
    let disk = cluster.home().join("disk");
    let link = cluster.home().join("link");
    std::fs::create_dir_all(disk.join("lost+found")).unwrap();
    std::os::unix::fs::symlink(&disk, &link).unwrap();
    let args = json!({ "file": file, "data_dirs": link, "allow": ["member_answers"] });
    plan_restore(&cluster, args.clone());
    let mut names = std::fs::read_dir(&disk).unwrap().map(|entry| entry.unwrap().file_name()).collect::<Vec<_>>();
    names.sort();
    assert_eq!(names, ["infra1.etcd", "lost+found"]);
    assert!(disk.join("infra1.etcd/member/snap/db").exists());
    assert_eq!(cluster.call("snapshot restore plan", args).unwrap_err().code(), "file_exists");
}

#[test]
fn same_given_token_restores_twice() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    cluster.run_etcdctl(&["put", "cfg", "good"]);
    let file = save_snapshot(&cluster, "backup.db");
    for _ in 0..2 {
        cluster.run_etcdctl(&["put", "cfg", "bad"]);
        let args = json!({
            "file": file, "initial_cluster_token": "prod", "bump_revision": 1_000_000_000,
            "allow": ["cluster_serves"],
        });
        let made = restore_cluster(&cluster, args);
        assert_eq!((&made["ok"], &made["members"][0]["outcome"]), (&json!(true), &json!("restored")), "{made}");
        assert_eq!(cluster.run_etcdctl(&["get", "cfg", "--print-value-only"]), "good\n");
    }
}

fn start_with_one_reachable() -> TestCluster {
    let away =
        MemberOptions { advertise_client_url: Some("http://127.0.0.1:1".to_owned()), ..MemberOptions::default() };
    let only = ["infra2", "infra3"].map(|name| (name.to_owned(), away.clone())).into();
    TestCluster::start("3.6", SandboxOptions { tls: false, only, ..SandboxOptions::default() })
}

/// The only endpoint is that of a stopped member, and the other members serve where this host does not reach them.
#[test]
fn partial_restore_of_a_serving_cluster_is_refused() {
    let cluster = start_with_one_reachable();
    cluster.run_etcdctl(&["put", "k", "v"]);
    let file = save_snapshot(&cluster, "backup.db");
    let mut profile = cluster.profile();
    let down = cluster.member("infra1").client_url().to_owned();
    profile.endpoints.retain(|endpoint| endpoint.to_string() == down);
    assert_eq!(profile.endpoints.len(), 1);
    cluster.kill(&["infra1"]);
    let plan = |name: &str, allow: &[&str]| {
        let list = [format!("{name}={}", cluster.member(name).peer_url())];
        let args = json!({ "file": file, "dry_run": true, "initial_cluster": list, "allow": allow });
        cluster.call_with_profile(&profile, "restore cluster", args)
    };
    let error = plan("infra1", &[]).unwrap_err();
    let names_member =
        ["infra2", "infra3"].iter().any(|name| error.to_string().contains(cluster.member(name).peer_url()));
    assert_eq!((error.code(), names_member), ("member_answers", true), "{}", error_text(&error));
    // With `member_answers` allowed, the running processes show that the cluster may serve.
    let error = plan("infra1", &["member_answers"]).unwrap_err();
    let counts_processes = error.to_string().contains(" 2 of 3 ");
    assert_eq!((error.code(), counts_processes), ("cluster_serves", true), "{}", error_text(&error));
    // One of three members is no quorum.
    cluster.kill(&["infra3"]);
    let dry = plan("infra2", &[]).unwrap_or_else(|error| panic!("{}", error_text(&error)));
    assert_eq!(dry["executed"], false, "{dry}");
}

/// Only one of three members is reachable, as through a tunnel.
#[test]
fn cluster_with_one_reachable_member_is_not_replaced() {
    let cluster = start_with_one_reachable();
    cluster.run_etcdctl(&["put", "k", "v"]);
    let file = save_snapshot(&cluster, "backup.db");
    let profile = cluster.profile_of_members(&["infra1"]);
    let call = |name: &str, args: Json| cluster.call_with_profile(&profile, name, args);
    let quorum = call("quorum", json!({})).unwrap();
    let facts = ["verdict", "healthy", "healthy_voters", "tolerance"].map(|column| &quorum[column]);
    assert_eq!(json!(facts), json!(["healthy", true, 3, 1]), "{quorum}");
    let check_refusal = |data: &str| {
        let args = json!({ "file": file, "dry_run": true });
        let error = call("restore cluster", args).unwrap_err();
        assert_eq!(
            (error.code(), error.to_string().contains(data)),
            ("cluster_serves", true),
            "{}",
            error_text(&error)
        );
    };
    check_refusal(quorum["cluster_id"].as_str().unwrap());
    // The reachable member may be cut off from the others, which looks the same as if they were gone. Their processes
    // still count.
    ["infra2", "infra3"].iter().for_each(|name| cluster.pause(name));
    check_refusal(" 3 of 3 ");
}

#[test]
fn restore_stops_when_the_cluster_recovers() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    cluster.run_etcdctl(&["put", "k", "v"]);
    let file = save_snapshot(&cluster, "backup.db");
    let before = list_process_ids(&cluster)["infra2"];
    let away = ["infra1", "infra3"];
    cluster.kill(&away);
    let comes_back = |event: &OperationEvent| {
        if matches!(event, OperationEvent::Step { number: 2, .. }) {
            run_on_other_thread(|| {
                for name in away {
                    cluster.call("sandbox restart", json!({ "member": name })).unwrap();
                }
                cluster.wait_until_healthy(3);
            });
        }
    };
    let error = call_with_events(&cluster, "restore cluster", json!({ "file": file }), &comes_back).unwrap_err();
    cluster.wait_until_healthy(3);
    // The cluster is known to serve, so the error has its ID.
    let id = cluster.call("quorum", json!({})).unwrap()["cluster_id"].as_str().unwrap().to_owned();
    let facts = (error.code(), error.to_string().contains(&id), list_process_ids(&cluster)["infra2"]);
    assert_eq!(facts, ("cluster_serves", true, before), "{}", error_text(&error));
}

/// Ctrl-C in each step, in Rhai. Once members were changed, the error has the token that resumes the restore.
#[test]
fn interrupted_restore_can_be_resumed() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    cluster.run_etcdctl(&["put", "k", "v"]);
    let file = save_snapshot(&cluster, "backup.db");
    let mut resumed = 0;
    for step in 1..=6 {
        let before = list_process_ids(&cluster);
        let mut command = cluster.etcdsh_command();
        let expression =
            format!("etcd.restore_cluster({:?}, #{{ allow: [\"cluster_serves\"] }}); ()", file.display().to_string());
        command.args(["eval", "--events", "--profile", cluster.sandbox.name(), &expression]);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut output = BufReader::new(child.stderr.take().unwrap());
        let begins = format!("\"number\":{step},");
        assert!(output.by_ref().lines().map_while(Result::ok).any(|line| line.contains(&begins)), "{step}");
        kill_process(Pid::from_child(&child), Signal::INT).unwrap();
        let mut rest = String::new();
        output.read_to_string(&mut rest).unwrap();
        let status = child.wait().unwrap();
        if status.success() {
            break;
        }
        let failed: Json = serde_json::from_str(rest.lines().last().unwrap()).unwrap();
        assert!(failed["event"] == "failed" && rest.contains("interrupted"), "{step}: {rest}");
        // Only a restore that was complete before the signal has a report.
        if failed["report"].is_object() {
            break;
        }
        let token = failed["hint"].as_str().and_then(|hint| find_value(hint, "initial_cluster_token"));
        assert!(token.is_some() || list_process_ids(&cluster) == before, "{step}: {rest}");
        let mut args = json!({ "file": file, "allow": ["cluster_serves"] });
        if let Some(token) = &token {
            args["initial_cluster_token"] = json!(token);
            assert!(failed["outcome"].is_string(), "{rest}");
            resumed += 1;
        }
        let report = restore_cluster(&cluster, args);
        assert!(report["ok"] == true && get_column(&report["members"], "outcome").len() == 3, "{report}");
        assert!(token.is_none() || report["token"].as_str() == token.as_deref(), "{report}");
    }
    assert!(resumed >= 2, "{resumed} restores were resumed");
}
