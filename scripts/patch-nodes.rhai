#!/usr/bin/env -S etcdsh run --allow maintain,exec
//! Drains, upgrades and reboots the host of each member, one at a time, the leader last.
//!
//! When to use: to install updates of the operating system on the control plane nodes of Kubernetes.
//! Command: etcdsh run --allow maintain,exec --profile NAME scripts/patch-nodes.rhai [--members infra1,infra2] [--dry-run]
//! The script reaches the hosts through `hosts` in the profile, and waits for the new boot ID of each; run it on another host.
//! For kubectl, and without `hosts` for ssh, the names of the members must be the names of their nodes. The script stops at the
//! first failure, and uncordons the node also after an error, Ctrl-C or SIGTERM.
import "lib/steps" as steps;

let params = options(#{
    members: "", // Members to patch, separated by commas; all by default.
    upgrade: "env DEBIAN_FRONTEND=noninteractive apt-get -y -o Dpkg::Options::=--force-confold upgrade", // Command that installs the updates.
    reboot: "systemd-run --on-active=2 systemctl reboot", // Command that reboots the host. It must return before the reboot.
    no_drain: false, // Do not drain the nodes; for hosts outside of Kubernetes.
    settle: "30s", // Time that a member must be healthy before the next one is patched.
    wait: "15min", // Time limit for each reboot.
    dry_run: false, // Show the steps, and change nothing.
});

let members = etcd.member_list().sort_by("is_leader").map(|member| member.name);
let chosen = params.members.split(",").filter(|name| name != "");
for name in chosen {
    if name !in members {
        throw `there is no member named ${name}`;
    }
}

let cordoned = ();
defer(|| if cordoned != () { run(["kubectl", "uncordon", "--", cordoned], #{ live: true }) });
let upgrade = |member| steps::change_host(member.name, params.upgrade);
let patch = |member| {
    upgrade.call(member);
    steps::change_host(member.name, params.reboot);
};

for name in members.filter(|name| chosen.is_empty() || name in chosen) {
    let restart = #{ members: [name], settle: params.settle, wait: params.wait };
    // A reboot command of your own takes the place of etcdsh's.
    if steps::has_host(name) && params.reboot == "systemd-run --on-active=2 systemctl reboot" {
        restart.before = upgrade;
        restart.reboot = true;
    } else {
        restart.restart = patch;
    }

    // No node is drained whose restart would be refused.
    steps::show_plan(etcd.rolling_restart(restart + #{ dry_run: true }));
    if !params.no_drain {
        cordoned = name;
        run(["kubectl", "drain", "--ignore-daemonsets", "--", name], #{ live: true });
    }
    // An upgrade can restart etcd, so it is part of the guarded step.
    if params.dry_run {
        patch.call(#{ name: name });
    } else {
        etcd.rolling_restart(restart);
        print(`${name} is patched`);
    }
    if !params.no_drain {
        run(["kubectl", "uncordon", "--", name], #{ live: true });
        cordoned = ();
    }
}
