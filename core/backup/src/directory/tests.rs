use etcdsh_base::test_errors::summarize_errors;

use super::*;
use crate::metadata::choose_tagged_name;

const CLUSTER: ClusterId = ClusterId(0xabc);

fn time(second: u32) -> DateTime<Utc> {
    DateTime::parse_from_rfc3339(&format!("2026-11-27T12:30:{second:02}Z")).unwrap().to_utc()
}

/// Saves a backup with a time in this second.
fn save_backup_at(directory: &Path, second: u32) -> BackupFile {
    let lock = BackupDirLock::acquire(directory, CLUSTER, BackupJob::Snapshot).unwrap();
    let pending = lock.start_backup(time(second)).unwrap();
    std::fs::write(pending.snapshot_path(), b"snapshot").unwrap();
    pending
        .commit(&lock, BackupMetadata { size: 8, ..BackupMetadata::for_planned_backup(CLUSTER, time(second)) })
        .unwrap()
}

/// Removes leftovers, and returns their names.
fn remove_leftovers(lock: &BackupDirLock) -> Vec<String> {
    let removed = |(name, removed): (String, Result<()>)| removed.map(|()| name).unwrap();
    lock.remove_leftovers().unwrap().into_iter().map(removed).collect()
}

/// The names in a directory, without the lock.
fn names(directory: &Path) -> Vec<String> {
    let names = std::fs::read_dir(directory).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.filter(|name| !name.ends_with(".lock")).collect();
    names.sort();
    names
}

#[test]
fn backups_are_added_and_deleted_completely() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path().join("new/folder");
    let backup = save_backup_at(&directory, 1);
    assert_eq!(names(&directory), ["abc-20261127T123001Z.db", "abc-20261127T123001Z.json"]);
    // Several backups in one second.
    let second = save_backup_at(&directory, 1);
    let third = save_backup_at(&directory, 1);
    assert_eq!(second.path.file_name().unwrap(), "abc-20261127T123001Z_2.db");
    let found = read_directory(&directory).unwrap();
    assert_eq!((found.backups, found.invalid), (vec![third.clone(), second.clone(), backup.clone()], vec![]));
    let lock = BackupDirLock::acquire(&directory, CLUSTER, BackupJob::Snapshot).unwrap();
    [&backup, &backup, &second, &third].iter().for_each(|backup| lock.delete_backup(backup).unwrap());
    assert_eq!(names(&directory), [""; 0]);
}

#[test]
fn failed_deletion_leaves_no_backup_behind() {
    let directory = tempfile::tempdir().unwrap();
    let all = [3, 2, 1].map(|second| save_backup_at(directory.path(), second));
    std::fs::create_dir(partial_metadata_path(&all[0].path)).unwrap();
    let lock = BackupDirLock::acquire(directory.path(), CLUSTER, BackupJob::Snapshot).unwrap();
    assert_eq!(all.map(|backup| lock.delete_backup(&backup).is_ok()), [false, true, true]);
    assert_eq!(read_directory(directory.path()).unwrap().backups, []);
}

#[test]
fn leftover_that_cannot_be_removed_does_no_harm() {
    let directory = tempfile::tempdir().unwrap();
    let stuck = directory.path().join("abc-20261127T123001Z.db.unfinished");
    std::fs::create_dir(&stuck).unwrap();
    std::fs::write(directory.path().join("abc-20261127T123002Z.db.unfinished"), b"x").unwrap();
    let lock = BackupDirLock::acquire(directory.path(), CLUSTER, BackupJob::Snapshot).unwrap();
    let mut removed: Vec<_> =
        lock.remove_leftovers().unwrap().into_iter().map(|(_, removed)| removed.is_ok()).collect();
    removed.sort();
    assert_eq!((removed, names(directory.path()).len()), (vec![false, true], 1));
    drop(lock);
    // Also of the same second.
    save_backup_at(directory.path(), 1);
    assert_eq!(read_directory(directory.path()).unwrap().backups.len(), 1);
}

#[test]
fn concurrent_deletion_leaves_no_invalid_backup() {
    let directory = tempfile::tempdir().unwrap();
    std::thread::scope(|scope| {
        let runs = scope.spawn(|| {
            for second in 0..60 {
                let backup = save_backup_at(directory.path(), second);
                BackupDirLock::acquire(directory.path(), CLUSTER, BackupJob::Snapshot)
                    .unwrap()
                    .delete_backup(&backup)
                    .unwrap();
            }
        });
        while !runs.is_finished() {
            assert_eq!(read_directory(directory.path()).unwrap().invalid, vec![]);
        }
    });
}

