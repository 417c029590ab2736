#!/usr/bin/env -S etcdsh run --allow snapshot
//! Saves a verified snapshot to a directory or to s3://BUCKET/PREFIX, and deletes expired backups.
//!
//! When to use: on a schedule, for example every hour, and before every manual change to a cluster. Afterwards, copy
//!   the directory to another host. Test a restore regularly (scripts/drill.rhai).
//! Command: etcdsh run --allow snapshot --profile NAME scripts/backup.rhai LOCATION [--keep-last 3] [--keep-hourly 24]
//!   [--keep-daily 7] [--keep-weekly 5] [--keep-monthly 12] [--dry-run]
//! Each backup has a JSON metadata file next to it. A backup contains every secret in the cluster, so it is readable
//! only by its owner.
//! The last backup in each period is kept; periods without a backup are not counted. The newest verified backup is
//! never deleted. If all --keep options are 0, no backup is deleted.
//! Exits with code 3 if the cluster seems to have lost data, or if its members differ.

let rules = #{ keep_last: 3, keep_hourly: 24, keep_daily: 7, keep_weekly: 5, keep_monthly: 12, dry_run: false };
let params = options(["folder"], rules);
let report = etcd.backup_run(params);
let saved = report.saved;
if saved != () {
    print(saved.path);
    print(`size ${saved.size}, revision ${saved.revision}, from ${saved.member}`);
    print(`sha256 ${saved.file_sha256}`);
}
for row in report.removed {
    print(`${if params.dry_run { "would be removed" } else { "removed" }}: ${row.path}`);
}
for row in report.kept.filter(|row| row.error != ()) {
    debug(`warning: ${row.path} is not counted as a backup: ${row.error}`);
}
print(`backups of this cluster in the backup location: ${report.kept.filter(|row| row.error == ()).len}`);
if params.dry_run {
    print("dry run: nothing was saved");
}
if report.verdict != "done" {
    exit(3);
}
