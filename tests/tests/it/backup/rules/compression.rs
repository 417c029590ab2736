//! Compressed backups work wherever plain ones do, and standard tools unpack them.

use etcdsh_tests::s3::S3Server;
use etcdsh_tests::{ProgramOutput, find_etcd, find_tool, get_column, require_mounts, unless_skipped};
use rstest::rstest;

use super::fixtures::*;

#[rstest]
fn location_with_both_kinds_is_read_checked_copied_and_pruned(#[values(false, true)] is_bucket: bool) {
    let member = SingleMember::start();
    let server = is_bucket.then(S3Server::start);
    let key = AgeKeyPair::generate(&member.home, "key.txt");
    let host = server.as_ref().map_or_else(|| BackupHost::for_dir(&member), |it| BackupHost::for_bucket(&member, it));
    let host = host.with_identity(&key.file);
    let encrypt = format!("--encrypt-to {}", key.recipient);
    for (options, end) in [("--compress", ".db.zst"), ("", ".db"), (&format!("--compress {encrypt}"), ".db.zst.age")] {
        let state = member.put("/k", end);
        assert!(host.save_backup(options).ends_with(end));
        assert_eq!(host.read_keys(""), state.keys);
    }
    let copy = format!("backup copy {} copy {encrypt}", host.location);
    assert_eq!([host.run_json(&copy), host.run_json(&copy)].map(|report| report["changed"] == true), [true, false]);
    for location in [&host.location, "copy"] {
        let rows = host.run_json(&format!("backup list {location} --check"));
        assert_eq!(get_column(&rows, "compressed"), [true, false, true]);
        assert!(rows[0]["size"].as_u64().unwrap() * 4 < rows[1]["size"].as_u64().unwrap(), "{rows}");
    }
    let report = host.run_json(&format!("backup run --compress {encrypt} --keep-last 1 --also copy"));
    assert_eq!(report["removed"].as_array().unwrap().len(), 6, "three in each location: {report}");
    assert_eq!(host.list_snapshots(), [report["saved"]["path"].as_str().unwrap()]);

    let [age, zstd, etcdutl] = [find_tool("age"), find_tool("zstd"), find_etcd("3.6").program("etcdutl")];
    let file = &report["copies"][0]["path"];
    host.paste(&format!("{age:?} -d -i {:?} {file} | {zstd:?} -d > plain.db", key.file));
    host.paste(&format!("{etcdutl:?} snapshot restore plain.db --data-dir restored"));
}

#[test]
fn setting_applies_to_every_command_that_saves_a_snapshot() {
    let member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    host.write_profile("compress = true");
    let process = host.start_follow("");
    let state = member.put("/k", "v");
    process.stop();
    host.check_revision(&state);
    assert_eq!(host.run_json("maintain --dry-run --fail-on never")["changed"], false);
    assert_eq!(host.run_json("maintain --fail-on never")["changed"], true);
    host.save_backup("");
    host.home.run_nu("etcd backup run --profile prod | to json").parse_json();
    assert_eq!(get_column(&host.run_json("backup list"), "compressed"), [true; 4]);

    let saved = host.run_json("snapshot save file.db.zst");
    assert_eq!(saved["size"], host.home.path().join("file.db.zst").metadata().unwrap().len());
    host.paste(&format!("etcdsh snapshot save - > pipe.db.zst && {:?} -d file.db.zst pipe.db.zst", find_tool("zstd")));
    for file in ["file.db", "pipe.db"] {
        host.run_json(&format!("snapshot verify {file}"));
    }
}

#[test]
fn truncated_file_is_corrupt_but_a_full_disk_is_not() {
    let member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    member.put("/k", &"v".repeat(100_000));
    let file = host.save_backup("--compress");
    for line in [format!("snapshot verify {file}"), "backup list --check".to_owned()] {
        unless_skipped(|| {
            require_mounts();
            let script = format!("mount -t tmpfs -o size=64k none /mnt && XDG_STATE_HOME=/mnt etcdsh {line}");
            let output = ProgramOutput::run(&mut host.shell_command(&format!("unshare -rm sh -c '{script}'")));
            assert!(has_error(&output, "disk_full") && output.stderr.contains("XDG_STATE_HOME"), "{output:?}");
        });
    }
    let bytes = std::fs::read(&file).unwrap();
    // The last four bytes are only the checksum.
    for length in [bytes.len() - 4, bytes.len() / 2] {
        std::fs::write(&file, &bytes[..length]).unwrap();
        host.expect_error(&format!("snapshot restore {file} --data-dir new --skip-hash-check"), "archive_damaged");
        assert_eq!(host.run("backup list --check").status.code(), Some(4));
    }
}
