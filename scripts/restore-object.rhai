#!/usr/bin/env -S etcdsh run
//! Prints a Kubernetes object from a backup as JSON, so that kubectl can recreate it:
//!   etcdsh run scripts/restore-object.rhai BACKUP deployment web --namespace prod | kubectl create -f -
//!
//! When to use: an object was deleted or overwritten, and there is no other manifest for it. In a backup location, the
//!   last version in the newest backup that contains the object is used, or a later one in the change log. To choose another
//!   state, pass a file, --at or --revision. To validate the object first, use `kubectl create --dry-run=server`.
//! Command: etcdsh run scripts/restore-object.rhai BACKUP KIND NAME [--namespace NAMESPACE] [--at TIME] [--revision N]
//! BACKUP is a directory or s3:// URL that scripts/backup.rhai writes to, or a snapshot file. No cluster is contacted.
//! Create namespaces and custom resource definitions first, then owners such as deployments, and then the remaining
//! objects. The printed object has no status, owners or IDs. It keeps its finalizers, so remove those whose controller
//! is no longer running.

// PATH@TIME and PATH@rREVISION name one state, like a file.
fn names_state(path) {
    let parts = path.split("/").pop().split("@");
    parts.len() > 1 && ["r", "1", "2"].some(|start| parts[-1].starts_with(start)) && "0123456789".contains(parts[-1].sub_string(1, 1))
}

// Lists the states that valid backups restore, newest first. A base snapshot also restores the end of its change log.
fn list_states(backups) {
    let states = [];
    let ends = #{};
    for row in backups.filter(|row| row.verified && row.error == ()) {
        let end = `${row.history_id} ${row.restorable_revision}`;
        if (row.restorable_revision ?? 0) > row.revision && !ends.contains(end) {
            ends[end] = true;
            states.push(#{ path: `${row.path}@r${row.restorable_revision}`, time: row.restorable_to, history_id: row.history_id });
        }
        states.push(#{ path: row.path, time: row.time, history_id: row.history_id });
    }
    states.sort(|a, b| if a.time > b.time { -1 } else if a.time < b.time { 1 } else { 0 });
    states
}

let params = options(["backup", "kind", "name"], #{ namespace: (), at: (), revision: () });
let revision = if params.revision == () { () } else { params.revision.parse_int() };
let files = [];
let bases = [];
let unread = 0;
if params.at == () && revision == () && !names_state(params.backup) {
    try {
        let backups = etcd.backup_list(params.backup);
        files = list_states(backups);
        bases = backups.filter(|row| row.restorable_revision != ());
    } catch (error) {
        if error.code != "not_a_folder" {
            throw error;
        }
    }
}
let wanted = #{ namespace: params.namespace, manifest: true };
// The location itself comes first: it is refused if it has several histories.
for state in [#{ path: params.backup, history_id: () }] + files {
    let file = state.path;
    let object = ();
    // If a backup lacks the definition of a custom resource, continue: an older backup may have it.
    try {
        object = open_db(file).kube_get(params.kind, params.name, wanted + #{ at: params.at, revision: revision });
    } catch (error) {
        if files.is_empty() || error.code in ["history_ambiguous", "identity_missing"] {
            throw error;
        }
        unread += if file == params.backup { 0 } else { 1 };
        debug(`error: ${file}: ${error.message}; ${error.hint}`);
    }
    if object == () {
        continue;
    }
    let found = file;
    // The object may have changed between that backup and its deletion. A restore may have rolled back another history.
    let own = bases.filter(|base| base.history_id == state.history_id);
    if !own.is_empty() {
        let row = open_db(file).kube_list(params.kind, #{ name: params.name }).to_array().find(|row| row.namespace in [(), params.namespace ?? "default"]);
        let last = open_db(`${own[0].path}@r${own[0].restorable_revision}`).history(row.key, #{ limit: 2 }).to_array().find(|event| event.change == "put");
        let base = own.find(|base| last != () && base.revision <= last.revision && last.revision <= base.restorable_revision);
        if base != () && last.revision > row.mod_revision {
            found = `${base.path}@r${last.revision}`;
            object = open_db(found).kube_get(params.kind, params.name, wanted);
        }
    }
    debug(`found in ${found}`);
    if state.history_id != () && state.history_id != files[0].history_id {
        debug("warning: that backup is from before a restore, which may have rolled this version back. For a later one, find its deletion with `history --deleted --prefix / --db BACKUP`, and pass the revision before it with --revision");
    }
    print(object.to_json());
    exit(0);
}
let advice = if !bases.is_empty() { ". If it existed only between two snapshots, find its deletion with `history --deleted --prefix / --db BACKUP`, and pass the revision before it with --revision" } else { "" };
let failed = if unread > 0 { `, of which ${unread} could not be searched` } else { "" };
throw `no ${params.kind} named ${params.name} in ${max(files.len, 1)} backups${failed}${advice}`;
