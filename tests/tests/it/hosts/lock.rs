//! The lock on the members' hosts, which separates two operators while etcd cannot hold the change lock.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use etcdsh_tests::machines::{MACHINES, RealMachines};
use etcdsh_tests::{
    LONG_TIMEOUT, ProgramOutput, TestHome, add_flags, find_program, wait_until, wait_until_within, without_tls,
};
use rustix::process::{Pid, Signal, getpgid, kill_process, kill_process_group};

use super::hosted_cluster::{HostKind, HostedCluster};
use crate::changes::space::fill_database;

/// Runs a shell script in which `$E` is etcdsh. The function `other` runs it as an operator with another state
/// directory and the configuration in `other/`, and keeps the output in the file `$1`.
fn run_script(home: &TestHome, script: &str) -> ProgramOutput {
    let other = r#"other() {
        out=$1; shift
        env -u ETCDSH_CHANGE_LOCK XDG_STATE_HOME="$PWD/other" XDG_CONFIG_HOME="$PWD/other" $E "$@" > $out 2>&1
    }"#;
    home.write_file("functions", other);

    let mut command = home.command("/bin/sh".into());
    command.env("ETCDSH_PROFILE", "prod").env("E", find_program("etcdsh"));
    ProgramOutput::run(command.args(["-ec", &format!(". ./functions; {script}")]))
}

/// Returns the words of a file on one line.
fn read_words(home: &TestHome, name: &str) -> String {
    std::fs::read_to_string(home.path().join(name)).unwrap().split_whitespace().collect::<Vec<_>>().join(" ")
}

fn start_with_alarm() -> HostedCluster {
    let options = add_flags(without_tls(3), &["--quota-backend-bytes=4194304"]);
    let fleet = HostedCluster::start("3.6", options, HostKind::RemoteScript);
    fill_database(&fleet.cluster, |number| format!("big/{number}"));
    fleet
}

/// The first operator reaches the hosts over ssh, and the other one works on them.
#[test]
fn second_operator_is_refused_during_an_alarm() {
    let fleet = start_with_alarm();
    let home = fleet.cluster.caller.test_home();
    let config = std::fs::read_to_string(home.path().join("config/etcdsh/config.toml")).unwrap();
    let local: Vec<_> = config.lines().filter(|line| !line.starts_with("host = ")).collect();
    home.write_file("other/etcdsh/config.toml", &local.join("\n"));

    home.write_file(
        "procedure",
        ". ./functions
         other stop member stop infra2 && exit 1
         other dry-run member stop infra2 --dry-run
         other can can restart infra2 && exit 1
         $E member stop infra1
         other start member start infra1 && exit 1
         other recover cluster recover && exit 1
         other health health && exit 1
         other doctor doctor --sample 500ms && exit 1
         other override member start infra1 --allow change_under_way",
    );
    let output = run_script(home, "$E change lock new-disk -- sh -e procedure");
    assert!(output.status.success() && !output.stderr.contains("conflicting"), "{output:?}");

    for name in ["stop", "dry-run", "can", "start", "recover", "health", "doctor", "override"] {
        let text = read_words(home, name);
        assert!(text.contains("in progress: \"new-disk\""), "{name}: {text}");
        assert_eq!(text.contains("--allow change_under_way"), ["stop", "start", "recover"].contains(&name), "{text}");
    }

    // The roles are reversed, and the holder is killed. Its lock is free at once.
    home.write_file(
        "kill",
        "XDG_CONFIG_HOME=$PWD/config ETCDSH_CHANGE_LOCK= $E member stop infra2 2> stop; kill -9 $PPID",
    );
    let output = run_script(home, "other killed change lock again -- sh kill || $E member stop infra2");
    assert!(output.status.success(), "{output:?}");
    assert!(read_words(home, "stop").contains("in progress: \"again\""), "{}", read_words(home, "stop"));
    assert_eq!(fleet.process_ids().into_keys().collect::<Vec<_>>(), ["infra1", "infra3"]);
}

#[test]
fn host_that_cannot_be_locked_blocks_no_repair() {
    let fleet = start_with_alarm();
    fleet.stop_by_hand("infra1");

    let flock = fleet.machine_dir("infra1").join("flock");
    etcdsh_storage::fixtures::write_program(&flock, "#!/bin/sh\necho 'flock: not found' >&2; exit 127");
    fleet.write_profile(|name| fleet.host_settings(name).replace("infra2.test\"", "away.test\""));

    let output = run_script(fleet.cluster.caller.test_home(), "$E member start infra1");
    assert!(output.status.success(), "{output:?}");

    let warnings = output.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
    let is_named = |name| warnings.contains(&format!("the host of {name} cannot be locked"));
    assert_eq!(["infra1", "infra2", "infra3"].map(is_named), [true, true, false], "{warnings}");
}

