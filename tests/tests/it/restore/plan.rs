//! `snapshot restore plan`: restores of whole clusters, as a plan, into data directories, and on the hosts.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::{
    CrashOutcome, ETCD_VERSIONS, MemberConfig, ProgramOutput, RestoredCluster, TestCluster, get_column, is_full_run,
    run_command, run_on_versions, select_versions, with_tls, without_tls,
};
use serde_json::{Value as Json, json};

use crate::changes::procedure_faults::list_process_ids;
use crate::files::offline::{save_snapshot, start_with_data, write_test_data};
use etcdsh_tests::failures::{error_fields, error_text, find_value};

fn restore_cluster(cluster: &TestCluster, args: Json) -> Json {
    let made = cluster.call("restore cluster", args);
    made.unwrap_or_else(|error| panic!("{}\n{:?}", error_text(&error), error.cause_messages()))
}

fn plan_restore(cluster: &TestCluster, args: Json) -> Json {
    cluster.call("snapshot restore plan", args).unwrap_or_else(|error| panic!("{}", error_text(&error)))
}

fn list_texts(table: &Json, name: &str) -> Vec<String> {
    get_column(table, name).into_iter().map(|text| text.as_str().unwrap_or("null").to_owned()).collect()
}

/// Returns the value of a key, or an empty text.
fn read_value(cluster: &TestCluster, key: &str) -> String {
    cluster.run_etcdctl(&["get", key, "--print-value-only"]).trim().to_owned()
}

/// Checks that the cluster has exactly the data of the snapshot, at a new revision, and accepts writes.
fn check_restored(cluster: &TestCluster, report: &Json) {
    assert_eq!(report["ok"], true, "{report}");
    assert_eq!(
        list_texts(&report["checks"], "check"),
        ["cluster_id", "members", "revision", "alarms", "hash"],
        "{report}"
    );
    let ok = get_column(&report["checks"], "ok");
    assert_eq!(ok[..4], [true; 4], "{report}");
    // A server of 3.4 has no hash before its first write, so the report advises to run `hash`.
    let etcd = cluster.call("status", json!({})).unwrap()[0]["version"].as_str().unwrap().to_owned();
    let hashed = if etcd.starts_with("3.4.") { Json::Null } else { json!(true) };
    assert_eq!((ok[4], report["advice"].to_string().contains("`hash`")), (&hashed, hashed.is_null()), "{report}");
    cluster.wait_until_healthy(3);
    assert_eq!((read_value(cluster, "/k/07/x").as_str(), read_value(cluster, "later").as_str()), ("value 2", ""));
    let quorum = cluster.call("quorum", json!({})).unwrap();
    assert_eq!(quorum["cluster_id"], report["cluster_id"]);
    assert!(quorum["revision"].as_i64() >= report["revision"].as_i64(), "{quorum} {report}");
    cluster.run_etcdctl(&["put", "after", "1"]);
    let hash = cluster.call("hash", json!({})).unwrap();
    assert_eq!(hash["verdict"], "consistent", "{hash}");
}

