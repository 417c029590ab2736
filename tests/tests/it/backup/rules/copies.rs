//! `backup copy` and `--also` include the change log.

use etcdsh_tests::s3::S3Server;
use rstest::rstest;

use super::fixtures::*;

#[test]
fn change_log_is_copied_incrementally_and_encrypted_on_the_way() {
    let member = SingleMember::start();
    let server = S3Server::start();
    let host = BackupHost::for_dir(&member).with_variables(server.variables());
    let key = AgeKeyPair::generate(&member.home, "key.txt");
    let also = "s3://bucket/also";
    let encrypt = format!("--encrypt-to {}", key.recipient);
    let copy = format!("backup copy {} {BUCKET_LOCATION} {encrypt}", host.location);
    let open = |location: &str| {
        BackupHost::without_profile(location).with_variables(server.variables()).with_identity(&key.file)
    };
    let process = host.start_follow("");
    let mut stored = Vec::new();
    for value in ["first", "second"] {
        let state = member.put("/k", value);
        stored.push((host.wait_until_stored(&state), state));
        let before = list_files(server.path_of(BUCKET_LOCATION));
        let planned = host.run_json(&format!("{copy} --dry-run"));
        assert_eq!(list_files(server.path_of(BUCKET_LOCATION)), before);
        let report = host.run_json(&copy);
        assert!(
            report["segments"].as_i64() > Some(0) && report["segments"] == planned["segments"],
            "{report} {planned}"
        );
        assert_eq!(host.run_json(&copy)["segments"], 0);
        assert_eq!(open(BUCKET_LOCATION).read_keys(""), member.read_state().keys);
        host.save_backup(&format!("--also {also}"));
    }
    process.stop();
    for path in list_files(server.path_of(BUCKET_LOCATION)) {
        assert!(["age", "json", "base"].iter().any(|end| path.extension().unwrap() == *end), "{path:?}");
    }

    // Encrypted data are copied back without a key.
    std::fs::remove_dir_all(&host.location).unwrap();
    let back = member.shared_dir("back");
    host.run_json(&format!("backup copy {BUCKET_LOCATION} {back}"));
    for reader in [BUCKET_LOCATION, also, &back].map(open) {
        reader.run_json(&format!("backup list {} --check", reader.location));
        for (time, state) in &stored {
            assert_eq!(reader.read_keys(&format!("--at {time}")), state.keys, "{}", reader.location);
        }
    }

    // The copy can take the place of the lost location.
    let missed = member.put("/k", "missed");
    let host = BackupHost::for_bucket(&member, &server).with_identity(&key.file);
    let process = host.start_follow(&encrypt);
    let last = member.put("/k", "last");
    process.stop();
    [&stored[0].1, &missed, &last].into_iter().for_each(|state| host.check_revision(state));
}

#[test]
fn lost_segment_comes_back_from_the_copy() {
    let member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let copy = member.shared_dir("copy");
    let process = host.start_follow("");
    let first = member.put("/k", "1");
    host.wait_until_stored(&first);
    let last = member.put("/k", "2");
    process.stop();
    host.run_json(&format!("backup copy {} {copy}", host.location));
    std::fs::remove_file(list_segments(&host.location).remove(0)).unwrap();
    host.run_json(&format!("backup copy {copy} {}", host.location));
    assert_eq!(host.read_keys(""), last.keys);
    let script = format!("open_db({:?}, #{{ revision: {} }}).get(\"/k\").value", host.location, first.revision);
    assert_eq!(host.paste(&format!("etcdsh eval '{script}'")).stdout.trim().trim_matches('"'), "1");
}

#[rstest]
fn copy_fails_if_the_target_lacks_what_the_source_has_lost(
    #[values("backup", "base", "metadata", "segment")] lost: &str,
) {
    let member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let early = member.shared_dir("early");
    let late = member.shared_dir("late");
    let process = host.start_follow("");
    host.wait_until_stored(&member.put("/k", "1"));
    let base = host.list_snapshots().remove(0);
    member.put("/k", "2");
    process.stop();
    let backup = host.save_backup("");
    let newest = member.put("/k", "3");
    host.save_backup("");
    host.run_json(&format!("backup copy {} {early}", host.location));
    match lost {
        "backup" => std::fs::File::options().write(true).open(&backup).unwrap().set_len(4096).unwrap(),
        "base" => std::fs::remove_file(&base).unwrap(),
        "metadata" => std::fs::remove_file(std::path::Path::new(&base).with_extension("json")).unwrap(),
        _ => std::fs::remove_file(list_segments(&host.location).remove(0)).unwrap(),
    }
    host.expect_error(&format!("backup copy {} {late}", host.location), "backup_changed");
    assert_eq!(BackupHost::without_profile(&late).read_keys(""), newest.keys);
    host.run_json(&format!("backup copy {} {early}", host.location));
    if lost != "backup" {
        host.expect_error(&format!("backup run --also {late}"), "backup_changed");
    }
    host.save_backup(&format!("--also {early}"));
}

#[test]
fn copy_of_a_change_log_without_its_base_snapshot_is_a_finding() {
    let member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let copy = member.shared_dir("copy");
    host.write_profile(&format!("backups_also = [{copy:?}]"));
    let process = host.start_follow("");
    host.wait_until_stored(&member.put("/k", "1"));
    let base = std::path::PathBuf::from(host.list_snapshots().remove(0));
    process.stop();
    host.save_backup("");
    assert_eq!(host.find_finding("backup_copy_missing"), None);
    std::fs::remove_file(std::path::Path::new(&copy).join(base.file_name().unwrap())).unwrap();
    assert!(host.find_finding("backup_copy_missing").is_some());
}
