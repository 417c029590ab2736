//! Backups of members that differ, and the snapshots that changes of members save.

use std::path::Path;

use etcdsh_core::context::CancelToken;
use etcdsh_core::event::OperationEvent;
use etcdsh_core::profile::Profile;
use etcdsh_tests::{TestCluster, get_column, json_to_record, shared_runner, without_tls};
use serde_json::{Value as Json, json};

use super::fixtures::*;

/// A changed value lets a transaction succeed on one follower alone, which then has the newest revision.
#[test]
fn backup_has_the_data_of_the_majority_and_deletes_nothing_while_members_differ() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let name = cluster.list_followers().remove(0);
    let member = cluster.member(&name);
    cluster.run_etcdctl_on(&name, &["put", "/k", "RIGHT"]);
    // The snapshot also commits the value to the member's file.
    cluster.call("backup run", json!({ "folder": "backups", "member": name })).unwrap();
    cluster.kill(&[&name]);
    let path = member.data_dir().join("member/snap/db");
    let mut bytes = std::fs::read(&path).unwrap();
    while let Some(at) = bytes.windows(5).position(|part| part == b"RIGHT") {
        bytes[at..at + 5].copy_from_slice(b"WRONG");
    }
    std::fs::write(path, bytes).unwrap();
    shared_runner().block_on(member.restart(LONG_WAIT)).unwrap();
    cluster.wait_until_healthy(3);
    cluster.run_etcdctl_with_input(&["txn"], "value(\"/k\") = \"WRONG\"\n\nput /only x\n\n\n").unwrap();
    cluster.run_etcdctl_on(&name, &["put", "/later", "v"]);

    let report = cluster.call("backup run", json!({ "folder": "backups", "keep_last": 1 })).unwrap();
    assert_eq!(json!([report["verdict"], report["removed"]]), json!(["warning", []]));
    let saved = Path::new(report["saved"]["path"].as_str().unwrap());
    assert_eq!(cluster.caller.call_on_file(saved, "get", json!({ "key": "/k" })).unwrap()["value"], "RIGHT");
    let metadata: Json = serde_json::from_slice(&std::fs::read(saved.with_extension("json")).unwrap()).unwrap();
    assert_eq!(get_column(&metadata["members"], "name"), ["infra1", "infra2", "infra3"]);
    assert_eq!(cluster.call("backup accept", json!({ "folder": "backups" })).unwrap_err().code(), "data_differs");
}

#[test]
fn snapshot_of_a_change_is_encrypted_once_no_open_run_needs_it() {
    let cluster = TestCluster::start("3.6", without_tls(3));
    let key = AgeKeyPair::generate(&cluster, "key.txt");
    let profile = Profile { encrypt_to: vec![key.recipient], ..cluster.profile() };
    let call = |name, args| cluster.call_with_profile(&profile, name, args).unwrap();
    let list_saved = |extension: &str| -> Vec<String> {
        let files = list_files(cluster.dirs.state.join("snapshots")).into_iter();
        files.filter(|path| path.extension().unwrap() == extension).map(|path| path.display().to_string()).collect()
    };
    let stop_after_snapshot = |name, args| {
        let cancel = CancelToken::new();
        let events = |event: &OperationEvent| {
            if matches!(event, OperationEvent::Intent { step, .. } if step != "save_snapshot") {
                cancel.cancel();
            }
        };
        let args = json_to_record(args);
        cluster.caller.call_for_value_with_closures(&profile, name, args, &events, &[], cancel.clone()).unwrap_err();
        assert_eq!(list_saved("db").len(), 1, "a repair needs no private key");
    };
    cluster.run_etcdctl(&["put", "/k", "secret"]);

    // The command has no profile.
    stop_after_snapshot("space recover", json!({}));
    let abandoned = cluster.call("change abandon", json!({ "id": call("change list", json!({}))[0]["id"] })).unwrap();
    let [file] = <[_; 1]>::try_from(list_saved("age")).unwrap();
    assert!(list_saved("db").is_empty() && abandoned.to_string().contains(&file), "{abandoned}");
    assert_eq!(BackupHost::without_profile(&file).with_identity(&key.file).read_keys("")["/k"].0, "secret");

    // The second run supersedes the first.
    let replace = json!({ "member": cluster.list_followers().remove(0), "allow": ["member_healthy"] });
    stop_after_snapshot("member replace", replace.clone());
    let report = call("member replace", replace).to_string();
    assert_eq!((list_saved("db").len(), list_saved("age").len()), (0, 3));
    let file = list_saved("age").into_iter().find(|file| report.contains(file)).unwrap();
    let shown = call("change show", json!({ "id": call("change list", json!({}))[0]["id"] }));
    assert!(shown.to_string().contains(&file), "{shown}");
}

#[test]
fn undo_needs_the_private_key_only_after_a_compaction() {
    let member = SingleMember::start();
    let key = AgeKeyPair::generate(&member.home, "key.txt");
    let host = BackupHost::for_dir(&member);
    host.write_profile(&format!("encrypt_to = [{:?}]", key.recipient));
    let state = member.put("/k", "secret");
    let delete =
        || format!("change undo {}", host.run_json("delete /k --snapshot-first")["change_id"].as_str().unwrap());

    host.run_json(&delete());
    let undo = delete();
    member.compact();
    host.expect_error(&undo, "identity_missing");
    host.run_json(&format!("{undo} --identity {}", key.file.display()));

    assert_eq!(member.read_state().keys["/k"].0, state.keys["/k"].0);
    let files = list_files(host.home.caller_dirs().state.join("snapshots"));
    assert!(files.len() == 2 && files.iter().all(|path| path.extension().unwrap() == "age"), "{files:?}");
}

/// Some releases of etcd 3.5 do not store the name of a member that joined later.
#[test]
fn restore_takes_the_names_of_members_from_the_metadata() {
    let member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let path = Path::new(&host.save_backup("")).with_extension("json");
    let mut metadata: Json = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    metadata["members"][0]["name"] = json!("listed");
    std::fs::write(path, metadata.to_string()).unwrap();
    let plan =
        BackupHost::without_profile(&host.location).run_json(&format!("snapshot restore plan {}", host.location));
    assert_eq!(get_column(&plan["members"], "name"), ["listed"]);
}
