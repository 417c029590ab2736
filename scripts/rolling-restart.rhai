#!/usr/bin/env -S etcdsh run --allow maintain,exec
//! Restarts the members, or reboots their machines, one at a time, leader last.
//!
//! When: after a change of etcd's settings, certificates or binary, or to reboot the machines.
//! Use: etcdsh run --allow maintain,exec --profile NAME scripts/rolling-restart.rhai [--members infra1,infra2] [--settle 30s]
//!      [--wait 15min] [--dry-run] [COMMAND WORD…]
//! Members are restarted as `hosts` in the profile says (docs/hosts.md), or with the command, for example
//!   ssh {name} sudo systemd-run --on-active=2 systemctl reboot
//! The command runs without a shell. {name} and {member_id} stand for those of the member. If the command fails, the script stops.
//! A reboot must begin within --wait. After an interruption, `etcd.change_list()` shows the change, and `etcd.change_resume(…)`
//! resumes it.

/// Runs the command for a member and waits until it ends.
fn reboot(command, member) {
    // The name comes from the cluster and must not act as an option of the command.
    if member.name.starts_with("-") {
        throw `cannot pass the member name ${member.name} to a command, because it begins with -`;
    }
    let words = command.map(|word| {
        word.replace("{name}", member.name);
        word.replace("{member_id}", member.member_id);
        word
    });
    print(words.join(" "));
    let result = run(words);
    if !result.success {
        throw `${words[0]} ended with ${result.status}: ${result.stderr}`;
    }
}

let params = options(["command..."], #{ members: (), settle: "30s", wait: "15min", dry_run: false });
let command = params.remove("command");
if params.members != () {
    params.members = params.members.split(",").filter(|member| member != "");
}
let report = if command.is_empty() {
    etcd.rolling_restart(params)
} else {
    etcd.rolling_restart(|member| reboot(command, member), params)
};
if params.dry_run {
    for step in report.plan {
        print(`${step.number}. ${step.step} ${step.target}: ${step.reason}`);
    }
    if !report.ok {
        throw "it would be refused: " + report.refusals.map(|refusal| refusal.message).join("; ");
    }
    print("dry run: nothing was changed");
    exit(0);
}
for step in report.steps {
    print(`${step.step} ${step.target}: ${step.outcome}`);
}
print(`the cluster is ${report.after.verdict}`);
