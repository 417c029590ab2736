#!/usr/bin/env nu
# Replaces the cluster's CA by one with a new key. The members first trust both, and then get new certificates and keys.
#
# When to use: the CA's key has leaked or is lost, and no platform manages the certificates (docs/guides/certificates.md).
# Requires: the plugin, and a profile with `hosts` in config.toml.
# The first call adds the trust and exits with 3: give the other clients CA/bundle.crt. The second one switches the
# members. Once all clients have new certificates, run it with --drop-old. After an interruption, run it again.

def main [
    ca: path # Local directory of the new CA, which is created if it has none. The profile's certificate goes there too.
    --trust-only # Stop once the members trust both CAs.
    --drop-old # Stop trusting the old CA.
    --reject-clients # Go on although a member rejects a client that was connected before.
    --settle: duration = 5sec # Time that a member must be healthy before the next one restarts.
    --downtime # Accept that a cluster of one or two members stops serving during each restart.
    --profile: string # Profile to use.
    --dry-run # Show the steps, and change nothing.
]: nothing -> nothing {
    # Without the plugin, `etcd` would start the server.
    if (which 'etcd health' | is-empty) { error make --unspanned {msg: "the etcd plugin is missing; register it with\nplugin add (which nu_plugin_etcd).0.path"} }

    if $profile != null { $env.ETCDSH_PROFILE = $profile }
    let steps = {
        # etcd takes the common name of a client for its user, so that stays.
        let certificates = etcd cert list
        let subjects = $certificates | where usage == client | get subject | compact
        let client = $subjects | parse --regex 'CN=(?<name>[^,]+)' | get name | append etcdsh | first
        etcd cert issue --ca $ca --create-ca=(not $drop_old) --client $client --out $ca --bundle $"($ca)/bundle.crt"

        # Peers that have a CA of their own get a new one of their own.
        let issuers = {|usage| $certificates | where usage == $usage | get issuer | compact }
        let of_servers = do $issuers server
        let has_peer_ca = ($of_servers | is-not-empty) and (do $issuers peer | any {|issuer| $issuer not-in $of_servers })
        if $has_peer_ca { etcd cert issue --ca $ca --peers --bundle $"($ca)/peer-bundle.crt" }

        # This is refused if a member or the profile still has a certificate of a CA that the file lacks.
        let file = if $drop_old { "ca.crt" } else { "bundle.crt" }
        let rows = etcd setting list trusted-ca-file | append (etcd setting list peer-trusted-ca-file)
        for row in ($rows | insert path {|row| $row.running | default $row.next } | where path != null | uniq-by member path) {
            let prefix = if $has_peer_ca and ($row.name starts-with peer-) { "peer-" } else { "" }
            etcd member put-file $row.member $"($ca)/($prefix)($file)" --to [$row.path]
        }

        # etcd reads its CAs only at startup.
        let allow = (if $downtime { [quorum_at_risk] } else { [] }) ++ (if $reject_clients { [client_rejected] } else { [] })
        let restart = etcd rolling-restart --if-changed --settle $settle --allow $allow
        etcd profile set $"cacert=($ca)/($file)" $"cert=($ca)/($client).crt" $"key=($ca)/($client).key"

        if $drop_old {
            print $"The members trust only the new CA. The clients no longer need more than ($ca)/ca.crt."
        } else if $trust_only or $restart.changed or $restart.would_change {
            print $"The members trust both CAs. Give each client ($ca)/bundle.crt as its CA file."
            print "Then run this script again, without --trust-only, to switch the members."
            if not $trust_only { return 3 }
        } else {
            etcd cert issue --ca $ca
            print "Give each client a certificate from `etcd cert issue --client NAME`."
            print "With authentication, add --no-common-name for Patroni, APISIX and other clients of etcd's JSON gateway."
            print "Then run this script again with --drop-old."
        }
        0
    }
    let code = etcd with --dry-run=$dry_run $steps
    if $code != 0 { exit $code }
}
