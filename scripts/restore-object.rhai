#!/usr/bin/env -S etcdsh run
//! Prints a Kubernetes object from a backup as JSON, so that kubectl can recreate it:
//!   etcdsh run scripts/restore-object.rhai BACKUP deployment web --namespace prod | kubectl create -f -
//!
//! When to use: an object was deleted or overwritten, and there is no other manifest for it. In a backup location, the
//!   newest backup that contains the object is used; pass a file to choose another backup. To validate the object
//!   first, use `kubectl create --dry-run=server`.
//! Command: etcdsh run scripts/restore-object.rhai BACKUP KIND NAME [--namespace NAMESPACE]
//! BACKUP is a directory or s3:// URL that scripts/backup.rhai writes to, or a snapshot file. No cluster is contacted.
//! Create namespaces and custom resource definitions first, then owners such as deployments, and then the remaining
//! objects. The printed object has no status, owners or IDs. It keeps its finalizers, so remove those whose controller
//! is no longer running.

let params = options(["backup", "kind", "name"], #{ namespace: () });
let files = [];
try {
    // The list is sorted newest first.
    files = etcd.backup_list(params.backup).filter(|row| row.verified && row.error == ()).map(|row| row.path);
} catch (error) {
    if error.code != "not_a_folder" {
        throw error;
    }
    files = [params.backup];
}
for file in files {
    let object = ();
    // If a backup lacks the definition of a custom resource, continue: an older backup may have it.
    try {
        object = open_db(file).kube_get(params.kind, params.name, #{ namespace: params.namespace, manifest: true });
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
