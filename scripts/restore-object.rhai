#!/usr/bin/env -S etcdsh run
//! Prints a Kubernetes object from a backup as JSON, so that kubectl can recreate it:
//!   etcdsh run scripts/restore-object.rhai BACKUP deployment web --namespace prod | kubectl create -f -
//!
//! When to use: an object was deleted or overwritten, and there is no other manifest for it. In a backup location, the
//!   last version in the newest backup that contains the object is used, or a later one in the change log. To choose another
//!   state, pass a file, --at or --revision. To validate the object first, use `kubectl create --dry-run=server`.
//! Command: etcdsh run scripts/restore-object.rhai BACKUP KIND NAME [--namespace NAMESPACE] [--at TIME] [--revision N]
//! BACKUP is a directory or s3:// URL that scripts/backup.rhai writes to, or a snapshot file. No cluster is contacted.
//! For several objects or a whole namespace, use `etcdsh kube export`: a StatefulSet that is created before its claims gets
//! empty ones. The printed object has no status, owners or IDs. It keeps its finalizers, so remove those whose controller
//! is no longer running.

let params = options(["backup", "kind", "name"], #{ namespace: (), at: (), revision: () });
let wanted = #{ namespace: params.namespace, at: params.at, revision: params.revision?.parse_int(), manifest: true, search_backups: true };
let object = open_db(params.backup).kube_get(params.kind, params.name, wanted);
if object == () {
    throw `no ${params.kind} named ${params.name} in ${params.backup}`;
}
print(object.to_json());