#[test]
fn cluster_without_quorum_is_restored_on_its_hosts() {
    run_on_versions(select_versions("3.4", ETCD_VERSIONS), |setup| {
        let cluster = TestCluster::start(setup.version, SandboxOptions { members: 3, ..setup.options });
        write_test_data(&cluster);
        let file = save_snapshot(&cluster, "backup.db");
        cluster.run_etcdctl(&["put", "later", "1"]);
        let before = list_process_ids(&cluster);
        let shown = plan_restore(&cluster, json!({ "file": file }));
        assert_eq!((&shown["executed"], &shown["ok"], &shown["checks"]), (&json!(false), &Json::Null, &json!([])));
        assert_eq!(list_texts(&shown["members"], "name"), ["infra1", "infra2", "infra3"], "{shown}");
        let live =
            plan_restore(&cluster, json!({ "file": file, "live": true, "initial_cluster_token": shown["token"] }));
        assert_eq!(live["cluster_id"], shown["cluster_id"], "{live}");
        let error = cluster.call("restore cluster", json!({ "file": file })).unwrap_err();
        let id = cluster.call("quorum", json!({})).unwrap()["cluster_id"].as_str().unwrap().to_owned();
        let names_cluster = error.to_string().contains(&id);
        assert_eq!((error.code(), names_cluster), ("cluster_serves", true), "{}", error_text(&error));
        // An empty token comes from an unset variable.
        let args = json!({ "file": file, "allow": ["cluster_serves"], "initial_cluster_token": "" });
        let error = cluster.call("restore cluster", args).unwrap_err();
        assert_eq!(error.argument_name(), Some("initial_cluster_token"), "{}", error_text(&error));
        assert_eq!(list_process_ids(&cluster), before);

        // The members do not respond here, but may serve other clients. The error counts the processes.
        cluster.pause("infra1");
        cluster.pause("infra2");
        cluster.pause("infra3");
        let error = cluster.call("restore cluster", json!({ "file": file })).unwrap_err();
        let counts_processes = error.to_string().contains(" 3 of 3 ");
        assert_eq!((error.code(), counts_processes), ("cluster_serves", true), "{}", error_text(&error));
        ["infra1", "infra2", "infra3"].iter().for_each(|name| cluster.resume(name));
        cluster.wait_until_healthy(3);

        cluster.kill(&["infra1", "infra3"]);
        let mut args = json!({ "file": file, "initial_cluster_token": "again" });
        let error = cluster.call("restore cluster", args.clone()).unwrap_err();
        assert_eq!(error.code(), "newer_data", "{}", error_text(&error));
        args["allow"] = json!(["newer_data"]);
        let report = restore_cluster(&cluster, args);
        assert_eq!(list_texts(&report["members"], "outcome"), ["restored"; 3], "{report}");
        for aside in list_texts(&report["members"], "data_dir_aside") {
            assert!(std::path::Path::new(&aside).exists(), "{report}");
        }
        assert_eq!(report["bump_revision"], 1_000_000_000, "{report}");
        check_restored(&cluster, &report);

        // The same token finds the restore complete, and starts a member that is down.
        let pids_of_new = list_process_ids(&cluster);
        cluster.kill(&["infra2"]);
        let args = json!({ "file": file, "initial_cluster_token": report["token"] });
        let again = restore_cluster(&cluster, args.clone());
        assert_eq!(list_texts(&again["members"], "outcome"), ["already"; 3], "{again}");
        cluster.wait_until_healthy(3);
        assert_eq!(
            (read_value(&cluster, "after").as_str(), list_process_ids(&cluster)["infra1"]),
            ("1", pids_of_new["infra1"])
        );
        // Another bump means other data, so the restore is new, and is refused while the cluster serves.
        let mut other = args;
        other["bump_revision"] = json!(7);
        let error = cluster.call("restore cluster", other.clone()).unwrap_err();
        assert_eq!(error.code(), "cluster_serves", "{}", error_text(&error));
        other["allow"] = json!(["cluster_serves"]);
        let other = restore_cluster(&cluster, other);
        assert_eq!(list_texts(&other["members"], "outcome"), ["restored"; 3], "{other}");
        assert_eq!((read_value(&cluster, "after").as_str(), &other["bump_revision"]), ("", &json!(7)));
    });
}

