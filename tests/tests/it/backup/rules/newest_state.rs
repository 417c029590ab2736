//! A location without a time means its newest state, and `--at` and `--revision` choose an earlier one.

use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_tests::pages::work_tree_root;
use etcdsh_tests::s3::S3Server;
use etcdsh_tests::{
    ProgramOutput, TestCluster, etcdctl_command, find_etcd, find_free_port, get_column, run_command, wait_until,
    without_tls,
};
use serde_json::Value as Json;

use super::fixtures::*;

/// Runs the commands that read a backup with a limit such as `--at`, and checks that each has chosen a state.
fn check_commands(member: &SingleMember, host: &BackupHost, limit: &str, state: &ObservedState) {
    let location = &host.location;
    let value = &state.keys["/k"].0;
    let run = |line: String| {
        let output = host.run(&format!("{line} {limit} -o json"));
        assert_eq!(output.stderr.contains("`--at` is "), limit.starts_with("--at"), "{line}: {output:?}");
        output.parse_json()
    };
    assert_eq!(host.read_keys(limit), state.keys);
    assert_eq!(run(format!("get /k --db {location}"))["value"], **value);
    let peer = format!("http://127.0.0.1:{}", find_free_port());
    let restore = format!("--data-dir restored --initial-cluster default={peer} --initial-advertise-peer-urls {peer}");
    for line in [
        format!("snapshot status {location}"),
        format!("snapshot verify {location}"),
        format!("snapshot drill {location}"),
        format!("snapshot restore {location} {restore} --bump-revision 0"),
        format!("backup extract {location} extracted.db --force"),
    ] {
        assert_eq!(run(line.clone())["revision"], state.revision, "{line} {limit}");
    }
    std::fs::remove_dir_all(host.home.path().join("restored")).unwrap();
    assert_eq!(run(format!("snapshot restore plan {location}"))["snapshot_revision"], state.revision);
    member.run_etcdctl("del /k");
    run(format!("undelete /k --snapshot {location}"));
    assert_eq!(member.read_state().keys["/k"].0, *value);
}

#[test]
fn every_command_takes_the_newest_state_a_time_or_a_revision() {
    let member = SingleMember::start();
    let server = S3Server::start();
    let host = BackupHost::for_bucket(&member, &server);
    member.put("/k", "base");
    let process = host.start_follow("");
    let earlier = member.put("/k", "earlier");
    let time = host.wait_until_stored(&earlier);
    let newest = member.put("/k", "newest");
    process.stop();
    let base = host.list_snapshots().remove(0);
    let at = format!("--at {time}");
    let revision = format!("--revision {}", earlier.revision);

    check_commands(&member, &host, "", &newest);
    check_commands(&member, &host, &at, &earlier);
    check_commands(&member, &host, &revision, &earlier);
    let events = host.run_json(&format!("history /k --db {BUCKET_LOCATION}"));
    assert!(get_column(&events, "revision").contains(&&Json::from(newest.revision)), "{events}");
    for command in ["usage", "member list", "user list", "role list", "alarm list", "lease list"] {
        let [by_time, by_revision] =
            [&at, &revision].map(|it| host.run_json(&format!("{command} --db {BUCKET_LOCATION} {it}")));
        assert_eq!(by_time, by_revision, "{command}");
    }

    // A plan of the base snapshot says what it leaves out.
    let plan = host.run(&format!("snapshot restore plan {base} -o json"));
    assert!(format!("{plan:?}").contains(&format!("{base}@r{}", newest.revision)), "{plan:?}");

    // The change log has what the cluster has compacted.
    member.compact();
    for limit in [&at, &revision] {
        assert_eq!(parse_keys(&host.run(&format!("keys {limit} -o json"))), earlier.keys);
        assert_eq!(host.run_json(&format!("get /k {limit}"))["value"], "earlier");
        member.run_etcdctl("del /k");
        host.run_json(&format!("undelete /k {limit}"));
        assert_eq!(member.read_state().keys["/k"].0, "earlier");
    }

    let latest = member.put("/k", "only-in-a-backup");
    host.save_backup("");
    assert_eq!(host.read_keys(""), latest.keys);
    assert_eq!(host.run_json(&format!("backup extract {BUCKET_LOCATION} latest.db"))["revision"], latest.revision);
    let plan = host.run_json(&format!("snapshot restore plan {BUCKET_LOCATION}"));
    assert_eq!(plan["snapshot_revision"], latest.revision);
}

