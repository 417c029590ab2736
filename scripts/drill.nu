#!/usr/bin/env nu
# Tests a restore of the newest verified backup in a folder, in a temporary cluster. If the folder has backups of several clusters,
# one of each is tested. Exits 0 only if the restored data match the backup.
#
# When: on a schedule, for example every night after a backup. Before an upgrade, run it with --etcd and the new version.
#   Only a restore proves a backup. The printed time is how long a recovery takes on this machine.
# Needs: the plugin, the etcd binary on this machine (ETCDSH_ETCD_DIR, or `cargo xtask setup`), and disk space for a copy of the data
#   for each member. No existing cluster is contacted, so the script can run on another machine, on a copy of the folder.
# The temporary cluster is always removed.

# Tells a snapshot from a folder of backups, also in a store.
def is-file [place: string]: nothing -> bool {
    if $place !~ '^s3:/' { return (($place | path expand | path type) == file) }
    try { etcd backup list $place; false } catch {|error| ($error.details.code? | default '') ends-with not_a_folder }
}

def main [
    folder: path # Backup folder or s3:// address of scripts/backup.nu, or a snapshot file.
    --etcd: string # etcd version such as 3.6, or a path; by default the minor version of the backup.
    --members: int = 1 # Number of members in the temporary cluster.
    --wait: duration = 2min # Time limit for the members to start serving.
    --dry-run # Show which backup would be tested; start nothing.
]: nothing -> nothing {
    let newest = if (is-file $folder) {
        [{path: $folder}]
    } else {
        # The list begins with the newest.
        etcd backup list $folder | where verified and error == null | uniq-by cluster_id
    }
    if ($newest | is-empty) {
        let other_files = etcd backup list $folder --others
        if ($other_files | all {|row| $row.cluster_id == null and $row.error == null }) and ($other_files | is-not-empty) {
            error make {msg: $"no backup in ($folder) was made by `etcd backup run`; pass a snapshot file instead:\n($other_files.0.path)"}
        }
        error make {msg: $"there is no verified backup in ($folder)"}
    }
    let results = $newest | each {|backup|
        print (if "time" in $backup { $"($backup.path), of ($backup.time), revision ($backup.revision)" } else { $backup.path })
        if $dry_run { return true }
        try {
            let drill = etcd snapshot drill $backup.path --etcd $etcd --members $members --wait $wait
            for check in $drill.checks {
                print $"  (if $check.ok { 'ok' } else { 'WRONG' }) ($check.check): expected ($check.expected), found ($check.found)"
            }
            print $"  etcd ($drill.etcd) served the data after ($drill.recovery)"
            $drill.ok
        } catch {|error|
            # A failure does not stop the tests of other clusters' backups.
            print --stderr $"error: ($backup.path): ($error.rendered)"
            false
        }
    }
    let all_ok = $results | all {|ok| $ok }
    if $dry_run {
        print "dry run: nothing was started"
    } else if $all_ok {
        print "the restore test passed"
    } else {
        print "the restore test FAILED"
        exit 1
    }
}
