#!/usr/bin/env nu
# Makes a cluster writable again after it has exceeded its space quota. Saves a snapshot, compacts, defragments one
# member at a time, disarms the alarms, and writes a test key.
#
# When to use: writes fail with `etcdserver: mvcc: database space exceeded`, or `etcd alarm list` shows NOSPACE. Run the
#   script with --dry-run first to see what is using the space. If current values are using it, delete keys or raise the
#   quota.
# Requires: the plugin, and a cluster selected by --profile, ETCDCTL_ENDPOINTS or config.toml.
# Compaction deletes only old versions of keys. The snapshot still contains them, and its path is printed.

def main [
    --keep: int = 0 # Number of revisions to keep, counted back from the newest.
    --quota: filesize # Space quota of the members. Before 3.6, etcd does not report its quota.
    --wait: duration = 10min # Time limit for each step.
    --profile: string # Profile to use.
    --dry-run # Show the plan and what is using the space, without changing anything.
]: nothing -> nothing {
    # Without the plugin, `etcd` would start the server.
    if (which 'etcd health' | is-empty) { error make --unspanned {msg: "the etcd plugin is missing; register it with\nplugin add (which nu_plugin_etcd).0.path"} }

    if $profile != null { $env.ETCDSH_PROFILE = $profile }
    let steps = {
        print (etcd alarm list)
        let report = etcd space recover --keep $keep --quota $quota --wait $wait
        if $env.ETCDSH_DRY_RUN? != null {
            print ($report.plan | select number step target reason)
            print "dry run: nothing was changed"
            return
        }
        print ($report.steps | select step target outcome detail)
        print "the cluster accepts writes"
    }
    etcd with --dry-run=$dry_run $steps
}
