#!/usr/bin/env nu
# Replaces the cluster's CA by one with a new key. The members first trust both, and then get new certificates and keys.
#
# When to use: the CA's key has leaked or is lost, and no platform manages the certificates (docs/guides/certificates.md).
# Requires: the plugin, and a profile with `hosts` in config.toml.
# Other clients must trust the new CA before the members switch: run the script with --trust-only, and give them
# CA/bundle.crt. Once they all have new certificates, run it with --drop-old. After an interruption, run it again.

def main [
    ca: path # Local directory of the new CA, which is created if it has none. The profile's certificate goes there too.
    --trust-only # Stop once the members trust both CAs.
    --drop-old # Stop trusting the old CA.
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
        let subjects = etcd cert list | where usage == client | get subject | compact
        let client = $subjects | parse --regex 'CN=(?<name>[^,]+)' | get name | append etcdsh | first
        etcd cert issue --ca $ca --create-ca=(not $drop_old) --client $client --out $ca --bundle $"($ca)/bundle.crt"

        # This is refused if a member or the profile still has a certificate of a CA that the file lacks.
        let trusted = if $drop_old { $"($ca)/ca.crt" } else { $"($ca)/bundle.crt" }
        let files = etcd setting list trusted-ca-file | append (etcd setting list peer-trusted-ca-file)
        for file in ($files | each {|row| {member: $row.member, path: ($row.running | default $row.next)} } | where path != null | uniq) {
            etcd member put-file $file.member $trusted --to [$file.path]
        }

        # etcd reads its CAs only at startup.
        etcd rolling-restart --settle $settle --allow (if $downtime { [quorum_at_risk] } else { [] })
        etcd profile set $"cacert=($trusted)" $"cert=($ca)/($client).crt" $"key=($ca)/($client).key"

        if $drop_old {
            print $"The members trust only the new CA. The clients no longer need more than ($ca)/ca.crt."
        } else if $trust_only {
            print $"Give each client ($ca)/bundle.crt as its CA file. Then run this script again without --trust-only."
        } else {
            etcd cert issue --ca $ca
            print $"Give each client ($ca)/bundle.crt, and a certificate from `etcd cert issue --client NAME`."
            print "Then run this script again with --drop-old."
        }
    }
    etcd with --dry-run=$dry_run $steps
}
