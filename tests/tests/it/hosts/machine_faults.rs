//! Real machines that talk, refuse commands, have full disks or edited units, or are without power.

use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::machines::{MACHINES, RealMachines};
use etcdsh_tests::{get_column, get_row, run_command, wait_until};
use serde_json::Value as Json;

/// Runs a change that has to succeed.
pub(super) fn carry_out(machines: &RealMachines, line: &str) -> Json {
    let report = machines.run_etcdsh(line).parse_json();
    assert_eq!(report["ok"], true, "{report}");
    report
}

/// Runs a change that has to fail with these words before it has touched the member.
fn expect_refusal(machines: &RealMachines, machine: usize, line: &str, words: &[&str]) {
    let read_state = || machines.run_shell(machine, "pgrep -x etcd; ls -A /var/lib/etcd");
    let before = read_state();
    let output = machines.run_etcdsh(line);
    assert!(!output.status.success() && words.iter().all(|word| output.stderr.contains(word)), "{line}: {output:?}");
    assert_eq!(read_state(), before, "{line}");
}

pub(super) fn find_by_code(rows: &Json, code: &str) -> Json {
    rows.as_array()
        .unwrap()
        .iter()
        .find(|row| row["code"] == code)
        .unwrap_or_else(|| panic!("no {code}: {rows}"))
        .clone()
}

fn find_refusal(machines: &RealMachines, line: &str, code: &str) -> Json {
    let check = machines.read_result(line);
    assert_eq!(check["allowed"], false, "{check}");
    find_by_code(&check["refusals"], code)
}

/// Returns the command in a text that begins with a word.
pub(super) fn find_command<'t>(text: &'t Json, word: &str) -> &'t str {
    text.as_str().unwrap().split('`').find(|part| part.starts_with(word)).unwrap_or_else(|| panic!("no {word}: {text}"))
}

#[test]
#[ignore = "slow"]
fn talk_of_sudo_and_login_scripts_changes_nothing() {
    let machines = RealMachines::boot("3.5");
    machines.remove_initial_cluster();
    machines.run_shell(1, "sed -i '1i echo No such file or directory >&2' .bashrc");
    machines.run_shell(2, "sed -i '1i printf welcome; trap \"echo bye\" EXIT' .bashrc");
    machines.run_shell(3, "sed -i /infra3/d /etc/hosts; sudo true 2>&1 | grep 'unable to resolve'");
    machines.run_etcdsh("snapshot save s.db").parse_json();
    carry_out(&machines, "restore cluster s.db --allow cluster_serves");
    carry_out(&machines, "member replace infra3 --allow member_healthy");
    for machine in MACHINES {
        // The replaced member has no initial cluster, so it keeps a guard.
        let files = machines.run_shell(machine, "ls -AR /etc/systemd/system /var/lib/etcd");
        let counts = ["etcdsh", "etcdsh-member."].map(|name| files.matches(name).count());
        assert_eq!(counts, if machine == 3 { [2, 2] } else { [0, 0] }, "{files}");
        machines.run_shell(machine, "systemctl stop --no-block etcd; pkill -9 -x etcd || true; systemctl stop etcd");
    }
    let report = carry_out(&machines, "rolling-restart");
    // All three started at once.
    let longest = get_column(&report["steps"], "took").iter().filter_map(|took| took.as_i64()).max().unwrap();
    assert!(report["summary"].to_string().contains(&etcdsh_core::units::ElapsedTime(longest).to_words()), "{report}");
    machines.wait_for_one_cluster();
}

#[test]
#[ignore = "slow"]
fn commands_are_tried_before_anything_is_stopped() {
    let machines = RealMachines::boot("3.6");
    // The cluster flags in the unit are no reason to refuse.
    let check = machines.read_result("can replace infra3");
    assert_eq!(get_column(&check["refusals"], "code"), ["member_healthy"], "{check}");

    machines.run_shell(3, "sed -i /initial-cluster/d /etc/systemd/system/etcd.service");
    expect_refusal(&machines, 3, "rolling-restart", &["daemon-reload"]);
    find_by_code(&machines.read_result("doctor"), "unit_changed");
    machines.run_shell(
        3,
        find_command(&find_refusal(&machines, "can replace infra3", "unit_changed")["remedy"], "systemctl"),
    );

    let replace = "member replace infra3 --allow member_healthy";
    let allow =
        |rule: &str| machines.run_shell(3, &format!("echo 'ops ALL=(root) NOPASSWD: {rule}' >/etc/sudoers.d/ops"));
    allow("/usr/bin/systemctl --no-pager show *");
    let refusal = find_refusal(&machines, "can restart infra3", "host_failed");
    assert!(find_command(&refusal["message"], "sudo -n -- systemctl").contains(" restart "), "{refusal}");
    allow("/usr/bin/systemctl, /usr/bin/journalctl");
    carry_out(&machines, "rolling-restart --members infra3 --settle 0s");
    expect_refusal(&machines, 3, replace, &["sudoers"]);
    allow("ALL");
    for program in ["ps", "find", "tee"] {
        machines.run_shell(3, &format!("chmod -x /usr/bin/{program}"));
        expect_refusal(&machines, 3, replace, &[&format!(" {program} ")]);
        machines.run_shell(3, &format!("chmod +x /usr/bin/{program}"));
    }

    machines.run_shell(1, "mv /etc/systemd/system/etcd.service /lib/systemd/system; systemctl mask etcd");
    machines.run_shell(
        1,
        find_command(&find_refusal(&machines, "can restart infra1", "host_not_found")["remedy"], "systemctl"),
    );
    assert_eq!(machines.read_result("can restart infra1")["allowed"], true);

    let config = machines.run_shell(2, "cat /etc/etcd/etcd.yaml");
    carry_out(&machines, "defrag --restart --members infra2");
    machines.run_shell(2, "journalctl -u etcd | grep -i 'Skipping defragmentation'");
    assert_eq!(machines.run_shell(2, "cat /etc/etcd/etcd.yaml"), config);
}

