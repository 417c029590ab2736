#!/usr/bin/env nu
# Turns on TLS with client certificates for the peers and the clients of a plain cluster, one member at a time.
#
# When to use: the cluster runs with http, on hosts whose certificates no platform manages (docs/guides/https.md).
# Requires: the plugin, and a profile with `hosts` in config.toml.
# The client ports then serve both http and https, and the profile uses https. Once all clients have a certificate and
# use https, run the script again with --close-plain. After an interruption, run it again.

def main [
    ca: path # Local directory of the CA, which is created if it has none. The profile's certificate goes there too.
    --dir: string # Directory for the certificates on the hosts; by default the one in use, or /etc/etcd/pki.
    --port: int # Port for clients with TLS; by default the plain one, which needs etcd 3.4.25 or 3.5.8.
    --close-plain # Stop serving clients without TLS.
    --settle: duration = 5sec # Time that a member must be healthy before the next one restarts.
    --downtime # Accept that a cluster of one or two members stops serving during each restart.
    --profile: string # Profile to use.
    --dry-run # Show the steps, and change nothing.
]: nothing -> nothing {
    # Without the plugin, `etcd` would start the server.
    if (which 'etcd health' | is-empty) { error make --unspanned {msg: "the etcd plugin is missing; register it with\nplugin add (which nu_plugin_etcd).0.path"} }

    let allow = [setting_not_tuning] ++ (if $downtime { [quorum_at_risk] } else { [] })
    let set = {|member, settings| etcd setting set ...$settings --members $member.name --allow $allow --settle $settle | ignore }

    if $profile != null { $env.ETCDSH_PROFILE = $profile }
    let steps = {
        let used = etcd setting list cert-file | where name == cert-file and next != null | get next | path dirname
        let dir = $dir | default $used.0? | default /etc/etcd/pki
        etcd cert issue --ca $ca --create-ca --dir $dir --client etcdsh --out $ca

        # A member that an interrupted run has stopped or switched comes first, and the leader last.
        let urls = etcd setting list urls
        let members = etcd member list | join (etcd status | select name role error) name | insert urls {|member|
            $urls | where member == $member.name | reduce --fold {} {|row, all| $all | insert $row.name ($row.running | default $row.next) }
        } | sort-by { [($in.error == null) ($in.urls.listen-peer-urls? !~ https) ($in.role == leader)] }

        # All members need the CA before the first one serves its peers with TLS.
        let files = [$"cert-file=($dir)/{name}.crt" $"key-file=($dir)/{name}.key" $"trusted-ca-file=($dir)/ca.crt" client-cert-auth=true]
        for member in $members {
            do $set $member [...$files ...($files | each { $"peer-($in)" }) ...(client-settings $member {|urls| $urls ++ ($urls | select-https $port) })]
        }
        for member in $members {
            let listeners = $member.urls.listen-peer-urls? | default http://localhost:2380 | to-https
            do $set $member [$"listen-peer-urls=($listeners)" $"initial-advertise-peer-urls=($member.peer_urls | to-https | str join ,)"]
        }

        let endpoints = etcd status | get endpoint | compact | to-https $port | str join ,
        etcd profile set $"endpoints=($endpoints)" $"cacert=($ca)/ca.crt" $"cert=($ca)/etcdsh.crt" $"key=($ca)/etcdsh.key"
        if $close_plain {
            for member in $members { do $set $member (client-settings $member {|urls| $urls | select-https $port }) }
        } else {
            print $"Give each client ($ca)/ca.crt, a certificate from `etcd cert issue --client NAME`, and these endpoints: ($endpoints)"
            print "Then run this script again with --close-plain."
        }
    }
    etcd with --dry-run=$dry_run $steps
}

# Returns the settings with a member's client URLs, after a change of each list.
def client-settings [member: record, change: closure]: nothing -> list<string> {
    let current = $member.urls | transpose name urls | where name in [listen-client-urls advertise-client-urls listen-client-http-urls]
    $current | where urls != null | each {|it| $"($it.name)=(do $change ($it.urls | split row ,) | uniq | str join ,)" }
}

# Returns the URLs with TLS that an earlier run has added, or else new ones.
def select-https [port?: int]: list<string> -> list<string> {
    let urls = $in
    if ($urls | any { str starts-with https }) { $urls | where $it starts-with https } else { $urls | to-https $port }
}

def to-https [port?: int]: [string -> string, list<string> -> list<string>] {
    str replace --all --regex 'http://([^,]+):(\d+)' $"https://${1}:($port | default '${2}')"
}
