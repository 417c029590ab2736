#!/usr/bin/env -S etcdsh run
//! Prints a Kubernetes object from a backup as JSON, so that kubectl can create it again:
//! etcdsh run scripts/restore-object.rhai BACKUP deployment web --namespace prod | kubectl create -f -
//!
//! When: an object was deleted or overwritten, and no other manifest of it exists. Of a backup folder, the newest backup that has the
//! object is used. Pass a file to choose another. To see first what the API server thinks of it, use `kubectl create --dry-run=server`.
//! Use: etcdsh run scripts/restore-object.rhai BACKUP KIND NAME [--namespace NAMESPACE]
//! BACKUP is a backup folder or s3:// address of scripts/backup.rhai, or a snapshot file. No cluster is contacted.
//! Create namespaces and custom resource definitions first, then owners such as deployments, then the rest. The object has no status,
//! no owners and no IDs. It keeps its finalizers: remove those whose controller no longer runs.

let params = options(["backup", "kind", "name"], #{ namespace: () });
let files = [];
try {
    // The list begins with the newest.
    files = etcd.backup_list(params.backup).filter(|row| row.verified && row.error == ()).map(|row| row.path);
} catch (error) {
    if error.code != "not_a_folder" {
        throw error;
    }
    files = [params.backup];
}
for file in files {
    let object = ();
    // A backup without the definition of a custom resource is no obstacle: an older one may have it.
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
