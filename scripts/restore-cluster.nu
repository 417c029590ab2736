#!/usr/bin/env nu
# Restores a lost cluster from a backup, on all its hosts. Stops the remaining members, archives their data directories,
# installs the new data directories, starts all members and compares their data.
#
# When to use: quorum or the data is permanently lost. If only one member is down, use recover-member.nu. A restore
#   loses all writes since the backup, so a cluster that still serves requests is refused unless you pass --allow
#   cluster_serves.
# Requires: the plugin, and `hosts` in the profile, to access the members' hosts (docs/guides/hosts.md).
# To resume an interrupted restore, repeat the command with the --token that the error shows. Test the backup first with
# drill.nu.

# Distinguishes a snapshot file from a backup location, including in object storage.
def is-file [location: string]: nothing -> bool {
    # BASE@TIME and BASE@rREVISION name one state, like a file.
    if $location =~ '(\.(db|age)@|@r\d+$|@\d{4}-\d\d-\d\dT)[^/]*$' { return true }
    if $location !~ '^s3:/' { return (($location | path expand | path type) == file) }
    try { etcd backup list $location; false } catch {|error| $error.debug =~ 'etcd::not_a_folder' }
}

# Names the last state that a backup restores. For a base snapshot, that is the end of its change log.
def name-last-state [backup: record]: nothing -> string {
    if ($backup.restorable_revision | default 0) > $backup.revision { $"($backup.path)@r($backup.restorable_revision)" } else { $backup.path }
}

# Selects what to restore from a backup location. Returns the file, and the time if the restore has to apply it.
def select-backup [backup: string, at: any, revision: any, cluster: any]: nothing -> record {
    # The newest valid backup of each cluster. Without --at, the highest possible revision includes all backups.
    let all = if $at == null { etcd backup list $backup --revision 9223372036854775807 --check } else { etcd backup list $backup --at $at --check }
    if ($all | is-empty) {
        let other_files = etcd backup list $backup --others
        if ($other_files | all {|row| $row.cluster_id == null and $row.error == null }) and ($other_files | is-not-empty) {
            error make {msg: $"no backup in ($backup) was made by `etcd backup run`; pass a snapshot file instead:\n($other_files.0.path)"}
        }
        let when = if $at == null { "" } else { $" from ($at | format date '%+') or earlier" }
        error make {msg: $"there is no valid backup in ($backup)($when)"}
    }
    let newest = $all | where $cluster == null or ($it.cluster_id | default '') =~ ('(?i)^' + $cluster + '$')
    if ($newest | is-empty) {
        error make {msg: $"there is no backup of cluster ($cluster) in ($backup), only of ($all.cluster_id | str join ', ')"}
    }
    # The list is sorted newest first.
    let valid = etcd backup list $backup | where verified and error == null
    # The base snapshots whose change log contains the revision, or continues after the newest backup.
    let bases = $valid | where restorable_to != null | where {|base|
        $newest | where cluster_id == $base.cluster_id | any {|row|
            if $revision == null {
                $base.time <= $row.time and $row.time <= $base.restorable_to
            } else {
                $base.revision <= $revision and $revision <= $base.restorable_revision
            }
        }
    }
    if $cluster == null and ($revision != null or ($bases | is-not-empty)) {
        # The restore selects the history in the backup location, and refuses if there are several.
        print $"($backup), with its change log"
        return {file: $backup, at: $at}
    }
    if ($newest | length) > 1 {
        let ids = $newest | each {|row|
            $"\n--cluster ($row.cluster_id): newest backup from ($row.time | format date '%+'), revision ($row.revision)"
        }
        error make {msg: ([
            $"($backup) has backups of several clusters; select one with --cluster. "
            "A restored cluster has a new ID, so its newest backups are under that ID:"
            ...$ids
        ] | str join)}
    }
    if $revision != null and ($bases | is-empty) {
        error make {msg: $"no change log of cluster ($cluster) in ($backup) contains revision ($revision)"}
    }
    let chosen = $bases | append $newest | first
    let is_last = $at == null and $revision == null
    if $is_last {
        # A cluster that lost its data and started empty has backups too. Restoring those would not recover the lost data.
        let older = (
            $valid | skip until {|row| $row.path == $chosen.path } | where cluster_id == $chosen.cluster_id
            | insert last {|row| $row.restorable_revision | default $row.revision }
        )
        let highest = $older | sort-by last | last
        if $highest.last > $older.0.last {
            error make {msg: ([
                $"the newest backup has revision ($older.0.last), but an older backup has revision ($highest.last); pass the one to restore:"
                $"\n(name-last-state $chosen)\n(name-last-state $highest)"
            ] | str join)}
        }
    }
    # It may also have passed its old revision since.
    let other = $valid | where cluster_id == $chosen.cluster_id and history_id != $chosen.history_id | where $at == null or time < $chosen.time | get 0?
    if $other != null {
        error make {msg: ([
            $"($backup) has several histories of cluster ($chosen.cluster_id), as after a loss of data or a restore; pass the one to restore:"
            $"\n(name-last-state $chosen)\n(name-last-state $other)"
        ] | str join)}
    }
    print $"($chosen.path), saved at ($chosen.time), revision ($chosen.revision)(if ($bases | is-not-empty) { ', with its change log' })"
    {file: (if $is_last { name-last-state $chosen } else { $chosen.path }), at: (if ($bases | is-not-empty) { $at })}
}

