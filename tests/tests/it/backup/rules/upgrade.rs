//! A location of an earlier release is continued without manual steps.

use std::path::Path;
use std::process::Command;

use etcdsh_tests::s3::S3Server;
use etcdsh_tests::{find_etcd, get_column, run_command};
use serde_json::Value as Json;

use super::fixtures::*;
use crate::compatibility::stored_files::{check_expected_times, check_fields_kept, find_stored};

/// Starts the cluster of a stored location at a revision. Its recorded peer URL gives it the same ID.
fn start_stored_cluster(release: &str, name: &str, reader: &BackupHost, revision: i64) -> SingleMember {
    reader.run_json(&format!("backup extract {} state.db --revision {revision}", reader.location));
    let peer = std::fs::read_to_string(find_stored(release, name).join("peer-url.txt")).unwrap();
    SingleMember::start_with(|config| {
        let mut etcdutl = Command::new(find_etcd("3.6").program("etcdutl"));
        etcdutl
            .args(["snapshot", "restore"])
            .arg(reader.home.path().join("state.db"))
            .arg("--data-dir")
            .arg(&config.data_dir);
        etcdutl.args([
            "--initial-cluster",
            &format!("default={}", peer.trim()),
            "--initial-advertise-peer-urls",
            peer.trim(),
        ]);
        run_command(&mut etcdutl, "").unwrap();
    })
}

#[rstest::rstest]
fn location_of_d5d7a3e_is_continued(#[values("plain", "encrypted")] name: &str) {
    let server = S3Server::start();
    let directory = tempfile::tempdir().unwrap();
    let key = find_stored("d5d7a3e", "encrypted/key.txt");
    let (location, path) = match name {
        "plain" => (directory.path().join("backups").display().to_string(), directory.path().join("backups")),
        _ => (BUCKET_LOCATION.to_owned(), server.path_of(BUCKET_LOCATION)),
    };
    copy_dir(find_stored("d5d7a3e", name).join("backups"), &path);
    let stored = list_files(&path);
    let reader = BackupHost::without_profile(&location).with_variables(server.variables()).with_identity(&key);
    let member = start_stored_cluster("d5d7a3e", name, &reader, 35);
    let host = BackupHost::new(&member, &location).with_variables(server.variables());
    if name == "encrypted" {
        host.expect_error("backup follow --duration 1s", "encryption_required");
        let recipient =
            run_command(Command::new(etcdsh_tests::find_tool("age-keygen")).arg("-y").arg(&key), "").unwrap();
        host.write_profile(&format!("encrypt_to = [{:?}]", recipient.trim()));
    }

    let missed = member.put("/k", "missed");
    let process = host.start_follow("--keep-changes 36500d");
    let recorded = member.put("/k", "recorded");
    reader.wait_until_stored(&recorded);
    let log = process.stop();
    // Without the private key, the stored events cannot be compared with the cluster, so a new chain begins.
    assert!(!log.contains("have changed") && log.contains("warning") == (name == "encrypted"), "{log}");
    assert!(stored.iter().all(|path| path.exists()));
    [&missed, &recorded].into_iter().for_each(|state| reader.check_revision(state));
    check_expected_times("d5d7a3e", name, |words| reader.run(&format!("{} --db {location}", words.join(" "))));

    let saved = member.put("/k", "saved");
    host.save_backup("");
    assert_eq!(reader.read_keys(""), saved.keys);
    let rows = reader.run_json(&format!("backup list {location} --check"));
    assert!(get_column(&rows, "history_id").iter().all(|id| **id == rows[0]["history_id"]), "{rows}");

    // The old segments expire like new ones.
    let is_old_segment = |path: &&std::path::PathBuf| path.to_string_lossy().contains(".pb.gz");
    let process = host.spawn_follow("--keep-changes 1s --base-every 2s");
    stored
        .iter()
        .filter(is_old_segment)
        .for_each(|path| process.wait_for(path.file_name().unwrap().to_str().unwrap(), 1));
    process.stop();
    assert_eq!(reader.read_keys(""), saved.keys);
}

/// Reads the chains from the newest entry of a location's manifest.
fn read_chains(location: impl AsRef<Path>) -> Vec<Json> {
    let entry = list_files(location).into_iter().find(|path| path.parent().unwrap().ends_with("manifest")).unwrap();
    let manifest: Json = serde_json::from_slice(&std::fs::read(entry).unwrap()).unwrap();
    manifest["chains"].as_array().unwrap().clone()
}

#[test]
fn location_of_c63ae7b_is_continued() {
    let directory = tempfile::tempdir().unwrap();
    let key = find_stored("c63ae7b", "encrypted/key.txt");
    let location = directory.path().join("backups").display().to_string();
    copy_dir(find_stored("c63ae7b", "plain/backups"), &location);
    let old = read_chains(&location);
    let reader = BackupHost::without_profile(&location).with_identity(&key);
    let member = start_stored_cluster("c63ae7b", "plain", &reader, old[1]["revision"].as_i64().unwrap());
    let host = BackupHost::new(&member, &location);
    // A new recipient causes a new base snapshot, whatever the age of the last one.
    let recipient = run_command(Command::new(etcdsh_tests::find_tool("age-keygen")).arg("-y").arg(&key), "").unwrap();
    host.write_profile(&format!("encrypt_to = [{:?}]", recipient.trim()));

    let missed = member.put("/k", "missed");
    let process = host.start_follow("--keep-changes 36500d");
    let recorded = member.put("/k", "recorded");
    reader.wait_until_stored(&recorded);
    process.stop();
    [&missed, &recorded].into_iter().for_each(|state| reader.check_revision(state));
    let rows = reader.run_json(&format!("backup list {location} --check"));
    assert!(get_column(&rows, "history_id").iter().all(|id| **id == "6a123383e91bd784"), "{rows}");

    let new = read_chains(&location);
    check_fields_kept(&old[0], &new[0]);
    // The members, the users and the recipients are those of the encrypted location, so their hashes must be too.
    let base = new.last().unwrap()["bases"].as_array().unwrap().last().unwrap();
    let encrypted = read_chains(find_stored("c63ae7b", "encrypted/backups"));
    check_fields_kept(&encrypted[1]["bases"][0]["state"], &base["state"]);
}
