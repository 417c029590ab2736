#!/usr/bin/env -S etcdsh run --allow sandbox
//! Tests the newest recoverable state of a backup location, including its change log, by restoring it in a temporary
//! cluster. If the location has several histories, the newest state of each is tested. Exits with code 0 only if
//! the restored data matches the backup.
//!
//! When to use: on a schedule, for example every night after a backup. Before an upgrade, run the script with --etcd
//!   and the new version. Only a restore proves that a backup works. The printed time is how long a recovery takes on
//!   this host.
//! Command: etcdsh run --allow sandbox scripts/drill.rhai LOCATION [--at TIME] [--revision N] [--etcd 3.6] [--members 1]
//!   [--wait 2min] [--dry-run]
//! LOCATION is a directory or s3:// URL that scripts/backup.rhai writes to, or a snapshot file. --at and --revision select
//! an earlier state from the change log of a continuous backup.
//! Requires: the etcd binary on this host (ETCDSH_ETCD_DIR, or `cargo xtask setup`), and disk space for one copy of the
//!   data per member.
//! No existing cluster is contacted, so the script can run on another host, on a copy of the backups. The temporary
//! cluster is always removed.

let params = options(["folder"], #{ at: (), revision: (), etcd: (), members: 1, wait: "2min", dry_run: false });
let location = params.remove("folder");
let dry_run = params.remove("dry_run");
params.revision = params.revision?.parse_int();

let is_newest = params.at == () && params.revision == ();
let backups = if is_newest { etcd.backup_list(location, #{ newest: true }) } else { [#{ path: location, time: (), error: () }] };
if backups.is_empty() {
    throw `there is no verified backup in ${location}`;
}

let newest_ok = true;
let all_ok = true;
for backup in backups {
    print(if backup.time != () { `${backup.path}, saved at ${backup.time}, revision ${backup.revision}` } else { backup.path });
    if backup.error != () {
        debug(`error: ${backup.error}`);
        newest_ok = false;
    }
    if dry_run {
        continue;
    }
    params.file = backup.path;
    try {
        let drill = etcd.snapshot_drill(params);
        for check in drill.checks {
            print(`  ${if check.ok { "ok" } else { "FAILED" }} ${check.check}: expected ${check.expected}, found ${check.found}`);
        }
        print(`  etcd ${drill.etcd} served the data after ${drill.recovery / 1000000} ms`);
        all_ok = all_ok && drill.ok;
    } catch (error) {
        // A failure does not stop the tests of other clusters' backups.
        debug(`error: ${backup.path}: ${error.message}; ${error.hint}`);
        for cause in error.causes {
            debug(`because: ${cause}`);
        }
        all_ok = false;
    }
}
if !newest_ok {
    print("the restore test FAILED: the newest backup cannot be read");
    exit(4);
} else if dry_run {
    print("dry run: nothing was started");
} else if all_ok {
    print("the restore test passed");
} else {
    print("the restore test FAILED");
    exit(1);
}