const CUSTOM_COMMANDS: &str = r#"driver = "command"
start = "systemctl start etcd"
stop = "systemctl stop etcd"
state = "systemctl is-active etcd"
data_dir = "/var/lib/etcd"
members.infra1 = { host = "root@10.99.0.1", env_file = "/etc/etcd/etcd.env" }
members.infra2 = { host = "root@10.99.0.2", config_file = "/etc/etcd/etcd.yaml" }
members.infra3 = { host = "ops@10.99.0.3", sudo = true, start = "/start-etcd", stop = "pkill -x etcd", state = "pgrep -x etcd" }
"#;

#[test]
#[ignore = "slow"]
fn custom_commands_bootstrap_no_cluster_after_a_power_cut() {
    let machines = RealMachines::boot("3.6");
    machines.remove_initial_cluster();
    let profile = std::fs::read_to_string(machines.home.path().join("config/etcdsh/config.toml")).unwrap();
    let profile = [profile.split_once("driver =").unwrap().0, CUSTOM_COMMANDS].concat();
    machines.home.write_file("config/etcdsh/config.toml", &profile);
    carry_out(&machines, "member replace infra1 --allow member_healthy");
    carry_out(&machines, "member replace infra2 --allow member_healthy");

    machines.run_shell(3, "printf '#!/bin/sh\\necho not yet; exit 7\\n' >/start-etcd; chmod +x /start-etcd; sync");
    let failed = machines.run_etcdsh("member replace infra3 --allow member_healthy");
    assert!(!failed.status.success() && failed.stderr.contains("not yet"), "{failed:?}");
    // The unit is still enabled, and has no initial cluster.
    machines.cut_power(3);
    machines.power_on(3);
    wait_until("etcd has failed to start", || {
        let log = machines.try_shell(3, "journalctl -b -u etcd | grep 'not a directory'");
        if log.status.success() { Ok(()) } else { Err(format!("{log:?}")) }
    });
    machines.run_shell(
        3,
        "systemctl stop etcd; test -f /var/lib/etcd/member; echo '#!/bin/sh' >/start-etcd
         sed -n '/^Restart/q; s/^ExecStart=/setpriv --reuid=etcd --regid=etcd --clear-groups /; /--/p' \
             /etc/systemd/system/etcd.service >>/start-etcd",
    );
    carry_out(&machines, &format!("change resume {}", machines.read_result("change list")[0]["id"].as_str().unwrap()));
    machines.wait_for_one_cluster();
}

#[test]
#[ignore = "slow"]
fn full_disks_are_refused_and_explained() {
    let machines = RealMachines::boot("3.7");
    let fill = "cd /var/lib/etcd; mkdir member.aside-1; fallocate -l $(($(df -B1 --output=avail . | tail -1) - 17000000)) member.aside-1/a";
    machines.run_shell(1, fill);
    find_refusal(&machines, "can replace infra1", "disk_full");
    expect_refusal(&machines, 1, "member replace infra1 --allow member_healthy", &["disk_full"]);
    machines.run_shell(
        1,
        "cd /var/lib/etcd; fallocate -l $(($(df -B1 --output=avail . | tail -1) - 8192)) member.aside-1/b",
    );
    expect_refusal(&machines, 1, "defrag", &["disk_full"]);
    expect_refusal(&machines, 1, "snapshot save machines/1/root/var/lib/etcd/s.db", &["space"]);
    let finding = find_by_code(&machines.read_result("doctor"), "old_data");
    machines.run_shell(1, find_command(&finding["remedy"], "rm "));
    carry_out(&machines, "member replace infra1 --allow member_healthy");
}

