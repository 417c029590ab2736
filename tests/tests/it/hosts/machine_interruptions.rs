//! `kill -9` of etcdsh, a reboot and a power cut at the steps of changes on real machines. Afterwards one cluster
//! serves and has every acknowledged write. `cargo xtask test --full` tries each fault at each step.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use etcdsh_tests::failures::find_value;
use etcdsh_tests::machines::{MACHINES, RealMachines};
use etcdsh_tests::{find_program, get_column, is_full_run, wait_until};
use serde_json::{Value as Json, json};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MachineFault {
    /// etcdsh is killed.
    Kill,
    /// The machine reboots, and etcdsh goes on.
    Reboot,
    /// The machine loses its power and boots, and etcdsh is killed.
    PowerCut,
    /// The machine is without power until etcdsh has ended.
    LongPowerCut,
}

use MachineFault::{Kill, LongPowerCut, PowerCut, Reboot};

/// A fault, its machine, and its point: the kinds of events, and the number among them.
type FaultCase<'k> = (MachineFault, usize, &'k str, usize);

/// Runs the chosen cases. A full run has each fault at each point, the last first, on one machine after the other.
fn run_cases(points: &[(&str, usize)], chosen: &[FaultCase<'_>], run: impl Fn(FaultCase<'_>)) {
    chosen.iter().copied().for_each(&run);
    for (shift, fault) in [LongPowerCut, PowerCut, Reboot, Kill].into_iter().enumerate().filter(|_| is_full_run()) {
        for ((kinds, at), machine) in points.iter().rev().zip(MACHINES.into_iter().cycle().skip(shift)) {
            run((fault, machine, kinds, *at));
        }
    }
}

/// Runs an operation with a fault. Returns its events and then its result.
fn run_with_fault(machines: &RealMachines, case: FaultCase<'_>, operation: &str, args: &Json) -> Vec<Json> {
    let (fault, machine, kinds, at) = case;
    let mut command = machines.command(find_program("crash_at"));
    command.args(["--then", "wait", "--kinds", kinds, "--at", &at.to_string(), operation, &args.to_string()]);
    let mut program = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines =
        BufReader::new(program.stdout.take().unwrap()).lines().map(|line| line.unwrap().parse::<Json>().unwrap());
    let mut seen: Vec<Json> = lines.by_ref().take(at).collect();
    assert!(!seen.last().unwrap()["event"].is_null(), "{case:?} was not reached: {seen:?}");
    eprintln!("{operation}: {case:?} {}", seen[at - 1]);
    match fault {
        Kill => {}
        Reboot => machines.reboot(machine),
        PowerCut | LongPowerCut => machines.cut_power(machine),
    }
    let mut input = program.stdin.take().unwrap();
    if matches!(fault, Reboot | LongPowerCut) {
        writeln!(input).unwrap();
    }
    drop(input);
    seen.extend(lines);
    program.wait().unwrap();
    if matches!(fault, PowerCut | LongPowerCut) {
        machines.power_on(machine);
    }
    eprintln!("  ended with {}", seen.last().unwrap()["error"]["causes"]);
    seen
}

/// Writes a key through one machine. Returns it with the cluster that has acknowledged it.
fn write_key(machines: &RealMachines, machine: usize) -> Option<(String, Json)> {
    let key = format!("written/{}", std::time::UNIX_EPOCH.elapsed().unwrap().as_nanos());
    let output = machines.run_etcdctl(machine, &format!("put {key} 1 -w json --command-timeout=1s"));
    Some((key, output.stdout.parse::<Json>().ok()?["header"]["cluster_id"].take()))
}

/// Writes through each machine during some work. Then checks that one cluster has all these keys, but for those of a
/// replaced one.
pub(super) fn check_writes_during<T>(machines: &RealMachines, replaced: &Json, work: impl FnOnce() -> T) -> T {
    let (done, written) = std::thread::scope(|scope| {
        let start_writer = |machine| {
            let (running, ended) = channel::<()>();
            let goes_on =
                move |_: &u32| ended.recv_timeout(Duration::from_millis(700)) == Err(RecvTimeoutError::Timeout);
            let write =
                move || (0..2_000).take_while(goes_on).filter_map(|_| write_key(machines, machine)).collect::<Vec<_>>();
            (running, scope.spawn(write))
        };
        let (running, writers): (Vec<_>, Vec<_>) = MACHINES.into_iter().map(start_writer).unzip();
        let done = work();
        drop(running);
        (done, writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect::<Vec<_>>())
    });
    machines.wait_for_one_cluster();
    for machine in MACHINES {
        let keys = machines.run_etcdctl(machine, "get --prefix written/ --keys-only --command-timeout=30s");
        let lost: Vec<_> =
            written.iter().filter(|(key, cluster)| cluster != replaced && !keys.stdout.contains(key)).collect();
        assert!(lost.is_empty(), "infra{machine} lacks {lost:?}: {}", keys.stderr);
    }
    done
}

