#!/usr/bin/env nu
# Prints a Kubernetes object from a backup as JSON, so that kubectl can recreate it:
#   nu scripts/restore-object.nu BACKUP deployment web --namespace prod | kubectl create -f -
#
# When to use: an object was deleted or overwritten, and there is no other manifest for it. In a backup location, the
#   newest backup that contains the object is used, including the end of a change log. To choose another state, pass a
#   file, --at or --revision. To validate the object first, use `kubectl create --dry-run=server`.
# Requires: the plugin, and a backup or snapshot. No cluster is contacted.
# Create namespaces and custom resource definitions first, then owners such as deployments, and then the remaining
# objects. The printed object has no status, owners or IDs. It keeps its finalizers, so remove those whose controller is
# no longer running.

# Distinguishes a snapshot file from a backup location, including in object storage.
def is-file [location: string]: nothing -> bool {
    # BASE@TIME and BASE@rREVISION name one state, like a file.
    if $location =~ '\.(db|age)@[^/]*$' { return true }
    if $location !~ '^s3:/' { return (($location | path expand | path type) == file) }
    try { etcd backup list $location; false } catch {|error| ($error.details.code? | default '') ends-with not_a_folder }
}

# Lists the states that the valid backups restore, newest first. A base snapshot also restores the end of its change log.
def list-states [location: string]: nothing -> table {
    let backups = etcd backup list $location | where verified and error == null
    let ends = $backups | where {|row| ($row.restorable_revision | default 0) > $row.revision } | each {|row|
        $row | merge {path: $"($row.path)@r($row.restorable_revision)", time: $row.restorable_to, revision: $row.restorable_revision}
    }
    $ends | uniq-by cluster_id time | append $backups | sort-by --custom {|a, b| $a.time > $b.time }
}

def main [
    backup: path # Directory or s3:// URL that scripts/backup.nu writes to, or a snapshot file.
    kind: string # Kind, such as deployment, or databases.example.com for a custom resource.
    name: string # Name of the object.
    --namespace: string # Namespace of the object. The default is `default`.
    --at: datetime # Read the object as of this time, from the change log of a continuous backup.
    --revision: int # Read the object as of this revision.
]: nothing -> nothing {
    let files = if $at != null or $revision != null or (is-file $backup) {
        [$backup]
    } else {
        list-states $backup | get path
    }
    mut object: any = null
    for file in $files {
        # If a backup lacks the definition of a custom resource, continue: an older backup may have it.
        $object = try { etcd kube get $kind $name --namespace $namespace --manifest --db $file --at $at --revision $revision } catch {|error|
            print --stderr $"error: ($file): ($error.rendered)"
        }
        if $object != null {
            print --stderr $"found in ($file)"
            break
        }
    }
    if $object == null {
        error make {msg: $"no ($kind) named ($name) in ($files | length) backups"}
    }
    print ($object | to json)
}
