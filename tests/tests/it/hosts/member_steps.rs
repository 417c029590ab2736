//! `member stop`, `start`, `restart` and `archive`, and the procedures that the manual composes from them.

use std::time::Duration;

use etcdsh_core::sandbox::SandboxOptions;
use etcdsh_tests::machines::{MACHINES, RealMachines};
use etcdsh_tests::pages::{list_blocks, read_page, work_tree_root};
use etcdsh_tests::{
    ProgramOutput, TestCluster, find_nu, find_program, get_column, get_row, shared_runner, with_tls, without_tls,
};
use rstest::rstest;
use serde_json::{Value as Json, json};

use super::hosted_cluster::{HostKind, HostedCluster};
use super::machine_faults::carry_out;

/// Runs a step twice. Only the first run may change anything.
fn run_twice(fleet: &HostedCluster, operation: &str, member: &Json) -> Json {
    let first = fleet.call(operation, json!({ "member": member })).unwrap();
    assert_eq!(first["changed"], true, "{first}");

    let second = fleet.call(operation, json!({ "member": member })).unwrap();
    assert_eq!(second["changed"], false, "{second}");
    first
}

#[test]
fn start_command_gets_no_login() {
    let fleet = HostedCluster::start("3.6", without_tls(1), HostKind::Script);
    fleet.stop_by_hand("infra1");

    let mut command = fleet.cluster.etcdsh_command();
    command.args(["member", "start", "infra1", "--profile", "prod"]).env("ETCDCTL_PASSWORD", "secret-word");
    let output = ProgramOutput::run(command.env("ETCDCTL_USER", "root"));

    assert!(output.status.success(), "{output:?}");
    let variables = std::fs::read(format!("/proc/{}/environ", fleet.process_id("infra1").unwrap())).unwrap();
    let variables = String::from_utf8_lossy(&variables);
    assert!(variables.contains("HOME=") && !variables.contains("secret-word"), "{variables}");
}

#[test]
fn healthy_voter_of_three_is_removed_only_on_purpose() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let preview = |args| cluster.call("member remove", args).unwrap()["refusals"].take();

    let refusals = preview(json!({ "member": "infra2", "dry_run": true }));
    assert_eq!(get_column(&refusals, "code"), ["member_healthy"]);
    assert_eq!(preview(json!({ "member": "infra2", "dry_run": true, "allow": ["member_healthy"] })), json!([]));

    cluster.call("member stop", json!({ "member": "infra2" })).unwrap();
    assert_eq!(preview(json!({ "member": "infra2", "dry_run": true })), json!([]));
}

#[rstest]
#[case::unit(HostKind::Unit)]
#[ignore = "slow"]
#[case::pod(HostKind::RemotePod)]
#[ignore = "slow"]
#[case::script(HostKind::Script)]
fn leader_is_stopped_started_and_replaced(#[case] kind: HostKind) {
    let fleet = HostedCluster::start("3.6", SandboxOptions::default(), kind);
    fleet.cluster.run_etcdctl(&["put", "kept", "before"]);
    let name = fleet.cluster.wait_for_leader();
    let other = fleet.cluster.list_followers().remove(0);
    let row = get_row(&fleet.call("member list", json!({})).unwrap(), &name).clone();
    let refuse = |operation, member: &str| fleet.call(operation, json!({ "member": member })).unwrap_err().code();

    assert_eq!(refuse("member archive", &name), "process_runs");
    let overridden = json!({ "member": name, "allow": ["process_runs", "data_in_use"] });
    assert_eq!(fleet.call("member archive", overridden).unwrap_err().code(), "process_runs");
    let stopped = run_twice(&fleet, "member stop", &row);
    assert_eq!(get_column(&stopped["steps"], "step"), ["move_leader", "stop_member"]);
    assert_eq!(fleet.process_id(&name), None);
    assert_eq!(refuse("member stop", &other), "quorum_at_risk");
    assert_eq!(refuse("member archive", &name), "data_in_use");
    assert_eq!(run_twice(&fleet, "member start", &row)["after"]["healthy_voters"], 3);

    fleet.call("member stop", json!({ "member": row })).unwrap();
    fleet.call("member remove", json!({ "member": row })).unwrap();
    assert_eq!(refuse("member start", &name), "member_not_found");
    fleet.call("member add", json!({ "name": name, "peer_urls": row["peer_urls"] })).unwrap();
    assert_eq!(refuse("member start", &name), "data_in_use");

    run_twice(&fleet, "member archive", &row);
    run_twice(&fleet, "member start", &json!(name));
    fleet.call("member promote", json!({ "member": name })).unwrap();
    fleet.wait_until_healthy();
    assert_eq!(fleet.cluster.run_etcdctl_on(&name, &["get", "--print-value-only", "kept"]).trim(), "before");

    // The row of the old member does not select its replacement.
    assert_eq!(fleet.call("member stop", json!({ "member": row })).unwrap_err().code(), "member_not_found");
}

