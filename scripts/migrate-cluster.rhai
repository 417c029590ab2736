#!/usr/bin/env -S etcdsh run --allow membership,exec
//! Moves a cluster to new hosts without downtime, one member at a time.
//!
//! When to use: to replace the hardware of a healthy cluster.
//! Command: etcdsh run --allow membership,exec --profile NAME scripts/migrate-cluster.rhai PLAN [--dry-run]
//! Each line of the file PLAN has an old member, a new one, and its peer URL: infra1 new1 https://10.0.1.1:2380
//! A new member joins as a learner, and is promoted before the old one is removed. A host that is not under `hosts` in the profile
//! must have the name of its member for ssh. On each new host, the etcd service must be configured, and have no data. After an
//! interruption, run the script again. At the end, put the new endpoints into your clients.
//! With `hosts`, the script also archives the old data, and updates the profile. Without it, or with --settings-file, --start or
//! --stop, the new etcd service must read the settings file, and you update the profile yourself.
import "lib/steps" as steps;

let params = options(["plan"], #{
    settings_file: "/etc/etcd/join.env", // File on a new host that gets the start settings, as environment variables.
    start: "systemctl start --no-block etcd", // Command that starts etcd.
    stop: "systemctl disable --now etcd", // Command that stops etcd for good.
    wait: "30min", // Time limit for a new member to copy the data.
    dry_run: false, // Show the steps, and change nothing.
});

let moves = read_file(params.plan).split("\n").map(|line| line.regex_find_all(`\S+`)).filter(|words| !words.is_empty());
let members = etcd.member_list();
let seen = [];
for words in moves {
    if words.len() != 3 {
        throw `expected an old member, a new name and a peer URL, but found: ${words.join(" ")}`;
    }
    for word in words {
        if word in seen {
            throw `the plan has ${word} twice`;
        }
        seen.push(word);
    }
    if !members.some(|member| member.name == words[0] || words[2] in member.peer_urls) {
        throw `there is no member named ${words[0]}`;
    }
    if members.some(|member| words[2] in member.peer_urls && member.name != words[1] && member.status != "unstarted") {
        throw `another member has the peer URL ${words[2]}`;
    }
    // An interrupted move leaves one voter too many.
    let voters = members.filter(|member| !member.is_learner).map(|member| member.name);
    if words[0] in voters && words[1] in voters && voters.len() % 2 == 1 {
        throw `${words[1]} is a voter already; if it is meant to replace ${words[0]}, run: etcdsh member remove ${words[0]}`;
    }
}

let has_own_commands = params.settings_file != "/etc/etcd/join.env"
    || params.start != "systemctl start --no-block etcd"
    || params.stop != "systemctl disable --now etcd";

// The old member goes after its successor has a vote, so even a cluster of one or two keeps its size.
for words in moves {
    let old = words[0];
    let name = words[1];
    // A member has no name until it has started, so the URL identifies it.
    let url = words[2];

    // After a finished move, the profile has only the new host.
    let is_member = members.some(|member| member.name == old);
    if !has_own_commands && (steps::has_host(old) || !is_member && steps::has_host(name)) {
        let ssh = if steps::has_host(name) { () } else { name };
        steps::show_plan(etcd.member_add(name, #{ peer_urls: [url], start: true, ssh: ssh, wait: params.wait }));
        steps::show_plan(etcd.member_remove(old, #{ retire: true, if_exists: true, allow: ["member_healthy"] }));
        if !params.dry_run {
            print(`${name} has replaced ${old}`);
        }
        continue;
    }

    let joined = etcd.member_list().find(|member| url in member.peer_urls);
    if joined == () || joined.status == "unstarted" {
        let start = steps::show_plan(etcd.member_add(name, #{ peer_urls: [url] })).start;
        let settings = "";
        for variable in start.keys() {
            settings += `${variable}=${start[variable]}` + "\n";
        }
        steps::change_host(name, `tee ${params.settings_file}`, settings);
        steps::change_host(name, params.start);
    }
    if params.dry_run {
        print(`then ${name} would be promoted, and ${old} would be removed`);
    } else {
        if joined == () || joined.is_learner {
            wait_until(|| etcd.health().some(|row| row.name == name && row.reachable), params.wait);
            etcd.member_promote(url, #{ wait: params.wait });
        }
        if etcd.member_list().some(|member| member.name == old) {
            etcd.member_remove(old, #{ allow: ["member_healthy"] });
        }
        print(`${name} has replaced ${old}`);
    }
    steps::change_host(old, params.stop);
}
print(table(etcd.member_list(), ["name", "role", "client_url"]));