#[test]
fn revision_is_accepted_wherever_a_time_is() {
    let lacking = CATALOGUE.iter().filter(|entry| {
        let has = |name| entry.all_params().any(|param| param.name == name);
        has("at") && !has("revision")
    });
    assert_eq!(lacking.map(|entry| entry.spec.name).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn time_of_day_without_a_zone_warns_outside_utc() {
    let member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let state = member.put("/k", "v");
    let process = host.start_follow("");
    let time = wait_until("a whole second can be restored", || {
        let time = format!("{}Z", &let_seconds_pass(-2)[..19]);
        let output = host.run(&format!("keys --db {} --at {time}", host.location));
        if output.status.success() { Ok(time) } else { Err(output.stderr) }
    });
    process.stop();
    let time_of_day = &time[11..19];
    for (zone, given, warns) in [("JST-9", time_of_day, true), ("JST-9", &time, false), ("UTC", time_of_day, false)] {
        let line = format!("keys --db {} --at {given} -o json", host.location);
        let output = ProgramOutput::run(host.command(&line).env("TZ", zone));
        assert_eq!(parse_keys(&output), state.keys);
        assert!(output.stderr.contains(&format!("{} {time_of_day} UTC", &time[..10])), "{output:?}");
        assert_eq!(output.stderr.contains("warning"), warns, "{zone} {given}: {output:?}");
    }
}

#[test]
fn runbook_script_plans_the_same_state_as_the_command() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let host = BackupHost::without_profile(cluster.home().join("backups").to_str().unwrap()).with_variables([
        ("ETCDSH_PROFILE", "sandbox".to_owned()),
        ("XDG_STATE_HOME", cluster.home().join("state").display().to_string()),
        ("XDG_CONFIG_HOME", cluster.home().join("config").display().to_string()),
    ]);
    let put = |value| {
        cluster.run_etcdctl(&["put", "/k", value]);
        parse_state(&cluster.run_etcdctl(&["get", "/k", "-w", "json"]))
    };
    let process = host.start_follow(&host.location);
    let earlier = put("earlier");
    let time = host.wait_until_stored(&earlier);
    let newest = put("newest");
    process.stop();
    for (limit, revision) in [
        (String::new(), newest.revision),
        (format!("--at {time}"), earlier.revision),
        (format!("--revision {}", earlier.revision), earlier.revision),
    ] {
        let mut command = host.command("run --allow restore");
        command.arg(work_tree_root().join("scripts/restore-cluster.rhai")).arg(&host.location);
        command.args(limit.split_whitespace()).args(["--allow", "cluster_serves", "--dry-run"]);
        let output = ProgramOutput::run(&mut command);
        let has_revision = format!("{}{}", output.stdout, output.stderr).contains(&format!("revision {revision},"));
        assert!(output.status.success() && has_revision, "{limit}: {output:?}");
    }
}

#[test]
fn three_commands_restore_the_state_before_a_bad_delete_from_an_empty_home() {
    let mut member = SingleMember::start();
    let server = S3Server::start();
    let operator = BackupHost::without_profile("s3://bucket").with_variables(server.variables());
    let key = AgeKeyPair::generate(&operator.home, "key.txt");
    let host = BackupHost::for_bucket(&member, &server).with_identity(&key.file);
    member.put("/app/in-the-base", "v");
    let process = host.start_follow(&format!("--encrypt-to {}", key.recipient));
    let wanted = member.put("/app/in-the-log", "v");
    member.run_etcdctl("del /app/ --prefix");
    host.wait_until_stored(&member.put("/later", "v"));
    drop((process, host));
    member.stop();
    std::fs::remove_dir_all(&member.config.data_dir).unwrap();

    let listed = operator.paste("etcdsh backup list s3://bucket");
    let suggested = find_quoted_command(&listed.stderr);
    let location = suggested.rsplit(' ').next().unwrap();
    let deleted = operator.paste(&format!("etcdsh history --prefix / --deleted --db {location} --identity key.txt"));
    let deletion = deleted.stdout.lines().find(|line| line.contains("/app/in-the-log")).unwrap();
    let revision = deletion.split_whitespace().next().unwrap().parse::<i64>().unwrap() - 1;
    let plan = format!("etcdsh snapshot restore plan {location} --revision {revision} --identity key.txt");
    let restored = operator.paste(&format!("{plan} --data-dirs restored"));

    let find_printed = |output: &ProgramOutput, label: &str| {
        let line = output.stdout.lines().skip_while(|line| !line.starts_with(label)).nth(1);
        line.unwrap_or_else(|| panic!("no {label}: {output:?}")).trim().to_owned()
    };
    let start = find_printed(&restored, "1. Start ");
    let url = &member.config.client_url;
    assert!(start.contains(&format!("--listen-client-urls {url}")), "{start}");
    let etcd = BackgroundProcess::spawn(&mut operator.shell_command(&format!("exec {start}")));
    let state = wait_until("the restored member serves", || {
        let mut etcdctl = etcdctl_command(&find_etcd("3.6"));
        run_command(etcdctl.args(["--endpoints", url, "get", "/", "--prefix", "-w", "json"]), "")
    });
    assert_eq!(parse_state(&state).keys, wanted.keys);
    drop(etcd);

    // The other commands that were printed on the way.
    assert!(operator.paste(suggested).stderr.contains("--identity"));
    operator.paste(&find_printed(&operator.paste(&plan), "1. For "));
}

#[test]
fn advice_after_a_compacted_deletion_leads_to_the_keys() {
    let member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let list_advice = || -> Vec<String> {
        let error = host.expect_error("undelete /k", "nothing_deleted").stderr;
        error.split('`').filter(|part| part.starts_with("etcdsh ")).map(str::to_owned).collect()
    };
    let delete = || {
        member.run_etcdctl("del /k");
        member.put("/other", "1")
    };
    let saved = member.put("/k", "saved");
    host.save_backup("");
    delete();
    host.save_backup("");
    member.compact();
    host.run_json(&format!("undelete /k --snapshot {} --revision {} --dry-run", host.location, saved.revision));
    host.paste(&list_advice()[0]);
    assert_eq!(member.read_state().keys["/k"].0, "saved");

    let process = host.start_follow("");
    member.put("/k", "logged");
    host.wait_until_stored(&delete());
    process.stop();
    member.compact();
    let advice = list_advice();
    let rows = host.paste(&format!("{} -o json", advice[0])).parse_json();
    let deleted = get_column(&rows, "revision").pop().unwrap().as_i64().unwrap();
    host.paste(&advice[1].replace("REVISION", &(deleted - 1).to_string()));
    assert_eq!(member.read_state().keys["/k"].0, "logged");
}
