#!/usr/bin/env -S etcdsh run --allow sandbox
//! Tests a restore of the newest verified backup in a folder, in a temporary cluster. If the folder has backups of several clusters,
//! one of each is tested. Exits 0 only if the restored data match the backup.
//!
//! When: on a schedule, for example every night after a backup. Before an upgrade, run it with --etcd and the new version.
//! Only a restore proves a backup. The printed time is how long a recovery takes on this machine.
//! Use: etcdsh run --allow sandbox scripts/drill.rhai FOLDER [--etcd 3.6] [--members 1] [--wait 2min] [--dry-run]
//! FOLDER is a backup folder or s3:// address of scripts/backup.rhai, or a snapshot file.
//! The script needs the etcd binary on this machine (ETCDSH_ETCD_DIR, or `cargo xtask setup`), and disk space for a copy of the data
//! for each member. No existing cluster is contacted, so it can run on another machine, on a copy of the folder. The temporary
//! cluster is always removed.

let params = options(["folder"], #{ etcd: (), members: 1, wait: "2min", dry_run: false });
let folder = params.remove("folder");
let dry_run = params.remove("dry_run");
let newest = #{};
let backups = [];
try {
    backups = etcd.backup_list(folder);
} catch (error) {
    if error.code != "not_a_folder" {
        throw error;
    }
    newest[""] = #{ path: folder };
}
// The list begins with the newest.
for row in backups {
    if row.verified && row.error == () && !newest.contains(row.cluster_id) {
        newest[row.cluster_id] = row;
    }
}
if newest.is_empty() {
    let other_files = etcd.backup_list(folder, #{ others: true });
    if !other_files.is_empty() && other_files.all(|row| row.cluster_id == () && row.error == ()) {
        throw `no backup in ${folder} was made by etcd.backup_run(); pass a snapshot file instead:` + "\n" + other_files[0].path;
    }
    throw `there is no verified backup in ${folder}`;
}
let all_ok = true;
for backup in newest.values() {
    print(if "time" in backup { `${backup.path}, of ${backup.time}, revision ${backup.revision}` } else { backup.path });
    if dry_run {
        continue;
    }
    params.file = backup.path;
    try {
        let drill = etcd.snapshot_drill(params);
        for check in drill.checks {
            print(`  ${if check.ok { "ok" } else { "WRONG" }} ${check.check}: expected ${check.expected}, found ${check.found}`);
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
if dry_run {
    print("dry run: nothing was started");
} else if all_ok {
    print("the restore test passed");
} else {
    print("the restore test FAILED");
    exit(1);
}