/// Checks in a machine's journal that its etcd has never begun a cluster of one.
fn check_nothing_bootstrapped(machines: &RealMachines, machine: usize) {
    let bootstrapped = format!(
        r#"starting an etcd server.*"member-initialized":false.*"initial-cluster":"infra{machine}=[^,]*","initial-cluster-state":"new""#
    );
    machines.run_shell(machine, &format!("! journalctl -o cat -u etcd | grep '{bootstrapped}'"));
}

/// Resumes the last change. A power cut may have corrupt the data of the new member; then the error names the command
/// that removes it.
fn resume_change(machines: &RealMachines) {
    let id = machines.read_result("change list")[0]["id"].take();
    let resume = || machines.run_etcdsh(&format!("change resume {}", id.as_str().unwrap()));
    let mut output = resume();
    if let Some(command) = output.stderr.split('`').find(|part| part.starts_with("etcdsh member remove ")) {
        eprintln!("  {command}");
        machines.run_etcdsh(command.trim_start_matches("etcdsh")).parse_json();
        output = resume();
    }
    assert!(output.status.success(), "{output:?}");
}

/// After a power cut right after it has joined, a member of etcd 3.6 may panic at each start. No other failure is
/// repaired here.
fn recover_lost_member(machines: &RealMachines, machine: usize) {
    let has_panicked = wait_until("the member serves, or has panicked", || {
        let read = machines.run_etcdctl(machine, "get key --command-timeout=2s");
        let search = "journalctl -q -o cat -n 100 -u etcd | grep -q 'failed to update; member unknown'";
        let has_panicked = !read.status.success() && machines.try_shell(machine, search).status.success();
        if read.status.success() || has_panicked { Ok(has_panicked) } else { Err(read.stderr) }
    });
    if has_panicked {
        eprintln!("  cluster recover: {}", machines.run_etcdsh("cluster recover").parse_json()["summary"]);
    }
}

/// Runs a change with a fault, and resumes it.
fn interrupt_and_resume(machines: &RealMachines, case: FaultCase<'_>, operation: &str, args: &Json) {
    check_writes_during(machines, &Json::Null, || {
        let seen = run_with_fault(machines, case, operation, args);
        if seen.last().unwrap()["report"].is_null() {
            resume_change(machines);
        }
        if matches!(case.0, PowerCut | LongPowerCut) {
            recover_lost_member(machines, case.1);
        }
        check_nothing_bootstrapped(machines, case.1);
    })
}

/// Boots machines whose etcd would bootstrap a cluster if it started without data.
fn boot_machines(version: &str) -> RealMachines {
    let machines = RealMachines::boot(version);
    machines.remove_initial_cluster();
    machines
}

fn remove_old_data(machines: &RealMachines, machine: usize) {
    machines.run_shell(machine, "rm -rf /var/lib/etcd/member.aside-*");
}

fn interrupt_replacement(machines: &RealMachines, case @ (_, machine, ..): FaultCase<'_>) {
    let old = machines.wait_for_one_cluster()[machine - 1];
    if case.2 == "acted move_leader" {
        machines.run_etcdsh(&format!("leader move infra{machine}")).parse_json();
    }
    let args = json!({ "member": format!("infra{machine}"), "allow": ["member_healthy"], "wait": "30s" });
    interrupt_and_resume(machines, case, "member replace", &args);
    assert!(!machines.wait_for_one_cluster().contains(&old));
    assert_eq!(machines.run_etcdctl(machine, "member list").stdout.lines().count(), 3);
}

#[test]
fn power_cut_of_a_member_without_data_bootstraps_no_cluster() {
    let machines = boot_machines("3.6");
    interrupt_replacement(&machines, (PowerCut, 3, "acted set_data_aside", 1));
}

#[test]
#[ignore = "slow"]
fn unit_with_cluster_flags_joins_unedited() {
    let machines = RealMachines::boot("3.5");
    let read_unit = || machines.run_shell(3, "systemctl cat etcd");
    let unit = read_unit();
    assert!(unit.contains("--initial-cluster="), "{unit}");

    machines.run_shell(3, "systemctl stop etcd; rm -r /var/lib/etcd/member; systemctl start --no-block etcd");
    let report = check_writes_during(&machines, &Json::Null, || machines.run_etcdsh("cluster recover").parse_json());
    assert!(get_column(&report["steps"], "step").contains(&&json!("write_join_wal")), "{report:#}");
    assert_eq!(read_unit(), unit);

    // The first member of a cluster that has grown lists only itself, so its flags do not keep it from bootstrapping.
    machines.run_shell(
        3,
        "sed -i 's|infra1=[^,]*,infra2=[^,]*,||' /etc/systemd/system/etcd.service; sync; systemctl daemon-reload",
    );
    let unit = read_unit();
    assert!(unit.contains("--initial-cluster=infra3="), "{unit}");
    interrupt_replacement(&machines, (PowerCut, 3, "acted add_member", 1));
    assert_eq!(read_unit(), unit);

    machines.reboot(3);
    machines.wait_for_one_cluster();
}

