#!/usr/bin/env nu
# Prints a Kubernetes object from a backup as JSON, so that kubectl can create it again:
#   nu scripts/restore-object.nu BACKUP deployment web --namespace prod | kubectl create -f -
#
# When: an object was deleted or overwritten, and no other manifest of it exists. Of a backup folder, the newest backup that has the
#   object is used. Pass a file to choose another. To see first what the API server thinks of it, use `kubectl create --dry-run=server`.
# Needs: the plugin, and a backup or snapshot. No cluster is contacted.
# Create namespaces and custom resource definitions first, then owners such as deployments, then the rest. The object has no status, no
# owners and no IDs. It keeps its finalizers: remove those whose controller no longer runs.

# Tells a snapshot from a folder of backups, also in a store.
def is-file [place: string]: nothing -> bool {
    if $place !~ '^s3:/' { return (($place | path expand | path type) == file) }
    try { etcd backup list $place; false } catch {|error| ($error.details.code? | default '') ends-with not_a_folder }
}

def main [
    backup: path # Backup folder or s3:// address of scripts/backup.nu, or a snapshot file.
    kind: string # Kind, such as deployment, or databases.example.com for a custom resource.
    name: string # Name of the object.
    --namespace: string # Namespace; by default `default`.
]: nothing -> nothing {
    let files = if (is-file $backup) {
        [$backup]
    } else {
        # The list begins with the newest.
        etcd backup list $backup | where verified and error == null | get path
    }
    mut object: any = null
    for file in $files {
        # A backup without the definition of a custom resource is no obstacle: an older one may have it.
        $object = try { etcd kube get $kind $name --namespace $namespace --manifest --db $file } catch {|error|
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
