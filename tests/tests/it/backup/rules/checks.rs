//! A check reads what it is asked about, and monitoring sees its result.

use std::path::Path;

use etcdsh_tests::s3::{S3Fault, S3Proxy, S3Server};
use etcdsh_tests::{ProgramOutput, get_column};

use super::fixtures::*;

/// Inverts the byte in the middle of a file.
fn corrupt_file(path: &Path) {
    invert_byte(path, usize::try_from(path.metadata().unwrap().len()).unwrap() / 2);
}

/// Keeps the size and the time of the file.
fn invert_byte(path: &Path, offset: usize) {
    let mut bytes = std::fs::read(path).unwrap();
    let time = path.metadata().unwrap().modified().unwrap();
    bytes[offset] ^= 0xff;
    std::fs::write(path, bytes).unwrap();
    std::fs::File::open(path).unwrap().set_modified(time).unwrap();
}

#[track_caller]
fn check_exit_codes(host: &BackupHost, line: &str, plain: i32, nagios: i32) {
    let outputs = [host.run(line), host.run(&format!("{line} -o nagios"))];
    assert_eq!(outputs.each_ref().map(|output| output.status.code()), [Some(plain), Some(nagios)], "{outputs:?}");
}

#[test]
fn checks_find_corruption_in_the_bucket_although_the_cache_is_intact() {
    let member = SingleMember::start();
    let server = S3Server::start();
    let host = BackupHost::for_bucket(&member, &server);
    check_exit_codes(&host, "backup list --check", 4, 2);
    let process = host.start_follow("");
    member.put("/k", "v");
    process.stop();
    let base = host.list_snapshots().remove(0);
    let segment = list_segments(server.path_of(BUCKET_LOCATION)).pop().unwrap();
    for file in [server.path_of(&base), segment] {
        host.read_keys("");
        check_exit_codes(&host, "backup list --check", 0, 0);
        corrupt_file(&file);
        check_exit_codes(&host, "backup list --check", 4, 2);
        for command in ["snapshot verify", "snapshot drill"] {
            let output = host.run(&format!("{command} {BUCKET_LOCATION}"));
            assert!(matches!(output.status.code(), Some(1 | 4)), "{command} with {file:?}: {output:?}");
        }
        corrupt_file(&file);
    }
}

#[test]
fn check_of_a_location_fails_if_its_newest_backup_is_truncated() {
    let member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let older = host.save_backup("");
    member.put("/k", "v");
    std::fs::write(host.save_backup(""), "").unwrap();

    check_exit_codes(&host, &format!("snapshot verify {}", host.location), 4, 2);
    assert_eq!(host.run(&format!("snapshot drill {}", host.location)).status.code(), Some(4));
    check_exit_codes(&host, &format!("snapshot verify {older}"), 0, 0);
}

#[test]
fn corrupt_download_is_not_read_after_the_object_was_repaired() {
    let member = SingleMember::start();
    let server = S3Server::start();
    let host = BackupHost::for_bucket(&member, &server);
    let state = member.put("/k", "v");
    let backup = host.save_backup("");
    let file = server.path_of(&backup);
    for page in (0..std::fs::read(&file).unwrap().len()).step_by(4096) {
        for offset in [page, page + 16] {
            invert_byte(&file, offset);
            assert!(!host.run(&format!("snapshot drill {backup}")).status.success(), "byte {offset}");
            invert_byte(&file, offset);
            assert_eq!(host.read_keys(""), state.keys, "byte {offset}");
        }
    }
}

/// Checks that each format reports a finding, and returns its remedy.
#[track_caller]
fn check_reported(host: &BackupHost, code: &str) -> String {
    let finding = host.find_finding(code).unwrap_or_else(|| panic!("no finding {code}"));
    assert_eq!(finding["severity"], "warning", "{finding}");
    let [nagios, metrics] = ["nagios", "prometheus"].map(|it| host.run(&format!("doctor --sample 500ms -o {it}")));
    assert!(matches!(nagios.status.code(), Some(1 | 2)), "{nagios:?}");
    assert!(metrics.stdout.lines().any(|line| line.contains(code) && line.ends_with(" 1")), "{metrics:?}");
    finding["remedy"].as_str().unwrap().to_owned()
}