#[test]
fn later_backup_in_a_second_is_newer_after_deletions() {
    let directory = tempfile::tempdir().unwrap();
    let all: Vec<_> = (0..11).map(|_| save_backup_at(directory.path(), 1)).collect();
    BackupDirLock::acquire(directory.path(), CLUSTER, BackupJob::Snapshot).unwrap().delete_backup(&all[0]).unwrap();
    let last = save_backup_at(directory.path(), 1);
    assert_eq!(last.path.file_name().unwrap(), "abc-20261127T123001Z_12.db");
    let newest_first: Vec<_> = all[1..].iter().chain([&last]).rev().cloned().collect();
    assert_eq!(read_directory(directory.path()).unwrap().backups, newest_first);
}

#[test]
fn next_run_removes_leftovers_of_a_killed_one() {
    let directory = tempfile::tempdir().unwrap();
    let stem = "abc-20261127T123001Z";
    let whole = save_backup_at(directory.path(), 0);
    let whole = [whole.path.clone(), metadata_path(&whole.path)]
        .map(|path| path.file_name().unwrap().to_str().unwrap().to_owned());
    // The files at each point at which a run can be killed, in order.
    let points: [&[&str]; 6] = [
        &["db.unfinished.0123456789abcdef.part"],
        &["db.unfinished"],
        &["db.unfinished", "json.part"],
        &["db.unfinished", "json"],
        &["db.unfinished", "json", "json.part"],
        &["db.unfinished", "db.unfinished.0123456789abcdef.part", "json"],
    ];
    for left in points {
        for end in left {
            std::fs::write(directory.path().join(format!("{stem}.{end}")), b"{}").unwrap();
        }
        // Files of other clusters are not touched.
        let other = directory.path().join("abd-20261127T123001Z.db.unfinished");
        std::fs::write(&other, b"x").unwrap();
        let found = read_directory(directory.path()).unwrap();
        assert_eq!((found.backups.len(), found.invalid), (1, vec![]), "{left:?}");
        let lock = BackupDirLock::acquire(directory.path(), CLUSTER, BackupJob::Snapshot).unwrap();
        let removed = remove_leftovers(&lock);
        assert_eq!(removed.len(), left.iter().filter(|end| end.starts_with("db")).count(), "{removed:?}");
        assert!(other.exists());
        std::fs::remove_file(other).unwrap();
        assert_eq!(names(directory.path()), whole, "{left:?}");
        assert_eq!(remove_leftovers(&lock), [""; 0]);
    }
}

#[test]
fn encrypted_backups_are_added_listed_and_cleared_like_plain_ones() {
    let directory = tempfile::tempdir().unwrap();
    let plain = save_backup_at(directory.path(), 1);
    // A user's own encrypted copy is no backup.
    std::fs::write(plain.path.with_added_extension("age"), b"x").unwrap();
    let lock = BackupDirLock::acquire(directory.path(), CLUSTER, BackupJob::Snapshot).unwrap();
    let before = names(directory.path());
    let start = || {
        let pending = lock.start_named_backup(&choose_tagged_name(CLUSTER, time(2), "db.age")).unwrap();
        std::fs::write(pending.snapshot_path(), b"secret").unwrap();
        pending
    };
    let metadata =
        BackupMetadata { size: 6, time: time(2), plain_sha256: Some("00".to_owned()), ..plain.metadata.clone() };
    let encrypted = start().commit(&lock, metadata.clone()).unwrap();
    let killed = start();
    write_metadata(&killed.path, &metadata).unwrap();
    std::fs::write(killed.snapshot_path().with_added_extension("0123456789abcdef.part"), b"s").unwrap();
    std::mem::forget(killed);
    let found = read_directory(directory.path()).unwrap();
    assert_eq!((found.backups, found.invalid), (vec![encrypted.clone(), plain], vec![]));
    assert_eq!(remove_leftovers(&lock).len(), 2);
    lock.delete_backup(&encrypted).unwrap();
    assert_eq!(names(directory.path()), before);
}

