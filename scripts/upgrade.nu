#!/usr/bin/env nu
# Upgrades etcd to a given binary, one member at a time, after a check and a backup.
#
# When to use: for a patch release or the next minor version, on hosts that run etcd's binary without a container.
# Requires: the plugin, and a profile with `hosts`.
# The old binary stays beside the new one, as in etcd.3.5.35. After an interruption, run the script again.

# The steps on a host. The name of the kept binary has its own version, so the new one never takes its place.
const STEPS = r#'set -e; fail() { echo "$1" >&2; exit 1; }
    version() { "$1" --version </dev/null | sed -n 's/^etcd Version: //p' | grep . || fail "$1 does not run, or is not etcd"; }
    path=$(readlink -e "$(command -v "$2")") || fail "$2 was not found; pass --path"; old=$(version "$path")
    case $1 in
    locate) running=$(find -L /proc/[0-9]*/exe -samefile "$path" 2>/dev/null || true)
        [ -n "$running" ] || [ "$old" = "$3" ] || fail "no process runs $path; pass --path"; printf %s "$path" ;;
    try) trap 'rm "$path.new"' EXIT; chown --reference "$path" "$path.new"; chmod --reference "$path" "$path.new"
        new=$(version "$path.new"); [ "$new" = "$3" ] || fail "the binary is etcd $new, not $3"; trap - EXIT ;;
    install) [ "$old" != "$3" ] || exec rm -f "$path.new"
        [ -e "$path.$old" ] || ln "$path" "$path.$old"; mv "$path.new" "$path" ;;
    esac'#

def main [
    binary: path # The new binary on this host.
    version: string # Its release, such as 3.6.16.
    location: path # Backup location: a directory, or s3://BUCKET/PREFIX.
    --path: string = etcd # The installed binary on the hosts: a path, or a name on their PATH.
    --settle: duration = 30sec # Time that a member must be healthy before the next one is upgraded.
    --downtime # Accept that a cluster of one or two members stops serving during each restart.
    --profile: string # Profile to use.
    --dry-run # Show the checks and the steps, and change nothing.
]: nothing -> nothing {
    # Without the plugin, `etcd` would start the server.
    if (which 'etcd health' | is-empty) { error make --unspanned {msg: "the etcd plugin is missing; register it with\nplugin add (which nu_plugin_etcd).0.path"} }

    if $profile != null { $env.ETCDSH_PROFILE = $profile }
    let steps = {
        let run_step = {|name, step|
            let result = etcd member exec $name [sh -s $step $path $version] --value $STEPS --no-check
            if not $result.success { error make --unspanned {msg: $"on the host of ($name): ($result.stderr | str trim)"} }
            $result.stdout
        }

        let check = etcd cluster upgrade-check $version
        for found in $check.findings { print $"($found.severity) ($found.member | default cluster): ($found.message); ($found.remedy)" }
        if not $check.ok { error make --unspanned {msg: $"the upgrade is blocked: ($check.reason)"} }
        let members = etcd status | where version != $version | get name
        if ($members | is-empty) { return }

        let allow = if $downtime { [quorum_at_risk] } else { [] }
        let preview = etcd rolling-restart --members $members --expect-version $version --allow $allow --dry-run
        if not $preview.ok { error make --unspanned {msg: $"the change would be refused: ($preview.refusals.message | str join '; ')"} }
        if not ($binary | path exists) { error make --unspanned {msg: $"($binary) does not exist"} }
        if $env.ETCDSH_DRY_RUN? != null { print $"dry run: would try the binary on each host, save a backup, and upgrade ($members | str join ', ')"; return }

        for name in $members {
            etcd member exec $name [dd $"of=(do $run_step $name locate).new" bs=1M conv=fsync] --file $binary
            do $run_step $name "try"
        }
        print $"backup: ((etcd backup run $location).saved.path)"
        let install = {|member| do $run_step $member.name install }
        let report = etcd rolling-restart --members $members --expect-version $version --allow $allow --settle $settle --before $install
        print (etcd status | select name version)
        if $report.after.verdict != healthy { error make --unspanned {msg: $"the cluster is ($report.after.verdict)"} }
    }
    etcd with --dry-run=$dry_run $steps
}
