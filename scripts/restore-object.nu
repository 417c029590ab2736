#!/usr/bin/env nu
# Prints a Kubernetes object from a backup as JSON, so that kubectl can recreate it:
#   nu scripts/restore-object.nu BACKUP deployment web --namespace prod | kubectl create -f -
#
# When to use: an object was deleted or overwritten, and there is no other manifest for it. In a backup location, the
#   last version in the newest backup that contains the object is used, or a later one in the change log. To choose another
#   state, pass a file, --at or --revision. To validate the object first, use `kubectl create --dry-run=server`.
# Requires: the plugin, and a backup or snapshot. No cluster is contacted.
# Create namespaces and custom resource definitions first, then owners such as deployments, and then the remaining
# objects. The printed object has no status, owners or IDs. It keeps its finalizers, so remove those whose controller is
# no longer running.

# Distinguishes a snapshot file from a backup location, including in object storage.
def is-file [location: string]: nothing -> bool {
    # PATH@TIME and PATH@rREVISION name one state, like a file.
    if $location =~ '@[r12]\d[^/]*$' { return true }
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
    backup: string # Directory or s3:// URL that scripts/backup.nu writes to, or a snapshot file.
    kind: string # Kind, such as deployment, or databases.example.com for a custom resource.
    name: string # Name of the object.
    --namespace: string # Namespace of the object. The default is `default`.
    --at: datetime # Read the object as of this time, from the change log of a continuous backup.
    --revision: int # Read the object as of this revision.
]: nothing -> any {
    let states = if $at != null or $revision != null or (is-file $backup) { [] } else { list-states $backup }
    let bases = $states | where {|state| $state.restorable_revision != null and $state.path !~ '@r\d+$' }
    mut unread = 0
    # The location itself comes first: it is refused if it has several histories.
    for state in ($states | prepend {path: $backup, history_id: null}) {
        let file = $state.path
        # If a backup lacks the definition of a custom resource, continue: an older backup may have it.
        mut object = try { etcd kube get $kind $name --namespace $namespace --manifest --db $file --at $at --revision $revision } catch {|error|
            if ($states | is-empty) or $error.debug =~ 'etcd::(history_ambiguous|identity_missing)' { $error.raw }
            print --stderr $"error: ($file): ($error.rendered)"
            false
        }
        if $object == false and $file != $backup { $unread += 1 }
        if $object == null or $object == false { continue }
        mut found = $file
        # The object may have changed between that backup and its deletion. A restore may have rolled back another history.
        let own = $bases | where history_id == $state.history_id
        if ($own | is-not-empty) {
            let row = etcd kube list $kind --name $name --db $file | collect | where namespace in [null ($namespace | default default)] | first
            let last = etcd history $row.key --limit 2 --db $"($own.0.path)@r($own.0.restorable_revision)" | collect | where change == put | get 0?
            let base = $own | where {|base| $last != null and $base.revision <= $last.revision and $last.revision <= $base.restorable_revision } | get 0?
            if $base != null and $last.revision > $row.mod_revision {
                $found = $"($base.path)@r($last.revision)"
                $object = (etcd kube get $kind $name --namespace $namespace --manifest --db $found)
            }
        }
        print --stderr $"found in ($found)"
        if $state.history_id != null and $state.history_id != $states.0.history_id {
            print --stderr 'warning: that backup is from before a restore, which may have rolled this version back. For a later one, find its deletion with `etcd history --deleted --prefix / --db BACKUP`, and pass the revision before it with --revision'
        }
        print ($object | to json)
        return
    }
    let advice = if ($bases | is-not-empty) { '. If it existed only between two snapshots, find its deletion with `etcd history --deleted --prefix / --db BACKUP`, and pass the revision before it with --revision' } else { '' }
    let failed = if $unread > 0 { $', of which ($unread) could not be searched' } else { '' }
    error make {msg: $"no ($kind) named ($name) in ([($states | length) 1] | math max) backups($failed)($advice)"}
}