/// Many network shares lock only within one machine.
#[test]
fn unfinished_backups_of_other_machines_are_kept() {
    let directory = tempfile::tempdir().unwrap();
    let lock = |machine: &str| {
        let lock = BackupDirLock::acquire(directory.path(), CLUSTER, BackupJob::Snapshot).unwrap();
        lock._file.0.unlock().unwrap();
        BackupDirLock { scope: machine.to_owned(), ..lock }
    };
    let one = lock("one");
    let other = lock("other");
    let pending = one.start_backup(time(1)).unwrap();
    let part = pending.snapshot_path().with_extension("unfinished.0123456789abcdef.part");
    std::fs::write(&part, b"snap").unwrap();
    assert_eq!(remove_leftovers(&other), [""; 0]);
    std::fs::rename(&part, pending.snapshot_path()).unwrap();
    let second = other.start_backup(time(1)).unwrap();
    assert_ne!(second.snapshot_path(), pending.snapshot_path());
    drop(second);
    assert_eq!(remove_leftovers(&other), [""; 0]);
    let metadata = |size| BackupMetadata { size, ..BackupMetadata::for_planned_backup(CLUSTER, time(1)) };
    let backup = pending.commit(&one, metadata(4)).unwrap();
    assert_eq!(read_directory(directory.path()).unwrap().backups, [backup]);
    // One run was just killed, another one some time ago.
    for (second, is_old) in [(2, false), (3, true)] {
        let killed = one.start_backup(time(second)).unwrap();
        std::fs::write(killed.snapshot_path(), b"snap").unwrap();
        let left = [killed.snapshot_path().to_owned(), maker_path(&killed.path)];
        std::mem::forget(killed);
        if is_old {
            let before = std::time::SystemTime::now() - 2 * etcdsh_base::file::ABANDONED_AFTER;
            left.iter().for_each(|path| File::options().write(true).open(path).unwrap().set_modified(before).unwrap());
        }
        assert_eq!(remove_leftovers(&other).len(), usize::from(is_old), "{second}");
    }
    assert_eq!((remove_leftovers(&one).len(), names(directory.path()).len()), (1, 2));
}

#[test]
fn failed_backup_leaves_no_files() {
    let directory = tempfile::tempdir().unwrap();
    let lock = BackupDirLock::acquire(directory.path(), CLUSTER, BackupJob::Snapshot).unwrap();
    let pending = lock.start_backup(time(1)).unwrap();
    std::fs::write(pending.snapshot_path(), b"x").unwrap();
    drop((pending, lock));
    // A directory with the same name prevents writing the metadata.
    let lock = BackupDirLock::acquire(directory.path(), CLUSTER, BackupJob::Snapshot).unwrap();
    let pending = lock.start_backup(time(1)).unwrap();
    std::fs::write(pending.snapshot_path(), b"x").unwrap();
    std::fs::create_dir(directory.path().join("abc-20261127T123001Z.json")).unwrap();
    assert!(pending.commit(&lock, BackupMetadata::for_planned_backup(CLUSTER, time(1))).is_err());
    std::fs::remove_dir(directory.path().join("abc-20261127T123001Z.json")).unwrap();
    assert_eq!(
        names(directory.path()),
        ["db.maker", "db.unfinished", "json.part"].map(|end| format!("abc-20261127T123001Z.{end}"))
    );
    assert_eq!(remove_leftovers(&lock), ["abc-20261127T123001Z.db.unfinished"]);
    assert_eq!(names(directory.path()), [""; 0]);
}

#[test]
fn only_one_run_per_cluster_holds_the_lock() {
    let directory = tempfile::tempdir().unwrap();
    let lock = BackupDirLock::acquire(directory.path(), CLUSTER, BackupJob::Snapshot).unwrap();
    assert!(lock.is_locked());
    let error = BackupDirLock::acquire(directory.path(), CLUSTER, BackupJob::Snapshot).err().unwrap();
    assert_eq!(
        (error.code(), error.argument_name(), error.is_retryable()),
        ("backup_in_progress", Some("folder"), true)
    );
    drop(BackupDirLock::acquire(directory.path(), ClusterId(7), BackupJob::Snapshot).unwrap());
    drop(lock);
    BackupDirLock::acquire(directory.path(), CLUSTER, BackupJob::Snapshot).unwrap();
}