#[test]
fn checks_advise_a_start_until_the_stopped_member_has_run_again() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    cluster.run_etcdctl(&["put", "kept", "before"]);
    let name = cluster.list_followers().remove(0);
    let start = format!("member start {name}");

    cluster.call("member stop", json!({ "member": name })).unwrap();
    let findings = cluster.call("doctor", json!({})).unwrap().to_string();
    assert!(findings.contains(&start) && !findings.contains("cluster recover"), "{findings}");

    // No journal has this start.
    shared_runner().block_on(cluster.member(&name).restart(Duration::from_secs(120))).unwrap();
    cluster.kill_and_wait_for_others(&name);
    let findings = cluster.call("doctor", json!({})).unwrap().to_string();
    assert!(findings.contains("cluster recover") && !findings.contains(&start), "{findings}");
}

#[test]
#[ignore = "slow"]
fn stopped_cluster_starts_except_for_a_member_without_data() {
    let cluster = TestCluster::start("3.5", with_tls(3));
    cluster.run_etcdctl(&["put", "kept", "before"]);
    for name in ["infra3", "infra2", "infra1"] {
        let args = json!({ "member": name, "allow": ["quorum_at_risk", "no_quorum", "last_voter"] });
        assert_eq!(cluster.call("member stop", args).unwrap()["changed"], true);
    }
    assert_eq!(cluster.call("member stop", json!({ "member": "infra1" })).unwrap()["changed"], false);

    shared_runner().block_on(cluster.member("infra3").archive_data()).unwrap();
    for operation in ["member start", "member restart"] {
        let args = json!({ "member": "infra3", "allow": ["data_missing"] });
        assert_eq!(cluster.call(operation, args).unwrap_err().code(), "data_missing");
    }

    assert_eq!(cluster.call("member start", json!({ "member": "infra1" })).unwrap()["changed"], true);
    let started = cluster.call("member start", json!({ "member": "infra2" })).unwrap();
    assert_eq!(started["after"]["healthy_voters"], 2, "{started}");
    assert_eq!(cluster.run_etcdctl_on("infra2", &["get", "--print-value-only", "kept"]).trim(), "before");
}

