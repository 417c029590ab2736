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

let params = options(["backup"], #{ at: (), revision: (), cluster: (), initial_cluster: (), token: (), allow: (), bump_revision: (), target_version: (), skip_hash_check: false, scrub_alarms: false, dry_run: false });
params.file = params.remove("backup");
params.initial_cluster_token = params.remove("token");
params.revision = params.revision?.parse_int();
params.bump_revision = params.bump_revision?.parse_int();
params.allow = params.allow?.split(",")?.map(|word| { word.trim(); word });

let plan = etcd.restore_cluster(params + #{ fall_back: !params.skip_hash_check });
print(plan.path);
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
