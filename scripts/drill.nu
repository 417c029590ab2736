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

def main [
    folder: path # Directory or s3:// URL that scripts/backup.nu writes to, or a snapshot file.
    --at: datetime # Test the state at this time, from the change log of a continuous backup.
    --revision: int # Test this revision, from the change log of a continuous backup.
    --etcd: string # etcd version, such as 3.6, or the path of a binary. The default is the minor version of the backup.
    --members: int = 1 # Number of members in the temporary cluster.
    --wait: duration = 2min # Time limit for the members to become healthy.
    --dry-run # Show which backup would be tested, without starting anything.
]: nothing -> nothing {
    # Without the plugin, `etcd` would start the server.
    if (which 'etcd health' | is-empty) { error make --unspanned {msg: "the etcd plugin is missing; register it with\nplugin add (which nu_plugin_etcd).0.path"} }

    let backups = if $at == null and $revision == null { etcd backup list $folder --newest } else { [{path: $folder}] }
    if ($backups | is-empty) { error make {msg: $"there is no verified backup in ($folder)"} }
    let results = $backups | each {|backup|
        print (if $backup.time? != null { $"($backup.path), saved at ($backup.time), revision ($backup.revision)" } else { $backup.path })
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
    let unusable = $backups | get error? | compact
    if ($unusable | is-not-empty) {
        for problem in $unusable { print --stderr $"error: ($problem)" }
        print "the restore test FAILED: the newest backup cannot be read"
        exit 4
    } else if $dry_run {
        print "dry run: nothing was started"
    } else if $all_ok {
        print "the restore test passed"
    } else {
        print "the restore test FAILED"
        exit 1
    }
}