#[test]
fn rows_select_members_in_both_languages() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    let name = cluster.list_followers().remove(0);

    let pipeline = format!(
        "$env.ETCDSH_PROFILE = 'sandbox'; let rows = etcd member list | where name == {name}; let row = $rows.0; \
         [(etcd member stop $row --dry-run) (etcd defrag --members $rows --dry-run) (etcd defrag --members [$row] --dry-run)] \
         | each {{ get plan.target }} | flatten | to json"
    );
    let script = format!(
        r#"let rows = etcd.member_list().filter(|row| row.name == "{name}");
           [etcd.member_restart(rows[0]), etcd.member_stop(rows[0], #{{ dry_run: true }}),
            etcd.defrag(#{{ members: rows, dry_run: true }})].map(|report| report.plan[0].target)"#
    );
    let mut eval = cluster.etcdsh_command();
    eval.args(["eval", "--profile", "sandbox", "-o", "json", &script]);

    for output in [cluster.run_nu(&pipeline), ProgramOutput::run(&mut eval)] {
        let targets: Vec<String> = serde_json::from_value(output.parse_json()).unwrap();
        assert!(targets.len() == 3 && targets.iter().all(|target| target.starts_with(&name)), "{targets:?}");
    }
}

/// Runs a script while a client writes to all members in turn, and checks that each member has the acknowledged writes.
fn run_under_writes(machines: &RealMachines, language: &str, script: &str, prefix: &str) {
    let mut command;
    if language == "nushell" {
        let plugins = format!("[{}]", find_program("nu_plugin_etcd").display());
        command = machines.command(find_nu());
        command.args(["-n", "--plugins", &plugins, "-c", script]);
    } else {
        machines.home.write_file("steps.rhai", script);
        command = machines.etcdsh_command();
        command.args(["run", "--allow", "maintain,membership,exec", "steps.rhai"]);
    }

    let procedure = std::thread::spawn(move || ProgramOutput::run(&mut command));
    let mut acknowledged = Vec::new();
    for (number, machine) in MACHINES.into_iter().cycle().enumerate().take_while(|_| !procedure.is_finished()) {
        // With a second endpoint, the client does not wait for a stopped member.
        let key = format!("{prefix}{number}");
        let line = format!("--endpoints=https://10.99.0.{}:2379 put {key} 1", machine % 3 + 1);
        if machines.run_etcdctl(machine, &line).status.success() {
            acknowledged.push(key);
        }
    }

    let output = procedure.join().unwrap();
    println!("{}{}{} writes were acknowledged", output.stderr, output.stdout, acknowledged.len());
    assert!(output.status.success() && !acknowledged.is_empty(), "{script}");
    for machine in MACHINES {
        let stored = machines.run_etcdctl(machine, &format!("get --keys-only --prefix {prefix}")).stdout;
        for key in &acknowledged {
            assert!(stored.lines().any(|line| line == key), "machine {machine} lacks {key}");
        }
    }
}

/// The unit of infra3 has cluster flags, so it needs a join WAL.
#[rstest]
#[case::nushell("nushell", [2, 3])]
#[case::rhai("rhai", [1, 3])]
#[ignore = "slow"]
fn machines_run_the_procedures_of_the_guide(#[case] language: &str, #[case] replaced: [usize; 2]) {
    let page = read_page("docs/guides/composing.md");
    let scripts: Vec<_> = list_blocks(&page).filter(|(found, _)| *found == language).collect();
    let [(_, restart), (_, replacement)] = scripts[..] else { panic!("{scripts:?}") };
    let machines = RealMachines::boot("3.6");
    let ids = machines.wait_for_one_cluster();

    let list_starts = || MACHINES.map(|machine| machines.run_shell(machine, "systemctl show -p InvocationID etcd"));
    let before = list_starts();
    run_under_writes(&machines, language, restart, "/restart/");
    assert!(list_starts().iter().all(|start| !before.contains(start)));
    assert_eq!(machines.wait_for_one_cluster(), ids);

    for machine in replaced {
        let script = replacement.replace("infra2", &format!("infra{machine}"));
        run_under_writes(&machines, language, &script, &format!("/replace/{machine}/"));
        assert_ne!(machines.wait_for_one_cluster()[machine - 1], ids[machine - 1]);
        machines.run_shell(machine, "! ls -AR /etc/systemd/system | grep etcdsh-until");
    }
    assert_eq!(machines.read_result("hash")["verdict"], "consistent");
}

#[test]
#[ignore = "slow"]
fn machine_bootstraps_no_cluster_between_the_steps() {
    let machines = RealMachines::boot("3.5");
    machines.remove_initial_cluster();
    carry_out(&machines, "member stop infra1");

    machines.run_shell(1, "echo ETCD_FORCE_NEW_CLUSTER=true >>/etc/etcd/etcd.env");
    let refused = machines.run_etcdsh("member start infra1 --allow force_new_cluster");
    assert!(!refused.status.success() && refused.stderr.contains("sets --force-new-cluster"), "{refused:?}");
    machines.run_shell(1, "sed -i /FORCE_NEW/d /etc/etcd/etcd.env");

    carry_out(&machines, "member remove infra1");
    carry_out(&machines, "member archive infra1");
    machines.reboot(1);
    etcdsh_tests::wait_until("etcd has failed to start", || {
        let failed = machines.try_shell(1, "journalctl -b -u etcd | grep 'Failed with result'");
        if failed.status.success() { Ok(()) } else { Err(format!("{failed:?}")) }
    });
    machines.run_shell(1, "test ! -e /var/lib/etcd/member/wal");

    for line in [
        "stop infra1",
        "archive infra1",
        "add infra1 --peer-urls https://10.99.0.1:2380",
        "start infra1",
        "promote infra1",
    ] {
        carry_out(&machines, &format!("member {line}"));
    }
    machines.wait_for_one_cluster();
}

/// No name of a member is a host name here, and infra3 needs sudo.
#[test]
#[ignore = "slow"]
fn shipped_scripts_use_the_machines_of_the_profile() {
    let machines = RealMachines::boot("3.6");
    let run_script = |capabilities: &str, line: &str| {
        let mut words = shell_words::split(line).unwrap();
        let script = work_tree_root().join("scripts").join(words.remove(0));
        let mut command = machines.etcdsh_command();
        let output = ProgramOutput::run(command.args(["run", "--allow", capabilities]).arg(script).args(words));

        println!("{line}\n{}{}", output.stderr, output.stdout);
        assert!(output.status.success(), "{line}");
    };

    let patch = "patch-nodes.rhai --members infra3 --no-drain --settle 0s --upgrade 'touch /etc/patched /run/patched'";
    run_script("read", &format!("{patch} --dry-run"));
    machines.run_shell(3, "test ! -e /etc/patched");
    run_script("maintain,exec", patch);
    machines.run_shell(3, "test -e /etc/patched; test ! -e /run/patched");

    for step in ["stop", "remove", "archive"] {
        carry_out(&machines, &format!("member {step} infra3"));
    }
    machines.home.write_file("plan", "infra2 infra3 https://10.99.0.3:2380\n");
    run_script("read", "migrate-cluster.rhai plan --dry-run");
    for _ in 0..2 {
        run_script("membership,exec", "migrate-cluster.rhai plan");
        assert_eq!(get_column(&machines.read_result("member list"), "name"), ["infra1", "infra3"]);
    }
    machines.run_shell(2, "test ! -e /var/lib/etcd/member; ! systemctl is-enabled etcd");
}
