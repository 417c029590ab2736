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
    --port: int # Port for clients with TLS; by default the plain one, if etcd can serve both there.
    --close-plain # Stop serving clients without TLS.
    --reject-clients # Go on although a member rejects a client that was connected before.
    --settle: duration = 5sec # Time that a member must be healthy before the next one restarts.
    --downtime # Accept that a cluster of one or two members stops serving during each restart.
    --profile: string # Profile to use.
    --dry-run # Show the steps, and change nothing.
]: nothing -> nothing {
    # Without the plugin, `etcd` would start the server.
    if (which 'etcd health' | is-empty) { error make --unspanned {msg: "the etcd plugin is missing; register it with\nplugin add (which nu_plugin_etcd).0.path"} }

    let allow = [setting_not_tuning] ++ (if $downtime { [quorum_at_risk] } else { [] }) ++ (if $reject_clients { [client_rejected] } else { [] })
    let set = {|member, settings| etcd setting set ...$settings --members $member.name --allow $allow --settle $settle | ignore }

    if $profile != null { $env.ETCDSH_PROFILE = $profile }
    let steps = {
        let used = etcd setting list cert-file | where next != null | reduce --fold {} {|row, all| $all | upsert $row.name ($row.next | path dirname) }
        let dir = $dir | default $used.cert-file? | default /etc/etcd/pki
        etcd cert issue --ca $ca --create-ca --dir $dir --client etcdsh --out $ca

        # The peers get a CA of their own, so that no client can connect as a member. Those that share the clients' CA keep it.
        let peer_dir = if ($used.peer-cert-file? | default /peer) ends-with /peer { $"($dir)/peer" } else { $dir }
        if $peer_dir != $dir { etcd cert issue --ca $ca --peers --dir $peer_dir }

        # A member that an interrupted run has stopped or switched comes first, and the leader last.
        let urls = etcd setting list urls
        let members = etcd member list | join (etcd status | select name role error) name | insert urls {|member|
            $urls | where member == $member.name | reduce --fold {} {|row, all| $all | insert $row.name ($row.running | default $row.next) }
        } | sort-by { [($in.error == null) ($in.urls.listen-peer-urls? !~ https) ($in.role == leader)] }

        # All members need the CA before the first one serves its peers with TLS.
        let files = (file-settings "" $dir) ++ (file-settings peer- $peer_dir)
        for member in $members { do $set $member ($files ++ (client-settings $member $port --keep-plain)) }
        for member in $members {
            let listeners = $member.urls.listen-peer-urls? | default http://localhost:2380 | to-https
            do $set $member [$"listen-peer-urls=($listeners)" $"initial-advertise-peer-urls=($member.peer_urls | to-https | str join ,)"]
        }

        let endpoints = etcd status | get endpoint | compact | to-https $port | str join ,
        etcd profile set $"endpoints=($endpoints)" $"cacert=($ca)/ca.crt" $"cert=($ca)/etcdsh.crt" $"key=($ca)/etcdsh.key"
        if $close_plain {
            for member in $members { do $set $member (client-settings $member $port) }
        } else {
            print $"Give each client ($ca)/ca.crt, a certificate from `etcd cert issue --client NAME`, and these endpoints: ($endpoints)"
            print "With authentication, add --no-common-name for Patroni, APISIX and other clients of etcd's JSON gateway."
            print "Then run this script again with --close-plain."
        }
    }
    etcd with --dry-run=$dry_run $steps
}

def file-settings [prefix: string, dir: string]: nothing -> list<string> {
    [$"cert-file=($dir)/{name}.crt" $"key-file=($dir)/{name}.key" $"trusted-ca-file=($dir)/ca.crt" client-cert-auth=true] | each { $prefix + $in }
}

# Returns the settings with a member's client URLs: those with TLS, and the plain ones too if they are kept.
def client-settings [member: record, port?: int, --keep-plain]: nothing -> list<string> {
    let current = $member.urls | transpose name urls | where name in [listen-client-urls advertise-client-urls listen-client-http-urls]
    $current | where urls != null | each {|it|
        let urls = $it.urls | split row ,
        # The listener for HTTP keeps its own port.
        let secure = $urls | select-https (if $it.name != listen-client-http-urls { $port })
        $"($it.name)=((if $keep_plain { $urls } else { [] }) ++ $secure | uniq | str join ,)"
    }
}

# Returns the URLs with TLS that an earlier run has added, or else new ones.
def select-https [port?: int]: list<string> -> list<string> {
    let urls = $in
    if ($urls | any { str starts-with https }) { $urls | where $it starts-with https } else { $urls | to-https $port }
}

def to-https [port?: int]: [string -> string, list<string> -> list<string>] {
    str replace --all --regex 'http://([^,]+):(\d+)' $"https://${1}:($port | default '${2}')"
}