#[test]
fn invalid_backups_are_listed_and_other_files_ignored() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let backup = save_backup_at(directory.path(), 9);
    let metadata = std::fs::read_to_string(metadata_path(&backup.path)).unwrap();
    let write = |name: &str, db: &str, metadata: Option<&str>| {
        std::fs::write(path(&format!("{name}.db")), db).unwrap();
        metadata.into_iter().for_each(|metadata| std::fs::write(path(&format!("{name}.json")), metadata).unwrap());
    };
    write("abc-20261127T123001Z", "snapshot", None);
    write("abc-20261127T123002Z", "snapshot", Some("{\"form\": 1, \"time\""));
    write("abc-20261127T123003Z", "snapshot", Some(&metadata.replace("\"form\": 1", "\"form\": 2")));
    write("abc-20261127T123004Z", "snap", Some(&metadata));
    write("abc-20261127T123005Z", "snapshot", Some("{\"form\": 1}"));
    write("mine", "x", None);
    write("package", "x", Some("{\"name\": \"package\"}"));
    write("abc-2026", "x", Some("{}"));
    std::fs::create_dir(path("abc-20261127T123006Z.db")).unwrap();
    std::fs::write(path("abc-20261127T123007Z.json"), &metadata).unwrap();
    // A backup that is being saved or deleted.
    std::fs::write(path("abc-20261127T123008Z.json"), &metadata).unwrap();
    std::fs::write(path("abc-20261127T123008Z.db.unfinished"), b"snapshot").unwrap();
    let fifo = (rustix::fs::FileType::Fifo, rustix::fs::Mode::RUSR);
    rustix::fs::mknodat(CWD, path("abc-20261127T123010Z.db"), fifo.0, fifo.1, 0).unwrap();
    std::os::unix::fs::symlink("/no/such.db", path("abc-20261127T123011Z.db")).unwrap();
    write("abc-20261127T123012Z", "snapshot", None);
    // Its metadata cannot be read, as on a broken disk.
    std::os::unix::fs::symlink("abc-20261127T123013Z.db", path("abc-20261127T123013Z.db")).unwrap();
    rustix::fs::mknodat(CWD, path("abc-20261127T123012Z.json"), fifo.0, fifo.1, 0).unwrap();
    // Files with other names belong to other tools.
    std::fs::create_dir(path("folder.db")).unwrap();
    std::os::unix::fs::symlink("/no/such.db", path("link.db")).unwrap();
    for end in ["db", "json"] {
        std::os::unix::fs::symlink(backup.path.with_extension(end), path(&format!("latest.{end}"))).unwrap();
    }
    // A backup is still one if both of its files are renamed.
    write("before-upgrade", "snapshot", Some(&metadata));
    let found = read_directory(directory.path()).unwrap();
    let stems: Vec<_> = found.backups.iter().map(|backup| backup.path.file_stem().unwrap().to_owned()).collect();
    assert_eq!(stems, ["before-upgrade", "abc-20261127T123009Z"]);
    assert!(found.invalid.iter().all(|invalid| invalid.cluster_id == Some(CLUSTER)));
    let problems = found
        .invalid
        .iter()
        .map(|invalid| format!("{}: {}", invalid.path.file_name().unwrap().to_string_lossy(), invalid.problem));
    insta::assert_snapshot!(problems.collect::<Vec<_>>().join("\n"), @r"
    abc-20261127T123013Z.db: cannot read the snapshot: Too many levels of symbolic links (os error 40)
    abc-20261127T123012Z.db: cannot read the metadata file: not a regular file
    abc-20261127T123011Z.db: the snapshot is a broken symbolic link
    abc-20261127T123010Z.db: the snapshot is not a regular file
    abc-20261127T123007Z.json: the snapshot is missing
    abc-20261127T123006Z.db: the snapshot is a directory
    abc-20261127T123005Z.db: cannot read the metadata file: missing field `time` at line 1 column 11
    abc-20261127T123004Z.db: the snapshot has 4 bytes, but the metadata file says 8
    abc-20261127T123003Z.db: the metadata has format version 2, but this etcdsh supports only version 1
    abc-20261127T123002Z.db: cannot read the metadata file: EOF while parsing an object at line 1 column 18
    abc-20261127T123001Z.db: the metadata file is missing
    ");
    let lock = BackupDirLock::acquire(directory.path(), CLUSTER, BackupJob::Snapshot).unwrap();
    let before: Vec<_> = names(directory.path()).into_iter().filter(|name| !name.contains("T123008Z")).collect();
    assert_eq!(remove_leftovers(&lock), ["abc-20261127T123008Z.db.unfinished"]);
    assert_eq!(names(directory.path()), before);
}

