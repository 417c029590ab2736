//! Plain data do not follow encrypted data, and new recipients take effect at once.

#[cfg(target_os = "linux")]
use std::io::Read;

use etcdsh_tests::s3::S3Server;

use super::fixtures::*;

#[test]
fn plaintext_after_encrypted_data_needs_an_override() {
    let member = SingleMember::start();
    let server = S3Server::start();
    let key = AgeKeyPair::generate(&member.home, "key.txt");
    let local = BackupHost::for_dir(&member);
    let [host, new_host] = [(); 2].map(|()| BackupHost::for_bucket(&member, &server));
    let encrypt = format!("--encrypt-to {}", key.recipient);
    local.save_backup("");
    host.start_follow(&encrypt).stop();
    member.put("/k", "secret");
    let copy = format!("backup copy {} {BUCKET_LOCATION}", local.location);
    let before = list_files(server.path_of(BUCKET_LOCATION));
    for line in [
        "backup run --keep-last 1",
        "backup run --dry-run",
        "backup follow --duration 1s",
        "backup follow --dry-run",
        &copy,
    ] {
        for host in [&host, &new_host] {
            host.expect_error(line, "encryption_required");
        }
    }
    let also = format!("backup run {} --also {BUCKET_LOCATION}", local.location);
    new_host.expect_error(&also, "encryption_required");
    assert_eq!(list_files(server.path_of(BUCKET_LOCATION)), before);

    let count_plain = || host.list_snapshots().iter().filter(|path| path.ends_with(".db")).count();
    for line in [&copy, "backup run", "backup follow --duration 1s"] {
        host.save_backup(&encrypt);
        let before = count_plain();
        host.expect_error(line, "encryption_required");
        if line.starts_with("backup follow") {
            host.start_follow("--allow-plaintext").stop();
        } else {
            host.run_json(&format!("{line} --allow-plaintext"));
        }
        assert!(count_plain() > before, "{line}");
    }
    assert_eq!(new_host.read_keys(""), member.read_state().keys);
}

#[test]
fn running_process_takes_new_recipients_from_the_profile_and_never_drops_them() {
    let member = SingleMember::start();
    let host = BackupHost::for_dir(&member);
    let keys = ["first.txt", "second.txt"].map(|name| AgeKeyPair::generate(&member.home, name));
    let readers = keys.each_ref().map(|key| BackupHost::without_profile(&host.location).with_identity(&key.file));
    let process = host.start_follow("");
    for (number, (key, reader)) in keys.iter().zip(&readers).enumerate() {
        host.write_profile(&format!("encrypt_to = [{:?}]", key.recipient));
        process.wait_for(BASE_SAVED, number + 2);
        let state = member.put("/k", &format!("secret{number}"));
        reader.wait_until_stored(&state);
    }
    assert_eq!(host.find_finding("backup_unencrypted"), None);

    host.write_profile("");
    process.wait_for("the changed settings are not applied", 1);
    let last = member.put("/k", "still-secret");
    process.stop();
    assert!(list_segments(&host.location).iter().rev().take(3).all(|path| path.extension().unwrap() == "age"));

    // The new key is enough, also in a copy, whose merged file has the segments of both keys.
    let copy = member.shared_dir("copy");
    host.run_json(&format!("backup copy {} {copy}", host.location));
    for location in [&host.location, &copy] {
        assert_eq!(parse_keys(&readers[1].run(&format!("keys --db {location} -o json"))), last.keys);
    }
    readers[0].expect_error(&format!("keys --db {} --revision {}", host.location, last.revision), "identity_wrong");
}

