#!/usr/bin/env nu
# Saves a verified snapshot to a directory or to s3://BUCKET/PREFIX, and deletes expired backups.
#
# When to use: on a schedule, for example every hour, and before every manual change to a cluster. Afterwards, copy the
#   directory to another host. Test a restore regularly (scripts/drill.nu).
# Requires: the plugin, and a cluster selected by --profile, ETCDCTL_ENDPOINTS or config.toml.
# Each backup has a JSON metadata file next to it. A backup contains every secret in the cluster, so it is readable only
# by its owner.
# The last backup in each period is kept; periods without a backup are not counted. The newest verified backup is never
# deleted. If all --keep options are 0, no backup is deleted.
# Exits with code 3 if the cluster seems to have lost data, or if its members differ.

def main [
    folder: path # Backup location: a directory, which is created if necessary, or s3://BUCKET/PREFIX.
    --keep-last: int = 3 # Keep this many of the newest backups.
    --keep-hourly: int = 24 # Keep one backup per hour, for this many hours.
    --keep-daily: int = 7 # Keep one backup per day, for this many days.
    --keep-weekly: int = 5 # Keep one backup per week, for this many weeks.
    --keep-monthly: int = 12 # Keep one backup per month, for this many months.
    --profile: string # Profile to use.
    --dry-run # Show which backups would be deleted, without saving or deleting anything.
]: nothing -> nothing {
    # Without the plugin, `etcd` would start the server.
    if (which 'etcd health' | is-empty) { error make --unspanned {msg: "the etcd plugin is missing; register it with\nplugin add (which nu_plugin_etcd).0.path"} }

    if $profile != null { $env.ETCDSH_PROFILE = $profile }
    let steps = {
        let report = (etcd backup run $folder
            --keep-last $keep_last --keep-hourly $keep_hourly --keep-daily $keep_daily
            --keep-weekly $keep_weekly --keep-monthly $keep_monthly)
        let saved = $report.saved
        if $report.changed {
            print $saved.path
            print $"size ($saved.size), revision ($saved.revision), from ($saved.member)"
            print $"sha256 ($saved.file_sha256)"
        }
        for row in $report.removed { print $"(if $env.ETCDSH_DRY_RUN? != null { 'would be removed' } else { 'removed' }): ($row.path)" }
        for row in ($report.kept | where error != null) { print --stderr $"warning: ($row.path) is not counted as a backup: ($row.error)" }
        print $"backups of this cluster in the backup location: ($report.kept | where error == null | length)"
        if $env.ETCDSH_DRY_RUN? != null { print "dry run: nothing was saved" }
        $report.verdict
    }
    let verdict = etcd with --dry-run=$dry_run $steps
    if $verdict != "done" { exit 3 }
}
