#!/usr/bin/env -S etcdsh run --allow membership
//! Replaces an unhealthy member with a new one that has the same name and address, and archives the old data directory.
//!
//! When to use: one member is down or broken, and the others have quorum. `etcd.health()` shows the member and, if its
//!   log is readable, the cause.
//! Command: etcdsh run --allow membership --profile NAME scripts/recover-member.rhai infra2 [--wait 5min] [--dry-run]
//! Requires: `hosts` in the profile, to manage the members' processes (docs/guides/hosts.md). A sandbox's profile includes it.
//! No data is deleted; the new path of the old data directory is printed. After an interruption, `etcd.change_list()`
//! shows the change, and `etcd.change_resume(…)` resumes it. If `hosts` has `peer_urls`, as it does for a sandbox, you
//! can run this script again instead. Without `peer_urls`, the script cannot tell which member it removed.

let params = options(["member"], #{ wait: "5min", dry_run: false });
for row in etcd.health() {
    print(`${row.name ?? row.member_id}: ${row.role}, ${row.verdict} ${row.error ?? ""}`);
}
let report = etcd.member_replace(params);
if params.dry_run {
    for step in report.plan {
        print(`${step.number}. ${step.step} ${step.target}: ${step.reason}`);
    }
    print("dry run: nothing was changed");
    exit(0);
}
for step in report.steps {
    print(`${step.step} ${step.target}: ${step.outcome} ${step.detail}`);
}
print(`${params.member} is healthy`);