#[test]
fn doctor_reports_each_problem_of_the_backups_until_its_remedy_is_applied() {
    let member = SingleMember::start();
    let server = S3Server::start();
    let host = BackupHost::for_bucket(&member, &server);
    let key = AgeKeyPair::generate(&member.home, "key.txt");
    let first = host.save_backup("");
    let apply_remedy = |code| {
        host.paste(find_quoted_command(&check_reported(&host, code)));
        assert_eq!(host.find_finding(code), None);
    };

    let failed = ProgramOutput::run(host.command("backup run").env("AWS_SECRET_ACCESS_KEY", "expired"));
    assert!(!failed.status.success(), "{failed:?}");
    apply_remedy("last_backup_failed");

    host.write_profile(&format!("backups_also = [{:?}]", member.shared_dir("copies")));
    apply_remedy("backup_copy_missing");

    host.write_profile("[profiles.prod.maintain]\nfollow = true");
    let remedy = format!("exec {}", find_quoted_command(&check_reported(&host, "follower_stopped")));
    let process = BackgroundProcess::spawn(&mut host.shell_command(&remedy));
    process.wait_for(BASE_SAVED, 1);
    host.wait_until_stored(&member.read_state());
    assert_eq!(host.find_finding("follower_stopped"), None);

    host.write_profile(&format!("encrypt_to = [{:?}]", key.recipient));
    process.wait_for(BASE_SAVED, 2);
    process.stop();
    host.write_profile("");
    host.save_backup("--allow-plaintext");
    host.write_profile(&format!("encrypt_to = [{:?}]", key.recipient));
    apply_remedy("backup_unencrypted");

    std::fs::write(server.path_of(&first), "cut off").unwrap();
    let output =
        ProgramOutput::run(&mut host.shell_command(find_quoted_command(&check_reported(&host, "backup_corrupt"))));
    assert!(output.status.code() == Some(4) && output.stderr.contains(&first), "{output:?}");
}

#[test]
fn foreign_and_archived_objects_affect_only_themselves() {
    const ARCHIVED: &str = "<Error><Code>InvalidObjectState</Code><Message>Archived</Message></Error>";
    let member = SingleMember::start();
    let server = S3Server::start();
    let proxy = S3Proxy::start(&server);
    let host = BackupHost::for_bucket(&member, &server).with_variables(proxy.variables());
    let [archived, expired] = ["1", "2"].map(|value| (member.put("/k", value), host.save_backup("")).1);
    let stem = Path::new(&archived).file_stem().unwrap().to_str().unwrap().to_owned();
    proxy.set_rule(move |it| {
        (it.method == "GET" && it.target.contains(&stem)).then_some(S3Fault::Respond(403, ARCHIVED))
    });
    let talos = "talos-2026-11-27T03:00:00Z.snap.age";
    for name in ["report\r.txt", "changes/notes.txt", talos] {
        let path = server.path_of(BUCKET_LOCATION).join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, "age-encryption.org/v1\n").unwrap();
    }

    // Another host has no cached metadata file.
    let host = BackupHost::for_bucket(&member, &server).with_variables(proxy.variables());
    host.save_backup("--keep-last 1");
    assert!(server.path_of(&archived).exists() && !server.path_of(&expired).exists());
    let process = host.start_follow("");
    let state = member.put("/k", "3");
    process.stop();
    assert_eq!(host.read_keys(""), state.keys);
    let rows = host.run_json("backup list --check --fail-on never");
    assert_eq!(get_column(&rows, "verdict"), ["sound", "sound", "unknown"], "{rows}");
    assert!(host.run_json("backup list --others").to_string().contains(talos));
}