#[test]
fn unreadable_directory_is_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("file");
    std::fs::write(&file, b"x").unwrap();
    let link = directory.path().join("link");
    std::os::unix::fs::symlink("/no/such/folder", &link).unwrap();
    let errors = [
        read_directory(&directory.path().join("none")).unwrap_err(),
        read_directory(&file).unwrap_err(),
        BackupDirLock::acquire(&file, CLUSTER, BackupJob::Snapshot).err().unwrap(),
        BackupDirLock::acquire(&link, CLUSTER, BackupJob::Snapshot).err().unwrap(),
        BackupDirLock::acquire(&file.join("folder"), CLUSTER, BackupJob::Snapshot).err().unwrap(),
    ];
    let errors = summarize_errors(errors).replace(&directory.path().display().to_string(), "/DIR");
    insta::assert_snapshot!(errors, @"
    file_failed (folder): /DIR/none
      because: 2
      help: `backup run`
    not_a_folder (folder): /DIR/file
      help: `backup run`
    not_a_folder (folder): /DIR/file
      help: `backup run`
    not_a_folder (folder): /DIR/link
      help: `backup run`
    file_failed (folder): /DIR/file/folder
      because: 20
      help:
    ");
}

#[test]
fn backup_names_are_parsed() {
    let read =
        |name: &'static str| BackupFileName::parse(name).map(|name| (name.cluster_id.0, name.stem.len(), name.end));
    assert_eq!(read("abc-20261127T123001Z.db"), Some((0xabc, 20, "db")));
    assert_eq!(read("abc-20261127T123001Z_2.json.part"), Some((0xabc, 22, "json.part")));
    for other in [
        "abc-20261127T123001Z",
        "ABC-20261127T123001Z.db",
        "-20261127T123001Z.db",
        "abc-20261127T1230Z.db",
        "+abc-20261127T123001Z.db",
        "abc-20261327T123001Z.db",
        "abc-20261127T123001Z_x.db",
        "abc-202611270T123001Z.db",
        "a.db",
    ] {
        assert_eq!(read(other), None, "{other}");
    }
}

#[test]
fn note_is_read_after_an_editor_on_windows_saved_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("abc.db");
    let clean = std::fs::read(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/stored/b44ff70/backups/b6dbc574437b4ec6-20261220T232146Z.json"
    ));
    let clean = String::from_utf8(clean.unwrap()).unwrap();
    std::fs::write(metadata_path(&path), &clean).unwrap();
    let expected = read_metadata(&path).unwrap();
    let saved = format!("\u{feff}{}", clean.replace('\n', "\r\n"));
    let utf16: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for form in [saved.into_bytes(), utf16] {
        std::fs::write(metadata_path(&path), &form).unwrap();
        assert_eq!(read_metadata(&path).unwrap(), expected);
    }
}

#[test]
fn note_reader_handles_the_fuzz_corpus() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("abc.db");
    let mut all_metadata = 0;
    for (name, bytes) in etcdsh_storage::fixtures::corpus_files() {
        std::fs::write(metadata_path(&path), bytes).unwrap();
        if let Ok(read) = read_metadata(&path) {
            write_metadata(&path, &read).unwrap();
            assert_eq!(read_metadata(&path).unwrap(), read, "{name}");
            all_metadata += 1;
        }
    }
    assert!(all_metadata > 0);
}

#[test]
fn errors_have_codes_and_arguments() {
    let path = || PathBuf::from("/backup/etcd");
    let io = |kind: io::ErrorKind| BackupDirError::from_io("read", &path(), kind.into());
    let errors = [
        io(io::ErrorKind::NotFound),
        io(io::ErrorKind::PermissionDenied),
        io(io::ErrorKind::StorageFull),
        BackupDirError::from_io("remove", &path().join("a.db"), io::ErrorKind::PermissionDenied.into()),
        BackupDirError::BackupInProgress { path: path() },
        BackupDirError::SnapshotCorrupt { path: path().join("a.db") },
    ];
    insta::assert_snapshot!(summarize_errors(errors.map(Into::into)), @"
    file_failed (folder): /backup/etcd
      because:
      help: `backup run`
    file_failed (folder): /backup/etcd
      because:
      help:
    disk_full (folder): /backup/etcd
      because:
      help:
    file_failed (folder): /backup/etcd/a.db
      because:
      help:
    backup_in_progress (folder): /backup/etcd `backup run`
      help:
    backup_unsound: /backup/etcd/a.db
      help: `--member` `cluster recover --dry-run` `snapshot verify`
    ");
}

#[test]
fn directory_that_another_run_creates_is_not_a_broken_link() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("backups");

    std::thread::scope(|scope| {
        let other_run = scope.spawn(|| {
            for _ in 0..2_000 {
                std::fs::create_dir(&path).unwrap();
                std::fs::remove_dir(&path).unwrap();
            }
        });
        while !other_run.is_finished() {
            BackupDirError::check_dir(&path).unwrap();
        }
    });
}