#[test]
fn name_of_a_snapshot_file_decides_its_form() {
    let member = SingleMember::start();
    let key = AgeKeyPair::generate(&member.home, "key.txt");
    let host = BackupHost::for_dir(&member).with_identity(&key.file);
    member.put("/k", "secret");
    host.expect_error("snapshot save a.db.age", "encryption_required");
    host.write_profile(&format!("compress = true\nencrypt_to = [{:?}]", key.recipient));
    host.save_backup("");

    for line in ["snapshot save a.db", "snapshot save a.db.zst", "backup extract a.db", "space recover --snapshot a.db"]
    {
        host.expect_error(line, "encryption_required");
    }
    host.expect_error(&format!("backup extract {} a.db", host.location), "encryption_required");
    for line in ["snapshot save a.db.gz", "snapshot save a.db.age --compress"] {
        host.expect_error(line, "invalid_argument");
    }
    let stream = host.run("snapshot save -");
    assert!(stream.stdout.is_empty() && stream.stderr.contains("--allow-plaintext"), "{stream:?}");

    let to_stream = format!("snapshot save - --encrypt-to {} >", key.recipient);
    for (command, file, is_encrypted) in [
        ("snapshot save --allow-plaintext", "a.db", false),
        ("snapshot save", "b.db.age", true),
        ("snapshot save", "c.db.zst.age", true),
        (&to_stream, "d", true),
        ("backup extract --allow-plaintext", "e.db", false),
        ("backup extract", "f.db.zst.age", true),
        ("space recover --snapshot", "g.db.age", true),
    ] {
        host.paste(&format!("etcdsh {command} {file}"));
        let bytes = std::fs::read(host.home.path().join(file)).unwrap();
        let has_secret = bytes.windows(6).any(|part| part == b"secret");
        assert_eq!((bytes.starts_with(b"age-"), has_secret), (is_encrypted, !is_encrypted), "{file}");
        assert_eq!(host.run_json(&format!("get /k --db {file}"))["value"], "secret");
    }
}

/// Memory would not be enough for a large one.
#[cfg(target_os = "linux")]
#[test]
fn snapshot_of_an_encrypted_point_in_time_is_built_on_disk_and_encrypted() {
    let member = SingleMember::start();
    let key = AgeKeyPair::generate(&member.home, "key.txt");
    let host = BackupHost::for_dir(&member).with_identity(&key.file);
    let process = host.start_follow(&format!("--encrypt-to {}", key.recipient));
    // The snapshot does not fit into a pipe.
    let states = ["/a", "/b", "/c"].map(|name| member.put(name, &"secret".repeat(15_000)));
    host.wait_until_stored(&states[2]);
    process.stop();
    let mut extract = host.command("backup extract -").stdout(std::process::Stdio::piped()).spawn().unwrap();
    let mut output = extract.stdout.take().unwrap();
    let mut snapshot = vec![0];
    output.read_exact(&mut snapshot).unwrap();
    let directory = host.home.caller_dirs().state.join("unpacked").canonicalize().unwrap();
    let mut open_files = std::fs::read_dir(format!("/proc/{}/fd", extract.id())).unwrap().flatten();
    let file = open_files.find(|file| file.path().read_link().is_ok_and(|target| target.starts_with(&directory)));
    let stored = std::fs::read(file.unwrap().path()).unwrap();
    assert!(list_files(directory).is_empty(), "a kill would leave the file behind");
    output.read_to_end(&mut snapshot).unwrap();
    assert!(extract.wait().unwrap().success());
    let has_secret = |bytes: &[u8]| bytes.windows(6).any(|part| part == b"secret");
    assert_eq!((stored.len(), has_secret(&stored), has_secret(&snapshot)), (snapshot.len(), false, true));
    assert_eq!(host.read_keys(""), states[2].keys);
}

/// A path through a file descriptor stays on the old file after a rename, as the mount of a single file does.
#[cfg(target_os = "linux")]
#[test]
fn pod_restarts_if_its_file_of_recipients_was_replaced_on_the_node() {
    let member = SingleMember::start();
    let [old, new] = ["old.txt", "new.txt"].map(|name| AgeKeyPair::generate(&member.home, name));
    let host = BackupHost::for_dir(&member).with_variables([("KUBERNETES_SERVICE_HOST", "127.0.0.1".to_owned())]);
    let [path, next] = ["recipients", "next"].map(|name| member.home.path().join(name));
    std::fs::write(&path, &old.recipient).unwrap();
    let file = std::fs::File::open(&path).unwrap();
    let mount = format!("/proc/{}/fd/{}", std::process::id(), std::os::fd::AsRawFd::as_raw_fd(&file));
    let process = host.start_follow(&format!("--encrypt-to {mount}"));
    std::fs::write(&next, &new.recipient).unwrap();
    std::fs::rename(&next, &path).unwrap();
    etcdsh_tests::wait_until("the process fails", || {
        (process.count("code: mount_outdated") == 1).then_some(()).ok_or_else(|| process.read_log())
    });
    let state = member.put("/k", "after the rotation");
    let restarted = host.start_follow(&format!("--encrypt-to {}", path.display()));
    let reader = BackupHost::without_profile(&host.location).with_identity(&new.file);
    restarted.stop();
    assert_eq!(reader.read_keys(""), state.keys);
}
