#!/usr/bin/env -S etcdsh run
//! Lists Kubernetes objects whose owners no longer exist.
//!
//! When to use: deleted applications have left pods, replica sets or secrets behind, or the controller manager's
//!   garbage collector is not running.
//! Command: etcdsh run --profile NAME scripts/orphans.rhai [--db SNAPSHOT]
//! Nothing is deleted. Check each object before you delete it, and always delete it through the API server. The script
//! cannot see owners that are encrypted in etcd or stored in another etcd cluster, and prints a warning about that.

let params = options(#{ db: () });
let source = if params.db == () { etcd } else { open_db(params.db) };
let known = #{};
let owned = [];
let count = 0;
let hidden = 0;
for row in source.kube_list() {
    count += 1;
    if row.uid == () {
        hidden += 1;
    } else {
        known[row.uid] = true;
    }
    if !row.owner_uids.is_empty() {
        owned.push(#{ kind: row.kind, namespace: row.namespace, name: row.name, owner: row.owner, owner_uids: row.owner_uids });
    }
}
if hidden > 0 {
    debug(`warning: ${hidden} objects are encrypted or unreadable; the objects that they own are listed as orphans`);
}
// An object is not an orphan as long as one of its owners exists.
let orphans = owned.filter(|row| row.owner_uids.all(|uid| uid !in known));
for row in orphans {
    let name = if row.namespace == () { row.name } else { `${row.namespace}/${row.name}` };
    print(`${row.kind} ${name}, owner ${row.owner}`);
}
debug(`orphans: ${orphans.len} of ${count} objects`);
