//! Restores between hosts with other programs than GNU tar.

use etcdsh_storage::fixtures::write_program;
use etcdsh_tests::without_tls;
use serde_json::json;

use super::hosted_cluster::{HostKind, HostedCluster};

/// Adds a file for extended attributes, as the tar of macOS does.
const MAC_TAR: &str = r#"#!/bin/sh
[ -n "$COPYFILE_DISABLE" ] && exec /bin/tar "$@"
exec /bin/tar "$@" -C "${0%/*}" --transform 's/^tar$/._tar/' tar
"#;

/// Refuses sparse files, whose sizes add up to more than that of their archive.
const SMALL_TAR: &str = r#"#!/bin/sh
[ "$1" = --version ] && exec echo 'tar (NAME) 1.35.0'
cat >"$0.input"
size=$(/bin/tar -tvf "$0.input" | awk '{ size += $3 } END { print size + 0 }')
[ "$size" -le "$(wc -c <"$0.input")" ] || { echo 'tar: unknown typeflag: 0x53' >&2; exit 1; }
exec /bin/tar "$@" <"$0.input"
"#;

#[test]
fn transfer_is_rehearsed_and_works_from_macos_to_busybox() {
    let fleet = HostedCluster::start("3.6", without_tls(1), HostKind::RemoteUnit);
    fleet.cluster.run_etcdctl(&["put", "key", "saved"]);
    let file = fleet.cluster.home().join("s.db");
    fleet.call("snapshot save", json!({ "path": file })).unwrap();
    fleet.cluster.run_etcdctl(&["put", "key", "undone"]);
    let restore = |is_dry: bool| {
        fleet.call("restore cluster", json!({ "file": file, "allow": ["cluster_serves"], "dry_run": is_dry }))
    };

    let remote_tar = fleet.machine_dir("infra1").join("tar");
    write_program(&remote_tar, SMALL_TAR);
    let refusal = restore(true).unwrap_err();
    assert_eq!(refusal.code(), "host_failed", "{refusal:?}");

    write_program(&remote_tar, &SMALL_TAR.replace("NAME", "busybox"));
    write_program(&fleet.cluster.bin().join("tar"), MAC_TAR);
    assert_eq!(restore(false).unwrap()["ok"], true);
    assert_eq!(fleet.cluster.run_etcdctl(&["get", "key", "--print-value-only"]).trim(), "saved");
}