/// The restore is killed after each event in turn, and resumed.
#[test]
#[ignore = "slow"]
fn killed_restore_on_hosts_can_be_resumed() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    write_test_data(&cluster);
    let file = save_snapshot(&cluster, "backup.db");
    cluster.run_etcdctl(&["put", "later", "1"]);
    let mut kills = 0;
    let mut at = 1;
    loop {
        let token = format!("try-{at}");
        let expression = format!(
            "etcd.restore_cluster({:?}, #{{ initial_cluster_token: {token:?}, bump_revision: 1000000000, \
             allow: [\"cluster_serves\"] }})",
            file.display().to_string()
        );
        let mut command = cluster.etcdsh_command();
        command.args(["eval", "--events", "--profile", cluster.sandbox.name(), &expression]);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let events = BufReader::new(child.stderr.take().unwrap());
        let event_lines: Vec<String> = events.lines().map_while(Result::ok).take(at).collect();
        let is_killed = event_lines.len() == at && child.try_wait().unwrap().is_none();
        child.kill().unwrap();
        child.wait().unwrap();
        if !is_killed {
            break;
        }
        kills += 1;
        // The first step has the complete token.
        let printed_token = event_lines.iter().find_map(|line| find_value(line, "initial_cluster_token"));
        let printed_token = printed_token.as_deref();
        assert!(printed_token.is_none_or(|printed_token| printed_token.starts_with(&token)), "{event_lines:?}");
        let args = json!({
            "file": file, "initial_cluster_token": printed_token.unwrap_or(&token), "bump_revision": 1_000_000_000,
            "allow": ["cluster_serves"],
        });
        let report = restore_cluster(&cluster, args);
        eprintln!("killed after event {at}: {:?}", list_texts(&report["members"], "outcome"));
        assert!(printed_token.is_none_or(|printed_token| report["token"] == printed_token), "{report}");
        check_restored(&cluster, &report);
        cluster.run_etcdctl(&["put", "later", "1"]);
        // A step has four events. A stride of three meets each kind of them.
        at += if is_full_run() { 1 } else { 3 };
    }
    assert!(kills >= 4, "it was killed {kills} times");
    // The next restore removes the temporary files of the killed one.
    let names = |directory: &std::path::Path| {
        let entries = std::fs::read_dir(directory).unwrap().flatten();
        entries.map(|entry| entry.file_name().into_string().unwrap()).collect::<Vec<_>>()
    };
    let mut left = names(&cluster.caller.dirs.state);
    let dirs = cluster.sandbox.members().unwrap().into_iter().map(|member| member.data_dir());
    left.extend(dirs.flat_map(|data_dir| [names(&data_dir), names(data_dir.parent().unwrap())].concat()));
    assert!(left.iter().all(|name| !name.contains(".tmp-") && !name.contains(".etcdsh-")), "{left:?}");
}

/// Runs `restore cluster` until it crashes at an event, and returns the run as `change show` has it.
fn crash_restore(cluster: &TestCluster, event: &str, args: Json) -> Json {
    let ended = cluster.run_until_crash(cluster.sandbox.name(), &[event], Some(1), "restore cluster", &args);
    assert_eq!(ended, CrashOutcome::Crashed);
    let id = cluster.call("change list", json!({})).unwrap()[0]["id"].take();
    cluster.call("change show", json!({ "id": id })).unwrap()
}

fn list_run_states(cluster: &TestCluster) -> Vec<String> {
    list_texts(&cluster.call("change list", json!({})).unwrap(), "state")
}

