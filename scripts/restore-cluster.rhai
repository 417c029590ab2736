#!/usr/bin/env -S etcdsh run --allow restore
//! Restores a lost cluster from a backup, on all its hosts. Stops the remaining members, archives their data
//! directories, installs the new data directories, starts all members and compares their data.
//!
//! When to use: quorum or the data is permanently lost. If only one member is down, use recover-member.rhai. A restore
//!   loses all writes since the backup, so a cluster that still serves requests is refused unless you pass --allow
//!   cluster_serves. The other values for --allow are member_answers, newer_data and other_cluster.
//! Command: etcdsh run --allow restore --profile NAME scripts/restore-cluster.rhai BACKUP [--at TIME] [--revision N]
//!   [--cluster ID] [--initial-cluster NAME=URL,NAME=URL] [--token TOKEN] [--allow CODE,CODE] [--bump-revision COUNT]
//!   [--target-version VERSION] [--skip-hash-check] [--scrub-alarms] [--dry-run]
//! BACKUP is a snapshot file, or a backup location whose newest recoverable state is restored. With the change log of a
//! continuous backup, --at and --revision select an exact state. Without one, --at selects the newest backup from that
//! time or earlier. --cluster selects the cluster if the location has backups of several. With --skip-hash-check, BACKUP
//! can be a file without a SHA-256, or the data directory of a stopped member, such as one that a restore has archived.
//! If hosts are lost or new, list the members with --initial-cluster. If clients have seen higher revisions than the
//! plan assumes, raise the revision with --bump-revision.
//! Requires: `hosts` in the profile, to access the members' hosts (docs/guides/hosts.md).
//! To resume an interrupted restore, repeat the command with the --token that the error shows. Test the backup first
//! with drill.rhai.

// BASE@TIME and BASE@rREVISION name one state, like a file.
fn names_state(path) {
    path.regex_match(`(\.(db|age)@|@r\d+$|@\d\d\d\d-\d\d-\d\dT)[^/]*$`)
}

fn last_revision(backup) {
    backup.restorable_revision ?? backup.revision
}

// Names the last state that a backup restores. For a base snapshot, that is the end of its change log.
fn name_last_state(backup) {
    if last_revision(backup) > backup.revision { `${backup.path}@r${backup.restorable_revision}` } else { backup.path }
}

let params = options(["backup"], #{ at: (), revision: (), cluster: (), initial_cluster: (), token: (), allow: (), bump_revision: (), target_version: (), skip_hash_check: false, scrub_alarms: false, dry_run: false });
let file = params.backup;
let at = params.at;
let revision = if params.revision == () { () } else { params.revision.parse_int() };
let backups = ();
if !params.skip_hash_check && !names_state(file) {
    try {
        // The newest valid backup of each cluster. Without --at, the highest possible revision includes all backups.
        backups = etcd.backup_list(file, if at == () { #{ revision: 9223372036854775807, check: true } } else { #{ at: at, check: true } });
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
    // The list is sorted newest first.
    let all = etcd.backup_list(file).filter(|row| row.verified && row.error == ());
    // The base snapshots whose change log contains the revision, or continues after the newest backup.
    let bases = [];
    for backup in newest {
        for row in all {
            if row.cluster_id != backup.cluster_id || row.restorable_to == () {
                continue;
            }
            let has_revision = revision != () && row.revision <= revision && revision <= row.restorable_revision;
            if has_revision || (revision == () && row.time <= backup.time && backup.time <= row.restorable_to) {
                bases.push(row);
            }
        }
    }
    if params.cluster == () && (revision != () || !bases.is_empty()) {
        // The restore selects the history in the backup location, and refuses if there are several.
        print(if bases.is_empty() { file } else { `${file}, with its change log` });
    } else if newest.len() > 1 {
        let ids = newest.map(|row| "\n" + `--cluster ${row.cluster_id}: newest backup from ${row.time}, revision ${row.revision}`).join("");
        throw `${file} has backups of several clusters; select one with --cluster. A restored cluster has a new ID, so its newest backups are under that ID:${ids}`;
    } else if revision != () && bases.is_empty() {
        throw `no change log of cluster ${params.cluster} in ${file} contains revision ${revision}`;
    } else {
        let chosen = if bases.is_empty() { newest[0] } else { bases[0] };
        if at == () && revision == () {
            // A cluster that lost its data and started empty has backups too. Restoring those would not recover the lost data.
            let last = last_revision(chosen);
            let older = all.extract(all.index_of(|row| row.path == chosen.path)).filter(|row| row.cluster_id == chosen.cluster_id);
            let highest = older.reduce(|highest, row| if last_revision(row) > last_revision(highest) { row } else { highest }, chosen);
            if last_revision(highest) > last {
                throw `the newest backup has revision ${last}, but an older backup has revision ${last_revision(highest)}; pass the one to restore:` + "\n" + name_last_state(chosen) + "\n" + name_last_state(highest);
            }
        }
        // It may also have passed its old revision since.
        let other = all.find(|row| row.cluster_id == chosen.cluster_id && row.history_id != chosen.history_id && (at == () || row.time < chosen.time));
        if other != () {
            throw `${file} has several histories of cluster ${chosen.cluster_id}, as after a loss of data or a restore; pass the one to restore:` + "\n" + name_last_state(chosen) + "\n" + name_last_state(other);
        }
        print(`${chosen.path}, saved at ${chosen.time}, revision ${chosen.revision}${if bases.is_empty() { "" } else { ", with its change log" }}`);
        file = if at == () && revision == () { name_last_state(chosen) } else { chosen.path };
        if bases.is_empty() {
            at = ();
        }
    }
}
let restore_options = #{ hosts: true, dry_run: params.dry_run, scrub_alarms: params.scrub_alarms, skip_hash_check: params.skip_hash_check };
if at != () {
    restore_options.at = at;
}
if revision != () {
    restore_options.revision = revision;
}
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
if plan.moment != () {
    print(`recovery target: ${plan.moment}`);
}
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