#[test]
#[ignore = "slow"]
fn new_user_of_a_unit_needs_access_before_the_restart() {
    let machines = RealMachines::boot("3.6");
    let drop_in = "/etc/systemd/system/etcd.service.d";
    machines.run_shell(2, &format!("mkdir -p {drop_in}; printf '[Service]\\nUser=nobody\\n' >{drop_in}/user.conf"));
    machines.run_shell(2, "systemctl daemon-reload");

    let expected = ["host_data_dir", "chown -RH nobody /var/lib/etcd"];
    expect_refusal(&machines, 2, "rolling-restart", &expected);
}

#[test]
#[ignore = "slow"]
fn members_that_do_not_run_are_explained() {
    let machines = RealMachines::boot("3.6");
    machines.remove_initial_cluster();
    machines.run_shell(1, "systemctl stop etcd; chown -R root: /var/lib/etcd/member; ! systemctl start etcd");
    for command in ["health", "doctor"] {
        let result = machines.read_result(command).to_string();
        assert!(result.contains("permission denied"), "{result}");
    }
    // The only endpoint of a new operator is that member.
    let config = std::fs::read_to_string(machines.home.path().join("config/etcdsh/config.toml")).unwrap();
    let one = config.replace(r#", "https://10.99.0.2:2379", "https://10.99.0.3:2379""#, "");
    machines.home.write_file("config/etcdsh/config.toml", &one);
    std::fs::remove_dir_all(machines.home.path().join("state")).unwrap();
    assert_eq!(get_column(&machines.read_result("health"), "verdict"), ["down", "healthy", "healthy"]);
    carry_out(&machines, "member replace infra1");

    machines.cut_power(3);
    std::fs::create_dir(machines.home.bin()).unwrap();
    write_program(&machines.home.bin().join("ssh"), "#!/bin/sh\necho \"$@\" >>bin/calls\nexec /usr/bin/ssh \"$@\"\n");
    // The others count the machine as connected until their streams to it time out.
    wait_until("the others serve", || match machines.read_result("health") {
        health
            if get_row(&health, "infra1")["verdict"] == "healthy"
                && !health.to_string().contains("unreachable from this host") =>
        {
            Ok(())
        }
        health => Err(health.to_string()),
    });
    machines.home.write_file("bin/calls", "");
    machines.read_result("health");
    find_refusal(&machines, "can restart infra1", "others_unhealthy");
    let calls = std::fs::read_to_string(machines.home.bin().join("calls")).unwrap();
    assert!(calls.contains("10.99.0.1") && !calls.contains("10.99.0.3"), "ssh waited for a machine without power");
    let findings = machines.read_result("doctor");
    assert!(!findings.to_string().contains("client_port_open"), "{findings}");
}

#[test]
#[ignore = "slow"]
fn advice_repairs_a_machine_that_bootstrapped_a_cluster_by_the_clock() {
    let machines = RealMachines::boot("3.5");
    machines.remove_initial_cluster();
    machines.run_etcdsh("member remove infra3 --allow member_healthy").parse_json();
    machines.run_etcdsh("member add infra3 --peer-urls https://10.99.0.3:2380").parse_json();
    machines
        .run_shell(3, "systemctl stop etcd; rm -r /var/lib/etcd/member; systemctl reset-failed; systemctl start etcd");
    assert_eq!(machines.read_result("doctor")[0]["severity"], "error");
    // The diagnosis is left out if the hosts take longer than the timeout, so this test needs an idle host.
    let health = machines.read_result("health");
    assert_eq!(find_command(&health[0]["error"], "etcdsh cluster recover"), "etcdsh cluster recover", "{health:#}");
    carry_out(&machines, "cluster recover");
    carry_out(&machines, "member promote infra3");
    machines.wait_for_one_cluster();
}

#[test]
#[ignore = "slow"]
fn rebuild_warns_of_a_blocked_peer_port() {
    let machines = RealMachines::boot("3.5");
    machines.run_etcdsh("put key value").parse_json();
    machines.run_shell(1, "systemctl stop etcd");
    for machine in [2, 3] {
        machines.run_shell(machine, "systemctl stop etcd; rm -r /var/lib/etcd/member");
    }
    let read_warnings = || machines.run_etcdsh("cluster recover --dry-run").stderr;
    let warnings = read_warnings();
    assert!(!warnings.contains("peer port"), "{warnings}");

    // The operator's machine still reaches all ports.
    run_command(machines.command("ip").args(["-n", "2", "route", "add", "blackhole", "10.99.0.1/32"]), "").unwrap();
    let warnings = read_warnings();
    let is_named = MACHINES.map(|machine| warnings.contains(&format!("https://10.99.0.{machine}:2380")));
    assert_eq!(is_named, [true, true, false], "{warnings}");
}