#[test]
fn crashed_restore_is_resumed_from_its_journal() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    write_test_data(&cluster);
    let file = save_snapshot(&cluster, "backup.db");
    cluster.run_etcdctl(&["put", "later", "1"]);
    let other_file = save_snapshot(&cluster, "later.db");
    // The cluster that `live` reads is stopped when the restore is resumed.
    let args = json!({ "file": file, "live": true, "allow": ["cluster_serves"] });
    let run = crash_restore(&cluster, "acted stop_members", args);
    let id = run["id"].as_str().unwrap();
    let facts = [&run["operation"], &run["state"], &run["planned"], &run["allow"]];
    assert_eq!(json!(facts), json!(["restore cluster", "interrupted", 6, ["cluster_serves"]]), "{run}");
    assert_eq!(list_texts(&run["steps"], "step"), ["create_data_dirs", "copy_data_dirs", "stop_members"]);
    assert_eq!(list_texts(&run["steps"], "outcome"), ["done", "done", "null"]);

    let dry = cluster.call("change resume", json!({ "id": id, "dry_run": true })).unwrap();
    assert_eq!(json!([dry["ok"], dry["executed"], get_column(&dry["plan"], "step").len()]), json!([true, false, 6]));
    let snapshot = std::fs::read(&file).unwrap();
    std::fs::copy(other_file, &file).unwrap();
    assert_eq!(cluster.call("change resume", json!({ "id": id })).unwrap_err().code(), "file_changed");
    std::fs::write(&file, snapshot).unwrap();

    let script = format!("try {{ print(etcd.change_resume({id:?}).ok) }} catch (error) {{ print(error.code) }}");
    cluster.write_file("resume.rhai", &script);
    let resume_with = |capability: &str| {
        let mut command = cluster.etcdsh_command();
        command.args(["run", "--profile", cluster.sandbox.name(), "--allow", capability]);
        ProgramOutput::run(command.arg(cluster.home().join("resume.rhai")))
    };
    for (capability, printed) in [("membership", "not_allowed"), ("restore", "true"), ("restore", "run_over")] {
        let output = resume_with(capability);
        assert_eq!(output.stdout.trim(), printed, "{output:?}");
    }
    assert_eq!(list_run_states(&cluster), ["done", "resumed"]);
    assert_eq!((read_value(&cluster, "/k/07/x").as_str(), read_value(&cluster, "later").as_str()), ("value 2", ""));
    assert_eq!(cluster.call("quorum", json!({})).unwrap()["cluster_id"], run["cluster_id"]);

    // What was allowed for one cluster is not allowed for the cluster of a later restore.
    let args = json!({ "file": file, "allow": ["cluster_serves"] });
    let stale = crash_restore(&cluster, "intent create_data_dirs", args.clone());
    cluster.call("restore cluster", args).unwrap();
    let before = list_process_ids(&cluster);
    let error = cluster.call("change resume", json!({ "id": stale["id"] })).unwrap_err();
    assert_eq!((error.code(), list_process_ids(&cluster)), ("cluster_mismatch", before), "{}", error_text(&error));
}

#[test]
fn crashed_restore_is_resumed_by_its_token_with_or_without_a_journal() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    write_test_data(&cluster);
    let file = save_snapshot(&cluster, "backup.db");
    let crash_and_resume = |event: &str, forgotten: &[&str]| {
        let run = crash_restore(&cluster, event, json!({ "file": file, "allow": ["cluster_serves"] }));
        forgotten.iter().for_each(|name| std::fs::remove_dir_all(cluster.caller.dirs.state.join(name)).unwrap());
        let args = json!({ "file": file, "initial_cluster_token": run["args"]["initial_cluster_token"] });
        let report = restore_cluster(&cluster, args);
        check_restored(&cluster, &report);
        assert_eq!(report["cluster_id"], run["cluster_id"]);
        list_texts(&report["members"], "outcome")
    };
    // Another machine has none of these directories.
    assert_eq!(crash_and_resume("intent install_data_dirs", &["changes", "beacons", "members"]), ["restored"; 3]);
    assert_eq!(list_run_states(&cluster), ["done"]);
    assert_eq!(crash_and_resume("acted install_data_dirs", &[]), ["already"; 3]);
    assert_eq!(list_run_states(&cluster), ["done", "resumed", "done"]);
}