def main [
    backup: path # Snapshot file, or a backup location (a directory or s3:// URL) whose newest recoverable state is restored.
    --at: datetime # Restore the state at this time from the change log. Without a change log, restore the newest backup from this time or earlier.
    --revision: int # Restore this revision from the change log.
    --cluster: string # ID of the cluster to restore, if the backup location has backups of several.
    --initial-cluster: string # Members as NAME=URL,NAME=URL, if they differ from those in the backup. Omit lost hosts.
    --token: string # Cluster token of an interrupted restore, to resume it.
    --allow: string # Checks to override, separated by commas: cluster_serves, member_answers, newer_data, other_cluster.
    --profile: string # Profile to use.
    --bump-revision: int # Amount by which to raise the revision, if clients have seen higher revisions than the plan assumes.
    --target-version: string # etcd version that will run on the restored data, such as 3.6, if it differs from that of the backup.
    --skip-hash-check # Accept a file without a SHA-256, or the data directory of a stopped member, such as one that a restore has archived.
    --scrub-alarms # Do not restore the alarms in the backup.
    --dry-run # Run all checks and show the plan, without changing anything.
]: nothing -> nothing {
    if $profile != null { $env.ETCDSH_PROFILE = $profile }
    let source = if $skip_hash_check or (is-file $backup) { {file: $backup, at: $at} } else { select-backup $backup $at $revision $cluster }
    let allowed = if $allow == null { [] } else { $allow | split row "," | str trim }
    let plan = (
        etcd snapshot restore plan $source.file --at $source.at --revision $revision --hosts --dry-run=$dry_run --initial-cluster-token $token --allow $allowed
            --initial-cluster $initial_cluster --bump-revision $bump_revision --target-version $target_version --scrub-alarms=$scrub_alarms --skip-hash-check=$skip_hash_check
    )
    if $plan.moment != null { print $"recovery target: ($plan.moment)" }
    print $"revision ($plan.snapshot_revision), bumped by ($plan.bump_revision)"
    for member in $plan.members {
        let aside = if $member.data_dir_aside == null { "" } else { $", old data in ($member.data_dir_aside)" }
        print $"($member.name) at ($member.peer_urls.0): ($member.outcome | default 'to be restored')($aside)"
    }
    for text in $plan.advice { print $"note: ($text)" }
    if $dry_run {
        print "dry run: nothing was changed"
        return
    }
    for check in $plan.checks {
        print $"(match $check.ok { true => 'ok', false => 'FAILED', _ => 'not compared' }) ($check.check): expected ($check.expected), found ($check.found)"
    }
    if not $plan.ok { exit 1 }
    print $"the cluster ($plan.cluster_id) is serving requests"
}
