#!/usr/bin/env nu
# Prints a Kubernetes object from a backup as JSON, so that kubectl can recreate it:
#   nu scripts/restore-object.nu BACKUP deployment web --namespace prod | kubectl create -f -
#
# When to use: an object was deleted or overwritten, and there is no other manifest for it. In a backup location, the
#   last version in the newest backup that contains the object is used, or a later one in the change log. To choose another
#   state, pass a file, --at or --revision. To validate the object first, use `kubectl create --dry-run=server`.
# Requires: the plugin, and a backup or snapshot. No cluster is contacted.
# For several objects or a whole namespace, use `etcd kube export`: a StatefulSet that is created before its claims gets
# empty ones. The printed object has no status, owners or IDs. It keeps its finalizers, so remove those whose controller
# is no longer running.

def main [
    backup: string # Directory or s3:// URL that scripts/backup.nu writes to, or a snapshot file.
    kind: string # Kind, such as deployment, or databases.example.com for a custom resource.
    name: string # Name of the object.
    --namespace: string # Namespace of the object. The default is `default`.
    --at: datetime # Read the object as of this time, from the change log of a continuous backup.
    --revision: int # Read the object as of this revision.
]: nothing -> any {
    # Without the plugin, `etcd` would start the server.
    if (which 'etcd health' | is-empty) { error make --unspanned {msg: "the etcd plugin is missing; register it with\nplugin add (which nu_plugin_etcd).0.path"} }

    let object = etcd kube get $kind $name --namespace $namespace --manifest --db $backup --search-backups --at $at --revision $revision
    if $object == null { error make {msg: $"no ($kind) named ($name) in ($backup)"} }
    print ($object | to json)
}
