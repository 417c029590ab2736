#!/usr/bin/env nu
# Restarts the members, or reboots their hosts, one at a time, the leader last.
#
# When to use: after you change etcd's settings, certificates or binary, or to reboot the hosts.
# Requires: the plugin, and a cluster selected by --profile, ETCDCTL_ENDPOINTS or config.toml.
# Members are restarted through `hosts` in the profile (docs/guides/hosts.md), or with --reboot, for example:
#   --reboot 'ssh {name} sudo systemd-run --on-active=2 systemctl reboot'
# The command is split at whitespace and runs without a shell. {name} and {member_id} are replaced with the member's
# name and ID. If the command fails, the script stops. A reboot must begin within --wait. After an interruption,
# `etcd change list` shows the change, and `etcd change resume` resumes it.

def main [
    --reboot: string # Command that restarts a member or reboots its host.
    --members: string # Members to restart, separated by commas. The default is all members.
    --settle: duration = 30sec # Time for which a member must be healthy before the next one is restarted.
    --wait: duration = 15min # Time limit for a member to go down and to come back.
    --profile: string # Profile to use.
    --dry-run # Show the restart order and any refusals, without changing anything.
]: nothing -> nothing {
    # Without the plugin, `etcd` would start the server.
    if (which 'etcd health' | is-empty) { error make --unspanned {msg: "the etcd plugin is missing; register it with\nplugin add (which nu_plugin_etcd).0.path"} }

    if $profile != null { $env.ETCDSH_PROFILE = $profile }
    let steps = {
        # Nushell takes the next word as the value, even if it is an option.
        if $reboot == "--dry-run" { error make {msg: "--reboot needs a command before --dry-run"} }

        # A null is refused for the members and the closure, so each call has only what was given.
        let named = $members | default "" | split row "," | where $it != ""
        let restart = {|member| run-reboot $reboot $member }
        let report = match [$members $reboot] {
            [null null] => (etcd rolling-restart --settle $settle --wait $wait)
            [null _] => (etcd rolling-restart $restart --settle $settle --wait $wait)
            [_ null] => (etcd rolling-restart --members $named --settle $settle --wait $wait)
            _ => (etcd rolling-restart $restart --members $named --settle $settle --wait $wait)
        }
        if $env.ETCDSH_DRY_RUN? != null {
            print ($report.plan | select number step target reason)
            print "dry run: nothing was changed"
            return
        }
        print ($report.steps | select step target outcome took)
        print $"the cluster is ($report.after.verdict)"
    }
    etcd with --dry-run=$dry_run $steps
}

# Runs the command for a member and waits for it to exit.
def run-reboot [command: string, member: record]: nothing -> nothing {
    # The name comes from the cluster and must not be interpreted as an option of the command.
    if ($member.name | str starts-with "-") { error make {msg: $"cannot pass the member name ($member.name) to a command, because it begins with -"} }
    let fill = {|word| $word | str replace --all "{name}" $member.name | str replace --all "{member_id}" $member.member_id }
    let words = $command | split row --regex '\s+' | where $it != "" | each $fill
    print ($words | str join " ")
    let result = run-external $words.0 ...($words | skip 1) | complete
    if $result.exit_code != 0 { error make {msg: $"($words.0) exited with code ($result.exit_code): ($result.stderr | str trim)"} }
}
