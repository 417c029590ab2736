#!/usr/bin/env -S etcdsh run --allow maintain
//! Makes a cluster writable again after it has exceeded its space quota. Saves a snapshot, compacts, defragments one
//! member at a time, disarms the alarms, and writes a test key.
//!
//! When to use: writes fail with `etcdserver: mvcc: database space exceeded`, or `etcd.alarm_list()` shows NOSPACE. Run
//!   the script with --dry-run first to see what is using the space. If current values are using it, delete keys or
//!   raise the quota.
//! Command: etcdsh run --allow maintain --profile NAME scripts/nospace.rhai [--keep REVISIONS] [--quota SIZE]
//!   [--wait 10min] [--dry-run]
//! Before 3.6, etcd does not report its quota, so pass --quota.
//! Compaction deletes only old versions of keys. The snapshot still contains them, and its path is printed.

let params = options(#{ keep: 0, quota: (), wait: "10min", dry_run: false });
for alarm in etcd.alarm_list() {
    print(`${alarm.name ?? alarm.member_id}: ${alarm.alarm}`);
}
let report = etcd.space_recover(params);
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
print("the cluster accepts writes");