/// Raises a NOSPACE alarm, and gives the second operator a profile with other login users.
fn boot_with_alarm() -> RealMachines {
    let machines = RealMachines::boot("3.6");
    machines.run_shell(1, "echo ETCD_QUOTA_BACKEND_BYTES=1 >> /etc/etcd/etcd.env; systemctl restart etcd");
    wait_until("the alarm is raised", || {
        let output = machines.run_etcdctl(1, "put full yes");
        if output.stderr.contains("space exceeded") { Ok(()) } else { Err(format!("{output:?}")) }
    });

    let config = std::fs::read_to_string(machines.home.path().join("config/etcdsh/config.toml")).unwrap();
    let swapped =
        config.replace("\"ops@10.99.0.3\"", "\"root@10.99.0.3\"").replace("\"root@10.99.0.1\"", "\"ops@10.99.0.1\"");
    machines.home.write_file("other/etcdsh/config.toml", &swapped.replace("driver = ", "sudo = true\ndriver = "));
    machines
}

/// Returns etcdsh of an operator whose host has another name, so that the processes of the first one are unknown.
fn command_of_other(machines: &RealMachines, line: &str) -> Command {
    let script = "hostname elsewhere; XDG_STATE_HOME=$PWD/other XDG_CONFIG_HOME=$PWD/other exec \"$@\"";
    let mut command = machines.command("unshare");
    command.args(["--uts", "sh", "-ec", script, "sh"]).arg(find_program("etcdsh")).args(line.split(' '));
    command
}

fn spawn(command: &mut Command) -> Child {
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Lists the children of all threads of a process.
fn list_children(process: Pid) -> Vec<Pid> {
    let threads = std::fs::read_dir(format!("/proc/{}/task", process.as_raw_nonzero())).unwrap();
    let ids: String =
        threads.map(|thread| std::fs::read_to_string(thread.unwrap().path().join("children")).unwrap()).collect();
    ids.split_whitespace().map(|id| Pid::from_raw(id.parse().unwrap()).unwrap()).collect()
}

#[test]
#[ignore = "slow"]
fn operators_on_two_machines_cannot_both_stop_a_member_under_nospace() {
    let machines = boot_with_alarm();

    for _ in 0..5 {
        let first = spawn(machines.etcdsh_command().args(["member", "stop", "infra2"]));
        let second = spawn(&mut command_of_other(&machines, "member stop infra3"));
        let outputs = [first, second].map(|child| ProgramOutput::wait_with_timeout(child, LONG_TIMEOUT * 2));

        let is_stopped = |machine: &usize| !machines.try_shell(*machine, "pgrep -x etcd").status.success();
        let stopped: Vec<_> = MACHINES.into_iter().filter(is_stopped).collect();
        assert_eq!(stopped.len(), 1, "{outputs:?}");
        assert_eq!(outputs.iter().filter(|output| output.status.success()).count(), 1, "{outputs:?}");

        let started = machines.run_etcdsh(&format!("member start infra{}", stopped[0]));
        assert!(started.status.success() && !started.stderr.contains("conflicting"), "{started:?}");
    }
}

#[test]
#[ignore = "slow"]
fn lock_on_machines_outlasts_a_reboot_and_a_pause_but_not_a_lost_network() {
    let machines = boot_with_alarm();
    let mut command = machines.etcdsh_command();
    command.args(["change", "lock", "work", "--", "cat"]);
    let mut holder = spawn(command.stdin(Stdio::piped()));

    let wait_for_lock = |machine| {
        wait_until("the machine is locked", || {
            let output = machines.try_shell(machine, "cd /tmp/etcdsh-lock-* && ! flock -n -s . true");
            if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
        });
    };
    wait_for_lock(3);
    machines.reboot(3);
    wait_for_lock(3);
    let refused = ProgramOutput::run(&mut command_of_other(&machines, "member restart infra2"));
    assert!(refused.stderr.contains("change_under_way"), "{refused:?}");

    let try_lock = || {
        let output = ProgramOutput::run(&mut command_of_other(&machines, "change lock next -- true"));
        if output.status.success() { Ok(()) } else { Err(output.stderr) }
    };
    let process = list_children(Pid::from_child(&holder))[0];
    kill_process(process, Signal::STOP).unwrap();
    let paused = Instant::now();
    while paused.elapsed() < Duration::from_secs(55) {
        assert!(try_lock().unwrap_err().contains("change_under_way"));
    }

    // The connections stay open and silent, as they do for the machines when the holder's network is lost.
    let mut programs = list_children(process);
    programs.retain(|program| getpgid(Some(*program)) == Ok(*program));
    for program in &programs {
        kill_process_group(*program, Signal::STOP).unwrap();
    }
    wait_until_within(Duration::from_secs(60), "the lock has ended", try_lock);

    // The hosts are free again when the holder goes on, but it learns that another change has run.
    for program in programs {
        kill_process_group(program, Signal::CONT).unwrap();
    }
    kill_process(process, Signal::CONT).unwrap();
    kill_process(Pid::from_child(&holder), Signal::CONT).unwrap();
    drop(holder.stdin.take());

    let output = ProgramOutput::wait_with_timeout(holder, LONG_TIMEOUT);
    assert!(output.stderr.contains("lock_lost"), "{output:?}");
}
