#!/usr/bin/env -S etcdsh run --allow certificates,maintain,files,exec
//! Replaces the cluster's CA by one with a new key. The members first trust both, and then get new certificates and keys.
//!
//! When to use: the CA's key has leaked or is lost, and no platform manages the certificates (docs/guides/certificates.md).
//! Command: etcdsh run --allow certificates,maintain,files,exec --profile NAME scripts/rotate-ca.rhai CA
//! CA is the local directory of the new CA, which is created if it has none. The profile needs `hosts`.
//! The first call adds the trust and exits with 3: give the other clients CA/bundle.crt. The second one switches the
//! members. Once all clients have new certificates, run it with --drop-old. After an interruption, run it again.

let params = options(["ca"], #{
    trust_only: false, // Stop once the members trust both CAs.
    drop_old: false, // Stop trusting the old CA.
    reject_clients: false, // Go on although a member rejects a client that was connected before.
    settle: "5s", // Time that a member must be healthy before the next one restarts.
    downtime: false, // Accept that a cluster of one or two members stops serving during each restart.
    dry_run: false, // Show the steps, and change nothing.
});
let ca = params.ca;

// etcd takes the common name of a client for its user, so that stays.
let client = "etcdsh";
let certificates = etcd.cert_list();
for row in certificates {
    if row.usage == "client" && "CN=" in (row.subject ?? "") { client = row.subject.split("CN=")[1].split(",")[0]; }
}
etcd.cert_issue(#{ ca: ca, create_ca: !params.drop_old, client: client, out: ca, bundle: `${ca}/bundle.crt` });

// Peers that have a CA of their own get a new one of their own.
let issuers = |usage| certificates.filter(|row| row.usage == usage && row.issuer != ()).map(|row| row.issuer);
let of_servers = issuers.call("server");
let has_peer_ca = !of_servers.is_empty() && issuers.call("peer").some(|issuer| issuer !in of_servers);
if has_peer_ca { etcd.cert_issue(#{ ca: ca, peers: true, bundle: `${ca}/peer-bundle.crt` }); }

// This is refused if a member or the profile still has a certificate of a CA that the file lacks.
let file = if params.drop_old { "ca.crt" } else { "bundle.crt" };
let done = [];
for row in etcd.setting_list("trusted-ca-file") + etcd.setting_list("peer-trusted-ca-file") {
    let path = row.running ?? row.next;
    if path == () || [row.member, path] in done { continue; }
    let prefix = if has_peer_ca && row.name.starts_with("peer-") { "peer-" } else { "" };
    etcd.member_put_file(row.member, [`${ca}/${prefix}${file}`], #{ to: [path] });
    done.push([row.member, path]);
}

// etcd reads its CAs only at startup.
let allow = if params.downtime { ["quorum_at_risk"] } else { [] };
if params.reject_clients { allow.push("client_rejected"); }
let restart = etcd.rolling_restart(#{ if_changed: true, settle: params.settle, allow: allow });
etcd.profile_set([`cacert=${ca}/${file}`, `cert=${ca}/${client}.crt`, `key=${ca}/${client}.key`]);

if params.drop_old {
    print(`The members trust only the new CA. The clients no longer need more than ${ca}/ca.crt.`);
} else if params.trust_only || restart.changed || restart.would_change {
    print(`The members trust both CAs. Give each client ${ca}/bundle.crt as its CA file.`);
    print("Then run this script again, without --trust-only, to switch the members.");
    if !params.trust_only { exit(3); }
} else {
    etcd.cert_issue(#{ ca: ca });
    print(`Give each client a certificate from "etcdsh cert issue --client NAME".`);
    print("With authentication, add --no-common-name for Patroni, APISIX and other clients of etcd's JSON gateway.");
    print("Then run this script again with --drop-old.");
}