#[test]
fn restored_data_dirs_start_a_cluster() {
    let cluster = start_with_data("3.6", with_tls(1));
    let file = save_snapshot(&cluster, "backup.db");
    let configs = MemberConfig::for_members(3, &cluster.home().join("made"), false);
    let list: Vec<String> = configs.iter().map(|config| format!("{}={}", config.name, config.peer_url)).collect();
    let by_nu = cluster.run_nu(&format!(
        "etcd snapshot restore plan {} --initial-cluster [{}] --initial-cluster-token again | to json --raw",
        file.display(),
        list.join(" ")
    ));
    let before = std::fs::read_dir(cluster.home()).unwrap().count();
    let args =
        json!({ "file": file, "initial_cluster": list, "data_dirs": cluster.home().join("made"), "dry_run": true });
    let dry = plan_restore(&cluster, args);
    assert_eq!(
        (&dry["executed"], std::fs::read_dir(cluster.home()).unwrap().count()),
        (&json!(false), before),
        "{dry}"
    );
    let expression = format!(
        "etcd.snapshot_restore_plan({:?}, #{{ initial_cluster: {list:?}, initial_cluster_token: \"again\", data_dirs: {:?} }})",
        file.display().to_string(),
        cluster.home().join("made").display().to_string(),
    );
    let mut command = cluster.etcdsh_command();
    let shown = by_nu.parse_json();
    let made = ProgramOutput::run(command.args(["eval", "-o", "json", &expression])).parse_json();
    for same in ["cluster_id", "token", "revision", "recommended_bump", "reason"] {
        assert_eq!(shown[same], made[same], "{same}");
    }
    // The last advice says how to start the members.
    assert_eq!(shown["advice"].as_array().unwrap(), made["advice"].as_array().unwrap().split_last().unwrap().1);
    assert_eq!((&shown["executed"], &made["executed"], &made["ok"]), (&json!(false), &json!(true), &Json::Null));
    let dirs: Vec<_> = configs.iter().map(|config| config.data_dir.display().to_string()).collect();
    assert_eq!(
        (list_texts(&made["members"], "data_dir"), list_texts(&made["members"], "outcome")),
        (dirs, vec!["made".to_owned(); 3])
    );
    let tools = cluster.tools.clone();
    let started = RestoredCluster::start(&configs, &tools);
    let got = started.run_etcdctl(&["get", "/k/07/x", "--print-value-only"]).unwrap();
    assert_eq!(got.trim(), "value 2");
    check_commands(&cluster, &configs, &shown);
    check_refusals(&cluster, &file, &configs, &list);
}

