#!/usr/bin/env -S etcdsh run
//! Prints a Kubernetes object from a backup as JSON, so that kubectl can recreate it:
//!   etcdsh run scripts/restore-object.rhai BACKUP deployment web --namespace prod | kubectl create -f -
//!
//! When to use: an object was deleted or overwritten, and there is no other manifest for it. In a backup location, the
//!   newest backup that contains the object is used, including the end of a change log. To choose another state, pass a
//!   file, --at or --revision. To validate the object first, use `kubectl create --dry-run=server`.
//! Command: etcdsh run scripts/restore-object.rhai BACKUP KIND NAME [--namespace NAMESPACE] [--at TIME] [--revision N]
//! BACKUP is a directory or s3:// URL that scripts/backup.rhai writes to, or a snapshot file. No cluster is contacted.
//! Create namespaces and custom resource definitions first, then owners such as deployments, and then the remaining
//! objects. The printed object has no status, owners or IDs. It keeps its finalizers, so remove those whose controller
//! is no longer running.

// BASE@TIME and BASE@rREVISION name one state, like a file.
fn names_state(path) {
    let name = path.split("/").pop();
    name.contains(".db@") || name.contains(".age@")
}

// Lists the states that valid backups restore, newest first. A base snapshot also restores the end of its change log.
fn list_states(backups) {
    let states = [];
    let ends = #{};
    for row in backups.filter(|row| row.verified && row.error == ()) {
        let end = `${row.cluster_id} ${row.restorable_revision}`;
        if (row.restorable_revision ?? 0) > row.revision && !ends.contains(end) {
            ends[end] = true;
            states.push(#{ path: `${row.path}@r${row.restorable_revision}`, time: row.restorable_to });
        }
        states.push(#{ path: row.path, time: row.time });
    }
    states.sort(|a, b| if a.time > b.time { -1 } else if a.time < b.time { 1 } else { 0 });
    states.map(|state| state.path)
}

let params = options(["backup", "kind", "name"], #{ namespace: (), at: (), revision: () });
let revision = if params.revision == () { () } else { params.revision.parse_int() };
let files = [params.backup];
if params.at == () && revision == () && !names_state(params.backup) {
    try {
        files = list_states(etcd.backup_list(params.backup));
    } catch (error) {
        if error.code != "not_a_folder" {
            throw error;
        }
    }
}
for file in files {
    let object = ();
    // If a backup lacks the definition of a custom resource, continue: an older backup may have it.
    try {
        object = open_db(file).kube_get(params.kind, params.name, #{ namespace: params.namespace, manifest: true, at: params.at, revision: revision });
    } catch (error) {
        debug(`error: ${file}: ${error.message}; ${error.hint}`);
    }
    if object != () {
        debug(`found in ${file}`);
        print(object.to_json());
        exit(0);
    }
}
throw `no ${params.kind} named ${params.name} in ${files.len} backups`;
