#!/usr/bin/env -S etcdsh run --allow restore
//! Restores a lost cluster from a backup, on all its hosts. Stops the remaining members, archives their data
//! directories, installs the new data directories, starts all members and compares their data.
//!
//! When to use: quorum or the data is permanently lost. If only one member is down, use recover-member.rhai. A restore
//!   loses all writes since the backup, so a cluster that still serves requests is refused unless you pass --allow
//!   cluster_serves. The other values for --allow are member_answers, newer_data and other_cluster.
//! Command: etcdsh run --allow restore --profile NAME scripts/restore-cluster.rhai BACKUP [--at TIME] [--cluster ID]
//!   [--initial-cluster NAME=URL,NAME=URL] [--token TOKEN] [--allow CODE,CODE] [--bump-revision COUNT]
//!   [--target-version VERSION] [--skip-hash-check] [--scrub-alarms] [--dry-run]
//! BACKUP is a snapshot file, or a backup location whose newest valid backup is restored. --at selects the newest
//! backup from that time or earlier, and --cluster selects the cluster if the location has backups of several. With
//! --skip-hash-check, BACKUP can be a file without a SHA-256, or the data directory of a stopped member, such as one
//! that a restore has archived.
//! If hosts are lost or new, list the members with --initial-cluster. If clients have seen higher revisions than the
//! plan assumes, raise the revision with --bump-revision.
//! Requires: `hosts` in the profile, to access the members' hosts (docs/hosts.md).
//! To resume an interrupted restore, repeat the command with the --token that the error shows. Test the backup first
//! with drill.rhai.

let params = options(["backup"], #{ at: (), cluster: (), initial_cluster: (), token: (), allow: (), bump_revision: (), target_version: (), skip_hash_check: false, scrub_alarms: false, dry_run: false });
let file = params.backup;
let backups = ();
if !params.skip_hash_check {
    try {
        // The newest valid backup of each cluster. Without --at, a time in the far future includes all backups.
        backups = etcd.backup_list(file, #{ at: if params.at == () { "2200-01-01" } else { params.at }, check: true });
    } catch (error) {
        if error.code != "not_a_folder" {
            throw error;
        }
    }
}
if backups != () {
    if backups.is_empty() {
        let other_files = etcd.backup_list(file, #{ others: true });
        if !other_files.is_empty() && other_files.all(|row| row.cluster_id == () && row.error == ()) {
            throw `no backup in ${file} was made by etcd.backup_run(); pass a snapshot file instead:` + "\n" + other_files[0].path;
        }
        throw `there is no valid backup in ${file}${if params.at == () { "" } else { ` from ${params.at} or earlier` }}`;
    }
    let newest = backups;
    if params.cluster != () {
        let cluster = params.cluster.to_lower();
        newest = backups.filter(|row| row.cluster_id == cluster);
        if newest.is_empty() {
            throw `there is no backup of cluster ${cluster} in ${file}, only of ${backups.map(|row| row.cluster_id)}`;
        }
    }
    if newest.len() > 1 {
        let ids = newest.map(|row| "\n" + `--cluster ${row.cluster_id}: newest backup from ${row.time}, revision ${row.revision}`).join("");
        throw `${file} has backups of several clusters; select one with --cluster. A restored cluster has a new ID, so its newest backups are under that ID:${ids}`;
    }
    newest = newest[0];
    if params.at == () {
        // A cluster that lost its data and started empty has backups too. Restoring those would not recover the lost data.
        let all = etcd.backup_list(file);
        let older = all.extract(all.index_of(|row| row.path == newest.path)).filter(|row| row.cluster_id == newest.cluster_id && row.verified && row.error == ());
        let highest = older.reduce(|highest, row| if row.revision > highest.revision { row } else { highest }, newest);
        if highest.revision > newest.revision {
            throw `the newest backup has revision ${newest.revision}, but an older backup has revision ${highest.revision}; pass the file to restore:` + "\n" + newest.path + "\n" + highest.path;
        }
    }
    file = newest.path;
    print(`${file}, saved at ${newest.time}, revision ${newest.revision}`);
}
let restore_options = #{ hosts: true, dry_run: params.dry_run, scrub_alarms: params.scrub_alarms, skip_hash_check: params.skip_hash_check };
if params.token != () {
    restore_options.initial_cluster_token = params.token;
}
if params.initial_cluster != () {
    restore_options.initial_cluster = params.initial_cluster;
}
if params.bump_revision != () {
    restore_options.bump_revision = params.bump_revision.parse_int();
}
if params.target_version != () {
    restore_options.target_version = params.target_version;
}
if params.allow != () {
    restore_options.allow = params.allow.split(",").map(|word| { word.trim(); word });
}
let plan = etcd.snapshot_restore_plan(file, restore_options);
print(`revision ${plan.snapshot_revision}, bumped by ${plan.bump_revision}`);
for member in plan.members {
    let aside = if member.data_dir_aside == () { "" } else { `, old data in ${member.data_dir_aside}` };
    print(`${member.name} at ${member.peer_urls[0]}: ${if member.outcome == () { "to be restored" } else { member.outcome }}${aside}`);
}
for text in plan.advice {
    print(`note: ${text}`);
}
if params.dry_run {
    print("dry run: nothing was changed");
    exit(0);
}
for check in plan.checks {
    print(`${switch check.ok { true => "ok", false => "FAILED", _ => "not compared" }} ${check.check}: expected ${check.expected}, found ${check.found}`);
}
if !plan.ok {
    exit(1);
}
print(`the cluster ${plan.cluster_id} is serving requests`);
