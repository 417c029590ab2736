//! `backup delete` keeps what a restore needs, and `backup accept` deletes nothing.

use std::path::PathBuf;

use etcdsh_core::profile::Profile;
use etcdsh_tests::s3::S3Server;
use etcdsh_tests::{TestCluster, without_tls};
use rstest::rstest;
use serde_json::json;

use super::fixtures::*;

fn find_newest_history(host: &BackupHost) -> String {
    host.run_json("backup list")[0]["history_id"].as_str().unwrap().to_owned()
}

#[test]
fn newest_intact_backup_and_needed_base_snapshot_stay() {
    let member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    member.put("/k", "v");
    host.start_follow("").stop();
    let base = host.list_snapshots().remove(0);
    let [old, intact, corrupt] = ["--compress", "", ""].map(|options| host.save_backup(options));
    std::fs::write(&corrupt, vec![0; std::fs::read(&corrupt).unwrap().len()]).unwrap();
    let before = list_files(&host.location);
    for target in [&base, &intact, &format!("--history {} --expect 4", find_newest_history(&host))] {
        host.expect_error(&format!("backup delete {target} --allow writes_missing"), "backup_needed");
    }
    host.expect_error(&format!("backup delete {}", host.location), "invalid_argument");
    host.expect_error(&format!("backup delete {}/other.db", host.location), "no_backup");
    let plan = host.run_json(&format!("backup delete {old} --dry-run"));
    assert_eq!(json!([plan["ok"], plan["changed"], plan["removed"][0]["path"]]), json!([true, false, old]));
    assert_eq!(list_files(&host.location), before);

    let undescribed = host.save_backup("");
    std::fs::remove_file(PathBuf::from(&undescribed).with_extension("json")).unwrap();
    host.expect_error(&format!("backup delete {undescribed}"), "writes_missing");

    for path in [old, corrupt, undescribed + " --allow writes_missing"] {
        assert_eq!(host.run_json(&format!("backup delete {path}"))["changed"], true);
    }
    assert_eq!(host.list_snapshots(), [intact, base]);
}

#[rstest]
fn history_from_before_a_wipe_needs_the_count_and_an_override(#[values(false, true)] is_bucket: bool) {
    let mut member = SingleMember::start();
    let server = is_bucket.then(S3Server::start);
    let host = server.as_ref().map_or_else(|| BackupHost::for_dir(&member), |it| BackupHost::for_bucket(&member, it));
    let directory = server.as_ref().map_or_else(|| PathBuf::from(&host.location), |it| it.path_of(BUCKET_LOCATION));
    member.put("/k", "1");
    let process = host.start_follow("--compress");
    member.put("/k", "2");
    process.stop();
    let real = host.save_backup("");
    let history = find_newest_history(&host);
    let delete = format!("backup delete --history {history}");
    let manifest = directory.join(format!("changes/{history}/manifest"));
    copy_dir(&manifest, member.shared_dir("manifest"));
    member.restart_after(|data| std::fs::remove_dir_all(data).unwrap());
    let new = host.save_backup("--fail-on never");

    let before = list_files(&directory);
    host.expect_error(&format!("backup delete {real}"), "writes_missing");
    let refusal = host.expect_error(&format!("{delete} --expect 2"), "writes_missing").stderr;
    assert_eq!(host.paste(&format!("{} -o json", find_quoted_command(&refusal))).parse_json()["snapshot_revision"], 3);
    for count in ["", "--expect 1"] {
        host.expect_error(&format!("{delete} --allow writes_missing {count}"), "unexpected_count");
    }
    let plan = host.run_json(&format!("{delete} --allow writes_missing --dry-run"));
    assert_eq!(list_files(&directory), before);

    assert_eq!(host.run_json(&format!("{delete} --allow writes_missing --expect 2"))["removed"], plan["removed"]);
    assert_eq!(host.list_snapshots(), [new]);
    assert_eq!(list_files(directory.join("changes")), Vec::<PathBuf>::new());

    // A writer that was held up writes its manifest once more.
    copy_dir(member.shared_dir("manifest"), &manifest);
    host.run_json(&format!("{delete} --expect 0"));
    assert_eq!(list_files(directory.join("changes")), Vec::<PathBuf>::new());
    host.save_backup("");
}

