#!/usr/bin/env -S etcdsh run --allow maintain,exec
//! Restarts the members, or reboots their hosts, one at a time, the leader last.
//!
//! When to use: after you change etcd's settings, certificates or binary, or to reboot the hosts.
//! Command: etcdsh run --allow maintain,exec --profile NAME scripts/rolling-restart.rhai [--members infra1,infra2]
//!   [--settle 30s] [--wait 15min] [--dry-run] [COMMAND ARGUMENT…]
//! Members are restarted through `hosts` in the profile (docs/guides/hosts.md), or with the given command, for example:
//!   ssh {name} sudo systemd-run --on-active=2 systemctl reboot
//! The command runs without a shell. {name} and {member_id} are replaced with the member's name and ID. If the command
//! fails, the script stops. A reboot must begin within --wait. After an interruption, `etcd.change_list()` shows the
//! change, and `etcd.change_resume(…)` resumes it.

/// Runs the command for a member and waits for it to exit.
fn reboot(command, member) {
    // The name comes from the cluster and must not be interpreted as an option of the command.
    if member.name.starts_with("-") {
        throw `cannot pass the member name ${member.name} to a command, because it begins with -`;
    }
    let words = command.map(|word| {
        word.replace("{name}", member.name);
        word.replace("{member_id}", member.member_id);
        word
    });
    print(words.join(" "));
    run(words);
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
    print("dry run: nothing was changed");
    exit(0);
}
for step in report.steps {
    print(`${step.step} ${step.target}: ${step.outcome}`);
}
print(`the cluster is ${report.after.verdict}`);
