#!/usr/bin/env -S etcdsh run --allow certificates,maintain,files,exec
//! Replaces the cluster's CA by one with a new key. The members first trust both, and then get new certificates and keys.
//!
//! When to use: the CA's key has leaked or is lost, and no platform manages the certificates (docs/guides/certificates.md).
//! Command: etcdsh run --allow certificates,maintain,files,exec --profile NAME scripts/rotate-ca.rhai CA
//! CA is the local directory of the new CA, which is created if it has none. The profile needs `hosts`.
//! Other clients must trust the new CA before the members switch: run the script with --trust-only, and give them
//! CA/bundle.crt. Once they all have new certificates, run it with --drop-old. After an interruption, run it again.

let params = options(["ca"], #{
    trust_only: false, // Stop once the members trust both CAs.
    drop_old: false, // Stop trusting the old CA.
    settle: "5s", // Time that a member must be healthy before the next one restarts.
    downtime: false, // Accept that a cluster of one or two members stops serving during each restart.
    dry_run: false, // Show the steps, and change nothing.
});
let ca = params.ca;

// etcd takes the common name of a client for its user, so that stays.
let client = "etcdsh";
for row in etcd.cert_list() {
    if row.usage == "client" && "CN=" in (row.subject ?? "") { client = row.subject.split("CN=")[1].split(",")[0]; }
}
etcd.cert_issue(#{ ca: ca, create_ca: !params.drop_old, client: client, out: ca, bundle: `${ca}/bundle.crt` });

// This is refused if a member or the profile still has a certificate of a CA that the file lacks.
let trusted = if params.drop_old { `${ca}/ca.crt` } else { `${ca}/bundle.crt` };
let done = [];
for row in etcd.setting_list("trusted-ca-file") + etcd.setting_list("peer-trusted-ca-file") {
    let path = row.running ?? row.next;
    if path == () || [row.member, path] in done { continue; }
    etcd.member_put_file(row.member, [trusted], #{ to: [path] });
    done.push([row.member, path]);
}

// etcd reads its CAs only at startup.
etcd.rolling_restart(#{ settle: params.settle, allow: if params.downtime { ["quorum_at_risk"] } else { [] } });
etcd.profile_set([`cacert=${trusted}`, `cert=${ca}/${client}.crt`, `key=${ca}/${client}.key`]);

if params.drop_old {
    print(`The members trust only the new CA. The clients no longer need more than ${ca}/ca.crt.`);
} else if params.trust_only {
    print(`Give each client ${ca}/bundle.crt as its CA file. Then run this script again without --trust-only.`);
} else {
    etcd.cert_issue(#{ ca: ca });
    print(`Give each client ${ca}/bundle.crt, and a certificate from "etcdsh cert issue --client NAME".`);
    print("Then run this script again with --drop-old.");
}
