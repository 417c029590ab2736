#!/usr/bin/env nu
# Tests the newest recoverable state of a backup location, including its change log, by restoring it in a temporary
# cluster. If the location has several histories, the newest state of each is tested. Exits with code 0 only if
# the restored data matches the backup.
#
# When to use: on a schedule, for example every night after a backup. Before an upgrade, run the script with --etcd and
#   the new version. Only a restore proves that a backup works. The printed time is how long a recovery takes on this
#   host.
# Requires: the plugin, the etcd binary on this host (ETCDSH_ETCD_DIR, or `cargo xtask setup`), and disk space for one
#   copy of the data per member.
# No existing cluster is contacted, so the script can run on another host, on a copy of the backups. The temporary
# cluster is always removed.

# Distinguishes a snapshot file from a backup location, including in object storage.
def is-file [location: string]: nothing -> bool {
    # BASE@TIME and BASE@rREVISION name one state, like a file.
    if $location =~ '(\.(db|age)@|@r\d+$|@\d{4}-\d\d-\d\dT)[^/]*$' { return true }
    if $location !~ '^s3:/' { return (($location | path expand | path type) == file) }
    try { etcd backup list $location; false } catch {|error| $error.debug =~ 'etcd::not_a_folder' }
}

# Lists the states that the valid backups restore, newest first. A base snapshot also restores the end of its change log.
def list-states [location: string]: nothing -> table {
    let backups = etcd backup list $location | where verified and error == null
    let ends = $backups | where {|row| ($row.restorable_revision | default 0) > $row.revision } | each {|row|
        $row | merge {path: $"($row.path)@r($row.restorable_revision)", time: $row.restorable_to, revision: $row.restorable_revision}
    }
    $ends | uniq-by history_id time | append $backups | sort-by --custom {|a, b| $a.time > $b.time }
}

def main [
    folder: path # Directory or s3:// URL that scripts/backup.nu writes to, or a snapshot file.
    --at: datetime # Test the state at this time, from the change log of a continuous backup.
    --revision: int # Test this revision, from the change log of a continuous backup.
    --etcd: string # etcd version, such as 3.6, or the path of a binary. The default is the minor version of the backup.
    --members: int = 1 # Number of members in the temporary cluster.
    --wait: duration = 2min # Time limit for the members to become healthy.
    --dry-run # Show which backup would be tested, without starting anything.
]: nothing -> nothing {
    let location = $folder
    let newest = if $at != null or $revision != null or (is-file $location) {
        [{path: $location}]
    } else {
        list-states $location | uniq-by cluster_id history_id
    }
    if ($newest | is-empty) {
        let other_files = etcd backup list $location --others
        if ($other_files | all {|row| $row.cluster_id == null and $row.error == null }) and ($other_files | is-not-empty) {
            error make {msg: $"no backup in ($location) was made by `etcd backup run`; pass a snapshot file instead:\n($other_files.0.path)"}
        }
        error make {msg: $"there is no verified backup in ($location)"}
    }
    let results = $newest | each {|backup|
        print (if "time" in $backup { $"($backup.path), saved at ($backup.time), revision ($backup.revision)" } else { $backup.path })
        if $dry_run { return true }
        try {
            let drill = etcd snapshot drill $backup.path --at $at --revision $revision --etcd $etcd --members $members --wait $wait
            for check in $drill.checks {
                print $"  (if $check.ok { 'ok' } else { 'FAILED' }) ($check.check): expected ($check.expected), found ($check.found)"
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
