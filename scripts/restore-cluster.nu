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

# The default style would wrap the paths and commands that a refusal offers.
$env.config.error_style = "plain"

def main [
    backup: path # Snapshot file, or a backup location (a directory or s3:// URL) whose newest recoverable state is restored.
    --at: datetime # Restore the state at this time from the change log. Without a change log, restore the newest backup from this time or earlier.
    --revision: int # Restore this revision from the change log.
    --cluster: string # ID of the cluster to restore, if the backup location has backups of several.
    --initial-cluster: string # Members as NAME=URL,NAME=URL, if hosts are lost or new.
    --token: string # Cluster token of an interrupted restore, to resume it.
    --allow: string # Checks to override, separated by commas: cluster_serves, member_answers, newer_data, other_cluster.
    --profile: string # Profile to use.
    --bump-revision: int # Amount by which to raise the revision, if clients have seen higher revisions than the plan assumes.
    --target-version: string # etcd version that will run on the restored data, such as 3.6, if it differs from that of the backup.
    --skip-hash-check # Accept a file without a SHA-256, or the data directory of a stopped member, such as one that a restore has archived.
    --scrub-alarms # Do not restore the alarms in the backup.
    --dry-run # Run all checks and show the plan, without changing anything.
]: nothing -> nothing {
    # Without the plugin, `etcd` would start the server.
    if (which 'etcd health' | is-empty) { error make --unspanned {msg: "the etcd plugin is missing; register it with\nplugin add (which nu_plugin_etcd).0.path"} }

    if $profile != null { $env.ETCDSH_PROFILE = $profile }
    let steps = {
        let allowed = if $allow == null { [] } else { $allow | split row "," | str trim }
        let plan = (
            etcd restore cluster $backup --at $at --revision $revision --cluster $cluster --fall-back=(not $skip_hash_check)
                --initial-cluster-token $token --allow $allowed
                --initial-cluster $initial_cluster --bump-revision $bump_revision --target-version $target_version --scrub-alarms=$scrub_alarms --skip-hash-check=$skip_hash_check
        )
        print $plan.path
        if $plan.moment != null { print $"recovery target: ($plan.moment)" }
        print $"revision ($plan.snapshot_revision), bumped by ($plan.bump_revision)"
        for member in $plan.members {
            let aside = if $member.data_dir_aside == null { "" } else { $", old data in ($member.data_dir_aside)" }
            print $"($member.name) at ($member.peer_urls.0): ($member.outcome | default 'to be restored')($aside)"
        }
        for text in $plan.advice { print $"note: ($text)" }
        if $env.ETCDSH_DRY_RUN? != null {
            print "dry run: nothing was changed"
            return true
        }
        for check in $plan.checks {
            print $"(match $check.ok { true => 'ok', false => 'FAILED', _ => 'not compared' }) ($check.check): expected ($check.expected), found ($check.found)"
        }
        if $plan.ok { print $"the cluster ($plan.cluster_id) is serving requests" }
        $plan.ok
    }
    let ok = etcd with --dry-run=$dry_run $steps
    if not $ok { exit 1 }
}