/// Checks the shown commands while the new members run.
fn check_commands(cluster: &TestCluster, configs: &[MemberConfig], shown: &Json) {
    let hidden = |text: String| {
        let home = cluster.home().display().to_string();
        configs
            .iter()
            .enumerate()
            .fold(text, |text, (at, config)| text.replace(&config.peer_url, &format!("http://10.0.0.{at}:2380")))
            .replace(&home, "HOME")
            .replace(cluster.member("infra1").peer_url(), "URL")
    };
    let first = &shown["members"][0];
    let start = [first["command"].as_str().unwrap(), &first["start"].to_string()];
    insta::assert_snapshot!(hidden(start.join("\n")), @r#"
    etcdutl snapshot restore HOME/backup.db --name m1 --initial-cluster m1=http://10.0.0.0:2380,m2=http://10.0.0.1:2380,m3=http://10.0.0.2:2380 --initial-cluster-token again --initial-advertise-peer-urls http://10.0.0.0:2380 --data-dir HOME/m1.etcd --bump-revision 1000000000 --mark-compacted
    {"ETCD_INITIAL_ADVERTISE_PEER_URLS":"http://10.0.0.0:2380","ETCD_INITIAL_CLUSTER":"m1=http://10.0.0.0:2380,m2=http://10.0.0.1:2380,m3=http://10.0.0.2:2380","ETCD_INITIAL_CLUSTER_STATE":"existing","ETCD_INITIAL_CLUSTER_TOKEN":"again","ETCD_NAME":"m1"}
    "#);
    let reason = shown["reason"].as_str().unwrap();
    assert!(["revision 66,", " 1000000000 ", " 1500 "].iter().all(|number| reason.contains(number)), "{reason}");
    // With the command, etcdutl makes the same WAL, so the same member of the same cluster.
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", first["command"].as_str().unwrap()]).env("PATH", &cluster.tools.directory);
    run_command(&mut shell, "").unwrap();
    let log = |data_dir: std::path::PathBuf| {
        std::fs::read(data_dir.join("member/wal/0000000000000000-0000000000000000.wal")).unwrap()
    };
    assert!(log(cluster.home().join("m1.etcd")) != log(configs[1].data_dir.clone()));
    let made = configs[0].data_dir.clone();
    // The new member has written to its WAL since; the beginning is the same.
    let theirs = log(cluster.home().join("m1.etcd"));
    let ours = log(made);
    let begin = theirs.iter().rposition(|byte| *byte != 0).unwrap();
    assert!(begin > 100 && theirs[..=begin] == ours[..=begin]);
}

/// Checks the refusals while the new members run.
fn check_refusals(cluster: &TestCluster, file: &std::path::Path, configs: &[MemberConfig], list: &[String]) {
    let with = |more: Json| {
        let mut args = json!({ "file": file, "initial_cluster": list, "data_dirs": cluster.home().join("other") });
        args.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        cluster.call("snapshot restore plan", args).unwrap_err()
    };
    let on_hosts = |members: Json, allow: Json| {
        cluster
            .call("restore cluster", json!({ "file": file, "initial_cluster": members, "allow": allow }))
            .unwrap_err()
    };
    let mut bytes = std::fs::read(file).unwrap();
    let at = bytes.windows(7).position(|window| window == b"value 2").unwrap();
    bytes[at] ^= 1;
    let flipped = cluster.home().join("flipped.db");
    std::fs::write(&flipped, bytes).unwrap();
    for (file, is_corrupt) in [(std::path::Path::new(file), false), (&flipped, true)] {
        let mut plan = cluster.etcdsh_command();
        plan.args(["snapshot", "restore", "plan", "--skip-hash-check", "--initial-cluster=m1=http://10.0.0.1:2380"]);
        let output = ProgramOutput::run(plan.arg(file));
        assert!(output.status.success() && output.stderr.contains("is corrupt") == is_corrupt, "{output:?}");
    }
    let refused = [
        with(json!({})),
        with(json!({ "data_dirs": cluster.home().join("made"), "allow": ["member_answers"] })),
        with(json!({ "live": true })),
        with(json!({ "initial_cluster": ["a=http://10.0.0.1:2380", "../b=http://10.0.0.2:2380"] })),
        with(json!({ "file": flipped })),
        on_hosts(json!(list), json!(["cluster_serves"])),
        on_hosts(json!(list), json!(["cluster_serves", "member_answers"])),
        on_hosts(json!(["infra1=http://10.0.0.1:2380"]), json!(["cluster_serves", "member_answers"])),
        cluster.call("restore cluster", json!({ "file": file })).unwrap_err(),
    ];
    let id = cluster.call("quorum", json!({})).unwrap()["cluster_id"].as_str().unwrap().to_owned();
    let infra1 = cluster.member("infra1");
    let old_url = infra1.peer_url();
    let made = cluster.home().join("made").display().to_string();
    // Each error names what is in the way.
    let expected = [
        ("member_answers, sent never", configs[0].peer_url.as_str()),
        ("file_exists, argument data_dirs, sent never", made.as_str()),
        ("invalid_argument, argument initial_cluster", "--live"),
        ("invalid_argument, argument initial_cluster", "../b"),
        ("snapshot_unsound, argument file, sent never", flipped.to_str().unwrap()),
        ("member_answers, sent never", old_url),
        ("no_host, sent never", "m1"),
        ("invalid_argument, argument initial_cluster, sent never", old_url),
        ("cluster_serves, sent never", id.as_str()),
    ];
    for (error, (fields, data)) in refused.iter().zip(expected) {
        assert_eq!(error_fields(error), fields, "{}", error_text(error));
        assert!(error.to_string().contains(data), "{data}: {}", error_text(error));
    }
    let left: Vec<_> = std::fs::read_dir(cluster.home()).unwrap().flatten().map(|entry| entry.file_name()).collect();
    let parts = left.iter().filter(|name| name.to_string_lossy().contains(".tmp-") || *name == "other");
    assert_eq!(parts.count(), 0, "{left:?}");
}

#[test]
fn backup_and_plan_warn_of_a_row_that_the_member_has_lost() {
    let options = without_tls(1);
    let cluster = TestCluster::start("3.6", options);
    let run = |line: &str| {
        let mut etcdsh = cluster.etcdsh_command();
        ProgramOutput::run(etcdsh.current_dir(cluster.home()).args(line.split(' ')))
    };
    let check_warnings = |has_gap: bool| {
        let backup = run("backup run backups --keep-last=1 --profile=sandbox -o json");
        let plan = run("snapshot restore plan backups --initial-cluster=m1=http://10.0.0.1:2380");
        for (output, code) in [(&backup, if has_gap { 3 } else { 0 }), (&plan, 0)] {
            assert_eq!(
                (output.status.code(), output.stderr.contains("lost writes")),
                (Some(code), has_gap),
                "{output:?}"
            );
        }
        backup.stdout.parse::<Json>().unwrap()["kept"].as_array().unwrap().len()
    };
    cluster.run_etcdctl(&["put", "a", "1"]);
    assert_eq!(check_warnings(false), 1);
    // No backup has this revision, so only the gap shows its loss. A snapshot makes the member write its database.
    cluster.run_etcdctl(&["put", "b", "2"]);
    save_snapshot(&cluster, "written.db");
    cluster.kill(&["infra1"]);
    let path = cluster.member("infra1").data_dir().join("member/snap/db");
    let mut bytes = std::fs::read(&path).unwrap();
    // The only row of revision 3 becomes the second of its transaction.
    let row_key = [&3_u64.to_be_bytes()[..], b"_", &[0; 8]].concat();
    while let Some(at) = bytes.windows(row_key.len()).position(|window| window == row_key) {
        bytes[at + row_key.len() - 1] = 1;
    }
    std::fs::write(&path, bytes).unwrap();
    cluster.call("sandbox restart", json!({ "member": "infra1" })).unwrap();
    cluster.wait_for_leader();
    assert_eq!(check_warnings(true), 2);
    let maintained = run("maintain --backups=backups --profile=sandbox -o json");
    assert!(maintained.stdout.contains("backup_warning"), "{maintained:?}");

    // The metadata file records the gap, so commands that check nothing report it too, also for a copy.
    assert!(run("backup copy backups copies").status.success());
    let listed = run("backup list copies -o json");
    let rows: Json = listed.stdout.parse().unwrap();
    assert_eq!(get_column(&rows, "lacks_revisions"), [true, true, false].map(Json::from).each_ref(), "{listed:?}");
    for output in [listed, run("snapshot status copies"), run("history b --db copies")] {
        assert!(output.status.success() && output.stderr.contains("infra1 had probably lost writes"), "{output:?}");
    }
    let examined = run("doctor --backups=copies --profile=sandbox -o json");
    assert!(examined.stdout.contains("backup_lacks_revisions"), "{examined:?}");

    // After a loss of all data, the remedy offers the complete backup, although it has the lowest revision.
    cluster.kill(&["infra1"]);
    cluster.wipe("infra1");
    cluster.call("sandbox restart", json!({ "member": "infra1" })).unwrap();
    cluster.wait_for_leader();
    let findings: Vec<Json> =
        serde_json::from_str(&run("doctor --backups=copies --profile=sandbox -o json").stdout).unwrap();
    let remedy = crate::diagnosis::doctor::find(&findings, "revision_lost")["remedy"].as_str().unwrap();
    let offered = get_column(&rows, "path").into_iter().map(|path| remedy.contains(path.as_str().unwrap()));
    assert_eq!(offered.collect::<Vec<_>>(), [false, false, true], "{remedy}");
}
