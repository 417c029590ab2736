#!/usr/bin/env -S etcdsh run --allow certificates,maintain,files
//! Turns on TLS with client certificates for the peers and the clients of a plain cluster, one member at a time.
//!
//! When to use: the cluster runs with http, on hosts whose certificates no platform manages (docs/guides/https.md).
//! Command: etcdsh run --allow certificates,maintain,files --profile NAME scripts/enable-tls.rhai CA
//! CA is the local directory of the CA, which is created if it has none. The profile needs `hosts`.
//! The client ports then serve both http and https, and the profile uses https. Once all clients have a certificate and
//! use https, run the script again with --close-plain. After an interruption, run it again.

let params = options(["ca"], #{
    dir: (), // Directory for the certificates on the hosts; by default the one in use, or /etc/etcd/pki.
    port: (), // Port for clients with TLS; by default the plain one, if etcd can serve both there.
    close_plain: false, // Stop serving clients without TLS.
    reject_clients: false, // Go on although a member rejects a client that was connected before.
    settle: "5s", // Time that a member must be healthy before the next one restarts.
    downtime: false, // Accept that a cluster of one or two members stops serving during each restart.
    dry_run: false, // Show the steps, and change nothing.
});

fn to_https(urls, port) {
    urls.map(|url| {
        let parts = url.split_rev(":", 2);
        if url.starts_with("https") { url } else { `https${parts[1].sub_string(4)}:${port ?? parts[0]}` }
    })
}

// Returns the settings with a member's client URLs: those with TLS, and the plain ones too if they are kept.
fn client_settings(member, port, keeps_plain) {
    let names = ["listen-client-urls", "advertise-client-urls", "listen-client-http-urls"].filter(|name| name in member.urls);
    names.map(|name| {
        let plain = member.urls[name].filter(|url| !url.starts_with("https"));
        // The listener for HTTP keeps its own port.
        let own_port = if name == "listen-client-http-urls" { () } else { port };
        let secure = if plain == member.urls[name] { to_https(plain, own_port) } else { member.urls[name].filter(|url| url !in plain) };
        `${name}=${(if keeps_plain { plain + secure } else { secure }).join(",")}`
    })
}

fn file_settings(prefix, dir) {
    [`cert-file=${dir}/{name}.crt`, `key-file=${dir}/{name}.key`, `trusted-ca-file=${dir}/ca.crt`, "client-cert-auth=true"].map(|it| prefix + it)
}

let allow = ["setting_not_tuning"];
if params.downtime { allow.push("quorum_at_risk"); }
if params.reject_clients { allow.push("client_rejected"); }
let set = |member, settings| etcd.setting_set(settings, #{ members: [member.name], allow: allow, settle: params.settle });

let used = #{};
for row in etcd.setting_list("cert-file") { if row.next != () { used[row.name] = row.next.split_rev("/", 2)[1]; } }
let dir = params.dir ?? used.get("cert-file") ?? "/etc/etcd/pki";
etcd.cert_issue(#{ ca: params.ca, create_ca: true, dir: dir, client: "etcdsh", out: params.ca });

// The peers get a CA of their own, so that no client can connect as a member. Those that share the clients' CA keep it.
let peer_dir = if (used.get("peer-cert-file") ?? "/peer").ends_with("/peer") { `${dir}/peer` } else { dir };
if peer_dir != dir { etcd.cert_issue(#{ ca: params.ca, peers: true, dir: peer_dir }); }

// A member that an interrupted run has stopped or switched comes first, and the leader last.
let rows = etcd.setting_list("urls").filter(|row| (row.running ?? row.next) != ());
let members = etcd.status().map(|status| {
    let urls = #{ "listen-peer-urls": ["http://localhost:2380"] };
    for row in rows { if row.member == status.name { urls[row.name] = (row.running ?? row.next).split(","); } }
    let is_switched = urls["listen-peer-urls"][0].starts_with("https");
    #{ name: status.name, urls: urls, turn: if status.error != () { 0 } else if is_switched { 1 } else if status.role != "leader" { 2 } else { 3 } }
}).sort_by("turn");

// All members need the CA before the first one serves its peers with TLS.
let files = file_settings("", dir) + file_settings("peer-", peer_dir);
for member in members { set.call(member, files + client_settings(member, params.port, true)); }
for member in members {
    let listed = etcd.member_list().find(|row| row.name == member.name).peer_urls;
    set.call(member, [`listen-peer-urls=${to_https(member.urls["listen-peer-urls"], ()).join(",")}`, `initial-advertise-peer-urls=${to_https(listed, ()).join(",")}`]);
}

let endpoints = to_https(etcd.status().map(|row| row.endpoint).filter(|endpoint| endpoint != ()), params.port).join(",");
etcd.profile_set([`endpoints=${endpoints}`, `cacert=${params.ca}/ca.crt`, `cert=${params.ca}/etcdsh.crt`, `key=${params.ca}/etcdsh.key`]);
if params.close_plain {
    for member in members { set.call(member, client_settings(member, params.port, false)); }
} else {
    print(`Give each client ${params.ca}/ca.crt, a certificate from "etcdsh cert issue --client NAME", and these endpoints: ${endpoints}`);
    print("With authentication, add --no-common-name for Patroni, APISIX and other clients of etcd's JSON gateway.");
    print("Then run this script again with --close-plain.");
}
