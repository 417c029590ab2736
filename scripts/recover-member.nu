#!/usr/bin/env nu
# Replaces an unhealthy member with a new one that has the same name and address, and archives the old data directory.
#
# When to use: one member is down or broken, and the others have quorum. `etcd health` shows the member and, if its log
#   is readable, the cause.
# Requires: the plugin, and a profile selected by --profile or config.toml. The profile needs `hosts`, to manage the
#   members' processes (docs/guides/hosts.md). A sandbox's profile includes it.
# Try it: etcd sandbox start; etcd sandbox break infra2 --how stale-data; nu scripts/recover-member.nu infra2 --profile sandbox
# No data is deleted; the new path of the old data directory is printed. After an interruption, `etcd change list` shows
# the change, and `etcd change resume` resumes it. If `hosts` has `peer_urls`, as it does for a sandbox, you can run
# this script again instead. Without `peer_urls`, the script cannot tell which member it removed.

def main [
    member: string # Member to replace: its name, ID or one of its URLs.
    --profile: string # Profile to use.
    --wait: duration = 5min # Time limit for each step. The new member must copy all data within this time.
    --dry-run # Show the plan and any refusals, without changing anything.
]: nothing -> nothing {
    # Without the plugin, `etcd` would start the server.
    if (which 'etcd health' | is-empty) { error make --unspanned {msg: "the etcd plugin is missing; register it with\nplugin add (which nu_plugin_etcd).0.path"} }

    if $profile != null { $env.ETCDSH_PROFILE = $profile }
    let steps = {
        print (etcd health | select name role verdict error)
        let report = etcd member replace $member --wait $wait
        if $env.ETCDSH_DRY_RUN? != null {
            print ($report.plan | select number step target reason)
            print "dry run: nothing was changed"
            return
        }
        print ($report.steps | select step target outcome detail)
        print $"($member) is healthy"
    }
    etcd with --dry-run=$dry_run $steps
}