#[test]
fn accepted_restore_is_no_loss_on_any_host_until_the_next_one() {
    let mut member = SingleMember::start();
    let [host, other] = [(); 2].map(|()| BackupHost::for_dir(&member));
    let old_data = member.shared_dir("old");
    member.put("/k", "good");
    member.restart_after(|data| copy_dir(data, &old_data));
    ["1", "2", "3"].into_iter().for_each(|value| drop(member.put("/k", value)));
    let abandoned = host.save_backup("--also copy");
    let history = find_newest_history(&host);
    assert_eq!(host.run_json("backup accept")["changed"], false);

    member.restart_after(|data| copy_dir(&old_data, data));
    let state = member.put("/k", "wanted");
    let plan = host.run_json("backup accept --dry-run");
    assert_eq!(json!([plan["ok"], plan["changed"], plan["histories"]]), json!([true, false, [history]]));
    assert_eq!(host.run("backup run").status.code(), Some(3));
    let finding = host.find_finding("revision_lost").unwrap();
    host.paste(finding["remedy"].as_str().unwrap().split('`').find(|it| it.contains("backup accept")).unwrap());

    host.save_backup("--keep-last 1 --also copy");
    other.save_backup("--keep-last 1");
    assert_eq!([&host, &other].map(|it| it.find_finding("revision_lost")), [None, None]);
    assert_eq!(host.run_json("cluster recover --dry-run")["ok"], true);
    assert_eq!(other.read_keys(""), state.keys);
    assert!(host.list_snapshots().contains(&abandoned));
    host.run_json(&format!("backup delete --history {history} --expect 1 --dry-run"));

    member.restart_after(|data| std::fs::remove_dir_all(data).unwrap());
    assert_eq!(host.run("backup run").status.code(), Some(3));
    assert_eq!(other.find_finding("revision_lost").unwrap()["evidence"]["revision_before"], state.revision);
}

#[test]
fn wipe_right_after_an_acceptance_is_a_loss() {
    let mut member = SingleMember::start();
    let [host, other] = [(); 2].map(|()| BackupHost::for_dir(&member));
    ["1", "2", "3"].into_iter().for_each(|value| drop(member.put("/k", value)));
    host.save_backup("");
    member.restart_after(|data| std::fs::remove_dir_all(data).unwrap());
    // A timer saves the empty cluster, which the wanted data continue.
    assert_eq!(host.run("backup run").status.code(), Some(3));
    let state = member.put("/k", "wanted");
    host.run_json("backup accept");

    member.restart_after(|data| std::fs::remove_dir_all(data).unwrap());
    assert_eq!(other.run("backup run").status.code(), Some(3));
    assert_eq!(other.find_finding("revision_lost").unwrap()["evidence"]["revision_before"], state.revision);
}

#[test]
fn loss_that_a_recovery_has_kept_can_be_accepted() {
    let cluster = TestCluster::start("3.6", without_tls(1));
    let profile = Profile { backups: Some(cluster.home().join("backups")), ..cluster.profile() };
    let call = |name, args| cluster.call_with_profile(&profile, name, args);
    cluster.run_etcdctl(&["put", "/k", "saved"]);
    call("backup run", json!({ "compress": true })).unwrap();
    cluster.kill(&["infra1"]);
    cluster.wipe("infra1");
    call("sandbox restart", json!({})).unwrap();
    assert_eq!(call("cluster recover", json!({})).unwrap_err().code(), "cluster_serves");
    call("cluster recover", json!({ "source": "infra1" })).unwrap();

    assert_eq!(call("backup accept", json!({})).unwrap()["changed"], true);
    let findings = call("doctor", json!({ "sample": "500ms" })).unwrap();
    assert!(!findings.to_string().contains("revision_lost"), "{findings}");
    cluster.kill(&["infra1"]);
    assert_eq!(call("cluster recover", json!({})).unwrap()["ok"], true);
    assert_eq!(cluster.run_etcdctl(&["get", "/k"]), "");
}
