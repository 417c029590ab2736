#!/usr/bin/env nu
# Lists Kubernetes objects whose owners no longer exist.
#
# When to use: deleted applications have left pods, replica sets or secrets behind, or the controller manager's garbage
#   collector is not running.
# Requires: the plugin, and either a snapshot or a cluster selected by --profile, ETCDCTL_ENDPOINTS or config.toml.
# Nothing is deleted. Check each object before you delete it, and always delete it through the API server. The script
# cannot see owners that are encrypted in etcd or stored in another etcd cluster, and prints a warning about that.

def main [
    --db: path # Snapshot to read instead of a cluster.
    --profile: string # Profile to use.
]: nothing -> nothing {
    # Without the plugin, `etcd` would start the server.
    if (which 'etcd health' | is-empty) { error make --unspanned {msg: "the etcd plugin is missing; register it with\nplugin add (which nu_plugin_etcd).0.path"} }

    if $profile != null { $env.ETCDSH_PROFILE = $profile }
    let objects = (if $db == null { etcd kube list } else { etcd kube list --db $db }) | select kind namespace name owner owner_uids uid
    let hidden = $objects | where uid == null | length
    if $hidden > 0 { print --stderr $"warning: ($hidden) objects are encrypted or unreadable; the objects that they own are listed as orphans" }
    let known = $objects | where uid != null | select uid | insert exists true
    let owned = $objects | where ($it.owner_uids | is-not-empty) | reject uid | flatten owner_uids | rename --column {owner_uids: uid}
    # An object is not an orphan as long as one of its owners exists.
    let orphans = if ($owned | is-empty) { [] } else {
        $owned | join --left $known uid | default false exists | group-by kind namespace name --to-table
            | where {|group| $group.items | all {|row| $row.exists != true } } | each {|group| $group.items.0 }
    }
    for row in $orphans {
        let name = [$row.namespace $row.name] | compact | str join "/"
        print $"($row.kind) ($name), owner ($row.owner)"
    }
    print --stderr $"orphans: ($orphans | length) of ($objects | length) objects"
}
