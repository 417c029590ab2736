#!/usr/bin/env -S etcdsh run --allow maintain
//! Makes a cluster that exceeded its space quota writable again: saves a snapshot, compacts, defragments one member at a time, disarms
//! the alarms, and writes a key to prove it.
//!
//! When: writes fail with `etcdserver: mvcc: database space exceeded`, or `etcd.alarm_list()` shows NOSPACE. Run it with --dry-run
//! first: it shows what uses the space. If the newest values use it, delete keys or raise the quota.
//! Use: etcdsh run --allow maintain --profile NAME scripts/nospace.rhai [--keep REVISIONS] [--quota SIZE] [--wait 10min]
//!      [--dry-run]
//! Before 3.6, etcd does not report its quota: pass --quota. Compaction deletes only older versions of keys. The snapshot still has
//! them; its path is printed.

let params = options(#{ keep: 0, quota: (), wait: "10min", dry_run: false });
for alarm in etcd.alarm_list() {
    print(`${alarm.name ?? alarm.member_id}: ${alarm.alarm}`);
}
let report = etcd.space_recover(params);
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
    print(`${step.step} ${step.target}: ${step.outcome} ${step.detail}`);
}
print("the cluster accepts writes");