#[test]
#[ignore = "slow"]
fn interrupted_replacements_finish() {
    let machines = boot_machines("3.6");
    let chosen = [(Reboot, 2, "acted add_member", 1)];
    let steps = "save_snapshot move_leader stop_member remove_member set_data_aside add_member start_member promote_member compare_hashes await_healthy";
    let kinds: Vec<_> = steps.split(' ').map(|step| format!("acted {step}")).collect();
    run_cases(&kinds.iter().map(|kind| (kind.as_str(), 1)).collect::<Vec<_>>(), &chosen, |case @ (_, machine, ..)| {
        interrupt_replacement(&machines, case);
        remove_old_data(&machines, machine);
        // The settings of this replacement must not protect the next one.
        machines.run_shell(machine, "rm -rf /etc/systemd/system/etcd.service.d /run/systemd/system/etcd.service.d");
        machines.remove_initial_cluster();
    });
    let args = json!({ "member": "infra1", "allow": ["member_healthy"] });
    run_with_fault(&machines, (Kill, 1, "outcome promote_member", 1), "member replace", &args);
    machines.run_shell(1, "systemctl stop etcd; head -c 99999 /dev/urandom >/var/lib/etcd/member/snap/db");
    resume_change(&machines);
    machines.wait_for_one_cluster();
}

#[test]
#[ignore = "slow"]
fn interrupted_restarts_finish() {
    let machines = boot_machines("3.7");
    run_cases(
        &[1, 2, 3, 4, 5, 6, 7, 8].map(|at| ("step,outcome", at)),
        &[(PowerCut, 2, "acted restart_member", 2)],
        |case| {
            let read_starts =
                || MACHINES.map(|machine| machines.run_shell(machine, "systemctl show -p InvocationID etcd"));
            let before = read_starts();
            interrupt_and_resume(&machines, case, "rolling-restart", &json!({ "settle": "0s", "wait": "30s" }));
            assert!(read_starts().iter().all(|start| !before.contains(start)));
        },
    );
}

#[test]
#[ignore = "slow"]
fn interrupted_restores_finish() {
    let machines = boot_machines("3.5");
    let restore = |case: FaultCase<'_>, before_resume: &dyn Fn()| {
        let (kept, old) = wait_until("a key is written", || write_key(&machines, 1).ok_or_else(String::new));
        let _ = std::fs::remove_file(machines.home.path().join("s.db"));
        machines.run_etcdsh("snapshot save s.db --member infra1").parse_json();
        check_writes_during(&machines, &old, || {
            let args = json!({ "file": "s.db", "allow": ["cluster_serves"] });
            let seen = run_with_fault(&machines, case, "restore cluster", &args);
            let result = seen.last().unwrap();
            assert!(!result["error"]["help"].to_string().contains("change resume"), "{result}");
            before_resume();
            if result["report"].is_null() {
                let token = find_value(seen[0]["step"].as_str().unwrap(), "initial_cluster_token").unwrap();
                let line = format!("restore cluster s.db --allow cluster_serves --initial-cluster-token {token}");
                machines.run_etcdsh(&line).parse_json();
            }
        });
        let found = machines.run_etcdctl(case.1, &format!("get {kept} -w json")).parse_json();
        assert!(found["count"] == 1 && found["header"]["cluster_id"] != old, "{found}");
        check_nothing_bootstrapped(&machines, case.1);
        MACHINES.into_iter().for_each(|machine| remove_old_data(&machines, machine));
    };
    // The power fails when the old data are renamed, and the new ones are not.
    let mv =
        r#"printf '#!/bin/sh\ncase $* in *.member.etcdsh-*) exit 1 ;; esac\nexec /usr/bin/mv "$@"\n' >mv; chmod +x mv"#;
    machines.run_shell(3, &format!("cd /usr/local/bin; {mv}"));
    restore((Reboot, 3, "step", 2), &|| {
        machines.cut_power(3);
        machines.power_on(3);
        machines.run_shell(3, "rm /usr/local/bin/mv; systemctl start etcd || true; test ! -e /var/lib/etcd/member");
    });
    run_cases(&[1, 2, 3, 4, 5, 6].map(|at| ("step", at)), &[(PowerCut, 1, "step", 5)], |case| restore(case, &|| {}));
}
